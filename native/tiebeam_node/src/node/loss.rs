//! Logs and counts the states and the accepted casts that placed work loses.
//!
//! The node that drops a state logs that. It is often about to exit, so the total rises on the node
//! that restarts the work.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::node::Node;
use crate::util::deferred_log;
use crate::util::log::warn;

/// What was lost, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    States(usize),
    Casts(usize),
}

/// Why it was lost. `Tiebeam.Loss` has the same texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Shutdown,
    Crash,
    LeaseLost,
    NoOwner,
    HandoffFailed,
    StoreFull,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Shutdown => {
                "a stop gave up, because it made no progress or reached its \
                 shutdown_grace_period; if the work was only slow, raise that setting or \
                 release_timeout"
            }
            Self::Crash => "its process crashed",
            Self::LeaseLost => "this node lost its lease, and another node may have taken over",
            Self::NoOwner => "no other node took over",
            Self::HandoffFailed => "the handoff failed",
            Self::StoreFull => "the handoff failed: the key-value store is full",
        })
    }
}

/// A node's totals.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    states: AtomicU64,
    casts: AtomicU64,
}

impl Node {
    pub(crate) fn losses(&self) -> Arc<Losses> {
        self.extension()
    }
}

impl Losses {
    /// Logs a loss of `work`, such as "the ring carts", and counts casts. Does not block.
    pub(crate) fn report(&self, work: impl fmt::Display, loss: Loss, cause: Cause) {
        let (count, noun) = match loss {
            Loss::States(count) => (count, "state"),
            Loss::Casts(count) => {
                self.count(loss);
                (count, "cast")
            }
        };
        if count > 0 {
            let plural = if count == 1 { "" } else { "s" };
            deferred_log::sync_scope(|| warn!("{work} dropped {count} {noun}{plural}: {cause}"));
        }
    }

    /// Counts casts that the caller logs, or starts without the state that the work had.
    pub(crate) fn count(&self, loss: Loss) {
        match loss {
            Loss::States(count) => self.states.fetch_add(count as u64, Relaxed),
            Loss::Casts(count) => self.casts.fetch_add(count as u64, Relaxed),
        };
    }

    pub(crate) fn states(&self) -> u64 {
        self.states.load(Relaxed)
    }

    pub(crate) fn casts(&self) -> u64 {
        self.casts.load(Relaxed)
    }
}
