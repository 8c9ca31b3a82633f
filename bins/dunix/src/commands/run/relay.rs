//! Relays between the connection and the caller's process until the program has ended.
//!
//! ```text
//! waiting --Started--> running --Exited--> outputs written, status known
//!    |                    |-- Stopped: this process stops, too
//!    '-- signal: exit     '-- signal: forwarded (no terminal) or exit (terminal)
//! ```

use super::{
    further::Further,
    streams::{Credit, End, Writer, start_reader},
    terminal::{self, RawMode},
};
use crate::admin::client::{ClientError, Connection, unexpected};
use crate::commands::{
    EXIT_DUNIX,
    signals::{self, SIGCONT, SIGINT, SIGPIPE, SIGSTOP, SIGTSTP, SIGWINCH, catch, killed_by},
    table::printable,
};
use dunix_admin_api::{ClientFrame, Direction, ExitStatus, ServerFrame, Stream, WINDOW_BYTES};
use rustix::io::Errno;
use rustix::process::{Signal, getpid, kill_process};
use std::io::IsTerminal;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock},
};
use tokio::sync::mpsc;

/// Frames that wait for the socket; their senders wait when it is full.
const OUTGOING_FRAMES_MAX: usize = 16;

/// SIGHUP, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGTERM.
const FORWARDED: [u8; 6] = [1, 2, 3, 10, 12, 15];

/// The signals that come to this process, from the moment of [`Signals::listen`].
pub(super) struct Signals(mpsc::Receiver<u8>);

impl Signals {
    /// Catches the signals that a run handles; one that the caller ignores stays ignored.
    pub(super) fn listen(with_terminal: bool) -> io::Result<Signals> {
        let extra = if with_terminal { SIGWINCH } else { SIGTSTP };
        let receiver = catch(&[&FORWARDED[..], &[extra]].concat())?;
        // A lab starts this with some of them blocked.
        dunix_linux::signal::set_mask(0)?;
        Ok(Signals(receiver))
    }

    /// The next signal that ends this process while there is no program yet; none if none can come.
    pub(super) async fn next_fatal(&mut self) -> Option<u8> {
        loop {
            match self.0.recv().await? {
                SIGWINCH => {}
                SIGTSTP => stop_self(),
                number => return Some(number),
            }
        }
    }
}

/// Relays until the end; returns how dunix is to end. `waits` goes on until the program has started; then `further` is taken.
pub(super) async fn relay(
    connection: Connection,
    signals: &mut Signals,
    with_terminal: bool,
    further: &mut Further,
    waits: impl Future<Output = ()>,
) -> Result<ExitStatus, ClientError> {
    let Connection { input: mut frames, output: mut socket } = connection;
    let (outgoing, mut queue) = mpsc::channel::<ClientFrame>(OUTGOING_FRAMES_MAX);
    tokio::spawn(async move {
        while let Some(frame) = queue.recv().await {
            // A broken connection shows at the reading side.
            if crate::admin::client::send(&mut socket, &frame).await.is_err() {
                return;
            }
        }
    });
    let mut relay = Relay::new(outgoing, with_terminal);
    let mut waits = std::pin::pin!(waits);
    let mut has_waited = false;
    loop {
        tokio::select! {
            () = &mut waits, if !relay.started && !has_waited => has_waited = true,
            frame = frames.next::<ServerFrame>() => {
                let frame = frame?.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
                if let Some(status) = relay.handle_frame(frame, further).await? {
                    // Off this thread: the writers' last credits pass through its tasks.
                    let finished = tokio::task::spawn_blocking(move || relay.finish());
                    // A thread that panicked has aborted the process.
                    if let Ok(Err((what, errno))) = finished.await {
                        say!("dunix: {what} of the program is lost: {errno}");
                        return Ok(ExitStatus::Exited(EXIT_DUNIX));
                    }
                    tell_of_death(status);
                    return Ok(status);
                }
            }
            Some(number) = signals.0.recv() => {
                if let Some(status) = relay.handle_signal(number).await {
                    return Ok(status);
                }
            }
        }
    }
}

struct Relay {
    outgoing: mpsc::Sender<ClientFrame>,
    with_terminal: bool,
    /// What the readers of the inputs wait for.
    credits: BTreeMap<Stream, Arc<Credit>>,
    input_failure: Arc<OnceLock<Errno>>,
    writers: BTreeMap<Stream, Writer>,
    started: bool,
    raw_mode: Option<RawMode>,
}

impl Relay {
    fn new(outgoing: mpsc::Sender<ClientFrame>, with_terminal: bool) -> Relay {
        Relay {
            outgoing,
            with_terminal,
            credits: BTreeMap::new(),
            input_failure: Arc::default(),
            writers: BTreeMap::new(),
            started: false,
            raw_mode: None,
        }
    }

