//! Refutation: handles updates about this node, and informs peers of updates about them. Only a
//! member itself can refute an update about it.

use super::Membership;
use super::conflict::Rival;
use super::member::{Kind, Status};
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::membership::message::{Body, Claim, Held, Message, Update};
use crate::membership::mutation::Mutation;
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::Instant;

/// Maximum number of incarnation bumps against another instance with this node's name.
const MAX_SUPERSEDE_ATTEMPTS: u32 = 3;

impl Membership {
    /// The update that informs a suspect, dead or departed member of its status (Lifeguard's buddy
    /// system, section 3.3). Unlike in the paper, every message to the member carries it.
    pub(super) fn buddy(&self, to: &NodeName) -> Option<Update> {
        if self.has_mutation(Mutation::NoBuddy) {
            return None;
        }
        let peer = self.peers.get(to)?;
        let runs_core = peer.member.as_ref()?.kind != Kind::Plain;
        self.update_of(peer)
            .filter(|update| runs_core && update.claim != Claim::Alive)
    }

    /// Sends a member the local view of it after a stale message, so that it can refute.
    pub(super) fn send_correction(&mut self, now: Instant, to: &NodeName, ready: &mut Ready) {
        let delay = self.timing.gossip_interval;
        let Some(peer) = self.peers.get_mut(to) else {
            return;
        };
        // Limit reminders to one per gossip interval, so that two nodes that cannot refute each
        // other do not loop.
        if self.mutation == Some(Mutation::NoBuddy)
            || peer
                .corrected_at
                .is_some_and(|last| now.since(last) < delay)
        {
            return;
        }
        peer.corrected_at = Some(now);
        if let Some(update) = self.peers.get(to).and_then(|peer| self.update_of(peer)) {
            self.send_with(now, to, Body::Gossip, [update].into(), ready);
        }
    }

    /// Handles a peer's view of this node, received in a hello.
    pub(super) fn handle_peer_view(
        &mut self,
        now: Instant,
        from: &NodeName,
        held: Held,
        ready: &mut Ready,
    ) {
        let update = Update {
            node: self.me.member.node.clone(),
            creation: held.creation,
            incarnation: held.incarnation,
            kind: self.me.member.kind,
            claim: match held.status {
                Status::Alive => Claim::Alive,
                Status::Suspect => Claim::Suspect {
                    reporter: from.clone(),
                },
                Status::Dead => Claim::Dead,
                Status::Left => Claim::Left,
            },
            metadata: None,
        };
        self.handle_self_update(now, &update, ready);
    }

    /// Handles an update about this node. Refutes a wrong one with a higher incarnation (SWIM,
    /// section 4.2).
    pub(super) fn handle_self_update(&mut self, now: Instant, update: &Update, ready: &mut Ready) {
        let own = update.creation == self.me.member.creation;
        // The sender considers this node plain. The next hello corrects that.
        if update.kind == Kind::Plain {
            return;
        }
        let is_newer = update.incarnation > self.me.member.incarnation;
        let same_incarnation = update.incarnation == self.me.member.incarnation;
        let bad = update.claim != Claim::Alive;
        let needs_refutation = is_newer || (same_incarnation && (bad || !own));
        if !needs_refutation {
            return;
        }
        if !own && !bad && !self.should_supersede(update, ready) {
            return;
        }
        if own && matches!(update.claim, Claim::Suspect { .. } | Claim::Dead) {
            self.metrics.refutations += 1;
            self.adjust_health(1, ready);
        }
        if update.incarnation == u64::MAX {
            // The maximum incarnation cannot be superseded. Peers must forget this node before they
            // accept it again.
            self.warn(now, Diagnostic::RefutationFailed);
        }
        self.me.bump_incarnation(update.incarnation);
        ready
            .notices
            .push(Notice::Refreshed(self.me.member.clone()));
        self.spread(now, self.me.update());
    }

    /// Returns whether to supersede another instance with this node's name that is reported alive.
    /// A previous instance is superseded once, before peers learn of this one. A creation that
    /// keeps reappearing is a running duplicate, so this node gives up after a few attempts.
    fn should_supersede(&mut self, update: &Update, ready: &mut Ready) -> bool {
        if Rival::observe(&mut self.me.rival, update) {
            ready.notices.push(Notice::Conflict {
                kept: self.me.member.clone(),
                refused: update.creation,
            });
        }
        (self.me.rival).is_some_and(|rival| rival.repeats < MAX_SUPERSEDE_ATTEMPTS)
    }

    /// Raises the incarnation after leaving, so that the leave message overrides the sender's view,
    /// such as a previous instance or a suspicion.
    pub(super) fn refute_after_leave(&mut self, message: &Message) {
        let me = &self.me.member;
        let updates = message
            .updates
            .iter()
            .filter(|update| update.node == me.node);
        let updates = updates.map(|update| (update.creation, update.incarnation));
        let held = match &message.body {
            Body::Hello(hello) => hello.held,
            _ => None,
        };
        let held = held.map(|held| (held.creation, held.incarnation));
        let conflicting = updates.chain(held).filter(|&(creation, incarnation)| {
            // A leave already wins at the same incarnation and creation.
            let same_incarnation = incarnation == me.incarnation && creation != me.creation;
            incarnation > me.incarnation || same_incarnation
        });
        if let Some((_, incarnation)) = conflicting.max_by_key(|&(_, incarnation)| incarnation) {
            self.me.bump_incarnation(incarnation);
        }
    }
}
