//! `dunix node --store`: this machine waits for its [`Turn`] to be the first node.

use super::{host, signal_status, tell_manager};
use dunix_lab::{Holder, LabError, Turn};
use dunix_linux::signal::{take_signal, termination_signals};
use sd_notify::NotifyState;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How often the store is asked.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Returns the whole path of a store.
pub(super) fn find_store(given: &Path) -> Result<String, LabError> {
    let refused = |why: String| LabError::Config(format!("--store {}: {why}", given.display()));
    let path = given.canonicalize().map_err(|error| refused(format!("{error}; is it mounted?")))?;
    path.into_os_string().into_string().map_err(|_| refused("its path is not UTF-8".to_owned()))
}

/// Stands by until this machine has the turn. Returns the exit status if a signal ends that.
pub(super) fn await_turn(turn: &Arc<Turn>, node: &str) -> Result<Option<u8>, LabError> {
    let signals = termination_signals().map_err(|error| host("block signals", error.into()))?;
    let (asker, (answers, heard)) = (Arc::clone(turn), mpsc::sync_channel(0));
    // A store may take minutes to answer, and signals must not wait for that.
    let ask = move || {
        loop {
            let answer = asker.try_take();
            let is_last = !matches!(answer, Ok(Holder::Other(_)));
            if answers.send(answer).is_err() || is_last {
                return;
            }
            std::thread::sleep(ASK_EVERY);
        }
    };
    std::thread::Builder::new().spawn(ask).map_err(|error| host("start a thread", error))?;
    let mut known = String::new();
    loop {
        if let Ok(Some(signal)) = take_signal(signals.as_fd()) {
            return Ok(Some(signal_status(signal).shell_code()));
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
    Ok(None)
}
