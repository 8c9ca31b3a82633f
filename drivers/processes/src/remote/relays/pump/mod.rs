//! Pumps: bytes between a descriptor and a mesh stream, in order, with the ends passed on.
//!
//! ```text
//! writer there -> local pipe -> send_from -> stream -> receive_into -> the home's pipe -> reader
//! ```
//! Descriptors in a socket's messages go beside the stream ([`Bearer`]), each between its own bytes.
//! End of file follows the last byte. A reader that leaves stops the stream, the other side's pump
//! then closes its descriptor, and the writer there gets SIGPIPE as it would here.
//! A socket whose peer is closed says so before its end of file, so that the other side hangs up at once (`POLLHUP`), or closes its connection.
//!
//! An idle pump has no task, and the two of an idle socket are [one record](folded). A future is as large as its largest state: so what is seldom waited for is boxed.

mod folded;
mod local;
mod pair;
mod pipe_end;
mod pipes;
mod sockets;
mod writes;

use super::ancillary::{Bearer, Borne};
use super::relay::{Course, Order, Orders, Relay};
use crate::remote::home::watch::has_hung_up;
use crate::threads::pause;
use bytes::{Buf, Bytes};
use dunix_linux::Errno;
use dunix_streams::Gathering;
use dunix_transport::{StreamEnd, StreamError, StreamReceiver, StreamSender};
use dunix_wire::frame::STREAM_WINDOW_BYTES;
use dunix_wire::processes::BorneKind;
use dunix_wire::processes::rehoming::FLUSHED_BYTES_MAX;
use dunix_wire::processes::relay::Redirection;
use local::{Local, SOCKET_CHUNK, Taken, held};
use pipe_end::PipeEnd;
use rustix::pipe::PIPE_BUF;
use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

pub(crate) use pipe_end::{PIPE_BYTES, USUAL_PIPE_BYTES};
pub(crate) use pipes::{receive_into, send_pipe};
pub(super) use {folded::relay_socket, sockets::Ending};

/// Bytes that a socket's relay has under way at a time: its process's next node is given what it has not read. Credit comes back by
/// quarters of the window.
const UNDER_WAY: u64 = STREAM_WINDOW_BYTES / 2;
/// How long a flush waits for a reader, who may himself wait to write. Then the connection is reset.
const ROOM_WITHIN: Duration = Duration::from_secs(30);

/// Carries what comes out of a descriptor to the other node, until its end or the reader's, or until it is to take the way that is returned.
/// The pump is given back when the descriptor is empty.
///
/// Bytes are taken from the descriptor only when the stream has credit for them, so that a reader
/// there that leaves loses no more than a pipe's buffer would. `relay`: how others see this pump, if they do.
async fn send_from(
    mut sending: Box<Sending>,
    orders: &mut Orders,
    relay: Option<Arc<Relay>>,
) -> ControlFlow<Sent, Box<Sending>> {
    loop {
        relay.iter().for_each(|relay| relay.set_waiting(false));
        let step = {
            let next = tokio::select! {
                biased;
                order = orders.next() => Some(Next::Order(order)),
                next = sending.read_on_credit() => next,
            };
            let Some(next) = next else { return Continue(sending) };
            Box::pin(step(sending, next, relay.as_deref()))
        };
        sending = step.await?;
    }
}

/// How a pump away from this node has ended.
enum Sent {
    /// Its end of file has arrived, or nobody wants it.
    All,
    /// The other side takes no more, or is gone.
    Refused,
    /// It is to take another way.
    Redirected(Box<Redirection>),
    /// It was halted for good, or has failed.
    Stopped,
}

/// What ends the wait of a pump away from this node.
enum Next {
    Order(Order),
    Taken(Taken),
    /// Nothing can be sent any more, or a socket was reset, which the other side sees as a stream that breaks off.
    Nothing,
}

