//! Pipes that only processes have which move together: they go along, with what is in them.
//!
//! ```text
//! source: Pipes::of(frozen processes) -- PipeImage --> target: MadePipe::make -> ends of the arrivals
//! ```
//! What is in a pipe is copied by tee(2) and not read: if they do not move, nothing has happened to it.
//!
//! One that they only write to, and whose other end a [`Relay`] has, is made anew with a relay of the target's, which goes on where that one is.
//! What others write to it there, from other nodes, goes on to take the old one.
//!
//! Refuses: a pipe that others may have an end of. It stays at its home, as does one that sends packets or signals (`O_DIRECT`,
//! `O_ASYNC`), and one whose reader has taken too little for several moves: each would give its writer room anew.

use super::opened::{Ends, Opened, make_known};
use crate::host;
use crate::node::Node;
use crate::remote::{CarriedEnd, Fixed, PendingRelay, Relay, StandsFor, ready_now, set_flags};
use crate::slots::Numbered;
use dunix_ids::ObjectId;
use dunix_linux::Errno;
use dunix_wire::processes::rehoming::PipeLink;
use dunix_wire::processes::relay::{Direction, Follows, Turn};
use dunix_wire::processes::resident::{PIPE_BYTES_MAX, PIPES_MAX, PipeImage, PipeRelay};
use rustix::event::PollFlags;
use rustix::fs::{Mode, OFlags, Stat, fcntl_getfl, fstat, open};
use rustix::pipe::{
    PipeFlags, SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with, tee,
};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// What the kernel shows of a description that open(2) has made (`O_LARGEFILE`), and not of the two of pipe(2).
const OPENED: u32 = 0o100_000;

/// The pipes of frozen processes that nobody else has an end of.
#[derive(Debug, Default)]
pub(crate) struct Pipes {
    by_inode: BTreeMap<u64, u32>,
    /// Ends at other nodes, with their flags, of pipes that are [joined](super::joined_pipes).
    by_object: BTreeMap<ObjectId, (u32, u32)>,
    pub(crate) described: Vec<PipeImage>,
    /// Relays that go along, and the turns of those that go on after them.
    pub(crate) relays: Vec<(Fixed, Turn)>,
}

/// Relays that carry on what frozen processes write to pipes, by the texts of their links in `/proc/PID/fd`.
pub(crate) type Relays = BTreeMap<Vec<u8>, Arc<Relay>>;

/// The relays of frozen processes, given by their host numbers.
pub(crate) fn relays_of(node: &Node, host_pids: &BTreeSet<u32>) -> Relays {
    let link = |relay: &Arc<Relay>| format!("pipe:[{}]", relay.file().1).into_bytes();
    node.look(|state| {
        let is_frozen = |pid| state.host_pid(pid).is_some_and(|host| host_pids.contains(&host));
        let frozen = state.locals.iter().filter(|(pid, _)| is_frozen(**pid));
        let relays = frozen.flat_map(|(_, local)| local.remote.outgoing());
        relays.map(|relay| (link(relay), relay.clone())).collect()
    })
}

impl Pipes {
    /// Looks for the pipes of frozen processes, given by their host numbers.
    pub(crate) fn of(
        node: &Node,
        host_pids: &BTreeSet<u32>,
        opened: &Opened,
        relays: &Relays,
    ) -> Pipes {
        let (mut pipes, mut bytes) = (Pipes::default(), 0);
        for (link, ends) in opened.pipes() {
            let all = opened.holders_of(link);
            if all.is_empty() || all.iter().any(|(pid, _)| !host_pids.contains(pid)) {
                continue;
            }
            // One that cannot be looked at stays.
            let relay = relays.get(link).map(Relay::fix);
            let Ok(Some((inode, image))) = describe(node, ends, opened, relay.as_deref()) else {
                continue;
            };
            bytes += image.content.len();
            if bytes > PIPE_BYTES_MAX || pipes.described.len() == PIPES_MAX {
                break;
            }
            pipes.relays.extend(relay.zip(image.relay.map(|next| next.turn)));
            pipes.add(inode, image);
        }
        for &end in opened.only_read().iter().take(PIPES_MAX - pipes.described.len()) {
            if let Ok(Some((inode, image))) = describe_ended(node, end) {
                pipes.add(inode, image);
            }
        }
        pipes
    }

    fn add(&mut self, inode: u64, image: PipeImage) {
        self.by_inode.insert(inode, u32::try_from(self.described.len()).unwrap_or(u32::MAX));
        self.described.push(image);
    }

    /// Adds one that stands for pipes of this node and for objects of others, which have these flags; says whether there was room.
    pub(crate) fn join(
        &mut self,
        image: PipeImage,
        inodes: impl Iterator<Item = u64>,
        objects: impl Iterator<Item = (ObjectId, u32)>,
    ) -> bool {
        let bytes: usize = self.described.iter().chain([&image]).map(|it| it.content.len()).sum();
        if bytes > PIPE_BYTES_MAX || self.described.len() >= PIPES_MAX {
            return false;
        }
        let pipe = u32::try_from(self.described.len()).unwrap_or(u32::MAX);
        self.by_inode.extend(inodes.map(|inode| (inode, pipe)));
        self.by_object.extend(objects.map(|(object, flags)| (object, (pipe, flags))));
        self.described.push(image);
        true
    }

