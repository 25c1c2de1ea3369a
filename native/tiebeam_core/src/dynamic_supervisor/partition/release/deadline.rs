//! When a stop gives up.
//!
//! It goes on while any child or the store makes progress, within the node's
//! [plan](crate::shutdown). The host watches each child that drains or stops, so the partition
//! itself gives up only on the store, or at the plan's limits.

use super::{
    Child, ChildId, DropCause, Effect, Mutation, Notice, Partition, Process, ReleaseTimer,
};
use crate::placement::release::{Mode, SAMPLE_INTERVAL};
use crate::shutdown::{STALL_TIMEOUT, Step};
use crate::time::Duration;

impl Partition {
    /// The mode for a child's drain. The time that the partition has spent without progress counts
    /// as wasted, so hung children that are drained one after another give up together.
    pub(super) fn drain_mode(&self) -> Mode {
        let release = self.release.as_ref();
        match release.and_then(|release| release.progress) {
            Some(progress) => {
                let progress = progress.after_stall_with_state(progress.idle(self.now));
                Mode::Stop(progress.plan(self.now))
            }
            None if release.is_some_and(|release| release.is_optional) => Mode::Optional,
            None => Mode::Drain,
        }
    }

    pub(in super::super) fn record_progress(&mut self) {
        if !self.has_mutation(Mutation::IgnoresProgress)
            && let Some(progress) = self.release.as_mut().and_then(|it| it.progress.as_mut())
        {
            progress.record(self.now);
        }
    }

    /// Records progress that lets the next children move.
    pub(in super::super) fn record_handoff(&mut self) {
        if let Some(release) = &mut self.release {
            release.handed_off = self.now;
        }
        self.record_progress();
    }

    pub(in super::super) fn on_store_progress(&mut self) {
        let release = self.release.as_ref();
        if release.is_some_and(|it| it.window.has_unsaved() || !it.large.is_empty()) {
            self.record_handoff();
        }
    }

    pub(super) fn review_stop(&mut self) {
        let (patience, ignores_stalls) =
            (self.patience(), self.has_mutation(Mutation::IgnoresStalls));
        let Some(release) = &mut self.release else {
            return;
        };
        let Some(mut progress) = release.progress else {
            return;
        };
        // The remaining children must get their turn to stop gracefully while there is time.
        if self.now.since(release.handed_off) >= patience || self.now + patience >= progress.limit()
        {
            release.is_paced = false;
        }
        if self.now < progress.deadline() || (ignores_stalls && self.now < progress.limit()) {
            return;
        }
        let exit_limit = progress.limit_of(release.began, Step::Exit);
        let is_awaited = |child: &Child| match child.process {
            Process::Draining => self.now < progress.limit(),
            Process::Stopping(deadline) => self.now < exit_limit.min(deadline + SAMPLE_INTERVAL),
            _ => false,
        };
        if !self.is_suspended && self.children.values().any(is_awaited) {
            return;
        }
        let cause = match self.is_store_full() {
            true => DropCause::StoreFull,
            false => DropCause::NotStored,
        };
        self.effects
            .push(Effect::Stalled(progress.stalled(self.now)));
        self.exit(cause);
    }

    /// Limits the `timeout` that a child has by its specification. One that has just stalled for
    /// longer than that is unlikely to run its cleanup code.
    pub(in super::super) fn limit_shutdown(&mut self, id: &ChildId, timeout: Duration) {
        let (Some(release), Some(child)) = (&self.release, self.children.get(id)) else {
            return;
        };
        let has_stalled = child.has_stalled && timeout <= STALL_TIMEOUT;
        let stalled = release
            .progress
            .filter(|_| has_stalled)
            .map(|mut progress| {
                progress.stalled(self.now);
                progress.stall_timeout().divided(4)
            });
        let limit = self.settings.release_timeout.or(stalled);
        if let Some(limit) = limit.filter(|limit| *limit < timeout) {
            self.set_release_timer(ReleaseTimer::Kill(id.clone()), limit);
        }
    }

    pub(super) fn cut_shutdown(&mut self, id: &ChildId) {
        let process = self.children.get(id).map(|child| child.process);
        if matches!(process, Some(Process::Stopping(_))) {
            self.notify(id, Notice::ShutdownCutShort);
            self.kill(id);
        }
    }
}
