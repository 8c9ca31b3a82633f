//! Access control lists of files, as the kernel gives and takes them: acl(5), in the form of `linux/posix_acl_xattr.h`.
//!
//! Owns: what a list and the permission bits of a mode say of each other, and what a new file inherits. Refuses: who may do what: the
//! nodes' kernels decide that. Invariant: a list that says no more than a mode is none.

use alloc::vec::Vec;
use dunix_wire::files::{ACCESS_ACL, DEFAULT_ACL, Errno};

const VERSION: [u8; 4] = 2_u32.to_le_bytes();
const ENTRY_BYTES: usize = 8;
const NO_ID: u32 = u32::MAX;
/// The first byte of the entries that have an id.
const NAMING: [u8; 2] = [Tag::User as u8, Tag::Group as u8];

/// Whom an entry is about, by its number in the kernel's form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Tag {
    Owner = 0x01,
    User = 0x02,
    OwningGroup = 0x04,
    Group = 0x08,
    Mask = 0x10,
    Others = 0x20,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    tag: Tag,
    /// Read, write, execute: 4, 2, 1.
    allows: u32,
    /// Of a user or a group.
    id: u32,
}

/// Changes the users and groups that the value of an attribute names.
pub fn rename_ids(value: &mut [u8], rename: impl Fn(u32) -> u32) {
    let entries = value.get_mut(VERSION.len()..).unwrap_or_default();
    for [tag, _, _, _, id @ ..] in entries.as_chunks_mut::<ENTRY_BYTES>().0 {
        if NAMING.contains(tag) {
            *id = rename(u32::from_le_bytes(*id)).to_le_bytes();
        }
    }
}

/// Whether the value of an attribute names a user or a group of this number.
#[must_use]
pub fn names(value: &[u8], wanted: u32) -> bool {
    let (entries, _) = value.get(VERSION.len()..).unwrap_or_default().as_chunks::<ENTRY_BYTES>();
    entries
        .iter()
        .any(|[tag, _, _, _, id @ ..]| NAMING.contains(tag) && *id == wanted.to_le_bytes())
}

/// A sound list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acl(Vec<Entry>);

impl Acl {
    /// Reads the value of an attribute. An empty list is none.
    ///
    /// # Errors
    /// EINVAL: entries are missing, doubled, in disorder or unknown; EOPNOTSUPP: another version.
    pub fn parse(value: &[u8]) -> Result<Option<Acl>, Errno> {
        let (version, entries) = value.split_first_chunk().ok_or(Errno::EINVAL)?;
        if *version != VERSION {
            return Err(Errno::EOPNOTSUPP);
        }
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        if !rest.is_empty() {
            return Err(Errno::EINVAL);
        }
        let entries: Option<Vec<Entry>> = entries.iter().map(Entry::parse).collect();
        let acl = Acl(entries.ok_or(Errno::EINVAL)?);
        match acl.0.as_slice() {
            [] => Ok(None),
            _ if acl.is_sound() => Ok(Some(acl)),
            _ => Err(Errno::EINVAL),
        }
    }

    /// Returns the value of an attribute.
    #[must_use]
    pub fn to_value(&self) -> Vec<u8> {
        let entries = self.0.iter().flat_map(|entry| {
            let [tag, allows] = [entry.tag as u32, entry.allows].map(u32::to_le_bytes);
            let id = entry.id.to_le_bytes();
            [tag[0], tag[1], allows[0], allows[1], id[0], id[1], id[2], id[3]]
        });
        VERSION.into_iter().chain(entries).collect()
    }

    /// Whether it says no more than a mode can.
    #[must_use]
    pub fn is_minimal(&self) -> bool {
        self.0.len() == 3
    }

    /// The permission bits that stand for it (07777 without the upper three): the group's are the mask's, if there is one.
    #[must_use]
    pub fn mode(&self) -> u32 {
        let classes = self.0.iter().filter_map(|entry| Some(entry.allows << self.shift(entry)?));
        classes.fold(0, |mode, bits| mode | bits)
    }

    /// Gives it the permission bits of a mode (chmod(2)).
    #[must_use]
    pub fn with_mode(mut self, mode: u32) -> Acl {
        let shifts: Vec<_> = self.0.iter().map(|entry| self.shift(entry)).collect();
        for (entry, shift) in self.0.iter_mut().zip(shifts) {
            if let Some(shift) = shift {
                entry.allows = mode >> shift & 7;
            }
        }
        self
    }

    /// What a new file begins with that is made with `mode` where this is the default.
    #[must_use]
    pub fn inherited(self, mode: u32) -> Acl {
        let both = mode & self.mode();
        self.with_mode(both)
    }

    /// Where an entry's class is in a mode.
    fn shift(&self, entry: &Entry) -> Option<u32> {
        match entry.tag {
            Tag::Owner => Some(6),
            Tag::Mask => Some(3),
            Tag::OwningGroup if !self.0.iter().any(|other| other.tag == Tag::Mask) => Some(3),
            Tag::Others => Some(0),
            Tag::OwningGroup | Tag::User | Tag::Group => None,
        }
    }

