//! The files about a process that runs here, or is a zombie here.

use super::ProcFacts;
use super::descriptors::{DESCRIBED, descriptor_in};
use super::place::{FILES, LINKS};
use crate::host::{ADMINISTER, link};
use crate::node::Node;
use dunix_guest_abi::PTS_MAJOR;
use dunix_guest_abi::arena::join_device;
use dunix_guest_abi::proc_text::{MOUNT_GROWTH_BYTES, Names, mountinfo, stat, status};
use dunix_ids::Pid;
use dunix_linux::Errno;
use dunix_proc_table::HostTarget;
use dunix_wire::processes::procfs::{PROC_PATH_BYTES_MAX, PROC_TEXT_BYTES_MAX};
use dunix_wire::processes::{
    Credentials, ProcFile, ProcQuestion, ProcessSummary, RunState, Rusage,
};
use std::fmt::Write;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// Clock ticks a second (`USER_HZ`).
const TICKS: u64 = 100;
/// By how much a text grows at most when it is rewritten.
const GROWTH_BYTES: usize = 512;

/// What the fabric knows of a process.
pub(super) struct About {
    id: Pid,
    process: ProcessSummary,
    credentials: Credentials,
    terminal: Option<(u32, Pid)>,
    used: (Rusage, Rusage),
    peaks_kib: [u64; 2],
    /// It is the first thread, which has ended before the others.
    has_ended: bool,
    tracer: Option<Pid>,
    ids_base: u32,
    facts: ProcFacts,
}

/// When the kernel started, in seconds since 1970 (`/proc/stat`).
pub(super) fn boot_time() -> u64 {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("btime "));
    line.and_then(|word| word.trim().parse().ok()).unwrap_or(0)
}

impl About {
    pub(super) fn names(&self) -> Names<'_> {
        let process = &self.process;
        let started = process.started_seconds;
        let since = started.saturating_sub(self.facts.clock_zero_s).max(1);
        let (used, children) = (&self.used.0.0, &self.used.1.0);
        Names {
            id: self.id.get(),
            pid: process.pid.get(),
            parent: process.ppid,
            tracer: self.tracer.map_or(0, Pid::get),
            group: process.pgid.get(),
            session: process.sid.get(),
            terminal: self.terminal.map_or(0, |(pts, _)| join_device(PTS_MAJOR, pts)),
            foreground: self.terminal.map_or(-1, |(_, group)| group.get().cast_signed()),
            start_ticks: if started == 0 { 0 } else { since.saturating_mul(TICKS) },
            used_ticks: [
                ticks(used[0], used[1]),
                ticks(used[2], used[3]),
                ticks(children[0], children[1]),
                ticks(children[2], children[3]),
            ],
            // By their places in `struct rusage`.
            faults: [used[8], children[8], used[9], children[9]],
            switches: [used[16], used[17]],
            peaks_kib: self.peaks_kib,
            ids_base: 0,
            signals: None,
            has_ended: self.has_ended,
            node: &self.facts.node_name,
        }
    }

    /// What the host would say in `stat`, had it the process: of zombies, and those that start or end.
    fn bare_stat(&self) -> String {
        let letter = if self.process.state == RunState::Zombie { 'Z' } else { 'S' };
        // Beyond what is rewritten, one thread, and all else nothing.
        let mut text = format!("0 ({}) {letter} 0 0 0 0 0", self.process.comm);
        for field in 9..=52 {
            let value = match field {
                18 => 20,
                20 => 1,
                _ => 0,
            };
            let _ = write!(text, " {value}");
        }
        text.push('\n');
        text
    }

    /// The same for `status`.
    fn bare_status(&self) -> String {
        const NONE: &str = "0000000000000000";
        let state =
            if self.process.state == RunState::Zombie { "Z (zombie)" } else { "S (sleeping)" };
        let Credentials { uid, euid, suid, gids, .. } = self.credentials;
        let [uids, gids] = [[uid, euid, suid], gids].map(|ids| {
            let [real, effective, saved] = ids.map(|id| id.saturating_add(self.ids_base));
            format!("{real}\t{effective}\t{saved}\t{effective}")
        });
        let name = self.process.comm.replace('\\', "\\\\").replace('\n', "\\n");
        format!(
            "Name:\t{name}\nState:\t{state}\nTgid:\t0\nNgid:\t0\nPid:\t0\nPPid:\t0\nTracerPid:\t0\n\
             Uid:\t{uids}\nGid:\t{gids}\nFDSize:\t0\nGroups:\t \n\
             Threads:\t1\nSigPnd:\t{NONE}\nShdPnd:\t{NONE}\nSigBlk:\t{NONE}\nSigIgn:\t{NONE}\nSigCgt:\t{NONE}\n\
             voluntary_ctxt_switches:\t0\nnonvoluntary_ctxt_switches:\t0\n"
        )
    }
}

