//! Types for long-lived owners of work: the session lease, retained claims and fenced writes.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::raft::engine::entry::Index;
use crate::raft::fsm::{Kind, SessionId};
use crate::time::{Duration, Instant};

/// The period in which this node's session cannot have expired. The default covers nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SessionLease {
    /// The session.
    pub session: SessionId,
    /// Lease expiry, by the driver's clock.
    pub until: Instant,
    /// Minimum fencing token of a supervised child that starts now, or 0. Only a merge raises it.
    ///
    /// Read it before checking the lease of the child's partition. It is a committed revision, so
    /// any later owner of that partition then has a higher token.
    pub token_floor: Index,
    /// How long holders have after the expiry to stop their work.
    pub(crate) grace: Duration,
}

impl SessionLease {
    /// Creates a lease.
    pub const fn new(session: SessionId, until: Instant) -> Self {
        Self {
            session,
            until,
            token_floor: 0,
            grace: Duration::ZERO,
        }
    }

    /// Whether the local holder of `token` may act at `now`, provided that it has neither released
    /// nor lost its claim. Tokens and session IDs are both log indexes, so the claims of earlier
    /// sessions are not covered.
    pub fn covers(&self, token: Index, now: Instant) -> bool {
        token > self.session.0 && now < self.until
    }

    /// Whether the lease has run out so recently that the holder of `token` may still finish what
    /// it has begun. No other node can have its claim yet.
    pub fn is_in_grace(&self, token: Index, now: Instant) -> bool {
        token > self.session.0 && (self.until..self.until + self.grace).contains(&now)
    }
}

/// A local claim without a TTL, which must still be held when a write is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fence {
    /// The kind of the claim.
    pub kind: Kind,
    /// The name of the claim.
    pub name: Vec<u8>,
    /// The token of the claim.
    pub token: Index,
}

impl Fence {
    /// Creates a fence.
    pub const fn new(kind: Kind, name: Vec<u8>, token: Index) -> Self {
        Self { kind, name, token }
    }
}

/// How long a claim outlives the [`SessionLease`]. Meanwhile it is suspended, for any time. Only a
/// lock that may outlive its session is given up, after a minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Until the session ends.
    Session,
    /// Until another process may have held the claim. If the session ends, the claim is acquired
    /// again with a new token. Any of its tokens releases it.
    Reacquire,
    /// Like [`Reacquire`](Self::Reacquire), but lost when the Raft group advances its tokens. For the
    /// partition of a ring, whose handler gets a token only when it starts.
    UntilAdvance,
    /// Like [`Reacquire`](Self::Reacquire), for a holder that cannot be suspended: the claim is
    /// reported as [lost](crate::raft::group::Report::Lost) instead, and may still resume. A
    /// release with the token 0 prevents that, for a driver that no longer knows the token.
    Restore,
}

/// Options of a write request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RequestOptions {
    /// Applies the write only while this claim is held, and otherwise replies with
    /// [`NotHeld`](crate::raft::group::Answer::NotHeld). Once sent to the leader, the write does
    /// not time out. A fenced request does not wait for a claim to become free.
    pub fence: Option<Fence>,
    /// Retains the acquired claim when the lease expires. Ignored for a claim with a TTL.
    pub retention: Option<Retention>,
    /// Paces the write, and limits the keys with this prefix to 7/8 of the capacity that all other
    /// keys leave. The timeout limits the wait for capacity, not for earlier bulk writes.
    pub bulk_prefix: Option<Vec<u8>>,
    /// For a bulk write that is a part of a larger value: the size of the later parts, in bytes.
    ///
    /// Writes with fewer bytes to follow go first, and a part waits until the rest of its value fits
    /// into half of the capacity that other keys leave. One value can therefore always be
    /// completed. A part that has not had its turn at its timeout fails as if the store were full.
    pub bulk_following: usize,
    /// Lets a bulk write use all free capacity, because nobody will consume the earlier ones.
    pub bulk_fills: bool,
}

impl RequestOptions {
    /// Sets [`fence`](Self::fence).
    #[must_use]
    pub fn fenced(mut self, fence: Fence) -> Self {
        self.fence = Some(fence);
        self
    }

    /// Sets [`retention`](Self::retention).
    #[must_use]
    pub fn retained(mut self, retention: Retention) -> Self {
        self.retention = Some(retention);
        self
    }

    /// Sets [`bulk_prefix`](Self::bulk_prefix).
    #[must_use]
    pub fn bulk(mut self, prefix: impl Into<Vec<u8>>) -> Self {
        self.bulk_prefix = Some(prefix.into());
        self
    }

    /// Sets [`bulk_following`](Self::bulk_following).
    #[must_use]
    pub fn followed_by(mut self, bytes: usize) -> Self {
        self.bulk_following = bytes;
        self
    }

    /// Sets [`bulk_fills`](Self::bulk_fills).
    #[must_use]
    pub fn filling(mut self, fills: bool) -> Self {
        self.bulk_fills = fills;
        self
    }
}

/// A notification for the holder of a retained claim.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimEvent {
    /// The holder.
    pub pid: Arc<[u8]>,
    /// The kind of the claim.
    pub kind: Kind,
    /// The name of the claim.
    pub name: Vec<u8>,
    /// The token, which may be new when the claim resumes.
    pub token: Index,
    /// The new status.
    pub status: ClaimStatus,
}

/// Whether the holder of a retained claim may act.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimStatus {
    /// The lease expired. The holder must stop acting, but may keep its state.
    Suspended,
    /// The lease is valid again, and no other process has held the claim meanwhile.
    Resumed,
}

impl ClaimStatus {
    /// The tag of the message to the holder.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Suspended => "suspended",
            Self::Resumed => "resumed",
        }
    }
}
