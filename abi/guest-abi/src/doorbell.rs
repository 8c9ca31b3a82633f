//! The doorbell: a reserved system-call number that seccomp turns into a notification.
//!
//! `doorbell(op, a1..a5)` is issued from the shim's text with [`NR`]; the kernel vouches for the
//! caller's host TID. The daemon answers at once: no operation blocks for longer than a message to
//! a peer and back. What must wait answers `-EAGAIN`; the shim then waits on its
//! [`Slot`](crate::arena::Slot) and asks again, so a signal or a move can interrupt it without loss.
//! The filter is installed with `SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV`: an operation that the
//! daemon has received is never restarted behind its back.
//!
//! Without a daemon the number is unknown to the kernel and answers `ENOSYS`: the shim then runs
//! *solo* (host PIDs, host wait), which tests and benchmarks of the shim alone use.

/// The system-call number of the doorbell (no kernel assigns it).
pub const NR: u64 = 0x4d55;
/// In the place of any answer: nothing was done, and the shim rings again at once. A thread that waits for an answer cannot stop; this lets it.
pub const RING_ANEW: i64 = i64::MIN;
/// A guest tree starts with this descriptor open: a SEQPACKET socket on which the shim sends its
/// seccomp listener (one byte and `SCM_RIGHTS`) before its first doorbell, and then closes. One that fails before sends its last words there.
/// A byte waits in it if the node has a [baseline](START_BASELINE).
pub const BOOT_FD: i32 = 1000;

/// First doorbell of every image: after boot and after every host exec.
/// `a1` = `*mut StartInfo`, `a2` = its size, `a3` = [`ABI_VERSION`](crate::ABI_VERSION), `a4` = room for [`HIGH_FD_WORDS`] ([`START_HIGH_FDS`]). Returns a descriptor of the arena's file, read-only, which the shim maps and closes
/// (with [`START_EXECUTE`] 0); `-EPROTO` on a version mismatch.
pub const OP_START: u64 = 0;
/// Before a fork: allocates the child's PID. `a1` = clone flags, `a2` = where the child will have its fork word, in the
/// state of a thread, `a3` = 1 after `MADV_WIPEONFORK`. Returns the PID, the child's slot shifted by [`FORK_SLOT_SHIFT`], and perhaps [`FORK_RINGS`]; or
/// `-EAGAIN` (out of PIDs or slots: the shim fails the fork with it). The shim keeps PID and slot, as they come, in the
/// fork word from before the clone until the child rings: only who has a copy of its memory, or shares it, has them there.
pub const OP_FORK_PREPARE: u64 = 1;
/// In [`OP_FORK_PREPARE`]'s answer: the child rings [`OP_FORK_CHILD`] before any guest code.
pub const FORK_RINGS: u64 = 1 << 48;
/// See [`OP_FORK_PREPARE`].
pub const FORK_SLOT_SHIFT: u32 = 32;
/// After a fork, by the parent. `a1` = the child's PID, `a2` = its host PID, or 0 if clone failed. Returns [`WaitResult::children`], of which this
/// child is one, in the upper half and [`WaitResult::seq`] in the lower; or 0: a wait has to ask.
pub const OP_FORK_DONE: u64 = 2;
/// By the child of a fork, before any guest code, if its parent was told [`FORK_RINGS`]. `a1` = its PID, `a2` = `*mut ChildInfo`.
pub const OP_FORK_CHILD: u64 = 3;
/// Allocates a TID for a new thread; returns it.
pub const OP_THREAD_PREPARE: u64 = 4;
/// After the clone, by the parent. `a1` = TID, `a2` = host TID or 0 on failure.
pub const OP_THREAD_DONE: u64 = 5;
/// A thread ends (not the whole process). `a1` = TID. The first one stays at the host, and says so again after each move.
pub const OP_THREAD_EXIT: u64 = 6;
/// Asks to exec. `a1` = `*const ExecRequest`. Returns a descriptor of the shim (opened with
/// `O_CLOEXEC`): the caller then does `execveat(fd, "", argv, envp, AT_EMPTY_PATH)` with the
/// guest's argv and envp; or an errno, which execve returns. If the image goes to another node, the caller is killed, and
/// nobody hears of that. A process has one ticket: no other thread asks until this one has failed.
pub const OP_EXEC: u64 = 7;
/// The host exec that followed a granted [`OP_EXEC`] failed, or none follows ([`START_UNPLACED`]); the ticket is void.
pub const OP_EXEC_FAILED: u64 = 8;
/// `a1` = id type (`P_ALL`, `P_PID`, `P_PGID`), `a2` = id, `a3` = options as of waitid (always with
/// the wanted `WEXITED`, `WSTOPPED`, `WCONTINUED`), `a4` = `*mut WaitResult`. Returns the child's
/// PID, 0 (`WNOHANG` and none), `-EAGAIN` (wait on the slot, ask again), `-ECHILD`.
pub const OP_WAIT: u64 = 9;
/// kill(2): `a1` = pid as of kill, `a2` = signal, `a3` = `*const SigInfo` or 0 (rt_sigqueueinfo).
pub const OP_KILL: u64 = 10;
/// tgkill(2): `a1` = tgid or 0, `a2` = tid, `a3` = signal, `a4` = `*const SigInfo` or 0.
pub const OP_TGKILL: u64 = 11;
/// `a1` = pid or 0 (the caller). Returns the parent's PID, 0 for a process of another node.
pub const OP_GETPPID: u64 = 12;
/// `a1` = pid or 0. Returns the group.
pub const OP_GETPGID: u64 = 13;
/// setpgid(2): `a1` = pid or 0, `a2` = group or 0.
pub const OP_SETPGID: u64 = 14;
/// `a1` = pid or 0. Returns the session.
pub const OP_GETSID: u64 = 15;
/// setsid(2). Returns the session.
pub const OP_SETSID: u64 = 16;
/// `a1` = PID or TID of the fabric. Returns the host's number if it runs on this node,
/// `-ESRCH`, or `-EREMOTE`. `a2` = 1: the caller changes something of it; `-EBUSY` then while it is another process that is being
/// described for its next node. `a3` = 1: `-EPERM` unless its real and effective users are the caller's.
pub const OP_TO_HOST: u64 = 17;
/// As `a2` of [`OP_TO_HOST`]: like 1, for scheduling or limits. `-EREMOTE` also while another process is being started at this node.
pub const TO_MANAGE: u64 = 2;
/// The same: like 1, to write to its memory. `-EBUSY` all through a move: pages that go ahead are not watched for who has pinned them.
pub const TO_WRITE: u64 = 3;
/// `a1` = host PID or TID. Returns the fabric's, also of a process that has ended lately, or 0 if it is none of ours.
pub const OP_FROM_HOST: u64 = 18;
/// Terminal calls on the caller's descriptor `a1`: `a2` = the ioctl's request (`TIOCGPGRP`,
/// `TIOCSPGRP`, `TIOCGSID`, `TIOCSCTTY`, `TIOCNOTTY`), `a3` = its argument by value (a PID of the
/// fabric for `TIOCSPGRP`), `a4` = `DEAF_*`. Returns the PID for the reading ones, else 0, an errno,
/// or [`REMOTE_BACKGROUND`]. `TIOCSWINSZ` changes nothing: it returns when the signals that the terminal has raised so far have arrived.
/// Nor does one that [`sets_attributes`]: it says that the caller has made it.
pub const OP_TERMINAL: u64 = 19;
/// Opens the controlling terminal (`/dev/tty`). `a1` = open flags. Returns a descriptor, with
/// [`OPENED_REMOTE`] added if the terminal lives at another node, or `-ENXIO`.
pub const OP_OPEN_TERMINAL: u64 = 20;
/// A background process touches its terminal: `a1` = SIGTTIN or SIGTTOU. The daemon signals the
/// group and returns 0 (the shim then restarts the call), or `-EIO` if the group is orphaned.
pub const OP_BACKGROUND: u64 = 21;
/// Before bind(2) to a loopback or wildcard port: `a1` = fd, `a2` = `*const sockaddr`, `a3` = its
/// length. Returns 0 (go on with the host's call), [`IS_BOUND`] or an errno (`-EADDRINUSE`).
pub const OP_BIND: u64 = 22;
/// Answers an [`OP_BIND`] that asked for any port: the daemon has bound the socket to one.
pub const IS_BOUND: u32 = 1;
/// After listen, which gives a port to a socket that has none: tells the port registry what the socket got. `a1` = fd.
pub const OP_BOUND: u64 = 23;
/// Before connect(2) to a loopback port: as [`OP_BIND`]. On success a listener or, for UDP, a receiver for the port
/// exists on this node (the program's own, or the daemon's that leads to the owner's node), if it exists anywhere.
pub const OP_CONNECT: u64 = 24;
/// Before a datagram goes to a loopback port that is not
/// [settled](crate::arena::NodeFacts::is_settled): `a1` = [where](crate::network::Destination::to_word). On success it goes to the sockets of
/// that port, wherever they are.
pub const OP_SEND: u64 = 52;
/// A call on a descriptor whose file offset or queue lives at another node (see [`OP_START`]'s
/// `remote_fds`). `a1` = `*mut RemoteCall`. Returns as the call does, or `-EAGAIN` (in flight:
/// wait on the slot, ask again with the same `RemoteCall`), or `-EINTR` (given up without effect, as when the process was stopped).
pub const OP_REMOTE: u64 = 25;
/// A [`RemoteCall`] in flight is given up because a signal came: `a1` = `*mut RemoteCall`. Returns
/// the call's result if it took effect after all, else `-EINTR`.
pub const OP_REMOTE_CANCEL: u64 = 26;
/// Descriptors changed hands: `a1` = fd, `a2` = new fd (dup of a remote descriptor) or -1 (closed), `a3` = `*const u32`, which is
/// not 0 until the kernel's table has changed, too.
pub const OP_REMOTE_FD: u64 = 27;

