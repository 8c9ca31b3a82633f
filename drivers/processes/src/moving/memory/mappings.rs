//! What a process has mapped, as its next node will map it; and what keeps it here.
//!
//! Refuses: devices, and what only this node's kernel has. Whom it shares memory with is [`crate::moving::sharing::sharers`]' to find.

use super::draft::Draft;
use super::pages::is_shims;
use super::smaps::{self, Area};
use crate::moving::process::freeze::host_or_end;
use crate::moving::sharing::objects::Objects;
use crate::moving::sharing::sharers::is_memory;
use crate::node::Node;
use crate::remote::{MEMORY_FOLDER, name_of, shared_inode};
use dunix_guest_abi::layout;
use dunix_linux::Errno;
use dunix_linux::map_query;
use dunix_linux::page_scan::{Method, PageScan};
use dunix_wire::processes::Refusal;
use dunix_wire::processes::resident::*;
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};

/// What was found.
pub(crate) struct Mapped {
    pub(crate) mappings: Vec<Mapping>,
    /// The kernel's own mappings: start, end.
    pub(crate) kernel: Vec<(u64, u64)>,
    /// What of them has to be looked at for pages of their own.
    pub(crate) looks: Vec<Look>,
}

/// A range whose pages may travel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Look {
    pub(crate) range: Range<u64>,
    /// Every page travels, not only those that belong to no file.
    pub(crate) is_whole: bool,
    /// Its pages may follow while the process runs: private memory of no file, at both ends, that is
    /// neither locked, nor wiped by a fork, nor of huge pages.
    pub(crate) may_follow: bool,
}

/// Mappings that are every process's own and never travel as such.
pub(crate) const OWN: [Range<u64>; 3] = [
    layout::BASE..layout::DATA_START,
    layout::ARENA_START..layout::THREADS_START,
    layout::SCRIPT_START..layout::END,
];
/// The shim's data.
pub(crate) const SHIM_DATA: Range<u64> = layout::DATA_START..layout::ARENA_START;
/// Where user space ends.
pub(crate) const USER_END: u64 = 0x7fff_ffff_f000;

/// `VmFlags` that cannot be made again: I/O memory, page frames, shadow stacks, guests' own userfaultfd.
const UNMOVABLE: [&[u8; 2]; 6] = [b"io", b"pf", b"ss", b"um", b"uw", b"ui"];
/// `VmFlags` that a target sets again.
const KEPT: [(&[u8; 2], u32); 12] = [
    (b"gd", MAPPING_GROWS_DOWN),
    (b"lo", MAPPING_LOCKED),
    (b"nr", MAPPING_NO_RESERVE),
    (b"dd", MAPPING_NO_DUMP),
    (b"dc", MAPPING_NO_FORK),
    (b"wf", MAPPING_WIPE_ON_FORK),
    (b"hg", MAPPING_HUGE),
    (b"nh", MAPPING_NO_HUGE),
    (b"sr", MAPPING_SEQUENTIAL),
    (b"rr", MAPPING_RANDOM),
    (b"mg", MAPPING_MERGEABLE),
    (b"dp", MAPPING_DROPPABLE),
];

/// Reads the mappings of a host process; `file`: `smaps`, or `maps` for all that is cheap to know.
pub(crate) fn areas_of(host_pid: u32, file: &str) -> Result<Vec<Area>, Errno> {
    let text = dunix_linux::read_bytes(format!("/proc/{host_pid}/{file}"));
    Ok(smaps::parse(&text.map_err(|e| crate::host::proc_errno(&e))?))
}

