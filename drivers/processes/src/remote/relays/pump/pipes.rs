//! The two pumps of a pipe. They are [`Dormant`] while nothing flows, and run on the thread of their [`Edges`].

use super::pipe_end::PipeEnd;
use super::{Sending, Sent, Source, send_from};
use crate::remote::relays::relay::{Orders, Relay};
use bytes::Buf;
use dunix_streams::Gathering;
use dunix_transport::dormant::{self, Dormant};
use dunix_transport::edges::Edges;
use dunix_transport::{StreamEnd, StreamReceiver, StreamSender};
use dunix_wire::processes::relay::Redirection;
use rustix::event::epoll::EventFlags;
use std::future::poll_fn;
use std::ops::ControlFlow::{Break, Continue};
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Begins to carry what comes out of a pipe to the other node, as [`send_from`]. `answer`: the other direction, if the relay is yet to be
/// admitted. `ended` gets the way that it is to take next.
pub(crate) fn send_pipe(
    edges: &Arc<Edges>,
    pipe: Arc<OwnedFd>,
    (stream, answer): (StreamSender, Option<StreamReceiver>),
    orders: Orders,
    relay: Arc<Relay>,
    ended: impl FnOnce(Option<Redirection>, Orders, Arc<Relay>) + Send + 'static,
) {
    let Ok(local) = PipeEnd::new(edges, pipe, EventFlags::IN) else {
        return ended(None, orders, relay);
    };
    let sending = Sending { source: Source::Pipe(local, Gathering::default(), None), stream };
    dormant::spawn_at(edges.place().clone(), Outflow { sending, answer, orders, relay, ended });
}

/// Begins to carry a stream's bytes into a pipe, until either side has `ended`.
pub(crate) fn receive_into(
    edges: &Arc<Edges>,
    pipe: Arc<OwnedFd>,
    mut stream: StreamReceiver,
    ended: impl FnOnce() + Send + 'static,
) {
    let Ok(local) = PipeEnd::new(edges, pipe, EventFlags::empty()) else { return ended() };
    stream.admit();
    dormant::spawn_at(edges.place().clone(), Inflow { local, stream, ended });
}

struct Outflow<F> {
    sending: Sending,
    answer: Option<StreamReceiver>,
    orders: Orders,
    relay: Arc<Relay>,
    ended: F,
}

impl<F: FnOnce(Option<Redirection>, Orders, Arc<Relay>) + Send + 'static> Dormant for Outflow<F> {
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        heed_answer(&mut self.answer, &self.relay, cx);
        let has_news = matches!(&self.sending.source, Source::Pipe(pipe, ..) if pipe.poll_ready(cx).is_ready())
            || self.sending.stream.poll_closed(cx).is_ready()
            || self.orders.poll_given(cx).is_ready();
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    }

    async fn work(self) -> Option<Self> {
        let Outflow { sending, mut answer, mut orders, relay, ended } = self;
        let sent = {
            let mut sent = pin!(send_from(Box::new(sending), &mut orders, Some(relay.clone())));
            poll_fn(|cx| {
                heed_answer(&mut answer, &relay, cx);
                sent.as_mut().poll(cx)
            })
            .await
        };
        match sent {
            Continue(sending) => Some(Outflow { sending: *sending, answer, orders, relay, ended }),
            Break(sent) => {
                if matches!(sent, Sent::Refused) {
                    relay.note_gap();
                }
                let way = if let Sent::Redirected(way) = sent { Some(*way) } else { None };
                ended(way, orders, relay);
                None
            }
        }
    }
}

/// The home ends its direction when it begins to take a relay's bytes.
fn heed_answer(answer: &mut Option<StreamReceiver>, relay: &Relay, cx: &mut Context<'_>) {
    if let Some(answer) = answer.take_if(|answer| answer.poll_received(cx).is_ready()) {
        relay.note_answer(answer.end());
    }
}

struct Inflow<F> {
    local: PipeEnd,
    stream: StreamReceiver,
    ended: F,
}

