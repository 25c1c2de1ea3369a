//! Consumer demand tracking, as a pure state machine.

/// A consumer's outstanding demand.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    min: u64,
    max: u64,
    /// Events requested but not yet handled.
    pending: u64,
}

impl Demand {
    /// Creates the state of a new subscription, which has requested `max` events.
    pub(super) fn new(min: u64, max: u64) -> Self {
        let pending = max;
        Self { min, max, pending }
    }

    /// Records that an event was handled. Once outstanding demand drops to `min`, returns the
    /// number of events to request to restore it to `max`.
    pub(super) fn handled(&mut self) -> Option<u64> {
        self.pending = self.pending.saturating_sub(1);
        if self.pending > self.min {
            return None;
        }
        let demand = self.max - self.pending;
        self.pending = self.max;
        Some(demand)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_matches_gen_stage() {
        let demands = |min, max| {
            let mut demand = Demand::new(min, max);
            (0..6).map(|_| demand.handled()).collect::<Vec<_>>()
        };
        assert_eq!(demands(2, 4), [None, Some(2), None, Some(2), None, Some(2)]);
        assert_eq!(demands(3, 4), [Some(1); 6]);
        assert_eq!(demands(0, 3), [None, None, Some(3), None, None, Some(3)]);
        assert_eq!(demands(0, 1), [Some(1); 6]);
    }
}
