//! Decides when this replica writes its state as the next snapshot.
//!
//! The node that sent the last batch before a checkpoint writes it. If no snapshot appears, any
//! other takes over.

use alloc::string::ToString;
use core::fmt::Display;
use core::mem::take;

use super::{Phase, Replica};
use crate::state_machine::diagnostic::Diagnostic;
use crate::state_machine::mutation::Mutation;
use crate::state_machine::priority::Priority;
use crate::state_machine::writer::{Context, Writer};
use crate::time::Duration;

impl<C, Q, E: Clone + Display> Replica<C, Q, E> {
    pub(super) fn set_priority(&mut self, priority: Priority) {
        self.priority = priority;
        self.takeover = None;
        self.report_if_lossy();
    }

    pub(super) fn report_if_lossy(&mut self) {
        if self.priority >= Priority::Last {
            self.report(&Diagnostic::Lossy);
        }
    }

    /// An unverified replica lets others go first, because their snapshot spares it a load.
    fn effective_priority(&self) -> Priority {
        match self.spacing.is_verified() {
            true => self.priority,
            false => self.priority.max(Priority::Second),
        }
    }

    /// Whether to write at a checkpoint after this replica's own batch. All machines share the
    /// store, and a full one has no room for a snapshot.
    pub(super) fn writes_at_once(&self, store_bytes: usize) -> bool {
        self.effective_priority() == Priority::First
            || self.log.is_half_full()
            || store_bytes >= self.settings.limits.store / 4 * 3
    }

    pub(super) fn write_if_due(&mut self) {
        if self.draft.is_none() {
            self.is_draft_due = false;
            self.takeover = None;
            return;
        }
        let now = self.now;
        self.is_draft_due |= self.takeover.take_if(|at| *at <= now).is_some();
        if self.takeover.is_none() {
            let delay = self.effective_priority().delay(&self.settings);
            let jitter = self.random.below(self.settings.takeover_delay.as_micros());
            self.takeover = Some(now + delay + Duration::from_micros(jitter));
        }
        if self.is_draft_due && self.writer.is_none() && !self.spacing.is_verified() {
            // The draft that the replay yields is still due. A withdrawal would lose its outcome.
            if self.withdrawals.is_empty() {
                self.load();
            }
            return;
        }
        let may_write =
            self.priority != Priority::Never || self.mutations.contains(Mutation::WritesLossy);
        if self.writer.is_none() && take(&mut self.is_draft_due) && may_write {
            self.writer = (self.draft.clone()).map(|draft| Writer::write(draft, &self.log));
        }
    }

    /// What a crashed writer failed to delete may leave no room to reach the next checkpoint.
    pub(super) fn clean_up(&mut self) {
        if let Some(latest) = &self.log.snapshot
            && self.writer.is_none()
            && self.cleaned_up != Some(latest.at)
            && !self.mutations.contains(Mutation::KeepsLeftovers)
        {
            self.cleaned_up = Some(latest.at);
            self.writer = Some(Writer::clean_up(&self.keys, latest.clone()));
        }
    }

    pub(super) fn cancel_writer(&mut self) {
        self.is_draft_due = false;
        self.cleaned_up = None;
        if let Some(writer) = &mut self.writer {
            writer.cancel();
        }
    }

    pub(super) fn advance_writer(&mut self) {
        while let Some(writer) = &mut self.writer {
            let mut cx = Context {
                settings: &self.settings,
                keys: &self.keys,
                random: &mut self.random,
                mutations: self.mutations,
            };
            let Some(result) = writer.advance(&mut cx, &mut self.effects) else {
                return;
            };
            self.writer = None;
            if let Err(error) = result {
                self.cleaned_up = None;
                self.report(&Diagnostic::WriteFailed(error.to_string()));
            }
            // A later checkpoint may have waited for this writer.
            if matches!(self.phase, Phase::Watching) {
                self.write_if_due();
            }
        }
    }
}
