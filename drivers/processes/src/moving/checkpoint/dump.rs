//! Checkpoints: a move into a file. The process, with all that descends from it if that is wished, is frozen and described as for
//! a move that sends all memory first, and then goes on here, or ends.
//!
//! ```text
//! Processes::checkpoint                    the process's node: give_image
//!   Checkpoint <-- Image ..., Whole -------  freeze, describe, read
//!              --- durable -------------->   (to stop it)
//!              <-- Done, or Refused -------  thaw, or end
//! ```
//! An asker that leaves gets nothing, and the process goes on. Everything waits for a bounded time.

use crate::moving::control::source::micros;
use crate::moving::descriptors::files::{look_up, open_again, root_of};
use crate::moving::descriptors::joined_pipes::{SHARED, Streams, join};
use crate::moving::pager::{Incoming, StageError};
use crate::moving::parked::script::host;
use crate::moving::process::freeze::{give_all_back, thaw_all};
use crate::moving::process::image::goes_on;
use crate::moving::sharing::objects::Journey;
use crate::moving::{Frozen, Hidden, Objects};
use crate::node::Node;
use crate::remote::{Fate, Imaged, shared_inode};
use crate::{Boxed, Processes};
use bytes::{Buf, Bytes, BytesMut};
use dunix_ids::{NodeId, Pid};
use dunix_transport::{MeshStream, StreamReceiver, StreamSender};
use dunix_wire::checkpoint::{
    CheckpointReport, CheckpointWish, CheckpointWord, DURABLE, Description, FileContent,
    FileIdentity, HeldListener, ImageWriter, Kind, LISTENERS_MAX, NAMED_MAX, StreamImage,
    WORD_BYTES_MAX,
};
use dunix_wire::processes::image::{DescriptorKind, RemoteKind};
use dunix_wire::processes::rehoming::ListenerImage;
use dunix_wire::processes::resident::{Backing, FileImage, ResidentImage};
use dunix_wire::processes::{
    DescriptorImage, Errno, MoveId, PagesHeader, ProcessRecord, Refusal, StreamOpening,
};
use dunix_wire::{Malformed, Topic, decode, encode};
use rustix::fs::ResolveFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;

/// Longest time that a process stands still for its image.
const IMAGE_WAIT: Duration = Duration::from_secs(600);
/// Longest wait for who takes the image, for a part of it or for the word that it is durable.
const ASKER_WAIT: Duration = Duration::from_secs(60);
/// What tells the names of checkpoints from those of moves.
const CHECKPOINT_EPOCHS: u64 = 1 << 63;

impl Processes {
    /// Takes the image of a process, wherever it runs.
    ///
    /// # Errors
    /// [`Refusal::NoSuchProcess`], [`Refusal::NodeNotLive`]; all else comes from [`Checkpoint::next`].
    pub fn checkpoint(&self, wish: CheckpointWish) -> Boxed<'_, Result<Checkpoint, Refusal>> {
        Box::pin(async move {
            let node = &self.0;
            let at = node.locate(wish.pid).await.ok_or(Refusal::NoSuchProcess)?;
            if at == node.id {
                let [near, far] = MeshStream::pair(node.id, Topic::Processes);
                node.runtime.spawn(node.clone().give_image(wish, far));
                return Ok(Checkpoint::over(near, wish));
            }
            let mesh = node.mesh.as_ref().ok_or(Refusal::NodeNotLive)?;
            let opening = encode(&StreamOpening::Checkpoint(wish));
            let stream = mesh.open_stream(at, Topic::Processes, opening).await;
            stream.map(|stream| Checkpoint::over(stream, wish)).map_err(|_| Refusal::NodeNotLive)
        })
    }
}

/// An image on its way. Dropped before its end, there is none, and the process goes on.
pub struct Checkpoint {
    sender: StreamSender,
    receiver: StreamReceiver,
    carried: BytesMut,
    wish: CheckpointWish,
}

impl Checkpoint {
    fn over(stream: MeshStream, wish: CheckpointWish) -> Checkpoint {
        let (sender, receiver) = stream.split();
        Checkpoint { sender, receiver, carried: BytesMut::new(), wish }
    }

