//! Measures this node: runnable guests, CPUs, pressure, memory.
//!
//! A program that has just been forked counts as runnable whatever it does: it loads its libraries and
//! waits for files now, and will want a CPU in a moment. One that has ended does not, so a sequence of
//! short programs never looks like as many at once. An older one counts while it waits for a file: on a node with cold caches that is most of the time.
//!
//! Reads the node's own `/proc` (which lists the node's processes only), with
//! `pressure/memory` where the host has it. What cannot be read counts as zero load, or as all the
//! memory there could be: a node that cannot measure itself still takes work.

use crate::memory::{Memory, MemoryLimit};
use dunix_linux::cpu_clocks::thread_time;
use dunix_linux::idlers::{Idlers, REST};
use dunix_placement::yielding_centi;
use dunix_wire::processes::kernel::Series;
use dunix_wire::processes::processor::{Baseline, Processor};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// A sample older than this is taken again when it is needed.
const FRESH: Duration = Duration::from_millis(1);
/// Nor is more than this share of a CPU, or of what the node has of one, spent on sampling (one in so many).
const EFFORT: u32 = 10;
/// A process younger than this counts even while it waits. In ticks of `/proc` (`USER_HZ`, 100 a
/// second on every architecture that matters here).
const YOUNG_TICKS: u64 = 10;
const TICKS_PER_SECOND: u64 = 100;
/// Where the kernel has a process sleep (`/proc/PID/wchan`) for an answer of FUSE, a page, or another's look-up of a name.
const WAITS_FOR_FILES: [&str; 4] =
    ["request_wait_answer", "folio_wait_bit", "d_alloc_parallel", "fuse_lock_inode"];
/// Among pending signals. What remains of a process that has left has it while it waits for a CPU to end.
const SIGKILL_BIT: u64 = 1 << 8;

/// What a node is and where its load is read.
#[derive(Debug, Default)]
pub struct SampleConfig {
    /// CPUs that the node may use, hundredths; `None`: all that the scheduler lets it have.
    pub cpus_centi: Option<u32>,
    /// Memory that it may use; `None`: all of its machine's.
    pub memory: Option<MemoryLimit>,
    /// What its processors can do.
    pub processor: Processor,
    /// What programs are shown of that; `None`: all.
    pub baseline: Option<Baseline>,
    /// Of its kernel.
    pub series: Series,
    /// `cpu.stat` of the control group of its programs (cgroups(7)): while that stands still, none of them is looked at.
    pub cpu_statistics: Option<File>,
    /// Where `/proc` of the node's PID namespace is; `None`: `/proc`.
    pub proc: Option<PathBuf>,
}

/// One measurement; units as in the wire's `LoadEntry`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sample {
    pub(crate) cpus_centi: u32,
    pub(crate) memory_pressure: u16,
    pub(crate) memory: Memory,
}

/// Takes samples, at most one in [`FRESH`], fewer if that costs much.
pub(crate) struct Sampler {
    proc: PathBuf,
    own_pid: u32,
    cpus_centi: u32,
    memory: Option<MemoryLimit>,
    last: Option<Taken>,
    /// The processes that count in the last sample.
    counted: Vec<Counted>,
    /// Those that did not count; none if `proc` is not this process's own.
    idlers: Option<Idlers<()>>,
    cpu_statistics: Option<File>,
    lull: Option<Lull>,
}

/// A time in which no program has had a CPU.
#[derive(Clone, Copy)]
struct Lull {
    used_us: u64,
    since: Instant,
    /// After [`REST`] of it none wanted one either.
    all_sleep: bool,
}

#[derive(Clone, Copy)]
struct Counted {
    pid: u32,
    /// Those that run or wait for a CPU; none: it is young, or waits for a file.
    threads: u32,
    nice: i8,
}

impl Sampler {
    pub(crate) fn new(config: SampleConfig) -> Sampler {
        Sampler {
            idlers: config.proc.is_none().then(Idlers::default),
            proc: config.proc.unwrap_or_else(|| PathBuf::from("/proc")),
            own_pid: std::process::id(),
            cpus_centi: config.cpus_centi.unwrap_or_else(all_cpus).max(1),
            memory: config.memory,
            last: None,
            counted: Vec::new(),
            cpu_statistics: config.cpu_statistics,
            lull: None,
        }
    }

