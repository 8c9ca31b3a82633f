//! What all threads of a process share: signal actions, identity, which descriptors are special.
//!
//! A child that shares its parent's memory (vfork) gets a [`Process`] of its own, in its thread's
//! slot, so that what it changes before exec stays its own. Signal actions are the parent's as well if the
//! child was made so (`CLONE_SIGHAND`).

use crate::arch::fast;
use crate::calls::locks::flock::Grants;
use crate::calls::pseudo::rewound::Texts;
use crate::calls::task::first_thread::Others;
use crate::calls::time::cpu_time::Spent;
use crate::children::Children;
use crate::host;
use crate::record_fds::RecordFds;
use crate::remote_fds::{High, RemoteFds};
use crate::thread::Thread;
use core::cell::UnsafeCell;
use core::ffi::CStr;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use dunix_guest_abi::doorbell::{PATH_BYTES, REMOTE_FD_WORDS};
use dunix_shim_core::signal::{IGNORED_BY_DEFAULT, SIGNAL_MAX, SigSet};

/// A guest's `struct sigaction`, as the kernel's interface has it.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Action {
    pub(crate) handler: u64,
    pub(crate) flags: u64,
    pub(crate) restorer: u64,
    pub(crate) mask: SigSet,
}

impl Action {
    pub(crate) const DEFAULT: Action =
        Action { handler: host::SIG_DFL, flags: 0, restorer: 0, mask: SigSet::EMPTY };
}

/// A lock whose holders run no handler of the guest's and do not park. Who waits for it sleeps: a holder may be in the kernel, or wait
/// for a processor behind many threads (Drepper, "Futexes Are Tricky", mutex 3).
pub(crate) struct Lock(AtomicU32);

impl Lock {
    const FREE: u32 = 0;
    const HELD: u32 = 1;
    const WAITED_FOR: u32 = 2;

    pub(crate) const fn new() -> Lock {
        Lock(AtomicU32::new(Lock::FREE))
    }

    pub(crate) fn acquire(&self) {
        let taken =
            self.0.compare_exchange(Lock::FREE, Lock::HELD, Ordering::Acquire, Ordering::Relaxed);
        while taken.is_err() && self.0.swap(Lock::WAITED_FOR, Ordering::Acquire) != Lock::FREE {
            host::futex_wait(&self.0, Lock::WAITED_FOR);
        }
    }

    pub(crate) fn release(&self) {
        if self.0.swap(Lock::FREE, Ordering::Release) == Lock::WAITED_FOR {
            // All: one alone might be of a child that shares memory, and be killed before he has it.
            host::futex_wake(&self.0);
        }
    }
}

/// One bit for each of the descriptors 0..1024. `IS_SPECIAL`: calls on these are not as plain as the fast path takes calls for.
///
/// A process of one thread changes them without locking the bus, which would cost a tenth of a close(2).
pub(crate) struct Descriptors<const IS_SPECIAL: bool = false> {
    words: [AtomicU64; REMOTE_FD_WORDS],
}

impl<const IS_SPECIAL: bool> Descriptors<IS_SPECIAL> {
    pub(crate) const fn new() -> Self {
        Descriptors { words: [const { AtomicU64::new(0) }; REMOTE_FD_WORDS] }
    }

    fn word(&self, fd: i32) -> Option<(&AtomicU64, u64)> {
        let fd = usize::try_from(fd).ok()?;
        Some((self.words.get(fd / 64)?, 1 << (fd % 64)))
    }

    pub(crate) fn has(&self, fd: i32) -> bool {
        self.word(fd).is_some_and(|(word, bit)| word.load(Ordering::Relaxed) & bit != 0)
    }

    pub(crate) fn insert(&self, fd: i32) {
        if let Some((word, bit)) = self.word(fd) {
            if IS_SPECIAL {
                fast::note_special(fd);
            }
            match Thread::is_only() {
                true => word.store(word.load(Ordering::Relaxed) | bit, Ordering::Relaxed),
                false => drop(word.fetch_or(bit, Ordering::Relaxed)),
            }
        }
    }

