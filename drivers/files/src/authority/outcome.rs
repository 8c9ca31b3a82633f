//! What comes of a request to any kind of authority: an answer with its recalls, or why there is none yet.

use dunix_ids::{Ino, NodeId};
use dunix_volume::{Changed, Grant, claims::Claim};
use dunix_wire::files::{Errno, FileAnswer, FileLease, FileReply, Opening, Recall};

/// How much time an answer may take now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effort {
    /// What memory and the host's caches have; else [`Fail::Deferred`], before anything is changed.
    Prompt,
    /// Whatever it takes.
    Any,
}

/// Why there is no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fail {
    Errno(Errno),
    /// It would take too long; to be asked again with [`Effort::Any`].
    Deferred,
    /// A node has this directory to itself.
    Delegated(Grant),
}

/// When a question is to be asked again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Again {
    /// Where it may take time, with [`Effort::Any`].
    Elsewhere,
    /// When a node has told what it did in a directory that it has to itself.
    After(Grant),
    /// When this file is everybody's again.
    Without(Claim),
    /// When other nodes have given up the leases that this breaks.
    Unleased(Opening),
    /// When other nodes have closed this file, of which the asker wants this lease.
    Closed(Ino, FileLease),
}

impl From<Errno> for Fail {
    fn from(errno: Errno) -> Fail {
        Fail::Errno(errno)
    }
}

/// An answer, and what must happen before it is given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Outcome {
    pub(crate) answer: FileAnswer,
    pub(crate) payload: Vec<u8>,
    /// To be acknowledged first, unless `at_once`.
    pub(crate) recalls: Vec<(NodeId, Recall)>,
    /// The asker's kernel holds pages locked until it has the answer: waiting for others, who may
    /// wait for those pages, could go round in a circle.
    pub(crate) at_once: bool,
}

impl Outcome {
    pub(crate) fn of(reply: FileReply) -> Outcome {
        let answer = FileAnswer::of(Ok(reply));
        Outcome { answer, payload: Vec::new(), recalls: Vec::new(), at_once: false }
    }

    pub(super) fn bytes(payload: Vec<u8>) -> Outcome {
        Outcome { payload, ..Outcome::of(FileReply::Bytes) }
    }

    pub(super) fn failed(errno: Errno) -> Outcome {
        Outcome { answer: FileAnswer::of(Err(errno)), ..Outcome::of(FileReply::Done) }
    }

    pub(super) fn recalling(
        mut self,
        recalls: impl IntoIterator<Item = (NodeId, Recall)>,
    ) -> Outcome {
        self.recalls.extend(recalls);
        self
    }

    pub(super) fn displacing(mut self, ino: Ino) -> Outcome {
        self.answer.displaced.get_or_insert_default().push(ino);
        self
    }

    pub(super) fn changing(mut self, ino: Ino, changed: Changed) -> Outcome {
        self.recalls.extend(changed.recalls);
        self.answer.drop_pages = changed.drop_own.then_some(ino);
        self
    }
}

/// A verb's result.
pub(super) type Verdict = Result<Outcome, Fail>;
