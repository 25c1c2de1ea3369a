//! The manager: drives a node's slot reconciler, holds its claims, and is the parent of its
//! runners, which are partitions or workers.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{self, Effect, Reply};
use tiebeam_core::placement::reconciler::{Action, Event, Reason, Reconciler, Refused, Snapshot};
use tiebeam_core::placement::release::Mode;
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{self, ClaimEvent, ClaimStatus, RequestOptions, Retention};
use tiebeam_core::{Answer, CallId, Duration, Instant, registry};

use super::codec::encode_claim;
use super::server::{MANAGERS, SLOTS};
use super::{Flow, Message, Outcome, Pid, Process, Runner, Timer, Worker};
use crate::ownership::World;

/// The token of every claim without voters.
pub(super) const EVENTUAL_TOKEN: u64 = 1;

pub(crate) struct Manager {
    pid: Pid,
    reconciler: Reconciler,
    timer: Timer,
    runners: BTreeMap<usize, Pid>,
    detached: BTreeSet<Pid>,
    /// The slots that are granted, and neither lost nor released. Some may have no runner.
    held: BTreeSet<usize>,
    requests: BTreeMap<CallId, (usize, ClaimRequest)>,
    has_exited: bool,
}

#[derive(Debug, Clone, Copy)]
enum ClaimRequest {
    Acquire,
    /// Registers a held name with a new server.
    Confirm,
    Release {
        token: u64,
    },
}

impl Manager {
    pub(super) fn spawn(world: &mut World, node: usize) {
        let pid = world.new_pid(node);
        let mut manager = Self {
            pid,
            reconciler: world.plan.new_reconciler(node),
            timer: Timer::default(),
            runners: BTreeMap::new(),
            detached: BTreeSet::new(),
            held: BTreeSet::new(),
            requests: BTreeMap::new(),
            has_exited: false,
        };
        manager.timer.set(world, pid, Some(world.now));
        world.nodes[node].manager = Some(pid);
        world
            .processes
            .insert(pid, Process::Manager(Box::new(manager)));
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.reconciler.is_moving() || self.has_exited
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        match message {
            Message::Timer if self.timer.fires(world.now) => self.step(world, Event::Woke),
            Message::TablesChanged => self.step(world, Event::Changed),
            Message::ServerReply(call, reply) => self.on_server_reply(world, call, reply),
            Message::Claim(event) => self.on_claim_event(world, event),
            Message::ClaimLost { slot, token } => self.step(world, Event::Lost { slot, token }),
            Message::NameLost(slot) => {
                let (slot, token) = (slot.into(), EVENTUAL_TOKEN);
                self.step(world, Event::Lost { slot, token });
            }
            Message::Request(from, id, _) => match self.runners.get(&world.plan.slot(id)) {
                Some(runner) => world.send(*runner, message),
                None => world.reply(self.pid, from, Outcome::Partition(Reply::NotOwner)),
            },
            Message::Admin(call, request) => {
                self.step(world, Event::AdminRequest { request, call })
            }
            Message::Started(worker) => {
                if let Some(slot) = self.slot_of(worker) {
                    self.step(world, Event::Started(slot));
                }
            }
            Message::Slot(runner, effect) => self.on_runner_effect(world, runner, effect),
            Message::Exited(runner) => {
                self.detached.remove(&runner);
                if let Some(slot) = self.slot_of(runner) {
                    self.runners.remove(&slot);
                    self.step(world, Event::Exited(slot));
                }
            }
            Message::Imported => {
                for runner in self.runners.values() {
                    world.send(*runner, Message::Partition(partition::Event::Changed(None)));
                }
            }
            Message::Stop => {
                let plan = world.stop_plan(self.pid.node);
                self.drive(world, |it, now, actions| it.stop(now, plan, actions));
                for runner in self.runners.values().chain(&self.detached) {
                    world.send(*runner, Message::Release(Mode::Stop(plan)));
                }
            }
            Message::ServerDown if world.plan.is_strong() => {
                self.requests.clear();
                for runner in &self.detached {
                    world.send(*runner, Message::Partition(partition::Event::Lost));
                }
                self.step(world, Event::ServerGone);
            }
            Message::ServerDown => self.step(world, Event::Published(false)),
            Message::Register if !world.plan.is_strong() && !world.plan.is_local() => {
                for slot in &self.held {
                    let call = world.register(self.pid, SLOTS, *slot as u8);
                    self.requests.insert(call, (*slot, ClaimRequest::Confirm));
                }
            }
            Message::Timer | Message::Register => {}
            other => unreachable!("unexpected message for a manager: {other:?}"),
        }
        self.timer.set(world, self.pid, self.reconciler.deadline());
        match self.has_exited && self.detached.is_empty() {
            true => Flow::Exit,
            false => Flow::Continue,
        }
    }

