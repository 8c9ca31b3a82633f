//! What a move leaves at its home and an image, which has none, holds instead: locked descriptions, files without a name, listeners, and files
//! that tell of the machine. Locks and ports are [taken again](super::reclaim).
//!
//! Refuses, each with its reason: what others than the frozen processes may have, and all other sockets and kernel objects.

use super::fdinfo;
use super::file_systems::{PROC, SYS, TMPFS};
use super::offer::name_in_tree;
use crate::host;
use crate::moving::{Objects, key_of_file};
use crate::node::Node;
use crate::remote::Holders;
use crate::remote::rehoming::listener_image;
use dunix_ids::Pid;
use dunix_linux::socket_options::has_only_settings;
use dunix_linux::{Errno, kcmp, notices};
use dunix_wire::checkpoint::{DescriptionLock, LISTENERS_MAX};
use dunix_wire::processes::image::DescriptorKind;
use dunix_wire::processes::rehoming::ListenerImage;
use dunix_wire::processes::resident::{FileImage, LOCKS_MAX};
use rustix::fs::{FileType, OFlags, SeekFrom, Stat, fcntl_getfl, fstat, lstat, seek};
use rustix::net::{AddressFamily, getpeername, sockopt};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};

const TOO_MANY: &str = "one file more than an image holds";

/// A descriptor: its process's host number, and its own.
type Number = (u32, i32);

/// What becomes of a descriptor, if it is described as one that stays.
#[derive(Clone, Debug)]
pub(crate) enum Fate {
    Opened(DescriptorKind),
    Listens(ListenerImage),
    /// What it is, for people.
    Refused(&'static str),
}

/// What has been found of frozen processes.
#[derive(Default)]
pub(crate) struct Imaged {
    pub(crate) fates: BTreeMap<Number, Fate>,
    /// By the host number of one who has the description.
    pub(crate) locks: BTreeMap<u32, Vec<DescriptionLock>>,
    /// Somebody has one of these, or a lock of his own.
    pub(crate) has_locks: bool,
    /// Of the files without a name.
    pub(crate) copied_bytes: u64,
}

impl Imaged {
    /// Looks at frozen processes, given by PIDs and host numbers, before they are described. Files without a name, and locked ones that several
    /// have, become `objects`. Blocks on the tree.
    pub(crate) fn of(node: &Node, frozen: &[(Pid, u32)], objects: &mut Objects) -> Imaged {
        let mut links: BTreeMap<Number, Vec<u8>> = BTreeMap::new();
        for &(pid, host_pid) in frozen {
            for (fd, link) in host::descriptor_links(host_pid).unwrap_or_default() {
                let far = node.look(|state| state.locals.get(&pid)?.remote.get(fd));
                if far.is_none() && !link.starts_with(b"pipe:") {
                    links.insert((host_pid, fd), link);
                }
            }
        }
        // Half, since the image is to come back.
        let room_bytes = node.policy.memory_free() / 2;
        let (holders, found) = (OnceCell::new(), Imaged::default());
        let mut look =
            Look { node, links: &links, objects, holders, room_bytes, listeners: 0, found };
        for (&number, link) in &links {
            if !look.found.fates.contains_key(&number)
                && let Err(Unfit(what)) = look.at(number, link)
            {
                look.found.fates.insert(number, Fate::Refused(what));
            }
        }
        look.found
    }
}

struct Look<'a> {
    node: &'a Node,
    /// Of the frozen processes' descriptors.
    links: &'a BTreeMap<Number, Vec<u8>>,
    objects: &'a mut Objects,
    holders: OnceCell<Holders>,
    /// Most bytes of all files without a name.
    room_bytes: u64,
    listeners: usize,
    found: Imaged,
}

/// The descriptor that is looked at.
struct Open<'a> {
    number: Number,
    link: &'a [u8],
    fd: OwnedFd,
    stat: Stat,
    flags: OFlags,
}

