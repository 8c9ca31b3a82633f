//! What requests are called in counts and fault points.

use super::FileRequest;

impl FileRequest {
    /// The kernel's name of what it was made from (`linux/fuse.h`).
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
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
            FileRequest::Rights { .. } => "rights",
        }
    }
}
