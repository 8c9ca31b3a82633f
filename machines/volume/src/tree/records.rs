//! What of a tree outlives it: records of all that differs from the lower, and the way back.
//!
//! ```text
//!  verb ──► tree ──take_records()──► a journal ──► Restoring ──needs()──► the lower, as it is now ──► tree
//! ```
//!
//! A record says how something is, not what was done, so that the last one of an inode or a name counts and one that is lost
//! harms nothing else, once the rest is [mended](mending). What only the lower has is looked at anew by the tree that comes back; recorded are the numbers that it got, for
//! nodes that have outlived the tree and know files by them.
//! Records taken together belong together: a name that moved is in both directories or in neither otherwise.

mod mending;
mod order;

pub(super) use order::Order;

use super::{
    Content, Dir, Entry, LowerEntry, LowerPath, LowerStat, Meta, Need, Node, Origin, Stamp, Tree,
    has_data,
};
use crate::answered::Appended;
use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, btree_map},
    sync::Arc,
    vec::Vec,
};
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_wire::files::{Attr, Kind, Name};
use serde::{Deserialize, Serialize};

/// A part of what a tree has beyond its lower.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Record {
    /// An inode as it is.
    Inode(Inode),
    /// What a name leads to; `None`: nothing, whatever the lower has there.
    Name { dir: Ino, name: Vec<u8>, ino: Option<Ino> },
    /// An inode that has lost its last name, and that nobody has open.
    Gone(Ino),
    /// The numbers that names of a lower directory got when it was taken over, or some of them.
    Listed { dir: Ino, numbers: Vec<(Vec<u8>, Ino)> },
    /// All numbers below may stand for an inode, or have.
    Numbered(Ino),
    /// A change that a node has asked for is among the records taken together. [`Answered`](crate::Answered) wants to know; the tree does not.
    Answered { node: NodeId, number: u64, appended: Option<Appended> },
    /// A name is the lower's, whatever was said of it before, and has got this number.
    Followed { dir: Ino, name: Vec<u8>, ino: Option<Ino> },
    /// Where names stand in their directory's listing.
    Ordered { dir: Ino, order: Order },
    /// The file, as its last record has it, was made without a name and may get one (`O_TMPFILE`, open(2)).
    AwaitsName(Ino),
    /// Which file of the lower is open by this number; `None`: none any more.
    Stamped { ino: Ino, stamp: Option<Stamp> },
    /// So many bytes of the journal were on disk before this. The journal wants to know; the tree does not.
    Synced(u64),
}

/// Names in one [`Record::Listed`].
const LISTED_MAX: usize = 1024;

/// The numbers of names, by directory.
pub(super) type Numbers = BTreeMap<u64, BTreeMap<Vec<u8>, Ino>>;

/// An inode as a record has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inode {
    ino: Ino,
    kind: Kind,
    /// Its directory and name in the lower, if it comes from there.
    lower: Option<(LowerPath, Vec<u8>)>,
    /// Whether a file's data are an object, or still the lower's.
    is_object: bool,
    /// `None`: the lower's.
    attr: Option<Attr>,
    target: Vec<u8>,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// What has changed since records were taken.
#[derive(Default)]
pub(super) struct Unrecorded {
    inodes: BTreeSet<u64>,
    names: BTreeSet<(u64, Arc<[u8]>)>,
    /// Directories that were taken over from the lower.
    listed: BTreeSet<u64>,
    /// Names that the lower has changed.
    followed: Vec<Record>,
    stamped: Vec<Record>,
    /// Numbers were given away.
    gave_numbers: bool,
}

impl Tree {
    /// Notes changes from now on, for [`Tree::take_records`].
    pub fn keep_records(&mut self) {
        self.unrecorded.get_or_insert_default();
    }

    /// Goes on where another life of the same tree has stopped, and keeps records.
    pub fn resume(&mut self) {
        self.keep_records();
        let mut paths: BTreeMap<Arc<[u8]>, Arc<[u8]>> = BTreeMap::new();
        for node in self.nodes.values_mut() {
            if let Some(origin) = &mut node.origin {
                // All that one directory has named share its path. The parent of what was restored is not always that one.
                let shared = paths.entry(Arc::clone(&origin.dir));
                origin.dir = Arc::clone(shared.or_insert_with_key(Arc::clone));
            }
            if let Some(dir) = &mut node.dir {
                let names = dir.names.iter().flatten();
                dir.order = names.map(|(name, entry)| (entry.cookie, Arc::clone(name))).collect();
            }
        }
        self.name_directories();
        self.count_names();
    }