/// Makes sure that a shell has mapped the very files that were meant.
///
/// # Errors
/// [`Refusal::Renamed`] if a name has become another file's on the way.
pub(crate) fn check_mapped(
    node: &Node,
    host_pid: u32,
    mappings: &[&Mapping],
) -> Result<(), Refusal> {
    let inode_of = |mapping: &Mapping| Some((mapping.start, mapping.backing.file()?.inode?));
    let mut meant = mappings.iter().copied().filter_map(inode_of).peekable();
    if meant.peek().is_none() {
        return Ok(());
    }
    let areas = areas_of(host_pid, "maps").map_err(|e| host_or_end(e, "reading mappings"))?;
    let is_it = |(start, inode)| {
        let at = areas.partition_point(|area| area.start <= start).checked_sub(1);
        at.is_some_and(|at| node.arena.meant(inode).is(areas[at].st_dev(), areas[at].inode))
    };
    if meant.all(is_it) {
        return Ok(());
    }
    Err(Refusal::Renamed { what: "a file that it maps".into() })
}

/// Reads those mappings of a host process that are `MAP_SHARED`.
pub(crate) fn shared_areas_of(host_pid: u32) -> Result<Vec<Area>, Errno> {
    match map_query::shared_mappings(host_pid) {
        Ok(mappings) => Ok(mappings.into_iter().map(Area::from).collect()),
        // An older kernel, or a path longer than `PATH_MAX`.
        Err(Errno::NOTTY | Errno::NAMETOOLONG) => {
            let areas = areas_of(host_pid, "maps")?.into_iter();
            Ok(areas.filter(|area| area.is_shared).collect())
        }
        Err(errno) => Err(errno),
    }
}

/// Describes the mappings of a frozen process; `objects`: what it shares; `areas`: what `maps` shows, which is enough with a
/// `draft` of a process whose memory has not been [marked](dunix_guest_abi::moving::PARK_MARKED). Blocks on the tree.
pub(crate) fn describe(
    node: &Node,
    host_pid: u32,
    objects: &Objects,
    (areas, draft): (&[Area], Option<&Draft>),
) -> Result<Mapped, Refusal> {
    let reading = |errno| host_or_end(errno, "reading mappings");
    let scan = PageScan::of(host_pid).map_err(reading)?;
    let is_plain = |area: &Area| !area.is_shared && !area.name.starts_with(b"/dev/");
    let tracked = draft.and_then(|draft| draft.tracked.as_ref());
    let draft = draft.filter(|draft| {
        let is_known = |area: &Area| draft.known(area).is_some_and(|it| it.has_access_of(host_pid));
        let is_told = |area: &Area| is_everybodys(area) || is_plain(area) || is_known(area);
        scan.method() == Method::Request && areas.iter().all(is_told)
    });
    let detailed;
    let areas = match draft {
        Some(_) => areas,
        None => {
            tracked.inspect(|tracked| tracked.end());
            detailed = areas_of(host_pid, "smaps").map_err(reading)?;
            &detailed
        }
    };
    check_count(areas)?;
    let mut describer = Describer { node, host_pid, objects, scan, named: BTreeMap::new() };
    let mut mapped = Mapped { mappings: Vec::new(), kernel: Vec::new(), looks: Vec::new() };
    for area in areas.iter().filter(|area| !is_everybodys(area)) {
        if area.is_kernels() {
            if describer.has_been_written(area)? {
                return Err(unmovable(area));
            }
            mapped.kernel.push((area.start, area.end));
            continue;
        }
        let (mapping, is_whole) = match draft.and_then(|draft| draft.known(area)) {
            Some(Known { mapping: Some(mapping), .. }) => (mapping.clone(), false),
            Some(Known { area, .. }) => describer.describe(area)?,
            None => {
                let (mapping, is_whole) = describer.describe(area)?;
                let flags = draft.and_then(|draft| draft.flags_of(&mapping));
                (Mapping { flags: flags.unwrap_or(mapping.flags), ..mapping }, is_whole)
            }
        };
        mapped.looks.extend(describer.look(area, &mapping, is_whole)?);
        mapped.mappings.push(mapping);
    }
    Ok(mapped)
}

