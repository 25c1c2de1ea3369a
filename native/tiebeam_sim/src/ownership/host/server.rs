//! The cluster server: passes requests to the core, maintains its tables, and writes to its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::fsm::{Claim, Kind, Stored};
use tiebeam_core::raft::group::{self, Condition, Report, RequestOptions, Row, Stopped};
use tiebeam_core::registry::{self, OnConflict};
use tiebeam_core::{
    Answer, CallId, Command, Contact, Duration, Event, NodeName, Question, Ready, Task,
};

use super::codec::{decode_claim, encode_number, node_index};
use super::{Key, Message, Pid, Process, Status, decode_number};
use crate::ownership::World;
use crate::ownership::plan::{Id, Mutant};
use crate::{ConfigHook, Fault};

// Registry scopes.
pub(super) const CHILDREN: &str = "children";
pub(super) const SLOTS: &str = "slots";
pub(super) const MANAGERS: &str = "managers";
pub(super) const REPLICAS: &str = "replicas";

/// The wall-clock time at which a platform's world begins, in microseconds since the Unix epoch.
const EPOCH: u64 = 1_800_000_000_000_000;

/// What processes read without a message to the server.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(crate) leader: Option<NodeName>,
    pub(crate) term: u64,
    pub(crate) voters: Vec<usize>,
    pub(crate) keys: BTreeMap<Vec<u8>, Stored>,
    /// The claims on slots ([`Kind::Singleton`]), the reservations ([`Kind::Lock`]), and the
    /// strong names ([`Kind::Name`]).
    pub(super) claims: BTreeMap<(Kind, usize), Claim>,
    pub(crate) names: Names,
}

/// The registry's entries.
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(crate) children: BTreeMap<Id, Pid>,
    slots: BTreeMap<usize, Pid>,
    /// Indexes into [`World::participants`].
    pub(crate) managers: BTreeMap<NodeName, usize>,
    pub(crate) replicas: BTreeMap<NodeName, Pid>,
}

impl Tables {
    /// The manager that holds a slot.
    pub(crate) fn holder(&self, slot: usize) -> Option<Pid> {
        let claim = self.claims.get(&(Kind::Singleton, slot));
        let holder = claim.map(|claim| decode_claim(&claim.value).0);
        holder.or(self.names.slots.get(&slot).copied())
    }

    /// The process that holds a strong name.
    pub(crate) fn name_holder(&self, name: u8) -> Option<Pid> {
        let claim = self.claims.get(&(Kind::Name, name.into()))?;
        Some(decode_claim(&claim.value).0)
    }
}

impl World {
    pub(super) fn start_server(&mut self, node: usize) {
        let has_disks = self.plan.has_disks;
        if !has_disks {
            self.nodes[node].member = MemberId(self.random.bits());
            self.nodes[node].disk = group::Stored::default();
        }
        let group = self.plan.is_strong().then(|| group::Config {
            member: self.nodes[node].member,
            voters: self.plan.voters.clone(),
            timing: self.plan.timing,
            stored: self.nodes[node].disk.clone(),
        });
        let is_on_platform = self.plan.is_on_platform();
        let mut seeds = BTreeSet::from_iter(self.running_nodes());
        seeds.extend(&self.deployment);
        let configure = ConfigHook::new(move |config| {
            if is_on_platform {
                config.join = seeds.iter().copied().map(crate::node).collect();
            }
            config.leadership.clone_from(&group);
            config.maintenance.durable = has_disks;
        });
        self.cluster.retune(configure);
        self.nodes[node].server = Some(self.new_pid(node));
        self.nodes[node].tables = Tables::default();
        let (mutant, log_bytes) = (self.plan.mutant, self.plan.log_bytes);
        let store_bytes = self.plan.store_bytes;
        let mut clock = self.now.as_micros();
        if self.nodes[node].status == Status::Down {
            self.apply(Fault::Restart(crate::node(node)));
        } else {
            self.cluster.replace_core(node);
        }
        if is_on_platform {
            clock += EPOCH + self.up_to(self.plan.clock_skew).as_micros();
            self.cluster.set_policy(node, self.plan.policy.clone());
        }
        let (core, now) = self.cluster.core_mut(node).expect("it has just started");
        core.set_wall_clock(now, clock);
        if is_on_platform {
            // The node waits for its seeds before it bootstraps.
            core.contact(now, Contact::Searching(false));
        }
        core.shrink_store(store_bytes, log_bytes);
        if let Some(Mutant::Cluster(mutate)) = mutant {
            mutate(core);
        }
        let result = self.cluster.report_connections(node);
        result.expect("membership checks are disabled");
        let has_names = |process: &Process| {
            !matches!(
                process,
                Process::Runner(_) | Process::Worker(_) | Process::Caller(_)
            )
        };
        for pid in self.pids(node, has_names) {
            self.send(pid, Message::Register);
        }
    }

