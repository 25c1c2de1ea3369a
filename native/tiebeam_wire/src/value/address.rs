//! Reads IP addresses, socket addresses and UUIDs from their text, bytes and tuples.
//!
//! These types ask whether the format is human-readable, and then read either text or bytes. The
//! deserializer answers according to the next term.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;

use serde::de::value::{SeqDeserializer, StrDeserializer};
use serde::de::{self, Deserialize, DeserializeSeed, Visitor};

use super::buffer::trace::Guard;
use super::{Deserializer, Error, from_term};
use crate::decode::Head;
use crate::{Term, elixir};

/// Maximum length of the text of an address or a UUID.
const TEXT_MAX: usize = 80;

/// Whether this is the text of an address or a UUID.
pub(super) fn is_text(bytes: &[u8]) -> bool {
    let text = std::str::from_utf8(&bytes[..bytes.len().min(TEXT_MAX + 1)]).unwrap_or_default();
    text.parse::<IpAddr>().is_ok() || text.parse::<SocketAddr>().is_ok() || uuid(text).is_some()
}

/// Parses the forms of a UUID that the `uuid` crate reads.
fn uuid(text: &str) -> Option<elixir::Uuid> {
    if text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let value = u128::from_str_radix(text, 16).ok()?;
        return Some(elixir::Uuid::from_bytes(value.to_be_bytes()));
    }
    let braced = || text.strip_prefix('{')?.strip_suffix('}');
    let inner = text.strip_prefix("urn:uuid:").or_else(braced);
    inner.unwrap_or(text).parse().ok()
}

/// Whether bytes that could be an address or a UUID are more likely to be other text.
fn is_printable(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| (b' '..=b'~').contains(byte))
}

/// The bytes of a UUID, if the term is a binary or a tuple of them.
pub(crate) fn uuid_bytes(term: &Term) -> Option<[u8; 16]> {
    match term {
        Term::Binary(bytes) if !is_printable(bytes) => bytes[..].try_into().ok(),
        Term::Tuple(_) => from_term(term).ok(),
        _ => None,
    }
}

impl<'de> Deserializer<'de> {
    /// Whether the next term is the text of an address or a UUID.
    pub(super) fn has_address_text(&self) -> bool {
        let mut input = self.input.clone();
        let position = input.position();
        self.asked_at.store(position.address(), Ordering::Relaxed);
        match input.peek() {
            Ok(Head::Binary(text) | Head::String(text)) => is_text(text),
            Ok(Head::Atom(text)) => is_text(text.as_bytes()),
            Ok(Head::List(..=TEXT_MAX)) => {
                let _guard = Guard::suspend();
                let text = String::deserialize(&mut Self::with(input.at(position)));
                text.is_ok_and(|text| is_text(text.as_bytes()))
            }
            _ => false,
        }
    }

    /// Whether the next term is a printable string or charlist.
    fn has_printable(&mut self) -> bool {
        match self.input.peek() {
            Ok(Head::Binary(bytes) | Head::String(bytes)) => is_printable(bytes),
            Ok(Head::List(_)) => {
                let (_guard, position) = (Guard::suspend(), self.input.position());
                let text = String::deserialize(&mut Self::with(self.input.at(position)));
                text.is_ok_and(|text| is_printable(text.as_bytes()))
            }
            _ => false,
        }
    }

    /// Whether the type that reads the next term has asked if the format is human-readable.
    fn was_asked(&mut self) -> bool {
        *self.asked_at.get_mut() == self.input.position().address()
    }

    /// Returns the octets of the next term, if an address of `len` octets is being read from a
    /// tuple of words or a binary.
    pub(super) fn octets(&mut self, len: usize) -> Result<Option<Vec<u8>>, Error> {
        if !matches!(len, 4 | 16) || !self.was_asked() {
            return Ok(None);
        }
        match self.input.peek()? {
            _ if self.has_printable() => {
                Err(Error::shape("expected an IP address, found another string"))
            }
            Head::Tuple(8) if len == 16 => {
                let words = <[u16; 8]>::deserialize(self)?;
                Ok(Some(words.into_iter().flat_map(u16::to_be_bytes).collect()))
            }
            _ => Ok(None),
        }
    }

    /// Returns the bytes of the next term, if a UUID is being read from a tuple.
    pub(super) fn uuid_bytes(
        &mut self,
        expected: &dyn de::Expected,
    ) -> Result<Option<[u8; 16]>, Error> {
        if !self.was_asked() || !super::expects(expected, UUID) {
            return Ok(None);
        }
        match self.input.peek()? {
            _ if self.has_printable() => Err(Error::shape("expected a UUID, found another string")),
            Head::Tuple(16) => <[u8; 16]>::deserialize(self).map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the variant of serde's `IpAddr` or `SocketAddr` enum that the next term is the
    /// content of, if it has no tag.
    pub(super) fn address_variant(&mut self, name: &str) -> Result<Option<&'static str>, Error> {
        let mut input = self.input.clone();
        let head = match (name, input.head()?) {
            ("SocketAddr", Head::Tuple(2)) => input.head()?,
            ("IpAddr", head) => head,
            _ => return Ok(None),
        };
        Ok(match head {
            Head::Tuple(4) | Head::Binary([_, _, _, _]) => Some("V4"),
            Head::Tuple(8 | 16) => Some("V6"),
            Head::Binary(bytes) if bytes.len() == 16 => Some("V6"),
            _ => None,
        })
    }
}

pub(super) fn visit_octets<'de, V: Visitor<'de>>(
    octets: Vec<u8>,
    visitor: V,
) -> Result<V::Value, Error> {
    visitor.visit_seq(SeqDeserializer::new(octets.into_iter()))
}

/// Presents the next term as the content of the variant with this name.
pub(super) struct Address<'s, 'de>(
    pub(super) &'static str,
    pub(super) &'s mut Deserializer<'de>,
);

impl<'de> de::EnumAccess<'de> for Address<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((
            seed.deserialize(StrDeserializer::<Error>::new(self.0))?,
            self,
        ))
    }
}

impl<'de> de::VariantAccess<'de> for Address<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(Error::shape("expected an atom, found an address"))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.1)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.1, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.tuple_variant(fields.len(), visitor)
    }
}

/// What `uuid::Uuid` expects of a binary format.
const UUID: &str = "a 16 byte array";

/// Reads what a `uuid::Uuid` reads.
pub(super) struct Uuid(pub(super) elixir::Uuid);

impl<'de> Deserialize<'de> for Uuid {
    fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;

        impl Visitor<'_> for Forms {
            type Value = Uuid;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(UUID)
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Uuid, E> {
                uuid(text)
                    .map(Uuid)
                    .ok_or_else(|| E::custom("invalid UUID"))
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Uuid, E> {
                let bytes = bytes.try_into().map_err(E::custom)?;
                Ok(Uuid(elixir::Uuid::from_bytes(bytes)))
            }
        }

        match deserializer.is_human_readable() {
            true => deserializer.deserialize_str(Forms),
            false => deserializer.deserialize_bytes(Forms),
        }
    }
}
