//! The authority of a volume whose names, attributes and data are a [`Store`]'s: a directory of this host, or of a server that
//! speaks 9P.
//!
//! ```text
//!  request ──► number ──places──► path ──► the store ──► holders ──► answer + recalls
//! ```
//!
//! Owns: which numbers nodes know files by, the table of opens, files that have no known name. Refuses: permissions (the kernels
//! of the nodes check them), but for what is [for owners](dunix_volume::owners). Others may use the directory meanwhile; their changes show if they are [of this machine](outsiders).
//!
//! Invariants: a node is noted as a holder before what it is told is looked up, so that whoever changes that later recalls it; no
//! lock of the tables is held during the store's calls; names are not changed while one is used; the store is changed by way of [`Directory::writable`] only.

mod attributes;
mod data;
mod engine;
mod host;
mod inherited;
mod listing;
mod nameless;
mod names;
mod outsiders;
mod steward;
mod store;
mod whereabouts;

pub(crate) use host::Host;
pub(crate) use steward::Remote;
pub use steward::serve as steward;
pub(crate) use store::{At, Listed, New, Store, harmless, own};
pub(crate) use whereabouts::Nearby;

use super::{Again, Census, Done, Effort, Fail, Fence, Handle, Outcome, Serve, Verdict};
use crate::{
    following::{Followed, News},
    host::io_error,
    lock,
};
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_volume::{Changed, Holders, Places, Weight};
use dunix_wire::files::{
    Engine, Errno, FileReply, FileRequest, Heritage, Kind, Once, OwnFile, PAYLOAD_BYTES_MAX,
    Recall, Reclaim, SetAttr, SetTime, Sighting, Whereabouts,
};
use dunix_wire::mounts::PATH_BYTES_MAX;
use listing::Listings;
use nameless::Nameless;
use std::{
    collections::{BTreeMap, HashMap},
    io,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
    },
    time::Instant,
};

/// The files that a volume has open for nobody take one in so many of the daemon's descriptors.
const DESCRIPTORS_SHARE: usize = 8;

/// A directory that is served as a volume.
pub(crate) struct Directory<S: Store> {
    store: S,
    /// The store's, once a node has asked.
    engine: OnceLock<Option<Engine>>,
    /// Whether mounts may go on with a next authority.
    is_heritable: bool,
    /// If other machines have the directory, too.
    fence: OnceLock<Fence>,
    /// Of what others change there, if the host tells that.
    news: Option<News>,
    /// Written to by who changes a name, an owner or a group.
    names: RwLock<()>,
    state: Mutex<State<S>>,
    started: Instant,
}

struct State<S: Store> {
    places: Places,
    holders: Holders,
    handles: HashMap<u64, Handle>,
    next_handle: u64,
    /// The data of files that somebody has open.
    open: HashMap<Ino, OpenFile<S::File>>,
    /// Handles that nodes may keep when nobody uses them, unless they were recalled.
    lasting: BTreeMap<u64, Ino>,
    /// With more files open, each further open has the oldest of these recalled.
    open_max: usize,
    nameless: Nameless<S::File>,
    listings: Listings,
    marks: outsiders::Marks,
}

/// What all opens of a file share.
struct OpenFile<F> {
    file: Arc<F>,
    /// Held by who appends, so that he knows where.
    appending: Arc<Mutex<()>>,
    /// Where it was then, if the store is not steady.
    path: Option<Vec<u8>>,
    is_writable: bool,
    opens: usize,
    /// Those of them that are not [cached](dunix_volume::Access::Cached): of a steady store, the ones that may write.
    writers: usize,
}

/// How a file was found.
enum Trace<F> {
    Named(Arc<F>),
    /// As what is open or kept of it.
    Held(Arc<F>),
}

/// One request at work.
struct Ask<'a, S: Store> {
    directory: &'a Directory<S>,
    from: NodeId,
    effort: Effort,
}

impl<S: Store> Clone for Ask<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: Store> Copy for Ask<'_, S> {}

/// Whether an error of a store leaves open if the file is there.
fn is_no_answer(errno: Errno) -> bool {
    matches!(errno, Errno::EIO | Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM)
}

