//! The two pumps of a pipe. They are [`Dormant`] while nothing flows, on the runtime of who has started them.

use super::local::{End, Local};
use super::{Sending, send_from};
use crate::remote::relay::{Orders, Relay};
use bytes::Buf;
use dunix_transport::dormant::{self, Dormant};
use dunix_transport::{StreamReceiver, StreamSender};
use dunix_wire::processes::relay::Redirection;
use std::future::poll_fn;
use std::ops::ControlFlow::{Break, Continue};
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::Interest;

/// Begins to carry what comes out of a pipe to the other node, as [`send_from`]. `answer`: the other direction, if the relay is yet to be
/// admitted. `ended` gets the way that it is to take next.
pub(crate) fn send_pipe(
    pipe: Arc<OwnedFd>,
    (stream, answer): (StreamSender, Option<StreamReceiver>),
    orders: Orders,
    relay: Arc<Relay>,
    ended: impl FnOnce(Option<Redirection>, Orders) + Send + 'static,
) {
    let Ok(local) = Local::new(pipe, End::Pipe, Interest::READABLE) else {
        return ended(None, orders);
    };
    let sending = Box::new(Sending::new(local, stream));
    dormant::spawn(Outflow { sending, answer, orders, relay, ended });
}

/// Begins to carry a stream's bytes into a pipe, until either side has `ended`.
pub(crate) fn receive_into(
    pipe: Arc<OwnedFd>,
    mut stream: StreamReceiver,
    ended: impl FnOnce() + Send + 'static,
) {
    let Ok(local) = Local::new(pipe, End::Pipe, Interest::WRITABLE) else { return ended() };
    stream.admit();
    dormant::spawn(Inflow { local, stream, ended });
}

struct Outflow<F> {
    sending: Box<Sending>,
    answer: Option<StreamReceiver>,
    orders: Orders,
    relay: Arc<Relay>,
    ended: F,
}

impl<F: FnOnce(Option<Redirection>, Orders) + Send + 'static> Dormant for Outflow<F> {
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        heed_answer(&mut self.answer, &self.relay, cx);
        let has_news = self.sending.local.poll_readable(cx).is_ready()
            || self.sending.stream.poll_closed(cx).is_ready()
            || self.orders.poll_given(cx).is_ready();
        if has_news { Poll::Ready(()) } else { Poll::Pending }
    }

    async fn work(self) -> Option<Self> {
        let Outflow { sending, mut answer, mut orders, relay, ended } = self;
        let sent = {
            let mut sent = pin!(send_from(sending, &mut orders, Some(relay.clone())));
            poll_fn(|cx| {
                heed_answer(&mut answer, &relay, cx);
                sent.as_mut().poll(cx)
            })
            .await
        };
        match sent {
            Continue(sending) => Some(Outflow { sending, answer, orders, relay, ended }),
            Break(way) => {
                ended(way, orders);
                None
            }
        }
    }
}

/// The home ends its direction when it begins to take a relay's bytes.
fn heed_answer(answer: &mut Option<StreamReceiver>, relay: &Relay, cx: &mut Context<'_>) {
    if answer.take_if(|answer| answer.poll_received(cx).is_ready()).is_some() {
        relay.note_admitted();
    }
}

struct Inflow<F> {
    local: Local,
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
        if write_pieces(&self.local, &mut self.stream).await.is_some() {
            return Some(self);
        }
        drop(self.local);
        (self.ended)();
        None
    }
}

/// Writes the pieces that wait. `None`: that fails, or none waits, so that the news was the end of the stream or of the reader.
async fn write_pieces(local: &Local, stream: &mut StreamReceiver) -> Option<()> {
    let mut next = Some(stream.try_recv()?);
    while let Some(mut piece) = next {
        while !piece.is_empty() {
            let count = local.write(&piece, &[]).await.ok()?;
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
    use crate::remote::relay::StandsFor;
    use dunix_ids::NodeId;
    use dunix_transport::MeshStream;
    use dunix_wire::Topic;
    use rustix::pipe::{PipeFlags, pipe_with};
    use std::time::Duration;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    const PATIENCE: Duration = Duration::from_secs(10);

    /// The ends of a relayed pipe, its relay, and what is dropped when that has ended.
    fn relayed() -> ([OwnedFd; 2], Arc<Relay>, oneshot::Receiver<()>) {
        let pipe = || pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).unwrap();
        let ((source, write), (read, sink)) = (pipe(), pipe());
        let [near, far] = MeshStream::pair(NodeId(1), Topic::Processes);
        let (relay, orders) = Relay::new((0, 0), None, StandsFor::Itself);
        let (relay, (lasts, ended)) = (Arc::new(relay), oneshot::channel());
        let stream = (near.split().0, None);
        send_pipe(source.into(), stream, orders, relay.clone(), move |_, _| drop(lasts));
        receive_into(sink.into(), far.split().1, || {});
        ([read, write], relay, ended)
    }

    #[test]
    fn an_idle_relay_is_small() {
        let bytes = size_of::<Sending>() + size_of::<Local>() + size_of::<Relay>();
        assert!(bytes <= 384, "{bytes} bytes");
    }

    #[tokio::test]
    async fn a_pump_halts_anew_before_it_has_gone_on() {
        let (_ends, relay, _) = relayed();
        for _ in 0..2 {
            assert!(relay.halt().await.is_some());
        }
    }

    #[tokio::test]
    async fn idle_pumps_have_no_tasks_and_hear_of_orders_and_ends() {
        for closed in 0..2 {
            let (ends, relay, ended) = relayed();
            for (text, held) in [("x", 1), ("", 1), ("y", 2)] {
                rustix::io::write(&ends[1], text.as_bytes()).unwrap();
                assert!(timeout(PATIENCE, relay.drain()).await.is_ok());
                assert_eq!(rustix::io::ioctl_fionread(&ends[0]), Ok(held));
                let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
                let asleep = async {
                    while tasks() > 0 {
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
