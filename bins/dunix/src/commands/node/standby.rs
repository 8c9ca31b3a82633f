//! `dunix node --store`: this machine waits for its [`Turn`] to be the first node.

use super::{host, signal_status, tell_manager};
use dunix_lab::{Holder, LabError, Turn};
use dunix_linux::signal::{take_signal, termination_signals};
use sd_notify::NotifyState;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// How often the store is asked.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Returns the whole path of a store.
pub(super) fn find_store(given: &Path) -> Result<String, LabError> {
    let refused = |why: String| LabError::Config(format!("--store {}: {why}", given.display()));
    let path = given.canonicalize().map_err(|error| refused(format!("{error}; is it mounted?")))?;
    path.into_os_string().into_string().map_err(|_| refused("its path is not UTF-8".to_owned()))
}

/// Stands by until this machine has the turn, or a signal ends that with an exit status.
pub(super) fn await_turn(mut turn: Turn, node: &str) -> Result<ControlFlow<u8, Turn>, LabError> {
    let signals = termination_signals().map_err(|error| host("block signals", error.into()))?;
    let (answers, heard) = mpsc::sync_channel(0);
    // A store may take minutes to answer, and signals must not wait for that.
    let ask = move || {
        loop {
            let answer = turn.try_take();
            let is_last = !matches!(answer, Ok(Holder::Other(_)));
            if answers.send(answer).is_err() || is_last {
                return turn;
            }
            std::thread::sleep(ASK_EVERY);
        }
    };
    let asker = std::thread::Builder::new().spawn(ask);
    let asker = asker.map_err(|error| host("start a thread", error))?;
    let mut known = String::new();
    loop {
        if let Ok(Some(signal)) = take_signal(signals.as_fd()) {
            return Ok(ControlFlow::Break(signal_status(signal).shell_code()));
        }
        match heard.recv_timeout(ASK_EVERY).ok().transpose()? {
            Some(Holder::ThisMachine) => break,
            Some(Holder::Other(machine)) if !machine.is_empty() && machine != known => {
                let status = format!("{machine} is {node}; this machine stands by");
                say!("{status}");
                tell_manager(&[NotifyState::Ready, NotifyState::Status(&status)]);
                known = machine;
            }
            _ => {}
        }
    }
    if !known.is_empty() {
        say!("{known} is {node} no more; this machine takes its place ...");
    }
    Ok(ControlFlow::Continue(asker.join().expect("a panic ends the process")))
}
