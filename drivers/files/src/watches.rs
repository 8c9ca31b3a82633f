//! Whom the authority tells what others do in a directory: the nodes whose processes watch it (inotify(7)).
//!
//! ```text
//!  inotify_add_watch(2) ─► [`FileRequest::Watch`] ─► authority: noted, with the names in the directory
//!  a change by another node, or a [`Deed`] of the machine ─► answered ─► recalls ─► [`News`] ─► the watcher's node has its kernel report it
//! ```
//! The changes of a name take [`Turns`], and the [`Outbox`] keeps their news in that order.
//! Who watches a file has its directory watched. Nobody says when he is done: a node whose processes watch nothing any more
//! says so when it hears something ([`FileNotice::Unwatch`]).
//!
//! No call has a kernel say that events were lost, so a node that is [behind](FileNotice::Behind) slows down those who make news. It does not stop them:
//! they may hold the lock of a directory that their own node needs for its news.

use crate::{
    Files,
    authority::{Again, Effort, HOST, Serve},
    following::Deed,
    lock,
    outbox::Outbox,
    turns::{Turn, Turns},
};
use dunix_guest_abi::tree;
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{
    Attr, FileAnswer, FileNotice, FileReply, FileRequest, Happening, Name, News, OpenMode,
    RenameMode, SetAttr, Spot, pack,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

/// So many directories are watched; of others nobody hears.
const DIRECTORIES_MAX: usize = 1 << 16;
/// After so many new ones, or a quarter of all, those are looked for that were removed.
pub(crate) const SWEEP_AFTER: usize = 1024;
/// Of so many files in them it is known where they are: what happens to the data of others nobody hears.
const FILES_MAX: usize = 1 << 20;
/// Of so many names of each.
const NAMES_MAX: usize = 16;
/// What is asked for at a time of a directory's entries.
const LISTING_BYTES: u32 = 32 << 10;
/// So long a change waits for another of the same name; then their news may come in any order.
const TURN_WITHIN: Duration = Duration::from_secs(2);
/// So long a node counts as behind when it has said so.
const BEHIND_FOR: Duration = Duration::from_secs(1);

/// The watched directories of a volume.
#[derive(Default)]
pub(crate) struct Watches {
    /// Whether there are any.
    is_used: AtomicBool,
    table: Mutex<Table>,
    /// Taken while a watched name is changed, so that the table and the news have the order of its changes.
    turns: Turns,
    /// Locked before `table` where both are.
    outbox: Mutex<Outbox>,
}

#[derive(Default)]
struct Table {
    watchers: BTreeMap<Ino, BTreeSet<NodeId>>,
    /// How many were asked for since it was looked which are still there.
    added: usize,
    /// Where the files of these directories are; the first name stands for the others.
    files: HashMap<Ino, Vec<(Ino, Name)>>,
    /// What changes wait for nodes that are behind, and until when.
    pauses: BTreeMap<NodeId, (Duration, Instant)>,
}

/// What is about to happen, and who is to hear of it.
struct Draft {
    hearers: BTreeSet<NodeId>,
    at: (Ino, Name),
    what: Coming,
}

/// A change of a watched name that is under way.
pub(crate) struct Naming<'a> {
    draft: Draft,
    turn: Option<Turn<'a>>,
}

/// News that are sent when this is dropped, but after earlier ones of their names.
pub(crate) struct Unsent {
    files: Files,
    number: u64,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let files = &self.files;
        lock(&files.0.watches.outbox)
            .release(self.number, |node, news| files.send_news(node, news));
    }
}

enum Coming {
    Made,
    Removed(Option<Attr>),
    /// To there.
    Moved {
        to: (Ino, Name),
        file: Option<Attr>,
        replaced: Option<Attr>,
    },
    Changed(Happening),
}

/// The file of which a request asks whether it is [watched](tree::WATCHED).
pub(crate) fn asked_if_watched(request: &FileRequest) -> Option<Ino> {
    match request {
        FileRequest::Getxattr { ino, name } if name.0 == tree::WATCHED.to_bytes() => Some(*ino),
        _ => None,
    }
}

impl Table {
    fn hearers(&self, from: NodeId, dir: Ino) -> BTreeSet<NodeId> {
        let watchers = self.watchers.get(&dir).into_iter().flatten();
        watchers.copied().filter(|node| *node != from).collect()
    }

