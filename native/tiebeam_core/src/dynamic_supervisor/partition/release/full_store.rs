//! A release whose states the store has no room for.
//!
//! | release | outcome |
//! |---|---|
//! | for balance, before it has detached | cancelled: the partition stays |
//! | any other on a node that keeps running | postponed: the reserved children run on here, and one of them tries again from time to time |
//! | a stop | retried until it [gives up](super::deadline), and drops the states |

use alloc::vec::Vec;

use super::{Batch, Notice, Partition, Process, RETRY_DELAY, Record, ReleaseTimer, Timer};
use crate::time::Duration;

/// How long a partition stays after its release was cancelled.
const STORE_FULL_BACKOFF: Duration = Duration::from_secs(60);

/// How often a postponed release tries again. Each failed attempt restarts one child.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);

impl Partition {
    pub(in super::super) fn on_save_rejected(&mut self, batch: &Batch) {
        let patience = self.patience();
        let Some(release) = &mut self.release else {
            return;
        };
        if release.is_cancellable() {
            // Balance is not worth a state. The children restart here.
            return self.cancel_release();
        }
        release.is_store_full = true;
        release.window.shrink_batches(batch.states.len());
        // The store is often full only until the next owners have consumed earlier batches.
        let is_stuck = release.is_postponed || self.now.since(release.handed_off) >= patience;
        let may_wait = !release.is_stop() && !self.settings.eventual;
        self.set_release_timer(ReleaseTimer::Save, RETRY_DELAY);
        if is_stuck && may_wait && !self.is_suspended {
            self.postpone();
        }
    }

    /// Undoes a release that has not detached. No write may be in flight.
    pub(super) fn cancel_release(&mut self) {
        self.release = None;
        self.decline(STORE_FULL_BACKOFF);
        self.is_loaded = false;
        self.reload(None);
        for child in self.children.values_mut() {
            child.is_kept = false;
        }
        self.advance_all();
    }

    pub(in super::super) fn is_store_full(&self) -> bool {
        self.release.as_ref().is_some_and(|it| it.is_store_full)
    }

    /// Restarts the stopped children with their states. No batch may be in flight, or the store
    /// could end up with the outdated state of a running child.
    pub(super) fn postpone(&mut self) {
        let Some(release) = &mut self.release else {
            return;
        };
        (release.is_postponed, release.is_paced) = (true, true);
        release.retry_at = Some(self.now + PROBE_INTERVAL);
        let mut stopped = Vec::new();
        for (id, child) in &self.children {
            if child.is_unsaved && (child.record, child.process) == (Record::Stored, Process::Idle)
            {
                release.window.remove(id);
                stopped.push(id.clone());
            }
        }
        for id in stopped {
            self.abandon_large(&id);
            self.notify(&id, Notice::MovePostponed);
            self.start(&id);
        }
        self.timers
            .cancel(&Timer::Release(ReleaseTimer::AbortStarts));
    }

    pub(super) fn may_drain(&self) -> bool {
        let postponed = self.release.as_ref().filter(|release| release.is_postponed);
        postponed.is_none_or(|release| {
            release.window.is_idle() && release.large.is_empty() && release.retry_at.is_none()
        })
    }

    pub(super) fn end_postponement(&mut self) {
        if let Some(release) = &mut self.release {
            release.is_postponed = false;
        }
        self.restart_release_timers();
    }
}
