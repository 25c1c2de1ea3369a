//! A connection's write half, and the chunk being written to it.

use std::fmt;
use std::io::{Error, ErrorKind, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

/// Maximum buffer capacity that a connection retains. A larger buffer is freed after a burst.
const SPARE_MAX: usize = 1 << 20;

/// A connection's write half. Only its current holder can write: the writer task, or a sender
/// writing inline.
pub(super) struct WriteStream {
    stream: Pin<Box<dyn AsyncWrite + Send>>,
    chunk: Vec<u8>,
    written: usize,
    /// Whether the chunk is fully written and flushed.
    done: bool,
}

impl WriteStream {
    pub(super) fn new(stream: impl AsyncWrite + Send + 'static) -> Self {
        Self {
            stream: Box::pin(stream),
            chunk: Vec::new(),
            written: 0,
            done: true,
        }
    }

    /// Whether nothing is left to be written.
    pub(super) fn is_done(&self) -> bool {
        self.done
    }

    /// The number of bytes in the chunk.
    pub(super) fn len(&self) -> usize {
        self.chunk.len()
    }

    /// Returns an empty buffer for the next chunk. Call only once the previous chunk is done.
    pub(super) fn next_chunk(&mut self) -> &mut Vec<u8> {
        (self.written, self.done) = (0, false);
        if self.chunk.capacity() > SPARE_MAX {
            self.chunk = Vec::new();
        } else {
            self.chunk.clear();
        }
        &mut self.chunk
    }

    /// Writes what is left of the chunk.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while self.written < self.chunk.len() {
            let remaining = &self.chunk[self.written..];
            match ready!(self.stream.as_mut().poll_write(context, remaining))? {
                0 => return Poll::Ready(Err(Error::from(ErrorKind::WriteZero))),
                written => self.written += written,
            }
        }
        // A TLS stream may buffer bytes that the socket did not accept immediately.
        ready!(self.stream.as_mut().poll_flush(context))?;
        self.done = true;
        Poll::Ready(Ok(()))
    }

    /// Shuts down the write half, so that the peer reads EOF.
    pub(super) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.stream.as_mut().poll_shutdown(context)
    }
}

impl fmt::Debug for WriteStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteStream")
            .field("left", &(self.chunk.len() - self.written))
            .finish_non_exhaustive()
    }
}
