//! The node's part in the tree: the authority serves its host's root copy-on-write, every node
//! mounts it. A fabric of one node may leave it to its kernel.

use anyhow::{Context, Result};
use dunix_admin_api::{NodeConfig, Root};
use dunix_files::{Durability, Earlier, Files, LowerConfig, SetIdProgram, VolumeConfig};
use dunix_lab::{HIDDEN_FILE, SET_IDS_FILE};
use dunix_linux::guest_space::TreeSource;
use dunix_transport::Mesh;
use dunix_wire::{
    Topic,
    files::{FileCall, FileRequest, pack},
};
use std::fs;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Where the lab binds the host's root and the directory for changes.
const LOWER: &str = "/host";
pub(super) const UPPER: &str = "/upper";
/// How long a node may wait for the authority's node to appear on the link: people start nodes of
/// several machines by hand.
const AUTHORITY_WITHIN: Duration = Duration::from_secs(600);
/// How long one question to it may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// How often it looks.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Who serves the guests' tree.
pub(super) fn source(config: &NodeConfig) -> Result<TreeSource> {
    Ok(match config.root {
        Root::Cow => TreeSource::Server,
        Root::Host => TreeSource::Overlay {
            lower: LOWER.to_owned(),
            upper: UPPER.to_owned(),
            hidden: serde_json::from_slice(&fs::read(HIDDEN_FILE).context(HIDDEN_FILE)?)?,
        },
    })
}

/// Serves the mount behind `fuse`, in whose namespace the guests' id 0 is `id_first`; returns once the kernel and the authority can talk.
/// `earlier`: what became of this node's last life.
pub(super) async fn serve(
    config: &NodeConfig,
    mesh: &Mesh,
    fuse: OwnedFd,
    id_first: u32,
    earlier: Earlier,
) -> Result<Files> {
    let volume =
        if config.node == config.authority { Some(volume(config, earlier)?) } else { None };
    let files = Files::start(mesh, config.node, volume).context("the tree cannot be opened")?;
    wait_for_authority(config, mesh).await?;
    let served = files.clone();
    let mount = tokio::task::spawn_blocking(move || served.mount_for_guests(fuse, id_first));
    let features = mount.await?.context("the tree cannot be mounted")?;
    tracing::info!(?features, "the tree is mounted");
    if !features.map_written {
        tracing::warn!(
            "files cannot be mapped for writing here, as SQLite's WAL and LMDB do; that takes Linux 6.6"
        );
    }
    Ok(files)
}

/// Waits until the disk has all that this machine's kernel has of the tree.
pub(super) fn sync() -> std::io::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(UPPER)?)?)
}

/// Waits until the authority answers: it may still be on its way to the link, or opening its volume.
async fn wait_for_authority(config: &NodeConfig, mesh: &Mesh) -> Result<()> {
    let question = pack(&FileCall::Ask(FileRequest::Statfs), &[]);
    let answers = async {
        loop {
            let question = question.clone();
            if mesh.call_founder(Topic::Files, question, ANSWER_WITHIN).await.is_ok() {
                return;
            }
            // It may be on the link and not serve yet, which nothing announces.
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(AUTHORITY_WITHIN, answers).await.with_context(|| {
        format!("node {}, which serves the tree, does not answer on the link", config.authority)
    })
}

/// The host's root, copy-on-write. Machines keep what their fabric's programs have changed.
fn volume(config: &NodeConfig, earlier: Earlier) -> Result<VolumeConfig> {
    let set_ids = set_ids().with_context(|| format!("{SET_IDS_FILE} cannot be read"))?;
    Ok(VolumeConfig {
        lower: LOWER.into(),
        upper: UPPER.into(),
        durability: match (config.admits, config.durable) {
            (false, _) => Durability::Never,
            (true, false) => Durability::OnSync,
            (true, true) => Durability::OnAnswer,
        },
        earlier,
        shown: LowerConfig { set_ids, ..LowerConfig::default() },
    })
}

/// The set-id programs that the host's root has told of.
fn set_ids() -> Result<Vec<SetIdProgram>> {
    let told: Vec<dunix_lab::SetIdProgram> = serde_json::from_slice(&fs::read(SET_IDS_FILE)?)?;
    Ok(told
        .into_iter()
        .map(|one| SetIdProgram {
            path: one.path,
            device: one.device,
            inode: one.inode,
            bits: one.bits,
            uid: one.uid,
            gid: one.gid,
        })
        .collect())
}
