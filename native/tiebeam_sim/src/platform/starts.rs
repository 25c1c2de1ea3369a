//! A sweep over the first starts of a cluster. A node is late, by each delay up to 150 s, so that
//! every wait of the bootstrap ends just before, at and just after its arrival. Others may follow
//! it.

use std::fmt;

use tiebeam_core::{Duration, Instant, NodeName, Random};

use super::check::{Rule, Violation};
use super::node::{Machine, Node};
use super::plan::{Plan, Scenario};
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

/// Maximum time between two late nodes. Just longer than the wait for one peer.
const MAX_GAP: Duration = Duration::from_secs(35);

/// How long the punctual nodes may take if they suffice for a bootstrap that needs consent. Covers
/// the wait for silent seed nodes, and then that for one node that has arrived.
const PUNCTUAL_TIMEOUT: Duration = Duration::from_secs(70);

/// How long a node waits for a listed host to boot.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time from a change in DNS until a node has dialled the new host.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(9);

const NEVER: Duration = Duration::from_secs(3_600);

/// What comes late on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Late {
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
        match self.setting {
            Setting::Range => !self.looks_like_crash_loop(),
            _ => self.can_start_without(late),
        }
    }

    /// Whether at least two and half of the listed hosts are down until the late ones arrive.
    fn looks_like_crash_loop(&self) -> bool {
        let down = self.late_nodes + usize::from(self.has_bystander);
        self.setting == Setting::Range
            && self.discovery != Discovery::Join
            && down >= 2.max(self.size - self.late_nodes)
    }

    /// Whether a node that arrives at this time may look like a scale-up in a crash loop: the time
    /// to boot has ended for the bystander, but not for this node, which was listed later.
    fn looks_like_scale_up(&self, at: Instant, dns_lag: Duration) -> bool {
        let from = Instant::ZERO + BOOT_TIMEOUT;
        let until = from + dns_lag + MAX_POLL_INTERVAL;
        self.has_bystander && self.looks_like_crash_loop() && (from..=until).contains(&at)
    }

    fn can_start_without(&self, late: &[usize]) -> bool {
        match self.setting {
            Setting::Range => true,
            Setting::Expect(count) => self.size - late.len() >= count,
            Setting::Named => late.iter().all(|&index| index >= 3),
        }
    }

    /// Whether the punctual nodes must get ready in time, however the others arrive.
    fn must_not_wait_for(&self, late: &[usize]) -> bool {
        let needs_consent = !matches!(self.setting, Setting::Range | Setting::Expect(1));
        needs_consent && self.discovery == Discovery::Join && self.can_start_without(late)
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

/// A Raft group that a node has proposed in a first start.
#[derive(Debug)]
pub(super) struct Proposal {
    group: u64,
    initiator: Id,
    /// The nodes whose replies could reach the initiator before it decided.
    contacts: Vec<Id>,
    /// Whether the group was bootstrapped.
    is_agreed: bool,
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
            must_get_ready &= !start.looks_like_scale_up(self.now, self.plan.dns_lag);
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
            (0..start.size).all(is_timely) || !start.must_not_wait_for(&late),
            "late nodes delayed the others again and again",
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

    /// Requires that a node which bootstraps is the first to do so, when it has written a record of
    /// `group`. If `expect:` is a number that suffices for two groups, nodes trust an incomplete
    /// listing. Two groups then count only if the first was proposed while its initiator was in
    /// contact with that of the second.
    pub(super) fn check_single_group(&mut self, id: Id, group: u64, start: Start) -> Outcome {
        let known = (self.history.proposals.iter()).position(|proposal| proposal.group == group);
        let index = known.unwrap_or_else(|| self.record_proposal(id, group));
        let node = &self.nodes[id];
        let proposals = &mut self.history.proposals;
        if node.group.is_none() || std::mem::replace(&mut proposals[index].is_agreed, true) {
            return Ok(());
        }
        let is_rival = |other: &Node| other.group.is_some() && other.group != node.group;
        let has_rival = self.nodes.iter().any(is_rival);
        let was_in_contact = (0..proposals.len()).any(|other| {
            let first = &proposals[other.min(index)];
            let second = &proposals[other.max(index)];
            proposals[other].is_agreed && first.contacts.contains(&second.initiator)
        });
        let fits_twice = matches!(start.setting, Setting::Expect(count) if 2 * count <= start.size);
        self.history.has_second_group |= has_rival;
        self.require(
            Rule::OneGroup,
            !has_rival || fits_twice && !was_in_contact,
            "a second group was bootstrapped",
        )
    }

    /// Returns the index of the new proposal.
    fn record_proposal(&mut self, initiator: Id, group: u64) -> usize {
        // The node decided before it wrote to its disk, and a reply takes a round trip.
        let min_age = self.write_latency(initiator).plus(self.plan.round_trip);
        let links = self.nodes[initiator].links.values();
        let contacts = links.filter(|link| link.opened_at + min_age <= self.now);
        self.history.proposals.push(Proposal {
            group,
            initiator,
            contacts: contacts.map(|link| link.to).collect(),
            is_agreed: false,
        });
        self.history.proposals.len() - 1
    }
}
