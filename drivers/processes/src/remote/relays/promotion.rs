//! A standard input or output gets the relay that it was refused at its exec, when the parent still had it: who starts a program by vfork(2),
//! or waits to hear how the exec went, closes the child's ends only afterwards.
//!
//! ```text
//!  many calls --Relay--> home: has nobody else the end? --keeps it for a relay--> the descriptor is exchanged --> the relay begins
//!       ^------------- no: again after as many more ---'
//! ```
//! The process waits in its ring meanwhile, so it gives the end to nobody; and no byte is touched before it has the new one.
//!
//! Refuses: all but the read end of a pipe and a socket of a pair, which block; a process that has moved; and one in which anything else may
//! refer to the placeholder: a second descriptor, a second thread, an epoll set.

use super::pipe_ends::Link;
use crate::call::DoorbellCall;
use crate::host;
use crate::moving::{Begin, MadeConnection, MadePipe, empty_pipe_image, new_to_relay, relayable};
use crate::node::{Node, State};
use crate::remote::holder::arguments::{READ, READV, WRITE, WRITEV};
use crate::remote::home::objects::reopen;
use crate::remote::image::capture::{has_unix_name, is_anonymous, path_of};
use crate::remote::image::fdinfo;
use crate::remote::{Holders, Object, Offer, Purpose, RemoteFd, StandsFor};
use dunix_guest_abi::doorbell::{REMOTE_ANEW, REMOTE_OWN_PIPE, REMOTE_OWN_SOCKET, RemoteCall};
use dunix_ids::{NodeId, ObjectId, Pid};
use dunix_linux::{Errno, Result};
use dunix_wire::processes::image::{DESCRIPTORS_MAX, RemoteKind};
use dunix_wire::processes::rehoming::PipeLink;
use dunix_wire::processes::relay::{Direction, EndImage};
use dunix_wire::processes::resident::{ConnectionImage, PipeImage};
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall, ProcessesMessage};
use rustix::fs::OFlags;
use rustix::net::AddressFamily;
use rustix::net::sockopt::{Timeout, socket_domain, socket_oobinline, socket_timeout};
use rustix::pipe::fcntl_getpipe_size;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

/// At which call the home is first asked, which looks at all of its processes for it; then whenever their number has doubled.
const MANY_CALLS: u64 = 256;

impl State {
    /// Holder: counts a call to another node, and says whether a relay is to be asked for before it is made.
    pub(crate) fn is_relay_due(&mut self, pid: Pid, asked: &RemoteCall, fd: RemoteFd) -> bool {
        let which = match (asked.fd, asked.nr, fd.what) {
            _ if asked.done != 0 => return false,
            (0, READ | READV, RemoteKind::Pipe | RemoteKind::Socket) => 0,
            (1, WRITE | WRITEV, RemoteKind::Socket) => 1,
            _ => return false,
        };
        let Some(local) = self.locals.get_mut(&pid) else { return false };
        let calls = &mut local.remote.standard_calls[which];
        *calls += 1;
        *calls >= MANY_CALLS && calls.is_power_of_two()
    }
}

impl Node {
    /// Holder: gives the caller's descriptor a relay if it may have one. Either way he makes his call anew.
    pub(crate) fn ask_for_relay(self: &Arc<Node>, ring: DoorbellCall, number: i32) {
        let node = self.clone();
        self.runtime.spawn(async move {
            let answer = node.try_get_relay(&ring, number).await;
            ring.answer(answer.unwrap_or(REMOTE_ANEW));
        });
    }

    async fn try_get_relay(self: &Arc<Node>, ring: &DoorbellCall, number: i32) -> Option<i64> {
        let caller = ring.caller().ok()?;
        let (pid, host_pid) = (caller.pid, caller.host_pid);
        let (called, times) = self.sole_hold(pid, number)?;
        let is_free = self.runtime.spawn_blocking(move || is_exchangeable(host_pid, number));
        is_free.await.ok()?.then_some(())?;
        let (home, call) = (called.home, ProcessesCall::Relay { object: called.serial, times });
        let answer = self.insist(home, &call).await?;
        let ProcessesAnswer::ToRelay(Some((serial, image))) = answer else { return None };
        if self.sole_hold(pid, number) == Some((called, times))
            && let Ok(answer) = self.exchange_end(ring, number, ObjectId { home, serial }, *image)
        {
            return Some(answer);
        }
        self.tell(home, &ProcessesMessage::RemoteClosed { object: serial, pid, times: 1 });
        None
    }

    /// The object of a descriptor of a program that has started here, and how often it has come, if this node has no other one of it.
    fn sole_hold(&self, pid: Pid, number: i32) -> Option<(ObjectId, u32)> {
        let object = self.look(|state| {
            let local = state.locals.get(&pid)?;
            let object = local.remote.get(number)?.object;
            let is_sole = local.remote.came_by.as_ref()?.is_exec()
                && local.remote.fds.values().filter(|fd| fd.object == object).count() == 1
                && !local.was_taken_from
                && !state.sharers.contains(&pid);
            is_sole.then_some(object)
        })?;
        let mut its = self.only_held_by(&[pid], object.home).into_iter();
        its.find(|(serial, _)| *serial == object.serial).map(|(_, times)| (object, times))
    }

