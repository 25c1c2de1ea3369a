//! State machine safety and leader completeness (dissertation, figure 3.2). Every applied entry
//! must also be persisted on a quorum of the active configuration, or of both halves of a joint
//! one.
//!
//! Completeness depends on the term in which an entry was committed. The term of the first member
//! seen applying the entry is an upper bound for it. A member that belatedly wins an older term may
//! lack the entry, which is harmless.

use tiebeam_core::raft::{Entry, Payload};

use crate::raft::Violation;

#[derive(Debug)]
struct Commit {
    term: u64,
    payload: Payload,
    /// The term of the first member that applied the entry.
    applied_in_term: u64,
    /// State machine digest after applying the entry.
    digest: u64,
}

#[derive(Debug, Default)]
pub(in crate::raft) struct Commits {
    commits: Vec<Commit>,
}

impl Commits {
    /// Records and checks that `member` applied `entry` in `term`. `majority` is whether a quorum
    /// has persisted the entry. Returns whether this member is the first to apply it.
    pub(in crate::raft) fn applied(
        &mut self,
        (member, term): (usize, u64),
        entry: &Entry,
        majority: bool,
    ) -> Result<bool, Violation> {
        let at = entry.index as usize - 1;
        if let Some(known) = self.commits.get(at) {
            if (known.term, &known.payload) == (entry.term, &entry.payload) {
                return Ok(false);
            }
            return Err(Violation {
                property: "state-machine safety",
                seen: format!(
                    "member {member} applied a divergent entry at index {}",
                    entry.index
                ),
            });
        }
        if at != self.commits.len() {
            return Err(Violation {
                property: "state-machine safety",
                seen: format!("member {member} applied entry {} out of order", entry.index),
            });
        }
        self.commits.push(Commit {
            term: entry.term,
            payload: entry.payload.clone(),
            applied_in_term: term,
            digest: 0,
        });
        if majority {
            return Ok(true);
        }
        Err(Violation {
            property: "committed on a quorum",
            seen: format!(
                "member {member} applied entry {}, which no quorum has persisted",
                entry.index
            ),
        })
    }

    /// Records that the state machine of `member` has digest `digest` at the committed `index`,
    /// after either applying that entry or installing a snapshot.
    pub(in crate::raft) fn record_digest(
        &mut self,
        member: usize,
        index: u64,
        digest: u64,
        first: bool,
    ) -> Result<(), Violation> {
        let commit = (index as usize)
            .checked_sub(1)
            .and_then(|at| self.commits.get_mut(at));
        match commit {
            Some(commit) if first => commit.digest = digest,
            Some(commit) if commit.digest == digest => {}
            _ => {
                return Err(Violation {
                    property: "state-machine safety",
                    seen: format!("member {member} has divergent state at index {index}"),
                });
            }
        }
        Ok(())
    }

    /// Checks the log of `member` on its election in `term`. `contains` returns whether the log
    /// contains an entry with a given index and term.
    pub(in crate::raft) fn elected(
        &self,
        member: usize,
        term: u64,
        contains: impl Fn(u64, u64) -> bool,
    ) -> Result<(), Violation> {
        let Some(at) = self
            .commits
            .iter()
            .rposition(|commit| commit.applied_in_term < term)
        else {
            return Ok(());
        };
        if contains(at as u64 + 1, self.commits[at].term) {
            return Ok(());
        }
        Err(Violation {
            property: "leader completeness",
            seen: format!(
                "member {member} was elected in term {term} without the committed entry {}",
                at + 1
            ),
        })
    }

    /// The term of a committed entry; 0 if there is none.
    pub(in crate::raft) fn term(&self, index: u64) -> u64 {
        let at = index.checked_sub(1);
        let commit = at.and_then(|at| self.commits.get(at as usize));
        commit.map_or(0, |commit| commit.term)
    }

    pub(in crate::raft) fn count(&self) -> u64 {
        self.commits.len() as u64
    }
}

#[test]
fn commit_violations_are_detected() {
    let entry = |index, term| Entry {
        index,
        term,
        payload: Payload::Noop,
    };
    let mut commits = Commits::default();
    assert_eq!(commits.applied((1, 1), &entry(1, 1), true), Ok(true));
    assert_eq!(
        commits.applied((2, 1), &entry(1, 1), false),
        Ok(false),
        "only the first one needs its majority"
    );
    assert!(commits.applied((2, 2), &entry(1, 2), true).is_err());
    assert!(commits.applied((2, 2), &entry(3, 2), true).is_err());
    assert!(
        commits.record_digest(1, 1, 5, true).is_ok()
            && commits.record_digest(2, 1, 5, false).is_ok()
    );
    assert!(
        commits.record_digest(2, 1, 6, false).is_err()
            && commits.record_digest(2, 0, 5, false).is_err()
    );
    assert!(commits.elected(2, 2, |_, _| false).is_err());
    assert!(
        commits.elected(2, 1, |_, _| false).is_ok(),
        "it was committed in term 1"
    );
    assert!(commits.elected(2, 2, |index, term| index == term).is_ok());
    assert!(commits.applied((1, 1), &entry(2, 1), false).is_err());
}