impl Node {
    /// Composes a file about a process of this node. `ESRCH`: it is not here; `ENOENT`: no such file.
    pub(crate) async fn proc_file(
        self: &Arc<Node>,
        question: ProcQuestion,
    ) -> Result<ProcFile, Errno> {
        if question.path.len() > PROC_PATH_BYTES_MAX {
            return Err(Errno::NOENT);
        }
        let terminal = if question.contents && question.path == b"stat" {
            let pid = self.look(|state| state.table.process_of(question.id));
            self.terminal_of(pid.unwrap_or(question.id)).await
        } else {
            None
        };
        let host_pid = || self.look(|state| state.host_pid(state.table.process_of(question.id)?));
        let (node, asked, before) = (self.clone(), question.clone(), host_pid());
        let descriptor = descriptor_in(&question);
        let object = descriptor.and_then(|(number, _)| self.object_of(question.id, number));
        let compose = move || node.compose(&asked, terminal);
        // What is in the host's files and folders waits for locks of the process that they tell of.
        let mut file = if question.contents || question.path.contains(&b'/') {
            self.runtime.spawn_blocking(compose).await.unwrap_or(Err(Errno::IO))?
        } else {
            compose()?
        };
        let Some((_, from)) = descriptor else { return Ok(file) };
        if let Some(object) = object {
            if let Some(mut description) = self.description_from_home(object).await {
                file.contents = description.split_off(from);
                return Ok(file);
            }
            // A home forgets an object when its process has come there, and this node hears of that later.
            self.see_off(question.id).await;
        }
        // If it has left, what was looked at may only have stood for an object.
        if host_pid() == before { Ok(file) } else { Err(Errno::SRCH) }
    }

    pub(super) fn about(
        &self,
        id: Pid,
        pid: Pid,
        terminal: Option<(u32, Pid)>,
    ) -> Result<About, Errno> {
        let known = self.look(|state| {
            let table = &state.table;
            Some((table.summary(pid)?, table.credentials(pid)?, table.used_beside(pid)?))
        });
        let (process, credentials, used) = known.ok_or(Errno::SRCH)?;
        let (ids_base, facts) = (self.ids_base, self.proc_facts());
        let has_ended =
            self.look(|state| state.locals.get(&id).is_some_and(|it| it.lacks_first_thread));
        let tracer = self.tracing.tracer_of(pid);
        let peaks_kib = self.earlier_peaks_kib(pid);
        Ok(About {
            id,
            process,
            credentials,
            terminal,
            used,
            peaks_kib,
            has_ended,
            tracer,
            ids_base,
            facts,
        })
    }