    /// Gives a duplicate its original's place in the set.
    pub(crate) fn duplicate(&self, old: i32, new: i32) {
        if self.has(old) {
            self.insert(new);
        }
    }

    /// Removes `fd` and tells whether it was there.
    pub(crate) fn remove(&self, fd: i32) -> bool {
        let Some((word, bit)) = self.word(fd) else { return false };
        let mut before = word.load(Ordering::Relaxed);
        if before & bit != 0 {
            match Thread::is_only() {
                true => word.store(before & !bit, Ordering::Relaxed),
                false => before = word.fetch_and(!bit, Ordering::Relaxed),
            }
        }
        before & bit != 0
    }

    pub(crate) fn words(&self) -> [u64; REMOTE_FD_WORDS] {
        core::array::from_fn(|index| self.words[index].load(Ordering::Relaxed))
    }

    pub(crate) fn set_words(&self, words: &[u64; REMOTE_FD_WORDS]) {
        for (word, value) in self.words.iter().zip(words) {
            word.store(*value, Ordering::Relaxed);
        }
        if IS_SPECIAL && words.iter().any(|word| *word != 0) {
            (0..)
                .take(REMOTE_FD_WORDS * 64)
                .filter(|fd| self.has(*fd))
                .for_each(fast::note_special);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.iter().all(|word| word.load(Ordering::Relaxed) == 0)
    }
}

/// The state of one guest process.
#[repr(C)]
pub(crate) struct Process {
    /// PID of the fabric (of the host when solo).
    pub(crate) pid: AtomicU32,
    /// Index of the process's slot in the arena.
    pub(crate) slot: AtomicU32,
    /// Guards `actions`; held across fork, so that the child finds it free.
    pub(crate) lock: Lock,
    /// Held by the thread that executes a program: the daemon has one ticket for a process.
    pub(crate) executing: Lock,
    actions: UnsafeCell<[Action; SIGNAL_MAX as usize + 1]>,
    /// The set of the signals whose actions have handlers.
    handled: AtomicU64,
    /// That of those whose actions are `SIG_IGN`.
    ignored: AtomicU64,
    /// The actions are those of [`PROCESS`].
    shares_actions: AtomicBool,
    /// What the daemon was told SIGCHLD means ([`OP_CHILD_POLICY`](dunix_guest_abi::doorbell::OP_CHILD_POLICY)).
    pub(crate) child_policy: AtomicU64,
    /// Descriptors whose offset or queue lives at another node.
    pub(crate) remote: RemoteFds,
    /// Descriptors opened since the last fork: their offset is shared with nobody.
    pub(crate) private: Descriptors,
    /// Files that this node's descriptions may lock.
    pub(crate) grants: Grants,
    /// What it has open of its own `stat` and `status`.
    pub(crate) texts: Texts,
    /// Descriptors whose [records](crate::calls::io::records) are rewritten.
    pub(crate) record_fds: RecordFds,
    /// Files of memory of which other nodes may have pages ([`crate::calls::mm::spread`]).
    pub(crate) spread: Descriptors<true>,
    /// Descriptors that are no files: an epoll set may have them.
    pub(crate) watchable: Descriptors,
    /// Folders that list neither processes nor threads.
    pub(crate) plain_folders: Descriptors,
    /// Descriptors that are no terminals: the background may use them.
    pub(crate) no_terminals: Descriptors,
    /// CPU time that it used at other nodes.
    pub(crate) spent: Spent,
    /// What waits would find.
    pub(crate) children: Children,
    /// Its threads but the first (with a daemon).
    pub(crate) others: Others,
    /// `struct rusage` of waited-for children, summed by the shim (with a daemon).
    pub(crate) children_usage: UnsafeCell<[u64; 18]>,
}

// SAFETY: `actions` and `children_usage` are used under `lock` only; the rest is atomic.
unsafe impl Sync for Process {}

impl Process {
    pub(crate) const fn new() -> Process {
        Process {
            pid: AtomicU32::new(0),
            slot: AtomicU32::new(0),
            lock: Lock::new(),
            executing: Lock::new(),
            actions: UnsafeCell::new([Action::DEFAULT; SIGNAL_MAX as usize + 1]),
            handled: AtomicU64::new(0),
            ignored: AtomicU64::new(0),
            shares_actions: AtomicBool::new(false),
            child_policy: AtomicU64::new(0),
            remote: RemoteFds::new(),
            private: Descriptors::new(),
            grants: Grants::new(),
            texts: Texts::new(),
            record_fds: RecordFds::new(),
            spread: Descriptors::new(),
            watchable: Descriptors::new(),
            plain_folders: Descriptors::new(),
            no_terminals: Descriptors::new(),
            spent: Spent::new(),
            children: Children::new(),
            others: Others::new(),
            children_usage: UnsafeCell::new([0; 18]),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid.load(Ordering::Relaxed)
    }

    /// Whose actions hold, and whose lock guards them.
    pub(crate) fn acting(&self) -> &Process {
        if self.shares_actions.load(Ordering::Relaxed) { &PROCESS } else { self }
    }

    /// Runs `change` on a signal's action under the lock.
    pub(crate) fn with_action<R>(&self, signal: u32, change: impl FnOnce(&mut Action) -> R) -> R {
        let acting = self.acting();
        let signal = (signal & 127).min(SIGNAL_MAX);
        acting.lock.acquire();
        // SAFETY: the lock is held, and `change` runs to its end before it is released.
        let action = unsafe { &mut (&mut *acting.actions.get())[signal as usize] };
        let result = change(action);
        let note = |set: &AtomicU64, is_member: bool| {
            let others = SigSet(set.load(Ordering::Relaxed)).without(SigSet::EMPTY.with(signal));
            let all = if is_member { others.with(signal) } else { others };
            set.store(all.0, Ordering::Relaxed);
        };
        note(&acting.handled, action.handler > host::SIG_IGN);
        note(&acting.ignored, action.handler == host::SIG_IGN);
        acting.lock.release();
        result
    }

    pub(crate) fn action(&self, signal: u32) -> Action {
        self.with_action(signal, |action| *action)
    }

    /// The signals that have handlers.
    pub(crate) fn handled(&self) -> SigSet {
        SigSet(self.acting().handled.load(Ordering::Relaxed))
    }

    /// The signals that are set to be ignored.
    pub(crate) fn ignored(&self) -> SigSet {
        SigSet(self.acting().ignored.load(Ordering::Relaxed))
    }

    /// Those, and the ones that are ignored by default.
    pub(crate) fn discarded(&self) -> SigSet {
        IGNORED_BY_DEFAULT.without(self.handled()).union(self.ignored())
    }

    /// Takes the actions of another process, and makes the child that `self` is for while they stay so: the kernel copies its own then.
    pub(crate) fn with_actions_of<R>(&self, parent: &Process, clone: impl FnOnce() -> R) -> R {
        let acting = parent.acting();
        acting.lock.acquire();
        // SAFETY: the lock is held, and the child does not run yet.
        unsafe { self.actions.get().copy_from_nonoverlapping(acting.actions.get(), 1) };
        self.handled.store(acting.handled().0, Ordering::Relaxed);
        self.ignored.store(acting.ignored().0, Ordering::Relaxed);
        let result = clone();
        acting.lock.release();
        result
    }

    /// Makes `self` a copy of `parent` for a child that shares its memory, and perhaps its actions. [A copy](Process::with_actions_of) of
    /// them it uses if its parent's own may end before it does.
    pub(crate) fn copy_from(&self, parent: &Process, shares_actions: bool, room: &'static High) {
        let is_first = core::ptr::eq(parent.acting(), &raw const PROCESS);
        self.shares_actions.store(shares_actions && is_first, Ordering::Relaxed);
        self.slot.store(parent.slot.load(Ordering::Relaxed), Ordering::Relaxed);
        self.child_policy.store(parent.child_policy.load(Ordering::Relaxed), Ordering::Relaxed);
        self.remote.copy_from(&parent.remote, room);
        self.private.set_words(&[0; REMOTE_FD_WORDS]);
        self.grants.forget_all();
        self.texts.forget_all();
        self.record_fds.copy_from(&parent.record_fds);
        self.spread.set_words(&parent.spread.words());
        self.watchable.set_words(&parent.watchable.words());
        self.plain_folders.set_words(&parent.plain_folders.words());
        self.no_terminals.set_words(&parent.no_terminals.words());
        self.children.reset();
    }
}

/// A path that is set once at start, before there are threads, and stays where it is.
pub(crate) struct PathCell {
    start: AtomicU64,
    len: AtomicU32,
}

impl PathCell {
    const fn new() -> PathCell {
        PathCell { start: AtomicU64::new(0), len: AtomicU32::new(0) }
    }

