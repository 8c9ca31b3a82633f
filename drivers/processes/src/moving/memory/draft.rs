//! What a process's next node makes ready while the process still runs: its memory, with the pages of files that it has
//! changed, and all others if they are [few](pages::is_little) or [tracked](super::dirty_tracking). Once it stands still, only what is different is made anew.
//!
//! ```text
//! source: Node::foretell --- DraftImage ---> target: Node::lay: a shell with that memory, for each process of a move
//!         freeze, image  --- Package ------>         Node::take_laid, Arrival::prepare
//! ```
//! Invariant: the source knows what the target has. Without its word that all of a draft is there, there is no draft.

use super::alike::{self, Runs};
use super::dirty_tracking::{Copied, NotCopied, Pages, Tracked, held_by, outside};
use super::kernel_pages;
use super::mappings::{self, Foreseen, Known};
use super::pages::{self, Sink, is_shims};
use super::smaps::Area;
use crate::host::{Status, held_bytes, proc_errno, proc_text};
use crate::moving::Made;
use crate::moving::pager::{Content, PageSource};
use crate::moving::parked::script::{Particulars, Script, host};
use crate::moving::process::restore::{self, Batch};
use crate::moving::process::shell::{FIRST, READY_LIFETIME, Shell};
use crate::node::{Node, lock};
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::page_scan::PageScan;
use dunix_linux::private_memory::PrivateMemory;
use dunix_migration::Rounds;
use dunix_wire::Topic;
use dunix_wire::processes::resident::{
    Backing, DRAFT_BYTES_MAX, DraftImage, DraftPages, KernelPages, MAPPING_GROWS_DOWN,
    MAPPING_HUGE_PAGES, MAPPING_LOCKED, MAPPING_WIPE_ON_FORK, Mapping, Privileges,
};
use dunix_wire::processes::{Asker, MoveId, MoveWish, ProcessesAnswer, ProcessesCall, Refusal};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Longest wait for the target to make ready, for each process of a move and up to [`COPY_READY_WAIT`]; that only shortens the time that the process stands still.
pub(crate) const READY_WAIT: Duration = Duration::from_millis(200);
/// The same if memory is to be copied into the draft, without which the process may stand still for all of it; and how often that is tried:
/// what is read of a process that changes its mappings need not fit together.
const COPY_READY_WAIT: Duration = Duration::from_secs(1);
const TRIES_MAX: usize = 3;
/// Most processes that a node makes ready for without having them.
const LAID_MAX: usize = 64;
const PAGE: usize = 4096;
/// Bytes that are compared at a time.
const PIECE_BYTES: usize = 64 << 10;

/// What the target of a move has of a process that runs here.
pub(crate) struct Draft {
    /// What it had mapped, by address.
    known: Vec<Known>,
    pub(crate) image: DraftImage,
    /// Its own memory has been copied, too: no pages can follow it then.
    pub(crate) tracked: Option<Tracked>,
    /// Its process's rights, if the draft is to be compared with others, and whoever has those could have read its pages.
    open_to: Option<Asker>,
}

impl Draft {
    /// Describes a running process. Blocks on the tree.
    fn of(node: &Node, host_pid: u32, role: &Role) -> Result<Draft, Errno> {
        let foreseen = mappings::foresee(node, host_pid)?;
        let rights = || match role {
            Role::Alone => None,
            _ => node.asker(host_pid).ok().filter(|its| node.check_access(its, host_pid).is_ok()),
        };
        // It runs, and may get or give up privileges meanwhile.
        let before = rights();
        let draft = Draft::with(node, host_pid, foreseen)?;
        Ok(Draft { open_to: before.filter(|_| rights() == before), ..draft })
    }

