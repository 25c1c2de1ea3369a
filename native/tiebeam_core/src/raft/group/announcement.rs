//! Announcements, in which each node advertises the Raft group that it belongs to or is waiting
//! for.

mod diskless;
pub(super) mod identity;
pub(super) mod too_old;

use alloc::collections::BTreeSet;

use super::api::config::{BootstrapRecord, Voters};
use super::api::report::Report;
use super::bootstrap::{self, Announced, Hold, Outside, Stage};
use super::protocol::message::{
    Activity, Announce, Details, LEAVING, Message, NAMED, RELEASE, Reply, WAITING,
};
use super::protocol::peers::Peer;
use super::state::context::Context;
use super::state::member::{Member, MemberStep};
use super::state::{Departure, State};
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::time::Duration;

/// Interval at which a member repeats its announcement, in case peers missed it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which a node outside the Raft group announces itself, and an initiator retries its
/// promise requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Context {
    /// What a node without a running engine announces.
    fn details(
        &self,
        to: &NodeName,
        record: Option<&BootstrapRecord>,
        group: Option<u64>,
    ) -> Details {
        Details {
            election: self.timing.election,
            started_at: self.started_at,
            zone: self.policy.zone.clone(),
            range_start: self.range_start(),
            declines_vote: self.policy.declines_vote,
            durable: self.maintenance.durable,
            activity: Activity::Leaderless,
            former_tokens: self.former_tokens,
            offer: self.lease_offer(group, to),
            phase: self.phase.0,
            is_saving: self.is_saving,
            is_stranger: self.peers.is_discovered
                && !self.is_listed_with_group(to, record.map(|record| record.group)),
            listed_groups: self.listed_groups(),
            awaits_traffic: !self.accepts_traffic,
            release: RELEASE,
            ..Details::default()
        }
    }

    /// `status` is [`LEAVING`] or [`WAITING`], which replace the expected number of voters.
    fn send_announcement(
        &mut self,
        to: &NodeName,
        record: Option<&BootstrapRecord>,
        status: Option<u8>,
        details: Details,
        reply: Reply,
    ) {
        let peer = self.peers.get(to);
        let announce = Announce {
            member: self.member,
            record: record.cloned(),
            expects: status.unwrap_or(match self.voters {
                Voters::Expect(_) if !self.policy.declines_vote => *self.voter_range().end() as u8,
                _ => NAMED,
            }),
            acknowledged: reply == Reply::IfUnknown && peer.is_some_and(|peer| peer.has_announced),
            details,
        };
        self.send(to, Message::Announce(announce));
    }

    /// All connected peers, and the `expected` nodes, which an announcement makes the driver dial.
    fn receivers<'a>(&'a self, expected: impl Iterator<Item = &'a NodeName>) -> BTreeSet<NodeName> {
        let nodes = self.peers.present().map(|(node, _)| node).chain(expected);
        nodes.filter(|&node| *node != self.node).cloned().collect()
    }
}

impl Member {
    pub(crate) fn announce(&self, cx: &mut Context, to: &NodeName, reply: Reply) {
        let (group, other) = (self.group(), cx.peers.get(to).and_then(Peer::group));
        let mut details = cx.details(to, Some(&self.record), Some(group));
        details.resigning = self.is_resigning();
        (details.has_log, details.last_entry) = (self.holds_log(cx), self.last_entry());
        if self.is_leader() {
            details.activity = Activity::Leading;
        } else if self.hears_leader(cx) {
            details.activity = Activity::Following;
        }
        (details.rank, details.prevails) = (self.conflict.rank, self.conflict.has_defeated(other));
        details.branch = self.leased_term(cx).filter(|_| self.may_serve(cx));
        details.has_children = self.conflict.has_children;
        details.voters = self.conflict.voters;
        details.unreached_voters = self.unreached_voters(cx).collect();
        details.knows_name = self.has_predecessor_of(cx, to);
        let status = self.is_leaving().then_some(LEAVING);
        cx.send_announcement(to, Some(&self.record), status, details, reply);
        if self.is_full_for(cx, to) {
            let limit = cx.max_members as u64;
            cx.send(to, Message::Full { group, limit });
        }
    }

    pub(crate) fn announce_to_all(&self, cx: &mut Context) {
        let current = self.configuration();
        for node in cx.receivers(current.members().filter_map(|member| current.node(member))) {
            self.announce(cx, &node, Reply::IfUnknown);
        }
        // The leader may have attributed the first announcement to this node's previous instance,
        // or may still be waiting for that instance to time out.
        let has_joined = self.had_leader && current.contains(cx.member) || self.full.is_some();
        // Leaving voters wait only while they hear that this node is saving.
        let interval = match has_joined && !cx.peers.any_foreign() && !cx.is_saving {
            true => ANNOUNCE_INTERVAL,
            false => RETRY_INTERVAL,
        };
        cx.timers.set(Timer::Announce, cx.now + interval);
    }
}

