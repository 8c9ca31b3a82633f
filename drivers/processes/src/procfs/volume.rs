//! The files about the fabric's processes as a file system, served to this node's guests.
//!
//! Nothing is kept by the kernel. The text of an open file is of the moment of its opening, or of the last read from its
//! beginning.
//!
//! Invariant: the thread that has taken a request answers only what is known here, and [hands over](hand_over) before it would look at processes.

use super::lists;
use super::onlooker::Onlooker;
use super::place::{FILES, LINKS, Place, What};
use crate::node::{Node, lock};
use dunix_fuse::{Errno, FileReply, FileRequest, Reply, Volume};
use dunix_guest_abi::doorbell::PROC_LISTS;
use dunix_ids::{Ino, NodeId, Pid};
use dunix_limits::shares::Shares;
use dunix_transport::{cause, eager};
use dunix_wire::files::{Attr, Dirent, Lease, Name, Statfs, Time};
use dunix_wire::processes::procfs::PROC_TEXT_BYTES_MAX;
use dunix_wire::processes::{ProcFile, ProcQuestion};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tracing::Instrument;

/// Most files that are open at a time; beyond a user's share opening one is ENFILE.
const OPEN_MAX: usize = 8192;
/// Most bytes of their texts together, likewise.
const TEXT_BYTES_MAX: usize = 128 << 20;
/// Most bytes of one text, which is cut there; and how many are put together at a time that need several answers.
const LONG_BYTES_MAX: usize = 16 << 20;
const LONG_TEXTS_MAX: usize = 2;
/// For how long it is believed where a process is and whose, for files that everybody may read.
const OWNER_LIFETIME: Duration = Duration::from_millis(500);
/// Most processes of which that is known; beyond it all is forgotten.
const OWNERS_MAX: usize = 4096;

const ESRCH: Errno = Errno(3);

pub(super) struct ProcVolume(Arc<Files>);

struct Files {
    node: Arc<Node>,
    serial: AtomicU64,
    open: Mutex<Open>,
    long_texts: Semaphore,
    owners: Mutex<BTreeMap<Pid, Owner>>,
}

/// Texts of open files, by inode, and the opens of each.
#[derive(Default)]
struct Open {
    texts: BTreeMap<Ino, Text>,
    /// With the user of each.
    handles: BTreeMap<u64, (Ino, u32)>,
    opens: Shares<OPEN_MAX>,
    bytes: Shares<TEXT_BYTES_MAX>,
}

struct Text {
    bytes: Arc<Vec<u8>>,
    opens: usize,
    /// Who has opened it.
    user: Onlooker,
    /// Nobody has read from its beginning yet.
    is_fresh: bool,
}

#[derive(Clone, Copy)]
struct Owner {
    at: Instant,
    node: NodeId,
    process: Pid,
    uid: u32,
    gid: u32,
}

type Answer = Result<(FileReply, Vec<u8>), Errno>;

impl ProcVolume {
    pub(super) fn new(node: Arc<Node>) -> ProcVolume {
        ProcVolume(Arc::new(Files {
            node,
            serial: AtomicU64::new(1),
            open: Mutex::default(),
            long_texts: Semaphore::new(LONG_TEXTS_MAX),
            owners: Mutex::default(),
        }))
    }
}

impl Volume for ProcVolume {
    fn ask(&self, request: FileRequest, _payload: &[u8], reply: Reply) {
        let (files, who) = (self.0.clone(), (reply.user(), reply.asker()));
        let span = cause::begin(self.0.node.id, format_args!("a program asks /proc: {request:?}"));
        eager::spawn(
            &self.0.node.runtime,
            async move { send(reply, files.answer(request, who).await) }.instrument(span),
        );
    }

    fn read_link(&self, ino: Ino, reply: Reply) {
        let (files, who) = (self.0.clone(), (reply.user(), reply.asker()));
        self.0.node.runtime.spawn(async move { send(reply, files.link(ino, who).await) });
    }

    fn has_lasting_links(&self) -> bool {
        false
    }

