//! Who else on a node has an open file description: other processes, and other nodes' holders.
//!
//! Looked up once, while the process in question is frozen. Descriptors on their way, in a socket or in this
//! daemon's hands, are no process's: while there may be any, nothing counts as alone. What goes to another node is kept for it
//! before its process here has it no more, and what comes from there until a process here has it: so whoever asks about one has to
//! ask whether it is kept, and then whether it was since the processes were looked at.
//!
//! Others may change a description and let go of it at any time. So its state counts only if it is read after the answer that nobody else has it.
//!
//! An epoll set cannot stay behind, so that doubt would keep its process. Hardly any is ever sent: until one is, none is on its way.
//!
//! A process that sleeps has what it had, and is not read again; but one with a socket of unix(7) is, for what may have come for it.

use super::capture::Capture;
use super::epoll_sets::SET;
use crate::host;
use crate::node::{Node, lock};
use crate::remote::home::in_transit::passengers;
use crate::remote::home::recently_held::Instant;
use dunix_linux::idlers::Idlers;
use dunix_linux::shortage::numbers_in;
use dunix_linux::{Errno, kcmp};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often it is looked who was made meanwhile, while others fork.
const LOOKS_MAX: usize = 8;
/// How often holders are looked up while some let go; then a description counts as shared.
const LOOKUPS_MAX: usize = 4;
/// How long a look waits for the node's own processes to take descriptors out of their sockets; beyond it nothing is certain.
const TAKEN_WITHIN: Duration = Duration::from_millis(500);
const LOOK_AGAIN: Duration = Duration::from_micros(500);

/// The descriptors of a process with the texts of their links.
type Table = Vec<(i32, Vec<u8>)>;

/// A [`Table`] as it is kept. Neighbours mostly differ in their last digits only.
#[derive(Debug)]
struct Packed {
    numbers: Box<[i32]>,
    /// How many first bytes each text has in common with the one before.
    common: Box<[u8]>,
    /// What follows those, with a zero byte between two.
    rests: Box<[u8]>,
}

impl Packed {
    fn of(table: &Table) -> Packed {
        let (mut common, mut rests) = (Vec::with_capacity(table.len()), Vec::<&[u8]>::new());
        let mut former: &[u8] = &[];
        for (_, link) in table {
            let same = former.iter().zip(link).take_while(|(one, other)| one == other).count();
            let same = u8::try_from(same).unwrap_or(u8::MAX);
            common.push(same);
            rests.push(&link[usize::from(same)..]);
            former = link.as_slice();
        }
        Packed {
            numbers: table.iter().map(|(number, _)| *number).collect(),
            common: common.into_boxed_slice(),
            rests: rests.join(&0_u8).into_boxed_slice(),
        }
    }

    fn unpack(&self) -> Table {
        let (mut link, rests) = (Vec::<u8>::new(), self.rests.split(|byte| *byte == 0));
        let links = self.common.iter().zip(rests).map(|(same, rest)| {
            link.truncate(usize::from(*same));
            link.extend_from_slice(rest);
            link.clone()
        });
        self.numbers.iter().copied().zip(links).collect()
    }
}

/// What is known of the node's descriptors between looks.
#[derive(Debug)]
pub(crate) struct Tables {
    /// The tables of processes that sleep; none if nothing is kept any more.
    idlers: Mutex<Option<Idlers<Packed>>>,
    /// An epoll set may have been sent on its way, at any time.
    was_set_sent: AtomicBool,
}

impl Default for Tables {
    fn default() -> Tables {
        Tables { idlers: Mutex::new(Some(Idlers::default())), was_set_sent: AtomicBool::new(false) }
    }
}

impl Tables {
    /// Two processes have one table (`CLONE_FILES`), so that one may change what the other has while that sleeps.
    pub(crate) fn note_shared(&self) {
        *lock(&self.idlers) = None;
    }

    /// A process's descriptor is about to be on its way to another. What cannot be looked at may be a set.
    pub(crate) fn note_sent(&self, pid: u32, number: i32) {
        if host::link(pid, &format!("fd/{number}")).ok().is_none_or(|link| link == SET) {
            self.was_set_sent.store(true, Ordering::SeqCst);
        }
    }

    /// What a process has once it has taken what waits in its sockets; `EAGAIN` if it is not to be waited for any longer.
    fn once_taken(&self, pid: u32, may_wait: impl Fn() -> bool) -> Result<Table, Errno> {
        let mut table = self.of(pid);
        while table == Err(Errno::AGAIN) && may_wait() {
            std::thread::sleep(LOOK_AGAIN);
            // The first may have been read just before they were taken.
            table = self.of(pid).and_then(|_| self.of(pid));
        }
        table
    }

