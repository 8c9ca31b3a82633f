//! The target's task of one move: makes the processes ready, then does what it is ordered.

use super::admission::for_want_of_memory;
use super::handover::Order;
use super::source::micros;
use crate::apart::SideBySide;
use crate::call::errno_of;
use crate::inspect::ProcessEvent;
use crate::moving::parked::script::host;
use crate::moving::{Arrival, Arriving, Made, Nearly, Origin};
use crate::node::{KILLED, Node};
use crate::remote::CameBy;
use dunix_ids::{NodeId, Pid};
use dunix_linux::Errno;
use dunix_migration::Input;
use dunix_wire::decode;
use dunix_wire::processes::resident::ResidentImage;
use dunix_wire::processes::{
    Departure, Member, MoveId, Package, PagesHeader, ProcessRecord, Refusal, Rusage,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::mpsc;

/// What the task is ordered: to adopt the processes, or anything else, which discards them.
struct Orders {
    coming: mpsc::Receiver<Order>,
    is_to_adopt: bool,
}

impl Orders {
    /// Waits for the order; it may be given up, and asked again if it has said yes.
    async fn is_to_adopt(&mut self) -> bool {
        self.is_to_adopt =
            self.is_to_adopt || matches!(self.coming.recv().await, Some(Order::Adopt));
        self.is_to_adopt
    }

    async fn discarded(&mut self) {
        if self.is_to_adopt().await {
            std::future::pending().await
        }
    }
}

impl Node {
    /// Runs the move to its end.
    pub(super) async fn come(
        self: Arc<Node>,
        id: MoveId,
        from: NodeId,
        package: Package,
        orders: mpsc::Receiver<Order>,
    ) {
        let mut orders = Orders { coming: orders, is_to_adopt: false };
        let came = Instant::now();
        let Package { members, frozen_micros, if_welcome, given_up, pattern, .. } = package;
        let records: Vec<ProcessRecord> =
            members.iter().map(|member| member.record.clone()).collect();
        let (oom_kills, mut needed) = (self.oom_kills_before(id), 0);
        let prepared = async {
            if if_welcome && !self.policy.takes_programs(self.id) {
                // Whoever sends them has not heard of that yet.
                Err(Refusal::TargetFull)
            } else {
                self.prepare_all((id, from), members, pattern, (&mut orders, &mut needed)).await
            }
        };
        let (prepared, witness) =
            tokio::join!(biased; prepared, async { self.oom_kills.witness() });
        self.forget_laid(id);
        let fail = |mut refusal| {
            if witness.knows_any(oom_kills) {
                refusal = for_want_of_memory(refusal, needed);
            }
            self.advance_move(Input::Failed { id, refusal });
        };
        let (arrivals, objects) = match prepared {
            Ok(prepared) => prepared,
            Err(refusal) => return fail(refusal),
        };
        self.advance_move(Input::Ready { id });
        // Else the arrivals are dropped, and with them the host processes.
        if orders.is_to_adopt().await {
            let pids: Vec<Pid> = records.iter().map(|record| record.pid).collect();
            let taken_in = self.take_in((id, from), records, arrivals, (&objects, given_up));
            let Ok(arriving) = taken_in.await.map_err(fail) else { return };
            let frozen_micros = frozen_micros.saturating_add(micros(came.elapsed()));
            arriving.iter().for_each(Arriving::ask_for_rest);
            for &pid in &pids {
                self.announce(|| ProcessEvent::Moved { pid, from, frozen_micros });
            }
            if let Some(pattern) = pattern {
                self.lay_spare(from, pattern);
            }
            let (mut bytes, mut lost) = (0, Vec::new());
            for (&pid, arriving) in pids.iter().zip(arriving) {
                // Pages that never come are the end of the process, which needs none then.
                match arriving.complete().await {
                    Ok(more) => bytes += more,
                    Err(_) => lost.push(pid),
                }
            }
            // Who was killed for want of memory lacks no pages either.
            lost.extend(witness.victims().await);
            let lost = pids.into_iter().filter(|pid| lost.contains(pid)).collect();
            self.advance_move(Input::Whole { id, bytes, lost });
            self.arrived.notify_waiters();
        }
    }

    /// Makes all processes of a move ready, side by side. If one cannot be, none is. Of a lone one the source hears a little before (decision 0081).
    /// `needed` is set to the bytes that they hold.
    async fn prepare_all(
        self: &Arc<Node>,
        (id, from): (MoveId, NodeId),
        members: Vec<Member>,
        pattern: Option<MoveId>,
        (orders, needed): (&mut Orders, &mut u64),
    ) -> Result<(Vec<Arrival>, Arc<Made>), Refusal> {
        for member in &members {
            self.after_last_stay(member.record.pid).await.map_err(refusal_of)?;
        }
        let decoded = members.iter().map(|member| decode::<ResidentImage>(&member.image));
        let images = decoded.collect::<Result<Vec<_>, _>>().map_err(|_| Refusal::Protocol)?;
        *needed = images.iter().map(|image| image.held_bytes).fold(0, u64::saturating_add);
        let (Some(first), Some(asked)) = (images.first(), members.first()) else {
            return Err(Refusal::Protocol);
        };
        let (objects, asked) =
            (Arc::new(Made::make(self, from, &first.common).await?), asked.record.pid);
        let node = self.clone();
        let nearly: Nearly = Box::new(move || node.advance_move(Input::Ready { id }));
        let mut nearly = (members.len() == 1).then_some(nearly);
        let mut preparing = SideBySide::new();
        for ((member, Member { record, is_drafted, .. }), image) in (0..).zip(members).zip(images) {
            let (node, objects, nearly) = (self.clone(), objects.clone(), nearly.take());
            let laid = self.take_laid(id, record.pid).filter(|_| is_drafted);
            if is_drafted && laid.is_none() && pattern.is_none() {
                return Err(host(Errno::STALE, "finding what was made ready for it"));
            }
            preparing.add(
                async move {
                    let pages = PagesHeader { id, member };
                    let laid = match pattern.filter(|_| is_drafted) {
                        Some(pattern) => match node.laid_by(from, pattern).await {
                            Ok(laid) => Some(laid),
                            Err(refusal) => return (member, record.pid, Err(refusal)),
                        },
                        None => laid,
                    };
                    let origin = Origin { from, pages, laid, nearly };
                    let arrival = Arrival::prepare(&node, &record, image, objects, origin);
                    (member, record.pid, arrival.await)
                },
                &self.runtime,
            );
        }
        let mut arrivals = BTreeMap::new();
        while let Some(prepared) = tokio::select! {
            prepared = preparing.join_next() => prepared,
            () = orders.discarded() => return Err(Refusal::Cancelled),
        } {
            let (member, pid, arrival) = prepared.map_err(|_| Refusal::ShuttingDown)?;
            arrivals.insert(member, arrival.map_err(|refusal| refusal.about(pid, asked))?);
        }
        objects.seal()?;
        Ok((arrivals.into_values().collect(), objects))
    }

    /// Makes them processes of this node, all in one step, and lets them run.
    async fn take_in(
        self: &Arc<Node>,
        (id, from): (MoveId, NodeId),
        records: Vec<ProcessRecord>,
        mut arrivals: Vec<Arrival>,
        (objects, given_up): (&Made, Vec<(u64, u32)>),
    ) -> Result<Vec<Arriving>, Refusal> {
        let pids: Vec<Pid> = records.iter().map(|record| record.pid).collect();
        self.with(|state, now| {
            if state.is_shutting_down {
                return Err(Refusal::ShuttingDown);
            }
            if arrivals.iter().any(Arrival::has_ended) {
                return Err(Refusal::Ended);
            }
            let adopted = state.table.adopt_moving(now, from, records);
            adopted.map_err(|errno| refusal_of(errno_of(errno)))?;
            let came_by = CameBy::new(from, Departure::Move(id), false);
            for (arrival, &pid) in arrivals.iter_mut().zip(&pids) {
                if let Err(errno) = arrival.bind(state, now) {
                    // It is adopted, and whoever was told so cannot be told otherwise.
                    tracing::error!(node = %self.id, %pid, %errno, "a process is lost at its arrival");
                    state.table.exited(now, pid, KILLED, Rusage::default());
                } else if let Some(local) = state.locals.get_mut(&pid) {
                    local.remote.came_by = Some(came_by.clone());
                }
            }
            Ok(())
        })?;
        self.settle_effects();
        let closed = self.homes.take_all_back(given_up, from);
        objects.publish().await;
        self.adopt_names(objects.segment_names()).await;
        self.adopt_names(arrivals.iter().flat_map(Arrival::shared_files).collect()).await;
        closed.await;
        pids.first().into_iter().for_each(|pid| objects.start_relays(self, *pid));
        let bytes = arrivals.iter().map(Arrival::bytes).sum();
        let arriving = arrivals.into_iter().map(Arrival::release).collect();
        for pid in pids {
            self.note(pid, format!("came from {from} while it ran, with {bytes} bytes"));
        }
        self.advance_move(Input::Adopted { id, bytes, is_whole: false });
        Ok(arriving)
    }
}

fn refusal_of(errno: Errno) -> Refusal {
    match errno {
        Errno::AGAIN => Refusal::TargetFull,
        Errno::HOSTUNREACH => Refusal::NodeNotLive,
        _ => Refusal::Protocol,
    }
}
