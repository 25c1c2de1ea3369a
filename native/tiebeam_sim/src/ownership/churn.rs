//! The scenario for the slot reconciler's own rules: unusual settings, failing workers, admin
//! requests, and faults in quick succession.

use tiebeam_core::placement::Rebalance;
use tiebeam_core::placement::reconciler::AdminRequest;
use tiebeam_core::raft::group::Voters;
use tiebeam_core::{Duration, Random};

use super::check::Tolerance;
use super::host::{Message, Status};
use super::plan::{NODES, Plan, SPARE_NODE, pick};
use super::{Violation, World};
use crate::Fault;

const DURATION: Duration = Duration::from_secs(20);

/// How long a node keeps its manager after it has begun to leave the cluster.
const LINGER: Duration = Duration::from_secs(3);

impl Plan {
    pub(super) fn vary_settings(&mut self, random: &mut Random) {
        self.initial_nodes = pick(random, &[1, 2, 3, 3, NODES, NODES]);
        if self.initial_nodes < SPARE_NODE {
            self.voters = Voters::Named(vec![crate::node(0)]);
        }
        // A diskless Raft group is lost with its quorum. Only a single node bootstraps again.
        self.has_disks = self.initial_nodes > 1 || random.below(2) == 0;
        // Most netsplits expire the shortest session, and the longest outlasts a request.
        self.timing.session = Duration::from_secs(pick(random, &[1, 3, 8]));
        let settings = &mut self.reconciler;
        settings.policy.rebalance = Rebalance {
            threshold: random.below(3) as usize,
            max_concurrent: 1 + random.below(settings.slots as u64) as usize,
            cooldown: Duration::from_millis(pick(random, &[0, 300])),
        };
        settings.followers = pick(random, &[0, 1]);
        settings.settle = Duration::from_millis(pick(random, &[0, 100, 200]));
        settings.limits.start = Some(Duration::from_millis(500));
        settings.limits.release = Duration::from_secs(3);
        settings.restarts.0 = random.below(8) as u32;
        settings.ends_drained = settings.slots == 1 || random.below(2) == 0;
    }
}

impl World {
    pub(super) fn run_churn(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::Anything;
        self.faults.has_churn = true;
        self.faults.rejects_requests = self.plan.is_strong();
        self.cluster.set_loss(pick(&mut self.random, &[0, 10, 50]));
        let end = self.now + DURATION;
        while self.now < end {
            self.wait(0, 800)?;
            self.inject_churn();
        }
        self.heal();
        self.run_for(self.faults.until.since(self.now))?;
        self.restore_nodes(self.plan.initial_nodes)?;
        (0..NODES).for_each(|node| self.request_admin(node, AdminRequest::Cordon(false)));
        self.eventually(Self::drains_completed)?;
        // A drained node participates again once its manager restarts.
        for manager in self.history.slots.drained() {
            self.kill(manager);
        }
        Ok(())
    }

    fn inject_churn(&mut self) {
        let node = self.random.below(self.plan.initial_nodes as u64) as usize;
        let slot = self.random.below(self.plan.reconciler.slots as u64) as usize;
        let duration = self.random_between(100, 5_000);
        let Some(manager) = self.nodes[node].manager else {
            // Unless the node is down, its supervisor acts soon.
            return self.boot(node);
        };
        if self.cluster.is_paused(node) {
            return;
        }
        let request = match self.random.below(24) {
            0..=2 => return self.isolate(node),
            3..=6 => return self.apply(Fault::HealAll),
            7 => return self.crash(node),
            8..=10 => return self.crash_process(node),
            11 => return self.pause(node, duration),
            12 => return self.stall_disk(node, duration),
            13 if self.may_fail_disk(node) => return self.fail_disk(node),
            14 if self.nodes[node].status == Status::Running => return self.leave(node, LINGER),
            15 => return self.send(manager, Message::Stop),
            16 | 17 => AdminRequest::Drain,
            18 if self.plan.reconciler.slots == 1 => {
                let worker = self.workers().find(|worker| worker.pid.node == node);
                AdminRequest::StepDown(worker.map_or(0, |worker| worker.claim()))
            }
            18 => AdminRequest::Cordon(true),
            19 => AdminRequest::Cordon(false),
            20 => AdminRequest::Pin(slot),
            21 => AdminRequest::Unpin(slot),
            22 => AdminRequest::Weight(1 + self.random.below(300) as u32),
            _ => AdminRequest::Rebalance,
        };
        self.request_admin(node, request);
    }

    fn request_admin(&mut self, node: usize, request: AdminRequest) {
        if let Some(manager) = self.nodes[node].manager {
            let call = self.next_id();
            if request == AdminRequest::Drain {
                self.history.slots.on_drain(call, manager);
            }
            self.send(manager, Message::Admin(call, request));
        }
    }

    /// A failed disk is not repaired, so a quorum must remain.
    fn may_fail_disk(&self, node: usize) -> bool {
        let Voters::Named(voters) = &self.plan.voters else {
            return false;
        };
        let others = (0..voters.len()).filter(|at| *at != node && !self.has_failed_disk(*at));
        self.nodes[node].tables.leader.is_some() && others.count() * 2 > voters.len()
    }

    /// How late a reply of the Raft group is, if it is late. Random faults rarely end a lease
    /// between a grant and its reply, so this also cuts the node off.
    pub(super) fn reply_delay(&mut self, node: usize) -> Option<Duration> {
        (self.faults.has_churn && self.one_in(60)).then(|| {
            self.isolate(node);
            self.random_between(0, 4_000)
        })
    }
}
