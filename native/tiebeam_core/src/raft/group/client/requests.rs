//! Writes from local processes. Each becomes a command in the node's session, and is retried until
//! it appears in the log.
//!
//! A command is identified by its session and sequence number. This node applies the log itself, so
//! it needs no reply to learn the outcome. It only forwards commands to the leader, and resends
//! them after a leader change. The state machine deduplicates them.

use super::Client;
use super::bulk::BulkWrite;
use super::claims::{ClaimKey, Held};
use super::jobs::{Job, JobId, JobState, MAX_WAITING, WINDOW, weight};
use super::ttl;
use crate::call_id::CallId;
use crate::identity::NodeName;
use crate::raft::backup::is_compaction;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::RaftTerm;
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Command as Instruction, CommandError, Limit, Operation, Reply, SessionId};
use crate::raft::group::Timer;
use crate::raft::group::api::command::{Answer, Command};
use crate::raft::group::api::ownership::RequestOptions;
use crate::raft::group::protocol::message::Message;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::{Duration, Instant};

impl Client {
    pub(crate) fn submit_write(
        &mut self,
        cx: &mut Context,
        call: CallId,
        until: Instant,
        command: Command,
        options: RequestOptions,
    ) {
        let (mut claimant, mut should_wait) = (None, false);
        let mut operation = match command {
            Command::Put { key, value, expect } => Operation::Put { key, value, expect },
            Command::Delete { key, expect } => Operation::Delete { key, expect },
            Command::Acquire {
                kind,
                name,
                value,
                ttl,
                pid,
                wait,
            } => {
                (claimant, should_wait) = (Some(pid), wait);
                Operation::Acquire {
                    kind,
                    name,
                    value,
                    ttl,
                }
            }
            Command::Renew {
                kind,
                name,
                token,
                ttl,
            } => Operation::Renew {
                kind,
                name,
                token,
                ttl,
            },
            Command::Release { kind, name, token } => Operation::Release { kind, name, token },
            Command::Update {
                kind,
                name,
                token,
                value,
            } => Operation::Update {
                kind,
                name,
                token,
                value,
            },
            _ => return cx.reply(call, Answer::Refused("not a write request")),
        };
        if let Err(refusal) = ttl::add_margin(&mut operation) {
            return cx.reply(call, refusal);
        }
        if let Err(error) = operation.check() {
            let reply = match error {
                CommandError::TooLong { part, bytes, limit } => {
                    Answer::TooLong { part, bytes, limit }
                }
                CommandError::Malformed { .. } => {
                    Answer::Refused("malformed or unsupported command")
                }
            };
            return cx.reply(call, reply);
        }
        if self.claims.is_lapsed(&operation) {
            return cx.reply(call, Answer::NotHeld);
        }
        let fence = options
            .fence
            .filter(|_| !cx.mutations.contains(Mutation::UnfencedWrite));
        let fence = match fence.map(|fence| self.check_fence(fence)).transpose() {
            Ok(fence) => fence,
            Err(reply) => return cx.reply(call, reply),
        };
        let paced = matches!(operation, Operation::Put { .. })
            && !cx.mutations.contains(Mutation::UnpacedBulk);
        let bulk = options
            .bulk_prefix
            .filter(|_| paced)
            .map(|prefix| BulkWrite {
                prefix,
                bytes: weight(&operation),
                following: options.bulk_following,
                fills: options.bulk_fills,
                timeout: until.since(cx.now),
            });
        let mut job = Job::new(
            cx.now,
            Some(call),
            operation,
            claimant,
            should_wait && fence.is_none(),
        );
        // A release would wait for itself.
        job.fence = fence.filter(|_| !matches!(job.operation, Operation::Release { .. }));
        job.retention = options.retention.filter(|_| job.pid.is_some());
        job.bulk = bulk.is_some();
        self.update_retention(&job);
        self.prepare_release(cx, &mut job);
        if matches!(job.operation, Operation::Release { token: 0, .. }) {
            return cx.reply(call, Answer::NotHeld);
        }
        if !job.releases_retained() && !self.jobs.has_capacity_for(&job) {
            return cx.reply(call, Answer::Busy { limit: MAX_WAITING });
        }
        let id = self.add_job(cx, job, bulk, until);
        cx.timers.set(Timer::Job(id), until);
    }

