//! Processes that move while they run: the machine of the hand-over decides, the tables follow.

use crate::{
    network::Payload,
    truth::Life,
    world::{Event, World},
};
use dunix_ids::{NodeId, Pid};
use dunix_migration::{Effect, Input};
use dunix_proc_table::SIGKILL;
use dunix_wire::processes::{ExitStatus, MoveId, MoveMessage, Refusal, Rusage};

/// Here each process moves alone; that several do is the simulation's of `machines/migration`.
fn only(pids: &[Pid]) -> Pid {
    let [pid] = pids else { panic!("{pids:?} move as one") };
    *pid
}

impl World {
    pub(crate) fn start_move(&mut self, pid: Pid, to: NodeId) {
        let (node, now) = (self.truths.processes[&pid].node, self.now);
        let machine = &mut self.nodes.get_mut(&node).expect("the node lives").moves;
        if let Ok(id) = machine.start(now, &[pid], to) {
            self.soon(node, Event::Frozen(id, pid, to));
        }
    }

    pub(crate) fn freeze(&mut self, node: NodeId, id: MoveId, pid: Pid, to: NodeId) {
        if self.nodes[&node].moves.leaving_by(pid) != Some(id) {
            return;
        }
        if self.truths.processes[&pid].is_roused {
            return self.step(node, Input::NotPacked { id, refusal: Refusal::AlreadyMoving });
        }
        if let Err(refusal) = self.check_holdings(node, pid) {
            return self.step(node, Input::NotPacked { id, refusal });
        }
        self.rouse(node, pid);
        match self.with(node, |table, now| table.begin_move(now, pid, to, Rusage::default())) {
            Ok(record) => {
                let truth = self.truths.process(pid);
                assert_eq!((truth.node, truth.life), (node, Life::Alive));
                (truth.frozen, truth.frozen_for) = (Some(id), Some(to));
                self.records.insert(id, record);
                self.pack_holdings(id, pid, to);
            }
            Err(refusal) => {
                self.stop_again(node, pid);
                self.step(node, Input::NotPacked { id, refusal });
            }
        }
    }

    pub(crate) fn step(&mut self, node: NodeId, input: Input) {
        // The table may have heard of a death before the connection ends, and has acted upon it.
        if let Input::Message { from, .. } | Input::Offered { from, .. } = input
            && self.nodes[&node].table.is_declared_dead(from)
        {
            self.step(node, Input::NodeDown { node: from });
        }
        if let Input::Message { message: MoveMessage::Prepared { id }, .. } = input
            && let Some(&pid) = self.nodes[&node].moves.who_leaves_by(id).first()
            && self.nodes[&node].table.is_struck(pid)
        {
            self.step(node, Input::HostEnded { id, pid });
        }
        let now = self.now;
        let machine = &mut self.nodes.get_mut(&node).expect("the node lives").moves;
        let effects = machine.step(now, input);
        machine.check_invariants();
        for effect in effects {
            self.trace.note(now, &(node, &effect));
            self.carry_out_move(node, effect);
        }
        self.schedule_processes(node);
    }

