//! A sweep over the first starts of a cluster. A node is late, by each delay up to 150 s, so that
//! every wait of the bootstrap ends just before, at and just after its arrival. Others may follow
//! it. The last seeds select [restarts](super::restarts), in which data exists, and then starts
//! beside [workers](super::workers).

use std::fmt;

use tiebeam_core::raft::group::Command;
use tiebeam_core::{Contact, Duration, Instant, NodeName, Random};

use super::check::{Rule, Violation};
use super::network::Outage;
use super::node::{Machine, Node};
use super::plan::{Plan, Scenario};
use super::restarts::{RESTARTS, Restart};
use super::workers::{WORKER_STARTS, WorkerStart};
use super::world::{Id, Outcome, World};

const DELAYS: u64 = 151;
/// The number of nodes, and how many of them are late.
const SIZES: [[usize; 2]; 9] = [
    [2, 1],
    [3, 1],
    [4, 1],
    [5, 1],
    [6, 1],
    [3, 2],
    [5, 2],
    [6, 3],
    [6, 4],
];
const LATE: [Late; 5] = [
    Late::Vm,
    Late::Application,
    Late::Exit,
    Late::Network,
    Late::Host,
];
pub(super) const SETTINGS: [Setting; 5] = [
    Setting::Range,
    Setting::Expect(3),
    Setting::Named,
    Setting::Expect(2),
    Setting::Expect(1),
];
const DISCOVERIES: [Discovery; 3] = [Discovery::Join, Discovery::Dns, Discovery::Kubernetes];

const FIRST_STARTS: u64 =
    DELAYS * (2 * SIZES.len() * LATE.len() * SETTINGS.len() * DISCOVERIES.len()) as u64;

/// The number of starts. Seeds that differ by a multiple of this vary only the timing.
pub const STARTS: u64 = FIRST_STARTS + RESTARTS + WORKER_STARTS;

/// How long after the late event an operator ends a wait that cannot end by itself. Covers DNS.
const OPERATOR_DELAY: Duration = Duration::from_secs(30);

/// How long after the late event the nodes may take to get ready. Covers the time to boot, one wait
/// for a peer, and DNS.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum time between two late nodes. Just longer than the wait for one peer.
const MAX_GAP: Duration = Duration::from_secs(35);

/// How long the punctual nodes may take if they suffice for a bootstrap that needs consent. Covers
/// the wait for silent seed nodes, and then that for one node that has arrived.
const PUNCTUAL_TIMEOUT: Duration = Duration::from_secs(70);

/// Maximum time from a change in DNS until a node has dialled the new host.
pub(super) const MAX_POLL_INTERVAL: Duration = Duration::from_secs(9);

pub(super) const NEVER: Duration = Duration::from_secs(3_600);

/// What comes late on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Late {
    Vm,
    /// The start of Tiebeam, in a VM that accepts connections.
    Application,
    /// The exit of such a VM.
    Exit,
    /// The network of a node that runs Tiebeam.
    Network,
    /// A host that drops packets until it starts.
    Host,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    /// `expect: 1..3`
    Range,
    Expect(usize),
    /// `voters:` with the first three nodes
    Named,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Discovery {
    Join,
    /// Lists a VM while it runs.
    Dns,
    /// Lists a pod whether or not its container runs.
    Kubernetes,
}

/// One point of the sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Start {
    delay: u64,
    late: Late,
    size: usize,
    late_nodes: usize,
    setting: Setting,
    discovery: Discovery,
    /// Whether a further listed VM never starts Tiebeam, so that each node waits from its own start.
    has_bystander: bool,
}

impl Start {
    fn new(mut seed: u64) -> Self {
        let mut digit = |base: usize| {
            let digit = seed % base as u64;
            seed /= base as u64;
            digit as usize
        };
        let delay = digit(DELAYS as usize) as u64;
        let late = LATE[digit(LATE.len())];
        let [size, late_nodes] = SIZES[digit(SIZES.len())];
        Self {
            delay,
            late,
            size,
            late_nodes,
            setting: SETTINGS[digit(SETTINGS.len())],
            discovery: DISCOVERIES[digit(DISCOVERIES.len())],
            has_bystander: digit(2) == 1,
        }
    }

