//! Who belongs to a fabric: each node's configuration with its keys.

use crate::config::{LabConfig, Member, NodeConfig, Root, all_cpus, check_name};
use crate::error::LabError;
use crate::switch::NODE_INTERFACE;
use dunix_ids::NodeId;
use dunix_transport::{MeshError, keys};
use serde::{Deserialize, Serialize};

/// The node that serves the tree, leases PID blocks and holds the table of ports.
pub(crate) const AUTHORITY: u32 = 1;

/// The configurations of the nodes that are made here.
pub(crate) fn node_configs(config: &LabConfig) -> Result<Vec<NodeConfig>, LabError> {
    if let Some(Member { node, .. }) = &config.member {
        let interface = NODE_INTERFACE.to_owned();
        let (cpus, memory) = (config.cpus(), config.memory_per_node);
        let (outside, trusted) = (config.outside, config.trusted.clone());
        let node = NodeConfig { admits: true, ..node.clone() };
        return Ok(vec![NodeConfig { interface, cpus, memory, outside, trusted, ..node }]);
    }
    let mut nodes = make_members(&config.name, config.nodes)?;
    for node in &mut nodes {
        NODE_INTERFACE.clone_into(&mut node.interface);
        node.root = config.root;
        node.baseline.clone_from(&config.baseline);
        node.trusted.clone_from(&config.trusted);
        (node.spread, node.outside) = (config.spread, config.outside);
        node.cpus = config.cpus();
        node.memory = config.memory_per_node;
    }
    Ok(nodes)
}

/// Makes the keys of a fabric whose nodes are all known.
fn make_members(fabric: &str, nodes: u32) -> Result<Vec<NodeConfig>, LabError> {
    let mut keys = FabricKeys::new(fabric)?;
    let members = (0..nodes).map(|_| keys.next_member());
    members.map(|member| Ok(NodeConfig { nodes, admits: false, ..member? })).collect()
}

/// What certifies the nodes of a fabric. Whoever has it can let anybody in: it belongs to the fabric's
/// administrator, and no node needs it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FabricKeys {
    /// The fabric's name.
    pub fabric: String,
    /// The number of the next member: none is given twice.
    pub next: u32,
    /// Place every exec round robin over the nodes.
    pub spread: bool,
    /// See [`NodeConfig::baseline`].
    #[serde(default)]
    pub baseline: Option<String>,
    /// See [`NodeConfig::peers`].
    #[serde(default)]
    pub peers: Vec<String>,
    /// See [`NodeConfig::clock_zero_s`].
    pub clock_zero_s: Option<u64>,
    ca_pem: String,
    ca_key_pem: String,
}

impl FabricKeys {
    /// Makes the authority of a new fabric.
    ///
    /// # Errors
    /// The host has no randomness, or the name is none for a fabric.
    pub fn new(fabric: &str) -> Result<FabricKeys, LabError> {
        check_name(fabric)?;
        let ca = keys::make_ca(fabric).map_err(no_keys)?;
        Ok(FabricKeys {
            fabric: fabric.to_owned(),
            next: AUTHORITY,
            spread: false,
            baseline: None,
            peers: Vec::new(),
            clock_zero_s: None,
            ca_pem: ca.cert_pem,
            ca_key_pem: ca.key_pem,
        })
    }

    /// Makes one more member with its key: what its node must know.
    ///
    /// # Errors
    /// The host has no randomness, the authority's key is none, or all numbers are given.
    pub fn next_member(&mut self) -> Result<NodeConfig, LabError> {
        let key = keys::make_key().map_err(no_keys)?;
        Ok(NodeConfig { key_pem: key.key_pem, ..self.certify(&key.public)? })
    }

    /// Makes one more member for whoever has the key to this public one: what its node must know but for the key.
    ///
    /// # Errors
    /// As [`FabricKeys::next_member`].
    pub fn certify(&mut self, public_key: &[u8]) -> Result<NodeConfig, LabError> {
        let number = self.next;
        if number > NodeId::MEMBER_MAX {
            let most = NodeId::MEMBER_MAX;
            return Err(LabError::Config(format!("a fabric has {most} members at most")));
        }
        let ca = keys::open_ca(&self.fabric, self.ca_pem.clone(), self.ca_key_pem.clone());
        let node = NodeId(number);
        let cert_pem = keys::certify(&ca.map_err(no_keys)?, node, public_key).map_err(no_keys)?;
        self.next = number + 1;
        Ok(NodeConfig {
            fabric: self.fabric.clone(),
            node,
            name: format!("n{number}"),
            machine: String::new(),
            nodes: 1,
            admits: true,
            interface: String::new(),
            outside: false,
            trusted: Vec::new(),
            port: None,
            peers: self.peers.clone(),
            ca_pem: self.ca_pem.clone(),
            cert_pem,
            key_pem: String::new(),
            authority: NodeId(AUTHORITY),
            root: Root::Cow,
            durable: false,
            store: None,
            spread: self.spread,
            baseline: self.baseline.clone(),
            cpus: all_cpus(),
            memory: None,
            clock_zero_s: self.clock_zero_s,
        })
    }
}

fn no_keys(error: MeshError) -> LabError {
    LabError::Role { who: "the fabric's keys".into(), what: error.to_string() }
}
