//! How many nodes vote, and this node's part in that.

use alloc::string::String;
use core::ops::RangeInclusive;

use super::config::Voters;
use crate::raft::engine::configuration::MAX_VOTERS;
use crate::time::Duration;

/// Maximum size of [`Policy::zone`], in bytes. Every announcement carries it.
pub const MAX_ZONE_BYTES: usize = 255;

/// The valid witness timeouts. With less, a sole member would have under a second for a renewal.
const WITNESS_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(6)..=Duration::from_secs(24 * 60 * 60);

/// Settings that refine [`Voters::Expect`], the wait before a bootstrap, and the witness.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// Turns the expected count into the lower end of a range. The Raft group bootstraps with that
    /// many voters, and grows to this many as nodes join.
    pub max_voters: Option<usize>,
    /// This node's failure domain. Voters are spread evenly over the zones.
    pub zone: Option<String>,
    /// Whether this node stays a learner.
    pub declines_vote: bool,
    /// Maximum wait for discovery, a discovered node or a seed node before this one bootstraps.
    /// By default there is none with disks or a range; otherwise only discovered nodes are awaited
    /// for more than 30 seconds. Without voters, it limits the wait before this node takes traffic.
    pub bootstrap_timeout: Option<Duration>,
    /// The maximum wait for a node that is down or has not started Tiebeam. Unlike
    /// `bootstrap_timeout`, it ends no wait for discovery, or for a node that cannot be reached.
    pub down_node_timeout: Option<Duration>,
    /// For a discovery that lists only ready nodes. A node that finds no peer then reports
    /// [`Readiness::Alone`](crate::raft::group::Readiness::Alone), and with a range it bootstraps
    /// as soon as discovery lists anyone and no listed node runs. An empty or stale listing can
    /// then cause a second Raft group, or let a rollout stop the last node of the first. Without
    /// voters, the node accepts traffic immediately.
    pub ready_when_alone: bool,
    /// Enables the witness, whose [calls](crate::Ready::witness_calls) the driver must perform.
    /// The Raft group serves for this long without it, or for a sixth of that with one member. See
    /// [`DEFAULT_WITNESS_TIMEOUT`](crate::raft::group::DEFAULT_WITNESS_TIMEOUT).
    pub witness_timeout: Option<Duration>,
}

/// Error returned for an invalid [`Policy`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PolicyError {
    /// The range is empty, or exceeds [`MAX_VOTERS`].
    #[error("invalid voter range {min}..{max}; use an ascending range within 1..{MAX_VOTERS}")]
    Range {
        /// The lower end.
        min: usize,
        /// The upper end.
        max: usize,
    },
    /// The zone is empty, or longer than [`MAX_ZONE_BYTES`].
    #[error("zone must have 1 to {MAX_ZONE_BYTES} bytes, got {bytes}")]
    Zone {
        /// The length of the zone.
        bytes: usize,
    },
    /// The voters are named, so their list decides who votes.
    #[error(
        "a range or a declined vote cannot be combined with named voters; set the expected number \
         of voters instead, or leave this node out of the list"
    )]
    NamedVoters,
    /// The witness timeout is shorter than 6 seconds, or longer than a day.
    #[error("witness timeout must be from 6 seconds to one day")]
    WitnessTimeout,
}

impl Policy {
    pub(crate) fn check(&self, voters: &Voters) -> Result<(), PolicyError> {
        if let Some(bytes) = self.zone.as_ref().map(String::len)
            && !(1..=MAX_ZONE_BYTES).contains(&bytes)
        {
            return Err(PolicyError::Zone { bytes });
        }
        if self
            .witness_timeout
            .is_some_and(|timeout| !WITNESS_TIMEOUTS.contains(&timeout))
        {
            return Err(PolicyError::WitnessTimeout);
        }
        match (voters, self.max_voters) {
            (Voters::Named(_), max) if max.is_some() || self.declines_vote => {
                Err(PolicyError::NamedVoters)
            }
            (&Voters::Expect(min), Some(max)) if !(min..=MAX_VOTERS).contains(&max) => {
                Err(PolicyError::Range { min, max })
            }
            _ => Ok(()),
        }
    }
}
