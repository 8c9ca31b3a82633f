//! The threads that read and write the caller's descriptors.
//!
//! The descriptors may be shared with other programs, so they stay blocking, and a blocked one must
//! hold up nothing else: hence a thread each. Both directions are under the protocol's credit, so a
//! queue never holds more than `WINDOW_BYTES`.

use super::terminal;
use dunix_admin_api::{ClientFrame, DATA_BYTES_MAX, Stream, WINDOW_BYTES};
use rustix::process::Signal;
use rustix::{
    event::{PollFd, PollFlags, poll},
    fd::{AsFd, BorrowedFd, OwnedFd},
    io::Errno,
    stdio,
    termios::isatty,
};
use serde_bytes::ByteBuf;
use std::{
    fs::File,
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, mpsc as std_mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// How often a background job looks whether it may read from the terminal.
const FOREGROUND_PAUSE: Duration = Duration::from_millis(200);

type Outgoing = mpsc::Sender<ClientFrame>;

/// The caller's end of a stream.
pub(super) enum End {
    Stdin,
    Stdout,
    Stderr,
    Further(Stream, OwnedFd),
}

impl End {
    pub(super) fn stream(&self) -> Stream {
        match self {
            End::Stdin => Stream::STDIN,
            End::Stdout => Stream::STDOUT,
            End::Stderr => Stream::STDERR,
            End::Further(stream, _) => *stream,
        }
    }

    /// Lets go of it as the program has, so that who is at its other end learns of that. A terminal is needed still, and so is standard error.
    fn close(self) {
        let null = || File::options().read(true).write(true).open("/dev/null");
        // If that fails, it is closed at the exit.
        let _ = match self {
            End::Stdin if !isatty(&self) => null().map(stdio::dup2_stdin),
            End::Stdout if !isatty(&self) => null().map(stdio::dup2_stdout),
            _ => return,
        };
    }
}

impl AsFd for End {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            End::Stdin => stdio::stdin(),
            End::Stdout => stdio::stdout(),
            End::Stderr => stdio::stderr(),
            End::Further(_, fd) => fd.as_fd(),
        }
    }
}

/// How many bytes the server takes.
#[derive(Default)]
pub(super) struct Credit {
    state: Mutex<CreditState>,
    changed: Condvar,
}

#[derive(Default)]
struct CreditState {
    bytes: usize,
    closed: bool,
}

impl Credit {
    pub(super) fn new(bytes: u32) -> Arc<Credit> {
        let credit = Credit::default();
        credit.add(bytes);
        Arc::new(credit)
    }

