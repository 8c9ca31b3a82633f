//! Where images run: the load driver's decisions for the process driver.

use dunix_files::{Files, Volumes};
use dunix_ids::{NodeId, VolumeId};
use dunix_load::{Load, Placed, Program, Role, Seen, Wish};
use dunix_processes::{
    Boxed, ChildDid, ChildQuestion, Decision, Departure, EndedRun, NodeLoad, PlaceQuestion,
    PlaceWish, Placement, Policy, Priority, Relief, Ties,
};

/// Places by load, or in turn if the fabric or the process tree asks for it.
pub(super) struct ByLoad {
    node: NodeId,
    load: Load,
    volumes: Volumes,
    /// The fabric spreads every exec.
    spread: bool,
}

impl ByLoad {
    pub(super) fn new(node: NodeId, load: Load, volumes: Volumes, spread: bool) -> ByLoad {
        ByLoad { node, load, volumes, spread }
    }
}

/// Has peers told what this node has cached of the files that they ask about.
pub(super) fn tell_of_caches(load: &Load, tree: Option<Files>, volumes: Volumes) {
    load.set_cache(move |ino| match &tree {
        Some(tree) if ino.volume() == VolumeId::TREE => tree.cached_bytes(ino),
        _ => volumes.cached_bytes(ino),
    });
}

fn here(why: &str) -> Decision {
    Decision { placement: Placement::Here, why: why.to_owned() }
}

fn program(path: &[u8], priority: Priority) -> Program<'_> {
    Program { path, is_nice: priority.is_nice, ..Program::default() }
}

fn image(question: &PlaceQuestion) -> Program<'_> {
    let PlaceQuestion { host_pid, parent_host_pid, .. } = *question;
    let role = Role::among(question.brood);
    Program { role, host_pid, parent_host_pid, ..program(&question.exe_path, question.priority) }
}

fn child(question: &ChildQuestion) -> Program<'_> {
    Program {
        seen: Seen::by_running(question.is_within_baseline),
        ..program(&question.program, question.priority)
    }
}

impl ByLoad {
    fn tied<'a>(&self, program: Program<'a>, ties: &'a Ties) -> Program<'a> {
        let files = ties.volume.and_then(|volume| self.volumes.node_of(volume));
        let memory_mib = if program.has_begun() { ties.resident_mib } else { 0 };
        let (file, inputs) = (ties.program, &ties.inputs);
        Program { file, inputs, files, partners: &ties.partners, memory_mib, ..program }
    }

    fn decision(&self, placed: Placed) -> Decision {
        let away = placed.node != self.node;
        let placement = if away { Placement::At(placed.node) } else { Placement::Here };
        Decision { placement, why: placed.why.to_string() }
    }

    /// What is to be done where the process tree asks for `wish`.
    fn wish(&self, wish: PlaceWish, priority: Priority) -> Wish {
        match wish {
            PlaceWish::Local => Wish::Local,
            _ if self.spread || wish == PlaceWish::Spread => Wish::Spread,
            _ if priority.is_bound => Wish::Bound,
            _ => Wish::Best,
        }
    }
}

impl Policy for ByLoad {
    fn place(&self, question: &PlaceQuestion) -> Decision {
        let wish = match self.wish(question.wish, question.priority) {
            Wish::Local => return here("DUNIX_PLACE=local keeps it where it was started"),
            // What a root executes is spread, not the root.
            _ if question.is_root && !self.load.is_draining() => {
                return here("it was started here from outside");
            }
            wish => wish,
        };
        self.decision(self.load.place_now(wish, &image(question)))
    }

    fn confirm<'a>(
        &'a self,
        question: &'a PlaceQuestion,
        to: NodeId,
        ties: Boxed<'a, Ties>,
    ) -> Boxed<'a, Option<(Decision, Departure)>> {
        Box::pin(async move {
            // In turn means: whatever the load.
            if self.wish(question.wish, question.priority) != Wish::Best {
                return None;
            }
            let ties = ties.await;
            let program = self.tied(image(question), &ties);
            let (placed, reserved) = self.load.confirm(to, &program).await;
            Some((self.decision(placed), Box::new(reserved) as Departure))
        })
    }

    fn place_child(&self, question: &ChildQuestion) -> Option<Decision> {
        if question.wish == PlaceWish::Pin && question.is_working {
            return None;
        }
        let wish = self.wish(question.wish, question.priority);
        let placed = self.load.place_child(wish, &child(question), question.is_working)?;
        Some(Decision { placement: Placement::At(placed.node), why: placed.why.to_string() })
    }

    fn confirm_child<'a>(
        &'a self,
        question: &'a ChildQuestion,
        ties: Boxed<'a, Ties>,
    ) -> Boxed<'a, Option<(Decision, Departure)>> {
        Box::pin(async move {
            if self.wish(question.wish, question.priority) != Wish::Best {
                return None;
            }
            let ties = ties.await;
            let program = self.tied(child(question), &ties);
            let confirming =
                self.load.confirm_child(question.host_pid, &program, question.is_working);
            let (placed, underway) = confirming.await;
            Some((self.decision(placed), Box::new(underway) as Departure))
        })
    }

    fn may_send_child(&self, program: &[u8]) -> bool {
        self.load.may_send_child(program)
    }

    fn departs(&self, host_pid: u32, to: NodeId) -> Departure {
        Box::new(self.load.departs(host_pid, to, None))
    }

    fn child_did(&self, program: &[u8], what: ChildDid) {
        self.load.child_did(program, what);
    }

    fn program_ran(&self, run: &EndedRun) {
        self.load.program_ran(run.host_pid, &run.program, run.used, run.parent);
    }

    fn load(&self) -> Option<NodeLoad> {
        // In turn means: whatever the load.
        (!self.spread).then(|| self.load.own_load())
    }

    fn takes_programs(&self, node: NodeId) -> bool {
        self.load.takes_programs(node)
    }

    fn memory_free(&self) -> u64 {
        self.load.memory().free
    }

    fn knows_relief(&self) -> bool {
        self.load.knows_relief()
    }

    fn relieve(
        &self,
        host_pid: u32,
        programs: u32,
        memory_mib: u32,
        is_within_baseline: bool,
    ) -> Boxed<'_, Option<Relief>> {
        Box::pin(async move {
            let programs = programs.max(self.load.running_threads(host_pid));
            let (Placed { node: to, why }, reserved) = self
                .load
                .relieve(programs, memory_mib, Seen::by_running(is_within_baseline))
                .await?;
            let departure = Box::new(self.load.departs(host_pid, to, reserved));
            Some(Relief { to, departure, why: why.to_string() })
        })
    }
}
