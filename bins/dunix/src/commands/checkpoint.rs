//! `dunix checkpoint`: a running process into a file.
//!
//! Invariant: under the file's name there is what was there before, or all of the image, on the disk.

use super::{
    Failure, moving_tree,
    signals::{SIGHUP, SIGINT, SIGTERM, catch},
    table,
};
use crate::{
    admin::{
        client::{self, ClientError, Connection},
        discovery::Fabric,
    },
    cli::CheckpointArgs,
};
use dunix_admin_api::{
    CheckpointOutcome, CheckpointRequest, Checkpointed, ClientFrame, Request, ServerFrame,
};
use dunix_ids::Pid;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat};
use std::{
    cell::Cell,
    ffi::{OsStr, OsString},
    fs::File,
    io::{IsTerminal, Write},
    os::fd::{AsFd, AsRawFd},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tempfile::{Builder, NamedTempFile};

/// How often a tree is tried whose processes start others elsewhere.
const TRIES_MAX: usize = 20;
const PAUSE: Duration = Duration::from_millis(10);
/// Refusals that say so: they are there, on their way, or have just left the tree.
const APART: [&str; 5] =
    ["has-children", "starting", "already-moving", "still-arriving", "regrouping"];
/// How often progress is shown.
const SHOWN_EVERY: Duration = Duration::from_millis(200);
/// How long the node's word on a whole image is waited for after one of the next.
const LAST_WORD_WITHIN: Duration = Duration::from_secs(5);
/// Signals that give it up.
const GIVES_UP: [u8; 3] = [SIGHUP, SIGINT, SIGTERM];

/// Takes the image and says what came of it.
pub async fn run(fabric: &Fabric, args: &CheckpointArgs) -> Result<(), Failure> {
    // Whatever ends this drops the part that was written.
    let is_whole = Cell::new(false);
    let mut taking = std::pin::pin!(take(fabric, args, &is_whole));
    if is_stream(&args.file) {
        let why = "--stop needs a file: nobody knows whether what goes to standard output is kept";
        // No signal is caught: there is nothing to drop, and a write may wait for ever.
        return if args.stop { Err(Failure::failed(why)) } else { taking.await };
    }
    let mut signals = catch(&GIVES_UP)?;
    let number = tokio::select! {
        done = &mut taking => return done,
        Some(number) = signals.recv() => number,
    };
    if is_whole.get() {
        // Too late: the file has its name.
        let message = "interrupted: the image is whole".to_owned();
        let late = Failure { message, status: 128 + number };
        return tokio::time::timeout(LAST_WORD_WITHIN, taking).await.unwrap_or(Err(late));
    }
    Err(Failure { message: "interrupted: there is no image".to_owned(), status: 128 + number })
}

/// Whether this name stands for standard output, or input.
pub(super) fn is_stream(file: &Path) -> bool {
    file == Path::new("-")
}

/// Takes that of a tree again as long as some of it is elsewhere. From the first refusal on its node lets no more of it go.
async fn take(
    fabric: &Fabric,
    args: &CheckpointArgs,
    is_whole: &Cell<bool>,
) -> Result<(), Failure> {
    for _ in 1..TRIES_MAX {
        match try_take(fabric, args, is_whole).await? {
            CheckpointOutcome::Refused(refused)
                if args.with_children && APART.contains(&refused.reason.as_str()) => {}
            outcome => return tell(args, &outcome),
        }
        moving_tree::gather(fabric, args.pid).await?;
        tokio::time::sleep(PAUSE).await;
    }
    tell(args, &try_take(fabric, args, is_whole).await?)
}

async fn try_take(
    fabric: &Fabric,
    args: &CheckpointArgs,
    is_whole: &Cell<bool>,
) -> Result<CheckpointOutcome, Failure> {
    let CheckpointArgs { pid, stop, with_children, .. } = *args;
    let mut image = Image::begin(&args.file)?;
    let request = Request::Checkpoint(CheckpointRequest { pid, stop, with_children });
    let mut connection = Connection::open(fabric, request).await?;
    let mut progress = Progress::new();
    loop {
        match connection.next().await? {
            ServerFrame::Image(bytes) => {
                image.write(&bytes)?;
                progress.show(image.bytes);
            }
            ServerFrame::ImageEnd => {
                image.finish()?;
                is_whole.set(true);
                if stop {
                    let word = client::send(&mut connection.output, &ClientFrame::ImageDurable);
                    word.await.map_err(ClientError::from)?;
                }
            }
            // Another try would follow these bytes.
            ServerFrame::Checkpointed(outcome @ CheckpointOutcome::Refused(_))
                if is_stream(&args.file) && image.bytes > 0 =>
            {
                return tell(args, &outcome).map(|()| outcome);
            }
            ServerFrame::Checkpointed(outcome) => return Ok(outcome),
            _ => return Err(client::unexpected().into()),
        }
    }
}

fn tell(args: &CheckpointArgs, outcome: &CheckpointOutcome) -> Result<(), Failure> {
    let mut out: Box<dyn Write> = if is_stream(&args.file) {
        Box::new(std::io::stderr())
    } else {
        Box::new(std::io::stdout())
    };
    if args.json {
        serde_json::to_writer(&mut out, outcome).map_err(std::io::Error::from)?;
        out.write_all(b"\n")?;
    }
    match outcome {
        CheckpointOutcome::Taken(taken) if !args.json => {
            Ok(writeln!(out, "{}", in_words(args.pid, taken))?)
        }
        CheckpointOutcome::Taken(_) => Ok(()),
        CheckpointOutcome::Refused(refused) => {
            let what = if refused.gone { "is gone" } else { "goes on" };
            let why = table::printable(&refused.message);
            let message = format!("process {} {what}, there is no image: {why}", args.pid);
            Err(Failure::failed(message))
        }
    }
}

fn in_words(pid: Pid, taken: &Checkpointed) -> String {
    let companions: Vec<String> = taken.companions.iter().map(Pid::to_string).collect();
    let (with, what) = match companions.as_slice() {
        [] => (String::new(), ["it has ended", "it goes on"]),
        companions => {
            (format!(" with {}", companions.join(", ")), ["they have ended", "they go on"])
        }
    };
    format!(
        "image of process {pid}{with} on {} taken: {} of memory, frozen for {}; {}",
        taken.node,
        table::bytes(taken.memory_bytes),
        table::milliseconds(taken.frozen_us),
        if taken.stopped { what[0] } else { what[1] },
    )
}

/// The file that is being written. Dropped before [`Image::finish`], nothing is left of it.
struct Image {
    place: PathBuf,
    directory: PathBuf,
    /// How its name begins until it is in its place.
    prefix: OsString,
    part: Option<Part>,
    bytes: u64,
}

/// An image that is not whole.
enum Part {
    /// It is gone even if this process is killed (`O_TMPFILE`).
    Nameless(File),
    /// On a file system that has no such files.
    Hidden(NamedTempFile),
    /// Standard output. What has gone there is not taken back; who restores it finds that it is cut short.
    Stream(File),
}

impl Image {
    /// Makes a file beside its place that only the caller can read.
    fn begin(place: &Path) -> Result<Image, Failure> {
        let directory = match place.parent() {
            Some(directory) if !directory.as_os_str().is_empty() => directory,
            _ => Path::new("."),
        };
        let name = place.file_name().ok_or_else(|| failed(place, "not the name of a file"))?;
        // It would take the place of /dev/null, or of the link /dev/stdout, for the whole machine.
        if !is_stream(place) && place.symlink_metadata().is_ok_and(|there| !there.is_file()) {
            return Err(failed(place, "not a regular file; an image replaces no other"));
        }
        let mut prefix = OsString::from(".");
        prefix.extend([name, ".".as_ref()]);
        let part =
            if is_stream(place) { Part::stream() } else { Part::file_in(directory, &prefix) };
        let part = Some(part.map_err(|error| failed(place, &error.to_string()))?);
        Ok(Image {
            place: place.to_owned(),
            directory: directory.to_owned(),
            prefix,
            part,
            bytes: 0,
        })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let Some(part) = &self.part else { return Err(client::unexpected().into()) };
        part.file().write_all(bytes).map_err(|error| failed(&self.place, &error.to_string()))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Puts it in its place, for good.
    fn finish(&mut self) -> Result<(), Failure> {
        let Some(part) = self.part.take() else { return Err(client::unexpected().into()) };
        self.put_in_place(part).map_err(|error| failed(&self.place, &error.to_string()))
    }

    fn put_in_place(&self, part: Part) -> std::io::Result<()> {
        let hidden = match part {
            Part::Stream(_) => return Ok(()),
            Part::Hidden(file) => {
                file.as_file().sync_all()?;
                file.into_temp_path()
            }
            // link(2) replaces nothing.
            Part::Nameless(file) => {
                file.sync_all()?;
                let own = format!("/proc/self/fd/{}", file.as_raw_fd());
                let link = |to: &Path| Ok(linkat(CWD, &own, CWD, to, AtFlags::SYMLINK_FOLLOW)?);
                Builder::new().prefix(&self.prefix).make_in(&self.directory, link)?.into_temp_path()
            }
        };
        hidden.persist(&self.place)?;
        File::open(&self.directory)?.sync_all()
    }
}

impl Part {
    fn file_in(directory: &Path, prefix: &OsStr) -> std::io::Result<Part> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        match rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR) {
            Ok(file) => Ok(Part::Nameless(file.into())),
            Err(_) => Builder::new().prefix(prefix).tempfile_in(directory).map(Part::Hidden),
        }
    }

    fn stream() -> std::io::Result<Part> {
        let stdout = std::io::stdout();
        if stdout.is_terminal() {
            return Err(std::io::Error::other("an image is not written to a terminal"));
        }
        Ok(Part::Stream(stdout.as_fd().try_clone_to_owned()?.into()))
    }

    fn file(&self) -> &File {
        match self {
            Part::Nameless(file) | Part::Stream(file) => file,
            Part::Hidden(file) => file.as_file(),
        }
    }
}

