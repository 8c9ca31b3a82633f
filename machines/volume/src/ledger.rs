//! Quotas: who has how much of a volume, and may have (hard limits, as in quotactl(2)).
//!
//! Owns: the limits, what each file was last seen to take, the sums. Refuses: looking at files. Invariant: the sums are those of
//! the files.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use dunix_ids::Ino;
use dunix_wire::{
    files::{Attr, Statfs},
    quotas::{Amount, Quota, QuotaChange, UNLIMITED},
};

/// What a store is taken to allocate at a time.
const BLOCK_BYTES: u64 = 4096;
const SECTOR_BYTES: u64 = 512;
/// So far directories, attributes and wrong guesses may lead beyond a limit before it [is exceeded](Ledger::is_exceeded).
const SLACK_BYTES: u64 = 1 << 20;
const NO_LIMIT: Amount = Amount { bytes: UNLIMITED, files: UNLIMITED };

/// By user; `None` stands for all together.
pub type Amounts = BTreeMap<Option<u32>, Amount>;

/// The quotas of one volume.
#[derive(Default)]
pub struct Ledger {
    limits: Amounts,
    used: Amounts,
    files: BTreeMap<Entry, (u32, Amount)>,
    /// Named files that were not seen since a count began.
    unseen: BTreeSet<Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    /// By its store's number, which the next file may get.
    Named(u64),
    /// It lives while it is open, and nobody says when that ends.
    Nameless(Ino),
}

/// What a file takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Weight {
    /// What its store knows it by.
    pub key: u64,
    /// Its user.
    pub owner: u32,
    /// What counts.
    pub amount: Amount,
    /// The length of its data, holes included.
    pub size: u64,
    /// Whether it has a name.
    pub is_named: bool,
}

impl Weight {
    /// That of a file with these attributes.
    #[must_use]
    pub fn of(key: u64, attr: &Attr) -> Weight {
        let amount = Amount { bytes: attr.blocks.saturating_mul(SECTOR_BYTES), files: 1 };
        Weight { key, owner: attr.uid, amount, size: attr.size, is_named: attr.nlink > 0 }
    }

    /// How much more it takes with so many bytes at an offset, or at its end. A guess: if it takes no less than its size, then in one piece from its
    /// beginning. It may as well have holes, and room beyond its end (`FALLOC_FL_KEEP_SIZE`).
    #[must_use]
    pub fn growth(&self, offset: Option<u64>, bytes: u64) -> Amount {
        let offset = offset.unwrap_or(self.size);
        let has_holes = self.amount.bytes < self.size;
        let allocated = if has_holes { 0 } else { self.amount.bytes.div_ceil(BLOCK_BYTES) };
        let end = offset.saturating_add(bytes).div_ceil(BLOCK_BYTES);
        let blocks = end.saturating_sub(allocated.max(offset / BLOCK_BYTES));
        Amount { bytes: blocks.saturating_mul(BLOCK_BYTES), files: 0 }
    }
}

impl Ledger {
    /// Returns the limits as they would be after a change.
    #[must_use]
    pub fn limits_after(&self, QuotaChange { user, bytes, files }: QuotaChange) -> Amounts {
        let mut limits = self.limits.clone();
        let limit = limits.entry(user).or_insert(NO_LIMIT);
        *limit =
            Amount { bytes: bytes.unwrap_or(limit.bytes), files: files.unwrap_or(limit.files) };
        limits.retain(|_, limit| *limit != NO_LIMIT);
        limits
    }

    /// Takes new limits. Without any, nothing is counted.
    pub fn set_limits(&mut self, limits: Amounts) {
        if limits.is_empty() {
            *self = Ledger::default();
        }
        self.limits = limits;
    }

    /// Whether there is any quota.
    #[must_use]
    pub fn has_limits(&self) -> bool {
        !self.limits.is_empty()
    }

