//! Calls that name a file, on an object of another node (unix(7), inotify(7)): its home looks the path up as the caller would.
//!
//! The caller's root and directory go there by their paths, and are checked by their numbers. No link of `/proc` is followed: for a thread of
//! the daemon those lead to what the daemon has, outside of the tree.
//!
//! The thread that looks up does nothing else, and leaves the runtime alone: a thread which that started from it would keep its root and user.

use super::execute::{BIND, Done, INOTIFY_ADD_WATCH, value};
use super::objects::Object;
use super::sockets;
use super::waiting::until_cancelled;
use crate::host;
use crate::node::Node;
use crate::remote::naming::unix;
use dunix_guest_abi::tree;
use dunix_ids::NodeId;
use dunix_keeper::protocol::Meant;
use dunix_linux::capabilities::check_access;
use dunix_linux::stand_in::bind_as_process;
use dunix_linux::{Errno, Result, place};
use dunix_wire::processes::image::User;
use dunix_wire::processes::{CallArguments, Place, RemoteCallRequest};
use rustix::fs::{
    Access, AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, fstat, getxattr, makedev,
    openat2, statx,
};
use rustix::net::{SocketAddrUnix, SocketType, sockopt};
use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use tokio::sync::Notify;

impl Node {
    /// Where a thread of this node looks up a path. Its working directory, which may have been removed, counts only for a relative one.
    ///
    /// # Errors
    /// `ENOENT` if no other node has that place.
    pub(crate) fn place_of(&self, host_tid: u32, path: &[u8]) -> Result<Place> {
        if self.has_own_mounts(host_tid)? {
            return Err(Errno::NOENT);
        }
        let (root, root_inode) = self.directory_in_tree(host_tid, "root")?;
        let (cwd, cwd_inode) = match path.starts_with(b"/") {
            true => (root.clone(), root_inode),
            false => self.directory_in_tree(host_tid, "cwd")?,
        };
        let status = self.status_of_caller(host_tid, self.ids_base)?;
        Ok(Place { root, root_inode, cwd, cwd_inode, umask: status.umask, user: status.into() })
    }

    /// Path and number of a thread's `root` or `cwd`, by what the kernel knows already: nobody waits for the tree.
    fn directory_in_tree(&self, host_tid: u32, name: &str) -> Result<(Vec<u8>, u64)> {
        let link = format!("/proc/{host_tid}/{name}");
        let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO)?;
        let (device, inode) = (makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino);
        if !self.arena.meant(inode).is(device, inode) {
            return Err(Errno::NOENT);
        }
        Ok((self.below_root(host::link(host_tid, name)?), inode))
    }

    /// Runs a call that names a file. But for bind(2), it is made on a handle of what the path has led to.
    pub(super) async fn run_from_place(
        self: &Arc<Node>,
        from: NodeId,
        place: Place,
        (object, mut request): (Arc<Object>, RemoteCallRequest),
        cancelled: Arc<Notify>,
    ) -> Result<Done> {
        let is_connect = matches!(request.call, CallArguments::Connect { .. });
        let handle = match &mut request.call {
            CallArguments::Plain { number: BIND, input, .. } => {
                return self.bind_in(place, object, input).await;
            }
            CallArguments::Plain { number: INOTIFY_ADD_WATCH, arguments, input } => {
                let (path, mask) = (std::mem::take(input), arguments[1]);
                let handle = self.in_place(place, move || to_watch(&path, mask)).await?;
                *input = path_to(&handle);
                (arguments[1], arguments[2]) = (mask & !tree::IN_DONT_FOLLOW, input.len() as u64);
                Some(handle)
            }
            CallArguments::Connect { address, .. } | CallArguments::Send { address, .. }
                if looks_up(&object, is_connect) =>
            {
                let path = unix::path(address).ok_or(Errno::INVAL)?.to_vec();
                let look = move || usable(&path, OFlags::empty(), Access::WRITE_OK);
                let handle = self.in_place(place, look).await.map_err(left_to_caller)?;
                *address = [&unix::FAMILY[..], &path_to(&handle)[..]].concat();
                Some(handle)
            }
            CallArguments::Connect { .. } | CallArguments::Send { .. } => None,
            _ => return Err(Errno::PROTO),
        };
        // The kernel may ask this very daemon about the file, whose answer needs the runtime's threads.
        let node = self.clone();
        let run = move || {
            let _handle = handle;
            node.runtime.block_on(node.run_call(from, (object, request), &cancelled))
        };
        until_cancelled(run, &Notify::new()).await
    }

    /// bind(2) to a path, which is the socket's name, too, and so has to stay as it is.
    async fn bind_in(
        self: &Arc<Node>,
        place: Place,
        object: Arc<Object>,
        address: &[u8],
    ) -> Result<Done> {
        let path = unix::path(address).ok_or(Errno::INVAL)?.to_vec();
        let bind = move || {
            // That process would follow its own links of `/proc`, and make the file where the caller has not meant it.
            handle_on(tree::folder_of(&path), OFlags::DIRECTORY)?;
            bind_as_process(object.original.as_fd(), &SocketAddrUnix::new(&path[..])?)?;
            Ok(handle_on(&path, OFlags::NOFOLLOW).ok())
        };
        let handle = self.in_place(place, bind).await?;
        // What is not the tree's is this node's alone; without a keeper it is, too.
        if let Some(handle) = handle
            && let Err(error) = self.note_bound(handle).await
        {
            tracing::debug!(node = %self.id, %error, "a socket's name is known here only");
        }
        Ok(value(0))
    }

    /// Runs `work` on a thread of its own that is in this place, as its user.
    async fn in_place<T: Send + 'static>(
        &self,
        place: Place,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let User { uid, gid, groups } = self.own_user(&place.user)?;
        let [root, cwd] = [place.root_inode, place.cwd_inode].map(|inode| self.arena.meant(inode));
        let done = self.run_at_root((0, 0), move || {
            let (root, cwd) = (directory(&place.root, root)?, directory(&place.cwd, cwd)?);
            place::settle([root.as_fd(), cwd.as_fd()], (uid, gid), &groups, place.umask)?;
            work()
        });
        done?.await.unwrap_or(Err(Errno::IO))
    }
}

