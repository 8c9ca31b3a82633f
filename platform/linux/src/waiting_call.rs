//! Calls that wait and can be given up: on a thread of their own, or [at once](briefly).

use crate::{Errno, Result, check, signal};
use std::sync::{Arc, Mutex, PoisonError};

/// Interrupts the thread. Nobody else sends it, and what it does unhandled is nothing.
const SIGNAL: i32 = libc::SIGURG;

/// A call under way.
#[derive(Debug)]
pub struct WaitingCall {
    /// The thread, while it is in the call or about to be.
    thread: Arc<Mutex<Option<u32>>>,
}

impl WaitingCall {
    /// Makes a call on a new thread, which then calls `done`. What the call changes of the thread is gone
    /// with it.
    ///
    /// # Errors
    /// What the host says of the signal; `EAGAIN` if there is no thread to be had.
    pub fn start<T>(
        call: impl FnOnce() -> Result<T> + Send + 'static,
        done: impl FnOnce(Result<T>) + Send + 'static,
    ) -> Result<WaitingCall> {
        handle_signal()?;
        let thread = Arc::new(Mutex::new(None));
        let inside = thread.clone();
        let run = move || {
            let set = |tid| *inside.lock().unwrap_or_else(PoisonError::into_inner) = tid;
            set(Some(rustix::thread::gettid().as_raw_pid().cast_unsigned()));
            let result = signal::set_mask(0).and_then(|()| call());
            set(None);
            done(result);
        };
        let builder = std::thread::Builder::new().name("waits".to_owned());
        builder.spawn(run).map_err(|_| Errno::AGAIN)?;
        Ok(WaitingCall { thread })
    }

    /// Ends the call with `EINTR` if it waits just now; one that is about to is to be interrupted again.
    pub fn interrupt(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(tid) = *thread {
            // The thread is there: it takes itself out before it ends.
            let _ = signal::send_to_thread(std::process::id(), tid, SIGNAL);
        }
    }
}

/// Makes a call that is not expected to wait, but has no way of being told not to. If it does, it ends after about a millisecond as by
/// a signal: with `EINTR`, or with what it has done so far.
///
/// # Errors
/// The call's; what the host says of the signal and its timer.
pub fn briefly<T>(call: impl FnOnce() -> Result<T>) -> Result<T> {
    /// The signal comes again: the first one may be early.
    const PERIOD_NANOS: i64 = 1_000_000;
    thread_local! {
        static ALARM: Result<Alarm> = Alarm::new();
    }
    ALARM.with(|alarm| {
        let alarm = alarm.as_ref().map_err(|errno| *errno)?;
        alarm.ring_every(PERIOD_NANOS)?;
        let result = call();
        alarm.ring_every(0).expect("a timer that was started can be stopped");
        result
    })
}

/// Drops what has sockets, and does not wait for one that lingers (socket(7)), nor for such a one in their queues: it goes on sending alone.
pub fn drop_briefly<T>(sockets: T) {
    let _ = briefly(move || {
        drop(sockets);
        Ok(())
    });
}

/// A timer that sends the signal to the thread that has made it, which accepts it from then on.
struct Alarm(libc::timer_t);

impl Alarm {
    fn new() -> Result<Alarm> {
        handle_signal()?;
        // SAFETY: all zeros are a valid set and event; the calls read and write these structures only.
        unsafe {
            let mut set: libc::sigset_t = core::mem::zeroed();
            libc::sigaddset(&raw mut set, SIGNAL);
            libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, core::ptr::null_mut());
            let mut event: libc::sigevent = core::mem::zeroed();
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_signo = SIGNAL;
            event.sigev_notify_thread_id = rustix::thread::gettid().as_raw_pid();
            let mut timer = core::ptr::null_mut();
            check(
                libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut timer).into(),
            )?;
            Ok(Alarm(timer))
        }
    }

    /// 0 stops it.
    fn ring_every(&self, nanos: i64) -> Result<()> {
        let span = libc::timespec { tv_sec: 0, tv_nsec: nanos };
        let setting = libc::itimerspec { it_interval: span, it_value: span };
        // SAFETY: our own timer; reads the setting.
        let set =
            unsafe { libc::timer_settime(self.0, 0, &raw const setting, core::ptr::null_mut()) };
        check(set.into()).map(drop)
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        // SAFETY: our own timer, which nobody uses any more.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// Has the signal interrupt calls and do nothing else.
fn handle_signal() -> Result<()> {
    extern "C" fn nothing(_: libc::c_int) {}
    let handler: extern "C" fn(libc::c_int) = nothing;
    // SAFETY: all zeros are a valid sigaction; the handler does nothing, which is safe at any instant.
    unsafe {
        let mut action: libc::sigaction = core::mem::zeroed();
        action.sa_sigaction = handler as libc::sighandler_t;
        check(libc::sigaction(SIGNAL, &raw const action, core::ptr::null_mut()).into())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::{read, write};

    #[test]
    fn a_brief_call_does_what_it_can() {
        let (source, sink) = rustix::pipe::pipe().unwrap();
        assert_eq!(briefly(|| read(&source, &mut [0; 1])), Err(Errno::INTR));
        let much = vec![0; 4 << 20];
        assert!(briefly(|| write(&sink, &much)).is_ok_and(|count| count < much.len()));
        // No signal comes afterwards.
        let span = rustix::event::Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
        assert_eq!(rustix::event::poll(&mut [], Some(&span)), Ok(0));
    }
}
