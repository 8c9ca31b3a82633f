//! [Fault points](dunix_linux::fault) of the hand-over, such as `commit.after`.
//!
//! Each input of the hand-over's machine is a point, twice: `before` the machine has it, and `after` its decision holds here
//! and nobody else has been told. Names are those of [`Input`] and of the words between nodes.

use dunix_migration::Input;
use dunix_wire::processes::MoveMessage;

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