impl State {
    /// Announces this node to another one.
    pub(crate) fn announce(&self, cx: &mut Context, to: &NodeName, reply: Reply) {
        if let Self::Member(me) = self {
            return me.announce(cx, to, reply);
        }
        let mut details = cx.details(to, self.record(), self.group());
        let mut status = self.is_leaving().then_some(LEAVING);
        match self {
            Self::Outside(Outside { stage, .. }) => {
                details.has_log = matches!(stage, Stage::Resuming { .. });
                status = (stage.hold(cx) == Hold::All || stage.is_persisting()).then_some(WAITING);
            }
            Self::Yielded(yielded) => {
                (details.activity, details.rank) = (Activity::Yielded, yielded.rank);
                (details.branch, details.last_entry) = (yielded.branch, yielded.log.last_entry);
            }
            Self::SigningOff(sign_off) => details.resigning = sign_off.has_resigned,
            _ => {}
        }
        cx.send_announcement(to, self.record(), status, details, reply);
    }

    /// Announces this node to all connected peers, and to disconnected members or named voters.
    pub(crate) fn announce_to_all(&self, cx: &mut Context) {
        let named = match self {
            Self::Member(me) => return me.announce_to_all(cx),
            Self::Stopped(_) => return,
            _ => cx.named_voters(),
        };
        for node in cx.receivers(named.iter()) {
            self.announce(cx, &node, Reply::IfUnknown);
        }
        cx.timers.set(Timer::Announce, cx.now + RETRY_INTERVAL);
    }
}

impl Group {
    /// Announces this node to a newly connected peer.
    pub(crate) fn on_connected(&mut self, node: &NodeName) {
        if let Some(peer) = self.cx.peers.get_mut(node).filter(|peer| !peer.up) {
            (peer.up, peer.disconnected_at) = (true, None);
            peer.is_too_old = false;
            self.state.announce(&mut self.cx, node, Reply::IfUnknown);
        }
    }

    /// Stores a peer's announcement, and replies to it if the peer lacks this node's.
    fn record_announcement(&mut self, from: &NodeName, announce: Announce) {
        let Self { cx, state, .. } = self;
        let (member, mut must_reply) = (announce.member, !announce.acknowledged);
        let peer = cx.peers.get_announced(from);
        let timeout = Some(announce.details.election);
        let is_news = peer
            .is_none_or(|peer| peer.details().map(|details| details.election) != timeout)
            || cx.peers.member_of(from) != Some(member);
        let was_waiting = bootstrap::announced(cx, state, from) == Announced::Waiting;
        if let State::Member(me) = state {
            let has_moved = me.node_of(cx, member).as_ref() != Some(from)
                && me.configuration().contains(member);
            cx.peers.announced(from, announce, cx.now);
            if is_news {
                me.report_peers(cx);
            }
            if has_moved {
                me.report_members(cx);
            }
            // A restarted node must hear that its name is known before its member is replaced.
            must_reply |= is_news && me.has_predecessor_of(cx, from);
        } else {
            cx.peers.announced(from, announce, cx.now);
        }
        if !was_waiting && bootstrap::announced(cx, state, from) == Announced::Waiting {
            bootstrap::hold_until_review(cx);
        }
        if must_reply {
            state.announce(cx, from, Reply::IfUnknown);
        }
    }

    pub(crate) fn on_announce(&mut self, from: &NodeName, announce: Announce) {
        if !self.verify_identity(from, &announce) {
            return;
        }
        let is_newly_bound = self.cx.accept_lease_offer(self.state.group(), &announce);
        let (member, record) = (announce.member, announce.record.clone());
        self.record_announcement(from, announce);
        self.refuse_diskless_voter();
        if self.state.is_stopped() {
            return;
        }
        let Self { cx, state, .. } = self;
        match record {
            Some(record) if record.agreed => self.on_group_announced(from, record),
            Some(record) => bootstrap::on_promised_elsewhere(cx, state, from, member, &record),
            None => {}
        }
        self.advance_bootstrap();
        if is_newly_bound {
            self.on_bound();
        }
        self.as_member(|MemberStep { me, cx, .. }| {
            me.record_former_tokens(cx.peers.details(from));
            me.check_branch(cx, from)?;
            me.resolve_conflict(cx)
        });
        self.join_prevailing_group();
        self.refuse_diskless_voter();
    }

    /// Handles an announcement from a node that is already in a Raft group.
    fn on_group_announced(&mut self, from: &NodeName, record: BootstrapRecord) {
        let Self { cx, state, .. } = self;
        // The two sides of a fork share their group ID.
        let has_lost_fork = matches!(state, State::Yielded(yielded) if yielded.branch.is_some());
        let is_own = state.record().is_some_and(|own| own.group == record.group)
            && has_lost_fork == cx.peers.get(from).is_some_and(Peer::has_lost_fork);
        match state {
            State::Outside(outside) => bootstrap::on_existing_group(cx, outside, from, record),
            _ if is_own => cx.peers.accepts(from),
            State::Member(me) if me.is_superseded_by(cx, record.group) => {
                self.leave_group(Departure::Superseded(record));
            }
            State::Member(_) => {
                if cx.peers.refuses(from) {
                    let node = from.clone();
                    cx.ready.reports.push(Report::Foreign { node });
                }
            }
            _ => drop(cx.peers.refuses(from)),
        }
    }
}
