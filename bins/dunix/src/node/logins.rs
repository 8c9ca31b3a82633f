//! The record of who is logged in (utmp(5)), which an init makes when its machine starts: login(1) and sshd(8) only write to one that is there.

use super::{settings, users::Users, volumes::among_guests_as};
use std::{
    fs::Permissions,
    io,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
};

const FILE: &str = "/run/utmp";
/// Of the programs that write to it for users, such as those of terminal multiplexers.
const GROUP: &str = "utmp";

/// Makes an empty one, in the place of what the machine has. `guests`: their namespace of mounts, where their root has this id.
///
/// # Errors
/// The tree cannot be written.
pub(super) async fn begin(guests: &OwnedFd, root: u32) -> io::Result<()> {
    let group = Users::read_groups(guests).await.number_of(GROUP).unwrap_or(0);
    let (guests, owner) = (guests.try_clone()?, (root, root.saturating_add(group)));
    let make = || settings::replace(FILE)?.set_permissions(Permissions::from_mode(0o664));
    tokio::task::spawn_blocking(move || among_guests_as(&guests, owner, make)).await?
}
