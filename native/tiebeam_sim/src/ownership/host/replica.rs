//! A node's store without voters: the process that drives its replica.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{self, RequestId, StoreReply, StoreRequest};
use tiebeam_core::dynamic_supervisor::replica::{Effect, Event, Replica};
use tiebeam_core::{NodeName, Status};

use super::codec::node_index;
use super::server::REPLICAS;
use super::{Flow, Message, Pid, Process, Timer};
use crate::ownership::World;
use crate::ownership::plan::{Mutant, SILENCE_TIMEOUT};

pub(crate) struct ReplicaProcess {
    pid: Pid,
    replica: Replica,
    timer: Timer,
    peers: BTreeMap<NodeName, Pid>,
    /// The replicas that have been peers at any time.
    former: BTreeSet<Pid>,
    is_synced: bool,
    /// The runner that waits for each reply.
    requests: BTreeMap<RequestId, Pid>,
    flow: Flow,
}

impl ReplicaProcess {
    pub(super) fn spawn(world: &mut World, node: usize) {
        let pid = world.new_pid(node);
        let mut replica = Replica::new(crate::node(node), world.now, world.random.bits());
        if let Some(Mutant::Replica(mutate)) = world.plan.mutant {
            mutate(&mut replica);
        }
        let mut process = Self {
            pid,
            replica,
            timer: Timer::default(),
            peers: BTreeMap::new(),
            former: BTreeSet::new(),
            is_synced: false,
            requests: BTreeMap::new(),
            flow: Flow::Continue,
        };
        if world.plan.keeps_in_place() {
            process.step(world, Event::KeepInPlace);
        }
        for runner in world.runners(node) {
            world.send(runner, Message::Partition(partition::Event::Changed(None)));
        }
        for (id, entry) in world.nodes[node].entries.clone() {
            process.step(
                world,
                Event::Recover(world.plan.slot(id) as u32, vec![entry]),
            );
        }
        world.nodes[node].replica = Some(pid);
        process.handle(world, Message::Register);
        world
            .processes
            .insert(pid, Process::Replica(Box::new(process)));
    }

    pub(super) fn handle(&mut self, world: &mut World, message: Message) -> Flow {
        match message {
            Message::Timer if self.timer.fires(world.now) => self.step(world, Event::Timer),
            Message::Register => {
                world.join(self.pid, REPLICAS, 0);
                self.update_peers(world);
            }
            Message::TablesChanged => self.update_peers(world),
            Message::Connection { peer, is_up: true } => {
                let replica = world.nodes[peer].replica;
                if !self.is_synced || replica.is_some_and(|pid| self.former.contains(&pid)) {
                    self.step(world, Event::PeerExpected(crate::node(peer)));
                }
                if self.peers.contains_key(&crate::node(peer)) {
                    self.step(world, Event::PeerUp(crate::node(peer)));
                }
            }
            Message::Replicate(from, message) => {
                self.step(world, Event::Message(crate::node(from.node), message))
            }
            Message::Store {
                runner,
                slot,
                request,
            } => {
                let (id, partition, wall_clock) =
                    (world.next_id(), slot as u32, world.now.as_micros() / 1000);
                self.requests.insert(id, runner);
                if matches!(request, StoreRequest::Load(_)) {
                    self.update_members(world);
                }
                self.step(
                    world,
                    Event::Request {
                        id,
                        partition,
                        request,
                        wall_clock,
                    },
                );
            }
            Message::Stop => self.step(world, Event::Stop),
            Message::Timer | Message::Connection { .. } => {}
            other => unreachable!("unexpected message for a replica: {other:?}"),
        }
        if !self.is_synced {
            self.check_first_sync(world);
        }
        self.timer
            .set(world, self.pid, Some(self.replica.deadline()));
        self.flow
    }

    pub(super) fn on_exit(self, world: &mut World) {
        for runner in self.requests.into_values() {
            world.send(runner, Message::Stored(StoreReply::Unavailable));
        }
        world.nodes[self.pid.node].replica = None;
        world.supervise(self.pid.node);
    }

