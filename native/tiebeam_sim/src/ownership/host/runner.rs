//! The runner of a supervisor's slot: drives a partition, and is the parent of its children.

mod forward;

use std::collections::BTreeMap;

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::partition::{
    ChildId, Effect, Event, Notice, Partition, Reply, Request, RequestId, Settings, StoreReply,
    StoreRequest,
};
use tiebeam_core::dynamic_supervisor::{CallFailure, Limits, Restart};
use tiebeam_core::placement::release::Mode;

use super::caller::{self, ReplyTo};
use super::codec::child_id;
use super::store::RaftStore;
use super::{Child, Flow, Message, Operation, Outcome, Pid, Process, Timer, new_spec};
use crate::ownership::World;
use crate::ownership::plan::{Id, Mutant};
use forward::Forward;

pub(crate) struct Runner {
    pid: Pid,
    manager: Pid,
    pub(super) slot: usize,
    partition: Partition,
    timer: Timer,
    /// `None` without voters.
    store: Option<RaftStore>,
    children: BTreeMap<Id, Pid>,
    requests: BTreeMap<RequestId, (ReplyTo, caller::Request)>,
    forwards: BTreeMap<RequestId, Forward>,
    /// The answer of a previous owner, during its event.
    answer: Option<Outcome>,
    /// The casts that wait for each child's next process.
    casts: BTreeMap<Id, Vec<u64>>,
    is_detached: bool,
    /// Without voters, the children whose names were taken, and those that were in a reservation,
    /// before the current load.
    unreleased: (Vec<ChildId>, Vec<ChildId>),
    flow: Flow,
}

impl Runner {
    pub(super) fn spawn(world: &mut World, manager: Pid, slot: usize, token: Option<u64>) -> Pid {
        let pid = world.new_pid(manager.node);
        let (me, limits) = (
            crate::node(pid.node),
            Limits::new(3, Duration::from_secs(5)),
        );
        let mut settings = Settings::new(me, limits, None, world.random.bits());
        settings.eventual = token.is_none();
        settings.takes_turns = settings.eventual;
        settings.moves_stateless = world.plan.moves_stateless;
        if let Some(Mutant::Partition(mutate)) = world.plan.mutant {
            mutate(&mut settings);
        }
        let runner = Self {
            pid,
            manager,
            slot,
            partition: Partition::new(settings),
            timer: Timer::default(),
            store: token.map(|token| RaftStore::new(pid, slot, token)),
            children: BTreeMap::new(),
            requests: BTreeMap::new(),
            forwards: BTreeMap::new(),
            answer: None,
            casts: BTreeMap::new(),
            is_detached: false,
            unreleased: Default::default(),
            flow: Flow::Continue,
        };
        world
            .processes
            .insert(pid, Process::Runner(Box::new(runner)));
        world.send(pid, Message::Partition(Event::Timer));
        pid
    }

    /// Its slot, until it detaches.
    pub(crate) fn slot(&self) -> Option<usize> {
        (!self.is_detached).then_some(self.slot)
    }

    /// Whether it has detached, and children are still to leave.
    pub(crate) fn is_handing_off(&self) -> bool {
        self.is_detached && !self.partition.is_settled()
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        if let Some(event) = self.event(world, message) {
            if matches!(event, Event::Release(_) | Event::Lost | Event::Exited(..)) {
                self.step(world, self.peers(world));
            }
            match &event {
                Event::Exited(id, _) => drop(self.children.remove(&id[0])),
                Event::Started { id, .. } => drop(self.casts.remove(&id[0])),
                _ => {}
            }
            self.step(world, event);
        }
        self.timer.set(world, self.pid, self.partition.deadline());
        self.flow
    }

    /// Reports a kill to the callers. After any other exit, the partition must have replied.
    pub(super) fn fail_requests(&mut self, world: &mut World) {
        for (from, _) in std::mem::take(&mut self.requests).into_values() {
            world.reply(self.pid, from, Outcome::Failed(CallFailure::Killed));
        }
    }

    pub(super) fn on_exit(self, world: &mut World) {
        self.children.values().for_each(|child| world.kill(*child));
        world.reservations.remove(&self.pid);
        world.history.children.on_partition_exit(self.pid);
        world.send(self.manager, Message::Exited(self.pid));
    }

