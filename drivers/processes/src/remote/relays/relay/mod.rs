//! A relay of this node, as those see it who do not move its bytes: who waits until they have arrived, who goes on at another node, and
//! who [stops it](halt) for that.

mod halt;

pub(super) use halt::Course;
pub(crate) use halt::Halt;

use super::ballast::Ballast;
use super::mailbox::Mailbox;
use super::monitor::Monitor;
use super::pump::Socket;
use crate::node::lock;
use dunix_ids::ObjectId;
use dunix_linux::Errno;
use dunix_transport::StreamEnd;
use dunix_wire::processes::relay::Redirection;
use dunix_wire::processes::resident::PIPE_RELAYS_MAX;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use tokio::sync::oneshot;

/// Most orders that wait for one pump; a further one waits for room.
const ORDERS_MAX: usize = 64;
/// See [`Relay::answered`].
static ANSWERED: AtomicU64 = AtomicU64::new(0);

/// A pump away from this node.
#[derive(Debug)]
pub(crate) struct Relay {
    channels: Mutex<Channels>,
    is_done: AtomicBool,
    /// The file of the process's end: device and inode.
    file: (u64, u64),
    aim: Mutex<Aim>,
    /// It is done, but the process has its end yet, and may ask for the connection's names.
    lingers: AtomicBool,
    standing: Monitor<Standing>,
    /// Whether it [waits for a reader](Relay::set_waiting).
    pump: AtomicU8,
    /// Whether something has been sent since something came, and how often something came after that.
    is_asking: AtomicBool,
    answers: AtomicU32,
}

/// To a relay's pump, and from it.
#[derive(Debug)]
struct Channels {
    orders: Mailbox<Queue>,
    /// Who gets the socket when the relay has ended by [`Halt::end_for`]. Boxed: mostly nobody.
    ended: Option<Box<oneshot::Sender<Socket>>>,
}

/// Where a relay leads, which a [shortcut](super::shortcut) changes.
#[derive(Debug)]
struct Aim {
    stands_for: StandsFor,
    /// How many earlier relays it waits for until it is admitted, at most.
    behind: u8,
    /// Where a further relay carries on what this one has brought. Boxed: few have one.
    beyond: Option<Box<ObjectId>>,
    /// How many [count on it](Fixed).
    fixed: u32,
    /// Its way has [lost bytes](Relay::note_reset).
    was_reset: bool,
    /// Its stream broke before its last bytes were known to have arrived, or it never had its turn.
    has_gap: bool,
    ballast: Ballast,
}

/// A relay that keeps to its pipe or socket while this lasts: heirs are told of that.
#[derive(Debug)]
pub(crate) struct Fixed(Arc<Relay>);

impl std::ops::Deref for Fixed {
    type Target = Arc<Relay>;

    fn deref(&self) -> &Arc<Relay> {
        &self.0
    }
}

impl Clone for Fixed {
    fn clone(&self) -> Fixed {
        self.fix()
    }
}

impl Drop for Fixed {
    fn drop(&mut self) {
        lock(&self.aim).fixed -= 1;
    }
}

/// While it lives, a socket's relay may be getting [another home](crate::remote::rehoming).
#[derive(Debug)]
pub(crate) struct Switching(Arc<Relay>);

impl Switching {
    pub(crate) fn aim_at(&self, next: ObjectId) {
        let mut aim = lock(&self.0.aim);
        if let StandsFor::Connection(object) | StandsFor::Pair(object) = &mut aim.stands_for {
            *object = next;
        }
    }
}

impl Drop for Switching {
    fn drop(&mut self) {
        self.0.standing.change(|it| it.is_switching = false);
    }
}

/// What the process's end of a relay is to the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StandsFor {
    /// The write end of a pipe at its home.
    Pipe(ObjectId),
    /// A connection with names and options, which it has at its home: only its bytes come here.
    Connection(ObjectId),
    /// The same of a socket pair: an exit waits for what was written to it, as for a pipe's.
    Pair(ObjectId),
    /// A socket at its home, whose bytes are carried from there.
    Carried(ObjectId),
    /// What it is.
    Itself,
}

/// What is waited for of a relay.
#[derive(Clone, Copy, Debug, Default)]
struct Standing {
    course: Course,
    /// Whether the home of a pipe has taken this relay for one of its own, or never will.
    is_admitted: bool,
    /// Who wrote to it go on at other nodes by so many relays, of which the home has yet to hear; until then this one does not end.
    heirs: u32,
    /// Nobody writes here any more, and all has arrived.
    is_drained: bool,
    /// It has a [`Switching`].
    is_switching: bool,
}

