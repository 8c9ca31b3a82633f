//! A founder whose files are in a store that other machines have, too: it lives only as long as it is sure to be their one writer.
//!
//! The file system takes the lock from a machine that is silent for long, and shuts it out. Well before that the daemon has ended, without a word: the
//! other nodes wait for its next life then, instead of for a store that it does not reach, and its own programs do not run beside their successors.
//! A machine that stands by may have it shut out much sooner, if its pulse stops: so its programs run only while that is confirmed.

use super::{EXIT_YIELDS, tree::UPPER};
use dunix_lab::{Pulse, STANDBY_LOCK, TREE_LOCK};
use dunix_membership::{Loss, Tenure};
use dunix_transport::lease_clock;
use std::{
    fmt,
    fs::{File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

/// How long the last life may take to let go: its `dunix node` has, so it is being killed.
const FREE_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const BEAT_EVERY: Duration = Duration::from_secs(1);
/// How long the store may be silent. CephFS gives a client 20 s at the least, and calls of other nodes fail after 30.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// A [`Tenure`] at work, and what the founder knows of the other machines that have its store.
#[derive(Clone)]
pub(super) struct HeldTenure {
    tenure: Arc<Mutex<Tenure>>,
    has_standby: Arc<AtomicBool>,
}

impl HeldTenure {
    /// Takes the lock for the rest of this process's life, and ends that when the store fails or falls silent.
    pub(super) fn begin() -> io::Result<HeldTenure> {
        let (lock, standby, pulse) = (take_lock()?, open(STANDBY_LOCK)?, open(STANDBY_LOCK)?);
        let tenure = Arc::new(Mutex::new(Tenure::new(lease_clock())));
        let held = HeldTenure { tenure, has_standby: Arc::default() };
        let (beater, pulser, (beats, heard)) = (held.clone(), held.clone(), mpsc::sync_channel(0));
        thread::Builder::new().name("store-beat".into()).spawn(move || {
            while beats.send(beat(&lock).and_then(|()| beater.look_at(&standby))).is_ok() {
                thread::sleep(BEAT_EVERY);
            }
        })?;
        thread::Builder::new().name("store-watch".into()).spawn(move || watch(&heard))?;
        thread::Builder::new()
            .name("store-pulse".into())
            .spawn(move || pulser.pulse(&Pulse(pulse)))?;
        Ok(held)
    }

    /// Returns until when programs may run, by the clock of leases.
    pub(super) fn until(&self) -> Duration {
        self.lock().until()
    }

    /// Ends this process if that is better than to give up a node.
    pub(super) fn judge(&self, loss: Loss) {
        if self.lock().yields(lease_clock(), loss) {
            let Loss { silent, linked } = loss;
            give_way(format_args!(
                "this machine was held up, or is cut off ({silent} of {linked} nodes are silent)"
            ));
        }
    }

    /// The same before it says goodbye, which the others would take for the end of the fabric.
    pub(super) fn confirm(&self) {
        self.judge(Loss { silent: 0, linked: 0 });
    }

    /// Whether another machine stands by, as far as the file system knows that to live.
    pub(super) fn has_standby(&self) -> bool {
        self.has_standby.load(Ordering::Relaxed)
    }

    fn pulse(&self, pulse: &Pulse) {
        for number in 0.. {
            let begun = lease_clock();
            if let Err(error) = pulse.give(number) {
                give_way(format_args!("the store takes no lock: {error}"));
            }
            self.lock().handle_pulse(begun, lease_clock());
            thread::sleep(Tenure::INTERVAL);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tenure> {
        self.tenure.lock().expect("no panic under this lock")
    }

    fn look_at(&self, standby: &File) -> io::Result<()> {
        let is_locked = match standby.try_lock() {
            Err(TryLockError::WouldBlock) => true,
            taken => {
                taken.map_err(io::Error::from).and_then(|()| standby.unlock()).map(|()| false)?
            }
        };
        match (self.has_standby.swap(is_locked, Ordering::Relaxed), is_locked) {
            (false, true) => {
                tracing::info!("another machine stands by");
                // It has looked at the folder. CephFS asks it to forget that at the next change, which had better be while it lives.
                let touch = || File::open(UPPER)?.set_modified(SystemTime::now());
                let _ = thread::Builder::new().name("store-touch".into()).spawn(touch);
            }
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
            give_way(format_args!("the store does not answer: {error}"));
        }
    }
}

fn give_way(why: fmt::Arguments<'_>) -> ! {
    tracing::error!("{why}; another machine may take this one's place");
    std::process::exit(EXIT_YIELDS.into())
}

fn open(lock: &str) -> io::Result<File> {
    let path = Path::new(UPPER).join(lock);
    File::options().read(true).write(true).create(true).truncate(false).open(path)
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
