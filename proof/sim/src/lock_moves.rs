//! Locks of a process that moves, in the order of `drivers/locks/src/moving.rs`.
//!
//! ```text
//! target: the last stay is over --> each lock is asked for, beside the source's --> its kernel locks all --> ready
//!         adopted: the founder forgets the source's (`Came`)          given up: it forgets the target's (`Gone`)
//! ```
//! Who asks is a task of its own: a move that is given up does not end the question that is on its way.

use crate::{
    Flaw,
    lock_truth::Parts,
    locks::{Call, LockStep, LockWord, Wish},
    world::{Event, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_migration::Input;
use dunix_wire::{
    locks::LockNotice,
    processes::{MoveId, Refusal},
};
use std::time::Duration;

/// How often a lock that comes is asked for, and after what pause.
const TRIES_MAX: u32 = 100;
const TRY_EVERY: Duration = Duration::from_millis(2);

/// The locks of a process that is about to live at a node.
pub(crate) struct Coming {
    pid: Pid,
    /// The host process that is made ready for it.
    host: u32,
    parts: Parts,
    /// How many of them have been asked for, and how often the last.
    asked: usize,
    tries: u32,
    /// The first grant.
    grant: Option<u64>,
    are_set: bool,
    is_given_up: bool,
}

impl World {
    /// The target of a move begins with the locks of its process.
    pub(crate) fn bring_locks(&mut self, node: NodeId, id: MoveId, pid: Pid, parts: Parts) {
        let host = self.new_host();
        let (asked, tries, grant, are_set, is_given_up) = Default::default();
        let mut coming = Coming { pid, host, parts, asked, tries, grant, are_set, is_given_up };
        if self.flaw == Some(Flaw::LocksComeUnasked) {
            coming.asked = coming.parts.len();
        }
        self.locks_at(node).coming.insert(id, coming);
        self.soon(node, Event::Lock(LockStep::Come(id)));
    }

    fn coming(&mut self, node: NodeId, id: MoveId) -> &mut Coming {
        self.locks_at(node).coming.get_mut(&id).expect("its task has not ended")
    }

    /// Asks for the next lock, or has the kernel lock all.
    pub(crate) fn come_on(&mut self, node: NodeId, id: MoveId) {
        let Coming { pid, host, asked, is_given_up, .. } = *self.coming(node, id);
        if is_given_up {
            return self.drop_coming(node, id);
        }
        if asked == 0 && self.nodes[&node].table.is_here(pid) {
            return self.after(TRY_EVERY, node, Event::Lock(LockStep::Come(id)));
        }
        let coming = self.coming(node, id);
        let parts = coming.parts.clone();
        if let Some((&part, &kind)) = parts.iter().nth(asked) {
            (coming.asked, coming.tries) = (asked + 1, 1);
            return self.begin_to_lock(node, Wish { pid, host, part, kind, by: Some(id) });
        }
        let locks = self.locks_at(node);
        locks.users.insert(host, pid);
        if !parts.into_iter().all(|(part, kind)| locks.try_set(host, part, kind)) {
            return self.refuse_coming(node, id);
        }
        locks.pending.retain(|_, wish| wish.by != Some(id));
        self.coming(node, id).are_set = true;
        self.soon(node, Event::Ready(id));
    }

    pub(crate) fn coming_is_answered(
        &mut self,
        node: NodeId,
        id: MoveId,
        call: Call,
        grant: Option<u64>,
    ) {
        let coming = self.coming(node, id);
        coming.grant = coming.grant.or(grant);
        if grant.is_some() {
            self.soon(node, Event::Lock(LockStep::Come(id)));
        } else if coming.tries < TRIES_MAX {
            self.after(TRY_EVERY, node, Event::Lock(LockStep::Insist(id, call)));
        } else {
            self.refuse_coming(node, id);
        }
    }

    pub(crate) fn insist(&mut self, node: NodeId, id: MoveId, call: Call) {
        self.coming(node, id).tries += 1;
        let wish = self.locks_at(node).pending[&call];
        self.ask_for_lock(node, call, wish);
    }

    fn refuse_coming(&mut self, node: NodeId, id: MoveId) {
        self.drop_coming(node, id);
        let refusal = Refusal::Descriptor { fd: 3, what: Refusal::text("locked by others") };
        self.step(node, Input::Failed { id, refusal });
    }

    /// The move is given up, and the host process killed.
    pub(crate) fn discard_locks(&mut self, node: NodeId, id: MoveId) {
        let locks = self.locks_at(node);
        let Some(coming) = locks.coming.get_mut(&id) else { return };
        coming.is_given_up = true;
        locks.kernel.remove(&coming.host);
        if coming.are_set {
            self.soon(node, Event::Lock(LockStep::Come(id)));
        }
        self.lock_truths.seen.given_up += 1;
    }

    /// The process never was here by this move. It may be by a later one.
    fn drop_coming(&mut self, node: NodeId, id: MoveId) {
        let forgets_all = self.flaw == Some(Flaw::GivenUpMoveUnlocks);
        let locks = self.locks_at(node);
        let Some(Coming { pid, host, .. }) = locks.coming.remove(&id) else { return };
        locks.pending.retain(|_, wish| wish.by != Some(id));
        locks.kernel.remove(&host);
        let was_user = locks.users.remove(&host).is_some();
        if forgets_all {
            locks.users.retain(|_, user| *user != pid);
        }
        if was_user && !locks.users.values().any(|user| *user == pid) {
            self.tell_authority(node, LockWord::Notice(LockNotice::Gone(pid)));
        }
    }

    /// The process lives here from now on; returns its host process, if it has brought locks.
    pub(crate) fn keep_locks(&mut self, node: NodeId, id: MoveId) -> Option<u32> {
        let Coming { pid, host, parts, grant, .. } = self.locks_at(node).coming.remove(&id)?;
        if let Some(grant) = grant {
            self.tell_authority(node, LockWord::Notice(LockNotice::Came { pid, grant }));
        }
        self.lock_truths.seen.moved += parts.len() as u64;
        Some(host)
    }
}
