//! What has come from one peer on one lane and waits for its handlers.
//!
//! Bounds: with [`WAITING_BYTES_MAX`] waiting the lane reads no further ([`Inbox::poll_ready`]); what
//! one read has brought is still taken.

use crate::{MeshStream, Responder, cause, link::Answer, mesh::Core};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_wire::Topic;
use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
    task::{Context, Poll, Waker},
};
use tokio::sync::oneshot;
use tracing::Span;

/// Bytes that may wait, with [`ENTRY_BYTES`] for each delivery.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// What a delivery costs beside its body.
const ENTRY_BYTES: usize = 128;
/// Deliveries handed over before other tasks get their turn.
const TURN: usize = 64;

/// What a handler, or who called, is given.
pub(crate) enum Delivery {
    Message(Topic, Bytes),
    Call(Topic, Bytes, Responder),
    Stream(Topic, Bytes, MeshStream),
    /// In its place among the others: what a peer said before it answered is known by then.
    Answer(oneshot::Sender<Answer>, Answer),
}

impl Delivery {
    fn bytes(&self) -> usize {
        let body = match self {
            Delivery::Message(_, body) | Delivery::Call(_, body, _) => body.len(),
            Delivery::Stream(_, header, _) => header.len(),
            Delivery::Answer(_, answer) => answer.as_ref().map_or(0, Bytes::len),
        };
        body + ENTRY_BYTES
    }

    /// As [`Handler::is_quick`](crate::Handler::is_quick).
    pub(crate) fn is_quick(&self, core: &Core) -> bool {
        matches!(self, Delivery::Call(topic, body, _) if core.handler(*topic).is_some_and(|it| it.is_quick(body)))
    }

    /// Gives it to whom it is for.
    pub(crate) fn hand_over(self, core: &Core, from: NodeId) {
        // Without a handler a responder is dropped, which says so to the caller, and so is a stream, which resets it.
        let (topic, handled) = match self {
            Delivery::Message(topic, body) => {
                (topic, core.handler(topic).map(|it| it.handle_message(from, body)))
            }
            Delivery::Call(topic, body, reply) => {
                let is_peers = from != core.config.node;
                core.calls[topic as usize - 1].fetch_add(is_peers.into(), Ordering::Relaxed);
                (topic, core.handler(topic).map(|it| it.handle_call(from, body, reply)))
            }
            Delivery::Stream(topic, header, stream) => {
                (topic, core.handler(topic).map(|it| it.handle_stream(from, header, stream)))
            }
            // Who called may have lost interest.
            Delivery::Answer(waiting, answer) => return drop(waiting.send(answer)),
        };
        match handled {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                core.accuse(from, format_args!("{error} of {topic:?}"));
            }
            None => tracing::debug!(%from, ?topic, "something came that nobody here wants"),
        }
    }
}

#[derive(Default)]
struct State {
    /// Each with the span of the system call that it came for.
    waiting: VecDeque<(Delivery, Span)>,
    bytes: usize,
    is_closed: bool,
    /// There while nothing waits or is being handed over.
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// A queue with one producer, the lane's task, and one consumer, [`run`].
#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<State>,
}

impl Inbox {
    /// Queues a delivery; says whether it was taken, as it is until the inbox is closed.
    pub(crate) fn push(&self, delivery: Delivery) -> bool {
        let mut state = self.lock();
        if state.is_closed {
            return false;
        }
        match delivery {
            // All before it has been handed over, so no thread need be woken to pass it on.
            Delivery::Answer(waiting, answer) if state.reader.is_some() => {
                drop(state);
                drop(waiting.send(answer));
            }
            delivery => {
                state.bytes += delivery.bytes();
                state.waiting.push_back((delivery, cause::current()));
                wake(state, |state| &mut state.reader);
            }
        }
        true
    }

    /// Whether it is open, and all that has come has been handed over.
    pub(crate) fn is_idle(&self) -> bool {
        self.lock().reader.is_some()
    }

    /// Ready while there is room.
    pub(crate) fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.bytes < WAITING_BYTES_MAX || state.is_closed {
            return Poll::Ready(());
        }
        state.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Takes nothing more; what waits is still handed over.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        wake(state, |state| &mut state.reader);
    }

    /// Takes nothing more and drops what waits.
    pub(crate) fn discard(&self) {
        self.close();
        let waiting = {
            let mut state = self.lock();
            state.bytes = 0;
            std::mem::take(&mut state.waiting)
        };
        // Not under the lock: who drops an answer or a stream tells others.
        drop(waiting);
    }

    /// The next delivery; `None` once it is closed and empty.
    async fn next(&self) -> Option<(Delivery, Span)> {
        poll_fn(|cx| {
            let mut state = self.lock();
            let Some((delivery, span)) = state.waiting.pop_front() else {
                if state.is_closed {
                    return Poll::Ready(None);
                }
                state.reader = Some(cx.waker().clone());
                return Poll::Pending;
            };
            state.bytes -= delivery.bytes();
            wake(state, |state| &mut state.writer);
            Poll::Ready(Some((delivery, span)))
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

/// Wakes whom `choose` names, with the lock released.
fn wake(mut state: MutexGuard<'_, State>, choose: fn(&mut State) -> &mut Option<Waker>) {
    let waker = choose(&mut state).take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Hands over what comes, in order, to the end of the inbox.
pub(crate) async fn run(core: Arc<Core>, from: NodeId, inbox: Arc<Inbox>) {
    let mut turn = 0;
    while let Some((delivery, span)) = inbox.next().await {
        span.in_scope(|| delivery.hand_over(&core, from));
        drop(span);
        turn += 1;
        if turn % TURN == 0 {
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{pin::pin, task::Waker};

    fn message(bytes: usize) -> Delivery {
        Delivery::Message(Topic::Load, vec![0; bytes].into())
    }

    #[tokio::test]
    async fn what_came_before_the_end_is_handed_over() {
        let inbox = Inbox::default();
        assert!(inbox.push(message(1)) && inbox.push(message(2)));
        inbox.close();
        assert!(!inbox.push(message(3)));
        let lengths = [inbox.next().await, inbox.next().await].map(|d| d.map(|d| d.0.bytes()));
        assert_eq!(lengths, [Some(1 + ENTRY_BYTES), Some(2 + ENTRY_BYTES)]);
        assert!(inbox.next().await.is_none());
    }

    #[test]
    fn an_answer_waits_only_for_what_came_before_it() {
        let inbox = Inbox::default();
        let is_answered_at_once = || {
            let (waiting, mut caller) = oneshot::channel();
            assert!(inbox.push(Delivery::Answer(waiting, Ok(Bytes::new()))));
            caller.try_recv().is_ok()
        };
        let takes = || pin!(inbox.next()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        assert!(!takes() && is_answered_at_once());
        inbox.push(message(1));
        assert!(!is_answered_at_once());
        assert!(takes() && takes());
        // The last one may still be in its handler's hands.
        assert!(!is_answered_at_once());
        assert!(takes() && !takes() && is_answered_at_once());
    }

    #[tokio::test]
    async fn a_full_inbox_has_room_again_when_something_was_taken() {
        let inbox = Inbox::default();
        let cx = Context::from_waker(Waker::noop());
        inbox.push(message(WAITING_BYTES_MAX - ENTRY_BYTES - 1));
        assert!(inbox.poll_ready(&cx).is_ready());
        inbox.push(message(0));
        assert!(inbox.poll_ready(&cx).is_pending());
        inbox.next().await.expect("something waits");
        assert!(inbox.poll_ready(&cx).is_ready());
        inbox.discard();
        assert!(inbox.next().await.is_none());
    }
}
