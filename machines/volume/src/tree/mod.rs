//! The names and attributes of a volume: a lower directory that is never written, and everything that
//! was made, changed or removed on top of it.
//!
//! A directory of the lower is taken over whole, at its first use; from then on its map of names is
//! the truth, which [follows](following) the lower, so that there are no whiteouts and no opaque marks, and a rename moves one entry
//! however much lies below it. A file of the lower keeps its place there until its data change.
//!
//! ```text
//!  Content:  Lower ──first change of data──► Object ──last name and last open gone──► Gone
//!              └───────────────last name and last open gone──────────────────────────►┘
//! ```
//!
//! Owns: inode numbers, names, attributes, extended attributes, counts of names and opens. Refuses:
//! data, and reading the lower: it says what it [`Need`]s, and is asked again when it was told.
//! Invariants: a number never stands for two inodes; hard links of the lower share one; a directory
//! has one name; every listed name leads to an inode.

mod attributes;
mod following;
mod handing;
mod names;
mod records;
mod stamps;

use crate::listings::fills_last_page;
use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    vec::Vec,
};
use dunix_ids::{Ino, VolumeId};
use dunix_wire::files::{Attr, Dirent, Errno, Kind, Name, Time};
use serde::{Deserialize, Serialize};

pub use following::{Drift, LowerFile};
pub use names::{New, Removed};
pub use records::{Inode, Record, Restoring};
pub use stamps::Stamp;

/// The most inodes of a volume; a further one is ENOSPC.
pub const INODES_MAX: usize = 1 << 24;
/// How many removed inodes are remembered for those who still look at them (a deleted working
/// directory); an older one is ESTALE.
pub const DEAD_MAX: usize = 4096;
/// So many FIFOs among them make room only for other FIFOs: scripts remove one and use it for long, and the tree is not told of its opens.
const SPARED_MAX: usize = 256;
/// The greatest sum of an inode's extended attributes, in bytes.
pub const XATTRS_BYTES_MAX: usize = 64 << 10;

/// Where an inode is found in the lower: a path without a leading slash, empty for its root.
pub type LowerPath = Vec<u8>;

/// Why a question cannot be answered yet, or at all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Need {
    /// Call [`Tree::listed`] with the entries of this lower directory, and ask again.
    List(Ino, LowerPath),
    /// Call [`Tree::statted`] with the attributes of this lower inode, and ask again.
    Stat(Ino, LowerPath),
    /// It fails.
    Refused(Errno),
}

impl From<Errno> for Need {
    fn from(errno: Errno) -> Need {
        Need::Refused(errno)
    }
}

/// An entry of a lower directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LowerEntry {
    /// Its name.
    pub name: Vec<u8>,
    /// What it is.
    pub kind: Kind,
    /// Device and inode there: what hard links have in common.
    pub id: (u64, u64),
}

/// The attributes of an inode of the lower, as guests are to see them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LowerStat {
    /// Its attributes; the number does not matter.
    pub attr: Attr,
    /// A symbolic link's target.
    pub target: Vec<u8>,
}

/// Where a file's data are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// In the lower.
    Lower,
    /// In an object of the upper.
    Object,
    /// Nowhere any more.
    Gone,
}

/// The tree of one volume. What was written down of it is [resumed](Tree::resume).
#[derive(Serialize, Deserialize)]
pub struct Tree {
    root: Ino,
    nodes: BTreeMap<u64, Node>,
    next_ino: u64,
    lower_ids: BTreeMap<(u64, u64), u64>,
    /// Where else than at its origin the lower has a file.
    twins: BTreeMap<u64, Vec<Origin>>,
    dead: VecDeque<Ino>,
    /// So many of the first of these are known to be FIFOs.
    #[serde(skip)]
    spared: usize,
    stamps: BTreeMap<Ino, Stamp>,
    /// The numbers that names of lower directories had in an earlier life, by directory.
    #[serde(skip)]
    former: records::Numbers,
    /// And where they stood.
    #[serde(skip)]
    former_orders: BTreeMap<u64, records::Order>,
    /// `None`: nobody asks for records.
    #[serde(skip)]
    unrecorded: Option<records::Unrecorded>,
}

