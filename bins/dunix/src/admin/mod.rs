//! The admin socket: how the command line talks to a node on the same machine.
//!
//! ```text
//! discovery  which fabrics run here, where their sockets are
//! client     one request, its answers
//! server     takes connections, answers from an [`AdminBackend`]
//! session    one `dunix run` on the server's side
//! image      images of processes, on the server's side
//! directory  the descriptor of a directory that becomes a volume, on both sides
//! http       the counts, for who speaks HTTP instead of frames
//! inside     what programs of the fabric may ask for
//! modes      the settings of a terminal, on both sides
//! frames     frames over an asynchronous byte stream
//! ```

mod backend;
pub mod client;
mod descriptor;
pub mod discovery;
mod frames;
mod http;
mod image;
mod inside;
pub mod modes;
pub mod server;
mod session;

pub use backend::{AdminBackend, ImagePart, RunControl, Running};
