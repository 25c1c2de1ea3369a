//! Logs what happens to children as one warning per cause, since a fault can affect thousands.

use std::sync::Arc;

use tiebeam_core::dynamic_supervisor::partition::DropCause;
use tiebeam_wire::Term;

use crate::node::Node;
use crate::node::loss;
use crate::placement::failing::reason_text;
use crate::placement::log_batch::LogBatch;
use crate::term::name::Name;
use crate::util::log::warn;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Crashed,
    CrashedWithState,
    StateConsumed,
    Failing,
    Relocating,
    GaveUp { is_deleted: bool },
    TemporaryExited,
    NotDeleted,
    Blocked,
    NoState,
    HandoffFailed,
    Unreadable,
    Unanswered,
    ShutdownCutShort,
    MovePostponed,
    MovedWithoutState,
    CopyStopped,
    StateDropped(DropCause),
}

impl Cause {
    fn message(self) -> &'static str {
        match self {
            Self::Crashed => "children exited abnormally",
            Self::CrashedWithState => {
                "lost the states of crashed children; each restarts without its state, if at all"
            }
            Self::StateConsumed => {
                "deleted the handoff states of children that exited normally while starting"
            }
            Self::Failing => "children failed on this node, retrying with backoff",
            Self::Relocating => "failed to run children; moving their partitions to another node",
            Self::GaveUp { is_deleted: true } => "gave up on failing children and deleted them",
            Self::GaveUp { .. } => "gave up on moving failing children, retrying with backoff",
            Self::TemporaryExited => "deleted temporary children that had no state to move with",
            Self::NotDeleted => "failed to delete finished children in time; they may start again",
            Self::Blocked => {
                "failed to kill children that block their threads, waiting for them; move \
                 blocking work to `spawn_blocking`"
            }
            Self::NoState => {
                "handoff cannot work for children without a state; implement `GenServer::state`"
            }
            Self::HandoffFailed => {
                "failed to hand off states; these children stay on this node, and lose their states \
                 when it stops"
            }
            Self::Unreadable => {
                "failed to start children with their handoff states; keeping the states, and \
                 failing the health check until a rollback, a fix, or a discard with the command \
                 in the status"
            }
            Self::Unanswered => "stopped children with unanswered calls, which fail",
            Self::ShutdownCutShort => {
                "killed children within their shutdown timeout, because `Ring::release_timeout` \
                 elapsed, a stop gave up or their partitions were lost"
            }
            Self::MovePostponed => {
                "failed to move children because the store is full, or their states exceed 8 MiB; \
                 they stay on this node, and move later"
            }
            Self::MovedWithoutState => {
                "moved children without their states; enable `DynamicSupervisor::handoff`"
            }
            Self::CopyStopped => "stopped children that lost a name conflict, with their states",
            Self::StateDropped(cause) => match cause {
                DropCause::HandoffFailed => "dropped handoff states that are invalid",
                DropCause::TooLarge => "dropped handoff states above 8 MiB",
                DropCause::Busy => "dropped handoff states of busy children",
                DropCause::StoreFull => "dropped handoff states because the store is full",
                DropCause::NotStored => "dropped handoff states that were not stored in time",
                DropCause::StartFailed => {
                    "discarded handoff states that children fail to start with"
                }
                DropCause::Conflict => "dropped handoff states after a conflict with another copy",
                DropCause::Interrupted => "dropped handoff states of interrupted children",
                DropCause::Lost => "dropped handoff states because their partitions were lost",
            },
        }
    }
}

pub(super) struct Warnings(Arc<LogBatch<Cause>>);

impl Warnings {
    pub(super) fn new(node: &Node, supervisor: &Name) -> Self {
        Self(LogBatch::new(node, supervisor.to_string(), log))
    }

    pub(super) fn add(&self, cause: Cause, id: &[u8], reason: Option<&Term>) {
        let id = || Name::from_bytes_unchecked(id);
        self.0.add(cause, 1, || match reason {
            Some(reason) => format!("{} ({})", id(), reason_text(reason)),
            None => id().to_string(),
        });
    }

    pub(super) fn flush(&self) {
        self.0.flush();
    }
}

fn log(supervisor: &str, cause: Cause, count: usize, examples: &[String]) {
    let examples = examples.join(", ");
    let message = match cause {
        Cause::StateDropped(DropCause::Busy | DropCause::NotStored) => {
            format!("{}: {}", cause.message(), loss::Cause::Shutdown)
        }
        _ => cause.message().to_owned(),
    };
    warn!(%supervisor, count, %examples, "{message}");
}
