//! How long an answer takes from the other node: of a server by TCP, and of a program to the keys of its terminal.

use super::{
    peers::Peers,
    stats::{Ratio, Series},
};
use crate::{fabric::Fabric, interrupt};
use anyhow::{Context, Result};
use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

const RUNS: usize = 5;
/// The port of the fabric's server.
const PORT: &str = "7007";
/// What a way between nodes may add to a round trip, in what one relay adds.
const RELAYS_MAX: f64 = 1.5;
/// From a key to what the program makes of it, in ms, of 95 in 100.
const ECHO_MS_MAX: f64 = 5.0;

/// `serve ADDRESS PORT` answers, `relay ADDRESS PORT` splices to an address of its own, each after having said its port; `ask ADDRESS PORT` says
/// how many us a byte and its answer take at the median.
const TALK: &str = "
import os, socket, sys, threading, time
what, address, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
if address.startswith('fe80'):
    # The interface that has such an address.
    address += '%' + next(line.split()[5] for line in open('/proc/net/if_inet6') if line.startswith('fe80'))
def connect():
    end = socket.create_connection((address, port))
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return end
def accept(address, port):
    family = socket.AF_INET6 if ':' in address else socket.AF_INET
    server = socket.create_server((address, port), family=family)
    print(server.getsockname()[1], flush=True)
    end = server.accept()[0]
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return end
def carry(one, other):
    read, write = os.pipe()
    while count := os.splice(one.fileno(), write, 65536): os.splice(read, other.fileno(), count)
    os._exit(0)
if what == 'serve':
    end = accept(address, port)
    while data := end.recv(64): end.sendall(data)
elif what == 'relay':
    here = accept('::', 0)
    there = connect()
    threading.Thread(target=carry, args=(there, here)).start()
    carry(here, there)
else:
    end, times = connect(), []
    for _ in range(2000):
        start = time.perf_counter()
        end.sendall(b'x'), end.recv(64)
        times.append(time.perf_counter() - start)
    print(sorted(times)[len(times) // 2] * 1e6)
";

/// Presses keys at a terminal whose program, the arguments, writes them back by itself; in ms, how long 95 of 100 take at most.
const PRESS: &str = "
import os, pty, sys, time
pid, master = pty.fork()
if pid == 0: os.execvp(sys.argv[1], sys.argv[1:])
while b'ready' not in os.read(master, 99): pass
times = []
for key in range(300):
    time.sleep(0.005)
    start = time.perf_counter()
    os.write(master, b'k')
    while b'k' not in os.read(master, 99): pass
    times.append(time.perf_counter() - start)
os.write(master, b'q')
os.waitpid(pid, 0)
print(sorted(times)[len(times) * 95 // 100] * 1e3)
";
const ECHO: &str = "import os, tty; tty.setraw(0); os.write(1, b'ready')
while (key := os.read(0, 1)) != b'q': os.write(1, key)";

pub(super) fn measure(binaries: &Path) -> Result<Vec<Ratio>> {
    println!("\nanswers from the other node");
    let fabric = Fabric::start(binaries, "bench", 2, &[])?;
    let peers = Peers::find(binaries, &fabric)?;
    let mut plain = Series::new("a byte and its answer, TCP", "us");
    let mut relayed = Series::new("through a relay by splice(2)", "us");
    let mut twice = Series::new("through one at each node", "us");
    let mut led = Series::new("by the fabric's loopback", "us");
    let mut echo = Series::new("a key of a terminal, p95", "ms");
    for _ in 0..RUNS {
        let address = peers.address();
        let serve = || Talker::start(talk(peers.there("python3"), ["serve", "::", "0"]));
        let here = |what: &str, port: &str| talk(peers.here("python3"), [what, &address, port]);
        let server = serve()?;
        plain.push(asked(&mut here("ask", &server.port))?);
        drop(server);
        let server = serve()?;
        let relay = Talker::start(here("relay", &server.port))?;
        relayed.push(asked(&mut talk(peers.here("python3"), ["ask", "::1", &relay.port]))?);
        drop((relay, server));
        let server = serve()?;
        let far = Talker::start(talk(peers.there("python3"), ["relay", "::1", &server.port]))?;
        let near = Talker::start(here("relay", &far.port))?;
        twice.push(asked(&mut talk(peers.here("python3"), ["ask", "::1", &near.port]))?);
        drop((near, far, server));
        let at = |node| {
            let place = ["run", "--node", node, "--env", "DUNIX_PLACE=local", "--", "python3"];
            fabric.dunix(&place)
        };
        let _server = Talker::start(talk(at("n2"), ["serve", "127.0.0.1", PORT]))?;
        led.push(asked(&mut talk(at("n1"), ["ask", "127.0.0.1", PORT]))?);
        echo.push(asked(&mut keys(&fabric))?);
    }
    println!("{plain}\n{relayed}\n{twice}\n{led}\n{echo}");
    let added =
        |way: &Series| (way.median() - plain.median()) / (relayed.median() - plain.median());
    Ok(vec![
        Ratio::of("what the way to the other node adds / what a relay adds", added(&led))
            .at_most(RELAYS_MAX),
        Ratio::of("what a bare relay at each node adds / the same", added(&twice)),
        Ratio::of("ms from a key to its echo by a program of the other node, p95", echo.median())
            .at_most(ECHO_MS_MAX),
    ])
}

fn talk(mut command: Command, arguments: [&str; 3]) -> Command {
    command.args(["-c", TALK]).args(arguments);
    command
}

/// A terminal on the first node, of a program on the second.
fn keys(fabric: &Fabric) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", PRESS]).stdin(Stdio::null());
    let program = fabric.dunix(&["run", "--node", "n2", "--", "python3", "-c", ECHO]);
    command.arg(program.get_program()).args(program.get_args());
    command
}

fn asked(command: &mut Command) -> Result<f64> {
    let text = String::from_utf8(interrupt::output(command)?)?;
    text.trim().parse().with_context(|| format!("no time: {text}"))
}

/// A server that has said its port; dropped, it ends.
struct Talker {
    program: Child,
    port: String,
}

impl Talker {
    fn start(mut command: Command) -> Result<Talker> {
        let mut program = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut port = String::new();
        BufReader::new(program.stdout.take().context("no output")?).read_line(&mut port)?;
        Ok(Talker { program, port: port.trim().to_owned() })
    }
}

impl Drop for Talker {
    fn drop(&mut self) {
        // One that has answered its client ends by itself.
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}
