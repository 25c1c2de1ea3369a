//! Deserializer input: encoded terms, or a term in memory.
//!
//! Both yield the same sequence of heads, so the result does not depend on the input kind. Binaries
//! in a term are borrowed.

use std::slice;

use crate::decode::{Decoder, Head, Limits};
use crate::error::{DecodeError, DecodeErrorKind};
use crate::term::{Opaque, Term};

#[derive(Clone, Debug)]
pub(super) enum Input<'de> {
    Bytes(Decoder<'de>),
    Term(Walk<'de>),
}

/// A saved input position, revisited to build an error message.
#[derive(Clone, Copy, Debug)]
pub(super) enum Position<'de> {
    Start,
    Offset(usize),
    Term(&'de Term),
}

impl<'de> Input<'de> {
    pub(super) fn term(term: &'de Term) -> Self {
        Self::Term(Walk(vec![Pending::Terms(slice::from_ref(term))]))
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
            Self::Bytes(decoder) => decoder.term(),
            Self::Term(walk) => walk.read_term(|term| Ok(term.clone()), Decoder::term),
        }
    }

    /// Whether the next term is an improper list. Scans the whole list.
    pub(super) fn is_improper(&mut self) -> Result<bool, DecodeError> {
        let mut lookahead = self.clone();
        let mut remaining = match lookahead.head()? {
            Head::List(len) => len,
            _ => return Ok(false),
        };
        loop {
            for _ in 0..remaining {
                lookahead.skip()?;
            }
            match lookahead.head()? {
                Head::List(len) => remaining = len,
                Head::Nil | Head::String(_) => return Ok(false),
                _ => return Ok(true),
            }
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
    pub(super) fn position(&mut self) -> Position<'de> {
        match self {
            Self::Bytes(decoder) => Position::Offset(decoder.position()),
            Self::Term(walk) => match walk.next() {
                Some(Pending::Terms([term, ..])) => Position::Term(term),
                _ => Position::Start,
            },
        }
    }

    /// Returns the head of the term at a saved position.
    pub(super) fn head_at(&self, position: Position<'de>) -> Option<Head<'de>> {
        match (self, position) {
            (Self::Bytes(decoder), Position::Offset(at)) => {
                let mut decoder = decoder.clone();
                decoder.rewind(at);
                decoder.head().ok()
            }
            (_, Position::Term(term)) => Self::term(term).head().ok(),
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
