//! Exercisers of file systems: fsx, dbench and fio.

use super::Module;
use crate::{
    interrupt,
    packages::{self, Tool},
    workspace,
};
use anyhow::Result;
use std::{fs, path::Path};

const CASES: &str = concat!(include_str!("files.sh"), include_str!("cases.sh"));
/// How long one run of all may take in seconds.
const SECONDS: u64 = 600;
/// Debian has none.
const FSX: &str = "fsx@0.3.2";

/// Installs them.
pub(super) fn prepare(folder: &Path) -> Result<Vec<Module>> {
    packages::ensure(&["dbench", "fio"].map(|name| Tool { program: name, package: name }))?;
    let tools = workspace::root().join("target/tools");
    let mut install = workspace::cargo(&["install", "--locked", FSX]);
    workspace::announce_build(FSX, &mut install);
    interrupt::run(install.arg("--root").arg(&tools))?;
    let (fsx, cases) = (folder.join("fsx"), folder.join("files.sh"));
    fs::copy(tools.join("bin/fsx"), &fsx)?;
    fs::write(&cases, CASES)?;
    let script = format!("FSX={}; source {}", fsx.display(), cases.display());
    Ok(vec![Module { name: "files".to_owned(), seconds: SECONDS, script, storm: "100ms" }])
}
