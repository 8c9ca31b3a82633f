//! Blocking the signals that the kernel must never block for the shim ([`VEILED`]).
//!
//! A guest's mask is the kernel's together with its thread's *veil*. What is sent behind a veil is kept here, and is
//! to the interrupted call what a move signal is: nothing.
//!
//! ```text
//! sent --veiled--> hold --a thread of the process accepts it--> sent on to that
//!                       --set lifts the veil-------------------> sent again, to this thread
//! ```
//! No lock: these signals come in the middle of the shim's code.

use super::deliver;
use crate::arch::frame::SigInfo;
use crate::calls::task::by_pid;
use crate::host;
use crate::process::has_daemon;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use dunix_guest_abi::signal::SI_TKILL;
use dunix_shim_core::signal::{SigSet, VEILED};

/// Most signals that wait in one address space; further ones are lost. Each thread and process has one of a kind.
const HELD_MAX: usize = 8;

/// Whose signal waits: the number of a thread or of a process, whether it is a thread's, and the signal.
#[derive(Clone, Copy)]
struct Key(u64);

impl Key {
    const FREE: u64 = 0;
    const BUSY: u64 = 1;

    fn new(thread: &Thread, is_threads: bool, signal: u32) -> Key {
        let id = if is_threads { thread.tid.get() } else { thread.process().pid() };
        Key(u64::from(id) << 32 | u64::from(is_threads) << 8 | u64::from(signal))
    }
}

struct Held {
    key: AtomicU64,
    /// `si_code`, the sender, the value.
    words: [AtomicU64; 3],
}

static HELD: [Held; HELD_MAX] =
    [const { Held { key: AtomicU64::new(Key::FREE), words: [const { AtomicU64::new(0) }; 3] } }; _];

impl Held {
    /// A place that had this key, and is the caller's until he gives it another.
    fn claim(key: u64) -> Option<&'static Held> {
        let is_it = |held: &&Held| held.key.load(SeqCst) == key;
        let is_won =
            |held: &&Held| held.key.compare_exchange(key, Key::BUSY, SeqCst, SeqCst).is_ok();
        HELD.iter().filter(is_it).find(is_won)
    }

    fn has(key: Key) -> bool {
        HELD.iter().any(|held| held.key.load(SeqCst) == key.0)
    }

    fn put(key: Key, info: &SigInfo) {
        let Some(held) = (!Held::has(key)).then(|| Held::claim(Key::FREE)).flatten() else {
            return;
        };
        let words = [info.code.cast_unsigned().into(), info.fields[0], info.fields[1]];
        held.words.iter().zip(words).for_each(|(word, value)| word.store(value, SeqCst));
        held.key.store(key.0, SeqCst);
    }

    fn take(key: Key) -> Option<SigInfo> {
        let held = Held::claim(key.0)?;
        let [code, sender, value] = held.words.each_ref().map(|word| word.load(SeqCst));
        held.key.store(Key::FREE, SeqCst);
        let mut info = SigInfo::new(host::uint_arg(key.0 & 0xff), host::int_arg(code));
        (info.fields[0], info.fields[1]) = (sender, value);
        // What the kernel raises is not held.
        info.is_made_up = u32::from(info.is_kernels());
        Some(info)
    }
}

/// What may wait for a thread among `signals`: its own, then its process's.
fn keys(thread: &Thread, signals: SigSet) -> impl Iterator<Item = Key> {
    let both = move |signal| [true, false].map(|is_threads| Key::new(thread, is_threads, signal));
    signals.within(VEILED).members().flat_map(both)
}

/// The mask as the guest knows it, of which the kernel has `mask`.
pub(crate) fn with(thread: &Thread, mask: SigSet) -> SigSet {
    mask.union(of(thread))
}

/// The thread's veil.
pub(crate) fn of(thread: &Thread) -> SigSet {
    SigSet(thread.veil.load(SeqCst))
}

/// Takes a mask of the guest's, and returns the kernel's part. What has waited comes when the guest's signals are accepted next.
pub(crate) fn set(thread: &Thread, mask: SigSet) -> SigSet {
    let (old, new) = (of(thread), mask.within(VEILED));
    if old != new {
        thread.veil.store(new.0, SeqCst);
        release(thread, old.without(new));
    }
    mask.for_kernel()
}

fn release(thread: &Thread, signals: SigSet) {
    keys(thread, signals)
        .filter_map(Held::take)
        .for_each(|info| deliver::send_later(thread, &info));
}

/// Keeps a signal that was sent, if the thread blocks it.
pub(super) fn hold(thread: &Thread, info: &SigInfo) -> bool {
    let signal = info.signal.unsigned_abs();
    if !of(thread).has(signal) || super::is_forced(info) {
        return false;
    }
    let key = Key::new(thread, info.code == SI_TKILL, signal);
    // First: who lifts his veil after the look below finds it.
    Held::put(key, info);
    if info.code != SI_TKILL {
        Thread::for_each(|other| {
            if core::ptr::eq(other.process(), thread.process())
                && !of(other).has(signal)
                && let Some(info) = Held::take(key)
                && !send_on(other, &info)
            {
                Held::put(key, &info);
            }
        });
    }
    true
}

/// Whether the thread was there to be sent it.
fn send_on(to: &Thread, info: &SigInfo) -> bool {
    let id = u64::from(to.tid.get());
    let on_host = if has_daemon() { by_pid::to_host(id) } else { Ok(id) };
    on_host.and_then(|id| deliver::send_to(id, info)).is_ok()
}

/// The signals that wait here for the thread.
pub(super) fn pending(thread: &Thread) -> SigSet {
    let waits = |signal: &u32| keys(thread, SigSet::EMPTY.with(*signal)).any(Held::has);
    VEILED.members().filter(waits).fold(SigSet::EMPTY, SigSet::with)
}

/// Forgets what waits for the thread or its process among `signals`.
pub(super) fn discard(thread: &Thread, signals: SigSet) {
    keys(thread, signals).filter_map(Held::take).for_each(drop);
}

/// A thread ends: it is sent nothing any more, and what waits for it is forgotten.
pub(crate) fn end(thread: &Thread) {
    set(thread, VEILED);
    VEILED.members().filter_map(|signal| Held::take(Key::new(thread, true, signal))).for_each(drop);
}
