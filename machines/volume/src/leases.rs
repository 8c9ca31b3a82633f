//! Files of which a node's kernel may have given leases (fcntl(2), "Leases"): no other node opens them before that one is asked.
//!
//! ```text
//!  none ──granted──► exclusive ──has yielded to a reader──► shared ──has yielded to a writer, or is closed──► none
//! ```
//!
//! Owns: the authority's record of them. Refuses: the leases themselves, their holders and their time, which kernels keep; a record outlives
//! its lease until somebody asks. Invariant: no open is being answered that breaks a lease of another node.

use alloc::{collections::BTreeMap, vec::Vec};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{FileLease, Opening};

/// So many are recorded, one for each file and node; a further one is [refused](NotGranted::Full).
const LEASES_MAX: usize = 1 << 18;

/// Which nodes may have leases of which files.
#[derive(Default)]
pub struct Leases {
    granted: BTreeMap<(Ino, NodeId), FileLease>,
    /// Opens that are being answered.
    entered: Vec<(NodeId, Opening)>,
}

/// Why there is no lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NotGranted {
    /// These nodes have the file open in a way that would break it, or are opening it.
    Open(Vec<NodeId>),
    /// There are too many.
    Full,
}

impl Leases {
    /// An open is about to be answered, until [`Leases::leave`]; not if a lease is [against](Leases::against) it.
    #[must_use]
    pub fn try_enter(&mut self, from: NodeId, opening: Opening) -> bool {
        let is_free = self.against(from, opening).next().is_none();
        self.entered.extend(is_free.then_some((from, opening)));
        is_free
    }

    /// The open has its answer.
    pub fn leave(&mut self, from: NodeId, opening: Opening) {
        if let Some(at) = self.entered.iter().position(|entered| *entered == (from, opening)) {
            self.entered.swap_remove(at);
        }
    }

    /// The leases that an open breaks. Those of the opener's node are its kernel's business.
    pub fn against(
        &self,
        from: NodeId,
        Opening { ino, writes }: Opening,
    ) -> impl Iterator<Item = (NodeId, FileLease)> {
        let of_file = self.granted.range((ino, NodeId(0))..=(ino, NodeId(u32::MAX)));
        let of_nodes = of_file.map(|(&(_, node), &lease)| (node, lease));
        of_nodes.filter(move |(node, lease)| *node != from && (writes || lease.is_exclusive))
    }

    /// Records a lease. `opens`: who has the file open, and whether for writing.
    ///
    /// # Errors
    /// Why it must not be; the record is as before.
    pub fn grant(
        &mut self,
        (ino, node): (Ino, NodeId),
        lease: FileLease,
        opens: &[(NodeId, bool)],
    ) -> Result<(), NotGranted> {
        let entered = self.entered.iter().filter(|(_, opening)| opening.ino == ino);
        let all =
            entered.map(|(from, opening)| (*from, opening.writes)).chain(opens.iter().copied());
        let breaks = |(of, writes): &(NodeId, bool)| *of != node && (*writes || lease.is_exclusive);
        let others: Vec<NodeId> = all.filter(breaks).map(|(of, _)| of).collect();
        if !others.is_empty() {
            return Err(NotGranted::Open(others));
        }
        match self.granted.get(&(ino, node)) {
            None if self.granted.len() >= LEASES_MAX => return Err(NotGranted::Full),
            // It was overtaken.
            Some(known) if known.serial > lease.serial => {}
            _ => _ = self.granted.insert((ino, node), lease),
        }
        Ok(())
    }

    /// Nothing of a node is in the way of an open, as it has said when its last lease was this one. A later one stays.
    pub fn yielded(&mut self, node: NodeId, lease: FileLease, Opening { ino, writes }: Opening) {
        let known = self.granted.get_mut(&(ino, node));
        match known.filter(|known| known.serial <= lease.serial) {
            Some(_) if writes => _ = self.granted.remove(&(ino, node)),
            Some(known) => known.is_exclusive = false,
            None => {}
        }
    }

    /// A node is gone, with its kernel's leases.
    pub fn node_gone(&mut self, node: NodeId) {
        self.granted.retain(|(_, of), _| *of != node);
    }

    /// Panics if the record contradicts itself.
    pub fn check_invariants(&self) {
        for &(from, opening) in &self.entered {
            assert_eq!(self.against(from, opening).next(), None, "answered against a lease");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    const A: NodeId = NodeId(2);
    const B: NodeId = NodeId(3);
    const FILE: Ino = Ino(7);
    const READS: Opening = Opening { ino: FILE, writes: false };
    const WRITES: Opening = Opening { ino: FILE, writes: true };
    const FIRST: FileLease = FileLease { is_exclusive: true, serial: 1 };

    #[test]
    fn a_lease_yields_to_readers_and_then_to_writers() {
        let mut leases = Leases::default();
        assert_eq!(leases.grant((FILE, A), FIRST, &[(B, false)]), Err(NotGranted::Open(vec![B])));
        assert_eq!(leases.grant((FILE, A), FIRST, &[(A, true)]), Ok(()));
        assert!(leases.try_enter(A, WRITES) && !leases.try_enter(B, READS));
        leases.yielded(A, FIRST, READS);
        assert!(leases.try_enter(B, READS) && !leases.try_enter(B, WRITES));
        leases.yielded(A, FIRST, WRITES);
        assert!(leases.try_enter(B, WRITES));
    }

    #[test]
    fn a_late_word_ends_no_later_lease() {
        let mut leases = Leases::default();
        assert_eq!(leases.grant((FILE, A), FileLease { serial: 2, ..FIRST }, &[]), Ok(()));
        assert_eq!(leases.grant((FILE, A), FIRST, &[]), Ok(()));
        leases.yielded(A, FIRST, WRITES);
        assert!(!leases.try_enter(B, READS));
        leases.node_gone(A);
        assert!(leases.try_enter(B, WRITES));
    }

    proptest! {
        #[test]
        fn nobody_is_answered_against_a_lease(
            steps in proptest::collection::vec((0..5_u8, 1..4_u32, any::<bool>(), 0..4_u64), 0..100),
        ) {
            let mut leases = Leases::default();
            for (step, node, writes, serial) in steps {
                let (node, opening) = (NodeId(node), Opening { ino: FILE, writes });
                let lease = FileLease { is_exclusive: writes, serial };
                match step {
                    0 => _ = leases.try_enter(node, opening),
                    1 => leases.leave(node, opening),
                    2 => _ = leases.grant((FILE, node), lease, &[]),
                    3 => leases.yielded(node, lease, opening),
                    _ => leases.node_gone(node),
                }
                leases.check_invariants();
            }
        }
    }
}