/// Refuses more mappings than a move describes.
pub(crate) fn check_count(areas: &[Area]) -> Result<(), Refusal> {
    if areas.len() > MAPPINGS_MAX {
        return Err(Refusal::TooLarge { what: "its mappings are too many".into() });
    }
    Ok(())
}

/// Describes what a running process has mapped. Blocks on the tree.
pub(super) fn foresee(node: &Node, host_pid: u32) -> Result<Foreseen, Errno> {
    let (objects, scan) = (&Objects::default(), PageScan::of(host_pid)?);
    let mut describer = Describer { node, host_pid, objects, scan, named: BTreeMap::new() };
    let mut foreseen = Foreseen::default();
    for area in areas_of(host_pid, "smaps")?.into_iter().filter(|area| !is_everybodys(area)) {
        if area.is_kernels() {
            foreseen.kernel.push((area.start, area.end));
            continue;
        }
        let mut mapping = None;
        if !is_memory(&area)
            && let Ok((described, false)) = describer.describe(&area)
            && described.backing.is_unshared()
            && let Ok(look) = describer.look(&area, &described, false)
        {
            foreseen.looks.extend(look);
            mapping = Some(described);
        }
        foreseen.known.push(Known { area, mapping });
    }
    Ok(foreseen)
}

/// What [`foresee`] found.
#[derive(Default)]
pub(super) struct Foreseen {
    /// By address.
    pub(super) known: Vec<Known>,
    pub(super) kernel: Vec<(u64, u64)>,
    /// Where pages of what the target can map may be.
    pub(super) looks: Vec<Look>,
}

/// A mapping of a process that may have run since.
pub(super) struct Known {
    pub(super) area: Area,
    /// How the target maps it, if the process changes nothing there that others see.
    pub(super) mapping: Option<Mapping>,
}

impl Known {
    /// Whether mprotect(2) could let a process write to the file just as it could then; `maps` does not show that.
    fn has_access_of(&self, host_pid: u32) -> bool {
        let area = &self.area;
        if !area.is_shared || area.is_writable() {
            return true;
        }
        let link = format!("/proc/{host_pid}/map_files/{:x}-{:x}", area.start, area.end);
        std::fs::symlink_metadata(link).is_ok_and(|it| (it.mode() & 0o200 != 0) == area.has(b"mw"))
    }
}

/// Whether every process has it there, or its shim only covers a hole by it, so that it never travels.
fn is_everybodys(area: &Area) -> bool {
    let is_cover = area.protection == 0 && is_shims(area.start);
    let is_own = !area.is_kernels() && OWN.iter().any(|own| own.contains(&area.start));
    area.start >= USER_END || is_cover || is_own
}

struct Describer<'a> {
    node: &'a Node,
    host_pid: u32,
    objects: &'a Objects,
    scan: PageScan,
    /// Files, by what the host shows, device and inode, and their names in the tree: most are mapped several times.
    named: BTreeMap<(Vec<u8>, u64, u64), Option<Vec<u8>>>,
}

