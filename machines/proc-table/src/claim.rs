//! Numbers of processes that come back from an image, under their old ones.
//!
//! ```text
//! claim --leaser: all are free--> claimed --revive, bind_host--> running
//!          |--one is in use           `--unclaim--> free again
//!          `--nobody leases their block--> the coordinator grants it
//! ```
//! A number that rests may be claimed: what is still told of its last holder is older than any version that a claim
//! names.

use crate::{
    ProcTable, Token,
    blocks::block_of,
    number::{Number, Place},
    operation::Then,
};
use alloc::vec::Vec;
use core::time::Duration;
use dunix_ids::Pid;
use dunix_wire::processes::{
    Answer, Errno, ProcMessage, ReturnTo, moving::THREADS_MAX, table::NODE_BLOCKS_MAX,
};

impl ProcTable {
    /// Asks for numbers of one block, for a process that is about to be here; `version` is that of its record. Answers
    /// `Done`; `Pid`: that one is in use; `EAGAIN`: not known now, `ESRCH`: nobody answers.
    pub fn claim(
        &mut self,
        now: Duration,
        token: Token,
        process: Pid,
        version: u64,
        numbers: Vec<Pid>,
    ) {
        self.begin(now);
        let first = numbers.first().copied().filter(|_| !numbers.contains(&Pid::INIT));
        match first {
            None => self.reply_now(token, Err(Errno::EINVAL)),
            Some(first) => {
                if let Some(reply) = self.open_operation(Then::Tell(token)) {
                    let claim = ProcMessage::Claim { process, version, numbers, reply };
                    self.send_owner(first, claim);
                }
            }
        }
        self.finish();
    }

    /// Gives back what was claimed, or perhaps was.
    pub fn unclaim(&mut self, now: Duration, process: Pid, version: u64, numbers: &[Pid]) {
        self.begin(now);
        let node = self.config.node;
        let (own, threads): (Vec<Pid>, Vec<Pid>) = numbers.iter().partition(|n| **n == process);
        for pid in own {
            self.send_owner(pid, ProcMessage::Released { pid, node, version });
        }
        self.send_threads(process, None, version.saturating_add(1), &threads);
        self.finish();
    }

    /// The leaser's side.
    pub(crate) fn handle_claim(
        &mut self,
        process: Pid,
        version: u64,
        numbers: Vec<Pid>,
        reply: ReturnTo,
    ) {
        let Some(first) = numbers.first().copied() else { return };
        if !self.owns(first) {
            let claim = ProcMessage::Claim { process, version, numbers, reply };
            return self.send_owner(first, claim);
        }
        let is_sound = numbers.len() <= THREADS_MAX + 1
            && numbers.iter().all(|n| block_of(*n) == block_of(first) && *n != Pid::INIT)
            && version < u64::MAX / 2;
        let result = if !is_sound {
            Err(Errno::EINVAL)
        } else if !self.leases(first) && self.is_rebuilding() {
            Err(Errno::EAGAIN)
        } else if let Some(used) = self.first_in_use(&numbers) {
            Ok(Answer::Pid(used))
        } else {
            self.give_numbers(process, version, &numbers, reply);
            Ok(Answer::Done)
        };
        self.send_reply(reply, result);
    }

    fn first_in_use(&self, numbers: &[Pid]) -> Option<Pid> {
        let is_used = |n: &&Pid| self.numbers.used.contains_key(n) || self.is_here(**n);
        numbers.iter().find(is_used).copied()
    }

    fn give_numbers(&mut self, process: Pid, version: u64, numbers: &[Pid], to: ReturnTo) {
        for number in numbers {
            let place = match *number == process {
                true => Place::At { node: to.node, version },
                false => Place::Thread { process, node: to.node, version },
            };
            self.numbers.used.insert(*number, Number { place, ..Number::default() });
        }
    }

    /// A claim of numbers that nobody leases: their block is asked for, and the claim waits for it.
    pub(crate) fn claim_block(&mut self, claim: ProcMessage) {
        let ProcMessage::Claim { ref numbers, reply, .. } = claim else { return };
        let Some(first) = numbers.first().copied() else { return };
        if self.blocks.leased().count() >= NODE_BLOCKS_MAX {
            return self.send_reply(reply, Err(Errno::EAGAIN));
        }
        self.want_block(first, claim);
    }
}
