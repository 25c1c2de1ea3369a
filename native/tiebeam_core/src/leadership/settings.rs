//! The settings of a group's member, above all its times.

use super::entry::MemberId;
use super::log::MAX_TAIL;
use super::mutation::Switched;
use crate::time::Duration;

/// The settings of one member. Heartbeat and election timeout must be the same for all members of a group: the others
/// honour a member's lease through their own timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// This member.
    pub me: MemberId,
    /// The number of the group. Messages for another group are refused, so that two clusters never mix.
    pub group: u64,
    /// The time between two heartbeats of a leader: at least one round trip. One lost heartbeat should not cost an
    /// election.
    pub heartbeat: Duration,
    /// The shortest time without a leader after which a member stands for election; the longest is twice that (3.4). Four
    /// heartbeats or more.
    pub election: Duration,
    /// How many entries stay in the log although a snapshot covers them, for members that are a little behind; at most
    /// [`MAX_TAIL`](super::MAX_TAIL).
    pub tail: usize,
    /// The seed of the randomised timeouts (3.4). It must differ between members.
    pub seed: u64,
    /// The rule that a test has switched off.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutation: Option<super::Mutation>,
}

/// Settings that cannot work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The heartbeat is zero.
    #[error("a leader needs a heartbeat")]
    NoHeartbeat,
    /// The election timeout is less than four heartbeats, so that one lost message costs an election.
    #[error("an election timeout of {election} is less than four heartbeats of {heartbeat}")]
    ElectionTooShort {
        /// The election timeout.
        election: Duration,
        /// The heartbeat, of which the timeout must be at least four times.
        heartbeat: Duration,
    },
}

impl Settings {
    /// Settings for members in one data centre: a heartbeat of 50 ms, elections after 200 to 400 ms.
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

    /// Settings for members on different continents: a heartbeat of 250 ms, elections after 1 to 2 s.
    pub fn wan(me: MemberId, group: u64, seed: u64) -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election: Duration::from_secs(1),
            ..Self::lan(me, group, seed)
        }
    }

    /// The length of a lease after a majority confirmed it. A quarter of the shortest election timeout is left for
    /// clocks that run at different rates.
    pub fn lease(&self) -> Duration {
        Duration::from_micros(self.election.as_micros() / 4 * 3)
    }

    pub(super) fn check(&self) -> Result<(), SettingsError> {
        if self.heartbeat == Duration::ZERO {
            return Err(SettingsError::NoHeartbeat);
        }
        if self.election < self.heartbeat.times(4) {
            return Err(SettingsError::ElectionTooShort {
                election: self.election,
                heartbeat: self.heartbeat,
            });
        }
        Ok(())
    }

    pub(super) fn switched(&self) -> Switched {
        #[cfg(feature = "mutants")]
        return Switched(self.mutation);
        #[cfg(not(feature = "mutants"))]
        Switched::NONE
    }
}
