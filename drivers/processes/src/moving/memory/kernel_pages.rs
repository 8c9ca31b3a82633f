//! What a kernel maps into every process: its vDSO, and the pages in which that reads the time (vdso(7)).
//!
//! Programs know the fabric's vDSO only, whose functions call these. So a process takes the target's, which the shim looks up anew; unless one of
//! its threads is amid such a call, which can end only in the same code at the same place.

use super::mappings::areas_of;
use super::smaps::Area;
use crate::moving::parked::syscalls::{MREMAP, MREMAP_MAYMOVE_FIXED};
use crate::moving::process::image::{FINGERPRINT_START, fingerprint};
use crate::moving::process::restore::Batch;
use dunix_guest_abi::layout::KERNEL_PAGES;
use dunix_linux::guest_memory::GuestMemory;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::kernel::{Kernel, series_of};
use dunix_wire::processes::resident::KernelPages;
use std::io;

/// Where they wait until their places are free.
const PARKING_PLACE: u64 = 0x2000_0000;
const VDSO: &[u8] = b"[vdso]";

/// Names the kernel that this runs on.
///
/// # Errors
/// `/proc` cannot be read.
pub fn own_kernel() -> io::Result<Kernel> {
    let series = series_of(&rustix::system::uname().release().to_string_lossy());
    let mut name = fingerprint(FINGERPRINT_START, &std::fs::read("/proc/version")?);
    for area in areas_of(std::process::id(), "maps")?.iter().filter(|area| area.name == VDSO) {
        let mut code = vec![0; usize::try_from(area.end - area.start).unwrap_or(0)];
        GuestMemory::of(std::process::id()).read(area.start, &mut code)?;
        name = fingerprint(name, &code);
    }
    Ok(Kernel { series: series.unwrap_or_default(), fingerprint: name })
}

/// Whether a process can go on with this kernel.
pub(crate) fn check(own: Kernel, pages: &KernelPages) -> Result<(), Refusal> {
    let ((major, minor), (known_major, known_minor)) = (own.series, pages.of.series);
    let why = if own.series < pages.of.series {
        format!(
            "it has run on Linux {known_major}.{known_minor}, and the target has {major}.{minor}"
        )
    } else if pages.are_entered && own != pages.of {
        "a signal has met it amid its kernel's code for clocks".into()
    } else {
        return Ok(());
    };
    Err(Refusal::KernelDiffers { why })
}

/// Each of those among a shell's mappings, and where it goes: where the source has it, or aside if that has others, whose room may not do.
fn places<'a>(own: Kernel, pages: &KernelPages, shell: &'a [Area]) -> Vec<(&'a Area, u64)> {
    let areas = shell.iter().filter(|area| area.is_kernels());
    let sizes = areas.clone().map(|area| area.end - area.start);
    if own == pages.of && sizes.clone().eq(pages.ranges.iter().map(|(start, end)| end - start)) {
        return areas.zip(pages.ranges.iter().map(|(start, _)| *start)).collect();
    }
    let aside =
        sizes.scan(KERNEL_PAGES.start, |at, bytes| Some(std::mem::replace(at, *at + bytes)));
    areas.zip(aside).collect()
}

/// Has a shell put them in their places.
pub(crate) fn put(batch: &mut Batch, own: Kernel, pages: &KernelPages, shell: &[Area]) {
    let (mut parked, mut moves) = (PARKING_PLACE, Vec::new());
    for (area, place) in places(own, pages, shell) {
        let bytes = area.end - area.start;
        let args = [area.start, bytes, bytes, MREMAP_MAYMOVE_FIXED, parked, 0];
        batch.room(1, 0).must("moving the kernel's pages", MREMAP, args);
        moves.push([parked, bytes, bytes, MREMAP_MAYMOVE_FIXED, place, 0]);
        parked += bytes;
    }
    for args in moves {
        batch.room(1, 0).must("moving the kernel's pages", MREMAP, args);
    }
}

/// Where the vDSO is then; 0 without one.
pub(crate) fn vdso_at(own: Kernel, pages: &KernelPages, shell: &[Area]) -> u64 {
    places(own, pages, shell).iter().find(|(area, _)| area.name == VDSO).map_or(0, |(_, at)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_goes_to_no_earlier_series() {
        let kernel = |release| Kernel { series: series_of(release).unwrap(), fingerprint: 0 };
        let pages = KernelPages { of: kernel("6.8.12"), are_entered: false, ranges: Vec::new() };
        let takes =
            ["6.1.0-61", "6.8.1", "6.12.3+deb12", "7.0"].map(|it| check(kernel(it), &pages));
        assert_eq!(takes.map(|it| it.is_ok()), [false, true, true, true]);
    }
}
