//! The target's side: a fresh host process becomes the one that the image describes.
//!
//! ```text
//! shell -> its memory is mapped -> pages come, descriptors and identity are made
//!       -> threads are made -> each resumes -> bind (the table has it) -> release
//! ```

mod threads;

use super::image::Facts;
use super::pending::Member;
use super::restore::{self, Batch, Offered};
use super::shell::{FIRST, Shell};
use super::{clocks, program, removed_cwd};
use crate::balance::Settled;
use crate::config::{LocksAnswer, LocksComing, PlaceWish};
use crate::moving::checkpoint::load::Given;
use crate::moving::checkpoint::{dump, rights};
use crate::moving::control::admission::Room;
use crate::moving::descriptors::written_files::Written;
use crate::moving::descriptors::{bookmarks, handles, locked_files, sigio, thread_files};
use crate::moving::memory::dirty_tracking::held_by;
use crate::moving::memory::draft::{Laid, kept, not_kept};
use crate::moving::memory::kernel_pages;
use crate::moving::memory::pages::Sink;
use crate::moving::memory::postcopy::{self, Unreleased};
use crate::moving::memory::{mappings, policies, protections, smaps};
use crate::moving::pager::{Incoming, Paging, PagingEnd, StageError, WorkingSet};
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::{Outcome, Particulars, Script, host};
use crate::moving::sharing::rebuilt::Made;
use crate::node::{Local, Node, State};
use crate::ops::{bits, high_bits};
use crate::remote::{Dismissal, IpcUse, Late, Owner, PendingRelay, Rebuilt, RemoteTable};
use dunix_guest_abi::moving::{HAS_CONNECTIONS, KEEPS_BASELINE};
use dunix_ids::{Ino, NodeId, Pid};
use dunix_linux::Errno;
use dunix_migration::PREPARE_WAIT_MAX;
use dunix_wire::processes::image::UNDRAINED_MAX;
use dunix_wire::processes::resident::{Backing, Mapping, ResidentImage, Rights, ThreadImage};
use dunix_wire::processes::{PagesHeader, ProcessRecord, Refusal, SharedName};
use rustix::fs::OFlags;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Longest time from an image to a process that could run: who reads it may have much to read.
const RESTORE_WAIT: Duration = Duration::from_secs(600);
const HUGE_PAGE_BYTES: u64 = 2 << 20;

/// What is done if and when only a few threads are left to make of a process whose pages follow.
pub(crate) type Nearly = Box<dyn FnOnce() + Send + Sync>;

/// How a process comes from another node.
pub(crate) struct Origin {
    pub(crate) from: NodeId,
    /// What its pages are asked for by.
    pub(crate) pages: PagesHeader,
    /// What is ready of it already.
    pub(crate) laid: Option<Laid>,
    pub(crate) nearly: Option<Nearly>,
}

/// A process that is complete here and does not run. Dropping it ends the host process; it never was
/// here.
pub(crate) struct Arrival {
    node: Arc<Node>,
    shell: Shell,
    pid: Pid,
    members: Vec<Member>,
    exe_path: Vec<u8>,
    exe: Option<Arc<OwnedFd>>,
    wish: PlaceWish,
    settled: Settled,
    ipc: IpcUse,
    placed: Arc<str>,
    table: RemoteTable,
    relays: Vec<PendingRelay>,
    bytes: u64,
    /// Pages that follow.
    paging: Unreleased,
    locks: Option<Box<dyn LocksComing>>,
    room: Room,
    /// What it shares, and has mapped.
    objects: Arc<Made>,
    image: Arc<ResidentImage>,
    is_bound: bool,
}

impl Arrival {
    /// Makes everything ready. Waits at most [`PREPARE_WAIT_MAX`], if the source has not given up before; the pages that must be here before it
    /// runs are.
    ///
    /// # Errors
    /// Why it cannot live here; nothing has changed then.
    pub(crate) async fn prepare(
        node: &Arc<Node>,
        record: &ProcessRecord,
        image: ResidentImage,
        objects: Arc<Made>,
        Origin { from, pages, laid, nearly }: Origin,
    ) -> Result<Arrival, Refusal> {
        let making = Maker { nearly, ..Maker::new(node, record, image, objects, None)? };
        let pages = open_pages(node, from, pages);
        let made = tokio::time::timeout(PREPARE_WAIT_MAX, making.make(from, pages, laid));
        made.await.unwrap_or(Err(Refusal::TooSlow))
    }

