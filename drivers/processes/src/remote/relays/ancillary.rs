//! Descriptors that come with the bytes of a relayed socket (unix(7), `SCM_RIGHTS`), who sends them (`SCM_CREDENTIALS`), urgent bytes (tcp(7), `MSG_OOB`),
//! and the word that its peer reads no more (shutdown(2), `SHUT_RD`).
//!
//! ```text
//!  send_from --all before has arrived--> bear --call: bytes, images--> admit -> receive_into
//! ```
//! Such a message leaves the stream: it is a call, made once all earlier bytes have been
//! consumed and answered once its own are in the other socket. So it keeps its place, and what is not
//! delivered is let go on both sides.

use super::mailbox::Mailbox;
use super::monitor::Monitor;
use super::rows;
use crate::node::{Node, lock};
use crate::remote::holder::calls::outcome_of;
use crate::remote::holder::passing::Passed;
use crate::remote::home::credentials::Known;
use crate::remote::home::execute::failed;
use crate::remote::home::in_transit::Hands;
use crate::remote::home::sockets::for_credentials;
use bytes::Bytes;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::{Errno, Result};
use dunix_transport::{FOREVER, PATIENCE, StreamSender};
use dunix_wire::Topic;
use dunix_wire::processes::{
    BorneKind, BorneMessage, CallExtra, CallOutcome, DescriptorImage, ProcessesCall,
};
use litemap::LiteMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The answer where no such socket is relayed, and how soon it is asked again then. If it is no longer, its stream ends, too.
const NO_RELAY: Errno = Errno::NOTCONN;
const AGAIN_AFTER: Duration = Duration::from_millis(2);

/// The relayed sockets of this node.
#[derive(Debug, Default)]
pub(crate) struct Bearings(Mutex<LiteMap<Side, Mailbox<Inlet>>>);

/// Takes the messages for one socket, one at a time; a further one waits.
#[derive(Debug)]
struct Inlet(Monitor<Slot>);

#[derive(Debug, Default)]
struct Slot {
    message: Option<Box<Message>>,
    is_closed: bool,
    /// Who [sleeps](Borne::poll_come) until a message comes.
    pump: Option<Waker>,
}

impl Inlet {
    fn new() -> Inlet {
        Inlet(Monitor::new(Slot::default()))
    }

    /// Drops the message if it is closed first.
    async fn put(&self, message: Message) {
        let mut message = Some(Box::new(message));
        let attempt = |slot: &mut Slot| {
            let has_room = slot.message.is_none();
            if has_room && !slot.is_closed {
                slot.message = message.take();
            }
            has_room.then(|| slot.pump.take())
        };
        self.0.until(attempt).await.into_iter().for_each(Waker::wake);
    }

    async fn take(&self) -> Box<Message> {
        self.0.until(|slot| slot.message.take()).await
    }

    fn close(&self) {
        self.0.replace(Slot { message: None, is_closed: true, pump: None });
    }
}

/// This node's side of a relay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Side {
    /// That of the object at the home.
    pub(super) serial: u64,
    /// Who has the other one.
    pub(super) peer: NodeId,
    /// A node can have both.
    pub(super) is_home: bool,
}

/// A message for a socket of this node.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) bytes: Vec<u8>,
    pub(super) descriptors: Vec<OwnedFd>,
    pub(super) kind: BorneKind,
    /// Who it is, of [`BorneKind::Sender`].
    pub(super) sender: Option<Known>,
    /// Told when all is in the socket.
    pub(super) done: oneshot::Sender<()>,
}

/// Sends messages from a relayed socket of this node.
#[derive(Clone)]
pub(super) struct Bearer {
    node: Arc<Node>,
    own: Side,
}

/// The messages for a relayed socket of this node, as long as it is relayed.
pub(super) struct Borne {
    node: Weak<Node>,
    own: Side,
    /// `None` while its pump is folded.
    messages: Option<Arc<Inlet>>,
}

impl Drop for Borne {
    fn drop(&mut self) {
        let known = self.node.upgrade().and_then(|node| lock(&node.bearings.0).remove(&self.own));
        if let Some(Mailbox::Open(messages)) = known {
            messages.close();
        }
        self.messages.iter().for_each(|messages| messages.close());
    }
}

impl Borne {
    pub(super) fn side(&self) -> Side {
        self.own
    }

