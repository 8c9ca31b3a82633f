//! Names, sizes and numbers of files at their limits, and a store that stalls: on the tree and on each kind of volume, from nodes that do not serve them.

use super::dialogue::Dialogue;
use super::servers::Server;
use super::volumes::{Mounted, done, expect};
use Kind::{Directory, Memory, Served, Shared, Tree, View};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict, run_within};
use std::{process::Command, time::Duration};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("extreme_names_and_sizes", |lab| {
        as_on_the_host(lab, &[Tree, Directory], "names loops size holes")
    }),
    Scenario::long("extreme_names_and_sizes_on_other_volumes", |lab| {
        as_on_the_host(lab, &[Memory, View, Shared], "names loops size holes")?;
        // 9P cannot tell of holes.
        as_on_the_host(lab, &[Served], "names loops size")
    }),
    Scenario::long("a_directory_has_100000_entries", |lab| many_entries(lab, &[Tree, Directory])),
    Scenario::long("other_volumes_have_100000_entries", |lab| {
        many_entries(lab, &[Memory, View, Shared])
    }),
    Scenario::long("a_file_has_65000_names", |lab| many_links(lab, &[Tree, View])),
    Scenario::long("files_of_other_volumes_have_65000_names", |lab| {
        many_links(lab, &[Memory, Shared])
    }),
    Scenario::long("a_server_has_many_entries_and_names", a_server_has_many_entries_and_names),
    Scenario::long("a_store_may_stall", a_store_may_stall),
];

/// Where files are; n1 serves them.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Tree,
    Directory,
    Memory,
    View,
    Shared,
    Served,
}

const PROGRAM: &str = include_str!("extremes.py");
/// For one step, on a busy machine.
const LIMIT: Duration = Duration::from_secs(900);

fn output(command: &mut Command) -> Result<String, String> {
    let outcome = run_within(command, LIMIT)?;
    if outcome.status == 0 { Ok(outcome.stdout) } else { Err(outcome.to_string()) }
}

/// Has one node make the files of some cases in a new folder, and another one look at them.
fn in_fabric(lab: &Lab, folder: &str, cases: &str) -> Result<String, String> {
    done(lab, &["run", "--node", "n1", "--", "mkdir", folder])?;
    let step = |node, step| {
        let place = ["run", "--node", node, "--cwd", folder, "--"];
        output(lab.command(&place).args(["python3", "-c", PROGRAM, step, cases]))
    };
    Ok(step("n2", "make")? + &step("n3", "look")?)
}

/// The same on the tree, or on a new volume.
fn on(lab: &Lab, kind: Kind, cases: &str) -> Result<String, String> {
    let (shared, name) = (Scratch::new()?, cases.replace(' ', "-"));
    shared.script("chmod 755 .")?;
    let path = shared.path().display().to_string();
    let server = matches!(kind, Served).then(Server::start).transpose()?;
    let served = server.as_ref().map(Server::source);
    let source = match kind {
        Tree => return in_fabric(lab, &lab.folder(&name), cases),
        Directory => vec!["--path", &path],
        Memory => vec!["--size", "256M"],
        View => vec!["--cow", "--path", &path],
        Shared => vec!["--shared", "--path", &path],
        Served => served.iter().flatten().map(String::as_str).collect(),
    };
    let nodes: &[&str] = if matches!(kind, Shared) { &["n1", "n2", "n3"] } else { &["n1"] };
    for node in nodes {
        done(lab, &[&["volume", "create", "extremes", "--node", node], &source[..]].concat())?;
    }
    let volume = Mounted::of(lab, "extremes")?;
    let found = in_fabric(lab, &format!("{}/{name}", volume.path), cases)?;
    volume.remove().map(|()| found)
}

fn everywhere(lab: &Lab, kinds: &[Kind], cases: &str, wanted: &str) -> Verdict {
    kinds.iter().try_for_each(|&kind| {
        let verdict = on(lab, kind, cases).and_then(|found| expect(&found, wanted));
        verdict.map_err(|error| format!("{kind:?}: {error}"))
    })
}