    /// The same with these of its mappings.
    pub(super) fn with(node: &Node, host_pid: u32, foreseen: Foreseen) -> Result<Draft, Errno> {
        let Foreseen { known, kernel, looks } = foreseen;
        let status = proc_text(host_pid, "status").map_err(|error| proc_errno(&error))?;
        let PageSource { mut needed, rest, .. } = pages::source_of(host_pid, looks.iter(), false)?;
        if pages::is_little(held_bytes(&status).0, &rest) {
            let scan = PageScan::of(host_pid)?;
            rest.into_iter().try_for_each(|range| scan.own_pages(range, &mut needed))?;
            needed.sort_unstable_by_key(|run| run.start);
        }
        let (memory, mut room) = (PrivateMemory::of(host_pid)?, DRAFT_BYTES_MAX);
        let mut pages = Vec::new();
        for run in needed {
            let mut bytes = vec![0; bytes_of(&run).min(room)];
            // What cannot be read now may be when it stands still.
            if memory.read(run.start, &mut bytes).is_ok() && !bytes.is_empty() {
                room -= bytes.len();
                pages.push(DraftPages { address: run.start, bytes });
            }
        }
        let kernel = KernelPages { of: node.kernel, are_entered: false, ranges: kernel };
        let mappings = known.iter().filter_map(|known| known.mapping.clone()).collect();
        let Status { uids, gids, permitted, .. } = Status::parse(&status, node.ids_base);
        let (shim, privileges) = (node.shim_fingerprint(), Privileges { uids, gids, permitted });
        let image = DraftImage { shim, kernel, privileges, mappings, pages };
        Ok(Draft { known, image, tracked: None, open_to: None })
    }

    /// What is known of a mapping that is shown as it was.
    pub(super) fn known(&self, area: &Area) -> Option<&Known> {
        let at = self.known.binary_search_by_key(&area.start, |known| known.area.start).ok()?;
        self.known.get(at).filter(|known| area.is_still(&known.area))
    }

    /// The flags of memory that has grown or shrunk since, by what most of it was. Nobody has marked it.
    pub(crate) fn flags_of(&self, now: &Mapping) -> Option<u32> {
        let before = self.image.mappings.iter().filter(|then| is_plain(then) && is_plain(now));
        let shared =
            |then: &Mapping| then.end.min(now.end).saturating_sub(then.start.max(now.start));
        before
            .max_by_key(|then| shared(then))
            .filter(|then| 2 * shared(then) > now.end - now.start)
            .map(|then| then.flags)
    }

    /// Looks which of the target's pages the frozen process still has as they are there. Those of the shim are not among them: it
    /// still writes there.
    pub(crate) fn compare(&self, host_pid: u32) -> Compared {
        let memory = PrivateMemory::of(host_pid);
        let read = |at, into: &mut [u8]| memory.as_ref().is_ok_and(|it| it.read(at, into).is_ok());
        self.compare_some(|address| !is_shims(address), read)
    }

    /// `read` says whether it could.
    fn compare_some(
        &self,
        is_asked: impl Fn(u64) -> bool,
        read: impl Fn(u64, &mut [u8]) -> bool,
    ) -> Compared {
        let mut compared = Compared::default();
        let mut buffer = vec![0; PIECE_BYTES];
        for DraftPages { address, bytes } in self.image.pages.iter().filter(|p| is_asked(p.address))
        {
            compared.all.push(*address..*address + bytes.len() as u64);
            for (before, at) in bytes.chunks(PIECE_BYTES).zip((*address..).step_by(PIECE_BYTES)) {
                let now = &mut buffer[..before.len()];
                let is_read = read(at, now);
                let pages = before.chunks(PAGE).zip(now.chunks(PAGE)).zip((at..).step_by(PAGE));
                let changed = pages.filter(|((before, now), _)| !is_read || before != now);
                compared.changed.extend(changed.map(|(_, at)| at..at + PAGE as u64));
            }
        }
        compared
    }

    /// What the target [keeps](kept) of it for a process with these mappings. `None`: that has begun another program since, and nothing of this is of use.
    pub(crate) fn kept_by(&self, mappings: &[Mapping], kernel: &[(u64, u64)]) -> Option<Pages> {
        (self.image.kernel.ranges == kernel).then(|| kept(&self.image.mappings, mappings))
    }

    /// Leaves out of what the frozen process needs to run what the target [keeps](Draft::kept_by), unless that has changed.
    pub(crate) fn complete(&self, kept: &Pages, compared: Compared, source: &mut PageSource) {
        let memory = GuestMemory::of(source.process);
        let of_shim = self.compare_some(is_shims, |at, into| memory.read(at, into).is_ok());
        let kept = |pages: Pages| kept.intersection(&pages).collect::<Vec<_>>();
        let there = kept(compared.all.into_iter().chain(of_shim.all).collect());
        let needed = std::mem::take(&mut source.needed).into_iter();
        let needed = needed.flat_map(|range| without(range, &there));
        let Copied { sent, unchanged } = compared.copied;
        let changed = compared.changed.into_iter().chain(of_shim.changed);
        let changed = kept(changed.chain(outside(sent.iter(), &unchanged)).collect());
        source.needed = needed.chain(changed).collect();
        source.laid = there;
        source.rest = outside(&source.rest, &kept(unchanged).into_iter().collect());
    }
}

