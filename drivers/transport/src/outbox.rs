//! What waits to be written to one connection.
//!
//! Bounds: who can do without says how much may wait; frames of streams are bounded by their credit. All else is taken, since nobody would make up
//! for its loss, and a peer that reads nothing is cut off ([`Pulse::Deaf`](dunix_membership::Pulse::Deaf)).
//!
//! Who queues little while the connection's task sleeps writes it himself: to wake the task would take longer. Who has several frames
//! to queue does so [`corked`].

use crate::cause::Cause;
use bytes::Bytes;
use dunix_wire::{
    Topic,
    frame::{Header, Kind},
};
use std::{
    cell::RefCell,
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{Context, Poll, Waker},
};

/// Most bytes that are encrypted by who queues them; with more he goes on meanwhile.
const LITTLE_BYTES_MAX: usize = 16 << 10;
/// The same of an answer, whose sender has nothing to go on with: what a kernel reads at once, and its header.
const LITTLE_ANSWER_BYTES_MAX: usize = 132 << 10;

thread_local! {
    /// While the thread is [`corked`]: where it has queued frames.
    static CORKED: RefCell<Option<Vec<Arc<Outbox>>>> = const { RefCell::new(None) };
}

/// What `send` queues for a peer goes in one write, when it returns at the latest: the peer is woken once. So it must not wait for any answer.
pub fn corked<R>(send: impl FnOnce() -> R) -> R {
    let outer = CORKED.replace(Some(Vec::new()));
    let result = send();
    for outbox in CORKED.replace(outer).into_iter().flatten() {
        let state = outbox.state.lock().expect("no panic under this lock");
        let is_little = state.bytes <= LITTLE_BYTES_MAX;
        have_written(state, is_little);
    }
    result
}

/// A frame on its way out.
pub(crate) struct Frame {
    pub(crate) header: Header,
    pub(crate) body: Bytes,
    /// More of the body, which lies elsewhere.
    pub(crate) rest: Bytes,
    /// Is told in a frame right before it.
    pub(crate) cause: Option<Cause>,
}

impl Frame {
    /// The body must be within the kind's limit.
    pub(crate) fn new(kind: Kind, topic: Option<Topic>, id: u64, body: Bytes) -> Frame {
        Frame::of_parts(kind, topic, id, [body, Bytes::new()])
    }

    /// The same of a body in two parts.
    pub(crate) fn of_parts(
        kind: Kind,
        topic: Option<Topic>,
        id: u64,
        [body, rest]: [Bytes; 2],
    ) -> Frame {
        let bytes = body.len() + rest.len();
        let length = u32::try_from(bytes).unwrap_or(u32::MAX);
        debug_assert!(bytes <= kind.body_bytes_max(), "a body beyond its limit");
        Frame { header: Header { kind, topic, length, id }, body, rest, cause: None }
    }
}

/// Why a frame was not taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refused {
    Closed,
    Full,
}

/// What writes a connection's frames.
pub(crate) trait Writer: Send + Sync {
    /// Writes the frames that wait, if that is soon done, on behalf of the task that `task` wakes and that sleeps; says whether
    /// that can sleep on. `is_little`: they may be encrypted, too.
    fn write_at_once(&self, is_little: bool, task: &Waker) -> bool;
}

#[derive(Default)]
struct State {
    writer: Option<Weak<dyn Writer>>,
    frames: VecDeque<Frame>,
    bytes: usize,
    closed: bool,
    is_mute: bool,
    is_watched: bool,
    link_rate: Option<u64>,
    waker: Option<Waker>,
}

/// A queue with many producers and one consumer, the connection's task.
#[derive(Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
}

impl Outbox {
    /// Queues a frame, unless more than so many bytes would wait then.
    pub(crate) fn push_within(self: &Arc<Self>, frame: Frame, limit: usize) -> Result<(), Refused> {
        self.add([frame], limit)
    }

    /// Queues a frame that must not be lost while the connection stands.
    pub(crate) fn push_always(self: &Arc<Self>, frame: Frame) -> Result<(), Refused> {
        self.push_all([frame])
    }

    /// The same of several, which are written together.
    pub(crate) fn push_all(
        self: &Arc<Self>,
        frames: impl IntoIterator<Item = Frame>,
    ) -> Result<(), Refused> {
        self.add(frames, usize::MAX)
    }

    fn add(
        self: &Arc<Self>,
        frames: impl IntoIterator<Item = Frame>,
        limit: usize,
    ) -> Result<(), Refused> {
        let mut state = self.state.lock().expect("no panic under this lock");
        if state.closed {
            return Err(Refused::Closed);
        }
        if state.is_mute {
            return Ok(());
        }
        let before = state.bytes;
        for frame in frames {
            let bytes = state.bytes + frame.header.length as usize;
            if bytes > limit {
                return Err(Refused::Full);
            }
            state.bytes = bytes;
            let cause =
                frame.cause.map(|cause| Frame::new(Kind::Cause, None, cause.0, Bytes::new()));
            state.frames.extend(cause);
            state.frames.push_back(frame);
        }
        let note = |all: &mut Vec<Arc<Outbox>>| {
            if !all.iter().any(|known| Arc::ptr_eq(known, self)) {
                all.push(self.clone());
            }
        };
        if CORKED.with_borrow_mut(|corked| corked.as_mut().map(note)).is_some() {
            return Ok(());
        }
        let little_max = match state.frames.back().map(|frame| frame.header.kind) {
            Some(Kind::Reply) => LITTLE_ANSWER_BYTES_MAX,
            _ => LITTLE_BYTES_MAX,
        };
        let is_little = state.bytes - before <= little_max;
        have_written(state, is_little);
        Ok(())
    }

