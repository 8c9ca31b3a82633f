//! Volumes of several machines: whose node ends, and which outlive it.

use crate::rig::{Keys, Link, Machine, disk};
use crate::{UP, start, start_with_fault, up};
use dunix_scenarios::volume_bytes_received;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::Signal;
use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Stdio},
    time::Instant,
};

/// A volume's node ends: calls on its files fail at once, all else goes on.
#[test]
fn a_volume_fails_without_its_node() {
    let link = Link::new(2);
    let keys = Keys::new("volumes", 2);
    let shared = keys.directory.join("shared");
    std::fs::create_dir(&shared).expect("made");
    std::fs::write(shared.join("f"), "of n2\n").expect("written");
    let mut machines = [1, 2].map(|node| start(&link, &keys, node));
    machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
    let [one, two] = machines;
    let path = shared.to_str().expect("plain");
    two.dunix(&["volume", "create", "data", "--path", path]);
    one.dunix(&["run", "--", "mkdir", "/data"]);
    one.dunix(&["volume", "mount", "data", "/data"]);
    assert_eq!(one.dunix(&["run", "--node", "n1", "--", "cat", "/data/f"]), "of n2\n");
    two.end();
    let begun = Instant::now();
    let script = "cat /data/f 2>&1; (echo x > /data/g) 2>&1; ls /data 2>&1; echo goes on";
    let said = one.dunix(&["run", "--", "sh", "-c", script]);
    assert_eq!(said.matches("Input/output error").count(), 3, "{said}");
    assert!(said.ends_with("goes on\n") && begun.elapsed().as_secs() < 10, "{said}");
    let listed = one.dunix(&["volume", "ls"]);
    assert!(listed.contains("absent"), "{listed}");
    one.dunix(&["volume", "umount", "data"]);
    one.dunix(&["volume", "rm", "data"]);
    one.end();
}

/// Makes a directory that a machine is to share.
fn to_share(keys: &Keys, name: &str) -> String {
    let path = keys.directory.join(name);
    std::fs::create_dir(&path).expect("made");
    std::fs::write(path.join("f"), format!("of {name}\n")).expect("written");
    path.to_str().expect("plain").to_owned()
}

/// Whether `dunix volume ls` says that a volume's node is away, or does not share it.
fn is_absent(volume: &str) -> impl Fn(&str) -> bool {
    move |list| {
        let mut rows = list.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
        rows.any(|row| row[0] == volume && row[2] == "absent")
    }
}

/// What a script prints on both nodes.
fn on_both(machine: &Machine, script: &str) -> String {
    let [one, two] =
        ["n1", "n2"].map(|node| machine.dunix(&["run", "--node", node, "--", "sh", "-c", script]));
    assert_eq!(one, two);
    one
}

/// A program that runs until its input ends.
struct Job(Child, BufReader<ChildStdout>);

impl Job {
    /// A shell that stays on its node.
    fn on(machine: &Machine, node: &str) -> Job {
        let shell = "DUNIX_PLACE=local exec bash 2>&1";
        Job::of(machine.command(&["run", "--node", node, "--", "sh", "-c", shell]))
    }

    fn of(mut command: std::process::Command) -> Job {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("runs");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        Job(child, output)
    }

    /// Returns the lines that it prints, with blanks between them.
    fn does(&mut self, script: &str) -> String {
        writeln!(self.0.stdin.as_mut().expect("piped"), "{script}; echo END").expect("written");
        let lines = (&mut self.1).lines().map(|line| line.expect("read"));
        lines.take_while(|line| line != "END").collect::<Vec<_>>().join(" ")
    }
}

