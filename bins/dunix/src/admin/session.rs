//! One `dunix run` on the server's side: streams under credit, signals, size, exit.
//!
//! ```text
//! client frames -> [ control ]  --------------------> RunControl
//!                  [ a feed for each input, <= WINDOW_BYTES ] -> program -> Credit
//! program -> [ a pump for each output, <= WINDOW_BYTES unacknowledged ] -> Output -> client
//! stop -> the first pump reads what is there -> Stopped
//! exit -> all pumps read to the end -> Exited
//! ```
//!
//! Invariants: `Exited` is the last frame, after every byte that the program wrote before it ended.
//! A client that leaves earlier hangs the program up. A child that outlives the program and still
//! holds its output, if that is no terminal, is waited for a second; what it writes later is refused (SIGPIPE).

use super::{
    AdminBackend, Running,
    frames::{FrameReader, write_frame},
};
use dunix_admin_api::{
    AdminError, ClientFrame, DATA_BYTES_MAX, Direction, EXEC_BYTES_MAX, ErrorKind, ExitStatus,
    FURTHER_MAX, RunRequest, ServerFrame, Stream, WINDOW_BYTES,
};
use dunix_transport::{pipe_thread::Task, room::Room};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::OFlags,
    io::Errno,
    pty::{OpenptFlags, ioctl_tiocgptpeer},
    termios::{LocalModes, SpecialCodeIndex, tcgetattr},
};
use serde_bytes::ByteBuf;
use std::{collections::BTreeMap, io, os::fd::OwnedFd, sync::Arc, time::Duration};
use tokio::{
    io::unix::AsyncFd,
    net::unix::{OwnedReadHalf, OwnedWriteHalf},
    sync::{Semaphore, mpsc, watch},
    time::{Instant, sleep_until},
};

/// Frames that wait for the socket; their senders wait when it is full.
const OUTGOING_FRAMES_MAX: usize = 16;
/// Between two looks at whether a terminal's end of input has been read; it doubles.
const END_PAUSE_MIN: Duration = Duration::from_millis(20);
const END_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Who reads single keys, and goes on after so many ends in a row, takes them for something else and gets no more.
const RAW_ENDS_MAX: u32 = 4;
/// How long the output of a program that has ended may stay open. A filter that it has started (`exec > >(tee log)`) ends just after it, a
/// server may never.
const OUTLIVED_FOR: Duration = Duration::from_secs(1);
/// More than a terminal holds of output beyond what it counts (`FIONREAD`).
const UNCOUNTED_BYTES_MAX: u64 = 256 << 10;

// Output is read into a `Room`.
const _: () = assert!(DATA_BYTES_MAX <= dunix_wire::frame::STREAM_CHUNK_BYTES_MAX);

type Outgoing = mpsc::Sender<ServerFrame>;
/// Once the program has ended: until when more output is waited for.
type Ended = Option<Instant>;

/// Starts the program and relays until it ends or the client leaves.
pub(crate) async fn run<B: AdminBackend>(
    request: RunRequest,
    input: FrameReader<OwnedReadHalf>,
    mut output: OwnedWriteHalf,
    backend: &B,
) -> io::Result<()> {
    let has_terminal = request.terminal.is_some();
    let started = match check(&request) {
        Ok(()) => backend.run(request).await,
        Err(error) => Err(error),
    };
    let running = match started {
        Ok(running) => running,
        Err(error) => return write_frame(&mut output, &ServerFrame::Failed(error)).await,
    };
    relay(running, has_terminal, input, output).await
}

/// Relays for a program that runs until it ends or the client leaves. All of that is done by its carrier: no frame has to wake another thread.
pub(super) async fn relay(
    running: Running,
    has_terminal: bool,
    input: FrameReader<OwnedReadHalf>,
    output: OwnedWriteHalf,
) -> io::Result<()> {
    running.carrier.clone().spawn(carry(running, has_terminal, input, output)).await
}

async fn carry(
    running: Running,
    has_terminal: bool,
    input: FrameReader<OwnedReadHalf>,
    output: OwnedWriteHalf,
) -> io::Result<()> {
    let (mut input, output) = input.take_over(output)?;
    let (outgoing, frames) = mpsc::channel(OUTGOING_FRAMES_MAX);
    // The queue has room, and its receiver is here.
    if let Some(warning) = &running.warning {
        let _ = outgoing.try_send(ServerFrame::Warning(warning.clone()));
    }
    // Before any output: the client makes its terminal raw for that.
    let _ = outgoing.try_send(ServerFrame::Started { pid: running.pid, node: running.node });
    let writer = running.carrier.spawn(write_frames(frames, output));
    let result = Session::new(running, has_terminal, outgoing)?.relay(&mut input).await;
    // The session held the last sender: the writer ends once all is written.
    result.and(writer.await)
}

