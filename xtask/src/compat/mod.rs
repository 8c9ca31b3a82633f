//! `cargo xtask compat`: public test suites, natively and in a fabric, compared case by case.
//!
//! ```text
//! module --> natively, as root of a user namespace  --> verdict of each case
//!        --> in a fresh lab of one node             --> verdict of each case
//!        --> in a fresh lab of three, spread        --> verdict of each case
//! ```
//!
//! A case that passes natively must pass in the fabric. Exempt is only one that fails natively as well
//! in one of [`TRIES`] further runs. A case of the fabric is never tried again.

mod cpython;
mod daily;
mod debian;
mod files;
mod golang;
mod libuv;
mod loads;
mod native;
mod results;
mod shares;
mod shells;
mod storm;
mod stress;
mod volume;

use crate::{
    fabric::Fabric,
    interrupt,
    packages::{self, Tool},
    source::Scratch,
    workspace,
};
use anyhow::{Context, Result, bail};
use results::Results;
use shares::Shares;
use std::{
    collections::BTreeSet,
    fs::File,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};
use storm::Weathered;
use volume::Volume;

/// Further native runs of a case that differs.
const TRIES: usize = 5;
/// Most cases that are named to a run.
const NAMED_MAX: usize = 500;
/// Lines of a run's own output that are shown when it did not end as natively.
const LOG_LINES: usize = 15;
/// How long after its own limit a run may take to be over.
const GRACE: Duration = Duration::from_secs(60);

/// Some cases that run in one go.
pub(super) struct Module {
    pub(super) name: String,
    /// How long one run may take, in seconds.
    pub(super) seconds: u64,
    /// For bash, in a fresh folder: appends lines to `$RESULTS` as [`Results`] reads them. `$CASES`
    /// names the cases to run; empty: all.
    pub(super) script: String,
    /// How often a storm moves each of its processes.
    pub(super) storm: &'static str,
}

/// In most storms.
const OFTEN: &str = "50ms";

/// A suite.
struct Suite {
    name: &'static str,
    /// How the names of its modules begin.
    prefix: &'static str,
    /// Makes sure that it is there, puts what it needs into the folder, and tells its modules.
    prepare: fn(&Path) -> Result<Vec<Module>>,
}

const SUITES: [Suite; 9] = [
    Suite { name: "python", prefix: "test_", prepare: cpython::prepare },
    Suite { name: "psutil", prefix: "psutil-", prepare: cpython::prepare_psutil },
    Suite { name: "go", prefix: "go-", prepare: golang::prepare },
    Suite { name: "libuv", prefix: "libuv", prepare: libuv::prepare },
    Suite { name: "stress", prefix: "stress-", prepare: stress::prepare },
    Suite { name: "shells", prefix: "shells-", prepare: shells::prepare },
    Suite { name: "daily", prefix: "daily", prepare: daily::prepare },
    Suite { name: "loads", prefix: "loads-", prepare: loads::prepare },
    Suite { name: "files", prefix: "files", prepare: files::prepare },
];

/// Where modules run in the fabric.
enum Place {
    Local,
    Spread,
    Storm(Storm),
}

/// How processes are moved.
struct Storm {
    /// The mean time between two moves of one; `None`: the module's own.
    every: Option<String>,
    /// `None`: by chance.
    seed: Option<u64>,
}

impl Place {
    fn nodes(&self) -> u32 {
        if matches!(self, Place::Local) { 1 } else { 3 }
    }

    /// Options of a lab for a module.
    fn options(&self, module: &Module) -> Vec<String> {
        let Place::Storm(Storm { every, seed }) = self else {
            let spread = matches!(self, Place::Spread).then(|| "--spread".to_owned());
            return spread.into_iter().collect();
        };
        let every = every.as_deref().unwrap_or(module.storm);
        let seed = seed.iter().map(|seed| format!("--seed={seed}"));
        ["--spread".to_owned(), "--json".to_owned(), format!("--storm={every}")]
            .into_iter()
            .chain(seed)
            .collect()
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Place::Local => f.pad("local"),
            Place::Spread => f.pad("spread"),
            Place::Storm(Storm { seed: None, .. }) => f.pad("storm"),
            Place::Storm(Storm { seed: Some(seed), .. }) => f.pad(&format!("storm {seed}")),
        }
    }
}

/// What one place of one module came to.
struct Line {
    module: String,
    place: String,
    native: usize,
    passed: usize,
    differences: Vec<String>,
    /// Cases that fail natively as well, at least at times.
    exempt: Vec<String>,
    /// Where programs were to be spread.
    shares: Option<Shares>,
    storm: Option<Weathered>,
}