    /// Enqueues the job for a call.
    fn add_job(
        &mut self,
        cx: &mut Context,
        mut job: Job,
        bulk: Option<BulkWrite>,
        until: Instant,
    ) -> JobId {
        let line = job
            .wait
            .then(|| ClaimKey::from_operation(&job.operation))
            .flatten();
        let id = cx.next_job_id();
        if let Some(pid) = &job.pid {
            self.claims.add_pending(pid.clone(), id);
        }
        if job.bulk {
            job.state = JobState::Bulk;
        }
        self.jobs.add(id, job);
        if let Some(write) = bulk {
            self.bulk.push(id, write);
        } else if let Some(key) = line {
            self.enqueue_waiter(cx, key, id, until);
        } else {
            self.jobs.queue_last(id);
        }
        id
    }

    /// Removes a job.
    pub(super) fn drop_job(&mut self, cx: &mut Context, id: JobId) -> Option<Job> {
        let job = self.jobs.remove(id)?;
        cx.timers.cancel(&Timer::Job(id));
        if job.bulk {
            self.bulk.remove(id);
        }
        if let Some(pid) = &job.pid {
            self.claims.remove_pending(pid, id);
        }
        Some(job)
    }

    pub(super) fn finish(&mut self, cx: &mut Context, id: JobId, reply: Answer) {
        if let Some(job) = self.drop_job(cx, id) {
            if let Some(key) = job
                .wait
                .then(|| ClaimKey::from_operation(&job.operation))
                .flatten()
            {
                self.remove_waiter(&key, id, matches!(reply, Answer::Done(_)));
            }
            if let Some(call) = job.call {
                cx.reply(call, reply);
            } else if let Some(key) = ClaimKey::from_operation(&job.operation) {
                let token = match reply {
                    Answer::Done(token) => Some(token),
                    _ => None,
                };
                self.on_reacquired(cx, &key, id, token);
            }
        }
    }

    /// Rejects unsent jobs that would use an expired claim.
    pub(super) fn refuse_lapsed(&mut self, cx: &mut Context) {
        for id in self.jobs.waiting() {
            let lapsed = |job: &Job| self.claims.is_lapsed(&job.operation);
            if self.jobs.get(id).is_some_and(lapsed) {
                self.finish(cx, id, Answer::NotHeld);
            }
        }
    }

    pub(crate) fn time_out(
        &mut self,
        cx: &mut Context,
        me: Option<&Member>,
        id: JobId,
        no_leader: Answer,
    ) {
        let Some(job) = self.jobs.get(id).filter(|_| !self.is_fenced_in_flight(id)) else {
            return;
        };
        let held = me.and_then(|me| self.held_reply(cx, me, job));
        let reply = held.unwrap_or_else(|| abandoned_reply(cx, job, no_leader));
        let can_send = me.is_some_and(|me| self.can_send(cx, me));
        match self.bulk.deadline(cx, id).filter(|_| can_send) {
            Some(deadline) if deadline > cx.now => cx.timers.set(Timer::Job(id), deadline),
            Some(_) => self.finish(cx, id, Answer::Full(Limit::Store)),
            None if job.releases_retained() => self.detach(cx, id, Answer::Unknown),
            None => self.finish(cx, id, reply),
        }
    }

    /// Whether commands can be sent. Each renews the session, which must expire if this node cannot
    /// see them applied. A node whose disk has stalled sends them only to hand off its work.
    pub(super) fn can_send(&self, cx: &Context, me: &Member) -> bool {
        may_renew(cx, me)
            && (!cx.disk.is_bypassed() || cx.now < self.session.until() && !cx.disk.is_overdue())
    }

