//! Handshake errors, and the rejection status sent to the peer.

use super::{FrameTooLong, NameError, NodeName};

/// A handshake failure caused by the peer's input. Send [`HandshakeError::farewell`], if any, then
/// close the socket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// A message is truncated.
    #[error("truncated {message} from the peer: {length} bytes")]
    Truncated {
        /// The message that was expected.
        message: &'static str,
        /// The length of the message in bytes.
        length: usize,
    },
    /// A message has an unexpected tag.
    #[error(
        "unexpected tag {tag} ('{}') instead of {message}: the peer does not speak Erlang \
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
        "unsupported handshake version 5: the peer must run OTP 25 or later, or a library that \
         supports version 6"
    )]
    OldVersion,
    /// OTP would not accept the peer's name.
    #[error("invalid peer name: {0}")]
    Name(NameError),
    /// The peer has the same name as this node.
    #[error("duplicate node name: the peer uses this node's own name '{0}'; rename it")]
    OwnName(NodeName),
    /// The peer's name differs from the dialled name.
    #[error(
        "node name mismatch: dialled '{dialled}' but the port belongs to '{answered}'; if \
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
        "cannot assign a dynamic node name to the peer at '{host}'; start it with a static name"
    )]
    DynamicName {
        /// The host that the peer sent.
        host: String,
    },
    /// The peer replied `not_allowed`.
    #[error(
        "connection rejected by '{peer}' (not_allowed): its allow list (net_kernel:allow/1) does \
         not contain this node, or it requires flags that this node does not offer; check its log"
    )]
    NotAllowed {
        /// The peer that refused.
        peer: NodeName,
    },
    /// An unknown status or status reply.
    #[error("invalid handshake status '{status}' from the peer")]
    Status {
        /// The text, with anything but printable ASCII escaped.
        status: String,
    },
    /// Cookie mismatch: the peer's digest is invalid.
    #[error(
        "cookie mismatch with '{peer}'; use the same cookie on both nodes (erl -setcookie, \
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
    #[doc(alias = "rejection_status")]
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
