//! A node that sends what is no message is fenced, and not the one that it sends it to, though that has the higher number.
//!
//! Not the standard harness: keepers are forked while the process has one thread.

mod fabric;
#[allow(dead_code, reason = "each test program uses its own part of it")]
mod harness;

use dunix_ids::NodeId;
use dunix_processes::StayHere;
use dunix_wire::Topic;
use std::time::Duration;

fn main() {
    let nature = |_| harness::Nature::with(StayHere);
    fabric::with_nodes(3, nature, async |places| {
        let [founder, offender, other] = places else { panic!("three") };
        let are_linked = || places.iter().all(|place| place.mesh.peers().len() == 2);
        harness::until("all are linked", are_linked).await;
        offender.mesh.send(NodeId(3), Topic::Processes, vec![0xff; 9]).unwrap();
        let fenced = tokio::time::timeout(Duration::from_secs(10), offender.processes.fenced());
        fenced.await.expect("the offender is fenced");
        for place in [founder, other] {
            let done = harness::run(&place.processes, &["sh", "-c", "echo on | cat"], "").await;
            assert_eq!(done.output, "on\n");
        }
        println!("ok: who sends nonsense is fenced, and the others go on");
    });
}
