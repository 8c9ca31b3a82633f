//! The connection's life, and what the kernel can do.

use crate::{
    Requests, Volume, aims::Aims, mount::MAX_READ_BYTES, porch, readers::Readers, removed::Removed,
    serve::Server,
};
use dunix_ids::Ino;
use fuser::{Config, INodeNo, InitFlags, KernelConfig, Notifier, SessionACL};
use rustix::fd::{AsFd, OwnedFd};
use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    sync::{Arc, Mutex, OnceLock},
};

/// How many requests of readahead and of asynchronous I/O the kernel may have pending.
const BACKGROUND_MAX: u16 = 64;
/// Code of `FUSE_NOTIFY_INVAL_INODE`. `fuser` hides that the kernel does not know the inode.
const NOTIFY_INVAL_INODE: i32 = 2;
/// Code of `FUSE_NOTIFY_STORE`.
const NOTIFY_STORE: i32 = 4;
/// Since 7.44 a listing may fill the caller's buffer; before it was one page.
const LONG_LISTINGS_MINOR: u32 = 44;

/// What this kernel offers beyond Linux 6.1.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Features {
    /// Names can be recalled without harm to mounts on them (`FUSE_HAS_EXPIRE_ONLY`, 6.2). Without it no
    /// name is cached.
    pub recall_names: bool,
    /// How much of a directory the kernel takes at once.
    pub listing_bytes: u32,
    /// A recall counts that overtakes the answer to a change of attributes (6.16). Without it those are not kept.
    pub recall_changes: bool,
    /// A file that is open for writing can be mapped with `MAP_SHARED` (`FUSE_DIRECT_IO_ALLOW_MMAP`, 6.6). Without it that is `ENODEV`.
    pub map_written: bool,
}

/// Where a mount has the volume's root.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Root {
    /// At its top. The kernel may ask for its list of access on each way through.
    AtTop,
    /// At [`tree::ROOT`](dunix_guest_abi::tree::ROOT), of which its maker makes the mount that is used.
    BehindPorch,
}

/// Makes the kernel forget. Cheap to clone.
#[derive(Clone)]
pub struct Caches {
    device: Arc<OwnedFd>,
    notifier: Notifier,
    root: Root,
}

impl Caches {
    /// Drops pages and attributes of an inode; dirty pages are written first. May block until requests
    /// about this inode that the kernel waits for are answered. Returns whether the kernel knows the
    /// inode.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn drop_pages(&self, ino: Ino) -> io::Result<bool> {
        self.drop_inode(ino, 0, 0)
    }

    /// The same of the pages with so many bytes from an offset; 0: up to the end.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn drop_part(&self, ino: Ino, offset: u64, bytes: u64) -> io::Result<bool> {
        self.drop_inode(ino, offset.cast_signed(), bytes)
    }

    /// Drops attributes of an inode. Does not block. Returns whether the kernel knows the inode.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn drop_attr(&self, ino: Ino) -> io::Result<bool> {
        self.drop_inode(ino, -1, 0)
    }

    /// Has the kernel take a file to have at least so many bytes. Waits for the page of the last one, if that is being read. Returns
    /// whether the kernel knows the inode.
    ///
    /// Only a store of bytes does that, which would replace what a mapping has there. So the last byte is announced and withheld:
    /// the kernel sets the size before it fetches any (`fuse_notify_store`).
    ///
    /// # Errors
    /// The connection is gone.
    pub fn lengthen(&self, ino: Ino, bytes: u64) -> io::Result<bool> {
        let Some(last) = bytes.checked_sub(1) else { return self.drop_attr(ino) };
        let mut body = [0; 25];
        body[..8].copy_from_slice(&self.node_id(ino).to_ne_bytes());
        body[8..16].copy_from_slice(&last.to_ne_bytes());
        body[16..20].copy_from_slice(&1_u32.to_ne_bytes());
        let message = notification(NOTIFY_STORE, &body)?;
        is_known(dunix_linux::withheld::write_but_last(self.device.as_fd(), &message))
    }

    /// Has the kernel ask again what a name leads to, when it is next used. Waits for changes of the
    /// directory's names, and for questions about them, that this node has under way.
    ///
    /// What is mounted on the name stays (unlike with `FUSE_NOTIFY_INC_EPOCH` and with an invalidation
    /// that does more than expire).
    ///
    /// # Errors
    /// The connection is gone, or the kernel cannot ([`Features::recall_names`]).
    pub fn expire_name(&self, dir: Ino, name: &[u8]) -> io::Result<()> {
        self.notifier.expire_entry(INodeNo(self.node_id(dir)), OsStr::from_bytes(name))
    }

    /// `from` is where pages are dropped from; below 0, none are.
    fn drop_inode(&self, ino: Ino, from: i64, bytes: u64) -> io::Result<bool> {
        let mut body = [0; 24];
        body[..8].copy_from_slice(&self.node_id(ino).to_ne_bytes());
        body[8..16].copy_from_slice(&from.to_ne_bytes());
        body[16..].copy_from_slice(&bytes.to_ne_bytes());
        let message = notification(NOTIFY_INVAL_INODE, &body)?;
        is_known(rustix::io::write(&self.device, &message).map(drop))
    }

    /// The kernel's number of an inode.
    fn node_id(&self, ino: Ino) -> u64 {
        if ino == Ino::ROOT && self.root == Root::BehindPorch { porch::ROOT.0 } else { ino.0 }
    }
}

