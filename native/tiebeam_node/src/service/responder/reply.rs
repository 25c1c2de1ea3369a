//! Encodes the value that a method returns.

use bytes::Bytes;
use serde::Serialize;
use tiebeam_wire::decode::{Decoder, Limits};
use tiebeam_wire::encode::{InlineAtoms, write_integer, write_term, write_tuple};
use tiebeam_wire::value::{Error, Layout, Serializer, encode_rows, encode_within, to_term_within};

use crate::service::channel::frame::{Kind, Packet, Rows};
use crate::service::invocation::Failure;
use crate::term::{Atom, Term};

/// Maximum nesting depth of a reply, because serializing recurses.
const MAX_DEPTH: usize = 1024;

/// The first byte of an encoded term.
const VERSION: u8 = 131;

/// The tag of an atom whose length is one byte.
const SMALL_ATOM: u8 = 119;

/// The form in which a caller needs its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    Term,
    /// A packet for the call with this ID, written without building a term.
    Packet(i64, Rows),
    /// The bytes of a stream's item, for a [`Batch`](super::batch::Batch).
    Item,
}

/// A reply, or an item of a stream.
pub struct Reply(pub(crate) Body);

pub(crate) enum Body {
    Term(Term),
    Packet(Packet),
    Item(Vec<u8>, Layouts),
}

/// The structs in an encoded value, if all are known.
type Layouts = Option<Vec<Layout>>;

impl From<Term> for Reply {
    fn from(term: Term) -> Self {
        Self(Body::Term(term))
    }
}

impl Reply {
    pub(crate) fn encode<T: Serialize>(value: &T, format: Format) -> Result<Self, Failure> {
        let body = match format {
            Format::Term => to_term_within(value, MAX_DEPTH).map(Body::Term),
            Format::Packet(call, rows) => {
                let mut packet = Packet::with_capacity(256);
                packet
                    .push_with(Kind::Call, call, |out| write_result(call, value, rows, out))
                    .map(|()| Body::Packet(packet))
            }
            Format::Item => {
                let mut bytes = Vec::with_capacity(128);
                encode_within(value, MAX_DEPTH, &mut bytes)
                    .map(|layouts| Body::Item(bytes, layouts))
            }
        };
        body.map(Self)
            .map_err(|error| match error.message().starts_with("nested deeper") {
                true => Failure::TooDeep(MAX_DEPTH),
                false => Failure::BadReply(error.to_string()),
            })
    }

    /// Returns the term of a call whose format is not [`Format::Packet`], such as a stream.
    pub fn into_term(self) -> Result<Term, Failure> {
        match self.0 {
            Body::Term(term) => Ok(term),
            Body::Item(bytes, _) => Decoder::new(&Bytes::from(bytes), 0, &Limits::DEFAULT)
                .term()
                .map_err(|error| Failure::BadReply(error.to_string())),
            Body::Packet(_) => Err(Failure::BadReply("the reply is not a term".to_owned())),
        }
    }
}

/// Writes `{id, :ok, value, layouts | nil}`, with the shapes as a fifth element if it has rows.
fn write_result<T: Serialize>(
    call: i64,
    value: &T,
    rows: Rows,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    // The arity follows the version and the tuple's tag.
    let (arity_at, mut shapes) = (out.len() + 2, Vec::new());
    write_reply(call, "ok", out, |out| {
        let layouts;
        (layouts, shapes) = encode_rows(value, MAX_DEPTH, rows != Rows::Nowhere, out)?;
        Ok(layouts)
    })?;
    if !shapes.is_empty() {
        out[arity_at] += 1;
        write_term(&Term::List(shapes), out, &mut InlineAtoms);
    }
    Ok(())
}

/// Writes `{id, tag, value, layouts | nil}`.
pub(crate) fn write_reply(
    call: i64,
    tag: &'static str,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>) -> Result<Layouts, Error>,
) -> Result<(), Error> {
    out.push(VERSION);
    write_tuple(4, out);
    write_integer(call, out);
    out.extend([SMALL_ATOM, tag.len() as u8]);
    out.extend_from_slice(tag.as_bytes());
    let layouts = value(out)?.map(|layouts| {
        let atoms = |fields: Vec<_>| fields.into_iter().map(Atom::of).collect::<Vec<_>>();
        let layouts = layouts.into_iter();
        Vec::from_iter(layouts.map(|(module, fields)| (Atom::of(module), atoms(fields))))
    });
    layouts.serialize(&mut Serializer::new(out, &mut InlineAtoms))
}
