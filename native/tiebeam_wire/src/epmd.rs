//! The Erlang Port Mapper Daemon (epmd) protocol, which maps a host's node names to ports.
//!
//! ```text
//! ALIVE2_REQ        'x' port:16 kind:8 protocol:8 highest:16 lowest:16 nlen:16 name elen:16 extra
//!   ALIVE2_X_RESP   'v' result:8 creation:32     (highest >= 6; lasts until the socket closes)
//!   ALIVE2_RESP     'y' result:8 creation:16     (older)
//! PORT_PLEASE2_REQ  'z' name
//!   PORT2_RESP      'w' 0 port:16 kind:8 protocol:8 highest:16 lowest:16 nlen:16 name
//!                   elen:16 extra | 'w' 1
//! NAMES_REQ         'n'       epmdport:32 then lines `name NAME at port PORT`
//! DUMP_REQ          'd'       epmdport:32 then lines for active and former names
//! KILL_REQ          'k'       `OK` or `NO`
//! STOP_REQ          's' name  `STOPPED`, `NOEXIST`, or nothing
//! ```
//!
//! Requests have a 16-bit length prefix. Responses end after their last field, or at EOF.
//!
//! Source: OTP manual, ERTS, *Distribution Protocol*, "EPMD Protocol".

mod request;
mod response;
mod table;
#[cfg(test)]
mod tests;

pub use request::{Entry, Request, RequestError};
pub use response::{
    Alive2Response, NameAndPort, NamesResponse, PortResponse, RESULT_ERROR, ResponseError,
};
pub use table::{Answer, MAX_FORMER, MAX_REGISTRATIONS, Registrations};

/// Default epmd port, which `ERL_EPMD_PORT` overrides.
pub const DEFAULT_PORT: u16 = 4369;

/// Maximum request body size in bytes. A registration needs 13 bytes, a name of up to 255, and an
/// extra field that OTP leaves empty.
pub const MAX_REQUEST: usize = 1536;

/// Maximum response size in bytes, enough to list more nodes than a host runs.
pub const MAX_RESPONSE: usize = 64 * 1024;

/// Maximum length of a registered name, in bytes.
pub const MAX_NAME: usize = 255;

/// Node type of a visible node.
pub const KIND_VISIBLE: u8 = b'M';

/// Node type of a hidden node.
pub const KIND_HIDDEN: u8 = b'H';

/// The distribution protocol and handshake version that this crate implements.
pub const VERSION: u16 = 6;

/// Reads the big-endian fields of a request or response.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(head)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn counted(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.take(usize::from(length))
    }

    /// Reads the fields common to a registration and a lookup response.
    fn entry(&mut self) -> Option<Entry> {
        Some(Entry {
            port: self.u16()?,
            kind: self.u8()?,
            protocol: self.u8()?,
            highest: self.u16()?,
            lowest: self.u16()?,
            name: self.counted()?.to_vec(),
            extra: self.counted()?.to_vec(),
        })
    }
}
