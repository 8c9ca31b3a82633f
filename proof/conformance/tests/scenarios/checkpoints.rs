//! Processes that are written to a file, and come back from it on another node.

use super::damage;
use dunix_conformance::{Lab, Outcome, Scenario, Verdict, run_within, wait_within};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("a_process_comes_back_as_it_was", a_process_comes_back_as_it_was),
    Scenario::new("a_stopped_process_comes_back_with_its_threads", stopped_with_threads),
    Scenario::new("an_image_goes_through_pipes", an_image_goes_through_pipes),
    Scenario::new("its_own_pipe_comes_back", its_own_pipe_comes_back),
    Scenario::new("unread_input_comes_back_or_is_refused", unread_input_comes_back_or_is_refused),
    Scenario::new("unread_events_of_aio_come_back", unread_events_of_aio_come_back),
    Scenario::new("a_tree_comes_back_with_its_pipes", a_tree_comes_back_with_its_pipes),
    Scenario::new("a_pipeline_over_nodes_comes_back", a_pipeline_over_nodes_comes_back),
    Scenario::new("pipes_over_nodes_may_be_refused", pipes_over_nodes_may_be_refused),
    Scenario::new("who_starts_programs_all_the_time_comes_back", a_busy_tree_comes_back),
    Scenario::new("a_job_that_is_stopped_comes_back_continued", job_comes_back_continued),
    Scenario::new("what_an_image_cannot_hold_is_refused", what_an_image_cannot_hold_is_refused),
    Scenario::new("locks_listeners_and_nameless_files_come_back", what_servers_hold_comes_back),
    Scenario::new("a_lock_comes_back_over_unchanged_files_only", locks_want_unchanged_files),
    Scenario::new("damaged_images_are_refused", damaged_images_are_refused),
    Scenario::new("links_lead_an_image_nowhere", links_lead_an_image_nowhere),
    Scenario::new("an_image_gives_no_rights", an_image_gives_no_rights),
    Scenario::new("an_image_counts_for_limits", an_image_counts_for_limits),
    Scenario::new("a_restore_says_that_its_node_is_full", a_restore_says_that_its_node_is_full),
];

/// How long a command may take.
const LIMIT: Duration = Duration::from_secs(60);
/// A user, and the group of the same number.
const USER: u32 = 1000;

/// Counts the words that it reads, in memory and in a file; tells with each whether its alarms still come and its
/// second thread still runs.
const COUNTER: &str = include_str!("../programs/counter.py");

/// Two threads that take turns; each word that is read is told by the one whose turn it is.
const TURNS: &str = include_str!("../programs/turns.c");

/// Passes the words that it reads to a child, and tells what that says, its PID, and in the end how its children ended and what both have
/// written to a file that they share.
const TREE: &str = include_str!("../programs/tree.py");

/// Tells its PID when 5,000 numbers have come to the end of a pipeline, where they stay unread until its input has followed them.
const PIPELINE: &str = r#"
sh -c 'seq 5000; cat; true' | cat | sh -c 'python3 -c "$0" $1; true' '
import fcntl, os, select, sys, termios, time
while int.from_bytes(fcntl.ioctl(0, termios.FIONREAD, bytes(4)), "little") < 23893:
    time.sleep(0.01)
os.set_blocking(0, False)
print(sys.argv[1], flush=True)
end = select.poll()
end.register(0, select.POLLHUP)
end.poll()
*numbers, last = sys.stdin.read().split()
print(numbers == [str(n + 1) for n in range(5000)], last, os.get_blocking(0))' $$
exit 7
"#;

/// An image's file, which goes with the test.
struct Image(PathBuf);

impl Image {
    fn new(lab: &Lab, name: &str) -> Image {
        Image(std::env::temp_dir().join(format!("{}-{name}.image", lab.name)))
    }

    fn path(&self) -> &str {
        self.0.to_str().unwrap_or_default()
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // It need not have been written.
        let _ = fs::remove_file(&self.0);
    }
}

/// A program that has told its PID.
struct Run {
    child: Child,
    say: ChildStdin,
    hear: BufReader<ChildStdout>,
    pid: String,
}

impl Run {
    fn start(lab: &Lab, arguments: &[&str]) -> Result<Run, String> {
        let mut run = Run::spawn(lab, arguments)?;
        run.pid = run.line()?;
        Ok(run)
    }

