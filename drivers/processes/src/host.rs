//! What the host knows of a guest: `/proc` and descriptors, read as root of the node.

use crate::taken::Taken;
use dunix_guest_abi::{proc_text::PEAKS, tree::without_old_times};
use dunix_linux::shortage::{numbers_in, or_nothing};
use dunix_linux::signal::queue_to_thread;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::{Credentials, Rusage};
use rustix::fs::{AtFlags, OFlags, StatxFlags, StatxTimestamp, fstat, statx};
use rustix::process::{Pid as HostPid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

pub(crate) use dunix_linux::signal::{own_mark, poke};

/// Bytes of this machine's memory and swap space. What is longer has holes, or is on a disk.
pub(crate) fn memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram.saturating_add(info.totalswap).saturating_mul(info.mem_unit.into())
}

/// Whether the host says that a process has no such thread; cheap.
pub(crate) fn lacks_thread(host_pid: u32, tid: u32) -> bool {
    queue_to_thread(host_pid, tid, 0, &own_mark()) == Err(Errno::SRCH)
}

/// Takes a duplicate of a process's descriptor; the number is its allegation. `EACCES` for a file that a guest [serves](crate::taken).
pub(crate) fn take_fd(host_pid: u32, number: RawFd) -> Result<OwnedFd> {
    fd_taker(host_pid)?(number)
}

/// The same for one number after the other.
pub(crate) fn fd_taker(host_pid: u32) -> Result<impl Fn(RawFd) -> Result<OwnedFd>> {
    let process = open_process(host_pid)?;
    Ok(move |number: RawFd| -> Result<OwnedFd> {
        Taken::new(take_fd_by((host_pid, &process), number)?).harmless()
    })
}

/// The same of any file, with the process's users, its ids as guests number them (`base` is their 0), if the kernel tells them by a
/// pidfd.
pub(crate) fn take_fd_and_users(
    host_pid: u32,
    number: RawFd,
    base: u32,
) -> Result<(Taken, Option<Credentials>)> {
    let process = open_process(host_pid)?;
    let id = |id: u32| guest_id(id, base);
    let users = dunix_linux::pidfd::users_of(&process).ok().and_then(|users| {
        // Its capabilities are looked at when it signals.
        let (uid, suid) = (id(users.uid)?, id(users.suid)?);
        let [gid, egid, sgid] = users.gids.map(id);
        Some(Credentials {
            uid,
            suid,
            gids: [gid?, egid?, sgid?],
            ..Credentials::of_user(id(users.euid)?)
        })
    });
    Ok((Taken::new(take_fd_by((host_pid, &process), number)?), users))
}

fn open_process(host_pid: u32) -> Result<OwnedFd> {
    let pid = HostPid::from_raw(host_pid.cast_signed()).ok_or(Errno::SRCH)?;
    pidfd_open(pid, PidfdFlags::empty())
}

fn take_fd_by((host_pid, process): (u32, &OwnedFd), number: RawFd) -> Result<OwnedFd> {
    if number < 0 {
        // The library asserts that there is none.
        return Err(Errno::BADF);
    }
    let take = |thread: &OwnedFd| pidfd_getfd(thread, number, PidfdGetfdFlags::empty());
    match take(process) {
        // Its first thread has ended, and has none. Others are named by `PIDFD_THREAD`, since Linux 6.9.
        Err(Errno::SRCH) => {
            let flags = PidfdFlags::from_bits_retain(OFlags::EXCL.bits());
            let threads = threads_of(host_pid).into_iter();
            let threads = threads.filter_map(|tid| HostPid::from_raw(tid.cast_signed()));
            let mut taken = threads.filter_map(|tid| Some(take(&pidfd_open(tid, flags).ok()?)));
            taken.find(|taken| !matches!(taken, Err(Errno::SRCH))).unwrap_or(Err(Errno::SRCH))
        }
        taken => taken,
    }
}

/// Whether a host thread belongs to a host process.
pub(crate) fn has_thread(host_pid: u32, host_tid: u32) -> bool {
    std::fs::exists(format!("/proc/{host_pid}/task/{host_tid}")).unwrap_or(false)
}

/// [`MOVE_SIGNAL`](dunix_guest_abi::signal::MOVE_SIGNAL) in a set.
const MOVE_BIT: u64 = 1 << (dunix_guest_abi::signal::MOVE_SIGNAL - 1);