    /// What a process has; `EAGAIN` if further descriptors wait in one of its sockets.
    fn of(&self, pid: u32) -> Result<Table, Errno> {
        let now = std::time::Instant::now();
        let known = lock(&self.idlers)
            .as_mut()
            .and_then(|idlers| idlers.known(pid, now).map(Packed::unpack));
        let read = |number| Some((number, host::link(pid, &format!("fd/{number}")).ok()?));
        if let Some(table) = known {
            let now = |(number, link): (i32, Vec<u8>)| match may_be_renamed(&link) {
                true => read(number),
                false => Some((number, link)),
            };
            return Ok(table.into_iter().filter_map(now).collect());
        }
        let table = host::descriptor_links(pid)?;
        let mut may_receive = false;
        for (number, _) in table.iter().filter(|(_, link)| link.starts_with(b"socket:")) {
            match passengers(pid, *number)? {
                None => {}
                Some(0) => may_receive = true,
                Some(_) => return Err(Errno::AGAIN),
            }
        }
        // An empty one may be one that could not be read.
        if !table.is_empty() && !may_receive {
            lock(&self.idlers)
                .iter_mut()
                .for_each(|idlers| idlers.keep(pid, now, Packed::of(&table)));
        }
        Ok(table)
    }
}

/// Whether the text of a link may change while its process sleeps; who has a terminal, nobody asks.
fn may_be_renamed(link: &[u8]) -> bool {
    link.starts_with(b"/") && link != b"/dev/null" && !link.starts_with(b"/dev/pts/")
}

/// Who has what open, by the text of the links in `/proc/PID/fd`.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    by_link: BTreeMap<Vec<u8>, Vec<(u32, i32)>>,
    since: Instant,
    /// All have been looked at, and no descriptor is on its way that nobody has received yet.
    pub(crate) is_certain: bool,
    /// All have been looked at, and whatever is on its way is no epoll set.
    knows_sets: bool,
}

impl Holders {
    /// Looks up which processes of the node have what these links name.
    pub(crate) fn of(node: &Node, links: impl IntoIterator<Item = Vec<u8>>) -> Holders {
        let (start, since) = (node.passing.hands().now(), node.homes.now());
        let by_link = links.into_iter().map(|link| (link, Vec::new())).collect();
        let mut holders = Holders { by_link, since, is_certain: false, knows_sets: false };
        let began = std::time::Instant::now();
        let mut known = node.halls.strangers();
        known.insert(std::process::id());
        // Also who is only being made: a shell's pipes are its next child's before anybody knows that. And who was made
        // meanwhile: another one may have given it what it had closed itself when it was looked at.
        let (mut are_all_known, mut are_all_taken) = (false, true);
        for _ in 0..LOOKS_MAX {
            let Ok(all) = numbers_in::<u32>("/proc") else { break };
            lock(&node.tables.idlers).iter_mut().for_each(|idlers| idlers.retain(&all));
            let new: Vec<u32> = all.into_iter().filter(|pid| known.insert(*pid)).collect();
            are_all_known = new.is_empty();
            if are_all_known {
                break;
            }
            for pid in new {
                // Each spawn sends descriptors to the keeper and its nursery. They take them at once; a guest may never.
                let may_wait = || {
                    began.elapsed() < TAKEN_WITHIN && node.look(|state| state.caller(pid).is_none())
                };
                let mut table = node.tables.once_taken(pid, may_wait);
                if table == Err(Errno::AGAIN) && holders.by_link.contains_key(SET) {
                    are_all_taken = false;
                    table = host::descriptor_links(pid);
                }
                let Ok(table) = table else { return holders };
                holders.look_at(pid, table);
            }
        }
        holders.knows_sets = are_all_known && !node.tables.was_set_sent.load(Ordering::SeqCst);
        // The last question covers all that this daemon took out of queues meanwhile.
        holders.is_certain = are_all_known
            && are_all_taken
            && !node.homes.have_passengers()
            && !node.passing.hands().have_passengers()
            && !node.passing.hands().had_any(start);
        holders
    }

    /// Whether a descriptor may be on its way to a process of the node.
    pub(crate) fn may_any_be_received(node: &Node) -> bool {
        !Holders::of(node, []).is_certain
    }

    fn look_at(&mut self, pid: u32, table: Table) {
        for (number, link) in table {
            if let Some(its) = self.by_link.get_mut(&link) {
                its.push((pid, number));
            }
        }
    }

    /// Who has what a link names; none if that is not certain.
    pub(crate) fn of_link(&self, link: &[u8]) -> Option<&[(u32, i32)]> {
        let is_certain = self.is_certain || self.knows_sets && link == SET;
        self.by_link.get(link).filter(|_| is_certain).map(Vec::as_slice)
    }

