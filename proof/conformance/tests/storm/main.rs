//! Programs that are moved from node to node while they run do what they do on the host: the same
//! output, the same status.
//!
//! A seed is one lab of three nodes in which every process is moved each 50 ms on average, and in
//! it one run of each program. One seed runs always, twenty with `cargo xtask test --full`.
//! In a script, `@usual|full@` stands for the first without `--full` and for the second with it.
//! `${BRIEF_MS-n}` is for how many milliseconds a program runs whose output does not depend on that: on the host it is brief.

use dunix_conformance::{
    Lab, Outcome, Scratch, amount, is_full,
    storm::{Report, in_lab},
    witness,
};
use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, Weak},
    time::{Duration, Instant},
};

const NODES: usize = 3;
/// Time between two moves of a process on average.
const EVERY: &str = "50ms";
/// Of the moves that are asked for and possible, so many in a hundred are done.
const DONE_PERCENT: u64 = 90;
/// How long one program may take under the storm.
const LIMIT: Duration = Duration::from_secs(180);
/// Where the reasons of refusals are explained.
const MANUAL: &str = include_str!("../../../../docs/MOVING.md");
const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// One lab at a time: the machine is busy with one.
static TURN: Mutex<()> = Mutex::new(());

/// A program and what it does on the host.
struct Program {
    name: &'static str,
    script: String,
    expected: Outcome,
}

/// What all seeds share: the folder of what is run, and what it does on the host.
struct Programs {
    /// A copy for the lab, which shows it as it was when the lab first looked.
    inside: PathBuf,
    all: Vec<Program>,
    _scratch: Scratch,
}

impl Programs {
    fn make() -> Result<Programs, String> {
        let scratch = Scratch::new()?;
        let (native, inside) = (scratch.path().join("native"), scratch.path().join("inside"));
        furnish(&native)?;
        let copied = scratch.script("cp -a native inside")?;
        if copied.status != 0 {
            return Err(format!("cp: {copied}"));
        }
        let scripts = [
            ("bash", "mkdir bash; cd bash; bash ../session.sh 2>/dev/null"),
            ("python", "mkdir python; cd python; python3 ../session.py sockets"),
            ("descriptors", SHARING),
            (
                WITNESS,
                "mkdir witnessed; cd witnessed; ../witness ${BRIEF_MS-4000} --without sockets",
            ),
            // Not of a description on its way in a message: its lock is overlooked once its locker has moved away and back.
            (LOCKS, "mkdir locks; cd locks; WITHOUT=sends python3 ../flock.py"),
            (PARTS, "mkdir parts; cd parts; python3 ../locks.py"),
            (COUNTS, COUNTING),
            (MAPS, MAPPING),
            (WRITERS, WRITING),
            (PIECES, IN_PIECES),
            ("pausers", PAUSING),
            ("semaphores", OPENING),
            ("senders", SENDING),
            ("namers", NAMING),
            ("make", BUILD),
            ("privileges", PRIVILEGES),
            // Processes that count in memory that they share: they move as one.
            ("sharers", "./sharers ${BRIEF_MS-@1500|3000@}"),
            // What the kernel says of descriptors and of their process, the same whenever it is asked.
            ("answers", "./answers ${BRIEF_MS-@1000|3000@}"),
            // The same of connections whose bytes begin and cease to be relayed.
            ("connected", "./connected ${BRIEF_MS-@700|2000@}"),
            // Children that are made while other threads close descriptors.
            ("churned", "./churned @3|8@"),
            // Objects of all kinds, which threads make, renumber and close.
            (
                "juggled",
                "./juggled ${BRIEF_MS-@1500|3000@}; ./juggled ${BRIEF_MS-@700|2000@} parts",
            ),
            // Timers that expire all the time.
            ("ticks", "./ticks ${BRIEF_MS-@1000|3000@}"),
            // Signals that another process queues, while threads come and go: each is handled once.
            ("volleys", "./volleys @4|10@"),
            // Waits that end just before a signal comes: none is interrupted.
            ("readied", "./readied @30|100@"),
            // Threads that fork, execute and end at once.
            ("races", "./races 1 @30|200@; echo $?"),
            (CONNECTIONS, "mkdir sockets; cd sockets; ../witness ${BRIEF_MS-2000} --only sockets"),
        ];
        let mut all = Vec::new();
        for (name, script) in scripts {
            if !is_full() && ONLY_IN_FULL.contains(&name) {
                continue;
            }
            let script = with_amounts(script);
            let run = format!("cd {}; BRIEF_MS=200; {script}", native.display());
            let expected = scratch.script(&run)?;
            if expected.stdout.is_empty() {
                return Err(format!("{name} shows nothing on the host: {expected}"));
            }
            all.push(Program { name, script, expected });
        }
        Ok(Programs { inside, all, _scratch: scratch })
    }
}

