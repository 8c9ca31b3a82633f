//! How long the kernel may take each file to be.
//!
//! It ignores attributes if a recall, a write or another answer has come since it asked, and the read or seek goes on with the size that it had.
//! Nobody learns of that. So before such an answer about a *disputed* file, one that was recalled lately, a [doubt](Doubt) is seen to.
//!
//! An open with `O_TRUNC` empties a file twice: with the answer, and when it has got the inode's lock, without a word and without doubting the attributes
//! that have come in between (`fuse_do_setattr`). The [reporter](crate::reporter) may have that lock for long: so those of its files are not to be kept.
//!
//! Invariant: the kernel's size is within `bytes_min..=bytes_max`, unless it takes in two things at once. What it may ignore only widens them.
//! Bounds: one entry for each inode that the kernel has.

use dunix_ids::Ino;
use dunix_wire::files::{FileRequest, OpenMode};
use rustix::fs::FallocateFlags;
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// An answer so long after the last recall ends a dispute.
const QUIET_AFTER: Duration = Duration::from_secs(1);
/// An open that was answered so long ago is taken to have returned.
const OPENED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Sizes(HashMap<Ino, Size>);

#[derive(Default)]
struct Size {
    bytes_min: u64,
    bytes_max: u64,
    /// The last time, during a dispute.
    recalled: Option<Instant>,
    /// What the last binding answer has imposed, or what was told for a fill since.
    bytes_imposed: Option<u64>,
    /// The furthest end told for a mapping that such an answer may have undone.
    bytes_told: u64,
    /// How many threads teach the kernel a cut.
    lessons: u32,
    /// The most that it has heard of since it last asked for a binding answer, which it does for one at a time.
    bytes_since: u64,
    /// When an open with `O_TRUNC` was last answered.
    emptied: Option<Instant>,
    /// The reporter has asked about it.
    is_reported: bool,
}

impl Size {
    fn reach(&mut self, bytes: u64) {
        self.bytes_max = self.bytes_max.max(bytes);
        self.bytes_since = self.bytes_since.max(bytes);
    }
}

/// What a file may be to a kernel that ignores an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Doubt {
    /// It can be [told](dunix_fuse::Caches::lengthen), which has it ignore the answer for sure.
    TooShort,
    /// Only an answer that is taken makes one shorter.
    TooLong,
}

/// What the kernel does to a size by itself if a request succeeds.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    /// To so many bytes at most.
    Lengthens(u64),
    /// If fewer bytes come, the file ends there (`fuse_short_read`).
    Reads {
        offset: u64,
        bytes: u64,
    },
    Empties,
}

impl Sizes {
    /// Of an answer with so many `bytes`. `before`: [`Sizes::bytes_max`] when it was asked for; what has come since may be newer.
    pub(crate) fn doubt(&self, ino: Ino, bytes: u64, before: u64) -> Option<Doubt> {
        let size = self.0.get(&ino).filter(|size| size.recalled.is_some())?;
        if bytes < size.bytes_max.min(before) {
            return Some(Doubt::TooLong);
        }
        (bytes > size.bytes_min).then_some(Doubt::TooShort)
    }

    /// The size for an overtaken answer that is [binding](dunix_fuse::Reply::is_binding): its own would drop what was stored behind that.
    pub(crate) fn with_growth(&self, ino: Ino, bytes: u64) -> u64 {
        self.0.get(&ino).map_or(bytes, |size| bytes.max(size.bytes_since))
    }

    /// Whether an open that waits for the reporter may yet empty a file after the kernel has taken this size.
    pub(crate) fn may_be_undone(&self, ino: Ino, bytes: u64, now: Instant) -> bool {
        let size = self.0.get(&ino).filter(|size| size.is_reported && bytes > 0);
        size.and_then(|size| size.emptied).is_some_and(|at| now < at + OPENED_WITHIN)
    }

    pub(crate) fn note_reported(&mut self, ino: Ino) {
        self.0.entry(ino).and_modify(|size| size.is_reported = true);
    }

    /// The kernel asks for attributes. Returns [`Sizes::bytes_max`].
    pub(crate) fn note_question(&mut self, ino: Ino, is_binding: bool) -> u64 {
        if is_binding {
            self.0.entry(ino).and_modify(|size| size.bytes_since = 0);
        }
        self.bytes_max(ino)
    }

    pub(crate) fn bytes_max(&self, ino: Ino) -> u64 {
        self.0.get(&ino).map_or(0, |size| size.bytes_max)
    }

    /// When a file was last recalled; `None` ends its dispute.
    pub(crate) fn set_recalled(&mut self, ino: Ino, recalled: Option<Instant>) {
        self.0.entry(ino).and_modify(|size| size.recalled = recalled);
    }

