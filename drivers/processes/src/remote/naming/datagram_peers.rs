//! Datagram sockets that have names and are connected to names of other nodes (unix(7)).
//!
//! ```text
//!  client --its kernel--> stand-in, which shows the server's name --calls--> a socket there, which shows the client's --> server
//!         <--stand-in-- a letter of the server's, or what brings its answers if it has connected, too <------------------'
//! ```
//! The client's socket stays what it is, so that whoever knows its name finds it. A socket that is connected takes datagrams of its peer
//! only: so all that the server sends there comes from the stand-in. That cannot show an abstract name without having it: it shows a path that begins with `@`.

use crate::host;
use crate::node::{Node, lock};
use crate::remote::home::execute::failed;
use crate::remote::home::waiting::until_cancelled;
use crate::remote::home::watch::ready_now;
use dunix_guest_abi::doorbell::CONNECTED_ITSELF;
use dunix_ids::{NodeId, ObjectId};
use dunix_linux::messages::{self, Message};
use dunix_linux::sock_diag::SocketDiag;
use dunix_linux::{Errno, Result, place};
use dunix_transport::FOREVER;
use dunix_transport::edges::register;
use dunix_wire::processes::image::DATAGRAM_BYTES_MAX;
use dunix_wire::processes::{
    CallArguments, CallExtra, CallOutcome, CallerJob, ConnectWish, ProcessesCall, ProcessesMessage,
    SharedName,
};
use rustix::event::PollFlags;
use rustix::fs::fstat;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with, sockopt,
};
use std::ffi::OsString;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::Interest;
use tokio::sync::Notify;

/// Most of them at a node; at the limit connect(2) answers `ENFILE`.
const STAND_INS_MAX: usize = 1024;
/// How often it is looked whether an idle one's client is still connected to it: its kernel does not say.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// `MSG_DONTWAIT`
const AT_ONCE: i32 = 0x40;
/// `SOL_SOCKET`, `SO_SNDTIMEO`
const SEND_TIMEOUT: (i32, i32) = (1, 21);

/// The stand-ins of this node.
#[derive(Debug, Default)]
pub(crate) struct Correspondents(Mutex<Vec<Arc<StandIn>>>);

#[derive(Debug)]
struct StandIn {
    socket: OwnedFd,
    /// The server's, as in [`ConnectWish::own_name`].
    name: Vec<u8>,
}

/// The way to the server.
struct Way {
    keeper: NodeId,
    /// For whom the server's node has made a socket, and how.
    wish: ConnectWish,
    job: CallerJob,
    object: u64,
}

impl Correspondents {
    fn add(&self, stand_in: &Arc<StandIn>) -> Result<()> {
        let mut all = lock(&self.0);
        if all.len() >= STAND_INS_MAX {
            return Err(Errno::NFILE);
        }
        all.push(stand_in.clone());
        Ok(())
    }

    fn remove(&self, stand_in: &Arc<StandIn>) {
        lock(&self.0).retain(|one| !Arc::ptr_eq(one, stand_in));
    }

    /// The stand-in to which the socket behind a handle is connected, and which is for a server of this name: it sends there from now on.
    pub(super) fn facing(&self, name: &[u8], handle: &OwnedFd) -> Result<OwnedFd> {
        let address = SocketAddrUnix::new(path_to(handle))?;
        let all = lock(&self.0).clone();
        let named = all.iter().filter(|one| one.name == name);
        // The socket takes no others.
        let found = named.into_iter().find(|one| connect(&one.socket, &address).is_ok());
        fcntl_dupfd_cloexec(&found.ok_or(Errno::PERM)?.socket, 0)
    }
}

impl Node {
    /// Connects a process's datagram socket, which has a path, as the process wishes: where that socket is.
    pub(super) async fn correspond_at_home(
        self: &Arc<Node>,
        (host_pid, number): (u32, i32),
        wish: ConnectWish,
        cancelled: &Notify,
    ) -> Result<CallOutcome> {
        let pid = wish.pid;
        let job = self.look(|state| state.job_of(pid)).ok_or(Errno::SRCH)?;
        let Some(far) = self.look(|state| state.locals.get(&pid)?.remote.get(number)) else {
            return self.correspond(host::take_fd(host_pid, number)?, (wish, job), cancelled).await;
        };
        let ObjectId { home, serial } = far.object;
        let request = self.own_request((pid, job), serial, CallArguments::Correspond(wish.into()));
        let outcome = self.call_home(home, request, cancelled).await;
        Ok(self.mirrors.hear(home, outcome))
    }

