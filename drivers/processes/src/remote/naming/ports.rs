//! Ports of TCP and UDP that sockets of processes on several nodes share: by `SO_REUSEPORT`, or with an address for each (socket(7), ip(7)).
//!
//! ```text
//!  bind --refused: another node has the port--> that node: a socket with the same options and owner, bound there
//!     the descriptor stands for that socket now    <-- an object for calls, or what its kernel refuses it with
//! ```
//! Invariant: all sockets of a port are in one kernel, which decides who may have it and who gets what comes.

use crate::call::Caller;
use crate::host;
use crate::node::Node;
use crate::remote::holder::calls::{Exchanged, outcome_of};
use crate::remote::holder::passing::Passed;
use crate::remote::home::execute::Done;
use crate::remote::home::objects::{Object, Purpose};
use crate::remote::home::watch::ready_now;
use dunix_guest_abi::doorbell::{IS_BOUND, OP_BIND};
use dunix_ids::{NodeId, Pid};
use dunix_linux::{Errno, Result, socket_options};
use dunix_wire::Topic;
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::{CallArguments, CallExtra, CallOutcome, ProcessesCall, UnboundSocket};
use rustix::fs::{OFlags, fchown, fcntl_getfl, fstat};
use rustix::net::{
    AddressFamily, SocketFlags, SocketType, getsockname, ipproto, socket_with, sockopt,
};
use rustix::process::{Gid, Uid};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// The number of socket(2): asks for a socket as an [`UnboundSocket`].
pub(crate) const SOCKET: u32 = 41;
/// Ports for which a right is wanted, and its number (ip(7), capabilities(7)).
pub(crate) const PRIVILEGED_PORTS: Range<u16> = 1..1024;
const NET_BIND_SERVICE: u32 = 10;
/// How long the node of a port may take, which asks the founder. Then it is `EIO`.
const BOUND_WITHIN: Duration = Duration::from_secs(30);

impl Node {
    /// Whether a thread may bind a socket to an address. The node's kernel lets everybody: the guests' root has no rights in its network.
    ///
    /// # Errors
    /// `EACCES`.
    pub(crate) fn check_port(&self, host_tid: u32, address: &[u8]) -> Result<()> {
        let is_privileged = port_of(address).is_some_and(|port| PRIVILEGED_PORTS.contains(&port));
        if is_privileged && self.rights_of(host_tid, 0)?.capabilities >> NET_BIND_SERVICE & 1 == 0 {
            return Err(Errno::ACCESS);
        }
        Ok(())
    }

    /// Begins to bind a process's socket, which was refused a port, at the node that has that; the ticket.
    pub(crate) fn begin_bind(
        self: &Arc<Node>,
        Caller { pid, host_pid, host_tid, .. }: Caller,
        number: i32,
        address: Vec<u8>,
    ) -> Result<u64> {
        self.check_port(host_tid, &address)?;
        let port = port_of(&address).ok_or(Errno::INVAL)?;
        self.begin_exchange(pid, move |node, _, _| async move {
            let (home, socket) = node.socket_of((pid, host_pid), number).await?;
            let holder = node.extension.port_holder(port, socket.is_datagram).await;
            // The kernel that has the port has refused it, then.
            let holder = holder.filter(|holder| *holder != home).ok_or(Errno::ADDRINUSE)?;
            node.bind_at(holder, socket, address).await
        })
    }

    /// A socket of a process here, and its home.
    async fn socket_of(
        &self,
        (pid, host_pid): (Pid, u32),
        number: i32,
    ) -> Result<(NodeId, UnboundSocket)> {
        match self.ask_far_socket(pid, number, SOCKET).await? {
            Some((home, told)) => Ok((home, dunix_wire::decode(&told).map_err(|_| Errno::IO)?)),
            None => Ok((self.id, self.unbound(&host::take_fd(host_pid, number)?)?)),
        }
    }

    /// The home of what a process's descriptor stands for, and its answer to a question; `None` if it is the host's own.
    pub(super) async fn ask_far_socket(
        &self,
        pid: Pid,
        number: i32,
        question: u32,
    ) -> Result<Option<(NodeId, Vec<u8>)>> {
        let far = self.look(|state| state.locals.get(&pid)?.remote.get(number));
        let Some(object) = far.map(|fd| fd.object) else { return Ok(None) };
        let job = self.look(|state| state.job_of(pid)).ok_or(Errno::SRCH)?;
        let call = CallArguments::Plain { number: question, arguments: [0; 5], input: Vec::new() };
        let outcome = self.run_at_home((pid, job), object, call).await;
        match i32::try_from(-outcome.value) {
            Ok(errno @ 1..4096) => Err(Errno::from_raw_os_error(errno)),
            _ => Ok(Some((object.home, outcome.data))),
        }
    }

    /// Answers a holder elsewhere who asks for [`SOCKET`].
    pub(crate) fn tell_socket(&self, object: &Object) -> Result<Done> {
        let data = dunix_wire::encode(&self.unbound(&object.original)?);
        Ok(CallOutcome { data, ..CallOutcome::default() })
    }

