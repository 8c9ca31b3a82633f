//! `dunix-sim`: one run of the simulator, and what an idle fabric costs; `cargo xtask sim` builds and starts it.

use dunix_sim::{Plan, idle, run};
use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask sim --nodes N --seed S [--steps K] [--active A] [--crashes C] [--cuts P] [--returns] [--durable | --holds] [--rare] [--latency US] [--pause US]
       cargo xtask sim --idle --nodes N --seed S

  --nodes N      so many nodes (default 20)
  --seed S       of all chance (default 0): the same seed gives the same trace
  --steps K      things that programs do (default 1500)
  --active A     programs run on the first A nodes only (default all)
  --crashes C    nodes that die (default 0)
  --cuts P       times that the network falls apart or a connection is lost (default 0)
  --returns      nodes that died or were cut off come back as new ones; node 1 says so before
  --durable      the same, but node 1 may lose power, and is waited for when it falls silent
  --holds        as --returns, but node 1 stays; programs move with locks, connections, and pipes that they write to
  --rare         programs do rarer things, too: subreapers, siblings, pidfds, kill -1, moves of the stopped
  --latency US   how long a message takes at most, microseconds (default 5000)
  --pause US     the time between two steps at most, microseconds (default 10000)
  --idle         nothing happens: what does a node cost per second?";

/// Virtual seconds over which an idle fabric is measured.
const IDLE_SECONDS: u32 = 20;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|word| word == "--help" || word == "-h") {
        return tell(USAGE);
    }
    let Some((seed, plan, is_idle)) = read(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if is_idle { tell(idle(seed, plan.nodes, IDLE_SECONDS)) } else { tell(run(seed, plan)) }
}

/// Prints a result; a reader that has had enough is no failure.
fn tell(result: impl Display) -> ExitCode {
    match writeln!(std::io::stdout(), "{result}") {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("dunix-sim: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn read(arguments: &[String]) -> Option<(u64, Plan, bool)> {
    const FLAGS: [&str; 5] = ["--idle", "--returns", "--durable", "--holds", "--rare"];
    let [is_idle, returns, durable, holds, rare] =
        FLAGS.map(|flag| arguments.iter().any(|argument| argument == flag));
    let is_flag = |argument: &&String| FLAGS.contains(&argument.as_str());
    let rest: Vec<&String> = arguments.iter().filter(|argument| !is_flag(argument)).collect();
    let value = |name: &str, default: u64| {
        let at = rest.iter().position(|argument| *argument == name);
        at.map_or(Some(default), |at| rest.get(at + 1)?.parse().ok())
    };
    let names =
        ["--nodes", "--seed", "--steps", "--active", "--crashes", "--cuts", "--latency", "--pause"];
    let is_known = rest.len().is_multiple_of(2)
        && !(durable && holds)
        && rest.iter().step_by(2).all(|argument| names.contains(&argument.as_str()));
    let small = |name: &str, default: u64| u32::try_from(value(name, default)?).ok();
    let nodes = small("--nodes", 20).filter(|nodes| is_known && *nodes > 0)?;
    let calm = Plan::calm(nodes);
    let plan = Plan {
        active: small("--active", nodes.into())?.clamp(1, nodes),
        steps: value("--steps", calm.steps)?,
        crashes: small("--crashes", 0)?,
        cuts: small("--cuts", 0)?,
        returns: returns || durable || holds,
        durable,
        holds,
        rare,
        latency_us_max: value("--latency", calm.latency_us_max)?.max(1),
        pause_us_max: value("--pause", calm.pause_us_max)?.max(1),
        ..calm
    };
    Some((value("--seed", 0)?, plan, is_idle))
}
