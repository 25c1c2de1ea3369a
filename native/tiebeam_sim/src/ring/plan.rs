//! The sizes and the steps that a seed selects.

use std::collections::VecDeque;

use tiebeam_core::Duration;
use tiebeam_core::Random;
use tiebeam_core::placement::reconciler::Settings;
use tiebeam_core::shutdown::DEFAULT_GRACE_PERIOD;

/// What happens to a ring. Consecutive seeds take these in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// A node joins.
    Join,
    /// Each node restarts.
    RollingRestart,
    /// A node is drained, and then stops.
    Drain,
    /// The only owner restarts.
    OnlyOwner,
    /// All nodes stop at about the same time, and start again.
    StopAll,
    /// A node crashes while partitions move.
    Crash,
    /// All packets of a node are dropped until its session has expired, and then sent again. This
    /// replaces every other crash.
    Silence,
    /// The quorum is lost for seconds while partitions move.
    Outage,
    /// A node stops without a quorum.
    NoQuorum,
    /// A node stops while a callback hangs.
    Hung,
    /// A node that keeps no states joins, and another restarts.
    StatelessCanary,
    /// A node that cannot read the states joins, and is rolled back.
    UnreadableCanary,
}

const SCENARIOS: [Scenario; 11] = [
    Scenario::Join,
    Scenario::RollingRestart,
    Scenario::Drain,
    Scenario::OnlyOwner,
    Scenario::StopAll,
    Scenario::Crash,
    Scenario::Outage,
    Scenario::NoQuorum,
    Scenario::Hung,
    Scenario::StatelessCanary,
    Scenario::UnreadableCanary,
];

/// A disabled rule.
#[derive(Debug, Clone, Copy)]
pub enum Mutant {
    /// One of the reconciler's.
    Reconciler(fn(&mut Settings)),
    /// Senders go on while the last owner stops, which handles only the backlog that it had.
    LastOwnerAcceptsCasts,
    /// A participant whose successors have stopped drops its casts.
    NeverReclaims,
    /// A cast is sent to an owner that is listed as dead.
    SendsToDeadOwner,
    /// A participant passes on the casts of a slot that it has lost.
    PassesOnLostCasts,
}

/// The application's version on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Good,
    /// It has no handoff.
    Stateless,
    /// It fails to start with any stored state.
    Unreadable,
}

/// What makes one partition hard to move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Callback(Duration),
    DeferredReply(Duration),
    /// Casts that take this long in all.
    Backlog(Duration),
    /// Taking the state takes this long, until [`Step::Repair`].
    SlowEncoding(Duration),
    /// Taking the state fails, until [`Step::Repair`].
    FailingEncoding,
}

/// The duration of a callback that never returns.
pub(super) const HUNG: Duration = Duration::from_secs(100_000);

/// How long a platform takes to notice that a node is ready.
const PROBE_DELAY: Duration = Duration::from_millis(200);

/// A step of a scenario. The numbers are those of node names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Start(usize, Version),
    Drain(usize),
    Stop(usize),
    Crash(usize),
    Silence(usize, Duration),
    Outage(Duration),
    /// Applies to a random partition of the node.
    Obstruct(usize, Obstacle),
    Repair,
    Wait(Duration),
    AwaitReady(usize),
    AwaitDrain(usize),
    AwaitExit(usize),
    /// Waits until all partitions serve where they belong.
    Settle,
    /// Stops the clients, and waits until the ring is balanced and has handled all casts.
    Finish,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub scenario: Scenario,
    pub slots: usize,
    pub state_bytes: u64,
    /// The store's throughput, in bytes per second.
    pub throughput: u64,
    pub max_latency: Duration,
    /// How long a participant may take to join a running Raft group, and again to fetch its log.
    pub max_join_time: Duration,
    pub clients: usize,
    pub grace_period: Duration,
    pub steps: VecDeque<Step>,
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl Plan {
    pub(super) fn new(seed: u64, is_large: bool, random: &mut Random) -> Self {
        let count = SCENARIOS.len() as u64;
        let scenario = match SCENARIOS[(seed % count) as usize] {
            Scenario::Crash if seed / count % 2 == 1 => Scenario::Silence,
            scenario => scenario,
        };
        let (slots, kilobytes) = match is_large {
            true => pick(random, &[(4096, 1), (4096, 100), (1024, 1000)]),
            false => (pick(random, &[6, 16, 64]), pick(random, &[1, 250, 1000])),
        };
        let short = Duration::from_secs(20);
        let long = DEFAULT_GRACE_PERIOD;
        Self {
            scenario,
            slots,
            state_bytes: kilobytes * 1000,
            throughput: pick(random, &[10, 50]) * 1_000_000,
            max_latency: Duration::from_millis(pick(random, &[1, 5, 20])),
            clients: if is_large { 64 } else { 8 },
            grace_period: pick(random, &[short, long, long, long]),
            steps: steps(scenario, random),
            max_join_time: Duration::from_millis(pick(random, &[100, 1000, 8000])),
        }
    }
}

