//! Pipes that this daemon has an end of because their bytes are relayed. The kernel tells nobody who else has a pipe.

use super::past::Past;
use super::relay::Relay;
use crate::node::lock;
use dunix_ids::{NodeId, ObjectId};
use rustix::fs::fstat;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};

/// The ends of pipes (device and inode) that are relayed.
#[derive(Clone, Debug)]
pub(super) struct Carried {
    ends: Arc<Mutex<BTreeMap<(u64, u64), Ends>>>,
    past: Past,
}

/// Those of one pipe, each with a number of its own.
#[derive(Debug, Default)]
struct Ends {
    /// Mostly one.
    links: Vec<(u64, Option<Link>)>,
    last: u64,
}

impl Ends {
    fn links(&self) -> impl Iterator<Item = &Option<Link>> {
        self.links.iter().map(|(_, link)| link)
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
    file: (u64, u64),
    number: u64,
}

impl Carried {
    /// None; `past` is told of each that is relayed no more.
    pub(super) fn new(past: Past) -> Carried {
        Carried { ends: Arc::default(), past }
    }

    /// Notes an end. One of what cannot be told has no file that anybody asks for.
    pub(super) fn note(&self, fd: &OwnedFd) -> CarriedEnd {
        let file = fstat(fd).map_or((0, 0), |stat| (stat.st_dev, stat.st_ino));
        let mut all = lock(&self.ends);
        let ends = all.entry(file).or_default();
        ends.last += 1;
        ends.links.reserve_exact(1);
        ends.links.push((ends.last, None));
        CarriedEnd { all: self.clone(), file, number: ends.last }
    }

    /// How many pipes of a node are relayed.
    pub(super) fn count_of(&self, home: NodeId) -> usize {
        let is_its = |ends: &&Ends| ends.links().flatten().any(|it| it.object().home == home);
        lock(&self.ends).values().filter(is_its).count()
    }

    pub(super) fn files(&self) -> Vec<(u64, u64)> {
        lock(&self.ends).keys().copied().collect()
    }

    pub(super) fn has(&self, file: (u64, u64)) -> bool {
        lock(&self.ends).contains_key(&file)
    }

    /// What each end of a pipe is for; `None` of one whose relay has not begun.
    pub(super) fn links(&self, file: (u64, u64)) -> Vec<Option<Link>> {
        let all = lock(&self.ends);
        all.get(&file).into_iter().flat_map(|ends| ends.links().cloned()).collect()
    }

    /// What the relays of an object do here.
    pub(super) fn of(&self, object: ObjectId) -> Vec<Link> {
        let all = lock(&self.ends);
        let links = all.values().flat_map(|ends| ends.links().flatten());
        links.filter(|link| link.object() == object).cloned().collect()
    }

    /// The pipes that relays of an object have an end of.
    pub(super) fn linked(&self, object: ObjectId) -> Vec<(u64, u64)> {
        let is_its = |ends: &Ends| ends.links().flatten().any(|it| it.object() == object);
        lock(&self.ends).iter().filter(|(_, ends)| is_its(ends)).map(|(file, _)| *file).collect()
    }
}

impl CarriedEnd {
    /// Device and inode.
    pub(super) fn file(&self) -> (u64, u64) {
        self.file
    }

    /// Its relay begins.
    pub(super) fn link(&self, link: Link) {
        if let Some(ends) = lock(&self.all.ends).get_mut(&self.file)
            && let Some((_, own)) = ends.links.iter_mut().find(|(number, _)| *number == self.number)
        {
            *own = Some(link);
        }
    }
}

impl Drop for CarriedEnd {
    fn drop(&mut self) {
        let mut all = lock(&self.all.ends);
        if let Some(ends) = all.get_mut(&self.file) {
            ends.links.retain(|(number, _)| *number != self.number);
            if ends.links.is_empty() {
                self.all.past.note(self.file);
                all.remove(&self.file);
            }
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
        drop(one);
        assert!(carried.has(file));
        drop(other);
        assert!(!carried.has(file));
    }
}