    /// Names who writes the frames.
    pub(crate) fn set_writer(&self, writer: Weak<dyn Writer>) {
        self.state.lock().expect("no panic under this lock").writer = Some(writer);
    }

    /// Loses what waits and what is queued from now on.
    pub(crate) fn mute(&self) {
        let mut state = self.state.lock().expect("no panic under this lock");
        state.is_mute = true;
        state.frames.clear();
    }

    /// The task is at work: nothing wakes it until it has [found nothing](Outbox::poll_take) again.
    pub(crate) fn note_awake(&self) {
        self.state.lock().expect("no panic under this lock").waker = None;
    }

    /// Whether somebody is woken by the next frame.
    pub(crate) fn is_awaited(&self) -> bool {
        self.state.lock().expect("no panic under this lock").waker.is_some()
    }

    /// Moves everything that waits into `frames`, which must be empty.
    ///
    /// # Errors
    /// [`Refused::Closed`]
    pub(crate) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        frames: &mut VecDeque<Frame>,
    ) -> Poll<Result<(), Refused>> {
        let mut state = self.state.lock().expect("no panic under this lock");
        if state.closed {
            return Poll::Ready(Err(Refused::Closed));
        }
        if state.frames.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        std::mem::swap(&mut state.frames, frames);
        state.bytes = 0;
        Poll::Ready(Ok(()))
    }

    /// Tells the connection whether its peer is to be watched.
    pub(crate) fn set_watched(&self, is_watched: bool) {
        let mut state = self.state.lock().expect("no panic under this lock");
        state.is_watched = is_watched;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Whether the peer is to be watched.
    pub(crate) fn is_watched(&self) -> bool {
        self.state.lock().expect("no panic under this lock").is_watched
    }

    /// Notes how many bytes a second the network carries.
    pub(crate) fn set_link_rate(&self, rate: Option<u64>) {
        self.state.lock().expect("no panic under this lock").link_rate = rate;
    }

    /// What was [noted](Outbox::set_link_rate) last.
    pub(crate) fn link_rate(&self) -> Option<u64> {
        self.state.lock().expect("no panic under this lock").link_rate
    }

    /// Refuses further frames and drops those that wait.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock().expect("no panic under this lock");
        state.closed = true;
        state.frames.clear();
        state.bytes = 0;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

/// Writes the frames that wait, or wakes the task for them, unless that is awake.
fn have_written(mut state: MutexGuard<'_, State>, is_little: bool) {
    let Some(task) = state.waker.take() else { return };
    let writer = state.writer.clone();
    drop(state);
    let writer = writer.and_then(|writer| writer.upgrade());
    if !writer.is_some_and(|writer| writer.write_at_once(is_little, &task)) {
        task.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Asked(Mutex<Vec<bool>>);

    impl Writer for Asked {
        fn write_at_once(&self, is_little: bool, _: &Waker) -> bool {
            self.0.lock().unwrap().push(is_little);
            true
        }
    }

    /// One whose task sleeps.
    fn outbox(asked: &Arc<Asked>) -> Arc<Outbox> {
        let (outbox, mut cx) = (Arc::<Outbox>::default(), Context::from_waker(Waker::noop()));
        outbox.set_writer(Arc::<Asked>::downgrade(asked));
        assert!(outbox.poll_take(&mut cx, &mut VecDeque::new()).is_pending());
        outbox
    }

    fn push(outbox: &Arc<Outbox>, kind: Kind, kib: usize) {
        let body = Bytes::from(vec![0_u8; kib * 1024]);
        outbox.push_always(Frame::new(kind, Some(Topic::Files), 1, body)).unwrap();
    }

    #[test]
    fn what_is_corked_is_written_once_for_each_peer() {
        let asked = Arc::new(Asked::default());
        let [little, much] = [(); 2].map(|()| outbox(&asked));
        corked(|| {
            for _ in 0..3 {
                push(&little, Kind::Call, 1);
                push(&much, Kind::Call, 8);
            }
            assert!(asked.0.lock().unwrap().is_empty());
        });
        assert_eq!(*asked.0.lock().unwrap(), [true, false]);
    }

    #[test]
    fn a_cork_holds_up_no_other_thread() {
        let asked = Arc::new(Asked::default());
        let outbox = outbox(&asked);
        corked(|| {
            push(&outbox, Kind::Call, 1);
            std::thread::scope(|scope| drop(scope.spawn(|| push(&outbox, Kind::Call, 1))));
            assert_eq!(*asked.0.lock().unwrap(), [true]);
        });
    }

    #[test]
    fn who_answers_encrypts_more_himself_than_who_calls() {
        let asked = Arc::new(Asked::default());
        for (kind, kib) in
            [(Kind::Call, 16), (Kind::Call, 128), (Kind::Reply, 128), (Kind::Reply, 256)]
        {
            push(&outbox(&asked), kind, kib);
        }
        assert_eq!(*asked.0.lock().unwrap(), [true, false, true, false]);
    }
}