/// Chooses of each `@usual|full@`.
fn with_amounts(script: &str) -> String {
    let parts = script.split('@').enumerate().map(|(at, part)| match part.split_once('|') {
        Some((usual, full)) if at % 2 == 1 => amount(usual, full),
        _ => part,
    });
    parts.collect()
}

/// The program that shares descriptors with its children.
const SHARING: &str = "mkdir descriptors; cd descriptors; python3 ../descriptors.py \
    pipes stream messages tcp counters files waits copies rights between discarded names unread anew terminals batches";
const DESCRIPTORS: &str = "descriptors.py";
/// The program that watches from inside.
const WITNESS: &str = "witness";
/// The program that locks files.
const LOCKS: &str = "locks";
/// The program that locks parts of files, and one that counts under such locks.
const PARTS: &str = "parts";
const COUNTS: &str = "counts";
/// Scenarios run these without a storm, and other programs here hold locks of each kind.
const ONLY_IN_FULL: [&str; 2] = [LOCKS, PARTS];
/// Four processes add to three numbers in a file, each under a lock of its bytes that is held for a while, and with a second
/// descriptor of the file that stays open. Two lock as processes, two by their descriptions.
const COUNTING: &str = "mkdir counts; cd counts; cat > c.py <<'END'
import fcntl, os, struct, time
def of_description(fd, how, count, at):
    kind = fcntl.F_WRLCK if how == fcntl.LOCK_EX else fcntl.F_UNLCK
    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack('hhqqi4x', kind, 0, at, count, 0))
def opened(): return os.open('n', os.O_RDWR | os.O_CREAT)
def add(fd, at):
    n = int.from_bytes(os.pread(fd, 8, at), 'little')
    time.sleep(0.002)
    os.pwrite(fd, (n + 1).to_bytes(8, 'little'), at)
children = []
for worker in range(4):
    child = os.fork()
    if child == 0:
        fd, spare = opened(), opened()
        lock = fcntl.lockf if worker < 2 else of_description
        for i in range(@30|150@):
            at = (worker + i) % 3 * 8
            lock(fd, fcntl.LOCK_EX, 8, at)
            add(fd, at)
            lock(fd, fcntl.LOCK_UN, 8, at)
        os._exit(0)
    children.append(child)
print([os.waitpid(child, 0)[1] for child in children])
fd = opened()
print([int.from_bytes(os.pread(fd, 8, at), 'little') for at in (0, 8, 16)])
END
python3 c.py";
/// The program that counts in mappings.
const MAPS: &str = "maps";
/// Four processes add to a number in a file, each time by a new mapping, under a lock: who maps it goes to the others.
const MAPPING: &str = "mkdir maps; cd maps; cat > m.py <<'END'
import fcntl, mmap, os
children = []
for worker in range(4):
    child = os.fork()
    if child == 0:
        for i in range(@15|60@):
            fd = os.open('n', os.O_RDWR | os.O_CREAT)
            fcntl.lockf(fd, fcntl.LOCK_EX)
            if os.fstat(fd).st_size == 0:
                os.ftruncate(fd, 4096)
            with mmap.mmap(fd, 4096) as shown:
                n = int.from_bytes(shown[:8], 'little') + 1
                shown[:8] = n.to_bytes(8, 'little')
            fcntl.lockf(fd, fcntl.LOCK_UN)
            os.close(fd)
        os._exit(0)
    children.append(child)
