//! Cluster configuration.

use std::fmt;
use std::ops::RangeInclusive;
#[cfg(feature = "store")]
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::discovery::Sources;
use tiebeam_core::raft::group;
use tiebeam_core::registry::Limits;
use tiebeam_core::shutdown::DEFAULT_GRACE_PERIOD;
use tiebeam_core::{ConfigError, Kind, NodeNameError, SettingError, Timing};
#[cfg(feature = "store")]
use tiebeam_store::StoreError;

use crate::cluster::raft::witness::{AnyWitness, Witness};
use crate::node::error::SpawnError;
use crate::util::list;
use crate::util::time::{core_duration, std_duration};

/// The settings of a cluster member. Start from a profile: [`ClusterConfig::lan`],
/// [`ClusterConfig::fast`] or [`ClusterConfig::wan`]. All members of a cluster should have the same
/// settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct ClusterConfig {
    /// Cluster identity, 1 to 255 bytes. Must be the same on all nodes. Defaults to `"default"`.
    #[doc(alias = "cluster_id")]
    pub cluster: String,
    /// Up to 64 seed nodes, retried until they are reached. This node's own name is skipped, so all
    /// nodes can share one list. Empty by default. A node that could bootstrap a Raft group alone
    /// [needs a list](ClusterError::NoNodeList), so a single machine lists itself.
    pub join: Vec<String>,
    /// Registered name of the cluster server. Must be the same on all nodes, and differ between
    /// clusters on one node. Defaults to `"tiebeam"`.
    pub process: String,
    /// Node metadata shared with all members, up to
    /// [`MAX_METADATA_BYTES`](crate::MAX_METADATA_BYTES) bytes. Empty by default.
    pub metadata: Vec<u8>,
    /// Whether to disconnect dead members instead of waiting for net ticks, subject to
    /// [`Contest`](crate::Contest). Enabled only in the `fast` profile.
    pub evict: bool,
    /// Failure detection and gossip intervals, and the evidence required to declare a member dead.
    pub timing: Timing,
    /// Limits on names and groups.
    pub registry: Limits,
    /// Voters of the Raft group, which provides the leader, keys, locks and strong names. Defaults
    /// to [`Voters::None`], which disables Raft on this node.
    pub voters: Voters,
    /// Directory for this node's Raft votes and log, created if missing. Each node needs its own.
    ///
    /// A node that may vote needs it, or else [`ClusterConfig::in_memory`]. An empty path counts as
    /// none, and `:memory:` selects memory.
    #[cfg(feature = "store")]
    pub data_dir: Option<PathBuf>,
    /// Election timing, and the session TTL for locks and strong names.
    pub leadership: group::Timing,
    /// With [`Voters::Expect`], how long a voter must be unreachable before it is replaced. Must
    /// exceed the duration of a restart, and be the same on all nodes. Defaults to one minute.
    pub replace_after: Duration,
    /// Maximum duration of this node's stop, for all its supervisors, rings, pools, singletons and
    /// outboxes together. Defaults to 100 seconds.
    pub shutdown_grace_period: Duration,
    /// The upper end of a voter range, this node's zone, whether it votes, and the timeouts of the
    /// bootstrap and the witness.
    pub policy: group::Policy,
    pub(in crate::cluster) witness: Option<AnyWitness>,
    /// Whether the node may vote without a data directory.
    pub(in crate::cluster) allows_memory: bool,
}

/// How the Raft voters are selected. Must be the same on all nodes. Other nodes are learners, which
/// replicate all data but do not vote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Voters {
    /// No Raft group.
    #[default]
    None,
    /// Bootstrap with these nodes as voters. They are not replaced automatically.
    Named(Vec<String>),
    /// Bootstrap with this many voters: the first nodes to find each other. Voters that leave or
    /// fail are replaced automatically. Start fewer than twice this many nodes initially, or both
    /// sides of a netsplit could bootstrap a Raft group.
    Expect(usize),
}

