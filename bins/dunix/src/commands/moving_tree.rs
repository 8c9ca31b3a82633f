//! Moving many processes: `dunix move --with-children`, a process and all that descends from it, and `dunix drain`.
//!
//! ```text
//! list them --> move what is new, each tree of a node as one --> list them again, until nothing is new
//!                  |-- refused for now: once more, some rounds long
//!                  |-- by the target: to another node, if there is a choice
//!                  `-- for good: its top alone, then what is below; who stays is told
//! ```
//! What moves as one takes its pipes along. What they fork meanwhile is found by a later look.

use super::{Failure, moving::in_words, table};
use crate::{
    admin::{
        client::{self, ClientError},
        discovery::Fabric,
    },
    cli::MoveArgs,
};
use dunix_admin_api::{
    ErrorKind, MoveOutcome, MoveRefused, MoveRequest, ProcessInfo, ProcessState,
};
use dunix_ids::{Company, Pid};
use dunix_wire::processes::Refusal;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    time::Duration,
};
use tokio::task::JoinSet;

/// Moves under way at a time: a node takes part in a limited number.
const AT_ONCE: usize = 8;
/// Looks at the processes at most: one whose members fork faster than they are moved is told so.
const LOOKS_MAX: usize = 100;
/// Between two looks while something was refused for now.
const PAUSE: Duration = Duration::from_millis(100);
/// After so many looks they are moved one by one: what is in the way of all of them together may never end.
const TOGETHER_MAX: usize = 10;

/// Whether a move is worth asking for again (`docs/MOVING.md`).
fn is_for_now(refused: &MoveRefused) -> bool {
    refused.reason == "not-found" || Refusal::PASSING.contains(&refused.reason.as_str())
}

/// What came of one process, for `--json`: an object a line.
#[derive(Serialize)]
struct Told<'a> {
    pid: Pid,
    outcome: &'a MoveOutcome,
}

/// How they move, and how that is told.
#[derive(Clone, Copy)]
pub(super) struct How {
    pub(super) safe: bool,
    pub(super) wait: bool,
    pub(super) json: bool,
    /// So many further nodes are asked for a tree that one declines.
    pub(super) others_max: usize,
}

/// How far it is.
#[derive(Default)]
struct Progress {
    /// Tops of trees that do not move as one.
    apart: BTreeSet<Pid>,
    /// The nodes that do not take a tree, by its top.
    declined: BTreeMap<Pid, Vec<String>>,
    /// They run where they are to.
    arrived: BTreeSet<Pid>,
    ended: BTreeSet<Pid>,
    stay: BTreeMap<Pid, MoveRefused>,
    /// To be asked once more.
    later: BTreeMap<Pid, MoveRefused>,
}

/// Moves the tree; succeeds if all of it runs at the target.
pub(super) async fn run(fabric: &Fabric, args: &MoveArgs) -> Result<(), Failure> {
    let how = How { safe: args.safe, wait: !args.no_wait, json: args.json, others_max: 0 };
    let find = |processes: &[ProcessInfo]| tree(processes, args.pid);
    let place =
        async |trees: &[Vec<String>]| Ok::<_, Failure>(vec![args.node.clone(); trees.len()]);
    if move_all(fabric, how, find, place).await?.contains(&args.pid) {
        return Ok(());
    }
    Err(Failure::failed(format!("no process {}; see dunix ps", args.pid)))
}

