//! Settings of a cluster member, each with the reason for its value.

use alloc::string::String;
use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::leadership::group;
use crate::membership::{Kind, MAX_METADATA_BYTES};
use crate::registry::Limits;
use crate::time::Duration;

/// The most seeds in [`Config::join`]. A handful is enough, because they name the other members; each is dialled for as
/// long as it is away.
pub const MAX_SEEDS: usize = 64;

/// The most bytes in [`Config::cluster`], which travels in every hello.
pub const MAX_CLUSTER_BYTES: usize = 255;

/// The greatest count in [`Timing`]. Counts multiply messages, and a greater one is almost certainly a typing error.
pub const MAX_COUNT: u32 = 64;

/// The settings of a [`Cluster`](crate::Cluster).
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's name.
    pub node: NodeName,
    /// The node's creation, the same as on its connections: it tells two starts of one name apart.
    pub creation: u32,
    /// The first incarnation. A driver that may start a second core within one creation must give that one a greater
    /// number, for example milliseconds since the node's start.
    pub incarnation: u64,
    /// The kind of this node.
    pub kind: Kind,
    /// The identity of the cluster, the same on all members; 1 to [`MAX_CLUSTER_BYTES`] bytes. Nodes with different
    /// identities refuse each other even when they are connected.
    pub cluster: String,
    /// The nodes to dial until they are found; at most [`MAX_SEEDS`]. The node's own name is skipped, so that all nodes
    /// can share one list.
    pub join: Vec<NodeName>,
    /// The seed of this member's random choices (jitter, partners). It should differ between nodes.
    pub seed: u64,
    /// The metadata of this node, which all members see: at most [`MAX_METADATA_BYTES`] bytes.
    pub metadata: Vec<u8>,
    /// Whether to close the connections of dead members, by the rules of [`Contest`](crate::Contest), instead of
    /// waiting for OTP's net ticks.
    pub evict: bool,
    /// The intervals and counts of the protocol.
    pub timing: Timing,
    /// Limits of the registry.
    pub registry: Limits,
    /// This node's part in the leadership group; `None` if it has none.
    pub leadership: Option<group::Config>,
    /// How the leadership group replaces its voters.
    pub upkeep: group::Upkeep,
    /// The rule that a test has switched off.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutation: Option<crate::Mutation>,
}

/// The intervals of the protocol, and how much evidence a verdict needs. Start from a profile; members should agree on
/// it.
///
/// The names come from the SWIM and Lifeguard papers and from HashiCorp's memberlist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The protocol period: each member probes one other per period (SWIM, section 3.1).
    pub probe_interval: Duration,
    /// How long a probe waits for its answer before other members are asked to probe as well. Shorter than the period.
    pub probe_timeout: Duration,
    /// How many other members are asked to probe as well (SWIM: k).
    pub indirect_probes: u32,
    /// The shortest suspicion: this many periods, times the logarithm of the number of members.
    pub suspicion_multiplier: u32,
    /// The longest suspicion, while nobody else confirms it: this many times the shortest (Lifeguard, section 3.2).
    pub suspicion_max_multiplier: u32,
    /// How often an update about a member is passed on: this many times the logarithm of the number of members, and twice
    /// as often while messages are being lost.
    pub retransmit_multiplier: u32,
    /// The pause between two rounds of gossip beside the probes, while there is something to tell.
    pub gossip_interval: Duration,
    /// How many members each round of gossip goes to.
    pub gossip_fanout: u32,
    /// The pause between two exchanges of the whole table, each with the next member; longer in clusters above 32
    /// members. An exchange repairs what gossip missed. Equal tables cost one small message.
    pub sync_interval: Duration,
    /// The first pause before a node that did not answer is greeted again. The pause doubles up to `greet_max`, and a
    /// random part of up to a half is taken off each. A shorter one finds a late starter sooner, a longer one costs
    /// fewer dials.
    pub greet_first: Duration,
    /// The longest pause between two greetings of a seed or a dead member. A healed network is noticed within this
    /// time.
    pub greet_max: Duration,
    /// How long a member that is dead or has left stays in the view, and how long a dead one is dialled. It should
    /// outlast a repair, so that a partition heals by itself.
    pub forget_after: Duration,
}

impl Timing {
    /// For one network with delays of at most a few milliseconds. A hung node is detected in about ten seconds, and
    /// lost messages alone never make a member dead.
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

    /// For one network whose nodes do not pause for a second. A hung node is detected in one to three seconds.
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

    /// For several networks, hundreds of milliseconds apart.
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
    /// The settings of a member of the cluster `"default"`, without seeds.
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
            upkeep: group::Upkeep::default(),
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

/// An invalid setting. No cluster was made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The kind is [`Kind::Plain`], which is for nodes that run no Tiebeam.
    #[error("kind must be Rust or Beam: plain nodes run no Tiebeam")]
    Kind,
    /// The cluster's identity is empty or longer than [`MAX_CLUSTER_BYTES`].
    #[error("cluster must have 1 to {MAX_CLUSTER_BYTES} bytes, it has {bytes}")]
    Cluster {
        /// The length of the identity.
        bytes: usize,
    },
    /// More than [`MAX_SEEDS`] seeds.
    #[error("join must name at most {MAX_SEEDS} nodes, it names {seeds}; a few find the rest")]
    Join {
        /// The number of seeds.
        seeds: usize,
    },
    /// More metadata than [`MAX_METADATA_BYTES`].
    #[error("metadata must have at most {MAX_METADATA_BYTES} bytes, it has {bytes}")]
    Metadata {
        /// The length of the metadata.
        bytes: usize,
    },
    /// `probe_timeout` is not shorter than the period, so other members would have no time to probe as well.
    #[error("probe_timeout must be shorter than probe_interval ({interval}), it is {timeout}")]
    ProbeTimeout {
        /// The timeout.
        timeout: Duration,
        /// The period.
        interval: Duration,
    },
    /// A count is out of its range.
    #[error("{setting} must be from {least} to {MAX_COUNT}, it is {value}")]
    Count {
        /// The field of [`Timing`].
        setting: &'static str,
        /// The value it has.
        value: u32,
        /// The least allowed; the greatest is [`MAX_COUNT`].
        least: u32,
    },
    /// A duration is zero, so the driver would never sleep.
    #[error("{setting} must be longer than zero")]
    Zero {
        /// The field of [`Timing`].
        setting: &'static str,
    },
    /// The settings of the leadership group are invalid.
    #[error("{0}")]
    Leadership(group::ConfigError),
}
