//! The handle of a pubsub.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::elixir::inspect;
use tiebeam_wire::{Atom, Binary, Pid, Term};
use tracing::warn;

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

/// A pubsub of Phoenix, which this node shares with all nodes that are connected and run it; from [`Node::phoenix_pubsub`]. Clones are
/// the same pubsub.
///
/// Messages of one pubsub arrive at each subscriber in the order in which this node sent them. Like Phoenix's own, they are sent once:
/// a node that is not connected misses them.
#[derive(Clone)]
pub struct PubSub {
    name: Arc<str>,
    pg: Pg,
    server: Arc<Server>,
    sender: Sender,
    dispatcher: Dispatcher,
}

/// The reason why a message did not reach all nodes that it was for.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum PubSubError {
    /// No connected node runs the pubsub, or not the one that was asked for.
    NotRunning {
        /// The name of the pubsub.
        pubsub: String,
        /// The node that was asked for; `None` for any.
        node: Option<Atom>,
    },
    /// These nodes read too slowly, and missed the message. All others have it, and so have the subscribers of this node.
    Busy(Vec<Atom>),
    /// The message was sent to no node.
    Send(SendError),
    /// Phoenix does not accept the event's payload, for this reason. It was sent to no node.
    Payload(String),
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
                    ": connect to the node, and compare the name with `{{Phoenix.PubSub, name: {pubsub}}}` in its application"
                )
            }
            Self::Busy(nodes) => {
                f.write_str("these nodes read too slowly, and missed the message:")?;
                for node in nodes {
                    write!(f, " {node}")?;
                }
                f.write_str("; send less, or wait with broadcast_paced")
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
    /// Takes part in the pubsub of Phoenix with this name, which is written as in Elixir: `MyApp.PubSub`. The first call starts it on
    /// this node, where it runs until the node stops. See [`phoenix`](crate::phoenix).
    ///
    /// # Errors
    /// [`SpawnError::NameTaken`] if a process of the program has the name of the adapter, `MyApp.PubSub.Adapter`.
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
    /// Subscribes to a topic: each message that is broadcast on it from now on, by any node, comes out of the subscription.
    pub fn subscribe(&self, topic: &str) -> Subscription {
        self.server.topics.subscribe(topic)
    }

    /// Broadcasts a message on a topic to the subscribers of all nodes, as `Phoenix.PubSub.broadcast/3`, without blocking. Returns the
    /// number of other nodes that it was sent to. None is no error: a web application may just be starting again.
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

    /// Broadcasts a message as [`PubSub::broadcast`], but waits while a node reads too slowly, as a process on the BEAM does.
    ///
    /// # Cancel safety
    /// Dropping the future before it is done may leave some nodes without the message.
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

    /// Broadcasts an event to the channels and LiveViews of a topic, as `MyAppWeb.Endpoint.broadcast/3`. A browser that joined the
    /// channel gets the event and its payload; a LiveView that subscribed gets a [`Broadcast`] in `handle_info/2`.
    ///
    /// A payload that JSON cannot represent, because it contains tuples, pids or raw bytes, is not
    /// serialized for browsers, and a warning is logged. LiveViews get it as usual. A channel gets
    /// it in `handle_out/3`, and crashes if it does not define that.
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

    /// Sends a message to the subscribers of this node alone, as `Phoenix.PubSub.local_broadcast/3`.
    pub fn local_broadcast<T: Serialize + ?Sized>(
        &self,
        topic: &str,
        message: &T,
    ) -> Result<(), PubSubError> {
        self.dispatch(topic, &encoded(message)?);
        Ok(())
    }

    /// Sends a message to the subscribers of one node alone, as `Phoenix.PubSub.direct_broadcast/4`.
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

    /// Returns a handle whose messages are delivered by another module of the BEAM nodes, as the last argument of
    /// `Phoenix.PubSub.broadcast/4` names it. All BEAM nodes must have the module. Rust subscribers get every message.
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

    /// Waits until another node runs the pubsub, and this one takes part in all of its pool. A connection is up a moment before its nodes
    /// know what the other one runs, and a message that is broadcast in between reaches nobody.
    ///
    /// # Errors
    /// [`PubSubError::NotRunning`] if there is no such node after this time.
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
        match tokio::time::timeout(timeout, found).await {
            Ok(Some(())) => Ok(()),
            Ok(None) => Err(SendError::Stopping.into()),
            Err(_) => Err(PubSubError::NotRunning {
                pubsub: self.name.to_string(),
                node: None,
            }),
        }
    }

    /// The processes of the pubsub on other nodes. All of them are in the first group, however large their pools are.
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
        self.server.topics.dispatch(&Binary::from(topic), message);
    }
}

/// The envelope of a broadcast. It is built again only for a node with another dispatcher.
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