    fn spawn(lab: &Lab, arguments: &[&str]) -> Result<Run, String> {
        let mut command = lab.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).env("MARK", "blue");
        let mut child = command.spawn().map_err(text)?;
        let say = child.stdin.take().ok_or("no input")?;
        let hear = BufReader::new(child.stdout.take().ok_or("no output")?);
        Ok(Run { child, say, hear, pid: String::new() })
    }

    fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        self.hear.read_line(&mut line).map_err(text)?;
        Ok(line.trim_end().to_owned())
    }

    fn ask(&mut self, word: &str) -> Result<String, String> {
        self.say.write_all(format!("{word}\n").as_bytes()).map_err(text)?;
        self.line()
    }

    fn end(mut self) -> Result<i32, String> {
        drop(self.say);
        let status = wait_within(&mut self.child, LIMIT).map_err(text)?.ok_or("it does not end")?;
        Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
    }
}

fn text(error: std::io::Error) -> String {
    error.to_string()
}

fn expect<T: PartialEq + std::fmt::Debug>(what: &str, found: T, wanted: T) -> Verdict {
    if found == wanted { Ok(()) } else { Err(format!("{what}: {found:?}, not {wanted:?}")) }
}

fn done(what: &str, outcome: Outcome) -> Result<Outcome, String> {
    if outcome.status == 0 { Ok(outcome) } else { Err(format!("{what}: {outcome}")) }
}

fn refused(outcome: &Outcome, status: i32, words: &str) -> Verdict {
    let is_it = outcome.status == status && outcome.stderr.contains(words);
    if is_it { Ok(()) } else { Err(format!("not refused for {words:?}: {outcome}")) }
}

fn counter(lab: &Lab, folder: &str, node: &str) -> Result<Run, String> {
    done("mkdir", lab.dunix(&["run", "--", "mkdir", "-p", folder])?)?;
    let log = format!("{folder}/log");
    Run::start(lab, &["run", "--node", node, "--", "python3", "-c", COUNTER, &log])
}

/// It goes on after the image was taken. From the image it goes on from there: memory, threads, timers, offsets,
/// environment and PID are what they were.
fn a_process_comes_back_as_it_was(lab: &Lab) -> Verdict {
    let folder = lab.folder("counter");
    let image = Image::new(lab, "counter");
    // The one that is asked is another node's.
    for node in ["n1", "n3"] {
        let mut run = counter(lab, &folder, node)?;
        let pid = run.pid.clone();
        let shown = |n: u32, word: &str, at: u32| format!("{n} {word} {at} blue {pid} True True");
        expect("first", run.ask("one")?, shown(1, "one", 6))?;
        // Its standard streams are another node's from then on.
        done("dunix move", lab.dunix(&["move", &pid, "n2"])?)?;
        expect("second", run.ask("two")?, shown(2, "two", 12))?;
        let taken = done("dunix checkpoint", lab.dunix(&["checkpoint", &pid, image.path()])?)?;
        if !taken.stdout.contains("it goes on") {
            return Err(format!("{taken}"));
        }
        expect("after the checkpoint", run.ask("three")?, shown(3, "three", 20))?;
        let twice = lab.dunix(&["restore", image.path()])?;
        refused(&twice, 125, &format!("the number {pid} is in use"))?;
        expect("the first one's end", run.ask("end")?, String::new())?;
        expect("the first one's status", run.end()?, 7)?;

        let mut back = Run::spawn(lab, &["restore", "--node", "n2", image.path()])?;
        expect("from the image", back.ask("four")?, shown(3, "four", 19))?;
        let list = lab.list("ps")?;
        let its = list
            .iter()
            .find(|p| p["pid"].as_u64() == pid.parse().ok())
            .ok_or("it is not listed")?;
        expect("its node", its["node"].to_string(), "2".to_owned())?;
        expect("its end", back.ask("end")?, String::new())?;
        expect("its status", back.end()?, 7)?;
        let log = lab.dunix(&["run", "--", "cat", &format!("{folder}/log")])?;
        expect("its file", log.stdout.as_str(), "1 one\n2 two\n3 four\n\n")?;
    }
    Ok(())
}

/// `-` is no file's name.
fn an_image_goes_through_pipes(lab: &Lab) -> Verdict {
    let script = "echo $$; read word; echo \"then $word.\"";
    let mut run = Run::start(lab, &["run", "--", "sh", "-c", script])?;
    refused(&lab.dunix(&["checkpoint", "--stop", &run.pid, "-"])?, 1, "--stop needs a file")?;
    let taken = lab.command(&["checkpoint", &run.pid, "-"]).output().map_err(text)?;
    let said = String::from_utf8_lossy(&taken.stderr);
    expect(&said, said.ends_with("it goes on\n"), true)?;
    expect("the first one", run.ask("this")?.as_str(), "then this.")?;
    expect("its status", run.end()?, 0)?;
    let Run { mut child, mut say, hear, .. } = Run::spawn(lab, &["restore", "-"])?;
    say.write_all(&taken.stdout).map_err(text)?;
    drop(say);
    expect("from the image", std::io::read_to_string(hear).map_err(text)?.as_str(), "then .\n")?;
    expect("its status", child.wait().map_err(text)?.code(), Some(0))
}

