//! Scenarios by subject.

pub(crate) mod changes;
pub(crate) mod checkpoints;
pub(crate) mod commands;
pub(crate) mod companions;
pub(crate) mod connections;
mod damage;
pub(crate) mod datagrams;
pub(crate) mod descriptors;
pub(crate) mod devices;
mod dialogue;
pub(crate) mod drains;
pub(crate) mod faults;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod moved_locks;
pub(crate) mod named;
pub(crate) mod posix;
pub(crate) mod privileges;
pub(crate) mod processes;
pub(crate) mod quotas;
pub(crate) mod renames;
pub(crate) mod scripts;
pub(crate) mod strict;
pub(crate) mod terminals;
pub(crate) mod tracing;
pub(crate) mod volumes;
pub(crate) mod waits;
