//! The journal of a tree that outlives its daemon: what it has beyond its lower, as its [records](Record) say it.
//!
//! ```text
//!  the file:   heading | entry | entry | ...          an entry: mark, length, checksum, records that belong together
//! ```
//!
//! Owns: the file, room for what comes, and which files' data may be removed. Refuses: what records mean. Invariants: a change is in the
//! file before it is acknowledged, so that it survives the daemon, however that ends; what was there at a [`Journal::sync`]
//! survives the machine's end, and of the rest a beginning. Data are removed when nothing that leads to them can come back.

use crate::{host::io_errno, lock};
use dunix_ids::Ino;
use dunix_volume::tree::Record;
use dunix_wire::files::Errno;
use rustix::fs::FallocateFlags;
use std::{
    fs::{self, File},
    io::{self, BufWriter, Seek, Write},
    ops::{Range, RangeInclusive},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// How long a change that nobody has synced may be lost with the machine.
pub(crate) const SYNC_EVERY: Duration = Duration::from_secs(5);
/// The last byte is the version of entries and records.
const HEADING: &[u8; 16] = b"dunix journal \0\x05";
/// Earlier ones are read alike.
const VERSIONS: RangeInclusive<u8> = 1..=HEADING[HEADING.len() - 1];
/// From this one on entries tell what was [synced](Record::Synced).
const TELLS_SYNCS: u8 = 5;
/// The least that a disk writes or leaves.
const SECTOR_BYTES: usize = 512;
/// By which entries are found behind damage. Each journal has its own, by chance: records hold bytes of users, which must not pass for entries.
type Mark = [u8; 4];
/// Of an entry: its mark, the bytes of its records, and their CRC-32.
const HEAD_BYTES: usize = 12;
/// Records of an entry, where they do not belong together. One bad byte costs all of them.
const RECORDS_AT_ONCE: usize = 16;
/// So much is taken from the file system at a time.
const ROOM_BYTES: u64 = 1 << 20;
/// More than the records of one request take.
const REQUEST_BYTES: u64 = 256 << 10;
/// A removal takes less: it may use what others are refused.
const REMOVAL_BYTES: u64 = 16 << 10;
/// So much is left for the removals that give room.
const FREEING_BYTES: u64 = 64 << 10;
/// So many numbers are given up at a time where there is no room to say what they are of.
const NUMBERS_AHEAD: u64 = 1 << 20;
/// A journal is written anew when it has this length, and four times that of its beginning.
const LONG_BYTES: u64 = 64 << 20;

/// A journal that is written to.
pub(crate) struct Journal {
    directory: PathBuf,
    writing: Writing,
    state: Mutex<State>,
    /// Held by who waits for the disk: those who come meanwhile find their changes there, too.
    syncing: Mutex<()>,
}

/// When records get into the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Writing {
    AtOnce,
    /// After the data of their [sync](Journal::sync): the host puts on disk what it has whenever it likes.
    AtSync,
}

/// What wants room for its records. On a full disk they are refused in this order.
#[derive(Clone, Copy)]
pub(crate) enum Change {
    Other,
    Removal,
    /// The removal of a file whose data take room.
    Freeing,
}

/// What is wrong with a journal.
#[derive(Default)]
pub(crate) struct Scan {
    /// There is none.
    pub(crate) is_missing: bool,
    /// Bytes that make no entry.
    pub(crate) damaged: Vec<Range<usize>>,
    /// The length of an end that was not written whole: its changes were never acknowledged, or not synced.
    pub(crate) cut: usize,
    /// That end has whole entries, behind a part that the disk never got.
    pub(crate) has_hole: bool,
}

