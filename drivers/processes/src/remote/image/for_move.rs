//! How a move describes descriptors: files of the tree open again, counters and timers begin anew
//! with their state, and everything else stays here for calls: what is in a pipe or socket stays where it is. Those that follow their
//! processes have been looked for before ([`Objects`](crate::moving::Objects)).

use super::capture::{Capture, LOCKED, Unmovable, is_handle, path_of};
use super::fdinfo::{self, PartLock};
use super::file_systems::{PROC, QUEUES};
use super::fixups::ARMED;
use super::offer::name_in_tree;
use super::timerfd;
use crate::host;
use crate::moving::{OWN_THREADS, bookmark, thread_file};
use crate::node::Node;
use crate::remote::MEMORY_FOLDER;
use dunix_linux::{Errno, kcmp, notices};
use dunix_wire::processes::DescriptorImage;
use dunix_wire::processes::image::{DescriptorKind, EpollDuplicate, RemoteKind};
use dunix_wire::processes::resident::{BOOKMARKS_MAX, FileImage, HeldLock, LOCKS_MAX, LockedFile};
use rustix::fs::{FileType, OFlags, SeekFrom, Stat, fcntl_getfl, fstat, major, minor};
use rustix::net::{ipproto, sockopt};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};

/// Most descriptors that are looked at for all members of an epoll set that have lost their numbers; then its process stays.
const LOOKS_MAX: usize = 16_384;

pub(crate) const MESSAGE_QUEUE: &str = "a POSIX message queue";
const TOO_MANY_LOCKS: &str = "a file with more locks than a move takes along";

/// Kernel objects that are about this node or about memory, and so cannot be left behind.
const BOUND: [(&[u8], &str); 6] = [
    (b"anon_inode:[io_uring]", "an io_uring, which shares memory with the kernel"),
    (b"anon_inode:[userfaultfd]", "a userfaultfd of its memory"),
    (b"anon_inode:[perf_event]", "a performance counter of this node"),
    (b"anon_inode:[fanotify]", "a fanotify group, whose marks and events are this node's"),
    (b"anon_inode:seccomp notify", "a seccomp listener"),
    (b"anon_inode:bpf", "a BPF object of this node"),
];

/// What a descriptor with this link is, if that is such an object.
pub(crate) fn bound_object(link: &[u8]) -> Option<&'static str> {
    BOUND.iter().find(|(bound, _)| link.starts_with(bound)).map(|(_, what)| *what)
}

/// What a descriptor with this link is, if it watches `/dev/shm` itself: names that its process made at another node would be that one's.
pub(crate) fn bound_watch(host_pid: u32, number: i32, link: &[u8]) -> Option<&'static str> {
    if link != b"anon_inode:inotify" {
        return None;
    }
    let (info, folder) = (
        fdinfo::of(host_pid, number).ok()?,
        rustix::fs::stat(format!("/proc/{host_pid}/root/dev/shm")).ok()?,
    );
    fdinfo::is_watching(&info, &folder)
        .then_some("an inotify instance that watches this node's /dev/shm")
}

/// Whether a host process holds a lock (fcntl(2), `F_SETLK`) by a descriptor.
pub(crate) fn has_locked(host_pid: u32, number: i32) -> Result<bool, Errno> {
    Ok(fdinfo::has_lock(&fdinfo::of(host_pid, number)?, "POSIX"))
}

