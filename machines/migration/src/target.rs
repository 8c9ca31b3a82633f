//! Moves that come to this node.

use crate::{Effect, INCOMING_MAX, Migration, REPEAT, TOGETHER_MAX};
use alloc::{collections::BTreeSet, vec::Vec};
use core::time::Duration;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{MoveId, MoveMessage, Refusal};

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// Everything is being made ready.
    Preparing,
    /// Everything is; the source decides.
    Prepared,
    /// The driver takes them in. Pages of those `cut_off` that are missing then will never come.
    Adopting { cut_off: Vec<Pid> },
    /// It runs here and may miss pages.
    Running { bytes: u64 },
    /// Over here; the source may not have heard how.
    Ended(MoveMessage),
}

#[derive(Clone, Debug)]
pub(crate) struct Incoming {
    pub(crate) pids: Vec<Pid>,
    /// No longer among them: killed for want of their donors.
    killed: Vec<Pid>,
    order: u64,
    phase: Phase,
    /// When the last word is said again.
    pub(crate) repeat: Duration,
}

impl Incoming {
    /// Whether anything of the process is here by this move that is not whole.
    pub(crate) fn is_live(&self) -> bool {
        !matches!(self.phase, Phase::Ended(_))
    }

    pub(crate) fn is_being_adopted(&self) -> bool {
        matches!(self.phase, Phase::Adopting { .. })
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        matches!(self.phase, Phase::Prepared | Phase::Ended(_)).then_some(self.repeat)
    }
}

impl Migration {
    pub(crate) fn handle_offered(&mut self, from: NodeId, id: MoveId, order: u64, pids: Vec<Pid>) {
        let is_known = self.incoming.contains_key(&id);
        if id.source != from || from == self.own || self.dead.contains(&from) || is_known {
            return;
        }
        if self.closed.get(&from).is_some_and(|closed| order <= *closed) {
            // Said twice, or late. It never begins again, so this needs no memory.
            return self.send(from, MoveMessage::Refused { id, refusal: Refusal::Protocol });
        }
        if self.incoming.len() >= 2 * INCOMING_MAX {
            return; // What is not remembered must not be refused: it could be accepted later.
        }
        self.supersede(id, &pids);
        let refusal = if !self.are_new(&pids) {
            Some(Refusal::Protocol)
        } else if self.incoming.len() >= INCOMING_MAX {
            Some(Refusal::TooManyMoves)
        } else {
            self.effects.push(Effect::Prepare { id, from, pids: pids.clone() });
            None
        };
        let phase = match refusal {
            None => Phase::Preparing,
            Some(refusal) => Phase::Ended(MoveMessage::Refused { id, refusal }),
        };
        self.incoming
            .insert(id, Incoming { pids, killed: Vec::new(), order, phase, repeat: self.now });
    }

    /// Whether these are as many as may move as one, each once, and none of them came by a move that is not over.
    fn are_new(&self, pids: &[Pid]) -> bool {
        let different: BTreeSet<&Pid> = pids.iter().collect();
        (1..=TOGETHER_MAX).contains(&different.len())
            && different.len() == pids.len()
            && pids.iter().all(|pid| self.arriving_by(*pid).is_none())
    }

    /// Who offers a process has it: older offers of it are void, with all that they would have brought.
    fn supersede(&mut self, id: MoveId, pids: &[Pid]) {
        let is_void = |incoming: &Incoming| {
            incoming.pids.iter().any(|pid| pids.contains(pid))
                && matches!(incoming.phase, Phase::Preparing | Phase::Prepared)
        };
        let older = self.incoming.iter().filter(|(other, i)| **other != id && is_void(i));
        let older: Vec<MoveId> = older.map(|(id, _)| *id).collect();
        for id in older {
            self.handle_failed(id, Refusal::AlreadyMoving);
        }
    }

    pub(crate) fn handle_ready(&mut self, id: MoveId) {
        let now = self.now;
        if let Some(incoming) = self.incoming.get_mut(&id)
            && incoming.phase == Phase::Preparing
        {
            incoming.phase = Phase::Prepared;
            incoming.repeat = now;
        }
    }

    pub(crate) fn handle_failed(&mut self, id: MoveId, refusal: Refusal) {
        let Some(incoming) = self.incoming.get(&id) else { return };
        if matches!(incoming.phase, Phase::Preparing | Phase::Prepared | Phase::Adopting { .. }) {
            self.effects.push(Effect::Discard { id, pids: incoming.pids.clone() });
            self.end(id, MoveMessage::Refused { id, refusal });
            self.forget_if_source_died(id);
        }
    }

