//! Where in a fabric modules have their files.

use crate::{fabric::Fabric, interrupt, source::Scratch};
use anyhow::{Result, bail};

/// Where a volume is mounted.
const MOUNT_POINT: &str = "/var/tmp/volume";

#[derive(Clone, Copy)]
pub(super) enum Volume {
    Tree,
    Directory,
    Memory,
}

impl Volume {
    /// By the option `--volume=KIND`.
    pub(super) fn of(flags: &[&str]) -> Result<Volume> {
        Ok(match flags.iter().find_map(|flag| flag.strip_prefix("--volume=")) {
            None => Volume::Tree,
            Some("directory") => Volume::Directory,
            Some("memory") => Volume::Memory,
            Some(other) => bail!("--volume={other}: there are directory and memory"),
        })
    }

    /// Has a node serve it, of this folder if it needs one. Returns where it is in the fabric.
    pub(super) fn mount(
        self,
        fabric: &Fabric,
        node: u32,
        folder: &Scratch,
    ) -> Result<&'static str> {
        let path = folder.path().display().to_string();
        let source = match self {
            Volume::Tree => return Ok("/var/tmp"),
            Volume::Directory => ["--path", &path],
            Volume::Memory => ["--size", "2G"],
        };
        interrupt::run(
            fabric.dunix(&["volume", "create", "own", "--node", &node.to_string()]).args(source),
        )?;
        interrupt::run(&mut fabric.dunix(&[
            "run",
            "--cwd",
            "/",
            "--",
            "mkdir",
            "-p",
            MOUNT_POINT,
        ]))?;
        interrupt::run(&mut fabric.dunix(&["volume", "mount", "own", MOUNT_POINT]))?;
        Ok(MOUNT_POINT)
    }
}
