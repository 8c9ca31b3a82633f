//! Numbers of socket(7) and of the calls on sockets (`linux/socket.h`, `asm-generic/socket.h`).
#![expect(missing_docs, reason = "the man pages have them")]

// Options, as arguments of getsockopt(2).
pub const SOL_SOCKET: u64 = 1;
pub const SO_TYPE: u64 = 3;
pub const SO_SNDBUF: u64 = 7;
pub const SO_LINGER: u64 = 13;
pub const SO_PASSCRED: u64 = 16;
pub const SO_PEERCRED: u64 = 17;
pub const SO_RCVLOWAT: u64 = 18;
pub const SO_RCVTIMEO: u64 = 20;
pub const SO_SNDTIMEO: u64 = 21;
pub const SO_ACCEPTCONN: u64 = 30;
pub const SO_PROTOCOL: u64 = 38;
pub const SO_DOMAIN: u64 = 39;

// Values of `SO_DOMAIN`.
pub const AF_UNIX: u32 = 1;

// Values of `SO_TYPE`.
pub const SOCK_STREAM: u32 = 1;
pub const SOCK_DGRAM: u32 = 2;
pub const SOCK_SEQPACKET: u32 = 5;

// Flags of send(2) and recv(2).
pub const MSG_OOB: u64 = 1;
pub const MSG_PEEK: u64 = 2;
pub const MSG_TRUNC: u64 = 0x20;
pub const MSG_DONTWAIT: u64 = 0x40;
pub const MSG_WAITALL: u64 = 0x100;
pub const MSG_ERRQUEUE: u64 = 0x2000;
pub const MSG_NOSIGNAL: u64 = 0x4000;
pub const MSG_WAITFORONE: u64 = 0x1_0000;
pub const MSG_FASTOPEN: u64 = 0x2000_0000;

/// Bytes of `struct mmsghdr`.
pub const MESSAGE_BYTES: u64 = 64;
/// Where the kernel counts a message's bytes in it.
pub const MESSAGE_COUNT_AT: u64 = 56;
