//! The fabric's own shadow(5), gshadow(5) and sudoers(5), in the place of the machine's, which it may not read. Without them no user could be added.

use super::{settings, users::Users, volumes::among_guests_as};
use std::{
    fs::Permissions,
    io::{self, Write},
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
};

/// Of the programs that check passwords.
const GROUP: &str = "shadow";
const SUDOERS: &str = "\
Defaults env_reset, use_pty, secure_path=\"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\"
root, %sudo, %wheel ALL=(ALL:ALL) ALL
";

/// Makes those that the fabric has not yet; nobody has a password in them. `guests`: their namespace of mounts, where their root has this id.
///
/// # Errors
/// The tree cannot be written.
pub(super) async fn provide(guests: &OwnedFd, root: u32) -> io::Result<()> {
    let group = root.saturating_add(Users::read_groups(guests).await.number_of(GROUP).unwrap_or(0));
    let guests = guests.try_clone()?;
    let make = move || {
        among_guests_as(&guests, (root, group), || {
            supply("/etc/shadow", 0o640, &locked("/etc/passwd", |_| "::::::".to_owned())?)?;
            supply("/etc/gshadow", 0o640, &locked("/etc/group", |members| format!(":{members}"))?)
        })?;
        among_guests_as(&guests, (root, root), || supply("/etc/sudoers", 0o440, SUDOERS))
    };
    tokio::task::spawn_blocking(make).await?
}

/// A line for each of a list's: its name, no password, and what `rest` makes of its last field.
fn locked(list: &str, rest: impl Fn(&str) -> String) -> io::Result<String> {
    let line = |line: &str| {
        Some(format!("{}:*:{}\n", line.split_once(':')?.0, rest(line.rsplit_once(':')?.1)))
    };
    Ok(settings::read(list)?.lines().filter_map(line).collect())
}

fn supply(path: &str, mode: u32, text: &str) -> io::Result<()> {
    // The machine's shows as root's to read, and cannot be.
    let is_readable =
        std::fs::symlink_metadata(path).is_ok_and(|it| it.permissions().mode() & 0o400 != 0);
    if !is_readable
        || !settings::read(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    {
        return Ok(());
    }
    let mut file = settings::replace(path)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())
}
