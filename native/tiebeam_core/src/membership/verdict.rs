//! Suspicion outcomes: the member recovers, is declared dead, or the verdict is contested.
//!
//! Each suspicion ends with two direct pings. If confirmations end it immediately, the verdict
//! waits for one probe timeout.
//!
//! A suspicion alone never closes a connection. When it times out, a disconnected member is
//! declared dead. A connected member is evicted only if all of these hold:
//!
//! - This node has heard from a majority of the last stable view since the suspicion began.
//!   Otherwise it may be partitioned itself.
//! - The connection has received nothing since the suspicion began, despite a `net_kernel` probe.
//!   Any traffic proves that the node is alive.
//! - Local health is good, and this node has not stalled recently.
//! - All plain members are connected, so that they can be made to disconnect too. If a single node
//!   disconnects a live one, OTP's `global` breaks up the mesh (kernel:
//!   `prevent_overlapping_partitions`).
//!
//! Otherwise the verdict is contested: the member remains a suspect until OTP's net tick timeout
//! closes the connection, and is evaluated again after each minimum suspicion timeout. The same
//! rules apply when a peer declares a connected member dead. A dead member is therefore
//! disconnected, or about to be.

use alloc::vec::Vec;

use super::member::{Kind, Status};
use super::{Membership, Timer};
use crate::identity::NodeName;
use crate::membership::message::{Claim, Update};
use crate::membership::mutation::Mutation;
use crate::notice::{Contest, Notice};
use crate::ready::{Question, Ready, Task};
use crate::time::Instant;

/// Maximum local health multiplier at which a node may evict others.
const MAX_HEALTHY_MULTIPLIER: u32 = 2;

/// Number of reporters required to declare a plain node dead.
const MIN_REPORTERS: usize = 2;

/// The evidence for a verdict.
#[derive(Debug, Clone, Copy)]
struct Evidence {
    allowed: bool,
    majority: bool,
    silent: bool,
    is_healthy: bool,
    reachable: bool,
}

impl Evidence {
    /// The strongest reason against an eviction.
    const fn objection(self) -> Option<Contest> {
        if !self.allowed {
            Some(Contest::Off)
        } else if !self.majority {
            Some(Contest::Minority)
        } else if !self.silent {
            Some(Contest::Heard)
        } else if !self.is_healthy {
            Some(Contest::Unhealthy)
        } else if !self.reachable {
            Some(Contest::Unreachable)
        } else {
            None
        }
    }
}

impl Membership {
    /// Samples the connection's receive counter as the baseline for the verdict, and probes the
    /// suspect.
    pub(super) fn sample_baseline(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get(name) else {
            return;
        };
        let (linked, plain) = (peer.link.is_some(), peer.is_plain());
        if linked {
            ready
                .questions
                .push(Question::Sample { node: name.clone() });
        }
        if plain {
            // Every connected member probes immediately. A reply to any of them refutes the
            // suspicion.
            let number = self.probes.next_number();
            self.send_probe(now, name, number, ready);
        } else if linked {
            self.probe_kernel(name, ready);
        }
    }

    /// Probes the `net_kernel` of a connected member that no longer acks pings. Its cluster process
    /// may have [exited](Self::on_core_stopped) or hung while the node is alive. The reply then
    /// shows up as traffic, which prevents an eviction.
    fn probe_kernel(&mut self, name: &NodeName, ready: &mut Ready) {
        let probe = self.probes.next_number();
        ready.tasks.push(Task::Observe {
            node: name.clone(),
            probe,
        });
    }

    /// Handles a suspect whose node is alive but no longer runs Tiebeam. Treats it as having left:
    /// its connection would never close to resolve the suspicion, and its names would remain.
    pub(crate) fn on_core_stopped(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        let suspect = self
            .peers
            .get(name)
            .filter(|peer| peer.suspicion.is_some() && !peer.is_plain());
        if let Some(mut update) = suspect.and_then(|peer| self.update_of(peer)) {
            update.claim = Claim::Left;
            self.handle_update(now, update, ready);
        }
    }

    /// Sends a final ping before the deadline, which informs the suspect of the suspicion.
    pub(super) fn last_call(&mut self, now: Instant, name: NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(&name) else {
            return;
        };
        let Some(suspicion) = &mut peer.suspicion else {
            return;
        };
        let (first, since) = (!suspicion.final_pings_sent, suspicion.since());
        suspicion.final_pings_sent = true;
        if first && self.evict && peer.link.is_some() {
            self.ping_silent_members(now, &name, since, ready);
        }
        if !self.has_mutation(Mutation::NoLastCall) {
            let number = self.probes.next_number();
            self.send_probe(now, &name, number, ready);
        }
        self.schedule_last_call(now, name);
    }

