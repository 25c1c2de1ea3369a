//! Client sessions, which deduplicate retried commands (dissertation, 6.3).
//!
//! A session is identified by the log index that opened it, and each of its commands has a sequence
//! number. The state machine caches each reply until the client acknowledges it. A duplicate, which
//! a new leader may find in its log, gets the cached reply and is not executed again.

use alloc::collections::{BTreeMap, BTreeSet};
use core::fmt;

use super::snapshot::StoredSession;
use super::{Limit, Reply};
use crate::raft::engine::entry::Index;
use crate::time::{Duration, Instant};

/// Maximum number of sessions: one per node, plus those left by earlier node instances. Every
/// snapshot contains all sessions and their cached replies.
pub const MAX_SESSIONS: usize = 1024;

/// Maximum number of cached replies per session, and thus of its requests in flight.
pub const MAX_OUTSTANDING: usize = 1024;

/// Minimum TTL of a session or lock: long enough for a few elections.
pub const MIN_TTL: Duration = Duration::from_millis(500);

/// Maximum TTL of a session or lock: one day.
pub const MAX_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// A session ID: the log index that opened the session. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SessionId(pub Index);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {}", self.0)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Session {
    ttl: Duration,
    until: Instant,
    /// Lowest sequence number whose reply the client may still need.
    known: u64,
    replies: BTreeMap<u64, Reply>,
}

/// All sessions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sessions {
    open: BTreeMap<SessionId, Session>,
    /// Session expiry times, earliest first.
    expiries: BTreeSet<(Instant, SessionId)>,
}

impl Sessions {
    /// The number of open sessions.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// The longest TTL of any open session.
    pub(crate) fn longest_ttl(&self) -> Duration {
        let ttls = self.open.values().map(|session| session.ttl);
        ttls.max().unwrap_or(Duration::ZERO)
    }

    /// Whether the session is open.
    pub fn contains(&self, session: SessionId) -> bool {
        self.open.contains_key(&session)
    }

    pub(super) fn open(&mut self, index: Index, time: Instant, ttl: Duration) -> Result<(), Limit> {
        if self.open.len() >= MAX_SESSIONS {
            return Err(Limit::Sessions);
        }
        let ttl = ttl.clamp(MIN_TTL, MAX_TTL);
        let session = Session {
            ttl,
            until: time + ttl,
            known: 0,
            replies: BTreeMap::new(),
        };
        self.expiries.insert((session.until, SessionId(index)));
        self.open.insert(SessionId(index), session);
        Ok(())
    }

    /// Admits a command from `session`. Returns the cached reply for a duplicate, or an error if
    /// the command cannot run.
    pub(super) fn begin(
        &mut self,
        session: SessionId,
        number: u64,
        known: u64,
        time: Instant,
    ) -> Result<Option<Reply>, Reply> {
        let id = session;
        let Some(session) = self.open.get_mut(&id) else {
            return Err(Reply::NoSession);
        };
        self.expiries.remove(&(session.until, id));
        session.until = session.until.max(time + session.ttl);
        self.expiries.insert((session.until, id));
        if known > session.known {
            session.known = known;
            session.replies = session.replies.split_off(&known);
        }
        if number < session.known {
            return Err(Reply::Stale);
        }
        if let Some(&reply) = session.replies.get(&number) {
            return Ok(Some(reply));
        }
        if session.replies.len() >= MAX_OUTSTANDING {
            return Err(Reply::Full(Limit::Outstanding));
        }
        Ok(None)
    }

    pub(super) fn finish(&mut self, session: SessionId, number: u64, reply: Reply) {
        if let Some(session) = self.open.get_mut(&session) {
            session.replies.insert(number, reply);
        }
    }

    /// Returns the cached reply to a request. `None` if there is none, or if the client has
    /// acknowledged it.
    pub fn reply(&self, session: SessionId, number: u64) -> Option<Reply> {
        self.open.get(&session)?.replies.get(&number).copied()
    }

    /// All sessions, in order.
    pub(super) fn stored(&self) -> impl Iterator<Item = StoredSession> {
        self.open.iter().map(|(&id, session)| StoredSession {
            id,
            ttl: session.ttl,
            until: session.until,
            known: session.known,
            replies: session
                .replies
                .iter()
                .map(|(&number, &reply)| (number, reply))
                .collect(),
        })
    }

    /// Adds a session from a snapshot. Returns false if it is out of order or exceeds a limit.
    #[must_use]
    pub(super) fn restore(&mut self, retained: StoredSession) -> bool {
        let is_sorted = self
            .open
            .last_key_value()
            .is_none_or(|(&last, _)| last < retained.id)
            && retained.replies.is_sorted_by(|a, b| a.0 < b.0)
            && retained
                .replies
                .first()
                .is_none_or(|&(number, _)| number >= retained.known);
        let fits = self.open.len() < MAX_SESSIONS && retained.replies.len() <= MAX_OUTSTANDING;
        self.expiries.insert((retained.until, retained.id));
        let session = Session {
            ttl: retained.ttl,
            until: retained.until,
            known: retained.known,
            replies: retained.replies.into_iter().collect(),
        };
        self.open.insert(retained.id, session);
        is_sorted && fits
    }

    pub(super) fn close(&mut self, session: SessionId) -> bool {
        let closed = self.open.remove(&session);
        closed.is_some_and(|closed| self.expiries.remove(&(closed.until, session)))
    }

    /// The first session that has expired by `time`.
    pub(super) fn expired(&self, time: Instant) -> Option<SessionId> {
        self.expiries
            .first()
            .filter(|(until, _)| *until <= time)
            .map(|&(_, session)| session)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.expiries.first().map(|&(until, _)| until)
    }
}
