//! What nodes say to each other about processes ([`Topic::Processes`](crate::Topic)).
//!
//! Owns: the process table's messages ([`table`]), the image of a process that execs onto another
//! node ([`image`]), the hand-over of one that moves while it runs ([`moving`], [`refusal`]) and its
//! description ([`resident`]), the headers of byte streams ([`relay`]), and the pages of a process that moves
//! ([`pages`]).
//! Refuses: behaviour. Limits are named here and checked by whoever decodes.
//!
//! One-way messages are [`ProcessesMessage`], calls [`ProcessesCall`] answered by
//! [`ProcessesAnswer`], streams start with a [`relay::StreamOpening`]. All are encoded by
//! [`encode`](crate::encode).

pub mod image;
pub mod kernel;
pub mod limits;
pub mod moving;
pub mod names;
pub mod pages;
pub mod processor;
pub mod procfs;
pub mod record;
pub mod refusal;
pub mod rehoming;
pub mod relay;
pub mod resident;
pub mod table;
pub mod taking;

pub use crate::Errno;
pub use image::{
    CallArguments, CallContext, CallExtra, CallOutcome, CallerJob, DescriptorImage, ExecImage,
    Place, Readiness, RemoteCallRequest, Treatment,
};
pub use moving::{
    Departure, Member, MoveId, MoveMessage, MoveReport, MoveRequest, MoveWish, Package,
};
pub use names::{
    ConnectWish, FifoWish, IpcKind, MemoryAct, MemoryEntry, MemoryWish, SharedName, TerminalWish,
    UnboundSocket,
};
pub use pages::{PageFrame, PagesHeader};
pub use procfs::{ProcFile, ProcQuestion};
pub use record::{
    Child, ChildState, Credentials, ExitStatus, ParentLink, ProcessRecord, ProcessSummary,
    RunState, Rusage, SignalSerial,
};
pub use refusal::Refusal;
pub use relay::{BorneKind, BorneMessage, Settled, Stage, StreamHeader, StreamOpening};
pub use table::{
    Answer, MemberState, ProcMessage, ProcessBody, ReturnTo, Sender, SignalAsker, SignalInfo,
    SignalRequest,
};

pub use taking::{Asker, TakeWish};

use alloc::{boxed::Box, string::String, vec::Vec};
use dunix_ids::{NodeId, ObjectId, Pid};
use limits::{LimitsAnswer, LimitsCall};
use resident::{DraftImage, DraftPages, SocketImage};
use serde::{Deserialize, Serialize};

/// A one-way message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProcessesMessage {
    /// From process table to process table.
    Table(ProcMessage),
    /// A call on a descriptor at its home (see [`image::DescriptorKind::Remote`]) is given up
    /// because a signal came; the call's answer follows all the same.
    CancelRemoteCall { ticket: u64 },
    /// No process of the sender holds a remote descriptor any more; this one was the last. `times`:
    /// how often one has arrived with it.
    RemoteClosed { object: u64, pid: Pid, times: u32 },
    /// A process that is going to `with` takes a remote descriptor along.
    RemoteShared { object: u64, with: NodeId },
    /// To a terminal's home: the leader of the session that it controls has ended.
    TerminalHangUp { session: Pid, terminal: ObjectId },
    /// It stayed.
    RemoteUnshared { object: u64, with: NodeId },
    /// A process of the sender has an object of the callee: say what becomes ready that was not when
    /// it last heard, which was `events`.
    RemoteWatch { object: u64, events: u16 },
    /// Something has become ready at an object of the sender.
    RemoteReady(Readiness),
    /// Between the two nodes of a move.
    Move(MoveMessage),
    /// To the founder: the sender keeps what had this name no more.
    NameGone(SharedName),
    /// The sender does not go on with a [`HaltedSocket`], and nobody else if `is_over`.
    RelayLeft { object: u64, halts: u32, is_over: bool },
    /// The sender's relay of a socket has ended, and nobody there asks for its names any more.
    RelayClosed { object: u64 },
    /// The sender's process table has begun, and has heard nothing of what was said to it before.
    TableBegun,
    /// No more children come by this [pattern](ProcessesCall::KeepPattern).
    ForgetPattern(MoveId),
}