    /// Describes a socket of this node.
    ///
    /// # Errors
    /// `EINVAL` if it is bound, as of bind(2); `EADDRINUSE` if no other can take its place.
    fn unbound(&self, socket: &OwnedFd) -> Result<UnboundSocket> {
        let described = self.as_unbound(socket)?;
        let port = SocketAddr::try_from(getsockname(socket)?)?.port();
        if port != 0 {
            return Err(Errno::INVAL);
        }
        // Groups of IPv6 may be lost; keys and filters keep packets out.
        let may_lose = described.is_datagram && !socket_options::has_filter(socket.as_fd());
        let fits = may_lose || socket_options::has_only_settings(socket.as_fd());
        fits.then_some(described).ok_or(Errno::ADDRINUSE)
    }

    /// The same, whether or not it is bound or has options that cannot be read.
    pub(crate) fn as_unbound(&self, socket: &OwnedFd) -> Result<UnboundSocket> {
        let is_datagram = match sockopt::socket_protocol(socket)? {
            _ if socket_options::is_of_another_network(socket.as_fd()) => Err(Errno::ADDRINUSE),
            Some(ipproto::TCP) => Ok(false),
            Some(ipproto::UDP) => Ok(true),
            _ => Err(Errno::ADDRINUSE),
        }?;
        let own = SocketAddr::try_from(getsockname(socket)?)?;
        let stat = fstat(socket)?;
        let id = |id: u32| id.checked_sub(self.ids_base).ok_or(Errno::ADDRINUSE);
        Ok(UnboundSocket {
            is_ipv6: own.is_ipv6(),
            is_datagram,
            is_nonblocking: fcntl_getfl(socket)?.contains(OFlags::NONBLOCK),
            uid: id(stat.st_uid)?,
            gid: id(stat.st_gid)?,
            settings: socket_options::settings_of(socket.as_fd())?,
        })
    }

    /// Has a node make and bind a socket for a process of this one.
    async fn bind_at(
        self: &Arc<Node>,
        holder: NodeId,
        socket: UnboundSocket,
        address: Vec<u8>,
    ) -> Result<Exchanged> {
        let Some(mesh) = self.mesh.as_ref().filter(|_| holder != self.id) else {
            let bound = self.bound(&socket, &address).await?.duplicate()?;
            let outcome = CallOutcome { value: 1, ..CallOutcome::default() };
            return Ok((self.id, outcome, vec![Passed::plain(self, bound)]));
        };
        let body = dunix_wire::encode(&ProcessesCall::Bind { socket, address });
        let answer = mesh.call(holder, Topic::Processes, body, BOUND_WITHIN).await;
        Ok((holder, outcome_of(answer.ok().as_deref()), Vec::new()))
    }

    /// At the node of a port: a socket that is bound to it, for a process elsewhere.
    pub(crate) async fn bind_for(
        &self,
        from: NodeId,
        socket: &UnboundSocket,
        address: &[u8],
    ) -> Result<Done> {
        let bound = self.bound(socket, address).await?;
        let ready = ready_now(&bound.original);
        let object = self.homes.keep(bound, from)?;
        let extra = CallExtra::Accepted { object, address: Vec::new(), ready, image: None };
        Ok(CallOutcome { extra, ..CallOutcome::default() })
    }

    pub(crate) fn make_socket(&self, wanted: &UnboundSocket) -> Result<OwnedFd> {
        let family = if wanted.is_ipv6 { AddressFamily::INET6 } else { AddressFamily::INET };
        let kind = if wanted.is_datagram { SocketType::DGRAM } else { SocketType::STREAM };
        let mut flags = SocketFlags::CLOEXEC;
        flags.set(SocketFlags::NONBLOCK, wanted.is_nonblocking);
        let socket = socket_with(family, kind, flags, None)?;
        // Only sockets of one user share a port.
        let id = |id: u32| self.ids_base.checked_add(id).ok_or(Errno::PROTO);
        fchown(
            &socket,
            Some(Uid::from_raw(id(wanted.uid)?)),
            Some(Gid::from_raw(id(wanted.gid)?)),
        )?;
        socket_options::set_all(socket.as_fd(), &wanted.settings)?;
        Ok(socket)
    }

    async fn bound(&self, wanted: &UnboundSocket, address: &[u8]) -> Result<Object> {
        let socket = self.make_socket(wanted)?;
        let object = Object::new(socket, Purpose::Calls(RemoteKind::Socket), Vec::new());
        match self.prepare_port(&object, OP_BIND, address).await? {
            IS_BOUND => Ok(object),
            _ => Err(Errno::ADDRINUSE),
        }
    }
}

/// The port of `struct sockaddr_in` or `sockaddr_in6`. For the former, bind(2) takes `AF_UNSPEC`, too.
fn port_of(address: &[u8]) -> Option<u16> {
    let [low, high, port @ ..] = *address.first_chunk::<4>()?;
    let family = AddressFamily::from_raw(u16::from_ne_bytes([low, high]));
    let has_port = [AddressFamily::INET, AddressFamily::INET6, AddressFamily::UNSPEC];
    has_port.contains(&family).then_some(u16::from_be_bytes(port))
}
