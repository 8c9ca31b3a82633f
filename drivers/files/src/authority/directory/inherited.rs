//! Numbers that an earlier authority has given. What nodes say of them is checked when they are first used: a kernel knows far more than it will use.
//!
//! Invariant: nothing is done by such a number before its name has led to a file with the same inode number, kind and birth.

use super::{Ask, Directory, Fail, Store};
use dunix_ids::{Ino, NodeId};
use dunix_volume::HostId;
use dunix_wire::files::{Errno, FileRequest, Heritage, OWN_HANDLE};

/// Greater handles are lies.
const HANDLE_MAX: u64 = OWN_HANDLE / 2;

impl<S: Store> Directory<S> {
    pub(super) fn take_heritage(&self, node: NodeId, heritage: &Heritage) {
        let state = &mut *self.state();
        state.holders.doubt(node);
        state.next_handle = state.next_handle.max(heritage.last_handle.min(HANDLE_MAX) + 1);
        heritage.files.iter().for_each(|file| state.places.inherit(file));
    }

    /// Checks a number if it is inherited. To be called by who [uses names](Directory::using_names).
    pub(super) fn prove(&self, ino: Ino) -> Result<(), Errno> {
        if !self.state().places.is_alleged(ino) {
            return Ok(());
        }
        let file = self.locate(ino)?;
        let (id, kind, birth) = self.store.origin(&file)?;
        let places = &mut self.state().places;
        places.prove(id, kind, birth);
        places.file(ino).map(drop)
    }

    /// A file has just been made: no inherited number stands for it.
    pub(super) fn disinherit(&self, id: HostId) {
        let state = &mut *self.state();
        if let Some(former) = state.places.ino_of(id).filter(|ino| state.places.is_alleged(*ino)) {
            state.forget(former);
        }
    }
}

impl<S: Store> Ask<'_, S> {
    pub(super) fn prove_all(self, request: &FileRequest) -> Result<(), Fail> {
        for ino in request.inodes() {
            if self.directory.state().places.is_alleged(ino) {
                self.may_take_long()?;
                let _names = self.directory.using_names();
                self.directory.prove(ino)?;
            }
        }
        Ok(())
    }
}
