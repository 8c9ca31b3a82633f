//! Directories whose files are read when they have been looked up, as headers and modules are; make(1) and ls(1) only look.
//! A directory that is new is taken to be as those before it were.
//!
//! Invariant: a directory is no longer one when [`SCORE_MAX`] files in a row were found there and not read.

use alloc::collections::VecDeque;
use dunix_ids::Ino;
use dunix_wire::files::{FileReply, Kind};

/// Of files, and of directories; the one that was used longest ago is forgotten.
const REMEMBERED_MAX: usize = 32;
/// A file that is found counts one against its directory, and two for it if it is then read.
const SCORE_ENOUGH: u8 = 3;
const SCORE_MAX: u8 = 8;

/// Those of one mount's programs.
#[derive(Default)]
pub(crate) struct Habits {
    /// Files that are not read yet, with their directories; the latest first.
    found: VecDeque<(Ino, Ino)>,
    /// By directory; the latest first.
    scores: VecDeque<(Ino, u8)>,
    /// Of all directories together.
    score: u8,
}

impl Habits {
    /// A look-up is answered. What is not lent, or has several names, is not kept as a guess: it would be asked for twice.
    pub(crate) fn note_answer(&mut self, dir: Ino, reply: &FileReply) {
        match reply {
            FileReply::Entry(attr, lease) if lease.attr && lease.entry => match attr.kind {
                Kind::File if attr.nlink == 1 => self.note_found(dir, attr.ino),
                Kind::File => self.count_against(dir),
                _ => {}
            },
            FileReply::Absent { lease: true } => {}
            _ => self.count_against(dir),
        }
    }

    fn note_found(&mut self, dir: Ino, file: Ino) {
        put(&mut self.found, file, dir);
        self.count_against(dir);
    }

    fn count_against(&mut self, dir: Ino) {
        self.count(dir, |score| score.saturating_sub(1));
    }

    fn count(&mut self, dir: Ino, change: fn(u8) -> u8) {
        let score = take(&mut self.scores, dir).unwrap_or(self.score);
        put(&mut self.scores, dir, change(score));
        self.score = change(self.score);
    }

    /// A file is opened for reading.
    pub(crate) fn note_read(&mut self, file: Ino) {
        if let Some(dir) = take(&mut self.found, file) {
            self.count(dir, |score| SCORE_MAX.min(score + 2));
        }
    }

    /// Whether the next file that is found in a directory is likely to be read.
    pub(crate) fn is_read(&self, dir: Ino) -> bool {
        let own = self.scores.iter().find(|(of, _)| *of == dir);
        own.map_or(self.score, |(_, score)| *score) >= SCORE_ENOUGH
    }
}

fn take<T>(list: &mut VecDeque<(Ino, T)>, ino: Ino) -> Option<T> {
    let index = list.iter().position(|(of, _)| *of == ino)?;
    list.remove(index).map(|(_, value)| value)
}

fn put<T>(list: &mut VecDeque<(Ino, T)>, ino: Ino, value: T) {
    list.truncate(REMEMBERED_MAX - 1);
    list.push_front((ino, value));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_habit_begins_with_two_reads_and_ends_with_looks() {
        let (mut habits, dir) = (Habits::default(), Ino(1));
        for number in 10..100 {
            assert_eq!(habits.is_read(dir), (12..56).contains(&number), "{number}");
            habits.note_found(dir, Ino(number));
            if number < 50 {
                habits.note_read(Ino(number));
            }
        }
    }

    #[test]
    fn a_new_directory_is_as_the_last_ones_and_a_known_one_as_it_was() {
        let (mut habits, looked_at) = (Habits::default(), Ino(1));
        habits.note_found(looked_at, Ino(100));
        for number in 2..20 {
            assert_eq!(habits.is_read(Ino(number)), (4..16).contains(&number), "{number}");
            habits.note_found(Ino(number), Ino(100 + number));
            if number < 10 {
                habits.note_read(Ino(100 + number));
            }
            assert!(!habits.is_read(looked_at));
        }
    }
}
