//! Home: a connection that only passes through this node leaves it.
//!
//! ```text
//!  holder ~~ here ~led~ n2         becomes   holder ~~ n2: the socket by which n2 led it is the holder's
//!  holder ~~ here ~~ holder at n3  becomes   holder ~~ n3, which has made both sockets anew
//!
//!  holders halt --> questions wait --> described --Rehome--> holders switch; questions are asked anew
//!        `----------- anything is refused: all goes on as it was
//! ```
//! The relays of this node know nothing of it: they see the connection [end](super::switch).
//!
//! | [fault points](dunix_linux::fault) of | in their order |
//! |---|---|
//! | the home | `detour.halted`: all holders have; `detour.made`: the next home has answered; `detour.named`: to the first holder |
//! | the next one | `successor.asked`; `successor.made`: it has yet to answer |
//! | a holder | `switch.asked`; `switch.halted`: and has said so; `switch.named`; `switch.flushed` |
//!
//! Refuses: a socket that anybody else has, or that has no [image](super::ends).

use super::SHUT_WITHIN;
use super::ends::{self, Key};
use crate::node::Node;
use crate::remote::Holders;
use crate::remote::home::in_transit::own_has_passengers;
use crate::remote::home::objects::file_of;
use crate::remote::home::watch::ready_now;
use crate::remote::relays::home_sockets::{FIRST_LOOK, Running};
use dunix_ids::NodeId;
use dunix_linux::fault;
use dunix_transport::{FOREVER, MeshStream};
use dunix_wire::processes::rehoming::{ConnectedImage, ObjectImage};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, StreamOpening};
use dunix_wire::{Topic, encode};
use rustix::event::PollFlags;
use rustix::io::ioctl_fionread;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long both holders have stayed where they are before sockets are made anew for them: their next moves may undo the gain.
const SETTLED_AFTER: Duration = Duration::from_millis(800);
/// So many times as long as a look has taken passes before the next.
const RESTS_PER_LOOK: u32 = 10;
/// Most connections that leave at a time; further ones wait.
const LEAVING_MAX: usize = 16;
/// With more unread bytes a socket stays, unless the node is being emptied: each flush would let its writer get further ahead.
const UNREAD_MAX: u64 = 16 << 10;

/// A connection that can do without this node.
struct Detour {
    /// Both of its sockets, or one.
    ends: Vec<Running>,
    /// Then the names of its peer, by which this node leads it on.
    lead: Option<[SocketAddr; 2]>,
    to: NodeId,
}

impl Node {
    /// A socket's relay has begun.
    pub(crate) fn look_for_detours(self: &Arc<Node>) {
        let looks = self.homes.looks.get_or_init(|| {
            let (looks, begun) = mpsc::channel(1);
            // Not in the name of whatever has caused this relay.
            self.runtime.0.spawn(keep_looking(Arc::downgrade(self), begun));
            looks
        });
        // One word is as good as many.
        let _ = looks.try_send(());
    }

    /// Has the connections leave that are due for a look and can; all that can if the node `is_emptied`. Returns how long it took to find them.
    pub(super) async fn end_detours(self: &Arc<Node>, is_emptied: bool) -> Duration {
        let (node, began) = (self.clone(), Instant::now());
        let find = move || node.deserted(node.detours(is_emptied));
        let found = self.runtime.spawn_blocking(find).await.unwrap_or_default();
        let (took, mut leaving) = (began.elapsed(), JoinSet::new());
        for detour in found {
            if leaving.len() == LEAVING_MAX {
                leaving.join_next().await;
            }
            leaving.spawn(self.clone().end_detour(detour, is_emptied));
        }
        leaving.join_all().await;
        took
    }

    fn detours(&self, is_emptied: bool) -> Vec<Detour> {
        let is_due = |end: &Running| is_emptied || end.is_due;
        let is_settled = |end: &Running| is_emptied || end.age >= SETTLED_AFTER;
        let mut running = self.homes.carriers.look();
        running.retain(|end| end.holder != self.id);
        // The others matter as peers only.
        let seeks_peers = running.iter().any(|end| is_due(end) && is_settled(end));
        running.retain(|end| is_due(end) || seeks_peers);
        let key = |end: Running| Some((Key::of(&self.homes.connections.get(end.serial)?)?, end));
        let all: BTreeMap<Key, Running> = running.into_iter().filter_map(key).collect();
        let takes = |node: &NodeId| self.policy.takes_programs(*node);
        let detour = |(key, end): (&Key, &Running)| {
            if let Some(other) = all.get(&key.of_peer()) {
                let ends = vec![*end, *other];
                let is_ripe = ends.iter().any(is_due) && ends.iter().all(is_settled);
                let to = ends.iter().map(|end| end.holder).find(takes)?;
                // Each is found once.
                let is_first = end.serial < other.serial;
                return (is_ripe && is_first).then_some(Detour { ends, lead: None, to });
            }
            is_due(end).then_some(())?;
            let [own, peer] = ends::names_of(&self.homes.connections.get(end.serial)?)?;
            let to = self.extension.lead_with([peer, own])?.peer();
            takes(&to).then(|| Detour { ends: vec![*end], lead: Some([peer, own]), to })
        };
        all.iter().filter_map(detour).collect()
    }

