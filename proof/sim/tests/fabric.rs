//! Fabrics of some size: the same seeds on every run. `DUNIX_SEED=n` replays one seed, `DUNIX_SEEDS=n` tries as
//! many, `DUNIX_WATCH=text` prints the events that contain it.

use dunix_membership::KeepAlive;
use dunix_scenarios::amount;
use dunix_sim::{CLEAN_UP_MAX, Flaw, Piped, Plan, Report, idle, run, run_with};

/// How much the cost per idle node may differ between fabrics of different size.
const TOLERANCE: f64 = 1.2;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn reports(count: u64, plan: Plan) -> Vec<Report> {
    let seeds = match number("DUNIX_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("DUNIX_SEEDS").unwrap_or(count),
    };
    seeds.map(|seed| run(seed, plan)).collect()
}

#[test]
fn a_fabric_without_faults_keeps_every_promise() {
    for nodes in [5, 20] {
        for report in reports(amount(1, 4), Plan::calm(nodes)) {
            let is_enough = report.execs > 50 && report.moves > 50 && report.refusals > 10;
            assert!(is_enough && report.answers > 500, "the plan does too little: {report}");
            assert_eq!(report.fenced, 0, "nobody was cut off");
        }
    }
}

#[test]
fn slow_links_do_not_reorder_what_matters() {
    reports(amount(2, 6), Plan { latency_us_max: 200_000, ..Plan::calm(4) });
}

/// A node has to go through all of its block for that.
#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn numbers_come_round_without_meeting_their_last_holder() {
    for report in reports(1, Plan { steps: 70_000, latency_us_max: 2000, ..Plan::calm(2) }) {
        println!("{} came round", report.reused);
        assert!(report.reused > 100, "none came round: {report}");
    }
}

#[test]
fn deaths_of_nodes_lose_only_what_was_there() {
    reports(amount(2, 12), Plan { crashes: 3, ..Plan::calm(6) });
    reports(amount(1, 2), Plan { crashes: 5, ..Plan::calm(20) });
}

#[test]
fn slow_links_and_deaths_together() {
    reports(amount(2, 8), Plan { crashes: 2, latency_us_max: 100_000, ..Plan::calm(5) });
}

#[test]
fn who_is_cut_off_is_fenced_and_nobody_else_notices() {
    reports(amount(2, 12), Plan { cuts: 3, ..Plan::calm(6) });
}

/// On slow links subreapers end, and orphans and siblings move, before they have heard of one another; and who moves meets kill(2) of -1.
#[test]
fn rare_things_work_as_the_usual_ones() {
    let rare = |nodes| Plan { rare: true, ..Plan::calm(nodes) };
    reports(amount(2, 12), Plan { latency_us_max: 500_000, ..rare(3) });
    reports(amount(2, 8), Plan { crashes: 2, latency_us_max: 100_000, ..rare(5) });
    reports(amount(2, 4), Plan { cuts: 3, ..rare(6) });
}

/// Who comes back is another node: what was on its way to its former life, or known of it, does not reach it.
#[test]
fn nodes_that_died_come_back_as_new_ones() {
    for report in reports(amount(2, 8), Plan { crashes: 4, returns: true, ..Plan::calm(5) }) {
        assert!(
            report.deaths > 0 && report.returned == report.deaths,
            "nobody came back: {report}"
        );
    }
    reports(amount(2, 8), Plan { cuts: 4, returns: true, ..Plan::calm(5) });
}

/// One fault follows the other.
fn battered() -> Plan {
    Plan { crashes: 12, cuts: 12, returns: true, steps: 60, ..sleepy(3) }
}

#[test]
fn a_deserted_founder_is_told_of() {
    assert!(run(26, battered()).is_deserted);
}

/// Else a node is given up here while its lease holds, which the run checks.
#[test]
fn the_founder_waits_out_a_lost_connection() {
    assert!(run(348, battered()).deaths > 0);
}

/// The runs themselves check each byte; here it is seen that all that a pipe can meet was met.
#[test]
fn pipes_fill_and_end_in_every_way() {
    let reports = reports(3, Plan { crashes: 2, cuts: 2, ..Plan::calm(8) });
    let sum = |part: fn(&Piped) -> u64| reports.iter().map(|it| part(&it.piped)).sum::<u64>();
    assert!(sum(|it| it.bytes_read) > 1000 && sum(|it| it.filled) > 100, "too little was piped");
    let ends =
        [sum(|it| it.finished), sum(|it| it.aborted), sum(|it| it.broken), sum(|it| it.stopped)];
    assert!(ends.iter().all(|count| *count > 0), "{ends:?}");
}

