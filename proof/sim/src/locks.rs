//! Locks of processes (`F_SETLK`), in the order of `drivers/locks`: the founder has the machine's table, each node's kernel what is held.
//!
//! ```text
//! asker --Ask--> founder --Held, Holds--> nodes whose entries are in the way
//!   |  <-Answer--´
//!   `--> his kernel locks it --> it is done
//! ```
//! From the question until it is done a lock counts as held. Nobody is told when one is given up. What programs get is told to
//! [`LockTruths`](crate::lock_truth::LockTruths); [`lock_moves`](crate::lock_moves) has those of processes that move.

use crate::{
    lock_moves::Coming,
    lock_truth::{Part, Parts, excludes},
    network::Holding,
    world::{Event, World},
};
use dunix_ids::{Ino, NodeId, Pid};
use dunix_locks_table::{Held, LockTable};
use dunix_wire::{
    locks::{Lock, LockKind, LockNotice, LockOwner},
    processes::MoveId,
};
use std::{collections::BTreeMap, time::Duration};

/// Few, so that each is wanted all the time.
const FILES: u64 = 4;
const BYTES: u64 = 3;
/// When it is looked again whether who stands still without a lease goes on.
const THAW_LOOK: Duration = Duration::from_millis(100);

/// Names a question to the founder, for all nodes.
pub(crate) type Call = u64;

/// What nodes say about locks.
#[derive(Clone, Debug)]
pub(crate) enum LockWord {
    Ask(Call, Ino, Lock),
    /// The number of the grant; none if it is taken.
    Answer(Call, Option<u64>),
    /// What do the node's processes have of a file?
    Held(Call, Ino),
    Holds(Call, Vec<Lock>),
    Notice(LockNotice),
}

/// What a node does about locks a moment after its cause, as other threads do it.
#[derive(Clone, Debug)]
pub(crate) enum LockStep {
    Decide(NodeId, Call, Ino, Lock),
    /// It looks into its kernel's list.
    List(Call, Ino),
    /// The asker has his kernel lock.
    Set(Call),
    Done(Call),
    /// A host process closes its descriptors.
    Close(u32),
    /// A move's target goes on with the locks.
    Come(MoveId),
    /// It asks again for one.
    Insist(MoveId, Call),
}

/// What is about to be locked.
#[derive(Clone, Copy)]
pub(crate) struct Wish {
    pub(crate) pid: Pid,
    pub(crate) host: u32,
    pub(crate) part: Part,
    pub(crate) kind: LockKind,
    /// It comes with the process.
    pub(crate) by: Option<MoveId>,
}

/// One node's part in the locks.
#[derive(Default)]
pub(crate) struct NodeLocks {
    /// By host process.
    pub(crate) kernel: BTreeMap<u32, Parts>,
    /// Host processes that have asked for a lock. Those of others are not told of.
    pub(crate) users: BTreeMap<u32, Pid>,
    pub(crate) pending: BTreeMap<Call, Wish>,
    pub(crate) coming: BTreeMap<MoveId, Coming>,
}

/// The founder's part.
#[derive(Default)]
pub(crate) struct Authority {
    table: LockTable,
    undecided: BTreeMap<Call, Undecided>,
}

/// A wish whose hindrances are being confirmed.
struct Undecided {
    ino: Ino,
    wanted: Held,
    /// Who has yet to answer.
    asked: Vec<NodeId>,
    /// How many grants there were by then.
    grants: u64,
}

fn lock_of(pid: Pid, (_, byte): Part, kind: LockKind) -> Lock {
    Lock { owner: LockOwner::Process(pid), kind, first: byte, last: byte }
}

impl NodeLocks {
    /// fcntl(2) of the host.
    pub(crate) fn try_set(&mut self, host: u32, part: Part, kind: LockKind) -> bool {
        let mut others = self.kernel.iter().filter(|(other, _)| **other != host);
        let is_free = !others.any(|(_, theirs)| excludes(theirs, part, kind));
        if is_free {
            self.kernel.entry(host).or_default().insert(part, kind);
        }
        is_free
    }