/// What connect(2) or a send says if a home has not found the file, or may not use it without the caller's capabilities. The shim of who is
/// refused looks the path up itself, and asks by a handle.
pub(crate) fn left_to_caller(errno: Errno) -> Errno {
    match errno {
        Errno::NOENT | Errno::LOOP | Errno::ACCESS => Errno::CONNREFUSED,
        errno => errno,
    }
}

/// Whether the kernel looks up the path that a socket is connected to, or else sends to.
fn looks_up(object: &Object, is_connect: bool) -> bool {
    sockets::is_unix(object)
        && (is_connect || sockopt::socket_type(&object.original) == Ok(SocketType::DGRAM))
}

/// A handle on the very directory that is meant; `ENOENT` if its path leads elsewhere by now.
fn directory(path: &[u8], meant: Meant) -> Result<OwnedFd> {
    let found = handle_on(path, OFlags::DIRECTORY).ok();
    let is_it = |found: &OwnedFd| fstat(found).is_ok_and(|stat| meant.is_found(&stat));
    found.filter(is_it).ok_or(Errno::NOENT)
}

/// A handle on what is to be watched, of which its file system is told.
fn to_watch(path: &[u8], mask: u64) -> Result<OwnedFd> {
    let flags = if mask & tree::IN_DONT_FOLLOW == 0 { OFlags::empty() } else { OFlags::NOFOLLOW };
    let handle = usable(path, flags, Access::READ_OK)?;
    let target = std::fs::canonicalize(OsStr::from_bytes(path)).ok().filter(|_| flags.is_empty());
    let target = target.as_ref().map_or(path, |target| target.as_os_str().as_bytes());
    for path in [path, tree::folder_of(target)] {
        // Only the fabric's file systems know the name.
        let _ = getxattr(path, tree::WATCHES, &mut [0; 0]);
    }
    Ok(handle)
}

/// A handle on a file that the calling thread may use so.
fn usable(path: &[u8], flags: OFlags, wanted: Access) -> Result<OwnedFd> {
    let handle = handle_on(path, flags)?;
    check_access(handle.as_fd(), wanted)?;
    Ok(handle)
}

fn handle_on(path: &[u8], flags: OFlags) -> Result<OwnedFd> {
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)
}

/// By which the daemon's other threads name the file of a handle.
fn path_to(handle: &OwnedFd) -> Vec<u8> {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into_bytes()
}
