//! Sockets of this node in the place of sockets at others: what is sent to one goes to its original, and what
//! its original sends comes from it.
//!
//! Where a stand-in has another port than its original, because that is taken here, programs of this node
//! know the original by the stand-in's. One of IPv4 has all loopback addresses, and is called by the first.

use crate::groups::Groups;
use crate::sockets;
use dunix_guest_abi::network::Destination;
use dunix_ids::NodeId;
use dunix_linux::datagrams;
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

/// The most stand-ins of one node.
const STAND_INS_MAX: usize = 1024;
/// So many make room at a time: to find out which may takes milliseconds.
const LEAVING_AT_ONCE: usize = 128;
/// Bytes that may wait in a stand-in; what comes beyond is dropped, as where a receiver is slow.
const WAITING_BYTES: usize = 4 << 20;
/// The loopback addresses that a port is led at.
pub(crate) const LOOPBACKS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// A socket at another node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Original {
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
}

impl Original {
    /// The one that has an address at a node.
    pub(crate) fn at(node: NodeId, address: SocketAddr) -> Original {
        Original { node, address: first_of(address) }
    }
}

/// The first loopback address of the same family, with the same port.
fn first_of(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(LOOPBACKS[usize::from(address.is_ipv6())], address.port())
}

struct StandIn {
    original: Original,
    /// Its port is bound by the original's node for all; else it stands for a sender.
    is_led: bool,
    socket: Arc<UdpSocket>,
    task: JoinHandle<()>,
    /// When something was sent to it or from it last: a count.
    used: u64,
}

/// The stand-ins of this node, by their addresses. Invariant: one at most for each original.
#[derive(Default)]
pub(crate) struct StandIns {
    all: BTreeMap<SocketAddr, StandIn>,
    by_original: BTreeMap<Original, SocketAddr>,
    uses: u64,
    groups: Groups,
}

/// Stand-ins that were removed. Their addresses are free once their tasks have ended.
#[must_use]
pub(crate) struct Removed(Vec<JoinHandle<()>>);

impl Removed {
    /// Waits until the addresses are free; the tasks never block.
    pub(crate) async fn closed(self) {
        for task in self.0 {
            // It was cancelled.
            let _ = task.await;
        }
    }
}

impl StandIns {
    /// Who the stand-in at `address` stands for.
    pub(crate) fn original_at(&self, address: SocketAddr) -> Option<Original> {
        self.all.get(&first_of(address)).map(|stand_in| stand_in.original)
    }

    /// The same, as something was sent to it.
    pub(crate) fn used_at(&mut self, address: SocketAddr) -> Option<Original> {
        self.uses += 1;
        let stand_in = self.all.get_mut(&address)?;
        stand_in.used = self.uses;
        Some(stand_in.original)
    }

    /// The ports that have been of no use for longest, if there is no room for a further one. Those come last that sockets of this
    /// node are connected to: these send without asking.
    pub(crate) fn excess(&self) -> BTreeSet<u16> {
        if self.all.len() + LOOPBACKS.len() <= STAND_INS_MAX {
            return BTreeSet::new();
        }
        let connected = sockets::ports_of_datagram_peers();
        let rank = |(at, it): (&SocketAddr, &StandIn)| {
            (connected.contains(&at.port()), it.used, at.port())
        };
        let ranked: BTreeSet<_> = self.all.iter().map(rank).collect();
        ranked.into_iter().take(LEAVING_AT_ONCE).map(|(.., port)| port).collect()
    }

    /// The address that an original has here.
    pub(crate) fn address_of(&self, original: Original) -> Option<SocketAddr> {
        self.by_original.get(&original).copied()
    }

    pub(crate) fn has_port(&self, port: u16) -> bool {
        LOOPBACKS.iter().any(|ip| self.all.contains_key(&SocketAddr::new(*ip, port)))
    }

    /// Has the stand-ins of a port get what is sent to a group, also later ones. Returns the group of which that holds no longer.
    pub(crate) fn want(&mut self, group: Destination) -> Option<Destination> {
        let forgotten = self.groups.want(group);
        self.follow(group.port);
        forgotten
    }

    /// Has this node be a member of the groups of a port, if there is a stand-in to get their datagrams.
    fn follow(&mut self, port: u16) {
        match self.all.contains_key(&(Ipv4Addr::LOCALHOST, port).into()) {
            true => self.groups.join(port),
            false => self.groups.leave(port),
        }
    }