/// `--stop`: it ends without having run on, and comes back twice.
fn stopped_with_threads(lab: &Lab) -> Verdict {
    let image = Image::new(lab, "turns");
    let folder = lab.folder("turns");
    let make =
        format!("mkdir {folder} && cd {folder} && cat > turns.c && cc -pthread -o turns turns.c");
    let mut cc = Run::spawn(lab, &["run", "--", "sh", "-c", &make])?;
    cc.say.write_all(TURNS.as_bytes()).map_err(text)?;
    expect("cc", cc.end()?, 0)?;
    let program = format!("{folder}/turns");
    let mut run = Run::start(lab, &["run", "--node", "n2", "--", &program])?;
    let pid = run.pid.clone();
    expect("first", run.ask("a")?, format!("{pid}: first has 1: a"))?;
    expect("second", run.ask("b")?, format!("{pid}: second has 2: b"))?;
    let taken = lab.dunix(&["checkpoint", "--stop", &pid, image.path()])?;
    let taken = done("dunix checkpoint --stop", taken)?;
    if !taken.stdout.contains("it has ended") {
        return Err(format!("{taken}"));
    }
    expect("its status when it was stopped", run.end()?, 137)?;
    for node in ["n1", "n3"] {
        let mut back = Run::spawn(lab, &["restore", "--node", node, image.path()])?;
        expect("third", back.ask("c")?, format!("{pid}: first has 3: c"))?;
        expect("fourth", back.ask("d")?, format!("{pid}: second has 4: d"))?;
        expect("its status", back.end()?, 4)?;
    }
    Ok(())
}

/// Wherever the pipe is: at the node that was asked, behind a relay, or left behind by a move.
fn unread_input_comes_back_or_is_refused(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import os, select, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
for event in select.POLLIN, select.POLLHUP:
    comes = select.poll()
    comes.register(0, event), comes.poll(), print(os.getpid(), flush=True)
signal.sigwait([signal.SIGUSR1])
print(input(), os.read(0, 1))";
    let image = Image::new(lab, "input");
    for (node, next) in [("n1", None), ("n2", None), ("n1", Some("n3"))] {
        let mut run = Run::spawn(lab, &["run", "--node", node, "--", "python3", "-c", PROGRAM])?;
        let pid = run.ask("kept")?;
        if let Some(next) = next {
            done("dunix move", lab.dunix(&["move", "--safe", &pid, next])?)?;
        }
        let take = ["checkpoint", "--stop", &pid, image.path()];
        refused(&lab.dunix(&take)?, 1, "input that it has not read")?;
        let Run { mut child, say, mut hear, .. } = run;
        drop(say);
        hear.read_line(&mut String::new()).map_err(text)?;
        done("dunix checkpoint --stop", lab.dunix(&take)?)?;
        wait_within(&mut child, LIMIT).map_err(text)?.ok_or("it does not end")?;
        let mut back = Run::spawn(lab, &["restore", image.path()])?;
        let deadline = Instant::now() + LIMIT;
        while lab.dunix(&["kill", "-s", "USR1", &pid])?.status != 0 {
            expect("it is back in time", Instant::now() < deadline, true)?;
        }
        expect("what it reads", back.line()?.as_str(), "kept b''")?;
        expect("its status", back.end()?, 0)?;
    }
    Ok(())
}

/// A pipe or socket pair that nobody else has comes back with what was in it and the number that it had.
fn its_own_pipe_comes_back(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import os, socket
kinds = {'pipe': os.pipe(), 'socket': [s.detach() for s in socket.socketpair()]}
numbers = {w: os.fstat(w).st_ino for r, w in kinds.values()}
for r, w in kinds.values(): os.write(w, b'kept')
print(os.getpid(), flush=True)
input()
same = all(os.fstat(w).st_ino == n for w, n in numbers.items())
links = all(os.readlink(f'/proc/self/fd/{w}') == f'{kind}:[{numbers[w]}]' for kind, (r, w) in kinds.items())
print(*[os.read(r, 9) for r, w in kinds.values()], same, links, flush=True)
";
    let image = Image::new(lab, "pipe");
    let run = Run::start(lab, &["run", "--node", "n1", "--", "python3", "-c", PROGRAM])?;
    done("dunix checkpoint", lab.dunix(&["checkpoint", "--stop", &run.pid, image.path()])?)?;
    expect("its status when it was stopped", run.end()?, 137)?;
    for node in ["n2", "n1"] {
        let mut back = Run::spawn(lab, &["restore", "--node", node, image.path()])?;
        expect("the pipe", back.ask("")?, "b'kept' b'kept' True True".to_owned())?;
        expect("its status", back.end()?, 0)?;
    }
    Ok(())
}

