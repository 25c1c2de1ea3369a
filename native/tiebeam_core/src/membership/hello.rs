//! New connections, the hello exchange, and incoming messages.

use alloc::string::String;
use alloc::vec::Vec;

use super::member::{Kind, Status};
use super::peer::Link;
use super::{Membership, Timer, merge};
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::membership::message::{Body, Claim, Hello, Message, Update};
use crate::membership::mutation::Mutation;
use crate::notice::{Notice, Why};
use crate::ready::{Question, Ready};
use crate::time::Instant;

impl Membership {
    pub(crate) fn connected(
        &mut self,
        now: Instant,
        to: NodeName,
        visible: bool,
        ready: &mut Ready,
    ) {
        if to == self.me.member.node || self.peers.get(&to).is_some_and(|peer| peer.link.is_some())
        {
            return;
        }
        if self.peers.get(&to).is_none() && !self.ensure_capacity(ready) {
            self.warn(now, Diagnostic::TooManyNodes);
            return;
        }
        let peer = self.peers.get_or_insert(&to);
        peer.link = Some(Link {
            since: now,
            visible,
            sends_first_hello: false,
            introduced: false,
            acked: false,
            creation: None,
            refused: false,
        });
        peer.hello_attempts = 0;
        if let Some(suspicion) = &mut peer.suspicion {
            // Only new traffic on this connection is evidence for a suspect, so discard the
            // previous connection's counter.
            suspicion.baseline = None;
            ready.questions.push(Question::Sample { node: to.clone() });
        }
        self.on_hello_timer(now, to.clone(), ready);
        self.resend_probes(now, &to, ready);
    }

    /// This node is the hidden side of its connection to `from`, and wants to join the cluster.
    pub(crate) fn hidden(&mut self, now: Instant, from: NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let visitor = peer.is_visitor();
        if let Some(link) = &mut peer.link {
            link.sends_first_hello = true;
        }
        if visitor {
            self.on_hello_timer(now, from, ready);
        }
    }

    /// Handles a message received on the connection to `from`.
    pub(crate) fn received(
        &mut self,
        now: Instant,
        from: NodeName,
        message: Message,
        ready: &mut Ready,
    ) {
        let Some(link) = self.peers.get(&from).and_then(|peer| peer.link.as_ref()) else {
            return self.ignore(from, Why::NotConnected, ready);
        };
        let was_refused = link.refused;
        match &message.body {
            Body::Hello(hello) | Body::Welcome(hello) if hello.node != from => {
                let claimed = hello.node.clone();
                return self.ignore(from, Why::NotTheSender { claimed }, ready);
            }
            Body::Hello(hello) | Body::Welcome(hello) if hello.cluster != self.me.cluster => {
                let refusal = self.me.message(Body::Refused {
                    cluster: self.me.cluster.clone(),
                });
                self.transmit(&from, &refusal, ready);
                return self.refused(now, &from, hello.cluster.clone(), ready);
            }
            Body::Refused { cluster } if *cluster == self.me.cluster => {
                return self.ignore(from, Why::Stale, ready);
            }
            Body::Refused { cluster } => {
                return self.refused(now, &from, cluster.clone(), ready);
            }
            _ if !self.me.is_same_cluster(&message) => {
                // The sender assumes that this node is in its cluster. A hello makes both sides
                // exchange cluster identifiers.
                self.metrics.ignored += 1;
                if !was_refused {
                    self.send_hello(Body::Hello, &from, ready);
                }
                return;
            }
            Body::Hello(_) | Body::Welcome(_) | Body::Leave | Body::Gossip => {}
            Body::Ping { .. } | Body::Ack { .. } | Body::PingReq { .. } | Body::Nack { .. } => {}
            Body::Digest { .. } | Body::Table { .. } => {}
        }
        if !self.update_sender(now, &from, &message, ready) {
            if matches!(message.body, Body::Hello(_)) {
                // The welcome informs the sender that its name is a duplicate.
                self.send_hello(Body::Welcome, &from, ready);
            }
            return;
        }
        let table = matches!(message.body, Body::Table { .. });
        let incarnation = self.me.member.incarnation;
        for update in message.updates {
            match table {
                true => self.handle_entry(now, &from, update, ready),
                false => self.handle_update(now, update, ready),
            }
        }
        for broadcast in message.broadcasts {
            self.handle_broadcast(now, broadcast, ready);
        }
        let expects_reply = matches!(message.body, Body::Hello(_) | Body::Ping { .. });
        if self.me.member.incarnation != incarnation && !expects_reply {
            // This node just refuted the sender's view of it, so send the refutation immediately.
            self.send(now, &from, Body::Gossip, ready);
        }
        match message.body {
            // Reply to a stale hello too, so that the sender learns which incarnation to supersede.
            Body::Hello(_) => self.send_hello(Body::Welcome, &from, ready),
            Body::Welcome(_) | Body::Refused { .. } | Body::Leave | Body::Gossip => {}
            Body::Ping { number } => {
                self.send(now, &from, self.me.ack(number), ready);
            }
            Body::Ack {
                number,
                creation,
                incarnation,
            } => self.acked(now, &from, number, creation, incarnation, ready),
            Body::PingReq { number, node } => self.probe_for(now, from, number, node, ready),
            Body::Nack { number } => self.nacked(&from, number),
            Body::Digest {
                members,
                broadcasts,
            } => self.handle_digest(now, from, &members, broadcasts, ready),
            Body::Table {
                requested,
                broadcasts,
            } => {
                self.handle_table(now, from, requested, broadcasts, ready);
            }
        }
    }