/// Runs suites or modules, all if none is named; `--local`, `--spread` and `--storm` choose places
/// (the first two if none is chosen). `--storm=20ms` says how often each process is moved, and `--seeds=N` has as many storms.
/// `--volume=KIND` has them work on a volume of the last node. With `--check` it fails, too, if a storm slows them beyond its bound.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let (flags, names): (Vec<&str>, Vec<&str>) =
        arguments.iter().partition(|argument| argument.starts_with("--"));
    let (places, volume) = (places(&flags)?, Volume::of(&flags)?);
    let binaries = workspace::build(&["dunix"])?;
    packages::ensure(&[packages::IP, Tool { program: "setpriv", package: "util-linux" }])?;
    let scratch = Scratch::new("compat")?;
    let modules = modules(&names, scratch.path())?;
    let mut lines = Vec::new();
    for module in &modules {
        let native = run_natively(module, &[], scratch.path())?;
        // What is exempt is said once.
        let mut named = BTreeSet::new();
        for place in &places {
            let mut line = compare(module, (place, volume), &native, &binaries, scratch.path())?;
            line.exempt.retain(|case| named.insert(case.clone()));
            println!("{line}");
            lines.push(line);
        }
    }
    report(&lines)?;
    let is_slow = lines.iter().filter_map(|line| line.storm.as_ref()).any(Weathered::is_slow);
    if is_slow && flags.contains(&"--check") {
        bail!("programs are too slow in a storm")
    } else {
        Ok(())
    }
}

fn places(flags: &[&str]) -> Result<Vec<Place>> {
    let (mut places, mut storm, mut seeds) = (Vec::new(), None, None);
    for flag in flags {
        match flag.split_once('=').unwrap_or((flag, "")) {
            ("--local", "") => places.push(Place::Local),
            ("--spread", "") => places.push(Place::Spread),
            ("--storm", every) => storm = Some(Some(every.to_owned()).filter(|e| !e.is_empty())),
            ("--seeds", count) => seeds = Some(count.parse::<u64>().context("--seeds")?),
            ("--check", "") => {}
            ("--volume", kind) if !kind.is_empty() => {}
            _ => bail!("{flag}: unknown option"),
        }
    }
    if let Some(every) = storm {
        let seeds = seeds.map_or(vec![None], |count| (1..=count).map(Some).collect());
        let storms = seeds.into_iter().map(|seed| Storm { every: every.clone(), seed });
        places.extend(storms.map(Place::Storm));
    } else if seeds.is_some() {
        bail!("--seeds is about --storm");
    }
    Ok(if places.is_empty() { vec![Place::Local, Place::Spread] } else { places })
}

fn modules(names: &[&str], folder: &Path) -> Result<Vec<Module>> {
    let mut chosen = Vec::new();
    for suite in &SUITES {
        let is_named = names.is_empty() || names.contains(&suite.name);
        if !is_named && !names.iter().any(|name| name.starts_with(suite.prefix)) {
            continue;
        }
        let of_suite = (suite.prepare)(folder).with_context(|| suite.name)?;
        let wanted = |module: &Module| is_named || names.contains(&module.name.as_str());
        chosen.extend(of_suite.into_iter().filter(wanted));
    }
    if chosen.is_empty() {
        bail!("no such suite or module: {}", names.join(" "));
    }
    Ok(chosen)
}

/// Runs a module in a lab of its own and compares.
fn compare(
    module: &Module,
    (place, volume): (&Place, Volume),
    native: &Results,
    binaries: &Path,
    folder: &Path,
) -> Result<Line> {
    let options = place.options(module);
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let shared = Scratch::new("compat-volume")?;
    let said = matches!(place, Place::Storm(_)).then(|| folder.join("said"));
    let errors = said.as_ref().map(File::create).transpose()?.map_or(Stdio::inherit(), Stdio::from);
    let fabric = Fabric::start_saying(binaries, "compat", place.nodes(), &options, errors)?;
    said.as_deref().map(storm::await_beginning).transpose()?;
    let mut command = fabric.dunix(&["run", "--cwd", "/", "--", "bash", "-c", WRAPPER]);
    let mounted = volume.mount(&fabric, place.nodes(), &shared)?;
    command.env("COMPAT_FILES", mounted.path);
    let found = run_one(&mut command, module, &[], folder)?;
    let shares = matches!(place, Place::Spread).then(|| Shares::of(&fabric)).transpose()?;
    let logs = interrupt::output(fabric.dunix(&["logs"]).stderr(Stdio::null())).unwrap_or_default();
    drop(fabric);
    let weathered =
        |said| Weathered::of(&std::fs::read_to_string(said)?, native.seconds / found.seconds);
    let mut line = Line {
        module: module.name.clone(),
        place: place.to_string(),
        native: native.passed(),
        passed: found.passed(),
        differences: Vec::new(),
        exempt: native.failed(),
        shares,
        storm: said.map(weathered).transpose()?,
    };
    let suspects = native.differences(&found);
    let cases: Vec<&str> = suspects.iter().map(|(case, _)| *case).collect();
    let exempt = if cases.is_empty() { BTreeSet::new() } else { unsteady(module, &cases, folder)? };
    for (case, what) in &suspects {
        if exempt.contains(*case) {
            line.exempt.push((*case).to_owned());
        } else {
            line.differences.push(format!("{case}: {what}"));
        }
    }
    let is_clean = line.differences.is_empty() && line.exempt.is_empty();
    if native.status == 0 && found.status != 0 && is_clean {
        line.differences.push("no case differs, but the run failed".to_owned());
    }
    if found.status != native.status && !line.differences.is_empty() {
        line.differences.push(format!("status {}, natively {}", found.status, native.status));
        line.differences.extend(found.last_words(LOG_LINES).map(|word| format!("| {word}")));
    }
    if !line.differences.is_empty() {
        let logs = String::from_utf8_lossy(&logs);
        let errors = logs.lines().filter(|said| said.contains("ERROR")).take(LOG_LINES);
        line.differences.extend(errors.map(|said| format!("| {said}")));
    }
    if line.native == 0 {
        line.differences.push("no case passes natively: nothing is compared".to_owned());
    }
    if line.storm.as_ref().is_some_and(|storm| !storm.has_moved()) {
        line.differences.push("more than a fifth of the moves were not done".to_owned());
    }
    if line.shares.as_ref().is_some_and(|shares| !shares.are_fair()) {
        line.differences.push("a node has less than a fifth of the programs".to_owned());
    }
    Ok(line)
}

