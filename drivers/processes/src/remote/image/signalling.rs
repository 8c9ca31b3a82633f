//! How the descriptions of a process that leaves signal it (fcntl(2), "Managing signals").
//!
//! At its next node it names itself their owner, with its own rights. Refuses: to let it go if those are more than the setter's were. To take his
//! users for that call would let him signal the process meanwhile.

use super::capture::{Capture, Unmovable};
use crate::host::{self, Status};
use dunix_guest_abi::signal::may_own_again;
use dunix_linux::{Errno, notices};
use dunix_wire::processes::image::Signalling;
use rustix::fs::{FileType, OFlags, Stat, fcntl_getfl};
use rustix::termios::isatty;
use std::os::fd::{AsFd, OwnedFd};

impl Capture {
    /// How a description signals, if it is of a kind that can.
    pub(super) fn signalling(&self, fd: &OwnedFd, stat: &Stat) -> Option<Signalling> {
        let kind = FileType::from_raw_mode(stat.st_mode);
        let is_terminal = kind == FileType::CharacterDevice && isatty(fd);
        if !matches!(kind, FileType::Fifo | FileType::Socket | FileType::Unknown) && !is_terminal {
            return None;
        }
        let owner = notices::owner(fd.as_fd()).ok()?;
        let signal = notices::signal(fd.as_fd()).ok()?.unwrap_or(0);
        let is_on = fcntl_getfl(fd).ok()?.contains(OFlags::ASYNC);
        let is_owner = owner.is_some_and(|owner| host::has_thread(self.host_pid, owner));
        Some(Signalling { is_on, is_owner, signal })
    }

    /// Makes sure that the process may name itself again as the owner of its descriptor `number`.
    pub(super) fn check_setter(&self, number: i32, fd: &OwnedFd) -> Result<(), Unmovable> {
        let [uid, euid, _] = Status::of(self.host_pid, self.offer.node.ids_base)?.uids;
        if may_own_again(self.setter_of(fd)?, [uid, euid]) {
            return Ok(());
        }
        let what = "one that signals it by the rights of another user (F_SETOWN)";
        Err(Unmovable::Descriptor { fd: number, what })
    }

    /// The real and the effective user of who has named a description's owner, as guests number them. This daemon's are no guest's.
    pub(crate) fn setter_of(&self, fd: &OwnedFd) -> Result<[u32; 2], Errno> {
        Ok(notices::setter(fd.as_fd())?.map(|user| user.wrapping_sub(self.offer.node.ids_base)))
    }
}