    /// Whether a process may have come with a description of a file, by device and inode, since they were looked up. Ask first whether
    /// it is kept for another node now.
    pub(crate) fn may_lack(&self, node: &Node, file: (u64, u64)) -> bool {
        node.homes.has_let_go(file, self.since)
    }

    /// Whether nobody but the process itself and its `company` has the description of its descriptor `number`. None if somebody has let go of the file
    /// meanwhile: he may have left it to a child.
    pub(super) fn is_alone(
        &self,
        node: &Node,
        own: (u32, i32),
        fd: BorrowedFd<'_>,
        company: &BTreeSet<u32>,
    ) -> Option<bool> {
        let link_of = |(pid, number): (u32, i32)| {
            host::link(pid, &format!("fd/{number}")).unwrap_or_default()
        };
        let link = link_of(own);
        // No set is kept for another node, but it has the inode of every counter and timer that is.
        if link != SET && node.homes.had_description(fd, self.since) {
            return Some(false);
        }
        let Some(holders) = self.of_link(&link) else { return Some(false) };
        let mut is_alone = Some(true);
        for &other in holders.iter().filter(|(pid, _)| *pid != own.0 && !company.contains(pid)) {
            match kcmp::same_description_of(own, other) {
                Ok(true) => return Some(false),
                Ok(false) if node.halls.has(other.0) || link_of(other) == link => {}
                _ => is_alone = None,
            }
        }
        is_alone
    }
}

impl Capture {
    /// Whether nobody else has the description of the process's descriptor `number`.
    pub(super) fn is_alone_with(&mut self, number: i32, fd: &OwnedFd) -> bool {
        !self.is_message()
            && !self.parent_has(number)
            && self.is_only_with(number, fd, &BTreeSet::new())
    }

    /// The same but for some `company`, by their host numbers.
    pub(super) fn is_only_with(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        company: &BTreeSet<u32>,
    ) -> bool {
        let (node, own) = (self.offer.node.clone(), (self.host_pid, number));
        for _ in 0..LOOKUPS_MAX {
            match self.holders().is_alone(&node, own, fd.as_fd(), company) {
                Some(is_alone) => return is_alone,
                None => self.holders = None,
            }
        }
        false
    }

    /// Whether its parent runs here and has the same description by the same number, which spares a look at all processes.
    pub(super) fn parent_has(&self, number: i32) -> bool {
        let has = |parent| kcmp::same_description_of((self.host_pid, number), (parent, number));
        self.parent().map(has) == Some(Ok(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::home::in_transit::has_passengers;
    use std::io::Read;
    use std::net::TcpListener;
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn descriptors_come_by_sockets_of_unix_only() {
        let (unix, other) =
            (UnixStream::pair().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        assert_eq!(passengers(std::process::id(), unix.0.as_raw_fd()), Ok(Some(0)));
        assert_eq!(passengers(std::process::id(), other.as_raw_fd()), Ok(None));
    }

    #[test]
    fn who_is_about_to_take_descriptors_is_waited_for() {
        // Apart from the sockets of other tests.
        dunix_linux::shortage::with_free_descriptors(64, || {
            let (tables, pid) = (Tables::default(), std::process::id());
            let (sender, receiver) = UnixStream::pair().unwrap();
            dunix_linux::scm::send(sender.as_fd(), b"x", &[sender.as_fd()]).unwrap();
            assert_eq!(tables.once_taken(pid, || false), Err(Errno::AGAIN));
            let take = || (&receiver).read_exact(&mut [0]).is_ok();
            assert!(!tables.once_taken(pid, take).unwrap().is_empty());
        });
    }

    #[test]
    fn what_is_sent_unseen_may_be_a_set() {
        let (tables, (socket, _)) = (Tables::default(), UnixStream::pair().unwrap());
        for (number, may_be_set) in [(socket.as_raw_fd(), false), (-1, true)] {
            tables.note_sent(std::process::id(), number);
            assert_eq!(tables.was_set_sent.load(Ordering::SeqCst), may_be_set);
        }
    }

    #[test]
    fn a_table_is_kept_as_it_is() {
        let long = "/a".repeat(200);
        let links = ["/a b\n", long.as_str(), long.as_str(), "/a", "", "pipe:[12]", "pipe:[1]"];
        let table: Table = (700..).zip(links.map(|link| link.as_bytes().to_vec())).collect();
        for length in 0..=table.len() {
            let table = table[..length].to_vec();
            assert_eq!(Packed::of(&table).unpack(), table);
        }
    }

    #[test]
    fn who_cannot_be_looked_at_may_have_anything() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            assert_eq!(Tables::default().of(std::process::id()), Err(Errno::MFILE));
            assert!(has_passengers(std::process::id(), 0));
        });
    }
}