    /// The same for a socket of this node.
    pub(crate) async fn correspond(
        self: &Arc<Node>,
        client: OwnedFd,
        (mut wish, job): (ConnectWish, CallerJob),
        cancelled: &Notify,
    ) -> Result<CallOutcome> {
        // What the stand-in has taken counts as sent: it waits for room, however little the client would.
        wish.is_nonblocking = false;
        wish.settings.retain(|(level, name, _)| (*level, *name) != SEND_TIMEOUT);
        let keeper = self.find_keeper(wish.name.clone(), false).await?;
        let keeper = keeper.filter(|keeper| *keeper != self.id).ok_or(Errno::CONNREFUSED)?;
        let mut way = Way { keeper, wish, job, object: 0 };
        let name = self.open_way(&mut way, cancelled).await?;
        let number = fstat(&client)?.st_ino;
        let make = move || {
            let (kind, flags) = (SocketType::DGRAM, SocketFlags::CLOEXEC);
            let socket = socket_with(AddressFamily::UNIX, kind, flags, None)?;
            let handle = place::bind_apart(socket.as_fd(), &shown(&name))?;
            connect(client, &SocketAddrUnix::new(path_to(&handle))?)?;
            Ok(Arc::new(StandIn { socket, name }))
        };
        let stand_in = until_cancelled(make, cancelled).await;
        let stand_in = stand_in.and_then(|one| self.correspondents.add(&one).map(|()| one));
        match stand_in {
            Ok(stand_in) => {
                let node = self.clone();
                self.runtime.spawn(async move {
                    node.forward(&stand_in, number, &mut way).await;
                    node.correspondents.remove(&stand_in);
                    node.close_way(&way);
                });
                Ok(CallOutcome { value: CONNECTED_ITSELF, ..CallOutcome::default() })
            }
            Err(errno) => {
                self.close_way(&way);
                Err(errno)
            }
        }
    }

    /// Has the server's node connect a socket to it; the server's name.
    async fn open_way(&self, way: &mut Way, cancelled: &Notify) -> Result<Vec<u8>> {
        let mesh = self.mesh.as_ref().ok_or(Errno::CONNREFUSED)?;
        // Its own: the process's call has one at this node only.
        way.wish.ticket = self.with(|state, _| state.fresh_number());
        let (at, call) =
            ((way.keeper, way.wish.ticket), ProcessesCall::ConnectNamed(way.wish.clone()));
        let connected = self.call_until(mesh, at, &call, cancelled).await;
        let CallExtra::Accepted { object, address, .. } = connected.extra else {
            return Err(errno_of(&connected).unwrap_or(Errno::IO));
        };
        way.object = object;
        match &way.wish.name {
            SharedName::Abstract { name, .. } => Ok([&[0], &name[..]].concat()),
            _ => super::unix::path(&address).map(<[u8]>::to_vec).ok_or(Errno::CONNREFUSED),
        }
    }

    fn close_way(&self, way: &Way) {
        let (object, pid) = (way.object, way.wish.pid);
        self.tell(way.keeper, &ProcessesMessage::RemoteClosed { object, pid, times: 1 });
    }

    /// Carries datagrams to the server until it is gone, or the client, whose socket has this number, is connected to somebody else.
    async fn forward(self: &Arc<Node>, stand_in: &StandIn, client: u64, way: &mut Way) {
        let own = fcntl_dupfd_cloexec(&stand_in.socket, 0).and_then(|own| {
            let number = fstat(&own)?.st_ino;
            let queue = register(own, Interest::READABLE).map_err(|_| Errno::NFILE)?;
            Ok((number, queue))
        });
        let Ok((own, queue)) = own else { return };
        let hands = self.passing.hands();
        let mut room = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let mut ready = match tokio::time::timeout(LOOK_EVERY, queue.readable()).await {
                Ok(Ok(ready)) => ready,
                Err(_) if is_in_use(&stand_in.socket, own, client) => continue,
                _ => return,
            };
            let receive = || messages::receive(queue.get_ref().as_fd(), &mut room, AT_ONCE);
            let received = hands.receive(receive, |message| !message.descriptors.is_empty());
            let (message, _in_hand) = match received {
                Err(Errno::AGAIN) => {
                    ready.clear_ready();
                    continue;
                }
                Err(_) => return,
                Ok(received) => received,
            };
            let data = room[..message.bytes.min(room.len())].to_vec();
            if self.deliver(way, data, message).await.is_err() {
                return;
            }
        }
    }

    /// Sends a datagram on its way; it is lost where it would be on one machine, too.
    async fn deliver(
        self: &Arc<Node>,
        way: &mut Way,
        data: Vec<u8>,
        Message { descriptors, .. }: Message,
    ) -> Result<()> {
        let mut offer = match descriptors.is_empty() {
            true => None,
            false => self.describe_received(way.keeper, descriptors).await.ok(),
        };
        let descriptors = offer.as_mut().map(|offer| std::mem::take(&mut offer.descriptors));
        let (address, flags) = (Vec::new(), 0);
        let descriptors = descriptors.unwrap_or_default();
        let call = CallArguments::Send {
            data,
            address,
            flags,
            descriptors,
            control: Vec::new(),
            named: None,
        };
        let mut sent = self.send_on(way, call.clone()).await;
        if errno_of(&sent) == Some(Errno::PERM) {
            // The server has connected to the client meanwhile, and takes nothing by that way any more.
            self.close_way(way);
            self.open_way(way, &Notify::new()).await?;
            sent = self.send_on(way, call).await;
        }
        if sent.extra == CallExtra::Taken {
            offer.into_iter().for_each(|offer| offer.was_taken());
        }
        match errno_of(&sent) {
            // Too long for the server's queue: the client is told of its own.
            None | Some(Errno::MSGSIZE | Errno::NOBUFS) => Ok(()),
            Some(errno) => Err(errno),
        }
    }

    async fn send_on(&self, way: &Way, call: CallArguments) -> CallOutcome {
        let request = self.own_request((way.wish.pid, way.job), way.object, call);
        match &self.mesh {
            Some(_) => self.send_home(way.keeper, request, FOREVER).await,
            None => failed(Errno::CONNREFUSED),
        }
    }
}

