//! Files that a node has to itself: it asks little, and nobody can tell.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use dunix_ids::NodeId;
use proptest::{collection::vec, prelude::*, test_runner::TestRunner};
use std::{
    cell::Cell,
    fs::{self, File},
    io::{ErrorKind, Seek, SeekFrom, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
    time::Instant,
};

const EIO: i32 = 5;

/// The first node is the authority.
fn with_three(test: &str, body: impl Fn(&Fabric)) {
    in_private_namespace(test, || {
        for shared in [Shared::View, Shared::Directory] {
            eprintln!("{shared:?}");
            body(&Fabric::start(3, shared, |_| ()));
        }
    });
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).expect("open")
}

/// Writes the first byte of a file until its node does that by itself.
fn take(fabric: &Fabric, file: &File) {
    assert!((0..100_000).any(|_| is_written_silently(fabric, file)), "each write is asked for");
}

fn is_written_silently(fabric: &Fabric, file: &File) -> bool {
    let before = fabric.nodes.calls();
    file.write_all_at(b"x", 0).expect("write");
    fabric.nodes.calls() == before
}

#[test]
fn who_is_alone_with_a_file_asks_little() {
    with_three("who_is_alone_with_a_file_asks_little", |fabric| {
        let (file, before) = (open(&fabric.at(1, "f")), fabric.nodes.calls());
        for number in 0..10_000_u64 {
            file.write_all_at(&number.to_le_bytes(), number * 8).expect("write");
            let mut read = [0; 8];
            file.read_exact_at(&mut read, number / 2 * 8).expect("read");
            assert_eq!(u64::from_le_bytes(read), number / 2);
        }
        let calls = fabric.nodes.calls() - before;
        assert!(calls < 2000, "{calls} calls for 20,000 reads and writes");
        let whole: Vec<u8> = (0..10_000_u64).flat_map(u64::to_le_bytes).collect();
        assert!(fs::read(fabric.at(2, "f")).expect("read") == whole);
    });
}

/// The kernel drops a file's pages at each mmap(2) by a descriptor that may write.
#[test]
fn what_is_mapped_again_and_again_is_not_fetched_each_time() {
    const MAPS: &str = "
import mmap, os, sys
own = os.open('m2/f', os.O_RDWR)
def check(byte, times):
    for _ in range(times):
        with mmap.mmap(own, 0, prot=mmap.PROT_READ) as mapped: assert mapped[:] == byte * (1 << 20)
check(b'a', 10 if sys.argv[1:] else 50)
for writer, byte in [('m3/f', b'b'), ('m2/f', b'c'), ('m1/f', b'd')] if sys.argv[1:] else []:
    with open(writer, 'r+b', 0) as file: file.write(byte * (1 << 20))
    check(byte, 20)
    with open(writer, 'r+b', 0) as file, mmap.mmap(file.fileno(), 0) as mapped: mapped[:] = byte.upper() * (1 << 20)
    check(byte.upper(), 2)
";
    with_three("what_is_mapped_again_and_again_is_not_fetched_each_time", |fabric| {
        let maps = |how| {
            let script = format!("python3 - {how} <<'END'{MAPS}END");
            shell(fabric.mounts[0].parent().expect("their folder"), &script)
        };
        // As a node's. Where that cannot be set, reads are small.
        shell(
            &fabric.mounts[1],
            "echo 512 > /sys/class/bdi/$(stat -c %Hd:%Ld .)/read_ahead_kb || :",
        );
        fs::write(fabric.at(0, "f"), vec![b'a'; 1 << 20]).expect("write");
        let before = fabric.nodes.calls();
        maps("");
        let calls = fabric.nodes.calls() - before;
        assert!(calls < 100, "{calls} calls for 50 mappings");
        maps("while others write");
    });
}