    /// Returns a sample, and whether it was taken just now.
    pub(crate) fn fresh(&mut self, now: Instant) -> (Sample, bool) {
        if let Some(Taken { at, keep, sample }) = self.last
            && now.saturating_duration_since(at) < keep
        {
            return (sample, false);
        }
        // By the wall clock a busy node would keep its samples longest, which change most.
        let start = thread_time();
        self.count_unless_all_sleep(now);
        let sample = Sample {
            cpus_centi: self.cpus_centi,
            memory_pressure: self.memory_pressure(),
            memory: self.memory(),
        };
        let cost = thread_time().saturating_sub(start);
        let keep = FRESH.max(cost.saturating_mul(EFFORT * 100 / self.cpus_centi.min(100)));
        self.last = Some(Taken { at: now, keep, sample });
        (sample, true)
    }

    /// Of the last sample's processes that `counts`: the threads that run or wait for a CPU, and the processes that soon will.
    pub(crate) fn runnable(&self, counts: impl Fn(u32) -> bool) -> (u32, u32) {
        let counted = self.counted.iter().filter(|one| counts(one.pid));
        counted.fold((0, 0), |(running, young), Counted { threads, .. }| {
            (threads.saturating_add(running), young + u32::from(*threads == 0))
        })
    }

    /// What of their running threads gives way to a program of the usual priority; hundredths.
    pub(crate) fn yielding_centi(&self, counts: impl Fn(u32) -> bool) -> u32 {
        let counted = self.counted.iter().filter(|one| counts(one.pid));
        let each = counted.map(|one| one.threads.saturating_mul(yielding_centi(one.nice)));
        each.fold(0, u32::saturating_add)
    }

    /// A process has left since the last sample.
    pub(crate) fn forget(&mut self, pid: u32) {
        self.counted.retain(|one| one.pid != pid);
    }

    /// Does for all programs together what [`Idlers`] does for each.
    fn count_unless_all_sleep(&mut self, now: Instant) {
        let used_us = self.cpu_statistics.as_ref().and_then(used_us_of);
        let lasting = self.lull.filter(|lull| Some(lull.used_us) == used_us);
        if lasting.is_some_and(|lull| lull.all_sleep) {
            return;
        }
        self.counted = self.count(now);
        let since = lasting.map_or(now, |lull| lull.since);
        let all_sleep = self.counted.is_empty() && now.saturating_duration_since(since) >= REST;
        self.lull = used_us.map(|used_us| Lull { used_us, since, all_sleep });
    }

    /// Looks at all processes but this one. Who has slept for long counts again when it has had a CPU.
    fn count(&mut self, now: Instant) -> Vec<Counted> {
        let uptime = dunix_linux::read_text(self.proc.join("uptime"));
        let uptime = uptime.ok().as_deref().and_then(ticks_of);
        let mut counted = Vec::new();
        let all: Vec<u32> = numbers(&self.proc).filter(|pid| *pid != self.own_pid).collect();
        self.idlers.iter_mut().for_each(|idlers| idlers.retain(&all));
        for pid in all {
            if self.idlers.as_mut().is_some_and(|idlers| idlers.known(pid, now).is_some()) {
                continue;
            }
            let process = self.proc.join(pid.to_string());
            let Some(stat) = stat_of(&process) else { continue };
            let runs = self.running_threads(&process, stat);
            let age = uptime.map(|uptime| uptime.saturating_sub(stat.started_ticks));
            let is_young = age.is_some_and(|age| age < YOUNG_TICKS);
            if runs > 0 || stat.state == State::Waits && (is_young || waits_for_file(&process)) {
                counted.push(Counted { pid, threads: runs, nice: stat.nice });
            } else if let Some(idlers) = &mut self.idlers {
                idlers.keep(pid, now, ());
            }
        }
        counted
    }

