//! The commands for fabrics of several machines.

use clap::{Args, builder::RangedI64ValueParser};
use dunix_ids::NodeId;
use dunix_wire::processes::processor::Baseline;
use ipnet::IpNet;
use std::{net::IpAddr, path::PathBuf};

/// Make the keys of a fabric that spans machines: one file for each of its nodes
///
/// Bring each file to its machine, keep it secret, and start `dunix node FILE` there. Who has such a
/// file can take part in the fabric. The file ca.json stays with you: who has it can make further
/// nodes, and no node needs it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix init office --nodes 2 --dir keys      writes keys/ca.json, keys/n1.json and keys/n2.json
  dunix init office --add 1 --dir keys        later: writes keys/n3.json, for a fabric that runs or not
  dunix init office --nodes 2 --peer 192.0.2.1    n1's machine has that address: `dunix node n2.json` finds it")]
pub struct InitArgs {
    /// Name of the fabric
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Begin a fabric with so many nodes; more can be added later
    #[arg(long, value_name = "N", value_parser = members())]
    #[arg(required_unless_present = "add", conflicts_with = "add")]
    pub nodes: Option<u32>,
    /// Make files for so many further nodes of the fabric whose ca.json is in the directory
    #[arg(long, value_name = "N", value_parser = members())]
    pub add: Option<u32>,
    /// Place every exec, and forked workers, on the next node in turn
    #[arg(long, conflicts_with = "add")]
    pub spread: bool,
    /// Show programs no more of any processor than this, so that they can move between different ones; see `dunix node --help`
    #[arg(long, value_name = "LEVEL[,FEATURE...]", conflicts_with = "add")]
    pub baseline: Option<Baseline>,
    /// Where nodes ask for the others, if they are not on one link; see `dunix node --help`
    #[arg(long, value_name = "ADDRESS[:PORT]", conflicts_with = "add")]
    pub peer: Vec<String>,
    /// Directory to write to; made if missing
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
}

/// Reads how many members there are to be.
fn members() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(NodeId::MEMBER_MAX))
}

/// Let this machine be a node of a fabric
///
/// Runs until interrupted; the node's processes end with it. The first node, n1, serves the tree (a copy-on-write view of
/// its machine's root) and lets the others in, at any time. A node that ended or was cut off comes back with
/// the same file, without the programs that ran on it. When n1 is ended, or its daemon crashes, the programs of the others wait
/// for it, for half an hour at most; if its machine is cut off they end, and so they do if it loses power, unless it is --durable.
/// See dunix-drain(1). What was written in the fabric is kept on n1's machine, in /var/lib/dunix/NAME.files; remove that folder to begin anew.
/// With --store it is kept where several machines have it, and another one takes n1's place.
///
/// The nodes are either all on one link, where they find each other (--interface), or each reaches all others' machines
/// at a TCP port, in both directions; then a node asks one that it knows for the others (--peer).
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix node n2.json --interface eth1         machines on one link; n2.json was written by dunix init
  dunix node n1.json                          machines anywhere: the first one listens on port 4747
  dunix node n2.json --peer 192.0.2.1         and the others ask it
  dunix node n1.json --durable                the others' programs outlast a loss of this machine's power
  dunix node n1.json --store /mnt/ceph/dunix    on two machines: the second stands by, and is n1 when the first is gone
  dunix node n2.json --cpus 2 --memory 8G     a part of this machine: the rest stays yours
  dunix node n2.json --baseline x86-64-v3,aes    machines with different processors
  dunix node n2.json --group staff            its members need not be root to use the fabric
  dunix node n2.json --interface ib0 --trust-link    a link that nobody else has: no encryption
  dunix node n3.json --port 5000 --peer [2001:db8::1]:4747 --peer office.example.org")]
pub struct NodeArgs {
    /// The node's file, written by `dunix init`
    #[arg(value_name = "FILE", required_unless_present_any = ["keeper", "daemon"])]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub place: NodePlaceArgs,
    /// Be process 1 of a node; started by whoever made the node's namespaces
    #[arg(long, hide = true)]
    pub keeper: bool,
    /// Be the daemon; started by the keeper
    #[arg(long, hide = true)]
    pub daemon: bool,
}

