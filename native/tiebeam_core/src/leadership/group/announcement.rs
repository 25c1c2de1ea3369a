//! Announcements, in which each node advertises the Raft group that it belongs to or is waiting
//! for.

use alloc::collections::BTreeSet;

use super::bootstrap::{self, Announced, Hold, Stage};
use super::config::{Founding, Voters};
use super::message::{
    Activity, Announce, Details, Extension, LEAVING, Message, NAMED, Rank, WAITING,
};
use super::peers::Peer;
use super::report::Report;
use super::state::State;
use super::{Context, Group, Timer};
use crate::identity::NodeName;
use crate::time::Duration;

/// Interval at which a member repeats its announcement, in case peers missed it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which a node outside the Raft group announces itself, and an initiator retries its
/// promise requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Context {
    /// Announces this node to another one.
    pub(super) fn announce(&mut self, to: &NodeName) {
        let has_announced = self.peers.get(to).is_some_and(|peer| peer.has_announced);
        self.send_announcement(to, has_announced);
    }

    /// Announces this node to another one, which replies with its own announcement.
    pub(super) fn request_announcement(&mut self, to: &NodeName) {
        self.send_announcement(to, false);
    }

    fn send_announcement(&mut self, to: &NodeName, acknowledged: bool) {
        let is_persisting = self.state.stage().is_some_and(Stage::is_persisting);
        let announce = Announce {
            member: self.member,
            record: self.state.record().cloned(),
            expects: match &self.voters {
                _ if self.state.is_leaving() => LEAVING,
                _ if bootstrap::hold(self) == Hold::All || is_persisting => WAITING,
                Voters::Expect(_) if !self.policy.declines_vote => *self.voter_range().end() as u8,
                _ => NAMED,
            },
            acknowledged,
            details: None,
        };
        let peer = self.peers.get(to);
        let reads_details = peer.is_some_and(|peer| peer.has_details);
        let details = Some(self.details(to));
        self.send(
            to,
            Message::Announce(Announce {
                details,
                ..announce.clone()
            }),
        );
        if !reads_details {
            self.send(to, Message::Announce(announce));
        }
        if self.is_full_for(to)
            && let Some(group) = self.state.group()
        {
            let limit = self.max_members as u64;
            self.send(to, Message::Full { group, limit });
        }
    }

    fn details(&self, to: &NodeName) -> Details {
        let receiver = self.peers.get(to);
        let (rank, prevails) = match &self.state {
            State::Member(member) => {
                let group = receiver.and_then(Peer::group);
                (member.conflict.rank, member.conflict.has_defeated(group))
            }
            State::Yielded(yielded) => (yielded.rank, false),
            _ => (Rank::default(), false),
        };
        Details {
            election: self.timing.election,
            started_at: self.started_at,
            zone: self.policy.zone.clone(),
            range_start: self.range_start(),
            declines_vote: self.policy.declines_vote,
            durable: self.maintenance.durable,
            resigning: self.state.is_resigning(),
            has_log: self.holds_log() || matches!(self.state.stage(), Some(Stage::Resuming { .. })),
            activity: match self.state {
                State::Yielded(_) => Activity::Yielded,
                _ if self.is_leader() => Activity::Leading,
                _ if self.reachable_leader().is_some() => Activity::Following,
                _ => Activity::Leaderless,
            },
            rank,
            prevails,
            former_tokens: self.former_tokens,
            offer: self.lease_offer(receiver),
            extension: Extension {
                phase: self.phase.0,
                is_stranger: !self.is_listed_with_group(to),
                branch: self.announced_branch(),
                awaits_traffic: !self.accepts_traffic,
                knows_name: self.has_predecessor_of(to),
            },
        }
    }

    /// Announces this node to all connected peers, and to disconnected members, which makes the
    /// driver dial them.
    pub(super) fn announce_to_all(&mut self) {
        if self.state.is_stopped() {
            return;
        }
        let present = self.peers.present();
        let mut nodes: BTreeSet<NodeName> = present.map(|(node, _)| node.clone()).collect();
        match (self.state.engine(), &self.voters) {
            (Some(engine), _) => {
                let configuration = engine.configuration();
                nodes.extend(
                    configuration
                        .members()
                        .filter_map(|member| configuration.node(member).cloned()),
                );
            }
            (None, Voters::Named(names)) => nodes.extend(names.iter().cloned()),
            (None, Voters::Expect(_)) => {}
        }
        nodes.remove(&self.node);
        for node in nodes {
            self.announce(&node);
        }
        // The leader may have attributed the first announcement to this node's previous instance,
        // or may still be waiting for that instance to time out.
        let has_joined = self
            .state
            .member()
            .is_some_and(|member| member.had_leader && self.is_member() || member.full.is_some());
        let interval = if !has_joined || self.peers.any_foreign() {
            RETRY_INTERVAL
        } else {
            ANNOUNCE_INTERVAL
        };
        self.timers.set(Timer::Announce, self.now + interval);
    }

    /// Announces this node to a newly connected peer.
    pub(super) fn on_connected(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| !peer.up) {
            (peer.up, peer.disconnected_at) = (true, None);
            self.announce(node);
        }
    }

    /// Stores a peer's announcement, and replies to it if the peer lacks this node's.
    fn record_announcement(&mut self, from: &NodeName, announce: Announce) {
        let (member, is_acknowledged) = (announce.member, announce.acknowledged);
        let peer = self.peers.get(from).filter(|peer| peer.has_announced);
        let has_moved = self.is_configured(member) && self.node_of(member).as_ref() != Some(from);
        let timeout = announce.details.as_ref().map(|details| details.election);
        let is_news = peer
            .is_none_or(|peer| peer.details().map(|details| details.election) != timeout)
            || self.peers.member_of(from) != Some(member);
        let was_waiting = bootstrap::announced(self, from) == Announced::Waiting;
        self.peers.announced(from, announce, self.now);
        if !was_waiting && bootstrap::announced(self, from) == Announced::Waiting {
            bootstrap::hold_until_review(self);
        }
        if is_news {
            self.report_peers();
        }
        if has_moved {
            self.report_members();
        }
        // A restarted node must hear that its name is known before the leader replaces that member.
        if !is_acknowledged || is_news && self.has_predecessor_of(from) {
            self.announce(from);
        }
    }
}

