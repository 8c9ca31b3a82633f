//! What a process that leaves has open, described for the node that it goes to.
//!
//! The process waits in its exec meanwhile, or is frozen for a move. What cannot be described
//! keeps the process here: [`Unmovable`] says what it was. An exec relays pipes and sockets; what
//! it describes otherwise is here, what a move describes otherwise in [`super::for_move`].

use super::fdinfo::{self, Descriptor};
use super::file_systems::PROC;
use super::for_move::is_opened;
use super::offer::{Offer, name_of, shared_inode};
use super::sharers::Holders;
use super::timerfd;
use crate::host;
use crate::moving::Objects;
use crate::node::Node;
use crate::procfs::is_process_folder;
use crate::remote::exec::renamed::learn_names;
use crate::remote::home::deferred_close::is_locked;
use crate::remote::home::objects::{self, Object, Purpose};
use crate::remote::home::watch::{is_broken, is_write_shut, ready_now};
use crate::remote::{RemoteFd, RemoteTable};
use dunix_guest_abi::doorbell::{REMOTE_FD_WORDS, REMOTE_FDS};
use dunix_guest_abi::{PTS_MAJOR, tree};
use dunix_ids::{NodeId, ObjectId};
use dunix_keeper::protocol::common_device;
use dunix_linux::{Errno, kcmp, notices};
use dunix_wire::processes::DescriptorImage;
use dunix_wire::processes::image::{DESCRIPTORS_MAX, DescriptorKind, KnownAs, RemoteKind};
use rustix::fs::{FileType, OFlags, SeekFrom, Stat, fcntl_getfl, fstat, major, minor};
use rustix::net::sockopt::{
    Timeout, socket_acceptconn, socket_domain, socket_oobinline, socket_passcred, socket_timeout,
    socket_type,
};
use rustix::net::{AddressFamily, SocketAddrAny, SocketType, getpeername, getsockname};
use rustix::pipe::fcntl_getpipe_size;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Why a process cannot be described.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unmovable {
    #[error("descriptor {fd} is {what}")]
    Descriptor { fd: i32, what: &'static str },
    #[error(
        "it has more than {DESCRIPTORS_MAX} descriptors, or one from {REMOTE_FDS} on (at an exec, {NUMBERS_END})"
    )]
    TooMany,
    #[error("it has capabilities or secure bits of its own")]
    Capabilities,
    #[error("real-time signals wait for it")]
    QueuedSignals,
    #[error("this node's kernel is to undo what it has done to semaphores (SEM_UNDO)")]
    Undoing,
    /// It would run elsewhere without what keeps it in.
    #[error("it has {0} of its own")]
    Sandbox(&'static str),
    #[error("it has its descriptors or its working directory in common with another process")]
    InCommon,
    #[error("it works in a folder of /dev/shm, which is this node's")]
    InMemory,
    #[error("a directory that it has open has been renamed")]
    Renamed,
    #[error("the host says: {0}")]
    Host(#[from] Errno),
}

/// First number that no descriptor of a process that goes elsewhere may have: what the shim keeps
/// of descriptors, and the numbers at which a process finds its start, begin there.
const NUMBERS_END: i32 = dunix_guest_abi::doorbell::BOOT_FD;

/// Why a process is described.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reason {
    /// A fresh image starts elsewhere: descriptors with `O_CLOEXEC` end. One that may also start
    /// here stays with what it would otherwise have to reach over the network.
    Exec { must: bool },
    /// It goes on elsewhere with all that it has.
    Move,
    /// It sends them in a message and keeps them.
    Message,
}

/// One descriptor while its process is described.
struct Held {
    fd: OwnedFd,
    stat: Stat,
    /// Index of its image.
    index: u32,
}

