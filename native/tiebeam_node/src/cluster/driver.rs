//! The cluster driver: a process that feeds events to the core and executes its effects. This file
//! has the event loop; `driver/` has the request handlers and one file per kind of effect.

mod calls;
mod contacts;
mod diagnostics;
pub(super) mod dials;
#[cfg_attr(not(feature = "store"), allow(dead_code))]
pub(super) mod disk;
mod event_subscribers;
mod group;
pub(super) mod hosts;
mod lists;
mod members;
mod names;
pub(super) mod observations;
mod remote;
mod requests;
mod signals;
mod subscribers;
mod tasks;
#[cfg(test)]
pub(super) mod tests;
mod watchdog;
pub(super) mod watched;
mod watches;
mod witness_calls;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tiebeam_core::{Answer, Cluster, Command, Event, Instant, NodeName, Question, Ready, Status};
use tiebeam_wire::{Atom, Term};
use tokio::sync::mpsc;
use tokio::task::yield_now;

use crate::cluster::clock::Clock;
use crate::cluster::codec::{Atoms, pid_of};
use crate::cluster::driver::dials::Dials;
use crate::cluster::driver::disk::Writer;
use crate::cluster::driver::hosts::Hosts;
use crate::cluster::driver::observations::Observations;
use crate::cluster::driver::watched::Watched;
use crate::cluster::membership::handle::{CoreStatus, DriverRequest, SharedStatus};
use crate::cluster::raft;
use crate::cluster::registry::Shared;
use crate::cluster::registry::event::KeyedEvent;
use crate::cluster::registry::resolvers::Verdicts;
use crate::node::process::{Process, Signal};
use crate::node::{Node, NodeEvent};
use crate::util::log::error;
use crate::util::publisher::Publisher;

pub(super) use calls::Calls;
pub(super) use contacts::ContactFeed;
pub(super) use event_subscribers::EventSubscribers;
pub(super) use lists::Lists;
pub(super) use members::Members;
pub(super) use signals::{batch, connection_events, peer_message};
pub(super) use watchdog::Watchdog;
pub(super) use watches::Watches;
pub(super) use witness_calls::WitnessCalls;

pub(super) struct Driver {
    pub(super) node: Node,
    /// The registered name that members send to.
    pub(super) registered: Atom,
    pub(super) core: Cluster,
    pub(super) members: Members,
    pub(super) status: SharedStatus,
    pub(super) event_subscribers: EventSubscribers,
    pub(super) observations: Observations,
    pub(super) calls: Calls,
    pub(super) dials: Dials,
    pub(super) contacts: ContactFeed,
    pub(super) hosts: Hosts,
    /// Registry state shared with handles, chiefly the lookup table.
    pub(super) registry: Shared,
    pub(super) registry_events: Publisher<KeyedEvent>,
    pub(super) watched: Watched,
    pub(super) verdicts: Verdicts,
    /// Timeout for conflict resolvers.
    pub(super) verdict_time: Duration,
    pub(super) lists: Lists,
    pub(super) atoms: Atoms,
    /// Persists the Raft log.
    pub(super) writer: Writer,
    /// Raft state shared with handles, chiefly the local replica.
    pub(super) leadership: raft::Shared,
    pub(super) watchdog: Watchdog,
    pub(super) watches: Watches,
    pub(super) witness_calls: WitnessCalls,
}

impl Drop for Driver {
    fn drop(&mut self) {
        let has_left = self.core.view().me().status == Status::Left;
        if !has_left && !self.node.router().is_stopping() {
            error!(
                "the local cluster server exited, so this node is no longer a member; restart the \
                 cluster or the node"
            );
        }
        self.leadership.replica.name_guards.stop_all(&self.node);
        if !self.node.router().is_stopping() && !std::thread::panicking() {
            self.registry.table.carryover.save(&self.core);
        }
        // The table is no longer updated, and a stale lookup result is worse than none.
        self.registry.table.clear();
        self.leadership.replica.clear();
    }
}

