//! Volumes: parts of the tree with files of their own, the same on every node, and used as all others.

use super::{changes, dialogue::Dialogue, moved, moved_locks, named, renames, scripts};
use dunix_conformance::{Lab, Outcome, Scenario, Scratch, Verdict, amount, run_within};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::fs::MetadataExt,
    process::{Child, Stdio},
    time::Duration,
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("a_directory_is_a_volume", a_directory_is_a_volume),
    Scenario::new("the_machine_runs_what_was_built", the_machine_runs_what_was_built),
    Scenario::new("a_removed_fifo_outlasts_removals", a_removed_fifo_outlasts_removals),
    Scenario::new("a_view_leaves_its_directory_alone", a_view_leaves_its_directory_alone),
    Scenario::new("a_volume_in_memory_has_its_size", a_volume_in_memory_has_its_size),
    Scenario::new("what_a_failed_change_has_done_shows", what_a_failed_change_has_done_shows),
    Scenario::new("volumes_of_a_node_do_not_overlap", volumes_of_a_node_do_not_overlap),
    Scenario::new("the_way_to_a_volume_stays", the_way_to_a_volume_stays),
    Scenario::new("a_volume_in_use_stays", a_volume_in_use_stays),
    Scenario::new("volumes_are_refused_with_a_reason", volumes_are_refused_with_a_reason),
    Scenario::new("shared_volumes_move", shared_volumes_move),
    Scenario::new("a_volume_moves_while_all_use_it", a_volume_moves_while_all_use_it),
    Scenario::new("locks_know_which_mount_is_whose", locks_know_which_mount_is_whose),
    Scenario::new("changes_without_a_pause_are_seen", changes_without_a_pause_are_seen),
    Scenario::new("calls_go_by_the_present_owner", calls_go_by_the_present_owner),
    Scenario::new("volumes_go_by_the_present_owner", volumes_go_by_the_present_owner),
    Scenario::new("volumes_are_used_as_the_tree", volumes_are_used_as_the_tree),
    Scenario::long("views_and_memory_are_used_as_the_tree", views_and_memory_are_used_as_the_tree),
    Scenario::long("volumes_are_used_as_the_tree_for_long", volumes_are_used_as_the_tree_for_long),
];

const NODES: [&str; 3] = ["n1", "n2", "n3"];
pub(super) const LIMIT: Duration = Duration::from_secs(60);
/// Scripts that are about files.
const ABOUT_FILES: [&str; 19] = [
    "one_number_of_the_tree",
    "interpreter_scripts",
    "shared_offset_read",
    "shared_offset_write",
    "shared_offset_concurrent",
    "concurrent_append",
    "written_before_exit",
    "directory_is_kept",
    "descriptors_are_kept",
    "unlinked_files_live_on",
    "names_change_at_once",
    "identity_of_files",
    "parts_are_locked",
    "files_are_locked",
    "parts_are_locked_for_descriptions",
    "scripts_lock",
    "databases_lose_nothing",
    "locks_exclude",
    "named_pipes",
];

/// Scenarios about files that take several seconds each.
pub(super) const LONG: [&str; 11] = [
    "one_number_of_the_tree",
    "parts_are_locked",
    "files_are_locked",
    "databases_lose_nothing",
    "locks_move",
    "locks_by_shared_descriptions_move",
    "locks_of_descriptions_move",
    "changes_show_elsewhere",
    "what_a_mapping_has_shows_elsewhere",
    "changes_are_reported_elsewhere",
    "changes_show_where_they_are_watched",
];

/// Those that ask nothing of a volume that others do not.
const REPEATING: [&str; 19] = [
    "changes_of_the_machine_are_reported",
    "shared_offset_concurrent",
    "neighbours_wait_their_turn",
    "locks_exclude",
    "fifo_breaks",
    "fifo_waits",
    "fifo_many",
    "fifo_flows",
    "fifo_interrupted",
    "unix_watched",
    "unix_packets",
    "unix_clients",
    "unix_abstract",
    "unix_letters",
    "unix_correspondents",
    "unix_batches",
    "unix_busy_name",
    "unix_full_queue",
    "unix_senders",
];

