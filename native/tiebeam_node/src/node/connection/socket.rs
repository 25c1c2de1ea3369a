//! A TCP socket that can be detached from Tokio's reactor, for [direct reads](super::direct).
//!
//! While a socket is registered, each packet wakes a Tokio thread, even if no task is reading. An
//! asynchronous operation that has to wait attaches the socket again.

use std::io::{self, ErrorKind, Read, Write};
use std::mem::replace;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use mio::{Interest, Registry, Token};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

use crate::util::sync::Mutex;

/// The read half of a socket. Clones share it.
#[derive(Clone)]
pub(crate) struct ReadHalf(Arc<Mutex<Socket>>);

/// The write half of a socket. Dropping it shuts down that direction.
pub(crate) struct WriteHalf(Arc<Mutex<Socket>>);

struct Socket {
    stream: Stream,
    runtime: Handle,
    /// Whether a write is waiting for the reactor. Detaching would lose its wakeup.
    is_write_pending: bool,
}

enum Stream {
    Attached(TcpStream),
    Detached(mio::net::TcpStream),
    /// Tokio failed to register or deregister the socket, and closed it.
    Closed,
}

/// Splits a socket of the current runtime.
pub(crate) fn split(stream: TcpStream) -> (ReadHalf, WriteHalf) {
    let socket = Arc::new(Mutex::new(Socket {
        stream: Stream::Attached(stream),
        runtime: Handle::current(),
        is_write_pending: false,
    }));
    (ReadHalf(Arc::clone(&socket)), WriteHalf(socket))
}

impl Socket {
    fn attached(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        self.stream = match replace(&mut self.stream, Stream::Closed) {
            Stream::Detached(stream) => {
                let _context = self.runtime.enter();
                Stream::Attached(TcpStream::from_std(stream.into())?)
            }
            other => other,
        };
        match &mut self.stream {
            Stream::Attached(stream) => Ok(Pin::new(stream)),
            _ => Err(ErrorKind::NotConnected.into()),
        }
    }

    fn shut_down(&self) -> io::Result<()> {
        match &self.stream {
            Stream::Attached(stream) => SockRef::from(stream).shutdown(Shutdown::Write),
            Stream::Detached(stream) => stream.shutdown(Shutdown::Write),
            Stream::Closed => Ok(()),
        }
    }
}

impl ReadHalf {
    /// Moves the socket from Tokio's reactor to `registry`. Fails while a write is pending.
    pub(super) fn detach(&self, registry: &Registry, token: Token) -> io::Result<()> {
        let mut socket = self.0.lock();
        if socket.is_write_pending {
            return Err(ErrorKind::WouldBlock.into());
        }
        socket.stream = match replace(&mut socket.stream, Stream::Closed) {
            Stream::Attached(stream) => {
                Stream::Detached(mio::net::TcpStream::from_std(stream.into_std()?))
            }
            other => other,
        };
        match &mut socket.stream {
            Stream::Detached(stream) => registry.register(stream, token, Interest::READABLE),
            _ => Err(ErrorKind::NotConnected.into()),
        }
    }

    /// Reads without waiting. Returns `None` unless the socket is detached.
    pub(super) fn read_detached(&self, buffer: &mut [u8]) -> Option<io::Result<usize>> {
        match &mut self.0.lock().stream {
            Stream::Detached(stream) => Some(stream.read(buffer)),
            _ => None,
        }
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.lock().attached()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut socket = self.0.lock();
        if let Stream::Detached(stream) = &mut socket.stream {
            match stream.write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
        let written = socket.attached()?.poll_write(context, bytes);
        socket.is_write_pending = written.is_pending();
        written
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.lock().shut_down())
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        // An error means that the connection is already closed.
        let _ = self.0.lock().shut_down();
    }
}
