//! Pages that follow a process: which may, how the target asks its kernel to miss them, and what
//! happens to processes that will never have them.

use super::mappings::Look;
use crate::moving::pager::{Incoming, Lost, Paging, PagingEnd};
use crate::moving::parked::hall::Hall;
use crate::moving::parked::script::{Particulars, Script, host};
use crate::moving::parked::syscalls::{CLOSE, IOCTL};
use crate::moving::process::shell::FIRST;
use crate::node::{Local, Node, State};
use dunix_guest_abi::doorbell::{NR, OP_MOVE_DESCRIPTORS};
use dunix_guest_abi::moving::ParkRecord;
use dunix_ids::Pid;
use dunix_linux::userfault::{DEVICE, MAKE, MAKE_FLAGS, PAGE, Userfault};
use dunix_wire::processes::image::DescriptorKind;
use dunix_wire::processes::{DescriptorImage, Refusal};
use rustix::fs::{Mode, OFlags, open};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a move waits for the pages of the last one before it is refused.
pub(crate) const ARRIVING_WAIT: Duration = Duration::from_secs(1);

/// Pages that every thread touches as it resumes, or the kernel for it: its thread control block
/// (thread-local storage lies below), its rseq area, the word that is cleared at its end. And what
/// the kernel shows in `/proc`, `shown`: it waits for no pager there, and shows nothing instead.
pub(crate) fn touched_at_once(
    records: &[ParkRecord],
    shown: &Range<u64>,
    areas: &[Look],
) -> Vec<Range<u64>> {
    let mut pages = Vec::new();
    if !shown.is_empty() {
        pages.push(shown.start & !(PAGE - 1)..shown.end.saturating_add(PAGE - 1) & !(PAGE - 1));
    }
    for record in records {
        let around = record.fs_base.saturating_sub(PAGE)..record.fs_base.saturating_add(PAGE);
        for range in [around, word(record.rseq_area), word(record.clear_tid)] {
            pages.push(range.start & !(PAGE - 1)..range.end.saturating_add(PAGE - 1) & !(PAGE - 1));
        }
    }
    pages.sort_unstable_by_key(|range| range.start);
    let mut within = Vec::new();
    let mut done = 0;
    for page in pages {
        for look in areas.iter().filter(|look| look.may_follow) {
            let start = page.start.max(look.range.start).max(done);
            let end = page.end.min(look.range.end);
            if start < end {
                within.push(start..end);
                done = end;
            }
        }
    }
    within
}

/// Whether a process reaches its own memory by a descriptor, for which the kernel waits for no pager: no page may follow then.
pub(crate) fn is_own_memory(descriptor: &DescriptorImage) -> bool {
    matches!(&descriptor.kind, DescriptorKind::File { path, .. } if path == b"/proc/self/mem")
}

fn word(address: u64) -> Range<u64> {
    address..address.saturating_add(u64::from(address != 0) * 8)
}

/// The doorbell by which a thread that waits for scripts takes descriptors.
pub(crate) const TAKE: [u64; 6] = [OP_MOVE_DESCRIPTORS, 0, 0, 0, 0, 0];

/// Has the shell make a userfaultfd of its memory and takes it. One descriptor remains open in the shell.
pub(crate) async fn userfault_of(node: &Node, hall: &Hall) -> Result<Userfault, Refusal> {
    let number = make_userfault(node, hall, FIRST, 0).await?;
    let taken = Userfault::take(hall.host_pid, number);
    taken.map_err(|errno| host(errno, "preparing for pages that follow"))
}

/// Has a thread that waits for scripts make a userfaultfd of its memory; returns its number there. `free`: a number that it does not use.
pub(crate) async fn make_userfault(
    node: &Node,
    hall: &Hall,
    owner: u32,
    free: i32,
) -> Result<i32, Refusal> {
    let doing = "preparing for pages that follow";
    // The guests' root may have put a link or a FIFO there.
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let device = open(DEVICE, flags, Mode::empty()).map_err(|errno| host(errno, doing))?;
    hall.offer_descriptors(vec![(device, vec![free])]);
    let mut script = Script::new();
    script.must("taking a device", NR, TAKE);
    let device = u64::from(free.cast_unsigned());
    // The device is closed in any case: it is no guest's to have.
    let made = script.may(IOCTL, [device, MAKE, MAKE_FLAGS, 0, 0, 0]);
    script.must("closing a device", CLOSE, [device, 0, 0, 0, 0, 0]);
    let outcome = node.run_script(hall, owner, &script, &Particulars::default()).await?;
    let number = outcome.value(made).map_err(|errno| host(errno, "making a userfaultfd"))?;
    i32::try_from(number).map_err(|_| Refusal::Protocol)
}

/// The pages of an arrival that does not run yet. Dropped, they are given up.
#[derive(Default)]
pub(crate) struct Unreleased(Option<Paging>);

