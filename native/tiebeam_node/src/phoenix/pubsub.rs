//! The pubsub handle.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::elixir::inspect;
use tiebeam_wire::{Atom, Binary, Pid, Term};

use super::dispatchers::Dispatcher;
use super::groups::SCOPE;
use super::message::{Broadcast, forward};
use super::payload;
use super::server::{PubSubs, Server};
use super::topics::Subscription;
use crate::node::Node;
use crate::node::error::{SendError, SpawnError};
use crate::node::process::{Sender, encoded};
use crate::otp::pg::Pg;
use crate::resilience::Failure;
use crate::util::log::warn;
use crate::util::paused_clock::pace;

/// A handle to a Phoenix pubsub, shared with all connected nodes that run it. Created by
/// [`Node::phoenix_pubsub`]. Clones refer to the same pubsub.
///
/// Each subscriber receives a pubsub's messages in the order that this node sent them. As in
/// Phoenix, delivery is at most once: a disconnected node misses them.
#[derive(Clone)]
pub struct PubSub {
    name: Arc<str>,
    pg: Pg,
    server: Arc<Server>,
    sender: Sender,
    dispatcher: Dispatcher,
}

/// Error returned when a message did not reach all intended nodes.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum PubSubError {
    /// The pubsub is not running on the requested node, or on any connected node.
    NotRunning {
        /// The name of the pubsub.
        pubsub: String,
        /// The requested node, or `None` for any.
        node: Option<Atom>,
    },
    /// These nodes missed the message because their connections are busy. It was sent to all other
    /// nodes and to local subscribers.
    Busy(Vec<Atom>),
    /// The message was not sent to any node.
    Send(SendError),
    /// Phoenix would reject the event's payload, for this reason. It was not sent to any node.
    Payload(String),
}

impl Failure for PubSubError {
    /// Excludes [`Busy`](Self::Busy), after which the other nodes would get the message twice.
    fn is_retryable(&self) -> bool {
        match self {
            Self::NotRunning { .. } => true,
            Self::Send(error) => error.is_retryable(),
            Self::Busy(_) => false,
            Self::Payload(_) => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::NotRunning { .. } => true,
            Self::Send(error) => error.is_outage(),
            Self::Busy(_) => true,
            Self::Payload(_) => false,
        }
    }
}

impl fmt::Display for PubSubError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRunning { pubsub, node } => {
                match node {
                    Some(node) => write!(f, "{node} does not run {pubsub}, or is not connected")?,
                    None => write!(f, "no connected node runs {pubsub}")?,
                }
                write!(
                    f,
                    "; connect to the node, and check that its application starts \
                     `{{Phoenix.PubSub, name: {pubsub}}}`"
                )
            }
            Self::Busy(nodes) => {
                f.write_str("message dropped for nodes with busy connections:")?;
                for node in nodes {
                    write!(f, " {node}")?;
                }
                f.write_str("; send less, or use broadcast_paced")
            }
            Self::Send(error) => error.fmt(f),
            Self::Payload(reason) => write!(f, "invalid event payload: {reason}"),
        }
    }
}

impl std::error::Error for PubSubError {}

impl From<SendError> for PubSubError {
    fn from(error: SendError) -> Self {
        Self::Send(error)
    }
}

impl Node {
    /// Joins the Phoenix pubsub with this name, written as in Elixir: `MyApp.PubSub`. The first
    /// call starts it on this node, where it runs until the node stops. See
    /// [`phoenix`](crate::phoenix).
    ///
    /// # Errors
    /// [`SpawnError::NameTaken`] if another local process has registered the adapter's name,
    /// `MyApp.PubSub.Adapter`.
    pub fn phoenix_pubsub(&self, name: &str) -> Result<PubSub, SpawnError> {
        let server = self.extension::<PubSubs>().get(self, name)?;
        Ok(PubSub {
            name: name.into(),
            pg: self.pg_scope(SCOPE)?,
            sender: Sender::new(self.clone(), Arc::clone(&server.process)),
            server,
            dispatcher: Dispatcher::Default,
        })
    }
}

