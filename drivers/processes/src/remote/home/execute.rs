//! Running a holder's call on an object that has its home here.

use super::flock::{self, FLOCK};
use super::objects::{Object, Purpose};
use super::owners::is_by_rights;
use super::sockets;
use super::waiting::{Waiting, on_thread};
use super::watch::Demand;
use super::watch::ready_now;
use crate::config::PortCall;
use crate::heralds::Owner;
use crate::host;
use crate::moving::syscalls::TIMERFD_SETTIME;
use crate::node::Node;
use crate::remote::holder::arguments::{FCNTL, FIONREAD, OWN_OFFSET, RWF_NOWAIT, TIOCGPTPEER};
use crate::remote::image::capture::path_of;
use crate::remote::image::fixups::TFD_TIMER_ABSTIME;
use crate::remote::image::timerfd;
use crate::remote::naming::ports::SOCKET;
use crate::remote::naming::unix;
use crate::remote::relays::connections::is_left_to_socket;
use crate::terminal::{Job, TIOCSCTTY, TerminalCall};
use dunix_guest_abi::doorbell::{
    IS_BOUND, OP_BIND, OP_CONNECT, OP_SEND, REMOTE_ANEW, REMOTE_BACKGROUND,
};
use dunix_ids::NodeId;
use dunix_linux::waiting_call::Thread;
use dunix_linux::waiting_call::briefly;
use dunix_linux::{Errno, Result, aimed, plain_calls, terminal_calls};
use dunix_transport::cause;
use dunix_wire::processes::image::{CALL_BYTES_MAX, DATAGRAM_BYTES_MAX, RemoteKind};
use dunix_wire::processes::{
    CallArguments, CallContext, CallExtra, CallOutcome, CallerJob, RemoteCallRequest,
};
use rustix::fs::{FileType, Mode, OFlags, SeekFrom, fstat, minor};
use rustix::net::sockopt;
use rustix::pipe::{
    PipeFlags, SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with, tee,
};
use rustix::pty::OpenptFlags;
use rustix::termios::{LocalModes, SpecialCodeIndex};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The numbers of bind(2) and inotify_add_watch(2).
pub(crate) const BIND: u32 = 49;
pub(crate) const INOTIFY_ADD_WATCH: u32 = 254;
/// The number of readlink(2): asks for the text of a descriptor's link in `/proc/self/fd`, of at most so many bytes.
pub(crate) const READLINK: u32 = 89;
/// The number of tee(2): asks for the first bytes of a pipe, at most so many, which stay there.
pub(crate) const TEE: u32 = 276;
/// The number of pidfd_open(2): asks which process a descriptor is about.
pub(crate) const PIDFD_OPEN: u32 = 434;
/// getsockopt(2) of `SO_PEERCRED`.
const PEER_CREDENTIALS: (u32, u64, u64) = (55, 1, 17);
/// The same of `SO_PEERGROUPS`.
const PEER_GROUPS: (u32, u64, u64) = (55, 1, 59);
/// setsockopt(2) of `SO_PASSCRED`.
const PASS_CREDENTIALS: (u32, u64, u64) = (54, 1, 16);

/// A call that succeeded.
pub(crate) type Done = CallOutcome;

impl Node {
    /// Begins a call, which can be cancelled from now on; `done` gets what it has returned. Waits for nothing.
    pub(crate) fn begin_to_execute(
        self: &Arc<Node>,
        from: NodeId,
        request: RemoteCallRequest,
        done: impl FnOnce(CallOutcome) + Send + 'static,
    ) {
        let (node, cancelled) = (self.clone(), self.homes.begin_call(from, request.ticket));
        let is_pipe = self.homes.is_called_pipe(request.object);
        let task = async move { done(node.execute(from, request, cancelled).await) };
        if is_pipe {
            self.homes.pipe_calls.spawner().spawn(cause::carry(task)).detach();
        } else {
            self.runtime.spawn(task);
        }
    }

