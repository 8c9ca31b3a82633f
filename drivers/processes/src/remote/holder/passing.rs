//! Descriptors in messages (unix(7), `SCM_RIGHTS`) between processes of different nodes.
//!
//! ```text
//!  sender elsewhere --images--> admit --descriptors, tokens--> queue of the socket, at its home
//!  sender here -- OP_PASS: a token for what lives elsewhere -->   |
//!  receiver here <-- OP_RECEIVED: what the token stands for ------+
//!  receiver elsewhere <--images-- describe -----------------------'
//! ```
//! A *token* is an end of a socket pair that goes through the host's queues in the place of a
//! descriptor whose object lives at another node. This daemon watches the other end: when no copy of
//! the token is left, exchanged or discarded with its message, the object is let go.

use crate::call::DoorbellCall;
use crate::node::{Node, lock};
use crate::remote::home::in_transit::{Hands, InHand};
use crate::remote::home::objects::file_of;
use crate::remote::image::capture::{Capture, Unmovable};
use crate::remote::image::offer::Offer;
use crate::remote::image::rebuild::{Owner, Rebuilt};
use crate::remote::relays::rows;
use crate::remote::{Mirror, Relay, RemoteFd, RemoteTable};
use dunix_guest_abi::doorbell::REMOTE_FDS;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_keeper::protocol::OpenSpec;
use dunix_linux::messages::DESCRIPTORS_MAX;
use dunix_linux::socket_options::refuse_descriptors;
use dunix_linux::waiting_call::drop_briefly;
use dunix_linux::{Errno, Result};
use dunix_transport::edges::register;
use dunix_wire::processes::DescriptorImage;
use dunix_wire::processes::image::DescriptorKind;
use litemap::LiteMap;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstat, open, openat, openat2};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, recv, socketpair, sockopt};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use tokio::io::Interest;

/// Most tokens of a node; at the limit descriptors are not sent (`ETOOMANYREFS`).
const TOKENS_MAX: usize = 4096;
/// Relays that are gone are forgotten when so many more are noted than twice those that were left the last time.
const RELAYS_SPARE: usize = 64;
const OWN_DESCRIPTORS: &str = "/proc/self/fd";

/// What messages of this node hold of other nodes' objects.
#[derive(Debug, Default)]
pub(crate) struct Passing {
    underway: Mutex<Underway>,
    hands: Arc<Hands>,
    /// No process need know of one whose end is in a message.
    relays: Mutex<Relays>,
}

/// Relays of connections.
#[derive(Debug, Default)]
struct Relays {
    /// By the ends that are for processes: device and inode.
    by_end: LiteMap<(u64, u64), Weak<Relay>>,
    /// How many were left when those that are gone were last forgotten.
    left: usize,
}

#[derive(Debug, Default)]
struct Underway {
    /// By the inode of the socket that is the token.
    tokens: BTreeMap<u64, Token>,
    held: BTreeMap<ObjectId, usize>,
}

/// What a token stands for.
#[derive(Debug)]
struct Token {
    /// What a receiver here gets for it.
    fd: OwnedFd,
    held: Held,
}

/// A descriptor that came in a message.
#[derive(Debug)]
pub(crate) struct Passed {
    fd: OwnedFd,
    held: Option<Held>,
    /// Until somebody else has it.
    _in_hand: Arc<InHand>,
}

