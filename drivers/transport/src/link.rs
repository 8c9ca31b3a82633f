//! One peer that is up: its lanes' outboxes, the calls under way, its streams.
//!
//! Invariant: after [`Link::close`] has returned, no prompt handler is called on behalf of this link,
//! nothing more comes to its inboxes, every call without an answer has failed, and every stream is
//! broken off.

use crate::{
    MeshError, MeshStream, Peer,
    cause::{self, Cause},
    founder::OpenCall,
    inbox::{Delivery, Inbox},
    lane::{LaneError, Sink},
    lease,
    mesh::Core,
    outbox::{Frame, Outbox, Refused},
    statistics::Counters,
    stream_table::StreamTable,
};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_membership::KeepAlive;
use dunix_membership::Watched;
use dunix_wire::{
    MESSAGE_BYTES_MAX, Topic,
    frame::{FounderWord, Header, Kind, Lane},
};
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, RwLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::sync::oneshot;
use tracing::Span;

/// Greatest number of unanswered calls to one peer.
const CALLS_MAX: usize = 65_536;
/// A call is refused when so many bytes wait for its connection.
const CALLED_BYTES_MAX: usize = 64 << 20;
/// The same of what is only [offered](Link::offer): a flood of that leaves room for calls.
const OFFERED_BYTES_MAX: usize = 16 << 20;

pub(crate) type Answer = Result<Bytes, MeshError>;

/// The way to one peer.
pub(crate) struct Link {
    pub(crate) id: u64,
    pub(crate) peer: Peer,
    pub(crate) counters: Arc<Counters>,
    pub(crate) streams: Arc<StreamTable>,
    /// The shortest round trip of late.
    pub(crate) distance: Mutex<Option<Duration>>,
    /// The peer or its kernel has closed a lane in order.
    pub(crate) is_left: AtomicBool,
    outboxes: [Arc<Outbox>; 3],
    /// What came of [`Lane::Control`] and [`Lane::Streams`], for handlers.
    inboxes: [Arc<Inbox>; 2],
    calls: Mutex<Calls>,
    /// Held for reading while a handler runs on the mesh's own threads; `false` once the link is closed.
    open: RwLock<bool>,
    /// For ever while a proof of life is late, and for a while after it has come: other lanes may take longer to find the way again. By [`lease::now`].
    doubted_until: Mutex<Duration>,
    /// How many lanes were reset.
    resets: AtomicUsize,
    /// When the peer last asked for a proof of life that may renew a lease, by [`lease::now`].
    pinged: Mutex<Duration>,
    /// See [`Link::stop_vouching`].
    vouched_until: OnceLock<Duration>,
}

#[derive(Default)]
struct Calls {
    waiting: HashMap<u64, oneshot::Sender<Answer>>,
    last: u64,
    closed: bool,
}

impl Link {
    pub(crate) fn new(id: u64, peer: Peer, dialled: bool, counters: Arc<Counters>) -> Arc<Link> {
        let outboxes: [Arc<Outbox>; 3] = Default::default();
        let for_streams = outboxes[Lane::Streams as usize].clone();
        let streams = StreamTable::new(peer.node, dialled, for_streams, counters.clone());
        let (calls, open) = (Mutex::default(), RwLock::new(true));
        let (inboxes, distance, resets) = Default::default();
        Arc::new(Link {
            id,
            peer,
            counters,
            streams,
            distance,
            outboxes,
            inboxes,
            calls,
            open,
            resets,
            is_left: AtomicBool::new(false),
            doubted_until: Mutex::default(),
            pinged: Mutex::default(),
            vouched_until: OnceLock::new(),
        })
    }

    /// A lane was reset; returns how many were.
    pub(crate) fn count_reset(&self) -> usize {
        self.resets.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether a lane was reset: the link only waits for its end.
    pub(crate) fn is_reset(&self) -> bool {
        self.resets.load(Ordering::Relaxed) > 0
    }

    fn doubted_until(&self) -> MutexGuard<'_, Duration> {
        self.doubted_until.lock().expect("no panic under this lock")
    }

