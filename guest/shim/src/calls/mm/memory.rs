//! Mapping calls that name memory of the reserved range, which is not the guest's: it cannot be unmapped, and to the
//! guest nothing is mapped there. And what marks memory, which a move has to know.

use crate::baseline::{self, Cause};
use crate::calls::Answer;
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::host::{self, MAP_FIXED, MAP_FIXED_NOREPLACE};
use crate::park;
use crate::thread::Thread;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use dunix_guest_abi::doorbell::{OP_AWAIT_PAGES, OP_AWAIT_PLACING};
use dunix_shim_core::futex::FUTEX_PRIVATE;
use dunix_shim_core::io::PARTS_MAX;
use dunix_shim_core::memory::{
    MADV_DONTNEED, MADV_FREE, MADV_GUARD_INSTALL, MADV_POPULATE_READ, MADV_POPULATE_WRITE,
    leaves_mark, outside,
};
use dunix_shim_core::signal::DUMPING;
use dunix_shim_core::{Errno, nr};

/// Some memory has a mark, or had one. Who shares the memory shares this.
static IS_MARKED: AtomicBool = AtomicBool::new(false);

/// Whether `/proc/PID/maps` may not tell all about the process's memory that it has asked for.
pub(crate) fn is_marked() -> bool {
    IS_MARKED.load(Ordering::Relaxed)
}

/// Some memory has a guard region, or had one.
static IS_GUARDED: AtomicBool = AtomicBool::new(false);

/// Whether the process may have guard regions.
pub(crate) fn is_guarded() -> bool {
    IS_GUARDED.load(Ordering::Relaxed)
}

/// Some memory is empty in a child (`MADV_WIPEONFORK`), or was.
static IS_WIPED: AtomicBool = AtomicBool::new(false);

/// Whether a child may have zeros where the process has other bytes.
pub(crate) fn is_wiped() -> bool {
    IS_WIPED.load(Ordering::Relaxed)
}

/// `MCL_*` of the last mlockall(2), if they are for the future. A fork ends them, as does munlockall(2).
static FUTURE_LOCKS: AtomicU32 = AtomicU32::new(0);

/// How future mappings are locked, as [`lock_future`] takes it.
pub(crate) fn future_locks() -> u32 {
    FUTURE_LOCKS.load(Ordering::Relaxed)
}

/// Notes that they are not.
pub(crate) fn forget_future_locks() {
    // Not written without need: that would cost a child a copy of the page.
    if future_locks() != 0 {
        FUTURE_LOCKS.store(0, Ordering::Relaxed);
    }
}

/// Has future mappings locked, as far as this node allows it; those that are there stay as they are.
pub(crate) fn lock_future(flags: u32) {
    if flags != 0 {
        // SAFETY: takes flags only.
        let _ = unsafe { host::call(nr::MLOCKALL, [flags.into(), 0, 0, 0, 0, 0]) };
    }
}

/// mlockall(2) and munlockall(2).
fn lock_all(number: u64, args: [u64; 6]) -> Result<u64, Errno> {
    const MCL_CURRENT: u32 = 1;
    const MCL_FUTURE: u32 = 2;
    // SAFETY: the guest's own call, which changes no content.
    let result = unsafe { host::call(number, args) }?;
    let flags = host::uint_arg(args[0]);
    let is_for_future = number == nr::MLOCKALL && flags & MCL_FUTURE != 0;
    FUTURE_LOCKS.store(if is_for_future { flags & !MCL_CURRENT } else { 0 }, Ordering::Relaxed);
    Ok(result)
}

/// `MADV_GUARD_INSTALL` discards pages, but does not say so to who still has to place them after a move (userfaultfd(2)).
fn guard(args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call, outside of the shim's memory.
    unsafe { host::call(nr::MADVISE, args) }?;
    // SAFETY: nothing is there any more, and guards stay.
    let _ = unsafe { host::call(nr::MADVISE, [args[0], args[1], MADV_DONTNEED.into(), 0, 0, 0]) };
    Ok(0)
}

