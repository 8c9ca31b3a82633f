//! A port goes from one node of a link to another.

#[path = "../../transport/tests/support/mod.rs"]
mod support;

use dunix_ids::NodeId;
use dunix_names::{Kind, Names, Ports};
use dunix_transport::{Mesh, keys};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;
use support::{FABRIC, PATIENCE, Segment, config};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

const LOOK_AGAIN: Duration = Duration::from_millis(10);

#[tokio::test]
async fn an_heir_gets_the_port_of_a_node_that_ends_before_it_has_passed_it() {
    let (segment, ca) = (Segment::new(3), keys::make_ca(FABRIC).expect("keys"));
    let runtimes: Vec<Runtime> = segment.places.iter().map(|place| place.runtime()).collect();
    let mut nodes = Vec::new();
    for (runtime, number) in runtimes.iter().zip(1u32..) {
        let config = config(&ca, number);
        let started = runtime.spawn(async move {
            let mesh = Mesh::start(config).await.expect("the mesh starts");
            (mesh.clone(), Names::start(mesh, NodeId(number), Ports::default()))
        });
        nodes.push(started.await.expect("no panic"));
    }
    let passed = runtimes[2].spawn(async move {
        while nodes.iter().any(|(mesh, _)| mesh.peers().len() < 2) {
            sleep(LOOK_AGAIN).await;
        }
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
