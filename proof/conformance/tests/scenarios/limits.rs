//! Limits: nodes whose programs may use a part of their machine's memory, each scenario with a lab of its own, and users who may have so many
//! processes.

use super::{dialogue::Dialogue, moved::same_here};
use dunix_conformance::{Lab, Outcome, Scenario, Verdict};
use std::{
    thread,
    time::{Duration, Instant},
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("memory_of_all_nodes_is_used", memory_of_all_nodes_is_used),
    Scenario::new("a_node_shows_its_own_memory", a_node_shows_its_own_memory),
    Scenario::new("who_does_not_fit_stays", who_does_not_fit_stays),
    Scenario::new("what_a_fork_shares_is_not_copied", what_a_fork_shares_is_not_copied),
    Scenario::new("memory_runs_out_during_a_move", memory_runs_out_during_a_move),
    Scenario::new("want_of_memory_is_logged", want_of_memory_is_logged),
    Scenario::new("users_have_so_many_processes", users_have_so_many_processes),
    Scenario::new("no_user_takes_all_processes", |_| greedy("processes")),
    Scenario::new("no_user_takes_all_threads", |_| greedy("threads")),
    Scenario::new("no_user_takes_all_pidfds", |_| greedy("pidfds")),
    Scenario::new("no_user_takes_all_connections", |_| greedy("connections")),
    Scenario::new("no_user_has_many_subscriptions", |_| greedy("subscriptions")),
    Scenario::new("nothing_lingers_in_a_pidfd", |_| greedy("lingering")),
    Scenario::new("tokens_are_not_read", |lab| same_here(lab, GREEDY, "tokens")),
];

const GREEDY: &str = include_str!("greedy.py");

fn greedy(case: &str) -> Verdict {
    same_here(&Lab::start(1)?, GREEDY, case)
}

const MEMORY: &str = "256M";
const STARTS_WITHIN: Duration = Duration::from_secs(20);

/// Holds as many MiB as its first argument says after so many seconds as the second does, and three more later, when its input has ended, that they are as
/// they were. It listens, as a server does. With a third argument it pauses while its node has fewer MiB free, and gives up after a minute.
const HOLDS: &str = "
import os, socket, sys, time
server = socket.create_server(('127.0.0.1', 0))
mib, seconds = int(sys.argv[1]), float(sys.argv[2])
def free(): return next(int(line.split()[1]) >> 10 for line in open('/proc/meminfo') if line.startswith('MemAvailable:'))
held = []
for at in range(mib):
    end = time.monotonic() + 60
    while sys.argv[3:] and free() < int(sys.argv[3]):
        assert time.monotonic() < end, 'nobody leaves'
        time.sleep(0.1)
    held.append(bytes([at + 1]) * (1 << 20))
    time.sleep(seconds / mib)
print('holds', flush=True)
time.sleep(3), sys.stdin.read()
print(all(part == bytes([at + 1]) * (1 << 20) for at, part in enumerate(held)))
";
const HELD: &str = "holds\nTrue\n";

fn hold(lab: &Lab, node: &str, mib: u32, seconds: f32) -> Result<Outcome, String> {
    let (mib, seconds) = (mib.to_string(), seconds.to_string());
    lab.dunix(&["run", "--node", node, "--", "python3", "-c", HOLDS, &mib, &seconds])
}

/// Five programs that are started on one node come to need more memory than it has. How fast pages leave is the machine's business: they pause when
/// 24 MiB are left, well below the 64 at which a node is short.
fn memory_of_all_nodes_is_used(_: &Lab) -> Verdict {
    let lab = Lab::start_limited(3, MEMORY)?;
    let grows = || lab.dunix(&["run", "--", "python3", "-c", HOLDS, "90", "20", "24"]);
    let outcomes: Vec<_> = thread::scope(|scope| {
        let programs: Vec<_> = (0..5).map(|_| scope.spawn(grows)).collect();
        programs
            .into_iter()
            .map(|program| program.join().map_err(|_| "a panic".to_owned())?)
            .collect()
    });
    for outcome in outcomes {
        let outcome = outcome?;
        if outcome.status != 0 || outcome.stdout != HELD {
            return Err(format!("{outcome}"));
        }
    }
    lab.check_nodes()
}

/// free(1) by `proc_meminfo`(5), getconf(1) by sysinfo(2): in all, and what a program takes of it.
fn a_node_shows_its_own_memory(_: &Lab) -> Verdict {
    const SCRIPT: &str = r#"echo $(($(getconf _PHYS_PAGES) / 256))
perl -e '$held = "x"; $held x= 100 << 20; system "free -m"' | awk '/^Mem:/ { print $2, ($3 >= 100 && $3 < 150), ($3 + $7 >= 254) }'"#;
    let outcome = Lab::start_limited(1, MEMORY)?.script("", SCRIPT)?;
    if outcome.stdout == "256\n256 1 1\n" { Ok(()) } else { Err(outcome.to_string()) }
}

/// A move for which there is not enough memory is refused, with both figures, and the process goes on.
fn who_does_not_fit_stays(_: &Lab) -> Verdict {
    let lab = Lab::start_limited(2, MEMORY)?;
    let holder = |node| {
        let run = ["run", "--node", node, "--", "python3", "-c", HOLDS, "140", "0"];
        Dialogue::start(lab.command(&run))
    };
    let holders = [holder("n1")?, holder("n2")?];
    let moved = lab.dunix(&["move", &pid_of_holder(&lab)?, "n2"])?;
    holders.into_iter().try_for_each(|(holder, _)| holder.end("True\n"))?;
    let is_refused = moved.status == 1 && moved.stderr.contains("MiB of memory free");
    if is_refused { Ok(()) } else { Err(format!("dunix move: {moved}")) }
}