    /// Fails the writes of the state machines' snapshot writers, before this node follows a forced
    /// Raft group. That group may lack the snapshot for which they delete commands.
    pub(crate) fn abandon_compactions(&mut self, cx: &mut Context) {
        for id in self.jobs.ids() {
            if let Some(job) = self.jobs.get(id)
                && is_compaction(&job.operation)
            {
                let reply = abandoned_reply(cx, job, Answer::NoLeader);
                self.finish(cx, id, reply);
            }
        }
    }

    /// Fails all pending calls, because this node stops participating.
    pub(crate) fn fail_all(&mut self, cx: &mut Context) {
        for id in self.jobs.ids() {
            if let Some(job) = self.drop_job(cx, id)
                && let Some(call) = job.call
            {
                let reply = if job.may_have_had_effect() {
                    Answer::Unknown
                } else {
                    Answer::Stopped
                };
                cx.reply(call, reply);
            }
        }
        self.waiters.clear();
        self.fail_all_reads(cx);
    }

    /// Sends all jobs and reads that are ready. Returns whether that changed the local engine's state.
    pub(crate) fn send_requests(&mut self, cx: &mut Context, me: &mut Member) -> bool {
        self.send_notices(cx);
        let mut sent = self.send_reads(cx, Some(me));
        if !self.can_send(cx, me) {
            return sent && me.is_leader();
        }
        while let Some(id) = self.bulk.admit(cx) {
            self.jobs.queue_last(id);
        }
        let needs_resend = core::mem::take(&mut self.jobs.needs_resend);
        if needs_resend {
            self.resend(cx, me, Duration::ZERO);
        }
        if self.session.id().is_none() && self.jobs.front().is_some() {
            let requested_at = self.session.requested_at();
            if needs_resend || requested_at.is_none_or(|at| cx.now.since(at) >= cx.retry_delay()) {
                self.open_session(cx, me);
                sent = true;
            }
        }
        while self.jobs.front().is_some() && self.session.next() - self.first_unknown() < WINDOW {
            if !cx.mutations.contains(Mutation::ReleaseOvertakesWrite) && self.jobs.block_front() {
                continue;
            }
            let Some(number) = self.session.next_job_number(cx.now) else {
                break;
            };
            // Resume keepalives if the session was idle.
            cx.timers
                .set_if_earlier(Timer::KeepAlive, cx.now + self.session.period());
            let is_probe = (self.jobs.front()).is_some_and(|job| self.needs_probe(cx, job));
            self.jobs.dequeue(number, cx.now, is_probe);
            self.transmit(cx, me, number);
            sent = true;
        }
        if !self.jobs.is_empty() {
            let at = cx.now + cx.retry_delay();
            cx.timers.set_if_earlier(Timer::Repeat, at);
        }
        sent && me.is_leader()
    }

    /// The session's lowest sequence number with an unknown outcome.
    fn first_unknown(&self) -> u64 {
        let next = self.session.next();
        self.jobs.first_number().unwrap_or(next)
    }

    /// Sends the command with this sequence number to the leader.
    fn transmit(&mut self, cx: &mut Context, me: &mut Member, number: u64) {
        let (Some(session), known) = (self.session.id(), self.first_unknown()) else {
            return;
        };
        let Some((attempt, operation)) = self.jobs.attempt(number, cx.now) else {
            return;
        };
        let instruction = Instruction {
            session,
            number,
            known,
            time: Instant::ZERO,
            operation,
        };
        match submit(cx, me, attempt, instruction) {
            Submitted::Appended(term) => {
                self.jobs.appended(number, term);
                if cx.mutations.contains(Mutation::GrantedBeforeCommit) {
                    self.grant(cx, me, number);
                }
            }
            Submitted::Sent => {}
            Submitted::Refused => self.on_declined(session, number, attempt),
        }
    }

