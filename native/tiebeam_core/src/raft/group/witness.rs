//! The witness: one external record with compare-and-swap, which lets two voters fail over.
//! `docs/internals/design.md` has the safety argument.
//!
//! Every node polls the record, one call at a time. A swap always follows a read, and expects the
//! record that was read. A read may show a swap that the witness later forgets, so only an
//! acknowledged swap grants a vote or a lease. After an unknown outcome, the node swaps again.
//!
//! The rest of the Raft group only asks the questions in `gates` and `lease`, each of which also has
//! an answer without a witness.
//!
//! | module | job |
//! |---|---|
//! | `record` | the record and its format |
//! | `calls` | the driver's interface, and when to call |
//! | `rules` | what to write, and what to do with a record |
//! | `lease` | how long the record lets a Raft group serve |
//! | `gates` | what the record allows a bootstrap and a change of voters |
//! | `fork` | how two branches of a group become one, if the witness forgot a takeover |
//! | `sign_off` | how a group without disks ends its record early |
//! | `status` | what an operator sees |

mod calls;
mod fork;
mod gates;
mod lease;
mod record;
mod rules;
mod sign_off;
mod status;

use alloc::string::String;
use core::mem::Discriminant;

use crate::raft::engine::entry::MemberId;
use crate::time::{Duration, Instant};
use calls::Calls;
use lease::Lease;
use record::Record;
use status::Obstacle;

pub use calls::{WitnessCall, WitnessReply, WitnessSwap};
pub(crate) use fork::Branch;
pub(crate) use sign_off::SignOff;
pub use status::{WitnessState, WitnessStatus};

/// The default of [`Policy::witness_timeout`](super::Policy::witness_timeout). It outlasts the
/// restart or failover of a typical managed database.
pub const DEFAULT_WITNESS_TIMEOUT: Duration = Duration::from_secs(90);

/// One node's state regarding the witness.
#[derive(Debug)]
pub(crate) struct Witness {
    /// See [`Policy::witness_timeout`](super::Policy::witness_timeout).
    timeout: Duration,
    /// Distinguishes this core from the node's earlier ones, whose clocks differ.
    instance: u64,
    calls: Calls,
    /// The latest result of a read or an acknowledged swap.
    seen: Option<Seen>,
    lease: Lease,
    /// The longest session TTL in the Raft group.
    session_ttl: Duration,
    /// The voter without which this node would win an election, and since when.
    missing: Option<(MemberId, Instant)>,
    logged: Option<Discriminant<Obstacle>>,
}

/// What the witness held at some time during a call.
#[derive(Debug, Clone)]
struct Seen {
    /// The record with its text, or `None` if the witness is empty.
    record: Option<(Record, String)>,
    /// The record's age, by the witness's clock.
    age: Duration,
    /// Whether this node wrote the record, and the witness acknowledged that.
    is_acknowledged: bool,
    sent_at: Instant,
    received_at: Instant,
}

impl Witness {
    pub(crate) fn new(timeout: Duration, instance: u64, session_ttl: Duration) -> Self {
        Self {
            timeout,
            instance,
            calls: Calls::new(instance),
            seen: None,
            lease: Lease::default(),
            session_ttl,
            missing: None,
            logged: None,
        }
    }

    fn record(&self) -> Option<&Record> {
        self.seen.as_ref()?.record()
    }
}

impl Seen {
    fn record(&self) -> Option<&Record> {
        self.record.as_ref().map(|(record, _)| record)
    }

    /// How long the record still lasts, unless it was renewed. Only an estimate after the call.
    fn remaining(&self, now: Instant) -> Duration {
        let ttl = self.record().map_or(Duration::ZERO, |record| record.ttl);
        minus(ttl, self.age.plus(now.since(self.received_at)))
    }
}

/// Saturating subtraction.
const fn minus(span: Duration, less: Duration) -> Duration {
    Duration::from_micros(span.as_micros().saturating_sub(less.as_micros()))
}
