//! A member's commit and applied indexes never decrease while it runs, and its term never decreases
//! even across restarts. Purged ≤ snapshot ≤ applied ≤ committed ≤ last always holds. A leader only
//! commits entries from its own term by counting replicas (3.6.2).

use tiebeam_core::raft::{Role, Status};

use crate::raft::Violation;

#[derive(Debug, Default, Clone, Copy)]
pub(in crate::raft) struct Progress {
    term: u64,
    commit: u64,
    applied: u64,
    /// The term in which the member led at the last check.
    leader_term: Option<u64>,
}

impl Progress {
    /// Checks the status and applied index of `member`. `committed` is the term of the entry at its
    /// commit index, if the log still has it.
    pub(in crate::raft) fn check_status(
        &mut self,
        member: usize,
        status: Status,
        applied: u64,
        committed: Option<u64>,
    ) -> Result<(), Violation> {
        let counts = self.leader_term == Some(status.term) && status.commit > self.commit;
        self.leader_term = (status.role == Role::Leader).then_some(status.term);
        if self.leader_term.is_some() && counts && committed.is_some_and(|term| term != status.term)
        {
            return Err(Violation {
                property: "a leader commits only entries from its term",
                seen: format!(
                    "member {member} reports {status:?}, but that entry is from another term"
                ),
            });
        }
        let regressed =
            status.term < self.term || status.commit < self.commit || applied < self.applied;
        if regressed || applied > status.commit || status.commit > status.last {
            return Err(Violation {
                property: "monotonic progress",
                seen: format!(
                    "member {member} reports {status:?} and has applied {applied}, after {self:?}"
                ),
            });
        }
        (self.term, self.commit, self.applied) = (status.term, status.commit, applied);
        Ok(())
    }

    /// Checks that `member` may write a snapshot and remove the entries up to `purged`.
    pub(in crate::raft) fn writes(
        member: usize,
        purged: u64,
        snapshot: u64,
        applied: u64,
    ) -> Result<(), Violation> {
        if purged <= snapshot && snapshot <= applied {
            return Ok(());
        }
        Err(Violation {
            property: "purged, snapshot, applied",
            seen: format!(
                "member {member} has a snapshot of {snapshot}, purged {purged} and has applied \
                 {applied}"
            ),
        })
    }

    /// Resets after a restart, with the persisted term.
    pub(in crate::raft) fn restarted(&mut self, term: u64) {
        *self = Self {
            term,
            ..Self::default()
        };
    }
}

#[cfg(test)]
fn status(role: Role, term: u64, commit: u64) -> Status {
    Status {
        role,
        term,
        leader: None,
        commit,
        last: 5,
    }
}

#[test]
fn commit_regression_is_detected() {
    let status = |term, commit| status(Role::Follower, term, commit);
    let mut progress = Progress::default();
    assert!(progress.check_status(1, status(1, 3), 3, None).is_ok());
    assert!(progress.check_status(1, status(1, 2), 2, None).is_err());
    assert!(progress.check_status(1, status(0, 3), 3, None).is_err());
    assert!(progress.check_status(1, status(1, 6), 3, None).is_err());
    assert!(progress.check_status(1, status(1, 4), 5, None).is_err());
    progress.restarted(1);
    assert!(progress.check_status(1, status(1, 0), 0, None).is_ok());
}

#[test]
fn old_term_commit_is_detected() {
    let check = |committed| {
        let mut progress = Progress::default();
        let followed = progress.check_status(1, status(Role::Follower, 2, 1), 1, Some(1));
        let elected = progress.check_status(1, status(Role::Leader, 3, 2), 2, Some(2));
        assert!(followed.is_ok() && elected.is_ok());
        progress.check_status(1, status(Role::Leader, 3, 4), 2, committed)
    };
    assert!(check(Some(3)).is_ok() && check(Some(2)).is_err());
}

#[test]
fn excess_compaction_is_detected() {
    assert!(Progress::writes(1, 2, 3, 4).is_ok());
    assert!(Progress::writes(1, 4, 3, 4).is_err());
    assert!(Progress::writes(1, 2, 5, 4).is_err());
}
