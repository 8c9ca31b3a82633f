//! Quotas: how much of the tree or of a volume users may take.

use alloc::string::String;
use serde::{Deserialize, Serialize};

/// What is asked about quotas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuotaRequest {
    /// Answers with those of the tree and of all volumes that are there.
    List,
    /// Sets the limits that it names; `u64::MAX` lifts one.
    Set {
        /// `None`: the tree.
        volume: Option<String>,
        /// A name of the fabric's `/etc/passwd`, or a number in decimal; `None`: all users together.
        user: Option<String>,
        bytes: Option<u64>,
        files: Option<u64>,
    },
}

/// One quota.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaInfo {
    /// `None`: the tree.
    pub volume: Option<String>,
    /// `None`: all users together.
    pub uid: Option<u32>,
    /// The user's name, if there is one.
    pub user: Option<String>,
    /// What is used; `None`: it is still being counted.
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    /// `None`: no limit.
    pub bytes_max: Option<u64>,
    pub files_max: Option<u64>,
}
