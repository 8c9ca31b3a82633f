//! One connection at work: frames out of its outbox, frames in to its link, proofs of life.
//!
//! One task does both directions; reads and writes are large, and whatever waits goes out in one batch. While it sleeps
//! senders write their own frames. Ends at the first fault, with the reason; malformed
//! bytes from an authenticated peer are such a fault.

use crate::{
    beat,
    breach::VERDICT_WITHIN,
    connection::Connection,
    framing::{FrameReader, FrameWriter},
    lease::ping,
    outbox::{Frame, Outbox, Writer},
};
use bytes::Bytes;
use dunix_membership::{KeepAlive, Pulse};
use dunix_wire::frame::{FrameError, Header, Kind};
use std::{
    future::Future,
    io::{self, ErrorKind},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep};

/// Batches written before what came is read.
const BATCHES_MAX: usize = 8;
/// Bytes of a batch for which the kernel is asked how quick the link is.
const BULK_BYTES: u64 = 128 << 10;
/// Rounds of reading and writing before other tasks get their turn.
const ROUNDS_MAX: usize = 16;
/// How long it may take to read what a connection has left that was reset. It is all there: only a sink that is full waits.
const REST_WITHIN: Duration = Duration::from_millis(100);
/// How long a peer is given to hear that an end is meant.
const LINGER_MAX: Duration = Duration::from_secs(1);

/// Why a lane ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaneError {
    #[error("the peer closed the connection")]
    Closed,
    /// Its kernel has closed the connection, and it has not: its process is no more.
    #[error("the peer has ended without a word")]
    Ended,
    #[error("the peer was silent for {} s", KeepAlive::SILENCE_MAX.as_secs())]
    Silent,
    #[error("{0}")]
    Socket(#[from] io::Error),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("malformed frame: {0}")]
    Malformed(#[from] FrameError),
    /// Well-formed, but against the rules.
    #[error("the peer {0}")]
    Rules(String),
    #[error("the link was closed")]
    Stopped,
}

impl LaneError {
    /// Whether a crash of the peer looks like this.
    pub(crate) fn may_be_crash(&self) -> bool {
        self.is_reset() || matches!(self, LaneError::Ended)
    }

    /// Whether the loss of the peer's machine looks like this.
    pub(crate) fn may_be_outage(&self) -> bool {
        matches!(self, LaneError::Silent | LaneError::Socket(_))
    }

    /// Whether the connection was reset: by the kernel of a process that has ended with bytes unread, or by anything on the way.
    pub(crate) fn is_reset(&self) -> bool {
        use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
        let LaneError::Socket(error) = self else { return false };
        matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset)
    }
}

/// Takes what arrives on a lane.
pub(crate) trait Sink: Send + 'static {
    /// Takes one frame.
    ///
    /// # Errors
    /// The peer broke a rule, or the lane is not wanted any more.
    fn handle_frame(&mut self, header: Header, body: Bytes) -> Result<(), LaneError>;
    /// Ready while it takes more; else nothing is read.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()>;
    /// A [`ping`] of the peer is about to be answered.
    fn handle_ping(&mut self);
    /// A [`ping`] of that time was answered; `least`: the shortest round trip that the kernel has seen of late.
    fn handle_pong(&mut self, asked: Duration, least: Option<Duration>);
    /// The peer has broken the protocol; says whether somebody else is to cut it off.
    fn handle_breach(&mut self, breach: &LaneError) -> bool;
    /// The answer to a ping is late.
    fn handle_doubt(&mut self);
    /// The lane is about to say goodbye.
    fn handle_end(&mut self, error: &LaneError);
}

