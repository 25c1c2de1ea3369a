//! Refutation: handles updates about this node, and informs peers of updates about them. Only a
//! member itself can refute an update about it.

use super::Membership;
use super::member::{Kind, Status};
use crate::identity::NodeName;
use crate::message::{Body, Claim, Held, Message, Update};
use crate::mutation::Mutation;
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::Instant;

/// Maximum number of incarnation bumps against another instance with this node's name.
const MAX_OUTDONE: u32 = 3;

impl Membership {
    /// The update that informs a suspect, dead or departed member of its status (Lifeguard's buddy
    /// system, section 3.3). Unlike in the paper, every message to the member carries it.
    pub(super) fn buddy(&self, to: &NodeName) -> Option<Update> {
        if self.is(Mutation::NoBuddy) {
            return None;
        }
        let peer = self.peers.get(to)?;
        let speaks = peer.member.as_ref()?.kind != Kind::Plain;
        self.update_of(peer)
            .filter(|update| speaks && update.claim != Claim::Alive)
    }

    /// Sends a member the local view of it after a stale message, so that it can refute.
    pub(super) fn remind(&mut self, now: Instant, to: &NodeName, ready: &mut Ready) {
        let pause = self.timing.gossip_interval;
        let Some(peer) = self.peers.get_mut(to) else {
            return;
        };
        // Limit reminders to one per gossip interval, so that two nodes that cannot refute each
        // other do not loop.
        if self.mutation == Some(Mutation::NoBuddy)
            || peer.reminded.is_some_and(|last| now.since(last) < pause)
        {
            return;
        }
        peer.reminded = Some(now);
        if let Some(update) = self.peers.get(to).and_then(|peer| self.update_of(peer)) {
            self.send_with(now, to, Body::Gossip, [update].into(), ready);
        }
    }

    /// Handles a peer's view of this node, received in a hello.
    pub(super) fn hear_held(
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
                Status::Suspect => Claim::Suspect { by: from.clone() },
                Status::Dead => Claim::Dead,
                Status::Left => Claim::Left,
            },
            metadata: None,
        };
        self.hear_of_me(now, &update, ready);
    }

    /// Handles an update about this node. Refutes a wrong one with a higher incarnation (SWIM,
    /// section 4.2).
    pub(super) fn hear_of_me(&mut self, now: Instant, update: &Update, ready: &mut Ready) {
        let own = update.creation == self.me.member.creation;
        // The sender considers this node plain. The next hello corrects that.
        if update.kind == Kind::Plain {
            return;
        }
        let ahead = update.incarnation > self.me.member.incarnation;
        let level = update.incarnation == self.me.member.incarnation;
        let bad = update.claim != Claim::Alive;
        let said = ahead || (level && (bad || !own));
        if own && !bad {
            self.me.acknowledged = true;
        }
        if !said {
            return;
        }
        if !own && !bad && !self.outdo_rival(update.creation, ready) {
            return;
        }
        if own && matches!(update.claim, Claim::Suspect { .. } | Claim::Dead) {
            self.metrics.refutations += 1;
            self.feel(1, ready);
        }
        if update.incarnation == u64::MAX {
            // The maximum incarnation cannot be superseded. Peers must forget this node before they
            // accept it again.
            tracing::error!(
                creation = update.creation,
                "failed to refute an update about this node: maximum incarnation reached"
            );
        }
        self.me.outdo(update.incarnation);
        ready
            .notices
            .push(Notice::Refreshed(self.me.member.clone()));
        self.spread(now, self.me.update());
    }

    /// Returns whether to supersede another instance with this node's name that is reported alive.
    /// A previous instance is superseded once, before peers learn of this one. A creation that
    /// keeps reappearing is a running duplicate, so this node gives up after a few attempts.
    fn outdo_rival(&mut self, creation: u32, ready: &mut Ready) -> bool {
        let outdone = self.me.outdid(creation);
        let expected = u32::from(!self.me.acknowledged);
        if outdone == expected {
            ready.notices.push(Notice::Conflict {
                kept: self.me.member.clone(),
                refused: creation,
            });
        }
        outdone < MAX_OUTDONE
    }

    /// Raises the incarnation after leaving, so that the leave message overrides the sender's view,
    /// such as a previous instance or a suspicion.
    pub(super) fn outdo_late(&mut self, message: &Message) {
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
        let outdone = updates.chain(held).filter(|&(creation, incarnation)| {
            // A leave already wins at the same incarnation and creation.
            let level = incarnation == me.incarnation && creation != me.creation;
            incarnation > me.incarnation || level
        });
        if let Some((_, incarnation)) = outdone.max_by_key(|&(_, incarnation)| incarnation) {
            self.me.outdo(incarnation);
        }
    }
}
