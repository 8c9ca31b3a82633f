//! The C library's heap: what this process has of the machine's memory, and giving back what it has freed.

/// Returns the KiB that are resident and its own (proc(5), `RssAnon`).
///
/// # Errors
/// The host's.
pub fn own_kib() -> std::io::Result<u64> {
    let status = crate::read_text("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    kib.ok_or_else(|| std::io::ErrorKind::InvalidData.into())
}

/// Gives whole free pages back to the kernel (malloc_trim(3)). Who allocates meanwhile waits.
pub fn trim() {
    // SAFETY: it has no preconditions, and takes the allocator's locks.
    unsafe { libc::malloc_trim(0) };
}
