//! Which number stands for which file of a directory of the host, and by which name the file is found there.
//!
//! A file gets its number when it is first seen, and is known by the last name that it was seen by. Renaming a directory
//! changes one entry, however much lies below it. The number is the one that the file has at the host, so that it is the same
//! when the volume comes back; but if another file had that one before, it is one of [`FRESH_FIRST`] and more.
//!
//! Owns: numbers, names, what hard links have in common ([`HostId`]). Refuses: descriptors and the host's answers; what is
//! found by a path may be another file meanwhile, which the driver sees by its [`HostId`]. Invariants: a number never stands
//! for two files, a file that exists has one number.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use dunix_ids::{Ino, VolumeId};
use dunix_wire::files::{self, Errno, Kind, Sighting, Time};

/// The most files of a volume that have been seen and not removed; a further one is ENFILE.
pub const FILES_MAX: usize = 1 << 24;
/// Nothing lies deeper: a path of that many names is longer than any that the host takes.
const DEPTH_MAX: usize = 4096;

/// The first of the numbers that no file has at the host: file systems count from below.
const FRESH_FIRST: u64 = 1 << 47;
/// No authority has counted so far.
const FRESH_MAX: u64 = FRESH_FIRST + (1 << 46);
/// Of so many times 64 neighbouring numbers it is remembered which were given. With more, all others get fresh ones.
const GIVEN_MAX: usize = 1 << 22;

/// Device and inode at the host.
pub type HostId = (u64, u64);
/// A folder and a name there.
type Name = (Ino, Arc<[u8]>);

/// The files of one directory of the host.
#[derive(Debug)]
pub struct Places {
    volume: VolumeId,
    given: Given,
    next_fresh: u64,
    files: BTreeMap<Ino, Place>,
    ids: BTreeMap<HostId, Ino>,
    /// The file that was last seen by a name, while it is known by that.
    named: BTreeMap<Name, Ino>,
    /// What is [inherited](Places::inherit) and not [proven](Places::prove), and when it had its name.
    alleged: BTreeMap<Ino, Time>,
}

#[derive(Debug)]
struct Place {
    id: HostId,
    kind: Kind,
    /// [`Sighting::birth`].
    birth: u64,
    /// `None`: it has lost the one that was known.
    name: Option<Name>,
}

impl Places {
    /// Knows the directory itself, as [`Ino::ROOT`].
    #[must_use]
    pub fn new(volume: VolumeId, root: HostId) -> Places {
        let place = Place { id: root, kind: Kind::Directory, birth: 0, name: None };
        let files = BTreeMap::from([(Ino::ROOT, place)]);
        let mut given = Given::default();
        given.take(Ino::ROOT.0);
        let ids = BTreeMap::from([(root, Ino::ROOT)]);
        let (named, alleged) = (BTreeMap::new(), BTreeMap::new());
        Places { volume, given, next_fresh: FRESH_FIRST, files, ids, named, alleged }
    }

    /// A file was seen under a name. Returns its number.
    ///
    /// # Errors
    /// ENFILE with too many; EIO if the directory itself is said to be something else.
    pub fn saw(&mut self, id: HostId, kind: Kind, dir: Ino, name: &[u8]) -> Result<Ino, Errno> {
        let ino = self.saw_nameless(id, kind)?;
        if ino != Ino::ROOT && !self.is_known_by(ino, dir, name) {
            self.rename(ino, Some((dir, Arc::from(name))));
        }
        Ok(ino)
    }

    fn is_known_by(&self, ino: Ino, dir: Ino, name: &[u8]) -> bool {
        let known = self.files.get(&ino).and_then(|place| place.name.as_ref());
        known.is_some_and(|(of, is)| *of == dir && **is == *name)
    }

    fn rename(&mut self, ino: Ino, name: Option<Name>) {
        let Some(place) = self.files.get_mut(&ino) else { return };
        if let Some(former) = core::mem::replace(&mut place.name, name.clone())
            && self.named.get(&former) == Some(&ino)
        {
            self.named.remove(&former);
        }
        self.named.extend(name.map(|name| (name, ino)));
    }

    /// Returns the file that was last seen by a name.
    #[must_use]
    pub fn named(&self, dir: Ino, name: &[u8]) -> Option<Ino> {
        self.named.get(&(dir, Arc::from(name))).copied()
    }

