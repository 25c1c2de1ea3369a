//! Decides when failed dials deserve a warning.
//!
//! In every deploy, nodes dial peers that are still booting or already gone.

use crate::time::{Duration, Instant};

/// How long a node may take to start, and a DNS cache to forget one that has stopped.
pub(crate) const STARTUP_GRACE: Duration = Duration::from_secs(60);

/// How long a node that is starting or stopping may reject connections.
const REJECTION_GRACE: Duration = Duration::from_secs(5);

/// How a dial failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialFailure {
    /// The node is not running, or does not reply.
    Unreachable,
    /// The node rejected the connection, or the two names rule one out.
    Rejected,
}

impl DialFailure {
    /// How long dials may fail this way before that is a fault.
    pub const fn grace(self) -> Duration {
        match self {
            Self::Unreachable => STARTUP_GRACE,
            Self::Rejected => REJECTION_GRACE,
        }
    }
}

/// The failed dials of one node since its last connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct Outage(Option<(DialFailure, Instant)>);

impl Outage {
    /// When dials began to fail in the latest way.
    pub fn since(&self) -> Option<Instant> {
        self.0.map(|(_, since)| since)
    }

    /// Whether a dial has failed.
    pub const fn has_begun(&self) -> bool {
        self.0.is_some()
    }

    /// Records a failed dial. Returns whether dials have failed this way beyond their grace period.
    pub fn record(&mut self, failure: DialFailure, now: Instant) -> bool {
        self.0.take_if(|(previous, _)| *previous != failure);
        let (_, since) = *self.0.get_or_insert((failure, now));
        now.since(since) >= failure.grace()
    }
}

#[cfg(test)]
mod tests {
    use super::DialFailure::{Rejected, Unreachable};
    use super::*;

    #[test]
    fn each_kind_of_failure_has_its_own_grace_period() {
        let mut outage = Outage::default();
        for (seconds, failure, has_lasted) in [
            (0, Unreachable, false),
            (59, Unreachable, false),
            (60, Unreachable, true),
            (70, Rejected, false),
            (75, Rejected, true),
            (76, Unreachable, false),
        ] {
            let now = Instant::from_millis(seconds * 1000);
            assert_eq!(outage.record(failure, now), has_lasted, "{seconds} s");
        }
    }
}
