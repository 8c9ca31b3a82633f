//! A volume that is a copy-on-write view of a directory, as the tree is of the host's root.
//!
//! Refuses: what needs each node to have one mount for life. No node gets a directory to itself, and changes are not known by their numbers.

use super::{Authority, Durability, Earlier, VolumeConfig};
use crate::{host::io_error, lower::LowerConfig};
use dunix_ids::VolumeId;
use std::{
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::PathBuf,
};

/// What a view is made of.
#[derive(Debug)]
pub struct View {
    /// The directory that is shown and never changed.
    pub lower: OwnedFd,
    /// A directory for the changes of this volume alone.
    pub upper: OwnedFd,
    /// Whether the volume outlives this process, and comes back from `upper`. Else what that holds from before is lost.
    pub lasts: bool,
    /// What of the lower is shown.
    pub shown: LowerConfig,
}

impl View {
    pub(super) fn open(self, volume: VolumeId) -> io::Result<Authority> {
        let View { lower, upper, lasts, shown } = self;
        let config = VolumeConfig {
            lower: path_of(&lower),
            upper: path_of(&upper),
            durability: if lasts { Durability::OnSync } else { Durability::Never },
            earlier: Earlier::Over,
            shown,
        };
        let mut authority = Authority::of_volume(volume, config)?;
        // A directory that is closed to this daemon is refused now, not at each use.
        authority.lower.stat(b"").map_err(io_error)?;
        authority.directories.extend([lower, upper]);
        Ok(authority)
    }
}

/// Returns a path that leads to a directory as long as it is open, also if it is mounted nowhere.
#[must_use]
pub fn path_of(directory: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}
