//! A process's own memory is copied into its [draft](super::draft) while it runs (pre-copy). The kernel tells which pages it writes
//! meanwhile: they are protected, and the first write takes that away without a word to anybody (`UFFD_FEATURE_WP_ASYNC`, Linux 6.7).
//!
//! ```text
//! source: protect what was written -> all threads pass a freeze -> slices of pages ---> target: Node::take_slice, into the shell
//!         ... as long as Rounds says; freeze, Tracked::copied: which pages are there as they are now
//! ```
//! Invariant: a page that is still protected was sent after it became so. Hence the freeze between: a call that began before may
//! write by a page that the kernel has pinned, which no protection notices.

use super::draft::{Laid, is_plain};
use super::mappings::USER_END;
use super::pages::Sink;
use crate::moving::Made;
use crate::moving::pager::{Incoming, PageSource, send};
use crate::moving::parked::script::host;
use crate::moving::process::freeze::Frozen;
use crate::moving::sharing::spread::userfault_of;
use crate::node::{Node, lock};
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_linux::page_scan::PageScan;
use dunix_linux::userfault::Userfault;
use dunix_migration::{After, PACK_WAIT, Rounds};
use dunix_transport::MeshStream;
use dunix_wire::Topic;
use dunix_wire::processes::resident::{Mapping, SliceHeader};
use dunix_wire::processes::{MoveId, Refusal, StreamOpening};
use rangemap::RangeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// Bytes that go by one stream. Between two it is looked whether the move is still wanted.
const SLICE_BYTES: u64 = 32 << 20;

/// Addresses of pages.
pub(crate) type Pages = RangeSet<u64>;

/// The memory of a process that has been copied, and whose writes are noticed.
pub(crate) struct Tracked {
    rounds: Rounds,
    /// Closed, it notices nothing any more.
    fault: Mutex<Option<Userfault>>,
    /// What has been sent at any time, if only as the word that it is zero.
    sent: Pages,
    /// That have travelled.
    pub(crate) bytes: u64,
}

/// What the target has of a frozen process.
#[derive(Default)]
pub(crate) struct Copied {
    pub(crate) sent: Pages,
    /// What has not changed since.
    pub(crate) unchanged: Pages,
}

/// Why nothing is copied ahead.
pub(super) enum NotCopied {
    /// The target has no page.
    NotBegun,
    /// It has some, which nobody knows: the draft is of no use any more.
    GivenUp,
}

impl Tracked {
    /// What the target has of the frozen process. `None`: too much would have to be sent while it stands still.
    pub(crate) fn copied(&self, host_pid: u32) -> Option<Copied> {
        let unchanged: Pages = self.sent.intersection(&protected(host_pid).ok()?).collect();
        let lacking = held_by(host_pid)?.max(bytes_of(&self.sent)) - bytes_of(&unchanged);
        let copied = Copied { sent: self.sent.clone(), unchanged };
        self.rounds.stands_still_for(lacking).then_some(copied)
    }

    /// Ends the tracking, which `smaps` shows. The kernel goes through all pages for that, so it is left for later where it can be.
    pub(crate) fn end(&self) {
        lock(&self.fault).take();
    }
}

/// Refuses who has a context of io_setup(2): what io_submit(2) has begun goes on writing, whatever threads do.
fn check_trackable(frozen: &Frozen) -> Result<(), Refusal> {
    if frozen.has_aio() { Err(host(Errno::BUSY, "tracking writes")) } else { Ok(()) }
}

/// The pages of a process that have not been written since they were protected.
fn protected(host_pid: u32) -> Result<Pages, Errno> {
    let mut runs = Vec::new();
    PageScan::of(host_pid)?.unwritten_pages(0..USER_END, &mut runs)?;
    Ok(runs.into_iter().collect())
}

/// Bytes of a process's own memory.
pub(crate) fn held_by(host_pid: u32) -> Option<u64> {
    Some(crate::host::held_bytes(&crate::host::proc_text(host_pid, "status").ok()?).0)
}

/// The parts of ranges that are not among some pages.
pub(super) fn outside<'a>(
    ranges: impl IntoIterator<Item = &'a Range<u64>>,
    pages: &Pages,
) -> Vec<Range<u64>> {
    ranges.into_iter().flat_map(|range| pages.gaps(range)).collect()
}

