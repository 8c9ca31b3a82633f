//! The calls that an authority has under way, and how it comes to have none.
//!
//! ```text
//!  Open ──► Closing ──no call is under way──► Shut
//!    ▲─────────┴───────────────────────────────┘
//! ```
//!
//! A call may wait for a recall, and that for any call of the recalled node, whose kernel has something locked. So a door that is closing admits
//! a node for which the authority has waited a while.

use dunix_ids::NodeId;
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Without this while, nodes that have each other recalled would keep the door open.
const OVERDUE_AFTER: Duration = Duration::from_millis(20);

#[derive(Clone, Default)]
pub(crate) struct Door(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    position: Position,
    calls: usize,
    /// For whom the authority waits, and since when.
    awaited: Vec<(NodeId, Instant)>,
}

#[derive(Default)]
enum Position {
    #[default]
    Open,
    Closing,
    Shut,
}

/// A call is under way until this is dropped.
pub(crate) struct Admitted(Door);

/// The authority waits for a node until this is dropped.
pub(crate) struct Awaited(Door, (NodeId, Instant));

impl Door {
    pub(crate) fn try_admit(&self, from: NodeId) -> Option<Admitted> {
        let mut state = self.state();
        let is_overdue =
            |(node, since): &(NodeId, Instant)| *node == from && since.elapsed() >= OVERDUE_AFTER;
        match state.position {
            Position::Open => {}
            Position::Closing if state.awaited.iter().any(is_overdue) => {}
            Position::Closing | Position::Shut => return None,
        }
        state.calls += 1;
        Some(Admitted(self.clone()))
    }

    pub(crate) fn awaiting(&self, node: NodeId, since: Instant) -> Awaited {
        self.state().awaited.push((node, since));
        Awaited(self.clone(), (node, since))
    }

    /// Returns whether it is shut; else it is closing.
    pub(crate) fn try_shut(&self) -> bool {
        let mut state = self.state();
        let is_idle = state.calls == 0;
        state.position = if is_idle { Position::Shut } else { Position::Closing };
        is_idle
    }

    pub(crate) fn open(&self) {
        self.state().position = Position::Open;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.state().calls -= 1;
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.0.state().awaited.extract_if(.., |wait| *wait == self.1).next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closing_door_admits_only_who_is_waited_for() {
        let (door, writer, reader) = (Door::default(), NodeId(1), NodeId(2));
        let write = door.try_admit(writer);
        assert!(!door.try_shut() && door.try_admit(reader).is_none());
        let _recall = door.awaiting(reader, Instant::now() - OVERDUE_AFTER);
        assert!(door.try_admit(reader).is_some() && door.try_admit(writer).is_none());
        drop(write);
        assert!(door.try_shut() && door.try_admit(reader).is_none());
        door.open();
        assert!(door.try_admit(writer).is_some());
    }
}