impl Group {
    pub(super) fn on_announce(&mut self, from: &NodeName, announce: Announce) {
        let Some(peer) = self.cx.peers.get_mut(from) else {
            return;
        };
        // A node repeats its announcement without details until it knows that they are understood.
        peer.has_details |= announce.details.is_some();
        if peer.has_details && announce.details.is_none() || !self.verify_identity(from, &announce)
        {
            return;
        }
        let is_newly_bound = self.cx.accept_lease_offer(&announce);
        let (member, record) = (announce.member, announce.record.clone());
        self.cx.record_announcement(from, announce);
        match record {
            Some(record) if record.agreed => self.on_group_announced(from, record),
            Some(record) => bootstrap::on_promised_elsewhere(&mut self.cx, from, member, &record),
            None => {}
        }
        bootstrap::advance(&mut self.cx);
        if is_newly_bound {
            self.cx.on_bound();
        }
        self.check_branch(from);
        self.resolve_conflict();
        if self.cx.is_leader()
            && (self.cx.peers.get(from)).is_some_and(|peer| !self.cx.can_replicate(peer))
        {
            let reason =
                "its version cannot join a Raft group that has absorbed another; upgrade it";
            self.cx.ignore(from, reason.into());
        }
    }

    /// Handles an announcement from a node that is already in a Raft group.
    fn on_group_announced(&mut self, from: &NodeName, record: Founding) {
        let is_own = (self.cx.state.record()).is_some_and(|own| own.group == record.group);
        // The two sides of a fork share their group ID.
        let is_own = is_own
            && self.cx.has_lost_fork() == self.cx.peers.get(from).is_some_and(Peer::has_lost_fork);
        match &self.cx.state {
            State::Outside(_) => bootstrap::on_existing_group(&mut self.cx, from, record),
            _ if is_own => self.cx.peers.accepts(from),
            State::Member(_) => {
                if !self.follow_successor(&record) && self.cx.peers.refuses(from) {
                    let node = from.clone();
                    self.cx.ready.reports.push(Report::Foreign { node });
                }
            }
            _ => drop(self.cx.peers.refuses(from)),
        }
    }
}