    /// As [`Places::saw`], of a file that has no name, or whose name does not matter.
    ///
    /// # Errors
    /// The same.
    pub fn saw_nameless(&mut self, id: HostId, kind: Kind) -> Result<Ino, Errno> {
        if let Some(&known) = self.ids.get(&id)
            && self.files.get(&known).is_some_and(|place| place.kind == kind)
        {
            return Ok(known);
        }
        if self.ino_of(id) == Some(Ino::ROOT) {
            return Err(Errno::EIO);
        }
        if self.files.len() >= FILES_MAX {
            return Err(Errno::ENFILE);
        }
        let ino = self.number(id);
        // The host has given the number of a file that is gone to another one.
        if let Some(gone) = self.ids.insert(id, ino) {
            self.gone(gone);
        }
        self.files.insert(ino, Place { id, kind, birth: 0, name: None });
        Ok(ino)
    }

    fn number(&mut self, (_, at_host): HostId) -> Ino {
        if (1..FRESH_FIRST).contains(&at_host) && self.given.take(at_host) {
            return self.volume.ino(at_host);
        }
        self.next_fresh += 1;
        self.volume.ino(self.next_fresh - 1)
    }

    /// What a next authority has to know of a number.
    #[must_use]
    pub fn sighting(&self, ino: Ino, at: Time) -> Option<Sighting> {
        let place = self.files.get(&ino).filter(|_| ino != Ino::ROOT)?;
        let Place { id: (device, at_host), kind, birth, .. } = *place;
        // Other machines number devices otherwise; and kernels keep a link's target for good, so it must be the very same.
        let is_certain = device == self.device() && (kind != Kind::Symlink || birth != 0);
        let name = place.name.as_ref().filter(|_| is_certain);
        let name = name.map(|(dir, name)| (*dir, files::Name(name.to_vec())));
        Some(Sighting { ino, kind, at_host, birth, name, at })
    }

    /// Takes a node's word for a number of an earlier authority, before any is given here; no other file will get it. Of two numbers for one
    /// inode of the host the later one counts, which is the greater, and so of two names.
    pub fn inherit(&mut self, sighting: &Sighting) {
        let Sighting { ino, kind, at_host, birth, at, .. } = *sighting;
        let number = ino.0.wrapping_sub(self.volume.ino(0).0);
        if (FRESH_FIRST..FRESH_MAX).contains(&number) {
            self.next_fresh = self.next_fresh.max(number + 1);
        } else if number != at_host || !(Ino::ROOT.0 + 1..FRESH_FIRST).contains(&number) {
            return;
        }
        self.given.take(at_host);
        let Some((dir, name)) = &sighting.name else { return };
        let Ok(name) = name.check() else { return };
        let id = (self.device(), at_host);
        let rival = self.ino_of(id);
        let is_earlier =
            |rival: Ino| self.alleged.get(&rival).is_some_and(|was| (rival, *was) < (ino, at));
        let is_free = rival == Some(ino) || !self.files.contains_key(&ino);
        if !is_free || !rival.is_none_or(is_earlier) || self.files.len() >= FILES_MAX {
            return;
        }
        if let Some(rival) = rival {
            self.gone(rival);
        }
        self.ids.insert(id, ino);
        self.files.insert(ino, Place { id, kind, birth, name: None });
        self.alleged.insert(ino, at);
        self.rename(ino, Some((*dir, Arc::from(name))));
    }

    /// Whether there is only a node's word for what a number stands for.
    #[must_use]
    pub fn is_alleged(&self, ino: Ino) -> bool {
        self.alleged.contains_key(&ino)
    }

    /// Whether that is so of any.
    #[must_use]
    pub fn has_alleged(&self) -> bool {
        !self.alleged.is_empty()
    }

    /// The host has such a file. An inherited number stands for it from now on, or for none if it was another's.
    pub fn prove(&mut self, id: HostId, kind: Kind, birth: u64) {
        let Some(ino) = self.ino_of(id) else { return };
        if self.alleged.remove(&ino).is_some() && !self.stands_for(ino, (id, kind, birth)) {
            self.gone(ino);
        }
    }

    /// Whether a number is that of such a file, as far as [births](Sighting::birth) are known.
    #[must_use]
    pub fn stands_for(&self, ino: Ino, (id, kind, birth): (HostId, Kind, u64)) -> bool {
        self.files.get(&ino).is_some_and(|place| {
            (place.id, place.kind) == (id, kind)
                && (place.birth == birth || place.birth.min(birth) == 0)
        })
    }