    /// Grants a free claim before it is committed. Only used by a mutant.
    fn grant(&mut self, cx: &mut Context, me: &Member, number: u64) {
        let Some((id, job)) = self.jobs.get_by_number(number) else {
            return;
        };
        let is_acquire = matches!(job.operation, Operation::Acquire { .. });
        let key = ClaimKey::from_operation(&job.operation).filter(|_| is_acquire);
        let free = |key: ClaimKey| cx.copy.machine.claims().get(key.kind, &key.name).is_none();
        if key.is_some_and(free) {
            let last = me.engine.status().last;
            self.on_reply(cx, id, Reply::Done(last));
        }
    }

    /// Records that a command was not appended.
    pub(crate) fn on_declined(&mut self, session: SessionId, number: u64, attempt: u64) {
        if self.session.id() == Some(session) {
            self.jobs.declined(number, attempt);
        }
    }

    /// Resends the commands that have been pending for at least `since`.
    fn resend(&mut self, cx: &mut Context, me: &mut Member, since: Duration) {
        let leader_term = me.is_leader().then(|| me.engine.status().term);
        for number in self.jobs.unanswered(cx.now, since, leader_term) {
            self.transmit(cx, me, number);
        }
    }

    pub(crate) fn repeat(&mut self, cx: &mut Context, me: &mut Member) {
        let timeout = cx.retry_delay();
        if self.can_send(cx, me) {
            self.resend(cx, me, timeout);
        }
        self.repeat_reads(cx, me);
    }

    /// Opens a session. The request is identified in the log by this node's member ID and a random
    /// number.
    fn open_session(&mut self, cx: &mut Context, me: &mut Member) {
        let number = cx.random.bits();
        let open = self.session.opening(cx.now, number);
        // A lost request is retried.
        submit_once(cx, me, SessionId(cx.member.0), number, 0, open);
    }

    pub(crate) fn keep_alive(&mut self, cx: &mut Context, me: Option<&mut Member>) {
        let busy = !self.jobs.is_empty() || self.claims.holds_any();
        if self.session.id().is_none() || !busy && self.session.is_idle(cx.now) {
            return;
        }
        // A confirmation postpones the retry to the regular interval.
        let mut retry = Duration::from_micros(self.session.period().as_micros() / 4);
        match me.filter(|me| me.reachable_leader(cx).is_some() && !cx.disk.is_bypassed()) {
            Some(me) if may_renew(cx, me) => self.send_keepalive(cx, me),
            // After a stall of this node, the leader's messages are about to be read.
            Some(_) => retry = retry.min(cx.timing.heartbeat),
            None => {}
        }
        cx.timers.set(Timer::KeepAlive, cx.now + retry);
    }

    fn send_keepalive(&mut self, cx: &mut Context, me: &mut Member) {
        let known = self.first_unknown();
        if let Some((session, number)) = self.session.next_keepalive_number(cx.now) {
            let known = known.min(number);
            // If it is lost, another keepalive follows.
            submit_once(cx, me, session, number, known, Operation::KeepAlive);
        }
    }

    /// Closes the session when this node leaves, which releases all its claims together.
    pub(crate) fn close_session(&mut self, cx: &mut Context, me: &mut Member) {
        let Some((session, number)) = self.session.number() else {
            return;
        };
        let close = Instruction {
            session,
            number,
            known: 0,
            time: Instant::ZERO,
            operation: Operation::Close,
        };
        // If the command is lost, the session expires instead.
        if submit(cx, me, 0, close.clone()) != Submitted::Refused {
            return;
        }
        // A leader that was removed never hears from its successor. The other voters decline.
        for voter in me.configuration().voters() {
            if let Some(node) = me.node_of(cx, voter).filter(|node| cx.peers.is_up(node)) {
                forward(cx, me, &node, 0, &close);
            }
        }
    }

