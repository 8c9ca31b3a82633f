//! Paths below `/dev/shm` (shm_overview(7)), as the daemon is told them.

/// How they begin.
pub const FOLDER: &[u8; 9] = b"/dev/shm/";

/// A whole path with its zero, whose first name follows [`FOLDER`] at once.
pub struct MemoryPath {
    bytes: [u8; MemoryPath::BYTES],
    len: usize,
}

impl MemoryPath {
    /// Most bytes of one; longer ones are none.
    pub const BYTES: usize = 1024;

    /// A path from the root, if it is `/dev/shm` or begins with it.
    #[must_use]
    pub fn absolute(path: &[u8]) -> Option<MemoryPath> {
        let rest = path.strip_prefix(&FOLDER[..FOLDER.len() - 1])?;
        matches!(rest, [] | [b'/', ..]).then(|| MemoryPath::relative(rest))?
    }

    /// A path from `/dev/shm`, unless it leaves that at once.
    #[must_use]
    pub fn relative(mut path: &[u8]) -> Option<MemoryPath> {
        loop {
            path = match path {
                [b'.', b'.'] | [b'.', b'.', b'/', ..] => return None,
                [b'.'] => &[],
                [b'/', rest @ ..] | [b'.', b'/', rest @ ..] => rest,
                _ => break,
            };
        }
        let len = Some(FOLDER.len() + path.len()).filter(|len| *len < MemoryPath::BYTES)?;
        let mut bytes = [0; MemoryPath::BYTES];
        bytes[..FOLDER.len()].copy_from_slice(FOLDER);
        bytes[FOLDER.len()..len].copy_from_slice(path);
        Some(MemoryPath { bytes, len })
    }

    /// Where its bytes are.
    #[must_use]
    pub fn address(&self) -> u64 {
        self.bytes.as_ptr() as u64
    }

    /// Whether it is `/dev/shm`.
    #[must_use]
    pub fn is_itself(&self) -> bool {
        self.len == FOLDER.len()
    }

    /// Whether it has one name.
    #[must_use]
    pub fn is_top(&self) -> bool {
        self.bytes[self.top_end()..self.len].iter().all(|byte| *byte == b'/')
    }

    /// The path of its first name.
    #[must_use]
    pub fn top(&self) -> MemoryPath {
        let mut top = MemoryPath { bytes: self.bytes, len: self.top_end() };
        top.bytes[top.len] = 0;
        top
    }

    fn top_end(&self) -> usize {
        let name = self.bytes[FOLDER.len()..self.len].iter().take_while(|byte| **byte != b'/');
        FOLDER.len() + name.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(path: &MemoryPath) -> &[u8] {
        &path.bytes[..=path.len]
    }

    #[test]
    fn the_first_name_follows_the_folder_at_once() {
        let path = MemoryPath::absolute(b"/dev/shm//./a/../b").unwrap();
        assert_eq!(
            (text(&path), text(&path.top())),
            (&b"/dev/shm/a/../b\0"[..], &b"/dev/shm/a\0"[..])
        );
        assert!(!path.is_top() && path.top().is_top() && !path.is_itself());
        assert!(MemoryPath::relative(b"./..a/").unwrap().is_top());
        for itself in [&b"/dev/shm"[..], b"/dev/shm/", b"/dev/shm/."] {
            assert!(MemoryPath::absolute(itself).unwrap().is_itself());
        }
        for other in [&b"/dev/shmem"[..], b"/dev/shm/..", b"/dev/shm/./../null", b"/dev"] {
            assert!(MemoryPath::absolute(other).is_none());
        }
        assert!(MemoryPath::relative(&[b'a'; MemoryPath::BYTES]).is_none());
    }
}
