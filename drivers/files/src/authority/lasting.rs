//! What a volume needs to outlive its authority: the way back, and work that nobody waits for.

use super::{Authority, State};
use crate::{
    host::{io_error, now},
    journal::{Change, Journal, SYNC_EVERY},
    lower::Lower,
    only_reads,
};
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_volume::{
    Answered, Content, Holders, Need, Tree,
    tree::{Record, Restoring},
};
use dunix_wire::files::{Errno, FileRequest, Time};
use std::{io, path::Path, sync::Arc, time::Duration};
use tokio::runtime::Handle;

/// Directories that begin anew when a machine does, so that nobody takes a file there for a sign of life (Filesystem Hierarchy
/// Standard 3.0, sections 3.15 and 3.18).
const VOLATILE: [&[u8]; 2] = [b"run", b"tmp"];

/// Returns the tree that the journal in `upper` has, over the lower as it is now, and that nobody uses.
pub(super) fn restore(volume: VolumeId, upper: &Path, lower: &Lower) -> io::Result<Tree> {
    let (mut restoring, _) = read(volume, upper)?;
    if volume == VolumeId::TREE {
        VOLATILE.iter().for_each(|name| restoring.forget(name));
    }
    let mut tree = rebuild(restoring, lower)?;
    tree.forget_former();
    tree.bury_unused();
    Ok(tree)
}

/// Returns what the journal in `upper` has for nodes that have files open still.
pub(super) fn recover(upper: &Path, lower: &Lower, nodes: &[NodeId]) -> io::Result<State> {
    let (restoring, answered) = read(VolumeId::TREE, upper)?;
    let mut tree = rebuild(restoring, lower)?;
    let mut last = Ino(0);
    while let Some((dir, path)) = tree.next_former(last) {
        match lower.list(&path) {
            Ok(entries) => tree.listed(dir, entries),
            Err(errno) => tracing::warn!(?dir, ?errno, "nobody finds again what he knows there"),
        }
        last = dir;
    }
    tree.forget_former();
    check_stamps(&mut tree, lower);
    let holders = Holders::in_doubt(nodes.iter().copied());
    // Greater than all of earlier lives, also of one that began within this second, unless the date was set back.
    let Time { secs, nanos } = now();
    let next_handle = secs.unsigned_abs() * 1_000_000_000 + u64::from(nanos);
    Ok(State { holders, answered, next_handle, ..State::of(tree) })
}

/// Ends the files that were open, and in whose place the lower has others now: these get numbers of their own.
fn check_stamps(tree: &mut Tree, lower: &Lower) {
    for (ino, stamp) in tree.stamps() {
        let Ok((Content::Lower, path)) = tree.content(ino) else { continue };
        let same = lower.stamp(&path).ok().filter(|found| stamp.matches(found));
        tree.restamp(ino, same);
        if same.is_some() {
            continue;
        }
        tracing::warn!(path = %path.escape_ascii(), "is another file now; who had it open has lost it");
        // By each of its names.
        while let Some((dir, name)) = tree.first_entry(ino)
            && tree.followed(dir, &name) == Some(ino)
            && let Some(folder) = tree.taken_from(dir)
        {
            tree.follow_name((dir, &name), lower.find(&folder, &name).ok().flatten(), now());
        }
    }
    // The next journal begins with them.
    tree.take_records();
}

/// Reads the journal, and makes up for what it has lost: data to which nothing leads are removed next.
fn read(volume: VolumeId, upper: &Path) -> io::Result<(Restoring, Answered)> {
    let (mut restoring, mut answered) = (Restoring::of_volume(volume), Answered::default());
    let scan = Journal::read(upper, |record| match record {
        Record::Answered { node, number, appended } => {
            answered.note(node, number, appended);
        }
        record => restoring.add(record),
    })?;
    // What looks like a hole may be damage to the last sync, of which no entry tells.
    if scan.is_missing || scan.has_hole || !scan.damaged.is_empty() {
        let objects = crate::objects::list(upper)?.into_iter().map(|(ino, _)| ino);
        if let Some(name) = restoring.mend(objects, now()) {
            tracing::error!("files have lost their names, and are in /{}", name.escape_ascii());
        }
    }
    Ok((restoring, answered))
}

