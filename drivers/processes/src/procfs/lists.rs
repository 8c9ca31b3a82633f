//! Lists in `/proc` of which each node's kernel has a part ([`PROC_LISTS`]): sockets, locks, and objects of System V IPC.
//!
//! Each node gives the rows that are its guests', with the fabric's numbers in them; the reader's puts them below its own.

use crate::host::{link, number_of};
use crate::node::Node;
use dunix_guest_abi::arena::{ANONYMOUS, PIPES, SOCKETS};
use dunix_guest_abi::doorbell::PROC_LISTS;
use dunix_ids::Pid;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::procfs::PROC_TEXT_BYTES_MAX;
use dunix_wire::processes::{ProcFile, ProcessesAnswer, ProcessesCall};
use rustix::fs::{major, makedev, minor};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// Columns, from 0, of a list of sockets of the internet (proc_net(5)), and of those of unix(7).
const ADDRESS: usize = 1;
const OWNER: usize = 7;
const INODE: usize = 9;
const UNIX_INODE: usize = 6;
/// Those of a lock (proc_locks(5)); one that is waited for has an arrow before them.
const LOCKER: usize = 4;
const LOCKED: usize = 5;

/// A line, as its columns with the blanks before each.
struct Row(Vec<Vec<u8>>);

impl Row {
    fn of(line: &[u8]) -> Row {
        Row(line
            .chunk_by(|left, right| *left == b' ' || *right != b' ')
            .map(<[u8]>::to_vec)
            .collect())
    }

    fn text(&self, column: usize) -> Option<&str> {
        std::str::from_utf8(self.0.get(column)?.trim_ascii()).ok()
    }

    fn number<T: std::str::FromStr>(&self, column: usize) -> Option<T> {
        self.text(column)?.parse().ok()
    }

    /// Changes a column, which stays as wide if it can.
    fn set(&mut self, column: usize, text: impl std::fmt::Display) {
        if let Some(old) = self.0.get_mut(column) {
            let blank = if column == 0 { "" } else { " " };
            let width = old.len().saturating_sub(blank.len());
            *old = format!("{blank}{text:>width$}").into_bytes();
        }
    }

    fn renumber(&mut self, columns: RangeInclusive<usize>, shown: impl Fn(u32) -> u32) {
        for column in columns {
            if let Some(own) = self.number(column) {
                self.set(column, shown(own));
            }
        }
    }
}

/// Whether a thread of the host has the network and the objects of IPC that guests begin with, as this daemon has (namespaces(7)).
pub(super) fn are_for(host_tid: u32) -> bool {
    let is_same = |kind| link(host_tid, kind).ok() == link(std::process::id(), kind).ok();
    ["ns/net", "ns/ipc"].into_iter().all(is_same)
}

impl Node {
    /// A list with the rows of all nodes that answer.
    pub(super) async fn whole_list(self: &Arc<Node>, path: &'static str) -> Result<Vec<u8>> {
        let node = self.clone();
        let own = self.runtime.spawn_blocking(move || node.own_list(path));
        let answers = self.ask_all(&ProcessesCall::ProcList(path.into())).await;
        let (heading, mut rows) = own.await.map_err(|_| Errno::IO)??;
        for answer in answers {
            if let ProcessesAnswer::ProcFile(Ok(file)) = answer {
                rows.extend(file.contents);
            }
        }
        Ok(if path == "locks" { numbered(&rows) } else { [heading, rows].concat() })
    }

