//! Connections from outside the fabric: a socket of the machine takes them, and they go on to the listener's node.

use crate::{
    Names,
    lead::{self, ACCEPT_PAUSE},
};
use dunix_wire::names::Connection;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdListener},
    sync::Arc,
};
use tokio::{
    io::copy_bidirectional_with_sizes,
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinSet,
};

/// Most connections by one listener; a further client waits in its backlog.
const CONNECTIONS_MAX: usize = 4096;
/// Bytes that a connection holds each way.
const CHUNK_BYTES: usize = 64 << 10;

impl Names {
    /// Leads all connections to a listener of the machine to a port of the fabric, wherever its own listener is. They end
    /// when the future is dropped.
    ///
    /// # Errors
    /// The socket does not listen. A port without a listener is none: its connections are closed.
    pub async fn expose(&self, listener: StdListener, port: u16) -> io::Result<!> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut connections = JoinSet::new();
        loop {
            let slot = slots.clone().acquire_owned().await.map_err(io::Error::other)?;
            match listener.accept().await {
                Ok((socket, client)) => {
                    let names = self.clone();
                    connections.spawn(async move {
                        let _slot = slot;
                        if let Err(error) = names.serve_outsider(socket, client, port).await {
                            tracing::debug!(port, %error, "a connection from outside");
                        }
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Err(error),
                Err(error) => {
                    tracing::warn!(port, %error, "cannot accept from outside");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    }

    /// Leads a connection to a program that listens at the port, by the client's kind of address if it can be: then the program sees it.
    async fn serve_outsider(
        &self,
        mut socket: TcpStream,
        client: SocketAddr,
        port: u16,
    ) -> io::Result<()> {
        // One listener takes both kinds; of version 4 it has them mapped.
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        let mut places = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        places.sort_by_key(|ip| ip.is_ipv4() != client.is_ipv4());
        for ip in places {
            let server = SocketAddr::new(ip, port);
            let listener = self.listener_of(server).await.map_err(io::Error::other)?;
            let Some(listener) = listener.map(|(it, _)| it.holder) else { continue };
            let is_seen = ip.is_ipv4() == client.is_ipv4();
            let client = if is_seen { client } else { SocketAddr::new(ip, 0) };
            let connection = Connection { server, client };
            if listener != self.0.me {
                lead::escort(self.clone(), socket, connection, listener).await;
                return Ok(());
            }
            let mut server = lead::connect(&connection).await?;
            for socket in [&socket, &server] {
                // Small replies must not wait for more.
                socket.set_nodelay(true)?;
            }
            copy_bidirectional_with_sizes(&mut socket, &mut server, CHUNK_BYTES, CHUNK_BYTES)
                .await?;
            return Ok(());
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}