/// A remote descriptor is about to be sent in a message: `a1` = fd. Returns a token, `O_CLOEXEC`, to
/// be sent in its place and closed.
pub const OP_PASS: u64 = 36;
/// Descriptors came in a message: `a1` = `*mut i32`, `a2` = their number. Those that live at another
/// node, which tokens become, are inverted (`!fd`). Returns 1 if the caller has connections whose bytes are relayed ([`START_CONNECTIONS`]).
pub const OP_RECEIVED: u64 = 37;

/// What SIGCHLD means to the caller: `a1` = [`CHILDREN_REAPED`] and [`STOPS_SILENT`] bits. A new
/// image begins with neither and rings if it ignores SIGCHLD.
pub const OP_CHILD_POLICY: u64 = 28;

/// A thread has parked ([`moving`](crate::moving)): `a1` = its TID, `a2` = `*const ParkRecord` or 0
/// (it is arriving), `a3` = `PARK_*` bits, `a4` = the slot's `park_epoch`. Returns 0; any errno is
/// ignored.
pub const OP_PARKED: u64 = 29;
/// A script has ended: `a1` = TID of the thread that ran it, `a2` = calls done. Returns 0.
pub const OP_SCRIPT_DONE: u64 = 30;
/// By a script at an arrival: the daemon puts descriptors that it holds at their numbers. Returns 0.
pub const OP_MOVE_DESCRIPTORS: u64 = 31;
/// The child of a [`SCRIPT_FORK`](crate::moving::SCRIPT_FORK) is there: `a1` = its token. Returns its slot, or `ESRCH` if nobody waits for it.
pub const OP_SCRIPT_CHILD: u64 = 73;
/// pidfd_open(2): `a1` = pid, `a2` = [`PIDFD_NONBLOCK`] or 0. Returns a descriptor (`O_CLOEXEC`) that is
/// readable once the process has ended, wherever it runs, `-ESRCH`, or `-EINVAL` for a thread.
pub const OP_PIDFD_OPEN: u64 = 32;
/// `a1` = fd. Returns the PID that a descriptor of [`OP_PIDFD_OPEN`] is about, with [`PIDFD_ENDED`]
/// added if the process has ended, or `-EBADF`.
pub const OP_PIDFD: u64 = 33;
/// pidfd_getfd(2) of another process: `a1` = its PID, `a2` = fd there. Returns a descriptor (`O_CLOEXEC`), to be
/// treated as one that came in a message ([`OP_RECEIVED`]), `-EAGAIN` (the process is on its way: wait on the slot, ask
/// again), `-EPERM`, `-ESRCH`, or `-EBADF`.
pub const OP_PIDFD_GETFD: u64 = 38;
/// process_madvise(2) for another process of this node: `a1` = its PID, `a2` = `*const iovec` of its memory, `a3` = how many,
/// `a4` = the advice. Returns for how many bytes it counted, `-ESRCH`, `-EREMOTE`, `-EACCES`, `-EPERM` (without CAP_SYS_NICE), `-EINVAL`,
/// `-EFAULT`, or what the kernel says.
pub const OP_PROCESS_ADVISE: u64 = 45;
/// process_mrelease(2) for a process of this node: `a1` = its PID. Returns 0, `-ESRCH`, `-EREMOTE`, or what the
/// kernel says.
pub const OP_PROCESS_RELEASE: u64 = 46;
/// The threads of a process group or a user, on all nodes: `a1` = the group or 0 (the caller's), or [`OF_USER`] with a user;
/// `a2` = `*mut [u32]`, `a3` = its length, at most [`PROCESSES_MAX`], `a4` = the number after which to begin. The lowest numbers are
/// written, those of one node side by side. Returns how many; fewer than asked for: these are the last.
pub const OP_GROUP: u64 = 47;
/// See [`OP_GROUP`]; alone with all 32 bits below it, the caller's real user.
pub const OF_USER: u64 = 1 << 32;
/// The fabric's processes: `a1` = the PID after which to begin, `a2` = `*mut [u32]`, `a3` = its length, at most
/// [`PROCESSES_MAX`]. Returns how many were written, in order; fewer than asked for: these are the last.
pub const OP_PROCESSES: u64 = 34;
/// What `/proc` tells of a process of this node otherwise than the host: `a2` = its PID or 0 (the caller), `a1` = `*mut [u64; PROC_WORDS]`: parent, group,
/// session, the terminal's device, its foreground group (-1: none), start in ticks, four times in ticks that it and its
/// children used elsewhere, whether its first thread has ended, its tracer, two [peaks](crate::proc_text::PEAKS) at earlier nodes,
/// four counts of faults and two of switches there, and the node's name, padded with zeros.
pub const OP_PROC_NAMES: u64 = 35;
/// Words of [`OP_PROC_NAMES`].
pub const PROC_WORDS: usize = PROC_NODE_AT + 8;
/// The first word of the node's name.
pub const PROC_NODE_AT: usize = 20;
/// The most that [`OP_PROCESSES`] gives at a time.
pub const PROCESSES_MAX: usize = 1024;
/// Where each node mounts the files about the fabric's processes, a folder for each PID.
pub const PROCESS_FILES: &str = "/dev/.proc";
/// Lists below `/proc` of which each node has a part. [`PROCESS_FILES`] has the whole ones, by their last names, for all who have no
/// network or IPC namespace of their own.
pub const PROC_LISTS: [&str; 9] = [
    "net/tcp",
    "net/tcp6",
    "net/udp",
    "net/udp6",
    "net/unix",
    "locks",
    "sysvipc/shm",
    "sysvipc/sem",
    "sysvipc/msg",
];
/// The name below `/proc` of what tells of processors. [`PROCESS_FILES`] has it without what the node's baseline hides.
pub const PROC_PROCESSORS: &str = "cpuinfo";
/// The same of memory, which it has within [the node's limit](crate::arena::NodeFacts::memory_limit).
pub const PROC_MEMORY: &str = "meminfo";
/// What a descriptor of another process stands for: `a1` = its PID, `a2` = the descriptor, `a3` = `*mut [u8]`, `a4` = its length. Writes
/// x86-64's `struct stat`, then the text of the descriptor's link, and returns how many bytes; 0: its path in `/proc` tells.
pub const OP_DESCRIBE: u64 = 60;
/// The shim has failed, and says so for the node's log, as the caller's standard error may be another node's: `a1` = `*const [u8]`, `a2` = its
/// length, at most [`COMPLAINT_BYTES_MAX`].
pub const OP_COMPLAIN: u64 = 61;
/// See [`OP_COMPLAIN`].
pub const COMPLAINT_BYTES_MAX: usize = 256;
/// With [`OP_PIDFD_OPEN`]: `O_NONBLOCK`.
pub const PIDFD_NONBLOCK: u64 = 0o4000;
/// With [`OP_PIDFD`]: only the status of the process may be left.
pub const PIDFD_ENDED: u64 = 1 << 32;
/// Before a lock of a file or of a part of it (flock(2), fcntl(2)): `a1` = fd, `a2` = `*const LockWish`, `a3` = `*mut LockFound` or
/// 0, `a4` = `*const Locking` or 0. Returns [`LOCK_HOST`], [`LOCK_GRANTED`] (then [`OP_LOCK_DONE`]), [`LOCK_TAKEN`], `-EAGAIN` (wait on the
/// slot, ask again, or [`OP_LOCK_GIVE_UP`]), `-EDEADLK` or `-ENOLCK`.
pub const OP_LOCK: u64 = 40;
/// The host's call that [`OP_LOCK`] granted has been made.
pub const OP_LOCK_DONE: u64 = 41;
/// The calling thread waits for no lock any more; `a1` = 0 or [`LOCK_ONLY_TURN`].
pub const OP_LOCK_GIVE_UP: u64 = 42;
/// With [`OP_LOCK_GIVE_UP`]: it waits on, but others may pass it until it asks again.
pub const LOCK_ONLY_TURN: u64 = 1;
/// After bind(2) of a socket to the name of a file: `a1` = fd of a handle on the file (`O_PATH`). Other nodes
/// find the socket here from now on.
pub const OP_NAME_BOUND: u64 = 43;
/// Before bind(2) of a socket to an abstract name: `a1` = fd, `a2` = `*const sockaddr`, `a3` = its bytes; afterwards
/// again with `a4` = 1. Returns 0, or `-EADDRINUSE` if another node has the name.
pub const OP_NAME_CLAIM: u64 = 44;
/// In [`RemoteCall::nr`]: connect the socket `fd`, which this node's kernel has refused, to the address at `args[0]`; `args[1]` = its
/// bytes, and from bit 32 on the milliseconds of `SO_SNDTIMEO`; `args[2]` = a handle on the file (`O_PATH`) or -1 for an abstract name, `args[3]` = `SOCK_*`,
/// and [`CONNECT_AT_ONCE`], [`CONNECT_WITH_CREDENTIALS`]; `args[4]` = the address of the socket's own name (`sun_path`) behind a byte that counts it, or 0. The answer is 0
/// if the descriptor stands for a socket at another node then, 1 if it is another one of this node, or [`CONNECTED_ITSELF`].
pub const CONNECT_NAMED: u32 = 1 << 16 | 42;
/// The descriptor is what it was, and connected.
pub const CONNECTED_ITSELF: i64 = 2;
/// The socket has `O_NONBLOCK`.
pub const CONNECT_AT_ONCE: u64 = 1 << 32;
/// The socket has `SO_PASSCRED`.
pub const CONNECT_WITH_CREDENTIALS: u64 = 1 << 33;
/// In [`RemoteCall::nr`]: bind the socket `fd`, which has been refused a port, to the address of `args[1]` bytes at `args[0]`, at the node
/// that has the port. The answer is 0 or 1 as for [`CONNECT_NAMED`], or an errno of bind(2).
pub const BIND_SHARED: u32 = 1 << 16 | 49;
/// In [`RemoteCall::nr`]: send a datagram of the socket `fd`, which this node's kernel has refused. `args[0]`, `args[2]` and `args[4]`
/// are as for [`CONNECT_NAMED`]; `args[1]` = the address's bytes, and from bit 32 on the flags of sendmsg(2); `args[3]` = its
/// `*const msghdr`, of which the name does not count. The answer is that of sendmsg(2).
pub const SEND_NAMED: u32 = 1 << 16 | 46;
/// In [`RemoteCall::nr`]: open(2) of a name of shared memory that this node may not have: `args[0]` = the path, `args[1]` = flags,
/// `args[2]` = mode. The answer is [`REMOTE_NOT`] if the host is to open it, else a descriptor, `O_CLOEXEC`, for memory of another node.
pub const MEMORY_OPEN: u32 = 1 << 16 | 2;
/// The same for stat(2): `args[1]` = 1 if a link is followed; `struct stat` goes to `args[2]`.
pub const MEMORY_LOOK: u32 = 1 << 16 | 4;
/// The same before link(2) to such a name: [`REMOTE_NOT`], or `-EEXIST`. `args[1]` = 1 before rename(2): another node's file of that name is removed.
pub const MEMORY_LINK: u32 = 1 << 16 | 86;
/// link(2) of such a name of another node, at `args[0]`, to one that is claimed, at `args[1]`. The answer is that of [`MEMORY_OPEN`], or 0.
pub const MEMORY_LINK_AS: u32 = 1 << 16 | 265;
/// The same for unlink(2).
pub const MEMORY_UNLINK: u32 = 1 << 16 | 87;
/// Before a call on a path below `/dev/shm`, at `args[0]`, that only the node of its first name there can make; `args[1]` = 1 if it makes that name. Goes to
/// that node. The answer is [`REMOTE_NOT`], or `-EREMOTE` if it cannot.
pub const MEMORY_REACH: u32 = 1 << 16 | 80;
/// In [`RemoteCall::nr`]: getdents64(2) of `/dev/shm` on all nodes, from the position `args[0]`. At `args[2]` go the next position, as a word, and entries of at most
/// `args[1]` bytes, which is [`MEMORY_LIST_BYTES`] at most. The answer counts these bytes, or is [`REMOTE_NOT`] if there are no other nodes.
pub const MEMORY_LIST: u32 = 1 << 16 | 217;
/// See [`MEMORY_LIST`].
pub const MEMORY_LIST_BYTES: usize = 8192;
/// In [`RemoteCall::nr`]: before shmget(2), semget(2), msgget(2), mq_open(2) or mq_unlink(2), whose number is `args[0]`: `args[1]` =
/// key or address of the name, `args[2]` = flags. Goes to the node that has the object. The answer is [`REMOTE_NOT`], or an errno if it cannot.
pub const IPC_GET: u32 = 1 << 16 | 29;
/// In [`RemoteCall::nr`]: after shmget(2), semget(2) or msgget(2) at this node, whose number is `args[0]`: `args[1]` = what it returned. Also before a
/// call on that object; `args[2]` = 1 if the kernel is to undo it when the caller ends (`SEM_UNDO`, semop(2)). The answer is
/// [`REMOTE_NOT`]; or `ESTALE` if an object without a key has got a number that other nodes do not find, and is better made anew.
pub const IPC_GOT: u32 = 1 << 16 | 30;
/// In [`RemoteCall::nr`]: before a call on an object of System V IPC that this node does not have, and before each on a segment: `args[0]` as for [`IPC_GOT`], `args[1]` = the
/// object's number. Goes to the node that has it. The answer is as that of [`IPC_GET`].
pub const IPC_USE: u32 = 1 << 16 | 31;
/// In [`RemoteCall::nr`]: before a call on a path that begins with [`NODE_DEVICES`], at `args[0]`; `args[1]` is 1 if the call looks into
/// what that names. Goes to the node whose devices are meant. The answer is as that of [`IPC_GET`].
pub const USE_DEVICE: u32 = 1 << 16 | 133;
/// Has a folder for each node, with the devices that are granted to it.
pub const NODE_DEVICES: &str = "/dev/node";
/// In [`RemoteCall::nr`]: before mmap(2) of the descriptor `fd` with `MAP_SHARED`; `args` are those of the call without it. Goes to the node where
/// others have the file mapped for writing. The answer is as that of [`IPC_GET`], or the mapping's address: its pages go from node to node.
/// The same holds for mmap(2) itself on a descriptor whose object is at another node.
pub const MAP_FILE: u32 = 1 << 16 | 9;
/// In [`RemoteCall::nr`]: before mprotect(2) lets the `args[1]` bytes at `args[0]` be written. As [`MAP_FILE`] for the files that are shared there,
/// and their file systems are [told](crate::tree::MAPS). The answer is as that of [`IPC_GET`]: `EACCES` if it cannot go.
pub const UNPROTECT_FILES: u32 = 1 << 16 | 10;
/// In [`RemoteCall::nr`]: before a call on the file `fd` that only its own kernel can make, such as `F_SETLEASE` (fcntl(2)). Goes to the node where its
/// description lives. The answer is as that of [`IPC_GET`]: `EREMOTE` if it cannot go, `EINVAL` for what is neither file nor pipe, nor a directory
/// that is not open at this node.
pub const GO_HOME: u32 = 1 << 16 | 72;
/// In [`RemoteCall::nr`]: `fd` is the master of a new pseudo-terminal (pts(4)). The answer is [`REMOTE_NOT`] if no other node has one of its number,
/// else 1: the descriptor is another one's now, without `O_CLOEXEC`.
pub const TERMINAL_MADE: u32 = 1 << 16 | 16;
/// In [`RemoteCall::nr`]: open(2) of `/dev/pts/N`: `args[0]` = N, `args[1]` = flags. The answer is [`REMOTE_NOT`] if no other node has it, else a
/// descriptor, `O_CLOEXEC`.
pub const TERMINAL_OPEN: u32 = 1 << 16 | 257;
/// The same for stat(2): `struct stat` goes to `args[2]`.
pub const TERMINAL_LOOK: u32 = 1 << 16 | 262;
/// The same before any other call: goes to the node that has it. The answer is as that of [`IPC_GET`].
pub const TERMINAL_REACH: u32 = 1 << 16 | 90;
/// As [`MEMORY_LIST`], of `/dev/pts`.
pub const TERMINAL_LIST: u32 = 1 << 16 | 78;
/// In [`RemoteCall::nr`], for who has no `/proc`: how the epoll set `args[0]` watches the descriptor `args[1]`. `struct epoll_event` goes to
/// `args[2]`. The answer is 0, or `-ENOENT` if it does not.
pub const WATCH_LOOK: u32 = 1 << 16 | 233;
/// In [`RemoteCall::nr`], with a system call's number: it is on the process or thread `fd`, which may be another node's, and `args` are those after
/// that. About scheduling, limits and clocks the answer is its kernel's, or `ESTALE` while it leaves its node.
/// For any other call the caller goes there, and the answer is as that of [`IPC_GET`].
/// Of a CPU clock `args[1]` is the kind, the two lowest bits of its number.
pub const ON_THREAD: u32 = 1 << 17;
/// ptrace(2): `a1` = request, `a2` = pid, `a3` = address, `a4` = data. Returns as the raw call does,
/// or `-EREMOTE` to one who attaches to a process of another node.
pub const OP_PTRACE: u64 = 50;
/// `/proc/PID/exe` of a process of this node: `a1` = pid, `a2` = `*mut u8`, `a3` = bytes there. Returns the bytes
/// written (without a zero), or `-ESRCH`.
pub const OP_EXE_PATH: u64 = 51;
/// Returns a descriptor of the caller's program, `O_CLOEXEC`, or `-ENOENT` if the daemon has none: the process has moved since its exec.
pub const OP_EXE_OPEN: u64 = 59;
/// Has the host learn the names that the caller's working directory and those above have now: other nodes may have renamed them.
pub const OP_LEARN_CWD: u64 = 53;
/// Has the host learn the size of the file that the caller has mapped at the page `a1`: other nodes may have made it longer. Returns 1 if the file
/// has that page and the host does not know yet, else 0.
pub const OP_LEARN_SIZE: u64 = 64;
/// Is answered when no page of the process or thread `a1` (0: the caller) is on its way to this node.
pub const OP_AWAIT_PAGES: u64 = 65;
/// Is answered when the kernel has taken those pages of the caller that it had refused. Returns 1 if further ones may be on their way, else 0.
pub const OP_AWAIT_PLACING: u64 = 66;
/// Where a file has `cpuid` instructions: `a1` = fd, `a2..a3` = offsets, `a4` = `*mut [u64; CPUID_SITES_MAX]`. Writes the first offsets of
/// that range, and returns how many; `-ENOEXEC`: that cannot be known.
pub const OP_CPUID_SITES: u64 = 74;
/// See [`OP_CPUID_SITES`].
pub const CPUID_SITES_MAX: usize = 64;
/// The caller may see all that its processor can do from now on ([`START_BASELINE`]): `a1` = 1 because of protection keys, else 0.
pub const OP_LEAVE_BASELINE: u64 = 75;
/// `F_SETOWN_EX`, where the description is: `a1` = fd, `a2` = `F_OWNER_*`, `a3` = a number of the fabric, or 0. May return [`REMOTE_ANEW`].
pub const OP_SET_OWNER: u64 = 67;
/// `F_GETOWN_EX`: `a1` = fd, `a2` and `a3` = what the host says of it. Returns `F_OWNER_*` in the upper half and the fabric's number in the
/// lower, or [`REMOTE_ANEW`].
pub const OP_OWNER: u64 = 68;
/// Before [`OP_START`], by a shim that gives privileges and has used no memory yet. Returns 0 when nothing is being done any more for the
/// image before it; after any other answer it ends.
pub const OP_ADMIT: u64 = 69;
/// After the host's `F_GETPIPE_SZ` or `F_SETPIPE_SZ` of a pipe that [a relay may read](crate::arena::NodeFacts::last_relayed_pipe): `a1` = fd,
/// `a2` = the size that was set, or 0, `a3`, `a4` = its device and inode. Returns what the call does, or 0: what the host has said.
pub const OP_PIPE_SIZE: u64 = 70;
/// Before shutdown(2) with `SHUT_WR` of a socket that may bring the bytes of a connection: `a1` = fd. Without this it could not be reset afterwards.
pub const OP_HALF_CLOSE: u64 = 71;
/// After close(2) of such a socket with a time to linger (`SO_LINGER`): `a1`, `a2` = its device and inode. Returns 1 while that is to wait, else 0.
/// With zeros when one has got that time: [the node knows](crate::arena::NodeFacts::has_lingering) from then on.
pub const OP_LINGERS: u64 = 76;
/// The upper half of the options of [`OP_WAIT`] may name a child that the caller has just made. Then `-EAGAIN` may take some milliseconds, within
/// which the end of a child is answered at once; only the daemon's signals cut that short.
pub const WAIT_NEWEST_SHIFT: u32 = 32;
/// Before exit_group(2), by the child that is [awaited](crate::arena::NodeFacts::awaited). Only tells on which processor it ends; returns 0.
pub const OP_ENDING: u64 = 72;
/// Before sendmsg(2) of a descriptor of a regular file, or of what has no file: `a1` = fd. Shared memory stays then where who receives it
/// looks for it, and so does an epoll set. -1: the shim has not seen what the message carries.
pub const OP_SENT: u64 = 54;
/// The caller has a socket tell who sends (unix(7), `SO_PASSCRED`): those of other nodes are asked who they are from now on.
pub const OP_KNOWS_SENDERS: u64 = 55;
/// `PR_SET_CHILD_SUBREAPER` of prctl(2): `a1` = 1 or 0, or [`SUBREAPER_ASK`]. Returns 0, or if it was asked, whether the caller is one.
pub const OP_SUBREAPER: u64 = 56;
/// See [`OP_SUBREAPER`].
pub const SUBREAPER_ASK: u64 = 2;
/// `PR_SET_PDEATHSIG` of prctl(2): `a1` = the signal or 0; returns 0 or `-EINVAL`. With `a2` = 1 it is `PR_GET_PDEATHSIG`, and returns
/// the signal.
pub const OP_DEATH_SIGNAL: u64 = 58;
/// `a1` = PID or TID. Returns 0, or `-ESRCH` if that has ended, whether or not somebody has waited for it.
/// With `a2` = [`LIVES_UNTIL_EXEC`] it returns 0 if that process has executed or ended since its fork, else `-EAGAIN` (wait on the slot, ask again).
pub const OP_LIVES: u64 = 62;
/// See [`OP_LIVES`].
pub const LIVES_UNTIL_EXEC: u64 = 1;
/// syncfs(2): `a1` = the inode of a file of the volume; sync(2): 0. Returns 0 when all that this node has written there is on disk, or the first error.
pub const OP_SYNC: u64 = 63;
/// After mount(2), move_mount(2) or umount(2): `a1` = [`MOUNTED`] or [`UNMOUNTED`]. The caller's session stays on its node as long as it has
/// mounts; the caller's ancestors in it are brought there first.
pub const OP_MOUNTED: u64 = 57;
/// See [`OP_MOUNTED`].
pub const MOUNTED: u64 = 1;
/// See [`OP_MOUNTED`].
pub const UNMOUNTED: u64 = 0;
/// [`OP_LOCK`]'s answer: the host's own call is to be made now.
pub const LOCK_GRANTED: u64 = 0;
/// [`OP_LOCK`]'s answer: the file is not the tree's, its locks are the host's.
pub const LOCK_HOST: u64 = 1;
/// [`OP_LOCK`]'s answer: somebody else has it ([`LockFound`]).
pub const LOCK_TAKEN: u64 = 2;
/// In [`LockWish::flags`]: a write lock.
pub const LOCK_WRITE: u32 = 1 << 0;
/// In [`LockWish::flags`]: to wait for it.
pub const LOCK_WAIT: u32 = 1 << 1;
/// In [`LockWish::flags`]: only to ask whether processes of other nodes are in the way.
pub const LOCK_TEST: u32 = 1 << 2;
/// In [`LockWish::flags`]: for the open file description.
pub const LOCK_OF_DESCRIPTION: u32 = 1 << 3;
/// In [`LockWish::flags`]: for the open file description, of the whole file (flock(2)). What was granted once is
/// granted on until [`lock_epoch`](crate::arena::NodeFacts::lock_epoch) changes, to all of the node.
pub const LOCK_OF_FILE: u32 = 1 << 4;
/// In [`LockWish::flags`]: a try of who waits if it fails, and so does not go before others that wait. It fails with `-EAGAIN` if the
/// description has no lock to give up.
pub const LOCK_YIELD: u32 = 1 << 5;
/// In [`LockWish::flags`]: a try for what the kernel has let the description have already. It is granted for this once.
pub const LOCK_KEEP: u32 = 1 << 6;
/// In [`StartInfo::flags`]: no program is loaded (`exe_fd` is not looked at): the process is to
/// become one that moves here ([`moving`](crate::moving)).
pub const START_ARRIVAL: u32 = 1 << 0;
/// In [`StartInfo::flags`]: there is a mount at [`PROCESS_FILES`].
pub const START_PROCESS_FILES: u32 = 1 << 2;
/// In [`StartInfo::flags`]: the shim rewrites hot system-call sites into jumps.
pub const START_REWRITE: u32 = 1 << 1;

