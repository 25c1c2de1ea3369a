//! One instance of a child. It runs under a dedicated [`Supervisor`], so that its startup and
//! shutdown do not block other children. That supervisor never restarts it.

use std::collections::HashMap;
use std::sync::Arc;

use tiebeam_wire::{Pid, Term};
use tokio::sync::mpsc;

use crate::actor::supervisor::{ChildError, ChildSpec, Strategy, Supervisor, SupervisorRef};
use crate::node::Node;
use crate::placement::gate::Gate;
use crate::util::sync::Mutex;

/// A partition's child pids by supervisor pid, including children that are still starting. `None`
/// once they have been killed.
pub(super) struct Processes(Mutex<Option<HashMap<Pid, Pid>>>);

impl Processes {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }

    /// Kills all processes and prevents further starts.
    pub(super) fn kill(&self, node: &Node) {
        let processes = self.0.lock().take();
        for (parent, child) in processes.into_iter().flatten() {
            kill(node, &parent);
            kill(node, &child);
        }
    }
}

/// The supervisor of an instance. Dropping it kills the supervisor and the child.
struct Parent {
    node: Node,
    supervisor: SupervisorRef,
    processes: Arc<Processes>,
}

impl Drop for Parent {
    fn drop(&mut self) {
        let parent = self.supervisor.pid();
        kill(&self.node, &parent);
        // A child that traps exits would outlive its supervisor.
        let child = (self.processes.0.lock().as_mut()).and_then(|all| all.remove(&parent));
        if let Some(child) = child {
            kill(&self.node, &child);
        }
    }
}

fn kill(node: &Node, pid: &Pid) {
    node.send_exit(pid, Term::atom("kill"));
}

/// A running process. Dropping it kills the process.
pub(super) struct Instance {
    pub(super) pid: Pid,
    pub(super) gate: Arc<Gate>,
    /// Receives the exit reason. A short-lived child can exit before a monitor is set.
    exits: mpsc::Receiver<Term>,
    parent: Parent,
}

impl Instance {
    /// Starts a process. Dropping the future kills it.
    pub(super) async fn start(
        node: &Node,
        processes: &Arc<Processes>,
        (spec, gate): (ChildSpec, Arc<Gate>),
    ) -> Result<Self, ChildError> {
        let supervisor = Supervisor::new(Strategy::OneForOne).start(node).await;
        let parent = Parent {
            node: node.clone(),
            supervisor: supervisor.map_err(|_| ChildError::Ended)?,
            processes: Arc::clone(processes),
        };
        let (report, exits) = mpsc::channel(1);
        let (processes, key) = (Arc::clone(processes), parent.supervisor.pid());
        let alive = node.clone();
        let register = move |pid: &Pid| match &mut *processes.0.lock() {
            Some(all) if alive.is_process_alive(&key) => {
                all.insert(key.clone(), pid.clone());
                true
            }
            _ => false,
        };
        let spec = spec.report_exits(report).only_if(register);
        let pid = parent.supervisor.start_child(spec).await?;
        Ok(Self {
            pid,
            gate,
            exits,
            parent,
        })
    }

    /// Waits for the exit. Returns the reason, or `None` if the supervisor was killed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn exited(&mut self) -> Option<Term> {
        self.exits.recv().await
    }

    /// Stops the process according to its specification, and waits until its state is dropped.
    /// Returns the exit reason, unless [`Instance::exited`] already has.
    pub(super) async fn stop(mut self) -> Option<Term> {
        self.parent.supervisor.stop().await;
        self.exits.try_recv().ok()
    }
}
