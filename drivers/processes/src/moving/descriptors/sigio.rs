//! Descriptions that signal a process which arrives (fcntl(2), "Managing signals").
//!
//! What happened before they were described is among the signals that it brings; what happens once it owns them again its kernel tells. What has become
//! ready in between is made up for. Where those times overlap, a signal comes twice.

use crate::heralds::SIGIO;
use crate::host;
use crate::moving::process::restore::{Batch, late_descriptors};
use crate::remote::{Late, Mirrors};
use dunix_guest_abi::signal::SI_KERNEL;
use dunix_ids::{NodeId, ObjectId};
use dunix_wire::processes::DescriptorImage;
use dunix_wire::processes::image::{DescriptorKind, RemoteKind};
use dunix_wire::processes::resident::{ResidentImage, SIGNAL_BYTES, SignalImage};

/// `POLLERR` and `POLLHUP`; with them `POLLIN`, which a placeholder shows for those; `POLLOUT`.
const ENDED: u16 = 0x8 | 0x10;
const READABLE: u16 = 0x1 | ENDED;
const WRITABLE: u16 = 0x4;
/// `POLLPRI`, and the signal that it raises also without `O_ASYNC` (socket(7)).
const URGENT: u16 = 0x2;
const SIGURG: i32 = 23;
/// `si_code` and `si_band`.
const POLL_IN: (i32, i32) = (1, 0x41);
const POLL_OUT: (i32, i32) = (2, 0x304);

/// Has descriptions signal as they did. For when the first thread has its own rights, which the kernel remembers.
pub(crate) fn set(batch: &mut Batch, here: NodeId, host_pid: u32, image: &ResidentImage) {
    for descriptor in &image.descriptors {
        let mut signalling = descriptor.signalling;
        // A terminal without an owner takes who turns `O_ASYNC` on. At its home it is on already.
        signalling.is_on &= signalling.is_owner || !may_be_terminal_of(here, &descriptor.kind);
        let calls: Vec<Late> = Late::set_signals(descriptor.fd, signalling).collect();
        late_descriptors(batch, host_pid, &calls);
    }
}

/// The signals for what has become ready since it was described. For after [`set`].
pub(crate) fn missed(mirrors: &Mirrors, host_pid: u32, image: &ResidentImage) -> Vec<SignalImage> {
    let mut signals = Vec::new();
    for descriptor in &image.descriptors {
        if descriptor.signalling.is_owner
            && let DescriptorKind::Remote { ready, home, object: serial, what, .. } =
                descriptor.kind
            && let Ok(fd) = host::take_fd(host_pid, descriptor.fd)
        {
            let now = mirrors.ready(ObjectId { home, serial }, &fd);
            if what == RemoteKind::Socket && now & !ready & URGENT != 0 {
                signals.push(image_of([SIGURG, 0, SI_KERNEL, 0, 0, 0, 0]));
            }
            if !descriptor.signalling.is_on {
                continue;
            }
            if ready & READABLE == 0 && now & READABLE != 0 {
                signals.push(signal_of(descriptor, POLL_IN));
            }
            if ready & WRITABLE == 0 && now & (WRITABLE | ENDED) == WRITABLE {
                signals.push(signal_of(descriptor, POLL_OUT));
            }
        }
    }
    signals
}

fn signal_of(descriptor: &DescriptorImage, (code, band): (i32, i32)) -> SignalImage {
    image_of(match descriptor.signalling.signal {
        0 => [SIGIO.into(), 0, SI_KERNEL, 0, 0, 0, 0],
        signal => [signal.into(), 0, code, 0, band, 0, descriptor.fd],
    })
}

fn image_of(words: [i32; 7]) -> SignalImage {
    let mut bytes = words.map(i32::to_ne_bytes).concat();
    bytes.resize(SIGNAL_BYTES, 0);
    SignalImage(bytes)
}

fn may_be_terminal_of(node: NodeId, kind: &DescriptorKind) -> bool {
    let DescriptorKind::Remote { home, what, .. } = kind else { return false };
    *home == node && matches!(what, RemoteKind::Terminal { .. } | RemoteKind::Queue)
}
