//! What `nodes`, `ps` and `explain` show.

use alloc::{string::String, vec::Vec};
use dunix_ids::{NodeId, Pid};
use serde::{Deserialize, Serialize};

/// One node of the fabric, as the answering node knows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    pub id: NodeId,
    pub name: String,
    /// The host name of its machine; empty in a lab, and if it does not answer.
    pub machine: String,
    pub state: NodeState,
    /// The node that answers the request.
    pub answering: bool,
    /// Holds the tree's authority.
    pub tree_authority: bool,
    /// Address on the fabric's link.
    pub address: String,
    /// What it exchanges with the answering node is not encrypted: both trust their network.
    pub plain_text: bool,
    /// CPUs that it may use, in thousandths.
    pub cpus_milli: u32,
    /// The release of its kernel (uname(2)); empty if it does not answer.
    pub kernel: String,
    /// The greatest baseline that its processors have, such as `x86-64-v3,aes`; empty if it does not answer.
    pub greatest_baseline: String,
    /// The one that its programs are shown, if any.
    pub baseline: Option<String>,
    /// Runnable processes, averaged, in thousandths; `None` if unknown.
    pub load_milli: Option<u32>,
    pub processes: u32,
    /// Descriptors of processes elsewhere that live on it, and end with it. While it is drained, also processes that are just coming, leaving or ending.
    pub kept_objects: u32,
    pub memory_bytes_total: u64,
    pub memory_bytes_free: u64,
    /// Share of the last ten seconds in which somebody on its machine waited for memory, in thousandths; 0 if its kernel does not tell.
    pub memory_pressure_milli: u32,
    /// Round trip to the answering node.
    pub rtt_us: Option<u32>,
    /// Where it is in the network, microseconds: a point in a plane, and a height. A round trip between two nodes takes about the distance
    /// of their points, and both heights.
    pub coordinate_us: [i32; 3],
    pub traffic: Traffic,
}

impl NodeInfo {
    /// The node that a user means: by its name, its member's number, or the name of a machine that has no other.
    #[must_use]
    pub fn find<'a>(nodes: &'a [NodeInfo], name: &str) -> Option<&'a NodeInfo> {
        let number = name.parse::<u32>();
        let mut of_machine = nodes.iter().filter(|node| !name.is_empty() && node.machine == name);
        let by_name = nodes.iter().find(|node| node.name == name);
        by_name
            .or_else(|| nodes.iter().find(|node| number == Ok(node.id.member())))
            .or_else(|| of_machine.next().filter(|_| of_machine.next().is_none()))
    }
}

/// A node that the answering one has known, and whose member has not come back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AbsentNode {
    pub id: NodeId,
    pub name: String,
    /// The last that it had on the fabric's link.
    pub address: String,
    /// When it ended or was given up, milliseconds since 1970.
    pub since_unix_ms: u64,
}

/// Bytes that a node's daemon has exchanged with its peers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Traffic {
    /// Payload of byte streams (pipes, sockets between nodes).
    pub stream_bytes_sent: u64,
    pub stream_bytes_received: u64,
    /// Everything else (file requests, process messages).
    pub message_bytes_sent: u64,
    pub message_bytes_received: u64,
}

/// Whether a node can be used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Up,
    /// Does not answer; not yet declared dead.
    Suspect,
    /// Takes no new processes.
    Draining,
    Down,
}

/// One process of the fabric.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcessInfo {
    pub pid: Pid,
    pub ppid: Pid,
    pub pgid: Pid,
    pub sid: Pid,
    pub node: NodeId,
    /// Its number at the node's kernel, in the node's PID namespace.
    pub host_pid: Option<u32>,
    /// Effective user in the fabric.
    pub uid: u32,
    pub state: ProcessState,
    pub threads: u32,
    /// Milliseconds since 1970.
    pub started_unix_ms: u64,
    /// User and system time, with waited-for children left out.
    pub cpu_ms: u64,
    pub resident_bytes: u64,
    /// `/dev/...` name of the controlling terminal, without `/dev/`.
    pub terminal: Option<String>,
    /// The command's name, as in `/proc/PID/comm`.
    pub comm: String,
    /// argv, lossily as UTF-8; empty for a zombie.
    pub args: Vec<String>,
}

/// What a process does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    /// Not yet bound to a host process.
    Starting,
    Running,
    Sleeping,
    /// In an uninterruptible wait.
    Waiting,
    Stopped,
    Moving,
    Zombie,
}

/// All that is known of one process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Explanation {
    pub process: ProcessInfo,
    pub exe: String,
    pub cwd: String,
    /// Why it runs where it runs.
    pub placed: String,
    /// What it waits for, if it waits.
    pub waits_for: Option<String>,
    /// Why it cannot move, or `None` if it can.
    pub unmovable: Option<String>,
    /// The node that keeps its location entry.
    pub pid_leaser: NodeId,
    /// The node that is home of its process group and session.
    pub group_home: NodeId,
    pub epoch: Option<u64>,
    pub descriptors: Vec<DescriptorInfo>,
    /// Further facts, name and value.
    pub notes: Vec<(String, String)>,
}

/// One open descriptor.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DescriptorInfo {
    pub fd: u32,
    /// `file`, `pipe`, `socket`, `terminal`, ...
    pub kind: String,
    /// Path or other name.
    pub name: String,
    /// The node that executes calls on it, if it is another node than the process's.
    pub home: Option<NodeId>,
    /// `r`, `w` or `rw`, and how it crosses nodes (`local`, `relayed`, `remote`).
    pub mode: String,
}
