//! Descriptors of an arriving process: what is made here, what is opened in the tree, what only
//! gets a number.

use super::fixups::Late;
use super::restore;
use crate::moving::{Made, inherit_number, make_known};
use crate::node::Node;
use crate::remote::relays::pipe_ends::CarriedEnd;
use crate::remote::relays::pump::Socket;
use crate::remote::relays::relay::{Orders, Relay, StandsFor};
use crate::remote::{Homes, Mirrors, RemoteFd, RemoteTable};
use crate::slots::Numbered;
use dunix_ids::{NodeId, ObjectId};
use dunix_keeper::protocol::{Meant, OpenSpec};
use dunix_linux::Errno;
use dunix_transport::corked;
use dunix_wire::processes::DescriptorImage;
use dunix_wire::processes::image::{DESCRIPTORS_MAX, DescriptorKind, RemoteKind};
use dunix_wire::processes::relay::{Direction, Follows};
use rustix::fs::OFlags;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use rustix::process::{Gid, Uid};
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// So many pipes of a new program keep their numbers; further ones have this node's.
const NUMBERED_MAX: usize = 16;

/// What an arriving process is given.
#[derive(Default)]
pub(crate) struct Rebuilt {
    /// Descriptors of this daemon, with the numbers that they get.
    pub(crate) descriptors: Vec<OwnedFd>,
    pub(crate) numbers: Vec<Vec<i32>>,
    /// What the child opens by itself.
    pub(crate) opens: Vec<OpenSpec>,
    pub(crate) table: RemoteTable,
    /// Relays to start once the process lives here.
    pub(crate) relays: Vec<PendingRelay>,
    /// What the process does by itself, in this order, once it has all descriptors.
    pub(crate) late: Vec<Late>,
}

/// A relay whose local end the process has already.
pub(crate) struct PendingRelay {
    pub(crate) object: ObjectId,
    pub(crate) direction: Direction,
    pub(crate) socket: Socket,
    pub(crate) end: CarriedEnd,
    pub(crate) relay: Arc<Relay>,
    pub(crate) orders: Orders,
    pub(crate) follows: Follows,
}

/// Whom the pipes made here belong to, as this daemon counts: whoever made them there could open
/// them again by `/dev/fd/N`, which asks for the permissions of the pipe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// Where descriptors are made.
struct Here<'a> {
    homes: &'a Homes,
    mirrors: &'a Mirrors,
    own: NodeId,
    owner: Owner,
    /// Shared memory that comes along.
    objects: Option<&'a Made>,
}

/// Where an image's descriptor went, so that its twins can follow.
enum Place {
    Descriptor(usize),
    Open(usize),
}

impl Node {
    /// Makes what the images describe, and has the homes of objects tell when they are ready; [`Errno::PROTO`] if they make no sense.
    pub(crate) fn rebuild(
        &self,
        owner: Owner,
        images: &[DescriptorImage],
        objects: Option<&Made>,
    ) -> Result<Rebuilt, Errno> {
        let (homes, mirrors, own) = (&self.homes, &self.mirrors, self.id);
        let here = Here { homes, mirrors, own, owner, objects };
        let mut rebuilt = Rebuilt::of(&here, images)?;
        for open in &mut rebuilt.opens {
            open.meant = open.meant.map(|meant| self.arena.meant(meant.inode));
        }
        for pending in rebuilt.relays.iter().filter(|it| it.direction == Direction::Write) {
            self.arena.note_relayed(pending.relay.file());
        }
        rebuilt.relays.iter().for_each(|it| self.passing.note_relay(&it.relay));
        let mut inherited = 0;
        for image in images.iter().filter(|image| image.same_as.is_none()) {
            if let DescriptorKind::PipeWrite { known: Some(known), .. }
            | DescriptorKind::PipeRead { known: Some(known), .. } = image.kind
                && let Some(at) = rebuilt.numbers.iter().position(|its| its.contains(&image.fd))
            {
                // Its relay shows that it is there.
                let end = &rebuilt.descriptors[at];
                if objects.is_some() {
                    make_known(self, end, Numbered::Pipe, known)?;
                } else if inherited < NUMBERED_MAX {
                    inherited += 1;
                    inherit_number(self, end, known.0);
                }
            }
        }
        corked(|| rebuilt.table.mirrors().for_each(|(object, mirror)| self.watch(object, mirror)));
        Ok(rebuilt)
    }
}

