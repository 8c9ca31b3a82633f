//! The rules one by one, and what holds for every input.

extern crate std;

use super::*;
use proptest::prelude::*;
use std::{collections::BTreeSet, string::ToString, vec::Vec};

fn load(runnable: u32, cpus: u32) -> NodeLoad {
    let (runnable_centi, cpus_centi) = (runnable * 100, cpus * 100);
    NodeLoad {
        runnable_centi,
        cpus_centi,
        memory_mib: 2000,
        memory_free_mib: 1000,
        ..NodeLoad::default()
    }
}

fn input(peers: &[NodeId], wish: Wish, own_load: NodeLoad) -> PlacementInput<'_> {
    let own = NodeId(2);
    let (random, cursor, weights, memory_mib) = (5, 0, Weights::DEFAULT, 0);
    let (is_nice, ties) = (false, &[]);
    PlacementInput {
        own,
        own_load,
        peers,
        wish,
        memory_mib,
        is_nice,
        ties,
        random,
        cursor,
        weights,
    }
}

const PEERS: [NodeId; 3] = [NodeId(1), NodeId(3), NodeId(4)];

#[test]
fn spread_takes_every_node_in_turn_beginning_with_the_next() {
    let mut nodes = Vec::new();
    for cursor in 0..8 {
        let Placement::On { node, why: Reason::Spread } =
            place(&PlacementInput { cursor, ..input(&PEERS, Wish::Spread, load(9, 1)) })
        else {
            panic!("spread decides at once");
        };
        nodes.push(node.0);
    }
    assert_eq!(nodes, [3, 4, 1, 2, 3, 4, 1, 2]);
    let alone = place(&input(&[], Wish::Spread, load(0, 1)));
    assert_eq!(alone, Placement::On { node: NodeId(2), why: Reason::Spread });
}

#[test]
fn who_is_reluctant_leaves_for_an_idle_node_or_one_with_two_less() {
    let leaves = |weights, (here, there)| {
        let input = PlacementInput { weights, ..input(&PEERS, Wish::Best, load(here, 1)) };
        settle(&input, &[(NodeId(1), Some(load(there, 1)))]).0 == NodeId(1)
    };
    let loads = [(1, 0), (2, 1), (3, 1), (11, 10), (12, 10)];
    assert_eq!(loads.map(|it| leaves(Weights::DEFAULT, it)), [true; 5]);
    let reluctant = loads.map(|it| leaves(Weights::DEFAULT.reluctant(), it));
    assert_eq!(reluctant, [true, false, true, false, true]);
}

#[test]
fn nobody_is_reluctant_to_take_a_free_cpu() {
    let weights = Weights::DEFAULT.reluctant();
    let input = PlacementInput { weights, ..input(&PEERS, Wish::Best, load(2, 2)) };
    assert_eq!(settle(&input, &[(NodeId(1), Some(load(1, 2)))]).0, NodeId(1));
}

#[test]
fn serving_counts_by_the_size_of_the_node() {
    assert_eq!([50, 130, 300, u32::MAX].map(|rate| serving_programs(rate, 25)), [0, 1, 3, 3]);
    assert_eq!([300, 3000].map(|rate| serving_programs(rate, 800)), [0, 1]);
}

#[test]
fn with_room_it_stays_and_without_two_are_asked() {
    let stays = place(&input(&PEERS, Wish::Best, load(1, 2)));
    core::assert_matches!(stays, Placement::On { node: NodeId(2), why: Reason::Room { .. } });
    let Placement::Ask([a, b]) = place(&input(&PEERS, Wish::Best, load(2, 2))) else {
        panic!("no room");
    };
    assert!(a != b && PEERS.contains(&a) && PEERS.contains(&b));
    let alone = place(&input(&[], Wish::Best, load(9, 1)));
    assert_eq!(alone, Placement::On { node: NodeId(2), why: Reason::Alone });
}

