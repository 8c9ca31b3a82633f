//! A node takes part in a limited number of moves at a time.

use dunix_ids::{NodeId, Pid};
use dunix_migration::{Effect, INCOMING_MAX, Input, Migration, OUTGOING_MAX};
use dunix_wire::processes::{MoveId, MoveMessage, Refusal};
use std::time::Duration;

const SOURCE: NodeId = NodeId(1);
const TARGET: NodeId = NodeId(2);
const NOW: Duration = Duration::ZERO;

fn pid(number: usize) -> Pid {
    Pid::new(100 + u32::try_from(number).expect("it is small")).expect("it is a PID")
}

#[test]
fn a_move_too_many_leaves_when_another_is_over() {
    let mut source = Migration::new(SOURCE);
    let start = |number| source.start(NOW, &[pid(number)], TARGET).expect("there is room");
    let ids: Vec<MoveId> = (0..OUTGOING_MAX).map(start).collect();
    let further = [pid(OUTGOING_MAX)];
    assert_eq!(source.start(NOW, &further, TARGET), Err(Refusal::TooManyMoves));
    source.step(NOW, Input::NotPacked { id: ids[0], refusal: Refusal::Ended });
    assert!(source.start(NOW, &further, TARGET).is_ok());
    source.check_invariants();
}

#[test]
fn a_move_too_many_is_not_prepared() {
    let mut target = Migration::new(TARGET);
    for (number, order) in (0..=INCOMING_MAX).zip(1..) {
        let (id, pids) = (MoveId { source: SOURCE, epoch: order }, Vec::from([pid(number)]));
        let wanted = if number < INCOMING_MAX {
            Effect::Prepare { id, from: SOURCE, pids: pids.clone() }
        } else {
            let message = MoveMessage::Refused { id, refusal: Refusal::TooManyMoves };
            Effect::Send { to: SOURCE, message }
        };
        assert_eq!(target.step(NOW, Input::Offered { from: SOURCE, id, order, pids }), [wanted]);
    }
    target.check_invariants();
}