    /// Whether the process waits for [`Checkpoint::confirm`] once the image is whole.
    #[must_use]
    pub fn is_to_stop(&self) -> bool {
        self.wish.stop
    }

    /// The next word of the process's node.
    ///
    /// # Errors
    /// Why there is no image.
    pub async fn next(&mut self) -> Result<CheckpointWord, Refusal> {
        loop {
            if let Some(word) = take_word(&mut self.carried)? {
                return match word {
                    CheckpointWord::Refused(refusal) => Err(refusal),
                    word => Ok(word),
                };
            }
            let chunk = self.receiver.recv().await.ok_or(Refusal::Host {
                errno: Errno::EHOSTUNREACH,
                doing: "asking its node for the image".into(),
            })?;
            self.receiver.consumed(chunk.len());
            self.carried.extend_from_slice(&chunk);
        }
    }

    /// Says that the image is where it is to be: what is to be stopped may end.
    pub async fn confirm(&mut self) {
        // Without a connection the next word does not come.
        let _ = self.sender.send(Bytes::from_static(&[DURABLE])).await;
    }
}

fn take_word(carried: &mut BytesMut) -> Result<Option<CheckpointWord>, Refusal> {
    let Some(length) = carried.first_chunk().map(|bytes| u32::from_le_bytes(*bytes) as usize)
    else {
        return Ok(None);
    };
    if length > WORD_BYTES_MAX {
        return Err(Refusal::Protocol);
    }
    if carried.len() < 4 + length {
        return Ok(None);
    }
    carried.advance(4);
    decode(&carried.split_to(length)).map(Some).map_err(|_| Refusal::Protocol)
}

/// Who wants an image.
struct Asker {
    sender: StreamSender,
    receiver: StreamReceiver,
    /// The rest of a word that was given up, without which he could not read the next.
    unsent: Bytes,
    /// The ends of who stands still for him, which nobody else hears of until that is over.
    ends: JoinSet<Refusal>,
}

impl Asker {
    fn over(stream: MeshStream) -> Asker {
        let (sender, receiver) = stream.split();
        Asker { sender, receiver, unsent: Bytes::new(), ends: JoinSet::new() }
    }

    async fn say(&mut self, word: &CheckpointWord) -> Result<(), Refusal> {
        let body = encode(word);
        let length = u32::try_from(body.len()).map_err(|_| Refusal::Protocol)?;
        self.unsent = [&self.unsent[..], &length.to_le_bytes()[..], &body[..]].concat().into();
        tokio::time::timeout(ASKER_WAIT, self.flush()).await.unwrap_or(Err(Refusal::TooSlow))
    }

    async fn flush(&mut self) -> Result<(), Refusal> {
        while !self.unsent.is_empty() {
            let room = tokio::select! {
                biased;
                room = self.sender.writable() => room,
                Some(Ok(refusal)) = self.ends.join_next() => return Err(refusal),
            };
            let count = room.map_err(|_| left())?.min(self.unsent.len());
            self.sender.send(self.unsent.split_to(count)).await.map_err(|_| left())?;
        }
        Ok(())
    }

    async fn image(&mut self, bytes: Vec<u8>) -> Result<(), Refusal> {
        self.say(&CheckpointWord::Image(bytes)).await
    }

    /// Waits for the word that the image is durable.
    async fn confirmed(&mut self) -> Result<(), Refusal> {
        let word = tokio::time::timeout(ASKER_WAIT, self.receiver.recv()).await;
        match word.map_err(|_| Refusal::TooSlow)? {
            Some(word) if word[..] == [DURABLE] => Ok(()),
            Some(_) => Err(Refusal::Protocol),
            None => Err(left()),
        }
    }
}

fn left() -> Refusal {
    Refusal::Host { errno: Errno::EIO, doing: "sending the image".into() }
}