    /// Stops the server abruptly. Pending writes are lost.
    pub(crate) fn stop_server(&mut self, node: usize) {
        self.cluster.stop_core(node);
        self.nodes[node].server = None;
        self.nodes[node].unwritten.clear();
        if let Some(manager) = self.nodes[node].manager {
            self.send(manager, Message::ServerDown);
        }
        for (call, pid) in std::mem::take(&mut self.nodes[node].calls) {
            self.fail_call(pid, call);
        }
        for holder in self.pids(node, |process| matches!(process, Process::Holder(_))) {
            self.kill(holder);
        }
        self.supervise(node);
    }

    pub(super) fn has_left(&self, node: usize) -> bool {
        self.cluster.core(node).is_none_or(|core| {
            core.me().status != tiebeam_core::Status::Alive
                && matches!(core.group(), None | Some(Condition::Stopped(_)))
        })
    }

    /// Takes the node out of its Raft group, until its server restarts.
    pub(crate) fn fail_disk(&mut self, node: usize) {
        self.trace(format_args!("! the disk of n{node} fails"));
        self.counters.count("disk failures");
        let why = "the disk is full".to_owned();
        self.step_core(node, Event::Unpersisted { why });
    }

    pub(crate) fn has_failed_disk(&self, node: usize) -> bool {
        let condition = self.cluster.core(node).and_then(|core| core.group());
        matches!(condition, Some(Condition::Stopped(Stopped::Disk(_))))
    }

    // ---- requests

    pub(super) fn notify_server(&mut self, node: usize, event: Event) {
        if let Some(server) = self.nodes[node].server {
            self.send(server, Message::Core(event));
        }
    }

    fn new_call(&mut self, from: Pid) -> CallId {
        let call = CallId(self.next_id());
        match self.nodes[from.node].server {
            Some(_) => drop(self.nodes[from.node].calls.insert(call, from)),
            None => self.fail_call(from, call),
        }
        call
    }

    fn fail_call(&mut self, pid: Pid, call: CallId) {
        let reply = Answer::Raft(group::Answer::Unknown);
        self.send(pid, Message::ServerReply(call, reply));
    }

    /// Sends a request to the Raft group. A fenced one comes from a short-lived process, so it may
    /// be late, and even outlive its sender.
    pub(crate) fn submit(
        &mut self,
        from: Pid,
        request: group::Request,
        options: RequestOptions,
    ) -> CallId {
        let call = self.new_call(from);
        if self.faults.rejects_requests && self.one_in(8) {
            self.nodes[from.node].calls.remove(&call);
            self.fail_call(from, call);
            return call;
        }
        let is_write = matches!(
            request.command,
            group::Command::Put { .. } | group::Command::Delete { .. }
        );
        if let group::Command::Release { kind, name, .. } = &request.command {
            self.history.fencing.on_release(call, *kind, name[0]);
        }
        let mut delay = None;
        if let Some(fence) = options.fence.as_ref().filter(|_| is_write) {
            self.history.fencing.on_write(from, call, fence.clone());
            delay = self.write_delay();
        }
        let message = Message::Submit(call, request, options);
        match (self.nodes[from.node].server, delay) {
            (Some(server), Some(delay)) => self.send_after(delay, server, message),
            (Some(server), None) => self.send(server, message),
            (None, _) => {}
        }
        call
    }

