//! Remote exec: a program starts at another node. Its descriptors are [`super::image`]'s.
//!
//! - [`depart`] - the source's side
//! - [`adopt`] - the target's side
//! - [`remains`] - what is open at the source for a moment longer, also after a move
//! - [`namespaces`] - who has namespaces of its own stays
//! - [`renamed`] - directories and files that other nodes have renamed

pub(super) mod adopt;
pub(super) mod depart;
pub(super) mod namespaces;
pub(super) mod remains;
pub(super) mod renamed;
