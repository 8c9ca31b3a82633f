//! The commands of fcntl(2) (`asm-generic/fcntl.h`, `linux/fcntl.h`).
#![expect(missing_docs, reason = "the man page has them")]

pub const F_DUPFD: u64 = 0;
pub const F_GETFD: u64 = 1;
pub const F_SETFD: u64 = 2;
pub const F_GETFL: u64 = 3;
pub const F_SETFL: u64 = 4;
pub const F_GETLK: u64 = 5;
pub const F_SETLK: u64 = 6;
pub const F_SETLKW: u64 = 7;
pub const F_SETOWN: u64 = 8;
pub const F_GETOWN: u64 = 9;
pub const F_SETSIG: u64 = 10;
pub const F_GETSIG: u64 = 11;
pub const F_SETOWN_EX: u64 = 15;
pub const F_GETOWN_EX: u64 = 16;
pub const F_OFD_GETLK: u64 = 36;
pub const F_OFD_SETLK: u64 = 37;
pub const F_OFD_SETLKW: u64 = 38;
pub const F_SETLEASE: u64 = 1024;
pub const F_GETLEASE: u64 = 1025;
pub const F_DUPFD_CLOEXEC: u64 = 1030;
pub const F_GETPIPE_SZ: u64 = 1032;
pub const F_GET_SEALS: u64 = 1034;

// Flags of open(2) and `F_GETFL`.
pub const O_APPEND: u64 = 0o2000;
pub const O_NONBLOCK: u64 = 0o4000;
pub const O_ASYNC: u64 = 0o20_000;
pub const O_NOFOLLOW: u64 = 0o400_000;