impl PubSub {
    /// Subscribes to a topic. The subscription receives every later broadcast on it, from any node.
    pub fn subscribe(&self, topic: &str) -> Subscription {
        self.server.topics.subscribe(topic)
    }

    /// Broadcasts to a topic's subscribers on all nodes without blocking, like
    /// `Phoenix.PubSub.broadcast/3`. Returns the number of other nodes that it was sent to. Zero is
    /// not an error: the web application may be restarting.
    pub fn broadcast<T: Serialize + ?Sized>(
        &self,
        topic: &str,
        message: &T,
    ) -> Result<usize, PubSubError> {
        let message = encoded(message)?;
        let mut forwarded = Forwarded::default();
        let (mut sent, mut busy) = (0, Vec::new());
        for member in self.others() {
            let forwarded = forwarded.get(topic, &message, self.dispatcher_on(&member));
            match self.sender.send(&member, forwarded) {
                Ok(()) => sent += 1,
                Err(SendError::Busy { node, .. }) => busy.push(node),
                Err(error) => return Err(error.into()),
            }
        }
        self.dispatch(topic, &message);
        if busy.is_empty() {
            Ok(sent)
        } else {
            Err(PubSubError::Busy(busy))
        }
    }

    /// Like [`PubSub::broadcast`], but waits while a connection is busy, as a BEAM process does.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, some nodes may miss the message.
    pub async fn broadcast_paced<T: Serialize + ?Sized>(
        &self,
        topic: &str,
        message: &T,
    ) -> Result<usize, PubSubError> {
        let message = encoded(message)?;
        let mut forwarded = Forwarded::default();
        let others = self.others();
        for member in &others {
            let forwarded = forwarded.get(topic, &message, self.dispatcher_on(member));
            self.sender.send_paced(member, forwarded).await?;
        }
        self.dispatch(topic, &message);
        Ok(others.len())
    }

    /// Broadcasts an event to a topic's channels and LiveViews, like
    /// `MyAppWeb.Endpoint.broadcast/3`. Browsers that joined the channel receive the event and its
    /// payload. Subscribed LiveViews receive a [`Broadcast`] in `handle_info/2`.
    ///
    /// A payload that JSON cannot represent, because it contains tuples, pids or raw bytes, is not
    /// serialized for browsers, and a warning is logged. LiveViews receive it as usual. A channel
    /// receives it in `handle_out/3`, and crashes if that is not defined.
    ///
    /// # Errors
    /// [`PubSubError::Payload`] unless the payload is a struct, a map or `{:binary, data}`.
    pub fn broadcast_event<T: Serialize + ?Sized>(
        &self,
        topic: &str,
        event: &str,
        payload: &T,
    ) -> Result<usize, PubSubError> {
        let payload = encoded(payload)?;
        let dispatcher =
            match payload::check(topic, event, &payload).map_err(PubSubError::Payload)? {
                None => Dispatcher::Channels,
                Some(part) => {
                    if self.server.warnings.lock().is_due(event) {
                        warn!(
                            topic,
                            event,
                            "the event cannot be pushed to browsers: JSON cannot represent {}",
                            inspect(part).limit(100)
                        );
                    }
                    Dispatcher::Plain
                }
            };
        let broadcast = Broadcast {
            topic: topic.to_owned(),
            event: event.to_owned(),
            payload,
        };
        let pubsub = Self {
            dispatcher,
            ..self.clone()
        };
        pubsub.broadcast(topic, &broadcast)
    }

    /// Sends a message to local subscribers only, like `Phoenix.PubSub.local_broadcast/3`.
    pub fn local_broadcast<T: Serialize + ?Sized>(
        &self,
        topic: &str,
        message: &T,
    ) -> Result<(), PubSubError> {
        self.dispatch(topic, &encoded(message)?);
        Ok(())
    }

