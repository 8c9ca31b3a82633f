//! Where in a fabric modules have their files.

use crate::{
    fabric::Fabric,
    family, interrupt,
    packages::{self, DIOD},
    source::Scratch,
};
use anyhow::{Context, Result, bail, ensure};
use std::{
    os::unix::net::UnixStream,
    process::{Child, Command},
    time::{Duration, Instant},
};

/// Where a volume is mounted.
const MOUNT_POINT: &str = "/var/tmp/volume";
const LISTENS_WITHIN: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
pub(super) enum Volume {
    Tree,
    Directory,
    Memory,
    Cow,
    Shared,
    NineP,
}

/// Where the files are in the fabric, as long as this lives.
pub(super) struct Mounted {
    pub(super) path: &'static str,
    _server: Option<Server>,
}

impl Volume {
    /// By the option `--volume=KIND`.
    pub(super) fn of(flags: &[&str]) -> Result<Volume> {
        Ok(match flags.iter().find_map(|flag| flag.strip_prefix("--volume=")) {
            None => Volume::Tree,
            Some("directory") => Volume::Directory,
            Some("memory") => Volume::Memory,
            Some("cow") => Volume::Cow,
            Some("shared") => Volume::Shared,
            Some("9p") => Volume::NineP,
            Some(other) => {
                bail!("--volume={other}: there are directory, memory, cow, shared and 9p")
            }
        })
    }

    /// Has a node serve it, of this folder if it needs one.
    pub(super) fn mount(self, fabric: &Fabric, node: u32, folder: &Scratch) -> Result<Mounted> {
        let path = &*folder.path().display().to_string();
        let (socket, mut server) = (format!("{path}/socket"), None);
        let source: &[&str] = match self {
            Volume::Tree => return Ok(Mounted { path: "/var/tmp", _server: None }),
            Volume::Directory => &["--path", path],
            Volume::Memory => &["--size", "2G"],
            Volume::Cow => &["--cow", "--path", path],
            Volume::Shared => &["--shared", "--path", path],
            Volume::NineP => {
                server = Some(Server::start(&socket, path)?);
                &["--9p", &socket, "--export", path]
            }
        };
        interrupt::run(
            fabric.dunix(&["volume", "create", "own", "--node", &node.to_string()]).args(source),
        )?;
        interrupt::run(&mut fabric.dunix(&["volume", "mount", "--mkdir", "own", MOUNT_POINT]))?;
        Ok(Mounted { path: MOUNT_POINT, _server: server })
    }
}

/// A server of a directory that speaks 9P, ended when dropped.
struct Server(Child);

impl Server {
    fn start(socket: &str, directory: &str) -> Result<Server> {
        packages::ensure(&[DIOD])?;
        let mut diod = Command::new(DIOD.program);
        diod.args(["--foreground", "--no-auth", "--logdest", "/dev/null"]);
        diod.args(["--listen", socket, "--export", directory]);
        let (server, since) = (Server(diod.spawn().context("diod")?), Instant::now());
        while UnixStream::connect(socket).is_err() {
            ensure!(since.elapsed() < LISTENS_WITHIN, "diod does not listen");
            interrupt::sleep(Duration::from_millis(10))?;
        }
        Ok(server)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = family::end(&mut self.0);
    }
}