impl Default for ClusterConfig {
    /// The settings of [`ClusterConfig::lan`].
    fn default() -> Self {
        Self::lan()
    }
}

impl ClusterConfig {
    fn profile(timing: Timing, leadership: group::Timing, evict: bool) -> Self {
        Self {
            cluster: "default".to_owned(),
            join: Vec::new(),
            process: "tiebeam".to_owned(),
            metadata: Vec::new(),
            evict,
            timing,
            registry: Limits::default(),
            voters: Voters::None,
            #[cfg(feature = "store")]
            data_dir: None,
            leadership,
            replace_after: Duration::from_secs(60),
            shutdown_grace_period: std_duration(DEFAULT_GRACE_PERIOD),
            policy: group::Policy::default(),
            witness: None,
            allows_memory: false,
        }
    }

    /// Profile for round trips of up to 250 ms: [`Timing::lan`], without eviction.
    pub fn lan() -> Self {
        Self::profile(Timing::lan(), group::Timing::LAN, false)
    }

    /// Profile for a single network whose nodes never stall for a second: [`Timing::fast`], with
    /// eviction of dead members.
    pub fn fast() -> Self {
        Self::profile(Timing::fast(), group::Timing::FAST, true)
    }

    /// Profile for longer round trips: [`Timing::wan`], without eviction.
    pub fn wan() -> Self {
        Self::profile(Timing::wan(), group::Timing::WAN, false)
    }

    /// Sets the cluster identity. Nodes with different identities reject each other.
    ///
    /// ```
    /// use tiebeam_node::ClusterConfig;
    ///
    /// assert_eq!(ClusterConfig::lan().cluster_id("blue").cluster, "blue");
    /// ```
    #[doc(alias = "identity")]
    pub fn cluster_id(mut self, identity: impl Into<String>) -> Self {
        self.cluster = identity.into();
        self
    }

    /// Sets the seed nodes. An element may list several names, separated by commas or whitespace,
    /// as an environment variable does.
    ///
    /// ```
    /// let config = tiebeam_node::ClusterConfig::lan().join(["a@host, b@host,"]);
    /// assert_eq!(config.join, ["a@host", "b@host"]);
    /// ```
    pub fn join(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.join = list::flatten(nodes);
        self
    }

    /// Sets the registered name of the cluster server.
    pub fn process(mut self, name: impl Into<String>) -> Self {
        self.process = name.into();
        self
    }

    /// Sets the node metadata shared with all members.
    pub fn metadata(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.metadata = bytes.into();
        self
    }

    /// Sets whether dead members are disconnected.
    pub fn evict(mut self, evict: bool) -> Self {
        self.evict = evict;
        self
    }

    /// Sets the failure detection and gossip intervals.
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Sets the limits on names and groups.
    pub fn registry(mut self, limits: Limits) -> Self {
        self.registry = limits;
        self
    }

    /// Enables Raft with these nodes as voters: [`Voters::Named`]. Accepts the same lists as
    /// [`ClusterConfig::join()`].
    pub fn voters(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.voters = Voters::Named(list::flatten(nodes));
        self
    }

    /// Enables Raft with the first `voters` nodes as voters: [`Voters::Expect`].
    pub fn expect(mut self, voters: usize) -> Self {
        (self.voters, self.policy.max_voters) = (Voters::Expect(voters), None);
        self
    }

    /// Enables Raft with a range of voters, such as `1..=3`. The group bootstraps at the lower end,
    /// and grows to the upper end as nodes join.
    pub fn expect_range(mut self, voters: RangeInclusive<usize>) -> Self {
        let (min, max) = voters.into_inner();
        (self.voters, self.policy.max_voters) = (Voters::Expect(min), Some(max));
        self
    }

