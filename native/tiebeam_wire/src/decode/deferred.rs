//! Leaves a large request or reply encoded, so that its receiver can read a Rust value from it
//! without a term tree.
//!
//! Only the envelopes around such a *deferred* term are decoded. The term itself is validated and
//! copied into an [`Opaque`]. The copy keeps no receive buffer alive, and has its atoms inline and
//! its strings as lists, so a type sees exactly what it would see in the tree. Binaries are
//! copied out of it, because one that a server keeps would otherwise pin the whole copy.

use std::borrow::Cow;

use super::scan::{Outline, scan};
use super::{Backoff, Decoder, Head, Limits, tag};
use crate::atom::Atom;
use crate::control::Control;
use crate::encode::{InlineAtoms, header};
use crate::opaque::{Form, MIN_ENCODED_BYTES};
use crate::splice::{Inliner, append_prefix};
use crate::term::{Opaque, Term};

/// The tags of Tiebeam's envelopes: tuples of four that end with a request.
const ENVELOPES: [&str; 5] = [
    "$tiebeam_call",
    "$tiebeam_cast",
    "ring_call",
    "ring_cast",
    "$tiebeam_message",
];

/// Maximum number of them around one request: that of a gate or a ring, and a version.
const MAX_ENVELOPES: usize = 2;

/// A term larger than one fragment has a buffer of its own, which the binaries of a tree share. It
/// is only copied if it has a term for every so many bytes.
const MAX_BYTES_PER_TERM: usize = 256;

/// Maximum average growth of a term in the copy, in bytes. It keeps the copy smaller than the tree.
const MAX_GROWTH_PER_TERM: usize = 24;

/// A deferred term is within the default limits, and may be read any number of times.
static VALIDATED: Limits = Limits {
    terms: usize::MAX,
    ..Limits::DEFAULT
};

impl<'a> Decoder<'a> {
    /// Reads a call, a cast or the reply to an alias, and defers its content. Returns `None` if the
    /// message must be decoded as a tree.
    pub(crate) fn deferring(&self, control: &Control, backoff: Backoff) -> Option<Term> {
        let mut decoder = Self {
            // The envelope's binaries must not share the receive buffer either.
            owner: None,
            shared: None,
            ..self.clone()
        };
        let is_reply = matches!(control, Control::AliasSend { .. });
        let arity = match decoder.tagged_tuple() {
            _ if is_reply => 2,
            Some((3, tag)) if tag == "$gen_call" => 3,
            Some((2, tag)) if tag == "$gen_cast" => 2,
            _ => return None,
        };
        let mut message = decoder.all_but_last(arity)?;
        // A caller looks inside `{error, Reason}` before it reads the reply as its type.
        if is_reply && matches!(decoder.tagged_tuple(), Some((2, tag)) if tag == "error") {
            return None;
        }
        message.push(decoder.content(MAX_ENVELOPES, backoff)?);
        Some(Term::Tuple(message))
    }

    /// The arity and the tag of the next term.
    fn tagged_tuple(&self) -> Option<(usize, Cow<'a, str>)> {
        let mut decoder = self.clone();
        match (decoder.tuple().ok()?, decoder.head().ok()?) {
            (arity, Head::Atom(tag)) => Some((arity, tag)),
            _ => None,
        }
    }

    fn all_but_last(&mut self, arity: usize) -> Option<Vec<Term>> {
        self.tuple().ok().filter(|found| *found == arity)?;
        let mut elements = Vec::with_capacity(arity);
        for _ in 1..arity {
            elements.push(self.plain().ok()?);
        }
        Some(elements)
    }

    fn content(&mut self, envelopes: usize, backoff: Backoff) -> Option<Term> {
        match self.tagged_tuple() {
            Some((4, tag)) if envelopes > 0 && ENVELOPES.contains(&&*tag) => {
                let mut envelope = self.all_but_last(4)?;
                envelope.push(self.content(envelopes - 1, backoff)?);
                Some(Term::Tuple(envelope))
            }
            _ => self.defer(backoff).map(Term::Opaque),
        }
    }

