//! Removes a batch from the log, because its sender cannot apply one of its commands.
//!
//! All replicas resume when they see the deletion. But one of another release may have applied the
//! batch, and may be writing a snapshot with it. The callers therefore get their replies only once
//! no such snapshot can be committed. If one is, the sender loads it, and their outcome is unknown.
//!
//! A writer cancels if it has seen the withdrawal by the time that its chunks are stored. So only
//! the chunks from between the batch and its withdrawal matter, until their writer commits or
//! deletes them. Fencing that writer instead would let a stream of failing commands prevent all
//! snapshots.

use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;

use super::batches::{Batches, Command, callers};
use super::effect::{Effects, Refusal, Request};
use super::event::{Failure, Reply};
use super::keys::{self, Batch, Keys};
use super::mutation::{Mutation, Mutations};
use crate::raft::fsm::Expect;
use crate::time::{Duration, Instant};

/// The delay before a step is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The timeout of each request, and the least time for all steps after the deletion.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Deletes the batch, until the watch has reported that.
    Delete,
    /// Writes the key `reset`, because replicas of 0.3.0 ignore deletions.
    Announce,
    /// Lists the chunks of all snapshots.
    List,
    /// Awaits the snapshots that were committed before that listing.
    Barrier,
    /// Compares the listing with the latest of them.
    Compare,
}

/// What a withdrawal needs of its replica.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) keys: &'a Keys,
    /// The revisions of the keys `reset` and `snapshot`, as far as the replica has followed them.
    pub(super) reset_at: u64,
    pub(super) snapshot_at: u64,
    pub(super) mutations: Mutations,
}

#[derive(Debug)]
pub(super) struct Withdrawal<C> {
    key: Vec<u8>,
    pub(super) revision: u64,
    /// The batch's commands, while their callers wait.
    commands: Vec<Command<C>>,
    /// The index of the command that has failed, and the reason.
    index: usize,
    reason: String,
    step: Step,
    request: Option<u64>,
    /// When the step may begin.
    due: Instant,
    /// When to give up after the deletion, unless callers wait.
    until: Instant,
    /// The revision at which all replicas can see the withdrawal.
    announced_at: u64,
    /// The revision of the last chunk before that.
    last_chunk: u64,
}

impl<C> Withdrawal<C> {
    pub(super) fn new(
        batch: &Batch,
        commands: Vec<Command<C>>,
        index: usize,
        reason: String,
    ) -> Self {
        Self {
            key: batch.key.clone(),
            revision: batch.revision,
            commands,
            index,
            reason,
            step: Step::Delete,
            request: None,
            due: Instant::ZERO,
            until: Instant::ZERO,
            announced_at: 0,
            last_chunk: 0,
        }
    }

    /// Records that the watch has reported the deletion.
    pub(super) fn deleted(&mut self, now: Instant) {
        self.step = Step::Announce;
        self.request = None;
        self.due = now;
        self.until = now + TIMEOUT;
    }

    /// Ignores the replies to other requests.
    pub(super) fn replied<E>(&mut self, now: Instant, request: u64, reply: &Reply<E>) {
        if self.request.take_if(|it| *it == request).is_none() {
            return;
        }
        match (self.step, reply) {
            (Step::Announce, Reply::Done(revision)) => {
                self.announced_at = *revision;
                self.step = Step::List;
            }
            // Another withdrawal came first.
            (Step::Announce, Reply::Failed(Failure::Differs, _)) => {}
            (Step::List, Reply::Keys(chunks)) => {
                let revisions = chunks.iter().map(|(_, revision)| *revision);
                let earlier = revisions.filter(|revision| *revision < self.announced_at);
                self.last_chunk = earlier.max().unwrap_or(0);
                self.step = Step::Barrier;
            }
            (Step::Barrier, Reply::Done(_)) => self.step = Step::Compare,
            _ => self.due = now + RETRY_DELAY,
        }
    }

    /// Sends the next request. Returns false once the withdrawal has ended.
    pub(super) fn advance<Q, E>(
        &mut self,
        cx: &Context<'_>,
        batches: &mut Batches<C>,
        effects: &mut Effects<C, Q, E>,
    ) -> bool {
        if self.step == Step::Compare {
            if self.last_chunk <= self.revision.max(cx.snapshot_at)
                || cx.mutations.contains(Mutation::IgnoresWriters)
            {
                self.finish(batches, effects);
                return false;
            }
            self.step = Step::List;
            self.due = cx.now + RETRY_DELAY;
        }
        if self.commands.iter().all(|it| it.deadline <= cx.now) {
            self.abandon(effects);
            if self.step != Step::Delete && self.until <= cx.now {
                return false;
            }
        }
        if self.request.is_none() && self.due <= cx.now {
            self.request = Some(effects.request(self.next_request(cx), TIMEOUT));
        }
        true
    }

    fn next_request(&self, cx: &Context<'_>) -> Request {
        match self.step {
            Step::Delete => Request::Delete {
                key: self.key.clone(),
                expect: Expect::Revision(self.revision),
            },
            // The condition protects the value of a restore.
            Step::Announce => Request::Put {
                key: cx.keys.reset.clone(),
                value: keys::withdrawal(cx.reset_at),
                expect: Expect::Revision(cx.reset_at),
            },
            Step::List => Request::Keys {
                prefix: cx.keys.chunks.clone(),
            },
            Step::Barrier | Step::Compare => Request::Barrier,
        }
    }

    /// Fails the command, and sends the others again. Those before it have passed, so they do not
    /// share a batch with the rest.
    fn finish<Q, E>(&mut self, batches: &mut Batches<C>, effects: &mut Effects<C, Q, E>) {
        let mut commands = take(&mut self.commands).into_iter();
        batches.retry(commands.by_ref().take(self.index).collect());
        let reason = take(&mut self.reason);
        effects.refuse_commands(callers(commands.next()), Refusal::Failed(reason));
        batches.retry(commands.collect());
    }

    /// Tells the callers that their outcome is unknown.
    pub(super) fn abandon<Q, E>(&mut self, effects: &mut Effects<C, Q, E>) {
        effects.refuse_commands(callers(take(&mut self.commands)), Refusal::Unknown);
    }
}
