//! While a listener's queue is full, the one that stands in its place here drops what begins a connection. Its clients' kernel tries again, as it
//! would there (tcp(7), listen(2)).
//!
//! ```text
//!  open --a client is about to connect, and the holder says: full--> shut --it says so no more, or all clients have given up--> open
//! ```
//! Refuses: to count. Clients that come at once, or have waited together, may all get in; their connections wait at the listener's node.

use crate::{Names, lock};
use dunix_linux::socket_options::{drop_syns, remove_filter};
use std::{
    net::SocketAddr,
    os::fd::AsFd,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, sync::oneshot, time::timeout};

/// How often the holder is asked meanwhile. A kernel tries again after a second at the soonest.
const ASK_AGAIN: Duration = Duration::from_millis(250);
/// Longer than it goes on trying (`tcp_syn_retries`). Who is more patient gets in then.
const WAITS_MAX: Duration = Duration::from_secs(140);

/// While it lives, a listener of this driver lets nobody in.
pub(crate) struct Shut {
    /// One that has been closed lets nobody in at its last moment.
    socket: Weak<TcpListener>,
    /// Dropped for who asks the holder.
    _lasts: oneshot::Sender<()>,
}

impl Shut {
    /// `None`: the kernel refuses, and clients get in.
    pub(crate) fn new(names: &Names, at: SocketAddr, socket: &Arc<TcpListener>) -> Option<Shut> {
        let tell = |error| tracing::debug!(%at, %error, "clients do not wait for a full queue");
        drop_syns(socket.as_fd()).map_err(tell).ok()?;
        let (lasts, over) = oneshot::channel();
        tokio::spawn(watch(names.clone(), at, over));
        Some(Shut { socket: Arc::downgrade(socket), _lasts: lasts })
    }
}

impl Drop for Shut {
    fn drop(&mut self) {
        if let Some(socket) = self.socket.upgrade() {
            remove_filter(socket.as_fd());
        }
    }
}

/// Asks for those who wait: they do not ring again.
async fn watch(names: Names, address: SocketAddr, mut over: oneshot::Receiver<()>) {
    let since = Instant::now();
    while timeout(ASK_AGAIN, &mut over).await.is_err() {
        if let Err(error) = names.follow(address, since).await {
            tracing::debug!(%address, %error, "a full listener is not heard of");
        }
        if let Some(led) = lock(&names.0.led).get_mut(&address) {
            led.shut.take_if(|_| led.wanted.elapsed() > WAITS_MAX);
        }
    }
}
