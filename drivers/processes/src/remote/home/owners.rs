//! Calls at a home that the kernel judges by who makes them: fchmod(2), fchown(2), futimens(3), setting `O_NOATIME`, those on extended attributes, on names and on what proc(5) shows. A thread of their own makes them with the rights of
//! the caller's.

use super::execute::{Done, on_file};
use super::objects::Object;
use crate::host::Status;
use crate::node::Node;
use crate::remote::holder::arguments::{PREAD64, PWRITE64};
use dunix_fuse::acl;
use dunix_linux::capabilities::{self, CapabilitySet, act_as, check_access};
use dunix_linux::{Errno, Result, place, plain_calls};
use dunix_wire::files::is_acl;
use dunix_wire::processes::image::{FileRights, RemoteKind, User};
use dunix_wire::processes::{CallArguments, CallOutcome};
use rustix::fs::Access;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

const GETDENTS: u32 = 78;
const FCHOWN: u32 = 93;
const FSETXATTR: u32 = 190;
const FGETXATTR: u32 = 193;
const GETDENTS64: u32 = 217;
/// The greatest number of a guests' user or group.
const IDS_LAST: u32 = 65535;
const OVER_FILES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::DAC_READ_SEARCH)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID);
/// What the files about a process ask for.
const OVER_PROCESSES: CapabilitySet = CapabilitySet::SYS_PTRACE
    .union(CapabilitySet::SYS_NICE)
    .union(CapabilitySet::SYS_RESOURCE)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SETGID);
/// In the place of an owner or a group: it stays.
const SAME: u32 = u32::MAX;
/// In a list of access: who has no number for its reader. No list is set that names him.
const UNMAPPED: u32 = u32::MAX;

/// Whether a call on an object of this kind is one of them.
pub(crate) fn is_by_rights(what: RemoteKind, call: &CallArguments) -> bool {
    may_show_process(what, call)
        || matches!(call, CallArguments::Plain { number, arguments, .. } if plain_calls::is_by_rights(*number, *arguments))
}

fn may_show_process(what: RemoteKind, call: &CallArguments) -> bool {
    match call {
        CallArguments::Plain { number: GETDENTS | GETDENTS64, .. } => what == RemoteKind::Directory,
        // A seek has the text made that the next read gets.
        CallArguments::Seek { .. }
        | CallArguments::Read { .. }
        | CallArguments::Write { .. }
        | CallArguments::WriteWith { .. }
        | CallArguments::Plain { number: PREAD64 | PWRITE64, .. } => what == RemoteKind::Proc,
        _ => false,
    }
}

/// Whether the input of a call on an extended attribute begins with the name of a list of access.
fn names_acl(input: &[u8]) -> bool {
    input.split(|byte| *byte == 0).next().is_some_and(is_acl)
}

impl Node {
    /// The rights of a thread of this node.
    pub(crate) fn file_rights(&self, host_tid: u32) -> Result<FileRights> {
        let status = self.rights_of(host_tid, self.ids_base)?;
        let [uid, gid] = status.fs_ids;
        Ok(FileRights { uid, gid, groups: status.groups, capabilities: status.capabilities })
    }

    /// Makes such a call on an object of this node.
    pub(super) async fn run_by_rights(
        &self,
        (object, what): (Arc<Object>, RemoteKind),
        rights: &FileRights,
        mut call: CallArguments,
    ) -> Result<Done> {
        if let CallArguments::Plain { number: FCHOWN, arguments, .. } = &mut call {
            for argument in &mut arguments[..2] {
                let id = u32::try_from(*argument & u64::from(SAME)).unwrap_or(SAME);
                *argument = if id == SAME { id } else { self.own_id(id)? }.into();
            }
        }
        if let CallArguments::Plain { number: FSETXATTR, input, .. } = &mut call
            && names_acl(input)
            && let Some(list) = input.get_mut(plain_calls::NAME_BYTES..)
        {
            let own = acl::with_ids(list, |id| self.own_id(id).unwrap_or(UNMAPPED));
            list.copy_from_slice(&own);
        }
        let base = self.ids_base;
        let shows_process = may_show_process(what, &call);
        let work = move || -> Result<Done> {
            let CallArguments::Plain { number, arguments, input } = &call else {
                return on_file(&object, call);
            };
            let (value, mut data) =
                plain_calls::run(object.original.as_fd(), *number, *arguments, input)?;
            if *number == FGETXATTR && names_acl(input) {
                let shown = |id: u32| id.checked_sub(base).filter(|id| *id <= IDS_LAST);
                data = acl::with_ids(&data, |id| shown(id).unwrap_or(UNMAPPED));
            }
            Ok(CallOutcome { value, data, ..CallOutcome::default() })
        };
        if shows_process {
            self.run_over_processes(rights, work).await
        } else {
            self.run_as(rights, work).await
        }
    }