impl Rebuilt {
    /// Makes what the images describe; [`Errno::PROTO`] if they make no sense.
    fn of(here: &Here<'_>, images: &[DescriptorImage]) -> Result<Rebuilt, Errno> {
        if images.len() > DESCRIPTORS_MAX {
            return Err(Errno::PROTO);
        }
        let mut rebuilt = Rebuilt::default();
        let mut close_on_exec = Vec::new();
        let mut places: Vec<(Place, Option<RemoteFd>)> = Vec::new();
        for image in images {
            if !(0..1 << 20).contains(&image.fd) {
                return Err(Errno::PROTO);
            }
            let (place, remote) = match image.same_as {
                None => rebuilt.make(here, &image.kind)?,
                Some(twin) => match places.get(twin as usize).ok_or(Errno::PROTO)? {
                    (Place::Descriptor(at), remote) => (Place::Descriptor(*at), *remote),
                    (Place::Open(at), remote) => (Place::Open(*at), *remote),
                },
            };
            match place {
                Place::Descriptor(at) => rebuilt.numbers[at].push(image.fd),
                Place::Open(at) => rebuilt.opens[at].numbers.push(image.fd),
            }
            if let Some(remote) = remote {
                rebuilt.table.insert(image.fd, remote);
            }
            if image.cloexec {
                close_on_exec.push(Late::CloseOnExec { fd: image.fd });
            }
            match &image.kind {
                DescriptorKind::Epoll { members, .. } if image.same_as.is_none() => {
                    rebuilt.late.extend(Late::watch(image.fd, members));
                }
                DescriptorKind::Timer { timer, .. } if image.same_as.is_none() => {
                    rebuilt.late.extend(Late::set_timer(image.fd, timer));
                }
                _ => {}
            }
            places.push((place, remote));
        }
        rebuilt.late.extend(close_on_exec);
        Ok(rebuilt)
    }

