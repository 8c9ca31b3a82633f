//! A process that owns descriptions (fcntl(2), "Managing signals") for somebody whom this kernel cannot signal, and tells what it is sent.
//!
//! It shares its maker's memory, and ends with the thread that made it. A thread would not do: programs choose the signal, `SIGKILL` too.

use crate::stand_in::{ALL_CHILDREN, STACK_BYTES, begin};
use crate::{Errno, Result, check};
use dunix_guest_abi::signal::SI_KERNEL;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, WaitOptions, kill_process,
    set_parent_process_death_signal, setsid, waitid, waitpid,
};
use rustix::thread::futex;
use rustix::time::Timespec;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// How long it may take to begin; then it is `EAGAIN`.
const BEGIN_SECONDS_MAX: u32 = 20;

/// The words of `struct signalfd_siginfo` up to `ssi_band`. Further signals wait in the kernel while it is full.
#[derive(Default)]
struct Mailbox {
    is_full: AtomicU32,
    words: [AtomicU32; 8],
}

/// A signal, with its `si_code`, `si_fd` and `si_band`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Notice {
    pub signal: u32,
    pub code: i32,
    pub fd: i32,
    pub band: u32,
}

/// Such a process. Nobody else gets its number as long as this lives.
pub struct Herald {
    pid: Pid,
    mailbox: Arc<Mailbox>,
    _stack: Vec<u128>,
}

impl Herald {
    /// Returns when it has let go of the caller's descriptors, and would end with him: from then on a program may have it stopped.
    ///
    /// # Errors
    /// `EAGAIN` if there is no process to be had.
    pub fn start() -> Result<Herald> {
        let mailbox = Arc::new(Mailbox::default());
        let mut stack = vec![0_u128; STACK_BYTES / size_of::<u128>()];
        let before = swap_mask(u64::MAX);
        // SAFETY: stack and mailbox live until it has been waited for. It runs no handler, and touches `errno` only if it cannot begin,
        // while this thread waits.
        let pid = unsafe { begin(run, &mut stack, Arc::as_ptr(&mailbox).cast_mut().cast()) };
        swap_mask(before);
        let herald = Herald { pid: pid?, mailbox, _stack: stack };
        let first = (0..BEGIN_SECONDS_MAX).find_map(|_| herald.hear(1));
        first.is_some_and(|it| it.signal == 0).then_some(herald).ok_or(Errno::AGAIN)
    }

    /// Its number on this host.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_pid().cast_unsigned()
    }

    /// Takes the next signal, for which it waits so long at most. `SIGSTOP` and `SIGKILL` are found at the end of that time; the latter is
    /// the last. For one thread.
    #[must_use]
    pub fn hear(&self, seconds: u32) -> Option<Notice> {
        let Mailbox { is_full, words } = &*self.mailbox;
        let span = Timespec { tv_sec: seconds.into(), tv_nsec: 0 };
        let _ = futex::wait(is_full, futex::Flags::PRIVATE, 0, Some(&span));
        if is_full.load(Ordering::Acquire) == 0 {
            let is_stopped = self.change(WaitIdOptions::STOPPED | WaitIdOptions::NOHANG)?.stopped();
            let _ = kill_process(self.pid, Signal::CONT);
            let signal = if is_stopped { libc::SIGSTOP } else { libc::SIGKILL };
            return Some(Notice {
                signal: signal.cast_unsigned(),
                code: SI_KERNEL,
                fd: 0,
                band: 0,
            });
        }
        let [signal, _, code, _, _, fd, _, band] =
            words.each_ref().map(|word| word.load(Ordering::Relaxed));
        self.mailbox.set_full(false);
        Some(Notice { signal, code: code.cast_signed(), fd: fd.cast_signed(), band })
    }

    /// Whether it has not ended.
    #[must_use]
    pub fn listens(&self) -> bool {
        self.change(WaitIdOptions::NOHANG).is_none()
    }

    /// Its end, or what else is asked for; it is left to be waited for.
    fn change(&self, how: WaitIdOptions) -> Option<WaitIdStatus> {
        let all = WaitIdOptions::from_bits_retain(ALL_CHILDREN);
        let how = how | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | all;
        waitid(WaitId::Pid(self.pid), how).ok()?
    }
}