/// A request that has exactly one answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProcessesCall {
    /// Become the node of this process. Answered `Adopted` or `Refused`; from `Adopted` on the
    /// process lives at the answerer.
    Exec(Box<ExecImage>),
    /// Run one call on an object that has its home here.
    Remote(RemoteCallRequest),
    /// Put a message with descriptors into a relayed socket of the callee. Answered `Remote`.
    Bear(BorneMessage),
    /// Move a process that runs here. Answered `Moved`; takes as long as the move, unless it is [cancelled](ProcessesMessage::CancelRemoteCall).
    Move { request: MoveRequest, ticket: u64 },
    /// Open the controlling terminal of the sender's process, which is the callee's. Answered
    /// `Remote`.
    OpenTerminal { pid: Pid, job: CallerJob, flags: u32 },
    /// Wait until relays have carried on all that was written so far to an object of the callee.
    Drain { object: u64 },
    /// Processes that wrote to an object of the callee by a relay of the sender do so by one of `to` from now on. All that they wrote before
    /// has come. Answered `Drained`.
    PassRelay { object: u64, to: NodeId, turn: relay::Turn },
    /// The sender wants a write end of the pipe into which the callee reads this object of the sender's. Answered `Kept`.
    WriteBeside { object: u64 },
    /// The callee's relay of this object, which leads to the sender, is to take another way. Answered `Is`, when all that it has sent before has come.
    Redirect { object: ObjectId, way: relay::Redirection },
    /// The callee is to make this, and to keep it for the sender. Answered `Successors`.
    Rehome(rehoming::ObjectImage),
    /// Who holds this object of the sender's at the callee holds `next` instead. Answered `Passed`.
    Rehomed { object: u64, next: rehoming::Successor },
    /// This object of the callee's has arrived at the sender once more. Answered `Is`: whether it is still there.
    Hold { object: u64 },
    /// The processes of these sockets, which the sender relays, are frozen and may go to `to`: end the relays. Who has them afterwards opens
    /// new streams, which [follow](relay::Follows::Halted) these, or says that he does not. `called`: nobody else at the sender makes calls on
    /// these; those that can be relayed are to be, from then on. Answered `Halted`.
    HaltRelays { objects: Vec<u64>, called: Vec<u64>, to: NodeId },
    /// To the founder: who keeps what has this name? `claims`: the sender does if nobody else does, or
    /// `not`, unless that has claimed it again since. Answered `Keeper`.
    FindKeeper { name: SharedName, claims: bool, not: Option<Keeper> },
    /// To the founder: `to` keeps what the sender has kept under this name. Answered `Passed`.
    PassName { name: SharedName, to: NodeId },
    /// From a founder that has forgotten everything: which names does the callee keep? Answered `Names`.
    Names,
    /// Whether the callee has what this name or key is of: a socket, or an object of System V IPC. Answered `IsBound`.
    IsBound(SharedName),
    /// As [`ProcessesMessage::RemoteClosed`], for who waits until it is so. Answered `Drained`.
    /// `has_ended`: its last holder at the sender has, whose calls are given up.
    LetGo { object: u64, times: u32, has_ended: bool },
    /// Answered `Drained` when nothing is open at the callee any more for those who have left it so.
    HasLeft(Departure),
    /// Open a FIFO that the callee keeps. Answered `Remote`; given up by `CancelRemoteCall`.
    OpenFifo(FifoWish),
    /// Connect a socket to one whose name the callee keeps. Answered `Remote`; given up as a call is.
    ConnectNamed(ConnectWish),
    /// Use a name of shared memory that the callee keeps. Answered `Remote`, with `ESTALE` if nothing has it there.
    NamedMemory(MemoryWish),
    /// A process of the sender is about to map memory that it has open at the callee, perhaps for writing. Answered `Shared`.
    ShareMemory { object: u64, writes: bool, user: u32 },
    /// Which processes are here, and which the callee as the leaser of their numbers knows elsewhere.
    Numbers,
    /// A file about a process that runs here.
    ProcFile(ProcQuestion),
    /// The callee's rows of a list in `/proc`, by its path below that. Answered `ProcFile`.
    ProcList(String),
    /// x86-64's `struct stat` of an object of the callee, then the text of its link in `/proc/PID/fd`. Answered `Remote`.
    Describe { object: u64 },
    /// Whether all have closed a socket of the sender whose bytes the callee relays. Answered `Is`.
    IsClosed { object: u64 },
    /// How a controlling terminal of the callee stands.
    Terminal { terminal: ObjectId },
    /// Describe a descriptor of a process that runs here for a process of the sender, which is to share it.
    Take(TakeWish),
    /// Be ready for a process that is about to move to the callee. Answered `Ready`; void with [`MoveMessage::Closed`].
    /// `alike`: a process of the same move, and runs (start, end) of its draft's pages, which belong to this one, too.
    Expect { id: MoveId, pid: Pid, draft: DraftImage, alike: Option<(Pid, Vec<(u64, u64)>)> },
    /// Have the callee's kernel answer a call about a process or thread there. Answered `Remote`.
    TellOf(ThreadQuestion),
    /// The threads of these processes at the callee: the lowest numbers above `after`, as many as a guest is told at a time. Answered
    /// `Threads`.
    Threads { of: Kin, after: u32 },
    /// About limits on how many processes users have. Answered `Limits`.
    Limits(LimitsCall),
    /// Make such a socket for a process of the sender, and bind it to an address (`struct sockaddr`) whose port the callee has. Answered `Remote`.
    Bind { socket: UnboundSocket, address: Vec<u8> },
    /// To the founder: which nodes keep names of `/dev/shm`. Answered `Nodes`.
    MemoryKeepers,
    /// The callee's next names of `/dev/shm` behind a place. Answered `Entries`.
    ListMemory { after: u32 },
    /// To the founder: the sender is to keep the lowest number of a terminal, from this one on, that no other node does. Answered `Number`.
    ClaimTerminal { from: u32 },
    /// Use a terminal of the callee by its name. Answered `Remote`.
    NamedTerminal(TerminalWish),
    /// Which pipes of the callee are this object, or have an end of one of its relays? Answered `Stages`.
    Stages(ObjectId),
    /// All who use this pipe at the sender stand still: have what is in it carried on. Answered `Settled`.
    Settle(Stage),
    /// The callee's next names of `/dev/pts` behind a place. Answered `Entries`.
    ListTerminals { after: u32 },
    /// One process of the sender has this object, which has arrived there so many `times`, and would rather have a relay than make calls.
    /// Answered `ToRelay`.
    Relay { object: u64, times: u32 },
    /// The sender finds the program of this process, which moves there, by no name. Answered `Program`.
    DescribeProgram(Pid),
    /// Some bytes of that, if it is still this [file](resident::ProgramImage::file). Answered `ProgramPart`.
    ReadProgram { pid: Pid, file: (NodeId, u64, u64), offset: u64 },
    /// This process of the sender is about to come, and its program has no name. Answered `Drained`.
    ExpectProgram(Pid),
    /// Whether a relayed socket of the callee has no room; one of unix(7) counts only if what is sent to it `is_overdue`. Answered `Is`.
    IsBackedUp { object: u64, is_overdue: bool },
    /// Keep the draft of the child that comes by this move for all whose [`Package::pattern`] names it. Answered `Is`: whether it is kept.
    KeepPattern { id: MoveId, draft: DraftImage },
    /// Further pages of that, before its first use. Answered likewise.
    ExtendPattern { id: MoveId, pages: Vec<DraftPages> },
    /// The size of the callee's pipe that a relay of this object writes to, after a try to give it that which is `wanted`. Answered `Capacity`.
    Capacity { object: ObjectId, wanted: Option<u32> },
    /// Processes that move to the callee are going to open these paths there. Answered `Drained`.
    ExpectFiles(Vec<Vec<u8>>),
    /// Whether the close of a relayed socket of the callee would still wait for its peer (socket(7), `SO_LINGER`). Answered `Is`.
    Lingers { object: u64, waited_secs: u64 },
}