    /// The same for a process of an image. Waits at most [`RESTORE_WAIT`].
    ///
    /// # Errors
    /// As [`Arrival::prepare`]; [`Refusal::FileDiffers`].
    pub(crate) async fn restore(
        node: &Arc<Node>,
        record: &ProcessRecord,
        mut image: ResidentImage,
        objects: Arc<Made>,
        given: Given,
        pages: Incoming,
    ) -> Result<Arrival, Refusal> {
        image.late.clear();
        // Numbers of what may be anybody's.
        image.undrained.clear();
        image.segments.clear();
        // It would be opened with this daemon's rights, and an image gives none.
        image.program = None;
        let making = Maker::new(node, record, image, objects, Some(Arc::new(given)))?;
        let pages = std::future::ready(Ok(pages));
        let made = tokio::time::timeout(RESTORE_WAIT, making.make(node.id, pages, None));
        made.await.unwrap_or(Err(Refusal::TooSlow))
    }

    /// The files of the tree that it shares for writing.
    pub(crate) fn shared_files(&self) -> Vec<SharedName> {
        let shared = |mapping: &Mapping| match &mapping.backing {
            _ if mapping.protection & smaps::WRITE == 0 => None,
            Backing::Shared { file, .. } => file.inode,
            Backing::Nameless { inode, .. } => Some(*inode),
            _ => None,
        };
        self.image
            .mappings
            .iter()
            .filter_map(shared)
            .map(|ino| SharedName::Mapped(Ino(ino)))
            .collect()
    }

    pub(crate) fn host_pid(&self) -> u32 {
        self.shell.hall.host_pid
    }

    pub(crate) fn image(&self) -> &ResidentImage {
        &self.image
    }

    /// Bytes of pages that have come.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether its host process has ended, or lacks pages that will not come: then it cannot live here. Once it is bound, the
    /// latter kills it.
    pub(crate) fn has_ended(&self) -> bool {
        self.shell.hall.has_ended() || self.paging.is_lost()
    }

    /// Gives the process and its threads their host numbers in the table, which must have adopted the
    /// record just before, and makes it a process of this node. On an error drop the arrival.
    pub(crate) fn bind(&mut self, state: &mut State, now: Duration) -> Result<(), Errno> {
        let errno = crate::call::errno_of;
        if self.shell.hall.has_ended() {
            return Err(Errno::SRCH);
        }
        state.table.bind_host(now, self.pid, self.shell.hall.host_pid).map_err(errno)?;
        for member in self.members.iter().skip(1) {
            state.table.thread_bound(now, member.tid, member.host_tid).map_err(errno)?;
        }
        let remote = std::mem::take(&mut self.table);
        for object in remote.objects() {
            *state.arrivals.entry(object).or_default() += 1;
        }
        let local = Local {
            slot: self.shell.hall.slot,
            slot_is_lent: false,
            ipc: std::mem::take(&mut self.ipc),
            mapping: Vec::new(),
            inherited: Vec::new(),
            is_executing_away: false,
            was_taken_from: false,
            got_privileges: false,
            errands: Default::default(),
            forked_by: None,
            fork_word: None,
            ticket: None,
            exe_path: self.exe_path.as_slice().into(),
            wish: self.wish,
            is_young: false,
            is_within_baseline: self.node.keeps_baseline(&self.image.processor),
            settled: self.settled,
            placed: self.placed.clone(),
            leaves_for: None,
            exec_decision: None,
            remote,
            paging: self.paging.get(),
            working_set: WorkingSet::default(),
            peaks_kib: self.image.peaks_kib,
            lacks_first_thread: false,
            exe: self.exe.take(),
            is_ending: false,
            dismissal: Dismissal::default(),
        };
        state.locals.insert(self.pid, local);
        state.newcomers.add(self.pid);
        self.shell.hall.own(false);
        self.is_bound = true;
        Ok(())
    }

