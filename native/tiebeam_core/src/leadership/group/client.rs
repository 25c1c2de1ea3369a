//! The Raft client: this node's session, and the writes, reads and claims of local processes.

mod claims;
mod expiry;
mod jobs;
mod reads;
mod requests;
mod session;

use alloc::collections::BTreeSet;

use super::Context;
use crate::identity::NodeName;
use crate::time::Duration;
use claims::Claims;
use jobs::Jobs;
use reads::Reads;
use session::Session;

pub(crate) use expiry::holder_node;
pub(super) use jobs::{JobId, MAX_WAITING};

/// Sends requests to the leader, retries them, and replies to each call exactly once.
#[derive(Debug)]
pub(super) struct Client {
    session: Session,
    jobs: Jobs,
    claims: Claims,
    reads: Reads,
    /// Names and creations of the nodes that lost claims with their sessions.
    expired: BTreeSet<(NodeName, u32)>,
}

impl Client {
    pub(super) fn new(session_ttl: Duration) -> Self {
        Self {
            session: Session::new(session_ttl),
            jobs: Jobs::default(),
            claims: Claims::default(),
            reads: Reads::default(),
            expired: BTreeSet::new(),
        }
    }

    pub(super) fn has_session(&self) -> bool {
        self.session.id().is_some()
    }

    /// Whether a request may need to be resent.
    pub(super) fn has_pending(&self) -> bool {
        !self.jobs.is_empty() || self.reads_wait()
    }

    /// How long local holders get to stop their work before a leaving node releases their claims.
    pub(super) fn release_delay(&self) -> Duration {
        match self.claims.holds_any() {
            true => self.session.pause(),
            false => Duration::ZERO,
        }
    }

    /// Resends all requests after a leader change.
    pub(super) fn resend_all(&mut self, cx: &mut Context) {
        self.jobs.again = true;
        self.reads_again(cx);
    }
}