/// io_setup(2): a context works on in who goes on, and in who comes back.
fn unread_events_of_aio_come_back(lab: &Lab) -> Verdict {
    const UNREAD: &str = include_str!("../programs/unread.py");
    let has_all = |mut run: Run| -> Verdict {
        expect("its events", run.ask("")?.as_str(), "nothing was lost")?;
        expect("its status", run.end()?, 0)
    };
    let image = Image::new(lab, "aio");
    let run = Run::start(lab, &["run", "--node", "n1", "--", "python3", "-c", UNREAD, "1"])?;
    done("dunix checkpoint", lab.dunix(&["checkpoint", &run.pid, image.path()])?)?;
    has_all(run)?;
    has_all(Run::spawn(lab, &["restore", "--node", "n2", image.path()])?)
}

/// Says its number; when it is continued, what it hears of its child; and ends with a line.
const JOB: &str = "
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCONT])
child = os.fork()
while not child: signal.pause()
print(os.getpid(), flush=True)
signal.sigwait([signal.SIGCONT])
print(os.WIFCONTINUED(os.waitpid(child, os.WCONTINUED)[1]), flush=True)
os.kill(child, signal.SIGKILL)
sys.exit(len(input()))
";

/// It stays stopped where it is.
fn job_comes_back_continued(lab: &Lab) -> Verdict {
    const STOPS_WITHIN: Duration = Duration::from_secs(20);
    let image = Image::new(lab, "job");
    let run = Run::start(lab, &["run", "--local", "--", "python3", "-c", JOB])?;
    let pid = run.pid.clone();
    done("dunix kill", lab.dunix(&["kill", "-s", "STOP", "--", &format!("-{pid}")])?)?;
    let stopped = || -> Result<usize, String> {
        let is_its = |one: &Value| one["pgid"].as_u64() == pid.parse().ok();
        Ok(lab.list("ps")?.iter().filter(|one| is_its(one) && one["state"] == "stopped").count())
    };
    // A signal is sent before it has its effect.
    let late = Instant::now() + STOPS_WITHIN;
    while stopped()? < 2 && Instant::now() < late {}
    let take = ["checkpoint", "--with-children", &pid, image.path()];
    done("dunix checkpoint", lab.dunix(&take)?)?;
    expect("stopped processes", stopped()?, 2)?;
    done("dunix checkpoint --stop", lab.dunix(&[&take[..], &["--stop"]].concat())?)?;
    expect("its status", run.end()?, 137)?;
    let mut back = Run::spawn(lab, &["restore", image.path()])?;
    expect("from the image", back.ask("abc")?, "True".to_owned())?;
    expect("its status", back.end()?, 3)
}

/// A process with a child that counts what comes by a pipe, and one that it has not waited for. The first may be at another node when
/// the image is taken.
fn a_tree_comes_back_with_its_pipes(lab: &Lab) -> Verdict {
    let image = Image::new(lab, "tree");
    let log = lab.folder("tree.log");
    let logged =
        "['parent one', 'child 1', 'parent two', 'child 2', 'parent three', 'child 3', '']";
    for (place, is_apart) in [("--local", false), ("--local", true), ("--spread", false)] {
        let mut run = Run::start(lab, &["run", place, "--", "python3", "-c", TREE, &log])?;
        let pid = run.pid.clone();
        let first = run.ask("one")?;
        let Some(child) = first.strip_prefix(&format!("1 one {pid} ")) else {
            return Err(format!("first: {first}"));
        };
        let shown = |n: u32, word: &str| format!("{n} {word} {pid} {child}");
        if is_apart {
            done("dunix move", lab.dunix(&["move", child, "n3"])?)?;
        }
        let arguments = ["checkpoint", "--with-children", &pid, image.path()];
        let taken = done("dunix checkpoint", lab.dunix(&arguments)?)?;
        if !taken.stdout.contains(&format!("{pid} with {child} on")) {
            return Err(format!("{taken}"));
        }
        expect("after the checkpoint", run.ask("two")?, shown(2, "two"))?;
        let arguments = [&arguments[..], &["--stop"]].concat();
        done("dunix checkpoint --stop", lab.dunix(&arguments)?)?;
        expect("its status when it was stopped", run.end()?, 137)?;
        for node in ["n2", "n1"] {
            let mut back = Run::spawn(lab, &["restore", "--node", node, image.path()])?;
            expect("from the image", back.ask("three")?, shown(3, "three"))?;
            let list = lab.list("ps")?;
            let of = |pid: &str| list.iter().find(|one| one["pid"].as_u64() == pid.parse().ok());
            let nodes = [&pid[..], child].map(|pid| of(pid).map(|one| one["node"].to_string()));
            expect("their nodes", nodes, [Some(node[1..].to_owned()), Some(node[1..].to_owned())])?;
            expect("what its children ended with", back.ask("end")?, format!("5 3 {logged}"))?;
            expect("its status", back.end()?, 0)?;
        }
    }
    Ok(())
}

