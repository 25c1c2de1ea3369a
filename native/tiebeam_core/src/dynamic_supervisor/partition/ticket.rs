//! Tickets, which keep a late start or termination from being carried out.
//!
//! A node that stalls may find requests in its mailbox that their callers have since sent to its
//! successor. Without voters it cannot even tell that it has one. So a caller first fetches a
//! ticket, and sends its request with the ticket's [validity](Ticket::validity). The owner refuses
//! the request once that has passed, and the caller sends it elsewhere only after that. Each
//! measures on its own clock.

use super::mutation::Mutation;
use super::{Partition, Request};
use crate::time::{Duration, Instant};

/// Shorter than any failover, so that it delays no caller.
const MIN_VALIDITY: Duration = Duration::from_secs(1);

/// A reading of one partition's clock. No other partition or later owner accepts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    issuer: u64,
    issued: Instant,
}

impl Ticket {
    /// Returns how long a ticket is valid, given the round trip that fetched it and the time until
    /// the caller gives up. The request will wait in the same queues as that round trip.
    pub fn validity(round_trip: Duration, remaining: Duration) -> Duration {
        round_trip.times(4).max(MIN_VALIDITY).min(remaining)
    }

    /// Encodes the ticket. Only its issuer reads the bytes.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.issuer) << 64 | u128::from(self.issued.as_micros())).to_be_bytes()
    }

    /// Decodes a ticket. Invalid bytes result in one that is refused.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let number = bytes.try_into().map_or(u128::MAX, u128::from_be_bytes);
        Self {
            issuer: (number >> 64) as u64,
            issued: Instant::from_micros(number as u64),
        }
    }
}

impl Partition {
    pub(super) fn issue_ticket(&self) -> Ticket {
        Ticket {
            issuer: self.settings.seed,
            issued: self.now,
        }
    }

    /// Returns a request without its ticket, or `None` if it is late.
    pub(super) fn check_ticket<'a>(&self, mut request: &'a Request) -> Option<&'a Request> {
        while let Request::Expiring(ticket, validity, inner) = request {
            let is_valid = ticket.issuer == self.settings.seed
                && ticket.issued <= self.now
                && self.now.since(ticket.issued) < *validity;
            if !is_valid && !self.has_mutation(Mutation::AcceptsLateRequests) {
                return None;
            }
            request = inner;
        }
        Some(request)
    }
}