    /// Runs a call and says what it returned. `cancelled` is told if its caller gives it up.
    async fn execute(
        self: &Arc<Node>,
        from: NodeId,
        request: RemoteCallRequest,
        cancelled: Arc<Notify>,
    ) -> CallOutcome {
        let (ticket, called) = (request.ticket, request.object);
        let kept = self.homes.get(called);
        let demand = kept.as_ref().and_then(|object| Demand::of(&request.call, object.purpose));
        let gate = if kept.is_none() { self.homes.connections.gate(called) } else { None };
        let outcome = match kept.or_else(|| self.connection(called)) {
            Some(object) if object.purpose == Purpose::Forward => None,
            None if self.homes.is_replaced(called) => None,
            None => Some(Err(Errno::BADF)),
            Some(object) => {
                let run = pin!(self.run_request(from, (object.clone(), request), &cancelled));
                let gate = gate.as_deref().unwrap_or_else(|| object.gate());
                gate.pass(&cancelled, run).await
            }
        };
        self.homes.end_call(from, ticket);
        let Some(outcome) = outcome else {
            self.tell_successor(called, from).await;
            return anew();
        };
        let mut outcome = outcome.unwrap_or_else(failed);
        let found = demand.and_then(|demand| demand.finding(outcome.value));
        outcome.ready = self.homes.watches.changes_for(from, called, found);
        outcome
    }

    async fn run_request(
        self: &Arc<Node>,
        from: NodeId,
        (object, mut request): (Arc<Object>, RemoteCallRequest),
        cancelled: &Arc<Notify>,
    ) -> Result<Done> {
        match request.context.take().map(|context| *context) {
            None => self.run_call(from, (object, request), cancelled).await,
            Some(CallContext::Beside(pipes)) => {
                let outcome = self.run_call(from, (object, request), cancelled).await?;
                Ok(self.tell_unread(pipes, outcome))
            }
            Some(CallContext::At(place)) => {
                self.run_from_place(from, place, (object, request), cancelled.clone()).await
            }
            Some(CallContext::ByRights(rights)) => {
                let Purpose::Calls(what) = object.purpose else { return Err(Errno::BADF) };
                self.run_by_rights((object, what), &rights, request.call).await
            }
        }
    }

    /// Runs `work` on a thread of its own that looks names up from the guests' root, as this user and group.
    pub(crate) fn run_at_root<T: Send + 'static>(
        &self,
        owner: (u32, u32),
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<tokio::sync::oneshot::Receiver<Result<T>>> {
        self.run_in_place([self.root.as_slice(), b"/"].concat(), b"/".to_vec(), owner, work)
    }

    /// Runs `work` on a thread of its own that looks names up below `root` as guests do.
    pub(crate) fn run_in_place<T: Send + 'static>(
        &self,
        root: Vec<u8>,
        cwd: Vec<u8>,
        owner: (u32, u32),
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<tokio::sync::oneshot::Receiver<Result<T>>> {
        let path = |bytes: Vec<u8>| PathBuf::from(std::ffi::OsString::from_vec(bytes));
        let (root, cwd) = (path(root), path(cwd));
        // The last of the guests' namespaces is their mounts.
        let mounts = self.namespaces.last().ok_or(Errno::NOSYS)?;
        let mounts = rustix::io::fcntl_dupfd_cloexec(mounts, 0)?;
        let (answer, outcome) = tokio::sync::oneshot::channel();
        let run = move || {
            let entered = dunix_linux::place::enter(mounts.as_fd(), &root, &cwd, owner);
            // The caller may be gone.
            let _ = answer.send(entered.and_then(|()| work()));
        };
        std::thread::Builder::new()
            .name("names".to_owned())
            .spawn(run)
            .map_err(|_| Errno::AGAIN)?;
        Ok(outcome)
    }

    /// The text of a descriptor's link in `/proc/self/fd`, of at most so many bytes.
    fn link(&self, object: &Object, room: u64, is_removed: bool) -> Result<Done> {
        let link = format!("/proc/self/fd/{}", object.original.as_raw_fd());
        let text = rustix::fs::readlink(link, Vec::new())?.into_bytes();
        let mut data = host::with_removal(self.arena.shown_link(text), is_removed);
        data.truncate(usize::try_from(room).unwrap_or(usize::MAX));
        Ok(CallOutcome { data: data.clone(), ..value(data.len()) })
    }

    /// Status and link of an object of this node. May wait for the tree.
    pub(crate) fn describe_object(&self, serial: u64) -> Result<Done> {
        let object = self.homes.get(serial).or_else(|| self.connection(serial));
        let object = object.ok_or(Errno::BADF)?;
        let link = self.link(&object, u64::MAX, host::is_removed(&object.original))?;
        let data = [self.status(&object)?.data, link.data].concat();
        Ok(CallOutcome { data, ..CallOutcome::default() })
    }

