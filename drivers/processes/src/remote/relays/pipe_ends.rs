//! Pipes that this daemon has an end of because their bytes are relayed. The kernel tells nobody who else has a pipe.

use super::relay::Relay;
use super::rows;
use crate::node::lock;
use crate::remote::home::recently_held::Past;
use dunix_ids::{NodeId, ObjectId};
use rustix::fs::fstat;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};

/// The ends of pipes (device and inode) that are relayed.
#[derive(Clone, Debug)]
pub(crate) struct Carried(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    ends: Mutex<Ends>,
    past: Past,
}

/// [Sorted](rows). What comes and goes is mostly new, and so near the end. Sockets have no links.
#[derive(Debug, Default)]
struct Ends(Vec<(Key, Option<Box<Link>>)>);

impl Ends {
    /// Where a key is, or else belongs.
    fn place_of(&self, key: Key) -> Result<usize, usize> {
        self.0.binary_search_by_key(&key, |(key, _)| *key)
    }

    fn of_file(&self, file: (u64, u64)) -> &[(Key, Option<Box<Link>>)] {
        let first = Key::first_of(file);
        let rest = &self.0[self.0.partition_point(|(key, _)| *key < first)..];
        &rest[..rest.partition_point(|(key, _)| key.file() == first.file())]
    }
}

/// Names an end. Those of one pipe are neighbours.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    inode: u64,
    /// The kernel's have 32 bits.
    device: u32,
    number: u32,
}

impl Key {
    fn first_of((device, inode): (u64, u64)) -> Key {
        Key { inode, device: device.try_into().unwrap_or(u32::MAX), number: 0 }
    }

    fn file(self) -> (u64, u64) {
        (self.device.into(), self.inode)
    }
}

/// What a relay that has begun does with its end of a pipe.
#[derive(Clone, Debug)]
pub(crate) enum Link {
    /// At the object's home, it writes what comes from all who [write there](super::succession).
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
    pub(crate) fn new(past: Past) -> Carried {
        Carried(Arc::new(Shared { ends: Mutex::default(), past }))
    }

    /// Notes an end. One of what cannot be told has no file that anybody asks for.
    pub(crate) fn note(&self, fd: &OwnedFd) -> CarriedEnd {
        let file = fstat(fd).map_or((0, 0), |stat| (stat.st_dev, stat.st_ino));
        let mut all = lock(&self.0.ends);
        let mut key = all.of_file(file).last().map_or(Key::first_of(file), |(key, _)| *key);
        let place = loop {
            match all.place_of(key) {
                Ok(_) => key.number = key.number.wrapping_add(1),
                Err(place) => break place,
            }
        };
        rows::make_room(&mut all.0);
        all.0.insert(place, (key, None));
        CarriedEnd { all: self.clone(), key }
    }

    /// How many pipes of a node are relayed.
    pub(crate) fn count_of(&self, home: NodeId) -> usize {
        self.files_with(|link| link.is_some_and(|it| it.object().home == home)).len()
    }

    pub(crate) fn files(&self) -> Vec<(u64, u64)> {
        self.files_with(|_| true)
    }

    pub(crate) fn has(&self, file: (u64, u64)) -> bool {
        !lock(&self.0.ends).of_file(file).is_empty()
    }

    /// What each end of a pipe is for; `None` of one whose relay has not begun.
    pub(crate) fn links(&self, file: (u64, u64)) -> Vec<Option<Link>> {
        lock(&self.0.ends).of_file(file).iter().map(|(_, link)| link.as_deref().cloned()).collect()
    }

    /// What the relays of an object do here.
    pub(crate) fn of(&self, object: ObjectId) -> Vec<Link> {
        let all = lock(&self.0.ends);
        let links = all.0.iter().filter_map(|(_, link)| link.as_deref());
        links.filter(|link| link.object() == object).cloned().collect()
    }

    /// The write end of the pipe that an object is read into.
    pub(super) fn intake(&self, object: ObjectId) -> Option<Arc<OwnedFd>> {
        self.of(object).into_iter().find_map(|link| match link {
            Link::Intake(_, pipe) => pipe.upgrade(),
            _ => None,
        })
    }

    /// The pipes that relays of an object have an end of.
    pub(super) fn linked(&self, object: ObjectId) -> Vec<(u64, u64)> {
        self.files_with(|link| link.is_some_and(|it| it.object() == object))
    }

    fn files_with(&self, is_wanted: impl Fn(Option<&Link>) -> bool) -> Vec<(u64, u64)> {
        let all = lock(&self.0.ends);
        let wanted = all.0.iter().filter(|(_, link)| is_wanted(link.as_deref()));
        let mut files: Vec<(u64, u64)> = wanted.map(|(key, _)| key.file()).collect();
        files.dedup();
        files
    }
}

impl CarriedEnd {
    /// Device and inode.
    pub(crate) fn file(&self) -> (u64, u64) {
        self.key.file()
    }

    /// Its relay begins.
    pub(crate) fn link(&self, link: Link) {
        let mut all = lock(&self.all.0.ends);
        if let Ok(place) = all.place_of(self.key) {
            all.0[place].1 = Some(Box::new(link));
        }
    }
}

impl Drop for CarriedEnd {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0.ends);
        if let Ok(place) = all.place_of(self.key) {
            all.0.remove(place);
        }
        if all.of_file(self.file()).is_empty() {
            self.all.0.past.note(self.file());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pipe::pipe;

    #[test]
    fn ends_are_found_in_whatever_order_they_come_and_go() {
        let pipes = [(); 3].map(|()| pipe().unwrap());
        let carried = Carried::new(Past::default());
        let [last, first, middle, again] = [2, 0, 1, 0].map(|at: usize| carried.note(&pipes[at].0));
        let object = ObjectId { home: NodeId(1), serial: 7 };
        drop(first);
        middle.link(Link::Inlet(object));
        assert_eq!(carried.linked(object), [middle.file()]);
        assert_eq!([&last, &middle, &again].map(|end| carried.links(end.file()).len()), [1; 3]);
    }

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