    /// What sends messages the other way; `None` if the node is no more.
    pub(super) fn bearer(&self) -> Option<Bearer> {
        Some(Bearer { node: self.node.upgrade()?, own: self.own })
    }

    fn inlet(&mut self) -> &Inlet {
        self.messages.get_or_insert_with(|| {
            let open = |node: Arc<Node>| {
                Some(lock(&node.bearings.0).get_mut(&self.own)?.open(Inlet::new).0)
            };
            self.node.upgrade().and_then(open).unwrap_or_else(|| Inlet::new().into())
        })
    }

    pub(super) async fn next(&mut self) -> Box<Message> {
        self.inlet().take().await
    }

    /// Waits as [`Borne::next`] does, but takes nothing.
    pub(super) fn poll_come(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.inlet().0.change(|slot| {
            slot.pump = Some(cx.waker().clone());
            if slot.message.is_some() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// The same for a pump that is folded: waits until one may come.
    pub(super) fn poll_announced(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.messages = None;
        let Some(node) = self.node.upgrade() else { return Poll::Pending };
        let is_empty = |inlet: &Inlet| inlet.0.look(|slot| slot.message.is_none());
        lock(&node.bearings.0)
            .get_mut(&self.own)
            .map_or(Poll::Pending, |it| it.poll_opened(cx, is_empty))
    }

    /// Those of no node, and what brings this one.
    #[cfg(test)]
    pub(super) fn with(message: Message) -> (Borne, impl Future<Output = ()>) {
        let (inlet, own) =
            (Arc::new(Inlet::new()), Side { serial: 1, peer: NodeId(1), is_home: true });
        let borne = Borne { node: Weak::new(), own, messages: Some(inlet.clone()) };
        (borne, async move { inlet.put(message).await })
    }
}

impl Bearer {
    pub(super) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    pub(super) fn hands(&self) -> &Arc<Hands> {
        self.node.passing.hands()
    }

    /// Sends a message in its place behind what the stream has sent; an error if the other end is gone.
    /// Descriptors that cannot be sent are lost, their bytes are not.
    pub(super) async fn bear(
        &self,
        stream: &mut StreamSender,
        bytes: Bytes,
        descriptors: Vec<OwnedFd>,
    ) -> core::result::Result<(), ()> {
        let Ok(mut offer) = self.node.describe_received(self.own.peer, descriptors).await else {
            return stream.send(bytes).await.map_err(drop);
        };
        let (bytes, images) = (bytes.to_vec(), std::mem::take(&mut offer.descriptors));
        let outcome = self.call(stream, bytes, images, BorneKind::Plain).await?;
        if outcome.extra == CallExtra::Taken {
            offer.was_taken();
        }
        if outcome.value < 0 { Err(()) } else { Ok(()) }
    }

    /// The same with an urgent byte. Where the other end cannot have one, it is lost.
    pub(super) async fn bear_urgent(
        &self,
        stream: &mut StreamSender,
        byte: u8,
    ) -> core::result::Result<(), ()> {
        self.call(stream, vec![byte], Vec::new(), BorneKind::Urgent).await.map(drop)
    }

    /// The same with whom the control data of the next bytes names.
    pub(super) async fn bear_sender(
        &self,
        stream: &mut StreamSender,
        mut control: Vec<u8>,
    ) -> core::result::Result<(), ()> {
        let mut words = [0; 3];
        for_credentials(&mut control, |credentials| {
            self.node.rename(credentials);
            words = std::array::from_fn(|at| u32::from_ne_bytes(credentials.as_chunks().0[at]));
        });
        let [pid, uid, gid] = words;
        self.call(stream, Vec::new(), Vec::new(), BorneKind::Sender { pid, uid, gid })
            .await
            .map(drop)
    }

    /// Has the other end take no more from its peer. That has no place among the bytes.
    pub(super) fn bear_refusal(self) {
        let body = self.body_of(Vec::new(), Vec::new(), BorneKind::Refusal);
        tokio::spawn(async move { self.send(body).await });
    }

    async fn call(
        &self,
        stream: &mut StreamSender,
        bytes: Vec<u8>,
        descriptors: Vec<DescriptorImage>,
        kind: BorneKind,
    ) -> core::result::Result<CallOutcome, ()> {
        stream.drained().await.map_err(drop)?;
        let (body, began) = (self.body_of(bytes, descriptors, kind), Instant::now());
        // A first message may overtake the opening of its stream.
        let sent = async {
            loop {
                let outcome = self.send(body.clone()).await.ok_or(())?;
                if outcome.value != failed(NO_RELAY).value || began.elapsed() > PATIENCE {
                    return Ok(outcome);
                }
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        };
        tokio::select! {
            outcome = sent => outcome,
            _ = stream.closed() => Err(()),
        }
    }

    fn body_of(
        &self,
        bytes: Vec<u8>,
        descriptors: Vec<DescriptorImage>,
        kind: BorneKind,
    ) -> Vec<u8> {
        let Side { serial, peer, is_home } = self.own;
        let relay = ObjectId { home: if is_home { self.node.id } else { peer }, serial };
        let message = BorneMessage { relay, is_for_home: !is_home, bytes, descriptors, kind };
        dunix_wire::encode(&ProcessesCall::Bear(message))
    }

    async fn send(&self, body: Vec<u8>) -> Option<CallOutcome> {
        let answer =
            self.node.mesh.as_ref()?.call(self.own.peer, Topic::Processes, body, FOREVER).await;
        Some(outcome_of(answer.ok().as_deref()))
    }
}

impl Node {
    /// What takes the messages for a relayed socket of this node.
    pub(super) fn bearing(self: &Arc<Node>, own: Side) -> Borne {
        let former =
            rows::insert(&mut lock(&self.bearings.0), own, Mailbox::Shut(Waker::noop().clone()));
        drop(former);
        Borne { node: Arc::downgrade(self), own, messages: None }
    }

    /// A peer has borne a message here.
    pub(crate) async fn take_borne(
        self: &Arc<Node>,
        from: NodeId,
        message: BorneMessage,
    ) -> CallOutcome {
        let BorneMessage { relay, is_for_home, bytes, descriptors, kind } = message;
        let side = Side { serial: relay.serial, peer: from, is_home: is_for_home };
        let is_ours = relay.home == if is_for_home { self.id } else { from };
        let known =
            lock(&self.bearings.0).get_mut(&side).filter(|_| is_ours).map(|it| it.open(Inlet::new));
        let Some((messages, folded)) = known else { return failed(NO_RELAY) };
        folded.into_iter().for_each(Waker::wake);
        let _in_hand = self.passing.hands().take();
        let descriptors = self.delivered(descriptors).await.unwrap_or_else(|error| {
            tracing::warn!(node = %self.id, %from, %error, "descriptors of a message are lost");
            Vec::new()
        });
        let (done, told) = oneshot::channel();
        let sender = match kind {
            BorneKind::Sender { pid, uid, gid } if let Some(pid) = Pid::new(pid) => {
                self.sender(pid, Some([uid, gid])).await
            }
            _ => None,
        };
        messages.put(Message { bytes, descriptors, kind, sender, done }).await;
        let is_done = told.await.is_ok();
        let outcome = if is_done { CallOutcome::default() } else { failed(Errno::PIPE) };
        // Delivered or not, the descriptors were this node's to let go.
        CallOutcome { extra: CallExtra::Taken, ..outcome }
    }

    /// What goes into a socket of this node for what a peer has described.
    pub(crate) async fn delivered(
        self: &Arc<Node>,
        images: Vec<DescriptorImage>,
    ) -> Result<Vec<OwnedFd>> {
        let admitted: Vec<Passed> = self.admit(images).await?;
        admitted.into_iter().map(|passed| self.underway(passed)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_wait_for_room_until_their_inlet_is_closed() {
        let inlet = &Inlet::new();
        let bear = |byte: u8| async move {
            let ((done, told), kind) = (oneshot::channel(), BorneKind::Plain);
            let (bytes, descriptors) = (vec![byte], Vec::new());
            inlet.put(Message { bytes, descriptors, kind, sender: None, done }).await;
            told.await.is_ok()
        };
        let pump = async {
            for byte in [1_u8, 2] {
                let Message { bytes, done, .. } = *inlet.take().await;
                assert_eq!(bytes, [byte]);
                done.send(()).unwrap();
            }
            inlet.close();
        };
        let (one, two, three, ()) = tokio::join!(biased; bear(1), bear(2), bear(3), pump);
        assert_eq!([one, two, three], [true, true, false]);
    }
}
