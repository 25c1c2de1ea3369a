//! This node's client session, which assigns sequence numbers to its commands (dissertation, 6.3).

use alloc::collections::{BTreeMap, VecDeque};

use crate::raft::engine::entry::Index;
use crate::raft::fsm::{Operation, SessionId};
use crate::time::{Duration, Instant};

/// Maximum number of tracked open requests, and of tracked keepalives. Each retry has its own
/// number.
const MAX_REMEMBERED: usize = 16;

/// Number of TTLs that a session may be idle before keepalives stop.
const MAX_IDLE_TTLS: u64 = 20;

/// Time reserved for stopping a process before another node can acquire its claim.
const STOP_TIME: Duration = Duration::from_millis(100);

/// A session, or the attempt to open one.
#[derive(Debug)]
pub(super) struct Session {
    ttl: Duration,
    open: Option<Open>,
    /// Open requests in flight, with their send times.
    pending_opens: VecDeque<(u64, Instant)>,
}

#[derive(Debug)]
struct Open {
    id: SessionId,
    /// Earliest possible session expiry, by the local clock.
    until: Instant,
    /// See [`SessionLease::token_floor`](crate::raft::group::SessionLease::token_floor). The
    /// next session needs none, because its claims are granted later.
    token_floor: Index,
    /// The next sequence number.
    next: u64,
    /// When a job last used the session.
    last_used: Instant,
    /// When the first job since the last applied command was sent.
    unanswered_since: Option<Instant>,
    /// Keepalives in flight, with their send times.
    keepalives: BTreeMap<u64, Instant>,
}

