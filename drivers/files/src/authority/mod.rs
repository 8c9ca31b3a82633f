//! The authority of a volume: the one place where its names, attributes and data are read and changed.
//!
//! ```text
//!  request ──► checks ──► tree (in memory) ──► objects, lower (host) ──► holders ──► answer + recalls
//! ```
//!
//! Owns: the tree, the object store, the table of opens. Refuses: requests with names that no
//! directory can have, unknown inodes, too long payloads; each is a peer's fault and its error. It
//! does not check permissions: the kernels of the nodes do (`default_permissions`), and the mesh
//! vouches for the nodes. Invariants: what an answer shows was never older than the last acknowledged
//! change; a change is acknowledged after the recalls that it caused; no lock is held during host I/O
//! but that of the one file concerned.

mod again;
mod attributes;
mod data;
mod delegating;
mod directory;
mod door;
mod durable;
mod following;
mod lasting;
mod names;
mod ninep;
mod outcome;
mod quotas;
mod serve;
mod served;
mod view;

pub(crate) use delegating::Handing;
pub(crate) use directory::Nearby;
pub use directory::steward;
use directory::{Directory, Host};
pub(crate) use door::{Admitted, Awaited};
pub(crate) use following::HOST;
use outcome::Verdict;
pub(crate) use outcome::{Again, Effort, Fail, Outcome};
pub use serve::{Backing, User, mark};
pub(crate) use serve::{Census, Done, Fence, Serve, nearby};
pub(crate) use served::Served;
pub use view::{View, path_of};

use crate::{
    body::{Body, Stores, overlay},
    held::changes,
    host::{io_error, now},
    journal::{Journal, Writing},
    lock,
    lookout::{Lookout, Suspect},
    lower::{Lower, LowerConfig},
    objects::Objects,
    running::is_program,
};
use again::Torn;
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_volume::{
    Access, Answered, Changed, Content, Grants, Holders, Need, Streaks, Tree, Weight, tree::Record,
};
use dunix_wire::files::{
    Errno, FileReply, FileRequest, Kind, Lease, OWN_HANDLE, Once, OpenMode, OwnFile,
    PAYLOAD_BYTES_MAX, Recall, Reclaim, Time,
};
use dunix_wire::quotas::Amount;
use durable::Durable;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    io,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

/// The most opens of files at a time; a further one is ENFILE.
pub const HANDLES_MAX: usize = 1 << 20;
/// So many files of the host stay open for later questions.
const BODIES_MAX: usize = 1024;
/// See [`State::former_parents`].
const UNLENT_MS: u64 = 10_000;
/// How many facts about the lower one verb can need.
const NEEDS_MAX: usize = 32;

/// A copy-on-write volume.
#[derive(Clone, Debug)]
pub struct VolumeConfig {
    /// The directory that is shown and never changed.
    pub lower: PathBuf,
    /// A directory on disk, for this volume alone.
    pub upper: PathBuf,
    /// What of it is on that disk.
    pub durability: Durability,
    /// What became of the authority's last life.
    pub earlier: Earlier,
    /// What of the lower is shown.
    pub shown: LowerConfig,
}

/// When a change of a volume is safe from a loss of power.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// The volume ends with this process; what its directory holds from before is lost.
    Never,
    /// When it is synced, as on any file system. What was answered outlives this process.
    OnSync,
    /// When an answer to another node shows it, and else within a moment. For the tree only.
    OnAnswer,
}

/// What became of an earlier life of a volume's authority.
#[derive(Clone, Debug, Default)]
pub enum Earlier {
    /// All who used its files ended with it.
    #[default]
    Over,
    /// It rested, and [left](crate::Files::left) this: nodes have files open still.
    Rested(Vec<u8>),
    /// It ended without a word. These nodes have files open still, and will [say so](crate::Files::recover).
    Crashed(Vec<NodeId>),
}

/// The authority of one volume.
pub struct Authority {
    volume: VolumeId,
    /// Those of a [`View`], which its paths lead through.
    directories: Vec<OwnedFd>,
    lower: Lower,
    lookout: Lookout,
    suspects: Mutex<following::Suspects>,
    torn: Torn,
    objects: Objects,
    /// Of a volume that lasts.
    journal: Option<Journal>,
    durable: Option<Durable>,
    state: Mutex<State>,
    /// Locked before `state` where both are.
    bodies: Mutex<HashMap<Ino, Arc<Body>>>,
    started: Instant,
    /// How long its earlier lives were.
    age: Duration,
}