    pub(super) fn call_registry(&mut self, from: Pid, command: registry::Command) -> CallId {
        let (call, command) = (self.new_call(from), Command::Registry(command));
        self.notify_server(from.node, Event::Asked { call, command });
        call
    }

    pub(super) fn register(&mut self, pid: Pid, scope: &str, name: u8) -> CallId {
        let command = registry::Command::Register {
            scope: scope.to_owned(),
            name: [name].into(),
            pid: pid.encode(),
            meta: Arc::default(),
            on_conflict: OnConflict::Notify,
            resolve: false,
            claimed: false,
            replace: registry::Replace::No,
        };
        self.call_registry(pid, command)
    }

    /// Joins a scope's process group synchronously. Returns whether there is a server.
    pub(super) fn join(&mut self, pid: Pid, scope: &str, metadata: usize) -> bool {
        let command = Command::Registry(registry::Command::Join {
            scope: scope.to_owned(),
            group: [0].into(),
            pid: pid.encode(),
            meta: encode_number(metadata as u64),
        });
        let call = CallId(0);
        self.step_core(pid.node, Event::Asked { call, command });
        self.read_registry(pid.node);
        self.nodes[pid.node].server.is_some()
    }

    pub(super) fn handle_server_message(&mut self, node: usize, message: Message) {
        match message {
            Message::Core(event) => self.step_core(node, event),
            Message::Submit(call, request, options) => {
                let (core, now) = self.cluster.core_mut(node).expect("a server has a core");
                core.submit(now, call, request, options);
                self.step_core(node, Event::Woke);
            }
            Message::WitnessReply(call, reply) => {
                let (core, now) = self.cluster.core_mut(node).expect("a server has a core");
                core.witness_replied(now, call, reply);
                self.step_core(node, Event::Woke);
            }
            Message::DiskWritten if self.now < self.nodes[node].disk_stalled_until => {
                self.schedule_write(node);
            }
            Message::DiskWritten => {
                let host = &mut self.nodes[node];
                let write = host
                    .unwritten
                    .pop_front()
                    .expect("each write has one message");
                let token = crate::disk::persist(&mut host.disk, write);
                self.step_core(node, Event::Persisted { token });
            }
            other => unreachable!("unexpected message for a server: {other:?}"),
        }
    }

    fn step_core(&mut self, node: usize, event: Event) {
        let result = self.cluster.dispatch(node, event, false);
        result.expect("membership checks are disabled");
    }

    fn schedule_write(&mut self, node: usize) {
        let stall: Duration = self.nodes[node].disk_stalled_until.since(self.now);
        let delay = stall.plus(self.up_to(self.plan.disk_delay));
        if let Some(server) = self.nodes[node].server {
            self.send_after(delay, server, Message::DiskWritten);
        }
    }

    // ---- effects