/// Why a descriptor is refused.
struct Unfit(&'static str);

impl From<Errno> for Unfit {
    fn from(error: Errno) -> Unfit {
        tracing::debug!(%error, "a descriptor cannot be looked at for an image");
        Unfit("one that its node has failed to read")
    }
}

impl Look<'_> {
    fn at(&mut self, number: Number, link: &[u8]) -> Result<(), Unfit> {
        let fd = host::take_fd(number.0, number.1)?;
        let open = Open { number, link, stat: fstat(&fd)?, flags: fcntl_getfl(&fd)?, fd };
        match FileType::from_raw_mode(open.stat.st_mode) {
            _ if open.flags.contains(OFlags::PATH) => Ok(()),
            FileType::Socket => self.at_socket(&open),
            FileType::RegularFile | FileType::Directory => self.at_file(&open),
            FileType::Fifo => Err(Unfit("a FIFO, which others may open")),
            FileType::CharacterDevice => Err(Unfit("the master of a terminal")),
            _ if link == b"anon_inode:inotify" => {
                Err(Unfit("an inotify instance, which would miss what happens meanwhile"))
            }
            _ => Ok(()),
        }
    }

    fn at_socket(&mut self, open: &Open<'_>) -> Result<(), Unfit> {
        if self.node.look(|state| state.pidfds.find(&open.stat).is_some()) {
            return Err(Unfit("a pidfd, which an image does not hold"));
        }
        let (fd, is_connected) = (&open.fd, getpeername(&open.fd).is_ok());
        let unfit = match sockopt::socket_domain(fd)? {
            AddressFamily::NETLINK => Some("a socket of netlink(7), whose state is its kernel's"),
            _ if is_connected => Some("a connection that an image cannot hold with its other end"),
            AddressFamily::UNIX => Some("a socket of unix(7) that is not one of a pair"),
            _ if open.flags.contains(OFlags::ASYNC) => Some("a socket that signals (O_ASYNC)"),
            _ if !has_only_settings(fd.as_fd()) => {
                Some("a socket with options that cannot be read")
            }
            _ if self.listeners == LISTENERS_MAX => Some("one socket more than an image holds"),
            _ => None,
        };
        if let Some(what) = unfit {
            return Err(Unfit(what));
        }
        let listens = sockopt::socket_acceptconn(fd)?;
        let image = listener_image(self.node, fd)
            .filter(|image| listens || image.socket.is_datagram && image.address.port() != 0)
            .ok_or(Unfit("a socket that neither listens (TCP) nor has a port (UDP)"))?;
        let all = self.sharers(open).ok_or(Unfit("a listener that other processes may have"))?;
        self.listeners += 1;
        self.settle(&all, &Fate::Listens(image));
        Ok(())
    }

    fn at_file(&mut self, open: &Open<'_>) -> Result<(), Unfit> {
        let info = fdinfo::of(open.number.0, open.number.1)?;
        if fdinfo::has_lock(&info, "LEASE") || notices::signal(open.fd.as_fd())?.is_some() {
            return Err(Unfit("a file with a lease or a signal (F_SETLEASE, F_SETSIG)"));
        }
        let file_system = self.node.file_system_of(&open.fd, open.stat.st_dev)?;
        let is_trees = self.node.is_in_tree(&open.fd, &open.stat)?;
        if info.lines().any(|line| line.starts_with("lock:")) {
            self.found.has_locks = true;
            return match is_trees && open.stat.st_nlink > 0 {
                true => self.at_locked(open, &info),
                false => Err(Unfit("a locked file that has no name in the tree")),
            };
        }
        match file_system {
            _ if open.is_directory() => Ok(()),
            PROC | SYS => self.at_machines(open),
            _ if open.stat.st_nlink == 0 && (is_trees || file_system == TMPFS) => {
                self.at_nameless(open)
            }
            _ => Ok(()),
        }
    }

    /// Locks of the process itself (`F_SETLK`) are described as for a move.
    fn at_locked(&mut self, open: &Open<'_>, info: &str) -> Result<(), Unfit> {
        let ((host_pid, fd), inode, flags) = (open.number, open.stat.st_ino, open.flags.bits());
        let all =
            self.sharers(open).ok_or(Unfit("a locked file that other processes may share"))?;
        let path = name_in_tree(self.node, host_pid, open.link, &open.stat);
        let path =
            self.node.below_root(path.ok_or(Unfit("a locked file whose name is not found"))?);
        let offset = seek(&open.fd, SeekFrom::Current(0))?;
        let kind = if all.iter().all(|(its, _)| *its == host_pid) {
            DescriptorKind::File { path, flags, offset, inode: Some(inode) }
        } else if open.is_directory() {
            return Err(Unfit("a locked directory that several processes share"));
        } else {
            let file = self.objects.add_file(FileImage { path, inode, flags, offset });
            DescriptorKind::OwnFile { file: file.ok_or(Unfit(TOO_MANY))? }
        };
        let locks = self.found.locks.entry(host_pid).or_default();
        locks.extend(fdinfo::description_locks(info, fd).ok_or(Errno::PROTO)?);
        if locks.len() > LOCKS_MAX {
            return Err(Unfit("a file with more locks than an image holds"));
        }
        self.settle(&all, &Fate::Opened(kind));
        Ok(())
    }

    /// What everybody may read of the machine is opened again by its name, perhaps by root.
    fn at_machines(&mut self, open: &Open<'_>) -> Result<(), Unfit> {
        let path = self.node.below_root(open.link.to_vec());
        let is_machines = path.starts_with(b"/sys/")
            || path.strip_prefix(b"/proc/").is_some_and(|name| !name.contains(&b'/'));
        let is_public = open.stat.st_mode & 0o004 != 0 && !open.flags.intersects(OFlags::RWMODE);
        // Who mounts a file system chooses the paths that it shows.
        let place = [format!("/proc/{}/root", open.number.0).as_bytes(), path.as_slice()].concat();
        let is_it = |found: Stat| (found.st_dev, found.st_ino) == open.file();
        if !(is_machines && is_public && lstat(place.as_slice()).is_ok_and(is_it)) {
            return Err(Unfit("a file of /proc or /sys that an image does not open again"));
        }
        let (flags, offset) = (open.flags.bits(), seek(&open.fd, SeekFrom::Current(0))?);
        let kind = DescriptorKind::File { path, flags, offset, inode: None };
        self.settle(&[open.number], &Fate::Opened(kind));
        Ok(())
    }

    fn at_nameless(&mut self, open: &Open<'_>) -> Result<(), Unfit> {
        let (node, key, (device, inode)) = (self.node, key_of_file(&open.stat), open.file());
        if self.objects.has_memory(&key) {
            return Ok(());
        }
        // Its image would tell what the process may not read.
        if open.flags.contains(OFlags::WRONLY) {
            return Err(Unfit("a file without a name that it only writes"));
        }
        let is_it = |(pid, fd): Number| {
            let its = fdinfo::of(pid, fd).ok().and_then(|info| fdinfo::number(&info, "ino:"));
            its.is_none_or(|its| its == inode)
        };
        let is_away = || {
            node.homes.has_same_file(device, inode)
                || node.shared.was_sent(&key)
                || node.shared.replica_of(&key).is_some()
        };
        if self.only_holders(open, is_it, is_away).is_none() {
            return Err(Unfit("a file without a name that other processes may have"));
        }
        // Anew: who has let go of it meanwhile may have made it longer.
        let stat = fstat(&open.fd)?;
        let bytes = self.found.copied_bytes.saturating_add(stat.st_size.cast_unsigned());
        if bytes > self.room_bytes {
            return Err(Unfit("a file without a name that is too large to come back as memory"));
        }
        if !self.objects.add_copy(node, &open.fd, &stat, open.link)? {
            return Err(Unfit(TOO_MANY));
        }
        self.found.copied_bytes = bytes;
        Ok(())
    }

    /// All descriptors of a description, if only the frozen processes have it.
    fn sharers(&self, open: &Open<'_>) -> Option<Vec<Number>> {
        // Who has let go of it meanwhile may have left it to a child.
        let is_it = |other: Number| kcmp::same_description_of(open.number, other).unwrap_or(true);
        self.only_holders(open, is_it, || self.node.homes.has_description(open.fd.as_fd()))
    }

    /// The descriptors with its link for which `is_it` holds, if all are the frozen processes' and nothing `is_away` at other nodes.
    fn only_holders(
        &self,
        open: &Open<'_>,
        is_it: impl Fn(Number) -> bool,
        is_away: impl Fn() -> bool,
    ) -> Option<Vec<Number>> {
        let holders =
            self.holders.get_or_init(|| Holders::of(self.node, self.links.values().cloned()));
        let mut all = holders.of_link(open.link)?.to_vec();
        all.retain(|one| is_it(*one));
        let are_frozen =
            all.contains(&open.number) && all.iter().all(|one| self.links.contains_key(one));
        // In this order: see `image/sharers.rs`.
        (are_frozen && !is_away() && !holders.may_lack(self.node, open.file())).then_some(all)
    }

    fn settle(&mut self, all: &[Number], fate: &Fate) {
        self.found.fates.extend(all.iter().map(|number| (*number, fate.clone())));
    }
}

impl Open<'_> {
    fn file(&self) -> (u64, u64) {
        (self.stat.st_dev, self.stat.st_ino)
    }

    fn is_directory(&self) -> bool {
        FileType::from_raw_mode(self.stat.st_mode) == FileType::Directory
    }
}