    /// Whether the peer's proofs of life are late, or just were, or it was lost without a word.
    pub(crate) fn is_silent(&self) -> bool {
        lease::now() < *self.doubted_until()
            || (self.is_reset() && !self.is_left.load(Ordering::Relaxed))
    }

    /// The founder: says goodbye on the lane whose answers renew the peer's lease. Returns for how long the last one may hold yet.
    pub(crate) fn stop_vouching(&self) -> Duration {
        self.outbox(Lane::Control).close();
        let pinged = *self.pinged.lock().expect("no panic under this lock");
        let until = self.vouched_until.get_or_init(|| pinged + KeepAlive::SILENCE_MAX);
        until.saturating_sub(lease::now())
    }

    pub(crate) fn inboxes(&self) -> &[Arc<Inbox>; 2] {
        &self.inboxes
    }

    /// Where what comes on a lane waits for its handler; that of files waits nowhere.
    fn inbox(&self, lane: Lane) -> Option<&Arc<Inbox>> {
        let [control, streams] = &self.inboxes;
        match lane {
            Lane::Control => Some(control),
            Lane::Streams => Some(streams),
            Lane::Files => None,
        }
    }

    pub(crate) fn outbox(&self, lane: Lane) -> &Arc<Outbox> {
        &self.outboxes[lane as usize]
    }

    /// Queues a one-way message.
    pub(crate) fn send(&self, topic: Topic, body: Bytes) -> Result<(), MeshError> {
        self.push((Kind::Message, topic), 0, body, usize::MAX)
    }

    /// The same, unless much waits.
    pub(crate) fn offer(&self, topic: Topic, body: Bytes) -> Result<(), MeshError> {
        self.push((Kind::Message, topic), 0, body, OFFERED_BYTES_MAX)
    }

    /// Queues a call; the answer comes through the receiver returned.
    pub(crate) fn call(
        &self,
        topic: Topic,
        body: Bytes,
    ) -> Result<(u64, oneshot::Receiver<Answer>), MeshError> {
        let (sender, receiver) = oneshot::channel();
        let mut calls = self.calls.lock().expect("no panic under this lock");
        if calls.closed {
            return Err(MeshError::Broken(self.peer.node));
        }
        if calls.waiting.len() >= CALLS_MAX {
            return Err(MeshError::Congested(self.peer.node));
        }
        calls.last += 1;
        let id = calls.last;
        calls.waiting.insert(id, sender);
        drop(calls);
        self.push((Kind::Call, topic), id, body, CALLED_BYTES_MAX)
            .inspect_err(|_| self.forget_call(id))?;
        Ok((id, receiver))
    }

    /// Nobody waits for this call's answer any more.
    pub(crate) fn forget_call(&self, id: u64) {
        self.calls.lock().expect("no panic under this lock").waiting.remove(&id);
    }

    /// Opens a stream.
    pub(crate) fn open_stream(&self, topic: Topic, header: Bytes) -> Result<MeshStream, MeshError> {
        let cell = self.streams.open(topic)?;
        let frame = self.frame_for(
            &cause::current(),
            (Kind::StreamOpen, topic),
            cell.id(),
            [header, Bytes::new()],
        );
        let stream = MeshStream::new(cell);
        let pushed = self.outbox(Lane::Streams).push_always(frame);
        pushed.map_err(|refused| self.error_of(refused))?;
        Ok(stream)
    }

