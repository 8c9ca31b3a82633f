//! Unix sockets that are connected by name (unix(7)): all nodes find what one of them has bound.
//!
//! ```text
//!  bind    --name, handle--> this node keeps the name
//!  connect --refused by this kernel--> the name's keeper: a socket of its own, connected there
//!     the descriptor stands for that socket now    <-- an object for calls
//! ```
//! The client's socket is exchanged. The new one shows the name that the old one has, if that is a path; but nobody finds it by that name,
//! so datagram sockets with names, which are answered by them, are not: they get a peer that brings what they send
//! ([`super::datagram_peers`]). What is sent without a connection has a socket of its own there ([`super::datagrams`]). Abstract names are the
//! fabric's: a second bind is refused on every node. A client's goes to the new socket, where everybody finds it, if the old one's home
//! confirms that it is his; else the new one has none.

use super::datagram_peers;
use crate::call::Caller;
use crate::call::DoorbellCall;
use crate::host;
use crate::node::{Node, lock};
use crate::remote::holder::calls::{Exchanged, outcome_of};
use crate::remote::holder::passing::Passed;
use crate::remote::home::execute::{anew, failed};
use crate::remote::home::objects::{Object, Purpose};
use crate::remote::home::waiting::until_cancelled;
use crate::remote::home::watch::ready_now;
use crate::remote::locality::listed::without_object;
use dunix_guest_abi::doorbell::{CONNECT_AT_ONCE, CONNECT_WITH_CREDENTIALS, RemoteCall};
use dunix_ids::{Ino, NodeId, Pid};
use dunix_linux::socket_options::{is_of_another_network, set_all, settings_of};
use dunix_linux::stand_in::connect_as_process;
use dunix_linux::{Errno, Result, messages, place};
use dunix_transport::{FOREVER, Mesh, PATIENCE};
use dunix_wire::Topic;
use dunix_wire::processes::image::{DATAGRAM_BYTES_MAX, RemoteKind, User};
use dunix_wire::processes::{
    CallExtra, CallOutcome, ConnectWish, ProcessesAnswer, ProcessesCall, ProcessesMessage,
    SharedName,
};
use rustix::fs::{FileType, OFlags, fcntl_setfl, fstat};
use rustix::net::{
    AddressFamily, Shutdown, SocketAddrAny, SocketAddrUnix, SocketFlags, SocketType, bind, connect,
    getpeername, getsockname, shutdown, socket_with, sockopt,
};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How long a name counts as bound at most that a program was let to bind and that has not said more.
const BINDS_WITHIN: Duration = Duration::from_secs(2);
/// How soon a client's name is tried again, for as long.
const BINDS_AGAIN_AFTER: Duration = Duration::from_millis(1);
/// `AF_UNIX`, as an address begins.
pub(crate) const FAMILY: [u8; 2] = [1, 0];
/// The number of socketpair(2): asks a socket's home for [`Node::claim_own`].
pub(crate) const OWN_NAME: u32 = 53;

/// Abstract names that programs of this node are about to bind.
#[derive(Debug, Default)]
pub(crate) struct Binding(Mutex<BTreeMap<SharedName, Instant>>);

/// The abstract name of an address, of a socket of this type.
pub(crate) fn abstract_name(kind: SocketType, address: &[u8]) -> Option<SharedName> {
    let name = address.strip_prefix(&FAMILY)?.strip_prefix(&[0])?.to_vec();
    Some(SharedName::Abstract { kind: kind.as_raw(), name })
}

/// The asker's own name, if that is an abstract one.
pub(super) fn own_abstract_name(wish: &ConnectWish) -> Option<SharedName> {
    let name = wish.own_name.strip_prefix(&[0])?.to_vec();
    Some(SharedName::Abstract { kind: wish.kind, name })
}

/// The path of an address.
pub(crate) fn path(address: &[u8]) -> Option<&[u8]> {
    let path = address.strip_prefix(&FAMILY)?.split(|byte| *byte == 0).next()?;
    (!path.is_empty()).then_some(path)
}

