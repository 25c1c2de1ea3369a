//! A node's part in a cluster, for Rust programs.

use std::fmt;
use std::sync::Arc;

use tiebeam_core::leadership::group::{Condition, Readiness};
use tiebeam_core::leadership::machine;
use tiebeam_core::{Answer, Cluster, Command, Health, Member, Metrics};
use tiebeam_wire::Atom;
use tokio::sync::{mpsc, oneshot, watch};

use crate::cluster::leadership::claim::Claims;
use crate::cluster::leadership::kv::Kv;
use crate::cluster::leadership::leader::Leader;
use crate::cluster::leadership::lock::Locks;
use crate::cluster::leadership::replica::News;
use crate::cluster::leadership::{self, LeadershipError, watch_channel};
use crate::cluster::membership::event::{ClusterEvent, ClusterEvents};
use crate::cluster::registry::{Groups, Registry, Services, Shared};
use crate::node::Node;
use crate::node::process::ReplyTo;
use crate::util::publisher::Subscriptions;
use crate::util::sync::Mutex;

/// The most requests of handles that may wait, of a few kilobytes at most: as many as the driver takes in some turns. A
/// handle beyond the limit waits until there is room.
pub(in crate::cluster) const MAX_REQUESTS: usize = 256;

/// How long a node that leaves waits for others to take over: the longest election timeout, and as much again for the disk.
const HAND_OVER: std::time::Duration = std::time::Duration::from_secs(4);

/// A handle to this node's part in a cluster, from which you reach members, names, groups, locks and keys. Clones use the
/// same cluster. The node stays a member when all handles are dropped, until [`ClusterHandle::leave`] or
/// [`Node::stop`](crate::Node::stop).
#[derive(Clone)]
pub struct ClusterHandle {
    pub(in crate::cluster) members: watch::Receiver<Arc<[Member]>>,
    pub(in crate::cluster) vitals: SharedVitals,
    pub(in crate::cluster) events: Subscriptions<ClusterEvent>,
    pub(in crate::cluster) requests: mpsc::Sender<DriverRequest>,
    pub(in crate::cluster) registry: Shared,
    pub(in crate::cluster) leadership: leadership::Shared,
    /// The name of the cluster's process.
    pub(in crate::cluster) process: Atom,
    /// Whether this node leaves, or has left. Its rings, pools and singletons listen until they have handed their work over.
    pub(in crate::cluster) leaving: watch::Sender<bool>,
}

/// Notifications for the placement of slots: claims, groups or the leader have changed.
pub(crate) struct PlacementNews {
    claimed: watch::Receiver<()>,
    grouped: watch::Receiver<()>,
    led: watch::Receiver<News>,
}

impl PlacementNews {
    /// Waits for the next change. Waits for ever once the driver is gone.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(crate) async fn changed(&mut self) {
        let changed = tokio::select! {
            changed = self.claimed.changed() => changed,
            changed = self.grouped.changed() => changed,
            changed = self.led.changed() => changed,
        };
        if changed.is_err() {
            std::future::pending().await
        }
    }
}

/// A request to the driver.
pub(in crate::cluster) struct DriverRequest {
    pub(in crate::cluster) command: Command,
    pub(in crate::cluster) asked: Requester,
}

/// The receiver of the answer.
pub(in crate::cluster) enum Requester {
    /// A handle of this node.
    Handle(oneshot::Sender<Answer>),
    /// A handle that starts a watch, with the channel for its changes.
    Watch(oneshot::Sender<Answer>, watch_channel::Sender),
    /// A handle that also wants a backup of the keys, taken when its read is answered.
    Export(oneshot::Sender<(Answer, Option<Vec<u8>>)>),
    /// A process on any node.
    Process(ReplyTo),
    /// Nobody waits for the answer.
    Nobody,
}

/// The state of the driver's core after its last step.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct Vitals {
    pub(in crate::cluster) health: Health,
    pub(in crate::cluster) metrics: Metrics,
    pub(in crate::cluster) group: Option<Condition>,
    pub(super) readiness: Option<Readiness>,
}

impl Vitals {
    pub(in crate::cluster) fn of(core: &Cluster) -> Self {
        let view = core.view();
        Self {
            health: view.health(),
            metrics: view.metrics(),
            group: view.group(),
            readiness: view.readiness(),
        }
    }
}

