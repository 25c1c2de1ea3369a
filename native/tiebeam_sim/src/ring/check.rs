//! The rules, checked against what really happens to each state and request.

use std::collections::BTreeMap;
use std::fmt;

use tiebeam_core::shutdown::STALL_TIMEOUT;
use tiebeam_core::{Duration, Instant};

use super::clients::Request;
use super::plan::{Scenario, Version};
use super::world::{NodeId, World};

/// A stop that makes no progress for this long has ended.
const MAX_STALL: Duration = Duration::from_secs(25);

/// A rule for moving work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// A state is lost only with a crash or a session, or when a stop has to give up. It is never
    /// outdated.
    States,
    /// The same holds for an accepted cast, and none is handled twice.
    Casts,
    /// Each such loss is reported.
    Reports,
    /// A key's casts are handled in order, and before its later calls.
    Order,
    /// In a graceful move, a request whose partition could serve does not fail.
    Availability,
    /// A stop ends within its grace period, and within 25 s of its last progress.
    Deadline,
    /// Each drain ends, and the ring ends up balanced.
    Convergence,
}

/// An observation that contradicts a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// The virtual time of the observation.
    pub at: Instant,
    /// The observation.
    pub details: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}: {}", self.rule, self.at, self.details)
    }
}

/// Why a host reports a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Crash,
    /// Its session has expired.
    LeaseLost,
    /// A timer has fired, or a state could not be taken.
    GaveUp,
    /// The node has no handoff.
    Stateless,
}

#[derive(Debug, Clone, Default)]
struct Slot {
    /// The version of the latest state.
    version: Option<u64>,
    is_reported_lost: bool,
    /// Until when its own work keeps it from serving.
    obstructed_until: Instant,
}

pub(super) struct Ledger {
    slots: Vec<Slot>,
    /// The accepted casts that are neither handled nor reported as lost, with their slots.
    casts: BTreeMap<u64, usize>,
    /// The latest request that was handled, by client and slot.
    handled: BTreeMap<(usize, usize), u64>,
    /// Since when all steps have been graceful, and some node has taken slots.
    pub calm_since: Option<Instant>,
}

impl Ledger {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            slots: vec![Slot::default(); slots],
            casts: BTreeMap::new(),
            handled: BTreeMap::new(),
            calm_since: None,
        }
    }
}

impl World {
    pub(super) fn violate(&mut self, rule: Rule, details: String) {
        if self.only_rule.is_some_and(|only| only != rule) {
            return;
        }
        let at = self.now;
        self.violation
            .get_or_insert(Violation { rule, at, details });
    }

    /// When a stop's backlogs give way to its states.
    fn backlog_deadline(&self) -> Duration {
        Duration::from_micros(self.plan.grace_period.as_micros() / 10 * 7)
    }

    /// Whether a loss is permitted. This looks at the faults, and not at the timers under test.
    fn may_lose(&self, node: NodeId, slot: usize, cause: Cause) -> bool {
        let host = &self.nodes[node];
        match (cause, &host.stop) {
            (Cause::Crash, _) => true,
            (Cause::LeaseLost, _) => self.silence.is_some_and(|(silent, _)| silent == node),
            (Cause::GaveUp, Some(stop)) => {
                self.now.since(stop.began) >= self.backlog_deadline()
                    || self.now.since(stop.progressed) >= STALL_TIMEOUT
                    || self.plan.scenario == Scenario::NoQuorum
                    || host.partitions.get(&slot).is_some_and(|it| it.is_broken)
            }
            (Cause::GaveUp, None) => false,
            // Each scenario keeps a capable node running.
            (Cause::Stateless, _) => false,
        }
    }

    // ---- states

    pub(super) fn record_version(&mut self, slot: usize, version: u64) {
        self.ledger.slots[slot].version = Some(version);
    }

    pub(super) fn report_lost_state(&mut self, node: NodeId, slot: usize, cause: Cause) {
        self.counters.count(match cause {
            Cause::Crash => "state lost in a crash",
            _ => "state given up",
        });
        self.ledger.slots[slot].is_reported_lost = true;
        if !self.may_lose(node, slot, cause) {
            let details = format!("node {node} lost the state of slot {slot}: {cause:?}");
            self.violate(Rule::States, details);
        }
    }