/// Runs a connection until it ends.
pub(crate) async fn run<S: Sink>(
    connection: Connection,
    outbox: Arc<Outbox>,
    sink: S,
) -> LaneError {
    let lane = Arc::new(Shared(Mutex::new(Lane::new(connection, outbox.clone(), sink))));
    let writer: Weak<Shared<S>> = Arc::downgrade(&lane);
    outbox.set_writer(writer);
    let mut error = std::future::poll_fn(|cx| lane.lock().poll(cx)).await;
    if error.is_reset() {
        // A write is refused before all is read that the peer has said, perhaps that its end is meant.
        let rest = std::future::poll_fn(|cx| lane.lock().poll_rest(cx));
        if let Ok(LaneError::Closed) = tokio::time::timeout(REST_WITHIN, rest).await {
            error = LaneError::Closed;
        }
    }
    let is_breach = matches!(error, LaneError::Malformed(_) | LaneError::Rules(_));
    if is_breach && lane.lock().reader.sink.handle_breach(&error) {
        tokio::time::sleep(VERDICT_WITHIN).await;
    }
    lane.lock().reader.sink.handle_end(&error);
    lane.lock().say_goodbye();
    if matches!(error, LaneError::Stopped) {
        // A socket that is closed with bytes unread is reset, and loses those that it has not sent (RFC 9293, 3.6.1).
        let heard = std::future::poll_fn(|cx| lane.lock().poll_linger(cx));
        let _ = tokio::time::timeout(LINGER_MAX, heard).await;
    }
    error
}

/// A lane as its task and those who send on it have it.
struct Shared<S>(Mutex<Lane<S>>);

impl<S> Shared<S> {
    fn lock(&self) -> MutexGuard<'_, Lane<S>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl<S: Sink> Writer for Shared<S> {
    fn write_at_once(&self, is_little: bool, task: &Waker) -> bool {
        // If it is taken the task has woken.
        self.0
            .try_lock()
            .is_ok_and(|mut lane| (is_little || lane.connection.is_plain()) && lane.write_for(task))
    }
}

struct Lane<S> {
    connection: Connection,
    outbox: Arc<Outbox>,
    writer: FrameWriter,
    reader: FrameReader<S>,
    began: Instant,
    watch: KeepAlive,
    timer: Pin<Box<Sleep>>,
    /// What a sender has met.
    fault: Option<LaneError>,
}

