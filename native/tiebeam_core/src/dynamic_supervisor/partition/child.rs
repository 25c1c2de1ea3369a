//! A partition's state for one child.

use alloc::boxed::Box;

use super::casts::Casts;
use super::{Reply, RequestId, Spec, State};
use crate::dynamic_supervisor::{History, Restart};
use crate::placement::crash_loop::FAILURES;
use crate::time::{Duration, Instant};

#[derive(Debug)]
pub(super) struct Child {
    pub(super) spec: Spec,
    /// The stored specification of a failing child, until its replacement is stored.
    pub(super) replaced: Option<Box<Spec>>,
    pub(super) record: Record,
    pub(super) process: Process,
    /// When the current process finished starting.
    pub(super) started_at: Option<Instant>,
    /// Total uptime of the earlier processes whose state the current one has.
    pub(super) inherited_age: Duration,
    /// When the first process on this node finished starting, and the age that it inherited.
    pub(super) first_start: Option<(Instant, Duration)>,
    /// The stored generation, which this copy joins if the store confirms it.
    pub(super) later_generation: Option<u64>,
    /// Whether the current process has a state to hand off.
    pub(super) has_handoff: bool,
    /// Whether the current process cannot hand off a state. Stays set while it stops.
    pub(super) is_stateless: bool,
    /// Whether the child has failed to move, and so stays on this node until the next attempt.
    pub(super) is_kept: bool,
    /// Whether a stop has given up waiting for the current process to drain.
    pub(super) has_stalled: bool,
    /// Whether the child comes from the store, and has not started here yet.
    pub(super) is_adopted: bool,
    /// Whether an earlier process has had a state, which the next start should get.
    pub(super) expects_state: bool,
    /// The state for the next start.
    pub(super) state: Option<State>,
    /// Whether `state` is only in memory.
    pub(super) is_unsaved: bool,
    /// Whether the store has an outdated [`Spec::failed_on`].
    pub(super) needs_update: bool,
    /// Whether a load skipped the child because of a pending write.
    pub(super) needs_reload: bool,
    /// The request that creates or deletes the child, and its reply if that succeeds.
    pub(super) caller: Option<(RequestId, Reply)>,
    pub(super) casts: Casts,
    /// The number of consecutive processes that left all their casts unhandled.
    pub(super) futile_starts: u8,
    pub(super) history: History,
    pub(super) health: Health,
    /// Number of failures since the last stable run. It decides only whether the child is reported.
    pub(super) recent_failures: u32,
}

/// The status of a child's specification in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Record {
    /// The first start is in progress. A child that cannot start leaves no trace.
    New,
    Creating,
    Stored,
    Deleting,
    /// The child is not in the store, and is forgotten once its process has exited.
    Deleted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    /// There is none.
    Idle,
    Starting,
    Running,
    Draining,
    /// It is held, and its state is taken.
    Drained,
    /// The partition has told it to serve again, and keeps the state until it does.
    Resuming,
    /// The partition has told it to stop, and awaits its exit at least until this time.
    Stopping(Instant),
    Killed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Healthy,
    Failing,
    Relocating,
    GaveUp,
}

impl Child {
    pub(super) fn new(spec: Spec, record: Record) -> Self {
        Self {
            history: History::new(spec.failed_on.clone()),
            spec,
            replaced: None,
            record,
            process: Process::Idle,
            started_at: None,
            inherited_age: Duration::ZERO,
            first_start: None,
            later_generation: None,
            has_handoff: false,
            is_stateless: false,
            is_kept: false,
            has_stalled: false,
            is_adopted: record == Record::Stored,
            expects_state: record == Record::Stored,
            state: None,
            is_unsaved: false,
            needs_update: false,
            needs_reload: false,
            caller: None,
            casts: Casts::None,
            futile_starts: 0,
            health: Health::Healthy,
            recent_failures: 0,
        }
    }

    /// Whether the child keeps failing by the rule for singletons, whatever its restart limit.
    pub(super) fn is_in_crash_loop(&self) -> bool {
        self.recent_failures >= FAILURES
    }

    /// Whether the child is shown as failing.
    pub(super) fn is_reported(&self) -> bool {
        self.health != Health::Healthy || self.is_in_crash_loop()
    }

    pub(super) fn uptime(&self, now: Instant) -> Duration {
        self.started_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// How long this node's copy has run, or `None` if there is none.
    pub(super) fn age(&self, now: Instant) -> Option<Duration> {
        match (&self.state, self.process) {
            (Some(state), _) => Some(state.age.unwrap_or(Duration::ZERO)),
            (None, Process::Idle) => None,
            (None, _) => Some(self.inherited_age.plus(self.uptime(now))),
        }
    }

    /// Whether the child must not be started again.
    pub(super) fn is_single_use(&self) -> bool {
        self.spec.restart == Restart::Temporary && self.state.is_none()
    }

    /// Whether a move would end the child.
    pub(super) fn is_immovable(&self) -> bool {
        self.is_single_use() && self.process != Process::Idle && !self.has_handoff
    }

    /// Whether the child has a state that only this node has.
    pub(super) fn has_volatile_state(&self) -> bool {
        let is_persistent = matches!(self.record, Record::Creating | Record::Stored);
        is_persistent && (self.has_handoff || self.is_unsaved)
    }

    /// Undoes a start that was not stored.
    pub(super) fn revert_start(&mut self) {
        match self.replaced.take() {
            Some(spec) => (self.spec, self.record) = (*spec, Record::Stored),
            None => self.record = Record::Deleted,
        }
    }
}
