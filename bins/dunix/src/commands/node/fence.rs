//! `dunix node --fence`: the administrator's program that shuts a silent machine out of the store.
//!
//! Nothing rests on what it says: only the file system gives the turn.

use dunix_lab::LabError;
use dunix_linux::child::tie;
use dunix_membership::Finding;
use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const ENDS_WITHIN: Duration = Duration::from_secs(30);
/// From the end of one run to the next.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Fence {
    program: PathBuf,
    /// The name of this machine.
    own: String,
    running: Option<Child>,
    /// When that is killed, or the next may begin.
    due: Instant,
}

impl Fence {
    /// Fails now for a program that could not be run when it is needed.
    pub(super) fn new(program: &Path, own: &str) -> Result<Fence, LabError> {
        let find = || {
            access(program, Access::EXEC_OK)?;
            program.is_file().ok_or(std::io::ErrorKind::IsADirectory)?;
            std::path::absolute(program)
        };
        let program = find().map_err(|error| {
            LabError::Config(format!(
                "--fence {}: {error}; name a program by its path",
                program.display()
            ))
        })?;
        Ok(Fence { program, own: own.to_owned(), running: None, due: Instant::now() })
    }

    /// The pulse of a machine was just looked at; its name is empty if it is not known.
    pub(super) fn handle(&mut self, finding: Finding, machine: &str) {
        match finding {
            Finding::Alive => self.call_off(),
            Finding::Still
                if self.running.is_none() && self.due <= Instant::now() && !machine.is_empty() =>
            {
                self.begin(machine);
            }
            // It may be ending by the program's work.
            Finding::Still | Finding::Absent => {}
        }
    }

    fn begin(&mut self, machine: &str) {
        let program = self.program.display();
        self.due = Instant::now() + ENDS_WITHIN;
        if machine == self.own {
            return say!(
                "{machine} gives no sign of life; {program} is not run, for this machine has that name, too"
            );
        }
        say!("{machine} gives no sign of life; {program} is to shut it out ...");
        match tie(Command::new(&self.program).arg(machine).stdin(Stdio::null())).spawn() {
            Ok(child) => self.running = Some(child),
            Err(error) => say!("dunix: {program}: {error}"),
        }
    }

    /// Notes the end of the program, or sees to it when its time is up.
    pub(super) fn tend(&mut self) {
        let Some(child) = &mut self.running else { return };
        if let Ok(Some(status)) = child.try_wait() {
            if !status.success() {
                say!("dunix: {} has failed ({status})", self.program.display());
            }
            (self.running, self.due) = (None, Instant::now() + AGAIN_AFTER);
        } else if self.due <= Instant::now() {
            let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
        }
    }

    /// Ends the program, and what it has started.
    pub(super) fn call_off(&mut self) {
        if let Some(mut child) = self.running.take() {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            let _ = child.wait();
        }
        self.due = Instant::now();
    }
}