/// CAP_KILL in a set.
const SIGNAL_ANY: u64 = 1 << 5;
/// CAP_SYS_PTRACE in a set.
pub(crate) const TRACE_ANY: u64 = 1 << 19;
/// `CAP_SYS_ADMIN`, likewise.
pub(crate) const ADMINISTER: u64 = 1 << 21;

/// More bytes than a file of `/proc/PID` has here, `status` with 65,536 supplementary groups included.
const TEXT_BYTES: u64 = 1 << 20;
/// More than such a file has as a rule.
const FIRST_BYTES: usize = 4096;
/// Bytes of arguments that are shown.
const ARGUMENTS_BYTES: u64 = 4096;

/// The lines of `/proc/<pid>/status` that matter here, as the host says them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub(crate) uids: [u32; 3],
    pub(crate) gids: [u32; 3],
    pub(crate) groups: Vec<u32>,
    pub(crate) umask: u32,
    /// The effective ones, a bit each (capabilities(7)).
    pub(crate) capabilities: u64,
    pub(crate) permitted: u64,
    pub(crate) inheritable: u64,
    pub(crate) bounding: u64,
    pub(crate) ambient: u64,
    pub(crate) no_new_privs: bool,
    /// By which it looks at files.
    pub(crate) fs_ids: [u32; 2],
    /// Without the daemon's own move signal, which means the process where it is.
    pub(crate) signals_pending: u64,
    pub(crate) resident_bytes: u64,
}

impl Status {
    /// Reads a process's status, its ids as guests number them (`base` is their 0).
    pub(crate) fn of(host_pid: u32, base: u32) -> Result<Status> {
        let text = proc_text(host_pid, "status").map_err(|e| proc_errno(&e))?;
        Ok(Status::parse(&text, base))
    }

    /// The same from a text that has been read.
    pub(crate) fn parse(text: &str, base: u32) -> Status {
        let mut status = Status::default();
        for line in text.lines() {
            let Some((name, value)) = line.split_once(':') else { continue };
            let mask = || u64::from_str_radix(value.trim(), 16).unwrap_or(0);
            let ids = || value.split_whitespace().filter_map(|w| guest_id(w.parse().ok()?, base));
            match name {
                "Uid" => {
                    let slots = status.uids.iter_mut().chain(&mut status.fs_ids[..1]);
                    ids().zip(slots).for_each(|(id, slot)| *slot = id);
                }
                "Gid" => {
                    let slots = status.gids.iter_mut().chain(&mut status.fs_ids[1..]);
                    ids().zip(slots).for_each(|(id, slot)| *slot = id);
                }
                "Groups" => status.groups = ids().collect(),
                "Umask" => status.umask = u32::from_str_radix(value.trim(), 8).unwrap_or(0o22),
                "CapEff" => status.capabilities = mask(),
                "CapPrm" => status.permitted = mask(),
                "CapInh" => status.inheritable = mask(),
                "CapBnd" => status.bounding = mask(),
                "CapAmb" => status.ambient = mask(),
                "NoNewPrivs" => status.no_new_privs = value.trim() == "1",
                "SigPnd" | "ShdPnd" => status.signals_pending |= mask() & !MOVE_BIT,
                "VmRSS" => {
                    let kib = value.split_whitespace().next().and_then(|w| w.parse().ok());
                    status.resident_bytes = kib.unwrap_or(0_u64).saturating_mul(1024);
                }
                _ => {}
            }
        }
        status
    }

    /// The users of the process.
    pub(crate) fn credentials(&self) -> Credentials {
        let [uid, euid, suid] = self.uids;
        let is_privileged = self.capabilities & SIGNAL_ANY != 0;
        Credentials { uid, euid, suid, gids: self.gids, is_privileged }
    }
}

/// Whether a process is its user's to look into (prctl(2), `PR_SET_DUMPABLE`); its files in `/proc` are
/// root's if not. One that ends is nobody's.
pub(crate) fn is_dumpable(host_pid: u32) -> bool {
    let owner = |name: &str| {
        let path = format!("/proc/{host_pid}/{name}");
        std::fs::symlink_metadata(path).ok().map(|found| found.uid())
    };
    // A folder that everybody may read is the user's in any case.
    matches!((owner("task"), owner("environ")), (Some(user), Some(owner)) if user == owner)
}

