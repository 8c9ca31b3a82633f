//! Shared memory that has a name or a key, mapped files, and message queues are the fabric's: programs of all nodes find them, and who
//! uses them goes there, unless their pages come to him. And what a program has said of its own memory goes with it.

use super::dialogue::Dialogue;
use dunix_conformance::{Lab, Scenario, Verdict};
use std::collections::BTreeSet;

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("named_memory_is_one_for_all_nodes", |lab| take_turns(lab, "name")),
    Scenario::new("large_named_memory_is_at_one_node", |lab| take_turns(lab, "large")),
    Scenario::new("large_memory_is_read_at_all_nodes", large_memory_is_read_at_all_nodes),
    Scenario::new("segments_of_two_nodes_meet", segments_of_two_nodes_meet),
    Scenario::new("a_segment_is_one_for_all_nodes", |lab| take_turns(lab, "key")),
    Scenario::new("a_mapped_file_is_one_for_all_nodes", |lab| take_turns(lab, "file")),
    Scenario::new(
        "memory_that_is_written_as_a_file_is_seen_by_all",
        memory_that_is_written_as_a_file_is_seen_by_all,
    ),
    Scenario::new(
        "who_writes_to_what_he_has_mapped_does_not_wait",
        who_writes_to_what_he_has_mapped_does_not_wait,
    ),
    Scenario::new("numbers_of_semaphores_keep_a_process", numbers_of_semaphores_keep_a_process),
    Scenario::new("what_was_removed_keeps_nobody", what_was_removed_keeps_nobody),
    Scenario::new("remapped_pages_keep_a_process", remapped_pages_keep_a_process),
    Scenario::new("marks_of_memory_go_along", marks_of_memory_go_along),
    Scenario::new("files_of_nodes_are_told_apart", files_of_nodes_are_told_apart),
    Scenario::new("a_message_queue_is_one_for_all_nodes", a_message_queue_is_one_for_all_nodes),
    Scenario::new("programs_in_memory_are_sent_nowhere", programs_in_memory_are_sent_nowhere),
];

const TURNS: &str = include_str!("turns.py");

/// Removes what the programs of [`TURNS`] have made, from whichever node; what is removed is gone everywhere.
const REMOVE: &str = "
import _posixshmem, ctypes, sys
kind, name = sys.argv[1:]
libc = ctypes.CDLL(None)
if kind == 'key':
    print(libc.shmctl(libc.shmget(0x5475726E, 16, 0), 0, None), libc.shmget(0x5475726E, 16, 0))
elif kind == 'file':
    print(*(libc.unlink(f'/var/tmp/{name}'.encode()) for _ in range(2)))
else:
    print(*(libc.shm_unlink(f'/{name}'.encode()) for _ in range(2)))
print(*(libc.sem_unlink(f'/{name}.{n}'.encode()) for n in (0, 1, 0)))
";

/// One of two programs that take turns.
struct Player {
    dialogue: Dialogue,
    pid: String,
}

impl Player {
    /// Starts it at a node; it has had its first turn when this returns, if the other one plays.
    fn start(lab: &Lab, node: &str, arguments: [&str; 3]) -> Result<Player, String> {
        let place = ["run", "--node", node, "--", "python3", "-c", TURNS];
        let (dialogue, pid) = Dialogue::start(lab.command(&[&place[..], &arguments].concat()))?;
        Ok(Player { dialogue, pid: pid.trim().to_owned() })
    }
}

