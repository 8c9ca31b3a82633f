//! Which folders the names lead to that are lent. A kernel looks a name up anew before it makes it, as `mkdir -p` has it do for each on its way.
//!
//! Invariant: a name is not here from the beginning of its recall on. Refuses: what this node has changed itself, which [`Held`](crate::held::Held) knows.

use dunix_ids::Ino;
use dunix_wire::files::{Name, NamePart};
use std::collections::BTreeMap;

/// With more it begins anew.
const FOLDERS_MAX: usize = 1 << 12;

/// Of two names of one part the later one; with its folder, and after how many changes of this node's own it was asked for.
#[derive(Default)]
pub(crate) struct Folders(BTreeMap<(Ino, NamePart), (Name, Ino, u64)>);

impl Folders {
    pub(crate) fn note(&mut self, (dir, name): (Ino, Name), folder: Ino, changes: u64) {
        if self.0.len() >= FOLDERS_MAX {
            self.0.clear();
        }
        self.0.insert((dir, NamePart::of(&name.0)), (name, folder, changes));
    }

    pub(crate) fn get(&self, dir: Ino, name: &Name) -> Option<(Ino, u64)> {
        let (kept, folder, changes) = self.0.get(&(dir, NamePart::of(&name.0)))?;
        (kept == name).then_some((*folder, *changes))
    }

    /// Forgets a part of a directory's names; of `None`, all.
    pub(crate) fn forget(&mut self, dir: Ino, part: Option<NamePart>) {
        let [first, last] = [0, u16::MAX].map(|end| (dir, part.unwrap_or(NamePart(end))));
        self.0.extract_if(first..=last, |_, _| true).for_each(drop);
    }
}