    fn push(
        &self,
        (kind, topic): (Kind, Topic),
        id: u64,
        body: Bytes,
        limit: usize,
    ) -> Result<(), MeshError> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(MeshError::TooLong(body.len()));
        }
        let bytes = body.len();
        let frame = self.frame_for(&cause::current(), (kind, topic), id, [body, Bytes::new()]);
        let pushed = self.outbox(Lane::of_topic(topic)).push_within(frame, limit);
        pushed.map_err(|refused| self.error_of(refused))?;
        self.counters.count_message_sent(topic, bytes);
        Ok(())
    }

    /// Makes a frame that is sent for the system call of a span, if it is of one.
    fn frame_for(
        &self,
        span: &Span,
        (kind, topic): (Kind, Topic),
        id: u64,
        body: [Bytes; 2],
    ) -> Frame {
        let frame = Frame::of_parts(kind, Some(topic), id, body);
        let cause = Cause::of(span);
        if cause.is_some() {
            let (to, bytes) = (self.peer.node, frame.header.length);
            tracing::debug!(target: cause::TARGET, parent: span, %to, ?topic, ?kind, bytes, "says");
        }
        Frame { cause, ..frame }
    }

    fn error_of(&self, refused: Refused) -> MeshError {
        match refused {
            Refused::Closed => MeshError::Broken(self.peer.node),
            Refused::Full => MeshError::Congested(self.peer.node),
        }
    }

    /// Has these connections watched from now on, and the others only while something is said on them.
    pub(crate) fn set_watched(&self, watched: Watched) {
        for lane in Lane::ALL {
            self.outbox(lane).set_watched(match watched {
                Watched::Nothing => false,
                Watched::Peer => lane == Lane::Control,
                Watched::Link => true,
            });
        }
    }

    /// Lets nothing more be said to the peer, which is not told either.
    pub(crate) fn mute(&self) {
        self.outboxes.iter().for_each(|outbox| outbox.mute());
    }

    /// Tells the peer that somebody may be dead.
    pub(crate) fn alarm(&self) {
        let frame = Frame::new(Kind::Alarm, None, 0, Bytes::new());
        // A link that is closed needs no alarm.
        let _ = self.outbox(Lane::Control).push_always(frame);
    }

    /// Ends everything; see the module's invariant. May not be called from a handler.
    pub(crate) fn close(&self) {
        *self.open.write().expect("no panic under this lock") = false;
        for outbox in &self.outboxes {
            outbox.close();
        }
        for inbox in &self.inboxes {
            inbox.close();
        }
        let mut calls = self.calls.lock().expect("no panic under this lock");
        calls.closed = true;
        let waiting = std::mem::take(&mut calls.waiting);
        drop(calls);
        for (_, sender) in waiting {
            let _ = sender.send(Err(MeshError::Broken(self.peer.node)));
        }
        self.streams.close();
    }

    /// Who waits for an answer; nobody if it came after its deadline.
    fn take_call(&self, id: u64) -> Option<oneshot::Sender<Answer>> {
        self.calls.lock().expect("no panic under this lock").waiting.remove(&id)
    }
}

/// What one lane of a link does with its frames.
pub(crate) struct LinkSink {
    pub(crate) link: Arc<Link>,
    pub(crate) lane: Lane,
    pub(crate) core: Arc<Core>,
    /// What the next frame is sent for.
    pub(crate) cause: Option<Cause>,
}

impl Sink for LinkSink {
    fn handle_frame(&mut self, header: Header, body: Bytes) -> Result<(), LaneError> {
        if header.kind == Kind::Cause {
            self.cause = Some(Cause(header.id));
            return Ok(());
        }
        let _call = self.cause.take().map(|cause| {
            let (span, from, kind) = (cause.span(), self.link.peer.node, header.kind);
            tracing::debug!(target: cause::TARGET, parent: &span, %from, ?kind, "hears");
            span.entered()
        });
        let link = &self.link;
        let open = link.open.read().expect("no panic under this lock");
        if !*open {
            return Err(LaneError::Stopped);
        }
        let streams = matches!(self.lane, Lane::Streams);
        match (header.kind, header.topic) {
            (Kind::Founder, None) => self.hear_of_founder(header.id),
            (Kind::Complaint, None) => {
                self.core.hear_complaint(link.peer.node, header.id);
                Ok(())
            }
            (Kind::StreamOpen, Some(topic)) if streams => self.open_stream(topic, header.id, body),
            (_, None) if streams => link.streams.handle(header, body).map_err(LaneError::Rules),
            (Kind::Alarm, None) if self.lane == Lane::Control => {
                self.core.alarm.notify_one();
                Ok(())
            }
            (kind, Some(topic)) if Lane::of_topic(topic) == self.lane => {
                self.handle_message(kind, topic, header, body)
            }
            (kind, topic) => {
                let lane = self.lane;
                Err(LaneError::Rules(format!("sent {kind:?} of {topic:?} on the {lane:?} lane")))
            }
        }
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.link.inbox(self.lane).map_or(Poll::Ready(()), |inbox| inbox.poll_ready(cx))
    }

