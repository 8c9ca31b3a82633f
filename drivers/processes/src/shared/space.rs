//! One process's view of shared memory: where it has it mapped, and its faults there.

use super::Replica;
use crate::moving::Area;
use crate::node::lock;
use dunix_linux::userfault::{Event, PAGE, Userfault};
use dunix_linux::{Errno, Result};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Pause before a request is made again that met an event.
const RETRY: Duration = Duration::from_micros(30);
/// So often, which is longer than a thread needs to come through the kernel.
const TRIES_MAX: usize = 10_000;

/// A part of an object as a process has it mapped.
#[derive(Clone)]
pub(crate) struct Shown {
    pub(crate) replica: Arc<Replica>,
    pub(crate) address: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl Shown {
    /// A mapping of a replica's file.
    pub(crate) fn of(area: &Area, replica: Arc<Replica>) -> Shown {
        let bytes = (area.end - area.start).next_multiple_of(PAGE);
        Shown { replica, address: area.start, offset: area.offset, bytes }
    }

    /// Whether another one is a part of it.
    fn covers(&self, other: &Shown) -> bool {
        let Some(before) = other.address.checked_sub(self.address) else { return false };
        Arc::ptr_eq(&self.replica, &other.replica)
            && self.offset + before == other.offset
            && before + other.bytes <= self.bytes
    }
}

pub(super) struct Space {
    pub(super) host_pid: u32,
    pub(super) fault: Userfault,
    shown: Mutex<Vec<Shown>>,
}

impl Space {
    pub(super) fn new(host_pid: u32, fault: Userfault, shown: Vec<Shown>) -> Result<Space> {
        for one in &shown {
            fault.register_shared(one.address, one.bytes)?;
        }
        Ok(Space { host_pid, fault, shown: Mutex::new(shown) })
    }

    /// Adds what it has mapped, unless that is known.
    pub(super) fn add(&self, one: &Shown) -> Result<bool> {
        let mut shown = lock(&self.shown);
        if shown.iter().any(|known| known.covers(one)) {
            return Ok(false);
        }
        // It was shorter, or spread in vain before.
        unmap(&mut shown, &(one.address..one.address + one.bytes));
        self.fault.register_shared(one.address, one.bytes)?;
        shown.push(one.clone());
        Ok(true)
    }

    /// Reads what has happened: the addresses that threads wait for, whether to write, and whether something is mapped no more.
    pub(super) fn read(&self) -> (Vec<(u64, bool)>, bool) {
        let (mut events, mut faults, mut has_unmapped) = (Vec::new(), Vec::new(), false);
        // Whoever has unmapped something goes on when that is read, and may map something else there at once: it is to be added after this.
        let mut shown = lock(&self.shown);
        // On an error nothing waits any more, or the memory is gone.
        let _ = self.fault.read(&mut events);
        for event in events {
            match event {
                Event::Fault { address, is_write } => faults.push((address, is_write)),
                Event::Remap { from, to, bytes } => remap(&mut shown, from..from + bytes, to),
                Event::Unmap { start, end } => {
                    unmap(&mut shown, &(start..end));
                    has_unmapped = true;
                }
                Event::Fork(_) | Event::Remove { .. } => {}
            }
        }
        (faults, has_unmapped)
    }

    /// The objects that it has mapped.
    pub(super) fn replicas(&self) -> Vec<Arc<Replica>> {
        let shown = lock(&self.shown);
        let replicas = shown.iter().map(|one| (one.replica.object, one.replica.clone()));
        replicas.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// The page at an address.
    pub(super) fn find(&self, address: u64) -> Option<(Arc<Replica>, u64)> {
        let shown = lock(&self.shown);
        let one = shown.iter().find(|s| (s.address..s.address + s.bytes).contains(&address))?;
        Some((one.replica.clone(), (address - one.address + one.offset) / PAGE))
    }

    /// Where a page of an object is, once or several times.
    pub(super) fn places(&self, replica: &Replica, page: u64) -> Vec<u64> {
        let offset = page * PAGE;
        let shown = lock(&self.shown);
        let has_it = |one: &&Shown| {
            std::ptr::eq(&raw const *one.replica, replica)
                && (one.offset..one.offset + one.bytes).contains(&offset)
        };
        shown.iter().filter(has_it).map(|one| one.address + (offset - one.offset)).collect()
    }

    /// Has writes to a page be faults, or no more.
    pub(super) fn protect(&self, replica: &Replica, page: u32, is_protected: bool) {
        for address in self.places(replica, page.into()) {
            for _ in 0..TRIES_MAX {
                match self.fault.protect(address, PAGE, is_protected) {
                    // The process moves its mappings.
                    Err(Errno::AGAIN) => std::thread::sleep(RETRY),
                    // It has unmapped it, or ended.
                    _ => break,
                }
            }
        }
    }

    /// Who waits for a page looks again.
    pub(super) fn wake(&self, replica: &Replica, page: u64) {
        for address in self.places(replica, page) {
            let _ = self.fault.wake(address, PAGE);
        }
    }
}

/// mremap(2): the new place is registered already.
fn remap(shown: &mut [Shown], from: Range<u64>, to: u64) {
    for one in shown {
        if from.start <= one.address && one.address + one.bytes <= from.end {
            one.address = one.address - from.start + to;
        }
    }
}

/// munmap(2), or another mapping in its place.
fn unmap(shown: &mut Vec<Shown>, range: &Range<u64>) {
    let rest = |one: Shown| {
        let end = one.address + one.bytes;
        let parts = [one.address..end.min(range.start), one.address.max(range.end)..end];
        parts.into_iter().filter(|part| !part.is_empty()).map(move |part| Shown {
            address: part.start,
            offset: one.offset + (part.start - one.address),
            bytes: part.end - part.start,
            replica: one.replica.clone(),
        })
    };
    *shown = std::mem::take(shown).into_iter().flat_map(rest).collect();
}