    /// Names the path.
    pub(crate) fn set(&self, path: &'static CStr) {
        let len = u32::try_from(path.count_bytes()).unwrap_or(0);
        self.start.store(path.as_ptr() as u64, Ordering::Relaxed);
        self.len.store(len, Ordering::Relaxed);
    }

    /// The path without its zero.
    pub(crate) fn get(&self) -> &'static [u8] {
        let path = self.with_zero();
        &path[..path.len() - 1]
    }

    /// The path with its zero.
    pub(crate) fn with_zero(&self) -> &'static [u8] {
        let start = self.start.load(Ordering::Relaxed);
        if start == 0 {
            return b"\0";
        }
        let len = self.len.load(Ordering::Relaxed) as usize;
        // SAFETY: a text of this length and its zero, which live as long as the image.
        unsafe { core::slice::from_raw_parts(start as *const u8, len + 1) }
    }
}

/// Room for a path that is set at start, in memory that is not touched otherwise.
pub(crate) struct PathRoom(UnsafeCell<[u8; PATH_BYTES]>);

// SAFETY: written once, at start, by the only thread.
unsafe impl Sync for PathRoom {}

impl PathRoom {
    pub(crate) const fn new() -> PathRoom {
        PathRoom(UnsafeCell::new([0; PATH_BYTES]))
    }

