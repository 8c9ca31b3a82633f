//! Inode numbers of the files about processes: all that a request of the kernel says is which.
//!
//! ```text
//! 63    56 55            30 29             0
//! [ what ] [ descriptor or serial ] [ PID or TID ]
//! ```
//! Each time that a file is looked up its number has another serial, so that each open has an inode, and with it a text,
//! of its own.

use dunix_guest_abi::doorbell::{PROC_LISTS, PROC_MEMORY, PROC_PROCESSORS, PROCESS_FILES};
use dunix_ids::{Ino, Pid};
use dunix_wire::files::Kind;

/// Files of a process and of its threads, and whether they are its owner's alone.
pub(super) const FILES: [(&str, bool); 24] = [
    ("stat", false),
    ("status", false),
    ("cmdline", false),
    ("comm", false),
    ("statm", false),
    ("limits", false),
    ("wchan", false),
    ("sched", false),
    ("schedstat", false),
    ("oom_score", false),
    ("oom_score_adj", false),
    ("loginuid", false),
    ("sessionid", false),
    ("cgroup", false),
    ("mountinfo", false),
    ("mounts", false),
    (CHILDREN, false),
    ("personality", true),
    ("io", true),
    ("environ", true),
    ("maps", true),
    ("smaps", true),
    ("smaps_rollup", true),
    ("auxv", true),
];
/// The one of them that only threads have.
const CHILDREN: &str = "children";
/// Links of a process, which its owner alone may read.
pub(super) const LINKS: [&str; 13] = [
    "exe",
    "cwd",
    "root",
    "ns/cgroup",
    "ns/ipc",
    "ns/mnt",
    "ns/net",
    "ns/pid",
    "ns/pid_for_children",
    "ns/time",
    "ns/time_for_children",
    "ns/user",
    "ns/uts",
];

/// What an inode is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum What {
    Root,
    /// One of [`PROC_LISTS`].
    List(usize),
    /// [`PROC_PROCESSORS`].
    Processors,
    /// [`PROC_MEMORY`].
    Memory,
    Process,
    Thread,
    Tasks,
    Descriptors,
    Descriptor(u32),
    /// `fdinfo`.
    Infos,
    Info(u32),
    /// `ns`.
    Namespaces,
    Link(usize),
    File(usize),
    ThreadFile(usize),
}

/// An inode: what it is, and of whom.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub(super) what: What,
    pub(super) id: Pid,
}

const ID_BITS: u32 = 30;
const MIDDLE_BITS: u32 = 26;
const LINK_CODES: u64 = 16;
const FILE_CODES: u64 = 32;
const THREAD_FILE_CODES: u64 = 96;
const LIST_CODES: u64 = 160;
const _: () = assert!(LINK_CODES + LINKS.len() as u64 <= FILE_CODES);

impl Place {
    pub(super) fn of_ino(ino: Ino) -> Option<Place> {
        let low = |bits: u32| (1_u64 << bits) - 1;
        let id = Pid::new(u32::try_from(ino.0 & low(ID_BITS)).ok()?)?;
        let middle = u32::try_from(ino.0 >> ID_BITS & low(MIDDLE_BITS)).ok()?;
        let below = |code: u64, first: u64, count: usize| {
            usize::try_from(code.checked_sub(first)?).ok().filter(|index| *index < count)
        };
        let what = match ino.0 >> (ID_BITS + MIDDLE_BITS) {
            0 if id == Pid::INIT => What::Root,
            1 => What::Process,
            2 => What::Thread,
            3 => What::Tasks,
            4 => What::Descriptors,
            5 => What::Descriptor(middle),
            6 => What::Infos,
            7 => What::Info(middle),
            8 => What::Namespaces,
            9 => What::Processors,
            10 => What::Memory,
            code => below(code, LINK_CODES, LINKS.len())
                .map(What::Link)
                .or_else(|| below(code, LIST_CODES, PROC_LISTS.len()).map(What::List))
                .or_else(|| below(code, FILE_CODES, FILES.len()).map(What::File))
                .or_else(|| below(code, THREAD_FILE_CODES, FILES.len()).map(What::ThreadFile))?,
        };
        Some(Place { what, id })
    }