/// What a draft is to the others of its move, with which it may have pages [alike].
#[derive(Clone)]
enum Role {
    Alone,
    Model,
    /// Of the model of that process.
    Follower(Pid, Arc<Draft>),
}

/// Which of a draft's pages have changed.
#[derive(Default)]
pub(crate) struct Compared {
    /// Those that were compared.
    all: Vec<Range<u64>>,
    changed: Vec<Range<u64>>,
    /// Those that were tracked instead.
    pub(crate) copied: Copied,
}

pub(super) fn bytes_of(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

/// Whether a mapping is memory of no file, and nothing special.
pub(super) fn is_plain(mapping: &Mapping) -> bool {
    let special = MAPPING_GROWS_DOWN | MAPPING_LOCKED | MAPPING_WIPE_ON_FORK | MAPPING_HUGE_PAGES;
    mapping.backing == Backing::Anonymous
        && mapping.flags & special == 0
        && !is_shims(mapping.start)
}

/// What the target keeps of a draft's mappings, with their pages, when the process has others by now: those that are the same, and of
/// plain memory that has grown or shrunk, what was there before. Both are in their order.
pub(crate) fn kept(before: &[Mapping], after: &[Mapping]) -> Pages {
    let of_one = |now: &Mapping| {
        let first = before.partition_point(|then| then.end <= now.start);
        let there = before[first..].iter().take_while(|then| then.start < now.end);
        let is_like = |then: &&Mapping| {
            let is_same_kind = (then.protection, then.flags) == (now.protection, now.flags);
            // That is never unmapped, so its pages stay whatever its flags are by now.
            let is_shim = then.backing == Backing::Shim && now.backing == Backing::Shim;
            *then == now || is_shim || is_same_kind && is_plain(then) && is_plain(now)
        };
        let parts =
            there.filter(is_like).map(|then| then.start.max(now.start)..then.end.min(now.end));
        // The kernel would not make one mapping of two that have pages.
        parts.max_by_key(|part| part.end - part.start)
    };
    after.iter().filter_map(of_one).collect()
}

/// The parts of mappings that are not [`kept`].
pub(crate) fn not_kept(mappings: &[Mapping], kept: &Pages) -> Vec<Mapping> {
    let parts = mappings.iter().flat_map(|mapping| {
        let parts = outside([&(mapping.start..mapping.end)], kept).into_iter();
        parts.map(|Range { start, end }| Mapping { start, end, ..mapping.clone() })
    });
    parts.collect()
}

/// A shell with the memory of a process that runs elsewhere.
pub(crate) struct Laid {
    pub(crate) shell: Shell,
    /// What is mapped, by address.
    pub(crate) mappings: Vec<Mapping>,
    /// Of pages that have come.
    pub(crate) bytes: u64,
    /// Slices of the process's own memory have come, too. Until then it does without huge pages.
    pub(crate) is_filled: bool,
    /// By which it was laid out.
    pub(super) draft: Arc<DraftImage>,
    /// When its node was last heard of it.
    since: Instant,
    /// How many had been killed here for want of memory when it was made for a move.
    oom_kills: Option<u64>,
}

impl Laid {
    /// A shell that has all of a draft. None of its pages count as having come for it.
    pub(super) fn new(shell: Shell, draft: Arc<DraftImage>) -> Laid {
        let mappings = draft.mappings.clone();
        let since = Instant::now();
        Laid { shell, mappings, bytes: 0, is_filled: false, draft, since, oom_kills: None }
    }

    /// All of its pages are going to be there before it runs.
    pub(super) async fn allow_huge_pages(&self, node: &Node) -> Result<(), Refusal> {
        let mut script = Script::new();
        restore::huge_pages(&mut script, true);
        node.run_script(&self.shell.hall, FIRST, &script, &Particulars::default()).await.map(drop)
    }
}

impl Node {
    /// Has the target of a move make ready what it can while the processes run on here; what it has then.
    pub(crate) async fn foretell_all(
        self: &Arc<Node>,
        id: MoveId,
        pids: &[Pid],
        (to, wish): (NodeId, MoveWish),
    ) -> BTreeMap<Pid, Arc<Draft>> {
        let mut foretelling = JoinSet::new();
        // They share the target's processors, and what is late is made a second time while all stand still.
        let within = pids.iter().map(|_| READY_WAIT).sum::<Duration>().min(COPY_READY_WAIT);
        let (model, others) = self.send_model((id, to), pids, wish, within).await;
        let role = model.clone().map_or(Role::Alone, |(pid, draft)| Role::Follower(pid, draft));
        for &pid in others {
            let (node, role) = (self.clone(), role.clone());
            let foretold = async move {
                Some((pid, Arc::new(node.foretell(id, pid, (to, wish), within, role).await?)))
            };
            foretelling.spawn_on(foretold, &self.runtime);
        }
        let mut drafts = BTreeMap::from_iter(model);
        while let Some(foretold) = foretelling.join_next().await {
            drafts.extend(foretold.ok().flatten());
        }
        drafts
    }

    /// Sends the draft of the first of several, unless its memory is to be copied ahead: a model is sent once, and stays as it is. Also returns who is left.
    async fn send_model<'a>(
        self: &Arc<Node>,
        way: (MoveId, NodeId),
        pids: &'a [Pid],
        wish: MoveWish,
        within: Duration,
    ) -> (Option<(Pid, Arc<Draft>)>, &'a [Pid]) {
        if let Some((&pid, others)) = pids.split_first()
            && !others.is_empty()
            && let Some(host_pid) = self.look(|state| state.host_pid(pid))
            && held_by(host_pid).is_some_and(|held| Rounds::of(held, wish).is_none())
        {
            let draft = self.send_draft(way, (pid, host_pid), within, Role::Model).await;
            return (draft.map(|draft| (pid, Arc::new(draft))), others);
        }
        (None, pids)
    }

    async fn foretell(
        self: &Arc<Node>,
        id: MoveId,
        pid: Pid,
        (to, wish): (NodeId, MoveWish),
        within: Duration,
        role: Role,
    ) -> Option<Draft> {
        let whom = (pid, self.look(|state| state.host_pid(pid))?);
        let Some(rounds) = Rounds::of(held_by(whom.1)?, wish) else {
            return self.send_draft((id, to), whom, within, role).await;
        };
        let mut tries = 0..TRIES_MAX;
        let draft = loop {
            tries.next()?;
            if let Some(draft) = self.send_draft((id, to), whom, COPY_READY_WAIT, Role::Alone).await
            {
                break draft;
            }
        };
        match self.copy_ahead((id, to), whom, &draft.image.mappings, rounds).await {
            Ok(tracked) => Some(Draft { tracked: Some(tracked), ..draft }),
            Err(NotCopied::NotBegun) => Some(draft),
            Err(NotCopied::GivenUp) => self.send_draft((id, to), whom, within, Role::Alone).await,
        }
    }

    async fn send_draft(
        self: &Arc<Node>,
        (id, to): (MoveId, NodeId),
        (pid, host_pid): (Pid, u32),
        within: Duration,
        role: Role,
    ) -> Option<Draft> {
        let mesh = self.mesh.as_ref()?;
        let (node, its) = (self.clone(), role.clone());
        let described = self.runtime.spawn_blocking(move || Draft::of(&node, host_pid, &its));
        let Draft { known, mut image, tracked, open_to } = described.await.ok()?.ok()?;
        let (all, alike) = match role {
            // How much travels tells each of the other's bytes.
            Role::Follower(of, model) if open_to.is_some() && open_to == model.open_to => {
                let (own, runs) = alike::part(&image.pages, &model.image.pages);
                (Some(std::mem::replace(&mut image.pages, own)), Some((of, runs)))
            }
            _ => (None, None),
        };
        let expect = ProcessesCall::Expect { id, pid, draft: image, alike };
        let body = dunix_wire::encode(&expect);
        // Taken back, which spares a copy of its pages.
        let ProcessesCall::Expect { draft: mut image, .. } = expect else { return None };
        if let Some(all) = all {
            image.pages = all;
        }
        // What is wrong with the node shows when the process is to come.
        let answer = mesh.call(to, Topic::Processes, body, within).await.ok()?;
        let is_laid = dunix_wire::decode(&answer) == Ok(ProcessesAnswer::Ready { is_laid: true });
        is_laid.then_some(Draft { known, image, tracked, open_to })
    }

    /// Lays a shell's memory out for a process that may come. A source that has not been answered in time sends another draft: only the one
    /// counts for which this was called last, whichever is ready first.
    ///
    /// # Errors
    /// Why it cannot be there.
    pub(crate) fn lay(
        self: &Arc<Node>,
        from: NodeId,
        whose: (MoveId, Pid),
        draft: DraftImage,
        alike: Option<(Pid, Runs)>,
    ) -> impl Future<Output = Result<(), Refusal>> + use<> {
        let (node, ours) = (self.clone(), self.with(|state, _| state.fresh_number()));
        lock(&self.laying).insert(whose, ours);
        async move {
            let laid = node.lay_out_alike(from, whose.0, draft, alike).await;
            let mut laying = lock(&node.laying);
            if laying.get(&whose) != Some(&ours) {
                return Err(host(Errno::STALE, "keeping a draft"));
            }
            laying.remove(&whose);
            lock(&node.laid).insert(whose, laid?);
            node.give_laid_up_later();
            Ok(())
        }
    }

    /// Lays a draft out with the pages that it has [alike] with another of its move.
    async fn lay_out_alike(
        self: &Arc<Node>,
        from: NodeId,
        id: MoveId,
        mut draft: DraftImage,
        alike: Option<(Pid, Runs)>,
    ) -> Result<Laid, Refusal> {
        let bytes: u64 = draft.pages.iter().map(|pages| pages.bytes.len() as u64).sum();
        if let Some((pid, runs)) = alike {
            let model = lock(&self.laid).get(&(id, pid)).map(|laid| laid.draft.clone());
            let model = model.ok_or_else(|| host(Errno::STALE, "finding a draft's model"))?;
            draft.pages.extend(alike::copy(&model.pages, &runs).ok_or(Refusal::Protocol)?);
        }
        let (draft, oom_kills) = (Arc::new(draft), Some(self.oom_kills.count()));
        let shell = self.lay_out(from, id, draft.clone()).await?;
        Ok(Laid { bytes, oom_kills, ..Laid::new(shell, draft) })
    }

    /// Makes a shell that has all of a draft.
    pub(super) async fn lay_out(
        self: &Arc<Node>,
        from: NodeId,
        id: MoveId,
        draft: Arc<DraftImage>,
    ) -> Result<Shell, Refusal> {
        if id.source != from {
            return Err(Refusal::Protocol);
        }
        self.check_draft(&draft)?;
        if lock(&self.laid).len() >= LAID_MAX {
            return Err(Refusal::TooManyMoves);
        }
        let shell = self.make_shell(draft.privileges).await?;
        self.map_draft(&shell, &draft).await?;
        let laid = self.runtime.spawn_blocking(move || {
            let nothing = Made::default();
            let mut sink = Sink::new(shell.hall.host_pid, &draft.mappings, &nothing);
            for DraftPages { address, bytes } in &draft.pages {
                let put = sink.put(*address, Content::Bytes(bytes));
                put.map_err(|errno| host(errno, "writing pages"))?;
            }
            Ok(shell)
        });
        laid.await.unwrap_or(Err(Refusal::ShuttingDown))
    }

    /// Keeps again what was taken, unless a new draft has come meanwhile. Those of its companions are kept as long.
    pub(super) fn give_laid_back(self: &Arc<Node>, whose: (MoveId, Pid), laid: Laid) {
        let mut all = lock(&self.laid);
        all.entry(whose).or_insert(laid);
        let of_move = all.iter_mut().filter(|((id, _), _)| *id == whose.0);
        of_move.for_each(|(_, laid)| laid.since = Instant::now());
        drop(all);
        self.give_laid_up_later();
    }

    fn give_laid_up_later(self: &Arc<Node>) {
        self.give_up_later(|node| {
            node.forget_laid_if(|_, laid| laid.since.elapsed() >= READY_LIFETIME);
        });
    }

    /// What a peer says can be tried here.
    fn check_draft(&self, draft: &DraftImage) -> Result<(), Refusal> {
        restore::check_memory(&draft.mappings, &draft.kernel, 0)?;
        if !draft.mappings.iter().all(|mapping| mapping.backing.is_unshared()) {
            return Err(Refusal::Protocol);
        }
        if draft.shim != self.shim_fingerprint() {
            return Err(Refusal::BuildDiffers);
        }
        kernel_pages::check(self.kernel, &draft.kernel)
    }

    /// Has a shell map what the process has mapped, each file the one that it was.
    async fn map_draft(&self, shell: &Shell, draft: &DraftImage) -> Result<(), Refusal> {
        let mut batch = Batch::default();
        restore::clear(&mut batch, self.kernel, &draft.kernel, &shell.areas);
        let mappings: Vec<&Mapping> = draft.mappings.iter().collect();
        restore::map(&mut batch, &mappings, &shell.areas, &restore::Shared::default())?;
        restore::huge_pages(batch.room(1, 0), false);
        for script in &batch.0 {
            self.run_script(&shell.hall, FIRST, script, &Particulars::default()).await?;
        }
        mappings::check_mapped(self, shell.hall.host_pid, &mappings)
    }

    /// How many had been killed for want of memory before anything was made ready for a move.
    pub(crate) fn oom_kills_before(&self, id: MoveId) -> Option<u64> {
        let laid = lock(&self.laid);
        laid.iter().filter(|((of, _), _)| *of == id).filter_map(|(_, laid)| laid.oom_kills).min()
    }

    /// What was made ready for a process; dropped, it is no more.
    pub(crate) fn take_laid(&self, id: MoveId, pid: Pid) -> Option<Laid> {
        lock(&self.laid).remove(&(id, pid))
    }

    /// What was made ready for a move, and is not taken, is no more.
    pub(crate) fn forget_laid(&self, id: MoveId) {
        self.forget_laid_if(|of, _| of == id);
    }

    fn forget_laid_if(&self, is_meant: impl Fn(MoveId, &Laid) -> bool) {
        let mut laid = lock(&self.laid);
        let (forgotten, kept) =
            std::mem::take(&mut *laid).into_iter().partition(|(of, laid)| is_meant(of.0, laid));
        *laid = kept;
        drop(laid);
        drop::<BTreeMap<_, _>>(forgotten);
    }
}

