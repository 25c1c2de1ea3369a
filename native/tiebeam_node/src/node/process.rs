//! Processes: a process is a mailbox with a pid. Dropping it ends it, and its links and monitors fire.

mod beside;
mod call;
pub(crate) mod entry;
pub(crate) mod link;
pub(crate) mod mailbox;
mod sender;
mod thread;
pub(crate) mod watchers;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::sync::mpsc;

use crate::node::drain::Permit;
use crate::node::error::{CallError, SendError, SpawnError};
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Item;
use crate::node::router::SpawnOptions;
use crate::node::runtime::wakeups;
use crate::node::{Node, NodeEvent};
use crate::term::message::{FromTerm, Misfit};

use beside::Beside;
pub(crate) use beside::{CALLS, Places};
pub use call::{Call, ReplyTo};
pub(crate) use call::{alias_of, bad_reply, reply_destination, reply_to_of};
pub use sender::Sender;
pub(crate) use sender::encoded;
pub use thread::{ThreadProcess, TimedOut};

/// The target of a monitor: a process, or the owner of a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The process with this pid.
    Pid(Pid),
    /// The process that had this name when the monitor was set.
    Name(Atom),
}

/// The address of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Destination {
    /// The process with this pid, on any node.
    Pid(Pid),
    /// The process with this name on a node.
    Name {
        /// The name.
        name: Atom,
        /// The node.
        node: Atom,
    },
    /// The process with this name on this node.
    Local(Atom),
    /// The process that made this alias.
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
/// Addresses the process with this name on this node.
///
/// # Panics
/// When the text has more than 255 characters.
impl From<&str> for Destination {
    fn from(name: &str) -> Self {
        Self::Local(Atom::new(name).expect("a name has at most 255 characters"))
    }
}
/// Addresses the process with this name on a node, as `(name, node)`.
///
/// # Panics
/// When one of them has more than 255 characters.
impl From<(&str, &str)> for Destination {
    fn from((name, node): (&str, &str)) -> Self {
        Self::Name {
            name: Atom::new(name).expect("a name has at most 255 characters"),
            node: Atom::new(node).expect("a node's name has at most 255 characters"),
        }
    }
}

/// A signal that a process receives.
#[derive(Debug)]
#[non_exhaustive]
pub enum Signal {
    /// A message.
    Message(Term),
    /// A request of `GenServer.call` or `gen_server:call`: the caller waits for [`Call::reply`].
    Call(Call),
    /// A message of `GenServer.cast` or `gen_server:cast`.
    Cast(Term),
    /// The exit of a linked process, or an exit signal of `exit/2`; only for a process that traps exits.
    Exit {
        /// The process that ended, or that called `exit/2`.
        from: Pid,
        /// The reason of the exit.
        reason: Term,
    },
    /// A monitored process ended, was not there, or cannot be reached any more.
    Down {
        /// The reference of the monitor.
        reference: Reference,
        /// The process or name that was monitored.
        target: Target,
        /// The reason: `noproc`, `noconnection`, or the reason of the exit.
        reason: Term,
    },
    /// A connection came up or went down; only for a process that [monitors nodes](Process::monitor_nodes).
    Node(NodeEvent),
}

/// A process of this node: a mailbox with a pid, read by a task.
///
/// The process ends when it is dropped (reason `normal`), by [`Process::exit`], or by an exit signal from outside; after that
/// [`Process::recv`] returns `None`.
#[must_use = "a process ends when it is dropped"]
pub struct Process {
    node: Node,
    entry: Arc<Entry>,
    receiver: mpsc::UnboundedReceiver<Item>,
    /// The calls that are answered beside the process. They are dropped with it.
    beside: Beside,
    /// The node whose connection the last signal came over, if it was a message of another node.
    said_by: Option<Atom>,
    /// Whether something else ends the process when its task is done.
    managed: bool,
}

