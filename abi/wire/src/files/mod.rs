//! Messages about the tree: requests to the authority of a volume, its answers, and its recalls of
//! what nodes may have cached.
//!
//! Every message is a small header, encoded by `postcard`, and a payload: file data, a link's target
//! or an attribute's value, which is the rest of the body and never copied into the header.
//!
//! Owns: the types and the checks that need nothing but the message. Refuses: names that no
//! directory can have ([`Name::check`]), bodies of another shape. Invariant: a header is never
//! longer than [`HEADER_BYTES_MAX`], a payload never longer than [`PAYLOAD_BYTES_MAX`].

mod delegation;
mod naming;
mod news;
mod prefetch;
mod rights;
mod straight;
mod succession;

pub use crate::Errno;
pub use delegation::*;
pub use news::*;
pub use prefetch::*;
pub use rights::*;
pub use straight::*;
pub use succession::*;

use crate::{
    Malformed,
    quotas::{Quota, QuotaChange},
};
use alloc::vec::Vec;
use dunix_ids::{Ino, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// The most bytes of file data in one message.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The most bytes of one encoded header; a page of directory entries is the longest.
pub const HEADER_BYTES_MAX: usize = 512 << 10;
/// The longest name in a directory, in bytes (`NAME_MAX`).
pub const NAME_BYTES_MAX: usize = 255;
/// The longest target of a symbolic link, in bytes (`PATH_MAX` less its NUL).
pub const TARGET_BYTES_MAX: usize = 4095;
/// The longest value of an extended attribute, in bytes (`XATTR_SIZE_MAX`).
pub const XATTR_BYTES_MAX: usize = 64 << 10;

/// The extended attribute that has the list by which access to a file is judged (acl(5)).
pub const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
/// The one of a directory that has the list which new files there begin with.
pub const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// Whether an extended attribute is a list of access.
#[must_use]
pub fn is_acl(name: &[u8]) -> bool {
    name == ACCESS_ACL || name == DEFAULT_ACL
}

/// A name that a peer claims to be an entry of a directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name(pub Vec<u8>);

impl core::fmt::Debug for Name {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

impl Name {
    /// Returns the name if a directory can have it.
    ///
    /// # Errors
    /// ENAMETOOLONG above [`NAME_BYTES_MAX`]; EINVAL if it is empty, `.`, `..` or contains `/` or NUL.
    pub fn check(&self) -> Result<&[u8], Errno> {
        let name = self.0.as_slice();
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        let dots = name.is_empty() || name == b"." || name == b"..";
        if dots || name.iter().any(|&byte| byte == b'/' || byte == 0) {
            return Err(Errno::EINVAL);
        }
        Ok(name)
    }

    /// Returns the name if an extended attribute can have it (xattr(7)).
    ///
    /// # Errors
    /// ERANGE if it is empty or above [`NAME_BYTES_MAX`]; EINVAL if it contains NUL.
    pub fn of_attribute(&self) -> Result<&[u8], Errno> {
        if !(1..=NAME_BYTES_MAX).contains(&self.0.len()) {
            return Err(Errno::ERANGE);
        }
        if self.0.contains(&0) { Err(Errno::EINVAL) } else { Ok(&self.0) }
    }
}

/// A part of the names that a directory can have: those are lent and recalled together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NamePart(pub u16);

impl NamePart {
    /// The part that a name belongs to: its FNV-1a hash, folded. Few names of a directory share one.
    #[must_use]
    pub fn of(name: &[u8]) -> NamePart {
        let hash = name.iter().fold(0x811c_9dc5_u32, |hash, &byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
        let [a, b, c, d] = hash.to_le_bytes();
        NamePart(u16::from_le_bytes([a ^ c, b ^ d]))
    }
}

/// What an inode is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "inode(7) describes them")]
pub enum Kind {
    File,
    Directory,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

impl Kind {
    /// Returns the kind in the `S_IFMT` bits of a mode.
    #[must_use]
    pub const fn of_mode(mode: u32) -> Option<Kind> {
        Some(match mode & 0o170_000 {
            0o100_000 => Kind::File,
            0o040_000 => Kind::Directory,
            0o120_000 => Kind::Symlink,
            0o010_000 => Kind::Fifo,
            0o140_000 => Kind::Socket,
            0o020_000 => Kind::CharDevice,
            0o060_000 => Kind::BlockDevice,
            _ => return None,
        })
    }
}

/// A point in time since 1970, before it if `secs` is negative.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Time {
    /// Whole seconds, rounded down.
    pub secs: i64,
    /// Nanoseconds on top, below 10^9.
    pub nanos: u32,
}

/// What `stat` shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attr {
    /// The inode, the same on every node.
    pub ino: Ino,
    /// What it is.
    pub kind: Kind,
    /// Permission, set-id and sticky bits (07777).
    pub mode: u32,
    /// Names of a file; subdirectories and two of a directory, or 1 if its file system does not count them.
    pub nlink: u32,
    /// Owner, as guests see it.
    pub uid: u32,
    /// Group, as guests see it.
    pub gid: u32,
    /// Device number of a device node.
    pub rdev: u32,
    /// Bytes.
    pub size: u64,
    /// Allocated units of 512 bytes.
    pub blocks: u64,
    /// Last access.
    pub atime: Time,
    /// Last change of the data.
    pub mtime: Time,
    /// Last change of data or attributes.
    pub ctime: Time,
    /// Whether there are extended attributes.
    pub xattrs: bool,
}

/// On whose behalf something is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Caller {
    /// Its file-system uid.
    pub uid: u32,
    /// Its file-system gid.
    pub gid: u32,
    /// What its new files do not allow, where their directory does not say that (umask(2)).
    pub umask: u32,
}

/// A time to set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SetTime {
    /// The authority's present time.
    Now,
    /// The given time.
    At(Time),
}

