//! A node's private root: a file system in memory with copies of the programs, devices, mount points.
//!
//! ```text
//! /dunix               a copy, with its libraries, so that no two nodes map one inode
//! /dev /dev/pts        the usual devices and fuse for all, userfaultfd for the daemon, terminals of the node's own
//! /dev/node/NAME       what the machine's root has granted besides, which is in /dev, too
//! /proc /sys           of the node's namespaces; /sys read-only
//! /run /tmp            empty
//! /tree                where the guests' root is mounted
//! /host /upper         at the tree's authority only: the host's tree, read-only; where changes go
//! /hosts               there, too: the host's /etc/hosts and the fabric's own name, shown in its place
//! /set-ids             there, too: the host's set-id programs and whose they are
//! /hidden              there, too: the folders of /host that are covered
//! ```
//!
//! `/host` lacks the host's /proc, /sys and /dev; what belongs to labs and fabrics is hidden by empty
//! mounts, wherever the host's mounts show it.

use crate::config::{GUEST_ID_FIRST, GUEST_IDS};
use crate::devices::Device;
use crate::error::LabError;
use crate::install::Plan;
use crate::kept::{kept_directories, open_plainly};
use crate::places::Mounts;
use crate::set_ids::{self, SetIdProgram};
use crate::state::{RUN_DIRECTORY, STORE_DIRECTORY};
use dunix_linux::mounts::{make_private_recursively, map_ids_recursively, restrict_recursively};
use rustix::fs::{AtFlags, OFlags, fchmod};
use rustix::fs::{CWD, Dev, FileType, Gid, Mode, Uid, chmodat, chownat, makedev, mknodat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount,
    mount_bind, mount_change, move_mount, open_tree, unmount,
};
use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The node's program, in its private root.
pub(crate) const PROGRAM: &str = "/dunix";
/// The group of terminals, among the guests' ids.
const TTY_GROUP: u32 = 5;
/// Devices that every guest may use: name, major, minor.
const DEVICES: [(&str, u32, u32); 7] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
    ("fuse", 10, 229),
];
const LINKS: [(&str, &str); 5] = [
    ("ptmx", "pts/ptmx"),
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
];
/// Mounts of the host's kernel that a node has no business with.
const UNMOUNTED: [&str; 3] = ["/proc", "/sys", "/dev"];
/// What else of the host's tree no guest sees.
pub(crate) const HIDDEN: [&str; 2] = [RUN_DIRECTORY, STORE_DIRECTORY];
/// Where the node that shows the host's root finds the paths of that, in JSON: an overlay does not show what covers them.
pub const HIDDEN_FILE: &str = "/hidden";
/// What the node's root may write in.
const OWNED: [&str; 4] = ["", "/run", "/tmp", "/tree"];

/// Where the fabric's own name leads.
const LOOPBACK: &str = "127.0.0.1";

/// Where a node's root is mounted, in the node's mount namespace, until it becomes `/`. A place
/// that everybody may pass: the node's root is nobody to the host.
pub(crate) const MOUNT_POINT: &str = "/run";

/// Opens the files that this process runs from: the program first, then its libraries.
///
/// The kernel's list of mappings is exact, whatever way the program was linked.
pub(crate) fn own_files() -> io::Result<Vec<(PathBuf, File)>> {
    let program = fs::read_link("/proc/self/exe")?;
    let mut files = vec![(PathBuf::from(PROGRAM), File::open("/proc/self/exe")?)];
    let maps = fs::read_to_string("/proc/self/maps")?;
    let mapped: BTreeSet<&str> = maps.lines().filter_map(mapped_path).collect();
    for path in mapped.into_iter().map(Path::new).filter(|path| **path != *program) {
        for name in names_of(path)? {
            files.push((name, File::open(path)?));
        }
    }
    if let Some(loader) = loader_link(&files) {
        files.push(loader);
    }
    Ok(files)
}

