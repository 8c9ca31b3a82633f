//! Another process's memory (process_vm_readv(2)), as unvalidated bytes.
//!
//! Invariant: nothing here trusts an address or a length of a guest; a fault there is
//! [`Errno::FAULT`], a process that is gone [`Errno::SRCH`]. Strings and pointer lists have limits.

use crate::{Errno, Result, check};
use std::cell::RefCell;
use std::mem::MaybeUninit;
use std::sync::Arc;

/// Types of which every bit pattern is a value and which have no padding.
///
/// # Safety
/// The type is `repr(C)`, has no padding, no references, no niches.
pub unsafe trait Plain: Copy {}

// SAFETY: integers have no padding and no invalid pattern.
unsafe impl Plain for u32 {}
// SAFETY: as above.
unsafe impl Plain for u64 {}
// SAFETY: an array of plain values is plain.
unsafe impl<T: Plain, const N: usize> Plain for [T; N] {}

/// The memory of the process that a host thread belongs to.
#[derive(Clone, Debug)]
pub struct GuestMemory {
    tid: i32,
    is_watched: bool,
    tenant: Option<Arc<dyn Tenant>>,
}

/// Who is meant by a thread's number, which outlasts him: by another thread's execve(2), or when the host gives it anew.
pub trait Tenant: std::fmt::Debug + Send + Sync {
    /// Fails once he has gone. Asked after each read and before each write.
    fn check(&self) -> Result<()>;
    /// A write was made from this address on, perhaps in part, and perhaps just after he had gone.
    fn written(&self, address: u64);
}

/// Hears of accesses to another process's memory, each of which waits as long as a page takes to come.
pub trait Watcher {
    /// One begins.
    fn before(&self);
    /// It is over; an error here is its result.
    fn after(&self) -> Result<()>;
}

thread_local! {
    static WATCHER: RefCell<Option<Box<dyn Watcher>>> = const { RefCell::new(None) };
}

/// Tells `watcher` of the accesses that this thread makes in `work`, to memory that is [watched](GuestMemory::watched).
pub fn with_watcher<R>(watcher: impl Watcher + 'static, work: impl FnOnce() -> R) -> R {
    let former = WATCHER.replace(Some(Box::new(watcher)));
    let result = work();
    WATCHER.set(former);
    result
}

/// Bytes that one page holds; the unit in which strings are fetched.
const PAGE: usize = 4096;

impl GuestMemory {
    /// Names the memory of the process of the host thread `tid`; nothing is checked yet.
    #[must_use]
    pub fn of(tid: u32) -> GuestMemory {
        GuestMemory { tid: tid.cast_signed(), is_watched: false, tenant: None }
    }

    /// The same for as long as `tenant` has that number.
    #[must_use]
    pub fn of_tenant(tid: u32, tenant: Arc<dyn Tenant>) -> GuestMemory {
        GuestMemory { tenant: Some(tenant), ..GuestMemory::of(tid) }
    }

    /// The same, of whose accesses the thread's [`Watcher`] hears. That may wait for other threads: no lock is to be held.
    #[must_use]
    pub fn watched(self) -> GuestMemory {
        GuestMemory { is_watched: true, ..self }
    }

    fn check_tenant(&self) -> Result<()> {
        self.tenant.as_ref().map_or(Ok(()), |tenant| tenant.check())
    }

    /// Makes the system call of an access; how many bytes it has moved.
    fn access(&self, call: impl FnOnce() -> isize) -> Result<usize> {
        let done = WATCHER.with_borrow(|watcher| match watcher {
            Some(watcher) if self.is_watched => {
                watcher.before();
                let done = check(call() as i64);
                watcher.after().and(done)
            }
            _ => check(call() as i64),
        })?;
        usize::try_from(done).map_err(|_| Errno::FAULT)
    }

    /// Reads exactly `into.len()` bytes.
    pub fn read(&self, address: u64, into: &mut [u8]) -> Result<()> {
        if self.read_some(address, into)? == into.len() { Ok(()) } else { Err(Errno::FAULT) }
    }

