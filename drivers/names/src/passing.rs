//! A port of TCP goes to another node while clients come.
//!
//! ```text
//!  the next node listens, too --> the coordinator names that one --> the old listeners lead there what still comes --> they are closed
//! ```
//! The next node asks for the port itself, too: the old one may die before it has told the coordinator.

use crate::{Kind, Names, lead, lock};
use dunix_ids::NodeId;
use dunix_wire::names::{NameCall, NameReply};
use std::{io, os::fd::OwnedFd, time::Duration};
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{sleep, timeout},
};

/// How long a client of the next node is given between hearing where a listener is and connecting; nothing tells when he has. All other
/// connects of that node wait meanwhile.
const CONNECTS_WITHIN: Duration = Duration::from_millis(50);
/// The same for clients of other nodes, for whom nobody waits.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);
/// How long both nodes keep asking the coordinator: longer than a kernel remembers connections. Then only its own node reaches the server.
const PASSED_WITHIN: Duration = Duration::from_secs(120);
const ASK_AGAIN: Duration = Duration::from_millis(250);

impl Names {
    /// Has sockets `listen` at a port that its holder is about to [pass](Names::pass) to this node.
    ///
    /// # Errors
    /// Those of `listen`.
    pub async fn inherit<E>(&self, port: u16, listen: impl Fn() -> Result<(), E>) -> Result<(), E> {
        let _alone = self.0.inheriting.write().await;
        if lock(&self.0.led).keys().any(|at| at.port() == port) {
            sleep(CONNECTS_WITHIN).await;
            self.stop_leading(|at, _| at.port() == port).await;
        }
        lock(&self.0.held).insert((Kind::Stream, port));
        let _binding = lock(&self.0.binding);
        listen()?;
        tokio::spawn(timeout(PASSED_WITHIN, self.clone().claim(port)));
        Ok(())
    }

    /// Asks for a port until it is granted, or nobody here has it any more.
    async fn claim(self, port: u16) {
        loop {
            sleep(ASK_AGAIN).await;
            let is_held = lock(&self.0.held).contains(&(Kind::Stream, port));
            if !is_held || !self.is_in_use(Kind::Stream, port) {
                return;
            }
            if let Ok(NameReply::Reserved(true)) =
                self.ask_coordinator(NameCall::Reserve(port)).await
            {
                return;
            }
        }
    }

    /// Gives the port of these listeners to a node that listens there already, with the connections that nobody has accepted.
    ///
    /// # Errors
    /// The host's; the coordinator does not answer.
    pub async fn pass(&self, listeners: Vec<OwnedFd>, to: NodeId) -> io::Result<()> {
        let (mut leading, mut port) = (JoinSet::new(), 0);
        for listener in listeners.into_iter().map(std::net::TcpListener::from) {
            port = listener.local_addr()?.port();
            listener.set_nonblocking(true)?;
            leading.spawn(lead::accept(self.clone(), TcpListener::from_std(listener)?, to));
        }
        lock(&self.0.held).remove(&(Kind::Stream, port));
        let told = async {
            while let Err(error) = self.ask_coordinator(NameCall::Pass(port, to)).await {
                tracing::debug!(port, %to, %error, "a port is not passed yet");
                sleep(ASK_AGAIN).await;
            }
        };
        timeout(PASSED_WITHIN, told).await.map_err(io::Error::other)?;
        sleep(ARRIVES_WITHIN).await;
        Ok(())
    }

    /// How many connections this node leads to or from others.
    #[must_use]
    pub fn connections(&self) -> usize {
        lock(&self.0.relayed).len()
    }
}
