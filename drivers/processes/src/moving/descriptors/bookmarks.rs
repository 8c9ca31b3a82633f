//! A process that is reading the list of its own mappings goes on at the same address, as it does when they change. The same offset would be in
//! the middle of another line: the text differs at its next node, if only by the shim's.

use dunix_keeper::protocol::OpenSpec;
use dunix_wire::processes::resident::Bookmark;
use std::os::fd::OwnedFd;

const OWN: &str = "/proc/self/";
const LISTS: [&str; 2] = ["maps", "smaps"];
/// More than is told of two mappings with the longest paths.
const AHEAD_BYTES: usize = 16 << 10;

fn list_at(path: &[u8]) -> Option<&'static str> {
    let name = path.strip_prefix(OWN.as_bytes())?;
    LISTS.into_iter().find(|list| list.as_bytes() == name)
}

/// Where a frozen process is in what it has open as `fd`, if that is such a list and it has begun to read it.
pub(crate) fn bookmark(fd: i32, (list, offset): (&OwnedFd, u64), path: &[u8]) -> Option<Bookmark> {
    list_at(path).filter(|_| offset != 0)?;
    let (mut rest, mut have) = (vec![0; AHEAD_BYTES], 0);
    // The kernel gives a page at a time, and begins with what it has kept for the process.
    while let got @ 1.. = rustix::io::pread(list, &mut rest[have..], offset + have as u64).ok()? {
        have += got;
    }
    let (unread, next) = mappings_in(&rest[..have]).next().unwrap_or((have, u64::MAX));
    Some(Bookmark { fd, next, unread: u32::try_from(unread).ok()? })
}

/// Has the lists be opened at those places. The host process has mapped all, and maps no more until it has opened them.
pub(crate) fn turn_to(bookmarks: &[Bookmark], host_pid: u32, opens: &mut [OpenSpec]) {
    for bookmark in bookmarks {
        if let Some(open) = opens.iter_mut().find(|open| open.numbers.contains(&bookmark.fd))
            && let Some(list) = list_at(&open.path)
            && let Ok(text) = dunix_linux::read_bytes(format!("/proc/{host_pid}/{list}"))
        {
            open.offset = Some(offset_in(&text, bookmark));
        }
    }
}

fn offset_in(text: &[u8], bookmark: &Bookmark) -> u64 {
    let next = mappings_in(text).find(|(_, start)| *start >= bookmark.next);
    (next.map_or(text.len(), |(at, _)| at) as u64).saturating_sub(bookmark.unread.into())
}

/// Where in a text, which may begin within a line, it is told of a mapping, and where that starts.
fn mappings_in(text: &[u8]) -> impl Iterator<Item = (usize, u64)> {
    let start_of = |line: &[u8]| {
        let range = std::str::from_utf8(line.split(|byte| *byte == b' ').next()?).ok()?;
        let (start, end) = range.split_once('-')?;
        u64::from_str_radix(end, 16).ok()?;
        Some((u64::from_str_radix(start, 16).ok()?, start.len() == end.len()))
    };
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let lines = lines.scan(0, |at, line| Some((std::mem::replace(at, *at + line.len()), line)));
    lines.filter_map(move |(at, line)| {
        let (start, is_whole) = start_of(line)?;
        (is_whole || at != 0).then_some((at, start))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_goes_on_in_the_same_line_of_another_text() {
        let tail = "7000-8000 r--p 0 00:01 7 /lib-a\nSize: 4 kB\n9000-a000 rw-p 0 00:00 0\n";
        let there = format!("1000-2000 rw-p 0 00:00 0\n{tail}");
        for offset in 0..=tail.len() {
            let rest = &tail.as_bytes()[offset..];
            let (unread, next) = mappings_in(rest).next().unwrap_or((rest.len(), u64::MAX));
            let bookmark = Bookmark { fd: 3, next, unread: unread.try_into().unwrap() };
            let at = usize::try_from(offset_in(there.as_bytes(), &bookmark)).unwrap();
            assert_eq!(&there.as_bytes()[at..], rest, "{offset}");
        }
    }
}
