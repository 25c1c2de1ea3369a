//! A sweep over the stops of nodes. Applications take each time up to 130 s to stop, so that every
//! wait of a graceful leave ends just before, at and just after their exit or their kill.

use std::fmt;
use std::sync::{Arc, LazyLock};

use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::{Command, Phase};
use tiebeam_core::{Duration, Instant, Random};

use super::check::{Rule, Violation};
use super::node::{Call, Machine, Node};
use super::plan::{Plan, Scenario};
use super::starts::names;
use super::world::{Due, Id, Outcome, World};

/// The platforms' grace periods, in seconds.
const GRACE_PERIODS: [u64; 3] = [10, 30, 120];

/// In seconds. It stands for all stops that outlast their grace period.
const LONGEST_STOP: u64 = 130;

/// From this many seconds on, the last server may get all votes.
const MUCH_SLOWER: u64 = 14;

/// The seconds before its kill that a node needs to give up its vote.
const LEAVE_MARGIN: u64 = 5;

/// Maximum time between the signals to nodes that are stopped together.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);

/// Maximum time until a driver notices that its application is stopping.
const PHASE_DELAY: Duration = Duration::from_millis(500);

/// The documented maximum for giving up a vote.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(21);

static STOPS: LazyLock<Vec<Stop>> = LazyLock::new(Stop::all);

/// The number of stops. Seeds that differ by a multiple of this vary the timing, the voter setting
/// and which nodes are slow.
pub fn stop_count() -> u64 {
    STOPS.len() as u64
}

/// For each combination of settings, the seed from `first` on whose stop is the most telling: a
/// full stop that outlasts the wait of the voters, or else a stop that ends with an early kill.
pub fn critical_stops(first: u64) -> Vec<u64> {
    let is_critical = |seed: &u64| {
        let stop = Stop::new(*seed);
        match stop.operation {
            Operation::FullStop => stop.grace_period == 30 && stop.time == 23,
            Operation::Save { .. } => false,
            _ => stop.grace_period == 10 && stop.time == LONGEST_STOP,
        }
    };
    (first..first + stop_count()).filter(is_critical).collect()
}

/// The seeds from `first` on in whose full stop one node still has a state to store.
pub fn saving_stops(first: u64) -> Vec<u64> {
    let saves = |seed: &u64| matches!(Stop::new(*seed).operation, Operation::Save { .. });
    (first..first + stop_count()).filter(saves).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    FullStop,
    /// Nodes with persistent volumes restart in turn. Others stop once a successor serves.
    Rollout,
    ScaleDown,
    /// All nodes stop. Once its application has stopped, one saves for this many seconds, and then
    /// stores a state.
    Save {
        seconds: u64,
        has_named_voters: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disks {
    Persistent,
    /// They end with their nodes.
    Ephemeral,
    None,
    /// A rollout gives them to nodes that had none.
    Introduced,
    /// Persistent ones, beside a node with `voter: false` that stops last.
    Console,
}

/// Which of the stopping nodes take their time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slow {
    One,
    Several,
    All,
}

impl Slow {
    /// The minimum number of stopping nodes with which this differs from the other variants.
    const fn min_stopping(self) -> usize {
        match self {
            Self::One => 1,
            Self::All => 2,
            Self::Several => 3,
        }
    }
}

/// One point of the sweep. Times are in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stop {
    operation: Operation,
    size: usize,
    disks: Disks,
    has_witness: bool,
    slow: Slow,
    grace_period: u64,
    time: u64,
}

impl Stop {
    fn new(seed: u64) -> Self {
        STOPS[(seed % stop_count()) as usize]
    }

