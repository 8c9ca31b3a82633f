//! seccomp(2) and prctl(2): filters of the guest's own, and requests that would unseat the shim.
//!
//! A guest's filter is installed behind a prologue that lets the shim's calls pass, with verdicts that can be told
//! from those of the shim's filter ([`verdict`]). Strict mode is such a filter, too: the kernel's would end the
//! thread at the shim's next call, and cannot be had beside filters.

use crate::calls::Answer;
use crate::doorbell::ring;
use crate::guest::{self, GuestAddr};
use crate::process::has_daemon;
use crate::rewrite;
use crate::thread::Thread;
use crate::{fast, filter, host};
use dunix_guest_abi::doorbell::{OP_DEATH_SIGNAL, OP_SUBREAPER, SUBREAPER_ASK};
use dunix_shim_core::bpf::{GUEST_PROLOGUE, INSTRUCTIONS_MAX, Instruction};
use dunix_shim_core::{Errno, nr, verdict};

const SET_MODE_STRICT: u64 = 0;
const SET_MODE_FILTER: u64 = 1;
const PR_SET_PDEATHSIG: u64 = 1;
const PR_GET_PDEATHSIG: u64 = 2;
const PR_GET_SECCOMP: u64 = 21;
const PR_SET_SECCOMP: u64 = 22;
const SECCOMP_MODE_STRICT: u64 = 1;
const SECCOMP_MODE_FILTER: u64 = 2;
const PR_SET_TSC: u64 = 26;
const PR_TSC_SIGSEGV: u32 = 2;
const PR_SET_MM: u64 = 35;
const PR_SET_CHILD_SUBREAPER: u64 = 36;
const PR_GET_CHILD_SUBREAPER: u64 = 37;
const PR_SET_SYSCALL_USER_DISPATCH: u64 = 59;

/// seccomp(2).
pub(crate) fn seccomp(thread: &Thread, args: [u64; 6]) -> Answer {
    match u64::from(host::uint_arg(args[0])) {
        SET_MODE_STRICT if host::uint_arg(args[1]) != 0 || args[2] != 0 => {
            Answer::from(Err(Errno::EINVAL))
        }
        SET_MODE_STRICT => strict(thread).into(),
        SET_MODE_FILTER => install(thread, nr::SECCOMP, args).into(),
        _ => Answer::PassOn,
    }
}

/// prctl(2).
pub(crate) fn prctl(thread: &Thread, args: [u64; 6]) -> Answer {
    match u64::from(host::uint_arg(args[0])) {
        // The shim's filters do not count, and who is in strict mode cannot ask.
        PR_GET_SECCOMP if filter::has_guests_filter() => Answer::from(Ok(SECCOMP_MODE_FILTER)),
        PR_GET_SECCOMP => Answer::from(Ok(0)),
        PR_SET_SECCOMP if args[1] == SECCOMP_MODE_STRICT => strict(thread).into(),
        PR_SET_SECCOMP if args[1] == SECCOMP_MODE_FILTER => install(thread, nr::PRCTL, args).into(),
        PR_SET_SECCOMP | PR_SET_SYSCALL_USER_DISPATCH => Answer::from(Err(Errno::EINVAL)),
        PR_SET_CHILD_SUBREAPER if has_daemon() => {
            ring(OP_SUBREAPER, [u64::from(args[1] != 0), 0, 0, 0]).into()
        }
        PR_GET_CHILD_SUBREAPER if has_daemon() => ring(OP_SUBREAPER, [SUBREAPER_ASK, 0, 0, 0])
            .and_then(|is_one| guest::write(GuestAddr(args[1]), &host::uint_arg(is_one)))
            .map(|()| 0)
            .into(),
        // The host's parent is the keeper.
        PR_SET_PDEATHSIG if has_daemon() => ring(OP_DEATH_SIGNAL, [args[1], 0, 0, 0]).into(),
        PR_GET_PDEATHSIG if has_daemon() => ring(OP_DEATH_SIGNAL, [0, 1, 0, 0])
            .and_then(|signal| guest::write(GuestAddr(args[1]), &host::uint_arg(signal)))
            .map(|()| 0)
            .into(),
        PR_SET_MM => Answer::from(Err(Errno::EPERM)),
        PR_SET_TSC => {
            thread.hides_counter.set(host::uint_arg(args[1]) == PR_TSC_SIGSEGV);
            if thread.hides_counter.get() {
                rewrite::stop();
                fast::hide_counter();
            }
            Answer::PassOn
        }
        _ => Answer::PassOn,
    }
}

/// Strict mode, for the calling thread.
fn strict(thread: &Thread) -> Result<u64, Errno> {
    if filter::has_guests_filter() {
        return Err(Errno::EINVAL);
    }
    // As for filters.
    rewrite::stop();
    filter::install_strict()?;
    thread.is_strict.set(true);
    Ok(0)
}

/// Installs the guest's program (the third argument in both calls) behind the prologue.
fn install(thread: &Thread, number: u64, mut args: [u64; 6]) -> Result<u64, Errno> {
    const BYTES: usize = size_of::<Instruction>();
    if args[2] == 0 {
        // So libseccomp asks which flags there are: `EFAULT`, or `EINVAL`.
        // SAFETY: there is no program to read.
        return unsafe { host::call(number, args) };
    }
    let [len, filter]: [u64; 2] = guest::read(GuestAddr(args[2]))?;
    let len = usize::from((host::uint_arg(len) & 0xffff) as u16);
    let total = len + GUEST_PROLOGUE.len();
    if len == 0 || total > INSTRUCTIONS_MAX {
        return Err(Errno::EINVAL);
    }
    host::with_room((total * BYTES) as u64, |room| {
        guest::read_bytes(GuestAddr(filter), &mut room[GUEST_PROLOGUE.len() * BYTES..])?;
        // SAFETY: the room begins with a page and holds this many instructions, which are plain integers.
        let program = unsafe { core::slice::from_raw_parts_mut(room.as_mut_ptr().cast(), total) };
        let (prologue, own) = program.split_at_mut(GUEST_PROLOGUE.len());
        prologue.copy_from_slice(&GUEST_PROLOGUE);
        for instruction in own {
            *instruction = verdict::installed(*instruction);
        }
        let prog = [total as u64, program.as_ptr() as u64];
        args[2] = prog.as_ptr() as u64;
        // Of two traps the later filter's counts: the second one would let pass what this refuses.
        if has_daemon() && filter::may_install() {
            filter::widen(thread.process())?;
        }
        // Rewritten sites would call from where no filter of the guest's looks.
        rewrite::stop();
        // SAFETY: reads the program, and keeps a copy.
        unsafe { host::call(number, args) }
    })?
}
