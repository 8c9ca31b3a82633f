//! The command line: every command, option, help text and example. Completions and man pages are
//! made from these definitions, so nothing about the command line is written anywhere else.

mod expose;
mod lab;
mod limit;
mod machines;
mod quota;
mod volume;

pub use expose::{ExposeArgs, Exposure};
pub use lab::{LabArgs, LabRoot};
pub use limit::{LimitArgs, Processes};
pub use machines::{DrainArgs, InitArgs, InviteArgs, JoinArgs, NodeArgs, NodePlaceArgs};
pub use quota::QuotaArgs;
pub use volume::{
    VolumeArgs, VolumeCommand, VolumeCreateArgs, VolumeEnterArgs, VolumeFsckArgs, VolumeListArgs,
    VolumeMountArgs, VolumeMoveArgs, VolumeNameArgs, VolumeRemoveArgs, VolumeStatusArgs,
};

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap::{error::ErrorKind, parser::ValueSource};
use dunix_ids::Pid;
use std::{ffi::OsString, path::PathBuf, process::ExitCode};

/// Many Linux machines as one Unix.
#[derive(Debug, Parser)]
#[command(name = "dunix", version, propagate_version = true, max_term_width = 100)]
#[command(after_long_help = EXIT_CODES)]
pub struct Cli {
    /// Fabric to talk to; needed only if this machine takes part in more than one
    #[arg(long, global = true, env = "DUNIX_FABRIC", value_name = "NAME")]
    pub fabric: Option<String>,
    #[command(subcommand)]
    pub command: Command,
}

const EXIT_CODES: &str = "\
Exit status:
  0      done
  1      the fabric answered that it cannot do this (no such process, no such node, ...)
  2      the command line is wrong
  125    there is no fabric to talk to, or the connection to it broke

`dunix run` and `dunix lab` exit as a shell would after the same program: its own status, 126 if it
cannot be executed, 127 if it does not exist, 128 + N if signal N killed it, and 125 for everything
that is wrong with dunix itself, the command line included. After SIGINT they die by that signal, so
that ^C ends a loop or a script.

Environment:
  DUNIX_FABRIC   the fabric, as --fabric
  NO_COLOR       if set, no colours";

#[derive(Debug, Subcommand)]
pub enum Command {
    Run(RunArgs),
    Shell(ShellArgs),
    Login(LoginArgs),
    Ps(PsArgs),
    Top(TopArgs),
    Nodes(NodesArgs),
    Kill(KillArgs),
    Move(MoveArgs),
    Checkpoint(CheckpointArgs),
    Restore(RestoreArgs),
    Explain(ExplainArgs),
    Events(EventsArgs),
    Metrics(MetricsArgs),
    Logs(LogsArgs),
    Volume(VolumeArgs),
    Quota(QuotaArgs),
    Limit(LimitArgs),
    Expose(ExposeArgs),
    Lab(LabArgs),
    Init(InitArgs),
    Invite(InviteArgs),
    Join(JoinArgs),
    Node(NodeArgs),
    Drain(DrainArgs),
    /// Stand for a session at a terminal. Started by a node's daemon, not by hand.
    #[command(hide = true)]
    TerminalAnchor,
    #[command(hide = true)]
    Completions(CompletionsArgs),
    #[command(hide = true)]
    Man(ManArgs),
}

/// Run a program in the fabric
///
/// Standard input, output and error are relayed; if standard input and output are terminals, the
/// program gets a terminal of its own. What the program starts may run on any node: pipes, files,
/// signals and wait work as on one machine. The program gets the caller's environment, working
/// directory, umask, nice value, the settings of his terminal, and his soft limits (ulimit -c, -d,
/// -f, -n, -s, -t, -v) as far as the node's hard ones allow.
///
/// It sees those files of the fabric's first machine that all users may read there, and what it
/// writes stays in the fabric. A volume shows a directory whole, and changes it: dunix-volume(1).
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix run -- make -j12                     compile on every node
  dunix run bash                             a shell in the fabric
  dunix run --node n2 -- ./server            on a certain node
  dunix run --spread -- sh -c 'sort f | uniq -c'
  dunix run --near 4711 -- gdb -p 4711       on the node of a process
  dunix run --pin -- ./benchmark             never moved for load
  tar c src | dunix run -- tar tv            standard input is relayed
  dunix run -- diff <(zcat a.gz) <(zcat b.gz)    so is what an argument names
  dunix run --fd 3 -- ./job --log-fd 3 3>log     and what you name

