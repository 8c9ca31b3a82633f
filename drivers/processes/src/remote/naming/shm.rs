//! Shared memory of other nodes (shm_overview(7), sem_overview(7)): its names are the fabric's, each object is one node's.
//!
//! ```text
//!  open(2) below /dev/shm --not here--> founder: who keeps the name? --> the keeper opens it, an object for calls
//!  what cannot be done from afar, as with folders --> the process goes to the keeper
//!  mmap(2) of such an object --> crate::remote::locality::mmap
//! ```
//! A name is claimed before it is made here; what has been removed since is noticed when another node asks for it, or
//! [now and then](super::sweeps).

use super::sweeps::Sweeps;
use crate::call::Caller;
use crate::host::Status;
use crate::moving::key_of_file;
use crate::node::{Node, lock};
use crate::remote::holder::calls::outcome_of;
use crate::remote::home::execute::failed;
use crate::remote::home::objects::{Object, Purpose};
use crate::remote::locality::{listed::without_object, visit::GOES_WITHIN};
use crate::shared::Replica;
use dunix_guest_abi::doorbell::REMOTE_NOT;
use dunix_ids::{NodeId, Pid};
use dunix_linux::{Errno, Result, place};
use dunix_wire::Topic;
use dunix_wire::memory::OBJECT_BYTES_MAX;
use dunix_wire::processes::image::{FileRights, RemoteKind};
use dunix_wire::processes::{
    CallExtra, CallOutcome, MemoryAct, MemoryWish, ProcessesCall, ProcessesMessage, SharedName,
};
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, linkat, lstat, openat2, stat,
    unlinkat,
};
use rustix::process::fchdir;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Where the names are, on every node.
pub(crate) const FOLDER: &[u8] = b"/dev/shm/";
/// Longest name in a folder (`NAME_MAX`), and longest path of a name below it.
const NAME_BYTES_MAX: usize = 255;
const PATH_BYTES_MAX: usize = 1023;
/// How long a name counts as about to be made after it was claimed.
const MADE_WITHIN: Duration = Duration::from_secs(2);
/// How often the keeper is asked for anew: what had the name may have been removed there, or have moved on.
const TURNS_MAX: usize = 64;
/// How long the keeper may take; then it is `EIO`.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// What programs of this node have claimed, by which others find it.
#[derive(Debug, Default)]
pub(crate) struct Claims(Mutex<Claimed>);

/// The last claim of a name.
#[derive(Debug)]
struct Claim {
    since: Instant,
    /// None: it came with what it is of.
    by: Option<Pid>,
}

#[derive(Debug, Default)]
struct Claimed {
    names: BTreeMap<SharedName, Claim>,
    sweeps: Sweeps,
}

impl Claims {
    /// All of them, also those whose objects have gone since: a keeper is asked before it is believed.
    pub(crate) fn names(&self) -> Vec<SharedName> {
        lock(&self.0).names.keys().cloned().collect()
    }

    /// Notes a claim; now and then the names to look at.
    fn add(&self, name: SharedName, by: Option<Pid>) -> Vec<SharedName> {
        let claimed = &mut *lock(&self.0);
        let is_new = claimed.names.insert(name, Claim { since: Instant::now(), by }).is_none();
        if !is_new || !claimed.sweeps.is_due(claimed.names.len()) {
            return Vec::new();
        }
        claimed.names.keys().cloned().collect()
    }

    /// Another node has it.
    pub(crate) fn forget(&self, name: &SharedName) {
        lock(&self.0).names.remove(name);
    }

    /// Who may be making the name right now.
    fn maker(&self, name: &SharedName) -> Option<Pid> {
        let claimed = lock(&self.0);
        claimed.names.get(name).filter(|claim| claim.since.elapsed() < MADE_WITHIN)?.by
    }
}

/// What a process wants of a name, whatever node has it.
pub(crate) struct NamedCall {
    /// Below [`FOLDER`], perhaps in further folders.
    pub(crate) name: Vec<u8>,
    pub(super) act: MemoryAct,
}