/// All that a write changes, but for the blocks, and what other changes do.
fn shown(file: &File) -> impl PartialEq + std::fmt::Debug + use<> {
    let it = file.metadata().expect("stat");
    (it.len(), (it.mtime(), it.mtime_nsec()), (it.ctime(), it.ctime_nsec()), it.mode(), it.nlink())
}

#[test]
fn who_is_alone_with_a_file_knows_its_attributes() {
    in_private_namespace("who_is_alone_with_a_file_knows_its_attributes", || {
        let fabric = Fabric::start(3, Shared::View, |lower| drop(shell(lower, "echo old > f")));
        let append = |node| File::options().append(true).open(fabric.at(node, "f")).expect("open");
        let (mut file, mut other) = (append(1), append(2));
        for round in 0..4 {
            let (mut size, mut last) = (file.metadata().expect("stat").len(), None);
            let is_silent = |_| {
                let before = fabric.nodes.calls();
                file.write_all(b"line\n").expect("write");
                size += 5;
                let seen = file.metadata().expect("stat");
                let time = seen.modified().ok();
                assert!(last.replace(time) <= Some(time));
                assert_eq!((seen.len(), file.seek(SeekFrom::End(0)).expect("seek")), (size, size));
                fabric.nodes.calls() == before
            };
            assert!((0..10_000).any(is_silent), "each line is asked for");
            match round {
                0 => {}
                1 => other.write_all(b"other\n").expect("write"),
                2 => drop(shell(&fabric.mounts[1], "chmod 600 f")),
                _ => fs::remove_file(fabric.at(2, "f")).expect("unlink"),
            }
            assert_eq!(shown(&file), shown(&other), "{round}");
        }
    });
}

#[test]
fn a_write_that_is_lost_does_not_count_for_the_size() {
    in_private_namespace("a_write_that_is_lost_does_not_count_for_the_size", || {
        let fabric = Fabric::start(2, Shared::View, |lower| {
            shell(lower, "mkdir ../upper; mount -t tmpfs -o size=300m none ../upper");
        });
        let file = open(&fabric.at(1, "f"));
        take(&fabric, &file);
        let (upper, flags) =
            (fabric.lower.with_file_name("upper"), rustix::mount::MountFlags::empty());
        rustix::mount::mount_remount(upper, flags, "size=64k").expect("remount");
        let written = file.write_all_at(&vec![7; 128 << 10], 0).and_then(|()| file.sync_all());
        assert_eq!(written.map_err(|error| error.kind()), Err(ErrorKind::StorageFull));
        assert_eq!(shown(&file), shown(&open(&fabric.at(0, "f"))));
        shell(&fabric.lower, "umount --lazy ../upper");
    });
}

#[test]
fn lists_of_access_are_guessed_and_recalled() {
    const NAME: &str = "system.posix_acl_access";
    // Owner, user 0, group, mask, others.
    let list = |rights: u8| {
        let entries = [(1, 6, 255), (2, rights, 0), (4, 4, 255), (16, 6, 255), (32, 0, 255)];
        let entries = entries.map(|(tag, may, id)| [tag, 0, may, 0, id, id, id, id]);
        [&[2_u8, 0, 0, 0][..], entries.as_flattened()].concat()
    };
    with_three("lists_of_access_are_guessed_and_recalled", |fabric| {
        let set = |path: &Path, rights: u8| {
            rustix::fs::setxattr(path, NAME, &list(rights), rustix::fs::XattrFlags::empty())
                .expect("setxattr");
        };
        let names: Vec<String> = (10..70).map(|number| format!("f{number}")).collect();
        for name in &names {
            drop(open(&fabric.at(0, name)));
            set(&fabric.at(0, name), 6);
        }
        let mut was_guessed = false;
        for (name, changer) in names.iter().zip([None, Some(1), Some(2)].into_iter().cycle()) {
            let path = fabric.at(1, name);
            fs::metadata(&path).expect("stat");
            if let Some(node) = changer {
                set(&fabric.at(node, name), 0);
            }
            let (mut read, before) = ([0_u8; 44], fabric.nodes.calls());
            rustix::fs::getxattr(&path, NAME, &mut read[..]).expect("getxattr");
            was_guessed |= changer.is_none() && fabric.nodes.calls() == before;
            assert_eq!(read.to_vec(), list(if changer.is_some() { 0 } else { 6 }));
        }
        assert!(was_guessed, "each list is asked for");
    });
}

