//! The reader, writer and error type shared by all codecs in this crate.
//!
//! All integers are unsigned and big-endian. A reader never allocates, and copying what it returns
//! costs no more than the input size.
//!
//! The smallest functions are `#[inline]`, because the NIF is built without optimisation across
//! codegen units.

#[cfg(test)]
pub(crate) mod tests;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use crate::identity::{MAX_NODE_NAME_BYTES, NodeName};

/// Concatenates slices. Short ones need one allocation, and no copy per byte as from an iterator.
#[inline]
pub(crate) fn concat(parts: &[&[u8]]) -> Arc<[u8]> {
    let (mut buffer, mut end) = ([0; 128], 0);
    for part in parts {
        let Some(space) = buffer.get_mut(end..end + part.len()) else {
            return parts.concat().into();
        };
        space.copy_from_slice(part);
        end += part.len();
    }
    buffer[..end].into()
}

/// A decoding error and its byte offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DecodeError {
    pub(crate) kind: ErrorKind,
    pub(crate) at: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    Short,
    Trailing,
    Version {
        found: u8,
        known: u8,
    },
    Unknown {
        field: &'static str,
        value: u8,
    },
    Limit {
        field: &'static str,
        count: usize,
        limit: usize,
    },
    /// Any other error, with a description.
    Invalid(&'static str),
}

impl DecodeError {
    /// Offset of the first invalid byte.
    pub const fn at(&self) -> usize {
        self.at
    }

    /// A tag that this version does not know.
    pub(crate) const fn unknown_tag(value: u8, at: usize) -> Self {
        let kind = ErrorKind::Unknown {
            field: "tag",
            value,
        };
        Self { kind, at }
    }

    /// Wraps an error from another engine's codec.
    pub const fn foreign(reason: &'static str) -> Self {
        Self {
            kind: ErrorKind::Invalid(reason),
            at: 0,
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ErrorKind::Short => f.write_str("unexpected end of input"),
            ErrorKind::Trailing => f.write_str("trailing bytes"),
            ErrorKind::Version { found, known } => write!(
                f,
                "unsupported version {found}, expected {known}; run the same release on both \
                 nodes"
            ),
            ErrorKind::Unknown { field, value } => {
                write!(f, "unknown {field} {value}; the sender may be newer")
            }
            ErrorKind::Limit {
                field,
                count,
                limit,
            } => write!(f, "{count} {field}, more than the limit of {limit}"),
            ErrorKind::Invalid(reason) => f.write_str(reason),
        }?;
        write!(f, " (at byte {})", self.at)
    }
}

impl core::error::Error for DecodeError {}

/// Appends values to a byte buffer.
pub(crate) trait Writer {
    fn put(&mut self, bytes: &[u8]);

    #[inline]
    fn put_u8(&mut self, number: u8) {
        self.put(&[number]);
    }

    fn put_u16(&mut self, number: u16) {
        self.put(&number.to_be_bytes());
    }

    fn put_u32(&mut self, number: u32) {
        self.put(&number.to_be_bytes());
    }

    fn put_u64(&mut self, number: u64) {
        self.put(&number.to_be_bytes());
    }

    fn put_flag(&mut self, flag: bool) {
        self.put_u8(u8::from(flag));
    }

    /// Writes a presence flag, then the value with `put`.
    fn put_option<T>(&mut self, value: Option<T>, put: impl FnOnce(&mut Self, T)) {
        self.put_flag(value.is_some());
        if let Some(value) = value {
            put(self, value);
        }
    }

    /// Writes bytes with a 16-bit length prefix. The caller must check that the length fits.
    fn put_short(&mut self, bytes: &[u8]) {
        debug_assert!(bytes.len() <= usize::from(u16::MAX));
        self.put_u16(bytes.len() as u16);
        self.put(bytes);
    }

    /// Writes bytes with a 32-bit length prefix.
    fn put_long(&mut self, bytes: &[u8]) {
        self.put_u32(bytes.len() as u32);
        self.put(bytes);
    }

    fn put_node(&mut self, node: &NodeName) {
        self.put_short(node.as_str().as_bytes());
    }
}

/// Counts the bytes instead of storing them.
impl Writer for usize {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        *self += bytes.len();
    }
}

