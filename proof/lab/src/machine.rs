//! What a node asks of its machine: sockets (its own network reaches no other node); the
//! directories that it may share; room for the changes of its views; and to share one no longer.
//!
//! ```text
//! owner, in the machine's network: listens; a thread lends --the listener, sockets to connect--> the node's daemon
//! ```
//! The thread ends with the node, whose end of the socket closes.

use crate::networks;
use crate::packets::Packets;
use crate::shared::Shares;
use dunix_transport::Sockets;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv6Addr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long the machine may take to lend one.
const LENT_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Wish {
    /// The one that listens for other nodes.
    Listener,
    /// One that is connected to nobody yet.
    Stream,
    /// One of UDP that is not bound yet.
    Datagrams,
    /// The directories that were opened for this life of the node, once.
    Shared,
    /// The directory of this volume is not to be shared when the node comes back.
    Forget(String),
    /// The directory for the changes of the node's views.
    Views { makes: bool },
}

/// With [`Wish::Shared`], the volumes of the descriptors that come beside.
type Answer = Result<Vec<String>, String>;

/// Directories by volume, until the node takes them.
pub(crate) type Opened = Arc<Mutex<BTreeMap<String, OwnedFd>>>;

/// Whose sockets a node is lent.
pub(crate) enum Lender {
    /// The machine's; this one listens.
    Machine(TcpListener),
    /// Those of a network namespace.
    Link(OwnedFd),
}

impl Lender {
    /// Reaches IPv4, too, by mapped addresses.
    fn socket(&self, kind: SocketType) -> io::Result<OwnedFd> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let make = || Ok(socket_with(AddressFamily::INET6, kind, flags, None)?);
        match self {
            Lender::Link(network) => networks::within(network, make),
            Lender::Machine(_) if kind == SocketType::STREAM => make(),
            Lender::Machine(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn listener(&self) -> io::Result<OwnedFd> {
        match self {
            Lender::Machine(listener) => listener.as_fd().try_clone_to_owned(),
            Lender::Link(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Listens on a port of the machine, by IPv6 and IPv4.
pub(crate) fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
}

/// Does what the other end of this socket asks for; the thread ends when that closes.
pub(crate) fn serve(
    node: OwnedFd,
    lender: Lender,
    shares: Shares,
    opened: Opened,
    views: impl Fn(bool) -> io::Result<OwnedFd> + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let node = Packets::of(node);
    let run = move || {
        while let Ok(Some((wish, _))) = node.receive::<Wish>() {
            let nameless = |descriptor| (Vec::new(), vec![descriptor]);
            let lent = match wish {
                Wish::Listener => lender.listener().map(nameless),
                Wish::Stream => lender.socket(SocketType::STREAM).map(nameless),
                Wish::Datagrams => lender.socket(SocketType::DGRAM).map(nameless),
                Wish::Shared => {
                    let mut opened = opened.lock().unwrap_or_else(PoisonError::into_inner);
                    Ok(std::mem::take(&mut *opened).into_iter().unzip())
                }
                Wish::Views { makes } => views(makes).map(nameless),
                Wish::Forget(volume) => shares.forget(&volume).map(|()| (Vec::new(), Vec::new())),
            };
            let sent = match lent {
                Ok((volumes, lent)) => {
                    let lent: Vec<_> = lent.iter().map(AsFd::as_fd).collect();
                    node.send::<Answer>(&Ok(volumes), &lent)
                }
                Err(error) => node.send::<Answer>(&Err(error.to_string()), &[]),
            };
            if sent.is_err() {
                return; // The node is gone.
            }
        }
    };
    std::thread::Builder::new().name("machine".into()).spawn(run)
}

/// The node's end.
#[derive(Debug)]
pub struct Machine(Mutex<Packets>);

impl Machine {
    /// Takes the descriptor that the node was given.
    #[must_use]
    pub fn of(socket: OwnedFd) -> Machine {
        Machine(Mutex::new(Packets::of(socket)))
    }

    /// Takes the directories that the machine lets this node share, by volume: they are free when nobody has them open.
    ///
    /// # Errors
    /// The machine does not answer.
    pub fn take_shared(&self) -> io::Result<BTreeMap<String, OwnedFd>> {
        let (volumes, directories) = self.ask(&Wish::Shared)?;
        Ok(volumes.into_iter().zip(directories).collect())
    }

    /// Has the machine share the directory of a volume no longer when the node comes back.
    ///
    /// # Errors
    /// The machine's.
    pub fn forget_shared(&self, volume: &str) -> io::Result<()> {
        self.ask(&Wish::Forget(volume.to_owned())).map(drop)
    }

    /// Opens the directory in which this node has [a folder](crate::view_folder) for each view. `makes`: also if there is none yet.
    ///
    /// # Errors
    /// The machine's; it has the files of another fabric of this name.
    pub fn views(&self, makes: bool) -> io::Result<OwnedFd> {
        self.borrow(&Wish::Views { makes })
    }

    fn borrow(&self, wish: &Wish) -> io::Result<OwnedFd> {
        self.ask(wish)?.1.into_iter().next().ok_or_else(|| io::Error::other("no descriptor came"))
    }

    fn ask(&self, wish: &Wish) -> io::Result<(Vec<String>, Vec<OwnedFd>)> {
        let machine = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        machine.send(wish, &[])?;
        let (answer, lent) = machine.receive_all_within::<Answer>(LENT_WITHIN)?;
        Ok((answer.map_err(io::Error::other)?, lent))
    }
}

impl Sockets for Machine {
    fn listener(&self) -> io::Result<TcpListener> {
        let listener = TcpListener::from(self.borrow(&Wish::Listener)?);
        listener.set_nonblocking(true)?;
        Ok(listener)
    }

    fn stream(&self) -> io::Result<TcpStream> {
        Ok(self.borrow(&Wish::Stream)?.into())
    }

    fn datagrams(&self) -> io::Result<UdpSocket> {
        Ok(self.borrow(&Wish::Datagrams)?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn what_is_lent_listens_and_connects() {
        let listener = listen(0).unwrap();
        let port = listener.local_addr().unwrap().port();
        let (ours, theirs) = dunix_linux::scm::packet_pair().unwrap();
        serve(ours, Lender::Machine(listener), Shares::default(), Opened::default(), |_| {
            Err(io::ErrorKind::NotFound.into())
        })
        .unwrap();
        let node = Machine::of(theirs);
        let lent = node.listener().unwrap();
        assert_eq!(lent.local_addr().unwrap().port(), port);
        lent.set_nonblocking(false).unwrap();
        let stream = node.stream().unwrap();
        stream.set_nonblocking(false).unwrap();
        let address = std::net::SocketAddrV6::new(Ipv6Addr::LOCALHOST, port, 0, 0);
        rustix::net::connect(&stream, &address).unwrap();
        (&stream).write_all(b"x").unwrap();
        let (mut accepted, _) = lent.accept().unwrap();
        let mut byte = [0];
        accepted.read_exact(&mut byte).unwrap();
        assert_eq!(&byte, b"x");
    }
}
