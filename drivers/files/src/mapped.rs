//! Data of files that nodes have mapped for writing: what a mapping has changed is fetched before others look, and nothing of
//! it comes back over what others write.
//!
//! ```text
//!  read elsewhere    ─► pages recalled ─► answered; the reader drops its pages soon after
//!  written elsewhere ─► closed ─► pages recalled ─► sealed ─► written ─► end told ─► open
//!                         └─ whoever fills pages waits: it would write them back as they were before
//! ```
//! A recall waits for pages that are being filled, and those for the end of the recall. So they do for
//! [`FILLS_WAIT`] only, and pages that are filled in between are recalled again. Once a recall has ended with none, the file is
//! sealed: the write waits for no page any more, and whoever fills one waits for the write, however long it takes.
//!
//! A change of a file that nobody maps closes nothing. Who maps it meanwhile fills no page until that change [is made](UnderWay).
//!
//! A node counts as one that maps a file until it has closed that, so two may fill pages, each waiting for the recall of the other's. Then the one that
//! has mapped it later goes on: what the other had changed was fetched at that time. If the other writes on, after a move that has failed or that of
//! a mapping which only reads, it gets what may be a moment old.
//!
//! Whose kernel cuts a file writes nothing of it back until that is answered, and drops what lies beyond the new end by itself: of its
//! pages none are recalled.
//!
//! A kernel writes pages back up to the end of the file that it has heard of last, and does not ask. So it is told how far another node's change
//! reaches under the seal, while it has no page to store to. The writer's own kernel hears of it with the answer,
//! unless an append has ended elsewhere than it believes.
//! The answer to its own change of attributes may undo that word. It drops its pages then, and is told again when it fills that of either end.
//! A cut may overtake that word, and is not told at all: the authority leaves out what is written back beyond the end.
//!
//! A kernel that is told to forget anything of a file ignores the size in the answers that it is waiting for, that of a short read too, and
//! goes on with the one it had. So what nobody waits for, the end of a reader's pages, is told only if it [has some](Recall::Fleeting).

use crate::{
    Files, RECALL_DEADLINE,
    authority::{Effort, Served},
    held::may_be_half_done,
    lock, only_reads,
    serving::asked_for_path,
};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{FileAnswer, FileReply, FileRequest, OpenMode, Recall, SetAttr};
use rustix::fs::FallocateFlags;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, OwnedRwLockReadGuard, RwLock},
    time::timeout,
};

/// How long pages are not filled while those of a file are recalled.
const FILLS_WAIT: Duration = Duration::from_millis(2);
/// Time for pages to be filled between two recalls.
const FILLS_TIME: Duration = Duration::from_millis(1);
/// How often it is looked whether a recall waits for a fill that waits for it.
const CROSSED_AFTER: Duration = Duration::from_millis(10);

/// Files whose pages nobody should fill now.
#[derive(Clone, Default)]
pub(crate) struct Fills(Arc<Inner>);

#[derive(Default)]
struct Inner {
    closed: Mutex<BTreeMap<Ino, Gate>>,
    opened: Notify,
    /// Who waits for recalls to fill pages of which file, once for each request.
    fetching: Mutex<Vec<(Ino, NodeId)>>,
    /// Which files are being changed, once for each request.
    changing: Mutex<Vec<Ino>>,
}

#[derive(Default)]
struct Gate {
    /// Who write.
    writers: u32,
    /// How many fills did not wait any longer.
    passed: u64,
    /// Shared by the writers who have sealed the file; a fill that passes takes its turn behind them.
    seal: Arc<RwLock<()>>,
}

/// Keeps files closed until it is dropped.
#[derive(Default)]
pub(crate) struct Closed {
    fills: Fills,
    /// In order, each once: so are their seals taken.
    files: BTreeSet<Ino>,
    /// How many fills had passed before.
    passed: u64,
    seals: Vec<OwnedRwLockReadGuard<()>>,
}

/// A change of a file's data, until it is dropped.
pub(crate) struct UnderWay<'a> {
    fills: &'a Fills,
    ino: Ino,
}

