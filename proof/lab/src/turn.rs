//! Machines that share a store take turns at being the fabric's first node.
//!
//! ```text
//! <store>/<fabric>.files/turn         locked by `dunix node`, through all lives of its daemon; has the name of its machine
//!                        tree/lock    locked by the daemon, which writes to it as long as it lives
//!                        tree/standby    has a shared lock of each machine that stands by, for the daemon to see; and that one's [`Pulse`]
//! ```
//! The locks are the file system's (flock(2)), and so is the judgement that a machine which has them is dead.
//!
//! Who stands by keeps out of `tree` as far as it can: CephFS waits for a silent client that has looked at what another one changes.

use crate::config::NodeConfig;
use crate::error::LabError;
use crate::kept::{self, TREE, open_plainly};
use dunix_linux::description_locks::{LockAct, PartLock};
use rustix::fs::OFlags;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Mutex;

const TURN: &str = "turn";
/// gethostname(2).
const HOST_NAME_MAX: usize = 64;
/// The daemon's lock, in the directory of the tree.
pub const TREE_LOCK: &str = "lock";
/// That of the machines that stand by, there too.
pub const STANDBY_LOCK: &str = "standby";

/// The lock that says which machine has the first node. It is given up when this is dropped.
#[derive(Debug)]
pub struct Turn {
    directory: PathBuf,
    file: File,
    machine: String,
    /// Locked while this machine stands by.
    standby: Mutex<Option<File>>,
}

/// Who has a [`Turn`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Holder {
    ThisMachine,
    /// Its name, which is empty for a moment at first.
    Other(String),
}

impl Turn {
    /// Opens that of a node's fabric in a store, without taking it.
    ///
    /// # Errors
    /// The store is not the fabric's, or is not there; the host's.
    pub fn open(node: &NodeConfig, store: &str) -> Result<Turn, LabError> {
        let directory = kept::stored(node, store)?;
        let path = directory.join(TURN);
        // Not for writing: then who reads it need not wait for a holder that is silent.
        let file = open_plainly(&path, OFlags::RDONLY | OFlags::CREATE);
        let file = file.map_err(LabError::state(path))?;
        Ok(Turn { directory, file, machine: node.machine.clone(), standby: Mutex::default() })
    }

    /// Takes it if it is free, or makes sure that it is still this machine's. Blocks for as long as the file system finds out.
    ///
    /// # Errors
    /// The file system's, as when it has shut this machine out.
    pub fn try_take(&self) -> Result<Holder, LabError> {
        self.try_lock().map_err(|error| {
            let store = self.directory.display();
            LabError::Config(format!(
                "{store}: {error}; if its file system has given up this machine, mount that again"
            ))
        })
    }

    /// Lets another machine take it.
    pub fn release(&self) {
        // The next try tells of a store that fails.
        let _ = self.file.unlock();
    }

    /// Has CephFS give up a silent holder five times sooner, by asking about what that writes. Blocks until it has.
    pub fn press(&self) {
        let _ = fs::metadata(self.directory.join(TREE).join(TREE_LOCK));
    }

    /// Returns what tells the [`Pulse`] of its holder's daemon.
    pub fn listener(&self) -> impl FnMut() -> Option<u64> + Send + use<> {
        let (path, mut pulse) = (self.directory.join(TREE).join(STANDBY_LOCK), None);
        move || {
            pulse = pulse.take().or_else(|| open_plainly(&path, OFlags::RDONLY).ok().map(Pulse));
            pulse.as_ref()?.last().ok()?
        }
    }

    fn try_lock(&self) -> io::Result<Holder> {
        let mut standby = self.standby.lock().expect("no panic under this lock");
        match self.file.try_lock() {
            Ok(()) => {
                *standby = None;
                if self.name()? != self.machine {
                    let mut turn =
                        open_plainly(&self.directory.join(TURN), OFlags::WRONLY | OFlags::TRUNC)?;
                    turn.write_all(self.machine.as_bytes())?;
                }
                Ok(Holder::ThisMachine)
            }
            Err(TryLockError::WouldBlock) => {
                // The daemon makes it, and may be looking at it just now.
                let lock = || {
                    open_plainly(&self.directory.join(TREE).join(STANDBY_LOCK), OFlags::RDONLY)
                        .ok()
                        .filter(|it| it.try_lock_shared().is_ok())
                };
                *standby = standby.take().or_else(lock);
                self.name().map(Holder::Other)
            }
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Reads that of its holder, or of the last one.
    fn name(&self) -> io::Result<String> {
        let mut name = [0; HOST_NAME_MAX];
        // Opened anew: a kernel may keep what was read by one descriptor.
        let bytes = open_plainly(&self.directory.join(TURN), OFlags::RDONLY)?.read(&mut name)?;
        Ok(name[..bytes].escape_ascii().to_string())
    }
}

/// A daemon's sign of life: the length of a lock on a file (`F_OFD_SETLK`). Unlike data, that waits neither behind the tree's nor for a client
/// that is silent.
#[derive(Debug)]
pub struct Pulse(pub File);

impl Pulse {
    /// Gives the one of this number, which is greater than the last.
    ///
    /// # Errors
    /// The file system's.
    pub fn give(&self, number: u64) -> io::Result<()> {
        let lock = PartLock { is_exclusive: Some(false), first: 0, last: number, pid: 0 };
        Ok(LockAct::Set(lock).run(self.0.as_fd()).map(drop)?)
    }

    fn last(&self) -> io::Result<Option<u64>> {
        let lock = PartLock { is_exclusive: Some(true), first: 0, last: 0, pid: 0 };
        Ok(LockAct::Test(lock).run(self.0.as_fd())?.map(|found| found.last))
    }
}
