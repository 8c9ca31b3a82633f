//! The command line against a fake fabric: what it prints, how it exits.

mod fake;

use dunix_admin_api::{KillTarget, LimitRequest, VolumeRequest};
use dunix_ids::Pid;
use fake::{Fabric, KNOWN};
use std::{
    fs,
    io::Read,
    process::{Command, Output, Stdio},
};

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn ps_lists_every_process_by_pid() {
    let fabric = Fabric::start("ps");
    let output = fabric.output(&["ps"]);
    let text = stdout(&output);
    assert!(output.status.success(), "{}", stderr(&output));
    let pids: Vec<u32> = text
        .lines()
        .skip(1)
        .map(|line| line.split_whitespace().next().unwrap().parse().unwrap())
        .collect();
    assert_eq!(pids.len(), 1001);
    assert!(pids.is_sorted());
    assert!(text.lines().next().unwrap().contains("COMMAND"));
    assert!(!text.contains('\x1b'), "colours without a terminal");

    let list: serde_json::Value =
        serde_json::from_slice(&fabric.output(&["ps", "--json"]).stdout).unwrap();
    assert_eq!(list.as_array().unwrap().len(), 1001);
    assert_eq!(list[0]["args"][0], "sleep");
}

#[test]
fn ps_lists_those_that_are_named() {
    let fabric = Fabric::start("ps-pids");
    let lines = |arguments: &[&str]| stdout(&fabric.output(arguments)).lines().count();
    assert_eq!(lines(&["ps", "4711", "9999", "77"]), 3);
    // All are children of process 1.
    assert_eq!((lines(&["ps", "--tree", "1"]), lines(&["ps", "--tree", "4711"])), (1002, 2));
    let output = fabric.output(&["ps", "77"]);
    assert_eq!((output.status.code(), &*stderr(&output)), (Some(1), "dunix: no such process\n"));
}