impl Driver {
    pub(super) async fn run(
        mut self,
        mut process: Process,
        mut requests: mpsc::Receiver<DriverRequest>,
    ) {
        loop {
            let (clock, deadline) = (self.leadership.clock, self.core.deadline());
            tokio::select! {
                signal = process.recv() => match signal {
                    Some(signal) => self.signals(Some(signal), &mut process),
                    None => return,
                },
                Some(request) = requests.recv() => self.requests(request, &mut requests, &process),
                () = self.leadership.replica.watch_dropped.notified() => {
                    let events = self.cancel_dropped_watches();
                    self.step(events, &process);
                }
                () = yield_now(), if self.watches.has_sleepers() => self.watches.wake_slice(),
                () = self.dials.join_next(&self.node) => {}
                () = self.contacts.changed(clock, self.core.wants_contacts()) => {
                    // The core must see new connections before it acts on the contacts.
                    self.signals(None, &mut process);
                    self.contacts.report(&self.node, &mut self.core, clock.now());
                }
                event = self.hosts.next_event() => self.step([event], &process),
                verdict = self.verdicts.next_result() => self.step([verdict], &process),
                written = self.writer.written() => self.written(written, &process),
                (id, reply) = self.witness_calls.next_reply() => {
                    self.core.witness_replied(clock.now(), id, reply);
                    self.step([Event::Woke], &process);
                }
                () = self.watchdog.expired() => self.step([Event::Woke], &process),
                // Handle queued signals before the timer: the core may be waiting for them.
                () = sleep_until(clock, deadline) => self.signals(None, &mut process),
            }
        }
    }

    /// Steps the core once with a batch of signals, or with a wake-up if there are none.
    fn signals(&mut self, first: Option<Signal>, process: &mut Process) {
        let mut events = Vec::new();
        for (signal, peer) in batch(first, process) {
            match signal {
                Signal::Message(message) => events.extend(self.message(&message, &peer, process)),
                Signal::Node(event) => events.extend(self.node_events(event)),
                Signal::Call(call) => events.extend(self.call(call, &peer, process)),
                Signal::Down {
                    reference, reason, ..
                } => {
                    let event = self.observations.on_down(&reference, &reason);
                    if let Some(Event::NoProcess { node }) = &event {
                        self.contacts.check_code(&self.node, node);
                    }
                    events.extend(event);
                    self.event_subscribers.down(&reference);
                    events.extend(self.watched.down(&reference, process));
                }
                Signal::Cast(_) | Signal::Exit { .. } => {}
            }
        }
        if events.is_empty() {
            events.push(Event::Woke);
        }
        self.step(events, process);
    }

    /// Converts `{'$tiebeam', Node, Bytes}` or a ping reply to a core event. Ignores other
    /// messages.
    fn message(&mut self, message: &Term, peer: &Atom, process: &Process) -> Option<Event> {
        match message.as_tuple()? {
            [Term::Reference(reference), _] => self.observations.on_reply(reference, process),
            _ => {
                let event = peer_message(message, peer)?;
                self.node.router().announce_fanout(process.pid(), peer);
                Some(event)
            }
        }
    }

    fn node_events(&mut self, event: NodeEvent) -> Vec<Event> {
        let events = connection_events(event, &self.node);
        if let [Event::Disconnected { from }] = &events[..] {
            self.observations.forget(from);
        }
        events
    }

    /// Reports a completed or failed disk write to the core.
    fn written(&mut self, event: Event, process: &Process) {
        if let Event::Unpersisted { why } = &event {
            error!(
                "failed to persist the Raft state, so this node no longer participates in the Raft \
                 group: {why}"
            );
        }
        self.step([event], process);
    }

