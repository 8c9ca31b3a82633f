//! Moving a running process: how its threads park, run the daemon's scripts, and arrive elsewhere.
//!
//! ```text
//! source  MOVE_SIGNAL, SLOT_PARK -> each thread: ParkRecord, OP_PARKED, waits on command_seq
//!         script -> its owner runs it -> OP_SCRIPT_DONE          SLOT_PARK cleared -> goes on
//! target  START_ARRIVAL -> first thread on ARRIVAL_STACKS: OP_PARKED (no record), serves scripts
//!         (memory, descriptors) -> SCRIPT_CLONE -> each new thread: its own calls, OP_PARKED, serves
//!         SCRIPT_RESUME -> the thread is the parked one: OP_SCRIPT_DONE, waits as at the source
//! ```
//! A thread parks on its shim stack, deep inside whatever it did. Its registers lie on that stack,
//! so the memory of a process holds all of it but the kernel's state, which [`ParkRecord`] names.
//! The same build of the shim must run at both ends: code addresses lie on the stacks.
//!
//! **A script** is published thus: the daemon writes calls and data, then the whole
//! [`ScriptHeader`] with `serial` = the next value of the slot's `command_seq` (never 0), then
//! stores that value there and wakes who [may be meant](wake_bit). The thread `owner` runs it if `serial` equals the
//! value that it read and differs from `finished`; it sets `done` and `finished` and rings
//! `OP_SCRIPT_DONE`. One script at a time in a process.
//!
//! **To thaw**: clear `SLOT_PARK`, increment `command_seq`, wake all. **To freeze**: increment
//! `park_epoch`, set `SLOT_PARK`, send `MOVE_SIGNAL` to every thread. A thread that is still on its
//! way out of the last park rings again because the epoch differs from the one it rang for.
//!
//! Of the reserved range the image holds the shim's data, the fabric's vDSO and the thread states
//! (as they lie in `/proc/PID/maps`). Not the text (the same file), the arena (mapped at the
//! start), nor `layout::SCRIPT_START..layout::ARRIVAL_END`: each end has its own.

use crate::doorbell::REMOTE_FD_WORDS;

/// Most calls of a script.
pub const SCRIPT_CALLS_MAX: u32 = 1024;
/// Bytes of the script region that are free for what calls point to.
pub const SCRIPT_DATA_BYTES: u64 = crate::layout::SCRIPT_END - crate::layout::SCRIPT_DATA;
/// Bytes of a stack for a thread that arrives.
pub const ARRIVAL_STACK_BYTES: u64 = 16 * 1024;
/// How many such stacks there are. A thread leaves its stack by [`SCRIPT_RESUME`]: once it
/// has rung after that, the stack serves the next. The first thread has stack 0.
pub const ARRIVAL_STACKS_MAX: u64 = 64;

/// With which a thread waits for scripts (futex(2), `FUTEX_WAIT_BITSET`), so that one script wakes few.
#[must_use]
pub const fn wake_bit(tid: u32) -> u32 {
    1 << (tid % u32::BITS)
}

/// What a parked thread says of itself, at the address that `OP_PARKED` names (in its thread
/// state). Valid until it is thawed.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct ParkRecord {
    /// Its TID in the fabric (the PID for the first thread, unless that ended).
    pub tid: u32,
    /// `PARK_*` bits.
    pub flags: u32,
    /// Where its registers lie on its shim stack.
    pub stack_pointer: u64,
    /// Base of the FS segment (thread-local storage).
    pub fs_base: u64,
    /// The guest's word that the kernel clears when the thread ends, or 0.
    pub clear_tid: u64,
    /// The guest's rseq area, or 0.
    pub rseq_area: u64,
    /// Its length as registered.
    pub rseq_bytes: u32,
    /// Its signature.
    pub rseq_signature: u32,
    /// Head of the guest's robust list, or 0. The shim keeps it: the kernel has none.
    pub robust_head: u64,
    /// The guest's alternate signal stack, kept by the shim: start, bytes, `SS_*` bits.
    pub altstack_start: u64,
    /// Its bytes.
    pub altstack_bytes: u64,
    /// Its flags.
    pub altstack_flags: u32,
    /// Its secure bits (capabilities(7)), which only a thread itself can ask for.
    pub securebits: u32,
    /// What it has set by prctl(2).
    pub settings: crate::settings::Settings,
    /// The protection keys of its process, a bit each; the first if it has asked for any.
    pub keys: u32,
    /// How mlockall(2) has its process's future mappings locked: `MCL_*`, or 0.
    pub future_locks: u32,
}