/// The vitals, which the driver writes after each step, and handles read.
#[derive(Clone)]
pub(in crate::cluster) struct SharedVitals(Arc<Mutex<Vitals>>);

impl SharedVitals {
    pub(in crate::cluster) fn new(vitals: Vitals) -> Self {
        Self(Arc::new(Mutex::new(vitals)))
    }

    pub(in crate::cluster) fn set(&self, vitals: Vitals) {
        *self.0.lock() = vitals;
    }

    fn get(&self) -> Vitals {
        let vitals = self.0.lock();
        vitals.clone()
    }
}

impl ClusterHandle {
    /// Returns all members that this node knows, itself included, in the order of their names. Never waits. Members that are
    /// dead or have left stay listed for a while. Round trips are at most some seconds old.
    pub fn members(&self) -> Arc<[Member]> {
        Arc::clone(&self.members.borrow())
    }

    /// Returns a member by its node name, if this node knows it. Never waits.
    pub fn member(&self, node: &str) -> Option<Member> {
        let members = self.members();
        members
            .iter()
            .find(|member| member.node.as_str() == node)
            .cloned()
    }

    /// Waits until the members satisfy `test`, and returns them; `None` if the cluster's process on this node ends before.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn wait_for(&self, mut test: impl FnMut(&[Member]) -> bool) -> Option<Arc<[Member]>> {
        let mut members = self.members.clone();
        let members = members.wait_for(|members| test(members)).await.ok()?;
        Some(Arc::clone(&members))
    }

    /// Returns whether the cluster's process on this node has ended: by a kill or a panic, or because the node left and joined
    /// again, with another handle. The other functions of this handle then return old data. After a kill or a panic the node is no
    /// longer a member until [`Node::cluster`](crate::Node::cluster) starts the process again. Never waits.
    pub fn has_ended(&self) -> bool {
        self.requests.is_closed()
    }

    /// Returns the health of this node: how well it keeps up. Never waits.
    pub fn health(&self) -> Health {
        self.vitals.get().health
    }

    /// Returns the condition of the group that agrees on a leader: whether there is a leader, which nodes are missing before
    /// the group can be founded, or why this node no longer takes part. `None` if this node was started without voters.
    /// Never waits. Problems and their end are also events: [`ClusterEvent::Group`](crate::ClusterEvent::Group).
    pub fn group_condition(&self) -> Option<Condition> {
        self.vitals.get().group
    }

    /// Returns whether this node has its intended part in the group, so that another node may be restarted next. `None` if
    /// this node was started without voters. Never waits.
    pub fn readiness(&self) -> Option<Readiness> {
        let readiness = self.vitals.get().readiness;
        // A node that dials others and reaches none, or cannot look for them, need not be the first one: its cookie, certificate or
        // network may be wrong.
        let misses = || self.node().transport().misses_others();
        if readiness == Some(Readiness::Alone) && misses() {
            return Some(Readiness::Founding);
        }
        readiness
    }

    /// Returns the counters of this node's part in the cluster since it began. Never waits.
    pub fn metrics(&self) -> Metrics {
        self.vitals.get().metrics
    }

    /// Subscribes to changes that affect the placement of slots.
    pub(crate) fn placement_news(&self) -> PlacementNews {
        PlacementNews {
            claimed: self.leadership.replica.claimed.subscribe(),
            grouped: self.registry.table.grouped.subscribe(),
            led: self.leadership.replica.news.subscribe(),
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

    /// Returns a receiver that is told when this node is about to leave. It leaves once all these receivers are dropped. Whoever
    /// comes later gets [`LeadershipError::Left`]: nobody would tell them.
    pub(crate) fn leaving(&self) -> Result<watch::Receiver<bool>, LeadershipError> {
        let leaving = self.leaving.subscribe();
        let leaves = *leaving.borrow();
        (!leaves).then_some(leaving).ok_or(LeadershipError::Left)
    }

    /// Returns the claims that singletons, rings and pools use.
    pub(crate) fn claims(&self) -> Claims {
        Claims::new(self.leadership.clone(), machine::Kind::Singleton)
    }

    /// Returns the node that takes part.
    pub(crate) fn node(&self) -> &Node {
        &self.leadership.node
    }

    /// Returns the process groups of the cluster, in the scope `"default"`.
    pub fn groups(&self) -> Groups {
        Groups::new(self.registry.clone())
    }

    /// Returns the services of the cluster.
    pub fn services(&self) -> Services {
        Services::new(self.registry.clone())
    }

    /// Subscribes to events of the cluster, such as changes of its members. Read [`ClusterHandle::members`] after this call:
    /// then no change is missed.
    pub fn subscribe(&self) -> ClusterEvents {
        ClusterEvents(self.events.subscribe())
    }

    /// Replaces the metadata of this node, at most [`MAX_METADATA_BYTES`](crate::MAX_METADATA_BYTES) bytes. The other
    /// members see it in about a second, as [`ClusterEvent::Updated`].
    ///
    /// # Cancel safety
    /// Once polled, the metadata is replaced even if the future is dropped, unless the request still waits for its turn.
    pub async fn set_metadata(&self, bytes: impl Into<Vec<u8>>) -> Result<(), CommandError> {
        self.command(Command::SetMetadata(bytes.into())).await
    }

    /// Sends a message to all other members, at most [`MAX_BROADCAST_BYTES`](crate::MAX_BROADCAST_BYTES) bytes. Each gets it
    /// as [`ClusterEvent::Broadcast`] within about a second. Delivery is best effort, and two broadcasts may arrive in
    /// another order. Returns when the message is on its way.
    ///
    /// # Cancel safety
    /// Once polled, the message is sent even if the future is dropped, unless the request still waits for its turn.
    pub async fn broadcast(&self, bytes: impl Into<Vec<u8>>) -> Result<(), CommandError> {
        self.command(Command::Broadcast(bytes.into())).await
    }

    /// Leaves the cluster: the node ends its part in rings, pools and singletons in good order, as
    /// [`TaskMember::drain`](crate::TaskMember::drain) does, tells all members, gives back its locks and names, hands leadership
    /// over, and takes no further part. Its connections stay. Returns when that is done, or on its way. Does nothing the second
    /// time, or when the cluster's process has ended.
    ///
    /// Call it before [`Node::stop`](crate::Node::stop): the other members then see the node as *left* instead of *dead*.
    /// [`Node::cluster`](crate::Node::cluster) joins again; then start rings, pools and singletons again, too.
    ///
    /// A singleton whose work blocks its thread is given up after a while (12 s by default), and its `on_passive` does not run.
    ///
    /// # Cancel safety
    /// Once polled, the node leaves even if the future is dropped.
    pub async fn leave(&self) {
        let cluster = self.clone();
        let left = async move { cluster.leave_in_order().await };
        // An error means that the node has stopped.
        let _ = self.node().runtime().serve(left).await;
    }

    async fn leave_in_order(&self) {
        self.leaving.send_replace(true);
        self.leaving.closed().await;
        // An error means that the driver ended, so this node takes no part either way.
        let left = self.command(Command::Leave).await;
        if left == Err(CommandError::Left) && self.leadership.takes_part {
            let mut stopped = self.leadership.replica.stopped.subscribe();
            let handed_over = stopped.wait_for(|stopped| stopped.is_some());
            let _ = tokio::time::timeout(HAND_OVER, handed_over).await;
        }
    }

    async fn command(&self, command: Command) -> Result<(), CommandError> {
        let (answer, answered) = oneshot::channel();
        let request = DriverRequest {
            command,
            asked: Requester::Handle(answer),
        };
        self.requests
            .send(request)
            .await
            .map_err(|_| CommandError::Ended)?;
        match answered.await.map_err(|_| CommandError::Ended)? {
            // The other answers belong to other commands.
            Answer::Done | Answer::Registry(_) | Answer::Leadership(_) | Answer::NoGroup => Ok(()),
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

/// The error of [`ClusterHandle::set_metadata`] and [`ClusterHandle::broadcast`]. Nothing was changed or sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The data has too many bytes.
    #[error("{}", Answer::TooLong { bytes: *.bytes, limit: *.limit })]
    TooLong {
        /// The number of bytes.
        bytes: usize,
        /// The greatest number of bytes.
        limit: usize,
    },
    /// Too many broadcasts are under way: this one would push out another.
    #[error("{}", Answer::Busy { limit: *.limit })]
    Busy {
        /// How many may be under way.
        limit: usize,
    },
    /// This node has left the cluster.
    #[error("{}; start it again to take part", Answer::Left)]
    Left,
    /// The cluster's process on this node has ended, or the node has stopped.
    #[error("the cluster's process on this node has ended; start the cluster again")]
    Ended,
}
