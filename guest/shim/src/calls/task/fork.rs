//! clone(2), fork(2), vfork(2): new processes and threads.
//!
//! A child with its own memory goes on in the copied handler. One that shares memory starts on a
//! slot of its own by resuming a copy of the parent's context. A vfork parent waits here, with all
//! signals blocked as in the kernel, for the word that the kernel clears at the child's exec or exit.
//! Of a child with its own memory, which may be at any node by then, the daemon tells that.

use super::{first_thread, pidfd};
use crate::arch::frame::{Context, Whose};
use crate::arch::gadget::NOT_BEGUN;
use crate::arch::switch::{self, Clone};
use crate::arch::syscall;
use crate::calls::io::descriptor;
use crate::calls::mm::{aio, memory};
use crate::doorbell::{ring, ring_until_done};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::rewrite;
use crate::siblings;
use crate::signal::{action, veil};
use crate::thread::Thread;
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{
    ChildInfo, FORK_RINGS, FORK_SLOT_SHIFT, LIVES_UNTIL_EXEC, OP_FORK_CHILD, OP_FORK_DONE,
    OP_FORK_PREPARE, OP_LIVES, OP_THREAD_DONE, OP_THREAD_PREPARE, REMOTE_FD_WORDS,
};
use dunix_shim_core::futex::FUTEX_WAIT;
use dunix_shim_core::signal::{DEAF, STOPPING, SigSet};
use dunix_shim_core::{Errno, nr};

/// Exit signal of fork(2).
pub(crate) const SIGCHLD: u64 = 17;
/// Flags of vfork(2).
pub(crate) const VFORK_FLAGS: u64 = CLONE_VM | CLONE_VFORK | SIGCHLD;

const CLONE_VM: u64 = 0x100;
const CLONE_FILES: u64 = 0x400;
const CLONE_SIGHAND: u64 = 0x800;
const CLONE_PIDFD: u64 = 0x1000;
const CLONE_PTRACE: u64 = 0x2000;
const CLONE_VFORK: u64 = 0x4000;
const CLONE_PARENT: u64 = 0x8000;
const CLONE_NEWPID: u64 = 0x2000_0000;
const CLONE_THREAD: u64 = 0x1_0000;
const CLONE_PARENT_SETTID: u64 = 0x10_0000;
const CLONE_DETACHED: u64 = 0x40_0000;
const CLONE_CHILD_CLEARTID: u64 = 0x20_0000;
const CLONE_CHILD_SETTID: u64 = 0x100_0000;
const SETTID_FLAGS: u64 = CLONE_PARENT_SETTID | CLONE_CHILD_SETTID;

/// [`Thread::vfork_word`] of a child that shares memory, until it has begun or, with `CLONE_VFORK`, left. No guest has this TID at the host.
const AWAITED: u32 = 1;
/// The same of one that has begun, and has not left.
const BEGUN: u32 = 2;

/// In the place of a child's number: the guest makes the call anew.
const ANEW: u64 = NOT_BEGUN.cast_unsigned();

/// What clone(2) or clone3(2) is asked for.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// Those of clone(2), the exit signal among them.
    pub(super) flags: u64,
    /// The child's stack pointer; 0: as its parent's.
    pub(super) stack: u64,
    pub(super) parent_tid: GuestAddr,
    pub(super) child_tid: GuestAddr,
    pub(super) tls: u64,
    /// Where a descriptor for the child is stored, if `flags` has `CLONE_PIDFD`.
    pub(super) pidfd: GuestAddr,
    /// The child begins without handlers.
    pub(super) clears_handlers: bool,
}

impl Wanted {
    /// The word that the kernel clears at the child's end, or 0.
    fn cleared_tid(&self) -> u64 {
        if self.flags & CLONE_CHILD_CLEARTID == 0 { 0 } else { self.child_tid.0 }
    }

    /// Whether the kernel clears the guest's word for a child that shares memory, instead of the shim's: no parent waits who could.
    fn kernel_clears_tid(&self) -> bool {
        self.flags & CLONE_VFORK == 0 && self.cleared_tid() != 0 && has_daemon()
    }
}

