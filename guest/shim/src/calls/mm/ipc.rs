//! System V IPC (svipc(7)): who uses an object goes to its node, and what the kernel says of who has used it is said in the fabric's numbers.

use super::{memory, shared_memory};
use crate::arch::frame::Context;
use crate::arch::gadget::NOT_BEGUN;
use crate::calls::io::remote::{self, Attempt};
use crate::calls::pseudo::proc_text::{self, memory_file};
use crate::calls::task::by_pid::from_host;
use crate::calls::{Answer, blocking_here};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::park;
use crate::process::has_daemon;
use crate::thread::Thread;
use core::sync::atomic::{AtomicU64, Ordering};
use dunix_guest_abi::doorbell::{IPC_GET, IPC_GOT, IPC_USE};
use dunix_guest_abi::proc_text::{IPC_LINE_BYTES, ipc_line};
use dunix_shim_core::signal::SigSet;
use dunix_shim_core::{Errno, nr};

/// Commands that all three kinds of objects have.
const IPC_64: u64 = 0x100;
const IPC_RMID: u64 = 0;
const IPC_STAT: u64 = 2;
const IPC_INFO: u64 = 3;
/// semctl(2): who changed a semaphore last.
const GETPID: u64 = 11;
/// semctl(2): objects by index.
const SEM_STAT: u64 = 18;
/// shmctl(2): objects by index.
const SHM_STAT: u64 = 13;
const SHM_STAT_ANY: u64 = 15;
/// msgctl(2): the same.
const MSG_STAT: u64 = 11;
const MSG_STAT_ANY: u64 = 13;

/// Words of 32 bits of `struct shmid64_ds`, and where `shm_cpid` and `shm_lpid` are.
const SEGMENT_WORDS: usize = 28;
const SEGMENT_PIDS: [usize; 2] = [20, 21];
/// The same of `struct msqid64_ds`: `msg_lspid` and `msg_lrpid`.
const QUEUE_WORDS: usize = 30;
const QUEUE_PIDS: [usize; 2] = [24, 25];

/// How often an object is made anew for a better number. In a namespace of the caller's own, or at a full node, there is none.
const REMAKES_MAX: u32 = 3;

