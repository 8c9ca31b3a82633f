//! What a node answers by itself against what the authority comes to when it is told.

use super::*;
use crate::tree::{LowerEntry, LowerStat};
use alloc::vec;
use dunix_wire::files::{Caller, Offer, OpenMode, RenameMode, SetTime};
use proptest::prelude::*;

const ME: Caller = Caller { uid: 1000, gid: 1000, umask: 0 };
const WRITES: OpenMode = OpenMode { read: false, write: true, truncate: false, exclusive: false };

fn at(secs: i64) -> Time {
    Time { secs, nanos: 0 }
}

fn name(name: &str) -> Name {
    Name(name.into())
}

/// An authority's tree with an empty directory `d`, and what its maker makes of that.
fn begin() -> (Tree, Delegation) {
    let mut tree = Tree::new();
    tree.listed(Ino::ROOT, Vec::<LowerEntry>::new());
    let new = New { kind: Kind::Directory, mode: 0o755, rdev: 0, caller: ME, target: vec![] };
    let mut attr = tree.create(Ino::ROOT, b"root", new.clone(), at(1));
    if let Err(Need::Stat(ino, _)) = attr {
        let attr_of_root = Attr { ino, ..plain(Kind::Directory) };
        tree.statted(ino, LowerStat { attr: attr_of_root, target: vec![] });
        attr = tree.create(Ino::ROOT, b"root", new, at(1));
    }
    let attr = attr.expect("a directory");
    let first = tree.reserve(DELEGATED_INODES);
    (tree, Delegation::new((Ino::ROOT, name("root")), attr, first))
}

fn plain(kind: Kind) -> Attr {
    Attr {
        ino: Ino(0),
        kind,
        mode: 0o755,
        nlink: 2,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: 0,
        blocks: 0,
        atime: at(0),
        mtime: at(0),
        ctime: at(0),
        xattrs: false,
    }
}

/// What the authority does with a change, as far as names and attributes go.
fn apply(tree: &mut Tree, change: Change, payload: &[u8]) {
    let Change::Made { request, ino, at, .. } = change else { return };
    let done = match &request {
        FileRequest::Setattr { ino, set, .. } => tree.set_attr(*ino, *set, at).map(drop),
        FileRequest::Link { ino, parent, name, .. } => {
            tree.link(*ino, *parent, &name.0, at).map(drop)
        }
        FileRequest::Unlink { parent, name, .. } => tree.unlink(*parent, &name.0, at).map(drop),
        FileRequest::Rmdir { parent, name, .. } => tree.rmdir(*parent, &name.0, at).map(drop),
        FileRequest::Rename { parent, name, new_parent, new_name, mode, .. } => {
            tree.rename((*parent, &name.0), (*new_parent, &new_name.0), *mode, at).map(drop)
        }
        makes => {
            let (parent, name, new) = New::asked(makes, payload).expect("it makes something");
            tree.create_as(ino, parent, name, new, at).map(drop)
        }
    };
    assert_eq!(done, Ok(()), "{request:?} went well where it was asked");
}

#[test]
fn only_what_needs_data_or_others_goes_to_the_authority() {
    let (_, mut own) = begin();
    let root = own.root;
    let create = FileRequest::Create {
        parent: root,
        name: name("f"),
        mode: 0o644,
        open: WRITES,
        caller: ME,
    };
    let Ok(Answer { result: Ok(FileReply::Created { attr, handle, .. }), change, .. }) =
        own.answer(&create, &[], at(2))
    else {
        panic!("it makes files by itself");
    };
    assert!(change.is_some());
    assert_eq!(handle, attr.ino.0 | OWN_HANDLE);
    let ino = attr.ino;
    let write = FileRequest::Write {
        ino,
        offset: 10,
        append: false,
        from_cache: false,
        unprivileged: false,
    };
    assert_eq!(own.answer(&write, b"data", at(3)), Err(Referral::Authority));
    assert_eq!(own.answer(&FileRequest::Getattr { ino }, &[], at(3)), Err(Referral::Authority));
    let set = SetAttr { mtime: Some(SetTime::At(at(1))), ..SetAttr::default() };
    assert_eq!(
        own.answer(&FileRequest::Setattr { ino, set, by: None }, &[], at(4)),
        Err(Referral::Authority)
    );
    let empty = FileRequest::Open { ino, open: OpenMode { truncate: true, ..WRITES } };
    assert!(own.answer(&empty, &[], at(4)).is_ok_and(|answer| answer.change.is_some()));
    assert!(own.known(ino).is_ok_and(|attr| (attr.size, attr.mtime) == (0, at(4))));
    let set = SetAttr { mode: Some(0o755), ..SetAttr::default() };
    own.answer(&FileRequest::Setattr { ino, set, by: None }, &[], at(4)).expect("it is known");
    assert_eq!(own.answer(&empty, &[], at(4)), Err(Referral::Authority), "it may be running");
    let lookup = |parent, text| FileRequest::Lookup { parent, name: name(text) };
    assert_eq!(own.answer(&lookup(Ino::ROOT, "root"), &[], at(4)), Err(Referral::Authority));
    assert!(!own.concerns(&lookup(Ino::ROOT, "other")));
    let rename = FileRequest::Rename {
        parent: root,
        name: name("f"),
        new_parent: Ino::ROOT,
        new_name: name("f"),
        mode: RenameMode::Replace,
        by: None,
    };
    assert_eq!(own.answer(&rename, &[], at(5)), Err(Referral::End));
}

