//! Moves that leave this node.

use crate::{Effect, Migration, PACK_WAIT, PREPARE_WAIT, REPEAT};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{MoveId, MoveMessage, Refusal};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// It is being frozen and packed.
    Freezing,
    /// The target makes everything ready.
    Preparing,
    /// The target was told to run it and has not said whether it does.
    Committing,
    /// It runs at the target, which may still want pages.
    Donating,
}

#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) pids: Vec<Pid>,
    pub(crate) to: NodeId,
    pub(crate) phase: Phase,
    /// Who goes is settled ([`Migration::hold`]).
    pub(crate) is_held: bool,
    /// It ends when they are packed: nothing interrupts that.
    pub(crate) is_cancelled: bool,
    /// How long the target may prepare.
    pub(crate) patience: Duration,
    /// Whose host processes ended: pages of them that are not there yet will never come.
    lost_donors: Vec<Pid>,
    /// When patience ends (freezing, preparing).
    pub(crate) until: Duration,
    /// When the last word is said again.
    pub(crate) repeat: Duration,
}

impl Outgoing {
    pub(crate) fn new(pids: Vec<Pid>, to: NodeId, now: Duration) -> Outgoing {
        let (phase, is_held) = (Phase::Freezing, false);
        Outgoing {
            pids,
            to,
            phase,
            is_held,
            is_cancelled: false,
            patience: PREPARE_WAIT,
            lost_donors: Vec::new(),
            until: now + PACK_WAIT,
            repeat: now,
        }
    }

    /// Whether the processes are still this node's, or may be again.
    pub(crate) fn has_them(&self) -> bool {
        self.phase != Phase::Donating
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        match self.phase {
            Phase::Freezing | Phase::Preparing => Some(self.until),
            Phase::Committing => Some(self.repeat),
            Phase::Donating => (!self.lost_donors.is_empty()).then_some(self.repeat),
        }
    }
}

impl Migration {
    pub(crate) fn handle_packed(&mut self, id: MoveId) {
        let (now, order) = (self.now, self.next_order);
        let Some(outgoing) = self.in_phase(id, Phase::Freezing) else { return };
        if outgoing.is_cancelled {
            return self.stay(id, Refusal::Cancelled);
        }
        outgoing.phase = Phase::Preparing;
        outgoing.until = now + outgoing.patience;
        let to = outgoing.to;
        self.next_order += 1;
        self.effects.push(Effect::Offer { id, to, order });
    }

    pub(crate) fn handle_not_packed(&mut self, id: MoveId, refusal: Refusal) {
        if self.in_phase(id, Phase::Freezing).is_some() {
            self.stay(id, refusal);
        }
    }

    pub(crate) fn handle_cancel(&mut self, id: MoveId) {
        let Some(outgoing) = self.outgoing.get_mut(&id) else { return };
        match outgoing.phase {
            Phase::Freezing => outgoing.is_cancelled = true,
            Phase::Preparing => self.stay(id, Refusal::Cancelled),
            Phase::Committing | Phase::Donating => {}
        }
    }

    pub(crate) fn handle_host_ended(&mut self, id: MoveId, pid: Pid) {
        let now = self.now;
        let Some(outgoing) = self.outgoing.get_mut(&id) else { return };
        match outgoing.phase {
            // The others go without it.
            Phase::Freezing if !outgoing.is_held && outgoing.pids.first() != Some(&pid) => {
                outgoing.pids.retain(|other| *other != pid);
            }
            Phase::Freezing | Phase::Preparing => {
                let refusal = Refusal::Ended.about(pid, outgoing.pids[0]);
                self.stay(id, refusal);
            }
            Phase::Committing | Phase::Donating => {
                if !outgoing.lost_donors.contains(&pid) {
                    outgoing.lost_donors.push(pid);
                }
                outgoing.repeat = now;
            }
        }
    }

    pub(crate) fn handle_prepared(&mut self, from: NodeId, id: MoveId) {
        match self.of(from, id).map(|outgoing| (outgoing.phase, outgoing.pids.clone())) {
            Some((Phase::Preparing, pids)) => {
                let now = self.now;
                if let Some(outgoing) = self.outgoing.get_mut(&id) {
                    outgoing.phase = Phase::Committing;
                    outgoing.repeat = now;
                }
                self.effects.push(Effect::Decide { id, pids });
            }
            // A package that was said twice, of a move that goes on.
            Some(_) => {}
            None => self.close(from, id),
        }
    }

    pub(crate) fn handle_refused(&mut self, from: NodeId, id: MoveId, refusal: Refusal) {
        match self.of(from, id) {
            Some(Outgoing {
                phase: Phase::Preparing | Phase::Committing,
                lost_donors,
                pids,
                ..
            }) => {
                let ended = lost_donors.first().map(|pid| Refusal::Ended.about(*pid, pids[0]));
                self.stay(id, ended.unwrap_or(refusal));
            }
            Some(_) => {}
            None => self.close(from, id),
        }
    }