/// Its programs have started on several nodes, some of them from there, and each has had pipes of its own that relays joined.
fn a_pipeline_over_nodes_comes_back(lab: &Lab) -> Verdict {
    let image = Image::new(lab, "pipeline");
    let ends_with = |run: Run, word: &str| {
        let Run { mut child, mut say, mut hear, .. } = run;
        say.write_all(word.as_bytes()).map_err(text)?;
        drop(say);
        let status = wait_within(&mut child, LIMIT).map_err(text)?.ok_or("it does not end")?;
        let said = std::io::read_to_string(&mut hear).map_err(text)?;
        expect(word, (said, status.code()), (format!("True {word} False\n"), Some(7)))
    };
    let run = Run::start(lab, &["run", "--spread", "--", "sh", "-c", PIPELINE])?;
    let list = lab.list("ps")?;
    let its = list.iter().filter(|one| one["sid"].as_u64() == run.pid.parse().ok());
    let nodes: BTreeSet<String> = its.map(|one| one["node"].to_string()).collect();
    expect("on several nodes", nodes.len() > 1, true)?;
    let take = ["checkpoint", "--with-children", &run.pid, image.path()];
    done("dunix checkpoint", lab.dunix(&take)?)?;
    ends_with(run, "itself")?;
    ends_with(Run::spawn(lab, &["restore", "--node", "n2", image.path()])?, "restored")
}

/// They go to other nodes faster than they can be fetched.
fn a_busy_tree_comes_back(lab: &Lab) -> Verdict {
    const BUSY: &str = "for i in 1 2 3 4; do while :; do sleep 0.05; done & done
        sleep 0.1; echo $$; read word; echo $word; kill 0";
    let image = Image::new(lab, "busy");
    let run = Run::start(lab, &["run", "--spread", "--", "bash", "-c", BUSY])?;
    let take = ["checkpoint", "--stop", "--with-children", &run.pid, image.path()];
    done("dunix checkpoint", lab.dunix(&take)?)?;
    expect("its status when it was stopped", run.end()?, 137)?;
    let mut back = Run::spawn(lab, &["restore", image.path()])?;
    expect("from the image", back.ask("one")?, "one".to_owned())?;
    expect("its status", back.end()?, 143)
}

/// No image lacks bytes that are on their way, or a writer at another node who does not descend from its first process.
fn pipes_over_nodes_may_be_refused(lab: &Lab) -> Verdict {
    /// By way of all nodes.
    const FAR: &str = "env env env";
    const FULL: &str = "more bytes on their way";
    let image = Image::new(lab, "refused");
    let writer = "printf %0400000d 0; echo $0 >&3; sleep 1000";
    let full = |reader| format!("{FAR} sh -c '{writer}' $$ | {reader} sleep 1000");
    let orphan = format!("{{ ({FAR} sleep 1000 &); echo $$ >&3; }} | {FAR} cat");
    for (script, why) in
        [(full(FAR), FULL), (full("DUNIX_PLACE=local"), FULL), (orphan, "another process's")]
    {
        let script = format!("exec 3>&1; {script}");
        let run = Run::start(lab, &["run", "--spread", "--", "sh", "-c", &script])?;
        refused(&lab.dunix(&["checkpoint", "--with-children", &run.pid, image.path()])?, 1, why)?;
        done("dunix kill", lab.dunix(&["kill", "--", &format!("-{}", run.pid)])?)?;
        expect("its status", run.end()?, 143)?;
    }
    Ok(())
}