    fn release(&self, handle: u64) {
        lock(&self.0.open).close(handle);
    }
}

/// Goes on as a task of the runtime: who holds the processes' state may be waiting for one of these files.
async fn hand_over() {
    if tokio::task::try_id().is_none() {
        tokio::task::yield_now().await;
    }
}

fn send(reply: Reply, answer: Answer) {
    match answer {
        Ok((answer, payload)) => reply.send(Ok(answer), &payload),
        Err(errno) => reply.send(Err(errno), &[]),
    }
}

impl Files {
    async fn answer(
        self: &Arc<Files>,
        request: FileRequest,
        (user, host_tid): (u32, u32),
    ) -> Answer {
        let plain = |reply| Ok((reply, Vec::new()));
        match request {
            FileRequest::Lookup { parent, name } => {
                let is_shown =
                    |it: &Place| !matches!(it.what, What::List(_)) || lists::are_for(host_tid);
                let Some(place) = place(parent)?.child(name.check()?).filter(is_shown) else {
                    return plain(FileReply::Absent { lease: false });
                };
                match self.attr(place, self.fresh_ino(place), false).await {
                    Ok(_) if self.is_stranger(self::place(parent)?, place) => {
                        plain(FileReply::Absent { lease: false })
                    }
                    Ok(attr) => plain(FileReply::Entry(attr, Lease::default())),
                    Err(ESRCH | Errno::ENOENT) => plain(FileReply::Absent { lease: false }),
                    Err(errno) => Err(errno),
                }
            }
            FileRequest::Getattr { ino } => {
                let attr = self.attr(place(ino)?, ino, true).await;
                // A folder of a process that has ended is not there any more.
                let attr = attr.map_err(|errno| if errno == ESRCH { Errno::ENOENT } else { errno });
                plain(FileReply::Attr(attr?, Lease::default()))
            }
            FileRequest::Open { open, .. } if open.write => Err(Errno::EACCES),
            FileRequest::Open { ino, .. } => {
                hand_over().await;
                let place = place(ino)?;
                let user = self.node.onlooker(user, host_tid, place.id);
                let text = self.text_for(place, user).await?;
                let handle = self.fresh_serial();
                lock(&self.open).open(handle, ino, user, text)?;
                plain(FileReply::Opened { handle, cached: false })
            }
            FileRequest::Read { ino, offset, size } => {
                Ok((FileReply::Bytes, self.read(ino, offset, size).await?))
            }
            FileRequest::Readdir { ino, after, .. } => {
                hand_over().await;
                let mut entries = self.entries(place(ino)?, ino).await?;
                entries.retain(|entry| entry.cookie > after);
                plain(FileReply::Entries { entries, end: true, lease: false })
            }
            FileRequest::Statfs => {
                plain(FileReply::Statfs(Statfs { block_bytes: 4096, ..Statfs::default() }))
            }
            FileRequest::Listxattr { .. } => plain(FileReply::Bytes),
            FileRequest::Getxattr { .. } => Err(Errno::EOPNOTSUPP),
            _ => Err(Errno::EPERM),
        }
    }

    fn fresh_serial(&self) -> u64 {
        self.serial.fetch_add(1, Ordering::Relaxed)
    }

    fn fresh_ino(&self, place: Place) -> Ino {
        place.ino(self.fresh_serial())
    }

    /// Whether a thread that has just been asked about is in the folder of another process.
    fn is_stranger(&self, folder: Place, place: Place) -> bool {
        let process_of = |id| self.owner(id).map(|owner| owner.process);
        let own = process_of(folder.id).unwrap_or(folder.id);
        place.what == What::Thread && process_of(place.id).is_some_and(|its| its != own)
    }

    /// Asks for a file where its process is. What is known of the process is remembered.
    async fn ask(&self, place: Place, contents: bool) -> Result<ProcFile, Errno> {
        self.ask_from(place, contents, 0).await
    }

