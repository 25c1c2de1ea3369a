//! The settings of a cluster member.

use std::fmt;
#[cfg(feature = "store")]
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::leadership::group;
use tiebeam_core::registry::Limits;
use tiebeam_core::{ConfigError, NodeNameError, Timing};
#[cfg(feature = "store")]
use tiebeam_store::StoreError;

use crate::node::error::SpawnError;
use crate::util::time::core_duration;

/// The settings of a cluster member. Start from a profile: [`ClusterConfig::lan`], [`ClusterConfig::fast`] or
/// [`ClusterConfig::wan`]. All members of a cluster should have the same settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct ClusterConfig {
    /// The identity of the cluster, the same on all its nodes: 1 to 255 bytes. Default `"default"`.
    pub cluster: String,
    /// The nodes that this node looks for until they are found, at most 64. The own name is skipped, so that all nodes can
    /// share one list. Default none.
    pub join: Vec<String>,
    /// The registered name that members send to, the same on all nodes of the cluster. A second cluster on one node
    /// needs another one. Default `"tiebeam"`.
    pub process: String,
    /// Data that this node shares with all members, at most [`MAX_METADATA_BYTES`](crate::MAX_METADATA_BYTES) bytes. Default
    /// none.
    pub metadata: Vec<u8>,
    /// Whether the connections of dead members are closed, where [`Contest`](crate::Contest) allows it, instead of waiting
    /// for net ticks. Default: in the profile `fast` only.
    pub evict: bool,
    /// The intervals of failure detection and gossip, and how much evidence a verdict needs.
    pub timing: Timing,
    /// Limits of names and groups.
    pub registry: Limits,
    /// The voters of the group that agrees on a leader, on keys, locks and strong names. Default [`Voters::None`]: this node
    /// takes no part in such a group.
    pub voters: Voters,
    /// The directory where this node keeps its votes and its copy of the group's log. Each node needs its own; it is created
    /// if it does not exist. Default none: the node keeps them in memory, and is another member at each start. A restarted
    /// voter is then replaced, which takes some seconds, and the group loses all its data if a majority of its voters
    /// restarts within that time.
    #[cfg(feature = "store")]
    pub data_dir: Option<PathBuf>,
    /// How fast leaders are elected, and how long locks and strong names outlive their node.
    pub leadership: group::Timing,
    /// How long a voter must be gone before another node takes its place, with [`Voters::Expect`]. The time must be longer
    /// than a restart takes, and the same on all nodes. Default one minute.
    pub replace_after: Duration,
}

/// The voters of the group that agrees on a leader. All nodes of a cluster have the same setting. A node that is not among
/// the voters is a learner: it has a copy of everything, and no vote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Voters {
    /// There is no group.
    #[default]
    None,
    /// These nodes are the voters when the group is founded. No other node takes their places.
    Named(Vec<String>),
    /// This number of nodes vote: the first ones that see each other. Other nodes take the places of voters that leave or
    /// are gone. Use this only if fewer than twice as many nodes are started at first: otherwise the two halves of a split
    /// network could found two groups.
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
        }
    }

    /// Returns settings for nodes in one network: [`Timing::lan`], without eviction.
    pub fn lan() -> Self {
        Self::profile(Timing::lan(), group::Timing::LAN, false)
    }

    /// Returns settings for nodes in one network that never pause for a second: [`Timing::fast`], and dead members are
    /// evicted.
    pub fn fast() -> Self {
        Self::profile(Timing::fast(), group::Timing::LAN, true)
    }

    /// Returns settings for nodes in several networks: [`Timing::wan`], without eviction.
    pub fn wan() -> Self {
        Self::profile(Timing::wan(), group::Timing::WAN, false)
    }

    /// Sets the identity of the cluster.
    pub fn cluster(mut self, identity: impl Into<String>) -> Self {
        self.cluster = identity.into();
        self
    }

    /// Sets the nodes that this node looks for to join the cluster.
    pub fn join(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.join = nodes.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the registered name that members send to.
    pub fn process(mut self, name: impl Into<String>) -> Self {
        self.process = name.into();
        self
    }

    /// Sets the data that this node shares with all members.
    pub fn metadata(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.metadata = bytes.into();
        self
    }

    /// Sets whether the connections of dead members are closed.
    pub fn evict(mut self, evict: bool) -> Self {
        self.evict = evict;
        self
    }

    /// Sets the intervals of failure detection and gossip.
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Sets the limits of names and groups.
    pub fn registry(mut self, limits: Limits) -> Self {
        self.registry = limits;
        self
    }

    /// Takes part in a group with these nodes as its voters: [`Voters::Named`].
    pub fn voters(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.voters = Voters::Named(nodes.into_iter().map(Into::into).collect());
        self
    }

    /// Takes part in a group whose voters are the first `voters` nodes: [`Voters::Expect`].
    pub fn expect(mut self, voters: usize) -> Self {
        self.voters = Voters::Expect(voters);
        self
    }

    /// Sets how long a voter must be gone before another node takes its place; see [`ClusterConfig::replace_after`].
    pub fn replace_after(mut self, time: Duration) -> Self {
        self.replace_after = time;
        self
    }

    /// Sets the directory where this node keeps its votes and its copy of the group's log. Needs the feature `store`, which
    /// is on by default.
    #[cfg(feature = "store")]
    pub fn data_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(directory.into());
        self
    }

    /// Sets how long locks and strong names outlive their node: half a second to a day. A node that is cut off for longer
    /// loses them.
    pub fn session(mut self, time: Duration) -> Self {
        self.leadership.session = core_duration(time);
        self
    }
}

/// The reason why this node could not start its part in a cluster.
#[derive(Clone)]
#[non_exhaustive]
pub enum ClusterError {
    /// A name in [`ClusterConfig::join`] or [`Voters::Named`], or the name of this node, is invalid.
    Name(NodeNameError),
    /// A setting is out of its range.
    Config(ConfigError),
    /// The cluster's process could not be started. Most likely its name is taken, because this node is in the cluster already.
    Process(SpawnError),
    /// The data in [`ClusterConfig::data_dir`] cannot be used.
    #[cfg(feature = "store")]
    Store(Arc<StoreError>),
    /// The thread that writes to disk could not be started.
    Thread(Arc<std::io::Error>),
    /// [`ClusterConfig::data_dir`] is set, but there are no voters.
    NothingToKeep,
    /// The node stopped while the cluster was starting.
    Stopped,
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

/// What a `main` prints that returns the error.
impl fmt::Debug for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(error) => error.fmt(f),
            Self::Config(error) => error.fmt(f),
            Self::Process(error @ SpawnError::NameTaken(_)) => write!(
                f,
                "{error}: most likely this node is in the cluster already, and must leave it before it joins again. Only a second \
                 cluster beside that one needs another name, the same on all its nodes"
            ),
            Self::Process(error) => error.fmt(f),
            #[cfg(feature = "store")]
            Self::Store(error) => error.fmt(f),
            Self::Thread(error) => {
                write!(
                    f,
                    "cannot start a thread ({error}): raise this user's limits"
                )
            }
            Self::NothingToKeep => f.write_str(
                "there is a data directory, but no voters: name them, or say how many are expected",
            ),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

impl std::error::Error for ClusterError {}