impl NamedCall {
    /// None for what is in no name's place: the host answers that.
    pub(crate) fn new(path: &[u8], act: MemoryAct) -> Option<NamedCall> {
        let name = path.strip_prefix(FOLDER)?;
        let is_name =
            |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX;
        let are_names =
            name.len() <= PATH_BYTES_MAX && name.split(|byte| *byte == b'/').all(is_name);
        are_names.then(|| NamedCall { name: name.to_vec(), act })
    }

    /// The same of any path below a name: only that name's node can follow one with dots or further slashes.
    pub(crate) fn on_any(path: &[u8], act: MemoryAct) -> Option<NamedCall> {
        let reach = MemoryAct::Reach { makes: act == MemoryAct::Reach { makes: true } };
        let top = [FOLDER, top_of(path.strip_prefix(FOLDER)?)].concat();
        NamedCall::new(path, act).or_else(|| NamedCall::new(&top, reach))
    }

    /// What is claimed: all of a folder is one node's.
    fn claimed(&self) -> SharedName {
        SharedName::Memory(self.top().to_vec())
    }

    fn top(&self) -> &[u8] {
        top_of(&self.name)
    }

    /// Whether the name may be made by it.
    fn makes(&self) -> bool {
        match self.act {
            MemoryAct::Open { flags, .. } => {
                OFlags::from_bits_retain(flags).contains(OFlags::CREATE)
            }
            MemoryAct::Link | MemoryAct::Replace => true,
            MemoryAct::Reach { makes } => makes,
            MemoryAct::Look { .. } | MemoryAct::LinkAs(_) | MemoryAct::Unlink => false,
        }
    }
}

impl Node {
    /// Begins what a process does with a name; the ticket of the call, whose outcome is [`REMOTE_NOT`] if the host is to do it.
    pub(crate) fn begin_named(
        self: &Arc<Node>,
        Caller { pid, host_tid, .. }: Caller,
        mut call: NamedCall,
    ) -> Result<u64> {
        if let MemoryAct::Open { mode, .. } = &mut call.act {
            *mode &= !Status::of(host_tid, self.ids_base)?.umask;
        }
        let rights = self.file_rights(host_tid)?;
        self.begin_exchange(pid, |node, _, cancelled| async move {
            let (home, outcome) = node.use_name(pid, call, rights, &cancelled).await?;
            Ok((home, outcome, Vec::new()))
        })
    }

    async fn use_name(
        self: &Arc<Node>,
        pid: Pid,
        call: NamedCall,
        rights: FileRights,
        cancelled: &Notify,
    ) -> Result<(NodeId, CallOutcome)> {
        let (makes, shared) = (call.makes(), call.claimed());
        let NamedCall { name, act } = call;
        if makes {
            self.note_name(shared.clone(), Some(pid));
        }
        self.away.settled(&shared).await;
        self.gather_for(&name, &act).await;
        let wish = MemoryWish { name, act, rights };
        let (mut not, mut turns, deadline) = (None, 0, Instant::now() + GOES_WITHIN);
        while turns < TURNS_MAX {
            let found = self.find_keeper_but(shared.clone(), makes, not).await?;
            let other = found.map(|keeper| keeper.node).filter(|node| *node != self.id);
            let Some((keeper, mesh)) = other.zip(self.mesh.as_ref()) else {
                let outcome = CallOutcome { value: REMOTE_NOT, ..CallOutcome::default() };
                return Ok((self.id, outcome));
            };
            let body = dunix_wire::encode(&ProcessesCall::NamedMemory(wish.clone()));
            let answer = mesh.call(keeper, Topic::Processes, body, ANSWER_WITHIN).await;
            let outcome = outcome_of(answer.ok().as_deref());
            let is = |errno| outcome.value == failed(errno).value;
            if is(Errno::STALE) {
                // Who replaces a file would never have his turn at a keeper that makes it anew all the time.
                let replaces = wish.act == MemoryAct::Replace;
                not = found.map(|keeper| if replaces { keeper.at_any_claim() } else { keeper });
                turns += 1;
            } else if !is(Errno::REMOTE) || !self.go_to(pid, keeper, deadline, cancelled).await? {
                return Ok((keeper, outcome));
            }
        }
        Err(Errno::NOENT)
    }

