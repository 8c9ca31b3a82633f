//! The caller's terminal: whether the program gets one, its size and settings, raw mode.
//!
//! Invariant: a terminal that was made raw is restored when the guard is dropped, when the program
//! panics, and on every signal that dunix handles. (No program can do so for SIGKILL.)

use crate::{admin::modes, cli::When};
use dunix_admin_api::{TerminalRequest, TerminalSize};
use rustix::{
    process::{Signal, getpgrp, getsid, kill_current_process_group},
    stdio::{stdin, stdout},
    termios::{
        LocalModes, OptionalActions, SpecialCodeIndex, Termios, isatty, tcdrain, tcgetattr,
        tcgetpgrp, tcgetwinsize, tcsetattr,
    },
};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

const SIZE_DEFAULT: TerminalSize = TerminalSize { rows: 24, cols: 80 };
/// A stop that comes later is no answer to ^Z, nor to what was tried in the background.
const STOPS_WITHIN: Duration = Duration::from_secs(5);

static STATE: Mutex<State> = Mutex::new(State {
    saved: None,
    is_lent: false,
    resumed: None,
    has_interrupt: false,
    suspend_key: None,
});
static PANIC_HOOK: Once = Once::new();

struct State {
    /// What to restore; `None` while the terminal is as it was.
    saved: Option<Termios>,
    /// The caller's shell has it for a while, after a suspension.
    is_lent: bool,
    /// When it has last come back from there.
    resumed: Option<Instant>,
    /// ^C has been typed while it was raw.
    has_interrupt: bool,
    /// When ^Z was, last.
    suspend_key: Option<Instant>,
}

/// Whether the program gets a terminal. A background job does not: it may not touch the caller's.
pub(super) fn is_wanted(when: When) -> bool {
    match when {
        When::Always => true,
        When::Never => false,
        When::Auto => isatty(stdin()) && isatty(stdout()) && is_foreground(),
    }
}

/// Whether the caller's process group may read from the terminal; so it may from one that does not control it.
pub(super) fn is_foreground() -> bool {
    tcgetpgrp(stdin()).ok().is_none_or(|group| group == getpgrp())
}

/// Whether standard input is the controlling terminal, and this process in its foreground.
fn is_controlled() -> bool {
    tcgetpgrp(stdin()) == Ok(getpgrp())
}

/// Whether ^Z would stop this process: a session's first group has no shell above it.
pub(super) fn is_job() -> bool {
    is_controlled() && getsid(None) != Ok(getpgrp())
}

/// A terminal like the caller's. What a background job finds there are the settings of another program.
pub(super) fn request() -> TerminalRequest {
    TerminalRequest { size: size(), modes: modes::of(stdin()).filter(|_| is_foreground()) }
}

/// The size of the caller's terminal.
pub(super) fn size() -> TerminalSize {
    match tcgetwinsize(stdin()).or_else(|_| tcgetwinsize(stdout())) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
            TerminalSize { rows: size.ws_row, cols: size.ws_col }
        }
        _ => SIZE_DEFAULT,
    }
}

/// The terminal is raw while this lives, but for the time in the background after a [suspension](RawMode::suspend).
pub(super) struct RawMode(());

impl RawMode {
    /// Makes the terminal raw; does nothing if standard input is no terminal.
    pub(super) fn enter() -> RawMode {
        PANIC_HOOK.call_once(restore_on_panic);
        state().make_raw();
        RawMode(())
    }

    /// Stops the caller's job, as the program was by `signal`. Returns when that goes on, at once if no shell could see to that; says whether the
    /// program is to be in the background.
    pub(super) fn suspend(&self, signal: u8) -> bool {
        let mut state = state();
        let is_recent = |then: Instant| then.elapsed() < STOPS_WITHIN;
        let was_in_background = state.is_lent || state.resumed.is_some_and(is_recent);
        let is_of_access =
            [Signal::TTIN, Signal::TTOU].map(Signal::as_raw).contains(&signal.into());
        if is_of_access && was_in_background {
            drop(state);
            // The kernel stops the job for this until it is in the foreground, unless nobody could continue it (termios(3)).
            let _ = tcdrain(stdin());
            resume();
            return false;
        }
        state.restore();
        let _ = kill_current_process_group(Signal::TSTP);
        state.is_lent = true;
        drop(state);
        !resume()
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        state().restore();
    }
}

/// Makes the terminal raw again if it was lent, and this process is in its foreground. Says whether it has.
pub(super) fn resume() -> bool {
    let mut state = state();
    let resumes = state.is_lent && is_foreground();
    if resumes {
        state.make_raw();
        state.resumed = Some(Instant::now());
    }
    resumes
}

/// Looks for keys that would have sent signals if the terminal were not raw.
pub(super) fn note_keys(keys: &[u8]) {
    let State { saved: Some(before), has_interrupt, suspend_key, .. } = &mut *state() else {
        return;
    };
    if before.local_modes.contains(LocalModes::ISIG) {
        *has_interrupt |= keys.contains(&before.special_codes[SpecialCodeIndex::VINTR]);
        if keys.contains(&before.special_codes[SpecialCodeIndex::VSUSP]) {
            *suspend_key = Some(Instant::now());
        }
    }
}

/// Whether ^Z has just been typed, and since that was last asked.
pub(super) fn take_suspend_key() -> bool {
    state().suspend_key.take().is_some_and(|typed| typed.elapsed() < STOPS_WITHIN)
}

/// Sends SIGINT now, if ^C was typed: the script that has called dunix is to end with the program.
pub(super) fn pass_interrupt_on() {
    if state().has_interrupt && is_controlled() {
        let _ = kill_current_process_group(Signal::INT);
    }
}

impl State {
    fn make_raw(&mut self) {
        self.is_lent = false;
        self.saved = tcgetattr(stdin()).ok();
        if let Some(mut raw) = self.saved.clone() {
            raw.make_raw();
            // A terminal that went away meanwhile needs no raw mode.
            let _ = tcsetattr(stdin(), OptionalActions::Drain, &raw);
        }
    }

    fn restore(&mut self) {
        self.is_lent = false;
        if let Some(before) = self.saved.take() {
            // Nothing is left to do if the terminal is gone.
            let _ = tcsetattr(stdin(), OptionalActions::Drain, &before);
        }
    }
}

fn state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn restore_on_panic() {
    let next = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        state().restore();
        next(panic);
    }));
}
