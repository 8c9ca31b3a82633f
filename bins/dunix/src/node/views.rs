//! Where this node keeps what is changed in its copy-on-write volumes: on its machine's disk, or in a lab in its memory.
//!
//! Invariant: changes go when the table of volumes does not have theirs, and not because its directory is away.

use dunix_files::{Backing, LowerConfig, View, path_of};
use dunix_ids::VolumeId;
use dunix_lab::{Machine, view_folder};
use dunix_linux::mounts::make_memory;
use dunix_wire::mounts::Volume;
use std::{
    fs::{self, File},
    io,
    os::fd::OwnedFd,
    path::Path,
};

/// What the changes of a lab's view may take; more is ENOSPC.
const LAB_BYTES_MAX: u64 = 2 << 30;

/// Returns the view of a directory that is at `path` on the machine, with the changes that it has had. `machine`: `None` in a lab.
pub(super) fn backing(
    machine: Option<&Machine>,
    (volume, name): (VolumeId, &str),
    (lower, path): (OwnedFd, &str),
) -> io::Result<Backing> {
    let upper = match machine {
        Some(machine) => make_folder(&machine.views(true)?, &view_folder(volume, name))?,
        None => make_memory(LAB_BYTES_MAX, "700")?,
    };
    let shown = LowerConfig::below(Path::new(path));
    Ok(Backing::View(View { lower, upper, lasts: machine.is_some(), shown }))
}

/// Frees the changes of a view that is no more.
pub(super) fn remove(machine: &Machine, volume: &Volume) {
    let gone = view_folder(volume.id, &volume.name);
    remove_if(machine, |folder| folder == gone);
}

/// Frees those of all but these volumes.
pub(super) fn retain(machine: &Machine, volumes: &[Volume]) {
    remove_if(machine, |folder| volumes.iter().all(|it| folder != view_folder(it.id, &it.name)));
}

fn remove_if(machine: &Machine, is_gone: impl Fn(&str) -> bool) {
    // Most machines have never had one.
    let Ok(views) = machine.views(false) else { return };
    for folder in fs::read_dir(path_of(&views)).into_iter().flatten().flatten() {
        let name = folder.file_name();
        if name.to_str().is_some_and(&is_gone)
            && let Err(error) = fs::remove_dir_all(folder.path())
        {
            tracing::warn!(%error, ?name, "changes of a removed volume stay until the next start");
        }
    }
}

fn make_folder(views: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    let folder = path_of(views).join(name);
    fs::create_dir_all(&folder)?;
    File::open(path_of(views))?.sync_all()?;
    Ok(File::open(folder)?.into())
}