/// The parts of a range that are in none of the others.
pub(crate) fn without(
    range: Range<u64>,
    others: &[Range<u64>],
) -> impl Iterator<Item = Range<u64>> {
    let Range { start, end } = range;
    let mut parts = if start < end { vec![range] } else { Vec::new() };
    for other in others.iter().filter(|other| other.start < end && start < other.end) {
        parts = parts
            .into_iter()
            .flat_map(|part| {
                let before = part.start..part.end.min(other.start);
                let after = part.start.max(other.end)..part.end;
                [before, after]
            })
            .filter(|part| part.start < part.end)
            .collect();
    }
    parts.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::processes::resident::MappedFile;

    fn mapping(start: u64, end: u64, protection: u8) -> Mapping {
        Mapping { key: 0, start, end, protection, flags: 0, backing: Backing::Anonymous }
    }

    fn parts(mappings: &[Mapping], kept: &Pages) -> Vec<Range<u64>> {
        not_kept(mappings, kept).iter().map(|part| part.start..part.end).collect()
    }

    #[test]
    fn of_files_only_what_is_the_same_is_kept() {
        let of = |inode, start, end| {
            let file = MappedFile { path: b"/f".to_vec(), inode: Some(inode) };
            Mapping { backing: Backing::Private { file, offset: 0 }, ..mapping(start, end, 5) }
        };
        let file = |start, end| of(7, start, end);
        let (old, new) = ([file(1, 4)], [of(8, 1, 4)]);
        assert_eq!(not_kept(&new, &kept(&old, &new)), new, "it has only the name of the other");
        let (before, after) = ([file(1, 4), file(4, 6), file(6, 9)], [file(1, 4), file(4, 7)]);
        let kept = kept(&before, &after);
        assert_eq!(parts(&before, &kept), [4..6, 6..9]);
        assert_eq!(not_kept(&after, &kept), [file(4, 7)]);
    }

    #[test]
    fn the_shim_s_data_stay_when_they_are_locked() {
        let data = |flags| [Mapping { backing: Backing::Shim, flags, ..mapping(1, 4, 3) }];
        assert!(parts(&data(0), &kept(&data(0), &data(MAPPING_LOCKED))).is_empty());
    }

    #[test]
    fn plain_memory_keeps_its_greatest_part_of_the_same_kind() {
        let before = [mapping(2, 4, 3), mapping(10, 12, 3), mapping(13, 18, 3), mapping(20, 26, 3)];
        let after = [mapping(1, 6, 3), mapping(10, 18, 3), mapping(20, 22, 1), mapping(22, 25, 3)];
        let kept = kept(&before, &after);
        assert_eq!(parts(&before, &kept), [10..12, 20..22, 25..26]);
        assert_eq!(parts(&after, &kept), [1..2, 4..6, 10..13, 20..22]);
    }
}
