//! What a thread has set by prctl(2) and only it can ask for. It is asked before a thread leaves its node, and set again at the next one.

/// How many there are.
pub const SETTINGS: usize = 7;

/// What the kernel answered for each: its value, or a negative errno where it does not know the setting.
pub type Settings = [i64; SETTINGS];

/// What get_mempolicy(2) tells of a thread: `MPOL_*` with its flags, then the mask of NUMA nodes. All 0 if it has none.
pub type MemoryPolicy = [u64; 1 + crate::moving::NUMA_MASK_WORDS];

/// The first three arguments of a prctl(2); the others are 0.
pub type Arguments = [u64; 3];

/// How one is asked for, and how it is set to what was answered.
type Setting = (Arguments, fn(u64) -> Arguments);

/// `PR_GET_MDWE`: no memory may become executable, or be so while it can be written.
pub const ASK_DENIES_WRITE_EXECUTE: Arguments = [66, 0, 0];

const ALL: [Setting; SETTINGS] = [
    // `PR_SET_TIMERSLACK`
    ([30, 0, 0], |nanos| [29, nanos, 0]),
    // `PR_MCE_KILL`
    ([34, 0, 0], |policy| [33, 1, policy]),
    // `PR_SET_THP_DISABLE`, and its flags
    ([42, 0, 0], |bits| [41, bits & 1, bits & !1]),
    // `PR_SET_SPECULATION_CTRL` of store bypass and of indirect branches, without `PR_SPEC_PRCTL`
    ([52, 0, 0], |bits| [53, 0, bits & !1]),
    ([52, 1, 0], |bits| [53, 1, bits & !1]),
    // `PR_SET_MDWE`
    (ASK_DENIES_WRITE_EXECUTE, |bits| [65, bits, 0]),
    // `PR_SET_MEMORY_MERGE`
    ([68, 0, 0], |is_on| [67, is_on, 0]),
];

/// Those of the thread for which `prctl` makes the call.
pub fn ask(mut prctl: impl FnMut(Arguments) -> i64) -> Settings {
    ALL.map(|(question, _)| prctl(question))
}

/// Gives them to such a thread, as far as its kernel knows and allows them.
pub fn set(wanted: &[i64], mut prctl: impl FnMut(Arguments) -> i64) {
    for ((question, order), &wanted) in ALL.into_iter().zip(wanted) {
        if wanted >= 0 && prctl(question) != wanted {
            prctl(order(wanted.cast_unsigned()));
        }
    }
}
