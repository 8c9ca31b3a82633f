//! Directories of this machine that a node may use, as its root decides. A node of a fabric of machines has them again when it comes back.
//!
//! ```text
//! /var/lib/dunix/<fabric>.<node>.shared/<volume>     which directory, and for which fabric
//!            ──at the node's start──►  a descriptor, which its daemon takes from the machine
//! ```
//!
//! Invariant: only the machine's root makes such a file. A node can have one removed, nothing else; what peers say counts for nothing
//! here.

use crate::{
    config::NodeConfig,
    error::LabError,
    install::users_from,
    kept::kept_directories,
    node_root::HIDDEN,
    owner::id_first,
    packets::Packets,
    places::Mounts,
    roles::{Role, start},
    state::{STORE_DIRECTORY, make_private, manifest_of},
};
use dunix_linux::mounts::{map_ids_recursively, restrict_recursively};
use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, fstat, openat2},
    io::Errno,
    mount::{OpenTreeFlags, open_tree},
    thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    time::Duration,
};

/// How long a steward may take until it is ready.
const STEWARD_WITHIN: Duration = Duration::from_secs(30);

/// What a node may do in a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Sharing {
    /// What the machine's root may. Files have the ids for the node that they have on the disk, and those that it makes have the node's there.
    #[default]
    Whole,
    /// Read what everybody may.
    View,
}

/// Opens a directory of this machine for a node: whoever has the descriptor can use what lies beneath the directory, and nothing
/// else. Where it is shared [whole](Sharing::Whole)
/// and the file system has no idmapped mounts (mount_setattr(2)) it is a socket, which leads to a [steward](dunix_files::steward).
/// To be called by the host's root, in a process of one thread.
///
/// # Errors
/// The host's; `ELOOP` if a symbolic link leads there; it would show what fabrics keep.
pub fn open_for_node(node: u32, directory: &Path, sharing: Sharing) -> Result<OwnedFd, LabError> {
    let path = directory.display();
    let open = || {
        // Who may write in a folder above could have put a link to anything there.
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let found = openat2(CWD, directory, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?;
        let copy = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        open_tree(found, "", copy | OpenTreeFlags::AT_EMPTY_PATH)
    };
    let tree = open().map_err(io::Error::from).map_err(LabError::step(format!("open {path}")))?;
    check_apart_from_state(directory, sharing)?;
    if sharing == Sharing::View {
        return restrict(tree, directory);
    }
    let users = users_from(id_first(node)).map_err(LabError::step("map the node's ids"))?;
    match map_ids_recursively(tree.as_fd(), users.as_fd()) {
        Ok(()) => Ok(tree),
        Err(Errno::INVAL) => {
            start_steward(&tree).map_err(LabError::step(format!("start a steward for {path}")))
        }
        Err(error) => {
            let step = format!("show {path} with the node's ids (idmapped mount)");
            Err(LabError::step(step)(error.into()))
        }
    }
}

/// Refuses a directory that has or lies in what fabrics keep, by whichever mount: who changes the list of shares there gets any other one.
/// A view may have what it hides, which it knows by the usual path, and a fabric's files, which are closed to it.
fn check_apart_from_state(directory: &Path, sharing: Sharing) -> Result<(), LabError> {
    let kept = kept_directories().map_err(LabError::state(STORE_DIRECTORY))?;
    let mounts = Mounts::read().map_err(LabError::step("read the mounts"))?;
    let shared = mounts.place(directory);
    let is_shown = |state: &PathBuf| {
        let places = shared.as_ref().zip(mounts.place(state));
        let lies_in = places.as_ref().is_some_and(|(shared, state)| shared.below(state).is_some());
        let within = places.and_then(|(shared, state)| Some(directory.join(state.below(shared)?)));
        let is_hidden = |path: PathBuf| HIDDEN.iter().any(|usual| path == Path::new(usual));
        let has = match sharing {
            Sharing::Whole => within.is_some() || state.starts_with(directory),
            Sharing::View => !within.is_none_or(is_hidden) && !kept.contains(state),
        };
        has || lies_in || directory.starts_with(state)
    };
    match HIDDEN.iter().flat_map(fs::canonicalize).chain(kept.clone()).find(is_shown) {
        Some(state) => Err(LabError::Config(format!(
            "{} would show the state of fabrics in {}: name a directory beside that",
            directory.display(),
            state.display()
        ))),
        None => Ok(()),
    }
}

/// Makes the mount of a directory read-only. Its ids stay the machine's, to which a node is anybody.
fn restrict(tree: OwnedFd, directory: &Path) -> Result<OwnedFd, LabError> {
    let path = directory.display();
    let restricted = restrict_recursively(tree.as_fd()).map_err(io::Error::from);
    restricted.map_err(LabError::step(format!("show {path} read-only")))?;
    Ok(tree)
}

/// Returns the connection to a new steward of a directory, which ends when that is closed.
fn start_steward(tree: &OwnedFd) -> io::Result<OwnedFd> {
    // Whoever reads this process's errors does not wait for the steward's.
    let nowhere = File::options().write(true).open("/dev/null")?;
    let (_, steward) = start(Role::Steward, Some(nowhere.into()))?;
    steward.send(&(), &[tree.as_fd()])?;
    steward.receive_within::<Result<(), String>>(STEWARD_WITHIN)?.map_err(io::Error::other)?;
    Ok(steward.into())
}

/// A steward's whole life.
pub(crate) fn run_steward(node: Packets) -> io::Result<()> {
    let tree = node.receive::<()>()?.and_then(|((), trees)| trees.into_iter().next());
    let Some(tree) = tree else { return Ok(()) };
    let confined = confine();
    node.send(&confined.map_err(|error| error.to_string()), &[])?;
    confined?;
    dunix_files::steward(tree, node.into())
}

/// Keeps of root's rights those over files, and no folder busy.
fn confine() -> rustix::io::Result<()> {
    rustix::process::chdir("/")?;
    set_no_new_privs(true)?;
    let kept = CapabilitySet::CHOWN
        | CapabilitySet::DAC_OVERRIDE
        | CapabilitySet::FOWNER
        | CapabilitySet::FSETID;
    let inheritable = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable })
}