/// In [`StartInfo::flags`]: sockets of the process may be connections elsewhere, which have their names and options there.
pub const START_CONNECTIONS: u32 = 1 << 5;
/// In [`StartInfo::flags`]: [`StartInfo::signals_ignored`] and [`StartInfo::signals_blocked`] are known; else the kernel is to be asked.
pub const START_SIGNALS: u32 = 1 << 4;

/// In [`StartInfo::flags`]: the program gives privileges. Nothing is loaded: the shim closes the descriptor
/// [`StartInfo::arena_fd`] and executes another shim, [`StartInfo::exe_fd`], with its own arguments and
/// environment; that starts the program.
pub const START_EXECUTE: u32 = 1 << 3;
/// In [`StartInfo::flags`]: remote descriptors from 1024 on have been written to where [`OP_START`] says.
pub const START_HIGH_FDS: u32 = 1 << 6;
/// In [`StartInfo::flags`]: the exec was made here to end other threads. Before the program is loaded the shim asks for it once
/// more ([`OP_EXEC`]); if that is answered it stays, and gives the ticket back ([`OP_EXEC_FAILED`]).
pub const START_UNPLACED: u32 = 1 << 7;
/// In [`StartInfo::flags`]: the node has a baseline, so that every `cpuid` is to be answered by [its table](crate::cpuid).
pub const START_BASELINE: u32 = 1 << 8;

