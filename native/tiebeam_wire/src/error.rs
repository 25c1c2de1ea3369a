//! Term decoding errors, with byte offsets.

use std::fmt;

/// Malformed input. The connection cannot be resynchronised and must be closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError {
    /// The kind of the error.
    pub kind: DecodeErrorKind,
    /// The offset of the offending byte, from the start of the bytes given to the decoder.
    pub at: usize,
}

/// The cause of a decoding error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// Unexpected end of input.
    Truncated,
    /// Trailing bytes after a complete value.
    Trailing {
        /// The number of trailing bytes.
        bytes: usize,
    },
    /// The first byte is not the version byte 131.
    Version(u8),
    /// A tag that is unknown, or not allowed at this position.
    Tag(u8),
    /// An atom that is not UTF-8, or has more than 255 characters.
    Atom,
    /// A reference to an atom that the packet's header does not define.
    AtomReference(u8),
    /// A length, count or number outside the range that its field allows.
    Range(&'static str),
    /// An infinite or NaN float.
    Float,
    /// A map with a duplicate key.
    DuplicateKey,
    /// The input exceeds a limit of [`Limits`](crate::Limits).
    Limit {
        /// The name of the limit.
        what: &'static str,
        /// The value of the limit.
        limit: usize,
    },
    /// A compressed term that does not decompress to its declared size.
    Compression,
    /// A different shape was expected here.
    Expected(&'static str),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            DecodeErrorKind::Truncated => write!(f, "unexpected end of input")?,
            DecodeErrorKind::Trailing { bytes } => {
                write!(f, "{bytes} trailing bytes after the value")?
            }
            DecodeErrorKind::Version(byte) => {
                write!(f, "expected the version byte 131, found {byte}")?
            }
            DecodeErrorKind::Tag(tag) => write!(f, "tag {tag} is not allowed here")?,
            DecodeErrorKind::Atom => {
                write!(f, "an atom must be UTF-8 and have at most 255 characters")?
            }
            DecodeErrorKind::AtomReference(index) => {
                write!(f, "undefined atom cache reference {index}")?
            }
            DecodeErrorKind::Range(description) => write!(f, "{description} is out of range")?,
            DecodeErrorKind::Float => write!(f, "a float must be finite")?,
            DecodeErrorKind::DuplicateKey => write!(f, "duplicate map key")?,
            DecodeErrorKind::Limit { what, limit } => write!(f, "more than {limit} {what}")?,
            DecodeErrorKind::Compression => {
                write!(f, "failed to decompress a term to its declared size")?
            }
            DecodeErrorKind::Expected(description) => write!(f, "expected {description}")?,
        }
        write!(f, " (offset {})", self.at)
    }
}

impl std::error::Error for DecodeError {}
