//! The messages between simulated processes.

use tiebeam_core::dynamic_supervisor::partition::{self, StoreReply, StoreRequest};
use tiebeam_core::dynamic_supervisor::{Exit, ExitReason, replica};
use tiebeam_core::placement::reconciler::AdminRequest;
use tiebeam_core::placement::release::Mode;
use tiebeam_core::raft::group::{self, ClaimEvent, RequestOptions, WitnessCall, WitnessReply};
use tiebeam_core::{Answer, CallId, Duration, Event};

use super::caller::{ReplyTo, Request};
use super::{Outcome, Pid};
use crate::ownership::plan::Id;

#[derive(Debug)]
pub(crate) enum Message {
    Timer,
    /// Exit gracefully.
    Stop,
    Exited(Pid),
    Connection {
        peer: usize,
        is_up: bool,
    },

    // To the cluster server.
    Core(Event),
    Submit(CallId, group::Request, RequestOptions),
    DiskWritten,
    WitnessReply(u64, WitnessReply),

    /// A call of this server reaches the witness.
    WitnessCall(Box<WitnessCall>),

    // From the cluster server.
    ServerReply(CallId, Answer),
    Claim(ClaimEvent),
    ClaimLost {
        slot: usize,
        token: u64,
    },
    NameLost(u8),
    TablesChanged,
    Imported,
    ServerDown,
    /// Register all names, which a new server does not know.
    Register,

    // Between callers and the processes that they call.
    Request(ReplyTo, Id, Request),
    Reply {
        attempt: u32,
        outcome: Outcome,
    },
    Timeout {
        attempt: u32,
    },

    /// Check whether the owner has been replaced.
    Check {
        attempt: u32,
    },

    // To a manager.
    Admin(u64, AdminRequest),
    /// A worker is ready.
    Started(Pid),
    /// A partition's `Relocate`, `Decline`, `Movable` or `Detach`.
    Slot(Pid, partition::Effect),

    // To a runner or a worker.
    Partition(partition::Event),
    Release(Mode),
    Resume {
        token: u64,
    },
    Stored(StoreReply),
    ReadPeers,
    /// The casts that a child has not handled before its exit.
    CastsLeft(Id, Vec<u64>),

    // To a replica.
    Store {
        runner: Pid,
        slot: usize,
        request: StoreRequest,
    },
    Replicate(Pid, replica::Message),

    // To a child.
    Initialized,
    /// The current callback has returned.
    Handled,
    /// A callback that takes this long, for a message that has not passed the gate.
    Work(Duration),
    /// A deferred reply is due.
    Answer(ReplyTo),
    Drain(Mode),
    Admit,
    /// The state has been taken, in the hold with this number.
    Encoded(u32),
    /// Hand off the state, then exit.
    Interrupt(Exit),
    Exit(Exit),
    LinkWarning,
    LinkExit(Pid, ExitReason<'static>),
}
