//! One node instance: the driver of its core, and an application that competes for a singleton and
//! writes keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tiebeam_core::raft::fsm::{Expect, WatchId};
use tiebeam_core::raft::group::{
    self, Answer, Command, Disk, Maintenance, Phase, Policy, Readiness, Report, Request, Row,
    Stopped, Stored, Timing, Voters,
};
use tiebeam_core::raft::{Index, MemberId};
use tiebeam_core::shutdown::StopPlan;
use tiebeam_core::{
    CallId, Cluster, Config, Contact, Duration, Event, Instant, NodeName, Question, Task,
};

use super::machines::Host;
use super::network::Link;
use super::world::{Due, Id, Outcome, World};

/// The wall-clock time at which every world begins, in microseconds since the Unix epoch.
const EPOCH: u64 = 1_800_000_000_000_000;

const MAX_SKEW: Duration = Duration::from_secs(3_600);

const WORK_INTERVAL: Duration = Duration::from_millis(400);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How a node is started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Machine {
    /// Which application it runs.
    pub(super) kind: tiebeam_core::Kind,
    pub(super) address: usize,
    pub(super) volume: Option<usize>,
    pub(super) zone: Option<usize>,
    pub(super) runs_raft: bool,
    pub(super) declines_vote: bool,
    pub(super) timing: Timing,
    pub(super) has_witness: bool,
    pub(super) cluster_id: &'static str,
}

#[derive(Debug)]
pub(super) enum Call {
    Acquire,
    Put(Vec<u8>),
    Change,
    /// A request of the replica with this watch, and its id.
    Replica(WatchId, u64, tiebeam_core::state_machine::Request),
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: NodeName,
    pub(super) machine: Machine,
    /// `None` once the process has exited.
    pub(super) core: Option<Cluster>,
    /// Whether its VM accepts connections, but does not run Tiebeam yet.
    pub(super) is_booting: bool,
    pub(super) phase: Phase,
    /// Whether its host is gone too, and does not respond.
    pub(super) has_vanished: bool,
    /// What has happened since the process was paused.
    pub(super) backlog: Option<Vec<Due>>,
    pub(super) links: BTreeMap<NodeName, Link>,
    /// The view of a split DNS that it is in.
    pub(super) side: usize,
    /// What its discovery has listed last.
    pub(super) listed: BTreeSet<NodeName>,
    /// The nodes that had keys while it was connected to them.
    pub(super) seen_with_data: BTreeSet<NodeName>,
    /// The warnings in its log.
    pub(super) warnings: Vec<String>,
    pub(super) is_stopping: bool,
    pub(super) writes_keys: bool,
    /// Whether those keys are the specifications of children.
    pub(super) stores_children: bool,
    /// The Raft group that it has persisted.
    pub(super) group: Option<u64>,
    /// Whether it has persisted a promise, and no Raft group since.
    pub(super) has_promised: bool,
    pub(super) voters: Vec<NodeName>,
    /// The keys in its table.
    pub(super) keys: BTreeSet<Vec<u8>>,
    /// The token with which it was granted the singleton.
    pub(super) singleton: Option<Index>,
    pub(super) leads_until: Instant,
    /// Its replica of the state machine.
    pub(super) host: Option<Host>,
    calls: BTreeMap<CallId, Call>,
    last_call: u64,
    wakes_at: Option<Instant>,
    disk_busy_until: Instant,
}

impl Node {
    pub(super) fn is_running(&self) -> bool {
        self.core.is_some()
    }

    pub(super) fn runs_tiebeam(&self) -> bool {
        self.is_running() && !self.is_booting
    }

    /// Whether it passes the check that gates a rollout.
    pub(super) fn is_serving(&self) -> bool {
        let core = self.core.as_ref().filter(|_| self.phase != Phase::Starting);
        self.is_ready() || core.is_some_and(|core| core.view().accepts_traffic())
    }

    /// Whether its application has started, and it is ready.
    pub(super) fn is_ready(&self) -> bool {
        let core = self.core.as_ref().filter(|_| self.phase != Phase::Starting);
        let readiness = core.and_then(|core| core.view().readiness());
        matches!(readiness, Some(Readiness::Ready | Readiness::Alone))
    }

    pub(super) fn runs_singleton(&self, now: Instant) -> bool {
        let held = self.core.as_ref().zip(self.singleton);
        held.is_some_and(|(core, token)| core.view().session_lease().covers(token, now))
    }

