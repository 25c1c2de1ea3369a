//! Election safety: at most one leader per term (dissertation, figure 3.2).

use std::collections::BTreeMap;

use crate::raft::Violation;

#[derive(Debug, Default)]
pub(in crate::raft) struct Elections {
    leaders: BTreeMap<u64, usize>,
}

impl Elections {
    /// Records that `member` leads in `term`. Returns whether that is new.
    pub(in crate::raft) fn record_leader(
        &mut self,
        member: usize,
        term: u64,
    ) -> Result<bool, Violation> {
        match self.leaders.insert(term, member) {
            None => Ok(true),
            Some(before) if before == member => Ok(false),
            Some(before) => Err(Violation {
                property: "election safety",
                seen: format!("members {before} and {member} both lead in term {term}"),
            }),
        }
    }

    pub(in crate::raft) fn count(&self) -> u64 {
        self.leaders.len() as u64
    }
}

#[test]
fn duplicate_leaders_are_detected() {
    let mut elections = Elections::default();
    assert_eq!(elections.record_leader(1, 1), Ok(true));
    assert_eq!(elections.record_leader(1, 1), Ok(false));
    assert_eq!(elections.record_leader(2, 2), Ok(true));
    assert!(elections.record_leader(1, 2).is_err());
}
