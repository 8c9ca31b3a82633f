//! The founder's side: changes of the table, and that all nodes follow them.

use crate::{Mounts, MountsError, reply_of};
use dunix_ids::{NodeId, VolumeId};
use dunix_transport::MeshError;
use dunix_volume::Volumes;
use dunix_wire::mounts::{MountsCall, MountsReply, Volume, VolumeRefusal, VolumeTable};
use std::{path::Path, pin::pin, sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::{sync::MutexGuard, task::JoinSet, time::timeout};

/// Pause before nodes are asked again to serve a volume that nobody does.
const APPOINT_AGAIN: Duration = Duration::from_secs(2);
/// How long a takeover waits for all nodes to follow the table. One that is slower may have to mount that volume anew.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(5);

/// The table, while no takeover can begin.
type Held<'a> = MutexGuard<'a, Volumes>;
type Answer = (NodeId, Result<MountsReply, MountsError>);

impl Mounts {
    /// Decides on a wish; `None`: it is none to the founder.
    pub(crate) async fn decide(&self, from: NodeId, call: MountsCall) -> Option<MountsReply> {
        let _turn = match call {
            MountsCall::Table => None,
            _ => Some(self.0.turn.lock().await),
        };
        let mut held = self.0.table.lock().await;
        let volumes = &mut *held;
        let result = match call {
            MountsCall::Table => return Some(MountsReply::Table(volumes.table().clone())),
            MountsCall::Create { name, source } => {
                if volumes.named(&name).is_ok() {
                    let joined = self.change(volumes, |table| table.join(from, &name, &source));
                    let reply = joined.await.map_or_else(MountsReply::Refused, MountsReply::Joined);
                    // Nothing is mounted otherwise than before.
                    self.publish(held).await;
                    return Some(reply);
                }
                let created = self.change(volumes, |table| table.create(from, &name, source));
                let volume = match created.await {
                    Ok(volume) => volume,
                    Err(refusal) => return Some(MountsReply::Refused(refusal)),
                };
                // Who does not know of a volume would not forget it.
                self.publish(held).await;
                return Some(MountsReply::Created(volume));
            }
            MountsCall::Serve(served) => {
                self.change_anyway(volumes, |table| table.serve(from, &served)).await;
                self.replace_gone(volumes).await;
                // Who cannot mount them has said so in its log: they are served all the same.
                self.publish(held).await;
                Ok(())
            }
            MountsCall::Follow => {
                let apply = MountsCall::Apply(volumes.table().clone());
                // It may hang, even for a volume that needs another node.
                drop(held);
                // It logs what it cannot mount.
                self.ask_one(from, &apply).await;
                Ok(())
            }
            MountsCall::Move { name, to } => self.move_volume(held, &name, to).await,
            MountsCall::Mount { name, path } => self.mount_all(held, &name, &path).await,
            MountsCall::Unmount { name } => self.unmount_all(held, &name).await,
            MountsCall::Remove { name } => self.remove_all(held, &name).await,
            MountsCall::Lend { .. }
            | MountsCall::IsUsed(_)
            | MountsCall::TakeOver(_)
            | MountsCall::Resign(_)
            | MountsCall::Discard(_)
            | MountsCall::Apply(_) => return None,
        };
        Some(reply_of(result))
    }

    /// Goes on with the newest table that others follow, in place of a lost one. They would pass a new one over as older, and
    /// what they have open would lead into new volumes of the same numbers.
    pub(crate) async fn recover(&self, volumes: &mut Volumes) {
        let others = self.0.mesh.peer_nodes();
        let answers = self.ask_each(others.into_iter(), &MountsCall::Table);
        for (_, answer) in answers.join_all().await {
            if let Ok(MountsReply::Table(table)) = answer {
                volumes.catch_up(table);
            }
        }
        if volumes.table().version > 0 {
            let kept = self.change(volumes, |_| Ok(())).await;
            tracing::warn!(?kept, "the table of volumes was lost, and is taken from other nodes");
        }
    }

    /// Changes the table, and keeps it before anybody hears of the change.
    async fn change<T>(
        &self,
        volumes: &mut Volumes,
        change: impl FnOnce(&mut Volumes) -> Result<T, VolumeRefusal>,
    ) -> Result<T, VolumeRefusal> {
        let mut changed = volumes.clone();
        let done = change(&mut changed)?;
        if let Some(kept) = self.0.kept.clone() {
            let table = changed.clone();
            let written = self.blocking(move || kept.write(&table)).await;
            written.map_err(|error| VolumeRefusal::NotKept(error.to_string()))?;
        }
        *volumes = changed;
        Ok(done)
    }

    /// Notes who serves, or takes a change back. The founder's next life has to know, too; but a full disk is not to keep files away.
    async fn change_anyway<T>(&self, volumes: &mut Volumes, note: impl Fn(&mut Volumes) -> T) {
        if let Err(refusal) = self.change(volumes, |table| Ok(note(table))).await {
            tracing::warn!(%refusal, "a change of volumes lasts until the founder ends");
            note(volumes);
        }
    }

    async fn remove_all(&self, mut held: Held<'_>, name: &str) -> Result<(), VolumeRefusal> {
        let volume = held.named(name)?.clone();
        self.change(&mut held, |table| table.remove(name)).await?;
        let followed = none_refuses(self.publish(held).await);
        self.ask_all(&MountsCall::Discard(volume)).join_all().await;
        followed
    }

    async fn mount_all(
        &self,
        mut held: Held<'_>,
        name: &str,
        path: &str,
    ) -> Result<(), VolumeRefusal> {
        self.change(&mut held, |table| table.mount(name, path)).await?;
        let followed = none_refuses(self.publish(held).await);
        if followed.is_err() {
            // What was mounted a moment ago and is in use already stays there; the next change tries again.
            let _ = self.take_back(|table| table.unmount(name)).await;
        }
        followed
    }

    async fn unmount_all(&self, held: Held<'_>, name: &str) -> Result<(), VolumeRefusal> {
        let volume = held.mounted(name)?.clone();
        drop(held);
        let name = volume.name;
        // A look first: who does not use it is not to miss it while another's node refuses.
        let mut answers = self.ask_all(&MountsCall::IsUsed(volume.id));
        while let Some(answer) = answers.join_next().await {
            answer.map_or(Ok(()), |answer| lets_go(&name, answer))?;
        }
        let mut held = self.0.table.lock().await;
        self.change(&mut held, |table| table.unmount(&name)).await?;
        let answers = self.publish(held).await;
        let followed = answers.into_iter().try_for_each(|answer| lets_go(&name, answer));
        if followed.is_err() {
            let path = volume.mounted_at.unwrap_or_default();
            self.take_back(|table| table.mount(&name, &path)).await?;
        }
        followed
    }

    /// Undoes the change of this turn.
    async fn take_back(
        &self,
        opposite: impl Fn(&mut Volumes) -> Result<(), VolumeRefusal>,
    ) -> Result<(), VolumeRefusal> {
        let mut held = self.0.table.lock().await;
        self.change_anyway(&mut held, opposite).await;
        none_refuses(self.publish(held).await)
    }

    /// Has another node serve a volume. If it cannot after all, the former one does again.
    async fn move_volume(
        &self,
        mut held: Held<'_>,
        name: &str,
        to: NodeId,
    ) -> Result<(), VolumeRefusal> {
        let volumes = &mut *held;
        let volume = volumes.named(name)?.clone();
        if volume.node == to {
            return Ok(());
        }
        let no_server = || VolumeRefusal::NoServer { name: name.to_owned(), node: to };
        // Nobody is to miss it for a node that has never been able to.
        if !volume.others.contains(&to) || !self.0.mesh.is_up(to) {
            return Err(no_server());
        }
        if let Some(other) = self.undecided(volume.id).await.filter(|other| *other != to) {
            let what = format!("{other} may be taking it over: move it there, or end that node");
            return Err(VolumeRefusal::Failed { name: volume.name, node: to, what });
        }
        if self.0.mesh.is_up(volume.node) {
            self.vacate(volumes.table(), &volume).await?;
        }
        let moved = self.appoint(volume.id, to).await;
        if moved {
            self.change_anyway(volumes, |table| table.hand_over(volume.id, to)).await;
        } else {
            self.replace_gone(volumes).await;
        }
        let followed = none_refuses(self.publish(held).await);
        if moved { followed } else { Err(no_server()) }
    }

    /// Has a volume's node resign.
    async fn vacate(&self, table: &VolumeTable, volume: &Volume) -> Result<(), VolumeRefusal> {
        let stays = |why: String| VolumeRefusal::Stays { name: volume.name.clone(), why };
        if let Some(below) = table.volumes.iter().find(|other| is_below(other, volume)) {
            return Err(stays(format!("volume {} is mounted below it", below.name)));
        }
        let answer = self.ask_one(volume.node, &MountsCall::Resign(volume.clone())).await;
        if let Some(MountsReply::Refused(refusal)) = answer {
            return Err(refusal);
        }
        self.0.vacant.lock().await.insert(volume.id);
        if answer != Some(MountsReply::Done) {
            // It may serve still.
            if self.undecided(volume.id).await.is_none() {
                self.0.undecided.lock().await.insert(volume.id, volume.node);
            }
            self.replace_later();
            return Err(stays(format!("node {} does not answer", volume.node)));
        }
        Ok(())
    }

    /// A node has gone: what it served others serve that can.
    pub(crate) async fn replace_node(&self) {
        let mut held = self.0.table.lock().await;
        if self.replace_gone(&mut held).await {
            self.publish(held).await;
        }
    }

    /// Returns whether something has changed. Who could not is asked again later: a shared file system stalls for a while when one of its machines dies.
    async fn replace_gone(&self, volumes: &mut Volumes) -> bool {
        let mut is_changed = false;
        for volume in volumes.table().volumes.clone() {
            if self.0.mesh.is_up(volume.node) && !self.0.vacant.lock().await.contains(&volume.id) {
                continue;
            }
            if let Some(node) = self.find_successor(&volume).await {
                self.change_anyway(volumes, |table| table.hand_over(volume.id, node)).await;
                tracing::info!(volume = volume.name, %node, "served by another node now");
                is_changed = true;
            }
        }
        is_changed
    }

    fn replace_later(&self) {
        if self.0.replaces_later.swap(true, Relaxed) {
            return;
        }
        let mounts = self.clone();
        self.0.runtime.spawn(async move {
            tokio::time::sleep(APPOINT_AGAIN).await;
            mounts.0.replaces_later.store(false, Relaxed);
            mounts.replace_node().await;
        });
    }

    /// Has the node that has resigned, or one that stands by, serve a volume; returns which does.
    async fn find_successor(&self, volume: &Volume) -> Option<NodeId> {
        for node in volume.servers().collect::<Vec<_>>() {
            let is_its_turn = self.undecided(volume.id).await.is_none_or(|other| other == node);
            if is_its_turn && self.0.mesh.is_up(node) {
                if self.appoint(volume.id, node).await {
                    return Some(node);
                }
                self.replace_later();
            }
        }
        None
    }

    /// Has a node serve a volume, before others ask it; returns whether it says that it does.
    async fn appoint(&self, volume: VolumeId, node: NodeId) -> bool {
        self.0.undecided.lock().await.insert(volume, node);
        let serves = match self.ask_one(node, &MountsCall::TakeOver(volume)).await {
            Some(MountsReply::Done) => true,
            Some(MountsReply::Refused(VolumeRefusal::Failed { .. })) => false,
            _ => return false,
        };
        self.0.undecided.lock().await.remove(&volume);
        if serves {
            self.0.vacant.lock().await.remove(&volume);
        }
        serves
    }

    /// Returns the node that may yet take a volume over. No other one is to be appointed.
    async fn undecided(&self, volume: VolumeId) -> Option<NodeId> {
        let asked = self.0.undecided.lock().await.get(&volume).copied();
        asked.filter(|node| self.0.mesh.is_up(*node))
    }

    /// Has all nodes follow the table, and lets go of that: a node may hang, even for a volume that needs a takeover.
    async fn publish(&self, held: Held<'_>) -> Vec<Answer> {
        let mut asked = self.ask_all(&MountsCall::Apply(held.table().clone()));
        let mut all = pin!(async move {
            let mut answers: Vec<Answer> = Vec::new();
            // `join_all` panics if the runtime ends.
            while let Some(answer) = asked.join_next().await {
                answers.extend(answer.ok());
            }
            answers
        });
        if let Ok(answers) = timeout(FOLLOWED_WITHIN, &mut all).await {
            return answers;
        }
        drop(held);
        all.await
    }

    /// Tells a node that has come how things are.
    pub(crate) async fn tell(&self, node: NodeId) {
        let table = self.0.table.lock().await.table().clone();
        if table.version > 0 {
            // One that is just starting asks by itself.
            let _ = self.ask(node, &MountsCall::Apply(table)).await;
        }
    }

    fn ask_all(&self, call: &MountsCall) -> JoinSet<Answer> {
        let others = self.0.mesh.peer_nodes().into_iter();
        self.ask_each(others.chain([self.0.me]), call)
    }

    fn ask_each(&self, nodes: impl Iterator<Item = NodeId>, call: &MountsCall) -> JoinSet<Answer> {
        let mut answers = JoinSet::new();
        for node in nodes {
            let (mounts, call) = (self.clone(), call.clone());
            answers.spawn_on(
                async move { (node, mounts.ask_follower(node, &call).await) },
                &self.0.runtime,
            );
        }
        answers
    }

    async fn ask_one(&self, node: NodeId, call: &MountsCall) -> Option<MountsReply> {
        match self.ask_follower(node, call).await {
            Err(MountsError::Refused(refusal)) => Some(MountsReply::Refused(refusal)),
            answer => answer.ok(),
        }
    }

    async fn ask_follower(
        &self,
        node: NodeId,
        call: &MountsCall,
    ) -> Result<MountsReply, MountsError> {
        let answer = self.ask(node, call).await;
        if let Err(MountsError::Unanswered(error)) = &answer {
            tracing::warn!(%node, %error, "a node does not follow the table of volumes");
        }
        answer
    }
}

/// A node that does not answer is taken to be gone, and asks when it is back.
fn none_refuses(answers: Vec<Answer>) -> Result<(), VolumeRefusal> {
    answers.into_iter().try_for_each(|(_, answer)| match answer {
        Err(MountsError::Refused(refusal)) => Err(refusal),
        _ => Ok(()),
    })
}

/// Judges an answer about an unmount. A node that is late is up, and may yet refuse; one that is gone or starts has no mount.
fn lets_go(name: &str, (node, answer): Answer) -> Result<(), VolumeRefusal> {
    let name = name.to_owned();
    match answer {
        Ok(MountsReply::Used(true)) => Err(VolumeRefusal::Busy { name, node }),
        Err(MountsError::Refused(refusal)) => Err(refusal),
        Err(MountsError::Unanswered(late @ (MeshError::TimedOut(_) | MeshError::Congested(_)))) => {
            Err(VolumeRefusal::Stays { name, why: late.to_string() })
        }
        _ => Ok(()),
    }
}

/// Whether a volume is mounted in another one: it is mounted anew when that gets another node.
fn is_below(inner: &Volume, outer: &Volume) -> bool {
    let paths = inner.mounted_at.as_ref().zip(outer.mounted_at.as_ref());
    paths.is_some_and(|(inner, outer)| inner != outer && Path::new(inner).starts_with(outer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_node_keeps_a_mount_and_one_that_is_gone_or_starts_does_not() {
        let node = NodeId(2);
        let errors =
            [MeshError::TimedOut(node), MeshError::Broken(node), MeshError::Unanswered(node)];
        let stays = errors.map(|error| lets_go("data", (node, Err(error.into()))).is_err());
        assert_eq!(stays, [true, false, false]);
    }
}
