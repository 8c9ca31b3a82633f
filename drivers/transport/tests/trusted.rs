//! Nodes that trust their network speak in plain text, and no others do.

mod support;

use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_transport::{MeshConfig, StreamEnd, keys};
use support::{FABRIC, Node, PATIENCE, Segment, TOPIC, config};

const LINK: &str = "fe80::/10";
const SECRET: &[u8] = b"what an eavesdropper looks for";

/// Two nodes, each of which trusts a network.
async fn pair(trusted: [&str; 2], admits: bool) -> (Segment, Node, Node) {
    let (segment, ca) = (Segment::new(2), keys::make_ca(FABRIC).expect("keys"));
    let trusting = |node: u32, network: &str| {
        let trusted = vec![network.parse().expect("a network")];
        MeshConfig { trusted, admits, ..config(&ca, node) }
    };
    let mut one = Node::start_as(&segment.places[0], trusting(1, trusted[0])).await;
    let mut two = Node::start_as(&segment.places[1], trusting(2, trusted[1])).await;
    one.until_up(2).await;
    two.until_up(1).await;
    (segment, one, two)
}

#[tokio::test]
async fn the_link_shows_what_is_said_only_if_both_trust_it() {
    let other = "10.0.0.0/8";
    for (trusted, is_plain) in
        [([LINK, LINK], true), ([LINK, other], false), ([other, LINK], false)]
    {
        let (segment, one, two) = pair(trusted, false).await;
        assert_eq!([&one, &two].map(|node| node.mesh.peers()[0].is_plain), [is_plain; 2]);
        let tap = segment.tap();
        let answer = one.mesh.call(NodeId(2), TOPIC, SECRET.to_vec(), PATIENCE).await;
        assert_eq!(answer.expect("answered"), SECRET);
        assert_eq!(tap.has_seen(SECRET), is_plain, "{trusted:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pieces_of_every_size_arrive_in_plain_text() {
    let (_segment, one, mut two) = pair([LINK; 2], false).await;
    let sent: Bytes = (0..8_000_000_u32).flat_map(|word| word.to_le_bytes()).collect();
    let mut near = one.mesh.open_stream(NodeId(2), TOPIC, Vec::new()).await.expect("opened");
    let mut rest = sent.clone();
    let sending = tokio::spawn(async move {
        for size in [1, 15, 16, 4096, 16_368, 16_385, 70_000, 600_000].into_iter().cycle() {
            near.send(rest.split_to(size.min(rest.len()))).await.expect("it is read");
            if rest.is_empty() {
                break;
            }
        }
        near.finish();
        near
    });
    let (mut far, mut received) = (two.until_stream().await, Vec::new());
    while let Some(piece) = tokio::time::timeout(PATIENCE, far.recv()).await.expect("in time") {
        far.consumed(piece.len());
        received.extend_from_slice(&piece);
    }
    assert_eq!(far.end(), Some(StreamEnd::Finished));
    assert!(received == sent, "other bytes came");
    drop(sending.await);
}

/// Others wait for a founder whose process is no more, but not for one that has left.
#[tokio::test]
async fn an_end_that_is_meant_is_told_from_a_death() {
    for is_meant in [true, false] {
        let (_segment, one, mut two) = pair([LINK; 2], true).await;
        // Nothing is left unread, which would make a reset of the end.
        one.mesh.call(NodeId(2), TOPIC, Vec::new(), PATIENCE).await.expect("answered");
        two.next().await;
        if is_meant {
            one.mesh.stop().await;
        }
        drop(one);
        two.until_down(1).await;
        assert_eq!(two.mesh.founder_rests(), !is_meant);
    }
}

/// A write may meet the closed connection before its last words are read.
#[tokio::test]
async fn an_end_is_meant_also_for_who_is_speaking() {
    for trusted in [LINK, "10.0.0.0/8"].repeat(3) {
        let (_segment, one, mut two) = pair([trusted; 2], true).await;
        let mesh = two.mesh.clone();
        let speak = move || while mesh.send(NodeId(1), TOPIC, Vec::new()).is_ok() {};
        let speaker = std::thread::spawn(speak);
        one.mesh.stop().await;
        drop(one);
        two.until_down(1).await;
        speaker.join().expect("it ends with the link");
        assert!(!two.mesh.founder_rests(), "{trusted}");
    }
}