#[derive(Serialize, Deserialize)]
struct State {
    tree: Tree,
    holders: Holders,
    #[serde(skip)]
    grants: Grants,
    #[serde(skip)]
    streaks: Streaks,
    /// Directories from which a directory was moved away, and when, ms. A kernel that knows it there has to find them unlocked to use it by its
    /// new name (`d_splice_alias`, fs/dcache.c), and who keeps changing them has them locked unless he has to ask on his way there. So they are
    /// not handed over, and their attributes not lent for [`UNLENT_MS`].
    former_parents: HashMap<Ino, u64>,
    handles: HashMap<u64, Handle>,
    next_handle: u64,
    answered: Answered,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Handle {
    node: NodeId,
    ino: Ino,
    access: Access,
    /// A reader may be past the cache, too. One of those from before a rest passes for a writer.
    #[serde(skip)]
    only_reads: bool,
}

impl Handle {
    fn is_for_writing(&self) -> bool {
        self.access != Access::Cached && !self.only_reads
    }

    /// Its node and whether that may write by it, if it is one of this file.
    fn of(&self, ino: Ino) -> Option<(NodeId, bool)> {
        (self.ino == ino).then(|| (self.node, self.writes(self.node, ino)))
    }

    /// Whether a node may write to a file by it.
    fn writes(&self, node: NodeId, ino: Ino) -> bool {
        (self.node, self.ino) == (node, ino) && self.is_for_writing()
    }
}

/// One request at work.
#[derive(Clone, Copy)]
struct Ask<'a> {
    authority: &'a Authority,
    from: NodeId,
    effort: Effort,
    /// The number of what is made, and the time: the node has answered this by itself.
    told: Option<(Ino, Time)>,
    /// The change's number: the node may ask again. The first verb on the tree makes such a change.
    number: Option<u64>,
}

impl Authority {
    /// Opens the volume, as it was left or empty.
    ///
    /// # Errors
    /// The host's, about either directory.
    pub fn open(config: VolumeConfig) -> io::Result<Authority> {
        Authority::of_volume(VolumeId::TREE, config)
    }

    fn of_volume(volume: VolumeId, config: VolumeConfig) -> io::Result<Authority> {
        let lower = Lower::open_root(&config.lower, config.shown)?;
        let upper = &config.upper;
        let lasts = config.durability != Durability::Never;
        let durable = (config.durability == Durability::OnAnswer).then(Durable::default);
        let (mut state, age) = match &config.earlier {
            Earlier::Rested(left) => lasting::resume(left)?,
            Earlier::Crashed(nodes) => (lasting::recover(upper, &lower, nodes)?, Duration::ZERO),
            Earlier::Over if lasts => {
                (State::of(lasting::restore(volume, upper, &lower)?), Duration::ZERO)
            }
            Earlier::Over => (State::of(Tree::of_volume(volume)), Duration::ZERO),
        };
        if lasts && durable.is_none() && Journal::is_in(upper) {
            // The last life's changes may be in memory only. Next, the files that they replace go, and a new journal has them on disk.
            crate::objects::sync_all(std::fs::File::open(upper)?).map_err(io_error)?;
        }
        let has_object = |ino| matches!(state.tree.content(ino), Ok((Content::Object, _)));
        let objects = Objects::open_store(upper, has_object)?;
        let torn = Torn::find(&mut state.answered, &objects);
        if durable.is_some() {
            // What earlier lives have written, and the store's own folders.
            objects.sync().map_err(io_error)?;
        }
        let writing = if durable.is_some() { Writing::AtSync } else { Writing::AtOnce };
        let journal = lasts.then(|| Journal::begin(upper, writing, || state.all_records()));
        let lookout = Lookout::new();
        // What has come back is not watched.
        lookout.suspect(Suspect::Everything);
        Ok(Authority {
            volume,
            directories: Vec::new(),
            lower,
            lookout,
            suspects: Mutex::default(),
            torn,
            objects,
            journal: journal.transpose()?,
            durable,
            state: Mutex::new(state),
            bodies: Mutex::default(),
            started: Instant::now(),
            age,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Whether it serves the fabric's tree, and no [`View`].
    fn is_tree(&self) -> bool {
        self.volume == VolumeId::TREE
    }

    fn stores(&self) -> Stores<'_> {
        Stores { lower: &self.lower, objects: &self.objects }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from((self.age + self.started.elapsed()).as_millis()).unwrap_or(u64::MAX)
    }

    /// Removes the data of an inode that is no more.
    fn discard(&self, ino: Ino) {
        let stat = self.objects.stat(ino);
        let mut state = self.state();
        if let Some((attr, stat)) = state.tree.last_attr(ino).zip(stat) {
            overlay(attr, &stat);
        }
        state.holders.discard(ino);
        state.former_parents.remove(&ino);
        drop(state);
        self.bodies().remove(&ino);
        match &self.journal {
            Some(journal) => journal.condemn(ino),
            None => self.objects.remove(ino),
        }
    }

    /// A new file is not opened after all: without a name it is no more.
    fn unused(&self, ino: Ino) {
        if self.state().tree.closed(ino) {
            self.discard(ino);
        }
    }

    /// Gives back the descriptor of a file that nobody has open.
    fn rest(&self, ino: Ino) {
        let mut bodies = self.bodies();
        if !bodies.contains_key(&ino) || self.state().tree.is_open(ino) {
            return;
        }
        match bodies.get(&ino) {
            // Nobody else can come to it while the map is locked.
            Some(body) if Arc::strong_count(body) == 1 => {
                bodies.remove(&ino);
            }
            Some(body) => body.rest(),
            None => {}
        }
    }

    fn bodies(&self) -> MutexGuard<'_, HashMap<Ino, Arc<Body>>> {
        lock(&self.bodies)
    }
}

impl Serve for Authority {
    fn answer(
        &self,
        from: NodeId,
        request: &FileRequest,
        payload: &[u8],
        effort: Effort,
    ) -> Result<Outcome, Again> {
        Ask { authority: self, from, effort, told: None, number: None }.answer(request, payload)
    }

