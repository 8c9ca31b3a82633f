//! Quotas as the admin socket shows them: volumes and users have names.

use super::{users::Users, volumes::explain};
use dunix_admin_api::{AdminError, ErrorKind, QuotaInfo, QuotaRequest};
use dunix_files::Volumes;
use dunix_mounts::Mounts;
use dunix_wire::{
    mounts::{Volume, VolumeRefusal},
    quotas::{Quota, QuotaChange, UNLIMITED},
};

/// Lists or changes quotas; only a list answers with any.
pub(super) async fn answer(
    mounts: &Mounts,
    volumes: &Volumes,
    users: &Users,
    request: QuotaRequest,
) -> Result<Vec<QuotaInfo>, AdminError> {
    let table = mounts.table().await.map_err(|error| explain(&error))?.volumes;
    let ask =
        |volume: Option<&Volume>, change| volumes.quotas(volume.map(|it| (it.id, it.node)), change);
    let QuotaRequest::Set { volume, user, bytes, files } = request else {
        let mut list = Vec::new();
        for volume in std::iter::once(None).chain(table.iter().map(Some)) {
            // One whose node is away has none to show.
            let quotas = ask(volume, None).await.unwrap_or_default();
            list.extend(quotas.into_iter().map(|quota| show(volume, quota, users)));
        }
        return Ok(list);
    };
    let find = |name: String| {
        let found = table.iter().find(|volume| volume.name == name);
        found.ok_or_else(|| explain(&VolumeRefusal::NoVolume(name).into()))
    };
    let volume = volume.map(find).transpose()?;
    let user = user.map(|user| users.number_of(&user)).transpose()?;
    match ask(volume, Some(QuotaChange { user, bytes, files })).await {
        Ok(_) => Ok(Vec::new()),
        Err(error) if error.raw_os_error().is_some() => {
            let message = format!(
                "quotas are kept as an extended attribute of the volume's directory, which cannot be set: {error}"
            );
            Err(AdminError::new(ErrorKind::Invalid, message))
        }
        Err(error) => Err(AdminError::new(ErrorKind::NodeUnreachable, error.to_string())),
    }
}

fn show(volume: Option<&Volume>, Quota { user, limit, used }: Quota, users: &Users) -> QuotaInfo {
    let limited = |limit| (limit != UNLIMITED).then_some(limit);
    QuotaInfo {
        volume: volume.map(|volume| volume.name.clone()),
        uid: user,
        user: user.and_then(|uid| users.name_of(uid)),
        bytes: used.map(|used| used.bytes),
        files: used.map(|used| used.files),
        bytes_max: limited(limit.bytes),
        files_max: limited(limit.files),
    }
}