impl<F: FnOnce() + Send + 'static> Dormant for Inflow<F> {
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.stream.poll_received(cx) {
            Poll::Pending => self.local.poll_reader_gone(cx),
            received => received,
        }
    }

    async fn work(mut self) -> Option<Self> {
        if write_pieces(&mut self.local, &mut self.stream).await.is_some() {
            return Some(self);
        }
        if self.stream.end() == Some(StreamEnd::Broken) {
            tracing::warn!(from = %self.stream.peer(), "the relay of a pipe is lost with a node");
        }
        drop(self.local);
        (self.ended)();
        None
    }
}

/// Writes the pieces that wait. `None`: that fails, or none waits, so that the news was the end of the stream or of the reader.
async fn write_pieces(local: &mut PipeEnd, stream: &mut StreamReceiver) -> Option<()> {
    let mut next = Some(stream.try_recv()?);
    while let Some(mut piece) = next {
        while !piece.is_empty() {
            let count = local.write(&piece).await.ok()?;
            piece.advance(count);
            stream.consumed(count);
        }
        next = stream.try_recv();
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::relays::relay::StandsFor;
    use dunix_ids::NodeId;
    use dunix_transport::MeshStream;
    use dunix_transport::{dormant::Place, pipe_thread::PipeThread};
    use dunix_wire::Topic;
    use rustix::pipe::{PipeFlags, pipe_with};
    use std::time::Duration;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    const PATIENCE: Duration = Duration::from_secs(10);

    /// The ends of a relayed pipe, its relay, and what is dropped when that has ended.
    fn relayed(thread: &PipeThread) -> ([OwnedFd; 2], Arc<Relay>, oneshot::Receiver<()>) {
        let pipe = || pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).unwrap();
        let ((source, write), (read, sink)) = (pipe(), pipe());
        let [near, far] = MeshStream::pair(NodeId(1), Topic::Processes);
        let (relay, orders) = Relay::new((0, 0), None, StandsFor::Itself);
        let (relay, (lasts, ended)) = (Arc::new(relay), oneshot::channel());
        let stream = (near.split().0, None);
        let edges = Edges::serve_at(Place::Pipes(thread.spawner().clone())).unwrap();
        send_pipe(&edges, source.into(), stream, orders, relay.clone(), move |_, _, _| drop(lasts));
        receive_into(&edges, sink.into(), far.split().1, || {});
        ([read, write], relay, ended)
    }

    #[test]
    fn an_idle_relay_is_small() {
        let bytes = size_of::<Sending>() + size_of::<PipeEnd>() + size_of::<Relay>();
        assert!(bytes <= 320, "{bytes} bytes");
    }

    #[tokio::test]
    async fn a_pump_halts_anew_before_it_has_gone_on() {
        let thread = PipeThread::start("relays").unwrap();
        let (_ends, relay, _) = relayed(&thread);
        for _ in 0..2 {
            assert!(relay.halt().await.is_some());
        }
    }

    #[tokio::test]
    async fn idle_pumps_have_no_tasks_and_hear_of_orders_and_ends() {
        for closed in 0..2 {
            let thread = PipeThread::start("relays").unwrap();
            let (ends, relay, ended) = relayed(&thread);
            for (text, held) in [("x", 1), ("", 1), ("y", 2)] {
                rustix::io::write(&ends[1], text.as_bytes()).unwrap();
                assert!(timeout(PATIENCE, relay.drain()).await.is_ok());
                assert_eq!(rustix::io::ioctl_fionread(&ends[0]), Ok(held));
                let asleep = async {
                    // The watcher of the set stays.
                    while thread.tasks() > 1 {
                        tokio::task::yield_now().await;
                    }
                };
                assert!(timeout(PATIENCE, asleep).await.is_ok(), "a pump keeps its task");
            }
            let mut ends = Vec::from(ends);
            drop(ends.remove(closed));
            assert!(timeout(PATIENCE, ended).await.is_ok());
        }
    }
}