impl ProcessesCall {
    /// Whether an encoded call begins as [`ProcessesCall::Remote`] does.
    #[must_use]
    pub fn is_remote(body: &[u8]) -> bool {
        matches!(crate::decode_start::<u32>(body), Ok((1, _)))
    }
}

/// The node that keeps what has a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Keeper {
    pub node: NodeId,
    /// Numbers its last claim; later ones have greater numbers.
    pub claim: u64,
}

impl Keeper {
    /// The same node, however often it claims the name again.
    #[must_use]
    pub fn at_any_claim(self) -> Keeper {
        Keeper { claim: u64::MAX, ..self }
    }
}

/// A socket that is about to have another relay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HaltedSocket {
    pub object: u64,
    /// How often that was so.
    pub halts: u32,
    /// How it is, if it is to have its first one.
    pub image: Option<SocketImage>,
}

/// Memory that processes of several nodes use ([`memory`](crate::memory)).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpreadMemory {
    pub object: ObjectId,
    /// What `/proc/PID/maps` shows, for people.
    pub name: Vec<u8>,
    pub bytes: u64,
}

/// A system call about a process or thread of another node, as getpriority(2) or prlimit(2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ThreadQuestion {
    pub id: Pid,
    /// The system call's.
    pub number: u32,
    /// Those after the one that names the thread.
    pub arguments: [u64; 5],
    /// Of one that needs a permission.
    pub order: Option<ThreadOrder>,
}

