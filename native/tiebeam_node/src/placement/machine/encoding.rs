//! Canonical external term format: equal terms encode to equal bytes, regardless of node, release
//! or language. `lib/tiebeam/state_machine/encoding.ex` is the Elixir counterpart, and
//! `tests/vectors/states.txt` has the shared test vectors.
//!
//! Each term uses the smallest tag that fits, as in OTP 26 and later. Atoms are UTF-8, lists are
//! never encoded as strings, and map pairs are sorted by encoded key. Functions, ports, opaque
//! terms and non-finite floats have no canonical encoding.

use tiebeam_wire::Term;
use tiebeam_wire::encode::{InlineAtoms, write_term};

/// The version byte and tags of the external term format.
const VERSION: u8 = 131;
const LIST: u8 = 108;
const NIL: u8 = 106;
const MAP: u8 = 116;

/// Returns the canonical bytes of a term.
///
/// # Errors
/// Returns the part of the term that cannot be encoded, such as a function.
pub(super) fn encode(term: &Term) -> Result<Vec<u8>, Term> {
    let mut out = vec![VERSION];
    write(term, &mut out)?;
    Ok(out)
}

fn write(term: &Term, out: &mut Vec<u8>) -> Result<(), Term> {
    match term {
        Term::Tuple(elements) => {
            tiebeam_wire::encode::write_tuple(elements.len(), out);
            all(elements, out)
        }
        Term::List(elements) if elements.is_empty() => {
            out.push(NIL);
            Ok(())
        }
        Term::List(elements) => {
            header(LIST, elements.len(), out);
            all(elements, out)?;
            out.push(NIL);
            Ok(())
        }
        Term::Improper(list) => {
            header(LIST, list.elements.len(), out);
            all(&list.elements, out)?;
            write(&list.tail, out)
        }
        Term::Map(map) => {
            let mut pairs = Vec::with_capacity(map.len());
            for (key, value) in map.iter() {
                let mut bytes = Vec::new();
                write(key, &mut bytes)?;
                pairs.push((bytes, value));
            }
            pairs.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            header(MAP, pairs.len(), out);
            for (key, value) in pairs {
                out.extend_from_slice(&key);
                write(value, out)?;
            }
            Ok(())
        }
        Term::Port(_) | Term::Fun(_) | Term::Export(_) | Term::Opaque(_) => Err(term.clone()),
        // Erlang has no NaN or infinity.
        Term::Float(number) if !number.is_finite() => Err(term.clone()),
        Term::Integer(_)
        | Term::Big(_)
        | Term::Float(_)
        | Term::Atom(_)
        | Term::Binary(_)
        | Term::BitString(_)
        | Term::Pid(_)
        | Term::Reference(_) => {
            write_term(term, out, &mut InlineAtoms);
            Ok(())
        }
    }
}

fn all(elements: &[Term], out: &mut Vec<u8>) -> Result<(), Term> {
    elements.iter().try_for_each(|element| write(element, out))
}

fn header(tag: u8, count: usize, out: &mut Vec<u8>) {
    out.push(tag);
    // The element count of an in-memory term always fits in a `u32`.
    out.extend_from_slice(&(count as u32).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_encoding_matches_elixir() {
        let vectors = include_str!("../../../tests/vectors/states.txt");
        let lines = vectors.lines().filter(|line| !line.starts_with("# "));
        let mut count = 0;
        for line in lines {
            let (text, hex) = line.split_once(" = ").expect("a term and its bytes");
            let term = Term::parse(text).expect("a term");
            let bytes = encode(&term).expect("data");
            let written: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(written, hex, "{text}");
            let read = tiebeam_wire::decode::decode(&bytes::Bytes::from(bytes)).expect("a term");
            assert_eq!(read, term, "{text}");
            count += 1;
        }
        assert!(count > 20);
    }

    #[test]
    fn non_data_terms_are_rejected() {
        let fun = Term::parse("[1, fun lists:map/2]").expect("a term");
        assert!(encode(&fun).is_err());
        assert!(encode(&Term::from(f64::NAN)).is_err());
    }
}
