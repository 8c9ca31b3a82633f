//! Byte streams as drivers see them: two directions, each with its own end.
//!
//! Owns: waiting (for credit, for bytes, for consumption) and what dropping an end means. The rules
//! are the `streams` machine's; the bytes that came and are not yet read are held here, never more
//! than the window.

use crate::{
    outbox::{Frame, Outbox},
    statistics::Counters,
    stream_table::StreamTable,
};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_streams::{Ended, Receiving, Refusal, Sending, Tell, Violation};
use dunix_wire::{
    Topic,
    frame::{Kind, STREAM_CHUNK_BYTES_MAX, STREAM_WINDOW_BYTES},
};
use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{Context, Poll, Waker},
};

/// Most bytes of a piece that is offered to a [`Taker`]: what is more is worth waking somebody for.
const LITTLE_BYTES_MAX: usize = 4096;

/// Who takes little pieces [as they come](StreamReceiver::set_taker).
pub trait Taker: Send + Sync {
    /// Puts bytes where they belong and says how many had room. It is called on one of the mesh's own threads, and must not wait for anything.
    fn put(&self, bytes: &[u8]) -> usize;
}

impl<F: Fn(&[u8]) -> usize + Send + Sync> Taker for F {
    fn put(&self, bytes: &[u8]) -> usize {
        self(bytes)
    }
}

/// Why bytes cannot be sent, or did not all arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StreamError {
    /// The far reader left: `EPIPE`.
    #[error("the reader is gone")]
    ReaderGone,
    /// The peer is gone, and what was under way with it: `ECONNRESET`.
    #[error("the connection broke")]
    Broken,
    /// This end was finished before.
    #[error("the stream was ended before")]
    Ended,
}

/// How the bytes of a stream ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamEnd {
    /// End of file: everything came.
    Finished,
    /// The sender broke off: `reset`, or its end dropped without `finish`.
    Aborted,
    /// The peer is gone.
    Broken,
}

/// A byte stream to or from a peer: two directions, each with its own end.
///
/// A receiver calls [`MeshStream::consumed`] when the bytes have reached their descriptor; only then do
/// the sender's credit and its [`MeshStream::drained`] move on. Dropping it is [`MeshStream::reset`],
/// except in a direction that was finished.
#[derive(Debug)]
pub struct MeshStream {
    sender: StreamSender,
    receiver: StreamReceiver,
}

/// The end of a stream that bytes are put into. Dropping it unfinished breaks the direction off.
pub struct StreamSender {
    cell: Arc<Cell>,
}

/// The end of a stream that bytes come out of. Dropping it tells the sender that the reader is gone.
pub struct StreamReceiver {
    cell: Arc<Cell>,
}

impl MeshStream {
    pub(crate) fn new(cell: Arc<Cell>) -> MeshStream {
        MeshStream {
            sender: StreamSender { cell: cell.clone() },
            receiver: StreamReceiver { cell },
        }
    }

    /// Makes both ends of a stream within this process, without a mesh; each names `peer` as its
    /// peer. For what serves streams and is to be tried alone.
    #[must_use]
    pub fn pair(peer: NodeId, topic: Topic) -> [MeshStream; 2] {
        Cell::local_pair(peer, topic, &Arc::default()).map(MeshStream::new)
    }

    /// Returns the node at the other end.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.sender.cell.route.peer
    }

    /// See [`StreamReceiver::recv`].
    pub async fn recv(&mut self) -> Option<Bytes> {
        self.receiver.recv().await
    }

    /// See [`StreamReceiver::consumed`].
    pub fn consumed(&mut self, count: usize) {
        self.receiver.consumed(count);
    }

    /// See [`StreamReceiver::end`].
    #[must_use]
    pub fn end(&self) -> Option<StreamEnd> {
        self.receiver.end()
    }

    /// See [`StreamSender::send`].
    ///
    /// # Errors
    /// As there.
    pub async fn send(&mut self, bytes: Bytes) -> Result<(), StreamError> {
        self.sender.send(bytes).await
    }

    /// See [`StreamSender::writable`].
    ///
    /// # Errors
    /// As there.
    pub async fn writable(&mut self) -> Result<usize, StreamError> {
        self.sender.writable().await
    }

    /// See [`StreamSender::finish`].
    pub fn finish(&mut self) {
        self.sender.finish();
    }

    /// See [`StreamSender::drained`].
    ///
    /// # Errors
    /// As there.
    pub async fn drained(&mut self) -> Result<(), StreamError> {
        self.sender.drained().await
    }

    /// Has nothing sent either way until its receiver [admits](StreamReceiver::admit) it. Both ends have to say so, before all else.
    pub fn hold(&mut self) {
        let mut state = self.sender.cell.lock();
        state.sending.hold();
        state.receiving.hold();
    }

    /// Breaks off what is not finished, both ways.
    pub fn reset(self) {}

    /// Parts the two directions, so that two tasks can have one each.
    #[must_use]
    pub fn split(self) -> (StreamSender, StreamReceiver) {
        (self.sender, self.receiver)
    }
}

