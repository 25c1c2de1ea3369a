//! Deserializer input: encoded terms, or a term in memory.
//!
//! Both yield the same sequence of heads, so the result does not depend on the input kind. Binaries
//! in a term are borrowed.

use std::borrow::Cow;
use std::cell::Cell;
use std::slice;

use crate::decode::{Decoder, Head, Limits, tag};
use crate::error::{DecodeError, DecodeErrorKind};
use crate::term::{Opaque, Term};

thread_local! {
    /// The number of bytes that this thread's reads have decoded as terms. It wraps around.
    pub(super) static TREE_BYTES: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Debug)]
pub(super) enum Input<'de> {
    Bytes(Decoder<'de>),
    Term(Walk<'de>),
}

/// A saved input position, from which the term there can be read again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Position<'de> {
    Offset(usize),
    Term(&'de Term),
    /// The start of these bytes, which are not part of the decoder's input.
    Encoded(&'de [u8]),
    /// An element of a string.
    Byte(&'de u8),
}

impl Position<'_> {
    /// A number that differs between the terms of one input.
    #[inline]
    pub(super) fn address(self) -> usize {
        match self {
            Self::Offset(offset) => offset,
            Self::Term(term) => std::ptr::from_ref(term).addr(),
            Self::Encoded(bytes) => bytes.as_ptr().addr(),
            Self::Byte(byte) => std::ptr::from_ref(byte).addr(),
        }
    }
}

/// The encodings of the integers from 0 to 255.
static BYTES: [[u8; 2]; 256] = {
    let mut bytes = [[tag::SMALL_INTEGER, 0]; 256];
    let mut byte = 0;
    while byte < 256 {
        bytes[byte][1] = byte as u8;
        byte += 1;
    }
    bytes
};

/// A point to which the input can return while it reads the term that starts there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Checkpoint<'de> {
    /// The offset in a decoder.
    offset: usize,
    /// The height of a traversal's stack, and the terms on top of it.
    height: usize,
    terms: &'de [Term],
}

impl<'de> Input<'de> {
    pub(super) fn term(term: &'de Term) -> Self {
        Self::Term(Walk(vec![Pending::Terms(slice::from_ref(term))]))
    }

    pub(super) fn byte(byte: u8) -> Self {
        Self::encoded(&BYTES[usize::from(byte)])
    }

    pub(super) fn encoded(bytes: &'de [u8]) -> Self {
        let decoder = Decoder::from_slice(bytes, &Limits::DEFAULT);
        Self::Term(Walk(vec![Pending::Bytes(Box::new(decoder))]))
    }

    /// Returns the decoder. It is empty for an in-memory term, a case that the public API cannot
    /// reach.
    pub(super) fn into_decoder(self) -> Decoder<'de> {
        match self {
            Self::Bytes(decoder) => decoder,
            Self::Term(_) => Decoder::from_slice(&[], &Limits::DEFAULT),
        }
    }

    /// Reads the start of the next term. A term that is [`Head::Other`] stays unread.
    pub(super) fn head(&mut self) -> Result<Head<'de>, DecodeError> {
        match self {
            Self::Bytes(decoder) => decoder.head(),
            Self::Term(walk) => walk.head(),
        }
    }

    /// Returns the start of the next term without consuming it.
    pub(super) fn peek(&mut self) -> Result<Head<'de>, DecodeError> {
        match self {
            Self::Bytes(decoder) => peek(decoder),
            Self::Term(walk) => walk.peek(),
        }
    }

    /// Skips the next term.
    pub(super) fn skip(&mut self) -> Result<(), DecodeError> {
        match self {
            Self::Bytes(decoder) => decoder.skip(),
            Self::Term(walk) => walk.read_term(|_| Ok(()), Decoder::skip),
        }
    }

    /// Reads the entire next term.
    pub(super) fn read_term(&mut self) -> Result<Term, DecodeError> {
        match self {
            Self::Bytes(decoder) => {
                let start = decoder.position();
                let term = decoder.term()?;
                TREE_BYTES.set(TREE_BYTES.get().wrapping_add(decoder.position() - start));
                Ok(term)
            }
            Self::Term(walk) => walk.read_term(|term| Ok(term.clone()), Decoder::term),
        }
    }

    /// Checks that no terms are left.
    pub(super) fn finish(&self) -> Result<(), DecodeError> {
        match self {
            Self::Bytes(decoder) => decoder.end(),
            Self::Term(walk) if walk.0.iter().all(Pending::is_done) => Ok(()),
            Self::Term(walk) => Err(walk.error(DecodeErrorKind::Expected("the end of the term"))),
        }
    }

    /// Creates an error at the current position.
    pub(super) fn error(&self, kind: DecodeErrorKind) -> DecodeError {
        match self {
            Self::Bytes(decoder) => decoder.error(kind),
            Self::Term(walk) => walk.error(kind),
        }
    }

    /// The position of the next term.
    #[inline]
    pub(super) fn position(&mut self) -> Position<'de> {
        match self {
            Self::Bytes(decoder) => Position::Offset(decoder.position()),
            Self::Term(walk) => match walk.next() {
                Some(Pending::Terms([term, ..])) => Position::Term(term),
                Some(Pending::Bytes(decoder)) => Position::Encoded(decoder.rest()),
                _ => Position::Encoded(&[]),
            },
        }
    }

    #[inline]
    pub(super) fn checkpoint(&mut self) -> Checkpoint<'de> {
        let (offset, terms, height) = match self {
            Self::Bytes(decoder) => (decoder.position(), &[][..], 0),
            Self::Term(walk) => match walk.next() {
                Some(Pending::Terms(terms)) => (0, *terms, walk.0.len()),
                Some(Pending::Bytes(decoder)) => (decoder.position(), &[][..], walk.0.len()),
                None => (0, &[][..], 0),
            },
        };
        Checkpoint {
            offset,
            height,
            terms,
        }
    }

    /// Whether nothing has been consumed since the checkpoint.
    #[inline]
    pub(super) fn is_at(&self, checkpoint: Checkpoint<'de>) -> bool {
        match self {
            Self::Bytes(decoder) => decoder.position() == checkpoint.offset,
            Self::Term(walk) if walk.0.len() != checkpoint.height => false,
            Self::Term(walk) => match walk.0.last() {
                Some(Pending::Terms(terms)) => terms.len() == checkpoint.terms.len(),
                Some(Pending::Bytes(decoder)) => decoder.position() == checkpoint.offset,
                None => false,
            },
        }
    }

    #[inline]
    pub(super) fn rewind(&mut self, checkpoint: Checkpoint<'de>) {
        match self {
            Self::Bytes(decoder) => decoder.rewind(checkpoint.offset),
            Self::Term(walk) => {
                walk.0.truncate(checkpoint.height);
                match walk.0.last_mut() {
                    Some(Pending::Terms(terms)) => *terms = checkpoint.terms,
                    Some(Pending::Bytes(decoder)) => decoder.rewind(checkpoint.offset),
                    None => {}
                }
            }
        }
    }

    /// Returns an input that starts at a saved position.
    pub(super) fn at(&self, position: Position<'de>) -> Self {
        match position {
            Position::Offset(at) => {
                let mut decoder = self.clone().into_decoder();
                decoder.rewind(at);
                Self::Bytes(decoder)
            }
            Position::Term(term) => Self::term(term),
            Position::Encoded(bytes) => Self::encoded(bytes),
            Position::Byte(byte) => Self::byte(*byte),
        }
    }

    /// Converts a saved position to one that any input can return to.
    pub(super) fn detach(&self, position: Position<'de>) -> Position<'de> {
        match position {
            Position::Offset(_) => Position::Encoded(self.at(position).into_decoder().rest()),
            position => position,
        }
    }

    /// Returns the head of the term at a saved position.
    pub(super) fn head_at(&self, position: Position<'de>) -> Option<Head<'de>> {
        match position {
            Position::Term(term) if !matches!(term, Term::Opaque(_)) => head_of(term),
            Position::Byte(byte) => Some(Head::Integer((*byte).into())),
            position => self.at(position).head().ok(),
        }
    }

    /// Returns the text of the atom or the string at a saved position.
    pub(super) fn name_at(&self, position: Position<'de>) -> Option<Cow<'de, str>> {
        match self.head_at(position)? {
            Head::Atom(text) => Some(text),
            Head::Binary(bytes) => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
            _ => None,
        }
    }
}

fn peek<'de>(decoder: &mut Decoder<'de>) -> Result<Head<'de>, DecodeError> {
    let at = decoder.position();
    let head = decoder.head();
    decoder.rewind(at);
    head
}