/// A mounted volume, gone when dropped.
pub(super) struct Mounted<'a> {
    lab: &'a Lab,
    name: &'static str,
    pub(super) path: String,
}

impl<'a> Mounted<'a> {
    /// Makes a volume and mounts it on a new directory.
    pub(super) fn new(
        lab: &'a Lab,
        name: &'static str,
        source: &[&str],
    ) -> Result<Mounted<'a>, String> {
        done(lab, &[&["volume", "create", name], source].concat())?;
        Mounted::of(lab, name)
    }

    /// Mounts a volume on a new directory.
    pub(super) fn of(lab: &'a Lab, name: &'static str) -> Result<Mounted<'a>, String> {
        let volume = Mounted { lab, name, path: format!("/{name}-{}", lab.name) };
        done(lab, &["run", "--node", "n3", "--", "mkdir", &volume.path])?;
        done(lab, &["volume", "mount", name, &volume.path])?;
        Ok(volume)
    }

    pub(super) fn remove(self) -> Verdict {
        done(self.lab, &["volume", "umount", &self.path])?;
        done(self.lab, &["volume", "rm", self.name])?;
        done(self.lab, &["run", "--", "rmdir", &self.path])
    }
}

pub(super) fn dunix(lab: &Lab, arguments: &[&str]) -> Result<Outcome, String> {
    run_within(&mut lab.command(arguments), LIMIT)
}

pub(super) fn done(lab: &Lab, arguments: &[&str]) -> Verdict {
    let outcome = dunix(lab, arguments)?;
    if outcome.status == 0 { Ok(()) } else { Err(format!("{arguments:?}: {outcome}")) }
}

/// What a script prints, which must be the same from every node.
pub(super) fn everywhere(lab: &Lab, script: &str) -> Result<String, String> {
    from_each(lab, &NODES, script)
}

fn from_each(lab: &Lab, nodes: &[&str], script: &str) -> Result<String, String> {
    let mut first: Option<String> = None;
    for &node in nodes {
        let outcome = dunix(lab, &["run", "--node", node, "--", "sh", "-euc", script])?;
        if outcome.status != 0 || first.as_ref().is_some_and(|first| *first != outcome.stdout) {
            return Err(format!("{node}: {outcome}; before: {first:?}"));
        }
        first = Some(outcome.stdout);
    }
    first.ok_or_else(|| "no nodes".to_owned())
}

pub(super) fn expect(found: &str, wanted: &str) -> Verdict {
    if found == wanted { Ok(()) } else { Err(format!("{found:?}, not {wanted:?}")) }
}

