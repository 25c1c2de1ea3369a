//! Events of a cluster, for subscribers.

use std::sync::Arc;
use std::time::Duration;

use crate::util::time::std_duration;
use tiebeam_core::leadership::group::Condition;
use tiebeam_core::{Contest, Member, NodeName, Notice};
use tokio::sync::broadcast;

/// Events that are kept for a slow subscriber. A subscriber that falls further behind is told how many events it missed.
pub(in crate::cluster) const MAX_EVENTS: usize = 1024;

/// A change in the cluster, as [`ClusterEvents::recv`] returns it, in the order in which this node learnt of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// A member joined the cluster.
    Up(Member),
    /// A member does not answer. It is declared dead unless this node hears of it in time.
    Suspect(Member),
    /// A suspect is alive after all.
    Recovered(Member),
    /// A member has new metadata.
    Updated(Member),
    /// A member is gone without having left. A restart of a node is `Down` of the old creation, then `Up` of the new one.
    Down(Member),
    /// A member, or this node itself, left the cluster.
    Left(Member),
    /// A member seems dead, but this node does not have enough evidence to evict it. The member stays connected, and a
    /// suspect.
    Contested {
        /// The member.
        member: Member,
        /// Why it is not evicted.
        reason: Contest,
    },
    /// Two running nodes have the same name. The cluster keeps the one that was here first.
    Conflict {
        /// The member that is kept.
        kept: Member,
        /// The creation of the other node.
        refused: u32,
    },
    /// A connected node is in another cluster. Both sides get this event, once per connection.
    Refused {
        /// The node.
        node: NodeName,
        /// The identity of its cluster.
        cluster: String,
    },
    /// This node was paused for this long, and postponed its decisions about other members.
    Stalled(Duration),
    /// The health of this node changed; see [`Health::multiplier`](crate::Health::multiplier).
    Health {
        /// 1 when all is well.
        multiplier: u32,
    },
    /// A member sent a message to all others; see [`ClusterHandle::broadcast`](crate::ClusterHandle::broadcast).
    Broadcast {
        /// The sender.
        from: NodeName,
        /// The message.
        bytes: Arc<[u8]>,
    },
    /// The leader changed, as far as this node knows; see [`Leader`](crate::Leader). Terms never go back.
    Leader {
        /// The leader, if there is one.
        leader: Option<NodeName>,
        /// The latest term.
        term: u64,
    },
    /// The condition of this node's group changed: there is a problem with the group that agrees on a leader, or the problem
    /// is over. The group waits for voters (told after five seconds, and then each minute), has no place for this node,
    /// meets another group, or this node no longer takes part because its disk failed. See
    /// [`ClusterHandle::group_condition`](crate::ClusterHandle::group_condition).
    Group(Condition),
    /// The subscriber was so slow that this many events were dropped;
    /// [`ClusterHandle::members`](crate::ClusterHandle::members) has the present state.
    Missed(u64),
}

impl ClusterEvent {
    /// Returns the event for a notice of the core; `None` if the notice does not concern subscribers.
    pub(in crate::cluster) fn of(notice: Notice) -> Option<Self> {
        Some(match notice {
            Notice::Up(member) => Self::Up(member),
            Notice::Suspect(member) => Self::Suspect(member),
            Notice::Recovered(member) => Self::Recovered(member),
            Notice::Updated(member) => Self::Updated(member),
            Notice::Down(member) => Self::Down(member),
            Notice::Left(member) => Self::Left(member),
            Notice::Contested { member, reason } => Self::Contested { member, reason },
            Notice::Conflict { kept, refused } => Self::Conflict { kept, refused },
            Notice::Refused { node, cluster } => Self::Refused { node, cluster },
            Notice::Stalled { late } => Self::Stalled(std_duration(late)),
            Notice::Health { multiplier } => Self::Health { multiplier },
            Notice::Broadcast { from, bytes } => Self::Broadcast {
                from,
                bytes: bytes.into(),
            },
            Notice::Refreshed(_) | Notice::Forgotten(_) | Notice::Ignored { .. } => return None,
        })
    }
}

/// A subscription to events of the cluster, made by [`ClusterHandle::subscribe`](crate::ClusterHandle::subscribe). To get a
/// `Stream` of the `futures` crates, pass [`ClusterEvents::recv`] to their `stream::unfold`.
#[derive(Debug)]
pub struct ClusterEvents(pub(in crate::cluster) broadcast::Receiver<ClusterEvent>);

impl ClusterEvents {
    /// Waits for the next event, and returns it; `None` when the cluster's process on this node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<ClusterEvent> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(count)) => Some(ClusterEvent::Missed(count)),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