    /// Sends a message to the subscribers on one node, like `Phoenix.PubSub.direct_broadcast/4`.
    pub fn direct_broadcast<T: Serialize + ?Sized>(
        &self,
        node: &str,
        topic: &str,
        message: &T,
    ) -> Result<(), PubSubError> {
        let message = encoded(message)?;
        let mut members = self
            .pg
            .members(self.server.groups.first().clone())
            .into_iter();
        let member = members.find(|member| *member.node.as_str() == *node);
        match member {
            Some(member) if member == *self.sender.pid() => self.dispatch(topic, &message),
            Some(member) => {
                let forwarded = forward(topic, message, self.dispatcher_on(&member));
                self.sender.send(member, &forwarded)?;
            }
            None => {
                return Err(PubSubError::NotRunning {
                    pubsub: self.name.to_string(),
                    node: Atom::new(node).ok(),
                });
            }
        }
        Ok(())
    }

    /// Returns a handle that uses a custom dispatcher module, like the last argument of
    /// `Phoenix.PubSub.broadcast/4`. The module must exist on all BEAM nodes. Rust subscribers
    /// receive every message regardless. By default, each node's `:dispatcher` option applies.
    #[must_use]
    pub fn with_dispatcher(&self, module: Atom) -> Self {
        Self {
            dispatcher: Dispatcher::Module(module),
            ..self.clone()
        }
    }

    /// Returns the other nodes that are connected and run the pubsub.
    pub fn nodes(&self) -> Vec<Atom> {
        let others = self.others().into_iter();
        others.map(|member| member.node).collect()
    }

    /// Waits until another node runs the pubsub, and this node has joined all its pool groups.
    /// Nodes learn of each other's pubsubs shortly after connecting, and a broadcast before that
    /// does not reach the peer.
    ///
    /// # Errors
    /// [`PubSubError::NotRunning`] if no such node appears within the timeout.
    pub async fn wait_for_node(&self, timeout: Duration) -> Result<(), PubSubError> {
        let (_, mut events) = self.pg.monitor_scope();
        let dispatchers = &self.server.dispatchers;
        let mut lookups = dispatchers.changes();
        let is_ready = || {
            let others = self.others();
            !others.is_empty()
                && others.iter().all(|member| dispatchers.is_known(member))
                && self.server.has_joined_all(&self.pg)
        };
        let found = async {
            while !is_ready() {
                tokio::select! {
                    event = events.recv() => drop(event?),
                    changed = lookups.changed() => changed.ok()?,
                }
            }
            Some(())
        };
        let _pace = pace();
        match tokio::time::timeout(timeout, found).await {
            Ok(Some(())) => Ok(()),
            Ok(None) => Err(SendError::Stopping.into()),
            Err(_) => Err(PubSubError::NotRunning {
                pubsub: self.name.to_string(),
                node: None,
            }),
        }
    }

    /// The pubsub's processes on other nodes. Every node is in the first group, regardless of pool
    /// size.
    fn others(&self) -> Vec<Pid> {
        let own = &self.sender.pid().node;
        let mut members = self.pg.members(self.server.groups.first().clone());
        members.retain(|member| member.node != *own);
        members
    }

    fn dispatcher_on(&self, member: &Pid) -> Atom {
        self.server.dispatchers.resolve(&self.dispatcher, member)
    }

    fn dispatch(&self, topic: &str, message: &Term) {
        self.server
            .topics
            .dispatch(&Binary::from(topic), message, 0);
    }
}

/// A cached broadcast envelope, rebuilt only for a node with a different dispatcher.
#[derive(Default)]
struct Forwarded(Option<(Atom, Term)>);

impl Forwarded {
    fn get(&mut self, topic: &str, message: &Term, dispatcher: Atom) -> &Term {
        self.0.take_if(|(last, _)| *last != dispatcher);
        let build = || {
            (
                dispatcher.clone(),
                forward(topic, message.clone(), dispatcher),
            )
        };
        &self.0.get_or_insert_with(build).1
    }
}

impl fmt::Debug for PubSub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PubSub")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
