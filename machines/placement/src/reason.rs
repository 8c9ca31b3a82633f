//! Why a program runs where it does, in words.

use crate::NodeLoad;
use core::fmt;
use dunix_ids::NodeId;

/// Why a program was placed where it was; its text is what `dunix explain` shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    Local,
    Bound,
    Spread,
    Alone,
    Brief,
    Room { load: NodeLoad },
    LessBusy { here: NodeLoad, there: NodeLoad },
    MoreMemory { here: NodeLoad, there: NodeLoad },
    NoBetter { here: NodeLoad, there: NodeLoad },
    NobodyAnswered { load: NodeLoad },
    Nearer { than: NodeId },
    Unmovable { than: NodeId },
    Cached { kib: u32, than: NodeId },
    Sent { than: NodeId },
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Local => f.write_str("it was to stay where it was started"),
            Reason::Bound => f.write_str("it may use only some CPUs, which are this node's"),
            Reason::Nearer { than } => {
                write!(
                    f,
                    "its files and streams are nearer than to {than}, which its load would have chosen"
                )
            }
            Reason::Unmovable { than } => {
                write!(f, "its terminal or dunix run, which cannot move, is nearer than to {than}")
            }
            Reason::Cached { kib, than } => {
                let (count, unit) = if *kib < 1024 { (*kib, "KiB") } else { (kib / 1024, "MiB") };
                write!(
                    f,
                    "{count} {unit} of its program and open files were cached there; else it would be {than}"
                )
            }
            Reason::Sent { than } => {
                write!(
                    f,
                    "its program was sent there lately, and may be cached; else it would be {than}"
                )
            }
            Reason::Spread => f.write_str("it was this node's turn (spread)"),
            Reason::Alone => f.write_str("no other node is up"),
            Reason::Brief => f.write_str("started here, its last runs were too short to send it"),
            Reason::Room { load } => write!(f, "started here, a CPU was free: {load}"),
            Reason::LessBusy { here, there } => {
                write!(f, "the starting node was busier: {here} there, {there} here")
            }
            Reason::MoreMemory { here, there } => {
                let (here, there) = (here.memory_free_mib, there.memory_free_mib);
                write!(
                    f,
                    "the starting node was short of memory: {here} MiB free there, {there} MiB here"
                )
            }
            Reason::NoBetter { here, there } => {
                write!(f, "started here, others were no better: {here} here, {there} there")
            }
            Reason::NobodyAnswered { load } => {
                write!(f, "started here, no other node answered: {load}")
            }
        }
    }
}

impl fmt::Display for NodeLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (runnable, cpus) = (self.runnable_centi, self.cpus_centi);
        let (whole, part) = (runnable / 100, runnable % 100 / 10);
        write!(f, "{whole}.{part} runnable on {}.{} CPUs", cpus / 100, cpus % 100 / 10)?;
        match self.yielding_centi {
            0 => Ok(()),
            nice => write!(f, " ({}.{} give way)", nice / 100, nice % 100 / 10),
        }
    }
}
