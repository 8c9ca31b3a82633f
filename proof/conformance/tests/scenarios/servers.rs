//! Servers of files that speak 9P, as volumes and as a user's own mounts: also those that lie, are silent, or go.

use super::volumes::{LIMIT, Mounted, done, dunix, everywhere, expect, use_as_the_tree, use_git};
use dunix_conformance::{Lab, Scenario, Scratch, Verdict};
use std::{
    fs,
    io::{Read, Write},
    os::unix::net::{UnixListener, UnixStream},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("a_server_is_a_volume", a_server_is_a_volume),
    Scenario::new("former_paths_lead_nowhere_at_a_server", former_paths_lead_nowhere_at_a_server),
    Scenario::new("a_user_mounts_a_server_for_himself", a_user_mounts_a_server_for_himself),
    Scenario::new("a_silent_file_system_holds_up_no_node", a_silent_file_system_holds_up_no_node),
    Scenario::new("servers_may_lie_and_go", servers_may_lie_and_go),
    Scenario::new("servers_may_make_errors_up", servers_may_make_errors_up),
    Scenario::long("a_server_of_plan_9_is_a_volume", a_server_of_plan_9_is_a_volume),
];

/// Scenarios that hold on files of a server, too.
const ON_SERVERS: [&str; 11] = [
    "interpreter_scripts",
    "shared_offset_read",
    "shared_offset_write",
    "written_before_exit",
    "directory_is_kept",
    "descriptors_are_kept",
    "unlinked_files_live_on",
    "names_change_at_once",
    "parts_are_locked_for_descriptions",
    "scripts_lock",
    "named_pipes",
];

/// A server of a directory that speaks 9P (diod), ended when dropped.
pub(super) struct Server {
    process: Child,
    address: String,
    shared: Scratch,
}

