//! The target's end of a move's stream.
//!
//! Until the process runs, its pages come through [`Incoming::stage`]; then a thread of its own places
//! them and a task carries words between it and the stream.

use super::Lost;
use super::frames::{Frames, Item};
use super::pending::Pending;
use super::shared::{Paging, PagingEnd, Shared};
use super::thread::Pager;
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_linux::Errno;
use dunix_linux::userfault::Userfault;
use dunix_transport::{Mesh, MeshError, MeshStream, StreamEnd, StreamReceiver, StreamSender};
use dunix_wire::Topic;
use dunix_wire::processes::{PageFrame, PagesHeader, StreamOpening};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Bytes that are taken ahead of the memory that they go to.
const AHEAD_BYTES_MAX: usize = 8 << 20;
/// How long a pager may take to begin: its pool does not tell that it has got no thread.
const BEGUN_WITHIN: Duration = Duration::from_secs(10);

/// Pages of a process that is being made ready here. Dropping it breaks the stream off.
pub(crate) struct Incoming {
    source: NodeId,
    sender: StreamSender,
    receiver: StreamReceiver,
    frames: Frames,
    items: VecDeque<Item>,
    bytes: u64,
    /// What has come already; it is not pending any more.
    staged: Vec<Range<u64>>,
}

/// What staged pages hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content<'a> {
    Bytes(&'a [u8]),
    /// So many bytes that read as zeros; only where memory is private and anonymous, so that there
    /// is nothing to do if nobody has written there yet. What a draft has there stays.
    Zeros(u64),
}

/// Why staging failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum StageError {
    #[error("{0}")]
    Mesh(#[from] MeshError),
    #[error("the source broke off")]
    SourceLeft,
    #[error("the source does not keep to the protocol")]
    Protocol,
    #[error("a page could not be written: {0}")]
    Host(Errno),
}

impl Incoming {
    /// Opens the stream of a process whose pages the source offers.
    pub(crate) async fn open(
        mesh: &Mesh,
        source: NodeId,
        pages: PagesHeader,
    ) -> Result<Incoming, StageError> {
        let header = dunix_wire::encode(&StreamOpening::Pages(pages));
        let stream = mesh.open_stream(source, Topic::Processes, header).await?;
        Ok(Incoming::over(stream))
    }

    /// Takes the stream of a move.
    pub(crate) fn over(stream: MeshStream) -> Incoming {
        let source = stream.peer();
        let (sender, receiver) = stream.split();
        let (frames, items) = (Frames::default(), VecDeque::new());
        Incoming { source, sender, receiver, frames, items, bytes: 0, staged: Vec::new() }
    }

    /// Takes what comes while there is no place for it yet, until `placed` is done.
    ///
    /// # Errors
    /// What breaks the stream off before that.
    pub(crate) async fn take_ahead<T>(
        &mut self,
        placed: impl Future<Output = T>,
    ) -> Result<T, StageError> {
        let mut placed = std::pin::pin!(placed);
        let mut ahead = 0;
        loop {
            let is_enough = ahead >= AHEAD_BYTES_MAX || self.items.back() == Some(&Item::Staged);
            tokio::select! {
                biased;
                done = &mut placed => return Ok(done),
                bytes = self.receive(), if !is_enough => ahead += bytes?,
            }
        }
    }

    /// Takes what the process needs to run, by calling `put` for each part; returns its bytes.
    pub(crate) async fn stage(
        &mut self,
        mut put: impl FnMut(u64, Content<'_>) -> Result<(), Errno> + Send,
    ) -> Result<u64, StageError> {
        while let Some(item) = self.next_staged().await? {
            match item {
                Item::Staged => break,
                Item::Pages(address, bytes) => {
                    put(address, Content::Bytes(&bytes)).map_err(StageError::Host)?;
                    self.note(address..address + bytes.len() as u64);
                }
                Item::Zeros(range) => {
                    let zeros = Content::Zeros(range.end - range.start);
                    put(range.start, zeros).map_err(StageError::Host)?;
                    self.note(range);
                }
            }
        }
        Ok(self.bytes)
    }

    /// The next pages of what the process needs to run, for who does not place them; none at their end. What reads
    /// as zeros is left out.
    pub(crate) async fn next_pages(&mut self) -> Result<Option<(u64, Bytes)>, StageError> {
        while let Some(item) = self.next_staged().await? {
            if let Item::Pages(address, bytes) = item {
                return Ok(Some((address, bytes)));
            }
        }
        Ok(None)
    }

    /// The next item; none when what the process needs to run is complete.
    async fn next_staged(&mut self) -> Result<Option<Item>, StageError> {
        loop {
            match self.items.pop_front() {
                Some(Item::Staged) => return Ok(None),
                Some(item) => {
                    if let Item::Pages(_, bytes) = &item {
                        self.bytes += bytes.len() as u64;
                    }
                    return Ok(Some(item));
                }
                None => drop(self.receive().await?),
            }
        }
    }

    fn note(&mut self, range: Range<u64>) {
        match self.staged.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => self.staged.push(range),
        }
    }

    /// Returns how many bytes came, or those of its pages if they are more. Nothing is lost if it is dropped before.
    async fn receive(&mut self) -> Result<usize, StageError> {
        let Some(chunk) = self.receiver.recv().await else { return Err(StageError::SourceLeft) };
        // The next chunks may come while these are written; they are in memory either way.
        let bytes = chunk.len();
        self.receiver.consumed(bytes);
        let mut items = Vec::new();
        self.frames.take(chunk, &mut items).map_err(|_| StageError::Protocol)?;
        let pages = items.iter().map(Item::bytes).sum();
        self.items.extend(items);
        Ok(bytes.max(pages))
    }

