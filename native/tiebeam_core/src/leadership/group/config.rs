//! The configuration of a node's part in its group, and its persisted state.

use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::leadership::configuration::{Configuration, MAX_VOTERS};
use crate::leadership::entry::{HardState, MemberId, Payload};
use crate::leadership::restored::{RestoreError, Restored};
use crate::time::Duration;

/// The configuration of a [`Group`](super::Group).
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's identity in the group: a random number that is kept on the disk of the log. A node without a disk
    /// has a new identity at each start.
    pub member: MemberId,
    /// The voters of the group.
    pub voters: Voters,
    /// The times of the group, the same on all nodes of the cluster.
    pub timing: Timing,
    /// The persisted state of this node.
    pub stored: Stored,
}

/// The voters of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Voters {
    /// These nodes, 1 to [`MAX_VOTERS`], when the group is founded. A node that is not among them learns. Later the
    /// configuration of the group decides, not this list, and no other node takes the place of a voter.
    Named(Vec<NodeName>),
    /// The first nodes that see each other and expect this number of voters. Later the group keeps as many voters by
    /// itself: other nodes replace voters that leave or are gone for good ([`Upkeep`]). Use this only if fewer than
    /// twice as many nodes are started before the group exists: otherwise the two halves of a split network could found
    /// two groups, which then refuse each other.
    Expect(usize),
}

/// The times of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// See [`Settings::heartbeat`](crate::leadership::Settings::heartbeat).
    pub heartbeat: Duration,
    /// See [`Settings::election`](crate::leadership::Settings::election).
    pub election: Duration,
    /// How long a node's claims outlive the node: the length of its session (see
    /// [`machine`](crate::leadership::machine)).
    pub session: Duration,
}

impl Timing {
    /// Times for one network: elections after 200 to 400 ms, sessions of three seconds.
    pub const LAN: Self = Self {
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(200),
        session: Duration::from_secs(3),
    };

    /// Times for several networks: elections after 1 to 2 s, sessions of fifteen seconds.
    pub const WAN: Self = Self {
        heartbeat: Duration::from_millis(250),
        election: Duration::from_secs(1),
        session: Duration::from_secs(15),
    };
}

/// How a group keeps its voters while nodes come and go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upkeep {
    /// How long a voter may be gone before another node replaces it, where voters are expected by number. Longer than a
    /// restart takes, and the same on all nodes of the cluster.
    pub replace_after: Duration,
    /// Whether this node keeps its part of the group on a disk, and so returns as the same member. A node without a
    /// disk returns with nothing, so it gives up its vote before it stops.
    pub durable: bool,
}

impl Default for Upkeep {
    fn default() -> Self {
        Self {
            replace_after: Duration::from_secs(60),
            durable: true,
        }
    }
}

/// The persisted state of a node in its group. The default is an empty disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stored {
    /// The founding that this node agreed to, if it did.
    pub founding: Option<Founding>,
    /// The persisted state of the engine.
    pub restored: Restored,
}

impl Stored {
    /// Whether nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.founding.is_none()
            && self.restored.hard == HardState::default()
            && self.restored.snapshot.is_none()
            && self.restored.entries.is_empty()
    }

    /// Whether `member` has had a vote in this group, and is still in it. Such a node does not ask for a vote when it starts: it
    /// has its vote, or an order took it. A voter that gives up its vote when it leaves is taken out of the group, so it asks when
    /// it returns. Only the log, as far as it goes back, tells of a vote that the member got after the founding.
    pub(super) fn had_vote(&self, member: MemberId) -> bool {
        let restored = &self.restored;
        let founding = self.founding.iter().filter(|founding| founding.agreed);
        let first = founding.map(|founding| &founding.configuration);
        let settled = restored
            .snapshot
            .iter()
            .map(|snapshot| &snapshot.configuration);
        let later = restored
            .entries
            .iter()
            .filter_map(|entry| match &entry.payload {
                Payload::Configuration(configuration) => Some(configuration),
                Payload::Command(_) | Payload::Noop => None,
            });
        let all: Vec<&Configuration> = first.chain(settled).chain(later).collect();
        all.last().is_some_and(|latest| latest.contains(member))
            && all.iter().any(|configuration| configuration.votes(member))
    }
}

/// The founding of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founding {
    /// The number of the group. Each founding has another number, and messages for another group are refused.
    pub group: u64,
    /// Its first members.
    pub configuration: Configuration,
    /// Whether all first members have promised, so that the group exists. Until then this is a promise of this node not
    /// to join another group.
    pub agreed: bool,
}

/// A reason why a node must not take part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// There are no voters, or more than [`MAX_VOTERS`].
    #[error("{count} voters: name 1 to {MAX_VOTERS}")]
    Voters {
        /// The number of voters.
        count: usize,
    },
    /// The persisted state cannot be trusted.
    #[error("{0}")]
    Restore(RestoreError),
}