#[derive(Serialize, Deserialize)]
struct Node {
    kind: Kind,
    origin: Option<Origin>,
    /// Its inode there. Not its device, which may be another one after the machine has started again.
    lower_number: u64,
    content: Content,
    /// Unknown as long as only a listing of the lower named the inode.
    meta: Option<Box<Meta>>,
    dir: Option<Box<Dir>>,
    opens: u32,
    /// So many of its links are names of the lower that no listing has [shown](Tree::meet) yet.
    #[serde(skip)]
    unmet: u32,
    /// It was made without a name, and may get one.
    awaits_name: bool,
    /// It is not just as the lower has it.
    is_changed: bool,
    /// A record of it was made.
    is_recorded: bool,
    /// The directory in which it was [found](Tree::found_in) last; 0: none.
    #[serde(skip)]
    folder: u64,
}

#[derive(Serialize, Deserialize)]
struct Meta {
    attr: Attr,
    target: Vec<u8>,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct Origin {
    dir: Arc<[u8]>,
    name: Arc<[u8]>,
    /// The directory whose listing named it.
    parent: u64,
}

#[derive(Serialize, Deserialize)]
struct Dir {
    parent: u64,
    /// What it is called there, or was.
    #[serde(skip)]
    name: Arc<[u8]>,
    /// `None` until the lower directory was taken over.
    names: Option<BTreeMap<Arc<[u8]>, Entry>>,
    /// The names by their cookies.
    #[serde(skip)]
    order: BTreeMap<u64, Arc<[u8]>>,
    /// How many cookies have been given to names that were added.
    added: u64,
    /// Names that the lower has, and that were taken from there.
    hidden: BTreeSet<Arc<[u8]>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Entry {
    ino: u64,
    cookie: u64,
    /// As the lower has it.
    is_lower: bool,
}

const COOKIE_SELF: u64 = 1;
const COOKIE_PARENT: u64 = 2;
/// The lower's names have the cookies above this, and those that are added ever lesser ones: a listing meets none that came
/// after it began, and so has an end, whatever is done meanwhile.
const COOKIE_MIDDLE: u64 = 1 << 62;
/// What an entry takes in the kernel's buffer besides its name, rounded up.
const DIRENT_BYTES: usize = 32;

impl Tree {
    /// Makes the tree whose root is the lower's.
    #[must_use]
    pub fn new() -> Tree {
        Tree::of_volume(VolumeId::TREE)
    }

    /// The same for any volume: all inodes but the root get numbers of that.
    #[must_use]
    pub fn of_volume(volume: VolumeId) -> Tree {
        let nothing = || Arc::from(&b""[..]);
        let origin = Origin { dir: nothing(), name: nothing(), parent: Ino::ROOT.0 };
        let root = Node::of_lower(Kind::Directory, origin);
        let next_ino = volume.ino(Ino::ROOT.0 + 1).0;
        Tree::of_root(Ino::ROOT, root, next_ino)
    }

    /// Makes a tree of one empty directory, which lies below `parent`. Inodes get numbers from `first` on.
    #[must_use]
    pub fn of_directory(attr: Attr, parent: Ino, first: Ino) -> Tree {
        let meta = Meta { attr, target: Vec::new(), xattrs: BTreeMap::new() };
        let root = Node {
            kind: Kind::Directory,
            origin: None,
            lower_number: 0,
            content: Content::Object,
            meta: Some(Box::new(meta)),
            dir: Some(Box::new(Dir::empty(parent.0))),
            opens: 0,
            unmet: 0,
            awaits_name: false,
            is_changed: true,
            is_recorded: false,
            folder: 0,
        };
        Tree::of_root(attr.ino, root, first.0)
    }

    fn of_root(ino: Ino, root: Node, next_ino: u64) -> Tree {
        let nodes = BTreeMap::from([(ino.0, root)]);
        Tree {
            root: ino,
            nodes,
            next_ino,
            lower_ids: BTreeMap::new(),
            twins: BTreeMap::new(),
            dead: VecDeque::new(),
            spared: 0,
            stamps: BTreeMap::new(),
            former: BTreeMap::new(),
            former_orders: BTreeMap::new(),
            unrecorded: None,
        }
    }

    /// Gives away numbers that no inode here gets by itself; returns the first of them.
    pub fn reserve(&mut self, count: u64) -> Ino {
        let first = Ino(self.next_ino);
        self.next_ino += count;
        self.gave_numbers();
        first
    }