/// Moves all that `find` finds, until there is nothing left. `place` says a node for each of some trees, and is told which ones have declined
/// that. Returns who has arrived, or was there already.
///
/// # Errors
/// Names who stays, and why.
pub(super) async fn move_all(
    fabric: &Fabric,
    how: How,
    find: impl Fn(&[ProcessInfo]) -> Vec<Pid>,
    mut place: impl AsyncFnMut(&[Vec<String>]) -> Result<Vec<String>, Failure>,
) -> Result<BTreeSet<Pid>, Failure> {
    let mut progress = Progress::default();
    for look in 0..LOOKS_MAX {
        let processes = client::processes(fabric).await?;
        let mut found = find(&processes);
        found.retain(|pid| !progress.is_settled(*pid));
        progress.later.clear();
        if found.is_empty() {
            return progress.judge();
        }
        for some in tops(&processes, &found).chunks(AT_ONCE) {
            let declined = |pid| progress.declined.get(pid).cloned().unwrap_or_default();
            let nodes = place(&some.iter().map(declined).collect::<Vec<_>>()).await?;
            let request = |(pid, node): (Pid, String)| {
                let company = company(look < TOGETHER_MAX && !progress.apart.contains(&pid));
                MoveRequest { pid, node, safe: how.safe, wait: how.wait, pins: false, company }
            };
            let requests: Vec<MoveRequest> = some.iter().copied().zip(nodes).map(request).collect();
            for (request, outcome) in move_some(fabric, &requests).await? {
                progress.note(&request, outcome, how)?;
            }
        }
        if !progress.later.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
    }
    if progress.later.is_empty() {
        return Err(Failure::failed("the processes fork faster than they can be moved"));
    }
    progress.judge()
}

fn company(with_children: bool) -> Company {
    if with_children { Company::Family } else { Company::Sharers }
}

