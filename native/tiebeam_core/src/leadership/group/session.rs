//! The session of this node, which numbers its commands (dissertation, 6.3).

use alloc::collections::{BTreeMap, VecDeque};

use crate::leadership::machine::{Operation, SessionId};
use crate::time::{Duration, Instant};

/// The most openings, and the most commands that only keep a session alive, that are remembered. Each repetition has
/// another number.
const MAX_REMEMBERED: usize = 8;

/// How many of its own lifetimes a session may be idle before it is no longer kept alive.
const IDLE_LIVES: u64 = 20;

/// A session, or the attempt to open one.
#[derive(Debug)]
pub(super) struct Session {
    ttl: Duration,
    open: Option<Open>,
    /// The openings that are under way, and when each was sent.
    openings: VecDeque<(u64, Instant)>,
}

#[derive(Debug)]
struct Open {
    id: SessionId,
    /// The earliest end of the session, by this node's clock.
    until: Instant,
    /// The number of the next command.
    next: u64,
    /// When a job last used the session.
    used: Instant,
    /// The commands that only keep the session alive, and when each was sent.
    beats: BTreeMap<u64, Instant>,
}

impl Session {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            open: None,
            openings: VecDeque::new(),
        }
    }

    /// The session, if it is open.
    pub(super) fn id(&self) -> Option<SessionId> {
        self.open.as_ref().map(|open| open.id)
    }

    /// The earliest end of the session, by this node's clock.
    pub(super) fn until(&self) -> Instant {
        self.open.as_ref().map_or(Instant::ZERO, |open| open.until)
    }

    /// The time that holders of claims have to stop their work before others may get the claims.
    pub(super) fn pause(&self) -> Duration {
        Duration::from_micros(self.ttl.as_micros() / 8)
    }

    /// The time from the end of the session by this node's clock to its earliest end in the machine.
    pub(super) fn margin(&self) -> Duration {
        Duration::from_micros(self.ttl.as_micros() - certain(self.ttl).as_micros())
    }

    /// How often the session is kept alive.
    pub(super) fn period(&self) -> Duration {
        Duration::from_micros(self.ttl.as_micros() / 3)
    }

    /// The number of the next command.
    pub(super) fn next(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.next)
    }

    /// Numbers a command of the session.
    pub(super) fn number(&mut self) -> Option<(SessionId, u64)> {
        let open = self.open.as_mut()?;
        open.next += 1;
        Some((open.id, open.next - 1))
    }

    /// Numbers the command of a job.
    pub(super) fn number_job(&mut self, now: Instant) -> Option<u64> {
        let (_, number) = self.number()?;
        self.open.as_mut()?.used = now;
        Some(number)
    }

    /// Numbers a command that only keeps the session alive.
    pub(super) fn number_beat(&mut self, now: Instant) -> Option<(SessionId, u64)> {
        let (id, number) = self.number()?;
        let beats = &mut self.open.as_mut()?.beats;
        beats.insert(number, now);
        if beats.len() > MAX_REMEMBERED {
            beats.pop_first();
        }
        Some((id, number))
    }

    /// Whether no job has used the session for so long that it may end.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        let idle = Duration::from_micros(self.ttl.as_micros().saturating_mul(IDLE_LIVES));
        let open = self.open.as_ref();
        open.is_none_or(|open| now.since(open.used) >= idle)
    }

    /// When a session was last asked for; `None` if it was not.
    pub(super) fn asked(&self) -> Option<Instant> {
        self.openings.back().map(|&(_, at)| at)
    }

    /// Makes the command that opens a session. The log names it by `number`.
    pub(super) fn opening(&mut self, now: Instant, number: u64) -> Operation {
        self.openings.push_back((number, now));
        if self.openings.len() > MAX_REMEMBERED {
            self.openings.pop_front();
        }
        Operation::Open { ttl: self.ttl }
    }

    /// When this opening was sent; `None` if this life of the node did not send it.
    pub(super) fn opening_sent(&self, number: u64) -> Option<Instant> {
        let mut openings = self.openings.iter();
        openings
            .find(|(known, _)| *known == number)
            .map(|&(_, at)| at)
    }

    /// Begins a session that was asked for at `sent`.
    pub(super) fn opened(&mut self, id: SessionId, sent: Instant, now: Instant) {
        self.openings.clear();
        self.open = Some(Open {
            id,
            until: sent + certain(self.ttl),
            next: 1,
            used: now,
            beats: BTreeMap::new(),
        });
    }

    /// Prolongs the session after a command that was sent at `sent` appeared in the log.
    pub(super) fn prolong(&mut self, sent: Instant) {
        let lasts = certain(self.ttl);
        if let Some(open) = &mut self.open {
            open.until = open.until.max(sent + lasts);
        }
    }

    /// Prolongs the session if the command with this number only kept it alive. Returns whether it did.
    pub(super) fn beaten(&mut self, number: u64) -> bool {
        let Some(open) = &mut self.open else {
            return false;
        };
        let Some(sent) = open.beats.remove(&number) else {
            return false;
        };
        open.beats = open.beats.split_off(&number);
        self.prolong(sent);
        true
    }

    pub(super) fn end(&mut self) {
        self.open = None;
    }
}

/// The part of a span that is certainly left when another node measures it: a quarter is for clocks that run at
/// different rates, as with leases.
pub(super) fn certain(span: Duration) -> Duration {
    Duration::from_micros(span.as_micros() / 4 * 3)
}

/// The span to ask for, so that at least `span` of it is certain.
pub(super) fn with_margin(span: Duration) -> Duration {
    Duration::from_micros(span.as_micros().div_ceil(3).saturating_mul(4))
}
