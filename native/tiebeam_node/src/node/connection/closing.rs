//! Connection teardown: the close reason, the final flush, and waiting for completion.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tiebeam_wire::Term;
use tokio::io::AsyncRead;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Connection;
use crate::util::sync::MutexGuard;

/// Maximum time for a closing connection to flush its queued data.
pub(super) const LAST_WRITE: Duration = Duration::from_millis(500);

/// Maximum time that a closing connection waits for EOF from the peer.
pub(super) const LAST_READ: Duration = Duration::from_secs(1);

/// Why a connection closed, as reported in `nodedown`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The peer closed it.
    Closed,
    /// This node closed it, on `disconnect` or at shutdown.
    Disconnect,
    /// A newer connection to the same peer replaced it.
    Superseded,
    /// The peer was silent for the tick time.
    TickTimeout,
    /// The peer violated the protocol.
    Protocol(String),
    /// The send queue overflowed because the peer is not reading.
    SendQueueFull(usize),
    /// An I/O error occurred.
    Io(String),
}

impl Reason {
    /// The corresponding `net_kernel` reason.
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
    /// Starts closing the connection; [`Connection::terminated`] waits for completion. The first
    /// reason wins.
    pub(crate) fn close(&self, reason: Reason) {
        {
            let mut outbox = self.outbox();
            // Queued data may still be flushed.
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

    /// Closes these connections at as nearly the same moment as possible. A peer's `global` warns
    /// of a netsplit if another peer reports the loss first. So the streams that have nothing left
    /// to write are shut down here, and not whenever their writer tasks happen to run.
    pub(crate) fn close_together(connections: &[Arc<Self>]) {
        let mut idle = Vec::new();
        for connection in connections {
            let stream = connection.outbox().close_if_idle();
            idle.extend(stream.map(|stream| (connection, stream)));
            connection.close(Reason::Disconnect);
        }
        for (_, stream) in &mut idle {
            // The writer repeats this, in case it fails or must wait.
            let _ = stream.poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        for (connection, stream) in idle {
            connection.return_stream(stream);
            connection.wake.notify_one();
        }
    }

    /// Whether the connection is closing or closed, and therefore rejects messages.
    pub(crate) fn is_closing(&self) -> bool {
        self.outbox().closed
    }

    /// Waits until the connection is closed and all processes have been notified.
    pub(crate) async fn terminated(&self) {
        let mut exited = self.terminated.subscribe();
        // The sender lives as long as self.
        let _ = exited.wait_for(|exited| *exited).await;
    }

    pub(crate) fn set_terminated(&self) {
        self.terminated.send_replace(true);
    }

    /// After a local close, waits up to [`LAST_READ`] for the peer to close its side, which shows
    /// that it has read everything.
    pub(crate) async fn closed_by_peer(&self) {
        let task = self.half_closed().take();
        if let Some(task) = task {
            // An error means that the runtime is shutting down.
            let _ = task.await;
        }
    }

    pub(super) fn half_closed(&self) -> MutexGuard<'_, Option<JoinHandle<()>>> {
        self.half_closed.lock()
    }
}

/// Discards incoming data until the peer closes its side. A closed socket would respond with a TCP
/// reset, and a BEAM node drops its unread messages when a write fails.
pub(super) async fn discard(mut reader: impl AsyncRead + Unpin) {
    let _ = timeout(
        LAST_READ,
        tokio::io::copy(&mut reader, &mut tokio::io::sink()),
    )
    .await;
}

/// Closes the connection when its writer or tick task exits for any reason, including a panic.
pub(super) struct CloseGuard<'a>(pub(super) &'a Connection);

impl Drop for CloseGuard<'_> {
    fn drop(&mut self) {
        self.0
            .close(Reason::Io("a connection task exited".to_owned()));
    }
}

/// Closes the stream when the writer exits, including at runtime shutdown. Other references to the
/// connection may outlive it.
pub(super) struct Writing<'a>(pub(super) &'a Connection);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.outbox().drop_stream();
    }
}
