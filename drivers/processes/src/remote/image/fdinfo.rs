//! What `/proc/<pid>/fdinfo` tells of descriptors (proc_pid_fdinfo(5)).

use super::capture::Unmovable;
use dunix_linux::Errno;
use dunix_linux::shortage::or_nothing;
use dunix_wire::checkpoint::DescriptionLock;
use dunix_wire::processes::image::EpollMember;
use dunix_wire::processes::resident::HeldLock;
use rustix::fs::{Stat, major, minor};

/// One descriptor of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Descriptor {
    pub(crate) number: i32,
    /// Its status flags, and `O_CLOEXEC`.
    pub(crate) flags: u32,
}

/// The descriptors of a process in the order of their numbers, at most `max`.
pub(crate) fn descriptors(host_pid: u32, max: usize) -> Result<Vec<Descriptor>, Unmovable> {
    let folder = format!("/proc/{host_pid}/fdinfo");
    let entries = or_nothing(std::fs::read_dir(folder).map(Some))?.ok_or(Errno::SRCH)?;
    let mut found = Vec::new();
    for entry in entries {
        let entry = or_nothing(entry.map(Some))?.ok_or(Errno::SRCH)?;
        let Some(number) = entry.file_name().to_str().and_then(|n| n.parse().ok()) else {
            continue;
        };
        let info = or_nothing(dunix_linux::read_text(entry.path()).map(Some))?;
        let Some(info) = info else { continue };
        found.push(Descriptor { number, flags: flags(&info) });
        if found.len() > max {
            return Err(Unmovable::TooMany);
        }
    }
    found.sort_unstable_by_key(|descriptor| descriptor.number);
    Ok(found)
}

/// All that is told of one descriptor.
pub(crate) fn of(host_pid: u32, number: i32) -> Result<String, Errno> {
    dunix_linux::read_text(format!("/proc/{host_pid}/fdinfo/{number}"))
        .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::BADF))
}

/// The descriptor's status flags, and `O_CLOEXEC`.
pub(crate) fn flags(info: &str) -> u32 {
    octal(info, "flags:").unwrap_or(0)
}

/// A number behind a name: decimal.
pub(crate) fn number(info: &str, name: &str) -> Option<u64> {
    line(info, name)?.parse().ok()
}

/// A number behind a name: octal.
pub(super) fn octal(info: &str, name: &str) -> Option<u32> {
    u32::from_str_radix(line(info, name)?, 8).ok()
}

/// A number behind a name: hexadecimal.
pub(super) fn hexadecimal(info: &str, name: &str) -> Option<u64> {
    u64::from_str_radix(line(info, name)?, 16).ok()
}

/// Seconds and nanoseconds behind a name, in nanoseconds.
pub(super) fn time_ns(info: &str, name: &str) -> Option<u64> {
    let (seconds, rest) = line(info, name)?.strip_circumfix('(', ')')?.split_once(',')?;
    let seconds: u64 = seconds.trim().parse().ok()?;
    seconds.checked_mul(1_000_000_000)?.checked_add(rest.trim().parse().ok()?)
}

/// Whether an inotify instance watches a file.
pub(super) fn is_watching(info: &str, file: &Stat) -> bool {
    // As the kernel numbers devices within itself.
    let device = major(file.st_dev) << 20 | minor(file.st_dev);
    info.contains(&format!(" ino:{:x} sdev:{device:x} ", file.st_ino))
}

/// The members of an epoll set, each with the inode of what it watches.
pub(super) fn epoll_members(info: &str) -> Option<Vec<(EpollMember, u64)>> {
    let lines = info.lines().filter(|line| line.starts_with("tfd:"));
    lines
        .map(|line| {
            let mut words = line.split_whitespace();
            let mut value = |name: &str| {
                let word = words.next()?;
                if word == name { words.next() } else { word.strip_prefix(name) }
            };
            let fd = value("tfd:")?.parse().ok()?;
            let events = u32::from_str_radix(value("events:")?, 16).ok()?;
            let data = u64::from_str_radix(value("data:")?, 16).ok()?;
            value("pos:")?;
            let inode = u64::from_str_radix(value("ino:")?, 16).ok()?;
            Some((EpollMember { fd, events, data, duplicate: None }, inode))
        })
        .collect()
}

/// The bytes of the `struct epoll_event` with which a process's epoll set watches its descriptor; `ENOENT` if it does not.
pub(crate) fn event_in(host_pid: u32, set: i32, fd: i32) -> Result<Vec<u8>, Errno> {
    let members = epoll_members(&of(host_pid, set)?).ok_or(Errno::PROTO)?;
    let (member, _) = members.into_iter().find(|(it, _)| it.fd == fd).ok_or(Errno::NOENT)?;
    Ok(member.events.to_ne_bytes().into_iter().chain(member.data.to_ne_bytes()).collect())
}

/// A lock of a part of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PartLock {
    pub(super) is_exclusive: bool,
    pub(super) first: u64,
    /// `i64::MAX` for all to come.
    pub(super) last: u64,
}