    /// This node's rows, as many as a message takes.
    pub(crate) fn rows_for_peer(&self, path: &str) -> Result<ProcFile> {
        let (_, mut contents) = self.own_list(path)?;
        contents.truncate(PROC_TEXT_BYTES_MAX);
        contents.truncate(contents.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1));
        Ok(ProcFile {
            process: dunix_ids::Pid::INIT,
            uid: 0,
            gid: 0,
            mode: 0,
            needs: None,
            contents,
        })
    }

    /// The heading and this node's rows.
    fn own_list(&self, path: &str) -> Result<(Vec<u8>, Vec<u8>)> {
        if !PROC_LISTS.contains(&path) {
            return Err(Errno::NOENT);
        }
        let text = std::fs::read(format!("/proc/{path}"));
        let text = text.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
        let mut lines = text.split_inclusive(|byte| *byte == b'\n');
        let heading = if path == "locks" { None } else { lines.next() };
        let own = if path.starts_with("net/") { self.own_sockets() } else { BTreeSet::new() };
        let shown = |line: &[u8]| {
            let mut row = Row::of(line.trim_suffix(b"\n"));
            match path {
                "net/unix" => self.show_socket(&mut row, UNIX_INODE, &own)?,
                "locks" => self.show_lock(&mut row)?,
                "sysvipc/shm" => self.show_ipc(&mut row, Some(4..=5), 7..=10),
                "sysvipc/msg" => self.show_ipc(&mut row, Some(5..=6), 7..=10),
                "sysvipc/sem" => self.show_ipc(&mut row, None, 4..=7),
                _ => self.show_port(&mut row, &own)?,
            }
            Some(row.0.into_iter().flatten().chain(*b"\n"))
        };
        Ok((heading.unwrap_or_default().to_vec(), lines.filter_map(shown).flatten().collect()))
    }

    /// The sockets that are this daemon's affair: the mesh's, those that stand in for others, and both ends of relays.
    fn own_sockets(&self) -> BTreeSet<u64> {
        let kept = self.homes.inodes();
        let own = |entry: std::io::Result<std::fs::DirEntry>| {
            let path = entry.ok()?.path();
            let text = std::fs::read_link(&path).ok()?.into_os_string().into_encoded_bytes();
            let inode = u64::from(number_of(&text)?);
            let is_own =
                !kept.contains(&inode) && std::fs::metadata(path).ok()?.uid() < self.ids_base;
            is_own.then_some(inode)
        };
        let relayed: Vec<u64> = self.look(|state| {
            let relays = state.locals.values().flat_map(|local| local.remote.sockets());
            relays.map(|relay| relay.file().1).collect()
        });
        let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten();
        entries.filter_map(own).chain(relayed).collect()
    }

    /// None: it is no guest's.
    fn show_socket(&self, row: &mut Row, column: usize, own: &BTreeSet<u64>) -> Option<()> {
        let inode = row.number(column).filter(|inode| !own.contains(inode))?;
        row.set(column, self.arena.shown_number(inode));
        Some(())
    }

    fn show_port(&self, row: &mut Row, own: &BTreeSet<u64>) -> Option<()> {
        /// How link-local addresses begin, which the mesh has.
        const OF_LINK: &str = "000080FE";
        if row.text(INODE)? == "0" && row.text(ADDRESS)?.starts_with(OF_LINK) {
            return None;
        }
        // What nobody has any more is root's.
        row.renumber(OWNER..=OWNER, |id| if id == 0 { 0 } else { self.shown_id(id) });
        self.show_socket(row, INODE, own)
    }

    fn show_lock(&self, row: &mut Row) -> Option<()> {
        let arrow = usize::from(row.text(1)? == "->");
        let (device, inode) = row.text(LOCKED + arrow)?.rsplit_once(':')?;
        let (high, low) = device.split_once(':')?;
        let own = makedev(u32::from_str_radix(high, 16).ok()?, u32::from_str_radix(low, 16).ok()?);
        let shown = self.arena.shown_device(own);
        let file = format!("{:02x}:{:02x}:{inode}", major(shown), minor(shown));
        // The kernel lists those of descriptions, which have no process, for all of its users.
        let is_hosts = shown == own || [PIPES, SOCKETS, ANONYMOUS].map(u64::from).contains(&shown);
        if is_hosts && row.number::<u32>(LOCKER + arrow).is_none() {
            return None;
        }
        row.set(LOCKED + arrow, file);
        row.renumber(LOCKER + arrow..=LOCKER + arrow, |host| self.shown_pid(host));
        Some(())
    }

    fn show_ipc(
        &self,
        row: &mut Row,
        processes: Option<RangeInclusive<usize>>,
        owners: RangeInclusive<usize>,
    ) {
        if let Some(columns) = processes {
            row.renumber(columns, |host| self.shown_pid(host));
        }
        row.renumber(owners, |id| self.shown_id(id));
    }

    fn shown_pid(&self, host_pid: u32) -> u32 {
        self.look(|state| state.table.was_host(host_pid)).map_or(0, Pid::get)
    }
}

/// Rows of locks with one sequence of numbers; who waits has that of the lock before him.
fn numbered(rows: &[u8]) -> Vec<u8> {
    let (mut all, mut count) = (Vec::new(), 0);
    for mut row in rows.split_inclusive(|byte| *byte == b'\n').map(Row::of) {
        count += usize::from(row.text(1) != Some("->"));
        row.0[0] = format!("{count}:").into_bytes();
        all.extend(row.0.concat());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_keep_their_places() {
        let mut row = Row::of(b"   0: 0A 100999        0 7 /a  name\xff");
        row.renumber(1..=3, |id| id % 1000 * 1_000_000);
        assert_eq!(row.0.concat(), b"   0: 0A 999000000        0 7 /a  name\xff");
        row.set(2, 5);
        assert_eq!(row.0.concat(), b"   0: 0A         5        0 7 /a  name\xff");
    }

    #[test]
    fn locks_of_all_nodes_have_one_sequence() {
        let rows = b"1: POSIX 7\n1: -> POSIX 8\n12: FLOCK 9\n1: POSIX 3\n";
        assert_eq!(numbered(rows), b"1: POSIX 7\n1: -> POSIX 8\n2: FLOCK 9\n3: POSIX 3\n");
    }
}