    /// Lets it run: from now on it is here.
    pub(crate) fn release(self) -> Arriving {
        let Arrival { node, shell, pid, relays, paging, locks, room, objects, image, .. } = self;
        if let Some(locks) = locks {
            locks.stay();
        }
        let hall = shell.hall.clone();
        shell.settle();
        node.refresh_slot(pid);
        node.let_run(pid, hall.clone());
        node.start_relays(pid, relays);
        if objects.count() > 0 {
            node.runtime.spawn_blocking(move || objects.show(hall.host_pid, &image.mappings));
        }
        Arriving { paging: paging.release(), _room: room }
    }
}

/// A process that runs while pages of it are on their way.
pub(crate) struct Arriving {
    paging: Option<Paging>,
    _room: Room,
}

impl Arriving {
    /// Has the pages come that it has not touched, too.
    pub(crate) fn ask_for_rest(&self) {
        self.paging.iter().for_each(Paging::set_running);
    }

    /// Waits for the last page; bytes that came since [`Arrival::release`].
    ///
    /// # Errors
    /// [`Refusal::LostPages`]: they will not come. The process was killed.
    pub(crate) async fn complete(self) -> Result<u64, Refusal> {
        let Some(paging) = self.paging else { return Ok(0) };
        match paging.ended().await {
            PagingEnd::Complete => {
                let figures = paging.figures();
                tracing::info!(?figures, "the last page has arrived");
                Ok(figures.bytes)
            }
            PagingEnd::Lost(_) => Err(Refusal::LostPages),
        }
    }
}

fn not_staged(error: StageError) -> Refusal {
    match error {
        StageError::Mesh(_) => Refusal::NodeNotLive,
        StageError::SourceLeft => Refusal::Ended,
        StageError::Protocol => Refusal::Protocol,
        StageError::Host(errno) => host(errno, "writing pages"),
    }
}

/// An arrival in the making.
struct Maker {
    node: Arc<Node>,
    image: Arc<ResidentImage>,
    particulars: Particulars,
    /// The words of remote descriptors that the particulars have no room for, if there are any.
    high_fds: Vec<u64>,
    /// Memory that it shares.
    objects: Arc<Made>,
    /// What an image does not hold.
    given: Option<Arc<Given>>,
    nearly: Option<Nearly>,
}

/// What is left to do with the descriptors of a shell that has them.
struct Furnished {
    table: RemoteTable,
    relays: Vec<PendingRelay>,
    late: Vec<Late>,
    locks: Option<Box<dyn LocksComing>>,
}

/// A thread that has given rights up must not get them back, nor lose any.
fn compare_capabilities(host_tid: u32, wanted: &Rights) -> Result<(), Refusal> {
    let (ours, wanted) = (Facts::of(host_tid)?.capabilities, wanted.capabilities);
    if ours == wanted {
        return Ok(());
    }
    tracing::debug!(?ours, ?wanted, "capabilities differ");
    Err(Refusal::KernelState { what: "capabilities of its own".into() })
}

async fn open_pages(node: &Node, from: NodeId, pages: PagesHeader) -> Result<Incoming, Refusal> {
    let mesh = node.mesh.as_ref().ok_or(Refusal::NodeNotLive)?;
    Incoming::open(mesh, from, pages).await.map_err(not_staged)
}

impl Maker {
    fn new(
        node: &Arc<Node>,
        record: &ProcessRecord,
        image: ResidentImage,
        objects: Arc<Made>,
        given: Option<Arc<Given>>,
    ) -> Result<Maker, Refusal> {
        restore::check(&image, record, objects.count())?;
        if image.shim != node.shim_fingerprint() {
            return Err(Refusal::BuildDiffers);
        }
        kernel_pages::check(node.kernel, &image.kernel)?;
        if let Some(what) = node.processor.lacks(&image.processor) {
            return Err(Refusal::ProcessorDiffers { what });
        }
        let (node, image) = (node.clone(), Arc::new(image));
        Ok(Maker {
            node,
            image,
            particulars: Particulars::default(),
            high_fds: Vec::new(),
            objects,
            given,
            nearly: None,
        })
    }

