//! Why a running process is not moved: the one list of reasons, their names and their words.

use super::Errno;
use alloc::string::{String, ToString};
use core::fmt;
use dunix_ids::Pid;
use serde::{Deserialize, Serialize};

/// Most bytes of a text within a [`Refusal`].
pub const TEXT_BYTES_MAX: usize = 256;

/// Why a process did not move, or did not survive it. Each has a name ([`Refusal::name`]) under
/// which `docs/MOVING.md` explains it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    // About who is asked for.
    /// No process has this number.
    NoSuchProcess,
    /// It runs at that node already.
    AlreadyThere,
    /// The target is no live node of the fabric.
    NodeNotLive,
    /// It went from node to node faster than it could be found.
    NotFound,
    /// It ended before or while it was moved.
    Ended,

    // About what it does.
    /// It has no host process yet.
    Starting,
    /// It is stopped; continue it first.
    Stopped { signal: u8 },
    /// It is being moved or executed at another node.
    AlreadyMoving,
    /// Pages of its last move are still on their way.
    StillArriving,
    /// A setpgid or setsid of it is under way, or it has lost its parent while its tree was frozen.
    Regrouping,
    /// A thread did not come to a place where it can be moved from; what it does.
    NotParked { thread: Pid, state: String },
    /// Somebody traces it.
    Traced,

    // About what it has.
    /// It shares writable memory with another process; the mapping.
    SharedMemory { mapping: String },
    /// It maps something that is bound to this node.
    Mapping { mapping: String },
    /// A descriptor cannot follow it.
    Descriptor { fd: i32, what: String },
    /// The kernel keeps something for it that cannot be made again.
    KernelState { what: String },
    /// Something about it is above a limit.
    TooLarge { what: String },

    // About checkpoints.
    /// It has children, which an image does not hold.
    HasChildren { count: u32 },
    /// A file is missing, or is not what it was when the image was taken.
    FileDiffers { path: String, what: String },
    /// Its number, or a thread's, is somebody's.
    NumberInUse { pid: Pid },
    /// Who asks may not have what the image asks for.
    NotPermitted { what: String },

    // About the nodes.
    /// The target's kernel will not do for it.
    KernelDiffers { why: String },
    /// The nodes run different builds of Dunix.
    BuildDiffers,
    /// The target's processors lack something.
    ProcessorDiffers { what: String },
    /// As many moves as allowed are under way at one of the nodes.
    TooManyMoves,
    /// The target cannot take a further process.
    TargetFull,
    /// The target has less free memory than it needs; both in MiB.
    LittleMemory { needed_mib: u32, free_mib: u32 },
    /// A node failed at something that should work.
    Host { errno: Errno, doing: String },
    /// The target was not ready in time.
    TooSlow,
    /// The target died before the process ran there.
    TargetDied,
    /// It was killed at the target before its last page had arrived: memory ran out there, or its pages were lost.
    LostPages,
    /// The target died when it may already have run the process: it is lost.
    LostWithTarget,
    /// The node is shutting down.
    ShuttingDown,
    /// A node said what makes no sense.
    Protocol,
    /// A file or directory that it uses has just lost the name by which the target was to find it.
    Renamed { what: String },
    /// Who had asked for the move has given it up.
    Cancelled,
    /// The node that was asked to move it has not answered, and may have done so.
    Unanswered { why: String },
    /// Another process, which has to move at the same instant, does not; its reason,
    /// by its place in [`Refusal::NAMES`] and in words.
    Companion { pid: Pid, reason: u8, words: String },
}

