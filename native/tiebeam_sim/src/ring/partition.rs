//! A partition's process. It handles one request at a time, and performs its [`Release`].

use std::collections::BTreeSet;

use tiebeam_core::placement::reconciler;
use tiebeam_core::placement::release::{self, Action, Mode, Release};
use tiebeam_core::shutdown::{Progress, Step};
use tiebeam_core::{Duration, Instant};

use super::check::Cause;
use super::clients::{ClientEvent, OBSTACLES, Request};
use super::manager::Message;
use super::plan::{HUNG, Version};
use super::store::Command;
use super::world::{Event, NodeId, World};

/// The number of bytes that a node encodes in a microsecond.
const ENCODING_SPEED: u64 = 200;

/// A ring's defaults.
const MAX_RESTARTS: u32 = 3;
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long after a failed start a partition counts as obstructed: until the next attempt.
const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) enum PartitionEvent {
    /// With the version of the stored state, if it is complete.
    Loaded(Option<u64>),
    /// The running callback has returned.
    Returned,
    /// The deferred reply to this request is sent.
    Replied(u64),
    Encoded {
        has_failed: bool,
    },
    /// This many parts are stored.
    Written(u64),
    Deleted,
    /// The manager handles the decline.
    Declined,
    Woke,
}

/// Which requests a partition starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Intake {
    Starting,
    Open,
    /// Only the casts that were queued when the hold began, of which `backlog` remain.
    Held {
        backlog: usize,
        passes_on: bool,
    },
    /// None, because it takes or stores its state.
    Saving,
    Exiting,
}

pub(super) struct Partition {
    id: u64,
    intake: Intake,
    /// The version of its state, once it has one.
    version: Option<u64>,
    /// Whether it runs a callback, or waits for the store.
    is_busy: bool,
    /// Whether what it is busy with belongs to the current attempt to save its state.
    is_saving: bool,
    /// Whether the store may have parts of its state, which it must delete before it serves.
    has_parts: bool,
    /// Whether its state is stored, or reported as lost.
    is_accounted_for: bool,
    is_shedding: bool,
    /// Whether its callback hangs, or its state cannot be taken.
    pub is_broken: bool,
    /// The calls whose replies are deferred.
    deferred: BTreeSet<u64>,
    /// Those that the release waits for while the partition serves again.
    awaited: Option<BTreeSet<u64>>,
    /// A release that has not begun, and what limits that wait in a stop.
    requested: Option<(Mode, Option<Progress>)>,
    release: Option<Release>,
    wakes_at: Option<Instant>,
}

impl Partition {
    pub(super) fn is_settled(&self) -> bool {
        self.intake == Intake::Open && self.release.is_none() && self.requested.is_none()
    }
}

impl World {
    fn partition(&mut self, node: NodeId, slot: usize) -> &mut Partition {
        let partition = self.nodes[node].partitions.get_mut(&slot);
        partition.expect("the slot has a partition")
    }

    fn notify(&mut self, node: NodeId, slot: usize, at: Instant, event: PartitionEvent) {
        let id = self.partition(node, slot).id;
        self.at(at, Event::Node(node, Message::Partition(slot, id, event)));
    }

    pub(super) fn start_partition(&mut self, node: NodeId, slot: usize) {
        let id = self.new_id();
        let partition = Partition {
            id,
            intake: Intake::Starting,
            version: None,
            is_busy: true,
            is_saving: false,
            has_parts: false,
            is_accounted_for: false,
            is_shedding: false,
            is_broken: false,
            deferred: BTreeSet::new(),
            awaited: None,
            requested: None,
            release: None,
            wakes_at: None,
        };
        self.nodes[node].partitions.insert(slot, partition);
        self.command(node, slot, Command::Load(id));
    }

