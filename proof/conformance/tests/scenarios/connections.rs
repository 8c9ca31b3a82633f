//! Connections of processes that move: what they send follows them, and so does what had not been read.

use super::dialogue::Dialogue;
use super::moved::same_here;
use dunix_conformance::{Lab, Scenario, Verdict};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("connections_follow_both_ends", connections_follow_both_ends),
    Scenario::new(
        "connections_follow_who_got_them_elsewhere",
        connections_follow_who_got_them_elsewhere,
    ),
    Scenario::new("moved_connections_are_urgent_and_reset", moved_connections_are_urgent_and_reset),
    Scenario::new("silent_connections_hear_everything", |lab| {
        same_here(lab, include_str!("dozed.py"), "")
    }),
    Scenario::new("who_is_his_own_client_keeps_his_buffers", |lab| {
        same_here(lab, include_str!("own_client.py"), "")
    }),
];

/// What else a connection tells than bytes.
const ENDS: &str = include_str!("../programs/ends.py");
const PROGRAM: &str = include_str!("../programs/connected.py");

/// One end moves, then the other, to each other's node, home, and away again.
fn connections_follow_both_ends(lab: &Lab) -> Verdict {
    let moves =
        [(2, "n2"), (1, "n3"), (2, "n3"), (1, "n2"), (2, "n1"), (1, "n1"), (2, "n3"), (1, "n3")];
    ["tcp", "unix"].iter().try_for_each(|kind| converse(lab, kind, "n1", &moves))
}

/// A server that has left the node where it listens has its connections there, and so have its children, wherever they go.
fn connections_follow_who_got_them_elsewhere(lab: &Lab) -> Verdict {
    const SERVER: &str = "
import os, socket, sys
server = socket.create_server(('127.0.0.1', 0))
print(os.getpid(), flush=True)
sys.stdin.readline()
client = socket.create_connection(server.getsockname())
accepted = server.accept()[0]
child = os.fork()
if child == 0:
    client.close(), server.close()
    while data := accepted.recv(9): accepted.sendall(data)
    os._exit(0)
accepted.close(), server.close()
print(child, flush=True)
while line := sys.stdin.readline():
    client.sendall(line.encode())
    print(client.recv(9).decode(), end='', flush=True)
client.close()
print('nothing was lost' if os.wait()[1] == 0 else 'lost')";
    let place = ["run", "--node", "n1", "--env", "DUNIX_PLACE=local", "--"];
    let command = lab.command(&[&place[..], &["python3", "-c", SERVER]].concat());
    let (mut dialogue, server) = Dialogue::start(command)?;
    move_to(lab, server.trim(), "n2")?;
    let child = dialogue.ask("\n")?;
    is_relayed(lab, child.trim())?;
    for (turn, node) in ["n3", "n2", "n1", "n3"].into_iter().enumerate() {
        move_to(lab, child.trim(), node)?;
        if node != "n1" {
            is_relayed(lab, child.trim())?;
        }
        let word = format!("word {turn}\n");
        let heard = dialogue.ask(&word)?;
        if heard != word {
            return Err(format!("{heard:?} came at {node}"));
        }
    }
    dialogue.end("nothing was lost\n")
}

/// tcp(7), unix(7): `MSG_OOB`, `ECONNRESET`, with one end away from the connection's home or both.
fn moved_connections_are_urgent_and_reset(lab: &Lab) -> Verdict {
    const HERE: &str = "(True, b'before', b'!', b'after') True None None reset\n";
    const THERE: &str = "[b'moved', (True, b'before', b'!', b'after'), 'reset', True] 0\n";
    let turns: [(&str, &[&str]); 4] =
        [("tcp", &["n2"]), ("unix", &["n2"]), ("tcp", &["n3", "n2"]), ("unix", &["n3", "n2"])];
    for (kind, nodes) in turns {
        let place = ["run", "--node", "n1", "--env", "DUNIX_PLACE=local", "--"];
        let command = lab.command(&[&place[..], &["python3", "-c", ENDS, kind]].concat());
        let (mut dialogue, pids) = Dialogue::start(command)?;
        for (pid, node) in pids.split_whitespace().zip(nodes) {
            move_to(lab, pid, node)?;
        }
        let here = dialogue.ask("\n")?;
        if here != HERE {
            return Err(format!("{kind}, {nodes:?}: {here:?}"));
        }
        dialogue.end(THERE).map_err(|error| format!("{kind}, {nodes:?}: {error}"))?;
    }
    Ok(())
}

fn converse(lab: &Lab, kind: &str, node: &str, moves: &[(usize, &str)]) -> Verdict {
    let place = ["run", "--node", node, "--env", "DUNIX_PLACE=local", "--"];
    let program = ["python3", "-c", PROGRAM, kind];
    let (dialogue, line) = Dialogue::start(lab.command(&[&place[..], &program].concat()))?;
    let pids: Vec<&str> = line.split_whitespace().collect();
    for (member, to) in moves {
        let pid = pids.get(*member).ok_or(format!("{line:?}"))?;
        move_to(lab, pid, to)?;
        if *to != node {
            is_relayed(lab, pid).map_err(|error| format!("{kind}, {member} at {to}: {error}"))?;
        }
    }
    dialogue.end("nothing was lost\n")
}

fn move_to(lab: &Lab, pid: &str, node: &str) -> Verdict {
    let moved = lab.dunix(&["move", pid, node])?;
    if moved.status == 0 { Ok(()) } else { Err(format!("dunix move {pid} {node}: {moved}")) }
}

/// A call for each piece would be slow: what a process has of a connection is a socket of its node. That is the connection's own if its home
/// has come there before.
fn is_relayed(lab: &Lab, pid: &str) -> Verdict {
    let told = lab.dunix(&["explain", pid])?;
    let sockets: Vec<&str> = told.stdout.lines().filter(|line| line.contains("socket:[")).collect();
    if sockets.iter().any(|line| line.contains("(relayed, home") || line.contains("(local)")) {
        return Ok(());
    }
    Err(format!("a connection of {pid} is not relayed: {sockets:?}, {}", told.stderr))
}
