//! `dunix run` against a fake fabric: standard streams, exit statuses, signals.

mod fake;

use fake::{ABSENT, Fabric};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::process::ExitStatusExt,
    process::{Child, ChildStdin, Stdio},
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// How long anything may take before it counts as hung.
const PATIENCE: Duration = Duration::from_secs(20);

fn code(fabric: &Fabric, arguments: &[&str]) -> Option<i32> {
    fabric.output(&[&["run"], arguments].concat()).status.code()
}

fn spawn(fabric: &Fabric, arguments: &[&str]) -> Child {
    let mut command = fabric.dunix(&[&["run"], arguments].concat());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

#[test]
fn exit_statuses_are_a_shells() {
    let fabric = Fabric::start("status");
    assert_eq!(code(&fabric, &["true"]), Some(0));
    assert_eq!(code(&fabric, &["--", "sh", "-c", "exit 7"]), Some(7));
    assert_eq!(code(&fabric, &["sh", "-c", "kill -KILL $$"]), Some(137));
    assert_eq!(code(&fabric, &["no-such-program"]), Some(127));
    assert_eq!(code(&fabric, &["/etc/passwd"]), Some(126));
}

#[test]
fn output_that_has_no_room_is_a_failure() {
    let fabric = Fabric::start("full");
    let full = std::fs::File::create("/dev/full").unwrap();
    let output = fabric.dunix(&["run", "echo", "x"]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(125));
    assert!(String::from_utf8(output.stderr).unwrap().contains("No space left"));
}

#[test]
fn input_that_breaks_off_is_a_failure_but_none_at_all_is_not() {
    let fabric = Fabric::start("unread");
    // Nothing is mapped at its start.
    let broken = std::fs::File::open("/proc/self/mem").unwrap();
    let output = fabric.dunix(&["run", "cat"]).stdin(broken).output().unwrap();
    assert_eq!(output.status.code(), Some(125));
    assert!(String::from_utf8(output.stderr).unwrap().contains("input of the program is lost"));
    let none = std::fs::File::create("/dev/null").unwrap();
    assert!(fabric.dunix(&["run", "cat"]).stdin(none).output().unwrap().status.success());
}

#[test]
fn an_unknown_node_is_not_the_programs_failure() {
    let fabric = Fabric::start("node");
    let output = fabric.output(&["run", "--node", "n9", "true"]);
    assert_eq!(output.status.code(), Some(125));
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(message, "dunix: no node n9; there are n1, n2\n");
}

#[test]
fn streams_are_relayed_unchanged_and_apart() {
    let fabric = Fabric::start("streams");
    let data: Vec<u8> = (0..8_000_000u32).map(|i| (i ^ (i >> 8)).to_le_bytes()[0]).collect();
    let mut child = spawn(&fabric, &["sh", "-c", "echo apart >&2; cat"]);
    let (mut stdin, mut stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let sent = data.clone();
    let writer = std::thread::spawn(move || stdin.write_all(&sent).unwrap());
    let mut received = Vec::new();
    stdout.read_to_end(&mut received).unwrap();
    writer.join().unwrap();
    assert!(received == data, "{} bytes of {}", received.len(), data.len());
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*output.stderr), (Some(0), &b"apart\n"[..]));
}

#[test]
fn environment_and_directory_are_the_callers() {
    let fabric = Fabric::start("env");
    let script = "echo $A $B; pwd";
    let arguments = ["run", "-e", "B=2", "sh", "-c", script];
    let output = fabric.dunix(&arguments).env("A", "1").current_dir("/usr").output().unwrap();
    assert_eq!(output.stdout, b"1 2\n/usr\n");
    let output = fabric.output(&["run", "--cwd", "/etc", "pwd"]);
    assert_eq!(output.stdout, b"/etc\n");
}

#[test]
fn a_directory_that_is_not_there_matters_only_if_asked_for() {
    let fabric = Fabric::start("cwd");
    let output = fabric.dunix(&["run", "pwd"]).current_dir(ABSENT).output().unwrap();
    assert_eq!(output.stdout, b"/tmp\n");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        said.starts_with(&format!("dunix: there is no {ABSENT} here; running in /tmp\n")),
        "{said}"
    );
    assert!(said.ends_with("dunix volume create NAME --path . --mount\n"), "{said}");
    assert_eq!(code(&fabric, &["--cwd", ABSENT, "pwd"]), Some(125));
}

#[test]
fn a_blocked_output_holds_up_nothing_else() {
    let fabric = Fabric::start("blocked");
    // Nobody reads standard output, and the program writes far more than all buffers hold.
    let script = "head -c 4000000 /dev/zero & sleep 0.2; echo here >&2; wait";
    let mut child = spawn(&fabric, &["sh", "-c", script]);
    let mut line = String::new();
    BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "here\n");
    assert!(child.try_wait().unwrap().is_none(), "backpressure reaches the program");
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(0), 4_000_000));
}

#[test]
fn a_reader_that_leaves_ends_the_writer() {
    let fabric = Fabric::start("sigpipe");
    let mut child = spawn(&fabric, &["yes"]);
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "y\n");
    assert_eq!(child.wait().unwrap().code(), Some(128 + 13));
}

