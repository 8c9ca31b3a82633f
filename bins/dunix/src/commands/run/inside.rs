//! `dunix run` of a program of the fabric: it goes where the other one is to run, and becomes that.

use super::{Failure, dunix_failed, failure};
use crate::admin::{
    client::{self, ClientError},
    discovery::Fabric,
};
use dunix_admin_api::{AdminError, ErrorKind, MoveOutcome, MoveRequest, Placement, RunRequest};
use dunix_ids::{Company, Pid};
use std::{
    ffi::OsStr,
    os::unix::{ffi::OsStrExt, process::CommandExt},
    path::Path,
    process::Command,
};

/// Returns only if the program does not start. `cwd`: where it is to work, if not where this process does.
pub(super) fn run(fabric: &Fabric, request: RunRequest, cwd: Option<&Path>) -> Failure {
    if let Some(cwd) = cwd
        && let Err(error) = std::env::set_current_dir(cwd)
    {
        return dunix_failed(&format!("the working directory {}: {error}", cwd.display()));
    }
    if let Err(failure) = go(fabric, &request.placement) {
        return failure;
    }
    let text = OsStr::from_bytes;
    let Some((program, arguments)) = request.argv.split_first() else {
        return dunix_failed("no program is named");
    };
    let mut variables = request.environment();
    if matches!(request.placement, Placement::Node(_) | Placement::Near(_))
        && std::env::var_os("DUNIX_PLACE").is_some_and(|wish| wish == "spread")
    {
        // It would send the program on. Its children inherit this process's wish without it.
        variables.retain(|entry| entry.as_slice() != b"DUNIX_PLACE=spread");
    }
    let variables = variables.iter().filter_map(|entry| {
        let at = entry.iter().position(|byte| *byte == b'=')?;
        Some((text(&entry[..at]), text(&entry[at + 1..])))
    });
    let mut command = Command::new(text(program));
    command.args(arguments.iter().map(|argument| text(argument)));
    command.env_clear().envs(variables);
    Failure::of_exec(text(program), &command.exec())
}

/// Has this process moved to a certain node, if one is wished for.
fn go(fabric: &Fabric, placement: &Placement) -> Result<(), Failure> {
    let runtime = super::runtime().map_err(|error| dunix_failed(&error.to_string()))?;
    let moved = runtime.block_on(async {
        let node = match placement {
            Placement::Node(node) => node.clone(),
            Placement::Near(near) => {
                let all = client::processes(fabric).await?;
                let Some(found) = all.iter().find(|process| process.pid == *near) else {
                    let message = format!("no process {near}");
                    return Err(ClientError::Refused(AdminError::new(
                        ErrorKind::NoSuchProcess,
                        message,
                    )));
                };
                found.node.member().to_string()
            }
            _ => return Ok(None),
        };
        let pid = Pid::new(std::process::id()).unwrap_or(Pid::INIT);
        let company = Company::Few;
        let request = MoveRequest { pid, node, safe: true, wait: true, pins: true, company };
        client::move_process(fabric, request).await.map(Some)
    });
    match moved.map_err(failure)? {
        Some(MoveOutcome::Refused(refused)) if refused.reason != "already-there" => {
            Err(dunix_failed(&refused.message))
        }
        _ => Ok(()),
    }
}
