//! A connection to a server of files.
//!
//! ```text
//!  call ──question, tag──► server ──answer, tag──► the thread that reads ──► call
//!    └──no answer in time──► flush: the tag is free when the server has confirmed that
//! ```
//!
//! Owns: tags, and the numbers of files ([`Fid`]). Refuses: what is asked. Invariants: every call ends within [`ANSWER_WITHIN`]; a
//! server that says what makes no sense, or goes, is cut off, and every call fails from then on.

use super::wire::{
    Dialect, Fields, HEADER_BYTES, NO_FID, NO_TAG, Question, RERROR, RLERROR, TATTACH, TCLUNK,
    TFLUSH, TVERSION, errno_numbered, errno_of,
};
use crate::host::io_error;
use crate::{authority::User, lock};
use dunix_wire::files::{Errno, PAYLOAD_BYTES_MAX};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::Shutdown,
    os::{fd::OwnedFd, unix::net::UnixStream},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicUsize, Ordering},
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    time::Duration,
};

/// How long a server may take for an answer, and for taking a question.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// The most questions at a time; a further one is `EBUSY`.
const QUESTIONS_MAX: usize = 1024;
/// What a message that carries data has beside them, at most.
const DATA_HEADER_BYTES: usize = 24;
/// The longest message that is offered.
const MESSAGE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + DATA_HEADER_BYTES;
/// A server that takes less is of no use.
const MESSAGE_BYTES_MIN: usize = 4096;

/// A connection in use. Cheap to clone; it ends with the last of them and the last [`Fid`].
#[derive(Clone)]
pub(crate) struct Client(Arc<Connection>);

struct Connection {
    /// Any stream socket: what is used of it is the same for all.
    socket: UnixStream,
    user: Option<User>,
    /// Held while a question is sent.
    sending: Mutex<()>,
    /// The longest message that the server takes.
    message_bytes_max: AtomicUsize,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    waiting: BTreeMap<u16, Waiting>,
    next_tag: u16,
    fids_free: Vec<u32>,
    fids_used: u32,
    is_lost: bool,
}

/// What becomes of the answer to a question.
enum Waiting {
    Call(SyncSender<Answer>),
    /// The file's number is free then.
    Clunk(u32),
    /// The tag of the question that was given up is free then.
    Flush(u16),
    /// Nobody wants it any more.
    GivenUp,
}

struct Answer {
    kind: u8,
    fields: Vec<u8>,
}

/// A file at the server, until it is dropped.
pub(crate) struct Fid {
    client: Client,
    pub(super) number: u32,
    has_ended: bool,
}