impl Node {
    /// Gives the image of a process of this node to who asks for it.
    pub(crate) async fn give_image(self: Arc<Node>, wish: CheckpointWish, stream: MeshStream) {
        let mut asker = Asker::over(stream);
        let taken = self.take_image(wish, &mut asker).await;
        let is_apart =
            taken.as_ref().is_err_and(|it| it.is_passing() || it.name() == "has-children");
        self.with(|state, _| state.set_gathered(wish.pid, wish.with_children && is_apart));
        let word = match taken {
            Ok(report) => {
                let what = if report.is_stopped { "ended with" } else { "went on after" };
                self.note(
                    wish.pid,
                    format!("{what} a checkpoint of {} bytes", report.memory_bytes),
                );
                CheckpointWord::Done(report)
            }
            Err(refusal) => {
                self.note(wish.pid, format!("there is no checkpoint of it: {refusal}"));
                CheckpointWord::Refused(refusal)
            }
        };
        // Who has left does not want to know.
        let _ = asker.say(&word).await;
        asker.sender.finish();
    }

    async fn take_image(
        self: &Arc<Node>,
        wish: CheckpointWish,
        asker: &mut Asker,
    ) -> Result<CheckpointReport, Refusal> {
        let mut frozen = self.freeze_family(wish.pid, wish.with_children).await?;
        let begun = self.with(|state, now| {
            let mut members = Vec::new();
            for pid in frozen.iter().map(Frozen::pid) {
                state.refresh_credentials(pid, self.ids_base);
                let host_pid = state.host_pid(pid).ok_or(Refusal::Ended.about(pid, wish.pid))?;
                members.push((pid, crate::host::usage_of(host_pid)));
            }
            state.table.begin_checkpoint(now, &members)
        });
        let records = match begun {
            Ok(records) => records,
            Err(refusal) => {
                thaw_all(frozen).await;
                return Err(refusal);
            }
        };
        // Signals that were decided before are the host's by now.
        self.settle_effects();
        asker.ends = frozen.iter().map(|one| one.ended(wish.pid)).collect();
        let written = self.write_image(wish, records, &mut frozen, asker);
        let written = tokio::time::timeout(IMAGE_WAIT, written).await;
        let members: Vec<_> = frozen.iter().map(|one| (one.pid(), one.host_pid())).collect();
        let written = written
            .unwrap_or(Err(Refusal::TooSlow))
            .map_err(|refusal| end_among(&members, wish.pid).unwrap_or(refusal));
        asker.ends = JoinSet::new();
        let is_stopped = wish.stop && written.is_ok();
        if !is_stopped {
            give_all_back(&mut frozen).await;
        }
        let frozen_micros = micros(frozen[0].since().elapsed());
        let pids: Vec<Pid> = frozen.iter().map(Frozen::pid).collect();
        self.with(|state, now| pids.iter().for_each(|pid| state.table.gave_up_move(now, *pid)));
        match is_stopped {
            true => frozen.into_iter().for_each(Frozen::end),
            false => thaw_all(frozen).await,
        }
        self.ring_bell();
        let (memory_bytes, companions) = (written?, pids[1..].to_vec());
        Ok(CheckpointReport { node: self.id, frozen_micros, memory_bytes, is_stopped, companions })
    }

    /// Sends the image; returns the bytes of memory in it.
    async fn write_image(
        self: &Arc<Node>,
        wish: CheckpointWish,
        records: Vec<ProcessRecord>,
        frozen: &mut [Frozen],
        asker: &mut Asker,
    ) -> Result<u64, Refusal> {
        let number = self.with(|state, _| state.fresh_number());
        let id = MoveId { source: self.id, epoch: CHECKPOINT_EPOCHS | number };
        let (hidden, journey) = (Hidden::default(), (Journey::WithoutRelays, Arc::default()));
        let mut objects = Objects::of(self, frozen, &hidden, None, journey).await?;
        let members: Vec<_> = frozen.iter().map(|one| (one.pid(), one.host_pid())).collect();
        // `dunix run` has started it.
        let root = (records[0].parent.pid == Pid::INIT).then_some(members[0].1);
        let streams = join(self, &members, root, &mut objects.pipes).await?;
        let node = self.clone();
        let looked = self.runtime.spawn_blocking(move || {
            let imaged = Imaged::of(&node, &members, &mut objects);
            (imaged, Arc::new(objects))
        });
        let (imaged, objects) = looked.await.map_err(|_| Refusal::ShuttingDown)?;
        let (mut image, head) = ImageWriter::begin();
        asker.image(head).await?;
        let mut outlets = Outlets { node: self.id, root, streams, of_root: Default::default() };
        for ((member, frozen), record) in (0..).zip(frozen).zip(records) {
            let (pid, pages) = (record.pid, PagesHeader { id, member });
            let described =
                self.describe_one(record, frozen, pages, &objects, &imaged, &mut outlets).await;
            let sections = described.map_err(|refusal| refusal.about(pid, wish.pid))?;
            for (kind, payload) in sections {
                asker.image(image.section(kind, &[&payload]).map_err(too_large)?).await?;
            }
            let mut pages = self.pages_here(pages);
            while let Some((address, bytes)) = pages.next_pages().await.map_err(not_read)? {
                asker.image(image.pages(address, &bytes).map_err(too_large)?).await?;
            }
            pages.finish();
        }
        outlets.streams.check_read(self, wish.pid).await?;
        let memory_bytes = image.memory_bytes();
        asker.image(image.end()).await?;
        asker.say(&CheckpointWord::Whole).await?;
        if wish.stop {
            asker.confirmed().await?;
        }
        Ok(memory_bytes)
    }

