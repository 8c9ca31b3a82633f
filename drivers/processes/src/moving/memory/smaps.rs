//! `/proc/PID/smaps`, read (proc_pid_smaps(5)), and `maps`, which tells less and is cheaper: the kernel counts no pages.
//!
//! A pure reader: text in, mappings out; what it does not understand it leaves out.

use dunix_linux::huge_pages;
use dunix_linux::map_query::SharedMapping;
use dunix_linux::unmounted::Unmounted;

/// One mapping as the host shows it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Area {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// `PROT_*` bits.
    pub(crate) protection: u8,
    pub(crate) is_shared: bool,
    pub(crate) offset: u64,
    /// Device as the host writes it.
    pub(crate) device: String,
    /// 0 for anonymous memory.
    pub(crate) inode: u64,
    /// Path, pseudo-path (`[stack]`), or nothing.
    pub(crate) name: Vec<u8>,
    /// What `maps` does not tell.
    pub(crate) details: Option<Details>,
}

/// What only `smaps` tells of a mapping.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Details {
    /// `VmFlags`, two letters each.
    pub(crate) flags: Vec<[u8; 2]>,
    /// `ProtectionKey`.
    pub(crate) key: u8,
    /// Bytes present in memory.
    pub(crate) resident: u64,
    /// Bytes swapped out.
    pub(crate) swapped: u64,
    /// Bytes of pages that belong to no file.
    pub(crate) anonymous: u64,
}

/// The name of memory that mmap(2) has made with `MAP_HUGETLB`.
pub(crate) const ANONYMOUS_HUGE: &[u8] = b"/anon_hugepage (deleted)";

pub(crate) const READ: u8 = 1;
pub(crate) const WRITE: u8 = 2;
pub(crate) const EXECUTE: u8 = 4;

impl Area {
    /// Its device as stat(2) has it.
    pub(crate) fn st_dev(&self) -> u64 {
        let number = |text| u32::from_str_radix(text, 16).unwrap_or(0);
        let (major, minor) = self.device.split_once(':').unwrap_or_default();
        rustix::fs::makedev(number(major), number(minor))
    }

    /// The [size](huge_pages) of its pages, if they are huge ones that can be had again at another node.
    pub(crate) fn huge_shift(&self) -> Option<u8> {
        huge_pages::shift_of(self.st_dev()).filter(|_| !self.is_segment())
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.protection & WRITE != 0
    }

    /// Whether it is known to have a flag.
    pub(crate) fn has(&self, flag: &[u8; 2]) -> bool {
        self.details.as_ref().is_some_and(|details| details.flags.contains(flag))
    }

    /// Whether it is shown as another was, apart from details.
    pub(crate) fn is_still(&self, other: &Area) -> bool {
        let shown = |area: &Area| {
            (area.start, area.end, area.protection, area.is_shared, area.offset, area.inode)
        };
        shown(self) == shown(other) && self.device == other.device && self.name == other.name
    }

    /// Whether the kernel itself put it there.
    pub(crate) fn is_kernels(&self) -> bool {
        self.name.starts_with(b"[v") && self.name != b"[vsyscall]"
    }

    /// Whether it shows a segment of System V: the kernel names those by their keys, as files that are gone.
    pub(crate) fn is_segment(&self) -> bool {
        let key = self.name.strip_circumfix(b"/SYSV", b" (deleted)");
        key.is_some_and(|key| key.len() == 8 && key.iter().all(u8::is_ascii_hexdigit))
            && is_nameless_memory(self.st_dev())
    }

    /// Whether it is the ring of a context of io_setup(2).
    pub(crate) fn is_aio_ring(&self) -> bool {
        self.name == b"/[aio] (deleted)"
    }

    /// The path, if it is one, as the host shows it.
    pub(crate) fn path(&self) -> Option<&[u8]> {
        self.name.starts_with(b"/").then_some(&*self.name)
    }

    /// For people.
    pub(crate) fn shown(&self) -> String {
        format!("{:x}-{:x} {}", self.start, self.end, String::from_utf8_lossy(&self.name))
    }
}

impl From<SharedMapping> for Area {
    fn from(mapping: SharedMapping) -> Area {
        let SharedMapping { range, protection, offset, device: (major, minor), .. } = mapping;
        Area {
            start: range.start,
            end: range.end,
            protection,
            is_shared: true,
            offset,
            device: device_name(major, minor),
            inode: mapping.inode,
            name: mapping.name,
            details: None,
        }
    }
}

/// Whether files with this `st_dev` are the kernel's own memory. Their names prove nothing.
pub(crate) fn is_nameless_memory(device: u64) -> bool {
    Unmounted::Memory.has(device) || huge_pages::shift_of(device).is_some()
}