fn take_turns(lab: &Lab, kind: &str) -> Verdict {
    let name = format!("{}-turns-{kind}", lab.name);
    let first = Player::start(lab, "n2", [kind, &name, "0"])?;
    let second = Player::start(lab, "n3", [kind, &name, "1"])?;
    for (mover, with, node) in
        [(&first, &second, "n1"), (&second, &first, "n2"), (&first, &second, "n3")]
    {
        let moved = lab.dunix(&["move", &mover.pid, node])?;
        let is_alone = kind == "name";
        if moved.status != 0 || moved.stdout.contains(&format!("with {}", with.pid)) == is_alone {
            return Err(format!("dunix move to {node}: {moved}"));
        }
    }
    first.dialogue.end("in order\n")?;
    second.dialogue.end("in order\n")?;
    let removed =
        lab.dunix(&["run", "--node", "n1", "--", "python3", "-c", REMOVE, kind, &name])?;
    if removed.stdout == "0 -1\n0 0 -1\n" { Ok(()) } else { Err(removed.to_string()) }
}

/// A file in a folder of `/dev/shm`: one program writes to it, others read it, all by mappings.
const ARRAY: &str = "
import hashlib, mmap, os, sys
path, size = '/dev/shm/arrays/one', 8 << 20
def node(): return open('/proc/self/status').read().split('Node:')[1].split()[0]
if sys.argv[1] == 'write':
    os.mkdir(os.path.dirname(path))
    with open(path, 'wb') as file: file.write(os.urandom(size))
with open(path, 'rb') as file: memory = mmap.mmap(file.fileno(), size, access=mmap.ACCESS_READ)
def digest(): return hashlib.sha256(memory).hexdigest()
print(node(), digest(), flush=True)
sys.stdin.readline()
if sys.argv[1] == 'write':
    with open(path, 'r+b') as file: mmap.mmap(file.fileno(), size)[5 << 20] ^= 1
    assert open(path, 'rb').read() == memory[:]
    print(node(), digest(), flush=True)
    sys.stdin.readline()
    os.unlink(path)
    os.rmdir(os.path.dirname(path))
else:
    print(node(), digest(), flush=True)
";

fn large_memory_is_read_at_all_nodes(lab: &Lab) -> Verdict {
    let start = |node, part| {
        let place = ["run", "--node", node, "--", "python3", "-c", ARRAY, part];
        Dialogue::start(lab.command(&place))
    };
    let (mut writer, first) = start("n2", "write")?;
    let readers = [start("n1", "read")?, start("n3", "read")?];
    let content = |line: &str| line.split_whitespace().nth(1).map(str::to_owned);
    let second = writer.ask("\n")?;
    if !first.starts_with("n2") || !second.starts_with("n2") || first == second {
        return Err(format!("{first:?}, then {second:?}"));
    }
    for ((reader, line), node) in readers.into_iter().zip(["n1", "n3"]) {
        if !line.starts_with(node) || content(&line) != content(&first) {
            return Err(format!("{node} reads {line:?}, not {first:?}"));
        }
        reader.end(&second.replace("n2", node))?;
    }
    writer.end("")
}

/// stat(2): device and number name one file, as PyTorch and SQLite have it. Each node's kernel numbers its files in memory from 1.
fn files_of_nodes_are_told_apart(lab: &Lab) -> Verdict {
    const FILES: usize = 20;
    /// The numbers of all nodes' files overlap.
    const MAKES: &str = "
import os, sys
number = 0
while number < 5000:
    file = os.open('/dev/shm', os.O_RDWR | os.O_TMPFILE)
    number = os.fstat(file).st_ino & 0xffffffff
    os.close(file)
for at in range(20):
    file = os.fstat(os.open(f'/dev/shm/apart.{sys.argv[1]}.{at:02}', os.O_RDWR | os.O_CREAT))
    print(file.st_dev, file.st_ino)
";
    const LOOKS: &str = "
import os
names = sorted(f'/dev/shm/apart.n{node}.{at:02}' for node in (1, 2, 3) for at in range(20))
for name in names:
    file = os.fstat(os.open(name, os.O_RDONLY))
    print(file.st_dev, file.st_ino)
    os.unlink(name)
";
    let run = |node: &str, program| {
        lab.dunix(&["run", "--node", node, "--", "python3", "-c", program, node])
    };
    let mut made = String::new();
    for node in ["n1", "n2", "n3"] {
        made += &run(node, MAKES)?.stdout;
    }
    let seen = run("n2", LOOKS)?;
    let files: BTreeSet<&str> = made.lines().collect();
    let number = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
    let own: BTreeSet<u64> = files.iter().filter_map(|l| Some(number(l)? & 0xffff_ffff)).collect();
    if own.len() == 3 * FILES {
        return Err("no two files have the same number at their nodes".into());
    }
    if files.len() != 3 * FILES || seen.stdout != made {
        return Err(format!("{} files of {}: {made:?}, then {seen}", files.len(), 3 * FILES));
    }
    Ok(())
}