    fn compose(
        &self,
        question: &ProcQuestion,
        terminal: Option<(u32, Pid)>,
    ) -> Result<ProcFile, Errno> {
        let id = question.id;
        if id == Pid::INIT {
            return self.compose_init(question);
        }
        let pid = self.look(|state| state.table.process_of(id)).ok_or(Errno::SRCH)?;
        let mut about = self.about(id, pid, terminal)?;
        if question.as_thread && id != pid {
            // What the process has used at earlier nodes counts as its first thread's.
            about.used.0 = Rusage::default();
        }
        let without_host = || {
            let (uid, gid) = (about.credentials.euid, about.credentials.gids[1]);
            let (needs, contents) = (Some((gid, 0)), bare(&about, question)?);
            Ok(ProcFile { process: pid, uid, gid, mode: 0, needs, contents })
        };
        let is_ending = self.look(|state| state.locals.get(&pid).is_some_and(|it| it.is_ending));
        let Some(host) = about.process.host_pid.filter(|_| !is_ending) else {
            return without_host();
        };
        let thread = match self.look(|state| state.table.to_host(id)).ok_or(Errno::SRCH)? {
            HostTarget::Process(host) | HostTarget::Thread { thread: host, .. } => host,
        };
        let folder = if question.as_thread {
            format!("/proc/{host}/task/{thread}")
        } else {
            format!("/proc/{thread}")
        };
        let owner = owner_of(&folder, &question.path);
        let guest = |id: u32| id.saturating_sub(self.ids_base);
        let contents = if question.contents && owner.is_ok() {
            self.contents(&about, host, &folder, question)
        } else {
            Ok(Vec::new())
        };
        // It may have got privileges meanwhile, or given them up.
        let is_roots = owner.as_ref().is_ok_and(|owner| guest(owner.uid()) == 0);
        let owner = if is_roots { owner } else { owner.and(owner_of(&folder, &question.path)) };
        let needs = if question.contents && !is_roots { self.needs_of(thread) } else { None };
        let is_reaped = (owner.is_err() || contents.is_err())
            && !std::fs::exists(format!("/proc/{host}")).unwrap_or(true);
        // It may have left while it was read, and its number at the host have become another's.
        if self.look(|state| state.host_pid(pid)) != Some(host) {
            return Err(Errno::SRCH);
        }
        if is_reaped {
            // Its end is about to be known here.
            return without_host();
        }
        let (owner, contents) = (owner?, contents?);
        let (uid, gid) = (guest(owner.uid()), guest(owner.gid()));
        Ok(ProcFile { process: pid, uid, gid, mode: owner.mode() & 0o777, needs, contents })
    }

    /// See [`ProcFile::needs`].
    fn needs_of(&self, host_tid: u32) -> Option<(u32, u64)> {
        let its = self.rights_of_any(host_tid).ok()?;
        let is_plain = its.uids == [its.uids[0]; 3] && its.gids == [its.gids[0]; 3];
        // That one alone is lent to the shim while a program starts.
        let capabilities = if its.permitted == ADMINISTER { 0 } else { its.permitted };
        is_plain.then_some((its.gids[0], capabilities))
    }

    fn contents(
        &self,
        about: &About,
        host: u32,
        folder: &str,
        question: &ProcQuestion,
    ) -> Result<Vec<u8>, Errno> {
        let pid = about.process.pid;
        let name = std::str::from_utf8(&question.path).map_err(|_| Errno::NOENT)?;
        let read = |path: &str| read(path, question.from);
        match name {
            "stat" | "status" => {
                let names = Names { ids_base: self.ids_base, ..about.names() };
                let mut text = read(&format!("{folder}/{name}"))?;
                if self.is_held_up(pid, folder) {
                    show_running(name, &mut text);
                }
                rewritten(name, &text, &names)
            }
            "cgroup" => Ok(b"0::/\n".to_vec()),
            "task" => {
                let threads = self.look(|state| state.table.threads_of(pid));
                Ok(listed(threads.into_iter().map(|id| id.to_string())))
            }
            "fd" | "fdinfo" => numbers_in(&format!("{folder}/fd")),
            "mountinfo" => self.mounts_in(&read(&format!("{folder}/{name}"))?),
            "children" => {
                let children = self.look(|state| state.table.children_of(about.id));
                Ok(children.iter().flat_map(|child| format!("{child} ").into_bytes()).collect())
            }
            "exe" => self.program_link(pid),
            _ if LINKS.contains(&name) => link(host, name),
            _ if FILES.iter().any(|(file, _)| *file == name) => read(&format!("{folder}/{name}")),
            _ => match name.split_once('/').map(|(kind, number)| (kind, number.parse::<u32>())) {
                Some(("fd", Ok(number))) => {
                    Ok(self.arena.shown_link(link(host, &format!("fd/{number}"))?))
                }
                Some((DESCRIBED, Ok(number))) => self.describe_here(host, number),
                Some(("fdinfo", Ok(number))) => read(&format!("{folder}/fdinfo/{number}")),
                _ => Err(Errno::NOENT),
            },
        }
    }