    /// Describes the object as fstat(2) does.
    pub(crate) fn status(&self, object: &Object) -> Result<Done> {
        let data = self.shown_status(&crate::host::status_of_file(&object.original)?);
        Ok(CallOutcome { data, ..CallOutcome::default() })
    }

    /// A user or a group of the host as guests see it.
    pub(crate) fn shown_id(&self, id: u32) -> u32 {
        /// Who has no number in a user namespace (`/proc/sys/kernel/overflowuid`).
        const NOBODY: u32 = 65534;
        id.checked_sub(self.ids_base).unwrap_or(NOBODY)
    }

    /// The bytes of x86-64's `struct stat` as guests see them.
    pub(crate) fn shown_status(&self, stat: &rustix::fs::Stat) -> Vec<u8> {
        let guest_id = |id: u32| u64::from(self.shown_id(id));
        let sort = FileType::from_raw_mode(stat.st_mode);
        let is_numbered = matches!(sort, FileType::Fifo | FileType::Socket);
        let (device, file) = self.arena.shown_place(stat);
        let words = [
            device,
            if is_numbered { self.arena.shown_number(stat.st_ino) } else { file },
            stat.st_nlink,
            u64::from(stat.st_mode) | guest_id(stat.st_uid) << 32,
            guest_id(stat.st_gid),
            stat.st_rdev,
            stat.st_size.cast_unsigned(),
            stat.st_blksize.cast_unsigned(),
            stat.st_blocks.cast_unsigned(),
            stat.st_atime.cast_unsigned(),
            stat.st_atime_nsec,
            stat.st_mtime.cast_unsigned(),
            stat.st_mtime_nsec,
            stat.st_ctime.cast_unsigned(),
            stat.st_ctime_nsec,
            0,
            0,
            0,
        ];
        words.iter().flat_map(|word| word.to_ne_bytes()).collect()
    }