/// What a program writes to a file without mapping it is seen by those who have it mapped, wherever its pages were.
fn memory_that_is_written_as_a_file_is_seen_by_all(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import mmap, os, sys
file = os.open('/dev/shm/as-a-file', os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 8192)
memory = mmap.mmap(file, 8192)
print(os.getpid(), flush=True)
for line in sys.stdin:
    if line != '\\n': memory[4096:4099] = line.strip().encode()
    print(memory[4096:4099].decode(), flush=True)
";
    let start = |node| {
        Dialogue::start(lab.command(&["run", "--node", node, "--", "python3", "-c", PROGRAM]))
    };
    let ((mut one, _), (mut two, _)) = (start("n2")?, start("n3")?);
    for (node, text) in [("n1", "abc"), ("n2", "def"), ("n3", "ghi")] {
        two.ask("own\n")?;
        let write = format!(
            "printf {text} | dd of=/dev/shm/as-a-file bs=1 seek=4096 conv=notrunc status=none"
        );
        lab.dunix(&["run", "--node", node, "--", "sh", "-c", &write])?;
        for reader in [&mut one, &mut two] {
            let seen = reader.ask("\n")?;
            if seen != format!("{text}\n") {
                return Err(format!("{node} has written {text}, and it is {seen:?}"));
            }
        }
    }
    one.end("")?;
    two.end("")
}

/// Pages of a file that are written back for a write to it wait for no other question, in a directory that the node has to itself, too.
fn who_writes_to_what_he_has_mapped_does_not_wait(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import mmap, os, sys, time
os.makedirs(sys.argv[1])
os.chdir(sys.argv[1])
files, begun = [], time.monotonic()
for turn in range(20):
    file = os.open(f'{turn}', os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 8192)
    files.append((file, mmap.mmap(file, 8192)))
    for file, memory in files[-3:]:
        memory[0] = turn
        os.mkdir(f'{turn}-{file}')
        os.pwrite(file, bytes([turn]), 4096)
        assert memory[0] == memory[4096] == turn
print(time.monotonic() - begun < 4)
";
    let folder = lab.folder("own/mapped");
    let run = lab.dunix(&["run", "--node", "n2", "--", "python3", "-c", PROGRAM, &folder])?;
    if run.stdout == "True\n" { Ok(()) } else { Err(run.to_string()) }
}

/// They mean nothing at another node.
fn numbers_of_semaphores_keep_a_process(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import ctypes, os, sys
libc = ctypes.CDLL(None)
id = libc.semget(0, 1, 0o1600)
print(os.getpid(), flush=True)
sys.stdin.read()
print(libc.semctl(id, 0, 0), flush=True)
";
    let command = lab.command(&["run", "--node", "n2", "--", "python3", "-c", PROGRAM]);
    let (dialogue, pid) = Dialogue::start(command)?;
    let moved = lab.dunix(&["move", pid.trim(), "n3"])?;
    dialogue.end("0\n")?;
    let is_refused = moved.status == 1 && moved.stderr.contains("System V IPC");
    if is_refused { Ok(()) } else { Err(moved.to_string()) }
}