    fn all() -> Vec<Self> {
        use Disks::{Console, Ephemeral, Introduced, Persistent};
        use Operation::{FullStop, Rollout, ScaleDown};

        let first = Self {
            operation: FullStop,
            size: 1,
            disks: Persistent,
            has_witness: false,
            slow: Slow::One,
            grace_period: 0,
            time: 0,
        };
        let all_disks = [Persistent, Ephemeral, Disks::None, Introduced, Console];
        let stops = std::iter::once(first)
            .flat_map(|it| [FullStop, Rollout, ScaleDown].map(|operation| Self { operation, ..it }))
            .flat_map(|it| (1..=5).map(move |size| Self { size, ..it }))
            .flat_map(|it| all_disks.map(|disks| Self { disks, ..it }))
            .flat_map(|it| [false, true].map(|has_witness| Self { has_witness, ..it }))
            .flat_map(|it| [Slow::One, Slow::Several, Slow::All].map(|slow| Self { slow, ..it }))
            .filter(Self::is_distinct)
            .flat_map(|it| GRACE_PERIODS.map(|grace_period| Self { grace_period, ..it }));
        let with_times = |it: Self| {
            let times = (0..=it.grace_period).chain([LONGEST_STOP]);
            times.map(move |time| Self { time, ..it })
        };
        let save = |seconds| {
            [false, true].map(|has_named_voters| Operation::Save {
                seconds,
                has_named_voters,
            })
        };
        let saves = ([0, 60].into_iter().flat_map(save))
            .map(|operation| Self { operation, ..first })
            .flat_map(|it| [1, 2, 3, 5].map(|size| Self { size, ..it }))
            .flat_map(|it| [Persistent, Console].map(|disks| Self { disks, ..it }))
            .filter(|it| it.size > 1 || it.disks == Console)
            .flat_map(|it| [0, 6, 16].map(|time| Self { time, ..it }))
            .map(|it| Self {
                grace_period: GRACE_PERIODS[2],
                ..it
            });
        stops.flat_map(with_times).chain(saves).collect()
    }

    /// Whether this combination is possible, and differs from all others.
    fn is_distinct(&self) -> bool {
        let stopping = self.size - usize::from(self.operation == Operation::ScaleDown);
        stopping >= self.slow.min_stopping()
            && (self.disks != Disks::Introduced || self.operation == Operation::Rollout)
            && (self.disks != Disks::Console || self.operation == Operation::FullStop)
            && (!self.has_witness || self.size <= 3)
    }

    /// Shortens the stop if one node remains that gets the only vote no earlier than its end: a
    /// diskless node, or the last of three or more.
    fn leaving(mut self, remaining: usize) -> Self {
        if remaining == 1 && (!self.starts_with_disks() || self.size >= 3) {
            self.time = self.time.min(self.grace_period - LEAVE_MARGIN);
        }
        self
    }

    const fn starts_with_disks(&self) -> bool {
        !matches!(self.disks, Disks::None | Disks::Introduced)
    }

    /// Whether a node's data outlasts it.
    fn keeps_volume(&self, node: &Node) -> bool {
        node.machine.volume.is_some() && self.disks != Disks::Ephemeral
    }
}

impl Plan {
    pub(super) fn stop(seed: u64, random: &mut Random) -> Self {
        let stop = Stop::new(seed);
        let plan = Self::new(0, random);
        let has_named_voters = matches!(
            stop.operation,
            Operation::Save {
                has_named_voters: true,
                ..
            }
        );
        let voters = match random.below(4) {
            _ if has_named_voters => stop.size..=stop.size,
            _ if matches!(stop.operation, Operation::Save { .. }) => 1..=3,
            0 if stop.size >= 3 => 3..=3,
            1 => 1..=5,
            _ => 1..=3,
        };
        Self {
            scenario: Scenario::Stop(stop),
            is_range: voters.start() != voters.end(),
            voters,
            named_voters: names(if has_named_voters { stop.size } else { 0 }),
            renames: plan.renames && !has_named_voters,
            has_volumes: stop.starts_with_disks(),
            has_witness: stop.has_witness,
            // Within one region.
            round_trip: plan.round_trip.min(Duration::from_millis(40)),
            dns_lag: plan.dns_lag.min(Duration::from_secs(2)),
            boot_time: Duration::ZERO,
            ..plan
        }
    }
}

/// What a stop has cost.
#[derive(Debug, Default)]
pub(super) struct StopCosts {
    /// When the application of each stopping node ends.
    leaves_at: Vec<(Id, Instant)>,
    /// The longest time that a node took to leave after that.
    longest_leave: Duration,
    /// For how long nodes that stay had no leader.
    outage: Duration,
    /// For how long applications that were stopping had no leader.
    stopping_outage: Duration,
}

impl fmt::Display for StopCosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [leave, outage, stopping] = [self.longest_leave, self.outage, self.stopping_outage]
            .map(|time| time.as_micros() / 1_000);
        write!(f, "leave: {leave} outage: {outage} stopping: {stopping}")
    }
}