    pub(super) fn on_partition_event(
        &mut self,
        node: NodeId,
        slot: usize,
        id: u64,
        event: PartitionEvent,
    ) {
        let now = self.now;
        let partition = self.nodes[node].partitions.get_mut(&slot);
        let Some(partition) = partition.filter(|partition| partition.id == id) else {
            return;
        };
        let is_saving = partition.is_saving;
        match event {
            PartitionEvent::Loaded(state) => return self.on_loaded(node, slot, state),
            PartitionEvent::Returned => {
                partition.is_busy = false;
                if partition.intake != Intake::Open {
                    self.record_progress(node);
                    self.step_release(node, slot, release::Event::Progress);
                }
            }
            PartitionEvent::Replied(call) => {
                let was_open = partition.deferred.remove(&call);
                if partition
                    .awaited
                    .as_mut()
                    .map_or(was_open, |it| it.remove(&call))
                {
                    self.record_progress(node);
                    self.step_release(node, slot, release::Event::Progress);
                }
            }
            PartitionEvent::Encoded { .. } | PartitionEvent::Written(_) if !is_saving => {
                partition.is_busy = false;
            }
            PartitionEvent::Encoded { has_failed } => {
                (partition.is_busy, partition.is_broken) = (false, has_failed);
                let event = if has_failed {
                    release::Event::Failed
                } else {
                    release::Event::Taken
                };
                if self.encodings.contains_key(&slot) {
                    self.record_progress(node);
                }
                self.step_release(node, slot, event);
            }
            PartitionEvent::Written(parts) => self.on_written(node, slot, parts),
            PartitionEvent::Deleted => {
                (partition.is_busy, partition.has_parts) = (false, false);
                if partition.intake == Intake::Starting {
                    partition.intake = Intake::Open;
                    self.step(node, reconciler::Event::Started(slot));
                }
            }
            PartitionEvent::Declined => {
                self.reconcile(node, |reconciler, now, actions| {
                    reconciler.decline(now, slot, actions)
                });
                self.reconcile(node, |reconciler, now, actions| {
                    reconciler.movable(now, slot, actions)
                });
            }
            PartitionEvent::Woke if partition.wakes_at == Some(now) => {
                partition.wakes_at = None;
                self.step_release(node, slot, release::Event::Woke);
            }
            PartitionEvent::Woke => {}
        }
        self.run_partition(node, slot);
    }

    fn on_loaded(&mut self, node: NodeId, slot: usize, state: Option<u64>) {
        match (self.nodes[node].version, state) {
            (Version::Unreadable, Some(_)) => return self.fail_start(node, slot),
            (Version::Stateless, Some(_)) => self.report_lost_state(node, slot, Cause::Stateless),
            (_, Some(_)) => self.counters.count("state restored"),
            (_, None) => {}
        }
        self.check_start(slot, state);
        let version = self.new_id();
        let version = state.unwrap_or(version);
        self.record_version(slot, version);
        let partition = self.partition(node, slot);
        partition.version = Some(version);
        let id = partition.id;
        self.command(node, slot, Command::Delete(id));
    }

    fn fail_start(&mut self, node: NodeId, slot: usize) {
        self.counters.count("state unreadable");
        self.record_obstruction(slot, RESTART_DELAY);
        self.nodes[node].partitions.remove(&slot);
        self.schedule_poll(node);
        let failures = self.nodes[node].failed_starts.entry(slot).or_default();
        *failures += 1;
        let hands_on = *failures > MAX_RESTARTS;
        self.step(node, reconciler::Event::Exited(slot));
        if hands_on {
            self.reconcile(node, |reconciler, now, actions| {
                reconciler.relocate(now, slot, actions)
            });
        }
    }

    // ---- requests

    /// Returns whether the partition takes the call.
    pub(super) fn enqueue_call(&mut self, node: NodeId, call: Request) -> bool {
        let host = &mut self.nodes[node];
        let intake = host.partitions.get(&call.slot).map(|it| it.intake);
        let is_open =
            intake == Some(Intake::Open) && host.has_lease && !host.casts.is_fetching(call.slot);
        if is_open {
            host.casts
                .queues
                .entry(call.slot)
                .or_default()
                .requests
                .push_back(call);
            self.run_partition(node, call.slot);
        }
        is_open
    }

    fn refuse_calls(&mut self, node: NodeId, slot: usize) -> usize {
        let Some(queue) = self.nodes[node].casts.queues.get_mut(&slot) else {
            return 0;
        };
        let requests = std::mem::take(&mut queue.requests).into_iter();
        let calls;
        (calls, queue.requests) = requests.partition(|request| request.is_call);
        let casts = queue.requests.len();
        for call in calls {
            self.reply(node, call, ClientEvent::Refused);
        }
        casts
    }

