//! Files of the tree whose offset only processes have which move together: it is one offset afterwards.
//!
//! ```text
//! source: Files::of(frozen processes) -- FileImage --> target: OpenedFiles, opened once for all who have it
//! ```
//! Refuses: what a single process has, which opens it by itself, and whatever [`shared_file`] leaves at its home.

use super::opened::Opened;
use crate::moving::parked::script::host;
use crate::node::{Node, lock};
use crate::remote::{Aside, shared_file};
use dunix_keeper::protocol::Meant;
use dunix_linux::{Errno, kcmp};
use dunix_wire::processes::image::DescriptorKind;
use dunix_wire::processes::resident::{FILES_MAX, FileImage};
use dunix_wire::processes::{DescriptorImage, Refusal};
use rustix::fs::{
    FileType, Mode, OFlags, ResolveFlags, SeekFrom, Stat, fstat, open, openat2, seek,
};
use std::collections::BTreeSet;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use tokio::sync::{OnceCell, oneshot};

/// Such files of frozen processes.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// Their inodes, and a descriptor of each.
    held: Vec<(u64, Aside)>,
    pub(crate) described: Vec<FileImage>,
}

impl Files {
    /// Looks for those of frozen processes, given by their host numbers. Blocks on the tree.
    pub(crate) fn of(node: &Node, host_pids: &BTreeSet<u32>, opened: &Opened) -> Files {
        let mut files = Files::default();
        for link in opened.shared_files() {
            for holders in descriptions(opened.holders_of(link)) {
                let pids: BTreeSet<u32> = holders.iter().map(|(pid, _)| *pid).collect();
                if pids.len() < 2 || !pids.is_subset(host_pids) {
                    continue;
                }
                // One that cannot be looked at stays.
                let found = shared_file(node, holders[0]);
                let Ok(Some((fd, image))) = found else { continue };
                if fstat(&fd).is_ok_and(|stat| opened.may_lack(node, &stat)) {
                    continue;
                }
                if files.described.len() == FILES_MAX {
                    return files;
                }
                files.held.push((image.inode, fd.into()));
                files.described.push(image);
            }
        }
        files
    }

    /// Which of them a descriptor is of.
    pub(crate) fn find(&self, fd: &OwnedFd, stat: &Stat) -> Option<u32> {
        let is_it = |(inode, held): &(u64, Aside)| {
            *inode == stat.st_ino && kcmp::same_description(held.as_fd(), fd.as_fd()) == Ok(true)
        };
        self.held.iter().position(is_it).and_then(|at| u32::try_from(at).ok())
    }
}

/// Who has the same open file description.
fn descriptions(holders: &[(u32, i32)]) -> Vec<Vec<(u32, i32)>> {
    let mut all: Vec<Vec<(u32, i32)>> = Vec::new();
    for &one in holders {
        let is_same =
            |its: &&mut Vec<(u32, i32)>| kcmp::same_description_of(its[0], one).unwrap_or(false);
        match all.iter_mut().find(is_same) {
            Some(its) => its.push(one),
            None => all.push(vec![one]),
        }
    }
    all
}

/// Files that have come: each is opened for the first who has it.
#[derive(Debug, Default)]
pub(crate) struct OpenedFiles(Mutex<Vec<(Arc<OnceCell<Aside>>, FileImage)>>);

impl OpenedFiles {
    pub(crate) fn new(images: &[FileImage]) -> OpenedFiles {
        let files = images.iter().map(|image| (Arc::default(), image.clone()));
        OpenedFiles(Mutex::new(files.collect()))
    }

