//! A time that one thread waits for, and that others put off without waking it (timerfd_create(2)).

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fd::OwnedFd,
    time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create,
        timerfd_settime,
    },
};
use std::{io, time::Duration};

/// Rings from its time on, until it is set again.
pub(crate) struct Alarm(OwnedFd);

impl Alarm {
    pub(crate) fn new() -> io::Result<Alarm> {
        Ok(Alarm(timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?))
    }

    /// Has it ring after some time, which is not zero; `None`: never.
    pub(crate) fn set(&self, after: Option<Duration>) {
        let it_value = timespec(after.unwrap_or_default());
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        // Only a time that is none is refused.
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once);
    }

    /// Waits until it rings; says whether it does.
    pub(crate) fn wait(&self, longest: Duration) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timespec(longest))) == Ok(1)
    }
}

fn timespec(span: Duration) -> Timespec {
    Timespec { tv_sec: span.as_secs().cast_signed(), tv_nsec: span.subsec_nanos().into() }
}