print([os.waitpid(child, 0)[1] for child in children])
print(int.from_bytes(open('n', 'rb').read(8), 'little'))
END
python3 m.py";
/// The program that writes to pipes.
const WRITERS: &str = "writers";
/// Four pipelines whose writers write what they have just made: its pages may be on their way, and the kernel keeps a pipe
/// locked while it waits for one. Whoever carries the pipe's bytes to another node waits with it, and must not be who brings the page.
const WRITING: &str = "mkdir writers; cd writers; cat > w.py <<'END'
import os
for n in range(@5|25@):
    made = b''.join((i * 61 + n).to_bytes(4, 'little') * 1024 for i in range(1024))
    at = 0
    while at < len(made):
        at += os.write(1, memoryview(made)[at:])
END
for i in 1 2 3 4; do python3 w.py | cksum & done; wait";
/// The program that reads and writes much at a time.
const PIECES: &str = "pieces";
/// Calls that a file's home makes in several pieces: moves bring their process there in between.
const IN_PIECES: &str = "cat > pieces.py <<'END'
import os
data, file, wrong = b''.join(n.to_bytes(4, 'little') for n in range(300_000)), os.memfd_create('m'), 0
for turn in range(1, @130|400@):
    new = [data[turn * @9001|3001@:], data[:turn * @9001|3001@]]
    whole, parts = b''.join(new), [bytearray(len(part)) for part in new]
    writes = [(os.write, whole), (os.writev, new), (os.pwrite, whole, 0), (os.pwritev, new, 0)]
    reads = [(os.read, 2 << 20), (os.readv, parts), (os.pread, 2 << 20, 0), (os.preadv, parts, 0)]
    for call, *arguments in writes[turn % 4], reads[turn // 4 % 4]:
        os.lseek(file, 0, os.SEEK_SET)
        result = call(file, *arguments)
        wrong += result not in (whole, len(whole))
    wrong += result != whole and parts != new
print(wrong, 'wrong')
END
python3 pieces.py";
/// Writers that move again and again with nothing to write: their pipes stay open.
const PAUSING: &str = "for i in 1 2 3 4 5 6; do
python3 -uc 'import time; [print(time.sleep(0.6), n) for n in range(@2|5@)]' | cksum & done; wait";
/// Who sends descriptors waits, most of the time, until there is room for his message: moves find him with it in hand.
const SENDING: &str = "cat > s.py <<'END'
import collections, os, socket, time
ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
if os.fork() == 0:
    ours.close()
    wrong = 0
    for n in range(@60|200@):
        _, ends, _, _ = socket.recv_fds(theirs, 4096, 3)
        wrong += [os.read(end, 9) for end in ends] != [b'%d' % (n + i) for i in range(3)]
        for end in ends: os.close(end)
        time.sleep(0.005)
    print(wrong, 'wrong', flush=True)
    os._exit(0)
theirs.close()
ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
waiting = collections.deque()
def prepare(n):
    pipes = [os.pipe() for _ in range(3)]
    for i, (_, writer) in enumerate(pipes):
        os.write(writer, b'%d' % (n + i))
        os.close(writer)
    waiting.append([reader for reader, _ in pipes])
for n in range(30): prepare(n)
for n in range(@60|200@):
    ends = waiting.popleft()
    socket.send_fds(ours, [bytes(4096)], ends)
    for end in ends: os.close(end)
    prepare(n + 30)
print(os.wait()[1])
END
python3 s.py";
/// Processes that share nothing else open a semaphore by its name, again and again, while it and they are being moved.
const OPENING: &str = "cat > n.py <<'END'
import os, subprocess, sys, time
from _multiprocessing import SemLock, sem_unlink
if len(sys.argv) > 1:
    for i in range(@30|100@):
        with SemLock._rebuild(0, 1, 1, sys.argv[1]):
            pass
        time.sleep(0.01)
    sys.exit()
name = f'/storm-{os.getpid()}'
made = SemLock(1, 1, 1, name, False)
openers = [subprocess.Popen([sys.executable, __file__, name]) for _ in range(3)]
print([opener.wait() for opener in openers])
sem_unlink(name)
END
python3 n.py";
/// Calls by names of what stays behind: terminals, files that have none yet, a directory that is locked. The first thread has ended.
const NAMING: &str = "mkdir namers; cd namers; cat > ../t.py <<'END'
import ctypes, fcntl, os, threading, time
def work():
    folder = os.open('.', os.O_RDONLY)
    fcntl.flock(folder, fcntl.LOCK_EX)
    pairs = [os.openpty() for _ in range(3)]
    for n in range(@30|100@):
        pairs.append(os.openpty())
        assert len({os.ttyname(tty) for _, tty in pairs}) == 4
        master, tty = pairs.pop(0)
        named = os.open(os.ttyname(tty), os.O_WRONLY | os.O_NOCTTY)
        os.write(named, b'%d' % n)
        nameless = os.open('.', os.O_TMPFILE | os.O_RDWR)
        os.write(nameless, os.read(master, 9))
        time.sleep(0.01)
        os.link(f'/proc/thread-self/fd/{nameless}', str(n), dst_dir_fd=folder)
        for fd in master, tty, named, nameless: os.close(fd)
    print(sum(open(name).read() == name for name in os.listdir(folder)), os.system('flock -n . true'), flush=True)
threading.Thread(target=work).start()
ctypes.CDLL(None).pthread_exit(None)
END
python3 ../t.py 2>&1";
/// The program that makes TCP connections to itself.
const CONNECTIONS: &str = "sockets";
/// Programs that have more than who executes them, and others that they execute.
const PRIVILEGES: &str = "mkdir privileges; cd privileges
give() { cp ../p $1; chown $2 $1; chmod $3 $1; }
give p 0:0 755; give root 0:0 4755; give both 7:8 6755
as='setpriv --reuid 1000 --regid 1000 --groups 5,6'
for i in @1|1 2 3@; do for p in p root both; do $as ./$p often 60 ./p > $i.$p & done; done
$as ./root odd > odd & $as ./root swap > swap & $as ./root drop ./root > drop & $as ./both x ./root > both.root &
wait; tail -n +1 ?.* odd swap drop both.root";
/// Part of the library, once; then what was made of it, to the byte.
const BUILD: &str = "cd zstd && env -u MAKEFLAGS make -s -j4 \
    $(ls lib/common/@[dptz]|@*.c @|lib/decompress/*.c lib/legacy/zstd_v0[12].c@ | sed 's/c$/o/'); \
    echo $?; sha256sum lib/*/*.o";

fn furnish(folder: &Path) -> Result<(), String> {
    std::fs::create_dir(folder).map_err(|error| error.to_string())?;
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/storm");
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs");
    std::fs::copy(programs.join(DESCRIPTORS), folder.join(DESCRIPTORS))
        .map_err(|error| error.to_string())?;
    for name in ["session.sh", "session.py", "../scenarios/flock.py", "../scenarios/locks.py"] {
        let name = Path::new(name);
        let to = folder.join(name.file_name().unwrap_or_default());
        std::fs::copy(here.join(name), to).map_err(|error| error.to_string())?;
    }
    witness::build(&folder.join("witness"))?;
    let sources = [
        ("p", "privileges.c"),
        ("sharers", "sharers.c"),
        ("answers", "answers.c"),
        ("connected", "connected.c"),
        ("churned", "churned.c"),
        ("juggled", "juggled.c"),
        ("ticks", "ticks.c"),
        ("volleys", "volleys.c"),
        ("readied", "readied.c"),
        ("races", "races.c"),
        ("flails", "flails.c"),
    ];
    for (program, source) in sources {
        let mut compile = Command::new("cc");
        compile.args(["-w", "-pthread", "-o"]).arg(folder.join(program));
        compile.arg(Path::new(WORKSPACE).join("guest/programs").join(source));
        if !compile.status().map_err(|error| error.to_string())?.success() {
            return Err(format!("cc: {source}"));
        }
    }
    let mut unpack = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    unpack.args(["xtask", "unpack"]).arg(folder.join("zstd")).current_dir(WORKSPACE);
    let output = unpack.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("cargo xtask unpack: {}", String::from_utf8_lossy(&output.stderr)))
}

