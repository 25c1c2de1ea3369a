//! epmd responses.

use super::{Entry, Fields, MAX_RESPONSE};

/// Result code of a failed registration. The only cause that epmd reports is a name in use.
pub const RESULT_ERROR: u8 = 1;

/// ALIVE2_X_RESP or ALIVE2_RESP: the registration response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alive2Response {
    /// Registered. The creation has 16 bits if epmd is older than OTP 23.
    Ok {
        /// The creation, which distinguishes this node from earlier ones of the same name.
        creation: u32,
    },
    /// Registration failed because the name is in use.
    Error {
        /// The result byte.
        result: u8,
    },
}

/// PORT2_RESP: the lookup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortResponse {
    /// The node.
    Found(Entry),
    /// No node of that name is registered.
    Unknown,
}

/// The response to NAMES_REQ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamesResponse {
    /// The port that epmd listens on.
    pub epmd_port: u32,
    /// The nodes, in epmd's order.
    pub nodes: Vec<NameAndPort>,
}

/// One line of the response to NAMES_REQ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameAndPort {
    /// The name without `@` and host; bytes that are not UTF-8 are replaced.
    pub name: String,
    /// The port on which the node listens.
    pub port: u16,
}

/// An invalid epmd response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The response is truncated.
    #[error("response truncated after {length} bytes")]
    Truncated {
        /// Bytes received.
        length: usize,
    },
    /// The response starts with an unexpected tag.
    #[error(
        "unexpected response tag '{}': the server on this port is not epmd",
        .tag.escape_ascii()
    )]
    Unexpected {
        /// The byte.
        tag: u8,
    },
    /// The response is longer than [`MAX_RESPONSE`].
    #[error("response exceeds {MAX_RESPONSE} bytes: the server on this port is not epmd")]
    TooLong,
    /// A line of the response to NAMES_REQ is malformed.
    #[error("invalid response line '{line}': the server on this port is not epmd")]
    Line {
        /// The line, with anything but printable ASCII escaped.
        line: String,
    },
}

impl Alive2Response {
    /// Encodes the response. The creation has 32 bits if the node's `highest` version is at least
    /// 6, and 16 otherwise.
    pub fn encode(self, highest: u16) -> Vec<u8> {
        // OTP's epmd sends 99 in place of a creation.
        let (result, creation) = match self {
            Alive2Response::Ok { creation } => (0, creation),
            Alive2Response::Error { result } => (result, 99),
        };
        let mut out = Vec::with_capacity(6);
        if highest >= 6 {
            out.extend_from_slice(&[b'v', result]);
            out.extend_from_slice(&creation.to_be_bytes());
        } else {
            out.extend_from_slice(&[b'y', result]);
            out.extend_from_slice(&(creation as u16).to_be_bytes());
        }
        out
    }

    /// Decodes the bytes received so far, or returns `None` if they are incomplete. The stream
    /// remains open after this response.
    pub fn decode(received: &[u8]) -> Result<Option<Alive2Response>, ResponseError> {
        let mut fields = Fields(received);
        let Some(tag) = fields.u8() else {
            return Ok(None);
        };
        let result = fields.u8();
        let creation = match tag {
            b'v' => fields.u32(),
            b'y' => fields.u16().map(u32::from),
            tag => return Err(ResponseError::Unexpected { tag }),
        };
        Ok(match (result, creation) {
            (Some(0), Some(creation)) => Some(Alive2Response::Ok { creation }),
            (Some(result), Some(_)) => Some(Alive2Response::Error { result }),
            _ => None,
        })
    }
}

impl PortResponse {
    /// Encodes the response, after which the stream is closed.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            PortResponse::Found(entry) => {
                let mut out = vec![b'w', 0];
                entry.encode_into(&mut out);
                out
            }
            PortResponse::Unknown => vec![b'w', RESULT_ERROR],
        }
    }

    /// Decodes the complete response, after EOF.
    pub fn decode(received: &[u8]) -> Result<PortResponse, ResponseError> {
        let truncated = ResponseError::Truncated {
            length: received.len(),
        };
        match received {
            [b'w', 0, entry @ ..] => Fields(entry)
                .entry()
                .map(PortResponse::Found)
                .ok_or(truncated),
            [b'w', _, ..] => Ok(PortResponse::Unknown),
            [] | [b'w'] => Err(truncated),
            [tag, ..] => Err(ResponseError::Unexpected { tag: *tag }),
        }
    }
}

impl NamesResponse {
    /// Decodes the complete response, after EOF.
    pub fn decode(received: &[u8]) -> Result<NamesResponse, ResponseError> {
        if received.len() > MAX_RESPONSE {
            return Err(ResponseError::TooLong);
        }
        let mut fields = Fields(received);
        let epmd_port = fields.u32().ok_or(ResponseError::Truncated {
            length: received.len(),
        })?;
        let nodes = fields
            .0
            .split(|&byte| byte == b'\n')
            .filter(|line| !line.is_empty())
            .map(|line| {
                name_and_port(line).ok_or_else(|| ResponseError::Line {
                    line: line.escape_ascii().to_string(),
                })
            })
            .collect::<Result<_, _>>()?;
        Ok(NamesResponse { epmd_port, nodes })
    }
}

/// Parses `name NAME at port PORT`. A name may contain spaces, because epmd accepts any bytes.
fn name_and_port(line: &[u8]) -> Option<NameAndPort> {
    let line = String::from_utf8_lossy(line);
    let (name, port) = line.strip_prefix("name ")?.rsplit_once(" at port ")?;
    Some(NameAndPort {
        name: name.to_owned(),
        port: port.trim_end().parse().ok()?,
    })
}