    /// Sets this node's failure domain, such as an availability zone. With [`Voters::Expect`], the
    /// voters are spread over the zones.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.policy.zone = Some(zone.into());
        self
    }

    /// Sets whether this node may become a voter, with [`Voters::Expect`]. Defaults to `true`.
    pub fn voter(mut self, may_vote: bool) -> Self {
        self.policy.declines_vote = !may_vote;
        self
    }

    /// Limits the wait for discovery, discovered nodes and seed nodes before this node bootstraps a
    /// Raft group, or without voters accepts traffic. A limit risks a second group.
    ///
    /// [Bootstrap](crate::guide::bootstrap) describes the waits and the risk.
    pub fn bootstrap_timeout(mut self, timeout: Duration) -> Self {
        self.policy.bootstrap_timeout = Some(core_duration(timeout));
        self
    }

    /// Limits the wait for nodes that are down or have not started Tiebeam before this node
    /// bootstraps a Raft group. By default, a node with a data directory
    /// [awaits them](crate::guide::bootstrap#clusters-with-disks) while they are listed.
    ///
    /// A limit risks an empty Raft group, as when a node is added during a crash loop. Unlike
    /// [`Self::bootstrap_timeout`], it does not end the wait of a node with a wrong cookie.
    pub fn down_node_timeout(mut self, timeout: Duration) -> Self {
        self.policy.down_node_timeout = Some(core_duration(timeout));
        self
    }

    /// For a discovery that lists only ready nodes: a node that finds no peer reports that it is
    /// ready, so that it gets listed. An empty or stale listing can then cause a second Raft group,
    /// or let a rollout stop the last node of the first. Without voters, the node accepts traffic
    /// immediately. Defaults to `false`.
    pub fn ready_when_alone(mut self, is_ready: bool) -> Self {
        self.policy.ready_when_alone = is_ready;
        self
    }

    /// Sets the [witness](crate::guide::witness), which lets two voters fail over.
    pub fn witness(mut self, witness: impl Witness) -> Self {
        self.witness = Some(AnyWitness::new(witness));
        self
    }

    /// Sets how long work continues while the witness is unavailable, from 6 seconds to one day.
    /// Defaults to 90 seconds. A node that is alone gets a sixth of that.
    pub fn witness_timeout(mut self, timeout: Duration) -> Self {
        self.policy.witness_timeout = Some(core_duration(timeout));
        self
    }

    /// Applies [`expect`](Self::expect) for a text such as `3`, and
    /// [`expect_range`](Self::expect_range) for one such as `1..3`, which includes both ends.
    #[doc(hidden)]
    pub fn parse_expect(self, text: &str) -> Result<Self, &'static str> {
        let count = |text: &str| {
            let count = text.trim().parse();
            count.map_err(|_| "expected a number such as 3, or a range such as 1..3")
        };
        Ok(match text.split_once("..") {
            Some((min, max)) => {
                self.expect_range(count(min)?..=count(max.trim_start_matches('='))?)
            }
            None => self.expect(count(text)?),
        })
    }

    /// Sets how long a voter must be unreachable before it is replaced; see
    /// [`ClusterConfig::replace_after`].
    pub fn replace_after(mut self, time: Duration) -> Self {
        self.replace_after = time;
        self
    }

    /// Sets the maximum duration of this node's stop. Defaults to 100 seconds. Keep it below the
    /// time after which your platform kills the node.
    ///
    /// Backlogs give way first, so that states are stored and the vote is given up in time. A stop
    /// with one hung part ends within 25 seconds.
    pub fn shutdown_grace_period(mut self, time: Duration) -> Self {
        self.shutdown_grace_period = time;
        self
    }

    /// Sets the directory for this node's Raft votes and log. Requires the `store` feature, which
    /// is enabled by default.
    #[cfg(feature = "store")]
    pub fn data_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(directory.into());
        self
    }

    /// Lets this node vote without a [data directory](crate::guide::storage). A directory that is
    /// set takes precedence.
    ///
    /// All keys and children are then lost when all nodes stop. The node is a new Raft member on
    /// each start, so the quorum is lost if a majority of voters crashes within a few seconds.
    /// Beside a node with a directory, such a voter [is refused](crate::guide::raft#disks).
    pub fn in_memory(mut self) -> Self {
        self.allows_memory = true;
        self
    }

    /// Sets the session TTL, from 500 ms to one day. A node that is unreachable for longer loses
    /// its locks and strong names.
    #[doc(alias = "session_ttl")]
    pub fn session(mut self, time: Duration) -> Self {
        self.leadership.session = core_duration(time);
        self
    }
}

