//! Parking: every thread of a process that moves waits here, on its shim stack.
//!
//! ```text
//! if_asked -> switch::park (registers onto the stack) -> parked: OP_PARKED, scripts ... thaw -+
//!     elsewhere: arrive::resume -> switch::unpark ---> resumed: OP_SCRIPT_DONE, scripts -- thaw -+-> back
//! ```

use crate::arch::switch;
use crate::calls::mm::mempolicy::{self, Policy};
use crate::calls::mm::{aio, fence, memory, pkeys, spread};
use crate::calls::task::exec;
use crate::calls::time::cpu_time;
use crate::doorbell::{ring_raw, slot};
use crate::host;
use crate::process::has_daemon;
use crate::report;
use crate::script::{self, Role};
use crate::siblings;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use dunix_guest_abi::arena::SLOT_PARK;
use dunix_guest_abi::doorbell::{OP_PARKED, OP_SCRIPT_DONE};
use dunix_guest_abi::moving::{
    PARK_AIO, PARK_BASELINE, PARK_BOUND, PARK_GUARDED, PARK_IN_VDSO, PARK_MARKED,
    PARK_SHARES_MEMORY, PARK_STRICT, PARK_TILES, ParkRecord,
};
use dunix_guest_abi::settings;
use dunix_shim_core::futex::FUTEX_WAIT;
use dunix_shim_core::nr;
use dunix_shim_core::signal::SigSet;

/// Parks the thread if its process is asked to; comes back when it goes on, here or elsewhere.
///
/// Called with all signals blocked and no lock held, on the thread's shim stack. Guest code may run
/// next, or the call that the thread was about to issue. `mask` is the guest's there; only that of [the first thread](FirstThread) counts.
#[inline(never)] // Its callers have little room (shim.ld).
pub(crate) fn if_asked(thread: &Thread, mask: SigSet) {
    if is_asked(thread) {
        while_asked(thread, mask);
    }
}

#[inline(never)] // It would lie in the text that every child runs.
fn while_asked(thread: &Thread, mask: SigSet) {
    while is_asked(thread) {
        let tid = u64::from(thread.tid.get());
        if thread.is_vfork_child.get() {
            let _ = ring_raw(OP_PARKED, [tid, 0, u64::from(PARK_SHARES_MEMORY), 0]);
            return;
        }
        if let Err(error) = script::map() {
            report::log("cannot park", "errno", u64::from(error.get()));
            return;
        }
        let record = describe(thread);
        let (policy, persona) = (Policy::own(), personality(ONLY_ASK));
        let resets_on_fork = scheduler() & SCHED_RESET_ON_FORK != 0;
        let is_first = thread.tid.get() == thread.process().pid();
        if is_first {
            FIRST.begin();
        }
        cpu_time::note(thread);
        siblings::forget_all(thread);
        // SAFETY: the thread's own record; `parked` returns when the thread goes on.
        unsafe { switch::park(record, parked) };
        aio::await_rings();
        fence::keep_up();
        siblings::note(thread);
        cpu_time::settle(thread);
        policy.iter().for_each(Policy::set);
        // Threads that arrive have the first one's.
        if personality(ONLY_ASK) != persona {
            personality(persona);
        }
        if resets_on_fork {
            reset_on_fork();
        }
        spread::note_all(thread.process());
        PARKS.fetch_add(1, Ordering::Relaxed);
        if is_first { FIRST.end(mask) } else { FIRST.give_way(thread) }
    }
}

/// A flag of a thread's scheduling policy (sched(7)). The daemon sets the policy without it.
const SCHED_RESET_ON_FORK: u64 = 0x4000_0000;

/// The calling thread's scheduling policy, with that flag.
fn scheduler() -> u64 {
    // SAFETY: only asks.
    unsafe { host::call(nr::SCHED_GETSCHEDULER, [0; 6]) }.unwrap_or(0)
}

/// Gives it that flag, which takes no right.
fn reset_on_fork() {
    let mut priority = 0_u32;
    let (policy, at) = (scheduler() | SCHED_RESET_ON_FORK, &raw mut priority as u64);
    // SAFETY: writes `struct sched_param`, which is the priority alone.
    let _ = unsafe { host::call(nr::SCHED_GETPARAM, [0, at, 0, 0, 0, 0]) };
    // SAFETY: reads it.
    let _ = unsafe { host::call(nr::SCHED_SETSCHEDULER, [0, policy, at, 0, 0, 0]) };
}

/// What personality(2) takes for no change.
const ONLY_ASK: u64 = 0xffff_ffff;

/// Sets the calling thread's personality(2), and returns the former one.
fn personality(persona: u64) -> u64 {
    // SAFETY: has a number only.
    unsafe { host::call(nr::PERSONALITY, [persona, 0, 0, 0, 0, 0]) }.unwrap_or(ONLY_ASK)
}

/// Linux gives the signals of a process to its first thread unless that blocks them, and programs count on it: a call of that thread ends by
/// them. Here all threads block all while they are parked, so the others wait until the first has taken what has come meanwhile.
struct FirstThread {
    /// 1 or 0.
    is_parked: AtomicU32,
    /// The signals that it has found waiting then, and is about to take.
    takes: AtomicU64,
}

static FIRST: FirstThread = FirstThread { is_parked: AtomicU32::new(0), takes: AtomicU64::new(0) };

impl FirstThread {
    /// How often and how long another thread waits: the first one may be held up, and a signal of the same number be another's own.
    const TURNS_MAX: usize = 50;
    const TURN: [u64; 2] = [0, 1_000_000];

    fn begin(&self) {
        self.is_parked.store(1, Ordering::Release);
    }

