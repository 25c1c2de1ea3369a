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
use crate::membership::mutation::Mutation;
use crate::ready::{Ready, Task};
use crate::time::{Duration, Instant};

/// Minimum lifetime of a stable connection, as a multiple of the dial backoff. The peer's backoff
/// may be as long as this node's, or twice as long.
const STABLE_FACTOR: u64 = 4;

/// Time within which a reachable host responds. A later response indicates a healed partition.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the first host check watches an accepted connection. A process with thousands of
/// sockets, or under load, closes its listener long after its connections.
const FIRST_LINGER: Duration = Duration::from_millis(500);

/// Linger time of retried checks. Short, because healing a partition waits for their result.
const LINGER: Duration = Duration::from_millis(20);

/// Minimum retry delay for a host check. The delay grows to a thirtieth of the outage so far, so it
/// adds little to a long partition, and a permanently dead host costs almost nothing.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const RETRY_DIVISOR: u64 = 30;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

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
        let delay = timing
            .greet_first
            .doubled(peer.short_connections, timing.greet_max);
        peer.short_connections = match now.since(link.since) < delay.times(STABLE_FACTOR) {
            true => peer.short_connections.saturating_add(1),
            false => 0,
        };
        // A single short connection may be an accident.
        let in_backoff = peer.short_connections > 1;
        peer.hello_attempts = peer.short_connections.saturating_sub(1);
        peer.rival = None;
        self.tables.stop(&from);
        self.timers.cancel(&Timer::Hello(from.clone()));
        self.timers.cancel(&Timer::CheckHost(from.clone()));
        let suspicion = peer.suspicion.as_ref();
        let contested = suspicion.is_some_and(|suspicion| suspicion.contested.is_some());
        let is_decisive = contested
            || suspicion
                .is_some_and(|suspicion| suspicion.declared_dead || suspicion.awaiting_sample);
        if let Some(update) = peer.challenge.take() {
            // The known instance disconnected, so it can no longer reply to the challenge.
            self.timers.cancel(&Timer::Challenge(from.clone()));
            self.handle_update(now, update, ready);
        }
        if let Some(member) = self.member(&from) {
            let is_live = matches!(member.status, Status::Alive | Status::Suspect);
            // This disconnect is no evidence about a newer instance that peers reported meanwhile.
            let same = member.kind == Kind::Plain || link.creation == Some(member.creation);
            let query = (same && member.status != Status::Left).then_some(HostCheck {
                creation: member.creation,
                since: now,
            });
            if let Some(peer) = self.peers.get_mut(&from) {
                peer.host_check = query;
            }
            self.check_host(from.clone(), FIRST_LINGER, ready);
            if is_live && (is_decisive || self.has_mutation(Mutation::NodedownIsDeath)) {
                self.declare_dead(now, &from, ready);
                // Do not gossip a contested verdict, because this node may be at fault. The
                // isolated side loses its connections when the partition heals. OTP's `global` then
                // briefly closes connections within the other side, whose members would accept
                // reports of each other's deaths.
                if contested && !self.has_mutation(Mutation::ContestedDeathSpreads) {
                    self.gossip.updates.remove(&from);
                }
            } else if is_live {
                self.probe(now, from.clone(), ready);
            }
        }
        let Some(peer) = self.peers.get(&from) else {
            return;
        };
        match &peer.member {
            None if !peer.seed => self.peers.remove(&from),
            Some(member) if !peer.seed && member.status == Status::Left => {}
            Some(_) | None => self.schedule_hello(now, from.clone()),
        }
        if in_backoff {
            let hello_at = self.timers.at(&Timer::Hello(from.clone()));
            self.peers.back_off(&from, hello_at.unwrap_or(now));
        }
    }

    /// Whether a node is in dial backoff because its connection is flapping. Without the backoff,
    /// two nodes with the same name would replace each other's connections forever.
    pub(crate) fn in_backoff(&self, now: Instant, name: &NodeName) -> bool {
        self.peers.in_backoff(now, name)
    }

    /// Declares a member dead, because its host refuses connections. Newer instances are
    /// unaffected.
    pub(crate) fn on_host_refused(
        &mut self,
        now: Instant,
        name: &NodeName,
        creation: u32,
        ready: &mut Ready,
    ) {
        let Some(peer) = self.peers.get(name) else {
            return;
        };
        let same_instance = peer
            .live_member()
            .is_some_and(|member| member.creation == creation);
        if same_instance && peer.link.is_none() && !self.has_mutation(Mutation::NoHostAsked) {
            self.declare_dead(now, name, ready);
        }
    }

    /// Starts a host check for the node instance that disconnected.
    fn check_host(&self, node: NodeName, linger: Duration, ready: &mut Ready) {
        if let Some(HostCheck { creation, .. }) = self.host_check(&node) {
            ready.tasks.push(Task::AskHost {
                node,
                creation,
                linger,
            });
        }
    }

    /// Retries a host check that timed out.
    pub(super) fn retry_host_check(&self, node: NodeName, ready: &mut Ready) {
        self.check_host(node, LINGER, ready);
    }

    /// Schedules a retry of a host check that timed out.
    pub(crate) fn silent(&mut self, now: Instant, name: NodeName) {
        if let Some(HostCheck { since, .. }) = self.host_check(&name) {
            let share = Duration::from_micros(now.since(since).as_micros() / RETRY_DIVISOR);
            let delay = share.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
            self.timers.set(Timer::CheckHost(name), now + delay);
        }
    }

    /// The pending host check for a node, or `None` once it has reconnected.
    fn host_check(&self, name: &NodeName) -> Option<HostCheck> {
        let peer = self.peers.get(name).filter(|peer| peer.link.is_none())?;
        peer.host_check
    }

    /// Sends a hello immediately, regardless of backoff, when an unreachable host responds again.
    pub(crate) fn reachable(&mut self, now: Instant, name: &NodeName) {
        let is_overdue = |query: HostCheck| now.since(query.since) >= REPLY_TIMEOUT;
        let lost = self
            .peers
            .get(name)
            .is_some_and(|peer| !peer.is(Status::Left));
        if lost && self.host_check(name).is_some_and(is_overdue) {
            self.timers.set_if_earlier(Timer::Hello(name.clone()), now);
        }
    }
}