/// How many descriptors this process may have (getrlimit(2)).
fn descriptors_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

impl<S: Store> Directory<S> {
    /// Serves what a store has.
    ///
    /// # Errors
    /// ENOTDIR, and the store's.
    pub(crate) fn serve(volume: VolumeId, store: S) -> io::Result<Arc<dyn Serve>> {
        Ok(Arc::new(Directory::open(volume, store).map_err(io_error)?))
    }

    /// As [`Directory::serve`], of files that end with this node.
    pub(crate) fn serve_transient(volume: VolumeId, store: S) -> io::Result<Arc<dyn Serve>> {
        let directory = Directory::open(volume, store).map_err(io_error)?;
        Ok(Arc::new(Directory { is_heritable: false, ..directory }))
    }

    fn open(volume: VolumeId, store: S) -> Result<Directory<S>, Errno> {
        let root = store.find(b".")?;
        let (id, kind) = store.identity(&root)?;
        if kind != Kind::Directory {
            return Err(Errno::ENOTDIR);
        }
        let state = State {
            places: Places::new(volume, id),
            holders: Holders::default(),
            handles: HashMap::new(),
            next_handle: 1,
            open: HashMap::new(),
            lasting: BTreeMap::new(),
            open_max: descriptors_max() / DESCRIPTORS_SHARE,
            nameless: Nameless::default(),
            listings: Listings::default(),
            marks: outsiders::Marks::below(S::descriptor(&root)),
        };
        let (names, state) = (RwLock::new(()), Mutex::new(state));
        let news = S::descriptor(&root).and_then(|_| News::of(dunix_linux::fanotify::listen()));
        Ok(Directory {
            store,
            engine: OnceLock::new(),
            is_heritable: S::IS_STEADY,
            fence: OnceLock::new(),
            news,
            names,
            state,
            started: Instant::now(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State<S>> {
        lock(&self.state)
    }

    /// The store, for one change. Nothing that may wait is to come between the two.
    fn writable(&self) -> Result<&S, Errno> {
        if self.fence.get().is_none_or(|passes| passes()) {
            Ok(&self.store)
        } else {
            Err(Errno::EIO)
        }
    }

    fn using_names(&self) -> RwLockReadGuard<'_, ()> {
        self.names.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn changing_names(&self) -> RwLockWriteGuard<'_, ()> {
        self.names.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Finds a file by what is known of it: its open data, what is kept of it, or its name. What a store that is not steady says of
    /// those depends on the name, so that comes first there. To be called by who [uses names](Directory::using_names).
    fn locate(&self, ino: Ino) -> Result<Arc<S::File>, Errno> {
        match self.trace(ino)? {
            Trace::Held(file) if !self.store.is_at_hand(&file) => Err(Errno::ENOENT),
            Trace::Named(file) | Trace::Held(file) => Ok(file),
        }
    }

    /// The same for its attributes alone, which may be those that it had last.
    fn locate_remains(&self, ino: Ino) -> Result<Arc<S::File>, Errno> {
        self.trace(ino).map(|(Trace::Named(file) | Trace::Held(file))| file)
    }

    fn trace(&self, ino: Ino) -> Result<Trace<S::File>, Errno> {
        let (held, path) = {
            let state = self.state();
            let held = state.open.get(&ino).map(|open| &open.file);
            let held = held.or_else(|| state.nameless.get(ino)).cloned();
            if let (Some(file), true) = (&held, S::IS_STEADY) {
                return Ok(Trace::Held(Arc::clone(file)));
            }
            state.places.file(ino)?;
            (held, state.places.path(ino))
        };
        match path.and_then(|path| self.store.find(&path)) {
            Ok(file) if self.is_it(ino, &file) => Ok(Trace::Named(Arc::new(file))),
            // To look it up again would not help.
            Ok(_) if ino == Ino::ROOT => Err(Errno::EIO),
            Err(errno) if is_no_answer(errno) => Err(errno),
            // Somebody else may have put another one there.
            _ => self.where_opened(ino).or(held.map(Trace::Held)).ok_or(Errno::ESTALE),
        }
    }

    /// Finds an open file by the name that it had then: it may have lost a later one.
    fn where_opened(&self, ino: Ino) -> Option<Trace<S::File>> {
        let path = self.state().open.get(&ino)?.path.clone()?;
        let file = self.store.find(&path).ok().filter(|file| self.is_it(ino, file))?;
        Some(Trace::Named(Arc::new(file)))
    }

    /// Whether a number stands for a file. The store may have given its own number of that to a later one.
    fn is_it(&self, ino: Ino, file: &S::File) -> bool {
        let origin = self.store.origin(file);
        origin.is_ok_and(|(id, kind, birth)| self.state().places.stands_for(ino, (id, kind, birth)))
    }

    fn weight_of(&self, file: &S::File) -> Option<Weight> {
        let ((device, number), _) = self.store.identity(file).ok()?;
        // Subvolumes of one file system have the same numbers.
        Some(Weight::of(number ^ device.reverse_bits(), &self.store.attr(file).ok()?))
    }

    /// Finds a directory to make a name in it. Files are found and weighed by their paths, so those have a limit.
    fn folder_of(&self, (dir, name): (Ino, &[u8])) -> Result<S::File, Errno> {
        let above = self.state().places.path(dir).map_or(0, |path| path.len());
        if above + 1 + name.len() > PATH_BYTES_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        self.folder(dir)
    }

    /// Finds a directory to use names in it.
    fn folder(&self, dir: Ino) -> Result<S::File, Errno> {
        // One that was removed has none.
        let path = self.state().places.path(dir).map_err(|_| Errno::ENOENT)?;
        let folder = self.store.find(&path)?;
        // Somebody else may have put another one there.
        if dir != Ino::ROOT && !self.is_it(dir, &folder) {
            return Err(Errno::ESTALE);
        }
        self.mark(dir, &folder);
        Ok(folder)
    }
}

impl<S: Store> Serve for Directory<S> {
    fn answer(
        &self,
        from: NodeId,
        request: &FileRequest,
        payload: &[u8],
        effort: Effort,
    ) -> Result<Outcome, Again> {
        match (Ask { directory: self, from, effort }).dispatch(request, payload) {
            Ok(outcome) => Ok(outcome),
            Err(Fail::Errno(errno)) => Ok(Outcome::failed(errno)),
            Err(Fail::Deferred) => Err(Again::Elsewhere),
            Err(Fail::Delegated(grant)) => Err(Again::After(grant)),
        }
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
        state
            .handles
            .get(&file.handle)
            .filter(|open| S::IS_STEADY && open.writes(node, file.ino))?;
        state.holders.cede(file.ino, node)
    }

    /// Nobody has a directory of it to itself.
    fn redo(&self, from: NodeId, _: Once, done: &Done<'_>) -> Result<Outcome, Again> {
        let FileRequest::Write { ino, .. } = done.request else {
            return Ok(Outcome::failed(Errno::EINVAL));
        };
        let outcome = self.answer(from, done.request, done.payload, Effort::Any)?;
        let file = self.state().opened(*ino, true);
        if let Some(file) =
            file.filter(|file| self.store.attr(file).is_ok_and(|attr| done.at < attr.mtime))
        {
            let set = SetAttr { mtime: Some(SetTime::At(done.at)), ..SetAttr::default() };
            // Else it has a time that is some milliseconds later.
            let _ = self.writable().and_then(|store| store.set(&file, set));
        }
        Ok(outcome)
    }

    fn renews_attr(&self, ino: Ino, node: NodeId) -> bool {
        let state = self.state();
        // With a steward or a server a look takes as long as the question that it may spare.
        self.news.is_some()
            && state.holders.has_attr(ino, node)
            && state.holders.mappings(ino, None).is_empty()
    }

    fn weigh(&self, ino: Ino) -> Option<Weight> {
        let _names = self.using_names();
        let weight = self.weight_of(&*self.locate_remains(ino).ok()?)?;
        (weight.is_named || self.state().open.contains_key(&ino)).then_some(weight)
    }

    fn count(&self, census: &mut Census<'_>) -> bool {
        let (mut folders, mut is_whole) = (vec![b".".to_vec()], true);
        let mut note = |errno: &Errno| is_whole &= !is_no_answer(*errno);
        while let Some(path) = folders.pop() {
            let Ok(dir) = self.store.find(&path).inspect_err(&mut note) else { continue };
            if !census(&|| self.weight_of(&dir)) {
                return false;
            }
            let listed = self.store.list(&dir).inspect_err(&mut note);
            for Listed { name, kind, .. } in listed.unwrap_or_default() {
                if kind == Kind::Directory {
                    folders.push([&path[..], &name].join(&b'/'));
                } else if let Ok(file) = self.store.child(&dir, &name).inspect_err(&mut note) {
                    census(&|| self.weight_of(&file));
                }
            }
        }
        is_whole
    }

    fn outside_changes(&self) -> u64 {
        self.state().marks.changes
    }

    fn news(&self) -> Option<&News> {
        self.news.as_ref()
    }

    fn follow(&self) -> Followed {
        self.hear_outsiders()
    }

    fn path(&self, dir: Ino) -> Option<Vec<u8>> {
        self.state().places.path(dir).ok()
    }

    fn readers(&self, ino: Ino) -> Vec<NodeId> {
        self.state().holders.readers(ino)
    }

    fn opens(&self, ino: Ino) -> Vec<(NodeId, bool)> {
        self.state().handles.values().filter_map(|open| open.of(ino)).collect()
    }

    fn release(&self, node: NodeId, handle: u64) -> Option<Ino> {
        let mut state = self.state();
        state.handles.get(&handle).filter(|open| open.node == node)?;
        let open = state.handles.remove(&handle)?;
        state.lasting.remove(&handle);
        state.holders.closed(open.ino, node, open.access);
        // A descriptor of a large file that is no more takes its time to close.
        let closed = state.closed(open.ino, open.access);
        drop(state);
        match closed {
            Some(file) => self.rest(open.ino, file),
            None => self.end_writing(open.ino),
        }
        open.is_for_writing().then_some(open.ino)
    }

    fn reclaim(&self, node: NodeId, opens: &[Reclaim]) {
        for &Reclaim { handle, ino, open } in opens {
            let is_free = {
                let state = self.state();
                handle < state.next_handle && !state.handles.contains_key(&handle)
            };
            let _names = self.using_names();
            // A file that went with its last open is ESTALE to those who still use it.
            if self.prove(ino).is_err() {
                // It must not be found later: nobody would recall what is read by this open.
                self.state().forget(ino);
            } else if is_free && let Ok(file) = self.data(ino, open.write) {
                let _ = self.state().add_open((node, handle), ino, open, file);
            }
        }
    }

    fn sighting(&self, ino: Ino) -> Option<Sighting> {
        self.is_heritable.then(|| self.state().places.sighting(ino, crate::host::now()))?
    }

    fn landmarks(&self) -> Vec<Sighting> {
        let (state, now) = (self.state(), crate::host::now());
        let all = state.places.all().filter_map(|ino| state.places.sighting(ino, now));
        all.filter(|seen| seen.kind != Kind::File || state.open.contains_key(&seen.ino)).collect()
    }

    fn all_opens(&self) -> Vec<(Ino, NodeId, bool)> {
        let told = |open: &Handle| (open.ino, open.node, open.writes(open.node, open.ino));
        self.state().handles.values().map(told).collect()
    }

    fn may_show(&self, ino: Ino, engine: &Engine) -> bool {
        self.engine.get().is_none_or(|own| own.as_ref() == Some(engine))
            && !self.state().holders.may_be_written(ino)
    }

    fn whereabouts(&self, ino: Ino, engine: &Engine) -> Option<Whereabouts> {
        self.tell_whereabouts(ino, engine)
    }

    fn set_fence(&self, fence: Fence) {
        let _ = self.fence.set(fence);
    }

    fn inherit(&self, node: NodeId, heritage: &Heritage) {
        self.take_heritage(node, heritage);
    }

    fn forgotten_by(&self, node: NodeId) {
        self.state().holders.settle(node);
    }

    fn node_gone(&self, node: NodeId) {
        let mut state = self.state();
        let open = state.handles.iter().filter(|(_, open)| open.node == node);
        let handles: Vec<u64> = open.map(|(&handle, _)| handle).collect();
        state.holders.node_gone(node);
        drop(state);
        for handle in handles {
            let _ = self.release(node, handle);
        }
    }
}

impl<S: Store> Ask<'_, S> {
    fn dispatch(self, request: &FileRequest, payload: &[u8]) -> Verdict {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(Errno::EINVAL.into());
        }
        self.prove_all(request)?;
        if let FileRequest::Read { ino, offset, size } = request {
            return self.read(*ino, *offset, *size);
        }
        self.may_take_long()?;
        match request {
            FileRequest::Read { .. } => Err(Errno::EINVAL.into()),
            FileRequest::Write { ino, offset, append, from_cache, .. } => {
                self.write(*ino, (*offset, *append), *from_cache, payload)
            }
            FileRequest::Open { ino, open } => self.open(*ino, *open),
            FileRequest::Fsync { ino, data_only } => self.fsync(*ino, *data_only),
            FileRequest::Fallocate { ino, offset, length, mode } => {
                self.fallocate(*ino, (*offset, *length), *mode)
            }
            FileRequest::Lseek { ino, offset, hole } => self.lseek(*ino, *offset, *hole),
            FileRequest::CopyRange { from, from_offset, to, to_offset, length } => {
                self.copy_range((*from, *from_offset), (*to, *to_offset), *length)
            }
            FileRequest::Syncfs => {
                self.directory.store.sync_all()?;
                Ok(Outcome::of(FileReply::Done))
            }
            FileRequest::Statfs => {
                Ok(Outcome::of(FileReply::Statfs(self.directory.store.sizes()?)))
            }
            FileRequest::Map { ino } => {
                let recalls = self.directory.state().holders.mapped(*ino, self.from);
                Ok(Outcome::bytes(Vec::new()).recalling(recalls))
            }
            // Noted by who asks the authority.
            FileRequest::Watch { .. } | FileRequest::Lease { .. } => Ok(Outcome::bytes(Vec::new())),
            FileRequest::Getattr { ino } | FileRequest::Rights { ino } => self.getattr(*ino),
            FileRequest::Setattr { ino, set, by } => self.setattr(*ino, *set, by),
            FileRequest::Readlink { ino } => self.readlink(*ino),
            FileRequest::Setxattr { ino, name, flags, by } => {
                self.setxattr(*ino, name.of_attribute()?, payload, *flags, by)
            }
            FileRequest::Getxattr { ino, name } => self.getxattr(*ino, name.of_attribute()?),
            FileRequest::Listxattr { ino } => self.listxattr(*ino),
            FileRequest::Removexattr { ino, name, by } => {
                self.removexattr(*ino, name.of_attribute()?, by)
            }
            names => self.on_names(names, payload),
        }
    }

    /// The host's disk may be asked.
    fn may_take_long(self) -> Result<(), Fail> {
        if self.effort == Effort::Prompt { Err(Fail::Deferred) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::files::{Caller, Name, OpenMode, RenameMode};
    use std::fs;

    /// One with a file `f`, and the number of that.
    fn with_a_file(place: &std::path::Path) -> (Directory<Host>, Ino) {
        fs::write(place.join("f"), "old").unwrap();
        let root = std::os::fd::OwnedFd::from(fs::File::open(place).unwrap());
        let directory = Directory::open(VolumeId(7), Host::new(root)).unwrap();
        let ino = directory.look_up(NodeId(2), Ino::ROOT, &Name("f".into())).unwrap().ino;
        (directory, ino)
    }

    #[test]
    fn who_opens_a_removed_file_is_told_so() {
        let place = tempfile::tempdir().unwrap();
        let (directory, ino) = with_a_file(place.path());
        let ask = |request: &FileRequest| {
            directory.answer(NodeId(2), request, &[], Effort::Any).expect("an answer").answer
        };
        let open = FileRequest::Open { ino, open: OpenMode::READ };
        assert_eq!(ask(&open).unnamed, None);
        let unlink = FileRequest::Unlink { parent: Ino::ROOT, name: Name("f".into()), by: None };
        assert_eq!(ask(&unlink).result, Ok(FileReply::Done));
        assert_eq!(ask(&open).unnamed, Some(ino));
    }

    #[test]
    fn a_file_that_is_forgotten_during_its_last_close_is_not_kept() {
        let place = tempfile::tempdir().unwrap();
        let (directory, ino) = with_a_file(place.path());
        let file = directory.locate(ino).unwrap();
        directory.state().forget(ino);
        directory.rest(ino, file);
        assert!(directory.state().nameless.get(ino).is_none());
    }

    #[test]
    fn a_folder_is_not_what_has_got_its_name() {
        let place = tempfile::tempdir().unwrap();
        let (directory, _) = with_a_file(place.path());
        let (at, name) = (place.path().join("d"), Name("d".into()));
        fs::create_dir(&at).unwrap();
        let parent = directory.look_up(NodeId(2), Ino::ROOT, &name).unwrap().ino;
        fs::rename(&at, place.path().join("former")).unwrap();
        fs::create_dir(&at).unwrap();
        let caller = Caller { uid: 0, gid: 0, umask: 0 };
        let make = FileRequest::Mkdir { parent, name, mode: 0o755, caller };
        let outcome = directory.answer(NodeId(2), &make, &[], Effort::Any).expect("an answer");
        assert_eq!(outcome.answer.result, Err(Errno::ESTALE));
    }

    #[test]
    fn a_fenced_authority_changes_nothing() {
        let place = tempfile::tempdir().unwrap();
        let (directory, ino) = with_a_file(place.path());
        directory.set_fence(Box::new(|| false));
        let (from, parent, name) = (NodeId(2), Ino::ROOT, Name("f".into()));
        let caller = Caller { uid: 0, gid: 0, umask: 0 };
        for change in [
            FileRequest::Write {
                ino,
                offset: 0,
                append: true,
                from_cache: false,
                unprivileged: false,
            },
            FileRequest::Open { ino, open: OpenMode { truncate: true, ..OpenMode::default() } },
            FileRequest::Fallocate { ino, offset: 0, length: 9, mode: 0 },
            FileRequest::Setattr { ino, set: SetAttr::default(), by: None },
            FileRequest::Mkdir { parent, name: Name("d".into()), mode: 0o755, caller },
            FileRequest::Link { ino, parent, name: Name("l".into()), is_first: false },
            FileRequest::Unlink { parent, name, by: None },
        ] {
            let outcome = directory.answer(from, &change, b"new", Effort::Any).expect("an answer");
            assert_eq!(outcome.answer.result, Err(Errno::EIO), "{change:?}");
        }
        assert_eq!(fs::read(place.path().join("f")).unwrap(), b"old");
    }

    #[test]
    fn no_file_is_replaced_unseen() {
        dunix_linux::shortage::with_free_descriptors(32, || {
            let place = tempfile::tempdir().unwrap();
            for name in ["a", "b"] {
                fs::write(place.path().join(name), name).unwrap();
            }
            let root = std::os::fd::OwnedFd::from(fs::File::open(place.path()).unwrap());
            let directory = Directory::serve(VolumeId(7), Host::new(root)).unwrap();
            let (from, parent, new_name) = (NodeId(2), Ino::ROOT, Name("b".into()));
            let replaced = directory.look_up(from, parent, &new_name).unwrap().ino;
            let (name, mode) = (Name("a".into()), RenameMode::Replace);
            let rename =
                FileRequest::Rename { parent, name, new_parent: parent, new_name, mode, by: None };
            let mut taken: Vec<_> =
                std::iter::from_fn(|| fs::File::open("/dev/null").ok()).collect();
            // With as few descriptors as will do.
            let answer = loop {
                let outcome = directory.answer(from, &rename, &[], Effort::Any).expect("an answer");
                if outcome.answer.result.is_ok() {
                    break outcome.answer;
                }
                drop(taken.pop().unwrap());
            };
            assert!(answer.displaced.iter().flatten().any(|ino| *ino == replaced));
        });
    }
}