    /// Feeds events to the core and executes its effects until no further events result. The core
    /// always gets the actual time, however late the step is.
    pub(super) fn step(&mut self, events: impl IntoIterator<Item = Event>, process: &Process) {
        let expired = self.watchdog.take_expired();
        let now = self.leadership.clock.now();
        self.core.set_wall_clock(now, wall_clock());
        self.core.set_phase(now, self.node.phase());
        let is_saving = self.node.stop_record().is_saving();
        self.core.set_stop(now, self.node.stop_plan(), is_saving);
        // An event may be a holder's reaction to an expiry, such as an attempt to renew.
        for expiry in expired {
            self.core.lease_expired(now, expiry);
        }
        let mut events: Vec<Event> = events.into_iter().collect();
        while !events.is_empty() {
            for event in events {
                match &event {
                    Event::Connected { to, .. } => {
                        self.hosts.connected(&self.node, to.clone());
                        self.dials.connected(to.as_str());
                    }
                    Event::Exited { pid } => self.leadership.replica.name_guards.exited(pid),
                    _ => {}
                }
                match event {
                    Event::Asked {
                        call,
                        command: Command::Raft(request),
                    } => {
                        let options = self.calls.take_options(call);
                        self.core.submit(now, call, request, options);
                    }
                    event => self.core.handle(now, event),
                }
            }
            // Flush once, so that the registry batches its pending updates into one message.
            if self.core.deadline().is_some_and(|at| at <= now) {
                self.core.handle(now, Event::Woke);
            }
            // A node's names must be gone when subscribers learn of its departure.
            self.core.purge_departed(now);
            let ready = self.core.ready();
            // Update the health first, so that it is current when subscribers get an event.
            self.status.set(CoreStatus::from_core(&self.core));
            self.leadership.replica.publish(&self.core);
            events = self.execute(now, ready, process);
        }
    }

    /// Executes the core's effects in order. Returns the events that they produce synchronously.
    fn execute(&mut self, now: Instant, ready: Ready, process: &Process) -> Vec<Event> {
        let Ready {
            diagnostics,
            questions,
            names,
            reports,
            ended_watches,
            lease_updates,
            writes,
            messages,
            tasks,
            notices,
            answers,
            purge_batches,
            claim_events,
            witness_calls,
        } = ready;
        let mut events = Vec::new();
        // Update `members` before subscribers are notified.
        self.members.show(now, &notices, &self.core);
        diagnostics.iter().for_each(diagnostics::log);
        for query in questions {
            events.push(self.handle_query(query, process));
        }
        for change in &names {
            self.table(change);
        }
        self.report_all(reports, &mut events, process);
        for watch in ended_watches {
            self.watches.close(watch);
        }
        self.watchdog.update(lease_updates);
        for disk in writes {
            events.extend(self.writer.write(disk));
        }
        for (to, bytes) in messages {
            self.send(&to, bytes, process);
        }
        for task in tasks {
            self.perform(task, process);
        }
        for notice in notices {
            self.notify(notice, process);
        }
        self.watches.wake_slice();
        if answers.iter().any(|(_, reply)| *reply == Answer::Left) {
            self.registry.table.carryover.save(&self.core);
            // This node receives no more updates from peers.
            self.registry.table.clear();
            // A Raft replica that already stopped on a disk failure does not report the leave.
            if self.leadership.replica.stopped.borrow().is_some() {
                self.leadership.replica.clear();
            }
        }
        self.calls.reply_all(answers, &self.core);
        for batch in purge_batches {
            self.purge(batch);
        }
        for event in claim_events {
            self.notify_holder(event);
        }
        for call in witness_calls {
            let cluster = self.core.view().cluster();
            self.witness_calls.start(&self.node, cluster, call);
        }
        events
    }

    fn handle_query(&mut self, query: Question, process: &Process) -> Event {
        match query {
            Question::Sample { node } => self.sampled(node),
            Question::Check { id, pid } => {
                let pid = pid_of(&pid, &mut self.atoms);
                let alive = pid.is_some_and(|pid| self.watched.is_alive(&pid, process));
                Event::Checked { id, alive }
            }
        }
    }

    /// Samples the number of bytes received on the connection to `node`.
    fn sampled(&self, node: NodeName) -> Event {
        let connection = Atom::new(node.as_str())
            .ok()
            .and_then(|peer| self.node.router().connection(&peer));
        let received = connection.map(|connection| connection.received());
        Event::Sampled { node, received }
    }
}

/// Microseconds since the Unix epoch.
fn wall_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as u64)
}

async fn sleep_until(clock: Clock, deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => clock.sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
