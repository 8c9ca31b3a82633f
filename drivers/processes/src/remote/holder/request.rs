//! What a ring of `OP_REMOTE` asks for: it is read from the guest here, and [carried out](super::calls) there.

use super::arguments::{
    self, FCNTL, FIONREAD, IOCTL, LISTEN, LSEEK, MMAP, OPENAT, OWN_OFFSET, PREADV2, PWRITEV2, READ,
    READV, WRITE, WRITEV,
};
use crate::call::Caller;
use crate::host;
use crate::moving::MapWish;
use crate::node::Node;
use crate::remote::home::deferred_close::Aside;
use crate::remote::home::execute::{BIND, INOTIFY_ADD_WATCH};
use crate::remote::home::flock::FLOCK;
use crate::remote::home::owners::is_by_rights;
use crate::remote::home::paths::left_to_caller;
use crate::remote::home::spread;
use crate::remote::locality::visit::Wanted;
use crate::remote::naming::datagrams::Letter;
use crate::remote::naming::listing::Folder;
use crate::remote::naming::shm::NamedCall;
use crate::remote::naming::unix;
use crate::remote::{Passed, RemoteFd};
use crate::terminal::Deaf;
use dunix_guest_abi::doorbell::{
    BIND_SHARED, CONNECT_NAMED, GO_HOME, IPC_GET, IPC_GOT, IPC_USE, MAP_FILE, MEMORY_LINK,
    MEMORY_LINK_AS, MEMORY_LIST, MEMORY_LOOK, MEMORY_OPEN, MEMORY_REACH, MEMORY_UNLINK, ON_THREAD,
    PATH_BYTES, RemoteCall, SEND_NAMED, TERMINAL_LIST, TERMINAL_LOOK, TERMINAL_MADE, TERMINAL_OPEN,
    TERMINAL_REACH, UNPROTECT_FILES, USE_DEVICE, WATCH_LOOK,
};
use dunix_ids::{NodeId, Pid};
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::{Errno, Result, plain_calls};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::{
    CallArguments, CallContext, CallOutcome, CallerJob, MemoryAct, ThreadQuestion,
};
use std::os::fd::OwnedFd;

/// What a ring comes to.
pub(super) enum Turn {
    /// With the descriptors that it sends.
    Begin(RemoteFd, CallerJob, CallArguments, Option<Box<CallContext>>, Vec<i32>),
    Done(NodeId, CallOutcome, Vec<Passed>),
    NotYet,
    /// It opens the FIFO that its descriptor is a handle on, with these flags.
    Open(i32, u64),
    /// It connects its socket, which has the second name, to what has this address.
    Connect(Vec<u8>, Vec<u8>),
    /// It binds its socket to an address whose port another node may have.
    Bind(Vec<u8>),
    /// It sends a datagram to a name.
    Send(Box<Letter>),
    /// It uses a name of shared memory.
    Name(NamedCall),
    /// It lists a folder, behind a position, in so many bytes.
    List(Folder, u64, u64),
    /// It has made a terminal.
    Number,
    /// It opens the terminal of this number with these flags, or else describes it.
    Terminal(u32, Option<u32>),
    /// It is about to use what may be another node's.
    Go(Wanted),
    /// It asks about what may be another node's.
    Ask(ThreadQuestion),
    /// It asks how its epoll set, the first, watches its descriptor.
    Member(i32, i32),
    /// It maps what another node has.
    Map(RemoteFd, MapWish),
    /// It makes this range writable, in which files may be mapped.
    Unprotect(std::ops::Range<u64>),
    /// Nothing is left to do: the outcome.
    Ended(i64),
    /// It reads, writes, cuts or seals this file of memory, of which other nodes may have pages.
    Spread(OwnedFd, CallArguments),
    /// The host's own descriptor does it.
    Local,
}

