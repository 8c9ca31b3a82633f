//! The two pumps of a socket. They have one task, on the runtime of who has started them, until they are [folded](super::folded).
//!
//! The relay ends with the inward one, which then waits for the other. So a relay of which one direction has ended keeps its task.

use super::local::{End, Local, READABLE};
use super::pair::until_idle;
use super::{
    Beside, Received, Relayed, Sending, Sent, Socket, Source, Waiting, send_from, take_in,
};
use crate::node::Node;
use crate::remote::home::credentials::Author;
use crate::remote::home::watch::has_hung_up;
use crate::remote::relays::ancillary::{Bearer, Borne, Side};
use crate::remote::relays::relay::{Course, Orders, Relay};
use bytes::Bytes;
use dunix_transport::dormant::Dormant;
use dunix_transport::edges::Watched;
use dunix_transport::{StreamReceiver, StreamSender};
use rustix::event::epoll::EventFlags;
use rustix::net::{SendFlags, Shutdown, sockopt};
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow::{Break, Continue};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::sync::oneshot;

/// Pumps that have had nothing to do for so long, or twice as long, are folded.
const IDLE_FOR: Duration = Duration::from_millis(500);

/// What is to [conclude](Ending::conclude) a relay.
pub(in crate::remote::relays) trait Then:
    FnOnce(Arc<Node>, Ending) -> Self::Concluded + Send + 'static
{
    type Concluded: Future<Output = ()> + Send + 'static;
}

impl<F: FnOnce(Arc<Node>, Ending) -> R + Send + 'static, R: Future<Output = ()> + Send + 'static>
    Then for F
{
    type Concluded = R;
}

/// What both pumps are made of, and leave when they have nothing to do.
pub(super) struct Parts<F> {
    pub(super) stream: (StreamSender, StreamReceiver),
    pub(super) relay: Arc<Relay>,
    pub(super) borne: Borne,
    pub(super) then: F,
}

impl<F: Then> Parts<F> {
    /// Its socket cannot be waited for.
    pub(super) fn fail(self, node: Arc<Node>, error: io::Error) -> F::Concluded {
        (self.then)(node, Ending { side: self.borne.side(), relay: self.relay, how: Err(error) })
    }
}

/// What few of them have besides.
#[derive(Default)]
pub(super) struct Extras {
    /// Of the bytes that are written to the socket.
    pub(super) author: Author,
    /// The control data of the last ones that were read.
    pub(super) control: Vec<u8>,
    /// What has come by an earlier relay.
    pub(super) brought: Vec<u8>,
}

/// Has a socket waited for that has no pumps.
pub(super) fn watch(node: &Node, fd: Arc<OwnedFd>) -> dunix_linux::Result<Watched> {
    node.homes.edges.watch(fd, EventFlags::IN | EventFlags::PRI)
}

/// Runs both pumps until the relay has ended; or gives back what they are made of when they are idle.
pub(super) async fn run_pumps<F: Then>(
    (socket, end): (Watched, End),
    parts: Parts<F>,
    Extras { author, control, brought }: Extras,
) -> Option<(Watched, Parts<F>, Extras)> {
    let (orders, bearer) = (parts.relay.take_up_orders(), parts.borne.bearer()?);
    let node = bearer.node().clone();
    let mut reading = match Local::new(socket.into_fd(), end, READABLE | Interest::WRITABLE) {
        Ok(reading) => reading,
        Err(error) => {
            drop(orders);
            Box::pin(parts.fail(node, error)).await;
            return None;
        }
    };
    let Parts { stream: (sender, receiver), relay, borne, then } = parts;
    let local = reading.written_by(author);
    (reading.relay, reading.hands) = (Some(relay.clone()), Some(bearer.hands().clone()));
    let source = Source::Socket(Box::new(Beside { local: reading, bearer, control }));
    let ((wanted, wants), (ended, told)) = (oneshot::channel(), oneshot::channel());
    let sending = Sending { source, stream: sender };
    let outflow = Outflow { sending, orders, relay: relay.clone(), wanted, ended };
    let outgoing = Outgoing { wants, told, sent: None };
    let intake = Intake::new(local, receiver, borne, brought, relay, outgoing);

    let mut pumps = (outflow, Inflow { intake, then: (node.clone(), then) });
    let watched = loop {
        pumps = until_idle(pumps, IDLE_FOR).await?;
        if let Ok(watched) = watch(&node, pumps.1.intake.local.shared_fd()) {
            break watched;
        }
    };
    let (Outflow { sending, orders, .. }, Inflow { intake, then: (_, then) }) = pumps;
    let Intake { local, mut stream, borne, relay, .. } = intake;
    orders.put_aside();
    stream.clear_taker();
    let control = match sending.source {
        Source::Socket(socket) => socket.control,
        Source::Pipe(..) => Vec::new(),
    };
    let extras = Extras { author: local.into_author(), control, brought: Vec::new() };
    Some((watched, Parts { stream: (sending.stream, stream), relay, borne, then }, extras))
}