/// The path of a library, and those of the links beside it: the loader may ask for it by one.
fn names_of(library: &Path) -> io::Result<Vec<PathBuf>> {
    let beside = fs::read_dir(library.parent().unwrap_or(library))?.flatten().map(|it| it.path());
    let leads_there = |link: &PathBuf| {
        fs::read_link(link).is_ok_and(|target| Some(target.as_os_str()) == library.file_name())
    };
    Ok(beside.filter(leads_there).chain([library.to_owned()]).collect())
}

fn mapped_path(line: &str) -> Option<&str> {
    let path = line.find('/').map(|at| &line[at..])?;
    (!path.ends_with(" (deleted)")).then_some(path)
}

/// The loader is named in the program by a path that is usually a link to what is mapped.
fn loader_link(files: &[(PathBuf, File)]) -> Option<(PathBuf, File)> {
    let named = Path::new("/lib64/ld-linux-x86-64.so.2");
    let real = fs::canonicalize(named).ok()?;
    let is_mapped = files.iter().any(|(path, _)| fs::canonicalize(path).is_ok_and(|p| p == real));
    (is_mapped && !files.iter().any(|(path, _)| path == named))
        .then(|| File::open(named).ok().map(|file| (named.to_owned(), file)))?
}

/// Makes the root of a node, by the host's root in the node's mount namespace.
pub(crate) fn prepare(
    plan: &Plan,
    programs: &[(PathBuf, File)],
    host: Option<HostMounts>,
) -> Result<(), LabError> {
    let private = MountPropagationFlags::REC | MountPropagationFlags::PRIVATE;
    step("make mounts private", mount_change("/", private))?;
    let root = MOUNT_POINT;
    // A daemon that wakes has to find each page of its text again. Not every kernel has huge ones.
    mount_memory(root, "mode=755,huge=within_size", MountFlags::NOSUID)
        .or_else(|_| mount_memory(root, "mode=755", MountFlags::NOSUID))?;
    for directory in
        ["dev", "dev/pts", "dev/shm", "dev/mqueue", "proc", "sys", "run", "tmp", "tree"]
    {
        let path = format!("{root}/{directory}");
        fs::create_dir(&path).map_err(LabError::state(path))?;
    }
    for directory in OWNED {
        let path = format!("{root}{directory}");
        step("own directories", own(&path, plan.id_first))?;
    }
    make_devices(plan, root)?;
    for (path, file) in programs {
        copy_program(&inside(root, path), file)?;
    }
    let Some(host) = host else { return Ok(()) };
    attach_host(root, &host)?;
    name_fabric(root, &plan.lab)
}

fn step<T>(name: &str, result: rustix::io::Result<T>) -> Result<T, LabError> {
    result.map_err(io::Error::from).map_err(LabError::step(name))
}

fn inside(root: &str, path: &Path) -> PathBuf {
    Path::new(root).join(path.strip_prefix("/").unwrap_or(path))
}

fn mount_memory(path: &str, options: &str, flags: MountFlags) -> Result<(), LabError> {
    let options = CString::new(options).unwrap_or_default();
    let mounted = mount("dunix", path, "tmpfs", flags, options.as_c_str());
    step(&format!("mount tmpfs at {path}"), mounted)
}

