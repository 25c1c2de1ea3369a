//! Messages that their sender keeps until they are handled. `Tiebeam.Outbox` is the same on the BEAM.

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
use tracing::{error, warn};

use crate::cluster::delivery::inbox::DELIVERY;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::table::Tables;
use crate::cluster::registry::{Groups, Registry, Shared};
use crate::node::error::{CallError, SpawnError};
use crate::term::name::Name;
use crate::term::typed;
use crate::util::time::{core_duration, deadline_in, std_duration};

/// The most messages that wait until the outbox takes them. A sender waits for its turn.
const MAX_REQUESTS: usize = 256;

/// How long a message is kept, unless told otherwise.
const KEEP: Duration = Duration::from_secs(3600);

/// Sends messages that must not get lost: this node keeps each one until its receiver has handled it. Clones are the same outbox,
/// which goes on until everything is handled, also when they are dropped, or when the node leaves its cluster and joins again.
///
/// ```no_run
/// # async fn charge(node: tiebeam_node::Node, cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// use tiebeam_node::Atom;
///
/// let outbox = cluster.start_outbox()?;
/// outbox.send("billing", &(Atom::of("charge"), 7, 20)).await?; // {:charge, 7, 20} to the process with this name
/// outbox.publish("caches", &(Atom::of("drop"), 7)).await?; // {:drop, 7} to all members of this group
/// outbox.delivered().await; // before the node stops
/// # Ok(())
/// # }
/// ```
///
/// The receiver takes the message with an [`Inbox`](crate::Inbox), and may be on any node, BEAM or Rust. If it has restarted, moved to
/// another node, or was cut off, the message is sent again.
///
/// # What is promised
///
/// - A message is handled at least once, if this node lives until then, and a receiver appears within [`Outbox::keep`]. The log has the
///   messages that were given up.
/// - It is handled once by all processes that had the name on one node. It may be handled a second time if its receiver ended while it
///   handled it, or if the name moved to another node before the answer arrived. A process that lost
///   the name has five seconds to answer before its messages go to the new holder.
/// - A member of a group that ended before it handled the message has a successor: the next member that has not had the message.
/// - Messages to one name arrive in the order in which they were sent, also when the name moves.
///   Later messages overtake only one that has failed four times, so that it cannot block them.
/// - Messages to a group are sent in order, except those that are sent again.
///
/// The messages are in the memory of this node, and *are lost with it*: wait for [`Outbox::delivered`] before you stop the node. If a
/// message must survive its sender, write it to the cluster's keys or a database first.
#[derive(Clone)]
pub struct Outbox {
    requests: mpsc::Sender<Enqueue>,
    kept: watch::Receiver<usize>,
    cluster: ClusterHandle,
    keep: Duration,
}

/// A message for the outbox.
struct Enqueue {
    target: Target,
    copies: u32,
    message: Term,
    /// The size of the message as it is sent.
    bytes: usize,
    time: Duration,
    taken: oneshot::Sender<Result<(), Full>>,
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
    /// Starts an outbox, for messages that must not get lost. It is a process of this node.
    pub fn start_outbox(&self) -> Result<Outbox, SpawnError> {
        // The process ends when the node stops.
        let process = self.node().spawn_anonymous()?;
        let (requests, requested) = mpsc::channel(MAX_REQUESTS);
        let (keeps, kept) = watch::channel(0);
        let driver = Driver {
            cluster: self.clone(),
            rules: delivery::Outbox::default(),
            origin: Instant::now(),
            sender: rand::random(),
            messages: BTreeMap::new(),
            calls: JoinSet::new(),
            keeps,
        };
        self.node().serve(process, |process| async move {
            driver.run(requested).await;
            drop(process);
            Ok(())
        });
        Ok(Outbox {
            requests,
            kept,
            cluster: self.clone(),
            keep: KEEP,
        })
    }
}

impl Outbox {
    /// Returns the same outbox for messages that are given up after this time. Default: an hour.
    #[must_use]
    pub fn keep(&self, time: Duration) -> Self {
        Self {
            keep: time,
            ..self.clone()
        }
    }

    /// Sends a message to the process that has a name in the cluster's registry, now or later. Returns when the message is kept.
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

    /// Sends a message to each process that is now in a group, as far as this node knows. Returns the number of these processes.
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
        // The outbox may end a moment after its node.
        if self.cluster.node().router().is_stopping() {
            return Err(OutboxError::Ended);
        }
        let encoded = tiebeam_wire::value::to_vec(message).map_err(OutboxError::Message)?;
        let (taken, is_taken) = oneshot::channel();
        let request = Enqueue {
            target,
            copies,
            message: typed::to_term(message).map_err(OutboxError::Message)?,
            bytes: encoded.len(),
            time: self.keep,
            taken,
        };
        let sent = self.requests.send(request).await;
        sent.map_err(|_| OutboxError::Ended)?;
        let taken = is_taken.await.map_err(|_| OutboxError::Ended)?;
        taken.map_err(|Full| OutboxError::Full)
    }

    /// Returns how many messages are kept, in which a message to a group counts once. Never waits.
    pub fn count(&self) -> usize {
        *self.kept.borrow()
    }

    /// Waits until all messages are handled or given up, or the node has stopped.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn delivered(&self) {
        // An error means that the node has stopped.
        let _ = self.kept.clone().wait_for(|kept| *kept == 0).await;
    }
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox")
            .field("count", &self.count())
            .finish_non_exhaustive()
    }
}