/// Children leave no zombies: SIGCHLD is ignored or has `SA_NOCLDWAIT`.
pub const CHILDREN_REAPED: u64 = 1 << 0;
/// Stops and continuations of children send no SIGCHLD (`SA_NOCLDSTOP`).
pub const STOPS_SILENT: u64 = 1 << 1;
/// With [`OP_TERMINAL`], and in [`RemoteCall::marks`]: the caller blocks or ignores SIGTTIN.
pub const DEAF_TO_TTIN: u64 = 1;
/// The same for SIGTTOU.
pub const DEAF_TO_TTOU: u64 = 2;
/// In [`RemoteCall::marks`]: what is written is one datagram, and not to be cut at [`REMOTE_BYTES_MAX`].
pub const AS_ONE: u64 = 4;
/// In [`RemoteCall::marks`]: the caller has just been told [`REMOTE_UNLOADED`], so that a fault is `EFAULT` now.
pub const LOADED: u64 = 8;
/// The bits of [`RemoteCall::marks`] from this one on, unless they are 0: only so many further bytes of the buffers can be used.
pub const USABLE_SHIFT: u32 = 32;
/// The answer of [`OP_REMOTE`] and [`OP_TERMINAL`] when a background process uses a terminal elsewhere: its group has been signalled as by
/// [`OP_BACKGROUND`], and it makes the call again. No errno that a program sees has this number.
pub const REMOTE_BACKGROUND: i64 = -512;
/// Most bytes that one [`OP_REMOTE`] reads or writes, but for datagrams.
pub const REMOTE_BYTES_MAX: u64 = 256 * 1024;
/// The answer of [`OP_REMOTE`] for a call that the host can do on the descriptor itself: a file that
/// is open here too, of which only the offset lives elsewhere.
pub const REMOTE_NOT: i64 = -513;
/// The answer of [`OP_REMOTE`] for a call that has had no effect, and is to be made anew: its object may have another home.
pub const REMOTE_ANEW: i64 = -514;
/// The answer of [`OP_REMOTE`] for a read or write that has had no effect, and is the host's to do: the descriptor is a pipe of this node now.
pub const REMOTE_OWN_PIPE: i64 = -515;
/// The same, if it is a socket that brings the bytes of a connection.
pub const REMOTE_OWN_SOCKET: i64 = -516;
/// The answer of [`OP_REMOTE`] and [`OP_REMOTE_CANCEL`] if the daemon cannot reach the call's memory: the kernel asks a user's server (fuse(4)) for
/// no page on its behalf. The caller loads his buffers and rings again, [`LOADED`]. What a read has brought is kept under a ticket.
pub const REMOTE_UNLOADED: i64 = -517;
/// Added to [`OP_OPEN_TERMINAL`]'s answer: calls on the descriptor ring [`OP_REMOTE`].
pub const OPENED_REMOTE: u64 = 1 << 32;
/// Added to the descriptor that accept(2) returns by [`OP_REMOTE`], if it is a socket of this node that brings the connection's bytes.
pub const ACCEPTED_RELAYED: u64 = 1 << 33;
/// In [`ExecRequest::flags`]: execute on this node.
pub const EXEC_PLACE_LOCAL: u32 = 1 << 0;
/// In [`ExecRequest::flags`]: execute on the next node in turn.
pub const EXEC_PLACE_SPREAD: u32 = 1 << 1;
/// In [`ExecRequest::flags`]: where it is placed by the fabric's policy it stays.
pub const EXEC_PLACE_PIN: u32 = 1 << 3;
/// In [`ExecRequest::flags`]: the fabric's policy decides, whatever was asked for before.
pub const EXEC_PLACE_POLICY: u32 = 1 << 4;
/// In [`ExecRequest::flags`]: the caller alone has its table of descriptors, and leaves [`ExecRequest::exe_fd`] open for the
/// new image if the exec is granted on this node, which finds the number in [`StartInfo::exe_fd`].
pub const EXEC_KEEPS_PROGRAM: u32 = 1 << 2;
/// In [`ExecRequest::flags`]: the program runs under system-call filters of its own, which no other node has.
pub const EXEC_FILTERED: u32 = 1 << 5;
/// In [`ExecRequest::flags`]: it lacks what only another node needs to know: [`EXEC_FILTERED`], `securebits`, `settings`, `memory_policy` and `timers`. If the
/// image is to go to one the answer is `-EREMOTE`, and the caller asks again with all of it.
pub const EXEC_BRIEF: u32 = 1 << 6;
/// Greatest bytes of a path, terminating zero included (`PATH_MAX`).
pub const PATH_BYTES: usize = 4096;
/// Bitmap words of [`StartInfo::remote_fds`], for the descriptors 0..1024.
pub const REMOTE_FD_WORDS: usize = 16;
/// Descriptors below this number can be remote.
pub const REMOTE_FDS: i32 = 1 << 16;
/// Bitmap words for those from 1024 on, which few processes have: they are told apart, and only if there are any.
pub const HIGH_FD_WORDS: usize = REMOTE_FDS as usize / 64 - REMOTE_FD_WORDS;