fn make_devices(plan: &Plan, root: &str) -> Result<(), LabError> {
    let guest_root = plan.id_first + GUEST_ID_FIRST;
    for (name, major, minor) in DEVICES {
        make_common(root, name, makedev(major, minor), guest_root)?;
    }
    for (name, target) in LINKS {
        let link = format!("{root}/dev/{name}");
        std::os::unix::fs::symlink(target, &link).map_err(LabError::state(&link))?;
        step("own links", own(&link, guest_root))?;
    }
    let dev = format!("{root}/dev");
    let granted = format!("{dev}/node/n{}", plan.node);
    step("make /dev/node", make_folder(Path::new(&granted), guest_root))?;
    for device in &plan.devices {
        make_device(&dev, device, guest_root)?;
        make_device(&granted, device, guest_root)?;
    }
    if let Some(number) = userfaultfd_device() {
        // Unless it is granted. With it a guest could have any kernel code wait for his memory, and the daemon.
        let mode = FileType::CharacterDevice.as_raw_mode() | 0o600;
        let device = Device { name: "userfaultfd".into(), mode, number, owner: (0, 0) };
        make_device(&dev, &device, plan.id_first)?;
    }
    step("own /dev", own(&dev, guest_root))?;
    let options = format!("newinstance,ptmxmode=0666,mode=0620,gid={}", guest_root + TTY_GROUP);
    let options = CString::new(options).unwrap_or_default();
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    let mounted = mount("devpts", format!("{dev}/pts"), "devpts", flags, options.as_c_str());
    step("mount devpts", mounted)
}

/// Makes a device that everybody may use.
fn make_common(root: &str, name: &str, number: Dev, guest_root: u32) -> Result<(), LabError> {
    let mode = FileType::CharacterDevice.as_raw_mode() | 0o666;
    let device = Device { name: name.into(), mode, number, owner: (0, 0) };
    make_device(&format!("{root}/dev"), &device, guest_root)
}

/// Makes one below a folder, unless that has something of its name. Its owners are counted from `id_first`.
fn make_device(folder: &str, device: &Device, id_first: u32) -> Result<(), LabError> {
    let (path, mode) = (Path::new(folder).join(&device.name), Mode::from_raw_mode(device.mode));
    // What no guest can have is their root's.
    let id = |id| id_first + if id < GUEST_IDS { id } else { 0 };
    let (uid, gid) = (Uid::from_raw(id(device.owner.0)), Gid::from_raw(id(device.owner.1)));
    let make = || {
        path.parent().map_or(Ok(()), |above| make_folder(above, id_first))?;
        match mknodat(CWD, &path, FileType::from_raw_mode(device.mode), mode, device.number) {
            Err(rustix::io::Errno::EXIST) => return Ok(()),
            made => made?,
        }
        chownat(CWD, &path, Some(uid), Some(gid), AtFlags::empty())?;
        chmodat(CWD, &path, mode, AtFlags::empty())
    };
    step(&format!("make /dev/{}", device.name.display()), make())
}

/// Makes a folder that everybody may pass, and those above it.
fn make_folder(path: &Path, owner: u32) -> rustix::io::Result<()> {
    let Some(above) = path.parent().filter(|_| !path.exists()) else { return Ok(()) };
    make_folder(above, owner)?;
    rustix::fs::mkdir(path, Mode::empty())?;
    rustix::fs::chmod(path, Mode::from(0o755))?;
    own(path, owner)
}