    pub(super) async fn run_call(
        self: &Arc<Node>,
        from: NodeId,
        (object, request): (Arc<Object>, RemoteCallRequest),
        cancelled: &Notify,
    ) -> Result<Done> {
        let what = object.called_as(&request.call).ok_or(Errno::BADF)?;
        if let Some(connection) = object.asks(&request.call) {
            let caller = (request.pid, request.job);
            let outcome = self.run_at_home(caller, connection, request.call.clone()).await;
            if !is_left_to_socket(&request.call, outcome.value) {
                return Ok(outcome);
            }
        }
        if let RemoteKind::Terminal { pts } = what
            && !self.gate(pts, &request).await?
        {
            return Ok(CallOutcome { value: REMOTE_BACKGROUND, ..CallOutcome::default() });
        }
        let _held = match what {
            RemoteKind::File => self.hold_for(&object.original, &request.call, cancelled).await?,
            _ => (None, None),
        };
        let is_file = matches!(what, RemoteKind::File | RemoteKind::Directory | RemoteKind::Proc);
        let call = match request.call {
            CallArguments::WriteWith { data, offset, flags } if flags & RWF_NOWAIT != 0 => {
                return match (what, offset) {
                    (RemoteKind::Pipe, OWN_OFFSET) => {
                        rustix::io::write(object.nonblocking()?, &data).map(value)
                    }
                    _ => Err(Errno::OPNOTSUPP),
                };
            }
            // The other flags are about files.
            CallArguments::WriteWith { data, offset: OWN_OFFSET, .. } if !is_file => {
                CallArguments::Write { data }
            }
            call => call,
        };
        match call {
            call if is_by_rights(what, &call) => Err(Errno::PROTO),
            // The kernel may ask this very daemon about a file, whose answer needs the runtime's threads.
            CallArguments::Status if is_file => {
                let node = self.clone();
                let done = self.runtime.spawn_blocking(move || node.status(&object)).await;
                done.unwrap_or(Err(Errno::IO))
            }
            CallArguments::Status => self.status(&object),
            CallArguments::SetOwner { kind, id, users, fd } => {
                let (node, owner) =
                    (self.clone(), id.map(|id| Owner { kind, id, users, fd: Some(fd) }));
                let set = move || node.set_owner(object.original.as_fd(), owner);
                self.runtime.spawn_blocking(set).await.unwrap_or(Err(Errno::IO)).map(|()| value(0))
            }
            CallArguments::Owner => {
                let value = self.owner_of(object.original.as_fd()).await?;
                Ok(CallOutcome { value, ..CallOutcome::default() })
            }
            CallArguments::Poll { events } => Ok(value(usize::from(ready_among(&object, events)))),
            CallArguments::Terminal { request: number, argument } => {
                let call = (request.pid, Job::from(request.job), number, argument);
                self.on_terminal(&object, call).await
            }
            CallArguments::Ioctl { request: TIOCGPTPEER, value, .. }
                if what == RemoteKind::Queue =>
            {
                self.open_peer(from, &object, value)
            }
            CallArguments::Ioctl { request, value, argument, answer_bytes } => {
                let call = move || {
                    if what == RemoteKind::File && request == FIONREAD {
                        // It goes by the size that the kernel has last heard of: this has it ask.
                        let _ = fstat(&object.original);
                    }
                    ioctl(&object, request, value, argument, answer_bytes)
                };
                if is_file {
                    self.runtime.spawn_blocking(call).await.unwrap_or(Err(Errno::IO))
                } else {
                    call()
                }
            }
            CallArguments::Plain { number: PIDFD_OPEN, .. } => {
                let stat = fstat(&object.original)?;
                let value = self.look(|state| state.pidfd_value(&stat)).ok_or(Errno::BADF)?;
                Ok(CallOutcome { value, ..CallOutcome::default() })
            }
            CallArguments::Plain { number: SOCKET, .. } => self.tell_socket(&object),
            CallArguments::Plain { number: unix::OWN_NAME, .. } => {
                let name = Box::pin(self.claim_own(&object.original)).await?;
                Ok(CallOutcome { data: dunix_wire::encode(&name), ..CallOutcome::default() })
            }
            CallArguments::Plain { number: READLINK, arguments, .. } if is_file => {
                let node = self.clone();
                let link =
                    move || node.link(&object, arguments[1], host::is_removed(&object.original));
                self.runtime.spawn_blocking(link).await.unwrap_or(Err(Errno::IO))
            }
            CallArguments::Plain { number: READLINK, arguments, .. } => {
                self.link(&object, arguments[1], false)
            }
            CallArguments::Plain { number: TEE, arguments, .. } => peek(&object, arguments[1]),
            CallArguments::Plain { number: FLOCK, arguments, .. } => {
                let wish = flock::of_file(arguments[0])?;
                self.lock_at_home(&object, (request.pid, request.tid), wish, cancelled).await
            }
            CallArguments::Plain { number: FCNTL, arguments: [command, ..], input }
                if plain_calls::is_lock_command(command) =>
            {
                let wish = flock::of_part(command, &input)?;
                self.lock_at_home(&object, (request.pid, request.tid), wish, cancelled).await
            }
            CallArguments::Plain { number: FCNTL, arguments, input }
                if what == RemoteKind::Pipe =>
            {
                let done = self.plain(object.clone(), FCNTL, arguments, input).await?;
                self.after_pipe_fcntl(&object, arguments[0], done).await
            }
            CallArguments::Plain { number: BIND, arguments, input }
                if what == RemoteKind::Socket =>
            {
                self.bind(object, arguments, input).await
            }
            CallArguments::Plain { number, arguments, input } => {
                let mut done = self.plain(object, number, arguments, input).await?;
                match (number, arguments[0], arguments[1]) {
                    PASS_CREDENTIALS => self.senders.ask(),
                    PEER_CREDENTIALS if let Some(ucred) = done.data.first_chunk_mut() => {
                        self.rename(ucred)
                    }
                    PEER_GROUPS => self.rename_groups(&mut done.data),
                    _ => {}
                }
                Ok(done)
            }
            CallArguments::Send { data, address, flags, descriptors, control, named } => {
                if !address.is_empty() {
                    self.prepare_port(&object, OP_SEND, &address).await?;
                }
                let sender = self.sender_to(&object, request.pid, named).await;
                let message = (&data[..], &address[..], flags);
                self.send((sender, &object), message, (descriptors, &control), cancelled).await
            }
            CallArguments::Receive { bytes, flags } => {
                self.receive(from, &object, (bytes, flags), cancelled).await
            }
            CallArguments::Accept { flags } => self.accept(&object, from, flags, cancelled).await,
            CallArguments::Listen { backlog, user } => {
                self.listen(&object, backlog, (request.pid, &user)).await
            }
            CallArguments::Connect { address, user: Some(user) } if sockets::is_unix(&object) => {
                self.connect_unix(&object, &address, (request.pid, &user), cancelled).await
            }
            CallArguments::Connect { address, .. } => {
                self.prepare_port(&object, OP_CONNECT, &address).await?;
                sockets::connect(&object, &address, cancelled).await
            }
            CallArguments::Correspond(wish) => {
                let connect = self.correspond(object.duplicate()?, (*wish, request.job), cancelled);
                Box::pin(connect).await
            }
            CallArguments::Read { bytes: 0 } if what == RemoteKind::Socket => Ok(value(0)),
            // Of the others only inotify(7) waits for nothing.
            CallArguments::Read { bytes: 0 } if !is_file && !is_inotify(&object) => {
                Ok(value(rustix::io::read(&object.original, &mut [0; 0])?))
            }
            CallArguments::Read { bytes } if what == RemoteKind::Socket => {
                self.receive(from, &object, (bytes, 0), cancelled).await
            }
            CallArguments::Write { data } if what == RemoteKind::Socket => {
                let message = (&data[..], &[][..], 0);
                let sender = self.sender_to(&object, request.pid, None).await;
                self.send((sender, &object), message, (Vec::new(), &[]), cancelled).await
            }
            call if is_file => {
                let done = self.runtime.spawn_blocking(move || on_file(&object, call)).await;
                done.unwrap_or(Err(Errno::IO))
            }
            CallArguments::Read { bytes } => read(&object, what, bytes, cancelled).await,
            CallArguments::Write { data } => write(&object, what, &data, cancelled).await,
            CallArguments::WriteWith { .. } => Err(Errno::SPIPE),
            CallArguments::Seek { offset, whence } => seek(&object, offset, whence),
        }
    }