    /// All files are about to be counted. Meanwhile they count as before.
    pub fn begin_count(&mut self) {
        self.unseen =
            self.files.range(..Entry::Nameless(Ino(0))).map(|(entry, _)| *entry).collect();
    }

    /// If the count has missed none, those that it has not found are no more.
    pub fn end_count(&mut self, is_whole: bool) {
        let unseen = core::mem::take(&mut self.unseen);
        if is_whole {
            unseen.into_iter().for_each(|entry| self.put(entry, None));
        }
    }

    /// A file was found when all were counted.
    pub fn count(&mut self, weight: Weight) {
        if weight.is_named {
            self.put(Entry::Named(weight.key), Some(weight));
        }
    }

    /// A file may have changed, from what it was `before` to what it is `now`; `None`: there was none, or is.
    pub fn changed(&mut self, ino: Ino, before: Option<Weight>, now: Option<Weight>) {
        self.put(Entry::Nameless(ino), now.filter(|now| !now.is_named));
        if let Some(Weight { key, .. }) = now.or(before.filter(|before| before.is_named)) {
            self.put(Entry::Named(key), now.filter(|now| now.is_named));
        }
    }

    /// The files that may have gone without a word.
    #[must_use]
    pub fn nameless(&self) -> Vec<Ino> {
        let entries = self.files.range(Entry::Nameless(Ino(0))..);
        entries
            .filter_map(
                |(entry, _)| if let Entry::Nameless(ino) = entry { Some(*ino) } else { None },
            )
            .collect()
    }

    fn put(&mut self, entry: Entry, weight: Option<Weight>) {
        self.unseen.remove(&entry);
        if let Some(former) = self.files.remove(&entry) {
            self.book(former, u64::saturating_sub);
        }
        if let Some(Weight { owner, amount, .. }) = weight.filter(|_| self.has_limits()) {
            self.files.insert(entry, (owner, amount));
            self.book((owner, amount), u64::saturating_add);
        }
    }

    fn book(&mut self, (owner, amount): (u32, Amount), sum: fn(u64, u64) -> u64) {
        for account in [None, Some(owner)] {
            let used = self.used.entry(account).or_default();
            *used = Amount {
                bytes: sum(used.bytes, amount.bytes),
                files: sum(used.files, amount.files),
            };
        }
    }

    /// Whether a user's files may take so much more.
    #[must_use]
    pub fn admits(&self, user: u32, more: Amount) -> bool {
        self.has_left(None, more) && self.has_left(Some(user), more)
    }

    /// Whether a user's files, or all, take clearly more bytes than they may.
    #[must_use]
    pub fn is_exceeded(&self, user: u32) -> bool {
        [None, Some(user)].into_iter().any(|account| {
            let limit = self.limits.get(&account).unwrap_or(&NO_LIMIT);
            self.used(account).bytes.saturating_sub(SLACK_BYTES) > limit.bytes
        })
    }

    /// The users who have less than so much left.
    pub fn near_limit(&self, margin: Amount) -> impl Iterator<Item = u32> {
        self.limits
            .keys()
            .flatten()
            .copied()
            .filter(move |user| !self.has_left(Some(*user), margin))
    }

    fn has_left(&self, account: Option<u32>, more: Amount) -> bool {
        let left = self.left(account);
        more.bytes <= left.bytes && more.files <= left.files
    }

    fn left(&self, account: Option<u32>) -> Amount {
        let (limit, used) = (self.limits.get(&account).unwrap_or(&NO_LIMIT), self.used(account));
        Amount {
            bytes: limit.bytes.saturating_sub(used.bytes),
            files: limit.files.saturating_sub(used.files),
        }
    }

    fn used(&self, account: Option<u32>) -> Amount {
        self.used.get(&account).copied().unwrap_or_default()
    }