    /// The same for what lies from this byte on.
    async fn ask_from(&self, place: Place, contents: bool, from: u64) -> Result<ProcFile, Errno> {
        hand_over().await;
        let near = self.owner(place.id).map(|owner| owner.node);
        let question = ProcQuestion {
            id: place.id,
            as_thread: place.is_of_thread(),
            path: place.path(),
            contents,
            from,
        };
        let (file, node) = self.node.ask_file(&question, near).await.map_err(errno_of)?;
        let mut owners = lock(&self.owners);
        if owners.len() >= OWNERS_MAX {
            owners.clear();
        }
        let owner =
            Owner { at: Instant::now(), node, process: file.process, uid: file.uid, gid: file.gid };
        owners.insert(place.id, owner);
        Ok(file)
    }

    fn owner(&self, id: Pid) -> Option<Owner> {
        let owner = lock(&self.owners).get(&id).copied();
        owner.filter(|owner| owner.at.elapsed() < OWNER_LIFETIME)
    }

    /// `is_known`: the kernel has looked it up before.
    async fn attr(&self, place: Place, ino: Ino, is_known: bool) -> Result<Attr, Errno> {
        let (kind, mut mode) = place.mode();
        let (uid, gid) = match (place.what, self.owner(place.id)) {
            (What::Root | What::List(_) | What::Processors | What::Memory, _) => (0, 0),
            // It was just asked about, in the same walk of a path most of the time.
            (What::File(index) | What::ThreadFile(index), Some(owner)) if !FILES[index].1 => {
                (owner.uid, owner.gid)
            }
            (What::Process, Some(owner)) if is_known => (owner.uid, owner.gid),
            // Whether it has this descriptor.
            (What::Descriptor(_), _) => {
                let file = self.ask(place, true).await?;
                mode = file.mode;
                (file.uid, file.gid)
            }
            (what, _) => {
                let file = self.ask(place, matches!(what, What::Info(_))).await?;
                (file.uid, file.gid)
            }
        };
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let secs = now.map_or(0, |now| i64::try_from(now.as_secs()).unwrap_or(0));
        let now = Time { secs, nanos: 0 };
        let (nlink, rdev, size, blocks, xattrs) = (1, 0, 0, 0, false);
        let (atime, mtime, ctime) = (now, now, now);
        Ok(Attr {
            ino,
            kind,
            mode,
            nlink,
            uid,
            gid,
            rdev,
            size,
            blocks,
            atime,
            mtime,
            ctime,
            xattrs,
        })
    }

    /// The text of a file as this user is to see it.
    async fn text_for(&self, place: Place, user: Onlooker) -> Result<Vec<u8>, Errno> {
        if let What::List(index) = place.what {
            return self.node.whole_list(PROC_LISTS[index]).await.map_err(errno_of);
        }
        if place.what == What::Processors {
            return self.node.shown_processors().await.map_err(errno_of);
        }
        if place.what == What::Memory {
            return self.node.shown_memory().map_err(errno_of);
        }
        let is_of_mounts = matches!(&place.path()[..], b"mounts" | b"mountinfo");
        let place =
            Place { id: user.like_init.filter(|_| is_of_mounts).unwrap_or(place.id), ..place };
        let (mut text, mut _turn) = (Vec::new(), None);
        loop {
            if text.len() == PROC_TEXT_BYTES_MAX {
                _turn = self.long_texts.acquire().await.ok();
            }
            let part = self.ask_from(place, true, text.len() as u64).await?;
            let is_last = part.contents.len() != PROC_TEXT_BYTES_MAX;
            text.extend(match &place.path()[..] {
                _ if self.node.may_look_into(&part, user) => part.contents,
                b"stat" => without_addresses(&part.contents),
                b"wchan" => b"0".to_vec(),
                // The kernel has gone by its owner alone, and that may be another by now.
                _ if place.is_private() => return Ok(Vec::new()),
                _ => part.contents,
            });
            if is_last || text.len() >= LONG_BYTES_MAX {
                return Ok(text);
            }
        }
    }

