//! Messages of 9P2000 and 9P2000.L: `size[4] type[1] tag[2]` and fields, all little endian (Plan 9's manual, section 5, and the file
//! `protocol.md` of diod).
//!
//! Refuses: what the fields mean. Names are bytes, as on Linux. Invariant: a field is never read beyond the message.

use dunix_wire::files::Errno;

/// Of [`TVERSION`], which comes before there are tags.
pub(super) const NO_TAG: u16 = u16::MAX;
/// No file to authenticate by.
pub(super) const NO_FID: u32 = u32::MAX;
/// `size[4] type[1] tag[2]`.
pub(super) const HEADER_BYTES: usize = 7;

pub(super) const RLERROR: u8 = 7;
pub(super) const TSTATFS: u8 = 8;
pub(super) const TLOPEN: u8 = 12;
pub(super) const TLCREATE: u8 = 14;
pub(super) const TSYMLINK: u8 = 16;
pub(super) const TMKNOD: u8 = 18;
pub(super) const TRENAME: u8 = 20;
pub(super) const TREADLINK: u8 = 22;
pub(super) const TGETATTR: u8 = 24;
pub(super) const TSETATTR: u8 = 26;
pub(super) const TXATTRWALK: u8 = 30;
pub(super) const TXATTRCREATE: u8 = 32;
pub(super) const TREADDIR: u8 = 40;
pub(super) const TFSYNC: u8 = 50;
pub(super) const TLINK: u8 = 70;
pub(super) const TMKDIR: u8 = 72;
pub(super) const TRENAMEAT: u8 = 74;
pub(super) const TUNLINKAT: u8 = 76;
pub(super) const TVERSION: u8 = 100;
pub(super) const TATTACH: u8 = 104;
pub(super) const RERROR: u8 = 107;
pub(super) const TFLUSH: u8 = 108;
pub(super) const TWALK: u8 = 110;
pub(super) const TOPEN: u8 = 112;
pub(super) const TCREATE: u8 = 114;
pub(super) const TREAD: u8 = 116;
pub(super) const TWRITE: u8 = 118;
pub(super) const TCLUNK: u8 = 120;
pub(super) const TREMOVE: u8 = 122;
pub(super) const TSTAT: u8 = 124;
pub(super) const TWSTAT: u8 = 126;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dialect {
    Linux,
    Plain,
}

impl Dialect {
    /// The better one first.
    pub(super) const ALL: [Dialect; 2] = [Dialect::Linux, Dialect::Plain];

    pub(super) fn version(self) -> &'static [u8] {
        match self {
            Dialect::Linux => b"9P2000.L",
            Dialect::Plain => b"9P2000",
        }
    }
}

/// What the words of an error mean, in which each server is free. Others are `EINVAL`, and logged.
pub(super) fn errno_of(said: &[u8]) -> Errno {
    const MEANINGS: [(&[&str], Errno); 9] = [
        (&["not exist", "not found", "no such", "unknown file"], Errno::ENOENT),
        (&["exists"], Errno::EEXIST),
        (&["not empty", "occupied"], Errno::ENOTEMPTY),
        (&["not a directory", "non-directory"], Errno::ENOTDIR),
        (&["is a directory"], Errno::EISDIR),
        (&["read only", "read-only"], Errno::EROFS),
        (&["permi", "prohibited", "not owner"], Errno::EACCES),
        (&["no space", "full"], Errno::ENOSPC),
        (&["in use", "already open"], Errno::EBUSY),
    ];
    let said = String::from_utf8_lossy(said).to_lowercase();
    match MEANINGS.iter().find(|(words, _)| words.iter().any(|word| said.contains(word))) {
        Some((_, errno)) => *errno,
        None => {
            tracing::info!(said, "a server of files refuses");
            Errno::EINVAL
        }
    }
}