/// How a node and the others reach each other, and what it gives them
#[derive(Clone, Debug, Args)]
pub struct NodePlaceArgs {
    /// Network interface on the link to the other nodes; the node gets an address of its own there
    #[arg(long, value_name = "NAME", conflicts_with_all = ["port", "peer"])]
    pub interface: Option<String>,
    /// Port of this machine for connections from other nodes [default: 4747]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// A machine with a node of the fabric, besides those in the file; port 4747 unless given
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    pub peer: Vec<String>,
    /// Speak without encryption to nodes on the link that say so, too
    ///
    /// Nodes still prove who they are by TLS. After that whoever can read the link reads all that they exchange, programs' memory and
    /// files included, and whoever can write to it can act as a node. For a link that nobody else has, or one that is encrypted by other means.
    #[arg(long, requires = "interface")]
    pub trust_link: bool,
    /// The same for nodes whose addresses are in this network, such as 10.1.0.0/16, if they trust this machine's
    #[arg(long, value_name = "ADDRESS/BITS", conflicts_with = "interface")]
    pub trust_network: Vec<IpNet>,
    /// CPUs that the fabric may use of this machine, such as 1.5 [default: all]
    #[arg(long, value_name = "F")]
    pub cpus: Option<f64>,
    /// Memory that the fabric's programs may use of this machine, such as 8G [default: all]
    #[arg(long, value_name = "SIZE", value_parser = super::size)]
    pub memory: Option<u64>,
    /// Show programs no more of this machine's processors than this, such as x86-64-v3,aes [default: the file's, else all]
    ///
    /// A running program moves only to processors that have all that it was shown. With the same baseline on all nodes that is any of them, of any
    /// maker unless it has AVX-512; `dunix nodes --baseline` prints the greatest. Programs that make code while they run, as Java and Node.js do,
    /// see everything all the same.
    #[arg(long, value_name = "LEVEL[,FEATURE...]")]
    pub baseline: Option<Baseline>,
    /// n1 only: have each change of a file on disk before another node sees it, so that their programs outlast a loss of this machine's power
    ///
    /// They stand still until n1 is back, for half an hour at most; so do those of nodes that are cut off from it, which end when they reach it
    /// again. Their changes of files that several nodes use wait for the disk, as on NFS with `sync`. It does not
    /// hold for volumes. Other nodes ignore it, so that all can have the same options.
    #[arg(long)]
    pub durable: bool,
    /// n1 only: keep the fabric's files in this folder, which several machines have, so that they can take n1's place; implies --durable
    ///
    /// Start n1's file with it on each of them: the first is the node, and the others stand by. When that has ended, or the file system has given it up,
    /// one of them goes on, and so do the programs of other nodes. The machines need the same programs and libraries, as of one image. Locks (flock) must
    /// hold between them, and the file system must shut out a machine that has lost its locks, as CephFS does and NFS does not. Other nodes ignore it.
    #[arg(long, value_name = "DIR")]
    pub store: Option<PathBuf>,
    /// With --store: run this program with the name of n1's machine when that has given no sign of life for 4.5 s
    ///
    /// It is to have the file system shut that machine out and free its locks (ceph tell mds.0 client evict client_metadata.hostname=NAME), so that
    /// this one need not wait a minute for that. It may decline, and is run again after 5 s while nothing changes; it is killed after 30 s.
    #[arg(long, value_name = "PROGRAM", requires = "store")]
    pub fence: Option<PathBuf>,
    /// Let programs of this node reach other machines, as those of this machine do (needs slirp4netns)
    #[arg(long)]
    pub outside: bool,
    /// Let programs use a device of this machine, or those of a directory, such as /dev/kvm or /dev/dri
    ///
    /// It has the mode and the numbers of owner and group that it has here, and the fabric's root may do with it what this machine's may.
    /// Programs of this node find it by its usual name, and those of all nodes below /dev/node/NODE: who uses such a path moves here, and stays while
    /// the device is open.
    #[arg(long, value_name = "PATH")]
    pub device: Vec<PathBuf>,
    /// Let the members of this group of the machine use the fabric, each as himself [default: only root]
    ///
    /// Their programs have the numbers of user and groups that they have here, so those must mean the same people on all machines with this
    /// option. They see all processes, and signal and move their own. Volumes, limits, ports, logs and checkpoints stay root's.
    #[arg(long, value_name = "GROUP", value_parser = super::group)]
    pub group: Option<u32>,
}

/// Empty a node, so that its machine can be switched off
///
/// The node takes no new programs but those that are sent there by name, and what runs there moves to the other nodes. Nothing notices:
/// see dunix-move(1). What cannot move goes on where it is, and is told. When the node is started again, it takes part as ever.
/// Shared volumes that it serves go to nodes that stand by.
/// Files of /dev/shm, objects of System V IPC and message queues that nobody has open are not told of, and end with the node.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix drain n2              then end `dunix node` there, and do to the machine what is to be done; the same with n1
  dunix drain                 the node of this machine
  dunix drain --undo n2       it takes programs again

Exit status: 0 if nothing runs there any more, 1 if a process stays, one elsewhere still has a pipe, socket or terminal there or a volume's move is refused, with the reasons, or no such node answers.")]
pub struct DrainArgs {
    /// The node (a name or number of `dunix nodes`) [default: this machine's]
    pub node: Option<String>,
    /// Let it take programs again; what has moved stays where it is
    #[arg(long)]
    pub undo: bool,
    /// Move each as `dunix move --safe` does: nothing is lost that runs elsewhere if the node dies meanwhile
    #[arg(long, conflicts_with = "undo")]
    pub safe: bool,
    /// Print JSON, an object for each process and each volume
    #[arg(long)]
    pub json: bool,
}

/// Let one more machine join a fabric, without carrying a file to it
///
/// Prints the command to run there and the token that it asks for, and waits. The token is good for one machine and a few minutes. That
/// machine makes its own key, which never leaves it; this one certifies it with the authority's, which is in ca.json and never
/// leaves this one: so run this where `dunix init` was, as whoever keeps that file.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix invite --dir keys                     prints: dunix join 192.0.2.1:4748, and a token
  dunix invite --dir keys --minutes 60 --address 198.51.100.7")]
pub struct InviteArgs {
    /// The directory with the fabric's ca.json
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// How long the token is good for
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1440))]
    pub minutes: u32,
    /// Port of this machine for the one that joins [default: 4748]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// This machine's address as the other one knows it [default: that of the way to the outside]
    #[arg(long, value_name = "ADDRESS")]
    pub address: Option<IpAddr>,
}

/// Let this machine join a fabric by an invitation
///
/// Reads the token from standard input: arguments show to all users of a machine. Writes the node's file and starts it as
/// `dunix node` does, which starts it later on.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix join 192.0.2.1:4748                   as dunix invite has printed it; asks for the token
  dunix join 192.0.2.1:4748 < token           in a script
  dunix join 192.0.2.1:4748 --interface eth0  the fabric's machines are on one link")]
pub struct JoinArgs {
    /// Where `dunix invite` waits
    #[arg(value_name = "ADDRESS[:PORT]")]
    pub host: String,
    /// Directory for the node's file
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    #[command(flatten)]
    pub place: NodePlaceArgs,
}
