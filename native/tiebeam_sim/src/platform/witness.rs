//! The witness: a database with one record, which may be slow, absent, apply a swap after its
//! caller has given up, or show a swap that it later forgets.

mod failover;
mod scenario;

use std::collections::BTreeSet;

use tiebeam_core::raft::group::{WitnessCall, WitnessReply};
use tiebeam_core::{Duration, Event, Instant};

use super::world::{Due, Id, Outcome, World};

pub(super) use scenario::{WITNESS_SCENARIOS, WitnessScenario};

#[derive(Debug, Default)]
pub(crate) struct Database {
    /// The record, and when it was written.
    pub(crate) record: Option<(String, Instant)>,
    /// The same on the standby, which a failover promotes.
    standby: Option<(String, Instant)>,
    pub(crate) mode: Mode,
    /// The nodes that cannot reach it.
    unreachable_from: BTreeSet<Id>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mode {
    #[default]
    Healthy,
    /// A call takes up to six seconds, which may be longer than its caller waits.
    Slow,
    /// Calls fail immediately, or are never answered.
    Absent,
    /// A swap fails for its caller, and is applied up to ten seconds later.
    Late,
    /// The synchronous standby is cut off. Reads show a swap, but it is never acknowledged.
    Unreplicated,
    /// An asynchronous standby lags. Swaps are acknowledged, but do not reach it.
    Lagging,
}

impl World {
    pub(super) fn call_witness(&mut self, id: Id, call: WitnessCall) {
        let failure = Due::WitnessReply(call.id, WitnessReply::Failed("timeout".into()));
        let mode = match self.database.unreachable_from.contains(&id) {
            true => Mode::Absent,
            false => self.database.mode,
        };
        let delay = match mode {
            Mode::Absent if self.chance() => return,
            Mode::Absent => return self.schedule(self.now, id, failure),
            Mode::Late if call.swap.is_some() => {
                self.counters.count("late swaps");
                self.schedule(self.now, id, failure);
                self.up_to(Duration::from_secs(10))
            }
            _ => self.database_latency(),
        };
        self.schedule(self.now + delay, id, Due::WitnessCall(Box::new(call)));
    }

    fn database_latency(&mut self) -> Duration {
        self.up_to(match self.database.mode {
            Mode::Slow => Duration::from_secs(3),
            _ => Duration::from_millis(10),
        })
    }

    /// Executes a call, whether or not its caller still runs.
    pub(super) fn serve_witness_call(&mut self, id: Id, call: WitnessCall) {
        let stored = self.database.record.clone();
        let reply = match (call.swap, stored) {
            (None, None) => WitnessReply::Empty,
            (None, Some((record, written_at))) => {
                let age = self.now.since(written_at).as_micros();
                let drift = if self.plan.has_fast_database {
                    age / 8
                } else {
                    0
                };
                WitnessReply::Found(record, Duration::from_micros(age + drift))
            }
            (Some(swap), stored) if swap.expected == stored.clone().map(|(record, _)| record) => {
                self.trace(id, format_args!("writes {}", swap.record));
                self.database.record = Some((swap.record, self.now));
                match self.database.mode {
                    Mode::Unreplicated => {
                        self.counters.count("unacknowledged swaps");
                        WitnessReply::Failed("timeout".into())
                    }
                    Mode::Lagging => WitnessReply::Swapped,
                    _ => {
                        self.database.standby.clone_from(&self.database.record);
                        WitnessReply::Swapped
                    }
                }
            }
            (Some(_), _) => {
                self.counters.count("conflicting swaps");
                WitnessReply::Conflict
            }
        };
        let at = self.now + self.database_latency();
        self.schedule(at, id, Due::WitnessReply(call.id, reply));
    }

    pub(super) fn witness_replied(&mut self, id: Id, call: u64, reply: WitnessReply) -> Outcome {
        if let Some(core) = &mut self.nodes[id].core {
            core.witness_replied(self.now, call, reply);
        }
        self.step(id, Event::Woke)
    }

    /// Changes the mode. A standby that is behind is promoted, or else it catches up.
    fn set_database(&mut self, mode: Mode) {
        let is_promoted = self.database.mode == Mode::Unreplicated && self.chance();
        match is_promoted {
            true => self.promote_standby(),
            false => self.database.standby.clone_from(&self.database.record),
        }
        self.trace(0, format_args!("! the database is {mode:?}"));
        self.database.mode = mode;
    }

    fn promote_standby(&mut self) {
        self.trace(0, format_args!("! the standby is promoted"));
        self.database.record.clone_from(&self.database.standby);
    }
}
