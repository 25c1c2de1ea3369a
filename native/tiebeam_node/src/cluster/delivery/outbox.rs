//! The sending side of at-least-once delivery. The BEAM counterpart is `Tiebeam.Outbox`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::delivery::{self, Action, Event, Full};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Binary, Pid, Term};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::cluster::delivery::inbox::DELIVERY;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::table::Tables;
use crate::cluster::registry::{Groups, Registry, Shared};
use crate::node::error::{CallError, SpawnError};
use crate::term::name::Name;
use crate::term::typed;
use crate::util::log::{error, warn};
use crate::util::time::{core_duration, deadline_in, std_duration};

/// Capacity of the outbox's request channel. Senders wait when it is full.
const MAX_REQUESTS: usize = 256;

const DEFAULT_RETENTION: Duration = Duration::from_secs(3600);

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
/// outbox.delivered().await; // before the node stops
/// # Ok(())
/// # }
/// ```
///
/// The receiver opens the message with an [`Inbox`](crate::Inbox), and can be on any BEAM or Rust
/// node. The message is resent if the receiver restarts, moves to another node or is disconnected.
///
/// # Guarantees
///
/// - A message is handled at least once, provided that this node stays up and a receiver appears
///   within [`Outbox::keep`]. Expired messages are logged.
/// - It is deduplicated across successive holders of the name on one node. It may be handled twice
///   if the receiver exits while handling it, or if the name moves to another node before the
///   acknowledgement arrives. A process that loses the name has five seconds to reply before its
///   messages go to the new holder.
/// - If a group member exits before handling a message, its copy goes to the next member that has
///   not received it.
/// - Messages to one name arrive in send order, even when the name moves. A message that has failed
///   four times can be overtaken, so that it does not block later ones.
/// - Messages to a group are sent in order, except for retries.
///
/// Messages are held in memory and *are lost with this node*: await [`Outbox::delivered`] before
/// stopping it. If a message must survive its sender, first write it to the cluster's key-value
/// store or a database.
#[derive(Clone)]
pub struct Outbox {
    requests: mpsc::Sender<Enqueue>,
    pending: watch::Receiver<usize>,
    cluster: ClusterHandle,
    retention: Duration,
}

/// A request to enqueue a message.
struct Enqueue {
    target: Target,
    copies: u32,
    message: Term,
    /// Encoded message size.
    bytes: usize,
    time: Duration,
    accepted: oneshot::Sender<Result<(), Full>>,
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
    /// Starts an outbox process on this node, for at-least-once delivery.
    pub fn start_outbox(&self) -> Result<Outbox, SpawnError> {
        // The process exits when the node stops.
        let process = self.node().spawn_anonymous()?;
        let (requests, requested) = mpsc::channel(MAX_REQUESTS);
        let (pending_tx, pending) = watch::channel(0);
        let driver = Driver {
            cluster: self.clone(),
            rules: delivery::Outbox::default(),
            origin: Instant::now(),
            sender: rand::random(),
            messages: BTreeMap::new(),
            calls: JoinSet::new(),
            pending_tx,
        };
        self.node().serve(process, |process| async move {
            driver.run(requested).await;
            drop(process);
            Ok(())
        });
        Ok(Outbox {
            requests,
            pending,
            cluster: self.clone(),
            retention: DEFAULT_RETENTION,
        })
    }
}

impl Outbox {
    /// Returns a handle to the same outbox whose messages expire after `time`. Defaults to one
    /// hour.
    #[must_use]
    #[doc(alias = "retention")]
    pub fn keep(&self, time: Duration) -> Self {
        Self {
            retention: time,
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
        let (accepted, accepted_rx) = oneshot::channel();
        let request = Enqueue {
            target,
            copies,
            message: typed::to_term(message).map_err(OutboxError::Message)?,
            bytes: encoded.len(),
            time: self.retention,
            accepted,
        };
        let sent = self.requests.send(request).await;
        sent.map_err(|_| OutboxError::Ended)?;
        let accepted = accepted_rx.await.map_err(|_| OutboxError::Ended)?;
        accepted.map_err(|Full| OutboxError::Full)
    }

    /// Returns the number of pending messages, without blocking. A message to a group counts once.
    pub fn count(&self) -> usize {
        *self.pending.borrow()
    }

    /// Waits until every message is acknowledged or has expired, or the node stops.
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
    /// The process or group name is invalid.
    #[error("{0}")]
    Name(NameError),
    /// The message cannot be encoded as a term.
    #[error("{0}")]
    Message(typed::Error),
    /// The node has stopped.
    #[error("the node has stopped")]
    Ended,
}

struct StoredMessage {
    target: Target,
    message: Term,
    time: Duration,
}

/// Executes the actions of the outbox state machine.
struct Driver {
    cluster: ClusterHandle,
    rules: delivery::Outbox<Target, Pid>,
    /// Time origin of the state machine.
    origin: Instant,
    /// Sender id prefix. The id that receivers see also includes the copy's series.
    sender: [u8; 12],
    messages: BTreeMap<u64, StoredMessage>,
    /// One call per in-flight copy.
    calls: JoinSet<(u64, Result<Term, CallError>)>,
    pending_tx: watch::Sender<usize>,
}

impl Driver {
    async fn run(mut self, mut requests: mpsc::Receiver<Enqueue>) {
        let mut open = true;
        while open || !self.rules.is_empty() {
            let due = self.rules.deadline();
            let due = due.map(|at| self.origin + Duration::from_micros(at.as_micros()));
            let event = tokio::select! {
                request = requests.recv(), if open => match request {
                    Some(request) => self.enqueue(request),
                    None => {
                        open = false;
                        continue;
                    }
                },
                Some(called) = self.calls.join_next() => match called {
                    Ok((copy, result)) => self.call_event(copy, result),
                    // The runtime is shutting down.
                    Err(_) => return,
                },
                () = sleep_until(due.unwrap_or(self.origin)), if due.is_some() => Event::Woke,
            };
            self.step(event);
            self.pending_tx.send_replace(self.messages.len());
        }
    }

