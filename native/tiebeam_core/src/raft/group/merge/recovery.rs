//! An operator's recovery commands: forcing a new Raft group, and advancing the tokens.
//!
//! The other members replace their logs with that of a forced group. A node therefore first asks its
//! connected peers for current announcements, and forces only if all have replied, none hears a
//! leader, and none has a later log. Without a leader, no log changes meanwhile.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use super::yielded::Yielded;
use super::{foreign_peers, is_working};
use crate::call_id::CallId;
use crate::identity::NodeName;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::Index;
use crate::raft::group::api::command::{Answer, Standing};
use crate::raft::group::api::position::Revision;
use crate::raft::group::bootstrap::tokens;
use crate::raft::group::protocol::message::{Activity, Details, LastEntry, Reply, Tokens};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::raft::group::{Group, Timer};
use crate::time::{Duration, Instant};

/// Interval at which a pending command polls the peers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pending commands, at most one of each kind.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    force: Option<Pending>,
    /// An advance, and the token that it must exceed.
    advance: Option<(Pending, Index)>,
}

#[derive(Debug, Clone, Copy)]
struct Pending {
    call: CallId,
    since: Instant,
    until: Instant,
}

/// Why a node must not force a new Raft group.
#[derive(Debug)]
enum Obstacle {
    /// This node or peer hears a leader.
    Leader(NodeName),
    /// This peer has not replied.
    Silent(NodeName),
    /// This peer has a later log.
    LaterLog(NodeName),
    /// This peer has a log, and this node has none.
    OnlyLog(NodeName),
}

impl Obstacle {
    /// Whether it may pass by itself, after a command has been pending for `waited`.
    fn may_pass(&self, cx: &Context, waited: Duration) -> bool {
        match self {
            // A leader that has just lost its quorum is heard for this long.
            Self::Leader(_) => waited < cx.timing.election.times(3).plus(POLL_INTERVAL),
            // It replies, or failure detection declares it dead.
            Self::Silent(_) => true,
            Self::LaterLog(_) | Self::OnlyLog(_) => false,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const FORCE_THERE: &str = "force the new group there, in Elixir with the option `node:`";
        match self {
            Self::Leader(node) => write!(
                f,
                "{node} still hears a Raft leader, so a new group would split the cluster; retry \
                 if the voters were lost seconds ago. To exceed the tokens of a stray node, \
                 advance the tokens instead"
            ),
            Self::Silent(node) => write!(
                f,
                "{node} is connected but does not reply, and may have a later Raft log; retry, or \
                 stop that node"
            ),
            Self::LaterLog(node) => write!(
                f,
                "{node} has a later Raft log than this node; {FORCE_THERE}"
            ),
            Self::OnlyLog(node) => write!(
                f,
                "this node has no copy of the Raft log, but {node} has; {FORCE_THERE}"
            ),
        }
    }
}

impl Recovery {
    pub(crate) fn fail_all(&mut self, cx: &mut Context) {
        if let Some(force) = self.force.take() {
            cx.reply(force.call, Answer::Stopped);
        }
        if let Some((advance, _)) = self.advance.take() {
            cx.reply(advance.call, Answer::Unknown);
        }
    }
}

impl Group {
    pub(crate) fn start_force(&mut self, call: CallId, until: Instant) {
        if self.recovery.force.is_some() {
            return self.cx.reply(call, Answer::Busy { limit: 1 });
        }
        let since = self.cx.now;
        self.recovery.force = Some(Pending { call, since, until });
        self.repeat_recovery();
    }

    pub(crate) fn start_advance(&mut self, call: CallId, until: Instant) {
        if self.recovery.advance.is_some() {
            return self.cx.reply(call, Answer::Busy { limit: 1 });
        }
        if !self.hears_leader() {
            return self.cx.reply(call, self.no_leader());
        }
        // The leader treats them like the tokens of a group that has yielded.
        let token = tokens::lowest_next(&self.cx, None);
        self.cx.former_tokens = self.cx.former_tokens.max(Tokens {
            revision: Revision(token),
            term: token,
        });
        let since = self.cx.now;
        self.recovery.advance = Some((Pending { call, since, until }, token));
        self.repeat_recovery();
    }

    /// Exchanges announcements with all peers, while a command is pending.
    pub(crate) fn repeat_recovery(&mut self) {
        let Recovery { force, advance } = self.recovery;
        let pending = force.into_iter().chain(advance.map(|(pending, _)| pending));
        let Some(until) = pending.map(|pending| pending.until).min() else {
            return;
        };
        let cx = &mut self.cx;
        if cx.now >= until {
            return;
        }
        cx.timers
            .set(Timer::Recovery, until.min(cx.now + POLL_INTERVAL));
        let nodes: Vec<NodeName> = cx.peers.present().map(|(node, _)| node.clone()).collect();
        for node in nodes {
            if let Some(peer) = cx.peers.get_mut(&node) {
                peer.is_polled = true;
            }
            self.state.announce(cx, &node, Reply::Always);
        }
    }

    /// Completes the pending commands that have succeeded, failed or timed out.
    pub(crate) fn continue_recovery(&mut self) {
        if let Some(force) = self.recovery.force.take() {
            self.continue_force(force);
        }
        if let Some((advance, token)) = self.recovery.advance.take() {
            let revision = self.cx.copy.revision().0;
            let has_term = |me: &Member| me.engine.status().term > token;
            if revision > token && self.state.member().is_some_and(has_term) && self.hears_leader()
            {
                self.cx.reply(advance.call, Answer::Done(revision));
            } else if self.cx.now >= advance.until {
                self.cx.reply(advance.call, Answer::Unknown);
            } else {
                self.recovery.advance = Some((advance, token));
                (self.cx.timers).set_if_earlier(Timer::Recovery, advance.until);
            }
        }
    }

