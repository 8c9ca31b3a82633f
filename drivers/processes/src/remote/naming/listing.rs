//! `/dev/shm` and `/dev/pts`, each as one folder: a listing has the names of all nodes that keep any.
//!
//! Names stand in the order of a hash, which is the position of the descriptor, too. So a listing goes on where it was, whatever is made or
//! removed meanwhile and wherever its process is then.

use super::{shm, terminals};
use crate::moving::is_hidden_name;
use crate::node::Node;
use crate::remote::home::execute;
use dunix_guest_abi::doorbell::MEMORY_LIST_BYTES;
use dunix_ids::{NodeId, Pid};
use dunix_linux::place::open_inside;
use dunix_linux::{Errno, Result};
use dunix_wire::Topic;
use dunix_wire::processes::{CallOutcome, MemoryEntry, ProcessesAnswer, ProcessesCall};
use rustix::fs::{AtFlags, Dir, OFlags, statat};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Bytes of `struct linux_dirent64` before its name.
const HEAD_BYTES: usize = 19;
/// Names that a node tells at a time: more than have room in one answer to a guest.
const TOLD_MAX: usize = MEMORY_LIST_BYTES / HEAD_BYTES;
/// The places of `.` and `..`; names have greater ones.
const DOTS: [(u32, &[u8]); 2] = [(1, b"."), (2, b"..")];
/// How long a node may take; then the listing fails with `EIO`.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// What is listed.
#[derive(Clone, Copy)]
pub(crate) enum Folder {
    Memory,
    Terminals,
}

impl Node {
    /// Begins to list, for a process, what stands behind a position; the ticket.
    pub(crate) fn begin_listing(
        self: &Arc<Node>,
        pid: Pid,
        folder: Folder,
        after: u64,
        room: u64,
    ) -> Result<u64> {
        let after = u32::try_from(after).unwrap_or(u32::MAX);
        let room = usize::try_from(room).unwrap_or(usize::MAX).min(MEMORY_LIST_BYTES);
        self.begin_own(pid, |node, _| async move {
            let mut entries = match folder {
                Folder::Memory => node.all_of_memory(after).await?,
                Folder::Terminals => node.all_terminals(after).await?,
            };
            entries.extend(DOTS.map(dot));
            entries.retain(|entry| entry.place > after);
            let (next, records) = records_of(entries, room)?;
            let data = [&u64::from(next.unwrap_or(after)).to_ne_bytes()[..], &records].concat();
            Ok(CallOutcome { data, ..execute::value(records.len()) })
        })
    }

    async fn all_of_memory(self: &Arc<Node>, after: u32) -> Result<Vec<MemoryEntry>> {
        let mut asked = JoinSet::new();
        for keeper in self.memory_keepers().await? {
            let node = self.clone();
            asked.spawn(async move { node.names_at(keeper, after).await });
        }
        let mut entries = Vec::new();
        for told in asked.join_all().await {
            entries.extend(told?);
        }
        Ok(entries)
    }

    /// Those of all nodes that answer.
    async fn all_terminals(self: &Arc<Node>, after: u32) -> Result<Vec<MemoryEntry>> {
        let mut entries = self.names_here(Folder::Terminals, after).await?;
        for answer in self.ask_all(&ProcessesCall::ListTerminals { after }).await {
            if let ProcessesAnswer::Entries(told) = answer {
                entries.extend(told);
            }
        }
        Ok(entries)
    }

    /// The nodes that may have names, and this one.
    async fn memory_keepers(&self) -> Result<BTreeSet<NodeId>> {
        let keepers = match self.mesh.as_ref().filter(|_| !self.is_founder()) {
            None => self.names.memory_keepers(),
            Some(mesh) => {
                let body = dunix_wire::encode(&ProcessesCall::MemoryKeepers);
                let answer = mesh.call_founder(Topic::Processes, body, ANSWER_WITHIN).await;
                match answer.map(|answer| dunix_wire::decode(&answer)) {
                    Ok(Ok(ProcessesAnswer::Nodes(keepers))) => keepers,
                    _ => return Err(Errno::IO),
                }
            }
        };
        Ok(keepers.into_iter().chain([self.id]).collect())
    }