impl Client {
    /// Greets a server, and has it show what it has under a name. Returns the root of that.
    ///
    /// # Errors
    /// The server's; `InvalidData` if it speaks neither dialect.
    pub(super) fn attach(
        socket: OwnedFd,
        export: &[u8],
        user: Option<User>,
    ) -> io::Result<(Fid, Dialect)> {
        let socket = UnixStream::from(socket);
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(ANSWER_WITHIN))?;
        let mut input = socket.try_clone()?;
        let client = Client(Arc::new(Connection {
            socket,
            user,
            sending: Mutex::default(),
            message_bytes_max: AtomicUsize::new(MESSAGE_BYTES_MAX),
            pending: Mutex::default(),
        }));
        let connection = Arc::downgrade(&client.0);
        std::thread::Builder::new()
            .name("9p".into())
            .spawn(move || hear_all(&mut input, &connection))?;
        let dialect = client.greet()?;
        let root = client.new_fid();
        let attach = Question::new(TATTACH).u32(root).u32(NO_FID);
        // By name and by number. For all, as root: the nodes' kernels check what others may do.
        let (name, uid) = client.0.user.as_ref().map_or(("root", 0), |user| (&user.name, user.uid));
        let attach = attach.text(name.as_bytes()).text(export);
        let attached = client.ask(if dialect == Dialect::Linux { attach.u32(uid) } else { attach });
        client.bind(root, attached.map(drop)).map(|root| (root, dialect)).map_err(|error| {
            let (error, export) = (io_error(error), String::from_utf8_lossy(export));
            io::Error::new(error.kind(), format!("the server does not show {export:?}: {error}"))
        })
    }

    /// The owner and the group that show for those which the server has told.
    pub(super) fn owners(&self, told: [u32; 2]) -> [u32; 2] {
        self.0.user.as_ref().map_or(told, |user| [user.uid, user.gid])
    }

    /// Agrees on a dialect. A server that does not know the one that is offered should name its own; some only refuse (version(5)).
    fn greet(&self) -> io::Result<Dialect> {
        let mut said = "no server that speaks 9P answers".to_owned();
        for offered in Dialect::ALL {
            let greeting =
                Question::new(TVERSION).u32(u32::try_from(MESSAGE_BYTES_MAX).unwrap_or(u32::MAX));
            let answer = match self.ask(greeting.text(offered.version())) {
                Ok(answer) => answer,
                Err(Errno::EIO) => break,
                Err(_) => continue,
            };
            let mut fields = Fields(&answer);
            let (bytes, version) =
                fields.u32().and_then(|size| Ok((size, fields.text()?))).map_err(io_error)?;
            let bytes = usize::try_from(bytes).unwrap_or(usize::MAX).min(MESSAGE_BYTES_MAX);
            let dialect = Dialect::ALL.into_iter().find(|dialect| dialect.version() == version);
            if let Some(dialect) = dialect.filter(|_| bytes >= MESSAGE_BYTES_MIN) {
                self.0.message_bytes_max.store(bytes, Ordering::Relaxed);
                return Ok(dialect);
            }
            let version = String::from_utf8_lossy(version);
            said = format!(
                "the server speaks {version:?} with messages of {bytes} bytes; needed are 9P2000.L or 9P2000, and {MESSAGE_BYTES_MIN}"
            );
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, said))
    }

    /// The most data in one message.
    pub(super) fn data_bytes_max(&self) -> usize {
        self.0.message_bytes_max.load(Ordering::Relaxed) - DATA_HEADER_BYTES
    }

    /// Asks, and returns the fields of the answer.
    ///
    /// # Errors
    /// The server's; `EIO` if there is none any more, or no answer in time.
    pub(super) fn ask(&self, question: Question) -> Result<Vec<u8>, Errno> {
        let wanted = question.kind + 1;
        let (answers, answer) = sync_channel(1);
        let tag = self.send(question, Waiting::Call(answers))?;
        let answer = answer.recv_timeout(ANSWER_WITHIN).map_err(|error| {
            // It may have come just now.
            if error == RecvTimeoutError::Timeout && self.0.pending().give_up(tag) {
                tracing::warn!("a server of files gives no answer");
                // If that fails the server is gone.
                let _ = self.send(Question::new(TFLUSH).u16(tag), Waiting::Flush(tag));
            }
            Errno::EIO
        })?;
        match answer.kind {
            kind if kind == wanted => Ok(answer.fields),
            RERROR => Err(errno_of(Fields(&answer.fields).text()?)),
            RLERROR => Err(errno_numbered(Fields(&answer.fields).u32()?)),
            _ => Err(Errno::EIO),
        }
    }

    fn send(&self, question: Question, waiting: Waiting) -> Result<u16, Errno> {
        let connection = &self.0;
        let tag = connection.pending().take_tag(question.kind, waiting)?;
        let message = question.with_tag(tag);
        let sending = lock(&connection.sending);
        let sent = (&connection.socket).write_all(&message);
        drop(sending);
        sent.map(|()| tag).map_err(|error| {
            // It may have got a part.
            tracing::warn!(%error, "a server of files takes no question");
            connection.lose();
            Errno::EIO
        })
    }

    /// A number for a file that a question is to bind.
    pub(super) fn new_fid(&self) -> u32 {
        let mut pending = self.0.pending();
        pending.fids_free.pop().unwrap_or_else(|| {
            pending.fids_used += 1;
            pending.fids_used - 1
        })
    }

    /// The file that a question has bound. If it has not, the number is free; but not after `EIO`, as the server may have
    /// done it then.
    pub(super) fn bind(&self, number: u32, bound: Result<(), Errno>) -> Result<Fid, Errno> {
        if bound.is_err_and(|error| error != Errno::EIO) {
            self.0.pending().fids_free.push(number);
        }
        bound.map(|()| Fid { client: self.clone(), number, has_ended: false })
    }
}

