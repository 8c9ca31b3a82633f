//! The host kernel's calls that need `unsafe`, behind safe faces, one file a subject.
//!
//! Owns: the argument layouts of those calls and the checks that make them sound. Refuses: policy,
//! state and threads of its own. Everything that rustix offers safely is taken from rustix by the
//! callers themselves.

pub mod advise;
pub mod aimed;
pub mod arena;
pub mod capabilities;
pub mod cgroup;
pub mod child;
pub mod clock;
pub mod clone;
pub mod cpu_clocks;
pub mod datagrams;
pub mod description_locks;
pub mod descriptors;
pub mod fanotify;
pub mod fault;
pub mod guest_memory;
mod guest_plain;
pub mod guest_space;
pub mod heap;
pub mod herald;
pub mod huge_pages;
pub mod identity;
pub mod idlers;
pub mod jitter;
pub mod kcmp;
pub mod map_query;
pub mod memberships;
pub mod messages;
pub mod mounts;
pub mod notices;
pub mod page_scan;
pub mod pidfd;
pub mod place;
pub mod plain_calls;
pub mod private_memory;
pub mod processors;
pub mod ptrace;
pub mod rtnetlink;
pub mod scm;
pub mod seccomp;
pub mod segments;
pub mod served_mount;
pub mod shortage;
pub mod signal;
pub mod signal_frame;
pub mod signalfd;
pub mod sock_diag;
pub mod socket_options;
pub mod stand_in;
pub mod tap;
pub mod tcp_repair;
pub mod terminal;
pub mod terminal_calls;
pub mod transparent;
pub mod treatment;
pub mod unmounted;
pub mod unzeroed;
pub mod userfault;
pub mod waiting_call;
pub mod withheld;

/// An error of the host kernel.
pub use rustix::io::Errno;

/// The result of a call of the host kernel.
pub type Result<T> = core::result::Result<T, Errno>;

/// Turns the C convention (negative result, `errno`) into a [`Result`].
fn check(result: libc::c_long) -> Result<libc::c_long> {
    if result >= 0 {
        return Ok(result);
    }
    Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO))
}

/// What the processor answers to a leaf and subleaf of `cpuid`: eax, ebx, ecx and edx.
#[must_use]
pub fn cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    let answer = core::arch::x86_64::__cpuid_count(leaf, subleaf);
    [answer.eax, answer.ebx, answer.ecx, answer.edx]
}

/// Reads a text that has names in it, which are any bytes: the kernel cuts a process's in the middle of a letter. What is no UTF-8 is replaced.
///
/// # Errors
/// Those of open(2) and read(2).
pub fn read_text(path: impl AsRef<std::path::Path>) -> std::io::Result<String> {
    read_bytes(path).map(String::from_utf8_lossy_owned)
}

/// Reads a file that tells no size, as those of `/proc`: [`std::fs::read`] would ask for that, and begin with 32 bytes.
///
/// # Errors
/// Those of open(2) and read(2).
pub fn read_bytes(path: impl AsRef<std::path::Path>) -> std::io::Result<Vec<u8>> {
    use std::io::Read;
    let mut bytes = Vec::with_capacity(4096);
    std::fs::File::open(path)?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}
