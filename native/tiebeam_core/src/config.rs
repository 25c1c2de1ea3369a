//! Cluster member configuration.

use alloc::string::String;
use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::membership::{Kind, MAX_METADATA_BYTES};
use crate::raft::group;
use crate::registry::Limits;
use crate::time::Duration;

/// Maximum number of seeds in [`Config::join`]. A few suffice to discover the other members. Each
/// is redialled for as long as it is disconnected.
pub const MAX_SEEDS: usize = 64;

/// Maximum size of [`Config::cluster`], in bytes. Every hello carries it.
pub const MAX_CLUSTER_BYTES: usize = 255;

/// Maximum value of a count in [`Timing`]. Counts multiply traffic, so a larger one is almost
/// certainly a typo.
pub const MAX_COUNT: u32 = 64;

/// The settings of a [`Cluster`](crate::Cluster).
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's name.
    pub node: NodeName,
    /// The node's creation, as used on its connections. Distinguishes instances with the same name.
    pub creation: u32,
    /// The initial incarnation. If the driver restarts the core within one creation, it must pass a
    /// higher number, such as the node's uptime in milliseconds.
    pub incarnation: u64,
    /// The kind of this node.
    pub kind: Kind,
    /// The cluster identifier, shared by all members: 1 to [`MAX_CLUSTER_BYTES`] bytes. Nodes with
    /// different identifiers reject each other even when connected.
    pub cluster: String,
    /// Seed nodes to dial until they respond: at most [`MAX_SEEDS`]. The node's own name is
    /// skipped, so all nodes can share one list.
    pub join: Vec<NodeName>,
    /// Random seed for jitter and peer selection. Should differ between nodes.
    pub seed: u64,
    /// The metadata of this node, which all members see: at most [`MAX_METADATA_BYTES`] bytes.
    pub metadata: Vec<u8>,
    /// Whether to close the connections of dead members, by the rules of
    /// [`Contest`](crate::Contest), instead of waiting for OTP's net ticks.
    pub evict: bool,
    /// The intervals and counts of the protocol.
    pub timing: Timing,
    /// Limits of the registry.
    pub registry: Limits,
    /// Raft settings, or `None` if this node does not participate.
    pub leadership: Option<group::Config>,
    /// How the Raft group replaces its voters.
    pub maintenance: group::Maintenance,
    /// The rule disabled by a mutation test.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutation: Option<crate::Mutation>,
}

/// Failure detection and gossip parameters. Start from a profile, and use the same one on all
/// members.
///
/// The names come from the SWIM and Lifeguard papers and from HashiCorp's memberlist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The protocol period: each member probes one other per period (SWIM, section 3.1).
    pub probe_interval: Duration,
    /// How long to wait for an ack before sending indirect probes. Must be shorter than the period.
    pub probe_timeout: Duration,
    /// Number of members asked to probe indirectly (SWIM: k).
    pub indirect_probes: u32,
    /// Minimum suspicion timeout in periods, scaled by the logarithm of the cluster size.
    pub suspicion_multiplier: u32,
    /// Timeout of an unconfirmed suspicion, as a multiple of the minimum (Lifeguard, section 3.2).
    pub suspicion_max_multiplier: u32,
    /// Number of retransmissions per update, scaled by the logarithm of the cluster size. Doubles
    /// under message loss.
    pub retransmit_multiplier: u32,
    /// Interval between dedicated gossip rounds, while there is anything to disseminate.
    pub gossip_interval: Duration,
    /// Number of members contacted per gossip round.
    pub gossip_fanout: u32,
    /// Interval between push-pull syncs, each with the next member; longer above 32 members. A sync
    /// repairs what gossip missed, and costs one small message if the tables match.
    pub sync_interval: Duration,
    /// Initial backoff before resending an unanswered hello. Doubles up to `greet_max`, and jitter
    /// subtracts up to half. A shorter one finds a late starter sooner, and a longer one saves
    /// dials.
    #[doc(alias = "reconnect_min")]
    pub greet_first: Duration,
    /// Maximum backoff between hellos to a seed or a dead member. A healed partition is detected
    /// within this time.
    #[doc(alias = "reconnect_max")]
    pub greet_max: Duration,
    /// How long a dead or departed member stays in the view, and how long a dead one is redialled.
    /// Should outlast a network outage, so that the partition heals automatically.
    pub forget_after: Duration,
}

impl Timing {
    /// For a local network with at most a few milliseconds of latency. Detects a hung node in about
    /// ten seconds. Message loss alone never marks a member dead.
    pub const fn lan() -> Self {
        Self {
            probe_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_probes: 3,
            suspicion_multiplier: 4,
            suspicion_max_multiplier: 6,
            retransmit_multiplier: 4,
            gossip_interval: Duration::from_millis(200),
            gossip_fanout: 3,
            sync_interval: Duration::from_secs(30),
            greet_first: Duration::from_secs(1),
            greet_max: Duration::from_secs(30),
            forget_after: Duration::from_secs(24 * 60 * 60),
        }
    }

