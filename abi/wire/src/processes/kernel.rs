//! A node's kernel, as far as it matters to a process that moves.

use serde::{Deserialize, Serialize};

/// The first two numbers of a release. Linux keeps all that an earlier one could do, and a program may have tried out what that is: so it goes on
/// with the same series or a later one.
pub type Series = (u16, u16);

/// What a node runs on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Kernel {
    pub series: Series,
    /// Of its version and the bytes of its vDSO, which it has fitted to its processors.
    pub fingerprint: u64,
}

/// Reads a release such as `6.12.4-generic` (uname(2)).
#[must_use]
pub fn series_of(release: &str) -> Option<Series> {
    let mut parts = release.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_read() {
        assert_eq!(series_of("6.18.44-fc-v657\n"), Some((6, 18)));
        assert_eq!(series_of("6.1-rc3"), Some((6, 1)));
        assert_eq!(series_of("nonsense"), None);
    }
}