/// mount(2), stat(2), link(2), statvfs(3): what a second disk is on one machine, on all nodes; also for who runs already.
fn a_directory_is_a_volume(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    fs::write(shared.path().join("from-host"), "host\n").map_err(|error| error.to_string())?;
    let at = format!("/data-{}", lab.name);
    let script = format!("until test -e {at}/from-host; do sleep 0.05; done; cat {at}/from-host");
    let mut waits = lab.command(&["run", "--node", "n1", "--", "sh", "-c", &script]);
    let waits = waits.stdout(Stdio::piped()).spawn().map_err(|error| error.to_string())?;
    let data = Mounted::new(lab, "data", &["--node", "n2", "--path", &path])?;
    let waited = waits.wait_with_output().map_err(|error| error.to_string())?;
    expect(&String::from_utf8_lossy(&waited.stdout), "host\n")?;
    done(lab, &["run", "--node", "n3", "--", "sh", "-c", &format!("id -u > {at}/from-n3")])?;
    let made = fs::metadata(shared.path().join("from-n3")).map_err(|error| error.to_string())?;
    expect(&format!("{}:{}", made.uid(), made.gid()), "0:0")?;
    // One number of the file system and of each file; not the tree's.
    let numbers = "stat -c '%d %i %n' . from-host; stat -c %d / . | uniq | wc -l; ls -ia | sort";
    everywhere(lab, &format!("cd {at}; {numbers}"))?;
    // The machine's settings are not among what programs write.
    expect(&everywhere(lab, "findmnt -no VFS-OPTIONS /sys | cut -d, -f1")?, "ro\n")?;
    let shown = format!(
        "cd {at}; findmnt -no SOURCE,FSTYPE,TARGET {at} | tr -s ' '; mount | grep -c '^data on {at} type fuse.dunix (rw,nosuid,nodev'
         df --output=source,target {at} | tail -1 | tr -s ' '; grep -c ' / {at} rw,nosuid,nodev' /proc/self/mountinfo
         test $(stat -c %d .) = $(python3 -c \"import os; print(os.makedev($(findmnt -no MAJ:MIN {at} | tr : ,)))\"); echo $?
         ln from-host {at}.link 2>&1 | sed 's/.*: //'; stat -f -c %b ."
    );
    let sizes = rustix::fs::statvfs(shared.path()).map_err(|error| error.to_string())?;
    let wanted = format!(
        "data fuse.dunix {at}\n1\ndata {at}\n1\n0\nInvalid cross-device link\n{}\n",
        sizes.f_blocks
    );
    expect(&everywhere(lab, &shown)?, &wanted)?;
    data.remove()?;
    let left = fs::read_to_string(shared.path().join("from-n3")).unwrap_or_default();
    expect(&left, "0\n")
}

/// execve(2): a file is busy only while somebody has it open for writing.
fn the_machine_runs_what_was_built(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    let volume = Mounted::new(lab, "built", &["--node", "n1", "--path", &path])?;
    let script = "exec 3> made; cat /bin/true >&3; chmod +x made; exec 4< made 3>&-; echo; cat";
    let run = ["run", "--node", "n2", "--cwd", &volume.path, "--", "sh", "-euc", script];
    let (reader, _) = Dialogue::start(lab.command(&run))?;
    // A node tells of a close within milliseconds, not before it returns.
    let ran = shared.script("for _ in {1..100}; do ./made && exit; sleep 0.05; done; false")?;
    reader.end("")?;
    if ran.status == 0 { volume.remove() } else { Err(ran.to_string()) }
}

/// fifo(7): scripts keep a FIFO without a name as a semaphore, for as long as they run.
fn a_removed_fifo_outlasts_removals(lab: &Lab) -> Verdict {
    let volume = Mounted::new(lab, "fifos", &["--node", "n1", "--size", "16M"])?;
    let script = "mkfifo p; exec 3<> p; rm p; mkdir {1..300}; rmdir *; stat -Lc '%F %h' /dev/fd/3";
    let run = ["run", "--node", "n2", "--cwd", &volume.path, "--", "bash", "-c", script];
    let outcome = dunix(lab, &run)?;
    expect(&(outcome.stdout + &outcome.stderr), "fifo 0\n")?;
    volume.remove()
}

/// All nodes see the changes of a copy-on-write volume, and its directory none; it shows what anybody may read there, as that is now.
fn a_view_leaves_its_directory_alone(lab: &Lab) -> Verdict {
    let lower = Scratch::new()?;
    let path = lower.path().display().to_string();
    lower
        .script("for f in a b c secret; do echo $f > $f; done; chmod 755 . ?; chmod 600 secret")?;
    let source = ["--node", "n2", "--cow", "--path", &path];
    let view = Mounted::new(lab, "view", &source)?;
    let at = view.path.clone();
    let change = format!("cd {at}; echo more >> a; rm -f b; mkdir -p d; seq 2 >> d/new");
    let change = ["run", "--node", "n3", "--", "sh", "-euc", &change];
    done(lab, &change)?;
    done(lab, &["volume", "umount", "view"])?;
    done(lab, &["volume", "mount", "view", &at])?;
    done(lab, &change)?;
    let look = format!("cd {at}; echo *; cat a c d/new; ! cat secret");
    expect(&everywhere(lab, &look)?, "a c d secret\na\nmore\nmore\nc\n1\n2\n1\n2\n")?;
    everywhere(lab, &format!("test $(stat -c %i {at}/d/new) -gt $((1 << 48))"))?;
    expect(&lower.script("echo *; cat a; echo later > c")?.stdout, "a b c secret\na\n")?;
    everywhere(lab, &format!("until grep -q later {at}/c; do sleep 0.05; done"))?;
    let listed = dunix(lab, &["volume", "ls"])?;
    let state = dunix(lab, &["volume", "create", "state", "--cow", "--path", "/var/lib/dunix"])?;
    if !listed.stdout.contains(&format!("cow {path}")) || state.status == 0 {
        return Err(format!("{listed}; {state}"));
    }
    view.remove()?;
    let view = Mounted::new(lab, "view", &["--cow", "--path", "/var/lib"])?;
    everywhere(lab, &format!("cd {at}; test ! -e dunix; test ! -e d"))?;
    view.remove()
}

/// write(2), statvfs(3): `ENOSPC`, and room again after unlink(2), whoever wrote and removed.
fn a_volume_in_memory_has_its_size(lab: &Lab) -> Verdict {
    let scratch = Mounted::new(lab, "scratch", &["--node", "n3", "--size", "4M"])?;
    let at = &scratch.path;
    everywhere(
        lab,
        &format!(
            "cd {at}; stat -c %a .; stat -f -c '%b*%S' .; head -c 5000000 /dev/zero > f 2>&1 || true
             stat -c %s f; stat -f -c %a .; rm f; stat -f -c %a ."
        ),
    )
    .and_then(|found| expect(&found, "1777\n1024*4096\n4194304\n0\n1024\n"))?;
    // A file that is open has its room until it is closed.
    let open = format!(
        "cd {at}; exec 3> f; rm f; head -c 4000000 /dev/zero >&3; df --output=avail . | tail -1 | tr -d ' '"
    );
    let open = dunix(lab, &["run", "--node", "n1", "--", "sh", "-c", &open])?;
    if open.stdout.trim().parse().unwrap_or(u32::MAX) > 200 {
        return Err(format!("an open file takes no room: {open}"));
    }
    let found = everywhere(lab, &format!("df --output=avail {at} | tail -1 | tr -d ' '"))?;
    expect(&found, "4096\n")?;
    scratch.remove()
}

/// write(2): tmpfs dates a file before it finds that there is no room.
fn what_a_failed_change_has_done_shows(lab: &Lab) -> Verdict {
    let full = Mounted::new(lab, "halfway", &["--node", "n3", "--size", "1M"])?;
    let file = format!("{}/f", full.path);
    let run = |script: String| done(lab, &["run", "--node", "n1", "--", "sh", "-euc", &script]);
    run(format!("fallocate -l 1M {file}; touch -d @1 {file}"))?;
    expect(&everywhere(lab, &format!("stat -c %Y {file}"))?, "1\n")?;
    run(format!("! echo more >> {file}"))?;
    everywhere(lab, &format!("test $(stat -c %Y {file}) -gt 1"))?;
    // A long target takes a page. The asker's names are recalled while it has their folder locked: that must not run into its deadline.
    let link = format!("timeout 10 ln -s {} {file}.link || echo $?", "x".repeat(200));
    expect(&everywhere(lab, &link)?, "1\n")?;
    full.remove()
}

/// Neither would hear of the other's changes; a view does.
fn volumes_of_a_node_do_not_overlap(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    shared.script("mkdir -p a/b ab; chmod 755 .")?;
    let create = |name: &str, below: &str, how: &[&str]| {
        let path = shared.path().join(below).display().to_string();
        let create = ["volume", "create", name, "--node", "n2", "--path", &path];
        dunix(lab, &[&create[..], how].concat()).map(|outcome| outcome.stderr)
    };
    expect(&create("first", "a", &[])?, "")?;
    for below in [".", "a", "a/b"] {
        let said = create("second", below, &[])?;
        if !said.contains("overlaps volume first of the same node") {
            return Err(format!("{below}: {said:?}"));
        }
    }
    expect(&create("above", ".", &["--cow"])?, "")?;
    expect(&create("beside", "ab", &[])?, "")?;
    ["first", "above", "beside"].into_iter().try_for_each(|name| done(lab, &["volume", "rm", name]))
}

/// Else some nodes would lose the mount, and write beneath it.
fn the_way_to_a_volume_stays(lab: &Lab) -> Verdict {
    done(lab, &["volume", "create", "way", "--size", "1M"])?;
    done(lab, &["run", "--", "mkdir", "-p", "/way/to/it"])?;
    done(lab, &["volume", "mount", "way", "/way/to/it"])?;
    let said = everywhere(lab, "(mv /way/to /way/x || mv /way /x) 2>&1 | grep -c busy")?;
    expect(&said, "2\n")?;
    done(lab, &["volume", "umount", "way"])?;
    done(lab, &["volume", "rm", "way"])?;
    done(lab, &["run", "--", "rm", "-r", "/way"]).map(drop)
}

/// umount2(2): `EBUSY` while a program has a file open there, on whichever node; it stays on all of them.
fn a_volume_in_use_stays(lab: &Lab) -> Verdict {
    let scratch = Mounted::new(lab, "used", &["--size", "1M"])?;
    let at = scratch.path.clone();
    let holds = [
        ("n2", format!("cd {at}")),
        ("n3", format!("exec 5> {at}/f")),
        ("n1", format!("mkfifo {at}/p; exec 5<> {at}/p")),
    ];
    for (node, holds) in holds {
        let script = format!("cd /; {holds}; echo up; read x");
        let mut command = lab.command(&["run", "--node", node, "--", "sh", "-c", &script]);
        let user = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut user = user.map_err(|error| error.to_string())?;
        let output = user.stdout.take().ok_or("no output")?;
        BufReader::new(output).read_line(&mut String::new()).map_err(|error| error.to_string())?;
        let refused = dunix(lab, &["volume", "umount", "used"])?;
        expect(&refused.stderr, &format!("dunix: volume used is in use on {node}\n"))?;
        everywhere(lab, &format!("findmnt -no SOURCE {at}"))?;
        let mut input = user.stdin.take().ok_or("no input")?;
        writeln!(input).map_err(|error| error.to_string())?;
        user.wait().map_err(|error| error.to_string())?;
    }
    // The fabric's root may do as on one machine, on one of the nodes.
    done(lab, &["run", "--node", "n2", "--", "umount", &at])?;
    scratch.remove()
}

/// A directory that several nodes have is served by any of them, one at a time, with the same numbers.
fn shared_volumes_move(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    let data = Mounted::new(lab, "moves", &["--node", "n1", "--shared", "--path", &path])?;
    let join = |path: &str, shared: &[&str]| {
        let create = ["volume", "create", "moves", "--node", "n3", "--path", path];
        dunix(lab, &[&create, shared].concat())
    };
    expect(&join(&path, &[])?.stderr, "dunix: there is a volume moves already\n")?;
    let other = Scratch::new()?;
    let other = join(&other.path().display().to_string(), &["--shared"])?.stderr;
    expect(
        &other,
        "dunix: volume moves is another directory than this; see `dunix volume status`\n",
    )?;
    expect(&join(&path, &["--shared"])?.stderr, "")?;
    let at = data.path.clone();
    done(lab, &["run", "--node", "n2", "--", "sh", "-c", &format!("echo one > {at}/f")])?;
    let look = format!("stat -c '%d %i' {at} {at}/f; cat {at}/f");
    let before = everywhere(lab, &look)?;
    let refused = dunix(lab, &["volume", "move", "moves", "--node", "n2"])?.stderr;
    if !refused.contains("node n2 cannot serve volume moves") {
        return Err(refused);
    }
    for node in ["n3", "n1", "n3"] {
        done(lab, &["volume", "move", "moves", "--node", node])?;
        expect(&everywhere(lab, &look)?, &before)?;
        let told = dunix(lab, &["volume", "status", "moves"])?.stdout;
        if !told.contains(&format!("node        {node}, up\n")) {
            return Err(told);
        }
    }
    data.remove()
}

/// No call fails and nothing is lost: at the node that has served, at the one that will, and at a third.
fn a_volume_moves_while_all_use_it(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    for node in NODES {
        done(lab, &["volume", "create", "busy", "--node", node, "--shared", "--path", &path])?;
    }
    let data = Mounted::of(lab, "busy")?;
    let start = |node: &str, program: &[&str]| -> Result<Child, String> {
        let mut command = lab.command(&[&["run", "--node", node, "--"], program].concat());
        let user = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut user = user.map_err(|error| error.to_string())?;
        says(&mut user, "ready\n")?;
        Ok(user)
    };
    let end = |mut user: Child| -> Verdict {
        drop(user.stdin.take());
        says(&mut user, "all is there\n")?;
        user.wait().map(drop).map_err(|error| error.to_string())
    };
    let holds = "cd $0; echo all is there >f; exec 3<f; rm f; echo ready; read x; cat <&3";
    let holder = start("n3", &["sh", "-c", holds, &data.path])?;
    let refused = dunix(lab, &["volume", "move", "busy", "--node", "n2"])?.stderr;
    if !refused.contains("has a file open that no other node would find by its name") {
        return Err(refused);
    }
    end(holder)?;
    let mut users = Vec::new();
    for (node, other) in [("n1", "n2"), ("n2", "n3"), ("n3", "n1")] {
        let program = include_str!("busy_volume.py");
        users.push(start(node, &["/usr/bin/python3", "-Bc", program, &data.path, node, other])?);
    }
    for node in ["n1", "n2", "n3", "n1"] {
        done(lab, &["volume", "move", "busy", "--node", node])?;
        for user in &mut users {
            writeln!(user.stdin.as_mut().ok_or("no input")?).map_err(|error| error.to_string())?;
            says(user, "works\n")?;
        }
    }
    users.into_iter().try_for_each(end)?;
    data.remove()
}

/// Of a program that says one line at a time.
fn says(program: &mut Child, wanted: &str) -> Verdict {
    let (output, mut line) = (program.stdout.as_mut().ok_or("no output")?, String::new());
    BufReader::new(output).read_line(&mut line).map_err(|error| error.to_string())?;
    expect(&line, wanted)
}

fn volumes_are_refused_with_a_reason(lab: &Lab) -> Verdict {
    done(lab, &["volume", "create", "one", "--size", "1M"])?;
    for (arguments, wanted) in [
        (&["create", "one", "--size", "1M"][..], "there is a volume one already"),
        (&["mount", "two", "/mnt"], "there is no volume two; see `dunix volume ls`"),
        (
            &["mount", "one", "mnt"],
            "\"mnt\" is no path for a volume: name a directory below /, without . or ..",
        ),
        (
            &["mount", "one", "/no/such"],
            "cannot mount volume one: there is no such directory; dunix volume mount --mkdir makes it",
        ),
        (
            &["mount", "one", "/etc/passwd"],
            "cannot mount volume one: Not a directory (os error 20)",
        ),
        (&["mount", "--mkdir", "one", "/etc/passwd/below"], "there is no directory"),
        (&["umount", "one"], "volume one is not mounted"),
        (&["create", "x", "--size", "1M", "--mount"], "--mount=PATH"),
        (&["create", "x", "--path", "/etc/passwd"], "Not a directory"),
        (&["create", "x", "--path", "/var/lib"], "would show the state of fabrics"),
        (&["create", "x", "--shared", "--path", "/run"], "would show the state of fabrics"),
        (&["create", "x", "--path", &format!("/run/dunix/{}", lab.name)], "beside that"),
        (&["create", "x", "--size", "1M", "--node", "n9"], "no node n9; there are n1, n2, n3"),
    ] {
        let refused = dunix(lab, &[&["volume"], arguments].concat())?;
        if refused.status != 1 || !refused.stderr.contains(wanted) {
            return Err(format!("{arguments:?}: {refused}, not {wanted:?}"));
        }
    }
    done(lab, &["volume", "rm", "one"])?;
    expect(&dunix(lab, &["volume", "ls", "--json"])?.stdout, "[]\n")
}

/// What programs do with files of the tree: locks, FIFOs, sockets with names, programs that start and move elsewhere.
fn volumes_are_used_as_the_tree(lab: &Lab) -> Verdict {
    use_a_directory_as_the_tree(lab, |name| !is_for_long(name))
}

fn volumes_are_used_as_the_tree_for_long(lab: &Lab) -> Verdict {
    use_a_directory_as_the_tree(lab, is_for_long)
}

fn views_and_memory_are_used_as_the_tree(lab: &Lab) -> Verdict {
    let lower = Scratch::new()?;
    let path = lower.path().display().to_string();
    for source in [&["--cow", "--path", &path][..], &["--size", "256M"]] {
        let volume = Mounted::new(lab, "kind", &[&["--node", "n2"], source].concat())?;
        use_as_the_tree(lab, &volume, |name| !is_for_long(name))
            .map_err(|error| format!("{source:?}: {error}"))?;
        volume.remove()?;
    }
    Ok(())
}

fn is_for_long(name: &str) -> bool {
    LONG.contains(&name) || REPEATING.contains(&name)
}

/// The kernel gives the numbers of file systems again, and the nodes of a lab have one kernel.
fn locks_know_which_mount_is_whose(lab: &Lab) -> Verdict {
    let volume = Mounted::new(lab, "again", &["--node", "n2", "--size", "16M"])?;
    for _ in 0..3 {
        everywhere(lab, &format!("flock {}/file true", volume.path))?;
        done(lab, &["volume", "umount", volume.name])?;
        done(lab, &["volume", "mount", volume.name, &volume.path])?;
    }
    use_as_the_tree(lab, &volume, |name| name == "parts_are_locked_for_descriptions")?;
    volume.remove()
}

/// POSIX 2.9.7: the recall for the next change races with the look at the last one.
fn changes_without_a_pause_are_seen(lab: &Lab) -> Verdict {
    moved::same_here(lab, include_str!("restless.py"), "")
}

/// chmod(2), chown(2), utimensat(2), acl(5), inode(7): also just after another node has changed him.
fn calls_go_by_the_present_owner(lab: &Lab) -> Verdict {
    moved::same_here(lab, include_str!("owners.py"), "")
}

/// The same in a directory of a machine, and of its root before anybody has looked at that.
fn volumes_go_by_the_present_owner(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    shared.script("chown 1000 .")?;
    let path = shared.path().display().to_string();
    let owned = Mounted::new(lab, "owned", &["--node", "n3", "--path", &path])?;
    let chmod = format!("import os; os.setuid(1000); os.chmod('{}', 0o755)", owned.path);
    done(lab, &["run", "--node", "n1", "--", "python3", "-c", &chmod])?;
    lab.at(&owned.path, calls_go_by_the_present_owner)?;
    owned.remove()
}

fn use_a_directory_as_the_tree(lab: &Lab, is_chosen: fn(&str) -> bool) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    let work = Mounted::new(lab, "work", &["--node", "n2", "--path", &path])?;
    use_as_the_tree(lab, &work, is_chosen)?;
    work.remove()
}

