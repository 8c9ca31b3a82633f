//! The image of a checkpointed process, or of a whole tree: a file that outlives the processes, their node and their fabric.
//!
//! ```text
//! "\x89DUNIX\r\n"  version  checksum            16 bytes
//! kind  length  checksum  checksum of the head  16 bytes, then the payload    (Description
//!                                                                              Resident
//!                                                                              Pages *) *
//!                                                                             End
//! ```
//! A process comes after its parent.
//! Numbers are little endian. The checksum of a head covers its offset in the file, too: a section that is missing,
//! doubled or elsewhere is found like one that was altered. Checksums are CRC-32 (ISO-HDLC): they find damage, not
//! forgery. Whoever may write an image decides what it says, so all of it is an allegation.
//!
//! Refuses: I/O, and what to make of a process.

use crate::processes::rehoming::ListenerImage;
use crate::processes::resident::{HeldLock, LOCKS_MAX};
use crate::processes::{ProcessRecord, Refusal};
use crate::{Malformed, processes};
use alloc::vec::Vec;
use dunix_ids::{NodeId, Pid};
use serde::{Deserialize, Serialize};

/// First bytes of an image. As in PNG: not text, and altered by whoever takes it for text.
pub const MAGIC: [u8; 8] = *b"\x89DUNIX\r\n";
/// The version of the format and of all that its sections hold; images of others are refused.
pub const VERSION: u32 = 28;
/// Bytes of the file's head, and of a section's.
pub const HEAD_BYTES: usize = 16;
/// Greatest bytes of a payload.
pub const PAYLOAD_BYTES_MAX: usize = processes::moving::IMAGE_BYTES_MAX;
/// Most bytes of memory in one section of [`Kind::Pages`].
pub const PAGES_BYTES_MAX: u64 = processes::pages::WINDOW_BYTES;
/// Bytes of an address before the memory in a section of [`Kind::Pages`].
const ADDRESS_BYTES: usize = 8;
/// Most processes of an image.
pub const PROCESSES_MAX: usize = 1024;
/// Most standard streams and files that a [`Description`] names.
pub const NAMED_MAX: usize = 16384;
/// Most listeners of an image, and most descriptors that one process has of them.
pub const LISTENERS_MAX: usize = 256;
/// Most options of one, each of which costs the daemon a call; more than are ever kept.
const SETTINGS_MAX: usize = 256;

/// What a section holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A [`Description`].
    Description = 1,
    /// A [`ResidentImage`](processes::resident::ResidentImage).
    Resident = 2,
    /// An address, and what memory holds from there on.
    Pages = 3,
    /// How many bytes of memory there were: nothing follows.
    End = 4,
}

impl Kind {
    fn of(number: u32) -> Option<Kind> {
        [Kind::Description, Kind::Resident, Kind::Pages, Kind::End]
            .into_iter()
            .find(|kind| *kind as u32 == number)
    }

    fn follows(self, last: Option<Kind>) -> bool {
        match self {
            Kind::Description => matches!(last, None | Some(Kind::Resident | Kind::Pages)),
            Kind::Resident => last == Some(Kind::Description),
            Kind::Pages | Kind::End => matches!(last, Some(Kind::Resident | Kind::Pages)),
        }
    }

    /// The section's name, for people.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Description => "description",
            Kind::Resident => "process",
            Kind::Pages => "memory",
            Kind::End => "end",
        }
    }
}

/// Whose image it is, beside what a move takes along.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    pub record: ProcessRecord,
    /// Where it ran.
    pub node: NodeId,
    /// When the image was taken, in seconds since the epoch.
    pub taken_seconds: u64,
    /// What is given by whoever restores it; at most [`NAMED_MAX`].
    pub streams: Vec<StreamImage>,
    /// Files that it has open or mapped; at most [`NAMED_MAX`].
    pub files: Vec<FileIdentity>,
    /// At most [`LISTENERS_MAX`].
    pub listeners: Vec<HeldListener>,
    /// At most [`LOCKS_MAX`].
    pub locks: Vec<DescriptionLock>,
}

/// A descriptor of a socket that listens (TCP) or has a port (UDP). Those with the same image are of one socket, in whichever process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldListener {
    pub fd: i32,
    pub cloexec: bool,
    pub image: ListenerImage,
}

impl HeldListener {
    fn is_sound(&self) -> bool {
        self.fd >= 0 && self.image.socket.settings.len() <= SETTINGS_MAX
    }
}

