//! Core dumps, calls of i386 and random addresses: at another node than the parent's, and after a move.

use super::moved::{same, same_here};
use dunix_conformance::Scenario;
use rustix::process::{Resource, getrlimit};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        lacks: lacks_cores,
        ..Scenario::new("cores_are_dumped", |lab| same(lab, PROGRAM, "cores"))
    },
    Scenario {
        lacks: lacks_cores,
        ..Scenario::new("cores_are_whole_while_pages_come", |lab| {
            same_here(lab, PROGRAM, "early_cores")
        })
    },
    Scenario::new("calls_of_i386_are_refused", |lab| same(lab, PROGRAM, "i386")),
    Scenario {
        lacks: lacks_chance,
        ..Scenario::new("addresses_are_random", |lab| same(lab, PROGRAM, "addresses"))
    },
];

const PROGRAM: &str = include_str!("native.py");

fn lacks_cores() -> Option<&'static str> {
    let pattern = setting("core_pattern");
    if !pattern.starts_with("core") || pattern.contains('/') {
        return Some("core_pattern names no core file in the working directory");
    }
    getrlimit(Resource::Core).maximum.map(|_| "core files have a hard limit")
}

fn lacks_chance() -> Option<&'static str> {
    (setting("randomize_va_space") != "2\n").then_some("randomize_va_space is not 2")
}

fn setting(name: &str) -> String {
    std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default()
}
