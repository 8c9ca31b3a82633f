//! The founder's next life: its machine is switched off for a while, or its daemon crashes, and the others keep what they want of it until it is
//! back.
//!
//! ```text
//!  asked to: its programs end ─► the others ask nothing more ─► what it knows for them is written ─► the node ends
//!  crashes:  the others notice ─► what it knew of them is there, as of their last coming or going
//!  started:  that is read ─► the others are found ─► the drivers go on with it, or ask them what they have ─► so do the others
//! ```
//! Invariants: what a rest has written counts for the next start only, and only if somebody has waited: the tree has changed since otherwise.
//! What was there at a crash counts until the machine starts anew: its kernel has all that was acknowledged. Of a durable tree its disk has.

use dunix_admin_api::NodeConfig;
use dunix_coordination::{Key, Register, Store};
use dunix_files::{Earlier, Files};
use dunix_ids::NodeId;
use dunix_locks::{LockTable, Locks};
use dunix_names::{Names, Ports};
use dunix_processes::{Keepers, Processes};
use dunix_transport::{Handler, Mesh, PeerEvent, Rested};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Of what is kept.
const VERSION: u8 = 4;
/// Names the present life of the machine's kernel (random(4)).
const BOOT: &str = "/proc/sys/kernel/random/boot_id";
/// How long programs of this node may take to end.
const PROGRAMS_END_WITHIN: Duration = Duration::from_secs(5);
/// How long those who have waited may take to grant it PIDs: time for two of them to fall silent and be succeeded. Then this life ends.
const GRANTED_WITHIN: Duration = Duration::from_secs(30);

/// What the founder knew in its last life.
#[derive(Serialize, Deserialize)]
pub(super) struct Known {
    pub(super) mesh: Rested,
    end: LastEnd,
    /// Of `mesh`, which is written without them.
    given_up: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
enum LastEnd {
    Rested(Box<Parts>),
    /// Unless it lives: so it is written beforehand. The kernel's life of then.
    Crashed(String),
    /// The same with a durable tree, whatever has become of the kernel.
    Lost,
}

/// What each of its drivers knew for the others.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Parts {
    #[serde(with = "serde_bytes")]
    tree: Option<Vec<u8>>,
    pub(super) locks: LockTable,
    pub(super) ports: Ports,
    pub(super) keepers: Keepers,
}

impl Known {
    fn new(mesh: Rested, end: LastEnd) -> Known {
        let given_up = mesh.admissions.given_up().collect();
        Known { mesh, end, given_up }
    }

    fn read(store: Arc<dyn Store>) -> io::Result<Option<Known>> {
        Ok(register(store).read()?.map(|mut known| {
            for node in &known.given_up {
                known.mesh.admissions.give_up(*node);
            }
            known
        }))
    }

    /// Returns what becomes of the tree, what the drivers know, and whether they have to ask others for that.
    pub(super) fn split(self) -> (Earlier, Parts, bool) {
        match self.end {
            LastEnd::Rested(mut parts) => {
                let tree = parts.tree.take().map_or(Earlier::Over, Earlier::Rested);
                (tree, *parts, false)
            }
            LastEnd::Crashed(_) | LastEnd::Lost => {
                (Earlier::Crashed(self.mesh.others().collect()), Parts::default(), true)
            }
        }
    }
}

fn register(store: Arc<dyn Store>) -> Register<Known> {
    Register::new(store, Key::Members, VERSION)
}

fn boot() -> io::Result<String> {
    fs::read_to_string(BOOT)
}

/// Takes what this node knew in its last life, if others may wait for it. `is_durable`: its tree is in this one, from now on.
pub(super) fn take(store: Arc<dyn Store>, is_durable: bool) -> Option<Known> {
    let kept = register(store.clone());
    let known = Known::read(store).unwrap_or_else(|error| {
        tracing::error!(%error, "who waits for this node waits in vain");
        None
    });
    let is_of_now = |known: &Known| match &known.end {
        LastEnd::Rested(_) | LastEnd::Lost => true,
        LastEnd::Crashed(then) => boot().is_ok_and(|now| now == *then),
    };
    let known = known.filter(is_of_now)?;
    // This life may crash before it has written anything, and is not to be lived again.
    let is_noted = known.mesh.next_life().map(|mesh| note(&kept, mesh, is_durable));
    if let Some(Err(error)) = is_noted {
        tracing::error!(%error, "what this node knew may be used again");
        return None;
    }
    Some(known)
}

/// Returns only if nobody is left to grant PIDs to a founder that is back. It cannot do so itself: it does not know which the others had.
pub(super) async fn deserted(processes: &Processes) {
    tokio::time::sleep(GRANTED_WITHIN).await;
    if processes.is_ready() {
        return std::future::pending().await;
    }
    tracing::error!("nobody is left who grants numbers for processes");
}

/// Writes what a next life needs if this one crashes.
fn note(kept: &Register<Known>, mesh: Rested, is_durable: bool) -> io::Result<()> {
    let end = if is_durable { LastEnd::Lost } else { LastEnd::Crashed(boot()?) };
    kept.write(&Known::new(mesh, end))
}