/// A lock that is an open file description's, not a process's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DescriptionLock {
    pub lock: HeldLock,
    /// By flock(2), not `F_OFD_SETLK`.
    pub is_whole: bool,
}

/// A descriptor that stands for standard input, output or error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamImage {
    pub fd: i32,
    /// 0, 1 or 2: which of the three it gets.
    pub stream: u8,
    pub cloexec: bool,
    /// `O_*` bits.
    pub flags: u32,
}

/// A file that the process has mapped or open.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileIdentity {
    /// As the process sees it.
    pub path: Vec<u8>,
    /// Of one that it has open, or mapped to write to it: it must be this very file. Fabrics number files each in its own way.
    pub inode: Option<u64>,
    /// Of a file that must not have been written to since.
    pub content: Option<FileContent>,
}

/// What changes with a file's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileContent {
    pub bytes: u64,
    /// Since the epoch.
    pub modified_ns: u64,
}

/// Asks the node of a process for its image.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointWish {
    pub pid: Pid,
    /// It ends once the asker has the image, without having run on.
    pub stop: bool,
    /// All that descends from it is in the image, too.
    pub with_children: bool,
}

/// How a checkpoint went.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointReport {
    pub node: NodeId,
    /// How long it stood still, in microseconds.
    pub frozen_micros: u64,
    /// Bytes of memory in the image.
    pub memory_bytes: u64,
    pub is_stopped: bool,
    /// Who is in the image besides.
    pub companions: Vec<Pid>,
}

/// What the node of a process says on a checkpoint's stream, each after its length as `u32`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CheckpointWord {
    /// The next bytes of the image.
    Image(#[serde(with = "serde_bytes")] Vec<u8>),
    /// That was the image; with [`CheckpointWish::stop`] the process waits for the asker's word.
    Whole,
    /// It runs again, or has ended as was wished. Nothing follows.
    Done(CheckpointReport),
    /// There is no image. Nothing follows.
    Refused(Refusal),
}

/// Greatest bytes of an encoded [`CheckpointWord`].
pub const WORD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 1024;
/// The asker's one word on a checkpoint's stream: the image is durable.
pub const DURABLE: u8 = 1;

/// Why bytes are no image that can be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ImageError {
    #[error("this is no image of dunix checkpoint")]
    NotAnImage,
    #[error("the image has version {found}, and this dunix knows version {known}")]
    Version { found: u32, known: u32 },
    #[error("the image is damaged at byte {offset} ({section})")]
    Damaged { offset: u64, section: &'static str },
    #[error("the image is cut off at byte {offset} ({section})")]
    Cut { offset: u64, section: &'static str },
    #[error("something follows the image at byte {offset}")]
    Trailing { offset: u64 },
}

/// Writes an image, piece by piece.
#[derive(Clone, Debug)]
pub struct ImageWriter {
    offset: u64,
    memory_bytes: u64,
}

impl ImageWriter {
    /// Begins an image; returns its first bytes.
    #[must_use]
    pub fn begin() -> (ImageWriter, Vec<u8>) {
        let mut head = MAGIC.to_vec();
        head.extend(VERSION.to_le_bytes());
        head.extend(crc32fast::hash(&head).to_le_bytes());
        (ImageWriter { offset: head.len() as u64, memory_bytes: 0 }, head)
    }

    /// The bytes of a section.
    ///
    /// # Errors
    /// [`Malformed`] above [`PAYLOAD_BYTES_MAX`].
    pub fn section(&mut self, kind: Kind, payload: &[&[u8]]) -> Result<Vec<u8>, Malformed> {
        let length: usize = payload.iter().map(|part| part.len()).sum();
        if length > PAYLOAD_BYTES_MAX {
            return Err(Malformed);
        }
        let mut checksum = crc32fast::Hasher::new();
        payload.iter().for_each(|part| checksum.update(part));
        let mut bytes = Vec::with_capacity(HEAD_BYTES + length);
        bytes.extend((kind as u32).to_le_bytes());
        bytes.extend(u32::try_from(length).map_err(|_| Malformed)?.to_le_bytes());
        bytes.extend(checksum.finalize().to_le_bytes());
        bytes.extend(head_checksum(self.offset, &bytes).to_le_bytes());
        payload.iter().for_each(|part| bytes.extend_from_slice(part));
        self.offset += bytes.len() as u64;
        Ok(bytes)
    }

    /// The bytes of a section of memory; at most [`PAGES_BYTES_MAX`].
    ///
    /// # Errors
    /// As [`ImageWriter::section`].
    pub fn pages(&mut self, address: u64, bytes: &[u8]) -> Result<Vec<u8>, Malformed> {
        self.memory_bytes += bytes.len() as u64;
        self.section(Kind::Pages, &[&address.to_le_bytes(), bytes])
    }

    /// The last bytes.
    #[must_use]
    pub fn end(mut self) -> Vec<u8> {
        let memory_bytes = self.memory_bytes.to_le_bytes();
        // It is short.
        self.section(Kind::End, &[&memory_bytes]).unwrap_or_default()
    }

    /// Bytes of memory so far.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }
}

fn head_checksum(offset: u64, head: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&offset.to_le_bytes());
    checksum.update(head);
    checksum.finalize()
}

