//! A mount outlives its directory's authority: what it keeps for the [successor](crate::succession), and calls that were under way.
//!
//! Nobody knows which of those were carried out. Invariant: what would be another change the second time is asked again only if the files show
//! that it has not been made.

use super::{
    Mount,
    telling::{Heard, answer_of},
};
use crate::{REQUEST_DEADLINE, deadline_of, once::is_made_once};
use bytes::Bytes;
use dunix_ids::{Ino, VolumeId};
use dunix_transport::MeshError;
use dunix_wire::files::{
    Change, Errno, FileAnswer, FileCall, FileReply, FileRequest, Heritage, Name, Reclaim, Sighting,
    unpack,
};
use std::{sync::Arc, time::Instant};

/// Among so many bytes at the end of a file an append is looked for, by so many of its first. With more behind its offset it may have been made.
const TAIL_BYTES_MAX: u32 = 1 << 20;
const HEAD_BYTES_MAX: usize = 256;

/// What shows that a change has not been made.
enum Sign<'a> {
    /// A name in a directory leads to this file still, or to none.
    Name(Ino, &'a Name, Option<Ino>),
    /// From this offset on a file does not have these bytes.
    Lack(Ino, u64, &'a [u8]),
    /// Nothing does.
    Nothing,
}

impl Mount {
    /// Calls the authority; if that dies meanwhile, its successor.
    pub(super) async fn call(&self, call: &FileCall, payload: &[u8]) -> Heard {
        let error = match self.call_once(call, payload).await {
            Ok(heard) => return Ok(heard),
            Err(error) => error,
        };
        Box::pin(self.call_successor(error, call, payload)).await.map_err(|error| {
            tracing::warn!(%error, "the authority's node gives no answer");
            Errno::EIO
        })
    }

    async fn call_successor(
        &self,
        mut error: MeshError,
        call: &FileCall,
        payload: &[u8],
    ) -> Result<(FileAnswer, Bytes), MeshError> {
        let (mut call, mut payload, mut is_in_doubt) = (call.clone(), payload.to_vec(), false);
        // Each further round takes another death.
        while let MeshError::Broken(lost) | MeshError::Unreachable(lost) = error {
            if !self.files.awaits_successor(Some(lost)) && self.files.authority_node() == lost {
                break;
            }
            // Before the successor can tell of other files by these names.
            let asked = requests(&call, &payload);
            let signs: Vec<_> = asked.into_iter().map(|(it, data)| self.sign(it, data)).collect();
            self.files.await_successor(Some(lost)).await;
            if self.files.authority_node() == lost {
                break;
            }
            let was_sent = matches!(error, MeshError::Broken(_));
            let doubts = if was_sent { self.doubts(signs).await } else { Vec::new() };
            if let FileCall::Changes(_, changes, then) = &mut call {
                let mut doubts = doubts.into_iter();
                payload = self.leave_out(changes, &payload, &mut doubts);
                is_in_doubt |= then.take_if(|_| doubts.next() == Some(true)).is_some();
            } else if doubts.contains(&true) {
                break;
            }
            match self.call_once(&call, &payload).await {
                // The changes are told; the question that went along with them fails.
                Ok(_) if is_in_doubt => return Ok(answer_of(Err(Errno::EIO))),
                Ok(heard) => return Ok(heard),
                Err(next) => error = next,
            }
        }
        Err(error)
    }

    async fn call_once(
        &self,
        call: &FileCall,
        payload: &[u8],
    ) -> Result<(FileAnswer, Bytes), MeshError> {
        let asked = Instant::now();
        let deadline = match call {
            FileCall::Ask(request)
            | FileCall::Change(_, request)
            | FileCall::Changes(_, _, Some(request)) => deadline_of(request),
            _ => REQUEST_DEADLINE,
        };
        let (body, _calling) = self.files.ask_authority_node(call, payload, deadline).await?;
        let (mut answer, at) = unpack::<FileAnswer>(&body)
            .map_err(|_| MeshError::Unanswered(self.files.authority_node()))?;
        self.delegated().hear(&answer);
        if self.files.0.volume != VolumeId::TREE {
            let all = requests(call, payload).into_iter().map(|(request, _)| request);
            self.keep_for_successor(all, asked, &mut answer);
        }
        Ok((answer, body.slice(at..)))
    }

    /// Notes what a next authority has to know of an answer.
    pub(super) fn keep_for_successor<'a>(
        &self,
        requests: impl IntoIterator<Item = &'a FileRequest>,
        asked: Instant,
        answer: &mut FileAnswer,
    ) {
        let held = &mut *self.held();
        if held.sightings.hear(answer) {
            held.sweep_sightings();
        }
        for request in requests {
            held.sightings.note_done(request, asked);
            if let Some(open) = opened(request, answer) {
                held.opens.foresee(open);
            }
        }
    }

    /// Says of each request whether it must not be asked again, up to the first that was not carried out: no later one was.
    async fn doubts(&self, signs: Vec<Option<Sign<'_>>>) -> Vec<bool> {
        let mut doubts = Vec::new();
        for sign in signs {
            let is_made_once = sign.is_some();
            if let Some(sign) = sign
                && self.shows(sign).await == Some(true)
            {
                break;
            }
            doubts.push(is_made_once);
        }
        doubts
    }

    /// Takes out the changes that are in doubt, as their writers will hear. Returns the payload without theirs.
    fn leave_out(
        &self,
        changes: &mut Vec<Change>,
        mut payload: &[u8],
        doubts: &mut impl Iterator<Item = bool>,
    ) -> Vec<u8> {
        let mut kept = Vec::new();
        changes.retain(|change| {
            let Change::Made { request, bytes, .. } = change else { return true };
            let own = payload.split_off(..*bytes as usize).unwrap_or_default();
            let is_in_doubt = doubts.next() == Some(true);
            if is_in_doubt {
                request.inodes().for_each(|ino| self.delegated().note_loss(ino));
            } else {
                kept.extend_from_slice(own);
            }
            !is_in_doubt
        });
        kept.extend_from_slice(payload);
        kept
    }

    /// `None`: it may be made twice.
    fn sign<'a>(&self, request: &'a FileRequest, payload: &'a [u8]) -> Option<Sign<'a>> {
        match request {
            FileRequest::Create { name, open, .. } if name.0.is_empty() || !open.exclusive => None,
            FileRequest::Setxattr { flags: 0, .. } => None,
            FileRequest::Mknod { parent, name, .. }
            | FileRequest::Mkdir { parent, name, .. }
            | FileRequest::Symlink { parent, name, .. }
            | FileRequest::Link { parent, name, .. }
            | FileRequest::Create { parent, name, .. } => Some(Sign::Name(*parent, name, None)),
            FileRequest::Unlink { parent, name, .. }
            | FileRequest::Rmdir { parent, name, .. }
            | FileRequest::Rename { parent, name, .. } => {
                let file = self.held().sightings.named(*parent, name);
                Some(if file.is_some() { Sign::Name(*parent, name, file) } else { Sign::Nothing })
            }
            // The offset is where the kernel has seen the file end.
            FileRequest::Write { ino, offset, append: true, .. } => {
                Some(Sign::Lack(*ino, *offset, payload))
            }
            other => is_made_once(other).then_some(Sign::Nothing),
        }
    }

    async fn shows(&self, sign: Sign<'_>) -> Option<bool> {
        match sign {
            Sign::Name(parent, name, file) => {
                match self.look(FileRequest::Lookup { parent, name: name.clone() }).await?.0 {
                    FileReply::Entry(attr, _) => Some(file == Some(attr.ino)),
                    _ => Some(file.is_none()),
                }
            }
            Sign::Lack(ino, end, data) => {
                // With the byte before, which a file that has been cut does not have.
                let (offset, size) = (end.saturating_sub(1), TAIL_BYTES_MAX);
                let (_, read) = self.look(FileRequest::Read { ino, offset, size }).await?;
                Some(read.len() < size as usize && lacks(read.get(usize::from(end > 0)..)?, data))
            }
            Sign::Nothing => None,
        }
    }

    async fn look(&self, request: FileRequest) -> Option<(FileReply, Bytes)> {
        let (answer, data) = self.call_once(&FileCall::Ask(request), &[]).await.ok()?;
        Some((answer.result.ok()?, data))
    }

    /// The authority has a successor. Unless its machine was still there at its end, who has written and not synced hears of a loss.
    pub(crate) fn leave_authority(self: &Arc<Self>, machine_lives: bool) {
        self.set_near(None);
        self.begin_recall(&[]);
        let unsynced = {
            let held = &mut *self.held();
            held.sweep_sightings();
            // What is open for nobody is not opened again.
            held.opens.unshare_all();
            held.sightings.take_unsynced()
        };
        self.with_delegated(|delegated| {
            delegated.prefetched.clear();
            if !machine_lives {
                unsynced.into_iter().for_each(|ino| delegated.note_loss(ino));
            }
        });
    }

    /// Keeps for the successor what this node's authority knew.
    pub(crate) fn learn(&self, seen: Vec<Sighting>) {
        self.held().sightings.hear(&mut FileAnswer { seen, ..FileAnswer::of(Ok(FileReply::Done)) });
    }

    pub(crate) fn heritage(&self, after: Ino) -> Heritage {
        self.held().sightings.after(after)
    }
}