    /// Merges a message's creation and incarnation into the sender's state. Returns `false` if the
    /// connection is bound to another creation of that name.
    fn update_sender(
        &mut self,
        now: Instant,
        from: &NodeName,
        message: &Message,
        ready: &mut Ready,
    ) -> bool {
        let hello = match &message.body {
            Body::Hello(hello) | Body::Welcome(hello) => Some(hello),
            _ => None,
        };
        let Some(peer) = self.peers.get_mut(from) else {
            return false;
        };
        peer.last_seen = now;
        let before = peer.held();
        let Some(link) = &mut peer.link else {
            return false;
        };
        let creation = *link.creation.get_or_insert(message.creation);
        let same = creation == message.creation;
        link.acked |= link.introduced && matches!(message.body, Body::Ack { .. });
        if hello.is_some() {
            link.introduced |= same;
            link.refused = false;
            peer.hello_attempts = 0;
            self.timers.cancel(&Timer::Hello(from.clone()));
        } else if before.is_none() && message.body == Body::Leave {
            // The sender is leaving before it became a member here, so it needs no hello.
            link.introduced = true;
            self.timers.cancel(&Timer::Hello(from.clone()));
        } else if before.is_none() {
            // The sender is unknown or was forgotten. A hello exchange supplies its details.
            link.introduced = false;
            self.timers.set_if_earlier(Timer::Hello(from.clone()), now);
        }
        if same {
            self.on_challenge_reply(now, from, ready);
        }
        let kind = hello.map(|hello| hello.kind);
        let known = self.member(from).map(|member| member.kind);
        if let Some(kind) = kind.or(known.filter(|kind| *kind != Kind::Plain)) {
            let is_introduction =
                hello.is_some() || before.is_some_and(|held| held.creation != message.creation);
            let update = Update {
                node: from.clone(),
                creation: message.creation,
                incarnation: message.incarnation,
                kind,
                claim: match message.body {
                    Body::Leave => Claim::Left,
                    _ => Claim::Alive,
                },
                metadata: hello.map(|hello| hello.metadata.clone()),
            };
            let is_leaving = update.claim == Claim::Left;
            if is_introduction || is_leaving || !self.has_mutation(Mutation::NoSenderIncarnation) {
                self.compare_sender(now, from, update, &message.body, ready);
            }
        }
        if let Some(held) = hello.and_then(|hello| hello.held) {
            let incarnation = self.me.member.incarnation;
            self.handle_peer_view(now, from, held, ready);
            let is_hello = matches!(message.body, Body::Hello(_));
            if self.me.member.incarnation != incarnation && !is_hello {
                // This node just refuted the sender's view of it, so notify it immediately. The
                // sender of a hello gets a welcome anyway.
                self.send_hello(Body::Hello, from, ready);
            }
        }
        if hello.is_some() && before.is_none_or(|held| held.status == Status::Dead) {
            self.sync_new_member(now, from, before.is_some(), ready);
        }
        same
    }