impl Drop for Job {
    /// The end of its input ends it.
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

/// Volumes outlive the fabric and each life of their nodes, with the numbers of their files.
#[test]
fn volumes_come_back_with_their_machines() {
    let link = Link::new(2);
    let keys = Keys::new("lasting", 2);
    let [near, far] = ["near", "far"].map(|name| to_share(&keys, name));
    let both = || {
        let mut machines = [1, 2].map(|node| start(&link, &keys, node));
        machines.iter_mut().for_each(|machine| machine.wait_until_says(UP));
        machines
    };
    let [one, two] = both();
    one.dunix(&["volume", "create", "near", "--path", &near]);
    two.dunix(&["volume", "create", "far", "--path", &far]);
    two.dunix(&["volume", "create", "memory", "--size", "1M"]);
    for name in ["near", "far", "memory"] {
        let path = format!("/{name}");
        one.dunix(&["run", "--", "mkdir", &path]);
        one.dunix(&["volume", "mount", name, &path]);
    }
    // Its mount point does not outlive the fabric.
    one.dunix(&["volume", "create", "scratch", "--size", "1M", "--mount=/tmp/lasting/scratch"]);
    one.dunix(&["run", "--", "sh", "-c", "echo of the fabric | tee /near/g > /far/g"]);
    let look = "cd / && stat -c '%d %u' tmp/lasting tmp/lasting/scratch \
        && stat -c '%d %i %n' near far memory near/* far/* && cat near/* far/* && ls -A memory";
    let before = on_both(&one, look);
    assert!(before.ends_with("of near\nof the fabric\nof far\nof the fabric\n"), "{before}");
    one.dunix(&["run", "--", "touch", "/memory/lost"]);

    // Both are killed, and come at the same time.
    drop((one, two));
    let [one, two] = both();
    assert_eq!(on_both(&one, look), before, "{}", one.dunix(&["volume", "ls"]));

    // The first one comes alone. What the second one has fails at once.
    drop((one, two));
    let one = up(&link, &keys, 1);
    assert!(is_absent("far")(&one.dunix(&["volume", "ls"])));
    let begun = Instant::now();
    let script = "cat /near/f /far/f 2>&1; ls /memory 2>&1; echo goes on";
    let said = one.dunix(&["run", "--", "sh", "-c", script]);
    assert_eq!(said.matches("Input/output error").count(), 2, "{said}");
    assert!(said.starts_with("of near\n") && begun.elapsed().as_secs() < 10, "{said}");
    let two = up(&link, &keys, 2);
    assert_eq!(on_both(&one, look), before);

    // The second one is killed while somebody on the first works in its directory.
    let mut job = Job::on(&one, "n1");
    assert_eq!(job.does("cd /far; exec 3<f 4>.replaced"), "");
    drop(two);
    one.wait_until_prints(&["volume", "ls"], is_absent("far"));
    std::fs::write(format!("{far}/.new"), "another\n").expect("written");
    std::fs::rename(format!("{far}/.new"), format!("{far}/.replaced")).expect("renamed");
    let two = up(&link, &keys, 2);
    assert_eq!(on_both(&one, look), before);
    assert!(job.does("(echo lost >&4)").ends_with("Stale file handle"));
    assert_eq!(job.does("cat - .replaced <&3"), "of far another");
    drop(job);

    // The first one is killed, and the second goes on: in its new life, and with later tables.
    drop(one);
    let one = up(&link, &keys, 1);
    assert_eq!(on_both(&one, look), before, "{}", one.dunix(&["volume", "ls"]));
    one.dunix(&["volume", "umount", "near"]);
    assert_eq!(on_both(&one, "ls /near"), "");
    two.end();
    one.end();
}

/// What was changed in a copy-on-write volume outlives its node and the fabric, but not the volume.
#[test]
fn a_view_keeps_its_changes() {
    let link = Link::new(2);
    let keys = Keys::new("views", 2);
    let path = to_share(&keys, "src");
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    for name in ["src", "unused"] {
        two.dunix(&["volume", "create", name, "--cow", "--path", &path]);
    }
    one.dunix(&["run", "--", "mkdir", "/view"]);
    one.dunix(&["volume", "mount", "src", "/view"]);
    on_both(&one, "cd /view && echo more >> f && mkdir -p tmp && echo new > tmp/g");
    let look = "cd /view && stat -c '%d %i %n' . f tmp/g && cat f tmp/g";
    let before = on_both(&one, look);
    assert!(before.ends_with("of src\nmore\nmore\nnew\n"), "{before}");
    drop((one, two));
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    assert_eq!(on_both(&one, look), before);

    // One is removed while its machine is away.
    let kept = disk(&link.spaces[1]).join("lib/dunix/views.files/views.n2");
    drop(two);
    one.wait_until_prints(&["volume", "ls"], is_absent("src"));
    one.dunix(&["volume", "rm", "unused"]);
    assert!(kept.join("2-unused").exists());
    let two = up(&link, &keys, 2);
    assert!(!kept.join("2-unused").exists());
    assert_eq!(std::fs::read_dir(&kept).expect("listed").count(), 2, "it is put aside");
    assert_eq!(on_both(&one, look), before);
    let checked = two.dunix(&["volume", "fsck", "--data"]);
    assert!(checked.contains("1-src: 2 files"), "{checked}");

    one.dunix(&["volume", "umount", "src"]);
    one.dunix(&["volume", "rm", "src"]);
    assert!(!kept.join("1-src").exists());
    assert_eq!(std::fs::read_to_string(format!("{path}/f")).expect("read"), "of src\n");
    two.end();
    one.end();
}

/// A lost table comes back from who has waited for the founder. If nobody has, what was changed in a view is put aside.
#[test]
fn a_lost_table_costs_no_changes() {
    let link = Link::new(2);
    let keys = Keys::new("tables", 2);
    let path = to_share(&keys, "src");
    let table = disk(&link.spaces[0]).join("lib/dunix/tables.files/tree/volumes");
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let create = ["volume", "create", "src", "--cow", "--path", &path];
    two.dunix(&create);
    one.dunix(&["run", "--", "mkdir", "/view"]);
    let show = |one: &Machine| {
        one.dunix(&["volume", "mount", "src", "/view"]);
        on_both(one, "cat /view/f")
    };
    show(&one);
    on_both(&one, "echo changed > /view/f");
    one.dunix(&["volume", "umount", "src"]);
    one.end();
    std::fs::remove_file(&table).expect("removed");
    let one = up(&link, &keys, 1);
    assert!(table.exists());
    assert_eq!(show(&one), "changed\n");

    drop((one, two));
    std::fs::remove_file(&table).expect("removed");
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    two.dunix(&create);
    assert_eq!(show(&one), "of src\n");
    one.dunix(&["volume", "umount", "src"]);
    one.dunix(&["volume", "rm", "src"]);
    let kept = disk(&link.spaces[1]).join("lib/dunix/tables.files/views.n2");
    let found = std::process::Command::new("grep").args(["-rqx", "changed"]).arg(kept).status();
    assert!(found.expect("grep runs").success(), "the changes are deleted");
    two.end();
    one.end();
}

/// A file system in memory, until this is dropped.
struct Ramfs<'a>(&'a str);

