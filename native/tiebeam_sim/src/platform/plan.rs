//! The settings that a seed selects.

use std::ops::RangeInclusive;

use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::DEFAULT_WITNESS_TIMEOUT;
use tiebeam_core::{Duration, NodeName, Random};

use super::accidents::{ACCIDENTS, Accident};
use super::machines::{MACHINE_SCENARIOS, MachineScenario};
use super::restarts::Restart;
use super::starts::Start;
use super::stops::Stop;
use super::witness::{WITNESS_SCENARIOS, WitnessScenario};
use super::workers::WorkerStart;
use super::workload::Controller;

/// Seeds that differ by a multiple of this run the same scenario.
pub const CYCLE: u64 = SCENARIOS.len() as u64;

/// Like [`CYCLE`], with a state machine.
pub const MACHINE_CYCLE: u64 = MACHINE_SCENARIOS.len() as u64;

const SCENARIOS: [Scenario; 16] = [
    Scenario::Deploys,
    Scenario::ZoneFailure,
    Scenario::Deploys,
    Scenario::TwoGroups,
    Scenario::Pods,
    Scenario::LastCopy,
    Scenario::SlowDiscovery,
    Scenario::Failover,
    Scenario::Deploys,
    Scenario::BadDns,
    Scenario::BadRelease,
    Scenario::Neighbour,
    Scenario::LateVolume,
    Scenario::FullStop,
    Scenario::BadDns,
    Scenario::DeadVoter,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    Deploys,
    ZoneFailure,
    TwoGroups,
    LastCopy,
    SlowDiscovery,
    Failover,
    BadDns,
    BadRelease,
    Neighbour,
    LateVolume,
    FullStop,
    DeadVoter,
    Pods,
    TwoApplications,
    Accident(Accident),
    Machine(MachineScenario),
    Workload(Controller),
    Start(Start),
    Restart(Restart),
    Workers(WorkerStart),
    Rivals,
    Stop(Stop),
    Witness(WitnessScenario),
}

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) scenario: Scenario,
    /// The kind of claim under which the singleton runs.
    pub(super) claim: Kind,
    /// The `expect:` setting of all nodes.
    pub(super) voters: RangeInclusive<usize>,
    /// Whether that is a range, and not one number.
    pub(super) is_range: bool,
    /// The `voters:` setting of all nodes, which replaces `expect:` unless it is empty.
    pub(super) named_voters: Vec<NodeName>,
    /// The `join:` setting of all nodes, which replaces DNS unless it is empty.
    pub(super) seeds: Vec<NodeName>,
    pub(super) has_volumes: bool,
    /// Whether each start changes the part of the name before the `@`.
    pub(super) renames: bool,
    /// The round trip between two nodes.
    pub(super) round_trip: Duration,
    /// The maximum time until DNS lists a new address, and until it drops an old one.
    pub(super) dns_lag: Duration,
    pub(super) disk_latency: Duration,
    /// The maximum time from the start of a VM to that of Tiebeam, and again to the end of the
    /// application's start.
    pub(super) boot_time: Duration,
    /// Whether new machines have a witness.
    pub(super) has_witness: bool,
    pub(super) witness_timeout: Duration,
    /// Whether the database's clock gains an eighth.
    pub(super) has_fast_database: bool,
}

impl Plan {
    pub(super) fn new(seed: u64, random: &mut Random) -> Self {
        let scenario = SCENARIOS[(seed % CYCLE) as usize];
        let (voters, is_range) = match (scenario, random.below(6)) {
            (Scenario::Deploys | Scenario::ZoneFailure | Scenario::Failover, 0) => (3..=3, false),
            (Scenario::Deploys | Scenario::ZoneFailure, 1) => (3..=5, true),
            (Scenario::TwoGroups, 0) => (1..=1, false),
            (Scenario::DeadVoter, _) => (1..=3, true),
            (_, 2) => (1..=5, true),
            _ => (1..=3, true),
        };
        let mut pick = |millis: &[u64]| {
            Duration::from_millis(millis[random.below(millis.len() as u64) as usize])
        };
        Self {
            scenario,
            claim: Kind::Singleton,
            voters,
            is_range,
            named_voters: Vec::new(),
            seeds: Vec::new(),
            round_trip: pick(&[1, 1, 10, 40, 150, 250, 300]),
            dns_lag: pick(&[0, 2_000, 15_000]),
            disk_latency: pick(&[1, 5, 20]),
            boot_time: match scenario {
                Scenario::Deploys | Scenario::BadDns | Scenario::BadRelease => {
                    pick(&[0, 2_000, 15_000])
                }
                _ => Duration::ZERO,
            },
            has_volumes: match scenario {
                Scenario::LastCopy => false,
                Scenario::Neighbour | Scenario::LateVolume | Scenario::FullStop => true,
                Scenario::Pods => random.below(4) != 0,
                _ => random.below(2) == 0,
            },
            renames: random.below(2) == 0,
            has_witness: false,
            witness_timeout: DEFAULT_WITNESS_TIMEOUT,
            has_fast_database: false,
        }
    }