    /// Whether a thread of a process is in the middle of a call about a lock.
    pub(crate) fn is_asking(&self, pid: Pid) -> bool {
        self.pending.values().any(|wish| wish.pid == pid && wish.by.is_none())
    }

    fn held(&self, ino: Ino) -> Vec<Lock> {
        let pending = self.pending.values().map(|wish| (wish.pid, wish.part, wish.kind));
        let listed = self.users.iter().flat_map(|(host, pid)| {
            self.kernel.get(host).into_iter().flatten().map(|(part, kind)| (*pid, *part, *kind))
        });
        let all = pending.chain(listed).filter(|(_, part, _)| part.0 == ino);
        all.map(|(pid, part, kind)| lock_of(pid, part, kind)).collect()
    }
}

impl World {
    pub(crate) fn locks_at(&mut self, node: NodeId) -> &mut NodeLocks {
        &mut self.nodes.get_mut(&node).expect("the node lives").locks
    }

    pub(crate) fn tell_authority(&mut self, node: NodeId, word: LockWord) {
        self.send_word(node, self.founder, Holding::Lock(word));
    }

    /// A process tries to lock a byte.
    pub(crate) fn try_lock(&mut self, pid: Pid) {
        let truth = &self.truths.processes[&pid];
        let (node, Some(host)) = (truth.node, truth.host) else { return };
        let part = (Ino(1 + self.rng.below(FILES)), self.rng.below(BYTES));
        let kind = if self.rng.below(4) == 0 { LockKind::Read } else { LockKind::Write };
        if !self.locks_at(node).is_asking(pid) {
            self.begin_to_lock(node, Wish { pid, host, part, kind, by: None });
        }
    }

    pub(crate) fn begin_to_lock(&mut self, node: NodeId, wish: Wish) {
        let call = self.rng.number();
        let locks = self.locks_at(node);
        locks.users.insert(wish.host, wish.pid);
        locks.pending.insert(call, wish);
        self.ask_for_lock(node, call, wish);
    }

    pub(crate) fn ask_for_lock(&mut self, node: NodeId, call: Call, wish: Wish) {
        let lock = lock_of(wish.pid, wish.part, wish.kind);
        self.tell_authority(node, LockWord::Ask(call, wish.part.0, lock));
    }

    /// A process gives up one of its locks.
    pub(crate) fn unlock(&mut self, pid: Pid) {
        let truth = &self.truths.processes[&pid];
        let (node, Some(host)) = (truth.node, truth.host) else { return };
        let own = self.lock_truths.owners.get(&pid).into_iter().flat_map(Parts::keys);
        let Some(part) = self.rng.pick(&own.copied().collect::<Vec<Part>>()) else { return };
        self.locks_at(node).kernel.entry(host).or_default().remove(&part);
        self.lock_truths.unlocks(pid, part);
    }

    pub(crate) fn hear_of_locks(&mut self, node: NodeId, from: NodeId, word: LockWord) {
        let table = &mut self.authority.table;
        match word {
            LockWord::Ask(call, ino, lock) => {
                self.soon(node, Event::Lock(LockStep::Decide(from, call, ino, lock)));
            }
            LockWord::Answer(call, grant) => self.lock_is_answered(node, call, grant),
            LockWord::Held(call, ino) => self.soon(node, Event::Lock(LockStep::List(call, ino))),
            LockWord::Holds(call, locks) => {
                let Undecided { ino, grants, .. } = self.authority.undecided[&call];
                table.confirm(ino, from, &locks, grants);
                self.go_on_without(call, from);
            }
            LockWord::Notice(LockNotice::Gone(pid)) => table.process_gone(from, pid),
            LockWord::Notice(LockNotice::Came { pid, grant }) => {
                table.process_came(from, pid, grant);
            }
            LockWord::Notice(notice) => panic!("nobody waits: {notice:?}"),
        }
    }

