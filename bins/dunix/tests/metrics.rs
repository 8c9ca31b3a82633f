//! The counts of a real lab: their form, and that they rise when something happens.

use openmetrics_parser::openmetrics::parse_openmetrics;
use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// Longest wait for an answer on the socket.
const PATIENCE: Duration = Duration::from_secs(10);

fn dunix(fabric: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
    let output = command.args(["--fabric", fabric]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The value of a line that begins with a name and its labels.
fn value(text: &str, name: &str) -> f64 {
    let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

fn by_http(socket: &str, path: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    // In two parts: what a client writes need not come at once.
    stream.write_all(b"GE").unwrap();
    stream.write_all(format!("T {path} HTTP/1.1\r\nHost: n1\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Starts a lab that lasts until it is given a line; none if this host cannot.
fn start(name: &str, nodes: u32) -> Option<Child> {
    let lacks = dunix_lab::check_host(nodes, &[]);
    if !lacks.is_empty() {
        dunix_skip::skip(format!("this host lacks {lacks:?}"));
        return None;
    }
    let (nodes, script) = (nodes.to_string(), "echo up; read line");
    let (lab, line) = spawn(&["lab", "--nodes", &nodes, "--name", name, "--", "sh", "-c", script]);
    assert_eq!(line, "up\n");
    Some(lab)
}

/// Starts a command of dunix, and waits for its first line.
fn spawn(arguments: &[&str]) -> (Child, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_dunix"))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    (child, line)
}

fn end(mut lab: Child) {
    lab.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert!(lab.wait().unwrap().success());
}

#[test]
fn counts_rise_when_something_happens() {
    let name = format!("metrics-{}", std::process::id());
    let Some(lab) = start(&name, 2) else { return };
    let before = dunix(&name, &["metrics", "--node", "n1"]);
    // Two forks here, and a program that n1 sends to n2.
    dunix(&name, &["run", "--node", "n1", "--", "sh", "-c", "(:); (:); :"]);
    dunix(&name, &["run", "--node", "n2", "--", "true"]);
    let after = dunix(&name, &["metrics", "--node", "n1"]);
    let risen = |name: &str| value(&after, name) - value(&before, name);
    assert!(risen("dunix_forks_total") >= 2.0, "{after}");
    assert!(risen("dunix_execs_total{at=\"here\"}") >= 1.0, "{after}");
    assert!(risen("dunix_doorbell_calls_total{call=\"start\"}") >= 1.0, "{after}");
    let sent = "dunix_messages_total{peer=\"n2\",topic=\"processes\",direction=\"sent\"}";
    assert!(risen(sent) >= 1.0, "{after}");
    assert!(value(&after, "dunix_processes") >= 1.0);

    let socket = format!("/run/dunix/{name}/n1.sock");
    let answer = by_http(&socket, "/metrics");
    let (head, text) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(value(text, "dunix_forks_total") >= value(&after, "dunix_forks_total"));
    assert!(by_http(&socket, "/").starts_with("HTTP/1.1 404 "));

    end(lab);
    for text in [&before[..], &after, text] {
        parse_openmetrics(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    }
}

/// A fork tells what a wait would find, also a process's first.
#[test]
fn a_wait_that_finds_nothing_after_a_fork_does_not_ring() {
    const WAIT: &str = "import os
read, write = os.pipe()
if (child := os.fork()) == 0: os.close(write), os.read(read, 1), os._exit(0)
print(os.waitpid(child, os.WNOHANG), os.waitpid(-1, os.WNOHANG))";
    const RINGS: &str = "dunix_doorbell_calls_total{call=\"wait\"}";
    let name = format!("foreseen-{}", std::process::id());
    let Some(lab) = start(&name, 1) else { return };
    let rings = || {
        let text = dunix(&name, &["metrics", "--node", "n1"]);
        text.contains(RINGS).then(|| value(&text, RINGS))
    };
    let before = rings();
    let found = dunix(&name, &["run", "--", "/usr/bin/python3", "-ISc", WAIT]);
    let after = rings();
    end(lab);
    assert_eq!((found.as_str(), after), ("(0, 0) (0, 0)\n", before));
}

/// As compilers do with the folder of their sources, in which others put objects.
#[test]
fn who_passes_through_a_folder_does_not_hear_of_each_new_file() {
    const FILES: usize = 200;
    const SENT: &str = "dunix_messages_total{peer=\"n2\",topic=\"files\",direction=\"sent\"}";
    let name = format!("passed-{}", std::process::id());
    let Some(lab) = start(&name, 2) else { return };
    let at = |node, first: &str, each: &str| {
        let script = format!("{first}; echo; while read name; do {each} || exit; echo; done");
        let run = ["run", "--fabric", &name, "--node", node, "--env", "DUNIX_PLACE=local"];
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(run).args(["sh", "-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        shell
    };
    let maker = at("n1", "mkdir /tmp/busy; : > /tmp/busy/source", ": > /tmp/busy/$name");
    let mut shells = [maker, at("n2", ":", "[ -r /tmp/busy/source ]")];
    let sent = || value(&dunix(&name, &["metrics", "--node", "n1"]), SENT);
    let before = sent();
    for number in 0..FILES {
        for shell in &mut shells {
            writeln!(shell.stdin.as_ref().unwrap(), "{number}").unwrap();
            shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        }
    }
    let messages = sent() - before;
    shells.iter_mut().for_each(|shell| drop(shell.wait()));
    end(lab);
    // A recall and an answer for each would be 400.
    assert!(messages < 50.0, "{messages}");
}

/// Who reads about a process in /proc asks its node, and no other.
#[test]
fn files_of_a_process_cost_messages_to_its_node_only() {
    const READS: f64 = 200.0;
    let name = format!("asked-{}", std::process::id());
    let Some(lab) = start(&name, 4) else { return };
    let at = |node, script: &str| {
        dunix(&name, &["run", "--node", node, "--env", "DUNIX_PLACE=local", "sh", "-c", script])
    };
    let pid = at("n3", "setsid sleep 600 > /dev/null 2>&1 < /dev/null & echo $!");
    let before = dunix(&name, &["metrics", "--node", "n2"]);
    let file = format!("/proc/{}/stat", pid.trim());
    // The shell's own read, so that nothing is started.
    at(
        "n2",
        &format!("i=0; while [ $((i += 1)) -le {READS} ]; do read line < {file} || exit; done"),
    );
    let after = dunix(&name, &["metrics", "--node", "n2"]);
    let [founder, holder, other] = ["n1", "n3", "n4"].map(|peer| {
        let sent = format!(
            "dunix_messages_total{{peer=\"{peer}\",topic=\"processes\",direction=\"sent\"}}"
        );
        let count = |text: &str| if text.contains(&sent) { value(text, &sent) } else { 0.0 };
        count(&after) - count(&before)
    });
    end(lab);
    assert!((READS..=3.0 * READS).contains(&holder), "{holder}");
    // The founder has started the reader, hears of its end, and tells whose the number is: some dozen words.
    assert!(founder < READS / 5.0 && other == 0.0, "{founder}, {other}");
}

/// A kernel keeps the ACL of the tree's root and of a volume's, until another node changes it (acl(5)).
#[test]
fn users_pass_roots_without_requests() {
    /// Prints the requests for each of a thousand ways through a folder: their asker leaves his processor for each.
    const PASS: &str = "import os, resource, sys
def switches(): return sum(resource.getrusage(resource.RUSAGE_THREAD)[-2:])
os.chdir(sys.argv[1]), os.seteuid(1000), os.access('.', os.F_OK, effective_ids=True)
before = switches()
print(os.path.exists('./' * 1000), round((switches() - before) / 1000))";
    const BAR: &str = "import os, struct, sys
entries = 1, 7, -1, 2, 0, 1000, 4, 5, -1, 16, 5, -1, 32, 5, -1
os.setxattr(sys.argv[1], 'system.posix_acl_access', struct.pack('<I' + 'HHi' * 5, 2, *entries))";
    let name = format!("roots-{}", std::process::id());
    let Some(lab) = start(&name, 2) else { return };
    let volume = format!("/{name}");
    dunix(&name, &["run", "--", "mkdir", &volume]);
    dunix(&name, &["volume", "create", "data", "--node", "n1", "--size", "1M"]);
    dunix(&name, &["volume", "mount", "data", &volume]);
    // Nobody has looked at it yet, as chmod(1) would.
    let chmod = format!("import os; os.chmod('{volume}', 0o755)");
    dunix(&name, &["run", "--node", "n2", "--", "python3", "-ISc", &chmod]);
    let told = [volume.as_str(), "/"].map(|root| {
        let run = |(node, script)| {
            dunix(&name, &["run", "--node", node, "--", "python3", "-ISc", script, root])
        };
        [("n2", PASS), ("n1", BAR), ("n2", PASS)].map(run).concat()
    });
    let counts = dunix(&name, &["metrics", "--node", "n2"]);
    end(lab);
    assert!(counts.contains("dunix_volume_requests_total{volume="), "{counts}");
    assert_eq!(told, ["True 0\nFalse 0\n"; 2]);
}

/// In `/proc` such a name would be a process's, so the shim looks at the folder.
#[test]
fn a_name_that_is_a_number_takes_no_more_requests() {
    const WORK: &str = "import os, sys
os.mkdir(sys.argv[1]), os.chdir(sys.argv[1])
folder = os.open('.', os.O_RDONLY)
for name in map(sys.argv[2].format, range(300)): os.close(os.open(name, os.O_CREAT)), os.unlink(name, dir_fd=folder)
os.rmdir(sys.argv[1])";
    let name = format!("numbers-{}", std::process::id());
    let Some(lab) = start(&name, 1) else { return };
    let folder = format!("/{name}");
    // The first run fills caches.
    let [before, between, after] = ["f{}", "f{}", "{}"].map(|form| {
        dunix(&name, &["run", "--", "python3", "-ISc", WORK, &folder, form]);
        value(&dunix(&name, &["metrics"]), "dunix_tree_requests_total{request=\"getattr\"}")
    });
    end(lab);
    let (words, numbers) = (between - before, after - between);
    assert!(numbers < words + 150.0, "{numbers} for numbers, {words} for words");
}

/// The move is refused when the process stands still, for a folder that it watches: all that its target does, it has done before.
#[test]
fn the_target_of_a_move_looks_up_read_files_ahead() {
    const READER: &str = "import fcntl, os, sys
os.mkdir(sys.argv[1]), os.chdir(sys.argv[1])
for number in range(200): os.open(f'f{number}', os.O_CREAT)
fcntl.fcntl(os.open('.', os.O_RDONLY), fcntl.F_NOTIFY, fcntl.DN_RENAME)
print(os.getpid(), flush=True), input()";
    let name = format!("ahead-{}", std::process::id());
    let Some(lab) = start(&name, 2) else { return };
    let folder = format!("/{name}");
    let (reader, pid) = spawn(&[
        "--fabric", &name, "run", "--node", "n1", "--", "python3", "-ISc", READER, &folder,
    ]);
    let lookups = || {
        let counts = dunix(&name, &["metrics", "--node", "n2"]);
        value(&counts, "dunix_tree_requests_total{request=\"lookup\"}")
    };
    let (before, began) = (lookups(), Instant::now());
    // Nothing is looked up for who has just come, nor by a node that has no time.
    while lookups() < before + 200.0 {
        assert!(began.elapsed() < PATIENCE, "{} lookups", lookups() - before);
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        let moved = command.args(["--fabric", &name, "move", pid.trim(), "n2"]).output().unwrap();
        assert!(!moved.status.success(), "it has moved");
    }
    end(reader);
    end(lab);
}