/// Protection keys that a processor has (pkeys(7)); the first is that of all other memory.
pub const KEYS: u32 = 16;

/// The thread's memory is shared with another process (`CLONE_VM`): it must not move.
pub const PARK_SHARES_MEMORY: u32 = 1 << 0;

/// The thread is in strict mode (seccomp(2)): the shim has a filter more for it, and installs that again on arrival.
pub const PARK_STRICT: u32 = 1 << 1;

/// madvise(2), mlock(2) or mmap(2) may have marked its memory in a way that only `/proc/PID/smaps` shows.
pub const PARK_MARKED: u32 = 1 << 2;

/// mbind(2) may have given a part of its memory a policy.
pub const PARK_BOUND: u32 = 1 << 3;

/// madvise(2) may have put guard regions into its memory.
pub const PARK_GUARDED: u32 = 1 << 4;

/// The process has asked for the tile registers of AMX (`ARCH_REQ_XCOMP_PERM` of arch_prctl(2)), which a fresh one has not: it must not move.
pub const PARK_TILES: u32 = 1 << 5;

/// The process has contexts of io_setup(2): see [`SCRIPT_AWAIT_REQUESTS`].
pub const PARK_AIO: u32 = 1 << 6;

/// The process has seen no more of any processor than its node's baseline.
pub const PARK_BASELINE: u32 = 1 << 7;

/// The thread has called the host's vDSO and not come back: it is in the handler of a signal that has met it there, or has jumped out of one.
pub const PARK_IN_VDSO: u32 = 1 << 8;

/// Words of a mask of NUMA nodes: no kernel has more nodes than they have bits.
pub const NUMA_MASK_WORDS: usize = 16;
/// `maxnode` of such a mask (mbind(2)): kernels take one bit less than they are told.
pub const NUMA_MASK_BITS: u64 = NUMA_MASK_WORDS as u64 * 64 + 1;

/// Head of the script region, at [`SCRIPT_START`](crate::layout::SCRIPT_START).
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ScriptHeader {
    /// TID (in the fabric) of the thread that runs the script.
    pub owner: u32,
    /// The value of `command_seq` that publishes this script.
    pub serial: u32,
    /// Calls at [`SCRIPT_CALLS`](crate::layout::SCRIPT_CALLS), at most [`SCRIPT_CALLS_MAX`].
    pub count: u32,
    /// Set by the shim: calls done, a failed one that stopped the script included.
    pub done: u32,
    /// Set by the shim: the serial of the last script that has ended. The daemon may write any
    /// value but `serial`.
    pub finished: u32,
    /// At the target: the process's slot in that node's arena. Not read at the source.
    pub slot: u32,
    /// At the target, for [`SCRIPT_RESUME`]: [`HAS_CONNECTIONS`], [`KEEPS_BASELINE`].
    pub flags: u32,
    /// Reserved, 0.
    pub reserved: u32,
    /// At the target: descriptors whose object lives at another node, for [`SCRIPT_RESUME`].
    pub remote_fds: [u64; REMOTE_FD_WORDS],
}

/// Sockets of the process bring the bytes of connections that live at other nodes, which have their names and options.
pub const HAS_CONNECTIONS: u32 = 1 << 0;
/// [`PARK_BASELINE`] holds at this node, too.
pub const KEEPS_BASELINE: u32 = 1 << 1;

