//! Scenarios, and a run of random verbs against a plain model of directories.

use super::*;
use crate::tree::{DEAD_MAX, LowerEntry, LowerStat, Record, Restoring, SPARED_MAX};
use alloc::{collections::BTreeMap, string::String, vec};
use proptest::prelude::*;

const NOW: Time = Time { secs: 5, nanos: 0 };

fn attr(kind: Kind, nlink: u32) -> Attr {
    Attr {
        ino: Ino(0),
        kind,
        mode: if kind == Kind::Directory { 0o755 } else { 0o644 },
        nlink,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: 1,
        blocks: 8,
        atime: Time::default(),
        mtime: Time::default(),
        ctime: Time::default(),
        xattrs: false,
    }
}

fn new(kind: Kind) -> New {
    let caller = Caller { uid: 1000, gid: 1000, umask: 0 };
    New { kind, mode: 0o755, rdev: 0, caller, target: vec![] }
}

/// A lower with `/d` (holding `x` and `y`, one file), `/f` and the empty `/e`.
fn lower_entries(path: &[u8]) -> Vec<LowerEntry> {
    let entry = |name: &[u8], kind, ino| LowerEntry { name: name.to_vec(), kind, id: (1, ino) };
    match path {
        b"" => vec![
            entry(b"d", Kind::Directory, 2),
            entry(b"e", Kind::Directory, 3),
            entry(b"f", Kind::File, 4),
        ],
        b"d" => vec![entry(b"x", Kind::File, 5), entry(b"y", Kind::File, 5)],
        _ => vec![],
    }
}

fn lower_stat(path: &[u8]) -> LowerStat {
    let (kind, nlink) = match path {
        b"" => (Kind::Directory, 4),
        b"d" | b"e" => (Kind::Directory, 2),
        b"f" => (Kind::File, 1),
        _ => (Kind::File, 2),
    };
    LowerStat { attr: attr(kind, nlink), target: vec![] }
}

fn answer(tree: &mut Tree, need: Need) -> Errno {
    match need {
        Need::List(ino, path) => tree.listed(ino, lower_entries(&path)),
        Need::Stat(ino, path) => tree.statted(ino, lower_stat(&path)),
        Need::Refused(errno) => return errno,
    }
    Errno(0)
}

fn ask<T>(tree: &mut Tree, mut verb: impl FnMut(&mut Tree) -> Result<T, Need>) -> Result<T, Errno> {
    for _ in 0..16 {
        match verb(tree) {
            Ok(value) => return Ok(value),
            Err(need) => match answer(tree, need) {
                Errno(0) => {}
                errno => return Err(errno),
            },
        }
    }
    panic!("needs without end");
}

fn find(tree: &mut Tree, path: &str) -> Result<Ino, Errno> {
    let mut at = Ino::ROOT;
    for name in path.split('/').filter(|name| !name.is_empty()) {
        at = ask(tree, |tree| tree.lookup(at, name.as_bytes()))?;
    }
    Ok(at)
}

#[test]
fn subdirectories_stay_uncounted_where_the_lower_does_not_count_them() {
    let mut tree = Tree::new();
    tree.statted(Ino::ROOT, LowerStat { attr: attr(Kind::Directory, 1), target: vec![] });
    let e = find(&mut tree, "e").expect("e");
    for (from, to) in [(Ino::ROOT, e), (e, Ino::ROOT)] {
        let moved =
            ask(&mut tree, |tree| tree.rename((from, b"d"), (to, b"d"), RenameMode::Replace, NOW));
        assert_eq!(moved, Ok(None));
        assert_eq!(tree.attr(Ino::ROOT).map(|attr| attr.nlink), Ok(1));
    }
}

#[test]
fn hard_links_of_the_lower_share_a_number() {
    let mut tree = Tree::new();
    let x = find(&mut tree, "d/x").expect("x");
    assert_eq!(find(&mut tree, "d/y"), Ok(x));
    let d = find(&mut tree, "d").expect("d");
    let removed = ask(&mut tree, |tree| tree.unlink(d, b"x", NOW)).expect("unlink");
    assert!(!removed.gone);
    assert_eq!(tree.attr(x).map(|attr| attr.nlink), Ok(1));
    assert!(ask(&mut tree, |tree| tree.unlink(d, b"y", NOW)).expect("unlink").gone);
    tree.check_invariants();
}

