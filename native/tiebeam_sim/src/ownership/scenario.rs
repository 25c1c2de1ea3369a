//! The course of a run. Most scenarios have one kind of fault, so that its cost can be bounded.

mod copies;
mod links;
mod lives;
mod releases;

pub(super) use links::LinkScenario;
pub(super) use lives::LivesScenario;
pub(super) use releases::ReleaseScenario;

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::Restart;

use super::check::Tolerance;
use super::host::{Caller, Operation, Status};
use super::plan::{NODES, Pattern, Promise, Role, SILENCE_TIMEOUT, SPARE_NODE, pick};
use super::platform::PlatformScenario;
use super::{Rule, Violation, World};
use crate::Fault;

/// Seeds that differ by a multiple of this have the same scenario.
pub const CYCLE: u64 = 20;

/// Maximum time from a node's failure until its children run elsewhere: the session TTL or failure
/// detection, an election, and the settling time.
pub(super) const MAX_FAILOVER: Duration = Duration::from_secs(10);

/// Maximum time for a node with a stalled disk to notice it and give up its children.
const MAX_DISK_FAILOVER: Duration = Duration::from_secs(15);

/// Maximum time to converge. Covers reconnection backoff, and that of a failing child.
const MAX_RECOVERY: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    Deploy,
    Pause,
    BrokenLink,
    Failover,
    StalledDisk,
    FullStore,
    Outage,
    ProcessCrash,
    Netsplit,
    LateJoin,
    Chaos,
    Churn,
    /// A deploy or a crash, where messages take up to 100 ms on average.
    Latency,
    Platform(PlatformScenario),
    Lives(LivesScenario),
    Links(LinkScenario),
    Releases(ReleaseScenario),
}

impl Scenario {
    /// Consecutive seeds cycle through all scenarios.
    pub(super) fn from_seed(pattern: Pattern, seed: u64) -> (Self, Promise) {
        use Scenario::*;
        const STRONG: [Scenario; 11] = [
            Deploy,
            Pause,
            BrokenLink,
            Failover,
            StalledDisk,
            FullStore,
            Outage,
            ProcessCrash,
            Chaos,
            Chaos,
            Chaos,
        ];
        const EVENTUAL: [Scenario; CYCLE as usize - STRONG.len()] = [
            Deploy,
            Pause,
            BrokenLink,
            Failover,
            Netsplit,
            LateJoin,
            Outage,
            ProcessCrash,
            Chaos,
        ];
        let index = (seed % CYCLE) as usize;
        let (scenario, promise) = match index.checked_sub(STRONG.len()) {
            None => (STRONG[index], Promise::Strong),
            Some(index) => (EVENTUAL[index], Promise::Eventual),
        };
        // Workers use no store and no database, and need fewer runs of `Chaos`.
        let is_spare = matches!(scenario, FullStore | Outage)
            || (scenario == Chaos && index + 1 < STRONG.len());
        match is_spare && pattern != Pattern::Supervisor {
            true => (Churn, promise),
            false => (scenario, promise),
        }
    }
}