    /// bind(2): the port or name is the fabric's.
    async fn bind(
        self: &Arc<Node>,
        object: Arc<Object>,
        arguments: [u64; 5],
        address: Vec<u8>,
    ) -> Result<Done> {
        if self.prepare_port(&object, OP_BIND, &address).await? == IS_BOUND {
            return Ok(value(0));
        }
        let kind = sockopt::socket_type(&object.original).ok();
        let name = kind.and_then(|kind| unix::abstract_name(kind, &address));
        if let Some(name) = &name {
            self.claim(name.clone()).await?;
        }
        let done = self.plain(object.clone(), BIND, arguments, address.clone()).await;
        if let Some(name) = &name {
            self.settle_claim(name);
        }
        let done = done?;
        if address == unix::FAMILY {
            // A name that the kernel has chosen, and that another node has, too, is this node's alone.
            let _ = self.claim_own(&object.original).await;
        }
        Ok(done)
    }

    /// Lets the driver of ports prepare what the caller's own node could not: the port is used here.
    pub(crate) async fn prepare_port(
        &self,
        object: &Object,
        operation: u64,
        address: &[u8],
    ) -> Result<u32> {
        let (answer, outcome) = tokio::sync::oneshot::channel();
        let (socket, address) = (object.duplicate()?, address.to_vec());
        self.extension.handle_port_call(PortCall { operation, socket, address, answer });
        outcome.await.unwrap_or(Ok(0))
    }

    async fn on_terminal(
        &self,
        object: &Arc<Object>,
        (pid, job, request, argument): (dunix_ids::Pid, Job, u32, i32),
    ) -> Result<Done> {
        let (answer, outcome) = tokio::sync::oneshot::channel();
        let fd = object.duplicate()?;
        let (controls, request) = (request == TIOCSCTTY, request.into());
        self.extension.handle_terminal_call(TerminalCall {
            pid,
            job,
            fd,
            request,
            argument,
            answer,
        });
        let value = outcome.await.unwrap_or(Err(Errno::IO))?;
        let data = if controls { self.terminal_serial(job.session) } else { Vec::new() };
        Ok(CallOutcome { value, data, ..CallOutcome::default() })
    }