    /// Puts an end with a relay of an object in the place of the caller's descriptor; what he is answered. On an error all is as it was.
    fn exchange_end(
        self: &Arc<Node>,
        ring: &DoorbellCall,
        number: i32,
        object: ObjectId,
        image: EndImage,
    ) -> Result<i64> {
        let pid = ring.caller()?.pid;
        let (pending, answer) = match image {
            EndImage::Reader { pipe, flags } => {
                let (made, _) = MadePipe::make(self, &PipeImage { relay: None, ..pipe })?;
                let link = PipeLink { object, direction: Direction::Read, drains: false };
                let pending = made.link(self, link, 0)?;
                ring.set_fd(made.open(flags)?.as_fd(), number)?;
                (pending, REMOTE_OWN_PIPE)
            }
            EndImage::Socket(socket) => {
                let image = ConnectionImage::new(object, socket);
                let (made, begin) = MadeConnection::make(self, &image, StandsFor::Pair)?;
                let Begin::Relay(pending) = begin else { return Err(Errno::PROTO) };
                ring.set_fd(made.open()?.as_fd(), number)?;
                self.with(|state, _| {
                    if let Some(local) = state.locals.get_mut(&pid) {
                        local.remote.add_relay(pending.relay.clone());
                    }
                });
                (pending, REMOTE_OWN_SOCKET)
            }
        };
        drop(self.close_remote(pid, &[number]));
        self.start_relay(pid, pending);
        Ok(answer)
    }

    /// Home: keeps an end for a relay as well, if nobody has it but a node to which it has come so many times. Looks at all processes.
    pub(crate) fn keep_to_relay(
        self: &Arc<Node>,
        serial: u64,
        holder: NodeId,
        times: u32,
    ) -> Option<(u64, Box<EndImage>)> {
        let object = self.homes.get_staying(serial)?;
        let (file, flags) = (object.file()?, self.heralds.flags_of(&object.original).ok()?);
        let special = OFlags::NONBLOCK | OFlags::ASYNC | OFlags::DIRECT | OFlags::PATH;
        let only_writes =
            |link: &Option<Link>| matches!(link, Some(Link::Inlet(_) | Link::Intake(..)));
        // Before the processes are looked at and after: see `image/sharers.rs`.
        let is_its_own = || {
            self.homes.is_all_at(serial, holder, times)
                && self.homes.of_file(file).len() == 1
                && self.homes.carried.links(file).iter().all(only_writes)
        };
        let since = self.homes.now();
        (!flags.intersects(special) && self.homes.relays(serial).is_empty() && is_its_own())
            .then_some(())?;
        let (own, mut image) = match object.purpose {
            Purpose::Calls(RemoteKind::Pipe) => self.sole_reader(&object.original, flags)?,
            Purpose::Calls(RemoteKind::Socket) => self.sole_socket(&object, holder)?,
            _ => return None,
        };
        (is_its_own() && !self.homes.has_let_go(file, since)).then_some(())?;
        let mut offer = Offer::new(self.clone(), holder);
        let kept = offer.keep(Object::new(own, Purpose::Relay, Vec::new())).ok()?;
        if let EndImage::Reader { pipe, .. } = &mut image {
            // Anew, now that the end is kept: see `relays/capacity.rs`.
            pipe.capacity = fcntl_getpipe_size(&object.original).ok()?.try_into().ok()?;
        }
        // Who gives it another home from now on finds the further end.
        self.homes.get_staying(serial)?;
        offer.was_taken();
        Some((kept, Box::new(image)))
    }

    /// A relay's end of a pipe, if processes here only write bytes to that.
    fn sole_reader(&self, end: &OwnedFd, flags: OFlags) -> Option<(OwnedFd, EndImage)> {
        (is_anonymous(end) && flags & OFlags::RWMODE == OFlags::RDONLY).then_some(())?;
        let (pipe, link) = (empty_pipe_image(self, end)?, path_of(end.as_fd()).ok()?);
        let how = (OFlags::RWMODE | OFlags::DIRECT).bits();
        let writes = |&(pid, number): &(u32, i32)| {
            fdinfo::of(pid, number)
                .is_ok_and(|info| fdinfo::flags(&info) & how == OFlags::WRONLY.bits())
        };
        Holders::of(self, [link.clone()]).of_link(&link)?.iter().all(writes).then_some(())?;
        let own = reopen(end.as_fd(), OFlags::RDONLY).ok()?;
        Some((own, EndImage::Reader { pipe, flags: flags.bits() }))
    }

    /// A socket of a pair for a relay, if no process here has it, and its holder makes no calls on the other one.
    fn sole_socket(&self, object: &Object, holder: NodeId) -> Option<(OwnedFd, EndImage)> {
        let fd = object.duplicate().ok()?;
        let is_plain = socket_domain(&fd) == Ok(AddressFamily::UNIX)
            && !has_unix_name(&fd)
            && socket_oobinline(&fd) == Ok(false)
            && [Timeout::Recv, Timeout::Send].iter().all(|it| socket_timeout(&fd, *it) == Ok(None))
            && new_to_relay(self, &fd, &self.homes.called_by(holder)).is_some();
        is_plain.then_some(())?;
        let (_, own, image) = relayable(self, vec![(0, fd)]).pop()?;
        Some((own, EndImage::Socket(image)))
    }
}

/// Whether nothing of a process that waits in its ring can be watching a descriptor, which has no `FD_CLOEXEC` to lose.
fn is_exchangeable(host_pid: u32, number: i32) -> bool {
    let is_plain = |one: &fdinfo::Descriptor| match one.number == number {
        true => one.flags & OFlags::CLOEXEC.bits() == 0,
        false => host::link(host_pid, &format!("fd/{}", one.number))
            .is_ok_and(|link| !link.starts_with(b"anon_inode:")),
    };
    host::threads_of(host_pid).len() == 1
        && fdinfo::descriptors(host_pid, DESCRIPTORS_MAX).is_ok_and(|all| all.iter().all(is_plain))
}
