//! The node's baseline: all that its programs are shown of their processor, so that they can go on at nodes with other ones.
//!
//! The shim makes a trap of each `cpuid` in the files that it maps, and asks here where those are. A process that gets other code has *left*
//! the baseline, until its next exec.

use crate::call::DoorbellCall;
use crate::node::{Node, lock};
use dunix_cpuid_sites::Unknown;
use dunix_guest_abi::doorbell::CPUID_SITES_MAX;
use dunix_ids::Pid;
use dunix_linux::{Errno, Result, scm};
use dunix_wire::processes::processor::{Baseline, Processor};
use rustix::fs::{AtFlags, FileType, StatxFlags, statx};
use rustix::net::{SendFlags, send};
use std::collections::HashMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// Of so many files it is known where they ask; with one more all are searched anew.
const FILES_MAX: usize = 1 << 14;
/// Most files that are searched at a time; others wait.
const SEARCHES_MAX: usize = 4;

/// Device, inode, size, and the times of the last changes of data and of attributes.
type Version = ([u32; 2], u64, u64, [(i64, u32); 2]);
type Found = Arc<std::result::Result<Vec<u64>, Unknown>>;

/// Where files have `cpuid`.
pub(crate) struct Sites {
    known: Mutex<HashMap<Version, Found>>,
    searches: Semaphore,
}

impl Default for Sites {
    fn default() -> Sites {
        Sites { known: Mutex::default(), searches: Semaphore::new(SEARCHES_MAX) }
    }
}

impl Sites {
    fn known(&self, version: &Version) -> Option<Found> {
        lock(&self.known).get(version).cloned()
    }

    /// Blocks on the file.
    fn search(&self, file: &File, version: Version) -> Found {
        // Many programs begin with the same files at once.
        self.known(&version).unwrap_or_else(|| {
            let found = Arc::new(dunix_cpuid_sites::find(file));
            let mut known = lock(&self.known);
            if known.len() >= FILES_MAX {
                known.clear();
            }
            if !matches!(*found, Err(Unknown::Unread(_))) {
                known.insert(version, found.clone());
            }
            found
        })
    }
}

/// By what the kernel knows, which has just mapped it: nobody waits for the tree.
fn version_of(file: &OwnedFd) -> Result<Version> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let it = statx(file, c"", flags, StatxFlags::BASIC_STATS)?;
    let times = [it.stx_mtime, it.stx_ctime].map(|time| (time.tv_sec, time.tv_nsec));
    let version = ([it.stx_dev_major, it.stx_dev_minor], it.stx_ino, it.stx_size, times);
    FileType::from_raw_mode(it.stx_mode.into()).is_file().then_some(version).ok_or(Errno::NOEXEC)
}

impl Node {
    /// Both ends of a [`BOOT_FD`](dunix_guest_abi::doorbell::BOOT_FD): the daemon's, and the guest's.
    pub(crate) fn boot_socket(&self) -> Result<(OwnedFd, OwnedFd)> {
        let (own, guests) = scm::packet_pair()?;
        if self.baseline.is_some() {
            send(&own, &[1], SendFlags::DONTWAIT)?;
        }
        Ok((own, guests))
    }

    /// What a process of this node needs of another one's processors.
    pub(crate) fn needs(&self, is_within_baseline: bool) -> Processor {
        let baseline = self.baseline.filter(|_| is_within_baseline);
        baseline.map_or(self.processor, |baseline| baseline.needs(&self.processor))
    }

    /// Whether a process that comes with these needs is within the baseline here.
    pub(crate) fn keeps_baseline(&self, needs: &Processor) -> bool {
        self.baseline.is_some() && self.needs(true) == *needs
    }

    pub(crate) fn is_within_baseline(&self, pid: Pid) -> bool {
        self.look(|state| state.locals.get(&pid).is_some_and(|local| local.is_within_baseline))
    }

    /// `/proc/cpuinfo` without the flags that the baseline hides.
    pub(crate) async fn shown_processors(&self) -> Result<Vec<u8>> {
        let baseline = self.baseline.ok_or(Errno::NOENT)?;
        let read = self.runtime.spawn_blocking(|| dunix_linux::read_text("/proc/cpuinfo")).await;
        let text = read.ok().and_then(std::io::Result::ok).ok_or(Errno::IO)?;
        Ok(without_hidden_flags(baseline, &text).into_bytes())
    }

    /// Answers `OP_CPUID_SITES`.
    pub(crate) fn handle_cpuid_sites(self: &Arc<Node>, call: DoorbellCall) {
        let taken = self.baseline.ok_or(Errno::NOSYS).and_then(|_| call.take_fd(call.int_arg(1)));
        let (version, file) = match taken.and_then(|file| Ok((version_of(&file)?, file))) {
            Ok(both) => both,
            Err(errno) => return call.refuse(errno),
        };
        if let Some(found) = self.sites.known(&version) {
            return self.tell_sites(call, &found);
        }
        let node = self.clone();
        self.runtime.spawn(async move {
            let _turn = node.sites.searches.acquire().await;
            let searcher = node.clone();
            let search =
                move || searcher.tell_sites(call, &searcher.sites.search(&file.into(), version));
            // Its call is answered when it is dropped.
            let _ = node.runtime.spawn_blocking(search).await;
        });
    }

    fn tell_sites(&self, call: DoorbellCall, found: &Found) {
        let all = match &**found {
            Ok(all) => all,
            Err(why) => {
                let link = crate::host::link(call.host_tid(), &format!("fd/{}", call.int_arg(1)));
                let name = link.unwrap_or_default();
                self.leave_baseline(
                    &call,
                    &format!("it maps {}, which {why}", name.escape_ascii()),
                );
                return call.refuse(Errno::NOEXEC);
            }
        };
        let wanted = all.iter().filter(|site| (call.arg(2)..call.arg(3)).contains(site));
        let words: Vec<_> = wanted.take(CPUID_SITES_MAX).map(|site| site.to_ne_bytes()).collect();
        let written = match words.is_empty() {
            true => Ok(()),
            false => call.memory().write(call.arg(4), words.as_flattened()),
        };
        call.conclude(written.and_then(|()| i64::try_from(words.len()).map_err(|_| Errno::RANGE)));
    }

    /// Answers `OP_LEAVE_BASELINE`.
    pub(crate) fn handle_leave_baseline(&self, call: DoorbellCall) {
        let why = match call.arg(1) {
            0 => "it has code that is not a program's or a library's",
            _ => "it uses protection keys",
        };
        self.leave_baseline(&call, why);
        call.answer(0);
    }

    fn leave_baseline(&self, call: &DoorbellCall, why: &str) {
        let Ok(caller) = call.caller() else { return };
        let was_within = self.with(|state, _| {
            state.locals.get_mut(&caller.pid).map(|it| std::mem::take(&mut it.is_within_baseline))
        });
        if was_within == Some(true) {
            self.note(
                caller.pid,
                format!(
                    "has left the baseline, and goes only to processors like this node's: {why}"
                ),
            );
        }
    }
}

fn without_hidden_flags(baseline: Baseline, text: &str) -> String {
    let shown = |line: &str| match line.split_once(':') {
        Some((name, flags)) if name.trim_end() == "flags" => {
            let flags = flags.split_whitespace().filter(|flag| !baseline.hides(flag));
            format!("{name}: {}\n", flags.collect::<Vec<_>>().join(" "))
        }
        _ => format!("{line}\n"),
    };
    text.lines().map(shown).collect()
}
