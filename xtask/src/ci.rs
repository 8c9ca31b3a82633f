//! `cargo xtask ci`: everything that a change must pass.
//!
//! Tests wait for much of their time. The lints get what they leave of the processors.

use crate::{
    interrupt, layers, test,
    workspace::{cargo, prepare_for_cargo},
};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use std::process::{Child, Command};

/// Runs every check; the first that fails ends it.
pub(crate) fn run() -> Result<()> {
    eprintln!("format ...");
    interrupt::run(&mut cargo(&["fmt", "--all", "--check"]))?;
    eprintln!("layers ...");
    layers::run()?;
    // Apart, for it cannot unwind.
    eprintln!("lints of the shim ...");
    interrupt::run(&mut clippy(&["--package=dunix-shim"]))?;
    // In release, the libraries' macros and scripts are those that were built for the tests.
    let rest = clippy(&["--workspace", "--exclude=dunix-shim", "--all-targets", "--release"]);
    let mut lints = None;
    test::run_beside(false, || lints = Some(Background::start(&rest)))?;
    lints.context("no test has run")?.and_then(Background::finish).context("lints")
}

fn clippy(packages: &[&str]) -> Command {
    let mut command = cargo(&["clippy", "--quiet"]);
    command.args(packages).args(["--", "-D", "warnings"]);
    command
}

/// A command with the lowest priority. When this is dropped it is killed, with all that it has started.
struct Background(Child);

impl Background {
    /// Labs are control groups. Against those the nice value of a session counts, if the kernel has such (sched(7), "autogroup").
    const YIELD: &str =
        r#"[ -w /proc/self/autogroup ] && echo 19 >/proc/self/autogroup; exec nice -n 19 "$@""#;

    fn start(command: &Command) -> Result<Background> {
        let mut session = Command::new("setsid");
        session.args(["sh", "-c", Self::YIELD, "sh"]);
        session.arg(command.get_program()).args(command.get_args());
        Ok(Background(prepare_for_cargo(&mut session).spawn().context("setsid")?))
    }

    /// Waits for its end; fails unless it succeeds.
    fn finish(mut self) -> Result<()> {
        loop {
            if let Some(status) = self.0.try_wait().context("wait")? {
                ensure!(status.success(), "{status} (the reason is above, among the tests' lines)");
                return Ok(());
            }
            interrupt::sleep(interrupt::POLL_PAUSE)?;
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            // It may have ended meanwhile, or have no group of its own yet.
            let _ = self.0.kill();
            let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
            let _ = self.0.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(script: &str) -> Result<()> {
        Background::start(Command::new("sh").args(["-c", script]))?.finish()
    }

    #[test]
    fn the_background_yields_and_its_failure_counts() {
        assert!(outcome("[ $(nice) = 19 ]").is_ok());
        assert!(outcome("exit 1").is_err());
    }
}