/// A `fuse_out_header` with the code in place of an error, and its body: to be written at once.
fn notification(code: i32, body: &[u8]) -> rustix::io::Result<Vec<u8>> {
    let mut message = Vec::with_capacity(16 + body.len());
    message.extend_from_slice(&0_u32.to_ne_bytes());
    message.extend_from_slice(&code.to_ne_bytes());
    message.extend_from_slice(&0_u64.to_ne_bytes());
    message.extend_from_slice(body);
    let bytes = u32::try_from(message.len()).map_err(|_| rustix::io::Errno::INVAL)?;
    message[..4].copy_from_slice(&bytes.to_ne_bytes());
    Ok(message)
}

/// Whether the kernel knows the inode of which it was notified.
fn is_known(notified: rustix::io::Result<()>) -> io::Result<bool> {
    match notified {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// A connection that is being served. It ends when the mount goes; dropping this does not end it.
pub struct Session {
    caches: Caches,
    features: Arc<OnceLock<Features>>,
    requests: Arc<Requests>,
    background: fuser::BackgroundSession,
}

impl Session {
    /// Serves the mount behind an open `/dev/fuse`; blocks until the kernel has greeted. The mount
    /// belongs to a user namespace in which the users' id 0 is `id_first`.
    ///
    /// # Errors
    /// The descriptor is not that of a fresh mount, or no threads can be made.
    pub fn start(
        device: OwnedFd,
        volume: Arc<dyn Volume>,
        threads: usize,
        id_first: u32,
        root: Root,
    ) -> io::Result<Session> {
        let notify = Arc::new(device.try_clone()?);
        let features = Arc::new(OnceLock::new());
        let requests = Arc::<Requests>::default();
        let server = Server {
            volume,
            features: Arc::clone(&features),
            requests: Arc::clone(&requests),
            readers: Readers::new(Arc::clone(&notify), threads)?,
            id_first,
            root,
            ends: Arc::default(),
            named: Mutex::default(),
            aims: Aims::default(),
            appends: Arc::default(),
            removed: Removed::default(),
        };
        let mut config = Config::default();
        config.acl = SessionACL::All;
        config.n_threads = Some(threads);
        let session = fuser::Session::from_fd(server, device, SessionACL::All, config)?;
        let background = session.spawn()?;
        let caches = Caches { device: notify, notifier: background.notifier(), root };
        Ok(Session { caches, features, requests, background })
    }

    /// Returns what makes the kernel forget.
    #[must_use]
    pub fn caches(&self) -> Caches {
        self.caches.clone()
    }

    /// Returns what the kernel offers.
    #[must_use]
    pub fn features(&self) -> Features {
        self.features.get().copied().unwrap_or_default()
    }

    /// Returns the counts of what the kernel asks.
    #[must_use]
    pub fn requests(&self) -> Arc<Requests> {
        Arc::clone(&self.requests)
    }

    /// Waits until the mount is gone.
    ///
    /// # Errors
    /// The connection broke.
    pub fn join(self) -> io::Result<()> {
        self.background.join()
    }
}

/// Greets the kernel: asks for what the volume can use of its offers.
pub(crate) fn ask_kernel(config: &mut KernelConfig, volume: &dyn Volume) -> Features {
    let wanted = [
        InitFlags::FUSE_ATOMIC_O_TRUNC,
        InitFlags::FUSE_PARALLEL_DIROPS,
        InitFlags::FUSE_HANDLE_KILLPRIV_V2,
        InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    ];
    for flag in wanted {
        // Each is a gain, none a need.
        let _ = config.add_capabilities(flag);
    }
    // The parts of one direct write would go side by side, and each part of an append to its own end.
    config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
    if volume.has_lasting_links() {
        let _ = config.add_capabilities(InitFlags::FUSE_CACHE_SYMLINKS);
    }
    if volume.has_acls() {
        let _ = config.add_capabilities(InitFlags::FUSE_POSIX_ACL | InitFlags::FUSE_DONT_MASK);
    }
    if volume.dates_listings() {
        // Has the kernel look at a directory's time before it uses a listing that it kept.
        let _ = config.add_capabilities(InitFlags::FUSE_AUTO_INVAL_DATA);
    }
    // Both values are within the library's limits.
    let _ = config.set_max_write(MAX_READ_BYTES);
    let _ = config.set_max_background(BACKGROUND_MAX);
    let modern = config.kernel_abi().1 >= LONG_LISTINGS_MINOR;
    Features {
        recall_names: config.capabilities().contains(InitFlags::FUSE_HAS_EXPIRE_ONLY),
        listing_bytes: if modern { 32 << 10 } else { 4 << 10 },
        recall_changes: modern,
        map_written: config.capabilities().contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP),
    }
}
