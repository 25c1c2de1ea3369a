//! The local queue of each claim that processes wait for.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Client;
use super::claims::ClaimKey;
use super::jobs::{Job, JobId, JobState};
use crate::raft::engine::entry::Index;
use crate::raft::fsm::Kind;
use crate::raft::group::api::command::Answer;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::{Duration, Instant};

/// The queues that are not empty, by [folded](ClaimKey::folded) key.
#[derive(Debug, Default)]
pub(super) struct Waiters(BTreeMap<ClaimKey, Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// In FIFO order. Only the head is submitted to the Raft group.
    jobs: VecDeque<JobId>,
    /// The jobs whose timeout is too short for a yield. The queue does not yield while it has one.
    hurried: BTreeSet<JobId>,
    /// The token of the last holder that the queue has waited for, or 0 if its jobs have waited
    /// only for one another. `None` if none has had to wait.
    awaited: Option<Index>,
}

impl Waiters {
    /// Records that the holder with this token has given up a claim.
    pub(super) fn record_freed(&mut self, key: &ClaimKey, token: Index) {
        if let Some(queue) = self.0.get_mut(key) {
            queue.awaited = Some(token);
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Client {
    /// Enqueues a job for a claim, and submits it unless it must wait.
    pub(super) fn enqueue_waiter(
        &mut self,
        cx: &Context,
        key: ClaimKey,
        id: JobId,
        deadline: Instant,
    ) {
        let key = key.folded();
        let yielding = self.turns.yielding(&key);
        let queue = self.waiters.0.entry(key.clone()).or_default();
        queue.jobs.push_back(id);
        if deadline < cx.now + cx.timing.heartbeat.times(2) {
            queue.hurried.insert(id);
        }
        if yielding.is_none() && queue.jobs.len() == 1 {
            return self.jobs.queue_last(id);
        }
        let last_holder = yielding.map_or(0, |(_, token)| token);
        queue.awaited.get_or_insert(last_holder);
        self.jobs.park(id);
        if yielding.is_some() {
            self.call_next(&key);
        }
    }

    /// Removes a job from a claim's queue, after it was granted or cancelled.
    pub(super) fn remove_waiter(&mut self, key: &ClaimKey, id: JobId, granted: bool) {
        let key = &key.folded();
        let Some(Queue { jobs, hurried, .. }) = self.waiters.0.get_mut(key) else {
            return;
        };
        let first = jobs.front() == Some(&id);
        jobs.retain(|waiting| *waiting != id);
        hurried.remove(&id);
        if jobs.is_empty() {
            self.waiters.0.remove(key);
        } else if first && !granted {
            self.call_next(key);
        }
    }

    /// Submits the head of a folded key's queue, unless it is already submitted or this node yields.
    pub(super) fn call_next(&mut self, key: &ClaimKey) {
        let is_waiting = |job: &Job| job.state == JobState::AwaitingClaim;
        if let Some(queue) = self.waiters.0.get(key)
            && let Some(&first) = queue.jobs.front()
            && self.jobs.get(first).is_some_and(is_waiting)
            && (self.turns.yielding(key).is_none() || !queue.hurried.is_empty())
        {
            self.jobs.queue_first(first);
        }
    }

    /// The reply to a waiter that has timed out, if its time went to other holders.
    pub(super) fn held_reply(&self, cx: &Context, me: &Member, job: &Job) -> Option<Answer> {
        // Without a leader, the local replica may be stale: the holder may have lost the claim.
        me.reachable_leader(cx)?;
        let key = ClaimKey::from_operation(&job.operation).filter(|_| job.wait)?;
        let queue = self.waiters.0.get(&key.folded())?;
        // A contended lock may be between two holders, and its waiter may have just asked again. If
        // that request is granted, the lock is released.
        let is_served = key.kind == Kind::Lock && self.is_served(cx, me);
        match key.winner(cx) {
            Some((_, claim)) if is_served || job.state == JobState::AwaitingClaim => {
                let (value, token) = (Some(claim.value.clone()), claim.token);
                Some(Answer::Held { value, token })
            }
            None if is_served => {
                // Without any holder, only the first waiter's round trip explains the wait.
                let is_explained =
                    |&token: &Index| token > 0 || self.is_answered_within(cx, cx.timing.heartbeat);
                let token = queue.awaited.filter(is_explained)?;
                Some(Answer::Held { value: None, token })
            }
            _ => None,
        }
    }

    fn is_answered_within(&self, cx: &Context, limit: Duration) -> bool {
        (self.session.unanswered_since()).is_none_or(|sent| cx.now.since(sent) < limit)
    }

    /// Whether nothing suggests that the Raft group has stopped applying this node's commands.
    fn is_served(&self, cx: &Context, me: &Member) -> bool {
        self.is_answered_within(cx, cx.timing.election)
            && (!self.has_session() || cx.now < self.session.until())
            && self.can_send(cx, me)
            && me.hears_leader(cx)
            && (!me.is_leader() || me.sees_quorum(cx))
    }
}
