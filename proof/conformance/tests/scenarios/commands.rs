//! The command line against a running lab.

use super::dialogue::Dialogue;
use dunix_conformance::{Lab, Outcome, Scenario, Scratch, Verdict, amount, run_within};
use serde_json::Value;
use std::{
    io::Write,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const LIMIT: Duration = Duration::from_secs(20);

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("run_passes_statuses_on", run_passes_statuses_on),
    Scenario::new("run_is_as_nice_as_its_caller", run_is_as_nice_as_its_caller),
    Scenario::new("run_has_its_caller_s_limits", run_has_its_caller_s_limits),
    Scenario::new("run_has_its_caller_s_terminal_settings", run_has_its_caller_s_terminal_settings),
    Scenario::new("run_s_streams_have_names", run_s_streams_have_names),
    Scenario::new("an_interrupt_ends_the_caller_s_script", an_interrupt_ends_the_caller_s_script),
    Scenario::new("run_keeps_the_order_of_one_output", run_keeps_the_order_of_one_output),
    Scenario::new("run_takes_named_descriptors_along", run_takes_named_descriptors_along),
    Scenario::new("run_waits_for_a_filter_of_its_output", run_waits_for_a_filter_of_its_output),
    Scenario::new("errors_are_led_away_from_a_terminal", errors_are_led_away_from_a_terminal),
    Scenario::new("what_is_restored_is_a_job_too", what_is_restored_is_a_job_too),
    Scenario::new("a_run_is_a_job_of_the_caller_s_shell", a_run_is_a_job_of_the_caller_s_shell),
    Scenario::new(
        "a_run_in_the_background_keeps_off_the_terminal",
        a_run_in_the_background_keeps_off_the_terminal,
    ),
    Scenario::new("run_relays_input", run_relays_input),
    Scenario::new("locked_inputs_of_runs_stall_no_node", locked_inputs_of_runs_stall_no_node),
    Scenario::new("unknown_node_is_named", unknown_node_is_named),
    Scenario::new("dead_pids_are_errors", dead_pids_are_errors),
    Scenario::new("foreign_binaries_are_refused", foreign_binaries_are_refused),
    Scenario::new("same_name_is_refused", same_name_is_refused),
    Scenario::new("node_is_obeyed", node_is_obeyed),
    Scenario::new("node_goes_before_spread", node_goes_before_spread),
    Scenario::new("own_name_is_known", own_name_is_known),
    Scenario::new("spread_spreads", spread_spreads),
    Scenario::new("who_moves_is_listed", who_moves_is_listed),
    Scenario::new("a_chosen_name_is_listed", a_chosen_name_is_listed),
    Scenario::new("kill_from_outside", kill_from_outside),
    Scenario::new("obstacles_are_explained", obstacles_are_explained),
    Scenario::new("a_run_sees_what_was_saved_before", a_run_sees_what_was_saved_before),
    Scenario::new("programs_have_commands", programs_have_commands),
    Scenario::new("a_shell_is_hung_up", a_shell_is_hung_up),
    Scenario::new("interrupted_runs_leave_nothing", interrupted_runs_leave_nothing),
];

fn expect(outcome: &Outcome, status: i32, message: &str) -> Verdict {
    if outcome.status == status && outcome.stderr.contains(message) {
        return Ok(());
    }
    Err(format!("{outcome}; expected status {status} and {message:?}"))
}

fn run_passes_statuses_on(lab: &Lab) -> Verdict {
    expect(&lab.dunix(&["run", "true"])?, 0, "")?;
    expect(&lab.dunix(&["run", "sh", "-c", "exit 7"])?, 7, "")?;
    expect(&lab.dunix(&["run", "--node", "n2", "sh", "-c", "kill -KILL $$"])?, 137, "")?;
    expect(&lab.dunix(&["run", "no-such-program"])?, 127, "no-such-program")?;
    expect(&lab.dunix(&["run", "--node", "n3", "no-such-program"])?, 127, "no-such-program")?;
    expect(&lab.dunix(&["run", "/etc/passwd"])?, 126, "/etc/passwd")?;
    let write =
        "cd /tmp; echo 'exit $1' >plain.sh; echo '#!/none' >lost.sh; chmod +x plain.sh lost.sh";
    expect(&lab.dunix(&["run", "sh", "-c", write])?, 0, "")?;
    for node in ["n1", "n2"] {
        expect(&lab.dunix(&["run", "--node", node, "/tmp/plain.sh", "9"])?, 9, "")?;
        expect(&lab.dunix(&["run", "--node", node, "/tmp/lost.sh"])?, 127, "interpreter")?;
    }
    expect(&lab.dunix(&["run", "--cwd", "/no/such", "true"])?, 125, "/no/such")
}

