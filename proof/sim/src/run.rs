//! A run from beginning to end.

use crate::{
    Flaw, Idle, Plan, Report,
    actions::{act, spawn},
    checks::{check_bystanders, check_desertion, check_quiet, wind_up},
    world::World,
};
use dunix_ids::NodeId;
use dunix_membership::KeepAlive;
use std::{collections::BTreeSet, time::Duration};

/// Steps between two rests, in which everything is checked.
const STEPS_PER_CHECK: u64 = 500;
/// The longest that the network is apart, microseconds: longer than silence is borne.
const APART_US_MAX: u64 = 15_000_000;

/// Runs a plan and judges it.
///
/// # Panics
/// If a check fails, or a machine's own. Then the last events are printed, the step, and how to repeat it.
#[must_use]
pub fn run(seed: u64, plan: Plan) -> Report {
    run_with(seed, plan, None)
}

/// The same with nodes that have a flaw, which a check is to find.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with(seed: u64, plan: Plan, flaw: Option<Flaw>) -> Report {
    let mut world = World::new(seed, plan, repeat(seed, &plan));
    world.flaw = flaw;
    world.stand();
    let stood_after = world.now;
    let counts_before = world.counts.nodes.clone();
    for node in world.active_nodes() {
        spawn(&mut world, node);
    }
    let mut faults = Faults { crashes: plan.crashes, cuts: plan.cuts };
    for step in 0..plan.steps {
        world.trace.begin_step(step);
        let pause = Duration::from_micros(world.rng.below(plan.pause_us_max));
        world.run_until(world.now + pause);
        act(&mut world);
        world.use_pipe();
        if plan.holds {
            world.use_holdings();
        }
        faults.strike(&mut world);
        if step % STEPS_PER_CHECK == STEPS_PER_CHECK - 1 {
            world.rest();
            check_quiet(&mut world);
        }
    }
    world.rest();
    check_quiet(&mut world);
    wind_up(&mut world);
    if plan.holds {
        world.wind_up_holdings();
    }
    check_bystanders(&world, &counts_before);
    let is_deserted = check_desertion(&world);
    let deaths = world.truths.dead.len() as u64;
    let (answers, reused) = (world.truths.answers, world.truths.reused);
    let (piped, cleaned_up_after) = (world.pipe_truths.seen, world.deaths.took_max);
    let (locked, relayed) = (world.lock_truths.seen, world.relay_truths.seen);
    let report = Report::of(seed, plan, world.trace.hash(), world.now, world.counts);
    let report = Report { locked, relayed, ..report };
    Report { deaths, is_deserted, answers, reused, piped, cleaned_up_after, stood_after, ..report }
}

/// The command that repeats a run.
fn repeat(seed: u64, plan: &Plan) -> String {
    let Plan { nodes, active, steps, crashes, cuts, latency_us_max, pause_us_max, .. } = plan;
    let returns = if plan.returns { " --returns" } else { "" };
    let returns = if plan.durable { " --durable" } else { returns };
    let returns = if plan.holds { " --holds" } else { returns };
    let rare = if plan.rare { " --rare" } else { "" };
    format!(
        "cargo xtask sim --nodes {nodes} --active {active} --seed {seed} --steps {steps} \
         --crashes {crashes} --cuts {cuts} --latency {latency_us_max} --pause {pause_us_max}{returns}{rare}"
    )
}

/// What is still to go wrong.
struct Faults {
    crashes: u32,
    cuts: u32,
}

impl Faults {
    fn strike(&mut self, world: &mut World) {
        let steps = world.plan.steps;
        let is_due = |world: &mut World, left: u32, all: u32| {
            left > 0 && world.nodes.len() > 2 && world.rng.below(steps) < 2 * u64::from(all)
        };
        if is_due(world, self.crashes, world.plan.crashes) {
            self.crashes -= 1;
            let nodes = world.live_nodes();
            let lost_power = world.rng.below(2) == 0;
            match world.rng.pick(&nodes) {
                Some(node) if world.plan.holds && node == world.founder => self.crashes += 1,
                Some(_) if lost_power && world.plan.durable && world.rng.below(2) == 0 => {
                    self.lose_power(world, world.founder);
                }
                Some(node) if world.plan.returns && node == world.founder => {
                    // It waits until all others know who lives.
                    world.rest();
                    world.founder_rests();
                }
                Some(node) if lost_power => self.lose_power(world, node),
                Some(node) => world.crash(node, false),
                None => {}
            }
        }
        if world.network.is_whole() && is_due(world, self.cuts, world.plan.cuts) {
            self.cuts -= 1;
            cut(world);
        }
    }

    /// One time in four the nodes before it by number, who watch it, are on the same fuse.
    fn lose_power(&mut self, world: &mut World, node: NodeId) {
        world.crash(node, true);
        if world.rng.below(4) > 0 {
            return;
        }
        let before: Vec<NodeId> = world.nodes.range(..node).rev().map(|(node, _)| *node).collect();
        for other in before {
            let is_needed = world.plan.returns && !world.plan.durable && other == world.founder;
            if self.crashes > 0 && world.nodes.len() > 2 && !is_needed {
                self.crashes -= 1;
                world.crash(other, true);
            }
        }
    }
}

/// One connection is lost, or some nodes cannot reach the others for a while.
fn cut(world: &mut World) {
    world.truths.has_cuts = true;
    // What is not lost with a connection comes when the network is whole again.
    world.truths.news_delay_max += KeepAlive::SILENCE_MAX;
    let nodes = world.live_nodes();
    let (Some(one), Some(other)) = (world.rng.pick(&nodes), world.rng.pick(&nodes)) else { return };
    if world.rng.below(2) == 0 {
        return world.lose_connection(one, other);
    }
    let size = 1 + world.rng.below(nodes.len() as u64 / 2);
    let island: BTreeSet<NodeId> = (0..size).filter_map(|_| world.rng.pick(&nodes)).collect();
    let duration = Duration::from_micros(world.rng.below(APART_US_MAX));
    world.fall_apart(&island, duration);
}

/// What a fabric costs while nobody does anything, measured over so many seconds.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn idle(seed: u64, nodes: u32, seconds: u32) -> Idle {
    let plan = Plan { steps: 0, ..Plan::calm(nodes) };
    let mut world = World::new(seed, plan, repeat(seed, &plan));
    world.stand();
    // The first beacons come faster than the later ones.
    world.run_until(world.now + Duration::from_secs(10));
    let before = world.counts.kinds.clone();
    world.run_until(world.now + Duration::from_secs(seconds.into()));
    let rate = |is_wanted: fn(&str) -> bool| {
        let wanted = world.counts.kinds.iter().filter(|(name, _)| is_wanted(name));
        let new = wanted
            .map(|(name, now)| now.messages - before.get(name).map_or(0, |before| before.messages));
        new.sum::<u64>() as f64 / f64::from(nodes) / f64::from(seconds)
    };
    Idle {
        nodes,
        beacons: rate(|name| name == "Beacon"),
        proofs: rate(|name| matches!(name, "Ping" | "Pong")),
        others: rate(|name| !matches!(name, "Beacon" | "Ping" | "Pong")),
    }
}
