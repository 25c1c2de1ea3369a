//! Processes: mailboxes with a pid. A process exits when dropped, which fires its links and
//! monitors.

mod call;
mod concurrent_calls;
pub(crate) mod entry;
mod lease;
pub(crate) mod link;
pub(crate) mod mailbox;
mod sender;
mod thread;
mod timer;
pub(crate) mod watchers;

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::{Atom, Pid, Reference, Term};

use crate::node::drain::Permit;
use crate::node::error::{CallError, SendError, SpawnError};
use crate::node::gen_server::refuse_system_request;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::{Item, Receiver};
use crate::node::router::SpawnOptions;
use crate::node::{Node, NodeEvent};
use crate::term::message::{DecodeError, FromTerm};
use crate::util::excerpt::Excerpt;

pub use call::{Call, ReplyTo};
pub(crate) use call::{
    alias_of, bad_reply, forwarded_failure, is_no_reply, reply_destination, reply_to_of,
};
use concurrent_calls::ConcurrentCalls;
pub(crate) use concurrent_calls::{DEFAULT_CONCURRENCY, Permits};
pub(crate) use lease::{Leases, ProcessLease, while_valid};
pub use sender::Sender;
pub(crate) use sender::encoded;
pub use thread::{ThreadProcess, TimedOut};
pub use timer::Timer;

/// The target of a monitor: a pid or a registered name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The process with this pid.
    Pid(Pid),
    /// The process that was registered under this name when the monitor was created.
    Name(Atom),
}

/// The recipient of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Destination {
    /// The process with this pid, on any node.
    Pid(Pid),
    /// A registered name on the given node.
    Name {
        /// The name.
        name: Atom,
        /// The node.
        node: Atom,
    },
    /// A locally registered name.
    Local(Atom),
    /// A process alias.
    Alias(Reference),
}

impl From<Pid> for Destination {
    fn from(pid: Pid) -> Self {
        Self::Pid(pid)
    }
}
impl From<&Pid> for Destination {
    fn from(pid: &Pid) -> Self {
        Self::Pid(pid.clone())
    }
}
impl From<Reference> for Destination {
    fn from(alias: Reference) -> Self {
        Self::Alias(alias)
    }
}
impl From<Atom> for Destination {
    fn from(name: Atom) -> Self {
        Self::Local(name)
    }
}
impl From<(Atom, Atom)> for Destination {
    fn from((name, node): (Atom, Atom)) -> Self {
        Self::Name { name, node }
    }
}
/// Addresses a locally registered name. Sends and calls fail if it exceeds 255 characters.
impl From<&str> for Destination {
    fn from(name: &str) -> Self {
        Self::Local(Atom::new(name).unwrap_or_else(|_| Atom::of(NAME_TOO_LONG)))
    }
}
/// Addresses a registered name on a node, as `(name, node)`. Sends and calls fail if either exceeds
/// 255 characters.
impl From<(&str, &str)> for Destination {
    fn from((name, node): (&str, &str)) -> Self {
        match (Atom::new(name), Atom::new(node)) {
            (Ok(name), Ok(node)) => Self::Name { name, node },
            _ => Self::Local(Atom::of(NAME_TOO_LONG)),
        }
    }
}

/// Replaces a name that cannot be an atom, because conversions to [`Destination`] are infallible.
pub(crate) const NAME_TOO_LONG: &str = "a name longer than 255 characters";

/// A signal that a process receives.
#[derive(Debug)]
#[non_exhaustive]
pub enum Signal {
    /// A message.
    Message(Term),
    /// A request from `GenServer.call` or `gen_server:call`. The caller waits for [`Call::reply`].
    Call(Call),
    /// A message from `GenServer.cast` or `gen_server:cast`.
    Cast(Term),
    /// An exit signal from a link or from `exit/2`. Only received by processes that trap exits.
    Exit {
        /// The process that exited, or that called `exit/2`.
        from: Pid,
        /// The exit reason.
        reason: Term,
    },
    /// A monitored process exited, did not exist, or became unreachable.
    Down {
        /// The monitor reference.
        reference: Reference,
        /// The process or name that was monitored.
        target: Target,
        /// The exit reason, `noproc` or `noconnection`.
        reason: Term,
    },
    /// A `nodeup` or `nodedown` event. Only received by processes that [monitor
    /// nodes](Process::monitor_nodes).
    Node(NodeEvent),
}