    /// The kernel gets a size that it may take or not; the first one makes its inode.
    pub(crate) fn note_answer(&mut self, ino: Ino, bytes: u64, now: Instant) {
        let size = self.0.entry(ino).or_insert(Size { bytes_min: bytes, ..Size::default() });
        size.bytes_min = size.bytes_min.min(bytes);
        size.reach(bytes);
        size.recalled = size.recalled.filter(|at| now < *at + QUIET_AFTER);
    }

    pub(crate) fn note_at_least(&mut self, ino: Ino, bytes: u64) {
        let Some(size) = self.0.get_mut(&ino) else { return };
        size.bytes_min = bytes;
        size.reach(bytes);
    }

    pub(crate) fn note_at_most(&mut self, ino: Ino, bytes: u64) {
        let Some(size) = self.0.get_mut(&ino) else { return };
        (size.bytes_min, size.bytes_max) = (size.bytes_min.min(bytes), bytes);
    }

    /// The kernel is about to hear how long a mapped file is at least.
    pub(crate) fn note_end(&mut self, ino: Ino, bytes: u64) {
        let Some(size) = self.0.get_mut(&ino) else { return };
        size.bytes_told = size.bytes_told.max(bytes);
        size.reach(bytes);
    }

    /// `recalled`: an end that was told may be newer than the answer.
    pub(crate) fn note_binding(&mut self, ino: Ino, bytes: u64, recalled: bool) {
        self.note_at_most(ino, bytes);
        let Some(size) = self.0.get_mut(&ino) else { return };
        size.bytes_imposed = Some(bytes);
        if !recalled {
            size.bytes_told = 0;
        }
    }

    /// Pages are about to get the bytes from `offset` to `end`. Returns whether the kernel is to be told of that first.
    ///
    /// That is slow, and only its last page is written back in part: so not for those between the imposed end and the told one.
    pub(crate) fn note_fill(&mut self, ino: Ino, offset: u64, end: u64) -> bool {
        let Some(size) = self.0.get_mut(&ino) else { return false };
        let (Some(imposed), told) = (size.bytes_imposed, size.bytes_told) else { return false };
        let is_due = imposed < end.min(told) && (offset < imposed || told <= end);
        if is_due {
            size.bytes_imposed = Some(end);
        }
        is_due
    }

    pub(crate) fn note_effect(
        &mut self,
        ino: Ino,
        effect: Effect,
        bytes_read: u64,
        recalled: bool,
    ) {
        let Some(size) = self.0.get_mut(&ino) else { return };
        match effect {
            Effect::Lengthens(bytes) => size.reach(bytes),
            Effect::Reads { offset, bytes } if bytes_read < bytes => {
                size.bytes_min = size.bytes_min.min(offset.saturating_add(bytes_read));
            }
            Effect::Reads { .. } => {}
            Effect::Empties => {
                size.emptied = Some(Instant::now());
                self.note_binding(ino, 0, recalled);
            }
        }
    }

    pub(crate) fn add_lessons(&mut self, ino: Ino, count: i32) {
        self.0
            .entry(ino)
            .and_modify(|size| size.lessons = size.lessons.saturating_add_signed(count));
    }

    pub(crate) fn is_being_taught(&self, ino: Ino) -> bool {
        self.0.get(&ino).is_some_and(|size| size.lessons > 0)
    }

    pub(crate) fn forget(&mut self, ino: Ino) {
        self.0.remove(&ino);
    }
}

