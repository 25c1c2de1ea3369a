//! Flattens iodata: nested lists of bytes and binaries, whose tails may be binaries.

use super::Error;
use super::input::Input;
use crate::decode::Head;

/// Reads the rest of a list of `len` elements whose head was consumed.
pub(super) fn flatten(input: &mut Input<'_>, len: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    // The elements left in each open list. Iodata built by appending nests very deeply.
    let mut open = vec![len];
    while let Some(left) = open.pop() {
        let is_tail = left == 0;
        if !is_tail {
            open.push(left - 1);
        }
        match input.head()? {
            Head::Binary(part) | Head::String(part) => bytes.extend_from_slice(part),
            Head::Integer(byte @ 0..=255) if !is_tail => bytes.push(byte as u8),
            Head::List(len) => open.push(len),
            Head::Nil => {}
            _ => {
                return Err(Error::shape(
                    "expected a binary or iodata, found another list",
                ));
            }
        }
    }
    Ok(bytes)
}
