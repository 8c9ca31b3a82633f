//! Pipes between processes of two nodes: the machine of streams counts, and the bytes go over the link.
//!
//! ```text
//! writer --write--> Sending --Data, Sync, Finish, Abort--> Receiving --read--> reader
//!                      `-------------Consumed, Stop------------´
//! ```
//! A call that cannot go on waits until something comes for its end, or the link goes down. An end is closed when its process
//! leaves the node, by its end or otherwise. All that programs see is told to [`PipeTruths`](crate::pipe_truth::PipeTruths).

use crate::{
    Flaw,
    network::Payload,
    pipe_truth::{Outcome, PipeId},
    world::World,
};
use dunix_ids::{NodeId, Pid};
use dunix_streams::{Ended, Receiving, Refusal, Sending, Tell};
use std::collections::{BTreeMap, VecDeque};

/// Small, so that credit runs out all the time; not all of them have a whole quarter.
const WINDOWS: [u64; 4] = [1, 7, 16, 64];
/// Most pipes at a node that it opens a further one beside.
const PIPES_MAX: usize = 4;

/// The ends of pipes at one node.
#[derive(Default)]
pub(crate) struct PipeEnds {
    pub(crate) writers: BTreeMap<PipeId, Writer>,
    pub(crate) readers: BTreeMap<PipeId, Reader>,
}

pub(crate) struct Writer {
    pid: Pid,
    peer: NodeId,
    window: u64,
    sending: Sending,
    /// Bytes of a write(2) that is not done.
    pub(crate) wants: u64,
    /// It waits until all is read.
    pub(crate) drains: bool,
}

pub(crate) struct Reader {
    pid: Pid,
    peer: NodeId,
    window: u64,
    receiving: Receiving,
    unread: VecDeque<u8>,
    /// Bytes that it is to read before it does something else.
    pub(crate) wants: u64,
    is_broken: bool,
}

impl PipeEnds {
    /// The nodes from which something is still expected.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        let readers = self.readers.values().filter(|reader| !reader.is_broken);
        self.writers.values().map(|writer| writer.peer).chain(readers.map(|reader| reader.peer))
    }
}

impl World {
    fn pipe_ends(&mut self, node: NodeId) -> &mut PipeEnds {
        &mut self.nodes.get_mut(&node).expect("the node lives").pipes
    }

    fn tell(&mut self, node: NodeId, peer: NodeId, id: PipeId, told: Option<Tell>) {
        if let Some(tell) = told {
            self.post(node, peer, Payload::Stream(id, tell, Vec::new()));
        }
    }

    /// A program of some node does something with a pipe.
    pub(crate) fn use_pipe(&mut self) {
        let nodes = self.active_nodes();
        let Some(node) = self.rng.pick(&nodes) else { return };
        let ends = self.pipe_ends(node);
        let writers: Vec<PipeId> = ends.writers.keys().copied().collect();
        let readers: Vec<PipeId> = ends.readers.keys().copied().collect();
        match (self.rng.below(100), self.rng.pick(&writers), self.rng.pick(&readers)) {
            (0..40, Some(id), _) => self.write(node, id),
            (40..43, Some(id), _) => self.drain(node, id),
            (43..45, Some(id), _) => self.close_writer(node, id),
            (45..88, _, Some(id)) => self.read(node, id),
            (88..90, _, Some(id)) => self.close_reader(node, id),
            _ if writers.len() < PIPES_MAX => self.open_pipe(node),
            _ => {}
        }
    }

    fn open_pipe(&mut self, node: NodeId) {
        let running = self.truths.running();
        let node_of = |pid: &Pid| self.truths.processes[pid].node;
        let (here, others): (Vec<Pid>, Vec<Pid>) =
            running.into_iter().partition(|pid| node_of(pid) == node);
        let (Some(pid), Some(reader)) = (self.rng.pick(&here), self.rng.pick(&others)) else {
            return;
        };
        let peer = node_of(&reader);
        if !self.nodes[&node].ends.contains_key(&peer) {
            return;
        }
        let window = self.rng.pick(&WINDOWS).expect("there are windows");
        let id = self.pipe_truths.opened(window);
        let sending = Sending::new(window);
        let writer = Writer { pid, peer, window, sending, wants: 0, drains: false };
        self.pipe_ends(node).writers.insert(id, writer);
        self.post(node, peer, Payload::Pipe { id, reader, window });
    }

