//! Calls to the witness, which the driver performs.

use alloc::string::String;

use super::Seen;
use super::record::Record;
use crate::diagnostic::Diagnostic;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::state::State;
use crate::raft::group::{Group, Timer};
use crate::time::{Duration, Instant};

/// Interval between reads while nothing is due, and between a leader's renewals.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Delay after a failed call, and the poll interval while this node waits for the record.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum delay between a call and the next read, and the interval between checks of the rules.
const TICK: Duration = Duration::from_millis(100);

/// How long a call may take. The next one then starts, although this one may still take effect.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a lasting failure is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval before a different error is logged. If "connection refused" is logged at 0 s
/// and turns into "timeout" at 3 s, that is logged at 10 s instead of 60 s.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum length of an error message from the driver, in characters.
const MAX_ERROR_CHARS: usize = 1024;

const UNREADABLE: &str = "its record has an unknown format; upgrade this node, or delete the \
                          record while all nodes are stopped";

/// A call to the witness. The driver performs it without blocking, and passes the result to
/// [`Cluster::witness_replied`](crate::Cluster::witness_replied).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WitnessCall {
    /// The call's ID. Echoed with the reply.
    pub id: u64,
    /// When the driver should cancel the call. It need not report that.
    pub timeout: Duration,
    /// The swap to perform, or `None` for a read.
    pub swap: Option<WitnessSwap>,
}

/// An atomic compare-and-swap of the witness's record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WitnessSwap {
    /// The record that must be stored, or `None` if there must be none.
    pub expected: Option<String>,
    /// Its replacement, whose age starts from zero.
    pub record: String,
}

/// The result of a [`WitnessCall`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WitnessReply {
    /// A read found no record.
    Empty,
    /// A read found this record, and the time since its swap by the witness's clock.
    Found(String, Duration),
    /// The swap is durable: no failover of the witness can undo it. Unlike this, a read proves
    /// nothing.
    Swapped,
    /// The swap found another record than it expected.
    Conflict,
    /// The call failed for this reason. A swap may have been applied, or may be later.
    Failed(String),
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    last_id: u64,
    pending: Option<Pending>,
    /// The pending call, until the driver takes it.
    outbox: Option<WitnessCall>,
    /// When the last call ended.
    ended_at: Option<Instant>,
    /// Why the calls fail, until they succeed again.
    pub(super) error: Option<String>,
    pub(super) failed_at: Option<Instant>,
    /// The last error in the log, and since when.
    logged: Option<(Instant, String)>,
}

#[derive(Debug)]
struct Pending {
    sent_at: Instant,
    /// The record that a swap writes.
    record: Option<Record>,
}

impl Calls {
    /// A reply to an earlier core must not match, so the IDs start at random.
    pub(super) fn new(instance: u64) -> Self {
        Self {
            last_id: instance >> 8,
            ..Self::default()
        }
    }

    fn start(&mut self, now: Instant, swap: Option<(Option<String>, Record)>) {
        self.last_id += 1;
        let record = swap.as_ref().map(|(_, record)| record.clone());
        self.pending = Some(Pending {
            sent_at: now,
            record,
        });
        self.outbox = Some(WitnessCall {
            id: self.last_id,
            timeout: CALL_TIMEOUT,
            swap: swap.map(|(expected, record)| WitnessSwap {
                expected,
                record: record.encode(),
            }),
        });
    }

    /// Starts a read, and ignores the reply to any pending call.
    pub(super) fn read(&mut self, now: Instant) {
        self.start(now, None);
    }

    /// Records a failure, and returns its reason if that should be logged. The first one is not:
    /// the application may still be starting.
    fn failed(&mut self, now: Instant, reason: &str) -> Option<String> {
        let reason: String = reason.chars().take(MAX_ERROR_CHARS).collect();
        (self.pending, self.ended_at, self.failed_at) = (None, Some(now), Some(now));
        let is_repeated = self.error.replace(reason.clone()).is_some();
        let is_due = self.logged.as_ref().is_none_or(|(at, logged)| {
            let interval = if *logged == reason {
                LOG_INTERVAL
            } else {
                MIN_LOG_INTERVAL
            };
            now.since(*at) >= interval
        });
        (is_repeated && is_due).then(|| {
            self.logged = Some((now, reason.clone()));
            reason
        })
    }

    fn succeeded(&mut self) -> Option<Diagnostic> {
        self.error = None;
        self.logged.take().map(|_| Diagnostic::WitnessRecovered)
    }
}

impl Group {
    pub(crate) fn take_witness_call(&mut self) -> Option<WitnessCall> {
        self.cx.witness.as_mut()?.calls.outbox.take()
    }

