//! Determines whether a disconnected node has died.
//!
//! When an OS process is killed, its host closes its connections and refuses new ones. The driver
//! therefore runs a *host check*, and a refused connection counts as a death, which the member may
//! refute like any other. Other causes (a cut cable, a peer that closed only this connection, a
//! node that is slow to accept) produce no refusal. The member is then probed, and suspected if no
//! member can reach it. A host check that times out is retried until the host responds, which shows
//! that the network has healed.

use super::member::{Kind, Status};
use super::peer::HostCheck;
use super::{Membership, Timer};
use crate::identity::NodeName;
use crate::mutation::Mutation;
use crate::ready::{Ready, Task};
use crate::time::{Duration, Instant};

/// Minimum lifetime of a stable connection, as a multiple of the dial backoff. The peer's backoff
/// may be as long as this node's, or twice as long.
const STEADY: u64 = 4;

/// Time within which a reachable host responds. A later response indicates a healed partition.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// How long the first host check watches an accepted connection. A process with thousands of
/// sockets, or under load, closes its listener long after its connections.
const FIRST_LINGER: Duration = Duration::from_millis(500);

/// Linger time of retried checks. Short, because healing a partition waits for their result.
const LINGER: Duration = Duration::from_millis(20);

/// Minimum retry delay for a host check. The delay grows to a thirtieth of the outage so far, so it
/// adds little to a long partition, and a permanently dead host costs almost nothing.
const PAUSE: Duration = Duration::from_millis(500);
const SHARE: u64 = 30;
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

impl Membership {
    /// Handles a closed connection.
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
            // The known instance disconnected, so it can no longer reply to the challenge.
            self.timers.cancel(&Timer::Challenge(from.clone()));
            self.hear(now, update, ready);
        }
        if let Some(member) = self.member(&from) {
            let here = matches!(member.status, Status::Alive | Status::Suspect);
            // This disconnect is no evidence about a newer instance that peers reported meanwhile.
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
                // Do not gossip a contested verdict, because this node may be at fault. The
                // isolated side loses its connections when the partition heals. OTP's `global` then
                // briefly closes connections within the other side, whose members would accept
                // reports of each other's deaths.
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

    /// Whether a node is in dial backoff because its connection is flapping. Without the backoff,
    /// two nodes with the same name would replace each other's connections forever.
    pub(crate) fn rests(&self, now: Instant, name: &NodeName) -> bool {
        self.peers.rests(now, name)
    }

    /// Declares a member dead, because its host refuses connections. Newer instances are
    /// unaffected.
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

    /// Starts a host check for the node instance that disconnected.
    fn ask_host(&self, node: NodeName, linger: Duration, ready: &mut Ready) {
        if let Some(HostCheck { creation, .. }) = self.question(&node) {
            ready.tasks.push(Task::AskHost {
                node,
                creation,
                linger,
            });
        }
    }

    /// Retries a host check that timed out.
    pub(super) fn ask_host_again(&self, node: NodeName, ready: &mut Ready) {
        self.ask_host(node, LINGER, ready);
    }

    /// Schedules a retry of a host check that timed out.
    pub(crate) fn silent(&mut self, now: Instant, name: NodeName) {
        if let Some(HostCheck { since, .. }) = self.question(&name) {
            let share = Duration::from_micros(now.since(since).as_micros() / SHARE);
            let pause = share.clamp(PAUSE, LONGEST_PAUSE);
            self.timers.set(Timer::AskHost(name), now + pause);
        }
    }

    /// The pending host check for a node, or `None` once it has reconnected.
    fn question(&self, name: &NodeName) -> Option<HostCheck> {
        let peer = self.peers.get(name).filter(|peer| peer.link.is_none())?;
        peer.asked
    }

    /// Sends a hello immediately, regardless of backoff, when an unreachable host responds again.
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
