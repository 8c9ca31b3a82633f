//! A port goes from one node of a link to another.

#[path = "../../transport/tests/support/mod.rs"]
mod support;

use dunix_ids::NodeId;
use dunix_names::{Kind, Names, Ports};
use dunix_transport::{Mesh, keys};
use rustix::net::{SendFlags, send, sockopt};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;
use support::{FABRIC, PATIENCE, Segment, config};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Nodes that are all linked.
async fn start(segment: &Segment) -> (Vec<Runtime>, Vec<(Mesh, Names)>) {
    let ca = keys::make_ca(FABRIC).expect("keys");
    let runtimes: Vec<Runtime> = segment.places.iter().map(|place| place.runtime()).collect();
    let mut nodes = Vec::new();
    for (runtime, number) in runtimes.iter().zip(1u32..) {
        let config = config(&ca, number);
        let started = runtime.spawn(async move {
            let mesh = Mesh::start(config).await.expect("the mesh starts");
            (mesh.clone(), Names::start(mesh, NodeId(number), Ports::default()).expect("it starts"))
        });
        nodes.push(started.await.expect("no panic"));
    }
    let linked = async {
        while nodes.iter().any(|(mesh, _)| mesh.peers().len() + 1 < nodes.len()) {
            sleep(LOOK_AGAIN).await;
        }
    };
    timeout(PATIENCE, linked).await.expect("they meet");
    (runtimes, nodes)
}

/// Gives the calling thread's network its loopback.
fn raise_loopback() {
    let up = Command::new("ip").args(["link", "set", "lo", "up"]).status();
    assert!(up.expect("ip runs").success());
}

/// A socket at a port of that network.
fn server_at(address: SocketAddr) -> UdpSocket {
    raise_loopback();
    UdpSocket::bind(address).expect("it is free")
}

#[tokio::test]
async fn an_urgent_byte_reaches_a_client_who_is_led_there_and_back() {
    let segment = Segment::new(2);
    let (runtimes, nodes) = start(&segment).await;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 4711));
    let listen = move || {
        raise_loopback();
        TcpListener::bind(address).expect("it is free")
    };
    let here = runtimes[0].spawn(async move { listen() }).await.expect("no panic");
    let there = runtimes[1].spawn(async move { listen() }).await.expect("no panic");
    let client = runtimes[0].spawn(async move { TcpStream::connect(address) }).await;
    let client = client.expect("no panic").expect("connected");
    for (from, listener, to) in [(0_usize, &here, NodeId(2)), (1, &there, NodeId(1))] {
        let (names, copy) = (nodes[from].1.clone(), listener.try_clone().expect("a copy"));
        let passed = runtimes[from].spawn(async move { names.pass(vec![copy.into()], to).await });
        passed.await.expect("no panic").expect("passed");
    }
    let (server, _) = here.accept().expect("it is back");
    sockopt::set_socket_oobinline(&client, true).expect("set");
    client.set_read_timeout(Some(PATIENCE)).expect("set");
    send(&server, b"!", SendFlags::OOB).expect("sent");
    let received = client.peek(&mut [0; 9]);
    drop(nodes);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!(received.ok(), Some(1));
}

#[tokio::test]
async fn a_connected_sender_that_stays_reaches_the_heir() {
    let segment = Segment::new(2);
    let (runtimes, nodes) = start(&segment).await;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 4711));
    let heir = runtimes[0].spawn(async move { server_at(address) }).await.expect("no panic");
    let old = nodes[1].1.clone();
    let sent = runtimes[1].spawn(async move {
        let server = server_at(address);
        old.bind(Kind::Datagram, address, |_| Ok(())).await.expect("it is free");
        let sender = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        sender.connect(address).expect("connected");
        old.pass_datagrams(vec![server.into()], NodeId(1)).await.expect("passed");
        sender.send(b"x").expect("sent");
    });
    sent.await.expect("no panic");
    heir.set_read_timeout(Some(PATIENCE)).expect("set");
    let received = heir.recv(&mut [0; 9]);
    drop(nodes);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    assert_eq!(received.ok(), Some(1));
}

#[tokio::test]
async fn an_heir_gets_the_port_of_a_node_that_ends_before_it_has_passed_it() {
    let segment = Segment::new(3);
    let (runtimes, nodes) = start(&segment).await;
    let passed = runtimes[2].spawn(async move {
        let ((old_mesh, old), (_, heir)) = (&nodes[1], &nodes[2]);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 4711));
        old.hold(address).await.expect("it is free");
        let _listener = TcpListener::bind(address).expect("it is free");
        heir.inherit(address.port(), || Ok::<(), ()>(())).await.expect("it listens");
        old_mesh.stop().await;
        while heir.holder(Kind::Stream, address.port()).await.expect("told") != Some(NodeId(3)) {
            sleep(LOOK_AGAIN).await;
        }
    });
    let passed = timeout(PATIENCE, passed).await;
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    passed.expect("the heir gets it").expect("no panic");
}
