//! Of two nodes that lose one another for good one is fenced, whatever number the third has that both still reach.

use core::time::Duration;
use dunix_ids::NodeId;
use dunix_proc_table::{Effect, ProcTable, TableConfig, limits};
use dunix_wire::processes::ProcMessage;
use std::collections::BTreeMap;

const NOW: Duration = Duration::ZERO;
/// The founder's second life.
const RETURNED: u32 = 4097;

/// Parts the first two of `nodes`, and returns who is fenced then. Those in `waiting` take the founder to be away.
fn fenced(nodes: [u32; 3], founder: u32, waiting: &[u32]) -> Vec<u32> {
    let nodes = nodes.map(NodeId);
    let is_cut = |from: NodeId, to: NodeId| from != to && ![from, to].contains(&nodes[2]);
    let mut tables = BTreeMap::new();
    for node in nodes {
        let mut table = table_of(node, founder, nodes);
        if waiting.contains(&node.0) {
            table.founder_rests(NOW);
        }
        if let Some(lost) = nodes.into_iter().find(|peer| is_cut(node, *peer)) {
            table.handle_node_down(NOW, lost);
        }
        tables.insert(node, table);
    }
    deliver(&mut tables, is_cut)
}

/// Returns who is fenced when all is said.
fn deliver(
    tables: &mut BTreeMap<NodeId, ProcTable>,
    is_cut: impl Fn(NodeId, NodeId) -> bool,
) -> Vec<u32> {
    while let Some((from, effect)) = poll_effect(tables) {
        if let Effect::Send { to, message } = effect
            && !is_cut(from, to)
            && let Some(table) = tables.get_mut(&to)
        {
            table.handle_message(NOW, from, message);
        }
    }
    tables.iter().filter(|(_, table)| table.is_fenced()).map(|(node, _)| node.0).collect()
}

fn table_of(node: NodeId, founder: u32, nodes: impl IntoIterator<Item = NodeId>) -> ProcTable {
    let mut table = ProcTable::new(TableConfig { node, founder: NodeId(1), needs_founder: true });
    table.founder_is_back(NodeId(founder));
    for peer in nodes {
        table.handle_node_up(NOW, peer);
    }
    table
}

fn lose_founder(table: &mut ProcTable, life: NodeId) {
    table.founder_rests(NOW);
    table.handle_node_down(NOW, life);
}

fn poll_effect(tables: &mut BTreeMap<NodeId, ProcTable>) -> Option<(NodeId, Effect)> {
    tables.iter_mut().find_map(|(node, table)| Some((*node, table.poll_effect()?)))
}

#[test]
fn the_founder_passes_the_word_on_in_each_life() {
    for founder in [1, RETURNED] {
        assert_eq!(fenced([2, 3, founder], founder, &[]), [3]);
    }
}

#[test]
fn anybody_does_while_the_founder_rests() {
    assert_eq!(fenced([2, 3, 4], RETURNED, &[2, 3, 4]), [3]);
}

#[test]
fn who_takes_a_reset_for_the_founder_s_crash_is_told_by_others() {
    for founder in [1, RETURNED] {
        assert_eq!(fenced([founder, 2, 3], founder, &[2]), [2]);
    }
}

#[test]
fn who_loses_a_founder_that_is_starting_is_fenced_and_nobody_else() {
    let (nodes, founder) = ([1, 2, 3].map(NodeId), NodeId(RETURNED));
    let link = |table: &mut ProcTable| {
        table.founder_is_back(founder);
        table.handle_node_up(NOW, founder);
    };
    let [mut two, mut three] = [2, 3].map(|node| table_of(NodeId(node), 1, nodes));
    lose_founder(&mut two, NodeId(1));
    lose_founder(&mut three, NodeId(1));
    two.handle_message(NOW, NodeId(3), ProcMessage::Settled { dead: NodeId(1), blocks: vec![] });

    link(&mut two);
    lose_founder(&mut two, founder);
    assert!(!two.is_fenced(), "it may have crashed again");
    three.handle_message(NOW, NodeId(2), ProcMessage::Settled { dead: founder, blocks: vec![] });
    for table in [&mut two, &mut three] {
        link(table);
        // The founder does not listen yet.
        while table.poll_effect().is_some() {}
        table.handle_table_begun(founder);
    }
    let one = table_of(founder, RETURNED, [RETURNED, 2, 3].map(NodeId));
    let mut tables = BTreeMap::from([(founder, one), (NodeId(2), two), (NodeId(3), three)]);
    assert_eq!(deliver(&mut tables, |_, _| false), [2]);
}