impl Passed {
    /// A descriptor of this node.
    pub(crate) fn plain(node: &Node, fd: OwnedFd) -> Passed {
        let _in_hand = node.passing.hands.take().into();
        Passed { fd, held: None, _in_hand }
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// What a descriptor that lives elsewhere stands for, and what shows whether it is ready.
pub(crate) type Standing = (RemoteFd, Option<Arc<Mirror>>);

/// Keeps an object of another node while a message names it.
#[derive(Debug)]
pub(crate) struct Held {
    node: Weak<Node>,
    remote: RemoteFd,
    mirror: Option<Arc<Mirror>>,
}

impl Held {
    pub(crate) fn new(node: &Arc<Node>, remote: RemoteFd, mirror: Option<Arc<Mirror>>) -> Held {
        *lock(&node.passing.underway).held.entry(remote.object).or_default() += 1;
        Held { node: Arc::downgrade(node), remote, mirror }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let Some(node) = self.node.upgrade() else { return };
        let object = self.remote.object;
        {
            let mut underway = lock(&node.passing.underway);
            if let Some(count) = underway.held.get_mut(&object) {
                *count -= 1;
                if *count == 0 {
                    underway.held.remove(&object);
                }
            }
        }
        // Later: whoever drops it may hold the node's state.
        let runtime = node.runtime.clone();
        runtime.spawn(async move { node.release_object(Pid::INIT, object) });
    }
}

impl Passing {
    /// Whether a message here holds the object.
    pub(crate) fn holds(&self, object: ObjectId) -> bool {
        lock(&self.underway).held.contains_key(&object)
    }

    /// Descriptors that are nobody else's.
    pub(crate) fn hands(&self) -> &Arc<Hands> {
        &self.hands
    }

    /// Notes a relay, if it is a connection's, before anybody can send its end.
    pub(crate) fn note_relay(&self, relay: &Arc<Relay>) {
        if relay.connection().is_none() {
            return;
        }
        let mut relays = lock(&self.relays);
        if relays.by_end.len() >= 2 * relays.left + RELAYS_SPARE {
            relays.by_end.retain(|_, it| it.strong_count() > 0);
            relays.left = relays.by_end.len();
        }
        rows::insert(&mut relays.by_end, relay.file(), Arc::downgrade(relay));
    }

    /// The relay whose end a descriptor is.
    fn relay_of(&self, fd: &OwnedFd) -> Option<Arc<Relay>> {
        sockopt::socket_type(fd).ok()?;
        let file = file_of(fd.as_fd())?;
        let relay = lock(&self.relays).by_end.get(&file)?.upgrade();
        relay.filter(|it| !it.is_spent())
    }

    /// What a descriptor stands for, if it is a token.
    fn look_up(&self, fd: &OwnedFd) -> Option<(OwnedFd, RemoteFd, Option<Arc<Mirror>>)> {
        // The status of a file may have to come from another node.
        rustix::net::sockopt::socket_type(fd).ok()?;
        let inode = fstat(fd).ok()?.st_ino;
        let underway = lock(&self.underway);
        let token = underway.tokens.get(&inode)?;
        let fd = fcntl_dupfd_cloexec(&token.fd, 0).ok()?;
        Some((fd, token.held.remote, token.held.mirror.clone()))
    }
}

impl Node {
    /// The descriptor that goes through a queue of this host for one of a message.
    pub(crate) fn underway(self: &Arc<Node>, passed: Passed) -> Result<OwnedFd> {
        let Passed { fd, held, _in_hand } = passed;
        let Some(held) = held else { return Ok(fd) };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (token, watched) = socketpair(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        refuse_descriptors(watched.as_fd());
        let inode = fstat(&token)?.st_ino;
        let watched = {
            let _runtime = self.runtime.enter();
            register(watched, Interest::READABLE).map_err(|_| Errno::NFILE)?
        };
        {
            let mut underway = lock(&self.passing.underway);
            if underway.tokens.len() >= TOKENS_MAX {
                return Err(Errno::TOOMANYREFS);
            }
            underway.tokens.insert(inode, Token { fd, held });
        }
        let node = Arc::downgrade(self);
        self.runtime.spawn(async move {
            while let Ok(mut ready) = watched.readable().await {
                match recv(watched.get_ref(), &mut [0_u8; 1], RecvFlags::PEEK) {
                    Err(Errno::AGAIN) => ready.clear_ready(),
                    // Also if somebody writes to it, who could keep this thread reading.
                    _ => break,
                }
            }
            drop_briefly(watched);
            let Some(node) = node.upgrade() else { return };
            let token = lock(&node.passing.underway).tokens.remove(&inode);
            drop(token);
        });
        Ok(token)
    }

    /// Makes what a peer has described for a message.
    pub(crate) async fn admit(
        self: &Arc<Node>,
        images: Vec<DescriptorImage>,
    ) -> Result<Vec<Passed>> {
        let node = self.clone();
        // Files are opened in the tree.
        let made = self.runtime.spawn_blocking(move || node.admit_now(images));
        made.await.unwrap_or(Err(Errno::IO))
    }

    fn admit_now(self: &Arc<Node>, mut images: Vec<DescriptorImage>) -> Result<Vec<Passed>> {
        let in_hand = Arc::new(self.passing.hands.take());
        let objects: BTreeSet<ObjectId> = images.iter().filter_map(object_of).collect();
        let (own, objects): (Vec<ObjectId>, Vec<ObjectId>) =
            objects.into_iter().partition(|object| object.home == self.id);
        let what = dunix_wire::processes::image::RemoteKind::Queue;
        let held_meanwhile: Vec<Held> = objects
            .iter()
            .map(|&object| RemoteFd { object, what, is_open_here: false, drains: false })
            .map(|remote| Held::new(self, remote, None))
            .collect();
        // Not before they are held: who closes the last descriptor of one would give up this arrival, too.
        self.with(|state, _| {
            for object in &objects {
                *state.arrivals.entry(*object).or_default() += 1;
            }
        });
        for (number, image) in (0..).zip(&mut images) {
            image.fd = number;
        }
        let owner = Owner { uid: self.ids_base, gid: self.ids_base };
        let is_sound = images.len() <= DESCRIPTORS_MAX && images.iter().all(may_be_sent);
        let made = if is_sound { self.rebuild(owner, &images, None) } else { Err(Errno::PROTO) };
        let passed = made.and_then(|made| self.passed(made, images.len(), &in_hand));
        drop(held_meanwhile);
        // They have come home (see `Offer::of_message`).
        for object in own {
            self.homes.release(object.serial, self.id, 1);
        }
        passed
    }

    /// In the order of their numbers, which are indices.
    fn passed(
        self: &Arc<Node>,
        made: Rebuilt,
        count: usize,
        in_hand: &Arc<InHand>,
    ) -> Result<Vec<Passed>> {
        let mut fds: BTreeMap<i32, (OwnedFd, bool)> = BTreeMap::new();
        for (fd, numbers) in made.descriptors.iter().zip(&made.numbers) {
            for number in numbers {
                fds.insert(*number, (fcntl_dupfd_cloexec(fd, 0)?, true));
            }
        }
        for spec in &made.opens {
            let is_shared = spec.numbers.iter().any(|n| made.table.get(*n).is_some());
            let (fd, is_open) = match self.open_in_tree(spec) {
                Ok(fd) => (fd, true),
                // Then it is used from afar only.
                Err(_) if is_shared => (nothing()?, false),
                Err(errno) => return Err(errno),
            };
            if let Some(offset) = spec.offset {
                dunix_linux::descriptors::resume_at(fd.as_fd(), offset)?;
            }
            for number in &spec.numbers {
                fds.insert(*number, (fcntl_dupfd_cloexec(&fd, 0)?, is_open));
            }
        }
        let passed: Vec<Passed> = fds
            .into_iter()
            .map(|(number, (fd, is_open))| {
                let held = made.table.get(number).map(|remote| {
                    let is_open_here = remote.is_open_here && is_open;
                    let mirror = made.table.mirror_of(remote.object);
                    Held::new(self, RemoteFd { is_open_here, ..remote }, mirror)
                });
                Passed { fd, held, _in_hand: in_hand.clone() }
            })
            .collect();
        if passed.len() == count { Ok(passed) } else { Err(Errno::PROTO) }
    }

    pub(crate) fn open_in_tree(&self, spec: &OpenSpec) -> Result<OwnedFd> {
        // The guests' root may have mounted something else at their `/proc`.
        let own = open(OWN_DESCRIPTORS, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let spec = spec.clone();
        // With all rights: who sent it had the right, and has given it away. As the guests' root a thread has none over others' files.
        // Not so a device, which has no number to check: he could have its name lead to one that is closed to him.
        let user = if spec.meant.is_some() { 0 } else { self.ids_base };
        let opened = self.run_at_root((user, user), move || open_meant(&spec, &own))?;
        opened.blocking_recv().unwrap_or(Err(Errno::IO))
    }

    /// Describes what a process here sends to a socket whose home is elsewhere.
    pub(super) async fn describe_sent(
        self: &Arc<Node>,
        to: NodeId,
        pid: Pid,
        host_pid: u32,
        numbers: Vec<i32>,
    ) -> Result<Offer> {
        let remote = self.look(|state| Some(state.locals.get(&pid)?.remote.snapshot()));
        let (node, remote) = (self.clone(), remote.ok_or(Errno::SRCH)?);
        let described = self.runtime.spawn_blocking(move || {
            let mut descriptors = Vec::new();
            for number in numbers {
                descriptors.push((crate::host::take_fd(host_pid, number)?, number));
            }
            Capture::for_message(node, to, host_pid, remote).run_on_message(descriptors)
        });
        let described = described.await.unwrap_or(Err(Unmovable::Host(Errno::IO)));
        let mut offer = described.map_err(|error| self.not_sent(pid, &error))?;
        offer.see_from(b"/");
        offer.announce();
        Ok(offer)
    }

    fn not_sent(&self, pid: Pid, error: &Unmovable) -> Errno {
        self.note(pid, format!("sent no descriptors to another node: {error}"));
        match error {
            Unmovable::Host(errno) => *errno,
            Unmovable::TooMany => Errno::TOOMANYREFS,
            Unmovable::Descriptor { .. }
            | Unmovable::Capabilities
            | Unmovable::QueuedSignals
            | Unmovable::Undoing
            | Unmovable::Sandbox(_)
            | Unmovable::InCommon
            | Unmovable::Renamed
            | Unmovable::InMemory => Errno::OPNOTSUPP,
        }
    }

    /// Describes what came in a message to a socket of this node, for a receiver elsewhere.
    pub(crate) async fn describe_received(
        self: &Arc<Node>,
        to: NodeId,
        descriptors: Vec<OwnedFd>,
    ) -> Result<Offer> {
        let node = self.clone();
        let described = self.runtime.spawn_blocking(move || {
            let mut remote = RemoteTable::default();
            let mut taken = Vec::new();
            for fd in &descriptors {
                let number = fd.as_raw_fd();
                if let Some((given, what, _)) = node.passing.look_up(fd) {
                    remote.insert(number, what);
                    taken.push((given, number));
                } else {
                    if let Some(relay) = node.passing.relay_of(fd) {
                        remote.add_relay(relay);
                    }
                    taken.push((fcntl_dupfd_cloexec(fd, 0)?, number));
                }
            }
            let capture = Capture::for_message(node.clone(), to, std::process::id(), remote);
            let mut offer = capture.run_on_message(taken).map_err(|error| {
                tracing::warn!(node = %node.id, %to, %error, "descriptors of a message are lost");
                Errno::OPNOTSUPP
            })?;
            offer.see_from(b"/");
            offer.announce();
            Ok(offer)
        });
        described.await.unwrap_or(Err(Errno::IO))
    }

    /// Gives the caller what came in a message, up to `room`; returns the numbers.
    pub(super) fn give_passed(
        &self,
        call: &DoorbellCall,
        passed: Vec<Passed>,
        room: usize,
    ) -> Vec<i32> {
        let mut numbers = Vec::new();
        for Passed { fd, held, .. } in passed.into_iter().take(room) {
            let Ok(number) = call.add_fd(fd.as_fd()) else { break };
            if let Some(held) = &held {
                self.keep_passed(call, number, held.remote, held.mirror.clone());
            }
            numbers.push(number);
        }
        numbers
    }

    fn keep_passed(
        &self,
        call: &DoorbellCall,
        number: i32,
        remote: RemoteFd,
        mirror: Option<Arc<Mirror>>,
    ) {
        let Ok(caller) = call.caller() else { return };
        self.with(|state, _| {
            let Some(local) = state.locals.get_mut(&caller.pid) else { return };
            local.remote.insert(number, remote);
            if let Some(mirror) = mirror {
                local.remote.keep_mirror(remote.object, mirror);
            }
        });
    }

    /// `OP_PASS`: the caller is about to send a remote descriptor over a socket of this node.
    pub(crate) fn handle_pass(self: &Arc<Node>, call: DoorbellCall) {
        match self.token_for(&call) {
            Ok(token) => call.answer_fd(token.as_fd()),
            Err(errno) => call.refuse(errno),
        }
    }

    fn token_for(self: &Arc<Node>, call: &DoorbellCall) -> Result<OwnedFd> {
        let (pid, number) = (call.caller()?.pid, call.int_arg(1));
        let standing = self.stands_for(pid, number).ok_or(Errno::BADF)?;
        let fd = call.take_fd(number)?;
        self.token_of(fd, standing)
    }

    /// What a process's descriptor stands for, if it lives elsewhere.
    pub(crate) fn stands_for(&self, pid: Pid, number: i32) -> Option<Standing> {
        self.look(|state| {
            let table = &state.locals.get(&pid)?.remote;
            let remote = table.get(number)?;
            Some((remote, table.mirror_of(remote.object)))
        })
    }

    /// A token for a duplicate of a descriptor that lives elsewhere.
    pub(super) fn token_of(
        self: &Arc<Node>,
        fd: OwnedFd,
        (remote, mirror): Standing,
    ) -> Result<OwnedFd> {
        let (held, _in_hand) =
            (Some(Held::new(self, remote, mirror)), self.passing.hands.take().into());
        self.underway(Passed { fd, held, _in_hand })
    }

    /// `OP_RECEIVED`: the caller has received descriptors; tokens among them become what they stand
    /// for. Numbers of remote ones are inverted in the caller's list.
    pub(crate) fn handle_received(self: &Arc<Node>, call: DoorbellCall) {
        let result = self.received(&call);
        call.conclude(result.map(i64::from));
    }

    /// Returns whether the caller has connections whose bytes are relayed.
    fn received(&self, call: &DoorbellCall) -> Result<bool> {
        let (pid, memory) = (call.caller()?.pid, call.memory());
        let count = usize::try_from(call.arg(2)).unwrap_or(usize::MAX);
        if count > DESCRIPTORS_MAX {
            return Err(Errno::INVAL);
        }
        for index in 0..count as u64 {
            let at = call.arg(1).wrapping_add(4 * index);
            let number = memory.read_plain::<u32>(at)?.cast_signed();
            let is_known = self.look(|state| state.locals.get(&pid)?.remote.get(number)).is_some();
            if is_known || self.exchange(call, number)? {
                memory.write(at, &(!number).to_ne_bytes())?;
            }
        }
        Ok(self.look(|state| state.locals.get(&pid).is_some_and(|it| it.remote.has_connections())))
    }

    /// A process has got a descriptor of this node, perhaps its sender's end of a socket's relay.
    fn share_relays(&self, pid: Pid, fd: &OwnedFd) {
        let Some(relay) = self.passing.relay_of(fd) else { return };
        self.with(|state, _| {
            if let Some(local) = state.locals.get_mut(&pid) {
                local.remote.add_relay(relay);
            }
        });
    }

    fn exchange(&self, call: &DoorbellCall, number: i32) -> Result<bool> {
        let received = call.take_fd(number)?;
        let Some((fd, remote, mirror)) = self.passing.look_up(&received) else {
            self.share_relays(call.caller()?.pid, &received);
            return Ok(false);
        };
        if number >= REMOTE_FDS {
            return Err(Errno::MFILE);
        }
        call.set_fd(fd.as_fd(), number)?;
        self.keep_passed(call, number, remote, mirror);
        Ok(true)
    }
}

/// Opens the file that is meant, and not what has its name by now: to open a FIFO or a device has effects, and may take for ever. `own`: a
/// handle on [`OWN_DESCRIPTORS`].
fn open_meant(spec: &OpenSpec, own: &OwnedFd) -> Result<OwnedFd> {
    let flags = OFlags::from_bits_retain(spec.flags.cast_unsigned()) | OFlags::CLOEXEC;
    let only_named =
        OFlags::PATH | (flags & (OFlags::NOFOLLOW | OFlags::DIRECTORY | OFlags::CLOEXEC));
    let handle = openat2(CWD, &spec.path, only_named, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
    if !spec.is(&handle) {
        return Err(Errno::STALE);
    }
    if flags.contains(OFlags::PATH) {
        return Ok(handle);
    }
    let flags = flags.difference(OFlags::NOFOLLOW) | OFlags::NOCTTY;
    openat(own, handle.as_raw_fd().to_string(), flags, Mode::empty())
}

/// Opens null(4).
pub(crate) fn nothing() -> Result<OwnedFd> {
    open("/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
}

/// Whether a descriptor's image makes sense in a message.
fn may_be_sent(image: &DescriptorImage) -> bool {
    !matches!(
        image.kind,
        DescriptorKind::PipeWrite { .. }
            | DescriptorKind::PipeRead { .. }
            | DescriptorKind::Stream { .. }
            | DescriptorKind::Epoll { .. }
    )
}

/// The object that an image leaves at its home.
fn object_of(image: &DescriptorImage) -> Option<ObjectId> {
    match image.kind {
        DescriptorKind::Remote { home, object, .. }
        | DescriptorKind::SharedFile { home, object, .. } => {
            Some(ObjectId { home, serial: object })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_keeper::protocol::Meant;

    #[test]
    fn only_the_file_that_is_meant_is_opened() {
        let path = std::env::temp_dir().join(format!("dunix-passing-{}", std::process::id()));
        let file = std::fs::File::create(&path).unwrap();
        let stat = fstat(&file).unwrap();
        let own = open(OWN_DESCRIPTORS, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
        let opens = |path: &[u8], flags: OFlags| {
            let meant = Some(Meant { inode: stat.st_ino, device: Some(stat.st_dev) });
            let (path, flags) = (path.to_vec(), flags.bits().cast_signed());
            open_meant(&OpenSpec { path, flags, meant, ..OpenSpec::default() }, &own).map(drop)
        };
        let name = path.as_os_str().as_encoded_bytes();
        assert_eq!(opens(name, OFlags::WRONLY | OFlags::NOFOLLOW), Ok(()));
        let linked = [&b"/proc/self/root"[..], name].concat();
        assert_eq!(opens(&linked, OFlags::RDONLY), Err(Errno::LOOP));
        std::fs::remove_file(&path).unwrap();
        rustix::fs::mknodat(CWD, &path, rustix::fs::FileType::Fifo, Mode::RWXU, 0).unwrap();
        // Without a reader, an open would say `ENXIO`.
        assert_eq!(opens(name, OFlags::WRONLY | OFlags::NONBLOCK), Err(Errno::STALE));
        std::fs::remove_file(&path).unwrap();
    }
}