    fn answer_once(
        &self,
        from: NodeId,
        once: Once,
        request: &FileRequest,
        payload: &[u8],
    ) -> Result<Outcome, Again> {
        let number = self.is_tree().then_some(once.number);
        let ask = Ask { authority: self, from, effort: Effort::Any, told: None, number };
        self.state().answered.settle(from, once);
        ask.answer(request, payload)
    }

    fn failed(&self, from: NodeId, request: &FileRequest) -> Changed {
        self.state().holders.failed(request, from, self.now_ms())
    }

    fn begin_recalls(&self) -> u64 {
        self.state().holders.turn()
    }

    fn end_recalls(&self, recalls: &[(NodeId, Recall)], begun: u64) {
        self.state().holders.recalled(recalls, begun);
    }

    fn mappings(&self, ino: Ino, reader: Option<NodeId>) -> Vec<(NodeId, Recall)> {
        self.state().holders.mappings(ino, reader)
    }

    fn cede(&self, node: NodeId, file: OwnFile) -> Option<Vec<(NodeId, Recall)>> {
        let mut state = self.state();
        state.handles.get(&file.handle).filter(|open| open.writes(node, file.ino))?;
        state.holders.cede(file.ino, node)
    }

    fn redo(&self, from: NodeId, once: Once, done: &Done<'_>) -> Result<Outcome, Again> {
        let mut state = self.state();
        state.answered.settle(from, once);
        // A write has no record of its own, and must not come once more after its file was cut.
        let was_made = state.answered.has_any(from, once.number, done.later);
        drop(state);
        let (told, number) = (
            Some((done.made, done.at)),
            (self.is_tree() && changes(done.request)).then_some(once.number),
        );
        let ask = Ask { authority: self, from, effort: Effort::Any, told, number };
        if was_made {
            let recalls = ask.complete_append(once.number, done.later, done.payload);
            return Ok(Outcome::of(FileReply::Done).recalling(recalls));
        }
        ask.answer(done.request, done.payload)
    }

    fn weigh(&self, ino: Ino) -> Option<Weight> {
        let (mut attr, is_upper) = {
            let tree = &self.state().tree;
            (tree.attr(ino).ok()?, tree.is_upper(ino)?)
        };
        if !is_upper {
            return Some(Weight { amount: Amount::default(), ..Weight::of(ino.0, &attr) });
        }
        if let Some(stat) = self.objects.stat(ino) {
            overlay(&mut attr, &stat);
        }
        Some(Weight::of(ino.0, &attr))
    }

    fn count(&self, census: &mut Census<'_>) -> bool {
        let next = |last: &Ino| self.state().tree.next_upper(*last);
        std::iter::successors(next(&Ino(0)), next).all(|ino| census(&|| self.weigh(ino)))
    }

