//! Starting a program, signalling processes.

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use dunix_ids::Pid;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// A program to run in the fabric.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunRequest {
    /// The program's name (looked up in `PATH` of [`RunRequest::env`] as execvp(3) does) and its
    /// arguments; never empty.
    pub argv: Vec<ByteBuf>,
    /// `NAME=value` entries.
    pub env: Vec<ByteBuf>,
    /// Absolute path of the working directory.
    pub cwd: ByteBuf,
    /// Whose it is. Only root has a say in that.
    pub user: User,
    /// File creation mask.
    pub umask: u32,
    /// Nice value; for one below what its node may give, the program has the node's.
    pub nice: i8,
    /// Soft limits by `RLIMIT_*` number (getrlimit(2)); `u64::MAX` is none. The hard ones are the node's, and bound these.
    pub soft_limits: Vec<(u32, u64)>,
    /// Where the program and what it starts run.
    pub placement: Placement,
    /// What has been placed by the policy stays there: nothing of it moves for load.
    pub is_pinned: bool,
    /// The program only waits for a child, and passes no signal on: a hang-up of its terminal is for that, too.
    pub is_wrapper: bool,
    /// The client takes its stops for its own ([`ServerFrame::Stopped`](crate::ServerFrame::Stopped)), so ^Z stops it, though it leads a session.
    pub is_job: bool,
    /// Give the program such a terminal for its standard input and output.
    pub terminal: Option<TerminalRequest>,
    /// Standard error is one with standard output, so that what is written to them keeps its order; else it is a pipe of its own.
    pub has_one_output: bool,
    /// Pipes that it gets beside the standard streams.
    pub further: BTreeMap<Stream, Direction>,
}

impl RunRequest {
    /// The program's environment, with the word on placement that its whole process tree inherits.
    #[must_use]
    pub fn environment(&self) -> Vec<ByteBuf> {
        let wish: &[u8] = match &self.placement {
            Placement::Local => b"DUNIX_PLACE=local",
            Placement::Spread => b"DUNIX_PLACE=spread",
            _ if self.is_pinned => b"DUNIX_PLACE=pin",
            _ => return self.env.clone(),
        };
        let others = self.env.iter().filter(|entry| !entry.starts_with(b"DUNIX_PLACE="));
        others.cloned().chain([ByteBuf::from(wish)]).collect()
    }
}

/// A user with his groups, as guests number them; root by default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary ones.
    pub groups: Vec<u32>,
}

/// Where a program runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Placement {
    /// As the fabric's policy says.
    Policy,
    /// On the node that took the request, and all that it starts too.
    Local,
    /// Every exec in turn on the next node.
    Spread,
    /// On this node (a name, or a number in decimal).
    Node(String),
    /// On the node where this process runs now.
    Near(Pid),
}

/// What a new terminal is to be like.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TerminalRequest {
    pub size: TerminalSize,
    /// `None`: the kernel's first ones, and `IUTF8`.
    pub modes: Option<TerminalModes>,
}

/// What of `struct termios` counts for a pseudo-terminal (termios(3)), in Linux's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TerminalModes {
    pub input: u32,
    pub output: u32,
    pub local: u32,
    /// `c_cc`, from `VINTR` to `VEOL2`.
    pub characters: [u8; 17],
}

/// Rows and columns of a terminal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub cols: u16,
}

/// A stream of a run, by the number of its descriptor, which is the same in the caller and in the program.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Stream(pub u8);

impl Stream {
    pub const STDIN: Stream = Stream(0);
    pub const STDOUT: Stream = Stream(1);
    pub const STDERR: Stream = Stream(2);
}

/// Whether the program reads a stream, or writes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Direction {
    Input,
    Output,
}

/// How a process ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExitStatus {
    /// exit(2) with this status, 0..=255.
    Exited(u8),
    /// Killed by this signal.
    Signaled { signal: u8, core_dumped: bool },
}

impl ExitStatus {
    /// The status as a shell shows it in `$?`: the exit status, or 128 + the signal.
    #[must_use]
    pub const fn shell_code(self) -> u8 {
        match self {
            ExitStatus::Exited(code) => code,
            ExitStatus::Signaled { signal, .. } => signal.saturating_add(128),
        }
    }
}

/// Whom kill addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KillTarget {
    Process(Pid),
    /// Every member of the process group.
    Group(Pid),
}