/// Handles a call of [`Class::Mapping`](dunix_shim_core::table::Class::Mapping) or
/// [`Class::Remapping`](dunix_shim_core::table::Class::Remapping), shmat(2), or one that [`leaves_mark`]s.
pub(crate) fn try_handle(number: u64, args: [u64; 6]) -> Option<Answer> {
    const MADV_WIPEONFORK: u32 = 18;
    const SHM_EXEC: u64 = 0o100_000;
    if number == nr::MADVISE && host::uint_arg(args[2]) == MADV_WIPEONFORK {
        IS_WIPED.store(true, Ordering::Relaxed);
    }
    if number == nr::SHMAT && args[2] & SHM_EXEC != 0 {
        baseline::leave(Cause::Code);
    }
    if number == nr::MMAP {
        super::fence::expect(args);
    }
    if leaves_mark(number, &args) {
        IS_MARKED.store(true, Ordering::Relaxed);
    }
    if number == nr::MADVISE && host::uint_arg(args[2]) == MADV_GUARD_INSTALL {
        IS_GUARDED.store(true, Ordering::Relaxed);
        if outside(args[0], args[1]).is_none() {
            return Some(guard(args).into());
        }
    }
    let result = match number {
        nr::MLOCKALL | nr::MUNLOCKALL => lock_all(number, args),
        nr::PKEY_ALLOC => return Some(super::pkeys::allocate()),
        nr::MMAP => outside(args[0] & !0xfff, args[1]).map(|_| map(args))?,
        nr::MUNMAP => on_parts(number, args, outside(args[0], args[1])?),
        nr::MADVISE if discards(args) => {
            give_way_to_pages();
            return None;
        }
        nr::MADVISE if collapses_early(args) => with_all_pages(number, args),
        nr::MPROTECT | nr::PKEY_MPROTECT | nr::MADVISE => {
            on_parts(number, args, outside(args[0], args[1])?).and(Err(Errno::ENOMEM))
        }
        nr::REMAP_FILE_PAGES => outside(args[0], args[1]).and(Some(Err(Errno::EINVAL)))?,
        nr::MREMAP => remap(args)?,
        nr::SHMAT => {
            outside(args[1] & !0xfff, segment_bytes(args[0])?).and(Some(Err(Errno::EINVAL)))?
        }
        _ => return None,
    };
    Some(result.into())
}

/// process_madvise(2) of the caller itself, with the advices that there are for others. Ends at what fails; returns for how
/// many bytes it counted.
pub(crate) fn advise_own(parts: GuestAddr, count: u64, advice: u64) -> Result<u64, Errno> {
    /// `MADV_WILLNEED`, `MADV_COLD`, `MADV_PAGEOUT`, `MADV_COLLAPSE`.
    const ADVICES: [u64; 4] = [3, 20, 21, 25];
    if count > PARTS_MAX {
        return Err(Errno::EINVAL);
    }
    let part = |index| guest::read::<[u64; 2]>(GuestAddr(parts.0.wrapping_add(16 * index)));
    for index in 0..count {
        part(index)?;
    }
    if !ADVICES.contains(&advice) {
        return Err(Errno::EINVAL);
    }
    let mut done = 0u64;
    for index in 0..count {
        let [start, bytes] = part(index)?;
        let args = [start, bytes, advice, 0, 0, 0];
        let result = match outside(start, bytes) {
            Some(parts) => on_parts(nr::MADVISE, args, parts).and(Err(Errno::ENOMEM)),
            None if collapses_early(args) => with_all_pages(nr::MADVISE, args),
            // SAFETY: the guest's own memory, which loses nothing by these advices.
            None => unsafe { host::call(nr::MADVISE, args) },
        };
        match result {
            Ok(_) => done += bytes,
            Err(error) if done == 0 => return Err(error),
            Err(_) => break,
        }
    }
    Ok(done)
}

