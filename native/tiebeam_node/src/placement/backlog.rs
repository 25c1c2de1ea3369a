//! Gives a released runner time for its backlog, within a [`BacklogPlan`].

use std::time::Duration;

use tiebeam_core::placement::casts::BacklogPlan;
use tiebeam_wire::Pid;
use tokio::time::{Instant, sleep};

use super::task::Task;
use crate::util::log::warn;
use crate::util::time::{core_duration, std_duration};

/// Returns when the release of a slot must be cancelled, which kills its worker if it has one.
pub(crate) async fn limit_worker(worker: Option<Pid>, task: &Task) {
    let queued = || task.node().mailbox_len(worker.as_ref()?);
    let mut last = queued();
    let has_progressed = |plan: &BacklogPlan, elapsed| {
        let before = std::mem::replace(&mut last, queued());
        !task.limits_shutdown && elapsed < plan.limit && last.is_some() && last < before
    };
    stalled(task.release_timeout, has_progressed).await;
    // The last message is the request to stop.
    if let Some(count @ 2..) = queued() {
        warn!(
            "the {} dropped {} messages: its worker did not handle them in time; raise \
             ClusterPool::release_timeout, or use calls for backpressure",
            task.label(),
            count - 1
        );
    }
}

/// Returns once there has been no progress for `timeout`.
async fn stalled(
    timeout: Duration,
    mut has_progressed: impl FnMut(&BacklogPlan, tiebeam_core::Duration) -> bool,
) {
    let plan = BacklogPlan::new(core_duration(timeout));
    let began = Instant::now();
    let mut progressed = began;
    while let Some(left) = timeout.checked_sub(progressed.elapsed())
        && !left.is_zero()
    {
        sleep(left.min(std_duration(plan.poll))).await;
        if has_progressed(&plan, core_duration(began.elapsed())) {
            progressed = Instant::now();
        }
    }
}
