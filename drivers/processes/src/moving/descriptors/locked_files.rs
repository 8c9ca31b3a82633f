//! Files of the tree that an arriving process has locked (fcntl(2), `F_SETLK`) and that go by no name. Their descriptions stay at their homes,
//! which execute the calls. But the placeholder is the file itself, opened by its number, so that this kernel keeps and ends the locks.
//!
//! Invariant: nothing is opened so for a checkpoint, whose numbers may be anybody's.

use crate::moving::parked::script::host;
use crate::node::Node;
use crate::remote::Rebuilt;
use dunix_linux::Errno;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::LockedFile;
use rustix::{fd::OwnedFd, fs::OFlags};

/// Puts the files in the place of the placeholders that the process would open.
pub(crate) async fn open(
    node: &Node,
    files: &[LockedFile],
    rebuilt: &mut Rebuilt,
) -> Result<(), Refusal> {
    for &LockedFile { fd, inode, access } in files {
        // What comes home has none.
        let Some(at) = rebuilt.opens.iter().position(|it| it.numbers.contains(&fd)) else {
            continue;
        };
        let file = node.open_by_number(inode, OFlags::from_bits_retain(access)).await;
        rebuilt.descriptors.push(file.map_err(|errno| host(errno, "opening a locked file"))?);
        rebuilt.numbers.push(rebuilt.opens.remove(at).numbers);
    }
    Ok(())
}

impl Node {
    /// Opens a regular file of the tree with this daemon's rights.
    pub(crate) async fn open_by_number(&self, ino: u64, access: OFlags) -> Result<OwnedFd, Errno> {
        let extension = self.extension.clone();
        let opening = self.runtime.spawn_blocking(move || extension.open_by_number(ino, access));
        opening.await.unwrap_or(Err(Errno::IO))
    }
}
