//! Keeps the news of each name in the order of the changes, whose recalls end in any order.

use dunix_ids::{Ino, NodeId};
use dunix_wire::files::{Happening, News, Spot};
use std::collections::BTreeSet;

/// With more news waiting, those that are ready overtake the others.
const WAITING_MAX: usize = 1024;

/// News that wait for their recalls, or for earlier ones of the same name.
#[derive(Default)]
pub(crate) struct Outbox {
    waiting: Vec<Waiting>,
    added: u64,
}

struct Waiting {
    number: u64,
    is_ready: bool,
    hearers: BTreeSet<NodeId>,
    news: News,
}

impl Outbox {
    /// Lines news up. Returns the number by which they are to be [released](Outbox::release).
    pub(crate) fn add(&mut self, hearers: BTreeSet<NodeId>, news: News) -> u64 {
        self.added += 1;
        self.waiting.push(Waiting { number: self.added, is_ready: false, hearers, news });
        self.added
    }

    /// The recalls of a change are over. Sends all that need not wait any more.
    pub(crate) fn release(&mut self, number: u64, mut send: impl FnMut(NodeId, &News)) {
        let is_full = self.waiting.len() > WAITING_MAX;
        let mut held = BTreeSet::<(Ino, Vec<u8>)>::new();
        self.waiting.retain_mut(|it| {
            it.is_ready |= it.number == number;
            let names = || spots(&it.news).map(|spot| (spot.dir, spot.name.0.clone()));
            let waits = !it.is_ready || (!is_full && names().any(|name| held.contains(&name)));
            if waits {
                held.extend(names());
            } else {
                it.hearers.iter().for_each(|node| send(*node, &it.news));
            }
            waits
        });
    }
}

/// The names that news are about.
pub(crate) fn spots(news: &News) -> impl Iterator<Item = &Spot> {
    let to = if let Happening::Moved(to, ..) = &news.what { Some(to) } else { None };
    std::iter::once(&news.at).chain(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_wire::files::{Kind, Name};

    #[test]
    fn news_overtake_only_those_of_other_names() {
        let spot = |name: u8| Spot { dir: Ino::ROOT, folder: Vec::new(), name: Name(vec![name]) };
        let (mut outbox, mut sent) = (Outbox::default(), Vec::new());
        let numbers = [
            News { at: spot(b'a'), what: Happening::Made(Kind::File) },
            News { at: spot(b'a'), what: Happening::Moved(spot(b'b'), Kind::File, None) },
            News { at: spot(b'b'), what: Happening::Written },
            News { at: spot(b'c'), what: Happening::Written },
        ]
        .map(|news| outbox.add(BTreeSet::from([NodeId(2)]), news));
        for number in numbers.into_iter().rev() {
            outbox.release(number, |_, news| sent.push(news.at.name.0[0]));
        }
        assert_eq!(sent, b"caab");
    }
}