/// Where an image has found sites to rewrite in its dynamic linker, for the next one at this node; zeros: not known. Only shims read it, and a
/// wrong one only leaves sites as they are.
pub type LinkerHint = [u32; LINKER_HINT_WORDS];
/// One for the linker and one for each site; further sites stay as they are. That of glibc 2.36 has 37 `cpuid`, and 46 calls of which few are hot.
pub const LINKER_HINT_WORDS: usize = 80;

/// Descriptors whose records the shim rewrites (signalfd(2), fanotify(7)) and that outlive an exec: the complement of each one's number, then zeros.
pub type RecordFdList = [i32; RECORD_FDS_MAX];
/// Further ones tell what the host does.
pub const RECORD_FDS_MAX: usize = 8;

/// Lists the first of these descriptors.
pub fn list_record_fds(fds: impl Iterator<Item = i32>) -> RecordFdList {
    let mut list = [0; RECORD_FDS_MAX];
    list.iter_mut().zip(fds).for_each(|(entry, fd)| *entry = !fd);
    list
}

/// What an image learns at its start.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct StartInfo {
    /// The daemon's [`ABI_VERSION`](crate::ABI_VERSION).
    pub version: u32,
    /// The process's PID.
    pub pid: u32,
    /// Index of the process's slot in the arena.
    pub slot: u32,
    /// `START_*` bits.
    pub flags: u32,
    /// The program to load, opened for reading; the shim closes it.
    pub exe_fd: i32,
    /// With [`START_EXECUTE`]: a descriptor to close.
    pub arena_fd: i32,
    /// Descriptors whose offset or queue lives at another node, one bit each.
    pub remote_fds: [u64; REMOTE_FD_WORDS],
    /// With [`START_SIGNALS`]: the signals that are ignored, bit `n - 1` for signal `n`.
    pub signals_ignored: u64,
    /// With the same: the program's mask. The exec has blocked more.
    pub signals_blocked: u64,
    /// Those that it inherits.
    pub record_fds: RecordFdList,
    /// The former image's.
    pub linker: LinkerHint,
    /// What the process has used at other nodes, as `struct rusage`.
    pub used_elsewhere: [u64; 18],
    /// The same of the children that it has waited for.
    pub children_used: [u64; 18],
    /// The program's absolute path (`/proc/self/exe`), and behind its zero `AT_EXECFN` (the script's path for a
    /// script) with one of its own. What follows is not written.
    pub paths: [u8; 2 * PATH_BYTES],
}

