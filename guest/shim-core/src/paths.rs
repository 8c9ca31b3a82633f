//! Where system calls have their paths (path_resolution(7)).

use crate::fcntl::O_NOFOLLOW;
use crate::nr;

/// Of the flags of fstatat(2) and its kin: a link at the path's end is meant itself.
pub const AT_SYMLINK_NOFOLLOW: u64 = 0x100;
/// The same: an empty path means the folder's descriptor, whatever that is.
pub const AT_EMPTY_PATH: u64 = 0x1000;
/// The kernel tells what it has of a file's status, and asks no server.
pub const AT_STATX_DONT_SYNC: u64 = 0x4000;
/// The file system is asked, whatever the kernel has.
pub const AT_STATX_FORCE_SYNC: u64 = 0x2000;
/// What would be mounted on demand is not.
pub const AT_NO_AUTOMOUNT: u64 = 0x800;
const AT_SYMLINK_FOLLOW: u64 = 0x400;

/// A path among the arguments of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// Which argument it is.
    pub at: usize,
    /// The one before it is the folder where it is looked up.
    pub has_folder: bool,
    /// The flags with which fstatat(2) would find the same, and others of the call.
    pub flags: u64,
}

impl Place {
    /// Whether a link at its end is followed.
    #[must_use]
    pub const fn follows(self) -> bool {
        self.flags & AT_SYMLINK_NOFOLLOW == 0
    }
}

/// The paths of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Paths {
    /// It does something with what is there.
    Uses(Place),
    /// It makes something there, and does not open that.
    Makes(Place),
    /// It gives what has the first the second.
    Names(Place, Place),
}

/// The paths of a call, as far as the shim looks at them.
#[must_use]
pub const fn of(number: u64, args: &[u64; 6]) -> Option<Paths> {
    const ITSELF: u64 = AT_SYMLINK_NOFOLLOW;
    Some(match number {
        nr::OPEN => Paths::Uses(plain(0, of_open(args[1]))),
        nr::OPENAT => Paths::Uses(in_folder(1, of_open(args[2]))),
        nr::CREAT | nr::STAT | nr::ACCESS | nr::CHDIR | nr::TRUNCATE | nr::EXECVE => {
            Paths::Uses(plain(0, 0))
        }
        nr::CHMOD | nr::CHOWN | nr::UTIME | nr::UTIMES => Paths::Uses(plain(0, 0)),
        nr::SETXATTR | nr::GETXATTR | nr::LISTXATTR | nr::REMOVEXATTR => Paths::Uses(plain(0, 0)),
        nr::LSTAT | nr::READLINK | nr::UNLINK | nr::RMDIR | nr::LCHOWN => {
            Paths::Uses(plain(0, ITSELF))
        }
        nr::LSETXATTR | nr::LGETXATTR | nr::LLISTXATTR | nr::LREMOVEXATTR => {
            Paths::Uses(plain(0, ITSELF))
        }
        nr::OPENAT2 | nr::FACCESSAT | nr::FCHMODAT | nr::FUTIMESAT => Paths::Uses(in_folder(1, 0)),
        nr::READLINKAT | nr::UNLINKAT => Paths::Uses(in_folder(1, ITSELF)),
        nr::STATX => Paths::Uses(in_folder(1, args[2])),
        nr::NEWFSTATAT | nr::FACCESSAT2 | nr::FCHMODAT2 | nr::UTIMENSAT => {
            Paths::Uses(in_folder(1, args[3]))
        }
        nr::FCHOWNAT | nr::EXECVEAT => Paths::Uses(in_folder(1, args[4])),
        nr::MKDIR | nr::MKNOD => Paths::Makes(plain(0, ITSELF)),
        nr::MKDIRAT | nr::MKNODAT => Paths::Makes(in_folder(1, ITSELF)),
        nr::SYMLINK => Paths::Makes(plain(1, ITSELF)),
        nr::SYMLINKAT => Paths::Makes(in_folder(2, ITSELF)),
        nr::RENAME | nr::LINK => Paths::Names(plain(0, ITSELF), plain(1, ITSELF)),
        nr::RENAMEAT | nr::RENAMEAT2 => Paths::Names(in_folder(1, ITSELF), in_folder(3, ITSELF)),
        nr::LINKAT => {
            let follows = if args[4] & AT_SYMLINK_FOLLOW == 0 { ITSELF } else { 0 };
            Paths::Names(in_folder(1, args[4] & AT_EMPTY_PATH | follows), in_folder(3, ITSELF))
        }
        _ => return None,
    })
}

const fn plain(at: usize, flags: u64) -> Place {
    Place { at, has_folder: false, flags }
}

const fn in_folder(at: usize, flags: u64) -> Place {
    Place { at, has_folder: true, flags }
}

const fn of_open(flags: u64) -> u64 {
    if flags & O_NOFOLLOW == 0 { 0 } else { AT_SYMLINK_NOFOLLOW }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_call_has_its_own_way_to_say_that_a_link_is_followed() {
        let follows = |number, args| match of(number, &args) {
            Some(Paths::Uses(place) | Paths::Names(place, _)) => Some(place.follows()),
            _ => None,
        };
        assert_eq!(follows(nr::OPENAT, [0, 0, O_NOFOLLOW, 0, 0, 0]), Some(false));
        assert_eq!(follows(nr::CREAT, [0, O_NOFOLLOW, 0, 0, 0, 0]), Some(true));
        assert_eq!(follows(nr::STATX, [0, 0, 0, AT_SYMLINK_NOFOLLOW, 0, 0]), Some(true));
        assert_eq!(follows(nr::FCHMODAT, [0, 0, 0, AT_SYMLINK_NOFOLLOW, 0, 0]), Some(true));
        assert_eq!(follows(nr::FCHOWNAT, [0, 0, 0, 0, AT_SYMLINK_NOFOLLOW, 0]), Some(false));
        assert_eq!(follows(nr::LINKAT, [0; 6]), Some(false));
        assert_eq!(follows(nr::LINKAT, [0, 0, 0, 0, AT_SYMLINK_FOLLOW, 0]), Some(true));
        assert_eq!(follows(nr::READ, [0; 6]), None);
    }
}