    fn make(
        &mut self,
        here: &Here<'_>,
        kind: &DescriptorKind,
    ) -> Result<(Place, Option<RemoteFd>), Errno> {
        match kind {
            DescriptorKind::File { path, flags, offset, inode } => {
                Ok((self.open(path, *flags, Some(*offset), *inode), None))
            }
            DescriptorKind::Device { path, flags } => {
                Ok((self.open(path, *flags, None, None), None))
            }
            DescriptorKind::SharedFile { home, object, .. }
            | DescriptorKind::Remote { home, object, .. }
                if *home == here.own =>
            {
                // It comes home: the description itself is here.
                let description = here.homes.get_staying(*object).ok_or(Errno::PROTO)?;
                // Its end is told here from now on, and waits for what it writes.
                for relay in here.homes.relays(*object) {
                    self.table.add_relay(relay);
                }
                let description = description.duplicate()?;
                if let DescriptorKind::SharedFile { listed: Some(offset), .. } = kind {
                    rustix::fs::seek(&description, rustix::fs::SeekFrom::Start(*offset))?;
                }
                Ok((self.hand_over(description), None))
            }
            DescriptorKind::SharedFile { path, inode, flags, home, object, listed } => {
                let object = ObjectId { home: *home, serial: *object };
                let what = if listed.is_some() { RemoteKind::Directory } else { RemoteKind::File };
                let place = self.open(path, *flags, *listed, Some(*inode));
                Ok((place, Some(RemoteFd { object, what, is_open_here: true, drains: false })))
            }
            DescriptorKind::Remote { flags, home, object, what, drains, ready } => {
                let object = ObjectId { home: *home, serial: *object };
                let (what, drains) = (*what, *drains);
                let place = match here.mirrors.of(object, what, *flags, *ready)? {
                    Some(mirror) => {
                        let placeholder = mirror.duplicate()?;
                        self.table.keep_mirror(object, mirror);
                        self.hand_over(placeholder)
                    }
                    None => self.open(b"/dev/null", OFlags::RDWR.bits(), None, None),
                };
                Ok((place, Some(RemoteFd { object, what, is_open_here: false, drains })))
            }
            DescriptorKind::PipeWrite { flags, capacity, mode, home, object, drains, .. } => {
                let (read, write) = pipe_of(here.owner, *mode, *capacity)?;
                set_flags(&write, *flags)?;
                set_flags(&read, OFlags::NONBLOCK.bits())?;
                let object = ObjectId { home: *home, serial: *object };
                let pipe = (object, Direction::Write, StandsFor::Pipe(object));
                self.relay(here, pipe, read, &write, *drains)?;
                Ok((self.hand_over(write), None))
            }
            DescriptorKind::PipeRead { flags, capacity, mode, home, object, .. } => {
                let (read, write) = pipe_of(here.owner, *mode, *capacity)?;
                set_flags(&read, *flags)?;
                set_flags(&write, OFlags::NONBLOCK.bits())?;
                let object = ObjectId { home: *home, serial: *object };
                let pipe = (object, Direction::Read, StandsFor::Itself);
                self.relay(here, pipe, write, &read, false)?;
                Ok((self.hand_over(read), None))
            }
            DescriptorKind::Stream { flags, home, object, drains, is_pair } => {
                let kind = SocketType::STREAM;
                let (ours, theirs) =
                    socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
                set_flags(&theirs, *flags)?;
                let object = ObjectId { home: *home, serial: *object };
                let stands_for =
                    if *is_pair { StandsFor::Pair(object) } else { StandsFor::Connection(object) };
                let socket = (object, Direction::Both, stands_for);
                self.relay(here, socket, ours, &theirs, *drains)?;
                Ok((self.hand_over(theirs), None))
            }
            DescriptorKind::Event { flags, count, is_semaphore } => {
                let fd = restore::event(*flags, *count, *is_semaphore)?;
                Ok((self.hand_over(fd), None))
            }
            DescriptorKind::Timer { flags, timer } => {
                Ok((self.hand_over(restore::timer(*flags, timer.clock)?), None))
            }
            DescriptorKind::Signals { flags, mask } => {
                Ok((self.hand_over(restore::signals(*flags, *mask)?), None))
            }
            DescriptorKind::Memory { object, description, flags, offset } => {
                let objects = here.objects.ok_or(Errno::PROTO)?;
                let fd = objects.descriptor((*object, *description), *flags, *offset)?;
                Ok((self.hand_over(fd), None))
            }
            DescriptorKind::OwnPipe { pipe, description, flags } => {
                let objects = here.objects.ok_or(Errno::PROTO)?;
                let fd = objects.pipe_end((*pipe, *description), *flags)?;
                objects.relay_of(*pipe).into_iter().for_each(|relay| self.table.add_relay(relay));
                Ok((self.hand_over(fd), None))
            }
            DescriptorKind::OwnPair { pair, is_second } => {
                let objects = here.objects.ok_or(Errno::PROTO)?;
                Ok((self.hand_over(objects.paired_socket(*pair, *is_second)?), None))
            }
            DescriptorKind::OwnConnection { connection } => {
                let objects = here.objects.ok_or(Errno::PROTO)?;
                let (fd, relay) = objects.connection(*connection)?;
                relay.into_iter().for_each(|relay| self.table.add_relay(relay));
                Ok((self.hand_over(fd), None))
            }
            DescriptorKind::OwnFile { file } => {
                let fd = here.objects.ok_or(Errno::PROTO)?.file(*file)?;
                Ok((self.hand_over(fd), None))
            }
            DescriptorKind::Epoll { flags, description, .. } => {
                let make = || restore::epoll(*flags);
                let set = match *description {
                    Some(number) => here.objects.ok_or(Errno::PROTO)?.described_as(number, make)?,
                    None => make()?,
                };
                Ok((self.hand_over(set), None))
            }
        }
    }

    fn open(&mut self, path: &[u8], flags: u32, offset: Option<u64>, inode: Option<u64>) -> Place {
        let is_path = OFlags::from_bits_retain(flags).contains(OFlags::PATH);
        let offset = offset.filter(|&offset| offset != 0 && !is_path);
        let (path, numbers) = (path.to_vec(), Vec::new());
        self.opens.push(OpenSpec {
            path,
            flags: flags.cast_signed(),
            offset,
            meant: inode.map(|inode| Meant { inode, device: None }),
            numbers,
        });
        Place::Open(self.opens.len() - 1)
    }

    fn hand_over(&mut self, fd: OwnedFd) -> Place {
        self.descriptors.push(fd);
        self.numbers.push(Vec::new());
        Place::Descriptor(self.descriptors.len() - 1)
    }

    /// A relay between `ours` and the object, for the process's end.
    fn relay(
        &mut self,
        here: &Here<'_>,
        way: (ObjectId, Direction, StandsFor),
        ours: OwnedFd,
        theirs: &OwnedFd,
        drains: bool,
    ) -> Result<(), Errno> {
        let pending = PendingRelay::new(here.homes, way, ours, theirs, drains, 0)?;
        if pending.direction != Direction::Read {
            self.table.add_relay(pending.relay.clone());
        }
        self.relays.push(pending);
        Ok(())
    }
}