    /// Handles an applied command, which may be one of this node's.
    pub(crate) fn on_applied(
        &mut self,
        cx: &mut Context,
        session: SessionId,
        number: u64,
        reply: Reply,
    ) {
        if session.0 == cx.member.0 && self.on_opened(cx, number, reply) {
            return;
        }
        if self.session.id() != Some(session) || reply == Reply::NoSession {
            return; // The end of the session is reported as a change.
        }
        self.session.record_answer();
        if let Some(sent) = self.session.on_keepalive_ack(number) {
            cx.timers
                .set(Timer::KeepAlive, (sent + self.session.period()).max(cx.now));
            return;
        }
        if let Some((id, job)) = self.jobs.get_by_number(number) {
            self.session.renew(job.first);
            self.on_reply(cx, id, reply);
        }
    }

    /// Recovers the outcomes of this node's commands from the session's reply cache, after a
    /// snapshot was installed.
    pub(crate) fn settle_unseen(&mut self, cx: &mut Context) {
        // The snapshot may hide another owner.
        self.revoke_matching(cx, Held::is_reacquiring);
        let Some(session) = self.session.id() else {
            return;
        };
        if !cx.copy.machine.sessions().contains(session) {
            return self.abandon_session(cx);
        }
        for (number, id) in self.jobs.sent() {
            if let Some(reply) = cx.copy.machine.sessions().reply(session, number) {
                self.on_reply(cx, id, reply);
            }
        }
    }

    /// Gives up an expired session on entering a forced Raft group. That group's log may lack the
    /// entries that gave its claims to others, so they must not resume with their old tokens.
    pub(crate) fn abandon_expired_session(&mut self, cx: &mut Context) {
        if self.inherited.is_none() && self.session.id().is_some() && cx.now >= self.session.until()
        {
            self.abandon_session(cx);
        }
    }

    /// Gives up the session and its claims, without knowing which of its commands were applied.
    pub(crate) fn abandon_session(&mut self, cx: &mut Context) {
        self.inherited = None;
        self.lose_all(cx);
        self.on_session_closed(cx, false);
    }

    fn on_reply(&mut self, cx: &mut Context, id: JobId, reply: Reply) {
        let Some(job) = self.jobs.get(id) else {
            return;
        };
        let Some(reply) = self.rank(cx, job, reply) else {
            self.jobs.free_number(id);
            return self.jobs.queue_first(id);
        };
        let reply = match reply {
            Reply::Done(_) if self.claims.is_late_renewal(&job.operation, cx.now) => {
                Answer::NotHeld
            }
            Reply::Done(done) => {
                if let Some(key) = ClaimKey::from_operation(&job.operation)
                    && !self.settle_claim(cx, id, &key, done)
                {
                    // The claim expired before its process could be notified. Release it and retry.
                    self.jobs.free_number(id);
                    self.jobs.queue_first(id);
                    return;
                }
                Answer::Done(done)
            }
            Reply::Differs { revision } => Answer::Differs { revision },
            Reply::Held { token, .. } => {
                let mut claims = ClaimKey::from_operation(&job.operation)
                    .into_iter()
                    .flat_map(|key| cx.copy.machine.claims().spellings(key.kind, &key.name))
                    .map(|(_, claim)| claim);
                if job.wait {
                    let free = claims.next().is_none();
                    self.jobs.free_number(id);
                    if free {
                        // After a snapshot, the reply may predate the claim's release, for which no
                        // event will follow.
                        self.jobs.queue_first(id);
                    } else {
                        self.jobs.park(id);
                    }
                    return;
                }
                let claim = claims.find(|claim| claim.token == token);
                Answer::Held {
                    value: claim.map(|claim| claim.value.clone()),
                    token,
                }
            }
            Reply::NotHeld => Answer::NotHeld,
            Reply::Full(limit) => Answer::Full(limit),
            Reply::NoSession | Reply::Stale => Answer::Unknown,
            Reply::Malformed => Answer::Refused("malformed or unsupported command"),
        };
        self.finish(cx, id, reply);
    }