/// Which of the cases that passed natively fail there as well when they are tried again.
fn unsteady(module: &Module, cases: &[&str], folder: &Path) -> Result<BTreeSet<String>> {
    let mut failed = BTreeSet::new();
    // After a run that has broken off they are too many for one variable: then all are run.
    let named = if cases.len() > NAMED_MAX { &[] } else { cases };
    for _ in 0..TRIES {
        let again = run_natively(module, named, folder)?;
        failed.extend(cases.iter().filter(|case| again.has_missed(case)).map(ToString::to_string));
    }
    Ok(failed)
}

fn run_natively(module: &Module, cases: &[&str], folder: &Path) -> Result<Results> {
    let mut native = native::Native::command();
    native.args(["bash", "-c", WRAPPER]);
    run_one(&mut native, module, cases, folder)
}

/// Runs a module in a folder of its own, within its time, and shows what came of it.
const WRAPPER: &str = r#"
folder=$(mktemp -d ${COMPAT_FILES:-/var/tmp}/compat-XXXXXX) && mkdir "$folder/work" && cd "$folder/work" || exit
export TMPDIR=$PWD RESULTS=$folder/results HOME=$PWD
: > "$RESULTS"
timeout --signal ABRT --kill-after 10 "$LIMIT" bash -c "$SCRIPT" > ../log 2>&1 < /dev/null
echo "status $?"
cat "$RESULTS"
echo log
tail -c 20000 ../log
cd / && rm -rf "$folder"
"#;

fn run_one(
    command: &mut Command,
    module: &Module,
    cases: &[&str],
    folder: &Path,
) -> Result<Results> {
    interrupt::check()?;
    let output = folder.join("output");
    // The lab sees this machine's files, and the environment of whoever asks.
    command.env("SCRIPT", &module.script).env("LIMIT", module.seconds.to_string());
    command.env("CASES", cases.join(" ")).env("LC_ALL", "C.UTF-8");
    command.env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    command.stdout(File::create(&output)?).stderr(Stdio::inherit());
    let mut child = native::started(command)?;
    let begun = Instant::now();
    let deadline = begun + Duration::from_secs(module.seconds) + GRACE;
    while child.try_wait()?.is_none() {
        if interrupt::sleep(Duration::from_millis(50)).is_err() || Instant::now() > deadline {
            // It may have ended by itself meanwhile.
            let _ = child.kill();
        }
    }
    interrupt::check()?;
    let mut results = Results::parse(&String::from_utf8_lossy(&std::fs::read(&output)?));
    results.seconds = begun.elapsed().as_secs_f64();
    Ok(results)
}

fn report(lines: &[Line]) -> Result<()> {
    println!("\n{:<28} {:<8} {:>7} {:>7} differences", "module", "place", "native", "dunix");
    lines.iter().for_each(|line| println!("{}", line.row()));
    let differences: usize = lines.iter().map(|line| line.differences.len()).sum();
    if differences > 0 { bail!("programs behave otherwise in a fabric") } else { Ok(()) }
}

impl Line {
    fn row(&self) -> String {
        format!(
            "{:<28} {:<8} {:>7} {:>7} {}",
            self.module,
            self.place,
            self.native,
            self.passed,
            self.differences.iter().filter(|line| !line.starts_with('|')).count(),
        )
    }
}

impl std::fmt::Display for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.row())?;
        if let Some(shares) = &self.shares {
            write!(f, "   {shares}")?;
        }
        if let Some(storm) = &self.storm {
            write!(f, "   {storm}")?;
        }
        for difference in &self.differences {
            write!(f, "\n    {difference}")?;
        }
        if !self.exempt.is_empty() {
            write!(f, "\n    exempt, as they fail natively: {}", self.exempt.join(", "))?;
        }
        Ok(())
    }
}
