//! What a lab is asked to be.

use crate::cable::Impairment;
use crate::devices::Grant;
use crate::error::LabError;
use crate::state::group_name;
use dunix_ids::NodeId;
use std::ffi::OsString;
use std::fmt;
use std::time::Duration;

pub use dunix_admin_api::{NodeConfig, Root};

/// How long a node waits for those on other machines; it gives up before, and says why.
const MEMBERS_WITHIN: Duration = Duration::from_secs(660);
/// Most nodes of a lab: a node costs some 20 MiB and a dozen descriptors of the owner.
pub const NODES_MAX: u32 = 64;
/// Least memory of a node's guests, bytes: with less, it never has any to spare.
const MEMORY_MIN: u64 = 128 << 20;
/// A node with fewer processors is small: half of it is less than one thread can use.
const SMALL_BELOW_CPUS: f64 = 2.0;
/// [`LabConfig::own_weight`] of a small node.
const SMALL_WEIGHT: u32 = 10;
/// Longest name of a lab; it is part of socket paths (108 bytes) and group names.
pub(crate) const NAME_BYTES_MAX: usize = 32;
/// The first host id of node 0's range; node `k` has `ID_BASE + k * ID_COUNT ..`.
pub(crate) const ID_BASE: u32 = 0x1000_0000;
/// Ids of a node: 65,536 of its own, then 65,536 of its guests.
pub(crate) const ID_COUNT: u32 = 131_072;
/// The node's id that the guests' root has.
pub(crate) const GUEST_ID_FIRST: u32 = 65_536;
/// Ids that guests have.
pub(crate) const GUEST_IDS: u32 = ID_COUNT - GUEST_ID_FIRST;

/// One node of a fabric whose other nodes are on other machines.
#[derive(Clone)]
pub struct Member {
    /// The node as its fabric knows it, with its keys; [`NodeConfig::interface`] is filled in. Without an
    /// [`Member::interface`] it listens on [`NodeConfig::port`] of this machine.
    pub node: NodeConfig,
    /// This machine's interface on the link to the others. It stays the machine's: the node gets
    /// an address of its own beside it (macvlan).
    pub interface: Option<String>,
}

impl fmt::Debug for Member {
    /// Leaves the keys out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} at {:?}", self.node.node, self.node.fabric, self.interface)
    }
}

/// The greatest share of frames that a link may lose: with more, nodes take each other for dead.
const LOSS_MAX: f64 = 0.2;

/// The network of all nodes that are on one link, for [`LabConfig::trusted`]: link-local addresses (RFC 4291, 2.5.6).
pub const LINK_NETWORK: &str = "fe80::/10";

/// What a lab is asked to be.
#[derive(Clone, Debug)]
pub struct LabConfig {
    /// The lab's name, which is also its fabric's.
    pub name: String,
    /// How many nodes, `1..=NODES_MAX`.
    pub nodes: u32,
    /// Processors' worth of time that each node gets, its daemon and keeper counted; all there are if `None`.
    pub cpus_per_node: Option<f64>,
    /// Bytes of memory that each node's guests get; all there is if `None`.
    pub memory_per_node: Option<u64>,
    /// Places every exec round robin.
    pub spread: bool,
    /// See [`NodeConfig::baseline`]; a member has its own.
    pub baseline: Option<String>,
    /// Where the tree comes from.
    pub root: Root,
    /// Programs reach other machines, as those of this machine do.
    pub outside: bool,
    /// What the lab's own link does to frames.
    pub impairment: Impairment,
    /// The [point](dunix_linux::fault) at which daemons have a fault; by default what the environment says.
    pub fault: Option<String>,
    /// See [`NodeConfig::trusted`].
    pub trusted: Vec<String>,
    /// Devices of this machine that programs may use.
    pub devices: Vec<Grant>,
    /// The arguments with which process 1 of a node is started; the program is the caller's own.
    pub node_arguments: Vec<OsString>,
    /// How long the nodes may take until all are ready.
    pub ready_within: Duration,
    /// Only this node is made here; then `name` and `nodes` are its fabric's.
    pub member: Option<Member>,
}

impl LabConfig {
    /// A lab of this many nodes with everything else as usual.
    #[must_use]
    pub fn new(name: impl Into<String>, nodes: u32) -> Self {
        Self {
            name: name.into(),
            nodes,
            cpus_per_node: None,
            memory_per_node: None,
            spread: false,
            baseline: None,
            root: Root::Cow,
            outside: false,
            impairment: Impairment::default(),
            fault: std::env::var(dunix_linux::fault::VARIABLE).ok(),
            trusted: Vec::new(),
            devices: Vec::new(),
            node_arguments: vec!["node".into(), "--keeper".into()],
            ready_within: Duration::from_secs(60),
            member: None,
        }
    }

    /// A node of a fabric whose other nodes are on other machines.
    #[must_use]
    pub fn of_member(member: Member) -> Self {
        let NodeConfig { fabric, nodes, spread, root, .. } = &member.node;
        let (spread, root) = (*spread, *root);
        let ready_within = MEMBERS_WITHIN;
        let config = Self { spread, root, ready_within, ..Self::new(fabric, *nodes) };
        Self { member: Some(member), ..config }
    }

    /// The processors of each node.
    pub(crate) fn cpus(&self) -> f64 {
        self.cpus_per_node.unwrap_or_else(all_cpus)
    }