    /// Notes a file's [birth](Sighting::birth).
    pub fn born(&mut self, ino: Ino, birth: u64) {
        self.files.entry(ino).and_modify(|place| place.birth = birth);
    }

    /// The device of the directory itself.
    #[must_use]
    pub fn device(&self) -> u64 {
        self.files.get(&Ino::ROOT).map_or(0, |root| root.id.0)
    }

    /// Returns the numbers of all files.
    pub fn all(&self) -> impl Iterator<Item = Ino> {
        self.files.keys().copied()
    }

    /// Returns the number of a file that has been seen.
    #[must_use]
    pub fn ino_of(&self, id: HostId) -> Option<Ino> {
        self.ids.get(&id).copied()
    }

    /// Returns what is known of a file.
    ///
    /// # Errors
    /// ESTALE if it is gone.
    pub fn file(&self, ino: Ino) -> Result<(HostId, Kind), Errno> {
        let place = self.files.get(&ino).ok_or(Errno::ESTALE)?;
        Ok((place.id, place.kind))
    }

    /// Returns the folder that has a directory.
    #[must_use]
    pub fn parent(&self, ino: Ino) -> Ino {
        let place = self.files.get(&ino);
        place.and_then(|place| place.name.as_ref()).map_or(Ino::ROOT, |(dir, _)| *dir)
    }

    /// Returns the path of a file, relative to the directory; `.` for that itself.
    ///
    /// # Errors
    /// ESTALE if it, or a folder above it, is gone or has no known name.
    pub fn path(&self, ino: Ino) -> Result<Vec<u8>, Errno> {
        let mut names = Vec::new();
        let mut at = ino;
        while at != Ino::ROOT {
            let place = self.files.get(&at).ok_or(Errno::ESTALE)?;
            let (dir, name) = place.name.as_ref().ok_or(Errno::ESTALE)?;
            names.push(&name[..]);
            if names.len() > DEPTH_MAX {
                return Err(Errno::ENAMETOOLONG);
            }
            at = *dir;
        }
        if names.is_empty() {
            names.push(b".");
        }
        names.reverse();
        Ok(names.join(&b'/'))
    }

    /// A name no longer leads to a file.
    pub fn lost_name(&mut self, ino: Ino, dir: Ino, name: &[u8]) {
        if self.is_known_by(ino, dir, name) {
            self.rename(ino, None);
        }
    }

    /// The file is no more: its number at the host may become another's.
    pub fn gone(&mut self, ino: Ino) {
        self.alleged.remove(&ino);
        self.rename(ino, None);
        if let Some(place) = self.files.remove(&ino)
            && self.ids.get(&place.id) == Some(&ino)
        {
            self.ids.remove(&place.id);
        }
    }

    /// Panics if the table contradicts itself.
    pub fn check_invariants(&self) {
        assert_eq!(self.files.len(), self.ids.len(), "a file has one number");
        let is_its = |((dir, name), ino): (&Name, &Ino)| self.is_known_by(*ino, *dir, name);
        assert!(self.named.iter().all(is_its), "a name of nothing");
        assert!(self.alleged.keys().all(|ino| self.files.contains_key(ino)), "nothing is alleged");
        for (id, ino) in &self.ids {
            assert_eq!(self.files.get(ino).map(|place| place.id), Some(*id), "a number of nothing");
        }
    }
}

/// Numbers of the host that files have or had: a bit for each, in words of 64.
#[derive(Debug, Default)]
struct Given(BTreeMap<u64, u64>);