    /// Returns the path of a directory from the root, `.` for that itself; `None`: it was removed, or is none.
    #[must_use]
    pub fn path(&self, dir: Ino) -> Option<Vec<u8>> {
        let (mut names, mut at) = (Vec::new(), dir.0);
        while at != self.root.0 {
            let Dir { parent, name, .. } = self.nodes.get(&at)?.dir.as_deref()?;
            let entries = self.nodes.get(parent)?.dir.as_ref()?.names.as_ref()?;
            entries.get(name).filter(|entry| entry.ino == at)?;
            names.push(&name[..]);
            at = *parent;
        }
        names.reverse();
        Some(if names.is_empty() { b".".to_vec() } else { names.join(&b'/') })
    }

    /// Returns the number that the next inode gets.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.next_ino
    }

    /// Returns where the lower had the file that an entry would be [taken](Tree::listed) for another name of.
    #[must_use]
    pub fn first_name(&self, entry: &LowerEntry) -> Option<LowerPath> {
        self.nodes.get(self.lower_ids.get(&entry.id)?)?.lower_path()
    }

    /// The file at the [first name](Tree::first_name) of an entry is another one: the lower has given its number again.
    pub fn forget_first_name(&mut self, entry: &LowerEntry) {
        self.lower_ids.remove(&entry.id);
    }

    /// Takes over a lower directory. Without effect if that was done before.
    pub fn listed(&mut self, ino: Ino, entries: Vec<LowerEntry>) {
        let Some(path) = self.nodes.get(&ino.0).and_then(Node::lower_path) else { return };
        if self.dir(ino).map_or(true, |dir| dir.names.is_some()) {
            return;
        }
        let path: Arc<[u8]> = Arc::from(path);
        let former = self.former.remove(&ino.0).unwrap_or_default();
        let mut names = BTreeMap::new();
        let mut order = BTreeMap::new();
        let mut cookie = COOKIE_MIDDLE;
        for entry in entries {
            let name: Arc<[u8]> = Arc::from(entry.name);
            let origin = Origin { dir: Arc::clone(&path), name: Arc::clone(&name), parent: ino.0 };
            let child = self.adopt(entry.kind, entry.id, origin, former.get(&name[..]).copied());
            cookie += 1;
            order.insert(cookie, Arc::clone(&name));
            names.insert(name, Entry { ino: child, cookie, is_lower: true });
        }
        let children = names.values().map(|entry| entry.ino);
        let linked: Vec<u64> = children.filter(|child| self.twins.contains_key(child)).collect();
        if let Some(dir) = self.nodes.get_mut(&ino.0).and_then(|node| node.dir.as_mut()) {
            dir.names = Some(names);
            dir.order = order;
        }
        linked.into_iter().for_each(|file| self.find_anew(Ino(file)));
        self.order_as_before(ino.0);
        self.took_over(ino);
    }

    /// Learns the attributes of a lower inode. Without effect if they were known.
    pub fn statted(&mut self, ino: Ino, stat: LowerStat) {
        if let Some(node) = self.nodes.get_mut(&ino.0)
            && node.meta.is_none()
        {
            let attr = Attr { ino, kind: node.kind, ..stat.attr };
            node.meta = Some(Box::new(Meta { attr, target: stat.target, xattrs: BTreeMap::new() }));
            node.count_names(1 + self.twins.get(&ino.0).map_or(0, Vec::len));
        }
    }

    /// Returns what a name leads to.
    ///
    /// # Errors
    /// A [`Need`]; ENOENT, ENOTDIR, ESTALE.
    pub fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Ino, Need> {
        let names = self.names(parent)?;
        let entry = names.get(name).ok_or(Errno::ENOENT)?;
        self.meta(Ino(entry.ino))?;
        Ok(Ino(entry.ino))
    }

    /// Returns entries of a directory that follow the cookie, as many as `size` bytes hold, and whether
    /// there are no more.
    ///
    /// # Errors
    /// A [`Need`]; ENOTDIR, ESTALE.
    pub fn readdir(&self, ino: Ino, after: u64, size: usize) -> Result<(Vec<Dirent>, bool), Need> {
        let names = self.names(ino)?;
        let dir = self.dir(ino)?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        let dots = [(COOKIE_SELF, &b"."[..], ino.0), (COOKIE_PARENT, &b".."[..], dir.parent)];
        let listed = dir.order.range(after.saturating_add(1)..).filter_map(|(&cookie, name)| {
            names.get(name).map(|entry| (cookie, name.as_ref(), entry.ino))
        });
        for (cookie, name, child) in dots.into_iter().filter(|dot| dot.0 > after).chain(listed) {
            bytes += DIRENT_BYTES + name.len();
            if bytes > size {
                return Ok((entries, false));
            }
            let kind = self.nodes.get(&child).map_or(Kind::Directory, |node| node.kind);
            entries.push(Dirent { ino: Ino(child), cookie, kind, name: Name(name.to_vec()) });
        }
        Ok((entries, true))
    }

