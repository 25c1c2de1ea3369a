//! The acceptor's side of the handshake: the side that accepted the TCP connection.

use super::{
    Fields, HandshakeError, Local, MAX_NAME, NameError, NodeName, Session, digest, digests_match,
    name, push_name,
};
use crate::flags::Flags;

/// Handles `send_name`, the initiator's first message, which carries its name and flags. The caller
/// must then consult the peer's slot.
pub fn receive_name(local: Local, body: &[u8]) -> Result<Introduced, HandshakeError> {
    let mut fields = Fields::after_tag("send_name", b'N', body)?;
    let flags = Flags::from_bits(fields.u64()?);
    let creation = fields.u32()?;
    let name = fields.name()?;
    if name.len() > MAX_NAME {
        return Err(NameError::TooLong { length: name.len() }.into());
    }
    let missing = flags.missing(Flags::MANDATORY_25);
    if !missing.is_empty() {
        return Err(HandshakeError::MissingFlags {
            peer: name.escape_ascii().to_string(),
            flags: missing,
        });
    }
    let peer = if flags.contains(Flags::NAME_ME) {
        if !name::is_host(name) {
            let name = name.escape_ascii().to_string();
            return Err(NameError::Form { name }.into());
        }
        Peer::Dynamic {
            host: name.iter().map(|&byte| char::from(byte)).collect(),
        }
    } else {
        let name = NodeName::parse(name)?;
        if name == local.name {
            return Err(HandshakeError::OwnName(name));
        }
        Peer::Named(name)
    };
    Ok(Introduced {
        local,
        peer,
        flags,
        creation,
    })
}

/// The name that an initiator claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// A node with a static name.
    Named(NodeName),
    /// A node that requests a dynamic name (`erl -sname undefined`). It is hidden and does not
    /// listen.
    Dynamic {
        /// The host part that its name must have.
        host: String,
    },
}

/// The state after `send_name` was received: the caller must decide the status.
#[derive(Debug)]
pub struct Introduced {
    local: Local,
    peer: Peer,
    flags: Flags,
    creation: u32,
}

/// A status that rejects the peer's attempt. Close the socket after sending it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcceptorStatus {
    /// We are dialling the peer and our name is greater: it must wait for our connection.
    Nok,
    /// The peer may not connect.
    NotAllowed,
}

/// The peer was admitted. Our challenge follows immediately.
#[derive(Debug)]
pub struct Admitted {
    local: Local,
    peer: NodeName,
    flags: Flags,
    creation: u32,
}

/// `alive` was sent. Awaits confirmation that the peer's attempt is still current.
#[derive(Debug)]
pub struct AwaitStatusReply(Admitted);

/// Our challenge was sent. Awaits the peer's digest.
#[derive(Debug)]
pub struct AwaitReply {
    session: Session,
    challenge: u32,
}

/// The peer is authenticated. Our digest is the final message.
#[derive(Debug)]
pub struct Verified {
    session: Session,
    ack: Vec<u8>,
}

impl AcceptorStatus {
    /// Returns the body of the status message.
    pub fn body(self) -> &'static [u8] {
        match self {
            AcceptorStatus::Nok => b"snok",
            AcceptorStatus::NotAllowed => b"snot_allowed",
        }
    }
}

impl Introduced {
    /// The name that the initiator claims, not yet authenticated.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Admits a named peer with status `ok`, or `ok_simultaneous` if our outgoing attempt was
    /// abandoned.
    ///
    /// # Errors
    ///
    /// [`HandshakeError::DynamicName`] if the peer requests a name; see [`Introduced::named`].
    pub fn ok(self, simultaneous: bool) -> Result<(Admitted, &'static [u8]), HandshakeError> {
        let status: &[u8] = if simultaneous {
            b"sok_simultaneous"
        } else {
            b"sok"
        };
        Ok((self.admitted()?, status))
    }

