//! Which programs fork workers, which fork only to execute, and which are over before they could be sent anywhere; and where each was sent, and each input.
//!
//! A shell's child executes or ends within a millisecond or two: to move it first would cost more
//! than it ever does. A server's or a pool's child works for long, and is best moved before it has
//! written to any page. What the last children of a program did tells one from the other.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use core::time::Duration;
use dunix_ids::{Ino, NodeId};

/// Most programs that are remembered; one more starts all of them anew.
const PROGRAMS_MAX: usize = 1024;
/// The same of inputs.
const INPUTS_MAX: usize = 4096;
/// A worker weighs as much as so many children that were none.
const WORKER: i8 = 2;
/// From here on a program's children start away.
const STARTS_AWAY: i8 = 4;
const LEAST: i8 = -8;
const MOST: i8 = 8;
/// One in so many children starts here all the same: what becomes of those that are away is not
/// seen, and a habit may change.
const LOOKED_AT: u8 = 8;
/// After a refusal so many children are not tried, at most; one after the first, then twice as many.
const SKIPPED_MAX: u8 = 64;
/// So many nodes are remembered that a program was sent to.
const SENT_TO_MAX: usize = 8;
/// A run with less CPU time is brief: a start at another node costs both nodes about as much.
const BRIEF: Duration = Duration::from_millis(10);

/// What a child made by fork(2) came to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChildDid {
    /// It executed another program.
    Executed,
    /// It ended before it had worked much.
    Ended,
    /// It works by itself.
    Worked,
    /// It could not be moved when it had been made, for a reason that its siblings will have too. It may be rid of that as soon as it runs.
    StaysAtFirst,
    /// The same of one that works.
    Stays,
}

/// The habits of the programs of a node, by path.
#[derive(Debug, Default)]
pub struct Habits {
    programs: BTreeMap<Box<[u8]>, Habit>,
    /// Where the last process went that had a file open.
    inputs: BTreeMap<Ino, NodeId>,
}

#[derive(Debug, Default)]
struct Habit {
    score: i8,
    away: u8,
    /// Of those that are just made.
    at_first: Refusals,
    /// Of those that work.
    at_work: Refusals,
    /// Its last run here was brief.
    was_brief: bool,
    /// So was the one before, and none has taken the last one's place.
    is_vacant: bool,
    /// The latest first.
    sent_to: Vec<NodeId>,
}

#[derive(Debug, Default)]
struct Refusals {
    /// How many children are not tried for the next refusal, and still not for the last one.
    penalty: u8,
    skip: u8,
}

impl Refusals {
    fn note(&mut self) {
        self.penalty = SKIPPED_MAX.min((self.penalty * 2).max(1));
        self.skip = self.penalty;
    }

    /// Whether the next child may be tried.
    fn pass(&mut self) -> bool {
        let may = self.skip == 0;
        self.skip = self.skip.saturating_sub(1);
        may
    }
}

impl Habits {
    /// Notes what a child of a program came to.
    pub fn note(&mut self, program: &[u8], what: ChildDid) {
        let habit = self.of(program);
        match what {
            ChildDid::Executed | ChildDid::Ended => habit.score = LEAST.max(habit.score - 1),
            ChildDid::Worked => habit.score = MOST.min(habit.score + WORKER),
            ChildDid::StaysAtFirst => habit.at_first.note(),
            ChildDid::Stays => habit.at_work.note(),
        }
    }

    /// Whether children that are just made may be sent away at once, now and then at least.
    #[must_use]
    pub fn starts_away(&self, program: &[u8]) -> bool {
        self.programs.get(program).is_some_and(|habit| habit.score >= STARTS_AWAY)
    }

    /// Whether a child that is just made may be sent away at once.
    pub fn may_start_away(&mut self, program: &[u8]) -> bool {
        let habit = self.of(program);
        if habit.score < STARTS_AWAY || !habit.at_first.pass() {
            return false;
        }
        habit.away = (habit.away + 1) % LOOKED_AT;
        habit.away != 0
    }

    /// Whether a child that works may be sent away.
    pub fn may_move(&mut self, program: &[u8]) -> bool {
        self.of(program).at_work.pass()
    }

    /// Notes that a program has ended here after so much CPU time, its children's included. Says whether that was brief.
    pub fn note_run(&mut self, program: &[u8], used: Duration) -> bool {
        let (habit, is_brief) = (self.of(program), used < BRIEF);
        (habit.is_vacant, habit.was_brief) = (habit.was_brief && is_brief, is_brief);
        is_brief
    }