/// An address that the kernel has told, unless its path fills `sun_path`: rustix panics at that.
pub(crate) fn try_address(told: SocketAddrAny) -> Option<SocketAddrUnix> {
    /// Of `struct sockaddr_un`.
    const BYTES_MAX: u32 = 110;
    if told.addr_len() > BYTES_MAX { None } else { told.try_into().ok() }
}

impl Node {
    /// `OP_NAME_BOUND`: a program of this node has bound a socket to a name of the tree.
    pub(crate) fn handle_name_bound(self: &Arc<Node>, call: DoorbellCall) {
        let node = self.clone();
        self.runtime.spawn(async move {
            let noted = match call.take_fd(call.int_arg(1)) {
                Ok(handle) => node.note_bound(handle).await,
                Err(errno) => Err(errno),
            };
            call.conclude(noted.map(|()| 0));
        });
    }

    /// Keeps the name of a socket that has been bound here.
    pub(crate) async fn note_bound(self: &Arc<Node>, handle: OwnedFd) -> Result<()> {
        // The tree is asked.
        let node = self.clone();
        let looked = self.runtime.spawn_blocking(move || Ok((socket_of(&node, &handle)?, handle)));
        let (name, handle) = looked.await.unwrap_or(Err(Errno::IO))?;
        self.keep_name(&name, handle).await.map(drop)
    }

    /// `OP_NAME_CLAIM`: a program of this node is about to bind a socket to an abstract name, or has been.
    pub(crate) fn handle_name_claim(self: &Arc<Node>, call: DoorbellCall) {
        let node = self.clone();
        self.runtime.spawn(async move {
            let is_done = call.arg(4) != 0;
            let claimed = match claimed_by(&call) {
                Ok(Some(name)) if is_done => {
                    node.settle_claim(&name);
                    Ok(())
                }
                Ok(Some(name)) => node.claim(name).await,
                other => other.map(drop),
            };
            call.conclude(claimed.map(|()| 0));
        });
    }

    /// Claims an abstract name for this node.
    pub(crate) async fn claim(self: &Arc<Node>, name: SharedName) -> Result<()> {
        {
            let mut binding = lock(&self.binding.0);
            binding.retain(|_, since| since.elapsed() < BINDS_WITHIN);
            binding.insert(name.clone(), Instant::now());
        }
        self.note_name(name.clone(), None);
        let other = match self.find_keeper_but(name.clone(), true, None).await? {
            Some(other) if other.node != self.id => other,
            _ => return Ok(()),
        };
        let refused = self.is_bound_at(other.node, name.clone()).await
            || (self.find_keeper_but(name.clone(), true, Some(other)).await?)
                .is_none_or(|keeper| keeper.node != self.id);
        if refused {
            self.settle_claim(&name);
            return Err(Errno::ADDRINUSE);
        }
        Ok(())
    }

    /// Claims the abstract name that a socket of this node has. `None`: it has none of the fabric's, or another node has that.
    pub(crate) async fn claim_own(
        self: &Arc<Node>,
        socket: &OwnedFd,
    ) -> Result<Option<SharedName>> {
        let Some(name) = held_by(socket) else { return Ok(None) };
        let claimed = self.claim(name.clone()).await;
        self.settle_claim(&name);
        match claimed {
            Err(Errno::ADDRINUSE) => Ok(None),
            claimed => claimed.map(|()| Some(name)),
        }
    }

    /// The same for a descriptor of a process here, at its home.
    async fn claim_at_home(
        self: &Arc<Node>,
        (pid, host_pid): (Pid, u32),
        number: i32,
    ) -> Result<Option<SharedName>> {
        match self.ask_far_socket(pid, number, OWN_NAME).await? {
            Some((_, told)) => dunix_wire::decode(&told).map_err(|_| Errno::IO),
            None => self.claim_own(&host::take_fd(host_pid, number)?).await,
        }
    }

