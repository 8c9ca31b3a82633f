//! What others have in a volume's directory, or do there, or in mounts of their own, gives no guest and no user of the machine anything.

use super::moved::same_here;
use super::volumes::{Mounted, dunix, expect};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict};
use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("files_of_strangers_are_not_nobody_s", files_of_strangers_are_not_nobody_s),
    Scenario::new("numbers_of_removed_files_lead_nowhere", numbers_of_removed_files_lead_nowhere),
    Scenario::new("nobody_is_given_a_file_by_a_swap", nobody_is_given_a_file_by_a_swap),
    Scenario::new("attributes_count_for_memory", attributes_count_for_memory),
    Scenario::new("no_file_passes_for_a_segment", |_| likeness("segment")),
    Scenario::new("no_file_passes_for_a_memfd", |_| likeness("memfd")),
    Scenario::new("no_file_passes_for_a_leased_one", |_| likeness("lease")),
];

/// In a lab of its own, where numbers are low enough for a user to reach them.
fn likeness(case: &str) -> Verdict {
    same_here(&Lab::start(3)?, include_str!("likenesses.py"), case)
}

const PYTHON: &str = "/usr/bin/python3";

/// A directory that a script has prepared, as a volume.
fn shared<'a>(
    lab: &'a Lab,
    name: &'static str,
    script: &str,
) -> Result<(Scratch, Mounted<'a>), String> {
    let directory = Scratch::new()?;
    expect(&directory.script(&format!("exec 2>&1; {script}"))?.stdout, "")?;
    let path = directory.path().display().to_string();
    Ok((directory, Mounted::new(lab, name, &["--node", "n1", "--path", &path])?))
}

/// What a program of Python says in a volume, at another node than that one's.
fn says(lab: &Lab, volume: &Mounted<'_>, program: &str) -> Result<String, String> {
    let run = ["run", "--node", "n2", "--cwd", &volume.path, "--", PYTHON, "-c", program];
    dunix(lab, &run).map(|found| found.stdout + &found.stderr)
}

/// Owners from 65536 on, also in a list of access.
fn files_of_strangers_are_not_nobody_s(lab: &Lab) -> Verdict {
    let prepare = r#"touch user group own listed; chmod 660 *; chmod 644 listed
        chown 100000:0 user; chown 0:100000 group; chown 65534:65534 own
        python3 -c "import os, struct
entries = (1, 6, -1), (2, 4, 100000), (4, 4, -1), (16, 4, -1), (32, 4, -1)
os.setxattr('listed', 'system.posix_acl_access', b'\2\0\0\0' + b''.join(struct.pack('HHi', *it) for it in entries))""#;
    let (_directory, volume) = shared(lab, "strangers", prepare)?;
    let program = "import os
os.setgroups([]), os.setgid(65534), os.setuid(65534)
print([os.access(name, os.R_OK) for name in ('user', 'group', 'own', 'listed')])";
    expect(&says(lab, &volume, program)?, "[False, False, True, True]\n")?;
    volume.remove()
}

/// Most file systems give the number of a removed file to the next one; where none is given again this holds of itself.
fn numbers_of_removed_files_lead_nowhere(lab: &Lab) -> Verdict {
    let (directory, volume) = shared(lab, "reborn", "touch file; mkdir open; sleep 0.02")?;
    let program = "import os, sys
file, folder = os.open('file', os.O_PATH), os.open('open', os.O_RDONLY)
print(flush=True), sys.stdin.read(), os.listdir(), os.stat('other'), os.stat('closed')
def seen(look):
    try: return look()
    except OSError: return ''
print(*seen(lambda: os.listdir(folder)), seen(lambda: open(f'/proc/self/fd/{file}').read()), open('other').read())";
    let mut run = lab.command(&["run", "--node", "n2", "--cwd", &volume.path, "--", PYTHON, "-c"]);
    run.arg(program).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut run = run.spawn().map_err(|error| error.to_string())?;
    let mut lines = BufReader::new(run.stdout.take().ok_or("no output")?).lines();
    lines.next();
    directory
        .script("rm file; printf other > other; rmdir open; mkdir closed; touch closed/name")?;
    // The volume follows the machine before each program.
    says(lab, &volume, "")?;
    drop(run.stdin.take());
    let said: String = lines.map_while(Result::ok).collect();
    run.wait().map_err(|error| error.to_string())?;
    expect(&said, " other")?;
    volume.remove()
}

/// A user of the machine keeps exchanging what his guest makes for what is root's.
fn nobody_is_given_a_file_by_a_swap(lab: &Lab) -> Verdict {
    const SWAPS: &str = "import ctypes
swap = ctypes.CDLL(None).renameat2
while True:
    for made, roots in (b'f', b'file'), (b'd', b'folder'):
        if swap(-100, made, -100, roots, 2) == 0: swap(-100, made, -100, roots, 2)";
    const MAKES: &str = "import contextlib, os, time
os.setuid(1000)
end = time.monotonic() + 2
while time.monotonic() < end:
    for make, remove, name in (os.mknod, os.unlink, 'f'), (os.mkdir, os.rmdir, 'd'):
        with contextlib.suppress(OSError): make(name)
        with contextlib.suppress(OSError): remove(name)";
    let prepare = "chown 1000 .; touch file; mkdir folder; touch folder/secret";
    let (directory, volume) = shared(lab, "swapped", prepare)?;
    let open = |name| std::fs::File::open(directory.path().join(name));
    let roots = open("file").and_then(|file| Ok([file, open("folder")?]));
    let roots = roots.map_err(|error| error.to_string())?;
    let mut swapper = Command::new("setpriv");
    swapper.args(["--pdeathsig=KILL", PYTHON, "-c", SWAPS]).current_dir(directory.path());
    let mut swapper = swapper.spawn().map_err(|error| error.to_string())?;
    let said = says(lab, &volume, MAKES);
    swapper.kill().and_then(|()| swapper.wait()).map_err(|error| error.to_string())?;
    let owners = roots.map(|file| rustix::fs::fstat(file).map(|stat| stat.st_uid));
    expect(&format!("{}{owners:?}", said?), "[Ok(0), Ok(0)]")?;
    volume.remove()
}

/// Files without data do not take more of a node's memory than their volume may.
fn attributes_count_for_memory(lab: &Lab) -> Verdict {
    let volume = Mounted::new(lab, "inodes", &["--size", "32M"])?;
    expect(&says(lab, &volume, "import os; print(os.statvfs('.').f_files)")?, "32768\n")?;
    volume.remove()
}