impl StartInfo {
    /// Tells the version and a PID, and gives no descriptors.
    #[must_use]
    pub const fn new(pid: u32) -> StartInfo {
        StartInfo {
            version: crate::ABI_VERSION,
            pid,
            slot: 0,
            flags: 0,
            exe_fd: -1,
            arena_fd: -1,
            remote_fds: [0; REMOTE_FD_WORDS],
            signals_ignored: 0,
            signals_blocked: 0,
            record_fds: [0; _],
            linker: [0; _],
            used_elsewhere: [0; 18],
            children_used: [0; 18],
            paths: [0; 2 * PATH_BYTES],
        }
    }
}

/// What the child of a fork learns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ChildInfo {
    /// Index of the child's slot in the arena.
    pub slot: u32,
    /// Reserved.
    pub flags: u32,
}

/// What [`OP_EXEC`] asks for. Pointers are the guest's, `argv` and `envp` already rewritten for `#!`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ExecRequest {
    /// The program, opened for reading by the shim (with `O_CLOEXEC`), already checked: regular, executable, ELF.
    pub exe_fd: i32,
    /// What `DUNIX_PLACE` of the new environment says: [`EXEC_PLACE_LOCAL`],
    /// [`EXEC_PLACE_SPREAD`], [`EXEC_PLACE_PIN`] or [`EXEC_PLACE_POLICY`]; none of these without that variable.
    pub flags: u32,
    /// `*const c_char`: the path for `AT_EXECFN`.
    pub exec_fn: u64,
    /// `*const *const c_char`, terminated by null.
    pub argv: u64,
    /// `*const *const c_char`, terminated by null.
    pub envp: u64,
    /// Signals that are ignored, bit `n - 1` for signal `n`.
    pub signals_ignored: u64,
    /// Signals that are blocked in the calling thread, bit `n - 1` for signal `n`.
    pub signals_blocked: u64,
    /// Descriptors opened since the last fork and never passed on (their offset is not shared),
    /// one bit each for 0..1024.
    pub private_fds: [u64; REMOTE_FD_WORDS],
    /// prctl(2), `PR_GET_SECUREBITS`.
    pub securebits: u32,
    /// With [`EXEC_KEEPS_PROGRAM`]: the file of the node's shim, if the caller has it open; else -1. If this is what [`OP_EXEC`] returns the caller
    /// leaves it open, too, and [`OP_START`] returns it again.
    pub shim_fd: i32,
    /// What the calling thread has set by prctl(2).
    pub settings: crate::settings::Settings,
    /// Where its pages are to come from.
    pub memory_policy: crate::settings::MemoryPolicy,
    /// Its interval timers, which an exec keeps (getitimer(2)): `struct itimerval` by `ITIMER_*` number.
    pub timers: [[u64; 4]; 3],
    /// Those that the next image inherits.
    pub record_fds: RecordFdList,
    /// For the next image.
    pub linker: LinkerHint,
}