#[test]
fn a_lower_directory_is_moved_with_all_that_lies_below() {
    let mut tree = Tree::new();
    let x = find(&mut tree, "d/x").expect("x");
    let e = find(&mut tree, "e").expect("e");
    let moved =
        ask(&mut tree, |tree| tree.rename((Ino::ROOT, b"d"), (e, b"z"), RenameMode::Replace, NOW));
    assert_eq!(moved, Ok(None));
    let d = find(&mut tree, "e/z").expect("d");
    assert_eq!((tree.path(d), tree.path(Ino::ROOT)), (Some(b"e/z".to_vec()), Some(b".".to_vec())));
    assert_eq!((tree.path(x), tree.path(Ino(99))), (None, None));
    assert_eq!(find(&mut tree, "e/z/x"), Ok(x));
    assert_eq!(find(&mut tree, "d"), Err(Errno::ENOENT));
    assert_eq!(tree.content(x), Ok((Content::Lower, b"d/x".to_vec())));
    assert_eq!(tree.attr(e).map(|attr| attr.nlink), Ok(3));
    tree.check_invariants();
}

#[test]
fn a_directory_cannot_go_below_itself() {
    let mut tree = Tree::new();
    let e = find(&mut tree, "e").expect("e");
    let into =
        ask(&mut tree, |tree| tree.rename((Ino::ROOT, b"e"), (e, b"e"), RenameMode::Replace, NOW));
    assert_eq!(into, Err(Errno::EINVAL));
}

#[test]
fn an_open_file_outlives_its_name() {
    let mut tree = Tree::new();
    let f = find(&mut tree, "f").expect("f");
    tree.opened(f).expect("open");
    assert!(!ask(&mut tree, |tree| tree.unlink(Ino::ROOT, b"f", NOW)).expect("unlink").gone);
    assert_eq!(tree.attr(f).map(|attr| attr.nlink), Ok(0));
    tree.opened(f).expect("it can be opened again through /proc");
    assert!(!tree.closed(f));
    assert!(tree.closed(f));
    assert_eq!(tree.opened(f), Err(Errno::ESTALE));
}

/// open(2), `O_TMPFILE`: what has no name ends with its last open, unless it has got one.
#[test]
fn a_file_without_a_name_may_get_one_while_it_is_open() {
    let mut tree = Tree::new();
    tree.keep_records();
    let make = |tree: &mut Tree| {
        let made = ask(tree, |tree| tree.create(Ino::ROOT, b"", new(Kind::File), NOW)).unwrap();
        tree.opened(made.ino).unwrap();
        assert_eq!(made.nlink, 0);
        made.ino
    };
    let (lost, named) = (make(&mut tree), make(&mut tree));
    let entries = ask(&mut tree, |tree| tree.readdir(Ino::ROOT, 0, 4096)).unwrap().0;
    assert_eq!(entries.len(), 5, "a listing shows no more than the lower");
    assert!(tree.closed(lost), "its data go");
    assert_eq!(ask(&mut tree, |tree| tree.link(lost, Ino::ROOT, b"n", NOW)), Err(Errno::ENOENT));
    for (name, links) in [(&b"n"[..], 1), (b"o", 2)] {
        let attr = ask(&mut tree, |tree| tree.link(named, Ino::ROOT, name, NOW)).unwrap();
        assert_eq!(attr.nlink, links);
    }
    assert!(!tree.closed(named));
    tree.check_invariants();
    let mut back = restored(tree.take_records());
    assert_eq!(find(&mut back, "n"), Ok(named));
    assert!(back.attr(lost).is_err());
}

#[test]
fn a_name_that_vanished_below_is_free() {
    let mut tree = Tree::new();
    let root = ask(&mut tree, |tree| tree.readdir(Ino::ROOT, 0, 4096)).expect("readdir");
    assert_eq!((root.0.len(), root.1), (5, true));
    tree.vanished(Ino::ROOT, b"f");
    assert_eq!(find(&mut tree, "f"), Err(Errno::ENOENT));
    let made = ask(&mut tree, |tree| tree.create(Ino::ROOT, b"f", new(Kind::File), NOW));
    tree.vanished(Ino::ROOT, b"f");
    assert_eq!(find(&mut tree, "f"), Ok(made.expect("create").ino), "what is known stays");
    tree.check_invariants();
}