    /// The bind(2) for which a name was claimed has been made, or never will.
    pub(crate) fn settle_claim(&self, name: &SharedName) {
        lock(&self.binding.0).remove(name);
    }

    /// Asks another node whether it has what this name is of.
    pub(crate) async fn is_bound_at(&self, node: NodeId, name: SharedName) -> bool {
        let Some(mesh) = &self.mesh else { return false };
        let body = dunix_wire::encode(&ProcessesCall::IsBound(name));
        let answer = mesh.call(node, Topic::Processes, body, PATIENCE).await;
        let answer = answer.ok().and_then(|answer| dunix_wire::decode(&answer).ok());
        answer != Some(ProcessesAnswer::IsBound(false))
    }

    /// Whether something here has this name, or is about to get it. May look at all processes.
    pub(crate) fn is_bound(&self, name: &SharedName) -> bool {
        let is_there = || self.is_being_made(name) || without_object(vec![name.clone()]).is_empty();
        if let SharedName::Mapped(_) = name {
            // Who is about to map it is found by the second look, or asks anew.
            let is_there_still = || {
                self.arena.note_memory_left();
                is_there()
            };
            return is_there() || is_there_still() || self.away.has(name);
        }
        let SharedName::Abstract { kind, name: bytes } = name else { return is_there() };
        let is_new = |binding: &BTreeMap<_, Instant>| {
            binding.get(name).is_some_and(|since| since.elapsed() < BINDS_WITHIN)
        };
        if !is_new(&lock(&self.binding.0)) && !is_there() {
            return false;
        }
        // Under the lock: no program here gets to bind it meanwhile.
        let binding = lock(&self.binding.0);
        is_new(&binding) || !is_only_shown(SocketType::from_raw(*kind), bytes)
    }

    /// Begins to connect a process's socket, which this node's kernel has refused; the ticket.
    pub(crate) fn begin_connect(
        self: &Arc<Node>,
        Caller { pid, host_pid, host_tid, .. }: Caller,
        asked: &RemoteCall,
        address: &[u8],
        own_name: Vec<u8>,
    ) -> Result<u64> {
        let ([_, bytes, handle, asked_for, _], number) = (asked.args, asked.fd);
        let kind = u32::try_from(asked_for & 0xffff_ffff).map_err(|_| Errno::INVAL)?;
        let kind = SocketType::from_raw(kind);
        let name = Named::of(host_pid, handle, kind, address)?;
        let is_far =
            self.look(|state| Some(state.locals.get(&pid)?.remote.get(asked.fd).is_some()));
        self.begin_exchange(pid, move |node, ticket, cancelled| async move {
            let (name, user) = node.look_up_named(host_tid, name).await?;
            let is_far = is_far == Some(true);
            let settings = match is_far {
                true => Vec::new(),
                false => settings_of(host::take_fd(host_pid, number)?.as_fd())?,
            };
            let mut wish = ConnectWish {
                ticket,
                settings,
                name,
                kind: kind.as_raw(),
                pid,
                user,
                is_nonblocking: asked_for & CONNECT_AT_ONCE != 0,
                wait_ms_max: u32::try_from(bytes >> 32).unwrap_or(u32::MAX),
                wants_credentials: asked_for & CONNECT_WITH_CREDENTIALS != 0,
                own_name,
                is_for_letter: false,
            };
            let alleged = own_abstract_name(&wish);
            if alleged.is_some() && alleged != node.claim_at_home((pid, host_pid), number).await? {
                wish.own_name.clear();
            }
            if kind == SocketType::DGRAM && wish.own_name.first().is_some_and(|first| *first != 0) {
                let outcome = node.correspond_at_home((host_pid, number), wish, &cancelled).await?;
                return Ok((node.id, outcome, Vec::new()));
            }
            node.connect_named(wish, is_far, &cancelled).await
        })
    }

