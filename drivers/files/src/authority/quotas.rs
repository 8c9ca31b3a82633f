//! The quotas of a volume: what would take more than is left is refused, and what has changed is weighed.
//!
//! ```text
//!  request ─► its file is weighed ─► no more than is left? ─► done ─► weighed again ─► [`Ledger`]
//!                                              └──no──► EDQUOT
//! ```
//!
//! The limits are an extended attribute of the volume's root that no program sees, so that they are wherever the volume is served next.
//! What is used is counted anew then, and when it matters after others have changed the store. Invariant: a volume without quotas is not weighed.

use super::{Again, Effort, Outcome, Serve, data::COPY_BYTES_MAX};
use crate::{held::changes, lock, mapped::is_written_back};
use dunix_ids::{Ino, NodeId};
use dunix_volume::{Ledger, Weight, ledger::Amounts};
use dunix_wire::{
    files::{Errno, FileReply, FileRequest, Name},
    quotas::{Amount, Quota, QuotaChange},
};
use rustix::fs::FallocateFlags;
use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The extended attribute.
const LIMITS: &[u8] = b"user.dunix.quotas";
/// With less left each change of a user is asked for: some nodes may have done so much by themselves.
const MARGIN: Amount = Amount { bytes: 64 << 20, files: 1 << 13 };
/// If more users are that near their quotas, everybody's changes are.
const NEAR_MAX: usize = 256;
/// How long an answer about quotas waits until all files are counted.
const COUNTED_WITHIN: Duration = Duration::from_secs(2);
/// After a count there is no other for so many times as long as it took.
const PAUSE_PER_COUNT: u32 = 9;

pub(crate) struct Quotas {
    me: NodeId,
    store: Arc<dyn Serve>,
    /// Held while a file is weighed, so that the last look counts.
    state: Mutex<State>,
    counted: Condvar,
    /// Held from the look at what a name means until it has been replaced or removed.
    replacing: Mutex<()>,
    /// Held from the admission of a fallocate(2) until that is counted: each may take all that is left.
    allocating: Mutex<()>,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    /// How many threads count all files.
    counting: u32,
    /// The store's [changes by others](Serve::outside_changes) that the last whole count has seen.
    changes_counted: u64,
    /// No count begins for them before.
    pause_until: Option<Instant>,
    /// How many renames there were: a count may miss what is moved.
    renames: u64,
}

/// What a request fills of a file.
#[derive(Clone, Copy)]
struct Part {
    ino: Ino,
    /// `None`: at its end.
    offset: Option<u64>,
    bytes: u64,
}

impl Part {
    fn of(request: &FileRequest, payload: &[u8]) -> Option<Part> {
        let frees = (FallocateFlags::PUNCH_HOLE | FallocateFlags::COLLAPSE_RANGE).bits();
        let (ino, offset, bytes) = match *request {
            FileRequest::Write { ino, offset, append, .. } => {
                (ino, (!append).then_some(offset), payload.len() as u64)
            }
            FileRequest::Fallocate { ino, offset, length, mode }
                if mode.cast_unsigned() & frees == 0 =>
            {
                (ino, Some(offset), length)
            }
            FileRequest::CopyRange { to, to_offset, length, .. } => {
                (to, Some(to_offset), length.min(COPY_BYTES_MAX))
            }
            _ => return None,
        };
        Some(Part { ino, offset, bytes })
    }
}

impl Quotas {
    /// Goes on with those that a volume has. May block.
    pub(super) fn of(me: NodeId, store: Arc<dyn Serve>) -> Arc<Quotas> {
        let quotas = Arc::new(Quotas {
            me,
            store,
            state: Mutex::default(),
            counted: Condvar::new(),
            replacing: Mutex::default(),
            allocating: Mutex::default(),
        });
        let kept = FileRequest::Getxattr { ino: Ino::ROOT, name: Name(LIMITS.into()) };
        match quotas.ask(&kept, &[]).map(|kept| dunix_wire::decode(&kept.payload)) {
            Ok(Ok(limits)) => quotas.begin(&mut quotas.lock(), limits),
            Ok(Err(_)) => tracing::error!("the quotas of a volume are damaged: set them anew"),
            // It has none.
            Err(_) => {}
        }
        quotas
    }

    /// Changes one, or none, and tells all. May block.
    pub(crate) fn answer(self: &Arc<Self>, change: Option<QuotaChange>) -> Outcome {
        let (mut state, mut recalls) = (self.lock(), Vec::new());
        if let Some(limits) = change.map(|change| state.ledger.limits_after(change)) {
            let keep = FileRequest::Setxattr {
                ino: Ino::ROOT,
                name: Name(LIMITS.into()),
                flags: 0,
                by: None,
            };
            match self.ask(&keep, &dunix_wire::encode(&limits)) {
                Ok(kept) => recalls = kept.recalls,
                Err(errno) => return Outcome::failed(errno),
            }
            self.begin(&mut state, limits);
        }
        self.count_if_outdated(&mut state);
        let State { ledger, counting, .. } = &mut *self.await_count(state);
        self.weigh_nameless(ledger);
        let known = |quota: Quota| Quota { used: quota.used.filter(|_| *counting == 0), ..quota };
        Outcome::of(FileReply::Quotas(ledger.quotas().map(known).collect())).recalling(recalls)
    }