    pub(super) fn on_exit(self, world: &mut World) {
        for runner in self.runners.into_values().chain(self.detached) {
            world.kill(runner);
        }
        world.nodes[self.pid.node].manager = None;
        world.supervise(self.pid.node);
    }

    fn slot_of(&self, runner: Pid) -> Option<usize> {
        let mut runners = self.runners.iter();
        runners.find_map(|(slot, pid)| (*pid == runner).then_some(*slot))
    }

    fn on_server_reply(&mut self, world: &mut World, call: CallId, reply: Answer) {
        let Some((slot, request)) = self.requests.remove(&call) else {
            return;
        };
        let result = match reply {
            Answer::Raft(group::Answer::Done(token)) => Ok(token),
            Answer::Registry(registry::Answer::Done) => Ok(EVENTUAL_TOKEN),
            Answer::Raft(group::Answer::Held { .. })
            | Answer::Registry(registry::Answer::Taken { .. }) => Err(Refused::Held),
            Answer::Raft(group::Answer::NoLeader | group::Answer::Unknown) => {
                Err(Refused::Unanswered)
            }
            _ => Err(Refused::Denied),
        };
        let event = match (request, result) {
            (ClaimRequest::Acquire, Ok(token)) => Event::Granted { slot, token },
            (ClaimRequest::Acquire, Err(reason)) => {
                world.counters.count(match reason {
                    Refused::Held => "claims refused",
                    _ => "claims unanswered",
                });
                Event::Refused { slot, why: reason }
            }
            (ClaimRequest::Confirm, Err(Refused::Held)) => Event::Lost {
                slot,
                token: EVENTUAL_TOKEN,
            },
            (ClaimRequest::Confirm, _) => Event::Changed,
            (ClaimRequest::Release { token }, _) => {
                let done = result != Err(Refused::Unanswered);
                Event::ClaimReleased { slot, token, done }
            }
        };
        self.step(world, event);
    }

    fn on_claim_event(&mut self, world: &mut World, event: ClaimEvent) {
        let (slot, token) = (event.name[0].into(), event.token);
        world.trace(format_args!(
            "{:?} manager < {:?} slot {slot}, token {token}",
            self.pid, event.status
        ));
        if let Some(runner) = self.runners.get(&slot) {
            let message = match event.status {
                ClaimStatus::Suspended => Message::Claim(event.clone()),
                ClaimStatus::Resumed => Message::Resume { token },
            };
            world.send(*runner, message);
        }
        self.drive(world, |reconciler, now, actions| match event.status {
            ClaimStatus::Suspended => reconciler.suspend(now, slot, token, actions),
            ClaimStatus::Resumed => reconciler.resume(now, slot, token, actions),
        });
    }

    fn on_runner_effect(&mut self, world: &mut World, runner: Pid, effect: Effect) {
        let Some(slot) = self.slot_of(runner) else {
            return;
        };
        if effect == Effect::Detach {
            self.detached.extend(self.runners.remove(&slot));
        }
        self.drive(world, |reconciler, now, actions| match effect {
            Effect::Relocate => reconciler.relocate(now, slot, actions),
            Effect::Decline => reconciler.decline(now, slot, actions),
            Effect::Movable => reconciler.movable(now, slot, actions),
            _ => reconciler.step(now, Event::Exited(slot), actions),
        });
    }

    fn step(&mut self, world: &mut World, event: Event) {
        if !matches!(event, Event::Woke | Event::Changed | Event::Snapshot(_)) {
            world.trace(format_args!("{:?} manager < {event:?}", self.pid));
        }
        match event {
            Event::Granted { slot, .. } => drop(self.held.insert(slot)),
            Event::Lost { slot, .. } => drop(self.held.remove(&slot)),
            _ => {}
        }
        self.drive(world, |reconciler, now, actions| {
            reconciler.step(now, event, actions)
        });
    }

    fn drive(
        &mut self,
        world: &mut World,
        step: impl FnOnce(&mut Reconciler, Instant, &mut Vec<Action>),
    ) {
        let mut actions = Vec::new();
        step(&mut self.reconciler, world.now, &mut actions);
        let results = actions
            .into_iter()
            .filter_map(|action| self.perform(world, action));
        for event in results.collect::<Vec<_>>() {
            self.step(world, event);
        }
    }

