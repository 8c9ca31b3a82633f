//! Who asks for what only a file's owner may do. His kernel has allowed it, but by the owner that it saw last.

use super::FileRequest;
use alloc::{boxed::Box, vec::Vec};
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// For whom a request is made; `None`: it is done whoever owns the file.
pub type By = Option<Box<Requester>>;

/// A thread's rights over files (credentials(7)), in the guests' numbers.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Requester {
    /// Its file-system uid.
    pub uid: u32,
    /// Its file-system gid, and its other groups if the request depends on them.
    pub groups: Vec<u32>,
    /// `CAP_CHOWN`.
    pub has_chown: bool,
    /// `CAP_FOWNER`.
    pub has_fowner: bool,
    /// `CAP_FSETID`.
    pub has_fsetid: bool,
    /// The users for whose files those count (user_namespaces(7)).
    pub mapped_users: Vec<Range<u32>>,
    /// The same of groups.
    pub mapped_groups: Vec<Range<u32>>,
}

impl FileRequest {
    /// The same request after it was allowed: it is not judged again.
    #[must_use]
    pub fn allowed(mut self) -> FileRequest {
        if let FileRequest::Setattr { by, .. }
        | FileRequest::Setxattr { by, .. }
        | FileRequest::Removexattr { by, .. }
        | FileRequest::Unlink { by, .. }
        | FileRequest::Rmdir { by, .. }
        | FileRequest::Rename { by, .. } = &mut self
        {
            *by = None;
        }
        self
    }
}