impl Signal {
    /// Decodes a plain message, such as that of a [timer](Process::send_value_after).
    ///
    /// # Errors
    /// The message is of another type, or the signal is not a [`Signal::Message`].
    pub fn decode<M: FromTerm>(&self) -> Result<M, DecodeError> {
        match self {
            Self::Message(message) => M::from_term(message),
            other => Err(DecodeError::Type(serde::de::Error::custom(format_args!(
                "expected a message, received {:?}",
                Excerpt(other)
            )))),
        }
    }
}

/// A local process: a mailbox with a pid, read by a task.
///
/// The process exits when dropped (with reason `normal`), on [`Process::exit`], or on an exit
/// signal. [`Process::recv`] then returns `None`.
#[must_use = "a process exits when it is dropped"]
pub struct Process {
    node: Node,
    entry: Arc<Entry>,
    receiver: Receiver,
    /// Calls being handled concurrently. They are dropped with the process.
    concurrent_calls: ConcurrentCalls,
    /// The peer that delivered the last signal, if it was a remote message.
    last_peer: Option<Atom>,
    last_bytes: usize,
    /// The timer that sent the last signal, if it was an [`Item::Tick`], or else 0.
    last_timer: u64,
    /// Whether the process exits when its task finishes, instead of on drop.
    managed: bool,
    refuses_system_messages: bool,
    on_unhandled_casts: Option<Box<dyn FnOnce(Vec<Term>) + Send + Sync>>,
}

impl Process {
    pub(crate) fn new(node: Node, entry: Arc<Entry>, receiver: Receiver, managed: bool) -> Self {
        Self {
            node,
            entry,
            receiver,
            concurrent_calls: ConcurrentCalls::default(),
            last_peer: None,
            last_bytes: 0,
            last_timer: 0,
            managed,
            refuses_system_messages: false,
            on_unhandled_casts: None,
        }
    }

    /// Makes the caller responsible for the exit: dropping this value no longer terminates the
    /// process.
    pub(crate) fn set_managed(&mut self) {
        self.managed = true;
    }

    /// Marks this as a system process, which other nodes cannot terminate by a kill, a link or
    /// mailbox overflow.
    pub(crate) fn guard(&self) {
        self.entry.mailbox.guard();
    }

    /// Lets the large calls and casts from other nodes arrive [deferred](Term::is_deferred). The
    /// process must pass them to [`request::read`](super::request::read), or decode them before the
    /// application sees them.
    pub(crate) fn defer_requests(&self) {
        self.entry.defers_requests.store(true, Ordering::Relaxed);
    }

    /// Replies with an error to each request of OTP's `sys` module that this process receives. It
    /// must then ignore the message.
    pub(crate) fn refuse_system_messages(&mut self) {
        self.refuses_system_messages = true;
    }

    /// Passes the casts that are left in the mailbox to `take`, when the process is dropped.
    pub(crate) fn on_unhandled_casts(
        &mut self,
        take: impl FnOnce(Vec<Term>) + Send + Sync + 'static,
    ) {
        self.on_unhandled_casts = Some(Box::new(take));
    }

    /// The node that delivered the last signal. Unlike node names inside a message, the sender
    /// cannot spoof it.
    pub(crate) fn origin(&self) -> &Atom {
        self.last_peer.as_ref().unwrap_or_else(|| self.node.name())
    }

    /// What the last received signal counted towards the mailbox's size limit, in bytes.
    pub(crate) fn last_bytes(&self) -> usize {
        self.last_bytes
    }

