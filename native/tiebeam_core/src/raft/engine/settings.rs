//! Settings of a Raft member, mainly its timeouts.

use super::entry::MemberId;
use super::log::MAX_TAIL;
use super::mutation::Mutations;
use crate::time::Duration;

/// The range of the randomised election timeout that suffices at any latency that a heartbeat of
/// 50 ms suits. A wider one only delays failover.
const ELECTION_SPREAD: Duration = Duration::from_millis(400);

/// Settings of one member. The heartbeat interval and election timeout must be the same on all
/// members, because each honours the leader's lease through its own timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// This member's ID.
    pub me: MemberId,
    /// The Raft group ID. Messages with another ID are rejected, so that two clusters never mix.
    pub group: u64,
    /// The heartbeat interval. One lost heartbeat should not trigger an election.
    pub heartbeat: Duration,
    /// The minimum election timeout. The maximum is at most twice this (3.4). Must be at least four
    /// heartbeat intervals.
    pub election: Duration,
    /// Number of entries retained after compaction for slightly lagging members. At most
    /// [`MAX_TAIL`](crate::raft::MAX_TAIL).
    pub tail: usize,
    /// The seed of the randomised timeouts (3.4). It must differ between members.
    pub seed: u64,
    /// The rule that a test has disabled.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutation: Option<crate::raft::Mutation>,
}

/// Error returned for invalid settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The heartbeat interval is zero.
    #[error("invalid heartbeat interval: must be greater than zero")]
    NoHeartbeat,
    /// The election timeout is below four heartbeat intervals, so one lost message could trigger an
    /// election.
    #[error("election timeout too short: {election} is less than four heartbeats of {heartbeat}")]
    ElectionTooShort {
        /// The election timeout.
        election: Duration,
        /// The heartbeat interval.
        heartbeat: Duration,
    },
}

impl Settings {
    /// Settings for members in one data centre: a heartbeat of 50 ms, elections after 200 to 400
    /// ms.
    pub fn lan(me: MemberId, group: u64, seed: u64) -> Self {
        Self {
            me,
            group,
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(200),
            tail: MAX_TAIL,
            seed,
            #[cfg(feature = "mutants")]
            mutation: None,
        }
    }

    /// Settings for members on different continents: a heartbeat of 250 ms, elections after 1 to 2
    /// s.
    pub fn wan(me: MemberId, group: u64, seed: u64) -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election: Duration::from_secs(1),
            ..Self::lan(me, group, seed)
        }
    }

    /// Duration of a leader lease. A quarter of the minimum election timeout is reserved for clock
    /// drift.
    pub fn lease(&self) -> Duration {
        lease(self.election)
    }

    /// See [`base_timeout`].
    pub(super) fn base_timeout(&self) -> Duration {
        base_timeout(self.heartbeat)
    }

    /// The maximum election timeout minus the minimum.
    pub(super) fn election_spread(&self) -> Duration {
        self.election.min(ELECTION_SPREAD.max(self.base_timeout()))
    }

    pub(super) fn check(&self) -> Result<(), SettingsError> {
        if self.heartbeat == Duration::ZERO {
            return Err(SettingsError::NoHeartbeat);
        }
        if self.election < self.base_timeout() {
            return Err(SettingsError::ElectionTooShort {
                election: self.election,
                heartbeat: self.heartbeat,
            });
        }
        Ok(())
    }

    pub(super) fn mutations(&self) -> Mutations {
        #[cfg(feature = "mutants")]
        return Mutations(self.mutation);
        #[cfg(not(feature = "mutants"))]
        Mutations::NONE
    }
}

/// The shortest election timeout that a heartbeat interval allows. Retries and stall detection
/// count in this unit, so that a longer election timeout does not slow them.
pub(crate) const fn base_timeout(heartbeat: Duration) -> Duration {
    heartbeat.times(4)
}

/// The lease that a member with this election timeout supports.
pub(crate) const fn lease(election: Duration) -> Duration {
    Duration::from_micros(election.as_micros() / 4 * 3)
}
