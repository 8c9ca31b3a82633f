//! Runs scenarios over two labs side by side, which are taken down whatever happens, and prints what libtest would print.

use crate::{Lab, is_full};
use clap::Parser;
use std::{
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

/// How many labs there are, each with one scenario at a time: alone it leaves processors idle half of the time.
const LABS: usize = 2;

/// What a scenario finds.
pub type Verdict = Result<(), String>;

/// One thing that programs may expect.
#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub run: fn(&Lab) -> Verdict,
    /// Why it runs only with `--include-ignored`, if it does.
    pub ignored: Option<&'static str>,
    /// What this machine lacks for it, if it does.
    pub lacks: fn() -> Option<&'static str>,
}

impl Scenario {
    /// A scenario that always runs.
    #[must_use]
    pub const fn new(name: &'static str, run: fn(&Lab) -> Verdict) -> Scenario {
        Scenario { name, run, ignored: None, lacks: || None }
    }

    /// One that takes a minute or more, or mostly repeats others: part of `cargo xtask test --full`.
    #[must_use]
    pub const fn long(name: &'static str, run: fn(&Lab) -> Verdict) -> Scenario {
        let why = "takes long: part of `cargo xtask test --full`";
        Scenario { ignored: Some(why), ..Scenario::new(name, run) }
    }

    /// Why it is skipped.
    fn excuse(&self) -> Option<&'static str> {
        self.ignored.filter(|_| !is_full()).or_else(self.lacks)
    }
}

/// Runs scenarios in labs. The options are those of libtest.
#[derive(Parser)]
struct Choice {
    /// Those whose names contain one of these; without any, all
    filters: Vec<String>,
    /// Not those whose names contain this
    #[arg(long, value_name = "FILTER")]
    skip: Vec<String>,
    /// Filters are whole names
    #[arg(long)]
    exact: bool,
    /// The long ones, too
    #[arg(long)]
    include_ignored: bool,
    /// Only the long ones
    #[arg(long, conflicts_with = "include_ignored")]
    ignored: bool,
    /// Name them, and run none
    #[arg(long)]
    list: bool,
    /// What cargo gives to every test program of a workspace, and has no effect here.
    #[arg(long, short, hide = true, action = clap::ArgAction::Count)]
    #[arg(aliases = ["nocapture", "no-capture", "show-output"])]
    quiet: u8,
    #[arg(long, hide = true, aliases = ["color", "format"])]
    test_threads: Vec<String>,
}

impl Choice {
    fn takes(&self, scenario: &Scenario) -> bool {
        let name = scenario.name;
        let fits =
            |filter: &String| if self.exact { name == filter } else { name.contains(filter) };
        (self.filters.is_empty() || self.filters.iter().any(fits))
            && !self.skip.iter().any(fits)
            && (!self.ignored || scenario.ignored.is_some())
    }
}

/// Runs the scenarios that the arguments choose (`--help`).
pub fn main(scenarios: &[Scenario], nodes: usize) -> ExitCode {
    let choice = Choice::parse();
    let chosen: Vec<&Scenario> = scenarios.iter().filter(|it| choice.takes(it)).collect();
    if choice.list {
        chosen.iter().for_each(|scenario| println!("{}: test", scenario.name));
        return ExitCode::SUCCESS;
    }
    println!("\nrunning {} tests", chosen.len());
    let start = Instant::now();
    let (ignored, chosen): (Vec<&Scenario>, Vec<&Scenario>) =
        chosen.into_iter().partition(|scenario| scenario.excuse().is_some());
    for scenario in &ignored {
        println!("test {} ... ignored, {}", scenario.name, scenario.excuse().unwrap_or_default());
    }
    let count = chosen.len();
    let left = Mutex::new(chosen.into_iter());
    let passed = AtomicUsize::new(0);
    thread::scope(|scope| {
        let work = || run_over_a_lab(nodes, &left, &passed);
        let workers: Vec<_> = (0..LABS.min(count)).map(|_| scope.spawn(work)).collect();
        // A scenario that panics has said so, and does not count as passed; the other lab goes on.
        workers.into_iter().for_each(|worker| drop(worker.join()));
    });
    let passed = passed.into_inner();
    finish(passed, count - passed, ignored.len(), start.elapsed())
}

/// Runs what is left, one after the other, and counts what passes.
fn run_over_a_lab<'a>(
    nodes: usize,
    left: &Mutex<impl Iterator<Item = &'a Scenario>>,
    passed: &AtomicUsize,
) {
    let lab = match Lab::start(nodes) {
        Ok(lab) => lab,
        Err(error) => return println!("no lab: {error}"),
    };
    loop {
        let next = left.lock().unwrap_or_else(PoisonError::into_inner).next();
        let Some(scenario) = next else { return };
        let start = Instant::now();
        match (scenario.run)(&lab) {
            Ok(()) => {
                println!("test {} ... ok <{:.1?}>", scenario.name, start.elapsed());
                passed.fetch_add(1, Ordering::Relaxed);
            }
            Err(reason) => println!("test {} ... FAILED\n    {reason}", scenario.name),
        }
    }
}

fn finish(passed: usize, failed: usize, ignored: usize, time: Duration) -> ExitCode {
    let verdict = if failed == 0 { "ok" } else { "FAILED" };
    println!(
        "\ntest result: {verdict}. {passed} passed; {failed} failed; {ignored} ignored; \
         0 measured; 0 filtered out; finished in {:.2}s\n",
        time.as_secs_f64()
    );
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_are_chosen_as_by_libtest() {
        let scenarios = [
            Scenario::new("pipe", |_| Ok(())),
            Scenario::new("pipes_move", |_| Ok(())),
            Scenario::long("files_move", |_| Ok(())),
        ];
        for (arguments, names) in [
            ("--test-threads 1 --nocapture -q --color=never", "pipe pipes_move files_move"),
            ("pipes files", "pipes_move files_move"),
            ("--exact pipe", "pipe"),
            ("move --skip files", "pipes_move"),
            ("--ignored", "files_move"),
        ] {
            let choice =
                Choice::parse_from(["conformance"].into_iter().chain(arguments.split(' ')));
            let taken = scenarios.iter().filter(|it| choice.takes(it));
            assert_eq!(taken.map(|it| it.name).collect::<Vec<_>>().join(" "), names, "{arguments}");
        }
    }
}