/// clone(2).
pub(crate) fn clone(thread: &Thread, context: &mut Context, args: [u64; 6]) -> Result<u64, Errno> {
    let flags = args[0] & !CLONE_PTRACE;
    let is_place_taken = flags & (CLONE_PARENT_SETTID | CLONE_DETACHED) != 0;
    if flags & CLONE_PIDFD != 0 && is_place_taken {
        return Err(Errno::EINVAL);
    }
    let wanted = Wanted {
        flags,
        stack: args[1],
        parent_tid: GuestAddr(args[2]),
        child_tid: GuestAddr(args[3]),
        tls: args[4],
        pidfd: GuestAddr(args[2]),
        clears_handlers: false,
    };
    start(thread, context, &wanted)
}

/// Makes a child or a thread.
pub(super) fn start(thread: &Thread, context: &mut Context, wanted: &Wanted) -> Result<u64, Errno> {
    match has_daemon() {
        // As unshare(2) of one.
        true if wanted.flags & CLONE_NEWPID != 0 => Err(Errno::EPERM),
        true if wanted.flags & CLONE_PIDFD != 0 => with_pidfd(thread, context, wanted),
        // The host stores it where it would store the TID.
        false if wanted.flags & CLONE_PIDFD != 0 => {
            dispatch(thread, context, &Wanted { parent_tid: wanted.pidfd, ..*wanted })
        }
        _ => dispatch(thread, context, wanted),
    }
}

/// A child and a descriptor for it.
fn with_pidfd(thread: &Thread, context: &mut Context, wanted: &Wanted) -> Result<u64, Errno> {
    if wanted.flags & CLONE_THREAD != 0 {
        return Err(Errno::EINVAL);
    }
    guest::write(wanted.pidfd, &guest::read::<i32>(wanted.pidfd)?)?;
    if !descriptor::is_any_free() {
        return Err(Errno::EMFILE);
    }
    let plain = Wanted { flags: wanted.flags & !CLONE_PIDFD, ..*wanted };
    let child = dispatch(thread, context, &plain)?;
    if child != 0 && child != ANEW {
        // A child of one that ignores SIGCHLD may have gone without a trace: then there is none.
        let fd = pidfd::open_for(host::uint_arg(child), 0).map_or(-1, host::int_arg);
        let _ = guest::write(wanted.pidfd, &fd);
    }
    Ok(child)
}

fn dispatch(thread: &Thread, context: &mut Context, wanted: &Wanted) -> Result<u64, Errno> {
    if wanted.flags & (CLONE_FILES | CLONE_THREAD) == CLONE_FILES {
        Thread::share_files();
    }
    if wanted.flags & CLONE_THREAD != 0 {
        if wanted.flags & (CLONE_VM | CLONE_SIGHAND) != CLONE_VM | CLONE_SIGHAND {
            return Err(Errno::EINVAL);
        }
        new_thread(thread, context, wanted)
    } else if wanted.flags & CLONE_VM != 0 {
        sharing_child(thread, context, wanted)
    } else {
        fork(thread, context, wanted)
    }
}

/// What the host is asked for: with a daemon, children are the keeper's and TIDs the fabric's.
fn host_flags(flags: u64) -> u64 {
    let flags = flags & !CLONE_VFORK;
    if !has_daemon() {
        flags
    } else if flags & CLONE_THREAD != 0 {
        flags & !SETTID_FLAGS
    } else {
        flags & !SETTID_FLAGS | CLONE_PARENT
    }
}

/// A child with memory of its own.
fn fork(thread: &Thread, context: &mut Context, wanted: &Wanted) -> Result<u64, Errno> {
    let process = thread.process();
    process.children.forget();
    process.remote.begin_fork();
    let named = prepare(wanted, thread).inspect_err(|_| process.remote.end_fork())?;
    if try_give_way(thread, context.mask, named) {
        return Ok(ANEW);
    }
    // The child's offsets are shared from here on.
    process.private.set_words(&[0; REMOTE_FD_WORDS]);
    process.acting().lock.acquire();
    rewrite::LOCK.acquire();
    let args =
        [host_flags(wanted.flags), 0, wanted.parent_tid.0, wanted.child_tid.0, wanted.tls, 0];
    // SAFETY: the child gets a copy of this stack and goes on like the parent.
    let result = unsafe { syscall(nr::CLONE, args) };
    rewrite::LOCK.release();
    process.acting().lock.release();
    if result != 0 {
        process.remote.end_fork();
        let child = finish_parent(thread, wanted, named.pid, result)?;
        if wanted.flags & CLONE_VFORK != 0 && has_daemon() {
            await_exec(thread, context.mask, child);
        }
        return Ok(child);
    }
    thread.forget_others();
    if thread.is_vfork_child.get() {
        thread.forget_sharing();
    }
    siblings::forget_all(thread);
    process.others.forget();
    // One of them may have held it.
    process.executing.release();
    process.remote.forget_others();
    memory::forget_future_locks();
    aio::forget();
    thread.spent.reset();
    process.spent.reset();
    thread.clear_tid.set(wanted.cleared_tid());
    start_child(thread, wanted, named);
    if wanted.stack != 0 {
        context.regs.rsp = wanted.stack;
    }
    Ok(0)
}

