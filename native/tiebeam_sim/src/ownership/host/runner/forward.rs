//! Requests for a child that has stayed with a previous owner of its partition.

use tiebeam_core::dynamic_supervisor::CallFailure;
use tiebeam_core::dynamic_supervisor::partition::{Event, Reply, RequestId};

use super::super::caller::{ReplyTo, Request};
use super::super::codec::child_id;
use super::{Message, Outcome, Pid, Runner};
use crate::ownership::World;
use crate::ownership::plan::Id;

pub(super) struct Forward {
    id: Id,
    /// The holders of reservations that have not refused yet. The last one has the request.
    holders: Vec<Pid>,
    attempt: u32,
}

impl Runner {
    pub(super) fn forward(&mut self, world: &mut World, request: RequestId, id: Id) {
        let listed = world.reservations.iter();
        let listed = listed.filter(|(_, ids)| ids.contains(&child_id(id)));
        let locked = world.reservers(self.pid.node, self.slot);
        let locked = locked.filter(|(_, ids)| ids.contains(&id));
        let holders = listed
            .map(|(pid, _)| *pid)
            .chain(locked.map(|(pid, _)| pid));
        let forward = Forward {
            id,
            holders: holders.collect(),
            attempt: 0,
        };
        self.forwards.insert(request, forward);
        self.ask_holder(world, request);
    }

    fn ask_holder(&mut self, world: &mut World, request: RequestId) {
        let (caller, attempt) = (self.pid, world.next_id() as u32);
        let forward = self.forwards.get_mut(&request).expect("it is pending");
        forward.attempt = attempt;
        let is_reachable = |pid: &&Pid| world.cluster.is_linked(caller.node, pid.node);
        match (
            forward.holders.last().filter(is_reachable),
            self.requests[&request].1,
        ) {
            (Some(&holder), Request::Operation(operation, _)) => {
                let request = Request::Operation(operation, None);
                let message = Message::Request(ReplyTo { caller, attempt }, forward.id, request);
                world.send_from(caller.node, holder, message);
            }
            _ => refuse(world, caller, attempt),
        }
    }

    pub(super) fn on_answer(
        &mut self,
        world: &mut World,
        attempt: u32,
        outcome: Outcome,
    ) -> Option<Event> {
        let mut forwards = self.forwards.iter_mut();
        let (&request, forward) = forwards.find(|(_, forward)| forward.attempt == attempt)?;
        let id = child_id(forward.id);
        let is_answered = !matches!(
            outcome,
            Outcome::Failed(_) | Outcome::Partition(Reply::NotOwner)
        );
        forward.holders.pop();
        if is_answered {
            world.counters.count("requests forwarded");
            self.answer = Some(outcome);
        } else if !forward.holders.is_empty() {
            self.ask_holder(world, request);
            return None;
        }
        self.forwards.remove(&request);
        Some(Event::Forwarded(request, id, is_answered))
    }

    pub(super) fn fail_forwards(&self, world: &mut World, peer: usize) {
        for forward in self.forwards.values() {
            if forward.holders.last().is_some_and(|pid| pid.node == peer) {
                refuse(world, self.pid, forward.attempt);
            }
        }
    }
}

fn refuse(world: &mut World, runner: Pid, attempt: u32) {
    let outcome = Outcome::Failed(CallFailure::Disconnected);
    world.send(runner, Message::Reply { attempt, outcome });
}