    pub(super) fn leads(&self, now: Instant) -> bool {
        self.is_running() && now < self.leads_until
    }
}

impl World {
    pub(super) fn start(&mut self, machine: Machine) -> Id {
        let times = [(); 2].map(|()| self.up_to(self.plan.boot_time));
        self.start_slowly(machine, times)
    }

    /// Starts a VM, which runs Tiebeam after `boot`. Its application has started `start` later.
    pub(super) fn start_slowly(&mut self, machine: Machine, [boot, start]: [Duration; 2]) -> Id {
        let id = self.nodes.len();
        let release = if self.plan.renames { id } else { 0 };
        let application = match machine.kind {
            tiebeam_core::Kind::Rust => "api",
            _ => "app",
        };
        let name = format!("{application}-{release}@10.0.0.{}", machine.address);
        let name = NodeName::parse(&name).expect("the name is valid");
        let volume = machine.volume.map(|volume| &self.volumes[volume]);
        let stored = volume.map_or_else(Stored::default, |volume| volume.stored.clone());
        let group = stored
            .bootstrap
            .as_ref()
            .filter(|record| record.agreed)
            .map(|record| record.group);
        let config = Config {
            seed: self.random.bits(),
            cluster: machine.cluster_id.to_owned(),
            join: self.plan.seeds.clone(),
            leadership: machine.runs_raft.then(|| group::Config {
                member: volume.map_or_else(|| MemberId(self.random.bits()), |volume| volume.member),
                voters: match &self.plan.named_voters[..] {
                    [] => Voters::Expect(*self.plan.voters.start()),
                    names => Voters::Named(names.to_vec()),
                },
                timing: machine.timing,
                stored,
            }),
            maintenance: Maintenance {
                durable: volume.is_some(),
                ..Maintenance::default()
            },
            ..Config::new(name.clone(), id as u32, machine.kind)
        };
        let mut policy = Policy::default();
        let is_range = self.plan.is_range && machine.runs_raft;
        policy.max_voters = is_range.then_some(*self.plan.voters.end());
        policy.zone = machine.zone.map(|zone| zone.to_string());
        policy.declines_vote = machine.declines_vote;
        policy.witness_timeout = machine.has_witness.then_some(self.plan.witness_timeout);
        let core = Cluster::new(config).expect("the settings are valid");
        let mut core = core.with_policy(policy).expect("the policy is valid");
        (self.mutant)(&mut core);
        // With a witness, tokens must not depend on the wall clocks.
        let skew = match self.plan.is_witnessed() {
            true => self.up_to(MAX_SKEW),
            false => Duration::ZERO,
        };
        core.set_wall_clock(self.now, EPOCH + (self.now + skew).as_micros());
        self.nodes.push(Node {
            name,
            machine,
            core: Some(core),
            is_booting: true,
            phase: Phase::Starting,
            has_vanished: false,
            backlog: None,
            links: BTreeMap::new(),
            side: 0,
            listed: BTreeSet::new(),
            seen_with_data: BTreeSet::new(),
            warnings: Vec::new(),
            is_stopping: false,
            writes_keys: true,
            stores_children: false,
            group,
            has_promised: false,
            voters: Vec::new(),
            keys: BTreeSet::new(),
            singleton: None,
            leads_until: Instant::ZERO,
            host: None,
            calls: BTreeMap::new(),
            last_call: 0,
            wakes_at: None,
            disk_busy_until: self.now,
        });
        self.trace(id, format_args!("! starts with {machine:?}"));
        self.publish(id);
        self.schedule(self.now + boot, id, Due::Boot);
        self.schedule(self.now + boot + start, id, Due::Phase(Phase::Running));
        id
    }

    /// Starts Tiebeam and the application now, in a VM that has been running without them.
    pub(super) fn start_application(&mut self, id: Id) {
        self.schedule(self.now, id, Due::Boot);
        self.schedule(self.now, id, Due::Phase(Phase::Running));
    }

    pub(super) fn boot(&mut self, id: Id) -> Outcome {
        let node = &mut self.nodes[id];
        node.is_booting = false;
        if let Some(core) = &mut node.core {
            core.set_phase(self.now, Phase::Starting);
            core.contact(self.now, Contact::Searching(true));
            for to in node.links.keys().cloned() {
                core.handle(self.now, Event::Connected { to, visible: true });
            }
        }
        let discovery = self.now + self.up_to(Duration::from_millis(100));
        self.schedule(discovery, id, Due::Discover);
        self.schedule(discovery, id, Due::Work);
        self.step(id, Event::Woke)
    }

