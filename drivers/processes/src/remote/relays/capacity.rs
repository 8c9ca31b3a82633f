//! The size of a pipe that relays have joined of several [stages](super::stages) (fcntl(2), `F_GETPIPE_SZ` and `F_SETPIPE_SZ`).
//!
//! It is that of the last stage, where bytes wait for their reader. Who sets or asks it at an earlier one follows the relays there, and his own stage
//! gets what he has found. So nobody has to be told of a change.
//!
//! Invariant: a stage gets its size before it is looked where it leads, and the size of a next stage is read after an end is kept for its relay.

use super::pipe_ends::Link;
use super::pump::{PIPE_BYTES, USUAL_PIPE_BYTES};
use crate::call::DoorbellCall;
use crate::node::Node;
use crate::remote::home::deferred_close::Aside;
use crate::remote::home::execute::{Done, value};
use crate::remote::home::objects::{Object, Purpose, file_of};
use crate::remote::image::capture::access;
use dunix_ids::ObjectId;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::relay::Capacity;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use rustix::fs::OFlags;
use rustix::pipe::{fcntl_getpipe_size, fcntl_setpipe_size};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

const F_SETPIPE_SZ: u64 = 1031;
const F_GETPIPE_SZ: u64 = 1032;

/// How long the last stage is looked for; then the caller's own counts.
const FOUND_WITHIN: Duration = Duration::from_secs(5);
/// The pause when a relay on the way is just beginning or ending.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(2);

impl Node {
    /// Answers `OP_PIPE_SIZE`.
    pub(crate) fn handle_pipe_size(self: &Arc<Node>, call: DoorbellCall) {
        if self.size_beyond((call.arg(3), call.arg(4))).is_none() {
            return call.answer(0);
        }
        let Ok(pipe) = call.take_fd(call.int_arg(1)) else { return call.answer(0) };
        let wanted = u32::try_from(call.arg(2)).ok().filter(|bytes| *bytes > 0);
        let node = self.clone();
        self.runtime.spawn(async move {
            let size = node.agree_on_size(pipe, wanted).await;
            call.conclude(size.map(|bytes| value(bytes).value));
        });
    }

    /// Home: the same after any fcntl(2) on a pipe, which this node's kernel has `done`.
    pub(crate) async fn after_pipe_fcntl(
        &self,
        pipe: &Object,
        command: u64,
        done: Done,
    ) -> Result<Done> {
        let wanted = match command & 0xffff_ffff {
            F_SETPIPE_SZ => u32::try_from(done.value).ok(),
            F_GETPIPE_SZ => None,
            _ => return Ok(done),
        };
        if pipe.file().and_then(|file| self.size_beyond(file)).is_none() {
            return Ok(done);
        }
        let Ok(pipe) = pipe.duplicate() else { return Ok(done) };
        self.agree_on_size(pipe, wanted).await.map(value)
    }

    /// Answers [`ProcessesCall::Capacity`]. Blocks on the pipe's lock.
    pub(crate) fn capacity_of(&self, object: ObjectId, wanted: Option<u32>) -> Option<Capacity> {
        let inlet = (object.home == self.id).then(|| self.homes.heirs.inlet(object.serial));
        let pipe = inlet.flatten().or_else(|| self.homes.carried.intake(object))?;
        let own = u32::try_from(resize(&pipe, wanted).ok()?).ok()?;
        Some(self.size_beyond(file_of(pipe.as_fd())?).unwrap_or(Capacity::Is(own)))
    }

    /// Gives the last stage the size that is `wanted`, and this one the last one's. Returns this one's: vmsplice(2) counts on that.
    async fn agree_on_size(&self, pipe: OwnedFd, wanted: Option<u32>) -> Result<usize> {
        // A guest may have named a socket that lingers.
        let pipe = Aside::from(pipe);
        let last = tokio::time::timeout(FOUND_WITHIN, self.size_of_last(&pipe, wanted)).await;
        let counts = |last: &u32| wanted.is_none_or(|wanted| !is_our_doing(wanted, *last));
        let last = last.ok().flatten().filter(counts);
        let own = self.runtime.spawn_blocking(move || resize(&pipe, last)).await;
        match last.zip(wanted) {
            Some((last, wanted)) if last > wanted => Err(Errno::BUSY),
            _ => own.unwrap_or(Err(Errno::IO)),
        }
    }

    /// `None`: this stage is the last, or a node on the way has died.
    async fn size_of_last(&self, pipe: &OwnedFd, wanted: Option<u32>) -> Option<u32> {
        let file = file_of(pipe.as_fd())?;
        let mut found = self.size_beyond(file)?;
        loop {
            found = match found {
                Capacity::Is(bytes) => return Some(bytes),
                Capacity::Beyond(object, node) => {
                    match self.ask_peer(node, &ProcessesCall::Capacity { object, wanted }).await {
                        Ok(ProcessesAnswer::Capacity(next)) => next,
                        _ => return None,
                    }
                }
                Capacity::Unknown => {
                    tokio::time::sleep(LOOK_AGAIN_AFTER).await;
                    self.size_beyond(file)?
                }
            };
        }
    }

    /// Where the size of a stage (device and inode) is to be asked for; `None` of the last.
    fn size_beyond(&self, file: (u64, u64)) -> Option<Capacity> {
        // In this order: see `Homes::has_end_of`.
        let is_awaited = self.homes.of_file(file).iter().any(|(_, end)| end.awaits_outlet());
        let links = self.homes.carried.links(file);
        let next = links.iter().find_map(|link| match link {
            Some(Link::Outlet(object, node, _)) => Some(Capacity::Beyond(*object, *node)),
            _ => None,
        });
        next.or((is_awaited || links.iter().any(Option::is_none)).then_some(Capacity::Unknown))
    }
}

impl Object {
    /// Whether it is the end of a pipe that a relay is going to read.
    pub(crate) fn awaits_outlet(&self) -> bool {
        self.purpose == Purpose::Relay && access(self.original.as_fd()) == OFlags::RDONLY
    }
}

/// Whether it may be for a daemon that the last stage has not taken a size, which is to fail no call: its share of pages is used up
/// (pipe(7)), or it has widened the pipe and filled it.
fn is_our_doing(wanted: u32, last: u32) -> bool {
    last < wanted
        || last as usize == PIPE_BYTES
            && (USUAL_PIPE_BYTES..PIPE_BYTES).contains(&(wanted as usize))
}

/// Tries to give a pipe a size; returns the one that it has then.
fn resize(pipe: &OwnedFd, bytes: Option<u32>) -> Result<usize> {
    let set = bytes.and_then(|bytes| fcntl_setpipe_size(pipe, bytes as usize).ok());
    set.map_or_else(|| fcntl_getpipe_size(pipe), Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_refused_only_for_what_programs_have_done() {
        let kib = [(1024, 8), (64, 256), (128, 256), (4, 256), (64, 512)];
        let found = kib.map(|(wanted, last): (u32, u32)| is_our_doing(wanted << 10, last << 10));
        assert_eq!(found, [true, true, true, false, false]);
    }
}
