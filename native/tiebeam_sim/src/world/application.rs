//! The seam for an application: a simulation above the cores, which has the disks, the tables and the processes of the nodes.

use std::collections::VecDeque;
use std::mem::take;

use tiebeam_core::{Instant, Ready, View};

use super::World;
use crate::plan::{Plan, Tune};

impl World {
    /// Creates a world that keeps for an application what its own drivers do not carry out.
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
        // Each side picks its own questions and tasks.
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

    /// Takes the next that a core wants of the application, with the number of its host.
    pub(crate) fn next_ready(&mut self) -> Option<(usize, Ready)> {
        self.readies.as_mut()?.pop_front()
    }

    /// The time of the next event. An application runs the world no further before it takes what the cores want.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.queue.peek().map(|due| due.at)
    }

    /// Returns what the core of a host knows; `None` while it has no core.
    pub(crate) fn core(&self, node: usize) -> Option<View<'_>> {
        Some(self.machines[node].core.as_ref()?.cluster.view())
    }

    /// Sets the last change of the configuration, for the cores that are made from now on.
    pub(crate) fn retune(&mut self, tune: Tune) {
        self.plan.tune = Some(tune);
    }
}
