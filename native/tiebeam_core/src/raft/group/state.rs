//! The node's state in the Raft group. Each state owns the data that ends with it.
//!
//! ```text
//!             ┌──────────────── ended, or superseded ─────────────┐
//!             v                                                   │
//! start ──> Outside ──── bootstrapped, joined or resumed ────> Member ──> SigningOff ──> Stopped
//!             ^                                                   │
//!             └── no data, or forced ─ Yielded <───── yielded ────┘
//! ```
//!
//! Any state leads to `Stopped` on a fault or a leave. `life_cycle` has all transitions.

pub(super) mod context;
pub(super) mod last_reported;
pub(super) mod member;
pub(super) mod phases;
pub(super) mod roster;

use alloc::boxed::Box;
use core::ops::ControlFlow;

use super::api::config::BootstrapRecord;
use super::api::report::Stopped;
use super::bootstrap::{Bootstrapped, Outside, Stage};
use super::merge::yielded::Yielded;
use super::witness::SignOff;
use crate::time::Instant;
use member::Member;

#[derive(Debug)]
pub(crate) enum State {
    /// The node looks for a Raft group, bootstraps one, or persists its entry into one.
    Outside(Outside),
    /// The Raft engine runs, as a voter or as a learner.
    Member(Box<Member>),
    /// The node's Raft group has lost to another, or its branch has lost a fork. The node keeps its
    /// replica, and does no work.
    Yielded(Yielded),
    /// The node has left with its vote and its data, and records that at the witness.
    SigningOff(SignOff),
    /// The node ignores all events.
    Stopped(Stopped),
}

impl State {
    pub(crate) fn member(&self) -> Option<&Member> {
        match self {
            Self::Member(member) => Some(member),
            _ => None,
        }
    }

    pub(crate) fn member_mut(&mut self) -> Option<&mut Member> {
        match self {
            Self::Member(member) => Some(member),
            _ => None,
        }
    }

    /// The progress of a node that is outside any Raft group.
    pub(crate) const fn stage(&self) -> Option<&Stage> {
        match self {
            Self::Outside(outside) => Some(&outside.stage),
            _ => None,
        }
    }

    /// The ID of the Raft group for which this node acts.
    pub(crate) fn group(&self) -> Option<u64> {
        match self {
            Self::Member(member) => Some(member.group()),
            Self::SigningOff(sign_off) => Some(sign_off.record.group),
            Self::Outside(_) | Self::Yielded(_) | Self::Stopped(_) => None,
        }
    }

    /// The bootstrap record that this node may announce.
    pub(crate) fn record(&self) -> Option<&BootstrapRecord> {
        match self {
            Self::Outside(outside) => outside.stage.persisted_record(),
            Self::Member(member) => Some(&member.record),
            Self::Yielded(Yielded { record, .. }) | Self::SigningOff(SignOff { record, .. }) => {
                Some(record)
            }
            Self::Stopped(_) => None,
        }
    }

    /// When this node began to wait for a Raft group, or entered one.
    pub(crate) fn since(&self) -> Instant {
        match self {
            Self::Outside(outside) => outside.since,
            Self::Member(member) => member.since,
            Self::Yielded(_) | Self::SigningOff(_) | Self::Stopped(_) => Instant::ZERO,
        }
    }

    /// See [`Member::full`].
    pub(crate) fn full(&self) -> Option<usize> {
        self.member()?.full
    }

    /// Whether this node is leaving or has left, and so starts no new work.
    pub(crate) fn is_leaving(&self) -> bool {
        match self {
            Self::Member(member) => member.is_leaving(),
            Self::SigningOff(_) | Self::Stopped(Stopped::Left) => true,
            Self::Outside(_) | Self::Yielded(_) | Self::Stopped(_) => false,
        }
    }

    pub(crate) const fn is_stopped(&self) -> bool {
        matches!(self, Self::Stopped(_))
    }
}

/// Whether a node is still a member after some work. With `?`, a departure skips the rest of it.
pub(crate) type Flow = ControlFlow<Departure>;

/// Why a node leaves its Raft group.
#[derive(Debug)]
pub(crate) enum Departure {
    /// A forced group continues it. The session and all requests carry over, as after a leader
    /// change.
    Superseded(BootstrapRecord),
    /// This node has forced that group itself.
    Forced(Box<Bootstrapped>),
    /// No copy of its log is left.
    Ended,
    /// It has lost to another group.
    Yielded(Yielded),
    /// A graceful leave has ended, and the witness must learn of it.
    SigningOff(SignOff),
    /// The node takes no further part.
    Stopped(Stopped),
}
