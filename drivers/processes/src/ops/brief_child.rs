//! The end of a brief child gets to its parent on one processor (decision 0079).
//!
//! ```text
//! parent: WAIT, held ................................................. answered: runs on where the child was
//! child:               ENDING -> exit                                  |
//! keeper:                | bound there -> reaps, reports               |
//! doorbell's thread:     ` bound there ------------> unbinds both, hears the report and the wait once more
//! ```
//! The scheduler would wake each of the three on an idle processor, which takes longer than all that they do. Nothing here decides what
//! a wait finds: a parent that is told `EAGAIN` sleeps on its slot, as it would have from the start.

use crate::call::DoorbellCall;
use crate::node::{Node, lock};
use crate::slots::SlotIndex;
use dunix_guest_abi::doorbell::WAIT_NEWEST_SHIFT;
use dunix_ids::Pid;
use dunix_linux::{Errno, processors};
use rustix::process::{Pid as HostPid, getppid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long a parent is held. A signal that does not come by this daemon waits so long, too.
const HELD_FOR: Duration = Duration::from_millis(4);
/// Most parents that are held; further ones are answered at once.
const HELD_MAX: usize = 8;

/// Parents that wait in the doorbell, and who is bound to a processor for a child's end.
pub(crate) struct BriefChildren {
    /// With the instant at which each is answered at the latest, the earliest first.
    held: Mutex<Vec<(Instant, Pid, DoorbellCall)>>,
    /// Unless it is not this daemon's parent, as in tests.
    keeper: Option<HostPid>,
    /// Where a child is ending, and the keeper if that is bound there.
    ending: Mutex<Option<(usize, Option<Bound>)>>,
}

/// A thread (`None`: the calling one) that runs on one processor until this is dropped, and those that it had.
struct Bound(Option<HostPid>, CpuSet);

impl Bound {
    fn to(processor: usize, thread: Option<HostPid>) -> Option<Bound> {
        let is_one_of = |all: &CpuSet| processor < CpuSet::MAX_CPU && all.is_set(processor);
        let had = sched_getaffinity(thread).ok().filter(is_one_of)?;
        (had.count() > 1 && processors::bind(thread, processor).is_ok()).then(|| Bound(thread, had))
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        // If none of them is left, the kernel has given it others.
        let _ = sched_setaffinity(self.0, &self.1);
    }
}

impl BriefChildren {
    pub(crate) fn new(keeper: &OwnedFd) -> BriefChildren {
        let maker = rustix::net::sockopt::socket_peercred(keeper).ok().map(|it| it.pid);
        let keeper = maker.filter(|maker| Some(*maker) == getppid());
        BriefChildren { held: Mutex::default(), keeper, ending: Mutex::default() }
    }

    /// Answers a process if it is held: it has news, a signal, or is to park.
    pub(crate) fn release(&self, parent: Pid) {
        self.release_if(|_, held| held == parent);
    }

    /// Answers those whose time is over; returns when the next one's is.
    pub(crate) fn release_overdue(&self, now: Instant) -> Option<Instant> {
        self.release_if(|until, _| until <= now);
        lock(&self.held).first().map(|(until, ..)| *until)
    }

    fn release_if(&self, is_due: impl Fn(Instant, Pid) -> bool) {
        let due: Vec<_> = lock(&self.held).extract_if(.., |it| is_due(it.0, it.1)).collect();
        due.into_iter().for_each(|(.., call)| call.refuse(Errno::AGAIN));
    }

    /// The doorbell's thread sleeps: where a child is ending, if one is. Nothing else is done while it is bound, since threads inherit that.
    pub(crate) fn sleep<T>(&self, sleep: impl FnOnce() -> T) -> T {
        let ending = lock(&self.ending).take();
        let _own = ending.as_ref().and_then(|(processor, _)| Bound::to(*processor, None));
        sleep()
    }

    /// A child ends on the calling thread's processor.
    fn expect_end(&self) {
        let processor = sched_getcpu();
        let keeper = || self.keeper.and_then(|keeper| Bound::to(processor, Some(keeper)));
        lock(&self.ending).get_or_insert_with(|| (processor, keeper()));
    }
}

/// The child that a wait names as just made, and what its parent's slot was before the wait looked.
#[derive(Clone, Copy)]
pub(super) struct Newest {
    parent: Pid,
    child: Pid,
    slot: SlotIndex,
    events: u32,
}

impl Node {
    pub(super) fn newest_child(&self, call: &DoorbellCall) -> Option<Newest> {
        let child = Pid::new(u32::try_from(call.arg(3) >> WAIT_NEWEST_SHIFT).ok()?)?;
        let parent = call.caller().ok()?.pid;
        let slot = self.look(|state| Some(state.locals.get(&parent)?.slot))?;
        Some(Newest { parent, child, slot, events: self.arena.events(slot) })
    }

    /// Keeps a wait that has found nothing, unless its caller has had news since, or is to park.
    pub(super) fn hold_parent(&self, mut call: DoorbellCall, newest: Newest) {
        let Newest { parent, child, slot, events } = newest;
        let mut held = lock(&self.brief_children.held);
        // Under the lock: who changes either afterwards finds the call.
        if held.len() >= HELD_MAX || self.arena.events(slot) != events || self.arena.parks(slot) {
            drop(held);
            return self.conclude_in_order(call, Err(Errno::AGAIN));
        }
        // It is held once.
        call.set_arg(3, call.arg(3) & u64::from(u32::MAX));
        self.arena.note_awaited(Some(child));
        held.push((Instant::now() + HELD_FOR, parent, call));
    }

    /// Takes the wait of a host process's parent, if that is held: it is to be handled anew when the table has heard of the child.
    pub(crate) fn take_held_parent(&self, host_pid: u32) -> Option<DoorbellCall> {
        let parent = self.look(|state| state.table.parent(state.table.from_host(host_pid)?))?;
        let mut held = lock(&self.brief_children.held);
        let at = held.iter().position(|(_, its, _)| *its == parent)?;
        Some(held.remove(at).2)
    }

    pub(crate) fn handle_ending(&self, call: DoorbellCall) {
        self.arena.note_awaited(None);
        let parent =
            call.caller().ok().and_then(|it| self.look(|state| state.table.parent(it.pid)));
        if lock(&self.brief_children.held).iter().any(|(_, held, _)| Some(*held) == parent) {
            self.brief_children.expect_end();
        }
        call.answer(0);
    }
}
