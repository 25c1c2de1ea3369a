//! Cluster events.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::util::publisher::Subscription;
use crate::util::stream::{SourceStream, impl_stream};
use crate::util::time::std_duration;
use tiebeam_core::raft::group::Condition;
use tiebeam_core::{Contest, Member, NodeName, Notice};

/// Maximum number of events buffered for a slow subscriber. Beyond that, it gets a count of missed
/// events.
pub(in crate::cluster) const MAX_EVENTS: usize = 1024;

/// A cluster event. [`ClusterEvents::recv`] returns events in the order that this node observed
/// them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// A member joined the cluster.
    Up(Member),
    /// A member is not responding. It is declared dead unless the suspicion is refuted in time.
    Suspect(Member),
    /// A suspect member is alive again.
    Recovered(Member),
    /// A member has new metadata.
    Updated(Member),
    /// A member went down without leaving. A restart appears as `Down` for the old creation, then
    /// `Up` for the new one.
    Down(Member),
    /// A member, or this node itself, left the cluster.
    Left(Member),
    /// A member appears dead, but there is not enough evidence to evict it. It stays connected and
    /// suspect.
    Contested {
        /// The member.
        member: Member,
        /// Why it is not evicted.
        reason: Contest,
    },
    /// Two running nodes have the same name. The cluster keeps the one that joined first.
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
    /// This node stalled for this long, and postponed its failure detection decisions.
    Stalled(Duration),
    /// The health of this node changed; see [`Health::multiplier`](crate::Health::multiplier).
    Health {
        /// 1 when healthy.
        multiplier: u32,
    },
    /// A member sent a broadcast; see
    /// [`ClusterHandle::broadcast`](crate::ClusterHandle::broadcast).
    Broadcast {
        /// The sender.
        from: NodeName,
        /// The message.
        bytes: Arc<[u8]>,
    },
    /// This node observed a leader change; see [`Leader`](crate::Leader). Terms never decrease.
    Leader {
        /// The leader, if there is one.
        leader: Option<NodeName>,
        /// The latest term.
        term: u64,
    },
    /// A problem with the Raft group appeared or cleared: bootstrap is waiting for voters (reported
    /// after five seconds, then every minute), the group is full, a different Raft group was
    /// detected, or the local replica stopped after a disk failure. See
    /// [`ClusterHandle::group_condition`](crate::ClusterHandle::group_condition).
    Group(Condition),
    /// The subscriber lagged, and this many events were dropped. Call
    /// [`ClusterHandle::members`](crate::ClusterHandle::members) for the current state.
    ///
    /// The buffered events follow. If the subscriber lags again before it reads one, some or all of
    /// them are dropped and counted too, so that it catches up.
    Missed(u64),
}

impl ClusterEvent {
    /// Converts a core notice to an event. Returns `None` for internal notices.
    pub(in crate::cluster) fn from_notice(notice: Notice) -> Option<Self> {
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

/// A subscription to cluster events, created by
/// [`ClusterHandle::subscribe`](crate::ClusterHandle::subscribe).
#[derive(Debug)]
pub struct ClusterEvents(pub(in crate::cluster) SourceStream<Subscription<ClusterEvent>>);

impl ClusterEvents {
    /// Receives the next event, or `None` once the local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<ClusterEvent> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<ClusterEvent>> {
        let event = ready!(self.0.poll_recv(cx));
        Poll::Ready(event.map(|event| event.unwrap_or_else(ClusterEvent::Missed)))
    }
}

impl_stream!(ClusterEvents => ClusterEvent);
