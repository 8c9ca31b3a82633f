//! `dunix drain`: a node whose machine is to be switched off gives its processes and shared volumes to the others.

use super::{
    Failure, away,
    moving_tree::{How, move_all},
    table,
};
use crate::{
    admin::{client, discovery::Fabric},
    cli::DrainArgs,
};
use dunix_admin_api::{NodeInfo, NodeState, ProcessInfo, ProcessState, VolumeInfo, VolumeRequest};
use dunix_ids::{NodeId, Pid};
use dunix_wire::processes::kernel::series_of;
use std::{
    cmp::Reverse,
    io::Write,
    time::{Duration, Instant},
};

/// How long it is waited for one more of the things to leave that programs elsewhere have on the node, and how often it is looked.
const SETTLES_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How often it is looked for programs that come all the same; some may be sent there by name.
const LATE_MAX: u32 = 10;

/// So many further nodes are asked for a tree that one declines.
const OTHERS_MAX: usize = 4;

/// Empties the node, or lets it take programs again.
pub async fn run(fabric: &Fabric, args: &DrainArgs) -> Result<(), Failure> {
    tokio::select! {
        done = drain(fabric, args) => done,
        // Perhaps all machines are being switched off.
        words = away::for_long(fabric) => Err(Failure::failed(format!("{words}: nothing can move"))),
    }
}

async fn drain(fabric: &Fabric, args: &DrainArgs) -> Result<(), Failure> {
    let mut stdout = std::io::stdout();
    let meant = match &args.node {
        Some(node) => node.clone(),
        None => own_node(fabric).await?,
    };
    client::drain(fabric, meant.clone(), !args.undo).await?;
    let nodes = client::nodes(fabric).await?;
    let Some(node) = NodeInfo::find(&nodes, &meant) else {
        return Err(Failure::failed(format!("node {meant} is gone")));
    };
    let name = table::printable(&node.name);
    if args.undo {
        return Ok(writeln!(stdout, "{name} takes programs again")?);
    }
    let mut places = Places::of(&nodes);
    if places.0.is_empty() {
        client::drain(fabric, meant, false).await?;
        return Err(Failure::failed(format!("no other node takes what runs on {name}")));
    }
    let id = node.id;
    let of_node = |processes: &[ProcessInfo]| -> Vec<Pid> {
        let there = processes.iter().filter(|one| one.node == id);
        there.filter(|one| one.state != ProcessState::Zombie).map(|one| one.pid).collect()
    };
    let how = How { safe: args.safe, wait: true, json: args.json, others_max: OTHERS_MAX };
    let mut place = async |trees: &[Vec<String>]| places.deal(fabric, id, trees).await;
    let mut moved = move_all(fabric, how, of_node, &mut place).await;
    let mut node = settled(fabric, &meant).await?;
    for _ in 0..LATE_MAX {
        if moved.is_err() || of_node(&client::processes(fabric).await?).is_empty() {
            break;
        }
        // They were on their way there when it was told.
        moved = move_all(fabric, how, of_node, &mut place).await;
        node = settled(fabric, &meant).await?;
    }
    if node.as_ref().is_some_and(|node| node.kept_objects == 0) {
        // Who has ended since may not have said so yet.
        node = settled(fabric, &meant).await?;
    }
    let mut emptied = moved.map(drop);
    for volume in client::volumes(fabric, VolumeRequest::List).await? {
        if volume.node != id {
            continue;
        }
        let handed = hand_over(fabric, &volume).await;
        tell(&volume.name, &name, &handed, args.json)?;
        if let Err(refusal) = handed {
            let earlier = emptied.err().map(|failure| failure.message + "\ndunix: ");
            let (earlier, why) = (earlier.unwrap_or_default(), table::printable(&refusal.message));
            emptied = Err(Failure { message: format!("{earlier}{why}"), status: refusal.status });
        }
    }
    let Some(node) = node else { return emptied };
    if !args.json {
        writeln!(stdout, "{}", verdict(&node, emptied.is_ok()))?;
    }
    emptied?;
    if node.kept_objects > 0 {
        let hint = "`dunix explain PID` shows the home of each descriptor";
        return Err(Failure::failed(format!("processes elsewhere still need {name}; {hint}")));
    }
    Ok(())
}

/// The name of this machine's node.
async fn own_node(fabric: &Fabric) -> Result<String, Failure> {
    if fabric.sockets.len() > 1 {
        return Err(Failure::failed("this machine has several nodes: name one of `dunix nodes`"));
    }
    let own = client::nodes(fabric).await?.into_iter().find(|node| node.answering);
    Ok(own.ok_or_else(client::unexpected)?.name)
}

/// The name of the node that serves a volume now; `None`: none that stays stands by.
type Handed = Result<Option<String>, Failure>;

/// Has one of the nodes that stay serve a volume.
async fn hand_over(fabric: &Fabric, volume: &VolumeInfo) -> Handed {
    let mut handed: Handed = Ok(None);
    for heir in client::nodes(fabric).await? {
        if heir.state == NodeState::Up && volume.others.contains(&heir.id) {
            let wish = VolumeRequest::Move { name: volume.name.clone(), node: heir.name.clone() };
            match client::volumes(fabric, wish).await {
                Ok(_) => return Ok(Some(heir.name)),
                Err(error) => handed = Err(error.into()),
            }
        }
    }
    handed
}

