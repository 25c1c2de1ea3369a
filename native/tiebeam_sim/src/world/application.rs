//! Hooks for an application: a simulation on top of the cores that models disks, tables and
//! processes.

use std::collections::VecDeque;
use std::mem::take;

use tiebeam_core::{Instant, Ready, View};

use super::World;
use crate::plan::{Plan, Tune};

impl World {
    /// Creates a world that queues the effects that its drivers do not handle, for an application.
    pub(crate) fn with_application(plan: Plan) -> Self {
        Self {
            readies: Some(VecDeque::new()),
            ..Self::new(plan)
        }
    }

    pub(super) fn keep_for_application(&mut self, node: usize, ready: &mut Ready) {
        let Some(readies) = &mut self.readies else {
            return;
        };
        // The driver and the application each pick out the requests and tasks that they handle.
        let kept = Ready {
            questions: ready.questions.clone(),
            tasks: ready.tasks.clone(),
            names: take(&mut ready.names),
            reports: take(&mut ready.reports),
            writes: take(&mut ready.writes),
            answers: take(&mut ready.answers),
            ..Ready::default()
        };
        if !kept.is_empty() {
            readies.push_back((node, kept));
        }
    }

    /// Pops the next batch of effects for the application, with its host index.
    pub(crate) fn next_ready(&mut self) -> Option<(usize, Ready)> {
        self.readies.as_mut()?.pop_front()
    }

    /// Time of the next event. An application must handle the queued effects before advancing past
    /// it.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.queue.peek().map(|due| due.at)
    }

    /// Returns the view of a host's core; `None` while it has no core.
    pub(crate) fn core(&self, node: usize) -> Option<View<'_>> {
        Some(self.machines[node].core.as_ref()?.cluster.view())
    }

    /// Sets the configuration adjustment for cores created from now on.
    pub(crate) fn retune(&mut self, tune: Tune) {
        self.plan.tune = Some(tune);
    }
}
