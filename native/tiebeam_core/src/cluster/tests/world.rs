//! Whole members on a virtual clock, with the default timing. Nodes can freeze, as with `SIGSTOP`.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use super::name;
use crate::raft::{MemberId, group};
use crate::{
    Activity, Answer, CallId, Cluster, Config, Contact, Diagnostic, Event, Instant, Kind, NodeName,
    Question, Ready, Task,
};

/// The resolution of the clock, and the latency of a message, in milliseconds.
const TICK: u64 = 5;

#[derive(Default)]
pub(super) struct World {
    pub(super) now: u64,
    /// How long a disk write takes, in milliseconds.
    pub(super) disk_latency: u64,
    /// The policy of the nodes that start from now on.
    pub(super) policy: group::Policy,
    /// Whether they are BEAM nodes.
    pub(super) is_beam: bool,
    /// Whether the nodes that start next have no data directory.
    pub(super) is_diskless: bool,
    /// Their cluster ID, if it is not the default.
    pub(super) cluster_id: Option<&'static str>,
    /// The nodes with a second cookie, which connect only to each other.
    pub(super) other_cookie: BTreeSet<NodeName>,
    nodes: BTreeMap<NodeName, Node>,
    links: BTreeSet<(NodeName, NodeName)>,
    /// The nodes that can make no connections.
    pub(super) isolated: BTreeSet<NodeName>,
    /// The two nodes that cannot connect to each other.
    pub(super) broken_link: Option<[NodeName; 2]>,
    /// The name of each node that has been started.
    started: Vec<NodeName>,
}

pub(super) struct Node {
    /// `None` for a node that runs no Tiebeam.
    cluster: Option<Cluster>,
    inbox: VecDeque<Event>,
    /// The completion time and event of each pending disk write.
    writes: VecDeque<(u64, Event)>,
    pub(super) frozen: bool,
    /// The diagnostics that are not in `activity`.
    pub(super) diagnostics: Vec<Diagnostic>,
    pub(super) activity: Vec<Activity>,
    pub(super) tasks: Vec<Task>,
    pub(super) answers: Vec<(CallId, Answer)>,
    /// The latest call to the witness, until a test takes it.
    pub(super) witness_call: Option<group::WitnessCall>,
}

impl World {
    /// Starts a node that expects `expect` voters. 0 disables Raft.
    pub(super) fn start(&mut self, node: &str, expect: usize, join: &[&str]) {
        let voters = (expect > 0).then_some(group::Voters::Expect(expect));
        self.start_with(node, voters, join);
    }

    pub(super) fn start_with(&mut self, node: &str, voters: Option<group::Voters>, join: &[&str]) {
        self.started.push(name(node));
        let seed = self.started.len() as u64;
        let creation = (self.started.iter()).filter(|other| other.as_str() == node);
        let kind = if self.is_beam { Kind::Beam } else { Kind::Rust };
        let mut config = Config {
            join: join.iter().copied().map(name).collect(),
            seed,
            leadership: voters.map(|voters| group::Config {
                member: MemberId(seed),
                voters,
                timing: group::Timing::LAN,
                stored: group::Stored::default(),
            }),
            ..Config::new(name(node), creation.count() as u32, kind)
        };
        config.cluster = self.cluster_id.map_or(config.cluster, Into::into);
        config.maintenance.durable = !self.is_diskless;
        let cluster = Cluster::new(config).unwrap();
        self.add(
            node,
            Some(cluster.with_policy(self.policy.clone()).unwrap()),
        );
        self.contact(node, Contact::Searching(false));
    }

