//! `cargo xtask test`: builds everything, runs every test, and ends with a line of figures.
//!
//! Skipped are tests marked `#[ignore]` (long ones, which `--full` runs).

mod programs;

use crate::{
    interrupt,
    packages::{
        self, CC, CEPH, DIOD, EXPECT, GDB, IP, LSOF, MAKE, SLIRP, SSH, SSHD, STRACE, SUDO, TMUX,
        TOP, VIM,
    },
    watched,
    workspace::{announce_build, cargo},
};
use anyhow::{Context, Result, bail};
use programs::{Lane, Program};
use std::{
    collections::BTreeSet, panic::resume_unwind, path::Path, process::Command, thread,
    time::Duration,
};

/// How long tests may print nothing. Of the long ones, one alone takes ten minutes.
const SILENCE: Duration = Duration::from_mins(8);
const SILENCE_FULL: Duration = Duration::from_mins(30);

/// Most lines about one program's failures that are repeated.
const REASON_LINES_MAX: usize = 40;

/// From this the tests of properties draw their cases. Only `--full` has new ones each time.
const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";

/// What came out of test programs.
#[derive(Default, PartialEq, Eq, Debug)]
struct Figures {
    passed: u64,
    failed: u64,
    skipped: u64,
    /// Tests of the running program that have skipped themselves (`proof/skip`), and that its result has as passed.
    skipping: BTreeSet<String>,
    /// The programs that have failed.
    culprits: Vec<String>,
    /// What they have said of their failures. It is said again at the end: between the lines of other programs it is hard to find.
    reasons: Vec<String>,
    /// Whether the lines that come are such.
    is_reason: bool,
}

/// Runs the tests; `full` includes the long ones.
pub(crate) fn run(full: bool) -> Result<()> {
    run_wrapped(full, None)
}

/// The same, perhaps with another wrapper of the compiler. Cargo keeps apart what each has built.
pub(crate) fn run_wrapped(full: bool, wrapper: Option<&Path>) -> Result<()> {
    packages::ensure(&[MAKE, CC])?;
    let mut tools =
        vec![IP, DIOD, SLIRP, EXPECT, GDB, LSOF, SSH, SSHD, STRACE, SUDO, TMUX, TOP, VIM];
    tools.extend(CEPH.into_iter().filter(|_| full));
    let arguments = ["test", "--release", "--workspace", "--no-fail-fast", "--color=never"];
    let mut build = cargo(&arguments);
    build.envs(wrapper.map(|wrapper| ("RUSTC_WORKSPACE_WRAPPER", wrapper)));
    announce_build("everything", &mut build);
    thread::scope(|scope| {
        let installed = scope.spawn(|| packages::ensure(&tools));
        // This leaves the programs where tests of other packages look for them. Building them first would compile most libraries
        // twice: tests need more of their features.
        interrupt::run(build.arg("--no-run"))?;
        installed.join().unwrap_or_else(|panic| resume_unwind(panic))
    })?;
    let stages = programs::stages(&interrupt::output(build.arg("--message-format=json"))?)?;
    let mut figures = Figures::default();
    if full {
        // One after another, and with the examples in comments. The decoder meets every library of the machine.
        let mut tests = cargo(&arguments);
        tests.args(["--", "--include-ignored"]).env("DUNIX_TEST_ALL_TEXT", "1");
        figures = watch("cargo test", &mut tests, SILENCE_FULL)?;
    } else {
        for lanes in &stages {
            figures.add(side_by_side(lanes)?);
        }
    }
    figures.reasons.iter().for_each(|line| println!("{line}"));
    figures.culprits.iter().for_each(|culprit| eprintln!("failed: {culprit}"));
    println!("{} passed, {} failed, {} skipped", figures.passed, figures.failed, figures.skipped);
    if figures.failed > 0 || figures.passed == 0 {
        bail!("tests failed");
    }
    Ok(())
}