impl<S: Sink> Lane<S> {
    fn new(connection: Connection, outbox: Arc<Outbox>, sink: S) -> Lane<S> {
        let began = Instant::now();
        let mut writer = FrameWriter::default();
        // Measures the round trip at once; later pings do so again.
        writer.add(ping());
        Lane {
            connection,
            outbox,
            writer,
            reader: FrameReader::new(sink),
            began,
            watch: KeepAlive::new(Duration::ZERO),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            fault: None,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<LaneError> {
        if let Some(fault) = self.fault.take() {
            return Poll::Ready(fault);
        }
        for _ in 0..ROUNDS_MAX {
            match self.round(cx) {
                Ok(true) => {}
                Ok(false) => return self.poll_timer(cx),
                Err(error) => return Poll::Ready(error),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads until the connection's end.
    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<LaneError> {
        loop {
            if let Err(error) = ready!(self.poll_read(cx)) {
                return Poll::Ready(error);
            }
        }
    }

    fn say_goodbye(&mut self) {
        self.connection.say_goodbye(&mut self.writer);
    }

    /// Sends what is left of the goodbye, and waits until the peer has said its own and closed.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.connection.poll_linger(cx, &mut self.writer)
    }

    /// Reads and writes what is possible at once; says whether anything was.
    fn round(&mut self, cx: &mut Context<'_>) -> Result<bool, LaneError> {
        // Else a handler's answer would wake this very task, for which the runtime wakes another thread.
        self.outbox.note_awake();
        let heard = match self.poll_read(cx) {
            Poll::Ready(done) => done.map(|()| true)?,
            Poll::Pending => false,
        };
        Ok(self.write(cx)? || heard)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LaneError>> {
        if self.reader.sink.poll_ready(cx).is_pending() {
            // Who does not listen has no silence to complain of.
            self.watch.handle_heard(self.began.elapsed());
            self.watch.handle_answer();
            return Poll::Pending;
        }
        ready!(self.connection.poll_receive(cx, &mut self.reader))?;
        self.watch.handle_heard(self.began.elapsed());
        if let Some(id) = self.reader.pinged.take() {
            self.reader.sink.handle_ping();
            self.writer.add_next(Frame::new(Kind::Pong, None, id, Bytes::new()));
        }
        if let Some(asked) = self.reader.ponged.take() {
            self.watch.handle_answer();
            let least = self.connection.least_round_trip();
            self.reader.sink.handle_pong(Duration::from_micros(asked), least);
        }
        Poll::Ready(Ok(()))
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<bool, LaneError> {
        let mut progress = false;
        for _ in 0..BATCHES_MAX {
            if self.writer.is_empty()
                && let Poll::Ready(taken) = self.outbox.poll_take(cx, &mut self.writer.frames)
            {
                taken.map_err(|_| LaneError::Stopped)?;
                self.watch.handle_said(self.began.elapsed());
                self.writer.begin();
                if self.writer.body_bytes() >= BULK_BYTES {
                    self.outbox.set_link_rate(self.connection.delivery_rate());
                }
            }
            if !self.connection.send(cx, &mut self.writer)? {
                break;
            }
            progress = true;
        }
        Ok(progress)
    }

    /// The same for the task that `task` wakes; says whether it can sleep on.
    fn write_for(&mut self, task: &Waker) -> bool {
        // Something said on an idle connection is to be watched, which takes the task's timer.
        if self.fault.is_some() || self.watch.is_idle(self.began.elapsed()) {
            return false;
        }
        match self.write(&mut Context::from_waker(task)) {
            Ok(_) => {
                self.writer.is_empty() && self.connection.is_flushed() && self.outbox.is_awaited()
            }
            Err(fault) => {
                self.fault = Some(fault);
                false
            }
        }
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<LaneError> {
        loop {
            let now = self.began.elapsed();
            let is_watched = self.outbox.is_watched();
            self.watch.set_watched(now, is_watched);
            match self.watch.poll_pulse(now) {
                Pulse::Dead => return Poll::Ready(LaneError::Silent),
                Pulse::Deaf => return Poll::Ready(LaneError::Rules("reads nothing".to_owned())),
                Pulse::Doubt => self.reader.sink.handle_doubt(),
                Pulse::Ping => {
                    self.writer.add_next(ping());
                    // Those that are only spoken to may be thousands, and would hold up the mesh's threads together.
                    if is_watched {
                        let next = beat::after(self.began + now, KeepAlive::INTERVAL);
                        self.watch.ping_by(next - self.began);
                    }
                    // The next poll writes it.
                    cx.waker().wake_by_ref();
                }
                Pulse::Wait(until) => {
                    self.timer.as_mut().reset(self.began + until);
                    ready!(self.timer.as_mut().poll(cx));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::{Topic, frame::HEADER_BYTES};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    /// Answers with whether that wakes somebody.
    struct Answers(Arc<Outbox>);

    impl Sink for Answers {
        fn handle_frame(&mut self, header: Header, body: Bytes) -> Result<(), LaneError> {
            let answer = Frame::new(Kind::Reply, header.topic, self.0.is_awaited().into(), body);
            self.0.push_always(answer).map_err(|_| LaneError::Stopped)
        }
        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<()> {
            Poll::Ready(())
        }
        fn handle_ping(&mut self) {}
        fn handle_pong(&mut self, _: Duration, _: Option<Duration>) {}
        fn handle_breach(&mut self, _: &LaneError) -> bool {
            false
        }
        fn handle_doubt(&mut self) {}
        fn handle_end(&mut self, _: &LaneError) {}
    }

    async fn next_of(kind: Kind, peer: &mut TcpStream) -> Header {
        loop {
            let mut bytes = [0; HEADER_BYTES];
            peer.read_exact(&mut bytes).await.unwrap();
            let header = Header::decode(&bytes).unwrap();
            if header.kind == kind {
                return header;
            }
        }
    }

    #[tokio::test]
    async fn a_prompt_answer_wakes_nobody() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let connection = Connection::plain(listener.accept().await.unwrap().0);
        let outbox = Arc::new(Outbox::default());
        tokio::spawn(run(connection, outbox.clone(), Answers(outbox.clone())));
        next_of(Kind::Ping, &mut peer).await;
        let call = Frame::new(Kind::Call, Some(Topic::Files), 1, Bytes::new());
        peer.write_all(&call.header.encode()).await.unwrap();
        assert_eq!(next_of(Kind::Reply, &mut peer).await.id, 0);
        assert!(outbox.is_awaited());
    }
}
