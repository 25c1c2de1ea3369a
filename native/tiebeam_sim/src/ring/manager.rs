//! A participant's manager: drives the slot reconciler, and stops the node.

use std::collections::BTreeMap;

use tiebeam_core::placement::reconciler::{
    self, Action, AdminRequest, Reason, Reconciler, Settings, Snapshot,
};
use tiebeam_core::placement::release::Mode;
use tiebeam_core::placement::{Linger, LingerWakeup, Participant};
use tiebeam_core::shutdown::{Progress, Step, StopPlan};
use tiebeam_core::{Duration, Instant, NodeName};

use super::casts::Casts;
use super::check::Cause;
use super::clients::{ClientEvent, Request};
use super::partition::{Partition, PartitionEvent};
use super::plan::{Mutant, Version};
use super::store::{Command, SESSION_TTL, StoreEvent};
use super::tables::{Change, Tables};
use super::world::{Event, NodeId, VOTERS, World};

pub(super) const TASK: &[u8] = b"ring";

/// What a manager spends on each declined move, for which it publishes its pins again.
const DECLINE_TIME: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) enum Message {
    /// The reconciler's deadline.
    Woke,
    Poll,
    Linger,
    Reconciler(reconciler::Event),
    /// With the node's slots and their tokens.
    Lease {
        is_valid: bool,
        claims: Vec<(usize, u64)>,
    },
    /// For the partition with this slot and ID.
    Partition(usize, u64, PartitionEvent),
    Request(Request),
    Fetch {
        slot: usize,
        owner: NodeId,
    },
    Casts {
        slot: usize,
        peer: NodeId,
        batch: Vec<Request>,
        has_more: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Phase {
    Running,
    /// It has released its slots, and waits for its casts to be fetched.
    HandingOver {
        since: Instant,
        progress: Progress,
        has_lingered: bool,
    },
    /// It refuses late calls.
    Lingering {
        since: Instant,
        limit: Instant,
        linger: Linger,
        has_received: bool,
    },
    Exited,
    Crashed,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Stop {
    pub began: Instant,
    pub progressed: Instant,
    pub stalled: Duration,
    pub has_reclaimed: bool,
}

pub(super) struct Node {
    pub name: NodeName,
    pub version: Version,
    pub phase: Phase,
    /// When it has joined the Raft group, and when it has fetched the log.
    joins_at: Instant,
    pub ready_at: Instant,
    pub tables: Tables,
    pub published: Option<Participant>,
    pub draining_since: Option<Instant>,
    pub is_drained: bool,
    pub has_lease: bool,
    pub stop: Option<Stop>,
    pub partitions: BTreeMap<usize, Partition>,
    pub failed_starts: BTreeMap<usize, u32>,
    pub casts: Casts,
    /// Until when its CPU encodes states.
    pub encodes_until: Instant,
    declines_until: Instant,
    reconciler: Reconciler,
    wakes_at: Option<Instant>,
}

impl Node {
    pub(super) fn is_up(&self) -> bool {
        !matches!(self.phase, Phase::Exited | Phase::Crashed)
    }
}

impl World {
    pub(super) fn start_node(&mut self, name: usize, version: Version) {
        let name = crate::node(name);
        let mut settings = Settings::new(name.clone(), TASK.to_vec(), self.plan.slots);
        settings.restarts.0 = u32::MAX;
        settings.participant.keeps_states = version != Version::Stateless;
        if let Some(Mutant::Reconciler(mutate)) = self.mutant {
            mutate(&mut settings);
        }
        let join_time = match self.clients.is_empty() {
            true => Duration::ZERO,
            false => self.plan.max_join_time,
        };
        let joins_at = self.now + self.random.jitter(join_time);
        let ready_at = joins_at + self.random.jitter(join_time);
        for at in [joins_at, ready_at] {
            let changed = Message::Reconciler(reconciler::Event::Changed);
            self.at(at, Event::Node(self.nodes.len(), changed));
        }
        self.nodes.push(Node {
            joins_at,
            ready_at,
            name,
            version,
            phase: Phase::Running,
            tables: self.current_tables(),
            published: None,
            draining_since: None,
            is_drained: false,
            has_lease: true,
            stop: None,
            partitions: BTreeMap::new(),
            failed_starts: BTreeMap::new(),
            casts: Casts::default(),
            encodes_until: Instant::ZERO,
            declines_until: Instant::ZERO,
            reconciler: Reconciler::new(settings).eager(),
            wakes_at: None,
        });
        self.step(self.nodes.len() - 1, reconciler::Event::Woke);
    }

    pub(super) fn on_message(&mut self, node: NodeId, message: Message) {
        match (&mut self.nodes[node].phase, &message) {
            (Phase::Crashed, Message::Request(cast)) if !cast.is_call => {
                return self.report_lost_cast(node, *cast, Cause::Crash);
            }
            (Phase::Crashed, Message::Casts { batch, .. }) => {
                return (batch.iter())
                    .for_each(|it| self.report_lost_cast(node, *it, Cause::Crash));
            }
            (Phase::Crashed | Phase::Exited, _) => return,
            (Phase::Lingering { has_received, .. }, Message::Request(_)) => *has_received = true,
            _ => {}
        }
        match message {
            Message::Woke if self.nodes[node].wakes_at == Some(self.now) => {
                self.nodes[node].wakes_at = None;
                self.step(node, reconciler::Event::Woke);
            }
            Message::Woke => {}
            Message::Poll => self.poll_casts(node),
            Message::Linger => self.linger(node),
            Message::Reconciler(event) => {
                if let reconciler::Event::Granted { slot, .. } = event {
                    self.begin_fetch(node, slot);
                }
                self.step(node, event);
            }
            Message::Lease { is_valid, claims } => self.on_lease(node, is_valid, &claims),
            Message::Partition(slot, id, event) => self.on_partition_event(node, slot, id, event),
            Message::Request(cast) if !cast.is_call => self.accept(node, cast),
            Message::Request(call) => {
                if !self.enqueue_call(node, call) {
                    self.reply(node, call, ClientEvent::Refused);
                }
            }
            Message::Fetch { slot, owner } => self.give_casts(node, slot, owner),
            Message::Casts {
                slot,
                peer,
                batch,
                has_more,
            } => {
                self.on_casts(node, slot, peer, batch, has_more);
            }
        }
    }

    fn on_lease(&mut self, node: NodeId, is_valid: bool, claims: &[(usize, u64)]) {
        self.nodes[node].has_lease = is_valid;
        for &(slot, token) in claims {
            self.reconcile(node, |reconciler, now, actions| match is_valid {
                true => reconciler.resume(now, slot, token, actions),
                false => reconciler.suspend(now, slot, token, actions),
            });
            self.run_partition(node, slot);
        }
    }

    // ---- the reconciler

    pub(super) fn step(&mut self, node: NodeId, event: reconciler::Event) {
        self.reconcile(node, |reconciler, now, actions| {
            reconciler.step(now, event, actions)
        });
    }

    pub(super) fn reconcile(
        &mut self,
        node: NodeId,
        input: impl FnOnce(&mut Reconciler, Instant, &mut Vec<Action>),
    ) {
        let mut actions = Vec::new();
        input(&mut self.nodes[node].reconciler, self.now, &mut actions);
        let replies = actions.into_iter().filter_map(|it| self.perform(node, it));
        for reply in replies.collect::<Vec<_>>() {
            self.step(node, reply);
        }
        let host = &mut self.nodes[node];
        if let Some(at) = host.reconciler.deadline().map(|at| at.max(self.now))
            && host.wakes_at.is_none_or(|earlier| at < earlier)
        {
            host.wakes_at = Some(at);
            self.at(at, Event::Node(node, Message::Woke));
        }
    }

    /// Returns the reply, if the action has an immediate one.
    fn perform(&mut self, node: NodeId, action: Action) -> Option<reconciler::Event> {
        if action != Action::ReadView {
            self.trace(format_args!("node {node}: {action:?}"));
        }
        match action {
            Action::ReadView => return Some(reconciler::Event::Snapshot(self.read_view(node))),
            Action::Publish(participant) => {
                self.publish(node, Some(participant));
                return Some(reconciler::Event::Published(true));
            }
            Action::Claim { slot, wait, .. } => {
                self.nodes[node].casts.claiming(slot);
                self.command(node, slot, Command::Claim { wait });
            }
            Action::ReleaseClaim { slot, token, wait } => {
                self.nodes[node].failed_starts.remove(&slot);
                self.command(node, slot, Command::ReleaseClaim { token, wait });
            }
            Action::Start { slot, .. } => self.start_partition(node, slot),
            Action::Release {
                slot,
                reason: Reason::Lost,
            } => {
                if !matches!(self.mutant, Some(Mutant::PassesOnLostCasts)) {
                    self.nodes[node].casts.lost.insert(slot);
                }
                self.end_partition(node, slot);
            }
            Action::Release { slot, reason } => {
                let mode = match reason {
                    Reason::Shutdown => Mode::Stop(self.stop_plan(node)),
                    _ if self.nodes[node].reconciler.is_optional(slot) => Mode::Optional,
                    _ => Mode::Drain,
                };
                self.request_release(node, slot, mode);
            }
            Action::Kill { slot, .. } => self.kill_partition(node, slot, Cause::GaveUp),
            Action::Answer { .. } => self.nodes[node].is_drained = true,
            Action::End => {
                self.kill_partitions(node, Cause::GaveUp);
                self.begin_handover(node, false);
            }
            Action::Follow(_) | Action::Warn(_) | Action::GiveUp | Action::Withdraw => {}
        }
        None
    }

    fn read_view(&self, node: NodeId) -> Snapshot {
        let host = &self.nodes[node];
        let tables = &host.tables;
        let name = |node: NodeId| self.nodes[node].name.clone();
        let participants = tables.participants.iter();
        Snapshot {
            participants: participants
                .map(|(node, it)| (name(*node), it.clone()))
                .collect(),
            holders: tables
                .holders
                .iter()
                .map(|holder| holder.map(name))
                .collect(),
            led: tables.has_leader && self.now >= host.joins_at,
            able: !(host.joins_at..host.ready_at).contains(&self.now),
            alike: true,
        }
    }

    fn publish(&mut self, node: NodeId, participant: Option<Participant>) {
        let host = &mut self.nodes[node];
        if participant.as_ref().is_some_and(|it| it.draining) {
            host.draining_since.get_or_insert(self.now);
        }
        host.published.clone_from(&participant);
        self.broadcast(node, &Change::Participant(node, participant));
        self.review_calm();
    }

    /// When the manager gets to a decline that is sent now.
    pub(super) fn next_decline(&mut self, node: NodeId) -> Instant {
        let host = &mut self.nodes[node];
        host.declines_until = self.now.max(host.declines_until) + DECLINE_TIME;
        host.declines_until
    }

    // ---- leaving

    pub(super) fn drain(&mut self, node: NodeId) {
        let request = AdminRequest::Drain;
        self.step(node, reconciler::Event::AdminRequest { request, call: 0 });
    }

    pub(super) fn stop(&mut self, node: NodeId) {
        self.nodes[node].stop = Some(Stop {
            began: self.now,
            progressed: self.now,
            stalled: Duration::ZERO,
            has_reclaimed: false,
        });
        self.review_stop(node);
        let plan = self.stop_plan(node);
        self.reconcile(node, |reconciler, now, actions| {
            reconciler.stop(now, plan, actions)
        });
    }

    pub(super) fn stop_plan(&self, node: NodeId) -> StopPlan {
        let stop = self.nodes[node].stop.expect("the node is stopping");
        StopPlan {
            grace_period: self.plan.grace_period,
            elapsed: self.now.since(stop.began),
            stalled: stop.stalled,
        }
    }

    pub(super) fn record_stall(&mut self, node: NodeId, stalled: Duration) {
        self.counters.count("stop stalled");
        if let Some(stop) = &mut self.nodes[node].stop {
            stop.stalled = stop.stalled.max(stalled);
        }
    }

    fn begin_handover(&mut self, node: NodeId, has_lingered: bool) {
        self.nodes[node].phase = Phase::HandingOver {
            since: self.now,
            progress: self.stop_plan(node).watch(self.now, Step::State, None),
            has_lingered,
        };
        self.schedule_poll(node);
    }

    /// Continues a stop that has no reason to wait for a next owner.
    pub(super) fn end_handover(&mut self, node: NodeId, has_lingered: bool) {
        if has_lingered {
            self.close_casts(node);
            self.check_stops();
            self.trace(format_args!("node {node}: exited"));
            self.nodes[node].phase = Phase::Exited;
            return self.send(node, VOTERS, Event::Store(StoreEvent::Expired(node)));
        }
        self.publish(node, None);
        let progress = self.stop_plan(node).watch(self.now, Step::Exit, None);
        self.nodes[node].phase = Phase::Lingering {
            since: self.now,
            limit: progress.limit(),
            linger: Linger::default(),
            has_received: false,
        };
        self.linger(node);
    }

    fn linger(&mut self, node: NodeId) {
        let Phase::Lingering {
            since,
            limit,
            linger,
            has_received,
        } = &mut self.nodes[node].phase
        else {
            return;
        };
        let mut wakeup = LingerWakeup::default();
        wakeup.has_received = std::mem::take(has_received);
        wakeup.routes_calls = true;
        wakeup.has_peers = true;
        let timeout = linger.next_timeout(Instant::ZERO + self.now.since(*since), wakeup);
        match timeout.filter(|_| self.now < *limit) {
            Some(timeout) => self.after(timeout, Event::Node(node, Message::Linger)),
            // A cast that has arrived meanwhile may have no next owner yet.
            None if self.nodes[node].casts.is_empty() => self.end_handover(node, true),
            None => self.begin_handover(node, true),
        }
    }

    pub(super) fn crash(&mut self, node: NodeId) {
        self.ledger.calm_since = None;
        self.kill_partitions(node, Cause::Crash);
        for cast in std::mem::take(&mut self.nodes[node].casts).into_casts() {
            self.report_lost_cast(node, cast, Cause::Crash);
        }
        self.nodes[node].phase = Phase::Crashed;
        self.nodes[node].published = None;
        self.broadcast(node, &Change::Dead(node));
        self.after(SESSION_TTL, Event::Store(StoreEvent::Expired(node)));
    }

    fn kill_partitions(&mut self, node: NodeId, cause: Cause) {
        while let Some((&slot, _)) = self.nodes[node].partitions.first_key_value() {
            self.kill_partition(node, slot, cause);
        }
    }
}