fn side_by_side(lanes: &[Lane]) -> Result<Figures> {
    thread::scope(|scope| {
        let threads: Vec<_> = lanes.iter().map(|lane| scope.spawn(|| in_turn(lane))).collect();
        let mut figures = Figures::default();
        for thread in threads {
            figures.add(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(figures)
    })
}

fn in_turn(programs: &[Program]) -> Result<Figures> {
    let seed = std::env::var_os(SEED_VARIABLE).unwrap_or_else(|| "1".into());
    let mut figures = Figures::default();
    for program in programs {
        let name = program.source.to_string_lossy();
        figures.add(watch(&name, program.command().env(SEED_VARIABLE, &seed), SILENCE)?);
    }
    Ok(figures)
}

/// Runs tests and counts their results.
fn watch(name: &str, tests: &mut Command, silence: Duration) -> Result<Figures> {
    eprintln!("     Running {name}");
    let mut figures = Figures::default();
    let status = watched::run(tests, silence, |line| figures.count(line))
        .with_context(|| name.to_owned())?;
    if !status.success() {
        // A test program that died has printed no result.
        figures.failed = figures.failed.max(1);
        figures.culprits.push(format!("{name} ({status})"));
    }
    Ok(figures)
}

impl Figures {
    fn add(&mut self, other: Figures) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
        self.culprits.extend(other.culprits);
        self.reasons.extend(other.reasons);
    }

    /// Keeps a line if it tells of a failure.
    fn keep(&mut self, line: &str) {
        if line.starts_with("test ") || line == "failures:" {
            self.is_reason = line.ends_with(" ... FAILED");
        }
        self.is_reason |= line.starts_with("---- ");
        if self.is_reason && !line.is_empty() && self.reasons.len() < REASON_LINES_MAX {
            self.reasons.push(line.to_owned());
        }
    }

    /// Adds what a line such as `test result: ok. 3 passed; 0 failed; 1 ignored; ...` says.
    fn count(&mut self, line: &str) {
        self.keep(line);
        if let Some((name, _)) =
            line.strip_prefix("skipped test ").and_then(|it| it.split_once(": "))
        {
            self.skipped += u64::from(self.skipping.insert(name.to_owned()));
        }
        let Some((_, figures)) =
            line.strip_prefix("test result: ").and_then(|result| result.split_once(". "))
        else {
            return;
        };
        for figure in figures.split("; ") {
            let Some((number, what)) = figure.split_once(' ') else { continue };
            let number: u64 = number.parse().unwrap_or(0);
            match what {
                "passed" => {
                    self.passed +=
                        number.saturating_sub(std::mem::take(&mut self.skipping).len() as u64)
                }
                "failed" => self.failed += number,
                "ignored" => self.skipped += number,
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_ends_without_a_result_has_failed() {
        let figures = watch("false", &mut Command::new("false"), SILENCE).expect("it runs");
        assert_eq!((figures.failed, figures.culprits.len()), (1, 1));
    }

    #[test]
    fn results_add_up() {
        let mut figures = Figures::default();
        figures.count("running 3 tests");
        figures.count("test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s");
        figures.count("test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s");
        assert_eq!(figures, Figures { passed: 5, failed: 1, skipped: 1, ..Figures::default() });
    }

    #[test]
    fn reasons_are_kept() {
        let mut figures = Figures::default();
        let said = "test a ... FAILED\n    at once\ntest b ... ok\nchatter\nfailures:\n\n\
            ---- c stdout ----\nlater\n\nfailures:\n    c";
        said.lines().for_each(|line| figures.count(line));
        assert_eq!(
            figures.reasons,
            ["test a ... FAILED", "    at once", "---- c stdout ----", "later"]
        );
    }

    #[test]
    fn a_test_that_skips_itself_has_not_passed() {
        let mut figures = Figures::default();
        figures.count("skipped test a::b: needs root");
        figures.count("skipped test a::b: no gcc here");
        figures.count("test result: ok. 3 passed; 0 failed; 1 ignored");
        assert_eq!(figures, Figures { passed: 2, skipped: 2, ..Figures::default() });
    }
}
