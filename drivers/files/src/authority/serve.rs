//! What every authority does, whatever its volume's files are.

use super::{
    Again, Authority, Directory, Effort, Host, Nearby, Outcome, Served, View, directory::Remote,
    ninep,
};
use crate::host::io_error;
use dunix_ids::{Ino, NodeId, VolumeId};
use dunix_volume::{Changed, Weight};
use dunix_wire::files::{
    Attr, Engine, FileReply, FileRequest, Heritage, Name, Once, OwnFile, Recall, Reclaim, Sighting,
    Time, Whereabouts,
};
use dunix_wire::mounts::Mark;
use rustix::{io::Errno, net::sockopt::socket_type};
use std::{io, os::fd::OwnedFd, sync::Arc};
use tokio::runtime::Handle;

/// Where the files of a volume are that a node serves.
#[derive(Debug)]
pub enum Backing {
    /// Beneath a directory of this host: the open directory, or a socket that leads to its [steward](crate::steward).
    Directory(OwnedFd),
    /// Beneath an open directory that ends with this node.
    Memory(OwnedFd),
    /// Beneath a directory that is never written, and in another that has the changes. To be served within a tokio runtime.
    View(View),
    /// At a server that speaks 9P2000.L or 9P2000.
    Server {
        /// A stream socket that leads to it.
        connection: OwnedFd,
        /// What of it is wanted, as the server names it (`aname` of attach(5)).
        export: String,
        /// Whose all of its files seem to be, and as whom it is asked; without one it is asked as root, and files have their owners.
        user: Option<User>,
    },
}

/// Who has mounted a server for himself.
#[derive(Clone, Debug)]
pub struct User {
    /// His login name.
    pub name: String,
    /// His number.
    pub uid: u32,
    /// That of his group.
    pub gid: u32,
}

impl Backing {
    /// Serves the files. May block.
    ///
    /// # Errors
    /// Those of the host or the server; `ENOTDIR`.
    pub(crate) fn open(self, volume: VolumeId, me: NodeId) -> io::Result<Arc<Served>> {
        let store = match self {
            Backing::Directory(root) if is_socket(&root)? => {
                Directory::serve(volume, Remote::new(root))?
            }
            Backing::Directory(root) => Directory::serve(volume, Host::mapped(root))?,
            Backing::Memory(root) => Directory::serve_transient(volume, Host::new(root))?,
            Backing::View(view) => {
                return Ok(crate::shared(view.open(volume)?, me, &Handle::current()));
            }
            Backing::Server { connection, export, user } => {
                ninep::attach(volume, connection, &export, user)?
            }
        };
        Ok(Served::new(me, store))
    }
}

/// What tells a [directory](Backing::Directory) from others, on any machine that has it. May block.
///
/// # Errors
/// The host's.
pub fn mark(directory: &OwnedFd) -> io::Result<Mark> {
    let copy = directory.try_clone()?;
    let mark = if is_socket(&copy)? { Remote::new(copy).mark() } else { Host::new(copy).mark() };
    mark.map_err(io_error)
}

/// A [directory](Backing::Directory), to read files there. Does not block.
pub(crate) fn nearby(directory: &OwnedFd) -> io::Result<Box<dyn Nearby>> {
    let copy = directory.try_clone()?;
    if is_socket(&copy)? { Ok(Box::new(Remote::new(copy))) } else { Ok(Box::new(Host::new(copy))) }
}

