//! rt_sigreturn(2): the end of a guest's handler.

use crate::arch::frame::{self, Context, Frame, Whose};
use crate::arch::switch;
use crate::guest;
use crate::rewrite;
use crate::thread::Thread;
use dunix_guest_abi::signal::SI_KERNEL;
use dunix_shim_core::signal::SIGSEGV;

/// Resumes what the frame on the guest's stack holds. Comes back only if the frame is unreadable.
pub(crate) fn rt_sigreturn(thread: &Thread, context: &Context) {
    let at = frame::frame_of_return(context);
    let Ok(mut frame) = guest::read::<Frame>(at) else {
        thread.note(frame::SigInfo::new(SIGSEGV, SI_KERNEL));
        return;
    };
    super::action::restore_altstack(thread, frame.context.stack);
    frame.context.stack = thread.shim_stack();
    frame.context.regs.rip = rewrite::real(frame.context.regs.rip);
    frame.context.mask = super::veil::set(thread, frame.context.mask);
    frame.context.fit(thread, Whose::Guests);
    thread.note_mask(frame.context.mask);
    // SAFETY: a signal that comes meanwhile has its frame below this one; the kernel checks what the guest wrote.
    unsafe { switch::resume(&raw const frame) }
}