    /// Pings the members not heard from since a suspicion began. Eviction requires fresh contact
    /// with a majority: right after a partition, the other side is still listed as alive.
    fn ping_silent_members(
        &mut self,
        now: Instant,
        name: &NodeName,
        since: Instant,
        ready: &mut Ready,
    ) {
        let quiet = |peer: &super::Peer| {
            peer.is(Status::Alive) && peer.link.is_some() && peer.last_seen < since
        };
        let all = self
            .peers
            .iter()
            .filter(|(other, peer)| *other != name && quiet(peer));
        let all: Vec<NodeName> = all.map(|(other, _)| other.clone()).collect();
        for other in all {
            let number = self.probes.next_number();
            self.send_probe(now, &other, number, ready);
        }
    }

    /// Handles a suspicion timeout.
    pub(super) fn verdict(&mut self, now: Instant, name: NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(&name) else {
            return;
        };
        let linked = peer.link.is_some();
        let Some(suspicion) = &mut peer.suspicion else {
            return;
        };
        if !suspicion.final_pings_sent && (linked || !suspicion.declared_dead) {
            // Confirmations shortened the timeout so much that the final ping was skipped.
            let at = now + self.timing.probe_timeout;
            self.last_call(now, name.clone(), ready);
            return self.timers.set(Timer::Verdict(name), at);
        }
        if linked {
            suspicion.awaiting_sample = true;
            ready.questions.push(Question::Sample { node: name });
        } else {
            self.decide_verdict(now, &name, None, ready);
        }
    }

    /// Handles a peer's report that a member is dead.
    pub(super) fn handle_dead(&mut self, now: Instant, update: &Update, ready: &mut Ready) {
        let name = &update.node;
        let Some(status) = self.member(name).map(|member| member.status) else {
            return;
        };
        let linked = self.peers.get(name).is_some_and(|peer| peer.link.is_some());
        match status {
            Status::Dead | Status::Left => {
                self.change(now, name, Status::Dead);
                self.set_incarnation(update);
            }
            Status::Alive | Status::Suspect if !linked => {
                self.set_incarnation(update);
                self.declare_dead(now, name, ready);
            }
            Status::Alive => {
                let reporter = self.me.member.node.clone();
                self.suspect(now, name, update.incarnation, reporter);
                if let Some(member) = self.member(name) {
                    ready.notices.push(Notice::Suspect(member.clone()));
                }
                self.sample_baseline(now, name, ready);
                self.record_death_report(now, update);
            }
            Status::Suspect => {
                let suspicion = self.peers.suspicion(name);
                let declared_dead = suspicion.is_some_and(|suspicion| suspicion.declared_dead);
                // A contested suspect was heard recently, so it gets its full timeout regardless of
                // peer reports.
                let contested = suspicion.is_some_and(|suspicion| suspicion.contested.is_some());
                if !declared_dead {
                    self.set_incarnation(update);
                    self.record_death_report(now, update);
                    if !contested {
                        self.verdict(now, name.clone(), ready);
                    }
                }
            }
        }
    }

    fn record_death_report(&mut self, now: Instant, update: &Update) {
        if let Some(suspicion) = self.peers.suspicion_mut(&update.node) {
            suspicion.declared_dead = true;
        }
        self.schedule_verdict(now, &update.node);
        self.spread(now, update.clone());
    }

    fn set_incarnation(&mut self, update: &Update) {
        let peer = self.peers.get_mut(&update.node);
        if let Some(member) = peer.and_then(|peer| peer.member.as_mut()) {
            member.incarnation = member.incarnation.max(update.incarnation);
        }
    }

    /// Handles the driver's sample of a connection's receive counter.
    pub(crate) fn sampled(
        &mut self,
        now: Instant,
        name: &NodeName,
        received: Option<u64>,
        ready: &mut Ready,
    ) {
        let Some(suspicion) = self.peers.suspicion_mut(name) else {
            return;
        };
        if suspicion.awaiting_sample {
            self.decide_verdict(now, name, received, ready);
        } else if suspicion.baseline.is_none() {
            suspicion.baseline = Some(received);
        }
    }