    /// Tells each file of the lower how many names lead to it, which is not written down.
    fn count_names(&mut self) {
        let is_counted = |node: &Node| node.origin.is_some() && node.meta.is_some();
        let counted = self.nodes.iter().filter(|(_, node)| is_counted(node));
        let mut counts: BTreeMap<u64, usize> = counted.map(|(ino, _)| (*ino, 0)).collect();
        let listed = self.nodes.values().filter_map(|node| node.dir.as_ref()?.names.as_ref());
        for entry in listed.flat_map(BTreeMap::values) {
            counts.entry(entry.ino).and_modify(|count| *count += 1);
        }
        for (ino, count) in counts {
            self.nodes.entry(ino).and_modify(|node| node.count_names(count));
        }
    }

    /// Tells each directory its name, which is written down for its parent only.
    fn name_directories(&mut self) {
        let is_dir = |ino: u64| self.nodes.get(&ino).is_some_and(|node| node.dir.is_some());
        let listed = self.nodes.values().filter_map(|node| node.dir.as_ref()?.names.as_ref());
        let named = listed.flatten().filter(|(_, entry)| is_dir(entry.ino));
        let named: Vec<_> = named.map(|(name, entry)| (entry.ino, Arc::clone(name))).collect();
        for (ino, name) in named {
            if let Some(dir) = self.nodes.get_mut(&ino).and_then(|node| node.dir.as_mut()) {
                dir.name = name;
            }
        }
    }

    /// Names the next directory after one of which nodes may know files by numbers of an earlier life, and where it is in the lower: when it is
    /// [listed](Tree::listed) they have these again.
    #[must_use]
    pub fn next_former(&self, after: Ino) -> Option<(Ino, LowerPath)> {
        // Whatever is in a directory got its number after that.
        self.former.range(after.0 + 1..).find_map(|(&dir, _)| {
            let node = self.nodes.get(&dir)?;
            let is_unlisted = node.dir.as_ref()?.names.is_none();
            node.lower_path().filter(|_| is_unlisted).map(|path| (Ino(dir), path))
        })
    }

    /// Forgets the numbers of an earlier life: nobody knows them.
    pub fn forget_former(&mut self) {
        self.former.clear();
        self.former_orders.clear();
    }

    /// Ends inodes that have no name, and that nobody has opened since the tree is back. Returns them: their data can go.
    pub fn bury_unused(&mut self) -> Vec<Ino> {
        self.forget_unused_stamps();
        let nameless = self.nodes.iter().filter(|(_, node)| node.is_dead() && node.opens == 0);
        let nameless: Vec<Ino> = nameless.map(|(&ino, _)| Ino(ino)).collect();
        nameless.into_iter().filter(|ino| self.bury(*ino)).collect()
    }

    /// Returns what has changed since the last time. Of what comes from the lower, all that leads there is told once.
    pub fn take_records(&mut self) -> Vec<Record> {
        let Some(Unrecorded { inodes, names, listed, followed, stamped, gave_numbers }) =
            self.unrecorded.as_mut().map(core::mem::take)
        else {
            return Vec::new();
        };
        let place = |record: &Record| match record {
            Record::Followed { dir, name, .. } => self.place_of(dir.0, name),
            _ => None,
        };
        let mut records: Vec<Record> = followed.iter().filter_map(place).collect();
        records.extend(followed.into_iter().chain(stamped));
        records.extend(gave_numbers.then_some(Record::Numbered(Ino(self.next_ino))));
        records.extend(listed.into_iter().flat_map(|dir| self.listing(dir)));
        for ino in inodes {
            self.record(ino, &mut records);
        }
        for (dir, name) in names {
            self.record_name(dir, &name, &mut records);
        }
        records
    }

