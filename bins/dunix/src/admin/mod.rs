//! The admin socket: how the command line talks to a node on the same machine.
//!
//! ```text
//! discovery  which fabrics run here, where their sockets are
//! client     one request, its answers
//! server     takes connections, answers from an [`AdminBackend`]
//! session    one `dunix run` on the server's side
//! image      images of processes, on the server's side
//! descriptor a descriptor on its way to a node, on both sides
//! http       the counts, for who speaks HTTP instead of frames
//! rights     what users and programs of the fabric may ask for
//! door       lets users of the machine in, and says who they are
//! modes      the settings of a terminal, on both sides
//! frames     frames over an asynchronous byte stream
//! ```

mod backend;
pub mod client;
mod descriptor;
pub mod discovery;
pub mod door;
mod frames;
mod http;
mod image;
pub mod modes;
mod rights;
pub mod server;
mod session;

pub use backend::{AdminBackend, ImagePart, RunControl, Running};
pub use rights::ROOT_ONLY;