    pub(super) fn set_phase(&mut self, id: Id, phase: Phase) -> Outcome {
        self.trace(id, format_args!("! is {phase:?}"));
        let node = &mut self.nodes[id];
        node.phase = phase;
        if let Some(core) = &mut node.core {
            core.set_phase(self.now, phase);
        }
        self.step(id, Event::Woke)
    }

    pub(super) fn begin_saving(&mut self, id: Id) -> Outcome {
        self.trace(id, format_args!("! is saving"));
        if let Some(core) = &mut self.nodes[id].core {
            core.set_stop(self.now, StopPlan::default(), true);
        }
        self.step(id, Event::Woke)
    }

    pub(super) fn step(&mut self, id: Id, event: Event) -> Outcome {
        if self.nodes[id].is_booting {
            return Ok(());
        }
        if let Some(core) = &mut self.nodes[id].core {
            core.handle(self.now, event);
        }
        self.perform(id)
    }

    pub(super) fn contact(
        &mut self,
        id: Id,
        contacts: impl IntoIterator<Item = Contact>,
    ) -> Outcome {
        if self.nodes[id].is_booting {
            return Ok(());
        }
        if let Some(core) = &mut self.nodes[id].core {
            contacts
                .into_iter()
                .for_each(|contact| core.contact(self.now, contact));
        }
        self.perform(id)
    }

    pub(super) fn wake(&mut self, id: Id) -> Outcome {
        match self.nodes[id].wakes_at.take_if(|at| *at <= self.now) {
            Some(_) => self.step(id, Event::Woke),
            None => Ok(()),
        }
    }

    /// How long a node's write takes: no time without a volume.
    pub(super) fn write_latency(&self, id: Id) -> Duration {
        let volume = self.nodes[id].machine.volume;
        volume.map_or(Duration::ZERO, |_| self.plan.disk_latency)
    }

    pub(super) fn written(&mut self, id: Id, disk: Disk) -> Outcome {
        let token = disk.write.token;
        if let Some(record) = &disk.bootstrap {
            self.nodes[id].group = record.agreed.then_some(record.group);
            self.nodes[id].has_promised = !record.agreed;
            self.check_bootstrap(id, record.group)?;
        }
        if let Some(volume) = self.nodes[id].machine.volume {
            crate::disk::persist(&mut self.volumes[volume].stored, disk);
        }
        self.step(id, Event::Persisted { token })
    }

    /// Asks for the singleton, and sometimes writes a key.
    pub(super) fn work(&mut self, id: Id) -> Outcome {
        let node = &self.nodes[id];
        if node.is_stopping || !node.machine.runs_raft {
            return Ok(());
        }
        let is_asking = node
            .calls
            .values()
            .any(|call| matches!(call, Call::Acquire));
        if node.singleton.is_none() && !is_asking {
            let acquire = Command::Acquire {
                kind: self.plan.claim,
                name: b"job".to_vec(),
                value: Arc::default(),
                ttl: None,
                pid: Arc::from(*b"job"),
                wait: true,
            };
            self.request(id, Call::Acquire, acquire)?;
        }
        if self.nodes[id].writes_keys && self.chance() {
            let node = &self.nodes[id];
            let prefix = if node.stores_children {
                "tiebeam/child/"
            } else {
                ""
            };
            let key = format!("{prefix}{id}/{}/", node.last_call).into_bytes();
            let put = Command::Put {
                key: key.clone(),
                value: Arc::default(),
                expect: Expect::Anything,
            };
            self.request(id, Call::Put(key), put)?;
        }
        self.schedule(self.now + WORK_INTERVAL, id, Due::Work);
        self.call_replica(id)
    }

    pub(super) fn leave(&mut self, id: Id) -> Outcome {
        self.trace(id, format_args!("! leaves"));
        let (call, command) = (CallId(0), tiebeam_core::Command::Leave);
        self.step(id, Event::Asked { call, command })
    }

    /// Submits an operator's command, and ignores its outcome.
    pub(super) fn request_change(&mut self, id: Id, command: Command) -> Outcome {
        self.trace(id, format_args!("! {command:?}"));
        self.request(id, Call::Change, command)
    }

