//! How far any two nodes are from each other, out of one round trip a second that each measures (see [`Coordinate`]).
//!
//! Between each two nodes there is a spring as long as their round trip. A node that hears of another one gives way to that spring, the more the
//! less sure it is of its own place.

use core::time::Duration;
pub use dunix_wire::load::Coordinate;

/// A node that alone is unsure gives way by one part in so many (`1 / c_c`); the same part of each error goes into its confidence (`1 / c_e`).
const GIVES: i64 = 4;
/// No round trip counts as longer, and no node is further out.
const FAR_NS: i64 = 1_000_000_000;
/// Nodes that know nothing take each other for so far, so that a spring has a direction.
const NEAR_NS: i64 = 1000;
const MILLI: i64 = 1000;

/// The round trip that is to be expected between two nodes.
#[must_use]
pub fn distance(a: &Coordinate, b: &Coordinate) -> Duration {
    Duration::from_nanos(length(way(a, b)).unsigned_abs())
}

/// A node's place after it has measured the round trip to a peer. `random`: any number; says where it goes if both are at one point.
#[must_use]
pub fn adjusted(own: Coordinate, peer: &Coordinate, measured: Duration, random: u64) -> Coordinate {
    let measured = i64::try_from(measured.as_nanos()).unwrap_or(FAR_NS).clamp(NEAR_NS, FAR_NS);
    let mut way = way(&own, peer);
    let miss = measured - length(way);
    if way[..2] == [0, 0] {
        let [x, y, ..] = random.to_le_bytes().map(|byte| i64::from(byte.cast_signed() | 1));
        way = [x * NEAR_NS / 128, y * NEAR_NS / 128, way[2].max(NEAR_NS / 8)];
    }
    let doubt = |of: &Coordinate| (MILLI - i64::from(of.confidence_milli)).max(1);
    let share = MILLI * doubt(&own) / (doubt(&own) + doubt(peer));
    let error = (miss.abs() * MILLI / measured).min(MILLI);
    let doubt = doubt(&own) + (error - doubt(&own)) * share / (MILLI * GIVES);
    let step = i128::from(miss * share / (MILLI * GIVES));
    let moved = |from: i64, part: i64, least: i64| {
        let to = i128::from(from) + step * i128::from(part) / i128::from(length(way).max(1));
        i32::try_from(to.clamp(least.into(), FAR_NS.into())).unwrap_or(0)
    };
    Coordinate {
        point_ns: [0, 1].map(|axis| moved(own.point_ns[axis].into(), way[axis], -FAR_NS)),
        height_ns: moved(own.height_ns.into(), way[2], 0).unsigned_abs(),
        confidence_milli: u16::try_from(MILLI - doubt).unwrap_or(0),
    }
}

/// From `b` to `a`: along both axes, and up and down.
fn way(a: &Coordinate, b: &Coordinate) -> [i64; 3] {
    let along = |axis: usize| i64::from(a.point_ns[axis]) - i64::from(b.point_ns[axis]);
    [along(0), along(1), i64::from(a.height_ns) + i64::from(b.height_ns)]
}

fn length([x, y, height]: [i64; 3]) -> i64 {
    let flat = (i128::from(x).pow(2) + i128::from(y).pow(2)).isqrt();
    i64::try_from(flat).unwrap_or(FAR_NS) + height
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{vec, vec::Vec};
    use proptest::prelude::*;

    /// Each node hears of one other a second; returns by how many thousandths the distances of all pairs are wrong, in order.
    fn errors(nodes: usize, seconds: u32, round_trip_us: fn(usize, usize) -> u64) -> Vec<u128> {
        let mut places = vec![Coordinate::default(); nodes];
        let mut random = 7_u64;
        for node in (0..seconds).flat_map(|_| 0..nodes) {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let chance = usize::try_from(random >> 40).expect("small");
            let peer = (node + 1 + chance % (nodes - 1)) % nodes;
            let measured = Duration::from_micros(round_trip_us(node, peer));
            places[node] = adjusted(places[node], &places[peer], measured, random >> 16);
        }
        let pairs = (0..nodes).flat_map(|a| (0..a).map(move |b| (a, b)));
        let error = |(a, b): (usize, usize)| {
            let real = u128::from(round_trip_us(a, b));
            distance(&places[a], &places[b]).as_micros().abs_diff(real) * 1000 / real
        };
        let mut errors: Vec<u128> = pairs.map(error).collect();
        errors.sort_unstable();
        errors
    }

    #[test]
    fn two_nodes_know_their_distance_in_ten_seconds() {
        let errors = errors(2, 10, |_, _| 4000);
        assert!(errors[0] < 100, "{errors:?}");
    }

    #[test]
    fn a_thousand_nodes_of_three_sites_know_distances_that_they_have_never_measured() {
        let errors = errors(1000, 180, |a, b| match (a % 3, b % 3) {
            (a, b) if a == b => 500,
            (0, 1) | (1, 0) => 10_000,
            _ => 30_000,
        });
        let (median, worst) = (errors[errors.len() / 2], errors[errors.len() * 95 / 100]);
        assert!(median < 50 && worst < 1000, "{median}, {worst}");
    }

    proptest! {
        #[test]
        fn what_a_peer_says_leads_nowhere_out_of_bounds(
            own: ([i32; 2], u32, u16), peer: ([i32; 2], u32, u16), measured: u64, random: u64,
        ) {
            let [own, peer] = [own, peer].map(|(point_ns, height_ns, confidence_milli)| {
                Coordinate { point_ns, height_ns, confidence_milli }
            });
            let now = adjusted(own, &peer, Duration::from_nanos(measured), random);
            prop_assert!(now.point_ns.iter().all(|ns| i64::from(*ns).abs() <= FAR_NS));
            prop_assert!(i64::from(now.height_ns) <= FAR_NS && now.confidence_milli <= 1000);
        }
    }
}
