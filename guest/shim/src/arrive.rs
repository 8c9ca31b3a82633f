//! Arriving: a fresh process becomes one that moves here.
//!
//! ```text
//! boot -> begin -> serve (arrival stack 0) -- SCRIPT_CLONE --> born, serve (another arrival stack)
//!                    SCRIPT_FORK ---> in the child: serve (arrival stack 0)
//!                    SCRIPT_RESUME -> resume -> park::resumed (the parked thread's own shim stack)
//! ```
//! Invariant: between `begin` and `resume` a thread reads and writes nothing but the script region, its
//! arrival stack and the arena, because the daemon overwrites the rest. It has no [`Thread`].

use crate::arch::switch::{self, Clone};
use crate::calls::locks::lease;
use crate::calls::mm::{aio, ipc, memory};
use crate::doorbell::{ring, ring_raw, slot_at};
use crate::park;
use crate::process::{Process, set_has_connections};
use crate::remote_fds::High;
use crate::script::{self, Role};
use crate::signal::{self, action};
use crate::thread::Thread;
use crate::{baseline, fast, filter, host, report, vdso};
use core::sync::atomic::Ordering;
use dunix_guest_abi::doorbell::{OP_PARKED, OP_SCRIPT_CHILD, OP_SCRIPT_DONE, StartInfo};
use dunix_guest_abi::layout::{ARRIVAL_END, ARRIVAL_STACKS};
use dunix_guest_abi::moving::{
    ARRIVAL_STACK_BYTES, HAS_CONNECTIONS, KEEPS_BASELINE, PARK_STRICT, ParkRecord, RESUME_PROCESS,
};
use dunix_guest_abi::settings;
use dunix_shim_core::signal::SIGNAL_MAX;
use dunix_shim_core::{Errno, nr};

/// What a thread of an arriving process shares with the first: everything.
const CLONE_FLAGS: u64 = 0x100 | 0x200 | 0x400 | 0x800 | 0x1_0000 | 0x4_0000;
const CLONE_CHILD_CLEARTID: u64 = 0x20_0000;
/// The child is the keeper's, with its maker's signal for its end.
const CLONE_PARENT: u64 = 0x8000;

/// Serves the daemon's scripts from here on, away from the stack that the daemon overwrites.
pub(crate) fn begin(info: &StartInfo) -> ! {
    if let Err(error) = script::map_for_arrival() {
        report::fatal("no memory for an arrival", "errno", u64::from(error.get()));
    }
    serve_first(info.slot, info.pid)
}

/// The first thread of a process begins to serve.
fn serve_first(slot: u32, tid: u32) -> ! {
    script::set_slot(slot);
    let top = ARRIVAL_STACKS + ARRIVAL_STACK_BYTES;
    // SAFETY: mapped, and nothing on it is used again; `serve` never returns.
    unsafe { switch::call_on(top, serve, u64::from(tid)) }
}

/// A thread of arrival mode; `tid` is its number in the fabric.
extern "C" fn serve(tid: u64) -> ! {
    let _ = ring_raw(OP_PARKED, [tid, 0, 0, 0]);
    loop {
        let slot = slot_at(script::header().slot);
        let seen = slot.command_seq.load(Ordering::Acquire);
        if let Some(done) = script::run(host::uint_arg(tid), seen, Role::Arriving) {
            let _ = ring_raw(OP_SCRIPT_DONE, [tid, u64::from(done), 0, 0]);
        }
        script::wait(&slot.command_seq, seen, host::uint_arg(tid));
    }
}

/// A further thread, which the call at this index has made.
extern "C" fn born(made_at: u64) -> ! {
    serve(script::run_own(host::uint_arg(made_at)))
}

/// `SCRIPT_CLONE` at an index of its script: another thread in arrival mode.
pub(crate) fn clone(args: [u64; 6], at: u32) -> i64 {
    let [_, clear_tid, stack_top, ..] = args;
    let is_stack = (ARRIVAL_STACKS + ARRIVAL_STACK_BYTES..=ARRIVAL_END).contains(&stack_top);
    if !is_stack || !stack_top.is_multiple_of(ARRIVAL_STACK_BYTES) {
        return Errno::EINVAL.as_result();
    }
    let clears = if clear_tid == 0 { 0 } else { CLONE_CHILD_CLEARTID };
    let wanted = Clone { flags: CLONE_FLAGS | clears, parent_tid: 0, child_tid: clear_tid, tls: 0 };
    // SAFETY: an arrival stack that the daemon says is free; `born` never returns.
    unsafe { switch::clone_onto(&wanted, stack_top, born, at.into()) }
}

