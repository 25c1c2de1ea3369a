//! A state that its child cannot start with.
//!
//! A [`Probe`] tells it from an outage as soon as the child is failing. The state is dropped only
//! after a second probe, when the supervisor has given up, and only if the
//! [`Tally`](crate::dynamic_supervisor::Tally) blames it. Otherwise it waits for a rollback.

use super::child::{Child, Probe, Readability};
use super::{ChildId, Notice, Partition};
use crate::dynamic_supervisor::{History, Restart, Verdict};

impl Partition {
    /// Amends the verdict on a start with a state. `probe` is the step that has failed.
    pub(super) fn judge_state(
        &mut self,
        id: &ChildId,
        child: &mut Child,
        probe: Probe,
        verdict: Verdict,
    ) -> Verdict {
        let was_unreadable = child.readability >= Readability::Unreadable;
        // A temporary child must not start from its specification again.
        let may_probe = child.spec.restart != Restart::Temporary;
        let is_failing = matches!(verdict, Verdict::BackOff(_) | Verdict::GiveUp);
        let is_unreadable = was_unreadable
            || probe == Probe::WithState
            || (is_failing && !may_probe && self.tally.good == 0);
        if is_unreadable && !was_unreadable {
            self.tally.unreadable += 1;
            self.notify(id, Notice::Unreadable);
        }
        if is_unreadable {
            child.readability = match self.tally.blames_state() {
                true => Readability::Unreadable,
                false => Readability::AwaitsRollback,
            };
        }
        let is_probe_due = match child.readability {
            Readability::Unknown => is_failing,
            Readability::Probed | Readability::Unreadable => verdict == Verdict::GiveUp,
            Readability::AwaitsRollback => false,
        };
        match probe {
            Probe::WithState if was_unreadable && child.readability == Readability::Unreadable => {
                child.history = History::default();
                Verdict::DropState
            }
            Probe::Off if is_probe_due && may_probe => {
                child.probe = Probe::WithoutState;
                child.readability = child.readability.max(Readability::Probed);
                Verdict::Keep
            }
            _ => verdict,
        }
    }
}
