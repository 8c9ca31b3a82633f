//! What the processes of an image had of the fabric, and anybody may have got since: ports, locks of descriptions, and files that they
//! write by mappings. It is asked for as programs do, without waiting, when all of the image is sound and nothing of it runs.
//!
//! Refuses: to judge who may have a port (`moving/checkpoint/rights.rs`). A lock is taken by a descriptor of the process, which is the right to it.

use crate::host;
use crate::moving::make_known;
use crate::node::Node;
use crate::remote::CarriedEnd;
use crate::remote::home::objects::{Object, Purpose};
use crate::slots::Numbered;
use dunix_guest_abi::doorbell::{IS_BOUND, OP_BIND};
use dunix_ids::Pid;
use dunix_linux::Errno;
use dunix_linux::description_locks::{LockAct, PartLock};
use dunix_wire::checkpoint::{DescriptionLock, HeldListener, LISTENERS_MAX};
use dunix_wire::processes::image::RemoteKind;
use dunix_wire::processes::rehoming::ListenerImage;
use dunix_wire::processes::resident::HeldLock;
use dunix_wire::processes::{Refusal, SharedName};
use rustix::fs::{OFlags, fcntl_getfl, fstat};
use rustix::net::{AddressFamily, bind, listen};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How long it is waited that this daemon has closed a file; then its lock may outlast the process's descriptors for a while.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

/// The sockets of an image, which have no ports yet.
#[derive(Default)]
pub(crate) struct Listeners(Vec<(HeldListener, Object, CarriedEnd)>);

impl Listeners {
    /// A descriptor of one, which is made for the first who has it.
    pub(crate) fn open(&mut self, node: &Node, held: &HeldListener) -> Result<OwnedFd, Errno> {
        if let Some((_, object, _)) = self.0.iter().find(|(its, ..)| its.image == held.image) {
            return object.duplicate();
        }
        if self.0.len() == LISTENERS_MAX {
            return Err(Errno::PROTO);
        }
        let ListenerImage { socket: wanted, number, .. } = &held.image;
        let owner = [wanted.uid, wanted.gid];
        let socket = node.make_socket(wanted)?;
        let known = make_known(node, &socket, Numbered::Socket, (*number, owner))?;
        let object = Object::new(socket, Purpose::Calls(RemoteKind::Socket), Vec::new());
        let given = object.duplicate();
        self.0.push((held.clone(), object, known));
        given
    }

    /// Gives them their ports. From then on they are their processes' alone.
    pub(crate) async fn listen(self, node: &Node) -> Result<(), Refusal> {
        for (HeldListener { fd, image, .. }, object, _known) in self.0 {
            let why = match node.listen_again(&object, &image).await {
                Ok(()) => continue,
                Err(Errno::ADDRINUSE) => "is in use".to_owned(),
                Err(errno) => format!("cannot be had: {errno}"),
            };
            return Err(Refusal::Descriptor {
                fd,
                what: format!("its address {} {why}", image.address),
            });
        }
        Ok(())
    }
}

/// What one process had of files.
pub(crate) struct FileClaims {
    pub(crate) pid: Pid,
    pub(crate) host_pid: u32,
    pub(crate) locks: Vec<DescriptionLock>,
    pub(crate) mapped: Vec<SharedName>,
}

impl FileClaims {
    /// Takes it again. All of it ends with the process.
    pub(crate) async fn take(self, node: &Arc<Node>) -> Result<(), Refusal> {
        let FileClaims { pid, host_pid, locks, mapped } = self;
        for held in locks {
            let what = match node.lock_again(pid, host_pid, held).await {
                Ok(()) => continue,
                Err(Errno::AGAIN) => "a file that is locked by others".to_owned(),
                Err(errno) => format!("a file that cannot be locked: {errno}"),
            };
            return Err(Refusal::Descriptor { fd: held.lock.fd, what });
        }
        for name in mapped {
            let keeper = node.other_keeper_of(pid, name, true, &tokio::sync::Notify::new()).await;
            if let Some(other) = keeper.map_err(|_| Refusal::NodeNotLive)? {
                let mapping = format!("a file that processes of {other} have mapped for writing");
                return Err(Refusal::SharedMemory { mapping });
            }
        }
        Ok(())
    }
}

impl Node {
    async fn listen_again(&self, object: &Object, image: &ListenerImage) -> Result<(), Errno> {
        let address = bytes_of(image.address);
        if self.prepare_port(object, OP_BIND, &address).await? != IS_BOUND {
            bind(&object.original, &image.address)?;
        }
        if image.socket.is_datagram { Ok(()) } else { listen(&object.original, image.backlog) }
    }

    async fn lock_again(
        self: &Arc<Node>,
        pid: Pid,
        host_pid: u32,
        held: DescriptionLock,
    ) -> Result<(), Errno> {
        let (node, HeldLock { fd, is_exclusive, first, last }) = (self.clone(), held.lock);
        let take = move || -> Result<Arc<Object>, Errno> {
            let file = host::take_fd(host_pid, fd)?;
            // The authority is asked before the kernel.
            if fcntl_getfl(&file)?.contains(OFlags::PATH)
                || !node.is_in_tree(&file, &fstat(&file)?)?
            {
                return Err(Errno::BADF);
            }
            Ok(Arc::new(Object::new(file, Purpose::Calls(RemoteKind::File), Vec::new())))
        };
        let object = self.runtime.spawn_blocking(take).await.unwrap_or(Err(Errno::IO))?;
        let (is_exclusive, never) = (Some(is_exclusive), Notify::new());
        let act = match held.is_whole {
            true => LockAct::Whole(is_exclusive),
            false => LockAct::Set(PartLock { is_exclusive, first, last, pid: 0 }),
        };
        self.lock_at_home(&object, (pid, pid), (act, false), &never).await?;
        // When the process closes the file, the lock is to end.
        let closed = object.original.closed();
        drop(object);
        let _ = tokio::time::timeout(CLOSED_WITHIN, closed).await;
        Ok(())
    }
}

/// `struct sockaddr_in` or `sockaddr_in6`.
fn bytes_of(address: SocketAddr) -> Vec<u8> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let mut bytes = [family.as_raw().to_ne_bytes(), address.port().to_be_bytes()].concat();
    match address {
        SocketAddr::V4(it) => bytes.extend(it.ip().octets().into_iter().chain([0_u8; 8])),
        SocketAddr::V6(it) => {
            bytes.extend([0_u8; 4]);
            bytes.extend(it.ip().octets().into_iter().chain(it.scope_id().to_ne_bytes()));
        }
    }
    bytes
}