impl Ramfs<'_> {
    fn on(path: &str) -> Ramfs<'_> {
        mount("files", path, "ramfs", MountFlags::empty(), None).expect("mounted");
        Ramfs(path)
    }
}

impl Drop for Ramfs<'_> {
    fn drop(&mut self) {
        let _ = unmount(self.0, UnmountFlags::DETACH);
    }
}

/// Two machines have one directory, as on a file system that they share: when the node goes that serves it, the other one does.
#[test]
fn a_shared_directory_outlives_its_node() {
    let link = Link::new(3);
    let keys = Keys::new("failover", 3);
    let path = to_share(&keys, "data");
    // Like most that machines share, it has no idmapped mounts.
    let _mounted = Ramfs::on(&path);
    std::fs::write(format!("{path}/f"), "of both\n").expect("written");
    let [one, two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    let create = ["volume", "create", "data", "--shared", "--path", &path];
    two.dunix(&create);
    one.dunix(&create);
    one.dunix(&["run", "--", "mkdir", "/data"]);
    one.dunix(&["volume", "mount", "data", "/data"]);
    let look = "stat -c '%d %i %n' /data /data/f; cat /data/f";
    let before = on_both(&one, look);
    let serves = |node: &'static str| {
        move |list: &str| {
            let mut rows = list.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
            rows.any(|row| row[0] == "data" && row[1] == node && row[2] == "up")
        }
    };
    assert!(serves("n2")(&one.dunix(&["volume", "ls"])));

    // Who works there when the node is killed goes on: at its successor, and elsewhere.
    let (mut near, mut far) = (Job::on(&one, "n1"), Job::on(&one, "n3"));
    let begin = "mkdir /data/a; cd /data/a; exec 3>>new; flock 3; echo 1 >&3; mv new log";
    assert_eq!(far.does(begin), "");
    assert_eq!(near.does("cd /data/a; mv ../a ../b; exec 3<log; cat <&3"), "1");
    drop(two);
    one.wait_until_prints(&["volume", "ls"], serves("n1"));
    assert_eq!(far.does("echo 2 >&3; cat log"), "1 2");
    assert_eq!(near.does("cat <&3; flock -n 3 || echo locked; echo 3 >> log"), "2 locked");
    assert_eq!(far.does("echo 4 >&3; sync log; cat log"), "1 2 3 4");
    assert_eq!(near.does("cat <&3"), "3 4");
    drop((near, far));
    assert_eq!(one.dunix(&["run", "--", "sh", "-c", look]), before);
    one.dunix(&["run", "--", "sh", "-c", "echo goes on > /data/g"]);

    // It comes back, and can serve it again.
    let two = up(&link, &keys, 2);
    assert!(on_both(&one, &format!("{look} /data/g")).ends_with("goes on\n"));
    one.dunix(&["volume", "move", "data", "--node", "n2"]);
    assert!(serves("n2")(&one.dunix(&["volume", "ls"])));
    assert!(on_both(&one, &format!("{look} /data/g")).ends_with("goes on\n"));

    // A node that is drained hands it over, and so does one that is ended.
    let mut far = Job::on(&one, "n3");
    assert_eq!(far.does("cd /data; exec 3>>g 4>gone; rm gone"), "");
    let refused = one.command(&["drain", "--json", "n2"]).output().expect("nsenter runs");
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stdout).contains(r#""refused":"volume data stays"#));
    assert_eq!(far.does("exec 4>&-"), "");
    assert!(one.dunix(&["drain", "n2"]).contains("n1 serves volume data now"));
    one.dunix(&["volume", "move", "data", "--node", "n2"]);
    two.end();
    assert!(serves("n1")(&one.dunix(&["volume", "ls"])));
    assert_eq!(far.does("echo and on >&3; cat g"), "goes on and on");
    drop(far);
    three.end();
    one.end();
}