/// What a pump is told.
#[derive(Debug)]
pub(crate) enum Order {
    /// To say when all that was written so far has arrived.
    Drain(oneshot::Sender<()>),
    /// To take nothing more, to say so, and to look at its [`Course`] when this very [`Halt`] is over: the next one may have begun by then.
    Halt(oneshot::Sender<()>, oneshot::Receiver<()>),
    /// To end its stream for another one, and to say when all has arrived. Boxed: the others are small.
    Redirect(Box<Redirection>, oneshot::Sender<()>),
}

/// The orders that wait for a pump; `None` when that has ended.
type Queue = Monitor<Option<Given>>;

#[derive(Debug, Default)]
struct Given {
    orders: VecDeque<Order>,
    pump: Option<Waker>,
}

/// The pump's side of a [`Relay`]. Dropping it drops the orders that wait.
#[derive(Debug)]
pub(crate) struct Orders(Option<Arc<Queue>>);

impl Relay {
    /// A relay for the process's end `file` (device and inode), and its pump's side.
    pub(crate) fn new(
        file: (u64, u64),
        beyond: Option<ObjectId>,
        stands_for: StandsFor,
    ) -> (Relay, Orders) {
        let queue = Arc::new(Orders::queue());
        let (is_done, is_asking, answers) = Default::default();
        let relay = Relay {
            channels: Mutex::new(Channels { orders: Mailbox::Open(queue.clone()), ended: None }),
            is_done,
            file,
            aim: Mutex::new(Aim {
                stands_for,
                behind: 0,
                beyond: beyond.map(Box::new),
                fixed: 0,
                was_reset: false,
                has_gap: false,
                ballast: Ballast::Absent,
            }),
            lingers: AtomicBool::new(false),
            standing: Monitor::new(Standing::default()),
            pump: AtomicU8::new(halt::FREE),
            is_asking,
            answers,
        };
        (relay, Orders(Some(queue)))
    }

    /// It goes on where so many earlier ones end.
    pub(crate) fn after(self, behind: u8) -> Relay {
        lock(&self.aim).behind = behind;
        self
    }

    pub(crate) fn fix(self: &Arc<Relay>) -> Fixed {
        lock(&self.aim).fixed += 1;
        Fixed(self.clone())
    }

    /// The same, if it has had its turn and nobody else counts on it.
    pub(super) fn fix_alone(self: &Arc<Relay>) -> Option<Fixed> {
        let mut aim = lock(&self.aim);
        (aim.fixed == 0 && self.is_admitted()).then(|| {
            aim.fixed = 1;
            Fixed(self.clone())
        })
    }

    /// The pipe for another relay that is to go on where this one ends, and how many that may have to wait for. `None`: the home does not know of
    /// the pipe's first relay, or many wait for their turn.
    pub(crate) fn bequeath(&self) -> Option<(ObjectId, u8)> {
        let aim = lock(&self.aim);
        let StandsFor::Pipe(object) = aim.stands_for else { return None };
        let behind = match self.is_admitted() {
            true => 0,
            false => Some(aim.behind).filter(|behind| (1..PIPE_RELAYS_MAX).contains(behind))?,
        };
        Some((object, behind + 1))
    }

    /// Has it write to another pipe; says whether it does, when the former has all that was sent.
    pub(crate) async fn redirect(&self, way: Redirection) -> bool {
        let (done, told) = oneshot::channel();
        self.is_admitted() && self.order(Order::Redirect(way.into(), done), told).await
    }

    /// For its pump: it leads to another pipe from now on, unless anybody counts on the former.
    pub(super) fn try_aim_at(&self, pipe: ObjectId, drains: bool) -> bool {
        let mut aim = lock(&self.aim);
        let may = aim.fixed == 0 && self.standing.change(|it| std::mem::take(&mut it.is_admitted));
        if may {
            (aim.stands_for, aim.behind) = (StandsFor::Pipe(pipe), 1);
            aim.beyond = drains.then(|| Box::new(pipe));
        }
        may
    }

    /// None if anybody counts on its home, or has halted it.
    pub(crate) fn try_switch(self: &Arc<Relay>) -> Option<Switching> {
        let aim = lock(&self.aim);
        let begins = |it: &mut Standing| {
            it.course == Course::Runs && !std::mem::replace(&mut it.is_switching, true)
        };
        (aim.fixed == 0 && self.standing.change(begins)).then(|| Switching(self.clone()))
    }