impl Process {
    pub(crate) fn new(
        node: Node,
        entry: Arc<Entry>,
        receiver: mpsc::UnboundedReceiver<Item>,
        managed: bool,
    ) -> Self {
        Self {
            node,
            entry,
            receiver,
            beside: Beside::default(),
            said_by: None,
            managed,
        }
    }

    /// Leaves the end of the process to the caller: dropping this value no longer ends it.
    pub(crate) fn set_managed(&mut self) {
        self.managed = true;
    }

    /// Makes this a process of the node itself: no other node can end it, by a kill, a link or too many messages.
    pub(crate) fn guard(&self) {
        self.entry.mailbox.guard();
    }

    /// The node whose connection the last signal came over. Unlike the names in a message, its sender cannot choose this one.
    pub(crate) fn origin(&self) -> &Atom {
        self.said_by.as_ref().unwrap_or_else(|| self.node.name())
    }

    /// Turns an item that was taken out of the mailbox into a signal.
    fn received(&mut self, mut item: Item) -> Option<Signal> {
        self.entry.mailbox.taken(&item);
        self.said_by = match &mut item {
            Item::Message { by, .. } => by.take(),
            _ => None,
        };
        signal(&self.node, &self.entry, item)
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

    /// Waits for the next signal; `None` once the process is dead ([`Process::exit_reason`] says why).
    ///
    /// # Cancel safety
    /// A signal is lost only if it was returned: dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<Signal> {
        // The item that announces the death may have been taken out already.
        if !self.entry.is_alive() {
            return None;
        }
        // Only an empty mailbox needs a wake-up.
        let item = match self.receiver.is_empty() {
            true => wakeups::batched(self.receiver.recv()).await?,
            false => self.receiver.recv().await?,
        };
        self.received(item)
    }