/// Whether there is a lock by the descriptor, of the sort that the kernel calls `POSIX` (`F_SETLK`), `OFDLCK` (`F_OFD_SETLK`) or `FLOCK`.
pub(super) fn has_lock(info: &str, sort: &str) -> bool {
    let mut locks = info.lines().filter_map(|line| line.strip_prefix("lock:"));
    locks.any(|lock| lock.split_whitespace().nth(1) == Some(sort))
}

/// The locks of the process itself on the descriptor's file (`F_SETLK`), those that it got by this descriptor.
pub(super) fn part_locks(info: &str) -> Option<Vec<PartLock>> {
    locks(info, "POSIX")
}

/// The locks of the description that `fd` is of (flock(2), `F_OFD_SETLK`).
pub(super) fn description_locks(info: &str, fd: i32) -> Option<Vec<DescriptionLock>> {
    let mut found = Vec::new();
    for (sort, is_whole) in [("FLOCK", true), ("OFDLCK", false)] {
        for PartLock { is_exclusive, first, last } in locks(info, sort)? {
            let lock = HeldLock { fd, is_exclusive, first, last };
            found.push(DescriptionLock { lock, is_whole });
        }
    }
    Some(found)
}

/// The locks of a [sort](has_lock) by the descriptor.
fn locks(info: &str, sort: &str) -> Option<Vec<PartLock>> {
    let lines = info.lines().filter_map(|line| line.strip_prefix("lock:"));
    lines
        .filter(|line| line.split_whitespace().nth(1) == Some(sort))
        .map(|line| {
            let mut words = line.split_whitespace().skip(3);
            let is_exclusive = match words.next()? {
                "WRITE" => true,
                "READ" => false,
                _ => return None,
            };
            let first = words.nth(2)?.parse().ok()?;
            let last = match words.next()? {
                "EOF" => i64::MAX.cast_unsigned(),
                last => last.parse().ok()?,
            };
            Some(PartLock { is_exclusive, first, last })
        })
        .collect()
}

fn line<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    Some(info.lines().find_map(|line| line.strip_prefix(name))?.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_kernel_writes_is_read() {
        let info = "pos:\t0\nflags:\t02004002\nmnt_id:\t15\nino:\t1053\nclockid: 1\nticks: 2\n\
                    settime flags: 00\nit_value: (3, 250)\nit_interval: (1, 0)\n";
        assert_eq!(flags(info), 0o2_004_002);
        assert_eq!(number(info, "clockid:"), Some(1));
        assert_eq!(number(info, "ticks:"), Some(2));
        assert_eq!(time_ns(info, "it_value:"), Some(3_000_000_250));
        assert_eq!(octal(info, "settime flags:"), Some(0));
        assert_eq!(time_ns(info, "missing:"), None);
        assert_eq!(hexadecimal("sigmask:\t0000000000000200\n", "sigmask:"), Some(0x200));
    }

    #[test]
    fn locks_are_read() {
        let info = "pos:\t0\nlock:\t1: POSIX  ADVISORY  WRITE 17 00:2d:99 0 EOF\n\
            lock:\t2: POSIX  ADVISORY  READ  17 00:2d:99 5 9\nlock:\t3: FLOCK  ADVISORY  WRITE 17 00:2d:99 0 EOF\n";
        let all = PartLock { is_exclusive: true, first: 0, last: i64::MAX.cast_unsigned() };
        let some = PartLock { is_exclusive: false, first: 5, last: 9 };
        assert_eq!(part_locks(info), Some(vec![all, some]));
        assert_eq!(locks(info, "FLOCK"), Some(vec![all]));
        assert!(has_lock(info, "POSIX") && has_lock(info, "FLOCK") && !has_lock(info, "OFDLCK"));
        assert_eq!(part_locks("lock:\t1: POSIX  ADVISORY  NONE 17 00:2d:99 0 9\n"), None);
    }

    #[test]
    fn members_of_a_set_are_read() {
        let info = "pos:\t0\nflags:\t02\n\
            tfd:        4 events:       19 data:      fffffffff00000004  pos:0 ino:1d sdev:e\n";
        assert_eq!(epoll_members(info), None, "more bits than data has");
        let info = "tfd:        4 events: 80000019 data: ffffffff00000004  pos:0 ino:1d sdev:e\n";
        let member = EpollMember {
            fd: 4,
            events: 0x8000_0019,
            data: 0xffff_ffff_0000_0004,
            duplicate: None,
        };
        assert_eq!(epoll_members(info), Some(vec![(member, 0x1d)]));
    }

    #[test]
    fn a_descriptor_that_cannot_be_read_about_is_not_left_out() {
        // The folder opens, and nothing in it.
        dunix_linux::shortage::with_free_descriptors(1, || {
            let found = descriptors(std::process::id(), 100);
            std::assert_matches!(found, Err(Unmovable::Host(Errno::MFILE)));
        });
    }
}