    /// Whether the nodes must get ready. `late` has the indices of the late nodes.
    fn must_get_ready(&self, late: &[usize]) -> bool {
        if self.late != Late::Exit {
            return !matches!(self.setting, Setting::Expect(count) if count > self.size);
        }
        self.can_start_without(late)
    }

    /// Whether a node stays listed and never runs Tiebeam, so that nodes with disks wait forever.
    fn lists_absent_node(&self) -> bool {
        self.has_bystander || self.late == Late::Exit && self.discovery != Discovery::Dns
    }

    /// Whether `expect:` is a number that suffices for two groups, and a listing may be incomplete.
    pub(super) fn fits_twice(&self) -> bool {
        self.discovery != Discovery::Join
            && matches!(self.setting, Setting::Expect(count) if 2 * count <= self.size)
    }

    fn can_start_without(&self, late: &[usize]) -> bool {
        match self.setting {
            Setting::Range => true,
            Setting::Expect(count) => self.size - late.len() >= count,
            Setting::Named => late.iter().all(|&index| index >= 3),
        }
    }

    /// Whether punctual nodes without disks must get ready in time, however the others arrive.
    fn must_not_wait_for(&self, late: &[usize]) -> bool {
        let is_unreachable = matches!(self.late, Late::Network | Late::Host);
        let gives_up = match self.setting {
            Setting::Range | Setting::Expect(_) => !is_unreachable,
            Setting::Named => true,
        };
        gives_up && self.discovery == Discovery::Join && self.can_start_without(late)
    }
}

impl Plan {
    pub(super) fn first_start(seed: u64, random: &mut Random) -> Self {
        if let Some(number) = (seed % STARTS).checked_sub(FIRST_STARTS + RESTARTS) {
            return WorkerStart::new(number).plan(random);
        }
        if let Some(number) = (seed % STARTS).checked_sub(FIRST_STARTS) {
            return Restart::new(number).plan(random);
        }
        let start = Start::new(seed % STARTS);
        let plan = Self::starting(Scenario::Start(start), start.setting, start.size, random);
        let listed = start.size + usize::from(start.has_bystander);
        plan.discovering(start.discovery, listed)
    }

    pub(super) fn rivals(_seed: u64, random: &mut Random) -> Self {
        Self {
            has_volumes: false,
            round_trip: Duration::from_millis(100),
            dns_lag: Duration::ZERO,
            ..Self::starting(Scenario::Rivals, Setting::Expect(2), 4, random)
        }
    }

    pub(super) fn discovering(self, discovery: Discovery, listed: usize) -> Self {
        let seeds = match discovery {
            Discovery::Join => names(listed),
            _ => Vec::new(),
        };
        Self { seeds, ..self }
    }

    pub(super) fn starting(
        scenario: Scenario,
        setting: Setting,
        size: usize,
        random: &mut Random,
    ) -> Self {
        let plan = Self::new(0, random);
        Self {
            scenario,
            voters: match setting {
                Setting::Range => 1..=3,
                Setting::Expect(count) => count..=count,
                Setting::Named => 3..=3,
            },
            is_range: setting == Setting::Range,
            named_voters: match setting {
                Setting::Named => names(size.min(3)),
                _ => Vec::new(),
            },
            renames: false,
            // Beyond this, the default profile does not promise a stable leader.
            round_trip: plan.round_trip.min(Duration::from_millis(250)),
            boot_time: Duration::ZERO,
            ..plan
        }
    }
}

/// The names of the nodes at the first `count` addresses.
pub(super) fn names(count: usize) -> Vec<NodeName> {
    let name = |address| NodeName::parse(&format!("app-0@10.0.0.{address}"));
    let names: Result<_, _> = (1..=count).map(name).collect();
    names.expect("the names are valid")
}

