//! Decides which changes in the cluster are logged. It only observes the output of the other state
//! machines, and sets no timer: their periodic wake-ups are precise enough for a log.

mod absences;
mod failures;
mod owners;
mod rate_limit;
mod singletons;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::listing::Listing;
use crate::activity::{Activity, Unowned};
use crate::identity::NodeName;
use crate::membership::{Membership, Status};
use crate::notice::Notice;
use crate::raft::group::{Group, Led, Readiness, Report};
use crate::ready::Ready;
use crate::registry::Change;
use crate::time::{Duration, Instant};
use absences::Absences;
use failures::Failures;
use owners::Owners;
use rate_limit::RateLimit;
use singletons::Singletons;

/// How long the leader or a quorum may be missing before the loss is logged. Covers an ordinary
/// election, and a refuted suspicion.
const QUORUM_DELAY: Duration = Duration::from_secs(5);

/// Time within which a replaced node instance must return to count as a duplicate, and minimum
/// time between two messages about one name. Custom epmd modules may reuse a creation much later.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(60);

/// The lengths of the lists in a [`Ready`] before a step.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    notices: usize,
    reports: usize,
    names: usize,
}

impl Mark {
    pub(super) fn from_ready(ready: &Ready) -> Self {
        Self {
            notices: ready.notices.len(),
            reports: ready.reports.len(),
            names: ready.names.len(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ActivityLog {
    output: RateLimit,
    quorum: Quorum,
    singletons: Singletons,
    owners: Owners,
    pub(super) absences: Absences,
    pub(super) failures: Failures,
    /// Bounded by the size of the membership table.
    instances: BTreeMap<NodeName, Instances>,
}

/// The node instances that have said hello under one name.
#[derive(Debug, Default)]
struct Instances {
    current: Option<Instance>,
    /// The previous instance, and when it was replaced.
    replaced: Option<(Instance, Instant)>,
    /// When the name was last logged as a duplicate.
    logged: Option<Instant>,
}

/// What a hello tells about its sender.
#[derive(Debug, Clone, Copy)]
pub(super) struct Instance {
    pub(super) creation: u32,
    pub(super) incarnation: u64,
}

impl Instance {
    /// Whether this may be the sender of an earlier hello. The creation alone does not tell: epmd
    /// takes it from the clock, so nodes that start on two hosts in the same second share one.
    fn continues(self, earlier: Self) -> bool {
        self.creation == earlier.creation && self.incarnation >= earlier.incarnation
    }
}

#[derive(Debug, Default)]
struct Quorum {
    voters: Vec<NodeName>,
    has_leader: bool,
    had_leader: bool,
    /// When the leader or the quorum went missing.
    degraded: Option<Instant>,
    lost: bool,
}

impl ActivityLog {
    /// Observes what a step has added to `ready` since `mark`. `group` is `None` unless this node
    /// knows the voters.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        ready: &Ready,
        mark: Mark,
        members: &Membership,
        listing: &Listing,
        group: Option<&Group>,
    ) {
        let notices = ready.notices.get(mark.notices..).unwrap_or_default();
        let mut changed = !notices.is_empty();
        let is_down = |node: &NodeName| {
            let status = members.peer_member(node).map(|member| member.status);
            matches!(status, Some(Status::Suspect | Status::Dead))
        };
        let has_crashed = |node: &NodeName, creation| {
            let member = members.peer_member(node);
            is_down(node) || member.is_some_and(|member| member.creation != creation)
        };
        for notice in notices {
            self.notice(now, notice, &members.me().node);
        }
        for activity in self.absences.observe(now, notices, members, listing) {
            self.output.push(now, activity);
        }
        for report in ready.reports.get(mark.reports..).unwrap_or_default() {
            changed |= matches!(report, Report::Led(_) | Report::Members { .. });
            self.report(now, report);
            // A replay of the log frees claims that ended long ago.
            if group.is_some() {
                self.owners.claims_changed(report, has_crashed);
            }
        }
        self.observe_names(now, ready.names.get(mark.names..).unwrap_or_default());
        if let Some(group) = group.filter(|_| changed || self.quorum.degraded.is_some()) {
            self.check_quorum(now, members, &group.lost_voters());
        }
        let (claims, keys) = (group.map(Group::claims), group.map(Group::keys));
        for activity in self.owners.check(now, claims, keys, is_down) {
            self.output.push(now, activity);
        }
        let failover = group.map_or(Duration::ZERO, Group::session_ttl);
        self.failures.expire(now, failover);
        self.output.advance(now);
    }

    /// The part of [`observe`](Self::observe) for table changes.
    pub(super) fn observe_names(&mut self, now: Instant, changes: &[Change]) {
        for change in changes {
            self.owners.registry_changed(change);
            self.failures.registry_changed(now, change);
            if let Some(activity) = self.singletons.registry_changed(change) {
                self.output.push(now, activity);
            }
        }
    }

    pub(super) fn unowned(&self) -> &[Unowned] {
        self.owners.unowned()
    }

    /// Observes a hello from a member. A restart replaces an instance permanently, so one that
    /// reappears is a second running node. OTP lets each replace the other's connection.
    pub(super) fn hello(&mut self, now: Instant, node: &NodeName, sender: Instance) {
        let instances = self.instances.entry(node.clone()).or_default();
        let Some(previous) = instances.current.replace(sender) else {
            return;
        };
        if !sender.continues(previous)
            && let Some((replaced, at)) = instances.replaced.replace((previous, now))
            && sender.continues(replaced)
            && now.since(at) < DUPLICATE_WINDOW
        {
            self.duplicate(now, node);
        }
    }

    /// Drains the messages that passed the rate limit.
    pub(super) fn take(&mut self) -> Vec<Activity> {
        self.output.take()
    }

    fn notice(&mut self, now: Instant, notice: &Notice, this_node: &NodeName) {
        let activity = match notice {
            Notice::Up(member) | Notice::Left(member) if member.node == *this_node => return,
            Notice::Up(member) => Activity::MemberUp(member.node.clone()),
            Notice::Left(member) => Activity::MemberLeft(member.node.clone()),
            Notice::Down(member) => {
                self.failures.crashed(now, &member.node);
                Activity::MemberDown(member.node.clone())
            }
            Notice::Conflict { kept, .. } => return self.duplicate(now, &kept.node),
            Notice::Forgotten(member) => {
                self.instances.remove(&member.node);
                return;
            }
            _ => return,
        };
        self.output.push(now, activity);
    }

    fn duplicate(&mut self, now: Instant, node: &NodeName) {
        let logged = &mut self.instances.entry(node.clone()).or_default().logged;
        if logged.is_none_or(|at| now.since(at) >= DUPLICATE_WINDOW) {
            *logged = Some(now);
            self.output.push(now, Activity::DuplicateName(node.clone()));
        }
    }

    fn report(&mut self, now: Instant, report: &Report) {
        match report {
            Report::Members { voters, .. } => self.quorum.voters.clone_from(voters),
            Report::Led(Led { term, leader }) => {
                self.quorum.has_leader = leader.is_some();
                if let Some(node) = leader.clone() {
                    self.quorum.had_leader = true;
                    let elected = Activity::LeaderElected { node, term: *term };
                    self.output.push(now, elected);
                }
            }
            Report::Readiness(Readiness::Ready) => {
                for activity in self.singletons.caught_up() {
                    self.output.push(now, activity);
                }
            }
            // This node no longer follows the Raft group.
            Report::Stopped(_) => self.quorum = Quorum::default(),
            report => {
                if let Some(activity) = self.singletons.claims_changed(report) {
                    self.output.push(now, activity);
                }
            }
        }
    }

    fn check_quorum(&mut self, now: Instant, members: &Membership, lost: &[NodeName]) {
        let (quorum, me) = (&mut self.quorum, members.me());
        let voters = quorum.voters.len();
        if voters == 0 || me.status == Status::Left {
            return;
        }
        let is_alive = |node: &&NodeName| {
            let member = members.peer_member(node);
            let runs = member.is_some_and(|member| member.status == Status::Alive);
            (runs || **node == me.node) && !lost.contains(node)
        };
        let alive = quorum.voters.iter().filter(is_alive).count();
        let has_majority = alive > voters / 2;
        if quorum.has_leader && has_majority {
            quorum.degraded = None;
            if core::mem::take(&mut quorum.lost) {
                self.output.push(now, Activity::QuorumRestored);
            }
            return;
        }
        let since = *quorum.degraded.get_or_insert(now);
        // A voter that stops leaves the membership first, and votes until it is replaced.
        let peers = (quorum.voters.iter()).filter_map(|node| members.peer_member(node));
        let leaving = peers.filter(|peer| peer.status == Status::Left).count();
        // A node that starts from its disk has neither, until it has connected.
        let confirmed = quorum.had_leader && !quorum.has_leader && alive + leaving <= voters / 2;
        if !quorum.lost && (confirmed || now.since(since) >= QUORUM_DELAY) {
            quorum.lost = true;
            let lost = Activity::QuorumLost { alive, voters };
            self.output.push(now, lost);
            if !quorum.had_leader && !has_majority {
                let missing = quorum.voters.iter().filter(|node| !is_alive(node));
                self.output
                    .push(now, Activity::VotersMissing(missing.cloned().collect()));
            }
        }
    }
}
