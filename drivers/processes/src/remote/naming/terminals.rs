//! `/dev/pts` as one folder (pts(4)): a number is one node's at a time, and the terminal has that number in that node's kernel.
//!
//! ```text
//!  open(2) of /dev/ptmx --the kernel's lowest number is not ours--> founder: the next one that nobody else keeps
//!                       <-- masters are opened until one has it; the others are closed again
//!  open(2), stat(2) of /dev/pts/N --> founder: who keeps it? --> the keeper does it, with the caller's rights
//! ```
//! Invariant: while nobody has the [turn](Numbers::turn), the founder calls this node the keeper of all numbers that it has for its own.

use crate::call::Caller;
use crate::node::{Node, lock};
use crate::remote::holder::calls::outcome_of;
use crate::remote::holder::passing::Passed;
use crate::remote::home::execute::failed;
use crate::remote::home::objects::{Object, Purpose};
use crate::{Boxed, Processes, host};
use dunix_guest_abi::doorbell::REMOTE_NOT;
use dunix_ids::NodeId;
use dunix_linux::{Errno, Result};
use dunix_wire::Topic;
use dunix_wire::processes::image::{FileRights, RemoteKind};
use dunix_wire::processes::{
    CallOutcome, ProcessesAnswer, ProcessesCall, ProcessesMessage, SharedName, TerminalWish,
};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fcntl_getfl, fstat, lstat, openat2};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The node's devpts, for the daemon and for guests.
pub(super) const FOLDER: &str = "/dev/pts";
/// How long the founder or a keeper may take. A new terminal keeps its number then, which another one may have; all else is `EIO`.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How often a node that keeps numbers gives back those whose terminals have ended.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The numbers that this node keeps.
#[derive(Debug, Default)]
pub(crate) struct Numbers {
    own: Mutex<BTreeSet<u32>>,
    /// Held by who asks for one until its terminal is there, and by who gives some back.
    turn: tokio::sync::Mutex<()>,
}

impl Numbers {
    pub(crate) fn has(&self, number: u32) -> bool {
        lock(&self.own).contains(&number)
    }

    pub(crate) fn names(&self) -> Vec<SharedName> {
        lock(&self.own).iter().copied().map(SharedName::Terminal).collect()
    }
}

impl Processes {
    /// Returns the master of a new terminal of this node, or in its place that of one whose number no other node has.
    ///
    /// # Errors
    /// `ENOSPC` if there can be no further terminal.
    pub fn number_terminal(&self, master: OwnedFd) -> Boxed<'_, Result<OwnedFd>> {
        Box::pin(async move {
            let root = FileRights { uid: 0, gid: 0, groups: Vec::new(), capabilities: 0 };
            Ok(self.0.renumber(&master, &root).await?.unwrap_or(master))
        })
    }
}

impl Node {
    /// Begins to see to it that a terminal which a process has just made has a number of its own; the ticket of the call.
    pub(crate) fn begin_numbering(self: &Arc<Node>, caller: Caller, fd: i32) -> Result<u64> {
        let master = host::take_fd(caller.host_pid, fd)?;
        let rights = self.file_rights(caller.host_tid)?;
        self.begin_exchange(caller.pid, |node, _, _| async move {
            let other = node.renumber(&master, &rights).await?;
            let value = if other.is_some() { 0 } else { REMOTE_NOT };
            let passed = other.into_iter().map(|master| Passed::plain(&node, master)).collect();
            Ok((node.id, CallOutcome { value, ..CallOutcome::default() }, passed))
        })
    }

    /// The master that is to take the place of a new one, made with these rights; none if that one will do.
    async fn renumber(
        self: &Arc<Node>,
        first: &OwnedFd,
        rights: &FileRights,
    ) -> Result<Option<OwnedFd>> {
        let is_common = self.mesh.is_some() && is_of_this_node(first);
        // A handle (`O_PATH`) is no terminal.
        let Some(mut number) = number_of(first).ok().filter(|_| is_common) else { return Ok(None) };
        let flags = fcntl_getfl(first)?;
        let deadline = tokio::time::Instant::now() + ANSWER_WITHIN;
        let _turn = self.terminal_numbers.turn.lock().await;
        let mut master = None;
        while !self.terminal_numbers.has(number) {
            let claimed = tokio::time::timeout_at(deadline, self.claim_terminal(number)).await;
            let Ok(Ok(wanted)) = claimed else {
                tracing::warn!(number, "a terminal may have the number of another node's");
                break;
            };
            let wanted = wanted.ok_or(Errno::NOSPC)?;
            self.keep_number(wanted);
            if wanted != number {
                let lower = master.take();
                let next = self.run_as(rights, move || master_from(wanted, flags, lower)).await?;
                (number, master) = (number_of(&next)?, Some(next));
            }
        }
        Ok(master)
    }

    async fn claim_terminal(&self, from: u32) -> Result<Option<u32>> {
        let Some(mesh) = self.mesh.as_ref().filter(|_| !self.is_founder()) else {
            return Ok(self.names.claim_terminal(from, self.id));
        };
        let body = dunix_wire::encode(&ProcessesCall::ClaimTerminal { from });
        let answer = mesh.call_founder(Topic::Processes, body, ANSWER_WITHIN).await;
        match answer.ok().and_then(|answer| dunix_wire::decode(&answer).ok()) {
            Some(ProcessesAnswer::Number(number)) => Ok(number),
            _ => Err(Errno::IO),
        }
    }