/// shmget(2), semget(2), msgget(2), mq_open(2), mq_unlink(2): keys and names are the fabric's, and who uses an object goes to its node.
pub(crate) fn get(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Answer {
    let flags = match number {
        nr::MSGGET | nr::MQ_OPEN => args[1],
        nr::MQ_UNLINK => 0,
        _ => args[2],
    };
    let say = |wish, args| remote::use_name(thread, context.mask, wish, args);
    let mut remakes = 0;
    loop {
        if let Attempt::Ended(result) = say(IPC_GET, [number, args[0], flags, 0, 0]) {
            return Answer::Return(result);
        }
        // SAFETY: the guest's own call.
        let answer = unsafe { blocking_here(context, number, args) };
        let (nr::SHMGET | nr::SEMGET | nr::MSGGET, &Answer::Return(got)) = (number, &answer) else {
            return answer;
        };
        // Nobody else hears of the number, by which the process is known to need this node.
        let said = say(IPC_GOT, [number, got.cast_unsigned(), 0, 0, 0]);
        let is_stray = matches!(said, Attempt::Ended(it) if it == Errno::ESTALE.as_result());
        if !is_stray || remakes == REMAKES_MAX {
            return answer;
        }
        let _ = control(number, got.cast_unsigned(), IPC_RMID);
        remakes += 1;
    }
}

/// Numbers that the daemon has been told of, each with the call that gives such, at a place by the number. A child has them as its parent.
static TOLD: [AtomicU64; 16] = [const { AtomicU64::new(0) }; 16];

/// The same of sets of semaphores in which something is to be undone, each with the process that has told: a child has to do so anew.
static UNDOING: [AtomicU64; 16] = [const { AtomicU64::new(0) }; 16];

/// The process has come to another node, whose daemon has been told nothing.
pub(crate) fn arrive() {
    TOLD.iter().for_each(|told| told.store(0, Ordering::Relaxed));
}

/// Whether it is a semop(2) of which something is to be undone when the process ends.
fn is_undone(number: u64, [_, operations, count, ..]: [u64; 6]) -> bool {
    const SEM_UNDO: u16 = 0x1000;
    // `struct sembuf`: semaphore, operation, flags.
    let read = |index| guest::read::<[u8; 6]>(GuestAddr(operations).plus(index * 6)).ok();
    let mut operations = (0..u64::from(host::uint_arg(count))).map_while(read);
    matches!(number, nr::SEMOP | nr::SEMTIMEDOP)
        && operations.any(|[.., low, high]| u16::from_le_bytes([low, high]) & SEM_UNDO != 0)
}

/// The call that gives the number which a call takes first; `None` if that is no object's.
fn giver_of(number: u64, args: [u64; 6]) -> Option<u64> {
    /// Commands that take an index or nothing: `IPC_INFO`, and each kind's `_STAT`, `_INFO` and `_STAT_ANY`.
    fn names_one(command: u64, first_of_kind: u64) -> bool {
        let command = u64::from(host::uint_arg(command)) & !IPC_64;
        command != IPC_INFO && !(first_of_kind..first_of_kind + 3).contains(&command)
    }
    match number {
        nr::SHMAT => Some(nr::SHMGET),
        nr::SEMOP | nr::SEMTIMEDOP => Some(nr::SEMGET),
        nr::MSGSND | nr::MSGRCV => Some(nr::MSGGET),
        nr::SHMCTL => names_one(args[1], SHM_STAT).then_some(nr::SHMGET),
        nr::SEMCTL => names_one(args[2], SEM_STAT).then_some(nr::SEMGET),
        nr::MSGCTL => names_one(args[1], MSG_STAT).then_some(nr::MSGGET),
        _ => None,
    }
}

/// Whether this node's kernel has an object, of which it would tell: it is given no place for that.
fn is_here(giver: u64, id: u64) -> bool {
    control(giver, id, IPC_STAT) != Err(Errno::EINVAL)
}

/// Gives a command, without a structure, for an object of the kind that the call `giver` makes.
fn control(giver: u64, id: u64, command: u64) -> Result<u64, Errno> {
    let (number, args) = match giver {
        nr::SHMGET => (nr::SHMCTL, [id, command, 0, 0, 0, 0]),
        nr::SEMGET => (nr::SEMCTL, [id, 0, command, 0, 0, 0]),
        _ => (nr::MSGCTL, [id, command, 0, 0, 0, 0]),
    };
    // SAFETY: names no memory.
    unsafe { host::call(number, args) }
}

/// Whether a call names an object, and so is for one node's kernel.
pub(crate) fn names_object(number: u64, args: [u64; 6]) -> bool {
    has_daemon() && giver_of(number, args).is_some()
}

/// Before a call on an object whose number the process may have from anybody: goes to its node, and stays there until it needs another. An answer
/// ends the call.
pub(crate) fn follow(
    thread: &Thread,
    context: &Context,
    number: u64,
    args: [u64; 6],
) -> Option<Answer> {
    let is_segment = giver_of(number, args).filter(|_| has_daemon())? == nr::SHMGET;
    let before = is_segment.then(shared_memory::departures);
    if let Attempt::Ended(result) = reach(thread, context.mask, number, args) {
        return Some(Answer::Return(result));
    }
    match before {
        Some(before) if shared_memory::departures() != before => Some(Answer::Return(NOT_BEGUN)),
        Some(before) if number == nr::SHMAT => Some(attach(args, before)),
        _ => None,
    }
}

/// Goes to the node of the object that a call names; also after each move during the call, which another thread may have asked for.
pub(crate) fn reach(thread: &Thread, mask: SigSet, number: u64, args: [u64; 6]) -> Attempt {
    let Some(giver) = giver_of(number, args) else { return Attempt::Here(0) };
    let id = u64::from(host::uint_arg(args[0]));
    let at = host::to_usize(id) % TOLD.len();
    let (told, entry) = (&TOLD[at], giver << 32 | id);
    let (undoing, own) = (&UNDOING[at], u64::from(thread.process().pid()) << 32 | id);
    let undoes = undoing.load(Ordering::Relaxed) != own && is_undone(number, args);
    // A segment leaves with those who have it attached: the daemon is asked each time.
    let moves = giver == nr::SHMGET;
    if told.load(Ordering::Relaxed) == entry && !undoes && !moves {
        return Attempt::Here(0);
    }
    let say = |wish| remote::use_name(thread, mask, wish, [giver, id, undoes.into(), 0, 0]);
    loop {
        // The daemon does not see into a namespace of the caller's own.
        if (moves || !is_here(giver, id))
            && let Attempt::Ended(result) = say(IPC_USE)
            && (result == NOT_BEGUN || !is_here(giver, id))
        {
            return Attempt::Ended(result);
        }
        let parks = park::count();
        let is_told = is_here(giver, id) && matches!(say(IPC_GOT), Attempt::Here(_));
        if park::count() != parks {
            continue;
        }
        if is_told {
            told.store(entry, Ordering::Relaxed);
        }
        if is_told && undoes {
            undoing.store(own, Ordering::Relaxed);
        }
        return Attempt::Here(0);
    }
}

/// shmat(2) of a segment that no move was copying after the departures `before`; one that begins after the attachment takes the caller along.
fn attach(args: [u64; 6], before: (u64, u32)) -> Answer {
    if let Some(refusal) = memory::try_handle(nr::SHMAT, args) {
        return refusal;
    }
    // SAFETY: the guest's own call, which leaves the reserved range alone.
    let attached = unsafe { host::call(nr::SHMAT, args) };
    if shared_memory::departures() == before {
        return attached.into();
    }
    if let Ok(at) = attached {
        // SAFETY: takes back what the guest has not heard of.
        let _ = unsafe { host::call(nr::SHMDT, [at, 0, 0, 0, 0, 0]) };
    }
    Answer::Return(NOT_BEGUN)
}

/// Handles a call whose answer names processes.
pub(crate) fn try_handle(number: u64, args: [u64; 6]) -> Option<Answer> {
    let answer = match (number, args[1] & !IPC_64, args[2] & !IPC_64) {
        (nr::SEMCTL, _, GETPID) => last_changer(args),
        (nr::SHMCTL, IPC_STAT | SHM_STAT | SHM_STAT_ANY, _) => {
            status::<SEGMENT_WORDS>(number, args, SEGMENT_PIDS)
        }
        (nr::MSGCTL, IPC_STAT | MSG_STAT | MSG_STAT_ANY, _) => {
            status::<QUEUE_WORDS>(number, args, QUEUE_PIDS)
        }
        _ => return None,
    };
    Some(answer.into())
}

fn last_changer(args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call, which touches no memory.
    let host = unsafe { host::call(nr::SEMCTL, args) }?;
    Ok(u64::from(from_host(host::uint_arg(host))))
}

/// Asks for the object's structure, and writes it with the fabric's numbers.
fn status<const WORDS: usize>(number: u64, args: [u64; 6], pids: [usize; 2]) -> Result<u64, Errno> {
    let mut object = [0u32; WORDS];
    let [id, command, to, ..] = args;
    // SAFETY: writes the structure only, whose size is the kernel's.
    let result = unsafe { host::call(number, [id, command, object.as_mut_ptr() as u64, 0, 0, 0]) }?;
    // What the kernel wrote is not the compiler's to guess.
    let mut object = core::hint::black_box(object);
    for at in pids {
        object[at] = from_host(object[at]);
    }
    guest::write(GuestAddr(to), &object)?;
    Ok(result)
}

/// Opens `/proc/sysvipc/shm` or `msg` (zero-terminated) as a copy with the fabric's numbers.
///
/// # Errors
/// What opening or reading reports; `EIO` if a line is longer than the kernel's are.
pub(crate) fn open_list(path: &[u8], columns: [usize; 2], flags: u64) -> Result<u64, Errno> {
    let file = host::openat(host::AT_FDCWD, path, host::O_CLOEXEC)?;
    let copy = memory_file(&[], flags)?;
    let copied = copy_lines(file, host::int_arg(copy), columns);
    host::close(file);
    match copied.and_then(|()| proc_text::rewind(copy)) {
        Ok(()) => Ok(copy),
        Err(error) => {
            host::close(host::int_arg(copy));
            Err(error)
        }
    }
}

fn copy_lines(from: i32, to: i32, columns: [usize; 2]) -> Result<(), Errno> {
    let mut text = [0u8; 4 * IPC_LINE_BYTES];
    let (mut used, mut offset) = (0, 0);
    loop {
        let got = host::pread(from, &mut text[used..], offset)?;
        offset += got as u64;
        used += got;
        let whole = text[..used].iter().rposition(|&b| b == b'\n').map_or(0, |at| at + 1);
        for line in text[..whole].split_inclusive(|&b| b == b'\n') {
            let mut out = [0u8; IPC_LINE_BYTES];
            let bytes = ipc_line(line, columns, from_host, &mut out).ok_or(Errno::EIO)?;
            host::write_all(to, &out[..bytes]);
        }
        if got == 0 {
            return Ok(());
        }
        if whole == 0 && used == text.len() {
            return Err(Errno::EIO);
        }
        text.copy_within(whole..used, 0);
        used -= whole;
    }
}
