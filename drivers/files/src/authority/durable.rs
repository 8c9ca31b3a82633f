//! A tree that tells other nodes nothing before its disk has it, so that a loss of power takes no more from them than a crash does.
//!
//! ```text
//!  changes ─► objects are written, records held back ─► one sync for all who wait: the objects, then the records ─► answers
//! ```
//!
//! Programs of its own node end with it, and so may be a moment ahead of the disk, as those of others are ahead of the authority in folders
//! that they have to themselves: until they end or leave ([`Files::flush`]).
//!
//! Owns: which objects the disk may lack, and whose turn it is to sync. Invariant: a record is written when the data of all earlier changes
//! are on disk, for it says that those need not be made again.

use super::{Ask, Authority, Fail};
use crate::{Files, host, journal::Journal, lock};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::Errno;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// How long changes of its own node are gathered for one sync.
const GATHERED_FOR: Duration = Duration::from_millis(20);
/// When the oldest of them is older, its programs wait, too: else they would pile up more than others can wait for.
const AHEAD_MAX: Duration = Duration::from_millis(200);

/// What a tree with [`Durability::OnAnswer`](super::Durability::OnAnswer) has more.
#[derive(Default)]
pub(super) struct Durable {
    unsynced: Mutex<BTreeMap<Ino, Changes>>,
    /// How many syncs were begun for answers.
    syncs: AtomicU64,
    /// Held during each of those.
    turn: tokio::sync::Mutex<()>,
    /// Since when its own node may have been answered what the disk lacks. A task [catches up](Files::catch_up_disk) meanwhile.
    ahead_since: Mutex<Option<Instant>>,
}

/// Of one object, since it was on disk.
#[derive(Clone, Copy, Default)]
struct Changes {
    begun: u64,
    ended: u64,
}

/// A change of an object, until it is made. Others may see it before.
pub(super) struct Changing<'a>(&'a Durable, Ino);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        lock(&self.0.unsynced).entry(self.1).or_default().ended += 1;
    }
}

impl Durable {
    fn change(&self, ino: Ino) -> Changing<'_> {
        lock(&self.unsynced).entry(ino).or_default().begun += 1;
        Changing(self, ino)
    }

    /// Has `flush` put all changed objects on disk. One caller at a time.
    fn sync(&self, flush: impl FnOnce(&[Ino])) {
        let before = lock(&self.unsynced).clone();
        flush(&before.keys().copied().collect::<Vec<Ino>>());
        let is_synced = |ino: &Ino, now: &Changes| {
            before.get(ino).is_some_and(|before| before.ended == now.begun)
        };
        lock(&self.unsynced).retain(|ino, now| !is_synced(ino, now));
    }
}

impl Authority {
    /// Is held while the data or times of an object are changed.
    pub(super) fn changing(&self, ino: Ino) -> Option<Changing<'_>> {
        self.durable.as_ref().map(|durable| durable.change(ino))
    }

    /// Whether an answer of now may show what it has to have on disk, and has not.
    pub(crate) fn is_ahead_of_disk(&self) -> bool {
        self.durable.as_ref().is_some_and(|durable| {
            !lock(&durable.unsynced).is_empty()
                || self.journal.as_ref().is_some_and(Journal::is_ahead_of_disk)
        })
    }

    /// Something was refused that may be the last word of a disk, or of a file system that has given this machine up. Then the next life is to
    /// answer, so the journal is tried first.
    pub(super) fn doubt_disk(&self, errno: Errno) {
        use rustix::io::Errno as Host;
        let signs =
            [Host::IO, Host::ACCESS, Host::ROFS, Host::NOTCONN, Host::SHUTDOWN, Host::TIMEDOUT];
        if let (Some(_), Some(journal)) = (&self.durable, &self.journal)
            && signs.map(host::errno).contains(&errno)
        {
            let state = self.state();
            journal.append(&[], Ino(state.tree.next_number()));
        }
    }

    /// Waits until it is not [ahead of its disk](Authority::is_ahead_of_disk) by anything that was done so far.
    ///
    /// If the disk fails the process [ends](give_up).
    pub(super) fn make_durable(&self) {
        if self.durable.is_some()
            && let Err(errno) = self.sync()
        {
            give_up(errno);
        }
    }

    /// Has the objects on disk that are to be there before the journal.
    pub(super) fn sync_data(&self, successors: &[Ino]) {
        let Some(durable) = &self.durable else {
            self.objects.flush(successors);
            return;
        };
        durable.sync(|changed| match self.objects.flush(changed) {
            // The next life would have no more room, and nobody could make any.
            None | Some(Errno::ENOSPC | Errno::EDQUOT) => {}
            Some(errno) => give_up(errno),
        });
    }
}

impl Ask<'_> {
    /// Comes before a change of an object's data or times: what a crash leaves of the own node's changes is to be a beginning of them.
    pub(super) fn keep_order(self, ino: Ino) -> Result<(), Fail> {
        let Authority { durable: Some(durable), journal: Some(journal), .. } = self.authority
        else {
            return Ok(());
        };
        if self.told.is_none()
            && lock(&durable.ahead_since).is_some()
            && journal.is_overtaken_by(ino)
        {
            self.may_take_long()?;
            self.authority.make_durable();
        }
        Ok(())
    }
}

/// The kernel has forgotten what it could not write, so nothing can be answered any more. The next life is asked again.
fn give_up(errno: Errno) -> ! {
    tracing::error!(?errno, "the disk of a durable tree has failed");
    std::process::abort();
}