impl Pending {
    fn take_tag(&mut self, kind: u8, waiting: Waiting) -> Result<u16, Errno> {
        if self.is_lost {
            return Err(Errno::EIO);
        }
        if kind == TVERSION {
            self.waiting.insert(NO_TAG, waiting);
            return Ok(NO_TAG);
        }
        let is_call = matches!(waiting, Waiting::Call(_));
        let most = if is_call { QUESTIONS_MAX } else { usize::from(NO_TAG) };
        if self.waiting.len() >= most {
            return Err(Errno::EBUSY);
        }
        while self.next_tag == NO_TAG || self.waiting.contains_key(&self.next_tag) {
            self.next_tag = self.next_tag.wrapping_add(1);
        }
        let tag = self.next_tag;
        self.next_tag = tag.wrapping_add(1);
        self.waiting.insert(tag, waiting);
        Ok(tag)
    }

    /// Returns whether there was a question that nobody has answered.
    fn give_up(&mut self, tag: u16) -> bool {
        self.waiting.get_mut(&tag).map(|waiting| *waiting = Waiting::GivenUp).is_some()
    }
}

impl Connection {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        lock(&self.pending)
    }

    fn hear(&self, tag: u16, answer: Answer) -> io::Result<()> {
        let mut pending = self.pending();
        match pending.waiting.remove(&tag) {
            // Who asked may have just given up.
            Some(Waiting::Call(caller)) => drop(caller.try_send(answer)),
            Some(Waiting::Clunk(fid)) => pending.fids_free.push(fid),
            Some(Waiting::Flush(given_up)) => drop(pending.waiting.remove(&given_up)),
            Some(Waiting::GivenUp) => drop(pending.waiting.insert(tag, Waiting::GivenUp)),
            None => return Err(io::Error::other("an answer to no question")),
        }
        Ok(())
    }

    /// There is no server any more: all calls end.
    fn lose(&self) {
        let mut pending = self.pending();
        pending.is_lost = true;
        pending.waiting.clear();
        drop(pending);
        // One that is closed already is what is wanted.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

impl Drop for Connection {
    /// Ends the thread that reads.
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

impl Fid {
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Gives the file up with a question of a kind that does so, and tells what the server says to that.
    pub(super) fn end_by(mut self, kind: u8) -> Result<(), Errno> {
        self.has_ended = true;
        self.client.ask(Question::new(kind).u32(self.number)).map(drop)
    }
}

impl Drop for Fid {
    fn drop(&mut self) {
        if self.has_ended {
            return self.client.0.pending().fids_free.push(self.number);
        }
        // Without a server there is nothing to give up.
        let clunk = Question::new(TCLUNK).u32(self.number);
        let _ = self.client.send(clunk, Waiting::Clunk(self.number));
    }
}

/// Hands answers on until the connection ends.
fn hear_all(input: &mut UnixStream, connection: &Weak<Connection>) {
    let mut bytes_max = MESSAGE_BYTES_MAX;
    loop {
        let heard = receive(input, bytes_max);
        let Some(connection) = connection.upgrade() else { return };
        if let Err(error) = heard.and_then(|(tag, answer)| connection.hear(tag, answer)) {
            tracing::warn!(%error, "a server of files is cut off");
            return connection.lose();
        }
        bytes_max = connection.message_bytes_max.load(Ordering::Relaxed);
    }
}

/// Waits for a message.
fn receive(input: &mut UnixStream, bytes_max: usize) -> io::Result<(u16, Answer)> {
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let [a, b, c, d, kind, tag @ ..] = header;
    let size = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if !(HEADER_BYTES..=bytes_max).contains(&size) {
        return Err(io::Error::other(format!("a message of {size} bytes")));
    }
    let mut fields = vec![0; size - HEADER_BYTES];
    input.read_exact(&mut fields)?;
    Ok((u16::from_le_bytes(tag), Answer { kind, fields }))
}
