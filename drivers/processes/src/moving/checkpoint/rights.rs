//! What an image may make of who restores it: nothing that he is not already.
//!
//! An image is a file that its owner may have written himself. Root of the fabric may have any process. A user may
//! have one that is his in every respect; its files are opened with his rights besides.

use crate::moving::process::image::claims_too_much;
use crate::remote::PRIVILEGED_PORTS;
use dunix_wire::processes::Refusal;
use dunix_wire::processes::image::DescriptorKind;
use dunix_wire::processes::rehoming::ListenerImage;
use dunix_wire::processes::resident::{ResidentImage, Rights};

/// Policies of sched(7) that everybody may have: `SCHED_OTHER`, `SCHED_BATCH`, `SCHED_IDLE`.
const EVERYBODYS_POLICIES: [u8; 3] = [0, 3, 5];

/// Who asks for a process, as guests number users and groups.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Asker {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary ones.
    pub groups: Vec<u32>,
}

impl Asker {
    pub(crate) fn is_root(&self) -> bool {
        self.uid == 0
    }

    fn is_in(&self, group: u32) -> bool {
        group == self.gid || self.groups.contains(&group)
    }
}

/// # Errors
/// [`Refusal::NotPermitted`], with what he lacks.
pub(super) fn check(asker: &Asker, image: &ResidentImage) -> Result<(), Refusal> {
    match lacking(asker, image) {
        Some(what) if !asker.is_root() => Err(Refusal::NotPermitted { what }),
        _ => Ok(()),
    }
}

/// A set-uid program must not be made to lack what it counts on, such as the right to give up its user; `whole`: the bounding set that
/// guests begin with.
///
/// # Errors
/// [`Refusal::NotPermitted`]
pub(crate) fn check_bounding(
    asker: &Asker,
    image: &ResidentImage,
    whole: u64,
) -> Result<(), Refusal> {
    let is_lowered = |rights: &Rights| whole & !rights.capabilities[3] != 0 && !rights.no_new_privs;
    if asker.is_root() || !image.all_rights().any(is_lowered) {
        return Ok(());
    }
    Err(Refusal::NotPermitted { what: "it had a bounding set that only root gives".into() })
}

/// The daemon binds it, and the kernel lets sockets of one owner share a port (`SO_REUSEPORT`).
///
/// # Errors
/// [`Refusal::NotPermitted`]
pub(super) fn check_listener(asker: &Asker, image: &ListenerImage) -> Result<(), Refusal> {
    let port = image.address.port();
    let what = if PRIVILEGED_PORTS.contains(&port) {
        format!("it had port {port}, which only root gives")
    } else if image.socket.uid != asker.uid || !asker.is_in(image.socket.gid) {
        "it had a socket of another user or group".to_owned()
    } else {
        return Ok(());
    };
    if asker.is_root() { Ok(()) } else { Err(Refusal::NotPermitted { what }) }
}

fn lacking_for(asker: &Asker, rights: &Rights) -> Option<String> {
    let [user, group] = rights.fs_ids;
    if let Some(uid) = rights.uids.iter().chain([&user]).find(|uid| **uid != asker.uid) {
        return Some(format!("it ran as user {uid}, and user {} asks for it", asker.uid));
    }
    let mut groups = rights.gids.iter().chain([&group]).chain(&rights.groups);
    if let Some(gid) = groups.find(|gid| !asker.is_in(**gid)) {
        return Some(format!("it ran in group {gid}, and user {} is not in it", asker.uid));
    }
    if claims_too_much(rights) {
        return Some("it had secure bits, which only root sets".into());
    }
    let [effective, permitted, inheritable, _, ambient] = rights.capabilities;
    let has_any = effective | permitted | inheritable | ambient != 0;
    has_any.then(|| "it had capabilities, which only root gives".into())
}

/// Whether a descriptor is had by its number at a home alone. No checkpoint writes such a one.
fn has_home(kind: &DescriptorKind) -> bool {
    matches!(
        kind,
        DescriptorKind::SharedFile { .. }
            | DescriptorKind::PipeWrite { .. }
            | DescriptorKind::PipeRead { .. }
            | DescriptorKind::Stream { .. }
            | DescriptorKind::Remote { .. }
    )
}

