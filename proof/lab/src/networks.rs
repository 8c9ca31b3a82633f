//! Work in other network namespaces than the caller's, each time by a thread of its own: a socket stays of the one in which it was made.

use dunix_linux::clone::leave_network;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

/// Makes one, which lasts as long as its descriptor or a socket of it.
pub(crate) fn make() -> io::Result<OwnedFd> {
    apart(|| {
        leave_network()?;
        Ok(File::open("/proc/thread-self/ns/net")?.into())
    })
}

pub(crate) fn within<T: Send>(
    network: &OwnedFd,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    apart(|| {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        work()
    })
}

fn apart<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let done = std::thread::Builder::new().spawn_scoped(scope, work)?.join();
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
