//! `SIGBUS` behind the end of a mapped file (mmap(2)) that another node has made longer.
//!
//! A fault goes by the size that its kernel has heard last, and asks no file system. So the daemon has the kernel ask, before the guest is told.

use crate::arch::frame::{Context, SigInfo};
use crate::doorbell::ring;
use crate::host;
use crate::process::has_daemon;
use dunix_guest_abi::doorbell::OP_LEARN_SIZE;
use dunix_shim_core::memory::{MADV_POPULATE_READ, MADV_POPULATE_WRITE};
use dunix_shim_core::nr;
use dunix_shim_core::signal::SIGBUS;

/// `si_code` of an address that is mapped, but has no page.
const BUS_ADRERR: i32 = 2;
const PAGE: u64 = 4096;

/// Whether a signal is such a fault, so that the guest only has to try again.
pub(super) fn is_it(info: &SigInfo, context: &Context) -> bool {
    let is_missing = info.signal.unsigned_abs() == SIGBUS && info.code == BUS_ADRERR;
    if !is_missing || !info.is_kernels() || !has_daemon() {
        return false;
    }
    let page = info.fields[0] & !(PAGE - 1);
    let advice = if context.has_written() { MADV_POPULATE_WRITE } else { MADV_POPULATE_READ };
    // SAFETY: does what the guest's access would, but fails in place of a signal, and changes no content.
    let is_there =
        || unsafe { host::call(nr::MADVISE, [page, PAGE, advice.into(), 0, 0, 0]) }.is_ok();
    ring(OP_LEARN_SIZE, [page, 0, 0, 0]) == Ok(1) || is_there()
}
