//! Paths that symbolic links lead to names of other nodes (path_resolution(7)).
//!
//! Refuses: dots, which stay in the path for the kernel; links below `/proc` and `/dev`, whose text may not be where they lead.

use crate::memory_path::MemoryPath;
use dunix_guest_abi::tree::may_be_far;

/// Room for a path and its zero; longer ones lead nowhere.
pub type Room = [u8; MemoryPath::BYTES];

/// As the kernel's `MAXSYMLINKS`.
pub const LINKS_MAX: u32 = 40;

/// Puts the texts of links in their places in a path, until one [may be another node's](may_be_far); `None` if none is. `follows`: that of
/// its last name, too. `read` is readlink(2) of a path with its zero.
pub fn expand(
    path: &mut Room,
    follows: bool,
    read: impl Fn(&[u8], &mut [u8]) -> Option<usize>,
) -> Option<()> {
    let mut len = path.iter().position(|byte| *byte == 0)?;
    let (mut done, mut links, mut room) = (0, 0..LINKS_MAX, [0_u8; MemoryPath::BYTES]);
    while !path.starts_with(b"/proc/") && !path.starts_with(b"/dev/") {
        let start = (done..len).find(|at| path[*at] != b'/')?;
        let end = (start..len).find(|at| path[*at] == b'/').unwrap_or(len);
        if !follows && path[end..len].iter().all(|byte| *byte == b'/') {
            break;
        }
        let behind = core::mem::take(&mut path[end]);
        let found = read(&path[..=end], &mut room);
        path[end] = behind;
        let Some(bytes) = found else {
            done = end;
            continue;
        };
        links.next()?;
        let text = room.get(..bytes)?;
        done = if text.starts_with(b"/") { 0 } else { start };
        let next_len = done + bytes + (len - end);
        if next_len >= path.len() {
            break;
        }
        path.copy_within(end..=len, done + bytes);
        path[done..done + bytes].copy_from_slice(text);
        len = next_len;
        if may_be_far(text) {
            return Some(());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::String;

    fn read(path: &[u8], to: &mut [u8]) -> Option<usize> {
        let text = match path {
            b"a/near\0" => "../far",
            b"a/../far\0" | b"far\0" | b"/proc/1/cwd\0" => "/dev/shm/x",
            b"other\0" => "/dev/shmem",
            b"shm\0" => "/dev/shm",
            b"loop\0" => "loop",
            _ => return None,
        };
        to[..text.len()].copy_from_slice(text.as_bytes());
        Some(text.len())
    }

    fn expanded(path: &str, follows: bool) -> Option<String> {
        let mut room: Room = [0; MemoryPath::BYTES];
        room[..path.len()].copy_from_slice(path.as_bytes());
        expand(&mut room, follows, read)?;
        Some(room.into_iter().take_while(|byte| *byte != 0).map(char::from).collect())
    }

    #[test]
    fn links_are_followed_as_far_as_the_names_of_nodes() {
        assert_eq!(expanded("a/near", true).as_deref(), Some("/dev/shm/x"));
        assert_eq!(expanded("a/near//b/", false).as_deref(), Some("/dev/shm/x//b/"));
        assert_eq!(expanded("a/near/", false), None);
        assert_eq!(expanded("shm/x", true), None);
        let long = "far/".repeat(MemoryPath::BYTES / 4 - 1);
        for path in ["", "/", "a/b", "other", "loop", "/proc/1/cwd", "/dev/shm/x", long.as_str()] {
            assert_eq!(expanded(path, true), None, "{path}");
        }
    }
}
