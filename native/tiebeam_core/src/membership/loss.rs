//! Lost connections: whether the node at the other end has died.
//!
//! When a process is killed, its host closes its connections and refuses new ones. So the driver asks the host, and a
//! refusal counts as a death, which the member may refute like any other. A connection that ends for another reason (a
//! cut cable, a peer that closed only this one, a node that is slow to accept) brings no refusal. Then the member is
//! probed, and suspected if no member can reach it. A silent host is asked until it answers, which shows that the
//! network is open again.

use super::member::{Kind, Status};
use super::peer::HostCheck;
use super::{Membership, Timer};
use crate::identity::NodeName;
use crate::mutation::Mutation;
use crate::ready::{Ready, Task};
use crate::time::{Duration, Instant};

/// The number of dial pauses that a connection must last, or it counts as short. The other side may have paused for as
/// long as this node, or for twice as long.
const STEADY: u64 = 4;

/// The time in which a host answers if the network is open. A later answer shows that the network was closed before.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// How long the first question watches an accepted connection. A process with thousands of sockets, or on a busy
/// machine, closes its port long after its connections.
const FIRST_LINGER: Duration = Duration::from_millis(500);

/// The same time for later questions. They follow a silence, and the healing of a cut waits for their answer.
const LINGER: Duration = Duration::from_millis(20);

/// The pause before a silent host is asked again: short at first, later a thirtieth of the time for which it has been
/// silent. So a network that was cut for long heals in little more time, and a machine that is gone for good costs
/// nothing.
const PAUSE: Duration = Duration::from_millis(500);
const SHARE: u64 = 30;
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

impl Membership {
    /// Handles the end of a node's connection.
    pub(crate) fn disconnected(&mut self, now: Instant, from: NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let Some(link) = peer.link.take() else {
            return;
        };
        let timing = &self.timing;
        let pause = timing.greet_first.doubled(peer.short, timing.greet_max);
        peer.short = match now.since(link.since) < pause.times(STEADY) {
            true => peer.short.saturating_add(1),
            false => 0,
        };
        // A single short connection may be an accident.
        let rests = peer.short > 1;
        peer.greetings = peer.short.saturating_sub(1);
        peer.conflict = None;
        self.tables.stop(&from);
        self.timers.cancel(&Timer::Greet(from.clone()));
        self.timers.cancel(&Timer::AskHost(from.clone()));
        let suspicion = peer.suspicion.as_ref();
        let contested = suspicion.is_some_and(|suspicion| suspicion.contested.is_some());
        let decides = contested
            || suspicion.is_some_and(|suspicion| suspicion.condemned || suspicion.on_trial);
        if let Some(update) = peer.challenge.take() {
            // The known node lost its connection and cannot answer the challenge any more.
            self.timers.cancel(&Timer::Challenge(from.clone()));
            self.hear(now, update, ready);
        }
        if let Some(member) = self.member(&from) {
            let here = matches!(member.status, Status::Alive | Status::Suspect);
            // The end of this connection says nothing about a later life of the name that others reported meanwhile.
            let same = member.kind == Kind::Plain || link.creation == Some(member.creation);
            let question = (same && member.status != Status::Left).then_some(HostCheck {
                creation: member.creation,
                since: now,
            });
            if let Some(peer) = self.peers.get_mut(&from) {
                peer.asked = question;
            }
            self.ask_host(from.clone(), FIRST_LINGER, ready);
            if here && (decides || self.is(Mutation::NodedownIsDeath)) {
                self.die(now, &from, ready);
                // A contested verdict is not passed on, because the fault may lie with this node. The side that was
                // cut off loses its connections when the network heals. OTP's `global` then closes those within the
                // other side for a moment, where the members would believe each other's deaths.
                if contested && !self.is(Mutation::ContestedDeathSpreads) {
                    self.gossip.updates.remove(&from);
                }
            } else if here {
                self.probe(now, from.clone(), ready);
            }
        }
        let Some(peer) = self.peers.get(&from) else {
            return;
        };
        match &peer.member {
            None if !peer.seed => self.peers.remove(&from),
            Some(member) if !peer.seed && member.status == Status::Left => {}
            Some(_) | None => self.schedule_greeting(now, from.clone()),
        }
        if rests {
            let greeted = self.timers.at(&Timer::Greet(from.clone()));
            self.peers.rest(&from, greeted.unwrap_or(now));
        }
    }

    /// Whether a node must not be dialled yet, because its last connections ended as soon as they came up. Without this
    /// pause, two running nodes with one name would take each other's connections without end.
    pub(crate) fn rests(&self, now: Instant, name: &NodeName) -> bool {
        self.peers.rests(now, name)
    }

    /// Declares a member dead, because its host refuses connections. A later life of the name is not affected.
    pub(crate) fn gone(&mut self, now: Instant, name: &NodeName, creation: u32, ready: &mut Ready) {
        let Some(peer) = self.peers.get(name) else {
            return;
        };
        let meant = peer
            .here()
            .is_some_and(|member| member.creation == creation);
        if meant && peer.link.is_none() && !self.is(Mutation::NoHostAsked) {
            self.die(now, name, ready);
        }
    }

    /// Asks the host of a lost member whether the life that was connected still runs.
    fn ask_host(&self, node: NodeName, linger: Duration, ready: &mut Ready) {
        if let Some(HostCheck { creation, .. }) = self.question(&node) {
            ready.tasks.push(Task::AskHost {
                node,
                creation,
                linger,
            });
        }
    }

    /// Asks a host that was silent.
    pub(super) fn ask_host_again(&self, node: NodeName, ready: &mut Ready) {
        self.ask_host(node, LINGER, ready);
    }

    /// Waits before it asks a silent host again.
    pub(crate) fn silent(&mut self, now: Instant, name: NodeName) {
        if let Some(HostCheck { since, .. }) = self.question(&name) {
            let share = Duration::from_micros(now.since(since).as_micros() / SHARE);
            let pause = share.clamp(PAUSE, LONGEST_PAUSE);
            self.timers.set(Timer::AskHost(name), now + pause);
        }
    }

    /// The question to the host of a lost node; `None` once the node is connected again.
    fn question(&self, name: &NodeName) -> Option<HostCheck> {
        let peer = self.peers.get(name).filter(|peer| peer.link.is_none())?;
        peer.asked
    }

    /// Greets a lost node at once, however long the pause has grown, if its host had been silent and answers again.
    pub(crate) fn reachable(&mut self, now: Instant, name: &NodeName) {
        let late = |question: HostCheck| now.since(question.since) >= ANSWER_TIME;
        let lost = self
            .peers
            .get(name)
            .is_some_and(|peer| !peer.is(Status::Left));
        if lost && self.question(name).is_some_and(late) {
            self.timers.hasten(Timer::Greet(name.clone()), now);
        }
    }
}