    /// The name that a process's program has, or had.
    fn program_link(&self, pid: Pid) -> Result<Vec<u8>, Errno> {
        let known = self
            .look(|state| state.locals.get(&pid).map(|it| (it.exe.clone(), it.exe_path.clone())));
        let (exe, started_by) = known.ok_or(Errno::NOENT)?;
        let Some(exe) = exe else { return Ok(started_by.to_vec()) };
        self.link_to_program(&exe)
    }

    /// A text of `mountinfo` in which the tree and volumes have the fabric's numbers.
    fn mounts_in(&self, text: &[u8]) -> Result<Vec<u8>, Errno> {
        let lines = text.split(|byte| *byte == b'\n').count();
        let mut out = vec![0; text.len() + lines * MOUNT_GROWTH_BYTES];
        let shown = |own: u32| u32::try_from(self.arena.shown_device(own.into())).ok();
        let used = mountinfo(text, shown, &mut out).ok_or(Errno::IO)?;
        out.truncate(used);
        Ok(out)
    }

    /// Whether a thread sleeps on business that is not its program's: it moves, or waits for this daemon. Natively it would run.
    fn is_held_up(&self, pid: Pid, folder: &str) -> bool {
        /// Where the kernel has a thread wait that rings the doorbell, or lacks a page.
        const WAITS: [&str; 2] = ["seccomp_do_user_notification", "handle_userfault"];
        self.look(|state| state.is_moving(pid)) || {
            let place = std::fs::read_to_string(format!("{folder}/wchan")).unwrap_or_default();
            WAITS.iter().any(|wait| place.starts_with(wait))
        }
    }

    /// Process 1, whom no node runs: the parent of roots and orphans, the same on every node.
    fn compose_init(&self, question: &ProcQuestion) -> Result<ProcFile, Errno> {
        let process = ProcessSummary {
            pid: Pid::INIT,
            ppid: 0,
            pgid: Pid::INIT,
            sid: Pid::INIT,
            uid: 0,
            state: RunState::Running,
            threads: 1,
            host_pid: None,
            comm: "dunix".into(),
            arguments: Vec::new(),
            cpu_micros: 0,
            resident_bytes: 0,
            started_seconds: self.proc_facts().clock_zero_s,
        };
        let (ids_base, facts) = (self.ids_base, self.proc_facts());
        let used = Default::default();
        let about = About {
            id: Pid::INIT,
            process,
            credentials: Credentials::of_user(0),
            terminal: None,
            used,
            peaks_kib: [0; 2],
            has_ended: false,
            tracer: None,
            ids_base,
            facts,
        };
        let contents = match question.path.as_slice() {
            _ if !question.contents => Vec::new(),
            b"cmdline" => b"dunix\0".to_vec(),
            b"root" | b"cwd" => b"/".to_vec(),
            b"task" => listed(std::iter::once("1".to_owned())),
            _ => bare(&about, question)?,
        };
        Ok(ProcFile { process: Pid::INIT, uid: 0, gid: 0, mode: 0, needs: None, contents })
    }
}

/// Puts "running" in the place of "sleeping" in `stat` or `status`.
fn show_running(name: &str, text: &mut Vec<u8>) {
    let (before, sleeps, runs): (_, &[u8], &[u8]) = match name {
        "stat" => (text.iter().rposition(|byte| *byte == b')').unwrap_or(0), b") S ", b") R "),
        _ => (0, b"\nState:\tS (sleeping)\n", b"\nState:\tR (running)\n"),
    };
    let found = text[before..].windows(sleeps.len()).position(|window| window == sleeps);
    if let Some(start) = found.map(|at| before + at) {
        text.splice(start..start + sleeps.len(), runs.iter().copied());
    }
}

