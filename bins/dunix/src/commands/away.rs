//! What commands do while the node is away that has the tree: their requests wait for it, which nobody would guess.

use super::table;
use crate::admin::{client, discovery::Fabric};
use dunix_admin_api::{NodeInfo, NodeState};
use std::time::Duration;
use tokio::time::sleep;

/// How long a request may take before it is looked whether that is why; and between two looks.
const LOOK_AFTER: Duration = Duration::from_secs(1);
/// Who is away at so many looks in a row is not just being restarted.
const LOOKS_MAX: u32 = 5;

/// After a while, words for people if it is away.
async fn look(fabric: &Fabric) -> Option<String> {
    sleep(LOOK_AFTER).await;
    let is_it = |node: &NodeInfo| node.tree_authority && node.state == NodeState::Down;
    let node = client::nodes(fabric).await.ok()?.into_iter().find(is_it)?;
    Some(format!("{}, which has the fabric's files, is away", table::printable(&node.name)))
}

/// Says after a while if it is away.
pub(super) async fn tell(fabric: &Fabric) {
    if let Some(words) = look(fabric).await {
        say!("dunix: {words}; waiting for it");
    }
}

/// Waits for a request, and [tells](tell) if that is for this reason.
pub(super) async fn patiently<T>(fabric: &Fabric, request: impl Future<Output = T>) -> T {
    let told = async {
        tell(fabric).await;
        std::future::pending().await
    };
    tokio::select! {
        answer = request => answer,
        never = told => never,
    }
}

/// Returns words for people once it has been away for some seconds.
pub(super) async fn for_long(fabric: &Fabric) -> String {
    let mut looks = 0;
    loop {
        match look(fabric).await {
            Some(words) if looks + 1 == LOOKS_MAX => return words,
            Some(_) => looks += 1,
            None => looks = 0,
        }
    }
}