    /// Those whose sockets nobody has but their relays. Looks at all processes.
    fn deserted(&self, mut detours: Vec<Detour>) -> Vec<Detour> {
        if detours.is_empty() {
            return detours;
        }
        let file = |end: &Running| file_of(self.homes.connections.get(end.serial)?.as_fd());
        let link = |(_, inode): (u64, u64)| format!("socket:[{inode}]").into_bytes();
        let ends = detours.iter().flat_map(|detour| &detour.ends);
        let holders = Holders::of(self, ends.filter_map(file).map(link));
        let is_deserted = |file: (u64, u64)| {
            holders.of_link(&link(file)).is_some_and(|all| all.is_empty())
                && self.homes.has_relays_only(file)
                && self.homes.carried.links(file).len() == 1
                && !holders.may_lack(self, file)
        };
        detours.retain(|detour| detour.ends.iter().all(|end| file(end).is_some_and(is_deserted)));
        detours
    }

    /// `None`: it stays, and nobody notices.
    async fn end_detour(self: Arc<Node>, detour: Detour, is_emptied: bool) -> Option<()> {
        // No relay is halted for what stays anyway.
        self.image_of_detour(&detour, is_emptied)?;
        let (mut talks, mut gates) = (Vec::new(), Vec::new());
        for end in &detour.ends {
            talks.push(timeout(SHUT_WITHIN, self.halt_holder(*end)).await.ok()??);
            gates.push(self.homes.connections.gate(end.serial)?);
        }
        let mut shut = Vec::new();
        for gate in &gates {
            shut.push(timeout(SHUT_WITHIN, gate.shut()).await.ok()?);
        }
        let call = ProcessesCall::Rehome(self.image_of_detour(&detour, is_emptied)?);
        // The other side does not leave for this one meanwhile.
        let lead = match detour.lead {
            Some(names) => Some(self.extension.lead_with(names)?),
            None => None,
        };
        fault::reach("detour", "halted");
        let successors = match self.insist(detour.to, &call).await {
            Some(ProcessesAnswer::Successors(all)) if all.len() == talks.len() => all,
            None if lead.is_some() => {
                // That node may have sent its end of file before it died.
                talks.iter_mut().for_each(MeshStream::finish);
                return None;
            }
            _ => return None,
        };
        drop(lead);
        fault::reach("detour", "made");
        tracing::debug!(node = %self.id, ?successors, "a connection has another home");
        for (at, next) in successors.into_iter().enumerate() {
            self.homes.note_replaced(detour.ends[at].serial, next);
            *shut[at] = true;
            // A holder that has died resets the connection.
            let _ = talks[at].send(encode(&next.object).into()).await;
            talks[at].finish();
            fault::reach("detour", "named");
        }
        for talk in &mut talks {
            // Until he has heard, questions would only come here again.
            let _ = timeout(SHUT_WITHIN, talk.recv()).await;
        }
        Some(())
    }

    /// Has the holder's relay halt for as long as a stream lasts.
    async fn halt_holder(&self, end: Running) -> Option<MeshStream> {
        let header = encode(&StreamOpening::Switch { object: end.serial });
        let opened = self.mesh.as_ref()?.open_stream(end.holder, Topic::Processes, header).await;
        let mut talk = opened.ok()?;
        talk.recv().await?;
        Some(talk)
    }

    fn image_of_detour(&self, detour: &Detour, is_emptied: bool) -> Option<ObjectImage> {
        let image = |end: &Running| -> Option<ConnectedImage> {
            let socket = self.homes.connections.get(end.serial)?;
            let relay = self.homes.carriers.relay(end.serial, end.holder)?;
            let ready = PollFlags::from_bits_retain(ready_now(&socket));
            let flows =
                ready.contains(PollFlags::OUT) && ioctl_fionread(&socket).ok()? <= UNREAD_MAX;
            // What goes beside the bytes would have the flush wait for their reader.
            let bears = ready.contains(PollFlags::PRI)
                || own_has_passengers(&socket)
                || (relay.is_waiting() && !ready.contains(PollFlags::RDHUP));
            (!bears && (flows || is_emptied)).then_some(())?;
            ends::image(self, &socket, end.holder)
        };
        match &detour.ends[..] {
            [end] => Some(ObjectImage::Led(Box::new(image(end)?))),
            [one, other] => Some(ObjectImage::Connection(Box::new([image(one)?, image(other)?]))),
            _ => None,
        }
    }
}

/// Looks whenever a socket is due, as long as the node lives.
async fn keep_looking(node: Weak<Node>, mut begun: mpsc::Receiver<()>) -> Option<()> {
    loop {
        let pause = node.upgrade()?.homes.carriers.next_look();
        if pause.is_some_and(|pause| pause.is_zero()) {
            let took = node.upgrade()?.end_detours(false).await;
            sleep(FIRST_LOOK.max(took * RESTS_PER_LOOK)).await;
        } else if let Ok(word) = timeout(pause.unwrap_or(FOREVER), begun.recv()).await {
            word?;
            sleep(FIRST_LOOK).await;
        }
    }
}