/// The attributes to change; the others stay.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "as in Attr")]
pub struct SetAttr {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<SetTime>,
    pub mtime: Option<SetTime>,
}

/// How a file is to be opened.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct OpenMode {
    /// The data may be read.
    pub read: bool,
    /// The data may be changed.
    pub write: bool,
    /// The data are thrown away.
    pub truncate: bool,
    /// A file that exists already is refused (`O_EXCL`; of [`FileRequest::Create`]).
    pub exclusive: bool,
}

impl OpenMode {
    /// `O_RDONLY`.
    pub const READ: OpenMode =
        OpenMode { read: true, write: false, truncate: false, exclusive: false };

    /// Whether it only reads what is there.
    #[must_use]
    pub fn only_reads(self) -> bool {
        self.read && !self.write && !self.truncate
    }
}

/// How a name is moved (renameat2(2)).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replaces what has the new name.
    Replace,
    /// Refuses if something has the new name.
    NoReplace,
    /// Exchanges the two.
    Exchange,
}

/// Asks the authority for something. Each answer's kind is named beside it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the system calls of the same names describe the fields")]
pub enum FileRequest {
    /// [`FileReply::Entry`] or [`FileReply::Absent`].
    Lookup { parent: Ino, name: Name },
    /// [`FileReply::Attr`].
    Getattr { ino: Ino },
    /// [`FileReply::Attr`].
    Setattr { ino: Ino, set: SetAttr, by: By },
    /// [`FileReply::Bytes`].
    Readlink { ino: Ino },
    /// [`FileReply::Entry`]. `mode` has the kind.
    Mknod { parent: Ino, name: Name, mode: u32, rdev: u32, caller: Caller },
    /// [`FileReply::Entry`].
    Mkdir { parent: Ino, name: Name, mode: u32, caller: Caller },
    /// [`FileReply::Entry`]. The payload is the target.
    Symlink { parent: Ino, name: Name, caller: Caller },
    /// [`FileReply::Entry`]. `is_first`: no kernel has judged whether the asker may link it, so `EPERM` if the file has a name.
    Link { ino: Ino, parent: Ino, name: Name, is_first: bool },
    /// [`FileReply::Done`].
    Unlink { parent: Ino, name: Name, by: By },
    /// [`FileReply::Done`].
    Rmdir { parent: Ino, name: Name, by: By },
    /// [`FileReply::Done`].
    Rename { parent: Ino, name: Name, new_parent: Ino, new_name: Name, mode: RenameMode, by: By },
    /// [`FileReply::Opened`].
    Open { ino: Ino, open: OpenMode },
    /// [`FileReply::Created`]. Without a name if that is empty, until it is [given](FileRequest::Link) one.
    Create { parent: Ino, name: Name, mode: u32, open: OpenMode, caller: Caller },
    /// [`FileReply::Bytes`]; fewer than `size` only at the end of the file.
    Read { ino: Ino, offset: u64, size: u32 },
    /// [`FileReply::Written`]. The payload is the data. `append`: at the end, whatever `offset`
    /// says. `from_cache`: dirty pages of a mapping, which the writer's kernel holds locked.
    /// `unprivileged`: set-id bits go, the writer lacks CAP_FSETID.
    Write { ino: Ino, offset: u64, append: bool, from_cache: bool, unprivileged: bool },
    /// [`FileReply::Done`].
    Fsync { ino: Ino, data_only: bool },
    /// [`FileReply::Done`]. `mode` as in fallocate(2).
    Fallocate { ino: Ino, offset: u64, length: u64, mode: i32 },
    /// [`FileReply::Offset`]. `hole`: SEEK_HOLE, else SEEK_DATA.
    Lseek { ino: Ino, offset: u64, hole: bool },
    /// [`FileReply::Written`].
    CopyRange { from: Ino, from_offset: u64, to: Ino, to_offset: u64, length: u64 },
    /// [`FileReply::Entries`]: those after the cookie `after`, about `size` bytes of them.
    Readdir { ino: Ino, after: u64, size: u32 },
    /// [`FileReply::Statfs`].
    Statfs,
    /// [`FileReply::Done`] when all changes that the authority knows of are on its disk (syncfs(2)).
    Syncfs,
    /// [`FileReply::Bytes`], none. The asker's node is about to map the file with `MAP_SHARED` for writing, as long as it has
    /// the file open for that: what is written there is to be fetched before others look.
    Map { ino: Ino },
    /// [`FileReply::Bytes`], none. Processes of the asker's node watch a directory (inotify(7)): it gets [`FileNotice::News`]. Of what is no
    /// directory it hears nothing.
    Watch { ino: Ino },
    /// [`FileReply::Done`]. The payload is the value; `flags` as in setxattr(2).
    Setxattr { ino: Ino, name: Name, flags: i32, by: By },
    /// [`FileReply::Bytes`].
    Getxattr { ino: Ino, name: Name },
    /// [`FileReply::Bytes`]: names, each ended by NUL.
    Listxattr { ino: Ino },
    /// [`FileReply::Done`].
    Removexattr { ino: Ino, name: Name, by: By },
    /// [`FileReply::Bytes`], none. The asker's kernel has given a lease of the file: others' opens are to [break](FileCall::Break) it.
    /// `EAGAIN` if another node has the file open in a way that does.
    Lease { ino: Ino, lease: FileLease },
    /// As [`FileRequest::Getattr`], of a directory. The lease need not be recalled when only entries change, and with them times, size and links.
    Rights { ino: Ino },
}

