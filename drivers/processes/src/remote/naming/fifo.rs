//! FIFOs of the tree (fifo(7)): all nodes use the pipe of the one that keeps it.
//!
//! ```text
//!  open(2) --kernel: attributes?--> the gate: kept here ------> the kernel opens it
//!     ^                                `--- not --> the shim's call of the daemon, with an O_PATH handle
//!     `----- kept here now <---- keep_name <-----------'
//!                `-- kept elsewhere: OpenFifo --> the keeper's kernel opens it, an object for calls
//! ```
//! Whoever opens it first keeps it. An open that waits for its other end waits in the keeper's kernel,
//! so that both ends meet there wherever they are.

use crate::call::Caller;
use crate::host;
use crate::node::Node;
use crate::remote::home::execute::failed;
use crate::remote::home::objects::{Object, Purpose};
use crate::remote::home::waiting::until_cancelled;
use crate::remote::home::watch::ready_now;
use dunix_guest_abi::doorbell::REMOTE_NOT;
use dunix_ids::{Ino, NodeId};
use dunix_linux::{Errno, Result};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::{CallExtra, CallOutcome, FifoWish, ProcessesCall, SharedName};
use rustix::fs::{Access, FileType, Mode, OFlags, fstat, open};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How often the keeper is asked for anew: it may have let go of a name that was deleted.
const TURNS_MAX: usize = 3;
/// How often, and how long at most, a thread is looked at that is about to wait for the tree.
const LOOK_EVERY: Duration = Duration::from_micros(100);
const LOOKS_MAX: usize = 10_000;

/// What open(2) may set for a pipe.
const FLAGS: OFlags = OFlags::RWMODE.union(OFlags::NONBLOCK).union(OFlags::APPEND);

impl Node {
    /// Whether a thread of this host that looks at a FIFO of the tree may go on, because the FIFO is kept
    /// here or the thread does not open it. Blocks for a moment.
    pub(crate) fn lets_open(&self, ino: Ino, host_tid: u32) -> bool {
        self.names.is_here(&SharedName::Fifo(ino))
            || host::has_thread(std::process::id(), host_tid)
            || !opens_now(host_tid)
    }

    /// Begins to open the FIFO that a process has a handle on; the ticket of the call.
    pub(crate) fn begin_open(
        self: &Arc<Node>,
        Caller { pid, host_pid, host_tid, .. }: Caller,
        number: i32,
        flags: u64,
    ) -> Result<u64> {
        let handle = host::take_fd(host_pid, number)?;
        let flags = OFlags::from_bits_truncate(u32::try_from(flags & 0xffff_ffff).unwrap_or(0));
        let ticket = self.with(|state, _| state.begin_call(pid, self.id))?;
        let cancelled = self.homes.begin_call(self.id, ticket);
        let node = self.clone();
        self.spawn_errand(pid, async move {
            let opened = node.open_fifo((ticket, host_tid), handle, flags, &cancelled).await;
            node.homes.end_call(node.id, ticket);
            let (home, outcome) = opened.unwrap_or_else(|errno| (node.id, failed(errno)));
            node.conclude_call(pid, home, ticket, outcome).await;
        });
        Ok(ticket)
    }

    async fn open_fifo(
        self: &Arc<Node>,
        (ticket, host_tid): (u64, u32),
        handle: OwnedFd,
        flags: OFlags,
        cancelled: &Notify,
    ) -> Result<(NodeId, CallOutcome)> {
        let handle = Arc::new(handle);
        let looked_at = handle.clone();
        // The tree is asked.
        let node = self.clone();
        let checked = self.runtime.spawn_blocking(move || node.check(host_tid, &looked_at, flags));
        let ino = checked.await.unwrap_or(Err(Errno::IO))?;
        for _ in 0..TURNS_MAX {
            let copy = rustix::io::fcntl_dupfd_cloexec(&handle, 0)?;
            let keeper = self.keep_name(&SharedName::Fifo(ino), copy).await?;
            let Some(mesh) = self.mesh.as_ref().filter(|_| keeper != self.id) else {
                return Ok((self.id, CallOutcome { value: REMOTE_NOT, ..CallOutcome::default() }));
            };
            let wish = FifoWish { ticket, ino, flags: (flags & FLAGS).bits() };
            let call = ProcessesCall::OpenFifo(wish);
            let outcome = self.call_until(mesh, (keeper, ticket), &call, cancelled).await;
            if outcome.value != failed(Errno::STALE).value {
                return Ok((keeper, outcome));
            }
        }
        Err(Errno::NXIO)
    }

