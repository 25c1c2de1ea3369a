//! Tracks this node's pending writes (jobs) from request to reply.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::call_id::CallId;
use crate::raft::engine::entry::{Index, RaftTerm};
use crate::raft::fsm::{MAX_CLAIMS, MAX_OUTSTANDING, Operation};
use crate::raft::group::api::ownership::Retention;
use crate::time::{Duration, Instant};

/// Maximum number of jobs in flight: half of the replies that the state machine caches per session,
/// because keepalives count too. The state machine rejects commands beyond its limit, and a
/// rejected release would leave its claim held.
pub(super) const WINDOW: u64 = MAX_OUTSTANDING as u64 / 2;

/// Maximum number of additional queued calls: about one second of work for a slow disk.
pub(crate) const MAX_WAITING: usize = 4096;

/// Maximum total size of all pending calls, in bytes.
const MAX_WAITING_BYTES: usize = 64 * 1024 * 1024;

/// Identifies a job: a call, or an automatic claim release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobId(pub(crate) u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobState {
    /// Queued, waiting for window space or a leader.
    Waiting,
    /// In flight with this sequence number.
    Sent(u64),
    /// Waiting for another process to release the claim.
    AwaitingClaim,
    /// In the bulk queue.
    Bulk,
    /// A release that waits for the writes under the fence with this token.
    Blocked(Index),
}

/// A write requested by a local process or by the node itself.
#[derive(Debug)]
pub(super) struct Job {
    /// The call to reply to. `None` for an automatic release.
    pub(super) call: Option<CallId>,
    pub(super) operation: Operation,
    /// The process that requests the claim.
    pub(super) pid: Option<Arc<[u8]>>,
    /// Whether to queue if another process holds the claim.
    pub(super) wait: bool,
    /// Token of the claim that fences the write.
    pub(super) fence: Option<Index>,
    /// Retention of the claim that the job acquires or releases.
    pub(super) retention: Option<Retention>,
    pub(super) bulk: bool,
    /// Whether its current sequence number carries a keepalive; see [`super::spellings`].
    pub(super) is_probe: bool,
    pub(super) state: JobState,
    /// When the job was first sent with its current sequence number.
    pub(super) first: Instant,
    /// When the job was last sent.
    last: Instant,
    /// The latest attempt, unless a leader declined it.
    attempt: Option<u64>,
    /// The term in which this node appended the command as leader, if any.
    appended: Option<RaftTerm>,
    /// Whether an earlier attempt may have taken effect.
    maybe_applied: bool,
}

impl Job {
    pub(super) fn new(
        now: Instant,
        call: Option<CallId>,
        operation: Operation,
        pid: Option<Arc<[u8]>>,
        wait: bool,
    ) -> Self {
        Self {
            call,
            operation,
            pid,
            wait,
            fence: None,
            retention: None,
            bulk: false,
            is_probe: false,
            state: JobState::Waiting,
            first: now,
            last: now,
            attempt: None,
            appended: None,
            maybe_applied: false,
        }
    }

    /// Whether the command may have been appended, although this node has not applied it.
    pub(super) fn may_have_had_effect(&self) -> bool {
        self.maybe_applied || self.attempt.is_some()
    }

    /// Moves the job to another state and forgets its earlier attempts, which had no effect.
    fn reset(&mut self, state: JobState) {
        (self.state, self.attempt, self.appended, self.maybe_applied) = (state, None, None, false);
    }

    /// Whether the job releases a retained claim, which nothing else would free.
    pub(super) fn releases_retained(&self) -> bool {
        self.retention.is_some() && matches!(self.operation, Operation::Release { .. })
    }

    /// Whether the job releases or renews a claim. Its waiters must not crowd that out.
    fn is_maintenance(&self) -> bool {
        matches!(
            self.operation,
            Operation::Renew { .. } | Operation::Release { .. }
        )
    }

    /// Whether the job refers to a claim of the current session.
    pub(super) fn is_of_session(&self) -> bool {
        matches!(
            self.operation,
            Operation::Renew { .. } | Operation::Release { .. } | Operation::Update { .. }
        )
    }
}

