//! Files that processes only read are looked up at their next node while they still run. Its kernel knows the names then, and to open
//! them is no question to the authority. For [written](super::written) ones that gains little: each open asks.
//!
//! Refuses: to promise anything. Nothing is opened or kept, and nobody hears what was found.

use super::draft::READY_WAIT;
use super::files::{look_up, root_of};
use super::opened::{ByLink, is_file, note};
use crate::node::{Node, lock};
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{MoveId, ProcessesCall};
use rustix::fs::{ResolveFlags, fstat};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Fewer files are worth neither a message nor a thread.
const FILES_MIN: usize = 4;
/// Most files of a move, and most threads for them. The processes look further ones up by themselves.
const FILES_MAX: usize = 256;
const THREADS_MAX: usize = 8;
/// Most threads of a node, with those that still wait for the tree when their move is over.
const ALL_THREADS_MAX: usize = 32;

impl Node {
    /// Has the target of a move, which has a draft of it, look up what the processes read. Waits at most [`READY_WAIT`] for it.
    pub(super) async fn foretell_files(&self, (id, to): (MoveId, NodeId), pids: &[Pid]) {
        let host_pids: Vec<u32> =
            self.look(|state| pids.iter().filter_map(|pid| state.host_pid(*pid)).collect());
        let read = self.runtime.spawn_blocking(move || only_read_by(&host_pids));
        let links = read.await.unwrap_or_default();
        if links.len() < FILES_MIN {
            return;
        }
        let paths = links.into_iter().take(FILES_MAX).map(|link| self.below_root(link)).collect();
        let call = ProcessesCall::ExpectFiles { id, paths };
        // What is wrong with the node shows when the processes are to come.
        let _ = tokio::time::timeout(READY_WAIT, self.ask_peer(to, &call)).await;
    }

    /// Answers [`ProcessesCall::ExpectFiles`]: looks them up side by side, as a shell of that move sees the tree.
    pub(crate) async fn look_up_ahead(&self, from: NodeId, id: MoveId, paths: Vec<Vec<u8>>) {
        static TURNS: Semaphore = Semaphore::const_new(ALL_THREADS_MAX);
        if id.source != from || paths.len() > FILES_MAX {
            return;
        }
        let shell = lock(&self.laid)
            .iter()
            .find(|((of, _), _)| *of == id)
            .map(|(_, laid)| laid.shell.hall.host_pid);
        let Some(Ok(root)) = shell.map(root_of) else { return };
        let (root, mut looking) = (Arc::new(root), Vec::new());
        for some in paths.chunks(paths.len().div_ceil(THREADS_MAX).max(FILES_MIN)) {
            let Ok(turn) = TURNS.try_acquire() else { break };
            let (some, root) = (some.to_vec(), root.clone());
            looking.push(self.runtime.spawn_blocking(move || {
                for path in some {
                    let _ = look_up(&root, &path, ResolveFlags::NO_SYMLINKS).and_then(fstat);
                }
                drop(turn);
            }));
        }
        for some in looking {
            // They end with the runtime, too.
            let _ = some.await;
        }
    }
}

/// The files that host processes have open, and none of them for writing; as the host shows them.
fn only_read_by(host_pids: &[u32]) -> Vec<Vec<u8>> {
    let mut by_link = ByLink::new();
    host_pids.iter().for_each(|pid| note(*pid, is_file, &mut by_link));
    by_link.retain(|_, ends| ends.writers.is_empty());
    by_link.into_keys().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;

    #[test]
    fn a_file_is_named_once_unless_it_is_written() {
        let own = std::process::id();
        let name = format!("dunix-lookups-{own}");
        let file = std::env::temp_dir().join(&name);
        let count =
            || only_read_by(&[own]).iter().filter(|it| it.ends_with(name.as_bytes())).count();
        let writer = File::create(&file).unwrap();
        let _readers = [File::open(&file).unwrap(), File::open(&file).unwrap()];
        let while_written = count();
        drop(writer);
        let afterwards = count();
        std::fs::remove_file(&file).unwrap();
        assert_eq!((while_written, afterwards), (0, 1));
    }
}
