//! The holder's side: a process here uses descriptors whose objects are at their [homes](super::home).
//!
//! - [`request`] - what a ring of `OP_REMOTE` asks for
//! - [`arguments`] - a call's arguments and outcome in the guest's memory
//! - [`calls`] - a call from its ring to its answer
//! - [`held`] - callers who wait in their rings
//! - [`mirror`] - placeholders that are as ready as their objects
//! - [`passing`] - descriptors in messages (`SCM_RIGHTS`), on both sides
//! - [`pidfd_getfd`] - a descriptor of another process
//! - [`closing`] - the end of descriptors

pub(super) mod arguments;
pub(super) mod calls;
pub(super) mod closing;
pub(super) mod held;
pub(super) mod mirror;
pub(super) mod passing;
pub(super) mod pidfd_getfd;
pub(super) mod request;