#[test]
fn a_removed_directory_takes_no_names() {
    let mut tree = Tree::new();
    let e = find(&mut tree, "e").expect("e");
    ask(&mut tree, |tree| tree.rmdir(Ino::ROOT, b"e", NOW)).expect("rmdir");
    let made = ask(&mut tree, |tree| tree.create(e, b"n", new(Kind::File), NOW));
    assert_eq!(made, Err(Errno::ENOENT));
    assert_eq!(tree.attr(e).map(|attr| attr.nlink), Ok(0));
}

#[test]
fn the_dead_are_forgotten_in_the_end() {
    let mut tree = Tree::new();
    let mut first = None;
    for _ in 0..=DEAD_MAX {
        let made = ask(&mut tree, |tree| tree.create(Ino::ROOT, b"n", new(Kind::File), NOW));
        first.get_or_insert(made.expect("create").ino);
        ask(&mut tree, |tree| tree.unlink(Ino::ROOT, b"n", NOW)).expect("unlink");
    }
    assert_eq!(tree.attr(first.expect("one")), Err(Need::Refused(Errno::ESTALE)));
    tree.check_invariants();
}

#[test]
fn a_dead_fifo_is_forgotten_only_for_others() {
    let mut tree = Tree::new();
    let mut remove = |kind, count| {
        let mut one = || {
            let made = ask(&mut tree, |tree| tree.create(Ino::ROOT, b"n", new(kind), NOW));
            ask(&mut tree, |tree| tree.unlink(Ino::ROOT, b"n", NOW)).expect("unlink");
            made.expect("create").ino
        };
        (0..count).map(|_| one()).collect::<Vec<_>>()
    };
    let fifos = remove(Kind::Fifo, SPARED_MAX + 1);
    let files = remove(Kind::File, 2 * DEAD_MAX);
    let is_known = |ino: &Ino| tree.attr(*ino).is_ok();
    assert!(!is_known(&fifos[0]) && fifos[1..].iter().all(is_known));
    assert_eq!(files.iter().filter(|ino| is_known(ino)).count(), DEAD_MAX - SPARED_MAX);
    tree.check_invariants();
}

#[test]
fn a_listing_goes_on_where_it_stopped_whatever_was_removed() {
    let mut tree = Tree::new();
    for n in 0..50 {
        let name = alloc::format!("n{n}");
        ask(&mut tree, |tree| tree.create(Ino::ROOT, name.as_bytes(), new(Kind::File), NOW))
            .expect("create");
    }
    let (mut after, mut seen) = (0, 0);
    loop {
        let page = ask(&mut tree, |tree| tree.readdir(Ino::ROOT, after, 200)).expect("readdir").0;
        let Some(last) = page.last() else { break };
        after = last.cookie;
        for entry in page {
            seen += 1;
            if entry.name.0.starts_with(b"n") {
                ask(&mut tree, |tree| tree.unlink(Ino::ROOT, &entry.name.0, NOW)).expect("unlink");
            }
        }
    }
    assert_eq!(seen, 2 + 3 + 50);
}

#[test]
fn a_listing_has_each_name_once_whatever_is_replaced_or_added() {
    let mut tree = Tree::new();
    let make = |tree: &mut Tree, name: &[u8]| {
        ask(tree, |tree| tree.create(Ino::ROOT, name, new(Kind::File), NOW)).expect("create");
    };
    let names: Vec<_> = (0..50).map(|n| alloc::format!("n{n}").into_bytes()).collect();
    names.iter().for_each(|name| make(&mut tree, name));
    let (mut after, mut seen) = (0, Vec::new());
    while let [page @ .., last] =
        &ask(&mut tree, |tree| tree.readdir(Ino::ROOT, after, 200)).expect("readdir").0[..]
    {
        after = last.cookie;
        seen.extend(page.iter().chain([last]).map(|entry| entry.name.0.clone()));
        assert!(seen.len() <= 2 + 3 + 50, "it has no end");
        make(&mut tree, alloc::format!("{after}").as_bytes());
        for name in &names {
            make(&mut tree, b"new");
            let (from, to) = ((Ino::ROOT, &b"new"[..]), (Ino::ROOT, &name[..]));
            ask(&mut tree, |tree| tree.rename(from, to, RenameMode::Replace, NOW)).expect("rename");
        }
        tree.check_invariants();
    }
    assert!(names.iter().all(|name| seen.contains(name)));
}

