//! Encodes the value that a method returns.

use serde::Serialize;
use tiebeam_wire::encode::{InlineAtoms, write_integer, write_tuple};
use tiebeam_wire::value::{Error, Serializer, encode_within, to_term_within};

use super::frame::{Kind, Packet};
use super::invocation::Failure;
use crate::term::{Atom, Term};

/// Maximum nesting depth of a reply. Serializing recurses, and a thread's stack is 2 MiB.
const MAX_DEPTH: usize = 1024;

/// The first byte of an encoded term.
const VERSION: u8 = 131;

/// The encoded atom `ok`.
const OK: &[u8] = b"\x77\x02ok";

/// The form in which a caller needs its reply.
#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Term,
    /// A packet for the call with this ID, written without building a term.
    Packet(i64),
}

/// A reply, or an item of a stream.
pub struct Reply(pub(super) Body);

pub(super) enum Body {
    Term(Term),
    Packet(Packet),
}

impl From<Term> for Reply {
    fn from(term: Term) -> Self {
        Self(Body::Term(term))
    }
}

impl Reply {
    pub(super) fn encode<T: Serialize>(value: &T, format: Format) -> Result<Self, Failure> {
        let body = match format {
            Format::Term => to_term_within(value, MAX_DEPTH).map(Body::Term),
            Format::Packet(call) => {
                let mut packet = Packet::with_capacity(256);
                packet
                    .push_with(Kind::Call, call, |out| write(call, value, out))
                    .map(|()| Body::Packet(packet))
            }
        };
        body.map(Self)
            .map_err(|error| match error.message().starts_with("nested deeper") {
                true => Failure::TooDeep(MAX_DEPTH),
                false => Failure::BadReply(error.to_string()),
            })
    }

    /// Returns the term of a call whose format is [`Format::Term`], such as a stream.
    pub fn into_term(self) -> Result<Term, Failure> {
        match self.0 {
            Body::Term(term) => Ok(term),
            Body::Packet(_) => Err(Failure::BadReply("the reply is not a term".to_owned())),
        }
    }
}

/// Writes `{id, :ok, value, layouts | nil}`.
fn write<T: Serialize>(call: i64, value: &T, out: &mut Vec<u8>) -> Result<(), Error> {
    out.push(VERSION);
    write_tuple(4, out);
    write_integer(call, out);
    out.extend_from_slice(OK);
    let layouts = encode_within(value, MAX_DEPTH, out)?.map(|layouts| {
        let atoms = |fields: Vec<_>| fields.into_iter().map(Atom::of).collect::<Vec<_>>();
        let layouts = layouts.into_iter();
        Vec::from_iter(layouts.map(|(module, fields)| (Atom::of(module), atoms(fields))))
    });
    layouts.serialize(&mut Serializer::new(out, &mut InlineAtoms))
}
