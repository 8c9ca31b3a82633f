//! Measures memory: the machine's, or what the node's programs may have of it.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

/// Room for `memory.stat` (cgroups(7)); the fields that are looked at come early.
const STATISTICS_BYTES: usize = 8192;

/// A node's memory, bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// What its programs may use.
    pub total: u64,
    /// What they could still get without paging.
    pub free: u64,
}

/// Says what a node's programs may use of its machine's memory.
#[derive(Debug)]
pub struct MemoryLimit {
    /// Bytes.
    pub total: u64,
    /// `memory.stat` of the control group in which they are limited.
    pub statistics: File,
}

impl Memory {
    /// Measures; what cannot be read counts as all the memory there could be.
    pub(crate) fn measure(proc: &Path, limit: Option<&MemoryLimit>) -> Memory {
        let text = dunix_linux::read_text(proc.join("meminfo")).unwrap_or_default();
        let field = |name| bytes_of(&text, name).unwrap_or(u64::MAX);
        let machine = Memory { total: field("MemTotal:"), free: field("MemAvailable:") };
        let Some(limit) = limit else { return machine };
        let used = limit.used().unwrap_or(0);
        Memory {
            total: machine.total.min(limit.total),
            free: machine.free.min(limit.total.saturating_sub(used)),
        }
    }
}

impl MemoryLimit {
    /// Memory that can only be had back from programs; `None` if the kernel does not say.
    fn used(&self) -> Option<u64> {
        let mut bytes = vec![0; STATISTICS_BYTES];
        let read = self.statistics.read_at(&mut bytes, 0).ok()?;
        held(&String::from_utf8_lossy(bytes.get(..read)?))
    }
}

/// Anonymous and shared memory, by the names of version 1 of control groups, with all that are below, or of version 2.
fn held(statistics: &str) -> Option<u64> {
    let field = |name: &str| {
        let mut fields = statistics.lines().filter_map(|line| line.split_once(' '));
        fields.find(|(found, _)| *found == name)?.1.parse::<u64>().ok()
    };
    let anonymous = field("total_rss").or_else(|| field("anon"))?;
    Some(anonymous + field("total_shmem").or_else(|| field("shmem")).unwrap_or(0))
}

/// Reads a line such as `MemAvailable:  123456 kB`.
fn bytes_of(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_texts_are_read() {
        let text = "MemTotal: 9 kB\nMemAvailable:   204800 kB\n";
        assert_eq!(bytes_of(text, "MemAvailable:"), Some(200 << 20));
        assert_eq!(bytes_of(text, "MemFree:"), None);
        assert_eq!(held("anon 5\nfile 7\nshmem 2\n"), Some(7));
        assert_eq!(held("cache 9\nrss 1\nshmem 1\ntotal_rss 5\ntotal_shmem 3\n"), Some(8));
        assert_eq!(held(""), None);
    }

    #[test]
    fn what_is_limited_has_no_more_than_its_limit() {
        let path = std::env::temp_dir().join(format!("dunix-memory-{}", std::process::id()));
        std::fs::write(&path, "anon 3000\n").expect("writable");
        let statistics = File::open(&path).expect("just written");
        std::fs::remove_file(&path).expect("ours");
        let limit = MemoryLimit { total: 4096, statistics };
        let memory = Memory::measure(Path::new("/proc"), Some(&limit));
        assert_eq!(memory, Memory { total: 4096, free: 1096 });
    }
}
