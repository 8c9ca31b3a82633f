//! Which fabrics this machine takes part in: directories below the run directory, each with one
//! socket a node (`n1.sock`, `n2.sock`, ...). A socket that refuses connections is a dead node's.
//! Who may not look into such a directory has the [door](super::door) beside it (`NAME.sock`), if there is one.

use anyhow::{Result, bail};
use dunix_lab::fabric_of;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Where fabrics keep their sockets.
pub const RUN_DIR: &str = "/run/dunix";
/// Overrides [`RUN_DIR`], for tests.
pub const RUN_DIR_VARIABLE: &str = "DUNIX_RUN_DIR";

/// Where programs of a fabric find the socket of their node.
pub const INSIDE: &str = "/dev/dunix";

/// What is said to who may not use a fabric.
pub(super) const DENIED: &str =
    "permission denied; run dunix as root, or in the group that the node lets in (--group)";

/// A fabric with at least one socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fabric {
    pub name: String,
    /// Sockets by node number.
    pub sockets: Vec<PathBuf>,
}

/// The directory that holds the fabrics of this machine.
#[must_use]
pub fn run_dir() -> PathBuf {
    std::env::var_os(RUN_DIR_VARIABLE).map_or_else(|| RUN_DIR.into(), PathBuf::from)
}

impl Fabric {
    /// Whether this program is one of the fabric's.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.sockets == [Path::new(INSIDE)]
    }
}

/// Finds the fabric that a command means: the named one, or the only one. For a program of a fabric it is that one, whatever its caller's
/// environment names.
pub fn find(run_dir: &Path, name: Option<&str>) -> Result<Fabric> {
    if is_guest() {
        return Ok(Fabric { name: "of this program".to_owned(), sockets: vec![INSIDE.into()] });
    }
    let mut fabrics = live(run_dir)?;
    // A first node with a store comes and goes: beside another node of its fabric it is meant by its whole name only.
    let all: Vec<String> = fabrics.iter().map(|fabric| fabric.name.clone()).collect();
    fabrics.retain(|Fabric { name: own, .. }| {
        let fabric = fabric_of(own);
        fabric == own || name == Some(own) || !all.iter().any(|other| other == fabric)
    });
    let is_called =
        |fabric: &Fabric, name| [&*fabric.name, fabric_of(&fabric.name)].contains(&name);
    let names = |fabrics: &[Fabric]| {
        fabrics.iter().map(|fabric| fabric.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    match name {
        _ if fabrics.is_empty() => match name {
            Some(name) => bail!("no fabric {name:?} runs here; {START_ONE} --name {name}"),
            None => bail!("no fabric runs here; {START_ONE}"),
        },
        Some(name) => match fabrics.iter().position(|fabric| is_called(fabric, name)) {
            Some(index) => Ok(fabrics.swap_remove(index)),
            None => bail!("no fabric {name:?} runs here; running: {}", names(&fabrics)),
        },
        None if fabrics.len() > 1 => bail!(
            "several fabrics run here: {}; choose one with --fabric NAME or DUNIX_FABRIC",
            names(&fabrics)
        ),
        None => Ok(fabrics.swap_remove(0)),
    }
}

/// Whether this program runs in a fabric, whose processes have a node.
fn is_guest() -> bool {
    let status = dunix_linux::read_text("/proc/self/status").unwrap_or_default();
    status.lines().any(|line| line.starts_with("Node:"))
}

const START_ONE: &str = "start one with: dunix lab --nodes 3";

/// Lists the fabrics that have a socket which takes connections, by name.
pub fn live(run_dir: &Path) -> Result<Vec<Fabric>> {
    let entries = match fs::read_dir(run_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            bail!("{}: {DENIED}", run_dir.display())
        }
        Err(error) => bail!("{}: {error}", run_dir.display()),
    };
    let mut fabrics = Vec::new();
    for entry in entries.flatten() {
        let Ok(name) = entry.file_name().into_string() else { continue };
        let sockets = match sockets(&entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let door = dunix_lab::door_of(&entry.path());
                // Whatever its other sockets are called, connect(2) says the same.
                vec![if door.exists() { door } else { entry.path().join("n1.sock") }]
            }
            found => found.unwrap_or_default(),
        };
        if sockets.iter().any(|socket| may_answer(socket)) {
            fabrics.push(Fabric { name, sockets });
        }
    }
    fabrics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(fabrics)
}

fn sockets(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut numbered: Vec<(u32, PathBuf)> = fs::read_dir(directory)?
        .flatten()
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let number = name.strip_circumfix('n', ".sock")?.parse().ok()?;
            Some((number, entry.path()))
        })
        .collect();
    numbered.sort();
    Ok(numbered.into_iter().map(|(_, path)| path).collect())
}

/// A socket that the caller may not open counts: the command then says so.
fn may_answer(socket: &Path) -> bool {
    match std::os::unix::net::UnixStream::connect(socket) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    fn fabric(root: &Path, name: &str) -> UnixListener {
        fs::create_dir_all(root.join(name)).unwrap();
        UnixListener::bind(root.join(name).join("n1.sock")).unwrap()
    }

    #[test]
    fn a_first_node_with_a_store_is_meant_where_no_other_is() {
        let root = std::env::temp_dir().join(format!("dunix-beside-{}", std::process::id()));
        let found =
            || [None, Some("a"), Some("a:n1")].map(|name| Some(find(&root, name).ok()?.name));
        let (first, other) = (fabric(&root, "a:n1"), Some("a".to_owned()));
        let alone = Some("a:n1".to_owned());
        assert_eq!(found(), [alone.clone(), alone.clone(), alone.clone()]);
        let _second = fabric(&root, "a");
        assert_eq!(found(), [other.clone(), other.clone(), alone]);
        drop(first);
        assert_eq!(found(), [other.clone(), other, None]);
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn errors_say_what_to_do() {
        let root = std::env::temp_dir().join(format!("dunix-discovery-{}", std::process::id()));
        let error = |name| find(&root, name).unwrap_err().to_string();
        assert!(error(None).contains("start one with: dunix lab"));
        let a = fabric(&root, "a");
        assert_eq!(find(&root, None).unwrap().name, "a");
        assert!(error(Some("x")).contains("running: a"));
        let b = fabric(&root, "b");
        assert!(error(None).contains("a, b"));
        assert_eq!(find(&root, Some("b")).unwrap().name, "b");
        drop(b);
        // The socket file is still there, but nobody listens.
        assert_eq!(find(&root, None).unwrap().name, "a");
        drop(a);
        fs::remove_dir_all(&root).unwrap();
    }
}