    /// Returns records of all that differed from the lower when [`Tree::take_records`] was last called.
    pub fn all_records(&self) -> impl Iterator<Item = Record> + '_ {
        let is_known = |node: &Node| node.is_recorded && node.content != Content::Gone;
        let known = self.nodes.iter().filter(move |(_, node)| is_known(node));
        let known = known.flat_map(move |(&ino, node)| {
            let names = node.dir.iter().flat_map(move |dir| self.names_of(ino, dir));
            node.records(ino).chain(names)
        });
        let numbered = core::iter::once(Record::Numbered(Ino(self.next_ino)));
        let stamped = |(&ino, &stamp)| Record::Stamped { ino, stamp: Some(stamp) };
        let listed = self.nodes.keys().flat_map(|dir| self.listing(*dir));
        numbered.chain(listed).chain(known).chain(self.stamps.iter().map(stamped))
    }

    /// Says which numbers the names have that a directory took over from the lower, and where all stand.
    fn listing(&self, dir: u64) -> Vec<Record> {
        let taken = self.nodes.get(&dir).and_then(|node| node.dir.as_ref()?.names.as_ref());
        let lower = taken.into_iter().flatten().filter(|(_, entry)| entry.is_lower);
        let numbers: Vec<_> = lower.map(|(name, entry)| (name.to_vec(), Ino(entry.ino))).collect();
        let some = numbers.chunks(LISTED_MAX);
        let listed = some.map(|some| Record::Listed { dir: Ino(dir), numbers: some.to_vec() });
        listed.chain(self.order_of(dir)).collect()
    }

    fn names_of<'a>(&'a self, ino: u64, dir: &'a Dir) -> impl Iterator<Item = Record> + 'a {
        let record = move |name: &Arc<[u8]>, child: Option<u64>| Record::Name {
            dir: Ino(ino),
            name: name.to_vec(),
            ino: child.map(Ino),
        };
        let names = dir.names.iter().flatten();
        let differs = |entry: &Entry| {
            !entry.is_lower || self.nodes.get(&entry.ino).is_some_and(|node| node.is_recorded)
        };
        let led = names.filter(move |(_, entry)| differs(entry));
        let led = led.map(move |(name, entry)| record(name, Some(entry.ino)));
        let is_free = |name: &&Arc<[u8]>| !dir.names.iter().any(|names| names.contains_key(*name));
        led.chain(dir.hidden.iter().filter(is_free).map(move |name| record(name, None)))
    }

    pub(super) fn changed(&mut self, ino: Ino) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.inodes.insert(ino.0);
        }
    }

    pub(super) fn took_over(&mut self, dir: Ino) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.listed.insert(dir.0);
        }
    }

    pub(super) fn followed_name(&mut self, dir: Ino, name: &[u8], ino: Option<Ino>) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.followed.push(Record::Followed { dir, name: name.to_vec(), ino });
            unrecorded.gave_numbers = true;
        }
    }

    pub(super) fn stamped(&mut self, ino: Ino, stamp: Option<Stamp>) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.stamped.push(Record::Stamped { ino, stamp });
        }
    }

    pub(super) fn gave_numbers(&mut self) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.gave_numbers = true;
        }
    }

    pub(super) fn changed_name(&mut self, dir: Ino, name: &Arc<[u8]>) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.names.insert((dir.0, Arc::clone(name)));
        }
    }

    fn record(&mut self, ino: u64, records: &mut Vec<Record>) {
        let Some(node) = self.nodes.get_mut(&ino) else { return };
        if node.content == Content::Gone {
            // Else the lower has ended what only it had.
            return records
                .extend((node.is_recorded || node.is_changed).then_some(Record::Gone(Ino(ino))));
        }
        let is_first = !core::mem::replace(&mut node.is_recorded, true);
        records.extend(node.records(ino));
        let origin = node.origin.as_ref().filter(|_| is_first && ino != self.root.0);
        if let Some((parent, name)) = origin.map(|origin| (origin.parent, Arc::clone(&origin.name)))
            && self.entry(parent, &name).is_some_and(|entry| entry.ino == ino)
        {
            self.record_name(parent, &name, records);
        }
    }

    fn record_name(&mut self, dir: u64, name: &Arc<[u8]>, records: &mut Vec<Record>) {
        let child = self.entry(dir, name).map(|entry| entry.ino);
        for ino in [Some(dir), child].into_iter().flatten() {
            if self.nodes.get(&ino).is_some_and(|node| !node.is_recorded) {
                self.record(ino, records);
            }
        }
        records.push(Record::Name { dir: Ino(dir), name: name.to_vec(), ino: child.map(Ino) });
        records.extend(self.place_of(dir, name));
    }

    pub(super) fn entry(&self, dir: u64, name: &[u8]) -> Option<Entry> {
        self.nodes.get(&dir)?.dir.as_ref()?.names.as_ref()?.get(name).copied()
    }
}