/// Whose a file about a process is: root's, if the process is not its user's to look into (proc(5)).
fn owner_of(folder: &str, path: &[u8]) -> Result<std::fs::Metadata, Errno> {
    let file = std::str::from_utf8(path).map_err(|_| Errno::NOENT)?;
    let file = if file.starts_with(DESCRIBED) { "fd" } else { file };
    // The host lacks files that are composed here. Their folder would be the user's in any case.
    std::fs::symlink_metadata(format!("{folder}/{file}"))
        .or_else(|_| std::fs::metadata(format!("{folder}/stat")))
        .map_err(|_| Errno::SRCH)
}

/// What is left to tell of a process that the host does not have.
fn bare(about: &About, question: &ProcQuestion) -> Result<Vec<u8>, Errno> {
    if !question.contents {
        return Ok(Vec::new());
    }
    let names = Names { ids_base: about.ids_base, ..about.names() };
    match question.path.as_slice() {
        b"stat" => rewritten("stat", about.bare_stat().as_bytes(), &names),
        b"status" => rewritten("status", about.bare_status().as_bytes(), &names),
        b"comm" => Ok(format!("{}\n", about.process.comm).into_bytes()),
        b"statm" => Ok(b"0 0 0 0 0 0 0\n".to_vec()),
        b"cgroup" => Ok(b"0::/\n".to_vec()),
        b"task" => Ok(listed(std::iter::once(about.process.pid.to_string()))),
        b"oom_score" | b"oom_score_adj" => Ok(b"0\n".to_vec()),
        b"schedstat" => Ok(b"0 0 0\n".to_vec()),
        b"io" => Ok(b"rchar: 0\nwchar: 0\nsyscr: 0\nsyscw: 0\nread_bytes: 0\nwrite_bytes: 0\ncancelled_write_bytes: 0\n".to_vec()),
        b"cmdline" | b"environ" | b"maps" | b"smaps" | b"smaps_rollup" | b"fd" | b"fdinfo" | b"children" | b"wchan" => Ok(Vec::new()),
        _ => Err(Errno::NOENT),
    }
}

fn rewritten(name: &str, text: &[u8], names: &Names<'_>) -> Result<Vec<u8>, Errno> {
    let mut out = vec![0; text.len() + GROWTH_BYTES];
    let used =
        if name == "stat" { stat(text, names, &mut out) } else { status(text, names, &mut out) };
    out.truncate(used.ok_or(Errno::SRCH)?);
    Ok(out)
}

fn read(path: &str, from: u64) -> Result<Vec<u8>, Errno> {
    let mut text = Vec::new();
    let failed = |error: std::io::Error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
    let mut file = std::fs::File::open(path).map_err(failed)?;
    file.seek(SeekFrom::Start(from)).map_err(failed)?;
    file.take(PROC_TEXT_BYTES_MAX as u64).read_to_end(&mut text).map_err(failed)?;
    Ok(text)
}

fn numbers_in(folder: &str) -> Result<Vec<u8>, Errno> {
    let entries = std::fs::read_dir(folder).map_err(|_| Errno::SRCH)?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    let mut numbers: Vec<u32> = names.collect();
    numbers.sort_unstable();
    Ok(listed(numbers.into_iter().map(|number| number.to_string())))
}

fn listed(names: impl Iterator<Item = String>) -> Vec<u8> {
    names.flat_map(|name| [name.into_bytes(), vec![0]].concat()).collect()
}

/// A time of getrusage(2) in ticks.
fn ticks(seconds: u64, micros: u64) -> u64 {
    seconds.saturating_mul(TICKS).saturating_add(micros / (1_000_000 / TICKS))
}

#[cfg(test)]
mod tests {
    use super::show_running;

    #[test]
    fn who_is_held_up_runs() {
        let shown = |name, text: &str| {
            let mut text = text.as_bytes().to_vec();
            show_running(name, &mut text);
            String::from_utf8(text).unwrap()
        };
        assert_eq!(shown("stat", "7 (a) S b) S 1 7 7 0"), "7 (a) S b) R 1 7 7 0");
        assert_eq!(shown("stat", "7 (a) S b) T 1 7 7 0"), "7 (a) S b) T 1 7 7 0");
        assert_eq!(
            shown("status", "Name:\tS\nState:\tS (sleeping)\nTgid:\t7\n"),
            "Name:\tS\nState:\tR (running)\nTgid:\t7\n"
        );
    }
}
