//! A link between nodes of one process, for tests, measurements and mounts without a mesh.

use crate::{Files, Link, lock};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_transport::MeshError;
use std::{
    collections::HashMap,
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinHandle};

/// Joins nodes of this process. Cheap to clone.
#[derive(Clone, Default)]
pub struct Loopback {
    nodes: Arc<Mutex<HashMap<NodeId, Files>>>,
    calls: Arc<AtomicU64>,
}

impl Loopback {
    /// Returns the link of a node.
    #[must_use]
    pub fn link(&self, me: NodeId) -> Arc<dyn Link> {
        Arc::new(NodeLink { me, nodes: self.clone() })
    }

    /// Makes a node reachable, perhaps again; blocks until the authority knows what is open.
    pub fn join(&self, node: NodeId, files: Files) {
        let mut nodes = lock(&self.nodes);
        let both = |(&other, theirs): (_, &Files)| [theirs.node_back(node), files.node_back(other)];
        let tasks = nodes.iter().flat_map(both).flatten().collect();
        nodes.insert(node, files.clone());
        drop(nodes);
        wait_for(&files, tasks);
    }

    /// Takes a node away, as if its link were cut; blocks until all have dealt with that. Returns it.
    pub fn leave(&self, node: NodeId) -> Option<Files> {
        let mut nodes = lock(&self.nodes);
        let left = nodes.remove(&node)?;
        let both = |(&other, theirs): (_, &Files)| [theirs.node_gone(node), left.node_gone(other)];
        let tasks = nodes.iter().flat_map(both).collect();
        drop(nodes);
        wait_for(&left, tasks);
        Some(left)
    }

    /// How many calls nodes have made so far.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    fn node(&self, node: NodeId) -> Result<Files, MeshError> {
        let nodes = lock(&self.nodes);
        nodes.get(&node).cloned().ok_or(MeshError::Unreachable(node))
    }
}

fn wait_for(files: &Files, tasks: Vec<JoinHandle<()>>) {
    for task in tasks {
        // A panic there was reported when it happened.
        let _ = files.0.runtime.block_on(task);
    }
}

struct NodeLink {
    me: NodeId,
    nodes: Loopback,
}

impl Link for NodeLink {
    fn call(
        &self,
        to: NodeId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, MeshError>> + Send + '_>> {
        Box::pin(async move {
            self.nodes.calls.fetch_add(1, Ordering::Relaxed);
            let (answer, answered) = oneshot::channel();
            let handled =
                self.nodes.node(to)?.handle(self.me, Bytes::from(body), |header, payload| {
                    // Nobody waits any more if the deadline has passed.
                    let _ = answer.send(Bytes::from([header, payload].concat()));
                });
            handled.map_err(|_| MeshError::Broken(to))?;
            match tokio::time::timeout(deadline, answered).await {
                Ok(Ok(body)) => Ok(body),
                Ok(Err(_)) => Err(MeshError::Unanswered(to)),
                Err(_) => Err(MeshError::TimedOut(to)),
            }
        })
    }

    fn send(&self, to: NodeId, body: Vec<u8>) -> Result<(), MeshError> {
        self.nodes.node(to)?.notice(self.me, &body).map_err(|_| MeshError::Broken(to))
    }
}
