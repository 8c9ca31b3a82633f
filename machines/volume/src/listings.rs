//! Which listings a kernel must not keep.

/// What an entry takes beside its name in a page of a kernel (`struct fuse_dirent`), which aligns it to 8.
const DIRENT_BYTES: usize = 24;
const PAGE_BYTES: usize = 4096;

/// Whether the dots and names of these lengths end with a kernel's page. Who goes on there after a name that is gone is told that nothing
/// follows (`fuse_readdir_cached`).
#[must_use]
pub fn fills_last_page(names: impl Iterator<Item = usize>) -> bool {
    let names = [".".len(), "..".len()].into_iter().chain(names);
    let sizes = names.map(|bytes| (DIRENT_BYTES + bytes).next_multiple_of(8));
    let used =
        sizes.fold(0, |used, bytes| if used + bytes > PAGE_BYTES { bytes } else { used + bytes });
    used == PAGE_BYTES
}