    /// Lets the keeper of a name connect a socket. If that is this node, the caller's is `far`, or the listener has
    /// [come here](crate::remote::rehoming): the socket comes with the outcome.
    async fn connect_named(
        self: &Arc<Node>,
        mut wish: ConnectWish,
        is_far: bool,
        cancelled: &Notify,
    ) -> Result<Exchanged> {
        let (ticket, name) = (wish.ticket, wish.name.clone());
        let keeper = self.find_keeper(name.clone(), false).await?;
        let keeper = keeper.ok_or(Errno::CONNREFUSED)?;
        let Some(mesh) = self.mesh.as_ref().filter(|_| keeper != self.id) else {
            if !is_far {
                if !self.names.may_have_come(&name) || !is_to_listener(&wish) {
                    return Err(Errno::CONNREFUSED);
                }
                if own_abstract_name(&wish).is_some() {
                    // The caller's socket has it in this very kernel.
                    wish.own_name.clear();
                }
            }
            let socket = self.connected(wish, cancelled).await?;
            let outcome = CallOutcome { value: 1, ..CallOutcome::default() };
            return Ok((self.id, outcome, vec![Passed::plain(self, socket)]));
        };
        let call = ProcessesCall::ConnectNamed(wish);
        let outcome = self.call_until(mesh, (keeper, ticket), &call, cancelled).await;
        let has_left = outcome.value == failed(Errno::CONNREFUSED).value
            && matches!(self.find_keeper(name, false).await, Ok(Some(now)) if now != keeper);
        Ok((keeper, if has_left { anew() } else { outcome }, Vec::new()))
    }

    /// Makes a call of a node, which may be given up by its ticket there.
    pub(crate) async fn call_until(
        &self,
        mesh: &Mesh,
        (to, ticket): (NodeId, u64),
        call: &ProcessesCall,
        cancelled: &Notify,
    ) -> CallOutcome {
        let answer = mesh.call(to, Topic::Processes, dunix_wire::encode(call), FOREVER);
        tokio::pin!(answer);
        let answer = tokio::select! {
            answer = &mut answer => answer,
            () = cancelled.notified() => {
                // By the call's own way, also to this node: it must not come first. Without a link the call fails.
                let cancel = dunix_wire::encode(&ProcessesMessage::CancelRemoteCall { ticket });
                let _ = mesh.send(to, Topic::Processes, cancel);
                // For a call that follows if this one has come to the wrong node.
                cancelled.notify_one();
                answer.await
            }
        };
        outcome_of(answer.ok().as_deref())
    }

    /// What a process means, and who it is; it must be allowed to. The tree is asked.
    pub(super) async fn look_up_named(
        self: &Arc<Node>,
        host_tid: u32,
        name: Named,
    ) -> Result<(SharedName, User)> {
        let node = self.clone();
        let checked = self.runtime.spawn_blocking(move || named(&node, host_tid, name));
        checked.await.unwrap_or(Err(Errno::IO))
    }

    /// At the keeper: a socket of this node, connected for a process elsewhere.
    pub(crate) async fn connect_for(
        self: &Arc<Node>,
        from: NodeId,
        wish: ConnectWish,
        cancelled: Arc<Notify>,
    ) -> CallOutcome {
        let (ticket, is_gated) = (wish.ticket, is_to_listener(&wish));
        let connect = self.connected(wish, &cancelled);
        let connected = match is_gated {
            true => self.names.connects.pass(&cancelled, connect).await,
            false => Some(connect.await),
        };
        self.homes.end_call(from, ticket);
        let Some(connected) = connected else { return anew() };
        let kept = connected.and_then(|socket| {
            let (ready, address) = (ready_now(&socket), datagram_peers::name_of(&socket));
            // For calls: whoever is told by another way that something was sent finds it at once.
            let purpose = Purpose::Calls(RemoteKind::Socket);
            let object = self.homes.keep(Object::new(socket, purpose, Vec::new()), from)?;
            Ok(CallExtra::Accepted { object, address, ready, image: None })
        });
        match kept {
            Ok(extra) => CallOutcome { extra, ..CallOutcome::default() },
            Err(errno) => failed(errno),
        }
    }