impl Describer<'_> {
    /// How the target maps it, and whether all of its pages have to travel.
    fn describe(&mut self, area: &Area) -> Result<(Mapping, bool), Refusal> {
        let is_bound = UNMOVABLE.iter().any(|flag| area.has(flag)) || has_bound_pages(area);
        if is_bound && !self.objects.is_spread(area) {
            return Err(unmovable(area));
        }
        let (backing, is_whole) = self.backing(area)?;
        let flags = match area.details {
            Some(_) => KEPT.iter().filter(|(flag, _)| area.has(flag)).map(|(_, bit)| bit).sum(),
            None => usual_flags(area),
        };
        let flags = flags | area.huge_shift().map_or(0, |shift| 1 << shift);
        let (start, end, protection) = (area.start, area.end, area.protection);
        let key = area.details.as_ref().map_or(0, |details| details.key);
        Ok((Mapping { start, end, protection, key, flags, backing }, is_whole))
    }

    /// What the mapping shows, and whether all of its pages have to travel.
    fn backing(&mut self, area: &Area) -> Result<(Backing, bool), Refusal> {
        if SHIM_DATA.contains(&area.start) {
            return Ok((Backing::Shim, false));
        }
        // The shim makes a ring of it again.
        if area.is_aio_ring() {
            return Ok((Backing::Anonymous, true));
        }
        let is_huge = area.name == smaps::ANONYMOUS_HUGE && area.huge_shift().is_some();
        if (area.inode == 0 || is_huge) && !area.is_shared {
            return Ok((Backing::Anonymous, false));
        }
        let Some(shown) = area.path() else { return Err(unmovable(area)) };
        if let Some(object) = self.objects.shown_by(area) {
            if !self.objects.is_made_again(object, area) {
                return Err(unmovable(area));
            }
            let writable = area.has(b"mw");
            return Ok((Backing::Object { object, offset: area.offset, writable }, false));
        }
        let look = || {
            // To open it elsewhere would break the lease.
            if self.node.extension.has_write_lease(area.inode) {
                return None;
            }
            let name = name_of(self.node, self.host_pid, shown, (area.st_dev(), area.inode))?;
            // At another node such a name is another file's, or nobody's.
            Some(self.node.below_root(name)).filter(|name| !name.starts_with(MEMORY_FOLDER))
        };
        let path = self
            .named
            .entry((shown.to_vec(), area.st_dev(), area.inode))
            .or_insert_with(look)
            .clone();
        let offset = area.offset;
        let file = path.map(|path| MappedFile { inode: shared_inode(&path, area.inode), path });
        match (area.is_shared, file) {
            (false, Some(file)) => Ok((Backing::Private { file, offset }, false)),
            // Nobody can map the file again: what it showed goes along.
            (false, None) => Ok((Backing::Anonymous, true)),
            (true, Some(file)) => {
                Ok((Backing::Shared { file, offset, writable: area.has(b"mw") }, false))
            }
            (true, None) if self.can_be_opened_by_number(area) => {
                let (inode, writable) = (area.inode, area.has(b"mw"));
                Ok((Backing::Nameless { inode, offset, writable }, false))
            }
            (true, None) => Err(unmovable(area)),
        }
    }

    /// Whether it shows a file of the tree, and its process is in a move, which keeps that open meanwhile.
    fn can_be_opened_by_number(&self, area: &Area) -> bool {
        self.objects.wish.is_some()
            && self.node.arena.device_of(area.inode) == Some(area.st_dev())
            && !self.node.extension.has_write_lease(area.inode)
    }

    /// Where to look for pages that travel, if there may be any.
    fn look(
        &self,
        area: &Area,
        mapping: &Mapping,
        is_whole: bool,
    ) -> Result<Option<Look>, Refusal> {
        let mut range = area.start..area.end;
        let has_any = match (&mapping.backing, &area.details) {
            (Backing::Shared { .. } | Backing::Object { .. } | Backing::Nameless { .. }, _) => {
                false
            }
            // The state of the vDSO's getrandom(2) lies there: each copy of an image would draw the same bytes.
            _ if mapping.flags & MAPPING_DROPPABLE != 0 => false,
            (Backing::Anonymous, _) if is_whole => {
                // What the file has under a guard region cannot be read, and shows again when that is removed.
                if self.has_guards(&range) {
                    return Err(unmovable(area));
                }
                // Pages behind the file's end do not exist.
                range.end = range.start + existing_bytes(self.host_pid, &range)?;
                // Not so if the file has become unreadable.
                if range.end < area.end && self.has_own_pages(&(range.end..area.end))? {
                    return Err(unmovable(area));
                }
                !range.is_empty()
            }
            // The details do not count them.
            _ if mapping.flags & MAPPING_HUGE_PAGES != 0 => true,
            (Backing::Private { .. }, Some(details)) => details.anonymous + details.swapped > 0,
            (_, Some(details)) => details.resident + details.swapped > 0,
            (Backing::Anonymous, None) => self.has_own_pages(&range)?,
            // These are looked through anyway.
            (_, None) => true,
        };
        let special = MAPPING_LOCKED | MAPPING_WIPE_ON_FORK | MAPPING_HUGE_PAGES;
        let must_come = is_whole || mapping.flags & special != 0;
        let may_follow = mapping.backing == Backing::Anonymous && !must_come;
        Ok(has_any.then_some(Look { range, is_whole, may_follow }))
    }

    /// Whether somebody has changed the kernel's own pages.
    fn has_been_written(&self, area: &Area) -> Result<bool, Refusal> {
        match &area.details {
            Some(details) => Ok(details.anonymous + details.swapped > 0),
            // The others cannot be written, and pages of no file are in them.
            None => Ok(area.name == b"[vdso]" && self.has_own_pages(&(area.start..area.end))?),
        }
    }

    /// A kernel that does not tell of guard regions has none in mappings of files.
    fn has_guards(&self, range: &Range<u64>) -> bool {
        let mut runs = Vec::new();
        self.scan.guards(range.clone(), &mut runs).is_ok() && !runs.is_empty()
    }

    fn has_own_pages(&self, range: &Range<u64>) -> Result<bool, Refusal> {
        let first = self.scan.first_run(range.clone(), 1);
        Ok(first.map_err(|errno| host_or_end(errno, "looking for its pages"))?.is_some())
    }
}

