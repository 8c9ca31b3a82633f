//! Moving a running process: taking it down at its node and setting it up at another.
//!
//! ```text
//! source                                       target
//! Node::freeze -> Frozen                       Arrival::prepare(image)
//!   | image   --- Package, by the hand-over -->   | a shell of the keeper's becomes the process;
//!   |                                             | pages <- stream <- Frozen
//!   | thaw: it goes on here                       | discard: it never was here
//!   | donate -> Donor, until the last page        | bind, release -> Arriving, until the last page
//! ```
//!
//! Owns: freezing, description, pages and restoration of one process. Refuses: the decision where it
//! lives, which is the hand-over's; until its word both sides hold a process that does not run.
//! Everything waits for a bounded time, and nothing is left behind when either side gives up.

mod aio;
mod arrive;
mod calls;
mod checkpoint;
mod clocks;
mod come;
mod companions;
mod connections;
mod donor;
mod draft;
mod faults;
mod files;
mod freeze;
mod grown;
mod hall;
mod handover;
mod image;
mod joined;
mod late;
mod leave;
mod lookups;
mod made;
mod mappings;
mod named;
mod objects;
mod obstacles;
mod opened;
mod owned;
pub(crate) mod pager;
mod pages;
mod pairs;
mod patterns;
mod pending;
mod pipes;
mod policies;
mod precopy;
mod program;
mod program_copy;
mod protections;
mod rehearse;
mod request;
mod restore;
mod restoring;
mod rights;
mod room;
mod script;
mod segments;
mod sharers;
mod shell;
mod smaps;
mod spread;
mod spread_file;
mod stopped;
mod timers;
mod tracked;
mod written;

pub(crate) use arrive::{Arrival, Arriving};
pub use checkpoint::Checkpoint;
pub(crate) use connections::{Begin, MadeConnection, new_to_relay, relayable, socket_image};
pub(crate) use donor::Donor;
pub(crate) use draft::{Draft, Laid};
pub(crate) use freeze::Frozen;
pub(crate) use grown::{is_of_tree, mapped_file};
pub(crate) use hall::Halls;
pub(crate) use handover::Moves;
pub(crate) use image::{program_of, treatment_of};
pub(crate) use made::Made;
pub(crate) use mappings::shared_areas_of;
pub(crate) use named::{Away, Hidden, is_hidden_name};
pub(crate) use objects::Objects;
pub(crate) use opened::{has_numbers_to_spare, inherit_number, make_known, sweep_numbers};
pub(crate) use patterns::Patterns;
pub(crate) use pipes::{MadePipe, empty_pipe_image, pipe_image};
pub(crate) use program_copy::ProgramCopies;
pub(crate) use request::ChildMove;
pub use restoring::{RestoreError, RestoreSpec};
pub use rights::Asker;
pub(crate) use room::Promised;
pub(crate) use sharers::{FileKey, files_mapped_for_writing, key_of, key_of_file};
pub(crate) use shell::{Shell, Spawning};
pub(crate) use smaps::Area;
pub(crate) use spread_file::{MapWish, memory_name};