    fn handle_ping(&mut self) {
        if self.lane == Lane::Control {
            *self.link.pinged.lock().expect("no panic under this lock") = lease::now();
        }
    }

    fn handle_pong(&mut self, asked: Duration, least: Option<Duration>) {
        if self.lane != Lane::Control {
            return;
        }
        if *self.link.doubted_until() == Duration::MAX {
            *self.link.doubted_until() = lease::now() + KeepAlive::SILENCE_MAX;
        }
        *self.link.distance.lock().expect("no panic under this lock") = least;
        let time = lease::now().saturating_sub(asked);
        self.link.counters.set_round_trip_us(u32::try_from(time.as_micros()).unwrap_or(u32::MAX));
        if self.link.peer.node == self.core.founder.node() {
            self.core.lease.handle_answer(self.link.peer.node, asked);
        }
    }

    fn handle_breach(&mut self, breach: &LaneError) -> bool {
        self.core.accuse(self.link.peer.node, breach)
    }

    fn handle_end(&mut self, error: &LaneError) {
        let (core, peer) = (&self.core, self.link.peer.node);
        if !matches!(error, LaneError::Stopped) {
            // Before the goodbye, by which the peer would know itself given up.
            core.founder.consult(core, &self.link);
        }
        let serves = peer == core.founder.node() && !core.founder.rests();
        // Who leaves has had its programs killed.
        if core.config.admits && serves && !error.may_be_crash() && !*core.stop.borrow() {
            core.lease.surrender(core, peer);
        }
    }

    fn handle_doubt(&mut self) {
        // On the other lanes an answer may wait behind many bytes.
        if self.lane == Lane::Control {
            *self.link.doubted_until() = Duration::MAX;
            self.core.doubt.notify_one();
        }
    }
}

impl LinkSink {
    fn handle_message(
        &self,
        kind: Kind,
        topic: Topic,
        header: Header,
        body: Bytes,
    ) -> Result<(), LaneError> {
        let from = self.link.peer.node;
        self.link.counters.count_message_received(topic, body.len());
        let answer = |answer: Answer| {
            let waiting = self.link.take_call(header.id);
            waiting.map(|waiting| Delivery::Answer(waiting, answer))
        };
        let delivery = match kind {
            Kind::Message => Some(Delivery::Message(topic, body)),
            Kind::Call => {
                let open = self.core.founder.open_call(topic);
                let reply = Responder::remote(&self.link, topic, header.id, open);
                Some(Delivery::Call(topic, body, reply))
            }
            Kind::Reply => answer(Ok(body)),
            Kind::Unanswered => answer(Err(MeshError::Unanswered(from))),
            other => return Err(LaneError::Rules(format!("sent a {other:?} frame as a message"))),
        };
        delivery.map_or(Ok(()), |delivery| self.deliver(delivery))
    }

    fn hear_of_founder(&self, id: u64) -> Result<(), LaneError> {
        let (founder, link) = (&self.core.founder, &self.link);
        let speaks = link.peer.node.member() == founder.node().member();
        match FounderWord::of_id(id) {
            Some(word) if speaks != (word == FounderWord::Heard) => {
                founder.hear(&self.core, link, self.lane, word);
                Ok(())
            }
            _ => Err(LaneError::Rules(format!("said {id} of the founder"))),
        }
    }

