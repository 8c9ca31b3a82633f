//! `OP_PIDFD*`: descriptors that stand for processes of any node (pidfd_open(2)).
//!
//! ```text
//! guest's end <---- socket pair ----> daemon's end     by the inode of the guest's end: the process
//!   readable (end of file)   <--shut down when the process has ended
//!   closed by all holders      --------> hang-up: the entry is dropped at the next look
//! ```
//! A host's own pidfd would name a host process, which ends when its program executes or moves
//! elsewhere. The table tells the end wherever it comes; a watch that hears nothing is renewed.

use crate::call::DoorbellCall;
use crate::node::{Node, Pending, State};
use dunix_guest_abi::doorbell::{PIDFD_ENDED, PIDFD_NONBLOCK};
use dunix_ids::Pid;
use dunix_limits::shares::{Shares, is_ample};
use dunix_linux::socket_options::refuse_descriptors;
use dunix_linux::waiting_call::drop_briefly;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{self, Answer};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, OFlags, Stat, fcntl_setfl, fstat};
use rustix::net::{
    AddressFamily, SendFlags, Shutdown, SocketFlags, SocketType, send, shutdown, socketpair,
    sockopt,
};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};

/// Most descriptors for processes that guests of a node have made and not closed; beyond his share a user's new one
/// answers `ENFILE`.
const PIDFDS_MAX: usize = 8192;

/// The least number of them at which closed ones are looked for.
const SWEEP_MIN: usize = 64;

/// So many unread bytes keep a socket with the smallest buffer from being writable, which a descriptor for a process never is.
const FILLING_BYTES: usize = 1280;

/// The descriptors for processes.
#[derive(Debug, Default)]
pub(crate) struct Pidfds {
    /// By the inodes of the guests' ends.
    open: BTreeMap<u64, Pidfd>,
    /// How many there may be before closed ones are looked for.
    sweep_at: usize,
    shares: Shares<PIDFDS_MAX>,
}

#[derive(Debug)]
struct Pidfd {
    pid: Pid,
    /// Who has made it.
    user: u32,
    end: OwnedFd,
    has_ended: bool,
}

impl Pidfd {
    fn make_ready(&mut self) {
        self.has_ended = true;
        let _ = shutdown(&self.end, Shutdown::Write);
    }

    /// Whether nobody has the guest's end any more.
    fn is_closed(&self) -> bool {
        let mut look = [PollFd::new(&self.end, PollFlags::empty())];
        let looked = poll(&mut look, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        looked.is_ok() && look[0].revents().contains(PollFlags::HUP)
    }
}

impl Pidfds {
    /// The process that a guest's descriptor is about, and whether it has ended.
    pub(crate) fn find(&self, stat: &Stat) -> Option<(Pid, bool)> {
        let is_socket = FileType::from_raw_mode(stat.st_mode) == FileType::Socket;
        let inode = is_socket.then_some(stat.st_ino)?;
        self.open.get(&inode).map(|pidfd| (pidfd.pid, pidfd.has_ended))
    }

    /// A wait has found the end of a process, of which the watches may hear later.
    pub(crate) fn note_end(&mut self, pid: Pid) {
        let its = self.open.values_mut().filter(|pidfd| pidfd.pid == pid && !pidfd.has_ended);
        its.for_each(Pidfd::make_ready);
    }

    fn make(&mut self, pid: Pid, flags: u64, user: u32) -> Result<(OwnedFd, u64)> {
        if self.open.len() >= self.sweep_at || !self.shares.has_room(user, 1) {
            let closed = self.open.iter().filter(|(_, pidfd)| pidfd.is_closed());
            for inode in closed.map(|(inode, _)| *inode).collect::<Vec<u64>>() {
                self.forget(inode);
            }
            self.sweep_at = (2 * self.open.len()).clamp(SWEEP_MIN, PIDFDS_MAX);
        }
        if !self.shares.has_room(user, 1) {
            return Err(Errno::NFILE);
        }
        let (guests, end) =
            socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        refuse_descriptors(end.as_fd());
        sockopt::set_socket_send_buffer_size(&guests, FILLING_BYTES)?;
        send(&guests, &[0; FILLING_BYTES], SendFlags::DONTWAIT)?;
        if flags & PIDFD_NONBLOCK != 0 {
            fcntl_setfl(&guests, OFlags::NONBLOCK)?;
        }
        let inode = fstat(&guests)?.st_ino;
        self.shares.take(user, 1);
        self.open.insert(inode, Pidfd { pid, user, end, has_ended: false });
        Ok((guests, inode))
    }