fn rebuild(mut restoring: Restoring, lower: &Lower) -> io::Result<Tree> {
    for need in restoring.needs() {
        match need {
            Need::List(ino, path) => {
                let entries = lower.list(&path).map_err(io_error).map_err(|error| {
                    let what = format!("the machine's {}: {error}", path.escape_ascii());
                    io::Error::new(error.kind(), what)
                })?;
                restoring.listed(ino, entries);
            }
            Need::Stat(ino, path) => match lower.stat(&path) {
                Ok(stat) => restoring.statted(ino, Some(stat)),
                Err(Errno::ENOENT | Errno::ENOTDIR) => {
                    tracing::warn!(path = %path.escape_ascii(), "the machine has removed a file that the tree had renamed or touched");
                    restoring.statted(ino, None);
                }
                // It may be there again later.
                Err(_) => {}
            },
            Need::Refused(errno) => return Err(io_error(errno)),
        }
    }
    Ok(restoring.finish())
}

/// All that is in memory of an authority whose files are in use, and for how long it was one.
pub(super) fn left(authority: &Authority) -> Vec<u8> {
    let age = authority.age + authority.started.elapsed();
    let state = &mut *authority.state();
    authority.record(state, None);
    dunix_wire::encode(&(&*state, age))
}

/// Goes on with what another life of the authority has [`left`].
pub(super) fn resume(left: &[u8]) -> io::Result<(State, Duration)> {
    let (mut state, age): (State, Duration) =
        dunix_wire::decode(left).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    state.tree.resume();
    Ok((state, age))
}

impl Authority {
    /// Whether nodes may have its files open still in its next life.
    pub(super) fn is_outlived(&self) -> bool {
        self.is_tree() && self.journal.is_some()
    }

    /// Has the journal what was just changed, and for whom.
    pub(super) fn record(&self, state: &mut State, answered: Option<Record>) {
        if let Some(journal) = &self.journal {
            let mut records = state.tree.take_records();
            records.extend(answered);
            if !records.is_empty() {
                journal.append(&records, Ino(state.tree.next_number()));
            }
        }
    }

    /// Refuses a request whose changes the journal may have no room for.
    ///
    /// # Errors
    /// ENOSPC.
    pub(super) fn make_room(&self, request: &FileRequest) -> Result<(), Errno> {
        let Some(journal) = self.journal.as_ref().filter(|_| !only_reads(request)) else {
            return Ok(());
        };
        match request {
            FileRequest::Open { open, .. } if !open.truncate => Ok(()),
            FileRequest::Fsync { .. } | FileRequest::Syncfs => Ok(()),
            FileRequest::Lseek { .. } | FileRequest::Statfs => Ok(()),
            FileRequest::Unlink { parent, name, .. } => (journal.make_room(Change::Removal))
                .or_else(|full| match self.has_blocks(*parent, &name.0) {
                    true => journal.make_room(Change::Freeing),
                    false => Err(full),
                }),
            FileRequest::Rmdir { .. } => journal.make_room(Change::Removal),
            _ => journal.make_room(Change::Other),
        }
    }

    /// Whether a name leads to a file whose data take room.
    fn has_blocks(&self, parent: Ino, name: &[u8]) -> bool {
        let found = self.state().tree.lookup(parent, name).ok();
        found.and_then(|ino| self.objects.stat(ino)).is_some_and(|stat| stat.st_blocks > 0)
    }

    /// Whether there is room again that files had which were removed just now.
    pub(super) fn frees_room(&self) -> bool {
        self.journal.as_ref().is_some_and(Journal::has_condemned) && self.sync().is_ok()
    }

    /// Waits until all that was changed is on disk, if this volume lasts.
    pub(super) fn sync(&self) -> Result<(), Errno> {
        let Some(journal) = &self.journal else { return Ok(()) };
        let condemned = journal.sync(|successors| self.sync_data(successors))?;
        condemned.into_iter().for_each(|ino| self.objects.remove(ino));
        Ok(())
    }

    /// Syncs now and then, and keeps the journal short, as long as anybody else has the volume.
    pub(crate) fn tend(self: &Arc<Authority>, runtime: &Handle) {
        if self.journal.is_none() {
            return;
        }
        let authority = Arc::downgrade(self);
        runtime.spawn(async move {
            loop {
                tokio::time::sleep(SYNC_EVERY).await;
                let Some(authority) = authority.upgrade() else { return };
                // A task that panicked took the process with it.
                let _ = tokio::task::spawn_blocking(move || authority.tidy()).await;
            }
        });
    }

