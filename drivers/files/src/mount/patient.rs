//! Requests that this node's own authority takes its time for: its store may stall, and nobody can kill who waits for the kernel.
//!
//! Invariant: each is answered once, by the authority or after its [deadline](deadline_of) with `EIO`.

use super::{Mount, errand::Errand};
use crate::{deadline_of, held::Changed, lock};
use dunix_wire::files::{Errno, FileAnswer, FileReply, FileRequest};
use std::{
    collections::BTreeMap,
    sync::{Arc, MutexGuard},
    time::{Duration, Instant},
};

/// How often it is looked which of them are late.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Those without an answer.
#[derive(Default)]
pub(super) struct Patient {
    /// In their order, with their deadlines.
    errands: BTreeMap<u64, (Instant, Errand)>,
    last: u64,
    is_watched: bool,
}

impl Errand {
    /// Returns what passes the authority's answer on, unless that is late.
    pub(super) fn in_time(
        self,
        request: &FileRequest,
    ) -> impl FnOnce(FileAnswer, Vec<u8>) + Send + use<> {
        let (mount, changed) = (Arc::clone(&self.mount), self.changed);
        let number = mount.wait_for(self, Instant::now() + deadline_of(request));
        move |answer, payload: Vec<u8>| {
            let waiting = mount.patient().errands.remove(&number);
            match waiting {
                Some((_, errand)) => errand.finish(answer, &payload),
                None => mount.too_late(&answer, changed),
            }
        }
    }
}

impl Mount {
    fn wait_for(self: &Arc<Self>, errand: Errand, due: Instant) -> u64 {
        let patient = &mut *self.patient();
        patient.last += 1;
        patient.errands.insert(patient.last, (due, errand));
        if !std::mem::replace(&mut patient.is_watched, true) {
            let mount = Arc::downgrade(self);
            self.files.0.runtime.spawn(async move {
                loop {
                    tokio::time::sleep(LOOK_EVERY).await;
                    if !mount.upgrade().is_some_and(|mount| mount.end_late_ones()) {
                        return;
                    }
                }
            });
        }
        patient.last
    }

    /// Answers those whose time is up. Returns whether it is to look again.
    fn end_late_ones(&self) -> bool {
        let (mut patient, now) = (self.patient(), Instant::now());
        let is_watched = !patient.errands.is_empty();
        patient.is_watched = is_watched;
        let late: Vec<_> = patient.errands.extract_if(.., |_, (due, _)| *due <= now).collect();
        drop(patient);
        for (_, (_, errand)) in late {
            tracing::warn!(volume = ?self.files.0.volume, "the store of a volume gives no answer");
            errand.give(FileAnswer::of(Err(Errno::EIO)), &[]);
        }
        is_watched
    }

    /// The authority has done what the kernel takes to have failed.
    fn too_late(self: Arc<Self>, answer: &FileAnswer, changed: Option<Changed>) {
        self.close_unheard(answer);
        if changed.is_some() {
            self.held().changes.count(changed);
            self.files.0.runtime.clone().spawn_blocking(move || self.forget_all());
        }
    }

    /// Closes what an answer has opened that the kernel never gets.
    pub(super) fn close_unheard(&self, answer: &FileAnswer) {
        if let Ok(FileReply::Opened { handle, .. } | FileReply::Created { handle, .. }) =
            answer.result
        {
            self.held().opens.forgo(handle);
            self.give_back(handle);
        }
    }

    fn patient(&self) -> MutexGuard<'_, Patient> {
        lock(&self.patient)
    }
}