/// It is refused as long as a rival at another node has one of its locks, its port, or a mapping of its file.
fn what_servers_hold_comes_back(lab: &Lab) -> Verdict {
    const HOLDER: &str = include_str!("../programs/holder.py");
    let (image, folder) = (Image::new(lab, "holder"), lab.folder("holder"));
    let mut run = Run::start(lab, &["run", "--local", "--", "python3", "-c", HOLDER, &folder])?;
    let listens = format!("socket.create_server(('127.0.0.1', {}))", run.line()?);
    let take = ["checkpoint", "--stop", "--with-children", &run.pid, image.path()];
    done("dunix checkpoint", lab.dunix(&take)?)?;
    expect("its status when it was stopped", run.end()?, 137)?;
    for (has, words) in [
        ("fcntl.flock(os.open('shared', 2), 2)", "locked by others"),
        // It does not wait: the restore that was refused has let go.
        ("fcntl.lockf(os.open('own', 2), 2 | fcntl.LOCK_NB)", "locked by others"),
        ("mmap.mmap(os.open('base-shm', 2), 0)", "have mapped for writing"),
        (listens.as_str(), "is in use (descriptor)"),
    ] {
        let program = format!(
            "import fcntl, mmap, os, socket; os.chdir('{folder}'); it = {has}; \
             print(flush=True); os.read(0, 1)"
        );
        let rival = Run::start(lab, &["run", "--node", "n2", "--", "python3", "-c", &program])?;
        refused(&lab.dunix(&["restore", image.path()])?, 125, words)?;
        expect("the rival's status", rival.end()?, 0)?;
    }
    let mut back = Run::spawn(lab, &["restore", image.path()])?;
    expect("from the image", back.ask("")?.as_str(), "all is there")?;
    expect("its status", back.end()?, 0)
}

/// The lock is a child's, and of another file.
fn locks_want_unchanged_files(lab: &Lab) -> Verdict {
    const GUARDED: &str = "
import fcntl, mmap, os, sys
os.mkdir(sys.argv[1]), os.chdir(sys.argv[1])
hear, say = os.pipe()
if not os.fork():
    fcntl.lockf(os.open('lock', 66), 2), os.write(say, b'x'), os.read(0, 1), os._exit(0)
log, index = os.open('log', 66), os.open('index', 66)
os.write(index, b'a'), os.read(hear, 1)
mapped = mmap.mmap(index, 0)
mapped[0] = 1
print(os.getpid(), flush=True), os.wait()
";
    let (image, folder) = (Image::new(lab, "guarded"), lab.folder("guarded"));
    let run = Run::start(lab, &["run", "--local", "--", "python3", "-c", GUARDED, &folder])?;
    let take = ["checkpoint", "--stop", "--with-children", &run.pid, image.path()];
    done("dunix checkpoint", lab.dunix(&take)?)?;
    expect("its status when it was stopped", run.end()?, 137)?;
    // The second is in this node's pages alone, and no date tells of it yet.
    for (name, change) in
        [("log", "os.write(it, b'x')"), ("index", "m = mmap.mmap(it, 0); m[0] = 2")]
    {
        let program = format!(
            "import mmap, os; os.chdir('{folder}'); os.system('cp -p {name} old'); \
             it = os.open('{name}', 2); {change}; print(flush=True); os.read(0, 1); \
             os.execlp('cp', 'cp', '-p', 'old', '{name}')"
        );
        let other = Run::start(lab, &["run", "--local", "--", "python3", "-c", &program])?;
        let words = format!("{name} has been changed");
        refused(&lab.dunix(&["restore", image.path()])?, 125, &words)?;
        expect("putting it back", other.end()?, 0)?;
    }
    expect("its status", Run::spawn(lab, &["restore", image.path()])?.end()?, 0)
}

