//! Flattens iodata and chardata: nested lists of integers and binaries, whose tails may be binaries.

use super::Error;
use super::input::Input;
use crate::decode::Head;

/// What the integers of a list stand for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unit {
    Byte,
    /// A code point, which is appended as UTF-8.
    Char,
}

impl Unit {
    fn push(self, integer: i64, bytes: &mut Vec<u8>) -> Option<()> {
        match self {
            Self::Byte => bytes.push(u8::try_from(integer).ok()?),
            Self::Char => {
                let character = char::from_u32(u32::try_from(integer).ok()?)?;
                bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        Some(())
    }

    fn error(self) -> Error {
        Error::shape(match self {
            Self::Byte => "expected a binary or iodata, found another list",
            Self::Char => "expected a string, found a list that is not chardata",
        })
    }
}

/// Converts a list of code points below 256 to text.
pub(super) fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Reads the rest of a list of `len` elements whose head was consumed.
pub(super) fn flatten(input: &mut Input<'_>, len: usize, unit: Unit) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    // The elements left in each open list. Iodata built by appending nests very deeply.
    let mut open = vec![len];
    while let Some(remaining) = open.pop() {
        let is_tail = remaining == 0;
        if !is_tail {
            open.push(remaining - 1);
        }
        match input.head()? {
            Head::String(part) if unit == Unit::Char => bytes.extend(latin1(part).bytes()),
            Head::Binary(part) | Head::String(part) => bytes.extend_from_slice(part),
            Head::Integer(integer) if !is_tail => {
                unit.push(integer, &mut bytes).ok_or_else(|| unit.error())?
            }
            Head::List(len) => open.push(len),
            Head::Nil => {}
            _ => return Err(unit.error()),
        }
    }
    Ok(bytes)
}