    /// Does whatever a partition can do next.
    pub(super) fn run_partition(&mut self, node: NodeId, slot: usize) {
        self.begin_release(node, slot);
        let is_last_owner = self.is_last_owner(node);
        let host = &mut self.nodes[node];
        let is_fetching = host.casts.is_fetching(slot);
        let Some(partition) = host.partitions.get_mut(&slot).filter(|it| !it.is_busy) else {
            return;
        };
        let has_requests = host
            .casts
            .queues
            .get(&slot)
            .is_some_and(|it| !it.requests.is_empty());
        let starts_next = match partition.intake {
            Intake::Starting | Intake::Saving => return,
            Intake::Exiting => return self.end_partition(node, slot),
            _ if partition.has_parts => {
                partition.is_busy = true;
                let id = partition.id;
                return self.command(node, slot, Command::Delete(id));
            }
            Intake::Open if partition.awaited.take_if(|it| it.is_empty()).is_some() => {
                self.step_release(node, slot, release::Event::Finished);
                return self.run_partition(node, slot);
            }
            Intake::Open => true,
            Intake::Held { .. } if partition.is_shedding => false,
            Intake::Held { backlog, passes_on } => is_last_owner || (backlog > 0 && !passes_on),
        };
        if starts_next && has_requests && !is_fetching {
            if host.has_lease {
                self.start_request(node, slot);
            }
        } else if partition.intake != Intake::Open {
            if !partition.deferred.is_empty() {
                self.step_release(node, slot, release::Event::Waiting);
            } else {
                self.step_release(node, slot, release::Event::Finished);
            }
            let intake = self.partition(node, slot).intake;
            if !matches!(intake, Intake::Held { .. }) {
                self.run_partition(node, slot);
            }
        }
    }

    fn start_request(&mut self, node: NodeId, slot: usize) {
        let queue = self.nodes[node].casts.queues.get_mut(&slot);
        let Some(request) = queue.and_then(|queue| queue.pop()) else {
            return;
        };
        self.check_handled(request);
        self.record_version(slot, request.id);
        let returns_at = self.now + request.time;
        let partition = self.partition(node, slot);
        partition.version = Some(request.id);
        partition.is_busy = true;
        partition.is_broken = request.time == HUNG;
        if let Intake::Held { backlog, .. } = &mut partition.intake {
            *backlog = backlog.saturating_sub(1);
        }
        if let Some(delay) = request.deferred {
            partition.deferred.insert(request.id);
            self.notify(
                node,
                slot,
                returns_at + delay,
                PartitionEvent::Replied(request.id),
            );
        }
        self.notify(node, slot, returns_at, PartitionEvent::Returned);
        if request.is_call {
            self.reply(node, request, ClientEvent::Served);
        } else if request.client == OBSTACLES {
            self.record_obstruction(slot, request.time);
        }
    }

    // ---- the release

    pub(super) fn request_release(&mut self, node: NodeId, slot: usize, mode: Mode) {
        let now = self.now;
        let Some(partition) = self.nodes[node].partitions.get_mut(&slot) else {
            return;
        };
        if partition.release.is_some() {
            self.step_release(node, slot, release::Event::Escalated(mode));
        } else if let Mode::Stop(plan) = mode {
            partition.requested = Some((mode, Some(plan.watch(now, Step::Requests, None))));
        } else {
            partition.requested = Some((mode, None));
        }
        // The reconciler's other actions come first.
        self.notify(node, slot, now, PartitionEvent::Woke);
    }

    /// Begins a requested release, once the partition has started and the rules for casts allow it.
    fn begin_release(&mut self, node: NodeId, slot: usize) {
        let now = self.now;
        let partition = self.nodes[node].partitions.get(&slot);
        let Some((intake, (mode, progress))) =
            partition.and_then(|it| Some((it.intake, it.requested?)))
        else {
            return;
        };
        if intake == Intake::Starting || !self.may_release(node, slot) {
            if let Some(mut progress) = progress.filter(|it| now >= it.deadline()) {
                self.record_stall(node, progress.stalled(now));
                return self.kill_partition(node, slot, Cause::GaveUp);
            }
            self.nodes[node].casts.delayed.insert(slot);
            return self.schedule_poll(node);
        }
        let mode = match mode {
            Mode::Stop(_) => Mode::Stop(self.stop_plan(node)),
            _ => mode,
        };
        let settings = release::Settings {
            has_state: self.nodes[node].version != Version::Stateless,
            timeout: None,
            exit_timeout: EXIT_TIMEOUT,
        };
        let mut actions = Vec::new();
        let partition = self.partition(node, slot);
        partition.requested = None;
        partition.release = Some(Release::new(now, settings, mode, &mut actions));
        self.perform_release(node, slot, actions);
    }

    fn step_release(&mut self, node: NodeId, slot: usize, event: release::Event) {
        let now = self.now;
        if let Some(release) = &mut self.partition(node, slot).release {
            let mut actions = Vec::new();
            release.step(now, event, &mut actions);
            self.perform_release(node, slot, actions);
        }
    }

    fn perform_release(&mut self, node: NodeId, slot: usize, actions: Vec<Action>) {
        for action in actions {
            self.trace(format_args!("node {node}, slot {slot}: {action:?}"));
            self.perform_action(node, slot, action);
        }
        if let Some(partition) = self.nodes[node].partitions.get_mut(&slot)
            && let Some(at) = partition.release.as_ref().and_then(Release::deadline)
            && partition.wakes_at.is_none_or(|earlier| at < earlier)
        {
            let at = at.max(self.now);
            partition.wakes_at = Some(at);
            self.notify(node, slot, at, PartitionEvent::Woke);
        }
    }

