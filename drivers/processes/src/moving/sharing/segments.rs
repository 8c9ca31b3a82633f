//! Segments of System V's shared memory that move (svipc(7)): programs name them by numbers, which they keep.

use super::named::Coming;
use crate::moving::memory::smaps::Area;
use crate::node::{Node, lock};
use dunix_linux::{Errno, segments};
use dunix_wire::processes::resident::MemorySegment;
use dunix_wire::processes::{IpcKind, SharedName};
use std::sync::{Arc, Mutex};

/// The number of the segment that a mapping shows.
pub(crate) fn number_of(area: &Area) -> Option<i32> {
    area.is_segment().then(|| i32::try_from(area.inode).ok()).flatten()
}

/// What it is here, and its size.
pub(super) fn describe(node: &Node, id: i32) -> Result<(MemorySegment, u64), Errno> {
    let status = segments::status(id)?;
    let guest_id = |id: u32| id.saturating_sub(node.ids_base);
    let segments::Status { key, bytes, mode, is_removed, .. } = status;
    let (uid, gid) = (guest_id(status.uid), guest_id(status.gid));
    Ok((MemorySegment { id, key, mode, uid, gid, is_removed }, bytes))
}

/// By what it is found: its number, and its key unless it was made by `IPC_PRIVATE` or is removed.
pub(super) fn names_of(segment: &MemorySegment) -> Vec<SharedName> {
    let mut names = vec![SharedName::Number(IpcKind::SharedMemory, segment.id)];
    if segment.key != 0 {
        names.push(SharedName::Key(IpcKind::SharedMemory, segment.key));
    }
    names
}

/// One that has come. Dropped before it is [published](Segment::publish), it is gone.
pub(super) struct Segment {
    described: MemorySegment,
    /// How the kernel numbers its owner.
    owner: (u32, u32),
    attached: Mutex<Option<segments::Attached>>,
    coming: Mutex<Option<Coming>>,
}

impl Segment {
    /// Makes an empty one, which the guests' root may attach.
    pub(super) async fn make(
        node: &Arc<Node>,
        described: &MemorySegment,
        bytes: u64,
    ) -> Result<Segment, Errno> {
        let id = |id: u32| node.ids_base.checked_add(id).ok_or(Errno::PROTO);
        let owner = (id(described.uid)?, id(described.gid)?);
        let key = if described.is_removed { 0 } else { described.key };
        let coming = Coming::try_new(node, described).await.ok_or(Errno::EXIST)?;
        let _turn = node.numbering.turn(IpcKind::SharedMemory, &node.runtime).await;
        let attached = segments::Attached::make(described.id, key, bytes)?;
        let (attached, coming) = (Mutex::new(Some(attached)), Mutex::new(Some(coming)));
        let segment = Segment { described: *described, owner, attached, coming };
        segments::change(described.id, (node.ids_base, node.ids_base), 0o600)?;
        Ok(segment)
    }

    pub(super) fn id(&self) -> i32 {
        self.described.id
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), Errno> {
        lock(&self.attached).as_ref().ok_or(Errno::PROTO)?.write(offset, bytes)
    }

    /// Whoever is to have it has it attached: it becomes what it was.
    pub(super) fn publish(&self) -> Result<(), Errno> {
        let _coming = lock(&self.coming).take();
        let MemorySegment { id, mode, is_removed, .. } = self.described;
        segments::change(id, self.owner, mode)?;
        if is_removed {
            segments::remove(id)?;
        }
        *lock(&self.attached) = None;
        Ok(())
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if lock(&self.attached).take().is_some() {
            let _ = segments::remove(self.described.id);
        }
    }
}