/// What [`OP_WAIT`] found.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct WaitResult {
    /// The child.
    pub pid: u32,
    /// Its real user.
    pub uid: u32,
    /// `CLD_EXITED`, `CLD_KILLED`, `CLD_DUMPED`, `CLD_STOPPED`, `CLD_CONTINUED`.
    pub code: i32,
    /// Exit status, or the signal.
    pub status: i32,
    /// `struct rusage` of the child and its waited-for descendants.
    pub rusage: [u64; 18],
    /// The slot's `event_seq` when this was found, and how many children are left after it;
    /// [`WAIT_AGAIN`]: one of them may have something for a wait, ask again. As long as the number is the
    /// same, no wait finds anything. Written with every answer but `-ECHILD`.
    pub seq: u32,
    pub children: u32,
}

impl WaitResult {
    /// No child; what comes next is not known.
    pub const NOTHING: WaitResult = WaitResult {
        pid: 0,
        uid: 0,
        code: 0,
        status: 0,
        rusage: [0; 18],
        seq: 0,
        children: WAIT_AGAIN,
    };
}

/// See [`WaitResult::children`].
pub const WAIT_AGAIN: u32 = u32::MAX;

/// What [`OP_LOCK`] asks for.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockWish {
    /// The first byte of the file.
    pub first: u64,
    /// The last byte; `i64::MAX` for all to come.
    pub last: u64,
    /// `LOCK_*` bits.
    pub flags: u32,
    /// Padding.
    pub reserved: u32,
}

