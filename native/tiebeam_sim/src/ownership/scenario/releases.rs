//! Graceful moves of children that are hard to move. Only a stop that makes no progress may lose
//! anything, and it must end soon.

use tiebeam_core::Duration;
use tiebeam_core::placement::reconciler::AdminRequest;

use crate::ownership::check::Tolerance;
use crate::ownership::host::{Caller, Message, Operation, Pid, Status};
use crate::ownership::plan::{Id, Promise, Role, SPARE_NODE, pick};
use crate::ownership::{Rule, Violation, World};

/// Maximum time of a stop that makes no progress.
const MAX_STALLED_STOP: Duration = Duration::from_secs(25);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReleaseScenario {
    /// A rolling restart.
    Deploy,
    /// A node joins, some children stay, and one of them is terminated.
    Join,
    /// A node is drained while a callback takes longer than a whole stop may.
    SlowDrain,
    /// A node stops while a child works through long callbacks.
    SlowStop,
    /// A node stops with a child that hangs.
    HungStop,
    /// A node stops without a quorum.
    LonelyStop,
    /// No node can read a child's state, until a rollback or a discard.
    BadRelease,
}

impl ReleaseScenario {
    pub(crate) fn from_seed(seed: u64) -> (Self, Promise) {
        use ReleaseScenario::*;
        // The length is half of `CYCLE`.
        const ALL: [ReleaseScenario; 10] = [
            Deploy, Join, SlowDrain, SlowStop, HungStop, LonelyStop, BadRelease, Deploy, Deploy,
            BadRelease,
        ];
        match (
            ALL[seed as usize % ALL.len()],
            seed as usize / ALL.len() % 2,
        ) {
            (scenario, 1) if scenario != LonelyStop => (scenario, Promise::Eventual),
            (scenario, _) => (scenario, Promise::Strong),
        }
    }
}

impl World {
    pub(super) fn run_releases(&mut self, scenario: ReleaseScenario) -> Result<(), Violation> {
        match scenario {
            ReleaseScenario::Deploy => self.run_deploy(),
            ReleaseScenario::Join => self.run_join(),
            ReleaseScenario::SlowDrain => self.run_slow_drain(),
            ReleaseScenario::SlowStop => self.run_slow_stop(),
            ReleaseScenario::HungStop => self.run_hung_stop(),
            ReleaseScenario::LonelyStop => self.run_lonely_stop(),
            ReleaseScenario::BadRelease => self.run_bad_release(),
        }
    }

    /// Picks a child with a state, and lets its requests end.
    fn pick_quiet_child(&mut self) -> Result<(Id, Pid), Violation> {
        let ids = self
            .plan
            .ids(|role| matches!(role, Role::Server | Role::Large));
        let id = pick(&mut self.random, &ids);
        self.workload.avoided.push(id);
        self.await_requests(id)?;
        let child = self.children().find(|child| child.id == id);
        Ok((id, child.expect("the cluster has converged").pid))
    }

    fn await_requests(&mut self, id: Id) -> Result<(), Violation> {
        self.eventually(|world| match world.is_called(id) {
            true => Err(format!("child {id} has open requests")),
            false => Ok(()),
        })
    }

    fn run_join(&mut self) -> Result<(), Violation> {
        self.join_node(SPARE_NODE)?;
        self.wait(5_000, 15_000)?;
        for id in self.plan.ids(|role| role == Role::Stateless) {
            self.workload.avoided.push(id);
            for operation in [Operation::Terminate, Operation::Start] {
                self.await_requests(id)?;
                Caller::spawn(self, 0, id, operation, None);
            }
        }
        Ok(())
    }

    fn run_slow_drain(&mut self) -> Result<(), Violation> {
        let (_, child) = self.pick_quiet_child()?;
        let duration = self.random_between(20_000, 110_000);
        self.send(child, Message::Work(duration));
        let manager = self.nodes[child.node].manager.expect("the node runs");
        let call = self.next_id();
        self.send(manager, Message::Admin(call, AdminRequest::Drain));
        self.run_for(duration)?;
        self.eventually(
            |world| match world.children().find(|it| it.pid.node == child.node) {
                Some(child) => Err(format!("child {} is not drained", child.id)),
                None => Ok(()),
            },
        )?;
        self.restart(child.node)
    }

    fn run_slow_stop(&mut self) -> Result<(), Violation> {
        let (_, child) = self.pick_quiet_child()?;
        for _ in 0..=self.random.below(4) {
            self.send(child, Message::Work(Duration::from_secs(12)));
        }
        self.restart(child.node)
    }

    fn run_hung_stop(&mut self) -> Result<(), Violation> {
        let (id, child) = self.pick_quiet_child()?;
        self.send(child, Message::Work(Duration::from_secs(3_600)));
        // The others must not make progress for long, which would prolong the stop.
        self.quiesce()?;
        self.history.tolerance = Tolerance::Stop {
            node: child.node,
            children: vec![id],
        };
        self.stop_in_time(child.node)?;
        self.restart(child.node)
    }

    fn run_lonely_stop(&mut self) -> Result<(), Violation> {
        let node = self.random_node();
        self.quiesce()?;
        self.history.tolerance = Tolerance::only(node);
        self.isolate(node);
        self.wait(0, 3_000)?;
        self.stop_in_time(node)?;
        self.heal();
        self.restart(node)
    }

    fn run_bad_release(&mut self) -> Result<(), Violation> {
        let (id, child) = self.pick_quiet_child()?;
        self.history.tolerance = Tolerance::Requests;
        self.faults.unreadable = Some(id);
        self.restart(child.node)?;
        self.wait(60_000, 90_000)?;
        if self.children().any(|it| it.id == id && it.is_serving(self)) {
            let details = format!("child {id} runs without its state");
            return Err(self.violate(Rule::Handoff, details));
        }
        self.eventually(|world| match world.is_shown_failing(id) {
            true => Ok(()),
            false => Err(format!("child {id} is not shown as failing")),
        })?;
        if self.one_in(2) {
            self.counters.count("discards");
            Caller::spawn(self, 0, id, Operation::Discard, None);
            self.await_requests(id)?;
            self.expect_within(Duration::from_secs(1), Rule::Liveness, |world| match world
                .children()
                .any(|it| it.id == id && it.is_serving(world))
            {
                true => Ok(()),
                false => Err(format!("child {id} is still down")),
            })?;
        }
        self.faults.unreadable = None;
        Ok(())
    }

    fn quiesce(&mut self) -> Result<(), Violation> {
        self.workload.is_running = false;
        self.wait(13_000, 13_000)
    }

    /// Stops a node's work. The time that it takes to leave the cluster is not simulated here.
    fn stop_in_time(&mut self, node: usize) -> Result<(), Violation> {
        self.counters.count("stops that gave up");
        self.stop(node);
        self.expect_within(MAX_STALLED_STOP, Rule::Liveness, |world| {
            match world.nodes[node].status {
                Status::Stopping => Err(format!("n{node} is still stopping")),
                _ => Ok(()),
            }
        })
    }

    fn restart(&mut self, node: usize) -> Result<(), Violation> {
        self.stop_node(node)?;
        self.join_node(node)
    }
}
