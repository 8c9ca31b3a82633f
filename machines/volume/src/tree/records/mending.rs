//! After a loss of records all that is left gets a name: else one bad byte could cost a directory, with everything below it.

use super::{Inode, Restoring, lower_path};
use alloc::{collections::BTreeSet, format, vec::Vec};
use dunix_ids::Ino;
use dunix_wire::files::{Attr, Kind, Time};

impl Restoring {
    /// Makes up the inodes that names or `objects` tell of, for root alone. What has no name comes into a new directory of the root, whose name is
    /// returned then.
    pub fn mend(&mut self, objects: impl Iterator<Item = Ino>, now: Time) -> Option<Vec<u8>> {
        self.inodes
            .entry(Ino::ROOT.0)
            .or_insert_with(|| Inode::lower(Ino::ROOT, Default::default()));
        // Whatever is in a directory of the lower got its number after that.
        for dir in self.names.keys().copied().collect::<Vec<_>>() {
            if !self.inodes.contains_key(&dir) {
                let lower = self.place_of(dir).map(|place| Inode::lower(Ino(dir), place));
                self.inodes.insert(
                    dir,
                    lower.unwrap_or_else(|| Inode::bare(Ino(dir), Kind::Directory, now)),
                );
            }
        }
        for ino in objects {
            self.note_number(ino);
            let file =
                self.inodes.entry(ino.0).or_insert_with(|| Inode::bare(ino, Kind::File, now));
            // What is lost may have told of its copy, or of its first name.
            file.is_object = true;
            file.attr.iter_mut().for_each(|attr| attr.nlink = attr.nlink.max(1));
        }
        let named = self.names.values().flat_map(|names| names.values().flatten());
        let named: BTreeSet<Ino> = named.copied().chain([Ino::ROOT]).collect();
        let orphans =
            self.inodes.values().filter(|it| !named.contains(&it.ino) && !it.is_nameless());
        let orphans: Vec<_> =
            orphans.map(|it| (format!("#{}", it.ino.0).into_bytes(), Some(it.ino))).collect();
        if orphans.is_empty() {
            return None;
        }
        self.highest += 1;
        let (found, name) = (Ino(self.highest), format!("lost+found.{}", now.secs).into_bytes());
        self.inodes.insert(found.0, Inode::bare(found, Kind::Directory, now));
        self.names.insert(found.0, orphans.into_iter().collect());
        self.names.entry(Ino::ROOT.0).or_default().insert(name.clone(), Some(found));
        Some(name)
    }

    /// Where the lower has a directory, if it was listed there.
    fn place_of(&self, dir: u64) -> Option<(Vec<u8>, Vec<u8>)> {
        self.numbers.get(&dir)?;
        self.names.iter().find_map(|(parent, names)| {
            let (name, _) = names.iter().find(|(_, ino)| **ino == Some(Ino(dir)))?;
            Some((lower_path(self.inodes.get(parent)?.lower.as_ref()?), name.clone()))
        })
    }
}

impl Inode {
    /// A directory as the lower has it.
    fn lower(ino: Ino, place: (Vec<u8>, Vec<u8>)) -> Inode {
        let (target, xattrs) = Default::default();
        Inode {
            ino,
            kind: Kind::Directory,
            lower: Some(place),
            is_object: false,
            attr: None,
            target,
            xattrs,
        }
    }

    fn bare(ino: Ino, kind: Kind, now: Time) -> Inode {
        let attr = Attr {
            ino,
            kind,
            mode: if kind == Kind::Directory { 0o700 } else { 0o600 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 0,
            blocks: 0,
            atime: now,
            mtime: now,
            ctime: now,
            xattrs: false,
        };
        let (target, xattrs) = Default::default();
        Inode { ino, kind, lower: None, is_object: true, attr: Some(attr), target, xattrs }
    }
}