impl Refusal {
    /// The names of all reasons, in the order of the variants; [`Refusal::Companion`] has that of its reason.
    pub const NAMES: [&'static str; 37] = [
        "no-such-process",
        "already-there",
        "node-not-live",
        "not-found",
        "ended",
        "starting",
        "stopped",
        "already-moving",
        "still-arriving",
        "regrouping",
        "not-parked",
        "traced",
        "shared-memory",
        "mapping",
        "descriptor",
        "kernel-state",
        "too-large",
        "has-children",
        "file-differs",
        "number-in-use",
        "not-permitted",
        "kernel-differs",
        "build-differs",
        "processor-differs",
        "too-many-moves",
        "target-full",
        "little-memory",
        "host",
        "too-slow",
        "target-died",
        "lost-pages",
        "lost-with-target",
        "shutting-down",
        "protocol",
        "renamed",
        "cancelled",
        Refusal::UNANSWERED,
    ];

    /// The name of the one after which it is not known where the process is.
    pub const UNANSWERED: &str = "unanswered";

    /// The reason's name, without details: for counting, `--json` and the manual.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        let place = self.place() as usize;
        // A peer may say anything.
        if place < Refusal::NAMES.len() { Refusal::NAMES[place] } else { "protocol" }
    }

    const fn place(&self) -> u8 {
        match self {
            Refusal::NoSuchProcess => 0,
            Refusal::AlreadyThere => 1,
            Refusal::NodeNotLive => 2,
            Refusal::NotFound => 3,
            Refusal::Ended => 4,
            Refusal::Starting => 5,
            Refusal::Stopped { .. } => 6,
            Refusal::AlreadyMoving => 7,
            Refusal::StillArriving => 8,
            Refusal::Regrouping => 9,
            Refusal::NotParked { .. } => 10,
            Refusal::Traced => 11,
            Refusal::SharedMemory { .. } => 12,
            Refusal::Mapping { .. } => 13,
            Refusal::Descriptor { .. } => 14,
            Refusal::KernelState { .. } => 15,
            Refusal::TooLarge { .. } => 16,
            Refusal::HasChildren { .. } => 17,
            Refusal::FileDiffers { .. } => 18,
            Refusal::NumberInUse { .. } => 19,
            Refusal::NotPermitted { .. } => 20,
            Refusal::KernelDiffers { .. } => 21,
            Refusal::BuildDiffers => 22,
            Refusal::ProcessorDiffers { .. } => 23,
            Refusal::TooManyMoves => 24,
            Refusal::TargetFull => 25,
            Refusal::LittleMemory { .. } => 26,
            Refusal::Host { .. } => 27,
            Refusal::TooSlow => 28,
            Refusal::TargetDied => 29,
            Refusal::LostPages => 30,
            Refusal::LostWithTarget => 31,
            Refusal::ShuttingDown => 32,
            Refusal::Protocol => 33,
            Refusal::Renamed { .. } => 34,
            Refusal::Cancelled => 35,
            Refusal::Unanswered { .. } => 36,
            Refusal::Companion { reason, .. } => *reason,
        }
    }

    /// Whether the process is no more; else it goes on where it was.
    #[must_use]
    pub const fn is_fatal(&self) -> bool {
        matches!(
            self,
            Refusal::NoSuchProcess | Refusal::Ended | Refusal::LostPages | Refusal::LostWithTarget
        )
    }

    /// The names of those by which the move itself has ended the process.
    pub const LOSING: [&str; 2] = [Refusal::LostPages.name(), Refusal::LostWithTarget.name()];

    /// The names of those for which the target is to blame: another node may take the process.
    pub const OF_TARGET: [&str; 5] =
        ["kernel-differs", "build-differs", "processor-differs", "target-full", "little-memory"];

    /// The names of those that [pass](Refusal::is_passing).
    pub const PASSING: [&str; 8] = [
        "starting",
        "already-moving",
        "still-arriving",
        "regrouping",
        "not-parked",
        "too-many-moves",
        "too-slow",
        "renamed",
    ];

    /// Whether what is in the way is usually over within milliseconds.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        Self::PASSING.contains(&self.name())
    }

    /// The refusal of the process `pid` as one of the process `asked`, which would have moved with it.
    #[must_use]
    pub fn about(self, pid: Pid, asked: Pid) -> Refusal {
        match self {
            Refusal::Companion { .. } => self,
            refusal if pid == asked => refusal,
            refusal => {
                let (reason, words) = (refusal.place(), Refusal::text(&refusal.to_string()));
                Refusal::Companion { pid, reason, words }
            }
        }
    }

    /// Cuts a text to what a refusal may carry.
    #[must_use]
    pub fn text(text: &str) -> String {
        text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default().into()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::NoSuchProcess => f.write_str("there is no such process"),
            Refusal::AlreadyThere => f.write_str("it runs there already"),
            Refusal::NodeNotLive => f.write_str("the target is no live node"),
            Refusal::NotFound => f.write_str("it moves faster than it can be found"),
            Refusal::Ended => f.write_str("it ended"),
            Refusal::Starting => f.write_str("it has only been made and does not run yet"),
            Refusal::Stopped { signal } => write!(f, "it is stopped by signal {signal}"),
            Refusal::AlreadyMoving => f.write_str("it is on its way to another node"),
            Refusal::StillArriving => f.write_str("pages of its last move are on their way"),
            Refusal::Regrouping => f.write_str("it is changing its process group or its parent"),
            Refusal::NotParked { thread, state } => write!(f, "thread {thread} is busy: {state}"),
            Refusal::Renamed { what } => write!(f, "{what} has just been renamed or removed"),
            Refusal::Traced => f.write_str("it is being traced"),
            Refusal::SharedMemory { mapping } => {
                write!(f, "it shares memory with other processes: {mapping}")
            }
            Refusal::Mapping { mapping } => {
                write!(f, "it maps what is bound to its node: {mapping}")
            }
            Refusal::Descriptor { fd, what } => {
                write!(f, "descriptor {fd} cannot follow it: {what}")
            }
            Refusal::KernelState { what } => {
                write!(f, "the kernel keeps for it what cannot be made again: {what}")
            }
            Refusal::TooLarge { what } => write!(f, "it has too much: {what}"),
            Refusal::HasChildren { count } => {
                write!(f, "it has children ({count}) that the image would lack")
            }
            Refusal::FileDiffers { path, what } => write!(f, "the file {path} {what}"),
            Refusal::NumberInUse { pid } => write!(f, "the number {pid} is in use"),
            Refusal::NotPermitted { what } => write!(f, "not permitted: {what}"),
            Refusal::KernelDiffers { why } => write!(f, "the nodes' kernels differ: {why}"),
            Refusal::BuildDiffers => f.write_str("the nodes run different builds"),
            Refusal::ProcessorDiffers { what } => write!(f, "the target's processors lack {what}"),
            Refusal::TooManyMoves => f.write_str("too many moves are under way"),
            Refusal::TargetFull => f.write_str("the target cannot take a further process"),
            Refusal::LittleMemory { needed_mib, free_mib } => {
                write!(f, "the target has {free_mib} MiB of memory free, and it needs {needed_mib}")
            }
            Refusal::Host { errno, doing } => write!(f, "{doing} failed: {errno}"),
            Refusal::TooSlow => f.write_str("the target was not ready in time"),
            Refusal::TargetDied => f.write_str("the target died before the process ran there"),
            Refusal::LostPages => f.write_str(
                "it was killed before its last page had arrived: the target ran out of memory, \
                 or pages were lost (`dunix logs` tells which)",
            ),
            Refusal::LostWithTarget => f.write_str("the target died and it with it"),
            Refusal::ShuttingDown => f.write_str("the node is shutting down"),
            Refusal::Cancelled => f.write_str("the move was cancelled"),
            Refusal::Unanswered { why } => {
                write!(f, "its node has not answered ({why}); see `dunix ps`")
            }
            Refusal::Protocol => f.write_str("a node said what makes no sense"),
            Refusal::Companion { pid, words, .. } if Self::LOSING.contains(&self.name()) => {
                write!(f, "process {pid}, which moved with it, is lost: {words}")
            }
            Refusal::Companion { pid, words, .. } => {
                write!(f, "process {pid}, which has to move with it, does not: {words}")
            }
        }
    }
}

