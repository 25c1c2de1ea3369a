//! Hooks for an application: a simulation on top of the cores that models disks, tables and
//! processes.

use std::collections::VecDeque;
use std::mem::take;

use tiebeam_core::raft::group::Policy;
use tiebeam_core::{Cluster, Instant, Ready, View};

use super::World;
use crate::machine::Core;
use crate::plan::{ConfigHook, Plan};

/// Something that the application on one host must handle.
#[derive(Debug)]
pub(crate) enum Output {
    Ready(Box<Ready>),
    /// A message from [`World::send_signal`] has arrived.
    Signal(u64),
    Connected(usize),
    Disconnected(usize),
}

impl World {
    /// Creates a world that queues the effects that its drivers do not handle, for an application.
    pub(crate) fn with_application(plan: Plan) -> Self {
        Self {
            outputs: Some(VecDeque::new()),
            ..Self::new(plan)
        }
    }

    pub(super) fn keep_for_application(&mut self, node: usize, ready: &mut Ready) {
        let Some(outputs) = &mut self.outputs else {
            return;
        };
        // The driver and the application each pick out the requests and tasks that they handle.
        let retained = Ready {
            diagnostics: take(&mut ready.diagnostics),
            questions: ready.questions.clone(),
            tasks: ready.tasks.clone(),
            names: take(&mut ready.names),
            reports: take(&mut ready.reports),
            writes: take(&mut ready.writes),
            answers: take(&mut ready.answers),
            claim_events: take(&mut ready.claim_events),
            witness_calls: take(&mut ready.witness_calls),
            ..Ready::default()
        };
        if !retained.is_empty() {
            outputs.push_back((node, Output::Ready(Box::new(retained))));
        }
    }

    pub(super) fn output(&mut self, node: usize, output: Output) {
        if let Some(outputs) = &mut self.outputs {
            outputs.push_back((node, output));
        }
    }

    /// Pops the next output for the application, with its host index.
    pub(crate) fn next_output(&mut self) -> Option<(usize, Output)> {
        self.outputs.as_mut()?.pop_front()
    }

    /// Returns a host's core and the time on its clock. The effects of a call are performed with
    /// those of the next event.
    pub(crate) fn core_mut(&mut self, node: usize) -> Option<(&mut Cluster, Instant)> {
        let core = self.machines[node].core.as_mut()?;
        Some((
            &mut core.cluster,
            Instant::ZERO + self.now.since(core.started),
        ))
    }

    /// Applies a policy to a core that has not handled an event yet.
    pub(crate) fn set_policy(&mut self, node: usize, policy: Policy) {
        let core = &mut self.machines[node].core;
        *core = core.take().map(|core| Core {
            cluster: (core.cluster.with_policy(policy)).expect("the policy is valid"),
            ..core
        });
    }

    /// Whether a host's session lease covers the claim with this token.
    pub(crate) fn lease_covers(&self, node: usize, token: u64) -> bool {
        self.machines[node].core.as_ref().is_some_and(|core| {
            let now = Instant::ZERO + self.now.since(core.started);
            core.cluster.view().session_lease().covers(token, now)
        })
    }

    /// Sets the loss rate of the cores' messages, in thousandths.
    pub(crate) fn set_loss(&mut self, loss: u64) {
        self.network.conditions.loss = loss;
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.machines[node].paused.is_some()
    }

    /// Whether `node` can send to `peer`, as far as it knows.
    pub(crate) fn is_linked(&self, node: usize, peer: usize) -> bool {
        node == peer || self.machines[node].ports[peer].link.is_some()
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
    pub(crate) fn retune(&mut self, configure: ConfigHook) {
        self.plan.configure = Some(configure);
    }
}
