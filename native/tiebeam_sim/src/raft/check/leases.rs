//! At most one member holds the leader lease at any time, and its token never decreases
//! (dissertation, section 6.4.1).

use crate::raft::Violation;

#[derive(Debug, Default)]
pub(in crate::raft) struct Leases {
    latest: u64,
}

impl Leases {
    /// Checks the tokens of all members that could currently be queried.
    pub(in crate::raft) fn hold(
        &mut self,
        tokens: impl Iterator<Item = (usize, u64)>,
    ) -> Result<bool, Violation> {
        let mut holder = None;
        for (member, token) in tokens {
            if let Some((other, other_token)) = holder {
                return Err(Violation {
                    property: "one lease",
                    seen: format!(
                        "members {other} and {member} hold tokens {other_token} and {token} at once"
                    ),
                });
            }
            holder = Some((member, token));
        }
        let Some((member, token)) = holder else {
            return Ok(false);
        };
        if token < self.latest {
            return Err(Violation {
                property: "monotonic tokens",
                seen: format!("member {member} holds token {token} after {}", self.latest),
            });
        }
        self.latest = token;
        Ok(true)
    }
}

#[test]
fn lease_overlap_and_token_regression_are_detected() {
    let mut leases = Leases::default();
    assert_eq!(leases.hold([].into_iter()), Ok(false));
    assert_eq!(leases.hold([(1, 5)].into_iter()), Ok(true));
    assert!(leases.hold([(1, 5), (2, 6)].into_iter()).is_err());
    assert!(leases.hold([(2, 4)].into_iter()).is_err());
}
