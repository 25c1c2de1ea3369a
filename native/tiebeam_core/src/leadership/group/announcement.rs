//! Announcements, in which each node advertises the Raft group that it belongs to or is waiting
//! for.

use alloc::collections::BTreeSet;

use super::config::Voters;
use super::founding::SEEK;
use super::message::{Announce, LEAVES, Message, NAMED, WAITS};
use super::{Group, Hold, Timer};
use crate::identity::NodeName;
use crate::time::Duration;

/// Interval at which a member repeats its announcement, in case peers missed it.
const REMIND: Duration = Duration::from_secs(5);

impl Group {
    /// Whether this node is a voter or a learner.
    fn is_member(&self) -> bool {
        let engine = self.engine.as_ref();
        engine.is_some_and(|engine| engine.configuration().contains(self.member))
    }

    /// Announces this node to another one.
    pub(super) fn announce(&mut self, to: &NodeName) {
        let heard = self.peers.get(to).is_some_and(|peer| peer.heard);
        let announce = Announce {
            member: self.member,
            founding: self.founding().cloned(),
            expects: match &self.voters {
                _ if self.leaving() => LEAVES,
                _ if self.hold() == Hold::All || self.stage.is_persisting() => WAITS,
                Voters::Named(_) => NAMED,
                Voters::Expect(count) => *count as u8,
            },
            heard,
        };
        self.send(to, Message::Announce(announce));
        if self.has_no_place(to)
            && let Some(group) = self.group()
        {
            let limit = self.room as u64;
            self.send(to, Message::Full { group, limit });
        }
    }

    /// Whether this node leads a Raft group that is too full to admit `node` as a learner.
    fn has_no_place(&self, node: &NodeName) -> bool {
        let (Some(engine), Some(member)) = (&self.engine, self.peers.member_of(node)) else {
            return false;
        };
        let configuration = engine.configuration();
        self.is_leader()
            && configuration.members().count() >= self.room
            && !configuration.contains(member)
            && configuration.member_on(node).is_none()
    }

    /// Handles the leader's notice that the Raft group is full.
    pub(super) fn on_full(&mut self, group: u64, limit: u64) {
        if self.group() == Some(group) && !self.is_member() && self.full.is_none() {
            self.full = usize::try_from(limit).ok();
        }
    }

    /// Announces this node to all connected peers, and to disconnected members, which makes the
    /// driver dial them.
    pub(super) fn announce_to_all(&mut self) {
        let mut nodes: BTreeSet<NodeName> =
            self.peers.present().map(|(node, _)| node.clone()).collect();
        match (&self.engine, &self.voters) {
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
        // The leader may have attributed the first announcement to this node's previous instance.
        let joins = !self.is_member() && self.full.is_none();
        let again = if joins { SEEK } else { REMIND };
        self.timers.set(Timer::Announce, self.now + again);
    }

    pub(super) fn on_announce(&mut self, from: &NodeName, announce: Announce) {
        let (member, heard) = (announce.member, announce.heard);
        let founding = announce.founding.clone();
        if member == self.member {
            self.ignore(
                from,
                "duplicate member ID: two nodes run on copies of one disk".into(),
            );
            return;
        }
        self.peers.announced(from, announce);
        self.tell_lost();
        if !heard {
            self.announce(from);
        }
        if let Some(founding) = founding {
            if founding.agreed {
                self.on_founded(from, founding);
            } else {
                self.on_promised_elsewhere(from, member, &founding);
            }
        }
        self.seek();
    }
}
