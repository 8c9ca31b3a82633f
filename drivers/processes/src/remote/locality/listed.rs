//! Which objects of IPC, and which other shared names, this node's kernel has.

use crate::remote::naming::unix::is_listed;
use dunix_ids::Ino;
use dunix_linux::Errno;
use dunix_linux::shortage::or_nothing;
use dunix_wire::processes::{IpcKind, SharedName};
use rustix::fs::stat;
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// Where the node's kernel shows its message queues.
const QUEUES: &str = "/dev/mqueue";

/// Where the kernel lists the objects of a kind (proc(5)).
pub(super) fn list_of(kind: IpcKind) -> &'static str {
    match kind {
        IpcKind::SharedMemory => "/proc/sysvipc/shm",
        IpcKind::Semaphores => "/proc/sysvipc/sem",
        IpcKind::Queue => "/proc/sysvipc/msg",
    }
}

/// Whether an object of this number is there, or may be.
pub(super) fn exists(kind: IpcKind, number: i32) -> bool {
    let Ok(list) = or_nothing(std::fs::read_to_string(list_of(kind))) else { return true };
    has_in_column(&list, 1, number)
}

/// Whether this is the key or number of a segment that the kernel surely has.
pub(super) fn is_segment_listed(name: &SharedName) -> bool {
    let (column, wanted) = match *name {
        SharedName::Key(IpcKind::SharedMemory, key) => (0, key),
        SharedName::Number(IpcKind::SharedMemory, number) => (1, number),
        _ => return false,
    };
    let list = std::fs::read_to_string(list_of(IpcKind::SharedMemory));
    list.is_ok_and(|list| has_in_column(&list, column, wanted))
}

/// Those of these names that nothing of this node's kernel has: of objects of System V IPC (`/proc/sysvipc`), of message queues, of
/// mapped files, and abstract ones of sockets.
/// Others are not judged.
pub(crate) fn without_object(mut names: Vec<SharedName>) -> Vec<SharedName> {
    let mapped = match names.iter().any(|name| matches!(name, SharedName::Mapped(_))) {
        true => crate::moving::files_mapped_for_writing(),
        false => Ok(BTreeSet::new()),
    };
    let sockets = LazyCell::new(|| std::fs::read("/proc/net/unix"));
    names.retain(|name| match name {
        SharedName::Abstract { kind, name } => {
            sockets.as_ref().is_ok_and(|sockets| !is_listed(sockets, *kind, name))
        }
        SharedName::Key(kind, key) => {
            std::fs::read_to_string(list_of(*kind)).is_ok_and(|list| !has_in_column(&list, 0, *key))
        }
        SharedName::Number(kind, number) => !exists(*kind, *number),
        SharedName::Queue(name) => {
            let path = [QUEUES.as_bytes(), b"/", name].concat();
            stat(path).err() == Some(Errno::NOENT)
        }
        SharedName::Queues => {
            or_nothing(std::fs::read_dir(QUEUES).map(|mut all| all.next().is_some())) == Ok(false)
        }
        SharedName::Mapped(Ino(ino)) => mapped.as_ref().is_ok_and(|mapped| !mapped.contains(ino)),
        _ => false,
    });
    names
}

/// Keys are in the first column, numbers in the second.
pub(super) fn column_of(list: &str, column: usize) -> impl Iterator<Item = &str> {
    list.lines().skip(1).filter_map(move |line| line.split_whitespace().nth(column))
}

fn has_in_column(list: &str, column: usize, wanted: i32) -> bool {
    let wanted = wanted.to_string();
    column_of(list, column).any(|found| found == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_the_first_column_and_numbers_in_the_second() {
        let list = "       key      shmid perms\n  -1095794485          0   644\n        42          1   600\n";
        let has_key = |key| has_in_column(list, 0, key);
        assert!(has_key(42) && has_key(-1_095_794_485) && !has_key(1) && !has_key(644));
        assert!(has_in_column(list, 1, 1) && !has_in_column(list, 1, 42));
        assert!(!has_in_column("", 0, 0));
    }

    #[test]
    fn what_cannot_be_looked_for_is_not_gone() {
        dunix_linux::shortage::with_free_descriptors(0, || {
            let number = SharedName::Number(IpcKind::Semaphores, 7);
            let names = vec![number, SharedName::Queues, SharedName::Mapped(Ino(7))];
            assert!(without_object(names).is_empty());
        });
    }
}