    /// Hands over at once what is prompt, or quick and next, else leaves it to the inbox.
    fn deliver(&self, delivery: Delivery) -> Result<(), LaneError> {
        let waits = |inbox: &&Arc<Inbox>| !(inbox.is_idle() && delivery.is_quick(&self.core));
        let Some(inbox) = self.link.inbox(self.lane).filter(waits) else {
            let _callers = self.core.callers.enter();
            delivery.hand_over(&self.core, self.link.peer.node);
            return Ok(());
        };
        if inbox.push(delivery) { Ok(()) } else { Err(LaneError::Stopped) }
    }

    fn open_stream(&self, topic: Topic, id: u64, header: Bytes) -> Result<(), LaneError> {
        let Some(cell) = self.link.streams.accept(id, topic).map_err(LaneError::Rules)? else {
            for kind in [Kind::StreamAbort, Kind::StreamStop] {
                let frame = Frame::new(kind, None, id, Bytes::new());
                let _ = self.link.outbox(Lane::Streams).push_always(frame);
            }
            return Ok(());
        };
        self.deliver(Delivery::Stream(topic, header, MeshStream::new(cell)))
    }
}

/// Answers one call. Dropped without an answer, it tells the caller [`MeshError::Unanswered`].
pub struct Responder {
    way: Option<Way>,
    /// Until it is answered.
    _open: Option<OpenCall>,
}

enum Way {
    Remote { link: Weak<Link>, topic: Topic, id: u64, span: Span },
    Local { own: NodeId, sender: oneshot::Sender<Answer> },
}

impl Responder {
    pub(crate) fn remote(
        link: &Arc<Link>,
        topic: Topic,
        id: u64,
        open: Option<OpenCall>,
    ) -> Responder {
        let way = Way::Remote { link: Arc::downgrade(link), topic, id, span: cause::current() };
        Responder { way: Some(way), _open: open }
    }

    pub(crate) fn local(own: NodeId, sender: oneshot::Sender<Answer>) -> Responder {
        Responder { way: Some(Way::Local { own, sender }), _open: None }
    }

    /// Sends the answer. One that is longer than [`MESSAGE_BYTES_MAX`] counts as none.
    pub fn send(self, body: Vec<u8>) {
        self.send_bytes(body.into());
    }

    /// As [`Responder::send`], without a copy of bytes that are shared already.
    pub fn send_bytes(self, body: Bytes) {
        self.send_parts(body, Bytes::new());
    }

    /// The same of an answer in two parts, which comes as one.
    pub fn send_parts(mut self, body: Bytes, rest: Bytes) {
        let bytes = body.len() + rest.len();
        if bytes > MESSAGE_BYTES_MAX {
            tracing::error!(bytes, "an answer is too long");
            return;
        }
        match self.way.take() {
            Some(Way::Remote { link, topic, id, span }) => {
                answer(&link, &span, (Kind::Reply, topic), id, [body, rest])
            }
            Some(Way::Local { sender, .. }) => {
                let whole = if rest.is_empty() { body } else { Bytes::from([body, rest].concat()) };
                let _ = sender.send(Ok(whole));
            }
            None => {}
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        match self.way.take() {
            Some(Way::Remote { link, topic, id, span }) => {
                answer(&link, &span, (Kind::Unanswered, topic), id, Default::default());
            }
            Some(Way::Local { own, sender }) => {
                let _ = sender.send(Err(MeshError::Unanswered(own)));
            }
            None => {}
        }
    }
}

/// If the link is gone, so is whoever waits for the answer. Answers are never refused for lack of
/// room: they are bounded by the calls that the peer may have under way.
fn answer(link: &Weak<Link>, span: &Span, (kind, topic): (Kind, Topic), id: u64, body: [Bytes; 2]) {
    let Some(link) = link.upgrade() else { return };
    // Before the caller can have it. One for a link that has just closed counts as lost on its way.
    link.counters.count_message_sent(topic, body[0].len() + body[1].len());
    let frame = link.frame_for(span, (kind, topic), id, body);
    let _ = link.outbox(Lane::of_topic(topic)).push_always(frame);
}