    fn forget(&mut self, inode: u64) {
        let Some(pidfd) = self.open.remove(&inode) else { return };
        self.shares.give_back(pidfd.user, 1);
        drop_briefly(pidfd);
    }

    /// What a watch came to; returns the process if the watch is to go on.
    fn watched(
        &mut self,
        inode: u64,
        result: std::result::Result<Answer, processes::Errno>,
    ) -> Option<Pid> {
        let pidfd = self.open.get_mut(&inode)?;
        if matches!(result, Ok(Answer::Node(_) | Answer::Pid(_))) {
            if !pidfd.is_closed() {
                return Some(pidfd.pid);
            }
            self.forget(inode);
            return None;
        }
        // Too many operations are open: to be ready too early is better than never.
        pidfd.make_ready();
        None
    }
}

impl Node {
    pub(crate) fn handle_pidfd_open(&self, call: DoorbellCall) {
        let (asked, flags) = (call.pid_arg(1), call.arg(2));
        let pid = match asked {
            Ok(Some(pid)) if flags & !PIDFD_NONBLOCK == 0 => pid,
            Ok(_) => return call.refuse(Errno::INVAL),
            Err(errno) => return call.refuse(errno),
        };
        let made = self.with(|state, _| match state.table.process_of(pid) {
            // A thread that is not its process's first.
            Some(process) if process != pid => Err(Errno::INVAL),
            _ => {
                let caller = call.caller()?.pid;
                if !is_ample(state.pidfds.shares.total() + 1, PIDFDS_MAX) {
                    state.refresh_credentials(caller, self.ids_base);
                }
                let user = state.user_of(caller)?;
                state.pidfds.make(pid, flags, user)
            }
        });
        let (guests, inode) = match made {
            Ok(made) => made,
            Err(errno) => return call.refuse(errno),
        };
        if pid == Pid::INIT {
            // No program runs as process 1, and it does not end.
            return call.answer_fd(guests.as_fd());
        }
        // A parent may know of the end before a node that the child has left knows that: a watch would be kept there.
        if call.caller().is_ok_and(|it| self.look(|state| state.table.has_zombie(it.pid, pid))) {
            self.end_was_watched(inode, Ok(Answer::Done));
            return call.answer_fd(guests.as_fd());
        }
        let runs_here = self.look(|state| state.host_pid(pid).is_some());
        self.watch_end(inode, pid);
        if runs_here {
            return call.answer_fd(guests.as_fd());
        }
        // Whether it exists is asked behind the watch: a zombie's descriptor is ready when the caller gets it.
        self.with(|state, now| {
            let token = state.expect_reply(Pending::Pidfd(call, guests));
            state.table.locate(now, token, pid);
        });
    }

    fn watch_end(&self, inode: u64, pid: Pid) {
        self.with(|state, now| {
            let token = state.expect_reply(Pending::End(inode));
            state.table.watch_end(now, token, inode, pid);
        });
    }

    /// A watch has ended, or is to be renewed.
    pub(crate) fn end_was_watched(
        &self,
        inode: u64,
        result: std::result::Result<Answer, processes::Errno>,
    ) {
        let goes_on = self.with(|state, _| state.pidfds.watched(inode, result));
        if let Some(pid) = goes_on {
            self.watch_end(inode, pid);
        }
    }

    pub(crate) fn handle_pidfd(&self, call: DoorbellCall) {
        let found = call.take_fd(call.int_arg(1)).and_then(|fd| {
            // The status of a file may have to come from another node.
            rustix::net::sockopt::socket_type(&fd).map_err(|_| Errno::BADF)?;
            let stat = fstat(&fd)?;
            self.look(|state| state.pidfd_value(&stat)).ok_or(Errno::BADF)
        });
        call.conclude(found);
    }
}

impl State {
    /// `OP_PIDFD`'s answer for a descriptor.
    pub(crate) fn pidfd_value(&self, stat: &Stat) -> Option<i64> {
        let (pid, has_ended) = self.pidfds.find(stat)?;
        let ended = if has_ended { PIDFD_ENDED.cast_signed() } else { 0 };
        Some(i64::from(pid.get()) | ended)
    }
}
