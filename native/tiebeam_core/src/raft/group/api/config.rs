//! A node's Raft group configuration and persisted state.

use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::raft::engine::configuration::{Configuration, MAX_VOTERS};
use crate::raft::engine::entry::{HardState, MemberId, Payload};
use crate::raft::engine::restored::{RestoreError, Restored};
use crate::raft::engine::settings::{base_timeout, lease};
use crate::time::Duration;

/// The configuration of a [`Group`](crate::raft::group::Group).
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's member ID: a random number stored with the log. A node without a disk gets a new
    /// ID on every start.
    pub member: MemberId,
    /// How the voters are selected.
    pub voters: Voters,
    /// Timeouts. The heartbeat interval must be the same on all nodes.
    pub timing: Timing,
    /// The persisted state of this node.
    pub stored: Stored,
}

/// How the voters of a Raft group are selected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Voters {
    /// The initial voters by name, 1 to [`MAX_VOTERS`]. Other nodes are learners. After bootstrap,
    /// the replicated configuration overrides this list, and no other node replaces a voter.
    Named(Vec<NodeName>),
    /// The expected number of voters. The first connected nodes with this setting bootstrap the
    /// Raft group, which then maintains the count by replacing voters that leave or stay down
    /// ([`Maintenance`]). With [`Policy::max_voters`](crate::raft::group::Policy::max_voters), it
    /// is the lower end of a range.
    ///
    /// Use this only if fewer than twice this many nodes start before bootstrap. Otherwise, each
    /// side of a netsplit could bootstrap a Raft group, and one of the two would have to yield.
    Expect(usize),
}

/// Raft and session timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// See [`Settings::heartbeat`](crate::raft::Settings::heartbeat).
    pub heartbeat: Duration,
    /// See [`Settings::election`](crate::raft::Settings::election).
    pub election: Duration,
    /// Session TTL: how long a node's claims outlive the node (see
    /// [`fsm`](crate::raft::fsm)).
    pub session: Duration,
}

impl Timing {
    /// The default timeouts, for round trips of up to 250 ms and for busy hosts: an election
    /// timeout of 0.7 to 1.1 s, and a session TTL of 3 s.
    pub const LAN: Self = Self {
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(700),
        session: Duration::from_secs(3),
    };

    /// Timeouts for one network whose nodes never stall: an election timeout of 200 to 400 ms, and
    /// a session TTL of 3 s.
    pub const FAST: Self = Self {
        election: Duration::from_millis(200),
        ..Self::LAN
    };

    /// WAN timeouts: an election timeout of 1 to 2 s, and a session TTL of 15 s.
    pub const WAN: Self = Self {
        heartbeat: Duration::from_millis(250),
        election: Duration::from_secs(1),
        session: Duration::from_secs(15),
    };

    /// The unit of retry delays and stall detection.
    pub(crate) const fn base_timeout(&self) -> Duration {
        base_timeout(self.heartbeat)
    }

    /// The longest round trip to a quorum at which a leader renews its lease in time.
    pub(crate) const fn max_round_trip(&self) -> Duration {
        let renewal = self.heartbeat.as_micros() * 3 / 2;
        Duration::from_micros(lease(self.election).as_micros().saturating_sub(renewal))
    }
}

/// Voter replacement policy, applied as nodes join and leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(alias = "voter replacement")]
pub struct Maintenance {
    /// How long a voter may be down before it is replaced, with `Voters::Expect`. Should exceed the
    /// duration of a restart, and be the same on all nodes.
    pub replace_after: Duration,
    /// Whether this node persists its Raft state, and so restarts with the same member ID. A node
    /// without a disk restarts empty, so it gives up its vote before stopping.
    pub durable: bool,
}

impl Default for Maintenance {
    fn default() -> Self {
        Self {
            replace_after: Duration::from_secs(60),
            durable: true,
        }
    }
}

/// A node's persisted Raft group state. The default represents an empty disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stored {
    /// The bootstrap record that this node accepted, if any.
    pub bootstrap: Option<BootstrapRecord>,
    /// The persisted state of the engine.
    pub restored: Restored,
}

impl Stored {
    /// Whether nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.bootstrap.is_none()
            && self.restored.hard == HardState::default()
            && self.restored.snapshot.is_none()
            && self.restored.entries.is_empty()
    }

    /// Whether `member` has ever been a voter and is still in the Raft group.
    ///
    /// Such a node does not request a vote on startup: it either has one, or was demoted by an
    /// admin request. A voter that gives up its vote on leaving is removed entirely, so it does
    /// request one when it returns. A promotion after bootstrap is visible only as far back as the
    /// log reaches.
    pub(crate) fn had_vote(&self, member: MemberId) -> bool {
        let restored = &self.restored;
        let record = self.bootstrap.iter().filter(|record| record.agreed);
        let first = record.map(|record| &record.configuration);
        let settled = restored
            .snapshot
            .iter()
            .map(|snapshot| &snapshot.configuration);
        let appended = restored
            .entries
            .iter()
            .filter_map(|entry| match &entry.payload {
                Payload::Configuration(configuration) => Some(configuration),
                Payload::Command(_) | Payload::Noop => None,
            });
        let all: Vec<&Configuration> = first.chain(settled).chain(appended).collect();
        all.last().is_some_and(|latest| latest.contains(member))
            && all.iter().any(|configuration| configuration.votes(member))
    }
}

/// The bootstrap record of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "bootstrap")]
pub struct BootstrapRecord {
    /// The Raft group ID, unique to each bootstrap. Messages with another ID are rejected.
    pub group: u64,
    /// The initial members, which are all voters. A node that was in another Raft group before
    /// adds its new member ID to its own record, as a learner.
    pub configuration: Configuration,
    /// Whether all initial members have promised, so that the Raft group exists. Until then, the
    /// record is this node's promise not to join another one.
    pub agreed: bool,
}

impl BootstrapRecord {
    /// The member ID that replaces [`Config::member`] in this Raft group, if any.
    pub(crate) fn replacement_id(&self) -> Option<MemberId> {
        self.configuration.learners().next()
    }

    /// This record with another replacement ID, or as all members know it.
    pub(crate) fn with_replacement_id(&self, member: Option<MemberId>) -> Self {
        let nodes = self.configuration.nodes();
        let nodes = nodes.map(|(member, node)| (member, node.clone()));
        match Configuration::new(self.configuration.voters(), member) {
            Ok(configuration) => Self {
                configuration: configuration.on_nodes(nodes),
                ..*self
            },
            Err(_) => self.clone(),
        }
    }
}

/// An error that prevents a node from joining the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// There are no voters, or more than [`MAX_VOTERS`].
    #[error("invalid voter count {count}; configure 1 to {MAX_VOTERS} voters")]
    Voters {
        /// The number of voters.
        count: usize,
    },
    /// The persisted state cannot be trusted.
    #[error("{0}")]
    Restore(RestoreError),
}
