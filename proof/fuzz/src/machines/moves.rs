//! Processes that leave and come. The driver is honest: it answers what the machine has asked for, or fails to.

use super::{OWN, peer};
use crate::steps;
use dunix_ids::Pid;
use dunix_migration::{Effect, Input, Migration};
use dunix_wire::processes::{MoveId, MoveMessage, Refusal};
use serde::Deserialize;
use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

#[derive(Deserialize)]
enum Step {
    Says(u8, MoveMessage),
    Offers {
        from: u8,
        id: MoveId,
        order: u64,
        pids: Vec<Pid>,
    },
    Starts {
        pids: BTreeSet<Pid>,
        to: u8,
    },
    /// The driver has done the oldest thing that it was asked for.
    Does {
        succeeds: bool,
    },
    Passes {
        seconds: u8,
    },
    Dies(u8),
}

pub(crate) fn run(input: &[u8]) {
    let mut now = Duration::ZERO;
    let mut moves = Migration::new(OWN);
    let mut asked = VecDeque::new();
    for step in steps(input) {
        let input = match step {
            Step::Says(from, message) => Input::Message { from: peer(from), message },
            Step::Offers { from, id, order, pids } => {
                Input::Offered { from: peer(from), id, order, pids }
            }
            Step::Starts { pids, to } => {
                let pids: Vec<Pid> = pids.into_iter().collect();
                if let Ok(id) = moves.start(now, &pids, peer(to)) {
                    asked.push_back([Input::Packed { id }, not_packed(id)]);
                }
                Input::Tick
            }
            Step::Does { succeeds } => match asked.pop_front() {
                Some([done, failed]) => {
                    if succeeds {
                        done
                    } else {
                        failed
                    }
                }
                None => Input::Tick,
            },
            Step::Passes { seconds } => {
                now += Duration::from_secs(seconds.into());
                Input::Tick
            }
            Step::Dies(number) => Input::NodeDown { node: peer(number) },
        };
        asked.extend(moves.step(now, input).into_iter().filter_map(answers));
        moves.check_invariants();
    }
}

fn not_packed(id: MoveId) -> Input {
    Input::NotPacked { id, refusal: Refusal::Ended }
}

/// How the driver may answer an effect.
fn answers(effect: Effect) -> Option<[Input; 2]> {
    let refusal = Refusal::Ended;
    match effect {
        Effect::Prepare { id, .. } => Some([Input::Ready { id }, Input::Failed { id, refusal }]),
        Effect::Adopt { id, .. } => {
            let adopted = Input::Adopted { id, bytes: 1, is_whole: false };
            Some([adopted, Input::Failed { id, refusal }])
        }
        _ => None,
    }
}
