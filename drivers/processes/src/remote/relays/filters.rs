//! A stage of a pipeline that moves alone gets what it would have got by starting at its next node: pipes of its own there, with relays. A call
//! at the home for each 4 KiB would take longer than its work.
//!
//! Refuses: all but a standard input and output that carry much, that block, and whose end nobody else has. Those stay, for calls, which
//! lag behind nothing. Only who moves in order to execute a program gets the relays of outputs that an exec would give him.

use super::pipe_ends::Link;
use crate::host;
use crate::remote::home::watch::{IN, ready_now};
use crate::remote::image::capture::{Capture, Unmovable, access, is_anonymous, path_of};
use crate::remote::image::fdinfo;
use dunix_linux::kcmp;
use dunix_wire::processes::image::{DescriptorKind, KnownAs};
use rustix::fs::{OFlags, Stat};
use std::os::fd::{AsFd, OwnedFd};

/// What a process has read or written at this node if it is such a stage, or by how many calls (proc_pid_io(5)).
const MUCH_READ: [(&str, u64); 2] = [("rchar:", 1 << 20), ("syscr:", 500)];
const MUCH_WRITTEN: [(&str, u64); 2] = [("wchar:", 1 << 20), ("syscw:", 200)];

impl Capture {
    /// Describes such an end of a pipe; none if it is another one.
    pub(crate) fn describe_stage(
        &mut self,
        number: i32,
        fd: &OwnedFd,
        stat: &Stat,
    ) -> Result<Option<DescriptorKind>, Unmovable> {
        let node = &self.offer.node;
        let known = self.known_as(stat);
        let pins = self.objects.as_ref().and_then(|it| it.wish).is_some_and(|wish| wish.pins);
        let is_of_exec = pins && matches!((number, access(fd.as_fd())), (1 | 2, OFlags::WRONLY));
        let is_it = (is_of_exec || known.is_some() && self.carries_much(number, fd))
            && is_anonymous(fd)
            && !node.heralds.flags_of(fd)?.intersects(OFlags::NONBLOCK | OFlags::ASYNC)
            // One that has a relay takes that along if it may.
            && self.remote.relays_of(stat).is_empty()
            && self.has_one_description(number, fd)
            && (is_of_exec || self.has_end_alone(number, fd, stat));
        is_it.then(|| self.describe_pipe(fd, stat, known)).transpose()
    }

    /// What guests see of a pipe; none if it is no guest's.
    pub(crate) fn known_as(&self, stat: &Stat) -> Option<KnownAs> {
        let node = &self.offer.node;
        let [uid, gid] = [stat.st_uid, stat.st_gid].map(|id| id.checked_sub(node.ids_base));
        Some((node.arena.shown_number(stat.st_ino).try_into().ok()?, [uid?, gid?]))
    }

    fn carries_much(&self, number: i32, fd: &OwnedFd) -> bool {
        let Some(wish) = self.objects.as_ref().and_then(|objects| objects.wish) else {
            return false;
        };
        let is_much = |much: [(&str, u64); 2]| {
            let counts = host::proc_text(self.host_pid, "io").unwrap_or_default();
            much.into_iter().any(|(name, least)| fdinfo::number(&counts, name) >= Some(least))
        };
        match (number, access(fd.as_fd())) {
            // It is about to become a program that stays there.
            (0, OFlags::RDONLY) if wish.pins => true,
            // A reader's relay does not follow it further; the fabric by itself moves a process only a few times.
            (0, OFlags::RDONLY) => wish.if_welcome && ready_now(fd) & IN != 0 && is_much(MUCH_READ),
            (1, OFlags::WRONLY) => is_much(MUCH_WRITTEN),
            _ => false,
        }
    }

    /// Whether the process has nothing else of the pipe.
    fn has_one_description(&mut self, number: i32, fd: &OwnedFd) -> bool {
        let (own, link) = ((self.host_pid, number), path_of(fd.as_fd()).unwrap_or_default());
        let is_same = |other: &(u32, i32)| {
            other.0 != own.0 || kcmp::same_description_of(own, *other) == Ok(true)
        };
        self.holders().of_link(&link).is_some_and(|all| all.iter().all(is_same))
    }

    /// Whether all others have the other end.
    fn has_end_alone(&mut self, number: i32, fd: &OwnedFd, stat: &Stat) -> bool {
        let (node, own) = (self.offer.node.clone(), self.host_pid);
        let (file, link) = ((stat.st_dev, stat.st_ino), path_of(fd.as_fd()).unwrap_or_default());
        let other_end = access(fd.as_fd()) ^ OFlags::WRONLY;
        let is_apart = |&(pid, number): &(u32, i32)| {
            pid == own
                || fdinfo::of(pid, number).is_ok_and(|info| {
                    fdinfo::flags(&info) & OFlags::RWMODE.bits() == other_end.bits()
                })
        };
        let has_other_end = |link: &Link| matches!(link, Link::Outlet(..)) == (number == 1);
        let holders = self.holders();
        holders.of_link(&link).is_some_and(|all| all.iter().all(is_apart))
            && node
                .homes
                .of_file(file)
                .iter()
                .all(|(_, it)| access(it.original.as_fd()) == other_end)
            && node.homes.carried.links(file).iter().flatten().all(has_other_end)
            && !holders.may_lack(&node, file)
    }
}