    pub(crate) fn handle_commit(&mut self, id: MoveId) {
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        match incoming.phase {
            Phase::Prepared => {
                incoming.phase = Phase::Adopting { cut_off: Vec::new() };
                let pids = incoming.pids.clone();
                self.effects.push(Effect::Adopt { id, from: id.source, pids });
            }
            Phase::Running { bytes } => {
                self.send(id.source, MoveMessage::Committed { id, bytes });
            }
            Phase::Ended(_) => incoming.repeat = self.now,
            Phase::Preparing | Phase::Adopting { .. } => {}
        }
    }

    pub(crate) fn handle_adopted(&mut self, id: MoveId, bytes: u64, is_whole: bool) {
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        let Phase::Adopting { cut_off } = &incoming.phase else { return };
        let cut_off = cut_off.clone();
        incoming.phase = Phase::Running { bytes };
        self.send(id.source, MoveMessage::Committed { id, bytes });
        if is_whole {
            self.handle_whole(id, 0, Vec::new());
        } else {
            self.kill(id, &cut_off);
        }
        self.forget_if_source_died(id);
    }

    pub(crate) fn handle_whole(&mut self, id: MoveId, bytes: u64, mut lost: Vec<Pid>) {
        if let Some(Incoming { phase: Phase::Running { .. }, killed, .. }) =
            self.incoming.get_mut(&id)
        {
            lost.retain(|pid| !killed.contains(pid));
            lost.append(killed);
            self.end(id, MoveMessage::Complete { id, bytes, lost });
        }
    }

    pub(crate) fn handle_donor_lost(&mut self, id: MoveId, pids: &[Pid]) {
        let now = self.now;
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        match &mut incoming.phase {
            Phase::Preparing | Phase::Prepared => self.handle_failed(id, Refusal::Ended),
            Phase::Adopting { cut_off } => *cut_off = pids.to_vec(),
            Phase::Running { .. } => self.kill(id, pids),
            Phase::Ended(_) => incoming.repeat = now,
        }
    }

    /// These will never be whole; the move is over if there are no others.
    fn kill(&mut self, id: MoveId, pids: &[Pid]) {
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        let lost: Vec<Pid> = incoming.pids.extract_if(.., |pid| pids.contains(pid)).collect();
        incoming.killed.extend(&lost);
        let is_over = incoming.pids.is_empty();
        if !lost.is_empty() {
            self.effects.push(Effect::Kill { id, pids: lost });
        }
        if is_over {
            self.handle_whole(id, 0, Vec::new());
        }
    }

    pub(crate) fn handle_closed(&mut self, id: MoveId) {
        let Some(incoming) = self.incoming.get(&id) else { return };
        let (pids, order) = (incoming.pids.clone(), incoming.order);
        match incoming.phase {
            Phase::Preparing | Phase::Prepared => {
                self.effects.push(Effect::Discard { id, pids });
            }
            Phase::Ended(_) => {}
            // A source closes no move that runs and is not whole: this is no honest word.
            Phase::Adopting { .. } | Phase::Running { .. } => return,
        }
        self.incoming.remove(&id);
        let closed = self.closed.entry(id.source).or_insert(order);
        *closed = order.max(*closed);
    }

    /// The source of these moves has died.
    pub(crate) fn lose_source(&mut self, node: NodeId) {
        let moves: Vec<MoveId> =
            self.incoming.keys().filter(|id| id.source == node).copied().collect();
        for id in moves {
            let Some(incoming) = self.incoming.get_mut(&id) else { continue };
            let pids = incoming.pids.clone();
            match &mut incoming.phase {
                // It is forgotten when the driver has answered.
                Phase::Adopting { cut_off } => {
                    *cut_off = pids;
                    continue;
                }
                Phase::Preparing | Phase::Prepared => {
                    self.effects.push(Effect::Discard { id, pids });
                }
                Phase::Running { .. } => self.effects.push(Effect::Kill { id, pids }),
                Phase::Ended(_) => {}
            }
            self.incoming.remove(&id);
        }
    }

    fn forget_if_source_died(&mut self, id: MoveId) {
        if self.dead.contains(&id.source) {
            self.incoming.remove(&id);
            let source = id.source;
            self.effects
                .retain(|effect| !matches!(effect, Effect::Send { to, .. } if *to == source));
        }
    }

    fn end(&mut self, id: MoveId, last_word: MoveMessage) {
        if let Some(incoming) = self.incoming.get_mut(&id) {
            incoming.phase = Phase::Ended(last_word);
            incoming.repeat = self.now;
        }
    }

    pub(crate) fn repeat_incoming(&mut self) {
        for (id, incoming) in &mut self.incoming {
            let message = match &incoming.phase {
                Phase::Prepared => MoveMessage::Prepared { id: *id },
                Phase::Ended(last_word) => last_word.clone(),
                _ => continue,
            };
            if incoming.repeat <= self.now {
                incoming.repeat = self.now + REPEAT;
                self.effects.push(Effect::Send { to: id.source, message });
            }
        }
    }
}