    fn end(&self, mask: SigSet) {
        self.takes.store(host::pending().without(mask).for_kernel().0, Ordering::Relaxed);
        self.is_parked.store(0, Ordering::Release);
        host::futex_wake(&self.is_parked);
    }

    fn give_way(&self, thread: &Thread) {
        for _ in 0..Self::TURNS_MAX {
            let is_parked = self.is_parked.load(Ordering::Acquire);
            let takes = SigSet(self.takes.load(Ordering::Relaxed));
            if is_asked(thread) || is_parked == 0 && host::pending().within(takes) == SigSet::EMPTY
            {
                return;
            }
            let (word, span) = (self.is_parked.as_ptr() as u64, Self::TURN.as_ptr() as u64);
            // SAFETY: waits on a word of the shim's.
            let _ =
                unsafe { host::call(nr::FUTEX, [word, FUTEX_WAIT, is_parked.into(), span, 0, 0]) };
        }
    }
}

/// How often a thread of the process has parked.
static PARKS: AtomicU64 = AtomicU64::new(0);

/// Differs from an earlier answer if the process may have moved in between.
pub(crate) fn count() -> u64 {
    PARKS.load(Ordering::Relaxed)
}

/// Whether the thread's process is asked to park.
pub(crate) fn is_asked(thread: &Thread) -> bool {
    has_daemon() && slot(thread.process()).flags.load(Ordering::Acquire) & SLOT_PARK != 0
}

/// Writes the thread's record and returns its address.
fn describe(thread: &Thread) -> *mut ParkRecord {
    const ARCH_GET_FS: u64 = 0x1003;
    let mut fs_base = 0u64;
    // SAFETY: writes the word only.
    let _ =
        unsafe { host::call(nr::ARCH_PRCTL, [ARCH_GET_FS, &raw mut fs_base as u64, 0, 0, 0, 0]) };
    let (rseq_area, rseq_bytes, rseq_signature) = thread.rseq.get();
    let altstack = thread.altstack.get();
    let record = ParkRecord {
        tid: thread.tid.get(),
        flags: if shares_memory() { PARK_SHARES_MEMORY } else { 0 }
            | if thread.is_strict.get() { PARK_STRICT } else { 0 }
            | if memory::is_marked() { PARK_MARKED } else { 0 }
            | if memory::is_guarded() { PARK_GUARDED } else { 0 }
            | if crate::calls::has_tiles() { PARK_TILES } else { 0 }
            | if aio::has_contexts() { PARK_AIO } else { 0 }
            | if mempolicy::is_bound() { PARK_BOUND } else { 0 }
            | if crate::vdso::is_entered(thread) { PARK_IN_VDSO } else { 0 }
            | if crate::baseline::is_within() { PARK_BASELINE } else { 0 },
        stack_pointer: 0,
        fs_base,
        clear_tid: thread.clear_tid.get(),
        rseq_area,
        rseq_bytes,
        rseq_signature,
        robust_head: thread.robust.get().0,
        altstack_start: altstack.start,
        altstack_bytes: altstack.bytes,
        altstack_flags: altstack.flags,
        securebits: exec::securebits(),
        settings: settings::ask(host::setting),
        keys: pkeys::allocated(),
        future_locks: memory::future_locks(),
    };
    let at = thread.park_record.get();
    // SAFETY: only the thread itself writes its record.
    unsafe { at.write(record) };
    at
}

/// Whether a process made with `CLONE_VM` still uses this memory.
fn shares_memory() -> bool {
    let mut is_shared = false;
    Thread::for_each(|thread| {
        is_shared |= thread.is_vfork_child.get() && !thread.has_left_memory();
    });
    is_shared
}

/// The thread whose record lies at `address`, if one can.
pub(crate) fn thread_of(address: u64) -> Option<&'static Thread> {
    Thread::at(address).filter(|thread| thread.park_record.get() as u64 == address)
}

/// Where a thread waits whose registers lie on its stack.
pub(crate) type Waiting = extern "C" fn(*const ParkRecord);

/// Waits, with the registers on the stack, until the thread may go on.
pub(crate) extern "C" fn parked(record: *const ParkRecord) {
    wait(record, None);
}

/// The same for a thread whose script has ended by its resuming.
pub(crate) extern "C" fn resumed(record: *const ParkRecord) {
    // SAFETY: the record that the caller resumes.
    let tid = u64::from(unsafe { (*record).tid });
    // Before the ring: after it the thread may be let go, and asked to park again.
    let epoch = slot(Thread::current().process()).park_epoch.load(Ordering::Acquire);
    let _ = ring_raw(OP_SCRIPT_DONE, [tid, u64::from(script::header().done), 0, 0]);
    wait(record, Some(epoch));
}

/// Serves scripts until `SLOT_PARK` is cleared. `rung` is the freeze that was answered already.
fn wait(record: *const ParkRecord, mut rung: Option<u32>) {
    let slot = slot(Thread::current().process());
    // SAFETY: the record of this thread.
    let (tid, flags) = unsafe { ((*record).tid, (*record).flags) };
    loop {
        let seen = slot.command_seq.load(Ordering::Acquire);
        if slot.flags.load(Ordering::Acquire) & SLOT_PARK == 0 {
            return;
        }
        let epoch = slot.park_epoch.load(Ordering::Acquire);
        if rung != Some(epoch) {
            let args = [u64::from(tid), record as u64, u64::from(flags), u64::from(epoch)];
            let _ = ring_raw(OP_PARKED, args);
            rung = Some(epoch);
        }
        if let Some(done) = script::run(tid, seen, Role::Parked) {
            let _ = ring_raw(OP_SCRIPT_DONE, [u64::from(tid), u64::from(done), 0, 0]);
        }
        script::wait(&slot.command_seq, seen, tid);
    }
}
