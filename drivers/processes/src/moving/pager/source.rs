//! The source's end of a move's stream: reads the frozen process's pages and sends each once, those
//! that are asked for first.
//!
//! What the process does not have is found out on the way, so that a freeze need not wait for it. Pages are compressed where
//! that is quicker ([`Compression`]).

use super::frames::compress;
use super::pending::Pending;
use super::working_set::WorkingSet;
use crate::moving::sharing::objects::{Found, Objects};
use bytes::{Bytes, BytesMut};
use dunix_linux::page_scan::PageScan;
use dunix_linux::private_memory::PrivateMemory;
use dunix_linux::{Errno, Result};
use dunix_migration::Compression;
use dunix_transport::{MeshStream, StreamEnd, StreamError, StreamReceiver, StreamSender};
use dunix_wire::processes::PageFrame;
use dunix_wire::processes::pages::{FRAME_BYTES, OBJECTS_START, WINDOW_BYTES, WINDOW_PAGES};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Most windows that are asked for and not yet served; a target that asks for more is cut off.
const WANTS_MAX: usize = 1 << 16;
/// Bytes of a page.
const PAGE: usize = dunix_linux::userfault::PAGE_BYTES;
/// Pages of so many bytes go as they were read; shorter ones with others.
const LONG_BYTES: usize = 16 << 10;
/// Bytes that go in one write, unless somebody waits for the first of them.
const BATCH_BYTES: usize = 240 << 10;
/// How often it is looked for pages that nobody asked for before it is looked who asks.
const LOOKS_PER_PUSH: usize = 32;
/// Room that the stream must have for pages that nobody waits for: half its window, so that pages
/// that somebody waits for never queue behind more than the other half.
const PUSH_ROOM: usize = 512 << 10;
/// For so long a child that fork(2) has made gets only what it asks for: it may end or execute by then, and what it wants shows.
const DEMAND_TIME: Duration = Duration::from_millis(20);
/// That begins anew whenever it asks, up to this in all: on a slow machine or link it has hardly run by then.
const DEMAND_TIME_MAX: Duration = Duration::from_millis(100);

/// The memory of a frozen process.
#[derive(Clone, Debug)]
pub(crate) struct PageSource {
    /// The host PID of the process, which does not run.
    pub(crate) process: u32,
    /// Pages that it needs to run: all of them are sent, whatever they are of.
    pub(crate) needed: Vec<Range<u64>>,
    /// Ranges of private anonymous memory whose pages follow. May contain what is needed and what
    /// the process never touched.
    pub(crate) rest: Vec<Range<u64>>,
    /// Pages that the target has by a draft; those that have changed are needed.
    pub(crate) laid: Vec<Range<u64>>,
    /// Of a child that fork(2) has made: the part of the rest that goes before it runs, too. It learns from this one.
    pub(crate) working_set: Option<WorkingSet>,
    /// The shared memory among what it needs.
    pub(crate) objects: Option<Arc<Objects>>,
    /// Everything goes before it runs.
    pub(crate) is_safe: bool,
}

impl PageSource {
    /// Private memory that goes whole before the process runs.
    pub(crate) fn safe(process: u32, needed: Vec<Range<u64>>, rest: Vec<Range<u64>>) -> PageSource {
        let laid = Vec::new();
        PageSource { process, needed, rest, laid, working_set: None, objects: None, is_safe: true }
    }
}

/// Bytes that one move has sent.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Sent {
    /// Before the process ran.
    pub(crate) before: u64,
    /// Since.
    pub(crate) after: u64,
}

/// Why the target does not have every page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("the target left before the last page")]
    TargetLeft,
    #[error("the target does not keep to the protocol")]
    Protocol,
    #[error("the frozen process cannot be read: {0}")]
    Host(Errno),
}

