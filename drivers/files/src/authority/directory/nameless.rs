//! Files that no known name leads to, and that nobody has open: a working directory that was removed, a file of which the known
//! one of its names is gone. They are found by a descriptor.

use dunix_ids::Ino;
use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

/// So many are kept, and as many FIFOs, which are open for long without anybody here being told; beyond, the one is forgotten that has been kept longest.
const NAMELESS_MAX: usize = 256;

pub(super) struct Nameless<F> {
    files: HashMap<Ino, Arc<F>>,
    /// Of the others, and of FIFOs.
    orders: [VecDeque<Ino>; 2],
}

impl<F> Default for Nameless<F> {
    fn default() -> Self {
        Nameless { files: HashMap::new(), orders: Default::default() }
    }
}

impl<F> Nameless<F> {
    pub(super) fn get(&self, ino: Ino) -> Option<&Arc<F>> {
        self.files.get(&ino)
    }

    /// Keeps a file. Returns the one that makes room.
    pub(super) fn keep(&mut self, ino: Ino, file: Arc<F>, is_fifo: bool) -> Option<Ino> {
        let order = &mut self.orders[usize::from(is_fifo)];
        if self.files.insert(ino, file).is_none() {
            order.push_back(ino);
        }
        let oldest = if order.len() > NAMELESS_MAX { order.pop_front() } else { None };
        oldest.inspect(|oldest| drop(self.files.remove(oldest)))
    }

    /// A name leads to the file again.
    pub(super) fn remove(&mut self, ino: Ino) {
        if self.files.remove(&ino).is_some() {
            self.orders.iter_mut().for_each(|order| order.retain(|kept| *kept != ino));
        }
    }
}
