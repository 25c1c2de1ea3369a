//! Decides which Raft group this node belongs to: a stored, a discovered or a new one.

mod agreement;
mod announcement;
mod candidates;
mod force;
mod hold;
mod origin;
mod succession;

use alloc::boxed::Box;

use super::Context;
use super::config::{Founding, Stored};
use crate::call_id::CallId;
use crate::leadership::raft::restored::Restored;
use crate::time::Instant;
use agreement::Stage;

pub(super) use agreement::check;
pub(crate) use hold::{Announced, Hold, Patience};
pub(super) use succession::succeeds;

/// This node's progress towards a persisted bootstrap record.
#[derive(Debug)]
pub(super) struct Bootstrap {
    /// The persisted state, until the node starts.
    stored: Stored,
    stage: Stage,
    /// `None` unless the cluster watches for nodes that may already be in a Raft group.
    hold: Option<Hold>,
    /// The initial state of a new Raft group, while it is being persisted.
    initial: Restored,
    /// The call of a forced bootstrap that is being persisted.
    forced: Option<CallId>,
    /// Whether this node's member ID may have been used in another Raft group.
    has_history: bool,
    /// Whether this node is the only voter of its stored group, under another name.
    moved_alone: bool,
    /// When this node started waiting for a Raft group.
    waiting_since: Instant,
}

/// A persisted Raft group whose engine can start.
#[derive(Debug)]
pub(super) struct Bootstrapped {
    pub(super) record: Founding,
    pub(super) restored: Restored,
    /// The call that forced the bootstrap, if any.
    pub(super) call: Option<CallId>,
}

impl Bootstrap {
    pub(super) fn new(stored: Stored, moved_alone: bool) -> Self {
        Self {
            has_history: stored.founding.is_some(),
            moved_alone,
            initial: Restored::default(),
            stored,
            stage: Stage::Searching,
            hold: None,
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

    /// Resumes from the persisted state. Returns the Raft group, if this node can rejoin it now.
    pub(super) fn start(&mut self, cx: &Context) -> Option<Bootstrapped> {
        self.waiting_since = cx.now;
        let Stored { founding, restored } = core::mem::take(&mut self.stored);
        let record = founding?;
        if record.agreed {
            self.stage = Stage::Resuming(Box::new(Bootstrapped {
                record,
                restored,
                call: None,
            }));
            return self.resume(cx);
        }
        self.stage = Stage::Promised {
            record,
            saved: true,
            promises: Default::default(),
        };
        None
    }

    /// Returns the stored Raft group once nothing delays it. A sole voter needs nobody's consent,
    /// so under a new name it first asks the other nodes: its directory may be a copy.
    pub(super) fn resume(&mut self, cx: &Context) -> Option<Bootstrapped> {
        if !matches!(self.stage, Stage::Resuming(_)) || self.hold(cx) != Hold::None {
            return None;
        }
        match core::mem::replace(&mut self.stage, Stage::Searching) {
            Stage::Resuming(stored) => Some(*stored),
            _ => None,
        }
    }

    /// Leaves the Raft group, and keeps announcing that it has yielded.
    pub(super) fn yield_group(&mut self) {
        if let Stage::Running(record) = &self.stage {
            self.stage = Stage::Yielded(record.clone());
        }
    }

    pub(super) fn has_yielded(&self) -> bool {
        matches!(self.stage, Stage::Yielded(_))
    }

    /// Forgets the Raft group. Its data stays on disk until this node enters another.
    pub(super) fn start_over(&mut self, cx: &mut Context) {
        cx.member = cx.original_member;
        cx.peers.accept_all();
        (self.stage, self.has_history) = (Stage::Searching, true);
        self.waiting_since = cx.now;
    }

    /// Records that the engine has started.
    pub(super) fn complete(&mut self, cx: &mut Context, record: Founding) {
        cx.group = Some(record.group);
        self.moved_alone = false;
        self.stage = Stage::Running(record);
    }
}
