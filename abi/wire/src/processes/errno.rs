//! Error numbers, as the guest's `errno` has them (Linux, generic numbering).

use core::fmt;
use serde::{Deserialize, Serialize};

/// A positive error number of the Linux ABI.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Errno(pub u16);

impl Errno {
    /// Not permitted.
    pub const PERM: Errno = Errno(1);
    /// No such process.
    pub const SRCH: Errno = Errno(3);
    /// Interrupted.
    pub const INTR: Errno = Errno(4);
    /// Input or output error.
    pub const IO: Errno = Errno(5);
    /// No such device or address.
    pub const NXIO: Errno = Errno(6);
    /// Bad descriptor.
    pub const BADF: Errno = Errno(9);
    /// No child processes.
    pub const CHILD: Errno = Errno(10);
    /// Try again: a table is full or nothing is there yet.
    pub const AGAIN: Errno = Errno(11);
    /// Permission denied.
    pub const ACCES: Errno = Errno(13);
    /// Busy.
    pub const BUSY: Errno = Errno(16);
    /// Invalid argument.
    pub const INVAL: Errno = Errno(22);
    /// Protocol error: a peer or a guest broke the rules.
    pub const PROTO: Errno = Errno(71);
    /// The object is on another node.
    pub const REMOTE: Errno = Errno(66);
    /// The peer's node does not answer.
    pub const HOSTUNREACH: Errno = Errno(113);
}

/// In the words of errno(3), if it is one that moves and starts meet.
impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            1 => "operation not permitted",
            2 => "no such file or directory",
            3 => "no such process",
            5 => "input/output error",
            9 => "bad file descriptor",
            11 => "resource temporarily unavailable",
            12 => "cannot allocate memory",
            13 => "permission denied",
            16 => "device or resource busy",
            22 => "invalid argument",
            23 => "too many open files in system",
            24 => "too many open files",
            28 => "no space left on device",
            36 => "file name too long",
            71 => "protocol error",
            110 => "timed out",
            113 => "no route to host",
            116 => "stale file handle",
            other => return write!(f, "errno {other}"),
        })
    }
}