#[test]
fn much_memory_goes_only_to_a_much_better_node() {
    let roomy = |runnable| NodeLoad { memory_free_mib: 64_000, ..load(runnable, 2) };
    let goes = |memory_mib, runnable| {
        let here = PlacementInput { memory_mib, ..input(&PEERS, Wish::Best, roomy(runnable)) };
        settle(&here, &[(NodeId(1), Some(roomy(0)))]).0 == NodeId(1)
    };
    assert_eq!([goes(10, 2), goes(4096, 2), goes(4096, 6)], [true, false, true]);
}

#[test]
fn a_node_that_waits_for_memory_is_worse_than_a_busier_one() {
    let paging = NodeLoad { memory_pressure: 2000, ..load(0, 2) };
    let answers = [(NodeId(1), Some(paging)), (NodeId(3), Some(load(1, 2)))];
    assert_eq!(settle(&input(&PEERS, Wish::Best, load(6, 2)), &answers).0, NodeId(3));
}

#[test]
fn the_better_answer_wins_only_if_it_is_worth_the_way() {
    let here = input(&PEERS, Wish::Best, load(4, 2));
    let answers = [(NodeId(1), Some(load(3, 2))), (NodeId(3), Some(load(0, 2)))];
    let (node, why) = settle(&here, &answers);
    assert_eq!(node, NodeId(3));
    assert_eq!(
        why.to_string(),
        "the starting node was busier: 4.0 runnable on 2.0 CPUs there, 0.0 runnable on 2.0 CPUs here"
    );
    let equal = settle(&here, &[(NodeId(1), Some(load(4, 2))), (NodeId(3), None)]);
    core::assert_matches!(equal, (NodeId(2), Reason::NoBetter { .. }));
    let silent = settle(&here, &[(NodeId(1), None), (NodeId(3), None)]);
    core::assert_matches!(silent, (NodeId(2), Reason::NobodyAnswered { .. }));
}

#[test]
fn a_node_short_of_memory_is_the_last_choice() {
    let here = input(&PEERS, Wish::Best, load(8, 2));
    let short = NodeLoad { memory_free_mib: 10, ..load(0, 2) };
    assert_eq!(settle(&here, &[(NodeId(1), Some(short))]).0, NodeId(2));
    let here = input(&PEERS, Wish::Best, NodeLoad { memory_free_mib: 10, ..load(0, 2) });
    core::assert_matches!(place(&here), Placement::Ask(_));
    let (node, why) = settle(&here, &[(NodeId(1), Some(load(5, 2)))]);
    assert_eq!(node, NodeId(1));
    let words = "the starting node was short of memory: 10 MiB free there, 1000 MiB here";
    assert_eq!(why.to_string(), words);
}

#[test]
fn who_has_not_the_memory_for_a_program_does_not_get_it() {
    // Here it runs: what is free without it is a GiB and more.
    let own_load = NodeLoad { memory_free_mib: 1010, ..load(0, 2) };
    let held = PlacementInput { memory_mib: 1000, ..input(&PEERS, Wish::Best, own_load) };
    core::assert_matches!(place(&held), Placement::Ask(_));
    let has = |memory_free_mib| Some(NodeLoad { memory_free_mib, ..load(1, 2) });
    assert_eq!(settle(&held, &[(NodeId(1), has(1100)), (NodeId(3), has(1125))]).0, NodeId(3));
    assert_eq!(settle(&held, &[(NodeId(1), has(1100))]).0, NodeId(2));
}

