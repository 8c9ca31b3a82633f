//! Describing a frozen process: what its kernel, its files and the tree say of it.

use super::freeze::unread;
use super::pending::{Member, Pending};
use super::removed_cwd::{self, Removed};
use crate::config::LocksLeaving;
use crate::host::Status;
use crate::moving::descriptors::thread_files;
use crate::moving::memory::dirty_tracking::Pages;
use crate::moving::memory::draft::{Compared, Draft};
use crate::moving::memory::mappings::{self, Look, Mapped};
use crate::moving::memory::smaps::Area;
use crate::moving::memory::{pages, policies, postcopy, protections};
use crate::moving::pager::PageSource;
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::Script;
use crate::moving::parked::syscalls;
use crate::moving::sharing::objects::Objects;
use crate::node::{Node, State};
use crate::remote::{Capture, Offer, Unmovable, directory, numbered_root, shortened};
use dunix_guest_abi::moving::{PARK_BASELINE, PARK_IN_VDSO, PARK_STRICT, PARK_TILES, ParkRecord};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::shortage::or_nothing;
use dunix_linux::{Errno, identity, treatment};
use dunix_wire::processes::resident::*;
use dunix_wire::processes::{Refusal, Treatment};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Whose threads have run times that a node has admitted (sched(7)).
const SCHED_DEADLINE: u8 = 6;
const OWN_FILTER: &str = "a system-call filter of its own";

/// A description and what it promises.
pub(crate) struct Described {
    pub(crate) image: ResidentImage,
    /// The target keeps what it has of it.
    pub(crate) is_drafted: bool,
    pub(crate) offer: Offer,
    pub(crate) pages: Travelling,
    /// What it has locked counts as leaving.
    pub(crate) locks: Option<LocksLeaving>,
}

/// The pages of a described process, as far as its image tells of them. What takes a look at them is found while that is on its way.
pub(crate) struct Travelling {
    pub(crate) source: PageSource,
    /// Where those may be that it needs to run.
    looks: Vec<Look>,
    /// What the target has of it, and which of those pages it keeps.
    draft: Option<(Arc<Draft>, Pages)>,
    /// See [`Subject::shared`].
    shared: Vec<Range<u64>>,
}

impl Travelling {
    /// Finds the rest; `compared`: with the draft.
    pub(crate) fn find(self, compared: Compared) -> Result<PageSource, Errno> {
        let Travelling { mut source, looks, draft, shared } = self;
        source.needed.extend(pages::source_of(source.process, looks.iter(), false)?.needed);
        if let Some((draft, kept)) = draft {
            draft.complete(&kept, compared, &mut source);
        }
        source.needed.extend(shared);
        Ok(source)
    }
}

/// What the host and the tree say of what a process uses, whether or not it runs scripts meanwhile.
pub(crate) struct Looked {
    offer: Offer,
    undrained: Vec<ObjectId>,
    /// Absolute paths in the tree.
    root: Vec<u8>,
    root_inode: Option<u64>,
    cwd: Vec<u8>,
    cwd_inode: Option<u64>,
    cwd_removed: Removed,
    program: Option<MappedFile>,
}

impl Looked {
    /// Whether a description signals the process.
    pub(crate) fn is_owner(&self) -> bool {
        self.offer.descriptors.iter().any(|descriptor| descriptor.signalling.is_owner)
    }
}