/// A term traversal: a stack of the unread parts.
#[derive(Clone, Debug)]
pub(super) struct Walk<'de>(Vec<Pending<'de>>);

#[derive(Clone, Debug)]
enum Pending<'de> {
    Terms(&'de [Term]),
    /// An opaque, still encoded part.
    Bytes(Box<Decoder<'de>>),
}

impl Pending<'_> {
    fn is_done(&self) -> bool {
        match self {
            Self::Terms(terms) => terms.is_empty(),
            Self::Bytes(decoder) => decoder.remaining() == 0,
        }
    }
}

/// The tail of a proper list.
static NIL: Term = Term::List(Vec::new());

impl<'de> Walk<'de> {
    /// The part that holds the next term.
    fn next(&mut self) -> Option<&mut Pending<'de>> {
        while let Some(lookahead) = self.0.last() {
            if !lookahead.is_done() {
                break;
            }
            self.0.pop();
        }
        self.0.last_mut()
    }

    fn head(&mut self) -> Result<Head<'de>, DecodeError> {
        let terms = match self.next() {
            None => return Err(self.error(DecodeErrorKind::Truncated)),
            Some(Pending::Bytes(decoder)) => return decoder.head(),
            Some(Pending::Terms(terms)) => terms,
        };
        let term = &terms[0];
        let head = head_of(term);
        if !matches!(head, Some(Head::Other(_))) {
            *terms = &terms[1..];
            self.enter(term);
        }
        match head {
            Some(head) => Ok(head),
            None => self.head(),
        }
    }

    fn peek(&mut self) -> Result<Head<'de>, DecodeError> {
        let term = match self.next() {
            None => return Err(self.error(DecodeErrorKind::Truncated)),
            Some(Pending::Bytes(decoder)) => return peek(decoder),
            Some(Pending::Terms(terms)) => &terms[0],
        };
        match (head_of(term), term) {
            (None, Term::Opaque(opaque)) => decoder_of(opaque).head(),
            (head, _) => Ok(head.unwrap_or(Head::Other("a term"))),
        }
    }

    /// Pushes a term's contents onto the stack.
    fn enter(&mut self, term: &'de Term) {
        match term {
            Term::Tuple(elements) => self.0.push(Pending::Terms(elements)),
            Term::Map(map) => self.0.push(Pending::Terms(&map.0)),
            Term::List(elements) if !elements.is_empty() => {
                self.0.push(Pending::Terms(slice::from_ref(&NIL)));
                self.0.push(Pending::Terms(elements));
            }
            Term::Improper(list) => {
                self.0.push(Pending::Terms(slice::from_ref(&list.tail)));
                self.0.push(Pending::Terms(&list.elements));
            }
            Term::Opaque(opaque) => self.0.push(Pending::Bytes(Box::new(decoder_of(opaque)))),
            _ => {}
        }
    }

    /// Reads the entire next term.
    fn read_term<T>(
        &mut self,
        read: impl FnOnce(&'de Term) -> Result<T, DecodeError>,
        decode: impl FnOnce(&mut Decoder<'de>) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        match self.next() {
            None => Err(self.error(DecodeErrorKind::Truncated)),
            Some(Pending::Bytes(decoder)) => decode(decoder),
            Some(Pending::Terms(terms)) => {
                let term = &terms[0];
                *terms = &terms[1..];
                read(term)
            }
        }
    }

    /// A term in memory has no offsets.
    fn error(&self, kind: DecodeErrorKind) -> DecodeError {
        DecodeError { kind, at: 0 }
    }
}