/// Whether a stand-in, whose socket has the number `own`, has its client still, or what that has sent before it left.
fn is_in_use(socket: &OwnedFd, own: u64, client: u64) -> bool {
    let state = u32::try_from(client).ok().map(|client| SocketDiag::open()?.look(client));
    matches!(state, Some(Ok(Some(state))) if u64::from(state.peer) == own)
        || ready_now(socket) & PollFlags::IN.bits() != 0
}

/// The path of a socket for datagrams.
pub(super) fn name_of(socket: &OwnedFd) -> Vec<u8> {
    let is_datagrams = sockopt::socket_type(socket) == Ok(SocketType::DGRAM);
    let peer = rustix::net::getpeername(socket).ok().flatten().filter(|_| is_datagrams);
    let peer = peer.and_then(super::unix::try_address);
    let path = peer.as_ref().and_then(|peer| peer.path_bytes());
    path.map(|path| [&super::unix::FAMILY[..], path].concat()).unwrap_or_default()
}

/// The path that stands for a server's name.
fn shown(name: &[u8]) -> PathBuf {
    let is_abstract = name.first() == Some(&0);
    let plain = |&byte| if is_abstract && matches!(byte, 0 | b'/') { b'@' } else { byte };
    OsString::from_vec(name.iter().map(plain).collect()).into()
}

fn path_to(handle: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

fn errno_of(outcome: &CallOutcome) -> Option<Errno> {
    (outcome.value < 0).then(|| crate::call::errno_by_number(outcome.value.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn a_stand_in_stays_for_the_last_datagram_of_its_client() {
        let (client, socket) = UnixDatagram::pair().unwrap();
        let socket = OwnedFd::from(socket);
        let (own, gone) = (fstat(&socket).unwrap().st_ino, u64::MAX);
        assert!(!is_in_use(&socket, own, gone));
        client.send(b"last").unwrap();
        assert!(is_in_use(&socket, own, gone));
    }

    #[test]
    fn the_stand_in_of_a_connected_socket_is_found_by_its_name() {
        let folder = std::env::temp_dir().join(format!("dunix-facing-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let bound =
            |name: &str| (UnixDatagram::bind(folder.join(name)).unwrap(), folder.join(name));
        let ((client, at), (one, one_at), (two, _)) = (bound("client"), bound("one"), bound("two"));
        client.connect(one_at).unwrap();
        let all = Correspondents::default();
        for socket in [two, one] {
            all.add(&Arc::new(StandIn { socket: socket.into(), name: b"/server".to_vec() }))
                .unwrap();
        }
        let flags = rustix::fs::OFlags::PATH;
        let handle = rustix::fs::open(at, flags, rustix::fs::Mode::empty()).unwrap();
        assert_eq!(all.facing(b"/other", &handle).unwrap_err(), Errno::PERM);
        let found = all.facing(b"/server", &handle).unwrap();
        assert_eq!(rustix::io::write(found, b"answer"), Ok(6));
        assert_eq!(client.recv(&mut [0; 9]).unwrap(), 6);
        std::fs::remove_dir_all(folder).unwrap();
    }
}
