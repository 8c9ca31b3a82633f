//! A port goes to another node while clients come.
//!
//! ```text
//!  the next node listens, too --> the coordinator names that one --> the old listeners lead there what still comes --> they are closed
//! ```
//! The next node asks for the port itself, too: the old one may die before it has told the coordinator. Datagrams that still come to the old one are lost.

use crate::{Kind, Names, lead, lock};
use dunix_ids::NodeId;
use dunix_wire::names::{NameCall, NameReply};
use std::{io, net::UdpSocket, os::fd::OwnedFd, time::Duration};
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
        tokio::spawn(timeout(PASSED_WITHIN, self.clone().claim(Kind::Stream, port)));
        Ok(())
    }

    /// The same for sockets that `bind` to a port of UDP.
    ///
    /// # Errors
    /// Those of `bind`.
    pub async fn inherit_datagrams<E>(
        &self,
        port: u16,
        bind: impl Fn() -> Result<(), E>,
    ) -> Result<(), E> {
        self.0.datagrams.leave_port(port).await;
        let bound = {
            let _binding = lock(&self.0.binding);
            bind()
        };
        let names = self.clone();
        if bound.is_ok() {
            lock(&self.0.held).insert((Kind::Datagram, port));
            tokio::spawn(timeout(PASSED_WITHIN, names.claim(Kind::Datagram, port)));
        } else {
            // That brings the stand-ins back.
            tokio::spawn(async move { names.watch(port).await });
        }
        bound
    }

    /// Asks for a port until it is granted, or nobody here has it any more.
    async fn claim(self, kind: Kind, port: u16) {
        loop {
            sleep(ASK_AGAIN).await;
            let is_held = lock(&self.0.held).contains(&(kind, port));
            if !is_held || !self.is_in_use(kind, port) {
                return;
            }
            let wish = match kind {
                Kind::Stream => NameCall::Reserve(port),
                Kind::Datagram => NameCall::ReserveDatagrams(port),
            };
            match self.ask_coordinator(wish).await {
                Ok(NameReply::Reserved(true)) => return,
                Ok(NameReply::News(news)) => return self.heed(news).await,
                _ => {}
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
            leading.spawn(lead::accept(self.clone(), TcpListener::from_std(listener)?.into(), to));
        }
        self.give_up(Kind::Stream, port, to).await
    }

    /// The same for sockets of UDP, which stay open meanwhile: no sender is to be refused.
    ///
    /// # Errors
    /// As [`Names::pass`].
    pub async fn pass_datagrams(&self, sockets: Vec<OwnedFd>, to: NodeId) -> io::Result<()> {
        let sockets: Vec<UdpSocket> = sockets.into_iter().map(UdpSocket::from).collect();
        let Some(first) = sockets.first() else { return Ok(()) };
        let port = first.local_addr()?.port();
        self.give_up(Kind::Datagram, port, to).await?;
        // They were in the way of stand-ins, for which sockets that are connected never ask.
        drop(sockets);
        self.watch(port).await.map(drop).map_err(io::Error::other)
    }

    /// Tells the coordinator, and waits for clients that have not heard.
    async fn give_up(&self, kind: Kind, port: u16, to: NodeId) -> io::Result<()> {
        lock(&self.0.held).remove(&(kind, port));
        let word = || match kind {
            Kind::Stream => NameCall::Pass(port, to),
            Kind::Datagram => NameCall::PassDatagrams(port, to),
        };
        let told = async {
            while let Err(error) = self.ask_coordinator(word()).await {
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