/// Programs do little, so that most nodes do not speak to one that dies, and do not watch it.
fn sleepy(nodes: u32) -> Plan {
    Plan { crashes: 2, steps: 300, pause_us_max: 500_000, ..Plan::calm(nodes) }
}

#[test]
fn a_death_is_cleaned_up_within_ten_seconds() {
    for (nodes, count) in [(5, 4), (10, 4), (20, 3), (50, 2)] {
        let reports = reports(count, sleepy(nodes));
        let longest = reports.iter().map(|report| report.cleaned_up_after).max().expect("a run");
        println!("{nodes} nodes: {longest:?}");
        let silence_min = KeepAlive::SILENCE_MAX - KeepAlive::INTERVAL;
        assert!(longest > silence_min, "no node of {nodes} lost power");
        assert!(longest <= CLEAN_UP_MAX, "{nodes} nodes: {longest:?}");
    }
}

/// Runs until a check finds the flaw.
fn find(flaw: Flaw, plan: Plan) {
    (0..8).for_each(|seed| drop(run_with(seed, plan, Some(flaw))));
}

#[test]
#[should_panic(expected = "other bytes are read than were written")]
fn bytes_out_of_order_are_found() {
    find(Flaw::BytesTurn, Plan::calm(5));
}

#[test]
#[should_panic(expected = "an end comes before the last byte")]
fn an_early_end_of_file_is_found() {
    find(Flaw::EndOvertakes, Plan::calm(5));
}

#[test]
#[should_panic(expected = "a writer is beyond its window")]
fn a_writer_that_runs_ahead_is_found() {
    find(Flaw::CreditComesEarly, Plan::calm(5));
}

#[test]
#[should_panic(expected = "has a pipe with")]
fn a_pipe_that_outlives_its_peer_is_found() {
    find(Flaw::PipesOutliveLinks, Plan { crashes: 2, ..Plan::calm(5) });
}

#[test]
#[should_panic(expected = "a death is not cleaned up")]
fn a_late_alarm_is_found() {
    find(Flaw::AlarmComesLate, sleepy(20));
}

/// Nodes fall silent and parts of the fabric are cut off; most neither watch the founder nor speak to it.
fn parted(nodes: u32) -> Plan {
    Plan { cuts: 4, returns: true, ..sleepy(nodes) }
}

#[test]
fn nobody_is_told_to_be_lost_while_his_node_has_a_lease() {
    for (nodes, count) in [(3, 8), (5, 8), (20, 3)] {
        let reports = reports(count, parted(nodes));
        assert!(reports.iter().any(|report| report.returned > 0), "none of {nodes} was lost");
    }
}

#[test]
fn a_durable_founder_may_lose_power_or_be_cut_off() {
    for nodes in [3, 5, 20] {
        for cuts in [0, 3] {
            let reports = reports(8, Plan { crashes: 4, cuts, durable: true, ..parted(nodes) });
            assert!(reports.iter().any(|report| report.outages > 0), "that of {nodes} lost none");
        }
    }
}

#[test]
#[should_panic(expected = "has a lease until")]
fn a_lease_that_outlasts_its_node_is_found() {
    find(Flaw::LeaseIsLonger, parted(5));
}

/// Programs move with locks, connections, and pipes that they write to.
fn holding(nodes: u32) -> Plan {
    Plan { holds: true, returns: true, ..Plan::calm(nodes) }
}

/// The same while nodes die and are cut off all the time.
fn holding_in_trouble(nodes: u32) -> Plan {
    Plan { crashes: 8, cuts: 4, latency_us_max: 20_000, ..holding(nodes) }
}

/// The runs themselves check each lock and byte; here it is seen that there was something to check.
#[test]
fn no_lock_has_two_owners_and_no_byte_is_lost_or_doubled_in_moves() {
    for report in reports(amount(1, 8), holding(4)) {
        let Report { locked, relayed, .. } = report;
        assert!(locked.moved > 100 && locked.given_up > 20 && locked.refused > 100, "{report}");
        assert!(relayed.moved_ahead > 50 && relayed.moved_connected > 0, "{report}");
        assert!(relayed.finished > 5, "{report}");
        assert_eq!(relayed.cut_short, 0, "nobody has died");
    }
    let reports = reports(amount(2, 24), holding_in_trouble(5));
    assert!(reports.iter().any(|report| report.relayed.cut_short > 0), "no death met a relay");
    assert!(reports.iter().any(|report| report.fenced > 0), "nobody was cut off");
}