    /// Replies `alive` to an already connected peer, which must confirm its attempt.
    ///
    /// # Errors
    ///
    /// [`HandshakeError::DynamicName`] if the peer requests a name.
    pub fn alive(self) -> Result<(AwaitStatusReply, &'static [u8]), HandshakeError> {
        Ok((AwaitStatusReply(self.admitted()?), b"salive"))
    }

    /// Assigns a dynamic `name` and `creation` to the peer. Also returns the body of the `named:`
    /// status.
    pub fn named(self, name: NodeName, creation: u32) -> (Admitted, Vec<u8>) {
        let mut status = b"snamed:".to_vec();
        push_name(&mut status, name.as_str());
        status.extend_from_slice(&creation.to_be_bytes());
        let mut local = self.local;
        // The initiator uses the negotiated flags. Without this one it would treat the new name as
        // its old one, and crash.
        local.flags = local.flags.with(Flags::NAME_ME);
        let admitted = Admitted {
            local,
            peer: name,
            // The peer must be hidden: it does not listen, so other nodes could not connect to it.
            flags: self.flags.without(Flags::PUBLISHED),
            creation,
        };
        (admitted, status)
    }

    fn admitted(self) -> Result<Admitted, HandshakeError> {
        match self.peer {
            Peer::Named(peer) => Ok(Admitted {
                local: self.local,
                peer,
                flags: self.flags,
                creation: self.creation,
            }),
            Peer::Dynamic { host } => Err(HandshakeError::DynamicName { host }),
        }
    }
}

impl AwaitStatusReply {
    /// Handles the peer's `true` or `false`. Returns `None` if it abandons the attempt.
    pub fn reply(self, body: &[u8]) -> Result<Option<Admitted>, HandshakeError> {
        match Fields::after_tag("status reply", b's', body)?.rest() {
            b"true" => Ok(Some(self.0)),
            b"false" => Ok(None),
            other => Err(HandshakeError::Status {
                status: other.escape_ascii().to_string(),
            }),
        }
    }
}

impl Admitted {
    /// Returns the body of our challenge. `challenge` must be a fresh, unpredictable random number.
    pub fn challenge(self, challenge: u32) -> (AwaitReply, Vec<u8>) {
        let mut body = vec![b'N'];
        body.extend_from_slice(&self.local.flags.bits().to_be_bytes());
        body.extend_from_slice(&challenge.to_be_bytes());
        body.extend_from_slice(&self.local.creation.to_be_bytes());
        push_name(&mut body, self.local.name.as_str());
        let session = Session::new(&self.local, self.peer, self.flags, self.creation);
        (AwaitReply { session, challenge }, body)
    }
}

impl AwaitReply {
    /// The peer being authenticated, whose cookie [`AwaitReply::reply`] needs.
    pub fn peer(&self) -> &NodeName {
        &self.session.peer
    }

    /// Verifies the peer's digest and reads its challenge.
    pub fn reply(self, body: &[u8], cookie: &str) -> Result<Verified, HandshakeError> {
        let mut fields = Fields::after_tag("challenge_reply", b'r', body)?;
        let peer_challenge = fields.u32()?;
        let proof = fields.array()?;
        if !digests_match(&proof, &digest(cookie, self.challenge)) {
            return Err(HandshakeError::Cookie {
                peer: self.session.peer,
            });
        }
        let mut ack = vec![b'a'];
        ack.extend_from_slice(&digest(cookie, peer_challenge));
        Ok(Verified {
            session: self.session,
            ack,
        })
    }
}

impl Verified {
    /// The authenticated peer.
    pub fn peer(&self) -> &NodeName {
        &self.session.peer
    }

    /// Returns the session and the body of `challenge_ack`, the final message. Before sending it,
    /// close any older connection to this peer and complete its nodedown. Bytes after the peer's
    /// reply are distribution frames.
    pub fn ack(self) -> (Session, Vec<u8>) {
        (self.session, self.ack)
    }
}
