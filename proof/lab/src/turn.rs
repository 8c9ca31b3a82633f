//! Machines that share a store take turns at being the fabric's first node.
//!
//! ```text
//! <store>/<fabric>.files/turn         locked by `dunix node`, through all lives of its daemon; has the name of its machine
//!                        tree/lock    locked by the daemon, which writes to it as long as it lives
//!                        tree/standby    has a shared lock of each machine that stands by, for the daemon to see
//! ```
//! The locks are the file system's (flock(2)), and so is the judgement that a machine which has them is dead.

use crate::config::NodeConfig;
use crate::error::LabError;
use crate::kept::{self, open_plainly};
use rustix::fs::OFlags;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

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
    standby: Option<File>,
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
        let file = open_plainly(&path, OFlags::RDWR | OFlags::CREATE);
        let file = file.map_err(LabError::state(path))?;
        Ok(Turn { directory, file, machine: node.machine.clone(), standby: None })
    }

    /// Takes it if it is free, or makes sure that it is still this machine's. Blocks for as long as the file system finds out.
    ///
    /// # Errors
    /// The file system's, as when it has shut this machine out.
    pub fn try_take(&mut self) -> Result<Holder, LabError> {
        self.try_lock().map_err(|error| {
            let store = self.directory.display();
            LabError::Config(format!(
                "{store}: {error}; if its file system has given up this machine, mount that again"
            ))
        })
    }

    fn try_lock(&mut self) -> io::Result<Holder> {
        match self.file.try_lock() {
            Ok(()) => {
                self.standby = None;
                self.file.write_all_at(self.machine.as_bytes(), 0)?;
                self.file.set_len(self.machine.len() as u64)?;
                Ok(Holder::ThisMachine)
            }
            Err(TryLockError::WouldBlock) => {
                let tree = self.directory.join("tree");
                // The daemon makes it, and may be looking at it just now.
                let lock = || {
                    open_plainly(&tree.join(STANDBY_LOCK), OFlags::RDONLY)
                        .ok()
                        .filter(|it| it.try_lock_shared().is_ok())
                };
                self.standby = self.standby.take().or_else(lock);
                // CephFS gives up a silent client five times sooner if somebody asks about what that writes.
                let _ = fs::metadata(tree.join(TREE_LOCK));
                let mut name = [0; HOST_NAME_MAX];
                // Opened anew: a kernel may keep what was read by one descriptor.
                let turn = open_plainly(&self.directory.join(TURN), OFlags::RDONLY)?;
                let bytes = turn.read_at(&mut name, 0)?;
                Ok(Holder::Other(name[..bytes].escape_ascii().to_string()))
            }
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}