/// Describes descriptors for a node.
pub(crate) struct Capture {
    reason: Reason,
    pub(crate) host_pid: u32,
    pub(crate) remote: RemoteTable,
    /// Descriptors whose offset nobody else has, a bit each.
    private: [u64; REMOTE_FD_WORDS],
    /// All of its descriptors.
    pub(super) all: Vec<Descriptor>,
    /// Who on this node has what it has, looked up once.
    pub(super) holders: Option<Arc<Holders>>,
    /// How often they were looked up again.
    pub(super) looks: u32,
    held: Vec<Held>,
    /// Where they are in it: by their inodes, then in the [order](kcmp::order) of their descriptions.
    ordered: Vec<usize>,
    pub(crate) offer: Offer,
    /// Files with locks that go along.
    pub(super) locked: Vec<(u64, u64)>,
    /// Shared memory that moves along.
    pub(crate) objects: Option<Arc<Objects>>,
}

/// Blocks on the tree: for threads that may.
impl Capture {
    pub(crate) fn new(
        node: Arc<Node>,
        to: NodeId,
        host_pid: u32,
        remote: RemoteTable,
        private: [u64; REMOTE_FD_WORDS],
    ) -> Capture {
        let offer = Offer::new(node, to).out_of(&remote);
        let (reason, held, all) = (Reason::Exec { must: false }, Vec::new(), Vec::new());
        Capture {
            reason,
            host_pid,
            remote,
            private,
            all,
            holders: None,
            looks: 0,
            held,
            ordered: Vec::new(),
            offer,
            locked: Vec::new(),
            objects: None,
        }
    }

    /// Leaves here whatever cannot go, if the program must not stay for it.
    pub(crate) fn must_go(self, must: bool) -> Capture {
        Capture { reason: Reason::Exec { must }, ..self }
    }

    /// Prepares to describe a frozen process for a move. `remote` is a copy of its table
    /// ([`RemoteTable::for_child`]).
    pub(crate) fn for_move(
        node: Arc<Node>,
        to: NodeId,
        host_pid: u32,
        remote: RemoteTable,
        objects: Arc<Objects>,
    ) -> Capture {
        let capture = Capture::new(node, to, host_pid, remote, [0; REMOTE_FD_WORDS]);
        let holders = objects.holders.clone();
        Capture { reason: Reason::Move, holders, objects: Some(objects), ..capture }
    }

    /// Prepares to describe descriptors that a process sends to another node.
    pub(crate) fn for_message(
        node: Arc<Node>,
        to: NodeId,
        host_pid: u32,
        remote: RemoteTable,
    ) -> Capture {
        let offer = Offer::of_message(node.clone(), to).out_of(&remote);
        let capture = Capture::new(node, to, host_pid, remote, [0; REMOTE_FD_WORDS]);
        Capture { reason: Reason::Message, offer, ..capture }
    }

    /// Describes descriptors of a message, each under its number in the process.
    pub(crate) fn run_on_message(
        mut self,
        descriptors: Vec<(OwnedFd, i32)>,
    ) -> Result<Offer, Unmovable> {
        for (fd, number) in descriptors {
            self.add(number, false, fd)?;
        }
        Ok(self.offer)
    }

    /// Describes all descriptors that the process takes along. Whose image is sent is to be
    /// [announced](Offer::announce), and its paths [seen from](Offer::see_from) the process's root.
    pub(crate) fn run(mut self) -> Result<Offer, Unmovable> {
        self.all = fdinfo::descriptors(self.host_pid, DESCRIPTORS_MAX)?;
        let take = host::fd_taker(self.host_pid)?;
        for Descriptor { number, flags } in self.all.clone() {
            let cloexec = flags & OFlags::CLOEXEC.bits() != 0;
            if cloexec && self.reason != Reason::Move {
                self.offer.closes_something = self.offer.closes_something || self.is_missed(number);
                continue;
            }
            self.add(number, cloexec, take(number)?)?;
        }
        self.note_locked_files()?;
        timerfd::look_again(self.host_pid, &mut self.offer.descriptors)?;
        Ok(self.offer)
    }