#[test]
fn names_along_a_search_path_are_guessed_and_recalled() {
    with_three("names_along_a_search_path_are_guessed_and_recalled", |fabric| {
        for dir in ["a", "b", "c"] {
            fs::create_dir(fabric.at(0, dir)).expect("mkdir");
        }
        let mut was_guessed = false;
        for (name, maker) in (0..24).zip([None, Some(0), Some(1), Some(2)].into_iter().cycle()) {
            let is_in = |dir: &str| fabric.at(1, &format!("{dir}/{name}")).exists();
            assert!(!is_in("a"));
            let before = fabric.nodes.calls();
            assert!(!is_in("b"));
            was_guessed |= fabric.nodes.calls() == before;
            if let Some(node) = maker {
                drop(open(&fabric.at(node, &format!("c/{name}"))));
            }
            assert_eq!(is_in("c"), maker.is_some());
        }
        assert!(was_guessed, "each directory is asked about");
    });
}

/// Each has the other forget what it knows of the directory above.
#[test]
fn nodes_that_make_directories_side_by_side_have_them_to_themselves() {
    in_private_namespace(
        "nodes_that_make_directories_side_by_side_have_them_to_themselves",
        || {
            let (fabric, together) =
                (Fabric::start(3, Shared::View, |_| ()), std::sync::Barrier::new(2));
            let fill = |node| {
                for round in 0..20 {
                    let dir = fabric.at(node, &format!("{node}-{round}"));
                    together.wait();
                    fs::create_dir(&dir).expect("mkdir");
                    (0..250).for_each(|number| drop(open(&dir.join(number.to_string()))));
                }
            };
            let begun = std::time::Instant::now();
            std::thread::scope(|scope| {
                scope.spawn(|| fill(1));
                fill(2);
            });
            let calls = fabric.nodes.calls();
            // Each of both tells what it has done every 5 ms, however little that is.
            let by_time = begun.elapsed().as_millis() / 5 * 2;
            assert!(u128::from(calls) < 2500 + by_time, "{calls} calls for 10,000 files");
        },
    );
}

/// POSIX.1-2024, write(): what has returned is what any later read and stat find.
#[test]
fn a_name_that_is_new_to_a_node_shows_all_writes() {
    with_three("a_name_that_is_new_to_a_node_shows_all_writes", |fabric| {
        for node in 0..3 {
            let (name, other) = (format!("f{node}"), format!("g{node}"));
            let file = open(&fabric.at(1, &name));
            let linker = if node == 0 { 2 } else { 0 };
            fs::hard_link(fabric.at(linker, &name), fabric.at(linker, &other)).expect("link");
            take(fabric, &file);
            file.write_all_at(b"end", 100).expect("write");
            assert_eq!(fs::metadata(fabric.at(node, &other)).expect("stat").len(), 103, "{node}");
        }
    });
}

#[derive(Clone, Debug)]
enum Verb {
    Write(u32, usize, u8),
    Append(usize, u8),
    Read(u32, usize),
    Cut(u32),
    Size,
    /// Through the kernel's pages.
    ReadAll,
    Reopen,
}

fn verbs() -> impl Strategy<Value = Verb> {
    let (offset, size) = (|| 0..80_000_u32, || 1..20_000_usize);
    prop_oneof![
        8 => (offset(), size(), any::<u8>()).prop_map(|(at, size, byte)| Verb::Write(at, size, byte)),
        3 => (size(), any::<u8>()).prop_map(|(size, byte)| Verb::Append(size, byte)),
        8 => (offset(), size()).prop_map(|(at, size)| Verb::Read(at, size)),
        1 => offset().prop_map(Verb::Cut),
        1 => Just(Verb::Size),
        1 => Just(Verb::ReadAll),
        1 => Just(Verb::Reopen),
    ]
}