#[test]
fn open_input_does_not_delay_the_exit() {
    let fabric = Fabric::start("input");
    let mut child = spawn(&fabric, &["sh", "-c", "read line; echo $line"]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\ntwo\n").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    drop(stdin);
}

#[test]
fn what_outlives_the_program_is_not_waited_for_long() {
    let fabric = Fabric::start("orphan");
    let start = Instant::now();
    let output = fabric.output(&["run", "sh", "-c", "sleep 30 & echo $!; echo done"]);
    assert!(start.elapsed() < PATIENCE);
    let text = String::from_utf8(output.stdout).unwrap();
    let (pid, done) = text.split_once('\n').unwrap();
    assert_eq!(done, "done\n");
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// Gives a restore more of its image than a pipe holds: it is reading then.
fn feed(image: &mut ChildStdin) {
    image.write_all(&vec![1; 200_000]).unwrap();
}

#[test]
fn a_restore_goes_on_after_a_new_size_or_a_stop() {
    let fabric = Fabric::start("goes-on");
    for (pty, sent) in [("always", Signal::WINCH), ("never", Signal::TSTP)] {
        let mut command = fabric.dunix(&["restore", "--pty", pty, "/dev/stdin"]);
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        let mut image = child.stdin.take().unwrap();
        feed(&mut image);
        signal(&child, sent);
        if sent == Signal::TSTP && !dunix_linux::signal::is_ignored(sent.as_raw()) {
            let changed = waitpid(Some(Pid::from_child(&child)), WaitOptions::UNTRACED);
            assert!(changed.unwrap().unwrap().1.stopped());
            signal(&child, Signal::CONT);
        }
        feed(&mut image);
        signal(&child, Signal::TERM);
        assert_eq!(child.wait().unwrap().code(), Some(128 + 15));
    }
}

#[test]
fn a_signal_ends_a_restore_whose_image_stalls() {
    let fabric = Fabric::start("stalls");
    let mut child = fabric.dunix(&["restore", "/dev/stdin"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut image = child.stdin.take().unwrap();
    feed(&mut image);
    while rustix::io::ioctl_fionread(&image).unwrap() > 0 {
        assert_eq!(child.try_wait().unwrap(), None);
        std::thread::yield_now();
    }
    signal(&child, Signal::TERM);
    let (ended, status) = std::sync::mpsc::channel();
    std::thread::spawn(move || ended.send(child.wait().unwrap()));
    assert_eq!(status.recv_timeout(PATIENCE).unwrap().code(), Some(128 + 15));
}

#[test]
fn signals_reach_the_program() {
    let fabric = Fabric::start("signal");
    let script = "trap 'exit 3' INT; echo ready; while :; do sleep 0.02; done";
    for (sent, expected) in [(Signal::INT, 3), (Signal::TERM, 128 + 15)] {
        // Tests that a script has started in the background ignore SIGINT, and a shell cannot trap it then.
        let mut child = spawn(&fabric, &["env", "--default-signal=INT", "sh", "-c", script]);
        let mut line = String::new();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        stdout.read_line(&mut line).unwrap();
        signal(&child, sent);
        assert_eq!(child.wait().unwrap().code(), Some(expected));
    }
}

#[test]
fn a_lost_client_hangs_the_program_up() {
    let fabric = Fabric::start("hangup");
    let mut child = spawn(&fabric, &["sh", "-c", "echo ready; exec sleep 1000"]);
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    signal(&child, Signal::KILL);
    assert_eq!(child.wait().unwrap().signal(), Some(9));
    let deadline = Instant::now() + PATIENCE;
    while fabric.backend.hang_ups.load(Ordering::SeqCst) == 0 {
        assert!(Instant::now() < deadline, "no hang-up");
        std::thread::yield_now();
    }
}

#[test]
fn a_descriptor_that_no_pipe_stands_for_is_refused() {
    let fabric = Fabric::start("unfit");
    for (arguments, why) in [
        ("--fd 7 true", "descriptor 7 is not open"),
        ("true /dev/fd/7 7</", "descriptor 7 is a directory"),
        ("true /dev/fd/7 7<>/dev/null", "descriptor 7 goes along as a pipe"),
        (&format!("true {}", "<(:) ".repeat(33)), "32 descriptors go along"),
    ] {
        let mut shell = std::process::Command::new("bash");
        shell.args(["-c", &format!("\"$0\" run {arguments}"), env!("CARGO_BIN_EXE_dunix")]);
        shell.env("DUNIX_RUN_DIR", &fabric.run_dir).env_remove("DUNIX_FABRIC");
        let output = shell.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.starts_with(&format!("dunix: {why}")), "{said}");
        assert_eq!(output.status.code(), Some(125));
    }
}

#[test]
fn what_the_program_closes_is_closed_before_its_end() {
    let fabric = Fabric::start("closes");
    let mut child = spawn(&fabric, &["sh", "-c", "echo last; exec >&- <&- sleep 60"]);
    let mut output = String::new();
    child.stdout.take().unwrap().read_to_string(&mut output).unwrap();
    let written = std::io::copy(&mut std::io::repeat(0), child.stdin.as_mut().unwrap());
    assert_eq!((&*output, written.unwrap_err().kind()), ("last\n", std::io::ErrorKind::BrokenPipe));
    signal(&child, Signal::TERM);
    assert_eq!(child.wait().unwrap().code(), Some(143));
}