    fn perform_action(&mut self, node: NodeId, slot: usize, action: Action) {
        let partition = self.partition(node, slot);
        match action {
            Action::Hold => {
                partition.awaited = None;
                let backlog = self.refuse_calls(node, slot);
                let passes_on = false;
                self.partition(node, slot).intake = Intake::Held { backlog, passes_on };
            }
            Action::Admit | Action::AdmitUrgent => {
                (partition.intake, partition.is_saving) = (Intake::Open, false);
                partition.awaited = Some(partition.deferred.clone());
                self.counters.count("requests admitted again");
            }
            Action::Resume => {
                (partition.intake, partition.is_saving) = (Intake::Open, false);
                partition.release = None;
                let at = self.next_decline(node);
                self.notify(node, slot, at, PartitionEvent::Declined);
                self.counters.count("move declined");
            }
            Action::PassOn => {
                if let Intake::Held { passes_on, .. } = &mut partition.intake {
                    *passes_on = true;
                }
            }
            Action::Shed => partition.is_shedding = true,
            Action::Abandon => {
                if !std::mem::take(&mut partition.deferred).is_empty() {
                    self.counters.count("deferred reply abandoned");
                }
            }
            Action::TakeState => self.take_state(node, slot),
            Action::Store => self.write_part(node, slot, 0),
            Action::Stop => {
                // Unlike user code, a wait for the store can be interrupted.
                partition.is_busy &= !partition.has_parts;
                (partition.intake, partition.is_saving) = (Intake::Exiting, false);
            }
            Action::Kill => self.end_partition(node, slot),
            Action::GiveUp => {
                partition.is_accounted_for = true;
                self.report_lost_state(node, slot, Cause::GaveUp);
            }
            Action::Stalled(stalled) => self.record_stall(node, stalled),
        }
    }

    fn take_state(&mut self, node: NodeId, slot: usize) {
        let partition = self.partition(node, slot);
        partition.intake = Intake::Saving;
        (partition.is_busy, partition.is_saving) = (true, true);
        let host = &mut self.nodes[node];
        let time = Duration::from_micros(self.plan.state_bytes / ENCODING_SPEED);
        host.encodes_until = self.now.max(host.encodes_until) + time;
        let mut at = host.encodes_until;
        let encoding = self.encodings.get(&slot).copied();
        if let Some(Some(time)) = encoding {
            self.record_obstruction(slot, time);
            at = at + time;
        }
        let has_failed = encoding == Some(None);
        self.notify(node, slot, at, PartitionEvent::Encoded { has_failed });
        self.reconcile(node, |reconciler, now, _| reconciler.saving(now, slot));
    }

    fn write_part(&mut self, node: NodeId, slot: usize, part: u64) {
        let partition = self.partition(node, slot);
        (partition.is_busy, partition.has_parts) = (true, true);
        let command = Command::Put {
            partition: partition.id,
            version: partition.version.expect("it has started"),
            part,
        };
        self.command(node, slot, command);
    }

    fn on_written(&mut self, node: NodeId, slot: usize, parts: u64) {
        self.partition(node, slot).is_busy = false;
        if parts == self.parts() {
            self.partition(node, slot).is_accounted_for = true;
            return self.step_release(node, slot, release::Event::Stored);
        }
        self.step_release(node, slot, release::Event::Progress);
        if self.partition(node, slot).is_saving {
            self.write_part(node, slot, parts);
        }
        self.reconcile(node, |reconciler, now, _| reconciler.saving(now, slot));
    }

    // ---- exits

    pub(super) fn kill_partition(&mut self, node: NodeId, slot: usize, cause: Cause) {
        let Some(partition) = self.nodes[node].partitions.get(&slot) else {
            return;
        };
        if partition.version.is_some() && !partition.is_accounted_for {
            self.report_lost_state(node, slot, cause);
        }
        self.end_partition(node, slot);
    }

    pub(super) fn end_partition(&mut self, node: NodeId, slot: usize) {
        self.refuse_calls(node, slot);
        if self.nodes[node]
            .partitions
            .remove(&slot)
            .is_some_and(|it| it.is_broken)
        {
            self.record_obstruction(slot, Duration::ZERO);
        }
        self.schedule_poll(node);
        let exited = Message::Reconciler(reconciler::Event::Exited(slot));
        self.after(Duration::ZERO, Event::Node(node, exited));
    }
}