/// Before any move, which is then refused in the same words.
fn obstacles_are_explained(lab: &Lab) -> Verdict {
    const IO_SETUP: &str = "c.syscall(206, 1, ctypes.byref(ctypes.c_long()))";
    const UNSHARE: &str = "c.unshare(0x20000)";
    const QUEUE: &str = "c.mq_open(b'/explained', 0o102, 0o600, None); c.mq_unlink(b'/explained')";
    const SEMAPHORE: &str = "import atexit; atexit.register(c.semctl, c.semget(0, 1, 0o600), 0, 0)";
    const FILTER: &str = "f = ctypes.c_uint64(0x7fff0000 << 32 | 6); c.prctl(38, 1, 0, 0, 0); \
        c.prctl(22, 2, (ctypes.c_uint64 * 2)(1, ctypes.addressof(f)), 0, 0)";
    const LOCK: &str = "f = os.open(n := f'/dev/shm/explained{os.getpid()}', 0o102); os.unlink(n); fcntl.lockf(f, fcntl.LOCK_EX)";
    const MAPPED_LOCK: &str = "f = os.memfd_create('m'); os.ftruncate(f, 4 << 20); m = mmap.mmap(f, 0); fcntl.lockf(f, fcntl.LOCK_EX)";
    const BELOW: &str = "import tempfile; d = tempfile.TemporaryDirectory(dir='/dev/shm'); \
        f = os.open(d.name + '/m', 0o102); os.ftruncate(f, 4 << 20); m = mmap.mmap(f, 0)";
    const NOTIFY: &str = "fcntl.fcntl(os.open('/usr', 0), fcntl.F_NOTIFY, fcntl.DN_RENAME)";
    const MANY: &str = "m = [mmap.mmap(-1, 4096, 2, 1 + n % 2 * 2) for n in range(9000)]";
    const WATCH: &str = "c.inotify_add_watch(c.inotify_init(), b'/dev/shm', 0x100)";
    const OTHER_WATCH: &str = "c.inotify_add_watch(c.inotify_init(), b'/dev', 0x100)";
    let free = ["0", IO_SETUP, MAPPED_LOCK, OTHER_WATCH].map(|call| (call, true));
    let bound = [UNSHARE, QUEUE, SEMAPHORE, WATCH, FILTER, LOCK, BELOW, NOTIFY, MANY];
    for (call, moves) in free.into_iter().chain(bound.map(|call| (call, false))) {
        let program = format!(
            "import ctypes, fcntl, mmap, os, sys; c = ctypes.CDLL(None); {call}; print(os.getpid(), flush=True); sys.stdin.read()"
        );
        let (dialogue, pid) =
            Dialogue::start(lab.command(&["run", "--node", "n1", "python3", "-c", &program]))?;
        let told = lab.dunix(&["explain", "--json", pid.trim()])?;
        let told: Value = serde_json::from_str(&told.stdout).map_err(|_| told.to_string())?;
        let moved = lab.dunix(&["move", pid.trim(), "n2"])?;
        match (told["unmovable"].as_str(), moves) {
            (None, true) => expect(&moved, 0, "")?,
            (Some(why), false) => {
                expect(&moved, 1, why.trim_end_matches(", unless that is strict mode"))?
            }
            (why, _) => return Err(format!("{call}: {why:?}")),
        }
        dialogue.end("")?;
    }
    Ok(())
}

/// On the machine, however shortly before.
fn a_run_sees_what_was_saved_before(lab: &Lab) -> Verdict {
    let scratch = Scratch::new()?;
    let file = scratch.path().join("edited");
    for count in 1..10 {
        let text = count.to_string().repeat(count);
        std::fs::write(&file, &text).map_err(|error| error.to_string())?;
        let seen = lab.dunix(&["run", "--node", "n2", "cat", &file.to_string_lossy()])?;
        if seen.stdout != text {
            return Err(format!("{seen}; expected {text}"));
        }
    }
    Ok(())
}