/// Refusals have the names and words of moves, and the process goes on.
fn what_an_image_cannot_hold_is_refused(lab: &Lab) -> Verdict {
    let image = Image::new(lab, "refused");
    let wait = "print(os.getpid(), flush=True); input()";
    let file = lab.folder("refused");
    for (program, words) in [
        (
            format!(
                "import os, socket; s = socket.create_server(('127.0.0.1', 0)); \
                 c = socket.create_connection(s.getsockname()); {wait}"
            ),
            "a connection that an image cannot hold",
        ),
        (
            format!("import os; p = os.fork() or os.execlp('sleep', 'sleep', '60'); {wait}"),
            "it has children (1) that the image would lack",
        ),
        (format!("import os, socket; s = socket.socket(16, 3); {wait}"), "netlink(7)"),
        (format!("import os; os.pidfd_open(os.getpid()); {wait}"), "a pidfd"),
        (
            format!("import os; f = open('{file}.d', 'w'); os.unlink('{file}.d'); {wait}"),
            "a file without a name that it only writes",
        ),
    ] {
        let mut run = Run::start(lab, &["run", "--node", "n1", "--", "python3", "-c", &program])?;
        let outcome = lab.dunix(&["checkpoint", &run.pid, image.path()])?;
        refused(&outcome, 1, words)?;
        expect("an image", image.0.exists(), false)?;
        expect("what it says", run.ask("go on")?, String::new())?;
        expect("its status", run.end()?, 0)?;
    }
    let nobody = lab.dunix(&["checkpoint", "999999", image.path()])?;
    refused(&nobody, 1, "no process 999999")
}

/// Nothing of them runs, and where they are damaged is said.
fn damaged_images_are_refused(lab: &Lab) -> Verdict {
    let folder = lab.folder("damage");
    let image = Image::new(lab, "damage");
    let run = counter(lab, &folder, "n1")?;
    let taken = lab.dunix(&["checkpoint", "--stop", &run.pid, image.path()])?;
    done("dunix checkpoint --stop", taken)?;
    expect("its status", run.end()?, 137)?;
    let whole = fs::read(&image.0).map_err(text)?;
    for (bytes, words) in damage::kinds(&whole) {
        fs::write(&image.0, bytes).map_err(text)?;
        refused(&lab.dunix(&["restore", image.path()])?, 125, &words)?;
    }
    fs::write(&image.0, &whole).map_err(text)?;
    // A file of its own that is another one now.
    let other = format!("cd {folder} && mv log old && cp old log");
    done("mv", lab.dunix(&["run", "--", "sh", "-c", &other])?)?;
    let words = "log is another one than when the image was taken (file-differs)";
    refused(&lab.dunix(&["restore", image.path()])?, 125, words)?;
    let back = format!("cd {folder} && mv old log");
    done("mv", lab.dunix(&["run", "--", "sh", "-c", &back])?)?;
    let mut back = Run::spawn(lab, &["restore", image.path()])?;
    expect("from the whole image", back.ask("end")?, String::new())?;
    expect("its status", back.end()?, 7)
}

/// Root opens what it names, and its user may have put links there since: to a file of the same size and date, or to another directory.
fn links_lead_an_image_nowhere(lab: &Lab) -> Verdict {
    let folder = lab.folder("links");
    let image = Image::new(lab, "links");
    let shell = |line: &str| {
        let line = format!("mkdir -p {folder} && cd {folder} && {line}");
        done(&line, lab.dunix(&["run", "--node", "n2", "--", "sh", "-c", &line])?).map(drop)
    };
    shell("mkdir own other here && cp /bin/sh own/sh && cp -p own/sh other/sh")?;
    let (program, wait) =
        (format!("{folder}/own/sh"), format!("cd {folder}/here; echo $$; read _"));
    let run = Run::start(lab, &["run", "--node", "n1", "--", &program, "-c", &wait])?;
    // Its kernel still tells the old name. It is not ended for an image that could not come back.
    shell("mv own/sh own/old && ln -s old own/sh")?;
    let early = lab.dunix(&["checkpoint", "--stop", &run.pid, image.path()])?;
    refused(&early, 1, "own/sh is behind a symbolic link")?;
    shell("mv own/old own/sh")?;
    let taken = lab.dunix(&["checkpoint", "--stop", &run.pid, image.path()])?;
    done("dunix checkpoint --stop", taken)?;
    expect("its status", run.end()?, 137)?;
    for (name, path) in [("own", "own/sh"), ("here", "here")] {
        shell(&format!("mv {name} old && ln -s other {name}"))?;
        let words = format!("{path} is behind a symbolic link");
        refused(&lab.dunix(&["restore", image.path()])?, 125, &words)?;
        shell(&format!("rm {name} && mv old {name}"))?;
    }
    Ok(())
}