/// The same for all tests that run or wait at this time; the last of them takes it away.
fn programs() -> Result<Arc<Programs>, String> {
    static SHARED: Mutex<Weak<Programs>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock().map_err(|error| error.to_string())?;
    if let Some(programs) = shared.upgrade() {
        return Ok(programs);
    }
    let programs = Arc::new(Programs::make()?);
    *shared = Arc::downgrade(&programs);
    Ok(programs)
}

/// Runs the chosen programs under these seeds and tells all that differs.
fn storm(seeds: std::ops::RangeInclusive<u64>, chosen: fn(&Program) -> bool) -> Result<(), String> {
    let programs = programs()?;
    let _turn = TURN.lock().map_err(|error| error.to_string())?;
    let wrong = seeds.flat_map(|seed| under(seed, &programs, chosen));
    // At once, too: a long run may be ended before its last seed.
    let wrong: Vec<String> = wrong.inspect(|what| println!("FAILED: {what}")).collect();
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("\n")) }
}

fn under(seed: u64, programs: &Programs, chosen: fn(&Program) -> bool) -> Vec<String> {
    let lab = match Lab::start_storm(NODES, EVERY, seed) {
        Ok(lab) => lab,
        Err(error) => return vec![format!("seed {seed}: no lab: {error}")],
    };
    let mut wrong = Vec::new();
    for program in programs.all.iter().filter(|program| chosen(program)) {
        let Program { name, script, expected } = program;
        let begun = Instant::now();
        match in_lab(&lab, &programs.inside, script, LIMIT) {
            Ok(found) if found.agrees_with(expected) => {}
            Ok(found) => wrong.push(format!("{name}: {}", found.difference(expected))),
            Err(error) => wrong.push(format!("{name}: {error}")),
        }
        println!("seed {seed}: {name} took {:.1?}", begun.elapsed());
        if let Err(lost) = lab.check_nodes() {
            wrong.push(format!("after {name}: {lost}"));
            break;
        }
    }
    let said = lab.end();
    let judged = Report::find(&said).and_then(|report| {
        println!("seed {seed}: {report}");
        report.judge(DONE_PERCENT, &is_documented)
    });
    wrong.extend(judged.err());
    wrong.into_iter().map(|what| format!("seed {seed}: {what}")).collect()
}