/// The flags of private memory that nobody has marked.
fn usual_flags(area: &Area) -> u32 {
    /// Memory that large may have been asked for without a reservation, and may not be there with one.
    const SPARSE_BYTES: u64 = 1 << 30;
    let is_sparse = area.inode == 0 && area.end - area.start >= SPARSE_BYTES;
    let grows = if area.name == b"[stack]" { MAPPING_GROWS_DOWN } else { 0 };
    grows | if is_sparse { MAPPING_NO_RESERVE } else { 0 }
}

/// Whether it has huge pages that no other node can make: those of a segment, or of a mounted hugetlbfs. Or shared ones that are not reserved:
/// all would be read, which may take the last that the machine has.
pub(crate) fn has_bound_pages(area: &Area) -> bool {
    area.has(b"ht") && (area.huge_shift().is_none() || area.is_shared && area.has(b"nr"))
}

pub(crate) fn unmovable(area: &Area) -> Refusal {
    Refusal::Mapping { mapping: Refusal::text(&area.shown()) }
}

/// Of a mapping all of which would have to travel, as nobody tells where its holes are.
pub(crate) fn exceeds_memory() -> Refusal {
    Refusal::TooLarge { what: "a mapping is longer than its machine has memory".into() }
}

/// Whole pages from the range's start that are there, whether the process may read them or not.
fn existing_bytes(host_pid: u32, range: &Range<u64>) -> Result<u64, Refusal> {
    const STEP: u64 = 1 << 20;
    let memory = std::fs::File::open(format!("/proc/{host_pid}/mem"));
    let memory = memory.map_err(|error| {
        host_or_end(Errno::from_io_error(&error).unwrap_or(Errno::IO), "looking for its pages")
    })?;
    // Before all is read: that fills the holes of a file of memory.
    let excess = range.start.saturating_add(crate::host::memory_bytes());
    if excess < range.end && memory.read_at(&mut [0], excess).is_ok() {
        return Err(exceeds_memory());
    }
    let mut buffer = vec![0; 1 << 20];
    let mut at = range.start;
    while at < range.end {
        let want = (range.end - at).min(STEP);
        let into = buffer.get_mut(..usize::try_from(want).unwrap_or(0)).unwrap_or_default();
        let got = memory.read_at(into, at).unwrap_or(0) as u64;
        at += got;
        if got < want {
            break;
        }
    }
    Ok((at - range.start) & !4095)
}
