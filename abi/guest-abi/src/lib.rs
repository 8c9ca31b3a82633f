//! What the shim (in every guest process) and the daemon agree on.
//!
//! Owns: the reserved address range, the doorbell's operations and their structures, the layout of
//! the node's read-only arena, the private signal codes, the reading of `#!` lines.
//! Refuses: other behaviour, and any dependency.
//!
//! A value that comes from a guest is an allegation: the daemon validates each one.
#![no_std]

pub mod arena;
pub mod cpuid;
pub mod doorbell;
pub mod layout;
pub mod moving;
pub mod network;
pub mod proc_text;
pub mod program_copy;
pub mod renumbering;
pub mod script;
pub mod settings;
pub mod signal;
pub mod slot;
pub mod tree;

/// The major number of all slaves of a devpts; the minor one is the number of the terminal (pts(4)).
pub const PTS_MAJOR: u32 = 136;

/// The version of everything in this crate; shim and daemon refuse each other if it differs.
pub const ABI_VERSION: u32 = 52;
