//! Calls that no handler interrupts on Linux (signal(7)), but that take their time here, because other nodes are asked.
//!
//! Made anew after each handler they would never end where signals come faster than answers. So handlers wait for their end, as they do for
//! a call of the kernel's; a signal that kills does not. One that stops waits, too, if it can be blocked: what the daemon has [granted](crate::doorbell::freshly)
//! for the call would lapse meanwhile.

use crate::arch::frame::Context;
use crate::calls::io::descriptor;
use crate::calls::locks::flock::LOCK_NB;
use crate::calls::{Answer, blocking_here};
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::thread::Thread;
use dunix_shim_core::fcntl::{F_ADD_SEALS, F_GETLK, F_SETLK};
use dunix_shim_core::signal::{STOPPING, SigSet};
use dunix_shim_core::{nr, paths};

/// Whether a call is one, whatever it meets.
pub(crate) fn is_one(number: u64, args: [u64; 6]) -> bool {
    has_daemon()
        && match number {
            nr::MMAP | nr::BIND | nr::PIDFD_GETFD => true,
            nr::INOTIFY_ADD_WATCH | nr::FANOTIFY_MARK => true,
            nr::MPROTECT | nr::PKEY_MPROTECT | nr::FCHDIR => true,
            nr::SHMGET | nr::SEMGET | nr::MSGGET | nr::MQ_OPEN | nr::MQ_UNLINK => true,
            nr::SHMAT | nr::SHMCTL | nr::SEMCTL | nr::MSGCTL => true,
            nr::FLOCK => args[1] & LOCK_NB != 0,
            nr::FCNTL => matches!(host::uint_arg(args[1]).into(), F_GETLK | F_SETLK | F_ADD_SEALS),
            // The first waits for leases; the mask of the others is their program's.
            nr::TRUNCATE | nr::EXECVE | nr::EXECVEAT => false,
            _ => !descriptor::is_open(number) && paths::of(number, &args).is_some(),
        }
}

/// A mask that holds all signals which have handlers, too.
pub(crate) fn mask(thread: &Thread, mask: SigSet) -> SigSet {
    mask.union(thread.process().handled()).for_kernel()
}

/// Whether a signal waits for the shim to leave a call that the guest has made with this mask.
pub(crate) fn holds_signal(mask: SigSet) -> bool {
    host::pending().without(mask) != SigSet::EMPTY
}

/// Handles such a call by `dispatch`.
pub(crate) fn handle(
    thread: &Thread,
    context: &mut Context,
    (number, args): (u64, [u64; 6]),
    dispatch: impl FnOnce(&mut Context) -> Answer,
) -> Answer {
    let (own, parks) = (context.mask, park::count());
    context.mask = mask(thread, own).union(STOPPING);
    let answer = match dispatch(context) {
        // SAFETY: the guest's own call. In the stub the handler would come first.
        Answer::PassOn if park::count() == parks && holds_signal(own) => unsafe {
            blocking_here(context, number, args)
        },
        answer => answer,
    };
    context.mask = own;
    answer
}

/// The context for an open that is one, too, for what it opens.
pub(crate) fn context(thread: &Thread, context: &Context) -> Context {
    Context { mask: mask(thread, context.mask).union(STOPPING), ..*context }
}