/// A relay that puts nothing more into its socket, or could not begin.
pub(in crate::remote::relays) struct Ending {
    pub(in crate::remote::relays) side: Side,
    pub(in crate::remote::relays) relay: Arc<Relay>,
    how: io::Result<(Intake, Received)>,
}

impl Ending {
    /// Passes that end on, and waits for the other direction's. `is_closed`: whether the other side has ended by a close, not by shutdown(2).
    pub(in crate::remote::relays) async fn conclude(
        self,
        is_closed: impl Future<Output = bool>,
    ) -> io::Result<Relayed> {
        let (intake, ended) = self.how?;
        let Intake { local, stream, borne, mut waiting, relay, mut outgoing, .. } = intake;
        let (fd, is_unix) = (local.shared_fd(), local.end == End::UnixSocket);
        let halves = if stream.is_refused() { Shutdown::Both } else { Shutdown::Write };
        let bearer = borne.bearer();
        drop((borne, local, stream));
        let aborts = || !is_unix && sockopt::socket_linger(&fd) == Ok(Some(Duration::ZERO));
        // socket(7): a close without time to linger resets.
        let is_aborted = ended == Received::Finished && aborts() && is_closed.await;
        let ended = if is_aborted { Received::Broken } else { ended };
        match ended {
            Received::Finished => drop(rustix::net::shutdown(&fd, halves)),
            // Nobody takes what it sends.
            Received::Broken => outgoing.abort(),
            // Its peer only reads no more, and no end may follow.
            Received::ReaderGone if is_unix && !has_hung_up(&fd) => {
                bearer.into_iter().for_each(Bearer::bear_refusal)
            }
            Received::ReaderGone | Received::Halted => {}
        }
        if ended == Received::Broken && relay.is_switching() {
            // What has no room is dropped, as by the kernel's reset.
            let flushed = std::mem::take(&mut waiting).into_bytes();
            let _ = rustix::net::send(&fd, &flushed, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
        // It could not flush.
        let _fixed = (ended == Received::ReaderGone).then(|| relay.fix());
        outgoing.ended().await;
        let fd = rustix::io::fcntl_dupfd_cloexec(&fd, 0)?;
        Ok(match ended {
            Received::Broken => Relayed::Broken(fd),
            _ if relay.course() == Course::Ends => {
                Relayed::Halted(Socket { fd, waiting: waiting.into_bytes() })
            }
            _ => Relayed::Over(fd.into()),
        })
    }
}

struct Outflow {
    sending: Sending,
    orders: Orders,
    relay: Arc<Relay>,
    /// Closed when it is [aborted](Outgoing::abort).
    wanted: oneshot::Sender<()>,
    /// Told when it has let go of socket, stream and orders.
    ended: oneshot::Sender<Sent>,
}

impl Dormant for Outflow {
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let has_news = matches!(&self.sending.source, Source::Socket(it) if it.local.poll_readable(cx).is_ready())
            || self.sending.stream.poll_closed(cx).is_ready()
            || self.orders.poll_given(cx).is_ready()
            || self.wanted.poll_closed(cx).is_ready();
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    }

    async fn work(self) -> Option<Self> {
        let Outflow { sending, mut orders, relay, mut wanted, ended } = self;
        let sent = tokio::select! {
            biased;
            () = wanted.closed() => Break(Sent::Stopped),
            sent = send_from(Box::new(sending), &mut orders, Some(relay.clone())) => sent,
        };
        match sent {
            Continue(sending) => Some(Outflow { sending: *sending, orders, relay, wanted, ended }),
            Break(sent) => {
                drop(orders);
                let _ = ended.send(sent);
                None
            }
        }
    }
}

/// An [`Outflow`], as the other direction sees it.
struct Outgoing {
    wants: oneshot::Receiver<()>,
    told: oneshot::Receiver<Sent>,
    /// What it has told.
    sent: Option<Sent>,
}

impl Outgoing {
    fn abort(&mut self) {
        self.wants.close();
    }

    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.sent.is_none() {
            self.sent = Some(ready!(Pin::new(&mut self.told).poll(cx)).unwrap_or(Sent::Stopped));
        }
        Poll::Ready(())
    }