impl Node {
    fn records(&self, ino: u64) -> impl Iterator<Item = Record> + use<> {
        let awaits = self.awaits_name.then_some(Record::AwaitsName(Ino(ino)));
        core::iter::once(Record::Inode(self.to_record(ino))).chain(awaits)
    }

    fn to_record(&self, ino: u64) -> Inode {
        let meta = self.meta.as_deref();
        Inode {
            ino: Ino(ino),
            kind: self.kind,
            lower: self.origin.as_ref().map(|origin| (origin.dir.to_vec(), origin.name.to_vec())),
            is_object: self.content == Content::Object,
            attr: meta.map(|meta| meta.attr),
            target: meta.map(|meta| meta.target.clone()).unwrap_or_default(),
            xattrs: meta.map(|meta| meta.xattrs.clone()).unwrap_or_default(),
        }
    }

    fn of_record(inode: Inode, parent: u64) -> Node {
        let Inode { kind, lower, is_object, attr, target, xattrs, .. } = inode;
        let origin =
            lower.map(|(dir, name)| Origin { dir: Arc::from(dir), name: Arc::from(name), parent });
        Node {
            kind,
            origin,
            lower_number: 0,
            content: if is_object { Content::Object } else { Content::Lower },
            meta: attr.map(|attr| Box::new(Meta { attr, target, xattrs })),
            dir: (kind == Kind::Directory).then(|| Box::new(Dir::empty(parent))),
            opens: 0,
            unmet: 0,
            awaits_name: false,
            is_changed: true,
            is_recorded: true,
            folder: 0,
        }
    }
}

/// A tree on its way back from its records.
#[derive(Default)]
pub struct Restoring {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<u64, BTreeMap<Vec<u8>, Option<Ino>>>,
    /// What the lower has in directories that have records, or had a file that has.
    listings: BTreeMap<LowerPath, Vec<LowerEntry>>,
    /// Names of the root below which the lower's counts again.
    forgotten: Vec<Vec<u8>>,
    /// The numbers that names of the lower had.
    numbers: Numbers,
    orders: BTreeMap<u64, Order>,
    /// Files that may get a first name.
    awaiting: BTreeSet<u64>,
    stamps: BTreeMap<Ino, Stamp>,
    /// The greatest number of all records, and one of the tree's volume.
    highest: u64,
}

impl Restoring {
    /// Begins with no records of [a volume's tree](Tree::of_volume).
    #[must_use]
    pub fn of_volume(volume: VolumeId) -> Restoring {
        Restoring { highest: volume.ino(Ino::ROOT.0).0, ..Restoring::default() }
    }

    /// Takes the next record, in the order in which they were made. One that no tree makes is ignored.
    pub fn add(&mut self, record: Record) {
        match record {
            Record::Inode(inode) if self.is_number(inode.ino) && inode.is_sound() => {
                self.note_number(inode.ino);
                self.awaiting.remove(&inode.ino.0);
                self.inodes.insert(inode.ino.0, inode);
            }
            Record::AwaitsName(ino) => drop(self.awaiting.insert(ino.0)),
            Record::Stamped { ino, stamp: Some(stamp) } => drop(self.stamps.insert(ino, stamp)),
            Record::Stamped { ino, stamp: None } => drop(self.stamps.remove(&ino)),
            Record::Ordered { dir, order } => self.orders.entry(dir.0).or_default().add(order),
            Record::Name { dir, name, ino } if ino.is_none_or(|ino| self.is_number(ino)) => {
                if Name(name.clone()).check().is_ok() {
                    ino.into_iter().for_each(|ino| self.note_number(ino));
                    self.names.entry(dir.0).or_default().insert(name, ino);
                }
            }
            Record::Listed { dir, numbers }
                if numbers.iter().all(|(_, ino)| self.is_number(*ino)) =>
            {
                numbers.iter().for_each(|(_, ino)| self.note_number(*ino));
                self.numbers.entry(dir.0).or_default().extend(numbers);
            }
            Record::Followed { dir, name, ino } => {
                self.names.get_mut(&dir.0).and_then(|names| names.remove(&name));
                self.numbers.get_mut(&dir.0).and_then(|numbers| numbers.remove(&name));
                self.add(Record::Listed {
                    dir,
                    numbers: ino.map(|ino| (name, ino)).into_iter().collect(),
                });
            }
            Record::Gone(ino) => {
                self.note_number(ino);
                self.inodes.remove(&ino.0);
                self.names.remove(&ino.0);
            }
            Record::Numbered(next) => self.note_number(Ino(next.0.saturating_sub(1))),
            Record::Inode(_)
            | Record::Name { .. }
            | Record::Listed { .. }
            | Record::Answered { .. }
            | Record::Synced(_) => {}
        }
    }