/// Programs of the fabric use the same commands, with the rights of their user.
fn programs_have_commands(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
dunix=$1 at="grep -o n.$ /proc/self/status"
"$dunix" nodes | grep -c up
"$dunix" move $$ n3 > /dev/null && $at
"$dunix" run --node n2 -- $at
"$dunix" run --node n3 -- sh -c 'exit 7'; echo $?
sleep 60 & sleeper=$!
setpriv --reuid 1000 --regid 1000 --clear-groups sh -c "
    '$dunix' ps | grep -c 'sleep 60\$'
    '$dunix' move \$\$ n1 > /dev/null && $at
    '$dunix' move $sleeper n2; '$dunix' explain $sleeper; '$dunix' kill $sleeper; '$dunix' drain n2" 2>&1 | sed "s/$sleeper/S/g"
"$dunix" kill $sleeper; wait $sleeper; echo $?
"#;
    let binary = dunix_conformance::binary()?;
    let binary = binary.to_str().ok_or("the binary's path is no text")?;
    let outcome = lab.dunix(&["run", "--local", "--", "bash", "-c", SCRIPT, "bash", binary])?;
    let refused = "process S is user 0's, and you are user 1000\n";
    let wanted = [
        "3\nn3\nn2\n7\n1\nn1\n",
        &format!("dunix: {refused}dunix: {refused}dunix: kill S: {refused}"),
        "dunix: only root can ask for this, on the machine of a node\n143\n",
    ];
    if outcome.stdout == wanted.concat() { Ok(()) } else { Err(outcome.to_string()) }
}

/// The fabric's own name leads to a program that listens there, on whatever node.
fn own_name_is_known(lab: &Lab) -> Verdict {
    const TALK: &str = r#"python3 -c '
import os, socket, subprocess
name = socket.gethostname()
server = socket.create_server((name, 0))
say = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2]))).sendall(b\"x\")"
subprocess.run(["python3", "-c", say, name, str(server.getsockname()[1])], check=True)
print(server.accept()[0].recv(1))
'"#;
    for placement in ["--local", "--spread"] {
        let outcome = lab.dunix(&["run", placement, "sh", "-c", TALK])?;
        expect(&outcome, 0, "")?;
        if outcome.stdout != "b'x'\n" {
            return Err(format!("{placement}: {outcome}"));
        }
    }
    Ok(())
}

fn run_relays_input(lab: &Lab) -> Verdict {
    for node in ["n1", "n2"] {
        let mut child = spawn(lab, &["run", "--node", node, "wc", "-c"], Stdio::piped())?;
        let data = vec![b'x'; 1_000_000];
        let mut stdin = child.stdin.take().ok_or("no input")?;
        stdin.write_all(&data).map_err(|error| error.to_string())?;
        drop(stdin);
        let output = child.wait_with_output().map_err(|error| error.to_string())?;
        if output.stdout != b"1000000\n" {
            return Err(format!("{node}: {output:?}"));
        }
    }
    Ok(())
}

fn unknown_node_is_named(lab: &Lab) -> Verdict {
    expect(&lab.dunix(&["run", "--node", "n9", "true"])?, 125, "there are n1, n2, n3")
}

fn dead_pids_are_errors(lab: &Lab) -> Verdict {
    expect(&lab.dunix(&["kill", "1000000"])?, 1, "1000000")?;
    expect(&lab.dunix(&["explain", "1000000"])?, 1, "1000000")?;
    expect(&lab.dunix(&["run", "--near", "1000000", "true"])?, 125, "1000000")
}

/// An ELF file for i386, as far as anyone reads it before refusing it.
fn foreign_binaries_are_refused(lab: &Lab) -> Verdict {
    let file = &lab.folder("foreign");
    let header = r"\177ELF\1\1\1\0\0\0\0\0\0\0\0\0\2\0\3\0";
    let script =
        format!("printf '{header}' > {file}; head -c 200 /dev/zero >> {file}; chmod 755 {file}");
    expect(&lab.script("--local", &script)?, 0, "")?;
    expect(&lab.dunix(&["run", file])?, 126, "foreign")?;
    expect(&lab.script("--local", &format!("{file}; echo $?"))?, 0, "foreign")
}