/// The model: path -> what is there, a file being known by the order of its making.
type Model = BTreeMap<String, Option<u32>>;

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(above, _)| above)
}

fn below(path: &str, above: &str) -> bool {
    path.strip_prefix(above).is_some_and(|rest| rest.starts_with('/'))
}

fn is_dir(model: &Model, path: &str) -> bool {
    path.is_empty() || model.get(path) == Some(&None)
}

fn empty(model: &Model, path: &str) -> bool {
    !model.keys().any(|other| below(other, path))
}

fn model_rename(model: &mut Model, from: &str, to: &str) -> bool {
    let Some(&what) = model.get(from) else { return false };
    if !is_dir(model, parent_of(to)) || below(to, from) {
        return false;
    }
    match (what, model.get(to)) {
        (_, None) => {}
        _ if from == to => return true,
        (Some(a), Some(Some(b))) if a == *b => return true,
        (Some(_), Some(None)) | (None, Some(Some(_))) => return false,
        (None, Some(None)) if !empty(model, to) => return false,
        _ => {}
    }
    let moved: Vec<(String, Option<u32>)> = model
        .iter()
        .filter(|(path, _)| *path == from || below(path, from))
        .map(|(path, what)| (path.clone(), *what))
        .collect();
    for (path, _) in &moved {
        model.remove(path);
    }
    for (path, what) in moved {
        model.insert(alloc::format!("{to}{}", &path[from.len()..]), what);
    }
    true
}

fn lower_model() -> Model {
    [("/d", None), ("/e", None), ("/f", Some(0)), ("/d/x", Some(1)), ("/d/y", Some(1))]
        .into_iter()
        .map(|(path, what)| (String::from(path), what))
        .collect()
}

fn split(tree: &mut Tree, path: &str) -> Result<(Ino, Vec<u8>), Errno> {
    let parent = find(tree, parent_of(path))?;
    Ok((parent, path.rsplit('/').next().unwrap_or_default().as_bytes().to_vec()))
}

fn compare(tree: &mut Tree, model: &Model) -> Result<(), TestCaseError> {
    let mut inos: BTreeMap<u32, Ino> = BTreeMap::new();
    for (path, what) in model {
        let ino = find(tree, path).expect("the model's path");
        let attr = ask(tree, |tree| tree.attr(ino)).expect("attr");
        match what {
            None => {
                prop_assert_eq!(attr.kind, Kind::Directory);
                let (entries, end) =
                    ask(tree, |tree| tree.readdir(ino, 2, 1 << 20)).expect("readdir");
                prop_assert!(end);
                let direct = model.keys().filter(|other| parent_of(other) == path).count();
                prop_assert_eq!(entries.len(), direct, "{}", path);
                let subdirs =
                    model.iter().filter(|(other, what)| what.is_none() && parent_of(other) == path);
                prop_assert_eq!(attr.nlink as usize, 2 + subdirs.count(), "{}", path);
            }
            Some(id) => {
                prop_assert_eq!(*inos.entry(*id).or_insert(ino), ino, "{}", path);
                let names = model.values().filter(|other| *other == what).count();
                prop_assert_eq!(attr.nlink as usize, names, "{}", path);
            }
        }
    }
    let distinct: alloc::collections::BTreeSet<Ino> = inos.values().copied().collect();
    prop_assert_eq!(distinct.len(), inos.len(), "two files under one number");
    Ok(())
}