fn check(request: &RunRequest) -> Result<(), AdminError> {
    let invalid = |what: &str| Err(AdminError::new(ErrorKind::Invalid, what));
    let bytes: usize = request.argv.iter().chain(&request.env).map(|text| text.len() + 1).sum();
    if request.argv.is_empty() {
        return invalid("no program is named");
    }
    if bytes > EXEC_BYTES_MAX {
        return invalid("arguments and environment are too long");
    }
    if request.argv.iter().chain(&request.env).any(|text| text.contains(&0)) {
        return invalid("an argument or variable contains a zero byte");
    }
    if !request.cwd.starts_with(b"/") || request.cwd.contains(&0) {
        return invalid("the working directory must be an absolute path");
    }
    if request.further.len() > FURTHER_MAX {
        return invalid(&format!(
            "{FURTHER_MAX} descriptors go along beside the standard ones, no more"
        ));
    }
    if request.further.keys().any(|stream| *stream <= Stream::STDERR) {
        return invalid("a further stream has the number of a standard one");
    }
    Ok(())
}

async fn write_frames(
    mut frames: mpsc::Receiver<ServerFrame>,
    mut output: OwnedWriteHalf,
) -> io::Result<()> {
    while let Some(frame) = frames.recv().await {
        write_frame(&mut output, &frame).await?;
    }
    Ok(())
}

struct Session {
    running: Running,
    has_terminal: bool,
    outgoing: Outgoing,
    feeds: BTreeMap<Stream, Feed>,
    pumps: BTreeMap<Stream, Pump>,
    ended: watch::Sender<Ended>,
}

/// Carries an input stream.
struct Feed {
    /// `None` once the input has ended.
    queue: Option<mpsc::UnboundedSender<Vec<u8>>>,
    /// What the client has left; the task gives it back.
    credit: Arc<Semaphore>,
    _task: Task<()>,
}

/// Carries an output stream.
struct Pump {
    credit: Arc<Semaphore>,
    /// `None` once its end was waited for, or its output is closed.
    task: Option<Task<()>>,
}

/// What a pump hears of the program.
struct Fate {
    ended: watch::Receiver<Ended>,
    stops: mpsc::Receiver<u8>,
    /// One of them that the client has yet to be told.
    stopped_by: Option<u8>,
}

fn no_stops() -> mpsc::Receiver<u8> {
    mpsc::channel(1).1
}

impl Session {
    fn new(mut running: Running, has_terminal: bool, outgoing: Outgoing) -> io::Result<Session> {
        let null = || rustix::fs::open("/dev/null", OFlags::RDWR | OFlags::CLOEXEC, 0.into());
        let mut ends = vec![
            (Stream::STDIN, Direction::Input, std::mem::replace(&mut running.stdin, null()?)),
            (Stream::STDOUT, Direction::Output, std::mem::replace(&mut running.stdout, null()?)),
        ];
        ends.extend(running.stderr.take().map(|fd| (Stream::STDERR, Direction::Output, fd)));
        ends.append(&mut running.further);
        let (feeds, pumps, ended) = (BTreeMap::new(), BTreeMap::new(), watch::Sender::new(None));
        let mut session = Session { running, has_terminal, outgoing, feeds, pumps, ended };
        for (stream, direction, fd) in ends {
            match direction {
                Direction::Input => session.start_feed(stream, non_blocking(fd)?),
                Direction::Output => session.start_pump(stream, non_blocking(fd)?),
            }
        }
        Ok(session)
    }

    fn start_feed(&mut self, stream: Stream, sink: AsyncFd<OwnedFd>) {
        let credit = Arc::new(Semaphore::new(WINDOW_BYTES as usize));
        let (queue, queued) = mpsc::unbounded_channel();
        let is_terminal = self.has_terminal && stream == Stream::STDIN;
        let (given_back, outgoing) = (Arc::clone(&credit), self.outgoing.clone());
        let feed = feed_input(sink, stream, queued, given_back, outgoing, is_terminal);
        let task = self.running.carrier.spawn(feed);
        self.feeds.insert(stream, Feed { queue: Some(queue), credit, _task: task });
    }

