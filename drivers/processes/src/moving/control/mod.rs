//! The course of a move, from its request to the hand-over: who moves, whether he can, and in which steps.
//!
//! - [`request`] - asking for a move, at any node
//! - [`obstacles`] - what keeps a running process where it is
//! - [`companions`] - who moves at the same instant
//! - [`admission`] - whether the target has the memory
//! - [`handover`] - carries out what the machine decides
//! - [`source`] - the source's task
//! - [`target`] - the target's task
//! - [`faults`] - fault points of the hand-over
//! - [`rehearse`] - moves without a hand-over, for tests

pub(super) mod admission;
mod companions;
mod faults;
pub(super) mod handover;
mod obstacles;
mod rehearse;
pub(super) mod request;
pub(super) mod source;
mod target;
