//! `dunix quota`: how much room the files of users may take.

use super::{
    Failure, limit,
    table::{self, Align, Table},
};
use crate::{
    admin::{client, discovery::Fabric},
    cli::QuotaArgs,
};
use dunix_admin_api::{QuotaInfo, QuotaRequest};

/// Sets a quota, or lists all.
pub async fn run(fabric: &Fabric, args: &QuotaArgs) -> Result<(), Failure> {
    if args.size.or(args.files).is_some() {
        let (volume, user) = (args.volume.clone(), args.user.clone());
        let request = QuotaRequest::Set { volume, user, bytes: args.size, files: args.files };
        client::quotas(fabric, request).await?;
        return Ok(());
    }
    table::show(&args.list, || async {
        table::text(&args.list, &client::quotas(fabric, QuotaRequest::List).await?, lay_out)
    })
    .await
}

fn lay_out(quotas: &[QuotaInfo]) -> Table {
    let mut table = Table::new(&[
        ("VOLUME", Align::Left),
        ("USER", Align::Left),
        ("SIZE", Align::Right),
        ("LIMIT", Align::Right),
        ("FILES", Align::Right),
        ("LIMIT", Align::Right),
    ]);
    for quota in quotas {
        table.push(vec![
            quota.volume.as_deref().unwrap_or("(tree)").to_owned(),
            limit::whose(quota.uid, quota.user.as_deref()),
            quota.bytes.map_or("counting".into(), table::bytes),
            quota.bytes_max.map_or("-".into(), table::bytes),
            quota.files.map_or("counting".into(), |count| count.to_string()),
            quota.files_max.map_or("-".into(), |count| count.to_string()),
        ]);
    }
    table
}