    async fn make(
        mut self,
        from: NodeId,
        pages: impl Future<Output = Result<Incoming, Refusal>>,
        laid: Option<Laid>,
    ) -> Result<Arrival, Refusal> {
        let (image, node) = (self.image.clone(), self.node.clone());
        let started = Instant::now();
        // The objects are the first one's.
        let copied = if image.common.objects.is_empty() { 0 } else { self.objects.copied_bytes() };
        let filled = laid.as_ref().filter(|laid| laid.is_filled);
        let filled = filled.and_then(|laid| held_by(laid.shell.hall.host_pid)).unwrap_or(0);
        let lacking = image.held_bytes.saturating_sub(copied + filled);
        let has_huge_pages = laid.as_ref().is_none_or(|laid| laid.is_filled);
        let shell = async {
            match laid {
                Some(Laid { shell, mappings, bytes, .. }) => Ok((shell, Some(mappings), bytes)),
                None => Ok((node.make_shell((&image.identity.rights).into()).await?, None, 0)),
            }
        };
        let (shell, pages) = tokio::join!(shell, pages);
        let ((mut shell, laid, bytes_ahead), mut pages) = (shell?, pages?);
        let hall = shell.hall.clone();
        if let Some(given) = &self.given {
            given.shells.note(hall.clone());
        }
        let spawned = Instant::now();
        self.limit_to_asker(&hall).await?;
        // With the numbers of its files, if it comes from a file.
        let image = self.image.clone();
        let exe = program::open(&node, hall.host_pid, image.program.clone());
        // While the process maps its memory, this thread makes its descriptors and takes what comes.
        let mapping = async {
            tokio::join!(self.map_memory(&shell, laid, has_huge_pages), self.rebuild(hall.host_pid))
        };
        let (is_mapped, rebuilt) = pages.take_ahead(mapping).await.map_err(not_staged)?;
        is_mapped?;
        let mut bound = restore::Batch::default();
        policies::set(&mut bound, &image.policies);
        // Before the pages come.
        self.run_batch(&hall, bound).await?;
        removed_cwd::enter(&node, &hall, &image).await?;
        let fault = if image.late.is_empty() { None } else { Some(shell.userfault()?) };
        let mapped = Instant::now();
        let filling = {
            let (image, objects, host_pid) = (image.clone(), self.objects.clone(), hall.host_pid);
            node.runtime.blocking_task(async move {
                let mut sink = Sink::new(host_pid, &image.mappings, &objects);
                let staged = pages.stage(|at, content| sink.put(at, content)).await;
                staged.map(|bytes| (bytes, pages)).map_err(not_staged)
            })
        };
        let filling = async { filling.await.unwrap_or(Err(Refusal::Ended)) };
        let furnishing = self.furnish(&shell, rebuilt?);
        // In this order: the shell works meanwhile, and no page comes without room.
        let room = async { node.hold_room(lacking) };
        let (Furnished { table, relays, late, locks }, room, (bytes, pages)) =
            tokio::try_join!(biased; furnishing, room, filling)?;
        let (own, are_alike) = (shell.capabilities, image.all_rights().count() == 1);
        let filled = Instant::now();
        let pid = image.threads.first().map_or(Pid::INIT, |first| first.tid);
        let (paging, serve) = match fault {
            Some(fault) => Some(postcopy::page_in(&node, pid, pages, fault, &image.late)?),
            None => {
                pages.finish();
                None
            }
        }
        .unzip();
        let mut closing = Batch::default();
        if are_alike {
            restore::open_up(&mut closing, &image);
        }
        let left = Late::after(&late, hall.host_pid).map_err(|e| host(e, "reading epoll sets"))?;
        restore::late_descriptors(&mut closing, hall.host_pid, &left);
        protections::set(&mut closing, &image);
        let nearly = self.nearly.take().filter(|_| self.is_nearly_ready());
        let vdso = kernel_pages::vdso_at(node.kernel, &image.kernel, &shell.areas);
        let resuming = self.resume_threads(&hall, closing, (!are_alike).then_some(own), vdso);
        let meanwhile = async {
            nearly.into_iter().for_each(|announce| announce());
            let serving = async { Some(serve?.await) };
            let (exe, served) = tokio::join!(exe, serving);
            served.transpose().map(|_| exe)
        };
        let (members, exe) = tokio::try_join!(biased; resuming, meanwhile)?;
        self.give_pending(&hall, &members).await?;
        tracing::debug!(
            pid = %members[0].tid, %from, bytes, shell = ?(spawned - started),
            map = ?(mapped - spawned),
            pages = ?(filled - mapped), threads = ?filled.elapsed(), "a process is prepared"
        );
        let exe = match exe {
            None if from != node.id => node.copy_program(from, pid, false).await,
            exe => exe,
        };
        let exe_path = image.exe_path.clone();
        let wish = PlaceWish::of_flags(image.place).unwrap_or_default();
        Ok(Arrival {
            node,
            shell,
            pid,
            members,
            exe_path,
            exe,
            wish,
            settled: Settled::arrived(image.moves, image.is_pinned),
            ipc: IpcUse::of_segments(&image.segments),
            placed: image.reason.as_str().into(),
            table,
            relays,
            bytes: bytes_ahead + bytes,
            paging: paging.unwrap_or_default(),
            locks,
            room,
            objects: self.objects,
            image,
            is_bound: false,
        })
    }

