//! The inputs of the [checks](crate::health), and how long Raft has been unavailable on this node.
//!
//! No timer is set: a node without a working Raft group wakes often enough to announce itself.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Cluster, View};
use crate::discovery::STARTUP_GRACE;
use crate::health::Observation;
use crate::identity::NodeName;
use crate::membership::Status;
use crate::raft::group::{Condition, Group, Phase, Quorum};
use crate::registry::Entry;
use crate::time::{Duration, Instant};

/// Minimum interval between two reviews, which keeps them off the path of each request.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// How long Raft may be unavailable before a member is unhealthy. Covers an election.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node that has reached its peers tries to get ready, before it may accept traffic
/// without. Covers a takeover through the witness.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Checks {
    pub(super) phase: Phase,
    /// See [`Policy::bootstrap_timeout`](crate::raft::group::Policy::bootstrap_timeout).
    pub(super) bootstrap_timeout: Option<Duration>,
    /// The unconnected nodes that were last reported not to run, before this one accepted traffic.
    pub(super) not_running: BTreeSet<NodeName>,
    next_review: Instant,
    /// Since when keys, locks and singletons have been unavailable.
    unavailable_since: Option<Instant>,
    /// Since when this node has been connected to all its peers, without accepting traffic.
    waiting_since: Option<Instant>,
    /// When this node, without accepting traffic, last saw another Raft group work.
    rival_seen_at: Option<Instant>,
    /// See [`Observation::is_stalled`].
    is_stalled: bool,
    /// See [`Observation::is_led_elsewhere`].
    is_led_elsewhere: bool,
}

impl Cluster {
    /// Makes this node accept traffic before it is ready. For a driver that replaces a core which
    /// already did.
    pub fn accept_traffic(&mut self) {
        self.group.iter_mut().for_each(Group::accept_traffic);
        if self.joining.take().is_some() {
            self.bootstrap = None;
        }
    }

    pub(super) fn review_availability(&mut self, now: Instant) {
        if now < self.checks.next_review {
            return;
        }
        self.update_timers(now);
        if (self.group.as_ref()).is_some_and(|group| self.may_serve_unready(group, now)) {
            self.accept_traffic();
        }
    }

    /// Records since when each condition has held, and whether `/health` reports a stall.
    fn update_timers(&mut self, now: Instant) {
        let Some(group) = &self.group else {
            return;
        };
        let is_unavailable = group.may_bootstrap() || self.view().unavailable_reason().is_some();
        let is_waiting = !group.accepts_traffic() && self.has_reached_all(group);
        // A node that knows its peers does not wait beside a stray one.
        let is_expected = |node: &NodeName| {
            let mut listed = self.listed_peers(group).peekable();
            listed.peek().is_none() || listed.any(|peer| peer == node)
        };
        let sees_rival = !group.accepts_traffic() && group.working_foreign_nodes().any(is_expected);
        let joining_since = group.waiting_since();

        let checks = &mut self.checks;
        checks.next_review = now + REVIEW_INTERVAL;
        checks.unavailable_since = is_unavailable.then(|| checks.unavailable_since.unwrap_or(now));
        checks.waiting_since = is_waiting.then(|| checks.waiting_since.unwrap_or(now));
        checks.is_led_elsewhere = joining_since.is_some() && group.is_led_elsewhere();
        if sees_rival {
            checks.rival_seen_at = Some(now);
        }
        // Peers may still be starting, or the leader may be about to admit this node.
        let timeout = match group.may_bootstrap() || checks.is_led_elsewhere {
            true => STARTUP_GRACE,
            false => OUTAGE_TIMEOUT,
        };
        // The wait for a bootstrap does not count against the election that follows it.
        let outage_since = checks.unavailable_since.max(joining_since);
        checks.is_stalled = is_unavailable && has_lasted(now, outage_since, timeout);
    }