/// Fills a buffer from its start, which the caller has made large enough.
impl Writer for &mut [u8] {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        let (filled, rest) = core::mem::take(self).split_at_mut(bytes.len());
        filled.copy_from_slice(bytes);
        *self = rest;
    }
}

impl Writer for Vec<u8> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// A cursor over input bytes. Each codec adds its own types in an `impl`.
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// An error at the next byte.
    #[inline]
    pub(crate) const fn error(&self, kind: ErrorKind) -> DecodeError {
        DecodeError { kind, at: self.at }
    }

    /// An error at the next byte, with a description.
    pub(crate) const fn invalid(&self, reason: &'static str) -> DecodeError {
        self.error(ErrorKind::Invalid(reason))
    }

    /// The offset of the next byte.
    pub(crate) const fn at(&self) -> usize {
        self.at
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.at == self.bytes.len()
    }

    /// Checks that there are no trailing bytes.
    pub(crate) const fn finish(&self) -> Result<(), DecodeError> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(self.error(ErrorKind::Trailing))
        }
    }

    #[inline]
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let slice = self.bytes[self.at..].get(..count);
        let slice = slice.ok_or(self.error(ErrorKind::Short))?;
        self.at += count;
        Ok(slice)
    }

    /// Consumes the remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        let rest = &self.bytes[self.at..];
        self.at = self.bytes.len();
        rest
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(u8::from_be_bytes(self.array()?))
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    /// Reads a version byte, which must equal `known`.
    pub(crate) fn version(&mut self, known: u8) -> Result<(), DecodeError> {
        self.choice(
            |found| (found == known).then_some(()),
            |found| ErrorKind::Version { found, known },
        )
    }

    /// Reads a byte and maps it with `known`, failing on `None`.
    fn choice<T>(
        &mut self,
        known: impl FnOnce(u8) -> Option<T>,
        kind: impl FnOnce(u8) -> ErrorKind,
    ) -> Result<T, DecodeError> {
        let at = self.at;
        let value = self.u8()?;
        known(value).ok_or_else(|| DecodeError {
            kind: kind(value),
            at,
        })
    }

    /// Reads a zero-based index into `all`.
    pub(crate) fn one_of<T: Copy>(
        &mut self,
        field: &'static str,
        all: &[T],
    ) -> Result<T, DecodeError> {
        let known = |value| all.get(usize::from(value)).copied();
        self.choice(known, |value| ErrorKind::Unknown { field, value })
    }

    pub(crate) fn flag(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        self.one_of(field, &[false, true])
    }

    /// Reads a presence flag, then the value with `read`.
    pub(crate) fn option<T>(
        &mut self,
        field: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.flag(field)?.then(|| read(self)).transpose()
    }

    /// Checks that `count` is within `limit`, and that the remaining input can hold that many
    /// elements of `item_size` bytes.
    pub(crate) fn count(
        &self,
        field: &'static str,
        count: usize,
        limit: usize,
        item_size: usize,
    ) -> Result<usize, DecodeError> {
        if count > limit {
            return Err(self.error(ErrorKind::Limit {
                field,
                count,
                limit,
            }));
        }
        if count * item_size > self.bytes.len() - self.at {
            return Err(self.error(ErrorKind::Short));
        }
        Ok(count)
    }

    /// Reads bytes with a 16-bit length prefix.
    pub(crate) fn short(
        &mut self,
        field: &'static str,
        limit: usize,
    ) -> Result<&'a [u8], DecodeError> {
        let count = usize::from(self.u16()?);
        let count = self.count(field, count, limit, 1)?;
        self.take(count)
    }

    /// Reads bytes with a 32-bit length prefix.
    pub(crate) fn long(
        &mut self,
        field: &'static str,
        limit: usize,
    ) -> Result<&'a [u8], DecodeError> {
        let count = self.u32()? as usize;
        let count = self.count(field, count, limit, 1)?;
        self.take(count)
    }

    pub(crate) fn node(&mut self) -> Result<NodeName, DecodeError> {
        let invalid = self.invalid("invalid node name");
        let name = self.short("bytes in a node name", MAX_NODE_NAME_BYTES)?;
        let name = core::str::from_utf8(name).map_err(|_| invalid)?;
        NodeName::parse(name).map_err(|_| invalid)
    }
}
