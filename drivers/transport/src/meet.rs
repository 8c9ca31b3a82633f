//! How a node that was admitted is linked with all that are there, before it takes part.
//!
//! Its host knows them, as it is linked with everyone: the founder, or when that comes back, any other. Of two that join at the same time
//! the later one to be linked with the founder hears of the other; so in the end each pair has met.

use crate::{
    connect::Greeter,
    discovery::{Heard, RETRY_INTERVAL},
    join::{endpoint_of, shown_endpoint},
    members::News,
    mesh::Core,
};
use dunix_wire::joining::{JoinAnswer, JoinQuestion, JoinRefusal, NodePlace};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

/// How long all nodes may take to be linked with a newcomer.
pub(crate) const LINKED_WITHIN: Duration = Duration::from_secs(30);
/// How long the others' answers are waited for before the host is asked again. It may have given up a silent one, and waits for this node's word of that.
const ROUND_MAX: Duration = Duration::from_millis(500);

/// Has the host, and all whom it is linked with, link with this node; says through [`Core::unmet`] who is missing.
pub(crate) async fn meet(
    core: Arc<Core>,
    greeter: Arc<Greeter>,
    host: NodePlace,
    news: mpsc::Sender<News>,
) {
    let (mut questions, mut asked) = (JoinSet::new(), BTreeSet::new());
    loop {
        let linked = ask_to_meet(&greeter, host).await;
        let missing: Vec<NodePlace> = {
            let links = core.links.read().expect("no panic under this lock");
            let is_known = linked.iter().any(|place| place.node == core.config.node);
            let others = linked.into_iter().filter(|place| place.node != core.config.node);
            let host = Some(host).filter(|_| !is_known);
            others.filter(|place| !links.contains_key(&place.node)).chain(host).collect()
        };
        core.config.obstacle.send_replace(lack_of(&missing));
        if missing.is_empty() {
            core.unmet.send_replace(None);
            return;
        }
        core.unmet.send_replace(Some(missing.clone()));
        for place in missing.into_iter().filter(|place| asked.insert(place.node)) {
            let (node, endpoint) = (place.node, Some(endpoint_of(place)));
            if news.send(News::Heard(Heard { node, endpoint, asks: false })).await.is_err() {
                return;
            }
            let greeter = greeter.clone();
            questions.spawn(async move {
                ask_to_meet(&greeter, place).await;
                node
            });
        }
        let answers = async {
            while let Some(Ok(node)) = questions.join_next().await {
                asked.remove(&node);
            }
        };
        // Questions that are open stay so.
        let _ = timeout(ROUND_MAX, answers).await;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Tells people of the first of those who are missing.
pub(crate) fn lack_of(missing: &[NodePlace]) -> Option<String> {
    let first = *missing.first()?;
    let (node, place) = (first.node, shown_endpoint(endpoint_of(first)));
    Some(format!("no link with {node} at {place}: nodes must reach each other in both directions"))
}

/// Has the other link with this node, if it is there. Returns whether it knows nothing of this node, or of its fabric, any more.
pub(crate) async fn is_forgotten(greeter: &Greeter, other: NodePlace) -> bool {
    let answer = greeter.way.ask(endpoint_of(other), &question(greeter)).await;
    let stale = JoinAnswer::Refused(JoinRefusal::Stale);
    matches!(answer, Ok((member, answer)) if member == other.node.member() && answer == stale)
}

fn question(greeter: &Greeter) -> JoinQuestion {
    let (node, founding, port) = (greeter.config.node, greeter.founding, greeter.port);
    JoinQuestion::Meet { node, founding, port }
}

/// Returns whom the other is linked with; nobody if it does not say.
async fn ask_to_meet(greeter: &Greeter, other: NodePlace) -> Vec<NodePlace> {
    match greeter.way.ask(endpoint_of(other), &question(greeter)).await {
        Ok((member, JoinAnswer::Linked(places))) if member == other.node.member() => places,
        Ok((_, answer)) => {
            tracing::debug!(peer = %other.node, ?answer, "it will not meet");
            Vec::new()
        }
        Err(error) => {
            tracing::debug!(peer = %other.node, "it cannot be met: {error}");
            Vec::new()
        }
    }
}