struct State {
    file: Arc<File>,
    /// The file of the next journal, which has as much room: so one can be begun on a full disk.
    spare: Option<File>,
    mark: Mark,
    length: u64,
    /// So much of it is on disk for certain.
    synced: u64,
    /// An entry says that so much is.
    told: u64,
    /// The length that it can have without asking for more room.
    room: u64,
    /// Its length when it was begun.
    begun: u64,
    /// Entries that had no room yet, or wait for a sync.
    unwritten: Vec<u8>,
    /// The numbers below this one count as given: the listings that gave them had no room.
    numbered: Ino,
    /// What became of what was not on disk; nobody can tell how much of it is lost.
    failure: Option<Errno>,
    /// Files that are no more, whose data go after the next sync.
    condemned: Vec<Ino>,
    /// Files that have taken the names of others.
    successors: Vec<Ino>,
    /// A sync has taken those so far.
    is_syncing: bool,
    /// The tree's next number, as of the last records, and of the last that a sync has taken.
    next: Ino,
    next_at_sync: Ino,
}

impl Journal {
    /// Whether an earlier life has left one in `directory`.
    pub(crate) fn is_in(directory: &Path) -> bool {
        path(directory).exists()
    }

    /// Reads the records in `directory`, if there are any. What is damaged is reported and left out, and a copy of the file kept if there is room.
    ///
    /// # Errors
    /// The host's; `InvalidData`: the file is none of this version.
    pub(crate) fn read(directory: &Path, take: impl FnMut(Record)) -> io::Result<Scan> {
        let scan = Journal::scan(directory, take)?;
        if scan.cut > 0 {
            tracing::info!(bytes = scan.cut, "the last changes were not written whole");
        }
        let path = path(directory);
        for Range { start, end } in &scan.damaged {
            tracing::error!(
                ?path,
                from = start,
                to = end,
                "the journal is damaged; the rest is used"
            );
        }
        let copy = path.with_extension("damaged");
        if !scan.damaged.is_empty()
            && let Err(error) = fs::copy(&path, &copy)
        {
            tracing::error!(%error, "no copy of the damaged journal is kept");
            // A part of one would take the last room.
            let _ = fs::remove_file(copy);
        }
        Ok(scan)
    }