/// One call of a script.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ScriptCall {
    /// The host's system-call number, or a `SCRIPT_*` number. Issued from the shim's text with all
    /// signals blocked: it must not wait. exit(2) ends the thread without `OP_SCRIPT_DONE` (for a
    /// first thread whose original has ended before the others).
    pub nr: u64,
    /// Arguments.
    pub args: [u64; 6],
    /// Set by the shim: the kernel's raw result.
    pub result: i64,
    /// `CALL_*` bits.
    pub flags: u64,
}

/// If this call fails, the script ends with it.
pub const CALL_STOP_ON_ERROR: u64 = 1 << 0;

/// If this call succeeds, the script ends with it.
pub const CALL_STOP_ON_SUCCESS: u64 = 1 << 1;

/// Makes a thread in arrival mode. `args` = TID in the fabric, address of the word to clear at its
/// end (or 0: [`SCRIPT_RESUME`] sets it), top of its stack (`ARRIVAL_STACKS + (n + 1) *
/// ARRIVAL_STACK_BYTES`), and how many of the next calls are its own: it does them while its maker goes
/// on behind them. The result is the host's TID. Then it rings `OP_PARKED` (a1 = TID; a2 = 0 unless it
/// has resumed), before which no further script may be written, and serves scripts.
pub const SCRIPT_CLONE: u64 = 1 << 32;
/// Makes the calling thread, which is in arrival mode, the parked one whose [`ParkRecord`] is at
/// `args[0]`: FS and GS bases, the word cleared at its end, rseq, signal stack; then it leaves the
/// arrival stack. `args[1]` = `RESUME_*` bits, `args[2]` = where the
/// [`HIGH_FD_WORDS`](crate::doorbell::HIGH_FD_WORDS) are that go with the header's `remote_fds`, or 0; `args[3]` = where the host's vDSO is, or 0. Must be the thread's last call. If it fails, the
/// thread stays in arrival mode.
pub const SCRIPT_RESUME: u64 = (1 << 32) + 1;
/// Starts the timer `ITIMER_REAL` (setitimer(2)) so that it expires at an instant: `args[0]` = nanoseconds
/// of `CLOCK_MONOTONIC`, `args[1]` = its period in nanoseconds, whole microseconds, or 0. If the
/// instant has passed, the process gets its SIGALRM at once, as if it had been stopped meanwhile, and
/// the period goes on in its rhythm. For the first thread, parked.
pub const SCRIPT_START_REAL: u64 = (1 << 32) + 2;
/// Waits until a timer does not show that it expires now: it does from its instant until the kernel's interrupt, which a busy
/// virtual machine has late, and tells nobody when that instant was. `args[0]` = getitimer(2) or timer_gettime(2), `args[1]` =
/// which timer. Gives up after 50 ms. For a parked thread.
pub const SCRIPT_AWAIT_TIMER: u64 = (1 << 32) + 3;
/// Waits until no request of io_submit(2) is in flight and, unless `args[0]` is 0, eventfds have counted them all. `EBUSY`: some still are
/// after 50 ms, or may be. For a thread of a process that has parked.
pub const SCRIPT_AWAIT_REQUESTS: u64 = (1 << 32) + 4;
/// Forks a process that is in arrival mode and has one thread; the copy is its sibling. That rings `OP_SCRIPT_CHILD` with `args[0]`, a secret
/// by which the daemon knows it, and goes on as after `START_ARRIVAL`; it ends if it is refused. The result is its host PID. Must be the script's last call.
pub const SCRIPT_FORK: u64 = (1 << 32) + 5;
/// In [`SCRIPT_RESUME`]'s `args[1]`, for one of the threads: also
/// applies the header's `slot`, `flags` and `remote_fds`, links the vDSO, installs the signal actions and makes the contexts of io_setup(2). Their rings, the shim's data
/// and the states of all threads must be in place before.
pub const RESUME_PROCESS: u64 = 1 << 0;
