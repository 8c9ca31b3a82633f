//! Which life of a member is the present one: the founder's book.
//!
//! A member that comes back gets a number that nobody ever had, so that nothing that was meant for its former life
//! reaches it. It gets none while a former life has a link: two machines may have the same file.
//!
//! While the founder is away the node with the lowest number has its duties. So nobody who comes later has a lower number than those who were
//! there, the founder neither.

use alloc::collections::BTreeMap;
use dunix_ids::NodeId;
use serde::{Deserialize, Serialize};

/// The last life of each member that was admitted; at most [`NodeId::MEMBER_MAX`] entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Admissions {
    last: BTreeMap<u32, NodeId>,
    /// The founder's present life; none of a lower number is given.
    least: u32,
    /// The last life of each member that the founder has given up; [written down](Admissions::given_up) apart.
    #[serde(skip)]
    given_up: BTreeMap<u32, NodeId>,
}

/// Why a member gets no number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotAdmitted {
    /// This life of it has a link.
    InUse(NodeId),
    /// There are no numbers left, or there is no such member.
    Exhausted,
}

impl Admissions {
    /// Gives a member its next life. `up`: the nodes that have a link with the founder.
    ///
    /// # Errors
    /// It lives, or has had all its lives.
    pub fn admit(
        &mut self,
        member: u32,
        up: impl IntoIterator<Item = NodeId>,
    ) -> Result<NodeId, NotAdmitted> {
        if let Some(living) = up.into_iter().find(|node| node.member() == member) {
            return Err(NotAdmitted::InUse(living));
        }
        let life = self.last.get(&member).map_or(0, |last| last.life() + 1);
        let node = NodeId::of_life(member, life.max(self.least)).ok_or(NotAdmitted::Exhausted)?;
        self.last.insert(member, node);
        Ok(node)
    }

    /// The founder comes back: returns its next life, or `None` if it has had all.
    pub fn return_founder(&mut self, former: NodeId) -> Option<NodeId> {
        let lives = self.last.values().map(|node| node.life());
        self.least = lives.max().unwrap_or(0).max(former.life()) + 1;
        NodeId::of_life(former.member(), self.least)
    }

    /// What a node has is about to be given to others.
    pub fn give_up(&mut self, node: NodeId) {
        if !self.is_given_up(node) {
            self.given_up.insert(node.member(), node);
        }
    }

    /// Returns whether that was said of this life, or of a later one.
    #[must_use]
    pub fn is_given_up(&self, node: NodeId) -> bool {
        self.given_up.get(&node.member()).is_some_and(|last| node <= *last)
    }

    /// Returns of whom that was said, which an encoded book lacks.
    pub fn given_up(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.given_up.values().copied()
    }

    /// Returns the last lives that the founder has admitted before its present one.
    pub fn elders(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.last.values().copied().filter(|node| node.life() < self.least)
    }

    /// Returns whether no later life of the member was admitted: a link with an earlier one does not count.
    #[must_use]
    pub fn is_present(&self, node: NodeId) -> bool {
        self.last.get(&node.member()).is_none_or(|last| *last <= node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_life_has_a_number_of_its_own() {
        let mut book = Admissions::default();
        let first = book.admit(2, []).unwrap();
        assert_eq!(first, NodeId(2));
        assert_eq!(book.admit(2, [NodeId(3), first]), Err(NotAdmitted::InUse(first)));
        assert_eq!(book.admit(3, [first]), Ok(NodeId(3)));
        let second = book.admit(2, [NodeId(3)]).unwrap();
        assert_eq!((second.member(), second.life()), (2, 1));
        assert_eq!(book.admit(2, [second]), Err(NotAdmitted::InUse(second)));
        assert!(book.is_present(second) && !book.is_present(first), "two machines had the file");
        assert_eq!(book.admit(NodeId::MEMBER_MAX + 1, []), Err(NotAdmitted::Exhausted));
    }

    #[test]
    fn a_life_is_given_up_and_not_its_member() {
        let mut book = Admissions::default();
        let [first, second, other] = [2, 2, 3].map(|member| book.admit(member, []).unwrap());
        book.give_up(second);
        book.give_up(first);
        book.return_founder(NodeId(1)).unwrap();
        let third = book.admit(2, []).unwrap();
        let given_up = [first, second, third, other].map(|node| book.is_given_up(node));
        assert_eq!(given_up, [true, true, false, false]);
        assert!(book.elders().eq([other]));
    }

    #[test]
    fn who_comes_after_the_founder_has_a_higher_number() {
        let mut book = Admissions::default();
        let first = book.admit(3, []).unwrap();
        let second = book.admit(3, []).unwrap();
        let founder = book.return_founder(NodeId(1)).unwrap();
        assert!(first < second && second < founder);
        assert!([2, 3, 4].into_iter().all(|member| book.admit(member, []).unwrap() > founder));
        let last = book.admit(2, []).unwrap();
        assert!(book.return_founder(founder).unwrap() > last);
    }
}