    fn running_threads(&self, process: &Path, stat: Stat) -> u32 {
        if stat.threads <= 1 {
            return u32::from(stat.state == State::Runs);
        }
        let tasks = process.join("task");
        let threads = numbers(&tasks).filter_map(|tid| stat_of(&tasks.join(tid.to_string())));
        let running = threads.filter(|stat| stat.state == State::Runs);
        u32::try_from(running.count()).unwrap_or(u32::MAX)
    }

    fn memory_pressure(&self) -> u16 {
        let text = dunix_linux::read_text(self.proc.join("pressure/memory")).ok();
        text.as_deref().and_then(pressure_of).unwrap_or(0)
    }

    /// Measures memory alone, now.
    pub(crate) fn memory(&self) -> Memory {
        Memory::measure(&self.proc, self.memory.as_ref())
    }
}

fn all_cpus() -> u32 {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    u32::try_from(cpus).unwrap_or(u32::MAX).saturating_mul(100)
}

#[derive(Clone, Copy)]
struct Taken {
    at: Instant,
    keep: Duration,
    sample: Sample,
}

/// The entries of a directory that are numbers.
fn numbers(directory: &Path) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Runs,
    Waits,
    /// Stopped, killed, or ended and not yet reaped.
    Still,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stat {
    state: State,
    nice: i8,
    threads: u32,
    started_ticks: u64,
}

fn waits_for_file(process: &Path) -> bool {
    let place = dunix_linux::read_text(process.join("wchan")).unwrap_or_default();
    WAITS_FOR_FILES.iter().any(|name| place.starts_with(name))
}

fn stat_of(process: &Path) -> Option<Stat> {
    parse_stat(&dunix_linux::read_text(process.join("stat")).ok()?)
}

/// Reads `/proc/<pid>/stat` (proc(5)): the name may hold anything; after it the state is the first
/// field, the nice value the 17th, the number of threads the 18th, the start the 20th, pending signals the 29th.
fn parse_stat(text: &str) -> Option<Stat> {
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let state = match fields.next()? {
        "R" => State::Runs,
        "S" | "D" | "I" => State::Waits,
        _ => State::Still,
    };
    let nice = fields.nth(15)?.parse().ok()?;
    let threads = fields.next()?.parse().ok()?;
    let started_ticks = fields.nth(1)?.parse().ok()?;
    let pending: u64 = fields.nth(8).and_then(|field| field.parse().ok()).unwrap_or(0);
    let state = if pending & SIGKILL_BIT == 0 { state } else { State::Still };
    Some(Stat { state, nice, threads, started_ticks })
}

/// Reads the first line of `cpu.stat`, `usage_usec 1234`.
fn used_us_of(statistics: &File) -> Option<u64> {
    let mut bytes = [0; 64];
    let read = statistics.read_at(&mut bytes, 0).ok()?;
    let text = std::str::from_utf8(bytes.get(..read)?).ok()?;
    text.lines().next()?.strip_prefix("usage_usec ")?.parse().ok()
}

/// Reads the first field of `/proc/uptime`, `12.34`, as 1234.
fn ticks_of(uptime: &str) -> Option<u64> {
    let (seconds, part) = uptime.split_whitespace().next()?.split_once('.')?;
    let (seconds, part): (u64, u64) = (seconds.parse().ok()?, part.parse().ok()?);
    Some(seconds * TICKS_PER_SECOND + part)
}

