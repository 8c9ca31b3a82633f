//! A node's words to an authority that is another one: its questions, and what it [did by itself](crate::delegated).
//!
//! ```text
//!  changes ─┬─ after [`TELL_WITHIN`], or when a call is full ──┐
//!           ├─ with or before a question that depends on them ─┼─► calls, one at a time
//!           └─ when something is recalled ─────────────────────┘
//! ```
//!
//! Invariants: a change is told even if nothing follows it, or the mount goes; a call with changes waits for no other node's.

use super::Mount;
use crate::{
    delegated::{Batch, Errands},
    once::is_made_once,
};
use bytes::Bytes;
use dunix_ids::Ino;
use dunix_wire::files::{Errno, FileAnswer, FileCall, FileNotice, FileRequest, Offer};
use std::{sync::Arc, time::Duration};

/// How long the authority may not know of a change for which nobody asks.
const TELL_WITHIN: Duration = Duration::from_millis(5);
/// And how much longer, if many have come by then: a call costs the authority as much as a dozen changes. Its answer has to come while the
/// last one is believed, that there is room.
const STREAM_FOR: Duration = Duration::from_millis(35);
/// A directory that was handed over and not changed for so long is given back: others would wait for it if this node were to vanish.
const IDLE_FOR: Duration = Duration::from_secs(1);
/// How long the path of a directory is waited for; then it counts as gone.
const PATH_WITHIN: Duration = Duration::from_secs(5);

/// An answer with its payload, or why there is none.
pub(super) type Heard = Result<(FileAnswer, Bytes), Errno>;

impl Mount {
    /// Asks the authority something, which it does once if that matters.
    pub(super) async fn ask_there(&self, request: &FileRequest, payload: &[u8]) -> Heard {
        if let Some(heard) = self.read_straight(request).await {
            return heard;
        }
        let numbered = is_made_once(request).then(|| self.numbers.begin(1));
        let call = match &numbered {
            Some(numbered) => FileCall::Change(numbered.once, request.clone()),
            None => FileCall::Ask(request.clone()),
        };
        self.call(&call, payload).await
    }

    /// Tells the authority all changes so far. Returns its answer to a question if that could go along.
    pub(super) async fn tell_before(&self, request: &FileRequest, payload: &[u8]) -> Option<Heard> {
        let last = self.delegated().untold()?;
        self.tell(last, Some((request, payload))).await
    }

    /// Tells the authority all changes so far. What cannot be told is lost, as its writers will hear.
    pub(crate) async fn tell_changes(&self) {
        let untold = self.delegated().untold();
        if let Some(last) = untold {
            self.tell(last, None).await;
        }
    }

    /// Makes the calls up to the `last`, and that with a question if it is undisputed. Returns the answer to that, or why there is none.
    pub(super) async fn tell(
        &self,
        last: u64,
        then: Option<(&FileRequest, &[u8])>,
    ) -> Option<Heard> {
        let _turn = self.telling.lock().await;
        loop {
            let batch = self.delegated().take(last)?;
            let then = then.filter(|(request, payload)| {
                batch.number == last
                    && batch.has_room_for(payload)
                    && self.delegated().is_undisputed(request)
            });
            let heard = self.tell_batch(batch, then).await;
            if then.is_some() || heard.is_err() {
                return Some(heard);
            }
        }
    }

    async fn tell_batch(&self, batch: Batch, then: Option<(&FileRequest, &[u8])>) -> Heard {
        let Batch { number, changes, mut payloads, .. } = batch;
        let (request, payload) = then.unzip();
        payloads.extend_from_slice(payload.unwrap_or_default());
        let numbered = self.numbers.begin(changes.len() + usize::from(request.is_some()));
        let call = FileCall::Changes(numbered.once, changes, request.cloned());
        let heard = self.call(&call, &payloads).await;
        if heard.is_ok() {
            self.delegated().told(number);
        } else {
            self.delegated().lose();
            self.files.lose_authority();
        }
        heard
    }

