//! `dunix node --store`: this machine waits for its [`Turn`] to be the first node.
//!
//! A store may take minutes to answer. So one thread asks for the turn, another listens to its holder's pulse, and the main one heeds signals.

use super::{fence::Fence, host, signal_status, tell_manager};
use dunix_lab::{Holder, LabError, NodeConfig, Turn};
use dunix_linux::signal::{take_signal, termination_signals};
use dunix_membership::{Finding, Vigil};
use sd_notify::NotifyState;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

/// How long a machine that yields leaves the turn to others: several of their looks.
const YIELD_FOR: Duration = Duration::from_secs(2);
/// How long a holder is silent until the store is [pressed](Turn::press). A fence comes first: CephFS ends that wait up to 5 s after an eviction.
const PRESS_AFTER: Duration = Duration::from_secs(15);

/// Returns the whole path of a store.
pub(super) fn find_store(given: &Path) -> Result<String, LabError> {
    let refused = |why: String| LabError::Config(format!("--store {}: {why}", given.display()));
    let path = given.canonicalize().map_err(|error| refused(format!("{error}; is it mounted?")))?;
    path.into_os_string().into_string().map_err(|_| refused("its path is not UTF-8".to_owned()))
}

/// One of the machines that take turns.
pub(super) struct Standby {
    node: String,
    turn: Arc<Turn>,
    fence: Option<Fence>,
}

/// What the store has said.
enum Heard {
    Holder(Result<Holder, LabError>),
    Pulse(Finding),
}

impl Standby {
    pub(super) fn new(
        node: &NodeConfig,
        store: &str,
        fence: Option<&Path>,
    ) -> Result<Standby, LabError> {
        let fence = fence.map(|program| Fence::new(program, &node.machine)).transpose()?;
        Ok(Standby { node: node.name.clone(), turn: Arc::new(Turn::open(node, store)?), fence })
    }

    /// Stands by until this machine has the turn, or a signal ends that with an exit status. If it `yields`, others have the first try.
    pub(super) fn await_turn(&mut self, yields: bool) -> Result<ControlFlow<u8>, LabError> {
        // Before there are threads, which would take them.
        let signals = termination_signals().map_err(|error| host("block signals", error.into()))?;
        let ((tell, heard), presses) = (mpsc::sync_channel(0), Arc::new(AtomicBool::new(false)));
        let (turn, presser, teller) = (self.turn.clone(), presses.clone(), tell.clone());
        spawn(move || ask(&turn, yields, &presser, &teller))?;
        let pulse = self.turn.listener();
        spawn(move || listen(pulse, &tell))?;
        let flow = self.heed(signals.as_fd(), &heard, &presses);
        self.fence.iter_mut().for_each(Fence::call_off);
        flow
    }

    fn heed(
        &mut self,
        signals: BorrowedFd<'_>,
        heard: &mpsc::Receiver<Heard>,
        presses: &AtomicBool,
    ) -> Result<ControlFlow<u8>, LabError> {
        let (node, mut known, mut alive_at) = (&self.node, String::new(), Instant::now());
        loop {
            if let Ok(Some(signal)) = take_signal(signals) {
                return Ok(ControlFlow::Break(signal_status(signal).shell_code()));
            }
            self.fence.iter_mut().for_each(Fence::tend);
            match heard.recv_timeout(Vigil::INTERVAL) {
                Ok(Heard::Holder(holder)) => match holder? {
                    Holder::ThisMachine => break,
                    Holder::Other(machine) if !machine.is_empty() && machine != known => {
                        let status = format!("{machine} is {node}; this machine stands by");
                        say!("{status}");
                        tell_manager(&[NotifyState::Ready, NotifyState::Status(&status)]);
                        known = machine;
                    }
                    Holder::Other(_) => {}
                },
                Ok(Heard::Pulse(finding)) => {
                    if finding == Finding::Alive {
                        alive_at = Instant::now();
                    }
                    presses.store(alive_at.elapsed() > PRESS_AFTER, Ordering::Relaxed);
                    self.fence.iter_mut().for_each(|fence| fence.handle(finding, &known));
                }
                Err(_) => {}
            }
        }
        if !known.is_empty() {
            say!("{known} is {node} no more; this machine takes its place ...");
        }
        Ok(ControlFlow::Continue(()))
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), LabError> {
    thread::Builder::new().spawn(work).map(drop).map_err(|error| host("start a thread", error))
}

fn ask(turn: &Turn, yields: bool, presses: &AtomicBool, tell: &SyncSender<Heard>) {
    if yields {
        turn.release();
        thread::sleep(YIELD_FOR);
    }
    loop {
        let answer = turn.try_take();
        let is_last = !matches!(answer, Ok(Holder::Other(_)));
        if tell.send(Heard::Holder(answer)).is_err() || is_last {
            return;
        }
        thread::sleep(Vigil::INTERVAL);
        if presses.load(Ordering::Relaxed) {
            turn.press();
        }
    }
}

fn listen(mut pulse: impl FnMut() -> Option<u64>, tell: &SyncSender<Heard>) {
    let (mut vigil, began) = (Vigil::default(), Instant::now());
    loop {
        let pulse = pulse();
        if tell.send(Heard::Pulse(vigil.handle_look(began.elapsed(), pulse))).is_err() {
            return;
        }
        thread::sleep(Vigil::INTERVAL);
    }
}