#[test]
fn attributes_are_known_of_what_was_only_written_here_and_without_holes() {
    let after = |writes: [(u64, bool); 2]| {
        let (_, mut own) = begin();
        let (parent, ino) = (own.root, own.numbers().start);
        let create =
            FileRequest::Create { parent, name: name("f"), mode: 0o644, open: WRITES, caller: ME };
        own.answer(&create, &[], at(2)).expect("it is made here");
        for (offset, is_made_here) in writes {
            let write = FileRequest::Write {
                ino,
                offset,
                append: false,
                from_cache: false,
                unprivileged: false,
            };
            assert_eq!(own.answer(&write, b"data", at(3)), Err(Referral::Authority));
            if is_made_here {
                own.written(ino, at(4));
            }
        }
        match own.answer(&FileRequest::Getattr { ino }, &[], at(5)).ok()?.result {
            Ok(FileReply::Attr(attr, _)) => Some((attr.size, attr.mtime, attr.ctime)),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(after([(0, true), (2, true)]), Some((6, at(4), at(4))));
    for writes in [[(0, true), (5, true)], [(0, false), (4, true)], [(0, true), (4, false)]] {
        assert_eq!(after(writes), None, "{writes:?}");
    }
}

proptest! {
    /// Whatever is done, the authority comes to the same names and attributes, also if parts are handed over anew in between.
    #[test]
    fn both_come_to_the_same(
        steps in proptest::collection::vec((0_u8..10, 0_usize..6, "[abc]", 0_usize..6, "[abc]"), 1..80)
    ) {
        let (mut tree, mut own) = begin();
        let mut inos = vec![own.root];
        for (step, (verb, dir, first, other, second)) in steps.into_iter().enumerate() {
            let pick = |at: usize| inos[at % inos.len()];
            let (parent, new_parent) = (pick(dir), pick(other));
            let (name, new_name) = (name(&first), name(&second));
            let request = match verb {
                0 | 1 => FileRequest::Mkdir { parent, name, mode: 0o755, caller: ME },
                2 => FileRequest::Create { parent, name, mode: 0o644, open: WRITES, caller: ME },
                3 => FileRequest::Symlink { parent, name, caller: ME },
                4 => FileRequest::Unlink { parent, name, by: None },
                5 => FileRequest::Rmdir { parent, name, by: None },
                6 => FileRequest::Link { ino: new_parent, parent, name, is_first: false },
                7 => {
                    let set = SetAttr { mode: Some(0o700), ..SetAttr::default() };
                    FileRequest::Setattr { ino: parent, set, by: None }
                }
                8 => {
                    let (offer, numbers) = (Offer { dir: own.root, is_deep: dir > 0 }, tree.reserve(DELEGATED_INODES));
                    let entries = tree.hand(offer, usize::MAX, |ino| ino == offer.dir || ino != new_parent);
                    own = Delegation::adopt(&entries.expect("a directory"), numbers).expect("a tree");
                    continue;
                }
                _ => {
                    let mode = if first < second { RenameMode::Replace } else { RenameMode::Exchange };
                    FileRequest::Rename { parent, name, new_parent, new_name, mode, by: None }
                }
            };
            let now = at(10 + i64::try_from(step).expect("few"));
            let payload: &[u8] = if verb == 3 { b"target" } else { b"" };
            let Ok(Answer { result, change, .. }) = own.answer(&request, payload, now) else { continue };
            prop_assert_eq!(result.is_ok(), change.is_some(), "{:?}: {:?}", request, result);
            if let Ok(FileReply::Entry(attr, _) | FileReply::Created { attr, .. }) = result {
                inos.push(attr.ino);
            }
            change.into_iter().for_each(|change| apply(&mut tree, change, payload));
        }
        tree.check_invariants();
        own.tree.check_invariants();
        for ino in inos.into_iter().filter(|ino| own.has(*ino)) {
            prop_assert_eq!(own.tree.attr(ino), tree.attr(ino));
            prop_assert_eq!(own.tree.readdir(ino, 0, 1 << 20), tree.readdir(ino, 0, 1 << 20));
        }
    }
}
