//! Who closes a program's output and then writes to its input has it get `EPIPE` for the answer (pipe(7)). But the end of a relay takes another
//! way than the outcome of a call, and may come later.
//!
//! ```text
//!  holder: read, and these pipes are written beside it --> home: the bytes; of those pipes these have no reader --> their relays end; the read returns
//! ```
//! Refuses: an order between two relays, and between pipes of several homes.

use super::relay::Relay;
use crate::node::{Node, State};
use crate::remote::home::watch::is_broken;
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::{CallExtra, CallOutcome};
use std::sync::Arc;
use std::time::Duration;

/// So many of a process's relays are looked at, of which it may have thousands.
const OUTPUTS_MAX: usize = 4;
/// How long a read waits for them to end. One that has just taken [another way](super::shortcut) does not.
const ENDED_WITHIN: Duration = Duration::from_millis(100);

/// Relays that write to pipes of one home, by the numbers that these have there.
pub(crate) struct Outputs(Vec<(u64, Arc<Relay>)>);

impl State {
    /// Those of a process of which a home knows, if there are any.
    pub(crate) fn outputs_at(&self, pid: Pid, home: NodeId) -> Option<Outputs> {
        let of_home = |relay: &Arc<Relay>| {
            let pipe = relay.pipe().filter(|pipe| pipe.home == home)?;
            (relay.is_admitted() && !relay.is_done()).then(|| (pipe.serial, relay.clone()))
        };
        let relays = &self.locals.get(&pid)?.remote.relays;
        let outputs: Vec<_> = relays.iter().rev().take(OUTPUTS_MAX).filter_map(of_home).collect();
        (!outputs.is_empty()).then_some(Outputs(outputs))
    }
}

impl Outputs {
    pub(crate) fn pipes(&self) -> Vec<u64> {
        self.0.iter().map(|(pipe, _)| *pipe).collect()
    }
}

impl Node {
    /// Home: says with the outcome of a read which of these pipes have lost their readers by now.
    pub(crate) fn tell_unread(&self, mut pipes: Vec<u64>, outcome: CallOutcome) -> CallOutcome {
        pipes.truncate(OUTPUTS_MAX);
        pipes.retain(|pipe| self.homes.heirs.inlet(*pipe).is_none_or(|end| is_broken(&end)));
        match pipes.is_empty() {
            true => outcome,
            false => CallOutcome { extra: CallExtra::Unread(pipes), ..outcome },
        }
    }

    /// Holder: waits until a write to those would fail.
    pub(crate) async fn heed_unread(
        self: Arc<Node>,
        outputs: Outputs,
        outcome: impl Future<Output = CallOutcome>,
    ) -> CallOutcome {
        let outcome = outcome.await;
        let CallExtra::Unread(pipes) = &outcome.extra else { return outcome };
        for (_, relay) in outputs.0.into_iter().filter(|(pipe, _)| pipes.contains(pipe)) {
            // The doorbell's thread has no timers.
            let ended = async move { tokio::time::timeout(ENDED_WITHIN, relay.done()).await };
            let _ = self.runtime.spawn(ended).await;
        }
        CallOutcome { extra: CallExtra::None, ..outcome }
    }
}