impl Session {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            open: None,
            pending_opens: VecDeque::new(),
        }
    }

    /// The session, if it is open.
    pub(super) fn id(&self) -> Option<SessionId> {
        self.open.as_ref().map(|open| open.id)
    }

    /// Earliest possible session expiry, by the local clock.
    pub(super) fn until(&self) -> Instant {
        self.open.as_ref().map_or(Instant::ZERO, |open| open.until)
    }

    pub(super) fn token_floor(&self) -> Index {
        self.open.as_ref().map_or(0, |open| open.token_floor)
    }

    pub(super) fn raise_token_floor(&mut self, floor: Index) {
        if let Some(open) = &mut self.open {
            open.token_floor = open.token_floor.max(floor);
        }
    }

    /// Grace period for claim holders to stop their work before others may acquire the claims.
    pub(super) fn grace_period(&self) -> Duration {
        Duration::from_micros(self.ttl.as_micros() / 8)
    }

    /// How long a callback may run on after the lease has ended: the margin, less the time to stop
    /// its process.
    pub(super) fn callback_grace(&self) -> Duration {
        let grace = self
            .margin()
            .as_micros()
            .saturating_sub(STOP_TIME.as_micros());
        Duration::from_micros(grace).max(self.grace_period())
    }

    /// Time between local session expiry and the earliest expiry in the state machine.
    pub(super) fn margin(&self) -> Duration {
        Duration::from_micros(self.ttl.as_micros() - minus_drift(self.ttl).as_micros())
    }

    /// The keepalive interval. The rest of the lease outlasts the replacement of a hung leader.
    pub(super) fn period(&self) -> Duration {
        Duration::from_micros(self.ttl.as_micros() / 4)
    }

    /// The next sequence number.
    pub(super) fn next(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.next)
    }

    /// Allocates a sequence number.
    pub(super) fn number(&mut self) -> Option<(SessionId, u64)> {
        let open = self.open.as_mut()?;
        open.next += 1;
        Some((open.id, open.next - 1))
    }

    pub(super) fn next_job_number(&mut self, now: Instant) -> Option<u64> {
        let (_, number) = self.number()?;
        let open = self.open.as_mut()?;
        open.last_used = now;
        open.unanswered_since.get_or_insert(now);
        Some(number)
    }

    pub(super) fn next_keepalive_number(&mut self, now: Instant) -> Option<(SessionId, u64)> {
        let (id, number) = self.number()?;
        let keepalives = &mut self.open.as_mut()?.keepalives;
        keepalives.insert(number, now);
        if keepalives.len() > MAX_REMEMBERED {
            keepalives.pop_first();
        }
        Some((id, number))
    }

    /// Whether the session has been unused for long enough to let it expire.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        let idle = Duration::from_micros(self.ttl.as_micros().saturating_mul(MAX_IDLE_TTLS));
        let open = self.open.as_ref();
        open.is_none_or(|open| now.since(open.last_used) >= idle)
    }

    /// Send time of the latest open request, if any.
    pub(super) fn requested_at(&self) -> Option<Instant> {
        self.pending_opens.back().map(|&(_, at)| at)
    }

    /// Since when this node has been sending jobs or open requests, and has seen none applied.
    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        match &self.open {
            Some(open) => open.unanswered_since,
            None => self.pending_opens.front().map(|&(_, at)| at),
        }
    }

    /// Records that a command of the session was applied.
    pub(super) fn record_answer(&mut self) {
        if let Some(open) = &mut self.open {
            open.unanswered_since = None;
        }
    }

    /// Creates an open request, identified in the log by `number`.
    pub(super) fn opening(&mut self, now: Instant, number: u64) -> Operation {
        self.pending_opens.push_back((number, now));
        if self.pending_opens.len() > MAX_REMEMBERED {
            self.pending_opens.pop_front();
        }
        Operation::Open { ttl: self.ttl }
    }

    /// Send time of an open request. `None` if this node instance did not send it.
    pub(super) fn opening_sent(&self, number: u64) -> Option<Instant> {
        let mut pending_opens = self.pending_opens.iter();
        pending_opens
            .find(|(known, _)| *known == number)
            .map(|&(_, at)| at)
    }

    /// Starts a session that was requested at `sent`.
    pub(super) fn opened(&mut self, id: SessionId, sent: Instant, now: Instant) {
        self.pending_opens.clear();
        self.open = Some(Open {
            id,
            until: sent + minus_drift(self.ttl),
            token_floor: 0,
            next: 1,
            last_used: now,
            unanswered_since: None,
            keepalives: BTreeMap::new(),
        });
    }

    /// Renews the session after a command sent at `sent` was applied.
    pub(super) fn renew(&mut self, sent: Instant) {
        let validity = minus_drift(self.ttl);
        if let Some(open) = &mut self.open {
            open.until = open.until.max(sent + validity);
        }
    }

    /// Renews the session if `number` identifies a keepalive. Returns its send time.
    pub(super) fn on_keepalive_ack(&mut self, number: u64) -> Option<Instant> {
        let open = self.open.as_mut()?;
        let sent = open.keepalives.remove(&number)?;
        open.keepalives = open.keepalives.split_off(&number);
        self.renew(sent);
        Some(sent)
    }

    /// Takes the session of a client whose clock started `elapsed` earlier.
    pub(super) fn inherit(&mut self, previous: &mut Self, elapsed: Duration) {
        self.open = previous.open.take().map(|open| Open {
            until: Instant::from_micros(open.until.as_micros().saturating_sub(elapsed.as_micros())),
            last_used: Instant::ZERO,
            unanswered_since: None,
            keepalives: BTreeMap::new(),
            ..open
        });
    }

    pub(super) fn close(&mut self) {
        self.open = None;
    }
}

/// The portion of a duration that is guaranteed when another node measures it. A quarter is
/// reserved for clock drift, as with leases.
pub(super) fn minus_drift(span: Duration) -> Duration {
    Duration::from_micros(span.as_micros() / 4 * 3)
}

/// The duration to request so that at least `span` is guaranteed.
pub(super) fn with_margin(span: Duration) -> Duration {
    Duration::from_micros(span.as_micros().div_ceil(3).saturating_mul(4))
}
