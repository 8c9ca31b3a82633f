//! Which pages of a frozen process travel, and where arriving ones are put.
//!
//! How they travel is the pager's. Pages of private anonymous memory may follow while the process
//! runs; all others come before: userfaultfd does not miss them.

use super::mappings::Look;
use crate::moving::pager::{Content, PageSource};
use crate::moving::sharing::rebuilt::Made;
use dunix_guest_abi::layout;
use dunix_linux::Errno;
use dunix_linux::guest_memory::GuestMemory;
use dunix_linux::page_scan::PageScan;
use dunix_wire::processes::pages::OBJECTS_START;
use dunix_wire::processes::resident::Mapping;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// So little memory, in mappings of so many bytes, is sent sooner than the target has prepared for pages that follow.
const LITTLE_BYTES: u64 = 512 << 10;
const LITTLE_SPAN_BYTES: u64 = 256 << 20;

/// Whether no pages are to follow a process that holds so many bytes of its own, of which those in `rest` could.
pub(crate) fn is_little(held: u64, rest: &[Range<u64>]) -> bool {
    held <= LITTLE_BYTES
        && rest.iter().map(|it| it.end - it.start).sum::<u64>() <= LITTLE_SPAN_BYTES
}

/// Whether an address is in the reserved range.
pub(crate) fn is_shims(address: u64) -> bool {
    (layout::BASE..layout::END).contains(&address)
}

/// Whether the pages there need not be at the next node before the process runs.
pub(crate) fn follows(look: &Look) -> bool {
    look.may_follow && !is_shims(look.range.start)
}

/// Finds pages of a process.
pub(crate) fn source_of<'a>(
    process: u32,
    looks: impl Iterator<Item = &'a Look>,
    is_safe: bool,
) -> Result<PageSource, Errno> {
    let scan = PageScan::of(process)?;
    let (mut needed, mut rest) = (Vec::new(), Vec::new());
    let mut looks = looks.peekable();
    while let Some(look) = looks.next() {
        let mut range = look.range.clone();
        if follows(look) {
            rest.push(range);
        } else if look.is_whole {
            needed.push(range);
        } else {
            // Libraries lie side by side, with several mappings each: one request does for all.
            while let Some(next) =
                looks.next_if(|it| it.range.start == range.end && !it.is_whole && !follows(it))
            {
                range.end = next.range.end;
            }
            scan.own_pages(range, &mut needed)?;
        }
    }
    Ok(PageSource { is_safe, ..PageSource::safe(process, needed, rest) })
}

/// Where arriving pages go.
pub(crate) struct Sink<'a> {
    host_pid: u32,
    mappings: &'a [Mapping],
    objects: &'a Made,
    forced: Option<File>,
}

impl<'a> Sink<'a> {
    /// `mappings`, by address, are all in place.
    pub(crate) fn new(host_pid: u32, mappings: &'a [Mapping], objects: &'a Made) -> Sink<'a> {
        Sink { host_pid, mappings, objects, forced: None }
    }

    /// Puts one part; from a thread that may block.
    ///
    /// # Errors
    /// [`Errno::PROTO`] for a place that the image does not name, or what the host says.
    pub(crate) fn put(&mut self, at: u64, content: Content<'_>) -> Result<(), Errno> {
        // What is to be zero is, and what a draft has put there stays.
        let Content::Bytes(mut bytes) = content else { return Ok(()) };
        if at >= OBJECTS_START {
            return self.objects.write(at, bytes);
        }
        let mut at = at;
        // A run may reach over neighbouring mappings.
        while !bytes.is_empty() {
            let mapping = self.mapping_of(at).ok_or(Errno::PROTO)?;
            let room = usize::try_from(mapping.end - at).unwrap_or(usize::MAX);
            let (here, beyond) = bytes.split_at(room.min(bytes.len()));
            self.put_into(mapping, at, here)?;
            at = mapping.end;
            bytes = beyond;
        }
        Ok(())
    }

    fn put_into(&mut self, mapping: &Mapping, at: u64, bytes: &[u8]) -> Result<(), Errno> {
        if mapping.protection & super::smaps::WRITE != 0 {
            return GuestMemory::of(self.host_pid).write(at, bytes);
        }
        // Private pages that the process itself may not write.
        let file = match &self.forced {
            Some(file) => file,
            None => self.forced.insert(open_memory(self.host_pid)?),
        };
        file.write_all_at(bytes, at).map_err(|e| errno(&e))
    }

    fn mapping_of(&self, at: u64) -> Option<&'a Mapping> {
        let after = self.mappings.partition_point(|mapping| mapping.start <= at);
        self.mappings.get(after.checked_sub(1)?).filter(|mapping| at < mapping.end)
    }
}

fn open_memory(host_pid: u32) -> Result<File, Errno> {
    File::options().write(true).open(format!("/proc/{host_pid}/mem")).map_err(|e| errno(&e))
}

fn errno(error: &std::io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_of_neighbours_ends_at_a_gap_and_at_what_follows() {
        let memory = std::hint::black_box(vec![1_u8; 8 * 4096]);
        let at = |page: u64| (memory.as_ptr() as u64).next_multiple_of(4096) + page * 4096;
        let look = |page: u64| Look {
            range: at(page)..at(page + 1),
            is_whole: false,
            may_follow: page == 4,
        };
        let looks = [0, 1, 3, 4, 5].map(look);
        let source = source_of(std::process::id(), looks.iter(), false).unwrap();
        assert_eq!(source.needed, [at(0)..at(2), at(3)..at(4), at(5)..at(6)]);
        assert_eq!(source.rest.first(), Some(&looks[3].range));
    }
}