/// Libraries look so whether there is such memory (Open MPI's does).
fn what_was_removed_keeps_nobody(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import ctypes, os, sys
libc = ctypes.CDLL(None)
libc.shmat.restype = ctypes.c_void_p
id = libc.shmget(0, 4096, 0o1600)
at = libc.shmat(id, None, 0)
libc.shmctl(id, 0, None), libc.shmdt(ctypes.c_void_p(at))
libc.semctl(libc.semget(0, 1, 0o1600), 0, 0)
print(os.getpid(), flush=True)
sys.stdin.read()
";
    let command = lab.command(&["run", "--node", "n2", "--", "python3", "-c", PROGRAM]);
    let (dialogue, pid) = Dialogue::start(command)?;
    let moved = lab.dunix(&["move", pid.trim(), "n3"])?;
    dialogue.end("")?;
    if moved.status == 0 { Ok(()) } else { Err(moved.to_string()) }
}

/// remap_file_pages(2): pages that are mapped nowhere for now would be lost.
fn remapped_pages_keep_a_process(lab: &Lab) -> Verdict {
    const PROGRAM: &str = "
import ctypes, mmap, os, sys
libc, page, count = ctypes.CDLL(None), 4096, 8
memory = mmap.mmap(-1, page * count)
at = ctypes.addressof(ctypes.c_char.from_buffer(memory))
for n in range(count): memory[n * page] = n + 1
def arrange(pages):
    for n, wanted in enumerate(pages):
        place, size = ctypes.c_void_p(at + n * page), ctypes.c_size_t(page)
        assert libc.remap_file_pages(place, size, 0, ctypes.c_size_t(wanted), 0) == 0
if sys.argv[1] == 'away': arrange([0] * count)
print(os.getpid(), flush=True)
sys.stdin.read()
arrange(range(count))
print(*(memory[n * page] for n in range(count)))
";
    for (pages, status, reason) in [("away", 1, ", in another order"), ("there", 0, "")] {
        let place = ["run", "--node", "n2", "--", "python3", "-c", PROGRAM, pages];
        let (dialogue, pid) = Dialogue::start(lab.command(&place))?;
        let moved = lab.dunix(&["move", pid.trim(), "n3"])?;
        dialogue.end("1 2 3 4 5 6 7 8\n")?;
        if moved.status != status || !moved.stderr.contains(reason) {
            return Err(format!("{pages}: {moved}"));
        }
    }
    Ok(())
}

/// A program with a thread, whose stack the kernel marks by itself. It compares what smaps tells of its memory at its beginning and
/// end; `marked`: it has marked some.
const MARKS: &str = "
import ctypes, os, re, sys, threading
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
def memory(flags):
    return ctypes.c_void_p(libc.mmap(None, ctypes.c_size_t(1 << 16), 3, 0x22 | flags, -1, ctypes.c_long(0)))
def marks():
    marks, part = {}, None
    for line in open('/proc/self/smaps'):
        words = line.split()
        if re.match('[0-9a-f]+-', line):
            part = words[0] if '[v' not in line else None
        elif words[0] == 'VmFlags:' and part:
            marks[part] = set(words[1:]) & {'gd', 'lo', 'nr', 'dd', 'dc', 'wf', 'hg', 'nh', 'rr'}
    return {part: marks[part] for part in marks if marks[part]}
threading.Thread(target=threading.Event().wait, daemon=True).start()
sparse = memory(0x4000)
if sys.argv[1] == 'marked':
    locked, dumped, wiped, read = memory(0x2000), memory(0), memory(0), memory(0)
    # Not neighbours, or they would be one.
    pages = ctypes.c_size_t(1 << 15)
    results = [libc.madvise(dumped, pages, 16), libc.madvise(wiped, pages, 18), libc.madvise(read, pages, 1)]
    assert results == [0, 0, 0], results
before = marks()
assert len(before) >= (3 if sys.argv[1] == 'plain' else 7), before
print(os.getpid(), flush=True)
sys.stdin.read()
after = marks()
print({part: (before[part], after.get(part)) for part in before if before[part] != after.get(part)}, flush=True)
";