/// What a node's kernel has given of a file (fcntl(2), "Leases").
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileLease {
    /// Readers break it, too (`F_WRLCK`).
    pub is_exclusive: bool,
    /// Later ones of the node have greater numbers.
    pub serial: u64,
}

/// An open of a file, or a change of its size, as leases see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opening {
    /// The file.
    pub ino: Ino,
    /// It breaks every lease; else only exclusive ones.
    pub writes: bool,
}

impl FileRequest {
    /// Whether it may take a name from an inode, which is not among [its own](FileRequest::inodes).
    #[must_use]
    pub fn takes_name(&self) -> bool {
        matches!(
            self,
            FileRequest::Unlink { .. } | FileRequest::Rmdir { .. } | FileRequest::Rename { .. }
        )
    }

    /// On whose behalf it makes an inode, if it does.
    #[must_use]
    pub fn maker(&self) -> Option<Caller> {
        match *self {
            FileRequest::Mknod { caller, .. }
            | FileRequest::Mkdir { caller, .. }
            | FileRequest::Symlink { caller, .. }
            | FileRequest::Create { caller, .. } => Some(caller),
            _ => None,
        }
    }

    /// What it is to the leases of a file, if it can break any.
    #[must_use]
    pub fn opening(&self) -> Option<Opening> {
        match *self {
            FileRequest::Open { ino, open } => {
                Some(Opening { ino, writes: open.write || open.truncate })
            }
            FileRequest::Setattr { ino, set, .. } => {
                set.size.map(|_| Opening { ino, writes: true })
            }
            _ => None,
        }
    }

