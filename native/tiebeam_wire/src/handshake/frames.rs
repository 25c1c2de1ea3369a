//! Length-prefixed framing of handshake messages.

use bytes::{Buf, Bytes, BytesMut};

/// Maximum body size accepted from an unauthenticated peer. OTP's longest message is a challenge
/// with a 255-character name (at most 1,039 bytes). The rest allows for fields that later versions
/// may append.
pub const MAX_BODY: usize = 4096;

/// Width of a handshake message's length prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Width {
    /// Two bytes: plain TCP.
    Plain,
    /// Four bytes: inside TLS.
    Tls,
}

/// Splits received bytes into handshake messages.
///
/// Distribution frames may arrive in the same segment as the acknowledgement.
/// [`HandshakeFrames::into_leftover`] returns them.
#[derive(Debug)]
pub struct HandshakeFrames {
    width: Width,
    received: BytesMut,
}

/// A peer announced a handshake message that is longer than [`MAX_BODY`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "handshake message too large ({length} bytes, the limit is {MAX_BODY}): the peer does not \
     speak Erlang distribution, or one side uses TLS and the other does not"
)]
pub struct FrameTooLong {
    /// The announced length, in bytes.
    pub length: usize,
}

impl Width {
    fn bytes(self) -> usize {
        match self {
            Width::Plain => 2,
            Width::Tls => 4,
        }
    }

    /// Appends `body` with its length to `out`.
    ///
    /// # Panics
    ///
    /// If `body` is longer than [`MAX_BODY`]; no message of this crate is.
    pub fn frame(self, body: &[u8], out: &mut Vec<u8>) {
        assert!(
            body.len() <= MAX_BODY,
            "handshake message of {} bytes",
            body.len()
        );
        let length = (body.len() as u32).to_be_bytes();
        out.extend_from_slice(&length[4 - self.bytes()..]);
        out.extend_from_slice(body);
    }
}

impl HandshakeFrames {
    /// Creates an empty splitter.
    pub fn new(width: Width) -> HandshakeFrames {
        HandshakeFrames {
            width,
            received: BytesMut::with_capacity(512),
        }
    }

    /// The width that both directions use.
    pub fn width(&self) -> Width {
        self.width
    }

    /// Returns the receive buffer. Read from the socket only once [`HandshakeFrames::next_body`] is
    /// exhausted, so that at most one message and one read are buffered.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.received
    }

    /// Returns the body of the next whole message; `None` until more bytes arrive.
    pub fn next_body(&mut self) -> Result<Option<Bytes>, FrameTooLong> {
        let prefix = self.width.bytes();
        if self.received.len() < prefix {
            return Ok(None);
        }
        let length = self.received[..prefix]
            .iter()
            .fold(0, |length, &byte| length << 8 | usize::from(byte));
        if length > MAX_BODY {
            return Err(FrameTooLong { length });
        }
        if self.received.len() < prefix + length {
            return Ok(None);
        }
        self.received.advance(prefix);
        Ok(Some(self.received.split_to(length).freeze()))
    }

    /// Returns the bytes received after the last consumed message.
    pub fn into_leftover(self) -> BytesMut {
        self.received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_reads_reassemble_and_keep_remainder() {
        for width in [Width::Plain, Width::Tls] {
            let mut stream = Vec::new();
            width.frame(b"sok", &mut stream);
            width.frame(b"", &mut stream);
            stream.extend_from_slice(b"\0\0\0\0rest");
            let mut frames = HandshakeFrames::new(width);
            let mut bodies = Vec::new();
            for byte in &stream {
                frames.buffer().extend_from_slice(&[*byte]);
                if bodies.len() < 2
                    && let Some(body) = frames.next_body().unwrap()
                {
                    bodies.push(body);
                }
            }
            assert_eq!(bodies, [&b"sok"[..], b""]);
            assert_eq!(frames.into_leftover(), &b"\0\0\0\0rest"[..]);
        }
    }

    #[test]
    fn oversized_length_is_rejected_early() {
        let mut frames = HandshakeFrames::new(Width::Plain);
        frames.buffer().extend_from_slice(&[0xff, 0xff]);
        assert_eq!(frames.next_body(), Err(FrameTooLong { length: 65535 }));
        let mut frames = HandshakeFrames::new(Width::Tls);
        frames.buffer().extend_from_slice(&[0xff; 4]);
        assert_eq!(
            frames.next_body(),
            Err(FrameTooLong {
                length: 0xffff_ffff
            })
        );
    }
}
