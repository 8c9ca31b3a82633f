//! A mount whose own node's authority may [resign](crate::resignation): until then it asks that without the mesh, but by its door, and keeps
//! what a successor needs.
//!
//! Invariant: no request goes the other way before that, and none this way afterwards: it would pass by what is [delegated](crate::delegated).

use super::{Mount, errand::Errand};
use crate::{
    Files,
    authority::{Admitted, Served},
    lock,
    succession::ASK_AGAIN,
};
use dunix_wire::files::{FileAnswer, FileRequest};
use std::{sync::Arc, time::Instant};

/// A request that has come through the door.
pub(super) struct Visit {
    mount: Arc<Mount>,
    authority: Arc<Served>,
    request: FileRequest,
    asked: Instant,
    _admitted: Admitted,
}

impl Mount {
    /// Says which part of this node serves, before the first request; `None` when that has resigned.
    pub(crate) fn set_near(&self, part: Option<&Files>) {
        *lock(&self.near) = part.map(|part| Arc::downgrade(&part.0)).unwrap_or_default();
    }

    pub(super) fn near(&self) -> Option<Files> {
        lock(&self.near).upgrade().map(Files)
    }
}

impl Errand {
    /// Asks the authority, wherever that is.
    pub(super) fn run(self, request: FileRequest, payload: &[u8]) {
        let mount = Arc::clone(&self.mount);
        if mount.files.0.authority.is_some() {
            return self.run_here((&mount.files, None), request, payload);
        }
        let near = mount.near().and_then(|part| Some((part.0.authority.clone()?, part)));
        let Some((authority, part)) = near else { return self.run_there(request, payload) };
        if let Some(admitted) = authority.door.try_admit(part.0.me, &request) {
            let asked = Instant::now();
            let visit =
                Visit { mount, authority, request: request.clone(), asked, _admitted: admitted };
            return self.run_here((&part, Some(visit)), request, payload);
        }
        // Within its deadline the authority has resigned, or opens the door.
        let payload = payload.to_vec();
        part.0.runtime.spawn(async move {
            tokio::time::sleep(ASK_AGAIN).await;
            mount.files.0.runtime.spawn_blocking(move || self.run(request, &payload));
        });
    }
}

/// Ends a visit before its answer is passed on: that may wait for pages whose requests are at the door.
pub(super) fn ending(
    visit: Option<Visit>,
    done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
) -> impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static {
    move |mut answer: FileAnswer, payload: Vec<u8>| {
        if let Some(visit) = visit {
            answer.seen = visit.authority.sightings(&answer);
            visit.mount.keep_for_successor([&visit.request], visit.asked, &mut answer);
        }
        done(answer, payload);
    }
}