#[test]
fn who_gives_way_takes_no_room_but_from_his_like() {
    assert_eq!([-5, 0, 1, 5, 10, 19].map(yielding_centi), [0, 0, 20, 68, 91, 100]);
    let nice = NodeLoad { yielding_centi: 4 * yielding_centi(19), ..load(4, 2) };
    let usual = input(&PEERS, Wish::Best, nice);
    let Placement::On { node: NodeId(2), why } = place(&usual) else { panic!("there is room") };
    let words = "started here, a CPU was free: 4.0 runnable on 2.0 CPUs (4.0 give way)";
    assert_eq!(why.to_string(), words);
    core::assert_matches!(place(&PlacementInput { is_nice: true, ..usual }), Placement::Ask(_));

    let usual = input(&PEERS, Wish::Best, load(8, 2));
    let answers = [(NodeId(1), Some(load(2, 2))), (NodeId(3), Some(nice))];
    assert_eq!(settle(&usual, &answers).0, NodeId(3));
    assert_eq!(settle(&PlacementInput { is_nice: true, ..usual }, &answers).0, NodeId(1));
}

#[test]
fn who_has_chosen_cpus_stays_with_them() {
    let placed = place(&input(&PEERS, Wish::Bound, load(9, 1)));
    assert_eq!(placed, Placement::On { node: NodeId(2), why: Reason::Bound });
}

#[test]
fn a_partner_draws_but_not_to_a_node_that_is_much_busier() {
    let ties = [Tie { what: Tied::Stream, node: NodeId(3), coordinate: None }];
    let piped = PlacementInput { ties: &ties, ..input(&PEERS, Wish::Best, load(64, 32)) };
    let has = |runnable| [(NodeId(1), Some(load(8, 32))), (NodeId(3), Some(load(runnable, 32)))];
    assert_eq!(settle(&piped, &has(9)), (NodeId(3), Reason::Nearer { than: NodeId(1) }));
    assert_eq!(settle(&piped, &has(12)).0, NodeId(1));
}

#[test]
fn a_partner_that_cannot_move_draws_more_than_one_that_can() {
    let at = |ms: i32| Coordinate { point_ns: [ms * 1_000_000, 0], ..Coordinate::default() };
    // Between a stream's node and that of another partner, which has more to do.
    let between = |what, ms, runnable| {
        let tie = |what, node, ms| Tie { what, node: NodeId(node), coordinate: Some(at(ms)) };
        let ties = [tie(Tied::Stream, 1, 0), tie(what, 3, ms)];
        let input = PlacementInput { ties: &ties, ..input(&PEERS, Wish::Best, load(64, 32)) };
        let other = NodeLoad { coordinate: at(ms), ..load(runnable, 32) };
        settle(&input, &[(NodeId(1), Some(load(8, 32))), (NodeId(3), Some(other))])
    };
    assert_eq!(between(Tied::Stream, 0, 9).0, NodeId(1));
    let (node, why) = between(Tied::Unmovable, 0, 9);
    let words = "its terminal or dunix run, which cannot move, is nearer than to n1";
    assert_eq!((node, &*why.to_string()), (NodeId(3), words));
    assert_eq!(between(Tied::Unmovable, 0, 12).0, NodeId(1));
    assert_eq!(between(Tied::Unmovable, 5, 12).0, NodeId(3));
}

#[test]
fn a_cache_is_worth_more_the_more_it_spares() {
    let with = |kib: [u32; 2], runnable| {
        let tie = |node, kib| Tie { what: Tied::Cached(kib), node: NodeId(node), coordinate: None };
        let ties = [tie(1, kib[0]), tie(3, kib[1])];
        let input = PlacementInput { ties: &ties, ..input(&PEERS, Wish::Best, load(64, 32)) };
        settle(&input, &[(NodeId(1), Some(load(8, 32))), (NodeId(3), Some(load(runnable, 32)))])
    };
    let (node, why) = with([100, 5000], 10);
    let words = "4 MiB of its program and open files were cached there; else it would be n1";
    assert_eq!((node, &*why.to_string()), (NodeId(3), words));
    assert_eq!(with([3000, 5000], 10).0, NodeId(1), "both have much of it");
    assert_eq!(with([0, 5000], 20).0, NodeId(1));
    assert_eq!(with([0, 1 << 20], 20).0, NodeId(3));
    assert_eq!(with([0, u32::MAX], 30).0, NodeId(1), "one GiB counts");
}

