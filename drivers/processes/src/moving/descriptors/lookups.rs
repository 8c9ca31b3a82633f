//! Files that processes only read are looked up at their next node while they still run. Its kernel knows the names then, and to open
//! them is no question to the authority. For [written](super::written_files) ones that gains little: each open asks.
//!
//! Refuses: to promise anything. Nothing is opened or kept, and nobody hears what was found.

use super::files::look_up;
use super::opened::{ByLink, Ends, is_file, note};
use crate::moving::memory::draft::READY_WAIT;
use crate::node::Node;
use crate::remote::name_of;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::ProcessesCall;
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, fstat, makedev, open, statx,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Who leaves sooner moves often, mostly to nodes that know his files: to tell them would only be more work.
const STAY_MIN: Duration = Duration::from_secs(1);
/// Fewer files are worth neither a message nor a thread.
const FILES_MIN: usize = 4;
/// Most files of a move, and most threads for them. The processes look further ones up by themselves.
const FILES_MAX: usize = 256;
const THREADS_MAX: usize = 8;
/// Most threads of a node, with those that still wait for the tree when their move is over.
const ALL_THREADS_MAX: usize = 32;

impl Node {
    /// Has the target of a move look up what the processes read. Takes at most [`READY_WAIT`].
    pub(crate) async fn foretell_files(self: &Arc<Node>, pids: &[Pid], to: NodeId) {
        let host_pids: Vec<u32> = self.look(|state| {
            let has_stayed = |pid: &&Pid| {
                state.locals.get(*pid).is_some_and(|it| it.settled.since.elapsed() >= STAY_MIN)
            };
            pids.iter().filter(has_stayed).filter_map(|pid| state.host_pid(*pid)).collect()
        });
        if host_pids.is_empty() {
            return;
        }
        let node = self.clone();
        let named = self.runtime.spawn_blocking(move || node.paths_read_by(host_pids));
        let foretelling = async {
            let paths = named.await.unwrap_or_default();
            if paths.len() >= FILES_MIN {
                // What is wrong with the node shows when the processes are to come.
                let _ = self.ask_peer(to, &ProcessesCall::ExpectFiles(paths)).await;
            }
        };
        let _ = tokio::time::timeout(READY_WAIT, foretelling).await;
    }

    /// Only true names of the tree: they are looked up with all rights, and a guest's own mounts may show any. Blocks on the tree.
    fn paths_read_by(&self, mut host_pids: Vec<u32>) -> Vec<Vec<u8>> {
        host_pids.retain(|pid| self.check_namespaces(*pid).is_ok());
        let path = |(shown, ends): (Vec<u8>, Ends)| {
            let (pid, number) = *ends.readers.first()?;
            let link = format!("/proc/{pid}/fd/{number}");
            let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
            let (device, inode) =
                (makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino);
            if !self.arena.meant(inode).is(device, inode) {
                return None;
            }
            name_of(self, pid, &shown, (device, inode)).map(|name| self.below_root(name))
        };
        only_read_by(&host_pids).into_iter().take(FILES_MAX).filter_map(path).collect()
    }

    /// Answers [`ProcessesCall::ExpectFiles`]: looks them up side by side.
    pub(crate) async fn look_up_ahead(&self, mut paths: Vec<Vec<u8>>) {
        static TURNS: Semaphore = Semaphore::const_new(ALL_THREADS_MAX);
        paths.truncate(FILES_MAX);
        let Ok(_turn) = TURNS.try_acquire() else { return };
        let root = || open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let Ok(root) = self.run_at_root((self.ids_base, self.ids_base), root) else { return };
        let Ok(Ok(root)) = root.await else { return };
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
fn only_read_by(host_pids: &[u32]) -> ByLink {
    let mut by_link = ByLink::new();
    host_pids.iter().for_each(|pid| note(*pid, is_file, &mut by_link));
    by_link.retain(|_, ends| ends.writers.is_empty());
    by_link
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
            || only_read_by(&[own]).keys().filter(|it| it.ends_with(name.as_bytes())).count();
        let writer = File::create(&file).unwrap();
        let _readers = [File::open(&file).unwrap(), File::open(&file).unwrap()];
        let while_written = count();
        drop(writer);
        let afterwards = count();
        std::fs::remove_file(&file).unwrap();
        assert_eq!((while_written, afterwards), (0, 1));
    }
}
