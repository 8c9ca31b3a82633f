//! Links between nodes, and the way in from outside.

use crate::{WAITS, start, start_with, wait_until};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn programs_run_over_a_trusted_link() {
    let Some(mut lab) = start_with("trusted", WAITS, |lab| lab.arg("--trust-link")) else { return };
    let nodes = lab.ask(&["nodes"]);
    let sum = lab.ask(&["run", "--spread", "--", "sh", "-c", "seq 2000000 | cat | cksum"]);
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert_eq!(nodes.matches("(not encrypted)").count(), 2, "{nodes}");
    let native = Command::new("sh").args(["-c", "seq 2000000 | cksum"]).output().unwrap();
    assert_eq!(sum.as_bytes(), native.stdout);
}

#[test]
fn programs_run_over_a_link_that_delays_and_loses() {
    let Some(mut lab) = start_with("slow", WAITS, |lab| lab.args(["--latency=2ms", "--loss=1%"]))
    else {
        return;
    };
    let nodes: Vec<serde_json::Value> =
        serde_json::from_str(&lab.ask(&["nodes", "--json"])).unwrap();
    let sum = lab.ask(&["run", "--spread", "--", "sh", "-c", "seq 200000 | cat | cksum"]);
    let mut places = Vec::new();
    // That takes many rounds of gossip.
    let know_distance = !dunix_scenarios::is_full()
        || wait_until(Duration::from_secs(60), || {
            let nodes: Vec<dunix_admin_api::NodeInfo> =
                serde_json::from_str(&lab.ask(&["nodes", "--json"])).unwrap();
            places = nodes.iter().map(|node| node.coordinate_us.map(f64::from)).collect();
            let [_, [x2, y2, height2], [x3, y3, height3]] = places[..] else { return false };
            (3000.0..8000.0).contains(&((x2 - x3).hypot(y2 - y3) + height2 + height3))
        });
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    assert!(know_distance, "{places:?}");
    let far = nodes.iter().filter(|node| node["rtt_us"].as_u64() >= Some(4000));
    assert_eq!(far.count(), 2, "{nodes:?}");
    let native = Command::new("sh").args(["-c", "seq 200000 | cksum"]).output().unwrap();
    assert_eq!(sum.as_bytes(), native.stdout);
}

#[test]
fn nodes_start_that_are_continents_apart() {
    let Some(mut lab) = start_with("far", WAITS, |lab| lab.arg("--latency=110ms")) else { return };
    let nodes: Vec<serde_json::Value> =
        serde_json::from_str(&lab.ask(&["nodes", "--json"])).unwrap();
    lab.input.write_all(b"0\n").unwrap();
    assert_eq!(lab.end(), 0);
    let far = nodes.iter().filter(|node| node["rtt_us"].as_u64() >= Some(220_000));
    assert_eq!(far.count(), 2, "{nodes:?}");
}

/// A port of this machine leads to a server of the fabric, wherever it runs, with all bytes and each end of a connection.
#[test]
fn a_server_is_reached_from_outside() {
    const SERVER: &str =
        "import socket; s = socket.create_server(('127.0.0.1', 8123)); print('up', flush=True)
while True:
    c, _ = s.accept(); text = c.makefile('rb').read(); c.sendall(text.upper()); c.close()";
    let Some(lab) = start("outside", "echo up; read line") else { return };
    let dunix = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dunix"));
        command.args(["--fabric", &lab.name]).args(arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut server = dunix(&["run", "--node", "n2", "--", "/usr/bin/python3", "-c", SERVER]);
    let mut line = String::new();
    BufReader::new(server.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "up\n");
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let mut exposed = dunix(&["expose", "--address", "127.0.0.1", &format!("{port}:8123")]);
    BufReader::new(exposed.stderr.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains(&format!("port {port} leads to port 8123")), "{line}");
    for length in [0, 5, 3 << 20] {
        let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let mut sender = connection.try_clone().unwrap();
        let sending = std::thread::spawn(move || {
            sender.write_all(&vec![b'x'; length]).unwrap();
            sender.shutdown(Shutdown::Write).unwrap();
        });
        let mut answer = Vec::new();
        connection.read_to_end(&mut answer).unwrap();
        sending.join().unwrap();
        assert_eq!(answer.len(), length);
        assert!(answer.iter().all(|byte| *byte == b'X'));
    }
    exposed.kill().unwrap();
    exposed.wait().unwrap();
    let is_closed = || TcpStream::connect(("127.0.0.1", port)).is_err();
    assert!(wait_until(Duration::from_secs(5), is_closed), "the port outlives the command");
    server.kill().unwrap();
    server.wait().unwrap();
    writeln!(&lab.input, "end").unwrap();
    assert_eq!(lab.end(), 0);
}
