//! The commands for volumes.

use super::{ListArgs, size};
use clap::{Args, Subcommand};
use std::{ffi::OsString, path::PathBuf};

/// Add parts with files of their own to the tree, on all nodes at once
///
/// A volume is a directory of one node's machine, a part of a node's memory, or what a server shows that speaks 9P. That node serves
/// it to all; every program sees it at the same path, also those that run already. Without that node, calls on its files fail with EIO.
/// Set-id bits and devices have no effect there.
///
/// In a fabric of machines a volume is there again when its machine is, one in memory empty. A program that used it meanwhile has to open
/// its files and directories again. The machine has a list of what it shares: a directory that is another one by then is not.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix volume create data --path /srv/data              a directory of this machine
  dunix volume create data --node n2 --path /srv/data    in a lab: as node n2 would
  dunix volume create scratch --size 2G --node n3        in the memory of n3
  dunix volume create notes --9p /run/notes.sock         files of a server
  dunix volume mount --mkdir data /data
  dunix volume ls                                        absent: its node does not serve it now
  dunix volume umount data && dunix volume rm data

To work in this directory, though it is private, and to have the results there:
  dunix volume create here --path . --mount")]
pub struct VolumeArgs {
    #[command(subcommand)]
    pub command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    Create(VolumeCreateArgs),
    Mount(VolumeMountArgs),
    #[command(alias = "unmount")]
    Umount(VolumeNameArgs),
    Ls(VolumeListArgs),
    Status(VolumeStatusArgs),
    Move(VolumeMoveArgs),
    Rm(VolumeRemoveArgs),
    Fsck(VolumeFsckArgs),
    Enter(VolumeEnterArgs),
}

/// Make a volume; --mount or `dunix volume mount` shows it to programs
///
/// With --path it is a directory of the machine where this command runs, whose root decides that: nothing outside of it can be
/// reached. Its files are changed for good. Owners have the same numbers in the fabric as on the disk, up to 65535; the fabric's root
/// may do there what the machine's may, but cannot make set-id programs or devices. What other programs of this machine
/// change there shows a moment later, but their locks and the fabric's do not exclude each other.
/// On a file system of a network, what is changed from outside the fabric may never show.
/// It must not be, contain or lie in the directory of another volume of the same node, unless one of them is made with --cow.
/// Nor may it show what Dunix keeps: /var/lib/dunix, /run/dunix, or a fabric's folder in the --store of this machine.
///
/// With --cow the directory is never written: programs see what every user of this machine may read there, as root's, but not what is
/// mounted below it. What they change is kept apart until the volume is removed: in /var/lib/dunix of this machine, or in a lab in
/// up to 2G of the node's memory. What the machine changes shows, except in files that the fabric has written.
///
/// With --shared the directory is on a file system that several machines have, such as CephFS. Run the same on each of them: when
/// the node goes that serves the volume, another one does. Programs that use it wait for that, and go on.
///
/// With --9p it is what a server shows that speaks 9P2000.L, such as diod, or 9P2000. This command connects to it, and attaches as root
/// without authentication; the server decides what that may do. Nothing of its files is cached. If the connection ends, calls on them
/// fail with EIO: take the volume away then and create it anew.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix volume create data --path /srv/data
  dunix volume create here --path . --mount                  programs find it where it is on this machine
  dunix volume create src --cow --path /srv/src              stays as it is
  dunix volume create data --shared --path /mnt/ceph/data    on each machine that has it
  dunix volume create scratch --size 512M --node n2 --mount=/scratch
  diod --no-auth --listen 127.0.0.1:5640 --export /srv/notes
  dunix volume create notes --9p 127.0.0.1:5640 --export /srv/notes