/// All jobs of this node.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    all: BTreeMap<JobId, Job>,
    /// The send queue.
    waiting: VecDeque<JobId>,
    /// Jobs in flight, by sequence number.
    sent: BTreeMap<u64, JobId>,
    /// Fenced jobs, by token.
    fenced: BTreeSet<(Index, JobId)>,
    /// Blocked releases, by token.
    blocked: BTreeSet<(Index, JobId)>,
    bytes: usize,
    /// Number of releases and renewals.
    maintenance: usize,
    next_attempt: u64,
    /// Whether to resend all jobs, because the leader may have changed.
    pub(super) needs_resend: bool,
}

impl Jobs {
    pub(super) fn get(&self, id: JobId) -> Option<&Job> {
        self.all.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: JobId) -> Option<&mut Job> {
        self.all.get_mut(&id)
    }

    pub(super) fn fenced_by(&self, token: Index) -> impl Iterator<Item = JobId> {
        with_token(&self.fenced, token)
    }

    /// Sets the head of the send queue aside if it releases the fence of pending writes. Returns
    /// whether it did.
    pub(super) fn block_front(&mut self) -> bool {
        if let Some(&Operation::Release { token, .. }) = self.front().map(|job| &job.operation)
            && self.fenced_by(token).next().is_some()
            && let Some(id) = self.waiting.pop_front()
            && let Some(job) = self.all.get_mut(&id)
        {
            job.state = JobState::Blocked(token);
            self.blocked.insert((token, id));
            return true;
        }
        false
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn ids(&self) -> Vec<JobId> {
        self.all.keys().copied().collect()
    }

    /// The jobs in the send queue.
    pub(super) fn waiting(&self) -> Vec<JobId> {
        self.waiting.iter().copied().collect()
    }

    /// Jobs in flight, by sequence number.
    pub(super) fn sent(&self) -> Vec<(u64, JobId)> {
        let sent = self.sent.iter();
        sent.map(|(&number, &id)| (number, id)).collect()
    }

    pub(super) fn get_by_number(&self, number: u64) -> Option<(JobId, &Job)> {
        let id = *self.sent.get(&number)?;
        Some((id, self.all.get(&id)?))
    }

    fn get_by_number_mut(&mut self, number: u64) -> Option<&mut Job> {
        let id = self.sent.get(&number)?;
        self.all.get_mut(id)
    }

    /// Whether there is room for another call. Bulk writes leave half of it to the others.
    /// Releases and renewals have their own limit, which allows one for every claim.
    pub(super) fn has_capacity_for(&self, job: &Job) -> bool {
        if job.is_maintenance() {
            return self.maintenance < MAX_CLAIMS;
        }
        let share = if job.bulk { 2 } else { 1 };
        self.all.len() < MAX_WAITING / share + WINDOW as usize
            && self.bytes + weight(&job.operation) <= MAX_WAITING_BYTES / share
    }

    /// Adds a job without enqueuing it.
    pub(super) fn add(&mut self, id: JobId, job: Job) {
        self.bytes += weight(&job.operation);
        self.maintenance += usize::from(job.is_maintenance());
        self.fenced.extend(job.fence.map(|token| (token, id)));
        self.all.insert(id, job);
    }

    pub(super) fn remove(&mut self, id: JobId) -> Option<Job> {
        let job = self.all.remove(&id)?;
        self.bytes -= weight(&job.operation);
        self.maintenance -= usize::from(job.is_maintenance());
        match job.state {
            JobState::Sent(number) => {
                self.sent.remove(&number);
            }
            // When a session ends, thousands of releases are removed from the front.
            JobState::Waiting => {
                let at = self.waiting.iter().position(|waiting| *waiting == id);
                at.and_then(|at| self.waiting.remove(at));
            }
            JobState::Blocked(token) => {
                self.blocked.remove(&(token, id));
            }
            JobState::AwaitingClaim | JobState::Bulk => {}
        }
        if let Some(token) = job.fence {
            self.fenced.remove(&(token, id));
            if self.fenced_by(token).next().is_none() {
                for release in with_token(&self.blocked, token).collect::<Vec<_>>() {
                    self.blocked.remove(&(token, release));
                    self.queue_first(release);
                }
            }
        }
        Some(job)
    }

    /// Appends a new job to the send queue.
    pub(super) fn queue_last(&mut self, id: JobId) {
        if let Some(job) = self.all.get_mut(&id) {
            job.state = JobState::Waiting;
            self.waiting.push_back(id);
        }
    }

    /// Puts a job at the front of the send queue, and forgets its earlier attempts.
    pub(super) fn queue_first(&mut self, id: JobId) {
        if let Some(job) = self.all.get_mut(&id) {
            job.reset(JobState::Waiting);
            self.waiting.push_front(id);
        }
    }

    /// Parks a job until its claim is free. All attempts so far were rejected.
    pub(super) fn park(&mut self, id: JobId) {
        if let Some(job) = self.all.get_mut(&id) {
            job.reset(JobState::AwaitingClaim);
        }
    }

    /// Retires a job's sequence number.
    pub(super) fn free_number(&mut self, id: JobId) {
        if let Some(JobState::Sent(number)) = self.all.get(&id).map(|job| job.state) {
            self.sent.remove(&number);
        }
    }

    /// Retires all sequence numbers when their session ends. Returns the affected jobs, newest
    /// first.
    pub(super) fn free_all_numbers(&mut self) -> Vec<JobId> {
        let sent = core::mem::take(&mut self.sent);
        let ids: Vec<JobId> = sent.into_values().rev().collect();
        for id in &ids {
            if let Some(job) = self.all.get_mut(id) {
                job.state = JobState::Waiting;
            }
        }
        ids
    }

    /// The lowest sequence number in flight, if any.
    pub(super) fn first_number(&self) -> Option<u64> {
        self.sent.keys().next().copied()
    }

    /// The head of the send queue.
    pub(super) fn front(&self) -> Option<&Job> {
        self.waiting.front().and_then(|id| self.all.get(id))
    }

    /// Dequeues the next job and assigns it a sequence number.
    pub(super) fn dequeue(&mut self, number: u64, now: Instant, is_probe: bool) {
        let Some(id) = self.waiting.pop_front() else {
            return;
        };
        self.sent.insert(number, id);
        if let Some(job) = self.all.get_mut(&id) {
            (job.state, job.first, job.is_probe) = (JobState::Sent(number), now, is_probe);
        }
    }

    /// Records a transmission or retransmission. Returns the attempt number and the operation.
    pub(super) fn attempt(&mut self, number: u64, now: Instant) -> Option<(u64, Operation)> {
        self.next_attempt += 1;
        let attempt = self.next_attempt;
        let job = self.get_by_number_mut(number)?;
        job.maybe_applied |= job.attempt.is_some();
        (job.last, job.attempt) = (now, Some(attempt));
        match job.is_probe {
            true => Some((attempt, Operation::KeepAlive)),
            false => Some((attempt, job.operation.clone())),
        }
    }

    /// Records that this node appended a command as the leader of `term`.
    pub(super) fn appended(&mut self, number: u64, term: RaftTerm) {
        if let Some(job) = self.get_by_number_mut(number) {
            job.appended = Some(term);
        }
    }

    /// Records that an attempt had no effect.
    pub(super) fn declined(&mut self, number: u64, attempt: u64) {
        if let Some(job) = self.get_by_number_mut(number)
            && job.attempt == Some(attempt)
        {
            job.attempt = None;
        }
    }

    /// Returns the commands last sent at least `since` ago. Skips those that this node appended in
    /// the term that it still leads, which need no retry.
    pub(super) fn unanswered(
        &self,
        now: Instant,
        since: Duration,
        leader_term: Option<RaftTerm>,
    ) -> Vec<u64> {
        let due = |id: &JobId| {
            self.all.get(id).is_some_and(|job| {
                let appended = job.appended.is_some() && job.appended == leader_term;
                // Each duplicate of a bulk write would add to the load that delays it.
                let backoff = if job.bulk && job.attempt.is_some() {
                    4
                } else {
                    1
                };
                !appended && now.since(job.last) >= since.times(backoff)
            })
        };
        let sent = self.sent.iter().filter(|(_, id)| due(id));
        sent.map(|(&number, _)| number).collect()
    }
}

fn with_token(jobs: &BTreeSet<(Index, JobId)>, token: Index) -> impl Iterator<Item = JobId> {
    jobs.range((token, JobId(0))..=(token, JobId(u64::MAX)))
        .map(|&(_, id)| id)
}

pub(super) fn weight(operation: &Operation) -> usize {
    64 + match operation {
        Operation::Put { key, value, .. } => key.len() + value.len(),
        Operation::Acquire { name, value, .. } | Operation::Update { name, value, .. } => {
            name.len() + value.len()
        }
        _ => 0,
    }
}
