//! What nodes have of their host, and what they share while guests run, which is nothing.

use crate::{ALONE, GONE_WITHIN, Running, WAITS, listed, send, start, start_with, wait_until};
use dunix_lab::isolation::{OWNER, Party, shared};
use dunix_lab::traces::descendants;
use rustix::process::Signal;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::PoisonError;

/// `--root host`: the host's root with its ids and with changes kept apart, the labs' own state hidden.
#[test]
fn the_host_s_root_is_shown_and_not_changed() {
    let lacks = dunix_lab::check_host(1, &[]);
    if !lacks.is_empty() {
        return dunix_skip::skip(format!("this host lacks {lacks:?}"));
    }
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    // Other file systems do not show, and /tmp is often one.
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let root = Path::new("/");
    let mut places = ["/tmp", "/var/tmp"].map(Path::new).into_iter();
    let place = places.find(|place| device(place) == device(root)).unwrap_or(root);
    let folder = place.join(format!("dunix-root-host-{}", std::process::id()));
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("kept"), "before").unwrap();
    fs::write(folder.join("gone"), "before").unwrap();
    let program = format!(
        "cd {} && echo inside > kept && rm gone && mkdir new && echo more > new/file && \
         cat kept new/file && stat -c '%u %g' / /etc/passwd && ls -A /var/lib/dunix && \
         stat -f -c %T / && sh -c 'exit 7'",
        folder.display()
    );
    let mut lab = Command::new(env!("CARGO_BIN_EXE_dunix"));
    lab.args(["lab", "--nodes", "1", "--root", "host", "--", "sh", "-c", &program]);
    let output = lab.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let left = fs::read_to_string(folder.join("kept"));
    let (gone, new) = (folder.join("gone").exists(), folder.join("new").exists());
    fs::remove_dir_all(&folder).unwrap();
    assert_eq!(said, "inside\nmore\n0 0\n0 0\noverlayfs\n", "{output:?}");
    assert_eq!(output.status.code(), Some(7));
    assert_eq!((left.unwrap().as_str(), gone, new), ("before", true, false));
}

/// The state of fabrics is known by what it is, not by its path: no volume and no tree shows it through another mount.
#[test]
fn other_mounts_show_no_state() {
    const MOUNTS: &str = "chmod 755 .; mkdir -p real/dunix/a.b/part 'an alias' part beside
        echo secret | tee real/dunix/a.b/part/f > real/dunix/a.b/f; echo plain > real/f; : > file
        mount --bind real/dunix /var/lib/dunix; mount --bind real 'an alias'; mount --bind /run beside
        mount --bind real/dunix/a.b/part part; mount --bind real/dunix/a.b/f file";
    const LOOKS: &str =
        "cat real/f; grep -rs secret real 'an alias' part file; ls -A /run/dunix 2>&-";
    // It keeps the machine's folders from being removed.
    let Some(mut lab) = start("aliases", WAITS) else { return };
    let folder = tempfile::tempdir_in("/var/tmp").unwrap();
    let among_mounts = |arguments: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &format!("{MOUNTS}; exec \"$@\""), "-"]);
        command.arg(env!("CARGO_BIN_EXE_dunix")).args(arguments).current_dir(&folder);
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let create = ["--fabric", &lab.name, "volume", "create", "x", "--node", "n1"];
    let paths = ["real", "an alias", "an alias/dunix/a.b", "part", "beside"];
    let said = [&["--path"][..], &["--cow", "--path"]]
        .map(|how| paths.map(|path| among_mounts(&[&create, how, &[path]].concat())));
    let looks = format!("cd {}; {LOOKS}", folder.path().display());
    let shown = ["cow", "host"].map(|root| {
        let name = format!("{}-{root}", lab.name);
        among_mounts(&["lab", "--nodes=1", "--name", &name, "--root", root, "sh", "-c", &looks])
    });
    writeln!(lab.input, "0").unwrap();
    assert_eq!(lab.end(), 0);
    assert_eq!(shown, ["plain\n"; 2]);
    assert!(said.as_flattened().iter().all(|it| it.contains("state of fabrics")), "{said:#?}");
}

