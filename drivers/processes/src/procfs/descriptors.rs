//! What the descriptors of other processes stand for, as lsof(8) asks: the status behind `/proc/PID/fd/N`, and the text of that link.
//!
//! ```text
//! guest ── OP_DESCRIBE ──> its node ──> the node of the process ──> the home of the object, if it has stayed behind
//! ```
//! A *description* is x86-64's `struct stat`, then the text.

use crate::call::DoorbellCall;
use crate::host::{link, with_removal};
use crate::node::Node;
use dunix_ids::{ObjectId, Pid};
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{Departure, ProcQuestion, ProcessesAnswer, ProcessesCall};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, makedev, openat, statx};
use std::sync::Arc;

/// The folder of a process that has descriptions, for nodes alone.
pub(super) const DESCRIBED: &str = "described";
/// Bytes of `struct stat`.
const STATUS_BYTES: usize = 144;

/// The descriptor whose link or description is asked for, and where in a description the answer begins.
pub(super) fn descriptor_in(question: &ProcQuestion) -> Option<(i32, usize)> {
    let path = std::str::from_utf8(&question.path).ok().filter(|_| question.contents)?;
    match path.split_once('/')? {
        ("fd", number) => Some((number.parse().ok()?, STATUS_BYTES)),
        (DESCRIBED, number) => Some((number.parse().ok()?, 0)),
        _ => None,
    }
}

impl Node {
    pub(crate) fn handle_describe(self: &Arc<Node>, call: DoorbellCall) {
        let node = self.clone();
        self.runtime.spawn(async move {
            // What is wrong with the question the path tells.
            let description = node.describe_for(&call).await.unwrap_or_default();
            let fits = description.len() as u64 <= call.arg(4);
            let description = if fits { &description[..] } else { &[] };
            let written = call.memory().write(call.arg(3), description);
            call.conclude(written.map(|()| i64::try_from(description.len()).unwrap_or(0)));
        });
    }

    /// Empty if this node's kernel knows better.
    async fn describe_for(self: &Arc<Node>, call: &DoorbellCall) -> Result<Vec<u8>> {
        let (id, number) = (call.pid_arg(1)?.ok_or(Errno::SRCH)?, call.int_arg(2));
        if self.look(|state| state.table.is_here(id)) && self.object_of(id, number).is_none() {
            return Ok(Vec::new());
        }
        let path = format!("{DESCRIBED}/{number}").into_bytes();
        let question = ProcQuestion { id, as_thread: false, path, contents: true, from: 0 };
        let (file, _) = self.ask_file(&question, None).await?;
        let [user, _] = self.rights_of(call.caller()?.host_tid, self.ids_base)?.fs_ids;
        let who = self.onlooker(user, call.caller()?.host_tid, file.process);
        let is_whole = file.contents.len() > STATUS_BYTES;
        if is_whole && self.may_look_into(&file, who) {
            Ok(file.contents)
        } else {
            Err(Errno::ACCESS)
        }
    }

    /// The description that this node's kernel gives; empty for a file of a server that may never answer.
    pub(super) fn describe_here(&self, host_pid: u32, number: u32) -> Result<Vec<u8>> {
        let path = format!("/proc/{host_pid}/fd/{number}");
        let file = openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let text = self.arena.shown_link(link(host_pid, &format!("fd/{number}"))?);
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let known = statx(&file, c"", flags, StatxFlags::empty())?;
        let device = makedev(known.stx_dev_major, known.stx_dev_minor);
        let has_server = text.starts_with(b"/") && !text.starts_with(b"/memfd:");
        if has_server && self.arena.shown_device(device) == device {
            return Ok(Vec::new());
        }
        let stat = crate::host::status_of_file(&file)?;
        Ok([self.shown_status(&stat), with_removal(text, stat.st_nlink == 0)].concat())
    }

    /// The description of an object elsewhere.
    pub(super) async fn description_from_home(&self, object: ObjectId) -> Option<Vec<u8>> {
        let call = ProcessesCall::Describe { object: object.serial };
        match self.ask_peer(object.home, &call).await.ok()? {
            ProcessesAnswer::Remote(told) if told.data.len() > STATUS_BYTES => {
                Some(told.data.to_vec())
            }
            _ => None,
        }
    }

    /// Waits until the process of a thread has left, if it is frozen for a move, or stays.
    pub(super) async fn see_off(&self, id: Pid) {
        if let Some(by) = self.look(|state| state.moves.leaving_by(state.table.process_of(id)?)) {
            self.remains.gone(Departure::Move(by)).await;
        }
    }

    /// The object that a descriptor of a process here stands for: calls go to it, or it is a socket whose bytes are relayed.
    pub(super) fn object_of(&self, id: Pid, number: i32) -> Option<ObjectId> {
        let pid = self.look(|state| state.table.process_of(id))?;
        let text = link(self.look(|state| state.host_pid(pid))?, &format!("fd/{number}")).ok()?;
        self.look(|state| {
            let remote = &state.locals.get(&pid)?.remote;
            let relayed = || remote.relayed_to(&text).filter(|_| text.starts_with(b"socket:"));
            remote.get(number).map(|fd| fd.object).or_else(relayed)
        })
    }
}
