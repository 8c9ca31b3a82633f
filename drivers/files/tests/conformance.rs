//! What POSIX and Linux promise about files, asked of two nodes' mounts of one volume.

mod common;

use common::{Fabric, Shared, in_private_namespace, shell};
use dunix_scenarios::amount;
use std::{
    fs::{self, File, OpenOptions},
    io::{ErrorKind, Read, Seek, SeekFrom, Write},
    os::fd::AsRawFd,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    path::Path,
    thread,
    time::{Duration, Instant},
};

fn fill(lower: &Path) {
    fs::create_dir_all(lower.join("d/sub")).expect("mkdir");
    fs::write(lower.join("f"), "lower f").expect("write");
    fs::write(lower.join("d/x"), "lower x").expect("write");
    fs::write(lower.join("d/sub/deep"), "deep").expect("write");
    fs::hard_link(lower.join("d/x"), lower.join("d/y")).expect("link");
    symlink("d/x", lower.join("l")).expect("symlink");
    fs::set_permissions(lower.join("f"), fs::Permissions::from_mode(0o4755)).expect("chmod");
}

/// Asks two nodes of a view of a directory, then of the directory itself, then of a server that has it.
fn with_two(test: &str, body: impl Fn(&Fabric)) {
    in_private_namespace(test, || {
        for shared in [Shared::View, Shared::Directory, Shared::Server] {
            eprintln!("{shared:?}");
            body(&Fabric::start(2, shared, fill));
        }
    });
}

fn with_a_view(test: &str, body: impl FnOnce(&Fabric)) {
    in_private_namespace(test, || body(&Fabric::start(2, Shared::View, fill)));
}

