//! Decides which Raft group this node belongs to: a stored, a discovered or a new one.

mod agreement;
mod announcement;
mod force;
mod hold;
mod succession;

use super::Context;
use super::config::{Founding, Stored};
use crate::call_id::CallId;
use crate::leadership::raft::restored::Restored;
use crate::time::Instant;
use agreement::Stage;

pub(super) use agreement::check;
pub(crate) use hold::{Announced, Hold};

/// This node's progress towards a persisted bootstrap record.
#[derive(Debug)]
pub(super) struct Bootstrap {
    /// The persisted state, until the node starts.
    stored: Stored,
    stage: Stage,
    hold: Hold,
    /// A forced bootstrap that is being persisted: the pending call and the initial state.
    forced: Option<(CallId, Restored)>,
    /// When this node started waiting for a Raft group.
    waiting_since: Instant,
}

/// A persisted Raft group whose engine can start.
pub(super) struct Bootstrapped {
    pub(super) record: Founding,
    pub(super) restored: Restored,
    /// The call that forced the bootstrap, if any.
    pub(super) call: Option<CallId>,
}

impl Bootstrap {
    pub(super) fn new(stored: Stored) -> Self {
        Self {
            stored,
            stage: Stage::Searching,
            hold: Hold::None,
            forced: None,
            waiting_since: Instant::ZERO,
        }
    }

    /// The persisted state. Empty once the node has started.
    pub(super) fn stored(&self) -> &Stored {
        &self.stored
    }

    pub(super) fn started_at(&self) -> Instant {
        self.waiting_since
    }

    /// Resumes from the persisted state. Returns the Raft group, if this node already has one.
    pub(super) fn start(&mut self, cx: &Context) -> Option<Bootstrapped> {
        self.waiting_since = cx.now;
        let Stored { founding, restored } = core::mem::take(&mut self.stored);
        let record = founding?;
        if record.agreed {
            return Some(Bootstrapped {
                record,
                restored,
                call: None,
            });
        }
        self.stage = Stage::Promised {
            record,
            saved: true,
            promises: Default::default(),
        };
        None
    }

    /// Records that the engine has started.
    pub(super) fn complete(&mut self, cx: &mut Context, record: Founding) {
        cx.group = Some(record.group);
        self.stage = Stage::Running(record);
    }
}