fn same_name_is_refused(lab: &Lab) -> Verdict {
    let mut second = lab.command(&["lab", "--nodes", "1", "--name", &lab.name, "--", "true"]);
    expect(&run_within(&mut second, LIMIT)?, 125, &lab.name)?;
    // The first is none the worse for it.
    expect(&lab.dunix(&["run", "true"])?, 0, "")
}

fn spawn(lab: &Lab, arguments: &[&str], stdin: Stdio) -> Result<Child, String> {
    let mut command = lab.command(arguments);
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(|error| error.to_string())
}

/// Waits until `count` processes have this argument, and returns them.
fn wait_for(lab: &Lab, argument: &str, count: usize) -> Result<Vec<Value>, String> {
    let deadline = Instant::now() + LIMIT;
    loop {
        let mut list = lab.list("ps")?;
        list.retain(|process| {
            let args = process["args"].as_array().map_or(&[][..], Vec::as_slice);
            args.first().is_some_and(|name| name == "sleep") && args.iter().any(|a| a == argument)
        });
        if list.len() == count {
            return Ok(list);
        }
        if Instant::now() > deadline {
            return Err(format!("{} processes of {count}: {list:?}", list.len()));
        }
    }
}

/// Nodes answer one after the other, and a process that moves meanwhile may be at none of them when it is asked.
fn who_moves_is_listed(_: &Lab) -> Verdict {
    const SLEEPERS: usize = 6;
    let lab = Lab::start_storm(3, "10ms", 1)?;
    let script = format!("for i in $(seq {SLEEPERS}); do sleep 1000.3 & done; wait");
    let shell = spawn(&lab, &["run", "sh", "-c", &script], Stdio::null())?;
    let sleepers = wait_for(&lab, "1000.3", SLEEPERS)?;
    for sleeper in sleepers.iter().cycle().take(amount(18, 120)) {
        let (pid, list) = (&sleeper["pid"], lab.list("ps")?);
        let is_listed = |it: &&Value| list.iter().any(|process| process["pid"] == it["pid"]);
        if let Some(missing) = sleepers.iter().find(|it| !is_listed(it)) {
            return Err(format!("{} is missing in {list:?}", missing["pid"]));
        }
        let explained = lab.dunix(&["explain", &pid.to_string()])?;
        if explained.status != 0 {
            return Err(format!("{pid} is not explained: {}", explained.stderr));
        }
    }
    for sleeper in &sleepers {
        lab.dunix(&["kill", &sleeper["pid"].to_string()])?;
    }
    finish(shell, 0)
}

fn finish(child: Child, status: i32) -> Verdict {
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    match output.status.code() {
        Some(code) if code == status => Ok(()),
        _ => Err(format!("{output:?}; expected {status}")),
    }
}

fn node_is_obeyed(lab: &Lab) -> Verdict {
    for node in 1..=3 {
        let argument = format!("1000.0{node}");
        let name = format!("n{node}");
        let child = spawn(lab, &["run", "--node", &name, "sleep", &argument], Stdio::null())?;
        let found = wait_for(lab, &argument, 1)?;
        if found[0]["node"] != node {
            return Err(format!("{name}: {}", found[0]));
        }
        let near =
            ["run", "--near", &found[0]["pid"].to_string(), "grep", "Node:", "/proc/self/status"];
        let near = lab.dunix(&near)?;
        if near.stdout != format!("Node:\t{name}\n") {
            return Err(format!("near one at {name}: {near}"));
        }
        expect(&lab.dunix(&["kill", "-KILL", &found[0]["pid"].to_string()])?, 0, "")?;
        finish(child, 137)?;
    }
    Ok(())
}

