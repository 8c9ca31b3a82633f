//! What keeps a process where it is, as far as that shows while it runs.

use crate::host;
use crate::moving::memory::mappings::{
    areas_of, check_count, has_bound_pages, shared_areas_of, unmovable,
};
use crate::moving::memory::smaps::Area;
use crate::moving::process::{
    freeze,
    image::{bound_by_ipc, check_filters, refusal_of},
};
use crate::moving::sharing::segments;
use crate::moving::sharing::sharers::{is_memory, is_memory_file, key_of};
use crate::moving::sharing::spread_file::is_below_a_folder;
use crate::node::Node;
use crate::remote::{
    LOCKED, MESSAGE_QUEUE, OWNED, bound_object, bound_watch, has_locked, has_owner,
};
use dunix_guest_abi::PTS_MAJOR;
use dunix_ids::Pid;
use dunix_keeper::protocol::common_device;
use dunix_wire::processes::Refusal;
use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxFlags, major, makedev, minor, statx};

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
            if let Some(what) = self.bond_of(host_pid, fd, &link) {
                return Err(Refusal::Descriptor { fd, what: what.into() });
            }
        }
        let areas = areas_of(host_pid, "smaps").unwrap_or_default();
        check_count(&areas)?;
        let is_spread = |area: &Area| self.shared.replica_of(&key_of(area)).is_some();
        let stays = |area: &&Area| is_memory(area) && is_below_a_folder(area) && !is_spread(area);
        if let Some(area) = areas.iter().find(stays) {
            return Err(Refusal::SharedMemory { mapping: Refusal::text(&area.shown()) });
        }
        let attached: Vec<i32> = areas.iter().filter_map(segments::number_of).collect();
        let ipc = self.look(|state| Some(state.locals.get(&pid)?.ipc.clone()));
        if ipc.is_some_and(|ipc| ipc.bond(&attached).is_some()) {
            return Err(bound_by_ipc());
        }
        // Devices and hugetlbfs.
        let mut files = areas.iter().filter(|area| area.path().is_some());
        let bound = files.find(|area| area.has(b"io") || area.has(b"pf") || has_bound_pages(area));
        bound.map_or_else(|| check_filters(host_pid), |area| Err(unmovable(area)))
    }

    /// What a descriptor is, if it keeps its process here.
    fn bond_of(&self, host_pid: u32, fd: i32, link: &[u8]) -> Option<&'static str> {
        if !link.starts_with(b"/") {
            return bound_object(link).or_else(|| bound_watch(host_pid, fd, link));
        }
        let file = cached(&format!("/proc/{host_pid}/fd/{fd}"))?;
        if FileType::from_raw_mode(file.stx_mode.into()) == FileType::Directory {
            return has_owner(&host::take_fd(host_pid, fd).ok()?).then_some(OWNED);
        }
        if is_memory_file(link, || Some(device_of(&file))) {
            // Memory that is mapped moves, with its locks.
            return (has_locked(host_pid, fd).ok()? && !self.is_mapped(&file)).then_some(LOCKED);
        }
        let device = is_own_device(host_pid, fd, link).then_some("a device of this node");
        device.or_else(|| is_queue(&file, link).then_some(MESSAGE_QUEUE))
    }

    /// Whether a process of this node shares a file by a mapping.
    fn is_mapped(&self, file: &Statx) -> bool {
        let host_pids: Vec<u32> =
            self.look(|state| state.locals.keys().filter_map(|pid| state.host_pid(*pid)).collect());
        let mut areas =
            host_pids.into_iter().flat_map(|it| shared_areas_of(it).unwrap_or_default());
        areas.any(|area| (area.st_dev(), area.inode) == (device_of(file), file.stx_ino))
    }
}

/// What the kernel knows of a file: nobody waits for the tree.
fn cached(path: &str) -> Option<Statx> {
    statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE | StatxFlags::INO).ok()
}

fn device_of(file: &Statx) -> u64 {
    makedev(file.stx_dev_major, file.stx_dev_minor)
}

/// Whether a file is a POSIX message queue, whose link looks like that of a file in the root.
fn is_queue(file: &Statx, link: &[u8]) -> bool {
    link.iter().rposition(|byte| *byte == b'/') == Some(0)
        && cached("/dev/mqueue").is_some_and(|queues| device_of(&queues) == device_of(file))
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
