//! Of those who open one file for reading at the same time the first asks the authority; the others [share](crate::opens) what he gets.
//!
//! Owns: who waits for whom. Refuses: the answers; who has waited is treated as if he had come later.

use crate::lock;
use dunix_ids::Ino;
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Mutex,
    time::Duration,
};
use tokio::sync::watch;

/// Then the others ask by themselves: the first may wait for one of them.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// The opens that are asked for.
#[derive(Default)]
pub(super) struct Openers(Mutex<HashMap<Ino, watch::Receiver<()>>>);

impl Openers {
    /// Gives the first what he is to drop when he has his answer. The others wait for that.
    pub(super) async fn lead_or_wait(&self, ino: Ino) -> Option<watch::Sender<()>> {
        let mut first = {
            let mut all = lock(&self.0);
            all.retain(|_, first| first.has_changed().is_ok());
            match all.entry(ino) {
                Entry::Occupied(first) => first.get().clone(),
                Entry::Vacant(place) => {
                    let (lead, first) = watch::channel(());
                    place.insert(first);
                    return Some(lead);
                }
            }
        };
        let _ = tokio::time::timeout(WAIT_MAX, first.changed()).await;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[tokio::test]
    async fn later_openers_of_a_file_wait_for_the_first_but_not_for_ever() {
        let (openers, begun) = (Openers::default(), Instant::now());
        let lead = openers.lead_or_wait(Ino(1)).await;
        assert!(lead.is_some() && openers.lead_or_wait(Ino(2)).await.is_some());
        assert!(openers.lead_or_wait(Ino(1)).await.is_none() && begun.elapsed() >= WAIT_MAX);
        drop(lead);
        assert!(openers.lead_or_wait(Ino(1)).await.is_some());
    }
}
