//! Applies membership updates.

use alloc::sync::Arc;
use core::cmp::Ordering;

use super::member::{Kind, Member, Status};
use super::peer::Peer;
use super::{Membership, Timer, merge};
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::membership::message::{Claim, Update};
use crate::membership::mutation::Mutation;
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::{Duration, Instant};

impl Membership {
    /// Handles an update about any node.
    pub(super) fn handle_update(&mut self, now: Instant, update: Update, ready: &mut Ready) {
        if update.node == self.me.member.node {
            return self.handle_self_update(now, &update, ready);
        }
        let Some(peer) = self.peers.get(&update.node) else {
            return self.introduce(now, update, ready);
        };
        let refused = peer.link.as_ref().is_some_and(|link| link.refused);
        if refused {
            // The node itself reported that it is in another cluster, so this update is stale.
            return;
        }
        let Some(held) = &peer.member else {
            return self.introduce(now, update, ready);
        };
        match merge::compare(&update, held, self.mutation) {
            Ordering::Less => {}
            Ordering::Equal => {
                self.learn(now, &update, ready);
                if let Claim::Suspect { reporter } = &update.claim {
                    self.confirmed(now, &update, reporter);
                }
            }
            Ordering::Greater => {
                let runs_core = held.kind == Kind::Plain && update.kind != Kind::Plain;
                if held.creation != update.creation && !self.start_instance(now, &update, ready) {
                    return;
                }
                match &update.claim {
                    Claim::Alive => self.handle_alive(now, &update, runs_core, ready),
                    Claim::Suspect { reporter } => {
                        let reporter = reporter.clone();
                        self.handle_suspect(now, &update, reporter, ready);
                    }
                    Claim::Dead => self.handle_dead(now, &update, ready),
                    Claim::Left => self.handle_left(now, &update, ready),
                }
            }
        }
    }

    /// Handles an update about a node that is not a member yet.
    fn introduce(&mut self, now: Instant, update: Update, ready: &mut Ready) {
        // Do not add an unknown node that is already dead or has left.
        if matches!(update.claim, Claim::Dead | Claim::Left) {
            return;
        }
        if self.peers.get(&update.node).is_none() && !self.ensure_capacity(ready) {
            self.warn(now, Diagnostic::TooManyNodes);
            return;
        }
        let peer = self.peers.get_or_insert(&update.node);
        peer.member = Some(Member {
            node: update.node.clone(),
            creation: update.creation,
            incarnation: update.incarnation,
            kind: update.kind,
            // The member is not counted before `handle_alive` makes it alive.
            status: Status::Dead,
            metadata: Arc::from(&[][..]),
            round_trip: None,
        });
        peer.metadata_version = None;
        if update.kind != Kind::Plain {
            self.probes
                .add_member(&mut self.random, update.node.clone());
        }
        self.handle_alive(now, &update, false, ready);
        if let Claim::Suspect { reporter } = &update.claim {
            self.handle_suspect(now, &update, reporter.clone(), ready);
        }
    }

    /// Switches to a new node instance, because an update with another creation won. Returns
    /// `false` if the update is deferred or rejected.
    fn start_instance(&mut self, now: Instant, update: &Update, ready: &mut Ready) -> bool {
        if self.has_mutation(Mutation::CreationIgnored) {
            return true;
        }
        let Some(peer) = self.peers.get_mut(&update.node) else {
            return false;
        };
        let Some(held) = &peer.member else {
            return false;
        };
        // A plain node turned out to run Tiebeam. It is the same instance, now with a known
        // creation.
        let unknown = held.kind == Kind::Plain && update.kind != Kind::Plain;
        if unknown {
            if let Some(member) = &mut peer.member {
                member.creation = update.creation;
                member.kind = update.kind;
            }
            self.probes
                .add_member(&mut self.random, update.node.clone());
            self.timers.cancel(&Timer::Observe(update.node.clone()));
            return true;
        }
        let link_creation = peer.link.as_ref().and_then(|link| link.creation);
        if peer.previous_creation == Some(update.creation)
            && link_creation != peer.previous_creation
        {
            // That instance is gone. The sender has not yet seen its successor, which will
            // supersede it.
            return false;
        }
        if peer.live_member().is_some() {
            let known = Some(held.creation);
            if peer.rival.is_some_and(|rival| rival.covers(update)) {
                return false;
            }
            if peer
                .link
                .as_ref()
                .is_some_and(|link| link.creation == known)
            {
                self.challenge(now, update, ready);
                return false;
            }
        }
        self.retire_instance(now, &update.node, ready);
        if let Some(peer) = self.peers.get_mut(&update.node)
            && let Some(member) = &mut peer.member
        {
            peer.previous_creation = Some(member.creation);
            member.creation = update.creation;
            member.kind = update.kind;
            member.metadata = Arc::from(&[][..]);
            member.round_trip = None;
            peer.metadata_version = None;
        }
        true
    }

    /// Marks the known instance dead, because a new one replaces it.
    fn retire_instance(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        if self.change(now, name, Status::Dead) == Some(true)
            && let Some(member) = self.member(name)
        {
            ready.notices.push(Notice::Down(member.clone()));
            self.metrics.deaths += 1;
        }
    }

    /// Sets a member's status and clears its suspicion. Returns whether it was alive or suspect, or
    /// `None` for a non-member.
    pub(super) fn change(&mut self, now: Instant, name: &NodeName, status: Status) -> Option<bool> {
        let before = self.peers.change(now, name, status)?;
        self.timers.cancel(&Timer::Verdict(name.clone()));
        self.timers.cancel(&Timer::LastCall(name.clone()));
        match status {
            Status::Alive | Status::Suspect => self.timers.cancel(&Timer::Forget(name.clone())),
            Status::Dead | Status::Left => {
                let at = now + self.timing.forget_after;
                self.timers.set(Timer::Forget(name.clone()), at);
                self.timers.cancel(&Timer::Observe(name.clone()));
            }
        }
        Some(matches!(before, Status::Alive | Status::Suspect))
    }