#[test]
fn ps_names_the_nodes_if_one_is_unknown() {
    let fabric = Fabric::start("ps-node");
    let output = fabric.output(&["ps", "--node", "n7"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(stderr(&output), "dunix: no node n7; there are n1, n2\n");
    assert_eq!(stdout(&fabric.output(&["ps", "-n", "2"])).lines().count(), 1);
}

#[test]
fn nodes_are_in_order() {
    let fabric = Fabric::start("nodes");
    let text = stdout(&fabric.output(&["nodes"]));
    let first: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(first, ["NODE", "n1*", "n2"]);
}

#[test]
fn nodes_that_have_gone_are_named() {
    let fabric = Fabric::start("absent");
    assert_eq!(stderr(&fabric.output(&["nodes"])), "dunix: n4 has gone: dunix nodes --absent\n");
    let text = stdout(&fabric.output(&["nodes", "--absent"]));
    let words: Vec<&str> = text.split_whitespace().collect();
    std::assert_matches!(words[..], ["NODE", "GONE", "ADDRESS", "n4", _, "192.0.2.4"], "{text}");
}

#[test]
fn different_processors_are_pointed_out_unless_a_baseline_hides_that() {
    let fabric = Fabric::start("processors");
    for (baseline, is_said) in [(None, true), (Some("x86-64-v2"), false)] {
        *fabric.backend.processors.lock().unwrap() = (",adx", baseline);
        let said = stderr(&fabric.output(&["nodes"]));
        assert_eq!(said.contains("show programs different processors"), is_said, "{said}");
        assert_eq!(stdout(&fabric.output(&["nodes", "--baseline"])), "x86-64-v2,aes\n");
    }
}

#[test]
fn watched_lists_come_again() {
    let (fabric, known) = (Fabric::start("watch"), KNOWN.to_string());
    let lists: [&[&str]; 6] = [
        &["ps"],
        &["nodes", "--absent"],
        &["explain", &known],
        &["limit"],
        &["quota"],
        &["volume", "ls"],
    ];
    // An empty line parts tables; JSON is a value a line.
    let forms: [(&[&str], &str); 2] = [(&[], "\n"), (&["--json"], "")];
    for list in lists {
        for (form, between) in forms {
            let arguments = [list, form].concat();
            let once = fabric.output(&arguments);
            assert!(once.status.success(), "{arguments:?}: {}", stderr(&once));
            assert!(form.is_empty() || stdout(&once).lines().count() == 1, "{arguments:?}");
            let wanted = (stdout(&once) + between).repeat(2);
            let mut watcher =
                fabric.dunix(&arguments).arg("--watch=0.1").stdout(Stdio::piped()).spawn().unwrap();
            let mut shown = vec![0; wanted.len()];
            let read = watcher.stdout.as_mut().unwrap().read_exact(&mut shown);
            watcher.kill().unwrap();
            watcher.wait().unwrap();
            assert!(read.is_ok(), "{arguments:?} ends");
            assert_eq!(String::from_utf8_lossy(&shown), wanted, "{arguments:?}");
        }
    }
    for wrong in [&["ps", "--watch=0"][..], &["limit", "--watch", "--processes", "9"]] {
        assert_eq!(fabric.output(wrong).status.code(), Some(2));
    }
}

#[test]
fn a_process_is_watched_until_it_has_ended() {
    let (fabric, known) = (Fabric::start("watch-end"), KNOWN.to_string());
    let mut command = fabric.dunix(&["explain", "--watch=0.1", &known]);
    let mut watcher = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    watcher.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    assert!(fabric.output(&["kill", "-s", "KILL", &known]).status.success());
    let output = watcher.wait_with_output().unwrap();
    assert_eq!(stderr(&output), "dunix: no process 4711; see dunix ps\n");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn limits_are_listed_and_changed() {
    let fabric = Fabric::start("limits");
    let text = stdout(&fabric.output(&["limit"]));
    let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    let wanted = [
        ["USER", "PROCESSES", "LIMIT"],
        ["(all)", "12", "20000"],
        ["alice", "7", "500"],
        ["1001", "0", "9"],
    ];
    assert_eq!(rows, wanted);
    for args in [&["limit", "alice", "--processes", "9"][..], &["limit", "--processes", "none"]] {
        assert!(fabric.output(args).status.success());
    }
    let set = |user: Option<&str>, processes| LimitRequest::Set {
        user: user.map(str::to_owned),
        processes,
    };
    assert_eq!(
        *fabric.backend.limits.lock().unwrap(),
        [set(Some("alice"), Some(9)), set(None, None)]
    );
    for wrong in [&["limit", "alice"][..], &["limit", "--processes", "few"]] {
        assert_eq!(fabric.output(wrong).status.code(), Some(2));
    }
}

#[test]
fn volumes_are_listed_and_changed() {
    let fabric = Fabric::start("volumes");
    let text = stdout(&fabric.output(&["volume", "ls"]));
    let rows: Vec<Vec<&str>> = text.lines().map(|row| row.split_whitespace().collect()).collect();
    assert_eq!(rows[1], ["data", "n2", "up", "2.0G", "1.0G", "/srv/data", "/data"]);
    assert_eq!(rows[2], ["lost", "n2", "absent", "?", "?", "in", "memory", "-"]);
    let status = fabric.output(&["volume", "status", "data", "--json"]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["source"]["directory"], "/srv/data");
    let unknown = fabric.output(&["volume", "status", "other"]);
    assert_eq!(stderr(&unknown), "dunix: there is no volume other; see `dunix volume ls`\n");
    for change in [
        &["volume", "create", "s", "--size", "1M", "--node", "n2"][..],
        &["volume", "mount", "s", "/s"],
        &["volume", "umount", "/s"],
        &["volume", "rm", "s"],
    ] {
        let output = fabric.output(change);
        assert!(output.status.success(), "{change:?}: {}", stderr(&output));
    }
    let name = || "s".to_owned();
    let (node, bytes, path) = (Some("n2".to_owned()), 1 << 20, "/s".to_owned());
    let wanted = [
        VolumeRequest::CreateMemory { name: name(), node, bytes },
        VolumeRequest::Mount { name: name(), path: path.clone() },
        VolumeRequest::Unmount { name: path },
        VolumeRequest::Remove { name: name() },
    ];
    assert_eq!(*fabric.backend.volumes.lock().unwrap(), wanted);
    let socket = fabric.output(&["volume", "create", "s", "--9p", "none.sock"]);
    assert!(stderr(&socket).contains("none.sock: No such file"), "{}", stderr(&socket));
    assert_eq!(fabric.output(&["volume", "create", "s"]).status.code(), Some(2));
}

#[test]
fn kill_signals_all_it_can() {
    let fabric = Fabric::start("kill");
    let output = fabric.output(&["kill", "-s", "USR1", "99", &KNOWN.to_string()]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(stderr(&output), "dunix: kill 99: no process 99; see dunix ps\n");
    assert!(fabric.output(&["kill", "-INT", "--", &format!("-{KNOWN}")]).status.success());
    let pid = Pid::new(KNOWN).unwrap();
    assert_eq!(
        *fabric.backend.killed.lock().unwrap(),
        [(KillTarget::Process(pid), 10), (KillTarget::Group(pid), 2)]
    );
    let json = fabric.output(&["kill", "--json", "-s", "0", "99", &KNOWN.to_string()]);
    let line = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["error"].is_null();
    let text = stdout(&json);
    let were_sent: Vec<bool> = text.lines().map(line).collect();
    assert_eq!((json.status.code(), were_sent), (Some(1), vec![false, true]));
    assert_eq!(fabric.output(&["kill", "-s", "NONE", "7"]).status.code(), Some(2));
    assert_eq!(stdout(&fabric.output(&["kill", "-l", "137"])), "KILL\n");
}

#[test]
fn a_move_is_told_or_refused() {
    let fabric = Fabric::start("move");
    let known = KNOWN.to_string();
    let output = fabric.output(&["move", "--safe", "--no-wait", &known, "n2"]);
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(stdout(&output).contains("4711 moved from n1 to n2: frozen for 8.2 ms"));
    let asked = fabric.backend.moves.lock().unwrap().pop().unwrap();
    assert!(asked.safe && !asked.wait && asked.node == "n2");

    let refused = fabric.output(&["move", &known, "n1", "--json"]);
    assert_eq!(refused.status.code(), Some(1));
    let stays = "dunix: process 4711 stays where it is: it is on n1 already\n";
    assert_eq!(stderr(&refused), stays);
    let outcome: serde_json::Value = serde_json::from_slice(&refused.stdout).unwrap();
    assert_eq!(outcome["Refused"]["reason"], "already-there");
    let asked = fabric.backend.moves.lock().unwrap().pop().unwrap();
    assert!(!asked.safe && asked.wait);

    let gone = fabric.output(&["move", "99", "n2"]);
    assert_eq!((gone.status.code(), stdout(&gone).as_str()), (Some(1), ""));
    assert_eq!(stderr(&gone), "dunix: no process 99; see dunix ps\n");
    for no_pid in ["0", "none", "4294967296"] {
        let wrong = fabric.output(&["move", no_pid, "n2"]);
        assert_eq!(wrong.status.code(), Some(2));
        assert!(stderr(&wrong).contains("not a PID: see `dunix ps`"), "{}", stderr(&wrong));
    }
    assert_eq!(fabric.output(&["move", &known]).status.code(), Some(2));
}

#[test]
fn a_node_is_emptied_and_told_so() {
    let fabric = Fabric::start("drain");
    let output = fabric.output(&["drain", "n2"]);
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""));
    let volumes = "only n2 serves volume data\nonly n2 serves volume lost\n";
    assert_eq!(stdout(&output), format!("{volumes}n2 is empty\n"));
    assert_eq!(*fabric.backend.drained.lock().unwrap(), ["n2"]);
    assert_eq!(stdout(&fabric.output(&["drain", "--undo", "2"])), "n2 takes programs again\n");
    let none = fabric.output(&["drain", "n9"]);
    assert_eq!((none.status.code(), stderr(&none).as_str()), (Some(1), "dunix: no node n9\n"));
}

#[test]
fn a_drain_fails_while_others_need_the_node() {
    let fabric = Fabric::start("needed");
    *fabric.backend.kept_objects.lock().unwrap() = 2;
    let output = fabric.output(&["drain", "--json", "n2"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("still need n2"), "{}", stderr(&output));
}

#[test]
fn a_drain_waits_for_a_node_that_is_slow_to_answer() {
    let fabric = Fabric::start("slow-drain");
    *fabric.backend.silences.lock().unwrap() = 8;
    let said = stdout(&fabric.output(&["drain", "n2"]));
    assert!(said.ends_with("n2 is empty\n"), "{said}");
}

#[test]
fn nothing_is_sent_to_a_node_that_is_emptied_meanwhile() {
    let fabric = Fabric::start("drains");
    *fabric.backend.drained_next.lock().unwrap() = Some("n2".to_owned());
    let said = stderr(&fabric.output(&["drain", "n1"]));
    assert!(said.contains("no other node takes programs any more"), "{said}");
}

#[test]
fn explain_tells_why() {
    let fabric = Fabric::start("explain");
    let text = stdout(&fabric.output(&["explain", &KNOWN.to_string()]));
    assert!(text.contains("spread: its turn") && text.contains("clock_nanosleep"), "{text}");
    assert_eq!(fabric.output(&["explain", "99"]).status.code(), Some(1));
}

#[test]
fn events_end_with_the_subscription() {
    let fabric = Fabric::start("events");
    let output = fabric.output(&["events"]);
    assert!(output.status.success());
    assert!(stdout(&output).contains("node n2 is up"));
}

#[test]
fn without_a_fabric_errors_say_what_to_do() {
    let fabric = Fabric::start("none");
    let other = fabric.output(&["--fabric", "other", "ps"]);
    assert_eq!(other.status.code(), Some(125));
    assert_eq!(stderr(&other), "dunix: no fabric \"other\" runs here; running: fake\n");
    let none = fabric.dunix(&["nodes"]).env("DUNIX_RUN_DIR", "/nonexistent").output().unwrap();
    assert_eq!(none.status.code(), Some(125));
    assert!(stderr(&none).contains("start one with: dunix lab"));
}

#[test]
fn output_that_nobody_reads_changes_no_outcome() {
    let fabric = Fabric::start("unread");
    let status = |arguments: &[&str]| {
        let full = || fs::File::options().write(true).open("/dev/full").unwrap();
        fabric.dunix(arguments).stdout(full()).stderr(full()).status().unwrap().code()
    };
    assert_eq!(status(&["ps", "--node", "n7"]), Some(1));
    let keys = fabric.run_dir.join("keys");
    assert_eq!(status(&["init", "home", "--nodes", "2", "--dir", keys.to_str().unwrap()]), Some(0));
    assert!(keys.join("n2.json").exists());
}

/// A name that is none ends a lab before anything is built, as do two nodes on the host's root.
#[test]
fn a_lab_is_named_by_the_option_and_not_by_the_environment() {
    let fabric = Fabric::start("named");
    let is_named = |command: &mut Command| {
        let output = command.args(["--nodes", "2", "--root", "host", "true"]).output().unwrap();
        assert_eq!(output.status.code(), Some(125));
        stderr(&output).contains("the name \"no/name\"")
    };
    assert!(is_named(&mut fabric.dunix(&["--fabric", "no/name", "lab"])));
    assert!(is_named(&mut fabric.dunix(&["lab", "--fabric", "no/name"])));
    assert!(!is_named(&mut fabric.dunix(&["--fabric", "no/name", "lab", "--name", "other"])));
    assert!(!is_named(fabric.dunix(&["lab"]).env("DUNIX_FABRIC", "no/name")));
}

#[test]
fn keys_that_are_refused_leave_no_directory() {
    let fabric = Fabric::start("refused");
    let keys = fabric.run_dir.join("keys");
    for [name, how] in [["no/name", "--nodes"], ["home", "--add"]] {
        let output = fabric.output(&["init", name, how, "1", "--dir", keys.to_str().unwrap()]);
        assert_eq!((output.status.code(), keys.exists()), (Some(1), false), "{name} {how}");
    }
}

#[test]
fn usage_errors_of_run_are_no_status_of_a_program() {
    let fabric = Fabric::start("usage");
    assert_eq!(fabric.output(&["run", "--nonsense", "--", "true"]).status.code(), Some(125));
    assert_eq!(fabric.output(&["ps", "--nonsense"]).status.code(), Some(2));
    assert_eq!(fabric.output(&["--fabric", "lab", "ps", "--nonsense"]).status.code(), Some(2));
    assert_eq!(fabric.output(&["--fabric", "fake", "run"]).status.code(), Some(125));
    assert_eq!(fabric.output(&["volume", "mount", "run"]).status.code(), Some(2));
    assert_eq!(fabric.output(&["run", "--help"]).status.code(), Some(0));
}

#[test]
fn man_pages_and_completions_come_from_the_definitions() {
    let dir = std::env::temp_dir().join(format!("dunix-man-{}", std::process::id()));
    let dunix = || Command::new(env!("CARGO_BIN_EXE_dunix"));
    assert!(dunix().args(["man", "--dir"]).arg(&dir).status().unwrap().success());
    let page = fs::read_to_string(dir.join("dunix-run.1")).unwrap();
    assert!(page.contains("make \\-j12"), "the examples are in the page");
    fs::remove_dir_all(&dir).unwrap();
    let nowhere = dunix().args(["man", "--dir", "/dev/null/man"]).output().unwrap();
    assert!(stderr(&nowhere).starts_with("dunix: /dev/null/man: "), "{}", stderr(&nowhere));
    for shell in ["bash", "zsh", "fish"] {
        let script = dunix().args(["completions", shell]).output().unwrap();
        assert!(stdout(&script).contains("explain"), "{shell}");
    }
}

#[test]
fn metrics_are_those_of_the_node_that_is_asked() {
    let fabric = Fabric::start("metrics");
    let of = |arguments: &[&str]| stdout(&fabric.output(&[&["metrics"], arguments].concat()));
    assert_eq!(of(&[]), "# of n1\n# EOF\n");
    assert_eq!(of(&["--node", "n2"]), "# of n2\n# EOF\n");
}

#[test]
fn checkpoint_leaves_all_of_an_image_or_nothing() {
    use std::os::unix::fs::PermissionsExt;
    let fabric = Fabric::start("checkpoint");
    let (known, folder) = (KNOWN.to_string(), fabric.run_dir.join("images"));
    fs::create_dir(&folder).unwrap();
    let names = || -> Vec<_> {
        fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    };
    let place = folder.join("image");
    let file = place.to_str().unwrap();
    let output = fabric.output(&["checkpoint", &known, file]);
    assert!(output.status.success(), "{}", stderr(&output));
    assert_eq!(
        stdout(&output),
        "image of process 4711 on n2 taken: 4.0K of memory, frozen for 8.2 ms; it goes on\n"
    );
    let image = fs::read(&place).unwrap();
    assert_eq!((image.len(), image[0], image[100_000]), (100_001, b'a', b'z'));
    assert_eq!(fs::metadata(&place).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(names(), ["image"]);

    let stopped = fabric.output(&["checkpoint", "--stop", "--json", &known, file]);
    let said: serde_json::Value = serde_json::from_slice(&stopped.stdout).unwrap();
    assert_eq!(said["Taken"]["stopped"], true, "it was told that the image is durable");

    fs::write(&place, "before").unwrap();
    let gone = fabric.output(&["checkpoint", "99", file]);
    assert_eq!(gone.status.code(), Some(1));
    assert_eq!(fs::read(&place).unwrap(), b"before");
    assert_eq!(names(), ["image"], "nothing half is left");

    let link = folder.join("link");
    std::os::unix::fs::symlink(&place, &link).unwrap();
    let no_file = fabric.output(&["checkpoint", &known, link.to_str().unwrap()]);
    assert!(stderr(&no_file).contains("not a regular file"), "{}", stderr(&no_file));
    assert!(link.is_symlink());

    let nowhere = fabric.output(&["checkpoint", &known, "/nowhere/image"]);
    assert_eq!(nowhere.status.code(), Some(1));
    assert!(stderr(&nowhere).starts_with("dunix: /nowhere/image: "), "{}", stderr(&nowhere));
    let full = fabric.output(&["checkpoint", "--stop", &known, "/dev/full/image"]);
    assert_eq!(full.status.code(), Some(1));
}

#[test]
fn restore_relays_and_exits_as_run_does() {
    use std::io::Write;
    let fabric = Fabric::start("restore");
    let place = fabric.run_dir.join("image");
    fs::write(&place, vec![1; 200_000]).unwrap();
    let file = place.to_str().unwrap();
    let mut command = fabric.dunix(&["restore", file]);
    let mut restored = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    restored.stdin.take().unwrap().write_all(b" and input").unwrap();
    let output = restored.wait_with_output().unwrap();
    assert_eq!(stdout(&output), "200000 and input", "{}", stderr(&output));
    assert_eq!(output.status.code(), Some(7));

    fs::write(&place, [b"bad".as_slice(), &[0; 2_000_000]].concat()).unwrap();
    let refused = fabric.output(&["restore", file]);
    assert_eq!(refused.status.code(), Some(125));
    assert_eq!(stderr(&refused), format!("dunix: {file}: the image is damaged at byte 0\n"));
    assert_eq!(stderr(&fabric.output(&["restore", "/"])), "dunix: /: a directory is no image\n");
    let missing = fabric.output(&["restore", "/nowhere/image"]);
    assert_eq!(missing.status.code(), Some(125));
    assert_eq!(fabric.output(&["restore"]).status.code(), Some(125));
}

#[test]
fn who_is_not_root_is_told_to_be() {
    use std::os::unix::{fs::PermissionsExt, process::CommandExt};
    let fabric = Fabric::start("user");
    // The build directory may be closed to him.
    let copy = fabric.run_dir.join("dunix");
    assert!(
        std::process::Command::new("cp")
            .arg(env!("CARGO_BIN_EXE_dunix"))
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    for (path, mode) in
        [(&fabric.run_dir, 0o755), (&copy, 0o755), (&fabric.run_dir.join("fake"), 0o700)]
    {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }
    let mut ps = std::process::Command::new(copy);
    let output =
        ps.arg("ps").env_clear().env("DUNIX_RUN_DIR", &fabric.run_dir).uid(1000).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(125) && said.contains("run dunix as root"), "{said}");
}
