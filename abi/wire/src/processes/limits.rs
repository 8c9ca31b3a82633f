//! How many processes users may have in the fabric.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Whose processes are counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Subject {
    /// Everybody's.
    All,
    /// Those of the real user of this number, as guests see it.
    User(u32),
}

/// Between the founder, which has the limits, and the nodes. A node has the processes that were made there, less those that ended there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LimitsCall {
    /// To the founder: what limits are there? Answered `Table`.
    Table,
    /// To the founder: so many processes are enough; `None`: there is no limit any more. Answered `Table` when all nodes know.
    Set { subject: Subject, processes: Option<u32> },
    /// To the founder: the sender has so many processes of a subject, and needs room for another one. Answered `Lent`.
    Borrow { subject: Subject, used: i64 },
    /// From the founder: these are limited from now on. The callee keeps room for the processes that it has. Answered `Used`.
    Limited { subjects: Vec<Subject>, turn: u64 },
    /// From the founder: give back what you have no processes for. Answered `Used`.
    GiveBack { subject: Subject, turn: u64 },
}

/// The answer to a [`LimitsCall`]. Of two words of the founder the one of the later turn counts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LimitsAnswer {
    Table(Vec<(Subject, u32)>),
    /// Room for so many processes in all; `None`: there is none for another one.
    Lent {
        room: Option<i64>,
        turn: u64,
    },
    /// How many processes the answerer has, in the order of the question.
    Used(Vec<i64>),
}