    fn now(&self) -> tiebeam_core::Instant {
        tiebeam_core::Instant::ZERO + core_duration(self.origin.elapsed())
    }

    fn enqueue(&mut self, request: Enqueue) -> Event<Target, Pid> {
        let (now, time) = (self.now(), core_duration(request.time));
        let Enqueue { copies, bytes, .. } = request;
        let target = request.target.clone();
        let enqueued = match target {
            Target::Name(_) => self.rules.keep_ordered(now, target, bytes, time),
            Target::Group(_) => self.rules.keep(now, target, copies, bytes, time),
        };
        let accepted = enqueued.map(|message| {
            let stored = StoredMessage {
                target: request.target,
                message: request.message,
                time: std_duration(time),
            };
            self.messages.insert(message, stored);
            self.pending_tx.send_replace(self.messages.len());
        });
        // A send error means that the caller stopped waiting.
        let _ = request.accepted.send(accepted);
        Event::Woke
    }

    fn call_event(&self, copy: u64, result: Result<Term, CallError>) -> Event<Target, Pid> {
        match result {
            Ok(reply) => {
                if !reply.is_atom("ok") {
                    warn!(
                        node = %self.cluster.node().name(),
                        "a receiver refused a message: {reply}"
                    );
                }
                Event::Answered(copy)
            }
            Err(_) => Event::Failed(copy),
        }
    }

    fn step(&mut self, event: Event<Target, Pid>) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let mut actions = Vec::new();
            self.rules.step(self.now(), event, &mut actions);
            for action in actions {
                match action {
                    Action::Look(target) => {
                        let receivers = self.receivers(&target);
                        events.push(Event::Found { target, receivers });
                    }
                    Action::Send {
                        copy,
                        message,
                        receiver,
                        oldest,
                    } => self.send(copy, message, receiver, oldest),
                    Action::Forget {
                        message,
                        undelivered,
                    } => {
                        let stored = self.messages.remove(&message);
                        if let Some(StoredMessage { target, .. }) =
                            stored.filter(|_| undelivered > 0)
                        {
                            error!(
                                node = %self.cluster.node().name(),
                                "failed to deliver a message to {target}: retention time expired"
                            );
                        }
                    }
                }
            }
        }
    }

    /// Returns only receivers on connected nodes. A call to any other would wait for a dial.
    fn receivers(&self, target: &Target) -> Vec<Pid> {
        let pids = match target {
            Target::Name(name) => {
                let pid = Registry::new(known(&self.cluster)).whereis(name.clone());
                pid.into_iter().collect()
            }
            Target::Group(group) => {
                let members = Groups::new(known(&self.cluster)).members(group.clone());
                members.into_iter().map(|member| member.pid).collect()
            }
        };
        let node = self.cluster.node();
        let connected = [node.nodes(), node.hidden_nodes()].concat();
        let is_reachable = |pid: &Pid| pid.node == *node.name() || connected.contains(&pid.node);
        Vec::into_iter(pids).filter(is_reachable).collect()
    }

    fn send(&mut self, copy: u64, message: u64, receiver: Pid, oldest: u64) {
        let Some(StoredMessage { message, time, .. }) = self.messages.get(&message) else {
            return;
        };
        // Receivers treat each sequence number series as a separate sender.
        let sender = [&self.sender[..], &copy.to_be_bytes()[..4]].concat();
        let id = Term::tuple([
            Term::from(Binary::from(sender.as_slice())),
            Term::from(copy),
            Term::from(oldest),
        ]);
        let request = Term::tuple([Term::atom(DELIVERY), id, message.clone()]);
        let (node, time) = (self.cluster.node(), *time);
        let caller = node.router().caller_entry();
        // Send here to preserve ordering: the tasks that await the replies run in any order.
        let request = node.send_request(caller, &caller.pid, receiver.into(), request, None);
        self.calls.spawn(async move {
            let reply = async { request?.reply(deadline_in(time), time).await };
            (copy, reply.await)
        });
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