/// What [`send_from`] does between two waits.
async fn step(
    mut sending: Box<Sending>,
    next: Next,
    relay: Option<&Relay>,
) -> ControlFlow<Sent, Box<Sending>> {
    let set_waiting = |waits| relay.iter().for_each(|relay| relay.set_waiting(waits));
    let sent = match next {
        Next::Order(Order::Drain(done)) => {
            set_waiting(true);
            if Box::pin(sending.drain_now()).await.is_err() {
                return Break(sending.give_up());
            }
            let _ = done.send(());
            return Continue(sending);
        }
        Next::Order(Order::Redirect(way, done)) => {
            if !relay.is_some_and(|relay| relay.try_aim_at(way.to, way.drains)) {
                return Continue(sending);
            }
            sending.stream.finish();
            let goes_on = sending.stream.drained().await.is_ok() && done.send(()).is_ok();
            return Break(if goes_on { Sent::Redirected(way) } else { Sent::Stopped });
        }
        Next::Order(Order::Halt(halted, over)) => {
            let _ = halted.send(());
            let _ = over.await;
            if relay.is_none_or(|relay| relay.course() != Course::Ends) {
                return Continue(sending);
            }
            Sent::Stopped
        }
        Next::Taken(taken) if taken.is_end() && relay.is_some_and(Relay::was_reset) => {
            return Break(sending.give_up());
        }
        Next::Taken(taken) if taken.is_end() => {
            sending.note_end();
            Sent::All
        }
        Next::Taken(taken) => {
            relay.iter().for_each(|relay| relay.note_sent());
            set_waiting(!sending.is_plain(&taken));
            let is_sent = sending.send(taken).await.is_ok();
            return if is_sent { Continue(sending) } else { Break(sending.give_up()) };
        }
        Next::Nothing => return Break(sending.give_up()),
    };
    set_waiting(true);
    if let Some(relay) = relay.filter(|relay| relay.is_passing()) {
        let _ = sending.stream.drained().await;
        relay.wait_until_passed().await;
    }
    sending.stream.finish();
    // Whoever waits for this pump waits for the bytes' arrival; new drains are answered by the end.
    if sending.stream.drained().await == Err(StreamError::Broken) {
        relay.iter().for_each(|relay| relay.note_gap());
    }
    Break(sent)
}

/// A pump away from this node.
struct Sending {
    source: Source,
    stream: StreamSender,
}

enum Source {
    /// With when it last carried anything.
    Pipe(PipeEnd, Gathering, Option<Instant>),
    Socket(Box<Beside>),
}

/// A socket, and what goes beside its bytes.
struct Beside {
    local: Local,
    bearer: Bearer,
    /// The control data of the last bytes.
    control: Vec<u8>,
}

impl Source {
    fn fd(&self) -> &OwnedFd {
        match self {
            Source::Pipe(pipe, ..) => pipe.fd(),
            Source::Socket(socket) => socket.local.fd(),
        }
    }

    fn try_read(&mut self) -> Result<Taken, Errno> {
        match self {
            Source::Pipe(pipe, ..) => pipe.try_read(PIPE_BYTES),
            Source::Socket(socket) => socket.local.try_read(SOCKET_CHUNK),
        }
    }
}

impl Sending {
    /// The end of file was read; if its peer is closed, that takes nothing either.
    fn note_end(&mut self) {
        if matches!(&self.source, Source::Socket(socket) if has_hung_up(socket.local.fd())) {
            self.stream.refuse();
        }
    }

    /// Nothing is sent any more, by any way.
    fn give_up(self) -> Sent {
        if self.stream.is_refused() || self.stream.is_broken() {
            Sent::Refused
        } else {
            Sent::Stopped
        }
    }