impl StreamSender {
    /// Waits until something may be sent and returns how many bytes: a [`StreamSender::send`] of so
    /// many then completes without waiting. Waits for nothing that is lost when the caller gives up.
    ///
    /// # Errors
    /// Nothing can be sent any more.
    pub async fn writable(&mut self) -> Result<usize, StreamError> {
        self.writable_for(1).await
    }

    /// As [`StreamSender::writable`], but waits until at least `least` bytes may be sent (at most the
    /// window): for a sender that keeps little under way, so that urgent bytes need not queue.
    ///
    /// # Errors
    /// Nothing can be sent any more.
    pub async fn writable_for(&mut self, least: usize) -> Result<usize, StreamError> {
        poll_fn(|cx| {
            let mut state = self.cell.lock();
            match state.credit() {
                Ok(credit) if credit < least => state.wait_to_send(cx.waker()),
                ready => Poll::Ready(ready),
            }
        })
        .await
    }

    /// Sends bytes; waits while the receiver has no room. If the caller gives up in between, a part
    /// may have been sent.
    ///
    /// # Errors
    /// Nothing can be sent any more; a part may have been sent.
    pub async fn send(&mut self, mut bytes: Bytes) -> Result<(), StreamError> {
        while !bytes.is_empty() {
            let room = self.writable().await?.min(STREAM_CHUNK_BYTES_MAX);
            let chunk = bytes.split_to(room.min(bytes.len()));
            // `&mut self`: nobody else uses the credit that was just seen.
            if let Some(tell) = self.cell.spend_credit(chunk.len())? {
                self.cell.tell([(tell, chunk)])?;
            }
        }
        Ok(())
    }

    /// Sends pieces of at most [`STREAM_CHUNK_BYTES_MAX`] together, when there is room for all; each is received as one. If the caller gives up,
    /// nothing has been sent.
    ///
    /// # Errors
    /// Nothing can be sent any more.
    pub async fn send_pieces(&mut self, mut pieces: Vec<Bytes>) -> Result<(), StreamError> {
        pieces.retain(|piece| !piece.is_empty());
        if pieces.is_empty() {
            return Ok(());
        }
        self.writable_for(pieces.iter().map(Bytes::len).sum()).await?;
        let mut told = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let tell = self.cell.spend_credit(piece.len())?;
            told.extend(tell.map(|tell| (tell, piece)));
        }
        self.cell.tell(told)
    }

    /// Ends the direction in order: the receiver sees end of file after the last byte.
    pub fn finish(&mut self) {
        let told = self.cell.lock().sending.finish();
        self.cell.tell_plain(told);
    }

    /// Tells the far sender that the other direction has no reader any more. What it has sent and sends is dropped, and no end comes.
    pub fn refuse(&mut self) {
        let told = self.cell.lock().receiving.stop();
        self.cell.tell_plain(told);
    }

    /// Whether the far reader has left.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.cell.lock().is_refused()
    }

    /// Bytes a second that the network carried to the peer, for all streams together, when they last sent much; `None` before that, and
    /// without a network.
    #[must_use]
    pub fn link_rate(&self) -> Option<u64> {
        match &self.cell.route.way {
            Way::Lane { outbox, .. } => outbox.link_rate(),
            Way::Local(_) => None,
        }
    }

    /// Whether the peer is gone.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.cell.lock().broken
    }

    /// Waits until the receiver has consumed everything that was sent.
    ///
    /// # Errors
    /// It never will.
    pub async fn drained(&mut self) -> Result<(), StreamError> {
        let told = self.cell.lock().sending.ask_drained();
        self.cell.tell_plain(told);
        poll_fn(|cx| {
            let mut state = self.cell.lock();
            match state.sending.drained() {
                Ok(true) => Poll::Ready(Ok(())),
                _ if state.broken => Poll::Ready(Err(StreamError::Broken)),
                Ok(false) => state.wait_to_send(cx.waker()),
                Err(refusal) => Poll::Ready(Err(of_refusal(refusal))),
            }
        })
        .await
    }

    /// Waits until nothing can be sent any more: for a driver that waits for its own descriptor and
    /// must notice that the far reader left.
    pub async fn closed(&mut self) -> StreamError {
        poll_fn(|cx| self.poll_closed(cx)).await
    }

    /// As [`StreamSender::closed`].
    pub fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<StreamError> {
        let mut state = self.cell.lock();
        match state.credit() {
            Ok(_) => state.wait_to_send(cx.waker()),
            Err(error) => Poll::Ready(error),
        }
    }

    /// Breaks the direction off; does nothing after [`StreamSender::finish`].
    pub fn abort(self) {}
}

