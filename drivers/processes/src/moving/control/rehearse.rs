//! Moving without a hand-over, for tests of this driver: both nodes are in one program, and nothing
//! is ever lost between them.

use crate::call::errno_of;
use crate::moving::memory::postcopy::ARRIVING_WAIT;
use crate::moving::parked::script;
use crate::moving::sharing::objects::Journey;
use crate::moving::{Arrival, Frozen, Hidden, Made, Objects, Origin};
use crate::node::lock;
use crate::{Boxed, Processes};
use dunix_ids::Pid;
use dunix_wire::decode;
use dunix_wire::processes::resident::ResidentImage;
use dunix_wire::processes::{MoveId, MoveReport, PagesHeader, Refusal};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Between two looks at what has no event.
const LOOK_AGAIN: Duration = Duration::from_micros(100);

impl Processes {
    /// Moves a process to another driver of this program. Not for daemons.
    #[doc(hidden)]
    pub fn rehearse_move<'a>(
        &'a self,
        pid: Pid,
        to: &'a Processes,
    ) -> Boxed<'a, Result<MoveReport, Refusal>> {
        Box::pin(async move {
            let (source, target) = (&self.0, &to.0);
            let epoch = source.with(|state, _| state.fresh_number());
            let id = MoveId { source: source.id, epoch };
            let mut frozen = source.freeze(pid).await?;
            let used = Default::default();
            let begun = source.with(|state, now| state.table.begin_move(now, pid, target.id, used));
            let record = match begun {
                Ok(record) => record,
                Err(refusal) => {
                    frozen.thaw().await;
                    return Err(refusal);
                }
            };
            let prepared = async {
                let pages = PagesHeader { id, member: 0 };
                let members = std::slice::from_ref(&frozen);
                let (hidden, journey) =
                    (Hidden::default(), (Journey::WithoutRelays, Arc::default()));
                let objects = Objects::of(source, members, &hidden, None, journey).await?;
                let objects = Arc::new(objects);
                let (image, _) = frozen.image(pages, target.id, false, &objects, None).await?;
                let image: ResidentImage = decode(&image).map_err(|_| Refusal::Protocol)?;
                let objects = Arc::new(Made::make(target, source.id, &image.common).await?);
                let origin = Origin { from: source.id, pages, laid: None, nearly: None };
                Arrival::prepare(target, &record, image, objects, origin).await
            };
            let mut arrival = match prepared.await {
                Ok(arrival) => arrival,
                Err(refusal) => return Err(self.stay(pid, frozen, refusal).await),
            };
            let bound = target.with(|state, now| {
                state.table.adopt_moving(now, source.id, vec![record]).map_err(errno_of)?;
                arrival.bind(state, now)
            });
            if let Err(errno) = bound {
                return Err(self.stay(pid, frozen, script::host(errno, "adopting")).await);
            }
            let since: Instant = frozen.since();
            let donor = frozen.donate();
            source.with(|state, now| {
                state.table.commit_move(pid);
                state.table.departed(now, pid)
            });
            let bytes_before = arrival.bytes();
            let arriving = arrival.release();
            arriving.ask_for_rest();
            let frozen_micros = u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX);
            let (arrived, given) = tokio::join!(arriving.complete(), donor.finish());
            let bytes_after = Some(arrived?);
            given?;
            // What was held for it is on its way; the table has nobody to tell when the last has come.
            let deadline = Instant::now() + ARRIVING_WAIT;
            while target.look(|state| state.table.check_move(pid)) == Err(Refusal::StillArriving) {
                if Instant::now() >= deadline {
                    return Err(Refusal::StillArriving);
                }
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            Ok(MoveReport {
                source: source.id,
                target: target.id,
                frozen_micros,
                bytes_ahead: 0,
                bytes_before,
                bytes_after,
                companions: Vec::new(),
            })
        })
    }

    /// Whether no host process is frozen, arrives, or gives its pages away.
    #[doc(hidden)]
    #[must_use]
    pub fn is_nothing_moving(&self) -> bool {
        let stems = lock(&self.0.stems).values().filter(|stem| stem.is_standing()).count();
        self.0.halls.count() == stems + lock(&self.0.laid).len()
            && lock(&self.0.spawning).is_empty()
    }

    async fn stay(&self, pid: Pid, frozen: Frozen, refusal: Refusal) -> Refusal {
        self.0.with(|state, now| state.table.gave_up_move(now, pid));
        frozen.thaw().await;
        refusal
    }
}
