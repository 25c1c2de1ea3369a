//! Typed actor references. A reference by name stays valid across restarts.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::{Pid, Term};

use crate::actor::supervisor::{ChildSpec, Strategy, Supervisor, SupervisorRef};
use crate::node::Node;
use crate::node::error::{CallError, SendError, SpawnError};
use crate::node::process::Destination;
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::term::typed;

/// A typed reference for sending messages of type `M` to a pid or a registered name. The name is
/// resolved for every message, so the reference survives restarts. Cheap to clone.
///
/// While the actor is restarting, its name is unregistered and calls fail with
/// [`CallError::NoProcess`]. A [`RetryPolicy`](crate::RetryPolicy) retries that error, since the
/// request was not handled.
///
/// ```no_run
/// # async fn orders(node: tiebeam_node::Node, cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::{ActorRef, RetryPolicy};
///
/// let local: ActorRef<i64> = node.actor("counter");
/// let remote: ActorRef<i64> = node.actor(("counter", "app@127.0.0.1"));
/// let anywhere: ActorRef<i64> = cluster.registry().actor("counter");
///
/// let timeout = Duration::from_secs(5);
/// let sum: i64 = RetryPolicy::default().run(|| anywhere.call(&1, timeout)).await?;
/// # Ok(())
/// # }
/// ```
pub struct ActorRef<M> {
    node: Node,
    address: Address,
    messages: PhantomData<fn(M)>,
}

#[derive(Clone)]
enum Address {
    To(Destination),
    Registered(Arc<dyn ClusterName>),
}

/// A cluster-wide name. The registry, which is a layer above, implements this.
pub(crate) trait ClusterName: Send + Sync {
    fn name(&self) -> &Name;

    /// The process that is currently registered under the name.
    fn whereis(&self) -> Option<Pid>;

    /// Enables [`is_lost`](Self::is_lost) for a local process, until the result is dropped.
    fn track_losses(&self, _pid: &Pid) -> Option<Box<dyn Send>> {
        None
    }

    /// Whether a tracked process is without the name because of a conflict, not by choice.
    fn is_lost(&self, _pid: &Pid) -> bool {
        false
    }
}

impl Node {
    /// Creates an actor reference from a local name, a `(name, node)` pair or a pid. A reference by
    /// pid does not survive a restart.
    pub fn actor<M>(&self, to: impl Into<Destination>) -> ActorRef<M> {
        ActorRef::new(self.clone(), Address::To(to.into()))
    }

    /// Starts a child under a dedicated supervisor. Returns the supervisor and a reference that
    /// survives restarts.
    ///
    /// # Errors
    /// The child has no name ([`ChildSpec::named`], [`ChildSpec::registered`]), or failed to start.
    ///
    /// # Cancel safety
    /// As for [`Supervisor::start`].
    pub async fn start_supervised<M>(
        &self,
        child: ChildSpec,
    ) -> Result<(SupervisorRef, ActorRef<M>), SpawnError> {
        let address = match (child.cluster_name(), child.local_name()) {
            (Some(name), _) => Address::Registered(Arc::clone(name)),
            (None, Some(name)) => Address::To(Destination::Local(name.clone())),
            (None, None) => {
                return Err(SpawnError::Invalid(
                    "child has no name; give it one so that it can be found after a restart"
                        .to_owned(),
                ));
            }
        };
        let supervisor = Supervisor::new(Strategy::OneForOne).child(child);
        let supervisor = supervisor.start(self).await?;
        Ok((supervisor, ActorRef::new(self.clone(), address)))
    }
}

impl<M> ActorRef<M> {
    fn new(node: Node, address: Address) -> Self {
        Self {
            node,
            address,
            messages: PhantomData,
        }
    }

    pub(crate) fn registered(node: Node, name: Arc<dyn ClusterName>) -> Self {
        Self::new(node, Address::Registered(name))
    }

    /// Returns a reference to the same actor, for messages of another type.
    pub fn of<N>(&self) -> ActorRef<N> {
        ActorRef::new(self.node.clone(), self.address.clone())
    }