    /// As [`Journal::read`], without a word or a copy.
    ///
    /// # Errors
    /// As [`Journal::read`].
    pub(crate) fn scan(directory: &Path, mut take: impl FnMut(Record)) -> io::Result<Scan> {
        let path = path(directory);
        let mut scan = Scan::default();
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Scan { is_missing: true, ..scan });
            }
            other => other?,
        };
        let version = bytes.strip_prefix(&HEADING[..HEADING.len() - 1]).and_then(<[u8]>::first);
        let Some(&version) = version.filter(|version| VERSIONS.contains(version)) else {
            let what = format!("{} is no journal of this version", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        };
        // The first entry was written whole.
        let (mut at, mut mark) = (HEADING.len(), &[][..]);
        while at < bytes.len() {
            if let Some((records, length)) = entry(&bytes[at..]) {
                records
                    .into_iter()
                    .filter(|it| !matches!(it, Record::Synced(_)))
                    .for_each(&mut take);
                mark = &bytes[at..at + size_of::<Mark>()];
                at += length;
                continue;
            }
            let mut later = (at + 1..bytes.len())
                .filter(|next| bytes[*next..].starts_with(mark))
                .filter_map(|next| Some((next, entry(&bytes[next..])?.0)))
                .peekable();
            let next = later.peek().map(|(next, _)| *next);
            let covers = |it: &Record| matches!(*it, Record::Synced(end) if end > at as u64);
            scan.has_hole = version >= TELLS_SYNCS
                && next.is_some_and(|next| lacks_sector(&bytes, at..next))
                && !later.any(|(_, records)| records.iter().any(covers));
            let Some(next) = next.filter(|_| !scan.has_hole) else {
                scan.cut = bytes.len() - at;
                break;
            };
            scan.damaged.push(at..next);
            at = next;
        }
        Ok(scan)
    }

    /// Begins a journal with these records in place of the one in `directory`; on a full disk without their listings.
    ///
    /// # Errors
    /// The host's; then the old one is still there.
    pub(crate) fn begin<I: Iterator<Item = Record>>(
        directory: &Path,
        writing: Writing,
        records: impl Fn() -> I,
    ) -> io::Result<Journal> {
        let begun = State::begin(directory, records())
            .or_else(|_| State::begin(directory, records().filter(|record| !is_listing(record))));
        let (directory, state) = (directory.to_owned(), Mutex::new(begun?));
        Ok(Journal { directory, writing, state, syncing: Mutex::default() })
    }

    /// Sees to it that the next request's records have room.
    ///
    /// # Errors
    /// ENOSPC.
    pub(crate) fn make_room(&self, change: Change) -> Result<(), Errno> {
        let state = &mut *self.lock();
        let least = match change {
            Change::Other => REQUEST_BYTES,
            Change::Removal => REMOVAL_BYTES + FREEING_BYTES,
            Change::Freeing => REMOVAL_BYTES,
        };
        let has_room = state.make_room(REQUEST_BYTES) || state.has_room(least);
        if has_room { Ok(()) } else { Err(Errno::ENOSPC) }
    }

    /// Writes records that belong together, after which the tree's `next` number is this. Called in the order of the changes.
    pub(crate) fn append(&self, records: &[Record], next: Ino) {
        let mut state = self.lock();
        state.next = next;
        let mut entry = encode(state.mark, records);
        // Who only looks is not refused, and must not use up the room of removals.
        if records.iter().any(is_listing) && !state.make_room(entry.len() as u64 + REQUEST_BYTES) {
            let rest = state.without_listings(records);
            entry = if rest.is_empty() { Vec::new() } else { encode(state.mark, &rest) };
        }
        if state.told < state.synced && !entry.is_empty() {
            state.told = state.synced;
            entry = [encode(state.mark, &[Record::Synced(state.told)]), entry].concat();
        }
        state.unwritten.extend(entry);
        let end = state.end();
        if self.writing == Writing::AtOnce
            && let Err(error) = state.write_up_to(end)
        {
            tracing::error!(%error, "the journal cannot be written; changes since then are lost if the node ends now");
        }
    }

    /// Notes that a file is no more, which was appended.
    pub(crate) fn condemn(&self, ino: Ino) {
        self.lock().condemned.push(ino);
    }

    /// Notes that a file is about to take the name of another: its data are to be on disk before that is, or both could be lost. False: the caller has to
    /// see to it, for a sync is under way, which may take his record along.
    #[must_use]
    pub(crate) fn try_note_successor(&self, ino: Ino) -> bool {
        let mut state = self.lock();
        let is_in_time = !state.is_syncing || self.writing == Writing::AtSync;
        state.successors.extend(is_in_time.then_some(ino));
        is_in_time
    }

    /// Whether the next sync lets data go.
    pub(crate) fn has_condemned(&self) -> bool {
        !self.lock().condemned.is_empty()
    }

    /// Waits until all that was appended is on disk, after `sync_data` has had the [successors](Journal::try_note_successor). Returns the files whose data can go.
    ///
    /// # Errors
    /// It is not, and may never be.
    pub(crate) fn sync(&self, sync_data: impl FnOnce(&[Ino])) -> Result<Vec<Ino>, Errno> {
        let _syncing = lock(&self.syncing);
        let mut state = self.lock();
        if let Some(errno) = state.failure {
            return Err(errno);
        }
        let (end, condemned) = (state.end(), state.condemned.len());
        let is_synced = state.synced == end;
        let successors = std::mem::take(&mut state.successors);
        (state.is_syncing, state.next_at_sync) = (!is_synced, state.next);
        drop(state);
        sync_data(&successors);
        let synced = if is_synced { Ok(()) } else { self.sync_up_to(end) };
        let mut state = self.lock();
        state.is_syncing = false;
        synced.map(|()| state.condemned.drain(..condemned).collect())
    }

    fn sync_up_to(&self, end: u64) -> Result<(), Errno> {
        let mut state = self.lock();
        state.write_up_to(end).map_err(|error| io_errno(&error))?;
        let file = Arc::clone(&state.file);
        drop(state);
        let synced = file.sync_data().map_err(|error| io_errno(&error));
        match synced {
            Ok(()) => self.lock().synced = end,
            // The kernel says it once, and forgets what it could not write.
            Err(errno) => self.lock().failure = Some(errno),
        }
        synced
    }

    /// Whether something was appended that is not on disk for certain.
    pub(crate) fn is_ahead_of_disk(&self) -> bool {
        let state = self.lock();
        state.synced < state.end() || state.failure.is_some()
    }

    /// Whether a change of a file's data could outlast records from before it: those are not on disk, and one that leads to the file may be.
    pub(crate) fn is_overtaken_by(&self, ino: Ino) -> bool {
        let state = self.lock();
        state.synced < state.end() && ino < state.next_at_sync
    }

    /// Whether it should be [begun anew](Journal::begin_anew).
    pub(crate) fn is_long(&self) -> bool {
        let state = self.lock();
        state.length > LONG_BYTES.max(4 * state.begun)
    }

    /// Puts these records, which are all there are, in place of those that are written. Nothing may be appended meanwhile.
    /// That puts them on disk, so `sync_data` is as for [`Journal::sync`].
    ///
    /// # Errors
    /// The host's; then all is as before.
    pub(crate) fn begin_anew(
        &self,
        records: impl Iterator<Item = Record>,
        sync_data: impl FnOnce(&[Ino]),
    ) -> io::Result<()> {
        let _syncing = lock(&self.syncing);
        let successors = self.lock().successors.clone();
        sync_data(&successors);
        let fresh = State::begin(&self.directory, records)?;
        let mut state = self.lock();
        let condemned = std::mem::take(&mut state.condemned);
        let successors = state.successors.split_off(successors.len());
        *state = State { condemned, successors, ..fresh };
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    /// Its length with all that was appended.
    fn end(&self) -> u64 {
        self.length + self.unwritten.len() as u64
    }

    fn has_room(&self, bytes: u64) -> bool {
        self.end() + bytes <= self.room
    }

    /// Whether so many bytes more have room, if need be after asking for some.
    fn make_room(&mut self, bytes: u64) -> bool {
        let room = self.end() + bytes + ROOM_BYTES;
        self.has_room(bytes) || self.reserve(room)
    }

    /// Has the file system promise both files this length; false: it is full.
    fn reserve(&mut self, room: u64) -> bool {
        use rustix::io::Errno as Host;
        // Where room cannot be taken ahead, the write says whether there is any.
        let gets = |file: &File| {
            let taken =
                rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, self.room, room - self.room);
            !matches!(taken, Err(Host::NOSPC | Host::DQUOT))
        };
        let has_it = gets(&self.file) && self.spare.as_ref().is_none_or(gets);
        if has_it {
            self.room = room;
        }
        has_it
    }

    /// Leaves out which names have which numbers. After a crash those mean no file then, but never another one.
    fn without_listings(&mut self, records: &[Record]) -> Vec<Record> {
        let kept = records.iter().filter_map(|record| match *record {
            _ if is_listing(record) => None,
            Record::Numbered(next) if next <= self.numbered => None,
            Record::Numbered(next) => {
                self.numbered = Ino(next.0 + NUMBERS_AHEAD);
                Some(Record::Numbered(self.numbered))
            }
            _ => Some(record.clone()),
        });
        kept.collect()
    }

    /// Writes what is not written, wholly or not at all: a part is written over by the next attempt.
    fn write_up_to(&mut self, end: u64) -> io::Result<()> {
        let bytes = usize::try_from(end.saturating_sub(self.length)).map_err(io::Error::other)?;
        self.file.write_all_at(&self.unwritten[..bytes], self.length)?;
        self.length += bytes as u64;
        self.unwritten.drain(..bytes);
        Ok(())
    }

    fn begin(directory: &Path, records: impl Iterator<Item = Record>) -> io::Result<State> {
        let path = path(directory);
        let fresh = path.with_extension("new");
        // With the room that it has.
        let open_fresh = || File::options().write(true).create(true).truncate(false).open(&fresh);
        let mut mark = Mark::default();
        rustix::rand::getrandom(&mut mark, rustix::rand::GetRandomFlags::empty())?;
        let mut file = BufWriter::new(open_fresh()?);
        file.write_all(HEADING)?;
        file.write_all(&encode(mark, &[]))?;
        let mut records = records.peekable();
        while records.peek().is_some() {
            let some: Vec<Record> = records.by_ref().take(RECORDS_AT_ONCE).collect();
            file.write_all(&encode(mark, &some))?;
        }
        // Damage to the last entry looks like a change that was cut off. Nobody reads the file before it is synced.
        let told = file.stream_position()?;
        file.write_all(&encode(mark, &[Record::Synced(told)]))?;
        let mut file = file.into_inner()?;
        let length = file.stream_position()?;
        // What an earlier attempt has left.
        if file.metadata()?.len() > length {
            file.set_len(length)?;
        }
        file.sync_all()?;
        let directory = File::open(directory)?;
        fs::rename(&fresh, path)?;
        // There is no way back: what is appended to the former file nobody reads.
        let failure = directory.sync_all().err().map(|error| io_errno(&error));
        let mut state = State {
            file: Arc::new(file),
            spare: open_fresh().ok(),
            mark,
            length,
            synced: length,
            told,
            room: 0,
            begun: length,
            unwritten: Vec::new(),
            numbered: Ino(0),
            failure,
            condemned: Vec::new(),
            successors: Vec::new(),
            is_syncing: false,
            next: Ino(u64::MAX),
            next_at_sync: Ino(u64::MAX),
        };
        // On a full disk that of the journal before, so that somebody can make more.
        if state.reserve(length + 2 * REMOVAL_BYTES) {
            state.reserve(length + REQUEST_BYTES);
        }
        Ok(state)
    }
}

