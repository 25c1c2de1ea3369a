//! Waits at a batch that cannot be applied, and withdraws it if it is this replica's.

use alloc::string::String;
use alloc::vec;
use core::fmt::Display;

use super::{Replica, TIMEOUT};
use crate::raft::group::Read;
use crate::state_machine::diagnostic::Diagnostic;
use crate::state_machine::effect::{Refusal, Request};
use crate::state_machine::keys::Batch;
use crate::state_machine::mutation::Mutation;
use crate::state_machine::withdrawal::{Context, RETRY_DELAY, Withdrawal};
use crate::time::{Duration, Instant};

/// How long a replica awaits another's withdrawal before it halts. This outlasts an election, and
/// is below the default timeout, so that callers learn the reason.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// The first and the longest wait before a halted replica replays its log again.
const REPLAY_DELAY: Duration = Duration::from_millis(100);
const MAX_REPLAY_DELAY: Duration = Duration::from_secs(30);

/// The command at which a replica waits.
#[derive(Debug)]
pub(super) struct Blocked {
    revision: u64,
    index: usize,
    reason: String,
    since: Instant,
    /// The linearizable read after which the replica halts. Without it, a replica that has stalled
    /// or is cut off would halt although the batch is already withdrawn.
    read: Option<u64>,
}

impl<C, Q, E: Clone + Display> Replica<C, Q, E> {
    /// The revision of the batch at which the replica waits.
    pub(super) fn waits_at(&self) -> Option<u64> {
        self.blocked.as_ref().map(|blocked| blocked.revision)
    }

    /// Begins to wait at a batch. Returns false if the replica halts instead.
    pub(super) fn block(&mut self, batch: &Batch, index: usize, reason: String) -> bool {
        self.blocked = Some(Blocked {
            revision: batch.revision,
            index,
            reason: reason.clone(),
            since: self.now,
            read: None,
        });
        if self.batches.may_withdraw(&batch.key)
            || self.mutations.contains(Mutation::WithdrawsForeign)
        {
            let commands = self.batches.take_commands(&batch.key);
            (self.withdrawals).push(Withdrawal::new(batch, commands, index, reason));
            self.advance_withdrawals();
        } else if self.halts > 0 && self.halted_at == batch.revision {
            self.halt();
        }
        self.blocked.is_some()
    }

    /// Whether new commands stay queued. In a longer wait they would only add to the unknown
    /// outcomes, but a series of short ones must not starve them.
    pub(super) fn holds_commands(&self) -> bool {
        (self.blocked.as_ref())
            .is_some_and(|it| !self.has_run || it.since + RETRY_DELAY <= self.now)
    }

    /// Refuses the requests that expire during a wait, and begins the read that ends a long one.
    pub(super) fn continue_wait(&mut self) {
        let Some(blocked) = &mut self.blocked else {
            return;
        };
        let is_own = (self.withdrawals.iter()).any(|it| it.revision == blocked.revision);
        if !is_own && blocked.read.is_none() && blocked.since + MAX_WAIT <= self.now {
            let read = Request::Read {
                key: self.keys.snapshot.clone(),
                read: Read::Linear,
            };
            blocked.read = Some(self.effects.request(read, TIMEOUT));
        }
        if self.holds_commands() {
            self.batches.expire_queued(self.now, &mut self.effects);
        }
        for query in self.queries.take_overdue(self.now) {
            let deadline = query.deadline;
            self.refuse(vec![query.waiter], Refusal::Expired { deadline });
        }
    }

    /// Halts if the wait has outlasted its read, or waits again if that has failed. Ignores the
    /// replies to other requests.
    pub(super) fn end_wait(&mut self, request: u64, has_succeeded: bool) {
        let Some(blocked) = self.blocked.as_mut().filter(|it| it.read == Some(request)) else {
            return;
        };
        if has_succeeded {
            self.halt();
        } else {
            blocked.read = None;
            blocked.since = self.now;
        }
    }

    /// The cause may pass, as in a hot upgrade, so the replica replays its log after a backoff.
    pub(super) fn halt(&mut self) {
        let Some(at) = self.blocked.take() else {
            return;
        };
        let text = self.report_failure(&Diagnostic::Halted(at.revision, at.index, at.reason));
        self.failure = Some(text.clone());
        self.pass = None;
        self.suspend(Refusal::Halted(text));
        self.replay_at = Some(self.now + REPLAY_DELAY.doubled(self.halts, MAX_REPLAY_DELAY));
        self.halts = self.halts.saturating_add(1);
        self.halted_at = at.revision;
    }

    /// Records that the batches at these revisions have left the log without a snapshot.
    pub(super) fn withdrawn(&mut self, revisions: &[u64]) {
        self.blocked.take_if(|it| revisions.contains(&it.revision));
        for withdrawal in &mut self.withdrawals {
            if revisions.contains(&withdrawal.revision) {
                withdrawal.deleted(self.now);
            }
        }
    }

    pub(super) fn advance_withdrawals(&mut self) {
        let cx = Context {
            now: self.now,
            keys: &self.keys,
            reset_at: self.reset_at,
            snapshot_at: self.log.snapshot.as_ref().map_or(0, |it| it.at),
            mutations: self.mutations,
        };
        (self.withdrawals).retain_mut(|it| it.advance(&cx, &mut self.batches, &mut self.effects));
    }

    /// Ends the wait and all withdrawals, because the replica stops following the changes. It
    /// withdraws a batch again if it still finds it.
    pub(super) fn abandon_withdrawals(&mut self) {
        self.blocked = None;
        for mut withdrawal in self.withdrawals.drain(..) {
            withdrawal.abandon(&mut self.effects);
        }
    }

    /// When to look at the wait and the withdrawals again.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        (self.blocked.is_some() || !self.withdrawals.is_empty()).then(|| self.now + RETRY_DELAY)
    }
}