fn lacking(asker: &Asker, image: &ResidentImage) -> Option<String> {
    if let Some(what) = image.all_rights().find_map(|rights| lacking_for(asker, rights)) {
        return Some(what);
    }
    if !image.common.files.is_empty() {
        return Some("its processes shared open files, which only root opens again".into());
    }
    if image.descriptors.iter().any(|descriptor| has_home(&descriptor.kind)) {
        return Some("it names objects of nodes, which may be anybody's".into());
    }
    let mut owners = image.common.objects.iter().filter_map(|object| object.access);
    if owners.any(|[uid, gid, _]| uid != asker.uid || !asker.is_in(gid)) {
        return Some("it had memory of another user or group open".into());
    }
    if !image.cwd_removed.is_empty() {
        return Some("it names removed directories, whose numbers may be anybody's".into());
    }
    if image.root != b"/" {
        return Some("it had a root directory of its own".into());
    }
    let is_preferred = image.identity.nice < 0
        || image.threads.iter().any(|thread| {
            thread.nice < 0 || thread.priority > 0 || !EVERYBODYS_POLICIES.contains(&thread.policy)
        });
    is_preferred.then(|| "it had a priority that only root gives".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_ids::{NodeId, Pid};
    use dunix_wire::processes::resident::{
        Common, Identity, KernelPages, MemoryLayout, MemoryObject, ThreadImage, Timers,
    };
    use dunix_wire::processes::{DescriptorImage, UnboundSocket};

    fn alices() -> ResidentImage {
        let thread = ThreadImage {
            tid: Pid::new(7).unwrap(),
            record: 0,
            name: Vec::new(),
            signals: Vec::new(),
            nice: 0,
            policy: 0,
            priority: 0,
            io_priority: 0,
            processors: Vec::new(),
            rights: None,
        };
        let rights = Rights {
            uids: [1000; 3],
            gids: [100; 3],
            fs_ids: [1000, 100],
            groups: vec![100, 27],
            no_new_privs: false,
            securebits: 0,
            capabilities: [0, 0, 0, u64::MAX, 0],
        };
        let identity = Identity {
            rights,
            umask: 0,
            rlimits: Vec::new(),
            nice: 0,
            dumpable: 1,
            personality: 0,
            oom_score: 0,
            core_filter: None,
            barriers: 0,
        };
        ResidentImage {
            shim: 0,
            kernel: KernelPages { of: Default::default(), are_entered: false, ranges: Vec::new() },
            processor: Default::default(),
            exe_path: Vec::new(),
            program: None,
            place: 0,
            moves: 0,
            is_pinned: false,
            reason: String::new(),
            cwd: b"/".to_vec(),
            cwd_inode: None,
            cwd_removed: Vec::new(),
            root: b"/".to_vec(),
            root_inode: None,
            identity,
            memory: MemoryLayout { addresses: [0; 11], auxv: Vec::new() },
            monotonic_ns: 0,
            common: Common::default(),
            mappings: Vec::new(),
            threads: vec![thread],
            descriptors: Vec::new(),
            undrained: Vec::new(),
            signals: Vec::new(),
            timers: Timers::default(),
            late: Vec::new(),
            held_bytes: 0,
            peaks_kib: [0; 2],
            segments: Vec::new(),
            locks: Vec::new(),
            policies: Vec::new(),
            locked_files: Vec::new(),
            bookmarks: Vec::new(),
            memory_locks: Vec::new(),
            guards: Vec::new(),
            keys: 0,
        }
    }

    fn is_refused(asker: &Asker, change: impl Fn(&mut ResidentImage)) -> bool {
        let mut image = alices();
        change(&mut image);
        matches!(check(asker, &image), Err(Refusal::NotPermitted { .. }))
    }

    #[test]
    fn a_user_gets_what_is_hers_and_nothing_more() {
        let alice = Asker { uid: 1000, gid: 100, groups: vec![27] };
        assert!(!is_refused(&alice, |_| {}));
        assert!(is_refused(&alice, |image| image.identity.rights.uids = [0; 3]));
        for number in 0..3 {
            assert!(is_refused(&alice, |image| image.identity.rights.uids[number] = 0));
            assert!(is_refused(&alice, |image| image.identity.rights.gids[number] = 0));
        }
        for set in [0, 1, 2, 4] {
            assert!(is_refused(&alice, |image| image.identity.rights.capabilities[set] = 1));
        }
        assert!(is_refused(&alice, |image| image.identity.rights.fs_ids[0] = 0));
        assert!(is_refused(&alice, |image| image.identity.rights.fs_ids[1] = 0));
        assert!(is_refused(&alice, |image| image.identity.rights.groups.push(0)));
        assert!(is_refused(&alice, |image| image.root = b"/jail".to_vec()));
        assert!(is_refused(&alice, |image| image.identity.nice = -1));
        assert!(is_refused(&alice, |image| image.threads[0].policy = 1));
        let roots = Rights { uids: [0; 3], ..alices().identity.rights };
        assert!(is_refused(&alice, |image| image.threads[0].rights = Some(roots.clone())));
        let kind = DescriptorKind::PipeRead {
            flags: 0,
            capacity: 0,
            mode: 0,
            known: None,
            home: NodeId(0),
            object: 1,
        };
        let signalling = Default::default();
        let others = DescriptorImage { fd: 3, cloexec: false, same_as: None, kind, signalling };
        assert!(is_refused(&alice, |image| image.descriptors.push(others.clone())));
        for (uid, gid, is_others) in [(1000, 100, false), (0, 100, true), (1000, 0, true)] {
            let memory = MemoryObject { access: Some([uid, gid, 0o600]), ..Default::default() };
            let refused = is_refused(&alice, |image| image.common.objects.push(memory.clone()));
            assert_eq!(refused, is_others);
        }
        let bob = Asker { uid: 1001, gid: 100, groups: vec![27] };
        assert!(is_refused(&bob, |_| {}));
    }

    #[test]
    fn a_user_misleads_no_set_uid_program() {
        let alice = Asker { uid: 1000, gid: 100, groups: vec![27] };
        for (bits, is_misleading) in [(1, true), (1 << 2, true), (1 << 4, false)] {
            let refused = is_refused(&alice, |image| image.identity.rights.securebits = bits);
            assert_eq!(refused, is_misleading);
        }
        let (mut image, whole) = (alices(), 0xffff);
        assert_eq!(check_bounding(&alice, &image, whole), Ok(()));
        image.identity.rights.capabilities[3] = whole & !(1 << 7);
        assert!(check_bounding(&alice, &image, whole).is_err());
        assert_eq!(check_bounding(&Asker::default(), &image, whole), Ok(()));
        image.identity.rights.no_new_privs = true;
        assert_eq!(check_bounding(&alice, &image, whole), Ok(()));
    }

    #[test]
    fn a_user_gets_no_low_port_and_no_share_in_anothers() {
        let alice = Asker { uid: 1000, gid: 100, groups: Vec::new() };
        for (port, uid, gid, is_hers) in [
            (1024_u16, 1000, 100, true),
            (1023, 1000, 100, false),
            (1024, 0, 100, false),
            (1024, 1000, 0, false),
        ] {
            let socket = UnboundSocket {
                is_ipv6: false,
                is_datagram: false,
                is_nonblocking: false,
                uid,
                gid,
                settings: Vec::new(),
            };
            let address = (std::net::Ipv4Addr::LOCALHOST, port).into();
            let image = ListenerImage { socket, number: 1, address, backlog: 1 };
            assert_eq!(check_listener(&alice, &image).is_ok(), is_hers);
            assert_eq!(check_listener(&Asker::default(), &image), Ok(()));
        }
    }

    #[test]
    fn root_gets_anything() {
        assert!(!is_refused(&Asker::default(), |image| image.identity.rights.uids = [5, 0, 0]));
    }
}
