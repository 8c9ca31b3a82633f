//! Programs that the target of a move finds by no name: it keeps a sealed copy in memory, which needs the source no more.
//!
//! ```text
//! source --ExpectProgram----> target   while the process runs, if its kernel knows that there is no name
//!        <--DescribeProgram--          then, and when the process has come
//!        <--ReadProgram ...--          unless there is a copy of that file, by whichever node it came
//! ```
//! Refuses: set-id bits and capabilities; a copy beyond the maxima here, or beyond free memory. The process moves without one then.
//! Invariant: a copy is known by its descriptor. Its name any guest can give to a memfd.

use super::program::readable;
use crate::host::{guest_id, is_removed, with_removal};
use crate::node::{Node, lock};
use dunix_guest_abi::arena::{MEMORY_FILES, NAMED_MEMORY, is_volume_device};
use dunix_guest_abi::program_copy;
use dunix_ids::{NodeId, Pid};
use dunix_linux::arena::executable_memory;
use dunix_linux::{Errno, Result};
use dunix_wire::processes::resident::ProgramImage;
use dunix_wire::processes::{ProcessesAnswer, ProcessesCall};
use rustix::fs::{AtFlags, Gid, Mode, SealFlags, StatxFlags, Uid};
use rustix::fs::{fchmod, fchown, fcntl_add_seals, fstat, readlink, statx};
use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::timeout;

/// Most bytes of one copy.
const BYTES_MAX: u64 = 256 << 20;
/// Beside more bytes of others a copy is neither made before its process comes, nor kept when that has left.
const SPARE_BYTES_MAX: u64 = 512 << 20;
/// How long a copy may take.
const COPIED_WITHIN: Duration = Duration::from_secs(10);
/// How long processes run on for their copies; for the rest they stand still.
const AHEAD_WITHIN: Duration = Duration::from_secs(5);
/// What one answer carries.
const PART_BYTES: usize = 512 << 10;

/// The copies that a node has, or makes.
#[derive(Default)]
pub(crate) struct ProgramCopies(Mutex<BTreeMap<ProgramImage, ProgramCopy>>);

#[derive(Default)]
struct ProgramCopy {
    file: Weak<OwnedFd>,
    /// Held by who makes it.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl ProgramCopies {
    /// What a program is a copy of, if it is one.
    fn original_of(&self, exe: &Arc<OwnedFd>) -> Option<ProgramImage> {
        let (copies, exe) = (lock(&self.0), Arc::downgrade(exe));
        copies.iter().find(|(_, copy)| copy.file.ptr_eq(&exe)).map(|(image, _)| image.clone())
    }

    /// What the makers of a copy wait for, and whether it may be kept without a process.
    fn enter(&self, image: &ProgramImage) -> (Arc<tokio::sync::Mutex<()>>, bool) {
        let mut copies = lock(&self.0);
        copies.retain(|_, copy| copy.file.strong_count() > 0 || Arc::strong_count(&copy.turn) > 1);
        let others: u64 = copies.keys().filter(|it| *it != image).map(|it| it.bytes).sum();
        (copies.entry(image.clone()).or_default().turn.clone(), others <= SPARE_BYTES_MAX)
    }

    fn get(&self, image: &ProgramImage) -> Option<Arc<OwnedFd>> {
        lock(&self.0).get(image)?.file.upgrade()
    }

    fn put(&self, image: ProgramImage, file: OwnedFd) -> Arc<OwnedFd> {
        let file = Arc::new(file);
        lock(&self.0).entry(image).or_default().file = Arc::downgrade(&file);
        file
    }
}

impl Node {
    /// The text of `/proc/PID/exe`. Blocks on the tree.
    pub(crate) fn link_to_program(&self, exe: &Arc<OwnedFd>) -> Result<Vec<u8>> {
        if let Some(original) = self.program_copies.original_of(exe) {
            return Ok(original.link);
        }
        let name = readlink(format!("/proc/self/fd/{}", exe.as_raw_fd()), Vec::new())?;
        Ok(with_removal(name.into_bytes(), is_removed(exe)))
    }

    /// The copy that a process has, if this memfd is the same.
    pub(crate) fn same_copy(&self, pid: Pid, memory: &OwnedFd) -> Option<Arc<OwnedFd>> {
        let exe = readable(self, pid)?;
        self.program_copies.original_of(&exe)?;
        (fstat(&exe).ok()?.st_ino == fstat(memory).ok()?.st_ino).then_some(exe)
    }