    fn draft(&self, from: NodeId, request: &FileRequest) -> Option<Draft> {
        let (at, what) = match request {
            FileRequest::Create { name, .. } if name.0.is_empty() => return None,
            FileRequest::Mknod { parent, name, .. }
            | FileRequest::Mkdir { parent, name, .. }
            | FileRequest::Symlink { parent, name, .. }
            | FileRequest::Create { parent, name, .. }
            | FileRequest::Link { parent, name, .. } => ((*parent, name.clone()), Coming::Made),
            FileRequest::Unlink { parent, name, .. } | FileRequest::Rmdir { parent, name, .. } => {
                ((*parent, name.clone()), Coming::Removed(None))
            }
            FileRequest::Rename { mode: RenameMode::Exchange, .. } => return None,
            FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
                let to = (*new_parent, new_name.clone());
                ((*parent, name.clone()), Coming::Moved { to, file: None, replaced: None })
            }
            FileRequest::Write { ino, .. }
            | FileRequest::Fallocate { ino, .. }
            | FileRequest::Setattr { ino, set: SetAttr { size: Some(_), .. }, .. }
            | FileRequest::Open { ino, open: OpenMode { truncate: true, .. } }
            | FileRequest::CopyRange { to: ino, .. } => {
                (self.name_of(*ino)?, Coming::Changed(Happening::Written))
            }
            FileRequest::Setattr { ino, .. }
            | FileRequest::Setxattr { ino, .. }
            | FileRequest::Removexattr { ino, .. } => {
                (self.name_of(*ino)?, Coming::Changed(Happening::Described))
            }
            _ => return None,
        };
        let mut hearers = self.hearers(from, at.0);
        if let Coming::Moved { to: (dir, _), .. } = &what {
            hearers.extend(self.hearers(from, *dir));
        }
        // Where a file is has to be known even if its maker alone watches: others may write to it.
        let is_watched = |dir| self.watchers.contains_key(dir);
        let is_news = match &what {
            Coming::Changed(_) => !hearers.is_empty(),
            Coming::Moved { to, .. } => is_watched(&at.0) || is_watched(&to.0),
            Coming::Made | Coming::Removed(_) => is_watched(&at.0),
        };
        is_news.then_some(Draft { hearers, at, what })
    }

    fn forget(&mut self, dir: Ino, node: NodeId) {
        if let Some(watchers) = self.watchers.get_mut(&dir) {
            watchers.remove(&node);
            if watchers.is_empty() {
                self.watchers.remove(&dir);
            }
        }
    }

    fn name_of(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.files.get(&ino)?.first().cloned()
    }

    /// A file has this name.
    fn found(&mut self, ino: Ino, at: &(Ino, Name)) {
        if self.watchers.contains_key(&at.0) && self.files.len() < FILES_MAX {
            let names = self.files.entry(ino).or_insert_with(|| vec![at.clone()]);
            if names.len() < NAMES_MAX && !names.contains(at) {
                names.push(at.clone());
            }
        }
    }

    /// A file has lost this name.
    fn lost(&mut self, ino: Ino, at: &(Ino, Name)) {
        let Some(names) = self.files.get_mut(&ino) else { return };
        names.retain(|name| name != at);
        if names.is_empty() {
            self.files.remove(&ino);
        }
    }
}

