//! Checks that a term may stay encoded where a tree would otherwise stand for it.
//!
//! A term passes only if decoding it would succeed and leave nothing opaque. The scan knows the
//! encodings that make up typed data, and gives up at any other, so the tree decoder remains the
//! only source of errors.

use super::{Decoder, Limits, tag};
use crate::atom::{Atom, digest};
use crate::term::REFERENCE_WORDS_MAX;

/// Maximum nesting depth. The scan recurses, and no typed read of such a term reaches
/// [`DEPTH_MAX`](crate::value::DEPTH_MAX), whose error names an offset.
const MAX_DEPTH: usize = 48;

/// Maximum number of keys that are compared pairwise. More are sorted.
const FEW_KEYS: usize = 32;

/// What a scan has found.
pub(crate) struct Outline {
    /// The size of the term in bytes.
    pub(crate) len: usize,
    /// The number of its terms, including itself.
    pub(crate) terms: usize,
    /// The offsets of its atoms and its strings (lists of bytes), in order.
    pub(crate) marks: Vec<u32>,
}

/// Scans the term at the start of `data`, whose atom references point into `atoms`.
pub(crate) fn scan(data: &[u8], atoms: &[Atom]) -> Option<Outline> {
    u32::try_from(data.len()).ok()?;
    let mut scan = Scan {
        len: data.len(),
        atoms,
        terms: 1,
        marks: Vec::with_capacity(128),
        keys: Vec::with_capacity(FEW_KEYS),
    };
    let rest = scan.term(data, 0)?;
    Some(Outline {
        len: data.len() - rest.len(),
        terms: scan.terms,
        marks: scan.marks,
    })
}

/// Each method takes the unread bytes, and returns those after its term.
struct Scan<'a> {
    len: usize,
    atoms: &'a [Atom],
    terms: usize,
    marks: Vec<u32>,
    /// The fingerprints of the keys so far of the open maps.
    keys: Vec<u64>,
}