    /// Acts on a frame; returns the exit status when the program has ended.
    async fn handle_frame(
        &mut self,
        frame: ServerFrame,
        further: &mut Further,
    ) -> Result<Option<ExitStatus>, ClientError> {
        match frame {
            ServerFrame::Warning(text) => say!("dunix: {}", printable(&text)),
            ServerFrame::Started { .. } if !self.started => self.handle_start(further)?,
            ServerFrame::Output { stream, bytes } => self.writer(stream)?.write(bytes),
            ServerFrame::OutputEof(stream) => self.writer(stream)?.close(),
            ServerFrame::Credit { stream, bytes } => self.credit(stream)?.add(bytes),
            ServerFrame::InputClosed(stream) => self.credit(stream)?.close(),
            ServerFrame::Stopped(signal) => self.handle_stop(signal).await?,
            ServerFrame::Exited(status) => return Ok(Some(status)),
            ServerFrame::Failed(error) => return Err(ClientError::Refused(error)),
            _ => return Err(unexpected()),
        }
        Ok(None)
    }

    fn writer(&self, stream: Stream) -> Result<&Writer, ClientError> {
        self.writers.get(&stream).ok_or_else(unexpected)
    }

    fn credit(&self, stream: Stream) -> Result<&Arc<Credit>, ClientError> {
        self.credits.get(&stream).ok_or_else(unexpected)
    }

    fn handle_start(&mut self, further: &mut Further) -> io::Result<()> {
        self.started = true;
        if self.with_terminal {
            self.raw_mode = Some(RawMode::enter());
        }
        let standard = [
            (End::Stdin, Direction::Input),
            (End::Stdout, Direction::Output),
            (End::Stderr, Direction::Output),
        ];
        for (end, direction) in standard.into_iter().chain(further.take()) {
            let (stream, outgoing) = (end.stream(), self.outgoing.clone());
            if direction == Direction::Output {
                self.writers.insert(stream, Writer::start(end, outgoing)?);
            } else {
                let credit = Credit::new(WINDOW_BYTES);
                self.credits.insert(stream, Arc::clone(&credit));
                start_reader(end, credit, Arc::clone(&self.input_failure), outgoing)?;
            }
        }
        Ok(())
    }

    /// Stops with the program, and has it go on afterwards.
    async fn handle_stop(&self, signal: u8) -> Result<(), ClientError> {
        // Some programs answer ^Z by SIGSTOP. Who else sends that continues them himself, and does not know of this process.
        let is_users = terminal::take_suspend_key() || signal != SIGSTOP;
        let Some(raw_mode) = self.raw_mode.as_ref().filter(|_| is_users) else { return Ok(()) };
        self.writer(Stream::STDOUT)?.flush().await;
        self.send(ClientFrame::Background(raw_mode.suspend(signal))).await;
        self.send(ClientFrame::Resize(terminal::size())).await;
        self.send(ClientFrame::Signal(SIGCONT)).await;
        Ok(())
    }

    /// Acts on a signal; returns an exit status if dunix has to leave because of it.
    async fn handle_signal(&mut self, number: u8) -> Option<ExitStatus> {
        match number {
            SIGWINCH => self.send(ClientFrame::Resize(terminal::size())).await,
            SIGTSTP if self.started => self.stop().await,
            SIGTSTP => stop_self(),
            // The program's terminal, or its wish to start, goes with this process.
            number if self.with_terminal || !self.started => {
                self.raw_mode = None;
                return Some(killed_by(number));
            }
            number => self.send(ClientFrame::Signal(number)).await,
        }
        None
    }

    /// Stops the program and this process with it; goes on with both when continued.
    async fn stop(&self) {
        self.send(ClientFrame::Signal(SIGTSTP)).await;
        // Lets the writer task put the frame on the socket before this process stands still.
        tokio::task::yield_now().await;
        stop_self();
        self.send(ClientFrame::Signal(SIGCONT)).await;
    }

    async fn send(&self, frame: ClientFrame) {
        // A broken connection shows at the reading side.
        let _ = self.outgoing.send(frame).await;
    }

    /// Everything that the program wrote reaches the caller's descriptors before dunix exits. The error says what is lost, and why.
    fn finish(self) -> Result<(), (&'static str, Errno)> {
        let Relay { input_failure, writers, raw_mode, outgoing, .. } = self;
        drop(outgoing);
        let read = input_failure.get().map_or(Ok(()), |errno| Err(("input", *errno)));
        let written = writers.into_values().map(Writer::finish).fold(Ok(()), Result::and);
        drop(raw_mode);
        written.map_err(|errno| ("output", errno)).and(read)
    }
}

/// Does for a program that a signal has killed what the caller's terminal and shell would have done if it had been theirs.
fn tell_of_death(status: ExitStatus) {
    let ExitStatus::Signaled { signal, core_dumped } = status else { return };
    if signal == SIGINT {
        terminal::pass_interrupt_on();
    } else if signal != SIGPIPE && io::stderr().is_terminal() {
        let name = signals::name(signal).unwrap_or_else(|| signal.to_string());
        let core = if core_dumped { " (core dumped)" } else { "" };
        say!("dunix: the program was killed by SIG{name}{core}");
    }
}

fn stop_self() {
    // Sending a signal to oneself cannot fail.
    let _ = kill_process(getpid(), Signal::STOP);
}
