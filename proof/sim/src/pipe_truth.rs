//! The outside checker of pipes: it knows what writers put in and readers got out, and nothing of offsets, credit or links.

use std::collections::VecDeque;

/// Names a pipe, for all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PipeId(usize);

/// How the bytes of a pipe end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Finished,
    Aborted,
    /// With the link.
    Broken,
}

/// What readers and writers saw in a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Piped {
    pub pipes: u64,
    pub bytes_read: u64,
    /// Times that a writer was ahead by a whole window.
    pub filled: u64,
    /// Readers that met the end of file.
    pub finished: u64,
    /// Readers whose writer broke off.
    pub aborted: u64,
    /// Readers whose link went down.
    pub broken: u64,
    /// Writers whose reader left.
    pub stopped: u64,
}

struct Pipe {
    window: u64,
    /// Written and not read.
    unread: VecDeque<u8>,
    /// How the writer left.
    outcome: Option<Outcome>,
    has_reader: bool,
}

#[derive(Default)]
pub(crate) struct PipeTruths {
    pipes: Vec<Pipe>,
    pub(crate) seen: Piped,
}

impl PipeTruths {
    pub(crate) fn opened(&mut self, window: u64) -> PipeId {
        self.pipes.push(Pipe { window, unread: VecDeque::new(), outcome: None, has_reader: true });
        self.seen.pipes += 1;
        PipeId(self.pipes.len() - 1)
    }

    /// A writer is never ahead of its reader by more than the window.
    pub(crate) fn wrote(&mut self, id: PipeId, bytes: &[u8]) {
        let pipe = &mut self.pipes[id.0];
        pipe.unread.extend(bytes);
        let (ahead, window) = (pipe.unread.len() as u64, pipe.window);
        assert!(ahead <= window, "a writer is beyond its window: {id:?}, {ahead} of {window}");
        self.seen.filled += u64::from(ahead == window);
    }

    /// Each byte comes once, and in its order.
    pub(crate) fn read(&mut self, id: PipeId, bytes: &[u8]) {
        let unread = &mut self.pipes[id.0].unread;
        let written: Vec<u8> = unread.drain(..bytes.len().min(unread.len())).collect();
        assert_eq!(bytes, written, "other bytes are read than were written: {id:?}");
        self.seen.bytes_read += bytes.len() as u64;
    }

    /// A reader learns of the end that the writer made, after the last byte; or that the link is gone.
    pub(crate) fn reader_sees(&mut self, id: PipeId, outcome: Outcome) {
        let pipe = &self.pipes[id.0];
        if outcome != Outcome::Broken {
            assert_eq!(Some(outcome), pipe.outcome, "how {id:?} ends");
            assert!(pipe.unread.is_empty(), "an end comes before the last byte: {id:?}");
        }
        *match outcome {
            Outcome::Finished => &mut self.seen.finished,
            Outcome::Aborted => &mut self.seen.aborted,
            Outcome::Broken => &mut self.seen.broken,
        } += 1;
    }

    pub(crate) fn drained(&self, id: PipeId) {
        assert!(self.pipes[id.0].unread.is_empty(), "{id:?} is drained before all is read");
    }

    pub(crate) fn writer_is_refused(&mut self, id: PipeId) {
        assert!(!self.pipes[id.0].has_reader, "the writer of {id:?} is refused, and has a reader");
        self.seen.stopped += 1;
    }

    pub(crate) fn writer_closes(&mut self, id: PipeId, outcome: Outcome) {
        self.pipes[id.0].outcome = Some(outcome);
    }

    pub(crate) fn reader_closes(&mut self, id: PipeId) {
        self.pipes[id.0].has_reader = false;
    }

    /// When all is quiet: a writer that was not refused has a reader, and waits only while that has something to read.
    pub(crate) fn check_writer(&self, id: PipeId, waits: bool) {
        let pipe = &self.pipes[id.0];
        assert!(pipe.has_reader, "the writer of {id:?} never hears that its reader has left");
        assert!(!waits || !pipe.unread.is_empty(), "the writer of {id:?} waits for ever");
    }

    /// When all is quiet: a reader waits only if it has had all, and its writer may say more.
    pub(crate) fn check_waiting_reader(&self, id: PipeId) {
        let pipe = &self.pipes[id.0];
        let has_cause = pipe.unread.is_empty() && pipe.outcome.is_none();
        assert!(has_cause, "the reader of {id:?} waits for ever");
    }
}