/// That life is linked with one node only. The fourth hears of its end before it has missed the former one.
#[test]
fn nobody_waits_for_those_whom_a_life_of_the_founder_has_not_met() {
    for met in [2, 3].map(NodeId) {
        let (nodes, founder) = ([1, 2, 3, 4].map(NodeId), NodeId(RETURNED));
        let mut tables = BTreeMap::new();
        for node in nodes.into_iter().skip(1) {
            let mut table = table_of(node, 1, nodes);
            if node != NodeId(4) {
                lose_founder(&mut table, NodeId(1));
            }
            if node == met {
                table.founder_is_back(founder);
                table.handle_node_up(NOW, founder);
                lose_founder(&mut table, founder);
            }
            tables.insert(node, table);
        }
        assert_eq!(deliver(&mut tables, |_, _| false), []);
        lose_founder(tables.get_mut(&NodeId(4)).unwrap(), NodeId(1));
        assert_eq!(deliver(&mut tables, |_, _| false), []);
        assert!(tables.values().all(|table| !table.is_settling()), "it has met {met}");
        let believe = tables.iter().filter(|(_, table)| table.is_declared_dead(founder));
        assert!(believe.map(|(node, _)| *node).eq([met]), "it may live");
    }
}

/// When the deaths of [`bereaved`] are old.
const LATER: Duration = limits::SETTLE_WAIT.saturating_mul(4);

/// The founder's table after a hundred deaths, and now that of the second node.
fn bereaved() -> ProcTable {
    let mut table = table_of(NodeId(1), 1, [1, 2, 4].map(NodeId));
    for dead in (100..200).map(NodeId) {
        table.handle_node_down(NOW, dead);
    }
    table.handle_timeout(limits::SETTLE_WAIT);
    table.handle_node_down(LATER, NodeId(2));
    table
}

fn settled(dead: u32) -> ProcMessage {
    ProcMessage::Settled { dead: NodeId(dead), blocks: vec![] }
}

fn named(table: &mut ProcTable) -> Vec<u32> {
    let named = core::iter::from_fn(|| table.poll_effect()).filter_map(|effect| match effect {
        Effect::Send { message: ProcMessage::Settled { dead, .. }, .. } => Some(dead.0),
        _ => None,
    });
    named.collect()
}

/// The third node is linked, and has a table later. Returns the deaths that it hears of.
fn begin_third(table: &mut ProcTable) -> Vec<u32> {
    table.handle_node_up(LATER, NodeId(3));
    while table.poll_effect().is_some() {}
    table.handle_table_begun(NodeId(3));
    named(table)
}

#[test]
fn a_table_that_begins_hears_of_what_is_unsettled_and_of_few_old_deaths() {
    let named = begin_third(&mut bereaved());
    assert_eq!(named.len(), 1 + limits::OLD_DEATHS_MAX);
    assert_eq!((named.first(), named.last()), (Some(&2), Some(&199)));
}

#[test]
fn a_table_that_begins_hears_of_what_others_may_be_settling() {
    let mut table = bereaved();
    table.handle_message(LATER, NodeId(4), settled(2));
    assert!(!table.is_settling());
    assert!(begin_third(&mut table).contains(&2));
}

#[test]
fn who_settles_a_death_that_was_not_named_to_him_is_answered_once() {
    let mut table = bereaved();
    begin_third(&mut table);
    for dead in [100, 100, 199] {
        table.handle_message(LATER, NodeId(3), settled(dead));
    }
    assert_eq!(named(&mut table), [100]);
}

#[test]
fn a_founder_that_is_deserted_before_it_has_a_block_grants_none() {
    let mut table = table_of(NodeId(RETURNED), RETURNED, [RETURNED, 2, 3].map(NodeId));
    for waiter in [2, 3].map(NodeId) {
        table.handle_node_down(NOW, waiter);
    }
    table.handle_timeout(limits::SETTLE_WAIT);
    assert!(!table.is_ready(), "the others may have had its PIDs");
}

#[test]
fn a_founder_that_is_deserted_goes_on_from_the_block_of_one_whom_it_has_admitted() {
    let newcomer = NodeId::of_life(3, 1).unwrap();
    for (lessee, block, next) in
        [(newcomer, 70, Some(72 + limits::TAKEOVER_GAP)), (NodeId(3), 2, None)]
    {
        let mut table = table_of(NodeId(RETURNED), RETURNED, [NodeId(RETURNED), NodeId(2), lessee]);
        table.handle_node_down(NOW, NodeId(2));
        let word = ProcMessage::Settled { dead: NodeId(2), blocks: vec![block] };
        table.handle_message(NOW, lessee, word);
        table.handle_node_down(NOW, NodeId(3));
        table.handle_timeout(limits::SETTLE_WAIT);
        assert_eq!(table.is_ready().then(|| table.next_block()), next, "after {lessee}");
    }
}