/// A user restores what ran as himself, and nothing of root's.
fn an_image_gives_no_rights(lab: &Lab) -> Verdict {
    let image = Image::new(lab, "rights");
    let wait =
        "import os, sys; print(os.getpid(), flush=True); sys.stdin.read(); print(os.getresuid())";
    let mine = ["setpriv", "--reuid", "1000", "--regid", "1000", "--clear-groups", "python3", "-c"];
    for (who, words) in [(&mine[6..], "it ran as user 0, and user 1000 asks"), (&mine[..], "")] {
        let arguments = [&["run", "--node", "n1", "--"], who, &[wait]].concat();
        let run = Run::start(lab, &arguments)?;
        let taken = lab.dunix(&["checkpoint", "--stop", &run.pid, image.path()])?;
        done("dunix checkpoint --stop", taken)?;
        expect("its status", run.end()?, 137)?;
        let outcome = restored_by_a_user(lab, &image.0)?;
        if words.is_empty() {
            expect("a user's own", outcome.stdout.as_str(), "(1000, 1000, 1000)\n")?;
        } else {
            refused(&outcome, 125, words)?;
        }
    }
    Ok(())
}

/// A process and its zombie need room for two.
fn an_image_counts_for_limits(lab: &Lab) -> Verdict {
    const PARENT: &str = "
import os, sys
os.setgid(4245), os.setuid(4245)
os.fork() or os._exit(0)
os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
print(os.getpid(), flush=True), sys.stdin.read()
";
    let image = Image::new(lab, "limits");
    let limit = |processes: &str| {
        done("dunix limit", lab.dunix(&["limit", "4245", "--processes", processes])?).map(drop)
    };
    limit("2")?;
    let run = Run::start(lab, &["run", "--local", "--", "python3", "-c", PARENT])?;
    let taken = lab.dunix(&["checkpoint", "--stop", &run.pid, image.path()])?;
    done("dunix checkpoint --stop", taken)?;
    expect("its status", run.end()?, 137)?;
    limit("1")?;
    refused(&lab.dunix(&["restore", image.path()])?, 125, "dunix limit")?;
    limit("2")?;
    done("dunix restore", lab.dunix(&["restore", image.path()])?)?;
    limit("none")
}

fn a_restore_says_that_its_node_is_full(_: &Lab) -> Verdict {
    const HOLDS: &str = "
import os, sys
held = b'x' * (70 << 20)
print(os.getpid(), flush=True), sys.stdin.read()
";
    let lab = Lab::start_limited(2, "128M")?;
    let image = Image::new(&lab, "full");
    let hold = |node| Run::start(&lab, &["run", "--node", node, "--", "python3", "-Sc", HOLDS]);
    let (first, second) = (hold("n1")?, hold("n2")?);
    done("dunix checkpoint", lab.dunix(&["checkpoint", &first.pid, image.path()])?)?;
    expect("its status", first.end()?, 0)?;
    let restored = lab.dunix(&["restore", "--node", "n2", image.path()])?;
    expect("the other one's status", second.end()?, 0)?;
    refused(&restored, 0, "stays on n1: the target has")
}

/// Restores as a user, with a copy of dunix and a name of the node's socket that everybody may open.
fn restored_by_a_user(lab: &Lab, image: &Path) -> Result<Outcome, String> {
    let folder = Opened(PathBuf::from(format!("/run/{}-opened", lab.name)));
    let (sockets, binary) = (folder.0.join(&lab.name), folder.0.join("dunix"));
    fs::create_dir_all(&sockets).map_err(text)?;
    let socket = sockets.join("n1.sock");
    fs::hard_link(Path::new("/run/dunix").join(&lab.name).join("n1.sock"), &socket)
        .map_err(text)?;
    // By another process: what this one writes may be open in a child that a thread is just starting, and is busy then.
    let copied = Command::new("cp").arg(lab.command(&[]).get_program()).arg(&binary).status();
    if !copied.map_err(text)?.success() {
        return Err("dunix cannot be copied".to_owned());
    }
    for (path, mode) in [(&folder.0, 0o755), (&sockets, 0o755), (&binary, 0o755), (&socket, 0o666)]
    {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(text)?;
    }
    std::os::unix::fs::chown(image, Some(USER), Some(USER)).map_err(text)?;
    let mut command = Command::new(&binary);
    command.args(["--fabric", &lab.name, "restore"]).arg(image).current_dir("/");
    command.env("DUNIX_RUN_DIR", &folder.0).stdin(Stdio::null()).uid(USER).gid(USER);
    let outcome = run_within(&mut command, LIMIT);
    fs::set_permissions(&socket, fs::Permissions::from_mode(0o600)).map_err(text)?;
    outcome
}

/// A folder that goes with the test.
struct Opened(PathBuf);

impl Drop for Opened {
    fn drop(&mut self) {
        // Best effort: it is a folder of the test's own.
        let _ = fs::remove_dir_all(&self.0);
    }
}