^Z stops the program and dunix with it; fg and bg continue both.
Without a terminal, SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGTSTP and SIGCONT go to
the program's process group. If the connection to the fabric breaks, or input or output fails,
dunix exits with 125. If dunix is killed, or this machine's node ends, that group gets SIGHUP.
What outlives the program has a second more for its output, and gets SIGPIPE then: let a server that
is left in the background write to a file.

In a program of the fabric nothing is relayed: dunix goes to the node that is asked for, and becomes the program there.")]
pub struct RunArgs {
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Working directory in the fabric [default: this one, or /tmp if it is not there]
    #[arg(long, short = 'C', value_name = "DIR")]
    pub cwd: Option<PathBuf>,
    /// Set a variable, or with a bare name pass it on from the caller even with --clear-env
    #[arg(long, short = 'e', value_name = "NAME[=VALUE]")]
    pub env: Vec<OsString>,
    /// Start from an empty environment
    #[arg(long)]
    pub clear_env: bool,
    /// Relay this descriptor, too, as a pipe; one that an argument names (/dev/fd/N) is anyway
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..))]
    pub fd: Vec<u8>,
    /// Whether the program gets a terminal
    #[arg(long, value_name = "WHEN", default_value = "auto")]
    pub pty: When,
    /// It only waits for a child, for which a hang-up is meant
    #[arg(skip)]
    pub is_wrapper: bool,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// Where a program runs.
#[derive(Clone, Debug, Args)]
pub struct PlaceArgs {
    /// Run it on this node (a name, number or machine of `dunix nodes`)
    #[arg(long, short = 'n', value_name = "NODE", group = "where")]
    pub node: Option<String>,
    /// Run it on the node where this process runs now
    #[arg(long, value_name = "PID", group = "where", value_parser = pid)]
    pub near: Option<Pid>,
    /// Place every program that it starts, and forked workers, on the next node in turn
    #[arg(long, group = "where")]
    pub spread: bool,
    /// Keep it and what it starts on the node that takes the request
    #[arg(long, group = "where")]
    pub local: bool,
    /// Leave it, and what it starts, where it has been placed: nothing of it moves for load
    #[arg(long, conflicts_with_all = ["spread", "local"])]
    pub pin: bool,
}

/// Start a login shell in the fabric
///
/// The shell that the fabric's /etc/passwd names for the user, in the user's home, with a terminal if the caller has one.
/// Its jobs run on any node; ^C, ^Z, fg and bg work as on one machine.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix shell                 your own
  dunix shell alice           a user's of the fabric
  dunix shell --node n2       on a certain node
  echo hostname | dunix shell --spread")]
pub struct ShellArgs {
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Whose, by the fabric's /etc/passwd [default: yours]
    pub user: Option<OsString>,
}

/// Ask for a name and a password, and start the user's shell in the fabric
///
/// For consoles: login(1) of the fabric, with its users. Needs a terminal.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix login
  agetty --noclear --login-program /usr/local/bin/dunix --login-options 'login \\u' tty2")]
pub struct LoginArgs {
    #[command(flatten)]
    pub place: PlaceArgs,
    /// Ask for the password of this user only
    pub user: Option<OsString>,
}

impl ShellArgs {
    /// The same as a program to run: su(1) knows users, homes and shells.
    #[must_use]
    pub fn as_run(&self) -> RunArgs {
        let own = nix::unistd::geteuid();
        let is_own = |name: &OsString| matches!(nix::unistd::User::from_uid(own), Ok(Some(user)) if *name == *user.name);
        if !own.is_root() && self.user.as_ref().is_none_or(is_own) {
            return own_shell(&self.place);
        }
        let words = ["su", "--whitelist-environment", "COLORTERM,LANG,LC_ALL", "--login"];
        let command = words.into_iter().map(OsString::from).chain(self.user.clone());
        RunArgs { is_wrapper: true, ..fresh(&self.place, When::Auto, command.collect()) }
    }
}

impl LoginArgs {
    /// The same as a program to run.
    #[must_use]
    pub fn as_run(&self) -> RunArgs {
        let command = [OsString::from("login")].into_iter().chain(self.user.clone());
        fresh(&self.place, When::Always, command.collect())
    }
}

