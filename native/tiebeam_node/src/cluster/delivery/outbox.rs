//! The sending side of at-least-once delivery. The BEAM counterpart is `Tiebeam.Outbox`.

mod driver;
mod wire;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::delivery::{Full, Rejection};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Atom, Term};
use tokio::sync::{mpsc, oneshot, watch};

use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::table::Tables;
use crate::cluster::registry::{Groups, Shared};
use crate::node::error::SpawnError;
use crate::resilience::Failure;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::sync::Mutex;
use driver::Driver;

/// How many messages senders may enqueue ahead of the driver. They then wait for it, so that a burst
/// does not fill the outbox faster than it is delivered.
const MAX_AHEAD: usize = 256;

/// Sends messages at least once: this node retains each until its receiver acknowledges it. Clones
/// share the same outbox. Delivery continues after all handles are dropped, and after the node
/// leaves and rejoins its cluster.
///
/// ```no_run
/// # async fn charge(node: tiebeam_node::Node, cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use tiebeam_node::Atom;
///
/// let outbox = cluster.start_outbox()?;
/// outbox.send("billing", &(Atom::of("charge"), 7, 20)).await?; // {:charge, 7, 20} to a name
/// outbox.publish("caches", &(Atom::of("drop"), 7)).await?; // {:drop, 7} to a group
/// # Ok(())
/// # }
/// ```
///
/// The receiver opens the message with an [`Inbox`](crate::Inbox), and can be on any BEAM or Rust
/// node. The message is resent if the receiver restarts, moves to another node, is disconnected or
/// replies with an error.
///
/// # Guarantees
///
/// - A message is handled at least once, unless this node crashes or its receiver
///   [rejects](crate::Receipt::rejected) it. It expires only if you ask for that, with
///   [`Outbox::keep`].
/// - It is deduplicated across successive holders of the name on one node. It may be handled twice
///   if the receiver exits while handling it, or if the name moves to another node before the
///   acknowledgement arrives. A process that loses the name has five seconds to reply before its
///   messages go to the new holder.
/// - If a group member exits before handling a message, its copy goes to the next member that has
///   not received it.
/// - Messages to one name arrive in send order, even when the name moves. A message that has failed
///   four times can be overtaken, so that it does not block later ones. One that gets an error
///   reply is overtaken by those that the receiver has already been sent.
/// - Messages to a group are sent in order, except for retries.
///
/// # Shutdown
///
/// When the node [leaves](ClusterHandle::leave), which a graceful shutdown does, the outbox waits
/// up to five seconds for its receivers. It then hands the remaining messages to the outbox of
/// another BEAM or Rust node, so start one on every node. Without such a node, it goes on while its
/// receivers make progress, within the [grace period](crate::ClusterConfig::shutdown_grace_period).
///
/// Messages are held in memory, and *are lost if this node crashes*, or stops while no other outbox
/// has room for them. If a message must survive that, first write it to the cluster's key-value
/// store or a database.
///
/// # Limits
///
/// An outbox holds up to 65,536 messages and 64 MiB. Once full, it evicts messages that have waited
/// for an hour and do not expire, and otherwise returns [`OutboxError::Full`]. Every lost message
/// is logged and counted in the [metrics](crate::guide::monitoring).
#[derive(Clone)]
pub struct Outbox {
    /// Senders enqueue their own messages, which spares them a round trip to the driver's task.
    driver: Weak<Mutex<Driver>>,
    /// Has one item for each message that the driver has yet to send.
    wakeups: mpsc::Sender<()>,
    pending: watch::Receiver<usize>,
    cluster: ClusterHandle,
    retention: Option<Duration>,
}

/// A request to enqueue a message.
struct Enqueue {
    target: Target,
    copies: u32,
    message: Term,
    /// Encoded message size.
    bytes: usize,
    retention: Option<Duration>,
}

/// A request to deliver or hand off all messages, because the node is leaving.
struct Leave {
    /// The current membership.
    cluster: ClusterHandle,
    /// Dropped when the outbox is done.
    done: oneshot::Sender<()>,
}

/// The outboxes of a node.
#[derive(Default)]
struct Outboxes {
    running: Mutex<Vec<Running>>,
    /// Number of messages that were rejected or lost.
    dropped: AtomicU64,
    /// Whether the node stops after its next leave.
    is_closing: AtomicBool,
}

#[derive(Clone)]
struct Running {
    /// Registered name of the cluster server.
    cluster: Atom,
    leaves: mpsc::Sender<Leave>,
    pending: watch::Receiver<usize>,
}

/// The totals of a node's outboxes.
#[derive(Debug, Serialize)]
pub(in crate::cluster) struct OutboxStatus {
    pub(in crate::cluster) messages: usize,
    pub(in crate::cluster) dropped: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Name(Name),
    Group(Name),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, "the name {name}"),
            Self::Group(group) => write!(f, "the group {group}"),
        }
    }
}

impl ClusterHandle {
    /// Starts an outbox process on this node, for at-least-once delivery. The node's first outbox
    /// also adopts the messages of peers that stop.
    pub fn start_outbox(&self) -> Result<Outbox, SpawnError> {
        // The process exits when the node stops.
        let process = self.node().spawn_anonymous()?;
        let intake = wire::intake(&self.process);
        let adopts = intake.is_some_and(|name| process.register(name.as_str()).is_ok());
        let (wakeups, wakeup_rx) = mpsc::channel(MAX_AHEAD);
        let (leaves, leave_rx) = mpsc::channel(1);
        let (pending_tx, pending) = watch::channel(0);
        let driver = Arc::new(Mutex::new(Driver::new(self.clone(), pending_tx)));
        let weak = Arc::downgrade(&driver);
        self.node().serve(process, |process| {
            Driver::run(driver, process, adopts, wakeup_rx, leave_rx)
        });
        let outboxes = self.node().extension::<Outboxes>();
        let mut running = outboxes.running.lock();
        running.retain(|outbox| !outbox.leaves.is_closed());
        running.push(Running {
            cluster: self.process.clone(),
            leaves,
            pending: pending.clone(),
        });
        Ok(Outbox {
            driver: weak,
            wakeups,
            pending,
            cluster: self.clone(),
            retention: None,
        })
    }