    fn defer(&self, backoff: Backoff) -> Option<Opaque> {
        let outline = scan(self.rest(), self.atoms)?;
        let Outline { len, terms, .. } = outline;
        let max_len = crate::fragment::FRAGMENT_BYTES.max(terms * MAX_BYTES_PER_TERM);
        if len > max_len || terms > self.terms {
            return None;
        }
        let copy = normalized(&self.rest()[..len], &outline, self.atoms)?;
        Some(Opaque::with_form(copy.into(), Form::Deferred(backoff)))
    }

    /// Whether the rest of the message is worth deferring.
    pub(crate) fn is_large(&self) -> bool {
        self.remaining() >= MIN_ENCODED_BYTES
    }
}

/// Copies a scanned term into a buffer of its exact size, with inline atoms and without strings.
fn normalized(term: &[u8], outline: &Outline, atoms: &[Atom]) -> Option<Vec<u8>> {
    let marks = || outline.marks.iter().map(|at| *at as usize);
    let growth: usize = marks()
        .map(|at| match &term[at..] {
            [tag::ATOM_CACHE_REF, index, ..] => InlineAtoms::len(&atoms[usize::from(*index)]) - 2,
            [tag::STRING, high, low, ..] => usize::from(u16::from_be_bytes([*high, *low])) + 3,
            _ => 0,
        })
        .fold(0, usize::saturating_add);
    if growth > outline.terms * MAX_GROWTH_PER_TERM {
        return None;
    }
    let inliner = Inliner::new(atoms);
    let mut out = Vec::with_capacity(term.len() + growth);
    let mut copied = 0;
    for at in marks() {
        append_prefix(&mut out, &term[copied..], at - copied);
        copied = match &term[at..] {
            [tag::ATOM_CACHE_REF, index, ..] => {
                inliner.write(*index, &mut out);
                at + 2
            }
            [tag::STRING, high, low, rest @ ..] => {
                let len = usize::from(u16::from_be_bytes([*high, *low]));
                header(tag::LIST, len, &mut out);
                out.extend(rest[..len].iter().flat_map(|it| [tag::SMALL_INTEGER, *it]));
                out.push(tag::NIL);
                at + 3 + len
            }
            _ => at,
        };
    }
    out.extend_from_slice(&term[copied..]);
    debug_assert_eq!(out.len(), term.len() + growth);
    Some(out)
}

impl Term {
    /// Whether this is a term that [`next_deferring`](crate::frame::FrameDecoder::next_deferring)
    /// has left encoded. [`from_term`](crate::value::from_term) reads it without a tree.
    #[doc(hidden)]
    pub fn is_deferred(&self) -> bool {
        self.deferred_decoder().is_some()
    }

    /// Decodes the deferred term, if this is one or is an envelope around one.
    #[doc(hidden)]
    pub fn decode_deferred(&mut self) {
        let mut term = self;
        while let Self::Tuple(elements) = term {
            let Some(last) = elements.last_mut() else {
                return;
            };
            term = last;
        }
        // The scan has ruled out an error.
        if let Some(Ok(tree)) = term.deferred_decoder().map(|mut decoder| decoder.term()) {
            term.record_read(true);
            *term = tree;
        }
    }

    /// Reports whether most of this deferred term has become a tree.
    pub(crate) fn record_read(&self, is_tree: bool) {
        if let Self::Opaque(opaque) = self
            && let Form::Deferred(backoff) = opaque.form()
        {
            backoff.record(is_tree);
        }
    }

    pub(crate) fn deferred_decoder(&self) -> Option<Decoder<'_>> {
        match self {
            Self::Opaque(opaque) if matches!(opaque.form(), Form::Deferred(_)) => {
                Some(Decoder::from_slice(opaque.bytes(), &VALIDATED))
            }
            _ => None,
        }
    }
}