    /// The inodes that it is about.
    pub fn inodes(&self) -> impl Iterator<Item = Ino> + Clone + use<> {
        let inodes = match *self {
            FileRequest::Lookup { parent, .. }
            | FileRequest::Mknod { parent, .. }
            | FileRequest::Mkdir { parent, .. }
            | FileRequest::Symlink { parent, .. }
            | FileRequest::Unlink { parent, .. }
            | FileRequest::Rmdir { parent, .. }
            | FileRequest::Create { parent, .. } => [Some(parent), None],
            FileRequest::Getattr { ino }
            | FileRequest::Rights { ino }
            | FileRequest::Setattr { ino, .. }
            | FileRequest::Readlink { ino }
            | FileRequest::Open { ino, .. }
            | FileRequest::Read { ino, .. }
            | FileRequest::Write { ino, .. }
            | FileRequest::Fsync { ino, .. }
            | FileRequest::Fallocate { ino, .. }
            | FileRequest::Lseek { ino, .. }
            | FileRequest::Readdir { ino, .. }
            | FileRequest::Map { ino }
            | FileRequest::Watch { ino }
            | FileRequest::Lease { ino, .. }
            | FileRequest::Setxattr { ino, .. }
            | FileRequest::Getxattr { ino, .. }
            | FileRequest::Listxattr { ino }
            | FileRequest::Removexattr { ino, .. } => [Some(ino), None],
            FileRequest::Link { ino, parent, .. } => [Some(ino), Some(parent)],
            FileRequest::Rename { parent, new_parent, .. } => [Some(parent), Some(new_parent)],
            FileRequest::CopyRange { from, to, .. } => [Some(from), Some(to)],
            FileRequest::Statfs | FileRequest::Syncfs => [None, None],
        };
        inodes.into_iter().flatten()
    }
}

/// One entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dirent {
    /// The inode.
    pub ino: Ino,
    /// Where to go on after this entry; never changes while the entry exists.
    pub cookie: u64,
    /// What it is.
    pub kind: Kind,
    /// The name; `.` and `..` are among them.
    pub name: Name,
}

/// The sizes of a volume, in units of `block_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "statvfs(3) describes them")]
pub struct Statfs {
    pub blocks: u64,
    pub blocks_free: u64,
    pub blocks_available: u64,
    pub files: u64,
    pub files_free: u64,
    pub block_bytes: u32,
}

/// What a node may keep without asking again, until it is recalled.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// The attributes.
    pub attr: bool,
    /// That the name leads to this inode.
    pub entry: bool,
}