    /// The number of a FIFO of the tree that a thread may open so.
    fn check(&self, host_tid: u32, handle: &OwnedFd, flags: OFlags) -> Result<Ino> {
        let stat = fstat(handle)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::Fifo || !self.is_trees(stat.st_dev) {
            return Err(Errno::PROTO);
        }
        let wanted = match flags & OFlags::RWMODE {
            OFlags::RDONLY => Access::READ_OK,
            OFlags::WRONLY => Access::WRITE_OK,
            _ => Access::READ_OK | Access::WRITE_OK,
        };
        self.check_file_access(host_tid, handle, wanted)?;
        Ok(Ino(stat.st_ino))
    }

    /// At the keeper: opens a FIFO for a process elsewhere.
    pub(crate) async fn open_fifo_for(
        &self,
        from: NodeId,
        wish: FifoWish,
        cancelled: Arc<Notify>,
    ) -> CallOutcome {
        let FifoWish { ticket, ino, flags } = wish;
        let flags = OFlags::from_bits_truncate(flags) & FLAGS;
        let opened = match self.names.handle(&SharedName::Fifo(ino)) {
            Some(handle) => open_unless_cancelled(handle, flags, &cancelled).await,
            None => Err(Errno::STALE),
        };
        self.homes.end_call(from, ticket);
        let kept = opened.and_then(|fd| {
            let ready = ready_now(&fd);
            let purpose = Purpose::Calls(RemoteKind::Pipe);
            let object = self.homes.keep(Object::new(fd, purpose, Vec::new()), from)?;
            Ok(CallExtra::Opened { object, pts: 0, ready })
        });
        match kept {
            Ok(extra) => CallOutcome { extra, ..CallOutcome::default() },
            Err(errno) => failed(errno),
        }
    }
}

/// Opens a FIFO, which may take for ever.
async fn open_unless_cancelled(
    handle: Arc<OwnedFd>,
    flags: OFlags,
    cancelled: &Notify,
) -> Result<OwnedFd> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NOCTTY;
    let call = move || open(format!("/proc/self/fd/{}", handle.as_raw_fd()), flags, Mode::empty());
    until_cancelled(call, cancelled).await
}

/// Whether a thread that waits for the tree is in a call that opens a file.
fn opens_now(host_tid: u32) -> bool {
    /// The numbers of open(2), creat(2), openat(2) and openat2(2).
    const OPENS: [&str; 4] = ["2", "85", "257", "437"];
    for _ in 0..LOOKS_MAX {
        let Ok(text) = std::fs::read_to_string(format!("/proc/{host_tid}/syscall")) else {
            return false;
        };
        match text.split_whitespace().next() {
            // It has asked, and is about to wait for the answer.
            Some("running") => std::thread::sleep(LOOK_EVERY),
            number => return number.is_some_and(|number| OPENS.contains(&number)),
        }
    }
    tracing::warn!(host_tid, "a thread that looks at a FIFO does not wait for it");
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_open_waits_for_its_other_end_or_until_it_is_given_up() {
        let path = std::env::temp_dir().join(format!("dunix-fifo-{}", std::process::id()));
        let fifo = FileType::Fifo;
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &path, fifo, mode, 0).unwrap();
        let handle = rustix::fs::open(&path, OFlags::PATH, rustix::fs::Mode::empty()).unwrap();
        std::fs::remove_file(&path).unwrap();
        let handle = Arc::new(handle);
        let never = Notify::new();
        let read = open_unless_cancelled(handle.clone(), OFlags::RDONLY, &never);
        let write = open_unless_cancelled(handle.clone(), OFlags::WRONLY, &never);
        let (read, write) = tokio::join!(read, write);
        rustix::io::write(write.unwrap(), b"x").unwrap();
        let mut byte = [0];
        assert_eq!(rustix::io::read(read.unwrap(), &mut byte), Ok(1));
        let cancelled = Notify::new();
        cancelled.notify_one();
        let given_up = open_unless_cancelled(handle.clone(), OFlags::RDONLY, &cancelled).await;
        assert_eq!(given_up.err(), Some(Errno::INTR));
        let flags = OFlags::WRONLY | OFlags::NONBLOCK;
        let alone = open_unless_cancelled(handle, flags, &never).await;
        assert_eq!(alone.err(), Some(Errno::NXIO));
    }
}