    /// The first one tells of stops.
    fn start_pump(&mut self, stream: Stream, source: AsyncFd<OwnedFd>) {
        let credit = Arc::new(Semaphore::new(WINDOW_BYTES as usize));
        let stops = std::mem::replace(&mut self.running.stops, no_stops());
        let fate = Fate { ended: self.ended.subscribe(), stops, stopped_by: None };
        let pump = pump_output(source, stream, Arc::clone(&credit), self.outgoing.clone(), fate);
        self.pumps.insert(stream, Pump { credit, task: Some(self.running.carrier.spawn(pump)) });
    }

    async fn relay(mut self, input: &mut FrameReader<OwnedReadHalf>) -> io::Result<()> {
        let status = match self.relay_until_exit(input).await {
            Ok(status) => status,
            Err(error) => {
                self.running.control.hang_up();
                return Err(error);
            }
        };
        // A terminal's output has no end to wait for.
        let patience = if self.has_terminal { Duration::ZERO } else { OUTLIVED_FOR };
        self.ended.send_replace(Some(Instant::now() + patience));
        // The client may be slow to take what is left; its credit still has to be heard.
        while !self.outputs_finished() {
            tokio::select! {
                () = self.wait_for_outputs() => {}
                frame = input.next::<ClientFrame>() => match frame? {
                    // Its group's number may be another's by now.
                    Some(ClientFrame::Signal(_) | ClientFrame::Background(_)) => {}
                    Some(frame) => self.handle_frame(frame)?,
                    None => return Ok(()),
                },
            }
        }
        self.send(ServerFrame::Exited(status)).await
    }

    /// Fails if the client leaves or breaks the protocol while the program runs.
    async fn relay_until_exit(
        &mut self,
        input: &mut FrameReader<OwnedReadHalf>,
    ) -> io::Result<ExitStatus> {
        loop {
            tokio::select! {
                status = &mut self.running.exit => return Ok(status),
                frame = input.next::<ClientFrame>() => match frame? {
                    Some(frame) => self.handle_frame(frame)?,
                    None => return Err(io::ErrorKind::ConnectionAborted.into()),
                },
            }
        }
    }

    async fn send(&mut self, frame: ServerFrame) -> io::Result<()> {
        self.outgoing.send(frame).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn outputs_finished(&self) -> bool {
        self.pumps.values().all(|pump| pump.task.is_none())
    }

    async fn wait_for_outputs(&mut self) {
        for pump in self.pumps.values_mut() {
            if let Some(task) = &mut pump.task {
                task.await;
            }
            pump.task = None;
        }
    }

    /// Acts on a client's frame; an error means that the client breaks the protocol.
    fn handle_frame(&mut self, frame: ClientFrame) -> io::Result<()> {
        match frame {
            ClientFrame::Input { stream, bytes } => self.feed(stream)?.take(bytes.into_vec())?,
            ClientFrame::InputEof(stream) => self.feed(stream)?.queue = None,
            ClientFrame::Credit { stream, bytes } => self.handle_credit(stream, bytes)?,
            // Nobody sees the terminal any more: that is a hang-up.
            ClientFrame::OutputClosed(Stream::STDOUT) if self.has_terminal => {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            ClientFrame::OutputClosed(stream) => {
                if let Some(pump) = self.pumps.get_mut(&stream) {
                    pump.task = None;
                }
            }
            ClientFrame::Resize(size) => self.running.control.resize(size),
            ClientFrame::Background(is) => self.running.control.set_background(is),
            ClientFrame::Signal(signal @ 1..=64) => self.running.control.signal(signal),
            ClientFrame::Signal(_)
            | ClientFrame::Open { .. }
            | ClientFrame::Image(_)
            | ClientFrame::ImageEnd
            | ClientFrame::ImageDurable => return Err(breach("frame")),
        }
        Ok(())
    }

    fn feed(&mut self, stream: Stream) -> io::Result<&mut Feed> {
        self.feeds.get_mut(&stream).ok_or_else(|| breach("stream"))
    }

    fn handle_credit(&mut self, stream: Stream, bytes: u32) -> io::Result<()> {
        let Some(pump) = self.pumps.get(&stream) else { return Err(breach("stream")) };
        if pump.credit.available_permits() + bytes as usize > WINDOW_BYTES as usize {
            return Err(breach("credit"));
        }
        pump.credit.add_permits(bytes as usize);
        Ok(())
    }
}

impl Feed {
    fn take(&self, bytes: Vec<u8>) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).ok().filter(|length| *length > 0);
        let length = length.ok_or_else(|| breach("length"))?;
        self.credit.try_acquire_many(length).map_err(|_| breach("credit"))?.forget();
        if let Some(queue) = &self.queue {
            // The task is gone if nobody reads the input any more: what comes is dropped.
            let _ = queue.send(bytes);
        }
        Ok(())
    }
}