fn spread_spreads(lab: &Lab) -> Verdict {
    let script = "sleep 1000.1 & sleep 1000.1 & sleep 1000.1 & wait";
    let child = spawn(lab, &["run", "--spread", "sh", "-c", script], Stdio::null())?;
    let found = wait_for(lab, "1000.1", 3)?;
    let mut nodes: Vec<u64> = found.iter().filter_map(|p| p["node"].as_u64()).collect();
    nodes.sort_unstable();
    for process in &found {
        expect(&lab.dunix(&["kill", &process["pid"].to_string()])?, 0, "")?;
    }
    finish(child, 0)?;
    if nodes == [1, 2, 3] { Ok(()) } else { Err(format!("nodes: {nodes:?}")) }
}

fn kill_from_outside(lab: &Lab) -> Verdict {
    let child = spawn(lab, &["run", "--node", "n3", "sleep", "1000.2"], Stdio::null())?;
    let found = wait_for(lab, "1000.2", 1)?;
    let pid = found[0]["pid"].to_string();
    let explained = lab.dunix(&["explain", &pid])?;
    if !(explained.stdout.contains("n3") && explained.stdout.contains("placed")) {
        return Err(format!("explain: {explained}"));
    }
    expect(&lab.dunix(&["kill", "-s", "TERM", &pid])?, 0, "")?;
    finish(child, 143)?;
    // SIGSEGV that is sent is no fault, which would happen again by itself.
    let child = spawn(lab, &["run", "sleep", "59.25"], Stdio::null())?;
    let pid = wait_for(lab, "59.25", 1)?[0]["pid"].to_string();
    expect(&lab.dunix(&["kill", "-s", "SEGV", &pid])?, 0, "")?;
    finish(child, 139)
}

/// A caller that is killed hangs its program up.
fn interrupted_runs_leave_nothing(lab: &Lab) -> Verdict {
    let mut child = spawn(lab, &["run", "--node", "n2", "sleep", "1000.3"], Stdio::null())?;
    wait_for(lab, "1000.3", 1)?;
    child.kill().map_err(|error| error.to_string())?;
    child.wait().map_err(|error| error.to_string())?;
    wait_for(lab, "1000.3", 0).map(|_| ())
}

fn node_goes_before_spread(lab: &Lab) -> Verdict {
    const SCRIPT: &str =
        r#"for n in 1 1 2 2 3 3; do "$0" run --node $n grep -o 'n[123]$' /proc/self/status; done"#;
    let binary = dunix_conformance::binary()?;
    let outcome = lab.dunix(&["run", "--spread", "sh", "-c", SCRIPT, &binary.to_string_lossy()])?;
    if outcome.stdout == "n1\nn1\nn2\nn2\nn3\nn3\n" { Ok(()) } else { Err(outcome.to_string()) }
}

fn run_is_as_nice_as_its_caller(lab: &Lab) -> Verdict {
    for node in ["n1", "n2"] {
        let dunix = lab.command(&["run", "--node", node, "sh", "-c", "exit $(nice)"]);
        let mut command = Command::new("nice");
        command.args(["-n", "39"]).arg(dunix.get_program()).args(dunix.get_args());
        expect(&run_within(&mut command, LIMIT)?, 19, "")?;
    }
    Ok(())
}

/// proc(5): `/dev/stdin` and its kin are opened, also by who comes back to them. A reader of its own does not take the output along.
fn run_s_streams_have_names(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"program='exec 3</dev/stdout
for node in n2 n1 n3; do
    read line </dev/stdin; echo $line >/dev/stdout; echo $line >/dev/stderr
    "$0" move $$ $node >/dev/null || exit
done'
printf '%s\n' a b c | "$@" run --node n1 sh -c "$program" "$1" 2>&1 | sort | xargs"#;
    let outcome = in_caller_s_shell(lab, SCRIPT)?;
    if outcome.stdout == "a a b b c c\n" { Ok(()) } else { Err(outcome.to_string()) }
}

/// As a build's log has its errors where they have happened.
fn run_keeps_the_order_of_one_output(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"program='for i in $(seq 300); do echo out $i; echo error $i >&2; done'
for node in n1 n2; do
    diff <(sh -c "$program" 2>&1) <("$@" run --node $node sh -c "$program" 2>&1) >&2 || exit
done"#;
    expect(&in_caller_s_shell(lab, SCRIPT)?, 0, "")
}