    /// Converts a dequeued mailbox item to a signal.
    fn received(&mut self, mut item: Item) -> Option<Signal> {
        self.entry.mailbox.on_dequeue(&item);
        self.last_bytes = item.bytes();
        self.last_timer = match item {
            Item::Tick { timer, .. } => timer,
            _ => 0,
        };
        self.last_peer = match &mut item {
            Item::Message { peer, .. } | Item::Shared { peer, .. } => peer.take(),
            _ => None,
        };
        let signal = signal(&self.node, &self.entry, item)?;
        if self.refuses_system_messages {
            refuse_system_request(&signal, self);
        }
        Some(signal)
    }

    pub(crate) fn entry(&self) -> &Arc<Entry> {
        &self.entry
    }

    /// The pid of the process.
    pub fn pid(&self) -> &Pid {
        &self.entry.pid
    }

    /// The node of the process.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Waits for the next signal. Returns `None` once the process has exited; see
    /// [`Process::exit_reason`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: a signal leaves the mailbox only when it is returned.
    pub async fn recv(&mut self) -> Option<Signal> {
        // `Item::Killed` may already have been consumed.
        if !self.entry.is_alive() {
            return None;
        }
        let (entry, receiver) = (&self.entry, &mut self.receiver);
        let mut waiting = None;
        let next = poll_fn(move |context| {
            let poll = receiver.poll_recv(context);
            // The cooperative budget can defer a receiver that has a backlog.
            if poll.is_pending() && entry.mailbox.len() == 0 {
                waiting.get_or_insert_with(|| Waiting::start(&entry.is_waiting));
            } else {
                waiting.take();
            }
            poll
        });
        // The node suspends a task that it runs. Any other is suspended here.
        let item = match self.managed {
            true => next.await,
            false => Some(entry.leases.run(pin!(next)).await)
                .filter(|_| entry.leases.is_empty() || entry.is_alive())?,
        };
        self.received(item)
    }

