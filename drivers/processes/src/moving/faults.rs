//! Fault points of the hand-over, for tests: with `DUNIX_FAULT=commit.after` in its environment a daemon ends there as by SIGKILL.
//!
//! Each input of the hand-over's machine is a point, twice: `before` the machine has it, and `after` its decision holds here
//! and nobody else has been told. Names are those of [`Input`] and of the words between nodes. With `:pause` behind the
//! point the daemon says that it is there and stands still for a while, in which a test may cut its cable.

use dunix_migration::Input;
use dunix_wire::processes::MoveMessage;
use std::sync::OnceLock;
use std::time::Duration;

const VARIABLE: &str = "DUNIX_FAULT";
/// Longer than it takes until others take a silent node for dead.
const PAUSE: Duration = Duration::from_secs(15);

/// What an input is called.
pub(super) fn name_of(input: &Input) -> &'static str {
    match input {
        Input::Packed { .. } => "packed",
        Input::NotPacked { .. } => "not-packed",
        Input::HostEnded { .. } => "host-ended",
        Input::Offered { .. } => "offered",
        Input::Ready { .. } => "ready",
        Input::Failed { .. } => "failed",
        Input::Adopted { .. } => "adopted",
        Input::CannotAdopt { .. } => "cannot-adopt",
        Input::Whole { .. } => "whole",
        Input::NodeDown { .. } => "node-down",
        Input::Cancel { .. } | Input::Tick => "tick",
        Input::Message { message, .. } => match message {
            MoveMessage::Prepare(_) => "prepare",
            MoveMessage::Prepared { .. } => "prepared",
            MoveMessage::Refused { .. } => "refused",
            MoveMessage::Committed { .. } => "committed",
            MoveMessage::Complete { .. } => "complete",
            MoveMessage::Commit { .. } => "commit",
            MoveMessage::Closed { .. } => "closed",
            MoveMessage::DonorLost { .. } => "donor-lost",
        },
    }
}

/// Has the fault, if this is its point.
pub(super) fn reach(name: &str, when: &str) {
    static WANTED: OnceLock<Option<String>> = OnceLock::new();
    let Some(wanted) = WANTED.get_or_init(|| std::env::var(VARIABLE).ok()) else { return };
    let (point, is_paused) = match wanted.strip_suffix(":pause") {
        Some(point) => (point, true),
        None => (wanted.as_str(), false),
    };
    if point.split_once('.') != Some((name, when)) {
        return;
    }
    if is_paused {
        eprintln!("dunix: {VARIABLE}: at {point}");
        std::thread::sleep(PAUSE);
    } else {
        crate::launch::kill(std::process::id());
    }
}
