//! A sweep over the first starts of a cluster. One node is late, by each delay up to 150 s, so that
//! every wait of the bootstrap ends just before, at and just after its arrival.

use std::fmt;

use tiebeam_core::{Duration, Instant, NodeName, Random};

use super::check::{Rule, Violation};
use super::node::{Machine, Node};
use super::plan::{Plan, Scenario};
use super::world::{Id, Outcome, World};

const DELAYS: u64 = 151;
const SIZES: [usize; 4] = [2, 3, 4, 5];
const LATE: [Late; 4] = [Late::Vm, Late::Application, Late::Exit, Late::Network];
const SETTINGS: [Setting; 5] = [
    Setting::Range,
    Setting::Expect(3),
    Setting::Named,
    Setting::Expect(2),
    Setting::Expect(1),
];
const DISCOVERIES: [Discovery; 3] = [Discovery::Join, Discovery::Dns, Discovery::Kubernetes];

/// The number of first starts. Seeds that differ by a multiple of this vary only the timing.
pub const STARTS: u64 =
    DELAYS * (2 * SIZES.len() * LATE.len() * SETTINGS.len() * DISCOVERIES.len()) as u64;

/// How long after the late event the nodes may take to get ready. Covers the time to boot, one wait
/// for a peer, and DNS.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

const NEVER: Duration = Duration::from_secs(3_600);

/// What comes late on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Late {
    Vm,
    /// The start of Tiebeam, in a VM that accepts connections.
    Application,
    /// The exit of such a VM.
    Exit,
    /// The network of a node that runs Tiebeam.
    Network,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setting {
    /// `expect: 1..3`
    Range,
    Expect(usize),
    /// `voters:` with the first three nodes
    Named,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Discovery {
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
        Self {
            delay: digit(DELAYS as usize) as u64,
            late: LATE[digit(LATE.len())],
            size: SIZES[digit(SIZES.len())],
            setting: SETTINGS[digit(SETTINGS.len())],
            discovery: DISCOVERIES[digit(DISCOVERIES.len())],
            has_bystander: digit(2) == 1,
        }
    }

    /// Whether the nodes must get ready. `late` is the index of the late node.
    fn must_get_ready(&self, late: usize) -> bool {
        let exits = self.late == Late::Exit;
        let has_listed_bystander = self.has_bystander && self.discovery != Discovery::Join;
        match self.setting {
            // Two of up to four listed hosts that never start Tiebeam look like a crash loop.
            Setting::Range => !(exits && has_listed_bystander && self.size <= 3),
            Setting::Expect(count) => self.size - usize::from(exits) >= count,
            Setting::Named => !exits || late >= 3,
        }
    }
}

impl Plan {
    pub(super) fn first_start(seed: u64, random: &mut Random) -> Self {
        let start = Start::new(seed);
        let names = |count: usize| (1..=count).map(name_at).collect();
        let plan = Self::new(0, random);
        Self {
            scenario: Scenario::Start(start),
            voters: match start.setting {
                Setting::Range => 1..=3,
                Setting::Expect(count) => count..=count,
                Setting::Named => 3..=3,
            },
            is_range: start.setting == Setting::Range,
            named_voters: match start.setting {
                Setting::Named => names(start.size.min(3)),
                _ => Vec::new(),
            },
            seeds: match start.discovery {
                Discovery::Join => names(start.size + usize::from(start.has_bystander)),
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

fn name_at(address: usize) -> NodeName {
    NodeName::parse(&format!("app-0@10.0.0.{address}")).expect("the name is valid")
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
        let late = self.pick(0..=start.size - 1);
        let delay = Duration::from_secs(start.delay);
        self.history.ready_times.times = vec![None; start.size];
        for index in 0..start.size + usize::from(start.has_bystander) {
            let boot = match start.late {
                _ if index == start.size => NEVER,
                Late::Vm | Late::Application | Late::Exit if index == late => NEVER,
                _ => self.up_to(self.plan.round_trip),
            };
            let machine = Machine {
                address: index + 1,
                ..self.new_machine()
            };
            self.start_idle(machine, boot);
        }
        match start.late {
            Late::Vm => {
                self.unpublish(late);
                self.exit_container(late, start.discovery);
            }
            Late::Network => drop(self.network.isolated.insert(late)),
            Late::Application | Late::Exit => {}
        }

        let due = self.now + delay;
        self.record_ready_times(delay, Some(late))?;
        self.history.ready_times.skipped = due.since(self.now);
        match start.late {
            Late::Vm => self.start_idle(self.nodes[late].machine, Duration::ZERO),
            Late::Application => self.start_application(late),
            Late::Exit => self.exit_container(late, start.discovery),
            Late::Network => self.network.isolated.clear(),
        }
        let absent = (start.late == Late::Exit).then_some(late);
        let are_ready = self.record_ready_times(READY_TIMEOUT, absent)?;
        self.require(
            Rule::Availability,
            are_ready || !start.must_get_ready(late),
            "not all nodes got ready",
        )
    }

    fn start_idle(&mut self, machine: Machine, boot: Duration) {
        let id = self.start_slowly(machine, [boot, Duration::ZERO]);
        self.nodes[id].writes_keys = false;
    }

    fn exit_container(&mut self, id: Id, discovery: Discovery) {
        self.kill(id);
        if discovery == Discovery::Kubernetes {
            self.keep_listed(id);
        }
    }

    /// Runs until all nodes but `absent` have been ready, and returns whether that took less than
    /// `limit`.
    fn record_ready_times(
        &mut self,
        limit: Duration,
        absent: Option<usize>,
    ) -> Result<bool, Violation> {
        let end = self.now + limit;
        while self.now < end {
            self.pass(Duration::from_millis(100))?;
            let ReadyTimes { times, skipped } = &mut self.history.ready_times;
            for node in self.nodes.iter().filter(|node| node.is_ready()) {
                times[node.machine.address - 1].get_or_insert(self.now + *skipped);
            }
            if (0..times.len()).all(|index| times[index].is_some() || Some(index) == absent) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Requires that a node which bootstraps is the first to do so. If `expect:` is a number that
    /// suffices for two groups, nodes trust an incomplete listing. Only those count then that were
    /// connected to this one when they bootstrapped.
    pub(super) fn check_single_group(&mut self, id: Id, start: Start) -> Outcome {
        if !self.has_bootstrapped(id) {
            return Ok(());
        }
        let node = &self.nodes[id];
        let is_rival = |other: &Node| other.group.is_some() && other.group != node.group;
        let has_rival = self.nodes.iter().any(is_rival);
        let was_connected = self.history.beside_bootstrap.contains(&id);
        let fits_twice = matches!(start.setting, Setting::Expect(count) if 2 * count <= start.size);
        let peers = node.links.values().map(|link| link.to);
        self.history.beside_bootstrap.extend(peers);
        self.history.has_second_group |= has_rival;
        self.require(
            Rule::OneGroup,
            !has_rival || fits_twice && !was_connected,
            "a second group was bootstrapped",
        )
    }
}