    fn check_first_sync(&mut self, world: &mut World) {
        let me = self.pid.node;
        let mut others = world.running_nodes();
        others.retain(|node| *node != me);
        let answers = |node: &usize| world.cluster.is_linked(me, *node);
        let all_answered = others.iter().all(answers);
        others.retain(|node| answers(node) && world.nodes[*node].replica.is_some());
        let replicas = others.into_iter().map(crate::node).collect();
        self.step(
            world,
            Event::FirstSync {
                replicas,
                all_answered,
            },
        );
    }

    fn update_members(&mut self, world: &mut World) {
        let me = crate::node(self.pid.node);
        let view = world.cluster.view(&me);
        let members = view
            .into_iter()
            .flatten()
            .filter(|member| matches!(member.status, Status::Alive | Status::Suspect))
            .map(|member| {
                let is_connected = world.cluster.connected(&me, &member.node);
                (member.node, is_connected)
            })
            .collect();
        self.step(world, Event::Members(members));
    }

    fn update_peers(&mut self, world: &mut World) {
        let mut peers = world.nodes[self.pid.node].tables.names.replicas.clone();
        peers.retain(|_, pid| pid.node != self.pid.node);
        let mut previous = std::mem::replace(&mut self.peers, peers.clone());
        for (node, pid) in peers {
            if previous.remove(&node) != Some(pid) {
                if !self.former.insert(pid) {
                    self.step(world, Event::PeerExpected(node.clone()));
                }
                self.step(world, Event::PeerUp(node));
            }
        }
        for (node, pid) in previous {
            // Stands for the host's monitor on the replica.
            let event = match world.processes.contains_key(&pid) {
                true => Event::PeerSilent(node, SILENCE_TIMEOUT),
                false => Event::PeerDown(node),
            };
            self.step(world, event);
        }
    }

    fn step(&mut self, world: &mut World, event: Event) {
        if matches!(
            event,
            Event::PeerUp(_) | Event::PeerSilent(..) | Event::PeerDown(_) | Event::Stop
        ) {
            world.trace(format_args!("{:?} replica < {event:?}", self.pid));
        }
        let mut effects = Vec::new();
        self.replica.handle(world.now, event, &mut effects);
        for effect in effects {
            self.perform(world, effect);
        }
    }

    fn perform(&mut self, world: &mut World, effect: Effect) {
        let node = self.pid.node;
        if matches!(
            effect,
            Effect::Stored(..) | Effect::Conflict(..) | Effect::Stopped(_)
        ) {
            world.trace(format_args!("{:?} replica > {effect:?}", self.pid));
        }
        match effect {
            Effect::Send(to, message) => {
                if let Some(peer) = world.nodes[node_index(&to)].replica {
                    world.send_from(node, peer, Message::Replicate(self.pid, message));
                }
            }
            Effect::Reply(request, reply) => {
                let runner = self
                    .requests
                    .remove(&request)
                    .expect("a request has one reply");
                world.send(runner, Message::Stored(reply));
            }
            Effect::Changed(slot, ids) => {
                self.notify_runners(world, slot as usize, &partition::Event::Changed(Some(ids)))
            }
            Effect::Complete(slot, is_complete) => self.notify_runners(
                world,
                slot as usize,
                &partition::Event::Complete(is_complete),
            ),
            Effect::FirstSyncDone { .. } => {
                self.is_synced = true;
                world.check_first_sync(node);
            }
            Effect::Conflict(_, id) => world.observe_conflict(self.pid, id),
            Effect::Stored(_, entry) => drop(world.nodes[node].entries.insert(entry.id[0], entry)),
            Effect::Evicted(_, id) => drop(world.nodes[node].entries.remove(&id[0])),
            Effect::Stopped(_) => self.flow = Flow::Exit,
        }
    }

    fn notify_runners(&self, world: &mut World, slot: usize, event: &partition::Event) {
        let is_subscriber =
            |process: &Process| matches!(process, Process::Runner(runner) if runner.slot == slot);
        for runner in world.pids(self.pid.node, is_subscriber) {
            world.send(runner, Message::Partition(event.clone()));
        }
    }
}

impl World {
    pub(super) fn request_replica(&mut self, runner: Pid, slot: usize, request: StoreRequest) {
        match self.nodes[runner.node].replica {
            Some(replica) => self.send(
                replica,
                Message::Store {
                    runner,
                    slot,
                    request,
                },
            ),
            None => self.send(runner, Message::Stored(StoreReply::Unavailable)),
        }
    }
}
