//! What a node that runs answers to one that starts; see `abi/wire/src/joining.rs`.
//!
//! The founder admits. Every node lets itself be met: it then knows where the newcomer is, and dials it if it is the one
//! of the two who dials.

use super::Members;
use crate::connect::Asked;
use dunix_membership::{Endpoint, Input, NotAdmitted};
use dunix_wire::{
    frame::PROTOCOL_VERSION,
    joining::{CLOCKS_APART_MAX_S, JoinAnswer, JoinQuestion, JoinRefusal, LINKED_MAX},
};
use std::time::{SystemTime, UNIX_EPOCH};

impl Members {
    /// Answers a newcomer.
    pub(super) fn welcome(&mut self, asked: Asked) {
        let answer = match &asked.question {
            JoinQuestion::Admit { version, fabric, clock_s } => {
                let admitted = self.admit(asked.member, *version, fabric, *clock_s);
                admitted.unwrap_or_else(JoinAnswer::Refused)
            }
            JoinQuestion::Meet { node, founding, port } => {
                let is_itself = node.member() == asked.member;
                if !is_itself
                    || self.inherited.is_given_up(*node)
                    || *founding != self.greeter.founding
                {
                    JoinAnswer::Refused(JoinRefusal::Stale)
                } else {
                    let endpoint = Endpoint { address: asked.address, port: *port };
                    self.step(Input::Beacon { node: *node, endpoint });
                    JoinAnswer::Linked(self.core.linked().into_iter().take(LINKED_MAX).collect())
                }
            }
        };
        let (member, address) = (asked.member, asked.address);
        if matches!(answer, JoinAnswer::Linked(_)) {
            // It is asked ten times a second while somebody is missing.
            tracing::debug!(member, %address, ?answer, "a newcomer asks");
        } else {
            tracing::info!(member, %address, ?answer, "a newcomer asks");
        }
        self.tasks.spawn(async move {
            // One that does not wait for its answer asks again.
            let _ = asked.answer(&answer).await;
        });
    }

    fn admit(
        &mut self,
        member: u32,
        version: u16,
        fabric: &str,
        clock_s: u64,
    ) -> Result<JoinAnswer, JoinRefusal> {
        let config = &self.core.config;
        if version != PROTOCOL_VERSION {
            return Err(JoinRefusal::Version(PROTOCOL_VERSION));
        }
        if fabric != config.fabric {
            return Err(JoinRefusal::Fabric(config.fabric.clone()));
        }
        let founder = self.core.founder.node();
        if founder != config.node {
            let place = self.core.linked().into_iter().find(|peer| peer.node == founder);
            return place.map(JoinAnswer::Founder).ok_or(JoinRefusal::NoFounder);
        }
        // A founder that comes back would take the next life of its host for one who has waited.
        if self.core.founder.rests() || self.core.unmet.borrow().is_some() {
            return Err(JoinRefusal::NoFounder);
        }
        let ahead = clock_s.cast_signed().saturating_sub(unix_seconds().cast_signed());
        if ahead.unsigned_abs() > CLOCKS_APART_MAX_S {
            return Err(JoinRefusal::ClocksApart(ahead));
        }
        self.end_former_links(|node| node.member() == member);
        let up: Vec<_> = self.machine.up().chain([founder]).collect();
        let admitted = self.core.admissions().admit(member, up);
        self.core.news.send_replace(());
        match admitted {
            Ok(node) => Ok(JoinAnswer::Admitted { node, founder, founding: self.greeter.founding }),
            Err(NotAdmitted::Exhausted) => Err(JoinRefusal::Exhausted),
            Err(NotAdmitted::InUse(living)) => {
                // If it is silent, it is found dead soon, and the newcomer asks again.
                self.step(Input::Alarm);
                let place = self.core.linked().into_iter().find(|peer| peer.node == living);
                Err(JoinRefusal::InUse(place.map(|place| place.address)))
            }
        }
    }
}

/// The time by this machine's clock, in seconds since 1970.
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