#[test]
#[should_panic(expected = "a lock has two owners")]
fn a_lock_that_the_founder_does_not_hear_of_is_found() {
    find(Flaw::LocksComeUnasked, holding(4));
}

#[test]
#[should_panic(expected = "a lock has two owners")]
fn a_lock_that_goes_with_an_earlier_move_is_found() {
    find(Flaw::GivenUpMoveUnlocks, holding(4));
}

#[test]
#[should_panic(expected = "bytes are lost or doubled in a move")]
fn a_relay_that_overtakes_the_last_is_found() {
    find(Flaw::RelayPassesAtOnce, holding(4));
}

/// One seed of twenty has a writer leave the same node twice while nobody reads, and the node between die.
#[test]
#[should_panic(expected = "bytes are lost or doubled in a move")]
fn a_relay_behind_a_gap_is_found() {
    let plan = Plan { crashes: 40, pause_us_max: 100_000, ..holding_in_trouble(4) };
    drop(run_with(18, plan, Some(Flaw::RefusedRelayPasses)));
}

#[test]
#[should_panic(expected = "bytes are lost or doubled in a move")]
fn bytes_that_a_socket_loses_are_found() {
    find(Flaw::WaitingBytesStayBehind, holding(4));
}

#[test]
#[should_panic(expected = "bytes are lost or doubled in a move")]
fn bytes_that_a_socket_doubles_are_found() {
    find(Flaw::UnsentBytesGoTwice, holding(4));
}

#[test]
#[should_panic(expected = "a stream is cut short")]
fn a_pipe_that_ends_with_a_move_is_found() {
    find(Flaw::RelayNamesNoHeir, holding(4));
}

#[test]
#[should_panic(expected = "has a pipe with")]
fn a_pipe_that_waits_for_a_dead_node_is_found() {
    find(Flaw::DeadHeirIsAwaited, holding_in_trouble(4));
}

