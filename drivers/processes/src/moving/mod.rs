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
//!
//! - [`control`] - a move from its request to the hand-over
//! - [`process`] - one process is frozen, described and restored
//! - [`parked`] - parked threads make calls for the daemon
//! - [`memory`] - its mappings, and which pages go when
//! - [`sharing`] - what processes share goes once, or is spread
//! - [`descriptors`] - pipes, sockets and files that go along
//! - [`checkpoint`] - a move into a file, and out of it
//! - [`pager`] - pages on their way

mod checkpoint;
mod control;
mod descriptors;
mod memory;
pub(crate) mod pager;
mod parked;
mod process;
mod sharing;

pub use checkpoint::dump::Checkpoint;
pub use checkpoint::load::{RestoreError, RestoreSpec};
pub use checkpoint::rights::Asker;
pub(crate) use control::admission::Promised;
pub(crate) use control::handover::Moves;
pub(crate) use control::request::ChildMove;
pub(crate) use descriptors::bookmarks::bookmark;
pub(crate) use descriptors::connections::{
    Begin, MadeConnection, new_to_relay, relayable, socket_image,
};
pub(crate) use descriptors::opened::{
    has_numbers_to_spare, inherit_number, make_known, sweep_numbers,
};
pub(crate) use descriptors::pipes::{MadePipe, empty_pipe_image, ended_pipe_image, pipe_image};
pub(crate) use descriptors::socket_pairs::are_pairs;
pub(crate) use descriptors::thread_files::{OWN_THREADS, thread_file};
pub(crate) use memory::draft::{Draft, Laid};
pub(crate) use memory::grown_files::{is_of_tree, mapped_file};
pub use memory::kernel_pages::own_kernel;
pub(crate) use memory::mappings::shared_areas_of;
pub(crate) use memory::patterns::Patterns;
pub(crate) use memory::smaps::Area;
pub(crate) use parked::hall::Halls;
pub(crate) use parked::syscalls;
pub(crate) use process::arrive::{Arrival, Arriving, Nearly, Origin};
pub(crate) use process::donor::Donor;
pub(crate) use process::freeze::Frozen;
pub(crate) use process::image::{program_of, treatment_of};
pub(crate) use process::program_copy::ProgramCopies;
pub(crate) use process::shell::{Spawning, Stem};
pub(crate) use sharing::named::{Away, Hidden, is_hidden_name};
pub(crate) use sharing::objects::Objects;
pub(crate) use sharing::rebuilt::Made;
pub(crate) use sharing::sharers::{
    FileKey, NAMED_MEMORY, files_mapped_for_writing, key_of, key_of_file,
};
pub(crate) use sharing::spread_file::{MapWish, memory_name};