impl Files {
    /// Notes a change that a request is about to make, unless it has `closed` the file. Mappers are to be looked for after this.
    pub(crate) fn begin_change(
        &self,
        request: &FileRequest,
        closed: &Closed,
    ) -> Option<UnderWay<'_>> {
        let is_open_change = closed.files.is_empty() && !only_reads(request);
        let ino = data_of(request).last().filter(|_| is_open_change)?;
        self.0.fills.changing().push(ino);
        Some(UnderWay { fills: &self.0.fills, ino })
    }

    /// Whether a node that maps a file would get pages from before a change that is under way.
    fn fills_too_early(&self, reader: NodeId, ino: Ino) -> bool {
        let is_changed = self.0.fills.changing().contains(&ino);
        let mappers = self.0.authority.iter().flat_map(|it| it.store.mappings(ino, None));
        is_changed && mappers.map(|(node, _)| node).any(|node| node == reader)
    }

    /// Whether a request can be answered as things are.
    pub(crate) fn is_settled(&self, from: NodeId, request: &FileRequest) -> bool {
        let waits = |ino| self.0.fills.lock().contains_key(&ino) || self.fills_too_early(from, ino);
        !filled_by(request).is_some_and(waits)
            && self.unwritten(from, request).is_empty()
            && self.may_run(request).is_none()
            && !self.0.watches.concerns(from, request)
            && asked_for_path(request).is_none()
    }

    /// The pages that are to be recalled before a request is answered.
    pub(crate) fn unwritten(&self, from: NodeId, request: &FileRequest) -> Vec<(NodeId, Recall)> {
        let Some(authority) = &self.0.authority else { return Vec::new() };
        let syncs = matches!(request, FileRequest::Fsync { .. });
        let but = (filled_by(request).is_some() || cuts(request) || syncs).then_some(from);
        let files = data_of(request).chain(flushed_by(request));
        files.flat_map(|ino| authority.store.mappings(ino, but)).collect()
    }

    /// Has written back what other nodes' mappings have changed.
    async fn fetch_for(&self, reader: NodeId, ino: Ino) {
        let Some(authority) = &self.0.authority else { return };
        let fills = &self.0.fills;
        let is_crossed = |other| {
            let mappers = authority.store.mappings(ino, None);
            let turn = |of| mappers.iter().position(|(node, _)| *node == of);
            turn(other) < turn(reader) && fills.fetching().contains(&(ino, other))
        };
        let begin = |(node, recall)| {
            let files = self.clone();
            (node, tokio::spawn(async move { files.recall_from(node, vec![recall]).await }))
        };
        fills.fetching().push((ino, reader));
        let others = authority.store.mappings(ino, Some(reader));
        for (node, mut recalled) in others.into_iter().map(begin).collect::<Vec<_>>() {
            while timeout(CROSSED_AFTER, &mut recalled).await.is_err() && !is_crossed(node) {}
        }
        fills.fetching().extract_if(.., |fill| *fill == (ino, reader)).next();
    }

    /// Sees to it that a request can be answered, until what it returns is dropped.
    pub(crate) async fn settle(&self, from: NodeId, request: &FileRequest) -> Closed {
        if let Some(ino) = filled_by(request) {
            while self.fills_too_early(from, ino) {
                tokio::time::sleep(FILLS_TIME).await;
            }
            self.0.fills.wait(ino).await;
            self.fetch_for(from, ino).await;
            return Closed::default();
        }
        let begin = Instant::now();
        loop {
            let mut closed = self.0.fills.close(data_of(request).collect());
            self.recall(self.unwritten(from, request)).await;
            if closed.seal().await {
                return closed;
            }
            if begin.elapsed() > RECALL_DEADLINE {
                tracing::warn!(%from, "what a mapping has changed may hide what is written now");
                return closed;
            }
            // Who waits now would hold up the next recall.
            drop(closed);
            tokio::time::sleep(FILLS_TIME).await;
        }
    }
}

/// What nodes that map a file are to hear after a request that may have made it longer. May block.
pub(crate) fn outgrown_ends(
    authority: &Served,
    from: NodeId,
    request: &FileRequest,
    answer: &FileAnswer,
) -> Vec<(NodeId, Recall)> {
    let Some(ino) = data_of(request).last() else { return Vec::new() };
    let size = || {
        let look = authority.answer(from, &FileRequest::Getattr { ino }, &[], Effort::Any).ok()?;
        let Ok(FileReply::Attr(attr, _)) = look.answer.result else { return None };
        Some(attr.size)
    };
    let tell = |(node, _)| Some((node, Recall::End(ino, reach(request, answer, size)?)));
    let knows = !matches!(answer.result, Ok(FileReply::Appended { .. }));
    authority.store.mappings(ino, knows.then_some(from)).into_iter().filter_map(tell).collect()
}

/// How long a request has made its file at least. Its `size` is looked at only where the request does not tell.
fn reach(
    request: &FileRequest,
    answer: &FileAnswer,
    size: impl FnOnce() -> Option<u64>,
) -> Option<u64> {
    if may_be_half_done(request, answer) {
        return size();
    }
    match (request, answer.result.as_ref().ok()?) {
        (FileRequest::Write { append: true, .. }, _) => size(),
        (
            FileRequest::Write { offset, .. } | FileRequest::CopyRange { to_offset: offset, .. },
            FileReply::Written(bytes),
        ) if *bytes > 0 => offset.checked_add(u64::from(*bytes)),
        (FileRequest::Fallocate { offset, length, mode, .. }, _)
            if mode.cast_unsigned() & FallocateFlags::KEEP_SIZE.bits() == 0 =>
        {
            offset.checked_add(*length)
        }
        (FileRequest::Setattr { set, .. }, _) => set.size,
        _ => None,
    }
}