/// Each showed a fault of a machine. A seed takes another course when machines or the simulator change: scenarios are what lasts.
#[test]
fn seeds_that_failed() {
    // Fenced by one node, and alive for all others.
    let _ = run(0, Plan { cuts: 3, ..Plan::calm(6) });
    // A group ended while its leader had not been told of yet: the leader's child was made an orphan.
    let _ = run(228, Plan { crashes: 4, ..Plan::calm(8) });
    // A process changed its group at a node that died with the word of it, and was back where it had come from.
    let _ = run(32, Plan { cuts: 4, crashes: 3, ..Plan::calm(12) });
    // The next keeper of a dead node's numbers learned of the death last, and passed on to the dead what it was told.
    let _ = run(23, Plan { cuts: 4, ..Plan::calm(30) });
    // It answered before nodes that were slow, and alive, had told what they knew.
    let _ = run(42, Plan { cuts: 4, ..Plan::calm(8) });
    // A node heard who stands in for a dead one before it had acted on that death, and then told nobody anything.
    let _ = run(51, Plan { cuts: 4, crashes: 3, ..Plan::calm(12) });
    // What a process had told of its group before it left both came late, as nobody had known whom to tell.
    let _ = run(342, Plan { crashes: 5, returns: true, ..Plan::calm(5) });
    // Everybody waited for the founder's word on the end of its own last life.
    let _ = run(581, Plan { crashes: 5, returns: true, ..Plan::calm(5) });
    // A node had told all, it said, while it still asked whom to tell.
    let _ = run(658, Plan { crashes: 5, returns: true, ..Plan::calm(5) });
    // One that had come after a death, and knew of it, was waited for by who learned of that later.
    let _ = run(1378, Plan { crashes: 5, returns: true, ..Plan::calm(5) });
    // The same with the founder's death, which nobody tells who comes later.
    let _ = run(2076, Plan { crashes: 5, returns: true, ..Plan::calm(5) });
    // Where a process was came to be told after its end.
    let _ = run(145, Plan { crashes: 5, returns: true, ..Plan::calm(5) });
    // A node that had just been fenced decided a move, and waited for ever for its target's answer.
    let _ = run(3, Plan { cuts: 4, crashes: 2, ..Plan::calm(8) });
    // A process that had ended changed its group, and its parent waited for that group for ever.
    let _ = run(332, Plan { latency_us_max: 500_000, ..Plan::calm(3) });
    // Signals to everybody were held for a process each time that they came by, until there was no room for the next.
    let _ =
        run(43, Plan { latency_us_max: 100_000, pause_us_max: 2000, rare: true, ..Plan::calm(5) });
    // A signal to a group missed those of whom the successor of its dead home had not heard yet.
    let _ = run(9, Plan { crashes: 2, latency_us_max: 100_000, ..Plan::calm(5) });
    // The word of an orphan's move reached its subreaper, who moved, too, before the word that it is his: he disowned it.
    let _ = run(156, Plan { cuts: 3, rare: true, ..Plan::calm(6) });
    // The release of a number was not sent on to the successor of its dead leaser.
    let slow = Plan { latency_us_max: 200_000, pause_us_max: 30_000, ..Plan::calm(6) };
    let _ = run(1216, Plan { crashes: 4, rare: true, ..slow });
    // A thread was taken for lost with a node that it had left, and its leaser's successor heard that first.
    let _ = run(87, Plan { crashes: 4, rare: true, ..slow });
    // A repeated signal followed its receiver from the node that had delivered it.
    let _ = run(1128, Plan { nodes: 8, active: 8, cuts: 3, crashes: 3, rare: true, ..slow });
    // A founder that was back granted no PIDs, though one whom it had admitted had got some before their granter died.
    let durable =
        |nodes| Plan { returns: true, durable: true, pause_us_max: 200_000, ..sleepy(nodes) };
    let _ = run(362, Plan { crashes: 8, cuts: 2, ..durable(6) });
    // A life of the founder ended before it had met one node, whose word of that all others waited for.
    let _ = run(598, Plan { crashes: 6, ..durable(8) });
    // Of the simulator: two newcomers that had not met when the founder died both took its place.
    let _ = run(612, Plan { crashes: 8, cuts: 2, ..durable(6) });
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let plan = Plan { crashes: 2, cuts: 1, ..Plan::calm(8) };
    assert_eq!(run(7, plan), run(7, plan));
    assert_ne!(run(7, plan).hash, run(8, plan).hash);
}

#[test]
fn a_reader_may_have_had_enough() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut sim = std::process::Command::new(env!("CARGO_BIN_EXE_dunix-sim"));
    sim.args(["--idle", "--nodes", "2"]).env("DUNIX_WATCH", "e");
    assert!(sim.stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap().success());
}

/// Five of fifty nodes work; the others hear nothing of it (checked by the run itself).
#[test]
fn bystanders_hear_of_nothing() {
    for report in reports(amount(1, 2), Plan { active: 5, ..Plan::calm(50) }) {
        assert!(report.forks > 100 && report.execs + report.moves > 100, "too little: {report}");
    }
}

/// What a node costs per second while nothing happens does not depend on how many there are.
#[test]
fn an_idle_node_costs_the_same_in_any_fabric() {
    let [few, many] = [50, 200].map(|nodes| idle(1, nodes, 12));
    println!("{few}\n{many}");
    assert!((few.others, many.others) == (0.0, 0.0), "tables and moves say nothing");
    let of_beacons = many.beacons / few.beacons;
    let of_proofs = many.proofs / few.proofs;
    for ratio in [of_beacons, of_proofs] {
        assert!((1.0 / TOLERANCE..TOLERANCE).contains(&ratio), "{few}; {many}");
    }
}

/// The largest fabric: the same checks, and what blocks of PIDs cost there.
#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn a_thousand_nodes() {
    let report = run(1, Plan { steps: 1000, ..Plan::calm(1000) });
    let blocks = report.of_blocks();
    println!("{report}");
    println!("blocks of PIDs: {:.1} messages per node", blocks.messages as f64 / 1000.0);
    assert!(report.forks > 500 && report.moves > 50, "the plan does too little");
    // A request and a grant for each node; a question and an answer for whoever first meets a number of a block.
    assert!(blocks.messages < 12 * 1000, "{} messages about blocks", blocks.messages);
}
