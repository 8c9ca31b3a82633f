//! `dunix nodes`: the nodes of the fabric.

use super::{
    Failure,
    table::{self, Align, Table},
};
use crate::{
    admin::{client, discovery::Fabric},
    cli::NodesArgs,
};
use dunix_admin_api::{AbsentNode, NodeInfo, NodeState};
use dunix_wire::processes::processor::Baseline;
use std::io::Write;

/// Lists the nodes.
pub async fn run(fabric: &Fabric, args: &NodesArgs) -> Result<(), Failure> {
    if args.baseline {
        let common = common_baseline(&client::nodes(fabric).await?)?;
        return Ok(writeln!(std::io::stdout(), "{common}")?);
    }
    table::show(&args.list, || async {
        if args.absent {
            return table::text(&args.list, &client::absent_nodes(fabric).await?, lay_out_absent);
        }
        let (nodes, mut absent) =
            tokio::try_join!(client::nodes(fabric), client::absent_nodes(fabric))?;
        let mut out = table::text(&args.list, &nodes, lay_out)?;
        // A founder that rests is in both lists.
        absent.retain(|gone| nodes.iter().all(|node| node.id.member() != gone.id.member()));
        if !absent.is_empty() && !args.list.json {
            let note = format!("dunix: {} gone: dunix nodes --absent", subject(&absent));
            table::warn(&args.list, &note, &mut out);
        }
        if let Some(note) = differences(&nodes).filter(|_| !args.list.json) {
            table::warn(&args.list, &note, &mut out);
        }
        Ok(out)
    })
    .await
}

fn common_baseline(nodes: &[NodeInfo]) -> Result<Baseline, Failure> {
    let of = |node: &NodeInfo| {
        let name = table::printable(&node.name);
        let silent =
            |_| Failure::failed(format!("{name} does not tell what its processors can do"));
        node.greatest_baseline.parse::<Baseline>().map_err(silent)
    };
    let all = nodes.iter().map(of).collect::<Result<Vec<_>, _>>()?;
    Ok(all.into_iter().reduce(Baseline::common).ok_or_else(client::unexpected)?)
}

/// Says so if programs are not shown the same by all nodes that answer.
fn differences(nodes: &[NodeInfo]) -> Option<String> {
    let shown =
        |node: &NodeInfo| node.baseline.clone().ok_or_else(|| node.greatest_baseline.clone());
    let mut told = nodes.iter().filter(|node| !node.greatest_baseline.is_empty());
    let one = told.next()?;
    let other = told.find(|other| shown(other) != shown(one))?;
    let [one, other] = [one, other].map(|node| table::printable(&node.name));
    Some(format!(
        "dunix: {one} and {other} show programs different processors, which hinders moves: see --baseline in dunix-node(1)"
    ))
}

fn subject(absent: &[AbsentNode]) -> String {
    match absent {
        [one] => format!("{} has", table::printable(&one.name)),
        many => format!("{} nodes have", many.len()),
    }
}

fn lay_out_absent(nodes: &[AbsentNode]) -> Table {
    let mut table =
        Table::new(&[("NODE", Align::Left), ("GONE", Align::Right), ("ADDRESS", Align::Left)]);
    for node in nodes {
        table.push(vec![node.name.clone(), table::age(node.since_unix_ms), node.address.clone()]);
    }
    table
}

fn lay_out(nodes: &[NodeInfo]) -> Table {
    let mut table = Table::new(&[
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("CPUS", Align::Right),
        ("LOAD", Align::Right),
        ("PROCS", Align::Right),
        ("FREE", Align::Right),
        ("MEM", Align::Right),
        ("STALL", Align::Right),
        ("RTT", Align::Right),
        ("COORD", Align::Right),
        ("SENT", Align::Right),
        ("RECEIVED", Align::Right),
        ("ADDRESS", Align::Left),
    ]);
    for node in nodes {
        let traffic = &node.traffic;
        table.push(vec![
            mark(node),
            state(node.state).to_owned(),
            milli(node.cpus_milli),
            node.load_milli.map_or_else(|| "?".to_owned(), milli),
            node.processes.to_string(),
            table::bytes(node.memory_bytes_free),
            table::bytes(node.memory_bytes_total),
            format!("{}%", node.memory_pressure_milli / 10),
            round_trip(node),
            coordinate(node),
            table::bytes(traffic.stream_bytes_sent + traffic.message_bytes_sent),
            table::bytes(traffic.stream_bytes_received + traffic.message_bytes_received),
            place(node),
        ]);
    }
    table
}

/// Its machine's name, and where the answering node reaches it.
fn place(node: &NodeInfo) -> String {
    let plain = if node.plain_text { "(not encrypted)" } else { "" };
    let parts = [node.machine.as_str(), &node.address, plain];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

/// The name; a star marks the node that holds the tree's authority.
fn mark(node: &NodeInfo) -> String {
    format!("{}{}", node.name, if node.tree_authority { "*" } else { "" })
}

pub(crate) fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Up => "up",
        NodeState::Suspect => "suspect",
        NodeState::Draining => "draining",
        NodeState::Down => "down",
    }
}

pub(crate) fn milli(value: u32) -> String {
    format!("{}.{:02}", value / 1000, value % 1000 / 10)
}

fn round_trip(node: &NodeInfo) -> String {
    match node.rtt_us {
        _ if node.answering => "-".to_owned(),
        None => "?".to_owned(),
        Some(us @ 0..=9999) => format!("{us}us"),
        Some(us) => format!("{}ms", us / 1000),
    }
}

/// Point and height, in milliseconds.
fn coordinate(node: &NodeInfo) -> String {
    let [x, y, height] = node.coordinate_us.map(|us| f64::from(us / 100) / 10.0);
    format!("{x:.1},{y:.1}+{height:.1}")
}