    fn continue_force(&mut self, force: Pending) {
        let (cx, call) = (&mut self.cx, force.call);
        let obstacle = match &self.state {
            State::Member(me) => me.force_obstacle(cx),
            State::Yielded(yielded) => yielded.force_obstacle(cx),
            _ => return cx.reply(call, Answer::NoLeader),
        };
        let waited = cx.now.since(force.since);
        match obstacle {
            Some(obstacle) if obstacle.may_pass(cx, waited) && cx.now < force.until => {
                self.recovery.force = Some(force);
                cx.timers.set_if_earlier(Timer::Recovery, force.until);
            }
            Some(obstacle) => cx.reply(call, Answer::Unsafe(obstacle.to_string())),
            None => {
                let departure = match &self.state {
                    State::Yielded(yielded) => yielded.force(cx, call),
                    state => state.member().and_then(|me| me.force(cx, call)),
                };
                if let Some(departure) = departure {
                    self.leave_group(departure);
                    self.cx.report_lease(None);
                }
            }
        }
    }
}

/// The connected peers that have announced a log of `group`, or that keep its data after a yield.
/// The two sides of a fork have unrelated logs.
fn log_holders(
    cx: &Context,
    group: u64,
    has_lost_fork: bool,
) -> impl Iterator<Item = (&NodeName, &Details)> {
    cx.peers.announcements().filter_map(move |(node, peer)| {
        let details = peer.details()?;
        let has_log =
            details.has_log || details.activity == Activity::Yielded && details.rank.has_keys;
        let is_same_branch = peer.group() == Some(group) && peer.has_lost_fork() == has_lost_fork;
        (has_log && is_same_branch).then_some((node, details))
    })
}

impl Yielded {
    fn force_obstacle(&self, cx: &Context) -> Option<Obstacle> {
        if let Some((node, _)) = foreign_peers(cx).find(|(_, peer)| is_working(peer)) {
            return Some(Obstacle::Leader(node.clone()));
        }
        let own = Some(self.log.last_entry);
        obstacle(cx, self.record.group, self.branch.is_some(), own, |_| false)
    }
}

impl Member {
    /// Announces the end of this node's log as soon as an operator may need it.
    pub(crate) fn announce_lost_quorum(&mut self, cx: &mut Context) {
        let lacks_quorum = !self.hears_leader(cx) && self.had_leader && !self.sees_quorum(cx);
        if !core::mem::replace(&mut self.lacks_quorum, lacks_quorum) && lacks_quorum {
            self.announce_to_all(cx);
        }
    }

    /// The node with the latest log, among this one and its connected peers. `None` if none has a
    /// log. Among equal logs, it prefers a node with a disk, and then a voter.
    pub(crate) fn latest_log<'a>(&self, cx: &'a Context) -> Option<&'a NodeName> {
        let configuration = self.configuration();
        let votes = |node| {
            let member = cx.peers.member_of(node).unwrap_or(cx.member);
            configuration.votes(member)
        };
        let peers = log_holders(cx, self.group(), false);
        let peers = peers.map(|(node, it)| (it.last_entry, it.durable, node));
        let own = (self.last_entry(), cx.maintenance.durable, &cx.node);
        let holders = peers.chain(self.holds_log(cx).then_some(own));
        let ranks = holders.map(|(entry, is_durable, node)| (entry, is_durable, votes(node), node));
        ranks.max().map(|(.., latest)| latest)
    }

    /// The reply to [`Command::LatestLog`](crate::raft::group::Command::LatestLog).
    pub(crate) fn latest_log_holder(&self, cx: &Context) -> Vec<Standing> {
        let describe = |node: &NodeName| {
            let member = cx.peers.member_of(node).unwrap_or(cx.member);
            Standing {
                member,
                node: node.clone(),
                voter: self.configuration().votes(member),
                heard: None,
                matched: None,
            }
        };
        self.latest_log(cx).map(describe).into_iter().collect()
    }

    fn force_obstacle(&self, cx: &Context) -> Option<Obstacle> {
        if self.hears_leader(cx) {
            return Some(Obstacle::Leader(cx.node.clone()));
        }
        let is_member = |node: &NodeName| self.configuration().member_on(node).is_some();
        let own = self.holds_log(cx).then(|| self.last_entry());
        obstacle(cx, self.group(), false, own, is_member)
    }
}

/// What the peers have against a group that is forced from a log of `group`, which ends with `own`.
fn obstacle(
    cx: &Context,
    group: u64,
    has_lost_fork: bool,
    own: Option<LastEntry>,
    is_member: impl Fn(&NodeName) -> bool,
) -> Option<Obstacle> {
    let is_silent = |(node, peer): &(&NodeName, &Peer)| match peer.has_announced {
        true => peer.is_polled && peer.group() == Some(group),
        false => peer.is_too_old || is_member(node),
    };
    if let Some((node, _)) = cx.peers.present().find(is_silent) {
        return Some(Obstacle::Silent(node.clone()));
    }
    let holders = || log_holders(cx, group, has_lost_fork);
    if let Some((node, _)) = holders().find(|(_, it)| it.activity.has_leader()) {
        return Some(Obstacle::Leader(node.clone()));
    }
    let (latest, details) = holders().max_by_key(|(_, it)| it.last_entry)?;
    match own {
        None => Some(Obstacle::OnlyLog(latest.clone())),
        Some(own) if details.last_entry > own => Some(Obstacle::LaterLog(latest.clone())),
        Some(_) => None,
    }
}
