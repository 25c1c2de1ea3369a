//! Direct reads: during rapid request-reply traffic, a scheduler reads the socket itself.
//!
//! A request normally wakes two threads: the reader's, and then a scheduler. The second wakeup
//! costs more than a short handler. The reader task therefore *leases* the socket to the
//! schedulers. An idle one sleeps on it, delivers what arrives, runs the processes that this wakes,
//! and writes their replies in one call.
//!
//! The reader task revokes the lease as soon as a timer tick passes without an exchange. A handler
//! that blocks thus stalls the connection once, for two ticks at most, and an idle connection has
//! no timer.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Token};
use tiebeam_wire::frame::FrameDecoder;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::Connection;
use super::exchanges::Exchanges;
use super::socket::ReadHalf;
use crate::node::router::Router;
use crate::node::runtime::{Poller, Schedulers};
use crate::util::deferred_log;
use crate::util::sync::Mutex;

/// Interval of the reader task's checks: Tokio's timer resolution, so 1 to 2 ms in practice.
const TICK: Duration = Duration::from_millis(1);

/// Maximum size of a read. A full one ends the lease, because bulk data is better decoded in
/// parallel with its consumer.
const MAX_READ: usize = 32 << 10;

/// The part of a connection's reader that leases out its socket.
pub(crate) struct Direct {
    socket: ReadHalf,
    schedulers: Schedulers,
    pub(super) exchanges: Exchanges,
}

/// The state that the reader task and the schedulers share.
struct Lease {
    /// `None` once the lease is revoked.
    reader: Mutex<Option<Reader>>,
    /// Interrupts the scheduler that sleeps on the socket.
    interrupt: mio::Waker,
    /// Wakes the reader task when the schedulers return the lease.
    returned: Notify,
}

struct Reader {
    connection: Arc<Connection>,
    router: Arc<Router>,
    socket: ReadHalf,
    decoder: FrameDecoder,
    exchanges: Exchanges,
    /// The peer's protocol violation, if any.
    result: Result<(), String>,
}

impl Direct {
    pub(crate) fn new(socket: ReadHalf, schedulers: Schedulers) -> Self {
        Self {
            socket,
            schedulers,
            exchanges: Exchanges::new(Instant::now()),
        }
    }

    /// Leases the socket to the schedulers for as long as that pays, and returns the decoder. An
    /// error describes the peer's protocol violation.
    pub(super) async fn lease(
        &mut self,
        connection: &Arc<Connection>,
        router: &Arc<Router>,
        decoder: FrameDecoder,
    ) -> Result<FrameDecoder, String> {
        self.exchanges.reset();
        // On Windows, a socket cannot move between reactors.
        if !cfg!(unix) || self.schedulers.has_poller() {
            return Ok(decoder);
        }
        let Ok((poll, interrupt)) = self.detach() else {
            return Ok(decoder);
        };
        let reader = Reader {
            connection: Arc::clone(connection),
            router: Arc::clone(router),
            socket: self.socket.clone(),
            decoder,
            exchanges: self.exchanges.clone(),
            result: Ok(()),
        };
        let owner = LeaseOwner(Arc::new(Lease {
            reader: Mutex::new(Some(reader)),
            interrupt,
            returned: Notify::new(),
        }));
        let holder = LeaseHolder {
            lease: Arc::clone(&owner.0),
            poll,
            events: Events::with_capacity(2),
            buffer: vec![0; MAX_READ],
            services: Handle::current(),
        };
        if self.schedulers.install(Box::new(holder)) {
            owner.supervise().await;
        }
        let reader = owner.revoke().expect("only the lessor takes the reader");
        reader.result.map(|()| reader.decoder)
    }

    fn detach(&self) -> io::Result<(mio::Poll, mio::Waker)> {
        let poll = mio::Poll::new()?;
        let interrupt = mio::Waker::new(poll.registry(), Token(0))?;
        self.socket.detach(poll.registry(), Token(1))?;
        Ok((poll, interrupt))
    }
}

/// The reader task's side of a lease. Dropping it revokes the lease.
struct LeaseOwner(Arc<Lease>);

impl LeaseOwner {
    /// Waits until the lease is returned, or a tick passes without an exchange.
    async fn supervise(&self) {
        let last = || Some(self.0.reader.lock().as_ref()?.exchanges.last());
        let mut before = last();
        while timeout(TICK, self.0.returned.notified()).await.is_err() {
            let after = last();
            if std::mem::replace(&mut before, after) == after {
                return;
            }
        }
    }

    fn revoke(&self) -> Option<Reader> {
        let reader = self.0.reader.lock().take()?;
        // If this fails, the next packet wakes the scheduler.
        let _ = self.0.interrupt.wake();
        reader.connection.uncork();
        Some(reader)
    }
}

impl Drop for LeaseOwner {
    fn drop(&mut self) {
        self.revoke();
    }
}

/// The schedulers' side of a lease. Dropping it returns the lease.
struct LeaseHolder {
    lease: Arc<Lease>,
    poll: mio::Poll,
    events: Events,
    buffer: Vec<u8>,
    /// Delivery must spawn its tasks on the node's runtime, not the application's.
    services: Handle,
}

impl Poller for LeaseHolder {
    fn poll(&mut self) -> bool {
        let reader = &self.lease.reader;
        if !reader.lock().as_mut().is_some_and(Reader::flush)
            || self.poll.poll(&mut self.events, None).is_err()
        {
            return false;
        }
        let _context = self.services.enter();
        (reader.lock().as_mut()).is_some_and(|reader| reader.read(&mut self.buffer))
    }
}

impl Drop for LeaseHolder {
    fn drop(&mut self) {
        self.lease.returned.notify_one();
    }
}

impl Reader {
    /// Writes the replies to the last read. Returns whether to keep the lease.
    fn flush(&mut self) -> bool {
        let now = Instant::now();
        self.exchanges.handled(now, self.connection.uncork())
    }

    /// Reads once, and delivers the signals. Returns whether to keep the lease.
    fn read(&mut self, buffer: &mut [u8]) -> bool {
        let length = match self.socket.read_detached(buffer) {
            Some(Ok(length @ 1..)) => length,
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => return true,
            // The reader task finds out why.
            _ => return false,
        };
        let connection = &self.connection;
        connection.count_read(length);
        connection.cork();
        self.decoder.buffer().extend_from_slice(&buffer[..length]);
        let exchanges = Some(&mut self.exchanges);
        let deliver = || connection.deliver(&mut self.decoder, &self.router, exchanges);
        self.result = deferred_log::sync_scope(|| catch_unwind(AssertUnwindSafe(deliver)))
            .unwrap_or_else(|_| Err("the reader panicked".to_owned()));
        self.result.is_ok() && length < buffer.len()
    }
}
