//! Process and group names: terms in a canonical encoding, which all nodes can compare bytewise.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tiebeam_core::registry::name::{MAX_NAME_DEPTH, NameError, check};
use tiebeam_wire::{Atom, InlineAtoms, Pid, Term, decode, encode};

/// The external term format version byte, which prefixes every name.
const VERSION: u8 = 131;
const FLOAT: u8 = 70;
const SMALL_TUPLE: u8 = 104;
const LARGE_TUPLE: u8 = 105;
const NIL: u8 = 106;
const LIST: u8 = 108;
const BINARY: u8 = 109;
const FUN: u8 = 112;
const MAP: u8 = 116;

/// A process or group name: any term without anonymous functions, up to
/// [`MAX_NAME_BYTES`](crate::MAX_NAME_BYTES) when encoded. Cheap to clone.
///
/// A `&str` becomes an Elixir string, which is a different name from an atom with the same text.
/// Names are equal if their terms are, regardless of map entry order; `-0.0` equals `0.0`. Use
/// [`Name::from_term`] for terms that have no `From` conversion.
///
/// ```
/// use tiebeam_node::{Atom, Name};
///
/// assert_eq!(Name::from("cache").to_string(), "<<\"cache\">>");
/// assert_eq!(Name::from(Atom::of("cache")).to_string(), "cache");
/// assert_eq!(Name::from(("shard", 7)).to_string(), "{<<\"shard\">>,7}");
/// assert_ne!(Name::from("cache"), Name::from(Atom::of("cache")));
/// ```
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Name(Arc<[u8]>);

impl Name {
    /// Creates a name from a term.
    ///
    /// # Errors
    /// The term contains an anonymous function or a non-finite float, is nested too deeply, or is
    /// too long.
    pub fn from_term(term: &Term) -> Result<Self, NameError> {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(VERSION);
        write_canonical(term, 0, &mut bytes);
        check(&bytes)?;
        Ok(Self(bytes.into()))
    }

    /// Returns the name as a term.
    pub fn to_term(&self) -> Term {
        term_of(&self.0)
    }

    /// Returns the text of a name that is an Elixir string; `None` for other names.
    pub fn as_str(&self) -> Option<&str> {
        match &*self.0 {
            // The four bytes before the text are its length.
            [VERSION, BINARY, _, _, _, _, text @ ..] => std::str::from_utf8(text).ok(),
            _ => None,
        }
    }

    /// Returns whether both names are binaries, or both tuples, and this one begins with the bytes
    /// or the elements of `prefix`.
    ///
    /// ```
    /// use tiebeam_node::Name;
    ///
    /// assert!(Name::from("room:7").starts_with(&"room:".into()));
    /// assert!(Name::from(("room", 7)).starts_with(&("room",).into()));
    /// assert!(!Name::from(("rooms", 7)).starts_with(&("room",).into()));
    /// ```
    pub fn starts_with(&self, prefix: &Self) -> bool {
        // No encoded term is a prefix of another, so comparing bytes compares whole elements.
        match (self.contents(), prefix.contents()) {
            (Some((kind, contents)), Some((prefix_kind, prefix))) => {
                kind == prefix_kind && contents.starts_with(prefix)
            }
            _ => false,
        }
    }

    /// Returns an element of the tuple with these bytes.
    pub(crate) fn element(bytes: &[u8], index: usize) -> Option<Self> {
        Self::from_term(term_of(bytes).as_tuple()?.get(index)?).ok()
    }

    /// Returns the kind of a binary or a tuple, and the bytes after its header.
    fn contents(&self) -> Option<(u8, &[u8])> {
        match &*self.0 {
            [VERSION, BINARY, _, _, _, _, rest @ ..] => Some((BINARY, rest)),
            [VERSION, SMALL_TUPLE, _, rest @ ..]
            | [VERSION, LARGE_TUPLE, _, _, _, _, rest @ ..] => Some((SMALL_TUPLE, rest)),
            _ => None,
        }
    }

    /// Returns the name in the external term format, as the core uses it.
    pub(crate) fn bytes(&self) -> &Arc<[u8]> {
        &self.0
    }

