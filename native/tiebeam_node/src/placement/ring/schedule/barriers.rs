//! Holds the calls to a whole partition until the casts that arrived before them have finished.

use std::collections::VecDeque;

use crate::placement::queue::Queued;
use crate::placement::runner::MAX_CALLS;

#[derive(Default)]
pub(super) struct Barriers {
    unfinished_casts: usize,
    /// In order of arrival.
    held: VecDeque<Barrier>,
}

struct Barrier {
    call: Queued,
    earlier_casts: usize,
}

impl Barriers {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn has_casts(&self) -> bool {
        self.unfinished_casts > 0
    }

    pub(super) fn cast_added(&mut self) {
        self.unfinished_casts += 1;
    }

    pub(super) fn cast_finished(&mut self, number: u64) {
        self.unfinished_casts -= 1;
        for barrier in &mut self.held {
            barrier.earlier_casts -= usize::from(number < barrier.call.number);
        }
    }

    /// Holds a call, or drops it if too many are waiting. Its caller then retries.
    pub(super) fn hold(&mut self, mut call: Queued) {
        if self.held.len() < MAX_CALLS {
            call.leave_queue();
            self.held.push_back(Barrier {
                call,
                earlier_casts: self.unfinished_casts,
            });
        }
    }

    /// Takes a call whose earlier casts have finished.
    pub(super) fn pop_due(&mut self) -> Option<Queued> {
        let is_due = self.held.front()?.earlier_casts == 0;
        is_due.then(|| self.held.pop_front())?.map(|it| it.call)
    }

    /// Drops all calls, and forgets this many casts that will never start.
    pub(super) fn cut_off(&mut self, dropped_casts: usize) {
        self.held.clear();
        self.unfinished_casts -= dropped_casts;
    }
}
