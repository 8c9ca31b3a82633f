//! One FUSE connection: the kernel's requests come as [`FileRequest`]s, answers go back from any
//! thread and in any order, caches are dropped on demand.
//!
//! The mount is made elsewhere, by a process inside the guests' user namespace; this crate takes the
//! open `/dev/fuse` of an existing mount. The library behind it is `fuser`; nothing of it shows.
//!
//! Owns: the connection's threads, the translation, what is asked of the kernel ([`Features`]).
//! Refuses: locks (the kernel keeps them, for processes of this node only), ioctl, and FUSE's own
//! interrupts: a volume answers every request within a bound. An answer that is never given is given
//! as EIO when its [`Reply`] is dropped.
//!
//! Invariants: a release is passed on exactly once for each open; a name is given a time to live only
//! if the kernel can be told that it has run out (`FUSE_EXPIRE_ONLY`, Linux 6.2).

#![forbid(unsafe_code)]

pub mod acl;
mod aims;
mod alarm;
mod appends;
mod convert;
mod escort;
mod linger;
mod mount;
mod porch;
mod readers;
mod removed;
mod reply;
mod requester;
mod requests;
mod serve;
mod session;

use dunix_ids::Ino;
use dunix_wire::files::{Attr, Kind};
pub use dunix_wire::files::{Errno, FileReply, FileRequest};
pub use escort::is_escort;
pub use mount::{MAX_READ_BYTES, mount_at};
pub use readers::would_be_relieved;
pub use removed::open_removed;
pub use reply::Reply;
pub use requests::Requests;
pub use session::{Caches, Features, Root, Session};

/// The errno of an open(2) of a FIFO whose pipe is another node's.
pub const ELSEWHERE: Errno = Errno(66);

/// How a thread is answered that only has the kernel report what has happened elsewhere.
pub enum Instead {
    /// With this.
    Answer(Result<FileReply, Errno>),
    /// As if it had asked this.
    Ask(FileRequest),
    /// With a file that has lost a name: as it is now, but with its former count of names; if it is gone, as it was.
    Former(Attr),
    /// With a new file of this kind that is none of the volume's. The kernel would take a real one's size whatever has overtaken it (`create_new_entry`).
    StandIn(Kind),
    /// As anybody who looks a name up; with such a regular file if there is none.
    StandInIfGone,
    /// With what this lookup finds, if it is of this kind; else with a stand-in. Somebody may be in a new directory already.
    Found(Kind, FileRequest),
}

/// Answers the requests of one mount. No method may block for long: each has one of few threads. None may start a thread if that [`is_escort`].
pub trait Volume: Send + Sync + 'static {
    /// The number that the root directory shows (stat(2)). Requests and answers have [`Ino::ROOT`] for it.
    fn root(&self) -> Ino {
        Ino::ROOT
    }
    /// Answers a request, now or later. `payload` is as the request's description says.
    fn ask(&self, request: FileRequest, payload: &[u8], reply: Reply);
    /// Tells whether a thread of the host that looks at a FIFO may go on. Else, if that is what it does,
    /// its open(2) fails with [`ELSEWHERE`]. No answer is no.
    fn look_at_fifo(&self, _ino: Ino, _thread: u32, answer: Box<dyn FnOnce(bool) + Send>) {
        answer(true);
    }
    /// Reads a link on [somebody's](Reply::user) behalf, whom the kernel does not check.
    fn read_link(&self, ino: Ino, reply: Reply) {
        self.ask(FileRequest::Readlink { ino }, &[], reply);
    }
    /// Whether a link always says the same, to everybody. The kernel asks once then.
    fn has_lasting_links(&self) -> bool {
        true
    }
    /// Whether each change of a directory's listing changes the directory's time of change (`mtime`). The kernel keeps
    /// listings then, for as long as that time is the same.
    fn dates_listings(&self) -> bool {
        false
    }
    /// Whether the kernel is to keep listings from now on, for good: they are dated, or the volume has them [dropped](Caches::drop_pages).
    fn keeps_listings(&self) -> bool {
        self.dates_listings()
    }
    /// Tells the kernel that it has all of a listing, which it does not use again before. No answer is EIO.
    fn end_listing(&self, _dir: Ino, answer: Box<dyn FnOnce() + Send>) {
        answer();
    }
    /// Whether files have lists of access (acl(5)). The volume then applies the makers' masks to the modes of what they make.
    fn has_acls(&self) -> bool {
        false
    }
    /// What this thread of the host is told that looks up, makes, changes or removes names, or changes attributes. `None`: what everybody is.
    fn answer_reporter(&self, _thread: u32, _request: &FileRequest) -> Option<Instead> {
        None
    }
    /// The file, no directory, that this thread of the host finds by the name that it looks up in the [porch](Root::BehindPorch).
    /// Its attributes are asked for, and that answer names it.
    fn take_porch_file(&self, _thread: u32) -> Option<Ino> {
        None
    }
    /// The kernel has given this descriptor of the asker a lease (fcntl(2)). [`FileReply::Bytes`] if it may keep that.
    fn lease(&self, _ino: Ino, _descriptor: u32, _is_exclusive: bool, reply: Reply) {
        reply.send(Ok(FileReply::Bytes), &[]);
    }
    /// The kernel has dropped an inode that so many answers had named.
    fn evicted(&self, _ino: Ino, _answers: u64) {}
    /// A file is closed for good.
    fn release(&self, handle: u64);
}