    async fn connected(self: &Arc<Node>, wish: ConnectWish, cancelled: &Notify) -> Result<OwnedFd> {
        let wish = ConnectWish { user: self.own_user(&wish.user)?, ..wish };
        if wish.wants_credentials {
            self.senders.ask();
        }
        let handle = match &wish.name {
            SharedName::Abstract { .. } => None,
            name => Some(self.names.handle(name).ok_or(Errno::CONNREFUSED)?),
        };
        let begins = self.standing_for(wish.pid);
        let (own_name, to) = (wish.own_name.clone(), handle.clone());
        let taken = own_abstract_name(&wish).filter(|_| !wish.is_for_letter);
        let connect = |waits| {
            let (wish, handle, begins) = (wish.clone(), handle.clone(), begins.clone());
            move || connect_as(&wish, (handle.as_deref(), waits), begins)
        };
        // Only a wait is for a signal to end.
        let connected = match until_cancelled(connect(false), &Notify::new()).await {
            Err(Errno::AGAIN) if !wish.is_nonblocking => {
                until_cancelled(connect(true), cancelled).await
            }
            connected => connected,
        };
        let socket = match (connected, to) {
            // It is connected itself, and takes datagrams of its peer only.
            (Err(Errno::PERM), Some(to)) if taken.is_none() => {
                self.correspondents.facing(&own_name, &to)
            }
            (connected, _) => connected,
        }?;
        if let Some(name) = taken {
            // The client's socket, which has it so far, is about to be closed.
            self.note_name(name.clone(), None);
            self.take_name(name).await?;
        }
        Ok(socket)
    }
}

fn is_to_listener(wish: &ConnectWish) -> bool {
    wish.kind != SocketType::DGRAM.as_raw()
}

/// The abstract name that a socket has in this node's network. A connection may only show its listener's.
fn held_by(socket: &OwnedFd) -> Option<SharedName> {
    let (kind, own) = (sockopt::socket_type(socket).ok()?, try_address(getsockname(socket).ok()?)?);
    let name = SharedName::Abstract { kind: kind.as_raw(), name: own.abstract_name()?.to_vec() };
    let is_connection = kind != SocketType::DGRAM && getpeername(socket).is_ok();
    (!is_connection && !is_of_another_network(socket.as_fd())).then_some(name)
}

/// The abstract name that a caller is about to bind its socket to.
fn claimed_by(call: &DoorbellCall) -> Result<Option<SharedName>> {
    let bytes = usize::try_from(call.arg(3)).unwrap_or(usize::MAX);
    if bytes > messages::ADDRESS_BYTES_MAX {
        return Err(Errno::INVAL);
    }
    let mut address = vec![0; bytes];
    call.memory().read(call.arg(2), &mut address)?;
    let socket = call.take_fd(call.int_arg(1))?;
    let name = abstract_name(sockopt::socket_type(&socket)?, &address);
    Ok(name.filter(|_| !is_of_another_network(socket.as_fd())))
}

/// The name of a socket of the tree.
fn socket_of(node: &Node, handle: &OwnedFd) -> Result<SharedName> {
    let stat = fstat(handle)?;
    let is_socket = FileType::from_raw_mode(stat.st_mode) == FileType::Socket;
    if is_socket && node.is_trees(stat.st_dev) {
        Ok(SharedName::Socket(Ino(stat.st_ino)))
    } else {
        Err(Errno::CONNREFUSED)
    }
}

/// What a process names by an address.
pub(super) enum Named {
    Abstract(SharedName),
    /// By a handle on the file (`O_PATH`).
    File(OwnedFd),
}

