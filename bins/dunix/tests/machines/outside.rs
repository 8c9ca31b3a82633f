//! Programs of a fabric and other machines: who is started with `--outside` reaches them, and they reach what `dunix expose` shows.

use crate::UP;
use crate::rig::{Keys, Link, Machine, Routes};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Listens at an address, and tells each client its own.
const SERVER: &str = "
import socket, sys
listener = socket.create_server((sys.argv[1], int(sys.argv[2])))
print('up', flush=True)
while True:
    client, address = listener.accept()
    client.sendall(address[0].encode())
    client.close()
";

/// The same of datagrams, whose clients have a port on loopback.
const UDP_SERVER: &str = "
import socket, sys
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(('0.0.0.0', int(sys.argv[1])))
print('up', flush=True)
while True:
    said, client = server.recvfrom(70000)
    server.sendto(said.upper(), client)
";

/// Sends datagrams from two sockets at a time, the second a large one, and prints who got what.
const UDP_CLIENT: &str = "
import socket, sys
said = [b'one', b'x' * 9000]
for port in sys.argv[2:]:
    clients = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in said]
    for client, word in zip(clients, said):
        client.settimeout(10)
        client.sendto(word, (sys.argv[1], int(port)))
    print([client.recv(70000) == word.upper() for client, word in zip(clients, said)])
";

/// Answers what is sent to a group at an interface, or to all, with where it was sent to.
const MEMBER: &str = "
import sys
from socket import *
member = socket(type=SOCK_DGRAM)
member.setsockopt(IPPROTO_IP, IP_ADD_MEMBERSHIP, inet_aton('239.1.2.3') + inet_aton(sys.argv[1]))
member.setsockopt(IPPROTO_IP, 8, 1), member.bind(('', int(sys.argv[2])))
print('up', flush=True)
while True:
    _, [(_, _, info)], _, client = member.recvmsg(9, 99)
    member.sendto(inet_ntoa(info[8:]).encode(), client)
";

/// Sends to both, to the group by the interface with an index unless that is 0, and prints the answers. Then whether an interface with
/// an address of IPv4 offers multicast.
const SEEKER: &str = "
import fcntl, struct, sys
from socket import *
seeker = socket(type=SOCK_DGRAM)
seeker.settimeout(10), seeker.setsockopt(SOL_SOCKET, SO_BROADCAST, 1)
seeker.setsockopt(IPPROTO_IP, IP_MULTICAST_IF, struct.pack('8xi', int(sys.argv[1])))
for host in '239.1.2.3', '255.255.255.255':
    for _ in range(20): seeker.sendto(b'', (host, int(sys.argv[2])))
    print(*{seeker.recv(99).decode() for _ in range(20)})
flags = lambda name: struct.unpack('16xH22x', fcntl.ioctl(seeker, 0x8913, struct.pack('40s', name.encode())))[0]
print(any(flags(name) & 0x1000 for _, name in if_nameindex() if name in ('lo', 'tap0')))
";

/// What a server at an address says, or why there is none.
const CLIENT: &str = "
import socket, sys
for port in sys.argv[2:]:
    try:
        with socket.create_connection((sys.argv[1], port), 10) as server: print(server.recv(99).decode())
    except OSError as error: print(error.strerror)
";

/// A command that works until the test ends.
struct Working(Child);

