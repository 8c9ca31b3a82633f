//! A map of nodes for tables that have one for each file or name: mostly it has one node, and takes no allocation then.
//!
//! Invariants: nodes ascend; it is written down as a map is.

use alloc::vec::Vec;
use dunix_ids::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) enum ByNode<T> {
    One([(NodeId, T); 1]),
    Any(Vec<(NodeId, T)>),
}

impl<T> ByNode<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &T)> {
        self.entries().iter().map(|(node, value)| (*node, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut T)> {
        self.entries_mut().iter_mut().map(|(node, value)| (*node, value))
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.entries().iter().map(|(node, _)| *node)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&T> {
        Some(&self.entries()[self.find(node).ok()?].1)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut T> {
        let at = self.find(node).ok()?;
        Some(&mut self.entries_mut()[at].1)
    }

    /// Returns a node's value, a new one if it has none.
    pub(crate) fn obtain(&mut self, node: NodeId) -> &mut T
    where
        T: Default,
    {
        let at = self.find(node).unwrap_or_else(|at| {
            self.insert(at, (node, T::default()));
            at
        });
        &mut self.entries_mut()[at].1
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(NodeId, &mut T) -> bool) {
        let is_left = match self {
            ByNode::One([(node, value)]) => keeps(*node, value),
            ByNode::Any(all) => {
                all.retain_mut(|(node, value)| keeps(*node, value));
                !all.is_empty()
            }
        };
        if !is_left {
            *self = ByNode::default();
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.retain(|other, _| other != node);
    }

    fn insert(&mut self, at: usize, entry: (NodeId, T)) {
        let mut all = match core::mem::take(self) {
            ByNode::One(one) => Vec::from(one),
            ByNode::Any(all) => all,
        };
        *self = if all.is_empty() {
            ByNode::One([entry])
        } else {
            all.insert(at, entry);
            ByNode::Any(all)
        };
    }

    fn find(&self, node: NodeId) -> Result<usize, usize> {
        self.entries().binary_search_by_key(&node, |entry| entry.0)
    }

    fn entries(&self) -> &[(NodeId, T)] {
        match self {
            ByNode::One(one) => one.as_slice(),
            ByNode::Any(all) => all.as_slice(),
        }
    }

    fn entries_mut(&mut self) -> &mut [(NodeId, T)] {
        match self {
            ByNode::One(one) => one.as_mut_slice(),
            ByNode::Any(all) => all.as_mut_slice(),
        }
    }
}

impl<T> Default for ByNode<T> {
    fn default() -> ByNode<T> {
        ByNode::Any(Vec::new())
    }
}

impl<T: Serialize> Serialize for ByNode<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entries().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de> + Default> Deserialize<'de> for ByNode<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ByNode<T>, D::Error> {
        let mut map = ByNode::<T>::default();
        for (node, value) in Vec::<(NodeId, T)>::deserialize(deserializer)? {
            *map.obtain(node) = value;
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use dunix_wire::{decode, encode};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_is_a_map_and_written_as_one(steps in proptest::collection::vec((any::<bool>(), 1_u32..4), 1..30)) {
            let (mut map, mut model) = (ByNode::<u32>::default(), BTreeMap::<NodeId, u32>::new());
            for (adds, node) in steps {
                let node = NodeId(node);
                if adds {
                    *map.obtain(node) += 1;
                    *model.entry(node).or_default() += 1;
                } else {
                    map.remove(node);
                    model.remove(&node);
                }
                prop_assert_eq!(map.get(node), model.get(&node));
                prop_assert_eq!(encode(&map), encode(&model));
                let read: ByNode<u32> = decode(&encode(&model)).unwrap();
                prop_assert_eq!(read.entries(), map.entries());
            }
        }
    }
}