    /// Whether a program that starts takes the place of a brief run of its own, so that no load need be measured.
    /// Only one does: of many that start together, and may be long, the others are placed as usual.
    pub fn succeeds(&mut self, program: &[u8]) -> bool {
        self.programs.get_mut(program).is_some_and(|habit| core::mem::take(&mut habit.is_vacant))
    }

    /// Notes that a program, or a child of it, goes to another node.
    pub fn note_sent(&mut self, program: &[u8], to: NodeId) {
        let nodes = &mut self.of(program).sent_to;
        nodes.retain(|node| *node != to);
        nodes.truncate(SENT_TO_MAX - 1);
        nodes.insert(0, to);
    }

    /// The last nodes that it went to, the latest first. They have read its files.
    #[must_use]
    pub fn sent_to(&self, program: &[u8]) -> &[NodeId] {
        self.programs.get(program).map_or(&[], |habit| &habit.sent_to)
    }

    /// Notes that a process goes to another node with this file open.
    pub fn note_input(&mut self, file: Ino, to: NodeId) {
        if self.inputs.len() >= INPUTS_MAX {
            self.inputs.clear();
        }
        self.inputs.insert(file, to);
    }

    /// The node that is likely to have read it last.
    #[must_use]
    pub fn reader_of(&self, file: Ino) -> Option<NodeId> {
        self.inputs.get(&file).copied()
    }

    fn of(&mut self, program: &[u8]) -> &mut Habit {
        if !self.programs.contains_key(program) && self.programs.len() >= PROGRAMS_MAX {
            self.programs.clear();
        }
        self.programs.entry(program.into()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHELL: &[u8] = b"/bin/sh";
    const POOL: &[u8] = b"/usr/bin/pool";

    #[test]
    fn the_last_nodes_of_each_program_are_known() {
        let mut habits = Habits::default();
        (1..=20).chain([15]).for_each(|node| habits.note_sent(POOL, NodeId(node)));
        assert_eq!(habits.sent_to(POOL), [15, 20, 19, 18, 17, 16, 14, 13].map(NodeId));
        assert_eq!(habits.sent_to(SHELL), []);
    }

    #[test]
    fn workers_start_away_after_two_and_children_of_a_shell_never() {
        let mut habits = Habits::default();
        for _ in 0..2 {
            assert!(!habits.may_start_away(POOL));
            habits.note(POOL, ChildDid::Worked);
            habits.note(SHELL, ChildDid::Executed);
        }
        assert!(habits.may_start_away(POOL));
        assert!(!habits.may_start_away(SHELL));
    }

    #[test]
    fn one_start_succeeds_brief_runs() {
        let mut habits = Habits::default();
        let mut successors = |used| {
            habits.note_run(SHELL, used);
            [POOL, SHELL, SHELL].into_iter().filter(|program| habits.succeeds(program)).count()
        };
        let runs = [BRIEF / 2, BRIEF / 2, BRIEF / 2, BRIEF, BRIEF / 2];
        assert_eq!(runs.map(&mut successors), [0, 1, 1, 0, 0]);
    }

    #[test]
    fn one_child_in_eight_is_looked_at_so_that_a_habit_can_end() {
        let mut habits = Habits::default();
        (0..4).for_each(|_| habits.note(POOL, ChildDid::Worked));
        let stay = (0..80).filter(|_| !habits.may_start_away(POOL)).count();
        assert_eq!(stay, 10);
        (0..5).for_each(|_| habits.note(POOL, ChildDid::Ended));
        assert!((0..8).all(|_| !habits.may_start_away(POOL)));
    }

    #[test]
    fn a_refusal_skips_ever_more_children() {
        let mut habits = Habits::default();
        (0..4).for_each(|_| habits.note(POOL, ChildDid::Worked));
        let mut tried = 0;
        for _ in 0..200 {
            if habits.may_move(POOL) {
                tried += 1;
                habits.note(POOL, ChildDid::Stays);
            }
        }
        assert_eq!(tried, 9, "after 1, 2, 4 ... 64 skipped");
        (0..4).for_each(|_| habits.note(POOL, ChildDid::Worked));
        assert!(habits.may_start_away(POOL));
        habits.note(POOL, ChildDid::StaysAtFirst);
        assert!(!habits.may_start_away(POOL) && habits.may_start_away(POOL));
    }

    #[test]
    fn the_table_is_bounded() {
        let mut habits = Habits::default();
        for number in 0..=PROGRAMS_MAX as u64 {
            habits.note(&number.to_ne_bytes(), ChildDid::Worked);
        }
        assert!(habits.programs.len() <= PROGRAMS_MAX);
        (0..=INPUTS_MAX as u64).for_each(|file| habits.note_input(Ino(file), NodeId(2)));
        assert!(habits.inputs.len() <= INPUTS_MAX);
    }
}