/// A range around the reserved one has a hole there: what comes first is done.
fn on_parts(number: u64, args: [u64; 6], parts: [Option<(u64, u64)>; 2]) -> Result<u64, Errno> {
    for (start, length) in parts.into_iter().flatten() {
        let of_part = [start, length, args[2], args[3], args[4], args[5]];
        // SAFETY: the guest's own call, on memory that is not the shim's.
        unsafe { host::call(number, of_part) }?;
        // mprotect(2) ends at the first hole.
        if matches!(number, nr::MPROTECT | nr::PKEY_MPROTECT) {
            break;
        }
    }
    Ok(0)
}

fn map(mut args: [u64; 6]) -> Result<u64, Errno> {
    match args[3] {
        flags if flags & MAP_FIXED_NOREPLACE != 0 => Err(Errno::EEXIST),
        flags if flags & MAP_FIXED != 0 => Err(Errno::ENOMEM),
        _ => {
            // Only a wish.
            args[0] = 0;
            // SAFETY: the guest's own call, placed by the host where nothing is.
            unsafe { host::call(nr::MMAP, args) }
        }
    }
}

const MREMAP_MAYMOVE: u64 = 1;
const MREMAP_FIXED: u64 = 2;

fn remap(args: [u64; 6]) -> Option<Result<u64, Errno>> {
    if let Some(error) = refusal_to_remap(args) {
        return Some(Err(error));
    }
    if !needs_pages(args) {
        return None;
    }
    give_way_to_pages();
    if may_lack_pages() && (is_marked() || !fetch(args[0], args[1])) {
        await_pages();
    }
    // SAFETY: the guest's own call, outside of the shim's memory. If it were passed on, another move could come first.
    Some(unsafe { host::call(nr::MREMAP, args) })
}

/// Has the pages of a range come ahead of the others; whether all of them are here now.
fn fetch(start: u64, bytes: u64) -> bool {
    /// A longer range is not tried: it may be a file's, which would be read, or hold next to nothing.
    const BYTES_MAX: u64 = 16 << 20;
    let args = [start, bytes, MADV_POPULATE_READ.into(), 0, 0, 0];
    // SAFETY: does what reading would, but fails in place of a signal.
    bytes <= BYTES_MAX && unsafe { host::call(nr::MADVISE, args) }.is_ok()
}

/// Whether a futex(2) is one for [`try_wake_op`].
pub(crate) fn is_wake_op(args: [u64; 6]) -> bool {
    const FUTEX_WAKE_OP: u64 = 5;
    u64::from(host::uint_arg(args[1])) & !FUTEX_PRIVATE == FUTEX_WAKE_OP
}

/// `FUTEX_WAKE_OP` of futex(2), for which the kernel does not wait for a page that another node has: it says `EFAULT`, and has done nothing.
pub(crate) fn try_wake_op(args: [u64; 6]) -> Option<Answer> {
    /// A page that is spread may be gone again at once. Then the error is the guest's.
    const TRIES_MAX: usize = 64;
    if !is_wake_op(args) {
        return None;
    }
    let page = [args[4] & !0xfff, 1, MADV_POPULATE_WRITE.into(), 0, 0, 0];
    for _ in 0..TRIES_MAX {
        // SAFETY: the guest's own call.
        let result = unsafe { host::call(nr::FUTEX, args) };
        // SAFETY: does what writing would, but changes nothing, and fails in place of a signal.
        if result != Err(Errno::EFAULT) || unsafe { host::call(nr::MADVISE, page) }.is_err() {
            return Some(result.into());
        }
    }
    Some(Answer::Return(Errno::EFAULT.as_result()))
}

/// Makes a call about the guest's memory when no page is on its way here any more.
fn with_all_pages(number: u64, args: [u64; 6]) -> Result<u64, Errno> {
    await_pages();
    // SAFETY: the guest's own call, outside of the shim's memory. If it were passed on, another move could come first.
    unsafe { host::call(number, args) }
}