    pub(super) fn request(&mut self, id: Id, pending: Call, command: Command) -> Outcome {
        self.request_within(id, pending, command, REQUEST_TIMEOUT)
    }

    pub(super) fn request_within(
        &mut self,
        id: Id,
        pending: Call,
        command: Command,
        timeout: Duration,
    ) -> Outcome {
        let node = &mut self.nodes[id];
        node.last_call += 1;
        let call = CallId(node.last_call);
        node.calls.insert(call, pending);
        let command = tiebeam_core::Command::Raft(Request { command, timeout });
        self.step(id, Event::Asked { call, command })
    }

    /// Performs the effects of a core, in the order that the driver's contract requires.
    fn perform(&mut self, id: Id) -> Outcome {
        let Some(core) = &mut self.nodes[id].core else {
            return Ok(());
        };
        let ready = core.ready();
        let deadline = core.deadline();
        let has_left = ready.reports.contains(&Report::Stopped(Stopped::Left));
        for diagnostic in ready.diagnostics {
            self.counters.count(diagnostic.event());
            self.trace(id, format_args!("{diagnostic}"));
            if diagnostic.is_warning() {
                self.nodes[id].warnings.push(diagnostic.to_string());
            }
        }
        for question in ready.questions {
            let event = match question {
                Question::Check { id, .. } => Event::Checked { id, alive: true },
                Question::Sample { node } => {
                    let received = self.nodes[id].links.get(&node).map(|link| link.received);
                    Event::Sampled { node, received }
                }
            };
            self.schedule(self.now, id, Due::Event(event));
        }
        for report in ready.reports {
            self.report(id, report)?;
        }
        for watch in ready.ended_watches {
            self.watch_ended(id, watch);
        }
        for disk in ready.writes {
            let latency = self.write_latency(id);
            let node = &mut self.nodes[id];
            node.disk_busy_until = node.disk_busy_until.max(self.now + latency);
            let at = node.disk_busy_until;
            self.schedule(at, id, Due::Written(Box::new(disk)));
        }
        for (to, bytes) in ready.messages {
            self.send(id, &to, bytes);
        }
        for task in ready.tasks {
            match task {
                Task::AskHost { node, creation, .. } => self.ask_host(id, node, creation),
                Task::Observe { node, .. } => self.observe(id, node),
                _ => {}
            }
        }
        for (call, answer) in ready.answers {
            match (self.nodes[id].calls.remove(&call), answer) {
                (Some(Call::Acquire), tiebeam_core::Answer::Raft(Answer::Done(token))) => {
                    self.granted(id, token)?
                }
                (Some(Call::Put(key)), tiebeam_core::Answer::Raft(Answer::Done(_))) => {
                    self.acknowledged(id, key)
                }
                (
                    Some(Call::Replica(watch, number, request)),
                    tiebeam_core::Answer::Raft(answer),
                ) => self.store_answered(id, watch, number, &request, answer),
                _ => {}
            }
        }
        for call in ready.witness_calls {
            self.call_witness(id, call);
        }
        self.check_owner(id)?;
        let node = &mut self.nodes[id];
        if has_left {
            self.kill(id);
        } else if let Some(at) = deadline.filter(|at| node.wakes_at.is_none_or(|set| *at < set)) {
            node.wakes_at = Some(at);
            self.schedule(at.max(self.now), id, Due::Wake);
        }
        Ok(())
    }

    fn report(&mut self, id: Id, report: Report) -> Outcome {
        if !matches!(
            report,
            Report::Row(_) | Report::Lease { .. } | Report::Watched { .. }
        ) {
            self.trace(id, format_args!("{report:?}"));
        }
        match report {
            Report::Lease { term, until } => return self.leased(id, term, until),
            Report::Row(Row::Put { key, .. }) => drop(self.nodes[id].keys.insert(key)),
            Report::Row(Row::Deleted { key }) => drop(self.nodes[id].keys.remove(&key)),
            Report::Watched {
                watch,
                key,
                stored,
                revision,
            } => return self.key_changed(id, watch, key, stored, revision),
            Report::Lost(_) => self.nodes[id].singleton = None,
            Report::Members { voters, .. } => self.nodes[id].voters = voters,
            _ => {}
        }
        Ok(())
    }
}