    /// Reads some bytes once the stream takes any; none are the end of file. `None`: the descriptor is empty.
    async fn read_on_credit(&mut self) -> Option<Next> {
        // Neither a message with descriptors nor a small write is parted for lack of credit.
        let least = match &mut self.source {
            Source::Pipe(pipe, gathering, _) => {
                if !std::mem::take(&mut pipe.was_empty)
                    && let Some(time) = gathering.pause()
                {
                    Box::pin(pause(time)).await;
                }
                PIPE_BUF
            }
            Source::Socket(_) => {
                usize::try_from(STREAM_WINDOW_BYTES - UNDER_WAY).unwrap_or(usize::MAX)
                    + SOCKET_CHUNK
            }
        };
        let Ok(credit) = self.stream.writable_for(least).await else { return Some(Next::Nothing) };
        let taken = match &mut self.source {
            Source::Pipe(pipe, gathering, last) => match pipe.try_read(credit.min(PIPE_BYTES)) {
                Err(Errno::AGAIN) => {
                    pipe.was_empty = true;
                    return None;
                }
                taken => taken.ok().inspect(|taken| {
                    let now = Instant::now();
                    gathering.note(taken.len() as u64, now - last.replace(now).unwrap_or(now));
                }),
            },
            Source::Socket(socket) => tokio::select! {
                biased;
                taken = socket.local.read(SOCKET_CHUNK) => match taken {
                    Err(Errno::AGAIN) => return None,
                    taken => taken.ok(),
                },
                _ = self.stream.closed() => None,
            },
        };
        Some(taken.map_or(Next::Nothing, Next::Taken))
    }

    /// Whether nothing [is borne](Bearer) beside what was read.
    fn is_plain(&self, taken: &Taken) -> bool {
        let Source::Socket(socket) = &self.source else { return true };
        taken.descriptors.is_empty() && taken.urgent.is_none() && taken.control == socket.control
    }

    /// Sends what was read.
    async fn send(&mut self, taken: Taken) -> Result<(), ()> {
        let Taken { plain, message, descriptors, control, in_hand: _in_hand, urgent } = taken;
        let Source::Socket(socket) = &mut self.source else {
            return self.stream.send_pieces(plain).await.map_err(drop);
        };
        if let Some(byte) = urgent {
            return Box::pin(socket.bearer.bear_urgent(&mut self.stream, byte)).await;
        }
        if control != socket.control {
            socket.control.clone_from(&control);
            Box::pin(socket.bearer.bear_sender(&mut self.stream, control)).await?;
        }
        self.stream.send_pieces(plain).await.map_err(drop)?;
        if descriptors.is_empty() {
            return self.stream.send(message).await.map_err(drop);
        }
        Box::pin(socket.bearer.bear(&mut self.stream, message, descriptors)).await
    }

    /// Sends all that is there now, but not all that others write meanwhile, and waits for its arrival.
    async fn drain_now(&mut self) -> Result<(), ()> {
        let (held, mut sent) = (held(self.source.fd()), 0);
        // An urgent byte, and what is behind it, may not have been counted.
        while sent <= held {
            match self.source.try_read() {
                Err(Errno::AGAIN) => break,
                Ok(taken) if taken.is_end() => break,
                Ok(taken) => {
                    sent += taken.len();
                    self.send(taken).await?;
                }
                Err(_) => return Err(()),
            }
        }
        self.stream.drained().await.map_err(drop)
    }
}

/// How a stream's bytes ended at their descriptor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Received {
    /// All came, and then the end.
    Finished,
    /// The sender broke off or its node died.
    Broken,
    /// Whoever reads the descriptor has left.
    ReaderGone,
    /// The relay was halted, and goes on elsewhere.
    Halted,
}

/// What has come for a descriptor and is not in it yet.
#[derive(Default)]
struct Waiting {
    pieces: VecDeque<Bytes>,
    /// So many bytes came by an earlier stream or were [flushed](Waiting::flush): this one hears nothing of them.
    inherited: usize,
}

