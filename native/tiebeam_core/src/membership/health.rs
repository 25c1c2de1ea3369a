//! Local health and membership metrics.

/// This node's local health (Lifeguard, section 3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Health {
    /// Local health multiplier, which scales the probe interval and timeout. It is 1 when healthy,
    /// and rises up to [`MAX_HEALTH_MULTIPLIER`] when the node misses replies, refutes a suspicion,
    /// or stalls.
    pub multiplier: u32,
    /// Number of times this node has stalled.
    pub stalls: u64,
    /// Whether this node sees no majority of the last stable view.
    pub minority: bool,
}

/// Maximum [`Health::multiplier`] (Lifeguard: S = 8).
pub const MAX_HEALTH_MULTIPLIER: u32 = 8;

/// Direct probe failure rate, in thousandths, above which the network counts as lossy. Losing 10%
/// of messages fails 19% of round trips.
const LOSSY: u32 = 190;

/// Local health state.
#[derive(Debug)]
pub(super) struct LocalHealth {
    multiplier: u32,
    /// Direct probe failure rate, in thousandths: a moving average over about sixteen probes.
    misses: u32,
}

impl LocalHealth {
    pub(super) const fn new() -> Self {
        Self {
            multiplier: 1,
            misses: 0,
        }
    }

    pub(super) const fn multiplier(&self) -> u32 {
        self.multiplier
    }

    /// Changes the multiplier by `delta`, within its bounds. Returns whether it changed.
    pub(super) fn change(&mut self, delta: i32) -> bool {
        let before = self.multiplier;
        self.multiplier = before
            .saturating_add_signed(delta)
            .clamp(1, MAX_HEALTH_MULTIPLIER);
        self.multiplier != before
    }

    /// Counts the outcome of a direct probe.
    pub(super) const fn probed(&mut self, acked: bool) {
        let sample = if acked { 0 } else { 1000 };
        self.misses = (self.misses * 15 + sample) / 16;
    }

    /// Whether the network is lossy or this node is slow, so updates need more retransmissions.
    pub(super) const fn lossy(&self) -> bool {
        self.multiplier > 1 || self.misses > LOSSY
    }
}

/// Membership metrics since startup. All but `queued` are monotonic counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Metrics {
    /// Messages passed to the driver for sending.
    pub sent: u64,
    /// Bytes passed to the driver for sending.
    pub sent_bytes: u64,
    /// Messages received, including ignored ones.
    pub received: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Probes started.
    pub probes: u64,
    /// Probes with no direct or indirect ack.
    pub probes_failed: u64,
    /// Indirect probe requests sent.
    pub indirect: u64,
    /// Suspicions raised by this node's own probes.
    pub suspicions: u64,
    /// Refuted suspicions, raised by any member.
    pub recovered: u64,
    /// Times this node refuted a report that it was suspect or dead.
    pub refutations: u64,
    /// Members declared dead, by this node or by others.
    pub deaths: u64,
    /// Connections to dead members closed by eviction.
    pub evictions: u64,
    /// Contested verdicts, which left the member a suspect.
    pub contested: u64,
    /// Push-pull syncs started.
    pub syncs: u64,
    /// Received digests that matched the local table.
    pub syncs_equal: u64,
    /// Messages ignored.
    pub ignored: u64,
    /// Membership updates currently queued for gossip.
    pub queued: u64,
    /// Names that this node's processes have lost in a conflict.
    pub name_conflicts: u64,
    /// Names that this node's processes have lost to a replacing registration.
    pub name_replacements: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lifeguard, section 3.1: a saturating counter.
    #[test]
    fn multiplier_saturates_at_both_ends() {
        let mut health = LocalHealth::new();
        assert!(!health.change(-1));
        assert!(health.change(3));
        assert_eq!(health.multiplier(), 4);
        assert!(health.change(100));
        assert_eq!(health.multiplier(), MAX_HEALTH_MULTIPLIER);
        assert!(health.lossy());
        assert!(health.change(-100));
        assert_eq!(health.multiplier(), 1);
    }

    #[test]
    fn loss_above_ten_percent_is_detected() {
        let lossy_at = |one_in: u32| {
            let mut health = LocalHealth::new();
            (0..400)
                .filter(|n| {
                    health.probed(n % one_in != 0);
                    health.lossy()
                })
                .count()
        };
        assert_eq!(lossy_at(20), 0, "5 % of round trips are 2.5 % of messages");
        assert!(
            lossy_at(3) > 300,
            "33 % of round trips are 18 % of messages"
        );
    }
}