    /// For a local network whose nodes never stall for a second. Detects a hung node in one to
    /// three seconds.
    pub const fn fast() -> Self {
        Self {
            probe_interval: Duration::from_millis(250),
            probe_timeout: Duration::from_millis(100),
            suspicion_multiplier: 3,
            gossip_interval: Duration::from_millis(50),
            sync_interval: Duration::from_secs(15),
            greet_first: Duration::from_millis(250),
            greet_max: Duration::from_secs(10),
            ..Self::lan()
        }
    }

    /// For wide-area networks with hundreds of milliseconds of latency.
    pub const fn wan() -> Self {
        Self {
            probe_interval: Duration::from_secs(5),
            probe_timeout: Duration::from_secs(3),
            suspicion_multiplier: 6,
            gossip_interval: Duration::from_millis(500),
            gossip_fanout: 4,
            sync_interval: Duration::from_secs(60),
            greet_first: Duration::from_secs(3),
            greet_max: Duration::from_secs(60),
            ..Self::lan()
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::lan()
    }
}

impl Config {
    /// Default settings for a member of the cluster `"default"`, without seeds.
    pub fn new(node: NodeName, creation: u32, kind: Kind) -> Self {
        Self {
            node,
            creation,
            incarnation: 0,
            kind,
            cluster: String::from("default"),
            join: Vec::new(),
            seed: 0,
            metadata: Vec::new(),
            evict: false,
            timing: Timing::default(),
            registry: Limits::default(),
            leadership: None,
            maintenance: group::Maintenance::default(),
            #[cfg(feature = "mutants")]
            mutation: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let timing = &self.timing;
        if self.kind == Kind::Plain {
            return Err(ConfigError::Kind);
        }
        if self.cluster.is_empty() || self.cluster.len() > MAX_CLUSTER_BYTES {
            return Err(ConfigError::Cluster {
                bytes: self.cluster.len(),
            });
        }
        if self.join.len() > MAX_SEEDS {
            return Err(ConfigError::Join {
                seeds: self.join.len(),
            });
        }
        if self.metadata.len() > MAX_METADATA_BYTES {
            return Err(ConfigError::Metadata {
                bytes: self.metadata.len(),
            });
        }
        for (setting, value) in [
            ("probe_interval", timing.probe_interval),
            ("probe_timeout", timing.probe_timeout),
            ("gossip_interval", timing.gossip_interval),
            ("sync_interval", timing.sync_interval),
            ("greet_first", timing.greet_first),
            ("greet_max", timing.greet_max),
            ("forget_after", timing.forget_after),
        ] {
            if value == Duration::ZERO {
                return Err(ConfigError::Zero { setting });
            }
        }
        if timing.probe_timeout >= timing.probe_interval {
            return Err(ConfigError::ProbeTimeout {
                timeout: timing.probe_timeout,
                interval: timing.probe_interval,
            });
        }
        for (setting, value, least) in [
            ("indirect_probes", timing.indirect_probes, 0),
            ("suspicion_multiplier", timing.suspicion_multiplier, 1),
            (
                "suspicion_max_multiplier",
                timing.suspicion_max_multiplier,
                1,
            ),
            ("retransmit_multiplier", timing.retransmit_multiplier, 1),
            ("gossip_fanout", timing.gossip_fanout, 1),
        ] {
            if !(least..=MAX_COUNT).contains(&value) {
                return Err(ConfigError::Count {
                    setting,
                    value,
                    least,
                });
            }
        }
        Ok(())
    }
}

/// An invalid setting. The cluster was not created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The kind is [`Kind::Plain`], which is reserved for nodes without Tiebeam.
    #[error("kind must be Rust or Beam: plain nodes do not run Tiebeam")]
    Kind,
    /// The cluster identifier is empty or longer than [`MAX_CLUSTER_BYTES`].
    #[error("the cluster ID must have 1 to {MAX_CLUSTER_BYTES} bytes, got {bytes}")]
    Cluster {
        /// The identifier's length.
        bytes: usize,
    },
    /// More than [`MAX_SEEDS`] seeds.
    #[error("join must name at most {MAX_SEEDS} nodes, got {seeds}; a few seeds are enough")]
    Join {
        /// The number of seeds.
        seeds: usize,
    },
    /// More metadata than [`MAX_METADATA_BYTES`].
    #[error("metadata must have at most {MAX_METADATA_BYTES} bytes, got {bytes}")]
    Metadata {
        /// The length of the metadata.
        bytes: usize,
    },
    /// `probe_timeout` is not shorter than the period, which leaves no time for indirect probes.
    #[error("probe_timeout must be shorter than probe_interval ({interval}), got {timeout}")]
    ProbeTimeout {
        /// The timeout.
        timeout: Duration,
        /// The period.
        interval: Duration,
    },
    /// A count is out of range.
    #[error("{setting} must be from {least} to {MAX_COUNT}, got {value}")]
    Count {
        /// The field of [`Timing`].
        setting: &'static str,
        /// The rejected value.
        value: u32,
        /// The minimum value. The maximum is [`MAX_COUNT`].
        least: u32,
    },
    /// A duration is zero, so the driver would never sleep.
    #[error("{setting} must be longer than zero")]
    Zero {
        /// The field of [`Timing`].
        setting: &'static str,
    },
    /// The Raft settings are invalid.
    #[error("{0}")]
    Leadership(group::ConfigError),
}
