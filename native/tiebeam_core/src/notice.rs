//! Notifications for users and operators.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::bytes::DecodeError;
use crate::identity::NodeName;
use crate::membership::{MAX_PEERS, Member};
use crate::registry::Malformed;
use crate::time::Duration;

/// A notification for users and operators. Describes a change, not its cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A member joined or rejoined.
    Up(Member),
    /// A member died without leaving. A restart is `Down` for the old creation, then `Up` for the
    /// new one.
    Down(Member),
    /// A member, possibly this node, left gracefully.
    Left(Member),
    /// Only a live member's incarnation changed.
    Refreshed(Member),
    /// A member missed a probe. It is declared dead unless it refutes in time (SWIM, section 4.2).
    Suspect(Member),
    /// A suspicion was refuted.
    Recovered(Member),
    /// A live member's metadata changed, or a plain member turned out to run Tiebeam.
    Updated(Member),
    /// A member's suspicion timed out or peers declared it dead, but this node lacks the evidence
    /// to evict it. It remains a connected suspect, subject to OTP's net tick timeout.
    Contested {
        /// The member.
        member: Member,
        /// Why it is not evicted.
        reason: Contest,
    },
    /// This node stalled: its timers fired late. Verdicts are postponed.
    Stalled {
        /// How late the timers fired.
        late: Duration,
    },
    /// This node's health changed; see [`Health::multiplier`](crate::Health::multiplier).
    Health {
        /// The new multiplier.
        multiplier: u32,
    },
    /// Two running nodes have the same name. The known one is kept as long as it responds.
    Conflict {
        /// The member that is kept.
        kept: Member,
        /// The creation of the other node.
        refused: u32,
    },
    /// A broadcast arrived from a member.
    Broadcast {
        /// The member.
        from: NodeName,
        /// The bytes that it sent.
        bytes: Vec<u8>,
    },
    /// A member that was dead or had left is no longer in the view.
    Forgotten(Member),
    /// A node belongs to another cluster, so neither side admits the other. Emitted once per
    /// connection.
    Refused {
        /// The node.
        node: NodeName,
        /// The other cluster's identifier.
        cluster: String,
    },
    /// A message was ignored.
    Ignored {
        /// The sender.
        from: NodeName,
        /// The reason.
        why: Why,
    },
}

/// Why an apparently dead member is not evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contest {
    /// Eviction is disabled; see [`Config::evict`](crate::Config::evict).
    Off,
    /// This node sees no majority of the last stable view, so it may be partitioned itself.
    Minority,
    /// The member's connection has received traffic since the suspicion began.
    Heard,
    /// Local health is poor, or this node stalled recently.
    Unhealthy,
    /// A plain member is not connected to this node, so it could not be notified of the eviction.
    Unreachable,
    /// The suspect is a plain node, and fewer than two members found it unresponsive.
    Alone,
}

impl fmt::Display for Contest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "eviction is disabled",
            Self::Minority => "this node sees no majority of the members",
            Self::Heard => "its connection has received traffic since the suspicion began",
            Self::Unhealthy => "this node's local health is degraded",
            Self::Unreachable => "not all members can be notified",
            Self::Alone => "fewer than two members found it unresponsive",
        })
    }
}

/// Why a message was ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "IgnoreReason")]
pub enum Why {
    /// Malformed membership message.
    Malformed(DecodeError),
    /// Malformed registry message.
    MalformedEntry(Malformed),
    /// Malformed Raft message, with the reason.
    MalformedPacket(String),
    /// The message's sender does not match its connection.
    NotTheSender {
        /// The claimed sender.
        claimed: NodeName,
    },
    /// The sender is not connected: the driver delivered events out of order.
    NotConnected,
    /// The message is older than the local view of its sender.
    Stale,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(error) => write!(f, "malformed: {error}"),
            Self::MalformedEntry(error) => write!(f, "malformed: {error}"),
            Self::MalformedPacket(reason) => f.write_str(reason),
            Self::NotTheSender { claimed } => write!(f, "the message claims to be from {claimed}"),
            Self::NotConnected => {
                write!(
                    f,
                    "the node is not connected, or the limit of {MAX_PEERS} peers was reached"
                )
            }
            Self::Stale => f.write_str("stale: older than the sender's known state"),
        }
    }
}