    /// The stand-in of a sender; `open` starts a task for a new one.
    ///
    /// # Errors
    /// What the kernel says of a further socket.
    pub(crate) fn of_sender(
        &mut self,
        original: Original,
        open: impl Fn(Arc<UdpSocket>, SocketAddr) -> JoinHandle<()>,
    ) -> io::Result<Arc<UdpSocket>> {
        self.uses += 1;
        let known = self.address_of(original).and_then(|at| self.all.get_mut(&at));
        if let Some(known) = known {
            known.used = self.uses;
            return Ok(known.socket.clone());
        }
        let wanted = original.address;
        let socket = socket_at(wanted).or_else(|_| socket_at(SocketAddr::new(wanted.ip(), 0)))?;
        self.add(original, false, socket, open)
    }

    /// Has stand-ins at a port for the sockets that a node has bound to it. Returns whether a socket of this node is in the way.
    pub(crate) fn lead(
        &mut self,
        port: u16,
        holder: NodeId,
        open: impl Fn(Arc<UdpSocket>, SocketAddr) -> JoinHandle<()>,
    ) -> bool {
        let mut is_blocked = false;
        for ip in LOOPBACKS {
            let address = SocketAddr::new(ip, port);
            let original = Original { node: holder, address };
            if let Some(there) = self.all.get_mut(&address) {
                let before = std::mem::replace(&mut there.original, original);
                there.is_led = true;
                self.forget_original(before, address);
                self.by_original.insert(original, address);
                continue;
            }
            let added =
                socket_at(address).and_then(|socket| self.add(original, true, socket, &open));
            if let Err(error) = added {
                tracing::debug!(%address, %error, "cannot receive in a peer's place");
                is_blocked |= error.kind() == io::ErrorKind::AddrInUse;
            }
        }
        is_blocked
    }

    fn add(
        &mut self,
        original: Original,
        is_led: bool,
        socket: UdpSocket,
        open: impl Fn(Arc<UdpSocket>, SocketAddr) -> JoinHandle<()>,
    ) -> io::Result<Arc<UdpSocket>> {
        let address = first_of(socket.local_addr()?);
        let socket = Arc::new(socket);
        let task = open(socket.clone(), address);
        self.uses += 1;
        let stand_in = StandIn { original, is_led, socket: socket.clone(), task, used: self.uses };
        self.all.insert(address, stand_in);
        self.by_original.insert(original, address);
        self.follow(address.port());
        Ok(socket)
    }

    /// Removes the stand-ins of a port.
    pub(crate) fn leave_port(&mut self, port: u16) -> Removed {
        self.remove(|at, _| at.port() == port)
    }

    /// Removes the stand-ins at a port that nobody has bound any more; those of senders stay.
    pub(crate) fn stop_leading(&mut self, port: u16) -> Removed {
        self.remove(|at, stand_in| at.port() == port && stand_in.is_led)
    }

    /// Removes the stand-ins of a node's sockets.
    pub(crate) fn leave_node(&mut self, node: NodeId) -> Removed {
        self.remove(|_, stand_in| stand_in.original.node == node)
    }

    fn remove(&mut self, is_unwanted: impl Fn(SocketAddr, &StandIn) -> bool) -> Removed {
        let unwanted = self.all.iter().filter(|(at, stand_in)| is_unwanted(**at, stand_in));
        let unwanted: Vec<SocketAddr> = unwanted.map(|(at, _)| *at).collect();
        let mut removed = Removed(Vec::new());
        for address in unwanted {
            if let Some(stand_in) = self.all.remove(&address) {
                self.forget_original(stand_in.original, address);
                self.follow(address.port());
                stand_in.task.abort();
                removed.0.push(stand_in.task);
            }
        }
        removed
    }

    fn forget_original(&mut self, original: Original, address: SocketAddr) {
        if self.by_original.get(&original) == Some(&address) {
            self.by_original.remove(&original);
        }
    }
}

/// A socket that has a port at all loopback addresses of a family; with IPv4 at all others, too. Within the runtime.
fn socket_at(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    let ip = if address.is_ipv4() {
        socket.set_broadcast(true)?;
        // For datagrams that have no other limit.
        socket.set_multicast_ttl_v4(0)?;
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        // The mesh may have the same port at its own interface.
        socket.bind_device(Some(b"lo"))?;
        address.ip()
    };
    socket.bind(&SocketAddr::new(ip, address.port()).into())?;
    socket.set_nonblocking(true)?;
    datagrams::keep_refusals(socket.as_fd(), address.is_ipv6())?;
    datagrams::ask_for_details(socket.as_fd(), address.is_ipv6())?;
    // With less it serves, too.
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, WAITING_BYTES);
    UdpSocket::from_std(socket.into())
}