/// Waits until a child with memory of its own has executed or ended. Of the signals that `mask` accepts only those come that kill.
fn await_exec(thread: &Thread, mask: SigSet, child: u64) {
    let wait = |mask| ring_until_done(thread, mask, OP_LIVES, [child, LIVES_UNTIL_EXEC, 0, 0]);
    // Another thread may give one a handler meanwhile.
    if wait(mask.union(thread.process().handled()).union(STOPPING).for_kernel()) == Err(None) {
        let _ = wait(DEAF);
    }
}

/// What a child is called before there is one; zeros when solo.
#[derive(Clone, Copy, Default)]
struct Named {
    pid: u32,
    slot: u32,
    /// It is to tell the daemon that it is there.
    rings: bool,
}

/// Asks the daemon for the child's PID, and writes the fork word, which the child finds in `keeper`.
fn prepare(wanted: &Wanted, keeper: &Thread) -> Result<Named, Errno> {
    if !has_daemon() {
        return Ok(Named::default());
    }
    let word_at = keeper.fork_word.as_ptr() as u64;
    let is_wiped = memory::is_wiped() && wanted.flags & CLONE_VM == 0;
    let answer = ring(OP_FORK_PREPARE, [wanted.flags, word_at, is_wiped.into(), 0])?;
    let word = answer & !FORK_RINGS;
    keeper.fork_word.set(word);
    let slot = host::uint_arg(word >> FORK_SLOT_SHIFT);
    Ok(Named { pid: host::uint_arg(word), slot, rings: answer != word })
}

/// Gives a fork up if a signal waits that kills or stops the parent: it may be the group's, from before the child was a member.
/// Handlers wait, or a fast timer would let no fork end.
fn try_give_way(parent: &Thread, mask: SigSet, named: Named) -> bool {
    let process = parent.process();
    let harmless = mask.union(process.handled()).union(process.discarded());
    let gives_way = has_daemon() && host::pending().without(harmless).for_kernel() != SigSet::EMPTY;
    if gives_way {
        process.remote.end_fork();
        // As after a clone that has failed.
        let _ = ring(OP_FORK_DONE, [u64::from(named.pid), 0, 0, 0]);
        process.children.forget();
    }
    gives_way
}

/// The parent's side after the host's clone.
fn finish_parent(thread: &Thread, wanted: &Wanted, pid: u32, result: i64) -> Result<u64, Errno> {
    let outcome = Errno::check(result);
    if !has_daemon() {
        return outcome;
    }
    let children = &thread.process().children;
    let since = children.generation();
    match ring(OP_FORK_DONE, [u64::from(pid), outcome.unwrap_or(0), 0, 0]) {
        Ok(0) | Err(_) => children.forget(),
        Ok(rest) => children.note(since, host::uint_arg(rest), host::uint_arg(rest >> 32), pid),
    }
    outcome?;
    children.note_made(pid);
    if wanted.flags & CLONE_PARENT_SETTID != 0 {
        let _ = guest::write(wanted.parent_tid, &pid);
    }
    Ok(u64::from(pid))
}

/// The child's side: its names, before any guest code.
fn start_child(thread: &Thread, wanted: &Wanted, named: Named) {
    let process = thread.process();
    if wanted.clears_handlers {
        action::clear_handlers(thread);
    }
    if !has_daemon() {
        let pid = host::getpid();
        process.pid.store(pid, Ordering::Relaxed);
        thread.tid.set(pid);
        return;
    }
    let pid = named.pid;
    let mut info = ChildInfo { slot: named.slot, flags: 0 };
    if named.rings && ring(OP_FORK_CHILD, [u64::from(pid), &raw mut info as u64, 0, 0]).is_err() {
        // The parent is gone and never named this child: nobody knows it.
        host::exit_group(128 + 9);
    }
    process.slot.store(info.slot, Ordering::Relaxed);
    thread.note_slot();
    process.pid.store(pid, Ordering::Relaxed);
    thread.tid.set(pid);
    // SAFETY: the child has one thread.
    unsafe { *process.children_usage.get() = [0; 18] };
    process.children.reset();
    // The daemon is to know all lockers: the kernel's list may lack the lock of one that has ended.
    process.grants.forget_all();
    if wanted.flags & CLONE_CHILD_SETTID != 0 {
        let _ = guest::write(wanted.child_tid, &pid);
    }
}

