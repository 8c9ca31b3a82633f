//! Users of the machine whom a lab lets in (`--group`).

use crate::{Running, WAITS, listed, send, start_with};
use dunix_admin_api::{ClientFrame, Request, User, VERSION, encode};
use rustix::process::Signal;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const GROUP: &str = "4321";
/// A member, who has a group beyond the fabric's, too.
const ALICE: [&str; 3] = ["--reuid=1234", "--regid=100", "--groups=4321,70000"];
const STRANGER: [&str; 3] = ["--reuid=1235", "--regid=100", "--clear-groups"];

/// A lab, and a folder with a `dunix` that all may execute.
struct Open(Running, TempDir);

fn start(test: &str) -> Option<Open> {
    let lab = start_with(test, WAITS, |lab| lab.args(["--group", GROUP]))?;
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    // By another process: what this one has open for writing, a child of another test may have, too (`ETXTBSY`).
    let mut copy = Command::new("cp");
    assert!(copy.arg(env!("CARGO_BIN_EXE_dunix")).arg(folder.path()).status().unwrap().success());
    Some(Open(lab, folder))
}

impl Open {
    /// All that a user's script prints, to which it is given `input`.
    fn script(&self, user: [&str; 3], script: &str, input: &[u8]) -> String {
        let path = format!("{}:/usr/bin:/bin", self.1.path().display());
        let mut shell = Command::new("/usr/bin/setpriv");
        shell.args(user).args(["bash", "-c", &format!("exec 2>&1; {script}")]).current_dir("/tmp");
        shell.env_clear().envs([
            ("PATH", &*path),
            ("DUNIX_FABRIC", &self.0.name),
            ("HOME", "/var"),
        ]);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        shell.stdin.take().unwrap().write_all(input).unwrap();
        String::from_utf8_lossy_owned(shell.wait_with_output().unwrap().stdout)
    }

    fn end(mut self) {
        self.0.input.write_all(b"0\n").unwrap();
        assert_eq!(self.0.end(), 0);
    }
}

#[test]
fn a_member_s_programs_are_hers() {
    let Some(lab) = start("member") else { return };
    let script = r#"for node in n1 n2; do
    dunix run -n $node sh -c 'echo $(id -u) $(id -G) $(grep CapEff /proc/self/status); touch /etc/x'
done
dunix run --pty always sh -c 'stat -c %u $(tty)' </dev/null | tr -d '\r'
echo 'id -u; pwd' | dunix shell
dunix run -n n2 sh -c 'echo $$; exec sleep 60' | (read pid; dunix kill -- -$pid); echo $PIPESTATUS"#;
    let hers =
        "1234 100 4321 CapEff: 0000000000000000\ntouch: cannot touch '/etc/x': Permission denied\n";
    let said = lab.script(ALICE, script, b"");
    assert_eq!(said, format!("{hers}{hers}1234\n1234\n/var\n143\n"));
    lab.end();
}

#[test]
fn nobody_gets_more_than_is_his() {
    let Some(lab) = start("rights") else { return };
    assert!(lab.script(STRANGER, "dunix ps", b"").contains("permission denied"));
    let far = lab.script(["--reuid=70000", ALICE[1], ALICE[2]], "dunix run true", b"");
    assert!(far.contains("the fabric has only those below 65536"), "{far}");
    let roots = listed(&lab.0.name, "echo up", "uid").into_keys().next().unwrap();
    for command in [format!("kill {roots}"), format!("move {roots} n2")] {
        let said = lab.script(ALICE, &format!("dunix {command}"), b"");
        assert!(said.contains("is user 0's, and you are user 1234"), "{command}: {said}");
    }
    let said = lab.script(ALICE, &format!("dunix kill -- -{roots}"), b"");
    assert!(said.contains("user 1234 may not"), "{said}");
    let checkpoint = format!("checkpoint {roots} -");
    let volume = "volume create v --path /tmp";
    for command in [
        "drain n2",
        "expose --address 127.0.0.1 8099",
        "logs",
        "limit --processes 9",
        volume,
        &checkpoint,
    ] {
        let said = lab.script(ALICE, &format!("dunix {command}"), b"");
        assert!(said.starts_with("dunix: only root can ask for this"), "{command}: {said}");
    }
    // She says herself who she is.
    let request = Request::Introduce(User::default());
    let claim = encode(&ClientFrame::Open { version: VERSION, request }).unwrap();
    let script = r#"python3 -c 'import socket, sys
with socket.socket(socket.AF_UNIX) as door:
    door.connect(sys.argv[1]), door.sendall(sys.stdin.buffer.read()), print(door.recv(999))' /run/dunix/$DUNIX_FABRIC.sock"#;
    let said = lab.script(ALICE, script, &claim);
    assert!(said.contains("only root can ask for this"), "{said}");
    lab.end();
}

/// Whoever closes one last may wait as long as its sender likes (socket(7), `SO_LINGER`).
#[test]
fn the_door_takes_descriptors_no_more_than_the_socket_inside() {
    let Some(lab) = start("descriptors") else { return };
    let script = r#"sends='import socket, sys
(client := socket.socket(socket.AF_UNIX)).connect(sys.argv[1])
try: print(socket.send_fds(client, [b"x"], [0]))
except PermissionError: print("refused")'
python3 -c "$sends" /run/dunix/$DUNIX_FABRIC.sock; dunix run python3 -c "$sends" /dev/dunix"#;
    let said = lab.script(ALICE, script, b"");
    // Before Linux 6.16 none can be refused.
    assert!(["refused\nrefused\n", "1\n1\n"].contains(&&*said), "{said}");
    lab.end();
}

/// kill(2) would not let her; what a terminal sends reaches it.
#[test]
fn her_run_signals_no_program_that_has_become_root() {
    let Some(lab) = start("signals") else { return };
    lab.0.ask(&["run", "install", "-m", "4755", "/usr/bin/setpriv", "/tmp/as"]);
    let script = r#"program='trap "echo TERM" TERM; trap quits=1 QUIT; id -ru; until [ $quits ]; do sleep 0.01; done; exit 7'
coproc exec env --default-signal dunix run /tmp/as --reuid=0 sh -c "exec 2>&-; $program"
exec 3<&${COPROC[0]}; run=$COPROC_PID
read user <&3; kill -TERM $run
if [ $UID = 0 ]; then read said <&3; fi
while grep -q '^ShdPnd.*4000$' /proc/$run/status; do :; done
kill -QUIT $run; echo $user $said $(cat <&3); wait $run; echo $?"#;
    assert_eq!(lab.script(["--reuid=0", ALICE[1], ALICE[2]], script, b""), "0 TERM\n7\n");
    assert_eq!(lab.script(ALICE, script, b""), "0\n7\n");
    lab.end();
}

#[test]
fn the_door_goes_with_a_lab_that_is_killed() {
    let Some(Open(lab, _)) = start("door") else { return };
    assert!(lab.traces.paths().iter().any(|path| path.extension().is_some_and(|it| it == "sock")));
    send(lab.owner.id(), Signal::KILL);
    assert_eq!(lab.end(), 137);
}