/// What the authority answers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FileReply {
    /// It is done.
    Done,
    /// A name's inode.
    Entry(Attr, Lease),
    /// As [`FileReply::Entry`], of a directory that was just made. The node has it to itself until it is recalled, with
    /// all that it makes below; [`DELEGATED_INODES`] numbers for that begin with `numbers`.
    Delegated {
        /// Its attributes; `ctime` is the authority's present time.
        attr: Attr,
        /// What the node may keep of them.
        lease: Lease,
        /// The first number.
        numbers: Ino,
    },
    /// No inode has the name. Whether the node may keep that.
    Absent {
        /// As in [`Lease::entry`].
        lease: bool,
    },
    /// Attributes.
    Attr(Attr, Lease),
    /// The file is open under this number. `cached`: the node may keep its pages, also beyond
    /// the file's closing, until they are recalled.
    Opened {
        /// The number, unique for the authority's life.
        handle: u64,
        /// Whether pages may be kept.
        cached: bool,
    },
    /// The file was made if it did not exist, and is open.
    Created {
        /// Its attributes.
        attr: Attr,
        /// What the node may keep of them.
        lease: Lease,
        /// As in [`FileReply::Opened`].
        handle: u64,
        /// As in [`FileReply::Opened`].
        cached: bool,
    },
    /// The payload is the answer.
    Bytes,
    /// So many bytes were written.
    Written(u32),
    /// An offset in the file.
    Offset(u64),
    /// Entries of a directory; none at its end.
    Entries {
        /// In the order of their cookies.
        entries: Vec<Dirent>,
        /// Whether there were no more after them.
        end: bool,
        /// Whether they may be kept: [`Recall::Listing`] follows any change but the node's own, or in the tree the time of change tells.
        lease: bool,
    },
    /// The volume's sizes.
    Statfs(Statfs),
    /// The volume's quotas.
    Quotas(Vec<Quota>),
    /// One for each of the first guesses: for the others there was no time, or no room.
    Fetched(Vec<Fetched>),
    /// As [`FileReply::Delegated`], of a directory that was there.
    Handed {
        /// Its own, and then all of each directory that is handed over, after that one's own.
        entries: Vec<HandedEntry>,
        /// The first number.
        numbers: Ino,
    },
    /// The asker is to [read it by itself](FileCall::Straight).
    There(Whereabouts),
    /// In place of [`FileReply::Written`]: an append has not begun at its request's offset.
    Appended {
        /// How many were written.
        bytes: u32,
        /// The offset behind them.
        end: u64,
    },
}

impl FileReply {
    /// The opens that the asker has by it.
    #[must_use]
    pub fn handles(&self) -> Vec<u64> {
        match self {
            FileReply::Opened { handle, .. } | FileReply::Created { handle, .. } => {
                [*handle].into()
            }
            FileReply::Fetched(all) => all.iter().filter_map(Fetched::handle).collect(),
            _ => Vec::new(),
        }
    }
}

/// The header of an answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileAnswer {
    /// The answer proper.
    pub result: Result<FileReply, Errno>,
    /// The asker drops its own pages of this inode before it passes the answer on, or if that brings some, soon after.
    pub drop_pages: Option<Ino>,
    /// The asker has taken a name from this file, which it may have open for nobody: it closes that. Or it has opened this file, which has
    /// none: it closes that with its user, for no recall would.
    pub unnamed: Option<Ino>,
    /// To another node: the authority's present time, by which that node dates what it does by itself.
    pub now: Option<Time>,
    /// To another node, if the authority has looked.
    pub room: Option<Room>,
    /// To another node: it would do well to [claim](FileCall::ClaimDirectory) this.
    pub offer: Option<Offer>,
    /// All inodes that have lost or changed a name by it, if the authority says that.
    pub displaced: Option<Vec<Ino>>,
    /// To another node: the attributes of what it has changed, or opened by its first guess, as far as they are lent to it.
    pub after: Vec<Attr>,
    /// To another node: what the numbers in it stand for, if a next authority would not know.
    pub seen: Vec<Sighting>,
    /// To another node: the file that it has created is empty, and its own as if it had [claimed](FileCall::Claim) it.
    pub is_claimed: bool,
}

impl FileAnswer {
    /// An answer that says nothing else.
    #[must_use]
    pub fn of(result: Result<FileReply, Errno>) -> FileAnswer {
        FileAnswer {
            result,
            drop_pages: None,
            unnamed: None,
            now: None,
            room: None,
            offer: None,
            displaced: None,
            after: Vec::new(),
            seen: Vec::new(),
            is_claimed: false,
        }
    }
}