impl World {
    /// Starts the cluster and its children, runs the seed's scenario, and waits for convergence.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn run(&mut self) -> Result<(), Violation> {
        let is_supervisor = self.plan.is_supervisor();
        (0..self.plan.initial_nodes).for_each(|node| self.boot(node));
        // Churn may begin before the cluster has formed.
        if self.plan.scenario != Scenario::Churn {
            self.eventually(Self::balanced)?;
            self.start_children(0);
            self.eventually(Self::converged)?;
        }
        self.workload.is_running = true;
        self.wait(0, 1_500)?;
        let scenario = self.plan.scenario;
        match scenario {
            Scenario::Deploy => self.run_deploy(),
            Scenario::Pause if is_supervisor && !self.plan.is_strong() && self.one_in(3) => {
                self.run_short_silence()
            }
            Scenario::Pause => self.run_pause(),
            Scenario::BrokenLink => self.run_broken_link(),
            Scenario::Failover if is_supervisor && self.random.below(3) == 0 => {
                self.run_late_request()
            }
            Scenario::Failover => self.run_failover(),
            Scenario::StalledDisk => self.run_stalled_disk(),
            Scenario::FullStore => self.run_full_store(),
            Scenario::Outage => self.run_outage(),
            Scenario::ProcessCrash
                if is_supervisor && self.plan.is_strong() && self.random.below(3) == 0 =>
            {
                self.run_writer_crash()
            }
            Scenario::ProcessCrash => self.run_process_crash(),
            Scenario::Netsplit if is_supervisor && self.one_in(2) => self.run_copy_exit(),
            Scenario::Netsplit => self.run_netsplit(),
            Scenario::LateJoin => self.run_late_join(),
            Scenario::Chaos => self.run_chaos(),
            Scenario::Churn => self.run_churn(),
            Scenario::Latency => self.run_with_latency(),
            Scenario::Platform(scenario) => self.run_on_platform(scenario),
            Scenario::Lives(scenario) => self.run_lives(scenario),
            Scenario::Links(scenario) => self.run_links(scenario),
            Scenario::Releases(scenario) => self.run_releases(scenario),
        }?;
        self.heal();
        self.run_for(self.faults.until.since(self.now))?;
        self.wait(1_000, 2_000)?;
        self.workload.is_running = false;
        self.eventually(Self::converged)?;
        // Exposes any damage that is still in flight.
        self.wait(1_000, 1_000)?;
        self.eventually(Self::converged)?;
        self.check_history();
        self.result()
    }

    /// An import, perhaps a join, and a rolling restart that waits only for readiness.
    fn run_deploy(&mut self) -> Result<(), Violation> {
        if self.plan.is_strong() && self.plan.is_supervisor() {
            self.import(SPARE_NODE - 1);
        }
        if self.one_in(2) {
            self.join_node(SPARE_NODE)?;
            self.wait(0, 2_000)?;
        }
        for node in 0..=self.random.below(SPARE_NODE as u64) as usize {
            self.wait(0, 1_500)?;
            self.stop_node(node)?;
            self.wait(0, 1_000)?;
            self.join_node(node)?;
        }
        Ok(())
    }

    /// Pauses all nodes or a majority of the voters, perhaps while partitions move.
    fn run_pause(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::nodes(0);
        if self.one_in(2) {
            self.join_node(SPARE_NODE)?;
        }
        self.run_to_random_step()?;
        let max = pick(&mut self.random, &[3_000, 8_000, 8_000, 40_000]);
        let duration = self.random_between(500, max);
        let spared = self.one_in(2).then(|| self.random_node());
        for node in self
            .running_nodes()
            .into_iter()
            .filter(|node| Some(*node) != spared)
        {
            let skew = self.random_between(0, 100);
            self.pause(node, duration.plus(skew));
        }
        Ok(())
    }

    fn run_broken_link(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::nodes(self.plan.is_strong().into());
        self.run_to_random_step()?;
        let node = self.random_node();
        self.break_link(node, (node + 1) % SPARE_NODE);
        self.wait(500, 12_000)
    }

    /// A node dies, hangs or is cut off, with writes in flight, and returns as a former owner.
    fn run_failover(&mut self) -> Result<(), Violation> {
        let node = self.random_node();
        self.history.tolerance = Tolerance::only(node);
        self.churn_sessions(node);
        self.churn_sessions((node + 1) % SPARE_NODE);
        self.run_to_random_step()?;
        let mut limit = self.max_silent_failover();
        match self.random.below(3) {
            0 => {
                limit = MAX_FAILOVER;
                // Its last messages may never leave the machine.
                if self.one_in(2) {
                    self.isolate(node);
                    self.churn_sessions(node);
                    self.wait(0, 300)?;
                    // Later requests would hide the loss of an acknowledged one.
                    self.workload.is_running = self.plan.is_strong();
                }
                self.crash(node);
            }
            1 => self.pause(node, limit),
            _ => self.isolate(node),
        }
        self.expect_within(limit, Rule::Suspension, |world| world.failed_over(node))?;
        if self.workload.is_running {
            self.churn_sessions((node + 1) % SPARE_NODE);
        }
        self.wait(0, 1_000)?;
        self.boot(node);
        Ok(())
    }

    /// The nodes race for the work of one that stops or dies. A message can be late by more than the
    /// settling time, so copies are counted instead of forbidden.
    fn run_with_latency(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::Anything;
        if self.one_in(2) {
            return self.run_deploy();
        }
        let node = self.random_node();
        self.join_node(SPARE_NODE)?;
        self.wait(0, 5_000)?;
        self.crash(node);
        let limit = self.max_silent_failover();
        self.expect_within(limit, Rule::Liveness, |world| world.failed_over(node))?;
        self.boot(node);
        Ok(())
    }

    /// Maximum time until the work of a node that is silent, but still connected, runs elsewhere.
    fn max_silent_failover(&self) -> Duration {
        match self.plan.is_supervisor() && !self.plan.is_strong() {
            true => MAX_FAILOVER.plus(SILENCE_TIMEOUT),
            false => MAX_FAILOVER,
        }
    }

    /// An owner hangs before it has read a request to start a child, or during that start. The
    /// caller starts the child on its successor, and terminates it before the owner resumes.
    fn run_late_request(&mut self) -> Result<(), Violation> {
        self.workload.is_running = false;
        self.eventually(Self::converged)?;
        let id = self.plan.ids(|role| role == Role::Session)[0];
        let owner = self.nodes[0].tables.holder(self.plan.slot(id));
        let node = owner.expect("the cluster has converged").node;
        let other = (node + 1) % SPARE_NODE;
        let has_replied = |world: &Self| match world.callers().find(|caller| caller.id == id) {
            Some(caller) => Err(format!("no reply for {caller:?}")),
            None => Ok(()),
        };
        Caller::spawn(self, other, id, Operation::Terminate, None);
        self.eventually(has_replied)?;

        self.history.tolerance = Tolerance::only(node);
        Caller::spawn(self, other, id, Operation::Start, None);
        // The partition first issues a ticket, and then starts the child.
        let target = self.history.runner_steps + 1 + self.random.below(2);
        while self.history.runner_steps < target {
            self.step(self.now + POLL_INTERVAL)?;
        }
        self.pause(node, MAX_FAILOVER.times(2));
        self.eventually(has_replied)?;
        Caller::spawn(self, other, id, Operation::Terminate, None);
        Ok(())
    }

    fn run_stalled_disk(&mut self) -> Result<(), Violation> {
        let node = self.random_node();
        self.history.tolerance = Tolerance::only(node);
        self.run_to_random_step()?;
        self.stall_disk(node, MAX_DISK_FAILOVER);
        self.expect_within(MAX_DISK_FAILOVER, Rule::Liveness, |world| {
            match world.ready(node) {
                Ok(()) => Err(format!("n{node} is ready with a stalled disk")),
                Err(_) => world.failed_over(node),
            }
        })
    }

    /// A join or a stop, while the store has room for a few states or for none.
    fn run_full_store(&mut self) -> Result<(), Violation> {
        let capacity = 1_000 + self.random.below(4 * self.plan.state_bytes as u64) as usize;
        // A state may take 7/8 of the room, and needs some for its key.
        self.history.tolerance = match capacity / 8 * 7 < self.plan.state_bytes + 100 {
            true => Tolerance::StoreFull,
            false => Tolerance::Requests,
        };
        self.fill_store(0, capacity);
        self.wait(200, 500)?;
        if self.one_in(3) {
            self.join_node(SPARE_NODE)?;
            self.wait(15_000, 30_000)?;
        } else {
            self.set_writer(Some((0, capacity / 10)));
            self.stop(1);
            self.wait(1_000, 1_000)?;
            self.set_writer(None);
            self.stop_node(1)?;
        }
        if self.history.tolerance == Tolerance::StoreFull {
            self.free_store(0);
        }
        Ok(())
    }

    /// The database is down for longer than the supervisor takes to give up.
    fn run_outage(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::Requests;
        self.workload.is_running = false;
        self.wait(0, 8_000)?;
        self.history.failing.on_outage();
        self.stop_database();
        self.wait(45_000, 45_000)?;
        self.check_outage();
        self.faults.is_database_down = false;
        if self.one_in(2) {
            self.start_children(0);
        }
        Ok(())
    }

    fn run_process_crash(&mut self) -> Result<(), Violation> {
        let node = self.random_node();
        self.history.tolerance = Tolerance::only(node);
        if self.one_in(2) {
            self.join_node(SPARE_NODE)?;
        }
        self.churn_sessions(node);
        self.run_to_random_step()?;
        match self.one_in(5) && self.plan.is_supervisor() {
            true => self.interrupt_children(node),
            false => self.crash_process(node),
        }
        Ok(())
    }

    /// A partition is killed with a write in flight, which may have to be sent again.
    fn run_writer_crash(&mut self) -> Result<(), Violation> {
        self.history.fencing.last_writer = None;
        let runner = loop {
            self.step(self.now + POLL_INTERVAL)?;
            if let Some(runner) = self.history.fencing.last_writer {
                break runner;
            }
        };
        self.history.tolerance = Tolerance::only(runner.node);
        self.cluster.set_loss(500);
        self.trace(format_args!("! kill {runner:?}"));
        self.excuse_partitions(&[runner]);
        self.kill(runner);
        self.wait(1, 10)
    }

    /// Both sides of a netsplit accept requests. One may stop as soon as it has reconnected.
    fn run_netsplit(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::nodes(0);
        let node = self.random_node();
        self.isolate(node);
        self.churn_sessions(node);
        let max = pick(&mut self.random, &[1_000, 15_000]);
        self.wait(500, max)?;
        self.heal();
        if self.one_in(2) {
            self.await_reconnection(node)?;
            self.stop_node(node)?;
        }
        Ok(())
    }

    /// A node starts the same children on its own, and finds the cluster seconds later.
    fn run_late_join(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::nodes(0);
        self.wait(3_000, 5_000)?;
        self.apply(Fault::Split(vec![crate::node(SPARE_NODE)]));
        self.boot(SPARE_NODE);
        self.start_children(SPARE_NODE);
        self.wait(500, 4_000)
    }

    /// Overlapping faults.
    fn run_chaos(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::Anything;
        self.faults.has_late_writes = self.one_in(2);
        self.cluster.set_loss(pick(&mut self.random, &[0, 0, 50]));
        for _ in 0..4 + self.random.below(12) {
            self.run_to_random_step()?;
            self.inject_random_fault();
        }
        self.wait(0, 4_000)?;
        self.heal();
        self.restore_nodes(NODES)
    }

    // ---- steps

    /// Starts those of the first `count` nodes that are down or stopping.
    pub(super) fn restore_nodes(&mut self, count: usize) -> Result<(), Violation> {
        for node in 0..count {
            if self.nodes[node].status != Status::Running {
                self.stop_node(node)?;
                self.boot(node);
            }
        }
        Ok(())
    }

    pub(super) fn random_node(&mut self) -> usize {
        let nodes = self.running_nodes();
        pick(&mut self.random, &nodes)
    }

    fn await_reconnection(&mut self, node: usize) -> Result<(), Violation> {
        self.eventually(|world| {
            let is_linked =
                |peer| world.cluster.is_linked(node, peer) && world.cluster.is_linked(peer, node);
            match (0..SPARE_NODE).all(is_linked) {
                true => world.ready(node),
                false => Err(format!("n{node} does not reconnect")),
            }
        })
    }

    fn join_node(&mut self, node: usize) -> Result<(), Violation> {
        self.boot(node);
        self.eventually(|world| world.ready(node))
    }

    pub(super) fn stop_node(&mut self, node: usize) -> Result<(), Violation> {
        self.stop(node);
        self.eventually(|world| match world.nodes[node].status {
            Status::Down => Ok(()),
            status => Err(format!("n{node} is {status:?}")),
        })
    }

    /// Whether all workers and long-lived children serve calls on other nodes.
    pub(super) fn failed_over(&self, node: usize) -> Result<(), String> {
        let others = self.workers().filter(|worker| worker.pid.node != node);
        let serving = others.filter(|worker| worker.is_serving(self)).count();
        if !self.plan.is_supervisor() && serving < self.plan.capacity(self.plan.initial_nodes - 1) {
            return Err(format!("only {serving} workers run apart from n{node}"));
        }
        let is_long_lived = |role: Role| {
            role.restart() == Restart::Permanent && !matches!(role, Role::Session | Role::Imported)
        };
        let is_serving = |id: &_| {
            self.children()
                .any(|child| child.id == *id && child.pid.node != node && child.is_serving(self))
        };
        match self
            .plan
            .ids(is_long_lived)
            .into_iter()
            .find(|id| !is_serving(id))
        {
            Some(id) => Err(format!("child {id} has not failed over from n{node}")),
            None => Ok(()),
        }
    }

    // ---- waiting

    pub(super) fn wait(&mut self, min: u64, max: u64) -> Result<(), Violation> {
        let duration = self.random_between(min, max);
        self.run_for(duration)
    }

    /// Stops right after a partition or a worker has handled an event. A fault at a random time
    /// would rarely hit the milliseconds of a write or a handoff.
    pub(super) fn run_to_random_step(&mut self) -> Result<(), Violation> {
        let max = pick(&mut self.random, &[8, 60]);
        let target = self.history.runner_steps + 1 + self.random.below(max);
        let end = self.now + Duration::from_secs(2);
        while self.history.runner_steps < target && self.now < end {
            self.step(end)?;
        }
        Ok(())
    }

    pub(super) fn eventually(
        &mut self,
        condition: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), Violation> {
        self.expect_within(MAX_RECOVERY, Rule::Liveness, condition)
    }

    pub(super) fn expect_within(
        &mut self,
        limit: Duration,
        rule: Rule,
        condition: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let end = self.now + limit;
        while let Err(blocker) = condition(self) {
            if self.now >= end {
                return Err(self.violate(rule, format!("after {limit}, {blocker}")));
            }
            self.run_for(POLL_INTERVAL)?;
        }
        Ok(())
    }
}