/// The open that an answer grants.
fn opened(request: &FileRequest, answer: &FileAnswer) -> Option<Reclaim> {
    match (request, answer.result.as_ref().ok()?) {
        (&FileRequest::Open { ino, open }, &FileReply::Opened { handle, .. }) => {
            Some(Reclaim { handle, ino, open })
        }
        (&FileRequest::Create { open, .. }, &FileReply::Created { attr, handle, .. }) => {
            Some(Reclaim { handle, ino: attr.ino, open })
        }
        _ => None,
    }
}

/// What a call asks for, each with its payload.
fn requests<'a>(call: &'a FileCall, mut payload: &'a [u8]) -> Vec<(&'a FileRequest, &'a [u8])> {
    let mut all = Vec::new();
    match call {
        FileCall::Ask(request) | FileCall::Change(_, request) => all.push((request, payload)),
        FileCall::Changes(_, changes, then) => {
            for change in changes {
                if let Change::Made { request, bytes, .. } = change {
                    all.push((request, payload.split_off(..*bytes as usize).unwrap_or_default()));
                }
            }
            all.extend(then.as_ref().map(|request| (request, payload)));
        }
        _ => {}
    }
    all
}

/// Whether data begin nowhere in the tail of a file, not even cut off by its end.
fn lacks(tail: &[u8], data: &[u8]) -> bool {
    let head = &data[..data.len().min(HEAD_BYTES_MAX)];
    (0..tail.len()).all(|at| tail[at..].iter().zip(head).any(|(one, other)| one != other))
}

#[cfg(test)]
mod tests {
    use super::lacks;

    #[test]
    fn an_append_is_found_among_those_of_others_and_when_it_is_torn() {
        assert!(lacks(b"", b"mine\n") && lacks(b"other\n", b"mine\n"));
        assert!(!lacks(b"other\nmine\nother\n", b"mine\n"));
        assert!(!lacks(b"other\nmi", b"mine\n"));
    }
}
