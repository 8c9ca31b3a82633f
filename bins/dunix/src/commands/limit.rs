//! `dunix limit`: how many processes users may have.

use super::{
    Failure,
    table::{self, Align, Table},
};
use crate::{
    admin::{client, discovery::Fabric},
    cli::LimitArgs,
};
use dunix_admin_api::{LimitInfo, LimitRequest};

/// Sets a limit, or lists all.
pub async fn run(fabric: &Fabric, args: &LimitArgs) -> Result<(), Failure> {
    if let Some(processes) = args.processes {
        let request = LimitRequest::Set { user: args.user.clone(), processes: processes.0 };
        client::limits(fabric, request).await?;
        return Ok(());
    }
    table::show(&args.list, || async {
        table::text(&args.list, &client::limits(fabric, LimitRequest::List).await?, lay_out)
    })
    .await
}

fn lay_out(limits: &[LimitInfo]) -> Table {
    let columns = [("USER", Align::Left), ("PROCESSES", Align::Right), ("LIMIT", Align::Right)];
    let mut table = Table::new(&columns);
    for LimitInfo { uid, user, processes, limit } in limits {
        let user = whose(*uid, user.as_deref());
        table.push(vec![user, processes.to_string(), limit.to_string()]);
    }
    table
}

/// A user by name or number, or all.
pub(super) fn whose(uid: Option<u32>, name: Option<&str>) -> String {
    let number = uid.map_or_else(|| "(all)".to_owned(), |uid| uid.to_string());
    name.map_or(number, table::printable)
}