    /// Waits up to `timeout` for a message of type `M`. Any other signal is returned in the error,
    /// so none is lost or skipped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn receive<M: FromTerm>(&mut self, timeout: Duration) -> Result<M, ReceiveError> {
        let _pace = self.node.runtime().pace_if_networked();
        match tokio::time::timeout(timeout, self.recv()).await {
            Ok(Some(Signal::Message(message))) => {
                M::from_term(&message).map_err(|misfit| ReceiveError::Misfit { message, misfit })
            }
            Ok(Some(other)) => Err(ReceiveError::Other(other)),
            Ok(None) => Err(ReceiveError::Ended),
            Err(_) => Err(ReceiveError::Timeout(timeout)),
        }
    }

    /// Returns the next signal, if one is queued.
    pub fn try_recv(&mut self) -> Option<Signal> {
        let item = self.receiver.try_recv()?;
        self.received(item)
    }

    /// Returns the exit reason, or `None` if the process is alive.
    pub fn exit_reason(&self) -> Option<Term> {
        self.entry.state().exited.clone()
    }

    /// Sends a message without blocking. As in Erlang, a message to a nonexistent process is
    /// dropped. A message to a disconnected node is queued during connection setup.
    pub fn send(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        self.node.send_from(&self.entry, to.into(), message.into())
    }

    /// Sends a message with backpressure, like a BEAM process: waits while more than
    /// [`Limits::send_buffer`](crate::Limits::send_buffer) bytes are queued for the peer. If this
    /// process already has a large message in flight, the new message also counts towards the
    /// limit, so a second large message waits until the first is written.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, nothing is sent.
    #[doc(alias = "backpressure")]
    pub async fn send_paced(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        let (to, message) = (to.into(), message.into());
        let router = self.node.router();
        router.wait_for_capacity(self.pid(), &to, &message).await;
        self.send(to, message)
    }

    /// Sends any serializable value, encoded as in [`Process::call`].
    pub fn send_value<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.sender().send(to, message)
    }

    /// Returns a handle that lets other tasks send on behalf of this process.
    pub fn sender(&self) -> Sender {
        Sender::new(self.node.clone(), Arc::clone(&self.entry))
    }

    /// Links to a process: when either exits, the other receives an exit signal.
    pub fn link(&self, to: &Pid) {
        self.node.router().link(&self.entry, to);
    }

    /// Removes a link. It delivers no exit signal afterwards.
    pub fn unlink(&self, to: &Pid) {
        self.node.router().unlink(&self.entry, to);
    }

    /// Monitors a pid or name. Delivers one [`Signal::Down`] when the process exits, or immediately
    /// if it does not exist.
    pub fn monitor(&self, target: impl Into<Destination>) -> Reference {
        self.node.router().monitor(&self.entry, target.into())
    }

    /// Removes a monitor. Does not flush a [`Signal::Down`] that is already queued.
    pub fn demonitor(&self, reference: &Reference) {
        self.node.router().demonitor(&self.entry, reference);
    }

    /// Subscribes to a [`Signal::Node`] for every future `nodeup` and `nodedown`. They arrive
    /// before the first and after the last signal on that connection, as with
    /// `net_kernel:monitor_nodes/1`.
    pub fn monitor_nodes(&self) {
        self.node.router().monitor_nodes(&self.entry);
    }

    /// Sets whether exit signals are received as [`Signal::Exit`] instead of terminating the
    /// process.
    pub fn trap_exit(&self, trap: bool) {
        self.entry.state().trap_exit = trap;
    }

    /// Creates a process alias, valid until [`Process::unalias`].
    pub fn alias(&self) -> Reference {
        self.node.router().alias(&self.entry)
    }

    /// Deactivates an alias. Later messages to it are dropped.
    pub fn unalias(&self, alias: &Reference) {
        self.node.router().unalias(&self.entry, alias);
    }

    /// Registers the process under a local name.
    pub fn register(&self, name: &str) -> Result<(), SpawnError> {
        let name = Atom::new(name).map_err(|error| SpawnError::Invalid(error.to_string()))?;
        self.node.router().register(name, &self.entry)
    }

    /// The group leader, which handles this process's output.
    pub fn group_leader(&self) -> Pid {
        self.entry.state().group_leader.clone()
    }

    /// Sends an exit signal, like `exit/2`: `kill` cannot be trapped, and `normal` is ignored
    /// unless trapped.
    pub fn send_exit(&self, to: &Pid, reason: impl Into<Term>) {
        self.node.router().exit2(self.pid(), to, reason.into());
    }

    /// Spawns a function on another node, with this process as its parent.
    ///
    /// # Cancel safety
    /// If the future is dropped, the process may still be spawned, with the requested link and
    /// monitor.
    pub async fn spawn_on(
        &self,
        node: &str,
        (module, function): (&str, &str),
        args: Vec<Term>,
        options: SpawnOptions,
    ) -> Result<(Pid, Option<Reference>), SpawnError> {
        self.node
            .spawn_from(&self.entry, node, (module, function), args, options)
            .await
    }

    /// Like [`Node::call`], but the request is ordered with this process's other messages.
    pub async fn call<R, T>(
        &self,
        to: impl Into<Destination>,
        request: &R,
        timeout: Duration,
    ) -> Result<T, CallError>
    where
        R: Serialize + ?Sized,
        T: FromTerm,
    {
        self.node
            .call_of(&self.entry, to.into(), request, timeout)
            .await
    }

    /// Exits the process with this reason.
    pub fn exit(self, reason: impl Into<Term>) {
        self.node.router().exit(&self.entry, reason.into());
    }
}

/// Marks a process as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicBool);

