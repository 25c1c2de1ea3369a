//! Casts that were acknowledged, but that a child left in its mailbox when it stopped by itself,
//! or was interrupted by an outage.
//!
//! A child that starts on demand may stop whenever it is idle. Such casts start it again, as a call
//! would, whatever its restart type and even during a release. The host keeps them meanwhile.

use super::mutation::Mutation;
use super::{ChildId, Notice, Partition};
use crate::dynamic_supervisor::Exit;

/// Maximum number of consecutive processes that take no cast, so that a child which always exits
/// immediately is not started forever.
const MAX_FUTILE_STARTS: u8 = 5;

/// Whether the host keeps casts for a child's next process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Casts {
    None,
    Waiting,
    /// A start is in progress or has failed. A release makes no second attempt.
    Offered,
}

impl Partition {
    pub(super) fn on_casts_left(&mut self, id: &ChildId, made_progress: bool) {
        if let Some(child) = self.children.get_mut(id) {
            child.casts = Casts::Waiting;
            child.futile_starts = match made_progress {
                true => 0,
                false => child.futile_starts + 1,
            };
        }
    }

    /// Returns whether the child starts again for its casts, whatever its restart type. After a
    /// crash they are dropped like the rest of its mailbox, because each might cause another.
    pub(super) fn restarts_for_casts(
        &mut self,
        id: &ChildId,
        exit: Exit,
        was_stopped: bool,
    ) -> bool {
        let forgets = self.has_mutation(Mutation::ForgetsCasts);
        let child = self.children.get_mut(id);
        let Some(child) = child.filter(|child| child.casts == Casts::Waiting) else {
            return false;
        };
        // A state that a release has stored belongs to the next owner.
        let is_local = child.is_unsaved || child.state.is_none();
        let may_restart = self.release.is_none() || (is_local && !self.store.is_handing_off());
        if exit == Exit::Interrupted && !was_stopped && may_restart {
            self.on_child_left(id);
            return false;
        }
        let restarts = matches!(exit, Exit::Normal | Exit::Shutdown | Exit::Aborted)
            && child.futile_starts < MAX_FUTILE_STARTS
            && !forgets;
        if !restarts {
            (child.casts, child.futile_starts) = (Casts::None, 0);
            self.notify(id, Notice::CastsDropped);
        }
        restarts
    }
}
