//! sync(2) and syncfs(2), of which a kernel tells a file system in user space nothing.

use super::epoll;
use crate::doorbell::ring;
use crate::host;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::OP_SYNC;
use dunix_shim_core::{Errno, nr};

/// Has the kernel write back what was mapped, and then the volumes' nodes write to their disks.
pub(crate) fn sync(thread: &Thread, number: u64, args: [u64; 6]) -> Result<u64, Errno> {
    // SAFETY: the guest's own call, which has numbers only.
    unsafe { host::call(number, args) }?;
    match number {
        nr::SYNC => ring(OP_SYNC, [0; 4]).or(Ok(0)),
        // Its placeholder does not tell which volume it is on.
        _ if thread.process().remote.has(host::int_arg(args[0])) => ring(OP_SYNC, [0; 4]),
        _ if epoll::is_file_of_tree(args[0]) => ring(OP_SYNC, [host::fstat(args[0])?.ino, 0, 0, 0]),
        _ => Ok(0),
    }
}
