//! Requests of io_submit(2), which go on while all threads stand still.

use super::freeze::Frozen;
use crate::host::{link, objects_of};
use crate::moving::memory::smaps::Area;
use crate::moving::parked::script::{Script, host};
use dunix_guest_abi::moving::{PARK_AIO, SCRIPT_AWAIT_REQUESTS};
use dunix_linux::Errno;
use dunix_wire::processes::Refusal;

impl Frozen {
    /// Whether it has contexts of io_setup(2), or a ring of one.
    pub(crate) fn has_aio(&self) -> bool {
        self.areas().iter().any(Area::is_aio_ring)
            || self.hall().parked().values().any(|it| it.flags & u64::from(PARK_AIO) != 0)
    }

    /// Waits until its requests change nothing any more.
    pub(crate) async fn await_requests(&self) -> Result<(), Refusal> {
        if !self.has_aio() {
            return Ok(());
        }
        let has_eventfd = objects_of(self.host_pid()).any(|fd| {
            link(self.host_pid(), &format!("fd/{fd}")).is_ok_and(|it| it.ends_with(b"[eventfd]"))
        });
        let mut script = Script::new();
        let call = script.may(SCRIPT_AWAIT_REQUESTS, [u64::from(has_eventfd), 0, 0, 0, 0, 0]);
        match self.run(&script).await?.value(call) {
            Ok(_) => Ok(()),
            // Not one that passes, for which it would be frozen again and again: a poll may never end.
            Err(Errno::BUSY) => {
                Err(Refusal::KernelState { what: "requests of io_submit(2) in flight".into() })
            }
            Err(errno) => Err(host(errno, "waiting for requests of io_submit(2)")),
        }
    }
}
