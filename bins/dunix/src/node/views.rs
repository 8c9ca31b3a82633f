//! Where this node keeps what is changed in its copy-on-write volumes: on its machine's disk, or in a lab in its memory.
//!
//! Invariant: changes go only when the founder says that somebody has removed their volume. A table that just lacks it may be one that was lost.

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
    time::UNIX_EPOCH,
};

/// What the changes of a lab's view may take; more is ENOSPC.
const LAB_BYTES_MAX: u64 = 2 << 30;
/// How the names of folders begin that no volume has.
const ASIDE: &str = "removed.";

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
    // Most machines have never had one.
    let Ok(views) = machine.views(false) else { return };
    let folder = view_folder(volume.id, &volume.name);
    if let Err(error) = fs::remove_dir_all(path_of(&views).join(&folder))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, folder, "changes of a removed volume stay");
    }
}

/// Puts those of all but these volumes aside, where no new volume finds them.
pub(super) fn retain(machine: &Machine, volumes: &[Volume]) {
    put_aside(machine, |folder| !volumes.iter().any(|it| folder == view_folder(it.id, &it.name)));
}

/// The same of what a new volume would take for its own.
pub(super) fn begin_afresh(machine: &Machine, volume: VolumeId, name: &str) {
    put_aside(machine, |folder| folder == view_folder(volume, name));
}

fn put_aside(machine: &Machine, is_meant: impl Fn(&str) -> bool) {
    let Ok(views) = machine.views(false) else { return };
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    for folder in fs::read_dir(path_of(&views)).into_iter().flatten().flatten() {
        let name = folder.file_name().into_string().unwrap_or_default();
        if name.starts_with(ASIDE) || !is_meant(&name) {
            continue;
        }
        let aside = format!("{ASIDE}{now}.{name}");
        match fs::rename(folder.path(), path_of(&views).join(&aside)) {
            Ok(()) => tracing::warn!(
                aside,
                "changes of a volume that is no more are kept in /var/lib/dunix; they may be deleted"
            ),
            Err(error) => tracing::error!(%error, name, "changes of a removed volume stay"),
        }
    }
}

fn make_folder(views: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    let folder = path_of(views).join(name);
    fs::create_dir_all(&folder)?;
    File::open(path_of(views))?.sync_all()?;
    Ok(File::open(folder)?.into())
}
