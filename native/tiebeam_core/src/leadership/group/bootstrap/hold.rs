//! Lets the cluster delay the bootstrap while other nodes may already be in a Raft group.

use super::Stage;
use super::agreement::is_in_progress_elsewhere;
use crate::identity::NodeName;
use crate::leadership::group::Context;
use crate::leadership::group::config::Voters;
use crate::leadership::group::message::WAITING;
use crate::leadership::group::state::State;
use crate::leadership::raft::mutation::Mutation;
use crate::time::Duration;

/// How long a silent node delays the bootstrap if the previous Raft group is known to have ended.
/// Nodes with disks wait as usual, because it may return with its data.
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
    /// The wait for a node that does not run Tiebeam yet. `None` if this wait does not apply.
    pub(crate) boot: Option<Duration>,
    /// The wait for such a node if it is listed, and may hold the data. `None` if this wait does
    /// not apply.
    pub(crate) outage: Option<Duration>,
    /// The wait for a node that keeps the keys of a group that has yielded. `None` if this wait
    /// does not apply.
    pub(crate) reset: Option<Duration>,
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
    let is_cautious =
        cx.range_start().is_some() && !cx.policy.ready_when_alone && !cx.policy.declines_vote;
    let has_mutation = |mutation| cx.mutations.contains(mutation);
    let evidence = if cx.policy.declines_vote || has_mutation(Mutation::BootstrapsUnlisted) {
        Evidence::None
    } else if is_cautious && !has_mutation(Mutation::ReadyWithoutGroup) {
        Evidence::CurrentNode
    } else if needs_no_consent && cx.peers.announcements().next().is_none() {
        Evidence::AnyNode
    } else {
        Evidence::None
    };
    let awaits_boot = is_cautious && !has_mutation(Mutation::BootstrapsBesideBooting);
    let is_patient =
        awaits_boot && timeout > BOOT_TIMEOUT && !has_mutation(Mutation::BootstrapsInOutage);
    let down_timeout = timeout.min(cx.policy.down_node_timeout.unwrap_or(Duration::MAX));
    Patience {
        listed: match has_mutation(Mutation::BootstrapsUnasked) {
            true => Patience::TIMEOUT,
            false => timeout,
        },
        configured: match cx.range_start() {
            Some(_) => timeout,
            None => cx.policy.bootstrap_timeout.unwrap_or(Patience::TIMEOUT),
        },
        boot: awaits_boot.then(|| down_timeout.min(BOOT_TIMEOUT)),
        outage: (is_patient && down_timeout > BOOT_TIMEOUT).then_some(down_timeout),
        reset: (!cx.policy.declines_vote)
            .then(|| cx.policy.bootstrap_timeout.unwrap_or(Duration::MAX)),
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
