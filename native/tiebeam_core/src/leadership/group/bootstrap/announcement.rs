//! Announcements, in which each node advertises the Raft group that it belongs to or is waiting
//! for.

use alloc::collections::BTreeSet;

use super::founding::SEEK;
use super::{Bootstrap, Hold};
use crate::identity::NodeName;
use crate::leadership::group::config::Voters;
use crate::leadership::group::message::{Announce, LEAVES, Message, NAMED, WAITS};
use crate::leadership::group::{Context, Timer};
use crate::time::Duration;

/// Interval at which a member repeats its announcement, in case peers missed it.
const REMIND: Duration = Duration::from_secs(5);

impl Bootstrap {
    /// Announces this node to another one.
    pub(super) fn announce(&mut self, cx: &mut Context, to: &NodeName) {
        let heard = cx.peers.get(to).is_some_and(|peer| peer.heard);
        let announce = Announce {
            member: cx.member,
            founding: self.founding().cloned(),
            expects: match &cx.voters {
                _ if cx.leaving => LEAVES,
                _ if self.hold(cx) == Hold::All || self.stage.is_persisting() => WAITS,
                Voters::Named(_) => NAMED,
                Voters::Expect(count) => *count as u8,
            },
            heard,
        };
        cx.send(to, Message::Announce(announce));
        if cx.has_no_place(to)
            && let Some(group) = cx.group
        {
            let limit = cx.room as u64;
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
        let joins = !cx.is_member() && cx.full.is_none();
        let again = if joins { SEEK } else { REMIND };
        cx.timers.set(Timer::Announce, cx.now + again);
    }

    pub(crate) fn on_announce(&mut self, cx: &mut Context, from: &NodeName, announce: Announce) {
        let (member, heard) = (announce.member, announce.heard);
        let founding = announce.founding.clone();
        if member == cx.member {
            cx.ignore(
                from,
                "duplicate member ID: two nodes run on copies of one disk".into(),
            );
            return;
        }
        cx.peers.announced(from, announce);
        cx.tell_lost();
        if !heard {
            self.announce(cx, from);
        }
        if let Some(founding) = founding {
            if founding.agreed {
                self.on_founded(cx, from, founding);
            } else {
                self.on_promised_elsewhere(cx, from, member, &founding);
            }
        }
        self.seek(cx);
    }

    /// Announces this node to a newly connected peer.
    pub(crate) fn greet(&mut self, cx: &mut Context, node: &NodeName) {
        if let Some(peer) = cx.peers.get_mut(node).filter(|peer| !peer.up) {
            (peer.up, peer.gone) = (true, None);
            self.announce(cx, node);
        }
    }
}
