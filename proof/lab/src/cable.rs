//! A node's cable to the switch, where frames are to be late or lost. Stock kernels may lack netem, so threads carry them.
//!
//! ```text
//! the node's interface ──lost by chance, else held for the latency──► its port of the switch
//!                      ◄──────────────────at once─────────────────────
//! ```
//!
//! So a frame from node to node is delayed once, and keeps its order. The threads end with the switch.

use dunix_linux::tap::FRAME_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Frames that are held; a further one is lost, as in a full queue of a switch.
const HELD_MAX: usize = 4096;

/// What a lab's link does to frames. The default does nothing.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Impairment {
    /// How long a frame takes from node to node, one way.
    pub latency: Duration,
    /// The share of frames that are lost, 0 to 1.
    pub loss: f64,
}

/// Connects two interfaces that [`dunix_linux::tap`] has made.
pub(crate) fn lay(node: File, port: File, impairment: Impairment) -> io::Result<()> {
    let (hold, held) = mpsc::sync_channel::<(Instant, Vec<u8>)>(HELD_MAX);
    let (to_node, to_port) = (node.try_clone()?, port.try_clone()?);
    start(move || each_frame(port, |frame| put(&to_node, frame)))?;
    start(move || {
        each_frame(node, |frame| {
            if !is_lost(impairment.loss) {
                let _ = hold.try_send((Instant::now() + impairment.latency, frame.to_vec()));
            }
        });
    })?;
    start(move || {
        for (due, frame) in held {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            put(&to_port, &frame);
        }
    })
}

fn start(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("cable".into()).spawn(work).map(drop)
}

/// Gives `take` what an interface sends, until it is gone.
fn each_frame(mut interface: File, mut take: impl FnMut(&[u8])) {
    let mut frame = vec![0; FRAME_BYTES_MAX];
    while let Ok(length) = interface.read(&mut frame) {
        take(&frame[..length]);
    }
}

/// An interface that is down loses it.
fn put(mut interface: &File, frame: &[u8]) {
    let _ = interface.write(frame);
}

fn is_lost(share: f64) -> bool {
    let mut chance = [0; 4];
    let is_drawn = rustix::rand::getrandom(&mut chance, rustix::rand::GetRandomFlags::empty());
    is_drawn.is_ok() && f64::from(u32::from_ne_bytes(chance)) < share * f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_share_that_is_asked_for_is_lost() {
        let lost = |share| (0..10_000).filter(|_| super::is_lost(share)).count();
        assert_eq!(lost(0.0), 0);
        // Ten standard deviations to each side.
        assert!((700..1300).contains(&lost(0.1)));
    }
}
