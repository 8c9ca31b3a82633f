//! Drafts that serve many: children of one parent differ in few pages, so their target keeps the [draft](super::draft) of one of
//! them, with the working set, lays a [stem](Stem) out by it, and forks that before the next child is made.
//!
//! ```text
//! source: Node::pattern_for --- KeepPattern, ExtendPattern ---> target: Node::keep_pattern
//!         each child        --- Package ---------------------->         Node::laid_by, Node::lay_spare
//!         Pattern::drop     --- ForgetPattern ---------------->         Patterns::forget
//! ```
//! Invariant: a pattern that is in use never changes. Each child is compared with all of it, so it gets nothing that is only a sibling's.

use super::dirty_tracking::Pages;
use super::draft::{Draft, Laid, READY_WAIT, bytes_of, is_plain};
use super::mappings::{Foreseen, Known, foresee};
use super::smaps::{Area, EXECUTE};
use crate::moving::pager::WorkingSet;
use crate::moving::parked::script::host;
use crate::moving::process::shell::{READY_LIFETIME, Stem};
use crate::node::{Node, lock};
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_linux::Errno;
use dunix_linux::page_scan::PageScan;
use dunix_linux::private_memory::PrivateMemory;
use dunix_wire::processes::pages::WINDOW_BYTES;
use dunix_wire::processes::resident::{
    DraftImage, DraftPages, MAPPING_DROPPABLE, MAPPING_HUGE_PAGES, MAPPING_LOCKED, MAPPING_NO_FORK,
    MAPPING_WIPE_ON_FORK, Mapping,
};
use dunix_wire::processes::{
    Credentials, MoveId, ProcessesAnswer, ProcessesCall, ProcessesMessage, Refusal,
};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;

/// So many children go without a pattern; they show the working set.
const FORERUNNERS: usize = 2;
/// How long children are counted, and how long a pattern is used: their parent's memory goes on changing, and its shell holds files.
const LIFETIME: Duration = Duration::from_secs(2);
/// A working set that has grown by so many windows is worth a new pattern.
const GROWTH: usize = 4;
/// Most series that a source follows, most patterns that a target keeps, and most bytes of one. Beyond them children go without.
const SERIES_MAX: usize = 16;
const KEPT_MAX: usize = 8;
const BYTES_MAX: usize = 6 << 20;
/// Runs of pages in one message; none is longer than a window.
const RUNS_AT_ONCE: usize = 24;
/// Mappings that a stem's child would not have as they are, or not without further huge pages.
const NOT_INHERITED: u32 =
    MAPPING_LOCKED | MAPPING_NO_FORK | MAPPING_WIPE_ON_FORK | MAPPING_HUGE_PAGES;

/// What children have in common that go by one pattern.
pub(crate) struct Likeness {
    pub(crate) family: WorkingSet,
    pub(crate) areas: Arc<[Area]>,
    pub(crate) is_marked: bool,
    /// A shell gets a child's users while it still has the pattern's bytes, and what travels tells of those.
    pub(crate) users: Credentials,
}

impl Likeness {
    /// Whether one of the same family has the same mappings, however long its heap is.
    fn fits(&self, other: &Likeness) -> bool {
        let is_heap = |area: &Area| area.name == b"[heap]";
        let mut pairs = self.areas.iter().zip(other.areas.iter());
        (self.is_marked, self.areas.len()) == (other.is_marked, other.areas.len())
            && pairs.all(|(one, other)| one.is_still(other) || is_heap(one) && is_heap(other))
    }
}

/// A draft that another node keeps, until this is dropped.
pub(crate) struct Pattern {
    node: Arc<Node>,
    to: NodeId,
    /// The move of the child of which it was taken.
    pub(crate) id: MoveId,
    pub(crate) draft: Arc<Draft>,
    /// How many the working set had.
    windows: usize,
}

impl Drop for Pattern {
    fn drop(&mut self) {
        self.node.tell(self.to, &ProcessesMessage::ForgetPattern(self.id));
    }
}

/// Children that are alike, and go to one node.
struct Series {
    /// The move of the first, or of the one that its pattern is of.
    id: MoveId,
    to: NodeId,
    likeness: Likeness,
    children: usize,
    pattern: Option<Arc<Pattern>>,
}

/// What a child is to its series.
enum Role {
    First,
    /// The pattern is to be taken of it.
    Model,
    Follower(Option<Arc<Pattern>>),
}

/// A shell that is being forked, or has been. Dropped, it ends when that is done.
type Laying = JoinHandle<Result<Laid, Refusal>>;