    /// Whether a kernel may keep a piece of a directory's listing: that at the `end` decides for all.
    #[must_use]
    pub fn lends_listing(&self, ino: Ino, end: bool) -> bool {
        let Ok(dir) = self.dir(ino) else { return false };
        let is_full = end && fills_last_page(dir.order.values().map(|name| name.len()));
        !is_full
    }

    /// Says where a file's data are and, for [`Content::Lower`], the path there.
    ///
    /// # Errors
    /// ESTALE if there is no such inode; EISDIR, EINVAL if it is no file.
    pub fn content(&self, ino: Ino) -> Result<(Content, LowerPath), Errno> {
        let node = self.node(ino)?;
        Ok((node.file_content()?, node.lower_path().unwrap_or_default()))
    }

    /// Whether an inode was made here or has its data here, and not in the lower; `None`: it is no more.
    #[must_use]
    pub fn is_upper(&self, ino: Ino) -> Option<bool> {
        let content = self.node(ino).ok()?.content;
        (content != Content::Gone).then_some(content == Content::Object)
    }

    /// The next inode that [is upper](Tree::is_upper).
    #[must_use]
    pub fn next_upper(&self, after: Ino) -> Option<Ino> {
        let mut later = self.nodes.range(after.0.saturating_add(1)..);
        later.find(|(_, node)| node.content == Content::Object).map(|(ino, _)| Ino(*ino))
    }

    /// Notes that the data are in an object from now on.
    pub fn copied_up(&mut self, ino: Ino) {
        if let Some(node) = self.nodes.get_mut(&ino.0)
            && node.content == Content::Lower
        {
            node.content = Content::Object;
            node.meta.iter_mut().for_each(|meta| meta.attr.blocks = 0);
            self.changed(ino);
        }
    }

    /// Notes that a file's object is on disk.
    pub fn synced(&mut self, ino: Ino) {
        if !self.needs_object(ino)
            && let Some(node) = self.nodes.get_mut(&ino.0)
        {
            // Nobody sees this count beside an object's own.
            node.meta.iter_mut().for_each(|meta| meta.attr.blocks = 1);
            self.changed(ino);
        }
    }

    /// Whether a file's object was [on disk](Tree::synced): without that it is not empty, but has lost its data.
    #[must_use]
    pub fn needs_object(&self, ino: Ino) -> bool {
        self.is_upper(ino) == Some(true) && self.meta(ino).is_ok_and(|meta| has_data(&meta.attr))
    }

    /// Notes an open.
    ///
    /// # Errors
    /// ESTALE if the inode or its data are gone; EISDIR, EINVAL if it is no file.
    pub fn opened(&mut self, ino: Ino) -> Result<(), Errno> {
        let node = self.node_mut(ino)?;
        if node.file_content()? == Content::Gone {
            return Err(Errno::ESTALE);
        }
        node.opens += 1;
        Ok(())
    }

    /// Says whether anybody has the file open.
    #[must_use]
    pub fn is_open(&self, ino: Ino) -> bool {
        self.node(ino).is_ok_and(|node| node.opens > 0)
    }

    /// Notes the end of an open. Returns whether the inode's data are gone with it.
    pub fn closed(&mut self, ino: Ino) -> bool {
        let Ok(node) = self.node_mut(ino) else { return false };
        node.opens = node.opens.saturating_sub(1);
        if node.opens == 0 {
            self.restamp(ino, None);
        }
        self.bury(ino)
    }