    /// Gives the shell the descriptors, locks, surroundings and, if all threads have the same, the rights of the process.
    async fn furnish(
        &mut self,
        shell: &Shell,
        rebuilt: (Rebuilt, Option<Written>),
    ) -> Result<Furnished, Refusal> {
        let (Rebuilt { mut descriptors, numbers, mut opens, table, relays, late }, written) =
            rebuilt;
        let (node, image, hall) = (self.node.clone(), self.image.clone(), &shell.hall);
        let remote = table.descriptors();
        (self.particulars.remote_fds, self.high_fds) =
            (bits(&remote), high_bits(&remote).map_or(Vec::new(), Vec::from));
        self.particulars.flags = if table.has_connections() { HAS_CONNECTIONS } else { 0 }
            | if node.keeps_baseline(&image.processor) { KEEPS_BASELINE } else { 0 };
        // What is restored has left none behind, and gets numbers that its image does not list.
        let wrapped = if self.given.is_some() {
            Ok(Vec::new())
        } else {
            handles::wrap(&mut descriptors, &numbers)
        };
        let wrapped = wrapped.map_err(|errno| host(errno, "sending handles"))?;
        hall.offer_descriptors(descriptors.into_iter().zip(numbers).collect());
        hall.lend_descriptors(written.as_ref().map(Written::lend).unwrap_or_default());
        let own = shell.capabilities;
        bookmarks::turn_to(&image.bookmarks, hall.host_pid, &mut opens);
        let (mut batch, mut opened) = restore::descriptors(&opens);
        handles::receive(&mut batch, &wrapped, &image.descriptors);
        restore::layout_of(&mut batch, &image.memory);
        restore::late_descriptors(&mut batch, hall.host_pid, &late);
        restore::memory_locks(&mut batch, &image);
        let mut locks = None;
        if !image.locks.is_empty() {
            let outcomes = self.run_batch(hall, std::mem::take(&mut batch)).await?;
            restore::check_opened(&std::mem::take(&mut opened), &outcomes)?;
            locks = self.take_locks(hall).await?;
        }
        restore::surroundings(&mut batch, &image);
        // Threads begin with the rights of the first one, which therefore keeps the shell's for now if theirs differ.
        let are_alike = image.all_rights().count() == 1;
        if are_alike {
            restore::rights(&mut batch, &image.identity.rights, own);
            sigio::set(&mut batch, node.id, hall.host_pid, &image);
        }
        let clock = clocks::read(batch.room(1, 16));
        let outcomes = self.run_batch(hall, batch).await?;
        if let Some(written) = written {
            written.close().await;
        }
        restore::check_opened(&opened, &outcomes)?;
        restore::check_directories(&node, hall.host_pid, &image)?;
        if are_alike {
            compare_capabilities(hall.host_pid, &image.identity.rights)?;
        }
        restore::files_about(hall.host_pid, &image.identity);
        self.await_clock(outcomes.last().map_or(0, |last| clocks::nanos(last.words(clock))))
            .await?;
        Ok(Furnished { table, relays, late, locks })
    }

