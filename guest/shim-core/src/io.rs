//! read(2), write(2) and their eight kin, as one call with three choices: which way, from how many buffers, and where in the file.

use crate::nr;

/// Most parts of a vector (`UIO_MAXIOV`).
pub const PARTS_MAX: u64 = 1024;
/// Of pwritev2(2): it does not wait.
pub const RWF_NOWAIT: u64 = 0x8;
/// Of pwritev2(2): the bytes go to the file's end.
pub const RWF_APPEND: u64 = 0x10;
/// Of pwritev2(2): `EPIPE` comes without SIGPIPE.
pub const RWF_NOSIGNAL: u64 = 0x100;
/// Of ioctl(2): how many bytes there are to read.
pub const FIONREAD: u32 = 0x541b;
/// Of ioctl(2): sets or clears `O_NONBLOCK`.
pub const FIONBIO: u32 = 0x5421;

/// What such a call asks for. Its first argument is the descriptor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Io {
    /// Else it reads.
    pub writes: bool,
    /// Its second and third argument are a vector and the number of its parts, not a buffer and its bytes.
    pub is_vector: bool,
    /// Its fourth argument, if that says where in the file the bytes are.
    pub offset: Option<u64>,
    /// Those of preadv2(2).
    pub flags: u64,
}

impl Io {
    /// `None`: it is another call.
    #[must_use]
    pub fn of(number: u64, args: &[u64; 6]) -> Option<Io> {
        let (is_vector, offset, flags) = match number {
            nr::READ | nr::WRITE => (false, None, 0),
            nr::READV | nr::WRITEV => (true, None, 0),
            nr::PREAD64 | nr::PWRITE64 => (false, Some(args[3]), 0),
            nr::PREADV | nr::PWRITEV => (true, Some(args[3]), 0),
            nr::PREADV2 | nr::PWRITEV2 => {
                (true, Some(args[3]).filter(|at| *at != u64::MAX), args[5] & 0xffff_ffff)
            }
            _ => return None,
        };
        let writes =
            matches!(number, nr::WRITE | nr::WRITEV | nr::PWRITE64 | nr::PWRITEV | nr::PWRITEV2);
        Some(Io { writes, is_vector, offset, flags })
    }

    /// The number of the call that does the same with one buffer, and without flags.
    #[must_use]
    pub fn plain_number(self) -> u64 {
        match (self.writes, self.offset) {
            (false, None) => nr::READ,
            (true, None) => nr::WRITE,
            (false, Some(_)) => nr::PREAD64,
            (true, Some(_)) => nr::PWRITE64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_with_flags_have_an_offset_unless_it_is_minus_one() {
        let at = |number, offset| Io::of(number, &[3, 0, 1, offset, 0, 0]).unwrap();
        assert_eq!(at(nr::PWRITEV2, 7).plain_number(), nr::PWRITE64);
        assert_eq!(at(nr::PWRITEV2, u64::MAX).plain_number(), nr::WRITE);
        assert_eq!(at(nr::PREADV2, u64::MAX).plain_number(), nr::READ);
        assert_eq!(at(nr::PREADV, u64::MAX).offset, Some(u64::MAX), "the kernel's to refuse");
    }

    #[test]
    fn registers_that_a_call_does_not_use_mean_nothing() {
        let plain = Io { writes: false, is_vector: true, offset: None, flags: 0 };
        assert_eq!(Io::of(nr::READV, &[!0; 6]), Some(plain));
        assert_eq!(Io::of(nr::PWRITEV2, &[3, 0, 1, 0, 0, 1 << 32]).unwrap().flags, 0);
        assert_eq!(Io::of(nr::RECVFROM, &[0; 6]), None);
    }
}
