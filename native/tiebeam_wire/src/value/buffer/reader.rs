//! The Rust types that read from a buffer, as far as their errors describe them.

use std::sync::Arc;

use super::content::Whole;
use super::node::{digest, is_named_after};

pub(super) type Readers = Arc<[Reader]>;

/// A Rust type that tried to read a term.
#[derive(Clone, Debug, Default)]
pub(super) struct Reader {
    /// Number of errors in the pass before it reads the term.
    pub(super) index: usize,
    pub(super) expected: String,
    pub(super) kind: Kind,
    /// Tells it from other types.
    pub(super) digest: u64,
    /// Whether it is a sequence or an array of bytes.
    pub(super) is_bytes: bool,
    /// The key that names the variant, for an enum with `tag`.
    pub(super) tag: Option<&'static str>,
    /// Number of fields, for a struct that flattens none.
    pub(super) count: Option<usize>,
    /// Whether the term has none of a struct's fields.
    pub(super) lacks_fields: bool,
    /// Whether the struct rejects a term that has none of them.
    pub(super) needs_fields: bool,
    /// Whether it has rejected this term for a missing one.
    pub(super) has_failed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Kind {
    /// A `Term`, or one of the types that are read through it.
    Term(Whole),
    /// A `serde_json::Value`.
    Json,
    Boolean,
    Integer,
    /// A float with this many significant bits.
    Float(u32),
    Char,
    Text,
    Bytes,
    Address,
    Uuid,
    Unit,
    /// A unit variant of an untagged enum.
    UnitVariant,
    /// A unit variant that was given content.
    Nothing,
    UnitStruct,
    Sequence,
    Array,
    Tuple,
    Map,
    Struct,
    /// An enum with `tag`.
    Tagged,
    /// An enum without attributes, and its variants if it has no catch-all.
    Enum(Option<&'static [&'static str]>),
    /// The name of a field or a variant.
    Identifier,
    #[default]
    Other,
}

impl Kind {
    pub(super) fn is_sequence(self) -> bool {
        matches!(self, Self::Sequence | Self::Array)
    }

    /// Classifies a type by what serde's own and derived implementations say that they expect.
    pub(super) fn of(expected: &str) -> Self {
        let starts = |prefix| expected.starts_with(prefix);
        match expected {
            _ if expected == Whole::Term.expected() => Self::Term(Whole::Term),
            _ if expected == Whole::Atom.expected() => Self::Term(Whole::Atom),
            _ if expected == Whole::Binary.expected() => Self::Term(Whole::Binary),
            "any valid JSON value" => Self::Json,
            "i8" | "i16" | "i32" | "i64" | "isize" => Self::Integer,
            "u8" | "u16" | "u32" | "u64" | "usize" => Self::Integer,
            "a boolean" => Self::Boolean,
            "f32" => Self::Float(f32::MANTISSA_DIGITS),
            "f64" => Self::Float(f64::MANTISSA_DIGITS),
            "a character" => Self::Char,
            "a string" | "a borrowed string" | "path string" | "a borrowed path" => Self::Text,
            "a string key" => Self::Text,
            "IP address" | "IPv4 address" | "IPv6 address" => Self::Address,
            "socket address" | "IPv4 socket address" | "IPv6 socket address" => Self::Address,
            "a UUID string" | "a formatted UUID string" => Self::Uuid,
            "unit" => Self::Unit,
            "a sequence" => Self::Sequence,
            "a map" => Self::Map,
            "string or map" => Self::Enum(None),
            "field identifier" | "variant identifier" => Self::Identifier,
            _ if expected.contains("byte array") => Self::Bytes,
            _ if starts("an array of length") => Self::Array,
            _ if starts("a tuple of size") || starts("tuple ") => Self::Tuple,
            _ if starts("a nonzero") => Self::Integer,
            _ if starts("unit variant ") => Self::UnitVariant,
            _ if starts("unit struct ") => Self::UnitStruct,
            _ if starts("struct ") || starts("adjacently tagged") => Self::Struct,
            _ if starts("internally tagged") => Self::Tagged,
            _ => Self::Other,
        }
    }
}

impl Reader {
    pub(super) fn new(index: usize, expected: &str) -> Self {
        Self {
            index,
            expected: expected.to_owned(),
            kind: Kind::of(expected),
            digest: digest(expected),
            ..Self::default()
        }
    }

    pub(super) fn is_term(&self) -> bool {
        matches!(self.kind, Kind::Term(_))
    }

    /// Whether an integer is within the range of this integer type.
    pub(super) fn holds(&self, integer: i128) -> bool {
        let name = self.expected.trim_start_matches("a nonzero ");
        let bits = name.get(1..).and_then(|bits| bits.parse().ok());
        let bits = bits.unwrap_or(usize::BITS).clamp(8, 64);
        match name.starts_with('u') {
            true => (0..1 << bits).contains(&integer),
            false => (-1 << (bits - 1)..1 << (bits - 1)).contains(&integer),
        }
    }

    /// The identifier of a struct that is not a variant. Its serde name is never revealed.
    pub(super) fn identifier(&self) -> Option<&str> {
        let name = self.expected.trim_start_matches("unit ");
        name.strip_prefix("struct ")
            .filter(|name| !name.starts_with("variant"))
    }

    /// The identifier of a struct, or of a struct variant.
    pub(super) fn name(&self) -> Option<&str> {
        match self.expected.strip_prefix("struct variant ") {
            Some(path) => path.rsplit(':').next(),
            None => self.identifier(),
        }
    }

    /// Whether it is a struct that is named after this module or atom.
    pub(super) fn is_named_after(&self, name: &str) -> bool {
        self.identifier().is_some_and(|it| is_named_after(it, name))
    }
}