fn failed(place: &Path, what: &str) -> Failure {
    Failure::failed(format!("{}: {what}", place.display()))
}

/// How much has come, at a terminal.
struct Progress {
    is_shown: bool,
    last: Instant,
}

impl Progress {
    fn new() -> Progress {
        Progress { is_shown: false, last: Instant::now() }
    }

    fn show(&mut self, bytes: u64) {
        if self.last.elapsed() < SHOWN_EVERY || !std::io::stderr().is_terminal() {
            return;
        }
        (self.is_shown, self.last) = (true, Instant::now());
        let _ = write!(std::io::stderr(), "\r{:>8}", table::bytes(bytes));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r        \r");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Else SIGKILL would leave it behind.
    #[test]
    fn an_image_has_no_name_until_it_is_whole() {
        let directory = tempfile::tempdir().unwrap();
        let place = directory.path().join("job.image");
        let count = || std::fs::read_dir(directory.path()).unwrap().count();
        std::fs::write(&place, "old").unwrap();
        let mut image = Image::begin(&place).unwrap();
        image.write(b"new").unwrap();
        assert_eq!((count(), std::fs::read(&place).unwrap()), (1, b"old".to_vec()));
        image.finish().unwrap();
        assert_eq!((count(), std::fs::read(&place).unwrap()), (1, b"new".to_vec()));
    }
}
