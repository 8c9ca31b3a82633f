//! The processors that the keeper's children get.
//!
//! The daemon binds the keeper to one for the moment in which a guest ends there (decision 0079). A child of that moment must not stay so.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Those that the keeper began with, unless the machine has too many to tell; then it is never bound.
#[derive(Debug)]
pub(crate) struct Processors(Option<CpuSet>);

impl Processors {
    pub(crate) fn own() -> Processors {
        Processors(sched_getaffinity(None).ok())
    }

    /// In a new child: gives it all of them if it has only one.
    pub(crate) fn take_back(&self) {
        if let (Some(all), Ok(own)) = (&self.0, sched_getaffinity(None))
            && own.count() == 1
            && own != *all
        {
            // Its control group may allow no others.
            let _ = sched_setaffinity(None, all);
        }
    }
}
