//! Membership changes one step at a time (dissertation, chapter 4). Consecutive configurations in a
//! log have intersecting quorums. No configuration follows an uncommitted one, or is appended by a
//! leader that has not committed an entry in its term (the bug found in 2015).

use tiebeam_core::raft::Configuration;

use crate::raft::Violation;

/// Checks that the leader `member` may append configuration `next` at index `at`. `current` has
/// been active since index `since`. `commit` is the leader's commit index, and `committed_in_term`
/// is whether it has committed an entry in its term.
pub(in crate::raft) fn changes(
    member: usize,
    (current, since): (&Configuration, u64),
    (next, at): (&Configuration, u64),
    (commit, committed_in_term): (u64, bool),
) -> Result<(), Violation> {
    let violation = |seen| {
        Err(Violation {
            property: "one membership change at a time",
            seen,
        })
    };
    if since > commit {
        return violation(format!(
            "member {member} changes the membership in entry {at} before the change in entry \
             {since} is committed"
        ));
    }
    if !committed_in_term {
        return violation(format!(
            "member {member} changes the membership in entry {at} before an entry of its term is \
             committed"
        ));
    }
    let same = |a: Vec<_>, b: Vec<_>| a == b;
    let (voters, outgoing): (Vec<_>, Vec<_>) = (next.voters().collect(), next.outgoing().collect());
    let is_valid = match (current.is_joint(), next.is_joint()) {
        (true, joint) => !joint && same(voters, current.voters().collect()),
        (false, true) => same(outgoing, current.voters().collect()),
        (false, false) => {
            let joined = next.voters().filter(|&voter| !current.votes(voter));
            let removed = current.voters().filter(|&voter| !next.votes(voter));
            joined.count() + removed.count() <= 1
        }
    };
    if is_valid {
        return Ok(());
    }
    violation(format!(
        "member {member} appends {next:?} after {current:?} in entry {at}"
    ))
}

#[test]
fn unsafe_configuration_change_is_detected() {
    use tiebeam_core::raft::MemberId;
    let ids = |numbers: &[u64]| numbers.iter().copied().map(MemberId).collect::<Vec<_>>();
    let plain = |voters| Configuration::new(ids(voters), []).unwrap();
    let joint = |voters, outgoing| Configuration::joint(ids(voters), ids(outgoing), []).unwrap();
    let (three, others) = (plain(&[1, 2, 3]), plain(&[1, 4, 5]));
    let both = joint(&[1, 4, 5], &[1, 2, 3]);
    let change = |current: &_, next: &_| changes(0, (current, 3), (next, 7), (5, true));
    assert!(change(&three, &plain(&[1, 2])).is_ok());
    assert!(change(&three, &others).is_err());
    assert!(change(&three, &both).is_ok() && change(&both, &others).is_ok());
    assert!(change(&both, &three).is_err() && change(&others, &both).is_err());
    assert!(changes(0, (&three, 6), (&plain(&[1, 2]), 7), (5, true)).is_err());
    assert!(changes(0, (&three, 3), (&plain(&[1, 2]), 7), (5, false)).is_err());
}
