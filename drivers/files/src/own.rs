//! A mount that no other node has.

use crate::{Backing, Files, loopback::Loopback};
use dunix_ids::{NodeId, VolumeId};
use std::{io, path::Path};

/// Mounts files in the caller's namespace, without set-id effect and devices, and serves them for as long as this process lives. Must be called
/// within a tokio runtime that goes on; blocks.
///
/// # Errors
/// Those of the host or the server.
pub fn mount_alone(backing: Backing, path: &Path, source: &str) -> io::Result<()> {
    let (me, volume) = (NodeId(1), VolumeId(1));
    let files = Files::with_backing(Loopback::default().link(me), (volume, me), me, Some(backing))?;
    files.mount(dunix_fuse::mount_at(path, source)?).map(drop)
}