fn decoder_of(opaque: &Opaque) -> Decoder<'_> {
    Decoder::new(opaque.bytes(), 0, &Limits::DEFAULT)
}

/// Returns a term's head, or `None` for an opaque term. Terms without a serde equivalent are
/// described as in [`Decoder::head`].
fn head_of(term: &Term) -> Option<Head<'_>> {
    Some(match term {
        Term::Integer(integer) => Head::Integer(*integer),
        Term::Big(integer) => Head::Big((**integer).clone()),
        Term::Float(float) => Head::Float(*float),
        Term::Atom(atom) => Head::Atom(atom.as_str().into()),
        Term::Binary(bytes) => Head::Binary(bytes),
        Term::Tuple(elements) => Head::Tuple(elements.len()),
        Term::List(elements) if elements.is_empty() => Head::Nil,
        Term::List(elements) => Head::List(elements.len()),
        Term::Improper(list) => Head::List(list.elements.len()),
        Term::Map(map) => Head::Map(map.len()),
        Term::Pid(_) => Head::Other("a pid"),
        Term::Port(_) => Head::Other("a port"),
        Term::Reference(_) => Head::Other("a reference"),
        Term::Fun(_) | Term::Export(_) => Head::Other("a fun"),
        Term::BitString(_) => Head::Other("a bit string"),
        Term::Opaque(_) => return None,
    })
}
