//! Connects a reconciler to its node's core: requests, replies and table reads.

use std::sync::Arc;

use tiebeam_core::leadership::group::{self, Condition, Report, Row};
use tiebeam_core::leadership::machine::Kind;
use tiebeam_core::placement::Participant;
use tiebeam_core::placement::keeper::{Event, Refused, Seen};
use tiebeam_core::registry::{self, OnConflict};
use tiebeam_core::{Answer, CallId, Command, Duration, Instant, Question, Ready, Task};

use super::{SimEvent, World};
use crate::node;
use crate::placement::host::ReconcilerRequest;
use crate::world::Output;

/// The scope of all entries in the registry.
const SCOPE: &str = "default";

/// Requests are randomly rejected until this time. It outlasts the other faults, which would mask a
/// reconciler's failure to retry.
const REFUSALS: Instant = Instant::from_millis(45_000);

impl World {
    pub(super) fn dispatch_to_core(
        &mut self,
        at: usize,
        event: tiebeam_core::Event,
    ) -> Result<(), String> {
        Ok(self.cluster.dispatch(at, event, false)?)
    }

    /// Name of the participants' process group, and of an eventual singleton's claim.
    fn name(&self) -> Arc<[u8]> {
        self.settings.name.as_slice().into()
    }

    // ---- requests

    /// Passes a command to the core. If `request` is set, the reply goes to the reconciler.
    fn submit(
        &mut self,
        at: usize,
        command: Command,
        request: Option<ReconcilerRequest>,
    ) -> Result<(), String> {
        self.next += 1;
        let call = CallId(self.next);
        let requests = &mut self.hosts[at].requests;
        requests.extend(request.map(|request| (call, request)));
        // Simulate a queue filled by other processes: the request is rejected, and no table
        // changes.
        let limited = matches!(command, Command::Leadership(_)) && self.now < REFUSALS;
        if self.cluster.core(at).is_none() || (limited && self.random.below(8) == 0) {
            return self.on_reply(at, call, Answer::Leadership(group::Answer::NoLeader));
        }
        self.dispatch_to_core(at, tiebeam_core::Event::Asked { call, command })
    }

    /// Joins the participants' process group. Returns whether a core is running to replicate it.
    pub(super) fn publish(&mut self, at: usize, description: Participant) -> Result<bool, String> {
        let join = registry::Command::Join {
            scope: SCOPE.to_owned(),
            group: self.name(),
            pid: self.hosts[at].pid(at),
            meta: encode(self.descriptions.len()).into(),
        };
        self.descriptions.push(description);
        self.submit(at, Command::Registry(join), None)?;
        Ok(self.cluster.core(at).is_some())
    }

    pub(super) fn withdraw(&mut self, at: usize) -> Result<(), String> {
        let leave = registry::Command::Leave {
            scope: SCOPE.to_owned(),
            group: self.name(),
            pid: self.hosts[at].pid(at),
        };
        self.submit(at, Command::Registry(leave), None)
    }

    pub(super) fn claim(
        &mut self,
        at: usize,
        slot: usize,
        timeout: Duration,
        queued: bool,
    ) -> Result<(), String> {
        let pid = self.hosts[at].pid(at);
        let command = if self.has_claims() {
            let command = group::Command::Acquire {
                kind: Kind::Singleton,
                name: encode(slot),
                value: encode(at).into(),
                ttl: None,
                pid,
                wait: queued,
            };
            Command::Leadership(group::Request { command, timeout })
        } else {
            self.hosts[at].registered += 1;
            Command::Registry(registry::Command::Register {
                scope: SCOPE.to_owned(),
                name: self.name(),
                pid,
                meta: Arc::default(),
                on_conflict: OnConflict::Notify,
                resolve: false,
                claimed: false,
            })
        };
        self.submit(at, command, Some(ReconcilerRequest::Claim { slot }))
    }

    pub(super) fn release_claim(
        &mut self,
        at: usize,
        slot: usize,
        token: u64,
        timeout: Duration,
    ) -> Result<(), String> {
        let command = if self.has_claims() {
            let (kind, name) = (Kind::Singleton, encode(slot));
            let command = group::Command::Release { kind, name, token };
            Command::Leadership(group::Request { command, timeout })
        } else {
            Command::Registry(registry::Command::Unregister {
                scope: SCOPE.to_owned(),
                name: self.name(),
                pid: Some(self.hosts[at].pid(at)),
            })
        };
        self.submit(
            at,
            command,
            Some(ReconcilerRequest::Release { slot, token }),
        )
    }

    // ---- core effects

    pub(super) fn serve_cores(&mut self) -> Result<(), String> {
        while let Some((at, output)) = self.cluster.next_output() {
            if let Output::Ready(ready) = output {
                self.serve_core(at, *ready)?;
            }
        }
        Ok(())
    }