    pub(super) fn member(&self, name: &NodeName) -> Option<&Member> {
        self.peers.member(name)
    }

    /// Marks a member alive. `runs_core` is set if it was considered plain and turned out to run
    /// Tiebeam.
    fn handle_alive(&mut self, now: Instant, update: &Update, runs_core: bool, ready: &mut Ready) {
        let name = &update.node;
        let Some(before) = self.member(name).map(|member| member.status) else {
            return;
        };
        self.change(now, name, Status::Alive);
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        peer.corrected_at = None;
        // A hidden node got no hello when it connected, because it might have been a tool.
        let is_linked = (peer.link.as_ref()).is_some_and(|link| link.visible || link.introduced);
        let Some(member) = &mut peer.member else {
            return;
        };
        member.incarnation = update.incarnation;
        let plain = member.kind == Kind::Plain;
        // The first notice of a member carries its metadata.
        let changed = self.adopt(update) == Some(true);
        let Some(member) = self.member(name).cloned() else {
            return;
        };
        let notice = match before {
            Status::Dead | Status::Left => Notice::Up(member),
            Status::Suspect => {
                self.metrics.recovered += 1;
                Notice::Recovered(member)
            }
            Status::Alive if changed || runs_core => Notice::Updated(member),
            Status::Alive => Notice::Refreshed(member),
        };
        ready.notices.push(notice);
        if matches!(before, Status::Dead | Status::Left) {
            if !is_linked {
                self.schedule_jittered_hello(now, name);
            }
            // An early sync propagates the new member.
            self.expedite_sync(now);
        }
        if plain {
            self.watch(now, name.clone());
        }
        self.spread_held(now, name);
    }

    fn handle_suspect(
        &mut self,
        now: Instant,
        update: &Update,
        reporter: NodeName,
        ready: &mut Ready,
    ) {
        let name = &update.node;
        let Some(before) = self.member(name).map(|member| member.status) else {
            return;
        };
        if matches!(before, Status::Dead | Status::Left) {
            // The member must have been alive again in between.
            self.handle_alive(now, update, false, ready);
        }
        self.suspect(now, name, update.incarnation, reporter);
        self.spread(now, update.clone());
        if before != Status::Suspect
            && let Some(member) = self.member(name)
        {
            ready.notices.push(Notice::Suspect(member.clone()));
        }
        self.sample_baseline(now, name, ready);
    }

    fn handle_left(&mut self, now: Instant, update: &Update, ready: &mut Ready) {
        let name = &update.node;
        let was_live = self.change(now, name, Status::Left) == Some(true);
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let Some(member) = &mut peer.member else {
            return;
        };
        member.incarnation = update.incarnation;
        if was_live {
            ready.notices.push(Notice::Left(member.clone()));
        }
        if !peer.seed {
            self.timers.cancel(&Timer::Hello(name.clone()));
        }
        self.spread(now, update.clone());
    }

    /// Handles an update that changes nothing in a member's status, but may carry newer metadata.
    fn learn(&mut self, now: Instant, update: &Update, ready: &mut Ready) {
        let Some(changed) = self.adopt(update) else {
            return;
        };
        let live = self.peers.get(&update.node).and_then(Peer::live_member);
        if let Some(member) = live.filter(|_| changed) {
            ready.notices.push(Notice::Updated(member.clone()));
        }
        self.spread_held(now, &update.node);
    }

    /// Adopts newer metadata. Returns whether the content changed, or `None` if it is not newer.
    fn adopt(&mut self, update: &Update) -> Option<bool> {
        let peer = self.peers.get_mut(&update.node)?;
        let received = update.metadata.as_ref()?;
        if peer.metadata().is_some_and(|held| *received <= held) {
            return None;
        }
        let member = peer.member.as_mut()?;
        let changed = member.metadata != received.bytes;
        member.metadata = Arc::clone(&received.bytes);
        peer.metadata_version = Some(received.version);
        Some(changed)
    }

    /// Gossips this node's view of a member.
    fn spread_held(&mut self, now: Instant, name: &NodeName) {
        if let Some(update) = self.peers.get(name).and_then(|peer| self.update_of(peer)) {
            self.spread(now, update);
        }
    }

    /// This node's view of a member, as an update.
    pub(super) fn update_of(&self, peer: &Peer) -> Option<Update> {
        let member = peer.member.as_ref()?;
        let claim = match member.status {
            Status::Alive => Claim::Alive,
            Status::Suspect => {
                let reporter = peer
                    .suspicion
                    .as_ref()
                    .and_then(|suspicion| suspicion.reporter());
                let reporter = reporter.unwrap_or(&self.me.member.node).clone();
                Claim::Suspect { reporter }
            }
            Status::Dead => Claim::Dead,
            Status::Left => Claim::Left,
        };
        let metadata = match claim {
            Claim::Alive => peer.metadata(),
            Claim::Suspect { .. } | Claim::Dead | Claim::Left => None,
        };
        Some(Update {
            node: member.node.clone(),
            creation: member.creation,
            incarnation: member.incarnation,
            kind: member.kind,
            claim,
            metadata,
        })
    }

    /// Schedules a hello to `name` after a random delay, because many other nodes have just learned
    /// of it too.
    pub(super) fn schedule_jittered_hello(&mut self, now: Instant, name: &NodeName) {
        let delay = self.random.below(self.timing.greet_first.as_micros());
        self.timers.set_if_earlier(
            Timer::Hello(name.clone()),
            now + Duration::from_micros(delay),
        );
    }
}
