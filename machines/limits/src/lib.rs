//! How many processes a user, or all users together, may have in the whole fabric.
//!
//! ```text
//!  founder, Lender:  limit 100 = n1 has room for 40 + n2 for 30 + 30 that nobody has
//!                                 ^-- Borrow: n1 has none left       `-- GiveBack: n2 keeps what it uses, if nothing is left
//!  node, Room:       makes a process while it has room
//! ```
//! So most processes are made without a word to anybody. Nodes have no more room together than the limit allows, but for processes that were
//! there before it. A process takes room where it is made and leaves room where it ends, wherever it has moved in between; so what a node
//! uses, and its room, may be less than nothing.
//!
//! Words of the founder overtake one another on their way; of two the one of the later turn counts.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod shares;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use dunix_ids::NodeId;
use dunix_wire::processes::limits::Subject;

/// A node gets this part of what is left beside what it needs: it may need more soon, and so may others.
const AHEAD: i64 = 4;
/// Most limits; a further one is refused.
pub const LIMITS_MAX: usize = 4096;

/// The founder's part.
#[derive(Debug, Default)]
pub struct Lender {
    limits: BTreeMap<Subject, u32>,
    /// How much room each node has.
    lent: BTreeMap<(Subject, NodeId), i64>,
    turn: u64,
}

/// What the founder says to a node that needs room.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loan {
    /// It has room for so many processes in all.
    Lent {
        room: i64,
        turn: u64,
    },
    /// First these nodes are to say what they use: they may have room to spare.
    Ask {
        nodes: Vec<NodeId>,
        turn: u64,
    },
    Full,
}

impl Lender {
    /// With the limits of an earlier life.
    #[must_use]
    pub fn new(limits: Vec<(Subject, u32)>) -> Lender {
        Lender { limits: limits.into_iter().collect(), ..Lender::default() }
    }

    #[must_use]
    pub fn limits(&self) -> Vec<(Subject, u32)> {
        self.limits.iter().map(|(subject, limit)| (*subject, *limit)).collect()
    }

    /// Limits a subject, or does so no more. All nodes are to hear of it. Returns whether that was possible.
    pub fn set(&mut self, subject: Subject, limit: Option<u32>) -> bool {
        match limit {
            None => drop(self.limits.remove(&subject)),
            Some(_) if self.limits.len() >= LIMITS_MAX && !self.limits.contains_key(&subject) => {
                return false;
            }
            Some(limit) => drop(self.limits.insert(subject, limit)),
        }
        true
    }

    /// For a word to nodes that later ones must not be mistaken for.
    pub fn next_turn(&mut self) -> u64 {
        self.turn += 1;
        self.turn
    }

    /// A node has so many processes of a subject and needs room for another one. `has_asked`: the others have given back what they could.
    pub fn lend(&mut self, subject: Subject, to: NodeId, used: i64, has_asked: bool) -> Loan {
        let turn = self.next_turn();
        let Some(limit) = self.limits.get(&subject).copied().map(i64::from) else {
            return Loan::Lent { room: i64::MAX, turn };
        };
        let others = self.lent.range((subject, NodeId(0))..=(subject, NodeId(u32::MAX)));
        let others = others.filter(|((_, node), _)| *node != to);
        let others: Vec<(NodeId, i64)> = others.map(|((_, node), room)| (*node, *room)).collect();
        let taken = others.iter().fold(0_i64, |sum, (_, room)| sum.saturating_add(*room));
        let mine = limit.saturating_sub(taken);
        if mine > used {
            let room = used + 1 + mine.saturating_sub(used + 1) / AHEAD;
            self.lent.insert((subject, to), room);
            return Loan::Lent { room, turn };
        }
        if has_asked || others.is_empty() {
            return Loan::Full;
        }
        Loan::Ask { nodes: others.into_iter().map(|(node, _)| node).collect(), turn }
    }

    /// A node has kept room for what it uses, and no more.
    pub fn note_used(&mut self, subject: Subject, node: NodeId, used: i64) {
        self.lent.insert((subject, node), used);
    }

    /// A node is gone with its processes.
    pub fn forget(&mut self, node: NodeId) {
        self.lent.retain(|(_, its), _| *its != node);
    }
}

/// A node's part: room for how many processes it has.
#[derive(Debug, Default)]
pub struct Room {
    lent: BTreeMap<Subject, i64>,
    turn: u64,
}

impl Room {
    /// Whether nobody is limited: then there is nothing to count.
    #[must_use]
    pub fn is_boundless(&self) -> bool {
        self.lent.is_empty()
    }

    /// What there is no room for if a user makes another process, and how many there are. `used` counts.
    pub fn lacks(&self, user: u32, used: impl Fn(Subject) -> i64) -> Option<(Subject, i64)> {
        [Subject::User(user), Subject::All].into_iter().find_map(|subject| {
            let (room, used) = (self.lent.get(&subject)?, used(subject));
            (used >= *room).then_some((subject, used))
        })
    }

    /// These subjects are limited from now on, by the word of a founder that may be another one; each has so many processes here.
    pub fn limit(&mut self, subjects: impl Iterator<Item = (Subject, i64)>, turn: u64) {
        (self.lent, self.turn) = (subjects.collect(), turn);
    }

    /// Keeps room for the processes that there are.
    pub fn give_back(&mut self, subject: Subject, used: i64, turn: u64) {
        self.turn = self.turn.max(turn);
        if let Some(room) = self.lent.get_mut(&subject) {
            *room = used;
        }
    }

    /// The founder has lent room for so many processes in all. If it has said something since, that word is void.
    pub fn borrow(&mut self, subject: Subject, room: i64, turn: u64) {
        if turn > self.turn {
            self.turn = turn;
            if let Some(its) = self.lent.get_mut(&subject) {
                *its = room;
            }
        }
    }
}
