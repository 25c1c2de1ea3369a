//! The range of a claim's own TTL.

use super::session::{minus_drift, with_margin};
use crate::raft::fsm::{MAX_TTL, MIN_TTL, Operation};
use crate::raft::group::api::command::Answer;

/// Turns the TTL that a holder requests into that for the state machine, which must outlast it.
/// Refuses a TTL that the state machine could not guarantee.
pub(super) fn add_margin(operation: &mut Operation) -> Result<(), Answer> {
    if let Operation::Acquire { ttl: Some(ttl), .. } | Operation::Renew { ttl, .. } = operation {
        if !(MIN_TTL..=minus_drift(MAX_TTL)).contains(ttl) {
            return Err(Answer::Refused(
                "a lock's TTL must be from 500 ms to 18 hours; to hold the lock for longer, renew \
                 it, or give it no TTL",
            ));
        }
        *ttl = with_margin(*ttl);
    }
    Ok(())
}
