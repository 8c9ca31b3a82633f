//! Who sends to Unix sockets of this node from others (unix(7), `SO_PASSCRED`, `SCM_CREDENTIALS`).
//!
//! ```text
//! sender there --bytes--> home: asks his node who he is --message, with a stand-in's number--> receiver
//! ```
//! Where no program has asked for senders, nobody is asked who he is.

use crate::call::Caller;
use crate::node::{Node, lock};
use crate::remote::locality::thread_info::WHO;
use dunix_ids::Pid;
use dunix_linux::messages::Sender;
use dunix_linux::stand_in::Ended;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{CallArguments, ThreadQuestion};
use rustix::thread::CapabilitySet;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::OnceCell;

/// Most senders whose stand-ins are kept for their next messages.
const KEPT_MAX: usize = 64;

/// Who has sent to this node's sockets.
#[derive(Debug, Default)]
pub(crate) struct Senders {
    are_asked_for: AtomicBool,
    /// The last ones' stand-ins, the newest at the end.
    kept: Mutex<VecDeque<(Pid, Arc<Ended>)>>,
}

/// A sender of another node.
#[derive(Debug)]
pub(crate) struct Known {
    sender: Sender,
    /// His number is nobody else's meanwhile.
    _stand_in: Arc<Ended>,
}

impl Known {
    pub(crate) fn sender(&self) -> Sender {
        self.sender
    }
}

/// A process that writes to a socket by a relay.
pub(crate) struct Writer {
    node: Arc<Node>,
    pid: Pid,
    known: OnceCell<Option<Known>>,
}

impl Writer {
    pub(crate) fn new(node: Arc<Node>, pid: Pid) -> Writer {
        Writer { node, pid, known: OnceCell::new() }
    }
}

/// Whom the bytes are from that a relay writes to a socket. Boxed: most pumps know of nobody.
#[derive(Default)]
pub(crate) struct Author {
    /// As the other side has said.
    told: Mutex<Option<Box<Known>>>,
    /// Else, at the socket's home, who has the other side.
    writer: Option<Box<Writer>>,
}

impl Author {
    pub(crate) fn new(writer: Option<Writer>) -> Author {
        Author { writer: writer.map(Box::new), ..Author::default() }
    }

    /// The other side says who it is from now on.
    pub(crate) fn tell(&self, sender: Option<Known>) {
        *lock(&self.told) = sender.map(Box::new);
    }

    /// Whether the other side has said who it is.
    pub(crate) fn is_told(&self) -> bool {
        lock(&self.told).is_some()
    }

    /// Whether it knows more than a new one would.
    pub(crate) fn has_learnt(&self) -> bool {
        self.is_told() || self.writer.as_ref().is_some_and(|it| it.known.initialized())
    }

    /// Tells whether nobody has to be asked who it is.
    pub(crate) fn is_nobody(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let node = self.writer.as_ref().map(|it| Arc::downgrade(&it.node)).unwrap_or_default();
        move || node.upgrade().is_none_or(|node| !node.senders.are_asked_for())
    }

    /// Who it is, if some program wants to know.
    pub(crate) async fn sender(&self) -> Option<Sender> {
        if let Some(told) = &*lock(&self.told) {
            return Some(told.sender());
        }
        let Writer { node, pid, known } =
            self.writer.as_deref().filter(|it| it.node.senders.are_asked_for())?;
        // Boxed: most pumps never ask.
        Box::pin(known.get_or_init(|| node.sender(*pid, None))).await.as_ref().map(Known::sender)
    }
}

impl Senders {
    /// Some program wants to be told who sends.
    pub(crate) fn ask(&self) {
        self.are_asked_for.store(true, Ordering::Release);
    }

    fn are_asked_for(&self) -> bool {
        self.are_asked_for.load(Ordering::Acquire)
    }
}

impl Node {
    /// Has a message of a process of this node show the user and group that it names, if it may be those (unix(7)).
    ///
    /// # Errors
    /// `EPERM`; also for another process than itself.
    pub(crate) fn name_sender(
        &self,
        caller: Caller,
        credentials: Option<[u32; 3]>,
        call: &mut CallArguments,
    ) -> Result<()> {
        let (Some([pid, uid, gid]), CallArguments::Send { named, .. }) = (credentials, call) else {
            return Ok(());
        };
        let status = self.status_of_caller(caller.host_tid, self.ids_base)?;
        let has =
            |capability| CapabilitySet::from_bits_retain(status.capabilities).contains(capability);
        let may = pid == caller.pid.get()
            && (status.uids.contains(&uid) || has(CapabilitySet::SETUID))
            && (status.gids.contains(&gid) || has(CapabilitySet::SETGID));
        *named = Some([uid, gid]);
        may.then_some(()).ok_or(Errno::PERM)
    }

    /// Who a process of another node is that sends here, unless it has `named` its user and group; `None` if nobody wants to know, or it has gone.
    pub(crate) async fn sender(&self, pid: Pid, named: Option<[u32; 2]>) -> Option<Known> {
        if !self.senders.are_asked_for() {
            return None;
        }
        let [uid, gid] = match named {
            Some(named) => named,
            None => self.real_ids_of(pid).await?,
        };
        let (uid, gid) = (self.own_id(uid).ok()?, self.own_id(gid).ok()?);
        let stand_in = self.stand_in_for(pid)?;
        Some(Known { sender: Sender { pid: stand_in.pid(), uid, gid }, _stand_in: stand_in })
    }

    async fn real_ids_of(&self, pid: Pid) -> Option<[u32; 2]> {
        let question = ThreadQuestion { id: pid, number: WHO, arguments: [0; 5], order: None };
        let told = self.ask_about(question).await.data;
        Some(told.as_chunks().0.first_chunk()?.map(u32::from_ne_bytes))
    }

    fn stand_in_for(&self, pid: Pid) -> Option<Arc<Ended>> {
        let kept = &mut *lock(&self.senders.kept);
        let at = kept.iter().position(|(its, _)| *its == pid);
        let stand_in = match at.and_then(|at| kept.remove(at)) {
            Some((_, stand_in)) => stand_in,
            None => Arc::new(Ended::new().ok()?),
        };
        self.with(|state, _| state.table.note_former_host(stand_in.pid(), pid));
        kept.push_back((pid, stand_in.clone()));
        if kept.len() > KEPT_MAX {
            kept.pop_front();
        }
        Some(stand_in)
    }
}
