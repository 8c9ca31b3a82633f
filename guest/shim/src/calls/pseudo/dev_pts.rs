//! `/dev/pts` (pts(4)): no two terminals of the fabric have the same number, and each is found by its name from all nodes.
//!
//! Refuses: a devpts that the process has mounted itself, which is the host's alone.

use super::dev_fd;
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::fs::{path, status};
use crate::calls::io::remote::{self, Attempt};
use crate::calls::io::{descriptor, terminal};
use crate::calls::time::uninterruptible;
use crate::calls::{Answer, blocking_here};
use crate::host;
use crate::park;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::{TERMINAL_LOOK, TERMINAL_MADE, TERMINAL_OPEN, TERMINAL_REACH};
use dunix_shim_core::fcntl::O_PATH;
use dunix_shim_core::paths::{self, Paths};
use dunix_shim_core::stat::Stat;
use dunix_shim_core::{Errno, nr, proc_path};

/// Handles a call whose path makes a terminal, or is the name of one.
pub(crate) fn try_handle(
    thread: &Thread,
    context: &Context,
    call: (u64, [u64; 6]),
    path: &[u8],
) -> Option<Answer> {
    if matches!(path, b"/dev/ptmx" | b"/dev/pts/ptmx") && descriptor::is_open(call.0) {
        return is_the_fabrics().then(|| make(thread, context, call));
    }
    let terminal = proc_path::pseudo_terminal(path).filter(|_| is_the_fabrics())?;
    let (number, args) = call;
    let prompt = descriptor::is_open(number).then(|| uninterruptible::context(thread, context));
    let context = prompt.as_ref().unwrap_or(context);
    Some(match elsewhere(thread, context, call, terminal.into()) {
        Some(answer) => answer,
        None if descriptor::is_open(number) => {
            descriptor::opened_here(thread, context, number, args)
        }
        // SAFETY: the guest's own call.
        None => unsafe { blocking_here(context, number, args) },
    })
}

/// Whether a descriptor is the fabric's `/dev/pts` itself.
pub(crate) fn is_itself(fd: u64) -> bool {
    path::is_folder(fd, c"/dev/pts") && is_the_fabrics()
}

fn is_the_fabrics() -> bool {
    let folder = host::fstatat(host::AT_FDCWD, c"/dev/pts".as_ptr() as u64, 0).unwrap_or_default();
    u32::try_from(folder.dev).ok().and_then(status::fabrics_device).is_some()
}

/// The host makes one, with the lowest number that it has free; the daemon exchanges it if that is another node's.
fn make(thread: &Thread, context: &Context, (number, args): (u64, [u64; 6])) -> Answer {
    let parks = park::count();
    let made = descriptor::opened_here(thread, context, number, args);
    let Answer::Return(fd @ 0..) = made else { return made };
    let fd = fd.unsigned_abs();
    let result = match remote::exchange(thread, context.mask, TERMINAL_MADE, fd, [0; 5]) {
        Attempt::Ended(0) => return made,
        Attempt::Here(_) if park::count() == parks => return made,
        Attempt::Ended(result) if result != Errno::EINTR.as_result() => result,
        // A signal or a move has come between.
        _ => NOT_BEGUN,
    };
    descriptor::close(thread.process(), host::int_arg(fd));
    thread.has_waited.set(false);
    Answer::Return(result)
}

/// Makes a call on a terminal of another node; `None`: no other has it.
fn elsewhere(
    thread: &Thread,
    context: &Context,
    (number, args): (u64, [u64; 6]),
    terminal: u64,
) -> Option<Answer> {
    let Paths::Uses(place) = paths::of(number, &args)? else { return None };
    let (next, mut stat) = (args[place.at + 1], Stat::default());
    let (wish, flags) = match number {
        nr::OPEN | nr::OPENAT if next & O_PATH == 0 => (TERMINAL_OPEN, next),
        nr::STAT | nr::LSTAT | nr::NEWFSTATAT | nr::STATX => (TERMINAL_LOOK, 0),
        nr::ACCESS | nr::FACCESSAT | nr::FACCESSAT2 => (TERMINAL_LOOK, 0),
        // They fail for all that is there.
        nr::READLINK | nr::READLINKAT | nr::GETXATTR | nr::LGETXATTR => (TERMINAL_LOOK, 0),
        _ => (TERMINAL_REACH, 0),
    };
    let asked = [terminal, flags, &raw mut stat as u64, 0, 0];
    let Attempt::Ended(result) = remote::use_name(thread, context.mask, wish, asked) else {
        return None;
    };
    // The daemon has written it.
    let stat = core::hint::black_box(stat);
    Some(match number {
        _ if result < 0 => Answer::Return(result),
        nr::OPEN | nr::OPENAT => {
            let fd = host::int_arg(result.unsigned_abs());
            descriptor::note_given(thread, fd, flags);
            terminal::opened(thread, number, args, fd);
            Answer::Return(result)
        }
        nr::ACCESS | nr::FACCESSAT | nr::FACCESSAT2 => {
            dev_fd::may_use(&stat, next, place.flags).into()
        }
        nr::READLINK | nr::READLINKAT => Answer::from(Err(Errno::EINVAL)),
        nr::GETXATTR | nr::LGETXATTR => Answer::from(Err(Errno::EOPNOTSUPP)),
        _ => status::tell_call(number, args, &stat)?,
    })
}