struct Kept {
    draft: Arc<DraftImage>,
    stem: Arc<Stem>,
    spare: Option<Laying>,
}

/// Those of a node, as a source and as a target.
#[derive(Default)]
pub(crate) struct Patterns {
    series: Mutex<Vec<Series>>,
    kept: Mutex<BTreeMap<(NodeId, MoveId), Kept>>,
}

impl Patterns {
    /// Counts a child whose working set has so many `windows`. Unless it follows, the series has its `id` from now on.
    fn enter(&self, (id, to): (MoveId, NodeId), likeness: Likeness, windows: usize) -> Role {
        let mut all = lock(&self.series);
        let is_its = |it: &Series| {
            it.to == to
                && it.likeness.family.is(&likeness.family)
                && it.likeness.users == likeness.users
        };
        all.retain(|it| !is_its(it) || it.likeness.fits(&likeness));
        let Some(at) = all.iter().position(is_its) else {
            if all.len() >= SERIES_MAX {
                return Role::Follower(None);
            }
            all.push(Series { id, to, likeness, children: 1, pattern: None });
            return Role::First;
        };
        let series = &mut all[at];
        series.children += 1;
        let is_outgrown = series.pattern.take_if(|it| windows >= it.windows + GROWTH).is_some();
        if is_outgrown || series.children == FORERUNNERS + 1 {
            series.id = id;
            return Role::Model;
        }
        Role::Follower(series.pattern.clone())
    }

    /// The next child begins a new one.
    pub(crate) fn end_series(&self, id: MoveId) {
        lock(&self.series).retain(|series| series.id != id);
    }

    /// Adds to a pattern that is kept here; tells whether it has.
    pub(crate) fn add_pages(&self, from: NodeId, id: MoveId, pages: Vec<DraftPages>) -> bool {
        let mut all = lock(&self.kept);
        let draft = all.get_mut(&(from, id)).and_then(|kept| Arc::get_mut(&mut kept.draft));
        let Some(draft) = draft else { return false };
        let sizes =
            draft.pages.iter().chain(&pages).map(|run| size_of::<DraftPages>() + run.bytes.len());
        let has_room = sizes.sum::<usize>() <= BYTES_MAX;
        if has_room {
            draft.pages.extend(pages);
        }
        has_room
    }

    /// It is kept here no more.
    pub(crate) fn forget(&self, from: NodeId, id: MoveId) {
        let forgotten = lock(&self.kept).remove(&(from, id));
        drop(forgotten);
    }
}