/// Error returned when the cluster fails to start on this node.
#[derive(Clone)]
#[non_exhaustive]
pub enum ClusterError {
    /// A name in [`ClusterConfig::join`] or [`Voters::Named`], or the name of this node, is
    /// invalid.
    Name(NodeNameError),
    /// A setting is out of range.
    Config(ConfigError),
    /// The voter range or the zone is invalid.
    Policy(group::PolicyError),
    /// The cluster server failed to start. Usually its name is taken because this node has already
    /// joined.
    Process(SpawnError),
    /// The data in [`ClusterConfig::data_dir`] cannot be used.
    #[cfg(feature = "store")]
    Store(Arc<StoreError>),
    /// The disk writer thread failed to start.
    Thread(Arc<std::io::Error>),
    /// [`ClusterConfig::data_dir`] is set, but there are no voters.
    #[doc(alias = "DataDirWithoutVoters")]
    NothingToKeep,
    /// [`ClusterConfig::witness()`] was called, but there are no voters.
    WitnessWithoutVoters,
    /// The node stopped while the cluster was starting.
    Stopped,
    /// The cluster ID, the zone, the data directory or a listed node is malformed.
    Setting(SettingError),
    /// This node may vote, but has neither a data directory nor [`ClusterConfig::in_memory`].
    NoDataDir,
    /// The node with this name could bootstrap a Raft group alone, but cannot look for a running
    /// one: it has no data, no [`ClusterConfig::join`], no [discovery](crate::Node::discover) and
    /// no witness.
    NoNodeList(String),
}

impl ClusterError {
    #[cfg(feature = "store")]
    pub(in crate::cluster) fn store(error: StoreError) -> Self {
        Self::Store(Arc::new(error))
    }

    #[cfg(feature = "store")]
    pub(in crate::cluster) fn thread(error: std::io::Error) -> Self {
        Self::Thread(Arc::new(error))
    }
}

/// Same as `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(error) => error.fmt(f),
            Self::Setting(error) => error.fmt(f),
            Self::Config(error) => error.fmt(f),
            Self::Policy(error) => error.fmt(f),
            Self::Process(error @ SpawnError::NameTaken(_)) => write!(
                f,
                "{error}: this node has probably already joined the cluster; leave before \
                 rejoining. To run a second cluster, give it a different process name, the same on \
                 all its nodes"
            ),
            Self::Process(error) => error.fmt(f),
            #[cfg(feature = "store")]
            Self::Store(error) => error.fmt(f),
            Self::Thread(error) => {
                write!(
                    f,
                    "failed to spawn a thread: {error}; raise this user's resource limits"
                )
            }
            Self::NothingToKeep => f.write_str(
                "a data directory requires voters; list the voters or set their expected count",
            ),
            Self::NoDataDir => f.write_str(
                "a node that may vote needs a data directory; set --data-dir, TIEBEAM_DATA_DIR or \
                 ClusterConfig::data_dir to a directory on a volume. If all data may be lost when \
                 the nodes stop, set it to :memory:, or call ClusterConfig::in_memory(). Beside \
                 nodes with disks, a node with --expect should set --no-vote, TIEBEAM_NO_VOTE or \
                 ClusterConfig::voter(false) instead",
            ),
            Self::NoNodeList(node) => f.write_str(&Sources::refusal(Kind::Rust, node)),
            Self::WitnessWithoutVoters => f.write_str(
                "a witness requires voters; list the voters or set their expected count",
            ),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

impl std::error::Error for ClusterError {}