    pub(super) async fn plain(
        &self,
        object: Arc<Object>,
        number: u32,
        arguments: [u64; 5],
        mut input: Vec<u8>,
    ) -> Result<Done> {
        if u64::from(number) == TIMERFD_SETTIME && arguments[0] & TFD_TIMER_ABSTIME != 0 {
            timerfd::to_own_clock(&object.original, &self.clock_offsets, &mut input);
        }
        if matches!(number, BIND | INOTIFY_ADD_WATCH) {
            // A port waits for nothing, and a watch is on a thread of its own.
            let (value, data) =
                plain_calls::run(object.original.as_fd(), number, arguments, &input)?;
            return Ok(CallOutcome { value, data, ..CallOutcome::default() });
        }
        // fsync(2) and kin look at disks, or at the tree.
        let done = self.runtime.spawn_blocking(move || {
            plain_calls::run(object.original.as_fd(), number, arguments, &input)
        });
        let (value, data) = done.await.unwrap_or(Err(Errno::IO))?;
        Ok(CallOutcome { value, data, ..CallOutcome::default() })
    }
}

impl Node {
    /// Opens the controlling terminal of a process elsewhere: an object of this node, for its node.
    pub(crate) fn open_terminal(
        &self,
        from: NodeId,
        pid: dunix_ids::Pid,
        job: CallerJob,
        flags: u32,
    ) -> CallOutcome {
        let flags = OFlags::from_bits_retain(flags);
        let opened = self.extension.open_terminal(pid, Job::from(job), flags);
        opened.and_then(|terminal| self.keep_terminal(from, terminal)).unwrap_or_else(failed)
    }

    /// Opens the other side of a terminal whose master a process elsewhere has.
    fn open_peer(&self, from: NodeId, master: &Object, flags: u64) -> Result<Done> {
        let flags = OFlags::from_bits_truncate(u32::try_from(flags).map_err(|_| Errno::INVAL)?);
        let all = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let peer = rustix::pty::ioctl_tiocgptpeer(&master.original, all)?;
        // Anew, because that call leaves `O_CLOEXEC` among the flags of the description.
        let flags = flags & (OFlags::RWMODE | OFlags::NONBLOCK | OFlags::APPEND);
        let flags = flags | OFlags::NOCTTY | OFlags::CLOEXEC;
        let path = format!("/proc/self/fd/{}", peer.as_raw_fd());
        self.keep_terminal(from, rustix::fs::open(path, flags, Mode::empty())?)
    }

    pub(crate) fn keep_terminal(&self, from: NodeId, terminal: OwnedFd) -> Result<Done> {
        let pts = minor(fstat(&terminal)?.st_rdev);
        let (ready, what) = (ready_now(&terminal), RemoteKind::Terminal { pts });
        let object = Object::new(terminal, Purpose::Calls(what), Vec::new());
        let object = self.homes.keep(object, from)?;
        let extra = CallExtra::Opened { object, pts, ready };
        Ok(CallOutcome { extra, ..CallOutcome::default() })
    }
}

pub(crate) fn failed(errno: Errno) -> CallOutcome {
    CallOutcome { value: -i64::from(errno.raw_os_error()), ..CallOutcome::default() }
}

/// Of a call that has had no effect, and that its shim is to make again.
pub(crate) fn anew() -> CallOutcome {
    CallOutcome { value: REMOTE_ANEW, ..CallOutcome::default() }
}

pub(crate) fn value(value: usize) -> CallOutcome {
    CallOutcome { value: i64::try_from(value).unwrap_or(i64::MAX), ..CallOutcome::default() }
}

/// poll(2)'s answer for these events.
fn ready_among(object: &Object, events: u16) -> u16 {
    /// `POLLERR`, `POLLHUP`: told unasked.
    const UNASKED: u16 = 0x8 | 0x10;
    // `POLLRDNORM`, `POLLWRNORM`.
    const READ_TOO: u16 = 0x40;
    const WRITE_TOO: u16 = 0x100;
    let now = ready_now(&object.original);
    let also =
        if now & 0x1 != 0 { READ_TOO } else { 0 } | if now & 0x4 != 0 { WRITE_TOO } else { 0 };
    (now | also) & (events | UNASKED)
}

fn is_inotify(object: &Object) -> bool {
    path_of(object.original.as_fd()).is_ok_and(|link| link == b"anon_inode:inotify")
}

/// Whether the kernel refuses to read, or write, so many bytes of a queue before it would wait (eventfd(2), timerfd_create(2), inotify(7)).
fn is_refused(object: &Object, is_write: bool, bytes: usize) -> bool {
    let is_short = bytes < size_of::<u64>();
    match path_of(object.original.as_fd()).as_deref() {
        Ok(b"anon_inode:[eventfd]") => is_short,
        Ok(b"anon_inode:[timerfd]") => is_write || is_short,
        Ok(b"anon_inode:inotify") => is_write,
        _ => false,
    }
}