fn obstacles(node: usize, random: &mut Random) -> Vec<Step> {
    let seconds = Duration::from_secs;
    let choices = [
        Obstacle::Callback(seconds(3)),
        Obstacle::Callback(seconds(12)),
        Obstacle::DeferredReply(seconds(4)),
        Obstacle::DeferredReply(seconds(30)),
        Obstacle::Backlog(seconds(5)),
        Obstacle::Backlog(seconds(25)),
        Obstacle::SlowEncoding(seconds(6)),
        Obstacle::FailingEncoding,
    ];
    let count = random.below(4);
    let steps = (0..count).map(|_| Step::Obstruct(node, pick(random, &choices)));
    let mut steps: Vec<Step> = steps.collect();
    steps.push(wait(300, random));
    steps
}

fn wait(max_millis: u64, random: &mut Random) -> Step {
    Step::Wait(Duration::from_millis(random.below(max_millis)))
}

fn steps(scenario: Scenario, random: &mut Random) -> VecDeque<Step> {
    use Step::{AwaitDrain, AwaitExit, Crash, Drain, Outage, Repair, Settle, Stop, Wait};
    let seconds = Duration::from_secs;
    let start = |node| Step::Start(node, Version::Good);
    let restart = |node| [Stop(node), AwaitExit(node), start(node)];
    let count = match scenario {
        Scenario::OnlyOwner => 1,
        Scenario::Join | Scenario::Hung | Scenario::NoQuorum => 1 + random.below(3) as usize,
        _ => 2 + random.below(2) as usize,
    };
    let mut steps: VecDeque<Step> = (0..count).map(start).collect();
    steps.extend([Settle, Wait(seconds(1))]);
    if scenario != Scenario::Hung {
        steps.extend(obstacles(0, random));
    }
    match scenario {
        Scenario::Join => steps.extend([start(count), Wait(seconds(15))]),
        Scenario::RollingRestart => {
            for node in 0..count {
                steps.extend(restart(node));
                steps.extend([Step::AwaitReady(node), Wait(PROBE_DELAY)]);
                steps.push_back(pick(random, &[Settle, Wait(seconds(0)), Wait(seconds(0))]));
                steps.push_back(wait(1500, random));
            }
        }
        Scenario::Drain => {
            steps.extend([Drain(0), wait(15_000, random), Repair, AwaitDrain(0)]);
            steps.extend(restart(0));
        }
        Scenario::OnlyOwner | Scenario::NoQuorum | Scenario::Hung => {
            if scenario == Scenario::NoQuorum {
                steps.extend([Outage(seconds(40)), wait(4000, random)]);
            } else if scenario == Scenario::Hung {
                steps.extend([
                    Step::Obstruct(0, Obstacle::Callback(HUNG)),
                    Wait(seconds(1)),
                ]);
            }
            steps.extend(restart(0));
        }
        Scenario::StopAll => {
            let spread = pick(random, &[5, 100, 3000]);
            steps.extend((0..count).flat_map(|node| [Stop(node), wait(spread, random)]));
            steps.extend((0..count).map(AwaitExit).chain((0..count).map(start)));
        }
        Scenario::Crash => {
            steps.extend([start(count), wait(1500, random), Crash(1)]);
            steps.extend([wait(8000, random), start(1)]);
        }
        Scenario::Silence => {
            let silence = seconds(6).plus(random.jitter(seconds(3)));
            steps.extend([Step::Silence(1, silence), Wait(silence)]);
        }
        Scenario::Outage => {
            let outage = Outage(random.jitter(seconds(8)));
            match random.below(2) {
                0 => steps.extend([start(count), wait(1500, random), outage]),
                _ => steps.extend([Stop(0), wait(100, random), outage, AwaitExit(0), start(0)]),
            }
        }
        Scenario::StatelessCanary | Scenario::UnreadableCanary => {
            let version = match scenario {
                Scenario::StatelessCanary => Version::Stateless,
                _ => Version::Unreadable,
            };
            steps.extend([Step::Start(count, version), wait(10_000, random)]);
            steps.extend(restart(0));
            steps.extend([wait(10_000, random), Stop(count), AwaitExit(count)]);
        }
    }
    steps.extend([Repair, Settle, Step::Finish]);
    steps
}
