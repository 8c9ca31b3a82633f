//! Network interfaces whose frames a program reads and writes (the kernel's `Documentation/networking/tuntap.rst`).

use crate::{Errno, Result, check};
use rustix::fs::{Mode, OFlags, open};
use std::os::fd::{AsRawFd, OwnedFd};

/// Most bytes that one read gives: a frame that is not yet cut into packets, and what the kernel says of it.
pub const FRAME_BYTES_MAX: usize = (64 << 10) + 64;

/// Makes an Ethernet interface in the calling thread's network namespace, not yet up; it goes with the descriptor. A read gives one
/// frame, with checksums and segmentation left to do, in the form that a write to another such interface takes.
///
/// # Errors
/// `ENOENT` if the kernel has none (`CONFIG_TUN`), `EINVAL` for a name that is too long, `EBUSY` if it is taken, `EPERM`.
pub fn create(name: &str) -> Result<OwnedFd> {
    let mut ifr_name = [0; libc::IFNAMSIZ];
    let room = ifr_name[..libc::IFNAMSIZ - 1].get_mut(..name.len()).ok_or(Errno::INVAL)?;
    room.iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte.cast_signed());
    let flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    let ifru_flags = flags.try_into().map_err(|_| Errno::INVAL)?;
    let mut request =
        libc::ifreq { ifr_name, ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags } };
    let tap = open("/dev/net/tun", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, which lives until it returns.
    check(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, &raw mut request) }.into())?;
    let left = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO6);
    // SAFETY: TUNSETOFFLOAD takes its flags by value.
    check(unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETOFFLOAD, left) }.into())?;
    Ok(tap)
}
