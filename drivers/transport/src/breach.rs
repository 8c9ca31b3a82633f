//! A peer that breaks the protocol is cut off, and nobody else.
//!
//! ```text
//! offender --nonsense--> a node --Complaint--> the founder --closes its link--> offender: has lost the founder, is fenced
//! ```
//! Who is sent nonsense does not close its own link: of two nodes that part the higher number is fenced, whichever is to blame. The founder cannot be
//! cut off, so a node that has nonsense from it goes itself.
//!
//! Invariant: a breach is what no node of this protocol encodes. What a program can make its node say, too long or untrue, is none: it is refused by
//! whoever handles it. Else any user could end the node that he runs on.

use crate::{mesh::Core, outbox::Frame};
use bytes::Bytes;
use dunix_ids::NodeId;
use dunix_wire::frame::{Kind, Lane};
use std::{fmt::Display, time::Duration};

/// How long a connection with nonsense on it stays open, unread, so that the offender is fenced before it can blame anybody.
pub(crate) const VERDICT_WITHIN: Duration = Duration::from_secs(1);

impl Core {
    /// Has a peer cut off for what it did. Says whether that is left to the founder.
    pub(crate) fn accuse(&self, peer: NodeId, deed: impl Display) -> bool {
        let (own, founder) = (self.config.node, self.founder.node());
        if peer == own {
            tracing::error!("this node has done to itself what no peer may: {deed}");
            return false;
        }
        tracing::warn!(%peer, "is cut off: {deed}");
        let may_ask = ![own, peer].contains(&founder) && !self.founder.rests();
        let complaint = Frame::new(Kind::Complaint, None, peer.0.into(), Bytes::new());
        let link = self.link(founder).ok().filter(|_| may_ask);
        let has_asked =
            link.is_some_and(|link| link.outbox(Lane::Control).push_always(complaint).is_ok());
        if !has_asked {
            self.cut(peer);
        }
        has_asked
    }

    /// A peer accuses the node that a frame's id names.
    pub(crate) fn hear_complaint(&self, from: NodeId, id: u64) {
        let Ok(peer) = u32::try_from(id).map(NodeId) else { return };
        if self.is_founder() {
            tracing::warn!(%peer, "is cut off: {from} says that it has broken the protocol");
            self.cut(peer);
        }
    }

    /// The link ends after the first lane that is closed (`members/ends.rs`).
    fn cut(&self, peer: NodeId) {
        if let Ok(link) = self.link(peer) {
            link.outbox(Lane::Control).close();
        }
    }
}