impl Node {
    pub(super) fn turn(
        &self,
        caller: Caller,
        memory: &GuestMemory,
        asked: &RemoteCall,
    ) -> Result<Turn> {
        let Caller { pid, tid, host_pid, .. } = caller;
        if asked.ticket != 0 {
            return self.with(|state, _| state.outcome(pid, asked.ticket));
        }
        if asked.nr == CONNECT_NAMED {
            let address = arguments::address(memory, asked.args[0], asked.args[1])?;
            let own_name = arguments::own_name(memory, asked.args[4])?;
            return Ok(Turn::Connect(address, own_name));
        }
        if asked.nr == BIND_SHARED {
            return Ok(Turn::Bind(arguments::address(memory, asked.args[0], asked.args[1])?));
        }
        if asked.nr == SEND_NAMED {
            let job = self.look(|state| state.job_of(pid)).ok_or(Errno::SRCH)?.deaf(asked.marks);
            return Ok(Turn::Send(self.read_letter(caller, memory, asked, job)?.into()));
        }
        if asked.nr == OPENAT {
            return Ok(Turn::Open(asked.fd, asked.args[0]));
        }
        if asked.nr == IPC_USE && self.has_segment(&Wanted::numbered(asked.args)?) {
            return Ok(Turn::Local);
        }
        if asked.nr == IPC_GET {
            let wanted = match Wanted::queue(memory, asked.args)? {
                Some(queue) => queue,
                None => Wanted::object(asked.args)?,
            };
            let is_due = self.try_get_here((pid, tid), &wanted);
            return Ok(if is_due { Turn::Local } else { Turn::Go(wanted) });
        }
        if asked.nr == USE_DEVICE {
            let path = memory.read_string(asked.args[0], PATH_BYTES)?;
            let node = self.node_of_device(&path, asked.args[1] != 0);
            return Ok(node.map_or(Turn::Local, |node| Turn::Go(Wanted::Device(node))));
        }
        if asked.nr == WATCH_LOOK {
            let [set, fd, ..] = asked.args.map(arguments::int);
            return Ok(Turn::Member(set, fd));
        }
        if asked.nr == TERMINAL_MADE {
            return Ok(Turn::Number);
        }
        if matches!(asked.nr, TERMINAL_OPEN | TERMINAL_LOOK | TERMINAL_REACH) {
            let [number, flags, ..] = asked.args.map(low_half);
            return Ok(match asked.nr {
                _ if self.terminal_numbers.has(number) => Turn::Local,
                TERMINAL_REACH => Turn::Go(Wanted::Terminal(number)),
                _ => Turn::Terminal(number, (asked.nr == TERMINAL_OPEN).then_some(flags)),
            });
        }
        if asked.nr == IPC_USE {
            let wanted = Wanted::numbered(asked.args)?;
            return Ok(if self.mesh.is_some() { Turn::Go(wanted) } else { Turn::Local });
        }
        if asked.nr == IPC_GOT {
            self.note_number((pid, tid), asked.args)?;
            return Ok(Turn::Local);
        }
        let wish = MapWish { fd: asked.fd, args: asked.args };
        if matches!(asked.nr, MMAP | MAP_FILE)
            && let Some(outcome) = self.take_mapped(pid, &wish)
        {
            return Ok(Turn::Ended(outcome));
        }
        if asked.nr == MAP_FILE {
            return match self.mesh {
                Some(_) => Ok(Turn::Go(Wanted::File(host::take_fd(host_pid, asked.fd)?, wish))),
                None => Ok(Turn::Local),
            };
        }
        if asked.nr == UNPROTECT_FILES {
            let [start, bytes, ..] = asked.args;
            return Ok(Turn::Unprotect(start..start.saturating_add(bytes)));
        }
        if asked.nr & ON_THREAD != 0 {
            let id = Pid::new(asked.fd.cast_unsigned()).ok_or(Errno::SRCH)?;
            let (number, arguments) = (asked.nr & !ON_THREAD, asked.args);
            self.check_has_memory(number, id)?;
            let question = ThreadQuestion { id, number, arguments, order: None };
            return Ok(match plain_calls::is_on_thread(number) {
                true => Turn::Ask(self.with_order(caller.host_tid, memory, question)?),
                false => Turn::Go(Wanted::Process(id)),
            });
        }
        if matches!(asked.nr, MEMORY_LIST | TERMINAL_LIST) {
            let folder = if asked.nr == MEMORY_LIST { Folder::Memory } else { Folder::Terminals };
            let lists = Turn::List(folder, asked.args[0], asked.args[1]);
            return Ok(if self.mesh.is_some() { lists } else { Turn::Local });
        }
        if let Some(mut act) = act_on_name(asked) {
            if let MemoryAct::LinkAs(name) = &mut act {
                let path = memory.read_string(asked.args[1], PATH_BYTES)?;
                *name = NamedCall::new(&path, MemoryAct::Link).ok_or(Errno::XDEV)?.name;
            }
            let path = memory.read_string(asked.args[0], PATH_BYTES)?;
            let named = NamedCall::on_any(&path, act).filter(|_| self.mesh.is_some());
            return Ok(named.map_or(Turn::Local, Turn::Name));
        }
        let fd = self.look(|state| state.locals.get(&pid)?.remote.get(asked.fd));
        let fd = fd.or_else(|| self.connection_of(host_pid, asked));
        let Some(fd) = fd else { return self.turn_here(host_pid, memory, asked) };
        if asked.nr == GO_HOME {
            let goes = Turn::Go(Wanted::Home(fd.object.home));
            let is_opened = matches!(
                fd.what,
                RemoteKind::File | RemoteKind::Proc | RemoteKind::Pipe | RemoteKind::Queue
            );
            let is_left_folder = fd.what == RemoteKind::Directory && !fd.is_open_here;
            return (is_opened || is_left_folder).then_some(goes).ok_or(Errno::INVAL);
        }
        if fd.is_open_here && !is_about_description(asked, fd.what) {
            return Ok(Turn::Local);
        }
        check_kind(asked, fd.what)?;
        if asked.nr == MMAP {
            return Ok(Turn::Map(fd, wish));
        }
        let job = self.look(|state| state.job_of(pid)).ok_or(Errno::SRCH)?.deaf(asked.marks);
        let sent = arguments::descriptors(memory, asked)?;
        let mut arguments = match arguments::read(memory, asked)? {
            CallArguments::Plain { number: LISTEN, arguments: [backlog, ..], .. } => {
                CallArguments::Listen {
                    backlog: arguments::int(backlog),
                    user: self.user_of(caller.host_tid)?,
                }
            }
            CallArguments::Connect { address, .. } if address.starts_with(&unix::FAMILY) => {
                CallArguments::Connect { address, user: Some(self.user_of(caller.host_tid)?) }
            }
            arguments => arguments,
        };
        self.name_sender(caller, arguments::credentials(memory, asked)?, &mut arguments)?;
        if let CallArguments::Plain { number: BIND, input, .. } = &arguments {
            self.check_port(caller.host_tid, input)?;
        }
        let context = if is_by_rights(fd.what, &arguments) {
            Some(CallContext::ByRights(self.file_rights(caller.host_tid)?))
        } else if let Some(name) = file_named(fd.what, &arguments) {
            let place = match arguments {
                CallArguments::Plain { .. } => self.place_of(caller.host_tid, name)?,
                _ => self.place_of(caller.host_tid, name).map_err(left_to_caller)?,
            };
            Some(CallContext::At(place))
        } else {
            None
        };
        Ok(Turn::Begin(fd, job, arguments, context.map(Box::new), sent))
    }

