//! When a node is offered a directory that it has not made: as soon as asking for each change has cost it about as much as handing the directory
//! over will (the rule of ski rental: Karlin, Manasse, Rudolph, Sleator, "Competitive snoopy caching", 1988).
//!
//! ```text
//!  changes by one node, there or below:  1 2 3 4 . . . 8 . . . . . . . 16     another node asks, or a pause: from the start
//!                                              └───────┴───────────────┴─ offered, if it weighs little enough for so many
//! ```
//!
//! Invariant: a directory that had to be recalled takes twice as many the next time, so that it does not go to and fro.

use alloc::{collections::BTreeMap, vec::Vec};
use dunix_ids::{Ino, NodeId};
use dunix_wire::files::Offer;

/// The shortest streak that is worth a directory.
const CHANGES_MIN: u32 = 4;
/// In a long one: the directory may have become smaller.
const OFFERED_EVERY: u32 = 256;
/// To hand over so many entries, or take them from one other node, costs as much as one call.
const WEIGHT_EACH: usize = 32;
/// A pause that ends a streak, and how long a recall is remembered; ms.
const PAUSE_MS: u64 = 250;
const WARY_MS: u64 = 10_000;
/// Directories further up are not counted.
const DEPTH_MAX: usize = 12;
/// With more directories in either table it begins anew.
const DIRECTORIES_MAX: usize = 1 << 14;

/// Where nodes are at work alone.
#[derive(Default)]
pub struct Streaks {
    all: BTreeMap<Ino, Streak>,
    /// The last change of any.
    changed_ms: u64,
    /// How often directories were recalled, and when last.
    recalled: BTreeMap<Ino, (u32, u64)>,
}

struct Streak {
    node: NodeId,
    changes: u32,
    /// Those in the directory itself.
    own: u32,
    changed_ms: u64,
}

impl Streaks {
    /// A node has asked for a change in the first of `folders`, each of which lies in the next. Returns what it is to be offered, the best last, with
    /// the most that this may weigh.
    pub fn changed(
        &mut self,
        node: NodeId,
        folders: impl Iterator<Item = Ino>,
        now_ms: u64,
    ) -> Vec<(Offer, usize)> {
        if self.all.len() > DIRECTORIES_MAX {
            self.all.clear();
        }
        self.changed_ms = now_ms;
        let (mut offers, mut below) = (Vec::new(), 0);
        for dir in folders.take(DEPTH_MAX) {
            let goes_on =
                |streak: &&Streak| streak.node == node && now_ms < streak.changed_ms + PAUSE_MS;
            let before = self.all.get(&dir).filter(goes_on);
            let (changes, own) = before.map_or((0, 0), |streak| (streak.changes, streak.own));
            let (changes, own) =
                (changes.saturating_add(1), own.saturating_add((below == 0).into()));
            self.all.insert(dir, Streak { node, changes, own, changed_ms: now_ms });
            let count = if below == 0 { own } else { changes };
            let is_due = count.is_power_of_two() || count.is_multiple_of(OFFERED_EVERY);
            let worth = count.unbounded_shr(self.recalls(dir, now_ms));
            // Who works in one directory has no use for those above.
            if is_due && worth >= CHANGES_MIN && below <= changes / 2 {
                offers.push((Offer { dir, is_deep: below > 0 }, worth as usize * WEIGHT_EACH));
            }
            below = changes;
        }
        offers
    }

    /// Whether there are any that a question could end.
    pub fn go_on(&mut self, now_ms: u64) -> bool {
        if now_ms >= self.changed_ms + PAUSE_MS {
            self.all.clear();
        }
        !self.all.is_empty()
    }

    /// A node has asked about something in the first of `folders`.
    pub fn asked(&mut self, node: NodeId, folders: impl Iterator<Item = Ino>) {
        for dir in folders.take(DEPTH_MAX) {
            if self.all.get(&dir).is_some_and(|streak| streak.node != node) {
                self.all.remove(&dir);
            }
        }
    }

    /// A directory had to be taken back.
    pub fn recalled(&mut self, dir: Ino, now_ms: u64) {
        let recalls = self.recalls(dir, now_ms).saturating_add(1);
        if self.recalled.len() > DIRECTORIES_MAX {
            self.recalled.clear();
        }
        self.recalled.insert(dir, (recalls, now_ms));
    }

    fn recalls(&self, dir: Ino, now_ms: u64) -> u32 {
        self.recalled
            .get(&dir)
            .filter(|(_, at_ms)| now_ms < at_ms + WARY_MS)
            .map_or(0, |(count, _)| *count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(2);
    const B: NodeId = NodeId(3);
    const TOP: Ino = Ino(2);
    const DIR: Ino = Ino(3);

    /// Which of so many changes in [`DIR`] bring an offer, which is of that alone.
    fn offered(streaks: &mut Streaks, changes: u32, now_ms: u64) -> Vec<u32> {
        let brings = |_: &u32| {
            let offers = streaks.changed(A, [DIR, TOP].into_iter(), now_ms);
            assert!(offers.iter().all(|(offer, _)| *offer == Offer { dir: DIR, is_deep: false }));
            !offers.is_empty()
        };
        (1..=changes).filter(brings).collect()
    }

    #[test]
    fn another_node_or_a_pause_ends_a_streak() {
        let mut streaks = Streaks::default();
        assert_eq!(offered(&mut streaks, 20, 0), [4, 8, 16]);
        streaks.asked(B, [DIR, TOP].into_iter());
        assert_eq!(offered(&mut streaks, 7, 0), [4]);
        assert_eq!(offered(&mut streaks, 7, PAUSE_MS), [4]);
    }

    #[test]
    fn what_was_recalled_takes_longer_for_a_while() {
        let mut streaks = Streaks::default();
        streaks.recalled(DIR, 0);
        streaks.recalled(DIR, 0);
        assert_eq!(offered(&mut streaks, 20, 0), [16]);
        assert_eq!(offered(&mut streaks, 7, WARY_MS), [4]);
    }

    #[test]
    fn who_works_in_many_directories_is_offered_the_one_above() {
        let mut streaks = Streaks::default();
        let offers = (10..14).flat_map(|dir| streaks.changed(A, [Ino(dir), TOP].into_iter(), 0));
        assert!(offers.eq([(Offer { dir: TOP, is_deep: true }, 4 * WEIGHT_EACH)]));
    }
}
