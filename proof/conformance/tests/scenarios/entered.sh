# A user mounts a server of his own, which runs at another node.
cd "$(mktemp -d)"
mkdir files mount && mkfifo has-begun && cp "$DUNIX" dunix && chown -R 1000:1000 .
export HOME=$PWD
as_user=(setpriv --reuid 1000 --regid 1000 --clear-groups)
enter=("${as_user[@]}" ./dunix volume enter --9p "$PWD/socket" --export "$PWD/files" mount)
"$DUNIX" run --node n2 -- "${as_user[@]}" diod --foreground --no-auth --logdest stderr --listen "$PWD/socket" --export "$PWD/files" > /dev/null 2>&1 &
server=$!
trap 'kill $server; rm -rf "$HOME"' EXIT
until "${enter[@]}" true 2> /dev/null; do kill -0 $server; sleep 0.05; done

"${enter[@]}" sh -euc '
    cd mount; mkdir d; echo one > d/new; mv d/new d/old; cat d/*; rm -r d; seq 3 > f
    echo $(id -u) $(stat -c %u f)
    findmnt -no OPTIONS . | grep -o nosuid,nodev
    cp /bin/echo .; ./echo run'

"${enter[@]}" sh -c 'trap "exit 7" TERM; echo > has-begun; while :; do sleep 0.05; done' &
read -r < has-begun
echo "outside: $(ls mount | wc -l)"
kill $!
wait $! || echo status $?
"${enter[@]}" sh -c 'kill $$' || echo status $?
(trap '' HUP INT QUIT; "${enter[@]}" sh -c 'kill -HUP $$; kill -INT $$; kill -QUIT $$; echo ignored')
tail -1 files/f