/// A file: calls do not wait, and its offset lock is the kernel's.
pub(super) fn on_file(object: &Object, call: CallArguments) -> Result<Done> {
    match call {
        CallArguments::Read { bytes } => {
            let mut data = vec![0; (bytes as usize).min(CALL_BYTES_MAX)];
            let got = rustix::io::read(&object.original, &mut data)?;
            data.truncate(got);
            Ok(CallOutcome { data, ..value(got) })
        }
        CallArguments::Write { data } => {
            let file = object.original.as_fd();
            Ok(value(aimed::advancing(file, 0, || rustix::io::write(file, &data))?))
        }
        CallArguments::WriteWith { data, offset, flags } => {
            Ok(value(aimed::write(object.original.as_fd(), &data, offset, flags)?))
        }
        CallArguments::Seek { offset, whence } => seek(object, offset, whence),
        // Answered before, for every kind of object.
        _ => Err(Errno::NOSYS),
    }
}

fn seek(object: &Object, offset: i64, whence: u8) -> Result<Done> {
    let to = match whence {
        0 => SeekFrom::Start(u64::try_from(offset).map_err(|_| Errno::INVAL)?),
        1 => SeekFrom::Current(offset),
        2 => SeekFrom::End(offset),
        3 => SeekFrom::Data(u64::try_from(offset).map_err(|_| Errno::NXIO)?),
        4 => SeekFrom::Hole(u64::try_from(offset).map_err(|_| Errno::NXIO)?),
        _ => return Err(Errno::INVAL),
    };
    let at = rustix::fs::seek(&object.original, to)?;
    Ok(CallOutcome { value: at.cast_signed(), ..CallOutcome::default() })
}

fn ioctl(
    object: &Object,
    request: u32,
    argument: u64,
    mut data: Vec<u8>,
    answer_bytes: u32,
) -> Result<Done> {
    let answer_bytes = (answer_bytes as usize).min(CALL_BYTES_MAX);
    data.resize(data.len().max(answer_bytes), 0);
    // Some wait for a writer of this node. Their caller asks again then.
    let result =
        briefly(|| terminal_calls::ioctl(object.original.as_fd(), request, argument, &mut data))?;
    data.truncate(answer_bytes);
    Ok(CallOutcome { value: i64::from(result), data, ..CallOutcome::default() })
}

/// What the settings of a terminal without lines say of a read (termios(3)).
#[derive(Clone, Copy)]
enum Rule {
    /// `MIN` is 0: it ends with nothing after `TIME`.
    Within(Duration),
    /// `MIN` is more than 1: poll(2) does not tell when a read would end.
    AtLeast,
}

impl Rule {
    fn of(object: &Object, what: RemoteKind) -> Option<Rule> {
        if !matches!(what, RemoteKind::Terminal { .. }) {
            return None;
        }
        let settings = rustix::termios::tcgetattr(&object.original).ok()?;
        if settings.local_modes.contains(LocalModes::ICANON) {
            return None;
        }
        let codes = &settings.special_codes;
        match (codes[SpecialCodeIndex::VMIN], codes[SpecialCodeIndex::VTIME]) {
            (0, tenths) if tenths > 0 => Some(Rule::Within(TENTH * u32::from(tenths))),
            (2.., _) => Some(Rule::AtLeast),
            _ => None,
        }
    }
}

/// The unit of `TIME`.
const TENTH: Duration = Duration::from_millis(100);

/// A pipe, a terminal, or what else has a queue.
async fn read(
    object: &Arc<Object>,
    what: RemoteKind,
    bytes: u32,
    cancelled: &Notify,
) -> Result<Done> {
    let waiting = Waiting::to_read(object, cancelled);
    let mut data = vec![0; (bytes as usize).min(CALL_BYTES_MAX)];
    let is_refused = what == RemoteKind::Queue && is_refused(object, false, data.len());
    let waiting = if is_refused { waiting.at_once() } else { waiting };
    let rule = Rule::of(object, what).filter(|_| waiting.waits());
    let waiting = match rule {
        Some(Rule::Within(span)) => waiting.within(span),
        Some(Rule::AtLeast) => return read_in_kernel(object.clone(), data, cancelled).await,
        None => waiting,
    };
    let turn = (what, waiting.waits(), READABLE);
    let mut has_waited = false;
    let attempt = || match at_once(object, turn, |fd| rustix::io::read(fd, &mut data)) {
        // The kernel tells that to who waits in it; who comes later finds the end.
        Ok(0) if has_waited && has_lost_master(object, what) => Err(Errno::IO),
        outcome => {
            has_waited = true;
            outcome
        }
    };
    let got = match waiting.until_done(attempt).await {
        Err(Errno::AGAIN) if matches!(rule, Some(Rule::Within(_))) => 0,
        other => other?,
    };
    data.truncate(got);
    Ok(CallOutcome { data, ..value(got) })
}