/// Each carries more than its window, also after a move; one that is only inherited is not read.
fn run_takes_named_descriptors_along(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"exec 8< <(echo unread)
program='"$0" move $$ n3 >/dev/null && paste "$1" "$2" | tee "$3" | tail -1 >&5'
for node in n1 n2; do
    "$@" run --node $node --fd 5 sh -c "$program" "$1" <(seq 200000) <(seq 2 200001) >(wc -l) 5>&1
done | sort | xargs
cat <&8"#;
    let outcome = in_caller_s_shell(lab, SCRIPT)?;
    let is_right = outcome.stdout == "200000 200000 200000 200001 200000 200001\nunread\n";
    if is_right { Ok(()) } else { Err(outcome.to_string()) }
}

/// This one writes only when the script has ended.
fn run_waits_for_a_filter_of_its_output(lab: &Lab) -> Verdict {
    for placement in ["--local", "--node=n2"] {
        let outcome =
            lab.dunix(&["run", placement, "bash", "-c", "exec > >(tac); echo a; echo b"])?;
        if outcome.stdout != "b\na\n" {
            return Err(format!("{placement}: {outcome}"));
        }
    }
    Ok(())
}

/// Runs a script of bash on this machine, to which `"$@"` is dunix.
fn in_caller_s_shell(lab: &Lab, script: &str) -> Result<Outcome, String> {
    with_dunix(lab, Command::new("bash").args(["-c", script, "-"]))
}

/// The same of Python, with `sys.argv[1:]`.
fn in_caller_s_python(lab: &Lab, script: &str) -> Result<Outcome, String> {
    with_dunix(lab, Command::new("python3").args(["-c", script]))
}

fn with_dunix(lab: &Lab, command: &mut Command) -> Result<Outcome, String> {
    let dunix = lab.command(&[]);
    run_within(command.arg(dunix.get_program()).args(dunix.get_args()), LIMIT)
}

/// getrlimit(2): the soft ones. A program may raise them as far as its node's hard ones.
fn run_has_its_caller_s_limits(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"ulimit -c 3 -d 3000000 -f 5000 -n 77 -s 20000 -t 500 -v 4000000
tell='ulimit -S -c -d -f -n -s -t -v'
for node in n1 n2; do
    diff <($tell) <("$@" run --node $node bash -c "$tell; ulimit -Sn 78" 2>&1) >&2 || exit
done"#;
    expect(&in_caller_s_shell(lab, SCRIPT)?, 0, "")
}

/// termios(3): what is typed without an echo has none in the fabric either.
fn run_has_its_caller_s_terminal_settings(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, sys
program = 'stty -g; read secret; echo ${#secret}'
for node in 'n1', 'n2':
    client, master = pty.fork()
    if client == 0:
        caller = 'stty erase ^H eol2 ^Y -echo -ixon -onlcr; stty -g; exec "$@"'
        os.execlp('sh', 'sh', '-c', caller, '-', *sys.argv[1:], 'run', '--node', node, 'sh', '-c', program)
    shown = open(master, 'rb')
    outside, inside = shown.readline(), shown.readline()
    os.write(master, b'abcd\b\r')
    assert (inside, line := shown.readline()) == (outside, b'3\n'), (outside, inside, line)
    assert os.wait()[1] == 0
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "")
}

/// `dunix run make 2>errors`.
fn errors_are_led_away_from_a_terminal(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, sys
for node in 'n1', 'n2':
    errors, theirs = os.pipe()
    client, master = pty.fork()
    if client == 0:
        os.dup2(theirs, 2)
        os.execv(sys.argv[1], [*sys.argv[1:], 'run', '--node', node, 'sh', '-c', 'echo error >&2; test -t 0 -a -t 1; echo $?'])
    os.close(theirs)
    shown = open(master, 'rb')
    assert (found := (shown.readline(), open(errors).read())) == (b'0\r\n', 'error\n'), found
    assert os.wait()[1] == 0
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "")
}

