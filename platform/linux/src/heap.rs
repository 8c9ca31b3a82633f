//! The C library's heap: giving back what this process has freed.

/// Arenas that a daemon is to be started with at most (`glibc.malloc.arena_max`): as many as two processors get anyway.
pub const ARENAS_MAX: usize = 16;
/// The free end of an arena that it is to keep until it [trims](trim) (`glibc.malloc.trim_threshold`).
pub const KEPT_BYTES: i32 = 32 << 20;
/// What an arena takes beyond its need, and keeps of its end (mallopt(3)): the library's own choice.
const PAD_BYTES: i32 = 128 << 10;
/// Who frees less does not look at the end of his arena.
const MUCH_BYTES: usize = 64 << 10;

/// Gives whole free pages back to the kernel (malloc_trim(3)). Who allocates meanwhile waits.
///
/// That leaves out the free end of each arena but the first, which only a thread of that arena gives back, when it frees much. So some do.
pub fn trim() {
    let set = |option, bytes: i32| {
        // SAFETY: it has no preconditions, and takes the allocator's lock.
        unsafe { libc::mallopt(option, bytes) };
    };
    set(libc::M_TRIM_THRESHOLD, 0);
    set(libc::M_TOP_PAD, 0);
    // Threads get the arenas that have none, new ones, and then all in turn.
    visit_arenas(2 * ARENAS_MAX);
    set(libc::M_TOP_PAD, PAD_BYTES);
    set(libc::M_TRIM_THRESHOLD, KEPT_BYTES);
    // SAFETY: as above.
    unsafe { libc::malloc_trim(0) };
}

/// Has so many threads free a block, each while those before it keep their arenas.
fn visit_arenas(threads: usize) {
    let visit = || {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(MUCH_BYTES)));
        visit_arenas(threads - 1);
    };
    if threads > 0 {
        // If there is no thread to be had, some pages stay.
        std::thread::scope(|scope| drop(std::thread::Builder::new().spawn_scoped(scope, visit)));
    }
}