    /// Whether a program could tell that a descriptor is not closed yet: by a port, a name or a lock.
    fn is_missed(&self, number: i32) -> bool {
        let link = host::link(self.host_pid, &format!("fd/{number}")).unwrap_or_default();
        link.starts_with(b"socket:")
            || link.starts_with(b"/") && self.locks_by(number).is_ok_and(|it| it.contains("lock:"))
    }

    /// Describes descriptors that this daemon itself has, for a root that starts elsewhere.
    pub(crate) fn run_on(
        mut self,
        descriptors: &[(OwnedFd, Vec<i32>)],
    ) -> Result<Offer, Unmovable> {
        // To others this daemon is the process that has them.
        let own = |(fd, _): &(OwnedFd, _)| Descriptor {
            number: fd.as_raw_fd(),
            flags: access(fd.as_fd()).bits(),
        };
        self.all = descriptors.iter().map(own).collect();
        for (fd, numbers) in descriptors {
            for &number in numbers {
                let copy = rustix::io::fcntl_dupfd_cloexec(fd, 0)?;
                self.add(number, false, copy)?;
            }
        }
        Ok(self.offer)
    }

    fn add(&mut self, number: i32, cloexec: bool, fd: OwnedFd) -> Result<(), Unmovable> {
        let is_too_high = match self.reason {
            Reason::Exec { .. } => number >= NUMBERS_END,
            Reason::Move => number >= REMOTE_FDS,
            Reason::Message => false,
        };
        if self.offer.descriptors.len() >= DESCRIPTORS_MAX || is_too_high {
            return Err(Unmovable::TooMany);
        }
        let stat = fstat(&fd)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory && has_owner(&fd) {
            return Err(Unmovable::Descriptor { fd: number, what: OWNED });
        }
        if self.reason == (Reason::Exec { must: false })
            && self.signalling(&fd, &stat).is_some_and(|signalling| signalling.is_owner)
        {
            return Err(Unmovable::Descriptor {
                fd: number,
                what: "one that signals it (F_SETOWN)",
            });
        }
        let index = u32::try_from(self.offer.descriptors.len()).map_err(|_| Unmovable::TooMany)?;
        let (twin, place) = match self.twin(&fd, &stat) {
            Ok(twin) => (Some(twin), 0),
            Err(place) => (None, place),
        };
        let kind = match (twin, self.remote.get(number), self.reason) {
            (Some(twin), ..) => self.offer.descriptors[twin as usize].kind.clone(),
            (None, Some(remote), _) => self.pass_on(number, &fd, &stat, remote)?,
            (None, None, Reason::Exec { must }) => match self.describe(number, &fd, &stat) {
                Err(Unmovable::Descriptor { .. }) if must => self.leave(number, &fd, &stat)?,
                other => other?,
            },
            (None, None, Reason::Move | Reason::Message) => {
                self.describe_for_move(number, &fd, &stat)?
            }
        };
        let is_its_first = twin.is_none() && self.is_move();
        let signalling =
            is_its_first.then(|| self.signalling(&fd, &stat)).flatten().unwrap_or_default();
        if signalling.is_owner {
            self.check_setter(number, &fd)?;
        }
        let image = DescriptorImage { fd: number, cloexec, same_as: twin, kind, signalling };
        self.offer.descriptors.push(image);
        if twin.is_none() {
            self.ordered.insert(place, self.held.len());
            self.held.push(Held { fd, stat, index });
        }
        Ok(())
    }

