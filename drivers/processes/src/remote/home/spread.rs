//! Calls on a file of memory of this node whose pages other nodes may have ([`crate::shared`]), by processes of any node.
//!
//! Refuses: to seal it against writing. No page could leave it or come back after that.

use super::execute::{Done, on_file};
use super::objects::{Object, Purpose};
use crate::moving::{key_of_file, memory_name};
use crate::node::Node;
use crate::remote::holder::arguments::{FCNTL, PREAD64, PWRITE64, is_transfer};
use crate::shared::{Hold, Replica};
use dunix_linux::userfault::PAGE;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::CallArguments;
use dunix_wire::processes::image::RemoteKind;
use rustix::fs::{SealFlags, fcntl_get_seals, fstat};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::sync::{MutexGuard, Notify};

/// The numbers of ftruncate(2) and fallocate(2).
const FTRUNCATE: u32 = 77;
const FALLOCATE: u32 = 285;
/// Among the commands of fcntl(2).
const F_ADD_SEALS: u64 = 1033;

/// What lasts as long as a call: the file's pages stay here, or nothing is spread.
type Held<'a> = (Option<Hold>, Option<MutexGuard<'a, ()>>);

/// Whether the daemon makes a call on such a file for processes of this node, too. `first`: the argument after the descriptor.
pub(crate) fn is_the_daemons(number: u32, first: u64) -> bool {
    is_transfer(number) || matches!(number, FTRUNCATE | FALLOCATE) || seals(number, first)
}

impl Node {
    /// Makes [such a call](is_the_daemons).
    pub(crate) async fn on_spread(
        self: Arc<Node>,
        file: OwnedFd,
        call: CallArguments,
        cancelled: Arc<Notify>,
    ) -> Result<Done> {
        let _held = self.hold_for(&file, &call, &cancelled).await?;
        let object = Object::new(file, Purpose::Calls(RemoteKind::File), Vec::new());
        match call {
            CallArguments::Plain { number, arguments, input } => {
                self.plain(object.into(), number, arguments, input).await
            }
            call => on_file(&object, call),
        }
    }

    /// Has a file hold what other nodes have written to their mappings of it, while it is read, written, cut or sealed.
    pub(super) async fn hold_for(
        &self,
        file: &OwnedFd,
        call: &CallArguments,
        cancelled: &Notify,
    ) -> Result<Held<'_>> {
        let spread = || self.replica_of_file(file);
        let unless_all_stays = |bytes: u64| {
            // It may have been cut by its name just now: what comes home behind its end is dropped.
            let least = || fstat(file).map_or(0, |stat| bytes.min(stat.st_size.cast_unsigned()));
            spread().filter(|replica| least() < replica.bytes())
        };
        let (replica, writes) = match *call {
            CallArguments::Read { .. } | CallArguments::Plain { number: PREAD64, .. } => {
                (spread(), false)
            }
            CallArguments::Write { .. }
            | CallArguments::WriteWith { .. }
            | CallArguments::Plain { number: PWRITE64, .. } => (spread(), true),
            CallArguments::Plain { number: FTRUNCATE, arguments: [bytes, ..], .. } => {
                (unless_all_stays(bytes), true)
            }
            CallArguments::Plain { number: FALLOCATE, arguments: [_, offset, ..], .. } => {
                // It would fill the hole of a page that is elsewhere: who has that mapped here would read zeros.
                (unless_all_stays(offset - offset % PAGE), true)
            }
            CallArguments::Plain { number, arguments: [command, added, ..], .. }
                if seals(number, command) && ends_writing(file, added) =>
            {
                return Ok((None, Some(self.keep_unspread(file, cancelled).await?)));
            }
            _ => (None, false),
        };
        let Some(replica) = replica else { return Ok((None, None)) };
        Ok((Some(self.shared.gather(&replica, writes).await?), None))
    }

    /// What of the fabric's shared memory a file is, if it is spread.
    pub(crate) fn replica_of_file(&self, file: &OwnedFd) -> Option<Arc<Replica>> {
        if !self.shared.has_files() {
            return None;
        }
        memory_name(file)?;
        self.shared.replica_of(&key_of_file(&fstat(file).ok()?))
    }

    /// Keeps a file from being spread. `EBUSY`: it is, and somebody has it mapped.
    async fn keep_unspread(
        &self,
        file: &OwnedFd,
        cancelled: &Notify,
    ) -> Result<MutexGuard<'_, ()>> {
        let key = key_of_file(&fstat(file)?);
        // Not given up for a move: it would begin anew after each.
        self.shared.await_unused(&key).await;
        let turn = tokio::select! {
            biased;
            turn = self.spreading.lock() => turn,
            // Who has the turn may wait for the caller to stand still.
            () = cancelled.notified() => return Err(Errno::INTR),
        };
        self.shared.replica_of(&key).is_none().then_some(turn).ok_or(Errno::BUSY)
    }
}

fn seals(number: u32, command: u64) -> bool {
    number == FCNTL && command & 0xffff_ffff == F_ADD_SEALS
}

/// Whether a file takes further seals, and these keep from writing to it. `F_SEAL_EXEC` does for what can be executed.
fn ends_writing(file: &OwnedFd, added: u64) -> bool {
    let has = |any: SealFlags| added & u64::from(any.bits()) != 0;
    let is_executable = || fstat(file).is_ok_and(|stat| stat.st_mode & 0o111 != 0);
    fcntl_get_seals(file).is_ok_and(|now| !now.contains(SealFlags::SEAL))
        && (has(SealFlags::WRITE | SealFlags::FUTURE_WRITE)
            || has(SealFlags::EXEC) && is_executable())
}