    /// Has a file that is about to be read or written hold what other nodes have written to their mappings of it. Who opens a large one for both
    /// is taken to map it.
    async fn gather_for(&self, name: &[u8], act: &MemoryAct) {
        let MemoryAct::Open { flags, .. } = act else { return };
        let mode = OFlags::from_bits_retain(*flags) & OFlags::RWMODE;
        if !self.shared.has_files() {
            return;
        }
        let path = name.to_vec();
        let found = self.at_memory((0, 0), move || Ok(key_of_file(&stat(path)?))).await;
        let replica = found.ok().and_then(|key| self.shared.replica_of(&key));
        let is_for_file =
            |it: &Arc<Replica>| mode != OFlags::RDWR || it.bytes() <= OBJECT_BYTES_MAX;
        if let Some(replica) = replica.filter(is_for_file) {
            // A call on the file fails if they do not come.
            let _ = self.shared.gather(&replica, mode != OFlags::RDONLY).await;
        }
    }

    /// At the keeper: does it for a process of another node. `ESTALE`: nothing has the name here.
    pub(crate) async fn use_name_for(
        self: &Arc<Node>,
        from: NodeId,
        wish: MemoryWish,
    ) -> CallOutcome {
        let done = async {
            let call = NamedCall::new(&[FOLDER, &wish.name].concat(), wish.act);
            let call = call.ok_or(Errno::PROTO)?;
            let name = call.claimed();
            let linked = match &call.act {
                MemoryAct::LinkAs(new) => SharedName::Memory(top_of(new).to_vec()),
                _ => name.clone(),
            };
            self.gather_for(&call.name, &call.act).await;
            let call = Arc::new(call);
            let mut opened = Err(Errno::STALE);
            for _ in 0..TURNS_MAX {
                // In this order: a name may be hidden as soon as it was seen to be settled.
                let (since, call) = (self.arena.memory_left(), call.clone());
                self.away.settled(&name).await;
                let (is_new, is_link) = (self.is_being_made(&name), call.act == MemoryAct::Link);
                opened = self.run_as(&wish.rights, move || use_here(&call, is_new)).await;
                if is_link && is_new && matches!(opened, Err(Errno::NOENT)) {
                    // About to be made, or made and removed since: only time tells.
                    tokio::time::sleep(MADE_WITHIN / 32).await;
                    opened = Err(Errno::EXIST);
                    continue;
                }
                // It may have left just now: then who asks is to follow it.
                let is_missing = matches!(opened, Err(Errno::NOENT | Errno::STALE));
                if !is_missing || self.arena.memory_left() == since {
                    break;
                }
            }
            let opened = opened?;
            if let MemoryAct::LinkAs(_) = call.act {
                // Who asks has claimed the name for himself.
                self.note_name(linked.clone(), None);
                self.take_name(linked).await?;
            }
            let Some(file) = opened else { return Ok(CallOutcome::default()) };
            if let MemoryAct::Open { flags, .. } = call.act
                && flags & OFlags::TRUNC.bits() != 0
                && let Some(replica) = self.replica_of_file(&file)
            {
                // What comes home behind its end is dropped.
                self.shared.gather(&replica, true).await?;
            }
            let purpose = Purpose::Calls(RemoteKind::File);
            let object = Object::new(file, purpose, Vec::new());
            if let MemoryAct::Look { .. } = call.act {
                return self.status(&object);
            }
            let object = self.homes.keep(object, from)?;
            let extra = CallExtra::Opened { object, pts: 0, ready: 0 };
            Ok(CallOutcome { extra, ..CallOutcome::default() })
        };
        done.await.unwrap_or_else(failed)
    }

    /// Whether a process of this node may be making the name right now. One that has left claims it anew where it is.
    pub(super) fn is_being_made(&self, name: &SharedName) -> bool {
        if let SharedName::Key(kind, key) = *name
            && self.look(|state| state.locals.values().any(|local| local.ipc.may_make(kind, key)))
        {
            return true;
        }
        let Some(pid) = self.claims.maker(name) else { return false };
        self.look(|state| state.locals.contains_key(&pid) && state.moves.leaving_by(pid).is_none())
    }

    /// Whether who has claimed a name is stopped: he may make it when he goes on, however late.
    fn has_stopped_maker(&self, name: &SharedName) -> bool {
        let maker = lock(&self.claims.0).names.get(name).and_then(|claim| claim.by);
        maker.is_some_and(|pid| self.look(|state| state.table.is_stopped(pid)))
    }

