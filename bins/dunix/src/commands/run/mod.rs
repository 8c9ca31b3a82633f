//! `dunix run`: a program in the fabric with the caller's streams.
//!
//! ```text
//! request   command line, environment, directory, umask -> RunRequest
//! further   descriptors beyond the standard three that go along
//! inside    for programs of the fabric: no relay, the program takes the caller's place
//! relay     frames <-> streams and signals, until the exit
//! streams   the threads that read and write the caller's descriptors
//! restore   the same for a process out of an image
//! terminal  raw mode, restored on every way out
//! ```

mod further;
mod inside;
mod relay;
mod request;
mod restore;
mod streams;
mod terminal;

pub use restore::restore;

use super::{
    EXIT_DUNIX, EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, Failure, away, find_fabric, runtime,
    signals::end_as,
};
use crate::{
    admin::{
        client::{ClientError, Connection},
        discovery::Fabric,
    },
    cli::RunArgs,
};
use dunix_admin_api::{ErrorKind, ExitStatus, Request, RunRequest};
use further::Further;
use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::Path, process::ExitCode};

/// Runs the program; the exit status is as a shell's.
pub fn run(fabric: Option<&str>, args: &RunArgs) -> ExitCode {
    let status = find_fabric(fabric).and_then(|fabric| run_in(&fabric, args));
    match status {
        Ok(status) => end_as(status),
        Err(failure) => failure.report(),
    }
}

fn run_in(fabric: &Fabric, args: &RunArgs) -> Result<ExitStatus, Failure> {
    let with_terminal = terminal::is_wanted(args.pty);
    let mut request = request::build(args, with_terminal)
        .map_err(|message| Failure { message, status: EXIT_DUNIX })?;
    if fabric.is_ours() {
        return Err(inside::run(fabric, request, args.cwd.as_deref()));
    }
    let mut further = Further::named_by(args).map_err(|message| dunix_failed(&message))?;
    request.further = further.directions();
    let runtime = runtime().map_err(|error| dunix_failed(&error.to_string()))?;
    let outcome = runtime.block_on(async {
        // Signals are listened to first: none may fall between the request and the relay.
        let mut signals = relay::Signals::listen(with_terminal)?;
        let outcome = ask(fabric, request.clone(), &mut signals, &mut further).await;
        match outcome {
            Err(ClientError::Refused(error))
                if error.kind == ErrorKind::NoSuchDirectory && args.cwd.is_none() =>
            {
                say!("dunix: {}; running in {}", error.message, request::ELSEWHERE);
                tell_why_hidden(Path::new(OsStr::from_bytes(&request.cwd)));
                ask(fabric, request::elsewhere(request), &mut signals, &mut further).await
            }
            outcome => outcome,
        }
    });
    // The reader of standard input may be blocked for ever: it is left to the process's exit.
    runtime.shutdown_background();
    outcome.map_err(failure)
}

/// Says why the fabric lacks a directory that this machine has.
fn tell_why_hidden(directory: &Path) {
    const HOW_TO_SHOW: &str =
        "root shows it by a volume: dunix volume create NAME --path . --mount";
    if let Some(closed) = request::closed_part(directory) {
        let closed = closed.display();
        say!(
            "dunix: not all users may read {closed}, so the fabric does not see into it; {HOW_TO_SHOW}"
        );
    } else if directory.is_dir() {
        say!(
            "dunix: the fabric has the file systems that its first machine had when its node started; {HOW_TO_SHOW}"
        );
    }
}

async fn ask(
    fabric: &Fabric,
    request: RunRequest,
    signals: &mut relay::Signals,
    further: &mut Further,
) -> Result<ExitStatus, ClientError> {
    let with_terminal = request.terminal.is_some();
    let connection = Connection::open(fabric, Request::Run(Box::new(request))).await?;
    relay::relay(connection, signals, with_terminal, further, away::tell(fabric)).await
}

fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Refused(error) => {
            let status = match error.kind {
                ErrorKind::ProgramNotFound => EXIT_NOT_FOUND,
                ErrorKind::ProgramNotExecutable => EXIT_NOT_EXECUTABLE,
                _ => EXIT_DUNIX,
            };
            Failure { message: error.message, status }
        }
        ClientError::Connection(message) => dunix_failed(&message),
    }
}

fn dunix_failed(message: &str) -> Failure {
    Failure { message: message.to_owned(), status: EXIT_DUNIX }
}
