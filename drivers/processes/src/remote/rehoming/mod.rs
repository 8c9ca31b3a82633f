//! A node that is being emptied gives what it keeps for processes elsewhere to a node of these, so that its end is not theirs.
//!
//! ```text
//!  kept --gates shut--> described --Rehome--> forwarded --Rehomed, to each holder--> let go by all: forgotten
//!    ^--------- refused ----'
//! ```
//! A call that meets a shut [`Gate`], or waits behind one, has had no effect, and its shim makes it anew. Relays get a [shortcut](super::relays::shortcut).
//! Connections leave any node that is a [detour](detours) for them.
//!
//! Refuses: all that has no [image](images); and everything while a process is here or coming, which may have the descriptions, too.
//! Invariant: the old home holds a successor as long as anybody holds what that has replaced, or is on his way with it.

mod detours;
mod ends;
mod gate;
mod holder;
mod images;
mod named;
mod switch;

pub(super) use gate::Gate;
pub(super) use holder::Snapshots;
pub(super) use images::listener_image;

use super::holder::passing;
use super::home::watch::{IN, ready_now};
use super::{Holders, Object};
use crate::node::Node;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_wire::processes::rehoming::{ObjectImage, Successor};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, ProcessesMessage, SharedName};
use images::{Bond, Group};
use rustix::net::{Shutdown, shutdown};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::RwLockWriteGuard;

/// The pause between two looks at what is kept: nothing tells when the last process has closed something, or has arrived with it. It
/// doubles while nothing changes.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(1);
/// How long calls that are under way may take to end, and a server to take what has come. New ones wait meanwhile.
const SHUT_WITHIN: Duration = Duration::from_secs(1);

impl Node {
    /// Gives away what can be, until the node takes programs again.
    pub(crate) async fn rehome_all(self: Arc<Node>) {
        let Ok(_alone) = self.homes.rehoming.try_lock() else { return };
        let (mut pause, mut before) = (LOOK_AGAIN, None);
        while !self.policy.takes_programs(self.id) {
            if self.is_vacant() {
                for group in Group::all(&self) {
                    self.rehome(&group).await;
                }
                self.cut_all_short();
                self.end_detours(true).await;
            }
            let now = Some((self.is_vacant(), self.homes.count(self.id)));
            pause = if now == before { LOOK_AGAIN_MAX.min(pause * 2) } else { LOOK_AGAIN };
            before = now;
            tokio::time::sleep(pause).await;
        }
    }

    /// Whether no process runs here, is coming or has yet to leave.
    fn is_vacant(&self) -> bool {
        self.look(|state| {
            state.locals.values().all(|local| local.is_ending)
                && state.launches.is_empty()
                && state.adoptions == 0
                && state.moves.counts() == (0, 0)
        })
    }

    /// `None`: it stays, and nobody notices.
    async fn rehome(self: &Arc<Node>, group: &Group) -> Option<()> {
        let holders = group.objects.iter().flat_map(|(serial, _)| self.homes.holders_of(*serial));
        let to = holders.filter(|it| *it != self.id).find(|it| self.policy.takes_programs(*it))?;
        // No call is disturbed for what stays anyway.
        let name = match self.image_of(group, to).await?.0 {
            ObjectImage::Named(image) => Some(named::name_of(&image)),
            _ => None,
        };
        self.is_found_here(group.bond, name.clone()).await.then_some(())?;
        let _connects = tokio::time::timeout(SHUT_WITHIN, self.lull(group)).await.ok()??;
        let mut shut = Vec::new();
        for (_, object) in &group.objects {
            let gate = tokio::time::timeout(SHUT_WITHIN, object.gate().shut()).await.ok()?;
            shut.push((gate, passing::nothing().ok()?));
        }
        self.is_vacant().then_some(())?;
        let (image, offer) = self.image_of(group, to).await?;
        let listens = matches!(image, ObjectImage::Listeners(_));
        let successors = match self.insist(to, &ProcessesCall::Rehome(image)).await {
            Some(ProcessesAnswer::Successors(all)) if all.len() == shut.len() => all,
            _ => {
                // That node may have taken it before it failed.
                self.take_name(name?).await.ok()?;
                return None;
            }
        };
        offer.was_taken();
        tracing::debug!(node = %self.id, %to, ?successors, "objects have another home");
        let listeners = group.objects.iter().filter(|_| listens);
        let listeners: Vec<_> = listeners.filter_map(|(_, it)| it.duplicate().ok()).collect();
        let ends: Vec<_> = listeners.iter().map(|it| self.homes.note_end(it)).collect();
        for ((&(serial, _), next), (mut gate, nothing)) in
            group.objects.iter().zip(successors).zip(shut)
        {
            self.homes.replace(serial, nothing, next);
            *gate = true;
            self.runtime.spawn(self.clone().spread_word(serial, next));
        }
        if let Some(name) = name {
            self.names.forget(&name);
            for listener in group.descriptions() {
                // It refuses from now on, however late it is closed; that never fails.
                let _ = shutdown(listener, Shutdown::Read);
            }
        }
        if listens {
            let is_datagram = matches!(group.bond, Bond::Datagrams(_));
            let extension = self.extension.clone();
            self.runtime.spawn(async move {
                extension.handle_port_leaving(listeners, is_datagram, to).await;
                drop(ends);
            });
        }
        Some(())
    }