    /// What an image says of a process before its memory.
    async fn describe_one(
        self: &Arc<Node>,
        record: ProcessRecord,
        frozen: &mut Frozen,
        pages: PagesHeader,
        objects: &Arc<Objects>,
        imaged: &Imaged,
        outlets: &mut Outlets,
    ) -> Result<[(Kind, Vec<u8>); 2], Refusal> {
        let (resident, _) = frozen.image(pages, self.id, true, objects, None).await?;
        let mut resident: ResidentImage = decode(&resident).map_err(|_| Refusal::Protocol)?;
        if resident.root != b"/" {
            return Err(Refusal::KernelState { what: "a root directory of its own".into() });
        }
        if !resident.cwd_removed.is_empty() {
            return Err(Refusal::KernelState { what: "its cwd has been removed".into() });
        }
        self.ask_for_flags(record.pid, &mut resident).await?;
        let host_pid = frozen.host_pid();
        outlets.note(host_pid, &resident);
        let (streams, listeners) = stand_alone(&mut resident, |descriptor, kept| {
            let outlet = outlets.find(host_pid, descriptor);
            let fate = imaged.fates.get(&(host_pid, descriptor.fd));
            match (place_of(descriptor, outlet, kept), fate) {
                (Err(_), Some(fate)) => place_by(fate, descriptor, kept),
                (Err(refusal), None) => Err(kept_afar(self.id, descriptor).unwrap_or(refusal)),
                (Ok(place), _) => Ok(place),
            }
        })?;
        if pages.member == 0 {
            resident.held_bytes += imaged.copied_bytes;
        }
        let locks = imaged.locks.get(&host_pid).cloned().unwrap_or_default();
        let are_guarded = imaged.has_locks || !resident.locks.is_empty();
        let (files, mut resident) = files_of(self, host_pid, resident, are_guarded).await?;
        forget_numbers(&mut resident);
        let taken_seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |t| t.as_secs());
        let description =
            Description { record, node: self.id, taken_seconds, streams, files, listeners, locks };
        Ok([(Kind::Description, encode(&description)), (Kind::Resident, encode(&resident))])
    }

    /// What stands here for an object of another node has status flags of its own.
    async fn ask_for_flags(&self, pid: Pid, image: &mut ResidentImage) -> Result<(), Refusal> {
        for DescriptorImage { fd, kind, .. } in &mut image.descriptors {
            let far = || self.look(|state| state.locals.get(&pid)?.remote.get(*fd));
            if let DescriptorKind::Remote { flags, .. } = kind
                && let Some(object) = far().map(|fd| fd.object)
            {
                let asked = self.flags_at_home(pid, object).await;
                *flags = asked.map_err(|errno| host(errno, "asking for a descriptor's flags"))?;
            }
        }
        Ok(())
    }

    /// The pages of a frozen process that are offered to this node itself.
    fn pages_here(&self, pages: PagesHeader) -> Incoming {
        let [near, far] = MeshStream::pair(self.id, Topic::Processes);
        let _threads = self.page_threads.enter();
        self.offers.serve(self.id, pages, far);
        Incoming::over(near)
    }
}