impl Server {
    pub(super) fn start() -> Result<Server, String> {
        let shared = Scratch::new()?;
        let export = shared.path().join("files");
        fs::create_dir(&export).map_err(|error| error.to_string())?;
        let address = shared.path().join("socket").display().to_string();
        let mut diod = Command::new("diod");
        diod.args(["--foreground", "--no-auth", "--logdest", "stderr"]).stderr(Stdio::null());
        diod.args(["--listen", &address, "--export"]).arg(&export);
        let process = diod.spawn().map_err(|error| format!("diod: {error}"))?;
        let server = Server { process, address, shared };
        let until = Instant::now() + LIMIT;
        while UnixStream::connect(&server.address).is_err() {
            if Instant::now() > until {
                return Err("diod does not listen".to_owned());
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(server)
    }

    pub(super) fn source(&self) -> [String; 4] {
        let export = self.shared.path().join("files").display().to_string();
        ["--9p".to_owned(), self.address.clone(), "--export".to_owned(), export]
    }

    fn end(&mut self) -> Verdict {
        let ended = self.process.kill().and_then(|()| self.process.wait());
        ended.map(drop).map_err(|error| error.to_string())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // One that has ended already is what is wanted.
        let _ = self.end();
    }
}

/// Names the first file that inotify(7) says `IN_CLOSE_WRITE` of, when another node reads one and then writes one.
const CLOSES: &str = r#"
import ctypes, os, subprocess, sys
libc = ctypes.CDLL(None)
libc.inotify_add_watch(queue := libc.inotify_init(), b"r", 8)
subprocess.run([sys.argv[1], "run", "--node", "n3", "--", "sh", "-c", "cat r/f >/dev/null; : >r/written"], check=True)
event = os.read(queue, 4096)
print(event[16:].split(b"\0")[0].decode())
"#;

/// What a server shows that speaks 9P is a volume, good enough for git(1) and for who locks, links and removes what is open.
fn a_server_is_a_volume(lab: &Lab) -> Verdict {
    let server = Server::start()?;
    let source = server.source();
    let source: Vec<&str> = source.iter().map(String::as_str).collect();
    let notes = Mounted::new(lab, "notes", &source)?;
    let at = &notes.path;
    use_git(lab, at)?;
    // It may change by itself.
    let file = server.shared.path().join("files/r/f");
    fs::write(&file, "changed\n").map_err(|error| error.to_string())?;
    expect(&everywhere(lab, &format!("cat {at}/r/f"))?, "changed\n")?;
    let binary = dunix_conformance::binary()?.display().to_string();
    let watch =
        ["run", "--node", "n2", "--cwd", at, "--", "/usr/bin/python3", "-c", CLOSES, &binary];
    expect(&lab.dunix(&watch)?.stdout, "written\n")?;
    use_as_the_tree(lab, &notes, |name| ON_SERVERS.contains(&name))?;
    notes.remove()
}

/// diod knows files by the paths that they were found by, follows links in them, and is root.
fn former_paths_lead_nowhere_at_a_server(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "import os, sys
os.chdir(sys.argv[1])
def refused(act, *arguments):
    try: act(*arguments)
    except OSError: return True
for leave in lambda: (os.unlink('d/secret'), os.rmdir('d')), lambda: os.rename('d', 'e'):
    os.mkdir('d'), open('d/secret', 'w').close()
    file = os.open('d/secret', os.O_RDWR)
    leave(), os.symlink(sys.argv[2], 'd')
    acts = (os.fchmod, 0o666), (os.fchown, 7, 7), (os.ftruncate, 1), (os.setxattr, 'user.a', b'b')
    print([refused(act, file, *more) for act, *more in acts], flush=True)
    os.unlink('d')
log = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)
os.write(log, b'old'), os.rename('log', 'log.1'), open('log', 'w').write('new')
os.ftruncate(log, 1), os.write(log, b'k'), print(open('log').read(), open('log.1').read())
own = os.open('own', os.O_WRONLY | os.O_CREAT)
os.link('own', 'lock'), os.unlink('lock'), os.ftruncate(own, 1)
open('program', 'r+').write('other')";
    let server = Server::start()?;
    let prepare = "mkdir outside; echo secret > outside/secret; chmod 600 outside/secret
        echo program > files/program; chmod 4755 files/program";
    server.shared.script(prepare)?;
    let source = server.source();
    let volume = Mounted::new(lab, "paths", &source.each_ref().map(String::as_str))?;
    let outside = server.shared.path().join("outside").display().to_string();
    let program = ["/usr/bin/python3", "-c", PROGRAM, &volume.path, &outside];
    let found = dunix(lab, &[&["run", "--node", "n2", "--"], &program[..]].concat())?;
    let look = "stat -c '%a %u %s' outside/secret files/e/secret files/program";
    expect(&server.shared.script(look)?.stdout, "600 0 7\n666 7 1\n755 0 8\n")?;
    let wanted = "[True, True, True, True]\n[None, None, None, None]\nnew ok\n";
    expect(&found.stdout, wanted).map_err(|differs| format!("{differs}: {}", found.stderr))?;
    volume.remove()
}

/// user_namespaces(7): a user's server on one node, and his program on another; nobody else sees the mount.
fn a_user_mounts_a_server_for_himself(lab: &Lab) -> Verdict {
    let script =
        format!("DUNIX={:?}\n{}", dunix_conformance::binary()?, include_str!("entered.sh"));
    let found = dunix(lab, &["run", "--node", "n1", "--", "bash", "-euc", &script])?;
    let wanted =
        "one\n1000 1000\nnosuid,nodev\nrun\noutside: 0\nstatus 7\nstatus 143\nignored\n3\n";
    expect(&found.stdout, wanted).map_err(|differs| format!("{differs}: {}", found.stderr))
}

fn a_silent_file_system_holds_up_no_node(lab: &Lab) -> Verdict {
    let user =
        ["setpriv", "--reuid", "1000", "--regid", "1000", "--clear-groups", "unshare", "-Urm"];
    let program =
        ["/usr/bin/python3", "-c", concat!(include_str!("one_file.py"), include_str!("silent.py"))];
    let found = dunix(lab, &[&["run", "--node", "n2", "--"], &user[..], &program].concat())?;
    let wanted = "no terminal\n".repeat(3) + "9\n";
    expect(&found.stdout, &wanted).map_err(|differs| format!("{differs}: {}", found.stderr))
}

/// A server that speaks something else is refused, with a reason; without its server a volume has errors, and can be taken away.
fn servers_may_lie_and_go(lab: &Lab) -> Verdict {
    let folder = Scratch::new()?;
    let address = folder.path().join("liar");
    let liar = UnixListener::bind(&address).map_err(|error| error.to_string())?;
    let address = address.display().to_string();
    let create = ["volume", "create", "lies", "--9p", &address];
    for (answer, wanted) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "no server that speaks 9P answers"),
        // Rversion: 8 KiB, "9P1999".
        (&b"\x13\0\0\0\x65\xff\xff\0\x20\0\0\x06\x009P1999"[..], "the server speaks \"9P1999\""),
        (b"", "no server that speaks 9P answers"),
    ] {
        let refused = thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = liar.accept()?;
                stream.read(&mut [0; 64]).and_then(|_| stream.write_all(answer))
            });
            dunix(lab, &create)
        })?;
        if refused.status != 1 || !refused.stderr.contains(wanted) {
            return Err(format!("{answer:?}: {refused}, not {wanted:?}"));
        }
    }
    drop(liar);
    expect(
        &dunix(lab, &create)?.stderr,
        &format!("dunix: no server answers at {address}: Connection refused (os error 111)\n"),
    )?;
    let mut server = Server::start()?;
    let source = server.source();
    let source: Vec<&str> = source.iter().map(String::as_str).collect();
    let gone = Mounted::new(lab, "gone", &source)?;
    let at = &gone.path;
    done(lab, &["run", "--", "touch", &format!("{at}/f")])?;
    server.end()?;
    let lost = format!("ls {at}/f 2>&1 | sed 's/.*: //'");
    expect(&everywhere(lab, &lost)?, "Input/output error\n")?;
    gone.remove()
}