/// Serves the pages to the end: the target says that all is in place.
///
/// Reads about [`BATCH_BYTES`] of the frozen process between two waits.
pub(super) async fn serve(
    source: PageSource,
    sender: StreamSender,
    receiver: StreamReceiver,
    sent: Arc<Mutex<Sent>>,
) -> core::result::Result<(), ServeError> {
    let asked = Arc::new(Asked::default());
    let listening = tokio::spawn(listen(receiver, asked.clone()));
    let server = Server::new(source, sender, asked, sent);
    let result = match server {
        Ok(server) => server.run().await,
        Err(error) => Err(ServeError::Host(error)),
    };
    listening.abort();
    result
}

/// Sends pages of a process that runs on; they may be of any instant until the target says that all is in place. Returns their bytes.
pub(crate) async fn send(
    source: PageSource,
    stream: MeshStream,
) -> core::result::Result<u64, ServeError> {
    let ((sender, receiver), sent) = (stream.split(), Arc::<Mutex<Sent>>::default());
    serve(source, sender, receiver, sent.clone()).await?;
    Ok(sent.lock().unwrap_or_else(PoisonError::into_inner).before)
}

/// What the target has said.
#[derive(Default)]
struct Asked {
    state: Mutex<Asking>,
    changed: Notify,
}

#[derive(Default)]
struct Asking {
    wants: VecDeque<Range<u64>>,
    is_running: bool,
    end: Option<StreamEnd>,
    is_malformed: bool,
}

impl Asked {
    fn lock(&self) -> MutexGuard<'_, Asking> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes what the target says, to the end of the stream.
async fn listen(mut receiver: StreamReceiver, asked: Arc<Asked>) {
    let mut carried = Vec::new();
    while let Some(chunk) = receiver.recv().await {
        receiver.consumed(chunk.len());
        carried.extend_from_slice(&chunk);
        let (whole, rest) = carried.as_chunks::<FRAME_BYTES>();
        let mut asking = asked.lock();
        for frame in whole {
            match PageFrame::try_decode(frame) {
                Ok(PageFrame::Want(range)) if asking.wants.len() < WANTS_MAX => {
                    asking.wants.push_back(range);
                }
                Ok(PageFrame::Running) => asking.is_running = true,
                _ => asking.is_malformed = true,
            }
        }
        drop(asking);
        carried = rest.to_vec();
        asked.changed.notify_one();
    }
    asked.lock().end = receiver.end();
    asked.changed.notify_one();
}

struct Server {
    memory: Memory,
    scan: PageScan,
    needed: Vec<Range<u64>>,
    laid: Vec<Range<u64>>,
    /// What has not been sent, or found not to exist; places and sources are the same.
    left: Pending,
    working_set: Option<WorkingSet>,
    is_safe: bool,
    /// Frames, and pages of them, that wait for more: each message costs as much as some pages.
    together: BytesMut,
    /// What goes before that.
    pieces: Vec<Bytes>,
    compression: Compression,
    began: Instant,
    sender: StreamSender,
    asked: Arc<Asked>,
    sent: Arc<Mutex<Sent>>,
}

/// What to do next.
enum Next {
    Serve(Range<u64>),
    Push,
    Wait,
    Stop(core::result::Result<(), ServeError>),
}

impl Server {
    fn new(
        source: PageSource,
        sender: StreamSender,
        asked: Arc<Asked>,
        sent: Arc<Mutex<Sent>>,
    ) -> Result<Server> {
        let PageSource { process, needed, rest, laid, working_set, objects, is_safe } = source;
        let mut left = Pending::default();
        rest.into_iter().for_each(|range| left.add(range));
        needed.iter().for_each(|range| left.forget(range.clone()));
        let memory = Memory::of(process, objects)?;
        let scan = PageScan::of(process)?;
        let together = BytesMut::new();
        let (compression, began) = (Compression::default(), Instant::now());
        Ok(Server {
            memory,
            scan,
            needed,
            laid,
            left,
            working_set,
            is_safe,
            together,
            pieces: Vec::new(),
            compression,
            began,
            sender,
            asked,
            sent,
        })
    }

