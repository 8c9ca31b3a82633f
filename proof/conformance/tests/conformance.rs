//! The scenarios, over a lab of three nodes.

mod scenarios;

use dunix_conformance::{Scenario, main as run};
use scenarios::{
    ahead, brief, bulk, changes, checkpoints, commands, companions, confined, connections,
    datagrams, descriptors, devices, drains, extremes, faults, limits, mappings, memory, moved,
    moved_locks, named, native, outsiders, posix, privileges, processes, quotas, renames, scripts,
    servers, stewards, strict, terminals, tracing, volumes, waits, walks,
};
use std::process::ExitCode;

const NODES: usize = 3;
const LONG: &str = include_str!("long.txt");

fn main() -> ExitCode {
    let groups = [
        scripts::SCENARIOS,
        descriptors::SCENARIOS,
        brief::SCENARIOS,
        bulk::SCENARIOS,
        named::SCENARIOS,
        native::SCENARIOS,
        datagrams::SCENARIOS,
        posix::SCENARIOS,
        walks::SCENARIOS,
        privileges::SCENARIOS,
        processes::SCENARIOS,
        commands::SCENARIOS,
        checkpoints::SCENARIOS,
        terminals::SCENARIOS,
        strict::SCENARIOS,
        confined::SCENARIOS,
        tracing::SCENARIOS,
        renames::SCENARIOS,
        changes::SCENARIOS,
        moved::SCENARIOS,
        mappings::SCENARIOS,
        moved_locks::SCENARIOS,
        memory::SCENARIOS,
        ahead::SCENARIOS,
        companions::SCENARIOS,
        connections::SCENARIOS,
        drains::SCENARIOS,
        volumes::SCENARIOS,
        servers::SCENARIOS,
        outsiders::SCENARIOS,
        stewards::SCENARIOS,
        extremes::SCENARIOS,
        quotas::SCENARIOS,
        devices::SCENARIOS,
        faults::SCENARIOS,
        limits::SCENARIOS,
        waits::SCENARIOS,
    ];
    let mut all: Vec<Scenario> = groups.into_iter().flatten().copied().collect();
    for name in LONG.lines().filter(|line| !line.starts_with('#')) {
        let scenario = all.iter_mut().find(|it| it.name == name).expect(name);
        scenario.ignored = Scenario::long(scenario.name, scenario.run).ignored;
    }
    run(&all, NODES)
}