/// The login shell of who is not root: su(1) would ask him for a password.
fn own_shell(place: &PlaceArgs) -> RunArgs {
    let command = ["/bin/sh", "-c", r#"cd; exec "${SHELL:-/bin/sh}" -l"#];
    let mut run = fresh(place, When::Auto, command.map(OsString::from).into());
    run.env.extend(["HOME", "LOGNAME", "SHELL", "USER"].map(OsString::from));
    run
}

/// A program that knows nothing of the caller but the terminal and the language.
fn fresh(place: &PlaceArgs, pty: When, command: Vec<OsString>) -> RunArgs {
    let env = ["TERM", "COLORTERM", "LANG", "LC_ALL"].map(OsString::from).into();
    let (place, cwd) = (place.clone(), Some(PathBuf::from("/")));
    RunArgs { place, cwd, env, clear_env: true, fd: Vec::new(), pty, is_wrapper: false, command }
}

/// Print what the nodes' daemons have logged
///
/// Nodes of this machine show all of it, those of other machines their last 512 KiB.
///
/// DUNIX_LOG in the environment of a lab or a node says what is logged. With dunix::call=debug each system call that reaches a daemon
/// gets an id, which is in every line that any node logs about it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix logs                  every node, by time
  dunix logs --node n2 --follow
  DUNIX_LOG=debug dunix lab --nodes 3 --name home &    # says more
  DUNIX_LOG=info,dunix::call=debug dunix lab --name home &
  dunix logs | grep -F 'call{id=n2.87}'                # then: one system call, at all nodes that served it")]
pub struct LogsArgs {
    /// Only this node
    #[arg(long, short = 'n', value_name = "NODE")]
    pub node: Option<String>,
    /// Go on printing what is added until interrupted
    #[arg(long, short = 'f', visible_alias = "watch")]
    pub follow: bool,
    /// Print JSON, an object a line
    #[arg(long)]
    pub json: bool,
}

/// When to do something that depends on there being a terminal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum When {
    Auto,
    Always,
    Never,
}

/// How a list is shown.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Print JSON, with every field
    #[arg(long)]
    pub json: bool,
    /// Show again every SECONDS (default 2) until interrupted
    #[arg(long, short = 'w', value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2")]
    #[arg(require_equals = true, value_parser = seconds)]
    pub watch: Option<f64>,
}

/// List the processes of the fabric
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix ps                        every process, by PID
  dunix ps --node n2 --sort cpu   what node n2 works on
  dunix ps --tree                 parents and children
  dunix ps --tree 4711            where one job's processes run
  dunix ps --watch                again every 2 seconds
  dunix ps --json | jq '.[].pid'")]
pub struct PsArgs {
    #[command(flatten)]
    pub list: ListArgs,
    /// Only these processes; with --tree, and what descends from them. Exits with 1 if none is there
    #[arg(value_name = "PID", value_parser = pid)]
    pub pids: Vec<Pid>,
    /// Only processes on this node
    #[arg(long, short = 'n', value_name = "NODE")]
    pub node: Option<String>,
    /// Order of the list
    #[arg(long, value_name = "KEY", default_value = "pid")]
    pub sort: PsSort,
    /// Indent children below their parents
    #[arg(long, conflicts_with = "sort")]
    pub tree: bool,
}

/// What `ps` sorts by.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum PsSort {
    Pid,
    /// By node, then PID
    Node,
    /// CPU time, greatest first
    Cpu,
    /// Resident memory, greatest first
    Mem,
    /// Youngest first
    Start,
}

/// Watch nodes and processes in a live view, and act on them
///
/// Nodes are shown above processes; what a key does concerns the chosen process. CPU% is the share of
/// one CPU since the last refresh.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Keys:
  Up Down PgUp PgDn Home End   choose a process
  t            tree
  s > <        sort by the next, the next, the previous column
  / F4         show commands that contain a text; Esc shows all
  n            only the process's node; again: all
  k            send a signal
  m            move to another node
  w e          why it is here (dunix explain)
  ?            help
  q F10 ^C     quit

Examples:
  dunix top
  dunix top --interval 0.5")]
