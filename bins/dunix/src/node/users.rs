//! The fabric's users by name, as its passwd(5) has them.

use super::{settings, volumes::among_guests};
use dunix_admin_api::{AdminError, ErrorKind};
use std::os::fd::OwnedFd;

pub(super) struct Users(Vec<(String, u32)>);

impl Users {
    /// Looks into the tree, by the guests' mount namespace. Without the file there are none.
    pub(super) async fn read(guests: &OwnedFd) -> Users {
        Users::of_file(guests, "/etc/passwd").await
    }

    /// The same of groups, whose lines begin alike (group(5)).
    pub(super) async fn read_groups(guests: &OwnedFd) -> Users {
        Users::of_file(guests, "/etc/group").await
    }

    async fn of_file(guests: &OwnedFd, path: &'static str) -> Users {
        let guests = guests.try_clone();
        let read = move || among_guests(&guests?, 0, || settings::read(path));
        let text = tokio::task::spawn_blocking(read).await.ok().and_then(Result::ok);
        let user = |line: &str| {
            let mut fields = line.split(':');
            Some((fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?))
        };
        Users(text.unwrap_or_default().lines().filter_map(user).collect())
    }

    pub(super) fn name_of(&self, uid: u32) -> Option<String> {
        self.0.iter().find(|(_, number)| *number == uid).map(|(name, _)| name.clone())
    }

    /// Of a name, or of a number in decimal.
    pub(super) fn number_of(&self, user: &str) -> Result<u32, AdminError> {
        let named = self.0.iter().find(|(name, _)| name == user).map(|(_, number)| *number);
        named.or_else(|| user.parse().ok()).ok_or_else(|| {
            let message = format!("no user {user} in the fabric's /etc/passwd");
            AdminError::new(ErrorKind::Invalid, message)
        })
    }
}
