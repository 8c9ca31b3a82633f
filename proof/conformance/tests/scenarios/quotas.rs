//! Quotas: `EDQUOT` of write(2), open(2) and kin, from whichever node.

use super::volumes::{Mounted, done, everywhere, expect};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("users_have_quotas", users_have_quotas),
    Scenario::new("room_that_is_taken_ahead_counts_once", room_that_is_taken_ahead_counts_once),
    Scenario::new("a_volume_keeps_its_quota", a_volume_keeps_its_quota),
    Scenario::new("no_name_gets_round_a_quota", no_name_gets_round_a_quota),
];

/// Whom no other scenario knows.
const USER: &str = "4343";

/// Fills a new folder in every way, and says in MiB how far that went.
const FILLS: &str = r#"
import errno, os, shutil
def until_refused(do):
    for count in range(1000):
        try: do(count)
        except OSError as error: return count, errno.errorcode[error.errno]
os.setuid(4343); os.mkdir("own"); os.chdir("own")
fd = os.open("data", os.O_CREAT | os.O_RDWR)
print(*until_refused(lambda _: os.write(fd, bytes(1 << 20))), os.fstat(fd).st_size >> 20)
os.pwrite(fd, bytes(1 << 20), 0); os.fsync(fd); os.unlink("data")
other = os.open("other", os.O_CREAT | os.O_RDWR)
allocate = lambda at: os.posix_fallocate(other, at << 20, 1 << 20)
print(*until_refused(allocate))
os.ftruncate(fd, 90 << 20)
print(until_refused(lambda _: os.copy_file_range(fd, other, 1 << 20, 0))[1], os.fstat(other).st_size >> 20)
print(*until_refused(lambda count: os.mkdir(str(count))))
os.close(fd); os.close(other); os.chdir(".."); shutil.rmtree("own")
"#;

/// What is removed counts while it is open, and what is there can be written over.
fn users_have_quotas(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let volume = Mounted::new(
        lab,
        "quota",
        &["--node", "n2", "--path", &shared.path().display().to_string()],
    )?;
    for (which, folder) in
        [(&[][..], lab.folder("quota")), (&["--volume", "quota"], volume.path.clone())]
    {
        let set = |limits: &[&str]| done(lab, &[&["quota", USER], which, limits].concat());
        set(&["--size", "103000K"])?;
        set(&["--files", "20"])?;
        let script = format!(
            "mkdir -p {folder}; chmod 777 {folder}; cd {folder}; /usr/bin/python3 -c '{FILLS}'"
        );
        expect(&everywhere(lab, &script)?, "100 EDQUOT 100\n0 EDQUOT\nEDQUOT 10\n17 EDQUOT\n")?;
        expect(&listed(lab)?, "4343 0 105472000 0 20")?;
        set(&["--size", "none", "--files", "none"])?;
        expect(&listed(lab)?, "")?;
    }
    volume.remove()
}

/// Neither one that is too deep to be found, nor one that only moves. What a file with holes has can be written over all the same.
fn no_name_gets_round_a_quota(lab: &Lab) -> Verdict {
    const PROGRAM: &str = r#"
import errno, os, sys
def outcome(act, *arguments, **more):
    try: act(*arguments, **more)
    except OSError as error: return errno.errorcode[error.errno]
os.chdir(sys.argv[1]), os.setuid(4343)
deep, long = os.open(".", os.O_RDONLY), "n" * 250
for _ in range(16): os.mkdir(long, dir_fd=deep); deep = os.open(long, os.O_RDONLY, dir_fd=deep)
sparse = os.open("sparse", os.O_CREAT | os.O_RDWR)
os.write(sparse, bytes(1 << 20)), os.ftruncate(sparse, 2 << 20), os.fsync(sparse)
print(outcome(os.mknod, long, dir_fd=deep), outcome(os.rename, "sparse", long, dst_dir_fd=deep))
os.mknod("n" * 70, dir_fd=deep), os.mkdir("o" * 200), os.rename(long, "o" * 200 + "/n" + long)
os.unlink("n" * 70, dir_fd=deep)
rest = os.open("rest", os.O_CREAT | os.O_RDWR)
while not outcome(os.write, rest, bytes(1 << 16)): pass
print(outcome(os.pwrite, sparse, bytes(1 << 20), 0), outcome(os.pwrite, sparse, bytes(1 << 20), 1 << 20))"#;
    let volume = Mounted::new(lab, "round", &["--node", "n1", "--size", "32M"])?;
    let set = |size| done(lab, &["quota", USER, "--volume", "round", "--size", size]);
    let run = |words: &[&str]| {
        let found =
            lab.dunix(&[&["run", "--node", "n2", "--"], words, &[&volume.path]].concat())?;
        Ok::<_, String>(found.stdout + &found.stderr)
    };
    set("4M")?;
    run(&["chown", USER])?;
    expect(
        &run(&["/usr/bin/python3", "-c", PROGRAM])?,
        "ENAMETOOLONG ENAMETOOLONG\nNone EDQUOT\n",
    )?;
    set("1M")?;
    let moves = "cd $0; mv rest restless 2>/dev/null; echo $?; python3 -c 'import os; os.rename(\"rest\", \"sparse\")'; echo $?";
    expect(&run(&["sh", "-c", moves])?, "1\n0\n")?;
    volume.remove()
}