#[test]
fn a_node_that_has_run_the_program_gets_it_unless_it_is_much_busier() {
    let ties = [Tie { what: Tied::Sent, node: NodeId(3), coordinate: None }];
    let input = PlacementInput { ties: &ties, ..input(&PEERS, Wish::Best, load(64, 32)) };
    let with = |runnable| {
        settle(&input, &[(NodeId(1), Some(load(8, 32))), (NodeId(3), Some(load(runnable, 32)))])
    };
    assert_eq!(with(10), (NodeId(3), Reason::Sent { than: NodeId(1) }));
    assert_eq!(with(12).0, NodeId(1));
    let step =
        PlacementInput { weights: Weights::DEFAULT.reluctant(), own_load: load(2, 1), ..input };
    assert_eq!(
        settle(&step, &[(NodeId(3), Some(load(1, 1)))]).0,
        input.own,
        "a cache draws nobody away"
    );
}

#[test]
fn a_node_far_from_the_files_is_taken_only_if_the_near_ones_are_much_busier() {
    let at = |ms: i32| Coordinate { point_ns: [ms * 1_000_000, 0], ..Coordinate::default() };
    let ties = [Tie { what: Tied::Files, node: NodeId(1), coordinate: Some(at(0)) }];
    let far = (NodeId(3), Some(NodeLoad { coordinate: at(10), ..load(0, 2) }));
    let from =
        |runnable| PlacementInput { ties: &ties, ..input(&PEERS, Wish::Best, load(runnable, 2)) };
    assert_eq!(settle(&from(4), &[far]), (NodeId(2), Reason::Nearer { than: NodeId(3) }));
    assert_eq!(settle(&from(4), &[far, (NodeId(4), Some(load(2, 2)))]).0, NodeId(4));
    assert_eq!(settle(&from(5), &[far]).0, NodeId(3));
}

proptest! {
    #[test]
    fn the_answer_is_always_a_node_that_is_up(
        peers in proptest::collection::btree_set(1u32..50, 0..20),
        own in 1u32..50, random: u64, cursor: u64, runnable: u32, cpus: u32, memory: u32,
        kind in 0..4,
    ) {
        let peers: Vec<NodeId> =
            peers.into_iter().filter(|peer| *peer != own).map(NodeId).collect();
        let own_load =
            NodeLoad {
                runnable_centi: runnable, cpus_centi: cpus, memory_mib: 1 << 20, memory_free_mib: memory,
                ..NodeLoad::default()
            };
        let own = NodeId(own);
        let wish = match kind {
            0 => Wish::Bound,
            1 => Wish::Spread,
            2 => Wish::Local,
            _ => Wish::Best,
        };
        let memory_mib = memory % 3;
        let input = PlacementInput { own, memory_mib, random, cursor, ..input(&peers, wish, own_load) };
        match place(&input) {
            Placement::On { node, .. } => prop_assert!(node == own || peers.contains(&node)),
            Placement::Ask(asked) => {
                let different: BTreeSet<NodeId> = asked.into();
                prop_assert_eq!(different.len(), peers.len().min(2));
                prop_assert!(asked.iter().all(|node| peers.contains(node)));
            }
        }
    }

    #[test]
    fn spread_is_fair(peers in proptest::collection::btree_set(1u32..50, 0..20), own in 1u32..50) {
        let peers: Vec<NodeId> =
            peers.into_iter().filter(|peer| *peer != own).map(NodeId).collect();
        let base = PlacementInput { own: NodeId(own), ..input(&peers, Wish::Spread, load(0, 1)) };
        let mut seen = BTreeSet::new();
        for cursor in 0..=peers.len() as u64 {
            if let Placement::On { node, .. } = place(&PlacementInput { cursor, ..base }) {
                seen.insert(node);
            }
        }
        prop_assert_eq!(seen.len(), peers.len() + 1);
    }
}