    async fn run(mut self) -> core::result::Result<(), ServeError> {
        match self.run_to_finish().await {
            // The target wants nothing any more; its last word says whether it has all it needs.
            Ok(()) | Err(ServeError::TargetLeft) => {}
            Err(error) => return Err(error),
        }
        loop {
            let end = self.asked.lock().end;
            match end {
                Some(StreamEnd::Finished) => return Ok(()),
                Some(_) => return Err(ServeError::TargetLeft),
                None => self.asked.changed.notified().await,
            }
        }
    }

    async fn run_to_finish(&mut self) -> core::result::Result<(), ServeError> {
        self.send_needed().await?;
        for range in std::mem::take(&mut self.laid) {
            for piece in self.left.pieces_of(range) {
                self.left.forget(piece.places());
                self.put_hole(piece.places()).await?;
            }
        }
        for window in self.working_set.as_ref().map(WorkingSet::windows).unwrap_or_default() {
            self.settle(window..window.saturating_add(WINDOW_BYTES)).await?;
        }
        while self.is_safe && !self.left.is_empty() {
            self.push().await?;
        }
        self.put(PageFrame::Staged, Bytes::new()).await?;
        self.flush().await?;
        // The wait until it runs would spoil a trial.
        self.compression = Compression::default();
        let mut running_since = None;
        loop {
            match self.next() {
                Next::Serve(window) => {
                    if let Some(working_set) = &self.working_set {
                        working_set.note(window.start);
                    }
                    self.settle(window).await?;
                    self.flush().await?;
                }
                Next::Wait => self.asked.changed.notified().await,
                Next::Push if self.working_set.is_some() => {
                    let now = Instant::now();
                    let end = demand_end(*running_since.get_or_insert(now), now);
                    let asked = tokio::time::timeout_at(end, self.asked.changed.notified()).await;
                    if asked.is_err() || Instant::now() >= end {
                        self.working_set = None;
                    }
                }
                Next::Push => self.push_when_there_is_room().await?,
                Next::Stop(result) => {
                    self.sender.finish();
                    return result;
                }
            }
        }
    }

    fn next(&self) -> Next {
        let mut asking = self.asked.lock();
        if asking.is_malformed {
            return Next::Stop(Err(ServeError::Protocol));
        }
        if let Some(window) = asking.wants.pop_front() {
            return Next::Serve(window);
        }
        match asking.end {
            Some(_) => Next::Stop(Ok(())),
            None if !asking.is_running => Next::Wait,
            None if self.left.is_empty() => Next::Stop(Ok(())),
            None => Next::Push,
        }
    }

    async fn push_when_there_is_room(&mut self) -> core::result::Result<(), ServeError> {
        let has_room = tokio::select! {
            biased;
            () = self.asked.changed.notified() => false,
            room = self.sender.writable_for(PUSH_ROOM) => room.map(|_| true).map_err(left)?,
        };
        if has_room { self.push().await } else { Ok(()) }
    }

    /// Sends the next pages that nobody asked for: about a batch of them.
    async fn push(&mut self) -> core::result::Result<(), ServeError> {
        let mut bytes = 0;
        for _ in 0..LOOKS_PER_PUSH {
            let Some(range) = self.left.first().filter(|_| bytes < BATCH_BYTES as u64) else {
                break;
            };
            bytes += self.settle_start(range).await?;
        }
        self.flush().await
    }

    /// Sends all that is left of a range.
    async fn settle(&mut self, range: Range<u64>) -> core::result::Result<(), ServeError> {
        while let Some(piece) = self.left.pieces_of(range.clone()).first() {
            self.settle_start(piece.places()).await?;
        }
        Ok(())
    }

    /// Sends what the process has at the start of a range, at most one window; what lies between does not exist. Returns how many bytes
    /// it has there.
    async fn settle_start(&mut self, range: Range<u64>) -> core::result::Result<u64, ServeError> {
        let next = self.scan.next_runs(range.clone(), WINDOW_PAGES);
        let (runs, end) = next.map_err(ServeError::Host)?;
        let bytes: u64 = runs.iter().map(|run| run.end - run.start).sum();
        if range.start + bytes < end {
            // What the kernel has ended has no pages either.
            self.memory.check_is_there()?;
        }
        self.left.forget(range.start..end);
        let mut at = range.start;
        for run in runs {
            self.put_hole(at..run.start).await?;
            at = run.end;
            self.put_run(run).await?;
        }
        self.put_hole(at..end).await?;
        Ok(bytes)
    }

