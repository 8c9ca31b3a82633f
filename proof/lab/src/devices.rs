//! Devices of this machine that its root grants to a node.
//!
//! ```text
//!  /dev/dri/card0 of the machine ──► /dev/dri/card0 and /dev/node/n2/dri/card0 of node n2
//! ```
//!
//! Invariant: a device has the mode in the fabric, and the numbers of owner and group, that it has on the machine.

use crate::error::LabError;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

/// A device, or a directory of them, that a node's programs may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The node's number; `None`: all of this machine.
    pub node: Option<u32>,
    /// Where the machine has it.
    pub path: PathBuf,
}

/// What mknod(2) needs of one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Device {
    /// Below `/dev`.
    pub(crate) name: PathBuf,
    /// With the type.
    pub(crate) mode: u32,
    pub(crate) number: u64,
    pub(crate) owner: (u32, u32),
}

/// Looks at what is granted to a node.
pub(crate) fn granted(grants: &[Grant], node: u32) -> Result<Vec<Device>, LabError> {
    let mut devices = Vec::new();
    for Grant { path, .. } in grants.iter().filter(|grant| grant.node.is_none_or(|to| to == node)) {
        let wrong = |error| LabError::Config(format!("--device {}: {error}", path.display()));
        devices.extend(at(path).map_err(wrong)?);
    }
    Ok(devices)
}

fn at(path: &Path) -> io::Result<Vec<Device>> {
    let path = path.canonicalize()?;
    // One that lies elsewhere is known by its last name.
    let above = path.parent().filter(|_| !path.starts_with("/dev")).unwrap_or(Path::new("/dev"));
    let paths = match path.is_dir() {
        true => fs::read_dir(&path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?,
        false => vec![path.clone()],
    };
    let device = |path: PathBuf| {
        let file = fs::symlink_metadata(&path).ok()?;
        let is_device = file.file_type().is_char_device() || file.file_type().is_block_device();
        let (name, owner) = (path.strip_prefix(above).ok()?.to_owned(), (file.uid(), file.gid()));
        is_device.then_some(Device { name, mode: file.mode(), number: file.rdev(), owner })
    };
    let devices: Vec<Device> = paths.into_iter().filter_map(device).collect();
    if devices.is_empty() {
        return Err(io::Error::other("neither a device nor a directory of some"));
    }
    Ok(devices)
}