impl StreamReceiver {
    /// Returns the node at the other end.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.cell.route.peer
    }

    /// Waits for the next bytes; `None` after the last (see [`StreamReceiver::end`]).
    pub async fn recv(&mut self) -> Option<Bytes> {
        poll_fn(|cx| {
            let mut state = self.cell.lock();
            state.poll_received(cx.waker()).map(|()| state.next_unread())
        })
        .await
    }

    /// Takes the next bytes if they have come.
    pub fn try_recv(&mut self) -> Option<Bytes> {
        self.cell.lock().next_unread()
    }

    /// Waits as [`StreamReceiver::recv`] does, but takes nothing.
    pub fn poll_received(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.cell.lock().poll_received(cx.waker())
    }

    /// Has little pieces taken as they come, while somebody waits in [`StreamReceiver::recv`] and has consumed all before them: they need not
    /// be woken for them. What is taken counts as [consumed](StreamReceiver::consumed).
    pub fn set_taker(&mut self, taker: Arc<dyn Taker>) {
        self.cell.lock().inbox.get_or_insert_default().taker = Some(taker);
    }

    /// Lets go of who was [set](StreamReceiver::set_taker) to take them.
    pub fn clear_taker(&mut self) {
        let taker = self.cell.lock().inbox.as_mut().and_then(|it| it.taker.take());
        drop(taker);
    }

    /// Lets the sender begin, if the stream is [held](MeshStream::hold).
    pub fn admit(&mut self) {
        let told = self.cell.lock().receiving.admit();
        self.cell.tell_plain(told);
    }

    /// The next `count` bytes in order are where they belong.
    pub fn consumed(&mut self, count: usize) {
        let told = self.cell.lock().receiving.consume(count as u64);
        self.cell.tell_plain(told);
    }

    /// How the bytes end, if the end is known; bytes may still be waiting to be received.
    #[must_use]
    pub fn end(&self) -> Option<StreamEnd> {
        self.cell.lock().end()
    }

    /// Whether the far reader of the other direction has left.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.cell.lock().is_refused()
    }
}

impl Drop for StreamSender {
    fn drop(&mut self) {
        let told = self.cell.lock().sending.abort();
        self.cell.tell_plain(told);
        self.cell.drop_half();
    }
}

impl Drop for StreamReceiver {
    fn drop(&mut self) {
        let mut state = self.cell.lock();
        let (told, inbox) = (state.receiving.stop(), state.inbox.take());
        drop(state);
        drop(inbox);
        self.cell.tell_plain(told);
        self.cell.drop_half();
    }
}

impl std::fmt::Debug for StreamSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StreamSender({} to {})", self.cell.id, self.cell.route.peer)
    }
}

impl std::fmt::Debug for StreamReceiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StreamReceiver({} from {})", self.cell.id, self.cell.route.peer)
    }
}

/// What all ends of streams with one peer have in common.
pub(crate) struct Route {
    pub(crate) peer: NodeId,
    pub(crate) way: Way,
    pub(crate) counters: Arc<Counters>,
}

/// Where an end's words go.
pub(crate) enum Way {
    /// Over a connection; the table forgets the end when both halves are dropped.
    Lane { outbox: Arc<Outbox>, table: Weak<StreamTable> },
    /// To the other end in this process.
    Local(Weak<Cell>),
}

/// One end of a stream, shared by its two halves and the connection.
pub(crate) struct Cell {
    id: u64,
    route: Arc<Route>,
    state: Mutex<State>,
}