    /// The inode's number; `serial` tells those of one file apart.
    pub(super) fn ino(self, serial: u64) -> Ino {
        let middle = match self.what {
            What::Descriptor(number) | What::Info(number) => u64::from(number),
            What::File(_)
            | What::ThreadFile(_)
            | What::List(_)
            | What::Processors
            | What::Memory => serial,
            _ => 0,
        };
        let code = match self.what {
            What::Root => 0,
            What::Process => 1,
            What::Thread => 2,
            What::Tasks => 3,
            What::Descriptors => 4,
            What::Descriptor(_) => 5,
            What::Infos => 6,
            What::Info(_) => 7,
            What::Namespaces => 8,
            What::Processors => 9,
            What::Memory => 10,
            What::List(index) => LIST_CODES + index as u64,
            What::Link(index) => LINK_CODES + index as u64,
            What::File(index) => FILE_CODES + index as u64,
            What::ThreadFile(index) => THREAD_FILE_CODES + index as u64,
        };
        let middle = middle & ((1 << MIDDLE_BITS) - 1);
        Ino(code << (ID_BITS + MIDDLE_BITS) | middle << ID_BITS | u64::from(self.id.get()))
    }

    /// What a name in this folder is; `None` if it has no such name. That a process or descriptor exists is not said.
    pub(super) fn child(self, name: &[u8]) -> Option<Place> {
        let name = std::str::from_utf8(name).ok()?;
        let file = || FILES.iter().position(|(file, _)| *file == name);
        let number = || {
            let number: u32 = name.parse().ok()?;
            (number.to_string() == name).then_some(number)
        };
        let descriptor = || number().filter(|number| *number < 1 << MIDDLE_BITS);
        let (what, id) = match self.what {
            What::Root if name == PROC_PROCESSORS => (What::Processors, self.id),
            What::Root if name == PROC_MEMORY => (What::Memory, self.id),
            What::Root => {
                match PROC_LISTS.iter().position(|it| it.rsplit('/').next() == Some(name)) {
                    Some(index) => (What::List(index), self.id),
                    None => (What::Process, Pid::new(number()?)?),
                }
            }
            What::Tasks => (What::Thread, Pid::new(number()?)?),
            What::Descriptors => (What::Descriptor(descriptor()?), self.id),
            What::Infos => (What::Info(descriptor()?), self.id),
            What::Process if name == CHILDREN => return None,
            What::Process if name == "fdinfo" => (What::Infos, self.id),
            What::Process if name == "task" => (What::Tasks, self.id),
            What::Process if name == "fd" => (What::Descriptors, self.id),
            What::Process if name == "ns" => (What::Namespaces, self.id),
            What::Namespaces => {
                let index = LINKS.iter().position(|link| link.strip_prefix("ns/") == Some(name))?;
                (What::Link(index), self.id)
            }
            What::Process => match LINKS.iter().position(|link| *link == name) {
                Some(index) => (What::Link(index), self.id),
                None => (What::File(file()?), self.id),
            },
            What::Thread => (What::ThreadFile(file()?), self.id),
            What::Descriptor(_)
            | What::List(_)
            | What::Processors
            | What::Memory
            | What::Info(_)
            | What::Link(_)
            | What::File(_)
            | What::ThreadFile(_) => {
                return None;
            }
        };
        Some(Place { what, id })
    }

    /// What it is to the kernel, and its permissions.
    pub(super) fn mode(self) -> (Kind, u32) {
        match self.what {
            What::Root | What::Process | What::Thread | What::Tasks => (Kind::Directory, 0o555),
            What::Descriptors | What::Infos => (Kind::Directory, 0o500),
            What::Namespaces => (Kind::Directory, 0o511),
            What::List(_) | What::Processors | What::Memory => (Kind::File, 0o444),
            What::Info(_) => (Kind::File, 0o400),
            What::Descriptor(_) => (Kind::Symlink, 0o700),
            What::Link(_) => (Kind::Symlink, 0o777),
            What::File(index) | What::ThreadFile(index) => {
                let is_private = FILES.get(index).is_some_and(|(_, is_private)| *is_private);
                (Kind::File, if is_private { 0o400 } else { 0o444 })
            }
        }
    }