impl<'a> Scan<'a> {
    #[inline(always)]
    fn term(&mut self, bytes: &'a [u8], depth: usize) -> Option<&'a [u8]> {
        match bytes {
            [tag::SMALL_INTEGER, _, rest @ ..] => Some(rest),
            [tag::INTEGER, _, _, _, _, rest @ ..] => Some(rest),
            [tag::ATOM_CACHE_REF | tag::SMALL_ATOM_UTF8, ..] => Some(self.atom(bytes)?.1),
            [tag::BINARY, rest @ ..] => Some(binary(rest)?.1),
            [tag::NIL, rest @ ..] => Some(rest),
            _ => self.other(bytes, depth),
        }
    }

    fn other(&mut self, bytes: &'a [u8], depth: usize) -> Option<&'a [u8]> {
        match bytes {
            [tag::MAP, rest @ ..] => {
                let (pairs, rest) = length(rest)?;
                self.map(rest, pairs, depth)
            }
            [tag::SMALL_TUPLE, arity, rest @ ..] => self.elements(rest, usize::from(*arity), depth),
            [tag::LARGE_TUPLE, rest @ ..] => {
                let (arity, rest) = length(rest)?;
                self.elements(rest, arity, depth)
            }
            [tag::LIST, rest @ ..] => {
                let (len, rest) = length(rest).filter(|(len, _)| *len > 0)?;
                match self.elements(rest, len, depth)? {
                    // A tree joins such a tail to the list.
                    [tag::LIST | tag::STRING, ..] => None,
                    tail => self.term(tail, depth + 1),
                }
            }
            [tag::STRING, high, low, rest @ ..] => {
                let len = usize::from(u16::from_be_bytes([*high, *low]));
                self.enter(len, depth).filter(|()| len > 0)?;
                self.mark(bytes);
                rest.get(len..)
            }
            [tag::NEW_FLOAT, rest @ ..] => {
                let (float, rest) = rest.split_first_chunk()?;
                f64::from_be_bytes(*float).is_finite().then_some(rest)
            }
            [tag::SMALL_BIG, len, _sign, rest @ ..] => rest.get(usize::from(*len)..),
            [tag::NEW_PID, rest @ ..] => self.atom(rest)?.1.get(12..),
            [tag::NEWER_REFERENCE, 0, words, rest @ ..] => {
                let words = usize::from(*words);
                let rest = self.atom(rest)?.1.get(4 + 4 * words..)?;
                (1..=REFERENCE_WORDS_MAX).contains(&words).then_some(rest)
            }
            _ => None,
        }
    }

    /// Counts the terms of a container against the limits.
    #[inline]
    fn enter(&mut self, terms: usize, depth: usize) -> Option<()> {
        self.terms = self.terms.checked_add(terms)?;
        (depth < MAX_DEPTH && self.terms <= Limits::DEFAULT.terms).then_some(())
    }

    #[inline(always)]
    fn mark(&mut self, bytes: &[u8]) {
        self.marks.push((self.len - bytes.len()) as u32);
    }

    /// Also returns the atom's text.
    #[inline(always)]
    fn atom(&mut self, bytes: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        self.mark(bytes);
        match bytes {
            [tag::ATOM_CACHE_REF, index, rest @ ..] => {
                Some((self.atoms.get(usize::from(*index))?.as_bytes(), rest))
            }
            [tag::SMALL_ATOM_UTF8, len, rest @ ..] => rest
                .split_at_checked(usize::from(*len))
                .filter(|(text, _)| text.is_ascii() || str::from_utf8(text).is_ok()),
            _ => None,
        }
    }

    fn elements(&mut self, mut bytes: &'a [u8], len: usize, depth: usize) -> Option<&'a [u8]> {
        self.enter(len, depth)?;
        for _ in 0..len {
            bytes = self.term(bytes, depth + 1)?;
        }
        Some(bytes)
    }

    /// Gives up if two keys may be equal.
    fn map(&mut self, mut bytes: &'a [u8], pairs: usize, depth: usize) -> Option<&'a [u8]> {
        self.enter(pairs.checked_mul(2)?, depth)?;
        let first = self.keys.len();
        for _ in 0..pairs {
            let (key, value) = self.key(bytes)?;
            self.keys.push(key);
            bytes = self.term(value, depth + 1)?;
        }
        let keys = &mut self.keys[first..];
        let are_distinct = if keys.len() <= FEW_KEYS {
            (1..keys.len()).all(|index| keys[..index].iter().all(|key| *key != keys[index]))
        } else {
            keys.sort_unstable();
            keys.windows(2).all(|pair| pair[0] != pair[1])
        };
        self.keys.truncate(first);
        are_distinct.then_some(bytes)
    }

    /// Also returns a fingerprint, which is the same for all encodings of a key.
    #[inline(always)]
    fn key(&mut self, bytes: &'a [u8]) -> Option<(u64, &'a [u8])> {
        match bytes {
            [tag::ATOM_CACHE_REF | tag::SMALL_ATOM_UTF8, ..] => {
                let (text, rest) = self.atom(bytes)?;
                Some((fingerprint(tag::ATOM, text), rest))
            }
            [tag::BINARY, rest @ ..] => {
                let (text, rest) = binary(rest)?;
                Some((fingerprint(tag::BINARY, text), rest))
            }
            _ => integer_key(bytes),
        }
    }
}

fn integer_key(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let [tag::SMALL_INTEGER | tag::INTEGER | tag::SMALL_BIG, ..] = bytes else {
        return None;
    };
    let mut decoder = Decoder::from_slice(bytes, &Limits::DEFAULT);
    let integer = decoder.integer().ok()?.to_le_bytes();
    Some((fingerprint(tag::INTEGER, &integer), decoder.rest()))
}

#[inline(always)]
fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*len) as usize, rest))
}

#[inline(always)]
fn binary(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = length(bytes)?;
    rest.split_at_checked(len)
}

/// A forged collision only sends the forger's own term to the tree decoder.
#[inline(always)]
fn fingerprint(kind: u8, bytes: &[u8]) -> u64 {
    let mix = |hash: u64| hash.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
    let mut hash = mix((bytes.len() as u64) << 8 | u64::from(kind));
    // The digest covers the last eight bytes.
    for word in bytes[..bytes.len().saturating_sub(1)].as_chunks().0 {
        hash = mix(hash ^ u64::from_le_bytes(*word));
    }
    hash ^ digest(bytes)
}