fn with_a_directory(test: &str, body: impl FnOnce(&Fabric)) {
    in_private_namespace(test, || body(&Fabric::start(2, Shared::Directory, fill)));
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn append(path: &Path) -> File {
    OpenOptions::new().append(true).create(true).open(path).expect("open to append")
}

#[test]
fn the_lower_shows_and_stays_as_it_is() {
    with_a_view("the_lower_shows_and_stays_as_it_is", |fabric| {
        assert_eq!(text(&fabric.at(0, "l")), "lower x");
        assert_eq!(text(&fabric.at(1, "d/sub/deep")), "deep");
        let mode = fs::metadata(fabric.at(0, "f")).expect("stat").mode();
        assert_eq!(mode & 0o7777, 0o755, "set-id bits are dropped");
        fs::write(fabric.at(0, "f"), "new").expect("write");
        fs::remove_file(fabric.at(1, "d/x")).expect("unlink");
        fs::rename(fabric.at(0, "d"), fabric.at(0, "e")).expect("rename");
        assert_eq!(text(&fabric.at(1, "e/y")), "lower x");
        assert_eq!(text(&fabric.at(1, "f")), "new");
        assert_eq!(text(&fabric.lower.join("f")), "lower f");
        assert_eq!(text(&fabric.lower.join("d/x")), "lower x");
    });
}

/// File systems give the number of a removed file to the next one; a rename at the host does so for certain.
#[test]
fn a_number_that_the_lower_gives_again_is_no_hard_link() {
    with_a_view("a_number_that_the_lower_gives_again_is_no_hard_link", |fabric| {
        let number = |path: &str| fs::metadata(fabric.at(0, path)).expect("stat").ino();
        let (f, x) = (number("f"), number("d/x"));
        let host = |path: &str| fabric.lower.join(path);
        fs::rename(host("f"), host("d/sub/new")).expect("rename");
        fs::write(host("d/sub/new"), "new").expect("write");
        fs::write(host("f"), "other f").expect("write");
        fs::hard_link(host("d/x"), host("d/sub/z")).expect("link");
        assert_eq!(text(&fabric.at(1, "d/sub/new")), "new");
        assert_ne!(number("d/sub/new"), f);
        assert_eq!(number("d/sub/z"), x);
    });
}

/// unlink(2): the file lives on until the last descriptor is closed.
#[test]
fn an_unlinked_file_lives_while_it_is_open() {
    with_two("an_unlinked_file_lives_while_it_is_open", |fabric| {
        for name in ["f", "fresh"] {
            let path = fabric.at(1, name);
            let mut file = OpenOptions::new();
            let file = file.read(true).write(true).create(true).truncate(false);
            let mut file = file.open(&path).expect("open");
            fs::remove_file(fabric.at(0, name)).expect("unlink elsewhere");
            assert_eq!(file.metadata().expect("fstat").nlink(), 0);
            file.write_all(b"still here").expect("write");
            file.seek(SeekFrom::Start(0)).expect("seek");
            let mut back = String::new();
            file.read_to_string(&mut back).expect("read");
            assert_eq!(back, "still here");
            assert_eq!(fs::metadata(&path).expect_err("no name").kind(), ErrorKind::NotFound);
        }
    });
}

/// rename(2): replaces at once; an open of what was replaced still reads it.
#[test]
fn rename_replaces_what_others_have_open() {
    with_two("rename_replaces_what_others_have_open", |fabric| {
        let old = File::open(fabric.at(1, "f")).expect("open");
        fs::write(fabric.at(0, "g"), "new f").expect("write");
        fs::rename(fabric.at(0, "g"), fabric.at(0, "f")).expect("rename");
        assert_eq!(text(&fabric.at(1, "f")), "new f");
        let mut data = [0; 7];
        old.read_exact_at(&mut data, 0).expect("read the old");
        assert_eq!(&data, b"lower f");
        assert!(fs::metadata(fabric.at(1, "g")).is_err());
    });
}

/// open(2), `O_APPEND`: positioning and writing are one step, from wherever.
#[test]
fn appends_of_two_nodes_lose_nothing() {
    with_two("appends_of_two_nodes_lose_nothing", |fabric| {
        const LINES: usize = 500;
        thread::scope(|scope| {
            for node in 0..2 {
                let mut file = append(&fabric.at(node, "log"));
                scope.spawn(move || {
                    for line in 0..LINES {
                        file.write_all(format!("node {node} line {line:04}\n").as_bytes())
                            .expect("append");
                    }
                });
            }
        });
        for node in 0..2 {
            let log = text(&fabric.at(node, "log"));
            for writer in 0..2 {
                let prefix = format!("node {writer} ");
                let lines: Vec<_> = log.lines().filter(|line| line.starts_with(&prefix)).collect();
                let expected: Vec<_> =
                    (0..LINES).map(|line| format!("{prefix}line {line:04}")).collect();
                assert_eq!(lines, expected, "as seen by node {node}");
            }
            assert_eq!(log.lines().count(), 2 * LINES);
        }
    });
}

/// write(2): a read that can be proved to come after a write returns the new data.
#[test]
fn a_write_shows_at_once_on_the_other_node() {
    with_two("a_write_shows_at_once_on_the_other_node", |fabric| {
        for (writer, reader) in [(0, 1), (1, 0)] {
            let name = format!("shared{writer}");
            let mut out = File::create(fabric.at(writer, &name)).expect("create");
            let input = File::open(fabric.at(reader, &name)).expect("open, empty");
            for round in 0..200_u32 {
                out.write_all(&round.to_ne_bytes()).expect("write");
                let mut data = [0; 4];
                input
                    .read_exact_at(&mut data, u64::from(round) * 4)
                    .expect("read what was written");
                assert_eq!(u32::from_ne_bytes(data), round);
                let size = fs::metadata(fabric.at(reader, &name)).expect("stat").len();
                assert_eq!(size, u64::from(round + 1) * 4);
            }
            for round in 0..50_u32 {
                out.write_all_at(&round.to_ne_bytes(), 0).expect("overwrite");
                let mut data = [0; 4];
                input.read_exact_at(&mut data, 0).expect("read");
                assert_eq!(u32::from_ne_bytes(data), round, "overwritten");
            }
        }
    });
}

/// The data of the lower may be in the other node's page cache, and open there, when they change.
#[test]
fn a_first_change_reaches_those_who_have_the_file_open() {
    with_two("a_first_change_reaches_those_who_have_the_file_open", |fabric| {
        let before = fs::metadata(fabric.at(0, "f")).expect("stat").ino();
        let open = File::open(fabric.at(1, "f")).expect("open");
        let mut data = [0; 7];
        open.read_exact_at(&mut data, 0).expect("read");
        assert_eq!(&data, b"lower f");
        let change = OpenOptions::new().write(true).open(fabric.at(0, "f")).expect("open");
        change.write_all_at(b"UPPER", 0).expect("write");
        open.read_exact_at(&mut data, 0).expect("read");
        assert_eq!(&data, b"UPPER f");
        assert_eq!(fs::metadata(fabric.at(1, "f")).expect("stat").ino(), before, "same inode");
        change.set_len(2).expect("truncate");
        assert_eq!(open.read_at(&mut data, 0).expect("read"), 2);
        assert_eq!(text(&fabric.at(1, "f")), "UP");
    });
}

/// A mapping sees what the other node wrote, as soon as the write has returned.
/// A node opens what it has read before without asking: not after a change.
#[test]
fn what_was_read_before_is_opened_as_it_is_now() {
    with_two("what_was_read_before_is_opened_as_it_is_now", |fabric| {
        let paths = [fabric.at(0, "d/x"), fabric.at(1, "d/x")];
        for round in 0..60 {
            let new = format!("round {round}");
            for path in paths.iter().chain(&paths) {
                text(path);
            }
            let writer = &paths[round % 2];
            match round % 3 {
                0 => fs::write(writer, &new).expect("write"),
                1 => {
                    let file = OpenOptions::new().write(true).open(writer).expect("open");
                    file.set_len(0).expect("truncate");
                    file.write_all_at(new.as_bytes(), 0).expect("write");
                }
                _ => {
                    fs::write(writer.with_file_name("new"), &new).expect("write");
                    fs::rename(writer.with_file_name("new"), writer).expect("rename");
                }
            }
            assert_eq!([text(&paths[0]), text(&paths[1])], [new.clone(), new]);
        }
    });
}

/// A node answers for attributes that it was told, but not after it has changed something itself.
#[test]
fn attributes_are_those_after_a_node_s_own_changes() {
    with_two("attributes_are_those_after_a_node_s_own_changes", |fabric| {
        for path in [fabric.at(0, "d/x"), fabric.at(1, "d/x")] {
            let dir = path.parent().expect("d").to_owned();
            let stat = |path: &Path| {
                // Reading makes the kernel ask for the time of the last access.
                text(&fabric.at(1, "d/sub/deep"));
                fs::read_dir(&dir).expect("readdir").for_each(drop);
                fs::metadata(path).expect("stat")
            };
            let (links, subdirs) = (stat(&path).nlink(), stat(&dir).nlink());
            fs::hard_link(&path, dir.join("second")).expect("link");
            assert_eq!(stat(&path).nlink(), links + 1);
            fs::create_dir(dir.join("more")).expect("mkdir");
            // Btrfs does not count them.
            assert_eq!(stat(&dir).nlink(), if subdirs == 1 { 1 } else { subdirs + 1 });
            fs::remove_file(dir.join("second")).expect("unlink");
            assert_eq!(stat(&path).nlink(), links);
            fs::remove_dir(dir.join("more")).expect("rmdir");
            assert_eq!(stat(&dir).nlink(), subdirs);
            fs::write(&path, "longer than before").expect("write");
            assert_eq!((text(&path).len(), stat(&path).len()), (18, 18));
        }
    });
}

/// unlink(2): nobody has the file open, so that its data go, though nodes keep it ready.
#[test]
fn the_data_of_what_was_read_go_with_the_name() {
    with_a_view("the_data_of_what_was_read_go_with_the_name", |fabric| {
        for remover in [0, 1] {
            for replaced in [false, true] {
                fs::write(fabric.at(0, "g"), "data").expect("write");
                assert_eq!([text(&fabric.at(0, "g")), text(&fabric.at(1, "g"))], ["data", "data"]);
                if replaced {
                    fs::write(fabric.at(remover, "h"), "other").expect("write");
                    fs::rename(fabric.at(remover, "h"), fabric.at(remover, "g")).expect("rename");
                } else {
                    fs::remove_file(fabric.at(remover, "g")).expect("unlink");
                }
                fabric.wait_for_objects(usize::from(replaced));
            }
            fs::remove_file(fabric.at(remover, "g")).expect("unlink");
        }
    });
}

#[test]
fn a_mapping_sees_the_other_nodes_writes() {
    with_two("a_mapping_sees_the_other_nodes_writes", |fabric| {
        let (a, b) = (fabric.at(0, "map"), fabric.at(1, "map"));
        let script = format!(
            r#"
import mmap, os
fd = os.open("{}", os.O_RDWR | os.O_CREAT, 0o600)
os.write(fd, b"a" * 8192)
other = os.open("{}", os.O_RDWR)
reader = os.open("{}", os.O_RDONLY)
shared = mmap.mmap(other, 8192)
private = mmap.mmap(reader, 8192, flags=mmap.MAP_SHARED, prot=mmap.PROT_READ)
for n in range(100):
    assert shared[0] == private[0] == (97 if n == 0 else n - 1), (n, shared[0], private[0])
    os.pwrite(fd, bytes([n]), 0)
    assert shared[0] == private[0] == n, (n, shared[0], private[0])
shared[5000:5003] = b"map"
shared.flush()
assert os.pread(fd, 3, 5000) == b"map"
print("ok")
"#,
            a.display(),
            b.display(),
            b.display()
        );
        let path = fabric.at(0, "map.py");
        fs::write(&path, script).expect("write");
        assert_eq!(shell(Path::new("/"), &format!("python3 {}", path.display())), "ok\n");
    });
}

/// Names, attributes and their absence are known on the other node when the call has returned.
#[test]
fn names_and_attributes_show_at_once_on_the_other_node() {
    with_two("names_and_attributes_show_at_once_on_the_other_node", |fabric| {
        for round in 0..amount(25, 100) {
            for (node, other) in [(0, 1), (1, 0)] {
                let name = format!("d/n{round}");
                assert!(fs::metadata(fabric.at(other, &name)).is_err());
                fs::write(fabric.at(node, &name), "x").expect("create");
                assert_eq!(fs::metadata(fabric.at(other, &name)).expect("seen").len(), 1);
                let mode = fs::Permissions::from_mode(0o600);
                fs::set_permissions(fabric.at(node, &name), mode).expect("chmod");
                let seen = fs::metadata(fabric.at(other, &name)).expect("stat").mode();
                assert_eq!(seen & 0o777, 0o600);
                let moved = format!("d/sub/n{round}");
                fs::rename(fabric.at(node, &name), fabric.at(node, &moved)).expect("rename");
                assert!(fs::metadata(fabric.at(other, &name)).is_err());
                assert!(fs::metadata(fabric.at(other, &moved)).is_ok());
                fs::remove_file(fabric.at(other, &moved)).expect("unlink");
                assert!(fs::metadata(fabric.at(node, &moved)).is_err());
            }
        }
    });
}

/// open(2), `O_EXCL`: of all who try, one makes the file.
#[test]
fn an_exclusive_create_succeeds_once() {
    with_two("an_exclusive_create_succeeds_once", |fabric| {
        for round in 0..100 {
            let name = format!("lock{round}");
            let won = thread::scope(|scope| {
                let tries: Vec<_> = (0..4)
                    .map(|n| {
                        let path = fabric.at(n % 2, &name);
                        scope.spawn(move || File::create_new(path).is_ok())
                    })
                    .collect();
                tries
                    .into_iter()
                    .filter(|_| true)
                    .map(|t| usize::from(t.join().expect("join")))
                    .sum::<usize>()
            });
            assert_eq!(won, 1, "round {round}");
        }
    });
}

/// A file that has lost one of its names is the same one for all, however much else is removed.
#[test]
fn a_file_outlasts_its_second_name() {
    with_a_directory("a_file_outlasts_its_second_name", |fabric| {
        fs::write(fabric.at(0, "one"), "old").expect("write");
        let before = fs::metadata(fabric.at(1, "one")).expect("stat").ino();
        fs::hard_link(fabric.at(0, "one"), fabric.at(0, "two")).expect("link");
        fs::remove_file(fabric.at(0, "two")).expect("unlink");
        for folder in 0..300 {
            let folder = fabric.at(0, &format!("folder{folder}"));
            fs::create_dir(&folder).and_then(|()| fs::remove_dir(&folder)).expect("a folder");
        }
        fs::rename(fabric.at(1, "one"), fabric.at(1, "three")).expect("rename");
        assert_eq!(fs::metadata(fabric.at(0, "three")).expect("stat").ino(), before);
        assert_eq!(text(&fabric.at(0, "three")), "old");
    });
}

/// link(2), stat(2): one inode, counted names, one content; also for links that the lower had.
#[test]
fn hard_links_are_one_file() {
    with_two("hard_links_are_one_file", |fabric| {
        let x = fs::metadata(fabric.at(0, "d/x")).expect("stat");
        let y = fs::metadata(fabric.at(1, "d/y")).expect("stat");
        assert_eq!((x.ino(), x.nlink()), (y.ino(), 2));
        fs::write(fabric.at(0, "d/x"), "through x").expect("write");
        assert_eq!(text(&fabric.at(1, "d/y")), "through x");
        fs::hard_link(fabric.at(1, "d/y"), fabric.at(1, "z")).expect("link");
        assert_eq!(fs::metadata(fabric.at(0, "z")).expect("stat").nlink(), 3);
        fs::remove_file(fabric.at(0, "d/x")).expect("unlink");
        fs::remove_file(fabric.at(1, "d/y")).expect("unlink");
        assert_eq!(text(&fabric.at(0, "z")), "through x");
        assert_eq!(fs::metadata(fabric.at(1, "z")).expect("stat").nlink(), 1);
        let twice = fs::hard_link(fabric.at(0, "z"), fabric.at(0, "f")).expect_err("taken");
        assert_eq!(twice.kind(), ErrorKind::AlreadyExists);
    });
}

/// rmdir(2), getcwd(3): a removed working directory is empty and takes no names.
#[test]
fn a_removed_working_directory_takes_nothing() {
    with_two("a_removed_working_directory_takes_nothing", |fabric| {
        let away = fabric.at(1, "gone");
        let script = format!(
            "mkdir gone; cd gone; rmdir {}; ! touch a 2>/dev/null; ! ls x 2>/dev/null; \
             ls -a | wc -l; stat -c %h .; ! cd . 2>/dev/null || true; cd ..; ls f",
            away.display()
        );
        let printed = shell(&fabric.mounts[0], &script);
        assert!(printed.ends_with("f\n"), "{printed}");
    });
}

#[test]
fn special_files_links_and_attributes_work() {
    with_two("special_files_links_and_attributes_work", |fabric| {
        let m2 = fabric.mounts[1].display().to_string();
        // 9P knows neither.
        let knows_holes = fabric.shared != Shared::Server;
        let script = format!(
            r#"
mkfifo p; (echo through > p &); test "$(cat p)" = through
test -p {m2}/p
ln -s ../target s; test "$(readlink {m2}/s)" = ../target
touch -d '2001-02-03 04:05:06 UTC' f; test "$(stat -c %Y {m2}/f)" = 981173106
touch -d '2001-02-03 04:05:06 UTC' new; echo x > new; touch -d '1960-01-01 UTC' new
test "$(stat -c %Y {m2}/new)" = -315619200
chown 12:34 f; test "$(stat -c %u:%g {m2}/f)" = 12:34
mkdir g; chgrp 77 g; chmod g+s g; touch g/in; mkdir g/dir
test "$(stat -c %g {m2}/g/in)" = 77; test "$(stat -c %a {m2}/g/dir)" = 2755
truncate -s 1M sparse; test "$(stat -c %s {m2}/sparse)" = 1048576; test "$(stat -c %b sparse)" = 0
if {knows_holes}; then fallocate -l 64K pre; test "$(stat -c %s {m2}/pre)" = 65536; fi
python3 -c 'import os
os.setxattr("f", "user.k", b"v"); assert os.getxattr("{m2}/f", "user.k") == b"v"
assert os.listxattr("{m2}/f") == ["user.k"]; os.removexattr("{m2}/f", "user.k"); assert os.listxattr("f") == []
fd = os.open("hole", os.O_RDWR | os.O_CREAT); os.pwrite(fd, b"x", 1 << 20)
holes = (os.lseek(fd, 0, os.SEEK_DATA) > 0, os.lseek(fd, 0, os.SEEK_HOLE) == 0)
assert holes == (("{knows_holes}" == "true",) * 2)
os.symlink("x", b"\xff\xfe"); assert b"\xff\xfe" in os.listdir(b"{m2}")
assert os.statvfs("{m2}").f_bavail > 0
try: os.rename("d", "d/sub/d"); assert False
except OSError as e: assert e.errno == 22
try: os.rmdir("d"); assert False
except OSError as e: assert e.errno == 39
try: os.open("n" * 256, os.O_CREAT); assert False
except OSError as e: assert e.errno == 36
'
mkdir -p tree/a/b; cp -a d tree/a/b; rm -r {m2}/tree; test ! -e tree
"#
        );
        shell(&fabric.mounts[0], &script);
    });
}

/// readdir(3): what a listing shows that begins after a change returned, on whichever node either was, and whatever
/// became of the directory's time of change.
#[test]
fn a_listing_shows_each_change_before_it() {
    with_two("a_listing_shows_each_change_before_it", |fabric| {
        let names = |node: usize, dir: &str| {
            let entries = fs::read_dir(fabric.at(node, dir)).expect("list");
            let mut names: Vec<_> = entries
                .map(|entry| entry.expect("an entry").file_name().into_string().expect("a name"))
                .collect();
            names.sort();
            names
        };
        let date = |node: usize| File::open(fabric.at(node, "d")).expect("open the directory");
        let old = fs::metadata(fabric.at(0, "d")).expect("stat").modified().expect("a time");
        let mut expected = names(0, "d");
        for round in 0..40_usize {
            let (node, dated_by) = (round % 2, round / 2 % 2);
            let new = format!("n{round:02}");
            fs::write(fabric.at(node, "d").join(&new), "").expect("create");
            expected.insert(expected.partition_point(|name| *name < new), new.clone());
            if round % 3 == 0 {
                assert_eq!([names(0, "d"), names(1, "d")], [expected.clone(), expected.clone()]);
            }
            date(dated_by).set_modified(old).expect("the old time");
            assert_eq!([names(0, "d"), names(1, "d")], [expected.clone(), expected.clone()]);
            if round % 4 == 0 {
                fs::remove_file(fabric.at(1 - node, "d").join(&new)).expect("unlink");
                expected.retain(|name| *name != new);
                date(dated_by).set_modified(old).expect("the old time");
                assert_eq!([names(0, "d"), names(1, "d")], [expected.clone(), expected.clone()]);
            }
        }
    });
}

/// readdir(3): `..` is the directory above, also after a move by another node.
#[test]
fn a_moved_directory_lists_its_new_parent() {
    with_two("a_moved_directory_lists_its_new_parent", |fabric| {
        let above = |node: usize, dir: &str| -> u64 {
            let script = "ls -ia | awk '$2 == \"..\" { print $1 }'";
            shell(&fabric.at(node, dir), script).trim().parse().expect("a number")
        };
        let d = fs::metadata(fabric.at(0, "d")).expect("stat").ino();
        assert_eq!([above(0, "d/sub"), above(1, "d/sub")], [d, d]);
        fs::create_dir(fabric.at(0, "e")).expect("mkdir");
        let e = fs::metadata(fabric.at(0, "e")).expect("stat").ino();
        fs::rename(fabric.at(0, "d/sub"), fabric.at(0, "e/sub")).expect("rename");
        assert_eq!([above(0, "e/sub"), above(1, "e/sub")], [e, e]);
    });
}

/// A node answers for what it makes below a new directory, until another looks there: that one finds all of it, as the maker does.
#[test]
fn a_new_directory_shows_whole_to_whoever_looks() {
    const MAKE: &str = "
mkdir -p a/b; echo one > a/f; ln -s f a/l; ln a/f a/g; mkdir a/gone; rmdir a/gone
touch -d '2001-02-03 04:05:06 UTC' a/b; chmod 2750 a/b; mv a/g a/b/h; echo two >> a/f; mkfifo p
touch empty old; mv empty old; printf 12345 > large; truncate -s 1M large; chown 12:34 large
! mkdir a 2> /dev/null; ! rmdir a 2> /dev/null; test ! -e a/g; test $(stat -c %s a/f) = 8";
    const SHOW: &str = "find . -printf '%p %y %m %s %n %U:%G %l %i %T@\\n' | sort; cat a/f a/b/h";
    with_two("a_new_directory_shows_whole_to_whoever_looks", |fabric| {
        for round in 0..amount(4, 10) {
            let dir = format!("new{round}");
            fs::create_dir(fabric.at(1, &dir)).expect("mkdir");
            shell(&fabric.at(1, &dir), MAKE);
            if round % 2 == 0 {
                assert_eq!(shell(&fabric.at(1, &dir), SHOW).lines().count(), 13);
            }
            let seen = shell(&fabric.at(0, &dir), SHOW);
            assert_eq!(seen, shell(&fabric.at(1, &dir), SHOW));
            fs::write(fabric.at(0, &dir).join("a/b/late"), "late").expect("create");
            assert_eq!(text(&fabric.at(1, &dir).join("a/b/late")), "late");
            fs::remove_dir_all(fabric.at(round % 2, &dir)).expect("remove");
            assert!(fs::metadata(fabric.at(1 - round % 2, &dir)).is_err());
        }
        fabric.wait_for_objects(0);
    });
}

/// What is made and looked at by several at once is seen when the making call has returned.
#[test]
fn a_new_directory_is_shared_while_it_is_filled() {
    with_two("a_new_directory_is_shared_while_it_is_filled", |fabric| {
        for round in (0..30).step_by(amount(4, 1)) {
            let dir = format!("new{round}");
            fs::create_dir(fabric.at(1, &dir)).expect("mkdir");
            thread::scope(|scope| {
                for worker in 0..3 {
                    let dir = &dir;
                    scope.spawn(move || {
                        for n in 0..20 {
                            let name = format!("{dir}/{worker}-{n}");
                            fs::write(fabric.at(1, &name), &name).expect("create");
                            if worker == 0 && n >= round / 2 {
                                assert_eq!(text(&fabric.at(0, &name)), name);
                            }
                        }
                    });
                }
            });
            for node in 0..2 {
                assert_eq!(fs::read_dir(fabric.at(node, &dir)).expect("list").count(), 60);
            }
        }
    });
}

/// unlink(2): also of a file that the authority never heard of.
#[test]
fn an_unlinked_file_of_a_new_directory_lives_while_it_is_open() {
    with_two("an_unlinked_file_of_a_new_directory_lives_while_it_is_open", |fabric| {
        fs::create_dir(fabric.at(1, "new")).expect("mkdir");
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create_new(true);
        let file = options.open(fabric.at(1, "new/f")).expect("create");
        fs::remove_file(fabric.at(1, "new/f")).expect("unlink");
        assert_eq!(file.metadata().expect("fstat").nlink(), 0);
        file.write_all_at(b"still here", 0).expect("write");
        assert_eq!(fs::read_dir(fabric.at(0, "new")).expect("list").count(), 0);
        let mut data = [0; 10];
        file.read_exact_at(&mut data, 0).expect("read");
        assert_eq!(&data, b"still here");
        drop(file);
        fabric.wait_for_objects(0);
    });
}

#[test]
fn a_large_directory_is_listed_whole_and_removed_while_listed() {
    with_two("a_large_directory_is_listed_whole_and_removed_while_listed", |fabric| {
        // Fewer names are longer: a listing still has several parts.
        let (count, digits) = amount(("500", 200), ("3000", 1));
        let script = format!(
            "mkdir big; cd big; seq -f %0{digits}g {count} | xargs touch; ls | wc -l; rm -r ../big; ls .."
        );
        let printed = shell(&fabric.mounts[1], &script);
        assert_eq!(printed.split_whitespace().collect::<Vec<_>>(), [count, "d", "f", "l"]);
        assert_eq!(fs::read_dir(&fabric.mounts[0]).expect("list").count(), 3);
    });
}

/// Never a hang: without the authority a request fails.
#[test]
fn without_the_authority_requests_fail_soon() {
    with_two("without_the_authority_requests_fail_soon", |fabric| {
        let open = File::open(fabric.at(1, "f")).expect("open");
        fabric.nodes.leave(dunix_ids::NodeId(1));
        let asked = Instant::now();
        let error = fs::metadata(fabric.at(1, "d/sub/deep")).expect_err("no authority");
        assert_eq!(error.raw_os_error(), Some(5), "EIO");
        let mut data = [0; 4];
        assert_eq!(open.read_at(&mut data, 0).expect_err("no data").raw_os_error(), Some(5));
        assert!(asked.elapsed() < Duration::from_secs(5));
    });
}

/// What a node that is gone had open is closed: its unlinked files go.
#[test]
fn a_node_that_is_gone_keeps_nothing_open() {
    with_a_view("a_node_that_is_gone_keeps_nothing_open", |fabric| {
        let mut file = File::create(fabric.at(1, "t")).expect("create");
        file.write_all(&[1; 1 << 16]).expect("write");
        fs::remove_file(fabric.at(0, "t")).expect("unlink");
        let objects = fabric.lower.with_file_name("upper").join("objects");
        let count = || shell(&objects, "find . -type f | wc -l").trim().to_string();
        assert_eq!(count(), "1");
        fabric.nodes.leave(dunix_ids::NodeId(2));
        let deadline = Instant::now() + Duration::from_secs(10);
        while count() != "0" {
            assert!(Instant::now() < deadline, "the object is still there");
            thread::yield_now();
        }
        drop(file);
    });
}

/// A node that lost the authority for a while sees what changed meanwhile, and its open files again.
#[test]
fn a_node_that_was_cut_off_shows_nothing_old() {
    with_two("a_node_that_was_cut_off_shows_nothing_old", |fabric| {
        let open = File::open(fabric.at(1, "f")).expect("open");
        assert_eq!(text(&fabric.at(1, "f")), "lower f");
        assert!(fs::metadata(fabric.at(1, "d/n")).is_err());
        let node = dunix_ids::NodeId(2);
        let cut = fabric.nodes.leave(node).expect("it was there");
        fs::write(fabric.at(0, "f"), "while away").expect("write");
        fs::write(fabric.at(0, "d/n"), "n").expect("write");
        fabric.nodes.join(node, cut);
        let mut data = [0; 10];
        assert_eq!(open.read_at(&mut data, 0).expect("it is open again"), 10);
        assert_eq!(&data, b"while away");
        assert_eq!(text(&fabric.at(1, "f")), "while away");
        assert_eq!(text(&fabric.at(1, "d/n")), "n");
        fs::remove_file(fabric.at(0, "f")).expect("unlink");
        assert_eq!(open.read_at(&mut data, 0).expect("it is still open"), 10);
    });
}

/// Also before the host's word of it has come.
#[test]
fn what_vanishes_below_leaves_no_ghost() {
    with_a_view("what_vanishes_below_leaves_no_ghost", |fabric| {
        let _still = fabric.hold_still();
        assert_eq!(fs::read_dir(fabric.at(0, "d")).expect("list").count(), 3);
        fs::remove_file(fabric.lower.join("d/sub/deep")).expect("unlink");
        fs::remove_dir(fabric.lower.join("d/sub")).expect("rmdir");
        assert!(fs::metadata(fabric.at(1, "d/sub")).is_err());
        assert_eq!(fs::read_dir(fabric.at(0, "d")).expect("list").count(), 2);
        fs::write(fabric.at(0, "d/sub"), "a file now").expect("create");
        fs::remove_dir_all(fabric.at(1, "d")).expect("remove");
    });
}

/// What is mounted on a name stays there when names are recalled.
#[test]
fn mounts_on_the_tree_stay_when_names_are_recalled() {
    with_two("mounts_on_the_tree_stay_when_names_are_recalled", |fabric| {
        let on = fabric.at(1, "d/sub");
        shell(Path::new("/"), &format!("mount -t tmpfs none {}; touch {0}/here", on.display()));
        for round in 0..20 {
            assert!(fs::metadata(fabric.at(1, "d/absent")).is_err());
            fs::write(fabric.at(0, &format!("d/n{round}")), "x").expect("write");
            assert!(fs::metadata(fabric.at(1, &format!("d/n{round}"))).is_ok());
            assert!(fs::metadata(on.join("here")).is_ok(), "round {round}");
        }
        shell(Path::new("/"), &format!("umount {}", on.display()));
    });
}

/// Nodes that change one directory at the same time do not wait for each other's recalls.
#[test]
fn two_nodes_change_one_directory_without_waiting() {
    with_two("two_nodes_change_one_directory_without_waiting", |fabric| {
        // A server is asked some thirty times for each round.
        let rounds = if fabric.shared == Shared::Server { 40 } else { 200 };
        thread::scope(|scope| {
            for worker in 0..4 {
                scope.spawn(move || {
                    for round in 0..rounds {
                        let started = Instant::now();
                        let path = fabric.at(worker % 2, &format!("d/w{worker}-{round}"));
                        fs::write(&path, "x").expect("create");
                        let peer = fabric.at((worker + 1) % 2, &format!("d/w{worker}-{round}"));
                        assert!(fs::metadata(peer).is_ok());
                        fs::remove_file(&path).expect("unlink");
                        let took = started.elapsed();
                        assert!(took < dunix_files::RECALL_DEADLINE / 2, "{took:?}");
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(fabric.at(0, "d")).expect("list").count(), 3);
    });
}

/// What nodes do is done to the directory, and nothing outside of it can be reached.
#[test]
fn a_directory_is_changed_itself_and_is_all_that_shows() {
    with_a_directory("a_directory_is_changed_itself_and_is_all_that_shows", |fabric| {
        fs::write(fabric.at(1, "d/new"), "new").expect("create");
        fs::rename(fabric.at(0, "d"), fabric.at(0, "e")).expect("rename");
        fs::write(fabric.at(1, "e/x"), "changed").expect("write");
        assert_eq!(text(&fabric.lower.join("e/new")), "new");
        assert_eq!(text(&fabric.lower.join("e/y")), "changed");
        let secret = fabric.lower.with_file_name("secret");
        fs::write(&secret, "secret").expect("write");
        // Nor by a link that somebody on the host puts in the place of a directory.
        assert_eq!(text(&fabric.at(1, "e/sub/deep")), "deep");
        // By its name the caller's kernel would find the link, and follow it among the caller's own files.
        let held = File::open(fabric.at(1, "e/sub")).expect("open");
        let below = |name| format!("/proc/self/fd/{}/{name}", held.as_raw_fd());
        fs::rename(fabric.lower.join("e/sub"), fabric.lower.join("old")).expect("rename");
        symlink("../..", fabric.lower.join("e/sub")).expect("symlink");
        assert!(fs::metadata(below("secret")).is_err());
        assert!(fs::write(below("made"), "").is_err());
        assert!(!fabric.lower.with_file_name("made").exists());
    });
}

/// Nobody on the host gets rights by what nodes make.
#[test]
fn a_directory_gets_no_set_id_programs_and_devices() {
    with_a_directory("a_directory_gets_no_set_id_programs_and_devices", |fabric| {
        let script = "cp /bin/true t; chmod 6755 t; stat -c %a t; chmod 3777 d; stat -c %a d; stat -c %a f
            mknod n c 1 3 2>/dev/null || echo no device
            setfattr -n security.capability -v 0x0100000200040000000000000000000000000000 t 2>/dev/null || echo no capability";
        let printed = shell(&fabric.mounts[1], script);
        assert_eq!(printed, "755\n3777\n755\nno device\nno capability\n");
        let mode = fs::metadata(fabric.lower.join("t")).expect("stat").mode();
        assert_eq!(mode & 0o7777, 0o755);
    });
}

/// A removed file's room is free at once, though it was read on both nodes; one that is open keeps it.
#[test]
fn removed_files_of_a_directory_are_no_more() {
    with_a_directory("removed_files_of_a_directory_are_no_more", |fabric| {
        let held = || {
            let descriptors = fs::read_dir("/proc/self/fd").expect("list").flatten();
            let links = descriptors.filter_map(|fd| fs::read_link(fd.path()).ok());
            let removed = |link: &std::path::PathBuf| {
                link.starts_with(&fabric.lower) && link.to_string_lossy().ends_with(" (deleted)")
            };
            links.filter(removed).count()
        };
        for (reader, remover) in [(0, 1), (1, 0), (1, 1)] {
            fs::write(fabric.at(0, "g"), "data").expect("write");
            assert_eq!(text(&fabric.at(reader, "g")), "data");
            let open = File::open(fabric.at(reader, "g")).expect("open");
            fs::remove_file(fabric.at(remover, "g")).expect("unlink");
            assert_eq!(open.metadata().expect("fstat").nlink(), 0);
            assert_eq!(held(), 1, "it is open");
            drop(open);
            let deadline = Instant::now() + Duration::from_secs(20);
            while held() > 0 {
                assert!(Instant::now() < deadline, "it stays ({reader}, {remover})");
                // Nodes let go of it on their own: nobody is told of that.
                thread::sleep(Duration::from_millis(1));
            }
        }
    });
}
