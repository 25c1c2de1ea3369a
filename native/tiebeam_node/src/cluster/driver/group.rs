//! Handles reports from the Raft group.

use tiebeam_core::leadership::group::{self, Led, Report};
use tiebeam_core::{Command, Event};
use tiebeam_wire::Term;
use tracing::{error, info, warn};

use crate::cluster::codec::pid_of;
use crate::cluster::driver::Driver;
use crate::cluster::driver::remote::leadership_codec;
use crate::cluster::leadership::kv::KvChange;
use crate::cluster::leadership::replica::{Composition, Lease, News};
use crate::cluster::membership::event::ClusterEvent;
use crate::node::process::Process;
use crate::term::name::term_of;

impl Driver {
    /// Propagates a Raft report to handles, processes and the log. Returns the resulting event, if
    /// any.
    pub(super) fn report(&mut self, report: Report, process: &Process) -> Option<Event> {
        let replica = &self.leadership.replica;
        match report {
            Report::Row(row) => replica.apply(row),
            Report::Led(led) => self.led(led, process),
            Report::Lease { term, until } => {
                let lease = Lease { term, until };
                replica.lease.send_replace(lease);
            }
            Report::Lost(lost) => {
                replica.forget_claim(lost.kind, &lost.name, lost.token);
                if let Some(pid) = pid_of(&lost.pid, &mut self.atoms) {
                    let kind = leadership_codec::kind_term(lost.kind);
                    let (name, token) = (term_of(&lost.name), Term::from(lost.token));
                    self.tell(&pid, [Term::atom("lost"), kind, name, token], process);
                }
            }
            Report::Watched {
                watch,
                key,
                stored,
                revision,
            } => {
                let change = KvChange::of(key, stored, revision);
                if !self.watches.tell(watch, change) {
                    return Some(self.without_reply(group::Command::Unwatch { watch }));
                }
            }
            Report::Members { voters, learners } => {
                replica
                    .composition
                    .send_replace(Composition { voters, learners });
            }
            Report::Foreign { node } => error!(
                "{node} is in a different Raft group, so neither node is ready; stop the nodes of \
                 the group that has no data to keep, remove their data directories and restart them"
            ),
            Report::OldCopy { node, missing } => warn!(
                %node, missing,
                "{node} has a stale data directory, missing {missing} entries that it had \
                 acknowledged. It will catch up, but committed data may have been lost; never \
                 restore a voter's directory from an old copy"
            ),
            Report::Stopped(why) => {
                match &why {
                    group::Stopped::Left => info!("{why}"),
                    why => error!("this node no longer participates in the Raft group: {why}"),
                }
                let has_left = why == group::Stopped::Left;
                replica.lease.send_modify(|lease| lease.until = None);
                replica.stopped.send_replace(Some(why));
                self.watches.end();
                self.forget_leader(process);
                // After a disk failure, the node is still a cluster member and can still look up
                // the last known holders.
                if has_left {
                    self.leadership.replica.end();
                }
            }
            Report::Condition(condition) => self.condition(condition, process),
            // Handles read readiness from the vitals.
            Report::Readiness(_) => {}
        }
        None
    }

    /// Notifies the holders of claims that were suspended or resumed.
    pub(super) fn notify_holders(&mut self, process: &Process) {
        for event in self.core.claim_events() {
            if let Some(pid) = pid_of(&event.pid, &mut self.atoms) {
                let status = Term::atom(event.status.as_str());
                let kind = leadership_codec::kind_term(event.kind);
                let (name, token) = (term_of(&event.name), Term::from(event.token));
                self.tell(&pid, [status, kind, name, token], process);
            }
        }
    }

    /// Builds an internal command whose reply is discarded.
    fn without_reply(&mut self, command: group::Command) -> Event {
        Event::Asked {
            call: self.calls.without_reply(),
            command: Command::Leadership(group::Request {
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
            group::Condition::Unfounded(_) => warn!(
                "{condition}. Until then there is no leader, and keys and locks are unavailable. \
                 Each voter must be running, connected, and configured with the same voters"
            ),
            trouble if trouble.is_trouble() => warn!("{trouble}"),
            well => info!("{well}"),
        }
        let told = ClusterEvent::Group(condition);
        let cluster = self.core.view().cluster();
        self.event_subscribers.publish(told, cluster, process);
    }

    /// Reports the leader as unknown, since this node will not learn of the next one.
    fn forget_leader(&mut self, process: &Process) {
        let Led { term, leader } = self.leadership.replica.led();
        if leader.is_some() {
            self.led(Led { term, leader: None }, process);
        }
    }

    /// Stores and publishes a leader change.
    fn led(&mut self, led: Led, process: &Process) {
        let replica = &self.leadership.replica;
        let number = replica.news.borrow().number + 1;
        let news = News { number, led };
        // Update the replica before subscribers are notified.
        replica.news.send_replace(news.clone());
        let cluster = self.core.view().cluster();
        self.event_subscribers.led(news, cluster, process);
    }
}