fn breach(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the client broke the protocol: {what}"))
}

#[expect(deprecated, reason = "an owned descriptor stays open and the same, all that is asked for")]
pub(super) fn non_blocking(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    rustix::io::ioctl_fionbio(&fd, true)?;
    AsyncFd::new(fd)
}

/// Reads the program's output until its end, or, once that is waited for no longer, until nothing can be left of it.
async fn pump_output(
    source: AsyncFd<OwnedFd>,
    stream: Stream,
    credit: Arc<Semaphore>,
    outgoing: Outgoing,
    mut fate: Fate,
) {
    // What outlives the program may write faster than the client reads.
    let mut bytes_left: Option<u64> = None;
    while bytes_left != Some(0) {
        // One byte of credit is waited for; what more there is is taken with it.
        let Ok(first) = credit.acquire().await else { return };
        first.forget();
        let more = credit.available_permits().min(DATA_BYTES_MAX - 1);
        let more = credit.forget_permits(more);
        if bytes_left.is_none() && fate.ended.borrow().is_some_and(|until| until <= Instant::now())
        {
            let counted = rustix::io::ioctl_fionread(source.get_ref()).unwrap_or(0);
            bytes_left = Some(counted + UNCOUNTED_BYTES_MAX);
        }
        let Some(bytes) = read_output(&source, 1 + more, &mut fate, &outgoing).await else { break };
        bytes_left = bytes_left.map(|left| left.saturating_sub(bytes.len() as u64));
        credit.add_permits(1 + more - bytes.len());
        if outgoing.send(ServerFrame::Output { stream, bytes }).await.is_err() {
            return;
        }
    }
    // If the client is gone, nobody wants to know.
    let _ = outgoing.send(ServerFrame::OutputEof(stream)).await;
}

/// Reads at most so many bytes; `None` at the end. Tells of a stop when nothing is left from before it.
async fn read_output(
    source: &AsyncFd<OwnedFd>,
    most: usize,
    Fate { ended, stops, stopped_by }: &mut Fate,
    outgoing: &Outgoing,
) -> Option<ByteBuf> {
    loop {
        let (until, now) = (*ended.borrow_and_update(), Instant::now());
        let last_chance = until.is_some_and(|until| until <= now);
        match try_read(source.get_ref(), most) {
            Ok(bytes) => return Some(bytes).filter(|bytes| !bytes.is_empty()),
            Err(Errno::INTR) => continue,
            Err(Errno::AGAIN) if last_chance => return None,
            Err(Errno::AGAIN) => {}
            // EIO: a terminal without a slave side is at its end.
            Err(_) => return None,
        }
        if let Some(signal) = stopped_by.take() {
            outgoing.send(ServerFrame::Stopped(signal)).await.ok()?;
        }
        tokio::select! {
            Some(signal) = stops.recv() => *stopped_by = Some(signal),
            ready = source.readable() => match ready {
                // The read above found nothing; a read after this wait finds what made it ready.
                Ok(mut ready) => ready.clear_ready(),
                Err(_) => return None,
            },
            _ = ended.changed(), if until.is_none() => {}
            () = sleep_until(until.unwrap_or(now)), if until.is_some() => {}
        }
    }
}

/// Has room for the bytes only meanwhile: most programs are silent.
fn try_read(source: &OwnedFd, most: usize) -> Result<ByteBuf, Errno> {
    let mut room = Room::take();
    let length = rustix::io::read(source, &mut room.as_mut()[..most])?;
    Ok(ByteBuf::from(room.as_ref()[..length].to_vec()))
}

/// Writes what the client sends to the program's input, giving credit back as it is taken.
async fn feed_input(
    sink: AsyncFd<OwnedFd>,
    stream: Stream,
    mut queue: mpsc::UnboundedReceiver<Vec<u8>>,
    credit: Arc<Semaphore>,
    outgoing: Outgoing,
    is_terminal: bool,
) {
    while let Some(bytes) = queue.recv().await {
        if write_all(&sink, &bytes).await.is_err() {
            let _ = outgoing.send(ServerFrame::InputClosed(stream)).await;
            return;
        }
        credit.add_permits(bytes.len());
        // Bounded by the window: the length fits.
        let bytes = u32::try_from(bytes.len()).unwrap_or(WINDOW_BYTES);
        if outgoing.send(ServerFrame::Credit { stream, bytes }).await.is_err() {
            return;
        }
    }
    if is_terminal {
        // If the terminal is gone, so is its input.
        let _ = type_ends(&sink).await;
    }
}

