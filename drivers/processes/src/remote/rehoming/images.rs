//! Which objects can have another home, how they are described, and how they are made there.
//!
//! A pipe on which only calls are made goes as a whole, with what is in it. Of one that has relays, the ends that write get a pipe of
//! their own with a further relay, and so do those that read: then it has relays only.
//!
//! Refuses: terminals, FIFOs, counters and timers, files that are locked or have no name, and all sockets that calls are made on but listeners and unconnected ones of UDP.

use super::named;
use crate::moving::{MadePipe, empty_pipe_image, make_known, pipe_image};
use crate::node::Node;
use crate::remote::home::objects::{Object, Purpose, reopen};
use crate::remote::image::capture::{access, is_anonymous};
use crate::remote::image::for_move::file_image;
use crate::remote::image::offer::name_below;
use crate::remote::relays::pipe_ends::Link;
use crate::remote::{Offer, PendingRelay};
use crate::slots::Numbered;
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_keeper::protocol::OpenSpec;
use dunix_linux::{Errno, Result, socket_options};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::rehoming::{
    DESCRIPTIONS_MAX, ListenerImage, ObjectImage, PipeLink, Successor,
};
use dunix_wire::processes::relay::Direction;
use dunix_wire::processes::resident::{FileImage, PipeImage};
use rustix::fs::{FileType, OFlags, SeekFrom, Stat, fstat, seek};
use rustix::net::{bind, getpeername, getsockname, ipproto, listen, sockopt};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

/// Objects that leave together, with their numbers.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) bond: Bond,
    pub(super) objects: Vec<(u64, Arc<Object>)>,
}

/// What they have in common. Pipes are given by device and inode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Bond {
    Pipe((u64, u64)),
    Writers((u64, u64)),
    Readers((u64, u64)),
    /// Nothing: the number of a file's description.
    File(u64),
    Port(u16),
    /// A port of UDP.
    Datagrams(u16),
    /// Nothing: the number of a listener of unix(7).
    Named(u64),
}

