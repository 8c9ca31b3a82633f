//! Pipes that this daemon has an end of because their bytes are relayed. The kernel tells nobody who else has a pipe.

use super::past::Past;
use super::relay::Relay;
use crate::node::lock;
use dunix_ids::{NodeId, ObjectId};
use rustix::fs::fstat;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};

/// The ends of pipes (device and inode) that are relayed.
#[derive(Clone, Debug)]
pub(super) struct Carried(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    ends: Mutex<BTreeMap<Key, Option<Link>>>,
    past: Past,
}

/// Names an end. Those of one pipe are neighbours.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    /// The kernel's have 32 bits.
    device: u32,
    inode: u64,
    number: u32,
}

impl Key {
    fn all_of((device, inode): (u64, u64)) -> RangeInclusive<Key> {
        let first = Key { device: device.try_into().unwrap_or(u32::MAX), inode, number: 0 };
        first..=Key { number: u32::MAX, ..first }
    }

    fn file(self) -> (u64, u64) {
        (self.device.into(), self.inode)
    }
}

/// What a relay that has begun does with its end of a pipe.
#[derive(Clone, Debug)]
pub(super) enum Link {
    /// At the object's home, it writes what comes from all who [write there](super::heirs).
    Inlet(ObjectId),
    /// It writes what comes from there, by this descriptor.
    Intake(ObjectId, Weak<OwnedFd>),
    /// It reads, for a node.
    Outlet(ObjectId, NodeId, Arc<Relay>),
}

impl Link {
    fn object(&self) -> ObjectId {
        let (Link::Inlet(object) | Link::Intake(object, _) | Link::Outlet(object, ..)) = self;
        *object
    }
}

/// While it lives an end is known to be relayed.
#[derive(Debug)]
pub(crate) struct CarriedEnd {
    all: Carried,
    key: Key,
}

impl Carried {
    /// None; `past` is told of each that is relayed no more.
    pub(super) fn new(past: Past) -> Carried {
        Carried(Arc::new(Shared { ends: Mutex::default(), past }))
    }

    /// Notes an end. One of what cannot be told has no file that anybody asks for.
    pub(super) fn note(&self, fd: &OwnedFd) -> CarriedEnd {
        let file = fstat(fd).map_or((0, 0), |stat| (stat.st_dev, stat.st_ino));
        let mut all = lock(&self.0.ends);
        let last = all.range(Key::all_of(file)).next_back();
        let mut key = last.map_or(*Key::all_of(file).start(), |(key, _)| *key);
        while all.contains_key(&key) {
            key.number = key.number.wrapping_add(1);
        }
        all.insert(key, None);
        CarriedEnd { all: self.clone(), key }
    }

    /// How many pipes of a node are relayed.
    pub(super) fn count_of(&self, home: NodeId) -> usize {
        self.files_with(|link| link.is_some_and(|it| it.object().home == home)).len()
    }

    pub(super) fn files(&self) -> Vec<(u64, u64)> {
        self.files_with(|_| true)
    }

    pub(super) fn has(&self, file: (u64, u64)) -> bool {
        lock(&self.0.ends).range(Key::all_of(file)).next().is_some()
    }

    /// What each end of a pipe is for; `None` of one whose relay has not begun.
    pub(super) fn links(&self, file: (u64, u64)) -> Vec<Option<Link>> {
        lock(&self.0.ends).range(Key::all_of(file)).map(|(_, link)| link.clone()).collect()
    }

    /// What the relays of an object do here.
    pub(super) fn of(&self, object: ObjectId) -> Vec<Link> {
        lock(&self.0.ends)
            .values()
            .flatten()
            .filter(|link| link.object() == object)
            .cloned()
            .collect()
    }

    /// The pipes that relays of an object have an end of.
    pub(super) fn linked(&self, object: ObjectId) -> Vec<(u64, u64)> {
        self.files_with(|link| link.is_some_and(|it| it.object() == object))
    }

    fn files_with(&self, is_wanted: impl Fn(Option<&Link>) -> bool) -> Vec<(u64, u64)> {
        let all = lock(&self.0.ends);
        let wanted = all.iter().filter(|&(_, link)| is_wanted(link.as_ref()));
        let mut files: Vec<(u64, u64)> = wanted.map(|(key, _)| key.file()).collect();
        files.dedup();
        files
    }
}

impl CarriedEnd {
    /// Device and inode.
    pub(super) fn file(&self) -> (u64, u64) {
        self.key.file()
    }

    /// Its relay begins.
    pub(super) fn link(&self, link: Link) {
        lock(&self.all.0.ends).insert(self.key, Some(link));
    }
}

impl Drop for CarriedEnd {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0.ends);
        all.remove(&self.key);
        if all.range(Key::all_of(self.file())).next().is_none() {
            self.all.0.past.note(self.file());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pipe::pipe;

    #[test]
    fn a_pipe_is_carried_while_one_of_its_ends_is() {
        let (read, write) = pipe().unwrap();
        let stat = fstat(&read).unwrap();
        let file = (stat.st_dev, stat.st_ino);
        let carried = Carried::new(Past::default());
        let (one, other) = (carried.note(&read), carried.note(&write));
        assert!(carried.has(file) && !carried.has((file.0, file.1 + 1)));
        assert_eq!((carried.files(), carried.links(file).len()), (vec![file], 2));
        drop(one);
        assert!(carried.has(file));
        drop(other);
        assert!(!carried.has(file));
    }
}