    /// Waits for a message of this type, up to the timeout. Any other signal is returned in the error, so that none is lost or
    /// passed over.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn receive<M: FromTerm>(&mut self, timeout: Duration) -> Result<M, ReceiveError> {
        match tokio::time::timeout(timeout, self.recv()).await {
            Ok(Some(Signal::Message(message))) => {
                M::from_term(&message).map_err(|misfit| ReceiveError::Misfit { message, misfit })
            }
            Ok(Some(other)) => Err(ReceiveError::Other(other)),
            Ok(None) => Err(ReceiveError::Ended),
            Err(_) => Err(ReceiveError::Timeout(timeout)),
        }
    }

    /// Returns the next signal, if one waits.
    pub fn try_recv(&mut self) -> Option<Signal> {
        let item = self.receiver.try_recv().ok()?;
        self.received(item)
    }

    /// Returns the reason of the exit, once the process is dead.
    pub fn exit_reason(&self) -> Option<Term> {
        self.entry.state().exited.clone()
    }

    /// Sends a message without blocking. A message to a process that does not exist is dropped, as everywhere in Erlang. A
    /// message to a node that is not connected waits while a connection is set up.
    pub fn send(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        self.node
            .router()
            .send(&self.entry, self.pid(), to.into(), message.into())
    }

    /// Sends a message once the peer has room for it, as a BEAM process does: it waits while more than
    /// [`Limits::send_buffer`](crate::Limits::send_buffer) bytes are queued. While an earlier large message of the same process is
    /// under way, this one also counts, so a second large one waits until the first is written.
    ///
    /// # Cancel safety
    /// Dropping the future before it is done sends nothing.
    pub async fn send_paced(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        let (to, message) = (to.into(), message.into());
        let router = self.node.router();
        router.room(self.pid(), &to, &message).await;
        router.send(&self.entry, self.pid(), to, message)
    }

    /// Sends any value that serde can serialize, as [`Process::call`] does.
    pub fn send_value<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
    ) -> Result<(), SendError> {
        self.sender().send(to, message)
    }

    /// Returns a sender for tasks that send in the name of this process.
    pub fn sender(&self) -> Sender {
        Sender::new(self.node.clone(), Arc::clone(&self.entry))
    }

    /// Links to a process: when either ends, the other gets an exit signal.
    pub fn link(&self, to: &Pid) {
        self.node.router().link(&self.entry, to);
    }

    /// Removes a link. No exit signal comes over it afterwards.
    pub fn unlink(&self, to: &Pid) {
        self.node.router().unlink(&self.entry, to);
    }

    /// Watches a process or a name: one [`Signal::Down`] comes when the process ends, or at once if it does not exist.
    pub fn monitor(&self, target: impl Into<Destination>) -> Reference {
        self.node.router().monitor(&self.entry, target.into())
    }

    /// Ends a monitor. A [`Signal::Down`] that waits already is still received.
    pub fn demonitor(&self, reference: &Reference) {
        self.node.router().demonitor(&self.entry, reference);
    }

    /// Receives a [`Signal::Node`] for every connection that comes up or goes down from now on: before the first signal over
    /// that connection, and after the last. Source: `net_kernel:monitor_nodes/1`, which promises the same order.
    pub fn monitor_nodes(&self) {
        self.node.router().monitor_nodes(&self.entry);
    }

    /// Sets whether exit signals are received as [`Signal::Exit`] instead of ending the process.
    pub fn trap_exit(&self, trap: bool) {
        self.entry.state().trap_exit = trap;
    }

    /// Creates another address of this process, valid until [`Process::unalias`].
    pub fn alias(&self) -> Reference {
        self.node.router().alias(&self.entry)
    }

    /// Ends an alias: messages to it are dropped.
    pub fn unalias(&self, alias: &Reference) {
        self.node.router().unalias(&self.entry, alias);
    }

    /// Gives the process a name on this node.
    pub fn register(&self, name: &str) -> Result<(), SpawnError> {
        let name = Atom::new(name).map_err(|error| SpawnError::Invalid(error.to_string()))?;
        self.node.router().register(name, &self.entry)
    }

    /// The group leader: the process that does the output of this one.
    pub fn group_leader(&self) -> Pid {
        self.entry.state().group_leader.clone()
    }

    /// Sends an exit signal, as `exit/2`: `kill` cannot be trapped, `normal` is ignored unless trapped.
    pub fn send_exit(&self, to: &Pid, reason: impl Into<Term>) {
        self.node.router().exit2(self.pid(), to, reason.into());
    }

    /// Starts a function of another node as a process there, with this process as its parent.
    ///
    /// # Cancel safety
    /// Dropping the future may leave the process started, with the link and the monitor asked for.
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

    /// Calls a server and waits for its reply, in order with the messages that this process has sent; see [`Node::call`].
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

    /// Ends the process with this reason.
    pub fn exit(self, reason: impl Into<Term>) {
        self.node.router().exit(&self.entry, reason.into());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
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

/// The reason why [`Process::receive`] returned no message of the expected type.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiveError {
    /// No signal came within this time.
    #[error("no message within {0:?}")]
    Timeout(Duration),
    /// The process is dead.
    #[error("the process is dead")]
    Ended,
    /// A signal other than a plain message came.
    #[error("no message, but {0:?}")]
    Other(Signal),
    /// A message of another type came.
    #[error("the message {message} is not what was waited for: {misfit}")]
    Misfit {
        /// The message.
        message: Term,
        /// The reason why it cannot be read.
        misfit: Misfit,
    },
}

/// Turns an item of the mailbox into a signal; `None` if the process is dead.
fn signal(node: &Node, entry: &Arc<Entry>, item: Item) -> Option<Signal> {
    // A dead process sees nothing more, not even what arrived before its death.
    if !entry.is_alive() {
        return None;
    }
    Some(match item {
        Item::Message {
            message,
            monitored,
            permit,
            ..
        } => message_signal(node, entry, message, monitored, permit),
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