/// The end of one of these processes, given with their host numbers. What else was seen of who is being killed is no reason.
fn end_among(members: &[(Pid, u32)], asked: Pid) -> Option<Refusal> {
    let (pid, _) = members.iter().find(|(_, host_pid)| !goes_on(*host_pid))?;
    Some(Refusal::Ended.about(*pid, asked))
}

fn too_large(_: Malformed) -> Refusal {
    Refusal::TooLarge { what: "its description is too long".into() }
}

fn not_read(error: StageError) -> Refusal {
    match error {
        StageError::SourceLeft | StageError::Mesh(_) => Refusal::Ended,
        StageError::Protocol => Refusal::Protocol,
        StageError::Host(errno) => host(errno, "reading pages"),
    }
}

/// What a descriptor leads to, whose other end may be anybody's.
#[derive(PartialEq)]
enum Outlet {
    /// An object of another node.
    Far(NodeId, u64),
    /// What this host calls it.
    Here(PathBuf),
    /// One of the pipes of [`Streams`].
    Pipe(usize),
}

/// Where the standard streams of an image's first process lead, if `dunix run` has started it: whoever restores it gives others.
struct Outlets {
    node: NodeId,
    /// The host number of such a process.
    root: Option<u32>,
    streams: Streams,
    /// Known once it has been described.
    of_root: [Option<Outlet>; 3],
}

impl Outlets {
    /// A process has been described.
    fn note(&mut self, host_pid: u32, image: &ResidentImage) {
        if self.root == Some(host_pid) {
            let find = |stream| image.descriptors.iter().find(|its| its.fd == stream);
            self.of_root = [0, 1, 2].map(|stream| self.of(host_pid, find(stream)?));
        }
    }

    fn of(&self, host_pid: u32, descriptor: &DescriptorImage) -> Option<Outlet> {
        if let Some(pipe) = self.streams.pipe_of((host_pid, descriptor.fd)) {
            return Some(Outlet::Pipe(pipe));
        }
        let (DescriptorKind::PipeWrite { home, object, .. }
        | DescriptorKind::PipeRead { home, object, .. }
        | DescriptorKind::Stream { home, object, .. }
        | DescriptorKind::Remote { home, object, .. }) = descriptor.kind
        else {
            return None;
        };
        if home != self.node {
            return Some(Outlet::Far(home, object));
        }
        let link = std::fs::read_link(format!("/proc/{host_pid}/fd/{}", descriptor.fd));
        link.ok().map(Outlet::Here)
    }

    /// Which of them a descriptor is, the one of its own number if it can be.
    fn find(&self, host_pid: u32, descriptor: &DescriptorImage) -> Option<u8> {
        let outlet = Some(self.of(host_pid, descriptor)?);
        let own = u8::try_from(descriptor.fd).ok().filter(|stream| *stream < 3);
        let is_it = |stream: &u8| self.of_root[usize::from(*stream)] == outlet;
        own.into_iter().chain(0..3).find(is_it)
    }
}

/// Where a descriptor has gone, so that its twins can follow.
#[derive(Clone)]
enum Place {
    Kept(u32),
    Stream(u8),
    Listener(ListenerImage),
}

/// Takes out of an image what is given anew when it is restored, and makes sure that nothing else needs anybody. `find_place`: where a
/// descriptor goes, before which so many are kept.
fn stand_alone(
    image: &mut ResidentImage,
    find_place: impl Fn(&mut DescriptorImage, u32) -> Result<Place, Refusal>,
) -> Result<(Vec<StreamImage>, Vec<HeldListener>), Refusal> {
    let (mut streams, mut listeners) = (Vec::new(), Vec::new());
    let (mut kept, mut places) = (Vec::<DescriptorImage>::new(), Vec::<Place>::new());
    for mut descriptor in std::mem::take(&mut image.descriptors) {
        let next = u32::try_from(kept.len()).map_err(|_| Refusal::Protocol)?;
        let place = match descriptor.same_as {
            Some(twin) => places.get(twin as usize).ok_or(Refusal::Protocol)?.clone(),
            None => find_place(&mut descriptor, next)?,
        };
        places.push(place.clone());
        let DescriptorImage { fd, cloexec, same_as, kind, signalling } = descriptor;
        match place {
            Place::Stream(stream) => {
                streams.push(StreamImage { fd, stream, cloexec, flags: flags_of(&kind) });
            }
            Place::Listener(_) if listeners.len() == LISTENERS_MAX => {
                return Err(Refusal::TooLarge { what: "it has too many listeners".into() });
            }
            Place::Listener(image) => listeners.push(HeldListener { fd, cloexec, image }),
            Place::Kept(at) => {
                let kind = kept.get(at as usize).map_or(kind, |twin| twin.kind.clone());
                kept.push(DescriptorImage {
                    fd,
                    cloexec,
                    same_as: same_as.map(|_| at),
                    kind,
                    signalling,
                });
            }
        }
    }
    image.descriptors = kept;
    Ok((streams, listeners))
}

