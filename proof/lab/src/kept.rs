//! What a fabric of machines keeps when it ends: the files that were written in it, on the machine of the node that serves them.
//!
//! ```text
//! /var/lib/dunix/<fabric>.files/ca.pem    whose they are: a fabric's name may be given again
//!                               tree/     names, data, volumes and which PIDs were given: the first node's own
//!                               views.<node>/<number>-<volume>/     names and data of a copy-on-write volume
//!                               store     in the place of tree/: a link to <store>/<fabric>.files, which has ca.pem and tree/
//! ```

use crate::config::NodeConfig;
use crate::error::LabError;
use crate::owner::id_first;
use crate::state::{STORE_DIRECTORY, make_private};
use dunix_ids::VolumeId;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{OpenTreeFlags, open_tree};
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Before the name of a node, the directory of its views.
const VIEWS: &str = "views.";
pub(crate) const TREE: &str = "tree";
const STORE: &str = "store";

/// Where the files of a fabric are kept. No lab is called so: its name has no dot.
#[must_use]
pub fn files_directory(fabric: &str) -> PathBuf {
    Path::new(STORE_DIRECTORY).join(format!("{fabric}.files"))
}

/// Where the tree of a fabric is kept: there, or in the store that this machine has used last.
#[must_use]
pub fn tree_directory(fabric: &str) -> PathBuf {
    let own = files_directory(fabric);
    fs::read_link(own.join(STORE)).unwrap_or(own).join(TREE)
}

/// Names the fabrics whose files this machine keeps.
///
/// # Errors
/// The host's.
pub fn kept_fabrics() -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(STORE_DIRECTORY) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name().into_string().unwrap_or_default();
        names.extend(name.strip_suffix(".files").map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

/// Returns where the files of those are, without links: that may be another disk, or a store.
pub(crate) fn kept_directories() -> io::Result<Vec<PathBuf>> {
    let own = kept_fabrics()?.into_iter().map(|fabric| files_directory(&fabric));
    // A store is not asked: it may hang.
    Ok(own.flat_map(|own| [fs::read_link(own.join(STORE)), own.canonicalize()]).flatten().collect())
}

/// Names the folder that has the changes of a copy-on-write volume.
#[must_use]
pub fn view_folder(volume: VolumeId, name: &str) -> String {
    format!("{}-{name}", volume.0)
}

/// Returns all such folders that this machine keeps for a fabric.
///
/// # Errors
/// The host's.
pub fn kept_views(fabric: &str) -> io::Result<Vec<(VolumeId, PathBuf)>> {
    views_in(&files_directory(fabric))
}

fn views_in(directory: &Path) -> io::Result<Vec<(VolumeId, PathBuf)>> {
    let mut found = Vec::new();
    for views in fs::read_dir(directory)? {
        let views = views?;
        if !views.file_name().to_string_lossy().starts_with(VIEWS) {
            continue;
        }
        for folder in fs::read_dir(views.path())? {
            let folder = folder?;
            let name = folder.file_name().into_string().unwrap_or_default();
            let number = name.split_once('-').and_then(|(number, _)| number.parse::<u16>().ok());
            found.extend(number.map(|number| (VolumeId(number), folder.path())));
        }
    }
    found.sort();
    Ok(found)
}

/// Opens the directory of a node's views, as a mount from which no way leads up. `makes`: also if there is none yet.
pub(crate) fn views(node: &NodeConfig, makes: bool) -> io::Result<OwnedFd> {
    let name = format!("{VIEWS}{}", node.name);
    if !makes {
        fs::metadata(files_directory(&node.fabric).join(&name))?;
    }
    let views = own_directory(node).and_then(|own| part(node, &own, &name));
    let views = views.map_err(|error| io::Error::other(error.to_string()))?;
    let id = id_first(node.node.member());
    std::os::unix::fs::chown(&views, Some(id), Some(id))?;
    let copy = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    Ok(open_tree(CWD, &views, copy)?)
}

/// Returns the directory for what the fabric's guests write, [plainly](open_plainly); makes it at its first start.
///
/// # Errors
/// It has the files of another fabric, or they are in a store that the node is not given; the host's.
pub(crate) fn tree(node: &NodeConfig) -> Result<PathBuf, LabError> {
    let link = files_directory(&node.fabric).join(STORE);
    match (&node.store, fs::read_link(&link)) {
        (Some(store), _) => Ok(stored(node, store)?.join(TREE)),
        (None, Err(_)) => {
            let tree = part(node, &own_directory(node)?, TREE)?;
            tree.canonicalize().map_err(LabError::state(&tree))
        }
        (None, Ok(last)) => {
            let (store, link) = (last.parent().unwrap_or(&last).display(), link.display());
            Err(LabError::Config(format!(
                "the fabric's files are in {store}: say --store {store}, or remove {link} to begin anew"
            )))
        }
    }
}

/// Returns the fabric's directory in a store, and notes that its files are there. Makes it, unless this machine knows of files elsewhere.
///
/// # Errors
/// That, or it has the files of another fabric; the host's.
pub(crate) fn stored(node: &NodeConfig, store: &str) -> Result<PathBuf, LabError> {
    let own = files_directory(&node.fabric);
    let (link, tree) = (own.join(STORE), own.join(TREE));
    let directory = Path::new(store).join(own.file_name().unwrap_or_default());
    let (shown, last) = (directory.display(), fs::read_link(&link).ok());
    if tree.join("journal").exists() {
        let tree = tree.display();
        return Err(LabError::Config(format!(
            "this machine has files of the fabric; to go on with them: mkdir -m 700 {shown} && mv {tree} {shown}"
        )));
    }
    if let Some(last) = last.as_ref().filter(|_| !directory.exists()) {
        let (last, link) = (last.display(), link.display());
        return Err(LabError::Config(format!(
            "there is no {shown}, and the fabric's files were in {last}: is that mounted? To begin anew remove {link}"
        )));
    }
    make_private(&directory).map_err(LabError::state(&directory))?;
    check_private(&directory)?;
    part(node, &directory, TREE)?;
    if last.as_ref() != Some(&directory) {
        let note = || {
            make_private(&own)?;
            last.iter().try_for_each(|_| fs::remove_file(&link))?;
            std::os::unix::fs::symlink(&directory, &link)?;
            fs::File::open(&own)?.sync_all()
        };
        note().map_err(LabError::state(&link))?;
    }
    Ok(directory)
}

/// Refuses a directory that programs would see as they see all else of the machine.
fn check_private(directory: &Path) -> Result<(), LabError> {
    let found = fs::symlink_metadata(directory).map_err(LabError::state(directory))?;
    if found.is_dir() && found.uid() == 0 && found.mode() & 0o077 == 0 {
        return Ok(());
    }
    let shown = directory.display();
    Err(LabError::Config(format!("{shown} has to be a folder of root's, of mode 700")))
}

/// Opens a path without symbolic links: who can write above a store on any machine is not to lead this one's root elsewhere.
pub(crate) fn open_plainly(path: &Path, flags: OFlags) -> io::Result<fs::File> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let flags = flags | OFlags::CLOEXEC | OFlags::NONBLOCK;
    Ok(openat2(CWD, path, flags, mode, ResolveFlags::NO_SYMLINKS)?.into())
}