    async fn read(&self, ino: Ino, offset: u64, size: u32) -> Result<Vec<u8>, Errno> {
        let opener = if offset == 0 { lock(&self.open).read_again(ino) } else { None };
        if let Some(user) = opener {
            hand_over().await;
            let text = self.text_for(place(ino)?, user).await?;
            lock(&self.open).renew(ino, text)?;
        }
        let text = lock(&self.open).texts.get(&ino).map(|text| text.bytes.clone());
        let text = text.ok_or(Errno::EBADF)?;
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(text.len());
        let to = from.saturating_add(size as usize).min(text.len());
        Ok(text[from..to].to_vec())
    }

    async fn link(&self, ino: Ino, (user, host_tid): (u32, u32)) -> Answer {
        let place = place(ino)?;
        let file = self.ask(place, true).await.map_err(|errno| match errno {
            ESRCH => Errno::ENOENT,
            errno => errno,
        })?;
        let user = self.node.onlooker(user, host_tid, place.id);
        if !self.node.may_look_into(&file, user) {
            return Err(Errno::EACCES);
        }
        // A text would lead him to his own root.
        if place.id == Pid::INIT && user.like_init.is_none() {
            return Err(Errno::ENOENT);
        }
        Ok((FileReply::Bytes, file.contents))
    }

    async fn entries(&self, folder: Place, ino: Ino) -> Result<Vec<Dirent>, Errno> {
        let mut names: Vec<Vec<u8>> = vec![b".".to_vec(), b"..".to_vec()];
        match folder.what {
            What::Root => {
                let all = self.node.all_processes().await;
                names.extend(all.iter().map(|pid| pid.to_string().into_bytes()));
            }
            What::Process | What::Thread => {
                self.ask(folder, false).await?;
                let links = LINKS.into_iter().filter(|link| !link.contains('/'));
                let folders = ["task", "fd", "fdinfo", "ns"];
                let all = links.chain(folders).chain(FILES.map(|(name, _)| name));
                let its = all.map(str::as_bytes).filter(|name| folder.child(name).is_some());
                names.extend(its.map(<[u8]>::to_vec));
            }
            What::Namespaces => {
                self.ask(folder, false).await?;
                let kinds = LINKS.into_iter().filter_map(|link| link.strip_prefix("ns/"));
                names.extend(kinds.map(|kind| kind.as_bytes().to_vec()));
            }
            What::Tasks | What::Descriptors | What::Infos => {
                let list = self.ask(folder, true).await?.contents;
                let list = list.split(|byte| *byte == 0).filter(|name| !name.is_empty());
                names.extend(list.map(<[u8]>::to_vec));
            }
            _ => return Err(Errno::ENOTDIR),
        }
        let entry = |(index, name): (usize, Vec<u8>)| {
            let child = folder.child(&name);
            let (ino, kind) =
                child.map_or((ino, folder.mode().0), |child| (child.ino(0), child.mode().0));
            // Numbers keep their place in a list that changes.
            let number = std::str::from_utf8(&name).ok().and_then(|name| name.parse::<u64>().ok());
            let cookie = number.map_or(index as u64 + 1, |number| number + 3);
            Dirent { ino, cookie, kind, name: Name(name) }
        };
        Ok(names.into_iter().enumerate().map(entry).collect())
    }
}

fn errno_of(errno: dunix_linux::Errno) -> Errno {
    Errno(u16::try_from(errno.raw_os_error()).unwrap_or(Errno::EIO.0))
}

fn place(ino: Ino) -> Result<Place, Errno> {
    Place::of_ino(ino).ok_or(Errno::ESTALE)
}

/// `stat` for those who may not look into the process: without the fields that `proc_pid_stat(5)` marks with `[PT]`.
fn without_addresses(stat: &[u8]) -> Vec<u8> {
    // The command, the second field, may hold anything.
    let behind = stat.iter().rposition(|byte| *byte == b')').unwrap_or(0);
    let (command, rest) = stat.split_at(behind);
    let fields = rest.trim_ascii_end().split(|byte| *byte == b' ').zip(2..);
    let shown = fields.map(|(field, number)| match number {
        26 | 27 if field != b"0" => &b"1"[..],
        28..=30 | 35 | 45..=52 => b"0",
        _ => field,
    });
    [command, &shown.collect::<Vec<_>>().join(&b' '), b"\n"].concat()
}

