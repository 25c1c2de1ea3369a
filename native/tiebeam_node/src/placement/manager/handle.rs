//! Starts a manager, and gives the application a handle to it.

use std::fmt;
use std::sync::Arc;

use tiebeam_core::placement::Participant;
use tiebeam_core::placement::reconciler::AdminRequest;
use tiebeam_wire::Pid;
use tokio::sync::{mpsc, oneshot, watch};

use super::{Command, Manager};
use crate::cluster::raft::LeadershipError;
use crate::node::process::Process;
use crate::placement::crash_loops::CrashLoops;
use crate::placement::restart::{Child, Supervised};
use crate::placement::runner::Work;
use crate::placement::spec::Spec;
use crate::util::deferred_log;
use crate::util::sync::Mutex;

type NewWork = Box<dyn Fn(&Spec) -> Arc<dyn Work> + Send>;

impl Spec {
    /// Starts this node's manager. `work` is called again for each restart.
    pub(crate) fn start<W: Work>(
        &self,
        work: impl Fn(&Self) -> W + Send + 'static,
    ) -> Result<TaskMember, LeadershipError> {
        self.start_manager(Box::new(move |spec| Arc::new(work(spec))))
    }

    fn start_manager(&self, work: NewWork) -> Result<TaskMember, LeadershipError> {
        self.slot(self.slots)
            .check()
            .map_err(LeadershipError::Name)?;
        if self.needs_claims() && !self.claims.is_participant() {
            return Err(LeadershipError::NoGroup);
        }
        let spec = Arc::new(self.clone());
        let channel = Arc::new(Mutex::new(Channel::closed()));
        let child = Box::new(ManagerChild {
            crash_loops: CrashLoops::new(Arc::clone(&spec)),
            participant: Arc::new(Mutex::new(spec.participant.clone())),
            spec,
            work,
            channel: Arc::clone(&channel),
        });
        let manager = Supervised::start(&self.cluster, self.label(), self.rejoins, child)?;
        Ok(TaskMember { manager, channel })
    }
}

struct ManagerChild {
    spec: Arc<Spec>,
    work: NewWork,
    participant: Arc<Mutex<Participant>>,
    crash_loops: Arc<CrashLoops>,
    channel: Arc<Mutex<Channel>>,
}

/// Reaches the latest instance of a manager.
struct Channel {
    commands: mpsc::UnboundedSender<Command>,
    is_moving: watch::Receiver<bool>,
}

impl Channel {
    fn closed() -> Self {
        Self {
            commands: mpsc::unbounded_channel().0,
            is_moving: watch::channel(false).1,
        }
    }
}

impl Child for ManagerChild {
    fn spawn(&self) -> Result<Process, LeadershipError> {
        let (spec, node) = (&self.spec, self.spec.node());
        if !spec.is_singleton() || spec.is_eventual() {
            spec.group().check().map_err(LeadershipError::Name)?;
            let members = spec.cluster.groups().local_members(spec.group());
            let mut pids = members.into_iter().map(|member| member.pid);
            if let Some(pid) = pids.find(|pid| node.is_process_alive(pid)) {
                return Err(LeadershipError::AlreadyStarted { pid });
            }
        }
        Ok(node.spawn_anonymous()?)
    }

    fn run(&self, process: Process) -> Result<(), LeadershipError> {
        let work = (self.work)(&self.spec);
        let manager = Manager::new(
            Arc::clone(&self.spec),
            work,
            Arc::clone(&self.participant),
            Arc::clone(&self.crash_loops),
            process.pid(),
        )?;
        let is_moving = manager.moving.subscribe();
        let (commands, receiver) = mpsc::unbounded_channel();
        // A stalled log must not keep the manager from stopping its work.
        let run = |process| deferred_log::scope(Box::pin(manager.run(process, receiver)));
        self.spec.node().run(process, run);
        *self.channel.lock() = Channel {
            commands,
            is_moving,
        };
        Ok(())
    }
}

/// A cloneable handle to the local participant in a ring or pool. When all handles are dropped, it
/// keeps running until the node leaves the cluster.
///
/// # Recovery
///
/// If its handlers or workers fail too often, a participant leaves the failing ones to the other
/// nodes, and takes no new work for 10 seconds. That time doubles up to 5 minutes while the
/// failures continue. Without another node, it restarts them once a second.
///
/// If a participant is killed, all its work stops with it. It rejoins as a new process, after up to
/// one second at first, and up to 30 seconds if that repeats. What operators have set outlasts this:
/// a drain, a cordon, the weight, labels and pins.
///
/// In both cases, [`check_health`](crate::ClusterHandle::check_health) fails meanwhile, and names it.
#[derive(Clone)]
pub struct TaskMember {
    manager: Arc<Supervised>,
    channel: Arc<Mutex<Channel>>,
}

impl TaskMember {
    /// Returns the participant's pid, to which other nodes send requests. It changes when the
    /// participant [rejoins](Self#recovery).
    pub fn pid(&self) -> &Pid {
        self.manager.pid()
    }

    /// Triggers a rebalance of this node's partitions or workers, without waiting for membership to
    /// settle.
    pub fn rebalance(&self) {
        self.send((AdminRequest::Rebalance, None));
    }

    /// Drops the command if the manager has exited.
    fn send(&self, command: Command) {
        let commands = self.channel.lock().commands.clone();
        let _ = commands.send(command);
    }

    /// Returns whether this node's partitions or workers are moving or may need to. Does not block.
    pub fn is_rebalancing(&self) -> bool {
        *self.channel.lock().is_moving.borrow()
    }

    /// Stops the participant gracefully and waits for it to exit. Its partitions are released to
    /// other nodes, and its workers stop after handling their queued messages. Like a node's stop,
    /// it goes on while it makes progress, within the
    /// [grace period](crate::ClusterConfig::shutdown_grace_period). An
    /// [operator's drain](crate::Operator::drain) has no deadline.
    ///
    /// # Cancel safety
    /// Once polled, the drain proceeds even if the future is dropped.
    pub async fn drain(&self) {
        self.manager.stop_restarting();
        let (drained, is_drained) = oneshot::channel();
        self.send((AdminRequest::Drain, Some(drained)));
        let _ = is_drained.await;
        self.manager.exited().await;
    }
}

impl fmt::Debug for TaskMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskMember")
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}
