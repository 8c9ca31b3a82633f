//! The node's daemon: wiring only. Starts the drivers, in the order in which they need each other.
//!
//! ```text
//! guest namespaces (one thread yet) -> mesh, admission -> tree -> guests' mounts -> processes -> admin socket
//! ```

mod backend;
mod extension;
mod heap;
mod images;
mod limits;
mod local;
mod locks;
mod log;
mod logins;
mod metrics;
mod moving;
mod numbers;
mod overview;
mod place;
mod ports;
mod quotas;
mod resolver;
mod rest;
mod secrets;
mod serve;
mod settings;
mod tenure;
mod terminals;
mod tree;
mod users;
mod views;
mod volumes;

pub use serve::run_daemon;

/// The exit status of a daemon, and of its keeper, that the others take for dead: the node may come back.
pub const EXIT_CUT_OFF: u8 = 3;
/// The exit status of the keeper of a daemon that a signal has killed, its own abortion too: the node may come back.
pub const EXIT_CRASHED: u8 = 4;
/// That of a founder, and of its keeper, that has lost its store or the other nodes: another machine is to have the first try.
pub const EXIT_YIELDS: u8 = 5;