    /// Panics if the tree contradicts itself.
    pub fn check_invariants(&self) {
        let mut named: BTreeMap<u64, u32> = BTreeMap::new();
        for (&ino, node) in &self.nodes {
            assert!(ino < self.next_ino, "a number that was not given out");
            assert_eq!(node.kind == Kind::Directory, node.dir.is_some(), "directory or not");
            assert!(node.origin.is_some() || node.meta.is_some(), "neither lower nor known");
            let Some(dir) = &node.dir else { continue };
            let Some(names) = &dir.names else { continue };
            assert_eq!(names.len(), dir.order.len(), "order and names differ");
            for (name, entry) in names {
                assert_eq!(dir.order.get(&entry.cookie), Some(name), "a cookie leads elsewhere");
                assert!(entry.cookie >= COOKIE_MIDDLE - dir.added, "a cookie of the future");
                let child = self.nodes.get(&entry.ino).expect("a name leads to an inode");
                *named.entry(entry.ino).or_default() += 1;
                if let Some(child_dir) = &child.dir {
                    assert_eq!(child_dir.parent, ino, "a directory's parent has its name");
                    assert_eq!(&child_dir.name, name, "a directory knows its name");
                    assert_eq!(named[&entry.ino], 1, "a directory with two names");
                }
            }
        }
        for (ino, names) in named {
            if let Some(meta) = &self.nodes[&ino].meta {
                assert!(meta.attr.nlink >= names, "more names than links");
            }
        }
        assert!(self.dead.len() <= DEAD_MAX, "too many dead");
    }

    /// Knows an inode of the lower from now on, by its `former` number if that is free.
    fn adopt(&mut self, kind: Kind, id: (u64, u64), origin: Origin, former: Option<Ino>) -> u64 {
        if kind != Kind::Directory
            && let Some(&known) = self.lower_ids.get(&id)
            && self.nodes.get(&known).is_some_and(|node| node.may_have_link(&origin))
        {
            self.twins.entry(known).or_default().push(origin);
            self.meet(Ino(known));
            return known;
        }
        let former = former.filter(|ino| !self.nodes.contains_key(&ino.0));
        let ino = former.map_or(self.next_ino, |ino| ino.0);
        self.next_ino = self.next_ino.max(ino + 1);
        if kind != Kind::Directory {
            self.lower_ids.insert(id, ino);
        }
        self.nodes.insert(ino, Node { lower_number: id.1, ..Node::of_lower(kind, origin) });
        ino
    }

    /// A listing has shown a further name of a file. The lower may have given it since its links were counted: then it is one more, or the file
    /// would end while it has a name.
    fn meet(&mut self, ino: Ino) {
        let Some(Node { meta: Some(meta), unmet, is_recorded, .. }) = self.nodes.get_mut(&ino.0)
        else {
            return;
        };
        if let Some(fewer) = unmet.checked_sub(1) {
            *unmet = fewer;
            return;
        }
        meta.attr.nlink = meta.attr.nlink.saturating_add(1);
        if *is_recorded {
            self.changed(ino);
        }
    }

    /// Ends an inode that has neither name nor open. Returns whether it did.
    fn bury(&mut self, ino: Ino) -> bool {
        let Some(node) = self.nodes.get_mut(&ino.0) else { return false };
        if node.opens > 0 || !node.is_dead() || node.content == Content::Gone {
            return false;
        }
        node.content = Content::Gone;
        self.changed(ino);
        self.twins.remove(&ino.0);
        self.dead.push_back(ino);
        if self.dead.len() > DEAD_MAX {
            self.forget_oldest();
        }
        true
    }

    fn forget_oldest(&mut self) {
        let is_fifo = |at: usize| self.node(self.dead[at]).is_ok_and(|it| it.kind == Kind::Fifo);
        let spared = (self.spared..SPARED_MAX).find(|at| !is_fifo(*at)).unwrap_or(SPARED_MAX);
        let at = if is_fifo(spared) { 0 } else { spared };
        self.spared = spared;
        if let Some(oldest) = self.dead.remove(at) {
            self.nodes.remove(&oldest.0);
        }
    }

    fn node(&self, ino: Ino) -> Result<&Node, Errno> {
        self.nodes.get(&ino.0).ok_or(Errno::ESTALE)
    }

    fn node_mut(&mut self, ino: Ino) -> Result<&mut Node, Errno> {
        self.nodes.get_mut(&ino.0).ok_or(Errno::ESTALE)
    }

    fn dir(&self, ino: Ino) -> Result<&Dir, Errno> {
        self.node(ino)?.dir.as_deref().ok_or(Errno::ENOTDIR)
    }

    fn names(&self, ino: Ino) -> Result<&BTreeMap<Arc<[u8]>, Entry>, Need> {
        let node = self.node(ino)?;
        let dir = node.dir.as_ref().ok_or(Errno::ENOTDIR)?;
        match &dir.names {
            Some(names) => Ok(names),
            None => Err(Need::List(ino, node.lower_path().unwrap_or_default())),
        }
    }