impl<'a> Waiting<'a> {
    fn start(is_waiting: &'a AtomicBool) -> Self {
        is_waiting.store(true, Ordering::Relaxed);
        Self(is_waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(take) = self.on_unhandled_casts.take() {
            let items = std::iter::from_fn(|| self.receiver.try_recv());
            take(items.filter_map(into_cast).collect());
        }
        if !self.managed {
            let reason = if std::thread::panicking() {
                "panic"
            } else {
                "normal"
            };
            self.node.router().exit(&self.entry, Term::atom(reason));
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process")
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}

/// An error returned by [`Process::receive`].
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ReceiveError {
    /// No signal arrived within this timeout.
    #[error("no message within {0:?}")]
    Timeout(Duration),
    /// The process has exited.
    #[error("the process has exited")]
    Ended,
    /// The next signal was not a plain message.
    #[error("expected a message, received {:?}", Excerpt(.0))]
    Other(Signal),
    /// The next message was not of the expected type.
    #[error("{misfit}, in the message {:?}", Excerpt(.message))]
    Misfit {
        /// The message.
        message: Term,
        /// The decoding error.
        misfit: DecodeError,
    },
}

impl fmt::Debug for ReceiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended => f.write_str("Ended"),
            Self::Timeout(timeout) => write!(f, "Timeout({timeout:?})"),
            Self::Other(signal) => write!(f, "Other({:?})", Excerpt(signal)),
            Self::Misfit { message, misfit } => f
                .debug_struct("Misfit")
                .field("misfit", misfit)
                .field("message", &Excerpt(message))
                .finish(),
        }
    }
}

fn into_cast(item: Item) -> Option<Term> {
    let mut message = match item {
        Item::Message { message, .. } => message,
        Item::Shared { message, .. } => Arc::unwrap_or_clone(message),
        _ => return None,
    };
    message.decode_deferred();
    match message.as_tuple()? {
        [tag, cast] if tag.is_atom("$gen_cast") => Some(cast.clone()),
        _ => None,
    }
}

/// Converts a mailbox item to a signal. Returns `None` if the process has exited.
fn signal(node: &Node, entry: &Arc<Entry>, item: Item) -> Option<Signal> {
    // An exited process receives nothing, not even signals queued before its exit.
    if !entry.is_alive() {
        return None;
    }
    Some(match item {
        Item::Message {
            mut message,
            monitored,
            permit,
            ..
        } => {
            // A name may have passed to this process since the message was deferred.
            if !entry.defers_requests.load(Ordering::Relaxed) {
                message.decode_deferred();
            }
            let mut signal = message_signal(node, entry, message, monitored, permit);
            if let Signal::Message(message) = &mut signal {
                message.decode_deferred();
            }
            signal
        }
        Item::Shared { message, .. } => {
            message_signal(node, entry, Arc::unwrap_or_clone(message), false, None)
        }
        Item::Tick { message, .. } => message_signal(node, entry, message, false, None),
        Item::Exit { from, reason } => Signal::Exit { from, reason },
        Item::Down {
            reference,
            target,
            reason,
        } => Signal::Down {
            reference,
            target,
            reason,
        },
        Item::Node(event) => Signal::Node(event),
        Item::Killed => return None,
    })
}

fn message_signal(
    node: &Node,
    entry: &Arc<Entry>,
    message: Term,
    monitored: bool,
    permit: Option<Arc<Permit>>,
) -> Signal {
    let Term::Tuple(mut elements) = message else {
        return Signal::Message(message);
    };
    match (
        elements.first().and_then(Term::as_atom).map(Atom::as_str),
        elements.len(),
    ) {
        (Some("$gen_call"), 3) => match elements[1].as_tuple() {
            Some([Term::Pid(from), tag]) => {
                let reply_to = ReplyTo {
                    server: Sender::new(node.clone(), Arc::clone(entry)),
                    from: from.clone(),
                    tag: tag.clone(),
                    monitored,
                    permit,
                    unanswered: None,
                };
                let request = elements.pop().unwrap_or(Term::Tuple(Vec::new()));
                Signal::Call(Call::new(reply_to, request))
            }
            _ => Signal::Message(Term::Tuple(elements)),
        },
        (Some("$gen_cast"), 2) => Signal::Cast(elements.pop().unwrap_or(Term::Tuple(Vec::new()))),
        _ => Signal::Message(Term::Tuple(elements)),
    }
}