    /// The pipe that an object of another node is an end of, and its flags, if it goes along.
    pub(crate) fn find_object(&self, object: ObjectId) -> Option<(u32, u32)> {
        self.by_object.get(&object).copied()
    }

    /// The pipe that an inode is of, if it goes along.
    pub(crate) fn find(&self, inode: u64) -> Option<u32> {
        self.by_inode.get(&inode).copied()
    }
}

/// Describes a pipe; none if it is to stay.
fn describe(
    node: &Node,
    ends: &Ends,
    opened: &Opened,
    relay: Option<&Arc<Relay>>,
) -> Result<Option<(u64, PipeImage)>, Errno> {
    for &(pid, number) in ends.readers.iter().chain(&ends.writers) {
        let flags = node.heralds.flags_of(host::take_fd(pid, number)?)?;
        if flags.intersects(OFlags::DIRECT | OFlags::ASYNC) {
            return Ok(None);
        }
    }
    let some = match relay {
        Some(_) if !ends.readers.is_empty() => None,
        Some(_) => ends.writers.first(),
        None => ends.readers.first(),
    };
    let Some(&(pid, number)) = some else { return Ok(None) };
    let end = host::take_fd(pid, number)?;
    let stat = fstat(&end)?;
    let pipe = (stat.st_dev, stat.st_ino);
    let is_theirs = match relay {
        Some(_) => node.homes.has_relays_only(pipe),
        None => !node.homes.has_end_of(pipe),
    };
    if !is_theirs || opened.may_lack(node, &stat) {
        return Ok(None);
    }
    let Some(relay) = relay else {
        let Some(content) = content_of(&end)? else { return Ok(None) };
        return image_of(node, &end, &stat, content, None);
    };
    let Some((object, behind)) = relay.bequeath() else { return Ok(None) };
    let (drains, turn) = (relay.beyond().is_some(), node.give_turn());
    // The relay that ends here brings what is in it.
    image_of(node, &end, &stat, Vec::new(), Some(PipeRelay { object, drains, behind, turn }))
}

fn image_of(
    node: &Node,
    end: &OwnedFd,
    stat: &Stat,
    content: Vec<u8>,
    relay: Option<PipeRelay>,
) -> Result<Option<(u64, PipeImage)>, Errno> {
    let id = |id: u32| id.checked_sub(node.ids_base);
    // One that this daemon has made for its clients is nobody's of the fabric.
    let (Some(uid), Some(gid)) = (id(stat.st_uid), id(stat.st_gid)) else { return Ok(None) };
    let Ok(number) = u32::try_from(node.arena.shown_number(stat.st_ino)) else { return Ok(None) };
    let capacity = u32::try_from(fcntl_getpipe_size(end)?).unwrap_or(u32::MAX);
    Ok(Some((
        stat.st_ino,
        PipeImage { number, content, capacity, uid, gid, mode: stat.st_mode, relay },
    )))
}

/// Describes a pipe by an end that reads it; none if it holds too much, or several packets.
///
/// # Errors
/// `EPERM` if it is nobody's of the fabric, what the host says.
pub(crate) fn pipe_image(node: &Node, reader: &OwnedFd) -> Result<Option<PipeImage>, Errno> {
    let Some(content) = content_of(reader)? else { return Ok(None) };
    let (_, image) = image_of(node, reader, &fstat(reader)?, content, None)?.ok_or(Errno::PERM)?;
    Ok(Some(image))
}

/// The same of one that nobody writes to any more. A client's input, which is nobody's of the fabric, becomes its root's.
pub(crate) fn ended_pipe_image(node: &Node, reader: &OwnedFd) -> Result<Option<PipeImage>, Errno> {
    let Some(content) = content_of(reader)? else { return Ok(None) };
    let mut stat = fstat(reader)?;
    stat.st_uid = stat.st_uid.max(node.ids_base);
    stat.st_gid = stat.st_gid.max(node.ids_base);
    let (_, image) = image_of(node, reader, &stat, content, None)?.ok_or(Errno::PERM)?;
    Ok(Some(image))
}

/// The same by any end, without what it holds.
pub(crate) fn empty_pipe_image(node: &Node, end: &OwnedFd) -> Option<PipeImage> {
    Some(image_of(node, end, &fstat(end).ok()?, Vec::new(), None).ok()??.1)
}

/// Describes a pipe that nobody will write to any more and that has been read to its end: whoever else has it, there is nothing that
/// they share.
fn describe_ended(
    node: &Node,
    (pid, number): (u32, i32),
) -> Result<Option<(u64, PipeImage)>, Errno> {
    let reader = host::take_fd(pid, number)?;
    let (stat, events) = (fstat(&reader)?, PollFlags::from_bits_retain(ready_now(&reader)));
    let has_ended = events.contains(PollFlags::HUP) && !events.contains(PollFlags::IN);
    let flags = fcntl_getfl(&reader)?;
    if !has_ended || flags.intersects(OFlags::DIRECT | OFlags::ASYNC | OFlags::PATH) {
        return Ok(None);
    }
    image_of(node, &reader, &stat, Vec::new(), None)
}