impl Drop for Herald {
    fn drop(&mut self) {
        let _ = kill_process(self.pid, Signal::KILL);
        let all = WaitOptions::from_bits_retain(ALL_CHILDREN);
        while matches!(waitpid(Some(self.pid), all), Err(Errno::INTR)) {}
    }
}

impl Mailbox {
    fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full.into(), Ordering::Release);
        let _ = futex::wake(&self.is_full, futex::Flags::PRIVATE, 1);
    }
}

/// Sets which signals the calling thread blocks, the C library's own among them, and returns which it did.
fn swap_mask(mask: u64) -> u64 {
    let mut before = 0_u64;
    // SAFETY: reads one set and writes the other.
    unsafe {
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_SETMASK,
            &raw const mask,
            &raw mut before,
            8_usize,
        );
    }
    before
}

extern "C" fn run(mailbox: *mut libc::c_void) -> libc::c_int {
    // SAFETY: its maker waits for this process before it lets go of the mailbox.
    let mailbox = unsafe { &*mailbox.cast::<Mailbox>() };
    listen(mailbox).map_or_else(Errno::raw_os_error, |()| 0)
}

fn listen(mailbox: &Mailbox) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // All of its session may send it `SIGCONT`, with a code of their choice.
    setsid()?;
    crate::place::leave_descriptors()?;
    let all = u64::MAX;
    // SAFETY: reads the set.
    let signals =
        check(unsafe { libc::syscall(libc::SYS_signalfd4, -1, &raw const all, 8_usize, 0) })?;
    let signals = i32::try_from(signals).map_err(|_| Errno::BADF)?;
    // SAFETY: it is in this process's own table, and never closed.
    let signals = unsafe { BorrowedFd::borrow_raw(signals) };
    let mut info = [0_u8; size_of::<libc::signalfd_siginfo>()];
    loop {
        // At first with signal 0: it has begun.
        mailbox.set_full(true);
        while mailbox.is_full.load(Ordering::Acquire) == 1 {
            let _ = futex::wait(&mailbox.is_full, futex::Flags::PRIVATE, 1, None);
        }
        rustix::io::read(signals, &mut info[..])?;
        for (word, bytes) in mailbox.words.iter().zip(info.as_chunks::<4>().0) {
            word.store(u32::from_ne_bytes(*bytes), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{OFlags, fcntl_setfl};
    use std::os::fd::AsFd;

    /// A wake-up for the last signal may end the wait for the next.
    fn next(herald: &Herald) -> Notice {
        herald.hear(20).or_else(|| herald.hear(20)).unwrap()
    }

    #[test]
    fn no_signal_is_lost_on_it() {
        let herald = Herald::start().unwrap();
        kill_process(herald.pid, Signal::SEGV).unwrap();
        assert_eq!(next(&herald).signal, 11);
        let strike = |signal| {
            kill_process(herald.pid, signal).unwrap();
            assert!(herald.change(WaitIdOptions::STOPPED).is_some());
            herald.hear(0).unwrap().signal
        };
        assert_eq!((strike(Signal::STOP), next(&herald).signal), (19, 18));
        assert_eq!((strike(Signal::KILL), herald.listens()), (9, false));
    }

    #[test]
    fn it_tells_what_an_owner_is_sent() {
        let herald = Herald::start().unwrap();
        let (reader, writer) = rustix::pipe::pipe().unwrap();
        crate::notices::set_owner(reader.as_fd(), herald.pid()).unwrap();
        fcntl_setfl(&reader, OFlags::ASYNC).unwrap();
        rustix::io::write(&writer, b"x").unwrap();
        assert_eq!(next(&herald), Notice { signal: 29, code: 128, fd: 0, band: 0 });
        assert!(herald.listens());
        drop(herald);
        assert_eq!(crate::notices::owner(reader.as_fd()), Ok(None));
    }
}