    /// Wraps bytes from the core without validation. They were either validated locally, or come
    /// from another node.
    pub(crate) fn from_bytes_unchecked(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    /// Validates the name. One converted from text may be too long.
    pub(crate) fn check(&self) -> Result<(), NameError> {
        check(&self.0)
    }

    fn write(write: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(VERSION);
        write(&mut bytes);
        Self(bytes.into())
    }

    pub(crate) fn tuple(elements: &[Self]) -> Self {
        Self::write(|bytes| {
            bytes.extend_from_slice(&[SMALL_TUPLE, elements.len() as u8]);
            for element in elements {
                bytes.extend_from_slice(&element.0[1..]);
            }
        })
    }
}

/// Appends the canonical encoding. If the term has none, appends bytes that [`check`] rejects.
fn write_canonical(term: &Term, depth: usize, out: &mut Vec<u8>) {
    let write_all = |elements: &[Term], out: &mut Vec<u8>| {
        for element in elements {
            write_canonical(element, depth + 1, out);
        }
    };
    let is_byte = |element: &Term| matches!(element, Term::Integer(0..=255));
    match term {
        // Validation rejects any term at this depth.
        _ if depth > MAX_NAME_DEPTH => out.push(NIL),
        Term::Float(float) => {
            let float = if *float == 0.0 { 0.0 } else { *float };
            out.push(FLOAT);
            out.extend_from_slice(&float.to_be_bytes());
        }
        Term::Tuple(elements) => {
            encode::write_tuple(elements.len(), out);
            write_all(elements, out);
        }
        Term::List(elements) if !elements.iter().all(is_byte) => {
            write_header(LIST, elements.len(), out);
            write_all(elements, out);
            out.push(NIL);
        }
        Term::Improper(list) => {
            write_header(LIST, list.elements.len(), out);
            write_all(&list.elements, out);
            write_canonical(&list.tail, depth + 1, out);
        }
        Term::Map(map) => {
            let entries = map.iter().map(|(key, value)| {
                let mut entry = Vec::new();
                write_canonical(key, depth + 1, &mut entry);
                write_canonical(value, depth + 1, &mut entry);
                entry
            });
            // No encoded key is a prefix of another, so this orders the entries by their keys.
            let mut entries: Vec<_> = entries.collect();
            entries.sort_unstable();
            write_header(MAP, entries.len(), out);
            out.extend(entries.into_iter().flatten());
        }
        // The tag alone fails validation. The free variables might not be encodable.
        Term::Fun(_) => out.push(FUN),
        _ => encode::write_term(term, out, &mut InlineAtoms),
    }
}

fn write_header(tag: u8, length: usize, out: &mut Vec<u8>) {
    out.push(tag);
    // A longer term exceeds the size limit anyway.
    out.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
}

/// Decodes a term from another node, falling back to a binary if the bytes are invalid.
pub(crate) fn term_of(bytes: &[u8]) -> Term {
    decode::decode(&Bytes::copy_from_slice(bytes)).unwrap_or_else(|_| Term::binary(bytes))
}

impl From<&str> for Name {
    /// Converts the text to a binary (an Elixir string).
    fn from(text: &str) -> Self {
        Self::write(|bytes| encode::write_binary(text.as_bytes(), bytes))
    }
}
impl From<String> for Name {
    fn from(text: String) -> Self {
        Self::from(text.as_str())
    }
}
impl From<&String> for Name {
    fn from(text: &String) -> Self {
        Self::from(text.as_str())
    }
}
impl From<&Name> for Name {
    fn from(name: &Name) -> Self {
        name.clone()
    }
}
impl From<&Atom> for Name {
    fn from(atom: &Atom) -> Self {
        use tiebeam_wire::AtomWriter;
        Self::write(|bytes| InlineAtoms.write(atom, bytes))
    }
}
impl From<Atom> for Name {
    fn from(atom: Atom) -> Self {
        Self::from(&atom)
    }
}
impl From<i64> for Name {
    fn from(integer: i64) -> Self {
        Self::write(|bytes| encode::write_integer(integer, bytes))
    }
}
impl From<i32> for Name {
    fn from(integer: i32) -> Self {
        Self::from(i64::from(integer))
    }
}
impl From<u32> for Name {
    fn from(integer: u32) -> Self {
        Self::from(i64::from(integer))
    }
}
impl From<u64> for Name {
    fn from(integer: u64) -> Self {
        Self::write(|bytes| write_canonical(&integer.into(), 0, bytes))
    }
}
impl From<usize> for Name {
    fn from(integer: usize) -> Self {
        Self::from(integer as u64)
    }
}
impl From<&[u8]> for Name {
    /// Converts bytes, such as a raw UUID, to a binary.
    fn from(binary: &[u8]) -> Self {
        Self::write(|bytes| encode::write_binary(binary, bytes))
    }
}
impl From<&Pid> for Name {
    fn from(pid: &Pid) -> Self {
        Self::write(|bytes| encode::write_pid(pid, bytes, &mut InlineAtoms))
    }
}
impl<A: Into<Name>> From<(A,)> for Name {
    fn from((a,): (A,)) -> Self {
        Self::tuple(&[a.into()])
    }
}
impl<A: Into<Name>, B: Into<Name>> From<(A, B)> for Name {
    fn from((a, b): (A, B)) -> Self {
        Self::tuple(&[a.into(), b.into()])
    }
}
impl<A: Into<Name>, B: Into<Name>, C: Into<Name>> From<(A, B, C)> for Name {
    fn from((a, b, c): (A, B, C)) -> Self {
        Self::tuple(&[a.into(), b.into(), c.into()])
    }
}
impl TryFrom<Term> for Name {
    type Error = NameError;

