//! Programs of every day: shells, editors, servers, compilers, debuggers, each doing what it is for.

use super::{Module, OFTEN};
use crate::packages::{self, CC, MAKE, SSH, SSHD, Tool};
use anyhow::Result;
use std::{fs, path::Path};

const CASES: &str = concat!(include_str!("daily.sh"), include_str!("cases.sh"));
/// How long one run of all may take in seconds.
const SECONDS: u64 = 300;

/// Those that keep data.
const DATABASES: &str = "postgresql redis sqlite3";

const PROGRAMS: [(&str, &str); 17] = [
    ("zsh", "zsh"),
    ("vim", "vim"),
    ("tmux", "tmux"),
    ("git", "git"),
    ("/usr/bin/cargo", "cargo"),
    ("node", "nodejs"),
    ("javac", "default-jdk-headless"),
    ("perl", "perl"),
    ("nginx", "nginx-light"),
    ("redis-server", "redis-server"),
    ("psql", "postgresql"),
    ("sqlite3", "sqlite3"),
    ("mpicc", "libopenmpi-dev"),
    ("curl", "curl"),
    ("gdb", "gdb"),
    ("strace", "strace"),
    ("top", "procps"),
];

/// Installs them.
pub(super) fn prepare(folder: &Path) -> Result<Vec<Module>> {
    packages::ensure(&[MAKE, CC, SSH, SSHD])?;
    packages::ensure(&PROGRAMS.map(|(program, package)| Tool { program, package }))?;
    let cases = folder.join("daily.sh");
    fs::write(&cases, CASES)?;
    let module = |name: &str, storm, choice: &str| Module {
        name: name.to_owned(),
        seconds: SECONDS,
        script: format!("{choice}; source {}", cases.display()),
        storm,
    };
    Ok(vec![
        module("daily", OFTEN, &format!("WITHOUT='{DATABASES}'")),
        // Their processes share memory, so they move, and stand still, together.
        module("daily-databases", "100ms", &format!(": ${{CASES:={DATABASES}}}")),
    ])
}
