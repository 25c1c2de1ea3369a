//! Two creations of one node name: a restart, or a duplicate name.
//!
//! Usually the previous instance has exited and its connection has closed. If it is still
//! connected, an update with another creation is deferred while the known instance is challenged. A
//! reply proves that two running nodes share the name: this node keeps the known one and notifies
//! both.

use super::{Membership, Timer};
use crate::identity::NodeName;
use crate::membership::message::{Body, Update};
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::Instant;

impl Membership {
    /// Pings the known instance before accepting an update with another creation.
    pub(super) fn challenge(&mut self, now: Instant, update: &Update, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(&update.node) else {
            return;
        };
        let already_challenged = peer.challenge.replace(update.clone()).is_some();
        if !already_challenged {
            let number = self.probes.next_number();
            self.send(now, &update.node, Body::Ping { number }, ready);
            let at = now + self.timing.probe_timeout;
            self.timers.set(Timer::Challenge(update.node.clone()), at);
        }
    }

    /// Keeps the known instance, which replied to its challenge: the node name is a duplicate.
    pub(super) fn on_challenge_reply(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let Some(update) = peer.challenge.take() else {
            return;
        };
        self.timers.cancel(&Timer::Challenge(name.clone()));
        peer.conflict = Some(update.creation);
        if let Some(kept) = peer.member.clone() {
            ready.notices.push(Notice::Conflict {
                kept,
                refused: update.creation,
            });
        }
        self.send_with(now, name, Body::Gossip, [update].into(), ready);
    }

    /// Accepts the update with the other creation, because the challenge timed out.
    pub(super) fn unanswered(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        if let Some(update) = peer.challenge.take() {
            if let Some(link) = &mut peer.link {
                link.creation = None;
            }
            self.handle_update(now, update, ready);
        }
    }
}