    /// Handles the result of a [`WitnessCall`]. A late one is ignored.
    pub fn witness_replied(&mut self, now: Instant, id: u64, reply: WitnessReply) {
        if !self.begin(now) {
            return;
        }
        let now = self.cx.now;
        let Some(Calls { pending, .. }) = self.calls().filter(|calls| calls.last_id == id) else {
            return;
        };
        let Some(Pending { sent_at, record }) = pending.take() else {
            return;
        };
        let sent_at = match self
            .cx
            .mutations
            .contains(Mutation::WitnessLeaseFromArrival)
        {
            true => now,
            false => sent_at,
        };
        let is_swap = record.is_some();
        let seen = |record, age| Seen {
            record,
            age,
            is_acknowledged: is_swap || self.cx.mutations.contains(Mutation::ReadCountsAsSwap),
            sent_at,
            received_at: now,
        };
        let result = match (reply, record) {
            (WitnessReply::Empty, None) => Ok(Some(seen(None, Duration::ZERO))),
            (WitnessReply::Found(text, age), None) => match Record::decode(&text) {
                Some(record) => Ok(Some(seen(Some((record, text)), age))),
                None => Err(UNREADABLE.into()),
            },
            (WitnessReply::Conflict, Some(_))
                if !self.cx.mutations.contains(Mutation::ConflictCountsAsSwap) =>
            {
                Ok(None)
            }
            (WitnessReply::Swapped | WitnessReply::Conflict, Some(record)) => {
                let text = record.encode();
                Ok(Some(seen(Some((record, text)), Duration::ZERO)))
            }
            (WitnessReply::Failed(reason), _) => Err(reason),
            _ => Err("its reply does not match the call".into()),
        };
        match result {
            Ok(seen) => self.on_witness_result(seen, is_swap),
            Err(reason) => self.on_witness_failure(&reason),
        }
        self.settle();
    }

    fn calls(&mut self) -> Option<&mut Calls> {
        self.cx.witness.as_mut().map(|witness| &mut witness.calls)
    }

    fn on_witness_result(&mut self, seen: Option<Seen>, is_swap: bool) {
        if let Some(seen) = seen {
            self.on_record(seen);
        }
        let (now, next) = (self.cx.now, self.next_record().filter(|_| !is_swap));
        let nonce = self.cx.random.bits();
        let Some(witness) = &mut self.cx.witness else {
            return;
        };
        witness.calls.ended_at = Some(now);
        // A witness that only accepts reads is still failing.
        if let Some(record) = next {
            let seen = witness.seen.as_ref().and_then(|seen| seen.record.as_ref());
            let expected = seen.map(|(_, text)| text.clone());
            let record = Record { nonce, ..record };
            witness.calls.start(now, Some((expected, record)));
        } else if let Some(recovered) = witness.calls.succeeded() {
            self.cx.log(recovered);
        }
    }

    fn on_witness_failure(&mut self, reason: &str) {
        let now = self.cx.now;
        let Some(error) = self.calls().and_then(|calls| calls.failed(now, reason)) else {
            return;
        };
        let limit = self.cx.service_limit(self.state.group());
        let lease = limit.map(|until| until.since(now));
        let lease = lease.filter(|&lease| lease > Duration::ZERO);
        self.cx.log(Diagnostic::WitnessUnavailable { error, lease });
    }

    /// Applies the rules that depend on time, and starts a read if one is due.
    pub(crate) fn tick_witness(&mut self) {
        if self.cx.witness.is_none() {
            return;
        }
        let now = self.cx.now;
        self.cx.timers.set(Timer::Witness, now + TICK);
        self.review_witness();
        self.log_obstacle();
        let is_overdue = |pending: &Pending| now.since(pending.sent_at) >= CALL_TIMEOUT;
        if self
            .calls()
            .is_some_and(|calls| calls.pending.as_ref().is_some_and(is_overdue))
        {
            self.on_witness_failure("no reply in time");
        }
        let has_write = self.next_record().is_some();
        let limit = self.cx.service_limit(self.state.group());
        let is_waiting = self.state.group().is_none()
            || limit.is_some_and(|until| until <= now)
            || matches!(&self.state, State::Member(me) if me.is_contesting(&self.cx));
        let Some(calls) = self.calls().filter(|calls| calls.pending.is_none()) else {
            return;
        };
        let interval = match calls.error {
            None if has_write => TICK,
            None if !is_waiting => POLL_INTERVAL,
            _ => RETRY_INTERVAL,
        };
        if calls.ended_at.is_none_or(|at| now.since(at) >= interval) {
            calls.read(now);
        }
    }
}
