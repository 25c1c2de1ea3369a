//! Atoms: names of at most 255 characters, with a bounded intern table.
//!
//! The BEAM never frees an atom, so a peer can exhaust its atom table. Here the first
//! [`INTERNED_MAX`] names are interned: compared by address, cheap to clone and never freed.
//! Further names are reference counted. Both kinds compare, order and hash identically.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Mutex, OnceLock, PoisonError};

use arcstr::ArcStr;

/// Maximum number of interned atoms. A large cluster uses tens of thousands. At up to 1,020 bytes
/// each, 65,536 atoms occupy at most 64 MiB.
pub const INTERNED_MAX: usize = 65_536;

/// Maximum atom length in characters (not bytes), as in OTP.
pub const CHARACTERS_MAX: usize = 255;

/// An Erlang atom.
#[derive(Clone)]
pub struct Atom(
    /// The text is static if and only if the atom is interned.
    ArcStr,
);

/// The text is longer than [`CHARACTERS_MAX`] characters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("atom too long: {characters} characters, the maximum is {CHARACTERS_MAX}")]
pub struct AtomTooLong {
    /// The number of characters in the text.
    pub characters: usize,
}

impl Atom {
    /// Creates an atom from its text.
    pub fn new(text: &str) -> Result<Self, AtomTooLong> {
        // Fast path: up to 255 bytes cannot exceed 255 characters.
        if text.len() > CHARACTERS_MAX {
            let characters = text.chars().count();
            if characters > CHARACTERS_MAX {
                return Err(AtomTooLong { characters });
            }
        }
        Ok(intern(text))
    }

    /// Creates an atom from a literal.
    ///
    /// # Panics
    /// If the text is longer than 255 characters.
    pub fn of(text: &'static str) -> Self {
        Self::new(text).expect("a literal atom has at most 255 characters")
    }

    /// Creates an atom, or returns `None` if the text is invalid UTF-8 or too long.
    pub(crate) fn from_utf8(text: &[u8]) -> Option<Self> {
        // Interned text is valid UTF-8, so a cache hit needs no validation.
        if let Some(atom) = Self::recent(text) {
            return Some(atom);
        }
        Self::new(std::str::from_utf8(text).ok()?).ok()
    }

    /// Looks up an interned atom in the thread-local cache.
    #[inline]
    pub(crate) fn recent(text: &[u8]) -> Option<Self> {
        let digest = digest(text);
        RECENT.with_borrow(|recent| {
            let (theirs, atom) = recent[cache_slot(digest, text.len())].as_ref()?;
            let known = atom.as_str().as_bytes();
            let same = *theirs == digest
                && known.len() == text.len()
                && (text.len() <= DIGESTED_MAX || known == text);
            same.then(|| atom.clone())
        })
    }

    /// The atom's text, unquoted.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Capacity of the thread-local cache. Atoms tend to repeat, and a hit avoids the table's lock.
const CACHE: usize = 1024;

thread_local! {
    /// Recently used interned atoms, indexed by and stored with their [`digest`].
    static RECENT: RefCell<[Option<(u64, Atom)>; CACHE]> =
        const { RefCell::new([const { None }; CACHE]) };
}

/// Maximum size in bytes of a text that its length and digest identify uniquely.
const DIGESTED_MAX: usize = 8;

/// Packs the last eight bytes of a text, or all bytes of a shorter one, into a number.
#[inline]
pub(crate) fn digest(text: &[u8]) -> u64 {
    let half = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    if let Some(last) = text.last_chunk() {
        u64::from_le_bytes(*last)
    } else if let (Some(first), Some(last)) = (text.first_chunk(), text.last_chunk()) {
        half(first) | half(last) << 32
    } else if let (Some(first), Some(last)) = (text.first(), text.last()) {
        let middle = text[text.len() / 2];
        u64::from(*first) | u64::from(middle) << 8 | u64::from(*last) << 16
    } else {
        0
    }
}

/// Hashes a text's [`digest`] and length to an index below [`CACHE`].
#[inline]
pub(crate) fn cache_slot(digest: u64, len: usize) -> usize {
    let mixed = (digest ^ (len as u64) << 56).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> 54) as usize % CACHE
}