    /// Works on the names of this node's shared memory, as a user and group of guests whose working directory [`FOLDER`] is.
    pub(crate) async fn at_memory<T: Send + 'static>(
        &self,
        (uid, gid): (u32, u32),
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let owner = |id: u32| self.ids_base.checked_add(id).ok_or(Errno::PROTO);
        let work = move || open_folder().and_then(fchdir).and_then(|()| work());
        self.run_at_root((owner(uid)?, owner(gid)?), work)?.await.unwrap_or(Err(Errno::IO))
    }

    /// Notes that this node claims a name for a process, or has got it with what it is of.
    pub(crate) fn note_name(self: &Arc<Node>, name: SharedName, by: Option<Pid>) {
        let mut names = self.claims.add(name, by);
        if names.is_empty() {
            return;
        }
        let node = self.clone();
        self.runtime.spawn(async move {
            // In this order: names of memory that moves are hidden, and may come back.
            let (began, left) = (Instant::now(), node.arena.memory_left());
            names.retain(|name| !node.away.has(name) && !node.has_stopped_maker(name));
            let mut gone = node.missing(names).await;
            if node.arena.memory_left() != left {
                // Mappings are not hidden.
                gone.retain(|name| matches!(name, SharedName::Mapped(_)) && !node.away.has(name));
            }
            // Under the lock: who claims a name again tells the founder after this.
            let mut claimed = lock(&node.claims.0);
            for name in gone {
                let is_old = |claim: &Claim| claim.since + MADE_WITHIN <= began;
                if claimed.names.get(&name).is_some_and(is_old) {
                    claimed.names.remove(&name);
                    node.tell_founder(&ProcessesMessage::NameGone(name));
                }
            }
        });
    }

    /// Those that nothing here has any more.
    async fn missing(&self, names: Vec<SharedName>) -> Vec<SharedName> {
        let is_file = |name: &SharedName| matches!(name, SharedName::Memory(_));
        let (mut files, others): (Vec<_>, Vec<_>) = names.into_iter().partition(is_file);
        let look = move || {
            files.retain(|name| match name {
                SharedName::Memory(name) => lstat(name).err() == Some(Errno::NOENT),
                _ => false,
            });
            Ok(files)
        };
        let mut gone = self.at_memory((0, 0), look).await.unwrap_or_default();
        // As the daemon, who may look at all processes.
        let others = self.runtime.spawn_blocking(move || without_object(others));
        gone.extend(others.await.unwrap_or_default());
        gone
    }
}

/// The first of the names in a path.
fn top_of(path: &[u8]) -> &[u8] {
    path.split(|byte| *byte == b'/').next().unwrap_or_default()
}

/// Does what is wished on this node; `is_new`: the name may be made here just now, so it is made if it is missing.
fn use_here(call: &NamedCall, is_new: bool) -> Result<Option<OwnedFd>> {
    let look = |name: &[u8]| open_beneath(name, OFlags::PATH | OFlags::NOFOLLOW, 0);
    let name = &call.name[..];
    let unlink =
        || in_folder(name).and_then(|(folder, name)| unlinkat(folder, name, AtFlags::empty()));
    // What is missing in a folder that is here is nowhere.
    let is_inside = call.top() != name && look(call.top()).is_ok();
    let done = match &call.act {
        &MemoryAct::Open { flags, mode } => {
            let mut flags = OFlags::from_bits_retain(flags) | OFlags::NOCTTY;
            let there = open_beneath(name, OFlags::PATH, 0).and_then(fstat);
            let is_file = |there: Stat| FileType::from_raw_mode(there.st_mode).is_file();
            if flags.contains(OFlags::CREATE | OFlags::EXCL) && there.is_ok() {
                return Err(Errno::EXIST);
            }
            // A kernel gives a process no handle that another one has opened.
            if there.is_ok_and(|there| !is_file(there)) || flags.contains(OFlags::PATH) {
                look(name).and(Err(Errno::REMOTE))
            } else {
                if !is_new && !is_inside {
                    flags.remove(OFlags::CREATE | OFlags::EXCL);
                }
                open_beneath(name, flags, mode).map(Some)
            }
        }
        MemoryAct::Look { follows: true } => open_beneath(name, OFlags::PATH, 0).map(Some),
        MemoryAct::Look { follows: false } => look(name).map(Some),
        MemoryAct::Link => look(name).and(Err(Errno::EXIST)),
        MemoryAct::LinkAs(new) => in_folder(name).and_then(|(folder, name)| {
            let (to, new) = in_folder(new)?;
            linkat(folder, name, to, new, AtFlags::empty()).map(|()| None)
        }),
        MemoryAct::Unlink => unlink().map(|()| None),
        MemoryAct::Replace => match unlink() {
            Ok(()) | Err(Errno::NOENT) => Err(Errno::STALE),
            Err(errno) => Err(errno),
        },
        &MemoryAct::Reach { makes } if makes && is_new => Err(Errno::REMOTE),
        MemoryAct::Reach { .. } => look(call.top()).and(Err(Errno::REMOTE)),
    };
    let is_elsewhere = |errno| errno == Errno::NOENT && !is_new && !is_inside;
    done.map_err(|errno| if is_elsewhere(errno) { Errno::STALE } else { errno })
}

