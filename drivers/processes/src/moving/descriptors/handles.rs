//! Handles (`O_PATH`) that have stayed at a node to which their process comes back. seccomp_unotify(2) gives none, so each travels in a message
//! (unix(7)): the process gets a socket in its place, and exchanges that for what it brings.

use crate::moving::parked::syscalls::{CLOSE, DUP3, RECVMSG, int};
use crate::moving::process::restore::Batch;
use dunix_linux::Result;
use dunix_wire::processes::DescriptorImage;
use rustix::fs::{OFlags, fcntl_getfl};
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
    sendmsg, socketpair,
};
use std::collections::BTreeSet;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

/// Of control data with one descriptor, and of `struct msghdr`.
const CONTROL_BYTES: usize = 24;
const HEADER_BYTES: usize = 56;

/// Puts sockets in the places of handles. Returns the numbers that each of these has in the process.
pub(crate) fn wrap(descriptors: &mut [OwnedFd], numbers: &[Vec<i32>]) -> Result<Vec<Vec<i32>>> {
    let mut wrapped = Vec::new();
    for (fd, its) in descriptors.iter_mut().zip(numbers) {
        if fcntl_getfl(fd.as_fd())?.contains(OFlags::PATH) {
            *fd = socket_bringing(fd)?;
            wrapped.push(its.clone());
        }
    }
    Ok(wrapped)
}

/// Has a process take its handles, which has the numbers of `all` and no others by then.
pub(crate) fn receive(batch: &mut Batch, wrapped: &[Vec<i32>], all: &[DescriptorImage]) {
    if wrapped.is_empty() {
        return;
    }
    let used: BTreeSet<i32> = all.iter().map(|image| image.fd).collect();
    // The kernel gives what is received the lowest free number.
    let free = (0..i32::MAX).find(|fd| !used.contains(fd)).map_or(u64::MAX, int);
    for numbers in wrapped {
        let Some(&socket) = numbers.first() else { continue };
        let script = batch.room(1, CONTROL_BYTES + HEADER_BYTES);
        let control = script.put(&[0; CONTROL_BYTES]);
        let header = script.put_words(&[0, 0, 0, 0, control, CONTROL_BYTES as u64, 0]);
        script.must("receiving a handle", RECVMSG, [int(socket), header, 0, 0, 0, 0]);
        for &number in numbers {
            batch.room(1, 0).must("placing a handle", DUP3, [free, int(number), 0, 0, 0, 0]);
        }
        batch.room(1, 0).must("closing a handle", CLOSE, [free, 0, 0, 0, 0, 0]);
    }
}

fn socket_bringing(handle: &OwnedFd) -> Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::DGRAM, flags, None)?;
    let handles = [handle.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&handles));
    sendmsg(&ours, &[], &mut control, SendFlags::empty())?;
    Ok(theirs)
}
