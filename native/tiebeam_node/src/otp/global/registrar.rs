//! The registrar, which applies local registrations one at a time, holding the `global` lock on all
//! known nodes.
//!
//! Source: `global:trans_all_known/1`.

use std::collections::{BTreeSet, VecDeque};

use tiebeam_core::{Duration, Instant};
use tiebeam_wire::{Atom, Pid, Term};

use super::call::MultiCall;
use super::locks::GLOBAL;
use super::machine::{Action, Actor, CallId, Machine, RequestId};
use super::messages::{LockId, NameEntry, NameServerRequest};

/// Upper bound of the first lock retry delay. It doubles each time, up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_millis(125);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// A local change to the name table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    /// Register an unused name.
    Register(NameEntry),
    /// Register a name, replacing any current holder.
    ReRegister(NameEntry),
    Unregister(Term),
}

/// The outcome of a change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Done,
    /// The name is already registered to this process.
    NameTaken(Pid),
    /// The process is already registered under this name.
    ProcessNamed(Term),
}

#[derive(Debug)]
struct Job {
    request_id: RequestId,
    change: Change,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// Backing off, because another requester holds the lock.
    Backoff {
        until: Instant,
        attempts: u32,
    },
    /// Locking the greatest node first, as the locker does.
    Coordinator {
        known: BTreeSet<Atom>,
        coordinator: Atom,
        attempts: u32,
        call: MultiCall,
    },
    All {
        known: BTreeSet<Atom>,
        coordinator: Atom,
        attempts: u32,
        call: MultiCall,
    },
    Releasing {
        attempts: u32,
        call: MultiCall,
    },
    Changing {
        nodes: BTreeSet<Atom>,
        outcome: Outcome,
        call: MultiCall,
    },
    Unlocking {
        coordinator: Option<Atom>,
        outcome: Outcome,
        call: MultiCall,
    },
}

/// The registrar's state; see the module documentation.
#[derive(Debug, Default)]
pub(super) struct Registrar {
    jobs: VecDeque<Job>,
    phase: Phase,
}

impl Registrar {
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Backoff { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Returns the number of queued changes.
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Handles the reply to one of the registrar's calls.
    pub(super) fn on_reply(&mut self, call: CallId, reply: Option<Term>) {
        match &mut self.phase {
            Phase::Coordinator { call: query, .. }
            | Phase::All { call: query, .. }
            | Phase::Releasing { call: query, .. }
            | Phase::Changing { call: query, .. }
            | Phase::Unlocking { call: query, .. } => query.on_reply(call, reply),
            Phase::Idle | Phase::Backoff { .. } => {}
        }
    }
}

impl Machine {
    pub(super) fn change(&mut self, request_id: RequestId, change: Change) {
        self.registrar.jobs.push_back(Job { request_id, change });
    }

    /// Runs the registrar until it can make no more progress.
    pub(super) fn run_registrar(&mut self) {
        loop {
            let phase = std::mem::take(&mut self.registrar.phase);
            let (phase, progress) = self.registrar_step(phase);
            self.registrar.phase = phase;
            if !progress {
                return;
            }
        }
    }

    fn registrar_lock(&self) -> LockId {
        LockId {
            resource: Term::atom(GLOBAL),
            requester: Term::from(&self.config.registrar),
        }
    }

    fn registrar_call(&mut self, nodes: &BTreeSet<Atom>, request: &NameServerRequest) -> MultiCall {
        self.multi_call(Actor::Registrar, nodes, request)
    }

    fn registrar_step(&mut self, phase: Phase) -> (Phase, bool) {
        match phase {
            Phase::Idle if self.registrar.jobs.is_empty() => (Phase::Idle, false),
            Phase::Idle => (self.try_lock(0), true),
            Phase::Backoff { until, attempts } if self.now < until => {
                (Phase::Backoff { until, attempts }, false)
            }
            Phase::Backoff { attempts, .. } => (self.try_lock(attempts), true),
            Phase::Coordinator { ref call, .. }
            | Phase::All { ref call, .. }
            | Phase::Releasing { ref call, .. }
            | Phase::Changing { ref call, .. }
            | Phase::Unlocking { ref call, .. }
                if !call.is_complete() =>
            {
                (phase, false)
            }
            Phase::Coordinator {
                known,
                coordinator,
                attempts,
                call,
            } => (
                self.on_coordinator_reply(known, coordinator, attempts, &call),
                true,
            ),
            Phase::All {
                known,
                coordinator,
                attempts,
                call,
            } => (
                self.on_all_replies(known, coordinator, attempts, call),
                true,
            ),
            Phase::Releasing { attempts, .. } => (self.back_off(attempts), true),
            Phase::Changing { nodes, outcome, .. } => (self.unlock(nodes, outcome), true),
            Phase::Unlocking {
                coordinator: Some(coordinator),
                outcome,
                ..
            } => {
                let request = NameServerRequest::DelLock(self.registrar_lock());
                let call = self.registrar_call(&BTreeSet::from([coordinator]), &request);
                let phase = Phase::Unlocking {
                    coordinator: None,
                    outcome,
                    call,
                };
                (phase, true)
            }
            Phase::Unlocking {
                coordinator: None,
                outcome,
                ..
            } => {
                if let Some(Job { request_id, .. }) = self.registrar.jobs.pop_front() {
                    self.act(Action::Changed {
                        request_id,
                        outcome,
                    });
                }
                (Phase::Idle, true)
            }
        }
    }