    fn carry_out_move(&mut self, node: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.post(node, to, Payload::Move(message)),
            Effect::Offer { id, to, order } => {
                let record = Box::new(self.records[&id].clone());
                self.post(node, to, Payload::Offer { id, order, record });
            }
            Effect::Decide { id, pids } => {
                let pid = only(&pids);
                assert!(self.with(node, |table, _| table.commit_move(pid)), "{pid} does not move");
                let Some(to) = self.truths.process(pid).frozen_for else { return };
                self.truths.process(pid).is_decided = true;
                self.truths.sets_out(pid, node, to);
                self.holdings_set_out(id, to);
            }
            Effect::Stay { id, pids, .. } => self.stay_frozen(node, id, only(&pids)),
            Effect::Left { id, pids, .. } => {
                self.settle_holdings(id, false);
                let pid = only(&pids);
                assert!(
                    self.with(node, |table, now| table.departed(now, pid)),
                    "{pid} left before"
                );
            }
            Effect::Lose { id, .. } => self.settle_holdings(id, false),
            Effect::Discard { id, .. } => self.discard_locks(node, id),
            Effect::Finish { .. } => {}
            Effect::Prepare { id, .. } if self.rng.below(10) == 0 => {
                self.step(node, Input::Failed { id, refusal: Refusal::TargetFull });
            }
            Effect::Prepare { id, pids, .. } => match self.holdings[&id].locks.clone() {
                locks if locks.is_empty() => self.soon(node, Event::Ready(id)),
                locks => self.bring_locks(node, id, only(&pids), locks),
            },
            Effect::Adopt { id, from, pids } => self.adopt_moving(node, id, from, only(&pids)),
            Effect::Kill { pids, .. } => panic!("{pids:?} miss no pages"),
        }
    }

    fn stay_frozen(&mut self, node: NodeId, id: MoveId, pid: Pid) {
        self.counts.refusals += 1;
        self.settle_holdings(id, true);
        let truth = self.truths.process(pid);
        if truth.frozen != Some(id) {
            return; // It was not frozen yet, or is no more.
        }
        (truth.frozen, truth.is_decided, truth.passage) = (None, false, None);
        truth.is_stopped = truth.stops_later;
        truth.stops_later = false;
        if let Some(status) = truth.host_end.take() {
            self.truths.end(pid, status);
        }
        self.with(node, |table, now| table.gave_up_move(now, pid));
        self.stop_again(node, pid);
        self.die_if_fenced(node, pid);
        self.check_owners();
    }

    /// The host process of a frozen one is killed: nothing else reaches it.
    pub(crate) fn exit_frozen(&mut self, node: NodeId, pid: Pid, status: ExitStatus) {
        let truth = self.truths.process(pid);
        let is_killed = matches!(status, ExitStatus::Killed { signal: SIGKILL, .. });
        let Some(id) = truth.frozen.filter(|_| is_killed && truth.host_end.is_none()) else {
            return;
        };
        self.close_output(node, pid);
        self.close_socket(node, pid);
        let truth = self.truths.process(pid);
        let is_machine_first = self.rng.below(2) == 0 && !truth.is_decided;
        // The table knows first that the target has died: then the process has stayed already.
        let is_held = self.nodes[&node].table.check_move(pid) == Err(Refusal::AlreadyMoving);
        if is_machine_first || !is_held {
            self.step(node, Input::HostEnded { id, pid });
            self.exit(pid, status);
        } else {
            truth.host_end = Some(status);
            self.with(node, |table, now| table.exited(now, pid, status, Rusage::default()));
            self.step(node, Input::HostEnded { id, pid });
        }
    }

    fn adopt_moving(&mut self, node: NodeId, id: MoveId, from: NodeId, pid: Pid) {
        let record = self.records[&id].clone();
        let threads = record.threads.clone();
        let fails = self.rng.below(20) == 0 || self.nodes[&node].table.is_fenced();
        let adopted = !fails
            && self.with(node, |table, now| table.adopt_moving(now, from, vec![record])).is_ok();
        if !adopted {
            self.truths.never_arrives(pid, node);
            return self.step(node, Input::Failed { id, refusal: Refusal::TargetFull });
        }
        let truth = self.truths.process(pid);
        assert!(truth.frozen == Some(id) && truth.is_decided, "{pid} runs at two nodes");
        assert_eq!(truth.threads.iter().copied().collect::<Vec<_>>(), threads, "threads of {pid}");
        self.truths.arrived(pid, node);
        let host = self.keep_locks(node, id).unwrap_or_else(|| self.new_host());
        let truth = self.truths.process(pid);
        truth.host = Some(host);
        truth.threads = threads.iter().copied().collect();
        (truth.frozen, truth.is_decided, truth.host_end) = (None, false, None);
        truth.stops_later = false;
        self.counts.moves += 1;
        self.with(node, |table, now| table.bind_host(now, pid, host)).expect("it is new");
        for tid in threads {
            let host = self.new_host();
            self.with(node, |table, now| table.thread_bound(now, tid, host))
                .expect("it came along");
        }
        self.stop_again(node, pid);
        self.unpack_holdings(node, id, pid);
        self.step(node, Input::Adopted { id, bytes: 0, is_whole: true });
        self.soon(node, Event::WaitAgain(pid));
    }
}
