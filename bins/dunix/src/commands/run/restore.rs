//! `dunix restore`: a process out of an image, with the caller's standard streams.

use super::{dunix_failed, failure, further::Further, relay, streams, terminal};
use crate::{
    admin::{
        client::{self, ClientError, Connection},
        discovery::Fabric,
    },
    cli::RestoreArgs,
    commands::{
        Failure, away,
        checkpoint::is_stream,
        find_fabric, runtime,
        signals::{end_as, killed_by},
    },
};
use dunix_admin_api::{ClientFrame, DATA_BYTES_MAX, ExitStatus, Request, RestoreRequest};
use rustix::process::{getegid, geteuid};
use serde_bytes::ByteBuf;
use std::{os::fd::AsFd, process::ExitCode};
use tokio::{fs::File, io::AsyncReadExt};

/// Restores the process; the exit status is as a shell's.
pub fn restore(fabric: Option<&str>, args: &RestoreArgs) -> ExitCode {
    match find_fabric(fabric).and_then(|fabric| restore_in(&fabric, args)) {
        Ok(status) => end_as(status),
        Err(failure) => failure.report(),
    }
}

fn restore_in(fabric: &Fabric, args: &RestoreArgs) -> Result<ExitStatus, Failure> {
    let named = |message: String| dunix_failed(&format!("{}: {message}", args.file.display()));
    let image = if is_stream(&args.file) {
        std::io::stdin().as_fd().try_clone_to_owned().map(Into::into)
    } else {
        std::fs::File::open(&args.file)
    };
    let image = image.map_err(|error| named(error.to_string()))?;
    if image.metadata().is_ok_and(|image| image.is_dir()) {
        return Err(named("a directory is no image".to_owned()));
    }
    let with_terminal = terminal::is_wanted(args.pty);
    let groups = rustix::process::getgroups().map_err(|error| dunix_failed(&error.to_string()))?;
    let wanted = with_terminal.then(terminal::request);
    let request = RestoreRequest {
        node: args.node.clone(),
        terminal: wanted,
        has_one_output: streams::has_one_output(with_terminal),
        is_job: with_terminal && terminal::is_job(),
        uid: geteuid().as_raw(),
        gid: getegid().as_raw(),
        groups: groups.iter().map(|group| group.as_raw()).collect(),
    };
    let runtime = runtime().map_err(|error| dunix_failed(&error.to_string()))?;
    let outcome = runtime.block_on(async {
        let mut signals = relay::Signals::listen(with_terminal)?;
        let mut connection = Connection::open(fabric, Request::Restore(request)).await?;
        tokio::select! {
            sent = send(&mut connection, File::from_std(image)) => sent?,
            Some(signal) = signals.next_fatal() => return Ok(killed_by(signal)),
        }
        if wanted.is_some_and(|wanted| wanted.size != terminal::size()) {
            // A broken connection shows at the reading side.
            let _ =
                client::send(&mut connection.output, &ClientFrame::Resize(terminal::size())).await;
        }
        let further = &mut Further::default();
        relay::relay(connection, &mut signals, with_terminal, further, away::tell(fabric)).await
    });
    // The readers of the image and of standard input may be blocked for ever: they are left to the process's exit.
    runtime.shutdown_background();
    outcome.map_err(|error| match error {
        ClientError::Refused(error) => named(error.message),
        error => failure(error),
    })
}

/// Sends the image, unless the node says before its end that it does not want it.
async fn send(connection: &mut Connection, mut image: File) -> Result<(), ClientError> {
    let mut buffer = vec![0; DATA_BYTES_MAX];
    loop {
        let frame = match image.read(&mut buffer).await? {
            0 => ClientFrame::ImageEnd,
            length => ClientFrame::Image(ByteBuf::from(buffer.get(..length).unwrap_or_default())),
        };
        let Connection { input, output } = connection;
        tokio::select! {
            sent = client::send(output, &frame) => sent?,
            answer = client::next_of(input) => {
                answer?;
                return Err(client::unexpected());
            }
        }
        if frame == ClientFrame::ImageEnd {
            return Ok(());
        }
    }
}