/// What a thread or sharing child needs before its first guest instruction.
fn prepare_context(child: &Thread, context: &Context, wanted: &Wanted) -> Result<(), Errno> {
    // SAFETY: the slot is the child's, which does not run yet.
    unsafe {
        let kept = child.resumable.get();
        context.copy_to(kept)?;
        let context = &mut (*kept).frame.context;
        context.set_result(0);
        child.note_mask(context.mask);
        child.veil.store(veil::of(Thread::current()).0, Ordering::Relaxed);
        context.stack = child.shim_stack();
        if wanted.stack != 0 {
            context.regs.rsp = wanted.stack;
        }
    }
    Ok(())
}

fn stack_top(child: &Thread) -> u64 {
    let stack = child.shim_stack();
    stack.start + stack.bytes
}

/// A process that shares memory: vfork(2) and posix_spawn(3).
#[inline(never)] // The state of a process would be on the stack of every fork.
fn sharing_child(parent: &Thread, context: &Context, wanted: &Wanted) -> Result<u64, Errno> {
    Thread::free_left();
    let child = Thread::allocate(parent.process())?;
    parent.process().remote.begin_fork();
    child.detach_process(parent.process(), wanted.flags & CLONE_SIGHAND != 0);
    child.altstack.set(parent.altstack.get());
    child.hides_counter.set(parent.hides_counter.get());
    parent.process().children.forget();
    let named = match prepare_context(child, context, wanted).and_then(|()| prepare(wanted, child))
    {
        Ok(named) => named,
        Err(error) => {
            parent.process().remote.end_fork();
            child.free();
            return Err(error);
        }
    };
    if try_give_way(parent, context.mask, named) {
        child.free();
        return Ok(ANEW);
    }
    child.tid.set(named.pid);
    child.clear_tid.set(wanted.cleared_tid());
    child.vfork_word.store(AWAITED, Ordering::Release);
    parent.process().private.set_words(&[0; REMOTE_FD_WORDS]);
    if has_daemon() && wanted.flags & CLONE_PARENT_SETTID != 0 {
        // The child may look at once.
        let _ = guest::write(wanted.parent_tid, &named.pid);
    }
    let own_word = child.vfork_word.as_ptr() as u64;
    let clone = Clone {
        flags: host_flags(wanted.flags & !SETTID_FLAGS) | CLONE_CHILD_CLEARTID,
        parent_tid: 0,
        child_tid: if wanted.kernel_clears_tid() { wanted.child_tid.0 } else { own_word },
        tls: wanted.tls,
    };
    let start = SharedStart { thread: child, wanted: *wanted, named };
    // SAFETY: the child's stack is unused; `start` lives until the child has read it, because the
    // parent waits below (without CLONE_VFORK: for the mark that the child sets).
    let result = child.process().with_actions_of(parent.process(), || unsafe {
        switch::clone_onto(&clone, stack_top(child), sharing_child_main, &raw const start as u64)
    });
    parent.process().remote.end_fork();
    if result < 0 {
        child.free();
        return finish_parent(parent, wanted, named.pid, result);
    }
    let host_pid = result.cast_unsigned();
    let result = finish_parent(parent, wanted, named.pid, result);
    while is_awaited(child) {
        if wanted.kernel_clears_tid() {
            await_start(child, host_pid);
        } else {
            host::futex_wait(&child.vfork_word, AWAITED);
        }
    }
    if wanted.flags & CLONE_VFORK != 0 {
        first_thread::clear_word(child);
        child.free();
        rewrite::take_left(parent);
    } else {
        child.is_left.store(true, Ordering::Release);
    }
    result
}

/// Whether a parent waits for the kernel to clear the shim's word of this thread. It clears the guest's then.
pub(super) fn is_awaited(thread: &Thread) -> bool {
    thread.vfork_word.load(Ordering::Acquire) == AWAITED
}

