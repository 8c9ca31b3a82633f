//! Listeners of unix(7), which clients find by a name.
//!
//! ```text
//!  connects wait --> the server accepts what has come --> the next node listens, and keeps the name --> the old listener refuses: who waited asks anew
//! ```
//! No file is bound twice, so the next listener only shows its path: all its clients come by the [keeper](crate::remote::naming::unix).
//!
//! Refuses: one whose file is not found in the tree, or that is of a guest's own network.

use super::images::name_in_tree;
use crate::moving::make_known;
use crate::node::Node;
use crate::remote::home::objects::file_of;
use crate::remote::home::waiting::until_cancelled;
use crate::remote::image::capture::path_of;
use crate::remote::naming::names::Adopted;
use crate::remote::naming::unix::try_address;
use crate::remote::relays::pipe_ends::CarriedEnd;
use crate::slots::Numbered;
use dunix_ids::{Ino, Pid};
use dunix_keeper::protocol::OpenSpec;
use dunix_linux::sock_diag::SocketDiag;
use dunix_linux::stand_in::listen_as_process;
use dunix_linux::{Errno, Result, place, socket_options};
use dunix_wire::processes::SharedName;
use dunix_wire::processes::image::User;
use dunix_wire::processes::rehoming::NamedImage;
use rustix::fs::{OFlags, fcntl_getfl, fstat};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt,
};
use std::ffi::OsStr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Notify;

/// Describes a listener; none if it has to stay. Blocks on the tree.
pub(super) fn image(node: &Arc<Node>, socket: &OwnedFd) -> Option<NamedImage> {
    let stat = fstat(socket).ok()?;
    // It finds none of another network.
    let backlog = SocketDiag::open().ok()?.backlog(stat.st_ino.try_into().ok()?)?;
    let own = try_address(getsockname(socket).ok()?)?;
    let (address, file) = match own.abstract_name() {
        Some(name) => (name.to_vec(), None),
        None => (path_in(&own)?, Some(file_in_tree(node, socket)?)),
    };
    let (pid, user) = peer_of(node, socket)?;
    Some(NamedImage {
        kind: sockopt::socket_type(socket).ok()?.as_raw(),
        address,
        file,
        backlog,
        is_nonblocking: fcntl_getfl(socket).ok()?.contains(OFlags::NONBLOCK),
        wants_credentials: sockopt::socket_passcred(socket).ok()?,
        settings: socket_options::settings_of(socket.as_fd()).ok()?,
        number: node.arena.shown_number(stat.st_ino).try_into().ok()?,
        owner: [stat.st_uid, stat.st_gid].map(|id| node.shown_id(id)),
        pid,
        user,
    })
}

pub(super) fn path_in(address: &SocketAddrUnix) -> Option<Vec<u8>> {
    // To one of 107 bytes rustix adds its zero.
    Some(address.path_bytes()?.split(|byte| *byte == 0).next()?.to_vec())
}

/// Whom a socket has as its peer, as guests know him.
pub(super) fn peer_of(node: &Node, socket: &OwnedFd) -> Option<(Option<Pid>, User)> {
    let ([host_pid, uid, gid], groups) = socket_options::peer_of(socket.as_fd())?;
    let id = |id: u32| node.shown_id(id);
    let user = User { uid: id(uid), gid: id(gid), groups: groups.into_iter().map(id).collect() };
    Some((node.look(|state| state.table.was_host(host_pid)), user))
}

/// What its keeper is asked for.
pub(super) fn name_of(image: &NamedImage) -> SharedName {
    match &image.file {
        Some((_, inode)) => SharedName::Socket(Ino(*inode)),
        None => SharedName::Abstract { kind: image.kind, name: image.address.clone() },
    }
}

/// Path and number of the file that clients name.
fn file_in_tree(node: &Arc<Node>, socket: &OwnedFd) -> Option<(Vec<u8>, u64)> {
    let bound = place::bound_file(socket.as_fd()).ok()?;
    let (stat, shown) = match node.names.adopted_by(file_of(bound.as_fd())?) {
        Some((handle, shown)) => (fstat(&handle).ok()?, shown),
        None => (fstat(&bound).ok()?, path_of(bound.as_fd()).ok()?),
    };
    Some((node.below_root(name_in_tree(node, &stat, shown)?), stat.st_ino))
}

impl Node {
    /// Makes a listener to which all clients come from now on. Returns it with what [`make_known`] does.
    pub(super) async fn listen_by_name(
        self: &Arc<Node>,
        image: NamedImage,
    ) -> Result<(OwnedFd, CarriedEnd)> {
        let (name, kind) = (name_of(&image), SocketType::from_raw(image.kind));
        let mut flags = SocketFlags::CLOEXEC;
        flags.set(SocketFlags::NONBLOCK, image.is_nonblocking);
        let socket = socket_with(AddressFamily::UNIX, kind, flags, None)?;
        image.settings.iter().try_for_each(|it| socket_options::set(socket.as_fd(), it))?;
        if image.wants_credentials {
            sockopt::set_socket_passcred(&socket, true)?;
            self.senders.ask();
        }
        let known = make_known(self, &socket, Numbered::Socket, (image.number, image.owner))?;
        let node = self.clone();
        let listen = move || node.listen_as(&socket, image).map(|file| (socket, file));
        let (socket, file) = until_cancelled(listen, &Notify::new()).await?;
        match file {
            Some((handle, adopted)) => self.adopt_name(&name, handle, adopted).await?,
            None => {
                self.names.has_adopted_abstract.store(true, Relaxed);
                self.note_name(name.clone(), None);
                self.take_name(name).await?;
            }
        }
        Ok((socket, known))
    }

    /// bind(2) and listen(2), on a thread that is to end soon. Returns a handle on the tree's file, and what stands for that.
    fn listen_as(&self, socket: &OwnedFd, image: NamedImage) -> Result<Option<(OwnedFd, Adopted)>> {
        let mut file = None;
        if let Some((path, inode)) = image.file {
            let (flags, meant) = (OFlags::PATH.bits().cast_signed(), Some(self.arena.meant(inode)));
            let handle =
                self.open_in_tree(&OpenSpec { path, flags, meant, ..OpenSpec::default() })?;
            let shown = path_of(handle.as_fd())?;
            let address = Path::new(OsStr::from_bytes(&image.address));
            let way = Arc::new(place::bind_apart(socket.as_fd(), address)?);
            let bound = file_of(way.as_fd()).ok_or(Errno::IO)?;
            file = Some((handle, Adopted { way, bound, shown }));
        } else {
            bind(socket, &SocketAddrUnix::new_abstract_name(&image.address)?)?;
        }
        listen_as_process(
            socket.as_fd(),
            image.backlog,
            self.become_peer(image.pid, &image.user)?,
        )?;
        Ok(file)
    }

    /// Makes a thread that is to end soon a user. The result is to be told the number of the process that stands for `pid`.
    pub(super) fn become_peer(
        &self,
        pid: Option<Pid>,
        user: &User,
    ) -> Result<impl FnOnce(u32) + use<'_>> {
        let User { uid, gid, groups } = self.own_user(user)?;
        place::become_user((uid, gid), &groups)?;
        Ok(move |host_pid: u32| {
            if let Some(pid) = pid {
                self.note_stand_in(host_pid, pid);
            }
        })
    }
}
