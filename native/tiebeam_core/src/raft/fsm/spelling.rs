//! The spellings of a claim's name.
//!
//! Elixir names a lock `:billing` where Rust writes `"billing"`. Names that differ only by atoms in
//! place of strings are spellings of one name, and are equal once [folded](fold).

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::Kind;
use crate::bytes::Reader;
use crate::registry::name::MAX_NAME_DEPTH;

/// The start of a supervisor's reservation, `{tiebeam, reservation, Name, Slot}`. Like singletons,
/// supervisors whose names are spelt differently are different work.
const RESERVATION_PREFIX: &[u8] = b"\x83h\x04w\x07tiebeamw\x0breservation";

const VERSION: u8 = 131;
const FLOAT: u8 = 70;
const BIT_BINARY: u8 = 77;
const PID: u8 = 88;
const PORT: u8 = 89;
const REFERENCE: u8 = 90;
const SMALL_INTEGER: u8 = 97;
const INTEGER: u8 = 98;
const SMALL_TUPLE: u8 = 104;
const LARGE_TUPLE: u8 = 105;
const NIL: u8 = 106;
const STRING: u8 = 107;
const LIST: u8 = 108;
const BINARY: u8 = 109;
const SMALL_BIG: u8 = 110;
const LARGE_BIG: u8 = 111;
const EXPORT: u8 = 113;
const MAP: u8 = 116;
const ATOM: u8 = 118;
const SMALL_ATOM: u8 = 119;
const V4_PORT: u8 = 120;

/// Returns the name of a lock or a strong name with a string in place of each atom. `nil`, `true`
/// and `false` stay, because Rust has its own values for them. Other claims, and bytes that are not
/// a name, are returned as they are.
pub(crate) fn fold(kind: Kind, name: &[u8]) -> Cow<'_, [u8]> {
    let is_exempt = kind == Kind::Singleton || name.starts_with(RESERVATION_PREFIX);
    let [VERSION, term @ ..] = name else {
        return Cow::Borrowed(name);
    };
    if is_exempt || term.first() == Some(&BINARY) {
        return Cow::Borrowed(name);
    }
    let (mut input, mut folded) = (Reader::new(term), Vec::with_capacity(2 * name.len()));
    folded.push(VERSION);
    match fold_term(&mut input, 0, &mut folded) {
        Some(()) if input.is_empty() && folded != name => Cow::Owned(folded),
        _ => Cow::Borrowed(name),
    }
}

fn fold_term(input: &mut Reader<'_>, depth: usize, out: &mut Vec<u8>) -> Option<()> {
    let tag = input.u8().ok().filter(|_| depth <= MAX_NAME_DEPTH)?;
    let start = out.len();
    out.push(tag);
    let rest = match tag {
        SMALL_ATOM | ATOM => {
            let length = copy_length(input, if tag == ATOM { 2 } else { 1 }, out)?;
            let text = input.take(length).ok()?;
            if !matches!(text, b"nil" | b"true" | b"false") {
                out.truncate(start);
                out.push(BINARY);
                out.extend_from_slice(&u32::try_from(length).ok()?.to_be_bytes());
            }
            out.extend_from_slice(text);
            0
        }
        SMALL_TUPLE | LARGE_TUPLE | LIST => {
            let length = copy_length(input, if tag == SMALL_TUPLE { 1 } else { 4 }, out)?;
            for _ in 0..length.checked_add(usize::from(tag == LIST))? {
                fold_term(input, depth + 1, out)?;
            }
            0
        }
        MAP => {
            let mut entries = Vec::new();
            for _ in 0..copy_length(input, 4, out)? {
                let mut entry = Vec::new();
                fold_term(input, depth + 1, &mut entry)?;
                fold_term(input, depth + 1, &mut entry)?;
                entries.push(entry);
            }
            // An atom and its string sort differently among the other keys.
            entries.sort_unstable();
            out.extend(entries.into_iter().flatten());
            0
        }
        NIL => 0,
        SMALL_INTEGER => 1,
        INTEGER => 4,
        FLOAT => 8,
        STRING => copy_length(input, 2, out)?,
        BINARY => copy_length(input, 4, out)?,
        SMALL_BIG => copy_length(input, 1, out)? + 1,
        LARGE_BIG | BIT_BINARY => copy_length(input, 4, out)?.checked_add(1)?,
        PID | V4_PORT => copy_atom(input, out).map(|()| 12)?,
        PORT => copy_atom(input, out).map(|()| 8)?,
        REFERENCE => {
            let words = copy_length(input, 2, out)?;
            copy_atom(input, out).map(|()| 4 + 4 * words)?
        }
        EXPORT => {
            copy_atom(input, out)?;
            copy_atom(input, out).map(|()| 2)?
        }
        _ => return None,
    };
    copy(input, rest, out).map(drop)
}