/// Looks at the descriptors and directories of a frozen process, given by its threads, for a node. Blocks on the tree.
///
/// # Errors
/// Why it cannot move there.
pub(crate) fn look(
    node: &Arc<Node>,
    members: &[Member],
    to: NodeId,
    objects: &Arc<Objects>,
) -> Result<Looked, Refusal> {
    let (&Member { tid: pid, host_tid: host_pid }, further) =
        members.split_first().ok_or(Refusal::Ended)?;
    node.check_namespaces(host_pid).map_err(refusal_of)?;
    for member in further {
        node.check_thread(host_pid, member.host_tid).map_err(refusal_of)?;
    }
    let remote = node.look(|state| state.locals.get(&pid).map(|l| l.remote.snapshot()));
    let remote = remote.unwrap_or_default();
    let undrained = remote.undrained(&node.homes, node.id);
    let capture = Capture::for_move(node.clone(), to, host_pid, remote, objects.clone());
    let mut offer = capture.run().map_err(refusal_of)?;
    let (root, root_inode) =
        numbered_root(existing(node, host_pid, "root")?).map_err(refusal_of)?;
    if (root != b"/" || to == node.id)
        && let Some(file) = offer.descriptors.iter().find(|it| thread_files::is_deferred(it))
    {
        let what = "a file of /proc about one of its threads";
        return Err(refusal_of(Unmovable::Descriptor { fd: file.fd, what }));
    }
    let ((cwd, cwd_inode), cwd_removed) = match existing(node, host_pid, "cwd") {
        Ok(cwd) => (cwd, Removed::new()),
        Err(refusal) => {
            removed_cwd::describe(node, host_pid, (root.clone(), root_inode)).ok_or(refusal)?
        }
    };
    // These, and its directory, are opened before it gets its root.
    offer.see_from(b"/");
    let program = super::program::describe(node, pid, host_pid);
    Ok(Looked { offer, undrained, root, root_inode, cwd, cwd_inode, cwd_removed, program })
}

/// What is described.
pub(crate) struct Subject {
    pub(crate) pid: Pid,
    pub(crate) hall: Arc<Hall>,
    /// The first one first.
    pub(crate) members: Vec<Member>,
    /// Addresses of their records.
    pub(crate) records: Vec<u64>,
    /// Their `status` in `/proc`, read while they were parked.
    pub(crate) statuses: Vec<String>,
    pub(crate) signals: Vec<SignalImage>,
    pub(crate) of_threads: BTreeMap<u32, Vec<SignalImage>>,
    pub(crate) timers: Timers,
    /// All pages go before it runs elsewhere.
    pub(crate) is_safe: bool,
    /// What it shares.
    pub(crate) objects: Arc<Objects>,
    /// Where pages of them are that travel, if it is the first of those that move as one: they go with it.
    pub(crate) shared: Option<Vec<Range<u64>>>,
    /// What the target has of it.
    pub(crate) draft: Option<Arc<Draft>>,
}

/// What only the process itself can ask its kernel.
pub(crate) struct Said {
    heap_end: u64,
    monotonic_ns: u64,
    dumpable: u8,
    personality: u32,
    barriers: u32,
    /// How many filters of the shim it runs under.
    filters: u32,
    policies: Vec<RangePolicy>,
}

/// Asks, and has `pending` [take](Pending::take) what is about to reach its `threads`. `bound`: those of its mappings that may have a policy.
pub(crate) async fn ask_kernel(
    node: &Node,
    (hall, pid): (&Hall, Pid),
    threads: (&[Member], &[String]),
    pending: &mut Pending,
    bound: &[Area],
) -> Result<Said, Refusal> {
    let policies = policies::ask(node, (hall, pid), bound).await?;
    let mut script = Script::new();
    let heap = script.must("brk", syscalls::BRK, [0; 6]);
    let dumpable =
        script.must("prctl", syscalls::PRCTL, [syscalls::PR_GET_DUMPABLE, 0, 0, 0, 0, 0]);
    let personality =
        script.must("personality", syscalls::PERSONALITY, [0xffff_ffff, 0, 0, 0, 0, 0]);
    let wide = script.may(syscalls::WIDE_PROBE, [0; 6]);
    let barriers = script.may(syscalls::MEMBARRIER, [syscalls::GET_REGISTRATIONS, 0, 0, 0, 0, 0]);
    // Where the kernel does not tell: a barrier is refused to who has not registered, by the command of the next bit.
    let tried = syscalls::PRIVATE_BARRIERS
        .map(|it| (it << 1, script.may(syscalls::MEMBARRIER, [it, 0, 0, 0, 0, 0])));
    let done = pending.take(node, hall, threads, &script).await?;
    let granted = tried.into_iter().filter(|(_, at)| done.value(*at).is_ok()).map(|(bit, _)| bit);
    let value = |index| done.value(index).unwrap_or(0);
    let small = |value: u64| u8::try_from(value).unwrap_or(0);
    Ok(Said {
        heap_end: value(heap),
        monotonic_ns: pending.stopped_ns,
        dumpable: small(value(dumpable)),
        personality: u32::try_from(value(personality)).unwrap_or(0),
        barriers: u32::try_from(done.value(barriers).unwrap_or_else(|_| granted.sum()))
            .unwrap_or(0),
        filters: if done.value(wide) == Err(Errno::ALREADY) { 2 } else { 1 },
        policies,
    })
}

