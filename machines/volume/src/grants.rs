//! Which nodes have which directories [to themselves](crate::delegation): the authority's record.
//!
//! ```text
//!  granted ─┬─ returned, or recalled and acknowledged ──────────────► forgotten
//!           └─ recalled in vain ──► late: only its numbers count ──────┘
//! ```
//!
//! A node may have ended one that is still here, and have another one of the same inodes. What it has made is found only by way of what it
//! has adopted. Invariant: no inode is granted to two nodes.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{DELEGATED_INODES, OwnDirectory};

/// A further directory is not granted, nor one with further inodes: who would answer for it asks, as ever.
const GRANTS_MAX: usize = 4096;
const ADOPTED_MAX: usize = 1 << 20;

/// All grants of a volume.
#[derive(Default)]
pub struct Grants {
    /// By their numbers, with what was adopted.
    all: BTreeMap<Ino, (Grant, Vec<Ino>)>,
    /// Those inodes, each with the numbers.
    adopted: BTreeSet<(Ino, Ino)>,
    /// The first number of the last one that was found [too many](Grants::take_excess).
    excess: u64,
    /// No further ones are granted.
    is_closed: bool,
}

/// One of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    /// Who has it.
    pub node: NodeId,
    /// Which.
    pub dir: Ino,
    /// The first of the numbers that go with it, and with no other grant.
    pub numbers: Ino,
}

impl Grants {
    /// Notes that `node` has a directory to itself; `None`: another one has something of it, or there are too many.
    pub fn grant(&mut self, node: NodeId, own: OwnDirectory) -> Option<Grant> {
        let OwnDirectory { dir, numbers, adopted } = own;
        let is_full =
            self.all.len() >= GRANTS_MAX || self.adopted.len() + adopted.len() > ADOPTED_MAX;
        let is_taken = self.all.contains_key(&numbers)
            || adopted.iter().any(|ino| self.against(node, *ino).is_some());
        if self.is_closed || is_full || is_taken {
            return None;
        }
        let grant = Grant { node, dir, numbers };
        self.adopted.extend(adopted.iter().map(|ino| (*ino, numbers)));
        self.all.insert(numbers, (grant, adopted));
        Some(grant)
    }

    /// A grant of an inode to another node than `from`.
    #[must_use]
    pub fn against(&self, from: NodeId, ino: Ino) -> Option<Grant> {
        let (_, numbers) = self.adopted.range((ino, Ino(0))..=(ino, Ino(u64::MAX))).next()?;
        Some(self.all.get(numbers)?.0).filter(|grant| grant.node != from)
    }

    /// Whether others have been kept off since it was granted.
    #[must_use]
    pub fn stands(&self, grant: Grant) -> bool {
        self.adopted.contains(&(grant.dir, grant.numbers))
    }

    /// Whether `node` may give an inode, or an open, this number.
    #[must_use]
    pub fn may_number(&self, node: NodeId, ino: Ino) -> bool {
        let below = self.all.range(..=ino).next_back();
        below.is_some_and(|(first, (grant, _))| {
            grant.node == node && ino.0 - first.0 < DELEGATED_INODES
        })
    }

    /// Returns the oldest, and each once, if there are many: a node keeps what it has made, though it makes no use of it any more.
    pub fn take_excess(&mut self) -> Option<Grant> {
        if self.all.len() <= GRANTS_MAX / 2 {
            return None;
        }
        let (first, (grant, _)) = self.all.range(Ino(self.excess + 1)..).next()?;
        self.excess = first.0;
        Some(*grant)
    }

    /// A node's directory is everybody's. Unless it `has_told` all, what it tells later still counts.
    pub fn end(&mut self, node: NodeId, numbers: Ino, has_told: bool) {
        let Some((_, adopted)) = self.all.get_mut(&numbers).filter(|(grant, _)| grant.node == node)
        else {
            return;
        };
        for ino in core::mem::take(adopted) {
            self.adopted.remove(&(ino, numbers));
        }
        if has_told {
            self.all.remove(&numbers);
        }
    }

    /// Grants none any more. Returns those that stand.
    pub fn close(&mut self) -> Vec<Grant> {
        self.is_closed = true;
        self.all.values().map(|(grant, _)| *grant).filter(|grant| self.stands(*grant)).collect()
    }

    /// A node is gone, with what it had not told.
    pub fn node_gone(&mut self, node: NodeId) {
        self.all.retain(|_, (grant, _)| grant.node != node);
        self.adopted.retain(|(_, numbers)| self.all.contains_key(numbers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(2);
    const B: NodeId = NodeId(3);

    fn own(serial: u64, adopted: &[u64]) -> OwnDirectory {
        let (dir, numbers) = (Ino(adopted[0]), Ino(serial * DELEGATED_INODES));
        OwnDirectory { dir, numbers, adopted: adopted.iter().copied().map(Ino).collect() }
    }

    #[test]
    fn numbers_belong_to_who_has_the_directory() {
        let mut grants = Grants::default();
        let (a, b) =
            (grants.grant(A, own(1, &[5])).unwrap(), grants.grant(B, own(2, &[6])).unwrap());
        let numbers = [a.numbers.0 - 1, a.numbers.0, b.numbers.0 - 1, b.numbers.0];
        assert_eq!(numbers.map(|ino| grants.may_number(A, Ino(ino))), [false, true, true, false]);
        grants.end(B, b.numbers, false);
        assert_eq!(grants.against(A, b.dir), None);
        assert!(grants.may_number(B, b.numbers), "it may be late");
        grants.end(B, a.numbers, true);
        assert!(grants.stands(a), "only its node returns it");
        grants.end(A, a.numbers, true);
        assert!(!grants.may_number(A, a.numbers));
        grants.node_gone(B);
        assert!(grants.all.is_empty() && grants.adopted.is_empty());
    }

    #[test]
    fn the_end_of_a_grant_is_not_that_of_a_later_one() {
        let mut grants = Grants::default();
        let first = grants.grant(A, own(1, &[5, 6])).unwrap();
        let later = grants.grant(A, own(2, &[5, 6, 7]));
        assert_eq!(grants.grant(B, own(3, &[4, 7])), None);
        grants.end(A, first.numbers, true);
        assert_eq!([A, B].map(|from| grants.against(from, Ino(6))), [None, Some(later.unwrap())]);
    }

    #[test]
    fn directories_are_granted_however_many_were_before() {
        let (mut grants, mut recalled) = (Grants::default(), Vec::new());
        let last = 3 * GRANTS_MAX as u64;
        for dir in 1..=last {
            assert!(grants.grant(A, own(dir, &[dir])).is_some(), "{dir}");
            recalled.extend(grants.take_excess());
            // Recalls take their time.
            if recalled.len() == 10 {
                recalled.drain(..).for_each(|grant| grants.end(A, grant.numbers, true));
            }
        }
        assert_eq!([1, last].map(|dir| grants.against(B, Ino(dir)).is_some()), [false, true]);
    }
}
