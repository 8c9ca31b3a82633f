//! Builds a throw-away fabric on one machine: each node with namespaces, root, link end, cgroup and
//! keeper of its own; or one node of a fabric that spans machines. Leaves nothing behind.
//!
//! ```text
//! lab's owner ─┬─ switch    a network namespace with a bridge; holds it, plugs, cuts and mends
//!              ├─ janitor   cleans the host when the owner dies
//!              ├─ outside   a node's way to other machines, if it has one
//!              └─ keeper    process 1 of a node, made by an installer that is gone by then
//! ```
//!
//! Owns: everything that a lab puts on the host, listed in its manifest before it is made. Refuses:
//! to know what runs in a node; the program that it starts there is the caller's.
//!
//! Invariants
//! - The end of any process of a lab, but for a way to other machines, ends the lab: the kernel kills keepers and switch with their
//!   parent, the owner watches all of them, the janitor watches the owner. If all of them are killed
//!   at once, the next lab cleans up ([`sweep`]).
//! - Nothing is shared between nodes, nor between a node and the owner: no descriptor, mount, file
//!   (a node runs a copy of the program) or namespace. What a node gets from its owner is a
//!   listening socket, a pipe with its configuration, the lifeline, doors to its own cgroup, its log; a node of a fabric
//!   that spans machines is lent sockets of its machine or of its link, and directories that the machine's root shares.

mod cable;
mod config;
mod devices;
mod error;
mod install;
pub mod isolation;
mod janitor;
mod kept;
mod link;
mod machine;
mod members;
mod networks;
mod node_root;
mod outside;
mod owner;
mod packets;
mod places;
mod preflight;
mod roles;
mod set_ids;
mod shared;
mod state;
mod switch;
pub mod traces;
mod turn;
mod watch;

pub use cable::Impairment;
pub use config::{LINK_NETWORK, LabConfig, Member, NODES_MAX, NodeConfig, Root, fabric_of};
pub use devices::Grant;
pub use error::LabError;
pub use kept::{files_directory, kept_fabrics, kept_views, tree_directory, view_folder};
pub use machine::Machine;
pub use members::FabricKeys;
pub use node_root::HIDDEN_FILE;
pub use outside::NAME_SERVER;
pub use owner::{Lab, NodeHandle};
pub use preflight::{Finding, check_host};
pub use roles::run_role;
pub use set_ids::{SET_IDS_FILE, SetIdProgram};
pub use shared::{Sharing, open_for_node, share_lastingly};
pub use state::STORE_DIRECTORY;
pub use state::{door_of, sweep};
pub use turn::{Holder, Pulse, STANDBY_LOCK, TREE_LOCK, Turn};
pub use watch::LabEnd;
