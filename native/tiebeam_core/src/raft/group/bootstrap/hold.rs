//! Lets the cluster delay the bootstrap while other nodes may already be in a Raft group.

use super::Stage;
use super::agreement::{initiator, is_in_progress_elsewhere};
use crate::identity::NodeName;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::Group;
use crate::raft::group::api::config::{BootstrapRecord, Voters};
use crate::raft::group::protocol::message::{Activity, WAITING};
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::time::Duration;

/// How long a silent node delays the bootstrap if the previous Raft group is known to have ended.
/// A cluster with disks waits as usual, because it may return with its data.
const ENDED_GROUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node that is expected to run Tiebeam may take to start it. Covers the start of a
/// container, and then that of the applications before it.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Which nodes must not bootstrap a Raft group yet. Joining an existing one is always allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hold {
    None,
    /// This node, because discovery lists nobody. It may still count as alone.
    Unlisted,
    /// This node.
    Local,
    /// This node and, through its announcements, its peers.
    All,
}

/// Whether a node has announced its Raft state over its current connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Announced {
    No,
    /// It is bootstrapping a group, or may still find one, so this node must not bootstrap yet.
    Waiting,
    Yes,
}

/// What discovery must list before this node concludes that there is no Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// Nothing, because a bootstrap needs the consent of other nodes.
    None,
    /// Any node.
    AnyNode,
    /// A node that runs now and has no group: normally this one. Any other listing may be older
    /// than the group.
    CurrentNode,
}

/// How long each wait for other nodes lasts.
#[derive(Debug, Clone)]
pub(crate) struct Patience {
    /// The wait for a node that discovery lists.
    pub(crate) listed: Duration,
    /// The wait for a seed node, and for discovery itself.
    pub(crate) configured: Duration,
    /// The wait for a node that does not run Tiebeam yet. `None` without disks.
    pub(crate) boot: Option<Duration>,
    /// The wait for such a node if it is listed, and may hold the data. `None` if this wait does
    /// not apply.
    pub(crate) outage: Option<Duration>,
    /// The wait for a node that keeps the keys of a group that has yielded. `None` if this wait
    /// does not apply.
    pub(crate) reset: Option<Duration>,
    /// The wait for a listed node with another cluster ID. `None` if this wait does not apply.
    pub(crate) other_cluster: Option<Duration>,
    /// The wait for a peer that is also waiting, or bootstraps without this node.
    pub(crate) peer: Duration,
    /// Whether the wait for a peer that is also waiting starts only once this node has no
    /// other.
    pub(crate) stays_with_peers: bool,
    pub(crate) evidence: Evidence,
    /// See [`Stage::Resuming`].
    pub(crate) former_name: Option<NodeName>,
    /// Whether a Raft group starts with one voter.
    pub(crate) needs_no_consent: bool,
}

impl Patience {
    /// Default wait for one silent node, or for discovery. It outlasts several connection attempts.
    pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            listed: Self::TIMEOUT,
            configured: Self::TIMEOUT,
            boot: None,
            outage: None,
            reset: None,
            other_cluster: None,
            peer: Self::TIMEOUT,
            stays_with_peers: false,
            evidence: Evidence::None,
            former_name: None,
            needs_no_consent: false,
        }
    }
}

impl Stage {
    /// Whether this node has yet to decide on its Raft group.
    pub(crate) fn may_bootstrap(&self) -> bool {
        matches!(self, Self::Searching | Self::Promised { .. }) || self.former_name().is_some()
    }

    /// See [`Stage::Resuming`].
    fn former_name(&self) -> Option<&NodeName> {
        match self {
            Self::Resuming { former_name, .. } => former_name.as_ref(),
            _ => None,
        }
    }

    /// The hold that applies now: none once this node has decided.
    pub(crate) fn hold(&self, cx: &Context) -> Hold {
        let hold = cx.too_old_peer().map(|_| Hold::All).or(cx.hold);
        let hold = hold.filter(|_| self.may_bootstrap());
        hold.unwrap_or(Hold::None)
    }
}

