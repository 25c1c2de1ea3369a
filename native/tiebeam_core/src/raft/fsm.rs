//! The deterministic replicated state machine: a key-value store, sessions, and claims (locks,
//! singletons and names).
//!
//! Every member applies the same commands in the same order, and so reaches the same state. The
//! state machine reads no clock: each command carries a timestamp from the proposing leader, and
//! the machine's time is the highest one seen. Deadlines therefore expire at the same entry on all
//! members. The leader proposes [`Operation::Tick`] if [`Machine::deadline`] passes without another
//! command.
//!
//! Clocks of different nodes are never compared. A new leader continues from the machine's time
//! using its own clock, so a leader change can delay a deadline but never advance it.

mod claim;
mod command;
mod session;
mod snapshot;
mod spelling;
mod store;
mod watch;

use alloc::vec::Vec;
use core::fmt;

pub use crate::bytes::DecodeError as SnapshotError;
pub use claim::{Claim, Claims, Kind, MAX_CLAIM_BYTES, MAX_CLAIMS, MAX_NAME_BYTES};
pub(super) use command::{ADVANCE, MAX_TOKEN};
pub use command::{Command, CommandError, Expect, MAX_KEY_BYTES, MAX_VALUE_BYTES, Operation};
pub use session::{MAX_OUTSTANDING, MAX_SESSIONS, MAX_TTL, MIN_TTL, SessionId, Sessions};
pub(crate) use spelling::fold;
pub use store::{MAX_STORE_BYTES, Store, Stored};
pub use watch::{MAX_WATCHES, WatchId, Watches};

use super::engine::entry::Index;
use super::engine::mutation::{Mutation, Mutations};
use crate::time::{Duration, Instant};

/// The reply to a command. Identical on all members, and for duplicates of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// The command succeeded. Contains the key's new revision, the claim's fencing token, or the
    /// session ID for [`Operation::Open`].
    Done(Index),
    /// The precondition failed. Read the key again before retrying.
    Differs {
        /// The revision of the key, 0 if the key does not exist.
        revision: Index,
    },
    /// Another session holds the claim. Wait until it is free, or give up.
    Held {
        /// The session that holds it.
        by: SessionId,
        /// The token of the claim.
        token: Index,
    },
    /// The claim is not, or no longer, held with this token. Stop the work that it protected.
    NotHeld,
    /// The session has ended or never existed. Its claims are gone; open a new one.
    NoSession,
    /// A late duplicate of a request whose reply the client has already acknowledged. Nothing
    /// changed.
    Stale,
    /// A limit would be exceeded. Nothing changed.
    Full(Limit),
    /// This version cannot decode the command. Nothing changed.
    Malformed,
}

/// A capacity limit of the state machine. The discriminants are stored in snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// [`MAX_SESSIONS`].
    Sessions = 0,
    /// [`MAX_OUTSTANDING`] of one session.
    Outstanding = 1,
    /// [`MAX_STORE_BYTES`].
    Store = 2,
    /// [`MAX_CLAIMS`] or [`MAX_CLAIM_BYTES`].
    Claims = 3,
}

impl Limit {
    /// All limits, indexed by discriminant.
    const ALL: [Self; 4] = [Self::Sessions, Self::Outstanding, Self::Store, Self::Claims];
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sessions => write!(f, "{MAX_SESSIONS} sessions"),
            Self::Outstanding => write!(f, "{MAX_OUTSTANDING} requests per session"),
            Self::Store => write!(f, "{MAX_STORE_BYTES} bytes of keys and values"),
            Self::Claims => write!(f, "{MAX_CLAIMS} claims with {MAX_CLAIM_BYTES} bytes"),
        }
    }
}

/// A state change. Identical on all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A key was set.
    Put {
        /// The key.
        key: Vec<u8>,
        /// Revision of the write.
        revision: Index,
    },
    /// A key was deleted.
    Deleted {
        /// The key.
        key: Vec<u8>,
        /// Revision of the deletion.
        revision: Index,
    },
    /// A claim was granted, or its value was updated.
    Claimed {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The holder, the token and the value.
        claim: Claim,
    },
    /// A claim was freed: it was released, its TTL expired, or its session ended.
    Freed {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The former claim.
        claim: Claim,
    },
    /// A session expired or was closed, freeing all its claims.
    Ended {
        /// The session.
        session: SessionId,
    },
}

/// The replicated state machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Machine {
    /// Revision of the last applied command: its log index, unless revisions were advanced.
    applied: Index,
    /// Highest timestamp of any applied command.
    time: Instant,
    store: Store,
    sessions: Sessions,
    claims: Claims,
    mutations: Mutations,
}

impl Machine {
    /// Creates an empty state machine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the disabled rule. Must be called again on a replacement machine.
    pub(super) fn switch(&mut self, mutations: Mutations) {
        self.mutations = mutations;
    }

