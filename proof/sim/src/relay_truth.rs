//! The outside checker of pipes whose writers move, and of both directions of connections: it knows what was written at which node and what was read, and nothing of relays or turns.
//!
//! What is read is the beginning of what was written, whatever happens. The rest may be missing only if a node dies that had a part in it, which
//! is known when all is quiet again.

use dunix_ids::{NodeId, Pid};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Names such a pipe, for all nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Output(u64);

/// What became of them in a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Relayed {
    pub bytes_read: u64,
    /// Times that a writer has come to another node.
    pub moved: u64,
    /// Those of them when not all that he had written was read.
    pub moved_ahead: u64,
    /// Times that a process has come with a connection in which bytes wait both ways.
    pub moved_connected: u64,
    /// Pipes that were read to their last byte and their end.
    pub finished: u64,
    /// Times that a reader or a writer met an end because of a death.
    pub cut_short: u64,
}

struct Truth {
    home: NodeId,
    /// Until he closes it, or is killed.
    writer: Option<Pid>,
    has_reader: bool,
    unread: VecDeque<u8>,
    read: u64,
    /// The nodes that the process was at, or set out for, each with the number of bytes before; but those that have no part any more.
    stages: VecDeque<(NodeId, u64)>,
}

#[derive(Default)]
pub(crate) struct RelayTruths {
    pipes: BTreeMap<Output, Truth>,
    /// What went wrong, and the nodes of which one must have died.
    suspicions: Vec<(String, Vec<NodeId>)>,
    pub(crate) seen: Relayed,
}

impl RelayTruths {
    fn pipe(&mut self, pipe: Output) -> &mut Truth {
        self.pipes.get_mut(&pipe).expect("it was opened")
    }

    pub(crate) fn opened(&mut self, home: NodeId, writer: Pid, node: NodeId) -> Output {
        let (pipe, stages) = (Output(self.pipes.len() as u64), [(node, 0)].into());
        let (writer, unread) = (Some(writer), VecDeque::new());
        self.pipes.insert(pipe, Truth { home, writer, has_reader: true, unread, read: 0, stages });
        pipe
    }

    pub(crate) fn writer(&self, pipe: Output) -> Option<Pid> {
        self.pipes[&pipe].writer
    }

    pub(crate) fn wrote(&mut self, pipe: Output, bytes: &[u8]) {
        self.pipe(pipe).unread.extend(bytes);
    }

    /// The process may be at this node from now on.
    pub(crate) fn goes_to(&mut self, pipe: Output, node: NodeId) {
        let truth = self.pipe(pipe);
        truth.stages.push_back((node, truth.read + truth.unread.len() as u64));
    }

    pub(crate) fn moved(&mut self, pipe: Output) {
        self.seen.moved += 1;
        self.seen.moved_ahead += u64::from(!self.pipes[&pipe].unread.is_empty());
    }

    /// Each byte comes once, and in its order.
    pub(crate) fn read(&mut self, pipe: Output, bytes: &[u8]) {
        let truth = self.pipe(pipe);
        let written: Vec<u8> = truth.unread.drain(..bytes.len().min(truth.unread.len())).collect();
        assert_eq!(bytes, written, "bytes are lost or doubled in a move: {pipe:?}");
        truth.read += bytes.len() as u64;
        while truth.stages.get(1).is_some_and(|(_, before)| *before < truth.read) {
            truth.stages.pop_front();
        }
        self.seen.bytes_read += bytes.len() as u64;
    }

    /// The end comes when the writer has closed it or is no more, after his last byte.
    pub(crate) fn reader_sees_end(&mut self, pipe: Output, writer_lives: bool) {
        if writer_lives || !self.pipe(pipe).unread.is_empty() {
            self.suspect(pipe, "a move ends a pipe before its last byte");
        } else {
            self.seen.finished += 1;
        }
        self.reader_closes(pipe);
    }

    /// When all is quiet, a reader who finds nothing has had all, and his writer may say more.
    pub(crate) fn reader_waits(&mut self, pipe: Output, writer_lives: bool) {
        if !writer_lives || !self.pipe(pipe).unread.is_empty() {
            self.suspect(pipe, "a reader waits for ever after a move");
        }
    }

    pub(crate) fn writer_is_refused(&mut self, pipe: Output) {
        let truth = self.pipe(pipe);
        if truth.writer.take().is_some() && truth.has_reader {
            self.suspect(pipe, "a writer is refused after a move, and has a reader");
        }
    }

    pub(crate) fn writer_closes(&mut self, pipe: Output) {
        self.pipe(pipe).writer = None;
    }

    pub(crate) fn reader_closes(&mut self, pipe: Output) {
        self.pipe(pipe).has_reader = false;
    }

    fn suspect(&mut self, pipe: Output, what: &str) {
        let truth = self.pipe(pipe);
        let nodes = truth.stages.iter().map(|(node, _)| *node).chain([truth.home]).collect();
        self.suspicions.push((format!("{what}: {pipe:?}"), nodes));
        self.seen.cut_short += 1;
    }

    /// When all is quiet: `cut_off` have died, or were fenced.
    pub(crate) fn check_excuses(&mut self, cut_off: &BTreeSet<NodeId>) {
        for (what, nodes) in self.suspicions.drain(..) {
            let is_excused = nodes.iter().any(|node| cut_off.contains(node));
            assert!(is_excused, "a stream is cut short though {nodes:?} live: {what}");
        }
    }
}
