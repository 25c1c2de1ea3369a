//! Event subscribers: local handles, and processes on any node.

use tiebeam_core::raft::group::Led;
use tiebeam_wire::{Pid, Reference, Term};

use crate::cluster::driver::subscribers::Subscribers;
use crate::cluster::membership::event::ClusterEvent;
use crate::cluster::raft::replica::LeaderUpdate;
use crate::cluster::term;
use crate::node::process::Process;
use crate::util::publisher::Publisher;

/// Subscribers to all events, or to leader changes only.
pub(in crate::cluster) struct EventSubscribers {
    events: Publisher<ClusterEvent>,
    subscribers: Subscribers,
    leaders: Publisher<LeaderUpdate>,
    /// Processes subscribed to leader changes only.
    followers: Subscribers,
}

impl EventSubscribers {
    pub(in crate::cluster) fn new(
        events: Publisher<ClusterEvent>,
        leaders: Publisher<LeaderUpdate>,
    ) -> Self {
        Self {
            events,
            subscribers: Subscribers::default(),
            leaders,
            followers: Subscribers::default(),
        }
    }

    /// Subscribes a process to all events, and returns the reply to its request.
    pub(super) fn subscribe(&mut self, pid: &Pid, process: &Process) -> Term {
        self.subscribers.add(pid, process)
    }

    pub(super) fn unsubscribe(&mut self, pid: &Pid, process: &Process) -> Term {
        self.subscribers.remove(pid, process);
        Term::atom("ok")
    }

    /// Subscribes a process to leader changes, and immediately sends it the current leader.
    pub(super) fn follow(
        &mut self,
        pid: &Pid,
        leadership: &Led,
        cluster: &str,
        process: &Process,
    ) -> Term {
        let reply = self.followers.add(pid, process);
        let event = term::event(&leader_event(leadership));
        self.followers.notify(pid, cluster, &event, process);
        reply
    }

    pub(super) fn unfollow(&mut self, pid: &Pid, process: &Process) -> Term {
        self.followers.remove(pid, process);
        Term::atom("ok")
    }

    /// Removes an exited process by its monitor reference.
    pub(super) fn down(&mut self, monitor: &Reference) {
        self.subscribers.down(monitor);
        self.followers.down(monitor);
    }

    /// Publishes an event.
    pub(super) fn publish(&mut self, event: ClusterEvent, cluster: &str, process: &Process) {
        if !self.subscribers.is_empty() {
            self.subscribers
                .publish(cluster, &term::event(&event), process);
        }
        self.events.publish(event);
    }

    pub(super) fn publish_leader(
        &mut self,
        update: LeaderUpdate,
        cluster: &str,
        process: &Process,
    ) {
        let message = leader_event(&update.leadership);
        let event = term::event(&message);
        self.subscribers.publish(cluster, &event, process);
        // A process that subscribed to both gets the event once.
        let subscribed = |pid: &Pid| self.subscribers.contains(pid);
        self.followers
            .publish_except(subscribed, cluster, &event, process);
        self.events.publish(message);
        self.leaders.publish(update);
    }
}

fn leader_event(leadership: &Led) -> ClusterEvent {
    ClusterEvent::Leader {
        leader: leadership.leader.clone(),
        term: leadership.term,
    }
}