fn copy<'a>(input: &mut Reader<'a>, count: usize, out: &mut Vec<u8>) -> Option<&'a [u8]> {
    let bytes = input.take(count).ok()?;
    out.extend_from_slice(bytes);
    Some(bytes)
}

/// Copies a big-endian length of `width` bytes, and returns it.
fn copy_length(input: &mut Reader<'_>, width: usize, out: &mut Vec<u8>) -> Option<usize> {
    let digits = copy(input, width, out)?.iter();
    Some(digits.fold(0, |length, &digit| length << 8 | usize::from(digit)))
}

/// Copies an atom that is part of another term, such as the node of a pid.
fn copy_atom(input: &mut Reader<'_>, out: &mut Vec<u8>) -> Option<()> {
    let width = if copy(input, 1, out)? == [ATOM] { 2 } else { 1 };
    let length = copy_length(input, width, out)?;
    copy(input, length, out).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_spellings(kind: Kind, first: &[u8], second: &[u8]) -> bool {
        let [first, second] = [first, second].map(|term| [&[VERSION], term].concat());
        let folded = fold(kind, &first);
        assert_eq!(fold(kind, &folded), folded);
        folded == fold(kind, &second)
    }

    #[test]
    fn atoms_and_strings_are_spellings_at_any_depth() {
        let pid = b"Xw\x03a@h\0\0\0\x01\0\0\0\0\0\0\0\x02";
        let reference = b"Z\0\x01w\x03a@h\0\0\0\x02\0\0\0\x07";
        let leaves = [
            &pid[..],
            reference,
            b"b\0\0\x01\0k\0\x01w",
            b"qw\x01mw\x01fa\0",
        ]
        .concat();
        let around = |name: &[u8]| [b"h\x06", &leaves[..], name].concat();
        for (atoms, strings) in [
            (&b"w\x01a"[..], &b"m\0\0\0\x01a"[..]),
            (b"h\x02w\x01aa\x07", b"h\x02m\0\0\0\x01aa\x07"),
            (b"l\0\0\0\x01w\x01aj", b"l\0\0\0\x01m\0\0\0\x01aj"),
            // `%{"b" => 2, a: 1}` and `%{"a" => 1, b: 2}`
            (
                b"t\0\0\0\x02m\0\0\0\x01ba\x02w\x01aa\x01",
                b"t\0\0\0\x02m\0\0\0\x01aa\x01w\x01ba\x02",
            ),
            (&around(b"w\x01a"), &around(b"m\0\0\0\x01a")),
        ] {
            assert!(are_spellings(Kind::Lock, atoms, strings), "{atoms:?}");
            assert!(are_spellings(Kind::Name, atoms, strings), "{atoms:?}");
            assert!(!are_spellings(Kind::Singleton, atoms, strings));
        }
    }

    #[test]
    fn other_names_stay_apart() {
        let reservation = |name: &[u8]| [&RESERVATION_PREFIX[1..], name, b"a\0"].concat();
        for (first, second) in [
            (&b"w\x01a"[..], &b"m\0\0\0\x01A"[..]),
            (b"w\x01a", b"k\0\x01a"),
            (b"w\x03nil", b"m\0\0\0\x03nil"),
            (b"h\x01w\x04true", b"h\x01m\0\0\0\x04true"),
            (&reservation(b"w\x01a"), &reservation(b"m\0\0\0\x01a")),
        ] {
            assert!(!are_spellings(Kind::Lock, first, second), "{first:?}");
        }
    }

    #[test]
    fn invalid_names_are_unchanged() {
        let deep = [&[VERSION], &b"h\x01".repeat(500)[..], b"w\x01a"].concat();
        for name in [
            &b""[..],
            b"\x83",
            b"\x83w\x05a",
            b"\x83w\x01aa",
            b"\x83t\xff\xff\xff\xff",
            &deep,
        ] {
            assert_eq!(fold(Kind::Lock, name), name);
        }
    }
}
