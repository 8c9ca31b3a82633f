//! The authority says where a file is, and a node that [reads straight](crate::straight) finds it there.
//!
//! Invariant: that is said only of a file that the authority has open, so that no other one gets its inode number, and that nobody has open for
//! writing. Refuses: claims, which may outlast their opens.

use super::{Directory, Store};
use dunix_ids::Ino;
use dunix_wire::files::{Engine, Kind, Whereabouts};
use std::fs::File;

impl<S: Store> Directory<S> {
    pub(super) fn tell_whereabouts(&self, ino: Ino, engine: &Engine) -> Option<Whereabouts> {
        if self.engine.get_or_init(|| self.store.engine()).as_ref() != Some(engine) {
            return None;
        }
        let state = self.state();
        let ((device, at_host), _) = state.places.file(ino).ok()?;
        // Subvolumes of one file system have the same numbers.
        if device != state.places.device() || state.holders.may_be_written(ino) {
            return None;
        }
        let (path, file) = (state.places.path(ino).ok()?, state.opened(ino, false)?);
        drop(state);
        let attr = self.store.attr(&file).ok()?;
        Some(Whereabouts { path, at_host, size: attr.size, ctime: attr.ctime })
    }
}

/// This machine's mount of a directory that another one may serve. Every method may block.
pub(crate) trait Nearby: Send + Sync {
    /// [`Store::engine`].
    fn kept_coherent_by(&self) -> Option<Engine>;
    /// Opens a file for reading, if it is there as the authority says.
    fn open_at(&self, whereabouts: &Whereabouts) -> Option<File>;
}

impl<S: Store<File: Into<File>>> Nearby for S {
    fn kept_coherent_by(&self) -> Option<Engine> {
        self.engine()
    }

    fn open_at(&self, whereabouts: &Whereabouts) -> Option<File> {
        let ((device, _), _) = self.identity(&self.find(b".").ok()?).ok()?;
        let found = self.find(&whereabouts.path).ok()?;
        let attr = self.attr(&found).ok()?;
        if self.identity(&found).ok()? != ((device, whereabouts.at_host), Kind::File)
            || (attr.size, attr.ctime) != (whereabouts.size, whereabouts.ctime)
        {
            return None;
        }
        self.open(&found, false).ok().map(Into::into)
    }
}