    /// Reads as many bytes as are mapped, at most `into.len()`.
    pub fn read_some(&self, address: u64, into: &mut [u8]) -> Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        let local = libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
        let remote = libc::iovec { iov_base: address as *mut _, iov_len: into.len() };
        // SAFETY: `local` is writable memory of `into`; the remote side is checked by the kernel.
        let read = || unsafe { libc::process_vm_readv(self.tid, &local, 1, &remote, 1, 0) };
        let done = self.access(read);
        self.check_tenant().and(done)
    }

    /// Writes all of `from`.
    pub fn write(&self, address: u64, from: &[u8]) -> Result<()> {
        self.write_pieces(&[(address, from)])
    }

    /// Writes several pieces (at most 8) in one call.
    pub fn write_pieces(&self, pieces: &[(u64, &[u8])]) -> Result<()> {
        let mut local = [libc::iovec { iov_base: core::ptr::null_mut(), iov_len: 0 }; 8];
        let mut remote = local;
        if pieces.len() > local.len() {
            return Err(Errno::INVAL);
        }
        let mut bytes = 0;
        for (i, (address, from)) in pieces.iter().enumerate() {
            local[i] =
                libc::iovec { iov_base: from.as_ptr().cast_mut().cast(), iov_len: from.len() };
            remote[i] = libc::iovec { iov_base: *address as *mut _, iov_len: from.len() };
            bytes += from.len();
        }
        let count = pieces.len() as libc::c_ulong;
        self.check_tenant()?;
        // SAFETY: the local side is only read and lives in `pieces`; the kernel checks the other.
        let done = self.access(|| unsafe {
            libc::process_vm_writev(self.tid, local.as_ptr(), count, remote.as_ptr(), count, 0)
        });
        if let Some(tenant) = &self.tenant {
            pieces.iter().for_each(|(address, _)| tenant.written(*address));
        }
        if done? == bytes { Ok(()) } else { Err(Errno::FAULT) }
    }

    /// Reads a plain structure.
    pub fn read_plain<T: Plain>(&self, address: u64) -> Result<T> {
        let mut value = MaybeUninit::<T>::zeroed();
        // SAFETY: the zeroed bytes of `value` are initialised and exclusively borrowed.
        let bytes = unsafe {
            core::slice::from_raw_parts_mut(value.as_mut_ptr().cast::<u8>(), size_of::<T>())
        };
        self.read(address, bytes)?;
        // SAFETY: `Plain` accepts every bit pattern, and all bytes are initialised.
        Ok(unsafe { value.assume_init() })
    }

    /// Writes a plain structure.
    pub fn write_plain<T: Plain>(&self, address: u64, value: &T) -> Result<()> {
        self.write(address, plain_bytes(value))
    }

    /// Reads a string up to its zero, which is not returned; [`Errno::NAMETOOLONG`] beyond `max`.
    pub fn read_string(&self, address: u64, max: usize) -> Result<Vec<u8>> {
        self.read_string_by(&mut LastPage::new(), address, max)
    }

    fn read_string_by(&self, last: &mut LastPage, address: u64, max: usize) -> Result<Vec<u8>> {
        let mut string = Vec::new();
        let mut at = address;
        loop {
            let rest = last.rest(self, at)?;
            if let Some(end) = rest.iter().position(|&b| b == 0) {
                string.extend_from_slice(&rest[..end]);
                return if string.len() < max { Ok(string) } else { Err(Errno::NAMETOOLONG) };
            }
            string.extend_from_slice(rest);
            if string.len() >= max {
                return Err(Errno::NAMETOOLONG);
            }
            at = at.checked_add(rest.len() as u64).ok_or(Errno::FAULT)?;
        }
    }

    /// Reads a null-terminated list of strings, as execve(2) takes it; [`Errno::TOOBIG`] (`E2BIG`)
    /// if strings and pointers together exceed `max` bytes. A null list is an empty one.
    pub fn read_strings(&self, list: u64, max: usize) -> Result<Vec<Vec<u8>>> {
        let mut strings = Vec::new();
        if list == 0 {
            return Ok(strings);
        }
        let (mut budget, mut last) = (max, LastPage::new());
        for address in self.read_pointers(list, max / 8)? {
            budget = budget.checked_sub(9).ok_or(Errno::TOOBIG)?;
            let string =
                self.read_string_by(&mut last, address, budget + 1).map_err(|e| match e {
                    Errno::NAMETOOLONG => Errno::TOOBIG,
                    other => other,
                })?;
            budget = budget.checked_sub(string.len()).ok_or(Errno::TOOBIG)?;
            strings.push(string);
        }
        Ok(strings)
    }

    fn read_pointers(&self, list: u64, max: usize) -> Result<Vec<u64>> {
        let mut pointers = Vec::new();
        let mut at = list;
        loop {
            let mut block = [0_u8; 512];
            let in_page = to_page_end(at).min(block.len());
            // A list that is not aligned to 8 may cross a page within a pointer.
            let want = if in_page < 8 { 8 } else { in_page & !7 };
            let got = self.read_some(at, &mut block[..want])? & !7;
            for bytes in block[..got].as_chunks::<8>().0 {
                match u64::from_ne_bytes(*bytes) {
                    0 => return Ok(pointers),
                    pointer => pointers.push(pointer),
                }
                if pointers.len() > max {
                    return Err(Errno::TOOBIG);
                }
            }
            if got < want {
                return Err(Errno::FAULT);
            }
            at = at.checked_add(got as u64).ok_or(Errno::FAULT)?;
        }
    }
}

