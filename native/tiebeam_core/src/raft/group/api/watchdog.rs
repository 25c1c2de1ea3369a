//! What the core and a driver's watchdog tell each other.
//!
//! A stalled driver reports nothing, while the Raft group gives its claims to other nodes. Each
//! driver therefore has a watchdog, which only waits for the end of the
//! [`SessionLease`](crate::raft::group::SessionLease) and of each [`ClaimLease`], and then notifies
//! the holders. The core's own notifications pass through it, so that a holder gets each once.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::raft::engine::entry::Index;
use crate::raft::fsm::Kind;
use crate::time::Instant;

/// A local claim was granted, changed or given up.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseUpdate {
    /// The kind of the claim.
    pub kind: Kind,
    /// The name of the claim.
    pub name: Vec<u8>,
    /// `None` once the holder has released the claim, or has been told that it is lost.
    pub lease: Option<ClaimLease>,
}

/// When the holder of a claim must stop acting, and what it is told then.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClaimLease {
    /// The holder.
    pub pid: Arc<[u8]>,
    /// The latest token that the holder was given.
    pub token: Index,
    /// Expiry of the claim's own TTL. The claim also expires with the session lease.
    pub until: Option<Instant>,
    /// Whether an expiry suspends the claim. Otherwise it is lost.
    pub suspends: bool,
}

/// An expiry that the watchdog has reported to the holders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// The session lease ended at this time.
    Session(Instant),
    /// The TTL of the claim with this token has passed.
    Claim(Index),
}