/// Returns what was seen.
fn run(path: &Path, file: &mut File, verb: &Verb) -> std::io::Result<Vec<u8>> {
    match *verb {
        Verb::Write(at, size, byte) => file.write_all_at(&vec![byte; size], at.into())?,
        Verb::Append(size, byte) => {
            File::options().append(true).open(path)?.write_all(&vec![byte; size])?
        }
        Verb::Cut(size) => file.set_len(size.into())?,
        Verb::Reopen => *file = open(path),
        Verb::Size => return Ok(file.metadata()?.len().to_le_bytes().into()),
        Verb::ReadAll => return fs::read(path),
        Verb::Read(at, size) => {
            let mut data = vec![0; size];
            let read = file.read_at(&mut data, at.into())?;
            return Ok(data[..read].into());
        }
    }
    Ok(Vec::new())
}

/// Nodes take turns; one may keep the file open through the next one's turn.
#[test]
fn a_file_that_goes_from_node_to_node_behaves_like_a_plain_one() {
    with_three("a_file_that_goes_from_node_to_node_behaves_like_a_plain_one", |fabric| {
        let config =
            ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() };
        let (turns, case) =
            (vec((0..3_usize, any::<bool>(), vec(verbs(), 1..60)), 1..6), Cell::new(0));
        let checked = TestRunner::new(config).run(&turns, |turns| {
            let dir = case.replace(case.get() + 1).to_string();
            fs::create_dir(fabric.at(1, &dir))?;
            let plain_path = fabric.lower.with_file_name(&dir);
            let (mut plain, mut _kept) = (open(&plain_path), None);
            for (node, keeps, verbs) in turns {
                let path = fabric.at(node, &dir).join("f");
                let mut file = open(&path);
                for verb in verbs {
                    let is_same =
                        run(&path, &mut file, &verb)? == run(&plain_path, &mut plain, &verb)?;
                    prop_assert!(is_same, "{:?} on node {}", verb, node);
                }
                _kept = keeps.then_some(file);
            }
            prop_assert!(fs::read(fabric.at(0, &dir).join("f"))? == fs::read(plain_path)?);
            Ok(())
        });
        checked.unwrap_or_else(|failure| panic!("{failure}"));
    });
}

#[test]
fn two_writers_that_look_at_each_other_do_not_wait() {
    with_three("two_writers_that_look_at_each_other_do_not_wait", |fabric| {
        for round in 0..50 {
            let name = |node| format!("{round}-{node}");
            let files = [1, 2].map(|node| (node, open(&fabric.at(node, &name(node)))));
            files.iter().for_each(|(_, file)| take(fabric, file));
            files.iter().for_each(|(_, file)| file.write_all_at(b"last", 0).expect("write"));
            let begin = Instant::now();
            std::thread::scope(|scope| {
                for node in [1, 2] {
                    let others = fabric.at(node, &name(3 - node));
                    scope.spawn(|| assert_eq!(fs::read(others).expect("read"), b"last"));
                }
            });
            assert!(begin.elapsed() < dunix_files::RECALL_DEADLINE);
        }
    });
}

/// make(1) relies on it.
#[test]
fn what_is_written_first_is_not_newer() {
    with_three("what_is_written_first_is_not_newer", |fabric| {
        let time = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).expect("stat");
        fs::create_dir(fabric.at(1, "new")).expect("mkdir");
        for number in 0..100 {
            fs::write(fabric.at(1, &format!("new/{number}")), "data").expect("write");
            open(&fabric.at(1, &format!("new/{number}.done")));
        }
        for number in 0..100 {
            let written = fabric.at(2, &format!("new/{number}"));
            assert!(time(&written) <= time(&written.with_extension("done")), "{number}");
        }
    });
}

