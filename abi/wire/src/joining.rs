//! What a node that starts says to those that run, before it has links: one question and its answer on a connection of
//! its own, each a frame of [`Kind::Join`](crate::frame::Kind::Join).
//!
//! ```text
//! newcomer --Admit--> anybody --Founder: ask there--> newcomer --Admit--> founder --Admitted: you are n3#1-->
//!          --Meet---> founder and each whom it is linked with, until all are linked with the newcomer
//! ```
//! A founder that has rested knows who it is, and asks to be met at once.
//! Owns: the questions, the answers and their limits. Refuses: trust; the certificates say which members speak.

use crate::frame::{NAME_BYTES_MAX, PROTOCOL_VERSION};
use alloc::{string::String, vec::Vec};
use core::net::Ipv6Addr;
use dunix_ids::NodeId;
use serde::{Deserialize, Serialize};

/// Most nodes of one [`JoinAnswer::Linked`]: all members, as who is left out is never met.
pub const LINKED_MAX: usize = NodeId::MEMBER_MAX as usize + 1;
/// How far the clocks of two nodes may be apart, seconds: processes that move keep their time.
pub const CLOCKS_APART_MAX_S: u64 = 10;

/// What a newcomer asks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinQuestion {
    /// To be a node of the fabric. `clock_s`: the time there, in seconds since 1970.
    Admit { version: u16, fabric: String, clock_s: u64 },
    /// To be linked with: the speaker is this node, and listens on this port.
    Meet { node: NodeId, founding: u64, port: u16 },
}

impl JoinQuestion {
    /// Asks for admission to a fabric.
    #[must_use]
    pub fn admit(fabric: &str, clock_s: u64) -> JoinQuestion {
        JoinQuestion::Admit { version: PROTOCOL_VERSION, fabric: String::from(fabric), clock_s }
    }
}

/// What it is told.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinAnswer {
    /// The newcomer is this node, and `founder` the one that speaks. `founding` names the life of the fabric.
    Admitted {
        node: NodeId,
        founder: NodeId,
        founding: u64,
    },
    /// The founder decides; it is there.
    Founder(NodePlace),
    /// These nodes have links with the speaker.
    Linked(Vec<NodePlace>),
    Refused(JoinRefusal),
}

/// Where a node listens, as another one sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodePlace {
    pub node: NodeId,
    /// An IPv4 address in its mapped form (RFC 4291, 2.5.5.2).
    pub address: Ipv6Addr,
    pub port: u16,
}

/// Why somebody is not let in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinRefusal {
    /// The answering node speaks this version of the protocol.
    Version(u16),
    /// It is of another fabric.
    Fabric(String),
    /// A node with the same certificate lives, there if it is not the speaker.
    InUse(Option<Ipv6Addr>),
    /// The newcomer's clock is so many seconds ahead of the founder's, or behind.
    ClocksApart(i64),
    /// The speaker has no link with the founder, or is a founder that admits nobody just now.
    NoFounder,
    /// The fabric was founded anew since the speaker was admitted, or a former life of the founder has given it up.
    Stale,
    /// The member has had all its lives.
    Exhausted,
}

/// What a machine that was invited says to the host of the invitation; the answer is its node's file without the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestRequest {
    /// From the token.
    pub secret: [u8; 16],
    /// The key that is to be certified.
    pub public_key: Vec<u8>,
}

/// Decodes and checks a question; `None` if it is none.
#[must_use]
pub fn try_question(body: &[u8]) -> Option<JoinQuestion> {
    let question = crate::decode(body).ok()?;
    match &question {
        JoinQuestion::Admit { fabric, .. } => fabric.len() <= NAME_BYTES_MAX,
        JoinQuestion::Meet { port, .. } => *port != 0,
    }
    .then_some(question)
}

/// Decodes and checks an answer; `None` if it is none.
#[must_use]
pub fn try_answer(body: &[u8]) -> Option<JoinAnswer> {
    let answer = crate::decode(body).ok()?;
    let is_place = |place: &NodePlace| place.port != 0;
    match &answer {
        JoinAnswer::Founder(place) => is_place(place),
        JoinAnswer::Linked(places) => places.len() <= LINKED_MAX && places.iter().all(is_place),
        JoinAnswer::Refused(JoinRefusal::Fabric(name)) => name.len() <= NAME_BYTES_MAX,
        JoinAnswer::Admitted { .. } | JoinAnswer::Refused(_) => true,
    }
    .then_some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{encode, frame::JOIN_BYTES_MAX};
    use proptest::prelude::*;

    #[test]
    fn the_longest_answer_fits_into_a_frame() {
        let place = NodePlace {
            node: NodeId(u32::MAX),
            address: Ipv6Addr::from([255; 16]),
            port: u16::MAX,
        };
        let longest = JoinAnswer::Linked([place; LINKED_MAX].to_vec());
        let body = encode(&longest);
        assert!(body.len() <= JOIN_BYTES_MAX, "{} bytes", body.len());
        assert_eq!(try_answer(&body), Some(longest));
        assert_eq!(
            try_answer(&encode(&JoinAnswer::Linked([place; LINKED_MAX + 1].to_vec()))),
            None
        );
    }

    proptest! {
        /// A stranger's bytes are refused, or are what they would be encoded as.
        #[test]
        fn noise_is_refused_or_means_itself(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            if let Some(question) = try_question(&bytes) {
                prop_assert_eq!(try_question(&encode(&question)), Some(question));
            }
            if let Some(answer) = try_answer(&bytes) {
                prop_assert_eq!(try_answer(&encode(&answer)), Some(answer));
            }
        }
    }
}