    /// Everything is here: tells the source so.
    pub(crate) fn finish(mut self) {
        self.sender.finish();
    }

    /// Has the rest follow: registers these ranges of private anonymous memory, in which staged pages
    /// are in place already. The future that is returned has a thread serve them: until then who touches one waits.
    /// The source sends from [`Paging::set_running`] on.
    ///
    /// `fault` is the process's own. `kill` must end the process and all its children by fork that
    /// are here, if pages are lost; those that are just being forked have to look at
    /// [`Paging::end`] themselves. Call it inside [`OwnThreads`](crate::threads::OwnThreads).
    ///
    /// # Errors
    /// What the kernel says to one of the ranges; of the future, [`Errno::AGAIN`] without a thread.
    pub(crate) fn page_in<K: FnOnce(&Lost) + Send + 'static>(
        self,
        fault: Userfault,
        ranges: &[Range<u64>],
        kill: K,
    ) -> Result<(Paging, impl Future<Output = Result<(), Errno>> + use<K>), Errno> {
        let mut pending = Pending::default();
        for range in ranges {
            pending.add(range.clone());
        }
        for range in &self.staged {
            pending.forget(range.clone());
        }
        for range in joined(ranges) {
            fault.register(range.start, range.end - range.start)?;
        }
        let shared = Arc::new(Shared::new(fault.hears_forks())?);
        let pager = Pager::new(shared.clone(), self.source, fault, pending);
        let (paging, threads) = (Paging(shared.clone()), Handle::current());
        let serve = async move {
            let (begins, begun) = oneshot::channel();
            shared.deliver(self.items.into(), None);
            threads.spawn_blocking(move || {
                let _ = begins.send(());
                pager.run(kill);
            });
            threads.spawn(async move {
                let hearing = hear_source(self.receiver, self.frames, shared.clone());
                tokio::join!(tell_source(self.sender, shared), hearing)
            });
            let begun = tokio::time::timeout(BEGUN_WITHIN, begun).await;
            begun.ok().and_then(Result::ok).ok_or(Errno::AGAIN)
        };
        Ok((paging, serve))
    }
}

/// Neighbouring ranges as one: a request for each.
fn joined(ranges: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut sorted: Vec<Range<u64>> = ranges.iter().filter(|r| r.start < r.end).cloned().collect();
    sorted.sort_unstable_by_key(|range| range.start);
    let mut joined: Vec<Range<u64>> = Vec::with_capacity(sorted.len());
    for range in sorted {
        match joined.last_mut() {
            Some(last) if last.end >= range.start => last.end = last.end.max(range.end),
            _ => joined.push(range),
        }
    }
    joined
}

/// Carries the pager's words to the source, to the end.
async fn tell_source(mut sender: StreamSender, shared: Arc<Shared>) {
    let mut has_told_running = false;
    loop {
        let mut words = Vec::new();
        {
            let mut inner = shared.lock();
            if inner.is_running && !has_told_running {
                words.extend(PageFrame::Running.encode());
                has_told_running = true;
            }
            words.extend(inner.wants.drain(..).flat_map(|range| PageFrame::Want(range).encode()));
        }
        if !words.is_empty() && sender.send(words.into()).await.is_err() {
            // The other task sees the end of the stream as well.
            return;
        }
        let end = shared.end.borrow().clone();
        match end {
            Some(PagingEnd::Complete) => return sender.finish(),
            Some(PagingEnd::Lost(_)) => return sender.abort(),
            None => shared.to_source.notified().await,
        }
    }
}

/// Carries what the source sends to the pager, to the end. Credit for pages is given back when they
/// are in place, so that no more than the stream's window is gathered here.
async fn hear_source(mut receiver: StreamReceiver, mut frames: Frames, shared: Arc<Shared>) {
    let (mut received, mut consumed) = (0, 0);
    let mut items: Vec<Item> = Vec::new();
    loop {
        let chunk = tokio::select! {
            biased;
            chunk = receiver.recv() => Some(chunk),
            // The pager is woken once for all that has come together.
            () = std::future::ready(()), if !items.is_empty() => None,
            () = shared.placed.notified() => None,
        };
        match chunk {
            None if items.is_empty() => {}
            None => shared.deliver(std::mem::take(&mut items), None),
            Some(Some(chunk)) => {
                received += chunk.len();
                if frames.take(chunk, &mut items).is_err() {
                    // As if it had ended in order, without what lacks.
                    return shared.deliver(items, Some(StreamEnd::Finished));
                }
                if !items.is_empty() {
                    continue;
                }
            }
            Some(None) => {
                let is_whole = frames.is_between_frames();
                let end = receiver.end().filter(|end| is_whole || *end != StreamEnd::Finished);
                return shared.deliver(items, Some(end.unwrap_or(StreamEnd::Aborted)));
            }
        }
        if shared.end.borrow().is_some() {
            return;
        }
        let held = frames.carried() + shared.lock().unplaced_bytes;
        // Pages that came compressed are more than what was received.
        let done = received.saturating_sub(held).max(consumed);
        receiver.consumed(done - consumed);
        consumed = done;
    }
}