/// A device as the host writes it.
pub(crate) fn device_name(major: u32, minor: u32) -> String {
    format!("{major:02x}:{minor:02x}")
}

/// Reads all mappings.
pub(crate) fn parse(text: &[u8]) -> Vec<Area> {
    let mut areas: Vec<Area> = Vec::new();
    for line in text.split(|&byte| byte == b'\n') {
        // Names of details begin with a capital letter.
        if line.first().is_some_and(u8::is_ascii_uppercase) {
            if let Some(area) = areas.last_mut() {
                detail(area.details.get_or_insert_default(), line);
            }
        } else {
            areas.extend(head(line));
        }
    }
    areas
}

/// `start-end perms offset device inode   name`.
fn head(line: &[u8]) -> Option<Area> {
    let mut rest = line;
    let mut word = || {
        let end = rest.iter().position(|&byte| byte == b' ').unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        rest = after.trim_ascii_start();
        core::str::from_utf8(word).ok()
    };
    let (start, end) = word()?.split_once('-')?;
    let permissions = word()?.as_bytes();
    let [r, w, x, s] = *permissions else { return None };
    let offset = word()?;
    let device = word()?.to_owned();
    let inode = word()?;
    let bit = |is: bool, bit: u8| if is { bit } else { 0 };
    Some(Area {
        start: u64::from_str_radix(start, 16).ok()?,
        end: u64::from_str_radix(end, 16).ok()?,
        protection: bit(r == b'r', READ) | bit(w == b'w', WRITE) | bit(x == b'x', EXECUTE),
        is_shared: s == b's',
        offset: u64::from_str_radix(offset, 16).ok()?,
        device,
        inode: inode.parse().ok()?,
        name: unescape(rest),
        ..Area::default()
    })
}

/// The host writes a newline in a name as `\012`.
fn unescape(name: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(name.len());
    let mut rest = name;
    while let Some((&first, after)) = rest.split_first() {
        match rest.strip_prefix(b"\\012") {
            Some(after) => {
                plain.push(b'\n');
                rest = after;
            }
            None => {
                plain.push(first);
                rest = after;
            }
        }
    }
    plain
}

fn detail(of: &mut Details, line: &[u8]) {
    if let Some(flags) = line.strip_prefix(b"VmFlags:") {
        let words = flags.split(|&byte| byte == b' ');
        of.flags = words.filter_map(|word| word.try_into().ok()).collect();
        return;
    }
    if let Some(key) = line.strip_prefix(b"ProtectionKey:") {
        of.key = String::from_utf8_lossy(key).trim().parse().unwrap_or(0);
        return;
    }
    let details: [(&[u8], &mut u64); 3] = [
        (b"Rss:", &mut of.resident),
        (b"Swap:", &mut of.swapped),
        (b"Anonymous:", &mut of.anonymous),
    ];
    for (name, bytes) in details {
        if let Some(value) = line.strip_prefix(name) {
            let number = core::str::from_utf8(value)
                .ok()
                .and_then(|value| value.split_ascii_whitespace().next()?.parse().ok());
            *bytes = number.unwrap_or(0_u64).saturating_mul(1024);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_and_details_are_read() {
        let text = b"7f00-7f10 rw-s 00001000 fe:00 33    /tmp/a b\\012c (deleted)\n\
                     Size:  4 kB\nRss:      8 kB\nSwap:  4 kB\nAnonymous: 4 kB\nVmFlags: rd wr sh dd\n\
                     8000-9000 ---p 00000000 00:00 0 \nVmFlags: mr\n\
                     a000-b000 r-xp 00000000 00:00 0      [vdso]\n";
        let areas = parse(text);
        assert_eq!(areas.len(), 3);
        let first = &areas[0];
        assert_eq!((first.start, first.end, first.offset, first.inode), (0x7f00, 0x7f10, 4096, 33));
        assert_eq!((first.protection, first.is_shared), (READ | WRITE, true));
        assert_eq!(first.path(), Some(&b"/tmp/a b\nc (deleted)"[..]));
        let details = first.details.as_ref().unwrap();
        assert_eq!((details.resident, details.swapped, details.anonymous), (8192, 4096, 4096));
        let short = head(b"7f00-7f10 rw-s 00001000 fe:00 33    /tmp/a b\\012c (deleted)").unwrap();
        assert!(short.details.is_none() && short.is_still(first) && !short.is_still(&areas[1]));
        assert!(first.has(b"dd") && !first.has(b"mr"));
        assert_eq!((areas[1].protection, areas[1].path()), (0, None));
        assert!(areas[2].is_kernels() && !areas[1].is_kernels());
    }

    #[test]
    fn nonsense_is_left_out() {
        assert_eq!(parse(b"no\n7f-zz r--p 0 0 0\n\nRss: 3\n"), []);
    }
}