impl World {
    pub(super) fn run_stop(&mut self, stop: Stop) -> Outcome {
        if let Operation::Save { seconds, .. } = stop.operation {
            return self.save_in_full_stop(stop, Duration::from_secs(seconds));
        }
        let nodes = self.start_new(stop.size);
        self.await_ready()?;
        let console = (stop.disks == Disks::Console).then(|| self.start_worker(true));
        self.await_ready()?;
        // Outlasts every probation.
        self.pass(Duration::from_secs(12))?;
        for node in &mut self.nodes {
            node.writes_keys = node.leads(self.now);
        }
        let nodes = self.shuffled(nodes);
        match stop.operation {
            Operation::FullStop | Operation::Save { .. } => self.stop_all(stop, &nodes, console)?,
            Operation::Rollout => self.replace_in_turn(stop, &nodes)?,
            Operation::ScaleDown => self.scale_down(stop, &nodes)?,
        }
        self.await_singleton(if stop.has_witness { 130 } else { 80 })?;
        let is_timely = self.history.stop_costs.longest_leave <= LEAVE_TIMEOUT;
        self.require(
            Rule::Availability,
            is_timely,
            "a node took too long to leave",
        )?;
        let is_quiet = self.counters.get("handover_failed") == 0;
        self.require(Rule::Checks, is_quiet, "a failed handover was logged")
    }

    /// The node that saves is a server, or else the console, which has no vote.
    fn save_in_full_stop(&mut self, stop: Stop, saving: Duration) -> Outcome {
        let mut servers = Vec::new();
        for address in 1..=stop.size {
            let machine = self.new_machine();
            servers.push(self.start(Machine { address, ..machine }));
        }
        self.await_ready()?;
        let saver = match stop.disks {
            Disks::Console => self.start_worker(self.plan.named_voters.is_empty()),
            _ => self.shuffled(servers.clone())[0],
        };
        self.await_ready()?;
        self.pass(Duration::from_secs(12))?;

        for &id in servers.iter().filter(|&&id| id != saver) {
            self.terminate(stop, id, false);
        }
        self.nodes[saver].is_stopping = true;
        let delay = self.up_to(SIGNAL_SKEW.plus(PHASE_DELAY));
        self.pass(delay)?;
        self.set_phase(saver, Phase::Stopping)?;
        self.pass(Duration::from_secs(stop.time))?;
        self.begin_saving(saver)?;
        self.pass(saving)?;
        let key = b"state".to_vec();
        let put = Command::Put {
            key: key.clone(),
            value: Arc::default(),
            expect: Expect::Anything,
        };
        self.request(saver, Call::Put(key.clone()), put)?;
        self.expect(Rule::Durability, 3, "the state is stored", |world| {
            world.history.keys.values().any(|keys| keys.contains(&key))
        })?;
        self.leave(saver)?;
        self.expect(Rule::Availability, 3, "all nodes exit", |world| {
            world.running().is_empty()
        })?;
        for id in servers {
            self.restart(id);
        }
        self.await_singleton(80)
    }

    fn start_worker(&mut self, declines_vote: bool) -> Id {
        let machine = self.new_machine();
        self.start(Machine {
            volume: None,
            declines_vote,
            ..machine
        })
    }

    /// Picks the slow ones among `nodes`.
    fn pick_slow(&mut self, stop: Stop, nodes: &[Id]) -> Vec<Id> {
        let count = match stop.slow {
            Slow::One => 1,
            Slow::Several => self.pick(2..=nodes.len() - 1),
            Slow::All => nodes.len(),
        };
        self.shuffled(nodes.to_vec())[..count].to_vec()
    }

    /// Sends SIGTERM to a node, and kills it at the end of the grace period.
    fn terminate(&mut self, stop: Stop, id: Id, is_slow: bool) {
        let signal = self.now + self.up_to(SIGNAL_SKEW);
        let time = Duration::from_secs(if is_slow { stop.time } else { 0 });
        let leaves_at = signal + time + self.up_to(Duration::from_millis(300));
        let noticed_at = signal + self.up_to(PHASE_DELAY);
        self.nodes[id].is_stopping = true;
        if noticed_at < leaves_at {
            self.schedule(noticed_at, id, Due::Phase(Phase::Stopping));
        }
        self.schedule(leaves_at, id, Due::Leave);
        let killed_at = signal + Duration::from_secs(stop.grace_period);
        self.schedule(killed_at, id, Due::Kill);
        self.history.stop_costs.leaves_at.push((id, leaves_at));
    }

    /// Runs until `done` holds, and records the costs of the stops meanwhile.
    fn watch_stops(&mut self, text: &str, done: impl Fn(&Self) -> bool) -> Outcome {
        const STEP: Duration = Duration::from_millis(100);
        let end = self.now + Duration::from_secs(LONGEST_STOP);
        while !done(self) && self.now < end {
            self.pass(STEP)?;
            let is_leaderless = !self.has_leader();
            let (nodes, costs) = (&self.nodes, &mut self.history.stop_costs);
            costs.leaves_at.retain(|&(id, _)| nodes[id].is_running());
            for &(_, at) in &costs.leaves_at {
                costs.longest_leave = costs.longest_leave.max(self.now.since(at));
            }
            let stays = |node: &Node| node.is_running() && !node.is_stopping;
            if is_leaderless
                && nodes
                    .iter()
                    .any(|it| stays(it) && !it.machine.declines_vote)
            {
                costs.outage = costs.outage.plus(STEP);
            } else if is_leaderless && costs.leaves_at.iter().any(|&(_, at)| self.now < at) {
                costs.stopping_outage = costs.stopping_outage.plus(STEP);
            }
        }
        self.require(Rule::Availability, done(self), text)
    }