fn many_entries(lab: &Lab, kinds: &[Kind]) -> Verdict {
    everywhere(lab, kinds, "entries", "True\n100000\n[]\n")
}

/// link(2). The limit of the tree and of views is ext4's; other volumes have that of their store, which may be higher.
fn many_links(lab: &Lab, kinds: &[Kind]) -> Verdict {
    kinds.iter().try_for_each(|&kind| {
        let found = on(lab, kind, "links")?;
        let is_own = matches!(kind, Tree | View);
        let found = if is_own { found } else { found.replace("no limit", "EMLINK") };
        expect(&found, "EMLINK\n65000 b'0'\n1 ['0']\n").map_err(|it| format!("{kind:?}: {it}"))
    })
}

/// Its host makes them, and few are used: each takes a dozen questions to the server.
fn a_server_has_many_entries_and_names(lab: &Lab) -> Verdict {
    const LOOKS: &str = "python3 -c 'import os, sys; print(len({it.inode() for it in os.scandir(sys.argv[1])}))' entries
        ls links | wc -l
        stat -c %h links/64999; rm links/1; ln links/0 links/more; rm links/2; stat -c %h links/more
        rm entries/*999; : > entries/new; ls entries | wc -l";
    let server = Server::start()?;
    let source @ [.., export] = &server.source();
    let mut make = Command::new("/usr/bin/python3");
    output(make.args(["-c", PROGRAM, "make", "entries links"]).current_dir(export))?;
    let volume = Mounted::new(lab, "extremes", &source.each_ref().map(String::as_str))?;
    let look = ["run", "--node", "n2", "--cwd", &volume.path, "--", "sh", "-euc", LOOKS];
    expect(&output(&mut lab.command(&look))?, "100000\n65000\n65000\n64999\n99901\n")?;
    volume.remove()
}

/// path_resolution(7), symlink(7), lseek(2): 255 bytes, names that are no text, loops of links, 4 GiB and a byte.
fn as_on_the_host(lab: &Lab, kinds: &[Kind], cases: &str) -> Verdict {
    let folder = Scratch::new()?;
    let step = |step| {
        output(
            Command::new("/usr/bin/python3")
                .args(["-c", PROGRAM, step, cases])
                .current_dir(folder.path()),
        )
    };
    everywhere(lab, kinds, cases, &(step("make")? + &step("look")?))
}

/// Who waits for a store that does not answer gets `EIO`, at the store's node and elsewhere; afterwards all is as before.
fn a_store_may_stall(lab: &Lab) -> Verdict {
    /// The host has every open of a file wait for `lease-break-time`, 45 s, or until this ends.
    const STALLS: &str = "
import fcntl, os, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
fcntl.fcntl(os.open(sys.argv[1], os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(flush=True)
sys.stdin.read()
print('ended')
";
    let shared = Scratch::new()?;
    shared.script("echo there > f")?;
    let path = shared.path().display().to_string();
    let volume = Mounted::new(lab, "stalls", &["--node", "n1", "--path", &path])?;
    let read = |node| {
        let script = "cat f 2>&1 || true";
        output(&mut lab.command(&[
            "run",
            "--node",
            node,
            "--cwd",
            &volume.path,
            "--",
            "sh",
            "-c",
            script,
        ]))
    };
    let mut stalls = Command::new("/usr/bin/python3");
    stalls.args(["-c", STALLS, "f"]).current_dir(&path);
    let (stalls, _) = Dialogue::start(stalls)?;
    let (there, elsewhere) = std::thread::scope(|scope| {
        let there = scope.spawn(|| read("n1"));
        let elsewhere = read("n2");
        (there.join().unwrap_or_else(|_| Err("it panicked".into())), elsewhere)
    });
    stalls.end("ended\n")?;
    expect(&(there? + &elsewhere?), &"cat: f: Input/output error\n".repeat(2))?;
    expect(&(read("n1")? + &read("n2")?), "there\nthere\n")?;
    volume.remove()
}
