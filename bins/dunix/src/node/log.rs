//! The daemon's log: its standard error, and the last lines in memory, for `dunix logs` on other machines.

use dunix_admin_api::{LOG_BYTES_MAX, LogPart};
use rustix::fs::{SeekFrom, ftruncate, seek};
use std::{
    collections::VecDeque,
    io::{self, Write},
    os::fd::AsFd,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tracing::Level;
use tracing_subscriber::{filter::Targets, prelude::*};

/// With so many bytes the file begins anew, with what memory has of it.
const FILE_BYTES_MAX: u64 = 256 << 20;

static TAIL: Mutex<Tail> = Mutex::new(Tail { bytes: VecDeque::new(), dropped: 0, in_file: 0 });

/// Logs from now on what `DUNIX_LOG` asks for.
pub(super) fn start() {
    let asked = std::env::var("DUNIX_LOG").ok().map(|text| text.parse::<Targets>());
    let filter = match &asked {
        Some(Ok(filter)) => filter.clone(),
        _ => Targets::new().with_default(Level::INFO),
    };
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_writer(|| ToLog)
        // It would say so in the log, and panic when that fails too.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(lines).with(filter).init();
    if let Some(Err(error)) = asked {
        tracing::warn!(%error, "DUNIX_LOG is ignored; it takes a level, or target=level with commas between");
    }
}

/// Returns what is still kept of all that follows the log's first `offset` bytes.
pub(super) fn since(offset: u64) -> LogPart {
    tail().since(offset)
}

fn tail() -> MutexGuard<'static, Tail> {
    TAIL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The last whole lines, [`LOG_BYTES_MAX`] at most.
#[derive(Default)]
struct Tail {
    bytes: VecDeque<u8>,
    /// Bytes that came before them.
    dropped: u64,
    /// Bytes that were written since the file began.
    in_file: u64,
}

impl Tail {
    /// Adds lines, and writes them to a file that is to have so many bytes at most.
    fn log(&mut self, lines: &[u8], mut file: impl Write + AsFd, bytes_max: u64) -> io::Result<()> {
        self.add(lines);
        self.in_file += lines.len() as u64;
        // A pipe or a terminal refuses, and need not.
        if self.in_file <= bytes_max || ftruncate(&file, 0).is_err() {
            return file.write_all(lines);
        }
        seek(&file, SeekFrom::Start(0))?;
        self.in_file = self.bytes.len() as u64;
        file.write_all(self.bytes.make_contiguous())
    }

    fn add(&mut self, lines: &[u8]) {
        self.bytes.extend(lines);
        while self.bytes.len() > LOG_BYTES_MAX {
            let first = self.bytes.iter().position(|byte| *byte == b'\n');
            let count = first.map_or(self.bytes.len(), |end| end + 1);
            self.bytes.drain(..count);
            self.dropped += count as u64;
        }
    }

    fn since(&self, offset: u64) -> LogPart {
        let offset = offset.clamp(self.dropped, self.dropped + self.bytes.len() as u64);
        let known = usize::try_from(offset - self.dropped).unwrap_or(usize::MAX);
        let bytes: Vec<u8> = self.bytes.iter().skip(known).copied().collect();
        LogPart { offset, bytes: bytes.into() }
    }
}

/// Is given each event whole.
struct ToLog;

impl Write for ToLog {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        tail().log(lines, io::stderr(), FILE_BYTES_MAX)?;
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{LOG_BYTES_MAX, Tail};
    use rustix::fs::{MemfdFlags, memfd_create};
    use std::{fs::File, os::unix::fs::FileExt};

    #[test]
    fn a_full_file_begins_anew_with_its_last_lines() {
        let file = File::from(memfd_create("log", MemfdFlags::CLOEXEC).unwrap());
        let (mut tail, bytes_max) = (Tail::default(), 2 * LOG_BYTES_MAX as u64);
        let line = |number: usize| format!("{number:1023}\n");
        for number in 0..5000 {
            tail.log(line(number).as_bytes(), &file, bytes_max).unwrap();
        }
        let mut bytes = vec![0; 3 * LOG_BYTES_MAX];
        let count = file.read_at(&mut bytes, 0).unwrap();
        assert!((LOG_BYTES_MAX..=2 * LOG_BYTES_MAX).contains(&count), "{count}");
        let last: String = (5000 - count / 1024..5000).map(line).collect();
        assert!(bytes[..count] == *last.as_bytes());
    }

    #[test]
    fn the_oldest_lines_make_room_and_offsets_stay_true() {
        let mut tail = Tail::default();
        let since = |tail: &Tail, offset| {
            let part = tail.since(offset);
            (part.offset, part.bytes.into_vec())
        };
        tail.add(b"one\n");
        tail.add(b"two\n");
        assert_eq!(since(&tail, 4), (4, b"two\n".to_vec()));
        assert_eq!(since(&tail, u64::MAX), (8, Vec::new()));
        let long = [vec![b'x'; LOG_BYTES_MAX - 6], vec![b'\n']].concat();
        tail.add(&long);
        assert_eq!(since(&tail, 0), (4, [b"two\n".as_slice(), &long].concat()));
    }
}
