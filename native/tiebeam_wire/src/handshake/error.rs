//! Handshake errors, and the rejection status sent to the peer.

use super::{FrameTooLong, NameError, NodeName};

/// A handshake failure caused by the peer's input. Send [`HandshakeError::farewell`], if any, then
/// close the socket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// A message is truncated.
    #[error("the peer's {message} is cut off after {length} bytes")]
    Truncated {
        /// The message that was expected.
        message: &'static str,
        /// The length of the message in bytes.
        length: usize,
    },
    /// A message has an unexpected tag.
    #[error(
        "a {message} was expected but the peer sent tag {tag} ('{}'): it does not speak Erlang \
         distribution, or one side uses TLS and the other does not",
        .tag.escape_ascii()
    )]
    Unexpected {
        /// The message that was expected.
        message: &'static str,
        /// The received tag.
        tag: u8,
    },
    /// A message exceeds the length limit.
    #[error("{0}")]
    TooLong(FrameTooLong),
    /// The peer speaks version 5 of the handshake.
    #[error(
        "the peer speaks version 5 of the handshake: it must run OTP 25 or later, or a library \
         that speaks version 6"
    )]
    OldVersion,
    /// OTP would not accept the peer's name.
    #[error("the peer's name is refused: {0}")]
    Name(NameError),
    /// The peer has the same name as this node.
    #[error("the peer calls itself '{0}', which is this node's own name: give it another name")]
    OwnName(NodeName),
    /// The peer's name differs from the dialled name.
    #[error(
        "'{dialled}' was dialled but '{answered}' answered: the port belongs to another node; if \
         '{dialled}' has a fixed address, correct it"
    )]
    OtherName {
        /// The name that was dialled.
        dialled: NodeName,
        /// The peer's actual name, with anything but printable ASCII escaped.
        answered: String,
    },
    /// The peer lacks flags that are mandatory since OTP 25.
    #[error(
        "'{peer}' lacks mandatory flags ({}): it must run OTP 25 or later, or a library that \
         offers them",
        .flags.join(", ")
    )]
    MissingFlags {
        /// The peer that lacks them, with anything but printable ASCII escaped.
        peer: String,
        /// The names of the missing flags.
        flags: Vec<&'static str>,
    },
    /// The peer requests a dynamic node name, which this node does not assign.
    #[error(
        "a peer at '{host}' asks for a node name, which this node does not give: start it with a \
         name of its own"
    )]
    DynamicName {
        /// The host that the peer sent.
        host: String,
    },
    /// The peer replied `not_allowed`.
    #[error(
        "'{peer}' answered not_allowed: its allow list (net_kernel:allow/1) does not contain this \
         node, or it demands flags that this node does not offer; its log says which"
    )]
    NotAllowed {
        /// The peer that refused.
        peer: NodeName,
    },
    /// An unknown status or status reply.
    #[error("the peer sent '{status}', which is no status of the handshake")]
    Status {
        /// The text, with anything but printable ASCII escaped.
        status: String,
    },
    /// Cookie mismatch: the peer's digest is invalid.
    #[error(
        "'{peer}' has another cookie: give both nodes the same one (erl -setcookie, \
         ~/.erlang.cookie)"
    )]
    Cookie {
        /// The peer that failed.
        peer: NodeName,
    },
}

impl HandshakeError {
    /// Returns the rejection status to send before closing the socket, or `None` where OTP closes
    /// it silently.
    pub fn farewell(&self) -> Option<&'static [u8]> {
        match self {
            HandshakeError::Name(NameError::Form { .. } | NameError::Character { .. })
            | HandshakeError::OwnName(_) => Some(b"snok"),
            HandshakeError::MissingFlags { .. } | HandshakeError::DynamicName { .. } => {
                Some(b"snot_allowed")
            }
            _ => None,
        }
    }
}

impl From<FrameTooLong> for HandshakeError {
    fn from(error: FrameTooLong) -> HandshakeError {
        HandshakeError::TooLong(error)
    }
}

impl From<NameError> for HandshakeError {
    fn from(error: NameError) -> HandshakeError {
        HandshakeError::Name(error)
    }
}
