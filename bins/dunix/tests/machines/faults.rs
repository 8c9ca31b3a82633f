//! Nodes that die, or are cut off, at each step of a move: the process goes on at one node, or whoever waits for it is told
//! that it was killed. It never runs twice, and of what it writes nothing is lost or doubled.

use crate::rig::{Keys, Link, Machine};
use crate::{UP, nodes_of, start_with_fault, up};
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Instant;

/// Tells the process from others.
const MARK: &str = "4711.9";
/// Counts on its standard output, which leads to another node.
const COUNTS: &str = "import itertools, time
for i in itertools.count(): print(i, flush=True); time.sleep(0.002)";
/// Milliseconds between two numbers, at least.
const PAUSE_MS: u128 = 2;
/// Where the process is, and where it is to go.
const SOURCE: u32 = 2;
const TARGET: u32 = 3;

/// A step, whose node dies there, and whether the process outlives that.
type Fault = (&'static str, u32, bool);

/// Until the source has decided the process is the source's; from then on it is the target's, and in need of both
/// until the last page is there.
const FAULTS: [Fault; 16] = [
    ("packed.before", SOURCE, false),
    ("packed.after", SOURCE, false),
    ("prepared.before", SOURCE, false),
    ("prepared.after", SOURCE, false),
    ("committed.before", SOURCE, false),
    ("committed.after", SOURCE, false),
    ("complete.before", SOURCE, true),
    ("complete.after", SOURCE, true),
    ("offered.before", TARGET, true),
    ("offered.after", TARGET, true),
    ("ready.before", TARGET, true),
    ("ready.after", TARGET, true),
    ("commit.before", TARGET, false),
    ("commit.after", TARGET, false),
    ("adopted.after", TARGET, false),
    ("whole.after", TARGET, false),
];

/// A process that counts, started on the first node and moved to [`SOURCE`].
struct Counting {
    client: Child,
    pid: String,
    lines: Lines<BufReader<ChildStdout>>,
    next: u64,
    read: Instant,
}

impl Counting {
    fn start(at: &Machine) -> Counting {
        let mut command = at.command(&["run", "--node", "n1", "--", "python3", "-c", COUNTS, MARK]);
        let mut client = command.stdout(Stdio::piped()).spawn().expect("nsenter runs");
        let lines = BufReader::new(client.stdout.take().expect("piped")).lines();
        let pid = String::new();
        let mut counting = Counting { client, pid, lines, next: 0, read: Instant::now() };
        assert!(counting.goes_on(), "it does not begin");
        counting.pid = pid_of(&at.dunix(&["ps", "--json"])).expect("it runs").to_string();
        at.dunix(&["move", &counting.pid, &format!("n{SOURCE}")]);
        counting
    }

    /// Reads more than it can have written so far; `false` if that ends before.
    fn goes_on(&mut self) -> bool {
        const MORE: u128 = 200;
        let written = self.read.elapsed().as_millis() / PAUSE_MS;
        self.read = Instant::now();
        for _ in 0..written + MORE {
            let Some(line) = self.lines.next() else { return false };
            assert_eq!(line.expect("read"), self.next.to_string(), "a number is lost or doubled");
            self.next += 1;
        }
        true
    }
}

fn pid_of(json: &str) -> Option<u64> {
    let list: serde_json::Value = serde_json::from_str(json).expect("JSON");
    let has_mark = |process: &&serde_json::Value| {
        process["args"].as_array().is_some_and(|args| args.iter().any(|arg| arg == MARK))
    };
    list.as_array()?.iter().find(has_mark)?["pid"].as_u64()
}

/// What happens to the node.
#[derive(Clone, Copy, PartialEq)]
enum Death {
    Killed,
    /// It lives on, and nobody hears it.
    CutOff,
}

fn check(faults: &[Fault], death: Death) {
    let link = Link::new(3);
    let keys = Keys::new("faults", 3);
    let one = up(&link, &keys, 1);
    let mut others: Vec<Machine> = [SOURCE, TARGET].map(|node| up(&link, &keys, node)).into();
    let mut dead = None;
    for &(step, victim, lives) in faults {
        for (at, node) in [SOURCE, TARGET].into_iter().enumerate() {
            if node == victim || dead == Some(node) {
                drop(others.remove(at));
                let fault = match death {
                    _ if node != victim => String::new(),
                    Death::Killed => step.to_owned(),
                    Death::CutOff => format!("{step}:pause"),
                };
                let mut machine = start_with_fault(&link, &keys, node, &fault);
                machine.wait_until_says(UP);
                others.insert(at, machine);
            }
        }
        // Before the cable is cut its last page has gone.
        let lives = lives || death == Death::CutOff && step.starts_with("committed");
        let begun = Instant::now();
        let mut counting = Counting::start(&one);
        let target = format!("n{TARGET}");
        let mut moving = one.command(&["move", &counting.pid, &target]);
        let moving = moving.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let machine = &mut others[(victim - SOURCE) as usize];
        let cable = victim as usize - 1;
        if death == Death::CutOff {
            let point = format!("DUNIX_FAULT: at {step}");
            let own = format!("n{victim}");
            machine.wait_until_prints(&["logs", "--node", &own], |said| said.contains(&point));
            link.cut(cable);
        }
        let moved = moving.expect("nsenter runs").wait_with_output().expect("wait");
        assert_eq!(counting.goes_on(), lives, "{step}: {moved:?}");
        match death {
            Death::Killed => assert!(machine.has_crashed(), "{step} was never reached"),
            Death::CutOff => link.mend(cable),
        }
        dead = Some(victim);
        let nodes = nodes_of(&one.dunix(&["ps", "--json"]), MARK);
        assert_eq!(nodes.len(), usize::from(lives), "{step}: it runs at {nodes:?}");
        if lives {
            one.dunix(&["kill", "-s", "KILL", &counting.pid]);
        }
        assert_eq!(counting.client.wait().expect("wait").code(), Some(128 + 9), "{step}");
        println!("{step}: {:.1?}", begun.elapsed());
    }
    drop(others);
    one.end();
}

#[test]
fn a_node_dies_at_each_step_of_a_move() {
    check(&FAULTS, Death::Killed);
}

#[test]
#[ignore = "takes minutes: part of `cargo xtask test --full`"]
fn a_node_is_cut_off_at_each_step_of_a_move() {
    check(&FAULTS, Death::CutOff);
}

/// Once it has all its pages, a process has left nothing behind.
#[test]
fn a_node_dies_that_a_process_has_left() {
    let link = Link::new(3);
    let keys = Keys::new("left", 3);
    let [one, two, three] = [1, SOURCE, TARGET].map(|node| up(&link, &keys, node));
    let mut counting = Counting::start(&one);
    one.dunix(&["move", &counting.pid, &format!("n{TARGET}")]);
    assert!(counting.goes_on());
    drop(two);
    assert!(counting.goes_on(), "it needs the node that it came from");
    one.dunix(&["kill", "-s", "KILL", &counting.pid]);
    counting.client.wait().expect("wait");
    three.end();
    one.end();
}