/// A sound section of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Section {
    Description(Vec<u8>),
    Resident(Vec<u8>),
    Pages { address: u64, bytes: Vec<u8> },
    End { memory_bytes: u64 },
}

/// Takes an image apart as its bytes come. Holds no more than one section and what was fed last.
#[derive(Clone, Default, Debug)]
pub struct ImageReader {
    /// What has come and was not taken; its first byte is at `offset` in the image.
    carried: Vec<u8>,
    taken: usize,
    offset: u64,
    has_begun: bool,
    last: Option<Kind>,
    last_payload: u64,
    memory_bytes: u64,
}

impl ImageReader {
    /// Takes the next bytes. Call [`ImageReader::next_section`] until it has none before.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.carried.drain(..core::mem::take(&mut self.taken));
        self.carried.extend_from_slice(bytes);
    }

    /// The next section, if all of it has come.
    ///
    /// # Errors
    /// What is wrong with the image, and where.
    pub fn next_section(&mut self) -> Result<Option<Section>, ImageError> {
        if !self.has_begun && !self.take_head()? {
            return Ok(None);
        }
        let rest = self.rest();
        if self.last == Some(Kind::End) {
            let offset = self.offset;
            return if rest.is_empty() { Ok(None) } else { Err(ImageError::Trailing { offset }) };
        }
        let Some(head) = rest.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let [kind, length, checksum, own] = words(head);
        let damaged = |offset, section| ImageError::Damaged { offset, section };
        if own != head_checksum(self.offset, head.get(..12).unwrap_or_default()) {
            return Err(damaged(self.offset, "head of a section"));
        }
        let kind = Kind::of(kind).filter(|kind| kind.follows(self.last));
        let kind = kind.ok_or(damaged(self.offset, "head of a section"))?;
        let length = usize::try_from(length).ok().filter(|length| *length <= PAYLOAD_BYTES_MAX);
        let length = length.ok_or(damaged(self.offset, kind.name()))?;
        let Some(payload) = rest.get(HEAD_BYTES..HEAD_BYTES + length) else { return Ok(None) };
        let at = self.offset + HEAD_BYTES as u64;
        if crc32fast::hash(payload) != checksum {
            return Err(damaged(at, kind.name()));
        }
        let section = self.section_of(kind, payload).ok_or(damaged(at, kind.name()))?;
        if let Section::Pages { bytes, .. } = &section {
            self.memory_bytes += bytes.len() as u64;
        }
        (self.last, self.last_payload) = (Some(kind), at);
        self.advance(HEAD_BYTES + length);
        Ok(Some(section))
    }

    /// Nothing more comes: whether that was all.
    ///
    /// # Errors
    /// [`ImageError::Cut`]; [`ImageError::NotAnImage`] for what is shorter than any image's head.
    pub fn finish(&self) -> Result<(), ImageError> {
        let offset = self.offset + self.rest().len() as u64;
        match self.last {
            Some(Kind::End) => Ok(()),
            None if !self.has_begun && !MAGIC.starts_with(self.magic()) => {
                Err(ImageError::NotAnImage)
            }
            None => Err(ImageError::Cut { offset, section: "head" }),
            Some(last) => Err(ImageError::Cut { offset, section: last.name() }),
        }
    }

    /// Where the payload of the section begins that was taken last.
    #[must_use]
    pub fn last_payload(&self) -> u64 {
        self.last_payload
    }

    /// Whether the last section has been taken.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.last == Some(Kind::End)
    }

    fn magic(&self) -> &[u8] {
        let rest = self.rest();
        rest.get(..MAGIC.len()).unwrap_or(rest)
    }

    fn rest(&self) -> &[u8] {
        self.carried.get(self.taken..).unwrap_or_default()
    }

    fn advance(&mut self, bytes: usize) {
        self.taken += bytes;
        self.offset += bytes as u64;
    }

    /// Takes the file's head; returns whether all of it has come.
    fn take_head(&mut self) -> Result<bool, ImageError> {
        if !MAGIC.starts_with(self.magic()) {
            return Err(ImageError::NotAnImage);
        }
        let Some(head) = self.rest().first_chunk::<HEAD_BYTES>() else { return Ok(false) };
        let [_, _, version, checksum] = words(head);
        if crc32fast::hash(head.get(..12).unwrap_or_default()) != checksum {
            return Err(ImageError::Damaged { offset: 0, section: "head" });
        }
        if version != VERSION {
            return Err(ImageError::Version { found: version, known: VERSION });
        }
        self.has_begun = true;
        self.advance(HEAD_BYTES);
        Ok(true)
    }

    fn section_of(&self, kind: Kind, payload: &[u8]) -> Option<Section> {
        let number = || payload.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        match kind {
            Kind::Description => Some(Section::Description(payload.to_vec())),
            Kind::Resident => Some(Section::Resident(payload.to_vec())),
            Kind::Pages => {
                let bytes = payload.get(ADDRESS_BYTES..)?.to_vec();
                let is_sound = !bytes.is_empty() && bytes.len() as u64 <= PAGES_BYTES_MAX;
                is_sound.then_some(Section::Pages { address: number()?, bytes })
            }
            Kind::End => {
                let memory_bytes = number().filter(|_| payload.len() == ADDRESS_BYTES)?;
                (memory_bytes == self.memory_bytes).then_some(Section::End { memory_bytes })
            }
        }
    }
}