pub struct TopArgs {
    /// Time between refreshes
    #[arg(long, short = 'i', value_name = "SECONDS", default_value = "1", value_parser = seconds)]
    pub interval: f64,
}

/// List the nodes of the fabric
///
/// One that does not answer within 2 seconds is shown as suspect, until it does or counts as dead.
/// STALL is its memory pressure: for how much of the last 10 seconds somebody there waited for memory.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix nodes              state, CPUs, load, memory and traffic of every node
  dunix nodes --watch=1
  dunix nodes --absent     which have ended, crashed or were cut off, and when
  dunix nodes --baseline   what all of their processors can do
  dunix nodes --json")]
pub struct NodesArgs {
    /// List those that have gone since the answering node has started, and have not come back
    #[arg(long)]
    pub absent: bool,
    /// Print what the processors of all nodes have in common, as --baseline of dunix-node(1) takes it
    #[arg(long, conflicts_with_all = ["absent", "json", "watch"])]
    pub baseline: bool,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Send a signal to processes of the fabric
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix kill 4711                SIGTERM
  dunix kill -s KILL 4711 4712
  dunix kill -9 4711
  dunix kill -INT -- -4711       every process of group 4711
  dunix kill -s 0 4711           only ask whether it exists
  dunix kill -l                  names of signals; -l 137 tells what status 137 means")]
pub struct KillArgs {
    /// Signal, as a name with or without SIG, or a number [default: TERM]
    #[arg(long, short = 's', value_name = "SIGNAL")]
    pub signal: Option<String>,
    /// List signals, or translate a name, number or exit status
    #[arg(long, short = 'l', value_name = "SIGNAL", num_args = 0..=1)]
    pub list: Option<Option<String>>,
    /// Print what became of each signal as JSON, an object a line
    #[arg(long, conflicts_with = "list")]
    pub json: bool,
    /// The first PID, or -SIGNAL, which is as -s SIGNAL
    // By itself: a list that may hold -SIGNAL would take all options behind it, too.
    #[arg(required_unless_present_any = ["list", "only_targets"])]
    #[arg(allow_hyphen_values = true, value_name = "PID|-SIGNAL")]
    pub first: Option<String>,
    /// PIDs; a negative one means a process group
    #[arg(allow_negative_numbers = true, value_name = "PID")]
    pub targets: Vec<String>,
    /// The same; a group that comes first needs the -- unless -s names the signal
    #[arg(last = true, value_name = "PID")]
    pub only_targets: Vec<String>,
}

/// Move a running process to another node
///
/// Its threads, memory, descriptors and PID go with it, and it cannot tell. Mostly it runs at the target before all of its memory is
/// there: until the last page has come, the end of either node ends the process. Memory is copied ahead instead, while it runs, with
/// --safe, or if it has 512 MiB and writes little. A process that cannot move goes on where it is. Processes that share writable memory with
/// it move at the same instant, all or none. ^C cancels a move until the process runs at the target.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix move 4711 n2             and wait until its last page has arrived
  dunix move --no-wait 4711 n2   only until it runs there
  dunix move --safe 4711 n2      all of its memory first
  dunix move --with-children 4711 n2    and all that descends from it
  dunix move --alone 4711 n2     one worker of a pool, without the others
  dunix explain 4711             what is known beforehand, and how its moves went

Exit status: 0 if it moved (all of it, with --with-children), 1 if it was refused, with the reason, or there is no such
process.")]
pub struct MoveArgs {
    /// PID of the fabric, as `dunix ps` shows it
    #[arg(value_parser = pid)]
    pub pid: Pid,
    /// Where to (a name, number or machine of `dunix nodes`)
    pub node: String,
    /// Send all memory before it runs there (pre-copy): a longer stop if it writes much, no time in which two nodes are needed
    #[arg(long)]
    pub safe: bool,
    /// Move its children as well, their children, and what they fork meanwhile; what cannot move stays, and is told
    #[arg(long)]
    pub with_children: bool,
    /// Leave those behind with whom it shares memory, if that is little: its pages go to whoever uses them
    #[arg(long, conflicts_with = "with_children")]
    pub alone: bool,
    /// Have it run there at once and return then, while its memory follows (post-copy)
    #[arg(long)]
    pub no_wait: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Write a running process to a file, from which it can be restored
///
/// The image holds all threads, all memory and what the kernel keeps for the process. The process stands still until its image is written, and
/// then goes on, or ends with --stop. Files of the tree are in the image by name: their content is not. FILE is written beside its place and
/// renamed when it is complete and on the disk; a regular file that was there before is replaced. It belongs to the caller, and nobody else
/// can read it: it holds what the process had in memory, passwords included.
///
/// Descriptors 0, 1 and 2 that are pipes or sockets of `dunix run` are not in the image, nor are terminals and whatever
/// duplicates them: the process gets those of `dunix restore` instead. What else is shared with processes that are not in the image
/// (pipes, shared memory, the offset of a file, children) is refused, for the reasons that `dunix move` has; so are locked files, and
/// sockets but for pairs (socketpair(2)), listeners of TCP, and those of UDP that are not connected.
///
/// With --with-children all that descends from the process is in the image, from the same instant. What runs at other nodes is moved to
/// its node first. A pipeline over several nodes whose reader lags is refused: see dunix run --local.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix checkpoint 4711 job.image           the process goes on
  dunix checkpoint --stop 4711 job.image    it ends, without having run on
  dunix checkpoint --with-children 4711 job.image    and all that descends from it
  dunix checkpoint 4711 - | zstd > job.zst    compressed; back by: dunix restore <(zstdcat job.zst)
  dunix restore job.image                   there it is again

Exit status: 0 if FILE is the image, 1 if there is none, with the reason.")]
pub struct CheckpointArgs {
    /// End the process once its image is on the disk
    #[arg(long)]
    pub stop: bool,
    /// Its children as well, and their children
    #[arg(long)]
    pub with_children: bool,
    /// PID of the fabric, as `dunix ps` shows it
    #[arg(value_parser = pid)]
    pub pid: Pid,
    /// Where to write the image; - is standard output, but not with --stop. Keep what you make of that from others
    pub file: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Restore a process from the image that `dunix checkpoint` wrote
///
/// It goes on from where it was when the image was taken: same PID, threads, memory, offsets in files, signals and timers. To it the
/// time since then has passed while it stood still. Clocks that count from the start of the machine must not have begun anew.
///
/// It is as one that `dunix run` starts: it leads a session and a group of its own, its standard streams are relayed, and
/// dunix exits with its status. Descriptors 0, 1 and 2 that were pipes, and what was a terminal, are the caller's now; the
/// terminal's modes are not set again. An input that had ended, and was not all read, comes from the image instead.
/// Its files must be the same ones, and those that it has mapped unchanged. Its PID must be free.
///
/// An image gives nobody rights: who restores it must be root, or have the users, groups and capabilities of the process already.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix restore job.image                on this machine's node
  dunix restore --node n2 job.image      on a certain node, to stay there
  dunix restore job.image > out          with another standard output

Exit status: as of `dunix run`. 125 if the process cannot come back, with the reason.")]
pub struct RestoreArgs {
    /// Where it is to move at once, and stay (a name, number or machine of `dunix nodes`); it has to fit on this machine's node, too
    #[arg(long, short = 'n', value_name = "NODE")]
    pub node: Option<String>,
    /// Whether the program gets a terminal in the place of its standard streams
    #[arg(long, value_name = "WHEN", default_value = "auto")]
    pub pty: When,
    /// The image; - is standard input, of which nothing is left for the process
    pub file: PathBuf,
}

/// Tell all that is known of a process: why it is where it is, what it waits for
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix explain 4711
  dunix explain --watch 4711    again every 2 seconds, until it has ended")]
pub struct ExplainArgs {
    /// PID of the fabric, as `dunix ps` shows it
    #[arg(value_parser = pid)]
    pub pid: Pid,
    #[command(flatten)]
    pub list: ListArgs,
}

/// Follow what happens in the fabric: programs, exits, nodes
///
/// Of a program's arguments it tells 64 at most, and 3 KiB.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix events
  dunix events --json | jq -c 'select(.kind.Executed)'")]
pub struct EventsArgs {
    /// Print one JSON object a line
    #[arg(long)]
    pub json: bool,
    /// Go on until interrupted, as it does anyway
    #[arg(long, short = 'w')]
    pub watch: bool,
}

/// Print a node's counts in Prometheus' text form
///
/// What happened since the node's daemon started, and how busy the node is. The daemon's socket, which
/// root alone may open, answers the same to HTTP.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix metrics
  dunix metrics --node n2 | grep moves
  curl --unix-socket /run/dunix/lab/n1.sock http://n1/metrics

Messages of topic `files` are the tree's: requests to its authority, and recalls from it. Those of topic
`volumes` are the same for volumes, those of topic `locks` are questions about locks. The node itself counts as a peer for what it asks itself.")]
pub struct MetricsArgs {
    /// The node (a name, number or machine of `dunix nodes`) [default: the one that answers]
    #[arg(long, short = 'n', value_name = "NODE")]
    pub node: Option<String>,
}

/// Print the completion script of a shell
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    pub shell: clap_complete::Shell,
}

/// Write the man pages
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Directory to write to; made if missing
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
}

fn pid(text: &str) -> Result<Pid, String> {
    let pid = text.parse().ok().and_then(Pid::new);
    pid.ok_or_else(|| "not a PID: see `dunix ps`".into())
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if (0.1..=3600.0).contains(&value) => Ok(value),
        _ => Err("expected seconds between 0.1 and 3600".to_owned()),
    }
}