    /// Takes a directory that the authority has offered, if nothing comes in between.
    pub(super) async fn claim_directory(self: Arc<Self>, offer: Offer) {
        let ticket = self.delegated().begin_claim();
        self.tell_changes().await;
        let (answer, _) = answer_of(self.call(&FileCall::ClaimDirectory(offer), &[]).await);
        let numbers = self.with_delegated(|delegated| delegated.adopt(ticket, &answer));
        let refusal = answer.result.err();
        tracing::debug!(?offer, ?refusal, ?numbers, "a directory was claimed");
        if let Some(numbers) = numbers {
            self.return_when_idle(numbers);
        }
    }

    fn return_when_idle(self: &Arc<Self>, numbers: Ino) {
        let mount = Arc::downgrade(self);
        self.files.0.runtime.spawn(async move {
            let look =
                |since| mount.upgrade()?.with_delegated(|own| own.end_if_idle(numbers, since));
            let mut changed = look(0);
            while let Some(since) = changed {
                tokio::time::sleep(IDLE_FOR).await;
                changed = look(since);
            }
        });
    }

    /// Notes what is about to be watched, for the authority's next life, and now and then forgets what was removed: nobody tells of that.
    pub(super) fn note_watch(self: &Arc<Self>, dir: Ino) {
        if !self.reporter.note_watch(self.files.0.authority.is_none().then_some(dir)) {
            return;
        }
        let mount = Arc::clone(self);
        self.files.0.runtime.spawn(async move {
            // In this order: some may have been made here.
            let watched = mount.reporter.directories();
            mount.tell_changes().await;
            for ino in watched {
                let heard = mount.ask_there(&FileRequest::Getattr { ino }, &[]).await;
                let Ok((answer, _)) = heard else { return };
                mount.reporter.forget_if_gone(ino, &answer.result);
            }
        });
    }

    /// The present path of a directory from the volume's root; `None`: it is gone. Blocks.
    pub(crate) fn present_path(self: &Arc<Self>, dir: Ino) -> Option<Vec<u8>> {
        if let Some(authority) = &self.files.0.authority {
            return authority.store.path(dir);
        }
        let (mount, (say, said)) =
            (Arc::clone(self), std::sync::mpsc::sync_channel::<Option<Vec<u8>>>(1));
        self.files.0.runtime.spawn(async move {
            let path = mount.ask_path(dir).await;
            let _ = say.send(path);
        });
        said.recv_timeout(PATH_WITHIN).ok()?
    }

    /// Sees to what nobody waits for.
    pub(super) fn run(self: &Arc<Self>, errands: Errands) {
        self.release_all(&errands.unused);
        if errands.expiry {
            self.expire_prefetched();
        }
        for numbers in errands.returned {
            self.files.tell_authority(&FileNotice::Returned(numbers));
        }
        if let Some(call) = errands.call {
            let mount = Arc::clone(self);
            self.files.0.runtime.spawn(async move {
                mount.tell(call - 1, None).await;
                tokio::time::sleep(TELL_WITHIN).await;
                let is_streaming = mount.delegated().is_streaming(call);
                if is_streaming {
                    tokio::time::sleep(STREAM_FOR).await;
                }
                mount.tell(call, None).await;
            });
        }
        if let Some((file, tick)) = errands.claim {
            let mount = Arc::clone(self);
            self.files.0.runtime.spawn(async move {
                let (answer, _) = answer_of(mount.call(&FileCall::Claim(file), &[]).await);
                mount.delegated().claimed(file.ino, tick, &answer);
            });
        }
    }
}

/// Takes no answer as one that says so.
pub(super) fn answer_of(heard: Heard) -> (FileAnswer, Bytes) {
    heard.unwrap_or_else(|errno| (FileAnswer::of(Err(errno)), Bytes::new()))
}
