//! Limits and keys of a child between fork and exec.

use crate::{Result, check};

/// Number of `RLIMIT_*` resources on Linux.
pub const LIMITS: usize = 16;

/// One resource's soft and hard limit; `u64::MAX` is none.
pub type Limit = (u64, u64);

/// Reads all resource limits of a process (0: this one).
pub fn limits_of(pid: u32) -> Result<[Limit; LIMITS]> {
    let mut all = [(0, 0); LIMITS];
    for (resource, limit) in (0_u32..).zip(all.iter_mut()) {
        *limit = prlimit(pid, resource, None)?;
    }
    Ok(all)
}

/// Returns one of them.
pub fn limit_of(pid: u32, resource: u32) -> Result<Limit> {
    prlimit(pid, resource, None)
}

/// Sets one resource limit of this process.
pub fn set_limit(resource: u32, limit: Limit) -> Result<()> {
    set_limit_of(0, resource, limit)
}

/// Sets one of another process.
pub fn set_limit_of(pid: u32, resource: u32, limit: Limit) -> Result<()> {
    prlimit(pid, resource, Some(limit)).map(drop)
}

/// Gives this thread an empty keyring for its session. Whoever has inherited one may use its keys, as whichever user and in whichever
/// namespaces (keyrings(7), "Possession").
pub fn leave_keyring() -> Result<()> {
    let (join, no_name) = (i64::from(libc::KEYCTL_JOIN_SESSION_KEYRING), 0_i64);
    // SAFETY: without a name the call touches no memory.
    match check(unsafe { libc::syscall(libc::SYS_keyctl, join, no_name) }) {
        // The kernel has no keys, or a filter that children inherit keeps them from all.
        Ok(_) | Err(crate::Errno::NOSYS | crate::Errno::PERM) => Ok(()),
        Err(errno) => Err(errno),
    }
}

fn prlimit(pid: u32, resource: u32, new: Option<Limit>) -> Result<Limit> {
    let new = new.map(|(rlim_cur, rlim_max)| libc::rlimit64 { rlim_cur, rlim_max });
    let new_pointer = new.as_ref().map_or(core::ptr::null(), core::ptr::from_ref);
    let mut old = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `new_pointer` is null or a valid limit, `old` is writable.
    check(unsafe {
        libc::syscall(
            libc::SYS_prlimit64,
            i64::from(pid),
            i64::from(resource),
            new_pointer,
            &raw mut old,
        )
    })?;
    Ok((old.rlim_cur, old.rlim_max))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_keyring_that_is_left_is_not_the_session_s() {
        let (ask, session) =
            (i64::from(libc::KEYCTL_GET_KEYRING_ID), i64::from(libc::KEY_SPEC_SESSION_KEYRING));
        // SAFETY: the call takes numbers alone.
        let keyring = || unsafe { libc::syscall(libc::SYS_keyctl, ask, session, 0_i64) };
        let before = keyring();
        super::leave_keyring().unwrap();
        assert!(before < 0 || keyring() != before);
    }
}
