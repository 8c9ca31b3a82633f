//! `dunix logs --follow`: the file of this machine's node, and the memory of another machine's.

use crate::rig::{DUNIX, Keys, Link, Machine, PATIENCE};
use crate::up;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, Signal, kill_process};
use std::os::{fd::AsFd, unix::process::ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};

#[test]
fn logs_are_followed_until_nobody_wants_more() {
    let link = Link::new(2);
    let keys = Keys::new("follow", 2);
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    // They read all that there is before they print any of it.
    let [mut interrupted, mut unread] = [(); 2].map(|()| Follower::begin(&one));
    let there_and_back = r#""$0" move $$ n2 && "$0" move $$ n1"#;
    one.dunix(&["run", "--local", "--", "sh", "-c", there_and_back, DUNIX]);
    for follower in [&mut interrupted, &mut unread] {
        follower.await_line("n1", "moved to n2");
        follower.await_line("n2", "moved to n1");
        assert_eq!(follower.count("n1", "peer is up"), 1, "{}", follower.printed);
        assert_eq!(follower.count("n2", "peer is up"), 1, "{}", follower.printed);
    }
    kill_process(Pid::from_child(&interrupted.command), Signal::INT).expect("it runs");
    assert_eq!(interrupted.await_silent_end().signal(), Some(Signal::INT.as_raw()));
    // As after `| grep -m 1`: no further line comes that it could fail to write.
    drop(unread.command.stdout.take());
    assert_eq!(unread.await_silent_end().code(), Some(1));
    one.end();
    two.end();
}

struct Follower {
    command: Child,
    printed: String,
}

impl Follower {
    /// Returns when it has printed something.
    fn begin(machine: &Machine) -> Follower {
        let follow = machine.command(&["logs", "--follow"]);
        // Tests may have been started with it ignored.
        let mut command = Command::new("env");
        command.arg("--default-signal=INT").arg(follow.get_program()).args(follow.get_args());
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut follower =
            Follower { command: command.expect("env starts"), printed: String::new() };
        follower.await_line("n1", "");
        follower
    }

    fn count(&self, node: &str, words: &str) -> usize {
        self.printed.lines().filter(|line| line.starts_with(node) && line.contains(words)).count()
    }

    fn await_line(&mut self, node: &str, words: &str) {
        while self.count(node, words) == 0 {
            let more = read(self.command.stdout.as_ref().expect("piped"));
            let more = more.filter(|more| !more.is_empty());
            let Some(more) = more else { panic!("{node} {words} is not among\n{}", self.printed) };
            self.printed.push_str(&more);
        }
    }

    fn await_silent_end(&mut self) -> ExitStatus {
        assert_eq!(read(self.command.stderr.as_ref().expect("piped")).expect("it ends"), "");
        self.command.wait().expect("a child")
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.command.kill();
        let _ = self.command.wait();
    }
}

/// What comes next, which is empty at the end; `None`: nothing has come.
fn read(pipe: impl AsFd) -> Option<String> {
    let limit = PATIENCE.try_into().expect("short");
    if poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&limit)).expect("a pipe") == 0 {
        return None;
    }
    let mut bytes = [0; 4096];
    let count = rustix::io::read(pipe, &mut bytes).expect("readable");
    Some(String::from_utf8_lossy(&bytes[..count]).into_owned())
}