    async fn put_hole(&mut self, hole: Range<u64>) -> core::result::Result<(), ServeError> {
        if hole.is_empty() {
            return Ok(());
        }
        self.put(PageFrame::Zeros(hole), Bytes::new()).await
    }

    /// Sends a run of pages; those that are full of zeros cost no bytes.
    async fn put_run(&mut self, run: Range<u64>) -> core::result::Result<(), ServeError> {
        let mut bytes = self.memory.read(&run)?;
        let mut at = run.start;
        while !bytes.is_empty() {
            let is_zeros = is_zero_page(&bytes);
            let same = bytes.chunks(PAGE).take_while(|p| is_zero_page(p) == is_zeros);
            let length: usize = same.map(<[u8]>::len).sum();
            let part = bytes.split_to(length);
            let range = at..at + length as u64;
            at = range.end;
            if is_zeros {
                self.put(PageFrame::Zeros(range), Bytes::new()).await?;
            } else {
                self.put(PageFrame::Pages(range), part).await?;
            }
        }
        Ok(())
    }

    /// Sends what the process needs to run: mostly a page here and there.
    async fn send_needed(&mut self) -> core::result::Result<(), ServeError> {
        for range in std::mem::take(&mut self.needed) {
            let mut at = range.start;
            while at < range.end {
                let part = at..range.end.min(at + WINDOW_BYTES);
                at = part.end;
                let bytes = self.memory.read(&part)?;
                self.put(PageFrame::Pages(part), bytes).await?;
            }
        }
        Ok(())
    }

    /// Has a frame go, with its pages; it may wait for others until [`Server::flush`].
    async fn put(
        &mut self,
        frame: PageFrame,
        pages: Bytes,
    ) -> core::result::Result<(), ServeError> {
        self.note_sent(pages.len());
        self.compression.note(self.began.elapsed(), pages.len() as u64, self.sender.link_rate());
        let compressed = match &frame {
            PageFrame::Pages(range) if self.compression.is_on() => compress(range, &pages),
            _ => None,
        };
        let (frame, pages) = compressed.unwrap_or((frame, pages));
        self.together.extend_from_slice(&frame.encode());
        let is_long = pages.len() >= LONG_BYTES;
        if !is_long {
            self.together.extend_from_slice(&pages);
        }
        if is_long || self.together.len() as u64 >= WINDOW_BYTES {
            self.pieces.push(self.together.split().freeze());
            self.pieces.extend(is_long.then_some(pages));
        }
        if self.pieces.iter().map(Bytes::len).sum::<usize>() >= BATCH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> core::result::Result<(), ServeError> {
        self.pieces.push(self.together.split().freeze());
        self.sender.send_pieces(std::mem::take(&mut self.pieces)).await.map_err(left)
    }

    fn note_sent(&self, bytes: usize) {
        let is_running = self.asked.lock().is_running;
        let mut sent = self.sent.lock().unwrap_or_else(PoisonError::into_inner);
        *(if is_running { &mut sent.after } else { &mut sent.before }) += bytes as u64;
    }
}

/// Until when a child that has just been answered gets only what it asks for.
fn demand_end(running_since: Instant, now: Instant) -> Instant {
    (now + DEMAND_TIME).min(running_since + DEMAND_TIME_MAX)
}

fn left(_: StreamError) -> ServeError {
    ServeError::TargetLeft
}

fn is_zero_page(page: &[u8]) -> bool {
    [0; PAGE].starts_with(&page[..page.len().min(PAGE)])
}

/// Reads shared memory; what is behind its end reads as zeros.
fn read_object(
    objects: &Objects,
    at: u64,
    mut bytes: Vec<u8>,
) -> core::result::Result<Bytes, ServeError> {
    let Err(errno) = objects.read(at, &mut bytes) else { return Ok(bytes.into()) };
    match objects.find(at) {
        // It may be readable in part only.
        Some(Found::Memory { host_pid, address }) => {
            let memory = Memory::of(host_pid, None).map_err(ServeError::Host)?;
            memory.read(&(address..address + bytes.len() as u64))
        }
        _ => Err(ServeError::Host(errno)),
    }
}

/// Reads a frozen process.
struct Memory {
    own: PrivateMemory,
    objects: Option<Arc<Objects>>,
}

impl Memory {
    fn of(process: u32, objects: Option<Arc<Objects>>) -> Result<Memory> {
        Ok(Memory { own: PrivateMemory::of(process)?, objects })
    }