A server that runs in the fabric is reached through a port of this machine:
  dunix expose --address 127.0.0.1 5640 & dunix volume create notes --9p 127.0.0.1:5640")]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct VolumeCreateArgs {
    /// Its name, for the other commands
    pub name: String,
    /// Directory of this machine
    #[arg(long, value_name = "DIR", group = "source")]
    pub path: Option<PathBuf>,
    /// Other machines have the same directory, and can serve it as well
    #[arg(long, requires = "path")]
    pub shared: bool,
    /// Never write the directory: keep changes apart (copy-on-write)
    #[arg(long, conflicts_with_all = ["shared", "size", "server"])]
    pub cow: bool,
    /// Bytes of the node's memory that its files may take, such as 512M; they are lost with the volume, and with its node
    #[arg(long, value_name = "BYTES", group = "source", value_parser = size)]
    pub size: Option<u64>,
    /// Where a server listens that speaks 9P: the path of a Unix socket, or host:port
    #[arg(long = "9p", value_name = "ADDRESS", group = "source")]
    pub server: Option<String>,
    /// What of the server is wanted, as it names that (aname); of diod, the directory
    #[arg(
        long,
        value_name = "NAME",
        requires = "server",
        default_value = "",
        hide_default_value = true
    )]
    pub export: String,
    /// The node that has and serves it (a name or number of `dunix nodes`) [default: the one that answers]
    #[arg(long, short = 'n', value_name = "NODE")]
    pub node: Option<String>,
    /// Mount it, too, as `dunix volume mount --mkdir` does [default: at the path that its directory has on this machine]
    #[arg(long, value_name = "PATH", require_equals = true)]
    pub mount: Option<Option<String>>,
}

/// Mount a volume at the same path on all nodes
///
/// While it is mounted the folders and links of that path are neither renamed nor removed (EBUSY).
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  dunix volume mount --mkdir data /data")]
pub struct VolumeMountArgs {
    /// The volume
    pub name: String,
    /// A directory of the fabric
    pub path: String,
    /// Make that directory if it is missing, and those above it
    #[arg(long)]
    pub mkdir: bool,
}

/// Run a program that has the files of a 9P server at a directory, which nobody else sees
///
/// For any user of the fabric. The server, which may run on any node, is asked in his name and decides what he may do; all its files
/// seem to be his. Set-id bits and devices have no effect there.
///
/// The program and all that it starts are in a namespace of their own: they stay on this node, and unless root runs them set-id programs
/// give them no rights. The files are there until the program ends; its exit status is this command's.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  diod --no-auth --listen ~/notes.sock --export ~/notes
  dunix volume enter --9p ~/notes.sock --export ~/notes ~/mnt git -C ~/mnt log")]
pub struct VolumeEnterArgs {
    /// Where the server listens: the path of a Unix socket, or host:port
    #[arg(long = "9p", value_name = "ADDRESS")]
    pub server: String,
    /// What of the server is wanted, as it names that (aname); of diod, the directory
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub export: String,
    /// Where it is mounted
    #[arg(value_name = "DIR")]
    pub path: PathBuf,
    /// The program and its arguments [default: $SHELL]
    #[arg(trailing_var_arg = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// Take a volume away from all nodes, unless a program uses it
#[derive(Debug, Args)]
pub struct VolumeNameArgs {
    /// The volume, or where it is mounted
    #[arg(value_name = "VOLUME|PATH")]
    pub name: String,
}

/// Have another node serve a volume that several can; programs that use it go on
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  dunix volume move data --node n3")]
pub struct VolumeMoveArgs {
    /// The volume
    pub name: String,
    /// A name or number of `dunix nodes`; it has run `dunix volume create --shared` for this volume
    #[arg(long, short = 'n', value_name = "NODE")]
    pub node: String,
}

/// Forget a volume that is not mounted: files in memory and changes of --cow are lost, a directory stays as it is
#[derive(Debug, Args)]
pub struct VolumeRemoveArgs {
    /// The volume
    pub name: String,
}

/// Check the files that a fabric of machines keeps on this one: the tree, and volumes made with --cow
///
/// Looks at them as this machine's node does when it starts, whether it runs or not, and changes nothing. The node uses all that is whole.
/// Exits with 1 if anything is damaged. Other volumes are directories: fsck(8) checks the disks that they are on.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  dunix --fabric home volume fsck --data")]
pub struct VolumeFsckArgs {
    /// Read the data of all files as well, which finds what the disk cannot give back
    #[arg(long)]
    pub data: bool,
}

/// List the volumes
#[derive(Debug, Args)]
pub struct VolumeListArgs {
    #[command(flatten)]
    pub list: ListArgs,
}

/// Tell all that is known of a volume
#[derive(Debug, Args)]
pub struct VolumeStatusArgs {
    /// The volume
    pub name: String,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
