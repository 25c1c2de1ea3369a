//! Reasons why a handshake fails, and the last message to the peer.

use super::{FrameTooLong, NameError, NodeName};

/// A handshake that failed because of what the peer sent. The socket must be closed, after
/// [`HandshakeError::farewell`] where there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// A message is shorter than its fields.
    #[error("the peer's {message} is cut off after {length} bytes")]
    Truncated {
        /// The message that was expected.
        message: &'static str,
        /// The length of the message in bytes.
        length: usize,
    },
    /// A message with another tag than the expected one.
    #[error(
        "a {message} was expected but the peer sent tag {tag} ('{}'): it does not speak Erlang \
         distribution, or one side uses TLS and the other does not",
        .tag.escape_ascii()
    )]
    Unexpected {
        /// The message that was expected.
        message: &'static str,
        /// The tag that came.
        tag: u8,
    },
    /// A length that no handshake message has.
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
    /// The peer calls itself by our own name.
    #[error("the peer calls itself '{0}', which is this node's own name: give it another name")]
    OwnName(NodeName),
    /// The node that answered has another name than the one that was dialled.
    #[error(
        "'{dialled}' was dialled but '{answered}' answered: the port belongs to another node; if \
         '{dialled}' has a fixed address, correct it"
    )]
    OtherName {
        /// The name that was dialled.
        dialled: NodeName,
        /// The name that answered, with anything but printable ASCII escaped.
        answered: String,
    },
    /// The peer lacks flags that every node since OTP 25 has.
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
    /// The peer asks for a node name, which this node does not give.
    #[error(
        "a peer at '{host}' asks for a node name, which this node does not give: start it with a \
         name of its own"
    )]
    DynamicName {
        /// The host that the peer gave.
        host: String,
    },
    /// The peer answered `not_allowed`.
    #[error(
        "'{peer}' answered not_allowed: its allow list (net_kernel:allow/1) does not contain this \
         node, or it demands flags that this node does not offer; its log says which"
    )]
    NotAllowed {
        /// The peer that refused.
        peer: NodeName,
    },
    /// A status, or the reply to one, that the protocol does not have.
    #[error("the peer sent '{status}', which is no status of the handshake")]
    Status {
        /// The text, with anything but printable ASCII escaped.
        status: String,
    },
    /// The peer could not prove our cookie.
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
    /// Returns the body of the last message for the peer before the socket is closed; `None` where OTP closes without
    /// a message.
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