    pub(super) fn add(&mut self, node: &str, cluster: Option<Cluster>) {
        let new = Node {
            cluster,
            inbox: VecDeque::new(),
            writes: VecDeque::new(),
            frozen: false,
            diagnostics: Vec::new(),
            activity: Vec::new(),
            tasks: Vec::new(),
            answers: Vec::new(),
            witness_call: None,
        };
        self.nodes.insert(name(node), new);
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn node(&mut self, node: &str) -> &mut Node {
        self.nodes.get_mut(&name(node)).unwrap()
    }

    pub(super) fn cluster(&mut self, node: &str) -> &mut Cluster {
        self.node(node).cluster.as_mut().unwrap()
    }

    pub(super) fn contact(&mut self, node: &str, contact: Contact) {
        let now = Instant::from_millis(self.now);
        self.cluster(node).contact(now, contact);
    }

    pub(super) fn send(&mut self, node: &str, event: Event) {
        self.node(node).inbox.push_back(event);
    }

    /// Connects two nodes, unless `to` is frozen or does not run.
    pub(super) fn dial(&mut self, from: &str, to: &str) {
        let cookies = [from, to].map(|node| self.other_cookie.contains(&name(node)));
        match self.nodes.get(&name(to)) {
            None => self.contact(from, Contact::NotRunning(name(to))),
            Some(node) if node.frozen => {}
            Some(_)
                if (self.broken_link.as_ref())
                    .is_some_and(|ends| ends.contains(&name(from)) && ends.contains(&name(to))) => {
            }
            Some(_) if cookies[0] != cookies[1] => {
                self.contact(from, Contact::Unreachable(name(to)))
            }
            Some(_)
                if [from, to]
                    .iter()
                    .any(|node| self.isolated.contains(&name(node))) => {}
            Some(_) => {
                for (local, remote) in [(from, to), (to, from)] {
                    if self.links.insert((name(local), name(remote))) {
                        let (to, visible) = (name(remote), true);
                        self.send(local, Event::Connected { to, visible });
                    }
                }
            }
        }
    }

    /// Stops a node permanently, and closes its connections.
    pub(super) fn kill(&mut self, node: &str) {
        let node = name(node);
        self.nodes.remove(&node);
        self.links.retain(|(a, b)| *a != node && *b != node);
        for other in self.nodes.values_mut() {
            let from = node.clone();
            other.inbox.push_back(Event::Disconnected { from });
        }
    }

    /// Closes the connections of a node, and lets it make no new ones.
    pub(super) fn isolate(&mut self, node: &str) {
        let node = name(node);
        let (cut, kept) = (self.links.iter().cloned()).partition(|(a, b)| *a == node || *b == node);
        self.links = kept;
        for (local, from) in cut {
            self.send(local.as_str(), Event::Disconnected { from });
        }
        self.isolated.insert(node);
    }

    /// Makes the discovery of `node` list these nodes, and dial them.
    pub(super) fn list(&mut self, node: &str, listed: &[&str]) {
        let names = listed.iter().copied().map(name).collect();
        self.contact(node, Contact::Listed(names));
        for other in listed.iter().filter(|other| **other != node) {
            self.dial(node, other);
        }
    }

    /// A world whose nodes expect one to three voters.
    pub(super) fn with_range() -> Self {
        let mut world = Self::default();
        world.policy.max_voters = Some(3);
        world
    }

    /// Starts the nodes without data directories from now on.
    pub(super) fn diskless(mut self) -> Self {
        self.is_diskless = true;
        self
    }

    pub(super) fn has_group(&mut self, node: &str) -> bool {
        !self.cluster(node).wants_contacts()
    }

    /// Why keys and locks are unavailable on a node, as `/ready` reports it.
    pub(super) fn reason(&mut self, node: &str) -> String {
        let reason = self.cluster(node).view().unavailable_reason();
        reason.unwrap_or_default()
    }

    pub(super) fn run(&mut self, millis: u64) {
        let end = self.now + millis;
        self.run_until(millis + TICK, |world| world.now >= end);
    }

    /// Runs until `done` holds, and returns how long that took. Panics after `limit` milliseconds.
    #[track_caller]
    pub(super) fn run_until(&mut self, limit: u64, done: impl Fn(&mut Self) -> bool) -> u64 {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < limit, "not done after {limit} ms");
            self.now += TICK;
            for node in self.nodes.keys().cloned().collect::<Vec<_>>() {
                let ready = self.turn(node.as_str());
                self.execute(node.as_str(), ready);
            }
        }
        self.now - start
    }

    fn turn(&mut self, node: &str) -> Ready {
        let now = Instant::from_millis(self.now);
        let node = self.node(node);
        let (Some(cluster), false) = (&mut node.cluster, node.frozen) else {
            return Ready::default();
        };
        let done = (node.writes).partition_point(|(at, _)| Instant::from_millis(*at) <= now);
        let persisted = node.writes.drain(..done).map(|(_, event)| event);
        for event in persisted.chain(node.inbox.drain(..)) {
            cluster.handle(now, event);
        }
        if cluster.deadline().is_some_and(|at| at <= now) {
            cluster.handle(now, Event::Woke);
        }
        let mut ready = cluster.ready();
        for diagnostic in ready.diagnostics.drain(..) {
            match diagnostic {
                Diagnostic::Activity(activity) => node.activity.push(activity),
                other => node.diagnostics.push(other),
            }
        }
        node.witness_call = ready.witness_calls.pop().or(node.witness_call.take());
        ready
    }

    fn execute(&mut self, local: &str, ready: Ready) {
        self.node(local).answers.extend(ready.answers);
        for query in ready.questions {
            let reply = match query {
                Question::Check { id, .. } => Event::Checked { id, alive: true },
                Question::Sample { node } => {
                    let received = Some(0);
                    Event::Sampled { node, received }
                }
            };
            self.send(local, reply);
        }
        for disk in ready.writes {
            let token = disk.write.token;
            let write = (self.now + self.disk_latency, Event::Persisted { token });
            self.node(local).writes.push_back(write);
        }
        for (to, bytes) in ready.messages {
            if self.links.contains(&(name(local), to.clone())) {
                let from = name(local);
                self.send(to.as_str(), Event::Received { from, bytes });
            } else {
                self.dial(local, to.as_str());
            }
        }
        for task in ready.tasks {
            match task {
                Task::Observe { node, .. }
                    if self
                        .nodes
                        .get(&node)
                        .is_some_and(|member| member.cluster.is_none()) =>
                {
                    self.send(local, Event::NoProcess { node });
                }
                task => self.node(local).tasks.push(task),
            }
        }
    }

    pub(super) fn serves(&mut self, node: &str) -> bool {
        let observation = self.cluster(node).view().observation();
        observation.check_serving().is_ok()
    }

    pub(super) fn is_ready(&mut self, node: &str) -> bool {
        self.cluster(node).view().readiness() == Some(group::Readiness::Ready)
    }

    /// Waits until all these nodes are ready, and returns how long that took.
    #[track_caller]
    pub(super) fn await_ready(&mut self, nodes: &[&str]) -> u64 {
        self.run_until(60_000, |world| nodes.iter().all(|n| world.is_ready(n)))
    }
}
