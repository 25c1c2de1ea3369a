//! Serialization and deserialization errors, with field paths.

use std::fmt::{self, Write};

use serde::de::value::Error as PlainError;
use serde::de::{Expected, Unexpected};

use super::buffer::trace::{self, Event};
use super::containers::STRUCT;
use crate::error::DecodeError;
use crate::text::excerpt;

/// A value failed to serialize, or a term does not match the target type.
#[derive(Clone, PartialEq, Eq)]
pub struct Error(Box<Parts>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Parts {
    reason: Reason,
    /// The path, from the innermost segment outwards.
    path: Vec<Segment>,
    /// The field that caused the error, if it has a fallback reading; see [`super::read`].
    fallback: Option<Field>,
}

/// The serde name of a struct, and one of its fields.
pub(super) type Field = (&'static str, String);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Reason {
    /// The input is not a valid encoded term.
    Bytes(DecodeError),
    /// The term does not have the shape that the type expects, or the value cannot be a term.
    Shape(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment {
    Index(usize),
    Key(String),
}

impl Error {
    fn new(reason: Reason) -> Self {
        Self(Box::new(Parts {
            reason,
            path: Vec::new(),
            fallback: None,
        }))
    }

    pub(super) fn shape(message: impl Into<String>) -> Self {
        Self::new(Reason::Shape(excerpt(message.into(), MESSAGE_MAX)))
    }

    /// An untagged enum discards one of these for most variants, so it is formatted only once.
    fn mismatch(problem: &str, found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let mut message = String::with_capacity(MESSAGE_CAPACITY);
        message.push_str(problem);
        let _ = write!(message, "{}, expected ", Found(found));
        let start = message.len();
        let _ = write!(message, "{expected}");
        trace::record(|| Event::of_type(found, message[start..].to_owned()));
        Self::shape(message)
    }

    /// Returns the underlying decoding error, if the input is malformed.
    pub fn decode_error(&self) -> Option<&DecodeError> {
        match &self.0.reason {
            Reason::Bytes(error) => Some(error),
            Reason::Shape(_) => None,
        }
    }

    /// Returns the path to the error, from the outermost value inwards: `users[3].name`. Empty for
    /// the outermost value itself.
    pub fn path(&self) -> String {
        let mut path = String::new();
        for segment in self.0.path.iter().rev() {
            match segment {
                Segment::Index(index) => path.push_str(&format!("[{index}]")),
                Segment::Key(key) => {
                    if !path.is_empty() {
                        path.push('.');
                    }
                    path.push_str(key);
                }
            }
        }
        path
    }

    /// Returns the description of the error, without its path.
    pub fn message(&self) -> String {
        match &self.0.reason {
            Reason::Bytes(error) => error.to_string(),
            Reason::Shape(message) => message.clone(),
        }
    }

    pub(super) fn with_fallback(mut self, field: Field) -> Self {
        self.0.fallback = Some(field);
        self
    }

    /// Appends advice to the message of a mismatch, unless it is there.
    pub(super) fn with_hint(mut self, hint: &str) -> Self {
        if let Reason::Shape(message) = &mut self.0.reason
            && !message.ends_with(hint)
        {
            message.extend(["; ", hint]);
        }
        self
    }

    /// The message of a mismatch of the outermost value itself, or of its `__struct__`.
    pub(super) fn outermost_message(&mut self) -> Option<&mut String> {
        match (&mut self.0.reason, self.0.path.as_slice()) {
            (Reason::Shape(message), []) => Some(message),
            (Reason::Shape(message), [Segment::Key(key)]) if key == STRUCT => Some(message),
            _ => None,
        }
    }

    pub(super) fn fallback(&self) -> Option<&Field> {
        self.0.fallback.as_ref()
    }

    pub(super) fn is_missing_field(&self, field: &str) -> bool {
        self.0.reason == Reason::Shape(missing(field))
    }

    pub(super) fn in_element(mut self, index: usize) -> Self {
        self.0.path.push(Segment::Index(index));
        self
    }

    pub(super) fn in_key(mut self, key: impl Into<String>) -> Self {
        self.0
            .path
            .push(Segment::Key(excerpt(key.into(), TEXT_MAX)));
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.path.is_empty() {
            write!(f, "{}: ", excerpt(self.path(), MESSAGE_MAX))?;
        }
        match &self.0.reason {
            Reason::Bytes(error) => error.fmt(f),
            Reason::Shape(message) => f.write_str(message),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Error({self})")
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.0.reason {
            Reason::Bytes(error) => Some(error),
            Reason::Shape(_) => None,
        }
    }
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        Self::new(Reason::Bytes(error))
    }
}

impl serde::ser::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::shape(message.to_string())
    }
}

// Every constructor records exactly one event.
impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        let error = Self::shape(message.to_string());
        trace::record(|| Event::Custom(error.message()));
        error
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::mismatch("invalid type: ", found, expected)
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::mismatch("invalid value: ", found, expected)
    }

    fn invalid_length(len: usize, expected: &dyn Expected) -> Self {
        trace::record(|| Event::Length(len, expected.to_string()));
        Self::shape(format!("invalid length {len}, expected {expected}"))
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        trace::record(|| Event::UnknownVariant(expected));
        Self::shape(PlainError::unknown_variant(&excerpt(variant, TEXT_MAX), expected).to_string())
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        let is_module = field == STRUCT;
        trace::record(|| Event::UnknownField { is_module });
        Self::shape(PlainError::unknown_field(&excerpt(field, TEXT_MAX), expected).to_string())
    }

    fn missing_field(field: &'static str) -> Self {
        trace::record(|| Event::MissingField(field));
        Self::shape(missing(field))
    }
}

pub(super) fn missing(field: &str) -> String {
    format!("missing field `{field}`")
}

/// Displays an unexpected value, omitting long strings because errors are logged and sent to
/// callers.
struct Found<'a>(Unexpected<'a>);

/// Maximum length of a string shown in an error, in bytes.
const TEXT_MAX: usize = 100;

/// Maximum length of an error's message, and of its displayed path, in bytes. A type's own error
/// may quote all of its input.
const MESSAGE_MAX: usize = 1024;

/// Enough for most messages, in bytes.
const MESSAGE_CAPACITY: usize = 96;

impl fmt::Display for Found<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Unexpected::Str(text) if text.len() > TEXT_MAX => {
                write!(f, "a string of {} bytes", text.len())
            }
            Unexpected::Option => match trace::absent_atom() {
                Some(atom) => write!(f, "the atom {atom}"),
                None => f.write_str("an absent value"),
            },
            found => found.fmt(f),
        }
    }
}