    fn tidy(&self) {
        if let Err(errno) = self.sync() {
            tracing::error!(?errno, "changes of files are not on disk");
        }
        if let Some(journal) = self.journal.as_ref().filter(|journal| journal.is_long()) {
            let mut state = self.state();
            self.record(&mut state, None);
            let flush = |successors: &[Ino]| self.sync_data(successors);
            if let Err(error) = journal.begin_anew(state.all_records(), flush) {
                tracing::warn!(%error, "the journal cannot be written anew, and grows on");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Durability, LowerConfig, VolumeConfig,
        authority::{Done, Earlier, Effort, Serve},
    };
    use dunix_wire::files::{
        Attr, Caller, FileReply, Name, Once, OpenMode, Reclaim, RenameMode, SetAttr,
    };
    use std::{fs, path::PathBuf};

    const NODE: NodeId = NodeId(1);

    /// A directory for a lower and an upper, which goes with it.
    struct Place(PathBuf);

    impl Place {
        fn new(test: &str) -> Place {
            let name = format!("dunix-lasting-{test}-{}", std::process::id());
            let place = Place(std::env::temp_dir().join(name));
            fs::create_dir_all(place.0.join("lower")).unwrap();
            fs::create_dir_all(place.0.join("upper")).unwrap();
            place
        }

        fn open(&self) -> Authority {
            self.go_on(Earlier::Over)
        }

        fn go_on(&self, earlier: Earlier) -> Authority {
            let (lower, upper) = (self.0.join("lower"), self.0.join("upper"));
            let shown = LowerConfig::default();
            let durability = Durability::OnSync;
            Authority::open(VolumeConfig { lower, upper, durability, earlier, shown }).unwrap()
        }

        fn journal(&self) -> PathBuf {
            self.0.join("upper/journal")
        }
    }

    impl Drop for Place {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn ask(authority: &Authority, request: &FileRequest) -> Result<FileReply, Errno> {
        let outcome = authority.answer(NODE, request, &[], Effort::Any);
        outcome.expect("an answer").answer.result
    }

    fn name(text: &str) -> Name {
        Name(text.into())
    }

    fn make(authority: &Authority, parent: Ino, text: &str) -> Ino {
        let caller = Caller { uid: 0, gid: 0, umask: 0 };
        let request = FileRequest::Mkdir { parent, name: name(text), mode: 0o755, caller };
        match ask(authority, &request) {
            Ok(FileReply::Entry(attr, _)) => attr.ino,
            other => panic!("{other:?}"),
        }
    }

    fn move_to_root(authority: &Authority, parent: Ino, text: &str) {
        let request = FileRequest::Rename {
            parent,
            name: name(text),
            new_parent: Ino::ROOT,
            new_name: name(text),
            mode: RenameMode::Replace,
            by: None,
        };
        assert_eq!(ask(authority, &request), Ok(FileReply::Done));
    }

    /// What a directory has in the tree that comes back.
    fn names(place: &Place, ino: Ino) -> Vec<String> {
        let lower = Lower::open_root(&place.0.join("lower"), LowerConfig::default()).unwrap();
        let tree = restore(VolumeId::TREE, &place.0.join("upper"), &lower).unwrap();
        let (entries, _) = tree.readdir(ino, 2, 1 << 16).unwrap();
        let text = |name: Name| String::from_utf8(name.0).unwrap();
        let mut names: Vec<_> = entries.into_iter().map(|entry| text(entry.name)).collect();
        names.sort();
        names
    }

    /// Wherever a crash cuts the journal: the changes before it, each done wholly or not at all.
    #[test]
    fn a_journal_that_was_cut_off_gives_a_beginning() {
        let place = Place::new("cut");
        let authority = place.open();
        let inner = make(&authority, Ino::ROOT, "inner");
        let begun = fs::metadata(place.journal()).unwrap().len();
        let all = ["a", "b", "c", "d"];
        for text in all {
            make(&authority, inner, text);
            move_to_root(&authority, inner, text);
        }
        drop(authority);
        let whole = fs::read(place.journal()).unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for end in usize::try_from(begun).unwrap()..=whole.len() {
            fs::write(place.journal(), &whole[..end]).unwrap();
            let (moved, made) = (names(&place, Ino::ROOT), names(&place, inner));
            assert_eq!(moved.last().map(String::as_str), Some("inner"));
            let done = moved.len() - 1;
            assert_eq!(moved[..done], all[..done], "cut at {end}");
            assert!(made.is_empty() || made == [all[done]], "cut at {end}: {made:?}");
            seen.insert((moved, made));
        }
        assert_eq!(seen.len(), 2 * all.len() + 1, "each step was to be seen");
    }

    #[test]
    fn a_damaged_part_costs_what_it_has() {
        let place = Place::new("damaged");
        let authority = place.open();
        make(&authority, Ino::ROOT, "first");
        let from = usize::try_from(fs::metadata(place.journal()).unwrap().len()).unwrap();
        make(&authority, Ino::ROOT, "second");
        make(&authority, Ino::ROOT, "third");
        drop(authority);
        let mut bytes = fs::read(place.journal()).unwrap();
        bytes[from + 20] ^= 1;
        fs::write(place.journal(), &bytes).unwrap();
        let checked = crate::check(VolumeId::TREE, &place.0.join("upper"), true).unwrap();
        assert_eq!(
            (checked.directories, checked.files, checked.faults.len()),
            (3, 0, 1),
            "{checked:?}"
        );
        assert!(checked.faults[0].starts_with(&format!("journal: bytes {from} to ")));
        assert_eq!(names(&place, Ino::ROOT), ["first", "third"]);
        let kept = fs::read(place.journal().with_extension("damaged")).unwrap();
        assert_eq!(kept, bytes, "a copy for who wants to look");
    }

    /// Whichever byte it is, of a journal that was just written anew and then added to, and if all are lost.
    #[test]
    fn no_damage_to_the_journal_costs_data() {
        let place = Place::new("mended");
        let fill = |authority: &Authority, folder| {
            let parent = make(authority, make(authority, Ino::ROOT, folder), "inner");
            let (caller, open) = (Caller { uid: 0, gid: 0, umask: 0 }, OpenMode::default());
            let create = FileRequest::Create { parent, name: name("f"), mode: 0o644, open, caller };
            let Ok(FileReply::Created { attr, .. }) = ask(authority, &create) else {
                panic!("no file")
            };
            authority.objects.create(attr.ino).unwrap();
            make(authority, parent, "last");
            attr.ino
        };
        let files = ["early", "late"].map(|folder| fill(&place.open(), folder));
        let lower = Lower::open_root(&place.0.join("lower"), LowerConfig::default()).unwrap();
        let has_all = || {
            let tree = restore(VolumeId::TREE, &place.0.join("upper"), &lower).unwrap();
            tree.check_invariants();
            files.iter().all(|ino| tree.is_upper(*ino) == Some(true))
        };
        let whole = fs::read(place.journal()).unwrap();
        for at in (16..whole.len()).step_by(7) {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            fs::write(place.journal(), bytes).unwrap();
            assert!(has_all(), "byte {at}");
        }
        fs::remove_file(place.journal()).unwrap();
        assert_eq!(
            crate::check(VolumeId::TREE, &place.0.join("upper"), false).unwrap().faults.len(),
            1
        );
        assert!(has_all() && names(&place, Ino::ROOT)[0].starts_with("lost+found."));
    }

    #[test]
    fn a_journal_of_another_version_is_refused() {
        let place = Place::new("version");
        drop(place.open());
        let mut bytes = fs::read(place.journal()).unwrap();
        bytes[15] += 1;
        fs::write(place.journal(), &bytes).unwrap();
        let lower = Lower::open_root(&place.0, LowerConfig::default()).unwrap();
        let error =
            restore(VolumeId::TREE, &place.0.join("upper"), &lower).err().expect("an error");
        assert!(error.to_string().contains("is no journal of this version"), "{error}");
    }

    /// Who has files open goes on with them: with one that has no name any more, and one that nobody has changed.
    #[test]
    fn files_that_are_open_outlive_the_authority() {
        let place = Place::new("open");
        fs::create_dir(place.0.join("lower/of")).unwrap();
        fs::write(place.0.join("lower/of/host"), "lower").unwrap();
        let authority = place.open();
        let look_up = |authority: &Authority, parent, text| match ask(
            authority,
            &FileRequest::Lookup { parent, name: name(text) },
        ) {
            Ok(FileReply::Entry(attr, _)) => attr.ino,
            other => panic!("{other:?}"),
        };
        let host = look_up(&authority, look_up(&authority, Ino::ROOT, "of"), "host");
        let (caller, mode) = (Caller { uid: 0, gid: 0, umask: 0 }, 0o100_644);
        let open = OpenMode { read: true, write: true, ..OpenMode::default() };
        let create = FileRequest::Create { parent: Ino::ROOT, name: name("f"), mode, open, caller };
        let Ok(FileReply::Created { attr, handle, .. }) = ask(&authority, &create) else {
            panic!("no file")
        };
        let ino = attr.ino;
        let (offset, append, from_cache, unprivileged) = (0, false, false, false);
        let write = FileRequest::Write { ino, offset, append, from_cache, unprivileged };
        authority.answer(NODE, &write, b"data", Effort::Any).expect("an answer");
        let unlink = FileRequest::Unlink { parent: Ino::ROOT, name: name("f"), by: None };
        assert_eq!(ask(&authority, &unlink), Ok(FileReply::Done));

        let left = authority.left();
        drop(authority);
        let authority = place.go_on(Earlier::Rested(left));
        let read = |ino| {
            let answer = authority.answer(
                NODE,
                &FileRequest::Read { ino, offset: 0, size: 9 },
                &[],
                Effort::Any,
            );
            answer.expect("an answer").payload
        };
        assert_eq!((read(ino), read(host)), (b"data".to_vec(), b"lower".to_vec()));
        assert!(make(&authority, Ino::ROOT, "new") > ino, "a number of its own");
        authority.release(NODE, handle);
        authority.sync().unwrap();
        assert!(authority.objects.stat(ino).is_none(), "nobody has it any more");
        authority.state().tree.check_invariants();
    }

    /// Also after a second crash, and by each of its names.
    #[test]
    fn a_file_that_was_open_is_not_taken_for_another_of_its_name() {
        let place = Place::new("stamps");
        let path = |name: &str| place.0.join("lower").join(name);
        let replace = |name: &str, text: &str, date| {
            fs::write(path("new"), text).unwrap();
            let date = std::time::UNIX_EPOCH + Duration::from_secs(date);
            fs::File::open(path("new")).unwrap().set_modified(date).unwrap();
            fs::rename(path("new"), path(name)).unwrap();
        };
        let files = ["grown", "copied", "replaced", "closed"];
        files.iter().for_each(|name| replace(name, "old", 1));
        fs::hard_link(path("replaced"), path("twin")).unwrap();
        let look_up = |authority: &Authority, text| match ask(
            authority,
            &FileRequest::Lookup { parent: Ino::ROOT, name: name(text) },
        ) {
            Ok(FileReply::Entry(attr, _)) => attr.ino,
            other => panic!("{text}: {other:?}"),
        };
        let (mut authority, open) = (place.open(), OpenMode::READ);
        let opens = files.map(|text| {
            let ino = look_up(&authority, text);
            match ask(&authority, &FileRequest::Open { ino, open }) {
                Ok(FileReply::Opened { handle, .. }) => Reclaim { handle, ino, open },
                other => panic!("{text}: {other:?}"),
            }
        });
        authority.release(NODE, opens[3].handle);
        make(&authority, Ino::ROOT, "later");
        drop(authority);
        drop(place.go_on(Earlier::Crashed(vec![NODE])));

        fs::write(path("grown"), "old, and more").unwrap();
        replace("copied", "old", 1);
        ["replaced", "closed"].iter().for_each(|name| replace(name, "new", 2));
        fs::remove_file(path("twin")).unwrap();
        fs::hard_link(path("replaced"), path("twin")).unwrap();
        for _ in 0..2 {
            authority = place.go_on(Earlier::Crashed(vec![NODE]));
            authority.reclaim(NODE, &opens[..3]);
            authority.end_recovery();
            let read = |ino| {
                let read = FileRequest::Read { ino, offset: 0, size: 99 };
                let outcome = authority.answer(NODE, &read, &[], Effort::Any).expect("an answer");
                outcome.answer.result.map(|_| String::from_utf8(outcome.payload).unwrap())
            };
            let wanted = [Ok("old, and more"), Ok("old"), Err(Errno::ESTALE), Ok("new")];
            assert_eq!(opens.map(|it| read(it.ino)), wanted.map(|it| it.map(String::from)));
            for text in ["replaced", "twin"] {
                assert_eq!(read(look_up(&authority, text)).as_deref(), Ok("new"));
            }
            assert_eq!(authority.state().tree.stamps().len(), 2);
            authority.state().tree.check_invariants();
        }
    }

    /// Who has files open goes on with them though the authority has forgotten everything, and what it had done is not done twice.
    #[test]
    fn an_authority_that_has_crashed_knows_numbers_opens_and_what_it_did() {
        let place = Place::new("crashed");
        fs::create_dir_all(place.0.join("lower/of/host")).unwrap();
        fs::write(place.0.join("lower/of/host/f"), "lower").unwrap();
        let mut authority = place.open();
        let look_up = |authority: &Authority, path: &str| {
            path.split('/').fold(Ino::ROOT, |parent, text| {
                match ask(authority, &FileRequest::Lookup { parent, name: name(text) }) {
                    Ok(FileReply::Entry(attr, _)) => attr.ino,
                    other => panic!("{text}: {other:?}"),
                }
            })
        };
        let of_host = look_up(&authority, "of/host/f");
        let once = |number| Once { number, answered: 0 };
        let ask_once = |authority: &Authority, number, request: &FileRequest, payload: &[u8]| {
            let outcome = authority.answer_once(NODE, once(number), request, payload);
            outcome.expect("an answer").answer.result
        };
        let (caller, mode) = (Caller { uid: 0, gid: 0, umask: 0 }, 0o100_644);
        let open = OpenMode { read: true, write: true, ..OpenMode::default() };
        let create = FileRequest::Create { parent: Ino::ROOT, name: name("f"), mode, open, caller };
        let Ok(FileReply::Created { attr, handle, .. }) = ask_once(&authority, 0, &create, &[])
        else {
            panic!("no file")
        };
        let ino = attr.ino;
        let (offset, from_cache, unprivileged) = (0, false, false);
        let append = FileRequest::Write { ino, offset, append: true, from_cache, unprivileged };
        assert_eq!(ask_once(&authority, 1, &append, b"once"), Ok(FileReply::Written(4)));
        let unlink = FileRequest::Unlink { parent: Ino::ROOT, name: name("f"), by: None };
        assert_eq!(ask_once(&authority, 2, &unlink, &[]), Ok(FileReply::Done));
        let mkdir = FileRequest::Mkdir { parent: Ino::ROOT, name: name("d"), mode, caller };
        let Ok(FileReply::Entry(made, _)) = ask_once(&authority, 3, &mkdir, &[]) else {
            panic!("no directory")
        };

        for _ in 0..2 {
            drop(authority);
            authority = place.go_on(Earlier::Crashed(vec![NODE]));
            authority.reclaim(NODE, &[Reclaim { handle, ino, open }]);
            authority.end_recovery();
            assert_eq!(look_up(&authority, "of/host/f"), of_host);
            assert_eq!(ask_once(&authority, 1, &append, b"once"), Ok(FileReply::Written(4)));
            assert_eq!(ask_once(&authority, 2, &unlink, &[]), Ok(FileReply::Done));
            let again = ask_once(&authority, 3, &mkdir, &[]);
            std::assert_matches!(again, Ok(FileReply::Entry(attr, _)) if attr.ino == made.ino);
            assert_eq!(ask_once(&authority, 4, &mkdir, &[]), Err(Errno::EEXIST), "another one");
            let read = FileRequest::Read { ino, offset: 0, size: 99 };
            let data = authority.answer(NODE, &read, &[], Effort::Any).expect("an answer").payload;
            assert_eq!(data, b"once");
        }
        // It ends in the midst of an append.
        assert_eq!(
            ask_once(&authority, 5, &append, b" more"),
            Ok(FileReply::Appended { bytes: 5, end: 9 })
        );
        let object = authority.objects.obtain(ino).unwrap();
        object.set_len(7).unwrap();
        authority.state().next_handle += 1;
        let given = authority.state().next_handle;
        drop(authority);
        authority = place.go_on(Earlier::Crashed(vec![NODE]));
        authority.reclaim(NODE, &[Reclaim { handle, ino, open }]);
        assert_eq!(
            ask_once(&authority, 5, &append, b" more"),
            Ok(FileReply::Appended { bytes: 5, end: 9 })
        );
        assert_eq!(io::read_to_string(object).unwrap(), "once more");
        assert!(authority.state().next_handle >= given, "a short life's opens would be lost");
        authority.release(NODE, handle);
        authority.sync().unwrap();
        assert!(authority.objects.stat(ino).is_none(), "nobody has it any more");
        drop(authority);
        let authority = place.open();
        assert_eq!(look_up(&authority, "d"), made.ino);
        authority.state().tree.check_invariants();
    }

    #[test]
    fn an_append_whose_size_alone_was_on_disk_is_completed() {
        for (left, is_told) in [("one \0\0\0", false), ("one t\0\0", true), ("one \0", false)] {
            let place = Place::new("zeros");
            let authority = place.open();
            let (name, caller) = (name("f"), Caller { uid: 0, gid: 0, umask: 0 });
            let make = FileRequest::Mknod { parent: Ino::ROOT, name, mode: 0o644, rdev: 0, caller };
            let Ok(FileReply::Entry(Attr { ino, .. }, _)) = ask(&authority, &make) else {
                panic!("no file")
            };
            let (append, from_cache, unprivileged) = (true, false, false);
            let request = &FileRequest::Write { ino, offset: 0, append, from_cache, unprivileged };
            let append = |authority: &Authority, number, payload| {
                let once = Once { number, answered: number };
                let done = Done { request, payload, made: Ino(0), at: now(), later: 0 };
                match is_told {
                    true => authority.redo(NODE, once, &done).expect("an answer"),
                    false => {
                        authority.answer_once(NODE, once, request, payload).expect("an answer")
                    }
                };
            };
            append(&authority, 0, b"one ");
            append(&authority, 1, b"two");
            drop(authority);
            let (_, object) = crate::objects::list(&place.0.join("upper")).unwrap().remove(0);
            fs::write(&object, left).unwrap();
            append(&place.go_on(Earlier::Crashed(vec![NODE])), 1, b"two");
            assert_eq!(fs::read_to_string(object).unwrap(), "one two", "{left:?}");
        }
    }

    #[test]
    fn a_write_does_not_come_back_after_its_file_was_emptied() {
        let place = Place::new("emptied");
        let mut authority = place.open();
        let (name, caller) = (name("f"), Caller { uid: 0, gid: 0, umask: 0 });
        let make = FileRequest::Mknod { parent: Ino::ROOT, name, mode: 0o644, rdev: 0, caller };
        let Ok(FileReply::Entry(Attr { ino, .. }, _)) = ask(&authority, &make) else {
            panic!("no file")
        };
        let (append, from_cache, unprivileged) = (false, false, false);
        let write = FileRequest::Write { ino, offset: 0, append, from_cache, unprivileged };
        let empty = FileRequest::Setattr {
            ino,
            set: SetAttr { size: Some(0), ..SetAttr::default() },
            by: None,
        };
        for _ in 0..2 {
            for (number, (request, text)) in
                (0..).zip([(&write, "longer"), (&empty, ""), (&write, "new")])
            {
                let done = Done {
                    request,
                    payload: text.as_bytes(),
                    made: Ino(0),
                    at: now(),
                    later: 2 - number,
                };
                authority.redo(NODE, Once { number, answered: 0 }, &done).expect("an answer");
            }
            assert_eq!(authority.objects.stat(ino).map(|stat| stat.st_size), Some(3));
            drop(authority);
            authority = place.go_on(Earlier::Crashed(vec![NODE]));
        }
    }

    /// link(2): no name of a file is its first. The other one is in a folder that nobody has looked into.
    #[test]
    fn changes_outlast_the_name_by_which_a_file_was_found() {
        for (folder, removes_folder) in [("", false), ("a", false), ("a", true)] {
            let place = Place::new("links");
            let host = |path: &str| place.0.join("lower").join(path);
            fs::create_dir(host("a")).unwrap();
            fs::create_dir(host("b")).unwrap();
            fs::write(host("b/y"), "old").unwrap();
            fs::hard_link(host("b/y"), host(folder).join("x")).unwrap();
            let look_up = |authority: &Authority, path: &str| {
                path.split_terminator('/').fold(Ino::ROOT, |parent, text| {
                    match ask(authority, &FileRequest::Lookup { parent, name: name(text) }) {
                        Ok(FileReply::Entry(attr, _)) => attr.ino,
                        other => panic!("{text}: {other:?}"),
                    }
                })
            };
            let authority = place.open();
            let parent = look_up(&authority, folder);
            let ino = look_up(&authority, if folder.is_empty() { "x" } else { "a/x" });
            let open = OpenMode { write: true, ..OpenMode::default() };
            ask(&authority, &FileRequest::Open { ino, open }).unwrap();
            let (offset, append, from_cache, unprivileged) = (0, false, false, false);
            let write = FileRequest::Write { ino, offset, append, from_cache, unprivileged };
            let written = authority.answer(NODE, &write, b"new", Effort::Any).expect("an answer");
            assert_eq!(written.answer.result, Ok(FileReply::Written(3)));
            ask(&authority, &FileRequest::Unlink { parent, name: name("x"), by: None }).unwrap();
            if removes_folder {
                ask(
                    &authority,
                    &FileRequest::Rmdir { parent: Ino::ROOT, name: name("a"), by: None },
                )
                .unwrap();
            }
            drop(authority);
            // Each life writes the journal anew.
            drop(place.open());
            let authority = place.open();
            assert_eq!(look_up(&authority, "b/y"), ino, "{folder:?} {removes_folder}");
            let read = FileRequest::Read { ino, offset: 0, size: 9 };
            let data = authority.answer(NODE, &read, &[], Effort::Any).expect("an answer").payload;
            assert_eq!(data, b"new");
            authority.state().tree.check_invariants();
        }
    }

    #[test]
    fn what_a_flush_has_lost_is_not_acknowledged() {
        let place = Place::new("unflushed");
        let authority = place.open();
        let (name, caller) = (name("f"), Caller { uid: 0, gid: 0, umask: 0 });
        let make = FileRequest::Mknod { parent: Ino::ROOT, name, mode: 0o644, rdev: 0, caller };
        let Ok(FileReply::Entry(attr, _)) = ask(&authority, &make) else { panic!("no file") };
        authority.objects.obtain(attr.ino).unwrap();
        let (ino, object) = crate::objects::list(&place.0.join("upper")).unwrap().remove(0);
        // For a moment it is what cannot be synced.
        fs::rename(&object, place.0.join("aside")).unwrap();
        std::os::unix::fs::symlink("/dev/null", &object).unwrap();
        authority.objects.flush(&[ino]);
        fs::rename(place.0.join("aside"), &object).unwrap();
        let fsync = |ino| ask(&authority, &FileRequest::Fsync { ino, data_only: false }).err();
        assert_eq!([Ino::ROOT, ino, ino].map(fsync), [None, Some(Errno::EINVAL), None]);
        assert_eq!(authority.objects.take_any_loss(), Err(Errno::EINVAL));
    }

    #[test]
    fn a_file_that_has_lost_its_object_is_not_an_empty_one() {
        let place = Place::new("lost");
        let authority = place.open();
        let [empty, ino] = ["empty", "written"].map(|text| {
            let (name, caller) = (name(text), Caller { uid: 0, gid: 0, umask: 0 });
            let make = FileRequest::Mknod { parent: Ino::ROOT, name, mode: 0o644, rdev: 0, caller };
            let Ok(FileReply::Entry(attr, _)) = ask(&authority, &make) else { panic!("no file") };
            attr.ino
        });
        let (offset, append, from_cache, unprivileged) = (0, false, false, false);
        let write = FileRequest::Write { ino, offset, append, from_cache, unprivileged };
        authority.answer(NODE, &write, b"data", Effort::Any).expect("an answer");
        ask(&authority, &FileRequest::Fsync { ino, data_only: false }).unwrap();
        let faults = || crate::check(VolumeId::TREE, &place.0.join("upper"), false).unwrap().faults;
        assert!(faults().is_empty());
        authority.objects.remove(ino);
        drop(authority);

        let authority = place.open();
        let written = authority.answer(NODE, &write, b"more", Effort::Any).expect("an answer");
        assert_eq!(written.answer.result.err(), Some(Errno::EIO));
        assert_eq!(faults(), [format!("the data of file {} are missing", ino.0)]);
        let open = |ino| ask(&authority, &FileRequest::Open { ino, open: OpenMode::READ }).err();
        assert_eq!((open(empty), open(ino)), (None, Some(Errno::EIO)));
        ask(
            &authority,
            &FileRequest::Unlink { parent: Ino::ROOT, name: name("written"), by: None },
        )
        .unwrap();
        assert!(faults().is_empty());
    }

    /// Data of a removed file go when the removal is on disk, not before.
    #[test]
    fn data_go_after_their_names() {
        let place = Place::new("data");
        let authority = place.open();
        let caller = Caller { uid: 0, gid: 0, umask: 0 };
        let mode = 0o100_644;
        let made = FileRequest::Mknod { parent: Ino::ROOT, name: name("f"), mode, rdev: 0, caller };
        let Ok(FileReply::Entry(attr, _)) = ask(&authority, &made) else { panic!("no file") };
        let ino = attr.ino;
        let (offset, append, from_cache, unprivileged) = (0, false, false, false);
        let write = FileRequest::Write { ino, offset, append, from_cache, unprivileged };
        let written = authority.answer(NODE, &write, b"data", Effort::Any).expect("an answer");
        assert_eq!(written.answer.result, Ok(FileReply::Written(4)));
        let unlink = FileRequest::Unlink { parent: Ino::ROOT, name: name("f"), by: None };
        assert_eq!(ask(&authority, &unlink), Ok(FileReply::Done));
        assert!(authority.objects.stat(ino).is_some(), "the removal may be lost yet");
        let checked = crate::check(VolumeId::TREE, &place.0.join("upper"), true).unwrap();
        assert_eq!((checked.left, checked.faults.len()), (1, 0), "{checked:?}");
        authority.sync().unwrap();
        assert!(authority.objects.stat(ino).is_none());
    }
}
