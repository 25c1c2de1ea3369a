//! Processes with a blocking API, for synchronous code.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use tiebeam_wire::{Pid, Reference, Term};

use crate::node::Node;
use crate::node::error::SendError;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Item;
use crate::node::process::{Destination, Signal, signal};

/// A local process with a blocking API, for use on an OS thread. It exits in the same ways as a
/// [`Process`](crate::Process).
///
/// ```no_run
/// use tiebeam_node::prelude::*;
///
/// async fn start_printer(node: &Node, cluster: &ClusterHandle) -> Result<(), CallbackError> {
///     let process = node.spawn_thread_process()?;
///     cluster.groups().join("printers", process.pid()).await?;
///     std::thread::spawn(move || {
///         // Returns None once the node has stopped.
///         while let Some(signal) = process.recv() {
///             if let Signal::Call(call) = signal {
///                 let status = std::process::Command::new("lp").arg("receipt.txt").status();
///                 let _ = call.reply(&status.is_ok_and(|status| status.success()));
///             }
///         }
///     });
///     Ok(())
/// }
/// ```
///
/// No supervisor restarts such a process, and a drain does not wait for its calls.
#[must_use = "a process exits when it is dropped"]
pub struct ThreadProcess {
    node: Node,
    entry: Arc<Entry>,
    receiver: Receiver<Item>,
}

impl ThreadProcess {
    pub(crate) fn new(node: Node, entry: Arc<Entry>, receiver: Receiver<Item>) -> Self {
        Self {
            node,
            entry,
            receiver,
        }
    }

    /// The pid of the process.
    pub fn pid(&self) -> &Pid {
        &self.entry.pid
    }

    /// Blocks until the next signal arrives. Returns `None` once the process has exited.
    pub fn recv(&self) -> Option<Signal> {
        // `Item::Killed` may already have been consumed.
        if !self.entry.is_alive() {
            return None;
        }
        let item = self.receiver.recv().ok()?;
        self.entry.mailbox.on_dequeue(&item);
        signal(&self.node, &self.entry, item)
    }

    /// Blocks until the next signal arrives or the timeout expires. Returns `Ok(None)` once the
    /// process has exited.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<Option<Signal>, TimedOut> {
        if !self.entry.is_alive() {
            return Ok(None);
        }
        match self.receiver.recv_timeout(timeout) {
            Ok(item) => {
                self.entry.mailbox.on_dequeue(&item);
                Ok(signal(&self.node, &self.entry, item))
            }
            Err(RecvTimeoutError::Timeout) => Err(TimedOut),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
        }
    }

    /// Sends a message without blocking; see [`Process::send`](crate::Process::send).
    pub fn send(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
    ) -> Result<(), SendError> {
        self.node
            .router()
            .send(&self.entry, self.pid(), to.into(), message.into())
    }

    /// Links to a process: when either exits, the other receives an exit signal.
    pub fn link(&self, to: &Pid) {
        self.node.router().link(&self.entry, to);
    }

    /// Monitors a pid or name. Delivers one [`Signal::Down`] when the process exits.
    pub fn monitor(&self, target: impl Into<Destination>) -> Reference {
        self.node.router().monitor(&self.entry, target.into())
    }

    /// Sets whether exit signals are received as [`Signal::Exit`] instead of terminating the
    /// process.
    pub fn trap_exit(&self, trap: bool) {
        self.entry.state().trap_exit = trap;
    }

    /// Exits the process with this reason.
    pub fn exit(self, reason: impl Into<Term>) {
        self.node.router().exit(&self.entry, reason.into());
    }
}

/// No signal arrived before the timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOut;

impl Drop for ThreadProcess {
    fn drop(&mut self) {
        let reason = if std::thread::panicking() {
            "panic"
        } else {
            "normal"
        };
        self.node.router().exit(&self.entry, Term::atom(reason));
    }
}

impl fmt::Debug for ThreadProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ThreadProcess")
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}
