//! One side of a socket's relay, the home's or the holder's, as `drivers/processes/src/remote/relays/pump` has it: a socket, and a stream both ways.
//!
//! ```text
//! runs --> halts: it neither reads nor writes its socket --> ends: it finishes its stream, and waits for the other's end
//! ```
//! When both have ended, each byte is in one of the two sockets, or waits for room there.

use crate::relays::{PIPE_BYTES, RelayId, WINDOW};
use dunix_ids::NodeId;
use dunix_streams::{Receiving, Sending, Tell};
use std::collections::VecDeque;

#[derive(Clone, Copy, PartialEq, Default)]
pub(crate) enum Course {
    #[default]
    Runs,
    Halts,
    Ends,
}

/// All that goes along with a process.
#[derive(Clone, Default)]
pub(crate) struct Buffers {
    pub(crate) unread: VecDeque<u8>,
    /// It has come, and had no room.
    pub(crate) waiting: VecDeque<u8>,
    pub(crate) unsent: VecDeque<u8>,
}

pub(crate) struct Stream {
    pub(crate) id: RelayId,
    pub(crate) peer: NodeId,
    pub(crate) sending: Sending,
    pub(crate) receiving: Receiving,
    come: Vec<u8>,
    /// It was reset, or its link is down.
    pub(crate) is_broken: bool,
}

#[derive(Default)]
pub(crate) struct Side {
    pub(crate) buffers: Buffers,
    /// So many of the bytes that wait have come by earlier streams.
    inherited: usize,
    pub(crate) stream: Option<Stream>,
    pub(crate) course: Course,
}

impl Stream {
    /// One that `follows` another sends nothing until its receiver has got rid of what that has brought.
    pub(crate) fn new(id: RelayId, peer: NodeId, follows: bool) -> Stream {
        let (mut sending, mut receiving) = (Sending::new(WINDOW), Receiving::new(WINDOW));
        if follows {
            sending.hold();
            receiving.hold();
        }
        Stream { id, peer, sending, receiving, come: Vec::new(), is_broken: false }
    }

    /// Returns the answer, if there is one.
    pub(crate) fn hear(&mut self, tell: Tell, bytes: Vec<u8>) -> Option<Tell> {
        self.come.extend(bytes);
        let answer = match tell {
            Tell::Data(count) => self.receiving.handle_data(count).map(|_| None),
            Tell::Finish => self.receiving.handle_finish(),
            Tell::Consumed(offset) => self.sending.handle_consumed(offset).map(|()| None),
            Tell::Stop => {
                self.sending.handle_stop();
                Ok(None)
            }
            Tell::Sync | Tell::Abort => panic!("a socket's relay is told {tell:?}"),
        };
        answer.expect("the other side keeps the rules")
    }
}

impl Side {
    /// Goes on from the very byte, by another stream.
    pub(crate) fn begin(&mut self, stream: Stream) {
        self.inherited = self.buffers.waiting.len();
        (self.stream, self.course) = (Some(stream), Course::Runs);
    }

    /// Goes on as far as it can, and returns what the other side is to be told. `is_closed`: nobody has the socket any more.
    pub(crate) fn go_on(&mut self, is_closed: bool) -> Vec<(Tell, Vec<u8>)> {
        let Some(stream) = &mut self.stream else { return Vec::new() };
        let Buffers { unread, waiting, unsent } = &mut self.buffers;
        waiting.extend(stream.come.drain(..));
        let (Stream { sending, receiving, .. }, mut told) = (stream, Vec::new());
        match self.course {
            Course::Runs => {
                let count = waiting.len().min(PIPE_BYTES - unread.len());
                unread.extend(waiting.drain(..count));
                let own = count.saturating_sub(self.inherited);
                self.inherited -= count - own;
                told.extend(receiving.consume(own as u64));
                told.extend(waiting.is_empty().then(|| receiving.admit()).flatten());
                told.extend(is_closed.then(|| receiving.stop()).flatten());
                told.extend(sending.send(unsent.len() as u64).ok().flatten());
                // The end of file is read as bytes are, on credit.
                let has_credit = sending.credit().is_ok_and(|credit| credit > 0);
                told.extend((is_closed && has_credit).then(|| sending.finish()).flatten());
            }
            Course::Halts => {}
            Course::Ends => {
                told.extend(sending.finish());
                told.extend(receiving.ended().and_then(|_| receiving.stop()));
            }
        }
        let with_bytes = |tell| {
            let count = if let Tell::Data(count) = tell { count } else { 0 };
            (tell, unsent.drain(..usize::try_from(count).expect("a window at most")).collect())
        };
        told.into_iter().map(with_bytes).collect()
    }

    /// Its stream has ended both ways, and meant nothing by that.
    pub(crate) fn is_halted(&self) -> bool {
        let has_ended = |stream: &Stream| {
            stream.receiving.ended().is_some() && (stream.sending.is_over() || stream.is_broken)
        };
        self.course == Course::Ends && self.stream.as_ref().is_some_and(has_ended)
    }

    /// The other side has broken off before its end.
    pub(crate) fn is_broken(&self) -> bool {
        self.stream.as_ref().is_some_and(|it| it.is_broken && it.receiving.ended().is_none())
    }
}