impl Watches {
    fn lock(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    /// What nodes are to hear of a request, if it succeeds.
    fn draft(&self, from: NodeId, request: &FileRequest) -> Option<Draft> {
        if !self.is_used.load(Ordering::Relaxed) {
            return None;
        }
        self.lock().draft(from, request)
    }

    /// Whether anybody is to hear of a request.
    pub(crate) fn concerns(&self, from: NodeId, request: &FileRequest) -> bool {
        matches!(request, FileRequest::Watch { .. })
            || self.is_found_watched(request)
            || self.draft(from, request).is_some()
    }

    /// A node is behind: what it is to hear of waits so long.
    pub(crate) fn slow_down(&self, node: NodeId, pause: Duration) {
        self.lock().pauses.insert(node, (pause, Instant::now() + BEHIND_FOR));
    }

    /// How long a request waits for those who are to hear of it.
    pub(crate) fn pause_of(&self, from: NodeId, request: &FileRequest) -> Option<Duration> {
        let hearers = self.draft(from, request)?.hearers;
        let (pauses, now) = (&mut self.lock().pauses, Instant::now());
        pauses.retain(|_, (_, until)| now < *until);
        hearers.iter().filter_map(|node| Some(pauses.get(node)?.0)).max()
    }

    /// Whether any of these is a directory that is watched.
    pub(crate) fn has_any(&self, mut inodes: impl Iterator<Item = Ino>) -> bool {
        let table = self.lock();
        inodes.any(|ino| table.watchers.contains_key(&ino))
    }

    /// Whether a request asks if a file is [watched](tree::WATCHED), and it is.
    pub(crate) fn is_found_watched(&self, request: &FileRequest) -> bool {
        asked_if_watched(request).is_some_and(|ino| self.lock().files.contains_key(&ino))
    }

    /// Before a directory is watched: now and then forgets those that were removed. May take long.
    fn sweep(&self, authority: &dyn Serve, new: Ino) {
        let mut gone: Vec<Ino> = {
            let table = &mut *self.lock();
            table.added += usize::from(!table.watchers.contains_key(&new));
            if table.added < SWEEP_AFTER.max(table.watchers.len() / 4) {
                return;
            }
            table.added = 0;
            table.watchers.keys().copied().collect()
        };
        // The first is quick, but fails for other reasons, too.
        gone.retain(|dir| authority.weigh(*dir).is_none() && authority.path(*dir).is_none());
        let table = &mut *self.lock();
        for dir in gone {
            table.watchers.remove(&dir);
        }
    }

    /// A node's processes watch nothing any more.
    pub(crate) fn end(&self, node: NodeId) {
        let table = &mut *self.lock();
        table.watchers.retain(|_, watchers| {
            watchers.remove(&node);
            !watchers.is_empty()
        });
        let Table { watchers, files, .. } = table;
        files.retain(|_, names| {
            names.retain(|(dir, _)| watchers.contains_key(dir));
            !names.is_empty()
        });
        self.is_used.store(!watchers.is_empty(), Ordering::Relaxed);
    }
}

impl Files {
    /// Processes of a node watch a directory from now on; what is none is not noted. May take long.
    ///
    /// # Errors
    /// When to try again.
    pub(crate) fn watch(&self, authority: &dyn Serve, from: NodeId, dir: Ino) -> Result<(), Again> {
        let watches = &self.0.watches;
        watches.sweep(authority, dir);
        {
            let table = &mut *watches.lock();
            if table.watchers.len() >= DIRECTORIES_MAX && !table.watchers.contains_key(&dir) {
                return Ok(());
            }
            if !table.watchers.entry(dir).or_default().insert(from) {
                return Ok(());
            }
            watches.is_used.store(true, Ordering::Relaxed);
        }
        let mut after = 0;
        loop {
            let ask = FileRequest::Readdir { ino: dir, after, size: LISTING_BYTES };
            let outcome = authority.answer(from, &ask, &[], Effort::Any);
            let result = outcome.map(|outcome| outcome.answer.result);
            let Ok(Ok(FileReply::Entries { entries, end, .. })) = result else {
                // No directory, or one that another node has.
                watches.lock().forget(dir, from);
                return result.map(drop);
            };
            let table = &mut *watches.lock();
            for entry in entries {
                after = entry.cookie;
                if entry.name.0 != b"." && entry.name.0 != b".." {
                    table.found(entry.ino, &(dir, entry.name));
                }
            }
            if end {
                return Ok(());
            }
        }
    }

    /// What nodes are to hear of a change of names, if it succeeds: with what nobody knows afterwards. May block.
    pub(crate) fn draft(
        &self,
        authority: &dyn Serve,
        from: NodeId,
        request: &FileRequest,
    ) -> Option<Naming<'_>> {
        let mut draft = self.0.watches.draft(from, request)?;
        let names = match &draft.what {
            Coming::Changed(_) => return None,
            Coming::Moved { to, .. } => vec![draft.at.clone(), to.clone()],
            Coming::Made | Coming::Removed(_) => vec![draft.at.clone()],
        };
        let turn = self.0.watches.turns.take(names, TURN_WITHIN);
        let look = |(parent, name): &(Ino, Name)| authority.look_up(from, *parent, name);
        match &mut draft.what {
            Coming::Removed(attr) => *attr = look(&draft.at),
            Coming::Moved { to, file, replaced } => {
                (*file, *replaced) = (look(&draft.at), look(to))
            }
            Coming::Made | Coming::Changed(_) => {}
        }
        Some(Naming { draft, turn })
    }

