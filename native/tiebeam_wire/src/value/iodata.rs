//! Flattens iodata and chardata: nested lists of integers and binaries, whose tails may be binaries.

use super::buffer::budget;
use super::input::Input;
use super::{Error, rules};
use crate::decode::Head;

/// Only the sender knows whether binaries in a list are several strings, or the parts of one.
pub(super) const JOIN: &str = "join binaries with IO.chardata_to_string/1 or Enum.join/2, or read \
    them as a Vec<String>";

/// What the integers of a list stand for.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unit {
    Byte,
    /// A code point, which is appended as UTF-8.
    Char,
}

impl Unit {
    fn error(self) -> Error {
        Error::shape(match self {
            Self::Byte => "expected a binary or iodata, found another list",
            Self::Char => "expected a string, found a list that is not text",
        })
    }
}

/// The bytes of a list so far.
struct Output {
    unit: Unit,
    bytes: Vec<u8>,
    /// Whether there is anything but control characters.
    has_text: bool,
    /// Whether there are control characters that make sense only next to text.
    needs_text: bool,
}

impl Output {
    fn push(&mut self, integer: i64) -> Option<()> {
        if self.unit == Unit::Byte {
            self.bytes.push(u8::try_from(integer).ok()?);
            return Some(());
        }
        let character = char::from_u32(u32::try_from(integer).ok()?)?;
        match character {
            '\t' | '\n' | '\r' => {}
            // The others that Elixir prints in a charlist: \a, \b, \v, \f and \e.
            '\x07'..='\x0c' | '\x1b' => self.needs_text = true,
            _ if character.is_control() => return None,
            _ => self.has_text = true,
        }
        self.bytes
            .extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        Some(())
    }
}

/// Number of terms read. A buffer may try a list as text at each of its levels, in each pass.
struct Scanned(usize);

impl Drop for Scanned {
    fn drop(&mut self) {
        budget::scan(self.0);
    }
}

/// Reads the rest of a list whose head was consumed.
pub(super) fn flatten<'de>(
    input: &mut Input<'de>,
    mut head: Head<'de>,
    unit: Unit,
) -> Result<Vec<u8>, Error> {
    let mut output = Output {
        unit,
        bytes: Vec::new(),
        has_text: false,
        needs_text: false,
    };
    // The elements left in each open list. Iodata built by appending nests very deeply.
    let mut open = Vec::new();
    let mut is_tail = false;
    let mut terms = Scanned(0);
    loop {
        terms.0 += match head {
            Head::String(part) => part.len(),
            _ => 1,
        };
        let pushed = match head {
            Head::String(part) => part.iter().try_for_each(|byte| output.push((*byte).into())),
            Head::Integer(integer) if !is_tail => output.push(integer),
            Head::Binary(_) if unit == Unit::Char && !rules::current().is_stored => {
                let message = "expected a string, found a list that contains a binary";
                return Err(Error::shape(message).with_hint(JOIN));
            }
            Head::Binary(part) => {
                output.has_text = true;
                output.bytes.extend_from_slice(part);
                Some(())
            }
            Head::List(len) => {
                open.push(len);
                Some(())
            }
            Head::Nil => Some(()),
            _ => None,
        };
        pushed.ok_or_else(|| unit.error())?;
        let Some(remaining) = open.pop() else { break };
        is_tail = remaining == 0;
        if !is_tail {
            open.push(remaining - 1);
        }
        head = input.head()?;
    }
    if output.needs_text && !output.has_text {
        return Err(unit.error());
    }
    Ok(output.bytes)
}