fn marks_of_memory_go_along(lab: &Lab) -> Verdict {
    for kind in ["plain", "marked"] {
        let command = lab.command(&["run", "--node", "n2", "--", "python3", "-c", MARKS, kind]);
        let (dialogue, pid) = Dialogue::start(command)?;
        for node in ["n3", "n1"] {
            let moved = lab.dunix(&["move", pid.trim(), node])?;
            if moved.status != 0 {
                return Err(format!("{kind}, to {node}: {moved}"));
            }
        }
        dialogue.end("{}\n")?;
    }
    Ok(())
}

/// Does one thing with a POSIX message queue, and tells what came of it.
const QUEUE: &str = "
import ctypes, errno, os, sys, time
queues = ctypes.CDLL('librt.so.1', use_errno=True)
act, name, text = sys.argv[1], sys.argv[2].encode(), sys.argv[3].encode()
if act == 'remove':
    done = queues.mq_unlink(name)
else:
    done = queues.mq_open(name, os.O_RDWR | (os.O_CREAT if act == 'make' else 0), 0o600, None)
if done < 0:
    sys.exit(errno.errorcode[ctypes.get_errno()])
if act == 'take':
    room = ctypes.create_string_buffer(8192)
    count = queues.mq_receive(done, room, 8192, None)
    print(room.raw[:count].decode(), os.listdir('/dev/mqueue'))
elif act != 'remove':
    print(queues.mq_send(done, text, len(text), 0))
if act == 'make':
    # From then on its node looks whether it is still there.
    time.sleep(2.1)
";

fn a_message_queue_is_one_for_all_nodes(lab: &Lab) -> Verdict {
    let steps = [
        ("n2", "make", "one", "0\n"),
        ("n3", "send", "two", "0\n"),
        ("n1", "take", "", "one ['talk']\n"),
        ("n2", "take", "", "two ['talk']\n"),
        ("n3", "remove", "", ""),
        ("n2", "send", "", "ENOENT\n"),
        ("n1", "remove", "", "ENOENT\n"),
    ];
    steps.into_iter().try_for_each(|(node, act, text, expected)| {
        let program = ["python3", "-c", QUEUE, act, "/talk", text];
        let said = lab.dunix(&[&["run", "--node", node, "--"][..], &program].concat())?;
        match said.stdout.clone() + &said.stderr == expected {
            true => Ok(()),
            false => Err(format!("{act} at {node}: {said}, not {expected:?}")),
        }
    })
}

/// shmget(2): no two segments of one machine have the same number, so neither have the first of two nodes, which two databases make.
fn segments_of_two_nodes_meet(_: &Lab) -> Verdict {
    const HOLDS: &str = "
import ctypes, os, sys
libc = ctypes.CDLL(None)
libc.shmat(libc.shmget(0, 4096, 0o600), None, 0)
print(os.getpid(), flush=True)
sys.stdin.read()";
    let lab = Lab::start(2)?;
    let start =
        |node| Dialogue::start(lab.command(&["run", "--node", node, "--", "python3", "-c", HOLDS]));
    let ((one, pid), (two, _)) = (start("n1")?, start("n2")?);
    super::volumes::done(&lab, &["move", pid.trim(), "n2"])?;
    one.end("").and(two.end(""))
}

/// No other node has the file of a program in `/dev/shm`, so none is asked to start it.
fn programs_in_memory_are_sent_nowhere(lab: &Lab) -> Verdict {
    let script = "cp /bin/echo /dev/shm/unsent; for i in 1 2 3 4 5 6; do /dev/shm/unsent -n $i; done; rm /dev/shm/unsent";
    let found = lab.script("--spread", script)?;
    let logs = lab.dunix(&["logs"])?;
    match logs.stdout.lines().find(|line| line.contains("/dev/shm/unsent")) {
        None if found.stdout == "123456" && logs.status == 0 => Ok(()),
        line => Err(format!("{found}; logged: {line:?} {}", logs.stderr)),
    }
}