    /// Whether the fabric has a name or a port of UDP here. One that a socket has got without asking may be somebody else's.
    async fn is_found_here(&self, bond: Bond, name: Option<SharedName>) -> bool {
        let found = async {
            match (bond, name) {
                (Bond::Datagrams(port), _) => self.extension.port_holder(port, true).await,
                (_, Some(name)) => self.find_keeper(name, false).await.ok().flatten(),
                _ => Some(self.id),
            }
        };
        tokio::time::timeout(SHUT_WITHIN, found).await == Ok(Some(self.id))
    }

    /// Waits until sockets are empty whose queues cannot follow them. Returns what keeps further connections away; `None`: they stay.
    async fn lull(&self, group: &Group) -> Option<Option<RwLockWriteGuard<'_, bool>>> {
        let is_filled = |it: &Object| ready_now(&it.original) & IN != 0;
        let is_stuck = |it: &Object| !it.is_served.swap(false, Relaxed) && is_filled(it);
        let connects = match group.bond {
            // Nobody is to wait, at each look, for a server that takes nothing.
            Bond::Named(_) | Bond::Datagrams(_)
                if group.objects.iter().any(|(_, it)| is_stuck(it)) =>
            {
                return None;
            }
            Bond::Named(_) => Some(self.names.connects.shut().await),
            Bond::Datagrams(_) => None,
            _ => return Some(None),
        };
        while group.objects.iter().any(|(_, it)| is_filled(it)) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Some(connects)
    }

    async fn image_of(
        self: &Arc<Node>,
        group: &Group,
        to: NodeId,
    ) -> Option<(ObjectImage, super::Offer)> {
        let (node, group) = (self.clone(), group.clone());
        let describe = move || {
            (!Holders::may_any_be_received(&node)).then(|| group.describe(&node, to)).flatten()
        };
        self.runtime.spawn_blocking(describe).await.ok()?
    }

    /// Tells all who hold an object of its successor, and then lets go of that.
    async fn spread_word(self: Arc<Node>, serial: u64, next: Successor) {
        let mut pause = LOOK_AGAIN;
        loop {
            for holder in self.homes.holders_of(serial) {
                self.tell_successor(serial, holder).await;
            }
            if self.homes.get(serial).is_none() {
                break;
            }
            tokio::time::sleep(pause).await;
            pause = LOOK_AGAIN_MAX.min(pause * 2);
        }
        let (ObjectId { home, serial: object }, pid) = (next.object, Pid::INIT);
        self.tell(home, &ProcessesMessage::RemoteClosed { object, pid, times: 1 });
    }

    /// Has the processes of a node use the successor of an object, if it has one.
    pub(super) async fn tell_successor(&self, object: u64, holder: NodeId) {
        let Some(next) = self.homes.successor(object) else { return };
        self.insist(holder, &ProcessesCall::Rehomed { object, next }).await;
    }
}
