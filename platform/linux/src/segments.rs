//! Shared memory of System V (svipc(7)): what a segment is, and making one that has a certain number.

use crate::{Errno, Result, check};
use std::ptr::NonNull;
use std::sync::{Mutex, PoisonError};

/// Has the next segment get a number, if that is free (Linux with `CONFIG_CHECKPOINT_RESTORE`).
const NEXT_ID: &str = "/proc/sys/kernel/shm_next_id";
/// How often a segment is made anew of which somebody else has taken the number.
const TRIES_MAX: usize = 8;
/// In `shm_perm.mode`: it goes with its last attachment (`SHM_DEST`).
const IS_REMOVED: u32 = 0o1000;

/// Who makes a segment here, so that the next number is his.
static MAKING: Mutex<()> = Mutex::new(());

/// What the kernel says of a segment (shmctl(2), `IPC_STAT`); owners as the host numbers them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    /// That of shmget(2).
    pub key: i32,
    /// Its size.
    pub bytes: u64,
    /// Permission bits.
    pub mode: u32,
    /// Its owner.
    pub uid: u32,
    /// The owner's group.
    pub gid: u32,
    /// Nobody can attach it by its key; it goes with its last attachment.
    pub is_removed: bool,
}

/// Asks about a segment.
///
/// # Errors
/// `EINVAL` or `EIDRM` if there is none, `EACCES`.
pub fn status(id: i32) -> Result<Status> {
    let found = load(id)?;
    let of = &found.shm_perm;
    let mode = u32::from(of.mode);
    Ok(Status {
        key: of.__key,
        bytes: found.shm_segsz as u64,
        mode: mode & 0o777,
        uid: of.uid,
        gid: of.gid,
        is_removed: mode & IS_REMOVED != 0,
    })
}

/// Gives a segment another owner and other permissions.
///
/// # Errors
/// As [`status`], `EPERM`.
pub fn change(id: i32, (uid, gid): (u32, u32), mode: u32) -> Result<()> {
    let mut found = load(id)?;
    (found.shm_perm.uid, found.shm_perm.gid) = (uid, gid);
    found.shm_perm.mode = u16::try_from(mode & 0o777).unwrap_or(0);
    // SAFETY: reads the structure only.
    check(unsafe { libc::shmctl(id, libc::IPC_SET, &raw mut found) }.into()).map(drop)
}

/// Removes a segment; who has it attached keeps it.
///
/// # Errors
/// As [`change`].
pub fn remove(id: i32) -> Result<()> {
    // SAFETY: the structure is not looked at.
    check(unsafe { libc::shmctl(id, libc::IPC_RMID, std::ptr::null_mut()) }.into()).map(drop)
}

/// Has the next segment that anybody makes get this number, or the next one that is free.
///
/// # Errors
/// The kernel does not let choose.
pub fn number_next(id: u32) -> std::io::Result<()> {
    let _making = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
    std::fs::write(NEXT_ID, id.to_string())
}

/// The same for the next set of semaphores.
///
/// # Errors
/// As [`number_next`].
pub fn number_next_semaphores(id: u32) -> std::io::Result<()> {
    std::fs::write("/proc/sys/kernel/sem_next_id", id.to_string())
}

/// The same for the next message queue.
///
/// # Errors
/// As [`number_next`].
pub fn number_next_queue(id: u32) -> std::io::Result<()> {
    std::fs::write("/proc/sys/kernel/msg_next_id", id.to_string())
}

fn load(id: i32) -> Result<libc::shmid_ds> {
    // SAFETY: a structure of numbers, all of which may be 0.
    let mut found: libc::shmid_ds = unsafe { std::mem::zeroed() };
    // SAFETY: writes the structure only.
    check(unsafe { libc::shmctl(id, libc::IPC_STAT, &raw mut found) }.into())?;
    Ok(found)
}

/// A segment that this process has attached, to fill it.
#[derive(Debug)]
pub struct Attached {
    at: NonNull<u8>,
    bytes: usize,
}

// SAFETY: memory that is written through copies of bytes only, whoever does so; others may write it, too.
unsafe impl Send for Attached {}
// SAFETY: as above.
unsafe impl Sync for Attached {}

impl Attached {
    /// Makes a segment with this number and key, for its maker alone.
    ///
    /// # Errors
    /// `EEXIST` if somebody has the key or the number, `EACCES` if the kernel does not let choose; what shmget(2) reports.
    pub fn make(id: i32, key: i32, bytes: u64) -> Result<Attached> {
        let size = usize::try_from(bytes).map_err(|_| Errno::INVAL)?;
        let _making = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..TRIES_MAX {
            let wish = std::fs::write(NEXT_ID, id.to_string());
            wish.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
            let flags = libc::IPC_CREAT | libc::IPC_EXCL | 0o600;
            // SAFETY: takes numbers only.
            let made = check(unsafe { libc::shmget(key, size, flags) }.into())?;
            if made == i64::from(id) {
                // It has whole pages.
                let attached = Attached::attach(id, size.next_multiple_of(4096));
                if attached.is_err() {
                    remove(id)?;
                }
                return attached;
            }
            remove(i32::try_from(made).unwrap_or(-1))?;
            if status(id).is_ok() {
                break;
            }
        }
        Err(Errno::EXIST)
    }

    fn attach(id: i32, bytes: usize) -> Result<Attached> {
        // SAFETY: the kernel chooses a free place.
        let at = unsafe { libc::shmat(id, std::ptr::null(), 0) };
        // It says so by an address of all ones.
        check(if at.addr() == usize::MAX { -1 } else { 0 })?;
        Ok(Attached { at: NonNull::new(at.cast()).ok_or(Errno::INVAL)?, bytes })
    }

    /// Writes at an offset.
    ///
    /// # Errors
    /// `EINVAL` if that is not inside.
    pub fn write(&self, offset: u64, from: &[u8]) -> Result<()> {
        let offset = usize::try_from(offset).map_err(|_| Errno::INVAL)?;
        if offset.checked_add(from.len()).is_none_or(|end| end > self.bytes) {
            return Err(Errno::INVAL);
        }
        // SAFETY: inside the attachment, as just checked, which nobody here has a reference to.
        unsafe { self.at.as_ptr().add(offset).copy_from(from.as_ptr(), from.len()) };
        Ok(())
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        // SAFETY: attached there, and used through this value only.
        unsafe { libc::shmdt(self.at.as_ptr().cast()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_has_the_number_that_was_asked_for() {
        const ID: i32 = 23 << 15 | 4711;
        let made = match Attached::make(ID, 0x4475_6e69, 8192) {
            Err(Errno::ACCESS | Errno::NOENT) => return, // Not root, or the kernel does not let choose.
            made => made.unwrap(),
        };
        assert_eq!(Attached::make(ID, 0, 4096).err(), Some(Errno::EXIST));
        made.write(8000, &[7; 192]).unwrap();
        assert_eq!(made.write(8001, &[7; 192]), Err(Errno::INVAL));
        change(ID, (5, 6), 0o640).unwrap();
        let wanted = Status {
            key: 0x4475_6e69,
            bytes: 8192,
            mode: 0o640,
            uid: 5,
            gid: 6,
            is_removed: false,
        };
        assert_eq!(status(ID), Ok(wanted));
        remove(ID).unwrap();
        assert!(status(ID).unwrap().is_removed);
        drop(made);
        assert!(status(ID).is_err());
    }
}