/// `SCRIPT_FORK`: another process in arrival mode. Comes back in its maker only.
pub(crate) fn fork(token: u64) -> i64 {
    // SAFETY: the child has memory of its own, and the one thread that there is.
    match unsafe { host::call(nr::CLONE, [CLONE_PARENT, 0, 0, 0, 0, 0]) } {
        Ok(0) => match ring(OP_SCRIPT_CHILD, [token, 0, 0, 0]) {
            Ok(slot) => serve_first(host::uint_arg(slot), script::header().owner),
            Err(_) => host::exit_group(0),
        },
        Ok(child) => child.cast_signed(),
        Err(error) => error.as_result(),
    }
}

/// `SCRIPT_RESUME`: becomes the thread that parked with the record at `args[0]`; comes back only with an
/// error. Otherwise it calls `finish`, and goes on in `then`.
pub(crate) fn resume(args: [u64; 6], then: park::Waiting, finish: impl FnOnce()) -> i64 {
    let Some(thread) = park::thread_of(args[0]) else { return Errno::EINVAL.as_result() };
    // SAFETY: the record of a thread state that the daemon has brought here.
    let record = unsafe { &*(args[0] as *const ParkRecord) };
    // SAFETY: null, or words among the script's data.
    let high = unsafe { (args[2] as *const High).as_ref() };
    let outcome = restore_thread(thread, record).and_then(|()| {
        if args[1] & RESUME_PROCESS == 0 {
            Ok(())
        } else {
            restore_process(thread.process(), high, args[3])
        }
    });
    if let Err(error) = outcome {
        return error.as_result();
    }
    finish();
    // SAFETY: the record's stack holds what `park` put there, and the same shim runs here.
    unsafe { switch::unpark(record, then) }
}

/// What the kernel keeps of a thread.
fn restore_thread(thread: &Thread, record: &ParkRecord) -> Result<(), Errno> {
    const ARCH_SET_FS: u64 = 0x1002;
    // SAFETY: the shim itself does not use FS.
    unsafe { host::call(nr::ARCH_PRCTL, [ARCH_SET_FS, record.fs_base, 0, 0, 0, 0]) }?;
    thread.install_gs();
    thread.process().slot.store(script::header().slot, Ordering::Relaxed);
    thread.process().children.forget();
    thread.note_slot();
    host::set_altstack(&thread.shim_stack())?;
    // SAFETY: the guest's own word, cleared at the thread's end as it was to be at the source.
    unsafe { host::call(nr::SET_TID_ADDRESS, [record.clear_tid, 0, 0, 0, 0, 0]) }?;
    if record.rseq_area != 0 {
        let signature = u64::from(record.rseq_signature);
        let args = [record.rseq_area, u64::from(record.rseq_bytes), 0, signature, 0, 0];
        // SAFETY: the guest's own area, registered again as it was.
        unsafe { host::call(nr::RSEQ, args) }?;
    }
    settings::set(&record.settings, host::setting);
    memory::lock_future(record.future_locks);
    if thread.hides_counter.get() {
        host::set_counter(false);
    }
    if record.flags & PARK_STRICT != 0 {
        filter::install_strict()?;
    }
    Ok(())
}

/// What the node and the kernel keep of the process for the shim.
fn restore_process(process: &Process, high: Option<&High>, hosts_vdso: u64) -> Result<(), Errno> {
    vdso::link_anew(hosts_vdso);
    let header = script::header();
    process.slot.store(header.slot, Ordering::Relaxed);
    process.children.forget();
    lease::come_back(process, &header.remote_fds);
    process.remote.set(&header.remote_fds, high);
    if header.flags & HAS_CONNECTIONS != 0 {
        set_has_connections();
    }
    baseline::arrive(header.flags & KEEPS_BASELINE != 0);
    process.grants.forget_all();
    ipc::arrive();
    fast::note_clock();
    filter::note_wide();
    signal::install()?;
    for signal in 1..=SIGNAL_MAX {
        action::install(signal, &process.action(signal));
    }
    aio::restore()
}
