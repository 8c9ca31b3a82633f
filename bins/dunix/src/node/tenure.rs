//! A founder whose files are in a store that other machines have, too: it lives only as long as it is sure to be their one writer.
//!
//! The file system takes the lock from a machine that is silent for long, and shuts it out. Well before that the daemon has ended, without a word: the
//! other nodes wait for its next life then, instead of for a store that it does not reach, and its own programs do not run beside their successors.

use super::{EXIT_CRASHED, tree::UPPER};
use dunix_lab::{STANDBY_LOCK, TREE_LOCK};
use std::{
    fs::{File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

/// How long the last life may take to let go: its `dunix node` has, so it is being killed.
const FREE_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const BEAT_EVERY: Duration = Duration::from_secs(1);
/// How long the store may be silent. CephFS gives a client 20 s at the least, and calls of other nodes fail after 30.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// What a founder knows of the other machines that have its store.
#[derive(Clone, Default)]
pub(super) struct Tenure {
    has_standby: Arc<AtomicBool>,
}

impl Tenure {
    /// Takes the lock for the rest of this process's life, and ends that when the store fails or falls silent.
    pub(super) fn begin() -> io::Result<Tenure> {
        let (lock, standby, tenure) = (take_lock()?, open(STANDBY_LOCK)?, Tenure::default());
        let (beater, (beats, heard)) = (tenure.clone(), mpsc::sync_channel(0));
        thread::Builder::new().name("store-beat".into()).spawn(move || {
            while beats.send(beat(&lock).and_then(|()| beater.look_at(&standby))).is_ok() {
                thread::sleep(BEAT_EVERY);
            }
        })?;
        thread::Builder::new().name("store-watch".into()).spawn(move || watch(&heard))?;
        Ok(tenure)
    }

    /// Whether another machine stands by, as far as the file system knows that to live.
    pub(super) fn has_standby(&self) -> bool {
        self.has_standby.load(Ordering::Relaxed)
    }

    fn look_at(&self, standby: &File) -> io::Result<()> {
        let is_locked = match standby.try_lock() {
            Err(TryLockError::WouldBlock) => true,
            taken => {
                taken.map_err(io::Error::from).and_then(|()| standby.unlock()).map(|()| false)?
            }
        };
        match (self.has_standby.swap(is_locked, Ordering::Relaxed), is_locked) {
            (false, true) => tracing::info!("another machine stands by"),
            (true, false) => tracing::warn!("no other machine stands by any more"),
            _ => {}
        }
        Ok(())
    }
}

fn watch(beats: &mpsc::Receiver<io::Result<()>>) -> ! {
    loop {
        if let Err(error) =
            beats.recv_timeout(SILENCE_MAX).unwrap_or(Err(ErrorKind::TimedOut.into()))
        {
            tracing::error!(%error, "the store does not answer; another machine may take this one's place");
            std::process::exit(EXIT_CRASHED.into());
        }
    }
}

fn open(lock: &str) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).open(Path::new(UPPER).join(lock))
}

fn take_lock() -> io::Result<File> {
    let (file, since) = (open(TREE_LOCK)?, Instant::now());
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if since.elapsed() < FREE_WITHIN => {
                thread::sleep(LOOK_EVERY);
            }
            taken => return Ok(taken.map(|()| file)?),
        }
    }
}

/// A store that says that it is full has answered.
fn beat(lock: &File) -> io::Result<()> {
    match lock.write_all_at(b"\n", 0).and_then(|()| lock.sync_data()) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Ok(())
        }
        answer => answer,
    }
}
