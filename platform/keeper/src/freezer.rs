//! Holding a node to its lease: a timer that the daemon sets, and guests that stand still while it has run out.
//!
//! ```text
//! running --the timer has expired--> frozen --it is set again--> running
//! ```
//! It takes no word of the daemon to freeze them, which may hang or be stopped. Frozen guests can be killed.

use dunix_linux::Errno;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// The daemon's end: a timer of `CLOCK_BOOTTIME` (timerfd_create(2)). Until it is first set nobody is frozen.
#[derive(Debug)]
pub struct LeaseTimer(OwnedFd);

impl From<OwnedFd> for LeaseTimer {
    fn from(timer: OwnedFd) -> LeaseTimer {
        LeaseTimer(timer)
    }
}

impl LeaseTimer {
    /// Lets guests run until so long after the machine's start.
    ///
    /// # Errors
    /// The descriptor is no timer.
    pub fn set(&self, until: Duration) -> Result<(), Errno> {
        let it_value = Timespec::try_from(until).map_err(|_| Errno::INVAL)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once).map(drop)
    }
}

/// The keeper's end.
#[derive(Debug)]
pub struct Freezer {
    /// Never read: it is ready from its expiry until it is set again.
    timer: OwnedFd,
    switch: OwnedFd,
    is_frozen: bool,
}

impl Freezer {
    /// Nothing tells that a timer was set: while guests are frozen it is looked at so often.
    pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(20);

    /// Makes one that writes to `switch`, the guests' `cgroup.freeze` (cgroups(7)); returns the daemon's [`LeaseTimer`], too.
    ///
    /// # Errors
    /// The host has no descriptors left.
    pub fn new(switch: OwnedFd) -> Result<(Freezer, OwnedFd), Errno> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        let theirs = rustix::io::fcntl_dupfd_cloexec(&timer, 0)?;
        Ok((Freezer { timer, switch, is_frozen: false }, theirs))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// What becomes readable when guests are to be frozen; nothing while they are.
    pub(crate) fn alarm(&self) -> Option<BorrowedFd<'_>> {
        (!self.is_frozen).then(|| self.timer.as_fd())
    }

    /// Freezes or thaws, as the timer has it now.
    pub(crate) fn follow(&mut self) -> Result<(), Errno> {
        let mut polled = [PollFd::new(&self.timer, PollFlags::IN)];
        let has_run_out = poll(&mut polled, Some(&Timespec::default()))? > 0;
        if has_run_out != self.is_frozen {
            rustix::io::write(&self.switch, if has_run_out { b"1" } else { b"0" })?;
            self.is_frozen = has_run_out;
            let news: &[u8] = match has_run_out {
                true => b"dunix: the node's lease has run out: its programs stand still\n",
                false => b"dunix: the node's lease is renewed: its programs go on\n",
            };
            // A log that is full holds nobody up.
            let _ = rustix::io::write(std::io::stderr(), news);
        }
        Ok(())
    }
}