fn words(head: &[u8; HEAD_BYTES]) -> [u32; 4] {
    let (words, _) = head.as_chunks::<4>();
    let mut numbers = [0; 4];
    for (number, word) in numbers.iter_mut().zip(words) {
        *number = u32::from_le_bytes(*word);
    }
    numbers
}

/// Decodes the payload of a [`Kind::Description`] that begins there in the image.
///
/// # Errors
/// [`ImageError::Damaged`]: it is sound and makes no sense.
pub fn decode_description(payload: &[u8], offset: u64) -> Result<Description, ImageError> {
    let description: Option<Description> = crate::decode(payload).ok();
    let is_sound = |description: &Description| {
        description.streams.len() <= NAMED_MAX
            && description.files.len() <= NAMED_MAX
            && description.listeners.len() <= LISTENERS_MAX
            && description.listeners.iter().all(HeldListener::is_sound)
            && description.locks.len() <= LOCKS_MAX
            && description.locks.iter().all(|held| held.lock.is_sound())
            && description.streams.iter().all(|stream| stream.stream < 3)
    };
    let damaged = ImageError::Damaged { offset, section: Kind::Description.name() };
    description.filter(is_sound).ok_or(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    fn small_image() -> Vec<u8> {
        let (mut writer, mut image) = ImageWriter::begin();
        image.extend(writer.section(Kind::Description, &[b"who"]).unwrap());
        image.extend(writer.section(Kind::Resident, &[b"wh", b"at"]).unwrap());
        image.extend(writer.pages(0x1000, &[7; 64]).unwrap());
        image.extend(writer.pages(0x4000, &[8; 32]).unwrap());
        image.extend(writer.end());
        image
    }

    fn read(bytes: &[u8], step: usize) -> Result<Vec<Section>, ImageError> {
        let (mut reader, mut sections) = (ImageReader::default(), Vec::new());
        for part in bytes.chunks(step) {
            reader.feed(part);
            while let Some(section) = reader.next_section()? {
                sections.push(section);
            }
        }
        reader.finish().map(|()| sections)
    }

    #[test]
    fn an_image_is_read_as_written_whatever_its_pieces() {
        let image = small_image();
        let expected = [
            Section::Description(b"who".to_vec()),
            Section::Resident(b"what".to_vec()),
            Section::Pages { address: 0x1000, bytes: vec![7; 64] },
            Section::Pages { address: 0x4000, bytes: vec![8; 32] },
            Section::End { memory_bytes: 96 },
        ];
        for step in [1, 3, 16, 100, image.len()] {
            assert_eq!(read(&image, step).unwrap(), expected, "in pieces of {step}");
        }
    }

    #[test]
    fn every_truncation_is_found_and_placed() {
        let image = small_image();
        for length in 0..image.len() {
            let error = read(&image[..length], 7).unwrap_err();
            let offset = length as u64;
            core::assert_matches!(error, ImageError::Cut { offset: at, .. } if at == offset,
                "{length}: {error}");
        }
    }

    #[test]
    fn every_flipped_bit_is_found_no_later_than_its_section() {
        let image = small_image();
        for bit in 0..image.len() * 8 {
            let mut altered = image.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            match read(&altered, 13) {
                Err(ImageError::NotAnImage) => assert!(bit / 8 < MAGIC.len()),
                Err(ImageError::Damaged { offset, .. }) => {
                    assert!(offset <= (bit / 8) as u64, "bit {bit} is reported at {offset}");
                }
                other => panic!("bit {bit}: {other:?}"),
            }
        }
    }

    #[test]
    fn another_version_is_named_beside_our_own() {
        let mut image = small_image();
        image[8..12].copy_from_slice(&99_u32.to_le_bytes());
        let checksum = crc32fast::hash(&image[..12]);
        image[12..16].copy_from_slice(&checksum.to_le_bytes());
        let error = read(&image, 64).unwrap_err();
        assert_eq!(error, ImageError::Version { found: 99, known: VERSION });
    }

    #[test]
    fn sections_do_not_change_their_places() {
        let (mut writer, head) = ImageWriter::begin();
        let description = writer.section(Kind::Description, &[b"who"]).unwrap();
        let resident = writer.section(Kind::Resident, &[b"what"]).unwrap();
        let (one, other) =
            (writer.pages(0x1000, &[1; 8]).unwrap(), writer.pages(0x2000, &[2; 8]).unwrap());
        let end = writer.end();
        let image = |parts: &[&Vec<u8>]| -> Vec<u8> {
            [&head].into_iter().chain(parts.iter().copied()).flatten().copied().collect()
        };
        assert!(read(&image(&[&description, &resident, &one, &other, &end]), 99).is_ok());
        for wrong in [
            image(&[&description, &resident, &other, &one, &end]),
            image(&[&description, &resident, &one, &end]),
            image(&[&description, &resident, &one, &one, &other, &end]),
            image(&[&resident, &description, &one, &other, &end]),
        ] {
            core::assert_matches!(read(&wrong, 99), Err(ImageError::Damaged { .. }));
        }
        // A further process begins with its description.
        let (mut writer, _) = ImageWriter::begin();
        let parts = [Kind::Description, Kind::Resident, Kind::Description, Kind::Resident];
        let parts = parts.map(|kind| writer.section(kind, &[b"who"]).unwrap());
        let more = image(&[&parts[0], &parts[1], &parts[2], &parts[3], &writer.end()]);
        assert_eq!(read(&more, 99).map(|sections| sections.len()), Ok(5));
        let mut longer = image(&[&description, &resident, &one, &other, &end]);
        let offset = longer.len() as u64;
        longer.push(0);
        assert_eq!(read(&longer, 99), Err(ImageError::Trailing { offset }));
    }

    #[test]
    fn a_length_that_cannot_be_is_refused_before_its_bytes_come() {
        let (_, mut image) = ImageWriter::begin();
        let mut head = Vec::new();
        head.extend((Kind::Description as u32).to_le_bytes());
        head.extend(u32::MAX.to_le_bytes());
        head.extend(0_u32.to_le_bytes());
        head.extend(head_checksum(HEAD_BYTES as u64, &head).to_le_bytes());
        image.extend(head);
        let section = Kind::Description.name();
        assert_eq!(read(&image, 64), Err(ImageError::Damaged { offset: 16, section }));
        assert_eq!(
            ImageWriter::begin().0.section(Kind::Resident, &[&vec![0; PAYLOAD_BYTES_MAX + 1]]),
            Err(Malformed)
        );
    }

    proptest! {
        /// Whatever a file holds is refused or read, and what it makes the reader keep is bounded.
        #[test]
        fn noise_is_refused(noise in proptest::collection::vec(any::<u8>(), 0..300), at in 0_usize..250) {
            prop_assert!(read(&noise, 9).is_err());
            let mut image = small_image();
            let end = image.len().min(at + noise.len());
            let before = image.clone();
            image.splice(at.min(end)..end, noise);
            prop_assert!(image == before || read(&image, 50).is_err());
            prop_assert!(decode_description(&image, 0).is_err());
        }
    }
}
