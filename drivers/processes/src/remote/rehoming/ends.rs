//! The sockets of a connection that [leaves](super::detours) its home: how they are described, and what takes their places.
//!
//! They are the next kernel's own, so that it answers for them and lists them, and a process that comes there gets its socket itself.
//!
//! Refuses: what could get no relay now, abstract names, which cannot be shown without having them, a guest's own network, options that cannot be read, and a socket whose close
//! drops bytes (`SO_LINGER` of 0).

use super::images::address_of;
use super::named::{path_in, peer_of};
use crate::moving::{has_numbers_to_spare, make_known, socket_image};
use crate::node::Node;
use crate::remote::home::waiting::until_cancelled;
use crate::remote::naming::unix::try_address;
use crate::remote::relays::home_sockets::ToCarry;
use crate::slots::Numbered;
use dunix_guest_abi::network::is_local;
use dunix_ids::{NodeId, ObjectId};
use dunix_linux::sock_diag::SocketDiag;
use dunix_linux::stand_in::{connect_as_process, listen_as_process, pair_as_process};
use dunix_linux::{Errno, Result, fault, place, socket_options, tcp_repair};
use dunix_wire::processes::rehoming::{ConnectedImage, EndNames, Successor, UnixNames};
use rustix::fs::fstat;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, accept_with, getpeername, getsockname,
    ipproto, socket_with, sockopt,
};
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// `TCP_MAXSEG` and `TCP_WINDOW_CLAMP`, which of a connection are not what was set.
const MEASURED: [(i32, i32); 2] = [(6, 2), (6, 10)];
/// Those of an address that has only its family.
const UNNAMED_BYTES: u32 = 2;

/// A connected socket and its peer, within one kernel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    /// The same whichever family each is of.
    Names([SocketAddr; 2]),
    Numbers([u32; 2]),
}

impl Key {
    pub(super) fn of(socket: &OwnedFd) -> Option<Key> {
        if let Some(names) = names_of(socket) {
            return Some(Key::Names(names.map(canonical)));
        }
        let own = u32::try_from(fstat(socket).ok()?.st_ino).ok()?;
        Some(Key::Numbers([own, SocketDiag::open().ok()?.look(own).ok()??.peer]))
    }

    pub(super) fn of_peer(self) -> Key {
        match self {
            Key::Names([own, peer]) => Key::Names([peer, own]),
            Key::Numbers([own, peer]) => Key::Numbers([peer, own]),
        }
    }
}

/// The name of a socket of TCP, and its peer's.
pub(super) fn names_of(socket: &OwnedFd) -> Option<[SocketAddr; 2]> {
    (sockopt::socket_protocol(socket) == Ok(Some(ipproto::TCP))).then_some(())?;
    Some([address_of(socket)?, SocketAddr::try_from(getpeername(socket).ok()??).ok()?])
}

fn canonical(name: SocketAddr) -> SocketAddr {
    SocketAddr::new(name.ip().to_canonical(), name.port())
}

/// Describes a socket that a node relays; none if it has to stay.
pub(super) fn image(node: &Node, socket: &OwnedFd, holder: NodeId) -> Option<ConnectedImage> {
    let plain = socket_image(node, socket, &fstat(socket).ok()?).ok()??;
    if socket_options::is_of_another_network(socket.as_fd())
        || !socket_options::has_only_settings(socket.as_fd())
        || sockopt::socket_linger(socket).ok()? == Some(Duration::ZERO)
    {
        return None;
    }
    let names = match names_of(socket) {
        Some(names) => EndNames::Tcp(names),
        None => EndNames::Unix(unix_names(node, socket)?),
    };
    let mut settings = socket_options::settings_of(socket.as_fd()).ok()?;
    settings.retain(|(level, name, _)| !MEASURED.contains(&(*level, *name)));
    let (number, owner) = (plain.number, [plain.uid, plain.gid]);
    Some(ConnectedImage { holder, names, settings, number, owner })
}

fn unix_names(node: &Node, socket: &OwnedFd) -> Option<UnixNames> {
    let own = getsockname(socket).ok()?;
    let is_named = own.addr_len() > UNNAMED_BYTES;
    let path = if is_named { path_in(&try_address(own)?)? } else { Vec::new() };
    let (peer, user) = peer_of(node, socket)?;
    Some(UnixNames { path, peer, user })
}

impl Node {
    /// Has the socket by which this node leads a connection to another one take the place of that one's.
    pub(super) fn take_lead(
        self: &Arc<Node>,
        from: NodeId,
        image: &ConnectedImage,
    ) -> Result<Vec<Successor>> {
        let EndNames::Tcp(names) = image.names else { return Err(Errno::PROTO) };
        let lead = self.extension.lead_with(names).filter(|lead| lead.peer() == from);
        let lead = lead.ok_or(Errno::NOTCONN)?;
        let socket = fcntl_dupfd_cloexec(lead.socket(), 0)?;
        (names_of(&socket) == Some(names)).then_some(()).ok_or(Errno::AFNOSUPPORT)?;
        let (next, to_carry) = self.expect_holder(from, &socket, image)?;
        let rest = lead.take();
        // It was the lead's choice.
        let _ = sockopt::set_tcp_nodelay(&socket, false);
        set_all(&socket, image);
        self.runtime.spawn(self.clone().carry_after(to_carry, async move { rest.await.ok() }));
        fault::reach("successor", "made");
        Ok(vec![next])
    }