impl Capture {
    /// Describes a descriptor that has no twin and whose object is on this node.
    pub(super) fn describe_for_move(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<DescriptorKind, Unmovable> {
        let unmovable = |what| Unmovable::Descriptor { fd: number, what };
        if let Some(objects) = &self.objects
            && let Some(kind) = objects.describe(number, fd, stat)?
        {
            let info = fdinfo::of(self.host_pid, number)?;
            let locks = fdinfo::description_locks(&info, number).ok_or(Errno::PROTO)?;
            // All who have such memory move with it, so nobody gets a lock in between.
            let can_go = locks.is_empty() || matches!(kind, DescriptorKind::Memory { .. });
            if !can_go || fdinfo::has_lock(&info, "LEASE") {
                return Err(unmovable(LOCKED));
            }
            self.offer.memory_locks.extend(locks);
            if self.offer.memory_locks.len() > LOCKS_MAX {
                return Err(unmovable(TOO_MANY_LOCKS));
            }
            self.take_locks(number, stat, &info)?;
            return Ok(kind);
        }
        if let Some(kind) = self.describe_leased(number, fd, stat)? {
            return Ok(kind);
        }
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::CharacterDevice => match self.describe_device(fd, stat)? {
                Some(kind) => Ok(kind),
                // A terminal's master.
                None if (major(stat.st_rdev), minor(stat.st_rdev)) == (5, 2) => {
                    self.leave_for_calls(fd, stat, RemoteKind::Queue)
                }
                None => Err(unmovable("a device of this node")),
            },
            // The kernel gives no process a handle: what stayed here could not come back.
            FileType::Fifo | FileType::Socket if is_handle(fd) => {
                self.describe_file(fd, stat, true)
            }
            FileType::Fifo => match self.describe_stage(number, fd, stat)? {
                Some(kind) => Ok(kind),
                None => self.leave_for_calls(fd, stat, RemoteKind::Pipe),
            },
            // The ports of others are the fabric's: a socket here and one that is made at the next node reach each other.
            FileType::Socket if sockopt::socket_protocol(fd)? == Some(ipproto::UDPLITE) => {
                Err(unmovable("a UDP-Lite socket, whose port is this node's alone"))
            }
            FileType::Socket => self.leave_for_calls(fd, stat, RemoteKind::Socket),
            FileType::RegularFile | FileType::Directory
                if self.offer.node.has_alone(fd, stat.st_dev)? =>
            {
                self.describe_own_file(number, fd, stat)
            }
            FileType::Directory if self.has_locked(number)? => Err(unmovable(LOCKED)),
            FileType::RegularFile => {
                // Asked first: who shares it may lock it and end at any time, as flock(1) does.
                let is_alone = self.is_alone_with(number, fd);
                let info = self.locks_by(number)?;
                if !fdinfo::has_lock(&info, "POSIX") && self.is_watched_output(fd)? {
                    return self.leave_for_calls(fd, stat, RemoteKind::File);
                }
                // A lock of the description stays with it at its home.
                let is_locked =
                    ["FLOCK", "OFDLCK"].iter().any(|sort| fdinfo::has_lock(&info, sort));
                // So does the signal that it has for a lease to come.
                let has_signal = notices::signal(fd.as_fd()).is_ok_and(|signal| signal.is_some());
                let is_private = is_alone && !is_locked && !has_signal;
                let kind = self.describe_file(fd, stat, is_private)?;
                self.take_locks(number, stat, &info)?;
                Ok(kind)
            }
            FileType::Directory => {
                let is_private =
                    !self.shares_folder(number, fd, stat)? && !self.is_locked(number)?;
                self.describe_file(fd, stat, is_private)
            }
            // Who mounts a file system chooses the paths and numbers that it shows.
            FileType::Symlink if !self.offer.node.arena.meant(stat.st_ino).is_found(stat) => {
                Err(unmovable("a symbolic link that is not the tree's"))
            }
            FileType::Symlink => {
                let (path, flags) = (path_of(fd.as_fd())?, fcntl_getfl(fd)? | OFlags::NOFOLLOW);
                let inode = Some(stat.st_ino);
                Ok(DescriptorKind::File { path, flags: flags.bits(), offset: 0, inode })
            }
            FileType::BlockDevice => Err(unmovable("a block device")),
            FileType::Unknown => self.describe_kernel_object(number, fd, stat),
        }
    }

    /// Whether a directory of the tree is to remain one description with others', which any of them may lock yet. As at an exec that is
    /// so for what programs inherit. What is being listed has `O_CLOEXEC`: a child that came home with it would set its parent's offset back.
    fn shares_folder(&mut self, number: i32, fd: &OwnedFd, stat: &Stat) -> Result<bool, Errno> {
        let unshared = (OFlags::CLOEXEC | OFlags::PATH).bits();
        Ok(self.is_move()
            && self.offer.to != self.offer.node.id
            && self.offer.node.arena.meant(stat.st_ino).is_found(stat)
            && fdinfo::flags(&fdinfo::of(self.host_pid, number)?) & unshared == 0
            && !self.is_alone_with(number, fd))
    }

