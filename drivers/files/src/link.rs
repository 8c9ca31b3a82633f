//! What the tree needs of the mesh.

use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_transport::{Mesh, MeshError};
use dunix_wire::Topic;
use std::{future::Future, pin::Pin, time::Duration};

/// Carries calls and notices between nodes, on one topic. Those of one node arrive in the order sent. The mesh carries those of the tree, whose
/// authority is the founder in each of its lives.
pub trait Link: Send + Sync + 'static {
    /// Calls a node and waits for its answer.
    fn call(
        &self,
        to: NodeId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, MeshError>> + Send + '_>>;

    /// Sends a one-way message.
    ///
    /// # Errors
    /// The node cannot be reached; it is then taken to be gone, with all that was open.
    fn send(&self, to: NodeId, body: Vec<u8>) -> Result<(), MeshError>;

    /// Calls the authority of the files, which was `former` when this node began to use them.
    fn ask(
        &self,
        former: NodeId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, MeshError>> + Send + '_>> {
        self.call(former, body, deadline)
    }

    /// Sends the authority a message.
    ///
    /// # Errors
    /// As [`Link::send`].
    fn tell(&self, former: NodeId, body: Vec<u8>) -> Result<(), MeshError> {
        self.send(former, body)
    }

    /// Whether a node is the authority.
    fn is_authority(&self, former: NodeId, node: NodeId) -> bool {
        node == former
    }

    /// [`Mesh::is_up`], where an authority can have a successor.
    fn is_up(&self, _node: NodeId) -> bool {
        true
    }

    /// Ends when that may have changed for some node since this call.
    fn news(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::pending::<()>())
    }

    /// [`Mesh::has_closed`], where an authority can have a successor.
    fn has_closed(&self, _node: NodeId) -> bool {
        false
    }

    /// Whether the authority has gone and comes back, knowing all that it knew.
    fn awaits_authority(&self) -> bool {
        false
    }
}

impl Link for Mesh {
    fn call(
        &self,
        to: NodeId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, MeshError>> + Send + '_>> {
        Box::pin(Mesh::call(self, to, Topic::Files, body, deadline))
    }

    fn send(&self, to: NodeId, body: Vec<u8>) -> Result<(), MeshError> {
        Mesh::send(self, to, Topic::Files, body)
    }

    fn ask(
        &self,
        _: NodeId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, MeshError>> + Send + '_>> {
        Box::pin(self.call_founder(Topic::Files, body, deadline))
    }

    fn tell(&self, _: NodeId, body: Vec<u8>) -> Result<(), MeshError> {
        self.send_founder(Topic::Files, body)
    }

    fn is_authority(&self, _: NodeId, node: NodeId) -> bool {
        self.is_founder(node)
    }

    fn awaits_authority(&self) -> bool {
        self.founder_rests()
    }
}
