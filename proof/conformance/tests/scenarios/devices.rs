//! Devices that a machine's root has granted to a node.

use super::volumes::{everywhere, expect};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict};

pub(crate) const SCENARIOS: &[Scenario] =
    &[Scenario::new("who_uses_a_device_goes_to_it", who_uses_a_device_goes_to_it)];

/// With the numbers of `/dev/zero` and of `/dev/fuse`, which is one machine's as any hardware is.
const MAKES: &str =
    "mkdir gear; mknod -m 640 gear/zeros c 1 5; chgrp 44 gear/zeros; mknod gear/own c 10 229";

const USES: &str = r#"
gear=/dev/node/n2/gear
echo /dev/node/* $(ls $gear /dev/node/n3) $(stat -c '%A %u:%g' $gear/zeros)
for group in 44 45; do setpriv --reuid 1000 --regid $group --clear-groups head -c 3 $gear/zeros 2> /dev/null | wc -c; done
exec 3< $gear/own
grep Node: /proc/$$/status
test -c /dev/gear/own
$DUNIX move $$ n1 2>&1 | grep -o 'a device of this node'
exec 3<&-
$DUNIX move $$ n1 > /dev/null
test -r /dev/userfaultfd || echo not granted
test ! -e /dev/gear/own && test ! -e /dev/node/n4/gear/own
"#;

/// open(2), with the permissions that it has on its machine.
fn who_uses_a_device_goes_to_it(_: &Lab) -> Verdict {
    let machine = Scratch::new()?;
    machine.script(MAKES)?;
    let lab = Lab::start_granting(3, &format!("n2:{}/gear", machine.path().display()))?;
    let listed =
        "/dev/node/n1 /dev/node/n2 /dev/node/n3 /dev/node/n2/gear: own zeros /dev/node/n3:";
    let found =
        everywhere(&lab, &format!("DUNIX={}\n{USES}", dunix_conformance::binary()?.display()))?;
    expect(
        &found,
        &format!("{listed} crw-r----- 0:44\n3\n0\nNode:\tn2\na device of this node\nnot granted\n"),
    )
}