    fn serve_core(&mut self, at: usize, ready: Ready) -> Result<(), String> {
        let own = self.hosts[at].pid(at);
        for query in ready.questions {
            if let Question::Check { id, pid } = query {
                let alive = pid == own;
                self.dispatch_to_core(at, tiebeam_core::Event::Checked { id, alive })?;
            }
        }
        let mut changed = !ready.names.is_empty();
        for report in ready.reports {
            changed |= self.report(at, report);
        }
        for write in ready.writes {
            self.hosts[at].unwritten.push_back(write);
            self.schedule_within(5, at, SimEvent::Written(self.hosts[at].core));
        }
        for task in ready.tasks {
            if matches!(task, Task::Lost(loss) if loss.pid == own) {
                self.counters.conflicts += 1;
                let token = self.hosts[at].registered;
                self.schedule_within(3, at, SimEvent::Deliver(Event::Lost { slot: 0, token }));
            }
        }
        for (call, reply) in ready.answers {
            self.on_reply(at, call, reply)?;
        }
        match changed {
            true => self.dispatch(at, Event::Changed),
            false => Ok(()),
        }
    }

    pub(super) fn written(&mut self, at: usize) -> Result<(), String> {
        match self.hosts[at].write() {
            Some(token) => self.dispatch_to_core(at, tiebeam_core::Event::Persisted { token }),
            None => Ok(()),
        }
    }

    /// Applies a report from the Raft group. Returns whether the reconciler's view changed.
    fn report(&mut self, at: usize, report: Report) -> bool {
        let host = &mut self.hosts[at];
        match report {
            Report::Row(Row::Claimed { name, claim, .. }) => {
                host.holders.insert(decode(&name), decode(&claim.value));
            }
            Report::Row(Row::Freed { name, .. }) => drop(host.holders.remove(&decode(&name))),
            Report::Led(leadership) => {
                host.has_leader = leadership.leader.is_some();
                self.counters.elections += u64::from(leadership.leader == Some(node(at)));
            }
            Report::Condition(_) => {}
            Report::Lost(lost) if lost.pid == host.pid(at) => {
                let (slot, token) = (decode(&lost.name), lost.token);
                self.schedule_within(3, at, SimEvent::Deliver(Event::Lost { slot, token }));
            }
            _ => return false,
        }
        true
    }

    /// Forwards a reply to the reconciler. Replies travel separately, so a loss notification may
    /// overtake them.
    fn on_reply(&mut self, at: usize, call: CallId, reply: Answer) -> Result<(), String> {
        let Some(request) = self.hosts[at].requests.remove(&call) else {
            return Ok(());
        };
        let outcome = match reply {
            Answer::Leadership(group::Answer::Done(token)) => Ok(token),
            Answer::Registry(registry::Answer::Done) => Ok(self.hosts[at].registered),
            Answer::Leadership(group::Answer::Held { .. })
            | Answer::Registry(registry::Answer::Taken { .. }) => Err(Refused::Held),
            Answer::Leadership(group::Answer::NoLeader | group::Answer::Unknown) => {
                Err(Refused::Unanswered)
            }
            _ => Err(Refused::Denied),
        };
        self.counters.refused += u64::from(outcome == Err(Refused::Held));
        self.counters.unanswered += u64::from(outcome == Err(Refused::Unanswered));
        let event = match (request, outcome) {
            (ReconcilerRequest::Claim { slot }, Ok(token)) => Event::Granted { slot, token },
            (ReconcilerRequest::Claim { slot }, Err(reason)) => {
                Event::Refused { slot, why: reason }
            }
            (ReconcilerRequest::Release { slot, token }, _) => {
                let done = outcome != Err(Refused::Unanswered);
                Event::GivenBack { slot, token, done }
            }
        };
        // Random faults rarely expire a session between a grant and its reply, so force it.
        let granted = matches!(event, Event::Granted { .. });
        let mut max = 3;
        if granted && self.has_faults() && self.random.below(60) == 0 {
            self.cut(at)?;
            max = 4_000;
        }
        self.schedule_within(max, at, SimEvent::Reply(self.hosts[at].core, event));
        Ok(())
    }

    // ---- tables

    /// Reads the tables of a node; `None` while it has no core.
    pub(super) fn seen(&self, at: usize) -> Option<Seen> {
        let (core, host) = (self.cluster.core(at)?, &self.hosts[at]);
        let holder = |slot| host.holders.get(&slot).copied().map(node);
        let mut seen = Seen {
            holders: (0..self.settings.slots).map(holder).collect(),
            led: host.has_leader || !self.has_claims(),
            able: !matches!(core.group(), Some(Condition::Stopped(_))),
            alike: true,
            ..Seen::default()
        };
        for entry in core.entries() {
            match entry.key.what() {
                registry::What::Name => seen.holders[0] = Some(entry.node),
                registry::What::Member => {
                    let description = self.descriptions[decode(&entry.meta)].clone();
                    seen.participants.insert(entry.node, description);
                }
            }
        }
        Some(seen)
    }
}

/// Encodes a slot, host or description index for the cores.
fn encode(number: usize) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn decode(bytes: &[u8]) -> usize {
    usize::from_be_bytes(bytes.try_into().expect("the bytes are those of `encode`"))
}