    /// How many times a node's own processes weigh what all its guests do. Programs of all nodes wait for them; but a heavier daemon takes
    /// the processor from a program at each read or write of a relayed pipe, and so carries small pieces (decision 0029).
    pub(crate) fn own_weight(&self) -> u32 {
        if self.cpus() < SMALL_BELOW_CPUS { SMALL_WEIGHT } else { 1 }
    }

    /// The controllers of control groups that its limits need.
    pub(crate) fn controllers(&self) -> Vec<&'static str> {
        let cpu = self.cpus_per_node.map(|_| "cpu");
        cpu.into_iter().chain(self.memory_per_node.map(|_| "memory")).collect()
    }

    /// What it is called on this machine. A first node that takes turns with other machines has [a name of its own](FIRST_NODE), so that another node
    /// of its fabric can be there, too.
    pub(crate) fn local_name(&self) -> String {
        let takes_turns = self.member.as_ref().is_some_and(|member| member.node.store.is_some());
        format!("{}{}", self.name, if takes_turns { FIRST_NODE } else { "" })
    }

    /// The name of the cgroups. A member's is its own: machines may share a kernel.
    pub(crate) fn group(&self) -> String {
        let lab = group_name(&self.name);
        match &self.member {
            None => lab,
            Some(Member { node, .. }) if node.store.is_some() => {
                format!("{lab}-{}-{}", node.name, node.machine)
            }
            Some(Member { node, .. }) => format!("{lab}-{}", node.name),
        }
    }

    /// Checks what the caller gave.
    ///
    /// # Errors
    /// [`LabError::Config`] says what is wrong.
    pub(crate) fn check(&self) -> Result<(), LabError> {
        let wrong = |what: String| Err(LabError::Config(what));
        check_name(&self.name)?;
        if !(1..=NODES_MAX).contains(&self.nodes) {
            return wrong(format!("{} nodes: a lab has 1 to {NODES_MAX}", self.nodes));
        }
        if self.cpus_per_node.is_some_and(|cpus| !(0.1..=1024.0).contains(&cpus)) {
            return wrong("processors per node: 0.1 to 1024".into());
        }
        if self.memory_per_node.is_some_and(|bytes| bytes < MEMORY_MIN) {
            return wrong(format!("memory per node: {}M or more", MEMORY_MIN >> 20));
        }
        if let Some(Member { node, .. }) = &self.member
            && (!(1..=NodeId::MEMBER_MAX).contains(&node.node.0) || !name_fits(&node.name))
        {
            return wrong(format!("no fabric has a node {} ({:?})", node.node.0, node.name));
        }
        let mut named = self.devices.iter().filter_map(|grant| grant.node);
        if let Some(node) = named.find(|node| !(1..=self.nodes).contains(node)) {
            return wrong(format!("--device: there is no node n{node}"));
        }
        if !(0.0..=LOSS_MAX).contains(&self.impairment.loss) {
            return wrong(format!("--loss: 0 to {}%", LOSS_MAX * 100.0));
        }
        if self.root == Root::Host && self.nodes != 1 {
            let nodes = self.nodes;
            return wrong(format!("--root host serves one node (--nodes 1), not {nodes}"));
        }
        Ok(())
    }
}

/// Follows the name of a fabric where its first node is meant, and that has a store.
const FIRST_NODE: &str = ":n1";

/// Returns the fabric of what has this name on a machine.
#[must_use]
pub fn fabric_of(local_name: &str) -> &str {
    local_name.strip_suffix(FIRST_NODE).unwrap_or(local_name)
}

/// Refuses what cannot be the name of a lab or a fabric.
pub(crate) fn check_name(name: &str) -> Result<(), LabError> {
    if name_fits(name) {
        return Ok(());
    }
    let allowed = format!("1 to {NAME_BYTES_MAX} of a-z, A-Z, 0-9, - and _");
    Err(LabError::Config(format!("the name {name:?} is not {allowed}")))
}

/// Tells whether a name can be that of a lab (and be part of a path).
pub(crate) fn name_fits(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
}

#[expect(clippy::cast_precision_loss, reason = "a machine has few processors")]
pub(crate) fn all_cpus() -> f64 {
    std::thread::available_parallelism().map_or(1.0, |count| count.get() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_leave_the_state_directory_are_refused() {
        for bad in ["", ".", "..", "a/b", "a b", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(LabConfig::new(bad, 1).check().is_err(), "{bad}");
        }
        assert!(LabConfig::new("demo-1_x", 1).check().is_ok());
    }

    #[test]
    fn only_a_small_node_s_daemon_outweighs_its_guests() {
        let of = |cpus: f64| LabConfig { cpus_per_node: Some(cpus), ..LabConfig::new("a", 2) };
        assert_eq!([0.25, 1.0, 2.0, 64.0].map(|cpus| of(cpus).own_weight()), [10, 10, 1, 1]);
    }

    #[test]
    fn numbers_have_ranges() {
        assert!(LabConfig::new("a", 0).check().is_err());
        assert!(LabConfig::new("a", NODES_MAX + 1).check().is_err());
        let mut config = LabConfig::new("a", 3);
        config.cpus_per_node = Some(f64::NAN);
        assert!(config.check().is_err());
        config.cpus_per_node = Some(0.5);
        assert!(config.check().is_ok());
        config.memory_per_node = Some(1 << 20);
        assert!(config.check().is_err());
    }
}