    /// Whether it is its owner's alone to read.
    pub(super) fn is_private(self) -> bool {
        self.mode().1 & 0o4 == 0
    }

    /// Its path below the folder of its process or thread.
    pub(super) fn path(self) -> Vec<u8> {
        match self.what {
            What::Root
            | What::List(_)
            | What::Processors
            | What::Memory
            | What::Process
            | What::Thread => Vec::new(),
            What::Tasks => b"task".to_vec(),
            What::Descriptors => b"fd".to_vec(),
            What::Descriptor(number) => format!("fd/{number}").into_bytes(),
            What::Namespaces => b"ns".to_vec(),
            What::Infos => b"fdinfo".to_vec(),
            What::Info(number) => format!("fdinfo/{number}").into_bytes(),
            What::Link(index) => LINKS[index].as_bytes().to_vec(),
            What::File(index) | What::ThreadFile(index) => FILES[index].0.as_bytes().to_vec(),
        }
    }

    /// Whether it is about a thread: `/proc/PID/task/TID`.
    pub(super) fn is_of_thread(self) -> bool {
        matches!(self.what, What::Thread | What::ThreadFile(_))
    }
}

/// Whether a path below the guests' root is that of a folder of these files, by no link. Every node has the same one there.
pub(crate) fn is_process_folder(path: &[u8]) -> bool {
    let below = path.strip_prefix(PROCESS_FILES.as_bytes()).and_then(|it| it.strip_prefix(b"/"));
    let root = Place { what: What::Root, id: Pid::INIT };
    let place = below.and_then(|it| it.split(|byte| *byte == b'/').try_fold(root, Place::child));
    place.is_some_and(|place| matches!(place.mode().0, Kind::Directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_folder_of_a_process_is_behind_a_link() {
        let is_one = |rest: &str| is_process_folder(format!("{PROCESS_FILES}{rest}").as_bytes());
        for rest in ["/7", "/7/fd", "/7/task/8"] {
            assert!(is_one(rest), "{rest}");
        }
        for rest in ["7", "/7/stat", "/7/cwd", "/7/root/7", "/7/fd/3", "/7/.."] {
            assert!(!is_one(rest), "{rest}");
        }
    }

    fn place(path: &[&str]) -> Option<Place> {
        let root = Place { what: What::Root, id: Pid::INIT };
        path.iter().try_fold(root, |place, name| place.child(name.as_bytes()))
    }

    #[test]
    fn numbers_say_which_file_it_is() {
        for path in [
            &[][..],
            &["1"],
            &["tcp6"],
            &["1073741823"],
            &["7", "stat"],
            &["7", "auxv"],
            &["7", "root"],
            &["7", "ns"],
            &["7", "ns", "uts"],
            &["7", "fd"],
            &["7", "fd", "1023"],
            &["7", "fdinfo", "1023"],
            &["7", "task", "8"],
            &["7", "task", "8", "status"],
        ] {
            let found = place(path).expect("such a file");
            assert_eq!(Place::of_ino(found.ino(12345)), Some(found), "{path:?}");
        }
        assert_eq!(place(&[]).map(|root| root.ino(0)), Some(Ino(1)));
    }

    #[test]
    fn other_names_are_no_files() {
        for path in [
            &["0"][..],
            &["07"],
            &["+7"],
            &["1073741824"],
            &["self"],
            &["7", "mem"],
            &["7", "ns", "exe"],
            &["7", "children"],
            &["7", "stat", "x"],
            &["7", "fd", "99999999"],
            &["7", "task", "8", "fd"],
        ] {
            assert_eq!(place(path), None, "{path:?}");
        }
        assert_eq!(Place::of_ino(Ino(u64::MAX)), None);
    }
}