/// A handle on [`FOLDER`], in whose place the guests' root may have put anything.
fn open_folder() -> Result<OwnedFd> {
    place::open_inside(FOLDER, OFlags::PATH)
}

/// Opens what is below [`FOLDER`]. `EREMOTE` if a link or a mount leads out of it: that could be to what is this daemon's.
pub(crate) fn open_beneath(name: &[u8], flags: OFlags, mode: u32) -> Result<OwnedFd> {
    let folder = open_folder()?;
    let mode = Mode::from_raw_mode(if flags.contains(OFlags::CREATE) { mode } else { 0 });
    let ways = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
    let opened = openat2(folder, name, flags | OFlags::CLOEXEC, mode, ways);
    opened.map_err(|errno| if errno == Errno::XDEV { Errno::REMOTE } else { errno })
}

/// The last name of a path below [`FOLDER`], and the folder that it is in.
fn in_folder(path: &[u8]) -> Result<(OwnedFd, &[u8])> {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    let (folder, name) = slash.map_or((&b"."[..], path), |at| (&path[..at], &path[at + 1..]));
    Ok((open_beneath(folder, OFlags::PATH | OFlags::DIRECTORY, 0)?, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_in_the_folder_are_the_fabric_s() {
        let name = |path: &[u8]| NamedCall::new(path, MemoryAct::Unlink).map(|call| call.name);
        assert_eq!(name(b"/dev/shm/sem.x"), Some(b"sem.x".to_vec()));
        assert_eq!(name(b"/dev/shm/a/b"), Some(b"a/b".to_vec()));
        let others =
            ["/dev/shm/", "/dev/shm", "/dev/shm/a/../b", "/dev/shm/a/", "/dev/shmem/a", "a"];
        for other in others {
            assert_eq!(name(other.as_bytes()), None);
        }
        assert_eq!(name(&[FOLDER, &[b'x'; 256]].concat()), None);
    }

    #[test]
    fn a_path_that_is_no_name_leads_to_the_node_of_its_first() {
        let call = |path: &str, act| NamedCall::on_any(path.as_bytes(), act);
        let made = |path, act| call(path, act).map(|call| (call.name, call.act));
        let reach = |makes| MemoryAct::Reach { makes };
        assert_eq!(made("/dev/shm/a/./b", MemoryAct::Unlink), Some((b"a".to_vec(), reach(false))));
        assert_eq!(made("/dev/shm/a/", reach(true)), Some((b"a".to_vec(), reach(true))));
        assert_eq!(made("/dev/shm/../a", reach(true)), None);
    }

    #[test]
    fn claims_are_looked_at_when_many_are_new() {
        let claims = Claims::default();
        let name = |n: usize| SharedName::Memory(n.to_string().into_bytes());
        let maker = Pid::new(7);
        let looks = (0..400).filter(|n| !claims.add(name(n / 2), maker).is_empty());
        assert_eq!(looks.collect::<Vec<_>>(), [126, 254, 382]);
        assert_eq!((claims.maker(&name(0)), claims.maker(&name(200))), (maker, None));
    }
}