/// The tree that comes back from records over the same lower.
fn restored(records: impl IntoIterator<Item = Record>) -> Tree {
    let mut restoring = Restoring::default();
    records.into_iter().for_each(|record| restoring.add(record));
    for need in restoring.needs() {
        match need {
            Need::List(ino, path) => restoring.listed(ino, lower_entries(&path)),
            Need::Stat(ino, path) => restoring.statted(ino, Some(lower_stat(&path))),
            Need::Refused(errno) => panic!("{errno:?}"),
        }
    }
    let tree = restoring.finish();
    tree.check_invariants();
    tree
}

/// Lists what nodes know that have outlived the tree.
fn take_former(tree: &mut Tree) {
    let mut last = Ino(0);
    while let Some((dir, path)) = tree.next_former(last) {
        tree.listed(dir, lower_entries(&path));
        last = dir;
    }
    tree.check_invariants();
}

/// Whoever has a file open goes on with it, whatever has become of its name.
#[test]
fn nodes_that_outlive_a_tree_know_their_files() {
    let mut tree = Tree::new();
    tree.keep_records();
    let (lower, d) = (find(&mut tree, "f").expect("f"), find(&mut tree, "d").expect("d"));
    let own =
        ask(&mut tree, |tree| tree.create(d, b"n", new(Kind::File), NOW)).expect("create").ino;
    for ino in [lower, own] {
        tree.opened(ino).expect("open");
    }
    let mut records = tree.take_records();
    ask(&mut tree, |tree| tree.unlink(Ino::ROOT, b"f", NOW)).expect("unlink");
    ask(&mut tree, |tree| tree.unlink(d, b"n", NOW)).expect("unlink");
    let reserved = tree.reserve(100);
    records.extend(tree.take_records());

    let mut back = restored(records.iter().cloned());
    take_former(&mut back);
    back.opened(own).expect("open still");
    assert_eq!(back.bury_unused(), [lower], "nobody has it open");
    assert!(back.next_number() >= reserved.0 + 100, "a node may give those");
    assert!(back.closed(own), "gone now");
    records.extend(back.take_records());
    assert_eq!(restored(records).bury_unused(), []);
}

#[test]
fn what_the_lower_has_got_meanwhile_is_there_after_a_restoration() {
    let mut tree = Tree::new();
    tree.keep_records();
    let d = find(&mut tree, "d").expect("d");
    ask(&mut tree, |tree| tree.create(d, b"n", new(Kind::File), NOW)).expect("create");
    ask(&mut tree, |tree| tree.unlink(d, b"x", NOW)).expect("unlink");
    let mut restoring = Restoring::default();
    tree.take_records().into_iter().for_each(|record| restoring.add(record));
    for need in restoring.needs() {
        if let Need::List(ino, path) = need {
            let mut entries = lower_entries(&path);
            entries.retain(|entry| entry.name != b"e");
            entries.push(LowerEntry { name: b"new".to_vec(), kind: Kind::File, id: (1, 99) });
            restoring.listed(ino, entries);
        }
    }
    let mut tree = restoring.finish();
    tree.check_invariants();
    assert_eq!(find(&mut tree, "e"), Err(Errno::ENOENT), "gone below");
    assert_eq!(find(&mut tree, "d"), Ok(d), "its number stays");
    assert_eq!(find(&mut tree, "d/x"), Err(Errno::ENOENT), "removed above");
    for path in ["new", "d/new", "d/n", "d/y"] {
        assert!(find(&mut tree, path).is_ok(), "{path}");
    }
}

#[test]
fn a_moved_file_keeps_its_place_in_the_lower_when_a_restored_tree_is_resumed() {
    let mut tree = Tree::new();
    tree.keep_records();
    let (f, d) = (find(&mut tree, "f").expect("f"), find(&mut tree, "d").expect("d"));
    ask(&mut tree, |tree| tree.rename((Ino::ROOT, b"f"), (d, b"f"), RenameMode::Replace, NOW))
        .expect("rename");
    let mut back = restored(tree.take_records());
    let x = find(&mut back, "d/x").expect("x");
    back.resume();
    assert_eq!(back.content(f), Ok((Content::Lower, b"f".to_vec())));
    assert_eq!(back.content(x), Ok((Content::Lower, b"d/x".to_vec())));
}