/// They may change when the fabric starts again.
fn forget_numbers(image: &mut ResidentImage) {
    image.undrained.clear();
    image.cwd_inode = None;
    image.program = None;
    for mapping in &mut image.mappings {
        if let Backing::Private { file, .. } | Backing::Shared { file, .. } = &mut mapping.backing {
            file.inode = None;
        }
    }
}

/// The place of what a move would leave at this node.
fn place_by(fate: &Fate, descriptor: &mut DescriptorImage, kept: u32) -> Result<Place, Refusal> {
    match fate.clone() {
        Fate::Opened(kind) => {
            descriptor.kind = kind;
            Ok(Place::Kept(kept))
        }
        Fate::Listens(image) => Ok(Place::Listener(image)),
        Fate::Refused(what) => Err(Refusal::Descriptor { fd: descriptor.fd, what: what.into() }),
    }
}

/// The refusal of what has its home at another node.
fn kept_afar(here: NodeId, descriptor: &DescriptorImage) -> Option<Refusal> {
    let (DescriptorKind::Remote { home, .. } | DescriptorKind::SharedFile { home, .. }) =
        descriptor.kind
    else {
        return None;
    };
    let what = format!("it is kept at {home}; move the process there, and ask again");
    (home != here).then_some(Refusal::Descriptor { fd: descriptor.fd, what })
}

/// `outlet`: which of the three streams it is.
fn place_of(descriptor: &DescriptorImage, outlet: Option<u8>, kept: u32) -> Result<Place, Refusal> {
    let fd = descriptor.fd;
    let refused = |what: &str| Err(Refusal::Descriptor { fd, what: what.into() });
    let pipe = match outlet {
        Some(stream) => Ok(Place::Stream(stream)),
        None => refused(SHARED),
    };
    match &descriptor.kind {
        DescriptorKind::File { .. }
        | DescriptorKind::Device { .. }
        | DescriptorKind::Event { .. }
        | DescriptorKind::Timer { .. }
        | DescriptorKind::Signals { .. }
        | DescriptorKind::Epoll { .. }
        | DescriptorKind::Memory { .. }
        | DescriptorKind::OwnPipe { .. }
        | DescriptorKind::OwnPair { .. }
        | DescriptorKind::OwnConnection { .. }
        | DescriptorKind::OwnFile { .. } => Ok(Place::Kept(kept)),
        DescriptorKind::SharedFile { .. } => {
            refused("a file whose offset other processes may share")
        }
        DescriptorKind::PipeWrite { .. }
        | DescriptorKind::PipeRead { .. }
        | DescriptorKind::Stream { .. } => pipe,
        DescriptorKind::Remote { what, .. } => match what {
            RemoteKind::Terminal { .. } => {
                let own = u8::try_from(fd).ok().filter(|stream| *stream < 3);
                Ok(Place::Stream(outlet.or(own).unwrap_or(0)))
            }
            RemoteKind::Socket if outlet.is_none() => {
                refused("a socket that its node keeps for it; move the process away and back")
            }
            RemoteKind::Pipe | RemoteKind::Socket => pipe,
            RemoteKind::File | RemoteKind::Proc => refused("a file that has no name in the tree"),
            RemoteKind::Directory => refused("a directory that has no name in the tree"),
            RemoteKind::Queue => refused("a kernel object that an image cannot hold"),
        },
    }
}

fn flags_of(kind: &DescriptorKind) -> u32 {
    match kind {
        DescriptorKind::Remote { flags, .. }
        | DescriptorKind::PipeWrite { flags, .. }
        | DescriptorKind::PipeRead { flags, .. }
        | DescriptorKind::Stream { flags, .. } => *flags,
        _ => 0,
    }
}

