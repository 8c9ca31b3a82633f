//! Names that programs of this node can neither remove nor rename (`EBUSY`).

use crate::Files;
use dunix_ids::Ino;
use dunix_wire::files::{FileRequest, Name};

pub(crate) type FixedNames = Box<dyn Fn(Ino, &[u8]) -> bool + Send + Sync>;

impl Files {
    /// Says which they are, by their directories' numbers as programs see them. Once; `is_fixed` must not block.
    pub fn set_fixed_names(&self, is_fixed: impl Fn(Ino, &[u8]) -> bool + Send + Sync + 'static) {
        let _ = self.0.fixed.set(Box::new(is_fixed));
    }

    pub(crate) fn takes_fixed_name(&self, request: &FileRequest) -> bool {
        let is_fixed = |dir: Ino, name: &Name| {
            let dir = if dir == Ino::ROOT { self.0.volume.ino(dir.0) } else { dir };
            self.0.fixed.get().is_some_and(|is_fixed| is_fixed(dir, &name.0))
        };
        match request {
            FileRequest::Unlink { parent, name, .. } | FileRequest::Rmdir { parent, name, .. } => {
                is_fixed(*parent, name)
            }
            FileRequest::Rename { parent, name, new_parent, new_name, .. } => {
                is_fixed(*parent, name) || is_fixed(*new_parent, new_name)
            }
            _ => false,
        }
    }
}