    /// Opens what a process has of them, as one of this host sees the tree.
    ///
    /// # Errors
    /// [`Refusal::Protocol`], or what the host says.
    pub(crate) async fn open_for(
        &self,
        node: &Node,
        descriptors: &[DescriptorImage],
        host_pid: u32,
    ) -> Result<(), Refusal> {
        for descriptor in descriptors {
            let DescriptorKind::OwnFile { file } = descriptor.kind else { continue };
            let found = lock(&self.0).get(file as usize).cloned();
            let (place, image) = found.ok_or(Refusal::Protocol)?;
            let meant = node.arena.meant(image.inode);
            let opening = || async {
                let opened = tokio::task::spawn_blocking(move || {
                    open_again(&image, meant, &root_of(host_pid)?)
                });
                opened.await.unwrap_or(Err(Errno::IO)).map(Aside::from)
            };
            let opened = place.get_or_try_init(opening).await;
            opened.map_err(|errno| match errno {
                Errno::STALE | Errno::NOENT => {
                    Refusal::Renamed { what: "a file that several share".into() }
                }
                errno => host(errno, "opening a file that several share"),
            })?;
        }
        Ok(())
    }

    /// A descriptor of one that has been opened.
    pub(crate) fn get(&self, file: u32) -> Result<OwnedFd, Errno> {
        let files = lock(&self.0);
        let opened = files.get(file as usize).and_then(|(place, _)| place.get());
        rustix::io::fcntl_dupfd_cloexec(opened.ok_or(Errno::PROTO)?.as_fd(), 0)
    }

    /// Each ends when this daemon has closed one.
    pub(crate) fn closed(&self) -> Vec<oneshot::Receiver<()>> {
        lock(&self.0).iter().filter_map(|(place, _)| place.get()).map(Aside::closed).collect()
    }

    /// All have theirs.
    pub(crate) fn let_go(&self) {
        drop(std::mem::take(&mut *lock(&self.0)));
    }
}

/// A handle on the root of a process of this host.
pub(crate) fn root_of(host_pid: u32) -> Result<OwnedFd, Errno> {
    open(format!("/proc/{host_pid}/root"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
}

/// A handle on what a peer or an image names, wherever below a root that is, and never outside; `links`: those that are
/// not followed on the way. One at its end never is.
pub(crate) fn look_up(root: &OwnedFd, path: &[u8], links: ResolveFlags) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | links)
}

/// Opens what is named, if that is the file that is meant.
pub(crate) fn open_again(
    image: &FileImage,
    meant: Meant,
    root: &OwnedFd,
) -> Result<OwnedFd, Errno> {
    let handle = look_up(root, &image.path, ResolveFlags::NO_MAGICLINKS)?;
    let stat = fstat(&handle)?;
    let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
    if !is_file || !meant.is_found(&stat) {
        return Err(Errno::STALE);
    }
    // The kernel shows how it was opened (F_GETFL). The name below is a link.
    let not_again = OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW;
    let flags = OFlags::from_bits_retain(image.flags) - not_again;
    let name = format!("/proc/self/fd/{}", handle.as_raw_fd());
    let opened = open(name, flags | OFlags::CLOEXEC, Mode::empty())?;
    seek(&opened, SeekFrom::Start(image.offset))?;
    Ok(opened)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_file_is_the_one_that_was_meant_or_none() {
        let own = std::process::id();
        let file = std::env::temp_dir().join(format!("dunix-files-{own}"));
        std::fs::write(&file, "0123456789").unwrap();
        let metadata = std::fs::metadata(&file).unwrap();
        let (device, inode) = (metadata.dev(), metadata.ino());
        let meant = Meant { inode, device: Some(device) };
        let path = file.as_os_str().as_encoded_bytes().to_vec();
        let image =
            FileImage { path, inode, flags: (OFlags::RDWR | OFlags::NOFOLLOW).bits(), offset: 7 };
        let own = &root_of(own).unwrap();
        let opened = open_again(&image, meant, own);
        let other = open_again(&image, Meant { inode: inode + 1, ..meant }, own);
        let namesake = open_again(&image, Meant { device: Some(device + 1), ..meant }, own);
        std::fs::remove_file(file).unwrap();
        assert_eq!(seek(opened.unwrap(), SeekFrom::Current(0)), Ok(7));
        assert_eq!(other.err(), Some(Errno::STALE));
        assert_eq!(namesake.err(), Some(Errno::STALE));
        assert_eq!(open_again(&image, meant, own).err(), Some(Errno::NOENT));
    }
}
