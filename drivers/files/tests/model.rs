//! The volume against a plain directory: the same random calls, on nodes taken at random, end in the
//! same tree, and succeed or fail alike.

mod common;

use common::{Fabric, Shared, in_private_namespace};
use proptest::{collection::vec, prelude::*, test_runner::TestRunner};
use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

const EEXIST: i32 = 17;
const ENOTEMPTY: i32 = 39;
const ESTALE: i32 = 116;

#[derive(Clone, Debug)]
enum Verb {
    Read(&'static str),
    Stat(&'static str),
    Count(&'static str),
    Write(&'static str, u64, u8),
    Append(&'static str, u8),
    Truncate(&'static str, u64),
    Replace(&'static str, u8),
    Rename(&'static str, &'static str),
    Link(&'static str, &'static str),
    Symlink(&'static str),
    Unlink(&'static str),
    Mkdir(&'static str),
    Rmdir(&'static str),
    RemoveAll(&'static str),
    Chmod(&'static str, u32),
}

const PATHS: &[&str] =
    &["a", "b", "d", "d/a", "d/b", "e", "e/a", "e/d", "d/e", "d/e/a", "e/d/b", "l"];

fn fill(root: &Path) {
    fs::create_dir_all(root.join("d/e")).expect("mkdir");
    fs::create_dir_all(root.join("e")).expect("mkdir");
    fs::write(root.join("a"), [7; 5000]).expect("write");
    fs::write(root.join("d/a"), "d a").expect("write");
    fs::write(root.join("d/e/a"), "deep").expect("write");
    fs::hard_link(root.join("d/a"), root.join("d/b")).expect("link");
    symlink("d/a", root.join("l")).expect("symlink");
}

/// Links of something below `root`. Where that counts no subdirectories, as on Btrfs, a view counts those of its own directories all the same.
fn links(root: &Path, meta: &fs::Metadata) -> u64 {
    let is_uncounted = meta.is_dir() && fs::metadata(root).expect("stat").nlink() == 1;
    if is_uncounted { 1 } else { meta.nlink() }
}

/// Returns what was seen.
fn run(root: &Path, verb: &Verb) -> io::Result<Vec<u8>> {
    let at = |path: &str| root.join(path);
    let done = match verb {
        Verb::Read(path) => return fs::read(at(path)),
        Verb::Stat(path) => {
            let meta = fs::symlink_metadata(at(path))?;
            return Ok(format!(
                "{:?}",
                (meta.mode(), links(root, &meta), meta.is_file().then_some(meta.len()))
            )
            .into());
        }
        Verb::Count(path) => return Ok(fs::read_dir(at(path))?.count().to_string().into()),
        Verb::Write(path, offset, byte) => {
            let file =
                OpenOptions::new().write(true).create(true).truncate(false).open(at(path))?;
            file.write_all_at(&[*byte; 300], *offset)
        }
        Verb::Append(path, byte) => {
            OpenOptions::new().append(true).open(at(path))?.write_all(&[*byte; 70])
        }
        Verb::Truncate(path, size) => OpenOptions::new().write(true).open(at(path))?.set_len(*size),
        Verb::Replace(path, byte) => fs::write(at(path), [*byte; 10]),
        Verb::Rename(from, to) => match fs::rename(at(from), at(to)) {
            // A kernel that knows a directory by an earlier name has to look first: guests' calls do
            // (`guest/shim/src/calls/fs/rename.rs`).
            Err(error) if error.raw_os_error() == Some(ESTALE) => {
                let _ = [from, to].map(|path| fs::symlink_metadata(at(path)));
                fs::rename(at(from), at(to))
            }
            // XFS says so for a directory that is not empty, as POSIX allows.
            Err(error) if error.raw_os_error() == Some(EEXIST) => {
                Err(io::Error::from_raw_os_error(ENOTEMPTY))
            }
            result => result,
        },
        Verb::Link(from, to) => fs::hard_link(at(from), at(to)),
        Verb::Symlink(path) => symlink("d/a", at(path)),
        Verb::Unlink(path) => fs::remove_file(at(path)),
        Verb::Mkdir(path) => fs::create_dir(at(path)),
        Verb::Rmdir(path) => fs::remove_dir(at(path)),
        Verb::RemoveAll(path) => fs::remove_dir_all(at(path)),
        Verb::Chmod(path, mode) => fs::set_permissions(at(path), fs::Permissions::from_mode(*mode)),
    };
    done.map(|()| Vec::new())
}

fn verbs() -> impl Strategy<Value = Verb> {
    let path = || proptest::sample::select(PATHS);
    prop_oneof![
        (path(), 0..9000_u64, any::<u8>()).prop_map(|(p, o, b)| Verb::Write(p, o, b)),
        (path(), any::<u8>()).prop_map(|(p, b)| Verb::Append(p, b)),
        (path(), 0..9000_u64).prop_map(|(p, s)| Verb::Truncate(p, s)),
        (path(), any::<u8>()).prop_map(|(p, b)| Verb::Replace(p, b)),
        (path(), path()).prop_map(|(a, b)| Verb::Rename(a, b)),
        (path(), path()).prop_map(|(a, b)| Verb::Rename(a, b)),
        (path(), path()).prop_map(|(a, b)| Verb::Link(a, b)),
        path().prop_map(Verb::Read),
        path().prop_map(Verb::Stat),
        path().prop_map(Verb::Count),
        path().prop_map(Verb::Symlink),
        path().prop_map(Verb::Unlink),
        path().prop_map(Verb::Mkdir),
        path().prop_map(Verb::Rmdir),
        path().prop_map(Verb::RemoveAll),
        (path(), 0o400..0o777_u32).prop_map(|(p, m)| Verb::Chmod(p, m)),
    ]
}

/// What there is below a directory: kind, mode, links, data; inodes by the first path that has them.
fn describe(root: &Path) -> BTreeMap<PathBuf, (u32, u64, PathBuf, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut first: BTreeMap<u64, PathBuf> = BTreeMap::new();
    let mut todo = vec![PathBuf::new()];
    while let Some(dir) = todo.pop() {
        let listed = fs::read_dir(root.join(&dir)).expect("list");
        let mut names: Vec<_> = listed.map(|entry| entry.expect("entry").file_name()).collect();
        names.sort();
        for name in names {
            let path = dir.join(name);
            let full = root.join(&path);
            let meta = fs::symlink_metadata(&full).expect("stat");
            let data = if meta.is_file() {
                fs::read(&full).expect("read")
            } else if meta.is_symlink() {
                fs::read_link(&full).expect("readlink").into_os_string().into_encoded_bytes()
            } else {
                todo.push(path.clone());
                Vec::new()
            };
            if meta.is_file() {
                assert_eq!(meta.len(), data.len() as u64, "{}", path.display());
            }
            let same = first.entry(meta.ino()).or_insert_with(|| path.clone()).clone();
            found.insert(path, (meta.mode(), links(root, &meta), same, data));
        }
    }
    found
}

fn clear(root: &Path) {
    for entry in fs::read_dir(root).expect("list") {
        let path = entry.expect("entry").path();
        let is_dir = fs::symlink_metadata(&path).expect("stat").is_dir();
        let removed = if is_dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.expect("remove");
    }
}

#[test]
fn a_view_behaves_like_a_plain_directory() {
    behaves_like_a_plain_directory("a_view_behaves_like_a_plain_directory", Shared::View);
}

#[test]
fn a_shared_directory_behaves_like_a_plain_one() {
    behaves_like_a_plain_directory(
        "a_shared_directory_behaves_like_a_plain_one",
        Shared::Directory,
    );
}

fn behaves_like_a_plain_directory(test: &str, shared: Shared) {
    in_private_namespace(test, || {
        const CASES: u32 = 48;
        let fabric = Fabric::start(3, shared, |lower| {
            for case in 0..CASES * 2 {
                let root = lower.join(case.to_string());
                fs::create_dir(&root).expect("mkdir");
                fill(&root);
            }
        });
        let plain = fabric.lower.with_file_name("plain");
        fs::create_dir(&plain).expect("mkdir");
        let case = std::cell::Cell::new(0_u32);
        let config = ProptestConfig {
            cases: CASES,
            failure_persistence: None,
            // A case needs a fresh lower; there are as many again for shrinking.
            max_shrink_iters: CASES - 1,
            ..ProptestConfig::default()
        };
        // Who goes on for long gets directories to himself.
        let turn = prop_oneof![vec(verbs(), 1..3), vec(verbs(), 20..80)];
        let turns = vec((turn, 0..3_usize, proptest::option::of(0..3_usize)), 1..12);
        TestRunner::new(config)
            .run(&turns, |turns| {
                let root = case.get().to_string();
                case.set(case.get() + 1);
                clear(&plain);
                fill(&plain);
                for (verbs, node, looker) in turns {
                    for verb in verbs {
                        let expected = run(&plain, &verb).map_err(|error| error.raw_os_error());
                        let got = run(&fabric.at(node, &root), &verb).map_err(|e| e.raw_os_error());
                        prop_assert_eq!(expected, got, "{:?} on node {}", verb, node);
                    }
                    if let Some(looker) = looker {
                        prop_assert_eq!(describe(&plain), describe(&fabric.at(looker, &root)));
                    }
                }
                let expected = describe(&plain);
                for node in 0..3 {
                    prop_assert_eq!(&expected, &describe(&fabric.at(node, &root)));
                }
                Ok(())
            })
            .unwrap_or_else(|failure| panic!("{failure}"));
    });
}
