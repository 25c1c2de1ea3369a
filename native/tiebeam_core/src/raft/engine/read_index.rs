//! Linearizable reads through ReadIndex (6.4). They reflect everything committed before the
//! request, without appending an entry.
//!
//! 1. The leader waits until the first entry of its term is committed.
//! 2. It records its commit index as the read index.
//! 3. A quorum replies to a message sent after the read arrived. Round numbers are never reused
//!    within a term, so a stale reply confirms nothing.
//! 4. The state machine applies the read index.

use super::consensus::{Refusal, RequestId};
use super::entry::Index;
use super::mutation::Mutation;
use super::replica::{MAX_WAITING, Replica, RoleState};

/// A read that no quorum has confirmed yet.
#[derive(Debug, Clone)]
pub(super) struct PendingRead {
    pub(super) request: RequestId,
    /// The read index, which must be applied first.
    index: Index,
    /// The first round whose replies confirm the read.
    round: u64,
}

impl Replica {
    pub(super) fn start_read(&mut self, request: RequestId) -> Result<(), Refusal> {
        let (commit, mutations) = (self.commit, self.mutations);
        let refusal = self.not_leader();
        let RoleState::Leader(leader) = &mut self.role else {
            return Err(refusal);
        };
        let waiting = leader.reads.len() + self.confirmed_reads.len();
        if waiting >= MAX_WAITING {
            return Err(Refusal::Busy { waiting });
        }
        if mutations.contains(Mutation::LocalReads) {
            self.confirmed_reads.push_back((request, 0));
            return Ok(());
        }
        let round = if mutations.contains(Mutation::ReadReusesRound) {
            leader.round
        } else {
            leader.round + 1
        };
        // Entries committed by earlier leaders precede this leader's first entry.
        leader.reads.push_back(PendingRead {
            request,
            index: commit.max(leader.first),
            round,
        });
        leader.heartbeat_due = true;
        self.confirm_reads();
        Ok(())
    }

    /// Confirms the reads whose round a quorum has acknowledged.
    pub(super) fn confirm_reads(&mut self) {
        let me = self.me();
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let others = &leader.others;
        let configuration = self.log.configuration();
        let confirmed = configuration.quorum_value(self.mutations, &self.lost, |member| {
            if member == me {
                u64::MAX
            } else {
                others
                    .get(&member)
                    .map_or(0, |progress| progress.acked_round)
            }
        });
        while let Some(read) = leader.reads.front() {
            if confirmed < Some(read.round) {
                break;
            }
            self.confirmed_reads.push_back((read.request, read.index));
            leader.reads.pop_front();
        }
    }
}