    /// Whether the process still has its memory.
    fn check_is_there(&self) -> core::result::Result<(), ServeError> {
        match self.own.read(0, &mut [0]) {
            Err(Errno::SRCH) => Err(ServeError::Host(Errno::SRCH)),
            _ => Ok(()),
        }
    }

    /// Reads a range. A page that nobody can read (a guard, a broken frame) reads as zeros.
    fn read(&self, range: &Range<u64>) -> core::result::Result<Bytes, ServeError> {
        let length = usize::try_from(range.end - range.start).unwrap_or(0);
        let mut bytes = vec![0; length];
        if let Some(objects) = self.objects.as_ref().filter(|_| range.start >= OBJECTS_START) {
            return read_object(objects, range.start, bytes);
        }
        let mut done = 0;
        while done < length {
            match self.own.read_some(range.start + done as u64, &mut bytes[done..]) {
                Ok(more) => done += more,
                Err(Errno::FAULT) => done = (done + 1).next_multiple_of(PAGE),
                Err(error) => return Err(ServeError::Host(error)),
            }
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::super::frames::{Frames, Item};
    use super::*;
    use dunix_ids::NodeId;
    use dunix_wire::Topic;

    /// Sends a text of this process over a link of so many bytes a millisecond; returns how many bytes that has carried, in
    /// hundredths of the text.
    async fn carried(pace: u32) -> usize {
        let text: Vec<u8> =
            (0..1_500_000).flat_map(|n| format!("line {:4}\n", n / 9 % 999).into_bytes()).collect();
        let skipped = text.as_ptr().align_offset(PAGE);
        let text = &text[skipped..][..(text.len() - skipped) / PAGE * PAGE];
        let start = text.as_ptr() as u64;
        let needed = std::iter::once(start..start + text.len() as u64).collect();
        let source = PageSource::safe(std::process::id(), needed, Vec::new());
        let [near, mut far] = MeshStream::pair(NodeId(2), Topic::Processes);
        let (sender, receiver) = near.split();
        let serving = tokio::spawn(serve(source, sender, receiver, Arc::default()));
        let (mut frames, mut items, mut carried) = (Frames::default(), Vec::new(), 0);
        let began = Instant::now();
        while items.last() != Some(&Item::Staged) {
            let chunk = far.recv().await.unwrap();
            carried += chunk.len();
            tokio::time::sleep_until(began + Duration::from_millis(carried as u64) / pace).await;
            far.consumed(chunk.len());
            frames.take(chunk, &mut items).unwrap();
        }
        far.finish();
        assert_eq!(serving.await.unwrap(), Ok(()));
        let mut arrived = Vec::new();
        for item in items {
            let Item::Pages(address, bytes) = item else { continue };
            assert_eq!(address, start + arrived.len() as u64);
            arrived.extend(bytes);
        }
        assert!(arrived == text);
        carried * 100 / text.len()
    }

    #[test]
    fn a_child_that_keeps_asking_is_listened_to_for_a_while() {
        let began = Instant::now();
        assert_eq!(demand_end(began, began + DEMAND_TIME), began + 2 * DEMAND_TIME);
        assert_eq!(demand_end(began, began + DEMAND_TIME_MAX), began + DEMAND_TIME_MAX);
    }

    #[tokio::test]
    async fn pages_are_compressed_for_a_slow_link() {
        let share = carried(5000).await;
        assert!(share < 40, "{share}");
    }
}
