//! A question goes to the authority with [guesses](dunix_volume::guesses) of the next ones.

use super::{Mount, telling::answer_of};
use crate::{
    delegated::{Delegated, KEPT_FOR, Piece},
    prefetch::is_soon_listed,
};
use bytes::Bytes;
use dunix_ids::VolumeId;
use dunix_volume::guesses::Plan;
use dunix_wire::files::{Attr, Errno, FileAnswer, FileCall, FileReply, FileRequest};
use std::sync::Arc;

impl Mount {
    /// Says what to ask for in the place of a request. Nothing of a volume that lends nothing.
    pub(super) fn plan(&self, request: &FileRequest) -> Option<Plan> {
        let (mut delegated, held) = (self.delegated(), self.held());
        let (attr, _) = held.leased.get(&request.inodes().next()?)?.attr?;
        let is_tree = self.files.0.volume == VolumeId::TREE;
        let plan = delegated.prefetched.plan(request, is_tree, |ino| held.opens.count(ino) > 0);
        plan.filter(|plan| matches!(plan, Plan::Fetch(..)) || is_soon_listed(&attr))
    }

    /// Follows a plan, after which the answer to its request is likely to be here. Returns the attributes of what that opens.
    ///
    /// # Errors
    /// The authority does not answer.
    pub(super) async fn prefetch(
        self: Arc<Self>,
        request: FileRequest,
        mut plan: Plan,
    ) -> Result<Vec<Attr>, Errno> {
        let (guesses, picked) = loop {
            let list = match plan {
                Plan::Fetch(guesses, picked) => break (guesses, picked),
                Plan::List(list) => list,
            };
            let (answer, _) = self.ask_there(&list, &[]).await?;
            self.delegated().prefetched.overhear(&list, &answer);
            let Some(next) = self.plan(&request) else { return Ok(Vec::new()) };
            plan = next;
        };
        let ticket = self.delegated().begin_race();
        let (answer, data) = answer_of(self.call(&FileCall::Prefetch(guesses.clone()), &[]).await);
        let (fetched, failure) = match answer.result {
            Ok(FileReply::Fetched(fetched)) => (fetched, None),
            other => (Vec::new(), other.err()),
        };
        self.with_delegated(|Delegated { prefetched, .. }| {
            prefetched.guesses.tried(&picked, fetched.len());
            prefetched.keep(ticket, guesses.into_iter().zip(fetched), &data);
        });
        failure.map_or(Ok(answer.after), Err)
    }

    /// Has what follows a read asked for, if that goes on where the last one ended. Returns its own data, if they were.
    pub(super) async fn read_ahead(self: &Arc<Self>, request: &FileRequest) -> Option<Bytes> {
        let FileRequest::Read { ino, offset, size } = *request else { return None };
        let (pieces, orders) = self.with_delegated(|delegated| {
            let held = self.held();
            let (attr, _) = held.leased.get(&ino)?.attr?;
            let wanted = offset..offset.checked_add(size.into())?;
            ((held.opens.is_shared(ino) || delegated.has(ino)) && !delegated.is_written(ino))
                .then(|| delegated.prefetched.read_ahead(ino, wanted, attr.size))
        })?;
        for (offset, size, order) in orders {
            let mount = Arc::clone(self);
            self.files.0.runtime.spawn_eagerly(async move {
                let read = FileRequest::Read { ino, offset, size };
                if let Ok((FileAnswer { result: Ok(_), drop_pages: None, .. }, data)) =
                    mount.ask_there(&read, &[]).await
                {
                    order.send_replace(Some(data));
                }
            });
        }
        Piece::join(pieces, offset, size).await
    }

    pub(super) fn expire_prefetched(self: &Arc<Self>) {
        let (mount, may_last) = (Arc::downgrade(self), self.files.0.volume == VolumeId::TREE);
        self.files.0.runtime.spawn(async move {
            let expire =
                |mount: Arc<Mount>| mount.with_delegated(|own| own.prefetched.expire(may_last));
            loop {
                tokio::time::sleep(KEPT_FOR).await;
                if !mount.upgrade().is_some_and(expire) {
                    return;
                }
            }
        });
    }
}
