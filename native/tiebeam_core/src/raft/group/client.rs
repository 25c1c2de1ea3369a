//! The Raft client: this node's session, and the writes, reads and claims of local processes.

mod bulk;
mod claims;
mod deadlines;
mod expiry;
mod fencing;
mod inheritance;
mod jobs;
mod leases;
mod reads;
mod requests;
mod retention;
mod session;
mod spellings;
mod ttl;
mod turns;
mod waiters;

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Timer;
use super::api::ownership::ClaimEvent;
use super::api::position::Revision;
use super::state::context::Context;
use super::state::member::Member;
use crate::time::Duration;
use bulk::BulkQueue;
use claims::{ClaimKey, Claims};
use expiry::Expired;
use jobs::Jobs;
use reads::Reads;
use session::Session;
use turns::Turns;
use waiters::Waiters;

pub(crate) use claims::is_singleton;
pub(crate) use expiry::holder_node;
pub(crate) use inheritance::Inherited;
pub(crate) use jobs::{JobId, MAX_WAITING};

/// Sends requests to the leader, retries them, and replies to each call exactly once.
#[derive(Debug)]
pub(crate) struct Client {
    session: Session,
    jobs: Jobs,
    claims: Claims,
    waiters: Waiters,
    turns: Turns,
    reads: Reads,
    bulk: BulkQueue,
    expired: Expired,
    /// Set while the session comes from a previous core, and this one has not caught up.
    inherited: Option<Inherited>,
    /// Whether the lease expired while claims were held, and has not been confirmed since.
    lease_expired: bool,
    /// Pending notifications for the holders of retained claims.
    events: Vec<ClaimEvent>,
    /// The claims that changed in the last turn.
    updated: BTreeSet<ClaimKey>,
    /// The processes that a leaving node waits for, if it held nothing but names.
    stopping: Option<BTreeSet<Arc<[u8]>>>,
}

impl Client {
    pub(crate) fn new(session_ttl: Duration) -> Self {
        Self {
            session: Session::new(session_ttl),
            jobs: Jobs::default(),
            claims: Claims::default(),
            waiters: Waiters::default(),
            turns: Turns::default(),
            reads: Reads::default(),
            bulk: BulkQueue::default(),
            expired: Expired::default(),
            inherited: None,
            lease_expired: false,
            events: Vec::new(),
            updated: BTreeSet::new(),
            stopping: None,
        }
    }

    pub(crate) fn has_session(&self) -> bool {
        self.session.id().is_some()
    }

    /// Lets the children that start from now on have at least this token, which must be committed.
    pub(crate) fn raise_token_floor(&mut self, floor: Revision) {
        self.session.raise_token_floor(floor.0);
    }

    /// Whether a request may need to be resent.
    pub(crate) fn has_pending(&self) -> bool {
        !self.jobs.is_empty() || self.reads_wait()
    }

    /// Returns how long local holders get to stop their work before a leaving node releases their
    /// claims.
    pub(crate) fn start_leave(&mut self) -> Duration {
        self.stopping = self.claims.name_holders();
        match self.claims.holds_any() {
            true => self.session.grace_period(),
            false => Duration::ZERO,
        }
    }

    /// Whether a leaving node need not wait any longer. The work of a name is its process, whereas
    /// that of another claim may run elsewhere.
    pub(crate) fn have_holders_exited(&self) -> bool {
        self.stopping.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Resends all requests after a leader change.
    pub(crate) fn resend_all(&mut self, cx: &mut Context, me: &mut Member) {
        self.jobs.needs_resend = true;
        if self.claims.holds_any() {
            cx.timers.set_if_earlier(Timer::KeepAlive, cx.now);
        }
        self.resend_reads(cx, me);
    }
}