    /// By who has the turn.
    fn keep_number(self: &Arc<Node>, number: u32) {
        let mut own = lock(&self.terminal_numbers.own);
        if own.is_empty() {
            let node = Arc::downgrade(self);
            self.runtime.spawn(async move {
                loop {
                    tokio::time::sleep(LOOK_EVERY).await;
                    let Some(node) = node.upgrade() else { break };
                    if node.give_numbers_back().await == 0 {
                        break;
                    }
                }
            });
        }
        own.insert(number);
    }

    /// Returns how many are left.
    async fn give_numbers_back(&self) -> usize {
        let _turn = self.terminal_numbers.turn.lock().await;
        let mut own = lock(&self.terminal_numbers.own);
        for number in own.extract_if(.., |number| lstat(format!("{FOLDER}/{number}")).is_err()) {
            self.tell_founder(&ProcessesMessage::NameGone(SharedName::Terminal(number)));
        }
        own.len()
    }

    /// The other node that has the terminal of a number.
    pub(crate) async fn keeper_of_terminal(&self, number: u32) -> Result<Option<NodeId>> {
        let keeper = self.find_keeper(SharedName::Terminal(number), false).await?;
        Ok(keeper.filter(|keeper| *keeper != self.id))
    }

    /// Begins to open a terminal by its name, or without flags to describe it; the ticket of the call, whose outcome is [`REMOTE_NOT`] if the
    /// host is to do it.
    pub(crate) fn begin_named_terminal(
        self: &Arc<Node>,
        caller: Caller,
        number: u32,
        flags: Option<u32>,
    ) -> Result<u64> {
        let wish = TerminalWish { number, flags, rights: self.file_rights(caller.host_tid)? };
        self.begin_exchange(caller.pid, |node, _, _| async move {
            let Some((keeper, mesh)) =
                node.keeper_of_terminal(number).await?.zip(node.mesh.as_ref())
            else {
                let outcome = CallOutcome { value: REMOTE_NOT, ..CallOutcome::default() };
                return Ok((node.id, outcome, Vec::new()));
            };
            let body = dunix_wire::encode(&ProcessesCall::NamedTerminal(wish));
            let answer = mesh.call(keeper, Topic::Processes, body, ANSWER_WITHIN).await;
            Ok((keeper, outcome_of(answer.ok().as_deref()), Vec::new()))
        })
    }

    /// At the keeper: does it for a process of another node.
    pub(crate) async fn use_terminal_for(&self, from: NodeId, wish: TerminalWish) -> CallOutcome {
        let TerminalWish { number, flags, rights } = wish;
        let done = async {
            let how = flags.map_or(OFlags::PATH, OFlags::from_bits_retain);
            let terminal = self.run_as(&rights, move || open_slave(number, how)).await?;
            match flags {
                _ if !is_of_this_node(&terminal) => Err(Errno::NOENT),
                Some(_) => self.keep_terminal(from, terminal),
                None => {
                    let purpose = Purpose::Calls(RemoteKind::Terminal { pts: number });
                    self.status(&Object::new(terminal, purpose, Vec::new()))
                }
            }
        };
        done.await.unwrap_or_else(failed)
    }
}

/// Whether a descriptor is of this node's devpts: the guests' root may have mounted something else in its place.
fn is_of_this_node(fd: &OwnedFd) -> bool {
    fstat(fd).is_ok_and(|its| lstat(FOLDER).is_ok_and(|folder| folder.st_dev == its.st_dev))
}

fn open_in_folder(name: &str, flags: OFlags) -> Result<OwnedFd> {
    let (path, flags) = (format!("{FOLDER}/{name}"), flags | OFlags::CLOEXEC);
    openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
}

/// As open(2) with these flags, but that nothing is made, nor a controlling terminal.
fn open_slave(number: u32, flags: OFlags) -> Result<OwnedFd> {
    let name = number.to_string();
    let handle = open_in_folder(&name, OFlags::PATH)?;
    if flags.contains(OFlags::CREATE | OFlags::EXCL) {
        return Err(Errno::EXIST);
    }
    if flags.contains(OFlags::PATH) {
        return Ok(handle);
    }
    let kept = OFlags::RWMODE | OFlags::NONBLOCK | OFlags::APPEND | OFlags::DIRECTORY;
    open_in_folder(&name, flags & kept | OFlags::NOCTTY)
}

/// A new master with this number or a higher one. The kernel gives the lowest that is free, so those below are taken meanwhile, as `lower` is.
fn master_from(wanted: u32, flags: OFlags, lower: Option<OwnedFd>) -> Result<OwnedFd> {
    let mut lower = Vec::from_iter(lower);
    loop {
        let master = open_in_folder("ptmx", flags | OFlags::NOCTTY)?;
        if number_of(&master)? >= wanted {
            return Ok(master);
        }
        lower.push(master);
    }
}

fn number_of(master: &OwnedFd) -> Result<u32> {
    let name = rustix::pty::ptsname(master, Vec::new())?;
    let digits = name.to_str().ok().and_then(|name| name.rsplit('/').next());
    digits.and_then(|digits| digits.parse().ok()).ok_or(Errno::NOTTY)
}