    /// What an image names is looked at first, and opened with the rights of who restores it.
    async fn limit_to_asker(&mut self, hall: &Hall) -> Result<(), Refusal> {
        let Some(given) = self.given.clone() else { return Ok(()) };
        let asker = given.asker.clone();
        let whole = Facts::of(hall.host_pid)?.capabilities[3];
        rights::check_bounding(&asker, &self.image, whole)?;
        let (image, host_pid) = (ResidentImage::clone(&self.image), hall.host_pid);
        let looked = self
            .node
            .runtime
            .spawn_blocking(move || dump::check_files(host_pid, &given.description.files, image));
        self.image = Arc::new(looked.await.unwrap_or(Err(Refusal::Ended))?);
        match asker.is_root() {
            true => Ok(()),
            false => self.run(hall, FIRST, &restore::access_of(&asker)).await.map(drop),
        }
    }

    async fn run(
        &self,
        hall: &Hall,
        owner: u32,
        script: &Script,
    ) -> Result<Option<Outcome>, Refusal> {
        if script.is_empty() {
            return Ok(None);
        }
        self.node.run_script(hall, owner, script, &self.particulars).await.map(Some)
    }

    async fn run_batch(&self, hall: &Hall, batch: Batch) -> Result<Vec<Outcome>, Refusal> {
        let mut outcomes = Vec::new();
        for script in &batch.0 {
            outcomes.extend(self.run(hall, FIRST, script).await?);
        }
        Ok(outcomes)
    }

    /// Has the shell map what the image has; `laid`: what it has mapped already.
    async fn map_memory(
        &self,
        shell: &Shell,
        laid: Option<Vec<Mapping>>,
        has_huge_pages: bool,
    ) -> Result<(), Refusal> {
        let image = &self.image;
        let mut batch = Batch::default();
        let there = laid.as_deref().unwrap_or_default();
        let kept = kept(there, &image.mappings);
        let new = not_kept(&image.mappings, &kept);
        let new: Vec<&Mapping> = new.iter().collect();
        let Shell { hall, areas, .. } = shell;
        if laid.is_none() {
            restore::clear(&mut batch, self.node.kernel, &image.kernel, areas);
        }
        restore::unmap(&mut batch, not_kept(there, &kept).iter());
        let shared = restore::Shared::of(image, |object| self.objects.segment(object));
        let mut opened = Vec::new();
        for (number, &(offered, is_writable)) in (1..).zip(&shared.files) {
            opened.push((self.open_to_map(offered, is_writable).await?, vec![number]));
        }
        hall.offer_descriptors(opened);
        restore::map(&mut batch, &new, areas, &shared)?;
        let wants_huge_pages = image.late.is_empty() && image.held_bytes >= HUGE_PAGE_BYTES;
        if has_huge_pages != wants_huge_pages {
            restore::huge_pages(batch.room(1, 0), wants_huge_pages);
        }
        self.run_batch(hall, batch).await?;
        mappings::check_mapped(&self.node, hall.host_pid, &new)?;
        let spread = self.objects.spread_in(&image.mappings);
        self.node.serve_memory((hall, FIRST), spread).await
    }

    async fn open_to_map(&self, offered: Offered, is_writable: bool) -> Result<OwnedFd, Refusal> {
        match offered {
            Offered::Object(object) => {
                self.objects.open(object, is_writable).map_err(|e| host(e, "opening shared memory"))
            }
            // It would be opened with this daemon's rights, and an image gives none.
            Offered::Nameless(_) if self.given.is_some() => Err(Refusal::Protocol),
            Offered::Nameless(inode) => {
                let access = if is_writable { OFlags::RDWR } else { OFlags::RDONLY };
                let opened = self.node.open_by_number(inode, access).await;
                opened.map_err(|errno| host(errno, "opening a mapped file without a name"))
            }
        }
    }