impl Working {
    /// Starts it, and waits for its first line.
    fn start(mut command: Command) -> Working {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn();
        let mut working = Working(child.expect("it starts"));
        let (mut line, said) = (String::new(), working.0.stdout.take().expect("piped"));
        BufReader::new(said).read_line(&mut line).expect("read");
        assert_eq!(line, "up\n");
        working
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn python(space: &str, program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", space, "/usr/bin/python3", "-c", program]).args(arguments);
    command
}

#[test]
fn programs_reach_other_machines_as_those_of_theirs_do_even_if_their_way_is_killed() {
    let routes = Routes::new(2);
    let _server = Working::start(python(&routes.spaces()[1], SERVER, &["10.0.1.2", "8000"]));
    let keys = Keys::new("outside", 1);
    let mut machine = Machine::start(&routes.spaces()[0], &["node", &keys.file(1), "--outside"]);
    machine.wait_until_says(UP);
    let ask = |arguments: &[&str]| {
        machine.dunix(&[&["run", "--", "/usr/bin/python3", "-c", CLIENT][..], arguments].concat())
    };
    assert_eq!(ask(&["10.0.1.2", "8000", "8001"]), "10.0.0.2\nConnection refused\n");
    // The node listens there, on its machine: neither by loopback nor by what stands for the machine is that reached.
    assert_eq!(ask(&["127.0.0.1", "4747"]), "Connection refused\n");
    assert_eq!(ask(&["198.18.0.2", "4747"]), "Network is unreachable\n");
    machine.kill_helpers_program("slirp4netns");
    let again = ["run", "--", "/usr/bin/python3", "-c", CLIENT, "10.0.1.2", "8000"];
    machine.wait_until_prints(&again, |said| said == "10.0.0.2\n");
    machine.end();
}

/// Only its daemon is on the link of a node: a server that takes anybody has no address there, and no client a route.
#[test]
fn programs_are_not_on_the_link_of_their_machine() {
    const INTERFACES: &str = "import socket; print(*(name for _, name in socket.if_nameindex()))";
    let (link, keys) = (Link::new(2), Keys::new("apart", 2));
    let (one, two) = (crate::up(&link, &keys, 1), crate::up(&link, &keys, 2));
    for node in ["n1", "n2"] {
        let said = one.dunix(&["run", "--node", node, "--", "/usr/bin/python3", "-c", INTERFACES]);
        assert!(said.starts_with("lo") && !said.contains("fab0"), "{said}");
    }
    two.end();
    one.end();
}

/// Programs find it as that of their way out, and tell it each other. Only n1 has such a way.
#[test]
fn the_address_of_the_fabric_reaches_all_nodes() {
    const FIND: &str = "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.connect(('10.0.1.2', 9)); print(end=s.getsockname()[0])";
    let routes = Routes::new(2);
    let keys = Keys::new("address", 2);
    let mut one = Machine::start(&routes.spaces()[0], &["node", &keys.file(1), "--outside"]);
    one.wait_until_says(UP);
    let mut two =
        Machine::start(&routes.spaces()[1], &["node", &keys.file(2), "--peer", "10.0.0.2"]);
    two.wait_until_says(UP);
    let run = |node| ["run", "--node", node, "--", "/usr/bin/python3", "-c"];
    let address = &one.dunix(&[&run("n1")[..], &[FIND]].concat())[..];
    for (server, client, port) in [("n1", "n2", "8001"), ("n2", "n1", "8002")] {
        let serve = |node, program: &[&str]| one.command(&[&run(node)[..], program].concat());
        let _servers = [&[SERVER, address, port][..], &[UDP_SERVER, port]]
            .map(|it| Working::start(serve(server, it)));
        let ask = |program| one.dunix(&[&run(client)[..], &[program, address, port]].concat());
        assert_eq!([ask(CLIENT).trim(), ask(UDP_CLIENT).trim()], [address, "[True, True]"]);
        let second = serve(client, &[SERVER, address, port]).output().expect("nsenter runs");
        assert!(String::from_utf8_lossy(&second.stderr).contains("already in use"), "{second:?}");
    }
    two.end();
    one.end();
}

/// At n1 and n3 they go by the way out unless `lo` is chosen; n2 has `lo` alone.
#[test]
fn multicast_and_broadcast_cross_between_nodes_with_a_way_out_and_without() {
    let routes = Routes::new(3);
    let keys = Keys::new("many", 3);
    let mut one = Machine::start(&routes.spaces()[0], &["node", &keys.file(1), "--outside"]);
    one.wait_until_says(UP);
    let join = |node: u8, more: &[&str]| {
        let file = keys.file(node.into());
        let words = [&["node", &file, "--peer", "10.0.0.2"][..], more].concat();
        let mut machine = Machine::start(&routes.spaces()[usize::from(node - 1)], &words);
        machine.wait_until_says(UP);
        machine
    };
    let (two, three) = (join(2, &[]), join(3, &["--outside"]));
    let run = |node, program| ["run", "--node", node, "--", "/usr/bin/python3", "-c", program];
    let (default, loopback) = (["0.0.0.0", "0"], ["127.0.0.1", "1"]);
    for (member, seeker, [address, index], port) in [
        ("n1", "n2", default, "8001"),
        ("n2", "n1", default, "8002"),
        ("n1", "n3", default, "8003"),
        ("n1", "n3", loopback, "8004"),
    ] {
        let serving = [&run(member, MEMBER)[..], &[address, port]].concat();
        let _member = Working::start(one.command(&serving));
        let said = one.dunix(&[&run(seeker, SEEKER)[..], &[index, port]].concat());
        assert_eq!(said, "239.1.2.3\n255.255.255.255\nTrue\n", "port {port}");
    }
    three.end();
    two.end();
    one.end();
}

/// Whichever node a server is on.
#[test]
fn servers_see_the_addresses_of_clients_from_outside() {
    let routes = Routes::new(3);
    let keys = Keys::new("exposed", 2);
    let mut one = Machine::start(&routes.spaces()[0], &["node", &keys.file(1)]);
    one.wait_until_says(UP);
    let peer = ["node", &keys.file(2), "--peer", "10.0.0.2"];
    let mut two = Machine::start(&routes.spaces()[1], &peer);
    two.wait_until_says(UP);
    let serve = |node: &str, port: &str| {
        let program =
            ["run", "--node", node, "--", "/usr/bin/python3", "-c", SERVER, "0.0.0.0", port];
        Working::start(one.command(&program))
    };
    let _servers = [serve("n1", "8001"), serve("n2", "8002")];
    let answer = |node: &str, port: &str| {
        let program = ["run", "--node", node, "--", "/usr/bin/python3", "-c", UDP_SERVER, port];
        Working::start(one.command(&program))
    };
    let _answering = [answer("n1", "8003"), answer("n2", "8004")];
    let ports = ["81:8001", "82:8002", "83:8003/udp", "84:8004/udp"];
    let mut exposed = one.command(&[&["expose"][..], &ports].concat());
    let mut exposed = Working(exposed.stderr(Stdio::piped()).spawn().expect("it starts"));
    let said = BufReader::new(exposed.0.stderr.take().expect("piped"));
    let lines: Vec<String> =
        said.lines().take(ports.len()).map(|line| line.expect("read")).collect();
    assert!(lines[1].starts_with("port 82 leads to port 8002"), "{lines:?}");

    let client = python(&routes.spaces()[2], CLIENT, &["10.0.0.2", "81", "82"]).output();
    let told = String::from_utf8(client.expect("ip runs").stdout).expect("text");
    assert_eq!(told, "10.0.2.2\n10.0.2.2\n");
    let client = python(&routes.spaces()[2], UDP_CLIENT, &["10.0.0.2", "83", "84"]).output();
    let told = String::from_utf8(client.expect("ip runs").stdout).expect("text");
    assert_eq!(told, "[True, True]\n[True, True]\n");
    drop(exposed);
    two.end();
    one.end();
}
