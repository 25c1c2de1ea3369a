//! Remembers the last reported Raft state, so that only changes are reported.

use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::raft::engine::entry::{MemberId, RaftTerm};
use crate::raft::group::api::report::{Condition, Led, Readiness, Report};
use crate::time::{Duration, Instant};

/// How long bootstrap may take before missing nodes are reported. Nodes that start together need
/// less.
const BOOTSTRAP_WARNING_DELAY: Duration = Duration::from_secs(5);

/// The latest reports.
#[derive(Debug)]
pub(crate) struct LastReported {
    leadership: Led,
    lease: Option<(RaftTerm, Instant)>,
    condition: Condition,
    pub(crate) readiness: Readiness,
    /// The members that a leader has last announced as unreached.
    pub(crate) unreached: Vec<MemberId>,
}

impl Default for LastReported {
    fn default() -> Self {
        Self {
            leadership: Led {
                term: 0,
                leader: None,
            },
            readiness: Readiness::default(),
            lease: None,
            condition: Condition::Leaderless,
            unreached: Vec::new(),
        }
    }
}

impl LastReported {
    pub(crate) fn has_leader(&self) -> bool {
        self.leadership.leader.is_some()
    }

    pub(crate) const fn current_leader(&self) -> Option<&NodeName> {
        self.leadership.leader.as_ref()
    }

    /// Reports that this node has no Raft group any more. The next one has its own terms.
    pub(crate) fn leaves_group(&mut self) -> Option<Report> {
        let term = self.leadership.term;
        let report = self.leader(Led { term, leader: None });
        self.leadership.term = 0;
        report
    }

    pub(crate) fn leader(&mut self, leadership: Led) -> Option<Report> {
        if leadership == self.leadership || leadership.term < self.leadership.term {
            return None;
        }
        self.leadership = leadership.clone();
        Some(Report::Led(leadership))
    }

    /// Reports the lease once it has been extended by half a heartbeat interval. More than two
    /// intervals of the previously reported lease remain at that point.
    pub(crate) fn lease(
        &mut self,
        lease: Option<(RaftTerm, Instant)>,
        heartbeat: Duration,
    ) -> Option<Report> {
        let step = Duration::from_micros(heartbeat.as_micros() / 2);
        let should_report = match (self.lease, lease) {
            (Some((reported, until)), Some((term, longer))) => {
                reported != term || longer >= until + step
            }
            (before, after) => before.is_some() || after.is_some(),
        };
        if !should_report {
            return None;
        }
        let (term, _) = lease.or(self.lease)?;
        self.lease = lease;
        let until = lease.map(|(_, until)| until);
        Some(Report::Lease { term, until })
    }

    /// Reports the condition when a problem starts or clears. Nodes missing for bootstrap are
    /// reported after a delay. `since` is when this node started waiting for a Raft group.
    pub(crate) fn condition(
        &mut self,
        now: Instant,
        since: Instant,
        condition: Condition,
    ) -> Option<Report> {
        let reported = &self.condition;
        let is_bootstrapping = matches!(condition, Condition::Unfounded(_));
        if is_bootstrapping && now.since(since) < BOOTSTRAP_WARNING_DELAY {
            return None;
        }
        let changed = condition != *reported && (condition.is_trouble() || reported.is_trouble());
        if !changed {
            return None;
        }
        self.condition = condition.clone();
        Some(Report::Condition(condition))
    }
}