impl Group {
    /// Whether a waiting peer may never get a Raft group by itself: its group has yielded, or it
    /// has given a promise to a node that is gone.
    pub(crate) fn is_stuck(&self, node: &NodeName) -> bool {
        let cx = &self.cx;
        let is_abandoned = |record: &BootstrapRecord| {
            !record.agreed && initiator(record).is_none_or(|(_, node)| !cx.peers.is_up(node))
        };
        cx.peers.get_announced(node).is_some_and(|peer| {
            peer.activity() == Some(Activity::Yielded) || peer.record().is_some_and(is_abandoned)
        })
    }
}

pub(crate) fn patience(cx: &Context, state: &State) -> Patience {
    if let Some(name) = state.stage().and_then(Stage::former_name) {
        return Patience {
            former_name: Some(name.clone()),
            ..Patience::default()
        };
    }
    let default = match cx.has_predecessor_ended() && !cx.maintenance.durable {
        true => ENDED_GROUP_TIMEOUT,
        false => Duration::MAX,
    };
    let timeout = cx.policy.bootstrap_timeout.unwrap_or(default);
    let needs_no_consent = cx.voters == Voters::Expect(1);
    let has_disks = cx.maintenance.durable && !cx.policy.declines_vote;
    let expects_data = has_disks || cx.range_start().is_some();
    let is_cautious = expects_data && !cx.policy.ready_when_alone && !cx.policy.declines_vote;
    // Named voters dial each other, and all consent, whatever discovery lists.
    let needs_listing = is_cautious && matches!(cx.voters, Voters::Expect(_));
    let has_mutation = |mutation| cx.mutations.contains(mutation);
    let evidence = if cx.policy.declines_vote || has_mutation(Mutation::BootstrapsUnlisted) {
        Evidence::None
    } else if needs_listing && !has_mutation(Mutation::ReadyWithoutGroup) {
        Evidence::CurrentNode
    } else if needs_no_consent && cx.peers.announcements().next().is_none() {
        Evidence::AnyNode
    } else {
        Evidence::None
    };
    let awaits_boot = has_disks && is_cautious && !has_mutation(Mutation::BootstrapsBesideBooting);
    let is_patient =
        is_cautious && timeout > BOOT_TIMEOUT && !has_mutation(Mutation::BootstrapsInOutage);
    let down_timeout = timeout.min(cx.policy.down_node_timeout.unwrap_or(Duration::MAX));
    let awaits_other_cluster = has_disks && !has_mutation(Mutation::BootstrapsBesideOtherCluster);
    Patience {
        listed: match has_mutation(Mutation::BootstrapsUnasked) {
            true => Patience::TIMEOUT,
            false => timeout,
        },
        configured: match cx.voters {
            // They all consent, so none of them still has the data.
            Voters::Named(_) if !has_disks => {
                cx.policy.bootstrap_timeout.unwrap_or(Patience::TIMEOUT)
            }
            _ if has_mutation(Mutation::BootstrapsBehindFirewall) => Patience::TIMEOUT,
            _ => timeout,
        },
        boot: awaits_boot.then(|| down_timeout.min(BOOT_TIMEOUT)),
        outage: (awaits_boot && is_patient && down_timeout > BOOT_TIMEOUT).then_some(down_timeout),
        reset: (!cx.policy.declines_vote)
            .then(|| cx.policy.bootstrap_timeout.unwrap_or(Duration::MAX)),
        other_cluster: awaits_other_cluster.then_some(timeout),
        // A node with a timeout must not wait forever for a peer that has none.
        peer: match has_disks && down_timeout == Duration::MAX {
            true => Duration::MAX,
            false => Patience::TIMEOUT,
        },
        stays_with_peers: is_patient,
        evidence,
        former_name: None,
        needs_no_consent,
    }
}

pub(crate) fn announced(cx: &Context, state: &State, node: &NodeName) -> Announced {
    let peer = cx.peers.get_announced(node);
    match peer.and_then(|peer| peer.announcement.as_ref()) {
        None => Announced::No,
        Some(_) if state.stage().and_then(Stage::former_name).is_some() => Announced::Yes,
        Some(announcement) if announcement.expects == WAITING => Announced::Waiting,
        Some(announcement) => match &announcement.record {
            Some(record) if is_in_progress_elsewhere(cx, state, record) => Announced::Waiting,
            _ => Announced::Yes,
        },
    }
}

/// Holds this node until the cluster has reviewed the hold, which it does after each event.
pub(crate) fn hold_until_review(cx: &mut Context) {
    cx.hold = cx.hold.map(|hold| hold.max(Hold::Local));
}