/// Who makes such a call, as guests number him, and with what.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ThreadOrder {
    pub uid: u32,
    pub euid: u32,
    /// His real group.
    pub gid: u32,
    /// His capabilities among all guests, a bit each (capabilities(7)).
    pub effective: u64,
    pub permitted: u64,
    /// He is in a namespace of users that a guest has made.
    pub has_own_users: bool,
    /// The structures that the kernel reads.
    pub input: Vec<u8>,
}

/// Processes that one call is about, as setpriority(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Kin {
    /// The members of a process group.
    Group(Pid),
    /// Those with this real user, as guests number it.
    User(u32),
}

/// The step of a start that failed, as far as who asked for the start tells it apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StartStep {
    /// Its working directory cannot be entered.
    WorkingDirectory,
    /// Its program cannot be found or executed.
    Program,
    Other,
}

/// The answer to a [`ProcessesCall`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProcessesAnswer {
    /// The process lives here now.
    Adopted,
    /// It does not, and nothing was changed: an errno for the caller and a reason for people.
    Refused { step: StartStep, errno: Errno, reason: String },
    /// The outcome of a remote call.
    Remote(CallOutcome),
    /// How a move went. `None`: the process is not here.
    Moved(Option<Result<MoveReport, Refusal>>),
    /// All has arrived, or never will.
    Drained,
    /// The sockets that go on with another relay.
    Halted(Vec<HaltedSocket>),
    /// The node that keeps what has a name.
    Keeper(Option<Keeper>),
    /// The name is the other node's, if it was the asker's.
    Passed,
    /// Whether the answerer has what a name is of.
    IsBound(bool),
    /// What the answerer keeps.
    Names(Vec<SharedName>),
    /// Numbers of processes, zombies included: those here, and those whose number the answerer leases.
    Numbers { here: Vec<Pid>, leased: Vec<Pid> },
    /// Numbers of threads, in order.
    Threads(Vec<Pid>),
    /// A file; `ESRCH` if the process is not here, `ENOENT` if it has no such file.
    ProcFile(Result<ProcFile, Errno>),
    /// Its number in the devpts of its home, and its foreground group; `None`: it controls nobody.
    Terminal(Option<(u32, Pid)>),
    /// `ESRCH` if the process is not here, `EAGAIN` while it is on its way, `EPERM`, `EBADF`.
    Taken(Result<DescriptorImage, Errno>),
    /// `is_laid`: all of the draft is there.
    Ready { is_laid: bool },
    /// Memory whose pages go to whoever uses them. `ENODEV`: who maps it has to go to the answerer; `EACCES`.
    Shared(Result<SpreadMemory, Errno>),
    /// `None`: the question is not the asker's to ask, or not the answerer's to answer; or a limit cannot be set.
    Limits(Option<LimitsAnswer>),
    /// Some nodes.
    Nodes(Vec<NodeId>),
    /// Names of `/dev/shm` or `/dev/pts`, by their places.
    Entries(Vec<MemoryEntry>),
    /// That of a terminal; `None`: there is no further one.
    Number(Option<u32>),
    /// Yes or no.
    Is(bool),
    /// Pipes of the answerer.
    Stages(Vec<Stage>),
    /// What is in one of them.
    Settled(Settled),
    /// An object that the answerer keeps for the asker.
    Kept(Option<u64>),
    /// One for each description; none if the answerer does not take them.
    Successors(Vec<rehoming::Successor>),
    /// A further object of the same end, which is kept for the asker's relay; `None`: he is to go on with calls.
    ToRelay(Option<(u64, Box<relay::EndImage>)>),
    /// `None`: the answerer has none that the process may read.
    Program(Option<Box<resident::ProgramImage>>),
    /// Empty: it cannot be read.
    ProgramPart(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The size of a pipe, or who knows it.
    Capacity(relay::Capacity),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode;

    #[test]
    fn a_remote_call_is_known_by_its_beginning() {
        let (pid, call) = (Pid::INIT, CallArguments::Status);
        let job = crate::decode_start(&[1, 1, 0, 0, 0, 0]).expect("a job").0;
        let request =
            RemoteCallRequest { ticket: 0, object: 0, pid, tid: pid, job, call, context: None };
        assert!(ProcessesCall::is_remote(&encode(&ProcessesCall::Remote(request))));
        assert!(!ProcessesCall::is_remote(&encode(&ProcessesCall::Names)));
    }
}
