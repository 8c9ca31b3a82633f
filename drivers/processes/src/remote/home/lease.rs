//! Descriptions with a lease (fcntl(2), "Leases") stay at their home, whose kernel keeps it. That kernel cannot signal a holder who has
//! left, so this daemon looks at the lease for him.
//!
//! ```text
//!  the holder leaves ─► looked at, again and again ─► it is being broken: he is signalled, wherever he is
//!                              └─► until it is gone, or nobody elsewhere has the description
//! ```
//! Refuses: to open the file at the next node, which would break the lease; to change leases, for which a process comes here.

use super::deferred_close::Aside;
use crate::heralds::{SIGIO, sender_of};
use crate::node::{Node, lock};
use crate::remote::image::capture::{Capture, LOCKED, Unmovable};
use crate::remote::image::fdinfo;
use dunix_ids::Pid;
use dunix_linux::shortage::or_nothing;
use dunix_linux::{Errno, notices};
use dunix_proc_table::KillTarget;
use dunix_wire::processes::image::{DescriptorKind, RemoteKind};
use dunix_wire::processes::{SignalInfo, SignalRequest};
use rustix::fs::{FileType, OFlags, Stat, fcntl_getfl};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How often a lease is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const POLL_MSG: i8 = 3;
/// `POLLIN`, `POLLRDNORM` and `POLLMSG`.
const BAND_OF_LEASES: u32 = 0x441;

/// How far a lease is broken; each step is signalled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Whole,
    ByReader,
    ByWriter,
}

/// Who is signalled about a lease, and is about to leave.
struct Holder {
    pid: Pid,
    /// Whom the kernel signals.
    host_pid: u32,
    /// The users of who has named him.
    setter: [u32; 2],
    /// His number of the descriptor.
    number: i32,
    description: Aside,
    /// What he knows.
    told: Stage,
}

impl Capture {
    /// Describes a descriptor if it has a lease.
    pub(crate) fn describe_leased(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<Option<DescriptorKind>, Unmovable> {
        let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        // A lease sets that flag, which is cheaper to ask for.
        let may_have = is_file && fcntl_getfl(fd)?.contains(OFlags::ASYNC);
        let stage = if may_have { stage_of(fd)? } else { None };
        let Some(told) = stage else { return Ok(None) };
        if self.has_locked(number)? {
            return Err(Unmovable::Descriptor { fd: number, what: LOCKED });
        }
        let kind = self.leave_for_calls(fd, stat, RemoteKind::File)?;
        let (node, host_pid) = (self.offer.node.clone(), self.host_pid);
        let is_its = |thread: u32| Path::new(&format!("/proc/{host_pid}/task/{thread}")).exists();
        if !self.is_message()
            && notices::owner(fd.as_fd())?.is_some_and(is_its)
            && let DescriptorKind::Remote { object, .. } = kind
            && let Some(object) = node.homes.get(object)
            && let Some(pid) = node.look(|state| state.table.from_host(host_pid))
        {
            let (setter, description) = (self.setter_of(fd)?, object.duplicate()?.into());
            let (watched, is_over) = oneshot::channel();
            *lock(&object.lease_watch) = Some(watched);
            let holder = Holder { pid, host_pid, setter, number, description, told };
            node.runtime.spawn(holder.watch(node.clone(), is_over));
        }
        Ok(Some(kind))
    }
}

impl Holder {
    /// Signals him while the kernel cannot. He may stay after all, or come back: then his shim has the kernel do it again.
    async fn watch(mut self, node: Arc<Node>, mut is_over: oneshot::Receiver<()>) {
        loop {
            let is_last = tokio::time::timeout(LOOK_EVERY, &mut is_over).await.is_ok();
            // What cannot be read now is seen at the next look.
            let Some(stage) = stage_of(self.description.as_fd()).unwrap_or(Some(self.told)) else {
                return;
            };
            let here = node.look(|state| state.host_pid(self.pid));
            let has_left = here != Some(self.host_pid);
            let has_closed = is_last && here.is_none();
            if has_left && !has_closed && stage > self.told {
                self.signal(&node);
                self.told = stage;
            }
            if is_last || has_left && here.is_some() {
                return;
            }
        }
    }

    fn signal(&self, node: &Node) {
        let (signal, info) = match notices::signal(self.description.as_fd()) {
            Ok(Some(signal)) => (
                signal,
                SignalInfo::Descriptor { code: POLL_MSG, band: BAND_OF_LEASES, fd: self.number },
            ),
            _ => (SIGIO, SignalInfo::Kernel),
        };
        let request = SignalRequest { signal, info, sender: sender_of(self.setter) };
        drop(node.signal_owner(KillTarget::Process(self.pid), request));
    }
}

/// That of the lease of a descriptor of this daemon, if it has one.
fn stage_of(fd: impl AsFd) -> Result<Option<Stage>, Errno> {
    let info = or_nothing(fdinfo::of(std::process::id(), fd.as_fd().as_raw_fd()))?;
    Ok(info.lines().find_map(|line| {
        // What is being broken shows what it is to become.
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["lock:", _, "LEASE", "BREAKING", "READ", ..] => Some(Stage::ByReader),
            ["lock:", _, "LEASE", "BREAKING", ..] => Some(Stage::ByWriter),
            ["lock:", _, "LEASE", ..] => Some(Stage::Whole),
            _ => None,
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_cannot_be_read_is_not_gone() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            assert_eq!(stage_of(std::io::stdin()), Err(Errno::MFILE));
        });
    }
}
