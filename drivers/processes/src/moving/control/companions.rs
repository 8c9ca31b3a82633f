//! Who moves at the same instant as a process: those that share memory or an epoll set with it, and all that descends from it if a whole tree is asked for.

use crate::moving::Frozen;
use crate::moving::sharing::sharers::Mapped;
use crate::node::{Node, State};
use dunix_ids::{Company, Pid};
use dunix_wire::processes::{MoveWish, Refusal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

impl Node {
    /// The companions of these processes on this node, without them; `known` as for [`Node::sharers_of`].
    ///
    /// # Errors
    /// As [`Node::sharers_of`].
    pub(super) async fn companions_of(
        self: &Arc<Node>,
        pids: &[Pid],
        wish: MoveWish,
        known: Mapped,
    ) -> Result<Vec<Pid>, Refusal> {
        let descendants = match wish.company {
            Company::Family => self.look(|state| state.descendants_of(pids)),
            Company::Sharers | Company::Few => Vec::new(),
        };
        let all = [pids, &descendants].concat();
        // One that had no sharers while it ran, and has no child, does not stand still for another look at all processes.
        let is_single = !known.is_empty()
            && pids.len() == 1
            && self.look(|state| state.descendants_of(pids).is_empty());
        // What the fabric moves for load it has weighed without those of its sets.
        let sharers = self.linked_to(&all, known, !wish.if_welcome && !is_single).await?;
        Ok([descendants, sharers].concat())
    }
}

/// How often it is looked for further descendants: each look finds what was forked since the last, or has ended.
const LOOKS_MAX: usize = 50;
const PAUSE: Duration = Duration::from_millis(2);

impl Node {
    /// Freezes a process, and if it is wished all that descends from it on this node, parents first.
    ///
    /// # Errors
    /// Why one of them does not stand still; [`Refusal::SharedMemory`]: they share some with others.
    pub(crate) async fn freeze_family(
        self: &Arc<Node>,
        pid: Pid,
        with_children: bool,
    ) -> Result<Vec<Frozen>, Refusal> {
        let mut frozen = vec![self.freeze(pid).await?];
        for _ in 0..LOOKS_MAX {
            let pids: Vec<Pid> = frozen.iter().map(Frozen::pid).collect();
            let new = match with_children {
                true => self.look(|state| state.descendants_of(&pids)),
                false => Vec::new(),
            };
            if new.is_empty() {
                let mapped = frozen.iter().map(|one| (one.host_pid(), one.areas().clone()));
                return match self.sharers_of(&pids, mapped.collect()).await?.first() {
                    None => Ok(frozen),
                    Some(sharer) => {
                        let mapping = format!("with process {sharer}");
                        Err(Refusal::SharedMemory { mapping })
                    }
                };
            }
            for one in new {
                match self.freeze(one).await {
                    Ok(its) => frozen.push(its),
                    // The table is about to hear of it.
                    Err(Refusal::Ended | Refusal::NoSuchProcess) => tokio::time::sleep(PAUSE).await,
                    Err(refusal) => return Err(refusal.about(one, pid)),
                }
            }
        }
        Err(Refusal::TooLarge { what: "it and its children fork too often".into() })
    }
}

/// How long it may take to bring a tree of processes to its first one.
const GATHERED_FOR: Duration = Duration::from_secs(10);

impl State {
    /// All that descends from a process is being brought here, or no longer. A build starts programs elsewhere faster than they come.
    pub(crate) fn set_gathered(&mut self, pid: Pid, is_gathered: bool) {
        let now = Instant::now();
        self.gathered.retain(|first, until| *first != pid && *until > now);
        if is_gathered {
            self.gathered.insert(pid, now + GATHERED_FOR);
        }
    }

    /// Whether placement is to leave a process here for that.
    pub(crate) fn is_gathered(&self, pid: Pid) -> bool {
        let is_first = |pid| self.gathered.get(&pid).is_some_and(|until| *until > Instant::now());
        let line = std::iter::successors(Some(pid), |pid| self.table.parent(*pid));
        !self.gathered.is_empty() && line.take(self.locals.len()).any(is_first)
    }

    /// The living processes of this node that descend from some by way of others of it.
    fn descendants_of(&self, pids: &[Pid]) -> Vec<Pid> {
        let mut family: BTreeSet<Pid> = pids.iter().copied().collect();
        let (mut descendants, mut generation) = (Vec::new(), pids.to_vec());
        while !generation.is_empty() {
            let children = generation.iter().flat_map(|pid| self.table.children_of(*pid));
            let lives_here = |pid: &Pid| self.locals.get(pid).is_some_and(|local| !local.is_ending);
            generation = children.filter(lives_here).filter(|pid| family.insert(*pid)).collect();
            descendants.extend(&generation);
        }
        descendants
    }
}