/// The authority falls silent. An append that is on its way there is made by the successor, and not again when the silence ends.
fn outlive_silence(fabric: &str, begin: fn(&Link, &Machine), end: fn(&Link, &Machine)) {
    let link = Link::new(3);
    let keys = Keys::new(fabric, 3);
    let path = to_share(&keys, "data");
    let [one, mut two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    for machine in [&two, &one] {
        machine.dunix(&["volume", "create", "data", "--shared", "--path", &path]);
    }
    one.dunix(&["run", "--", "mkdir", "/data"]);
    one.dunix(&["volume", "mount", "data", "/data"]);
    let (mut near, mut far) = (Job::on(&one, "n1"), Job::on(&one, "n3"));
    assert_eq!(near.does("cd /data; : >log; exec 3<log"), "");
    assert_eq!(far.does("cd /data; exec 3>>log; flock 3; echo 1 >&3; sync log"), "");
    assert_eq!(near.does("cat <&3"), "1");

    begin(&link, &two);
    let written = far.does("echo 2 >&3; cat log");
    let read = near.does("cat <&3; flock -n 3 || echo locked; echo 3 >>log; sync log");
    end(&link, &two);
    assert_eq!([written, read], ["1 2", "2 locked"]);
    two.wait_until_says(UP);
    assert_eq!(on_both(&one, "cat /data/log"), "1\n2\n3\n");
    drop((near, far));
    [three, two, one].into_iter().for_each(Machine::end);
}

#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn a_shared_directory_outlives_a_node_that_hangs() {
    outlive_silence(
        "hung-volume",
        |_, two| two.signal_daemon(Signal::STOP),
        |_, two| two.signal_daemon(Signal::CONT),
    );
}

#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn a_shared_directory_outlives_a_node_that_is_cut_off() {
    outlive_silence("cut-volume", |link, _| link.cut(1), |link, _| link.mend(1));
}

