//! Where names stand in listings: a program that is half way through one when the authority ends goes on behind its last cookie.

use super::{LISTED_MAX, Record};
use crate::tree::{COOKIE_MIDDLE, Dir, Tree};
use alloc::{collections::BTreeMap, vec::Vec};
use dunix_ids::Ino;
use serde::{Deserialize, Serialize};

/// The cookies of some names of a directory.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Order {
    /// How many it has given to names that were added.
    added: u64,
    cookies: BTreeMap<Vec<u8>, u64>,
}

impl Order {
    /// Takes a later one in, unless no tree makes such.
    pub(super) fn add(&mut self, later: Order) {
        if later.added < COOKIE_MIDDLE / 2 {
            self.added = later.added;
            self.cookies.extend(later.cookies);
        }
    }
}

impl Tree {
    pub(super) fn place_of(&self, dir: u64, name: &[u8]) -> Option<Record> {
        let cookies = [(name.to_vec(), self.entry(dir, name)?.cookie)].into();
        let added = self.dir(Ino(dir)).ok()?.added;
        Some(Record::Ordered { dir: Ino(dir), order: Order { added, cookies } })
    }

    pub(super) fn order_of(&self, dir: u64) -> Vec<Record> {
        let Ok(Dir { order, added, .. }) = self.dir(Ino(dir)) else { return Vec::new() };
        let all: Vec<_> = order.iter().map(|(cookie, name)| (name.to_vec(), *cookie)).collect();
        let part = |some: &[_]| Order { added: *added, cookies: some.iter().cloned().collect() };
        all.chunks(LISTED_MAX)
            .map(|some| Record::Ordered { dir: Ino(dir), order: part(some) })
            .collect()
    }

    /// Gives the names of a directory the cookies that they had in an earlier life. Others count as added.
    pub(in crate::tree) fn order_as_before(&mut self, dir: u64) {
        let Some(Order { added, cookies }) = self.former_orders.remove(&dir) else { return };
        let Some(dir) = self.nodes.get_mut(&dir).and_then(|node| node.dir.as_mut()) else { return };
        (dir.added, dir.order) = (added, BTreeMap::new());
        for (name, entry) in dir.names.replace(BTreeMap::new()).unwrap_or_default() {
            let is_free =
                |cookie: &u64| *cookie >= COOKIE_MIDDLE - added && !dir.order.contains_key(cookie);
            let place = cookies.get(&name[..]).copied().filter(is_free);
            dir.add(name, entry.ino, entry.is_lower, place);
        }
    }
}