/// Describes it with what has been seen of it and with its own word. It runs no more scripts.
pub(crate) fn describe(
    node: &Arc<Node>,
    mut subject: Subject,
    (looked, mapped): (Looked, Mapped),
    said: &Said,
) -> Result<Described, Refusal> {
    let host_pid = subject.hall.host_pid;
    let reading = |errno| super::freeze::host_or_end(errno, "reading about it");
    let Looked { mut offer, undrained, root, root_inode, cwd, cwd_inode, cwd_removed, program } =
        looked;
    let status = subject.statuses.first().ok_or(Refusal::Ended)?;
    let stat = stat_of(host_pid, host_pid)?;
    let Mapped { mappings, kernel, looks } = mapped;
    let ipc = node.look(|state| Some(state.locals.get(&subject.pid)?.ipc.clone()));
    let (ipc, attached) = (ipc.ok_or(Refusal::Ended)?, subject.objects.segments());
    if let Some(bond) = ipc.bond(&attached) {
        node.with_ipc(subject.pid, |ipc| ipc.note_refusal(bond));
        return Err(bound_by_ipc());
    }
    let parked = records_of(&subject).map_err(reading)?;
    let auxv = dunix_linux::read_bytes(format!("/proc/{host_pid}/auxv")).map_err(unread)?;
    let memory = layout_of(&stat, said.heap_end, auxv).ok_or(reading(Errno::SRCH))?;
    let touched = postcopy::touched_at_once(&parked, &memory.shown(), &looks);
    let (following, looks): (Vec<_>, Vec<_>) = looks.into_iter().partition(pages::follows);
    let rest = following.into_iter().map(|look| look.range).collect();
    let mut source =
        PageSource { is_safe: subject.is_safe, ..PageSource::safe(host_pid, touched, rest) };
    let draft = subject.draft.take();
    let draft = draft.and_then(|it| it.kept_by(&mappings, &kernel).map(|kept| (it, kept)));
    let is_first = subject.shared.is_some();
    let common = if is_first {
        source.objects = Some(subject.objects.clone());
        subject.objects.common()
    } else {
        Common::default()
    };
    let (own, shared) = crate::host::held_bytes(status);
    source.is_safe |= pages::is_little(own, &source.rest);
    source.is_safe |= offer.descriptors.iter().any(postcopy::is_own_memory);
    let late = if source.is_safe { &[][..] } else { &source.rest };
    let late = late.iter().map(|range| (range.start, range.end)).collect();
    let held_bytes = if is_first { own + shared } else { own };
    let peaks_kib = crate::host::peaks_kib(status, node.earlier_peaks_kib(subject.pid));
    let of_local = |state: &State| {
        let local = state.locals.get(&subject.pid)?;
        Some((local.exe_path.to_vec(), local.wish.flags(), local.settled, local.leaves_for.clone()))
    };
    let (exe_path, place, settled, why) = node.look(of_local).ok_or(Refusal::Ended)?;
    let (locks, mut locked): (Vec<_>, Vec<_>) =
        std::mem::take(&mut offer.locks).into_iter().unzip();
    locked.dedup();
    let leaving = (!locked.is_empty()).then(|| node.extension.handle_locks_leaving(locked));
    let first = parked.first().ok_or(Refusal::Ended)?;
    let identity = identity_of(node, host_pid, (status, &stat, first), said).map_err(reading)?;
    let threads = threads_of(node, &subject, &parked, (&stat, &identity.rights), said.filters)?;
    // Again, when its rights have been read: those in a namespace of its own are none here, and nobody comes back from there.
    if node.own_users(host_pid).map_err(reading)?.is_some() {
        return Err(refusal_of(Unmovable::Sandbox("a namespace")));
    }
    let are_entered = parked.iter().any(|thread| thread.flags & PARK_IN_VDSO != 0);
    let image = ResidentImage {
        shim: node.shim_fingerprint(),
        kernel: KernelPages { of: node.kernel, are_entered, ranges: kernel },
        processor: node.needs(parked.iter().all(|thread| thread.flags & PARK_BASELINE != 0)),
        exe_path,
        program,
        place,
        moves: settled.moves,
        is_pinned: settled.is_pinned,
        reason: shortened(why.as_deref().unwrap_or("it was moved here")),
        cwd,
        cwd_inode,
        cwd_removed,
        root,
        root_inode,
        identity,
        monotonic_ns: said.monotonic_ns,
        memory,
        mappings,
        common,
        threads,
        descriptors: std::mem::take(&mut offer.descriptors),
        undrained,
        signals: subject.signals,
        timers: subject.timers,
        late,
        held_bytes,
        peaks_kib,
        segments: ipc.segments(&attached),
        locks,
        locked_files: std::mem::take(&mut offer.locked_files),
        bookmarks: std::mem::take(&mut offer.bookmarks),
        memory_locks: std::mem::take(&mut offer.memory_locks),
        policies: said.policies.clone(),
        guards: protections::guards_of(host_pid, &parked)?,
        keys: parked.iter().fold(0, |keys, thread| keys | thread.keys),
    };
    offer.announce();
    let (is_drafted, shared) = (draft.is_some(), subject.shared.unwrap_or_default());
    let pages = Travelling { source, looks, draft, shared };
    Ok(Described { image, is_drafted, offer, pages, locks: leaving })
}