    /// Describes a file or directory that is this node's alone.
    fn describe_own_file(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<DescriptorKind, Unmovable> {
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        if self.has_locked(number)? {
            return Err(Unmovable::Descriptor { fd: number, what: LOCKED });
        }
        let file_system = self.offer.node.file_system_of(fd, stat.st_dev)?;
        if file_system == QUEUES && !is_directory {
            return Err(Unmovable::Descriptor { fd: number, what: MESSAGE_QUEUE });
        }
        if file_system == PROC
            && let Some(path) = own_proc(fd, stat, self.host_pid)?
            && !is_memory_gone(fd, &path)
            && self.follows(number, fd, &path)
        {
            if self.locks_by(number)?.contains("lock:") {
                return Err(Unmovable::Descriptor { fd: number, what: LOCKED });
            }
            // `mem` and its kin show the program that ran when they were opened. Opened again, they would show this one.
            if !is_directory && may_show_memory(&path) && self.got_privileges() {
                let what = "a file of /proc about it that may be older than its privileges";
                return Err(Unmovable::Descriptor { fd: number, what });
            }
            let offset = rustix::fs::seek(fd, SeekFrom::Current(0))?;
            if self.offer.bookmarks.len() < BOOKMARKS_MAX {
                self.offer.bookmarks.extend(bookmark(number, (fd, offset), &path));
            }
            let flags = fcntl_getfl(fd)?.bits();
            return Ok(DescriptorKind::File { path, flags, offset, inode: None });
        }
        if file_system == PROC
            && self.is_move()
            && let Some(kind) = self.describe_thread_file(number, fd, stat)?
        {
            return Ok(kind);
        }
        if is_directory && self.is_move() {
            let path = path_of(fd.as_fd())?;
            let inside = self.offer.node.below_root(path.clone());
            if inside.starts_with(MEMORY_FOLDER) {
                return Err(Unmovable::Descriptor { fd: number, what: "a folder of /dev/shm" });
            }
            if is_at_every_node(&inside) && !self.is_locked(number)? {
                let offset = rustix::fs::seek(fd, SeekFrom::Current(0)).unwrap_or(0);
                let flags = fcntl_getfl(fd)?.bits();
                return Ok(DescriptorKind::File { path, flags, offset, inode: None });
            }
        }
        let what = if is_directory { RemoteKind::Directory } else { RemoteKind::File };
        self.leave_for_calls(fd, stat, what)
    }

    /// Describes a file of proc(5) about a thread of the process, by the fabric's number. None if it is no such, or the thread has ended: its home says so.
    fn describe_thread_file(
        &self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<Option<DescriptorKind>, Unmovable> {
        let (shown, folder) = (path_of(fd.as_fd())?, format!("/proc/{}/task", self.host_pid));
        let Some((host_tid, rest)) = thread_file(&shown, &folder) else { return Ok(None) };
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        let tid = self.offer.node.look(|state| state.table.from_host(host_tid));
        if tid.is_none() && !is_directory {
            return Ok(None);
        }
        let shows_memory = !is_directory && may_show_memory(&[b"/proc/self", rest].concat());
        let stays = !is_found_again(&shown, rest, stat)
            || rest == b"/mem"
            || self.is_locked(number)?
            || shows_memory && self.got_privileges();
        let what = "a file of /proc about one of its threads";
        let tid = tid.filter(|_| !stays).ok_or(Unmovable::Descriptor { fd: number, what })?;
        let path = [format!("{OWN_THREADS}/{}", tid.get()).as_bytes(), rest].concat();
        let offset = rustix::fs::seek(fd, SeekFrom::Current(0)).unwrap_or(0);
        Ok(Some(DescriptorKind::File { path, flags: fcntl_getfl(fd)?.bits(), offset, inode: None }))
    }

    /// Whether a file of `/proc/self` is opened again. At a move also if it is shared, or may be: what stayed would tell of a process that
    /// this host has no more.
    fn follows(&mut self, number: i32, fd: &OwnedFd, path: &[u8]) -> bool {
        self.is_move() && !outlives_process(path)
            || self.is_alone_with(number, fd)
            || self.is_move() && !self.holders().is_certain
    }

    fn got_privileges(&self) -> bool {
        self.offer.node.look(|state| {
            let local = state.table.from_host(self.host_pid).and_then(|pid| state.locals.get(&pid));
            local.is_none_or(|local| local.got_privileges)
        })
    }

    /// What the process has locked of a file by a descriptor (`F_SETLK`) goes with it; `info`: see [`Capture::locks_by`].
    pub(super) fn take_locks(
        &mut self,
        number: i32,
        stat: &Stat,
        info: &str,
    ) -> Result<(), Unmovable> {
        let locks = fdinfo::part_locks(info).ok_or(Errno::PROTO)?;
        if locks.is_empty() {
            return Ok(());
        }
        if !self.is_move() {
            return Err(Unmovable::Descriptor { fd: number, what: LOCKED });
        }
        if self.offer.locks.len() + locks.len() > LOCKS_MAX {
            return Err(Unmovable::Descriptor { fd: number, what: TOO_MANY_LOCKS });
        }
        self.locked.push((stat.st_dev, stat.st_ino));
        let held = |PartLock { is_exclusive, first, last }| {
            (HeldLock { fd: number, is_exclusive, first, last }, stat.st_ino)
        };
        self.offer.locks.extend(locks.into_iter().map(held));
        Ok(())
    }

    /// Describes a file with such locks that the next node is to open by its number.
    pub(super) fn locked_file(
        &self,
        image: &DescriptorImage,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<LockedFile, Unmovable> {
        let flags = fcntl_getfl(fd)?;
        // `O_ASYNC` is set by a lease, which that open would break.
        let can_be_opened =
            matches!(image.kind, DescriptorKind::Remote { what: RemoteKind::File, .. })
                && !flags.intersects(OFlags::PATH | OFlags::ASYNC)
                && self.offer.node.arena.device_of(stat.st_ino) == Some(stat.st_dev);
        if !can_be_opened || self.offer.locked_files.len() >= LOCKS_MAX {
            return Err(Unmovable::Descriptor { fd: image.fd, what: LOCKED });
        }
        Ok(LockedFile { fd: image.fd, inode: stat.st_ino, access: (flags & OFlags::RWMODE).bits() })
    }

    /// Whether there is a lock of the description (flock(2), `F_OFD_SETLK`), or one of the process by this descriptor.
    pub(super) fn is_locked(&self, number: i32) -> Result<bool, Errno> {
        let info = fdinfo::of(self.host_pid, number)?;
        Ok(info.lines().any(|line| line.starts_with("lock:")))
    }

    /// Whether the process itself holds a lock of the file (fcntl(2)), which goes with it, over an exec too.
    pub(crate) fn has_locked(&self, number: i32) -> Result<bool, Errno> {
        Ok(!self.is_message() && has_locked(self.host_pid, number)?)
    }

    /// What is told of a descriptor and of the locks by it. Nothing, if it goes in a message: its process keeps them.
    pub(super) fn locks_by(&self, number: i32) -> Result<String, Errno> {
        if self.is_message() { Ok(String::new()) } else { fdinfo::of(self.host_pid, number) }
    }

    /// What has no file type: eventfd(2), timerfd_create(2), signalfd(2), epoll(7), ...
    fn describe_kernel_object(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<DescriptorKind, Unmovable> {
        let unmovable = |what| Unmovable::Descriptor { fd: number, what };
        let name = path_of(fd.as_fd())?;
        let watch = || bound_watch(self.host_pid, number, &name).filter(|_| self.is_move());
        if let Some(what) = bound_object(&name).or_else(watch) {
            return Err(unmovable(what));
        }
        // Asked first: who shares it may change it and end at any time.
        let is_alone = self.is_alone_with(number, fd);
        let (flags, info) = (fcntl_getfl(fd)?.bits(), fdinfo::of(self.host_pid, number)?);
        match name.as_slice() {
            // It has no state but its mask: what is read is the reader's own.
            b"anon_inode:[signalfd]" => {
                let mask = fdinfo::hexadecimal(&info, "sigmask:").ok_or(Errno::PROTO)?;
                Ok(DescriptorKind::Signals { flags, mask })
            }
            b"anon_inode:[eventpoll]" if is_alone => {
                self.describe_epoll(number, stat, flags, &info)
            }
            b"anon_inode:[eventpoll]" => self.describe_shared_set(number, fd, flags, &info),
            b"anon_inode:[eventfd]" if is_alone => event(flags, &info)
                .map_or_else(|| self.leave_for_calls(fd, stat, RemoteKind::Queue), Ok),
            b"anon_inode:[timerfd]" if is_alone => {
                match timerfd::look(self.host_pid, number, fd)? {
                    Some(timer) => Ok(DescriptorKind::Timer { flags, timer }),
                    None => self.leave_for_calls(fd, stat, RemoteKind::Queue),
                }
            }
            _ => self.leave_for_calls(fd, stat, RemoteKind::Queue),
        }
    }

    fn describe_epoll(
        &self,
        number: i32,
        stat: &Stat,
        flags: u32,
        info: &str,
    ) -> Result<DescriptorKind, Unmovable> {
        let unmovable = |what| Unmovable::Descriptor { fd: number, what };
        let found = fdinfo::epoll_members(info).ok_or(Errno::PROTO)?;
        let mut counts = BTreeMap::<i32, u32>::new();
        for (member, _) in &found {
            *counts.entry(member.fd).or_default() += 1;
        }
        let (mut members, mut seen) = (Vec::new(), BTreeMap::<i32, u32>::new());
        let mut looks = LOOKS_MAX;
        for (mut member, inode) in found {
            let before = *seen.entry(member.fd).and_modify(|count| *count += 1).or_default();
            // Counters, timers and sets all have one inode. Few others are asked for, which takes a walk through the set each time.
            let is_plain = inode != stat.st_ino && counts[&member.fd] == 1;
            let is_same = self.has_inode(member.fd, inode)
                && (is_plain || kcmp::is_watched_by(self.host_pid, number, member.fd, before)?);
            // A set goes on to watch what was closed under its number while a duplicate is open.
            if !is_same {
                member.duplicate =
                    self.duplicate_of(number, (member.fd, before), inode, &mut looks)?;
                // A spent one needs its number once more, when a close would end locks.
                if member.duplicate.is_none() || member.events & ARMED == 0 {
                    return Err(unmovable("an epoll set that watches what has lost its number"));
                }
            }
            members.push(member);
        }
        Ok(DescriptorKind::Epoll { flags, members, description: None })
    }

    /// Looks for a descriptor of a [member](kcmp::is_watched_as) of a set, as long as `looks` are left.
    fn duplicate_of(
        &self,
        set: i32,
        member: (i32, u32),
        inode: u64,
        looks: &mut usize,
    ) -> Result<Option<EpollDuplicate>, Errno> {
        let is_free = |fd: &i32| self.all.binary_search_by_key(fd, |it| it.number).is_err();
        for fd in self.all.iter().take(*looks).map(|it| it.number) {
            *looks -= 1;
            if self.has_inode(fd, inode) && kcmp::is_watched_as(self.host_pid, set, fd, member)? {
                let spare = if is_free(&member.0) { None } else { (0..i32::MAX).find(is_free) };
                return Ok(Some(EpollDuplicate { fd, spare }));
            }
        }
        Ok(None)
    }

    fn has_inode(&self, number: i32, inode: u64) -> bool {
        let info = fdinfo::of(self.host_pid, number).unwrap_or_default();
        fdinfo::number(&info, "ino:") == Some(inode)
    }
}

/// Whether the process's next kernel opens the file for it, also if calls go to a description elsewhere: its locks can be there.
pub(super) fn is_opened(kind: &DescriptorKind) -> bool {
    matches!(
        kind,
        DescriptorKind::File { .. }
            | DescriptorKind::SharedFile { .. }
            | DescriptorKind::Memory { .. }
    )
}

/// Takes and describes a file of the tree that is to be opened again for all who share its offset, by one of their descriptors; none if
/// it stays at its home: there its locks are, and other nodes' holders.
pub(crate) fn shared_file(
    node: &Node,
    (host_pid, number): (u32, i32),
) -> Result<Option<(OwnedFd, FileImage)>, Errno> {
    let fd = host::take_fd(host_pid, number)?;
    let (stat, flags) = (fstat(&fd)?, fcntl_getfl(&fd)?);
    let is_plain = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
        && stat.st_nlink > 0
        && !flags.intersects(OFlags::PATH | OFlags::ASYNC);
    if !is_plain || node.has_alone(&fd, stat.st_dev)? || node.homes.has_description(fd.as_fd()) {
        return Ok(None);
    }
    let name = |shown: Vec<u8>| name_in_tree(node, host_pid, &shown, &stat);
    let image = file_image(node, &fd, stat.st_ino, (host_pid, number), name)?;
    Ok(image.map(|image| (fd, image)))
}

/// Describes a file that a host process has by a number; none if it is locked by that, or the path that it shows leads to no `name`.
pub(crate) fn file_image(
    node: &Node,
    fd: &OwnedFd,
    inode: u64,
    (host_pid, number): (u32, i32),
    name: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>,
) -> Result<Option<FileImage>, Errno> {
    if fdinfo::of(host_pid, number)?.lines().any(|line| line.starts_with("lock:")) {
        return Ok(None);
    }
    let Some(path) = name(path_of(fd.as_fd())?) else { return Ok(None) };
    let (flags, offset) = (fcntl_getfl(fd)?.bits(), rustix::fs::seek(fd, SeekFrom::Current(0))?);
    Ok(Some(FileImage { path: node.below_root(path), inode, flags, offset }))
}

/// What a file of proc(5) tells of the process itself, under the name by which it finds that at every node: `/proc/self/...`.
/// Threads have other numbers there.
fn own_proc(fd: &OwnedFd, stat: &Stat, host_pid: u32) -> Result<Option<Vec<u8>>, Errno> {
    let path = path_of(fd.as_fd())?;
    let rest = path.strip_prefix(format!("/proc/{host_pid}").as_bytes());
    let rest = rest.filter(|rest| is_found_again(&path, rest, stat));
    Ok(rest.map(|rest| [b"/proc/self", rest].concat()))
}

/// Whether the path of a file of proc(5) leads to it; `rest`: what follows the folder of its process or thread.
fn is_found_again(path: &[u8], rest: &[u8], stat: &Stat) -> bool {
    // No path of a file of proc(5) goes on behind a link, unless a guest has mounted it there.
    let others: [&[u8]; 6] = [b"/task/", b"/root", b"/cwd", b"/exe", b"/fd/", b"/map_files/"];
    let is_ours =
        rest.is_empty() || rest[0] == b'/' && !others.iter().any(|it| rest.starts_with(it));
    // The path may be that of an earlier process with its number, or of somebody's own mounts.
    let is_it = |found: Stat| (found.st_dev, found.st_ino) == (stat.st_dev, stat.st_ino);
    is_ours && rustix::fs::lstat(path).is_ok_and(is_it)
}

/// Whether a file of `/proc/self` tells of a namespace, and so can be read when its process has left.
fn outlives_process(path: &[u8]) -> bool {
    path.starts_with(b"/proc/self/mount") || path.starts_with(b"/proc/self/net/")
}

/// Whether a file of `/proc/self` is `mem`, of a program that runs no more: that has an end where any other has nothing mapped.
fn is_memory_gone(fd: &OwnedFd, path: &[u8]) -> bool {
    const NOWHERE: u64 = 1 << 56;
    path == b"/proc/self/mem"
        && rustix::io::pread(fd, &mut [0_u8; 1], NOWHERE)
            .or_else(|_| rustix::io::pwrite(fd, &[0], NOWHERE))
            == Ok(0)
}

/// Whether a file of `/proc/self` may be bound to the memory that there was at its open: all but those that are known not to be.
fn may_show_memory(path: &[u8]) -> bool {
    const UNBOUND: [&str; 12] = [
        "cgroup",
        "cmdline",
        "comm",
        "io",
        "limits",
        "mountinfo",
        "mounts",
        "net",
        "oom_score_adj",
        "stat",
        "statm",
        "status",
    ];
    let name = path.split(|byte| *byte == b'/').nth(3);
    !UNBOUND.iter().any(|it| Some(it.as_bytes()) == name)
}

/// Whether a directory of this node's stands for the one that has its path at whichever node its process is. Names can be looked up only in
/// one that is opened there.
fn is_at_every_node(path: &[u8]) -> bool {
    match path.split(|byte| *byte == b'/').skip(1).take(3).collect::<Vec<_>>()[..] {
        [b"proc", b"self" | b"thread-self", ..] => false,
        // Numbers are the host's.
        [b"proc", first, ..] => !first.first().is_some_and(u8::is_ascii_digit),
        [b"proc" | b"dev"] | [b"dev", b"shm" | b"pts" | b"mqueue"] | [b"sys", ..] => true,
        _ => false,
    }
}

/// An eventfd's state, if the kernel tells all of it (Linux 6.5 says whether it is a semaphore).
fn event(flags: u32, info: &str) -> Option<DescriptorKind> {
    let count = fdinfo::hexadecimal(info, "eventfd-count:")?;
    let is_semaphore = fdinfo::number(info, "eventfd-semaphore:")? != 0;
    Some(DescriptorKind::Event { flags, count, is_semaphore })
}