/// Types the end of input (`VEOF`, ^D), and again when all has been read, as long as the session lasts. One is not enough: it ends
/// only one read, or only an unfinished line, and is lost when the terminal changes its mode.
async fn type_ends(master: &AsyncFd<OwnedFd>) -> io::Result<()> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let slave = ioctl_tiocgptpeer(master.get_ref(), flags).ok();
    let (mut pause, mut raw_ends, mut is_due) = (END_PAUSE_MIN, 0, true);
    loop {
        let modes = tcgetattr(master.get_ref())?;
        let end = modes.special_codes[SpecialCodeIndex::VEOF];
        if modes.local_modes.contains(LocalModes::ICANON) {
            raw_ends = 0;
        }
        // 0 is `_POSIX_VDISABLE`.
        if is_due && end != 0 && raw_ends < RAW_ENDS_MAX {
            write_all(master, &[end]).await?;
            raw_ends += 1;
        }
        let Some(slave) = &slave else { return Ok(()) };
        tokio::time::sleep(pause).await;
        pause = END_PAUSE_MAX.min(pause * 2);
        is_due = has_no_input(slave);
    }
}

fn has_no_input(slave: &OwnedFd) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(slave, PollFlags::IN)], Some(&at_once)) == Ok(0)
}

async fn write_all(sink: &AsyncFd<OwnedFd>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::write(sink.get_ref(), bytes) {
            Ok(length) => bytes = &bytes[length..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => sink.writable().await?.clear_ready(),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_outlives_the_program_and_writes_on_is_not_waited_for() {
        const PAGE: [u8; 4096] = [0; 4096];
        let (read, write) = rustix::pipe::pipe().unwrap();
        let (most, _reader) = (PAGE.len() as u64 + UNCOUNTED_BYTES_MAX, read.try_clone().unwrap());
        rustix::io::write(&write, &PAGE).unwrap();
        let credit = Arc::new(Semaphore::new(PAGE.len()));
        let ((outgoing, mut frames), (_end, ended)) =
            (mpsc::channel(1), watch::channel(Some(Instant::now())));
        let source = non_blocking(read).unwrap();
        tokio::spawn(pump_output(
            source,
            Stream::STDOUT,
            Arc::clone(&credit),
            outgoing,
            Fate { ended, stops: no_stops(), stopped_by: None },
        ));
        let mut relayed = 0;
        while let Some(ServerFrame::Output { bytes, .. }) = frames.recv().await {
            relayed += bytes.len() as u64;
            assert!(relayed <= most, "the pipe has not held so much at the program's end");
            rustix::io::write(&write, &bytes).unwrap();
            credit.add_permits(bytes.len());
        }
        assert_eq!(relayed, most);
    }

    /// splice(2) from a socket puts more than a page into each of a pipe's buffers.
    #[tokio::test]
    async fn a_pipe_that_holds_more_than_its_size_is_read_to_its_end() {
        use rustix::pipe::{SpliceFlags, pipe, splice};
        let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
        rustix::io::write(far, &vec![0; 2 * DATA_BYTES_MAX]).unwrap();
        let (read, write) = pipe().unwrap();
        let more = || splice(&near, None, &write, None, DATA_BYTES_MAX, SpliceFlags::NONBLOCK);
        let held: usize = std::iter::from_fn(|| more().ok().filter(|length| *length > 0)).sum();
        let credit = Arc::new(Semaphore::new(WINDOW_BYTES as usize));
        let ((outgoing, mut frames), (_end, ended)) =
            (mpsc::channel(1), watch::channel(Some(Instant::now())));
        let source = non_blocking(read).unwrap();
        tokio::spawn(pump_output(
            source,
            Stream::STDOUT,
            credit,
            outgoing,
            Fate { ended, stops: no_stops(), stopped_by: None },
        ));
        let mut relayed = 0;
        while let Some(ServerFrame::Output { bytes, .. }) = frames.recv().await {
            relayed += bytes.len();
        }
        assert_eq!(relayed, held);
    }
}
