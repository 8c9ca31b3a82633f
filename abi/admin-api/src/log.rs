//! What `logs` is told of a node of another machine.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Most bytes of its log that a daemon keeps, and so of one part.
pub const LOG_BYTES_MAX: usize = 512 << 10;

/// The last lines of a daemon's log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPart {
    /// Bytes of the log before these.
    pub offset: u64,
    pub bytes: ByteBuf,
}