fn is_documented(reason: &str) -> bool {
    MANUAL.lines().any(|line| line.starts_with(&format!("| `{reason}` |")))
}

#[test]
fn a_storm_shows_to_no_program() -> Result<(), String> {
    const OTHERS: [&str; 8] = [CONNECTIONS, WITNESS, LOCKS, PARTS, COUNTS, MAPS, WRITERS, PIECES];
    storm(1..=1, |program| !OTHERS.contains(&program.name))
}

#[test]
fn a_storm_shows_to_no_witness() -> Result<(), String> {
    storm(1..=1, |program| program.name == WITNESS)
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn twenty_storms_show_to_no_program() -> Result<(), String> {
    storm(2..=21, |_| true)
}

#[test]
fn locks_hold_in_a_storm() -> Result<(), String> {
    storm(1..=1, |program| [LOCKS, PARTS, COUNTS, MAPS].contains(&program.name))
}

#[test]
fn pipes_and_files_are_written_in_a_storm() -> Result<(), String> {
    storm(1..=1, |program| [WRITERS, PIECES].contains(&program.name))
}

#[test]
fn connections_are_made_in_a_storm() -> Result<(), String> {
    storm(1..=1, |program| program.name == CONNECTIONS)
}

/// Three users make calls by chance, side by side: all of their processes can be killed, and no node is lost.
#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn calls_by_chance_harm_nobody_else() -> Result<(), String> {
    const SCRIPT: &str =
        "for user in 1 2 3; do echo 100$user ${user}000 40; done | xargs -P 3 -L 1 ./flails";
    let programs = programs()?;
    let _turn = TURN.lock().map_err(|error| error.to_string())?;
    let lab = Lab::start_storm(NODES, EVERY, 1)?;
    let script = format!("export DUNIX={:?}; {SCRIPT}", dunix_conformance::binary()?);
    let found = in_lab(&lab, &programs.inside, &script, LIMIT)?;
    lab.check_nodes()?;
    if found.status == 0 { Ok(()) } else { Err(found.to_string()) }
}