impl Node {
    /// The pattern by which a frozen child goes, if its target has one or is to get one now.
    pub(crate) async fn pattern_for(
        self: &Arc<Node>,
        (id, to): (MoveId, NodeId),
        host_pid: u32,
        likeness: Likeness,
    ) -> Option<Arc<Pattern>> {
        let windows = likeness.family.windows();
        let is_model = match self.patterns.enter((id, to), likeness, windows.len()) {
            Role::Follower(pattern) => return pattern,
            Role::First => false,
            Role::Model => true,
        };
        let node = self.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            node.patterns.end_series(id);
        });
        if !is_model {
            return None;
        }
        let sending = self.send_pattern((id, to), host_pid, windows);
        let pattern = Arc::new(tokio::time::timeout(READY_WAIT, sending).await.ok()??);
        if let Some(series) = lock(&self.patterns.series).iter_mut().find(|it| it.id == id) {
            series.pattern = Some(pattern.clone());
        }
        Some(pattern)
    }

    async fn send_pattern(
        self: &Arc<Node>,
        (id, to): (MoveId, NodeId),
        host_pid: u32,
        windows: Vec<u64>,
    ) -> Option<Pattern> {
        let node = self.clone();
        let described = self.runtime.spawn_blocking(move || {
            let foreseen = for_siblings(foresee(&node, host_pid).ok()?);
            let mut draft = Draft::with(&node, host_pid, foreseen).ok()?;
            let mut calls = vec![ProcessesCall::KeepPattern { id, draft: draft.image.clone() }];
            let pages = pages_in(host_pid, &draft.image.mappings, &windows).ok()?;
            for part in pages.chunks(RUNS_AT_ONCE) {
                calls.push(ProcessesCall::ExtendPattern { id, pages: part.to_vec() });
            }
            draft.image.pages.extend(pages);
            Some((Pattern { node, to, id, draft: Arc::new(draft), windows: windows.len() }, calls))
        });
        let (pattern, calls) = described.await.ok()??;
        for call in calls {
            if self.ask_peer(to, &call).await != Ok(ProcessesAnswer::Is(true)) {
                return None;
            }
        }
        Some(pattern)
    }

    /// Keeps a peer's pattern, for [`READY_LIFETIME`] at most; tells whether it does. It is checked whenever it is laid out.
    pub(crate) fn keep_pattern(
        self: &Arc<Node>,
        from: NodeId,
        id: MoveId,
        draft: DraftImage,
    ) -> bool {
        let mut all = lock(&self.patterns.kept);
        if all.len() >= KEPT_MAX || all.contains_key(&(from, id)) {
            return false;
        }
        all.insert((from, id), Kept { draft: Arc::new(draft), stem: Arc::default(), spare: None });
        self.give_up_later(move |node| node.patterns.forget(from, id));
        true
    }

    /// A shell with the memory of a pattern: the spare one, or a new one.
    pub(crate) async fn laid_by(
        self: &Arc<Node>,
        from: NodeId,
        id: MoveId,
    ) -> Result<Laid, Refusal> {
        let gone = || host(Errno::STALE, "finding its pattern");
        let take =
            |kept: &mut Kept| kept.spare.take().unwrap_or_else(|| self.fork_kept(from, id, kept));
        let laying = lock(&self.patterns.kept).get_mut(&(from, id)).map(take).ok_or_else(gone)?;
        if let Ok(Ok(laid)) = laying.await
            && has_all(laid.shell.hall.host_pid, &laid.draft)
        {
            return Ok(laid);
        }
        // Its stem may lack the same.
        let anew = |kept: &mut Kept| {
            (kept.stem, kept.spare) = (Arc::default(), None);
            self.fork_kept(from, id, kept)
        };
        let laying = lock(&self.patterns.kept).get_mut(&(from, id)).map(anew).ok_or_else(gone)?;
        laying.await.map_err(|_| Refusal::ShuttingDown)?
    }

    /// Has a shell ready for the next child of a pattern.
    pub(crate) fn lay_spare(self: &Arc<Node>, from: NodeId, id: MoveId) {
        if let Some(kept) = lock(&self.patterns.kept).get_mut(&(from, id))
            && kept.spare.is_none()
        {
            kept.spare = Some(self.fork_kept(from, id, kept));
        }
    }

    fn fork_kept(self: &Arc<Node>, from: NodeId, id: MoveId, kept: &Kept) -> Laying {
        let (node, stem, draft) = (self.clone(), kept.stem.clone(), kept.draft.clone());
        self.runtime.spawn(async move {
            let forking = stem.fork(&node, node.lay_out(from, id, draft.clone()));
            let shell = tokio::time::timeout(READY_LIFETIME, forking).await;
            Ok(Laid::new(shell.unwrap_or(Err(Refusal::TooSlow))?, draft))
        })
    }
}

/// Leaves of a child's mappings those that a shell may hold for nobody: usual memory, and programs and libraries of the tree. Other files
/// are rewritten and leased, and volumes unmounted: each child maps them anew.
fn for_siblings(mut foreseen: Foreseen) -> Foreseen {
    let Foreseen { known, looks, .. } = &mut foreseen;
    // The right to make that writable is not for a sibling to inherit.
    known.retain(|Known { area, .. }| !area.is_shared || area.is_writable() || !area.has(b"mw"));
    let executed = known.iter().filter(|it| it.area.protection & EXECUTE != 0);
    let code: BTreeSet<u64> = executed.map(|it| it.area.inode).collect();
    let is_lasting = |inode: u64| code.contains(&inode) && Ino(inode).volume() == VolumeId::TREE;
    let may_stay = |mapping: &Mapping| {
        mapping.flags & NOT_INHERITED == 0
            && mapping.backing.file().is_none_or(|file| file.inode.is_some_and(is_lasting))
    };
    let left_out = known.iter_mut().filter_map(|it| it.mapping.take_if(|it| !may_stay(it)));
    let left_out: BTreeSet<u64> = left_out.map(|mapping| mapping.start).collect();
    looks.retain(|look| !left_out.contains(&look.range.start));
    foreseen
}

/// Whether a shell still has the pages of a draft: it may have been killed, and truncate(2) takes even private copies of a file's away.
fn has_all(host_pid: u32, draft: &DraftImage) -> bool {
    let files = draft.mappings.iter().filter(|mapping| mapping.backing.file().is_some());
    let files: Pages = files.map(|mapping| mapping.start..mapping.end).collect();
    let runs = draft
        .pages
        .iter()
        .map(|run| run.address..run.address.saturating_add(run.bytes.len() as u64));
    has_own(host_pid, runs.filter(|run| files.overlaps(run)))
}