/// More nodes would each have a tree of their own.
#[test]
fn the_host_s_root_serves_one_node() {
    let mut lab = Command::new(env!("CARGO_BIN_EXE_dunix"));
    let output =
        lab.args(["lab", "--nodes", "2", "--root", "host", "--", "true"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("--nodes 1"), "{said}");
    assert_eq!(output.status.code(), Some(125));
}

#[test]
fn nodes_share_nothing_while_guests_run() {
    let Some(mut lab) = start("share", WAITS) else { return };
    let run = |node: usize| {
        Command::new(env!("CARGO_BIN_EXE_dunix"))
            .args(["--fabric", &lab.name, "run", "--node", &format!("n{node}"), "--"])
            .args(["sh", "-c", "echo up; exec sleep 1000"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut guests: Vec<Child> = (1..=3).map(run).collect();
    for guest in &mut guests {
        let mut line = String::new();
        BufReader::new(guest.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "up\n");
    }
    let found = shared(&parties(&lab));
    for guest in &mut guests {
        guest.kill().unwrap();
        guest.wait().unwrap();
    }
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(found.is_empty(), "{found:#?}");
}

fn parties(lab: &Running) -> Vec<Party> {
    let mut parties = Vec::new();
    let mut of_nodes = Vec::new();
    // Before the nodes' own: what a node starts meanwhile must not be taken for the owner's.
    let mut processes = descendants(lab.owner.id());
    for keeper in lab.keepers() {
        let processes = descendants(keeper);
        assert!(processes.len() >= 3, "keeper, daemon, guest: {processes:?}");
        of_nodes.extend(processes.iter().copied());
        let root = Path::new("/proc").join(keeper.to_string()).join("root");
        let is_authority = root.join("upper").exists();
        let given = if is_authority { vec!["/host", "/upper"] } else { Vec::new() };
        parties.push(Party { name: format!("keeper {keeper}"), processes, given });
    }
    processes.retain(|pid| !of_nodes.contains(pid));
    parties.push(Party { name: OWNER.into(), processes, given: Vec::new() });
    parties
}

#[test]
fn the_tree_is_read_in_large_pieces() {
    let Some(mut lab) = start("ahead", WAITS) else { return };
    let mounts = fs::read_to_string(format!("/proc/{}/mountinfo", lab.keepers()[0])).unwrap();
    let tree = mounts.lines().find(|line| line.contains(" - fuse.dunix ")).unwrap();
    let file = format!("/sys/class/bdi/{}/read_ahead_kb", tree.split(' ').nth(2).unwrap());
    if fs::File::options().write(true).open(&file).is_ok() {
        assert_eq!(fs::read_to_string(file).unwrap(), "512\n");
    }
    writeln!(lab.input, "0").unwrap();
    assert_eq!(lab.end(), 0);
}

#[test]
fn a_daemon_lives_from_its_node_s_quota_and_goes_first() {
    let Some(mut lab) = start("quota", WAITS) else { return };
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", lab.with_argument("--daemon")));
    // cgroups(7): a line is `NUMBER:CONTROLLERS:PATH`, without controllers in the unified hierarchy.
    let has = |line: &str, files: [(&str, &str); 2]| {
        let group = format!("/sys/fs/cgroup/{}", line.splitn(3, ':').skip(1).collect::<String>());
        Path::new(&group)
            .ancestors()
            .flat_map(|group| files.map(|(file, value)| (group.join(file), value)))
            .any(|(file, value)| fs::read_to_string(file).is_ok_and(|text| text.starts_with(value)))
    };
    let quota = [("cpu.max", "8000"), ("cpu.cfs_quota_us", "8000")];
    let weight = [("cpu.weight", "1000"), ("cpu.shares", "10240")];
    let groups = groups.unwrap();
    for files in [quota, weight] {
        assert!(groups.lines().any(|line| has(line, files)), "{files:?}");
    }
    writeln!(lab.input, "0").unwrap();
    assert_eq!(lab.end(), 0);
}

/// Has the kernel give the next processes of a keeper's node the free numbers from this one on (pid_namespaces(7)).
fn try_rewind(keeper: u32, next: u64) -> bool {
    let (keeper, rewind) =
        (keeper.to_string(), format!("echo {} >/proc/sys/kernel/ns_last_pid", next - 1));
    let status = Command::new("nsenter").args(["-t", &keeper, "-p", "sh", "-c", &rewind]).status();
    status.is_ok_and(|status| status.success())
}

#[test]
fn a_child_gets_the_host_s_number_of_one_whose_output_is_still_on_its_way() {
    let program = "exec 4<&0 5>&1; sh -c 'echo up >&5; read go <&4; printf %0100000d 0' | sleep 99";
    let Some(mut lab) = start_with("reuse", program, |lab| lab.arg("--spread")) else { return };
    let [(pid, node), (_, number)] =
        ["node", "host_pid"].map(|it| listed(&lab.name, "echo up", it).pop_first().unwrap());
    let writer = lab.with_argument(program.split('\'').nth(1).unwrap());
    let keeper = lab.keeper_of(writer);
    writeln!(lab.input).unwrap();
    wait_until(GONE_WITHIN, || !Path::new(&format!("/proc/{writer}")).exists());
    let mut parent = Command::new(env!("CARGO_BIN_EXE_dunix"))
        .args(["--fabric", &lab.name, "run", "--node", &format!("n{node}"), "--"])
        .args(["sh", "-c", "echo; read go; (exit 7); exit $?"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    parent.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    // Who attaches to it does not wait for it, as for a child that has no number yet.
    let attach = format!(
        "from ctypes import *; c = CDLL(None, use_errno=True); c.alarm(20); print(c.ptrace(16, {pid}, 0, 0), get_errno())"
    );
    let attached =
        lab.ask(&["run", "--node", &format!("n{node}"), "--", "python3", "-Sc", &attach]);
    let all = lab.ask(&["ps", "--json"]);
    let is_rewound = try_rewind(keeper, number);
    drop(parent.stdin.take());
    wait_until(GONE_WITHIN, || parent.try_wait().unwrap().is_some());
    send(lab.owner.id(), Signal::TERM);
    lab.end();
    assert_eq!((parent.wait().unwrap().code(), is_rewound), (Some(7), true));
    assert_eq!((attached.as_str(), all.contains("starting")), ("-1 3\n", false));
}

/// A kernel uses the numbers of processes again, soon if `pid_max` is small. A node remembers whose they were.
#[test]
#[ignore = "takes long: part of `cargo xtask test --full`"]
fn a_tracer_is_told_of_children_whose_host_numbers_were_others() {
    let folder = tempfile::tempdir_in("/var/tmp").unwrap();
    let program = folder.path().join("traces").display().to_string();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../guest/programs/traces.c");
    assert!(
        Command::new("cc").args(["-w", "-O1", "-o", &program, source]).status().unwrap().success()
    );
    let Some(mut lab) = start("numbers", WAITS) else { return };
    let run = |script: &str| lab.ask(&["run", "--local", "--cwd", "/", "--", "sh", "-c", script]);
    let first = run(&program);
    run("for i in $(seq 2000); do (:); done");
    assert!(lab.keepers().into_iter().all(|keeper| try_rewind(keeper, 2)));
    // Mostly a child has run before its tracer asks.
    for _ in 0..dunix_scenarios::amount(8, 40) {
        assert_eq!(run(&program), first);
    }
    writeln!(lab.input, "0").unwrap();
    assert_eq!(lab.end(), 0);
}
