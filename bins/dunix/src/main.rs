//! The `dunix` binary: parses the command line and dispatches.

use dunix::{cli, commands};
use dunix_linux::jitter;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: jitter::Allocator = jitter::Allocator;

fn main() -> ExitCode {
    abort_on_panic();
    if let Some(status) = dunix_lab::run_role() {
        return status;
    }
    match cli::parse() {
        Ok(cli) => commands::dispatch(cli),
        Err(error) => cli::refuse(&error),
    }
}

/// A node of which one thread has given up answers some and not others: its keeper is to end it instead.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}