fn own(path: impl rustix::path::Arg, owner: u32) -> rustix::io::Result<()> {
    let (uid, gid) = (Uid::from_raw(owner), Gid::from_raw(owner));
    chownat(CWD, path, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
}

/// The number of /dev/userfaultfd (Linux 6.1), which is given out at boot.
fn userfaultfd_device() -> Option<Dev> {
    let list = fs::read_to_string("/proc/misc").ok()?;
    let minor = list.lines().find_map(|line| {
        let (minor, name) = line.trim().split_once(' ')?;
        (name == "userfaultfd").then(|| minor.parse().ok())?
    })?;
    Some(makedev(10, minor))
}

fn copy_program(path: &Path, file: &File) -> Result<(), LabError> {
    let copy = || -> io::Result<()> {
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let mut target = File::create(path)?;
        // Huge pages are given within a file's size only.
        target.set_len(file.metadata()?.len())?;
        io::copy(&mut &*file, &mut target)?;
        Ok(fchmod(&target, Mode::from(0o755))?)
    };
    copy().map_err(LabError::state(path))
}

/// Copies of the host's mounts that are attached nowhere yet.
pub(crate) struct HostMounts {
    tree: OwnedFd,
    upper: OwnedFd,
    /// An overlay shows them by itself.
    set_ids: Vec<SetIdProgram>,
    hidden: BTreeSet<PathBuf>,
}

impl HostMounts {
    /// Copies all mounts, and the one that `upper` lies on. In the host's mount namespace: copies
    /// made in the node's could not be taken apart.
    ///
    /// With `users`, whose ids the files are to have, only the root's mount: it is what an overlay shows.
    pub(crate) fn take(
        upper: &Path,
        users: Option<BorrowedFd<'_>>,
    ) -> Result<HostMounts, LabError> {
        let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let all = if users.is_some() { clone } else { clone | OpenTreeFlags::AT_RECURSIVE };
        let tree = step("copy the host's mounts", open_tree(CWD, "/", all))?;
        step("restrict the host's mounts", restrict_recursively(tree.as_fd()))?;
        if let Some(users) = users {
            let mapped = map_ids_recursively(tree.as_fd(), users);
            step("show the host's root with the guests' ids (idmapped mount)", mapped)?;
        }
        let upper = open_plainly(upper, OFlags::DIRECTORY).map_err(LabError::state(upper))?;
        let whole = clone | OpenTreeFlags::AT_EMPTY_PATH;
        let upper = step("copy the store's mount", open_tree(upper, "", whole))?;
        step("detach the store's mount", make_private_recursively(upper.as_fd()))?;
        let set_ids = if users.is_some() { Vec::new() } else { set_ids::find() };
        let hidden = paths_to_state().map_err(LabError::step("find the state of fabrics"))?;
        Ok(HostMounts { tree, upper, set_ids, hidden })
    }
}

/// All paths to what is [`HIDDEN`], and the mounts of parts of it. Of a fabric's files elsewhere only those: their folder is closed, and may hang.
fn paths_to_state() -> io::Result<BTreeSet<PathBuf>> {
    let mounts = Mounts::read()?;
    let mut paths = BTreeSet::new();
    for state in HIDDEN.iter().flat_map(fs::canonicalize) {
        if let Some(place) = mounts.place(&state) {
            paths.extend(mounts.paths_to(&place).chain(mounts.parts_of(&place)));
        }
        paths.insert(state);
    }
    for place in kept_directories()?.iter().filter_map(|kept| mounts.place(kept)) {
        paths.extend(mounts.parts_of(&place));
    }
    Ok(paths)
}

/// Mounts what is attached nowhere yet on a new directory.
fn attach(path: &str, mount: &OwnedFd) -> Result<(), LabError> {
    fs::create_dir_all(path).map_err(LabError::state(path))?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    step(&format!("attach {path}"), move_mount(mount, "", CWD, path, flags))
}

fn attach_host(root: &str, host: &HostMounts) -> Result<(), LabError> {
    set_ids::write(root, &host.set_ids)?;
    attach(&format!("{root}/host"), &host.tree)?;
    attach(&format!("{root}/upper"), &host.upper)?;
    for path in UNMOUNTED.map(|name| format!("{root}/host{name}")) {
        // Mounts may lie on one another; the kernel says EINVAL when there is none left.
        while step_unmount(&path)? {}
    }
    hide(root, &host.hidden)
}

/// Covers these paths of the host with emptiness, as far as they are there, and tells the node of the folders.
fn hide(root: &str, hidden: &BTreeSet<PathBuf>) -> Result<(), LabError> {
    let (host, empty) = (format!("{root}/host"), format!("{root}/empty"));
    let mut folders = Vec::new();
    for path in hidden {
        let shown = inside(&host, path);
        let Ok(found) = fs::symlink_metadata(&shown) else {
            continue;
        };
        let covered = if found.is_dir() {
            folders.push(path.to_string_lossy());
            let read_only = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
            mount("dunix", &shown, "tmpfs", read_only, c"mode=755,size=4k")
        } else {
            File::create(&empty).map_err(LabError::state(&empty))?;
            mount_bind(&empty, &shown)
        };
        step(&format!("hide {}", path.display()), covered)?;
    }
    let told = format!("{root}{HIDDEN_FILE}");
    let text = serde_json::to_vec(&folders).map_err(io::Error::from);
    text.and_then(|text| fs::write(&told, text)).map_err(LabError::state(&told))
}

/// Shows an `/etc/hosts` in which the fabric's own name, which every node has for its host name, is on
/// loopback: that is the same from all nodes. A host without this file looks names up elsewhere.
fn name_fabric(root: &str, name: &str) -> Result<(), LabError> {
    let shown = format!("{root}/host/etc/hosts");
    let is_file = fs::symlink_metadata(&shown).is_ok_and(|file| file.is_file());
    let Some(known) = is_file.then(|| fs::read_to_string(&shown).ok()).flatten() else {
        return Ok(());
    };
    let path = format!("{root}/hosts");
    let text = hosts_with(&known, name);
    fs::write(&path, text).map_err(LabError::state(&path))?;
    // By that the node's next life knows it for the same.
    let dated = || File::open(&path)?.set_modified(fs::metadata(&shown)?.modified()?);
    dated().map_err(LabError::state(&path))?;
    fs::set_permissions(&path, Permissions::from_mode(0o644)).map_err(LabError::state(&path))?;
    let tree = step("copy /hosts", open_tree(CWD, &path, OpenTreeFlags::OPEN_TREE_CLONE))?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    step("show /etc/hosts", move_mount(&tree, "", CWD, &shown, flags))
}

/// The host may have the same names: whoever asks for one gets each address once, and this one only.
fn hosts_with(known: &str, name: &str) -> String {
    let mut text = format!("{LOOPBACK}\tlocalhost\n{LOOPBACK}\t{name}\n");
    let is_taken = |word: &&str| [name, "localhost"].contains(word);
    for line in known.lines() {
        let mut words = line.split('#').next().unwrap_or("").split_whitespace();
        let address = words.next().unwrap_or("");
        let is_of_ipv6 = address.contains(':');
        if is_of_ipv6 || !words.clone().any(|word| is_taken(&word)) {
            text.extend([line, "\n"]);
            continue;
        }
        let others: Vec<&str> = words.filter(|word| !is_taken(word)).collect();
        if !others.is_empty() {
            text.extend([address, "\t", &others.join(" "), "\n"]);
        }
    }
    text
}

fn step_unmount(path: &str) -> Result<bool, LabError> {
    use rustix::io::Errno;
    match unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) => Ok(true),
        Err(Errno::INVAL | Errno::NOENT) => Ok(false),
        Err(error) => step(&format!("unmount {path}"), Err(error)),
    }
}

/// Mounts the node's own views of processes and of the kernel, by process 1 of the node while the
/// host's views are still there: without them the kernel refuses new ones.
pub(crate) fn mount_kernel_views() -> Result<(), LabError> {
    let root = MOUNT_POINT;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    step("mount proc", mount("proc", format!("{root}/proc"), "proc", flags, None))?;
    let read_only = flags | MountFlags::RDONLY;
    if let Err(error) = mount("sysfs", format!("{root}/sys"), "sysfs", read_only, None) {
        eprintln!("no /sys: {error}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::hosts_with;

    #[test]
    fn each_name_leads_to_loopback_once() {
        let known = "# of the host\n127.0.0.1 localhost\n127.0.1.1 lab box # both\n::1 localhost\n10.0.0.7 other\n";
        let shown = "127.0.0.1\tlocalhost\n127.0.0.1\tlab\n\
                     # of the host\n127.0.1.1\tbox\n::1 localhost\n10.0.0.7 other\n";
        assert_eq!(hosts_with(known, "lab"), shown);
    }
}
