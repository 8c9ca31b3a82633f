//! A steward on a thread, and a daemon that lies to it.

use super::*;
use crate::authority::directory::{New, Store};
use dunix_linux::{mounts::make_memory, scm};
use std::{
    fs::File,
    os::fd::{AsFd, OwnedFd},
    thread::JoinHandle,
};

const FILE: New<'_> = New { kind: Kind::File, mode: 0o6755, uid: 7, gid: 8, target: &[] };

fn start() -> (OwnedFd, JoinHandle<()>) {
    let directory = make_memory(1 << 20, "755").unwrap();
    let (ours, theirs) = scm::packet_pair().unwrap();
    (ours, std::thread::spawn(move || serve(directory, theirs).unwrap()))
}

#[test]
fn it_gives_no_rights_on_the_machine() {
    let store = Remote::new(start().0);
    let root = store.find(b".").unwrap();
    let file = store.make((&root, b"f"), &FILE).unwrap();
    let attr = store.attr(&file).unwrap();
    assert_eq!((attr.uid, attr.gid), (7, 8));
    let on_disk = rustix::fs::fstat(&store.open(&file, true).unwrap().file).unwrap();
    assert_eq!(on_disk.st_mode & 0o7777, 0o755, "no set-id bits");
    let made = |name: &[u8], new| store.make((&root, name), &new).err();
    assert_eq!(made(b"g", New { uid: 1 << 16, ..FILE }), Some(Errno::EINVAL));
    assert_eq!(made(b"g", New { kind: Kind::BlockDevice, ..FILE }), Some(Errno::EPERM));
    assert_eq!(made(b"/tmp/g", FILE), Some(Errno::EINVAL));
    assert_eq!(store.set_attribute(&file, b"security.capability", &[0; 20], 0), Err(Errno::EPERM));
    assert_eq!(store.child(&root, b"..").err(), Some(Errno::EINVAL));
    let link = store.make((&root, b"out"), &New { kind: Kind::Symlink, target: b"/etc", ..FILE });
    let link = link.unwrap();
    assert_eq!(store.open(&link, false).err(), Some(Errno::EPERM));
    assert_eq!(store.child(&link, b"passwd").err(), Some(Errno::ENOTDIR));
    for path in [&b"out/passwd"[..], b"/etc/passwd", b"../etc/passwd"] {
        assert!(store.find(path).is_err(), "{}", path.escape_ascii());
    }
    let names = store.list(&root).unwrap().into_iter().map(|entry| entry.name);
    assert_eq!(
        names.collect::<std::collections::BTreeSet<_>>(),
        [b"f".into(), b"out".into()].into()
    );
}

#[test]
fn a_set_id_program_that_is_changed_is_none_any_more() {
    /// `u::rwx,g::r-x,o::r-x`
    const FOR_ALL: &[u8] = b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x04\0\x05\0\xff\xff\xff\xff\x20\0\x05\0\xff\xff\xff\xff";
    let store = Remote::new(start().0);
    let file = store.make((&store.find(b".").unwrap(), b"f"), &FILE).unwrap();
    let data = store.open(&file, true).unwrap();
    let arm = || rustix::fs::fchmod(&data.file, rustix::fs::Mode::from_raw_mode(0o6750)).unwrap();
    let mode = || rustix::fs::fstat(&data.file).unwrap().st_mode & 0o7777;
    arm();
    store.resize(&data, 1).unwrap();
    assert_eq!(mode(), 0o750);
    arm();
    store.set_attribute(&file, b"system.posix_acl_access", FOR_ALL, 0).unwrap();
    assert_eq!(mode(), 0o755);
}

#[test]
fn files_of_other_mounts_are_refused() {
    let store = Remote::new(start().0);
    let mut other = store.find(b".").unwrap();
    other.file = File::open("/etc").unwrap();
    assert_eq!(store.child(&other, b"passwd").err(), Some(Errno::EXDEV));
}

#[test]
fn it_outlasts_nonsense_and_ends_with_its_connection() {
    let (connection, steward) = start();
    for nonsense in [vec![], vec![0xff], vec![1, 200], vec![0; MESSAGE_BYTES_MAX + 1]] {
        // More than it has threads.
        for _ in 0..20 {
            let (_ours, theirs) = scm::packet_pair().unwrap();
            scm::send(connection.as_fd(), &nonsense, &[theirs.as_fd()]).unwrap();
        }
    }
    let store = Remote::new(connection);
    assert_eq!(store.sizes().map(|sizes| sizes.blocks), Ok(256));
    drop(store);
    steward.join().unwrap();
}

#[test]
fn without_it_all_fails() {
    let (ours, _) = scm::packet_pair().unwrap();
    assert_eq!(Remote::new(ours).find(b".").err(), Some(Errno::EIO));
}
