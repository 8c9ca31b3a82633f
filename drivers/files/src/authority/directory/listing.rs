//! Listings: a name's cookie is its hash, so that who lists it in pieces misses nothing.
//!
//! Invariant: only that of a folder is lent of whose every change the authority [hears](super::outsiders).

use super::{Ask, Outcome, Store, Verdict, store::Listed};
use dunix_ids::Ino;
use dunix_volume::listings::fills_last_page;
use dunix_wire::files::{Dirent, Errno, FileReply, HEADER_BYTES_MAX, Kind, NAME_BYTES_MAX, Name};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Of so many directories the listing is kept. Beyond, the one that was begun longest ago is read anew if it is continued.
const LISTINGS_MAX: usize = 256;
const COOKIE_SELF: u64 = 1;
const COOKIE_PARENT: u64 = 2;
/// What an entry takes in a message beside its name, at most.
const DIRENT_BYTES: usize = 32;

#[derive(Default)]
pub(super) struct Listings {
    all: HashMap<Ino, Listing>,
    order: VecDeque<Ino>,
}

struct Listing {
    /// By cookie.
    entries: BTreeMap<u64, Entry>,
    lease: bool,
}

struct Entry {
    name: Vec<u8>,
    ino: Ino,
    kind: Kind,
}

/// The same at each node that may serve the volume, and a positive `off_t`.
fn cookie_of(name: &[u8]) -> u64 {
    (BuildHasherDefault::<DefaultHasher>::default().hash_one(name) >> 2) + COOKIE_PARENT + 1
}

impl Listings {
    /// Takes over what a directory has now.
    fn renew(&mut self, dir: Ino, entries: Vec<Entry>, lease: bool) {
        let mut listing = BTreeMap::<u64, Entry>::new();
        for entry in entries {
            // Names can be made to have one hash.
            let cookie = (cookie_of(&entry.name)..).find(|cookie| !listing.contains_key(cookie));
            listing.extend(cookie.zip(Some(entry)));
        }
        let lease = lease && !fills_last_page(listing.values().map(|entry| entry.name.len()));
        self.all.insert(dir, Listing { entries: listing, lease });
        self.order.retain(|listed| *listed != dir);
        self.order.push_back(dir);
        if self.order.len() > LISTINGS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.all.remove(&oldest);
        }
    }
}

impl<S: Store> Ask<'_, S> {
    pub(super) fn readdir(self, ino: Ino, after: u64, size: u32) -> Verdict {
        let size = usize::try_from(size).unwrap_or(usize::MAX).min(HEADER_BYTES_MAX / 2);
        let _names = self.directory.using_names();
        let is_known = self.directory.state().listings.all.contains_key(&ino);
        if after == 0 || !is_known {
            self.list(ino)?;
        }
        let state = self.directory.state();
        let dots =
            [(COOKIE_SELF, &b"."[..], ino), (COOKIE_PARENT, b"..", state.places.parent(ino))];
        let dots = dots.map(|(cookie, name, ino)| (cookie, name, ino, Kind::Directory));
        let listing = state.listings.all.get(&ino);
        let lease = listing.is_some_and(|listing| listing.lease);
        let listing = listing.into_iter().flat_map(|listing| {
            let rest = listing.entries.range(after.saturating_add(1)..);
            rest.map(|(cookie, entry)| (*cookie, &entry.name[..], entry.ino, entry.kind))
        });
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (cookie, name, ino, kind) in dots.into_iter().filter(|dot| dot.0 > after).chain(listing)
        {
            bytes += DIRENT_BYTES + name.len();
            if bytes > size {
                return Ok(Outcome::of(FileReply::Entries { entries, end: false, lease }));
            }
            entries.push(Dirent { ino, cookie, kind, name: Name(name.to_vec()) });
        }
        Ok(Outcome::of(FileReply::Entries { entries, end: true, lease }))
    }

    /// Looks what a directory has.
    fn list(self, ino: Ino) -> Result<(), Errno> {
        let is_removed = self.directory.state().places.path(ino).is_err();
        if is_removed {
            self.directory.state().listings.renew(ino, Vec::new(), false);
            return Ok(());
        }
        let store = &self.directory.store;
        let folder = match self.directory.folder(ino) {
            // Another one has its name: what it had last is all that is known.
            Err(Errno::ESTALE)
                if let Some(last) = self.directory.state().listings.all.get_mut(&ino) =>
            {
                last.lease = false;
                return Ok(());
            }
            folder => folder?,
        };
        if S::IS_STEADY {
            self.directory.state().holders.listed(ino, self.from);
        }
        let heard = self.directory.state().marks.heard(ino);
        let found = store.list(&folder)?;
        let mut state = self.directory.state();
        let mut entries = Vec::with_capacity(found.len());
        for Listed { name, id, kind } in found {
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(&b'/') {
                tracing::debug!(name = %name.escape_ascii(), "no name for Linux, and not listed");
                continue;
            }
            let child = state.saw(id, kind, (ino, &name))?;
            entries.push(Entry { name, ino: child, kind });
        }
        // Nodes may get this in the place of a later one, when its recall is over.
        let lease = heard.is_some() && state.marks.heard(ino) == heard;
        state.listings.renew(ino, entries, lease);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(names: &[&str]) -> Vec<Entry> {
        let entry =
            |name: &&str| Entry { name: name.as_bytes().into(), ino: Ino(9), kind: Kind::File };
        names.iter().map(entry).collect()
    }

    #[test]
    fn a_name_keeps_its_cookie_while_others_come_and_go() {
        let mut listings = Listings::default();
        let listed = |listings: &Listings| -> Vec<(u64, String)> {
            let all = listings.all[&Ino::ROOT].entries.iter();
            all.map(|(at, entry)| (*at, String::from_utf8_lossy(&entry.name).into_owned()))
                .collect()
        };
        listings.renew(Ino::ROOT, entries(&["a", "b", "c"]), false);
        let mut before = listed(&listings);
        for dir in 2..LISTINGS_MAX as u64 + 3 {
            listings.renew(Ino(dir), Vec::new(), false);
        }
        assert_eq!((listings.all.len(), listings.order.len()), (LISTINGS_MAX, LISTINGS_MAX));
        listings.renew(Ino::ROOT, entries(&["new", "c", "a"]), false);
        let mut after = listed(&listings);
        before.retain(|(_, name)| name != "b");
        after.retain(|(_, name)| name != "new");
        assert_eq!((after.len(), after), (2, before));
    }
}
