//! Connections of this node whose bytes are relayed to whoever has them (a server's child that executes elsewhere). Names and
//! options stay with the connection: what else there is to ask of it is asked here.

use super::RemoteFd;
use super::homes::{Object, Purpose};
use crate::host;
use crate::node::{Node, lock};
use dunix_guest_abi::doorbell::RemoteCall;
use dunix_ids::ObjectId;
use dunix_linux::Errno;
use dunix_wire::processes::CallArguments;
use dunix_wire::processes::image::RemoteKind;
use rustix::fs::fstat;
use rustix::io::fcntl_dupfd_cloexec;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

/// The number of connect(2), by which some ask how one that did not wait has ended.
const CONNECT: u32 = 42;
/// With it those of getsockname(2), getpeername(2), setsockopt(2) and getsockopt(2).
const QUESTIONS: [u32; 5] = [CONNECT, 51, 52, 54, 55];

/// The connections, by the numbers that their objects had.
#[derive(Clone, Debug, Default)]
pub(super) struct Connections(Arc<Mutex<BTreeMap<u64, OwnedFd>>>);

/// While it lives a connection can be asked.
#[derive(Debug)]
pub(super) struct Connected {
    all: Connections,
    serial: u64,
}

impl Connections {
    /// A relay is about to have the connection `fd`.
    pub(super) fn keep(&self, serial: u64, fd: &OwnedFd) -> Result<Connected, Errno> {
        let copy = fcntl_dupfd_cloexec(fd, 0)?;
        lock(&self.0).insert(serial, copy);
        Ok(Connected { all: self.clone(), serial })
    }

    /// Their numbers (`st_ino`).
    pub(super) fn inodes(&self) -> Vec<u64> {
        lock(&self.0).values().filter_map(|fd| Some(fstat(fd).ok()?.st_ino)).collect()
    }

    fn get(&self, serial: u64) -> Option<OwnedFd> {
        fcntl_dupfd_cloexec(lock(&self.0).get(&serial)?, 0).ok()
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        let closed = lock(&self.all.0).remove(&self.serial);
        // What follows a close does so without the lock.
        drop(closed);
    }
}

impl Node {
    /// A relayed connection, as an object to ask.
    pub(super) fn connection(&self, serial: u64) -> Option<Arc<Object>> {
        let fd = self.homes.connections.get(serial)?;
        let (purpose, relays) = (Purpose::Calls(RemoteKind::Socket), self.homes.relays(serial));
        Some(Object::new(fd, purpose, relays).into())
    }

    /// The connection that a call of a process here is to be asked of: it has but a socket that brings the bytes.
    pub(super) fn connection_of(&self, host_pid: u32, asked: &RemoteCall) -> Option<RemoteFd> {
        let socket = is_question(asked.nr).then(|| host::take_fd(host_pid, asked.fd).ok())??;
        let stat = fstat(socket).ok()?;
        let file = (stat.st_dev, stat.st_ino);
        let object = self
            .look(|state| state.locals.values().find_map(|local| local.remote.connection(file)))?;
        Some(RemoteFd { object, what: RemoteKind::Socket, is_open_here: false, drains: false })
    }
}

/// Whether a call of this number is the connection's to answer, wherever its bytes go.
fn is_question(number: u32) -> bool {
    QUESTIONS.contains(&number)
}

fn asks_question(call: &CallArguments) -> bool {
    match call {
        CallArguments::Plain { number, .. } => is_question(*number),
        call => matches!(call, CallArguments::Connect { .. }),
    }
}

impl Object {
    /// What it is to a call. One that is about to be relayed answers questions already.
    pub(super) fn called_as(&self, call: &CallArguments) -> Option<RemoteKind> {
        match self.purpose {
            Purpose::Calls(what) => Some(what),
            Purpose::Relay => asks_question(call).then_some(RemoteKind::Socket),
        }
    }

    /// The connection that a call is to be asked of, if this is only where its bytes come.
    pub(super) fn asks(&self, call: &CallArguments) -> Option<ObjectId> {
        self.connection().filter(|_| asks_question(call))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_can_be_asked_while_it_is_relayed() {
        let (connections, socket) = (Connections::default(), std::net::UdpSocket::bind("[::1]:0"));
        let socket = socket.unwrap().into();
        let connected = connections.keep(7, &socket).unwrap();
        assert!(connections.get(7).is_some() && connections.get(8).is_none());
        drop(connected);
        assert!(connections.get(7).is_none());
    }
}