    fn outboxes(&self) -> Vec<Running> {
        let mut outboxes = self.node().extension::<Outboxes>().running.lock().clone();
        outboxes.retain(|outbox| outbox.cluster == self.process);
        outboxes
    }

    /// Makes the outboxes refuse messages once the next leave has reached them.
    pub(crate) fn close_outboxes_on_leave(&self) {
        let outboxes = self.node().extension::<Outboxes>();
        outboxes.is_closing.store(true, Ordering::Relaxed);
    }

    /// Waits until the outboxes have delivered or handed off their messages, or given up.
    pub(in crate::cluster) async fn flush_outboxes(&self) {
        let mut flushes = Vec::new();
        for outbox in self.outboxes() {
            let (done, flush) = oneshot::channel();
            let cluster = self.clone();
            // An error means that the outbox has exited.
            let _ = outbox.leaves.send(Leave { cluster, done }).await;
            flushes.push(flush);
        }
        for flush in flushes {
            let _ = flush.await;
        }
    }

    pub(in crate::cluster) fn outbox_status(&self) -> OutboxStatus {
        let outboxes = self.node().extension::<Outboxes>();
        OutboxStatus {
            messages: self.outboxes().iter().map(|it| *it.pending.borrow()).sum(),
            dropped: outboxes.dropped.load(Ordering::Relaxed),
        }
    }
}

impl Outbox {
    /// Returns a handle to the same outbox whose messages expire after `time`. By default they do
    /// not expire.
    #[must_use]
    #[doc(alias = "retention")]
    pub fn keep(&self, time: Duration) -> Self {
        Self {
            retention: Some(time),
            ..self.clone()
        }
    }

    /// Sends a message to the current or future holder of a registry name. Returns once the message
    /// is enqueued.
    ///
    /// # Cancel safety
    /// Once polled, the message may be sent even if the future is dropped.
    pub async fn send<M: Serialize + ?Sized>(
        &self,
        name: impl Into<Name>,
        message: &M,
    ) -> Result<(), OutboxError> {
        let name = name.into();
        name.check().map_err(OutboxError::Name)?;
        self.enqueue(Target::Name(name), 1, message).await
    }

    /// Sends a message to each current member of a group, according to this node's view. Returns
    /// the member count.
    ///
    /// # Cancel safety
    /// Once polled, the message may be sent even if the future is dropped.
    pub async fn publish<M: Serialize + ?Sized>(
        &self,
        group: impl Into<Name>,
        message: &M,
    ) -> Result<usize, OutboxError> {
        let group = group.into();
        group.check().map_err(OutboxError::Name)?;
        let members = Groups::new(known(&self.cluster))
            .members(group.clone())
            .len();
        if let copies @ 1.. = u32::try_from(members).unwrap_or(u32::MAX) {
            self.enqueue(Target::Group(group), copies, message).await?;
        }
        Ok(members)
    }

    async fn enqueue<M: Serialize + ?Sized>(
        &self,
        target: Target,
        copies: u32,
        message: &M,
    ) -> Result<(), OutboxError> {
        // The outbox may briefly outlive its node.
        if self.cluster.node().router().is_stopping() {
            return Err(OutboxError::Ended);
        }
        let encoded = tiebeam_wire::value::to_vec(message).map_err(OutboxError::Message)?;
        let request = Enqueue {
            target,
            copies,
            message: typed::to_term(message).map_err(OutboxError::Message)?,
            bytes: encoded.len(),
            retention: self.retention,
        };
        let wakeup = self
            .wakeups
            .reserve()
            .await
            .map_err(|_| OutboxError::Ended)?;
        let driver = self.driver.upgrade().ok_or(OutboxError::Ended)?;
        let result = driver.lock().enqueue(request);
        wakeup.send(());
        result
    }

    /// Returns the number of pending messages, without blocking. A message to a group counts once.
    pub fn count(&self) -> usize {
        *self.pending.borrow()
    }

    /// Waits until every message is acknowledged, dropped or handed off, or the node stops.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn delivered(&self) {
        // An error means that the node has stopped.
        let _ = self.pending.clone().wait_for(|pending| *pending == 0).await;
    }
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox")
            .field("count", &self.count())
            .finish_non_exhaustive()
    }
}

/// Error returned by [`Outbox::send`] and [`Outbox::publish`]. The message was not sent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum OutboxError {
    /// The outbox is full (65,536 messages or 64 MiB). Retry once some are delivered.
    #[error("{}", Full)]
    Full,
    /// The message alone exceeds the outbox's 64 MiB.
    #[error("{}", Rejection::TooLong { bytes: *.bytes })]
    TooLong {
        /// Its encoded size.
        bytes: usize,
    },
    /// The process or group name is invalid.
    #[error("{0}")]
    Name(NameError),
    /// The message cannot be encoded as a term.
    #[error("{0}")]
    Message(typed::Error),
    /// The node has stopped, or is about to.
    #[error("the node has stopped")]
    Ended,
}

impl Failure for OutboxError {
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Full)
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Full | Self::Ended)
    }
}

/// The node's current registry. The node may have left and rejoined since the outbox started.
fn known(cluster: &ClusterHandle) -> Shared {
    Shared {
        table: cluster
            .node()
            .extension::<Tables>()
            .latest(&cluster.process),
        ..cluster.registry.clone()
    }
}