    async fn rebuild(&self, host_pid: u32) -> Result<(Rebuilt, Option<Written>), Refusal> {
        let node = &self.node;
        self.objects.files.open_for(node, &self.image.descriptors, host_pid).await?;
        let id = |id: u32| node.ids_base.checked_add(id).ok_or(Refusal::Protocol);
        let rights = &self.image.identity.rights;
        let owner = Owner { uid: id(rights.uids[1])?, gid: id(rights.gids[1])? };
        let undrained = self.image.undrained.clone();
        if undrained.len() > UNDRAINED_MAX {
            return Err(Refusal::Protocol);
        }
        let rebuilt = node.rebuild(owner, &self.image.descriptors, Some(&self.objects));
        let mut rebuilt = rebuilt.map_err(|errno| host(errno, "rebuilding descriptors"))?;
        thread_files::defer(&mut rebuilt.opens);
        rebuilt.table.must_drain(&node.homes, node.id, undrained);
        if let Some(given) = &self.given {
            given
                .add_to(&mut rebuilt)
                .map_err(|errno| host(errno, "giving it standard streams"))?;
            // What an image names is opened with the rights of who restores it.
            return Ok((rebuilt, None));
        }
        locked_files::open(node, &self.image.locked_files, &mut rebuilt).await?;
        let written = Written::open(host_pid, &mut rebuilt.opens).await;
        Ok((rebuilt, written))
    }

    /// Locks what the process has locked: first in the fabric, then at this node's kernel.
    async fn take_locks(&self, hall: &Hall) -> Result<Option<Box<dyn LocksComing>>, Refusal> {
        let locks = &self.image.locks;
        let Some(first) = locks.first() else { return Ok(None) };
        let pid = self.image.threads.first().map_or(Pid::INIT, |first| first.tid);
        let (sender, answer) = oneshot::channel();
        let asked = LocksAnswer(sender);
        self.node.extension.handle_locks_coming(pid, hall.host_pid, locks.clone(), asked);
        let coming = answer.await.unwrap_or(Err(first.fd));
        let mut coming = coming.map_err(|fd| Refusal::Descriptor {
            fd,
            what: Refusal::text("a file that is locked by others there"),
        })?;
        self.run_batch(hall, restore::locks(locks)).await?;
        coming.are_set();
        Ok(Some(coming))
    }

    /// No clock of the process may go back.
    async fn await_clock(&self, now_ns: u64) -> Result<(), Refusal> {
        // Nothing but time brings a clock forward.
        let wait = match self.given {
            None => clocks::wait_until(self.image.monotonic_ns, now_ns)?,
            Some(_) => clocks::wait_since(self.image.monotonic_ns, now_ns)?,
        };
        // Even to wait for nothing takes a millisecond.
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    /// Has threads that still have `own`, the capabilities of the shell, take their rights: the first one and these, each with its host
    /// number.
    async fn take_rights(
        &self,
        hall: &Hall,
        further: &[(&ThreadImage, u32)],
        own: u64,
    ) -> Result<(), Refusal> {
        let firsts = &self.image.identity.rights;
        let further = further.iter().map(|&(thread, host_tid)| {
            (thread.tid.get(), host_tid, thread.rights.as_ref().unwrap_or(firsts))
        });
        let all: Vec<_> = further.chain([(FIRST, hall.host_pid, firsts)]).collect();
        for (owner, host_tid, rights) in all {
            let mut batch = Batch::default();
            restore::rights(&mut batch, rights, own);
            for script in &batch.0 {
                self.run(hall, owner, script).await?;
            }
            compare_capabilities(host_tid, rights)?;
        }
        let mut batch = Batch::default();
        sigio::set(&mut batch, self.node.id, hall.host_pid, &self.image);
        restore::open_up(&mut batch, &self.image);
        self.run_batch(hall, batch).await.map(drop)
    }
}