impl Unreleased {
    pub(crate) fn get(&self) -> Option<Paging> {
        self.0.clone()
    }

    /// Whether some will not come. Nobody waits for them: what lacks them reads as zeros.
    pub(crate) fn is_lost(&self) -> bool {
        self.0.as_ref().is_some_and(Paging::is_lost)
    }

    /// The process runs from now on.
    pub(crate) fn release(mut self) -> Option<Paging> {
        self.0.take()
    }
}

impl Drop for Unreleased {
    fn drop(&mut self) {
        if let Some(paging) = &self.0 {
            paging.give_up();
        }
    }
}

/// Registers the ranges whose pages follow; the future starts to serve them.
pub(crate) fn page_in(
    node: &Arc<Node>,
    pid: Pid,
    pages: Incoming,
    fault: Userfault,
    late: &[(u64, u64)],
) -> Result<(Unreleased, impl Future<Output = Result<(), Refusal>> + use<>), Refusal> {
    let ranges: Vec<Range<u64>> = late.iter().map(|&(start, end)| start..end).collect();
    let known = Arc::new(std::sync::OnceLock::<Paging>::new());
    let _threads = node.page_threads.enter();
    let (node, ours) = (Arc::downgrade(node), known.clone());
    let kill = move |lost: &Lost| {
        if let (Some(node), Some(paging)) = (Weak::upgrade(&node), ours.get()) {
            node.kill_who_lacks(paging, lost);
        }
        // Nobody lacks them if the move was given up, or the process has ended meanwhile.
        tracing::debug!(%pid, %lost, "no more pages come");
    };
    let paging = pages.page_in(fault, &ranges, kill);
    let (paging, serve) = paging.map_err(|errno| host(errno, "registering pages that follow"))?;
    // Before anything of it runs; until then there is nobody to kill but the arrival, which its
    // owner ends.
    let _ = known.set(paging.clone());
    let serve = async { serve.await.map_err(|errno| host(errno, "serving pages that follow")) };
    Ok((Unreleased(Some(paging)), serve))
}

impl Node {
    /// Kills all processes that lack pages of a move.
    fn kill_who_lacks(&self, paging: &Paging, lost: &Lost) {
        let lacking: Vec<(Pid, Option<u32>)> = self.look(|state| {
            let lacks = |local: &Local| local.paging.as_ref().is_some_and(|p| p.is_same(paging));
            let pids = state.locals.iter().filter(|(_, local)| lacks(local)).map(|(pid, _)| *pid);
            pids.map(|pid| (pid, state.host_pid(pid))).collect()
        });
        for (pid, host_pid) in lacking {
            tracing::error!(%pid, %lost, "a process is killed: its pages will not come");
            self.note(pid, format!("it was killed: {lost}"));
            if let Some(host_pid) = host_pid {
                crate::launch::kill(host_pid);
            }
        }
    }
}

impl Local {
    /// Whether pages of its last move, or of its parent's, have not come.
    pub(crate) fn lacks_pages(&self) -> bool {
        self.paging.as_ref().is_some_and(|paging| paging.end() != Some(PagingEnd::Complete))
    }

    /// It has ended or executed: the rest need not come for it.
    pub(crate) fn give_up_pages(&mut self) {
        self.paging.take().inspect(Paging::note_end_of_space);
    }
}

impl State {
    /// The pages that a process and what it forks still lack.
    pub(crate) fn paging_of(&self, pid: Pid) -> Option<Paging> {
        self.locals.get(&pid).filter(|local| local.lacks_pages())?.paging.clone()
    }

    /// Whether a process lacks pages that will not come: it must not run.
    pub(crate) fn lacks_lost_pages(&self, pid: Pid) -> bool {
        let paging = self.locals.get(&pid).and_then(|local| local.paging.as_ref());
        paging.is_some_and(Paging::is_lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(range: Range<u64>, may_follow: bool) -> Look {
        Look { range, is_whole: false, may_follow }
    }

    #[test]
    fn what_is_touched_at_once_lies_in_what_may_follow() {
        let zero = ParkRecord::default();
        let looks = [look(0x10_000..0x20_000, true), look(0x30_000..0x40_000, false)];
        assert!(touched_at_once(&[zero], &(0..0), &looks).is_empty());
        let inside = ParkRecord { fs_base: 0x15_740, rseq_area: 0x15_fe0, ..zero };
        let outside = ParkRecord { fs_base: 0x35_740, clear_tid: 0x10_010, ..zero };
        let pages = touched_at_once(&[inside, outside], &(0x1f_100..0x21_000), &looks);
        assert_eq!(pages, [0x10_000..0x11_000, 0x14_000..0x17_000, 0x1f_000..0x20_000]);
    }
}