/// What a server's number of an error means here. A kernel takes no answer with a number that is none, so that the asker would wait for ever;
/// and after `ENOSYS` it never asks such a thing again, whichever file it is about.
pub(super) fn errno_numbered(said: u32) -> Errno {
    /// `EHWPOISON`.
    const LAST: u16 = 133;
    match u16::try_from(said).map(Errno) {
        Ok(Errno::ENOSYS) => Errno::EOPNOTSUPP,
        Ok(errno @ Errno(1..=LAST)) => errno,
        _ => Errno::EIO,
    }
}

/// A question that is being put together. Its answer's type is one more than its own.
pub(super) struct Question {
    pub(super) kind: u8,
    bytes: Vec<u8>,
}

impl Question {
    pub(super) fn new(kind: u8) -> Question {
        Question { kind, bytes: vec![0; HEADER_BYTES] }
    }

    pub(super) fn u16(self, value: u16) -> Question {
        self.bytes(&value.to_le_bytes())
    }

    pub(super) fn u32(self, value: u32) -> Question {
        self.bytes(&value.to_le_bytes())
    }

    pub(super) fn u64(self, value: u64) -> Question {
        self.bytes(&value.to_le_bytes())
    }

    /// A name or a path, of at most 65,535 bytes.
    pub(super) fn text(self, text: &[u8]) -> Question {
        let text = &text[..text.len().min(u16::MAX.into())];
        self.u16(u16::try_from(text.len()).unwrap_or(u16::MAX)).bytes(text)
    }

    /// Data, which fit into a message.
    pub(super) fn data(self, data: &[u8]) -> Question {
        self.u32(u32::try_from(data.len()).unwrap_or(u32::MAX)).bytes(data)
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> Question {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// The whole message.
    pub(super) fn with_tag(mut self, tag: u16) -> Vec<u8> {
        let size = u32::try_from(self.bytes.len()).unwrap_or(u32::MAX);
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4] = self.kind;
        self.bytes[5..7].copy_from_slice(&tag.to_le_bytes());
        self.bytes
    }
}

/// What a server knows a file by.
#[derive(Clone, Copy)]
pub(super) struct Qid {
    pub(super) is_dir: bool,
    /// Its number: no path.
    pub(super) path: u64,
}

const QTDIR: u8 = 0x80;

/// The fields of an answer that are left. What is missing is `EIO`: the server lies.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn bytes(&mut self, count: usize) -> Result<&'a [u8], Errno> {
        let (bytes, rest) = self.0.split_at_checked(count).ok_or(Errno::EIO)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Errno> {
        self.bytes(N)?.try_into().map_err(|_| Errno::EIO)
    }

    pub(super) fn u8(&mut self) -> Result<u8, Errno> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Errno> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Errno> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Errno> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn text(&mut self) -> Result<&'a [u8], Errno> {
        let length = self.u16()?;
        self.bytes(length.into())
    }

    pub(super) fn data(&mut self) -> Result<&'a [u8], Errno> {
        let length = self.u32()?;
        self.bytes(usize::try_from(length).map_err(|_| Errno::EIO)?)
    }

    /// `type[1] version[4] path[8]`.
    pub(super) fn qid(&mut self) -> Result<Qid, Errno> {
        let (kind, _) = (self.u8()?, self.u32()?);
        Ok(Qid { is_dir: kind & QTDIR != 0, path: self.u64()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_laid_out_as_the_manual_says() {
        let walk = Question::new(TWALK).u32(1).u32(2).u16(1).text(b"ab").with_tag(0x0304);
        assert_eq!(walk, [21, 0, 0, 0, 110, 4, 3, 1, 0, 0, 0, 2, 0, 0, 0, 1, 0, 2, 0, b'a', b'b']);
    }

    #[test]
    fn fields_end_where_the_message_does() {
        let mut fields = Fields(&[2, 0, b'a', b'b', 9, 0, b'c']);
        assert_eq!(fields.text(), Ok(&b"ab"[..]));
        assert_eq!(fields.text(), Err(Errno::EIO));
        assert_eq!(Fields(&[255, 255, 255, 255, 1]).data(), Err(Errno::EIO));
    }
}