/// A child moves away from its parent, whose pages it has: their node has no room for copies.
fn what_a_fork_shares_is_not_copied(_: &Lab) -> Verdict {
    const FAMILY: &str = "
import os, subprocess, sys
held = b'x' * (72 << 20)
told, telling = os.pipe()
if not (child := os.fork()):
    os.read(told, 1)
    os._exit(held.count(b'x') != len(held))
moved = subprocess.run([sys.argv[1], 'move', '--safe', str(child), 'n2'], stdout=sys.stderr)
os.write(telling, b'.')
print(moved.returncode, os.waitpid(child, 0)[1])
";
    let (lab, dunix) = (Lab::start_limited(2, "128M")?, dunix_conformance::binary()?);
    let run = ["run", "--local", "--", "python3", "-c", FAMILY, &dunix.to_string_lossy()];
    let outcome = lab.dunix(&run)?;
    if outcome.stdout == "0 0\n" { Ok(()) } else { Err(outcome.to_string()) }
}

/// While pages of a process follow, another one takes the memory that they need. One of both is killed, which is said; nothing hangs.
fn memory_runs_out_during_a_move(_: &Lab) -> Verdict {
    let lab = Lab::start_limited(2, MEMORY)?;
    let (there, here, moved) = thread::scope(|scope| {
        let here = scope.spawn(|| hold(&lab, "n1", 150, 0.1));
        let pid = pid_of_holder(&lab);
        let there = scope.spawn(|| hold(&lab, "n2", 200, 0.0));
        let moved = pid.and_then(|pid| lab.dunix(&["move", &pid, "n2"]));
        (there.join(), here.join(), moved)
    });
    let moved = moved?;
    for outcome in [there, here] {
        let outcome = outcome.map_err(|_| "a panic")??;
        let is_whole = outcome.status == 0 && outcome.stdout == HELD;
        if !is_whole && outcome.status != 137 {
            return Err(format!("{outcome}; dunix move: {moved}"));
        }
    }
    lab.check_nodes()
}

/// Who is killed for it is named, and nobody whom another SIGKILL ends.
fn want_of_memory_is_logged(_: &Lab) -> Verdict {
    let lab = Lab::start_limited(1, "128M")?;
    let run = |script| lab.dunix(&["run", "--", "sh", "-c", script]);
    let large = run("echo $$; exec dd if=/dev/zero of=/dev/null bs=160M count=1")?;
    run("kill -9 $$")?;
    let logs = lab.dunix(&["logs"])?.stdout;
    let named = format!("process {} was killed", large.stdout.trim());
    let told = logs.lines().filter(|line| line.contains("for want of memory"));
    // With swap space it lives.
    let is_right = told.map(|line| line.contains(&named)).eq((large.status != 0).then_some(true));
    if is_right { Ok(()) } else { Err(format!("{large}\n{logs}")) }
}

/// Waits until the first node has a process with 130 MiB; its PID.
fn pid_of_holder(lab: &Lab) -> Result<String, String> {
    let started = Instant::now();
    while started.elapsed() < STARTS_WITHIN {
        let holder = lab.list("ps")?.into_iter().find(|process| {
            process["node"] == 1 && process["resident_bytes"].as_u64() > Some(130 << 20)
        });
        if let Some(holder) = holder {
            return Ok(holder["pid"].to_string());
        }
    }
    Err(format!("nobody holds memory: {:?}", lab.list("ps")?))
}

/// Makes children until there may be no more, or ends some of them, and says how many.
const FORKS: &str = "
import os, signal, sys
os.setgid(4244), os.setuid(4244)
if os.fork() == 0:
    os._exit(0)
# From a fork on it counts as the user's that it has become.
os.wait(), print('ready', flush=True)
children = []
for line in sys.stdin:
    word, *count = line.split()
    before = len(children)
    if word == 'fork':
        for _ in range(100):
            try:
                child = os.fork()
            except BlockingIOError:
                break
            if child == 0:
                os.execve('/bin/sleep', ['sleep', '600'], {'DUNIX_PLACE': 'spread'})
            children.append(child)
    for _ in range(int(count[0]) if count else 0):
        os.kill(children[-1], signal.SIGKILL)
        os.waitpid(children.pop(), 0)
    print(len(children) - before, flush=True)
";

/// `dunix limit`: processes of a user are counted on all nodes together, wherever they go, and room that one has no use for is another's.
fn users_have_so_many_processes(lab: &Lab) -> Verdict {
    let limit = |processes| {
        let set = lab.dunix(&["limit", "4244", "--processes", processes])?;
        if set.status == 0 { Ok(()) } else { Err(set.to_string()) }
    };
    let start = |node| {
        let command = lab.command(&["run", "--node", node, "--", "python3", "-c", FORKS]);
        Dialogue::start(command).map(|(program, _)| program)
    };
    limit("12")?;
    let (mut one, mut two) = (start("n1")?, start("n2")?);
    let turns = [(&mut one, "fork\n"), (&mut two, "fork\n")];
    let mut told = Vec::new();
    for (program, word) in turns {
        told.push(program.ask(word)?);
    }
    told.push(one.ask("end 4\n")?);
    told.push(two.ask("fork\n")?);
    told.push(one.ask("fork\n")?);
    // Both programs count, too.
    if told != ["10\n", "0\n", "-4\n", "4\n", "0\n"] {
        return Err(format!("{told:?}"));
    }
    let shown = lab.dunix(&["limit", "--json"])?;
    if !shown.stdout.contains(r#""uid":4244,"user":null,"processes":12,"limit":12"#) {
        return Err(shown.to_string());
    }
    limit("none")?;
    two.ask("end 4\n")?;
    one.ask("end 6\n")?;
    one.end("").and(two.end(""))
}
