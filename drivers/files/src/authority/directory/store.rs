//! What a served directory is a part of: this host's file system, or a server of files.
//!
//! Refuses: who may do what, numbers of the fabric, what nodes have cached. Names are such as a directory can have, paths begin at
//! the served directory and lead neither out of it nor over links.

use crate::authority::{Effort, Fail};
use dunix_volume::HostId;
use dunix_wire::files::{Attr, Engine, Errno, Kind, RenameMode, SetAttr, Statfs, is_acl};

/// Where files are. Every method may block unless it says otherwise; errors are those of the system call that does the same.
pub(crate) trait Store: Send + Sync + 'static {
    /// A file, whatever its name is by now. One that was [opened](Store::open) has data.
    type File: Send + Sync + 'static;

    /// Whether all that happens to the files is expected to happen by way of the volume. Otherwise nodes keep nothing of what they are told.
    const IS_STEADY: bool;
    /// Whether files have lists of access (acl(5)).
    const HAS_ACLS: bool;

    /// A file's descriptor, if this very process changes it by the host's calls. Does not block.
    fn descriptor(_file: &Self::File) -> Option<std::os::fd::BorrowedFd<'_>> {
        None
    }
    /// What keeps it coherent with other mounts of the directory, if anything is known to.
    fn engine(&self) -> Option<Engine> {
        None
    }
    /// Finds a file by its path; `.` is the served directory.
    fn find(&self, path: &[u8]) -> Result<Self::File, Errno>;
    /// Finds a file by its name in a directory.
    fn child(&self, dir: &Self::File, name: &[u8]) -> Result<Self::File, Errno>;
    /// What the store knows a file by, and what it is.
    fn identity(&self, file: &Self::File) -> Result<(HostId, Kind), Errno>;
    /// The same, and when it was made, in nanoseconds; 0 if the store does not tell.
    fn origin(&self, file: &Self::File) -> Result<(HostId, Kind, u64), Errno> {
        self.identity(file).map(|(id, kind)| (id, kind, 0))
    }
    /// Whether a file that no known name leads to is still the one that calls act on. Some servers go by its former path, over links too.
    fn is_at_hand(&self, _file: &Self::File) -> bool {
        true
    }
    /// A file's attributes. The number is not filled in.
    fn attr(&self, file: &Self::File) -> Result<Attr, Errno>;
    /// Changes all attributes but the size.
    fn set(&self, file: &Self::File, set: SetAttr) -> Result<(), Errno>;
    /// What a directory has, but `.` and `..`.
    fn list(&self, dir: &Self::File) -> Result<Vec<Listed>, Errno>;

    /// Makes a file; it is there as it is wanted, or not at all.
    fn make(&self, at: At<'_, Self::File>, new: &New<'_>) -> Result<Self::File, Errno>;
    /// Makes a file without a name, which goes with the last who has it.
    fn make_nameless(&self, _dir: &Self::File, _new: &New<'_>) -> Result<Self::File, Errno> {
        Err(Errno::EOPNOTSUPP)
    }
    /// Gives a file another name, or its first.
    fn link(&self, file: &Self::File, at: At<'_, Self::File>) -> Result<(), Errno>;
    /// Takes a name away, of a directory or of something else.
    fn remove(&self, at: At<'_, Self::File>, is_dir: bool) -> Result<(), Errno>;
    /// Changes a name.
    fn rename(
        &self,
        from: At<'_, Self::File>,
        to: At<'_, Self::File>,
        mode: RenameMode,
    ) -> Result<(), Errno>;
    /// The target of a symbolic link.
    fn target(&self, file: &Self::File) -> Result<Vec<u8>, Errno>;

    /// The value of an extended attribute.
    fn attribute(&self, _file: &Self::File, _name: &[u8]) -> Result<Vec<u8>, Errno> {
        Err(Errno::ENODATA)
    }
    /// The names of the extended attributes that are [its own](own), each ended by NUL.
    fn attributes(&self, _file: &Self::File) -> Result<Vec<u8>, Errno> {
        Ok(Vec::new())
    }
    /// Sets one; `flags` as in setxattr(2).
    fn set_attribute(
        &self,
        _file: &Self::File,
        _name: &[u8],
        _value: &[u8],
        _flags: i32,
    ) -> Result<(), Errno> {
        Err(Errno::EOPNOTSUPP)
    }
    /// Removes one.
    fn remove_attribute(&self, _file: &Self::File, _name: &[u8]) -> Result<(), Errno> {
        Err(Errno::ENODATA)
    }

    /// Opens a file's data, a directory to make it durable.
    fn open(&self, file: &Self::File, writes: bool) -> Result<Self::File, Errno>;
    /// Reads `size` bytes, or fewer up to the end of the data.
    fn read(
        &self,
        data: &Self::File,
        offset: u64,
        size: usize,
        effort: Effort,
    ) -> Result<Vec<u8>, Fail>;
    /// Writes at an offset, or at the end. Returns how much.
    fn write(&self, data: &Self::File, offset: Option<u64>, bytes: &[u8]) -> Result<usize, Errno>;
    /// The present size of what is open, which a server may not tell.
    fn length(_data: &Self::File) -> Result<Option<u64>, Errno> {
        Ok(None)
    }
    /// Cuts the data, or adds zeros. If the store is not steady, of a file that need not be open.
    fn resize(&self, data: &Self::File, size: u64) -> Result<(), Errno>;
    /// Notes that an open file was resized by its name. Does not block.
    fn note_size(&self, _data: &Self::File, _size: u64) {}
    /// Makes what was written durable.
    fn sync(&self, data: &Self::File, data_only: bool) -> Result<(), Errno>;
    /// The same for all files, where there is a way to ask for it.
    fn sync_all(&self) -> Result<(), Errno> {
        Ok(())
    }
    /// fallocate(2).
    fn allocate(&self, _data: &Self::File, _part: (u64, u64), _mode: i32) -> Result<(), Errno> {
        Err(Errno::EOPNOTSUPP)
    }
    /// The next hole, or what is none. Without it the kernels take files for one piece.
    fn seek(&self, _data: &Self::File, _offset: u64, _hole: bool) -> Result<u64, Errno> {
        Err(Errno::ENOSYS)
    }
    /// Copies data from one file to another. Returns how much. Without it the kernels read and write.
    fn copy(
        &self,
        _from: (&Self::File, u64),
        _to: (&Self::File, u64),
        _length: usize,
    ) -> Result<usize, Errno> {
        Err(Errno::EOPNOTSUPP)
    }
    /// How large the store is, and what is free.
    fn sizes(&self) -> Result<Statfs, Errno>;
}

/// A name in a directory.
pub(crate) type At<'a, F> = (&'a F, &'a [u8]);

/// An entry of a directory.
pub(crate) struct Listed {
    pub(crate) name: Vec<u8>,
    pub(crate) id: HostId,
    pub(crate) kind: Kind,
}

/// What is to be made.
pub(crate) struct New<'a> {
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Of a symbolic link.
    pub(crate) target: &'a [u8],
}

/// Whether an extended attribute is a file's own. Others have an effect where the files are, or tell of it.
pub(crate) fn is_own<S: Store>(attribute: &[u8]) -> bool {
    attribute.starts_with(b"user.") || S::HAS_ACLS && is_acl(attribute)
}

/// Of names that each end by NUL, those of attributes that are a file's own.
pub(crate) fn own<S: Store>(attributes: &[u8]) -> Vec<u8> {
    let names = attributes.split_inclusive(|byte| *byte == 0);
    let own = names.filter(|name| name.split_last().is_some_and(|(_, name)| is_own::<S>(name)));
    own.flatten().copied().collect()
}

/// Users and groups of guests are below.
pub(super) const IDS: u32 = 1 << 16;
/// Whose the files of all others seem to be. Not `nobody`'s (65534): programs run as that one, and would have an owner's rights.
pub(super) const STRANGER: u32 = 65535;
const SET_IDS: u32 = 0o6000;

/// A mode without what would give somebody the rights of the file's owner outside of the fabric.
pub(crate) fn harmless(mode: u32, kind: Kind) -> u32 {
    if kind == Kind::Directory { mode & 0o7777 } else { mode & 0o7777 & !SET_IDS }
}