/// A node whose machine has the directory does not get a large file's bytes from the authority, and sees each change all the same.
#[test]
fn who_has_a_shared_directory_reads_there() {
    let link = Link::new(2);
    let keys = Keys::new("straight", 2);
    let path = to_share(&keys, "data");
    let data: Vec<u8> = (0..1_000_001_u32).flat_map(u32::to_le_bytes).collect();
    for name in ["before", "after"] {
        std::fs::write(format!("{path}/{name}"), &data).expect("written");
    }
    std::fs::write(format!("{path}/small"), &data[..500_000]).expect("written");
    let [one, two] = [1, 2].map(|node| up(&link, &keys, node));
    let create = ["volume", "create", "data", "--shared", "--path", &path];
    two.dunix(&create);
    one.dunix(&["run", "--", "mkdir", "/data"]);
    one.dunix(&["volume", "mount", "data", "/data"]);
    let received = || volume_bytes_received(&one.dunix(&["metrics", "--node", "n1"]));
    let (mut reader, mut writer) = (Job::on(&one, "n1"), Job::on(&one, "n2"));
    let sum = reader.does("cd /data; cksum < before");
    let asked = received();
    assert!(asked >= data.len(), "{asked}");
    one.dunix(&create);
    assert_eq!(reader.does("cksum < after"), sum);
    let straight = received() - asked;
    assert!(straight < data.len() / 10, "{straight}");
    assert_eq!(reader.does("cat small >/dev/null"), "");
    assert!(received() >= asked + straight + 500_000, "a small file is not worth opening");

    assert_eq!(reader.does("exec 3<before"), "");
    for change in [
        "seq 99999 1<>after",
        "truncate -s 2000001 after",
        "seq 99999 >>after",
        "seq 200000 >new; mv new after",
        "exec 3<>after; echo open >&3",
    ] {
        let wanted = writer.does(&format!("cd /data; {change}; cksum < after"));
        assert_eq!(reader.does("cksum < after"), wanted, "{change}");
    }
    let wanted = writer.does("echo more >>before; cksum < before; mv after before");
    assert_eq!(reader.does("cksum <&3"), wanted, "it has no name");
    drop((reader, writer));
    two.end();
    one.end();
}

/// The authority is killed in the midst of a call of a program that never pauses. All that has succeeded is there, once and in its order.
#[test]
fn a_program_works_through_the_death_of_its_volumes_node() {
    let link = Link::new(3);
    let keys = Keys::new("books", 3);
    let path = to_share(&keys, "data");
    let [one, mut two, three] = [1, 2, 3].map(|node| up(&link, &keys, node));
    for machine in [&one, &two] {
        machine.dunix(&["volume", "create", "data", "--shared", "--path", &path]);
    }
    one.dunix(&["run", "--", "mkdir", "/data"]);
    one.dunix(&["volume", "mount", "data", "/data"]);
    for (point, machine, failures_max) in [
        ("fsync.asked", &one, 0),
        ("create.asked", &three, 0),
        ("rename.asked", &three, 1),
        ("write.asked", &one, 1),
        ("write.told", &three, 2),
    ] {
        two.end();
        two = start_with_fault(&link, &keys, 2, point);
        two.wait_until_says(UP);
        one.dunix(&["volume", "move", "data", "--node", "n2"]);
        let mut command = machine.command(&["run", "--local", "--", "/usr/bin/python3", "-Bc"]);
        command.arg(include_str!("books.py")).arg(format!("/data/{point}"));
        let mut job = Job::of(command);
        job.1.read_line(&mut String::new()).expect("it begins");
        assert!(two.has_crashed(), "it does not get to {point}");
        assert!(job.0.wait().expect("wait").success(), "{point}");
        let failed = std::io::read_to_string(&mut job.1).expect("read");
        assert!(failed.lines().count() <= failures_max, "{point}: {failed}");
        two.wait_until_says(UP);
    }
    for machine in [two, three, one] {
        machine.end();
    }
}