fn bytes_of(pages: &Pages) -> u64 {
    pages.iter().map(|run| run.end - run.start).sum()
}

/// Cuts pages into slices.
fn slices(pages: &Pages) -> Vec<Pages> {
    let (mut slices, mut room) = (Vec::<Pages>::new(), 0);
    for mut run in pages.iter().cloned() {
        while !run.is_empty() {
            if room == 0 {
                slices.push(Pages::new());
                room = SLICE_BYTES;
            }
            let part = run.start..run.end.min(run.start + room);
            (run.start, room) = (part.end, room - (part.end - part.start));
            slices.last_mut().into_iter().for_each(|slice| slice.insert(part.clone()));
        }
    }
    slices
}

/// A copying at work.
struct Copying<'a> {
    node: &'a Arc<Node>,
    id: MoveId,
    pid: Pid,
    host_pid: u32,
    to: NodeId,
    /// Where the target has room for pages.
    mapped: Arc<Pages>,
    tracked: Tracked,
}

impl Node {
    /// Copies the memory of a running process into the draft that the target of its move has: these mappings.
    pub(super) async fn copy_ahead(
        self: &Arc<Node>,
        (id, to): (MoveId, NodeId),
        (pid, host_pid): (Pid, u32),
        mappings: &[Mapping],
        rounds: Rounds,
    ) -> Result<Tracked, NotCopied> {
        let plain = mappings.iter().filter(|mapping| is_plain(mapping));
        let mapped = Arc::new(plain.map(|mapping| mapping.start..mapping.end).collect());
        let fault = self.track(pid, &mapped).await.map_err(|refusal| {
            tracing::debug!(%pid, %refusal, "its writes are not tracked");
            NotCopied::NotBegun
        })?;
        let tracked =
            Tracked { rounds, fault: Mutex::new(Some(fault)), sent: Pages::new(), bytes: 0 };
        let mut copying = Copying { node: self, id, pid, host_pid, to, mapped, tracked };
        let outcome = copying.run().await;
        let tracked = copying.tracked;
        tracing::info!(%pid, ?outcome, rounds = ?tracked.rounds, "memory was copied ahead");
        if outcome == Ok(After::Freeze) {
            return Ok(tracked);
        }
        let _ = self.runtime.spawn_blocking(move || tracked.end()).await;
        Err(NotCopied::GivenUp)
    }

    /// Has the kernel notice writes to the mappings that lie in some pages. To whole ones: a part would become a mapping of its
    /// own, and mremap(2) of the whole would fail.
    async fn track(self: &Arc<Node>, pid: Pid, pages: &Pages) -> Result<Userfault, Refusal> {
        let frozen = self.freeze(pid).await?;
        let fault = userfault_of(self, frozen.hall(), pid.get(), Userfault::take_tracking).await;
        let is_meant = |area: &&super::smaps::Area| {
            area.inode == 0 && !area.is_shared && pages.overlaps(&(area.start..area.end))
        };
        let fault = fault.and_then(|fault| {
            check_trackable(&frozen)?;
            for area in frozen.areas().iter().filter(is_meant) {
                let registered = fault.register_tracking(area.start, area.end - area.start);
                registered.map_err(|errno| host(errno, "tracking writes"))?;
            }
            Ok(fault)
        });
        frozen.thaw().await;
        fault
    }

    /// Puts a slice of pages into the draft of a process that may come. If it fails, there is no draft any more.
    pub(crate) async fn take_slice(
        self: Arc<Node>,
        from: NodeId,
        SliceHeader { id, pid, bytes_lacking }: SliceHeader,
        stream: MeshStream,
    ) {
        let Some(mut laid) = (id.source == from).then(|| self.take_laid(id, pid)).flatten() else {
            return stream.reset();
        };
        let Ok(_room) = self.hold_room(bytes_lacking) else { return stream.reset() };
        if !laid.is_filled && laid.allow_huge_pages(&self).await.is_err() {
            return stream.reset();
        }
        let (node, mut pages) = (self.clone(), Incoming::over(stream));
        let filling = self.runtime.spawn_blocking(move || {
            let Laid { shell, mappings, .. } = &laid;
            let nothing = Made::default();
            let mut sink = Sink::new(shell.hall.host_pid, mappings, &nothing);
            let staged = pages.stage(|at, content| sink.put(at, content));
            let staged =
                node.runtime.block_on(async { tokio::time::timeout(PACK_WAIT, staged).await });
            if let Ok(Ok(_)) = staged {
                laid.is_filled = true;
                node.give_laid_back((id, pid), laid);
                pages.finish();
            }
        });
        let _ = filling.await;
    }
}

