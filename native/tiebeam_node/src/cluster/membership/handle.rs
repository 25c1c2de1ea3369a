//! The application's handle to the cluster.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiebeam_core::health::Observation;
use tiebeam_core::raft::fsm;
use tiebeam_core::raft::group::{Condition, Quorum, Readiness, RequestOptions, WitnessStatus};
use tiebeam_core::shutdown::StopPlan;
use tiebeam_core::{Answer, Cluster, Command, Health, Member, Metrics, NodeName, Status};
use tiebeam_wire::Atom;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::cluster::membership::event::{ClusterEvent, ClusterEvents};
use crate::cluster::raft::claim::Claims;
use crate::cluster::raft::kv::{Kv, KvChanges};
use crate::cluster::raft::leader::Leader;
use crate::cluster::raft::lock::Locks;
use crate::cluster::raft::replica::LeaderUpdate;
use crate::cluster::raft::watch_channel::Overflow;
use crate::cluster::raft::{self, LeadershipError};
use crate::cluster::registry::{Groups, Registry, Services, Shared};
use crate::node::Node;
use crate::node::process::ReplyTo;
use crate::resilience::Failure;
use crate::term::name::Name;
use crate::util::keyed_notify::Registration;
use crate::util::paused_clock::pace;
use crate::util::publisher::Subscriptions;
use crate::util::sync::Mutex;
use crate::util::time::std_duration;

/// Capacity of the driver's request channel: a few steps' worth of requests, each a few kilobytes
/// at most. Handles wait when it is full.
pub(in crate::cluster) const MAX_REQUESTS: usize = 256;

/// The time that the last turn of a leave may take beyond the grace period.
const LEAVE_MARGIN: Duration = Duration::from_secs(1);

/// A handle to the cluster, with access to members, names, groups, locks and keys. Clones share the
/// same cluster. Dropping all handles does not leave it: the node stays a member until
/// [`ClusterHandle::leave`] or [`Node::stop`](crate::Node::stop).
#[derive(Clone)]
pub struct ClusterHandle {
    pub(in crate::cluster) members: watch::Receiver<Arc<[Member]>>,
    pub(in crate::cluster) status: SharedStatus,
    pub(in crate::cluster) events: Subscriptions<ClusterEvent>,
    pub(in crate::cluster) requests: mpsc::Sender<DriverRequest>,
    pub(in crate::cluster) registry: Shared,
    pub(in crate::cluster) leadership: raft::Shared,
    /// Registered name of the cluster server.
    pub(in crate::cluster) process: Atom,
    /// Whether this node is leaving or has left. Its rings, pools and singletons hold a receiver
    /// until they have drained.
    pub(in crate::cluster) leaving: watch::Sender<bool>,
}

/// Notifies a ring, pool or singleton of changes to its own claims, groups and names, the Raft
/// group's condition and leader, and the suspects. Nothing else causes a notification, because each
/// one makes it read all its slots.
pub(crate) struct PlacementUpdates {
    tables: Arc<Notify>,
    _registrations: Vec<Registration>,
    leader: watch::Receiver<LeaderUpdate>,
    members: watch::Receiver<Arc<[Member]>>,
    suspects: Vec<NodeName>,
}

pub(crate) fn suspects(members: &[Member]) -> Vec<NodeName> {
    let suspects = members.iter().filter(|it| it.status == Status::Suspect);
    suspects.map(|member| member.node.clone()).collect()
}

impl PlacementUpdates {
    /// Waits for the next change. Stays pending once the driver has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn changed(&mut self) {
        let suspected = async {
            let members = self.members.wait_for(|it| suspects(it) != self.suspects);
            members.await.map(|members| suspects(&members))
        };
        let changed = tokio::select! {
            changed = suspected => changed.map(|suspects| self.suspects = suspects),
            () = self.tables.notified() => Ok(()),
            changed = self.leader.changed() => changed,
        };
        if changed.is_err() {
            std::future::pending().await
        }
    }
}