    /// Checks the state with which a partition starts.
    pub(super) fn check_start(&mut self, slot: usize, state: Option<u64>) {
        let entry = &mut self.ledger.slots[slot];
        let is_reported = std::mem::take(&mut entry.is_reported_lost);
        let latest = std::mem::replace(&mut entry.version, state);
        if state.is_some() && state != latest {
            self.violate(Rule::States, format!("slot {slot} has an outdated state"));
        } else if state != latest && !is_reported {
            self.violate(
                Rule::Reports,
                format!("slot {slot} lost its state silently"),
            );
        }
    }

    // ---- requests

    pub(super) fn record_accepted(&mut self, owner: NodeId, cast: Request) {
        self.ledger.casts.insert(cast.id, cast.slot);
        if self.gateway.dead.contains(&owner) {
            self.violate(Rule::Casts, format!("{cast:?} went to a dead owner"));
        }
    }

    pub(super) fn check_handled(&mut self, request: Request) {
        let latest = self.ledger.handled.entry((request.client, request.slot));
        let latest = latest.or_default();
        let is_overtaken = *latest > request.id;
        *latest = request.id.max(*latest);
        if request.is_call {
            return;
        }
        if self.ledger.casts.remove(&request.id).is_none() {
            self.violate(Rule::Casts, format!("{request:?} is handled twice"));
        } else if is_overtaken {
            self.violate(Rule::Order, format!("{request:?} was overtaken"));
        }
    }

    pub(super) fn report_lost_cast(&mut self, node: NodeId, cast: Request, cause: Cause) {
        self.counters.count("cast lost");
        self.ledger.casts.remove(&cast.id);
        if !self.may_lose(node, cast.slot, cause) {
            self.violate(Rule::Casts, format!("node {node} dropped {cast:?}"));
        }
    }

    pub(super) fn check_casts(&mut self) {
        if let Some((id, slot)) = self.ledger.casts.first_key_value() {
            let details = format!("cast {id} for slot {slot} was lost silently");
            self.violate(Rule::Reports, details);
        }
    }

    /// Records that a partition's own work keeps it from serving for `time`.
    pub(super) fn record_obstruction(&mut self, slot: usize, time: Duration) {
        self.ledger.slots[slot].obstructed_until = self.now + time;
    }

    /// Ends the calm if no node is left that could serve.
    pub(super) fn review_calm(&mut self) {
        let mut capable = self.nodes.iter().filter(|it| it.version == Version::Good);
        if !capable.any(|node| node.published.as_ref().is_some_and(|it| !it.draining)) {
            self.ledger.calm_since = None;
        }
    }

    /// Ends the calm if the store is so slow that a stop must put its states before its callers.
    pub(super) fn review_stop(&mut self, node: NodeId) {
        let bytes = self.nodes[node].partitions.len() as u64 * self.plan.state_bytes;
        let time = Duration::from_millis(bytes * 1000 / self.plan.throughput);
        if time >= self.backlog_deadline() {
            self.ledger.calm_since = None;
        }
    }

    pub(super) fn check_failure(&mut self, request: Request, began: Instant, how: &str) {
        self.counters.count("request failed");
        if self.ledger.calm_since.is_some_and(|since| since <= began)
            && self.ledger.slots[request.slot].obstructed_until < began
        {
            self.violate(Rule::Availability, format!("{request:?} {how}"));
        }
    }

    // ---- stops

    /// Records that a node has handled a request, stored a part or handed over casts.
    pub(super) fn record_progress(&mut self, node: NodeId) {
        if let Some(stop) = &mut self.nodes[node].stop {
            stop.progressed = self.now;
        }
    }

    pub(super) fn check_stops(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(stop) = self.nodes[node].stop.filter(|_| self.nodes[node].is_up()) else {
                continue;
            };
            if self.now.since(stop.began) > self.plan.grace_period {
                self.violate(
                    Rule::Deadline,
                    format!("node {node} outlasts its grace period"),
                );
            } else if self.now.since(stop.progressed) > MAX_STALL {
                self.violate(Rule::Deadline, format!("node {node} makes no progress"));
            }
        }
    }
}