pub(crate) fn refusal_of(error: Unmovable) -> Refusal {
    match error {
        Unmovable::Descriptor { fd, what } => Refusal::Descriptor { fd, what: what.into() },
        Unmovable::Capabilities
        | Unmovable::QueuedSignals
        | Unmovable::Undoing
        | Unmovable::Sandbox(_)
        | Unmovable::InCommon
        | Unmovable::InMemory => Refusal::KernelState { what: error.to_string() },
        Unmovable::Renamed => Refusal::Renamed { what: "a directory that it has open".into() },
        Unmovable::TooMany => Refusal::TooLarge { what: error.to_string() },
        Unmovable::Host(errno) => super::freeze::host_or_end(errno, "looking at its descriptors"),
    }
}

fn existing(node: &Node, host_pid: u32, name: &str) -> Result<(Vec<u8>, Option<u64>), Refusal> {
    directory(node, host_pid, name).map_err(|errno| match errno {
        Errno::NOENT => match rustix::fs::stat(format!("/proc/{host_pid}/{name}")) {
            Ok(stat) if stat.st_nlink > 0 => Refusal::Renamed { what: format!("its {name}") },
            _ if crate::host::link(host_pid, name).is_err() => Refusal::Ended,
            _ => Refusal::KernelState { what: format!("its {name} has been removed") },
        },
        errno => super::freeze::host_or_end(errno, "looking at its directories"),
    })
}

/// `status`, `stat`, `parked`: of its first thread.
fn identity_of(
    node: &Node,
    host_pid: u32,
    (status, stat, parked): (&str, &str, &ParkRecord),
    said: &Said,
) -> Result<Identity, Errno> {
    let status = Status::parse(status, node.ids_base);
    let nice = stat_field(stat, 19).unwrap_or(0);
    Ok(Identity {
        umask: status.umask,
        rights: rights_of(status, parked),
        rlimits: identity::limits_of(host_pid)?.to_vec(),
        nice: i8::try_from(nice).unwrap_or(0),
        dumpable: said.dumpable,
        personality: said.personality,
        oom_score: number_in(host_pid, "oom_score_adj")?,
        core_filter: core_filter_of(host_pid)?,
        barriers: said.barriers,
    })
}