    /// A pipe comes to the node of its reader, who may have gone meanwhile.
    pub(crate) fn pipe_arrives(
        &mut self,
        (node, peer): (NodeId, NodeId),
        id: PipeId,
        pid: Pid,
        window: u64,
    ) {
        let (receiving, unread) = (Receiving::new(window), VecDeque::new());
        let reader = Reader { pid, peer, window, receiving, unread, wants: 0, is_broken: false };
        self.pipe_ends(node).readers.insert(id, reader);
        if !self.nodes[&node].table.is_alive(pid) {
            self.close_reader(node, id);
        }
    }

    fn write(&mut self, node: NodeId, id: PipeId) {
        let chance = self.rng.number();
        if let Some(writer) = self.pipe_ends(node).writers.get_mut(&id).filter(|it| !it.drains) {
            writer.wants += 1 + chance % (2 * writer.window);
            self.wake_writer(node, id);
        }
    }

    fn drain(&mut self, node: NodeId, id: PipeId) {
        let Some(writer) = self.pipe_ends(node).writers.get_mut(&id) else { return };
        (writer.wants, writer.drains) = (0, true);
        let (peer, told) = (writer.peer, writer.sending.ask_drained());
        self.tell(node, peer, id, told);
        self.wake_writer(node, id);
    }

    /// The writer goes on as far as it can, in pieces of any size.
    fn wake_writer(&mut self, node: NodeId, id: PipeId) {
        loop {
            let chance = self.rng.number();
            let Some(writer) = self.pipe_ends(node).writers.get_mut(&id) else { return };
            let (peer, piece) = (writer.peer, writer.wants.min(1 + chance % writer.window));
            match writer.sending.send(piece) {
                Ok(Some(tell @ Tell::Data(count))) => {
                    writer.wants -= count;
                    let bytes = (0..count).map(|_| self.rng.number().to_le_bytes()[0]);
                    let bytes: Vec<u8> = bytes.collect();
                    self.pipe_truths.wrote(id, &bytes);
                    self.post(node, peer, Payload::Stream(id, tell, bytes));
                }
                Err(Refusal::ReaderGone) => {
                    self.pipe_ends(node).writers.remove(&id);
                    return self.pipe_truths.writer_is_refused(id);
                }
                _ if writer.drains && writer.sending.drained() == Ok(true) => {
                    writer.drains = false;
                    return self.pipe_truths.drained(id);
                }
                _ => return,
            }
        }
    }

    /// One of four breaks off.
    fn close_writer(&mut self, node: NodeId, id: PipeId) {
        let Some(mut writer) = self.pipe_ends(node).writers.remove(&id) else { return };
        let (outcome, told) = match self.rng.below(4) {
            0 => (Outcome::Aborted, writer.sending.abort()),
            _ => (Outcome::Finished, writer.sending.finish()),
        };
        self.pipe_truths.writer_closes(id, outcome);
        self.tell(node, writer.peer, id, told);
    }

    fn read(&mut self, node: NodeId, id: PipeId) {
        let chance = self.rng.number();
        if let Some(reader) = self.pipe_ends(node).readers.get_mut(&id) {
            reader.wants += 1 + chance % (2 * reader.window);
            self.wake_reader(node, id);
        }
    }

    /// The reader takes what it wants of what is there; if it wants more it learns of an end.
    fn wake_reader(&mut self, node: NodeId, id: PipeId) {
        let ends_early = self.flaw == Some(Flaw::EndOvertakes);
        let Some(reader) = self.pipe_ends(node).readers.get_mut(&id) else { return };
        let count = reader.unread.len().min(usize::try_from(reader.wants).unwrap_or(usize::MAX));
        let bytes: Vec<u8> = reader.unread.drain(..count).collect();
        reader.wants -= count as u64;
        let (peer, told) = (reader.peer, reader.receiving.consume(count as u64));
        let outcome = match reader.receiving.ended() {
            Some(Ended::Finished) => Some(Outcome::Finished),
            Some(Ended::Aborted) => Some(Outcome::Aborted),
            None => reader.is_broken.then_some(Outcome::Broken),
        };
        let outcome = outcome.filter(|_| reader.wants > 0 || ends_early);
        self.pipe_truths.read(id, &bytes);
        self.tell(node, peer, id, told);
        if let Some(outcome) = outcome {
            self.pipe_truths.reader_sees(id, outcome);
            self.close_reader(node, id);
        }
    }