/// What a process is locking unasked, because it was granted that in this [epoch](crate::arena::NodeFacts::lock_epoch). It writes this before it
/// looks at the epoch, and the daemon reads it after changing that: so either the process asks, or the lock counts as held.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locking {
    /// The lock.
    pub wish: LockWish,
    /// The descriptor of its file.
    pub fd: i32,
    /// The process, whose memory may be another's or a copy of that; 0 while nothing is being locked.
    pub pid: u32,
}

/// A lock that is in the way.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct LockFound {
    /// The first byte.
    pub first: u64,
    /// The last byte.
    pub last: u64,
    /// [`LOCK_WRITE`] or 0.
    pub flags: u32,
    /// The process, 0 for an open file description.
    pub pid: u32,
}

/// The part of `siginfo_t` that rt_sigqueueinfo carries.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct SigInfo {
    /// `si_code`, negative.
    pub code: i32,
    /// `si_pid` as the sender gave it (not trusted: the daemon replaces it).
    pub pid: u32,
    /// `si_uid`, likewise.
    pub uid: u32,
    /// Padding.
    pub reserved: u32,
    /// `si_value`.
    pub value: u64,
}

/// One call on a remote descriptor.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct RemoteCall {
    /// 0 in a new call; the daemon sets it for the calls that follow.
    pub ticket: u64,
    /// The host's system-call number. poll stands for a look at the one descriptor: it does not wait.
    pub nr: u32,
    /// The descriptor, or with [`ON_THREAD`] the PID or TID.
    pub fd: i32,
    /// The call's further arguments, as the guest gave them. For poll: the events asked for; the
    /// result is the events found.
    pub args: [u64; 5],
    /// `DEAF_*` bits, [`AS_ONE`], [`LOADED`], and a count behind [`USABLE_SHIFT`].
    pub marks: u64,
    /// Bytes of a read or write that are done already: the call is about the rest. A call may come
    /// short at any length.
    pub done: u64,
}

/// The level of options that all sockets have (socket(7)).
const SOL_SOCKET: u64 = 1;

/// Whether an option, by its level and name, is asked of a relayed connection's home (socket(7)). Errors, time limits and marks are those of the
/// socket that brings its bytes.
#[must_use]
pub fn is_connections_option([level, option]: [u64; 2]) -> bool {
    /// `SO_ERROR`, `SO_OOBINLINE`, `SO_RCVLOWAT`, `SO_RCVTIMEO` and `SO_SNDTIMEO` in both forms, `SO_PEEK_OFF`.
    const OF_THE_SOCKET: [u64; 8] = [4, 10, 18, 20, 21, 66, 67, 42];
    level != SOL_SOCKET || !OF_THE_SOCKET.contains(&option)
}

/// Whether an option that a relayed connection's home has set is then set at the socket that brings its bytes, too: `SO_PASSCRED`, as both have to tell who sends,
/// and `SO_LINGER`, by which the shim knows that [a close may wait](OP_LINGERS).
#[must_use]
pub fn is_option_of_both([level, option]: [u64; 2]) -> bool {
    const SO_LINGER: u64 = 13;
    const SO_PASSCRED: u64 = 16;
    matches!([level, option], [SOL_SOCKET, SO_LINGER | SO_PASSCRED])
}

/// Whether a request of ioctl_tty(2) is `TCSETS`, `TCSETA` or `TCSETS2`, in one of their three forms.
#[must_use]
pub fn sets_attributes(request: u32) -> bool {
    matches!(request, 0x5402..=0x5404 | 0x5406..=0x5408 | 0x402c_542b..=0x402c_542d)
}

/// Whether one stops a process in the background (POSIX XBD 11.1.4): those, `TCSBRK`, `TCXONC`, `TCFLSH`, `TIOCSETD`, `TCSBRKP`, `TIOCSBRK`
/// and `TIOCCBRK`.
#[must_use]
pub fn changes_terminal(request: u32) -> bool {
    sets_attributes(request)
        || matches!(request, 0x5409..=0x540b | 0x5423 | 0x5425 | 0x5427 | 0x5428)
}