    /// Compares the sender's explicit or implied update about itself with the local view.
    fn compare_sender(
        &mut self,
        now: Instant,
        from: &NodeName,
        update: Update,
        body: &Body,
        ready: &mut Ready,
    ) {
        let Some(held) = self
            .member(from)
            .filter(|held| merge::compare(&update, held, self.mutation).is_lt())
        else {
            return self.handle_update(now, update, ready);
        };
        let (status, same) = (held.status, held.creation == update.creation);
        match body {
            // The welcome or the next hello carries the local view of the sender.
            Body::Hello(_) | Body::Welcome(_) => self.ignore(from.clone(), Why::Stale, ready),
            // The ack carries the local view.
            Body::Ping { .. } if status != Status::Alive => {}
            // A member that left needs no reminder.
            _ if status == Status::Left && same => {}
            _ => self.send_correction(now, from, ready),
        }
    }

    /// Replies to a message received after leaving, whose sender missed the leave message.
    pub(crate) fn received_late(&mut self, from: &NodeName, message: &Message, ready: &mut Ready) {
        let expects_reply = matches!(message.body, Body::Hello(_) | Body::Ping { .. });
        if expects_reply && self.me.is_same_cluster(message) {
            self.refute_after_leave(message);
            let leave = self.me.message(Body::Leave);
            self.transmit(from, &leave, ready);
        }
    }

    /// Announces a graceful leave to every member, and cancels all timers.
    pub(crate) fn leave(&mut self, ready: &mut Ready) {
        let leave = self.me.message(Body::Leave);
        let linked = |peer: &super::Peer| {
            peer.link.is_some() && peer.live_member().is_some() && !peer.is_plain()
        };
        let names: Vec<NodeName> = self
            .peers
            .iter()
            .filter(|(_, peer)| linked(peer))
            .map(|(name, _)| name.clone())
            .collect();
        if !self.has_mutation(Mutation::SilentLeave) {
            for name in names {
                self.transmit(&name, &leave, ready);
            }
        }
        self.me.leave();
        self.peers.clear();
        self.timers.clear();
        ready.notices.push(Notice::Left(self.me.member.clone()));
    }

    /// Rejects `from` as a member, because it belongs to another cluster.
    fn refused(&mut self, now: Instant, from: &NodeName, cluster: String, ready: &mut Ready) {
        self.timers.cancel(&Timer::Hello(from.clone()));
        if self
            .peers
            .get(from)
            .is_some_and(|peer| peer.live_member().is_some())
        {
            self.declare_dead(now, from, ready);
        }
        let Some(link) = self.peers.get_mut(from).and_then(|peer| peer.link.as_mut()) else {
            return;
        };
        if !link.refused {
            link.refused = true;
            ready.notices.push(Notice::Refused {
                node: from.clone(),
                cluster,
            });
        }
    }

    /// Sends a hello to a node that has not replied, and schedules a retry. Skips hidden nodes that
    /// may be tools.
    pub(super) fn on_hello_timer(&mut self, now: Instant, name: NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get(&name) else {
            return;
        };
        if peer.is_visitor() {
            return;
        }
        if peer.is(Status::Dead) && peer.link.is_none() && self.has_mutation(Mutation::NoReconnect)
        {
            return;
        }
        if peer
            .link
            .as_ref()
            .is_some_and(|link| link.introduced || link.refused)
        {
            return;
        }
        self.send_hello(Body::Hello, &name, ready);
        self.probe_silent_node(&name, ready);
        self.schedule_hello(now, name);
    }

    pub(super) fn schedule_hello(&mut self, now: Instant, name: NodeName) {
        let Some(peer) = self.peers.get_mut(&name) else {
            return;
        };
        let delay = self
            .timing
            .greet_first
            .doubled(peer.hello_attempts, self.timing.greet_max);
        peer.hello_attempts = peer.hello_attempts.saturating_add(1);
        let at = (now + self.random.jitter(delay)).max(peer.backoff_until);
        self.timers.set(Timer::Hello(name), at);
    }

    fn send_hello(&mut self, body: fn(Hello) -> Body, to: &NodeName, ready: &mut Ready) {
        let held = self.peers.get(to).and_then(super::Peer::held);
        let message = self.me.message(body(self.me.hello(held)));
        self.transmit(to, &message, ready);
    }

    pub(crate) fn ignore(&mut self, from: NodeName, reason: Why, ready: &mut Ready) {
        self.metrics.ignored += 1;
        ready.notices.push(Notice::Ignored { from, why: reason });
    }
}