    /// An earlier descriptor of the same description; at an exec, for pipes, one of the same pipe
    /// and direction, so that the bytes of both keep their order. Else where its description belongs in their order.
    fn twin(&self, fd: &OwnedFd, stat: &Stat) -> core::result::Result<u32, usize> {
        let is_pipe = FileType::from_raw_mode(stat.st_mode) == FileType::Fifo;
        if is_pipe && matches!(self.reason, Reason::Exec { .. }) {
            let is_it = |held: &&Held| {
                (held.stat.st_dev, held.stat.st_ino) == (stat.st_dev, stat.st_ino)
                    && access(held.fd.as_fd()) == access(fd.as_fd())
            };
            if let Some(held) = self.held.iter().find(is_it) {
                return Ok(held.index);
            }
        }
        let its = |at: &usize| self.held[*at].stat.st_ino;
        let first = self.ordered.partition_point(|at| its(at) < stat.st_ino);
        let alike = &self.ordered[first..self.ordered.partition_point(|at| its(at) <= stat.st_ino)];
        let found = kcmp::search(alike, |at| self.held[*at].fd.as_fd(), fd.as_fd());
        found.map(|at| self.held[alike[at]].index).map_err(|at| first + at)
    }

    /// What an exec would rather stay for, described as for a move.
    fn leave(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<DescriptorKind, Unmovable> {
        match self.describe_for_move(number, fd, stat)? {
            // A fresh image could not fill it.
            DescriptorKind::Epoll { .. } => {
                Err(Unmovable::Descriptor { fd: number, what: "an epoll set" })
            }
            kind => Ok(kind),
        }
    }

    /// Has each description of a file with locks that go along be open at the next node: the close of any ends them.
    fn note_locked_files(&mut self) -> Result<(), Unmovable> {
        for Held { fd, stat, index } in &self.held {
            let image = &self.offer.descriptors[*index as usize];
            let is_locked = self.locked.contains(&(stat.st_dev, stat.st_ino));
            if is_locked && !is_opened(&image.kind) {
                let file = self.locked_file(image, fd, stat)?;
                self.offer.locked_files.push(file);
            }
        }
        Ok(())
    }

    /// Whether the process goes on elsewhere with all that it has.
    pub(super) fn is_move(&self) -> bool {
        self.reason == Reason::Move
    }

    /// Whether the descriptors go in a message, and the process stays.
    pub(crate) fn is_message(&self) -> bool {
        self.reason == Reason::Message
    }

    /// The host's number of its parent, if that runs here.
    pub(super) fn parent(&self) -> Option<u32> {
        self.offer
            .node
            .look(|state| state.host_pid(state.table.parent(state.caller(self.host_pid)?.pid)?))
    }

    pub(crate) fn holders(&mut self) -> &Holders {
        let (node, own) = (&self.offer.node, self.host_pid);
        let link =
            |descriptor: &Descriptor| host::link(own, &format!("fd/{}", descriptor.number)).ok();
        let look = || Arc::new(Holders::of(node, self.all.iter().filter_map(link)));
        self.holders.get_or_insert_with(look)
    }

    /// A descriptor whose object lives elsewhere already goes along as it is.
    fn pass_on(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
        remote: RemoteFd,
    ) -> Result<DescriptorKind, Unmovable> {
        let RemoteFd { object, what, is_open_here, drains } = remote;
        let connection = self.objects.as_ref().and_then(|objects| objects.connection_to(object));
        if let Some(connection) = connection {
            return Ok(DescriptorKind::OwnConnection { connection });
        }
        if let Some(objects) = &self.objects
            && let Some(kind) = objects.describe_joined(fd, object)?
        {
            return Ok(kind);
        }
        self.offer.pass_on(object);
        let flags = fcntl_getfl(fd)?.bits();
        let ready = self.offer.node.mirrors.ready(object, fd);
        let ObjectId { home, serial: object } = object;
        let nameless = DescriptorKind::Remote { flags, home, object, what, drains, ready };
        if !is_open_here {
            // Its placeholder may be the file, for the sake of locks.
            if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile {
                self.take_locks(number, stat, &self.locks_by(number)?)?;
            }
            return Ok(nameless);
        }
        let inode = stat.st_ino;
        let name = match self.name_of(fd, stat) {
            // Another node may have removed it, which is no reason to stay.
            Err(Unmovable::Renamed) => None,
            name => name?,
        };
        let kind = match name.filter(|_| self.offer.node.arena.meant(inode).is_found(stat)) {
            Some(path) => {
                let listed = listed(fd, what)?;
                DescriptorKind::SharedFile { path, inode, flags, home, object, listed }
            }
            None => nameless,
        };
        // Those are kept where the process is.
        self.take_locks(number, stat, &self.locks_by(number)?)?;
        Ok(kind)
    }

    fn describe(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<DescriptorKind, Unmovable> {
        let unmovable = |what| Unmovable::Descriptor { fd: number, what };
        if let Some(kind) = self.describe_leased(number, fd, stat)? {
            return Ok(kind);
        }
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::CharacterDevice => {
                self.describe_device(fd, stat)?.ok_or_else(|| unmovable("a device of this node"))
            }
            FileType::Fifo | FileType::Socket if is_handle(fd) => {
                self.describe_file(fd, stat, true)
            }
            FileType::Fifo | FileType::Socket if self.offer.node.heralds.own(fd) => {
                Err(unmovable("one that signals others (F_SETOWN)"))
            }
            FileType::Fifo if !is_anonymous(fd) => self.leave_for_calls(fd, stat, RemoteKind::Pipe),
            FileType::Fifo => self.describe_pipe(fd, stat, self.known_as(stat)),
            FileType::Socket if self.is_pidfd(stat) => {
                self.leave_for_calls(fd, stat, RemoteKind::Socket)
            }
            FileType::Socket => self.describe_socket(number, fd, stat),
            // That of a process, for one. It would stay here, where the program could look nothing up in it.
            FileType::Directory
                if matches!(self.reason, Reason::Exec { must: false })
                    && !self.offer.node.arena.meant(stat.st_ino).is_found(stat) =>
            {
                Err(unmovable("a file of this node alone"))
            }
            FileType::RegularFile | FileType::Directory => {
                if self.offer.node.has_alone(fd, stat.st_dev)? {
                    return Err(unmovable("a file of this node alone"));
                }
                let is_locked = self.is_locked(number)?;
                if is_locked && self.has_locked(number)? {
                    return Err(unmovable(LOCKED));
                }
                if self.is_watched_output(fd)? {
                    return self.leave_for_calls(fd, stat, RemoteKind::File);
                }
                // A lock of the description is not had by one that is opened again.
                let is_private = self.is_private(number) && !is_locked;
                self.describe_file(fd, stat, is_private)
            }
            FileType::BlockDevice => Err(unmovable("a block device")),
            FileType::Symlink => Err(unmovable("a symbolic link")),
            FileType::Unknown => Err(unmovable("a kernel object of this node")),
        }
    }

    /// Whether it stands for a process: its home knows for which.
    fn is_pidfd(&self, stat: &Stat) -> bool {
        self.offer.node.look(|state| state.pidfds.find(stat).is_some())
    }

    /// A device that every node has, or a terminal.
    pub(super) fn describe_device(
        &mut self,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<Option<DescriptorKind>, Unmovable> {
        if let Some(path) = common_device(stat) {
            let flags = fcntl_getfl(fd)?.bits();
            return Ok(Some(DescriptorKind::Device { path: path.to_vec(), flags }));
        }
        let (PTS_MAJOR, pts) = (major(stat.st_rdev), minor(stat.st_rdev)) else { return Ok(None) };
        self.leave_for_calls(fd, stat, RemoteKind::Terminal { pts }).map(Some)
    }

    pub(crate) fn describe_pipe(
        &mut self,
        fd: &OwnedFd,
        stat: &Stat,
        known: Option<KnownAs>,
    ) -> Result<DescriptorKind, Unmovable> {
        let (flags, home) = (fcntl_getfl(fd)?.bits(), self.offer.node.id);
        if self.has_both_ends(fd) || flags & OFlags::DIRECT.bits() != 0 || is_broken(fd) {
            // What it has written it can read at once; a relay would join packets, and take what nobody reads.
            return self.leave_for_calls(fd, stat, RemoteKind::Pipe);
        }
        if is_locked(fd, &self.offer.node.runtime) {
            // To open it would wait, where an exec or a move on one machine does not.
            return self.leave_for_calls(fd, stat, RemoteKind::Pipe);
        }
        let mode = stat.st_mode;
        // Read when the end is kept: see `relays/capacity.rs`.
        let size = || fcntl_getpipe_size(fd).map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        match access(fd.as_fd()) {
            OFlags::WRONLY => {
                let own = objects::reopen(fd.as_fd(), OFlags::WRONLY)?;
                let (object, drains) = self.leave_for_relay(own, stat)?;
                let capacity = size()?;
                Ok(DescriptorKind::PipeWrite { flags, capacity, mode, known, home, object, drains })
            }
            OFlags::RDONLY if self.is_only_reader(fd, stat) => {
                let own = objects::reopen(fd.as_fd(), OFlags::RDONLY)?;
                let (object, _) = self.leave_for_relay(own, stat)?;
                Ok(DescriptorKind::PipeRead { flags, capacity: size()?, mode, known, home, object })
            }
            _ => self.leave_for_calls(fd, stat, RemoteKind::Pipe),
        }
    }

    /// Whether the new program has the other end of a pipe, too.
    fn has_both_ends(&self, fd: &OwnedFd) -> bool {
        let Ok(pipe) = path_of(fd.as_fd()) else { return false };
        let end = access(fd.as_fd()).bits();
        let is_other = |one: &&Descriptor| {
            one.flags & OFlags::CLOEXEC.bits() == 0 && one.flags & OFlags::RWMODE.bits() != end
        };
        let link = |number| host::link(self.host_pid, &format!("fd/{number}")).ok();
        self.all.iter().filter(is_other).any(|one| link(one.number).as_ref() == Some(&pipe))
    }

    fn describe_socket(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<DescriptorKind, Unmovable> {
        let unmovable = |what| Unmovable::Descriptor { fd: number, what };
        if socket_type(fd)? != SocketType::STREAM {
            return Err(unmovable("a datagram socket"));
        }
        if socket_acceptconn(fd).unwrap_or(false) {
            return Err(unmovable("a listening socket"));
        }
        if getpeername(fd).is_err() {
            return Err(unmovable("a socket that is not connected"));
        }
        // Names bring credentials with them, and a relay brings none; it reads what somebody else may want.
        // Newer kernels refuse the question for sockets that cannot tell their senders, as those of TCP.
        let is_special = socket_passcred(fd).unwrap_or(false) || socket_oobinline(fd)?;
        let has_limit =
            [Timeout::Recv, Timeout::Send].iter().any(|it| socket_timeout(fd, *it) != Ok(None));
        // A relay would take what is to be refused.
        let is_unfit = is_special || has_limit || is_write_shut(fd);
        if is_unfit || has_unix_name(fd) || !self.is_only_reader(fd, stat) {
            return self.leave_for_calls(fd, stat, RemoteKind::Socket);
        }
        let is_pair = socket_domain(fd)? == AddressFamily::UNIX
            && !self.remote.is_unpaired_connection((stat.st_dev, stat.st_ino));
        let (flags, home) = (fcntl_getfl(fd)?.bits(), self.offer.node.id);
        let own = rustix::io::fcntl_dupfd_cloexec(fd, 0)?;
        let (object, drains) = self.leave_for_relay(own, stat)?;
        Ok(DescriptorKind::Stream { flags, home, object, drains, is_pair })
    }

    /// Whether a file is open only to be written, and is not to be opened again elsewhere: to close it here would tell those who
    /// watch it that it is complete (inotify(7), `IN_CLOSE_WRITE`). An image has it by its name all the same.
    pub(super) fn is_watched_output(&self, fd: &OwnedFd) -> Result<bool, Errno> {
        Ok(self.offer.to != self.offer.node.id
            && fcntl_getfl(fd)? & OFlags::RWMODE == OFlags::WRONLY
            && rustix::fs::fgetxattr(fd, tree::WATCHED, &mut [0; 0]).is_ok())
    }

    /// A file or directory of the tree; one without a name stays here.
    pub(super) fn describe_file(
        &mut self,
        fd: &OwnedFd,
        stat: &Stat,
        is_private: bool,
    ) -> Result<DescriptorKind, Unmovable> {
        let flags = fcntl_getfl(fd)?;
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        let what = if is_directory { RemoteKind::Directory } else { RemoteKind::File };
        if stat.st_nlink == 0 {
            return self.leave_for_calls(fd, stat, what);
        }
        let inode = stat.st_ino;
        let (path, node) = (self.name_of(fd, stat)?, &self.offer.node);
        let is_its_own = flags.contains(OFlags::PATH) || is_private;
        // Such a folder is no file of the tree, and nobody can rename it. Who sends a message may have mounts of his own, though.
        let goes_by_name = is_its_own
            && !self.is_message()
            && path.clone().is_some_and(|path| is_process_folder(&node.below_root(path)));
        // All else goes with its number, which has to be the tree's: see `name_in_tree`.
        let may_go = goes_by_name || node.arena.meant(inode).is_found(stat);
        let Some(path) = path.filter(|_| may_go) else {
            return self.leave_for_calls(fd, stat, what);
        };
        if is_its_own {
            let offset = match flags.contains(OFlags::PATH) {
                true => 0,
                false => rustix::fs::seek(fd, SeekFrom::Current(0))?,
            };
            let (flags, inode) = (flags.bits(), (!goes_by_name).then_some(inode));
            return Ok(DescriptorKind::File { path, flags, offset, inode });
        }
        let copy = rustix::io::fcntl_dupfd_cloexec(fd, 0)?;
        let object = self.offer.keep(Object::new(copy, Purpose::Calls(what), Vec::new()))?;
        let (home, listed) = (self.offer.node.id, listed(fd, what)?);
        Ok(DescriptorKind::SharedFile { path, inode, flags: flags.bits(), home, object, listed })
    }

    /// The name of a file that has one; none if that is not found, and it can stay here.
    fn name_of(&self, fd: &OwnedFd, stat: &Stat) -> Result<Option<Vec<u8>>, Unmovable> {
        let (node, shown) = (&self.offer.node, path_of(fd.as_fd())?);
        let name = name_of(node, self.host_pid, &shown, (stat.st_dev, stat.st_ino));
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        let is_trees = shared_inode(&node.below_root(shown), stat.st_ino).is_some();
        if name.is_some() || !is_directory || !is_trees {
            return Ok(name);
        }
        learn_names(std::process::id(), &format!("fd/{}", fd.as_raw_fd()));
        match name_of(node, self.host_pid, &path_of(fd.as_fd())?, (stat.st_dev, stat.st_ino)) {
            // Nothing can be looked up in a directory that stays.
            None if !self.is_message() => Err(Unmovable::Renamed),
            name => Ok(name),
        }
    }

    fn is_private(&self, number: i32) -> bool {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let word = self.private.get(number / 64).copied().unwrap_or(0);
        word >> (number % 64) & 1 == 1
    }

    /// Keeps the description here; calls on it come from the other node.
    pub(crate) fn leave_for_calls(
        &mut self,
        fd: &OwnedFd,
        stat: &Stat,
        what: RemoteKind,
    ) -> Result<DescriptorKind, Unmovable> {
        let is_proc =
            what == RemoteKind::File && self.offer.node.file_system_of(fd, stat.st_dev) == Ok(PROC);
        let what = if is_proc { RemoteKind::Proc } else { what };
        let flags = fcntl_getfl(fd)?.bits();
        let original = rustix::io::fcntl_dupfd_cloexec(fd, 0)?;
        let relays = self.remote.relays_of(stat);
        let drains = !relays.is_empty();
        let ready = ready_now(&original);
        let object = self.offer.keep(Object::new(original, Purpose::Calls(what), relays))?;
        let home = self.offer.node.id;
        Ok(DescriptorKind::Remote { flags, home, object, what, drains, ready })
    }

    fn leave_for_relay(
        &mut self,
        original: OwnedFd,
        stat: &Stat,
    ) -> Result<(u64, bool), Unmovable> {
        let relays = self.remote.relays_of(stat);
        let drains = !relays.is_empty();
        let object = Object::new(original, Purpose::Relay, relays);
        Ok((self.offer.keep(object)?, drains))
    }
}

/// Whether either end of a connected socket has a name of unix(7).
pub(crate) fn has_unix_name(fd: &OwnedFd) -> bool {
    let ends = [getsockname(fd).ok(), getpeername(fd).ok().flatten()];
    ends.into_iter().flatten().any(|name| is_unix_name(&name))
}

/// Whether an address is more than a family: the name of a socket of unix(7).
pub(super) fn is_unix_name(name: &SocketAddrAny) -> bool {
    const FAMILY_BYTES: u32 = 2;
    name.address_family() == AddressFamily::UNIX && name.addr_len() > FAMILY_BYTES
}

pub(crate) fn access(fd: BorrowedFd<'_>) -> OFlags {
    fcntl_getfl(fd).map_or(OFlags::RDWR, |flags| flags & OFlags::RWMODE)
}

/// Whether a descriptor only stands for a file (`O_PATH`).
pub(super) fn is_handle(fd: &OwnedFd) -> bool {
    fcntl_getfl(fd).is_ok_and(|flags| flags.contains(OFlags::PATH))
}

/// Whether a pipe has no name. Who opens a FIFO that has one may come and go: no relay knows whether its
/// end is one for good.
pub(crate) fn is_anonymous(fd: &OwnedFd) -> bool {
    path_of(fd.as_fd()).is_ok_and(|path| path.starts_with(b"pipe:["))
}

/// The offset of a directory, which goes with its process.
fn listed(fd: &OwnedFd, what: RemoteKind) -> Result<Option<u64>, Errno> {
    (what == RemoteKind::Directory).then(|| rustix::fs::seek(fd, SeekFrom::Current(0))).transpose()
}

/// Why a directory stays that [has an owner](has_owner).
pub(crate) const OWNED: &str = "a directory that is watched (F_NOTIFY) or has an owner (F_SETOWN)";

/// The owner is all that the kernel shows of a watch.
pub(crate) fn has_owner(directory: &OwnedFd) -> bool {
    matches!(notices::owner(directory.as_fd()), Ok(Some(_)))
}

/// Why a file with a lock stays: the kernel of the node has it.
pub(crate) const LOCKED: &str = "a file that it has locked, which only this node's kernel knows";

pub(crate) fn path_of(fd: BorrowedFd<'_>) -> Result<Vec<u8>, Errno> {
    let link = format!("/proc/self/fd/{}", fd.as_raw_fd());
    Ok(rustix::fs::readlink(link, Vec::new())?.into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::{SocketAddrUnix, SocketFlags, bind, socketpair};

    #[test]
    fn a_pair_has_no_name_until_it_is_bound() {
        let (kind, flags) = (SocketType::STREAM, SocketFlags::CLOEXEC);
        let (a, b) = socketpair(AddressFamily::UNIX, kind, flags, None).unwrap();
        assert!(!has_unix_name(&a) && !has_unix_name(&b));
        let name = format!("dunix-capture-{}", std::process::id());
        bind(&a, &SocketAddrUnix::new_abstract_name(name.as_bytes()).unwrap()).unwrap();
        assert!(has_unix_name(&a) && has_unix_name(&b));
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!has_unix_name(&tcp.into()));
    }
}
