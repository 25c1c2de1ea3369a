//! Announcements, in which each node advertises the Raft group that it belongs to or is waiting
//! for.

use alloc::collections::BTreeSet;

use super::agreement::{RETRY_INTERVAL, Stage};
use super::{Announced, Bootstrap, Hold};
use crate::identity::NodeName;
use crate::leadership::group::config::Voters;
use crate::leadership::group::message::{
    Activity, Announce, Details, LEAVING, Message, NAMED, WAITING,
};
use crate::leadership::group::peers::Peer;
use crate::leadership::group::{Context, Timer};
use crate::time::Duration;

/// Interval at which a member repeats its announcement, in case peers missed it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

impl Bootstrap {
    /// Announces this node to another one.
    pub(super) fn announce(&self, cx: &mut Context, to: &NodeName) {
        let has_announced = cx.peers.get(to).is_some_and(|peer| peer.has_announced);
        self.send_announcement(cx, to, has_announced);
    }

    /// Announces this node to another one, which replies with its own announcement.
    pub(crate) fn request_announcement(&self, cx: &mut Context, to: &NodeName) {
        self.send_announcement(cx, to, false);
    }

    fn send_announcement(&self, cx: &mut Context, to: &NodeName, acknowledged: bool) {
        let announce = Announce {
            member: cx.member,
            record: self.record().cloned(),
            expects: match &cx.voters {
                _ if cx.leaving => LEAVING,
                _ if self.hold(cx) == Hold::All || self.stage.is_persisting() => WAITING,
                Voters::Expect(_) if !cx.policy.declines_vote => *cx.voter_range().end() as u8,
                _ => NAMED,
            },
            acknowledged,
            details: None,
        };
        let peer = cx.peers.get(to);
        let reads_details = peer.is_some_and(|peer| peer.has_details);
        let details = Some(self.details(cx, peer));
        cx.send(
            to,
            Message::Announce(Announce {
                details,
                ..announce.clone()
            }),
        );
        if !reads_details {
            cx.send(to, Message::Announce(announce));
        }
        if cx.is_full_for(to)
            && let Some(group) = cx.group
        {
            let limit = cx.max_members as u64;
            cx.send(to, Message::Full { group, limit });
        }
    }

    fn details(&self, cx: &Context, receiver: Option<&Peer>) -> Details {
        let group = receiver.and_then(Peer::group);
        Details {
            election: cx.timing.election,
            started_at: cx.started_at,
            zone: cx.policy.zone.clone(),
            range_start: cx.range_start(),
            declines_vote: cx.policy.declines_vote,
            durable: cx.maintenance.durable,
            resigning: cx.resigning,
            has_log: cx.holds_log() || matches!(self.stage, Stage::Resuming(_)),
            activity: match self.stage {
                Stage::Yielded(_) => Activity::Yielded,
                _ if cx.is_leader() => Activity::Leading,
                _ if cx.reachable_leader().is_some() => Activity::Following,
                _ => Activity::Leaderless,
            },
            rank: cx.merge.rank,
            prevails: group.is_some_and(|group| cx.merge.defeated.contains(&group)),
            former_tokens: cx.merge.former_tokens,
            witness: cx.lease_offer(receiver),
        }
    }

    /// Announces this node to all connected peers, and to disconnected members, which makes the
    /// driver dial them.
    pub(crate) fn announce_to_all(&mut self, cx: &mut Context) {
        let mut nodes: BTreeSet<NodeName> =
            cx.peers.present().map(|(node, _)| node.clone()).collect();
        match (&cx.engine, &cx.voters) {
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
        nodes.remove(&cx.node);
        for node in nodes {
            self.announce(cx, &node);
        }
        // The leader may have attributed the first announcement to this node's previous instance,
        // or may still be waiting for that instance to time out.
        let is_joining = !(cx.is_member() && cx.last_reported.had_leader()) && cx.full.is_none();
        let interval = if is_joining || cx.peers.any_foreign() {
            RETRY_INTERVAL
        } else {
            ANNOUNCE_INTERVAL
        };
        cx.timers.set(Timer::Announce, cx.now + interval);
    }

    pub(crate) fn on_announce(&mut self, cx: &mut Context, from: &NodeName, announce: Announce) {
        let (member, has_announced) = (announce.member, announce.acknowledged);
        let record = announce.record.clone();
        let peer = cx.peers.get(from).filter(|peer| peer.has_announced);
        let has_moved = cx.is_configured(member) && cx.node_of(member).as_ref() != Some(from);
        let timeout = announce.details.as_ref().map(|details| details.election);
        let is_news = peer
            .is_none_or(|peer| peer.details().map(|details| details.election) != timeout)
            || cx.peers.member_of(from) != Some(member);
        let was_waiting = self.announced(cx, from) == Announced::Waiting;
        cx.peers.announced(from, announce);
        if !was_waiting && self.announced(cx, from) == Announced::Waiting {
            self.hold_until_review();
        }
        if is_news {
            cx.report_peers();
        }
        if has_moved {
            cx.report_members();
        }
        if !has_announced {
            self.announce(cx, from);
        }
        if let Some(record) = record {
            if record.agreed {
                self.on_existing_group(cx, from, record);
            } else {
                self.on_promised_elsewhere(cx, from, member, &record);
            }
        }
        self.advance(cx);
    }

    /// Announces this node to a newly connected peer.
    pub(crate) fn on_connected(&mut self, cx: &mut Context, node: &NodeName) {
        if let Some(peer) = cx.peers.get_mut(node).filter(|peer| !peer.up) {
            (peer.up, peer.disconnected_at) = (true, None);
            self.announce(cx, node);
        }
    }
}