/// Names the files of an image by more than their paths. Looks into the tree, which may wait for this runtime's
/// threads: elsewhere. `are_guarded`: a process of the image has a lock, which may be meant for any of them, as a database's is for its log.
async fn files_of(
    node: &Arc<Node>,
    host_pid: u32,
    image: ResidentImage,
    are_guarded: bool,
) -> Result<(Vec<FileIdentity>, ResidentImage), Refusal> {
    let ours = node.clone();
    let looked = node.runtime.spawn_blocking(move || {
        // Better refused now, while the process lives, than when it is to come back.
        look_at(host_pid, &image, &image.cwd)?;
        if are_guarded {
            write_back(&ours, host_pid, &image)?;
        }
        let mut files: Vec<FileIdentity> = Vec::new();
        for (path, mut counts) in named_files(&image) {
            let metadata = look_at(host_pid, &image, path)?;
            counts.content |= are_guarded && metadata.is_file();
            files.push(identity_of(path, &metadata, counts));
        }
        Ok((files, image))
    });
    let (files, image) = looked.await.unwrap_or(Err(Refusal::Ended))?;
    match files.len() {
        0..=NAMED_MAX => Ok((files, image)),
        _ => Err(Refusal::TooLarge { what: "it has too many files".into() }),
    }
}

/// Syncs the files that a process of this host has mapped, and may write so: only then their dates tell of what was stored. Blocks on the tree.
pub(super) fn write_back(node: &Node, host_pid: u32, image: &ResidentImage) -> Result<(), Refusal> {
    let written = image.mappings.iter().filter_map(|mapping| match &mapping.backing {
        Backing::Shared { file, writable: true, .. } => Some((file.path.clone(), file.inode?)),
        _ => None,
    });
    for (path, inode) in written.collect::<BTreeSet<(Vec<u8>, u64)>>() {
        let file = FileImage { path, inode, flags: 0, offset: 0 };
        root_of(host_pid)
            .and_then(|root| open_again(&file, node.arena.meant(inode), &root))
            .and_then(rustix::fs::fsync)
            .map_err(|errno| differs(&file.path, &format!("cannot be synced: {errno}")))?;
    }
    Ok(())
}

/// What must be the same of a file.
#[derive(Clone, Copy, Default)]
struct Counts {
    /// It is open, or its writable pages are shared with it.
    inode: bool,
    /// Memory goes on from what it held.
    content: bool,
}

/// The files that a process has open or mapped.
fn named_files(image: &ResidentImage) -> BTreeMap<&[u8], Counts> {
    let mapped = image.mappings.iter().filter_map(|mapping| match &mapping.backing {
        Backing::Private { file, .. } => Some((file.path.as_slice(), true)),
        // What it cannot write it takes as it is, such as caches of libraries.
        Backing::Shared { file, writable, .. } => Some((file.path.as_slice(), !*writable)),
        _ => None,
    });
    let open = image.descriptors.iter().filter_map(|descriptor| match &descriptor.kind {
        DescriptorKind::File { path, inode: Some(_), .. } => Some((path.as_slice(), false)),
        _ => None,
    });
    let shared = image.common.files.iter().map(|file| (file.path.as_slice(), false));
    let mut files: BTreeMap<&[u8], Counts> = BTreeMap::new();
    for (path, is_read) in mapped.chain(open).chain(shared) {
        let counts = files.entry(path).or_default();
        counts.content |= is_read;
        counts.inode |= !is_read;
    }
    files
}

