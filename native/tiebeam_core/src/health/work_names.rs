//! The text in a health error that names failed work.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

/// Maximum size of the text, in bytes. Every result of a check has room for it.
const MAX_BYTES: usize = 95;

/// Names failed work, as in `pool "thumbs"`. Stored inline, because a
/// [`HealthError`](super::HealthError) is `Copy`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct WorkNames {
    bytes: [u8; MAX_BYTES],
    length: u8,
}

impl WorkNames {
    /// Copies the first 95 bytes of `text`.
    pub fn new(text: &str) -> Self {
        let (mut bytes, length) = ([0; MAX_BYTES], text.floor_char_boundary(MAX_BYTES));
        bytes[..length].copy_from_slice(&text.as_bytes()[..length]);
        let length = length as u8;
        Self { bytes, length }
    }

    /// Lists each of `names` once, in order. Returns `None` if there are none.
    #[doc(hidden)]
    pub fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let names = Vec::from_iter(BTreeSet::from_iter(names));
        (!names.is_empty()).then(|| Self::new(&names.join(", ")))
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        core::str::from_utf8(&self.bytes[..usize::from(self.length)]).unwrap_or_default()
    }
}

impl fmt::Display for WorkNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for WorkNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_cut_between_characters() {
        assert_eq!(WorkNames::new(&"é".repeat(60)).as_str(), "é".repeat(47));
    }
}
