//! Last words and hints on standard error, and in the node's log.

use crate::doorbell::ring_raw;
use crate::process::has_daemon;
use crate::{filter, host};
use core::sync::atomic::{AtomicBool, Ordering};
use dunix_guest_abi::doorbell::{BOOT_FD, COMPLAINT_BYTES_MAX, OP_COMPLAIN};
use dunix_shim_core::Errno;
use dunix_shim_core::proc_path::write_number;

/// Exit status of a process that the shim had to give up.
const STATUS_FATAL: i32 = 125;

/// Says on standard error what went wrong inside the shim and ends the process.
pub(crate) fn fatal(what: &str, detail: &str, number: u64) -> ! {
    line(what, detail, number);
    host::exit_group(STATUS_FATAL)
}

/// Set at boot if the environment has [`VERBOSE_VARIABLE`]; cleared by the first hint.
static WANTS_HINTS: AtomicBool = AtomicBool::new(false);
/// Asks for a word on standard error when a program needs what Dunix cannot do yet.
pub(crate) const VERBOSE_VARIABLE: &[u8] = b"DUNIX_SHIM_VERBOSE=";

pub(crate) fn want_hints() {
    WANTS_HINTS.store(true, Ordering::Relaxed);
}

/// Says once, to those who asked for it, that a call is not supported yet.
pub(crate) fn unsupported(call: &str) {
    if WANTS_HINTS.swap(false, Ordering::Relaxed) {
        line("not supported yet", call, 0);
    }
}

/// Writes `dunix-shim: what: detail number` to standard error, in one write.
pub(crate) fn line(what: &str, detail: &str, number: u64) {
    let mut text = [0u8; COMPLAINT_BYTES_MAX];
    let at = log_by(&mut text, what, detail, number);
    text[at] = b'\n';
    host::write_all(2, &text[..=at]);
}

/// The same to the node's log alone, of what the program is not to notice.
pub(crate) fn log(what: &str, detail: &str, number: u64) {
    log_by(&mut [0; COMPLAINT_BYTES_MAX], what, detail, number);
}

/// Returns how long the text is.
fn log_by(text: &mut [u8; COMPLAINT_BYTES_MAX], what: &str, detail: &str, number: u64) -> usize {
    let mut at = 0;
    for part in ["dunix-shim: ", what, ": ", detail, " "] {
        let room = text.len().saturating_sub(at + 24);
        let part = &part.as_bytes()[..part.len().min(room)];
        text[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    at += write_number(number, &mut text[at..]).unwrap_or(0);
    let answer = ring_raw(OP_COMPLAIN, [text.as_ptr() as u64, at as u64, 0, 0]);
    // Before there is a filter the kernel knows no such call.
    if answer == Errno::ENOSYS.as_result() && !has_daemon() && filter::has_boot_socket() {
        host::write_all(BOOT_FD, &text[..at]);
    }
    at
}