/// Makes sure that the files of an image are what they were, as seen by a process of this host. Returns the image with the numbers that its
/// directory and its mapped files have now: they are opened by their names later, and checked as in a move.
pub(crate) fn check_files(
    host_pid: u32,
    files: &[FileIdentity],
    mut image: ResidentImage,
) -> Result<ResidentImage, Refusal> {
    let mut numbers = BTreeMap::new();
    for file in files {
        let counts = Counts { inode: file.inode.is_some(), content: file.content.is_some() };
        let metadata = look_at(host_pid, &image, &file.path)?;
        let now = identity_of(&file.path, &metadata, counts);
        if now.inode != file.inode {
            return Err(differs(&file.path, "is another one than when the image was taken"));
        }
        if let Some(FileContent { bytes, modified_ns }) = file.content
            && now.content != file.content
        {
            let date = Duration::from_nanos(modified_ns);
            let what = format!(
                "has been changed since the image was taken ({bytes} bytes then, of @{}.{:09})",
                date.as_secs(),
                date.subsec_nanos()
            );
            return Err(differs(&file.path, &what));
        }
        numbers.insert(file.path.as_slice(), metadata.ino());
    }
    if let Some(path) = named_files(&image).into_keys().find(|path| !numbers.contains_key(*path)) {
        return Err(differs(path, "is not among those that the image tells apart"));
    }
    for mapping in &mut image.mappings {
        if let Backing::Private { file, .. } | Backing::Shared { file, .. } = &mut mapping.backing {
            let number = numbers.get(file.path.as_slice()).copied();
            file.inode = number.and_then(|inode| shared_inode(&file.path, inode));
        }
    }
    image.cwd_inode = shared_inode(&image.cwd, look_at(host_pid, &image, &image.cwd)?.ino());
    Ok(image)
}

/// Looks at a file of an image as a process of this host sees it. A link may be its user's, to what he may not have. One may be there from the
/// start: the kernel goes on telling the old name of what another node has renamed.
///
/// # Errors
/// [`Refusal::FileDiffers`]: there is none, or only behind a link.
fn look_at(host_pid: u32, image: &ResidentImage, path: &[u8]) -> Result<Metadata, Refusal> {
    let missing = || differs(path, "is missing");
    let linked = || differs(path, "is behind a symbolic link");
    let found = root_of(host_pid).and_then(|root| look_up(&root, path, ResolveFlags::NO_SYMLINKS));
    let metadata = match found {
        Ok(handle) => File::from(handle).metadata().map_err(|_| missing())?,
        Err(rustix::io::Errno::LOOP) => return Err(linked()),
        Err(_) => return Err(missing()),
    };
    // A descriptor has a number of its own, and may be a handle on the link itself.
    let mut mapped = image.mappings.iter().filter_map(|mapping| mapping.backing.file());
    if metadata.is_symlink() && (image.cwd == path || mapped.any(|file| file.path == path)) {
        return Err(linked());
    }
    Ok(metadata)
}

fn identity_of(path: &[u8], metadata: &Metadata, counts: Counts) -> FileIdentity {
    let seconds = u64::try_from(metadata.mtime()).unwrap_or(0);
    let nanos = u64::try_from(metadata.mtime_nsec()).unwrap_or(0);
    let modified_ns = seconds.saturating_mul(1_000_000_000).saturating_add(nanos);
    let content = counts.content.then_some(FileContent { bytes: metadata.len(), modified_ns });
    let inode = counts.inode.then_some(metadata.ino());
    FileIdentity { path: path.to_vec(), inode, content }
}

fn differs(path: &[u8], what: &str) -> Refusal {
    let path = Refusal::text(&String::from_utf8_lossy(path));
    Refusal::FileDiffers { path, what: what.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_gone_is_not_said_to_go_on() {
        let of = |host_pid| end_among(&[(Pid::INIT, host_pid)], Pid::INIT);
        assert_eq!((of(std::process::id()), of(u32::MAX)), (None, Some(Refusal::Ended)));
    }

    #[tokio::test]
    async fn an_end_is_told_after_the_word_that_it_has_cut_short() {
        let [near, far] = MeshStream::pair(NodeId(1), Topic::Processes);
        let wish = CheckpointWish { pid: Pid::INIT, stop: false, with_children: false };
        let (mut checkpoint, mut asker) = (Checkpoint::over(near, wish), Asker::over(far));
        asker.ends.spawn(async { Refusal::Ended });
        let word = loop {
            if let Err(refusal) = asker.image(vec![7; 60_000]).await {
                break CheckpointWord::Refused(refusal);
            }
        };
        tokio::spawn(async move { asker.say(&word).await.map(|()| asker.sender.finish()) });
        let refusal = loop {
            if let Err(refusal) = checkpoint.next().await {
                break refusal;
            }
        };
        assert_eq!(refusal, Refusal::Ended);
    }
}