/// Prints what has become of a volume; to people a refusal is told at the end.
fn tell(volume: &str, from: &str, handed: &Handed, json: bool) -> std::io::Result<()> {
    let (mut stdout, name) = (std::io::stdout(), table::printable(volume));
    if json {
        let heir = handed.as_ref().ok().and_then(Option::as_ref);
        let why = handed.as_ref().err().map(|failure| &failure.message);
        let told = serde_json::json!({ "volume": volume, "moved_to": heir, "refused": why });
        return writeln!(stdout, "{told}");
    }
    match handed {
        Ok(Some(heir)) => writeln!(stdout, "{} serves volume {name} now", table::printable(heir)),
        Ok(None) => writeln!(stdout, "only {from} serves volume {name}"),
        Err(_) => Ok(()),
    }
}

/// The node when nobody elsewhere needs anything of it any more, or when that has not got less for a while.
async fn settled(fabric: &Fabric, name: &str) -> Result<Option<NodeInfo>, Failure> {
    let (mut least, mut since) = (u32::MAX, Instant::now());
    loop {
        let nodes = client::nodes(fabric).await?;
        let node = NodeInfo::find(&nodes, name).cloned();
        // Neither its objects nor its processes are listed then.
        let is_silent = node.as_ref().is_some_and(|node| node.state == NodeState::Suspect);
        let kept = if is_silent { u32::MAX } else { node.as_ref().map_or(0, |it| it.kept_objects) };
        if kept < least {
            (least, since) = (kept, Instant::now());
        }
        if kept == 0 || since.elapsed() > SETTLES_WITHIN {
            return match is_silent {
                true => Err(Failure::failed(format!("node {name} does not answer"))),
                false => Ok(node),
            };
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// What the end of the node means now.
fn verdict(node: &NodeInfo, is_empty: bool) -> String {
    let name = table::printable(&node.name);
    let state = if is_empty { "is empty" } else { "takes no new programs" };
    let kept = match node.kept_objects {
        0 => String::new(),
        1 => "; a pipe, socket or terminal of a process elsewhere ends with it".to_owned(),
        count => {
            format!("; {count} pipes, sockets or terminals of processes elsewhere end with it")
        }
    };
    let tree =
        if node.tree_authority { "; it has the tree, for which the others wait" } else { "" };
    format!("{name} {state}{kept}{tree}")
}

/// The nodes that take processes: what they have to do for each CPU, with what they were given here.
struct Places(Vec<(String, u64, u64)>);

impl Places {
    fn of(nodes: &[NodeInfo]) -> Places {
        let open = nodes.iter().filter(|node| node.state == NodeState::Up);
        let place = |node: &NodeInfo| {
            let load = node.load_milli.unwrap_or_default();
            (node.id.member().to_string(), load.into(), node.cpus_milli.max(1).into())
        };
        Places(open.map(place).collect())
    }

    /// A node for each tree, which some may have declined, of those that take any now: another one may be emptied at the same time.
    async fn deal(
        &mut self,
        fabric: &Fabric,
        from: NodeId,
        trees: &[Vec<String>],
    ) -> Result<Vec<String>, Failure> {
        let nodes = client::nodes(fabric).await?;
        let mut open = Places::of(&nodes).0;
        if open.is_empty() {
            // What they have been sent may make them slow to answer.
            let is_slow = |name: &str| {
                NodeInfo::find(&nodes, name).is_some_and(|it| it.state == NodeState::Suspect)
            };
            open.extend(self.0.iter().filter(|known| is_slow(&known.0)).cloned());
        }
        if open.is_empty() {
            return Err(Failure::failed("no other node takes programs any more"));
        }
        let as_dealt = |place: (String, u64, u64)| {
            self.0.iter().find(|known| known.0 == place.0).cloned().unwrap_or(place)
        };
        self.0 = open.into_iter().map(as_dealt).collect();
        let own = nodes.iter().find(|node| node.id == from);
        let promise = |name: &str| {
            let (node, own) = NodeInfo::find(&nodes, name).zip(own)?;
            let has_kernel = series_of(&node.kernel) >= series_of(&own.kernel);
            Some((
                has_kernel,
                node.greatest_baseline == own.greatest_baseline,
                node.memory_bytes_free,
            ))
        };
        Ok(trees.iter().map(|declined| self.next(declined, promise)).collect())
    }

    /// The least busy one; for who was declined, that of the others which promises most. It counts as busier by a program from now on.
    fn next<T: Ord>(&mut self, declined: &[String], promise: impl Fn(&str) -> T) -> String {
        let least = self.0.iter_mut().min_by_key(|(node, load, cpus)| {
            let promise = (!declined.is_empty()).then(|| Reverse(promise(node)));
            (declined.contains(node), promise, (load + 1000) * 1000 / cpus)
        });
        least.map_or_else(String::new, |(node, load, _)| {
            *load += 1000;
            node.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_dealt_out_by_what_nodes_can_do() {
        let places = [("1", 0, 1000), ("2", 0, 3000)];
        let mut places =
            Places(places.map(|(node, load, cpus)| (node.to_owned(), load, cpus)).into());
        let dealt: Vec<String> = (0..8).map(|_| places.next(&[], str::to_owned)).collect();
        assert_eq!(dealt.iter().filter(|node| *node == "2").count(), 6, "{dealt:?}");
    }

    #[test]
    fn who_was_declined_goes_where_he_may_fit() {
        let places = [("1", 0), ("2", 9000), ("3", 0)];
        let mut places = Places(places.map(|(node, load)| (node.to_owned(), load, 1000)).into());
        assert_eq!(places.next(&["3".into()], str::to_owned), "2");
        assert_eq!(places.next(&["3".into(), "2".into()], str::to_owned), "1");
    }
}
