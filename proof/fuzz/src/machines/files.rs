//! The tree at its authority, and a directory that a node has to itself: any requests, in any order.

use crate::steps;
use dunix_ids::Ino;
use dunix_volume::{
    LowerEntry, LowerStat, Need,
    tree::{New, Record, Restoring, Tree},
};
use dunix_wire::files::{Attr, FileRequest, Kind, Lease, Name, Time};

const NOW: Time = Time { secs: 5, nanos: 0 };
const PAYLOAD: &[u8] = b"payload";
/// Inodes get these numbers: few bytes name them.
const FIRST: Ino = Ino(2);

pub(crate) fn run(input: &[u8]) {
    let attr = directory();
    let mut tree = Tree::of_directory(attr, Ino(100), FIRST);
    let mut delegation =
        dunix_volume::Delegation::new((Ino(100), Name(b"new".into())), attr, FIRST);
    for request in steps(input) {
        // Nothing lies below the tree: it needs nobody's answers.
        let needs = !matches!(answer(&mut tree, &request), Ok(()) | Err(Need::Refused(_)));
        assert!(!needs, "{request:?} needs what is not there");
        tree.check_invariants();
        if delegation.concerns(&request) {
            let _ = delegation.answer(&request, PAYLOAD, NOW);
        }
    }
}

/// A tree comes back from any records, whatever has become of the lower.
pub(crate) fn restore(input: &[u8]) {
    let mut tree = restored(steps(input));
    let records: Vec<Record> = tree.all_records().collect();
    tree.keep_records();
    let again: Vec<Record> = restored(records.iter().cloned()).all_records().collect();
    assert_eq!(records.len(), again.len(), "the second time it is another");
}

fn restored(records: impl Iterator<Item = Record>) -> Tree {
    let mut restoring = Restoring::default();
    records.for_each(|record| restoring.add(record));
    for need in restoring.needs() {
        match need {
            Need::List(ino, path) => restoring.listed(ino, listing(&path)),
            Need::Stat(ino, _) => {
                let stat = LowerStat { attr: directory(), target: Vec::new() };
                restoring.statted(ino, (ino.0 % 2 == 0).then_some(stat));
            }
            Need::Refused(errno) => panic!("{errno:?}"),
        }
    }
    let tree = restoring.finish();
    tree.check_invariants();
    tree
}

/// Each directory of the lower has a file, with a name in the one above it, too, and a directory.
fn listing(path: &[u8]) -> Vec<LowerEntry> {
    let entry = |name: &[u8], kind, id| LowerEntry { name: name.into(), kind, id: (1, id) };
    let depth = path.iter().filter(|byte| **byte == b'/').count() as u64;
    vec![
        entry(b"a", Kind::File, depth),
        entry(b"b", Kind::File, depth + 1),
        entry(b"d", Kind::Directory, 1000 + depth),
    ]
}

fn directory() -> Attr {
    Attr {
        ino: Ino(1),
        kind: Kind::Directory,
        mode: 0o755,
        nlink: 2,
        uid: 0,
        gid: 0,
        rdev: 0,
        size: 4096,
        blocks: 8,
        atime: NOW,
        mtime: NOW,
        ctime: NOW,
        xattrs: Lease::default().attr,
    }
}

/// Does what the authority does with the tree for a request.
fn answer(tree: &mut Tree, request: &FileRequest) -> Result<(), Need> {
    match request {
        FileRequest::Lookup { parent, name } => tree.lookup(*parent, name.check()?).map(drop),
        FileRequest::Getattr { ino } => tree.attr(*ino).map(drop),
        FileRequest::Setattr { ino, set, .. } => tree.set_attr(*ino, *set, NOW).map(drop),
        FileRequest::Readlink { ino } => tree.readlink(*ino).map(drop),
        FileRequest::Mknod { .. }
        | FileRequest::Mkdir { .. }
        | FileRequest::Symlink { .. }
        | FileRequest::Create { .. } => {
            let (parent, name, new) = New::asked(request, PAYLOAD)?;
            let made = tree.create(parent, name, new, NOW)?;
            let opens = matches!(request, FileRequest::Create { .. });
            if opens { Ok(tree.opened(made.ino)?) } else { Ok(()) }
        }
        FileRequest::Link { ino, parent, name, .. } => {
            tree.link(*ino, *parent, name.check()?, NOW).map(drop)
        }
        FileRequest::Unlink { parent, name, .. } => {
            tree.unlink(*parent, name.check()?, NOW).map(drop)
        }
        FileRequest::Rmdir { parent, name, .. } => {
            tree.rmdir(*parent, name.check()?, NOW).map(drop)
        }
        FileRequest::Rename { parent, name, new_parent, new_name, mode, .. } => {
            let to = (*new_parent, new_name.check()?);
            tree.rename((*parent, name.check()?), to, *mode, NOW).map(drop)
        }
        FileRequest::Open { ino, .. } => Ok(tree.opened(*ino)?),
        // Stands for a file's closing, which no request says.
        FileRequest::Fsync { ino, .. } => {
            tree.closed(*ino);
            Ok(())
        }
        FileRequest::Write { ino, .. } => {
            tree.drop_privilege(*ino);
            Ok(())
        }
        FileRequest::Readdir { ino, after, size } => {
            tree.readdir(*ino, *after, *size as usize).map(drop)
        }
        FileRequest::Setxattr { ino, name, flags, .. } => {
            tree.set_xattr(*ino, &name.0, PAYLOAD, *flags, NOW)
        }
        FileRequest::Getxattr { ino, name } => tree.xattr(*ino, &name.0).map(drop),
        FileRequest::Listxattr { ino } => tree.xattr_names(*ino).map(drop),
        FileRequest::Removexattr { ino, name, .. } => tree.remove_xattr(*ino, &name.0, NOW),
        _ => Ok(()),
    }
}