    fn await_exits(&mut self, ids: &[Id]) -> Outcome {
        self.watch_stops("the nodes do not exit", |world| {
            ids.iter().all(|&id| !world.nodes[id].is_running())
        })
    }

    /// Stops `ids` together, and returns the slow ones once all have exited.
    fn stop_together(&mut self, stop: Stop, ids: &[Id]) -> Result<Vec<Id>, Violation> {
        let slow = self.pick_slow(stop, ids);
        for &id in ids {
            self.terminate(stop, id, slow.contains(&id));
        }
        self.await_exits(ids)?;
        Ok(slow)
    }

    /// All nodes stop. Only servers return, and not all of them.
    fn stop_all(&mut self, stop: Stop, nodes: &[Id], console: Option<Id>) -> Outcome {
        let voters = self.voter_count().unwrap_or_default();
        let mut slow = self.stop_together(stop, nodes)?;
        self.stop(console.as_slice())?;
        let mut servers = nodes.to_vec();
        servers.retain(|&id| stop.keeps_volume(&self.nodes[id]));
        if servers.is_empty() {
            return self.start_over(stop);
        }

        let mut spare = match voters {
            2 if stop.has_witness && servers.len() == 2 => 1,
            _ if voters > servers.len() => 0,
            _ => (voters - 1) / 2,
        };
        // A minority that is much slower than the others has taken their votes.
        slow.retain(|id| servers.contains(id));
        // Beside a node that runs on, the others wait only as long as in a scale-down.
        let is_much_slower = console.is_some() || stop.time.min(stop.grace_period) >= MUCH_SLOWER;
        if is_much_slower && 2 * slow.len() <= voters {
            match slow[..] {
                [] => {}
                [last] => servers.sort_by_key(|&id| id == last),
                _ => spare = spare.min(1),
            }
        }
        for &id in &servers[spare..] {
            self.restart(id);
        }
        if spare > 0 {
            self.counters.count("lost servers");
        }
        Ok(())
    }

    /// New nodes start a new Raft group, because all data is lost.
    fn start_over(&mut self, stop: Stop) -> Outcome {
        self.history.keys.clear();
        self.history.groups.clear();
        (self.history.may_end, self.history.has_second_group) = (true, true);
        self.pass(self.plan.dns_lag)?;
        self.start_new(stop.size);
        Ok(())
    }

    fn replace_in_turn(&mut self, stop: Stop, nodes: &[Id]) -> Outcome {
        let stop = stop.leaving(stop.size);
        let slow = self.pick_slow(stop, nodes);
        self.plan.has_volumes |= stop.disks == Disks::Introduced;
        let interval = Duration::from_secs([0, 1, 5][self.pick(0..=2)]);
        for &id in nodes {
            if stop.keeps_volume(&self.nodes[id]) {
                self.terminate(stop, id, slow.contains(&id));
                self.await_exits(&[id])?;
                let new = self.restart(id);
                self.await_successor(new)?;
            } else {
                let new = self.start_new(1)[0];
                self.await_successor(new)?;
                if stop.size == 1 && stop.grace_period == GRACE_PERIODS[0] {
                    // The successor of an only node must complete its probation before the kill.
                    self.pass(Duration::from_secs(1))?;
                }
                self.terminate(stop, id, slow.contains(&id));
            }
            let next = self.now + interval;
            self.watch_stops("the pause does not end", |world| world.now >= next)?;
        }
        self.await_exits(nodes)
    }

    fn await_successor(&mut self, id: Id) -> Outcome {
        self.nodes[id].writes_keys = false;
        self.watch_stops("a new node gets no traffic", |world| {
            world.nodes[id].is_serving()
        })
    }

    fn scale_down(&mut self, stop: Stop, nodes: &[Id]) -> Outcome {
        let count = self.pick(stop.slow.min_stopping()..=stop.size - 1);
        self.stop_together(stop.leaving(stop.size - count), &nodes[..count])?;
        self.watch_stops("the remaining nodes have no leader", Self::has_leader)
    }
}