/// A request to the driver.
pub(in crate::cluster) struct DriverRequest {
    pub(in crate::cluster) command: Command,
    pub(in crate::cluster) requester: Requester,
}

/// An export of the keys, which concurrent callers share.
pub(in crate::cluster) type Backup = Arc<Vec<u8>>;

/// Where to send the reply.
pub(in crate::cluster) enum Requester {
    /// A local handle.
    Handle(oneshot::Sender<Answer>),
    /// A handle whose Raft write has options.
    Write(oneshot::Sender<Answer>, Box<RequestOptions>),
    /// A handle that starts a watch, and gets its changes before the reply.
    Watch(
        oneshot::Sender<Answer>,
        oneshot::Sender<KvChanges>,
        Overflow,
    ),
    /// A handle that also wants a backup of the keys, taken when its read completes.
    Export(oneshot::Sender<(Answer, Option<Backup>)>),
    /// A process on any node.
    Process(ReplyTo),
}

/// A snapshot of the core's status after its last step.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct CoreStatus {
    pub(in crate::cluster) health: Health,
    pub(in crate::cluster) metrics: Metrics,
    pub(in crate::cluster) group: Option<Condition>,
    observation: Observation,
    quorum: Option<Quorum>,
    pub(in crate::cluster) unavailable: Option<tiebeam_core::health::Advice>,
    pub(in crate::cluster) orphaned_failures: Arc<[tiebeam_core::registry::Entry]>,
    witness: Option<WitnessStatus>,
    store_bytes: Option<usize>,
    unreached: Vec<NodeName>,
    pub(in crate::cluster) outdated: Vec<NodeName>,
    pub(in crate::cluster) dead_listed: Vec<NodeName>,
    pub(in crate::cluster) unlinked: Vec<NodeName>,
    unowned: Vec<tiebeam_core::Unowned>,
}

impl CoreStatus {
    pub(in crate::cluster) fn from_core(core: &Cluster) -> Self {
        let view = core.view();
        Self {
            health: view.health(),
            metrics: view.metrics(),
            group: view.group(),
            observation: view.observation(),
            quorum: view.quorum(),
            unavailable: view.unavailable_advice(),
            orphaned_failures: view.orphaned_failures(),
            witness: view.witness(),
            store_bytes: view.store_bytes(),
            unreached: view.unreached().cloned().collect(),
            outdated: view.outdated_nodes(),
            dead_listed: view.dead_listed(),
            unlinked: view.unlinked(),
            unowned: view.unowned().to_vec(),
        }
    }
}

/// Written by the driver after each step and read by handles.
#[derive(Clone)]
pub(in crate::cluster) struct SharedStatus {
    /// The status, and the time by which the driver must replace it.
    latest: Arc<Mutex<(CoreStatus, Instant)>>,
    probe_interval: tiebeam_core::Duration,
}

impl SharedStatus {
    pub(in crate::cluster) fn new(
        status: CoreStatus,
        probe_interval: tiebeam_core::Duration,
    ) -> Self {
        Self {
            latest: Arc::new(Mutex::new((status, Instant::now()))),
            probe_interval,
        }
    }

    pub(in crate::cluster) fn set(&self, status: CoreStatus) {
        // An idle driver steps once per protocol period.
        let period = self.probe_interval.times(status.health.multiplier.into());
        let due = Instant::now() + Duration::from_micros(period.as_micros());
        *self.latest.lock() = (status, due);
    }

    fn get(&self) -> CoreStatus {
        self.latest.lock().0.clone()
    }
}

impl ClusterHandle {
    /// Returns all known members, including this node, sorted by name. Does not block. Dead and
    /// departed members stay listed for a while. Round-trip times can be a few seconds old.
    pub fn members(&self) -> Arc<[Member]> {
        Arc::clone(&self.members.borrow())
    }

    /// Looks up a member by node name. Does not block.
    pub fn member(&self, node: &str) -> Option<Member> {
        let members = self.members();
        members
            .iter()
            .find(|member| member.node.as_str() == node)
            .cloned()
    }