    /// Declares a suspect dead, or contests the verdict.
    fn decide_verdict(
        &mut self,
        now: Instant,
        name: &NodeName,
        received: Option<u64>,
        ready: &mut Ready,
    ) {
        let Some(peer) = self.peers.get(name) else {
            return;
        };
        let (Some(suspicion), Some(member)) = (&peer.suspicion, &peer.member) else {
            return;
        };
        let (linked, since) = (peer.link.is_some(), suspicion.since());
        // A plain node's failure needs confirmation by a second member. If no other member could
        // probe it, a closed connection is enough.
        let others = linked
            || self
                .peers
                .iter()
                .any(|(_, peer)| peer.live_member().is_some() && !peer.is_plain());
        let unconfirmed = member.kind == Kind::Plain
            && others
            && suspicion.reporters() < MIN_REPORTERS
            && !suspicion.declared_dead
            && !self.has_mutation(Mutation::OneGuardian);
        let silent = suspicion.baseline == Some(received) || received.is_none();
        let evidence = Evidence {
            allowed: self.evict,
            majority: self.peers.has_majority_contact(since)
                || self.has_mutation(Mutation::EvictWithoutMajority),
            silent: silent || self.has_mutation(Mutation::EvictHeard),
            is_healthy: (self.health.multiplier() <= MAX_HEALTHY_MULTIPLIER
                && !self.stalls.stalled_within(now, self.suspicion_min()))
                || self.has_mutation(Mutation::EvictUnhealthy),
            reachable: self.plain_reachable(name),
        };
        let objection = match unconfirmed {
            true => Some(Contest::Alone),
            false if linked => evidence.objection(),
            false => None,
        };
        match objection {
            Some(reason) => {
                if silent {
                    self.timed_out.push(name.clone());
                }
                self.contest(now, name, received, reason, ready);
            }
            None => {
                self.declare_dead(now, name, ready);
                if linked {
                    self.evict(name, since, ready);
                }
            }
        }
    }

    fn contest(
        &mut self,
        now: Instant,
        name: &NodeName,
        received: Option<u64>,
        reason: Contest,
        ready: &mut Ready,
    ) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let (Some(suspicion), Some(member)) = (&mut peer.suspicion, &peer.member) else {
            return;
        };
        if suspicion.contested != Some(reason) {
            self.metrics.contested += 1;
            ready.notices.push(Notice::Contested {
                member: member.clone(),
                reason,
            });
        }
        let runs_core = peer.link.is_some() && member.kind != Kind::Plain;
        suspicion.restart(now, received, reason);
        self.schedule_verdict(now, name);
        if runs_core {
            self.probe_kernel(name, ready);
        }
    }

    pub(super) fn declare_dead(&mut self, now: Instant, name: &NodeName, ready: &mut Ready) {
        self.change(now, name, Status::Dead);
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let linked = peer.link.is_some();
        let Some(member) = &peer.member else {
            return;
        };
        let update = Update {
            node: name.clone(),
            creation: member.creation,
            incarnation: member.incarnation,
            kind: member.kind,
            claim: Claim::Dead,
            metadata: None,
        };
        ready.notices.push(Notice::Down(member.clone()));
        self.metrics.deaths += 1;
        self.spread(now, update);
        if !linked {
            self.schedule_hello(now, name.clone());
        }
    }

    /// Closes the connection to a dead member, suspected since `since`, and makes plain nodes close
    /// theirs, because they do not learn of the death.
    ///
    /// Every guardian of a plain node sends the request, because any one may have lost its own
    /// connection to the dead member, or contest the verdict. Guardians are chosen among the
    /// members heard from since `since`: right after a partition, the usual ones may be on the
    /// other side and still listed as alive.
    fn evict(&mut self, name: &NodeName, since: Instant, ready: &mut Ready) {
        self.metrics.evictions += 1;
        for (at, peer) in self.plain(name) {
            let guardians = self.guardians_among(at, |peer| peer.last_seen >= since);
            if peer.link.is_some() && guardians.contains(&self.me.member.node) {
                ready.tasks.push(Task::EvictAt {
                    at: at.clone(),
                    node: name.clone(),
                });
            }
        }
        ready.tasks.push(Task::Evict { node: name.clone() });
    }

    /// Whether all plain members except `name` can be notified of an eviction. A suspect one need
    /// not be connected, because it would not reach the others either.
    fn plain_reachable(&self, name: &NodeName) -> bool {
        self.plain(name).all(|(_, peer)| {
            let suspect = peer.suspicion.is_some();
            peer.link.is_some() || suspect
        })
    }

    /// The plain members, except `name`.
    fn plain<'a>(
        &'a self,
        name: &'a NodeName,
    ) -> impl Iterator<Item = (&'a NodeName, &'a super::Peer)> {
        let others = self.peers.iter().filter(move |(other, _)| *other != name);
        others.filter(|(_, peer)| peer.is_plain() && peer.live_member().is_some())
    }
}