    /// Returns the actor's current pid, or `None` if the name is unregistered or cannot be resolved
    /// locally.
    pub fn whereis(&self) -> Option<Pid> {
        match &self.address {
            Address::To(Destination::Pid(pid)) => Some(pid.clone()),
            Address::To(Destination::Local(name)) => self.node.whereis(name.as_str()),
            Address::To(Destination::Name { name, node }) if node == self.node.name() => {
                self.node.whereis(name.as_str())
            }
            Address::To(Destination::Name { .. } | Destination::Alias(_)) => None,
            Address::Registered(name) => name.whereis(),
        }
    }

    /// Resolves the destination of the next message.
    fn destination(&self) -> Result<Destination, SendError> {
        match &self.address {
            Address::To(to) => Ok(to.clone()),
            Address::Registered(name) => name
                .whereis()
                .map(Destination::Pid)
                .ok_or_else(|| SendError::Unknown(name.name().clone())),
        }
    }
}

impl<M: Serialize> ActorRef<M> {
    /// Calls the actor and waits for its reply, like `GenServer.call`; see [`Node::call`].
    ///
    /// # Cancel safety
    /// Dropping the future discards the reply; the request may still be handled.
    pub async fn call<T: FromTerm>(&self, request: &M, timeout: Duration) -> Result<T, CallError> {
        match self.destination() {
            Ok(to) => self.node.call(to, request, timeout).await,
            Err(SendError::Unknown(_)) => Err(CallError::NoProcess),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a cast without blocking, like `GenServer.cast`. The message is lost if the process has
    /// just exited.
    pub fn cast(&self, message: &M) -> Result<(), SendError> {
        self.node.cast(self.destination()?, message)
    }

    /// Sends a plain message without blocking, like `send/2`; see [`ActorRef::cast`].
    pub fn send(&self, message: &M) -> Result<(), SendError> {
        self.node.send(self.destination()?, term(message)?)
    }

    /// Calls [`ActorRef::cast`] for each message, continuing after failures. Fails if any did.
    pub fn cast_all<'a>(&self, messages: impl IntoIterator<Item = &'a M>) -> Result<(), BatchError>
    where
        M: 'a,
    {
        BatchError::check(messages.into_iter().map(|message| self.cast(message)))
    }

    /// Calls [`ActorRef::send`] for each message, continuing after failures. Fails if any did.
    pub fn send_all<'a>(&self, messages: impl IntoIterator<Item = &'a M>) -> Result<(), BatchError>
    where
        M: 'a,
    {
        BatchError::check(messages.into_iter().map(|message| self.send(message)))
    }
}

fn term<M: Serialize>(message: &M) -> Result<Term, SendError> {
    typed::to_term(message).map_err(|error| SendError::Encode(error.to_string()))
}

impl<M> Clone for ActorRef<M> {
    fn clone(&self) -> Self {
        self.of()
    }
}

impl<M> fmt::Debug for ActorRef<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("ActorRef");
        match &self.address {
            Address::To(to) => debug.field("to", to),
            Address::Registered(name) => debug.field("name", name.name()),
        };
        debug.finish_non_exhaustive()
    }
}

/// Some of several messages were not sent.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct BatchError {
    /// The number of messages that were sent.
    pub sent: usize,
    /// Zero-based index and error of each message that failed to send.
    pub failed: Vec<(usize, SendError)>,
}

impl BatchError {
    fn check(results: impl Iterator<Item = Result<(), SendError>>) -> Result<(), Self> {
        let (mut sent, mut failed) = (0, Vec::new());
        for (index, result) in results.enumerate() {
            match result {
                Ok(()) => sent += 1,
                Err(error) => failed.push((index, error)),
            }
        }
        match failed.is_empty() {
            true => Ok(()),
            false => Err(Self { sent, failed }),
        }
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = self.failed.len();
        write!(
            f,
            "failed to send {failed} of {} messages",
            self.sent + failed
        )?;
        (self.failed.first()).map_or(Ok(()), |(_, error)| write!(f, ": {error}"))
    }
}

impl std::error::Error for BatchError {}