/// Reads `some avg10=12.34 ...` as 1234.
fn pressure_of(text: &str) -> Option<u16> {
    let some = text.lines().find_map(|line| line.strip_prefix("some avg10="))?;
    let (whole, part) = some.split_whitespace().next()?.split_once('.')?;
    whole.parse::<u16>().ok()?.checked_mul(100)?.checked_add(part.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_texts_are_read() {
        let stat = "12 (a b) R) S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 21 0 99 5";
        let expected = Stat { state: State::Waits, nice: 16, threads: 21, started_ticks: 99 };
        assert_eq!(parse_stat(stat), Some(expected));
        let killed = parse_stat(&format!("{stat} 0 0 0 0 0 0 0 256 0"));
        assert_eq!(killed, Some(Stat { state: State::Still, ..expected }));
        assert_eq!(parse_stat("12 (cc1) R 1"), None);
        assert_eq!(parse_stat("12 (cc1"), None);
        assert_eq!(ticks_of("12.34 99.00\n"), Some(1234));
        let pressure = "some avg10=12.34 avg60=1.00 avg300=0.10 total=99\nfull avg10=0.00";
        assert_eq!(pressure_of(pressure), Some(1234));
        assert_eq!(pressure_of("some avg10=9999.00"), None);
    }

    #[test]
    fn this_machine_can_be_measured() {
        let mut sampler = Sampler::new(SampleConfig::default());
        let now = Instant::now();
        let (sample, _) = sampler.fresh(now);
        assert!(sample.cpus_centi >= 100 && sample.memory.free < sample.memory.total);
        assert_eq!(sampler.fresh(now), (sample, false), "not measured twice at once");
    }

    fn show(proc: &Path, pid: u32, state: &str, started: u64) {
        let directory = proc.join((1_000_000 + pid).to_string());
        fs::create_dir_all(&directory).expect("writable");
        let between = "0 ".repeat(16);
        let stat = format!("{pid} (x) {state} {between}1 0 {started} 0");
        fs::write(directory.join("stat"), stat).expect("writable");
    }

    #[test]
    fn nobody_is_looked_at_while_all_sleep() {
        let proc = std::env::temp_dir().join(format!("dunix-lull-{}", std::process::id()));
        fs::create_dir_all(&proc).expect("writable");
        let path = proc.join("cpu.stat");
        fs::write(&path, "").expect("writable");
        let cpu_statistics = File::open(&path).ok();
        let config =
            SampleConfig { proc: Some(proc.clone()), cpu_statistics, ..SampleConfig::default() };
        let (mut sampler, mut now) = (Sampler::new(config), Instant::now());
        let steps = [("S", 5), ("R", 5), ("S", 5), ("R", 5), ("R", 6)];
        let running = steps.map(|(state, used_us)| {
            show(&proc, 1, state, 0);
            fs::write(&path, format!("usage_usec {used_us}\nuser_usec 0\n")).expect("writable");
            now += REST * 1000;
            sampler.fresh(now);
            sampler.runnable(|_| true).0
        });
        fs::remove_dir_all(&proc).expect("ours");
        assert_eq!(running, [0, 1, 0, 0, 1]);
    }

    #[test]
    fn a_young_program_counts_and_a_dead_or_idle_one_does_not() {
        let proc = std::env::temp_dir().join(format!("dunix-sample-{}", std::process::id()));
        let programs = [(1, "S", 90), (2, "S", 99), (3, "Z", 99), (4, "R", 99), (5, "R", 1)];
        for (pid, state, started) in programs {
            show(&proc, pid, state, started);
        }
        fs::write(proc.join("uptime"), "1.00 1.00\n").expect("writable");
        let config = SampleConfig { proc: Some(proc.clone()), ..SampleConfig::default() };
        let mut sampler = Sampler::new(config);
        let (_, is_new) = sampler.fresh(Instant::now());
        fs::remove_dir_all(&proc).expect("ours");
        assert!(is_new);
        assert_eq!(sampler.runnable(|_| true), (2, 1));
        assert_eq!(sampler.runnable(|pid| pid != 1_000_002), (2, 0));
        sampler.forget(1_000_004);
        assert_eq!(sampler.runnable(|_| true), (1, 1));
    }

    #[test]
    fn threads_count() {
        let threads: Vec<_> = (0..2)
            .map(|_| {
                let (stop, stopped) = std::sync::mpsc::channel::<()>();
                let spin = move || {
                    let empty = Err(std::sync::mpsc::TryRecvError::Empty);
                    while stopped.try_recv() == empty {
                        std::hint::spin_loop();
                    }
                };
                (stop, std::thread::spawn(spin))
            })
            .collect();
        let mut sampler = Sampler::new(SampleConfig::default());
        // As another process would see this one.
        sampler.own_pid = 0;
        let own = Path::new("/proc/self");
        let stat = stat_of(own).expect("readable");
        assert!(sampler.running_threads(own, stat) >= 2);
        for (stop, thread) in threads {
            drop(stop);
            thread.join().expect("no panic");
        }
    }
}
