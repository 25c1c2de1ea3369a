//! With voters, only a child's current owner runs it, acknowledges its calls and writes its keys.
//! A worker counts as the only child of its slot.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{self, Fence};
use tiebeam_core::{Answer, CallId, Duration, Instant};

use crate::ownership::host::Pid;
use crate::ownership::plan::Id;
use crate::ownership::{Rule, World};

/// Maximum time from the end of a lease to the suspension of a child, on a node that is running.
pub(super) const MAX_SUSPEND_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct Fencing {
    /// The log indexes of the grants and releases of each claim.
    changes: BTreeMap<(Kind, u8), BTreeSet<u64>>,
    writes: BTreeMap<CallId, Fence>,
    releases: BTreeMap<CallId, (Kind, u8)>,
    /// The partition that has sent the last write.
    pub(crate) last_writer: Option<Pid>,
    /// The last process of each child that was started under a valid lease.
    current: BTreeMap<Id, Pid>,
    /// Since when a process has been seen running without a lease.
    unleased: BTreeMap<Pid, Instant>,
}

impl Fencing {
    pub(crate) fn on_grant(&mut self, kind: Kind, slot: u8, token: u64) {
        self.changes.entry((kind, slot)).or_default().insert(token);
    }

    pub(crate) fn on_release(&mut self, call: CallId, kind: Kind, slot: u8) {
        self.releases.insert(call, (kind, slot));
    }

    pub(crate) fn on_write(&mut self, runner: Pid, call: CallId, fence: Fence) {
        self.last_writer = Some(runner);
        self.writes.insert(call, fence);
    }

    pub(super) fn on_start(&mut self, id: Id, pid: Pid) {
        self.current.insert(id, pid);
    }

    pub(crate) fn on_pause(&mut self, node: usize) {
        self.unleased.retain(|pid, _| pid.node != node);
    }
}

impl World {
    /// In the log, a write precedes the release and the next grant of its claim.
    pub(crate) fn check_write(&mut self, call: CallId, reply: &Answer) {
        let fencing = &mut self.history.fencing;
        if let (Some(claim), Answer::Raft(group::Answer::Done(index))) =
            (fencing.releases.remove(&call), reply)
        {
            fencing.changes.entry(claim).or_default().insert(*index);
        }
        let (Some(fence), Answer::Raft(reply)) = (fencing.writes.remove(&call), reply) else {
            return;
        };
        let changes = &fencing.changes[&(fence.kind, fence.name[0])];
        match (reply, changes.range(fence.token + 1..).next()) {
            (group::Answer::Done(index), Some(next)) if next < index => {
                let details = format!("write {index} under {fence:?} follows its end at {next}");
                self.violate(Rule::Fencing, details);
            }
            (group::Answer::NotHeld, _) => self.counters.count("writes fenced off"),
            _ => {}
        }
    }

    /// A process with a valid lease has no successor.
    pub(crate) fn check_owner(&mut self, pid: Pid, id: Id) {
        let current = self.history.fencing.current.get(&id).copied();
        if let Some(successor) = current.filter(|current| *current > pid && self.plan.is_strong()) {
            let details =
                format!("child {id} has a lease as {pid:?}, after the start of {successor:?}");
            self.violate(Rule::Fencing, details);
        }
    }

    /// How long a process may run without a lease. One that is not suspended gets time to stop.
    pub(super) fn max_unleased(&self) -> Duration {
        match self.plan.is_supervisor() {
            true => MAX_SUSPEND_DELAY,
            false => MAX_SUSPEND_DELAY.plus(self.plan.reconciler.limits.lost),
        }
    }

    /// Each process is either suspended or the owner's.
    pub(crate) fn check_leases(&mut self) {
        self.check_tokens();
        self.check_names();
        let children = self.children().filter(|child| !child.is_suspended);
        let workers = self.workers().filter(|worker| !worker.is_suspended);
        let active: Vec<_> = children
            .map(|child| (child.pid, child.id, child.has_lease(self)))
            .chain(workers.map(|worker| (worker.pid, worker.slot as Id, worker.has_lease(self))))
            .filter(|(pid, ..)| !self.cluster.is_paused(pid.node))
            .collect();
        let previous = std::mem::take(&mut self.history.fencing.unleased);
        for (pid, id, has_lease) in active {
            let since = previous.get(&pid).copied().unwrap_or(self.now);
            if has_lease {
                self.check_owner(pid, id);
            } else if self.now.since(since) > self.max_unleased() {
                self.violate(Rule::Suspension, format!("{pid:?} runs without a lease"));
            } else {
                self.history.fencing.unleased.insert(pid, since);
            }
        }
    }
}