/// When each node of a first start got ready, in the order of their names.
#[derive(Debug, Default)]
pub(super) struct ReadyTimes {
    times: Vec<Option<Instant>>,
    /// The part of the delay that was not simulated, because the Raft group was working by then.
    skipped: Duration,
}

impl fmt::Display for ReadyTimes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.times.iter().try_for_each(|time| match time {
            Some(time) => write!(f, " {}", time.as_micros() / 1_000),
            None => f.write_str(" -"),
        })
    }
}

impl World {
    pub(super) fn run_start(&mut self, start: Start) -> Outcome {
        let mut late = self.shuffled((0..start.size).collect());
        late.truncate(start.late_nodes);
        self.history.ready_times.times = vec![None; start.size];
        for index in 0..start.size + usize::from(start.has_bystander) {
            let boot = match start.late {
                _ if index == start.size => NEVER,
                kind if kind != Late::Network && late.contains(&index) => NEVER,
                _ => self.up_to(self.plan.round_trip),
            };
            let machine = Machine {
                address: index + 1,
                ..self.new_machine()
            };
            self.start_idle(machine, boot);
        }
        for &id in &late {
            match start.late {
                Late::Vm => {
                    self.unpublish(id);
                    self.exit_container(id, start.discovery);
                }
                Late::Network | Late::Host => drop(self.network.isolated.insert(id)),
                Late::Application | Late::Exit => {}
            }
        }

        let exited = match start.late {
            Late::Exit => &late[..],
            _ => &[],
        };
        let has_volumes = self.plan.has_volumes;
        let mut delay = Duration::from_secs(start.delay);
        let mut must_get_ready = start.must_get_ready(&late);
        for (arrived, &id) in late.iter().enumerate() {
            let due = self.now + delay;
            let absent = if exited.is_empty() {
                &late[arrived..]
            } else {
                exited
            };
            self.record_ready_times(delay, absent)?;
            let skipped = &mut self.history.ready_times.skipped;
            *skipped = skipped.plus(due.since(self.now));
            match start.late {
                Late::Vm => self.start_idle(self.nodes[id].machine, Duration::ZERO),
                Late::Application => self.start_application(id),
                Late::Exit => self.exit_container(id, start.discovery),
                Late::Network => drop(self.network.isolated.remove(&id)),
                Late::Host => {
                    self.network.isolated.remove(&id);
                    self.start_application(id);
                }
            }
            delay = self.up_to(MAX_GAP);
        }
        if has_volumes && start.lists_absent_node() {
            self.record_ready_times(OPERATOR_DELAY, exited)?;
            must_get_ready |= self.force_start(start)?;
        }
        let are_ready = self.record_ready_times(READY_TIMEOUT, exited)?;
        self.require(
            Rule::Availability,
            are_ready || !must_get_ready,
            "not all nodes got ready",
        )?;
        let times = &self.history.ready_times.times;
        let is_timely = |index: usize| {
            late.contains(&index) || times[index] <= Some(Instant::ZERO + PUNCTUAL_TIMEOUT)
        };
        self.require(
            Rule::Availability,
            (0..start.size).all(is_timely) || has_volumes || !start.must_not_wait_for(&late),
            "late nodes delayed the others again and again",
        )
    }

    /// Two pairs of nodes each propose a Raft group, and their DNS fails before they agree. They
    /// meet while they wait for it. The sweep rarely hits that round trip.
    pub(super) fn rival_initiators(&mut self) -> Outcome {
        self.network.is_split = true;
        for id in self.start_new(4) {
            (self.nodes[id].side, self.nodes[id].writes_keys) = (id / 2, false);
        }
        self.pass(Duration::from_millis(200))?;
        self.fail_dns(Outage::Down, Duration::from_secs(20));
        for _ in 0..200 {
            self.pass(Duration::from_millis(10))?;
            for id in self.running() {
                if self.nodes[id].has_promised {
                    self.contact(id, [Contact::Searching(true)])?;
                }
            }
        }
        let have_promised =
            (self.nodes.chunks(2)).all(|side| side.iter().any(|it| it.has_promised));
        self.require(Rule::Checks, have_promised, "there are no two proposals")?;
        self.network.is_split = false;
        let name = self.nodes[2].name.clone();
        self.dial(0, &name);
        self.await_ready()
    }