impl Open {
    fn open(&mut self, handle: u64, ino: Ino, user: Onlooker, text: Vec<u8>) -> Result<(), Errno> {
        self.check_room(user.user, 1, &text)?;
        let opens = self.texts.get(&ino).map_or(0, |text| text.opens) + 1;
        self.put(ino, Text { bytes: Arc::new(text), opens, user, is_fresh: true });
        self.handles.insert(handle, (ino, user.user));
        self.opens.take(user.user, 1);
        Ok(())
    }

    fn check_room(&self, user: u32, opens: usize, text: &[u8]) -> Result<(), Errno> {
        let has_room = (opens == 0 || self.opens.has_room(user, opens))
            && self.bytes.has_room(user, text.len());
        if has_room { Ok(()) } else { Err(Errno::ENFILE) }
    }

    fn put(&mut self, ino: Ino, text: Text) {
        self.bytes.take(text.user.user, text.bytes.len());
        if let Some(old) = self.texts.insert(ino, text) {
            self.bytes.give_back(old.user.user, old.bytes.len());
        }
    }

    fn close(&mut self, handle: u64) {
        let Some((ino, user)) = self.handles.remove(&handle) else { return };
        self.opens.give_back(user, 1);
        let Some(text) = self.texts.get_mut(&ino) else { return };
        text.opens -= 1;
        if text.opens == 0
            && let Some(old) = self.texts.remove(&ino)
        {
            self.bytes.give_back(old.user.user, old.bytes.len());
        }
    }

    /// Who has opened a file, if this read from its beginning is not the first.
    fn read_again(&mut self, ino: Ino) -> Option<Onlooker> {
        let text = self.texts.get_mut(&ino)?;
        (!std::mem::replace(&mut text.is_fresh, false)).then_some(text.user)
    }

    fn renew(&mut self, ino: Ino, text: Vec<u8>) -> Result<(), Errno> {
        let &Text { opens, user, .. } = self.texts.get(&ino).ok_or(Errno::EBADF)?;
        self.check_room(user.user, 0, &text)?;
        self.put(ino, Text { bytes: Arc::new(text), opens, user, is_fresh: false });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: Onlooker = Onlooker::of_user(1000);

    #[test]
    fn texts_go_with_their_last_open() {
        let mut open = Open::default();
        for handle in 1..=2 {
            open.open(handle, Ino(7), USER, vec![0; 10]).unwrap();
        }
        open.open(3, Ino(8), USER, vec![0; 5]).unwrap();
        assert_eq!(open.bytes.total(), 15);
        open.close(1);
        assert_eq!((open.bytes.total(), open.texts.len()), (15, 2));
        open.close(2);
        open.close(2);
        assert_eq!((open.bytes.total(), open.texts.len()), (5, 1));
        open.close(3);
        assert_eq!((open.bytes.total(), open.texts.len(), open.handles.len()), (0, 0, 0));
    }

    #[test]
    fn texts_are_bounded() {
        let mut open = Open::default();
        open.open(1, Ino(7), USER, vec![0; TEXT_BYTES_MAX / 2]).unwrap();
        assert_eq!(open.open(2, Ino(8), USER, vec![0]), Err(Errno::ENFILE));
        assert_eq!(open.renew(Ino(7), vec![0]), Err(Errno::ENFILE));
        assert_eq!(open.open(3, Ino(9), Onlooker::of_user(1001), vec![0]), Ok(()));
        open.close(1);
        assert_eq!(open.open(2, Ino(8), USER, vec![0]), Ok(()));
    }

    #[test]
    fn only_a_second_read_from_the_beginning_asks_again() {
        let mut open = Open::default();
        open.open(1, Ino(7), USER, Vec::new()).unwrap();
        assert_eq!([7, 7, 8].map(|ino| open.read_again(Ino(ino))), [None, Some(USER), None]);
    }
}