impl Given {
    /// Gives a number away; `false` if it was, or that could not be remembered.
    fn take(&mut self, number: u64) -> bool {
        let (word, bit) = (number / 64, 1 << (number % 64));
        if self.0.len() >= GIVEN_MAX && !self.0.contains_key(&word) {
            return false;
        }
        let word = self.0.entry(word).or_default();
        let is_free = *word & bit == 0;
        *word |= bit;
        is_free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Kind = Kind::Directory;

    fn places() -> Places {
        Places::new(VolumeId(3), (1, 2))
    }

    #[test]
    fn what_lies_in_a_renamed_directory_is_found_there() {
        let mut places = places();
        let dir = places.saw((1, 10), DIR, Ino::ROOT, b"d").unwrap();
        let file = places.saw((1, 11), Kind::File, dir, b"f").unwrap();
        assert_eq!((dir.volume(), file.volume()), (VolumeId(3), VolumeId(3)));
        assert_eq!(places.path(file).unwrap(), b"d/f");
        assert_eq!(places.path(Ino::ROOT).unwrap(), b".");
        assert_eq!(places.saw((1, 10), DIR, Ino::ROOT, b"e"), Ok(dir));
        assert_eq!(places.path(file).unwrap(), b"e/f");
        assert_eq!((places.parent(file), places.parent(dir)), (dir, Ino::ROOT));
        places.check_invariants();
    }

    #[test]
    fn a_file_has_the_number_of_the_host_unless_another_one_had_it() {
        let mut places = places();
        let mut number = |id, name: &[u8]| places.saw(id, Kind::File, Ino::ROOT, name).unwrap();
        assert_eq!(number((1, 11), b"a"), VolumeId(3).ino(11));
        // Parts of one file system may count each for itself (subvolumes of Btrfs).
        assert_eq!(number((5, 11), b"b"), VolumeId(3).ino(FRESH_FIRST));
        assert_eq!(number((5, Ino::ROOT.0), b"c"), VolumeId(3).ino(FRESH_FIRST + 1));
        assert_eq!(number((1, u64::MAX), b"d"), VolumeId(3).ino(FRESH_FIRST + 2));
        places.check_invariants();
    }

    #[test]
    fn an_inherited_number_stands_for_its_file_or_for_none() {
        let mut former = places();
        let [removed, kept, replaced] = [11, 11, 12].map(|at_host| {
            let ino = former.saw((1, at_host), DIR, Ino::ROOT, b"d").unwrap();
            former.born(ino, 7);
            let sighting = former.sighting(ino, Time::default()).unwrap();
            former.gone(ino);
            sighting
        });
        let outside = Some((Ino::ROOT, files::Name(b"..".to_vec())));
        let lie = Sighting { name: outside, at: Time { secs: 1, nanos: 0 }, ..kept.clone() };
        let mut next = Places::new(VolumeId(3), (9, 2));
        for sighting in [&removed, &kept, &replaced, &removed, &lie] {
            next.inherit(sighting);
        }
        next.prove((9, 11), DIR, 7);
        next.prove((9, 12), DIR, 8);
        assert_eq!(next.path(kept.ino).unwrap(), b"d");
        assert_eq!([next.file(removed.ino), next.file(replaced.ino)], [Err(Errno::ESTALE); 2]);
        assert!(next.saw((9, 12), DIR, Ino::ROOT, b"e").unwrap() > kept.ino);
        next.check_invariants();
    }

    #[test]
    fn a_link_that_is_left_finds_the_file_again() {
        let mut places = places();
        let file = places.saw((1, 11), Kind::File, Ino::ROOT, b"a").unwrap();
        assert_eq!(places.saw((1, 11), Kind::File, Ino::ROOT, b"b"), Ok(file));
        places.lost_name(file, Ino::ROOT, b"a");
        assert_eq!(places.path(file).unwrap(), b"b");
        places.lost_name(file, Ino::ROOT, b"b");
        assert_eq!(places.path(file), Err(Errno::ESTALE));
        assert_eq!(places.saw((1, 11), Kind::File, Ino::ROOT, b"c"), Ok(file));
    }

    #[test]
    fn a_number_of_the_host_that_is_used_again_is_another_file() {
        let mut places = places();
        let old = places.saw((1, 11), Kind::File, Ino::ROOT, b"a").unwrap();
        places.gone(old);
        let new = places.saw((1, 11), Kind::File, Ino::ROOT, b"a").unwrap();
        assert_ne!(old, new);
        // One that went unseen shows by its kind.
        let dir = places.saw((1, 11), DIR, Ino::ROOT, b"a").unwrap();
        assert_eq!(places.file(new), Err(Errno::ESTALE));
        assert_eq!(places.file(dir), Ok(((1, 11), DIR)));
        places.check_invariants();
    }

    #[test]
    fn no_file_takes_the_place_of_the_root() {
        let mut places = places();
        assert_eq!(places.saw((1, 2), Kind::File, Ino::ROOT, b"a"), Err(Errno::EIO));
        assert_eq!(places.file(Ino::ROOT), Ok(((1, 2), DIR)));
    }
}
