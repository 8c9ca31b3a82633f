//! What an arriving process does by itself for its descriptors once it has them.

use super::fdinfo;
use crate::moving::syscalls::{CLOSE, DUP3, EPOLL_CTL, EPOLL_WAIT, FCNTL, IOCTL, TIMERFD_SETTIME};
use dunix_linux::Errno;
use dunix_linux::shortage::or_nothing;
use dunix_wire::processes::image::{EpollDuplicate, EpollMember, Signalling, TimerState};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

const F_SETFD: u64 = 2;
const F_SETOWN: u64 = 8;
const F_SETSIG: u64 = 10;
const FD_CLOEXEC: u64 = 1;
const EPOLL_CTL_ADD: u64 = 1;
const EPOLL_CTL_MOD: u64 = 3;
/// `EPOLLIN`, `EPOLLPRI` and `EPOLLOUT`.
const ANY_EVENT: u32 = 0x7;
/// `EPOLLERR` and `EPOLLHUP`, which only a member lacks that has had its one event (`EPOLLONESHOT`).
pub(super) const ARMED: u32 = 0x18;
pub(crate) const TFD_TIMER_ABSTIME: u64 = 1;
const TFD_TIMER_CANCEL_ON_SET: u32 = 2;
const FIOASYNC: u64 = 0x5452;
/// Sets how many expirations nobody has read.
const TFD_IOC_SET_TICKS: u64 = 0x4008_5400;
const SECOND_NS: u64 = 1_000_000_000;

/// A system call that only the process itself can make for its descriptors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Late {
    /// Sets `FD_CLOEXEC`: what starts the process is an exec itself.
    CloseOnExec { fd: i32 },
    /// Gives a description a further number.
    Duplicate { fd: i32, to: i32 },
    /// Takes that away again.
    Close { fd: i32 },
    /// Adds a member to an epoll set.
    Watch { epoll: i32, member: EpollMember },
    /// Adds one that has had its one event. No call does just that: it waits for any, so that it can have one again.
    WatchSpent { epoll: i32, member: EpollMember },
    /// Takes an event of a set, if there is one.
    Spend { epoll: i32 },
    /// Has such a member wait for as little as can be, if it has had none.
    Narrow { epoll: i32, member: EpollMember },
    /// Arms a timerfd, by the clocks that the process sees.
    Arm { fd: i32, flags: u64, due: u64, period: u64 },
    /// Sets what a timerfd has counted.
    Count { fd: i32, ticks: u64 },
    /// Becomes the one whom a description signals. The kernel remembers the rights with which that is done.
    Own { fd: i32 },
    /// Says by which signal.
    Signal { fd: i32, signal: u8 },
    /// Turns `O_ASYNC` on or off.
    Async { fd: i32, is_on: bool },
}

impl Late {
    /// Gives an epoll set its members. Those that are spent come first: no event of another one is taken.
    pub(crate) fn watch(epoll: i32, members: &[EpollMember]) -> Vec<Late> {
        let (spent, armed): (Vec<EpollMember>, Vec<_>) =
            members.iter().partition(|member| member.events & ARMED == 0);
        let spend = |member| [Late::WatchSpent { epoll, member }, Late::Spend { epoll }];
        let armed = armed.into_iter().flat_map(|member| Late::add(epoll, member));
        spent.into_iter().flat_map(spend).chain(armed).collect()
    }

    /// Adds a member, which has a number that it has lost for that moment. For before locks and `FD_CLOEXEC` are set.
    fn add(epoll: i32, member: EpollMember) -> Vec<Late> {
        let (watch, lost) = (|epoll: i32| Late::Watch { epoll, member }, member.fd);
        match member.duplicate {
            None => vec![watch(epoll)],
            Some(EpollDuplicate { fd, spare: None }) => {
                vec![Late::Duplicate { fd, to: lost }, watch(epoll), Late::Close { fd: lost }]
            }
            Some(EpollDuplicate { fd, spare: Some(spare) }) => vec![
                Late::Duplicate { fd: lost, to: spare },
                Late::Duplicate { fd, to: lost },
                watch(if epoll == lost { spare } else { epoll }),
                Late::Duplicate { fd: spare, to: lost },
                Late::Close { fd: spare },
            ],
        }
    }

    /// What is left to do when a process has made these calls: for members that were to be spent, and were not ready for anything.
    pub(crate) fn after(made: &[Late], host_pid: u32) -> Result<Vec<Late>, Errno> {
        let (mut armed, mut left) = (BTreeMap::<i32, BTreeSet<i32>>::new(), Vec::new());
        for late in made {
            let Late::WatchSpent { epoll, member } = *late else { continue };
            if let Entry::Vacant(unknown) = armed.entry(epoll) {
                let info = or_nothing(fdinfo::of(host_pid, epoll))?;
                let members = fdinfo::epoll_members(&info).into_iter().flatten();
                let members = members.filter(|(it, _)| it.events & ARMED != 0);
                unknown.insert(members.map(|(it, _)| it.fd).collect());
            }
            if armed[&epoll].contains(&member.fd) {
                left.push(Late::Narrow { epoll, member });
            }
        }
        Ok(left)
    }

    /// Makes a timerfd, which is not armed, stand as the original does.
    ///
    /// A period that began in the past expires at once and counts all that it has missed: so it begins
    /// with the first expiration that nobody has read, and no time passes between arming and counting.
    pub(crate) fn set_timer(fd: i32, timer: &TimerState) -> Vec<Late> {
        let TimerState { due, period, ticks, .. } = *timer;
        let flags = u64::from(timer.set_with & TFD_TIMER_CANCEL_ON_SET) | TFD_TIMER_ABSTIME;
        let arm = |due| Late::Arm { fd, flags, due, period };
        let first = ticks.checked_mul(period).and_then(|unread| due.checked_sub(unread));
        match (due, ticks, first) {
            (0, 0, _) => vec![],
            // It expired once, when nobody can tell any more.
            (0, 1, _) => vec![arm(1)],
            (0, ..) => vec![Late::Count { fd, ticks }],
            (_, _, Some(first @ 1..)) if ticks == 0 || period > 0 => vec![arm(first)],
            // Somebody has set what it counts.
            _ => vec![arm(due), Late::Count { fd, ticks }],
        }
    }

