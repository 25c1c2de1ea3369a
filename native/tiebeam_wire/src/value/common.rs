//! Fast paths for the encodings that make up most typed data. They read the bytes without building
//! a [`Head`](crate::decode::Head), and return `None`, without consuming anything, for all other
//! input.

use super::input::Input;
use crate::decode::tag;

impl<'de> Input<'de> {
    /// Lets `parse` take a value from the front of the unread bytes.
    #[inline(always)]
    fn take<T>(&mut self, parse: impl FnOnce(&'de [u8]) -> Option<(T, &'de [u8])>) -> Option<T> {
        let Self::Bytes(decoder) = self else {
            return None;
        };
        let unread = decoder.rest();
        let (value, rest) = parse(unread)?;
        decoder.rewind(decoder.position() + unread.len() - rest.len());
        Some(value)
    }

    /// Reads an integer of at most 32 bits.
    #[inline]
    pub(super) fn integer(&mut self) -> Option<i32> {
        self.take(|bytes| match bytes {
            [tag::SMALL_INTEGER, byte, rest @ ..] => Some((i32::from(*byte), rest)),
            [tag::INTEGER, a, b, c, d, rest @ ..] => {
                Some((i32::from_be_bytes([*a, *b, *c, *d]), rest))
            }
            _ => None,
        })
    }

    #[inline]
    pub(super) fn binary(&mut self) -> Option<&'de [u8]> {
        self.take(|bytes| {
            let (len, rest) = header(tag::BINARY, bytes)?;
            rest.split_at_checked(len)
        })
    }

    /// Reads the length of a list.
    #[inline]
    pub(super) fn list(&mut self) -> Option<usize> {
        self.take(|bytes| header(tag::LIST, bytes).filter(|(len, rest)| *len <= rest.len()))
    }

    /// Reads the arity of a tuple.
    #[inline]
    pub(super) fn tuple(&mut self) -> Option<usize> {
        self.take(|bytes| match bytes {
            [tag::SMALL_TUPLE, arity, rest @ ..] => Some((usize::from(*arity), rest)),
            _ => header(tag::LARGE_TUPLE, bytes),
        })
    }

    /// Reads the number of pairs in a map.
    #[inline]
    pub(super) fn map(&mut self) -> Option<usize> {
        self.take(|bytes| header(tag::MAP, bytes).filter(|(len, rest)| *len <= rest.len() / 2))
    }

    #[inline]
    pub(super) fn nil(&mut self) -> Option<()> {
        self.take(|bytes| Some(((), bytes.strip_prefix(&[tag::NIL])?)))
    }

    /// Reads an atom that is one of these names, so its text needs no validation.
    #[inline]
    pub(super) fn name(&mut self, names: &[&'static str]) -> Option<&'static str> {
        self.take(|bytes| {
            let (text, rest) = atom(bytes)?;
            Some((*names.iter().find(|name| name.as_bytes() == text)?, rest))
        })
    }

    /// Reads a key and a value that are these atoms.
    #[inline]
    pub(super) fn pair(&mut self, key: &str, value: &str) -> Option<()> {
        self.take(|bytes| {
            let (_, rest) = atom(bytes).filter(|(text, _)| *text == key.as_bytes())?;
            let (_, rest) = atom(rest).filter(|(text, _)| *text == value.as_bytes())?;
            Some(((), rest))
        })
    }
}

#[inline(always)]
fn header(tag: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (len, rest) = bytes.strip_prefix(&[tag])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*len) as usize, rest))
}

/// Before OTP 26, `term_to_binary` writes Latin-1 atoms, which equal their UTF-8 only if ASCII.
#[inline(always)]
fn atom(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [tag::SMALL_ATOM_UTF8, len, rest @ ..] => rest.split_at_checked(usize::from(*len)),
        [tag::ATOM, 0, len, rest @ ..] => rest
            .split_at_checked(usize::from(*len))
            .filter(|(text, _)| text.is_ascii()),
        _ => None,
    }
}