/// Waits for the pages that follow a move if a signal's default action, which comes next, writes a core: the kernel would put zeros for them.
/// Not with other threads, which would run on, and might end the process as if nothing had happened.
pub(crate) fn complete_core(signal: u32) {
    const RLIMIT_CORE: u64 = 4;
    if DUMPING.has(signal)
        && may_lack_pages()
        && !has_threads()
        && host::limit(RLIMIT_CORE) != Some(0)
    {
        await_pages();
    }
}

fn await_pages() {
    let parks = park::count();
    let _ = ring(OP_AWAIT_PAGES, [0; 4]);
    COMPLETE_AT.store(parks, Ordering::Relaxed);
}

fn may_lack_pages() -> bool {
    COMPLETE_AT.load(Ordering::Relaxed) != park::count()
}

/// Whether an madvise(2) gives up pages of the guest, as allocators do all the time.
fn discards(args: [u64; 6]) -> bool {
    matches!(host::uint_arg(args[2]), MADV_DONTNEED | MADV_FREE)
        && outside(args[0], args[1]).is_none()
}

/// Whether an madvise(2) needs nothing of the shim.
pub(crate) fn is_plain_advice(args: [u64; 6]) -> bool {
    // `MADV_NORMAL` to `_WILLNEED`, `_HUGEPAGE` to `_DODUMP`.
    if matches!(host::uint_arg(args[2]), 0..=3 | 14..=17) {
        let is_noted = is_marked() || !leaves_mark(nr::MADVISE, &args);
        return is_noted && outside(args[0], args[1]).is_none();
    }
    discards(args) && !may_lack_pages()
}

/// The kernel takes no page while any thread discards or moves some: threads that took turns would keep them out for ever.
fn give_way_to_pages() {
    let parks = park::count();
    if may_lack_pages() && ring(OP_AWAIT_PLACING, [0; 4]) == Ok(0) {
        COMPLETE_AT.store(parks, Ordering::Relaxed);
    }
}

/// Whether an madvise(2) may fail because the kernel makes no huge page of which parts are still to come.
pub(crate) fn collapses_early(args: [u64; 6]) -> bool {
    const MADV_COLLAPSE: u32 = 25;
    host::uint_arg(args[2]) == MADV_COLLAPSE
        && may_lack_pages()
        && outside(args[0], args[1]).is_none()
}

/// Whether an mremap(2) needs nothing of the shim.
pub(crate) fn is_plain_remap(args: [u64; 6]) -> bool {
    refusal_to_remap(args).is_none() && !needs_pages(args)
}

fn refusal_to_remap(args: [u64; 6]) -> Option<Errno> {
    if outside(args[0], args[1].max(1)).is_some() {
        return Some(Errno::EFAULT);
    }
    (args[3] & MREMAP_FIXED != 0 && outside(args[4], args[2]).is_some()).then_some(Errno::EINVAL)
}

/// The [count of parks](park::count) at which no page was on its way here.
static COMPLETE_AT: AtomicU64 = AtomicU64::new(0);

/// The kernel tells who places pages of an mremap(2) when all else is done (userfaultfd(2)). By then another thread may have used
/// either place and told of that, so no page that moves may be lacking. Pages that are to be locked would wait for one who waits to be told, so none at all may be.
fn needs_pages(args: [u64; 6]) -> bool {
    let may_move = if args[3] == MREMAP_MAYMOVE { args[2] > args[1] } else { args[3] != 0 };
    may_move && may_lack_pages() && (is_marked() || has_threads())
}

fn has_threads() -> bool {
    let mut count = 0;
    Thread::for_each(|_| count += 1);
    count > 1
}

/// The size of a segment of System V; `None` if it cannot be attached anyway.
fn segment_bytes(id: u64) -> Option<u64> {
    const IPC_STAT: u64 = 2;
    /// Words of `struct shmid64_ds`, and which is the size.
    const WORDS: usize = 14;
    const BYTES_AT: usize = 6;
    let mut status = [0u64; WORDS];
    // SAFETY: writes the structure only.
    unsafe { host::call(nr::SHMCTL, [id, IPC_STAT, status.as_mut_ptr() as u64, 0, 0, 0]) }.ok()?;
    Some(status[BYTES_AT])
}