    /// Makes both sockets of a connection.
    pub(super) async fn connect_anew(
        self: &Arc<Node>,
        from: NodeId,
        images: &[ConnectedImage; 2],
    ) -> Result<Vec<Successor>> {
        let sockets = match (&images[0].names, &images[1].names) {
            (EndNames::Tcp(one), EndNames::Tcp(other)) => tcp_pair(*one, *other)?,
            (EndNames::Unix(one), EndNames::Unix(other)) if one.path.is_empty() => {
                let [other, one] = self.unix_pair(other.clone(), one.clone()).await?;
                [one, other]
            }
            (EndNames::Unix(one), EndNames::Unix(other)) => {
                self.unix_pair(one.clone(), other.clone()).await?
            }
            _ => return Err(Errno::PROTO),
        };
        let mut successors = Vec::new();
        for (socket, image) in sockets.iter().zip(images) {
            set_all(socket, image);
            let (next, to_carry) = self.expect_holder(from, socket, image)?;
            self.runtime.spawn(self.clone().carry_after(to_carry, async { Some(Vec::new()) }));
            successors.push(next);
        }
        fault::reach("successor", "made");
        Ok(successors)
    }

    /// Makes a socket known as one whose relay with its former home has been halted.
    fn expect_holder(
        self: &Arc<Node>,
        from: NodeId,
        socket: &OwnedFd,
        image: &ConnectedImage,
    ) -> Result<(Successor, ToCarry)> {
        fault::reach("successor", "asked");
        has_numbers_to_spare(self).then_some(()).ok_or(Errno::NFILE)?;
        let (serial, own) = (self.homes.next_serial(), fcntl_dupfd_cloexec(socket, 0)?);
        let connected = self.homes.connections.keep(serial, socket)?;
        let end = make_known(self, socket, Numbered::Socket, (image.number, image.owner))?;
        let to_carry = self.begin_to_carry((serial, end, Some(connected)), own, from);
        self.pass_carried(serial, from, image.holder);
        if self.mesh.as_ref().is_some_and(|mesh| !mesh.is_up(image.holder)) {
            // That was told before he was expected.
            self.carrier_died(image.holder);
        }
        Ok((Successor { object: ObjectId { home: self.id, serial }, drains: false }, to_carry))
    }

    /// Connects two sockets of unix(7), of which the second has a path only if the first has. Nobody else finds them by these.
    async fn unix_pair(
        self: &Arc<Node>,
        server: UnixNames,
        client: UnixNames,
    ) -> Result<[OwnedFd; 2]> {
        // Each step takes a user, and so a thread.
        let (node, never) = (self.clone(), Notify::new());
        if server.path.is_empty() {
            let pair = move || {
                pair_as_process(SocketType::STREAM, node.become_peer(server.peer, &server.user)?)
            };
            return until_cancelled(pair, &never).await.map(<[OwnedFd; 2]>::from);
        }
        let listen = move || {
            let (listener, file) = showing(&server.path)?;
            listen_as_process(listener.as_fd(), 1, node.become_peer(client.peer, &client.user)?)?;
            Ok((listener, file.ok_or(Errno::PROTO)?))
        };
        let (listener, file): (OwnedFd, OwnedFd) = until_cancelled(listen, &never).await?;
        let node = self.clone();
        let connect = move || {
            let (socket, _) = showing(&client.path)?;
            let address = SocketAddrUnix::new(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
            let begins = node.become_peer(server.peer, &server.user)?;
            connect_as_process(socket.as_fd(), &address, begins)?;
            Ok([accept_with(&listener, SocketFlags::CLOEXEC)?, socket])
        };
        until_cancelled(connect, &never).await
    }
}

fn tcp_pair(one: [SocketAddr; 2], other: [SocketAddr; 2]) -> Result<[OwnedFd; 2]> {
    let [own, peer] = one.map(canonical);
    if other.map(canonical) != [peer, own] || !is_local(own.ip()) || !is_local(peer.ip()) {
        return Err(Errno::ADDRNOTAVAIL);
    }
    tcp_repair::pair([one, other])
}

/// A socket that shows a path, unless that is empty, and a handle on its file. For a thread that is to end soon.
fn showing(path: &[u8]) -> Result<(OwnedFd, Option<OwnedFd>)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let bind = || place::bind_apart(socket.as_fd(), Path::new(OsStr::from_bytes(path)));
    let file = (!path.is_empty()).then(bind).transpose()?;
    Ok((socket, file))
}

fn set_all(socket: &OwnedFd, image: &ConnectedImage) {
    for setting in &image.settings {
        // Some mean nothing once there is a connection, and are refused.
        let _ = socket_options::set(socket.as_fd(), setting);
    }
}