    fn event(&mut self, world: &mut World, message: Message) -> Option<Event> {
        Some(match message {
            Message::Timer => self.timer.fires(world.now).then_some(Event::Timer)?,
            Message::Partition(event) => event,
            Message::Release(mode) => Event::Release(mode),
            Message::ReadPeers => {
                self.step(world, self.peers(world));
                (self.is_detached && self.is_draining(world))
                    .then_some(Event::Release(Mode::Drain))?
            }
            Message::CastsLeft(id, casts) => {
                self.casts.insert(id, casts);
                Event::CastsLeft {
                    id: child_id(id),
                    made_progress: true,
                }
            }
            Message::Reply { attempt, outcome } => self.on_answer(world, attempt, outcome)?,
            Message::Connection { peer, is_up } => {
                if !is_up {
                    self.fail_forwards(world, peer);
                }
                return None;
            }
            Message::Resume { token } => {
                self.store.as_mut()?.resume(world, token);
                self.share_token(world);
                self.lease_event(world)?
            }
            Message::Claim(_) => self.lease_event(world)?,
            Message::ClaimLost { .. } => Event::Lost,
            Message::ServerReply(_, reply) => {
                let reply = self.store.as_mut()?.on_server_reply(world, reply);
                self.share_token(world);
                Event::Store(reply?)
            }
            Message::Stored(mut reply) => {
                if let (
                    StoreReply::Loaded {
                        reserved,
                        children,
                        batches,
                    },
                    None,
                ) = (&mut reply, &self.store)
                {
                    let ids = children.iter().map(|(id, _)| id);
                    reserved.extend(world.reserved_names(self.pid, ids));
                    let (named, listed) = &self.unreleased;
                    for (id, spec) in children {
                        let is_saved = batches.iter().any(|batch| batch.states[0].0 == *id);
                        let may_have_finished = spec.restart != Restart::Permanent && !is_saved;
                        if named.contains(id) || (may_have_finished && listed.contains(id)) {
                            reserved.push(id.clone());
                        }
                    }
                }
                Event::Store(reply)
            }
            Message::Request(from, id, request) => {
                let number = world.next_id();
                self.requests.insert(number, (from, request));
                let request = self.convert(world, (number, from), id, request);
                Event::Request(number, child_id(id), request)
            }
            other => unreachable!("unexpected message for a runner: {other:?}"),
        })
    }

    fn convert(
        &self,
        world: &mut World,
        (number, from): (RequestId, ReplyTo),
        id: Id,
        request: caller::Request,
    ) -> Request {
        let caller::Request::Operation(operation, ticket) = request else {
            return Request::Ticket;
        };
        let request = match operation {
            Operation::Call | Operation::Cast(_) => return Request::Locate,
            Operation::Discard => Request::DiscardState,
            Operation::Terminate => Request::Terminate,
            Operation::Start => {
                let mut spec = new_spec(&world.plan, id, number);
                if self.store.is_none() {
                    spec.generation = world.now.as_micros() / 1000;
                }
                Request::Start(spec)
            }
        };
        world.history.requests.on_arrival(number, from);
        match ticket {
            Some((ticket, validity)) => Request::Expiring(ticket, validity, Box::new(request)),
            None => request,
        }
    }

    /// Notifications for the claim and the reservation arrive in any order, so the lease decides.
    fn lease_event(&self, world: &World) -> Option<Event> {
        let is_valid = world
            .cluster
            .lease_covers(self.pid.node, self.store.as_ref()?.token());
        Some(if is_valid {
            Event::Resume
        } else {
            Event::Suspend
        })
    }

    fn peers(&self, world: &World) -> Event {
        let me = crate::node(self.pid.node);
        let managers = world.nodes[self.pid.node].tables.names.managers.iter();
        let eligible =
            managers.filter(|(node, index)| **node != me && !world.participants[**index].draining);
        Event::Peers(eligible.map(|(node, _)| node.clone()).collect())
    }

    fn is_draining(&self, world: &World) -> bool {
        let managers = &world.nodes[self.pid.node].tables.names.managers;
        let own = managers.get(&crate::node(self.pid.node));
        own.is_some_and(|index| world.participants[*index].draining)
    }

    fn step(&mut self, world: &mut World, event: Event) {
        let (pid, slot) = (self.pid, self.slot);
        world.trace(format_args!("{pid:?} p{slot} < {event:?}"));
        world.observe_event(pid, &event);
        let mut effects = Vec::new();
        self.partition.handle(world.now, event, &mut effects);
        for effect in effects {
            world.trace(format_args!("{pid:?} p{slot} > {effect:?}"));
            world.observe_effect(pid, &effect);
            self.perform(world, effect);
        }
    }