/// Whether it only says what the lower had.
fn is_listing(record: &Record) -> bool {
    use Record::{Followed, Listed, Ordered, Stamped};
    matches!(record, Listed { .. } | Followed { .. } | Ordered { .. } | Stamped { .. })
}

/// Whether a part that makes no entry has a sector with nothing of it.
fn lacks_sector(bytes: &[u8], part: Range<usize>) -> bool {
    let ends = ((part.start + 1).next_multiple_of(SECTOR_BYTES)..=part.end).step_by(SECTOR_BYTES);
    let mut sectors = ends.map(|end| &bytes[part.start.max(end - SECTOR_BYTES)..end]);
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}

fn path(directory: &Path) -> PathBuf {
    directory.join("journal")
}

fn encode(mark: Mark, records: &[Record]) -> Vec<u8> {
    let body = dunix_wire::encode(&records);
    let length = u32::try_from(body.len()).expect("a request's records are far below 4 GiB");
    let sum = crc32fast::hash(&body);
    [&mark[..], &length.to_le_bytes(), &sum.to_le_bytes(), &body].concat()
}

/// Reads the entry at the beginning, if a whole one is there; and its length.
fn entry(bytes: &[u8]) -> Option<(Vec<Record>, usize)> {
    let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let word = |at: usize| head[at..].first_chunk().map(|word| u32::from_le_bytes(*word));
    let body = rest.get(..usize::try_from(word(4)?).ok()?)?;
    let records = (crc32fast::hash(body) == word(8)?).then(|| dunix_wire::decode(body).ok())?;
    Some((records?, HEAD_BYTES + body.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_journal_comes_after_the_data_of_successors() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::begin(directory.path(), Writing::AtOnce, std::iter::empty).unwrap();
        assert!(journal.try_note_successor(Ino(7)));
        let mut synced: Vec<Ino> = Vec::new();
        journal.begin_anew(std::iter::empty(), |files| synced = files.to_vec()).unwrap();
        assert_eq!(synced, [Ino(7)]);
    }

    #[test]
    fn a_successor_is_too_late_for_a_sync_that_is_under_way() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::begin(directory.path(), Writing::AtOnce, std::iter::empty).unwrap();
        journal.append(&[Record::Gone(Ino(7))], Ino::ROOT);
        journal.sync(|_| assert!(!journal.try_note_successor(Ino(8)))).unwrap();
        assert!(journal.try_note_successor(Ino(8)));
    }

    #[test]
    fn records_that_are_held_back_follow_the_data_of_their_sync() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::begin(directory.path(), Writing::AtSync, std::iter::empty).unwrap();
        let written = || {
            let mut records = 0;
            Journal::scan(directory.path(), |_| records += 1).unwrap();
            records
        };
        journal.append(&[Record::Gone(Ino(7))], Ino::ROOT);
        let sync_data = |_: &[Ino]| {
            assert_eq!(written(), 0);
            journal.append(&[Record::Gone(Ino(8))], Ino::ROOT);
        };
        journal.sync(sync_data).unwrap();
        assert_eq!((written(), journal.is_ahead_of_disk()), (1, true));
        journal.sync(|_| ()).unwrap();
        assert_eq!((written(), journal.is_ahead_of_disk()), (2, false));
    }

    #[test]
    fn bytes_of_a_user_in_a_torn_entry_are_no_records() {
        let [directory, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let begin = |place: &tempfile::TempDir| {
            Journal::begin(place.path(), Writing::AtOnce, std::iter::empty)
        };
        let forged = encode(begin(&other).unwrap().lock().mark, &[Record::Gone(Ino(7))]);
        let name = [forged, vec![0; 8]].concat();
        begin(&directory)
            .unwrap()
            .append(&[Record::Name { dir: Ino::ROOT, name, ino: None }], Ino::ROOT);
        let bytes = fs::read(path(directory.path())).unwrap();
        fs::write(path(directory.path()), &bytes[..bytes.len() - 1]).unwrap();
        let scan = Journal::scan(directory.path(), |record| panic!("{record:?}")).unwrap();
        assert!(scan.cut > 0 && scan.damaged.is_empty());
    }

    /// Whichever sector is empty: a loss of power may leave it so if it was not synced, else only a bad disk.
    #[test]
    fn nothing_counts_behind_a_hole_in_what_was_not_synced() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path());
        let gone = |numbers: Range<u64>| numbers.map(|ino| Record::Gone(Ino(ino)));
        let journal = Journal::begin(directory.path(), Writing::AtOnce, || gone(0..600)).unwrap();
        let append = |numbers| gone(numbers).for_each(|it| journal.append(&[it], Ino::ROOT));
        append(600..700);
        journal.sync(|_| ()).unwrap();
        let synced = fs::read(&path).unwrap().len();
        append(700..900);
        let whole = fs::read(&path).unwrap();
        for end in (2 * SECTOR_BYTES..whole.len() - SECTOR_BYTES).step_by(SECTOR_BYTES) {
            let start = end - SECTOR_BYTES;
            let mut bytes = whole.clone();
            bytes[if end > synced { start.max(synced) } else { start }..end].fill(0);
            fs::write(&path, bytes).unwrap();
            let mut left = Vec::new();
            let scan = Journal::scan(directory.path(), |record| left.push(record)).unwrap();
            assert_eq!((scan.has_hole, scan.damaged.is_empty()), (end > synced, end > synced));
            if scan.has_hole {
                assert!(left.len() >= 700 && gone(0..left.len() as u64).eq(left), "to {end}");
            } else {
                assert_eq!(left.last(), Some(&Record::Gone(Ino(899))), "to {end}");
            }
        }
    }

    #[test]
    fn a_bad_byte_costs_few_records_even_if_no_copy_can_be_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path());
        Journal::begin(directory.path(), Writing::AtOnce, || {
            (0..1000).map(|ino| Record::Gone(Ino(ino)))
        })
        .unwrap();
        let mut bytes = fs::read(&path).unwrap();
        let first = HEADING.len() + encode(Mark::default(), &[]).len();
        bytes[first + HEAD_BYTES] ^= 1;
        fs::write(&path, bytes).unwrap();
        fs::create_dir(path.with_extension("damaged")).unwrap();
        let mut left = 0;
        let scan = Journal::read(directory.path(), |_| left += 1).unwrap();
        assert_eq!((scan.damaged.len(), left), (1, 984));
    }
}