fn rights_of(status: Status, parked: &ParkRecord) -> Rights {
    let Status { uids, gids, fs_ids, groups, no_new_privs, .. } = status;
    let Status { capabilities, permitted, inheritable, bounding, ambient, .. } = status;
    let capabilities = [capabilities, permitted, inheritable, bounding, ambient];
    Rights { uids, gids, fs_ids, groups, no_new_privs, securebits: parked.securebits, capabilities }
}

/// Whether a thread says that it has secure bits which would mislead a set-uid program (capabilities(7)). No kernel tells whether it has.
pub(crate) fn claims_too_much(rights: &Rights) -> bool {
    /// `SECBIT_NOROOT` and `SECBIT_NO_SETUID_FIXUP`; `CAP_SETPCAP`.
    const MISLEADING: u32 = 0b101;
    const SETS_THEM: u64 = 1 << 8;
    let may_have = rights.no_new_privs || rights.capabilities[1] & SETS_THEM != 0;
    rights.securebits & MISLEADING != 0 && !may_have
}

fn records_of(subject: &Subject) -> Result<Vec<ParkRecord>, Errno> {
    let memory = GuestMemory::of(subject.hall.host_pid);
    subject.records.iter().map(|&record| memory.read_plain(record)).collect()
}

/// Describes the threads, of which each may have `filters` filters for system calls more than this daemon; `first`: the
/// `stat` of the first one, and its rights.
fn threads_of(
    node: &Node,
    subject: &Subject,
    parked: &[ParkRecord],
    (first, its_rights): (&str, &Rights),
    filters: u32,
) -> Result<Vec<ThreadImage>, Refusal> {
    let host_pid = subject.hall.host_pid;
    let (all, filters) = (treatment::processors_of(0), own_filters()? + filters);
    let mut threads = Vec::new();
    let records = subject.records.iter().zip(parked);
    let members = subject.members.iter().zip(&subject.statuses);
    for ((member, status), (&record, parked)) in members.zip(records) {
        // That of strict mode is the shim's, which installs it again.
        let strict = u32::from(parked.flags & PARK_STRICT != 0);
        if Facts::parse(status).filters > filters + strict {
            return Err(Refusal::KernelState { what: OWN_FILTER.into() });
        }
        if parked.flags & PARK_TILES != 0 {
            return Err(Refusal::KernelState { what: "the tile registers of AMX".into() });
        }
        let name =
            dunix_linux::read_bytes(format!("/proc/{host_pid}/task/{}/comm", member.host_tid));
        let name = name.map_err(unread)?;
        let is_first = member.host_tid == host_pid;
        let times = if is_first { first.to_owned() } else { stat_of(host_pid, member.host_tid)? };
        let nice = stat_field(&times, 19).unwrap_or(0);
        let small = |number| stat_field(&times, number).and_then(|field| u8::try_from(field).ok());
        let policy = small(41).unwrap_or(0);
        if policy == SCHED_DEADLINE {
            return Err(Refusal::KernelState {
                what: "deadlines that its node has promised".into(),
            });
        }
        let rights = rights_of(Status::parse(status, node.ids_base), parked);
        if claims_too_much(&rights) {
            return Err(Refusal::KernelState { what: "secure bits that it cannot set".into() });
        }
        threads.push(ThreadImage {
            tid: member.tid,
            record,
            name: name.trim_suffix(b"\n").to_vec(),
            signals: subject.of_threads.get(&member.tid.get()).cloned().unwrap_or_default(),
            nice: i8::try_from(nice).unwrap_or(0),
            policy,
            priority: small(40).unwrap_or(0),
            io_priority: treatment::io_priority_of(member.host_tid).unwrap_or(0),
            processors: chosen_processors(member.host_tid, &all),
            rights: Some(rights).filter(|rights| rights != its_rights),
        });
    }
    Ok(threads)
}

pub(crate) fn bound_by_ipc() -> Refusal {
    Refusal::KernelState { what: "it knows numbers of this node's System V IPC".into() }
}

