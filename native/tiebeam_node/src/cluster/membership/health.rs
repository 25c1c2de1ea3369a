//! Runs the core's health and readiness checks on this node.

use std::sync::{Arc, Weak};

use tiebeam_core::health::unreadable::reasons;
use tiebeam_core::health::{HealthError, Observation, WorkNames};
use tiebeam_core::raft::group::{Condition, Phase, Stopped};

use super::ClusterHandle;
use crate::cluster::status::{failing_machines, has_missing_code, unreadable};
use crate::node::Node;
use crate::util::sync::Mutex;

/// Kernel processes that serve requests from peers.
const KERNEL: [&str; 2] = ["net_kernel", "rex"];

/// The node's failed work, by cause.
#[derive(Default)]
struct Outages {
    restarting: Reports,
    poisoned: Reports,
}

/// Names of work, each listed for as long as its reporter holds it.
#[derive(Default)]
struct Reports(Mutex<Vec<Weak<str>>>);

impl Reports {
    fn add(&self, work: &str) -> Arc<str> {
        let work = Arc::from(work);
        let mut reports = self.0.lock();
        reports.retain(|work| work.strong_count() > 0);
        reports.push(Arc::downgrade(&work));
        work
    }

    fn names(&self) -> Option<WorkNames> {
        let names: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        WorkNames::list(names.iter().map(Arc::as_ref))
    }
}

impl Node {
    pub(crate) fn check_health(&self) -> Result<(), HealthError> {
        let is_responsive = KERNEL.iter().all(|name| self.whereis(name).is_some());
        is_responsive.then_some(()).ok_or(HealthError::Unresponsive)
    }

    #[cfg(feature = "http")]
    pub(crate) fn check_ready(&self) -> Result<(), HealthError> {
        self.check_health()?;
        self.phase().check()
    }
}

impl ClusterHandle {
    /// Runs the check behind [`/serving`](crate::guide::monitoring#checks): this node has joined
    /// its cluster, and is neither starting nor shutting down. Does not block.
    pub fn check_serving(&self) -> Result<(), HealthError> {
        self.observe().check_serving()?;
        self.check_replayed()
    }

    /// Runs the check behind [`/health`](crate::guide::monitoring#checks), and returns the first
    /// of its reasons. Does not block.
    pub fn check_health(&self) -> Result<(), HealthError> {
        self.troubles().first().copied().map_or(Ok(()), Err)
    }

    /// Returns all reasons why the health check fails.
    pub(crate) fn troubles(&self) -> Vec<HealthError> {
        let mut observation = match self.observe_running() {
            Ok(observation) => observation,
            Err(error) => return vec![error],
        };
        observation.has_missing_code = has_missing_code(self);
        let outages = self.node().extension::<Outages>();
        let mut troubles = observation.troubles();
        troubles.extend(self.node().check_health().err());
        troubles.extend(outages.poisoned.names().map(HealthError::Poisoned));
        let states = WorkNames::list(unreadable(self).iter().map(|it| it.name.as_str()));
        troubles.extend(states.map(HealthError::UnreadableState));
        troubles.extend(outages.restarting.names().map(HealthError::WorkDown));
        let machines = failing_machines(self);
        let machines = WorkNames::list(machines.iter().map(|(name, _)| name.as_str()));
        troubles.extend(machines.map(HealthError::MachineDown));
        troubles
    }

    /// Returns the texts of these troubles. A [`HealthError`] has no room for a command.
    pub(crate) fn explain(&self, troubles: &[HealthError]) -> Vec<String> {
        let texts = |error: &HealthError| match error {
            HealthError::UnreadableState(_) => {
                reasons(&unreadable(self), self.node().name().as_str())
            }
            error => vec![error.to_string()],
        };
        troubles.iter().flat_map(texts).collect()
    }

    /// Fails the health check for work that waits to restart, until the result is dropped.
    #[must_use]
    pub(crate) fn report_outage(&self, work: &str) -> Arc<str> {
        self.node().extension::<Outages>().restarting.add(work)
    }

    /// Fails the health check for work with a poisoned lock, until the result is dropped.
    #[must_use]
    pub(crate) fn report_poisoned(&self, work: &str) -> Arc<str> {
        self.node().extension::<Outages>().poisoned.add(work)
    }

    /// Runs the check behind [`/ready`](crate::guide::monitoring#checks): this node
    /// can take work, and a rolling restart can proceed. Does not block.
    pub fn check_ready(&self) -> Result<(), HealthError> {
        self.check_ready_with(1, None)
    }

    /// By default, a leader is required if voters are configured.
    pub(crate) fn check_ready_with(
        &self,
        min_members: usize,
        require_leader: Option<bool>,
    ) -> Result<(), HealthError> {
        let observation = self.observe_running()?;
        self.node().check_health()?;
        let has_voters = observation.readiness.is_some();
        observation.check_ready(min_members, require_leader.unwrap_or(has_voters))?;
        self.check_replayed()
    }

    fn has_shut_down(&self) -> bool {
        self.group_condition() == Some(Condition::Stopped(Stopped::Left))
            || self.node().router().is_stopping()
    }

    fn observe_running(&self) -> Result<Observation, HealthError> {
        if self.has_shut_down() {
            return Err(HealthError::ShuttingDown);
        }
        if self.is_stopped() {
            return Err(HealthError::ClusterStopped);
        }
        Ok(self.observe())
    }

    /// The core's observation, with what only this host knows, or knows sooner.
    fn observe(&self) -> Observation {
        let mut observation = self.observation();
        observation.readiness = self.readiness();
        observation.phase = match *self.leaving.borrow() || self.has_shut_down() {
            true => Phase::Stopping,
            false => self.node().phase(),
        };
        observation
    }
}