    /// Takes limits; if they are the first, all files are counted.
    fn begin(self: &Arc<Self>, state: &mut State, limits: Amounts) {
        let is_first = !state.ledger.has_limits() && !limits.is_empty();
        state.ledger.set_limits(limits);
        if is_first {
            self.begin_count(state);
        }
    }

    fn begin_count(self: &Arc<Self>, state: &mut State) {
        let quotas = Arc::clone(self);
        match std::thread::Builder::new().name("quotas".into()).spawn(move || quotas.count()) {
            Ok(_) => state.counting += 1,
            Err(error) => tracing::error!(%error, "files count for quotas only when they change"),
        }
    }

    /// Until nobody else has the volume, or that has no quotas.
    fn count(self: Arc<Self>) {
        let (begun, changes) = (Instant::now(), self.store.outside_changes());
        let renames = {
            let mut state = self.lock();
            state.ledger.begin_count();
            state.renames
        };
        let is_through = self.store.count(&mut |weigh| {
            let ledger = &mut self.lock().ledger;
            weigh().into_iter().for_each(|weight| ledger.count(weight));
            ledger.has_limits() && Arc::strong_count(&self) > 1
        });
        let _no_rename = self.replacing.lock();
        let mut state = self.lock();
        let is_whole = is_through && state.renames == renames && state.counting == 1;
        state.ledger.end_count(is_whole);
        if is_whole {
            state.changes_counted = changes;
        }
        state.pause_until = Some(Instant::now() + begun.elapsed() * PAUSE_PER_COUNT);
        state.counting -= 1;
        self.counted.notify_all();
    }

    /// Returns whether others have changed the store since it was counted.
    fn count_if_outdated(self: &Arc<Self>, state: &mut State) -> bool {
        let is_outdated =
            state.ledger.has_limits() && state.changes_counted != self.store.outside_changes();
        let may_count = state.pause_until.is_none_or(|until| until <= Instant::now());
        if is_outdated && may_count && state.counting == 0 {
            self.begin_count(state);
        }
        is_outdated
    }

