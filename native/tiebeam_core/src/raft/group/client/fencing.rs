//! Fenced writes, which the state machine applies only while a given claim is held.
//!
//! A claim without a TTL ends with its session or by a release. A fenced write is never moved to
//! another session, so the state machine rejects it in the first case. For the second, the release
//! is not sent before all writes under the fence have been applied.

use super::Client;
use super::claims::{ClaimKey, State};
use super::jobs::{JobId, JobState};
use crate::raft::engine::entry::Index;
use crate::raft::group::api::command::Answer;
use crate::raft::group::api::ownership::Fence;
use crate::raft::group::state::context::Context;

impl Client {
    /// Returns the token of the fence, or the reply if no write may use it.
    pub(super) fn check_fence(&self, fence: Fence) -> Result<Index, Answer> {
        let Fence { kind, name, token } = fence;
        let held = self.claims.held.get(&ClaimKey { kind, name });
        match held.filter(|held| held.token == token && !held.release_requested) {
            Some(held) if held.until.is_some() => {
                Err(Answer::Refused("a claim with a TTL cannot fence a write"))
            }
            Some(held) if matches!(held.state, State::Valid | State::Suspended) => Ok(token),
            _ => Err(Answer::NotHeld),
        }
    }

    /// Replies to the writes under a fence whose claim was lost.
    pub(super) fn cancel_fenced(&mut self, cx: &mut Context, token: Index) {
        for id in self.jobs.fenced_by(token).collect::<alloc::vec::Vec<_>>() {
            if self.is_fenced_in_flight(id) {
                self.detach(cx, id, Answer::Unknown);
            } else {
                self.finish(cx, id, Answer::NotHeld);
            }
        }
    }

    /// Whether a job must be kept until its outcome is known, to hold back its fence's release.
    pub(super) fn is_fenced_in_flight(&self, id: JobId) -> bool {
        self.jobs
            .get(id)
            .is_some_and(|job| job.fence.is_some() && matches!(job.state, JobState::Sent(_)))
    }

    /// Replies to the caller of a job, which continues without it.
    pub(super) fn detach(&mut self, cx: &mut Context, id: JobId, reply: Answer) {
        let Some(job) = self.jobs.get_mut(id) else {
            return;
        };
        if let Some(pid) = job.pid.take() {
            self.claims.remove_pending(&pid, id);
        }
        if let Some(call) = job.call.take() {
            cx.reply(call, reply);
        }
    }
}