/// Whether it is a terminal whose master is closed: that takes its name away, as no other hang-up does (pts(4)).
fn has_lost_master(object: &Object, what: RemoteKind) -> bool {
    matches!(what, RemoteKind::Terminal { .. })
        && fstat(&object.original).is_ok_and(|stat| stat.st_nlink == 0)
}

/// The first bytes of a pipe, which stay there. It does not wait.
fn peek(object: &Object, bytes: u64) -> Result<Done> {
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    let (outlet, inlet) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // This daemon may have used up its share of pages: then less is copied.
    let _ = fcntl_setpipe_size(&inlet, fcntl_getpipe_size(&object.original)?);
    let copied =
        tee(&object.original, &inlet, bytes.min(DATAGRAM_BYTES_MAX), SpliceFlags::NONBLOCK)?;
    let mut data = vec![0; copied];
    let got = rustix::io::read(&outlet, &mut data)?;
    data.truncate(got);
    Ok(CallOutcome { data, ..value(got) })
}

/// Makes a call so that it does not wait: by a description of its own, or else [in turn](Object::in_turn). Queues have none, nor has a terminal
/// that is exclusive (`TIOCEXCL`).
fn at_once(
    object: &Object,
    (what, waits, events): (RemoteKind, bool, u16),
    mut call: impl FnMut(&OwnedFd) -> Result<usize>,
) -> Result<usize> {
    match (what != RemoteKind::Queue).then(|| object.nonblocking()) {
        None | Some(Err(Errno::BUSY)) => object.in_turn(waits, events, call),
        Some(own) => call(own?),
    }
}

/// Lets the kernel wait.
async fn read_in_kernel(
    object: Arc<Object>,
    mut data: Vec<u8>,
    cancelled: &Notify,
) -> Result<Done> {
    let read = move || {
        let got = rustix::io::read(&object.original, &mut data)?;
        data.truncate(got);
        Ok(CallOutcome { data, ..value(got) })
    };
    on_thread(Thread::Spare, read, cancelled).await
}

async fn write(
    object: &Arc<Object>,
    what: RemoteKind,
    data: &[u8],
    cancelled: &Notify,
) -> Result<Done> {
    let waiting = Waiting::to_write(object, cancelled);
    let is_refused = what == RemoteKind::Queue && is_refused(object, true, data.len());
    let waiting = if is_refused { waiting.at_once() } else { waiting };
    // A terminal keeps other writers out for as long as one waits in the kernel, and no longer.
    if matches!(what, RemoteKind::Terminal { .. }) && waiting.waits() && data.len() > 1 {
        let (object, data) = (object.clone(), data.to_vec());
        let write = move || rustix::io::write(&object.original, &data);
        match on_thread(Thread::Spare, write, cancelled).await {
            // There is no thread for it.
            Err(Errno::NFILE | Errno::AGAIN) => {}
            written => return written.map(value),
        }
    }
    let mut written = 0;
    loop {
        let rest = data.get(written..).unwrap_or(&[]);
        let turn = (what, waiting.waits(), WRITABLE);
        match waiting.until_done(|| at_once(object, turn, |fd| rustix::io::write(fd, rest))).await {
            Ok(count) => written += count,
            Err(errno) if written == 0 => return Err(errno),
            Err(_) => break,
        }
        // Other queues take a whole message at a time.
        if written >= data.len() || what == RemoteKind::Queue {
            break;
        }
    }
    Ok(value(written))
}

/// `POLLIN`, or an error or end that a read reports.
const READABLE: u16 = 0x1 | 0x8 | 0x10;
/// `POLLOUT`, or an error or end that a write reports.
const WRITABLE: u16 = 0x4 | 0x8 | 0x10;