/// Whether a volume takes for certain what nodes make and write by themselves within the next moments.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Room {
    /// It does.
    Ample {
        /// But not for these users, who are near their quotas.
        but: Vec<u32>,
        /// How long it would take others to fill it, at the least; milliseconds.
        for_ms: u16,
    },
    /// Each change is to be asked for, so that its maker is the one to hear `ENOSPC` or `EDQUOT`.
    Short,
}

/// What a node has to forget before the authority acknowledges somebody's change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Recall {
    /// That a file which it has [mapped](FileRequest::Map) ends before so many bytes. It waits for no page: none is filled until this is acknowledged.
    End(Ino, u64),
    /// Attributes and pages of the inode. Dirty pages of shared mappings are written first.
    Pages(Ino),
    /// Attributes of the inode.
    Attr(Ino),
    /// What a part of the names in the directory lead to, or that they lead nowhere.
    Names(Ino, NamePart),
    /// The listing of the directory, though the time of its last change may be the same.
    Listing(Ino),
    /// The directory or the file that the node had to itself: it tells all [`Change`]s there first.
    Delegation(Ino),
    /// As [`Recall::Names`], of all parts.
    AllNames(Ino),
    /// As [`Recall::Pages`], if it has filled some that it is to [drop soon](FileAnswer::drop_pages) anyway.
    Fleeting(Ino),
}

/// Names a change that must not be made twice: its node asks again if the authority ended before it had answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Once {
    /// Unique at its node, and greater than those of earlier changes.
    pub number: u64,
    /// All below have their answers.
    pub answered: u64,
}

/// A call on the files' topic. The answer to `Recall`, `Reclaim`, `ReclaimOwn`, `Recover`, `Resigned` and `Resume` is an empty body, to `Inherit` a [`Heritage`], to the others a [`FileAnswer`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FileCall {
    /// From a node to the authority.
    Ask(FileRequest),
    /// The same of what must not be done twice.
    Change(Once, FileRequest),
    /// From a node to the authority: what it did by itself, in order, and perhaps a question for when that is known.
    /// At most [`CHANGES_MAX`]. The answer is as to `Ask`; without a question, [`FileReply::Done`]. The first change has the given number, each
    /// further one and the question the next.
    Changes(Once, Vec<Change>, Option<FileRequest>),
    /// From a node to the authority: it wants a file to itself, until that is [recalled](Recall::Delegation) or the handle is closed.
    /// The answer is [`FileReply::Attr`]; `EBUSY` if others use the file.
    Claim(OwnFile),
    /// From a node to the authority: perhaps a change of a quota. The answer is [`FileReply::Quotas`].
    Quotas(Option<QuotaChange>),
    /// From the authority to a node; at most [`RECALLS_MAX`].
    Recall(Vec<Recall>),
    /// From a node to the authority, after they had lost each other; at most [`RECLAIMS_MAX`].
    Reclaim(Vec<Reclaim>),
    /// From a node to an authority that has forgotten everything.
    ReclaimOwn(Vec<OwnDirectory>, Vec<OwnFile>),
    /// From an authority that has forgotten everything to a node: answered when the node has reclaimed all that it has.
    Recover,
    /// From the authority to a node that has a [lease](FileRequest::Lease): its holders are told of another node's open. The answer is
    /// [`FileReply::Done`] if nothing is in the way of that any more, else `EAGAIN`.
    Break(Opening),
    /// From the authority to a node that has a file open for reading, which somebody is about to change. The answer is `ETXTBSY` if it is the
    /// program of a process there, else [`FileReply::Done`].
    Runs(Ino),
    /// From a node to the authority; at most [`GUESSES_MAX`], the likeliest first. The answer is [`FileReply::Fetched`].
    Prefetch(Vec<Guess>),
    /// From a node to the authority: it wants a directory to itself, until that is [recalled](Recall::Delegation) or
    /// [returned](FileNotice::Returned). The answer is [`FileReply::Handed`]; `EBUSY` if others use it.
    ClaimDirectory(Offer),
    /// From the successor of a directory's authority to a node: what do its numbers after this one stand for? It asks nothing until `Resume`.
    Inherit(Ino),
    /// From that successor, when all nodes have [reclaimed](FileCall::Recover) what they have.
    Resume,
    /// From a node that has the directory, too, to the authority. The answer is [`FileReply::There`], or that to the read.
    Straight(StraightRead),
    /// From a directory's authority to a node: it has answered its last call, and gets a successor. Of these files it has lost writes of that node.
    Resigned(Vec<Ino>),
}