/// Has what the founder knows of the others ready for its next life, as long as it lives.
#[derive(Clone)]
pub(super) struct Diary {
    kept: Register<Known>,
    is_durable: bool,
    /// The next life may be on another machine.
    may_move: bool,
    /// It rests: the last word is written.
    is_closed: Arc<Mutex<bool>>,
}

impl Diary {
    pub(super) fn begin(store: Arc<dyn Store>, mesh: &Mesh, config: &NodeConfig) -> Diary {
        let (is_durable, may_move) = (config.durable, config.store.is_some());
        let diary =
            Diary { kept: register(store), is_durable, may_move, is_closed: Arc::default() };
        let writer = diary.clone();
        mesh.keep_known(move |known| writer.note(known));
        diary
    }

    fn note(&self, mesh: Rested) {
        let is_closed = self.is_closed.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_closed {
            return;
        }
        if let Err(error) = note(&self.kept, mesh, self.is_durable) {
            tracing::warn!(%error, "if this node crashes, the others wait in vain");
        }
    }

    fn close(&self, known: &Known) -> io::Result<()> {
        let mut is_closed = self.is_closed.lock().unwrap_or_else(PoisonError::into_inner);
        self.kept.write(known)?;
        *is_closed = true;
        Ok(())
    }
}

/// The founder's part in what all nodes need of it.
pub(super) struct Founder {
    mesh: Mesh,
    tree: Files,
    locks: Locks,
    names: Names,
    processes: Processes,
    diary: Diary,
}

impl Founder {
    pub(super) fn new(
        mesh: Mesh,
        tree: Files,
        (locks, names): (Locks, Names),
        processes: Processes,
        diary: Diary,
    ) -> Founder {
        Founder { mesh, tree, locks, names, processes, diary }
    }

    /// Has the others go on, who have waited. `left`: the nodes that were there before. `asks`: only they know what they have.
    pub(super) async fn go_on(&self, left: &[NodeId], asks: bool) {
        let linked = self.mesh.peer_nodes();
        self.mesh.give_up_absent(&linked).await;
        if asks {
            tokio::join!(
                self.tree.recover(&linked),
                self.locks.recover(&linked),
                self.names.recover(&linked),
                self.processes.recover(&linked),
            );
        }
        let handlers: [&dyn Handler; 3] = [&self.tree, &self.locks, &self.names];
        for gone in left.iter().filter(|node| !linked.contains(node)) {
            handlers.iter().for_each(|handler| handler.handle_peer(&PeerEvent::Down(*gone)));
            self.processes.forget_keeper(*gone);
        }
        self.mesh.serve();
    }

    /// Ends the programs of this node, and has the others wait for its next life. All that is left to do is to end.
    ///
    /// # Errors
    /// What is known cannot be written: the others do not wait.
    pub(super) async fn rest(&self) -> io::Result<()> {
        self.processes.end_guests(PROGRAMS_END_WITHIN).await;
        let _still = self.tree.hold_still().await;
        self.tree.end_delegations().await;
        let mesh = self.mesh.rest().await;
        let (tree, locks, ports) = (self.tree.clone(), self.locks.granted(), self.names.ports());
        let (keepers, diary) = (self.processes.keepers(), self.diary.clone());
        let written = tokio::task::spawn_blocking(move || {
            // What is written next counts however the machine is switched off.
            super::tree::sync()?;
            if diary.may_move {
                // What the tree has in memory knows files by this machine's numbers.
                return diary.close(&Known::new(mesh, LastEnd::Lost));
            }
            let parts = Parts { tree: Some(tree.left()), locks, ports, keepers };
            diary.close(&Known::new(mesh, LastEnd::Rested(Box::new(parts))))
        });
        written.await?.inspect_err(|_| self.mesh.serve())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_coordination::Directory;

    #[test]
    fn who_was_given_up_stays_so_in_later_lives() {
        let path = std::env::temp_dir().join(format!("dunix-known-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        let store: Arc<dyn Store> = Arc::new(Directory::new(&path));
        // The first node, of founding 7, has admitted the second, and is linked with nobody.
        let mut mesh = dunix_wire::decode::<Rested>(&[1, 7, 1, 2, 2, 0, 0]).unwrap();
        assert_eq!(mesh.nodes(), [NodeId(1)]);

        mesh.admissions.give_up(NodeId(2));
        note(&register(store.clone()), mesh, false).unwrap();
        for _life in 0..2 {
            assert!(take(store.clone(), false).unwrap().mesh.admissions.is_given_up(NodeId(2)));
        }
        fs::remove_dir_all(path).unwrap();
    }

    #[test]
    fn after_a_new_start_of_the_machine_only_a_durable_tree_goes_on() {
        let path = std::env::temp_dir().join(format!("dunix-boots-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        let store: Arc<dyn Store> = Arc::new(Directory::new(&path));
        let kept = register(store.clone());
        let mesh = || dunix_wire::decode::<Rested>(&[1, 7, 1, 2, 2, 0, 0]).unwrap();
        kept.write(&Known::new(mesh(), LastEnd::Crashed("another".into()))).unwrap();
        assert!(take(store.clone(), true).is_none());

        note(&kept, mesh(), true).unwrap();
        assert!(take(store, false).is_some());
        let end = kept.read().unwrap().unwrap().end;
        assert!(matches!(end, LastEnd::Crashed(_)), "this life promises less");
        fs::remove_dir_all(path).unwrap();
    }
}
