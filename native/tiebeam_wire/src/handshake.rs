//! The distribution handshake, version 6: two nodes exchange names, flags and cookie digests.
//!
//! ```text
//! initiator A                                              acceptor B
//!   send_name       'N' flags:64 creation:32 nlen:16 name ───►   B checks A's slot
//!   ◄─── 's' ok | ok_simultaneous | nok | not_allowed | alive | named:   status
//!   status reply    's' true | false  (only after alive) ───►
//!   ◄─── 'N' flags:64 challenge:32 creation:32 nlen:16 name   challenge
//!   challenge_reply 'r' challenge:32 digest:16 ───►              A is authenticated
//!   ◄─── 'a' digest:16                                  challenge_ack: B is authenticated
//! ```
//!
//! Each state is a type that exposes only its valid transitions: [`SentName`], [`AwaitChallenge`]
//! and [`AwaitAck`] for the initiator; [`Introduced`], [`Admitted`], [`AwaitStatusReply`],
//! [`AwaitReply`] and [`Verified`] for the acceptor. They consume and produce message bodies, and
//! [`HandshakeFrames`] and [`Width`] handle the length prefixes. The caller supplies challenges,
//! because this module has no random source. [`crate::slot::SlotTable`] chooses between `ok`, `nok`
//! and `alive`.
//!
//! Source: OTP manual, ERTS, *Distribution Protocol*, "Distribution Handshake"; `dist_util.erl`.
//! Version 5 (messages that start with `n`) is rejected, since OTP 25 and later never send it.

mod acceptor;
mod error;
mod frames;
mod initiator;
mod name;
#[cfg(test)]
mod tests;

pub use acceptor::{
    AcceptorStatus, Admitted, AwaitReply, AwaitStatusReply, Introduced, Peer, Verified,
    receive_name,
};
pub use error::HandshakeError;
pub use frames::{FrameTooLong, HandshakeFrames, MAX_BODY, Width};
pub use initiator::{Alive, AwaitAck, AwaitChallenge, SentName, Status, send_name};
pub use name::{MAX_NAME, NameError, NameForm, NodeName};

use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

use crate::flags::Flags;

/// The local node's identity and capabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Local {
    /// The name of the node.
    pub name: NodeName,
    /// The creation, which distinguishes this node instance from earlier ones with the same name.
    /// Never 0.
    pub creation: u32,
    /// The capabilities of the node.
    pub flags: Flags,
}

/// The result of a finished handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// Name of the peer.
    pub peer: NodeName,
    /// The capabilities that the peer announced, expanded.
    pub peer_flags: Flags,
    /// The negotiated capabilities.
    pub flags: Flags,
    /// Creation of the peer.
    pub peer_creation: u32,
}

impl Session {
    fn new(local: &Local, peer: NodeName, peer_flags: Flags, peer_creation: u32) -> Session {
        Session {
            peer,
            peer_flags: peer_flags.expand(),
            // NAME_ME matters for the handshake only.
            flags: local.flags.negotiate(peer_flags).without(Flags::NAME_ME),
            peer_creation,
        }
    }

    /// Whether both sides are visible, so that each lists the other in `nodes()`.
    pub fn visible(&self) -> bool {
        self.flags.contains(Flags::PUBLISHED)
    }
}

/// Computes the challenge digest: MD5 of the cookie followed by the challenge in decimal. The
/// cookie is an atom, hashed as Latin-1. OTP does not support cookie characters above 255.
pub fn digest(cookie: &str, challenge: u32) -> [u8; 16] {
    let mut md5 = Md5::new();
    let latin1: Option<Vec<u8>> = cookie.chars().map(|c| u8::try_from(c).ok()).collect();
    md5.update(latin1.as_deref().unwrap_or(cookie.as_bytes()));
    md5.update(challenge.to_string().as_bytes());
    md5.finalize().into()
}

/// Compares digests in constant time.
fn digests_match(received: &[u8; 16], expected: &[u8; 16]) -> bool {
    received.ct_eq(expected).into()
}

/// Reads big-endian fields from the front of a message body. Bytes after the last field are
/// ignored, because later versions may append to `send_name` and `challenge`.
struct Fields<'a> {
    message: &'static str,
    body: &'a [u8],
    at: usize,
}

impl<'a> Fields<'a> {
    /// Starts after the tag, which must be `tag`.
    fn after_tag(
        message: &'static str,
        tag: u8,
        body: &'a [u8],
    ) -> Result<Fields<'a>, HandshakeError> {
        match body.first() {
            Some(&found) if found == tag => Ok(Fields {
                message,
                body,
                at: 1,
            }),
            Some(b'n') if tag == b'N' => Err(HandshakeError::OldVersion),
            Some(&found) => Err(HandshakeError::Unexpected {
                message,
                tag: found,
            }),
            None => Err(HandshakeError::Truncated { message, length: 0 }),
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], HandshakeError> {
        let rest = &self.body[self.at..];
        let head = rest.get(..length).ok_or(HandshakeError::Truncated {
            message: self.message,
            length: self.body.len(),
        })?;
        self.at += length;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], HandshakeError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    fn u16(&mut self) -> Result<u16, HandshakeError> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, HandshakeError> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Result<u64, HandshakeError> {
        self.array().map(u64::from_be_bytes)
    }

    /// Reads a 16-bit length and that many bytes.
    fn name(&mut self) -> Result<&'a [u8], HandshakeError> {
        let length = self.u16()?;
        self.take(usize::from(length))
    }

    fn rest(&self) -> &'a [u8] {
        &self.body[self.at..]
    }
}

fn push_name(body: &mut Vec<u8>, name: &str) {
    let length = u16::try_from(name.len()).expect("a node name has at most 255 bytes");
    body.extend_from_slice(&length.to_be_bytes());
    body.extend_from_slice(name.as_bytes());
}