/// Refuses a running process that has more filters than the shim's two. Only a parked thread tells whether a third is that of strict mode.
pub(crate) fn check_filters(host_pid: u32) -> Result<(), Refusal> {
    let what = match Facts::of(host_pid)?.filters.saturating_sub(own_filters()?) {
        0..=2 => return Ok(()),
        3 => format!("{OWN_FILTER}, unless that is strict mode"),
        _ => OWN_FILTER.into(),
    };
    Err(Refusal::KernelState { what })
}

/// How many filters for system calls this daemon was started under.
fn own_filters() -> Result<u32, Refusal> {
    static KNOWN: OnceLock<u32> = OnceLock::new();
    if let Some(known) = KNOWN.get() {
        return Ok(*known);
    }
    Facts::of(std::process::id()).map(|own| *KNOWN.get_or_init(|| own.filters))
}

/// How its kernel treats a process that is about to execute a program at another node.
pub(crate) fn treatment_of(host_pid: u32) -> Result<Treatment, Errno> {
    let text = |name| or_nothing(crate::host::proc_text(host_pid, name));
    let stat = text("stat")?;
    let small = |number| stat_field(&stat, number).and_then(|field| u8::try_from(field).ok());
    let nice = stat_field(&stat, 19).and_then(|field| i8::try_from(field).ok());
    Ok(Treatment {
        nice: nice.unwrap_or(0),
        policy: treatment::policy_of(host_pid).unwrap_or(0),
        priority: small(40).unwrap_or(0),
        processors: chosen_processors(host_pid, &treatment::processors_of(0)),
        io_priority: treatment::io_priority_of(host_pid).unwrap_or(0),
        personality: u32::from_str_radix(text("personality")?.trim(), 16).unwrap_or(0),
        oom_score: number_in(host_pid, "oom_score_adj")?,
        core_filter: core_filter_of(host_pid)?,
        settings: Vec::new(),
        memory_policy: Vec::new(),
    })
}

/// The inode of the file that has the code of a process's program, unless that is memory.
pub(crate) fn program_of(host_pid: u32) -> Option<u64> {
    /// `startcode`, as the shim has set it.
    const CODE: usize = 26;
    let code = stat_field(&crate::host::proc_text(host_pid, "stat").ok()?, CODE)?.cast_unsigned();
    let mut areas = mappings::areas_of(host_pid, "maps").ok()?.into_iter();
    let area = areas.find(|area| (area.start..area.end).contains(&code))?;
    let is_memory = [&b"/memfd:"[..], b"/dev/"].iter().any(|start| area.name.starts_with(start));
    (!is_memory).then_some(area.inode)
}

/// Whether a thread has neither ended nor is about to, for all that is known.
pub(crate) fn goes_on(host_tid: u32) -> bool {
    /// `PF_EXITING` and `PF_SIGNALED` among its flags; SIGKILL among its signals.
    const ENDS: [(usize, i64); 2] = [(9, 0x4 | 0x400), (31, 1 << 8)];
    let stat = crate::host::proc_text(host_tid, &format!("task/{host_tid}/stat"));
    let Ok(stat) = or_nothing(stat) else { return true };
    ENDS.iter().all(|(field, bits)| stat_field(&stat, *field).is_some_and(|its| its & bits == 0))
}

/// The processors that a thread may use; empty if these are `all`.
fn chosen_processors(thread: u32, all: &Result<Vec<u8>, Errno>) -> Vec<u8> {
    let processors = treatment::processors_of(thread);
    if processors == *all { Vec::new() } else { processors.unwrap_or_default() }
}

fn number_in(host_pid: u32, file: &str) -> Result<i16, Errno> {
    let text = or_nothing(crate::host::proc_text(host_pid, file))?;
    Ok(text.trim().parse().unwrap_or(0))
}

fn core_filter_of(host_pid: u32) -> Result<Option<u32>, Errno> {
    let text = or_nothing(crate::host::proc_text(host_pid, "coredump_filter"))?;
    Ok(u32::from_str_radix(text.trim(), 16).ok())
}

fn stat_of(host_pid: u32, host_tid: u32) -> Result<String, Refusal> {
    crate::host::proc_text(host_pid, &format!("task/{host_tid}/stat")).map_err(unread)
}

