//! What keeps a process where it is, as far as that shows while it runs.

use crate::host;
use crate::moving::memory::mappings::{areas_of, has_bound_pages, unmovable};
use crate::moving::process::{
    freeze,
    image::{bound_by_ipc, refusal_of},
};
use crate::moving::sharing::segments;
use crate::node::Node;
use crate::remote::{MESSAGE_QUEUE, bound_object};
use dunix_guest_abi::PTS_MAJOR;
use dunix_ids::Pid;
use dunix_keeper::protocol::common_device;
use dunix_wire::processes::Refusal;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, major, minor, statx};

impl Node {
    /// Looks for a reason why a move would be refused. Blocks.
    pub(crate) fn check_movable(&self, pid: Pid, host_pid: u32) -> Result<(), Refusal> {
        self.look(|state| state.table.check_move(pid))?;
        if self.tracing.is_traced(host_pid) {
            return Err(Refusal::Traced);
        }
        freeze::is_stopped(host_pid)?;
        self.check_namespaces(host_pid).map_err(refusal_of)?;
        for (fd, link) in host::descriptor_links(host_pid).unwrap_or_default() {
            let device = is_own_device(host_pid, fd, &link).then_some("a device of this node");
            let queue = || is_queue(host_pid, fd, &link).then_some(MESSAGE_QUEUE);
            if let Some(what) = device.or_else(|| bound_object(&link)).or_else(queue) {
                return Err(Refusal::Descriptor { fd, what: what.into() });
            }
        }
        let areas = areas_of(host_pid, "smaps").unwrap_or_default();
        let attached: Vec<i32> = areas.iter().filter_map(segments::number_of).collect();
        let ipc = self.look(|state| Some(state.locals.get(&pid)?.ipc.clone()));
        if ipc.is_some_and(|ipc| ipc.bond(&attached).is_some()) {
            return Err(bound_by_ipc());
        }
        // Devices and hugetlbfs.
        let mut files = areas.iter().filter(|area| area.path().is_some());
        let bound = files.find(|area| area.has(b"io") || area.has(b"pf") || has_bound_pages(area));
        bound.map_or(Ok(()), |area| Err(unmovable(area)))
    }
}

/// Whether a descriptor is of a POSIX message queue, whose link looks like that of a file in the root.
fn is_queue(host_pid: u32, fd: i32, link: &[u8]) -> bool {
    // Nobody waits for the tree.
    let device = |path: &str| {
        let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE).ok()?;
        Some((found.stx_dev_major, found.stx_dev_minor))
    };
    link.iter().rposition(|byte| *byte == b'/') == Some(0)
        && device(&format!("/proc/{host_pid}/fd/{fd}"))
            .is_some_and(|its| device("/dev/mqueue") == Some(its))
}

/// Whether a descriptor is of a device that is neither every node's nor a terminal.
fn is_own_device(host_pid: u32, fd: i32, link: &[u8]) -> bool {
    let is_own = |stat: rustix::fs::Stat| match FileType::from_raw_mode(stat.st_mode) {
        FileType::CharacterDevice => {
            let is_terminal =
                matches!((major(stat.st_rdev), minor(stat.st_rdev)), (PTS_MAJOR, _) | (5, 2));
            !is_terminal && common_device(&stat).is_none()
        }
        kind => kind == FileType::BlockDevice,
    };
    // Nobody waits for the tree.
    link.starts_with(b"/dev/")
        && rustix::fs::stat(format!("/proc/{host_pid}/fd/{fd}")).is_ok_and(is_own)
}