    pub(crate) fn step_locks(&mut self, node: NodeId, step: LockStep) {
        match step {
            LockStep::Decide(from, call, ino, lock) => {
                self.decide_on_lock(call, ino, Held { node: from, lock });
            }
            LockStep::List(call, ino) => {
                let held = self.locks_at(node).held(ino);
                self.tell_authority(node, LockWord::Holds(call, held));
            }
            LockStep::Set(call) => self.set_lock(node, call),
            LockStep::Done(call) => drop(self.locks_at(node).pending.remove(&call)),
            LockStep::Close(host) => drop(self.locks_at(node).kernel.remove(&host)),
            LockStep::Come(id) => self.come_on(node, id),
            LockStep::Insist(id, call) => self.insist(node, id, call),
        }
    }

    fn decide_on_lock(&mut self, call: Call, ino: Ino, wanted: Held) {
        let table = &self.authority.table;
        let mut asked: Vec<NodeId> =
            table.in_the_way_elsewhere(ino, wanted).iter().map(|held| held.node).collect();
        asked.sort_unstable();
        asked.dedup();
        let undecided = Undecided { ino, wanted, asked: asked.clone(), grants: table.grants() };
        if asked.is_empty() {
            return self.settle_lock(call, &undecided);
        }
        self.authority.undecided.insert(call, undecided);
        for node in asked {
            self.send_word(self.founder, node, Holding::Lock(LockWord::Held(call, ino)));
        }
    }

    /// A node has answered, or never will.
    fn go_on_without(&mut self, call: Call, node: NodeId) {
        let Some(mut undecided) = self.authority.undecided.remove(&call) else { return };
        undecided.asked.retain(|asked| *asked != node);
        if undecided.asked.is_empty() {
            self.settle_lock(call, &undecided);
        } else {
            self.authority.undecided.insert(call, undecided);
        }
    }

    fn settle_lock(&mut self, call: Call, &Undecided { ino, wanted, .. }: &Undecided) {
        let is_up = self.is_linked(self.founder, wanted.node);
        let table = &mut self.authority.table;
        let is_free = table.in_the_way_elsewhere(ino, wanted).is_empty();
        let grant = is_free.then(|| table.grant(ino, wanted).expect("there is room"));
        if !is_up {
            table.node_gone(wanted.node);
        }
        table.check_invariants();
        self.send_word(self.founder, wanted.node, Holding::Lock(LockWord::Answer(call, grant)));
    }

    fn lock_is_answered(&mut self, node: NodeId, call: Call, grant: Option<u64>) {
        let Some(wish) = self.locks_at(node).pending.get(&call).copied() else { return };
        if let Some(id) = wish.by {
            self.coming_is_answered(node, id, call, grant);
        } else if grant.is_some() {
            self.soon(node, Event::Lock(LockStep::Set(call)));
        } else {
            self.locks_at(node).pending.remove(&call);
            self.lock_truths.seen.refused += 1;
        }
    }

    fn set_lock(&mut self, node: NodeId, call: Call) {
        let Some(wish) = self.locks_at(node).pending.get(&call).copied() else { return };
        if !self.may_run(wish.pid) {
            return self.after(THAW_LOOK, node, Event::Lock(LockStep::Set(call)));
        }
        if self.locks_at(node).try_set(wish.host, wish.part, wish.kind) {
            self.lock_truths.locks(wish.pid, wish.part, wish.kind);
            self.check_owners();
        } else {
            self.lock_truths.seen.refused += 1;
        }
        self.soon(node, Event::Lock(LockStep::Done(call)));
    }

    /// A process has ended or left. What remains of it closes its descriptors a moment later.
    pub(crate) fn forget_locker(&mut self, node: NodeId, pid: Pid) {
        let locks = self.locks_at(node);
        locks.pending.retain(|_, wish| wish.pid != pid || wish.by.is_some());
        let hosts = locks.users.extract_if(.., |_, user| *user == pid);
        let hosts: Vec<u32> = hosts.map(|(host, _)| host).collect();
        if !hosts.is_empty() {
            self.tell_authority(node, LockWord::Notice(LockNotice::Gone(pid)));
        }
        for host in hosts {
            self.soon(node, Event::Lock(LockStep::Close(host)));
        }
    }

    /// The founder has lost a node.
    pub(crate) fn free_locks_of(&mut self, node: NodeId) {
        self.authority.table.node_gone(node);
        for call in self.authority.undecided.keys().copied().collect::<Vec<Call>>() {
            self.go_on_without(call, node);
        }
    }
}