/// Bytes, with a binary unit or without.
fn size(text: &str) -> Result<u64, String> {
    match parse_size::Config::new().with_binary().parse_size(text).ok() {
        Some(bytes @ 4096..) => Ok(bytes),
        _ => Err("expected 4096 bytes or more, such as 512M or 2G".to_owned()),
    }
}

/// Reads a group of this machine, by its name or number.
fn group(text: &str) -> Result<u32, String> {
    let named = nix::unistd::Group::from_name(text).ok().flatten().map(|group| group.gid.as_raw());
    named.or_else(|| text.parse().ok()).ok_or_else(|| "this machine has no such group".to_owned())
}

/// Reads this process's command line.
///
/// # Errors
/// It is wrong, or asks for help or the version: see [`refuse`].
pub fn parse() -> Result<Cli, clap::Error> {
    let matches = Cli::command().try_get_matches()?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    // The environment names a fabric that runs, beside which a lab is to be possible.
    if let Command::Lab(lab) = &mut cli.command
        && lab.name.is_none()
        && matches.value_source("fabric") == Some(ValueSource::CommandLine)
    {
        lab.name.clone_from(&cli.fabric);
    }
    Ok(cli)
}

/// Prints what clap says and tells the exit status: 125 for the commands that pass a program's
/// status on, so that it cannot be mistaken for the program's.
pub fn refuse(error: &clap::Error) -> ExitCode {
    // Nothing is left to do if standard error is gone.
    let _ = error.print();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return ExitCode::SUCCESS;
    }
    // The command is the first word that is neither an option nor the name of the fabric.
    let words: Vec<OsString> = std::env::args_os().collect();
    let command = words.iter().zip(words.iter().skip(1)).find_map(|(before, word)| {
        word.to_str().filter(|word| before != "--fabric" && !word.starts_with('-'))
    });
    let passes_status_on = matches!(command, Some("run" | "restore" | "lab"));
    ExitCode::from(if passes_status_on { crate::commands::EXIT_DUNIX } else { 2 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_program_keeps_its_options() {
        let cli = Cli::try_parse_from(["dunix", "run", "ls", "-l", "--node"]).unwrap();
        let Command::Run(run) = cli.command else { panic!("not run") };
        assert_eq!(run.command, ["ls", "-l", "--node"]);
        assert_eq!(run.place.node, None);
    }

    #[test]
    fn sizes_have_binary_units() {
        assert_eq!([size("4096"), size("1.5G")], [Ok(4096), Ok(3 << 29)]);
        assert_eq!(["2G", "2g", "2GB", "2GiB"].map(size), [(); 4].map(|()| Ok(2 << 30)));
        for wrong in ["", "M", "-1", "4095", "1K", "99999999999T", "2 cows"] {
            assert!(size(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn kill_takes_negative_targets() {
        let cli = Cli::try_parse_from(["dunix", "kill", "-9", "-4711", "12"]).unwrap();
        let Command::Kill(kill) = cli.command else { panic!("not kill") };
        assert_eq!(kill.first.as_deref(), Some("-9"));
        assert_eq!(kill.targets, ["-4711", "12"]);
    }
}