    fn perform(&mut self, world: &mut World, effect: Effect) {
        match effect {
            Effect::Store(request) => match &mut self.store {
                Some(store) => store.request(world, request),
                None => self.request_replica(world, request),
            },
            Effect::Start { id, .. }
                if self.store.is_none() && world.runs_elsewhere(self.pid, id[0]) =>
            {
                world.send(self.pid, Message::Partition(Event::RunsElsewhere(id)));
            }
            Effect::Start { id, state, .. } => {
                let token = self.store.as_ref().map(RaftStore::token);
                let casts = self.casts.get(&id[0]).cloned().unwrap_or_default();
                let child = Child::spawn(world, self.pid, id[0], token, state.as_deref(), casts);
                let previous = self.children.insert(id[0], child);
                assert_eq!(previous, None, "a partition started a child twice");
                world.observe_start(child, state.as_deref().map(Pid::decode));
            }
            Effect::Register(id) => world.send(self.children[&id[0]], Message::Register),
            Effect::Drain(id, mode) => world.send(self.children[&id[0]], Message::Drain(mode)),
            Effect::Admit(id) => world.send(self.children[&id[0]], Message::Admit),
            Effect::WarnLinks(id) => world.send(self.children[&id[0]], Message::LinkWarning),
            Effect::Stop(id) => world.send(self.children[&id[0]], Message::Stop),
            Effect::Kill(id) => self
                .children
                .get(&id[0])
                .into_iter()
                .for_each(|child| world.kill(*child)),
            Effect::Suspend => self.update_children(world, |child| child.is_suspended = true),
            Effect::Resume => {
                self.update_children(world, |child| child.is_suspended = false);
                self.children
                    .values()
                    .for_each(|child| world.send(*child, Message::Timer));
            }
            Effect::Reply(request, id, reply) => {
                self.forwards.remove(&request);
                let (from, _) = self
                    .requests
                    .remove(&request)
                    .expect("a request has one reply");
                let outcome = match reply {
                    Reply::Running => Outcome::Located(self.children[&id[0]]),
                    Reply::Forwarded => self.answer.take().expect("the event has one"),
                    reply => Outcome::Partition(reply),
                };
                world.reply(self.pid, from, outcome);
            }
            // The few partitions here stand for hundreds, which would queue.
            Effect::RequestTurn(_) => {
                let delay = world.up_to(world.plan.child_delay.times(4));
                world.send_after(delay, self.pid, Message::Partition(Event::Turn));
            }
            Effect::Notify(id, Notice::CastsDropped) => {
                let casts = self.casts.remove(&id[0]).unwrap_or_default();
                world.observe_lost_casts(self.pid, id[0], &casts);
            }
            Effect::Forward(request, id) => self.forward(world, request, id[0]),
            Effect::ReadPeers => world.send(self.pid, Message::ReadPeers),
            Effect::Stalled(total) => world.record_stall(self.pid.node, total),
            Effect::Notify(..) | Effect::EndTurn => {}
            Effect::Relocate | Effect::Decline | Effect::Movable | Effect::Detach => {
                self.is_detached |= effect == Effect::Detach;
                world.send(self.manager, Message::Slot(self.pid, effect));
            }
            Effect::Exit => self.flow = Flow::Exit,
        }
    }

    fn request_replica(&mut self, world: &mut World, request: StoreRequest) {
        let (runner, slot) = (self.pid, self.slot);
        if let StoreRequest::Load(_) = request {
            let ids: Vec<_> = world.plan.ids(|_| true).into_iter().map(child_id).collect();
            self.unreleased = (
                world.reserved_names(runner, ids.iter()),
                world.listed_children(runner.node),
            );
        }
        let reply = match request {
            StoreRequest::Reserve(ids) => {
                world.reservations.insert(runner, ids);
                StoreReply::Done
            }
            StoreRequest::ReadReservation(ids) => {
                StoreReply::Reserved(world.reserved_names(runner, ids.iter()))
            }
            request => return world.request_replica(runner, slot, request),
        };
        world.send(runner, Message::Stored(reply));
    }

    fn share_token(&self, world: &mut World) {
        let token = self.store.as_ref().map(RaftStore::token);
        self.update_children(world, |child| child.token = token);
    }

    /// Changes the children without a message, as suspension and atomics do.
    fn update_children(&self, world: &mut World, update: impl Fn(&mut Child)) {
        for pid in self.children.values() {
            if let Some(Process::Child(child)) = world.processes.get_mut(pid) {
                update(child);
            }
        }
    }
}

impl World {
    /// Whether a process outside a partition has a child's name.
    fn runs_elsewhere(&self, runner: Pid, id: Id) -> bool {
        let holder = self.nodes[runner.node].tables.names.children.get(&id);
        holder.is_some_and(|pid| match self.processes.get(pid) {
            Some(Process::Child(child)) => child.runner != runner,
            _ => pid.node != runner.node,
        })
    }

    /// The reservations that a node sees. On real nodes they replicate with the managers' group.
    fn listed_children(&self, node: usize) -> Vec<ChildId> {
        let managers = &self.nodes[node].tables.names.managers;
        let visible = self
            .reservations
            .iter()
            .filter(|(pid, _)| managers.contains_key(&crate::node(pid.node)));
        visible.flat_map(|(_, ids)| ids.clone()).collect()
    }

    /// Without voters, a child's name reserves it.
    fn reserved_names<'a>(
        &self,
        runner: Pid,
        ids: impl Iterator<Item = &'a ChildId>,
    ) -> Vec<ChildId> {
        ids.filter(|id| self.runs_elsewhere(runner, id[0]))
            .cloned()
            .collect()
    }
}