/// Whatever number a server gives an error, and whatever it says of its root, who asked has an answer, and the volume works on.
fn servers_may_make_errors_up(lab: &Lab) -> Verdict {
    let server = Server::start()?;
    server.shared.script("echo there > files/f")?;
    let address = server.shared.path().join("liar");
    let listener = UnixListener::bind(&address).map_err(|error| error.to_string())?;
    let honest = UnixStream::connect(&server.address).map_err(|error| error.to_string())?;
    let errno = Arc::new(AtomicU32::new(0));
    let said = Arc::clone(&errno);
    // It ends with the server.
    thread::spawn(move || falsify(listener.accept()?.0, honest, &said));
    let [kind, _, option, export] = server.source();
    let source = [&kind, &address.display().to_string(), &option, &export];
    let volume = Mounted::new(lab, "errors", &source.map(String::as_str))?;
    let read = format!("cat {}/f 2>&1 | sed 's/.*: //'", volume.path);
    let lies = [(600, "Input/output error\n"), (38, "Operation not supported\n"), (0, "there\n")];
    let of_root = [IDENTITY, MODE, SIZE].map(|field| (field, "Input/output error\n"));
    for (number, wanted) in of_root.into_iter().chain(lies) {
        errno.store(number, Ordering::SeqCst);
        expect(&everywhere(lab, &read)?, wanted)?;
    }
    volume.remove()
}

/// Bytes of `Rgetattr` after its length, whose upper bits tell a file from others, a directory from a file, and a size from none.
const IDENTITY: u32 = 23;
const MODE: u32 = 25;
const SIZE: u32 = 59;

/// Passes on what a client and a server say, but for such a byte; any other number is the error of each open.
fn falsify(
    mut client: UnixStream,
    mut server: UnixStream,
    errno: &AtomicU32,
) -> std::io::Result<()> {
    const RLERROR: u8 = 7;
    const RLOPEN: u8 = 13;
    const RGETATTR: u8 = 25;
    let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || std::io::copy(&mut from, &mut to));
    loop {
        let mut size = [0; 4];
        server.read_exact(&mut size)?;
        let mut rest = vec![0; u32::from_le_bytes(size) as usize - size.len()];
        server.read_exact(&mut rest)?;
        let lie = errno.load(Ordering::SeqCst);
        if rest[0] == RGETATTR && [IDENTITY, MODE, SIZE].contains(&lie) {
            rest[lie as usize] ^= 0xc0;
        }
        let message = match (lie, &rest[..]) {
            (errno @ 1.., &[RLOPEN, low, high, ..]) => {
                [&[11, 0, 0, 0, RLERROR, low, high][..], &errno.to_le_bytes()].concat()
            }
            _ => [&size[..], &rest].concat(),
        };
        client.write_all(&message)?;
    }
}

/// 9P2000 without extensions, as another's library serves a directory.
fn a_server_of_plan_9_is_a_volume(lab: &Lab) -> Verdict {
    // The library tells files apart by their inode numbers, which a disk gives again.
    let (shared, beside) = (Scratch::within("/dev/shm")?, Scratch::new()?);
    // More than one message holds.
    shared.script("mkdir many; cd many; seq -f %0200g 300 | xargs touch")?;
    let address = beside.path().join("socket");
    let listener = UnixListener::bind(&address).map_err(|error| error.to_string())?;
    let files = ninep::util::local_proxy::LocalProxyFs::new(shared.path())
        .map_err(|error| error.to_string())?;
    // It ends with its connection.
    thread::spawn(move || {
        let mut server = ninep::sync::server::Server::new(files);
        listener.accept().map(|(stream, _)| server.handle_single_client_stream(stream))
    });
    let plain = Mounted::new(lab, "plain", &["--9p", &address.display().to_string()])?;
    use_git(lab, &plain.path)?;
    let script = "mkdir d; seq 100000 > d/long; echo last >> d/long; echo old > d/other; chmod 600 d/long; mv d/long d/other; ls -A d
        stat -c '%a %s' d/other; tail -2 d/other; echo short > d/other; cat d/other
        { rmdir d || ln d/other d/link || ln -s other d/link || cat d/none || true; } 2>&1 | sed 's/.*: //'
        ls many | wc -l; rm -r d; ls";
    let found = everywhere(lab, &format!("cd {}; {script}", plain.path))?;
    let refusals = "Directory not empty\nOperation not permitted\nOperation not permitted\nNo such file or directory";
    expect(&found, &format!("other\n600 588900\n100000\nlast\nshort\n{refusals}\n300\nmany\nr\n"))?;
    plain.remove()
}