/// A guest's number for an id of the node; ids from outside show as the overflow id.
pub(crate) fn guest_id(id: u32, base: u32) -> Option<u32> {
    Some(id.checked_sub(base).unwrap_or(65534))
}

/// CPU time in microseconds (`/proc/<pid>/stat`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    pub(crate) cpu_micros: u64,
}

/// Clock ticks a second in `/proc` (`USER_HZ`, fixed in the ABI of x86-64).
const TICKS: u64 = 100;

impl Times {
    pub(crate) fn of(host_pid: u32) -> Option<Times> {
        Times::parse(&proc_text(host_pid, "stat").ok()?)
    }

    pub(crate) fn parse(text: &str) -> Option<Times> {
        // The name in parentheses may hold anything: fields are counted from its end.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks: u64 =
            fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
        Some(Times { cpu_micros: ticks.saturating_mul(1_000_000 / TICKS) })
    }
}

/// What a live process has used: CPU time, faults, and the greatest resident set.
pub(crate) fn usage_of(host_pid: u32) -> Rusage {
    usage_by(host_pid, &proc_text(host_pid, "status").unwrap_or_default())
}

/// The same if its `status` has been read.
pub(crate) fn usage_by(host_pid: u32, status: &str) -> Rusage {
    let times = dunix_linux::cpu_clocks::user_and_system(host_pid).unwrap_or_default();
    usage(&proc_text(host_pid, "stat").unwrap_or_default(), status, times)
}

