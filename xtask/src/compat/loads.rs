//! Work that lasts for many moves, and whose result is checked: a build, a repository, an editor's session, databases under load.

use super::Module;
use crate::{
    interrupt,
    packages::{self, CC, MAKE, Tool},
    source,
};
use anyhow::Result;
use std::{fs, path::Path, process::Command};

const CASES: &str =
    concat!(include_str!("daily.sh"), include_str!("loads.sh"), include_str!("cases.sh"));
/// How long one run of a module may take in seconds.
const SECONDS: u64 = 600;

const PROGRAMS: [(&str, &str); 6] = [
    ("git", "git"),
    ("vim", "vim"),
    ("expect", "expect"),
    ("redis-server", "redis-server"),
    ("psql", "postgresql"),
    ("sqlite3", "sqlite3"),
];

/// Name, cases, and how often a storm moves each process.
const MODULES: [(&str, &str, &str); 4] = [
    ("loads-make", "build", "100ms"),
    ("loads-git", "repository", "20ms"),
    ("loads-vim", "session", "20ms"),
    ("loads-databases", "accounts bank counters", "100ms"),
];

/// Installs the programs, and builds the code base on this machine, to compare with.
pub(super) fn prepare(folder: &Path) -> Result<Vec<Module>> {
    packages::ensure(&[MAKE, CC])?;
    packages::ensure(&PROGRAMS.map(|(program, package)| Tool { program, package }))?;
    let (code, cases) = (folder.join("zstd"), folder.join("loads.sh"));
    source::unpack(&code)?;
    fs::write(&cases, CASES)?;
    let setting = format!("CODE={}; source {}", code.display(), cases.display());
    let reference = format!("CASES=' '; {setting}; make_reference");
    interrupt::run(Command::new("bash").args(["-c", &reference]))?;
    let module = |(name, cases, storm): (&str, &str, _)| Module {
        name: name.to_owned(),
        seconds: SECONDS,
        script: format!(": ${{CASES:={cases}}}; {setting}"),
        storm,
    };
    Ok(MODULES.map(module).into())
}