/// What is in a pipe, which stays there; none if it is too much, or several packets (`O_DIRECT`).
fn content_of(reader: &OwnedFd) -> Result<Option<Vec<u8>>, Errno> {
    let bytes = usize::try_from(rustix::io::ioctl_fionread(reader)?).unwrap_or(usize::MAX);
    if bytes == 0 || bytes > PIPE_BYTES_MAX {
        return Ok((bytes == 0).then(Vec::new));
    }
    let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    fcntl_setpipe_size(&write, fcntl_getpipe_size(reader)?)?;
    tee(reader, &write, bytes, SpliceFlags::NONBLOCK)?;
    let mut content = vec![0; bytes];
    // A read ends with a packet.
    match rustix::io::read(&read, &mut content[..]) {
        Ok(got) => Ok((got == bytes).then_some(content)),
        Err(Errno::AGAIN) => Ok(None),
        Err(errno) => Err(errno),
    }
}

/// A pipe that has come.
pub(crate) struct MadePipe {
    read: OwnedFd,
    write: OwnedFd,
    /// Until its processes have it, nobody else shows that it is there.
    _end: CarriedEnd,
    /// Carries on what they write.
    pub(crate) relay: Option<Arc<Relay>>,
}

impl MadePipe {
    /// Makes a pipe of what a peer says of it, and its relay, which is to begin when the processes live here.
    ///
    /// # Errors
    /// `NOSPC` if this host does not let it hold so much, `NFILE` if too many have come.
    pub(crate) fn make(
        node: &Node,
        image: &PipeImage,
    ) -> Result<(MadePipe, Option<PendingRelay>), Errno> {
        let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        // Users may have used up their share of pages: then it holds less.
        let _ = fcntl_setpipe_size(&write, usize::try_from(image.capacity).unwrap_or(usize::MAX));
        crate::remote::set_mode(&read, image.mode)?;
        let known = (image.number, [image.uid, image.gid]);
        let end = make_known(node, &read, Numbered::Pipe, known)?;
        if !image.content.is_empty()
            && rustix::io::write(&write, &image.content)? != image.content.len()
        {
            return Err(Errno::NOSPC);
        }
        let mut made = MadePipe { read, write, _end: end, relay: None };
        let Some(PipeRelay { object, drains, behind, turn }) = image.relay else {
            return Ok((made, None));
        };
        let link = PipeLink { object, direction: Direction::Write, drains };
        let pending = made.link(node, link, behind)?;
        made.relay = Some(pending.relay.clone());
        Ok((made, Some(PendingRelay { follows: Follows::Passed(turn), ..pending })))
    }

    /// A relay at the end that its processes do not have, which waits for so many earlier ones.
    pub(crate) fn link(
        &self,
        node: &Node,
        link: PipeLink,
        behind: u8,
    ) -> Result<PendingRelay, Errno> {
        let PipeLink { object, direction, drains } = link;
        let (own, stands_for) = match direction {
            Direction::Write => (&self.read, StandsFor::Pipe(object)),
            Direction::Read => (&self.write, StandsFor::Itself),
            Direction::Both => return Err(Errno::PROTO),
        };
        let ours = rustix::io::fcntl_dupfd_cloexec(own, 0)?;
        let way = (object, direction, stands_for);
        let pending = PendingRelay::new(&node.homes, way, ours, own, drains, behind)?;
        if direction == Direction::Write {
            node.arena.note_relayed(pending.relay.file());
        }
        Ok(pending)
    }

    /// A description of an end, or of both.
    pub(crate) fn open(&self, flags: u32) -> Result<OwnedFd, Errno> {
        let access = OFlags::from_bits_retain(flags) & OFlags::RWMODE;
        let end = if access == OFlags::RDONLY { &self.read } else { &self.write };
        let opened = if flags & OPENED == 0 {
            rustix::io::fcntl_dupfd_cloexec(end, 0)?
        } else {
            let path = format!("/proc/self/fd/{}", end.as_raw_fd());
            open(path, access | OFlags::CLOEXEC, Mode::empty())?
        };
        set_flags(&opened, flags)?;
        Ok(opened)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pipe::pipe;

    #[test]
    fn what_is_in_a_pipe_is_copied_and_stays() {
        let (read, write) = pipe().unwrap();
        assert_eq!(content_of(&read), Ok(Some(Vec::new())));
        let parts: [&[u8]; 3] = [b"one", &[7; 9000], b"three"];
        for part in parts {
            rustix::io::write(&write, part).unwrap();
        }
        let all = parts.concat();
        assert_eq!(content_of(&read).unwrap().as_ref(), Some(&all));
        let mut left = vec![0; all.len() + 1];
        assert_eq!(rustix::io::read(&read, &mut left), Ok(all.len()));
        assert_eq!(left[..all.len()], all);
    }
}
