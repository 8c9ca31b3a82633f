//! How much of a volume the files of a user, or all together, may take.

use serde::{Deserialize, Serialize};

/// As a limit: there is none.
pub const UNLIMITED: u64 = u64::MAX;

/// A part of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Amount {
    /// Bytes that are allocated, as du(1) counts them.
    pub bytes: u64,
    /// Inodes of any kind.
    pub files: u64,
}

/// One quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quota {
    /// Whose files count; `None`: all.
    pub user: Option<u32>,
    /// What they may take.
    pub limit: Amount,
    /// What they do; `None`: they are still being counted.
    pub used: Option<Amount>,
}

/// Sets the limits that it names; the other one stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "as in Quota and Amount")]
pub struct QuotaChange {
    pub user: Option<u32>,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
}