    /// Unless a Raft group exists, runs the command that ends the wait on one voter, or on all at
    /// the same time. Returns whether it did.
    fn force_start(&mut self, start: Start) -> Result<bool, Violation> {
        let mut voters = self.shuffled(self.running());
        voters.retain(|&id| {
            let node = &self.nodes[id];
            let is_named = self.plan.named_voters.contains(&node.name);
            node.runs_tiebeam() && (is_named || start.setting != Setting::Named)
        });
        if voters.is_empty() || !self.history.bootstrapped.is_empty() {
            return Ok(false);
        }
        if self.chance() {
            voters.truncate(1);
        }
        self.history.is_forced = true;
        for id in voters {
            self.request_change(id, Command::ForceNewGroup)?;
        }
        Ok(true)
    }

    fn start_idle(&mut self, machine: Machine, boot: Duration) {
        let id = self.start_slowly(machine, [boot, Duration::ZERO]);
        self.nodes[id].writes_keys = false;
    }

    pub(super) fn exit_container(&mut self, id: Id, discovery: Discovery) {
        self.kill(id);
        if discovery == Discovery::Kubernetes {
            self.keep_listed(id);
        }
    }

    /// Runs until all nodes but `absent` have been ready, and returns whether that took less than
    /// `limit`.
    fn record_ready_times(&mut self, limit: Duration, absent: &[usize]) -> Result<bool, Violation> {
        let end = self.now + limit;
        while self.now < end {
            self.pass(Duration::from_millis(100))?;
            let ReadyTimes { times, skipped } = &mut self.history.ready_times;
            for node in self.nodes.iter().filter(|node| node.is_ready()) {
                times[node.machine.address - 1].get_or_insert(self.now + *skipped);
            }
            if (0..times.len()).all(|index| times[index].is_some() || absent.contains(&index)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Requires that a node which bootstraps is the first to do so. If `expect:` is a number that
    /// suffices for two groups, nodes without disks trust an incomplete listing. Only those count
    /// then that were in contact with this one when they bootstrapped.
    pub(super) fn check_single_group(&mut self, id: Id, fits_twice: bool) -> Outcome {
        let node = &self.nodes[id];
        // A node is also alone in a group if it joins one that all others have just left.
        if !(node.group).is_some_and(|group| self.history.bootstrapped.insert(group)) {
            return Ok(());
        }
        let runs = |seed: &NodeName| {
            (self.nodes.iter()).any(|other| other.name == *seed && other.runs_tiebeam())
        };
        self.require(
            Rule::EmptyStore,
            !self.plan.has_volumes || self.history.is_forced || self.plan.seeds.iter().all(runs),
            "a group was bootstrapped while a seed node was down",
        )?;

        let is_rival = |other: &Node| other.group.is_some() && other.group != node.group;
        let has_rival = self.nodes.iter().any(is_rival);
        let was_in_contact = self.history.beside_bootstrap.contains(&id);
        // The node decided before it wrote to its disk, and a reply takes a round trip.
        let min_age = self.write_latency(id).plus(self.plan.round_trip);
        let links = node.links.values();
        let contacts = links.filter(|link| link.opened_at + min_age <= self.now);
        (self.history.beside_bootstrap).extend(contacts.map(|link| link.to));
        self.history.has_second_group |= has_rival;
        self.require(
            Rule::OneGroup,
            !has_rival || fits_twice && !self.plan.has_volumes && !was_in_contact,
            "a second group was bootstrapped",
        )
    }
}
