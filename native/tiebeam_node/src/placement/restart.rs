//! Restarts a failed manager or state machine replica, as its supervisor does on the BEAM.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tiebeam_wire::{Pid, Term};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::LeadershipError;
use crate::node::process::{Process, Signal, Target};
use crate::resilience::{Backoff, Jitter};
use crate::util::deferred_log;
use crate::util::log::{info, warn};
use crate::util::sync::Mutex;

/// Delays between restarts. Each may move work from healthy nodes to one that still fails.
const BACKOFF: Backoff =
    Backoff::exponential(Duration::from_secs(1), Duration::from_secs(30)).jitter(Jitter::Equal);

/// A process that has run for this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// Whether a process with this exit reason was stopped on purpose.
pub(crate) fn is_orderly(reason: &Term) -> bool {
    reason.is_atom("normal") || reason.is_atom("shutdown")
}

/// Starts the instances of a supervised process.
pub(crate) trait Child: Send + 'static {
    /// Creates the process of the next instance.
    fn spawn(&self) -> Result<Process, LeadershipError>;

    /// Runs the instance, and gives the handles a channel to it.
    fn run(&self, process: Process) -> Result<(), LeadershipError>;

    /// Called when an instance has failed, with its exit reason.
    fn failed(&self, _reason: &Term) {}
}

/// A handle to a process that is restarted when it fails, also after all handles are dropped.
pub(crate) struct Supervised {
    cluster: ClusterHandle,
    supervisor: Pid,
    pids: Pids,
    is_stopped: Mutex<bool>,
    stop: Notify,
}

impl Supervised {
    /// Starts the first instance, which without `restarts` is the only one. `label` names the work
    /// in the log and the health check.
    pub(crate) fn start(
        cluster: &ClusterHandle,
        label: String,
        restarts: bool,
        child: Box<dyn Child>,
    ) -> Result<Arc<Self>, LeadershipError> {
        let supervisor = cluster.node().spawn_anonymous()?;
        let pid = start_instance(&*child, &supervisor)?;
        let handle = Arc::new(Self {
            cluster: cluster.clone(),
            supervisor: supervisor.pid().clone(),
            pids: Pids::new(pid),
            is_stopped: Mutex::new(false),
            stop: Notify::new(),
        });
        if restarts {
            let (handle, claims) = (Arc::clone(&handle), cluster.claims());
            cluster.node().run(supervisor, |process| async move {
                tokio::select! {
                    () = handle.stop.notified() => {}
                    () = claims.closed() => {}
                    () = deferred_log::scope(handle.supervise(process, &label, child)) => {}
                }
                Ok(())
            });
        }
        Ok(handle)
    }

    /// The pid of the latest instance.
    pub(crate) fn pid(&self) -> &Pid {
        &self.pids.last().pid
    }

    /// Makes the latest instance the last one.
    pub(crate) fn stop_restarting(&self) {
        *self.is_stopped.lock() = true;
        self.stop.notify_one();
    }

    /// Waits until the last instance has exited.
    pub(crate) async fn exited(&self) {
        self.cluster.node().wait_for_exit(&self.supervisor).await;
        self.cluster.node().wait_for_exit(self.pid()).await;
    }

    async fn supervise(&self, mut process: Process, label: &str, child: Box<dyn Child>) {
        let (mut delays, mut started) = (BACKOFF.start(), Instant::now());
        while let Some(signal) = process.recv().await {
            let mut reason = match signal {
                // The process of a failed start.
                Signal::Down { target, .. } if target != Target::Pid(self.pid().clone()) => {
                    continue;
                }
                Signal::Down { reason, .. } if is_orderly(&reason) => return,
                Signal::Down { reason, .. } => reason,
                _ => continue,
            };
            child.failed(&reason);
            if started.elapsed() >= STABLE_AFTER {
                delays = BACKOFF.start();
            }
            let _outage = self.cluster.report_outage(label);
            loop {
                if self.is_leaving() {
                    return;
                }
                let delay = delays.next_delay();
                warn!("{label} failed on this node, restarting it in {delay:.1?}: {reason}");
                sleep(delay).await;
                // Under the lock, so that a stop cannot miss the new instance.
                let is_stopped = self.is_stopped.lock();
                if *is_stopped || self.is_leaving() {
                    return;
                }
                match start_instance(&*child, &process) {
                    Ok(pid) => {
                        self.pids.push(pid);
                        break;
                    }
                    Err(LeadershipError::AlreadyStarted { .. }) => {
                        return info!("not restarting {label}: the application has started it");
                    }
                    Err(error) => reason = error.reason(),
                }
            }
            info!("restarted {label}");
            started = Instant::now();
        }
    }

    fn is_leaving(&self) -> bool {
        let cluster = &self.cluster;
        cluster.leaving().is_err() || cluster.is_stopped() || cluster.node().router().is_stopping()
    }
}

/// Monitors the instance before it runs, so that its exit reason is known.
fn start_instance(child: &dyn Child, supervisor: &Process) -> Result<Pid, LeadershipError> {
    let process = child.spawn()?;
    let pid = process.pid().clone();
    supervisor.monitor(&pid);
    child.run(process)?;
    Ok(pid)
}

/// The pids of all instances, as an append-only list: handles lend them out by reference. The
/// backoff limits its growth to a few entries a minute.
struct Pids {
    pid: Pid,
    next: OnceLock<Box<Self>>,
}

impl Pids {
    fn new(pid: Pid) -> Self {
        let next = OnceLock::new();
        Self { pid, next }
    }

    fn last(&self) -> &Self {
        let mut last = self;
        while let Some(next) = last.next.get() {
            last = next;
        }
        last
    }

    fn push(&self, pid: Pid) {
        self.last().next.get_or_init(|| Box::new(Self::new(pid)));
    }
}

impl Drop for Pids {
    /// Avoids recursion.
    fn drop(&mut self) {
        while let Some(mut next) = self.next.take() {
            self.next = std::mem::take(&mut next.next);
        }
    }
}