impl PendingRelay {
    /// A relay between `ours` and an object, for the processes' end, which waits `behind` so many earlier ones.
    pub(crate) fn new(
        homes: &Homes,
        (object, direction, stands_for): (ObjectId, Direction, StandsFor),
        ours: OwnedFd,
        theirs: &OwnedFd,
        drains: bool,
        behind: u8,
    ) -> Result<PendingRelay, Errno> {
        let file = rustix::fs::fstat(theirs).map(|stat| (stat.st_dev, stat.st_ino))?;
        let (relay, orders) = Relay::new(file, drains.then_some(object), stands_for);
        let (end, relay) = (homes.note_end(&ours), Arc::new(relay.after(behind)));
        let (socket, follows) = (Socket::from(ours), Follows::Nothing);
        Ok(PendingRelay { object, direction, socket, end, relay, orders, follows })
    }
}

fn pipe_of(owner: Owner, mode: u32, capacity: u32) -> Result<(OwnedFd, OwnedFd), Errno> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
    // It works with another size, too: users may have used up their share of pages.
    let _ = fcntl_setpipe_size(&write, capacity as usize);
    let (uid, gid) = (Uid::from_raw(owner.uid), Gid::from_raw(owner.gid));
    set_mode(&read, mode)?;
    rustix::fs::fchown(&read, Some(uid), Some(gid))?;
    Ok((read, write))
}

/// Gives a new pipe the permissions of another, by which others than its owner may open `/dev/stderr`.
pub(crate) fn set_mode(pipe: &OwnedFd, mode: u32) -> Result<(), Errno> {
    match mode & 0o777 {
        0o600 => Ok(()),
        permissions => rustix::fs::fchmod(pipe, rustix::fs::Mode::from_raw_mode(permissions)),
    }
}

/// Sets the status flags that a program can set (`O_NONBLOCK`, `O_APPEND`).
pub(crate) fn set_flags(fd: &OwnedFd, flags: u32) -> Result<(), Errno> {
    let settable = OFlags::NONBLOCK | OFlags::APPEND;
    rustix::fs::fcntl_setfl(fd, OFlags::from_bits_retain(flags) & settable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> Owner {
        Owner { uid: rustix::process::geteuid().as_raw(), gid: rustix::process::getegid().as_raw() }
    }

    fn rebuilt(owner: Owner, images: &[DescriptorImage]) -> Result<Rebuilt, Errno> {
        let (homes, mirrors) = (Homes::new().unwrap(), Mirrors::default());
        let here = Here { homes: &homes, mirrors: &mirrors, own: NodeId(1), owner, objects: None };
        Rebuilt::of(&here, images)
    }

    fn image(fd: i32, same_as: Option<u32>) -> DescriptorImage {
        let (capacity, home) = (4096, NodeId(2));
        let kind = DescriptorKind::PipeWrite {
            flags: 1,
            capacity,
            mode: 0o600,
            known: None,
            home,
            object: 7,
            drains: false,
        };
        DescriptorImage { fd, cloexec: false, same_as, kind, signalling: Default::default() }
    }

    #[test]
    fn twins_share_one_pipe() {
        let images = [image(1, None), image(2, Some(0))];
        let rebuilt = rebuilt(own(), &images).unwrap();
        assert_eq!(rebuilt.numbers, [vec![1, 2]]);
        assert_eq!(rebuilt.relays.len(), 1);
        assert_eq!(rebuilt.table.written().relays.len(), 1);
    }

    /// Else a program could not open its own `/dev/fd/N`, which `>(...)` of a shell makes it do.
    #[test]
    fn a_pipe_belongs_to_its_process() {
        if !rustix::process::geteuid().is_root() {
            return; // Only root gives files away.
        }
        let owner = Owner { uid: 70_000, gid: 70_001 };
        let rebuilt = rebuilt(owner, &[image(1, None)]).unwrap();
        let stat = rustix::fs::fstat(&rebuilt.descriptors[0]).unwrap();
        assert_eq!((stat.st_uid, stat.st_gid), (owner.uid, owner.gid));
    }

    #[test]
    fn nonsense_is_refused() {
        for images in [vec![image(1, Some(0))], vec![image(-1, None)], vec![image(0, Some(9))]] {
            let rebuilt = rebuilt(own(), &images);
            assert_eq!(rebuilt.err(), Some(Errno::PROTO));
        }
    }
}
