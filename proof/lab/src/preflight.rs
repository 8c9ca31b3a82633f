//! What a host must have for a lab, checked before anything is made.

use dunix_linux::cgroup;
use dunix_wire::processes::kernel::{Series, series_of};
use rustix::process::{Resource, getrlimit};
use std::fmt;
use std::fs;
use std::path::Path;

/// The oldest kernel with all that is needed.
const KERNEL_MIN: Series = (6, 1);
/// Descriptors that the owner needs apart from those for its nodes.
const DESCRIPTORS_BASE: u64 = 64;
/// Descriptors of the owner that a node costs (pidfds, lifeline, mounts, the installer's socket).
const DESCRIPTORS_PER_NODE: u64 = 9;
/// The mode of Yama in which not even root may read another process (ptrace(2)).
const YAMA_NO_ATTACH: u64 = 3;

/// Something that the host lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What is missing.
    pub missing: String,
    /// Where it would come from.
    pub remedy: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.missing, self.remedy)
    }
}

/// Returns what this host lacks for a lab of so many nodes, with limits that need these controllers of control groups.
#[must_use]
pub fn check_host(nodes: u32, controllers: &[&str]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut need = |present: bool, missing: &str, remedy: &str| {
        if !present {
            found.push(Finding { missing: missing.into(), remedy: remedy.into() });
        }
    };
    need(rustix::process::geteuid().is_root(), "root", "run as root: devices, bridges, id maps");
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    need(
        series_of(&release).is_some_and(|version| version >= KERNEL_MIN),
        "a kernel that is new enough",
        &format!("Linux 6.1 or newer, this is {}", release.trim()),
    );
    check_namespaces(&mut need);
    check_seccomp(&mut need);
    need(
        number_in("/proc/sys/kernel/yama/ptrace_scope") != Some(YAMA_NO_ATTACH),
        "access to the memory of programs",
        "boot with kernel.yama.ptrace_scope at 2 or less",
    );
    need(is_character_device("/dev/fuse"), "/dev/fuse", "load the module fuse (CONFIG_FUSE_FS)");
    need(Path::new("/proc/sys/net/ipv6").exists(), "IPv6", "enable it (CONFIG_IPV6)");
    check_neighbours(nodes, &mut need);
    let hierarchies = cgroup::hierarchies().unwrap_or_default();
    for controller in controllers {
        let has_it = hierarchies.iter().any(|found| found.controllers.contains(controller));
        let missing = format!("a {controller} controller, which a limit needs");
        need(has_it, &missing, "mount cgroup v1 or v2 with it");
    }
    let wanted = DESCRIPTORS_BASE + DESCRIPTORS_PER_NODE * u64::from(nodes);
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    need(limit >= wanted, "descriptors", &format!("raise their limit to {wanted} (ulimit -n)"));
    found
}

fn check_namespaces(need: &mut impl FnMut(bool, &str, &str)) {
    let kinds = [
        ("user", "CONFIG_USER_NS"),
        ("mnt", "every kernel has them"),
        ("pid", "CONFIG_PID_NS"),
        ("net", "CONFIG_NET_NS"),
        ("ipc", "CONFIG_IPC_NS"),
        ("uts", "CONFIG_UTS_NS"),
        ("cgroup", "Linux 4.6, CONFIG_CGROUPS"),
    ];
    for (kind, option) in kinds {
        let present = Path::new(&format!("/proc/self/ns/{kind}")).exists();
        need(present, &format!("{kind} namespaces"), option);
    }
    let most = number_in("/proc/sys/user/max_user_namespaces");
    need(most != Some(0), "user namespaces", "raise user.max_user_namespaces");
}

/// All namespaces share one table of neighbours, of which only the first shows the size. It is 1,024 unless somebody has changed it (arp(7)).
fn check_neighbours(nodes: u32, need: &mut impl FnMut(bool, &str, &str)) {
    let wanted = u64::from(nodes) * (u64::from(nodes) + 1);
    let most = number_in("/proc/sys/net/ipv6/neigh/default/gc_thresh3");
    need(
        most.is_none_or(|most| most >= wanted),
        &format!("room for the neighbours of {nodes} nodes"),
        &format!("sysctl net.ipv6.neigh.default.gc_thresh3={}", wanted.next_power_of_two()),
    );
}

fn check_seccomp(need: &mut impl FnMut(bool, &str, &str)) {
    let actions = fs::read_to_string("/proc/sys/kernel/seccomp/actions_avail").unwrap_or_default();
    need(
        actions.split_whitespace().any(|action| action == "user_notif"),
        "seccomp user notification",
        "Linux 5.0 with CONFIG_SECCOMP_FILTER; its WAIT_KILLABLE_RECV has 5.19",
    );
}

/// Reads a setting of the kernel; `None` if this one has no such.
fn number_in(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

fn is_character_device(path: &str) -> bool {
    use std::os::unix::fs::FileTypeExt;
    fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_char_device())
}