    /// Notes what has happened, if it has.
    pub(crate) fn note_done(
        &self,
        naming: Option<Naming<'_>>,
        from: NodeId,
        request: &FileRequest,
        answer: &FileAnswer,
    ) -> Option<Unsent> {
        let reply = answer.result.as_ref().ok()?;
        let (before, _turn) = naming.map(|Naming { draft, turn }| (draft.what, turn)).unzip();
        // Meanwhile somebody may have begun to watch, and a file that was written may have got another name.
        let Draft { hearers, at, what } = self.0.watches.draft(from, request)?;
        let what = match before.unwrap_or(what) {
            Coming::Made => match reply {
                FileReply::Entry(attr, _)
                | FileReply::Created { attr, .. }
                | FileReply::Delegated { attr, .. } => {
                    self.0.watches.lock().found(attr.ino, &at);
                    Happening::Made(attr.kind)
                }
                _ => return None,
            },
            Coming::Removed(None) => return None,
            Coming::Removed(Some(attr)) => {
                self.0.watches.lock().lost(attr.ino, &at);
                Happening::Removed(attr)
            }
            Coming::Moved { to, file, replaced } => {
                let (spot, file) = (self.spot(&to), file?);
                let table = &mut *self.0.watches.lock();
                if let Some(replaced) = &replaced {
                    table.lost(replaced.ino, &to);
                }
                table.lost(file.ino, &at);
                table.found(file.ino, &to);
                Happening::Moved(spot, file.kind, replaced)
            }
            Coming::Changed(what) => what,
        };
        self.line_up(hearers, &at, what)
    }

    /// A node has closed a file that it had open for writing.
    pub(crate) fn publish_close(&self, from: NodeId, ino: Ino) {
        let watches = &self.0.watches;
        if !watches.is_used.load(Ordering::Relaxed) {
            return;
        }
        let (hearers, at) = {
            let table = watches.lock();
            let Some(at) = table.name_of(ino) else { return };
            (table.hearers(from, at.0), at)
        };
        drop(self.line_up(hearers, &at, Happening::Closed));
    }

    /// Tells what the machine has done, once nodes have forgotten what was before. May block.
    pub(crate) fn publish_deed(&self, authority: &dyn Serve, deed: &Deed) {
        let (watches, at) = (&self.0.watches, &deed.at);
        let hearers = watches.lock().hearers(HOST, at.0);
        let Some(&hearer) = hearers.first() else { return };
        let _turn = watches.turns.take(vec![at.clone()], TURN_WITHIN);
        let now = authority.look_up(hearer, at.0, &at.1);
        {
            let table = &mut *watches.lock();
            deed.displaced.iter().for_each(|ino| table.lost(*ino, at));
            now.iter().for_each(|now| table.found(now.ino, at));
        }
        let displaced = deed.displaced.and_then(|ino| authority.look_at(hearer, ino));
        for what in deed.happenings(now, displaced) {
            drop(self.line_up(hearers.clone(), at, what));
        }
    }

    fn line_up(
        &self,
        hearers: BTreeSet<NodeId>,
        at: &(Ino, Name),
        what: Happening,
    ) -> Option<Unsent> {
        if hearers.is_empty() {
            return None;
        }
        let news = News { at: self.spot(at), what };
        let number = lock(&self.0.watches.outbox).add(hearers, news);
        Some(Unsent { files: self.clone(), number })
    }

    fn send_news(&self, node: NodeId, news: &News) {
        if node == self.0.me {
            self.hear(news.clone());
        } else if let Err(error) =
            self.0.link.send(node, pack(&FileNotice::News(news.clone()), &[]))
        {
            tracing::debug!(%node, %error, "news are lost with the link");
        }
    }

    /// How a node comes to a name. To a directory that is gone it finds no way, and reports the other half of a rename.
    fn spot(&self, (dir, name): &(Ino, Name)) -> Spot {
        let folder = self.0.authority.as_ref().and_then(|authority| authority.store.path(*dir));
        Spot { dir: *dir, folder: folder.unwrap_or_default(), name: name.clone() }
    }
}
