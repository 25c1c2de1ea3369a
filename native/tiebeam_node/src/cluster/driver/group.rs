//! Handles reports from the Raft group.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tiebeam_core::raft::group::{self, ClaimStatus, Led, Readiness, Report, Row};
use tiebeam_core::{Command, Event};

use crate::cluster::driver::Driver;
use crate::cluster::driver::watchdog::Status;
use crate::cluster::membership::event::ClusterEvent;
use crate::cluster::raft::kv::KvChange;
use crate::cluster::raft::replica::{Composition, LeaderUpdate, Lease};
use crate::node::process::Process;
use crate::util::log::{error, info, warn};

impl Driver {
    /// Propagates the reports of one step, and appends the resulting events.
    pub(super) fn report_all(
        &mut self,
        reports: Vec<Report>,
        events: &mut Vec<Event>,
        process: &Process,
    ) {
        let is_key =
            |report: &Report| matches!(report, Report::Row(Row::Put { .. } | Row::Deleted { .. }));
        let replica = reports
            .iter()
            .any(is_key)
            .then(|| Arc::clone(&self.leadership.replica));
        let _update = replica.as_ref().map(|replica| replica.begin_update());
        for report in reports {
            events.extend(self.report(report, process));
        }
    }

    /// Propagates a Raft report to handles, processes and the log. Returns the resulting event, if
    /// any.
    fn report(&mut self, report: Report, process: &Process) -> Option<Event> {
        let replica = &self.leadership.replica;
        match report {
            Report::Row(row) => replica.apply(row),
            Report::Led(leadership) => self.on_leader_change(leadership, process),
            Report::Lease { term, until } => {
                let lease = Lease { term, until };
                replica.lease.send_replace(lease);
            }
            Report::Lost(lost) => {
                let key = (lost.kind, lost.name);
                self.watchdog
                    .notify(key, &lost.pid, lost.token, Status::Lost);
            }
            Report::Watched {
                watch,
                key,
                stored,
                revision,
            } => {
                let change = KvChange::new(key, stored, revision);
                if !self.watches.notify(watch, change) {
                    return Some(self.without_reply(group::Command::Unwatch { watch }));
                }
            }
            Report::Members { voters, learners } => {
                replica
                    .composition
                    .send_replace(Composition { voters, learners });
            }
            Report::Foreign { node } => {
                error!(
                    "{node} is in a separately bootstrapped Raft group; one of the two groups \
                     yields once both have a leader"
                );
            }
            Report::OldCopy { node, missing } => {
                warn!(
                    %node, missing,
                    "{node} has a stale data directory, missing {missing} entries that it had \
                     acknowledged. It will catch up, but committed data may have been lost; never \
                     restore a voter's directory from an old copy"
                );
            }
            Report::Stopped(reason) => {
                match &reason {
                    group::Stopped::Left => info!("{reason}"),
                    reason => {
                        error!("this node no longer participates in the Raft group: {reason}")
                    }
                }
                let has_left = reason == group::Stopped::Left;
                replica.lease.send_modify(|lease| lease.until = None);
                replica.stopped.send_replace(Some(reason));
                self.watches.close_all();
                self.forget_leader(process);
                // After a disk failure, the node is still a cluster member and can still look up
                // the last known holders.
                if has_left {
                    self.leadership.replica.clear();
                }
            }
            Report::Condition(condition) => self.condition(condition, process),
            Report::Readiness(Readiness::Ready) => replica.has_booted.store(true, Relaxed),
            // Handles read readiness from the shared status.
            Report::Readiness(_) => {}
        }
        None
    }

    /// Notifies the holder of a claim that was suspended or resumed.
    pub(super) fn notify_holder(&mut self, event: group::ClaimEvent) {
        let status = match event.status {
            ClaimStatus::Resumed => Status::Resumed,
            ClaimStatus::Suspended => Status::Suspended,
        };
        let key = (event.kind, event.name);
        self.watchdog.notify(key, &event.pid, event.token, status);
    }

    /// Builds an internal command whose reply is discarded.
    pub(super) fn without_reply(&mut self, command: group::Command) -> Event {
        Event::Asked {
            call: self.calls.without_reply(),
            command: Command::Raft(group::Request {
                command,
                timeout: tiebeam_core::Duration::ZERO,
            }),
        }
    }

    /// Logs and publishes a change in the local Raft condition: a problem or a recovery.
    fn condition(&mut self, condition: group::Condition, process: &Process) {
        match &condition {
            // These two were logged already, in more detail.
            group::Condition::Foreign(_) | group::Condition::Stopped(_) => {}
            // The core warns if it lasts.
            group::Condition::Unfounded(_) => info!("{condition}"),
            problem if problem.is_trouble() => warn!("{problem}"),
            healthy => info!("{healthy}"),
        }
        self.leadership.replica.placement.notify_all();
        let event = ClusterEvent::Group(condition);
        let cluster = self.core.view().cluster();
        self.event_subscribers.publish(event, cluster, process);
    }

    /// Reports the leader as unknown, since this node will not learn of the next one.
    fn forget_leader(&mut self, process: &Process) {
        let Led { term, leader } = self.leadership.replica.leadership();
        if leader.is_some() {
            self.on_leader_change(Led { term, leader: None }, process);
        }
    }

    /// Stores and publishes a leader change.
    fn on_leader_change(&mut self, leadership: Led, process: &Process) {
        let replica = &self.leadership.replica;
        let number = replica.leader_updates.borrow().number + 1;
        let update = LeaderUpdate { number, leadership };
        // Update the replica before subscribers are notified.
        replica.leader_updates.send_replace(update.clone());
        let cluster = self.core.view().cluster();
        self.event_subscribers
            .publish_leader(update, cluster, process);
    }
}
