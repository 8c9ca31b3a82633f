//! Paths below `/dev/node`: who uses a node's devices goes there.

use crate::arch::frame::Context;
use crate::calls::io::descriptor;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::{Answer, blocking_here};
use crate::guest::{self, GuestAddr};
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{NODE_DEVICES, USE_DEVICE};
use dunix_shim_core::nr;

/// Whether a path may be one.
pub(crate) fn has_name(path: GuestAddr) -> bool {
    guest::read::<[u8; NODE_DEVICES.len()]>(path)
        .is_ok_and(|start| start == NODE_DEVICES.as_bytes())
}

/// Makes a call at the node that the path at `args[at]` is about.
pub(crate) fn handle(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
    at: usize,
) -> Answer {
    let opens = descriptor::is_open(number);
    let enters = u64::from(opens || number == nr::CHDIR);
    match remote::use_name(thread, context.mask, USE_DEVICE, [args[at], enters, 0, 0, 0]) {
        Attempt::Ended(result) => Answer::Return(result),
        Attempt::Here(_) if opens => descriptor::opened(thread, context, number, args),
        // SAFETY: the guest's own call.
        Attempt::Here(_) => unsafe { blocking_here(context, number, args) },
    }
}