    /// Keeps the path; too long ones are cut (the kernel never makes them).
    pub(crate) fn keep(&'static self, path: &[u8]) -> &'static CStr {
        let len = path.len().min(PATH_BYTES - 1);
        // SAFETY: only called at start, by the only thread.
        let bytes = unsafe { &mut *self.0.get() };
        bytes[..len].copy_from_slice(&path[..len]);
        bytes[len] = 0;
        CStr::from_bytes_until_nul(bytes).unwrap_or_default()
    }
}

/// The process of the first thread.
pub(crate) static PROCESS: Process = Process::new();
/// `/proc/self/exe` as the guest sees it.
pub(crate) static EXE_PATH: PathCell = PathCell::new();
/// The path that the program was started by (`AT_EXECFN`).
pub(crate) static EXEC_FN: PathCell = PathCell::new();
/// The shim's own path, for exec without a daemon.
pub(crate) static SHIM_PATH: PathCell = PathCell::new();
static HAS_DAEMON: AtomicU32 = AtomicU32::new(0);

/// Whether a daemon answers the doorbell; if not, the shim runs solo.
pub(crate) fn has_daemon() -> bool {
    HAS_DAEMON.load(Ordering::Relaxed) != 0
}

pub(crate) fn set_has_daemon() {
    HAS_DAEMON.store(1, Ordering::Relaxed);
}

static HAS_CONNECTIONS: AtomicU32 = AtomicU32::new(0);

/// Whether sockets of this node may bring the bytes of connections that live at others.
pub(crate) fn has_connections() -> bool {
    HAS_CONNECTIONS.load(Ordering::Relaxed) != 0
}

pub(crate) fn set_has_connections() {
    HAS_CONNECTIONS.store(1, Ordering::Relaxed);
}

static HAS_PROCESS_FILES: AtomicU32 = AtomicU32::new(0);

/// Whether this node has the files about the fabric's processes; if not, the host's tell of this node's.
pub(crate) fn has_process_files() -> bool {
    HAS_PROCESS_FILES.load(Ordering::Relaxed) != 0
}

pub(crate) fn set_has_process_files() {
    HAS_PROCESS_FILES.store(1, Ordering::Relaxed);
}
