//! Connections of this node whose bytes are relayed to whoever has them (a server's child that executes elsewhere). Names and
//! options stay with the connection: what else there is to ask of it is asked here, also after its last byte, until the process closes it.

use super::lingering::lingers;
use super::rows;
use crate::host;
use crate::node::{Node, lock};
use crate::remote::RemoteFd;
use crate::remote::home::deferred_close::Aside;
use crate::remote::home::execute::failed;
use crate::remote::home::objects::{Object, Purpose};
use crate::remote::home::watch::{OUT, has_hung_up, ready_now};
use crate::remote::rehoming::Gate;
use dunix_guest_abi::doorbell::{RemoteCall, is_connections_option, is_option_of_both};
use dunix_ids::{NodeId, ObjectId};
use dunix_linux::Errno;
use dunix_linux::sock_diag::SocketDiag;
use dunix_wire::processes::CallArguments;
use dunix_wire::processes::image::RemoteKind;
use litemap::LiteMap;
use rustix::fs::fstat;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{AddressFamily, Shutdown, shutdown, sockopt};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of connect(2), by which some ask how one that did not wait has ended.
const CONNECT: u32 = 42;
/// Those of setsockopt(2) and getsockopt(2).
const SET: u32 = 54;
const GET: u32 = 55;
/// With them those of getsockname(2) and getpeername(2).
const QUESTIONS: [u32; 5] = [CONNECT, SET, GET, 51, 52];

/// The first and the longest pause between looks whether a connection that has ended is closed.
pub(super) const LOOKS: RangeInclusive<Duration> =
    Duration::from_millis(2)..=Duration::from_secs(1);

/// The connections, by the numbers that their objects had.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections(Arc<Mutex<LiteMap<u64, Connection>>>);

/// It is forgotten when it is neither relayed nor kept.
#[derive(Debug)]
struct Connection {
    fd: Aside,
    is_relayed: bool,
    /// The node that says when it is closed.
    kept_for: Option<NodeId>,
    /// Made for the first question.
    gate: Option<Arc<Gate>>,
}

/// While it lives a connection can be asked.
#[derive(Debug)]
pub(crate) struct Connected {
    all: Connections,
    serial: u64,
}

impl Connections {
    /// A relay is about to have the connection `fd`.
    pub(crate) fn keep(&self, serial: u64, fd: &OwnedFd) -> Result<Connected, Errno> {
        let fd = fcntl_dupfd_cloexec(fd, 0)?.into();
        let connection = Connection { fd, is_relayed: true, kept_for: None, gate: None };
        rows::insert(&mut lock(&self.0), serial, connection);
        Ok(Connected { all: self.clone(), serial })
    }

    /// Their numbers (`st_ino`).
    pub(crate) fn inodes(&self) -> Vec<u64> {
        lock(&self.0).values().filter_map(|it| Some(fstat(&it.fd).ok()?.st_ino)).collect()
    }

    /// The one that has such a number.
    pub(super) fn with_inode(&self, inode: u64) -> Option<u64> {
        let is_it = |it: &Connection| fstat(&it.fd).is_ok_and(|stat| stat.st_ino == inode);
        lock(&self.0).iter().find(|(_, it)| is_it(it)).map(|(serial, _)| *serial)
    }

    /// What questions to it pass.
    pub(crate) fn gate(&self, serial: u64) -> Option<Arc<Gate>> {
        Some(lock(&self.0).get_mut(&serial)?.gate.get_or_insert_default().clone())
    }

    pub(crate) fn get(&self, serial: u64) -> Option<OwnedFd> {
        fcntl_dupfd_cloexec(&lock(&self.0).get(&serial)?.fd, 0).ok()
    }

    /// Whether it has no room. A peer of TCP cannot tell then what waits in a relay from what waits in the socket; that of a
    /// Unix socket counts on having all that was written, unless that `is_overdue`.
    pub(crate) fn is_backed_up(&self, serial: u64, is_overdue: bool) -> bool {
        lock(&self.0).get(&serial).is_some_and(|it| {
            ready_now(&it.fd) & OUT == 0
                && (is_overdue || sockopt::socket_domain(&it.fd) != Ok(AddressFamily::UNIX))
        })
    }

    /// How many are only kept.
    pub(crate) fn lingering(&self) -> usize {
        lock(&self.0).values().filter(|it| !it.is_relayed).count()
    }

    /// Nobody at a node has it any more.
    pub(crate) fn release(&self, serial: u64, node: NodeId) {
        self.change(serial, |it| it.kept_for = it.kept_for.filter(|other| *other != node));
    }

    /// The same of all.
    pub(crate) fn release_all(&self, node: NodeId) {
        let serials: Vec<u64> = lock(&self.0).keys().copied().collect();
        serials.into_iter().for_each(|serial| self.release(serial, node));
    }

    fn change(&self, serial: u64, change: impl FnOnce(&mut Connection)) {
        let mut all = lock(&self.0);
        let Some(it) = all.get_mut(&serial) else { return };
        change(it);
        let closed = (!it.is_relayed && it.kept_for.is_none()).then(|| all.remove(&serial));
        // What follows a close does so without the lock.
        drop(all);
        drop(closed);
    }
}

