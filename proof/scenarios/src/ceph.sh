# A CephFS of one host in the current folder, mounted by two clients (ceph-fuse) on `one` and `other`. Says "up", and waits for the
# end of its input. To be run as process 1 of namespaces of its own: network, mounts and processes end with it.
set -eu
exec 3>&1 >&2
ip link set lo up
export CEPH_CONF=$PWD/ceph.conf
id=$(cat /proc/sys/kernel/random/uuid)
cat > "$CEPH_CONF" <<END
[global]
fsid = $id
mon host = v2:127.0.0.1:3300
auth cluster required = none
auth service required = none
auth client required = none
run dir = $PWD
crash dir = $PWD
log file = $PWD/\$name.log
mon cluster log file = $PWD/cluster.log
mon data = $PWD/mon
mgr data = $PWD/mgr
mds data = $PWD/mds
osd data = $PWD/osd
osd objectstore = memstore
memstore device bytes = 2G
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg autoscale mode = off
mgr initial modules =
paxos propose interval = 0.01
client acl type = posix_acl
END
mkdir mon mgr mds osd one other
monmaptool --create --fsid "$id" --addv a '[v2:127.0.0.1:3300]' map
ceph-mon --id a --mkfs --monmap map
ceph-mon --id a
ceph-mgr --id a
osd=$(cat /proc/sys/kernel/random/uuid)
ceph osd new "$osd"
ceph-osd --id 0 --mkfs --osd-uuid "$osd"
ceph-osd --id 0
ceph osd pool create data 8
ceph osd pool create names 8
ceph fs new files names data
ceph-mds --id a
until ceph mds stat | grep -q up:active; do sleep 0.2; done
ceph-fuse one
ceph-fuse other
echo up >&3
read -r _ || true