impl Files {
    /// That of its tree, if that is [ahead of its disk](Authority::is_ahead_of_disk).
    fn ahead_of_disk(&self) -> Option<&Durable> {
        self.tree().filter(|tree| tree.is_ahead_of_disk())?.durable.as_ref()
    }

    /// Whether an answer has to [wait](Files::await_disk). If it does not though the disk lacks something, that is synced soon.
    pub(crate) fn must_await_disk(&self, asker: NodeId) -> bool {
        let Some(durable) = self.ahead_of_disk() else { return false };
        if asker != self.0.me {
            return true;
        }
        let mut since = lock(&durable.ahead_since);
        let since = since.get_or_insert_with(|| {
            self.0.runtime.spawn(self.clone().catch_up_disk());
            Instant::now()
        });
        since.elapsed() > AHEAD_MAX
    }

    /// Syncs until the disk lacks nothing.
    async fn catch_up_disk(self) {
        let Some(durable) = self.tree().and_then(|tree| tree.durable.as_ref()) else { return };
        loop {
            tokio::time::sleep(GATHERED_FOR).await;
            let begun = Instant::now();
            self.await_disk().await;
            let mut since = lock(&durable.ahead_since);
            *since = self.ahead_of_disk().map(|_| begun);
            if since.is_none() {
                return;
            }
        }
    }

    /// As [`Files::flush`], on the node of a durable tree.
    pub(crate) fn flush_to_disk(&self) -> Option<JoinHandle<()>> {
        let files = self.ahead_of_disk().map(|_| self.clone())?;
        Some(self.0.runtime.spawn(async move { files.await_disk().await }))
    }

    /// As [`Authority::make_durable`]. Those who come during one sync share the next.
    pub(crate) async fn await_disk(&self) {
        let Some(durable) = self.ahead_of_disk() else { return };
        let begun = durable.syncs.load(Ordering::SeqCst);
        let _turn = durable.turn.lock().await;
        if durable.syncs.load(Ordering::SeqCst) == begun {
            durable.syncs.store(begun + 1, Ordering::SeqCst);
            let files = self.clone();
            if self.at_store(move || files.tree().map(Authority::make_durable)).await.is_err() {
                // The runtime ends.
                std::future::pending().await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Durability, Earlier, LowerConfig, VolumeConfig,
        authority::{Effort, Serve},
        loopback::Loopback,
    };
    use dunix_wire::files::{Caller, FileReply, FileRequest, Name, OpenMode};

    const ME: NodeId = NodeId(1);

    fn create(tree: &Authority, name: &str) -> Ino {
        let (open, caller) = (OpenMode::default(), Caller { uid: 0, gid: 0, umask: 0 });
        let (parent, name) = (Ino::ROOT, Name(name.into()));
        let create = FileRequest::Create { parent, name, mode: 0o644, open, caller };
        match tree.answer(ME, &create, &[], Effort::Any).expect("an answer").answer.result {
            Ok(FileReply::Created { attr, .. }) => attr.ino,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn its_own_node_is_ahead_of_the_disk_for_a_moment_and_in_order() {
        let place = tempfile::tempdir().unwrap();
        let [lower, upper] = ["lower", "upper"].map(|name| place.path().join(name));
        std::fs::create_dir(&lower).unwrap();
        let (durability, shown) = (Durability::OnAnswer, LowerConfig::default());
        let volume = VolumeConfig { lower, upper, durability, earlier: Earlier::Over, shown };
        let files = Files::with_link(Loopback::default().link(ME), ME, ME, Some(volume)).unwrap();
        let tree = files.tree().unwrap();
        let (journal, durable) = (tree.journal.as_ref().unwrap(), tree.durable.as_ref().unwrap());
        let old = create(tree, "old");
        files.flush(Duration::MAX).expect("it is not on disk").await;
        assert!(!tree.is_ahead_of_disk() && files.flush(Duration::MAX).is_none());

        // No sync begins by itself.
        let turn = durable.turn.lock().await;
        let new = create(tree, "new");
        assert!(!files.must_await_disk(ME) && files.must_await_disk(NodeId(2)));
        for (ino, overtakes) in [(new, false), (old, true)] {
            let (offset, append, from_cache, unprivileged) = (0, false, false, false);
            let write = FileRequest::Write { ino, offset, append, from_cache, unprivileged };
            tree.answer(ME, &write, b"data", Effort::Any).expect("an answer");
            assert_eq!(journal.is_ahead_of_disk(), !overtakes);
        }
        *lock(&durable.ahead_since) = Instant::now().checked_sub(AHEAD_MAX * 2);
        assert!(files.must_await_disk(ME));

        drop(turn);
        let caught_up = async {
            while lock(&durable.ahead_since).is_some() {
                tokio::time::sleep(GATHERED_FOR).await;
            }
        };
        tokio::time::timeout(crate::REQUEST_DEADLINE, caught_up).await.unwrap();
        assert!(!tree.is_ahead_of_disk());
    }

    #[test]
    fn what_is_changed_during_a_sync_is_synced_again() {
        let durable = Durable::default();
        let synced = |meanwhile: &mut dyn FnMut()| {
            let mut files = Vec::new();
            durable.sync(|some| {
                files.extend(some.iter().map(|ino| ino.0));
                meanwhile();
            });
            files
        };
        drop([1, 2].map(|ino| durable.change(Ino(ino))));
        let mut at_work = Some(durable.change(Ino(3)));
        assert_eq!(synced(&mut || drop((durable.change(Ino(2)), at_work.take()))), [1, 2, 3]);
        assert_eq!(synced(&mut || ()), [2, 3]);
        assert_eq!(synced(&mut || ()), []);
    }
}
