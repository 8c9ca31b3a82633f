//! Rounds of balancing overlap: one does not wait for the moves of the last, nor does it send their processes a second time.
//!
//! Not the standard harness: keepers are forked while the process has one thread.

mod fabric;
#[allow(dead_code, reason = "each test program uses its own part of it")]
mod harness;

use dunix_ids::NodeId;
use dunix_processes::{Boxed, Decision, NodeLoad, PlaceQuestion, Policy, Relief, StayHere};
use harness::Nature;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};

static ROUNDS: AtomicUsize = AtomicUsize::new(0);
/// The host PIDs of those who were sent away.
static SENT: Mutex<Vec<u32>> = Mutex::new(Vec::new());
static MOVES_END: OnceLock<()> = OnceLock::new();

/// Has one program too many in each round, and sends that to no node: it stays and computes while its move lasts.
struct Crowded;

/// Keeps a move from ending.
struct Delay;

impl Drop for Delay {
    fn drop(&mut self) {
        tokio::task::block_in_place(|| MOVES_END.wait());
    }
}

impl Policy for Crowded {
    fn place(&self, question: &PlaceQuestion) -> Decision {
        StayHere.place(question)
    }

    fn load(&self) -> Option<NodeLoad> {
        ROUNDS.fetch_add(1, Ordering::SeqCst);
        let roomy = NodeLoad { memory_mib: 4096, memory_free_mib: 4096, ..NodeLoad::default() };
        Some(NodeLoad { runnable_centi: 200, cpus_centi: 100, ..roomy })
    }

    fn relieve(
        &self,
        host_pid: u32,
        _programs: u32,
        _mib: u32,
        _is_within: bool,
    ) -> Boxed<'_, Option<Relief>> {
        SENT.lock().unwrap().push(host_pid);
        let relief = Relief { to: NodeId(9), departure: Box::new(Delay), why: String::new() };
        Box::pin(std::future::ready(Some(relief)))
    }
}

fn nature(node: NodeId) -> Nature {
    match node {
        NodeId(1) => Nature::with(Crowded),
        _ => Nature::with(StayHere),
    }
}

fn main() {
    fabric::with_nodes(2, nature, async |places| {
        let fabric::Place { processes, mesh, .. } = &places[0];
        harness::until("they are linked", || mesh.peers().len() == 1).await;
        let compute = ["sh", "-c", "while :; do :; done"];
        let _one = harness::begin(processes, &compute, "").await;
        let _other = harness::begin(processes, &compute, "").await;
        harness::until("both are on their way", || SENT.lock().unwrap().len() >= 2).await;
        let round = ROUNDS.load(Ordering::SeqCst);
        let has_passed = || ROUNDS.load(Ordering::SeqCst) >= round + 2;
        harness::until("another round has passed", has_passed).await;
        let sent = SENT.lock().unwrap().clone();
        MOVES_END.set(()).unwrap();
        std::assert_matches!(sent[..], [one, other] if one != other, "{sent:?}");
        println!("ok: rounds go on while moves last, and send nobody twice");
    });
}