impl Bond {
    fn of(node: &Node, serial: u64, object: &Object) -> Option<Bond> {
        let (Purpose::Calls(what), fd) = (object.purpose, &*object.original) else { return None };
        match what {
            RemoteKind::File | RemoteKind::Directory => Some(Bond::File(serial)),
            RemoteKind::Socket if sockopt::socket_acceptconn(fd) == Ok(true) => {
                Some(address_of(fd).map_or(Bond::Named(serial), |at| Bond::Port(at.port())))
            }
            RemoteKind::Socket if sockopt::socket_protocol(fd) == Ok(Some(ipproto::UDP)) => {
                Some(address_of(fd)?.port()).filter(|port| *port != 0).map(Bond::Datagrams)
            }
            RemoteKind::Pipe if is_anonymous(fd) => {
                let file = object.file()?;
                let links = node.homes.carried.links(file);
                match access(fd.as_fd()) {
                    _ if links.is_empty() => Some(Bond::Pipe(file)),
                    OFlags::WRONLY => Some(Bond::Writers(file)),
                    OFlags::RDONLY if !is_read(&links) => Some(Bond::Readers(file)),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

impl Group {
    /// Each is taken when its turn comes: who closes one must not find it open because others take their time.
    pub(super) fn all(node: &Node) -> impl Iterator<Item = Group> {
        let mut groups = BTreeMap::<Bond, Vec<u64>>::new();
        for serial in node.homes.serials() {
            if let Some(bond) = node.homes.get(serial).and_then(|it| Bond::of(node, serial, &it)) {
                groups.entry(bond).or_default().push(serial);
            }
        }
        groups.retain(|_, serials| serials.len() <= DESCRIPTIONS_MAX);
        groups.into_iter().map(|(bond, serials)| {
            let take = |serial| Some((serial, node.homes.get(serial)?));
            Group { bond, objects: serials.into_iter().filter_map(take).collect() }
        })
    }

    /// Describes them for a node; none if they have to stay. Blocks on the tree.
    pub(super) fn describe(&self, node: &Arc<Node>, to: NodeId) -> Option<(ObjectImage, Offer)> {
        let flags = self.descriptions().map(|fd| node.heralds.flags_of(fd).ok());
        let flags: Vec<OFlags> = flags.collect::<Option<_>>()?;
        let is_special =
            |flags: &OFlags| flags.intersects(OFlags::ASYNC | OFlags::DIRECT | OFlags::PATH);
        let first = self.descriptions().next().filter(|_| !flags.iter().any(is_special))?;
        let ends = flags.iter().map(OFlags::bits).collect();
        let mut offer = Offer::new(node.clone(), to);
        let image = match self.bond {
            Bond::File(_) => ObjectImage::File(kept_file(node, first)?),
            Bond::Named(_) => ObjectImage::Named(Box::new(named::image(node, first)?)),
            Bond::Datagrams(_) if self.descriptions().any(|it| getpeername(it).is_ok()) => {
                return None;
            }
            Bond::Port(_) | Bond::Datagrams(_) => {
                let all = self.descriptions().map(|socket| listener_image(node, socket));
                ObjectImage::Listeners(all.collect::<Option<_>>()?)
            }
            Bond::Pipe(file) => {
                // In this order: see `Homes::has_end_of`.
                (self.has_all(node, file, |_| true) && !node.homes.carried.has(file))
                    .then_some(())?;
                let pipe = match self.descriptions().find(|end| reads(end)) {
                    Some(reader) => pipe_image(node, reader).ok()?,
                    None => empty_pipe_image(node, first),
                };
                ObjectImage::Pipe { pipe: pipe?, ends, link: None }
            }
            Bond::Readers(file) if !self.has_all(node, file, reads) => return None,
            // Their holder has got a relay meanwhile.
            Bond::Readers(file) if is_read(&node.homes.carried.links(file)) => return None,
            Bond::Readers(_) | Bond::Writers(_) => {
                let direction = if reads(first) { Direction::Read } else { Direction::Write };
                let relays = self.objects.iter().flat_map(|(serial, _)| node.homes.relays(*serial));
                let relays: Vec<_> = relays.collect();
                let (drains, own) =
                    (!relays.is_empty(), reopen(first.as_fd(), access(first.as_fd())));
                let serial = offer.keep(Object::new(own.ok()?, Purpose::Relay, relays)).ok()?;
                let link =
                    PipeLink { object: ObjectId { home: node.id, serial }, direction, drains };
                ObjectImage::Pipe { pipe: empty_pipe_image(node, first)?, ends, link: Some(link) }
            }
        };
        Some((image, offer))
    }

    pub(super) fn descriptions(&self) -> impl Iterator<Item = &OwnedFd> {
        self.objects.iter().map(|(_, object)| &*object.original)
    }

    /// Whether no other end of a pipe is kept that `counts`.
    fn has_all(&self, node: &Node, pipe: (u64, u64), counts: fn(&OwnedFd) -> bool) -> bool {
        let has = |serial| self.objects.iter().any(|(its, _)| *its == serial);
        node.homes.of_file(pipe).iter().all(|(serial, end)| has(*serial) || !counts(&end.original))
    }
}

/// Whether a relay may be reading a pipe.
fn is_read(links: &[Option<Link>]) -> bool {
    links.iter().any(|it| matches!(it, None | Some(Link::Outlet(..))))
}

fn reads(end: &OwnedFd) -> bool {
    access(end.as_fd()) != OFlags::WRONLY
}

pub(super) fn address_of(socket: &OwnedFd) -> Option<SocketAddr> {
    getsockname(socket).ok()?.try_into().ok()
}

fn kept_file(node: &Arc<Node>, file: &OwnedFd) -> Option<FileImage> {
    let stat = fstat(file).ok()?;
    let name = |shown: Vec<u8>| name_in_tree(node, &stat, shown);
    file_image(node, file, stat.st_ino, (std::process::id(), file.as_raw_fd()), name).ok()?
}

/// The path of a file, if that is the tree's and is found by what the kernel has `shown`. Blocks on the tree.
pub(super) fn name_in_tree(node: &Arc<Node>, stat: &Stat, shown: Vec<u8>) -> Option<Vec<u8>> {
    (stat.st_nlink > 0 && node.arena.meant(stat.st_ino).is_found(stat)).then_some(())?;
    let (ours, it) = (node.clone(), (stat.st_dev, stat.st_ino));
    let find = move || name_below(&ours, "/", &shown, it).ok_or(Errno::NOENT);
    node.run_at_root((0, 0), find).ok()?.blocking_recv().ok()?.ok()
}

pub(in crate::remote) fn listener_image(node: &Node, socket: &OwnedFd) -> Option<ListenerImage> {
    socket_options::has_only_settings(socket.as_fd()).then_some(())?;
    let unbound = node.as_unbound(socket).ok()?;
    let backlog = if unbound.is_datagram { 0 } else { socket_options::backlog(socket.as_fd())? };
    Some(ListenerImage {
        socket: unbound,
        number: node.arena.shown_number(fstat(socket).ok()?.st_ino).try_into().ok()?,
        address: address_of(socket)?,
        backlog,
    })
}

impl Node {
    /// Makes what another node describes, and keeps it for that one: all of it, in its order, or nothing.
    pub(crate) async fn give_home(
        self: &Arc<Node>,
        from: NodeId,
        image: ObjectImage,
    ) -> Result<Vec<Successor>> {
        if !self.policy.takes_programs(self.id) {
            return Err(Errno::BUSY);
        }
        match image {
            ObjectImage::Pipe { pipe, ends, link } if ends.len() <= DESCRIPTIONS_MAX => {
                let (pipe, _) = MadePipe::make(self, &PipeImage { relay: None, ..pipe })?;
                let ends = ends.into_iter().map(|flags| pipe.open(flags));
                let relay = link.map(|link| pipe.link(self, link, 0)).transpose()?;
                self.keep_all(from, ends.collect::<Result<_>>()?, RemoteKind::Pipe, relay)
            }
            ObjectImage::File(image) => {
                let node = self.clone();
                let kept = self.runtime.spawn_blocking(move || node.keep_file(from, image));
                kept.await.unwrap_or(Err(Errno::IO))
            }
            ObjectImage::Listeners(all) if (1..=DESCRIPTIONS_MAX).contains(&all.len()) => {
                self.keep_listeners(from, &all).await
            }
            ObjectImage::Named(image) => {
                let (socket, _known) = self.listen_by_name(*image).await?;
                self.keep_all(from, vec![socket], RemoteKind::Socket, None)
            }
            ObjectImage::Led(image) => self.take_lead(from, &image),
            ObjectImage::Connection(images) => self.connect_anew(from, &images).await,
            ObjectImage::Pipe { .. } | ObjectImage::Listeners(_) => Err(Errno::PROTO),
        }
    }

    fn keep_file(self: &Arc<Node>, from: NodeId, image: FileImage) -> Result<Vec<Successor>> {
        let FileImage { path, inode, flags, offset } = image;
        let flags = (flags & !(OFlags::CREATE | OFlags::TRUNC).bits()).cast_signed();
        let (meant, numbers) = (Some(self.arena.meant(inode)), Vec::new());
        let file = self.open_in_tree(&OpenSpec { path, flags, offset: None, meant, numbers })?;
        seek(&file, SeekFrom::Start(offset))?;
        let what = match FileType::from_raw_mode(fstat(&file)?.st_mode) {
            FileType::RegularFile => RemoteKind::File,
            FileType::Directory => RemoteKind::Directory,
            _ => return Err(Errno::PROTO),
        };
        self.keep_all(from, vec![file], what, None)
    }

    async fn keep_listeners(
        self: &Arc<Node>,
        from: NodeId,
        all: &[ListenerImage],
    ) -> Result<Vec<Successor>> {
        let (mut sockets, mut known) = (Vec::new(), Vec::new());
        for ListenerImage { socket: wanted, number, .. } in all {
            let (socket, owner) = (self.make_socket(wanted)?, [wanted.uid, wanted.gid]);
            known.push(make_known(self, &socket, Numbered::Socket, (*number, owner))?);
            sockets.push(socket);
        }
        let listen_all = || {
            sockets.iter().zip(all).try_for_each(|(socket, image)| {
                if image.socket.is_datagram {
                    return bind(socket, &image.address);
                }
                // Connections that this node has led to the old home have the port, too.
                let reuses = sockopt::socket_reuseaddr(socket)?;
                sockopt::set_socket_reuseaddr(socket, true)?;
                bind(socket, &image.address)?;
                listen(socket, image.backlog)?;
                sockopt::set_socket_reuseaddr(socket, reuses)
            })
        };
        let (port, is_datagram) = (all[0].address.port(), all[0].socket.is_datagram);
        self.extension.handle_port_coming(port, is_datagram, &listen_all).await?;
        self.keep_all(from, sockets, RemoteKind::Socket, None)
    }

    fn keep_all(
        self: &Arc<Node>,
        from: NodeId,
        descriptions: Vec<OwnedFd>,
        what: RemoteKind,
        relay: Option<PendingRelay>,
    ) -> Result<Vec<Successor>> {
        let writing = relay.iter().filter(|it| it.direction == Direction::Write);
        let relays: Vec<_> = writing.map(|it| it.relay.clone()).collect();
        let (mut offer, mut successors) = (Offer::new(self.clone(), from), Vec::new());
        for fd in descriptions {
            let kept = offer.keep(Object::new(fd, Purpose::Calls(what), relays.clone()));
            let object = ObjectId { home: self.id, serial: kept.map_err(|_| Errno::NFILE)? };
            successors.push(Successor { object, drains: !relays.is_empty() });
        }
        offer.was_taken();
        relay.into_iter().for_each(|relay| self.start_relay(Pid::INIT, relay));
        Ok(successors)
    }
}