fn intern(text: &str) -> Atom {
    if let Some(atom) = Atom::recent(text.as_bytes()) {
        return atom;
    }
    match intern_in_table(text) {
        Some(atom) => {
            let digest = digest(text.as_bytes());
            RECENT.with_borrow_mut(|recent| {
                recent[cache_slot(digest, text.len())] = Some((digest, atom.clone()));
            });
            atom
        }
        None => Atom(text.into()),
    }
}

/// An interned atom, keyed by its text.
struct ByText(Atom);

impl PartialEq for ByText {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}
impl Eq for ByText {}
impl Hash for ByText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.as_str().hash(state);
    }
}
impl std::borrow::Borrow<str> for ByText {
    fn borrow(&self) -> &str {
        self.0.as_str()
    }
}

fn intern_in_table(text: &str) -> Option<Atom> {
    static TABLE: OnceLock<Mutex<HashSet<ByText>>> = OnceLock::new();
    let table = TABLE.get_or_init(Mutex::default);
    let mut table = table.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(found) = table.get(text) {
        return Some(found.0.clone());
    }
    if table.len() >= INTERNED_MAX {
        return None;
    }
    let text = ArcStr::from(text);
    ArcStr::leak(&text);
    table.insert(ByText(Atom(text.clone())));
    Some(Atom(text))
}

/// An `&Atom`, such as a node name, can be passed wherever a `&str` is expected.
impl Deref for Atom {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for Atom {
    fn eq(&self, other: &Self) -> bool {
        let are_interned = || ArcStr::is_static(&self.0) && ArcStr::is_static(&other.0);
        ArcStr::ptr_eq(&self.0, &other.0) || (!are_interned() && self.0 == other.0)
    }
}

impl Eq for Atom {}

impl PartialEq<str> for Atom {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for Atom {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

impl Hash for Atom {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

/// Erlang's atom order: bytewise on the UTF-8 text.
impl Ord for Atom {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.as_str().as_bytes().cmp(other.as_str().as_bytes())
    }
}

impl PartialOrd for Atom {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Displays the unquoted text. [`Term`](crate::Term) displays the quoted form.
impl fmt::Display for Atom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Atom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_text_is_same_atom() {
        let built: String = ["no", "de"].concat();
        assert_eq!(Atom::new(&built).unwrap(), Atom::of("node"));
        assert_ne!(Atom::of("node"), Atom::of("nodes"));
    }

    #[test]
    fn similar_texts_are_distinct_atoms() {
        let texts = [
            "",
            "a",
            "b",
            "aa",
            "ab",
            "ba",
            "aba",
            "abb",
            "aab",
            "abcd",
            "abcde",
            "abcdde",
            "abccde",
            "abcdefg",
            "abcddefg",
            "abcdefgh",
            "xabcdefgh",
            "yabcdefgh",
            "abcdefghabcdefgh",
            "zabcdefghabcdefgh",
        ];
        for _ in 0..2 {
            for text in texts {
                assert_eq!(Atom::of(text).as_str(), text);
                assert_eq!(Atom::from_utf8(text.as_bytes()).unwrap().as_str(), text);
            }
        }
    }

    #[test]
    fn limit_counts_characters_not_bytes() {
        let emoji = "😀".repeat(255);
        assert_eq!(emoji.len(), 1020);
        assert_eq!(Atom::new(&emoji).unwrap().as_str(), emoji);
        assert_eq!(
            Atom::new(&"x".repeat(256)),
            Err(AtomTooLong { characters: 256 })
        );
    }

    #[test]
    fn counted_atom_equals_interned_one() {
        let counted = Atom("counted".into());
        assert_eq!(counted, Atom::of("counted"));
    }

    #[test]
    fn atoms_order_bytewise() {
        assert!(Atom::of("B@h") < Atom::of("a@h"));
        assert!(Atom::of("a@h") < Atom::of("z@h"));
    }
}