    fn perform(&mut self, world: &mut World, action: Action) -> Option<Event> {
        if action != Action::ReadView {
            world.trace(format_args!("{:?} manager > {action:?}", self.pid));
        }
        world.observe_action(self.pid, &self.runners, &action);
        match action {
            Action::ReadView => return self.read_tables(world).map(Event::Snapshot),
            Action::Publish(participant) => {
                let index = world.participants.len();
                world.participants.push(participant);
                return Some(Event::Published(world.join(self.pid, MANAGERS, index)));
            }
            Action::Claim {
                slot,
                wait,
                in_line,
            } => self.acquire(world, slot, wait, in_line),
            Action::ReleaseClaim { slot, token, wait } => self.release(world, slot, token, wait),
            Action::Start { slot, token } => {
                let token = token.filter(|_| world.plan.is_strong());
                let is_supervisor = world.plan.is_supervisor();
                let spawn = if is_supervisor {
                    Runner::spawn
                } else {
                    Worker::spawn
                };
                self.runners
                    .insert(slot, spawn(world, self.pid, slot, token));
                return is_supervisor.then_some(Event::Started(slot));
            }
            Action::Release { slot, reason } => {
                let message = match reason {
                    Reason::Lost => Message::Partition(partition::Event::Lost),
                    Reason::Shutdown | Reason::StepDown => {
                        Message::Release(Mode::Stop(world.stop_plan(self.pid.node)))
                    }
                    _ if self.reconciler.is_optional(slot) => Message::Release(Mode::Optional),
                    _ => Message::Release(Mode::Drain),
                };
                world.send(self.runners[&slot], message);
            }
            Action::Kill { slot, .. } => world.kill(self.runners[&slot]),
            Action::End => {
                self.has_exited = true;
                self.runners.values().for_each(|runner| world.kill(*runner));
            }
            Action::GiveUp
            | Action::Withdraw
            | Action::Follow(_)
            | Action::Answer { .. }
            | Action::Warn(_) => {}
        }
        None
    }

    fn acquire(&mut self, world: &mut World, slot: usize, timeout: Duration, queues: bool) {
        let call = if world.plan.is_strong() {
            let command = group::Command::Acquire {
                kind: Kind::Singleton,
                name: vec![slot as u8],
                value: encode_claim(world, self.pid, &[]),
                ttl: None,
                pid: self.pid.encode(),
                wait: queues,
            };
            let mut options = RequestOptions::default();
            options.retention = world.plan.retains_claims.then_some(Retention::Reacquire);
            world.submit(self.pid, group::Request { command, timeout }, options)
        } else {
            world.register(self.pid, SLOTS, slot as u8)
        };
        self.requests.insert(call, (slot, ClaimRequest::Acquire));
    }

    fn release(&mut self, world: &mut World, slot: usize, token: u64, timeout: Duration) {
        self.held.remove(&slot);
        let (kind, name) = (Kind::Singleton, vec![slot as u8]);
        let call = if world.plan.is_strong() {
            let command = group::Command::Release { kind, name, token };
            world.submit(
                self.pid,
                group::Request { command, timeout },
                RequestOptions::default(),
            )
        } else {
            let command = registry::Command::Unregister {
                scope: SLOTS.to_owned(),
                name: name.into(),
                pid: Some(self.pid.encode()),
            };
            world.call_registry(self.pid, command)
        };
        self.requests
            .insert(call, (slot, ClaimRequest::Release { token }));
    }

    fn read_tables(&self, world: &World) -> Option<Snapshot> {
        let core = world.cluster.core(self.pid.node)?;
        let tables = &world.nodes[self.pid.node].tables;
        let holder = |slot| tables.holder(slot).map(|pid| crate::node(pid.node));
        let managers = tables.names.managers.iter();
        let snapshot = Snapshot {
            participants: managers
                .map(|(node, index)| (node.clone(), world.participants[*index].clone()))
                .collect(),
            holders: (0..world.plan.reconciler.slots).map(holder).collect(),
            led: tables.leader.is_some() || !world.plan.is_strong(),
            able: !world.plan.is_strong()
                || (!core.is_lagging() && !world.has_failed_disk(self.pid.node)),
            alike: true,
        };
        Some(match world.plan.is_strong() {
            true => snapshot.without_idle_suspects(&Vec::from_iter(core.unreached().cloned())),
            false => snapshot,
        })
    }
}