    fn tree(&self) -> Option<&Authority> {
        self.is_tree().then_some(self)
    }

    /// Not of a directory: its time of change dates the listing that a kernel keeps.
    fn renews_attr(&self, ino: Ino, node: NodeId) -> bool {
        let state = self.state();
        state.tree.attr(ino).is_ok_and(|attr| attr.kind == Kind::File)
            && state.holders.has_attr(ino, node)
            && state.holders.mappings(ino, None).is_empty()
    }

    fn defers(&self, request: &FileRequest) -> bool {
        matches!(request, FileRequest::Fallocate { .. })
    }

    fn copies_up(&self) -> bool {
        true
    }

    fn news(&self) -> Option<&crate::following::News> {
        self.lookout.news.as_ref()
    }

    fn follow(&self) -> crate::following::Followed {
        self.follow_lower(&mut lock(&self.suspects))
    }

    fn left(&self) -> Vec<u8> {
        lasting::left(self)
    }

    fn path(&self, dir: Ino) -> Option<Vec<u8>> {
        self.state().tree.path(dir)
    }

    fn readers(&self, ino: Ino) -> Vec<NodeId> {
        let state = self.state();
        let is_data = state.tree.attr(ino).is_ok_and(|attr| !is_program(&attr));
        if is_data { Vec::new() } else { state.holders.readers(ino) }
    }

    fn opens(&self, ino: Ino) -> Vec<(NodeId, bool)> {
        self.state().handles.values().filter_map(|open| open.of(ino)).collect()
    }

    fn release(&self, node: NodeId, handle: u64) -> Option<Ino> {
        let mut state = self.state();
        state.handles.get(&handle).filter(|open| open.node == node)?;
        let open = state.handles.remove(&handle)?;
        state.holders.closed(open.ino, node, open.access);
        let gone = state.tree.closed(open.ino);
        drop(state);
        if gone {
            self.discard(open.ino)
        } else {
            self.rest(open.ino)
        }
        open.is_for_writing().then_some(open.ino)
    }

    fn reclaim(&self, node: NodeId, opens: &[Reclaim]) {
        let mut state = self.state();
        for &Reclaim { handle, ino, open } in opens {
            // A number that was never given out is no reclaim.
            let was_given =
                handle < state.next_handle || handle ^ OWN_HANDLE < state.tree.next_number();
            if was_given && !state.handles.contains_key(&handle) {
                // A file that went with its last open is ESTALE to those who still use it.
                let _ = state.add_open(node, handle, ino, open);
            }
        }
    }

    fn has_made(&self, from: NodeId, once: Once) -> bool {
        self.state().answered.has(from, once.number)
    }

    fn forgotten_by(&self, node: NodeId) {
        self.state().holders.settle(node);
    }

    fn end_recovery(&self) {
        let unused = self.state().tree.bury_unused();
        unused.into_iter().for_each(|ino| self.discard(ino));
    }

    fn node_gone(&self, node: NodeId) {
        let mut state = self.state();
        let open = state.handles.iter().filter(|(_, open)| open.node == node);
        let handles: Vec<u64> = open.map(|(&handle, _)| handle).collect();
        state.holders.node_gone(node);
        state.grants.node_gone(node);
        state.answered.node_gone(node);
        drop(state);
        for handle in handles {
            let _ = self.release(node, handle);
        }
    }
}

impl State {
    /// That of a tree which nobody uses yet.
    fn of(tree: Tree) -> State {
        let (holders, grants, streaks) =
            (Holders::default(), Grants::default(), Streaks::default());
        let (handles, answered) = (HashMap::new(), Answered::default());
        State {
            tree,
            holders,
            grants,
            streaks,
            former_parents: HashMap::new(),
            handles,
            next_handle: 1,
            answered,
        }
    }

    /// Whether a directory has just become a [former parent](State::former_parents).
    fn is_left(&self, dir: Ino, now_ms: u64) -> bool {
        self.former_parents.get(&dir).is_some_and(|at_ms| now_ms < at_ms + UNLENT_MS)
    }

    /// What a journal has to have.
    fn all_records(&self) -> impl Iterator<Item = Record> + '_ {
        self.tree.all_records().chain(self.answered.records())
    }