impl Waiting {
    fn written(&mut self, count: usize, stream: &mut StreamReceiver) {
        if let Some(piece) = self.pieces.front_mut() {
            piece.advance(count);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        let inherited = self.inherited.min(count);
        self.inherited -= inherited;
        stream.consumed(count - inherited);
    }

    /// Lets more come, as if all had been written.
    fn flush(&mut self, stream: &mut StreamReceiver) {
        let all: usize = self.pieces.iter().map(Bytes::len).sum();
        stream.admit();
        stream.consumed(all - std::mem::replace(&mut self.inherited, all));
    }

    async fn write_all(&mut self, local: &Local, stream: &mut StreamReceiver) -> Result<(), Errno> {
        while let Some(piece) = self.pieces.front() {
            let count = local.write(piece, &[]).await?;
            self.written(count, stream);
        }
        Ok(())
    }

    fn into_bytes(self) -> Vec<u8> {
        self.pieces.into_iter().flatten().collect()
    }
}

/// Carries a stream's bytes into a socket until either side ends, or the relay is halted for good. `None`: it `may_rest`, and has written
/// all that has come.
async fn take_in(
    local: &Local,
    stream: &mut StreamReceiver,
    borne: &mut Borne,
    waiting: &mut Waiting,
    relay: &Relay,
    may_rest: bool,
) -> Option<Received> {
    let mut has_ended = false;
    loop {
        let now = relay.course();
        if let Some(piece) = waiting.pieces.front().filter(|_| now == Course::Runs) {
            tokio::select! {
                biased;
                written = Box::pin(local.write(piece, &[])) => match written {
                    Ok(count) => waiting.written(count, stream),
                    Err(errno) => {
                        relay.note_error(errno);
                        return Some(Received::ReaderGone);
                    }
                },
                () = relay.turn_from(now) => {}
            }
            continue;
        }
        let flushes = now == Course::Ends && relay.is_switching();
        match now {
            Course::Runs if has_ended && relay.was_reset() => return Some(Received::Broken),
            Course::Runs if has_ended => return Some(Received::Finished),
            Course::Ends if has_ended => return Some(Received::Halted),
            // All that an earlier stream has brought is written.
            Course::Runs => stream.admit(),
            _ if flushes && waiting.inherited > FLUSHED_BYTES_MAX => return Some(Received::Broken),
            _ if flushes => waiting.flush(stream),
            _ => {}
        }
        tokio::select! {
            biased;
            mut message = borne.next() => {
                // Its sender takes all before it for written.
                if flushes && message.kind != BorneKind::Refusal {
                    match Box::pin(timeout(ROOM_WITHIN, waiting.write_all(local, stream))).await {
                        Ok(Ok(())) => {}
                        Ok(Err(_)) => return Some(Received::ReaderGone),
                        Err(_) => return Some(Received::Broken),
                    }
                }
                if message.sender.is_some() {
                    // It would write in this daemon's name.
                    stream.clear_taker();
                }
                if Box::pin(local.write_message(&mut message)).await.is_err() {
                    return Some(Received::ReaderGone);
                }
                // Who sent it may be gone.
                let _ = message.done.send(());
            }
            piece = stream.recv(), if !has_ended => match piece {
                Some(piece) => {
                    relay.note_come();
                    waiting.pieces.push_back(piece);
                }
                None if stream.end() == Some(StreamEnd::Finished) => has_ended = true,
                None => return Some(Received::Broken),
            },
            // No turn of its course gives it anything to do before something comes.
            () = std::future::ready(()), if may_rest && now == Course::Runs => return None,
            () = relay.turn_from(now) => {}
        }
    }
}

/// A descriptor that is to be relayed, for the first time or anew.
#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) fd: OwnedFd,
    /// What has come for it by an earlier relay and had no room in it.
    pub(crate) waiting: Vec<u8>,
}

impl From<OwnedFd> for Socket {
    fn from(fd: OwnedFd) -> Socket {
        Socket { fd, waiting: Vec::new() }
    }
}

/// How a socket's relay has ended.
pub(super) enum Relayed {
    /// Both ways have ended.
    Over(Socket),
    /// It was halted for good, and may go on elsewhere.
    Halted(Socket),
    /// The other side has broken off: a connection that was reset, or a node that is gone.
    Broken(OwnedFd),
}
