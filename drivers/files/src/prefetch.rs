//! The authority answers a node's [guesses](dunix_volume::guesses), as it would the questions.
//!
//! Invariant: for a guess nothing is taken from another node, and no slow store is waited for twice.

use crate::{
    Files,
    authority::{Effort, Outcome, Served},
    running::is_program,
};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{
    ACCESS_ACL, Attr, Fetched, FileAnswer, FileReply, FileRequest, Guess, HEADER_BYTES_MAX, Kind,
    Lease, Name, OpenMode, PAYLOAD_BYTES_MAX, Recall,
};
use std::time::{Duration, Instant};

/// A larger file is only opened: its reader's kernel reads ahead.
const FILE_BYTES_MAX: u32 = 128 << 10;
/// Somebody waits for the first guess: the others get about the time of a call, and that of a look at the host's caches for each.
const TIME: Duration = Duration::from_micros(500);
const TIME_EACH: Duration = Duration::from_micros(50);
/// With a header of so many bytes the longest listing still fits.
const HEADER_BYTES_ENOUGH: usize = HEADER_BYTES_MAX / 4;

/// Whether a directory may be listed for nobody: its store reads all of it, however little is asked for.
pub(crate) fn is_soon_listed(attr: &Attr) -> bool {
    attr.size <= 256 << 10
}

/// One call at work.
struct Fetch<'a> {
    files: &'a Files,
    authority: &'a Served,
    from: NodeId,
    outcome: Outcome,
    /// Of names, listings, targets and lists of access, about.
    header_bytes: usize,
}

impl Files {
    /// Answers [`FileCall::Prefetch`](dunix_wire::files::FileCall::Prefetch).
    pub(crate) fn prefetch(
        &self,
        from: NodeId,
        guesses: Vec<Guess>,
        done: impl FnOnce(FileAnswer, Vec<u8>) + Send + 'static,
    ) {
        let files = self.clone();
        let work = move |authority: &Served| {
            // It changes nothing: what it recalls only makes room.
            let outcome = Outcome { at_once: true, ..Outcome::of(FileReply::Done) };
            Fetch { files: &files, authority, from, outcome, header_bytes: 0 }.all(guesses)
        };
        self.have_done(from, work, done);
    }
}

