//! Lets users of the machine in (`--group`), and tells their node who they are.
//!
//! A daemon cannot ask its kernel: in its namespace all users of the machine are nobody. So the process that has started the node does.
//!
//! ```text
//! user --connects--> door: SO_PEERCRED --Introduce, with the connection--> daemon, which serves it
//! ```
//! Invariant: this process, which is the machine's root, reads no byte of a user.

use super::{
    client,
    discovery::Fabric,
    server::{ACCEPT_PAUSE, next_client},
    session::non_blocking,
};
use dunix_admin_api::User;
use dunix_linux::socket_options::peer_of;
use std::{
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixListener,
    },
    path::PathBuf,
    thread,
};
use tokio::{io::unix::AsyncFd, sync::oneshot};

/// Is open as long as it lives. Connections outlast it.
pub struct Door {
    _is_open: oneshot::Sender<()>,
}

impl Door {
    /// Leads those who connect to `listener` to the node that has this admin socket.
    ///
    /// # Errors
    /// The host has no thread or descriptor left.
    pub fn open(listener: UnixListener, node: PathBuf) -> io::Result<Door> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = runtime.block_on(async { non_blocking(listener.into()) })?;
        let node = Fabric { name: String::new(), sockets: vec![node] };
        let (is_open, closed) = oneshot::channel();
        let until_closed = async move {
            tokio::select! {
                _ = closed => {}
                () = lead(&listener, &node) => {}
            }
        };
        thread::Builder::new()
            .name("door".to_owned())
            .spawn(move || runtime.block_on(until_closed))?;
        Ok(Door { _is_open: is_open })
    }
}

async fn lead(listener: &AsyncFd<OwnedFd>, node: &Fabric) {
    loop {
        let Ok(his) = next_client(listener).await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(([_, uid, gid], groups)) = peer_of(his.as_fd()) else { continue };
        // If the node does not take it, he finds it broken, and says so.
        let _ = client::introduce(node, User { uid, gid, groups }, his.as_fd()).await;
    }
}
