//! What stat(2) tells of a file.

/// `S_IFREG`, for who makes one.
pub const S_IFREG: u32 = 0o100_000;
const S_IFMT: u32 = 0o170_000;
/// `STATX_BASIC_STATS`.
pub const BASIC: u64 = 0x7ff;

/// `struct stat` of x86-64, without padding.
#[repr(C)]
#[derive(Clone, Copy, Default)]
#[expect(missing_docs, reason = "stat(3type) has them")]
pub struct Stat {
    pub dev: u64,
    pub ino: u64,
    pub nlink: u64,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    reserved: u32,
    pub rdev: u64,
    pub size: u64,
    pub blksize: u64,
    pub blocks: u64,
    /// Seconds and nanoseconds, as the next two.
    pub atime: [u64; 2],
    pub mtime: [u64; 2],
    pub ctime: [u64; 2],
    unused: [u64; 3],
}

const _: () = assert!(size_of::<Stat>() == 144);

/// The types of inode(7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the man page has them")]
pub enum FileType {
    Fifo,
    CharacterDevice,
    Directory,
    BlockDevice,
    Regular,
    Link,
    Socket,
    /// What has no file, such as a timerfd.
    None,
}

impl FileType {
    /// The type in `st_mode`.
    #[must_use]
    pub fn of(mode: u32) -> FileType {
        match mode & S_IFMT {
            0o010_000 => FileType::Fifo,
            0o020_000 => FileType::CharacterDevice,
            0o040_000 => FileType::Directory,
            0o060_000 => FileType::BlockDevice,
            S_IFREG => FileType::Regular,
            0o120_000 => FileType::Link,
            0o140_000 => FileType::Socket,
            _ => FileType::None,
        }
    }
}

impl Stat {
    /// What kind of file it is.
    #[must_use]
    pub fn file_type(&self) -> FileType {
        FileType::of(self.mode)
    }

    /// Major and minor number, if it is a character device.
    #[must_use]
    pub fn character_device(&self) -> Option<[u64; 2]> {
        (self.file_type() == FileType::CharacterDevice).then(|| major_and_minor(self.rdev))
    }

    /// The number of a pseudo-terminal, if this is its slave.
    #[must_use]
    pub fn terminal_number(&self) -> Option<u32> {
        let [major, minor] = self.character_device()?;
        u32::try_from(minor).ok().filter(|_| major == u64::from(dunix_guest_abi::PTS_MAJOR))
    }

    /// The same as the words of `struct statx` (statx(2)).
    #[must_use]
    pub fn extended(&self) -> [u64; 32] {
        let pair = |[low, high]: [u64; 2]| low & 0xffff_ffff | high << 32;
        let time = |[seconds, nanos]: [u64; 2]| [seconds, nanos & 0xffff_ffff];
        let mut words = [0; 32];
        words[0] = pair([BASIC, self.blksize]);
        words[2] = pair([self.nlink, self.uid.into()]);
        words[3] = pair([self.gid.into(), (self.mode & 0xffff).into()]);
        words[4..7].copy_from_slice(&[self.ino, self.size, self.blocks]);
        words[8..10].copy_from_slice(&time(self.atime));
        words[12..14].copy_from_slice(&time(self.ctime));
        words[14..16].copy_from_slice(&time(self.mtime));
        words[16] = pair(major_and_minor(self.rdev));
        words[17] = pair(major_and_minor(self.dev));
        words
    }

    /// The reverse of [`Stat::extended`].
    #[must_use]
    pub fn of_extended(words: &[u64; 32]) -> Stat {
        let halves = |at: usize| [words[at] & 0xffff_ffff, words[at] >> 32];
        let time = |at: usize| [words[at], halves(at + 1)[0]];
        let int = |half: u64| u32::try_from(half).unwrap_or_default();
        let ([nlink, uid], [gid, mode]) = (halves(2), halves(3));
        Stat {
            dev: packed(halves(17)),
            ino: words[4],
            nlink,
            mode: int(mode & 0xffff),
            uid: int(uid),
            gid: int(gid),
            rdev: packed(halves(16)),
            size: words[5],
            blksize: halves(0)[1],
            blocks: words[6],
            atime: time(8),
            mtime: time(14),
            ctime: time(12),
            ..Stat::default()
        }
    }
}

/// makedev(3).
fn packed([major, minor]: [u64; 2]) -> u64 {
    (major & 0xfff) << 8 | (major & 0xffff_f000) << 32 | minor & 0xff | (minor & 0xffff_ff00) << 12
}

/// The parts of a device's number (makedev(3)).
fn major_and_minor(packed: u64) -> [u64; 2] {
    [packed >> 8 & 0xfff | packed >> 32 & 0xffff_f000, packed & 0xff | packed >> 12 & 0xffff_ff00]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statx_tells_the_same() {
        // The terminal 136:300 in the file system 0:24.
        let (dev, rdev, mtime) = (24, 0x10_882c, [1_700_000_000, 5]);
        let stat =
            Stat { dev, nlink: 1, mode: 0o020_620, uid: 7, gid: 5, rdev, mtime, ..Stat::default() };
        assert_eq!(stat.character_device(), Some([136, 300]));
        assert_eq!(stat.terminal_number(), Some(300));
        let words = stat.extended();
        assert_eq!(words[2..4], [7 << 32 | 1, 0o020_620 << 32 | 5]);
        assert_eq!(words[14..18], [1_700_000_000, 5, 300 << 32 | 0x88, 24 << 32]);
    }

    #[test]
    fn stat_tells_the_same() {
        let distinct: [u64; 32] = core::array::from_fn(|at| (at as u64 + 1) * 0x1001_0000_2001);
        let words = Stat::of_extended(&distinct).extended();
        for at in [2, 4, 5, 6, 8, 12, 14, 16, 17] {
            assert_eq!(words[at], distinct[at], "word {at}");
        }
        assert_eq!(words[3], distinct[3] & 0xffff_ffff_ffff);
        assert_eq!([9, 13, 15].map(|at| words[at]), [10, 14, 16].map(|number| number * 0x2001));
    }
}