/// The end of the page that was read last: the strings of a list mostly follow each other.
struct LastPage {
    /// From where it has been read.
    from: Option<u64>,
    bytes: [u8; PAGE],
}

impl LastPage {
    fn new() -> LastPage {
        LastPage { from: None, bytes: [0; PAGE] }
    }

    /// The bytes from an address to the end of its page.
    fn rest(&mut self, memory: &GuestMemory, at: u64) -> Result<&[u8]> {
        let rest = &mut self.bytes[PAGE - to_page_end(at)..];
        let has_it = |from: u64| at.wrapping_sub(from) < to_page_end(from) as u64;
        if !self.from.is_some_and(has_it) {
            self.from = None;
            memory.read(at, rest)?;
            self.from = Some(at);
        }
        Ok(rest)
    }
}

/// Bytes from an address to the end of its page, at least 1.
fn to_page_end(address: u64) -> usize {
    PAGE - usize::try_from(address % PAGE as u64).unwrap_or(0)
}

/// The bytes of a plain structure.
pub fn plain_bytes<T: Plain>(value: &T) -> &[u8] {
    // SAFETY: `Plain` has no padding, so that every byte is initialised; the borrow lives as long.
    unsafe { core::slice::from_raw_parts(core::ptr::from_ref(value).cast(), size_of::<T>()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> GuestMemory {
        GuestMemory::of(std::process::id())
    }

    #[test]
    fn strings_and_lists_come_back_and_limits_hold() {
        let (a, b) = (c"one", c"twenty");
        let list = [a.as_ptr() as u64, b.as_ptr() as u64, 0];
        let strings = own().read_strings(list.as_ptr() as u64, 4096).unwrap();
        assert_eq!(strings, [b"one".to_vec(), b"twenty".to_vec()]);
        assert_eq!(own().read_strings(list.as_ptr() as u64, 20), Err(Errno::TOOBIG));
        assert_eq!(own().read_string(b.as_ptr() as u64, 6), Err(Errno::NAMETOOLONG));
        assert_eq!(own().read_string(b.as_ptr() as u64, 7).unwrap(), b"twenty");
        assert!(own().read_strings(0, 16).unwrap().is_empty());
    }

    #[test]
    fn strings_of_a_list_lie_anywhere_in_their_pages() {
        let mut memory = vec![b'x'; 4 * PAGE];
        let page = memory.as_ptr().align_offset(PAGE);
        // Backwards in one page, over its end, and back in that page.
        let places = [100..103, 10..12, 11..12, PAGE - 2..PAGE + 5, PAGE + 6..PAGE + 6, 50..54];
        let places = places.map(|place| page + place.start..page + place.end);
        for place in &places {
            memory[place.clone()].fill(b'a' + u8::try_from(place.end % 20).unwrap());
            memory[place.end] = 0;
        }
        let list = places.iter().map(|place| memory[place.start..].as_ptr() as u64).chain([0]);
        let list: Vec<u64> = list.collect();
        let strings = own().read_strings(list.as_ptr() as u64, 4096).unwrap();
        assert_eq!(strings, places.map(|place| memory[place].to_vec()));
    }

    #[test]
    fn nothing_is_read_or_written_for_who_has_gone() {
        #[derive(Debug)]
        struct Gone;
        impl Tenant for Gone {
            fn check(&self) -> Result<()> {
                Err(Errno::SRCH)
            }

            fn written(&self, _: u64) {}
        }
        let mut value = 7_u64;
        let address = (&raw mut value) as u64;
        let memory = GuestMemory::of_tenant(std::process::id(), Arc::new(Gone));
        assert_eq!(memory.write_plain(address, &8_u64), Err(Errno::SRCH));
        assert_eq!(memory.read_plain::<u64>(address), Err(Errno::SRCH));
        assert_eq!(own().read_plain::<u64>(address), Ok(7));
    }

    #[test]
    fn wild_addresses_fault() {
        assert_eq!(own().read_plain::<u64>(8), Err(Errno::FAULT));
        assert_eq!(own().write(8, b"x"), Err(Errno::FAULT));
        assert_eq!(own().read_string(u64::MAX, 9), Err(Errno::FAULT));
        assert_eq!(own().read_strings(16, 4096), Err(Errno::FAULT));
    }

    #[test]
    fn plain_values_are_written_and_read() {
        let mut value = 7_u64;
        let address = (&raw mut value) as u64;
        own().write_plain(address, &0x0102_u64).unwrap();
        assert_eq!(own().read_plain::<u64>(address).unwrap(), 0x0102);
    }
}