/// The most recalls in one call.
pub const RECALLS_MAX: usize = 64;
/// The most reclaims in one call.
pub const RECLAIMS_MAX: usize = 4096;

/// A one-way message on the files' topic.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FileNotice {
    /// From the authority to a node that [watches](FileRequest::Watch) the directory.
    News(News),
    /// To the authority: the node's processes watch nothing any more.
    Unwatch,
    /// To the authority in this life: the node's kernel has cached nothing that an earlier one has told it.
    Forgotten(NodeId),
    /// These handles are closed.
    Release(Vec<u64>),
    /// To the authority: the node has closed a file, of which this was its last lease.
    Unleased(Ino, FileLease),
    /// To the authority: the node has told all about the directory with these [numbers](OwnDirectory::numbers), and has it no more.
    Returned(Ino),
    /// To the authority: the node is behind with [news](FileNotice::News). What makes more is to wait for so many microseconds.
    Behind(u16),
}

/// Encodes a header and appends its payload.
#[must_use]
pub fn pack<T: Serialize>(header: &T, payload: &[u8]) -> Vec<u8> {
    let mut body = crate::encode(header);
    body.extend_from_slice(payload);
    body
}

/// Adds the volume that a body is about, on the volumes' topic.
#[must_use]
pub fn address(mut body: Vec<u8>, volume: VolumeId) -> Vec<u8> {
    body.extend_from_slice(&volume.0.to_le_bytes());
    body
}

/// Splits a body on the volumes' topic into the length of what is said and the volume that it is about.
///
/// # Errors
/// [`Malformed`] if it is too short.
pub fn addressee(body: &[u8]) -> Result<(usize, VolumeId), Malformed> {
    let (said, volume) = body.split_last_chunk().ok_or(Malformed)?;
    Ok((said.len(), VolumeId(u16::from_le_bytes(*volume))))
}

/// Splits a body into its header and the offset of its payload.
///
/// # Errors
/// [`Malformed`] if there is no such header or either part is too long.
pub fn unpack<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<(T, usize), Malformed> {
    let (header, payload) = crate::decode_start(body)?;
    let at = body.len() - payload.len();
    if at > HEADER_BYTES_MAX || payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Malformed);
    }
    Ok((header, at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_payload_follows_its_header() {
        let call = FileCall::Ask(FileRequest::Write {
            ino: Ino(7),
            offset: 3,
            append: false,
            from_cache: true,
            unprivileged: false,
        });
        let body = pack(&call, b"data");
        let (back, at) = unpack::<FileCall>(&body).expect("our own encoding");
        assert_eq!((back, &body[at..]), (call, &b"data"[..]));
    }

    #[test]
    fn names_that_no_directory_has_are_refused() {
        for (name, errno) in [
            (vec![], Errno::EINVAL),
            (b".".to_vec(), Errno::EINVAL),
            (b"..".to_vec(), Errno::EINVAL),
            (b"a/b".to_vec(), Errno::EINVAL),
            (b"a\0".to_vec(), Errno::EINVAL),
            (vec![b'x'; 256], Errno::ENAMETOOLONG),
        ] {
            assert_eq!(Name(name).check(), Err(errno));
        }
        assert_eq!(Name(vec![b'x'; 255]).check().map(<[u8]>::len), Ok(255));
        assert_eq!(Name(b"...".to_vec()).check(), Ok(&b"..."[..]));
    }

    #[test]
    fn a_long_payload_is_malformed() {
        let body = pack(&FileCall::Ask(FileRequest::Statfs), &vec![0; PAYLOAD_BYTES_MAX + 1]);
        assert!(unpack::<FileCall>(&body).is_err());
    }
}
