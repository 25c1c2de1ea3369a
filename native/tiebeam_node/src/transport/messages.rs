//! Reads and writes handshake messages, with a timeout for each.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tiebeam_wire::handshake::{HandshakeError, HandshakeFrames, Session, Width};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::transport::tls::TlsFailure;

/// A stream during the handshake.
#[derive(Debug)]
pub(super) struct Messages<S> {
    stream: S,
    frames: HandshakeFrames,
    step_time: Duration,
}

/// A stream after the handshake.
#[derive(Debug)]
pub(super) struct Handshaken<S> {
    pub(super) session: Session,
    pub(super) stream: S,
    pub(super) leftover: BytesMut,
}

/// A handshake error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum HandshakeFailure {
    /// The peer sent an invalid or unacceptable message.
    #[error("{0}")]
    Protocol(HandshakeError),
    /// The peer closed the stream.
    #[error("the peer closed the connection before sending its {awaited}")]
    Closed {
        /// The expected handshake step.
        awaited: &'static str,
    },
    /// The peer closed the stream after receiving our cookie digest, which indicates a cookie
    /// mismatch.
    #[error(
        "probable cookie mismatch: the peer closed the connection during authentication; use the \
         same cookie on both nodes (erl -setcookie, ~/.erlang.cookie)"
    )]
    CookieRefused,
    /// A handshake step timed out.
    #[error("the peer stalled: no {awaited} within {:.1} s", .after.as_secs_f64())]
    Timeout {
        /// The expected handshake step.
        awaited: &'static str,
        /// The timeout.
        after: Duration,
    },
    /// TLS setup failed.
    #[error("{0}")]
    Tls(TlsFailure),
    /// An I/O error occurred.
    #[error("connection error: {0}")]
    Io(Arc<io::Error>),
    /// Another attempt owns the peer's slot, or this attempt was cancelled.
    #[error(
        "another connection to this peer took precedence; if it is not this node's, another node \
         has the same name"
    )]
    Abandoned,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopped,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Messages<S> {
    pub(super) fn new(stream: S, width: Width, step_time: Duration) -> Messages<S> {
        Messages {
            stream,
            frames: HandshakeFrames::new(width),
            step_time,
        }
    }

    /// Returns the body of the next message. Reads no further bytes, except those that arrive
    /// together with it.
    pub(super) async fn read(&mut self, awaited: &'static str) -> Result<Bytes, HandshakeFailure> {
        let after = self.step_time;
        let body = async {
            loop {
                if let Some(body) = self.frames.next_body().map_err(HandshakeError::from)? {
                    return Ok(body);
                }
                match self.stream.read_buf(self.frames.buffer()).await {
                    Ok(0) => return Err(HandshakeFailure::Closed { awaited }),
                    Ok(_) => {}
                    Err(error) if is_end(&error) => {
                        return Err(HandshakeFailure::Closed { awaited });
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        };
        timeout(after, body)
            .await
            .unwrap_or(Err(HandshakeFailure::Timeout { awaited, after }))
    }

    /// Sends the messages in a single write.
    pub(super) async fn write(&mut self, bodies: &[&[u8]]) -> Result<(), HandshakeFailure> {
        let mut bytes = Vec::with_capacity(64);
        for body in bodies {
            self.frames.width().frame(body, &mut bytes);
        }
        let after = self.step_time;
        let awaited = "room to write";
        let written = async {
            self.stream.write_all(&bytes).await?;
            // A TLS stream may buffer bytes that the socket did not accept immediately.
            self.stream.flush().await
        };
        match timeout(after, written).await {
            Ok(written) => Ok(written?),
            Err(_) => Err(HandshakeFailure::Timeout { awaited, after }),
        }
    }

    pub(super) fn finish(self, session: Session) -> Handshaken<S> {
        Handshaken {
            session,
            stream: self.stream,
            leftover: self.frames.into_leftover(),
        }
    }
}

impl<S> Handshaken<S> {
    pub(super) fn map<T>(self, stream: impl FnOnce(S) -> T) -> Handshaken<T> {
        Handshaken {
            session: self.session,
            stream: stream(self.stream),
            leftover: self.leftover,
        }
    }
}

/// Whether the error only means that the peer closed: a reset, or a TLS EOF without `close_notify`.
fn is_end(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof
    )
}

impl From<HandshakeError> for HandshakeFailure {
    fn from(error: HandshakeError) -> HandshakeFailure {
        HandshakeFailure::Protocol(error)
    }
}

impl From<io::Error> for HandshakeFailure {
    fn from(error: io::Error) -> HandshakeFailure {
        match TlsFailure::from_io_error(&error) {
            Some(failure) => HandshakeFailure::Tls(failure),
            None => HandshakeFailure::Io(Arc::new(error)),
        }
    }
}