impl Effect {
    pub(crate) fn of(request: &FileRequest, payload: &[u8]) -> Option<(Ino, Effect)> {
        Some(match *request {
            FileRequest::Write { ino, offset, from_cache: false, .. } => {
                (ino, Effect::Lengthens(offset.saturating_add(payload.len() as u64)))
            }
            FileRequest::Fallocate { ino, offset, length, mode }
                if mode.cast_unsigned() & FallocateFlags::KEEP_SIZE.bits() == 0 =>
            {
                (ino, Effect::Lengthens(offset.saturating_add(length)))
            }
            FileRequest::CopyRange { to, to_offset, length, .. } => {
                (to, Effect::Lengthens(to_offset.saturating_add(length)))
            }
            FileRequest::Read { ino, offset, size } => {
                (ino, Effect::Reads { offset, bytes: size.into() })
            }
            FileRequest::Open { ino, open: OpenMode { truncate: true, .. } } => {
                (ino, Effect::Empties)
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(9);
    const SHORT: Option<Doubt> = Some(Doubt::TooShort);
    const LONG: Option<Doubt> = Some(Doubt::TooLong);

    /// A file that is recalled after these answers.
    fn disputed(answers: &[u64]) -> Sizes {
        let (mut sizes, now) = (Sizes::default(), Instant::now());
        answers.iter().for_each(|bytes| sizes.note_answer(FILE, *bytes, now));
        sizes.set_recalled(FILE, Some(now));
        sizes
    }

    fn doubts<const N: usize>(sizes: &Sizes, answers: [u64; N]) -> [Option<Doubt>; N] {
        answers.map(|bytes| sizes.doubt(FILE, bytes, sizes.bytes_max(FILE)))
    }

    #[test]
    fn growth_is_told_once_and_only_during_a_dispute() {
        let mut sizes = disputed(&[5, 6]);
        assert_eq!(doubts(&sizes, [6]), [SHORT]);
        sizes.note_at_least(FILE, 6);
        assert_eq!(doubts(&sizes, [5, 6, 7]), [LONG, None, SHORT]);
        sizes.note_answer(FILE, 6, Instant::now() + QUIET_AFTER);
        assert_eq!(doubts(&sizes, [5, 7]), [None; 2]);
    }

    #[test]
    fn a_cut_stays_in_doubt_in_any_order_of_answers() {
        for answers in [[9, 1, 2], [1, 9, 2], [1, 2, 9]] {
            let mut sizes = disputed(&answers);
            assert_eq!(doubts(&sizes, [3, 9]), [LONG, SHORT]);
            sizes.note_at_most(FILE, 3);
            assert_eq!(sizes.doubt(FILE, 3, 9), SHORT);
        }
    }

    #[test]
    fn an_answer_that_a_newer_one_has_passed_is_no_cut() {
        assert_eq!(disputed(&[5, 7]).doubt(FILE, 6, 5), SHORT);
    }

    #[test]
    fn what_the_kernel_does_by_itself_counts() {
        let allocate = |mode| FileRequest::Fallocate { ino: FILE, offset: 4, length: 4, mode };
        let read = |size| FileRequest::Read { ino: FILE, offset: 1, size };
        let open = OpenMode { truncate: true, ..OpenMode::default() };
        for (request, wanted) in [
            (allocate(0), [LONG, LONG, LONG]),
            (allocate(1), [LONG, None, SHORT]),
            (read(2), [LONG, None, SHORT]),
            (read(3), [LONG, SHORT, SHORT]),
            (FileRequest::Open { ino: FILE, open }, [SHORT; 3]),
        ] {
            let mut sizes = disputed(&[5]);
            if let Some((ino, effect)) = Effect::of(&request, &[]) {
                sizes.note_effect(ino, effect, 2, false);
            }
            assert_eq!(doubts(&sizes, [4, 5, 6]), wanted, "{request:?}");
        }
    }

    #[test]
    fn a_binding_answer_undoes_no_growth_since_its_question() {
        let mut sizes = disputed(&[5]);
        sizes.note_question(FILE, true);
        assert_eq!(sizes.with_growth(FILE, 2), 2, "it was cut");
        sizes.note_end(FILE, 4);
        assert_eq!(sizes.with_growth(FILE, 2), 4, "and has grown to less than it had");
        sizes.note_effect(FILE, Effect::Lengthens(7), 0, false);
        assert_eq!([5, 8].map(|bytes| sizes.with_growth(FILE, bytes)), [7, 8]);
    }

    #[test]
    fn an_emptied_file_keeps_its_size_unless_it_is_reported() {
        let (mut sizes, now) = (disputed(&[5]), Instant::now());
        sizes.note_effect(FILE, Effect::Empties, 0, false);
        assert!(!sizes.may_be_undone(FILE, 3, now), "nobody watches");
        sizes.note_reported(FILE);
        assert_eq!([0, 3].map(|bytes| sizes.may_be_undone(FILE, bytes, now)), [false, true]);
        assert!(!sizes.may_be_undone(FILE, 3, Instant::now() + OPENED_WITHIN));
    }

    #[test]
    fn pages_beyond_an_imposed_size_are_told_once() {
        let fills = |sizes: &mut Sizes| [5, 7, 6, 7].map(|end| sizes.note_fill(FILE, 0, end));
        let mut sizes = disputed(&[9]);
        sizes.note_binding(FILE, 5, false);
        assert_eq!(fills(&mut sizes), [false; 4]);
        sizes.note_end(FILE, 7);
        assert_eq!(fills(&mut sizes), [false, true, false, false], "it may take the answer last");
        sizes.note_binding(FILE, 5, true);
        assert_eq!(fills(&mut sizes), [false, true, false, false]);
        sizes.note_effect(FILE, Effect::Empties, 0, true);
        assert_eq!(fills(&mut sizes), [false, true, false, false], "it has no last page");
        sizes.note_effect(FILE, Effect::Empties, 0, false);
        assert_eq!(fills(&mut sizes), [false; 4], "it is written anew in peace");
    }

    #[test]
    fn a_long_read_is_held_up_at_two_ends_only() {
        let mut sizes = disputed(&[0]);
        sizes.note_binding(FILE, 15, false);
        sizes.note_end(FILE, 55);
        let told = (0..100).step_by(10).filter(|&at| sizes.note_fill(FILE, at, at + 10));
        assert_eq!(told.collect::<Vec<u64>>(), [10, 50]);
    }
}