    /// Says how many directories and other inodes there are records of.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let is_dir = |inode: &&Inode| inode.kind == Kind::Directory;
        let directories = self.inodes.values().filter(is_dir).count();
        (directories, self.inodes.len() - directories)
    }

    /// Whether the data of a file are an object.
    #[must_use]
    pub fn has_object(&self, ino: Ino) -> bool {
        self.inodes.get(&ino.0).is_some_and(|inode| inode.is_object && inode.kind == Kind::File)
    }

    /// Returns the files that have names and [need objects](Tree::needs_object).
    #[must_use]
    pub fn needed_objects(&self) -> BTreeSet<Ino> {
        let named = self.inodes.values().filter(|inode| inode.is_object && !inode.is_nameless());
        named
            .filter(|inode| inode.attr.as_ref().is_some_and(has_data))
            .map(|inode| inode.ino)
            .collect()
    }

    /// Returns the names whose inode has no record, each with its directory: whatever made them is lost.
    pub fn broken_names(&self) -> impl Iterator<Item = (Ino, &[u8])> {
        let names =
            self.names.iter().flat_map(|(&dir, names)| names.iter().map(move |at| (dir, at)));
        let is_broken =
            |ino: &Option<Ino>| ino.is_some_and(|ino| !self.inodes.contains_key(&ino.0));
        let broken = names.filter(move |(_, (_, ino))| is_broken(ino));
        broken.map(|(dir, (name, _))| (Ino(dir), name.as_slice()))
    }

    fn has(&self, ino: Ino) -> bool {
        self.inodes.contains_key(&ino.0)
    }

    /// Whether the tree may have given it.
    fn is_number(&self, ino: Ino) -> bool {
        ino == Ino::ROOT || ino > Ino::ROOT && ino.volume() == Ino(self.highest).volume()
    }

    fn note_number(&mut self, ino: Ino) {
        if self.is_number(ino) {
            self.highest = self.highest.max(ino.0);
        }
    }

    /// Forgets what was changed below a name of the root: the lower's counts again.
    pub fn forget(&mut self, name: &[u8]) {
        self.forgotten.push(name.to_vec());
        let names = self.names.entry(Ino::ROOT.0).or_default();
        if let Some(ino) = names.remove(name).flatten() {
            self.inodes.remove(&ino.0);
        }
    }

    /// Whether an inode comes from below a name that is [forgotten](Restoring::forget).
    fn is_forgotten(&self, inode: &Inode) -> bool {
        let top = inode.lower.as_ref().and_then(|(dir, _)| dir.split(|byte| *byte == b'/').next());
        top.is_some_and(|top| self.forgotten.iter().any(|name| name.as_slice() == top))
    }

    /// Returns what has to be known of the lower as it is now: [`Restoring::listed`] and [`Restoring::statted`] take it.
    #[must_use]
    pub fn needs(&self) -> Vec<Need> {
        let (mut needs, mut asked) = (Vec::new(), BTreeSet::new());
        for inode in self.inodes.values() {
            let (Some(place), Some(dir)) = (&inode.lower, inode.lower_dir()) else { continue };
            let is_wanted = inode.kind == Kind::Directory || !self.is_forgotten(inode);
            if is_wanted && asked.insert(dir.clone()) {
                needs.push(Need::List(inode.ino, dir));
            }
            if inode.kind == Kind::File && !inode.is_object {
                needs.push(Need::Stat(inode.ino, lower_path(place)));
            }
        }
        needs
    }

    /// Takes what a directory of the lower has: that which the inode is, or else was found in.
    pub fn listed(&mut self, ino: Ino, entries: Vec<LowerEntry>) {
        if let Some(dir) = self.inodes.get(&ino.0).and_then(Inode::lower_dir) {
            self.listings.insert(dir, entries);
        }
    }

    /// Takes a file whose data are the lower's; one that is not there any more is forgotten.
    pub fn statted(&mut self, ino: Ino, stat: Option<LowerStat>) {
        let Some(LowerStat { attr: now, .. }) = stat else {
            return drop(self.inodes.remove(&ino.0));
        };
        if let Some(attr) = self.inodes.get_mut(&ino.0).and_then(|inode| inode.attr.as_mut()) {
            (attr.size, attr.blocks) = (now.size, now.blocks);
        }
    }

    /// Returns the tree: all that its root leads to, also by directories that are yet to be listed, and what had no name but was open, until
    /// it is [buried](Tree::bury_unused). It [keeps records](Tree::keep_records).
    #[must_use]
    pub fn finish(mut self) -> Tree {
        let mut tree = Tree::new();
        tree.keep_records();
        tree.next_ino = self.highest.max(tree.root.0) + 1;
        tree.former_orders = core::mem::take(&mut self.orders);
        tree.former = core::mem::take(&mut self.numbers);
        tree.stamps = core::mem::take(&mut self.stamps);
        let root = self.inodes.remove(&tree.root.0);
        let Some(root) = root.filter(|root| root.kind == Kind::Directory) else { return tree };
        self.know_links(&mut tree);
        tree.nodes.insert(tree.root.0, Node::of_record(root, tree.root.0));
        let mut found = alloc::vec![tree.root.0];
        while let Some(dir) = found.pop() {
            self.fill(&mut tree, dir, &mut found);
        }
        self.keep_unlisted(&mut tree);
        for (ino, inode) in self.inodes.into_iter().filter(|(_, inode)| inode.is_nameless()) {
            let (root, awaits_name) = (tree.root.0, self.awaiting.contains(&ino));
            tree.nodes
                .entry(ino)
                .or_insert_with(|| Node { awaits_name, ..Node::of_record(inode, root) });
        }
        for (&(_, number), ino) in &tree.lower_ids {
            tree.nodes.get_mut(ino).into_iter().for_each(|node| node.lower_number = number);
        }
        tree.name_directories();
        tree.count_names();
        tree
    }

    /// Files of the lower that have records are known by their other names there, too.
    fn know_links(&self, tree: &mut Tree) {
        let files = self.inodes.values().filter(|inode| inode.kind != Kind::Directory);
        let places: BTreeMap<_, _> =
            files.filter_map(|inode| Some((inode.lower.as_ref()?, inode.ino.0))).collect();
        for (path, entries) in &self.listings {
            for entry in entries {
                if let Some(&ino) = places.get(&(path.clone(), entry.name.clone())) {
                    tree.lower_ids.insert(entry.id, ino);
                }
            }
        }
    }

    /// Keeps files to which no record leads, but which have further names in the lower: they get these when their directories are listed.
    fn keep_unlisted(&self, tree: &mut Tree) {
        // What is left of the names is in directories that have not come back.
        let mut lost: BTreeMap<u64, u32> = BTreeMap::new();
        for ino in self.names.values().flat_map(BTreeMap::values).flatten() {
            *lost.entry(ino.0).or_default() += 1;
        }
        for ino in tree.lower_ids.values() {
            let is_left =
                |inode: &&Inode| !tree.nodes.contains_key(ino) && !self.is_forgotten(inode);
            let Some(mut inode) = self.inodes.get(ino).filter(is_left).cloned() else { continue };
            let Some(attr) = &mut inode.attr else { continue };
            attr.nlink = attr.nlink.saturating_sub(lost.get(ino).copied().unwrap_or(0));
            if attr.nlink > 0 {
                tree.nodes.insert(*ino, Node::of_record(inode, tree.root.0));
            }
        }
    }

    /// Gives a directory its names, and finds the directories among them that have records.
    fn fill(&mut self, tree: &mut Tree, dir: u64, found: &mut Vec<u64>) {
        let mut names = self.names.remove(&dir).unwrap_or_default();
        let mut filled = self.of_lower(tree, dir, &mut names);
        for (name, ino) in names {
            let known = ino.and_then(|ino| self.inodes.get(&ino.0));
            let Some(inode) = known.filter(|inode| !inode.is_nameless()) else { continue };
            let (ino, is_dir) = (inode.ino.0, inode.kind == Kind::Directory);
            if let btree_map::Entry::Vacant(place) = tree.nodes.entry(ino) {
                place.insert(Node::of_record(inode.clone(), dir));
                found.extend(is_dir.then_some(ino));
            } else if is_dir {
                // It has one name.
                continue;
            }
            filled.add(Arc::from(name), ino, false, None);
        }
        let children = filled.names.iter().flat_map(BTreeMap::values);
        let is_dir = |ino: u64| tree.nodes.get(&ino).is_some_and(|node| node.dir.is_some());
        let subdirs = children.filter(|entry| is_dir(entry.ino)).count();
        if let Some(node) = tree.nodes.get_mut(&dir) {
            if let Some(meta) = node.meta.as_mut().filter(|meta| meta.attr.nlink != 1) {
                meta.attr.nlink = u32::try_from(subdirs + 2).unwrap_or(u32::MAX);
            }
            filled.parent = node.dir.as_ref().map_or(dir, |known| known.parent);
            node.dir = Some(Box::new(filled));
        }
        tree.order_as_before(dir);
    }

    /// Takes over what a directory of the lower has now, but for `names`, which have records. Further links of a file that has
    /// records are added to these.
    fn of_lower(
        &mut self,
        tree: &mut Tree,
        dir: u64,
        names: &mut BTreeMap<Vec<u8>, Option<Ino>>,
    ) -> Dir {
        let mut taken = Dir::empty(dir);
        let path = tree.nodes.get(&dir).and_then(Node::lower_path).map(Arc::<[u8]>::from);
        let Some(path) = path else { return taken };
        let former = tree.former.remove(&dir).unwrap_or_default();
        for LowerEntry { name, kind, id } in
            self.listings.get(&path[..]).cloned().unwrap_or_default()
        {
            // It has led to a file that the lower has no more where it was found.
            if names.get(&name).copied().flatten().is_some_and(|ino| !self.has(ino)) {
                names.remove(&name);
            }
            let name: Arc<[u8]> = Arc::from(name);
            let origin = Origin { dir: Arc::clone(&path), name: Arc::clone(&name), parent: dir };
            let file = tree.lower_ids.get(&id).filter(|_| kind != Kind::Directory);
            let file = file.and_then(|ino| self.inodes.get(ino));
            if file.is_some() || names.contains_key(&name[..]) {
                let led = *names.entry(name.to_vec()).or_insert(file.map(|file| file.ino));
                if let Some(file) =
                    file.filter(|file| led == Some(file.ino) && !file.is_at(&origin))
                {
                    tree.twins.entry(file.ino.0).or_default().push(origin);
                }
                taken.hidden.insert(name);
                continue;
            }
            // Recorded inodes are not all in the tree yet.
            let former = former.get(&name[..]).copied().filter(|ino| !self.has(*ino));
            let ino = tree.adopt(kind, id, origin, former);
            taken.add(name, ino, true, None);
        }
        taken
    }
}

impl Inode {
    fn is_sound(&self) -> bool {
        let is_known =
            self.attr.as_ref().is_none_or(|attr| (attr.ino, attr.kind) == (self.ino, self.kind));
        let may_be = self.kind != Kind::Directory || !self.is_nameless();
        is_known && may_be && (self.lower.is_some() || self.attr.is_some())
    }

    /// The directory of the lower that it is, or else was found in: the listing of that tells a file's other names.
    fn lower_dir(&self) -> Option<LowerPath> {
        let place = self.lower.as_ref()?;
        Some(if self.kind == Kind::Directory { lower_path(place) } else { place.0.clone() })
    }

    fn is_at(&self, place: &Origin) -> bool {
        self.lower.as_ref().is_some_and(|(dir, name)| place.is(dir, name))
    }

    fn is_nameless(&self) -> bool {
        self.attr.as_ref().is_some_and(|attr| attr.nlink == 0)
    }
}

fn lower_path((dir, name): &(LowerPath, Vec<u8>)) -> LowerPath {
    let slash = if dir.is_empty() { &b""[..] } else { &b"/"[..] };
    [dir, slash, name].concat()
}
