//! Counts in what `dunix metrics` prints.

/// Sums the bytes of messages about volumes that a node has got from its peers.
///
/// # Panics
/// If a count is no number.
#[must_use]
pub fn volume_bytes_received(metrics: &str) -> usize {
    let rows = metrics.lines().filter(|row| row.starts_with("dunix_message_bytes_total"));
    let counts = rows.filter_map(|row| row.split_once(r#""volumes",direction="received"} "#));
    counts.map(|(_, count)| count.parse::<usize>().expect("a number")).sum()
}
