//! Says who was killed for want of memory, which his parent cannot tell from any other SIGKILL.
//!
//! The kernel counts such kills before it signals, and names nobody: each is put down to the next who ends by SIGKILL.
//! Without a memory controller there is no count, and nobody is named.

use crate::node::Node;
use dunix_ids::Pid;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::{Instant, timeout_at};

/// Room for the file that counts them.
const EVENTS_BYTES: usize = 512;
/// Victims that a [`Witness`] remembers; it forgets the first.
const VICTIMS_MAX: usize = 64;
/// How long it waits for the ends of those that are counted; it does not know who takes longer.
const END_WAIT: Duration = Duration::from_secs(5);

/// The kernel's count of such kills, and how many of them have been put down to somebody.
pub(crate) struct OomKills {
    events: Option<File>,
    told: AtomicU64,
    /// `None`: a host process that the table does not know.
    victims: broadcast::Sender<Option<Pid>>,
}

impl OomKills {
    pub(crate) fn new(events: Option<File>) -> OomKills {
        let victims = broadcast::Sender::new(VICTIMS_MAX);
        let kills = OomKills { events, told: AtomicU64::new(0), victims };
        // The group may be older than this daemon.
        kills.told.store(kills.count(), Ordering::Relaxed);
        kills
    }

    /// Begins to note who is killed.
    pub(crate) fn witness(&self) -> Witness<'_> {
        Witness { kills: self, heard: self.victims.subscribe(), before: self.count() }
    }

    /// How many there have been.
    pub(crate) fn count(&self) -> u64 {
        let mut bytes = [0; EVENTS_BYTES];
        let read = self.events.as_ref().and_then(|events| events.read_at(&mut bytes, 0).ok());
        let text = String::from_utf8_lossy(&bytes[..read.unwrap_or(0)]);
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(0)
    }

    /// Puts a kill down to who has ended by SIGKILL, if one is left.
    fn put_down_to(&self, pid: Option<Pid>) -> bool {
        let told = self.told.load(Ordering::Relaxed);
        let is_left = told < self.count();
        if is_left {
            self.told.fetch_max(told + 1, Ordering::Relaxed);
            // Mostly there is no witness.
            let _ = self.victims.send(pid);
        }
        is_left
    }
}

/// Knows who has been killed since it was made.
pub(crate) struct Witness<'a> {
    kills: &'a OomKills,
    heard: broadcast::Receiver<Option<Pid>>,
    before: u64,
}

impl Witness<'_> {
    /// Whether there are any, or have been since the [count](OomKills::count) was `earlier`.
    pub(crate) fn knows_any(&self, earlier: Option<u64>) -> bool {
        self.kills.count() > earlier.unwrap_or(self.before)
    }

    /// Waits only if there are any: their memory is gone before their ends are reported.
    pub(crate) async fn victims(mut self) -> Vec<Pid> {
        let (deadline, mut victims) = (Instant::now() + END_WAIT, Vec::new());
        for _ in self.before..self.kills.count() {
            if let Ok(Ok(Some(pid))) = timeout_at(deadline, self.heard.recv()).await {
                victims.push(pid);
            }
        }
        victims
    }
}

impl Node {
    /// A host process has ended by SIGKILL, which the table has yet to hear.
    pub(crate) fn report_oom(&self, host_pid: u32) {
        let pid = self.look(|state| state.table.from_host(host_pid));
        if self.oom_kills.put_down_to(pid) {
            let who = pid.map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
            tracing::warn!(node = %self.id, "{who} was killed for want of memory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{MemfdFlags, memfd_create};

    const VERSION_1: &str = "oom_kill_disable 0\nunder_oom 0\noom_kill #\n";
    const VERSION_2: &str = "low 0\nhigh 0\nmax 99\noom 9\noom_kill #\noom_group_kill 0\n";

    #[tokio::test]
    async fn each_new_kill_has_one_victim_who_is_waited_for() {
        for text in [VERSION_1, VERSION_2] {
            let file = File::from(memfd_create("events", MemfdFlags::CLOEXEC).unwrap());
            let set = |to: &str| file.write_all_at(text.replace('#', to).as_bytes(), 0).unwrap();
            set("3");
            let kills = OomKills::new(file.try_clone().ok());
            let witness = kills.witness();
            assert!(!kills.put_down_to(None));
            set("5");
            let pids = [7, 8, 9].map(|pid| Pid::new(pid).unwrap());
            let ends = async { pids.map(|pid| kills.put_down_to(Some(pid))) };
            let (victims, named) = tokio::join!(witness.victims(), ends);
            assert_eq!(named, [true, true, false]);
            assert_eq!(victims, pids[..2]);
        }
    }

    #[tokio::test]
    async fn without_a_controller_nobody_is_named() {
        let kills = OomKills::new(File::open("/dev/null").ok());
        let witness = kills.witness();
        assert!(!kills.put_down_to(Some(Pid::INIT)));
        assert!(witness.victims().await.is_empty());
    }
}
