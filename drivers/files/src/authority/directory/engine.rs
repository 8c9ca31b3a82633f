//! Which file systems show by one mount at once what was written by another.
//!
//! Refuses: NFS, which does so at the next open; whatever else than ceph-fuse is behind FUSE, which may keep data for each open.

use dunix_wire::{files::Engine, mounts::Mark};
use rustix::fs::{fstat, fstatfs, major, minor};
use std::{fs, os::fd::OwnedFd};

/// That of an open directory. May block.
pub(super) fn of(directory: &OwnedFd) -> Option<Engine> {
    let device = fstat(directory).ok()?.st_dev;
    match fstatfs(directory).ok()?.f_type.cast_unsigned() {
        Mark::CEPH => Some(Engine::Ceph),
        Mark::LUSTRE => Some(Engine::Lustre),
        Mark::NFS => None,
        Mark::FUSE => {
            // A steward sees the machine's mounts, of one of which it has a copy.
            let mounts = fs::read("/proc/self/mountinfo").ok()?;
            is_ceph_fuse(&String::from_utf8_lossy(&mounts), device).then_some(Engine::CephFuse)
        }
        _ => {
            let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
            Some(Engine::Kernel { boot, device })
        }
    }
}

/// `mounts` as in proc_pid_mountinfo(5).
fn is_ceph_fuse(mounts: &str, device: u64) -> bool {
    let number = format!("{}:{}", major(device), minor(device));
    mounts.lines().filter_map(|line| line.split_once(" - ")).any(|(mount, system)| {
        mount.split(' ').nth(2) == Some(number.as_str()) && system.starts_with("fuse.ceph-fuse ")
    })
}

#[cfg(test)]
mod tests {
    use super::is_ceph_fuse;
    use rustix::fs::makedev;

    #[test]
    fn ceph_is_told_from_other_servers_of_fuse() {
        let mounts = "70 25 0:51 / /mnt/a rw shared:9 - fuse.ceph-fuse ceph-fuse rw\n\
                      71 25 0:52 / /mnt/b rw - fuse.sshfs fuse.ceph-fuse rw\n";
        let found = [51, 52, 5].map(|minor| is_ceph_fuse(mounts, makedev(0, minor)));
        assert_eq!(found, [true, false, false]);
    }
}