impl core::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::{MoveId, MoveMessage, ProcessesMessage};
    use crate::{decode, encode};
    use alloc::{string::ToString, vec, vec::Vec};
    use dunix_ids::NodeId;

    /// One of each reason, in the order of the variants.
    fn refusals() -> Vec<Refusal> {
        let text = || String::from("text");
        vec![
            Refusal::NoSuchProcess,
            Refusal::AlreadyThere,
            Refusal::NodeNotLive,
            Refusal::NotFound,
            Refusal::Ended,
            Refusal::Starting,
            Refusal::Stopped { signal: 19 },
            Refusal::AlreadyMoving,
            Refusal::StillArriving,
            Refusal::Regrouping,
            Refusal::NotParked { thread: Pid::INIT, state: text() },
            Refusal::Traced,
            Refusal::SharedMemory { mapping: text() },
            Refusal::Mapping { mapping: text() },
            Refusal::Descriptor { fd: 3, what: text() },
            Refusal::KernelState { what: text() },
            Refusal::TooLarge { what: text() },
            Refusal::HasChildren { count: 2 },
            Refusal::FileDiffers { path: text(), what: text() },
            Refusal::NumberInUse { pid: Pid::INIT },
            Refusal::NotPermitted { what: text() },
            Refusal::KernelDiffers { why: text() },
            Refusal::BuildDiffers,
            Refusal::ProcessorDiffers { what: text() },
            Refusal::TooManyMoves,
            Refusal::TargetFull,
            Refusal::LittleMemory { needed_mib: 300, free_mib: 200 },
            Refusal::Host { errno: Errno::EIO, doing: text() },
            Refusal::TooSlow,
            Refusal::TargetDied,
            Refusal::LostPages,
            Refusal::LostWithTarget,
            Refusal::ShuttingDown,
            Refusal::Protocol,
            Refusal::Renamed { what: text() },
            Refusal::Cancelled,
            Refusal::Unanswered { why: text() },
        ]
    }

    #[test]
    fn every_refusal_travels_and_has_a_name_and_words_of_its_own() {
        let id = MoveId { source: NodeId(1), epoch: 7 };
        let all = refusals();
        let names: Vec<&str> = all.iter().map(Refusal::name).collect();
        assert_eq!(names, Refusal::NAMES);
        let mut words: Vec<String> = all.iter().map(ToString::to_string).collect();
        words.sort();
        words.dedup();
        assert_eq!(words.len(), Refusal::NAMES.len());
        for refusal in all {
            let message = ProcessesMessage::Move(MoveMessage::Refused { id, refusal });
            assert_eq!(decode(&encode(&message)), Ok(message));
        }
    }

    #[test]
    fn who_does_not_move_is_named_unless_it_was_asked_for() {
        let [asked, other] = [5, 6].map(|number| Pid::new(number).unwrap());
        assert_eq!(Refusal::Ended.about(asked, asked), Refusal::Ended);
        let refusal = Refusal::Ended.about(other, asked);
        assert_eq!((refusal.name(), refusal.is_fatal()), ("ended", false));
        assert!(!refusal.is_passing() && Refusal::Starting.about(other, asked).is_passing());
        assert!(refusal.to_string().contains("process 6, which has to move"), "{refusal}");
        assert_eq!(refusal.clone().about(asked, asked), refusal);
        assert_eq!(decode(&encode(&refusal)), Ok(refusal));
    }

    #[test]
    fn texts_are_cut_between_characters() {
        assert_eq!(Refusal::text("short"), "short");
        let long = "\u{e4}".repeat(TEXT_BYTES_MAX);
        assert_eq!(Refusal::text(&long).len(), TEXT_BYTES_MAX);
        assert_eq!(Refusal::text(&long["\u{e4}".len()..]).len(), TEXT_BYTES_MAX);
        assert_eq!(Refusal::text(&alloc::format!("x{long}")).len(), TEXT_BYTES_MAX - 1);
    }
}
