//! `/dev/node`: a folder for each node. This node's has its devices; the others are empty, and who looks into one [goes there](super::visit).

use crate::node::Node;
use dunix_guest_abi::doorbell::NODE_DEVICES;
use dunix_ids::NodeId;
use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, fchmod, fstat, mkdirat, openat, unlinkat};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::fchown;

impl Node {
    /// The other node that a call is to be made at, by its path. `enters`: it looks into what that names.
    pub(crate) fn node_of_device(&self, path: &[u8], enters: bool) -> Option<NodeId> {
        let peers = self.mesh.as_ref()?.peer_nodes().into_iter();
        let nodes =
            peers.chain([self.id]).map(|node| (format!("n{}", node.member()), node)).collect();
        let Some(name) = entered(path, enters) else {
            if let Err(error) = show(&nodes) {
                tracing::debug!(%error, "{NODE_DEVICES} does not show all nodes");
            }
            return None;
        };
        nodes.get(name).copied().filter(|node| *node != self.id)
    }
}

/// The name of the folder that is looked into.
fn entered(path: &[u8], enters: bool) -> Option<&str> {
    let below = path.strip_prefix(NODE_DEVICES.as_bytes())?.strip_prefix(b"/")?;
    let mut names = below.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
    let name = str::from_utf8(names.next()?).ok()?;
    (enters || names.next().is_some()).then_some(name)
}

/// Has there be a folder for each of these nodes, and for no other.
fn show(nodes: &BTreeMap<String, NodeId>) -> io::Result<()> {
    // The guests' root may have put links there.
    let folder = |above: BorrowedFd<'_>, name: &str| {
        openat(above, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
    };
    let all = folder(CWD, NODE_DEVICES)?;
    let (stat, mut missing) = (fstat(&all)?, nodes.clone());
    for entry in Dir::read_from(&all)?.flatten() {
        if missing.remove(&*entry.file_name().to_string_lossy()).is_none() {
            // What has something in it is no node's.
            let _ = unlinkat(&all, entry.file_name(), AtFlags::REMOVEDIR);
        }
    }
    for name in missing.keys() {
        mkdirat(&all, name, Mode::RWXU)?;
        let made = folder(all.as_fd(), name)?;
        fchmod(&made, Mode::from_raw_mode(stat.st_mode))?;
        fchown(&made, Some(stat.st_uid), Some(stat.st_gid))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_only_looks_at_a_folder_stays() {
        let paths = [
            "/dev/node",
            "/dev/node/",
            "/dev/nodes/n2/kvm",
            "/dev/node/n2/",
            "/dev/node//n2/./kvm",
        ];
        let entered = |enters| paths.map(|path| entered(path.as_bytes(), enters));
        assert_eq!(entered(false), [None, None, None, None, Some("n2")]);
        assert_eq!(entered(true), [None, None, None, Some("n2"), Some("n2")]);
    }
}