/// Runs the scenarios about files whose names are chosen, on a volume.
pub(super) fn use_as_the_tree(
    lab: &Lab,
    volume: &Mounted<'_>,
    is_chosen: fn(&str) -> bool,
) -> Verdict {
    let is_about_files = |scenario: &&Scenario| ABOUT_FILES.contains(&scenario.name);
    let scripts: Vec<&Scenario> = scripts::SCENARIOS.iter().filter(is_about_files).collect();
    let others = [named::SCENARIOS, renames::SCENARIOS, moved_locks::SCENARIOS, changes::SCENARIOS];
    let all = || scripts.iter().copied().chain(others.into_iter().flatten());
    let exists = |name: &&str| all().any(|scenario| scenario.name == *name);
    if let Some(gone) = ABOUT_FILES.iter().chain(&LONG).chain(&REPEATING).find(|name| !exists(name))
    {
        return Err(format!("{gone} has another name now"));
    }
    lab.at(&volume.path, |lab| {
        all().filter(|scenario| is_chosen(scenario.name)).try_for_each(|scenario| {
            (scenario.run)(lab).map_err(|error| format!("{} on a volume: {error}", scenario.name))
        })
    })
}

pub(super) fn use_git(lab: &Lab, at: &str) -> Verdict {
    let commit = "git init -q --template= r; cd r; seq 3 > f; git add f; git -c user.name=a -c user.email=a@b commit -qm one";
    done(lab, &["run", "--node", "n2", "--", "sh", "-euc", &format!("cd {at}; {commit}")])?;
    let check =
        "git status -s; git log --format=%s; git rev-list --quiet --verify-objects HEAD; tail -1 f";
    let found = from_each(lab, &NODES[amount(2, 0)..], &format!("cd {at}/r; {check}"))?;
    expect(&found, "one\n3\n")
}
