//! Whether a suite that passes in a storm has been moved as often as that was asked, and has got on meanwhile.

use crate::interrupt;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    fmt,
    path::Path,
    time::{Duration, Instant},
};

/// What a lab says when its storm has begun, and how soon after its nodes are up.
const BEGUN: &str = "the storm has begun";
const BEGINS_WITHIN: Duration = Duration::from_secs(60);
/// The least share of moves that is done, of those whose processes were still there to be moved.
const DONE_MIN: f64 = 0.8;
/// The least share of the native speed.
const SPEED_MIN: f64 = 0.1;

/// What a storm came to.
pub(super) struct Weathered {
    /// As `dunix lab --storm --json` prints it.
    report: Value,
    /// Native time / time in the storm.
    speed: f64,
}

/// Waits until a lab has `said` that its storm has begun: its nodes are up earlier.
pub(super) fn await_beginning(said: &Path) -> Result<()> {
    let deadline = Instant::now() + BEGINS_WITHIN;
    while !std::fs::read_to_string(said)?.contains(BEGUN) {
        ensure!(Instant::now() < deadline, "the storm has not begun within {BEGINS_WITHIN:?}");
        interrupt::sleep(Duration::from_millis(20))?;
    }
    Ok(())
}

impl Weathered {
    /// Finds the report in what a lab has said, and passes the rest on.
    pub(super) fn of(said: &str, speed: f64) -> Result<Weathered> {
        let (reports, rest): (Vec<_>, Vec<_>) = said.lines().partition(|it| it.starts_with('{'));
        rest.iter().filter(|line| !line.starts_with(BEGUN)).for_each(|line| eprintln!("{line}"));
        let report = serde_json::from_str(reports.last().context("the storm has no report")?)?;
        Ok(Weathered { report, speed })
    }

    pub(super) fn has_moved(&self) -> bool {
        self.count("done") >= DONE_MIN * self.possible().max(1.0)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.speed < SPEED_MIN
    }

    fn count(&self, name: &str) -> f64 {
        self.report[name].as_f64().unwrap_or_default()
    }

    fn possible(&self) -> f64 {
        self.count("asked") - self.count("ended") - self.count("overtaken")
    }
}

impl fmt::Display for Weathered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Weathered { report, speed }, possible) = (self, self.possible());
        let (seed, asked, done) = (&report["seed"], &report["asked"], &report["done"]);
        write!(
            f,
            "seed {seed}: {asked} moves asked, {possible} in time, {done} done; speed {speed:.2}"
        )?;
        if self.is_slow() {
            write!(f, ", MISSES {SPEED_MIN}")?;
        }
        for (reason, refused) in report["refused"].as_object().into_iter().flatten() {
            write!(
                f,
                "\n    refused, {reason}: {}, first {}",
                refused["count"], refused["example"]
            )?;
        }
        for (why, count) in report["failed"].as_object().into_iter().flatten() {
            write!(f, "\n    without an answer: {count}, {why}")?;
        }
        Ok(())
    }
}
