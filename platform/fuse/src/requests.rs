//! How often the kernel asked for what. What work on files costs is mostly this: each request wakes a
//! thread, and then the one that asked.

use dunix_wire::files::FileRequest;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Counts of one connection, by the kernel's names of requests.
#[derive(Default)]
pub struct Requests(Mutex<BTreeMap<&'static str, u64>>);

impl Requests {
    /// Returns each kind of request that came, and how often.
    #[must_use]
    pub fn list(&self) -> Vec<(&'static str, u64)> {
        self.lock().iter().map(|(&name, &count)| (name, count)).collect()
    }

    pub(crate) fn count(&self, name: &'static str) {
        *self.lock().entry(name).or_default() += 1;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The kernel's name of what a request was made from (`linux/fuse.h`).
pub(crate) fn name(request: &FileRequest) -> &'static str {
    match request {
        FileRequest::Lookup { .. } => "lookup",
        FileRequest::Getattr { .. } => "getattr",
        FileRequest::Setattr { .. } => "setattr",
        FileRequest::Readlink { .. } => "readlink",
        FileRequest::Mknod { .. } => "mknod",
        FileRequest::Mkdir { .. } => "mkdir",
        FileRequest::Symlink { .. } => "symlink",
        FileRequest::Link { .. } => "link",
        FileRequest::Unlink { .. } => "unlink",
        FileRequest::Rmdir { .. } => "rmdir",
        FileRequest::Rename { .. } => "rename",
        FileRequest::Open { .. } => "open",
        FileRequest::Create { .. } => "create",
        FileRequest::Read { .. } => "read",
        FileRequest::Write { .. } => "write",
        FileRequest::Fsync { .. } => "fsync",
        FileRequest::Fallocate { .. } => "fallocate",
        FileRequest::Lseek { .. } => "lseek",
        FileRequest::CopyRange { .. } => "copy_file_range",
        FileRequest::Readdir { .. } => "readdir",
        FileRequest::Statfs => "statfs",
        FileRequest::Syncfs => "syncfs",
        // It comes as one.
        FileRequest::Map { .. } | FileRequest::Watch { .. } | FileRequest::Lease { .. } => {
            "getxattr"
        }
        FileRequest::Setxattr { .. } => "setxattr",
        FileRequest::Getxattr { .. } => "getxattr",
        FileRequest::Listxattr { .. } => "listxattr",
        FileRequest::Removexattr { .. } => "removexattr",
    }
}
