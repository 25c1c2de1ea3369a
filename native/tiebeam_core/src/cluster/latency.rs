//! Explains elections that never settle because the voters are too far apart.

use alloc::vec::Vec;

use super::Cluster;
use crate::diagnostic::Diagnostic;
use crate::time::{Duration, Instant};

/// How long the round trip must exceed the limit before it is logged. A single slow probe fades
/// from the average in this time.
const LOG_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Latency {
    exceeded_since: Option<Instant>,
    /// What was logged, until the round trip is within the limit again.
    pub(super) logged: Option<Diagnostic>,
}

impl Cluster {
    /// Compares the round trip that the failure detector measures with what the Raft group allows.
    pub(super) fn check_latency(&mut self, now: Instant) {
        let Some(group) = &self.group else {
            return;
        };
        let exceeded = group.latency_budget().and_then(|(voters, limit)| {
            let measured = |node| self.membership.peer_member(node)?.round_trip;
            let mut round_trips: Vec<Duration> = voters.iter().filter_map(measured).collect();
            round_trips.sort_unstable();
            // Together with this node, that many other voters are a quorum.
            let round_trip = *round_trips.get(voters.len().div_ceil(2).checked_sub(1)?)?;
            (round_trip > limit).then_some(Diagnostic::HighLatency { round_trip, limit })
        });
        let Some(diagnostic) = exceeded else {
            self.latency = Latency::default();
            return;
        };
        let since = *self.latency.exceeded_since.get_or_insert(now);
        if now.since(since) >= LOG_AFTER
            && self.latency.logged.is_none()
            && !group.has_stable_leader()
        {
            self.latency.logged = Some(diagnostic.clone());
            self.log(diagnostic);
        }
    }
}