    /// The sizes of a store as the volume's: no more than all may have together.
    #[must_use]
    pub fn shown(&self, mut sizes: Statfs) -> Statfs {
        let (Some(limit), left) = (self.limits.get(&None), self.left(None)) else { return sizes };
        let block = u64::from(sizes.block_bytes.max(1));
        sizes.blocks = sizes.blocks.min(limit.bytes / block);
        sizes.blocks_free = sizes.blocks_free.min(left.bytes / block);
        sizes.blocks_available = sizes.blocks_available.min(left.bytes / block);
        if limit.files != UNLIMITED {
            // Some stores do not count files.
            let free = if sizes.files == 0 { UNLIMITED } else { sizes.files_free };
            (sizes.files, sizes.files_free) = (limit.files, free.min(left.files));
        }
        sizes
    }

    /// Lists the quotas.
    pub fn quotas(&self) -> impl Iterator<Item = Quota> {
        self.limits.iter().map(|(&user, &limit)| Quota { user, limit, used: Some(self.used(user)) })
    }

    /// Panics if the ledger contradicts itself.
    pub fn check_invariants(&self) {
        for (account, used) in &self.used {
            let own =
                self.files.values().filter(|(owner, _)| account.is_none_or(|user| user == *owner));
            let sums = own.fold((0, 0), |sums, (_, one)| (sums.0 + one.bytes, sums.1 + one.files));
            assert_eq!(sums, (used.bytes, used.files), "not the sum of its files");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ALICE: u32 = 1000;

    fn bytes(bytes: u64) -> Amount {
        Amount { bytes, files: 0 }
    }

    fn file(key: u64, owner: u32, size: u64) -> Weight {
        let amount = Amount { bytes: size.next_multiple_of(BLOCK_BYTES), files: 1 };
        Weight { key, owner, amount, size, is_named: true }
    }

    fn limited(user: Option<u32>, bytes: u64) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.set_limits(ledger.limits_after(QuotaChange {
            user,
            bytes: Some(bytes),
            files: None,
        }));
        ledger
    }

    #[test]
    fn a_file_counts_for_its_owner_until_it_is_closed_and_removed() {
        let (mut ledger, named) = (limited(Some(ALICE), 8192), file(5, ALICE, 8192));
        ledger.count(named);
        assert!(!ledger.admits(ALICE, bytes(1)) && ledger.admits(ALICE, bytes(0)));
        assert!(ledger.admits(0, bytes(1 << 40)));
        ledger.changed(Ino(5), Some(named), Some(Weight { is_named: false, ..named }));
        assert_eq!((ledger.admits(ALICE, bytes(1)), ledger.nameless()), (false, [Ino(5)].into()));
        // Its store has given its number to the next one before anybody has looked.
        ledger.changed(Ino(6), None, Some(file(5, ALICE, 1)));
        ledger.changed(Ino(5), None, None);
        assert!(ledger.admits(ALICE, bytes(4096)) && !ledger.admits(ALICE, bytes(4097)));
    }

    #[test]
    fn only_what_is_not_allocated_is_growth() {
        let dense = file(1, ALICE, 5000);
        let growths = [(Some(0), 8192), (None, 3192), (None, 3193), (Some(1 << 30), 1)];
        assert_eq!(growths.map(|(at, more)| dense.growth(at, more).bytes), [0, 0, 4096, 4096]);
        assert_eq!(Weight { size: 1 << 30, ..dense }.growth(Some(4095), 2).bytes, 8192);
    }

    proptest! {
        #[test]
        fn sums_are_those_of_the_files(
            steps in proptest::collection::vec((0..4_u64, proptest::option::of((0..3_u32, 0..9000_u64, any::<bool>()))), 0..50),
        ) {
            let (mut ledger, mut files) = (limited(None, 1), BTreeMap::new());
            for (key, now) in steps {
                let now = now.map(|(owner, size, is_named)| Weight { is_named, ..file(key, owner, size) });
                ledger.changed(Ino(key), files.insert(key, now).flatten(), now);
                ledger.check_invariants();
                prop_assert_eq!(ledger.used(None).files, files.values().flatten().count() as u64);
            }
        }
    }
}