    pub(super) fn add(&self, bytes: u32) {
        let mut state = self.lock();
        // A server that gives too much gets no more than the window.
        state.bytes = (state.bytes + bytes as usize).min(WINDOW_BYTES as usize);
        self.changed.notify_one();
    }

    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_one();
    }

    /// Waits for credit and tells how much there is, or `None` if nobody reads any more.
    fn wait(&self) -> Option<usize> {
        let mut state = self.lock();
        while state.bytes == 0 && !state.closed {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        (!state.closed).then_some(state.bytes)
    }

    fn take(&self, bytes: usize) {
        self.lock().bytes -= bytes;
    }

    fn lock(&self) -> MutexGuard<'_, CreditState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts to read an input stream. The thread ends with the input, or with the process. `failure` is set before the program finds an end that is none.
pub(super) fn start_reader(
    end: End,
    credit: Arc<Credit>,
    failure: Arc<OnceLock<Errno>>,
    outgoing: Outgoing,
) -> io::Result<()> {
    let stream = end.stream();
    let is_standard = stream == Stream::STDIN;
    let is_terminal = is_standard && isatty(&end);
    thread::Builder::new().name(format!("input {}", stream.0)).spawn(move || {
        let mut buffer = vec![0; DATA_BYTES_MAX];
        if is_terminal {
            // A read that goes on in the background fails then, and does not stop a job whose program may never read.
            let _ = dunix_linux::signal::set_mask(1 << (Signal::TTIN.as_raw() - 1));
        }
        while let Some(room) = credit.wait() {
            while is_terminal && !terminal::is_foreground() {
                thread::sleep(FOREGROUND_PAUSE);
            }
            if is_standard && terminal::resume() {
                let _ = outgoing.blocking_send(ClientFrame::Background(false));
                let _ = outgoing.blocking_send(ClientFrame::Resize(terminal::size()));
            }
            let room = room.min(buffer.len());
            let frame = match rustix::io::read(&end, &mut buffer[..room]) {
                Err(Errno::INTR) => continue,
                Err(Errno::IO) if is_terminal && !terminal::is_foreground() => continue,
                Err(Errno::AGAIN) => {
                    wait_for(end.as_fd(), PollFlags::IN);
                    continue;
                }
                // It was hung up.
                Err(Errno::IO) if is_terminal => ClientFrame::InputEof(stream),
                // There is no input, as under nohup(1).
                Ok(0) | Err(Errno::BADF | Errno::ISDIR | Errno::INVAL | Errno::NOTCONN) => {
                    ClientFrame::InputEof(stream)
                }
                Err(errno) => {
                    failure.get_or_init(|| errno);
                    ClientFrame::InputEof(stream)
                }
                Ok(length) => {
                    credit.take(length);
                    if is_standard {
                        terminal::note_keys(&buffer[..length]);
                    }
                    ClientFrame::Input { stream, bytes: ByteBuf::from(&buffer[..length]) }
                }
            };
            let ended = frame == ClientFrame::InputEof(stream);
            if outgoing.blocking_send(frame).is_err() || ended {
                return;
            }
        }
        end.close();
    })?;
    Ok(())
}

/// Whether standard output and error lead to the same file, as after `2>&1`. A program's terminal has both, unless the caller has led the errors
/// away from his own.
pub(super) fn has_one_output(with_terminal: bool) -> bool {
    if with_terminal {
        return isatty(stdio::stderr()) || !isatty(stdio::stdout());
    }
    let file = |fd| rustix::fs::fstat(fd).map(|stat| (stat.st_dev, stat.st_ino));
    file(stdio::stdout()).is_ok_and(|output| file(stdio::stderr()) == Ok(output))
}

enum Order {
    Write(ByteBuf),
    /// Is told when all before it is written.
    Mark(oneshot::Sender<()>),
    Close,
}

/// Writes one output stream.
pub(super) struct Writer {
    queue: std_mpsc::Sender<Order>,
    thread: JoinHandle<rustix::io::Result<()>>,
}

impl Writer {
    /// Starts the thread.
    pub(super) fn start(end: End, outgoing: Outgoing) -> io::Result<Writer> {
        let (stream, (queue, orders)) = (end.stream(), std_mpsc::channel());
        let thread =
            thread::Builder::new().name(format!("output {}", stream.0)).spawn(move || {
                for order in orders {
                    let bytes = match order {
                        Order::Write(bytes) => bytes,
                        Order::Mark(reached) => {
                            let _ = reached.send(());
                            continue;
                        }
                        Order::Close => {
                            end.close();
                            break;
                        }
                    };
                    // A broken connection shows at its reading side.
                    if let Err(errno) = write_all(end.as_fd(), &bytes) {
                        let _ = outgoing.blocking_send(ClientFrame::OutputClosed(stream));
                        return Err(errno);
                    }
                    // At most a data frame's bytes: the length fits.
                    let bytes = u32::try_from(bytes.len()).unwrap_or(0);
                    let _ = outgoing.blocking_send(ClientFrame::Credit { stream, bytes });
                }
                Ok(())
            })?;
        Ok(Writer { queue, thread })
    }

    /// Queues bytes; they are dropped if the descriptor has been closed by its reader.
    pub(super) fn write(&self, bytes: ByteBuf) {
        let _ = self.queue.send(Order::Write(bytes));
    }

    /// Has the descriptor closed when what is queued is written.
    pub(super) fn close(&self) {
        let _ = self.queue.send(Order::Close);
    }

    /// Waits until what is queued is written, or never will be.
    pub(super) async fn flush(&self) {
        let (mark, reached) = oneshot::channel();
        let _ = self.queue.send(Order::Mark(mark));
        let _ = reached.await;
    }

    /// Waits until everything is written.
    ///
    /// # Errors
    /// Why some of it is lost that somebody wanted, which the program has not been told.
    pub(super) fn finish(self) -> rustix::io::Result<()> {
        drop(self.queue);
        // A thread that panicked has aborted the process.
        match self.thread.join().unwrap_or(Ok(())) {
            Err(Errno::PIPE | Errno::CONNRESET | Errno::BADF) => Ok(()),
            written => written,
        }
    }
}

fn write_all(fd: BorrowedFd<'_>, mut bytes: &[u8]) -> rustix::io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::write(fd, bytes) {
            Ok(length) => bytes = &bytes[length..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => wait_for(fd, PollFlags::OUT),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Waits on a descriptor that someone else has made non-blocking.
fn wait_for(fd: BorrowedFd<'_>, events: PollFlags) {
    // Whatever poll says, the caller tries again and sees.
    let _ = poll(&mut [PollFd::from_borrowed_fd(fd, events)], None);
}