    pub(crate) fn handle_committed(&mut self, from: NodeId, id: MoveId, bytes: u64) {
        match self.of(from, id).map(|outgoing| (outgoing.phase, outgoing.pids.clone())) {
            Some((Phase::Committing, pids)) => {
                if let Some(outgoing) = self.outgoing.get_mut(&id) {
                    outgoing.phase = Phase::Donating;
                }
                self.effects.push(Effect::Left { id, pids, bytes });
            }
            Some(_) => {}
            None => self.close(from, id),
        }
    }

    pub(crate) fn handle_complete(&mut self, from: NodeId, id: MoveId, bytes: u64, lost: Vec<Pid>) {
        // It says that the move was committed, too.
        self.handle_committed(from, id, 0);
        let Some(outgoing) = self.of(from, id) else { return };
        if outgoing.phase != Phase::Donating {
            return;
        }
        let pids = outgoing.pids.clone();
        self.outgoing.remove(&id);
        self.effects.push(Effect::Finish { id, pids, bytes, lost });
        self.close(from, id);
    }

    /// The target of these moves has died.
    pub(crate) fn lose_target(&mut self, node: NodeId) {
        let moves = self.outgoing.iter().filter(|(_, outgoing)| outgoing.to == node);
        let moves: Vec<(MoveId, Phase)> =
            moves.map(|(id, outgoing)| (*id, outgoing.phase)).collect();
        for (id, phase) in moves {
            match phase {
                Phase::Freezing | Phase::Preparing => self.stay(id, Refusal::TargetDied),
                Phase::Committing | Phase::Donating => {
                    let pids = self.outgoing.remove(&id).map_or_else(Vec::new, |lost| lost.pids);
                    self.effects.push(Effect::Lose { id, pids });
                }
            }
        }
    }

    pub(crate) fn expire_outgoing(&mut self) {
        let is_late = |outgoing: &Outgoing| {
            matches!(outgoing.phase, Phase::Freezing | Phase::Preparing)
                && outgoing.until <= self.now
        };
        let late: Vec<MoveId> =
            self.outgoing.iter().filter(|(_, o)| is_late(o)).map(|(id, _)| *id).collect();
        for id in late {
            self.stay(id, Refusal::TooSlow);
        }
    }

    pub(crate) fn repeat_outgoing(&mut self) {
        for (id, outgoing) in &mut self.outgoing {
            let id = *id;
            let pids = &outgoing.lost_donors;
            let message = match outgoing.phase {
                Phase::Committing | Phase::Donating if !pids.is_empty() => {
                    MoveMessage::DonorLost { id, pids: pids.clone() }
                }
                Phase::Committing => MoveMessage::Commit { id },
                _ => continue,
            };
            if outgoing.repeat <= self.now {
                outgoing.repeat = self.now + REPEAT;
                self.effects.push(Effect::Send { to: outgoing.to, message });
            }
        }
    }

    /// Ends a move; the process is this node's.
    fn stay(&mut self, id: MoveId, refusal: Refusal) {
        let Some(outgoing) = self.outgoing.remove(&id) else { return };
        self.effects.push(Effect::Stay { id, pids: outgoing.pids, refusal });
        if outgoing.phase != Phase::Freezing && !self.dead.contains(&outgoing.to) {
            self.close(outgoing.to, id);
        }
    }

    fn close(&mut self, to: NodeId, id: MoveId) {
        if id.source == self.own {
            self.send(to, MoveMessage::Closed { id });
        }
    }

    pub(crate) fn in_phase(&mut self, id: MoveId, phase: Phase) -> Option<&mut Outgoing> {
        self.outgoing.get_mut(&id).filter(|outgoing| outgoing.phase == phase)
    }

    /// The move of this name, if it goes to that peer.
    fn of(&self, peer: NodeId, id: MoveId) -> Option<&Outgoing> {
        self.outgoing.get(&id).filter(|outgoing| outgoing.to == peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Input;

    const TO: NodeId = NodeId(2);

    fn begun() -> (Migration, MoveId) {
        let mut source = Migration::new(NodeId(1));
        let id = source.start(Duration::ZERO, &[Pid::INIT], TO).unwrap();
        (source, id)
    }

    #[test]
    fn a_move_can_be_cancelled_until_it_is_decided() {
        let fates = [0, 1, 2].map(|at| {
            let (mut source, id) = begun();
            let prepared = Input::Message { from: TO, message: MoveMessage::Prepared { id } };
            let mut inputs = alloc::vec![Input::Packed { id }, prepared];
            inputs.insert(at, Input::Cancel { id });
            let effects = inputs.into_iter().flat_map(|input| source.step(Duration::ZERO, input));
            let fate = |effect| match effect {
                Effect::Stay { refusal, .. } => Some(refusal.name()),
                Effect::Decide { .. } => Some("decided"),
                _ => None,
            };
            effects.filter_map(fate).collect::<Vec<_>>()
        });
        assert_eq!(fates, [["cancelled"], ["cancelled"], ["decided"]]);
    }

    #[test]
    fn much_memory_is_waited_for_longer() {
        let seconds = [0, 400 << 20, u64::MAX].map(|bytes| {
            let (mut source, id) = begun();
            source.allow_for(id, bytes);
            source.step(Duration::ZERO, Input::Packed { id });
            source.deadline().unwrap().as_secs()
        });
        assert_eq!(seconds, [60, 160, 540]);
    }
}