impl Copying<'_> {
    async fn run(&mut self) -> Result<After, Refusal> {
        loop {
            let written = self.protect().await?;
            let frozen = self.node.freeze(self.pid).await?;
            let trackable = check_trackable(&frozen);
            frozen.thaw().await;
            trackable?;
            let mut lacking =
                bytes_of(&outside(written.iter(), &self.tracked.sent).into_iter().collect());
            for slice in slices(&written) {
                let began = Instant::now();
                lacking -= self.send(&slice, lacking).await?;
                if self.tracked.rounds.note(bytes_of(&slice), began.elapsed()) {
                    let written = self.bytes_changed().await?;
                    if let Some(end) = self.tracked.rounds.end_sample(written) {
                        return Ok(end);
                    }
                }
            }
            let written = self.bytes_changed().await?;
            match self.tracked.rounds.end_round(written) {
                After::Round => {}
                end => return Ok(end),
            }
        }
    }

    /// Protects the pages that are not, and returns them.
    async fn protect(&self) -> Result<Pages, Refusal> {
        let mapped = self.mapped.clone();
        self.scan(move |host_pid| {
            let (scan, mut runs) = (PageScan::of(host_pid)?, Vec::new());
            mapped.iter().try_for_each(|range| scan.protect_written(range.clone(), &mut runs))?;
            Ok(runs.into_iter().collect())
        })
        .await
    }

    /// What has been written since, also where it is not tracked.
    async fn bytes_changed(&self) -> Result<u64, Refusal> {
        self.scan(|host_pid| {
            let protected = bytes_of(&protected(host_pid)?);
            Ok(held_by(host_pid).ok_or(Errno::SRCH)?.saturating_sub(protected))
        })
        .await
    }

    async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce(u32) -> Result<T, Errno> + Send + 'static,
    ) -> Result<T, Refusal> {
        let host_pid = self.host_pid;
        let found = self.node.runtime.spawn_blocking(move || work(host_pid)).await;
        let found = found.map_err(|_| Refusal::ShuttingDown)?;
        found.map_err(|errno| host(errno, "looking for written pages"))
    }

    /// Sends a slice to a target that lacks so many bytes altogether; returns how many of those it has had.
    async fn send(&mut self, slice: &Pages, bytes_lacking: u64) -> Result<u64, Refusal> {
        let (node, id, pid) = (self.node, self.id, self.pid);
        node.with(|state, now| state.moves.machine().postpone(now, id))?;
        // Zeros need not travel where the target has nothing yet.
        let rest = outside(slice.iter(), &self.tracked.sent);
        let new = rest.iter().map(|run| run.end - run.start).sum();
        let needed = slice.intersection(&self.tracked.sent).collect();
        let source = PageSource::safe(self.host_pid, needed, rest);
        self.tracked.sent.extend(slice.iter().cloned());
        let opening = StreamOpening::Slice(SliceHeader { id, pid, bytes_lacking });
        let mesh = node.mesh.as_ref().ok_or(Refusal::NodeNotLive)?;
        let stream = mesh.open_stream(self.to, Topic::Processes, dunix_wire::encode(&opening));
        let stream = stream.await.map_err(|_| Refusal::NodeNotLive)?;
        let sending = {
            let _threads = node.page_threads.enter();
            tokio::spawn(tokio::time::timeout(PACK_WAIT, send(source, stream)))
        };
        let Ok(Ok(Ok(bytes))) = sending.await else {
            return Err(host(Errno::PIPE, "copying memory ahead"));
        };
        self.tracked.bytes += bytes;
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_have_all_pages_once() {
        let pages: Pages = [0..4096, 8192..2 * SLICE_BYTES + 8192].into_iter().collect();
        let slices = slices(&pages);
        let bytes: Vec<u64> = slices.iter().map(bytes_of).collect();
        assert_eq!(bytes, [SLICE_BYTES, SLICE_BYTES, 4096]);
        assert_eq!(slices.into_iter().flatten().collect::<Pages>(), pages);
    }
}