/// Not as one that has further names in the lower.
#[test]
fn a_file_that_was_moved_below_a_forgotten_name_does_not_come_back() {
    let mut tree = Tree::new();
    tree.keep_records();
    let (f, e) = (find(&mut tree, "f").expect("f"), find(&mut tree, "e").expect("e"));
    ask(&mut tree, |tree| tree.rename((Ino::ROOT, b"f"), (e, b"f"), RenameMode::Replace, NOW))
        .expect("rename");
    let mut restoring = Restoring::default();
    tree.take_records().into_iter().for_each(|record| restoring.add(record));
    restoring.forget(b"e");
    for need in restoring.needs() {
        if let Need::List(ino, path) = need {
            restoring.listed(ino, lower_entries(&path));
        }
    }
    assert_eq!(restoring.finish().is_upper(f), None);
}

proptest! {
    #[test]
    fn it_behaves_like_directories(
        steps in proptest::collection::vec((0_u8..6, "(/[def]|/[de]/[dxy]|/[de]/[d]/[xy])", "(/[def]|/[de]/[dxy]|/[de]/[d]/[xy])"), 1..60)
    ) {
        let mut tree = Tree::new();
        tree.keep_records();
        let mut records = vec![];
        let mut model = lower_model();
        let mut made = 1;
        for (verb, a, b) in steps {
            let free = !model.contains_key(&a) && is_dir(&model, parent_of(&a));
            let at = split(&mut tree, &a);
            let (expected, got) = match verb {
                0 | 1 => {
                    let kind = if verb == 0 { Kind::File } else { Kind::Directory };
                    if free {
                        made += 1;
                        model.insert(a.clone(), (verb == 0).then_some(made));
                    }
                    (free, at.and_then(|(dir, name)| ask(&mut tree, |tree| tree.create(dir, &name, new(kind), NOW))).is_ok())
                }
                2 => {
                    let can = matches!(model.get(&a), Some(Some(_)));
                    if can { model.remove(&a); }
                    (can, at.and_then(|(dir, name)| ask(&mut tree, |tree| tree.unlink(dir, &name, NOW))).is_ok())
                }
                3 => {
                    let can = model.get(&a) == Some(&None) && empty(&model, &a);
                    if can { model.remove(&a); }
                    (can, at.and_then(|(dir, name)| ask(&mut tree, |tree| tree.rmdir(dir, &name, NOW))).is_ok())
                }
                4 => {
                    let file = model.get(&b).copied().flatten();
                    let got = find(&mut tree, &b).and_then(|ino| {
                        let (dir, name) = at?;
                        ask(&mut tree, |tree| tree.link(ino, dir, &name, NOW))
                    }).is_ok();
                    if let (true, Some(id)) = (free, file) { model.insert(a.clone(), Some(id)); }
                    (free && file.is_some(), got)
                }
                _ => {
                    let to = split(&mut tree, &b);
                    let got = at.and_then(|from| {
                        let to = to?;
                        ask(&mut tree, |tree| tree.rename((from.0, &from.1), (to.0, &to.1), RenameMode::Replace, NOW))
                    }).is_ok();
                    (model_rename(&mut model, &a, &b), got)
                }
            };
            prop_assert_eq!(expected, got, "verb {} {} {}", verb, a, b);
            tree.check_invariants();
            compare(&mut tree, &model)?;
            records.extend(tree.take_records());
        }
        let known: Vec<_> = model.keys().map(|path| (path, find(&mut tree, path))).collect();
        records.extend(tree.take_records());
        let mut outlived = restored(records.iter().cloned());
        take_former(&mut outlived);
        for (path, ino) in known {
            prop_assert_eq!(find(&mut outlived, path), ino, "{} is known by its number", path);
        }
        let mut again = restored(records);
        compare(&mut again, &model)?;
        compare(&mut restored(again.all_records()), &model)?;
        for (path, _) in model.extract_if(.., |_, what| what.is_some()) {
            let (dir, name) = split(&mut again, &path).expect("the model's path");
            ask(&mut again, |tree| tree.unlink(dir, &name, NOW)).expect("unlink");
        }
        again.take_records();
        compare(&mut restored(again.all_records()), &model)?;
    }
}
