//! How this kernel lays the vector registers out in a signal's frame (`asm/sigcontext.h`).

use crate::{Result, check};
use std::mem::MaybeUninit;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// Where `struct _fpx_sw_bytes` is among the registers.
const MARKS_AT: usize = 464;

static MARKS: [AtomicU32; 5] = [const { AtomicU32::new(0) }; _];

/// The first words of `struct _fpx_sw_bytes` in a frame of this process. The first call takes `SIGRTMAX` for a moment.
pub fn marks() -> Result<[u32; 5]> {
    static TAKEN: OnceLock<Result<()>> = OnceLock::new();
    (*TAKEN.get_or_init(take_signal))?;
    Ok(MARKS.each_ref().map(|word| word.load(Ordering::Relaxed)))
}

fn take_signal() -> Result<()> {
    let signal = libc::SIGRTMAX();
    let (mut former, mut mask) = (MaybeUninit::uninit(), MaybeUninit::uninit());
    // SAFETY: zeros are an action with an empty mask; the calls read and write these structures only, and put back what they have changed.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        (action.sa_sigaction, action.sa_flags) = (note as *const () as usize, libc::SA_SIGINFO);
        libc::sigaddset(&raw mut action.sa_mask, signal);
        check(libc::sigaction(signal, &raw const action, former.as_mut_ptr()).into())?;
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const action.sa_mask, mask.as_mut_ptr());
        let raised = check(libc::raise(signal).into());
        libc::pthread_sigmask(libc::SIG_SETMASK, mask.as_ptr(), std::ptr::null_mut());
        check(libc::sigaction(signal, former.as_ptr(), std::ptr::null_mut()).into())?;
        raised.map(drop)
    }
}

extern "C" fn note(_: libc::c_int, _: *mut libc::siginfo_t, context: *mut libc::ucontext_t) {
    // SAFETY: the kernel gives a handler a context, whose registers have 512 bytes at least.
    let marks =
        unsafe { (*context).uc_mcontext.fpregs.byte_add(MARKS_AT).cast::<[u32; 5]>().read() };
    MARKS.iter().zip(marks).for_each(|(word, mark)| word.store(mark, Ordering::Relaxed));
}

#[cfg(test)]
mod tests {
    #[test]
    fn frames_have_the_registers_of_avx() {
        let [magic, with_end, sets, _, bytes] = super::marks().unwrap();
        if is_x86_feature_detected!("avx") {
            assert_eq!((magic, with_end, sets & 7), (0x4650_5853, bytes + 4, 7));
        }
    }
}