/// A field of `/proc/PID/stat` by its number in proc_pid_stat(5), from 3 on.
fn stat_field(text: &str, number: usize) -> Option<i64> {
    let fields = text.rsplit_once(')')?.1;
    fields.split_ascii_whitespace().nth(number.checked_sub(3)?)?.parse().ok()
}

/// `struct prctl_mm_map` as the kernel has it.
fn layout_of(stat: &str, heap_end: u64, auxv: Vec<u8>) -> Option<MemoryLayout> {
    let field = |number| stat_field(stat, number).map(i64::cast_unsigned);
    let (code, data, heap, stack) = (26, 45, 47, 28);
    let addresses = [
        field(code)?,
        field(code + 1)?,
        field(data)?,
        field(data + 1)?,
        field(heap)?,
        heap_end,
        field(stack)?,
        field(48)?,
        field(49)?,
        field(50)?,
        field(51)?,
    ];
    Some(MemoryLayout { addresses, auxv })
}

/// Lines of `/proc/PID/status` that a move looks at.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) state: u8,
    pub(crate) tracer: u32,
    pub(crate) filters: u32,
    pub(crate) no_new_privs: bool,
    /// Effective, permitted, inheritable, bounding, ambient.
    pub(crate) capabilities: [u64; 5],
}

impl Facts {
    pub(crate) fn of(host_pid: u32) -> Result<Facts, Refusal> {
        let text = crate::host::proc_text(host_pid, "status");
        Ok(Facts::parse(&text.map_err(unread)?))
    }

    fn parse(text: &str) -> Facts {
        let mut facts = Facts::default();
        for line in text.lines() {
            let Some((name, value)) = line.split_once(':') else { continue };
            let value = value.trim();
            let mask = || u64::from_str_radix(value, 16).unwrap_or(0);
            match name {
                "State" => facts.state = value.as_bytes().first().copied().unwrap_or(0),
                "TracerPid" => facts.tracer = value.parse().unwrap_or(0),
                "Seccomp_filters" => facts.filters = value.parse().unwrap_or(0),
                "NoNewPrivs" => facts.no_new_privs = value == "1",
                "CapEff" => facts.capabilities[0] = mask(),
                "CapPrm" => facts.capabilities[1] = mask(),
                "CapInh" => facts.capabilities[2] = mask(),
                "CapBnd" => facts.capabilities[3] = mask(),
                "CapAmb" => facts.capabilities[4] = mask(),
                _ => {}
            }
        }
        facts
    }
}

/// FNV-1a, 64 bits: tells builds apart, not adversaries.
pub(crate) fn fingerprint(state: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(state, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

pub(crate) const FINGERPRINT_START: u64 = 0xcbf2_9ce4_8422_2325;

impl Node {
    /// Names the build of this node's shim.
    pub(crate) fn shim_fingerprint(&self) -> u64 {
        *self.shim_name.get_or_init(|| fingerprint(FINGERPRINT_START, self.shim))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_from_the_names_end() {
        let text = "7 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 -5 1 0 4242 0";
        assert_eq!((stat_field(text, 4), stat_field(text, 19)), (Some(1), Some(-5)));
        assert_eq!((stat_field(text, 99), stat_field("nonsense", 4)), (None, None));
    }

    #[test]
    fn facts_are_read() {
        let text = "State:\tT (stopped)\nTracerPid:\t9\nSeccomp_filters:\t2\nNoNewPrivs:\t1\n\
                    CapEff:\t00000000000000ff\nCapAmb:\t0000000000000001\n";
        let facts = Facts::parse(text);
        assert_eq!((facts.state, facts.tracer, facts.filters), (b'T', 9, 2));
        assert!(facts.no_new_privs);
        assert_eq!(facts.capabilities, [0xff, 0, 0, 0, 1]);
    }

    #[test]
    fn what_cannot_be_read_is_not_made_up() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            let own = std::process::id();
            assert_eq!(treatment_of(own).err(), Some(Errno::MFILE));
            assert_eq!(number_in(own, "oom_score_adj"), Err(Errno::MFILE));
            assert_eq!(core_filter_of(own), Err(Errno::MFILE));
        });
    }
}