/// The files whose data a request reads or writes, but for pages of a mapping that are written back.
pub(crate) fn data_of(request: &FileRequest) -> impl Iterator<Item = Ino> + use<> {
    let files = match *request {
        FileRequest::Read { ino, .. }
        | FileRequest::Write { ino, from_cache: false, .. }
        | FileRequest::Fallocate { ino, .. }
        | FileRequest::Lseek { ino, .. }
        | FileRequest::Setattr { ino, set: SetAttr { size: Some(_), .. }, .. }
        | FileRequest::Open { ino, open: OpenMode { truncate: true, .. } } => [Some(ino), None],
        FileRequest::CopyRange { from, to, .. } => [Some(from), Some(to)],
        _ => [None, None],
    };
    files.into_iter().flatten()
}

/// The file of which a request needs what mappings have changed, though it touches no data: to sync that, or lest its writing set the date again.
fn flushed_by(request: &FileRequest) -> Option<Ino> {
    match *request {
        FileRequest::Fsync { ino, .. }
        | FileRequest::Setattr { ino, set: SetAttr { size: None, mtime: Some(_), .. }, .. } => {
            Some(ino)
        }
        _ => None,
    }
}

/// Whether a request writes back what a mapping has changed.
pub(crate) fn is_written_back(request: &FileRequest) -> bool {
    matches!(request, FileRequest::Write { from_cache: true, .. })
}

/// Whether a request sets the size of a file (`fuse_set_nowrite` in the kernel).
pub(crate) fn cuts(request: &FileRequest) -> bool {
    matches!(
        request,
        FileRequest::Setattr { set: SetAttr { size: Some(_), .. }, .. }
            | FileRequest::Open { open: OpenMode { truncate: true, .. }, .. }
    )
}

/// The file whose pages a request fills.
pub(crate) fn filled_by(request: &FileRequest) -> Option<Ino> {
    match request {
        FileRequest::Read { ino, .. } => Some(*ino),
        _ => None,
    }
}

impl Fills {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Ino, Gate>> {
        lock(&self.0.closed)
    }

    fn fetching(&self) -> MutexGuard<'_, Vec<(Ino, NodeId)>> {
        lock(&self.0.fetching)
    }

    fn changing(&self) -> MutexGuard<'_, Vec<Ino>> {
        lock(&self.0.changing)
    }

    fn close(&self, files: BTreeSet<Ino>) -> Closed {
        let mut closed = self.lock();
        files.iter().for_each(|ino| closed.entry(*ino).or_default().writers += 1);
        let passed = passed(&closed, &files);
        Closed { fills: self.clone(), files, passed, seals: Vec::new() }
    }

    /// Waits until a file is open, but beyond [`FILLS_WAIT`] only for those who have sealed it.
    async fn wait(&self, ino: Ino) {
        let open = async {
            loop {
                let mut opened = std::pin::pin!(self.0.opened.notified());
                // From here on it is told.
                opened.as_mut().enable();
                if !self.lock().contains_key(&ino) {
                    return;
                }
                opened.await;
            }
        };
        if timeout(FILLS_WAIT, open).await.is_err()
            && let Some(seal) = self.pass(ino)
        {
            drop(seal.write().await);
        }
    }

    /// Counts a fill that waits for no recall any longer. Returns the seal of its file, if that is still closed.
    fn pass(&self, ino: Ino) -> Option<Arc<RwLock<()>>> {
        let mut closed = self.lock();
        let gate = closed.get_mut(&ino)?;
        gate.passed += 1;
        Some(gate.seal.clone())
    }
}

/// How many fills of closed files have passed.
fn passed(closed: &BTreeMap<Ino, Gate>, files: &BTreeSet<Ino>) -> u64 {
    files.iter().filter_map(|ino| closed.get(ino)).map(|gate| gate.passed).sum()
}

impl Closed {
    /// Lets no fill pass from now on. Returns whether none has since the files were closed.
    async fn seal(&mut self) -> bool {
        for ino in &self.files {
            let Some(seal) = self.fills.lock().get(ino).map(|gate| gate.seal.clone()) else {
                continue;
            };
            self.seals.push(seal.read_owned().await);
        }
        passed(&self.fills.lock(), &self.files) == self.passed
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.fills.changing().extract_if(.., |ino| *ino == self.ino).next();
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        if self.files.is_empty() {
            return;
        }
        let mut closed = self.fills.lock();
        for ino in &self.files {
            let Some(gate) = closed.get_mut(ino) else { continue };
            gate.writers -= 1;
            if gate.writers == 0 {
                closed.remove(ino);
            }
        }
        drop(closed);
        self.fills.0.opened.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino::ROOT;

    #[tokio::test]
    async fn a_fill_that_passes_a_recall_is_noticed() {
        let fills = Fills::default();
        let mut closed = fills.close([FILE].into());
        fills.wait(FILE).await;
        assert!(!closed.seal().await);
    }

    #[tokio::test]
    async fn a_fill_waits_for_a_slow_write() {
        let fills = Fills::default();
        let mut closed = fills.close([FILE].into());
        assert!(closed.seal().await);
        let mut fill = std::pin::pin!(fills.wait(FILE));
        assert!(tokio::time::timeout(10 * FILLS_WAIT, &mut fill).await.is_err());
        drop(closed);
        assert!(tokio::time::timeout(RECALL_DEADLINE, fill).await.is_ok());
    }
}