    /// Has the target of a move copy programs while their processes still run.
    pub(crate) async fn foretell_programs(&self, pids: &[Pid], to: NodeId) {
        let has_no_name = |exe: Arc<OwnedFd>| {
            let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
            statx(&exe, c"", flags, StatxFlags::NLINK).is_ok_and(|stat| stat.stx_nlink == 0)
        };
        let foretelling = async {
            for &pid in pids {
                if readable(self, pid).is_some_and(has_no_name) {
                    let _ = self.ask_peer(to, &ProcessesCall::ExpectProgram(pid)).await;
                }
            }
        };
        let _ = timeout(AHEAD_WITHIN, foretelling).await;
    }

    /// Answers [`ProcessesCall::DescribeProgram`]. Blocks on the tree.
    pub(crate) fn describe_program(&self, pid: Pid) -> Option<ProgramImage> {
        self.program_image(&readable(self, pid)?)
    }

    /// Answers [`ProcessesCall::ReadProgram`]. Blocks on the tree.
    pub(crate) fn read_program(
        &self,
        pid: Pid,
        file: (NodeId, u64, u64),
        offset: u64,
    ) -> Option<Vec<u8>> {
        let exe = readable(self, pid)?;
        // The process may run another one by now.
        self.program_image(&exe).filter(|image| image.file == file)?;
        let mut part = vec![0_u8; PART_BYTES];
        let bytes = rustix::io::pread(&exe, part.as_mut_slice(), offset).ok()?;
        part.truncate(bytes);
        Some(part)
    }

    fn program_image(&self, exe: &Arc<OwnedFd>) -> Option<ProgramImage> {
        let stat = fstat(exe).ok()?;
        // A guest may name any file, and those of the kernel go by who reads them.
        let device = u32::try_from(self.arena.shown_device(stat.st_dev)).ok()?;
        if !is_volume_device(device) && !matches!(device, MEMORY_FILES | NAMED_MEMORY) {
            return None;
        }
        let [uid, gid] = [stat.st_uid, stat.st_gid].map(|id| guest_id(id, self.ids_base));
        let access = [uid?, gid?, stat.st_mode & 0o777];
        if let Some(original) = self.program_copies.original_of(exe) {
            return Some(ProgramImage { access, ..original });
        }
        Some(ProgramImage {
            file: (self.id, stat.st_dev, stat.st_ino),
            changed: (stat.st_ctime, stat.st_ctime_nsec),
            link: self.link_to_program(exe).ok()?,
            bytes: u64::try_from(stat.st_size).ok()?,
            access,
        })
    }

    /// A copy of the program of a process that comes from another node; `is_ahead`: it still runs there.
    pub(crate) async fn copy_program(
        self: &Arc<Node>,
        from: NodeId,
        pid: Pid,
        is_ahead: bool,
    ) -> Option<Arc<OwnedFd>> {
        let answer = self.ask_peer(from, &ProcessesCall::DescribeProgram(pid)).await;
        let Ok(ProcessesAnswer::Program(Some(image))) = answer else { return None };
        let copy = timeout(COPIED_WITHIN, self.share_program(from, pid, *image, is_ahead)).await;
        let copy = copy.unwrap_or(Err(Errno::TIMEDOUT));
        if let (Err(errno), false) = (&copy, is_ahead) {
            tracing::warn!(%pid, %errno, "a process loses its program");
        }
        copy.ok()
    }

    /// The copy that is here, or a new one.
    async fn share_program(
        self: &Arc<Node>,
        from: NodeId,
        pid: Pid,
        image: ProgramImage,
        is_ahead: bool,
    ) -> Result<Arc<OwnedFd>> {
        if image.bytes > BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let (turn, is_kept) = self.program_copies.enter(&image);
        if is_ahead && !is_kept {
            return Err(Errno::NOSPC);
        }
        let _turn = turn.lock().await;
        let file = match self.program_copies.get(&image) {
            Some(file) => file,
            None => {
                let file = self.fetch_program(from, pid, &image).await?;
                self.program_copies.put(image, file)
            }
        };
        if is_kept {
            // For who is about to come, comes back, or is the next child of the same parent.
            let kept = file.clone();
            self.give_up_later(move |_| drop(kept));
        }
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