/// Whether all pages of these runs are a process's own.
fn has_own(host_pid: u32, mut runs: impl Iterator<Item = Range<u64>>) -> bool {
    let Ok(scan) = PageScan::of(host_pid) else { return false };
    runs.all(|run| {
        let mut own = Vec::new();
        scan.own_pages(run.clone(), &mut own).is_ok()
            && own.iter().map(bytes_of).sum::<usize>() == bytes_of(&run)
    })
}

/// The pages of plain memory that a process has in these windows.
fn pages_in(
    host_pid: u32,
    mappings: &[Mapping],
    windows: &[u64],
) -> Result<Vec<DraftPages>, Errno> {
    let (scan, memory) = (PageScan::of(host_pid)?, PrivateMemory::of(host_pid)?);
    let mut pages = Vec::new();
    for mapping in mappings.iter().filter(|it| is_plain(it) && it.flags & MAPPING_DROPPABLE == 0) {
        for &window in windows {
            let part =
                window.max(mapping.start)..window.saturating_add(WINDOW_BYTES).min(mapping.end);
            let mut runs = Vec::new();
            scan.own_pages(part, &mut runs)?;
            for run in runs {
                let mut bytes = vec![0; bytes_of(&run)];
                if memory.read(run.start, &mut bytes).is_ok() {
                    pages.push(DraftPages { address: run.start, bytes });
                }
            }
        }
    }
    Ok(pages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::processes::resident::{Backing, MappedFile};

    #[test]
    fn of_files_only_code_of_the_tree_is_held() {
        let of = |(inode, protection): (u64, u8)| {
            let file = MappedFile { path: b"/f".to_vec(), inode: Some(inode) };
            let backing = Backing::Private { file, offset: 0 };
            let mapping = Mapping { start: 0, end: 1, protection, key: 0, flags: 0, backing };
            Known { area: Area { inode, protection, ..Area::default() }, mapping: Some(mapping) }
        };
        let known = [(7, 5), (7, 3), (8, 3), (VolumeId(1).ino(7).0, 5)].map(of).into();
        let left = for_siblings(Foreseen { known, ..Foreseen::default() });
        let held: Vec<bool> = left.known.iter().map(|it| it.mapping.is_some()).collect();
        assert_eq!(held, [true, true, false, false]);
    }

    #[test]
    fn what_a_fork_leaves_out_is_not_held() {
        let of = |flags| {
            let backing = Backing::Anonymous;
            let mapping = Mapping { start: 0, end: 1, protection: 3, key: 0, flags, backing };
            Known { area: Area::default(), mapping: Some(mapping) }
        };
        let known = [0, MAPPING_NO_FORK, MAPPING_WIPE_ON_FORK].map(of).into();
        let left = for_siblings(Foreseen { known, ..Foreseen::default() });
        assert!(left.known.iter().map(|it| it.mapping.is_some()).eq([true, false, false]));
    }

    #[test]
    fn a_page_that_is_gone_is_missed() {
        let memory = std::hint::black_box(vec![1_u8; 8192]);
        let has =
            |address: u64| has_own(std::process::id(), std::iter::once(address..address + 4096));
        assert!(has((memory.as_ptr() as u64).next_multiple_of(4096)));
        assert!(!has(4096));
    }

    #[test]
    fn the_third_of_a_kind_is_the_model() {
        let (patterns, id) = (Patterns::default(), MoveId { source: NodeId(1), epoch: 1 });
        let enter = |family: &WorkingSet, to: NodeId, end: u64| {
            let areas = vec![Area { end, ..Area::default() }].into();
            let likeness = Likeness {
                family: family.clone(),
                areas,
                is_marked: false,
                users: Credentials::of_user(0),
            };
            patterns.enter((id, to), likeness, 0)
        };
        let (ours, to) = (WorkingSet::default(), NodeId(2));
        assert!(matches!(enter(&ours, to, 1), Role::First));
        assert!(matches!(enter(&ours, to, 1), Role::Follower(None)));
        assert!(matches!(enter(&WorkingSet::default(), to, 1), Role::First));
        assert!(matches!(enter(&ours, NodeId(3), 1), Role::First));
        assert!(matches!(enter(&ours, to, 1), Role::Model));
        assert!(matches!(enter(&ours, to, 1), Role::Follower(None)));
        assert!(matches!(enter(&ours, to, 2), Role::First), "it has other mappings");
    }
}