/// Asks no file system, which may stall.
fn is_socket(descriptor: &OwnedFd) -> io::Result<bool> {
    match socket_type(descriptor) {
        Ok(_) => Ok(true),
        // The latter is said of one that is only a path (`O_PATH`).
        Err(Errno::NOTSOCK | Errno::BADF) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// What a node has answered by itself.
pub(crate) struct Done<'a> {
    pub(crate) request: &'a FileRequest,
    pub(crate) payload: &'a [u8],
    /// The number that it gave to what it made.
    pub(crate) made: Ino,
    pub(crate) at: Time,
    /// How many changes follow it in its call.
    pub(crate) later: u64,
}

/// Is given what weighs a file, for each that there is. Returns whether it wants more.
pub(crate) type Census<'a> = dyn FnMut(&dyn Fn() -> Option<Weight>) -> bool + 'a;

/// Says whether no other node can have taken this one's place as the authority. May block.
pub(crate) type Fence = Box<dyn Fn() -> bool + Send + Sync>;

/// The one place where a volume's files are read and changed.
pub(crate) trait Serve: Send + Sync {
    /// Answers a request of a node, or says when to ask again.
    fn answer(
        &self,
        from: NodeId,
        request: &FileRequest,
        payload: &[u8],
        effort: Effort,
    ) -> Result<Outcome, Again>;
    /// As [`Serve::answer`], with any effort, of a change that is not made twice if an earlier life has made it.
    fn answer_once(
        &self,
        from: NodeId,
        _once: Once,
        request: &FileRequest,
        payload: &[u8],
    ) -> Result<Outcome, Again> {
        self.answer(from, request, payload, Effort::Any)
    }
    /// What a name leads to, as a node would be told. May block.
    fn look_up(&self, from: NodeId, parent: Ino, name: &Name) -> Option<Attr> {
        let ask = FileRequest::Lookup { parent, name: name.clone() };
        match self.answer(from, &ask, &[], Effort::Any).ok()?.answer.result {
            Ok(FileReply::Entry(attr, _)) => Some(attr),
            _ => None,
        }
    }
    /// The same of an inode.
    fn look_at(&self, from: NodeId, ino: Ino) -> Option<Attr> {
        match self.answer(from, &FileRequest::Getattr { ino }, &[], Effort::Any).ok()?.answer.result
        {
            Ok(FileReply::Attr(attr, _)) => Some(attr),
            _ => None,
        }
    }
    /// [`dunix_volume::Holders::failed`].
    fn failed(&self, from: NodeId, request: &FileRequest) -> Changed;
    /// [`dunix_volume::Holders::turn`].
    fn begin_recalls(&self) -> u64;
    /// [`dunix_volume::Holders::recalled`].
    fn end_recalls(&self, recalls: &[(NodeId, Recall)], begun: u64);
    /// [`dunix_volume::Holders::mappings`].
    fn mappings(&self, ino: Ino, reader: Option<NodeId>) -> Vec<(NodeId, Recall)>;
    /// [`dunix_volume::Holders::cede`], if the node has the file open for writing and nobody but nodes change it.
    fn cede(&self, node: NodeId, file: OwnFile) -> Option<Vec<(NodeId, Recall)>>;
    /// Does what a node did by itself, unless an earlier life has.
    fn redo(&self, from: NodeId, once: Once, done: &Done<'_>) -> Result<Outcome, Again>;
    /// What a file takes of the volume; `None`: it is no more.
    fn weigh(&self, ino: Ino) -> Option<Weight>;
    /// Goes through all files that take something. Holds up nobody, and may miss what is moved meanwhile. Returns whether it has got through.
    fn count(&self, census: &mut Census<'_>) -> bool;
    /// The path of a directory from the volume's root, `.` for that itself; `None`: it has none.
    fn path(&self, dir: Ino) -> Option<Vec<u8>>;
    /// [`dunix_volume::Holders::readers`]; none if memory says that nobody may execute the file.
    fn readers(&self, ino: Ino) -> Vec<NodeId>;
    /// The opens of a file: their nodes, and whether they are for writing.
    fn opens(&self, ino: Ino) -> Vec<(NodeId, bool)>;
    /// Closes an open of a node; one that it does not have is ignored. Returns the file if it was open for writing.
    fn release(&self, node: NodeId, handle: u64) -> Option<Ino>;
    /// Takes back opens of a node that was taken to be gone. What is no more stays closed.
    fn reclaim(&self, node: NodeId, opens: &[Reclaim]);
    /// What tells that the machine has changed files by itself.
    fn news(&self) -> Option<&crate::following::News>;
    /// Takes such changes in. May block.
    fn follow(&self) -> crate::following::Followed;
    /// Ends all that a node had open or held.
    fn node_gone(&self, node: NodeId);

    /// Itself, if it is of the kind that gives nodes directories to themselves: others' inode numbers are their hosts'.
    fn tree(&self) -> Option<&Authority> {
        None
    }
    /// Whether a node that has changed an inode is to be told its attributes unasked: it has a lease of them, so that costs nobody a recall.
    fn renews_attr(&self, _ino: Ino, _node: NodeId) -> bool {
        false
    }
    /// Whether a request is a change that is never made [promptly](Effort::Prompt).
    fn defers(&self, request: &FileRequest) -> bool {
        crate::held::changes(request)
    }
    /// Whether a change of data may have all of the file copied first.
    fn copies_up(&self) -> bool {
        false
    }
    /// A count that rises when others have changed what is [counted](Serve::count).
    fn outside_changes(&self) -> u64 {
        0
    }
    /// Whether an earlier life has made a change.
    fn has_made(&self, _from: NodeId, _once: Once) -> bool {
        false
    }
    /// What a number stands for, if a next authority would not know.
    fn sighting(&self, _ino: Ino) -> Option<Sighting> {
        None
    }
    /// The [sightings](Serve::sighting) of what is open, and of folders, FIFOs and sockets: who uses them may not know their present names.
    fn landmarks(&self) -> Vec<Sighting> {
        Vec::new()
    }
    /// The opens that a next authority has to find again: file, node, and whether for writing.
    fn all_opens(&self) -> Vec<(Ino, NodeId, bool)> {
        Vec::new()
    }
    /// Whether a file may have [whereabouts](Serve::whereabouts), by what memory has.
    fn may_show(&self, _ino: Ino, _engine: &Engine) -> bool {
        false
    }
    /// Where a file is, if a mount with this engine shows all that was written to it. May block.
    fn whereabouts(&self, _ino: Ino, _engine: &Engine) -> Option<Whereabouts> {
        None
    }
    /// Has each change of a directory pass a fence, or fail with `EIO`. Once.
    fn set_fence(&self, _fence: Fence) {}
    /// Takes a node's word for numbers of an earlier authority. It may have cached anything.
    fn inherit(&self, _node: NodeId, _heritage: &Heritage) {}
    /// A node has cached nothing of what an earlier life told it.
    fn forgotten_by(&self, _node: NodeId) {}
    /// All nodes that had files open have said so.
    fn end_recovery(&self) {}
    /// All that is in memory, for the authority's next life; empty: nothing outlives it.
    fn left(&self) -> Vec<u8> {
        Vec::new()
    }
}