/// ^Z, `bg` and `fg`. The second program answers as top(1) does: it tidies the screen and stops itself.
fn a_run_is_a_job_of_the_caller_s_shell(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, signal, sys, termios
SHELL = r"""set -m; modes=$(stty -g)
"$@"; echo stopped $?; test $modes = $(stty -g) && echo restored
bg >/dev/null; read line; echo shell has $line; fg >/dev/null; echo ended $?"""
PROGRAM = """
import os, sys, time; from signal import *
tidies = sys.argv[1].encode()
pthread_sigmask(SIG_BLOCK, [SIGCONT, SIGTSTP] if tidies else [SIGCONT]), print('ready')
if tidies: sigwait([SIGTSTP]), os.write(1, tidies), os.kill(0, SIGSTOP)
sigwait([SIGCONT]), print('goes on')
while os.tcgetpgrp(0) != os.getpgrp(): time.sleep(.01)
sys.exit(int(input()))"""
def wait_for(text, shown=b''):
    while not shown.endswith(text.encode()): shown += os.read(master, 1)
signal.signal(signal.SIGTSTP, signal.SIG_DFL)
for node, tidies in ('n1', ''), ('n2', ''), ('n1', 'tidy'), ('n2', 'tidy'):
    shell, master = pty.fork()
    if shell == 0:
        os.execlp('bash', 'bash', '-c', SHELL, '-', *sys.argv[1:], 'run', '--node', node, 'python3', '-c', PROGRAM, tidies)
    for key, text in ('', 'ready'), ('\x1a', tidies), ('', 'stopped 148\r\nrestored'), ('', 'goes on'), ('x\r', 'shell has x'), ('7\r', 'ended 7'):
        os.write(master, key.encode()), wait_for(text)
    assert os.wait()[1] == 0
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "")
}

/// After `bg` a program that reads or sets its terminal is stopped, and its job with it; `fg` lets it do so.
fn a_run_in_the_background_keeps_off_the_terminal(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, signal, sys
SHELL = 'set -m; "$@"; bg >/dev/null; wait %1; echo stopped $?; fg >/dev/null; echo ended $?'
PROGRAM = """
import sys, termios; from signal import *
pthread_sigmask(SIG_BLOCK, [SIGCONT]), print('ready'), sigwait([SIGCONT])
if sys.argv[1] == 'sets': termios.tcsetattr(0, termios.TCSANOW, termios.tcgetattr(0))
sys.exit(int(input()))"""
def wait_for(text, shown=b''):
    while not shown.endswith(text.encode()): shown += os.read(master, 1)
for stop in signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU: signal.signal(stop, signal.SIG_DFL)
for node in 'n1', 'n2':
    for does in 'reads', 'sets':
        shell, master = pty.fork()
        if shell == 0:
            os.execlp('bash', 'bash', '-c', SHELL, '-', *sys.argv[1:], 'run', '--node', node, 'python3', '-c', PROGRAM, does)
        for key, text in ('', 'ready'), ('\x1a', f'stopped {128 + signal.SIGTTOU}'), ('7\r', 'ended 7'):
            os.write(master, key.encode()), wait_for(text)
        assert os.wait()[1] == 0
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "")
}

fn what_is_restored_is_a_job_too(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, signal, subprocess, sys, tempfile
dunix, folder = sys.argv[1:], tempfile.TemporaryDirectory()
image = folder.name + '/image'
PROGRAM = 'echo $$; while read line; do echo has $line; done; exit 7'
run = subprocess.Popen([*dunix, 'run', 'sh', '-c', PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
subprocess.run([*dunix, 'checkpoint', '--stop', run.stdout.readline().strip(), image], check=True)
run.wait()
def wait_for(text, shown=b''):
    while not shown.endswith(text.encode()): shown += os.read(master, 1)
signal.signal(signal.SIGTSTP, signal.SIG_DFL)
for node in 'n1', 'n2':
    shell, master = pty.fork()
    if shell == 0:
        os.execlp('bash', 'bash', '-c', 'set -m; "$@"; echo stopped $?; fg >/dev/null; echo ended $?', '-', *dunix, 'restore', '--node', node, image)
    for key, text in ('a\r', 'has a'), ('\x1a', 'stopped 148'), ('b\r', 'has b'), ('\4', 'ended 7'):
        os.write(master, key.encode()), wait_for(text)
    assert os.wait()[1] == 0
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "")
}

/// bash(1), "SIGNALS": it goes on if the program has handled ^C, or if none was typed.
fn an_interrupt_ends_the_caller_s_script(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, signal, sys
signal.signal(signal.SIGINT, signal.SIG_DFL)
DIES = 'signal(SIGINT, SIG_DFL), print("ready", flush=True), input(), raise_signal(SIGINT)'
HANDLES = 'pthread_sigmask(SIG_BLOCK, [SIGINT]), print("ready", flush=True), sigwait([SIGINT]), exit(130)'
cases = [(DIES, b'\3', -signal.SIGINT), (HANDLES, b'\3', 30), (DIES, b'\r', 30)]
for when in 'always', 'never':
    for program, key, expected in cases:
        client, master = pty.fork()
        if client == 0:
            run = [*sys.argv[1:], 'run', '--pty', when, '--node', 'n2', 'python3', '-c', f'from signal import *; {program}']
            os.execlp('bash', 'bash', '-c', '"$@"; exit $(($? - 100))', '-', *run)
        shown = open(master, 'rb')
        assert shown.readline() == b'ready\r\n'
        os.write(master, key)
        found = os.waitstatus_to_exitcode(os.wait()[1])
        assert found == expected, (when, program, key, found)
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "")
}

