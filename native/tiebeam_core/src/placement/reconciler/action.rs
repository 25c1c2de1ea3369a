//! Actions that the slot reconciler emits for its driver.

use alloc::collections::BTreeSet;

use super::admin_request::Refusal;
use crate::placement::Participant;
use crate::time::Duration;

/// An action for the driver of a [`Reconciler`](super::Reconciler).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Read the tables, and reply with [`Event::Snapshot`](super::Event::Snapshot).
    ReadView,
    /// Publish these properties, and any other state that peers need, before performing later
    /// actions. Reply with [`Event::Published`](super::Event::Published).
    Publish(Participant),
    /// Request a slot's claim from the Raft group.
    Claim {
        /// The slot.
        slot: usize,
        /// The request timeout.
        wait: Duration,
        /// Whether to queue while another node holds the claim.
        in_line: bool,
    },
    /// Release a slot's claim.
    ReleaseClaim {
        /// The slot.
        slot: usize,
        /// The claim's fencing token.
        token: u64,
        /// The request timeout.
        wait: Duration,
    },
    /// Start the runner of a slot.
    Start {
        /// The slot.
        slot: usize,
        /// The claim's fencing token, or `None` if the task needs no claims.
        token: Option<u64>,
    },
    /// Request that a slot's runner stop. Emitted again if the reason becomes more urgent, or
    /// after a futile [`Reconciler::decline`](super::Reconciler::decline).
    Release {
        /// The slot.
        slot: usize,
        /// The reason.
        reason: Reason,
    },
    /// Kill a runner that exceeded its timeout.
    Kill {
        /// The slot.
        slot: usize,
        /// Whether it was stopping, as opposed to starting.
        ending: bool,
    },
    /// Notify user code that this node follows exactly these slots.
    Follow(BTreeSet<usize>),
    /// Reply to an admin request.
    Answer {
        /// The call ID.
        call: u64,
        /// Success, or why the request was rejected.
        result: Result<(), Refusal>,
    },
    /// Log a warning.
    Warn(Warning),
    /// The restart limit was exceeded. After releasing all slots, exit with the reason of the work
    /// that just failed, unless [`Settings::outlasts_failures`](super::Settings::outlasts_failures)
    /// is set.
    GiveUp,
    /// Unpublish this participant, and notify user code that it no longer follows any slots.
    Withdraw,
    /// Stop the driver, and kill anything still running.
    End,
}

/// Why a slot is released, in the order of urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The slot moves to another node.
    Rebalance,
    /// The node is draining.
    Drain,
    /// The node was asked to step down.
    StepDown,
    /// The participant is shutting down.
    Shutdown,
    /// The claim was lost, and another node may acquire it shortly.
    Lost,
}

/// A condition to report to the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Warning {
    /// Settings differ between nodes. No slots move until they match.
    Unlike,
    /// A drain waits, because no other node has a handoff.
    NoHandoff,
    /// The Raft group rejected the claim request for this slot. It is retried indefinitely.
    Denied(usize),
}