    /// Handles an applied `Open` command. Returns whether this node instance sent it.
    fn on_opened(&mut self, cx: &mut Context, number: u64, reply: Reply) -> bool {
        let Some(sent) = self.session.opening_sent(number) else {
            return false;
        };
        match reply {
            Reply::Done(id) if self.session.id().is_none() => {
                self.session.opened(SessionId(id), sent, cx.now);
                cx.timers
                    .set(Timer::KeepAlive, sent + self.session.period());
            }
            Reply::Full(limit) => {
                for id in self.jobs.waiting() {
                    self.finish(cx, id, Answer::Full(limit));
                }
            }
            _ => {}
        }
        true
    }

    /// Handles the end of this node's session. Commands not yet applied can no longer take effect
    /// in it, so they are retried in the next one, unless they are fenced. `seen` is whether this
    /// node applied every entry itself: after a snapshot, a command's outcome may be unknown.
    pub(super) fn on_session_closed(&mut self, cx: &mut Context, seen: bool) {
        self.session.close();
        self.turns.forget_rivals();
        cx.timers.cancel(&Timer::KeepAlive);
        for id in self.jobs.free_all_numbers() {
            let Some(job) = self.jobs.get(id) else {
                continue;
            };
            let unapplied = seen || !job.may_have_had_effect();
            if job.is_of_session() || job.fence.is_some() && unapplied {
                self.finish(cx, id, Answer::NotHeld);
            } else if unapplied {
                self.jobs.queue_first(id);
            } else {
                self.finish(cx, id, Answer::Unknown);
            }
        }
        for id in self.jobs.ids() {
            if self.jobs.get(id).is_some_and(|job| job.fence.is_some()) {
                self.finish(cx, id, Answer::NotHeld);
            }
        }
        for id in self.jobs.waiting() {
            if self.jobs.get(id).is_some_and(Job::is_of_session) {
                self.finish(cx, id, Answer::NotHeld);
            }
        }
    }
}

/// A link that works only towards the leader must not keep the session alive: this node's lease
/// has run out, and no other node could acquire its claims.
fn may_renew(cx: &Context, me: &Member) -> bool {
    match cx.mutations.contains(Mutation::DeafNodeRenews) {
        true => me.reachable_leader(cx).is_some(),
        false => me.hears_leader(cx),
    }
}

fn abandoned_reply(cx: &Context, job: &Job, no_leader: Answer) -> Answer {
    if job.may_have_had_effect() && !cx.mutations.contains(Mutation::DoubtForgotten) {
        Answer::Unknown
    } else {
        no_leader
    }
}

/// Appends a command if this node leads, and otherwise sends it to the leader.
fn submit(cx: &mut Context, me: &mut Member, attempt: u64, instruction: Instruction) -> Submitted {
    if me.is_leader() {
        let term = me.append(cx, instruction);
        return term.map_or(Submitted::Refused, Submitted::Appended);
    }
    match me.reachable_leader(cx) {
        Some(node) => forward(cx, me, &node, attempt, &instruction),
        None => Submitted::Refused,
    }
}

fn forward(
    cx: &mut Context,
    me: &Member,
    to: &NodeName,
    attempt: u64,
    instruction: &Instruction,
) -> Submitted {
    let Ok(command) = instruction.encode() else {
        return Submitted::Refused;
    };
    let proposal = Message::Propose {
        group: me.group(),
        attempt,
        command,
    };
    cx.send(to, proposal);
    Submitted::Sent
}

/// Submits a command without retries.
fn submit_once(
    cx: &mut Context,
    me: &mut Member,
    session: SessionId,
    number: u64,
    known: u64,
    operation: Operation,
) {
    let instruction = Instruction {
        session,
        number,
        known,
        time: Instant::ZERO,
        operation,
    };
    let _ = submit(cx, me, 0, instruction);
}

/// The outcome of an attempt to append a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Submitted {
    /// This node is the leader and appended the command.
    Appended(RaftTerm),
    /// The command was forwarded to the leader.
    Sent,
    /// The command was neither appended nor sent.
    Refused,
}