    fn is_sound(&self) -> bool {
        let count = |tag| self.0.iter().filter(|entry| entry.tag == tag).count();
        let names_any = count(Tag::User) + count(Tag::Group) > 0;
        self.0.is_sorted_by_key(|entry| entry.tag)
            && [Tag::Owner, Tag::OwningGroup, Tag::Others].iter().all(|tag| count(*tag) == 1)
            && (usize::from(names_any)..=1).contains(&count(Tag::Mask))
    }
}

impl Entry {
    fn parse(&[tag, _, allows, _, ref id @ ..]: &[u8; ENTRY_BYTES]) -> Option<Entry> {
        let tags = [Tag::Owner, Tag::User, Tag::OwningGroup, Tag::Group, Tag::Mask, Tag::Others];
        let tag = tags.into_iter().find(|known| *known as u8 == tag)?;
        let is_named = matches!(tag, Tag::User | Tag::Group);
        let id = if is_named { u32::from_le_bytes(*id) } else { NO_ID };
        (allows <= 7).then_some(Entry { tag, allows: allows.into(), id })
    }
}

/// What a new file has where `default` is the directory's default list: its mode, and the lists that it begins with, by attribute.
#[must_use]
pub fn of_new_file(
    default: Option<&Acl>,
    is_dir: bool,
    mode: u32,
    umask: u32,
) -> (u32, Vec<(&'static [u8], Acl)>) {
    let Some(default) = default else { return (mode & !(umask & 0o777), Vec::new()) };
    let access = default.clone().inherited(mode);
    let mode = mode & !0o777 | access.mode();
    let own = (!access.is_minimal()).then_some((ACCESS_ACL, access));
    let handed_on = is_dir.then(|| (DEFAULT_ACL, default.clone()));
    (mode, own.into_iter().chain(handed_on).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(entries: &[(u8, u8, u32)]) -> Vec<u8> {
        let bytes = entries.iter().flat_map(|&(tag, allows, id)| {
            let [a, b, c, d] = id.to_le_bytes();
            [tag, 0, allows, 0, a, b, c, d]
        });
        VERSION.into_iter().chain(bytes).collect()
    }

    /// `u::rwx,u:1000:rw-,g::r-x,m::rwx,o::---`
    const RICH: &[(u8, u8, u32)] =
        &[(1, 7, NO_ID), (2, 6, 1000), (4, 5, NO_ID), (16, 7, NO_ID), (32, 0, NO_ID)];

    fn parse(entries: &[(u8, u8, u32)]) -> Result<Option<Acl>, Errno> {
        Acl::parse(&value(entries))
    }

    #[test]
    fn a_mask_is_what_a_mode_says_of_the_group() {
        let acl = parse(RICH).expect("sound").expect("not empty");
        assert_eq!(acl.to_value(), value(RICH));
        assert_eq!((acl.mode(), acl.is_minimal()), (0o770, false));
        let narrower = acl.with_mode(0o640);
        assert_eq!(narrower.mode(), 0o640);
        let [owner, user, group, ..] = narrower.0[..] else { panic!("entries are gone") };
        assert_eq!((owner.allows, user.allows, group.allows), (6, 6, 5));
    }

    #[test]
    fn without_a_mask_the_group_has_the_mode_s_bits() {
        let acl = parse(&[(1, 7, NO_ID), (4, 5, NO_ID), (32, 4, NO_ID)]);
        let acl = acl.expect("sound").expect("not empty");
        assert_eq!((acl.mode(), acl.is_minimal()), (0o754, true));
        assert_eq!(acl.with_mode(0o123).mode(), 0o123);
    }

    #[test]
    fn new_files_inherit_what_their_mode_allows_and_no_umask_counts() {
        let default = parse(RICH).expect("sound");
        let (mode, lists) = of_new_file(default.as_ref(), false, 0o644, 0o077);
        assert_eq!((mode, lists.len()), (0o640, 1));
        let (mode, lists) = of_new_file(default.as_ref(), true, 0o1777, 0o077);
        assert_eq!((mode, lists.len()), (0o1770, 2));
        assert_eq!(of_new_file(None, true, 0o1777, 0o027), (0o1750, Vec::new()));
    }

    #[test]
    fn what_no_file_can_have_is_refused() {
        assert_eq!(parse(&[]), Ok(None));
        for unsound in [
            &RICH[..4],                                                    // nothing for others
            &[(1, 7, 0), (2, 6, 1000), (4, 5, 0), (32, 0, 0)],             // no mask
            &[(1, 7, 0), (4, 5, 0), (2, 6, 1000), (16, 7, 0), (32, 0, 0)], // disorder
            &[(1, 7, 0), (1, 7, 0), (4, 5, 0), (32, 0, 0)],                // two owners
            &[(1, 8, 0), (4, 5, 0), (32, 0, 0)],                           // no such permission
            &[(1, 7, 0), (4, 5, 0), (3, 0, 0)],                            // nobody
        ] {
            assert_eq!(parse(unsound), Err(Errno::EINVAL), "{unsound:?}");
        }
        assert_eq!(Acl::parse(&[2, 0, 0]), Err(Errno::EINVAL));
        assert_eq!(Acl::parse(&[2, 0, 0, 0, 1]), Err(Errno::EINVAL));
        assert_eq!(Acl::parse(&[3, 0, 0, 0]), Err(Errno::EOPNOTSUPP));
    }
}
