//! Whether a process that leaves is the only reader of a pipe or socket: else a relay would take what others are to read.

use super::capture::{Capture, path_of};
use super::fdinfo;
use crate::host;
use rustix::fs::{OFlags, Stat, fcntl_getfl};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// How often a process's pipes are looked at again while another one still has a read end in passing: a
/// shell closes its own copies just after it forked.
const LOOKS_MAX: u32 = 4;
/// The first time; then twice as long each time.
const LOOK_AGAIN_AFTER: Duration = Duration::from_micros(750);

/// Who can read a pipe or socket, beside the process that leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Readers {
    Nobody,
    /// At another number than 0: perhaps about to be closed. Or it is not known.
    Passing,
    /// As its standard input, which nobody closes after a fork; a parent that waits; or at another node.
    Staying,
}

impl Capture {
    /// Whether nobody else reads the pipe, or has the socket. Who has just forked is given time to close his.
    pub(super) fn is_only_reader(&mut self, fd: &OwnedFd, stat: &Stat) -> bool {
        loop {
            match self.other_readers(fd, (stat.st_dev, stat.st_ino)) {
                Readers::Nobody => return true,
                Readers::Passing if self.looks < LOOKS_MAX => {}
                _ => return false,
            }
            std::thread::sleep(LOOK_AGAIN_AFTER * (1 << self.looks));
            self.looks += 1;
            self.holders = None;
        }
    }

    fn other_readers(&mut self, fd: &OwnedFd, file: (u64, u64)) -> Readers {
        let (node, own) = (self.offer.node.clone(), self.host_pid);
        // Before the processes are looked at and after: see `image/sharers.rs`.
        let is_kept =
            || node.homes.of_file(file).iter().any(|(_, end)| !only_writes_bytes(&end.original));
        if is_kept() {
            return Readers::Staying;
        }
        let link = path_of(fd.as_fd()).unwrap_or_default();
        if host::link(own, "fd/0").as_ref() == Ok(&link) && can_read(own, 0) && self.parent_has(0) {
            return Readers::Staying;
        }
        let (parent, holders) = (self.parent(), self.holders());
        let Some(all) = holders.of_link(&link) else { return Readers::Passing };
        let others = all.iter().filter(|(pid, number)| *pid != own && can_read(*pid, *number));
        match others.map(|&(pid, number)| number == 0 || Some(pid) == parent && waits(pid)).max() {
            Some(true) => Readers::Staying,
            Some(false) => Readers::Passing,
            None if is_kept() => Readers::Staying,
            // Mostly a writer has ended.
            None if holders.may_lack(&node, file) => Readers::Passing,
            None => Readers::Nobody,
        }
    }
}

/// Whether an end of a pipe neither reads nor writes packets.
fn only_writes_bytes(end: &OwnedFd) -> bool {
    fcntl_getfl(end).is_ok_and(|flags| flags & (OFlags::RWMODE | OFlags::DIRECT) == OFlags::WRONLY)
}

/// Whether a process is in read(2) or futex(2), as who waits for a child's exec, output or end.
fn waits(pid: u32) -> bool {
    host::proc_text(pid, "syscall")
        .is_ok_and(|call| matches!(call.split(' ').next(), Some("0" | "202")))
}

fn can_read(pid: u32, number: i32) -> bool {
    let flags = fdinfo::flags(&fdinfo::of(pid, number).unwrap_or_default());
    flags & OFlags::RWMODE.bits() != OFlags::WRONLY.bits()
}
