//! Shared mappings of the tree's files that mprotect(2) makes writable: they need what mmap(2) does for those that are so from the start.

use super::visit::Wanted;
use crate::call::Caller;
use crate::moving::{Area, is_of_tree, mapped_file, shared_areas_of};
use crate::node::Node;
use dunix_guest_abi::{doorbell::REMOTE_NOT, tree};
use dunix_ids::Ino;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::CallOutcome;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Arc;

impl Node {
    /// The mappings in a range that are such and cannot be written yet, one for each file.
    fn protected_files(&self, host_tid: u32, range: Range<u64>) -> Result<Vec<Area>> {
        let mut areas = shared_areas_of(host_tid)?;
        areas.retain(|area| {
            let is_met = area.start < range.end && range.start < area.end;
            is_met && !area.is_writable() && is_of_tree(self, area)
        });
        areas.dedup_by_key(|area| area.inode);
        Ok(areas)
    }

    /// Begins to bring the caller to those who write the files in a range, and tells their authorities; the ticket of the call.
    pub(crate) fn begin_unprotecting(
        self: &Arc<Node>,
        caller: Caller,
        range: Range<u64>,
    ) -> Result<u64> {
        self.begin_own(caller.pid, |node, cancelled| async move {
            let looker = node.clone();
            let look = move || looker.protected_files(caller.host_tid, range);
            let areas = node.runtime.spawn_blocking(look).await.map_err(|_| Errno::NOMEM)??;
            // Who went to each would go back and forth for ever if they are written at several nodes.
            if let Some(first) = areas.first() {
                let wanted = Arc::new(Wanted::Mapping(Ino(first.inode)));
                node.go_to_keeper(caller.pid, &wanted, &cancelled).await?;
            }
            let told = node.runtime.clone().spawn_blocking(move || {
                for file in areas.iter().filter_map(|it| mapped_file(&node, caller.host_tid, it)) {
                    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
                    // Not every file system knows it.
                    let _ = rustix::fs::getxattr(link, tree::MAPS, &mut [0_u8; 0][..]);
                    // Has the kernel ask for the size.
                    let _ = rustix::fs::fstat(&file);
                }
            });
            told.await.map_err(|_| Errno::NOMEM)?;
            Ok(CallOutcome { value: REMOTE_NOT, ..CallOutcome::default() })
        })
    }
}