    pub(super) fn is_switching(&self) -> bool {
        self.standing.get().is_switching
    }

    /// Waits until it is not.
    pub(super) async fn switched(&self) {
        self.standing.until(|it| (!it.is_switching).then_some(())).await;
    }

    fn stands_for(&self) -> StandsFor {
        lock(&self.aim).stands_for
    }

    /// The process's end: device and inode.
    pub(crate) fn file(&self) -> (u64, u64) {
        self.file
    }

    /// The pipe at its home that it writes to; `None` of other relays.
    pub(crate) fn pipe(&self) -> Option<ObjectId> {
        match self.stands_for() {
            StandsFor::Pipe(object) => Some(object),
            _ => None,
        }
    }

    /// The connection at its home that the process takes its end for; `None` of other relays.
    pub(crate) fn connection(&self) -> Option<ObjectId> {
        match self.stands_for() {
            StandsFor::Connection(object) | StandsFor::Pair(object) => Some(object),
            _ => None,
        }
    }

    /// Whether it stands for a connection that is no pair.
    pub(crate) fn is_unpaired_connection(&self) -> bool {
        matches!(self.stands_for(), StandsFor::Connection(_))
    }

    /// The socket at its home; `None` of other relays.
    pub(crate) fn socket(&self) -> Option<ObjectId> {
        match self.stands_for() {
            StandsFor::Carried(object) => Some(object),
            _ => self.connection(),
        }
    }

    /// Processes that write here go on at another node. The home is not told of an end before [`Relay::passed`].
    pub(super) fn begin_to_pass(&self) {
        self.standing.change(|it| it.heirs += 1);
    }

    /// The home has answered its stream.
    pub(super) fn note_admitted(&self) {
        self.standing.change(|it| it.is_admitted = true);
    }

    /// The same, by the end of the other direction: it finishes that if it takes the bytes.
    pub(super) fn note_answer(&self, end: Option<StreamEnd>) {
        if end != Some(StreamEnd::Finished) {
            self.note_gap();
        }
        self.note_admitted();
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.standing.get().is_admitted
    }

    /// Waits until all that they wrote has arrived, and the home knows this relay: if they wrote nothing it may not yet, and would not heed
    /// whom it names.
    pub(super) async fn gone_written(&self) {
        self.standing.until(|it| it.is_admitted.then_some(())).await;
        tokio::select! {
            () = self.drain() => {}
            () = self.standing.until(|it| it.is_drained.then_some(())) => {}
        }
    }

    /// The home knows of one who goes on.
    pub(crate) fn passed(&self) {
        self.standing.change(|it| it.heirs -= 1);
    }

    /// Whether the home is to hear of others before it hears of the end.
    pub(crate) fn is_passing(&self) -> bool {
        self.standing.get().heirs > 0
    }

    pub(super) async fn wait_until_passed(&self) {
        self.standing.change(|it| it.is_drained = true);
        self.standing.until(|it| (it.heirs == 0).then_some(())).await;
    }

    /// Bytes of its connection may be lost: an end of file, either way, is passed on as a reset from now on.
    pub(crate) fn note_reset(&self) {
        lock(&self.aim).was_reset = true;
    }

    /// A write to its socket has failed. The kernel tells of a reset once: a read finds the end afterwards, as if all had come.
    pub(super) fn note_error(&self, errno: Errno) {
        lock(&self.aim).was_reset |= errno == Errno::CONNRESET;
    }

    pub(super) fn was_reset(&self) -> bool {
        lock(&self.aim).was_reset
    }

    /// The last bytes of its stream may be lost: no other stream may go on behind them.
    pub(super) fn note_gap(&self) {
        lock(&self.aim).has_gap = true;
    }

    pub(crate) fn has_gap(&self) -> bool {
        lock(&self.aim).has_gap
    }

    /// One at a time; `act` must not wait.
    pub(super) fn with_ballast<R>(&self, act: impl FnOnce(&mut Ballast) -> R) -> R {
        act(&mut lock(&self.aim).ballast)
    }

    /// Something is on its way to the other end.
    pub(super) fn note_sent(&self) {
        self.is_asking.store(true, Ordering::Relaxed);
    }

    /// Something has come from there.
    pub(super) fn note_come(&self) {
        if self.is_asking.swap(false, Ordering::Relaxed)
            && self.answers.fetch_add(1, Ordering::Relaxed) == 0
        {
            ANSWERED.fetch_add(1, Ordering::Release);
        }
    }