    /// Whether this node accepts traffic although it is not ready. The first row that applies
    /// decides. Rows 4 to 8 are [`Group::waits_in_vain`].
    ///
    /// A node that has reached its peers is *overdue* after a minute without Raft, or as soon as
    /// one peer is down and another serves without data.
    ///
    /// | row | this node | outcome |
    /// |---|---|---|
    /// | 1 | has not been without Raft for 5 s | waits |
    /// | 2 | has not been connected to its peers for 10 s, is not overdue, and has not resumed and outlasted `bootstrap_timeout` | waits |
    /// | 3 | has seen another group work within 10 s, unless it is overdue and a peer is down | waits |
    /// | 4 | is no member and may not bootstrap yet, unless it is overdue and held only by nodes that are down or by yielded keys | waits |
    /// | 5 | can expect a running group to admit it | waits |
    /// | 6 | has resumed from its disk, or has a name that the group knew | serves |
    /// | 7 | has a peer in its rollout that may serve. Once it is overdue, peers that are down or empty do not count | waits |
    /// | 8 | any | serves |
    fn may_serve_unready(&self, group: &Group, now: Instant) -> bool {
        let checks = &self.checks;
        let is_unavailable_for = |span| has_lasted(now, checks.unavailable_since, span);
        if !is_unavailable_for(OUTAGE_TIMEOUT) {
            return false;
        }

        let peers = || (self.listed_peers(group)).filter(|node| self.shares_rollout(node));
        let is_down = |node: &NodeName| {
            checks.not_running.contains(node)
                || (self.bootstrap.as_ref()).is_some_and(|it| it.is_down(node))
        };
        let is_waiting = checks.waiting_since.is_some();
        let has_down_peer = is_waiting && peers().any(is_down);
        // Peers in a crash loop keep interrupting `waiting_since`. Only the first new node of a
        // rollback waits for them.
        let is_overdue = is_waiting && is_unavailable_for(STARTUP_GRACE)
            || has_down_peer && peers().any(|node| group.serves_without_data(node));
        // The peers may have been rolled back to a release without Tiebeam, and its cookie.
        let has_timed_out =
            group.has_resumed() && checks.bootstrap_timeout.is_some_and(is_unavailable_for);
        if !(has_lasted(now, checks.waiting_since, JOIN_TIMEOUT) || is_overdue || has_timed_out) {
            return false;
        }

        // The other group may be in an election. A peer that is down may be one of this node's
        // voters, which only a rollout that gets past this node brings back.
        let has_rival = (checks.rival_seen_at).is_some_and(|at| now.since(at) < JOIN_TIMEOUT);
        if has_rival && !(is_overdue && has_down_peer) {
            return false;
        }

        let is_protected = |node: &NodeName| {
            let is_down_or_empty = is_down(node) || group.is_empty_peer(node);
            self.shares_rollout(node) && !(is_overdue && is_down_or_empty)
        };
        let ignores_hold =
            is_overdue && (self.bootstrap.as_ref()).is_some_and(|it| it.only_awaits_data);
        group.waits_in_vain(self.listed_peers(group), is_protected, ignores_hold)
    }
}

fn has_lasted(now: Instant, since: Option<Instant>, span: Duration) -> bool {
    since.is_some_and(|at| now.since(at) >= span)
}

impl View<'_> {
    /// Returns what the checks need to know about this node.
    pub fn observation(&self) -> Observation {
        let (health, condition, quorum) = (self.health(), self.group(), self.quorum());
        let leader = self.group.and_then(Group::leader);
        let failing_witness = self.witness().filter(|status| status.error.is_some());
        let is_member = self.me().status == Status::Alive;
        // A leader that stops leaves the membership first, and leads until it has a successor.
        let has_left = |node| {
            let member = self.membership.peer_member(node);
            member.is_some_and(|member| member.status == Status::Left)
        };
        Observation {
            multiplier: health.multiplier,
            minority: health.minority,
            is_member,
            alive: self.membership.alive_peers() + usize::from(is_member),
            readiness: self.readiness(),
            has_leader: leader.is_some(),
            is_leader_alive: leader.is_some_and(|leader| self.is_alive(leader) || has_left(leader))
                && self.group.is_some_and(Group::hears_leader),
            is_led_elsewhere: self.checks.is_led_elsewhere,
            is_raft_stopped: matches!(condition, Some(Condition::Stopped(_))),
            sees_foreign_group: matches!(condition, Some(Condition::Foreign(_))),
            is_split: self.group.is_some_and(Group::is_split),
            is_witness_unavailable: failing_witness.is_some(),
            awaits_witness: failing_witness
                .is_some_and(|status| status.lease == Some(Duration::ZERO)),
            voters: quorum.as_ref().map_or(0, |quorum| quorum.voters.len()),
            alive_voters: quorum.map_or(0, |quorum| quorum.alive),
            is_stalled: self.checks.is_stalled || self.joining.is_some_and(|it| it.is_stalled),
            accepts_traffic: self.accepts_traffic(),
            phase: match self.has_left {
                true => Phase::Stopping,
                false => self.checks.phase,
            },
            has_missing_code: false,
        }
    }

    /// Counts the voters. `None` if this node does not know them, as before it has the Raft log, or
    /// once it has left.
    pub fn quorum(&self) -> Option<Quorum> {
        let group = self.group.filter(|_| !self.has_left)?;
        group.quorum(|node| self.is_alive(node))
    }

    /// The nodes that have returned with the data of a Raft group that a forced one has replaced,
    /// and must be reset: connected peers, or this node alone.
    pub fn outdated_nodes(&self) -> Vec<NodeName> {
        self.group.map(Group::outdated_nodes).unwrap_or_default()
    }

    /// The dead members that `join` or discovery lists.
    pub fn dead_listed(&self) -> Vec<NodeName> {
        self.activity.absences.dead()
    }

    /// The members that are alive, but have long had no connection to this node.
    pub fn unlinked(&self) -> Vec<NodeName> {
        self.activity.absences.unlinked()
    }

    /// The entries of failing work whose nodes have just crashed, which still count.
    pub fn orphaned_failures(&self) -> Arc<[Entry]> {
        self.activity.failures.orphans()
    }

    fn is_alive(&self, node: &NodeName) -> bool {
        let member = match *node == self.me().node {
            true => Some(self.me()),
            false => self.membership.peer_member(node),
        };
        member.is_some_and(|member| member.status == Status::Alive)
    }
}
