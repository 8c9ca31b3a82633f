//! What processes tell the fabric's file systems, with calls that every file system has.

use core::ffi::CStr;

/// Asked for with fgetxattr(2): the file is about to be mapped with `MAP_SHARED` for writing (mmap(2)). Its file
/// system has what is written there seen by others, for as long as the file is open for writing here. Others say that
/// there is no such attribute. From then on the kernel is told when other nodes make the file longer; the asker looks at its size
/// afterwards, for what they did before.
pub const MAPS: &CStr = c"system.dunix.maps";

/// As [`MAPS`], of a directory that is about to be watched, or has something that is (inotify(7)): its file system has the kernel
/// here report what other nodes do in it.
pub const WATCHES: &CStr = c"system.dunix.watches";

/// As [`MAPS`], of a file: it has this attribute if it lies in a directory that is [watched](WATCHES) at some node.
pub const WATCHED: &CStr = c"system.dunix.watched";

/// As [`MAPS`], of a directory: its path from the root of its file system, whatever other nodes have renamed. For the daemon alone, who is in no
/// chroot(2).
pub const PATH: &CStr = c"system.dunix.path";

/// As [`MAPS`], with the number of the caller's descriptor behind it: the kernel has given that a lease (fcntl(2), `F_SETLEASE`) which writers
/// break. The file system has those of other nodes break it, too; it answers `EAGAIN` if one of them has the file open already.
pub const READ_LEASE: &[u8] = b"system.dunix.read-lease.";

/// As [`READ_LEASE`], of a lease that readers break as well.
pub const WRITE_LEASE: &[u8] = b"system.dunix.write-lease.";

/// What the names begin with under which files are made that are to have none (`O_TMPFILE` of open(2)): the fabric's file systems know what is
/// meant. On others such a name is one, and has to be taken away.
pub const NAMELESS: &[u8] = b".dunix-nameless-";

/// As [`MAPS`], of a file that was made [without a name](NAMELESS): the caller is about to give it one, by a call of mknod(2) for a plain file
/// with [`NAMED_MODE`], because kernels link nothing that has no name.
pub const NAMED: &CStr = c"system.dunix.named";

/// See [`NAMED`].
pub const NAMED_MODE: u32 = 0o7001;

/// The one name in the porch, which is what a node's kernel takes for the root of the tree or a volume. It leads to the real root, and that is
/// what guests have mounted.
pub const ROOT: &str = ".dunix-root";

/// A request of ioctl(2) without an argument: what the calling thread writes by this description goes to the file's end, until it says
/// [`AS_OPENED`]. Of `RWF_APPEND` FUSE tells nothing but the offset at which its kernel believes the end to be.
pub const AT_END: u32 = 0xd701;

/// As [`AT_END`], for `RWF_NOAPPEND`: it goes to its offset in spite of `O_APPEND`.
pub const AT_OFFSET: u32 = 0xd702;

/// See [`AT_END`]. Its result is 1 if [`APPENDED`] leads anywhere.
pub const AS_OPENED: u32 = 0xd700;

/// An offset for `SEEK_DATA` of lseek(2), at which no file has any: it leads to the end of the description's last append, once, if the kernel
/// has taken that to be elsewhere; else `ENXIO`.
pub const APPENDED: u64 = i64::MAX.cast_unsigned() - 0xd703;

/// Once in so many times who is led there looks at the file's size, so that the kernel knows better. While others go on appending that is in vain,
/// and costs a question and a recall. A prime: files that are written in turn all have theirs.
pub const APPENDS_PER_LOOK: u64 = 7;

/// In the upper 16 bits of a directory's `st_blocks`: the kernel keeps these attributes while other nodes change the entries. Who is to be told
/// times, size or links has it ask (`AT_STATX_FORCE_SYNC`); that answer is true, also if it has this again.
pub const OLD_TIMES: u64 = 0x7d17 << 48;

/// A directory's own `st_blocks`, if that has [`OLD_TIMES`].
#[must_use]
pub fn without_old_times(blocks: u64) -> Option<u64> {
    Some(blocks ^ OLD_TIMES).filter(|own| own >> 48 == 0)
}

/// Whether a write with these flags of pwritev2(2) appends. `is_opened_so`: its description has `O_APPEND`.
#[must_use]
pub fn appends(flags: u64, is_opened_so: impl FnOnce() -> bool) -> bool {
    aim_of(flags).map_or_else(is_opened_so, |aim| aim == AT_END)
}

/// The request that has to come before pwritev2(2) with these flags, if any.
#[must_use]
pub fn aim_of(flags: u64) -> Option<u32> {
    const RWF_APPEND: u64 = 0x10;
    const RWF_NOAPPEND: u64 = 0x20;
    match flags & (RWF_APPEND | RWF_NOAPPEND) {
        RWF_APPEND => Some(AT_END),
        RWF_NOAPPEND => Some(AT_OFFSET),
        _ => None,
    }
}

/// Whether a path leads below a folder of which a kernel has only the names of its own node. The folder itself does not count: most
/// systems have a link to it (`/run/shm`).
#[must_use]
pub fn may_be_far(path: &[u8]) -> bool {
    let rest = path.strip_prefix(b"/dev/shm").or_else(|| path.strip_prefix(b"/dev/pts"));
    matches!(rest, Some([b'/', _, ..]))
}

/// Among the flags of inotify_add_watch(2).
pub const IN_DONT_FOLLOW: u64 = 0x0200_0000;

/// The directory that a path's last name lies in, as a path: what becomes of a file is reported by way of it.
#[must_use]
pub fn folder_of(path: &[u8]) -> &[u8] {
    let is_slash = |byte: &u8| *byte == b'/';
    let name_end = path.iter().rposition(|byte| !is_slash(byte)).map_or(0, |last| last + 1);
    match path[..name_end].iter().rposition(is_slash) {
        Some(slash) => &path[..slash.max(1)],
        None => b".",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_lies_in_a_folder() {
        let folders: [(&[u8], &[u8]); 7] = [
            (b"a", b"."),
            (b"a/", b"."),
            (b"a/b//", b"a"),
            (b"/a", b"/"),
            (b"/a/b", b"/a"),
            (b"/", b"."),
            (b"", b"."),
        ];
        for (path, folder) in folders {
            assert_eq!(folder_of(path), folder);
        }
    }
}