    async fn ended(&mut self) {
        poll_fn(|cx| self.poll_ended(cx)).await;
    }

    /// Waits until its end leads to that of the other direction; `None` if it never will. It may be given up, and begun anew.
    async fn ends_intake(&mut self, local: &Local) -> Option<Received> {
        self.ended().await;
        let is_refused = matches!(self.sent, Some(Sent::Refused));
        let has_sent = is_refused || matches!(self.sent, Some(Sent::All));
        tokio::select! {
            biased;
            Ok(()) = Box::pin(local.hung_up()), if has_sent => Some(Received::ReaderGone),
            Some(()) = Box::pin(release_writer(local)), if is_refused => Some(Received::Broken),
            else => None,
        }
    }
}

/// Ends the wait of who writes to a connection that is closed at the other side, and has no room for its last bytes. `Some`: only a reset does, which
/// drops those, as the kernel's would have (tcp(7)).
async fn release_writer(local: &Local) -> Option<()> {
    local.gets_bytes().await.then_some(())?;
    local.full().await;
    if local.end == End::UnixSocket {
        local.refuse();
        return None;
    }
    Some(())
}

struct Inflow<T> {
    intake: Intake,
    then: T,
}

/// Who takes over when an [`Inflow`] has ended.
trait Concluder: Send + 'static {
    fn take_over(self, ending: Ending) -> impl Future<Output = ()> + Send;
}

impl<F: Then> Concluder for (Arc<Node>, F) {
    fn take_over(self, ending: Ending) -> impl Future<Output = ()> + Send {
        (self.1)(self.0, ending)
    }
}

/// What the pump into a socket works with.
struct Intake {
    local: Local,
    stream: StreamReceiver,
    borne: Borne,
    waiting: Waiting,
    relay: Arc<Relay>,
    outgoing: Outgoing,
    /// It has yet to write what an earlier relay has brought, and to admit its stream.
    is_new: bool,
}

impl Intake {
    fn new(
        local: Local,
        mut stream: StreamReceiver,
        borne: Borne,
        brought: Vec<u8>,
        relay: Arc<Relay>,
        outgoing: Outgoing,
    ) -> Intake {
        if let Some(taker) = local.taker(&relay) {
            stream.set_taker(taker);
        }
        let inherited = brought.len();
        let pieces = Some(Bytes::from(brought)).filter(|piece| !piece.is_empty());
        let waiting = Waiting { pieces: pieces.into_iter().collect(), inherited };
        Intake { local, stream, borne, waiting, relay, outgoing, is_new: true }
    }

    /// Carries bytes until their end; `None`: until all that has come is written.
    async fn carry(&mut self) -> Option<Received> {
        let Intake { local, stream, borne, waiting, relay, outgoing, .. } = self;
        let may_rest = outgoing.sent.is_none();
        tokio::select! {
            biased;
            ended = take_in(local, stream, borne, waiting, relay, may_rest) => ended,
            Some(ended) = outgoing.ends_intake(local) => Some(ended),
        }
    }
}