    fn try_from(term: Term) -> Result<Self, NameError> {
        Self::from_term(&term)
    }
}

impl fmt::Display for Name {
    /// Formats the name in Erlang syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_term().fmt(f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Name({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Generated on OTP 25 with `term_to_binary(Name, [{minor_version, 2}])`.
    #[test]
    fn name_encoding_matches_otp() {
        let cases: [(Name, &[u8]); 6] = [
            (Name::from("ca"), &[131, 109, 0, 0, 0, 2, 99, 97]),
            (Name::from(Atom::of("foo")), &[131, 119, 3, 102, 111, 111]),
            (Name::from(255), &[131, 97, 255]),
            (Name::from(1_i64 << 31), &[131, 110, 4, 0, 0, 0, 0, 128]),
            (
                Name::from(("a", 1)),
                &[131, 104, 2, 109, 0, 0, 0, 1, 97, 97, 1],
            ),
            (
                Name::try_from(Term::list([Term::from(1), Term::from(2)])).unwrap(),
                &[131, 107, 0, 2, 1, 2],
            ),
        ];
        for (name, bytes) in cases {
            assert_eq!(&**name.bytes(), bytes);
            assert_eq!(name.check(), Ok(()));
            assert_eq!(Name::from_term(&name.to_term()), Ok(name));
        }
    }

    #[test]
    fn term_encoding_matches_elixir() {
        let bytes = |hex: &str| -> Vec<u8> { hex::decode(hex).unwrap() };
        let vectors = include_str!("../../tests/vectors/names.txt");
        for line in vectors.lines().filter(|line| !line.starts_with('#')) {
            let [label, input, canonical] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("not a vector: {line}");
            };
            let term = decode::decode(&bytes(input).into()).expect(label);
            let name = Name::from_term(&term).expect(label);
            assert_eq!(**name.bytes(), *bytes(canonical), "{label}");
            assert_eq!(Name::from_term(&name.to_term()), Ok(name), "{label}");
        }
    }

    #[test]
    fn prefix_matches_whole_bytes_or_elements() {
        let large = Name::from_term(&Term::tuple(vec![Term::from(1); 256])).unwrap();
        for (name, prefix, expected) in [
            (Name::from("room"), Name::from(""), true),
            (Name::from("room"), Name::from("room"), true),
            (Name::from("roo"), Name::from("room"), false),
            (Name::from((1, 2, 3)), Name::from((1, 2)), true),
            (Name::from((1, 2)), Name::from((1, 2, 3)), false),
            (Name::from(((1, 2), 3)), Name::from(((1,),)), false),
            (large, Name::from((1,)), true),
            (Name::from(&[97, 1][..]), Name::from((1,)), false),
            (Name::from(1), Name::from(1), false),
        ] {
            assert_eq!(name.starts_with(&prefix), expected, "{name} {prefix}");
        }
    }

    #[test]
    fn string_name_round_trips() {
        for text in ["", "ca", "日本"] {
            assert_eq!(Name::from(text).as_str(), Some(text));
        }
        for name in [
            Name::from(Atom::of("ca")),
            Name::from(7),
            Name::from(("a", 1)),
        ] {
            assert_eq!(name.as_str(), None);
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let cases = [
            (Term::tuple([Term::from(f64::NAN)]), "not finite"),
            (
                (0..17).fold(Term::from(1), |inner, _| Term::tuple([inner])),
                "nested deeper",
            ),
            (Term::from("x".repeat(2000)), "the limit is 1024"),
        ];
        for (term, reason) in cases {
            let error = Name::from_term(&term).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        let error = Name::from("x".repeat(2000))
            .check()
            .unwrap_err()
            .to_string();
        assert!(error.contains("the limit is 1024"), "{error}");
    }
}