/// That of a fabric on this machine, [plainly](open_plainly).
fn own_directory(node: &NodeConfig) -> Result<PathBuf, LabError> {
    let own = files_directory(&node.fabric);
    let found = make_private(&own).and_then(|()| own.canonicalize());
    let found = found.map_err(LabError::state(&own))?;
    // It may be a link to another disk.
    check_private(&found).map(|()| found)
}

fn part(node: &NodeConfig, directory: &Path, name: &str) -> Result<PathBuf, LabError> {
    let failed = LabError::state(directory);
    let (owner, part) = (directory.join("ca.pem"), directory.join(name));
    let has_views = || !views_in(directory).is_ok_and(|views| views.is_empty());
    let prepared = match fs::read_to_string(&owner) {
        Ok(owner) if owner == node.ca_pem => make_private(&part),
        // A fabric that never began has none.
        Ok(_) if directory.join("tree/journal").exists() || has_views() => {
            let (directory, fabric) = (directory.display(), &node.fabric);
            return Err(LabError::Config(format!(
                "{directory} has the files of another fabric that was called {fabric}; move it away, or remove it"
            )));
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => {
            // The owner last and at once: without one there were no files yet.
            // Machines that share a store may begin at the same time.
            let fresh = owner.with_extension(format!("{}.new", node.machine));
            make_private(&part)
                .and_then(|()| {
                    open_plainly(&fresh, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)
                })
                .and_then(|mut file| {
                    file.write_all(node.ca_pem.as_bytes()).and_then(|()| file.sync_all())
                })
                .and_then(|()| fs::rename(&fresh, &owner))
        }
    };
    prepared.map_err(failed)?;
    Ok(part)
}