    /// Makes a descriptor signal as the original does.
    pub(crate) fn set_signals(fd: i32, signalling: Signalling) -> impl Iterator<Item = Late> {
        let Signalling { is_on, is_owner, signal } = signalling;
        let calls = [
            (signal != 0, Late::Signal { fd, signal }),
            (is_owner, Late::Own { fd }),
            // A signal names the descriptor by which it was turned on, which may have been a daemon's.
            (is_on, Late::Async { fd, is_on: false }),
            (is_on, Late::Async { fd, is_on: true }),
        ];
        calls.into_iter().filter_map(|(is_made, call)| is_made.then_some(call))
    }

    /// The call's number and arguments in the process that the host calls `host_pid`; [`Late::structure`] goes to the address `data`.
    pub(crate) fn call(&self, host_pid: u32, data: u64) -> (u64, [u64; 6]) {
        let number = |fd: i32| u64::from(fd.cast_unsigned());
        match *self {
            Late::CloseOnExec { fd } => (FCNTL, [number(fd), F_SETFD, FD_CLOEXEC, 0, 0, 0]),
            Late::Duplicate { fd, to } => (DUP3, [number(fd), number(to), 0, 0, 0, 0]),
            Late::Close { fd } => (CLOSE, [number(fd), 0, 0, 0, 0, 0]),
            Late::Spend { epoll } => (EPOLL_WAIT, [number(epoll), data, 1, 0, 0, 0]),
            Late::Narrow { epoll, member } => {
                (EPOLL_CTL, [number(epoll), EPOLL_CTL_MOD, number(member.fd), data, 0, 0])
            }
            Late::Watch { epoll, member } | Late::WatchSpent { epoll, member } => {
                (EPOLL_CTL, [number(epoll), EPOLL_CTL_ADD, number(member.fd), data, 0, 0])
            }
            Late::Arm { fd, flags, .. } => (TIMERFD_SETTIME, [number(fd), flags, data, 0, 0, 0]),
            Late::Count { fd, .. } => (IOCTL, [number(fd), TFD_IOC_SET_TICKS, data, 0, 0, 0]),
            Late::Own { fd } => (FCNTL, [number(fd), F_SETOWN, host_pid.into(), 0, 0, 0]),
            Late::Signal { fd, signal } => (FCNTL, [number(fd), F_SETSIG, signal.into(), 0, 0, 0]),
            Late::Async { fd, .. } => (IOCTL, [number(fd), FIOASYNC, data, 0, 0, 0]),
        }
    }

    /// The structure that the call reads: for an epoll set `struct epoll_event`, packed as on x86-64.
    pub(crate) fn structure(&self) -> Option<Vec<u8>> {
        let words = |words: &[u64]| words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        let event =
            |events: u32, data: u64| [&events.to_ne_bytes()[..], &data.to_ne_bytes()].concat();
        match *self {
            Late::CloseOnExec { .. }
            | Late::Duplicate { .. }
            | Late::Close { .. }
            | Late::Own { .. }
            | Late::Signal { .. } => None,
            Late::Async { is_on, .. } => Some(words(&[is_on.into()])),
            Late::Watch { member, .. } | Late::Narrow { member, .. } => {
                Some(event(member.events, member.data))
            }
            Late::WatchSpent { member, .. } => Some(event(member.events | ANY_EVENT, member.data)),
            Late::Spend { .. } => Some(event(0, 0)),
            Late::Arm { due, period, .. } => {
                let spec = [period, due].map(|ns| [ns / SECOND_NS, ns % SECOND_NS]);
                Some(words(spec.as_flattened()))
            }
            Late::Count { ticks, .. } => Some(words(&[ticks])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(due: u64, period: u64, ticks: u64) -> Vec<Late> {
        Late::set_timer(3, &TimerState { clock: 1, set_with: 2, due, period, ticks })
    }

    fn arm(due: u64, period: u64) -> Late {
        Late::Arm { fd: 3, flags: 3, due, period }
    }

    #[test]
    fn a_timer_begins_with_what_nobody_has_read() {
        assert_eq!(set(100, 10, 0), [arm(100, 10)]);
        assert_eq!(set(100, 10, 4), [arm(60, 10)]);
        assert_eq!(set(100, 0, 0), [arm(100, 0)]);
        assert_eq!(set(0, 0, 1), [arm(1, 0)]);
        assert_eq!(set(0, 0, 0), []);
        assert_eq!(set(0, 5, 0), []);
    }

    #[test]
    fn what_was_counted_otherwise_is_set() {
        let count = |ticks| Late::Count { fd: 3, ticks };
        assert_eq!(set(100, 10, 10), [arm(100, 10), count(10)]);
        assert_eq!(set(100, 10, u64::MAX), [arm(100, 10), count(u64::MAX)]);
        assert_eq!(set(100, 0, 2), [arm(100, 0), count(2)]);
        assert_eq!(set(0, 0, 2), [count(2)]);
    }

    #[test]
    fn a_set_that_cannot_be_read_is_not_taken_for_spent() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            let member = EpollMember { fd: 1, events: 0, data: 0, duplicate: None };
            let made = Late::watch(0, &[member]);
            assert_eq!(Late::after(&made, std::process::id()), Err(Errno::MFILE));
        });
    }
}