    fn try_lock(&mut self, attempts: u32) -> Phase {
        let known: BTreeSet<Atom> = self.known.keys().cloned().collect();
        let coordinator = self.coordinator();
        let request = NameServerRequest::SetLock(self.registrar_lock());
        let call = self.registrar_call(&BTreeSet::from([coordinator.clone()]), &request);
        Phase::Coordinator {
            known,
            coordinator,
            attempts,
            call,
        }
    }

    fn on_coordinator_reply(
        &mut self,
        known: BTreeSet<Atom>,
        coordinator: Atom,
        attempts: u32,
        call: &MultiCall,
    ) -> Phase {
        if !call.all_true() {
            return self.back_off(attempts);
        }
        let lock = self.registrar_lock();
        let mut nodes = known.clone();
        nodes.insert(self.config.node.clone());
        if nodes.len() > 1 && !self.locks.can_set(&lock) {
            let call = self.registrar_call(
                &BTreeSet::from([coordinator]),
                &NameServerRequest::DelLock(lock),
            );
            return Phase::Releasing { attempts, call };
        }
        let call = self.registrar_call(&nodes, &NameServerRequest::SetLock(lock));
        Phase::All {
            known,
            coordinator,
            attempts,
            call,
        }
    }

    fn on_all_replies(
        &mut self,
        known: BTreeSet<Atom>,
        coordinator: Atom,
        attempts: u32,
        call: MultiCall,
    ) -> Phase {
        let all_true = call.all_true();
        let has_new_nodes = self.known.keys().any(|node| !known.contains(node));
        if !all_true || has_new_nodes {
            let mut to_release = call.granted();
            to_release.insert(coordinator);
            let request = NameServerRequest::DelLock(self.registrar_lock());
            let call = self.registrar_call(&to_release, &request);
            return Phase::Releasing { attempts, call };
        }
        let mut nodes = known;
        nodes.insert(self.config.node.clone());
        let Some(job) = self.registrar.jobs.front() else {
            return self.unlock(nodes, Outcome::Done);
        };
        let request = match &job.change {
            Change::Register(entry) => {
                if let Some(pid) = self.names.pid(&entry.name) {
                    let outcome = Outcome::NameTaken(pid.clone());
                    return self.unlock(nodes, outcome);
                }
                if let Some(name) = self.names.by_pid(&entry.pid).first() {
                    let outcome = Outcome::ProcessNamed(name.clone());
                    return self.unlock(nodes, outcome);
                }
                NameServerRequest::Register(entry.clone())
            }
            Change::ReRegister(entry) => NameServerRequest::Register(entry.clone()),
            Change::Unregister(name) => NameServerRequest::Unregister(name.clone()),
        };
        let call = self.registrar_call(&nodes, &request);
        Phase::Changing {
            nodes,
            outcome: Outcome::Done,
            call,
        }
    }

    /// Releases the lock, on the coordinator last.
    fn unlock(&mut self, mut nodes: BTreeSet<Atom>, outcome: Outcome) -> Phase {
        let coordinator = nodes.pop_last();
        let request = NameServerRequest::DelLock(self.registrar_lock());
        let call = self.registrar_call(&nodes, &request);
        Phase::Unlocking {
            coordinator,
            outcome,
            call,
        }
    }

    /// Backs off for a random time before retrying the lock. Source: `global:random_sleep/1`.
    fn back_off(&mut self, attempts: u32) -> Phase {
        let max_delay = MIN_BACKOFF.doubled(attempts, MAX_BACKOFF);
        let delay = Duration::from_micros(1 + self.random.below(max_delay.as_micros()));
        Phase::Backoff {
            until: self.now + delay,
            attempts: attempts.saturating_add(1),
        }
    }
}