impl Named {
    /// Takes what a process gives beside an address: the number of its handle, or -1.
    pub(super) fn of(
        host_pid: u32,
        handle: u64,
        kind: SocketType,
        address: &[u8],
    ) -> Result<Named> {
        match i32::try_from(handle) {
            Ok(number) => host::take_fd(host_pid, number).map(Named::File),
            Err(_) => abstract_name(kind, address).map(Named::Abstract).ok_or(Errno::CONNREFUSED),
        }
    }
}

fn own_network() -> Result<Vec<u8>> {
    Ok(rustix::fs::readlink("/proc/self/ns/net", Vec::new())?.into_bytes())
}

fn named(node: &Node, host_tid: u32, name: Named) -> Result<(SharedName, User)> {
    let name = match name {
        // Each namespace of networks has its own (network_namespaces(7)).
        Named::Abstract(_) if host::link(host_tid, "ns/net")? != own_network()? => {
            return Err(Errno::CONNREFUSED);
        }
        Named::Abstract(name) => name,
        Named::File(handle) => {
            let name = socket_of(node, &handle)?;
            node.check_file_access(host_tid, &handle, rustix::fs::Access::WRITE_OK)?;
            name
        }
    };
    Ok((name, node.user_of(host_tid)?))
}

/// Connects a new socket, as this user on a thread that is to end soon, and as a process that `begins` is told the number of.
/// The wish has its user in this daemon's numbers.
fn connect_as(
    wish: &ConnectWish,
    (handle, waits): (Option<&OwnedFd>, bool),
    begins: impl FnOnce(u32),
) -> Result<OwnedFd> {
    let kind = SocketType::from_raw(wish.kind);
    let socket = socket_with(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
    match &wish.own_name[..] {
        [] => {}
        [0, ..] if wish.is_for_letter => {}
        [0, name @ ..] => bind_abstract(&socket, name)?,
        path => drop(place::bind_apart(socket.as_fd(), Path::new(OsStr::from_bytes(path)))?),
    }
    place::become_user((wish.user.uid, wish.user.gid), &wish.user.groups)?;
    let flags = |waits| if waits { OFlags::empty() } else { OFlags::NONBLOCK };
    fcntl_setfl(&socket, flags(waits))?;
    if waits && wish.wait_ms_max > 0 {
        let span = Duration::from_millis(wish.wait_ms_max.into());
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(span))?;
    }
    sockopt::set_socket_passcred(&socket, wish.wants_credentials)?;
    set_all(socket.as_fd(), &wish.settings)?;
    if wish.is_for_letter {
        // How long a datagram may be its sender's own socket has judged.
        sockopt::set_socket_send_buffer_size(&socket, DATAGRAM_BYTES_MAX)?;
    }
    let address = match (&wish.name, handle) {
        (SharedName::Abstract { name, .. }, _) => SocketAddrUnix::new_abstract_name(name)?,
        (_, Some(handle)) => SocketAddrUnix::new(format!("/proc/self/fd/{}", handle.as_raw_fd()))?,
        (_, None) => return Err(Errno::CONNREFUSED),
    };
    match kind {
        // Nobody is told who has connected one.
        SocketType::DGRAM => connect(&socket, &address)?,
        _ => connect_as_process(socket.as_fd(), &address, begins)?,
    }
    // Not before: if nobody is there, the sender's own socket may be at this node, and have the name.
    if let ([0, name @ ..], true) = (&wish.own_name[..], wish.is_for_letter) {
        shutdown(&socket, Shutdown::Read)?;
        bind_abstract(&socket, name)?;
    }
    fcntl_setfl(&socket, flags(!wish.is_nonblocking))?;
    Ok(socket)
}

