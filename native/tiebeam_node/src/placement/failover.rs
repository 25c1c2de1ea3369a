//! Ends a call whose callee has been replaced, instead of letting it wait for a frozen node.

use std::time::Duration;

use tiebeam_core::Status;
use tiebeam_wire::{Pid, Term};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::membership::ClusterHandle;
use crate::node::error::CallError;

/// How often a waiting caller looks for a successor. Most calls end before the first check.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const REPLACED: &str = "replaced";

/// Waits until the callee has a successor and its node is unresponsive, at least until `earliest`.
/// A responsive node still replies, or reports the callee's exit.
pub(crate) async fn replaced(
    cluster: &ClusterHandle,
    callee: &Pid,
    earliest: Instant,
    has_successor: impl Fn() -> bool,
) -> CallError {
    if callee.node == *cluster.node().name() {
        return std::future::pending().await;
    }
    sleep_until(earliest.max(Instant::now() + CHECK_INTERVAL)).await;
    while is_alive(cluster, callee) || !has_successor() {
        sleep(CHECK_INTERVAL).await;
    }
    let text = "outcome unknown: its node stopped responding, and a successor runs";
    CallError::Exit(Term::tuple([Term::atom(REPLACED), Term::from(text)]))
}

/// Whether the failure detector regards a process's node as alive.
pub(crate) fn is_alive(cluster: &ClusterHandle, pid: &Pid) -> bool {
    let member = cluster.member(pid.node.as_str());
    member.is_some_and(|member| member.status == Status::Alive)
}

pub(crate) fn is_replaced(error: &CallError) -> bool {
    let CallError::Exit(reason) = error else {
        return false;
    };
    matches!(reason.as_tuple(), Some([tag, _]) if tag.is_atom(REPLACED))
}

/// Makes a timeout name the caller's limit, not the time that was left for the last attempt.
pub(crate) fn with_timeout(error: CallError, timeout: Duration) -> CallError {
    match error {
        CallError::Timeout(_) => CallError::Timeout(timeout),
        error => error,
    }
}
