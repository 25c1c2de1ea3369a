//! The framing of the channel. `Tiebeam.RustService.Channel.Frame` is the other side.
//!
//! A packet is `<<size::32, frames::binary>>`, and a frame is
//! `<<reports_start::1, rows::2, kind::5, call::64, size::32, term::binary>>`. The header lets the
//! VM route a frame without decoding its term.

use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes};
use serde::ser::Error as _;
use tiebeam_wire::value::{Error, encode_into};

use crate::term::Term;

/// Size of a frame without its term.
pub(crate) const HEADER: usize = 13;

/// Asks for `{:started, id}`, which a large request always gets.
const REPORTS_START: u8 = 0x80;

const KIND_MASK: u8 = 0x1F;

/// Maximum size of an outgoing term. The VM cannot read a packet of twice that size.
const MAX_TERM: usize = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A message for the dispatcher, or the final reply to a call.
    Call = 0,
    Items = 1,
    Control = 2,
    Log = 3,
    ErrorLog = 4,
    /// A call whose arguments are decoded straight into their types.
    Request = 5,
    /// A part of a large frame. See [`parts`](super::parts).
    Part = 6,
    /// Like `Request`, for a stream whose items are sent in batches.
    Stream = 7,
}

/// Where the structs of a request's call may be rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rows {
    Nowhere,
    Reply,
    ArgumentsAndReply,
}

#[derive(Debug)]
pub(crate) struct Frame {
    /// One of the kinds that the VM sends: any but `Items` and the logs.
    pub(crate) kind: Kind,
    pub(crate) call: i64,
    pub(crate) reports_start: bool,
    pub(crate) rows: Rows,
    pub(crate) term: Bytes,
}

/// An outgoing packet.
#[derive(Default)]
pub(crate) struct Packet(Vec<u8>);

impl Packet {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// A packet of one frame.
    pub(crate) fn of(kind: Kind, call: i64, term: &Term) -> Result<Self, String> {
        let mut packet = Self::default();
        packet.push(kind, call, term).map(|()| packet)
    }

    /// Appends a frame. On error, the packet is unchanged.
    pub(crate) fn push(&mut self, kind: Kind, call: i64, term: &Term) -> Result<(), String> {
        self.push_with(kind, call, |out| encode_into(term, out))
            .map_err(|error| error.to_string())
    }

    /// Like [`Packet::push`], for a term that `encode` appends.
    pub(crate) fn push_with(
        &mut self,
        kind: Kind,
        call: i64,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let out = &mut self.0;
        let before = out.len();
        out.resize(before.max(4), 0);
        out.push(kind as u8);
        out.extend(call.to_be_bytes());
        out.extend([0; 4]);
        let start = out.len();
        let error = match encode(out).map(|()| out.len() - start) {
            Ok(size @ ..=MAX_TERM) => {
                out[start - 4..start].copy_from_slice(&(size as u32).to_be_bytes());
                self.update_size();
                return Ok(());
            }
            Ok(size) => Error::custom(format!(
                "{size} bytes exceed the limit of {} GiB",
                MAX_TERM >> 30
            )),
            Err(error) => error,
        };
        out.truncate(before);
        Err(error)
    }

    /// Appends the frames of a packet that is not empty.
    pub(crate) fn append(&mut self, other: Self) {
        if self.0.is_empty() && other.0.len() > self.0.capacity() {
            *self = other;
        } else {
            self.0.resize(self.0.len().max(4), 0);
            self.0.extend_from_slice(other.frames());
            self.update_size();
        }
    }

    fn update_size(&mut self) {
        let size = self.0.len() as u32 - 4;
        self.0[..4].copy_from_slice(&size.to_be_bytes());
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The frames of a packet that is not empty.
    pub(crate) fn frames(&self) -> &[u8] {
        &self.0[4..]
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
        self.0.shrink_to(2 << 20);
    }
}

/// The start of a packet whose only frame is a part of this size.
pub(crate) fn part_header(call: i64, size: usize) -> [u8; 4 + HEADER] {
    let mut header = [0; 4 + HEADER];
    let mut out = &mut header[..];
    out.put_u32((HEADER + size) as u32);
    out.put_u8(Kind::Part as u8);
    out.put_i64(call);
    out.put_u32(size as u32);
    header
}

#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) call: i64,
    pub(crate) reports_start: bool,
    pub(crate) rows: Rows,
    /// The size of the term.
    pub(crate) size: usize,
}

impl Header {
    pub(crate) fn read(input: &mut impl Read) -> io::Result<Self> {
        let mut header = [0; HEADER];
        input.read_exact(&mut header)?;
        let mut header = &header[..];
        let first = header.get_u8();
        let kind = match first & KIND_MASK {
            kind if kind == Kind::Request as u8 => Kind::Request,
            kind if kind == Kind::Part as u8 => Kind::Part,
            kind if kind == Kind::Stream as u8 => Kind::Stream,
            kind if kind == Kind::Control as u8 => Kind::Control,
            _ => Kind::Call,
        };
        let (call, size) = (header.get_i64(), header.get_u32() as usize);
        Ok(Self {
            kind,
            call,
            reports_start: first & REPORTS_START != 0,
            rows: match (first >> 5) & 0b11 {
                0b10 => Rows::Reply,
                0b11 => Rows::ArgumentsAndReply,
                _ => Rows::Nowhere,
            },
            size,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::channel::parts::tests::read;

    fn packet() -> Packet {
        let mut packet = Packet::default();
        packet.push(Kind::Call, 7, &"tea".into()).unwrap();
        packet
            .push(Kind::Call, 8, &Term::Float(f64::NAN))
            .unwrap_err();
        let mut other = Packet::default();
        other.push(Kind::Control, 0, &Term::atom("ping")).unwrap();
        packet.append(other);
        packet
    }

    #[test]
    fn invalid_term_leaves_other_frames_intact() {
        let expected = [
            (Kind::Call, 7, Some("tea".into())),
            (Kind::Control, 0, Some(Term::atom("ping"))),
        ];
        assert_eq!(read(packet().bytes()).unwrap(), expected);
    }

    #[test]
    fn truncated_packet_is_error() {
        let bytes = packet().0;
        assert!((1..bytes.len()).all(|end| read(&bytes[..end]).is_err()));
    }

    #[test]
    fn fuzz_service_frames() {
        let seeds = [packet().0, packet().0.repeat(3)];
        tiebeam_fuzz::damage("service frames", &seeds, |input| {
            assert!(read(input).map_or(0, |frames| frames.len()) <= input.len() / HEADER);
        });
    }
}