    /// As [`Node::run_as`], with these rights over processes. The effective user changes, too: this daemon's has made the guests' namespace, and so has
    /// all capabilities there (user_namespaces(7)).
    async fn run_over_processes(
        &self,
        rights: &FileRights,
        work: impl FnOnce() -> Result<Done> + Send + 'static,
    ) -> Result<Done> {
        let User { uid, gid, groups } = self.user_with(rights)?;
        let his = CapabilitySet::from_bits_retain(rights.capabilities) & OVER_PROCESSES;
        let done = self.run_at_root((uid, gid), move || {
            place::become_user((uid, gid), &groups)?;
            capabilities::with(his, work)
        });
        done?.await.unwrap_or(Err(Errno::IO))
    }

    /// Runs `work` on a thread of its own that has these rights over files, and looks names up from the guests' root. Its capabilities count for
    /// this daemon's files, too: it must follow no link that leads there.
    pub(crate) async fn run_as<T: Send + 'static>(
        &self,
        rights: &FileRights,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let User { uid, gid, groups } = self.user_with(rights)?;
        let his = CapabilitySet::from_bits_retain(rights.capabilities) & OVER_FILES;
        let done = self.run_at_root((0, 0), move || {
            act_as(uid, (gid, &groups), his)?;
            work()
        });
        done?.await.unwrap_or(Err(Errno::IO))
    }

    /// Has the kernel judge whether a thread of this node may read or write a file: it knows lists of access (acl(5)). Blocks on the tree.
    pub(crate) fn check_file_access(
        &self,
        host_tid: u32,
        file: &OwnedFd,
        wanted: Access,
    ) -> Result<()> {
        let Status { fs_ids: [uid, gid], groups, capabilities, .. } =
            self.rights_of(host_tid, 0)?;
        let his = CapabilitySet::from_bits_retain(capabilities) & OVER_FILES;
        if his.contains(CapabilitySet::DAC_OVERRIDE) {
            return Ok(());
        }
        let check =
            || act_as(uid, (gid, &groups), his).and_then(|()| check_access(file.as_fd(), wanted));
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, check);
            thread.map_err(|_| Errno::NOMEM)?.join().unwrap_or(Err(Errno::IO))
        })
    }

    /// Who a thread of this node is.
    pub(crate) fn user_of(&self, host_tid: u32) -> Result<User> {
        self.status_of_caller(host_tid, self.ids_base).map(User::from)
    }

    /// A user of the guests in this daemon's numbers.
    pub(crate) fn own_user(&self, user: &User) -> Result<User> {
        let groups = user.groups.iter().map(|group| self.own_id(*group)).collect::<Result<_>>()?;
        Ok(User { uid: self.own_id(user.uid)?, gid: self.own_id(user.gid)?, groups })
    }

    fn user_with(&self, rights: &FileRights) -> Result<User> {
        let FileRights { uid, gid, groups, .. } = rights.clone();
        self.own_user(&User { uid, gid, groups })
    }

    /// This daemon's number for a user or group of the guests.
    pub(crate) fn own_id(&self, id: u32) -> Result<u32> {
        (id <= IDS_LAST).then(|| self.ids_base + id).ok_or(Errno::INVAL)
    }
}

impl From<Status> for User {
    fn from(status: Status) -> User {
        User { uid: status.uids[1], gid: status.gids[1], groups: status.groups }
    }
}
