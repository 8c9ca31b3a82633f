//! Making a mount, for whoever sets a node up.

use rustix::{
    fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    fs::{Mode, OFlags},
    io,
    mount::{MountFlags, mount},
    process::{getegid, geteuid},
};
use std::{ffi::CString, path::Path};

/// The most bytes that the kernel asks for in one read.
pub const MAX_READ_BYTES: u32 = 1 << 20;

/// Returns the options of mount(2) for an open `/dev/fuse`, for a tree that several users share and
/// whose permissions the kernel checks. The mount is by this user and group, which its namespace has to have.
fn options_of(device: BorrowedFd<'_>, (uid, gid): (u32, u32)) -> String {
    let fd = device.as_raw_fd();
    format!(
        "fd={fd},rootmode=40000,user_id={uid},group_id={gid},default_permissions,allow_other,\
         max_read={MAX_READ_BYTES}"
    )
}

/// Opens `/dev/fuse` and mounts it at `path`, without set-uid effect and devices.
///
/// # Errors
/// The host's: no permission to mount, no `/dev/fuse`.
pub fn mount_at(path: &Path, source: &str) -> io::Result<OwnedFd> {
    let device = rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    let options = options_of(device.as_fd(), (geteuid().as_raw(), getegid().as_raw()));
    let options = CString::new(options).map_err(|_| io::Errno::INVAL)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount(source, path, "fuse.dunix", flags, Some(options.as_c_str()))?;
    Ok(device)
}