    /// The same for a descriptor of this node. Unless it is of spread memory, a move has just brought its process to the object's home, or the
    /// shim's word is old.
    fn turn_here(&self, host_pid: u32, memory: &GuestMemory, asked: &RemoteCall) -> Result<Turn> {
        if spread::is_the_daemons(asked.nr, asked.args[0])
            && self.shared.has_files()
            && let Ok(file) = host::take_fd(host_pid, asked.fd)
        {
            if self.replica_of_file(&file).is_some() {
                return Ok(Turn::Spread(file, arguments::read(memory, asked)?));
            }
            drop(Aside::from(file));
        }
        Ok(Turn::Local)
    }
}

/// What a call does with a name of shared memory, if it does.
pub(super) fn act_on_name(asked: &RemoteCall) -> Option<MemoryAct> {
    let [_, flags, mode, ..] = asked.args.map(low_half);
    match asked.nr {
        MEMORY_OPEN => Some(MemoryAct::Open { flags, mode }),
        MEMORY_LOOK => Some(MemoryAct::Look { follows: asked.args[1] != 0 }),
        MEMORY_LINK if asked.args[1] != 0 => Some(MemoryAct::Replace),
        MEMORY_LINK => Some(MemoryAct::Link),
        // The name is read from the guest.
        MEMORY_LINK_AS => Some(MemoryAct::LinkAs(Vec::new())),
        MEMORY_UNLINK => Some(MemoryAct::Unlink),
        MEMORY_REACH => Some(MemoryAct::Reach { makes: asked.args[1] != 0 }),
        _ => None,
    }
}

fn low_half(word: u64) -> u32 {
    u32::try_from(word & 0xffff_ffff).unwrap_or(0)
}

/// The path by which a call names a file (unix(7), inotify(7)): the home must not look where its own daemon is.
fn file_named(what: RemoteKind, call: &CallArguments) -> Option<&[u8]> {
    let address = match call {
        CallArguments::Connect { address, .. } | CallArguments::Send { address, .. } => address,
        CallArguments::Plain { number: BIND, input, .. } => input,
        CallArguments::Plain { number: INOTIFY_ADD_WATCH, input, .. } => return Some(input),
        _ => return None,
    };
    let name = address.strip_prefix(&unix::FAMILY).filter(|_| what == RemoteKind::Socket)?;
    (*name.first()? != 0).then_some(name)
}

/// Refuses what no pipe or socket can do, without asking its home: some programs call isatty(3) or lseek(2) for each line, and bash asks for
/// the window's size after each command.
fn check_kind(asked: &RemoteCall, what: RemoteKind) -> Result<()> {
    const TCGETS: u32 = 0x5401;
    const TIOCGWINSZ: u32 = 0x5413;
    /// The last that lseek(2) knows.
    const SEEK_HOLE: u32 = 4;
    let is_stream = matches!(what, RemoteKind::Pipe | RemoteKind::Socket);
    match asked.nr {
        IOCTL if is_stream && matches!(low_half(asked.args[0]), TCGETS | TIOCGWINSZ) => {
            Err(Errno::NOTTY)
        }
        LSEEK if is_stream && low_half(asked.args[1]) <= SEEK_HOLE => Err(Errno::SPIPE),
        _ => Ok(()),
    }
}

/// Whether a call on a file that is open here too is about what its holders share: flags and locks
/// of the description, and but for a directory the offset.
fn is_about_description(asked: &RemoteCall, what: RemoteKind) -> bool {
    match asked.nr {
        FCNTL | FLOCK => true,
        _ if what == RemoteKind::Directory => false,
        IOCTL => low_half(asked.args[0]) == FIONREAD,
        READ | READV | WRITE | WRITEV | LSEEK => true,
        // Only the kernel that has made the last write knows where the end is (`RWF_APPEND`).
        PWRITEV2 if asked.args[4] != 0 => true,
        PREADV2 | PWRITEV2 => asked.args[2] == OWN_OFFSET,
        _ => false,
    }
}