struct State {
    /// It never changes, but takes no room here.
    topic: Topic,
    sending: Sending,
    receiving: Receiving,
    /// Boxed: most streams are idle.
    inbox: Option<Box<Inbox>>,
    broken: bool,
    halves: u8,
    /// Neither is woken under the lock: see [`crate::dormant`].
    send_waker: Option<Waker>,
    receive_waker: Option<Waker>,
}

/// Where pieces go that come.
#[derive(Default)]
struct Inbox {
    /// Boxed: idle streams may have a taker.
    unread: Option<Box<Unread>>,
    taker: Option<Arc<dyn Taker>>,
}

/// Pieces that have come, in order.
#[derive(Default)]
struct Unread(VecDeque<Bytes>);

impl State {
    fn new(topic: Topic) -> State {
        State {
            topic,
            sending: Sending::new(STREAM_WINDOW_BYTES),
            receiving: Receiving::new(STREAM_WINDOW_BYTES),
            inbox: None,
            broken: false,
            halves: 2,
            send_waker: None,
            receive_waker: None,
        }
    }

    fn credit(&self) -> Result<usize, StreamError> {
        let credit = self.sending.credit().map_err(of_refusal)?;
        if self.broken {
            return Err(StreamError::Broken);
        }
        Ok(usize::try_from(credit).unwrap_or(usize::MAX))
    }

    fn is_refused(&self) -> bool {
        self.sending.credit() == Err(Refusal::ReaderGone)
    }

    fn end(&self) -> Option<StreamEnd> {
        match self.receiving.ended() {
            Some(Ended::Finished) => Some(StreamEnd::Finished),
            Some(Ended::Aborted) => Some(StreamEnd::Aborted),
            None => self.broken.then_some(StreamEnd::Broken),
        }
    }

    fn wait_to_send<T>(&mut self, waker: &Waker) -> Poll<T> {
        self.send_waker = Some(waker.clone());
        Poll::Pending
    }

    fn has_unread(&self) -> bool {
        self.inbox.as_ref().and_then(|it| it.unread.as_ref()).is_some_and(|it| !it.0.is_empty())
    }

    fn next_unread(&mut self) -> Option<Bytes> {
        self.inbox.as_mut()?.unread.as_mut()?.0.pop_front()
    }

    fn poll_received(&mut self, waker: &Waker) -> Poll<()> {
        if self.has_unread() || self.end().is_some() {
            return Poll::Ready(());
        }
        // Nothing may come for long, and it has room for the most pieces that ever waited.
        self.inbox.take_if(|it| it.taker.is_none());
        self.inbox.iter_mut().for_each(|it| it.unread = None);
        self.receive_waker = Some(waker.clone());
        Poll::Pending
    }

    /// Has the bytes that came last taken at once if nothing else is before them, here or in the receiver's hands; how many were.
    fn take(&self, bytes: &[u8]) -> usize {
        let is_next = self.receiving.unconsumed() == bytes.len() as u64;
        let waits = self.receive_waker.is_some();
        match self.inbox.as_ref().and_then(|it| it.taker.as_ref()) {
            Some(taker) if is_next && waits && bytes.len() <= LITTLE_BYTES_MAX => {
                taker.put(bytes).min(bytes.len())
            }
            _ => 0,
        }
    }
}

impl Cell {
    /// Makes this node's end of a stream over a connection.
    pub(crate) fn on_lane(id: u64, topic: Topic, route: Arc<Route>) -> Arc<Cell> {
        Arc::new(Cell { id, route, state: Mutex::new(State::new(topic)) })
    }

    /// Makes both ends of a stream within this node.
    pub(crate) fn local_pair(
        own: NodeId,
        topic: Topic,
        counters: &Arc<Counters>,
    ) -> [Arc<Cell>; 2] {
        let end = |far| {
            let route = Route { peer: own, way: Way::Local(far), counters: counters.clone() };
            Cell { id: 0, route: Arc::new(route), state: Mutex::new(State::new(topic)) }
        };
        let mut second = None;
        let first = Arc::new_cyclic(|first: &Weak<Cell>| {
            let made: &Arc<Cell> = second.insert(Arc::new(end(first.clone())));
            end(Arc::downgrade(made))
        });
        [first, second.expect("made with the first")]
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }

    /// Counts bytes as sent, which the caller is to tell.
    fn spend_credit(&self, count: usize) -> Result<Option<Tell>, StreamError> {
        let mut state = self.lock();
        let told = state.sending.send(count as u64).map_err(of_refusal)?;
        self.route.counters.count_stream_sent(state.topic, count as u64);
        Ok(told)
    }

    fn tell_plain(&self, told: Option<Tell>) {
        if let Some(tell) = told {
            // If the connection is gone, `broken` says so to whoever waits.
            let _ = self.tell([(tell, Bytes::new())]);
        }
    }

    /// Tells the other end, all at once. No lock may be held: the other end may be in this process.
    fn tell(&self, told: impl IntoIterator<Item = (Tell, Bytes)>) -> Result<(), StreamError> {
        let mut told = told.into_iter();
        match &self.route.way {
            Way::Lane { outbox, .. } => {
                let frames = told.map(|(tell, body)| frame_of(self.id, tell, body));
                outbox.push_all(frames).map_err(|_| StreamError::Broken)
            }
            Way::Local(far) => {
                let Some(far) = far.upgrade() else { return Ok(()) };
                told.try_for_each(|(tell, body)| far.handle(tell, body)).map_err(|violation| {
                    tracing::error!(%violation, "a local stream broke its own rules");
                    StreamError::Broken
                })
            }
        }
    }

    /// Takes what the other end tells.
    ///
    /// # Errors
    /// The peer broke the stream's rules.
    pub(crate) fn handle(&self, tell: Tell, mut body: Bytes) -> Result<(), Violation> {
        let mut state = self.lock();
        let mut is_news = true;
        let answer = match tell {
            Tell::Data(count) => {
                self.route.counters.count_stream_received(state.topic, count);
                if state.receiving.handle_data(count)? {
                    let taken = state.take(&body);
                    is_news = taken < body.len();
                    if is_news {
                        let unread =
                            state.inbox.get_or_insert_default().unread.get_or_insert_default();
                        unread.0.push_back(body.split_off(taken));
                    }
                    if taken > 0 { state.receiving.consume(taken as u64) } else { None }
                } else {
                    None
                }
            }
            Tell::Sync => state.receiving.handle_sync()?,
            Tell::Finish => state.receiving.handle_finish()?,
            Tell::Abort => {
                state.receiving.handle_abort()?;
                None
            }
            Tell::Consumed(offset) => {
                state.sending.handle_consumed(offset)?;
                None
            }
            Tell::Stop => {
                state.sending.handle_stop();
                None
            }
        };
        let waker = match tell {
            Tell::Data(_) if !is_news => None,
            Tell::Data(_) | Tell::Finish | Tell::Abort => state.receive_waker.take(),
            Tell::Consumed(_) | Tell::Stop => state.send_waker.take(),
            Tell::Sync => None,
        };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        self.tell_plain(answer);
        Ok(())
    }

    /// The connection is gone: what was received stays readable, nothing else comes.
    pub(crate) fn break_off(&self) {
        let mut state = self.lock();
        state.broken = true;
        let wakers = [state.send_waker.take(), state.receive_waker.take()];
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    fn drop_half(&self) {
        let mut state = self.lock();
        state.halves -= 1;
        let last = state.halves == 0;
        drop(state);
        if let (true, Way::Lane { table, .. }) = (last, &self.route.way)
            && let Some(table) = table.upgrade()
        {
            table.remove(self.id);
        }
    }
}

fn frame_of(id: u64, tell: Tell, body: Bytes) -> Frame {
    let (kind, body) = match tell {
        Tell::Data(_) => (Kind::StreamData, body),
        Tell::Sync => (Kind::StreamSync, body),
        Tell::Finish => (Kind::StreamFinish, body),
        Tell::Abort => (Kind::StreamAbort, body),
        Tell::Stop => (Kind::StreamStop, body),
        Tell::Consumed(offset) => {
            (Kind::StreamConsumed, Bytes::copy_from_slice(&offset.to_le_bytes()))
        }
    };
    Frame::new(kind, None, id, body)
}

fn of_refusal(refusal: Refusal) -> StreamError {
    match refusal {
        Refusal::ReaderGone => StreamError::ReaderGone,
        Refusal::Ended => StreamError::Ended,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_idle_end_is_small() {
        let bytes = size_of::<super::Cell>();
        assert!(bytes <= 136 && size_of::<super::Inbox>() <= 24, "{bytes} bytes");
    }
}