impl<T: Concluder> Dormant for Inflow<T> {
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let has_news = std::mem::take(&mut self.intake.is_new)
            || self.intake.outgoing.poll_ended(cx).is_ready()
            || self.intake.borne.poll_come(cx).is_ready()
            || self.intake.stream.poll_received(cx).is_ready();
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    }

    async fn work(mut self) -> Option<Self> {
        let Some(ended) = self.intake.carry().await else {
            // It has room for the most pieces that ever waited.
            self.intake.waiting.pieces.shrink_to_fit();
            return Some(self);
        };
        let (side, relay) = (self.intake.borne.side(), self.intake.relay.clone());
        Box::pin(self.then.take_over(Ending { side, relay, how: Ok((self.intake, ended)) })).await;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::relays::ancillary::Message;
    use crate::remote::relays::relay::StandsFor;
    use dunix_ids::NodeId;
    use dunix_transport::{MeshStream, dormant};
    use dunix_wire::{Topic, processes::BorneKind};
    use std::os::unix::net::UnixStream;

    impl Concluder for oneshot::Sender<Received> {
        async fn take_over(self, ending: Ending) {
            self.send(ending.how.unwrap().1).unwrap();
        }
    }

    async fn asleep() {
        while tokio::runtime::Handle::current().metrics().num_alive_tasks() > 0 {
            tokio::task::yield_now().await;
        }
    }

    /// One that has inherited a byte; its stream's far end, what ends the other direction, and what bears a byte.
    fn intake_of(
        ours: UnixStream,
    ) -> (Intake, MeshStream, oneshot::Sender<Sent>, impl Future<Output = ()>) {
        let local = Local::new(OwnedFd::from(ours), End::UnixSocket, Interest::WRITABLE).unwrap();
        let local = local.written_by(Author::default());
        let [mut near, mut far] = MeshStream::pair(NodeId(1), Topic::Processes);
        near.hold();
        far.hold();
        let relay = Arc::new(Relay::new((0, 0), None, StandsFor::Itself).0);
        let (sent, told) = oneshot::channel();
        let outgoing = Outgoing { wants: oneshot::channel().1, told, sent: None };
        let (bytes, kind, done) = (vec![0], BorneKind::Plain, oneshot::channel().0);
        let (borne, bear) =
            Borne::with(Message { bytes, descriptors: Vec::new(), kind, sender: None, done });
        let intake = Intake::new(local, near.split().1, borne, vec![0], relay, outgoing);
        (intake, far, sent, bear)
    }

    async fn sleep_until(end: Received) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (intake, mut far, sent, bear) = intake_of(ours);
        let (tell, ended) = oneshot::channel();
        dormant::spawn(Inflow { intake, then: tell });
        for (count, held) in [(0, 1), (1, 2), (5000, 5002)] {
            far.send(Bytes::from(vec![0_u8; count])).await.unwrap();
            asleep().await;
            assert_eq!(rustix::io::ioctl_fionread(&theirs), Ok(held));
        }
        bear.await;
        asleep().await;
        assert_eq!(rustix::io::ioctl_fionread(&theirs), Ok(5003));
        match end {
            Received::Finished => far.finish(),
            Received::Broken => far.reset(),
            _ => {
                rustix::net::shutdown(&theirs, Shutdown::Both).unwrap();
                assert!(sent.send(Sent::All).is_ok());
            }
        }
        assert_eq!(ended.await, Ok(end));
    }

    #[tokio::test]
    async fn an_idle_inflow_has_no_task_and_hears_of_bytes_messages_and_ends() {
        for end in [Received::Finished, Received::Broken, Received::ReaderGone] {
            tokio::time::timeout(Duration::from_secs(10), sleep_until(end)).await.unwrap();
        }
    }

    #[tokio::test]
    async fn nothing_overtakes_what_came_during_a_halt_that_is_given_up() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (mut intake, mut far, _sent, _) = intake_of(ours);
        let steps = async {
            assert_eq!(intake.carry().await, None);
            let halt = intake.relay.halt().await.unwrap();
            far.send(Bytes::from_static(&[1])).await.unwrap();
            let mut carried = Box::pin(intake.carry());
            assert!(poll_fn(|cx| Poll::Ready(carried.as_mut().poll(cx))).await.is_pending());
            drop(halt);
            far.send(Bytes::from_static(&[2])).await.unwrap();
            assert_eq!(carried.await, None);
            // Only the taker is there to write this one.
            far.send(Bytes::from_static(&[3])).await.unwrap();
        };
        tokio::time::timeout(Duration::from_secs(10), steps).await.unwrap();
        let mut bytes = [0_u8; 4];
        rustix::net::recv(&theirs, &mut bytes, rustix::net::RecvFlags::DONTWAIT).unwrap();
        assert_eq!(bytes, [0, 1, 2, 3]);
    }
}