impl Connected {
    /// If it has hung up it outlasts this, until that node [releases](Connections::release) it.
    pub(super) fn keep_for(&self, node: Option<NodeId>) {
        self.all.change(self.serial, |it| it.kept_for = node);
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.all.change(self.serial, |it| {
            if it.kept_for.is_some() && lingers(&it.fd, Duration::ZERO) {
                // It hangs up by that, and resets a peer who writes, as a closed one would.
                let _ = shutdown(&it.fd, Shutdown::Read);
            }
            // Else its peer waits for the close.
            (it.is_relayed, it.kept_for) = (false, it.kept_for.filter(|_| has_hung_up(&it.fd)));
        });
    }
}

/// Whether all have closed a Unix socket of this node: device and inode. If the kernel does not tell, they have.
pub(super) fn is_closed((_, inode): (u64, u64)) -> bool {
    let look = |number| SocketDiag::open()?.look(number);
    !u32::try_from(inode).is_ok_and(|number| look(number).is_ok())
}

/// Waits for that, looking ever more seldom: the kernel tells nobody of the close of a socket that has no peer.
pub(super) async fn closed(socket: (u64, u64)) {
    let mut pause = *LOOKS.start();
    while !is_closed(socket) {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(*LOOKS.end());
    }
}

impl Node {
    /// A relayed connection, as an object to ask.
    pub(crate) fn connection(&self, serial: u64) -> Option<Arc<Object>> {
        let fd = self.homes.connections.get(serial)?;
        let (purpose, relays) = (Purpose::Calls(RemoteKind::Socket), self.homes.relays(serial));
        Some(Object::new(fd, purpose, relays).into())
    }

    /// The connection that a call of a process here is to be asked of: it has but a socket that brings the bytes.
    pub(crate) fn connection_of(&self, host_pid: u32, asked: &RemoteCall) -> Option<RemoteFd> {
        let socket = is_question(asked.nr).then(|| host::take_fd(host_pid, asked.fd).ok())??;
        let stat = fstat(socket).ok()?;
        let file = (stat.st_dev, stat.st_ino);
        let object = self.look(|state| {
            // Mostly the caller has the relay itself.
            let own = state.table.from_host(host_pid).and_then(|pid| state.locals.get(&pid));
            let mut locals = own.into_iter().chain(state.locals.values());
            locals.find_map(|local| local.remote.connection(file))
        })?;
        Some(RemoteFd { object, what: RemoteKind::Socket, is_open_here: false, drains: false })
    }
}

/// Whether a call of this number is the connection's to answer, wherever its bytes go.
fn is_question(number: u32) -> bool {
    QUESTIONS.contains(&number)
}

fn asks_question(call: &CallArguments) -> bool {
    match call {
        CallArguments::Plain { number: SET | GET, arguments, .. } => {
            is_connections_option([arguments[0], arguments[1]])
        }
        CallArguments::Plain { number, .. } => is_question(*number),
        call => matches!(call, CallArguments::Connect { .. }),
    }
}

/// Whether the socket that brings a connection's bytes has to answer a question, after its home has answered so.
pub(crate) fn is_left_to_socket(call: &CallArguments, answer: i64) -> bool {
    let is_forgotten = answer == failed(Errno::BADF).value;
    let is_for_both = matches!(call, CallArguments::Plain { number: SET, arguments, .. }
        if is_option_of_both([arguments[0], arguments[1]]));
    is_forgotten || is_for_both && answer == 0
}

impl Object {
    /// What it is to a call. One that is about to be relayed answers questions already.
    pub(crate) fn called_as(&self, call: &CallArguments) -> Option<RemoteKind> {
        match self.purpose {
            Purpose::Calls(what) => Some(what),
            Purpose::Forward => None,
            Purpose::Relay => asks_question(call).then_some(RemoteKind::Socket),
        }
    }

    /// The connection that a call is to be asked of, if this is only where its bytes come.
    pub(crate) fn asks(&self, call: &CallArguments) -> Option<ObjectId> {
        self.connection().filter(|_| asks_question(call))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_connection_can_be_asked_while_it_is_relayed() {
        let (connections, socket) = (Connections::default(), std::net::UdpSocket::bind("[::1]:0"));
        let socket = socket.unwrap().into();
        let connected = connections.keep(7, &socket).unwrap();
        assert!(connections.get(7).is_some() && connections.get(8).is_none());
        drop(connected);
        assert!(connections.get(7).is_none());
    }

    #[test]
    fn and_afterwards_until_its_node_has_closed_it() {
        let (connections, socket) = (Connections::default(), UnixStream::pair().unwrap().0.into());
        let both = [7, 8].map(|serial| connections.keep(serial, &socket).unwrap());
        both.iter().for_each(|connected| connected.keep_for(Some(NodeId(2))));
        connections.release(8, NodeId(2));
        assert!(connections.get(8).is_some());
        drop(both);
        connections.release(7, NodeId(3));
        assert!(connections.get(7).is_some() && connections.get(8).is_none());
        connections.release_all(NodeId(2));
        assert_eq!(connections.lingering(), 0);
    }

    #[test]
    fn an_overdue_unix_socket_is_backed_up_until_it_is_read() {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        theirs.set_nonblocking(true).unwrap();
        let (all, ours) = (Connections::default(), OwnedFd::from(ours));
        let _connected = all.keep(1, &ours).unwrap();
        while rustix::io::write(&ours, &[0; 4096]).is_ok() {}
        assert!(all.is_backed_up(1, true) && !all.is_backed_up(1, false));
        while rustix::io::read(&theirs, &mut [0_u8; 4096]).is_ok() {}
        assert!(!all.is_backed_up(1, true));
    }
}
