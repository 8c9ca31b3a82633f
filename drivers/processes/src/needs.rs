//! What the policy is told of a process, out of the host's knowledge of it.

use crate::Boxed;
use crate::config::{Priority, Ties};
use crate::host::Status;
use crate::node::Node;
use crate::remote::directory;
use dunix_ids::{Ino, Pid};
use dunix_linux::treatment::processors_of;
use dunix_placement::Tied;
use dunix_wire::processes::image::RemoteKind;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, makedev, statx};
use std::collections::BTreeSet;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

/// The descriptors that every shell can redirect, but for the two of output.
const INPUTS: [i32; 8] = [0, 3, 4, 5, 6, 7, 8, 9];

impl Priority {
    /// That of a thread of the host; the usual one if it is gone.
    pub(crate) fn of(host_tid: u32) -> Priority {
        let thread = i32::try_from(host_tid).ok().and_then(rustix::process::Pid::from_raw);
        let nice = thread.and_then(|_| rustix::process::getpriority_process(thread).ok());
        Priority {
            is_nice: nice.is_some_and(|nice| nice > 0),
            is_bound: processors_of(host_tid).is_ok_and(|its| Ok(its) != processors_of(0)),
        }
    }
}

impl Node {
    /// What a thread of a process uses, which may be about to execute a program. Looks into the tree, and may wait for it.
    pub(crate) fn ties_of(
        self: &Arc<Node>,
        pid: Pid,
        host_tid: u32,
        exe: Option<BorrowedFd<'_>>,
    ) -> Boxed<'static, Ties> {
        let (node, runtime) = (self.clone(), self.runtime.clone());
        let program = exe.and_then(|exe| self.file_of_tree(exe, "")).map(|(_, ino)| ino);
        let look = move || Ties { program, ..node.find_ties(pid, host_tid) };
        Box::pin(async move { runtime.spawn_blocking(look).await.unwrap_or_default() })
    }

    fn find_ties(&self, pid: Pid, host_tid: u32) -> Ties {
        let remote = self.look(|state| Some(state.locals.get(&pid)?.remote.snapshot()));
        let remote = remote.unwrap_or_default();
        // By what it is, so that a stream counts once, and so does `dunix run`.
        let mut partners = BTreeSet::new();
        for number in 0..3 {
            let Ok(link) = crate::host::link(host_tid, &format!("fd/{number}")) else { continue };
            let called = remote.get(number);
            let is_terminal = link.starts_with(b"/dev/pts/")
                || called.is_some_and(|fd| matches!(fd.what, RemoteKind::Terminal { .. }));
            let is_stream = crate::host::number_of(&link).is_some() || is_terminal;
            let far = called.map(|fd| fd.object).or_else(|| remote.relayed_to(&link));
            let node = far.map(|object| object.home).or(is_stream.then_some(self.id));
            partners.extend(node.map(|node| {
                match is_terminal || is_pipe_of_run(host_tid, number, &link, far.is_some()) {
                    true => (Tied::Unmovable, node, None),
                    false => (Tied::Stream, node, Some(link)),
                }
            }));
        }
        let directory = directory(self, host_tid, "cwd").ok().and_then(|(_, inode)| inode);
        let resident = Status::of(host_tid, self.ids_base).map_or(0, |it| it.resident_bytes);
        let input = |number| self.file_of_tree(CWD, &format!("/proc/{host_tid}/fd/{number}"));
        let inputs: BTreeSet<_> = INPUTS.into_iter().filter_map(input).collect();
        Ties {
            program: None,
            inputs: inputs.into_iter().rev().map(|(_, ino)| ino).collect(),
            resident_mib: u32::try_from(resident >> 20).unwrap_or(u32::MAX),
            volume: directory.map(|inode| Ino(inode).volume()),
            partners: partners.into_iter().map(|(what, node, _)| (what, node)).collect(),
        }
    }

    /// Size and number of a plain file of the tree, as the kernel has them: no server is asked.
    fn file_of_tree(&self, at: BorrowedFd<'_>, path: &str) -> Option<(u64, Ino)> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let it =
            statx(at, path, flags, StatxFlags::TYPE | StatxFlags::INO | StatxFlags::SIZE).ok()?;
        let device = makedev(it.stx_dev_major, it.stx_dev_minor);
        let is_plain = FileType::from_raw_mode(it.stx_mode.into()).is_file();
        (is_plain && self.arena.device_of(it.stx_ino) == Some(device))
            .then_some((it.stx_size, Ino(it.stx_ino)))
    }
}

/// Whether a descriptor with this link is a pipe of `dunix run`: open to all, as pipe(2) makes none, and this daemon's or relayed to its home.
fn is_pipe_of_run(host_tid: u32, number: i32, link: &[u8], is_far: bool) -> bool {
    link.starts_with(b"pipe:")
        && rustix::fs::stat(format!("/proc/{host_tid}/fd/{number}")).is_ok_and(|stat| {
            stat.st_mode & 0o777 == 0o666
                && (is_far || stat.st_uid == rustix::process::geteuid().as_raw())
        })
}