    fn meta(&self, ino: Ino) -> Result<&Meta, Need> {
        let node = self.node(ino)?;
        match &node.meta {
            Some(meta) => Ok(meta),
            None => Err(Need::Stat(ino, node.lower_path().unwrap_or_default())),
        }
    }

    fn meta_mut(&mut self, ino: Ino) -> Result<&mut Meta, Need> {
        self.meta(ino)?;
        self.changed(ino);
        let node = self.node_mut(ino)?;
        node.is_changed = true;
        node.meta.as_deref_mut().ok_or(Need::Refused(Errno::ESTALE))
    }

    fn touch(&mut self, ino: Ino, now: Time) {
        if let Ok(meta) = self.meta_mut(ino) {
            meta.attr.mtime = now;
            meta.attr.ctime = now;
        }
    }
}

fn has_data(attr: &Attr) -> bool {
    attr.kind == Kind::File && attr.blocks > 0
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new()
    }
}

impl Meta {
    /// Has a directory's links follow its subdirectories. Btrfs and overlays show one link, which says that they are not counted: who found two
    /// there would take it for a directory that has none (fts(3)).
    fn add_subdirs(&mut self, change: i32) {
        if self.attr.nlink > 1 {
            self.attr.nlink = self.attr.nlink.saturating_add_signed(change).max(1);
        }
    }
}

impl Node {
    fn of_lower(kind: Kind, origin: Origin) -> Node {
        let dir = (kind == Kind::Directory).then(|| {
            Box::new(Dir { name: Arc::clone(&origin.name), ..Dir::unlisted(origin.parent) })
        });
        let (origin, content) = (Some(origin), Content::Lower);
        let (opens, awaits_name, is_changed, is_recorded) = (0, false, false, false);
        Node {
            kind,
            origin,
            lower_number: 0,
            content,
            meta: None,
            dir,
            opens,
            unmet: 0,
            awaits_name,
            is_changed,
            is_recorded,
            folder: 0,
        }
    }

    fn file_content(&self) -> Result<Content, Errno> {
        match self.kind {
            Kind::File => Ok(self.content),
            Kind::Directory => Err(Errno::EISDIR),
            _ => Err(Errno::EINVAL),
        }
    }

    fn is_dead(&self) -> bool {
        self.meta.as_ref().is_some_and(|meta| meta.attr.nlink == 0)
    }

    /// Holds the links of a file against the number of names that lead to it.
    fn count_names(&mut self, names: usize) {
        if let Some(meta) = self.meta.as_mut().filter(|_| self.dir.is_none()) {
            let names = u32::try_from(names).unwrap_or(u32::MAX);
            meta.attr.nlink = meta.attr.nlink.max(names);
            self.unmet = meta.attr.nlink - names;
        }
    }

    /// Whether a name of the lower's same file is one of this. Its own place is not, if that shows a second time: a directory that was moved
    /// out of a [forgotten](Restoring::forget) one is back there.
    fn may_have_link(&self, at: &Origin) -> bool {
        let is_named = self.meta.as_ref().is_none_or(|meta| meta.attr.nlink > self.unmet);
        let is_again = |origin: &Origin| is_named && origin.is(&at.dir, &at.name);
        !self.is_dead() && self.origin.as_ref().is_some_and(|origin| !is_again(origin))
    }

    fn lower_path(&self) -> Option<LowerPath> {
        let origin = self.origin.as_ref()?;
        let mut path = origin.dir.to_vec();
        if !path.is_empty() {
            path.push(b'/');
        }
        path.extend_from_slice(&origin.name);
        Some(path)
    }
}

impl Dir {
    fn unlisted(parent: u64) -> Dir {
        let (order, hidden) = (BTreeMap::new(), BTreeSet::new());
        Dir { parent, name: Arc::default(), names: None, order, added: 0, hidden }
    }

    /// Adds a name that is not there yet: first in listings, or in the `place` of one that was removed.
    fn add(&mut self, name: Arc<[u8]>, ino: u64, is_lower: bool, place: Option<u64>) {
        let cookie = place.unwrap_or_else(|| {
            self.added += 1;
            COOKIE_MIDDLE - self.added
        });
        self.order.insert(cookie, Arc::clone(&name));
        self.names.get_or_insert_default().insert(name, Entry { ino, cookie, is_lower });
    }

    fn empty(parent: u64) -> Dir {
        Dir { names: Some(BTreeMap::new()), ..Dir::unlisted(parent) }
    }
}
