//! Canonical external term format: equal terms encode to equal bytes, regardless of node, release
//! or language. `lib/tiebeam/state_machine/encoding.ex` is the Elixir counterpart, and
//! `tests/vectors/states.txt` has the shared test vectors.
//!
//! Each term uses the smallest tag that fits, as in OTP 26 and later. Atoms are UTF-8, lists are
//! never encoded as strings, and map pairs are sorted by encoded key. Functions, ports, opaque
//! terms and non-finite floats have no canonical encoding. A `HashSet` is a list, which is sorted by
//! encoded element if its hasher is randomly seeded.

use serde::Serialize;
use tiebeam_wire::Term;
use tiebeam_wire::encode::{InlineAtoms, write_term};
use tiebeam_wire::value::to_term_with_sorted_sets;

/// The version byte and tags of the external term format.
const VERSION: u8 = 131;
const LIST: u8 = 108;
const NIL: u8 = 106;
const MAP: u8 = 116;

/// Returns the canonical bytes of a state.
///
/// # Errors
/// Returns serde's error message, or the part of the state that cannot be encoded.
pub(super) fn encode_state(state: &impl Serialize) -> Result<Vec<u8>, Term> {
    // An element without a key fails again as part of the whole term.
    let term = to_term_with_sorted_sets(state, |element| encode(element).unwrap_or_default());
    encode(&term.map_err(|error| Term::from(error.to_string()))?)
}

/// Returns the canonical bytes of a term.
///
/// # Errors
/// Returns the part of the term that cannot be encoded, such as a function.
fn encode(term: &Term) -> Result<Vec<u8>, Term> {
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
    use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
    use std::hash::{BuildHasherDefault, DefaultHasher};

    use serde::Deserialize;

    use super::*;

    type Fixed = BuildHasherDefault<DefaultHasher>;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Sets {
        bytes: HashSet<u8>,
        tuples: HashSet<(i64, Option<String>)>,
        by_key: HashMap<String, HashSet<String>>,
        in_list: Vec<Option<HashSet<u64>>>,
        tagged: Tagged,
        #[serde(flatten)]
        flattened: Flattened,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Open { ids: HashSet<u64> },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flattened {
        ids: HashSet<u64>,
    }

    fn sets(ids: &[u64]) -> Sets {
        let set = || ids.iter().copied().collect::<HashSet<_>>();
        let tuple = |id: &u64| (-(*id as i64), Some(id.to_string()));
        Sets {
            bytes: ids.iter().map(|id| *id as u8).collect(),
            tuples: ids.iter().map(tuple).collect(),
            by_key: [("a".into(), ids.iter().map(u64::to_string).collect())].into(),
            in_list: vec![Some(set()), None, Some(HashSet::new())],
            tagged: Tagged::Open { ids: set() },
            flattened: Flattened { ids: set() },
        }
    }

    #[test]
    fn equal_hash_sets_encode_equally() {
        for count in [0, 1, 2, 300] {
            let mut ids: Vec<u64> = (0..count).collect();
            let state = sets(&ids);
            let bytes = encode_state(&state).unwrap();
            let restored: Sets = tiebeam_wire::value::from_bytes(&bytes).unwrap();
            assert_eq!(restored, state);
            assert_eq!(encode_state(&restored).unwrap(), bytes);
            ids.reverse();
            assert_eq!(encode_state(&sets(&ids)).unwrap(), bytes);
            ids.push(count);
            assert_ne!(encode_state(&sets(&ids)).unwrap(), bytes);
        }
    }

    /// Replicas of two releases may declare the same fields in different orders.
    #[test]
    fn set_order_ignores_the_order_of_fields() {
        #[derive(PartialEq, Eq, Hash, Serialize)]
        struct Old {
            a: u8,
            b: u8,
        }
        #[derive(PartialEq, Eq, Hash, Serialize)]
        struct New {
            b: u8,
            a: u8,
        }
        let old: HashSet<_> = (0..9).map(|a| Old { a, b: 9 - a }).collect();
        let new: HashSet<_> = (0..9).map(|a| New { a, b: 9 - a }).collect();
        assert_eq!(encode_state(&old), encode_state(&new));
    }

    /// Stored snapshots and digests depend on this order.
    #[test]
    fn set_with_a_fixed_hasher_keeps_its_order() {
        let set: HashSet<u64, Fixed> = (0..300).collect();
        assert_eq!(encode_state(&set), encode_state(&Vec::from_iter(&set)));
    }

    #[test]
    fn other_collections_keep_their_order() {
        let state = (
            vec![3, 1, 2],
            VecDeque::from([2, 1]),
            BTreeSet::from([-1, 1]),
            BTreeMap::from([(1, BTreeSet::from(["aa", "b"]))]),
            vec![HashSet::from([2]), HashSet::from([1])],
            HashSet::from([vec![2, 1]]),
        );
        let term = r#"{[3,1,2], [2,1], [-1,1], #{1 => [<<"aa">>,<<"b">>]}, [[2],[1]], [[2,1]]}"#;
        assert_eq!(encode_state(&state), encode(&Term::parse(term).unwrap()));
    }

    #[test]
    fn canonical_encoding_matches_elixir() {
        let vectors = include_str!("../../tests/vectors/states.txt");
        let lines = vectors.lines().filter(|line| !line.starts_with("# "));
        let mut count = 0;
        for line in lines {
            let (text, hex) = line.split_once(" = ").expect("a term and its bytes");
            let term = Term::parse(text).expect("a term");
            let bytes = encode(&term).expect("data");
            assert_eq!(hex::encode(&bytes), hex, "{text}");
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