impl Fetch<'_> {
    fn all(mut self, guesses: Vec<Guess>) -> Outcome {
        let due = guesses.iter().fold(Instant::now() + TIME, |due, _| due + TIME_EACH);
        let mut all: Vec<Fetched> = Vec::with_capacity(guesses.len());
        for guess in guesses {
            let fetched = match guess {
                Guess::Name(dir, name) => self.name(dir, name),
                Guess::NamedFile(dir, name) => self.named_file(dir, name),
                Guess::File(ino) => self.lend(ino).and_then(|attr| {
                    self.outcome.answer.after.extend(all.is_empty().then_some(attr));
                    self.file(&attr)
                }),
                Guess::Listing(dir, size) => self.listing(dir, size),
            };
            all.push(fetched.unwrap_or(Fetched::Nothing));
            let is_full = self.header_bytes > HEADER_BYTES_ENOUGH
                || self.outcome.payload.len() + FILE_BYTES_MAX as usize > PAYLOAD_BYTES_MAX;
            if is_full || Instant::now() > due {
                break;
            }
        }
        self.outcome.answer.result = Ok(FileReply::Fetched(all));
        self.outcome
    }

    fn name(&mut self, parent: Ino, name: Name) -> Option<Fetched> {
        self.header_bytes += name.0.len();
        let attr = match self.ask(&FileRequest::Lookup { parent, name })?.0 {
            FileReply::Entry(attr, Lease { attr: true, entry: true }) => attr,
            FileReply::Absent { lease: true } => return Some(Fetched::Absent),
            _ => return None,
        };
        let ino = attr.ino;
        let next = match attr.kind {
            Kind::Symlink => Some(FileRequest::Readlink { ino }),
            // A kernel asks for it before anybody but the owner may use the inode.
            _ => {
                attr.xattrs.then(|| FileRequest::Getxattr { ino, name: Name(ACCESS_ACL.to_vec()) })
            }
        };
        let bytes = next.and_then(|next| Some(self.ask(&next)?.1));
        self.header_bytes += bytes.as_ref().map_or(0, Vec::len);
        Some(Fetched::Name(attr, bytes))
    }

    fn named_file(&mut self, parent: Ino, name: Name) -> Option<Fetched> {
        let named = self.name(parent, name)?;
        let Fetched::Name(attr, _) = named else { return Some(named) };
        // Readers of a program are asked before each change whether it runs.
        let is_plain =
            attr.kind == Kind::File && attr.nlink == 1 && !attr.xattrs && !is_program(&attr);
        if is_plain
            && attr.size <= u64::from(FILE_BYTES_MAX)
            && self.files.tree().is_some_and(|tree| tree.is_worth_sending(attr.ino, self.from))
            && let Some(Fetched::File { handle, bytes }) = self.file(&attr)
        {
            return Some(Fetched::NamedFile { attr, handle, bytes });
        }
        Some(named)
    }

    /// Opens a file whose attributes are lent. Not one without a name: no recall would have its room given back.
    fn file(&mut self, attr: &Attr) -> Option<Fetched> {
        let ino = (attr.kind == Kind::File && attr.nlink > 0).then_some(attr.ino)?;
        let open = FileRequest::Open { ino, open: OpenMode::READ };
        let FileReply::Opened { handle, cached } = self.ask(&open)?.0 else { return None };
        if !cached {
            self.authority.release(self.from, handle);
            return None;
        }
        let bytes = u32::try_from(attr.size).ok().filter(|bytes| *bytes <= FILE_BYTES_MAX);
        Some(Fetched::File { handle, bytes: bytes.and_then(|bytes| self.data(ino, bytes)) })
    }

    /// Has all of a file come along, if it has this size still.
    fn data(&mut self, ino: Ino, bytes: u32) -> Option<u32> {
        let (_, data) = self.ask(&FileRequest::Read { ino, offset: 0, size: bytes + 1 })?;
        (data.len() == bytes as usize).then(|| {
            self.outcome.payload.extend_from_slice(&data);
            bytes
        })
    }

    fn listing(&mut self, ino: Ino, size: u32) -> Option<Fetched> {
        self.lend(ino).filter(is_soon_listed)?;
        let list = FileRequest::Readdir { ino, after: 0, size };
        let FileReply::Entries { entries, end, lease } = self.ask(&list)?.0 else { return None };
        self.header_bytes +=
            entries.iter().map(|entry| size_of_val(entry) + entry.name.0.len()).sum::<usize>();
        Some(Fetched::Listing(entries, end, lease))
    }

    /// Returns attributes that the next change recalls.
    fn lend(&mut self, ino: Ino) -> Option<Attr> {
        match self.ask(&FileRequest::Getattr { ino })?.0 {
            FileReply::Attr(attr, Lease { attr: true, .. }) => Some(attr),
            _ => None,
        }
    }

    fn ask(&mut self, request: &FileRequest) -> Option<(FileReply, Vec<u8>)> {
        if !self.files.is_settled(self.from, request) {
            return None;
        }
        let outcome = self.authority.answer(self.from, request, &[], Effort::Any).ok()?;
        // The file has turned out to have another size.
        let opened = request.opening().map(|opening| Recall::Attr(opening.ino));
        let is_news = |recall: Recall| matches!(recall, Recall::Pages(_)) || Some(recall) == opened;
        self.outcome.at_once &= !outcome.recalls.iter().any(|it| is_news(it.1));
        self.outcome.recalls.extend(outcome.recalls);
        Some((outcome.answer.result.ok()?, outcome.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Durability, Earlier, LowerConfig, VolumeConfig, loopback::Loopback};
    use std::{fs, path::Path};

    /// With a file `f` of the lower that was looked up. No task follows the lower: the tests never yield.
    fn with_file(body: impl FnOnce(Fetch<'_>, Ino, &Path)) {
        let places = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [lower, upper] = places.each_ref().map(|place| place.path().to_path_buf());
        let (me, path, shown) = (NodeId(1), lower.join("f"), LowerConfig::default());
        fs::write(&path, "old").unwrap();
        let volume = VolumeConfig {
            lower,
            upper,
            durability: Durability::Never,
            earlier: Earlier::Over,
            shown,
        };
        let files = Files::with_link(Loopback::default().link(me), me, me, Some(volume)).unwrap();
        let authority = files.0.authority.as_deref().unwrap();
        let outcome = Outcome { at_once: true, ..Outcome::of(FileReply::Done) };
        let mut fetch =
            Fetch { files: &files, authority, from: NodeId(2), outcome, header_bytes: 0 };
        let Some(Fetched::Name(attr, _)) = fetch.name(Ino::ROOT, Name("f".into())) else {
            panic!()
        };
        body(fetch, attr.ino, &path);
    }

    #[tokio::test]
    async fn a_size_that_an_open_finds_wrong_is_recalled_first() {
        with_file(|fetch, _, path| {
            fs::write(path, "longer").unwrap();
            assert!(!fetch.all(vec![Guess::NamedFile(Ino::ROOT, Name("f".into()))]).at_once);
        });
    }

    #[tokio::test]
    async fn a_file_without_a_name_is_not_opened() {
        with_file(|mut fetch, ino, _| {
            let unlink =
                FileRequest::Unlink { parent: Ino::ROOT, name: Name("f".into()), by: None };
            fetch.ask(&FileRequest::Open { ino, open: OpenMode::READ }).unwrap();
            fetch.ask(&unlink).unwrap();
            assert!(fetch.all(vec![Guess::File(ino)]).answer.result.unwrap().handles().is_empty());
        });
    }
}
