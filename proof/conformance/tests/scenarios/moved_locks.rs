//! Locks of a process (fcntl(2), `F_SETLK`) and of its descriptions (`F_OFD_SETLK`) hold when it moves: they exclude others wherever it runs, and end with it.

use dunix_conformance::{Lab, Scenario, Verdict};
use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, ChildStdout, Stdio},
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("locks_move", |lab| locks_move(lab, "alone")),
    Scenario::new("locks_by_shared_descriptions_move", |lab| locks_move(lab, "shared")),
    Scenario::new("locks_of_descriptions_move", |lab| locks_move(lab, "descriptions")),
    Scenario::new("neighbours_wait_their_turn", |lab| {
        super::moved::same_here(lab, include_str!("neighbours_turns.py"), "")
    }),
    // Where nothing of the tree was locked yet.
    Scenario::new("locks_of_a_user_s_mounts_hide_no_others", |_| {
        super::moved::same_here(&Lab::start(3)?, include_str!("own_mounts.py"), "")
    }),
];

/// Locks three parts of a file, by two descriptors, prints its PID, and does what it is told by lines. If they are to be shared, a
/// child that stays behind has the descriptors, too.
const HOLDER: &str = "
import fcntl, os, struct, sys
one, two = (os.open('file', os.O_RDWR | os.O_CREAT) for _ in 'xx')
until, end = os.pipe()
if sys.argv[1] == 'shared' and os.fork() == 0:
    os.close(end)
    os.read(until, 1)
    os._exit(0)
if sys.argv[1] == 'descriptions':
    kinds = {fcntl.LOCK_SH: fcntl.F_RDLCK, fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}
    fcntl.lockf = lambda _, how, count, at: fcntl.fcntl(one, fcntl.F_OFD_SETLK, struct.pack('hhqqi4x', kinds[how], 0, at, count, 0))
fcntl.lockf(one, fcntl.LOCK_EX, 10, 0)
fcntl.lockf(two, fcntl.LOCK_SH, 10, 20)
fcntl.lockf(two, fcntl.LOCK_EX, 0, 100)
print(os.getpid(), flush=True)
for line in sys.stdin:
    if line == 'unlock\\n': fcntl.lockf(two, fcntl.LOCK_UN, 5, 0)
    if line == 'close\\n': os.close(one if sys.argv[1] == 'descriptions' else os.dup(one))
    print('done', flush=True)
";
/// What a process of another node finds: for some bytes whether they can be read, written, and who is in the way.
const PROBE: &str = "
import fcntl, os, struct
fd = os.open('file', os.O_RDWR)
def can(how, at):
    try: fcntl.lockf(fd, how | fcntl.LOCK_NB, 1, at)
    except OSError as error: return error.strerror[0]
    fcntl.lockf(fd, fcntl.LOCK_UN, 1, at)
    return '+'
def who(at):
    flock = struct.pack('hhqqi4x', fcntl.F_WRLCK, 0, at, 1, 0)
    kind, _, first, length, pid = struct.unpack('hhqqi4x', fcntl.fcntl(fd, fcntl.F_GETLK, flock))
    return '' if kind == fcntl.F_UNLCK else f'{pid}:{first}+{length}'
print(*(f'{at}:{can(fcntl.LOCK_SH, at)}{can(fcntl.LOCK_EX, at)}({who(at)})' for at in (0, 9, 10, 20, 99, 100, 4000)))
";

struct Holder {
    child: Child,
    say: ChildStdin,
    hear: BufReader<ChildStdout>,
}

impl Holder {
    fn start(lab: &Lab, folder: &str, how: &str) -> Result<Holder, String> {
        let place = ["run", "--node", "n1", "--cwd", folder, "--", "python3", "-c", HOLDER, how];
        let mut command = lab.command(&place);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(text)?;
        let say = child.stdin.take().ok_or("no input")?;
        let hear = BufReader::new(child.stdout.take().ok_or("no output")?);
        Ok(Holder { child, say, hear })
    }

    fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        self.hear.read_line(&mut line).map_err(text)?;
        Ok(line.trim_end().to_owned())
    }

    fn tell(&mut self, what: &str) -> Verdict {
        writeln!(self.say, "{what}").map_err(text)?;
        match self.line()?.as_str() {
            "done" => Ok(()),
            other => Err(format!("{what}: {other:?}")),
        }
    }
}

fn text(error: std::io::Error) -> String {
    error.to_string()
}

fn locks_move(lab: &Lab, how: &str) -> Verdict {
    let folder = lab.folder(&format!("moved-locks-{how}"));
    lab.dunix(&["run", "--node", "n1", "--", "mkdir", &folder])?;
    let mut holder = Holder::start(lab, &folder, how)?;
    let pid = holder.line()?;
    let who = if how == "descriptions" { "-1" } else { &pid };
    let [all, read, tail] =
        [(0, "10"), (20, "10"), (100, "0")].map(|(at, n)| format!("{who}:{at}+{n}"));
    let held = format!(
        "0:RR({all}) 9:RR({all}) 10:++() 20:+R({read}) 99:++() 100:RR({tail}) 4000:RR({tail})"
    );
    expect(lab, &folder, &held, "before it moves")?;
    for node in ["n2", "n3", "n1", "n2"] {
        let moved = lab.dunix(&["move", &pid, node])?;
        if moved.status != 0 {
            return Err(format!("dunix move {node}: {moved}"));
        }
        expect(lab, &folder, &held, &format!("at {node}"))?;
    }
    holder.tell("unlock")?;
    let rest = format!("{who}:5+5");
    let fewer =
        format!("0:++() 9:RR({rest}) 10:++() 20:+R({read}) 99:++() 100:RR({tail}) 4000:RR({tail})");
    expect(lab, &folder, &fewer, "after it has unlocked a part")?;
    // Closing any descriptor of a file ends a process's locks, closing the last one a description's.
    holder.tell("close")?;
    let free = "0:++() 9:++() 10:++() 20:++() 99:++() 100:++() 4000:++()";
    expect(lab, &folder, free, "after it has closed one")?;
    drop(holder.say);
    let status = holder.child.wait().map_err(text)?;
    if status.success() { Ok(()) } else { Err(format!("the holder ended with {status}")) }
}

/// Probes from each node.
fn expect(lab: &Lab, folder: &str, wanted: &str, when: &str) -> Verdict {
    for node in ["n1", "n2", "n3"] {
        let probe = ["run", "--node", node, "--cwd", folder, "--", "python3", "-c", PROBE];
        let found = lab.dunix(&probe)?;
        if found.stdout.trim_end() != wanted {
            return Err(format!("{when}, from {node}: {found}, not {wanted}"));
        }
    }
    Ok(())
}