/// Notes that this machine's node of a fabric is to have a directory again for a volume when it comes back. Labs do not.
///
/// # Errors
/// The host's.
pub fn share_lastingly(
    fabric: &str,
    volume: &str,
    directory: &Path,
    sharing: Sharing,
) -> Result<(), LabError> {
    match manifest_of(fabric).and_then(|manifest| manifest.shares) {
        Some(shares) => {
            shares.add(volume, directory, sharing).map_err(LabError::state(shares.directory))
        }
        None => Ok(()),
    }
}

/// What a node may share.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Shares {
    directory: PathBuf,
    /// The certificate of the fabric's authority: a fabric's name may be given again.
    fabric: String,
}

/// One directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Share {
    fabric: String,
    pub(crate) path: PathBuf,
    /// Its number: the disk that it is on may not be mounted.
    inode: u64,
    #[serde(default)]
    pub(crate) sharing: Sharing,
}

impl Shares {
    pub(crate) fn of(node: &NodeConfig) -> Shares {
        let name = format!("{}.{}.shared", node.fabric, node.name);
        Shares { directory: Path::new(STORE_DIRECTORY).join(name), fabric: node.ca_pem.clone() }
    }

    fn add(&self, volume: &str, directory: &Path, sharing: Sharing) -> io::Result<()> {
        let path = self.file(volume)?;
        let inode = fstat(File::open(directory)?)?.st_ino;
        let share =
            Share { fabric: self.fabric.clone(), path: directory.to_owned(), inode, sharing };
        make_private(&self.directory)?;
        // No volume is called so.
        let fresh = self.directory.join(".new");
        let mut file = File::create(&fresh)?;
        file.write_all(&serde_json::to_vec_pretty(&share)?)?;
        file.sync_all()?;
        fs::rename(fresh, path)?;
        File::open(&self.directory)?.sync_all()
    }

    /// Returns them by volume. What cannot be read is told to people, and not shared.
    pub(crate) fn all(&self) -> Vec<(String, Share)> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut all = Vec::new();
        for volume in names.filter(|name| !name.starts_with('.')) {
            match self.read(&volume) {
                Ok(share) if share.fabric == self.fabric => all.push((volume, share)),
                Ok(_) => {} // That of another fabric.
                Err(error) => {
                    let path = self.directory.join(&volume);
                    eprintln!("dunix: volume {volume} is not shared: {}: {error}", path.display());
                }
            }
        }
        all
    }

    /// Does not share a directory any more when the node comes back.
    pub(crate) fn forget(&self, volume: &str) -> io::Result<()> {
        match fs::remove_file(self.file(volume)?) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Fails while there are others, as it should.
        let _ = fs::remove_dir(&self.directory);
        Ok(())
    }

    fn read(&self, volume: &str) -> io::Result<Share> {
        Ok(serde_json::from_slice(&fs::read(self.file(volume)?)?)?)
    }

    fn file(&self, volume: &str) -> io::Result<PathBuf> {
        let is_name =
            !volume.starts_with('.') && !volume.contains(['/', '\0']) && !volume.is_empty();
        is_name
            .then(|| self.directory.join(volume))
            .ok_or_else(|| io::ErrorKind::InvalidInput.into())
    }
}

impl Share {
    /// As [`open_for_node`], if it is the directory that was shared.
    pub(crate) fn open(&self, node: u32) -> Result<OwnedFd, LabError> {
        let tree = open_for_node(node, &self.path, self.sharing)?;
        let path = self.path.display();
        let found = dunix_files::mark(&tree).map_err(LabError::step(format!("look at {path}")))?;
        if found.inode == self.inode {
            return Ok(tree);
        }
        Err(LabError::Config(format!("{path} is not the directory that was shared")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_read_whole_or_refused() {
        let place = std::env::temp_dir().join(format!("dunix-shares-{}", std::process::id()));
        let shares = Shares { directory: place.join("shares"), fabric: "one".into() };
        fs::create_dir(&place).unwrap();
        shares.add("data", &place, Sharing::Whole).unwrap();
        shares.add("other", &place, Sharing::Whole).unwrap();
        let volumes = |shares: &Shares| {
            let mut names: Vec<_> = shares.all().into_iter().map(|(volume, _)| volume).collect();
            names.sort();
            names
        };
        assert_eq!(volumes(&shares), ["data", "other"]);
        let another = Shares { fabric: "two".into(), ..shares.clone() };
        assert!(volumes(&another).is_empty(), "another fabric of that name gets nothing");
        for bad in ["", "..", "../shares/data", ".new"] {
            assert!(
                shares.forget(bad).is_err() && shares.add(bad, &place, Sharing::Whole).is_err(),
                "{bad}"
            );
        }
        let path = shares.file("data").unwrap();
        let whole = fs::read(&path).unwrap();
        for end in 0..whole.len() {
            fs::write(&path, &whole[..end]).unwrap();
            assert_eq!(volumes(&shares), ["other"], "cut at {end}");
        }
        shares.forget("data").unwrap();
        shares.forget("data").unwrap();
        assert_eq!(volumes(&shares), ["other"]);
        shares.forget("other").unwrap();
        assert!(!shares.directory.exists(), "nothing is left");
        fs::remove_dir(place).unwrap();
    }
}