/// A machine shares what its root has said, as long as it is there and the fabric has a volume for it.
#[test]
fn a_machine_shares_what_its_root_has_said() {
    let link = Link::new(2);
    let keys = Keys::new("shares", 2);
    let path = to_share(&keys, "data");
    let one = up(&link, &keys, 1);
    let two = up(&link, &keys, 2);
    two.dunix(&["volume", "create", "data", "--path", &path]);
    one.dunix(&["run", "--", "mkdir", "/data"]);
    one.dunix(&["volume", "mount", "data", "/data"]);

    // Another directory is in its place. When the right one is back, so can be the volume.
    drop(two);
    one.wait_until_prints(&["volume", "ls"], is_absent("data"));
    let away = format!("{path}.away");
    std::fs::rename(&path, &away).expect("renamed");
    std::fs::create_dir(&path).expect("made");
    let mut two = start(&link, &keys, 2);
    two.wait_until_says("data is not the directory that was shared");
    two.wait_until_says(UP);
    assert!(is_absent("data")(&one.dunix(&["volume", "ls"])));
    std::fs::remove_dir(&path).expect("removed");
    std::fs::rename(&away, &path).expect("renamed");
    two.dunix(&["volume", "create", "data", "--path", &path]);
    assert_eq!(on_both(&one, "cat /data/f"), "of data\n");

    // The machine has lost its list: what the fabric has noted is not enough.
    drop(two);
    one.wait_until_prints(&["volume", "ls"], is_absent("data"));
    let list = disk(&link.spaces[1]).join("lib/dunix/shares.n2.shared");
    std::fs::remove_file(list.join("data")).expect("it was there");
    let two = up(&link, &keys, 2);
    let status = one.dunix(&["volume", "status", "data"]);
    assert!(status.contains(&format!("dunix volume create data --path {path}")), "{status}");
    two.dunix(&["volume", "create", "data", "--path", &path]);
    assert_eq!(on_both(&one, "cat /data/f"), "of data\n");

    // What was removed while the machine was away is not shared any more.
    drop(two);
    one.wait_until_prints(&["volume", "ls"], is_absent("data"));
    one.dunix(&["volume", "umount", "data"]);
    one.dunix(&["volume", "rm", "data"]);
    assert!(list.join("data").exists());
    let two = up(&link, &keys, 2);
    assert!(!list.exists(), "it goes on to share it");
    two.dunix(&["volume", "create", "unused", "--path", &path]);
    assert!(list.join("unused").exists());
    one.dunix(&["volume", "rm", "unused"]);
    assert!(!list.exists(), "it would share it again");
    two.end();

    let check = || one.command(&["volume", "fsck", "--data"]).output().expect("nsenter runs");
    let (before, table) =
        (check(), disk(&link.spaces[0]).join("lib/dunix/shares.files/tree/volumes"));
    std::fs::write(&table, "damaged").expect("written");
    let after = check();
    let said = [before.stdout, after.stdout].map(String::from_utf8_lossy_owned);
    assert!(before.status.success() && said[0].contains("nothing is damaged"), "{said:?}");
    assert!(
        after.status.code() == Some(1) && said[1].contains("volumes: the table is"),
        "{said:?}"
    );
    one.end();
    let (status, said) = start(&link, &keys, 1).wait_until_ended();
    assert_eq!(status, Some(125));
    assert!(
        said.contains("shares.files/tree/volumes: the table of volumes: it is damaged"),
        "{said}"
    );
}

/// What `dunix run` advises where the fabric lacks the caller's directory.
#[test]
fn one_command_shows_a_directory_of_another_machine() {
    let link = Link::new(2);
    let keys = Keys::new("project", 2);
    let [one, two] = [1, 2].map(|node| crate::up(&link, &keys, node));
    let project = disk(&link.spaces[1]).join("srv/my/project");
    std::fs::create_dir_all(&project).expect("made");
    let build = ["run", "--node", "n1", "-C", "/srv/my/project", "touch", "result"];
    assert_eq!(two.command(&build).status().expect("nsenter runs").code(), Some(125));
    two.dunix(&["volume", "create", "project", "--path", "/srv/my/project/.", "--mount"]);
    two.dunix(&build);
    assert!(project.join("result").exists());
    two.end();
    one.end();
}
