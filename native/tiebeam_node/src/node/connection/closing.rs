//! The end of a connection: its reason, its last bytes, and those who wait for it.

use std::time::Duration;

use tiebeam_wire::Term;
use tokio::io::AsyncRead;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Connection;
use crate::util::sync::MutexGuard;

/// How long a connection that ends may take to write the bytes that wait.
pub(super) const LAST_WRITE: Duration = Duration::from_millis(500);

/// How long a connection that ends waits for the end of the peer's bytes.
pub(super) const LAST_READ: Duration = Duration::from_secs(1);

/// The reason why a connection ends: the reason that `nodedown` carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The peer closed it.
    Closed,
    /// This node closed it: by a `disconnect`, or because it stops.
    Disconnect,
    /// A newer connection to the same peer takes its place.
    Superseded,
    /// The peer was silent for the tick time.
    TickTimeout,
    /// The peer broke the protocol, as this text says.
    Protocol(String),
    /// The peer does not read.
    SendQueueFull(usize),
    /// The system reports an error.
    Io(String),
}

impl Reason {
    /// The reason as `net_kernel` names it.
    pub(crate) fn to_term(&self) -> Term {
        Term::atom(match self {
            Self::Closed | Self::Superseded | Self::Io(_) => "connection_closed",
            Self::Disconnect => "disconnect",
            Self::TickTimeout => "net_tick_timeout",
            Self::Protocol(_) => "get_status_failed",
            Self::SendQueueFull(_) => "send_net_tick_failed",
        })
    }
}

impl Connection {
    /// Begins to close the connection; [`Connection::ended`] waits for the end. Only the first reason counts.
    pub(crate) fn close(&self, reason: Reason) {
        {
            let mut outbox = self.outbox();
            // What waits may still go out.
            (outbox.closed, outbox.urgent) = (true, true);
        }
        self.closing.send_if_modified(|closing| {
            let first = closing.is_none();
            if first {
                *closing = Some(reason);
            }
            first
        });
        self.wake.notify_one();
        self.drained.notify_waiters();
    }

    /// Whether the connection is closing or closed, and takes no more messages.
    pub(crate) fn is_closing(&self) -> bool {
        self.outbox().closed
    }

    /// Waits until the connection has ended and all processes were told.
    pub(crate) async fn ended(&self) {
        let mut ended = self.ended.subscribe();
        // The sender lives as long as self.
        let _ = ended.wait_for(|ended| *ended).await;
    }

    pub(crate) fn set_ended(&self) {
        self.ended.send_replace(true);
    }

    /// Waits until the peer has closed its side of a connection that this node ended, and so has read all of it. Waits for at most
    /// [`LAST_READ`].
    pub(crate) async fn closed_by_peer(&self) {
        let task = self.half_closed().take();
        if let Some(task) = task {
            // An error means that the runtime ends.
            let _ = task.await;
        }
    }

    pub(super) fn half_closed(&self) -> MutexGuard<'_, Option<JoinHandle<()>>> {
        self.half_closed.lock()
    }
}

/// Reads and drops what the peer sends until it closes its side. A closed socket would answer with a reset, and a BEAM whose write
/// fails drops the messages that it has not read yet.
pub(super) async fn discard(mut reader: impl AsyncRead + Unpin) {
    let _ = timeout(
        LAST_READ,
        tokio::io::copy(&mut reader, &mut tokio::io::sink()),
    )
    .await;
}

/// Closes the connection when its writer or its ticks end for any reason, a panic included.
pub(super) struct Ending<'a>(pub(super) &'a Connection);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0
            .close(Reason::Io("a task of the connection ended".to_owned()));
    }
}

/// Closes the stream when the writer ends, also with its runtime: others may hold the connection for longer.
pub(super) struct Writing<'a>(pub(super) &'a Connection);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.outbox().end();
    }
}