/// fsync(2), `EIO`: what was acknowledged and never told.
#[test]
fn a_writer_hears_of_what_a_cut_link_has_lost() {
    with_three("a_writer_hears_of_what_a_cut_link_has_lost", |fabric| {
        let file = open(&fabric.at(1, "f"));
        take(fabric, &file);
        file.write_all_at(b"last", 0).expect("write");
        let authority = fabric.nodes.leave(NodeId(1)).expect("it was there");
        assert!(file.metadata().is_err(), "without the authority");
        fabric.nodes.join(NodeId(1), authority);
        match file.sync_all() {
            Ok(()) => assert_eq!(fs::read(fabric.at(2, "f")).expect("read"), b"last"),
            Err(error) => assert_eq!(error.raw_os_error(), Some(EIO)),
        }
    });
}

/// open(2), `O_DSYNC`: as if fdatasync(2) followed each write.
#[test]
fn what_is_written_synchronously_is_in_the_store() {
    in_private_namespace("what_is_written_synchronously_is_in_the_store", || {
        const O_DSYNC: i32 = 0o10_000;
        let fabric = Fabric::start(2, Shared::Directory, |_| ());
        for node in 0..2 {
            let file = open(&fabric.at(node, "f"));
            take(&fabric, &file);
            let synced = File::options()
                .write(true)
                .custom_flags(O_DSYNC)
                .open(fabric.at(node, "f"))
                .expect("open");
            for byte in 0..20 {
                assert_eq!(synced.write_at(&[byte], 0).expect("write"), 1);
                assert_eq!(fs::read(fabric.lower.join("f")).expect("read"), [byte]);
            }
        }
    });
}

#[test]
fn who_writes_seldom_to_a_large_store_does_not_wait_for_it() {
    in_private_namespace("who_writes_seldom_to_a_large_store_does_not_wait_for_it", || {
        let fabric = Fabric::start(2, Shared::Directory, |lower| {
            shell(lower, "mount -t tmpfs -o size=20g none .");
        });
        let file = open(&fabric.at(1, "f"));
        take(&fabric, &file);
        // Each is told a moment later, which a busy machine may count as asking.
        let is_silent_after_a_pause = |_| {
            std::thread::sleep(std::time::Duration::from_millis(300));
            is_written_silently(&fabric, &file)
        };
        assert!((0..20).any(is_silent_after_a_pause), "each write is asked for");
        shell(&fabric.lower, "umount --lazy \"$PWD\"");
    });
}

/// write(2), fsync(2): `ENOSPC`.
#[test]
fn a_writer_hears_of_a_full_store() {
    in_private_namespace("a_writer_hears_of_a_full_store", || {
        let fabric = Fabric::start(2, Shared::Directory, |lower| {
            shell(lower, "mount -t tmpfs -o size=300m none .");
        });
        // It fills up by and by: every byte that was taken is there.
        let mut file = open(&fabric.at(1, "f"));
        take(&fabric, &file);
        let piece = vec![7; 256 << 10];
        let taken: usize = std::iter::from_fn(|| file.write(&piece).ok()).sum();
        assert_eq!((taken, file.metadata().expect("stat").len()), (300 << 20, 300 << 20));
        file.sync_all().expect("nothing was lost");
        // It is full all of a sudden.
        file.set_len(0).expect("truncate");
        take(&fabric, &file);
        let no_more = rustix::mount::mount_remount(
            &fabric.lower,
            rustix::mount::MountFlags::empty(),
            "size=4k",
        );
        no_more.expect("remount");
        let error = file.write_all_at(&piece, 0).and_then(|()| file.sync_all());
        assert_eq!(error.map_err(|error| error.kind()), Err(ErrorKind::StorageFull));
        shell(&fabric.lower, "umount --lazy \"$PWD\"");
    });
}