    /// Waits until the member list satisfies `test`, and returns it. Returns `None` if the local
    /// cluster server exits first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for(&self, mut test: impl FnMut(&[Member]) -> bool) -> Option<Arc<[Member]>> {
        let mut members = self.members.clone();
        let members = members.wait_for(|members| test(members)).await.ok()?;
        Some(Arc::clone(&members))
    }

    /// Returns whether the local cluster server has exited, in which case this handle returns stale
    /// data. Does not block.
    ///
    /// The server exits if it is killed or panics, or if the node leaves and rejoins with a new
    /// handle. After a kill or panic, the node is not a member until
    /// [`Node::cluster`](crate::Node::cluster) restarts the server.
    #[doc(alias = "has_exited")]
    pub fn is_stopped(&self) -> bool {
        self.requests.is_closed()
    }

    /// Returns this node's local health. Does not block.
    pub fn health(&self) -> Health {
        self.status.get().health
    }

    /// Returns the condition of the Raft group: whether it has a leader, which nodes bootstrap is
    /// waiting for, or why the local replica stopped. Returns `None` if no voters are configured.
    /// Does not block. Problems and recoveries are also published as
    /// [`ClusterEvent::Group`](crate::ClusterEvent::Group).
    #[doc(alias = "raft_status")]
    pub fn group_condition(&self) -> Option<Condition> {
        self.status.get().group
    }

    /// Explains to an operator why singletons, locks and writes are unavailable on this node.
    /// Returns `None` if they are available, or if no voters are configured. Does not block.
    pub fn unavailable_reason(&self) -> Option<String> {
        self.status.get().unavailable.map(|it| it.to_string())
    }

    /// How long the driver's next step has been overdue. This node's view is at least that old.
    pub(crate) fn overdue(&self) -> Duration {
        Instant::now().saturating_duration_since(self.status.latest.lock().1)
    }

    pub(super) fn observation(&self) -> Observation {
        self.status.get().observation
    }

    /// The voters, or `None` if this node does not know them.
    pub(crate) fn quorum(&self) -> Option<Quorum> {
        self.status.get().quorum
    }

    /// The leader, unless it has lost its quorum. A learner remembers it nevertheless.
    pub(in crate::cluster) fn working_leader(&self) -> Option<NodeName> {
        let has_quorum = self.quorum().is_none_or(|it| it.alive >= it.needed);
        let leader = self.leader().current().filter(|_| has_quorum);
        leader.map(|(node, _)| node)
    }

    pub(in crate::cluster) fn core_status(&self) -> CoreStatus {
        self.status.get()
    }

    /// The size of the local replica's keys and values, or `None` without a Raft group.
    pub(crate) fn store_bytes(&self) -> Option<usize> {
        self.status.get().store_bytes
    }

    /// The other nodes that the leader does not reach.
    pub(crate) fn unreached(&self) -> Vec<NodeName> {
        self.status.get().unreached
    }

    /// The placed work that has no owner.
    pub(crate) fn unowned(&self) -> Vec<tiebeam_core::Unowned> {
        self.status.get().unowned
    }

    /// Returns the witness as this node sees it, or `None` if none is configured. Does not block.
    pub fn witness(&self) -> Option<WitnessStatus> {
        self.status.get().witness
    }

    /// Returns whether this node has reached its intended Raft role, so that a rolling restart can
    /// proceed. Returns `None` if no voters are configured. Does not block.
    pub fn readiness(&self) -> Option<Readiness> {
        let readiness = self.observation().readiness;
        if readiness == Some(Readiness::Alone) && self.node().transport().is_searching() {
            return Some(Readiness::Founding);
        }
        readiness
    }

    /// Returns this node's counters since the cluster started on it. Does not block.
    pub fn metrics(&self) -> Metrics {
        self.status.get().metrics
    }

    /// Subscribes to changes that affect the rings, pools and singletons with these names.
    pub(crate) fn placement_updates<'a>(
        &self,
        names: impl IntoIterator<Item = &'a Name>,
    ) -> PlacementUpdates {
        let tables = Arc::default();
        let sources = [
            &self.leadership.replica.placement,
            &self.registry.table.placement,
        ];
        let register = |name: &Name| sources.map(|source| source.register(name.bytes(), &tables));
        PlacementUpdates {
            _registrations: names.into_iter().flat_map(register).collect(),
            tables,
            leader: self.leadership.replica.leader_updates.subscribe(),
            members: self.members.clone(),
            suspects: suspects(&self.members()),
        }
    }

    /// Returns the name registry of the cluster, in the scope `"default"`.
    pub fn registry(&self) -> Registry {
        Registry::new(self.registry.clone())
    }

    /// Returns the handle to the cluster's leader. The leader, the keys and the locks need
    /// [`ClusterConfig::voters`](crate::ClusterConfig::voters).
    pub fn leader(&self) -> Leader {
        Leader::new(self.leadership.clone())
    }

    /// Returns the key-value store of the cluster.
    pub fn kv(&self) -> Kv {
        Kv::new(self.leadership.clone())
    }

    /// Returns the locks of the cluster.
    pub fn locks(&self) -> Locks {
        Locks::new(self.leadership.clone())
    }

    /// Returns a receiver that is notified before this node leaves. The leave waits until all such
    /// receivers are dropped. Once it has begun, this fails with [`LeadershipError::Left`], since a
    /// new receiver would never be notified.
    pub(crate) fn leaving(&self) -> Result<watch::Receiver<bool>, LeadershipError> {
        let leaving = self.leaving.subscribe();
        let is_leaving = *leaving.borrow();
        (!is_leaving)
            .then_some(leaving)
            .ok_or(LeadershipError::Left)
    }

    /// Like [`Self::leaving`], but also delays a leave that has begun.
    pub(crate) fn delay_leave(&self) -> watch::Receiver<bool> {
        self.leaving.subscribe()
    }

    /// Returns the claims that singletons, rings and pools use.
    pub(crate) fn claims(&self) -> Claims {
        Claims::new(self.leadership.clone(), fsm::Kind::Singleton)
    }

    /// Returns the claims with which a supervisor's partitions reserve their children.
    pub(crate) fn reservations(&self) -> Claims {
        Claims::new(self.leadership.clone(), fsm::Kind::Lock)
    }

    /// Returns the local node.
    pub(crate) fn node(&self) -> &Node {
        &self.leadership.node
    }

    /// See [`Node::stop_plan`].
    pub(crate) fn stop_plan(&self) -> StopPlan {
        self.node().stop_plan()
    }

    /// See [`Node::stop_stalled`].
    pub(crate) fn stop_stalled(&self, total: tiebeam_core::Duration) {
        self.node().stop_stalled(total);
    }

    /// Returns the process groups of the cluster, in the scope `"default"`.
    pub fn groups(&self) -> Groups {
        Groups::new(self.registry.clone())
    }

    /// Returns the services of the cluster.
    pub fn services(&self) -> Services {
        Services::new(self.registry.clone())
    }

    /// Subscribes to cluster events, such as membership changes. To avoid missing a change, call
    /// [`ClusterHandle::members`] after subscribing.
    pub fn subscribe(&self) -> ClusterEvents {
        ClusterEvents(self.events.subscribe().into())
    }

    /// Replaces this node's metadata, up to [`MAX_METADATA_BYTES`](crate::MAX_METADATA_BYTES)
    /// bytes. Other members receive [`ClusterEvent::Updated`] in about a second.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the metadata is replaced even if the future is dropped.
    pub async fn set_metadata(&self, bytes: impl Into<Vec<u8>>) -> Result<(), CommandError> {
        self.command(Command::SetMetadata(bytes.into())).await
    }

    /// Broadcasts up to [`MAX_BROADCAST_BYTES`](crate::MAX_BROADCAST_BYTES) bytes to all other
    /// members, which receive [`ClusterEvent::Broadcast`] within about a second. Delivery is best
    /// effort and unordered. Returns once the message is accepted for sending.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the message is sent even if the future is dropped.
    pub async fn broadcast(&self, bytes: impl Into<Vec<u8>>) -> Result<(), CommandError> {
        self.command(Command::Broadcast(bytes.into())).await
    }

    /// Leaves the cluster gracefully. The node drains its rings, pools and singletons like
    /// [`TaskMember::drain`](crate::TaskMember::drain), empties its [outboxes](crate::Outbox),
    /// notifies all members, releases its locks and names, and transfers leadership. Its
    /// connections stay open. Returns once these steps are complete or in flight. Does nothing if
    /// the node has already left or the cluster server has exited.
    ///
    /// Call this before [`Node::stop`](crate::Node::stop), so that other members see the node as
    /// *left* instead of *dead*. To rejoin, call [`Node::cluster`](crate::Node::cluster) and
    /// restart any rings, pools and singletons.
    ///
    /// Each step goes on while it makes progress, within
    /// [`shutdown_grace_period`](crate::ClusterConfig::shutdown_grace_period()). A singleton that
    /// blocks its thread is abandoned, and its `on_passive` does not run.
    ///
    /// # Cancel safety
    /// Once polled, the node leaves even if the future is dropped.
    pub async fn leave(&self) {
        let _pace = pace();
        let cluster = self.clone();
        let leave = async move { cluster.leave_gracefully().await };
        // An error means that the node has stopped.
        let _ = self.node().runtime().serve(leave).await;
    }

    async fn leave_gracefully(&self) {
        let _step = self.node().begin_stop_step();
        self.leaving.send_replace(true);
        self.leaving.closed().await;
        self.flush_outboxes().await;
        self.close_machines().await;
        // If the driver has exited, this node is no longer a member anyway.
        let leave = self.command(Command::Leave).await;
        if leave == Err(CommandError::Left) && self.leadership.is_participant {
            let mut stopped = self.leadership.replica.stopped.subscribe();
            let handoff = stopped.wait_for(|stopped| stopped.is_some());
            // The core follows the plan. This limit is for a driver that has exited or stalls.
            let plan = self.stop_plan();
            let limit = std_duration(plan.grace_period.minus(plan.elapsed));
            tokio::select! {
                _ = tokio::time::timeout(limit.saturating_add(LEAVE_MARGIN), handoff) => {}
                () = self.requests.closed() => {}
            }
        }
    }

    async fn command(&self, command: Command) -> Result<(), CommandError> {
        let _pace = pace();
        let (reply, reply_rx) = oneshot::channel();
        let request = DriverRequest {
            command,
            requester: Requester::Handle(reply),
        };
        self.requests
            .send(request)
            .await
            .map_err(|_| CommandError::Ended)?;
        match reply_rx.await.map_err(|_| CommandError::Ended)? {
            // The other replies belong to other commands.
            Answer::Done | Answer::Registry(_) | Answer::Raft(_) | Answer::NoGroup => Ok(()),
            Answer::Left => Err(CommandError::Left),
            Answer::TooLong { bytes, limit } => Err(CommandError::TooLong { bytes, limit }),
            Answer::Busy { limit } => Err(CommandError::Busy { limit }),
        }
    }
}

impl fmt::Debug for ClusterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterHandle")
            .field("members", &self.members())
            .finish_non_exhaustive()
    }
}

/// Error returned by [`ClusterHandle::set_metadata`] and [`ClusterHandle::broadcast`]. Nothing was
/// changed or sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The payload is too large.
    #[error("{}", Answer::TooLong { bytes: *.bytes, limit: *.limit })]
    TooLong {
        /// Actual size, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        limit: usize,
    },
    /// Too many broadcasts are in flight: this one would displace another.
    #[error("{}", Answer::Busy { limit: *.limit })]
    Busy {
        /// Maximum number of broadcasts in flight.
        limit: usize,
    },
    /// This node has left the cluster.
    #[error("{}; start it again to rejoin", Answer::Left)]
    Left,
    /// The local cluster server has exited, or the node has stopped.
    #[error("the local cluster server has exited; restart the cluster")]
    Ended,
}

impl Failure for CommandError {
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Busy { .. })
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Busy { .. } | Self::Ended)
    }
}