    pub(super) fn mixed(_seed: u64, random: &mut Random) -> Self {
        Self {
            scenario: Scenario::TwoApplications,
            voters: if random.below(6) == 0 { 1..=5 } else { 1..=3 },
            is_range: true,
            has_volumes: true,
            ..Self::new(0, random)
        }
    }

    pub(super) fn accident(seed: u64, random: &mut Random) -> Self {
        let plan = Self::new(0, random);
        Self {
            scenario: Scenario::Accident(ACCIDENTS[(seed % ACCIDENTS.len() as u64) as usize]),
            claim: Kind::Lock,
            voters: 1..=3,
            is_range: true,
            has_volumes: true,
            renames: false,
            // Beyond this, the default profile does not promise a stable leader.
            round_trip: plan.round_trip.min(Duration::from_millis(250)),
            boot_time: Duration::ZERO,
            ..plan
        }
    }

    pub(super) fn machines(seed: u64, random: &mut Random) -> Self {
        let plan = Self::accident(0, random);
        Self {
            scenario: Scenario::Machine(MACHINE_SCENARIOS[(seed % MACHINE_CYCLE) as usize]),
            // The small store must hold the commands that arrive while a snapshot is written.
            round_trip: plan.round_trip.min(Duration::from_millis(40)),
            dns_lag: Duration::ZERO,
            ..plan
        }
    }

    pub(super) fn kubernetes(seed: u64, random: &mut Random) -> Self {
        let controller = [Controller::StatefulSet, Controller::Deployment][(seed % 2) as usize];
        let plan = Self::new(0, random);
        Self {
            scenario: Scenario::Workload(controller),
            voters: 1..=3,
            is_range: true,
            has_volumes: true,
            renames: false,
            // Within one region.
            round_trip: plan.round_trip.min(Duration::from_millis(10)),
            boot_time: plan.boot_time.min(Duration::from_secs(2)),
            ..plan
        }
    }

    pub(super) fn witnessed(seed: u64, random: &mut Random) -> Self {
        let scenario = WITNESS_SCENARIOS[(seed % CYCLE) as usize];
        let voters = match (scenario, random.below(6)) {
            (WitnessScenario::FreshStart | WitnessScenario::Outage, _) => 1..=3,
            (_, 0) => 2..=2,
            (_, 1) => 1..=2,
            _ => 1..=3,
        };
        let plan = Self::new(0, random);
        Self {
            scenario: Scenario::Witness(scenario),
            is_range: voters.start() != voters.end(),
            voters,
            // Beyond this, the default profile does not promise a failover time.
            round_trip: plan.round_trip.min(Duration::from_millis(250)),
            boot_time: Duration::ZERO,
            has_witness: true,
            witness_timeout: match random.below(4) {
                0 => DEFAULT_WITNESS_TIMEOUT,
                _ => Duration::from_secs(18),
            },
            has_fast_database: scenario != WitnessScenario::Outage && random.below(2) == 0,
            ..plan
        }
    }

    /// Whether two Raft groups may count their tokens independently.
    pub(super) const fn has_two_groups(&self) -> bool {
        match self.scenario {
            Scenario::TwoGroups | Scenario::Neighbour => true,
            Scenario::Accident(accident) => accident.has_two_groups(),
            Scenario::Machine(scenario) => scenario.has_two_groups(),
            _ => false,
        }
    }

    /// Whether the rules hold across Raft groups.
    pub(super) const fn is_witnessed(&self) -> bool {
        match self.scenario {
            Scenario::Stop(_) => self.has_witness,
            scenario => matches!(scenario, Scenario::Witness(_)),
        }
    }
}