/// Brings all that descends from a process to its node. Whoever asks for the process next finds out that there is none.
pub(super) async fn gather(fabric: &Fabric, pid: Pid) -> Result<(), Failure> {
    for look in 0..LOOKS_MAX {
        let processes = client::processes(fabric).await?;
        let Some(home) = processes.iter().find(|one| one.pid == pid).map(|one| one.node) else {
            return Ok(());
        };
        let elsewhere = |pid: &Pid| processes.iter().any(|one| one.pid == *pid && one.node != home);
        let mut strays = tree(&processes, pid);
        strays.retain(elsewhere);
        if strays.is_empty() {
            return Ok(());
        }
        let with_children = look < TOGETHER_MAX;
        let strays = if with_children { tops(&processes, &strays) } else { strays };
        let request = |pid| {
            let node = home.member().to_string();
            MoveRequest {
                pid,
                node,
                safe: false,
                wait: true,
                pins: false,
                company: company(with_children),
            }
        };
        let requests: Vec<MoveRequest> = strays.into_iter().map(request).collect();
        for some in requests.chunks(AT_ONCE) {
            for (request, outcome) in move_some(fabric, some).await? {
                if let MoveOutcome::Refused(refused) = outcome {
                    judge_stray(request.pid, with_children, &refused)?;
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Failure::failed("its processes go elsewhere faster than they can be brought back"))
}

/// Fails if gathering cannot go on: the move has cost a process, or one does not come even alone.
fn judge_stray(pid: Pid, with_children: bool, refused: &MoveRefused) -> Result<(), Failure> {
    let what = if Refusal::LOSING.contains(&refused.reason.as_str()) {
        if refused.gone { "is lost" } else { whereabouts(refused) }
    } else if with_children
        || refused.gone
        || is_for_now(refused)
        || refused.reason == "already-there"
    {
        return Ok(());
    } else {
        "does not come to its node"
    };
    Err(Failure::failed(format!("process {pid} {what}: {}", table::printable(&refused.message))))
}

/// The process and its descendants, parents first, without those that have ended.
fn tree(processes: &[ProcessInfo], root: Pid) -> Vec<Pid> {
    let is_there = |one: &&ProcessInfo| one.state != ProcessState::Zombie;
    let mut tree: Vec<Pid> =
        processes.iter().filter(is_there).map(|one| one.pid).filter(|pid| *pid == root).collect();
    let mut at = 0;
    while let Some(&parent) = tree.get(at) {
        let children = processes.iter().filter(is_there).filter(|one| one.ppid == parent);
        let new: Vec<Pid> = children.map(|one| one.pid).filter(|pid| !tree.contains(pid)).collect();
        tree.extend(new);
        at += 1;
    }
    tree
}

/// Those of a tree whose parents are not in it or run at another node.
fn tops(processes: &[ProcessInfo], tree: &[Pid]) -> Vec<Pid> {
    let find = |pid: Pid| processes.iter().find(|one| one.pid == pid);
    let has_parent_there = |pid: &Pid| {
        let Some(one) = find(*pid) else { return false };
        tree.contains(&one.ppid) && find(one.ppid).is_some_and(|parent| parent.node == one.node)
    };
    tree.iter().copied().filter(|pid| !has_parent_there(pid)).collect()
}

async fn move_some(
    fabric: &Fabric,
    requests: &[MoveRequest],
) -> Result<Vec<(MoveRequest, MoveOutcome)>, Failure> {
    let mut moves = JoinSet::new();
    for request in requests.iter().cloned() {
        let fabric = fabric.clone();
        moves.spawn(async move {
            let outcome = client::move_process(&fabric, request.clone()).await;
            (request, outcome)
        });
    }
    let mut outcomes = Vec::new();
    while let Some(ended) = moves.join_next().await {
        let (request, outcome) = ended.map_err(std::io::Error::from)?;
        match outcome {
            Ok(outcome) => outcomes.push((request, outcome)),
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::NoSuchProcess => {
                let (reason, message) = ("no-such-process".into(), error.message);
                let refused = MoveRefused { reason, message, gone: true };
                outcomes.push((request, MoveOutcome::Refused(refused)));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(outcomes)
}

impl Progress {
    fn is_settled(&self, pid: Pid) -> bool {
        self.arrived.contains(&pid) || self.ended.contains(&pid) || self.stay.contains_key(&pid)
    }

    /// Notes what came of a move, and prints what is certain.
    fn note(
        &mut self,
        request: &MoveRequest,
        outcome: MoveOutcome,
        How { json, others_max, .. }: How,
    ) -> std::io::Result<()> {
        let (pid, mut stdout) = (request.pid, std::io::stdout());
        match &outcome {
            MoveOutcome::Refused(refused) if is_for_now(refused) => {
                self.later.insert(pid, refused.clone());
                return Ok(());
            }
            MoveOutcome::Refused(refused) if Refusal::LOSING.contains(&refused.reason.as_str()) => {
                self.stay.insert(pid, refused.clone());
            }
            MoveOutcome::Refused(refused) if !refused.gone && refused.reason != "already-there" => {
                let mut declined = self.declined.remove(&pid).unwrap_or_default();
                let is_targets = Refusal::OF_TARGET.contains(&refused.reason.as_str());
                // One that is asked again was the last one.
                if is_targets && declined.len() < others_max && !declined.contains(&request.node) {
                    declined.push(request.node.clone());
                    self.declined.insert(pid, declined);
                    return Ok(());
                }
                if request.company == Company::Family {
                    self.apart.insert(pid);
                    return Ok(());
                }
                self.stay.insert(pid, refused.clone());
            }
            MoveOutcome::Refused(refused) => {
                if refused.gone { &mut self.ended } else { &mut self.arrived }.insert(pid);
            }
            MoveOutcome::Moved(moved) => {
                self.arrived.extend([pid].iter().chain(&moved.companions));
                if !json {
                    return writeln!(stdout, "{}", in_words(pid, moved, ""));
                }
            }
        }
        if json {
            serde_json::to_writer(&mut stdout, &Told { pid, outcome: &outcome })?;
            writeln!(stdout)?;
        }
        Ok(())
    }

    fn judge(&self) -> Result<BTreeSet<Pid>, Failure> {
        let all: BTreeMap<_, _> = self.stay.iter().chain(&self.later).collect();
        let why = |(pid, refused): (&Pid, &MoveRefused)| {
            let what = if refused.gone { "is lost" } else { whereabouts(refused) };
            format!("process {pid} {what}: {}", table::printable(&refused.message))
        };
        let lines: Vec<String> =
            all.into_iter().map(|(pid, refused)| why((pid, refused))).collect();
        if lines.is_empty() {
            Ok(self.arrived.clone())
        } else {
            Err(Failure::failed(lines.join("\ndunix: ")))
        }
    }
}

/// Where a process is that has outlived a failed move.
pub(super) fn whereabouts(refused: &MoveRefused) -> &'static str {
    if Refusal::LOSING.contains(&refused.reason.as_str()) {
        "has moved"
    } else if refused.reason == Refusal::UNANSWERED {
        "may have moved, stayed or ended"
    } else {
        "stays where it is"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_ids::NodeId;

    fn process(pid: u32, ppid: u32, state: ProcessState) -> ProcessInfo {
        let number = |number| Pid::new(number).unwrap();
        ProcessInfo {
            pid: number(pid),
            ppid: number(ppid),
            pgid: number(pid),
            sid: number(pid),
            node: NodeId(1),
            host_pid: None,
            uid: 0,
            state,
            threads: 1,
            started_unix_ms: 0,
            cpu_ms: 0,
            resident_bytes: 0,
            terminal: None,
            comm: String::new(),
            args: Vec::new(),
        }
    }

    #[test]
    fn gathering_ends_with_a_loss() {
        let told = |reason: &str, gone, with_children| {
            let refused = MoveRefused { reason: reason.into(), message: "why".into(), gone };
            judge_stray(Pid::INIT, with_children, &refused).err().map(|failure| failure.message)
        };
        for reason in Refusal::LOSING {
            assert_eq!(told(reason, true, false).unwrap(), "process 1 is lost: why");
            assert_eq!(told(reason, false, true).unwrap(), "process 1 has moved: why");
        }
        assert_eq!(told("no-such-process", true, false), None);
        assert_eq!(told("already-there", false, false), None);
        assert_eq!(told("for-good", false, true), None);
        assert!(told("for-good", false, false).is_some());
    }

    #[test]
    fn who_is_declined_stays_only_when_no_other_node_is_left() {
        let stays_after = |reason: &str, nodes: &[&str]| {
            let how = How { safe: false, wait: true, json: false, others_max: 2 };
            let mut progress = Progress::default();
            nodes.iter().position(|node| {
                let (pid, node, company) = (Pid::INIT, (*node).to_owned(), Company::Sharers);
                let request =
                    MoveRequest { pid, node, safe: false, wait: true, pins: false, company };
                let refused =
                    MoveRefused { reason: reason.into(), message: "".into(), gone: false };
                progress.note(&request, MoveOutcome::Refused(refused), how).unwrap();
                progress.judge().is_err()
            })
        };
        assert_eq!(stays_after("processor-differs", &["1", "2", "3", "4"]), Some(2));
        assert_eq!(stays_after("little-memory", &["1", "1", "1"]), Some(1));
        assert_eq!(stays_after("too-large", &["1", "2"]), Some(0));
    }

    #[test]
    fn a_tree_is_all_that_descends_and_has_not_ended() {
        let (run, zombie) = (ProcessState::Running, ProcessState::Zombie);
        let mut list = [
            process(9, 7, run),
            process(2, 1, run),
            process(7, 5, run),
            process(5, 1, run),
            process(8, 5, zombie),
        ];
        let tree = |pid| tree(&list, Pid::new(pid).unwrap());
        assert_eq!(tree(5).iter().map(|pid| pid.get()).collect::<Vec<_>>(), [5, 7, 9]);
        assert_eq!(tree(2).len(), 1);
        assert!(tree(4).is_empty() && tree(8).is_empty());
        let tops = |list: &[ProcessInfo]| {
            let tree = super::tree(list, Pid::new(5).unwrap());
            super::tops(list, &tree).iter().map(|pid| pid.get()).collect::<Vec<_>>()
        };
        assert_eq!(tops(&list), [5]);
        list[2].node = NodeId(2);
        assert_eq!(tops(&list), [5, 7, 9]);
    }
}