/// The error of [`Outbox::send`] and [`Outbox::publish`]. The message is not sent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum OutboxError {
    /// Too many messages wait for their receivers: 65,536, or 64 MiB. Send again when some are delivered.
    #[error("{}", Full)]
    Full,
    /// No process or group can have this name.
    #[error("{0}")]
    Name(NameError),
    /// The message cannot be written as a term.
    #[error("{0}")]
    Message(typed::Error),
    /// The node has stopped.
    #[error("the node has stopped")]
    Ended,
}

struct Kept {
    target: Target,
    message: Term,
    time: Duration,
}

/// Carries out what the rules demand.
struct Driver {
    cluster: ClusterHandle,
    rules: delivery::Outbox<Target, Pid>,
    /// The origin of the rules' time.
    origin: Instant,
    /// The name of this outbox for receivers, which ends with the series of a copy.
    sender: [u8; 12],
    messages: BTreeMap<u64, Kept>,
    /// A call for each copy that is under way.
    calls: JoinSet<(u64, Result<Term, CallError>)>,
    keeps: watch::Sender<usize>,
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
                    Ok((copy, result)) => self.called(copy, result),
                    // The runtime ends.
                    Err(_) => return,
                },
                () = sleep_until(due.unwrap_or(self.origin)), if due.is_some() => Event::Woke,
            };
            self.step(event);
            self.keeps.send_replace(self.messages.len());
        }
    }

    fn now(&self) -> tiebeam_core::Instant {
        tiebeam_core::Instant::ZERO + core_duration(self.origin.elapsed())
    }

    fn enqueue(&mut self, request: Enqueue) -> Event<Target, Pid> {
        let (now, time) = (self.now(), core_duration(request.time));
        let Enqueue { copies, bytes, .. } = request;
        let target = request.target.clone();
        let kept = match target {
            Target::Name(_) => self.rules.keep_ordered(now, target, bytes, time),
            Target::Group(_) => self.rules.keep(now, target, copies, bytes, time),
        };
        let taken = kept.map(|message| {
            let kept = Kept {
                target: request.target,
                message: request.message,
                time: std_duration(time),
            };
            self.messages.insert(message, kept);
            self.keeps.send_replace(self.messages.len());
        });
        // An error means that the caller no longer waits.
        let _ = request.taken.send(taken);
        Event::Woke
    }

    fn called(&self, copy: u64, result: Result<Term, CallError>) -> Event<Target, Pid> {
        match result {
            Ok(reply) => {
                if !reply.is_atom("ok") {
                    warn!(node = %self.cluster.node().name(), "a receiver refused a message: {reply}");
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
                        let kept = self.messages.remove(&message);
                        if let Some(Kept { target, .. }) = kept.filter(|_| undelivered > 0) {
                            error!(node = %self.cluster.node().name(), "a message to {target} was given up: its time is over");
                        }
                    }
                }
            }
        }
    }

    /// Returns the receivers on connected nodes. A call to another one would wait for a dial.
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
        let here = |pid: &Pid| pid.node == *node.name() || connected.contains(&pid.node);
        Vec::into_iter(pids).filter(here).collect()
    }

    fn send(&mut self, copy: u64, message: u64, receiver: Pid, oldest: u64) {
        let Some(Kept { message, time, .. }) = self.messages.get(&message) else {
            return;
        };
        // Receivers take each series of numbers for a sender of its own.
        let sender = [&self.sender[..], &copy.to_be_bytes()[..4]].concat();
        let id = Term::tuple([
            Term::from(Binary::from(sender.as_slice())),
            Term::from(copy),
            Term::from(oldest),
        ]);
        let request = Term::tuple([Term::atom(DELIVERY), id, message.clone()]);
        let (node, time) = (self.cluster.node(), *time);
        let caller = node.router().caller_entry();
        // The request is sent here: the tasks that wait for the replies run in any order.
        let asked = node.send_request(caller, &caller.pid, receiver.into(), request);
        self.calls.spawn(async move {
            let reply = async { asked?.reply(deadline_in(time), time).await };
            (copy, reply.await)
        });
    }
}

/// The names and groups that the node knows now. It may have left the cluster that the outbox was started in, and joined again.
fn known(cluster: &ClusterHandle) -> Shared {
    Shared {
        table: cluster
            .node()
            .extension::<Tables>()
            .latest(&cluster.process),
        ..cluster.registry.clone()
    }
}