    /// A number that grows when any relay gets an answer and had none to be [taken](Relay::take_answers).
    pub(crate) fn answered() -> u64 {
        ANSWERED.load(Ordering::Acquire)
    }

    /// How often an answer came since this was asked last.
    pub(crate) fn take_answers(&self) -> u32 {
        self.answers.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn is_of(&self, file: (u64, u64)) -> bool {
        self.file == file
    }

    /// Where a further relay carries on what this one has brought.
    pub(crate) fn beyond(&self) -> Option<ObjectId> {
        lock(&self.aim).beyond.as_deref().copied()
    }

    /// Waits until all that was written so far has reached its home, or never will.
    pub(crate) async fn drain(&self) {
        loop {
            let ((done, drained), socket) = (oneshot::channel(), self.socket());
            let is_drained = self.order(Order::Drain(done), drained).await;
            if is_drained || (!self.is_switching() && self.socket() == socket) {
                return;
            }
            // Its next pump has the rest.
            self.switched().await;
        }
    }

    /// Gives the pump an order and waits for its answer, or its end; says whether it has answered.
    async fn order(&self, order: Order, answer: oneshot::Receiver<()>) -> bool {
        let (orders, folded) = lock(&self.channels).orders.open(Orders::queue);
        folded.into_iter().for_each(Waker::wake);
        let mut order = Some(order);
        let given = orders.until(|queue| {
            let Some(given) = queue else { return Some(Err(())) };
            (given.orders.len() < ORDERS_MAX).then(|| {
                given.orders.extend(order.take());
                Ok(given.pump.take())
            })
        });
        let Ok(pump) = given.await else { return false };
        pump.into_iter().for_each(Waker::wake);
        answer.await.is_ok()
    }

    /// For a pump that has [put its orders aside](Orders::put_aside): waits until there may be any.
    pub(super) fn poll_ordered(&self, cx: &mut Context<'_>) -> Poll<()> {
        let is_empty =
            |queue: &Queue| queue.look(|it| it.as_ref().is_some_and(|it| it.orders.is_empty()));
        lock(&self.channels).orders.poll_opened(cx, is_empty)
    }

    /// It has them again.
    pub(super) fn take_up_orders(&self) -> Orders {
        Orders(Some(lock(&self.channels).orders.open(Orders::queue).0))
    }

    pub(crate) fn is_done(&self) -> bool {
        // Who writes nothing more to a socket may still read from it.
        let has_ended = || matches!(&lock(&self.channels).orders, Mailbox::Open(it) if it.look(Option::is_none));
        let is_written = || self.socket().is_none() && has_ended();
        self.is_done.load(Ordering::Acquire) || is_written()
    }

    /// Whether nobody has to know of it any more.
    pub(crate) fn is_spent(&self) -> bool {
        self.is_done() && !self.lingers.load(Ordering::Acquire)
    }

    /// It is done, and is to be known until the process's end is `closed`.
    pub(super) async fn linger(&self, closed: impl Future) {
        self.lingers.store(true, Ordering::Release);
        self.set_done();
        closed.await;
        self.lingers.store(false, Ordering::Release);
    }

    pub(crate) fn set_done(&self) {
        self.is_done.store(true, Ordering::Release);
        self.note_admitted();
        drop(lock(&self.channels).ended.take());
    }

    /// Waits for that.
    pub(super) async fn done(&self) {
        self.standing.until(|_| self.is_done.load(Ordering::Acquire).then_some(())).await;
    }
}

impl Orders {
    fn queue() -> Queue {
        Monitor::new(Some(Given::default()))
    }

    fn own(&self) -> &Queue {
        self.0.as_ref().expect("put aside only with the value")
    }

    pub(crate) async fn next(&mut self) -> Order {
        self.own().until(|queue| queue.as_mut()?.orders.pop_front()).await
    }

    /// Waits as [`Orders::next`] does, but takes nothing.
    pub(super) fn poll_given(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.own().change(|queue| match queue {
            Some(given) if given.orders.is_empty() => {
                *given = Given { orders: VecDeque::new(), pump: Some(cx.waker().clone()) };
                Poll::Pending
            }
            _ => Poll::Ready(()),
        })
    }