    fn close_reader(&mut self, node: NodeId, id: PipeId) {
        let Some(mut reader) = self.pipe_ends(node).readers.remove(&id) else { return };
        self.pipe_truths.reader_closes(id);
        if !reader.is_broken {
            self.tell(node, reader.peer, id, reader.receiving.stop());
        }
    }

    /// The other end tells something. What comes for an end that was closed is dropped.
    pub(crate) fn pipe_hears(&mut self, node: NodeId, id: PipeId, tell: Tell, bytes: Vec<u8>) {
        if let Some(writer) = self.pipe_ends(node).writers.get_mut(&id) {
            match tell {
                Tell::Consumed(offset) => {
                    writer.sending.handle_consumed(offset).expect("the reader keeps the rules");
                }
                Tell::Stop => writer.sending.handle_stop(),
                _ => panic!("the writer of {id:?} is told {tell:?}"),
            }
            self.wake_writer(node, id);
        } else {
            self.reader_hears(node, id, tell, bytes);
        }
    }

    fn reader_hears(&mut self, node: NodeId, id: PipeId, tell: Tell, mut bytes: Vec<u8>) {
        let flaw = self.flaw;
        let Some(reader) = self.pipe_ends(node).readers.get_mut(&id) else { return };
        let receiving = &mut reader.receiving;
        let answer = match tell {
            Tell::Data(count) => receiving.handle_data(count).map(|is_wanted| {
                assert!(is_wanted, "the reader of {id:?} is there");
                if flaw == Some(Flaw::BytesTurn) {
                    bytes.reverse();
                }
                reader.unread.extend(bytes);
                (flaw == Some(Flaw::CreditComesEarly)).then(|| receiving.consume(count))?
            }),
            Tell::Sync => receiving.handle_sync(),
            Tell::Finish => receiving.handle_finish(),
            Tell::Abort => receiving.handle_abort().map(|()| None),
            Tell::Consumed(_) | Tell::Stop => panic!("the reader of {id:?} is told {tell:?}"),
        };
        let peer = reader.peer;
        self.tell(node, peer, id, answer.expect("the writer keeps the rules"));
        self.wake_reader(node, id);
    }

    /// A process has ended or left.
    pub(crate) fn close_pipes_of(&mut self, node: NodeId, pid: Pid) {
        let ends = self.pipe_ends(node);
        let writers = ends.writers.iter().filter(|(_, it)| it.pid == pid).map(|(id, _)| *id);
        let readers = ends.readers.iter().filter(|(_, it)| it.pid == pid).map(|(id, _)| *id);
        for id in writers.chain(readers).collect::<Vec<PipeId>>() {
            self.close_writer(node, id);
            self.close_reader(node, id);
        }
    }

    /// A link is down: nothing can be written any more, and what has come can still be read.
    pub(crate) fn break_pipes(&mut self, node: NodeId, peer: NodeId) {
        if self.flaw == Some(Flaw::PipesOutliveLinks) {
            return;
        }
        let ends = self.pipe_ends(node);
        let writers = ends.writers.iter().filter(|(_, writer)| writer.peer == peer);
        let writers: Vec<PipeId> = writers.map(|(id, _)| *id).collect();
        let mut readers = Vec::new();
        for (id, reader) in ends.readers.iter_mut().filter(|(_, reader)| reader.peer == peer) {
            reader.is_broken = true;
            readers.push(*id);
        }
        for id in writers {
            self.pipe_ends(node).writers.remove(&id);
            self.pipe_truths.writer_closes(id, Outcome::Broken);
        }
        for id in readers {
            self.wake_reader(node, id);
        }
    }
}