/// Waits a while for a child of whose end the word tells only once it has begun: it may be killed before.
fn await_start(child: &Thread, host_pid: u64) {
    let span: [u64; 2] = [0, 50_000_000];
    let word = child.vfork_word.as_ptr() as u64;
    let wait = [word, FUTEX_WAIT, AWAITED.into(), span.as_ptr() as u64, 0, 0];
    // SAFETY: waits on a word of the shim's.
    let _ = unsafe { host::call(nr::FUTEX, wait) };
    // SAFETY: only asks.
    if unsafe { host::call(nr::KILL, [host_pid, 0, 0, 0, 0, 0]) } == Err(Errno::ESRCH) {
        child.vfork_word.store(0, Ordering::Release);
    }
}

struct SharedStart {
    thread: *const Thread,
    wanted: Wanted,
    named: Named,
}

extern "C" fn sharing_child_main(start: u64) -> ! {
    // SAFETY: the parent keeps it alive until the word below changes.
    let start = unsafe { &*(start as *const SharedStart) };
    // SAFETY: the slot that the parent allocated for this thread.
    let thread = unsafe { &*start.thread };
    thread.install_gs();
    start_child(thread, &start.wanted, start.named);
    if start.wanted.kernel_clears_tid() {
        thread.have_end_marked();
        wake(&thread.vfork_word);
    } else if start.wanted.flags & CLONE_VFORK == 0 {
        thread.vfork_word.store(BEGUN, Ordering::Release);
        wake(&thread.vfork_word);
    }
    // SAFETY: prepared by the parent.
    unsafe { begin(thread) }
}

/// Has a new thread go on where its maker has called.
///
/// # Safety
/// It is the calling thread, and its context is [prepared](prepare_context).
unsafe fn begin(thread: &Thread) -> ! {
    // SAFETY: forwarded from the caller.
    unsafe {
        let frame = &raw mut (*thread.resumable.get()).frame;
        (*frame).context.fit(thread, Whose::Shims);
        switch::resume(frame)
    }
}

fn wake(word: &core::sync::atomic::AtomicU32) {
    // SAFETY: wakes waiters of a live word.
    let _ = unsafe {
        host::call(nr::FUTEX, [word.as_ptr() as u64, 1, u64::from(u32::MAX >> 1), 0, 0, 0])
    };
}

/// A thread of the same process.
fn new_thread(parent: &Thread, context: &Context, wanted: &Wanted) -> Result<u64, Errno> {
    if !parent.process().others.are_any() {
        Thread::expect_others();
        rewrite::expect_threads();
    }
    let child = Thread::allocate(parent.process())?;
    let tid = match prepare_context(child, context, wanted).and_then(|()| prepare_thread()) {
        Ok(tid) => tid,
        Err(error) => {
            child.free();
            return Err(error);
        }
    };
    child.tid.set(tid);
    child.hides_counter.set(parent.hides_counter.get());
    child.clear_tid.set(wanted.cleared_tid());
    if has_daemon() {
        if wanted.flags & CLONE_PARENT_SETTID != 0 {
            let _ = guest::write(wanted.parent_tid, &tid);
        }
        if wanted.flags & CLONE_CHILD_SETTID != 0 {
            let _ = guest::write(wanted.child_tid, &tid);
        }
    }
    let clone = Clone {
        flags: host_flags(wanted.flags),
        parent_tid: wanted.parent_tid.0,
        child_tid: wanted.child_tid.0,
        tls: wanted.tls,
    };
    parent.process().others.add();
    // SAFETY: the child's stack is unused, and its slot is its own until it exits.
    let result = unsafe {
        switch::clone_onto(&clone, stack_top(child), thread_main, &raw const *child as u64)
    };
    let outcome = Errno::check(result);
    if outcome.is_err() {
        child.free();
        parent.process().others.remove(0);
    }
    if !has_daemon() {
        return outcome;
    }
    let _ = ring(OP_THREAD_DONE, [u64::from(tid), outcome.unwrap_or(0), 0, 0]);
    outcome.map(|_| u64::from(tid))
}

fn prepare_thread() -> Result<u32, Errno> {
    if has_daemon() { ring(OP_THREAD_PREPARE, [0; 4]).map(host::uint_arg) } else { Ok(0) }
}

extern "C" fn thread_main(thread: u64) -> ! {
    // SAFETY: the slot that the parent allocated for this thread.
    let thread = unsafe { &*(thread as *const Thread) };
    thread.install_gs();
    if has_daemon() {
        siblings::note(thread);
    } else {
        thread.tid.set(host::gettid());
    }
    // A freeze may have counted the threads before this one began.
    park::if_asked(thread, SigSet::EMPTY);
    // SAFETY: prepared by the parent.
    unsafe { begin(thread) }
}
