//! Programs that the target of a move finds by no name: it keeps a sealed copy in memory, which needs the source no more.
//!
//! ```text
//! target --DescribeProgram--> source, where the process stands still
//!        --ReadProgram ...--> unless a process that has come from there has such a copy
//! ```
//! Refuses: set-id bits and capabilities; a copy beyond the maxima here, or beyond free memory. The process moves without one then.

use super::program::readable;
use crate::host::guest_id;
use crate::node::Node;
use dunix_guest_abi::program_copy;
use dunix_ids::{NodeId, Pid};
use dunix_linux::arena::executable_memory;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::resident::ProgramImage;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use rustix::fs::{Gid, Mode, SealFlags, Uid, fchmod, fchown, fcntl_add_seals, fstat};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Most bytes of one copy, and of all that a node keeps.
const BYTES_MAX: u64 = 256 << 20;
const ALL_BYTES_MAX: u64 = 1 << 30;
/// How long a process stands still for its copy, and for those that are made before it.
const COPIED_WITHIN: Duration = Duration::from_secs(10);
/// What one answer carries.
const PART_BYTES: usize = 512 << 10;

/// A copy, for as long as a process has it.
pub(crate) struct ProgramCopy {
    from: NodeId,
    image: ProgramImage,
    file: Weak<OwnedFd>,
}

impl Node {
    /// Answers [`ProcessesCall::DescribeProgram`]. Blocks on the tree.
    pub(crate) fn describe_program(&self, pid: Pid) -> Option<ProgramImage> {
        let stat = fstat(readable(self, pid)?).ok()?;
        let [uid, gid] = [stat.st_uid, stat.st_gid].map(|id| guest_id(id, self.ids_base));
        Some(ProgramImage {
            file: [stat.st_dev, stat.st_ino],
            changed: (stat.st_ctime, stat.st_ctime_nsec),
            link: self.program_link(pid).ok()?,
            bytes: u64::try_from(stat.st_size).ok()?,
            access: [uid?, gid?, stat.st_mode],
        })
    }

    /// Answers [`ProcessesCall::ReadProgram`]. Blocks on the tree.
    pub(crate) fn read_program(&self, pid: Pid, file: [u64; 2], offset: u64) -> Option<Vec<u8>> {
        let exe = readable(self, pid)?;
        // The move may have been given up, and the process run another one.
        fstat(&exe).ok().filter(|stat| [stat.st_dev, stat.st_ino] == file)?;
        let mut part = vec![0_u8; PART_BYTES];
        let bytes = rustix::io::pread(&exe, part.as_mut_slice(), offset).ok()?;
        part.truncate(bytes);
        Some(part)
    }

    /// A copy of the program of a process that comes from another node.
    pub(super) async fn copy_program(&self, from: NodeId, pid: Pid) -> Option<Arc<OwnedFd>> {
        let answer = self.ask_peer(from, &ProcessesCall::DescribeProgram(pid)).await;
        let Ok(ProcessesAnswer::Program(Some(image))) = answer else { return None };
        let copy = tokio::time::timeout(COPIED_WITHIN, self.share_program(from, pid, *image)).await;
        let tell = |errno: &Errno| tracing::warn!(%pid, %errno, "a process loses its program");
        copy.unwrap_or(Err(Errno::TIMEDOUT)).inspect_err(tell).ok()
    }

    /// The copy that others have, or a new one.
    async fn share_program(
        &self,
        from: NodeId,
        pid: Pid,
        image: ProgramImage,
    ) -> Result<Arc<OwnedFd>> {
        let mut copies = self.program_copies.lock().await;
        copies.retain(|copy| copy.file.strong_count() > 0);
        let known = copies.iter().find(|copy| copy.from == from && copy.image == image);
        if let Some(file) = known.and_then(|copy| copy.file.upgrade()) {
            return Ok(file);
        }
        let kept: u64 = copies.iter().map(|copy| copy.image.bytes).sum();
        if image.bytes > BYTES_MAX || kept + image.bytes > ALL_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let file = Arc::new(self.fetch_program(from, pid, &image).await?);
        copies.push(ProgramCopy { from, image, file: Arc::downgrade(&file) });
        Ok(file)
    }

    async fn fetch_program(&self, from: NodeId, pid: Pid, image: &ProgramImage) -> Result<OwnedFd> {
        let _room = self.hold_room(image.bytes).map_err(|_| Errno::NOMEM)?;
        let name: Vec<u8> = program_copy::name(&image.link).collect();
        let copy = executable_memory(&name)?;
        let mut offset = 0;
        while offset < image.bytes {
            let call = ProcessesCall::ReadProgram { pid, file: image.file, offset };
            let ProcessesAnswer::ProgramPart(part) = self.ask_peer(from, &call).await? else {
                return Err(Errno::PROTO);
            };
            if part.is_empty() || part.len() as u64 > image.bytes - offset {
                return Err(Errno::STALE);
            }
            offset += rustix::io::pwrite(&copy, &part, offset)? as u64;
        }
        // Guests get this very description (`OP_EXE_OPEN`).
        let seals = SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
        let [uid, gid, mode] = image.access;
        let (uid, gid) = (Uid::from_raw(self.own_id(uid)?), Gid::from_raw(self.own_id(gid)?));
        fcntl_add_seals(&copy, seals)?;
        fchmod(&copy, Mode::from_raw_mode(mode & 0o777))?;
        fchown(&copy, Some(uid), Some(gid))?;
        Ok(copy)
    }
}