    fn await_count<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let waited =
            self.counted.wait_timeout_while(state, COUNTED_WITHIN, |state| state.counting > 0);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Takes in what has gone without a request. May block if others have changed the store.
    fn refreshed(self: &Arc<Self>) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        if self.count_if_outdated(&mut state) {
            state = self.await_count(state);
        }
        self.weigh_nameless(&mut state.ledger);
        state
    }

    /// Has a request answered as the quotas let it.
    pub(super) fn guard(
        self: &Arc<Self>,
        (from, request, payload): (NodeId, &FileRequest, &[u8]),
        answer: impl FnOnce() -> Result<Outcome, Again>,
    ) -> Result<Outcome, Again> {
        let allocates =
            matches!(request, FileRequest::Fallocate { .. }) && self.is_weighed(request);
        let _turn = allocates.then(|| self.allocating.lock());
        if let Err(errno) = self.admit(from, request, payload) {
            return Ok(Outcome::failed(errno));
        }
        let mut outcome = self.book(from, request, answer)?;
        match (request, &mut outcome.answer.result) {
            (FileRequest::Listxattr { .. }, _) => {
                let names = outcome.payload.split_inclusive(|byte| *byte == 0);
                let shown = names.filter(|name| name.strip_suffix(&[0]) != Some(LIMITS));
                outcome.payload = shown.flatten().copied().collect();
            }
            (_, Ok(FileReply::Statfs(sizes))) => *sizes = self.refreshed().ledger.shown(*sizes),
            _ => {}
        }
        Ok(outcome)
    }

    fn admit(
        self: &Arc<Self>,
        from: NodeId,
        request: &FileRequest,
        payload: &[u8],
    ) -> Result<(), Errno> {
        let refusal = match request {
            FileRequest::Getxattr { name, .. } if name.0 == LIMITS => return Err(Errno::ENODATA),
            FileRequest::Setxattr { name, .. } | FileRequest::Removexattr { name, .. }
                if name.0 == LIMITS =>
            {
                return Err(Errno::EPERM);
            }
            _ if !self.is_weighed(request) => return Ok(()),
            // There may be less to copy than is asked for. The kernel reads and writes it then.
            FileRequest::CopyRange { .. } => Errno::EOPNOTSUPP,
            _ => Errno::EDQUOT,
        };
        let part = Part::of(request, payload);
        let Some((user, more)) = self.growth(from, request, part) else { return Ok(()) };
        let has_room = |ledger: &Ledger| ledger.admits(user, more) && !ledger.is_exceeded(user);
        let fits = has_room(&self.lock().ledger);
        let fits = fits || has_room(&self.refreshed().ledger);
        // A store that knows no holes calls them data.
        let replaces = |part: Part| {
            (more.bytes == 0 || self.shows_holes(from, part.ino)) && self.is_data(from, part)
        };
        if fits || part.is_some_and(replaces) {
            return Ok(());
        }
        if is_written_back(request) {
            tracing::warn!(user, "what a mapping has stored is beyond a quota, and is lost");
        }
        Err(refusal)
    }

    /// Whose files may take more, and how much as far as that can be told ahead.
    fn growth(
        &self,
        from: NodeId,
        request: &FileRequest,
        part: Option<Part>,
    ) -> Option<(u32, Amount)> {
        match (part, request) {
            (Some(Part { ino, offset, bytes }), _) => {
                let weight = self.store.weigh(ino)?;
                Some((weight.owner, weight.growth(offset, bytes)))
            }
            (None, FileRequest::Link { ino, .. } | FileRequest::Setxattr { ino, .. }) => {
                Some((self.store.weigh(*ino)?.owner, Amount::default()))
            }
            // A folder grows by its names, and may never shrink.
            (None, FileRequest::Rename { parent, name, new_parent, new_name, .. })
                if (parent != new_parent || new_name.0.len() > name.0.len())
                    && self.store.look_up(from, *new_parent, new_name).is_none() =>
            {
                Some((self.store.weigh(*new_parent)?.owner, Amount::default()))
            }
            _ => Some((request.maker()?.uid, Amount { bytes: 0, files: 1 })),
        }
    }

    /// Whether the store says that a part has no hole.
    fn is_data(&self, from: NodeId, Part { ino, offset, bytes }: Part) -> bool {
        let Some(offset) = offset else { return false };
        self.next_hole(from, ino, offset).is_some_and(|hole| hole >= offset.saturating_add(bytes))
    }

    /// Whether it tells of any hole in a file.
    fn shows_holes(&self, from: NodeId, ino: Ino) -> bool {
        let (hole, weight) = (self.next_hole(from, ino, 0), self.store.weigh(ino));
        hole.zip(weight).is_some_and(|(hole, weight)| hole < weight.size)
    }

    fn next_hole(&self, from: NodeId, ino: Ino, offset: u64) -> Option<u64> {
        let seek = FileRequest::Lseek { ino, offset, hole: true };
        match self.store.answer(from, &seek, &[], Effort::Any).ok()?.answer.result {
            Ok(FileReply::Offset(hole)) => Some(hole),
            _ => None,
        }
    }

    /// Has a request answered whatever it takes, and counts that.
    pub(super) fn book(
        &self,
        from: NodeId,
        request: &FileRequest,
        answer: impl FnOnce() -> Result<Outcome, Again>,
    ) -> Result<Outcome, Again> {
        if !self.is_weighed(request) {
            return answer();
        }
        let _turn = request.takes_name().then(|| self.replacing.lock());
        let victim = self.victim(from, request);
        let outcome = answer()?;
        let made = match outcome.answer.result {
            Ok(FileReply::Entry(attr, _) | FileReply::Created { attr, .. }) => Some(attr.ino),
            _ => None,
        };
        let State { ledger, renames, .. } = &mut *self.lock();
        *renames += u64::from(matches!(request, FileRequest::Rename { .. }));
        if victim.is_some() {
            self.weigh_nameless(ledger);
        }
        for (ino, before) in
            victim.into_iter().chain(request.inodes().chain(made).map(|ino| (ino, None)))
        {
            ledger.changed(ino, before, self.store.weigh(ino));
        }
        Ok(outcome)
    }

    /// The file that is about to lose a name.
    fn victim(&self, from: NodeId, request: &FileRequest) -> Option<(Ino, Option<Weight>)> {
        let (FileRequest::Unlink { parent, name, .. }
        | FileRequest::Rmdir { parent, name, .. }
        | FileRequest::Rename { new_parent: parent, new_name: name, .. }) = request
        else {
            return None;
        };
        let attr = self.store.look_up(from, *parent, name)?;
        Some((attr.ino, self.store.weigh(attr.ino)))
    }

    /// The users who have little left; `None`: too many.
    pub(super) fn near_limits(&self) -> Option<Vec<u32>> {
        let near: Vec<u32> = self.lock().ledger.near_limit(MARGIN).collect();
        (near.len() <= NEAR_MAX).then_some(near)
    }

    pub(super) fn has_limits(&self) -> bool {
        self.lock().ledger.has_limits()
    }

    fn is_weighed(&self, request: &FileRequest) -> bool {
        changes(request) && self.has_limits()
    }

    fn weigh_nameless(&self, ledger: &mut Ledger) {
        for ino in ledger.nameless() {
            ledger.changed(ino, None, self.store.weigh(ino));
        }
    }

    fn ask(&self, request: &FileRequest, payload: &[u8]) -> Result<Outcome, Errno> {
        let outcome =
            self.store.answer(self.me, request, payload, Effort::Any).map_err(|_| Errno::EIO)?;
        outcome.answer.result.clone().map(|_| outcome)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
