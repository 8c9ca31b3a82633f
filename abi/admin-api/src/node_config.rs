//! What a node is given when it starts: descriptors at agreed numbers, and on one of them its
//! configuration (JSON).
//!
//! Whoever makes a node's namespaces gives them to process 1, the keeper, which passes the first two,
//! [`DESCRIPTOR_MACHINE`], [`DESCRIPTOR_MEMORY`], [`DESCRIPTOR_CPU`] and [`DESCRIPTOR_OOM`] on to its daemon at the same numbers.

use alloc::{string::String, vec::Vec};
use dunix_ids::NodeId;
use serde::{Deserialize, Serialize};

/// The listening admin socket.
pub const DESCRIPTOR_ADMIN: i32 = 3;
/// A pipe with the node's configuration, then its end.
pub const DESCRIPTOR_CONFIG: i32 = 4;
/// A pipe that closes when whoever made the node dies. Nothing comes on it.
pub const DESCRIPTOR_LIFELINE: i32 = 5;
/// A socket on which a node without an interface on a link is lent sockets of its machine; for others its other end is
/// closed.
pub const DESCRIPTOR_MACHINE: i32 = 6;
/// The file `memory.stat` of the guests' control group, or an empty one where there is none (cgroups(7)).
pub const DESCRIPTOR_MEMORY: i32 = 7;
/// For the keeper the file `cgroup.freeze` of the guests' control group, or an empty one where there is none. Its daemon gets the timer
/// of the node's lease at this number.
pub const DESCRIPTOR_LEASE: i32 = 8;
/// The file `cpu.stat` of the guests' control group of version 2, or an empty one where there is none.
pub const DESCRIPTOR_CPU: i32 = 9;
/// The file of the guests' control group that counts kills for want of memory, or an empty one where there is none.
pub const DESCRIPTOR_OOM: i32 = 10;
/// The first of the open `cgroup.procs` files by which a process enters the guests' group: it
/// writes `0` to each. Their number is in the environment variable [`GUEST_DOORS_VARIABLE`].
pub const DESCRIPTOR_GUEST_DOORS: i32 = 11;
/// See [`DESCRIPTOR_GUEST_DOORS`].
pub const GUEST_DOORS_VARIABLE: &str = "DUNIX_GUEST_DOORS";

/// A node's configuration.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// The fabric's name.
    pub fabric: String,
    /// This node's number, bound to its key by its certificate. Where nodes are admitted, that of its member.
    pub node: NodeId,
    /// This node's name, for people.
    pub name: String,
    /// The host name of its machine; empty in a node's file and in a lab.
    #[serde(default)]
    pub machine: String,
    /// Nodes that the fabric starts with; ready means that all of them answer.
    pub nodes: u32,
    /// Nodes may join later and come back: the authority admits each. `false`: a lab makes all of them at once.
    #[serde(default)]
    pub admits: bool,
    /// The network interface on the fabric's link; unused where there is a [`NodeConfig::port`].
    pub interface: String,
    /// The TCP port of its machine on which a node listens that has no interface on a link to the others.
    #[serde(default)]
    pub port: Option<u16>,
    /// Its programs reach other machines.
    #[serde(default)]
    pub outside: bool,
    /// Networks (`ADDRESS/BITS` each) in which peers are spoken to without encryption, if they trust this node's as well.
    #[serde(default)]
    pub trusted: Vec<String>,
    /// Where a node with a [`NodeConfig::port`] asks for the others: `ADDRESS` or `ADDRESS:PORT` each.
    #[serde(default)]
    pub peers: Vec<String>,
    /// The fabric's certificate authority, this node's certificate and its key, each PEM.
    pub ca_pem: String,
    pub cert_pem: String,
    pub key_pem: String,
    /// The node that serves the tree, leases PID blocks and holds the table of ports.
    pub authority: NodeId,
    /// Where the tree comes from.
    pub root: Root,
    /// The authority tells other nodes nothing before its disk has it, and the others outlast a loss of its power.
    #[serde(default)]
    pub durable: bool,
    /// A folder that several machines have, in which the authority keeps its files: its next life may be on another of them.
    #[serde(default)]
    pub store: Option<String>,
    /// Place every exec round robin over the nodes.
    pub spread: bool,
    /// All that programs are shown of their processor, such as `x86-64-v3,aes`; `None`: what it has.
    #[serde(default)]
    pub baseline: Option<String>,
    /// Processors that the node's guests may use.
    pub cpus: f64,
    /// Bytes of memory that they may use; `None`: all that the machine has.
    #[serde(default)]
    pub memory: Option<u64>,
    /// When the guests' clocks of elapsed time began, in seconds since 1970: the same on all nodes,
    /// whose kernels count from their own starts. `None`: the nodes share a kernel.
    #[serde(default)]
    pub clock_zero_s: Option<u64>,
}

/// Where the tree comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Root {
    /// The authority serves a copy-on-write view of its host's root through FUSE.
    Cow,
    /// The host's root, copy-on-write, without FUSE: for one node only.
    Host,
}