/// Gives a socket the abstract name of a client's. That of the client's last letter may have it still: its end is on its way.
fn bind_abstract(socket: &OwnedFd, name: &[u8]) -> Result<()> {
    let (address, until) =
        (SocketAddrUnix::new_abstract_name(name)?, Instant::now() + BINDS_WITHIN);
    loop {
        match bind(socket, &address) {
            Err(Errno::ADDRINUSE) if Instant::now() < until => {
                std::thread::sleep(BINDS_AGAIN_AFTER)
            }
            bound => return bound,
        }
    }
}

/// Whether an abstract name that is listed is free all the same: connections that were accepted show their listener's, also when that is
/// closed. Only a bind(2) tells, and nobody can connect to what does not listen.
fn is_only_shown(kind: SocketType, name: &[u8]) -> bool {
    let try_bind = || {
        let socket = socket_with(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        bind(&socket, &SocketAddrUnix::new_abstract_name(name)?)
    };
    kind != SocketType::DGRAM && try_bind().is_ok()
}

/// Whether `/proc/net/unix` lists an abstract name.
pub(crate) fn is_listed(text: &[u8], kind: u32, name: &[u8]) -> bool {
    /// Words before the name; the type is one of them.
    const WORDS: usize = 7;
    const TYPE_AT: usize = 4;
    let shown: Vec<u8> = core::iter::once(0)
        .chain(name.iter().copied())
        .map(|b| if b == 0 { b'@' } else { b })
        .collect();
    let kind = format!("{kind:04x}");
    // A name may have further lines.
    (0..text.len()).filter(|at| *at == 0 || text[at - 1] == b'\n').any(|line| {
        let mut rest = &text[line..];
        let mut is_kind = false;
        for at in 0..WORDS {
            rest = rest.trim_ascii_start();
            let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
            is_kind |= at == TYPE_AT && &rest[..end] == kind.as_bytes();
            rest = &rest[end..];
        }
        let after = rest.strip_prefix(b" ").and_then(|name| name.strip_prefix(&shown[..]));
        is_kind && after.is_some_and(|after| after.starts_with(b"\n"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::listen;

    #[test]
    fn abstract_names_are_found_in_the_kernels_list() {
        let kind = SocketType::STREAM;
        let socket = socket_with(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None).unwrap();
        let name = format!("dunix unix-{}\0x", std::process::id()).into_bytes();
        let listed = |kind: SocketType, name: &[u8]| {
            is_listed(&std::fs::read("/proc/net/unix").unwrap(), kind.as_raw(), name)
        };
        assert!(!listed(kind, &name));
        bind(&socket, &SocketAddrUnix::new_abstract_name(&name).unwrap()).unwrap();
        listen(&socket, 1).unwrap();
        assert!(listed(kind, &name) && !listed(SocketType::DGRAM, &name));
        assert!(!listed(kind, &name[1..]) && !listed(kind, &name[..name.len() - 1]));
    }

    #[test]
    fn the_longest_path_ends_no_daemon() {
        let socket = rustix::net::socket(AddressFamily::UNIX, SocketType::DGRAM, None).unwrap();
        let path = std::env::temp_dir().join(format!("dunix-long-{}", std::process::id()));
        let path = format!("{:x<108}", path.to_str().unwrap());
        bind(&socket, &SocketAddrUnix::new(path.as_str()).unwrap()).unwrap();
        std::fs::remove_file(path).unwrap();
        assert_eq!(try_address(getsockname(&socket).unwrap()), None);
    }

    #[test]
    fn an_address_is_a_path_or_an_abstract_name() {
        let kind = SocketType::STREAM;
        assert_eq!(path(b"\x01\x00dir/s\0rest"), Some(&b"dir/s"[..]));
        assert_eq!(
            (path(b"\x01\x00"), path(b"\x01\x00\0a"), path(b"\x02\x00a")),
            (None, None, None)
        );
        let named = SharedName::Abstract { kind: 1, name: b"a".to_vec() };
        assert_eq!(abstract_name(kind, b"\x01\x00\0a"), Some(named));
        assert_eq!(abstract_name(kind, b"\x01\x00a"), None);
    }
}