    async fn names_at(self: &Arc<Node>, keeper: NodeId, after: u32) -> Result<Vec<MemoryEntry>> {
        let Some(mesh) = self.mesh.as_ref().filter(|_| keeper != self.id) else {
            return self.names_here(Folder::Memory, after).await;
        };
        let body = dunix_wire::encode(&ProcessesCall::ListMemory { after });
        let answer = mesh.call(keeper, Topic::Processes, body, ANSWER_WITHIN).await;
        match answer.map(|answer| dunix_wire::decode(&answer)) {
            Ok(Ok(ProcessesAnswer::Entries(entries))) => Ok(entries),
            _ => Err(Errno::IO),
        }
    }

    /// This node's next names behind a place.
    pub(crate) async fn names_here(
        self: &Arc<Node>,
        folder: Folder,
        after: u32,
    ) -> Result<Vec<MemoryEntry>> {
        let path = match folder {
            Folder::Memory => shm::FOLDER,
            Folder::Terminals => terminals::FOLDER.as_bytes(),
        };
        let node = self.clone();
        let list = move || {
            let folder = open_inside(path, OFlags::DIRECTORY)?;
            let mut names = BTreeSet::new();
            for entry in Dir::read_from(&folder)? {
                let name = entry?.file_name().to_bytes().to_vec();
                if !is_hidden_name(&name) && DOTS.iter().all(|(_, dots)| *dots != name) {
                    names.insert((place_of(&name), name));
                }
            }
            let entry = |(place, name): (u32, Vec<u8>)| {
                let stat = statat(&folder, &*name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
                let (inode, kind) = (node.arena.shown_place(&stat).1, kind_of(stat.st_mode));
                Some(MemoryEntry { place, name, inode, kind })
            };
            let behind = names.into_iter().filter(|(place, _)| *place > after);
            Ok(behind.filter_map(entry).take(TOLD_MAX).collect())
        };
        // Terminals are listed whatever has become of `/dev/shm`.
        self.run_at_root((self.ids_base, self.ids_base), list)?.await.unwrap_or(Err(Errno::IO))
    }
}

fn dot((place, name): (u32, &[u8])) -> MemoryEntry {
    const DIRECTORY: u32 = 0o040_000;
    MemoryEntry { place, name: name.to_vec(), inode: 1, kind: kind_of(DIRECTORY) }
}

/// `IFTODT` of dirent.h.
fn kind_of(mode: u32) -> u8 {
    (mode >> 12 & 0xf) as u8
}

/// FNV-1a, in 31 bits: some kernels let a folder in memory have no greater positions.
fn place_of(name: &[u8]) -> u32 {
    let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    (name.iter().fold(0x811c_9dc5, mix) >> 1).max(DOTS[1].0 + 1)
}

/// The first entries as getdents64(2) gives them, in so many bytes at most, and the place of the last. Those of one place are not parted.
///
/// # Errors
/// `EINVAL` if there is no room for any.
fn records_of(mut entries: Vec<MemoryEntry>, room: usize) -> Result<(Option<u32>, Vec<u8>)> {
    entries.sort_unstable();
    entries.dedup_by(|next, entry| next.name == entry.name);
    let (mut last, mut records) = (None, Vec::new());
    for alike in entries.chunk_by(|one, other| one.place == other.place) {
        let more: Vec<u8> = alike.iter().flat_map(record_of).collect();
        if records.len() + more.len() > room {
            return if last.is_some() { Ok((last, records)) } else { Err(Errno::INVAL) };
        }
        records.extend(more);
        last = alike.first().map(|entry| entry.place);
    }
    Ok((last, records))
}

fn record_of(MemoryEntry { place, name, inode, kind }: &MemoryEntry) -> Vec<u8> {
    let bytes = (HEAD_BYTES + name.len() + 1).next_multiple_of(8);
    let length = u16::try_from(bytes).unwrap_or(u16::MAX).to_ne_bytes();
    let (inode, next) = (inode.to_ne_bytes(), u64::from(*place).to_ne_bytes());
    let mut record = [&inode[..], &next, &length, &[*kind], name].concat();
    record.resize(bytes, 0);
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_one_place_are_listed_together_and_each_once() {
        let entries = [(9, &b"c"[..]), (7, b"a"), (9, b"b"), (7, b"a")].map(dot).to_vec();
        let listed = |room| records_of(entries.clone(), room).map(|(at, all)| (at, all.len()));
        assert_eq!(listed(23), Err(Errno::INVAL));
        assert_eq!(listed(71), Ok((Some(7), 24)));
        assert_eq!(listed(72), Ok((Some(9), 72)));
        assert_eq!(records_of(Vec::new(), 0), Ok((None, Vec::new())));
    }
}