    /// They wait until the pump [takes them up](Relay::take_up_orders) again.
    pub(super) fn put_aside(mut self) {
        self.0 = None;
    }
}

impl Drop for Orders {
    fn drop(&mut self) {
        if let Some(queue) = &self.0 {
            queue.replace(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_ids::NodeId;
    use std::time::Duration;

    const PIPE: ObjectId = ObjectId { home: NodeId(1), serial: 6 };

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_drain_ends_with_its_pump_whenever_that_is() {
        for _ in 0..20_000 {
            let (relay, orders) = Relay::new((0, 0), None, StandsFor::Itself);
            let pump = tokio::spawn(async move { drop(orders) });
            let drained = tokio::time::timeout(Duration::from_secs(10), relay.drain()).await;
            assert!(drained.is_ok(), "the drain outlives its pump");
            pump.await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_relay_that_has_carried_nothing_passes_only_once_its_home_knows_it() {
        let (relay, orders) = Relay::new((0, 0), None, StandsFor::Itself);
        drop(orders);
        let mut gone = std::pin::pin!(relay.gone_written());
        assert!(tokio::time::timeout(Duration::ZERO, &mut gone).await.is_err());
        relay.note_admitted();
        gone.await;
    }

    #[tokio::test]
    async fn orders_wait_for_room_until_their_pump_takes_others_or_ends() {
        let (relay, mut orders) = Relay::new((0, 0), None, StandsFor::Itself);
        let (relay, mut drains) = (Arc::new(relay), tokio::task::JoinSet::new());
        for _ in 0..4 * ORDERS_MAX {
            let relay = relay.clone();
            drains.spawn(async move { relay.drain().await });
        }
        for _ in 0..2 * ORDERS_MAX {
            orders.next().await;
            tokio::task::yield_now().await;
            assert!(orders.own().look(|queue| queue.as_ref().unwrap().orders.len()) <= ORDERS_MAX);
        }
        drop(orders);
        drains.join_all().await;
    }

    #[test]
    fn new_answers_show_without_a_look_at_their_relay() {
        let (relay, _orders) = Relay::new((0, 0), None, StandsFor::Itself);
        for _ in 0..2 {
            let before = Relay::answered();
            relay.note_sent();
            relay.note_come();
            assert!(Relay::answered() > before);
            assert_eq!(relay.take_answers(), 1);
        }
    }

    #[test]
    fn a_first_relay_has_no_heir_before_its_home_knows_it() {
        let relay = |behind| Relay::new((0, 0), None, StandsFor::Pipe(PIPE)).0.after(behind);
        let relays = [0, 1, PIPE_RELAYS_MAX].map(relay);
        assert_eq!(relays.each_ref().map(Relay::bequeath), [None, Some((PIPE, 2)), None]);
        relays.iter().for_each(Relay::note_admitted);
        assert_eq!(relays.each_ref().map(Relay::bequeath), [Some((PIPE, 1)); 3]);
    }

    #[test]
    fn a_relay_keeps_to_the_pipe_that_its_heir_was_told() {
        let relay = Arc::new(Relay::new((0, 0), None, StandsFor::Pipe(PIPE)).0);
        let other = ObjectId { home: NodeId(2), ..PIPE };
        assert!(!relay.try_aim_at(other, false), "it has not had its turn");
        relay.note_admitted();
        assert!(relay.try_aim_at(other, false));
        let fixed = relay.fix();
        assert_eq!(fixed.bequeath(), Some((other, 2)));
        relay.note_admitted();
        assert!(!relay.try_aim_at(PIPE, false));
        drop(fixed);
        assert!(relay.try_aim_at(PIPE, false), "the move was given up");
    }

    #[test]
    fn a_socket_keeps_the_home_that_a_move_counts_on() {
        let relay = Arc::new(Relay::new((0, 0), None, StandsFor::Pair(PIPE)).0);
        let (fixed, next) = (relay.fix(), ObjectId { home: NodeId(2), ..PIPE });
        assert!(relay.try_switch().is_none());
        drop(fixed);
        let switching = relay.try_switch().unwrap();
        assert!(relay.try_switch().is_none() && relay.is_switching());
        switching.aim_at(next);
        drop(switching);
        assert_eq!((relay.stands_for(), relay.is_switching()), (StandsFor::Pair(next), false));
    }

    #[tokio::test]
    async fn a_relay_outlasts_the_word_about_each_of_its_heirs() {
        let (relay, _orders) = Relay::new((0, 0), None, StandsFor::Itself);
        relay.begin_to_pass();
        relay.begin_to_pass();
        relay.passed();
        assert!(relay.is_passing());
        let mut ended = std::pin::pin!(relay.wait_until_passed());
        assert!(tokio::time::timeout(Duration::ZERO, &mut ended).await.is_err());
        relay.passed();
        ended.await;
    }
}