/// Also while it waits for a job that does not use the terminal.
fn a_shell_is_hung_up(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import os, pty, re, subprocess, sys, time
dunix, shown = sys.argv[1:], b''
client, master = pty.fork()
if client == 0: os.execv(dunix[0], [*dunix, 'shell', '--spread'])
os.write(master, b"unset HISTFILE; sh -c 'echo job=$$.; exec sleep 60'\n")
while not (job := re.search(rb'job=(\d+)\.', shown)): shown += os.read(master, 4096)
os.kill(client, 9), os.wait()
while subprocess.run([*dunix, 'kill', '-0', job[1]]).returncode == 0: time.sleep(.02)
"#;
    expect(&in_caller_s_python(lab, SCRIPT)?, 0, "no process")
}

/// prctl(2), `PR_SET_NAME`.
fn a_chosen_name_is_listed(lab: &Lab) -> Verdict {
    const SCRIPT: &str = r#"
import ctypes, json, os, subprocess, sys
ctypes.CDLL(None).prctl(15, b'a) (b')
listed = json.loads(subprocess.check_output([sys.argv[1], 'ps', '--json']))
assert [it['comm'] for it in listed if it['pid'] == os.getpid()] == ['a) (b']
"#;
    let binary = dunix_conformance::binary()?;
    let outcome =
        lab.dunix(&["run", "--local", "python3", "-c", SCRIPT, &binary.to_string_lossy()])?;
    expect(&outcome, 0, "")
}

/// splice(2) keeps its pipe locked while it waits for room in a socket.
fn locked_inputs_of_runs_stall_no_node(lab: &Lab) -> Verdict {
    const PROGRAM: &str = r"
import contextlib, os, select, signal, socket, sys, threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
near, far = socket.socketpair()
with contextlib.suppress(BlockingIOError):
    while True: near.send(bytes(1 << 16), socket.MSG_DONTWAIT)
print(os.getpid(), flush=True), select.select([0], [], [])
(thread := threading.Thread(target=lambda: (os.splice(0, near.fileno(), 1), near.close()))).start()
while not all(time.sleep(.01) or ') S' in open(f'/proc/self/task/{thread.native_id}/stat').read() for _ in range(10)): pass
print('locked\nstill', flush=True), signal.sigwait([signal.SIGTERM])
print(far.makefile().read().lstrip('\0') + sys.stdin.read())";
    let mut runs = Vec::new();
    // More than a daemon has threads of any kind.
    for _ in 0..5 {
        let command = lab.command(&["run", "--local", "python3", "-c", PROGRAM]);
        let (mut run, pid) = Dialogue::start(command)?;
        run.ask("<")?;
        run.ask(">")?;
        runs.push((run, pid));
        let other = lab.dunix(&["run", "--local", "echo", "flows"])?;
        if other.stdout != "flows\n" {
            return Err(other.to_string());
        }
    }
    runs.into_iter().try_for_each(|(run, pid)| {
        lab.dunix(&["kill", pid.trim()])?;
        run.end("<>\n")
    })
}
