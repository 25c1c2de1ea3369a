//! Requests that nodes and tools send to epmd.

use super::{Fields, KIND_HIDDEN, KIND_VISIBLE, MAX_NAME, MAX_REQUEST, VERSION};

/// A node's epmd registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The node name without `@` and host. epmd does not validate its characters.
    pub name: Vec<u8>,
    /// The port on which the node listens.
    pub port: u16,
    /// The node type: [`KIND_VISIBLE`], [`KIND_HIDDEN`], or a library-specific value.
    pub kind: u8,
    /// The transport; 0 is TCP over IPv4.
    pub protocol: u8,
    /// Highest version of the distribution protocol.
    pub highest: u16,
    /// Lowest version of the distribution protocol.
    pub lowest: u16,
    /// Opaque bytes, which epmd returns unchanged.
    pub extra: Vec<u8>,
}

/// A request to epmd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// ALIVE2_REQ: registers a node for as long as the socket is open.
    Alive2(Entry),
    /// PORT_PLEASE2_REQ: looks up the named node's port.
    PortPlease2(Vec<u8>),
    /// NAMES_REQ: names and ports of all nodes.
    Names,
    /// DUMP_REQ: a human-readable list of current and former registrations.
    Dump,
    /// KILL_REQ: asks epmd to exit.
    Kill,
    /// STOP_REQ: unregisters the named node.
    Stop(Vec<u8>),
}

/// An invalid request, on which epmd closes the socket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// An empty request.
    #[error("empty epmd request")]
    Empty,
    /// A request longer than [`MAX_REQUEST`].
    #[error("epmd request too large: {length} bytes, the limit is {MAX_REQUEST}")]
    TooLong {
        /// The declared length, in bytes.
        length: usize,
    },
    /// A truncated request.
    #[error("truncated epmd request '{}'", .tag.escape_ascii())]
    Truncated {
        /// The request's tag.
        tag: u8,
    },
    /// An unknown request tag.
    #[error("unknown epmd request tag '{}'", .tag.escape_ascii())]
    Unknown {
        /// The tag.
        tag: u8,
    },
}

impl Entry {
    /// Creates an entry with this crate's protocol version.
    ///
    /// # Panics
    ///
    /// If `name` is longer than [`MAX_NAME`] bytes. A [`NodeName`](crate::handshake::NodeName)
    /// never is.
    pub fn new(name: &str, port: u16, hidden: bool) -> Entry {
        assert!(name.len() <= MAX_NAME, "name of {} bytes", name.len());
        Entry {
            name: name.as_bytes().to_vec(),
            port,
            kind: if hidden { KIND_HIDDEN } else { KIND_VISIBLE },
            protocol: 0,
            highest: VERSION,
            lowest: VERSION,
            extra: Vec::new(),
        }
    }

    /// Whether this crate and the node share a version of the protocol.
    pub fn is_compatible(&self) -> bool {
        (self.lowest..=self.highest).contains(&VERSION)
    }

    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.port.to_be_bytes());
        out.push(self.kind);
        out.push(self.protocol);
        out.extend_from_slice(&self.highest.to_be_bytes());
        out.extend_from_slice(&self.lowest.to_be_bytes());
        for field in [&self.name, &self.extra] {
            out.extend_from_slice(&(field.len() as u16).to_be_bytes());
            out.extend_from_slice(field);
        }
    }
}

impl Request {
    /// Encodes the request with its length prefix.
    ///
    /// # Panics
    ///
    /// If the request is longer than [`MAX_REQUEST`].
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![0, 0];
        match self {
            Request::Alive2(entry) => {
                out.push(b'x');
                entry.encode_into(&mut out);
            }
            Request::PortPlease2(name) => {
                out.push(b'z');
                out.extend_from_slice(name);
            }
            Request::Names => out.push(b'n'),
            Request::Dump => out.push(b'd'),
            Request::Kill => out.push(b'k'),
            Request::Stop(name) => {
                out.push(b's');
                out.extend_from_slice(name);
            }
        }
        let length = out.len() - 2;
        assert!(length <= MAX_REQUEST, "request of {length} bytes");
        out[..2].copy_from_slice(&(length as u16).to_be_bytes());
        out
    }

    /// Decodes and validates a request's length prefix.
    pub fn length(prefix: [u8; 2]) -> Result<usize, RequestError> {
        match usize::from(u16::from_be_bytes(prefix)) {
            0 => Err(RequestError::Empty),
            length if length > MAX_REQUEST => Err(RequestError::TooLong { length }),
            length => Ok(length),
        }
    }

    /// Decodes a request body, without its length prefix.
    pub fn decode(body: &[u8]) -> Result<Request, RequestError> {
        let (&tag, rest) = body.split_first().ok_or(RequestError::Empty)?;
        match tag {
            b'x' => Fields(rest)
                .entry()
                .map(Request::Alive2)
                .ok_or(RequestError::Truncated { tag }),
            b'z' => Ok(Request::PortPlease2(rest.to_vec())),
            b'n' => Ok(Request::Names),
            b'd' => Ok(Request::Dump),
            b'k' => Ok(Request::Kill),
            b's' => Ok(Request::Stop(rest.to_vec())),
            tag => Err(RequestError::Unknown { tag }),
        }
    }
}