/// What was there before counts until the machine removes it; statvfs(3) shows the quota, and listxattr(2) not where it is kept.
fn a_volume_keeps_its_quota(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let used =
        shared.script("mkdir d; head -c 3000000 /dev/zero > d/f; ln d/f g; du -sB1 | cut -f1")?;
    let (path, used) = (shared.path().display().to_string(), used.stdout.trim().to_owned());
    let volume = Mounted::new(lab, "kept", &["--node", "n2", "--path", &path])?;
    done(lab, &["quota", "--volume", "kept", "--size", "4M"])?;
    volume.remove()?;
    let volume = Mounted::new(lab, "kept", &["--node", "n3", "--path", &path])?;
    expect(&listed(lab)?, &format!("null {used} 4194304 3 null"))?;
    let script = format!(
        "cd {}; echo $(df -B1 --output=size,used . | tail -1); cp g h 2>&1 | sed 's/.*: //'; rm h
         python3 -c 'import os; print(os.listxattr()); os.removexattr(\".\", \"user.dunix.quotas\")' 2>/dev/null || echo refused",
        volume.path
    );
    expect(
        &everywhere(lab, &script)?,
        &format!("4194304 {used}\nDisk quota exceeded\n[]\nrefused\n"),
    )?;
    shared.script("rm g d/f")?;
    let fill = "timeout 10 sh -c 'until head -c 3M /dev/zero > h; do sleep 0.05; done'; rm h";
    everywhere(lab, &format!("cd {}; {fill}", volume.path))?;
    volume.remove()
}

/// Takes room beyond the ends of two files, uses that of the first, and fills holes of the second.
const AHEAD: &str = r#"
import ctypes, errno, os
def tried(do, *arguments):
    try: do(*arguments)
    except OSError as error: return errno.errorcode[error.errno]
M, long = 1 << 20, ctypes.c_long
near, far = (os.open(name, os.O_CREAT | os.O_RDWR) for name in "ab")
for fd, at in (near, 0), (far, 1 << 30): ctypes.CDLL(None).fallocate(fd, 1, long(at), long(M))
print(tried(os.write, near, bytes(M)))
for at in range(8):
    os.ftruncate(far, (at + 1) * M)
    if tried(os.pwrite, far, bytes(M), at * M): break
print(os.fstat(far).st_blocks * 512 < 4 * M, tried(os.mkdir, "d"), tried(os.pwrite, far, b"x", 0))
"#;

/// fallocate(2), `FALLOC_FL_KEEP_SIZE`.
fn room_that_is_taken_ahead_counts_once(lab: &Lab) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    let volume = Mounted::new(lab, "ahead", &["--node", "n2", "--path", &path])?;
    done(lab, &["quota", "--volume", "ahead", "--size", "2200K"])?;
    let script = format!("cd {}; /usr/bin/python3 -c '{AHEAD}'", volume.path);
    expect(&lab.script("--local", &script)?.stdout, "None\nTrue EDQUOT None\n")?;
    volume.remove()
}

fn listed(lab: &Lab) -> Result<String, String> {
    let fields = ["uid", "bytes", "bytes_max", "files", "files_max"];
    let quotas = lab.list("quota")?;
    let words = quotas.iter().flat_map(|quota| fields.map(|field| quota[field].to_string()));
    Ok(words.collect::<Vec<_>>().join(" "))
}
