//! Steps the core's [`Release`] against the clock, and watches its unit's progress.

use std::collections::VecDeque;

use tiebeam_core::placement::release::{Action, Event, Mode, Release, SAMPLE_INTERVAL, Settings};
use tokio::time::{Instant, sleep_until};

use crate::util::time::{core_duration, std_duration};

/// The release of one unit. Its owner performs the actions, and reports their results.
pub(crate) struct Watcher<'a> {
    release: Release,
    settings: Settings,
    /// Reads how urgent the release is now.
    mode: &'a (dyn Fn() -> Mode + Sync),
    actions: VecDeque<Action>,
    origin: Instant,
    sampled_at: tiebeam_core::Instant,
}

impl<'a> Watcher<'a> {
    pub(crate) fn new(settings: Settings, mode: &'a (dyn Fn() -> Mode + Sync)) -> Self {
        let (now, mut actions) = (tiebeam_core::Instant::ZERO, Vec::new());
        Self {
            release: Release::new(now, settings, mode(), &mut actions),
            settings,
            mode,
            actions: actions.into(),
            origin: Instant::now(),
            sampled_at: now,
        }
    }

    /// Begins the release again.
    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.settings, self.mode);
    }

    pub(crate) fn report(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.release.step(self.now(), event, &mut actions);
        self.actions.extend(actions);
    }

    /// Waits for the next action. `has_progressed` says whether the unit has advanced since it was
    /// last called.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn next(&mut self, mut has_progressed: impl FnMut() -> bool) -> Action {
        loop {
            if let Some(action) = self.actions.pop_front() {
                return action;
            }
            let sample = self.sampled_at + SAMPLE_INTERVAL;
            let wake = self.release.deadline().map_or(sample, |at| at.min(sample));
            sleep_until(self.origin + std_duration(wake.since(tiebeam_core::Instant::ZERO))).await;
            self.sampled_at = self.now();
            if has_progressed() {
                self.report(Event::Progress);
            }
            self.report(Event::Escalated((self.mode)()));
        }
    }

    fn now(&self) -> tiebeam_core::Instant {
        tiebeam_core::Instant::ZERO + core_duration(self.origin.elapsed())
    }
}