    /// Notes an open. Returns how the file may be used through it.
    fn add_open(
        &mut self,
        node: NodeId,
        handle: u64,
        ino: Ino,
        open: OpenMode,
    ) -> Result<Access, Errno> {
        if self.handles.len() >= HANDLES_MAX {
            return Err(Errno::ENFILE);
        }
        self.tree.opened(ino)?;
        let access = self.holders.opened(ino, node, access_of(open));
        self.handles.insert(handle, Handle { node, ino, access, only_reads: !open.write });
        Ok(access)
    }
}

/// How a file is used through an open.
fn access_of(open: OpenMode) -> Access {
    match (open.read, open.write) {
        (_, false) => Access::Cached,
        (true, true) => Access::Direct,
        (false, true) => Access::Blind,
    }
}

impl Ask<'_> {
    fn answer(self, request: &FileRequest, payload: &[u8]) -> Result<Outcome, Again> {
        let was_made = |number: &u64| self.authority.state().answered.has(self.from, *number);
        let verdict = match self.number.filter(was_made) {
            Some(number) => self.unnumbered().made_before(number, request, payload),
            None => self.find_room(request, payload),
        };
        match verdict {
            Ok(outcome) => Ok(outcome),
            Err(Fail::Errno(errno)) => {
                self.authority.doubt_disk(errno);
                Ok(Outcome::failed(errno))
            }
            Err(Fail::Deferred) => Err(Again::Elsewhere),
            Err(Fail::Delegated(grant)) => Err(Again::After(grant)),
        }
    }

    /// Does it, in the room of files that were removed just now if there is no other.
    fn find_room(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        match self.dispatch(request, payload) {
            Err(Fail::Errno(Errno::ENOSPC)) if self.authority.frees_room() => {
                self.dispatch(request, payload)
            }
            verdict => verdict,
        }
    }

    fn dispatch(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(Errno::EINVAL.into());
        }
        if self.told.is_none() {
            self.authority.admit(self.from, request).map_err(Fail::Delegated)?;
            self.authority.make_room(request)?;
        }
        match request {
            FileRequest::Lookup { parent, name } => self.lookup(*parent, name.check()?),
            FileRequest::Getattr { ino } => self.getattr(*ino),
            FileRequest::Rights { ino } => self.rights(*ino),
            FileRequest::Setattr { ino, set, by } => self.setattr(*ino, *set, by),
            FileRequest::Readlink { ino } => self.readlink(*ino),
            FileRequest::Mknod { .. } | FileRequest::Mkdir { .. } | FileRequest::Symlink { .. } => {
                self.make(request, payload)
            }
            FileRequest::Link { ino, parent, name, is_first } => {
                self.link(*ino, (*parent, name.check()?), *is_first)
            }
            FileRequest::Unlink { parent, name, .. } => {
                self.unlink(request, *parent, name.check()?)
            }
            FileRequest::Rmdir { parent, name, .. } => self.rmdir(request, *parent, name.check()?),
            FileRequest::Rename { parent, name, new_parent, new_name, mode, .. } => {
                let (name, new_name) = (name.check()?, new_name.check()?);
                self.rename(request, (*parent, name), (*new_parent, new_name), *mode)
            }
            FileRequest::Open { ino, open } => self.open(*ino, *open),
            FileRequest::Create { open, .. } => self.create(request, *open),
            FileRequest::Read { ino, offset, size } => self.read(*ino, *offset, *size),
            FileRequest::Write { ino, offset, append, from_cache, unprivileged } => {
                let how = data::How {
                    append: *append,
                    from_cache: *from_cache,
                    unprivileged: *unprivileged,
                };
                self.write(*ino, *offset, how, payload)
            }
            FileRequest::Fsync { ino, data_only } => self.fsync(*ino, *data_only),
            FileRequest::Fallocate { ino, offset, length, mode } => {
                self.fallocate(*ino, *offset, *length, *mode)
            }
            FileRequest::Lseek { ino, offset, hole } => self.lseek(*ino, *offset, *hole),
            FileRequest::CopyRange { from, from_offset, to, to_offset, length } => {
                self.copy_range((*from, *from_offset), (*to, *to_offset), *length)
            }
            FileRequest::Readdir { ino, after, size } => self.readdir(*ino, *after, *size),
            FileRequest::Syncfs => self.syncfs(),
            FileRequest::Statfs => {
                Ok(Outcome::of(FileReply::Statfs(self.authority.objects.sizes()?)))
            }
            FileRequest::Map { ino } => {
                let recalls = self.authority.state().holders.mapped(*ino, self.from);
                Ok(Outcome::bytes(Vec::new()).recalling(recalls))
            }
            // Noted by who asks the authority.
            FileRequest::Watch { .. } | FileRequest::Lease { .. } => Ok(Outcome::bytes(Vec::new())),
            FileRequest::Setxattr { ino, name, flags, by } => {
                self.setxattr(*ino, name.of_attribute()?, payload, *flags, by)
            }
            FileRequest::Getxattr { ino, name } => self.getxattr(*ino, name.of_attribute()?),
            FileRequest::Listxattr { ino } => self.listxattr(*ino),
            FileRequest::Removexattr { ino, name, by } => {
                self.removexattr(*ino, name.of_attribute()?, by)
            }
        }
    }

    /// Runs a verb on the tree, fetching what it needs of the lower.
    fn with_state<T>(self, mut verb: impl FnMut(&mut State) -> Result<T, Need>) -> Result<T, Fail> {
        for _ in 0..NEEDS_MAX {
            let mut state = self.authority.state();
            let need = match verb(&mut state) {
                Ok(value) => {
                    let answered =
                        self.number.and_then(|number| state.answered.note(self.from, number, None));
                    self.authority.record(&mut state, answered);
                    return Ok(value);
                }
                Err(Need::Refused(errno)) => return Err(errno.into()),
                Err(need) => need,
            };
            drop(state);
            self.may_take_long()?;
            self.authority.fetch(need)?;
        }
        Err(Errno::EIO.into())
    }

    /// For what follows a change: the request cannot be made again by another thread then.
    fn committed(self) -> Self {
        Ask { effort: Effort::Any, ..self }
    }

    /// For what comes before the step by which a change counts as made.
    fn unnumbered(self) -> Self {
        Ask { number: None, ..self }
    }

    fn may_take_long(self) -> Result<(), Fail> {
        if self.effort == Effort::Prompt { Err(Fail::Deferred) } else { Ok(()) }
    }

    /// Finds the data of a file.
    fn body(self, ino: Ino) -> Result<Arc<Body>, Fail> {
        let mut bodies = self.authority.bodies();
        let body = match bodies.get(&ino) {
            Some(body) => Arc::clone(body),
            None => {
                // Asked with the map locked: a body that was at work on the copy is still in it.
                if bodies.len() >= BODIES_MAX {
                    // What nobody works on is opened again when it is needed.
                    let mut dear = 0..BODIES_MAX / 2;
                    bodies.retain(|_, body| {
                        Arc::strong_count(body) > 1 || body.is_dear() && dear.next().is_some()
                    });
                }
                let body = match self.authority.state().tree.content(ino)? {
                    (Content::Lower, path) => Arc::new(Body::in_lower(ino, path)),
                    (Content::Object, _) => Arc::new(Body::in_object(ino)),
                    (Content::Gone, _) => return Err(Errno::ESTALE.into()),
                };
                bodies.insert(ino, Arc::clone(&body));
                body
            }
        };
        drop(bodies);
        if self.effort == Effort::Prompt && !body.is_free() {
            return Err(Fail::Deferred);
        }
        if body.goes_by_path() {
            // It may have lost the name by which it was found.
            let (_, path) = self.authority.state().tree.content(ino)?;
            body.moved_to(path);
        }
        Ok(body)
    }

    /// Lends attributes, and the name of an entry of a directory if there is one.
    fn lease(self, state: &mut State, ino: Ino, entry: Option<(Ino, &[u8])>) -> Lease {
        // Of what is no more nothing would ever be taken back.
        let attr = state.tree.last_attr(ino).is_none();
        if attr {
            state.holders.lend_attr(ino, self.from);
        }
        if let Some((dir, _)) = entry {
            state.tree.found_in(ino, dir);
        }
        let now_ms = self.authority.now_ms();
        let may_keep = |(dir, name)| state.holders.lend_name(dir, name, self.from, now_ms);
        Lease { entry: entry.is_some_and(may_keep), attr: attr && !state.is_left(ino, now_ms) }
    }

    /// A name in a directory was changed, and with it the directory's attributes.
    fn changed_dir(self, state: &mut State, dir: Ino, name: &[u8]) -> Vec<(NodeId, Recall)> {
        let now_ms = self.authority.now_ms();
        let mut recalls = state.holders.changed_name(dir, name, self.from, now_ms);
        recalls.extend(state.holders.changed_times(dir, self.from));
        recalls
    }

    fn now(self) -> Time {
        self.told.map_or_else(now, |(_, at)| at)
    }
}
