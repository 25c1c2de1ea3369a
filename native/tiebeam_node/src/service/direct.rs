//! Direct connections: sockets on which one caller at a time writes a request and reads its reply.
//! `Tiebeam.RustService.SocketPool` is the other side.
//!
//! Each has a thread, which reads a request, runs the method and writes the reply. A call becomes a
//! task only if it has to wait. Cancellations arrive on the channel.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use tracing::warn;

use super::channel::{self, Channel, Socket};
use super::dispatcher::Dispatcher;
use super::frame::{self, Packet};
use super::responder::Responder;
use super::{Interface, blocking};
use crate::util::sync::{Mutex, ThreadBuilder};

/// Maximum number of threads. The VM replaces the connection of an abandoned call, which may still
/// block its thread. Beyond this limit, calls use the channel.
const MAX_THREADS: usize = 256;

/// How long a thread polls for the next request before it sleeps, if the last one came that soon.
const POLL_TIME: Duration = Duration::from_micros(50);

/// How long a write waits for a caller that does not read, such as a suspended one.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Connection {
    pub(super) channel: &'static Channel,
    socket: Socket,
    is_blocking: Mutex<bool>,
    /// Locked while a call is admitted, so that none starts after a disconnect.
    is_closed: Mutex<bool>,
}

/// The connections whose threads are running, by ID.
#[derive(Default)]
pub(super) struct Connections(Arc<Mutex<HashMap<i64, Arc<Connection>>>>);

impl Connections {
    pub(super) fn connect<S: Interface>(
        &self,
        id: i64,
        path: &str,
        may_poll: bool,
        channel: &'static Channel,
        dispatcher: &Arc<Dispatcher<S>>,
    ) -> io::Result<()> {
        let mut connections = self.0.lock();
        if connections.len() == MAX_THREADS {
            let message = format!("abandoned calls block {MAX_THREADS} threads");
            return Err(io::Error::other(message));
        }
        let (all, dispatcher) = (Arc::clone(&self.0), Arc::clone(dispatcher));
        // The VM uses a socket as soon as it is connected, so the thread must exist by then.
        let thread = ThreadBuilder::new().name(format!("tiebeam-direct-{id}"));
        thread.spawn(move || {
            let Some(connection) = all.lock().get(&id).cloned() else {
                return;
            };
            if let Err(error) = connection.serve(&dispatcher, may_poll)
                && error.kind() == ErrorKind::InvalidData
            {
                warn!("closed a direct connection: {error}");
            }
            all.lock().remove(&id);
        })?;
        let socket = channel::connect(path)?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let connection = Connection {
            channel,
            socket,
            is_blocking: Mutex::new(true),
            is_closed: Mutex::new(false),
        };
        connections.insert(id, Arc::new(connection));
        Ok(())
    }

    /// Closes a connection. A request that it has not admitted by now never runs.
    pub(super) fn disconnect(&self, id: i64) {
        if let Some(connection) = self.0.lock().get(&id) {
            *connection.is_closed.lock() = true;
            // Also interrupts the write of a reply. An error means that the VM has closed it.
            let _ = connection.socket.shutdown(Shutdown::Both);
        }
    }
}

impl Connection {
    /// Writes a reply. If its caller stops reading, the connection is closed and the reply takes
    /// the channel, so that it holds up neither this thread nor a drain.
    pub(super) fn send(&self, reply: Packet) {
        // Any other error means that the caller has given up, and its cancellation follows.
        if let Err(error) = Stream::new(self).write_all(reply.bytes())
            && error.kind() == ErrorKind::WouldBlock
        {
            self.channel.send_packet(reply);
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    fn serve<S: Interface>(
        self: &Arc<Self>,
        dispatcher: &Arc<Dispatcher<S>>,
        may_poll: bool,
    ) -> io::Result<()> {
        let _runtime = dispatcher.schedulers.runtime().enter();
        blocking::dedicate_thread();
        let mut input = BufReader::with_capacity(64 << 10, Stream::new(self));
        let mut is_busy = false;
        loop {
            let deadline = Instant::now() + POLL_TIME;
            self.set_blocking(!is_busy)?;
            input.get_mut().poll_until = is_busy.then_some(deadline);
            let request = frame::take(&mut frame::read_packet(&mut input)?)?;
            is_busy = may_poll && Instant::now() <= deadline;
            let call = match *self.is_closed.lock() {
                true => return Ok(()),
                false => {
                    let responder = Responder::Direct(Arc::clone(self), request.call);
                    dispatcher.request(request, responder)
                }
            };
            if let Some(call) = call {
                dispatcher.run_here(call);
            }
        }
    }

    fn set_blocking(&self, is_blocking: bool) -> io::Result<()> {
        let mut current = self.is_blocking.lock();
        if std::mem::replace(&mut *current, is_blocking) != is_blocking {
            self.socket.set_nonblocking(!is_blocking)?;
        }
        Ok(())
    }
}

/// Blocking I/O on a socket that may be in nonblocking mode. It changes the mode only when it has
/// to sleep, so that a series of quick calls needs no system calls for that.
struct Stream<'a> {
    connection: &'a Connection,
    poll_until: Option<Instant>,
}

impl<'a> Stream<'a> {
    fn new(connection: &'a Connection) -> Self {
        Self {
            connection,
            poll_until: None,
        }
    }
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match (&self.connection.socket).read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            if self
                .poll_until
                .is_none_or(|deadline| Instant::now() >= deadline)
            {
                self.connection.set_blocking(true)?;
            }
        }
    }
}

impl Write for Stream<'_> {
    /// Fails with `WouldBlock` after the write timeout.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut socket = &self.connection.socket;
        match socket.write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.connection.set_blocking(true)?;
                socket.write(bytes)
            }
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
