//! Weighted rendezvous hashing (Schindelhauer and Schomaker, 2005), for routing by key.

use super::score;
use crate::identity::NodeName;

/// Precision of the fixed-point logarithm. Floating point could differ between platforms.
const FRACTION_BITS: u32 = 32;

/// Selects the node for a key. Each node gets a share of the keys in proportion to its weight.
///
/// When a node joins, leaves or changes its weight, keys move only to or from that node. With equal
/// weights, the result is the first node of [`rank`](super::rank).
pub fn route(key: &[u8], nodes: impl IntoIterator<Item = (NodeName, u32)>) -> Option<NodeName> {
    let scored = nodes.into_iter().map(|(node, weight)| {
        let score = score(key, &node);
        let weighted = (u128::from(weight) << u64::BITS) / u128::from(distance(score));
        (weighted, score, node)
    });
    scored.max().map(|(_, _, node)| node)
}

/// `-log2(score / 2^64)` in fixed point. It is positive, and never grows with the score.
fn distance(score: u64) -> u64 {
    let score = score.max(1);
    let mut log = u64::from(score.ilog2());
    // In [1, 2), with 63 fractional bits. Each squaring yields one bit of the logarithm.
    let mut mantissa = score << score.leading_zeros();
    for _ in 0..FRACTION_BITS {
        let square = u128::from(mantissa).pow(2);
        let bit = (square >> 127) as u64;
        mantissa = (square >> (63 + bit)) as u64;
        log = (log << 1) | bit;
    }
    (u64::from(u64::BITS) << FRACTION_BITS) - log
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::placement::rank;

    const KEYS: u32 = 10_000;

    fn nodes() -> [NodeName; 3] {
        ["a@h", "b@h", "c@h"].map(|name| NodeName::parse(name).unwrap())
    }

    fn routes(weights: [u32; 3]) -> Vec<NodeName> {
        let route = |key: u32| route(&key.to_be_bytes(), nodes().into_iter().zip(weights));
        (0..KEYS).filter_map(route).collect()
    }

    #[test]
    fn distance_covers_all_scores() {
        let distances = [0, 1 << 62, 1 << 63, u64::MAX].map(distance);
        assert_eq!(distances, [64 << 32, 2 << 32, 1 << 32, 1]);
    }

    #[test]
    fn equal_weights_agree_with_rank() {
        let first = |key: u32| rank(&key.to_be_bytes(), nodes()).remove(0);
        let ranked: Vec<_> = (0..KEYS).map(first).collect();
        for weight in [1, 100, 1000] {
            assert_eq!(routes([weight; 3]), ranked);
        }
    }

    #[test]
    fn shares_follow_weights() {
        for weights in [[5, 100, 100], [100, 200, 700], [1000, 1, 50]] {
            let routes = routes(weights);
            for (node, weight) in nodes().iter().zip(weights) {
                let expected = (KEYS * weight / weights.iter().sum::<u32>()) as usize;
                let count = routes.iter().filter(|to| *to == node).count();
                assert!(
                    count.abs_diff(expected) <= 4 * expected.isqrt(),
                    "{weights:?}: {count}"
                );
            }
        }
    }

    #[test]
    fn greater_weight_only_attracts_keys() {
        let [canary, ..] = nodes();
        for (before, after) in routes([5, 100, 70]).iter().zip(routes([50, 100, 70])) {
            assert!(after == *before || after == canary);
        }
    }
}