    /// Lowers the capacity of the store. Must be called again on a replacement machine.
    pub(super) fn set_store_capacity(&mut self, bytes: usize) {
        self.store.set_capacity(bytes);
    }

    /// Applies the command at `index`, and appends its changes to `changes`. Indexes must increase,
    /// with gaps for entries that are not commands.
    ///
    /// Revisions, tokens and session IDs are log indexes, unless a leader has advanced them beyond
    /// the log. They then count commands from there.
    pub fn apply(&mut self, index: Index, command: &[u8], changes: &mut Vec<Change>) -> Reply {
        let index = index.max(self.applied.saturating_add(1));
        self.applied = index;
        let Ok(command) = Command::decode(command) else {
            return Reply::Malformed;
        };
        self.time = self.time.max(command.time);
        self.expire(changes);
        match command.operation {
            Operation::Tick => {
                self.applied = command.advances_to().unwrap_or(0).max(index);
                Reply::Done(index)
            }
            Operation::Open { ttl } => match self.sessions.open(index, self.time, ttl) {
                Ok(()) => Reply::Done(index),
                Err(limit) => Reply::Full(limit),
            },
            operation => self.perform(
                index,
                (command.session, command.number, command.known),
                operation,
                changes,
            ),
        }
    }

    /// Executes a session's operation, deduplicating retries (dissertation, 6.3).
    fn perform(
        &mut self,
        index: Index,
        (session, number, known): (SessionId, u64, u64),
        operation: Operation,
        changes: &mut Vec<Change>,
    ) -> Reply {
        match self.sessions.begin(session, number, known, self.time) {
            Ok(None) => {}
            Ok(Some(_)) if self.mutations.contains(Mutation::RepliesForgotten) => {}
            Ok(Some(cached)) => return cached,
            Err(refusal) => return refusal,
        }
        let reply = match operation {
            Operation::Tick | Operation::Open { .. } | Operation::KeepAlive => Reply::Done(index),
            Operation::Close => {
                self.close_session(session, changes);
                return Reply::Done(index);
            }
            Operation::Put { key, value, expect } => {
                self.store.put(index, key, value, &expect, changes)
            }
            Operation::Delete { key, expect } => self.store.delete(index, key, &expect, changes),
            Operation::Acquire {
                kind,
                name,
                value,
                ttl,
            } => {
                let until = ttl.map(|ttl| self.time + ttl.clamp(MIN_TTL, MAX_TTL));
                let claim = Claim {
                    owner: session,
                    token: index,
                    until,
                    value,
                };
                self.claims.acquire(kind, name, claim, changes)
            }
            Operation::Renew {
                kind,
                name,
                token,
                ttl,
            } => {
                let until = self.time + ttl.clamp(MIN_TTL, MAX_TTL);
                self.claims.renew(kind, &name, session, token, until)
            }
            Operation::Release { kind, name, token } => {
                let token = match self.claims.get(kind, &name) {
                    Some(held) if self.mutations.contains(Mutation::ReleaseWithoutToken) => {
                        held.token
                    }
                    _ => token,
                };
                self.claims.release(kind, name, session, token, changes)
            }
            Operation::Update {
                kind,
                name,
                token,
                value,
            } => {
                let held = (session, token);
                self.claims.update(kind, name, held, value, changes)
            }
        };
        self.sessions.finish(session, number, reply);
        reply
    }

    fn expire(&mut self, changes: &mut Vec<Change>) {
        self.claims.expire(self.time, changes);
        while let Some(session) = self.sessions.expired(self.time) {
            self.close_session(session, changes);
        }
    }

    fn close_session(&mut self, session: SessionId, changes: &mut Vec<Change>) {
        if self.sessions.close(session) {
            self.claims.free_all(session, changes);
            changes.push(Change::Ended { session });
        }
    }

    /// Revision of the last applied command.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The machine's time.
    pub fn time(&self) -> Instant {
        self.time
    }

    /// The next session or claim expiry, in the machine's time.
    pub fn deadline(&self) -> Option<Instant> {
        match (self.sessions.deadline(), self.claims.deadline()) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// The keys and their values.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The open sessions.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The claims that are held.
    pub fn claims(&self) -> &Claims {
        &self.claims
    }
}

/// A leader's timestamp source, which continues from the machine's time using the leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    base: Instant,
    since: Instant,
}

impl Stamp {
    /// Creates the source for a leader that takes over at `now`, when the machine's time is `time`.
    pub fn new(time: Instant, now: Instant) -> Self {
        Self {
            base: time,
            since: now,
        }
    }

    /// The machine's time at `now`.
    pub fn at(&self, now: Instant) -> Instant {
        self.base + now.since(self.since)
    }

    /// Converts the machine's time to the leader's clock.
    pub fn due(&self, time: Instant) -> Instant {
        let wait: Duration = time.since(self.base);
        self.since + wait
    }
}

#[cfg(test)]
mod tests;