    pub(crate) fn on_ready(&mut self, node: usize, ready: Ready) {
        if self.nodes[node].server.is_none() {
            return;
        }
        if self.plan.is_on_platform() {
            for diagnostic in ready.diagnostics {
                self.counters.count(diagnostic.event());
                self.trace(format_args!("n{node} {diagnostic}"));
            }
        }
        for query in ready.questions {
            if let Question::Check { id, pid } = query {
                let alive = self.processes.contains_key(&Pid::decode(&pid));
                self.step_core(node, Event::Checked { id, alive });
            }
        }
        if !ready.names.is_empty() {
            self.read_registry(node);
        }
        for report in ready.reports {
            self.on_report(node, report);
        }
        for write in ready.writes {
            self.nodes[node].unwritten.push_back(write);
            self.schedule_write(node);
        }
        for task in ready.tasks {
            if let Task::Lost(loss) = task {
                self.counters.count("name conflicts");
                self.send(
                    Pid::decode(&loss.pid),
                    Message::NameLost(loss.key.name()[0]),
                );
            }
        }
        for (call, reply) in ready.answers {
            self.check_write(call, &reply);
            if let Some(pid) = self.nodes[node].calls.remove(&call) {
                let is_done = matches!(reply, Answer::Raft(group::Answer::Done(_)));
                match is_done.then(|| self.reply_delay(node)).flatten() {
                    Some(delay) => self.send_after(delay, pid, Message::ServerReply(call, reply)),
                    None => self.send(pid, Message::ServerReply(call, reply)),
                }
            }
        }
        for event in ready.claim_events {
            self.send(Pid::decode(&event.pid), Message::Claim(event));
        }
        for call in ready.witness_calls {
            self.call_witness(node, Box::new(call));
        }
    }

    fn read_registry(&mut self, node: usize) {
        let Some(core) = self.cluster.core(node) else {
            return;
        };
        let mut names = Names::default();
        for entry in core.entries() {
            let (name, pid) = (entry.key.name()[0], Pid::decode(&entry.pid));
            match entry.key.scope() {
                CHILDREN => drop(names.children.insert(name, pid)),
                SLOTS => drop(names.slots.insert(name.into(), pid)),
                REPLICAS => drop(names.replicas.insert(entry.node, pid)),
                _ => drop(
                    names
                        .managers
                        .insert(entry.node, decode_number(&entry.meta) as usize),
                ),
            }
        }
        let old = std::mem::take(&mut self.nodes[node].tables.names);
        if (&old.slots, &old.managers) != (&names.slots, &names.managers) {
            self.notify_manager(node, Message::TablesChanged);
        }
        if let Some(replica) = self.nodes[node]
            .replica
            .filter(|_| old.replicas != names.replicas)
        {
            self.send(replica, Message::TablesChanged);
        }
        self.nodes[node].tables.names = names;
    }

    fn on_report(&mut self, node: usize, report: Report) {
        let tables = &mut self.nodes[node].tables;
        match report {
            Report::Row(Row::Put { key, stored }) => {
                if key[0] == Key::Imported as u8 {
                    self.notify_manager(node, Message::Imported);
                }
                self.nodes[node].tables.keys.insert(key, stored);
                return;
            }
            Report::Row(Row::Deleted { key }) => return drop(tables.keys.remove(&key)),
            Report::Row(Row::Claimed { kind, name, claim }) => {
                self.history.fencing.on_grant(kind, name[0], claim.token);
                tables.claims.insert((kind, name[0].into()), claim);
            }
            Report::Row(Row::Freed { kind, name, .. }) => {
                tables.claims.remove(&(kind, name[0].into()));
            }
            Report::Led(leadership) => {
                tables.leader.clone_from(&leadership.leader);
                tables.term = leadership.term;
                if leadership.leader == Some(crate::node(node)) {
                    self.counters.count("elections");
                }
                self.trace(format_args!("n{node} {leadership:?}"));
            }
            Report::Lost(lost) => {
                let (slot, token) = (lost.name[0].into(), lost.token);
                self.counters.count("claims lost");
                self.send(Pid::decode(&lost.pid), Message::ClaimLost { slot, token });
            }
            Report::Members { ref voters, .. } => {
                tables.voters = voters.iter().map(node_index).collect();
                self.trace(format_args!("n{node} {report:?}"));
            }
            Report::Lease { .. } => return,
            other => self.trace(format_args!("n{node} {other:?}")),
        }
        self.notify_manager(node, Message::TablesChanged);
    }

    fn notify_manager(&mut self, node: usize, message: Message) {
        if let Some(manager) = self.nodes[node].manager {
            self.send(manager, message);
        }
    }
}
