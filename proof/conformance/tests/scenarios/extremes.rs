//! Names, sizes and numbers of files at their limits, and a store that stalls: on the tree and on a volume, from nodes that do not serve them.

use super::dialogue::Dialogue;
use super::volumes::{Mounted, done, expect};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict, run_within};
use std::{process::Command, time::Duration};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("extreme_names_and_sizes", |lab| as_on_the_host(lab, "names loops size")),
    Scenario::long("a_directory_has_100000_entries", |lab| {
        everywhere(lab, "entries", "True\n100000\n[]\n")
    }),
    // The limit is ext4's; the host's file system may have another one, and so has a volume there.
    Scenario::long("a_file_has_65000_names", |lab| {
        expect(&in_fabric(lab, &lab.folder("many-links"), "links")?, "65000 b'0' EMLINK\n1 ['0']\n")
    }),
    Scenario::long("a_store_may_stall", a_store_may_stall),
];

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

/// The same on the tree and on a directory of n1.
fn everywhere(lab: &Lab, cases: &str, wanted: &str) -> Verdict {
    let (shared, name) = (Scratch::new()?, cases.replace(' ', "-"));
    expect(&in_fabric(lab, &lab.folder(&name), cases)?, wanted)?;
    let path = shared.path().display().to_string();
    let volume = Mounted::new(lab, "extremes", &["--node", "n1", "--path", &path])?;
    expect(&in_fabric(lab, &format!("{}/{name}", volume.path), cases)?, wanted)?;
    volume.remove()
}

/// path_resolution(7), symlink(7), lseek(2): 255 bytes, names that are no text, loops of links, 4 GiB and a byte.
fn as_on_the_host(lab: &Lab, cases: &str) -> Verdict {
    let folder = Scratch::new()?;
    let step = |step| {
        output(
            Command::new("/usr/bin/python3")
                .args(["-c", PROGRAM, step, cases])
                .current_dir(folder.path()),
        )
    };
    everywhere(lab, cases, &(step("make")? + &step("look")?))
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