/// The time that a process's first thread has had a processor; zero if that cannot be read
/// (`/proc/PID/schedstat`).
pub(crate) fn processor_time_of(host_pid: u32) -> Duration {
    let text = std::fs::read_to_string(format!("/proc/{host_pid}/schedstat")).unwrap_or_default();
    let nanos = text.split_whitespace().next().and_then(|word| word.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

/// How long all threads of a process together have had a processor or waited for one; zero if that cannot be read
/// (`/proc/PID/task/TID/schedstat`).
pub(crate) fn wanted_time_of(host_pid: u32) -> Duration {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{host_pid}/task")) else {
        return Duration::ZERO;
    };
    threads.flatten().map(|thread| wanted_time(&thread.path().join("schedstat"))).sum()
}

fn wanted_time(path: &std::path::Path) -> Duration {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let nanos = text.split_whitespace().take(2).filter_map(|word| word.parse::<u64>().ok());
    Duration::from_nanos(nanos.sum())
}

/// Bytes of memory that a process needs wherever it is, by its `/proc/PID/status`: its own, and what it may share. Pages of files are
/// not among them: they are read again.
pub(crate) fn held_bytes(status: &str) -> (u64, u64) {
    let bytes = |name| bytes_in(status, name);
    (bytes("RssAnon:") + bytes("VmSwap:"), bytes("RssShmem:"))
}

/// Bytes of huge pages that it has besides, of its machine's pool of those.
pub(crate) fn huge_bytes(status: &str) -> u64 {
    bytes_in(status, "HugetlbPages:")
}

/// Its [`PEAKS`], with those that it had at earlier nodes.
pub(crate) fn peaks_kib(status: &str, earlier: [u64; 2]) -> [u64; 2] {
    std::array::from_fn(|at| (bytes_in(status, PEAKS[at]) / 1024).max(earlier[at]))
}

fn bytes_in(status: &str, name: &str) -> u64 {
    number_in(status, name) * 1024
}

fn number_in(status: &str, name: &str) -> u64 {
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    value.and_then(|value| value.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// The descriptors of a process that are sockets, or objects of its kernel such as epoll sets (`/proc/PID/fd`).
pub(crate) fn objects_of(host_pid: u32) -> impl Iterator<Item = i32> {
    let numbers = std::fs::read_dir(format!("/proc/{host_pid}/fd")).into_iter().flatten().flatten();
    let is_object = |link: &std::path::Path| {
        let link = link.as_os_str().as_encoded_bytes();
        link.starts_with(b"socket:") || link.starts_with(b"anon_inode:")
    };
    numbers
        .filter(move |entry| std::fs::read_link(entry.path()).is_ok_and(|link| is_object(&link)))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The number of a pipe or socket, by the text of its links.
pub(crate) fn number_of(link: &[u8]) -> Option<u32> {
    let number = link.strip_prefix(b"pipe:[").or_else(|| link.strip_prefix(b"socket:["))?;
    std::str::from_utf8(number.strip_suffix(b"]")?).ok()?.parse().ok()
}

/// The numbers (`st_ino`) of the sockets that a process has.
pub(crate) fn sockets_of(host_pid: u32) -> BTreeSet<u64> {
    let links = objects_of(host_pid).filter_map(|fd| link(host_pid, &format!("fd/{fd}")).ok());
    links.filter_map(|link| number_of(&link).map(u64::from)).collect()
}

/// Takes a duplicate of a process's descriptor of a socket, by the socket's number.
pub(crate) fn take_socket(host_pid: u32, number: u64) -> Option<OwnedFd> {
    let is_it = |fd: &i32| {
        let link = link(host_pid, &format!("fd/{fd}"));
        link.is_ok_and(|link| number_of(&link).map(u64::from) == Some(number))
    };
    take_fd(host_pid, objects_of(host_pid).find(is_it)?).ok()
}

/// `times`: as user and as system, finer than `stat` has them.
fn usage(stat: &str, status: &str, times: [Duration; 2]) -> Rusage {
    let fields: Vec<&str> =
        stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|word| word.parse().ok()).unwrap_or(0);
    let mut used = [0_u64; 18];
    for (at, ticks, time) in [(0, field(11), times[0]), (2, field(12), times[1])] {
        // What somebody may have read already is not taken back.
        let time = time.max(Duration::from_micros(u64::saturating_mul(ticks, 1_000_000 / TICKS)));
        (used[at], used[at + 1]) = (time.as_secs(), time.subsec_micros().into());
    }
    used[4] = number_in(status, "VmHWM:");
    // ru_minflt and ru_majflt come after three that Linux does not keep.
    (used[8], used[9]) = (field(7), field(9));
    // Of the first thread only.
    used[16] = number_in(status, "voluntary_ctxt_switches:");
    used[17] = number_in(status, "nonvoluntary_ctxt_switches:");
    Rusage(used)
}

/// The processes that this one sees.
pub(crate) fn all_processes() -> Vec<u32> {
    numbers_in("/proc").unwrap_or_default()
}

/// The threads of a process; none if it has ended.
pub(crate) fn threads_of(host_pid: u32) -> Vec<u32> {
    numbers_in(&format!("/proc/{host_pid}/task")).unwrap_or_default()
}

/// The time of day, in seconds since the epoch.
pub(crate) fn unix_seconds() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

/// The target of one of a process's magic links (`cwd`, `root`, `fd/3`).
pub(crate) fn link(host_pid: u32, name: &str) -> Result<Vec<u8>> {
    let target = rustix::fs::readlink(format!("/proc/{host_pid}/{name}"), Vec::new())?;
    Ok(target.into_bytes())
}

/// The descriptors of a process with the texts of their links; errors as of [`numbers_in`].
pub(crate) fn descriptor_links(host_pid: u32) -> Result<Vec<(RawFd, Vec<u8>)>> {
    let path = format!("/proc/{host_pid}/fd");
    let numbers = numbers_in::<RawFd>(&path)?;
    let Some(folder) = or_nothing(File::open(path).map(Some))? else { return Ok(Vec::new()) };
    let read = |number: RawFd| {
        let link = rustix::fs::readlinkat(&folder, number.to_string(), Vec::new()).ok()?;
        Some((number, link.into_bytes()))
    };
    Ok(numbers.into_iter().filter_map(read).collect())
}

/// The text of a link to a file, which tells if that has lost its last name: the kernel does not know what other nodes have removed.
pub(crate) fn with_removal(mut text: Vec<u8>, is_removed: bool) -> Vec<u8> {
    const DELETED: &[u8] = b" (deleted)";
    if is_removed && text.starts_with(b"/") && !text.ends_with(DELETED) {
        text.extend(DELETED);
    }
    text
}

/// Whether a file has lost its last name. May wait for the tree.
pub(crate) fn is_removed(file: impl AsFd) -> bool {
    rustix::fs::fstat(file).is_ok_and(|stat| stat.st_nlink == 0)
}

/// Reads the first `most` bytes of a file of `/proc/PID`, as a rule in one call.
fn read_proc(host_pid: u32, name: &str, most: u64) -> std::io::Result<Vec<u8>> {
    let mut file = File::open(format!("/proc/{host_pid}/{name}"))?;
    let mut bytes = vec![0; FIRST_BYTES.min(usize::try_from(most).unwrap_or(FIRST_BYTES))];
    let first = file.read(&mut bytes)?;
    let is_full = first == bytes.len();
    bytes.truncate(first);
    // What is shorter than was asked for is all: these files are written for each reader as a whole.
    if is_full {
        file.take(most.saturating_sub(first as u64)).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// Why a file of `/proc/PID` cannot be read; one that is not there means that the process has ended.
pub(crate) fn proc_errno(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).filter(|errno| *errno != Errno::NOENT).unwrap_or(Errno::SRCH)
}

/// Reads a text of `/proc/PID` that is written as a whole, such as `status`.
pub(crate) fn proc_text(host_pid: u32, name: &str) -> std::io::Result<String> {
    read_proc(host_pid, name, TEXT_BYTES).map(String::from_utf8_lossy_owned)
}

/// Arguments for display, at most 4 KiB of them.
pub(crate) fn arguments(host_pid: u32) -> Vec<String> {
    // One that has ended meanwhile has none.
    let bytes = read_proc(host_pid, "cmdline", ARGUMENTS_BYTES).unwrap_or_default();
    let words = bytes.split(|&b| b == 0).map(|w| String::from_utf8_lossy(w).into_owned());
    let mut words: Vec<String> = words.collect();
    if words.last().is_some_and(String::is_empty) {
        words.pop();
    }
    words
}

/// fstat(2), without [old times](dunix_guest_abi::tree::OLD_TIMES). May wait for the tree.
pub(crate) fn status_of_file(file: impl AsFd) -> Result<rustix::fs::Stat> {
    let mut stat = fstat(&file)?;
    if without_old_times(stat.st_blocks.cast_unsigned()).is_some() {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        let now = statx(&file, c"", flags, StatxFlags::BASIC_STATS)?;
        let time = |time: StatxTimestamp| (time.tv_sec, time.tv_nsec.into());
        (stat.st_atime, stat.st_atime_nsec) = time(now.stx_atime);
        (stat.st_mtime, stat.st_mtime_nsec) = time(now.stx_mtime);
        (stat.st_ctime, stat.st_ctime_nsec) = time(now.stx_ctime);
        (stat.st_nlink, stat.st_size) = (now.stx_nlink.into(), now.stx_size.cast_signed());
        stat.st_blocks = without_old_times(now.stx_blocks).unwrap_or(now.stx_blocks).cast_signed();
    }
    Ok(stat)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_read_in_guest_numbers() {
        let text = "Name:\tx\nUmask:\t0027\nUid:\t65536\t66536\t65537\t65536\n\
                    Gid:\t65536\t65536\t5\t65536\nGroups:\t65536 65540 \nVmRSS:\t   12 kB\n\
                    SigPnd:\t0000000000008001\nShdPnd:\t0000000000000200\n";
        let status = Status::parse(text, 65536);
        assert_eq!(status.uids, [0, 1000, 1]);
        assert_eq!(status.gids, [0, 0, 65534]);
        assert_eq!(status.groups, [0, 4]);
        assert_eq!((status.umask, status.resident_bytes), (0o27, 12288));
        assert_eq!(status.signals_pending, 0x201);
        assert_eq!(status.fs_ids, [0, 0]);
    }

    #[test]
    fn usage_is_read_as_rusage_has_it() {
        let stat = "7 (a) R 1 2 3 4 5 6 70 8 9 10 150 50 0 0 20 5 1 0 4242 0 0 0";
        let times = [1507, 499].map(Duration::from_millis);
        let used = usage(stat, "VmPeak:\t 99 kB\nVmHWM:\t  12 kB\n", times).0;
        assert_eq!(used[..5], [1, 507_000, 0, 500_000, 12]);
        assert_eq!((used[8], used[9]), (70, 9));
        assert_eq!(usage("", "", Default::default()).0, [0; 18]);
    }

    #[test]
    fn stat_with_a_hostile_name_is_read() {
        let mut text = "7 (a) b) R 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 5 1 0 4242 0".to_owned();
        text.push_str(" 0 0");
        let times = Times::parse(&text).unwrap();
        assert_eq!(times.cpu_micros, 2_000_000);
    }
}
