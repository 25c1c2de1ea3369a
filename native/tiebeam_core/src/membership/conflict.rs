//! Two creations of one node name: a restart, or a duplicate name.
//!
//! Usually the previous instance has exited and its connection has closed. If it is still
//! connected, an update with another creation is deferred while the known instance is challenged. If
//! that replies, this node keeps it, and passes the update on so that it can supersede it.
//!
//! The update may be stale gossip about a previous instance, so the reply proves no duplicate. Only
//! a running instance raises its incarnation: the name is a duplicate once the other instance has
//! refuted the known one in turn.

use super::{Membership, Timer};
use crate::identity::NodeName;
use crate::membership::message::{Body, Claim, Update};
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::Instant;

/// The reports about another instance with a running member's name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rival {
    creation: u32,
    first_incarnation: u64,
    last_incarnation: u64,
    /// Number of reports after the first.
    pub(super) repeats: u32,
    is_running: bool,
}

impl Rival {
    /// Records a report in `known`. Returns whether it is the first proof that the rival runs.
    pub(super) fn observe(known: &mut Option<Self>, update: &Update) -> bool {
        let Some(rival) = known.as_mut().filter(|it| it.creation == update.creation) else {
            *known = Some(Self {
                creation: update.creation,
                first_incarnation: update.incarnation,
                last_incarnation: update.incarnation,
                repeats: 0,
                is_running: false,
            });
            return false;
        };
        rival.last_incarnation = update.incarnation;
        rival.repeats = rival.repeats.saturating_add(1);
        // The member has superseded the first report with the next incarnation.
        let has_refuted = update.incarnation > rival.first_incarnation.saturating_add(1);
        let is_proof = has_refuted && update.claim == Claim::Alive && !rival.is_running;
        rival.is_running |= is_proof;
        is_proof
    }

    /// Whether an update is about this rival, and can reveal nothing new.
    pub(super) fn covers(&self, update: &Update) -> bool {
        let is_repeat = update.incarnation <= self.last_incarnation;
        self.creation == update.creation && (self.is_running || is_repeat)
    }
}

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

    /// Keeps the known instance, which replied to its challenge.
    pub(super) fn on_challenge_reply(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let Some(update) = peer.challenge.take() else {
            return;
        };
        self.timers.cancel(&Timer::Challenge(name.clone()));
        if Rival::observe(&mut peer.rival, &update)
            && let Some(kept) = peer.member.clone()
        {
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
