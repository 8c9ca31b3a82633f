//! Where a node that starts finds members to ask: by beacons on its link, or at addresses that it was given.

use crate::{
    MeshConfig, Network,
    connect::Way,
    discovery::{self, RETRY_INTERVAL},
    members::unix_seconds,
};
use dunix_ids::NodeId;
use dunix_membership::Endpoint;
use dunix_wire::{
    beacon::Beacon,
    joining::{JoinAnswer, JoinQuestion, JoinRefusal},
};
use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::UdpSocket,
    task::JoinSet,
    time::{sleep, timeout},
};

/// Between two questions, or calls for a beacon.
pub(crate) const ASK_EVERY: Duration = Duration::from_secs(1);
/// How long a founder listens whether there is one already.
const FOUNDER_LISTENS: Duration = Duration::from_millis(400);

/// Looks for members of the fabric.
pub(crate) struct Lookout {
    fabric: String,
    own: NodeId,
    instance: u64,
    way: Way,
    beacons: Option<Arc<UdpSocket>>,
    /// Where to ask if there are no beacons, and whose turn it is.
    peers: Vec<Endpoint>,
    turn: usize,
}

/// Returns the machines that a node was told of.
pub(crate) fn peers_of(config: &MeshConfig) -> Vec<Endpoint> {
    match &config.network {
        Network::Machine { peers, .. } => peers.iter().map(endpoint_at).collect(),
        Network::Link { .. } => Vec::new(),
    }
}

impl Lookout {
    pub(crate) fn new(
        config: &MeshConfig,
        way: &Way,
        beacons: Option<Arc<UdpSocket>>,
        instance: u64,
    ) -> Lookout {
        let peers = peers_of(config);
        let (fabric, own, way) = (config.fabric.clone(), config.node, way.clone());
        Lookout { fabric, own, instance, way, beacons, peers, turn: 0 }
    }

    /// Finds somebody to ask; `None` if nobody is heard within [`ASK_EVERY`].
    pub(crate) async fn find_member(&mut self) -> Option<Endpoint> {
        let Some(beacons) = self.beacons.clone() else {
            let peer = self.peers.get(self.turn % self.peers.len().max(1)).copied();
            self.turn = self.turn.wrapping_add(1);
            // Without any this waits until its caller gives up.
            return match peer {
                Some(peer) => Some(peer),
                None => std::future::pending().await,
            };
        };
        self.call(&beacons).await;
        let (beacon, address) = timeout(ASK_EVERY, self.hear(&beacons, |_| true)).await.ok()?;
        Some(Endpoint { address, port: beacon.port })
    }

    /// Looks whether a founder is there, which this node is to be; returns its address.
    pub(crate) async fn find_founder(&self, founder: NodeId) -> Option<Ipv6Addr> {
        let Some(beacons) = &self.beacons else { return self.ask_for_founder().await };
        self.call(beacons).await;
        let heard = self.hear(beacons, |beacon| beacon.node == founder);
        timeout(FOUNDER_LISTENS, heard).await.ok().map(|(_, address)| address)
    }

    async fn ask_for_founder(&self) -> Option<Ipv6Addr> {
        let mut asked = JoinSet::new();
        for peer in self.peers.clone() {
            let (way, question) =
                (self.way.clone(), JoinQuestion::admit(&self.fabric, unix_seconds()));
            // One of the addresses may be this node's own, which does not answer yet.
            let answer = async move { timeout(ASK_EVERY, way.ask(peer, &question)).await };
            asked.spawn(async move {
                match answer.await.ok()?.ok()? {
                    (_, JoinAnswer::Founder(place)) => Some(place.address),
                    (_, JoinAnswer::Refused(JoinRefusal::InUse(_))) => Some(peer.address),
                    _ => None,
                }
            });
        }
        let mut found = None;
        while let Some(answer) = asked.join_next().await {
            found = found.or(answer.ok().flatten());
        }
        found
    }

    /// Asks for beacons, without being a node.
    async fn call(&self, beacons: &UdpSocket) {
        let beacon = Beacon::new(&self.fabric, self.own, self.instance, 0, true);
        if let Err(error) = discovery::say(beacons, self.way.scope, &beacon).await {
            // No address yet: duplicate address detection takes a second or two.
            tracing::debug!("no beacon: {error}");
        }
    }

    /// Waits for the beacon of a node.
    async fn hear(
        &self,
        beacons: &UdpSocket,
        is_wanted: impl Fn(&Beacon) -> bool,
    ) -> (Beacon, Ipv6Addr) {
        loop {
            match discovery::next_beacon(beacons, &self.fabric).await {
                Ok((beacon, address)) if beacon.port != 0 && is_wanted(&beacon) => {
                    return (beacon, address);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!("no beacons can be heard: {error}");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

fn endpoint_at(address: &SocketAddr) -> Endpoint {
    let port = address.port();
    match address.ip() {
        IpAddr::V6(address) => Endpoint { address, port },
        IpAddr::V4(address) => Endpoint { address: address.to_ipv6_mapped(), port },
    }
}
