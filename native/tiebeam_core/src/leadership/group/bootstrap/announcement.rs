//! Announcements, in which each node advertises the Raft group that it belongs to or is waiting
//! for.

use alloc::collections::BTreeSet;

use super::agreement::RETRY_INTERVAL;
use super::{Bootstrap, Hold};
use crate::identity::NodeName;
use crate::leadership::group::config::Voters;
use crate::leadership::group::message::{Announce, LEAVING, Message, NAMED, WAITING};
use crate::leadership::group::{Context, Timer};
use crate::time::Duration;

/// Interval at which a member repeats its announcement, in case peers missed it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

impl Bootstrap {
    /// Announces this node to another one.
    pub(super) fn announce(&mut self, cx: &mut Context, to: &NodeName) {
        let has_announced = cx.peers.get(to).is_some_and(|peer| peer.has_announced);
        let announce = Announce {
            member: cx.member,
            record: self.record().cloned(),
            expects: match &cx.voters {
                _ if cx.leaving => LEAVING,
                _ if self.hold(cx) == Hold::All || self.stage.is_persisting() => WAITING,
                Voters::Named(_) => NAMED,
                Voters::Expect(count) => *count as u8,
            },
            acknowledged: has_announced,
        };
        cx.send(to, Message::Announce(announce));
        if cx.is_full_for(to)
            && let Some(group) = cx.group
        {
            let limit = cx.max_members as u64;
            cx.send(to, Message::Full { group, limit });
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
        // The leader may have attributed the first announcement to this node's previous instance.
        let is_joining = !cx.is_member() && cx.full.is_none();
        let interval = if is_joining {
            RETRY_INTERVAL
        } else {
            ANNOUNCE_INTERVAL
        };
        cx.timers.set(Timer::Announce, cx.now + interval);
    }

    pub(crate) fn on_announce(&mut self, cx: &mut Context, from: &NodeName, announce: Announce) {
        let (member, has_announced) = (announce.member, announce.acknowledged);
        let record = announce.record.clone();
        if member == cx.member {
            cx.ignore(
                from,
                "duplicate member ID: two nodes run on copies of one disk".into(),
            );
            return;
        }
        cx.peers.announced(from, announce);
        cx.report_lost_members();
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
